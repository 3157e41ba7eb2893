//! Grants and revokes permissions during faults, while the user `guest` reads and writes keys
//! through random members.
//!
//! Each round grants and then revokes the permission for a new key, so a change whose outcome is
//! unknown cannot affect a later round.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use metastore_keyspace::auth::Credentials;
use metastore_proto::RequestError;
use metastore_proto::authpb::{Permission, UserAddOptions, permission};
use metastore_proto::error_text::EtcdError;
use metastore_proto::etcdserverpb as pb;
use metastore_proto::internal::UserAddCommand;
use metastore_proto::internal::command::Request;
use metastore_tests::linearizability::Action;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::clients::{Shared, invoke, read, root};

/// The name of a user and of its role.
const GUEST: &str = "guest";
/// The guest's client ID in the history.
const GUEST_CLIENT: u32 = 100;
/// Number of concurrent requests that the guest sends in each permission state.
const PROBES: usize = 3;
const RETRY_DELAY: Duration = Duration::from_millis(25);

/// The state of the guest's permission for the duration of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Access {
    NotYetGranted,
    Granted,
    BeingRevoked,
    Revoked,
}

struct PermissionWorkload {
    shared: Arc<Shared>,
    random: parking_lot::Mutex<StdRng>,
}

/// Enables authentication, and changes permissions until the faults end.
pub(crate) async fn change_permissions(shared: Arc<Shared>, seed: u64) {
    let workload = PermissionWorkload {
        shared,
        random: StdRng::seed_from_u64(seed.rotate_left(17)).into(),
    };

    for name in ["root", GUEST].map(str::to_owned) {
        let options = Some(UserAddOptions { no_password: true });
        let user = UserAddCommand {
            name: name.clone(),
            options,
            ..Default::default()
        };
        workload
            .propose_until_applied(Request::AuthUserAdd(user), EtcdError::UserAlreadyExist)
            .await;
        let role = pb::AuthRoleAddRequest { name: name.clone() };
        workload
            .propose_until_applied(Request::AuthRoleAdd(role), EtcdError::RoleAlreadyExist)
            .await;
        let grant = pb::AuthUserGrantRoleRequest {
            user: name.clone(),
            role: name,
        };
        while workload
            .propose(Request::AuthUserGrantRole(grant.clone()))
            .await
            .is_none_or(|r| r.is_err())
        {}
    }

    while workload
        .propose(Request::AuthEnable(Default::default()))
        .await
        .is_none_or(|r| r.is_err())
    {}

    let mut round = 0;
    while !workload.shared.membership.stop.load(Ordering::Relaxed) {
        round += 1;
        workload.round(&format!("guarded{round}")).await;
    }

    workload
        .shared
        .changing_permissions
        .store(false, Ordering::Relaxed);
}

impl PermissionWorkload {
    async fn round(&self, key: &str) {
        self.probe(key, Access::NotYetGranted).await;

        let perm = Permission {
            perm_type: permission::Type::Readwrite.into(),
            key: key.to_owned().into(),
            ..Default::default()
        };
        let grant = pb::AuthRoleGrantPermissionRequest {
            name: GUEST.into(),
            perm: Some(perm),
        };
        // Do not retry the grant, because its first attempt could be applied after the revocation.
        let Some(Ok(_)) = self.propose(Request::AuthRoleGrantPermission(grant)).await else {
            return;
        };
        self.probe(key, Access::Granted).await;

        let revoke = Request::AuthRoleRevokePermission(pb::AuthRoleRevokePermissionRequest {
            role: GUEST.into(),
            key: key.to_owned().into(),
            ..Default::default()
        });
        let (revision, ()) = tokio::join!(
            self.propose_until_applied(revoke, EtcdError::PermissionNotGranted),
            self.probe(key, Access::BeingRevoked)
        );

        self.shared
            .revocations
            .lock()
            .push((key.to_owned(), revision.unwrap_or(i64::MAX)));
        self.probe(key, Access::Revoked).await;
    }

    /// Proposes an auth change as root. Returns the revision at which it was applied, or `None` on
    /// a timeout or crash.
    async fn propose(&self, request: Request) -> Option<Result<i64, RequestError>> {
        tokio::time::sleep(RETRY_DELAY).await;
        let endpoint = self.shared.random_endpoint(&mut self.random.lock());
        let response = invoke(&endpoint, move |member| {
            Box::pin(async move { member.keyspace.propose_auth(request, &root()).await })
        });
        Some(response.await?.map(|applied| applied.revision))
    }

    /// Retries a change until it succeeds or fails with `already_done`. Returns its revision, if
    /// known.
    async fn propose_until_applied(
        &self,
        request: Request,
        already_done: EtcdError,
    ) -> Option<i64> {
        let mut is_first_attempt = true;
        loop {
            match self.propose(request.clone()).await {
                Some(Ok(revision)) => return Some(revision),
                Some(Err(RequestError::Etcd(error))) if error == already_done => {
                    assert!(
                        !is_first_attempt,
                        "{request:?} was rejected as already done on its first attempt: {error}"
                    );
                    return None;
                }
                Some(Err(_)) | None => is_first_attempt = false,
            }
        }
    }

    async fn probe(&self, key: &str, access: Access) {
        futures::future::join_all((0..PROBES).map(|_| self.access_as_guest(key, access))).await;
    }

    /// Reads or writes the key as the guest. Writes that were denied, or sent after the revocation,
    /// are not recorded in the history, so the history check fails if a member applies such a
    /// write.
    async fn access_as_guest(&self, key: &str, access: Access) {
        let guest = Credentials::CommonName(GUEST.into());
        let endpoint = self.shared.random_endpoint(&mut self.random.lock());
        let call = self.shared.timestamp();

        let is_read = self.random.lock().random_bool(0.5);
        let (response, indeterminate_write) = if is_read {
            (read(&endpoint, key, guest).await, None)
        } else {
            let (value, bytes) = self.shared.next_value();
            let put = pb::PutRequest {
                key: key.to_owned().into(),
                value: bytes,
                ..Default::default()
            };
            let response = invoke(&endpoint, move |member| {
                Box::pin(async move {
                    let header = member.keyspace.propose(put, &guest).await?.header;
                    Ok(Action::Put {
                        value,
                        revision: header.map(|header| header.revision),
                    })
                })
            });
            (
                response.await,
                Some(Action::Put {
                    value,
                    revision: None,
                }),
            )
        };

        let action = match response {
            Some(Ok(action)) => {
                let is_allowed = matches!(access, Access::Granted | Access::BeingRevoked);
                assert!(
                    is_allowed,
                    "the guest accessed {key} in state {access:?}: {action:?}"
                );
                Some(action)
            }
            Some(Err(RequestError::Etcd(EtcdError::PermissionDenied))) => {
                assert!(
                    access != Access::Granted,
                    "the guest was denied {key} despite having permission"
                );
                None
            }
            Some(Err(RequestError::Etcd(EtcdError::AuthOldRevision | EtcdError::UserEmpty))) => {
                None
            }
            Some(Err(_)) | None if access == Access::Revoked => None,
            Some(Err(_)) | None => indeterminate_write,
        };

        if let Some(action) = action {
            self.shared.record(GUEST_CLIENT, call, key, action);
        }
    }
}
