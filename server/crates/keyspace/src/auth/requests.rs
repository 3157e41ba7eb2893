//! Authentication for the services: identities, permissions, tokens and passwords.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use metastore_auth::password::BcryptCost;
use metastore_auth::{AuthState, Identity, ROOT, password};
use metastore_proto::authpb::UserAddOptions;
use metastore_proto::error_text::{EtcdError, NO_PASSWORD_USER};
use metastore_proto::internal::command::Request;
use metastore_proto::internal::{AuthenticateCommand, UserAddCommand, UserChangePasswordCommand};
use metastore_proto::{LogIndex, RequestError};
use metastore_tokens::{TokenProvider, fingerprint};
use rand::distr::{Alphabetic, SampleString};
use tokio::sync::Semaphore;

use super::{AuthApplied, AuthManager, Credentials, Identification, simple_token};
use crate::{CommandOutput, Keyspace};

const TOKEN_PREFIX_LENGTH: usize = 16;

/// An etcd error that has no gRPC code of its own.
const VERIFY_ONLY: &str = "auth: token signing attempted with verify-only key";

impl AuthManager {
    /// Whether a hash of this cost takes far longer than those that this member creates.
    fn is_excessive(&self, cost: BcryptCost) -> bool {
        cost.is_excessive() && cost > self.bcrypt_cost
    }

    fn permits_for(&self, cost: BcryptCost) -> Arc<Semaphore> {
        if !self.is_excessive(cost) {
            return Arc::clone(&self.bcrypt_permits);
        }
        let mut by_cost = self.excessive_bcrypt_permits.lock();
        let permits = by_cost.entry(cost);
        Arc::clone(permits.or_insert_with(|| Arc::new(Semaphore::new(1))))
    }

    /// Hashes or checks a password on the blocking pool.
    async fn run_bcrypt<T: Send + 'static>(
        &self,
        cost: BcryptCost,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, RequestError> {
        let permit = self.permits_for(cost).acquire_owned().await;
        let permit = permit.map_err(|_| EtcdError::Stopped)?;
        let task = tokio::task::spawn_blocking(move || {
            // Hashing continues if the client disconnects, so hold the permit until it finishes.
            let _permit = permit;
            work()
        });
        task.await.map_err(|_| EtcdError::Stopped.into())
    }

    async fn hash(&self, password: String) -> Result<Bytes, RequestError> {
        let cost = self.bcrypt_cost;
        let salt = rand::random();
        self.run_bcrypt(cost, move || password::hash(&password, cost, salt))
            .await?
    }

    async fn verify(&self, password: &str, hash: &Bytes) -> Result<bool, RequestError> {
        let cost = BcryptCost::of_hash(hash);
        let password = password.to_owned();
        let hash = hash.clone();
        self.run_bcrypt(cost, move || password::verify(&password, &hash))
            .await
    }

    /// Verifies a password and returns the auth revision at which it was valid.
    async fn check_password(&self, name: &str, password: &str) -> Result<u64, RequestError> {
        let state = self.state();
        if !state.enabled {
            return Err(EtcdError::AuthNotEnabled.into());
        }
        let result = match state.user(name) {
            None => Err(RequestError::from(EtcdError::AuthFailed)),
            Some(user) if user.has_no_password() => {
                Err(RequestError::Unknown(NO_PASSWORD_USER.to_owned()))
            }
            Some(user) => {
                if self.verify(password, &user.record.password).await? {
                    Ok(state.revision)
                } else {
                    tracing::info!("user-name" = name, "invalid password");
                    Err(EtcdError::AuthFailed.into())
                }
            }
        };
        if let Err(error) = &result {
            tracing::warn!(user = name, %error, "invalid authentication was requested");
        }
        result
    }

    /// Creates the token for an Authenticate response.
    fn create_token(
        &self,
        name: &str,
        prefix: &str,
        applied: &AuthApplied,
    ) -> Result<String, RequestError> {
        match &self.tokens {
            TokenProvider::Simple(_) => Ok(simple_token(prefix, applied.index)),
            TokenProvider::Jwt(provider) => provider
                .sign(name, applied.auth_revision)
                .ok_or_else(|| RequestError::Unknown(VERIFY_ONLY.to_owned())),
            TokenProvider::None => Err(EtcdError::AuthFailed.into()),
        }
    }
}

impl Keyspace {
    /// Users, roles and tokens of this member.
    pub fn auth(&self) -> &AuthManager {
        &self.state.auth
    }

    /// Identifies a client. Returns `None` if it is anonymous or authentication is disabled.
    ///
    /// # Errors
    /// `invalid auth token`: the client must authenticate again.
    pub async fn identify(&self, credentials: &Credentials) -> Result<Option<Identity>, EtcdError> {
        if !self.auth().is_enabled() {
            return Ok(None);
        }
        match self.auth().resolve(credentials) {
            Identification::Anonymous => Ok(None),
            Identification::Known(identity) => Ok(Some(identity)),
            Identification::Invalid => Err(invalid_token(credentials)),
            Identification::NotApplied(index) => {
                Box::pin(self.identify_after_apply(credentials, index)).await
            }
        }
    }

    /// Resolves a token that another member may have issued, once this member has applied the entry
    /// that created it.
    async fn identify_after_apply(
        &self,
        credentials: &Credentials,
        index: LogIndex,
    ) -> Result<Option<Identity>, EtcdError> {
        // A token that is forged, or from the source of a live migration, may refer to an entry
        // that never arrives. By contrast, the entry of a token that this cluster issued was
        // committed before the client received the token.
        let has_caught_up = tokio::select! {
            biased;
            result = self.replication.wait_applied(index) => result.is_ok(),
            Ok(_) = self.replication.linearize() => true,
        };
        match self.auth().resolve(credentials) {
            Identification::Known(identity) if has_caught_up => Ok(Some(identity)),
            _ => Err(invalid_token(credentials)),
        }
    }

    /// Identifies a client and runs `check` against the current auth state. A no-op if
    /// authentication is disabled.
    ///
    /// # Errors
    /// `invalid auth token`, or the error that `check` returns.
    pub async fn authorize(
        &self,
        credentials: &Credentials,
        check: impl FnOnce(&AuthState, Option<&Identity>) -> Result<(), EtcdError>,
    ) -> Result<Option<Identity>, EtcdError> {
        if !self.auth().is_enabled() {
            return Ok(None);
        }
        let identity = self.identify(credentials).await?;
        check(&self.auth().state.load(), identity.as_ref())?;
        Ok(identity)
    }

    /// Checks that the client has the `root` role.
    ///
    /// # Errors
    /// `invalid auth token`, `user name is empty`, `user name not found` or `permission denied`.
    /// Reject the request.
    pub async fn check_admin(&self, credentials: &Credentials) -> Result<(), EtcdError> {
        self.authorize(credentials, AuthState::check_admin)
            .await
            .map(|_| ())
    }

    /// Checks that the client has sent valid credentials.
    ///
    /// # Errors
    /// `invalid auth token` or `user name is empty`: the client must authenticate.
    pub async fn check_authenticated(&self, credentials: &Credentials) -> Result<(), EtcdError> {
        self.authorize(credentials, AuthState::check_authenticated)
            .await
            .map(|_| ())
    }

    /// Checks that users and roles have not changed since the client was authorized. Call this
    /// after a read.
    ///
    /// # Errors
    /// `revision of auth store is old`: the client should retry.
    pub fn check_auth_unchanged(&self, identity: Option<&Identity>) -> Result<(), EtcdError> {
        match identity {
            Some(identity)
                if identity.revision != 0 && identity.revision != self.auth().revision() =>
            {
                Err(EtcdError::AuthOldRevision)
            }
            _ => Ok(()),
        }
    }

    /// Proposes an auth command and waits until it is applied.
    ///
    /// # Errors
    /// The command's own error, such as `user name not found`, or a proposal error (see
    /// [`Keyspace::propose`]).
    pub async fn propose_auth(
        &self,
        request: Request,
        credentials: &Credentials,
    ) -> Result<AuthApplied, RequestError> {
        match self.execute(request, credentials).await? {
            CommandOutput::Auth(applied) => Ok(applied),
            other => unreachable!("unexpected response to a user or role command: {other:?}"),
        }
    }

    /// Verifies a password and issues a token. Returns the token and the revision for the response
    /// header.
    ///
    /// # Errors
    /// `authentication is not enabled`, `authentication failed`, or a proposal error (see
    /// [`Keyspace::propose`]).
    pub async fn authenticate(
        &self,
        name: &str,
        password: &str,
    ) -> Result<(String, i64), RequestError> {
        // clientv3 cancels its watches permanently if a login fails. It logs in again when its
        // member shuts down, which is exactly when the leader is likely to change.
        //
        // A mirror checks passwords against its own copy of the users, and does not wait for the
        // source cluster here. Otherwise nobody could log in to cut over after the source is lost.
        while let Err(error) = self.replication.linearize().await {
            if !matches!(error, RequestError::Etcd(EtcdError::LeaderChanged)) {
                return Err(error);
            }
        }

        loop {
            let checked_revision = self.auth().check_password(name, password).await?;
            let prefix = match &self.auth().tokens {
                TokenProvider::Simple(_) => {
                    Alphabetic.sample_string(&mut rand::rng(), TOKEN_PREFIX_LENGTH)
                }
                TokenProvider::Jwt(_) | TokenProvider::None => String::new(),
            };
            let command = AuthenticateCommand {
                name: name.to_owned(),
                simple_token_prefix: prefix.clone(),
            };
            let applied = self
                .propose_auth(Request::Authenticate(command), &Credentials::None)
                .await?;
            let token = self.auth().create_token(name, &prefix, &applied)?;
            // The password may have changed between the check and the commit.
            if checked_revision == self.auth().revision() {
                return Ok((token, applied.revision));
            }
            tracing::info!("revision when password checked became stale; retrying");
        }
    }

    /// Hashes a password, unless the command would be denied. Otherwise any client could delay
    /// logins by keeping the hashing threads busy.
    async fn hash_for_admin(
        &self,
        password: String,
        credentials: &Credentials,
    ) -> Result<Bytes, RequestError> {
        if self.check_admin(credentials).await.is_err() {
            // This member may not have applied the change that permits the command.
            self.linearize().await?;
            self.check_admin(credentials).await?;
        }
        self.auth().hash(password).await
    }

    /// Adds a user. The password is hashed first, so it never reaches the Raft log.
    ///
    /// # Errors
    /// `user name is empty`, `user name already exists`, `permission denied`, or a proposal error.
    pub async fn add_user(
        &self,
        name: String,
        password: String,
        options: Option<UserAddOptions>,
        credentials: &Credentials,
    ) -> Result<AuthApplied, RequestError> {
        let password_hash = match options {
            Some(UserAddOptions { no_password: true }) => Bytes::new(),
            _ => self.hash_for_admin(password, credentials).await?,
        };
        let command = UserAddCommand {
            name,
            password_hash,
            options,
        };
        self.propose_auth(Request::AuthUserAdd(command), credentials)
            .await
    }

    /// Changes a user's password. If `password` is empty, `hashed_password` is used as a
    /// base64-encoded hash.
    ///
    /// # Errors
    /// `user name not found`, `permission denied`, invalid base64, or a proposal error.
    pub async fn change_password(
        &self,
        name: String,
        password: String,
        hashed_password: &str,
        credentials: &Credentials,
    ) -> Result<AuthApplied, RequestError> {
        let password_hash = if password.is_empty() {
            STANDARD
                .decode(hashed_password)
                .map_err(|_| RequestError::Unknown(NO_PASSWORD_USER.to_owned()))?
                .into()
        } else {
            self.hash_for_admin(password, credentials).await?
        };
        let command = UserChangePasswordCommand {
            name,
            password_hash,
        };
        self.propose_auth(Request::AuthUserChangePassword(command), credentials)
            .await
    }

    /// Sets root's password on behalf of the member itself. Returns false and changes nothing if
    /// authentication is disabled, root already has this password or is a no-password user, or
    /// this cluster is a mirror.
    ///
    /// # Errors
    /// A proposal error, such as `request timed out`. Retrying is safe.
    pub async fn set_root_password(&self, new_password: &str) -> Result<bool, RequestError> {
        // A member serves no clients until this returns, so it must not wait for a lost source.
        if !self.linearize_unless_mirroring().await? {
            return Ok(false);
        }

        let state = self.auth().state();
        let Some(root) = state.user(ROOT) else {
            return Ok(false);
        };
        if root.has_no_password() || !state.enabled || self.is_mirroring() {
            return Ok(false);
        }

        // Verifying a hash with an excessive cost could take days, so such a hash is replaced
        // without checking whether the password has changed.
        let hash = &root.record.password;
        if !self.auth().is_excessive(BcryptCost::of_hash(hash))
            && self.auth().verify(new_password, hash).await?
        {
            return Ok(false);
        }

        let credentials = Credentials::CommonName(ROOT.into());
        self.change_password(ROOT.to_owned(), new_password.to_owned(), "", &credentials)
            .await?;
        Ok(true)
    }
}

fn invalid_token(credentials: &Credentials) -> EtcdError {
    if let Credentials::Token(token) = credentials {
        tracing::warn!(
            "token-fingerprint" = fingerprint(token.as_bytes()),
            "invalid auth token"
        );
    }
    EtcdError::InvalidAuthToken
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::time::Duration;

    use super::*;

    /// If cancelling released the permit, a client could occupy all cores by starting logins and
    /// cancelling them at once.
    #[tokio::test]
    async fn cancelled_logins_hold_their_permits() {
        let auth = AuthManager::new(TokenProvider::None, 4, None);
        let permits = auth.bcrypt_permits.available_permits();
        let started_hashes = Arc::new(AtomicUsize::new(0));
        let (sender, receiver) = std::sync::mpsc::channel::<()>();
        let receiver = Arc::new(parking_lot::Mutex::new(receiver));
        for _ in 0..permits + 5 {
            let started_hashes = Arc::clone(&started_hashes);
            let receiver = Arc::clone(&receiver);
            let login = auth.run_bcrypt(BcryptCost::default(), move || {
                started_hashes.fetch_add(1, Ordering::Relaxed);
                // Blocks until the test ends.
                let _ = receiver.lock().recv();
            });
            let cancelled = tokio::time::timeout(Duration::from_millis(10), login).await;
            assert!(cancelled.is_err());
        }
        assert!(started_hashes.load(Ordering::Relaxed) <= permits);
        assert_eq!(auth.bcrypt_permits.available_permits(), 0);
        drop(sender);
    }
}
