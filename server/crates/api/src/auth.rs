//! The Auth service.

use std::sync::Arc;

use metastore_auth::{AuthState, Identity};
use metastore_proto::RequestError;
use metastore_proto::error_text::EtcdError;
use metastore_proto::etcdserverpb::{
    AuthDisableRequest, AuthDisableResponse, AuthEnableRequest, AuthEnableResponse,
    AuthRoleAddRequest, AuthRoleAddResponse, AuthRoleDeleteRequest, AuthRoleDeleteResponse,
    AuthRoleGetRequest, AuthRoleGetResponse, AuthRoleGrantPermissionRequest,
    AuthRoleGrantPermissionResponse, AuthRoleListRequest, AuthRoleListResponse,
    AuthRoleRevokePermissionRequest, AuthRoleRevokePermissionResponse, AuthStatusRequest,
    AuthStatusResponse, AuthUserAddRequest, AuthUserAddResponse, AuthUserChangePasswordRequest,
    AuthUserChangePasswordResponse, AuthUserDeleteRequest, AuthUserDeleteResponse,
    AuthUserGetRequest, AuthUserGetResponse, AuthUserGrantRoleRequest, AuthUserGrantRoleResponse,
    AuthUserListRequest, AuthUserListResponse, AuthUserRevokeRoleRequest,
    AuthUserRevokeRoleResponse, AuthenticateRequest, AuthenticateResponse, ResponseHeader,
};
use metastore_proto::internal::command::Request;
use metastore_telemetry::metrics::RequestKind;
use tonic::Status;

use crate::admission::Call;
use crate::state_limits::KeptState;
use crate::throttle::{Resource, WriteCost};

/// The length of a bcrypt hash in base64.
const HASHED_PASSWORD_BYTES: usize = 80;

/// Generates handlers that propose their request and respond with only a header.
macro_rules! proposal_handlers {
    ($($function:ident: $variant:ident($request:ident) -> $response:ident;)*) => {
        $(pub async fn $function(call: &Call, request: $request) -> Result<$response, Status> {
            let proposal = Request::$variant(request);
            if adds_to_roles(&proposal) {
                call.services().check_room_for(KeptState::Users)?;
            }
            let in_flight = call.admit_write(WriteCost::default()).await?;
            let applied = call.keyspace().propose_auth(proposal, &call.credentials).await;
            in_flight.finish(applied.is_ok());

            let header = Some(call.keyspace().header_at(applied?.revision));
            Ok($response { header })
        })*
    };
}

proposal_handlers! {
    enable: AuthEnable(AuthEnableRequest) -> AuthEnableResponse;
    disable: AuthDisable(AuthDisableRequest) -> AuthDisableResponse;
    user_delete: AuthUserDelete(AuthUserDeleteRequest) -> AuthUserDeleteResponse;
    user_grant_role: AuthUserGrantRole(AuthUserGrantRoleRequest) -> AuthUserGrantRoleResponse;
    user_revoke_role: AuthUserRevokeRole(AuthUserRevokeRoleRequest) -> AuthUserRevokeRoleResponse;
    role_add: AuthRoleAdd(AuthRoleAddRequest) -> AuthRoleAddResponse;
    role_delete: AuthRoleDelete(AuthRoleDeleteRequest) -> AuthRoleDeleteResponse;
    role_grant_permission: AuthRoleGrantPermission(AuthRoleGrantPermissionRequest)
        -> AuthRoleGrantPermissionResponse;
    role_revoke_permission: AuthRoleRevokePermission(AuthRoleRevokePermissionRequest)
        -> AuthRoleRevokePermissionResponse;
}

const fn adds_to_roles(request: &Request) -> bool {
    matches!(
        request,
        Request::AuthRoleAdd(_)
            | Request::AuthRoleGrantPermission(_)
            | Request::AuthUserGrantRole(_)
    )
}

/// Reads users and roles linearizably and checks that the client may see them.
///
/// etcd sends these reads through the Raft log. A read index gives the same responses without a log
/// entry.
async fn read(
    call: &Call,
    kind: RequestKind,
    check: impl FnOnce(&AuthState, Option<&Identity>) -> Result<(), EtcdError>,
) -> Result<(Arc<AuthState>, Option<ResponseHeader>), Status> {
    let keyspace = call.keyspace();
    let identity = keyspace.identify(&call.credentials).await?;
    keyspace.replication().linearize_as_proposal(kind).await?;
    let state = keyspace.auth().state();
    check(&state, identity.as_ref())?;
    Ok((state, Some(keyspace.header())))
}

pub async fn status(call: &Call, _: AuthStatusRequest) -> Result<AuthStatusResponse, Status> {
    let (state, header) = read(call, RequestKind::AuthStatus, |_, _| Ok(())).await?;
    Ok(AuthStatusResponse {
        header,
        enabled: state.enabled,
        auth_revision: state.revision,
    })
}

pub async fn authenticate(
    call: &Call,
    AuthenticateRequest { name, password }: AuthenticateRequest,
) -> Result<AuthenticateResponse, Status> {
    call.services()
        .check_room_for(KeptState::Tokens { user: &name })?;
    let _login = call.client().acquire(Resource::Logins, 1).await?;
    let (token, revision) = match call.keyspace().authenticate(&name, &password).await {
        // Avoid etcd's text for this error. clientv3 would recognize it, drop the code
        // `Unavailable`, and then end its watches instead of retrying.
        Err(RequestError::Etcd(EtcdError::Stopped)) => {
            return Err(Status::unavailable("the member is stopping"));
        }
        result => result?,
    };
    Ok(AuthenticateResponse {
        header: Some(call.keyspace().header_at(revision)),
        token,
    })
}

pub async fn user_add(
    call: &Call,
    request: AuthUserAddRequest,
) -> Result<AuthUserAddResponse, Status> {
    let AuthUserAddRequest {
        name,
        password,
        options,
        ..
    } = request;
    call.services().check_room_for(KeptState::Users)?;
    let added = call
        .keyspace()
        .add_user(name, password, options, &call.credentials)
        .await?;
    Ok(AuthUserAddResponse {
        header: Some(call.keyspace().header_at(added.revision)),
    })
}

pub async fn user_get(
    call: &Call,
    AuthUserGetRequest { name }: AuthUserGetRequest,
) -> Result<AuthUserGetResponse, Status> {
    let (state, header) = read(call, RequestKind::AuthUserGet, |state, identity| {
        state.check_user_get(identity, &name)
    })
    .await?;
    let user = state.user(&name).ok_or(EtcdError::UserNotFound)?;
    Ok(AuthUserGetResponse {
        header,
        roles: user.record.roles.clone(),
    })
}

pub async fn user_list(
    call: &Call,
    _: AuthUserListRequest,
) -> Result<AuthUserListResponse, Status> {
    let (state, header) = read(call, RequestKind::AuthUserList, AuthState::check_admin).await?;
    Ok(AuthUserListResponse {
        header,
        users: state.user_names().map(str::to_owned).collect(),
    })
}

pub async fn user_change_password(
    call: &Call,
    request: AuthUserChangePasswordRequest,
) -> Result<AuthUserChangePasswordResponse, Status> {
    // A real hash only replaces another one of its size, and must be accepted in an emergency.
    if request.hashed_password.len() > HASHED_PASSWORD_BYTES {
        call.services().check_room_for(KeptState::Users)?;
    }
    let changed = call
        .keyspace()
        .change_password(
            request.name,
            request.password,
            &request.hashed_password,
            &call.credentials,
        )
        .await?;
    Ok(AuthUserChangePasswordResponse {
        header: Some(call.keyspace().header_at(changed.revision)),
    })
}

pub async fn role_get(
    call: &Call,
    AuthRoleGetRequest { role }: AuthRoleGetRequest,
) -> Result<AuthRoleGetResponse, Status> {
    let (state, header) = read(call, RequestKind::AuthRoleGet, |state, identity| {
        state.check_role_get(identity, &role)
    })
    .await?;
    let perm = state
        .reported_permissions(&role)
        .ok_or(EtcdError::RoleNotFound)?;
    Ok(AuthRoleGetResponse { header, perm })
}

pub async fn role_list(
    call: &Call,
    _: AuthRoleListRequest,
) -> Result<AuthRoleListResponse, Status> {
    let (state, header) = read(call, RequestKind::AuthRoleList, AuthState::check_admin).await?;
    Ok(AuthRoleListResponse {
        header,
        roles: state.role_names().map(str::to_owned).collect(),
    })
}
