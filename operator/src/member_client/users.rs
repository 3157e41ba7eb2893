//! User and role management calls.

use metastore_operator_api::Access;
use metastore_operator_core::{KeyRange, USER_ROLE_PREFIX, UserChange, UserObservation};
use metastore_proto::authpb::{Permission, permission::Type};
use metastore_proto::error_text::EtcdError::{RoleNotFound, UserNotFound};
use metastore_proto::etcdserverpb as pb;

use super::{CHANGE_TIMEOUT, CallError, MemberClient, ignore_already_exists, with_timeout};

impl MemberClient {
    pub(crate) async fn roles(&self) -> Result<Vec<String>, CallError> {
        let request = self.request(pb::AuthRoleListRequest {}, CHANGE_TIMEOUT);
        let response = with_timeout(CHANGE_TIMEOUT, self.auth().role_list(request)).await?;
        Ok(response.roles)
    }

    /// Fetches a user and its operator-managed role. Either may be missing.
    pub(crate) async fn user(&self, name: &str) -> Result<UserObservation, CallError> {
        let user = pb::AuthUserGetRequest { name: name.into() };
        let request = self.request(user, CHANGE_TIMEOUT);
        let user =
            none_if_missing(with_timeout(CHANGE_TIMEOUT, self.auth().user_get(request)).await)?;
        let role = managed_role_name(name);
        let request = self.request(pb::AuthRoleGetRequest { role }, CHANGE_TIMEOUT);
        let role =
            none_if_missing(with_timeout(CHANGE_TIMEOUT, self.auth().role_get(request)).await)?;
        Ok(UserObservation {
            roles: user.map(|user| user.roles),
            permissions: role
                .map(|role| role.perm.into_iter().map(from_proto_permission).collect()),
        })
    }

    /// Changes a user or its operator-managed role.
    pub(crate) async fn change_user(
        &self,
        name: &str,
        password: &str,
        change: &UserChange,
    ) -> Result<(), CallError> {
        let managed_role = managed_role_name(name);
        match change.clone() {
            UserChange::AddRole => self.add_role(managed_role).await?,
            UserChange::Grant(range, access) => {
                let grant = pb::AuthRoleGrantPermissionRequest {
                    name: managed_role,
                    perm: Some(to_proto_permission(range, access)),
                };
                let request = self.request(grant, CHANGE_TIMEOUT);
                with_timeout(CHANGE_TIMEOUT, self.auth().role_grant_permission(request)).await?;
            }
            UserChange::Revoke((key, range_end)) => {
                let revoke = pb::AuthRoleRevokePermissionRequest {
                    role: managed_role,
                    key: key.into(),
                    range_end: range_end.into(),
                };
                let request = self.request(revoke, CHANGE_TIMEOUT);
                with_timeout(CHANGE_TIMEOUT, self.auth().role_revoke_permission(request)).await?;
            }
            UserChange::AddUser => self.add_user(name, password).await?,
            UserChange::SetPassword => self.set_password(name, password).await?,
            UserChange::GrantRole(role) => self.grant_role(name, &role).await?,
            UserChange::RevokeRole(role) => {
                let name = name.to_owned();
                let revoke = pb::AuthUserRevokeRoleRequest { name, role };
                let request = self.request(revoke, CHANGE_TIMEOUT);
                with_timeout(CHANGE_TIMEOUT, self.auth().user_revoke_role(request)).await?;
            }
        }
        Ok(())
    }

    /// Deletes a user and then its role. Idempotent.
    pub(crate) async fn remove_user(&self, name: &str) -> Result<(), CallError> {
        let user = pb::AuthUserDeleteRequest { name: name.into() };
        let request = self.request(user, CHANGE_TIMEOUT);
        none_if_missing(with_timeout(CHANGE_TIMEOUT, self.auth().user_delete(request)).await)?;
        self.remove_role(managed_role_name(name)).await
    }

    /// Creates a role without permissions. Idempotent.
    pub(crate) async fn add_role(&self, name: String) -> Result<(), CallError> {
        let request = self.request(pb::AuthRoleAddRequest { name }, CHANGE_TIMEOUT);
        ignore_already_exists(with_timeout(CHANGE_TIMEOUT, self.auth().role_add(request)).await)?;
        Ok(())
    }

    /// Deletes a role. Idempotent.
    pub(crate) async fn remove_role(&self, role: String) -> Result<(), CallError> {
        let request = self.request(pb::AuthRoleDeleteRequest { role }, CHANGE_TIMEOUT);
        none_if_missing(with_timeout(CHANGE_TIMEOUT, self.auth().role_delete(request)).await)?;
        Ok(())
    }
}

fn managed_role_name(user: &str) -> String {
    format!("{USER_ROLE_PREFIX}{user}")
}

fn none_if_missing<T>(result: Result<T, CallError>) -> Result<Option<T>, CallError> {
    match result {
        Ok(response) => Ok(Some(response)),
        Err(error) if error.is(UserNotFound) || error.is(RoleNotFound) => Ok(None),
        Err(error) => Err(error),
    }
}

fn to_proto_permission((key, range_end): KeyRange, access: Access) -> Permission {
    let kind = match access {
        Access::Read => Type::Read,
        Access::Write => Type::Write,
        Access::ReadWrite => Type::Readwrite,
    };
    Permission {
        perm_type: kind.into(),
        key: key.into(),
        range_end: range_end.into(),
    }
}

fn from_proto_permission(permission: Permission) -> (KeyRange, Access) {
    let access = match permission.perm_type() {
        Type::Read => Access::Read,
        Type::Write => Access::Write,
        Type::Readwrite => Access::ReadWrite,
    };
    let range = (permission.key.to_vec(), permission.range_end.to_vec());
    (range, access)
}
