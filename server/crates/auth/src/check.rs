//! Permission checks.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use metastore_proto::LeaseId;
use metastore_proto::error_text::EtcdError;
use metastore_proto::etcdserverpb::request_op;
use metastore_proto::etcdserverpb::{DeleteRangeRequest, PutRequest, TxnRequest};
use metastore_proto::internal::command::Request;
use metastore_store::engine::EngineError;
use metastore_store::{Applier, ReadError, Reader};

use crate::key_set::covers;
use crate::state::{AuthState, User};

/// The user that a request runs as, and the auth revision at which that user was identified.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The user name. Empty for a certificate without a common name.
    pub username: Arc<str>,
    /// The auth revision at which the user was identified.
    pub revision: u64,
}

/// Looks up the keys attached to a lease, in the state that a request is checked against.
pub trait LeaseKeys {
    /// The keys of a lease. Empty for an unknown lease.
    ///
    /// # Errors
    /// [`EngineError`] if the read fails. Do not treat the lease as empty.
    fn attached_keys(&self, id: LeaseId) -> Result<Vec<Bytes>, EngineError>;
}

impl LeaseKeys for Applier {
    fn attached_keys(&self, id: LeaseId) -> Result<Vec<Bytes>, EngineError> {
        self.lease_keys(id)
    }
}

impl LeaseKeys for Reader {
    fn attached_keys(&self, id: LeaseId) -> Result<Vec<Bytes>, EngineError> {
        self.lease_keys(id)
    }
}

/// For a caller that has already read the lease's keys.
impl LeaseKeys for Vec<Bytes> {
    fn attached_keys(&self, _id: LeaseId) -> Result<Vec<Bytes>, EngineError> {
        Ok(self.clone())
    }
}

#[derive(Clone, Copy)]
enum Access {
    Read,
    Write,
}

impl User {
    fn may_access(&self, key: &[u8], range_end: &[u8], access: Access) -> bool {
        let sets = self.permissions.iter().map(|role| match access {
            Access::Read => &role.read,
            Access::Write => &role.write,
        });
        self.is_root || covers(sets, key, range_end)
    }
}

/// All checks pass while authentication is disabled. While it is enabled, a check of key
/// permissions fails with `user name is empty` if there is no identity, and with `revision of auth
/// store is old` if the identity predates the current auth revision; the client should then
/// authenticate again.
impl AuthState {
    fn check_keys(
        &self,
        identity: Option<&Identity>,
        key: &[u8],
        range_end: &[u8],
        access: Access,
    ) -> Result<(), EtcdError> {
        if !self.enabled {
            return Ok(());
        }
        let identity = identity
            .filter(|identity| identity.revision != 0)
            .ok_or(EtcdError::UserEmpty)?;
        if identity.revision < self.revision {
            return Err(EtcdError::AuthOldRevision);
        }
        match self.user(&identity.username) {
            Some(user) if user.may_access(key, range_end, access) => Ok(()),
            _ => Err(EtcdError::PermissionDenied),
        }
    }

    /// Checks read access to a range.
    ///
    /// # Errors
    /// `PermissionDenied` if access is not granted. `UserEmpty` or `AuthOldRevision` if the client
    /// must authenticate.
    pub fn check_range(
        &self,
        identity: Option<&Identity>,
        key: &[u8],
        range_end: &[u8],
    ) -> Result<(), EtcdError> {
        self.check_keys(identity, key, range_end, Access::Read)
    }

    /// Whether a user, or an anonymous client for `None`, may read a range now. Unlike
    /// [`Self::check_range`], this does not depend on when the user was identified.
    pub fn may_read(&self, user: Option<&str>, key: &[u8], range_end: &[u8]) -> bool {
        let user = user.and_then(|name| self.user(name));
        !self.enabled || user.is_some_and(|user| user.may_access(key, range_end, Access::Read))
    }

    /// Checks write access to a key.
    ///
    /// # Errors
    /// `PermissionDenied` if access is not granted. `UserEmpty` or `AuthOldRevision` if the client
    /// must authenticate.
    pub fn check_write(&self, identity: Option<&Identity>, key: &[u8]) -> Result<(), EtcdError> {
        self.check_keys(identity, key, b"", Access::Write)
    }

    /// Checks that the client has the `root` role. Ignores the identity's revision.
    ///
    /// # Errors
    /// `UserEmpty`, `UserNotFound` or `PermissionDenied`.
    pub fn check_admin(&self, identity: Option<&Identity>) -> Result<(), EtcdError> {
        if !self.enabled {
            return Ok(());
        }
        let identity = identity
            .filter(|identity| !identity.username.is_empty())
            .ok_or(EtcdError::UserEmpty)?;
        match self.user(&identity.username) {
            None => Err(EtcdError::UserNotFound),
            Some(user) if user.is_root => Ok(()),
            Some(_) => Err(EtcdError::PermissionDenied),
        }
    }

    /// Checks that the client sent credentials.
    ///
    /// # Errors
    /// `user name is empty`: the client must authenticate.
    pub fn check_authenticated(&self, identity: Option<&Identity>) -> Result<(), EtcdError> {
        match identity {
            None if self.enabled => Err(EtcdError::UserEmpty),
            _ => Ok(()),
        }
    }

    /// Checks that the client may see this user: administrators see all users, others only
    /// themselves.
    ///
    /// # Errors
    /// `UserEmpty`, `UserNotFound` or `PermissionDenied`.
    pub fn check_user_get(&self, identity: Option<&Identity>, name: &str) -> Result<(), EtcdError> {
        let caller = identity.map_or("", |identity| &*identity.username);
        self.check_admin(identity)
            .or_else(|error| if caller == name { Ok(()) } else { Err(error) })
    }

    /// Checks that the client may see this role: administrators see all roles, others only their
    /// own.
    ///
    /// # Errors
    /// `UserEmpty`, `UserNotFound` or `PermissionDenied`.
    pub fn check_role_get(&self, identity: Option<&Identity>, role: &str) -> Result<(), EtcdError> {
        self.check_admin(identity).or_else(|error| {
            let user = identity.and_then(|identity| self.user(&identity.username));
            match user {
                Some(user) if user.record.roles.iter().any(|granted| granted == role) => Ok(()),
                _ => Err(error),
            }
        })
    }

    /// Checks write access to all keys of a lease, which a client needs in order to renew the
    /// lease, revoke it or attach keys to it.
    ///
    /// # Errors
    /// `PermissionDenied`, `UserEmpty` or `AuthOldRevision` for the client; [`ReadError::Engine`]
    /// if a read fails.
    pub fn check_lease_write(
        &self,
        identity: Option<&Identity>,
        leases: &impl LeaseKeys,
        id: LeaseId,
    ) -> Result<(), ReadError> {
        // Skip reading the keys for an administrator, or while authentication is disabled.
        if self.check_admin(identity).is_ok() {
            return Ok(());
        }
        for key in leases.attached_keys(id)? {
            self.check_write(identity, &key)?;
        }
        Ok(())
    }

    /// Checks read access to all keys of a lease, which is required to list them.
    ///
    /// # Errors
    /// `PermissionDenied`, `UserEmpty` or `AuthOldRevision` for the client; [`ReadError::Engine`]
    /// if a read fails.
    pub fn check_lease_read(
        &self,
        identity: Option<&Identity>,
        leases: &impl LeaseKeys,
        id: LeaseId,
    ) -> Result<(), ReadError> {
        if self.check_admin(identity).is_ok() {
            return Ok(());
        }
        for key in leases.attached_keys(id)? {
            self.check_range(identity, &key, b"")?;
        }
        Ok(())
    }

    fn check_put(
        &self,
        identity: Option<&Identity>,
        leases: &impl LeaseKeys,
        checked_leases: &mut BTreeSet<i64>,
        put: &PutRequest,
    ) -> Result<(), ReadError> {
        self.check_write(identity, &put.key)?;
        // A check reads all keys of the lease, so do not repeat it for each put of a transaction.
        if put.lease != 0 && checked_leases.insert(put.lease) {
            // A user who may not revoke the lease must not attach keys to it either.
            self.check_lease_write(identity, leases, LeaseId(put.lease))?;
        }
        if put.prev_kv {
            self.check_range(identity, &put.key, b"")?;
        }
        Ok(())
    }

    fn check_delete(
        &self,
        identity: Option<&Identity>,
        delete: &DeleteRangeRequest,
    ) -> Result<(), EtcdError> {
        self.check_keys(identity, &delete.key, &delete.range_end, Access::Write)?;
        if delete.prev_kv {
            self.check_range(identity, &delete.key, &delete.range_end)?;
        }
        Ok(())
    }

    /// Checks a transaction's compares and the operations of both branches, including nested
    /// transactions.
    ///
    /// # Errors
    /// `PermissionDenied`, `UserEmpty` or `AuthOldRevision` for the client; [`ReadError::Engine`]
    /// if a read fails.
    pub fn check_txn(
        &self,
        identity: Option<&Identity>,
        leases: &impl LeaseKeys,
        txn: &TxnRequest,
    ) -> Result<(), ReadError> {
        self.check_operations(identity, leases, &mut BTreeSet::new(), txn)
    }

    fn check_operations(
        &self,
        identity: Option<&Identity>,
        leases: &impl LeaseKeys,
        checked_leases: &mut BTreeSet<i64>,
        txn: &TxnRequest,
    ) -> Result<(), ReadError> {
        for compare in &txn.compare {
            self.check_range(identity, &compare.key, &compare.range_end)?;
        }
        for op in txn.success.iter().chain(&txn.failure) {
            match &op.request {
                Some(request_op::Request::RequestRange(range)) => {
                    self.check_range(identity, &range.key, &range.range_end)?;
                }
                Some(request_op::Request::RequestPut(put)) => {
                    self.check_put(identity, leases, checked_leases, put)?;
                }
                Some(request_op::Request::RequestDeleteRange(delete)) => {
                    self.check_delete(identity, delete)?;
                }
                Some(request_op::Request::RequestTxn(nested)) => {
                    self.check_operations(identity, leases, checked_leases, nested)?;
                }
                None => {}
            }
        }
        Ok(())
    }

    /// Authorizes a committed command. The server's own commands always pass.
    ///
    /// The client was identified before the proposal, but permissions may have changed since.
    /// Permissions are thus checked at apply time, identically on all members.
    ///
    /// # Errors
    /// [`ReadError::Etcd`] for the client, such as `permission denied`; [`ReadError::Engine`] if a
    /// read fails.
    pub fn check_command(
        &self,
        identity: Option<&Identity>,
        leases: &impl LeaseKeys,
        command: &Request,
    ) -> Result<(), ReadError> {
        if !self.enabled {
            return Ok(());
        }
        match command {
            Request::Put(put) => self.check_put(identity, leases, &mut BTreeSet::new(), put),
            Request::DeleteRange(delete) => Ok(self.check_delete(identity, delete)?),
            Request::Txn(txn) => self.check_txn(identity, leases, txn),
            // Only revocations by clients are checked. The server sets `expired_in_term` when it
            // revokes an expired lease.
            Request::LeaseRevoke(revoke) if revoke.expired_in_term == 0 => {
                self.check_lease_write(identity, leases, LeaseId(revoke.id))
            }
            request if changes_auth(request) => Ok(self.check_admin(identity)?),
            _ => Ok(()),
        }
    }
}

/// Whether a command can change permissions. Only administrators may run it, and readers must see
/// permissions and keys consistently: both from before the command, or both from after it.
pub fn changes_auth(request: &Request) -> bool {
    matches!(
        request,
        Request::AuthEnable(_)
            | Request::AuthDisable(_)
            | Request::AuthUserAdd(_)
            | Request::AuthUserDelete(_)
            | Request::AuthUserChangePassword(_)
            | Request::AuthUserGrantRole(_)
            | Request::AuthUserRevokeRole(_)
            | Request::AuthRoleAdd(_)
            | Request::AuthRoleDelete(_)
            | Request::AuthRoleGrantPermission(_)
            | Request::AuthRoleRevokePermission(_)
    )
}
