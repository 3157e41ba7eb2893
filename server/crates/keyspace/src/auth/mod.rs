//! Authentication on this member: users, roles, tokens, and client identities.
//!
//! The deterministic auth logic is in `metastore-auth`. This module adds what is not deterministic:
//! clocks, salts and random tokens.

mod credentials;
mod requests;

pub use credentials::Credentials;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use metastore_auth::password::BcryptCost;
use metastore_auth::{AuthState, Change, Identity, LeaseKeys, TokenChange, changes_auth};
use metastore_proto::LogIndex;
use metastore_proto::error_text::EtcdError;
use metastore_proto::internal::command::Request;
use metastore_proto::internal::{Command, UserTable};
use metastore_store::engine::{EngineError, Table};
use metastore_store::{Applier, ReadError, Reader};
use metastore_tokens::TokenProvider;
use parking_lot::Mutex;
use tokio::sync::Semaphore;

/// Users, roles and tokens of one member.
pub struct AuthManager {
    /// Caches `state.enabled`, so that a request costs one atomic load while authentication is
    /// disabled.
    enabled: AtomicBool,
    state: ArcSwap<AuthState>,
    tokens: TokenProvider,
    bcrypt_cost: BcryptCost,
    /// Allows one password hash per core at a time, so that logins cannot exhaust the blocking
    /// pool that reads need.
    bcrypt_permits: Arc<Semaphore>,
    /// Allows one more hash at a time for each excessive cost. An administrator can store a
    /// password hash of any cost, and any client can then try to log in as that user. Such attempts
    /// must not delay the other logins.
    excessive_bcrypt_permits: Mutex<BTreeMap<BcryptCost, Arc<Semaphore>>>,
    /// The last log index at startup. Entries up to this index issue no simple tokens when they
    /// are applied. Otherwise, replaying the log would revive the tokens that the restart
    /// invalidated.
    startup_index: Option<LogIndex>,
    started: Instant,
}

/// The result of resolving a request's credentials.
enum Identification {
    /// The request has no credentials.
    Anonymous,
    Known(Identity),
    Invalid,
    /// The token refers to a log entry that this member has not applied yet.
    NotApplied(LogIndex),
}

impl AuthManager {
    /// Creates an empty manager; call [`AuthManager::load`] next. `startup_index` is the last log
    /// index at startup.
    pub fn new(tokens: TokenProvider, bcrypt_cost: u64, startup_index: Option<LogIndex>) -> Self {
        let cores = std::thread::available_parallelism().map_or(1, |cores| cores.get());
        Self {
            enabled: AtomicBool::new(false),
            state: ArcSwap::from_pointee(AuthState::default()),
            tokens,
            bcrypt_cost: BcryptCost::new(bcrypt_cost),
            bcrypt_permits: Arc::new(Semaphore::new(cores)),
            excessive_bcrypt_permits: Mutex::default(),
            startup_index,
            started: Instant::now(),
        }
    }

    /// Whether authentication is enabled. Costs one atomic load.
    pub fn is_enabled(&self) -> bool {
        self.enabled.load(Ordering::Relaxed)
    }

    /// The users and roles as of the last applied batch.
    pub fn state(&self) -> Arc<AuthState> {
        self.state.load_full()
    }

    /// The auth revision.
    pub fn revision(&self) -> u64 {
        self.state.load().revision
    }

    fn now(&self) -> Duration {
        self.started.elapsed()
    }

    /// Loads the stored users and roles, at startup or after a snapshot was installed.
    ///
    /// # Errors
    /// [`EngineError`] if the read fails or a row is corrupt. The member must stop.
    pub fn load(&self, reader: &Reader) -> Result<(), EngineError> {
        let new = AuthState::load(reader.scan_rows(Table::Auth, b"")?)?;
        if let TokenProvider::Simple(tokens) = &self.tokens {
            // Installing a snapshot skips the commands that would have invalidated tokens, so
            // invalidate the tokens of users who were deleted or changed their password.
            let old = self.state();
            tokens.retain_users(|name| tokens_stay_valid(name, &old, &new));
        }
        self.publish_state(Arc::new(new));
        Ok(())
    }

    fn publish_state(&self, state: Arc<AuthState>) {
        let enabled = state.enabled;
        self.state.store(state);
        self.enabled.store(enabled, Ordering::Relaxed);
    }

    /// Resolves credentials against the current state.
    fn resolve(&self, credentials: &Credentials) -> Identification {
        match credentials {
            Credentials::None => Identification::Anonymous,
            Credentials::CommonName(name) => Identification::Known(Identity {
                username: Arc::clone(name),
                revision: self.revision(),
            }),
            Credentials::Token(token) => match std::str::from_utf8(token.as_bytes()) {
                Ok(token) => self.resolve_token(token.strip_prefix("Bearer ").unwrap_or(token)),
                Err(_) => Identification::Invalid,
            },
        }
    }

    /// The user that the credentials belong to, if that can be determined without waiting.
    pub fn try_resolve_user(&self, credentials: &Credentials) -> Option<Arc<str>> {
        match self.resolve(credentials) {
            Identification::Known(identity) if !identity.username.is_empty() => {
                Some(identity.username)
            }
            _ => None,
        }
    }

    fn resolve_token(&self, token: &str) -> Identification {
        match &self.tokens {
            TokenProvider::Simple(tokens) => {
                let revision = self.revision();
                match tokens.user(token, self.now()) {
                    Some(username) => Identification::Known(Identity { username, revision }),
                    None => token_index(token)
                        .map_or(Identification::Invalid, Identification::NotApplied),
                }
            }
            TokenProvider::Jwt(provider) => provider
                .verify(token)
                .map_or(Identification::Invalid, Identification::Known),
            TokenProvider::None => Identification::Invalid,
        }
    }

    /// The number of tokens that this member keeps. JWTs need no memory.
    pub fn token_count(&self) -> usize {
        match &self.tokens {
            TokenProvider::Simple(tokens) => tokens.len(),
            TokenProvider::Jwt(_) | TokenProvider::None => 0,
        }
    }

    /// Removes expired simple tokens.
    pub fn remove_expired_tokens(&self) {
        if let TokenProvider::Simple(tokens) = &self.tokens {
            tokens.remove_expired(self.now());
        }
    }

    /// Begins applying a batch of commands.
    pub fn begin(&self) -> AuthBatch {
        AuthBatch {
            state: self.state(),
            changed: false,
            token_changes: Vec::new(),
        }
    }

    /// Makes a batch's changes visible to requests. Call this once the batch has been written to
    /// storage. Returns whether users, roles or the auth status have changed.
    pub fn publish(&self, batch: AuthBatch) -> bool {
        for change in batch.token_changes {
            self.apply_token_change(change);
        }
        if batch.changed {
            self.publish_state(batch.state);
        }
        batch.changed
    }

    fn apply_token_change(&self, change: AppliedTokenChange) {
        let TokenProvider::Simple(tokens) = &self.tokens else {
            return;
        };
        match change.change {
            TokenChange::Assign { .. } if Some(change.index) <= self.startup_index => {}
            TokenChange::Assign { user, prefix } => {
                let token = simple_token(&prefix, change.index);
                tokens.assign(&token, &user, self.now());
            }
            TokenChange::InvalidateUser(user) => tokens.retain_users(|name| name != user),
            TokenChange::InvalidateAll => tokens.clear(),
        }
    }
}

/// Whether a user's simple tokens stay valid when the whole auth state is replaced.
fn tokens_stay_valid(name: &str, old: &AuthState, new: &AuthState) -> bool {
    let users = old.user(name).zip(new.user(name));
    new.enabled && users.is_some_and(|(old, new)| old.record.password == new.record.password)
}

/// The token issued by the entry at `index`. openraft numbers entries from 0, etcd from 1.
fn simple_token(prefix: &str, index: LogIndex) -> String {
    format!("{prefix}.{}", index.0 + 1)
}

/// The log index in a simple token.
fn token_index(token: &str) -> Option<LogIndex> {
    let (_, index) = token.split_once('.')?;
    // Go's `ParseUint` rejects a sign.
    if index.starts_with('+') {
        return None;
    }
    Some(LogIndex(index.parse::<u64>().ok()?.saturating_sub(1)))
}

struct AppliedTokenChange {
    index: LogIndex,
    change: TokenChange,
}

/// The auth state while a batch is being applied. Invisible until [`AuthManager::publish`].
pub struct AuthBatch {
    state: Arc<AuthState>,
    changed: bool,
    token_changes: Vec<AppliedTokenChange>,
}

/// The result of an auth command.
#[derive(Clone, Debug)]
pub struct AuthApplied {
    /// The entry's log index, from which every member derives the simple token.
    pub index: LogIndex,
    /// The auth revision after the command.
    pub auth_revision: u64,
    /// The store revision, for the response header.
    pub revision: i64,
}

impl AuthBatch {
    /// Checks that the command's user is authorized. Cheap while authentication is disabled.
    ///
    /// # Errors
    /// [`ReadError::Etcd`] for the client, such as `permission denied`; [`ReadError::Engine`] if a
    /// read fails.
    pub fn check(&self, leases: &impl LeaseKeys, command: &Command) -> Result<(), ReadError> {
        if !self.state.enabled {
            return Ok(());
        }
        let Some(request) = &command.request else {
            return Ok(());
        };
        let is_anonymous = command.username.is_empty() && command.auth_revision == 0;
        let identity = (!is_anonymous).then(|| Identity {
            username: command.username.as_str().into(),
            revision: command.auth_revision,
        });
        self.state.check_command(identity.as_ref(), leases, request)
    }

    /// Replaces all users and roles with those of the source cluster that this cluster mirrors.
    ///
    /// # Errors
    /// [`EngineError`] if the read fails or a row is corrupt. The member must stop.
    pub fn replace(&mut self, applier: &mut Applier, users: &UserTable) -> Result<(), EngineError> {
        let rows = || {
            users
                .rows
                .iter()
                .map(|row| (row.key.clone(), row.value.clone()))
        };
        let old = std::mem::replace(&mut self.state, Arc::new(AuthState::load(rows())?));
        for name in old
            .user_names()
            .filter(|name| !tokens_stay_valid(name, &old, &self.state))
        {
            // The index only matters for new tokens.
            let change = TokenChange::InvalidateUser(name.into());
            self.token_changes.push(AppliedTokenChange {
                index: LogIndex(0),
                change,
            });
        }
        self.changed = true;
        for (key, _) in applier.scan_rows(Table::Auth, b"")? {
            applier.delete_row(Table::Auth, key);
        }
        rows().for_each(|(key, value)| applier.put_row(Table::Auth, key, value));
        Ok(())
    }

    /// Applies the command at log `index`. Returns `None` if it is not an auth command.
    pub fn apply(
        &mut self,
        applier: &mut Applier,
        request: &Request,
        index: LogIndex,
    ) -> Option<Result<AuthApplied, EtcdError>> {
        let applied = match request {
            // Read-only, so avoid cloning the state.
            Request::Authenticate(request) => self.state.authenticate(request),
            request if changes_auth(request) => Arc::make_mut(&mut self.state).apply(request)?,
            _ => return None,
        };
        let Change { rows, tokens } = match applied {
            Ok(change) => change,
            Err(error) => return Some(Err(error)),
        };

        log_change(request);
        for (key, value) in rows {
            self.changed = true;
            match value {
                Some(value) => applier.put_row(Table::Auth, key, value),
                None => applier.delete_row(Table::Auth, key),
            }
        }
        if let Some(change) = tokens {
            self.token_changes
                .push(AppliedTokenChange { index, change });
        }

        Some(Ok(AuthApplied {
            index,
            auth_revision: self.state.revision,
            revision: applier.revision(),
        }))
    }
}

/// Logs a change in etcd's wording. Never logs a password, hash or token.
fn log_change(request: &Request) {
    match request {
        Request::AuthEnable(_) => tracing::info!("enabled authentication"),
        Request::AuthDisable(_) => tracing::info!("disabled authentication"),
        Request::AuthUserAdd(user) => tracing::info!("user-name" = user.name, "added a user"),
        Request::AuthUserDelete(user) => tracing::info!("user-name" = user.name, "deleted a user"),
        Request::AuthUserChangePassword(user) => {
            tracing::info!("user-name" = user.name, "changed a password of a user");
        }
        Request::AuthUserGrantRole(grant) => tracing::info!(
            "user-name" = grant.user,
            "added-role-name" = grant.role,
            "granted a role to a user"
        ),
        Request::AuthUserRevokeRole(revoke) => tracing::info!(
            "user-name" = revoke.name,
            "revoked-role-name" = revoke.role,
            "revoked a role from a user"
        ),
        Request::AuthRoleAdd(role) => tracing::info!("role-name" = role.name, "created a role"),
        Request::AuthRoleDelete(role) => tracing::info!("role-name" = role.role, "deleted a role"),
        Request::AuthRoleGrantPermission(grant) => {
            let permission = grant.perm.clone().unwrap_or_default();
            tracing::info!(
                "role-name" = grant.name,
                "permission-name" = permission.perm_type().as_str_name(),
                key = %String::from_utf8_lossy(&permission.key),
                "range-end" = %String::from_utf8_lossy(&permission.range_end),
                "granted/updated a permission to a user"
            );
        }
        Request::AuthRoleRevokePermission(revoke) => tracing::info!(
            "role-name" = revoke.role,
            key = %String::from_utf8_lossy(&revoke.key),
            "range-end" = %String::from_utf8_lossy(&revoke.range_end),
            "revoked a permission on range"
        ),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_simple_token_ends_in_its_log_index() {
        assert_eq!(
            token_index(&simple_token("abc", LogIndex(41))),
            Some(LogIndex(41))
        );
        for bad in ["", "abc", "abc.", "abc.x", "abc.1.2", "abc.+1", "abc.-1"] {
            assert_eq!(token_index(bad), None, "{bad}");
        }
        assert_eq!(token_index("abc.0"), Some(LogIndex(0)));
    }
}
