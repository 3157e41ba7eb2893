//! Authentication for the services: identities, permissions, tokens and passwords.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use metastore_auth::{AuthState, Identity, ROOT, password};
use metastore_proto::RequestError;
use metastore_proto::authpb::UserAddOptions;
use metastore_proto::error_text::EtcdError;
use metastore_proto::internal::command::Request;
use metastore_proto::internal::{AuthenticateCommand, UserAddCommand, UserChangePasswordCommand};
use metastore_tokens::{TokenProvider, fingerprint};
use rand::Rng;

use super::{AuthApplied, AuthManager, Credentials, Identification, simple_token};
use crate::{Answer, Keyspace};

/// Letters of a simple token in front of the dot.
const TOKEN_LETTERS: usize = 16;
const LETTERS: &[u8; 52] = b"abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ";

/// Etcd's errors that have no code of their own.
const NO_PASSWORD_USER: &str =
    "auth: authentication failed, password was given for no password user";
const VERIFY_ONLY: &str = "auth: token signing attempted with verify-only key";

fn random_letters() -> String {
    let mut random = rand::rng();
    (0..TOKEN_LETTERS).map(|_| LETTERS[random.random_range(0..LETTERS.len())] as char).collect()
}

impl AuthManager {
    /// Hashes or checks a password on the blocking pool.
    async fn with_password<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, RequestError> {
        let turn = Arc::clone(&self.hashing).acquire_owned().await;
        let turn = turn.map_err(|_| EtcdError::Stopped)?;
        let hashing = tokio::task::spawn_blocking(move || {
            // The work goes on when the client has left, so the turn ends with the work.
            let _turn = turn;
            work()
        });
        hashing.await.map_err(|_| EtcdError::Stopped.into())
    }

    async fn hash(&self, password: String) -> Result<Bytes, RequestError> {
        let (cost, salt) = (self.bcrypt_cost, rand::random());
        self.with_password(move || password::hash(&password, cost, salt)).await?
    }

    /// The auth revision at which the password of a user was right.
    async fn check_password(&self, name: &str, password: &str) -> Result<u64, RequestError> {
        let state = self.state();
        if !state.enabled {
            return Err(EtcdError::AuthNotEnabled.into());
        }
        let checked = match state.user(name) {
            None => Err(RequestError::from(EtcdError::AuthFailed)),
            Some(user) if user.has_no_password() => {
                Err(RequestError::Unknown(NO_PASSWORD_USER.to_owned()))
            }
            Some(user) => {
                let hash = user.record.password.clone();
                let password = password.to_owned();
                let fits = self.with_password(move || password::verify(&password, &hash));
                match fits.await? {
                    true => Ok(state.revision),
                    false => {
                        tracing::info!("user-name" = name, "invalid password");
                        Err(EtcdError::AuthFailed.into())
                    }
                }
            }
        };
        if let Err(error) = &checked {
            tracing::warn!(user = name, %error, "invalid authentication was requested");
        }
        checked
    }

    /// The token that the response to Authenticate carries.
    fn token(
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

    /// The identity of a client. `None` while authentication is off, whatever the client sent.
    ///
    /// # Errors
    /// `invalid auth token`.
    pub async fn identify(&self, credentials: &Credentials) -> Result<Option<Identity>, EtcdError> {
        if !self.auth().is_enabled() {
            return Ok(None);
        }
        match self.auth().look_up(credentials) {
            Identification::Anonymous => Ok(None),
            Identification::Known(identity) => Ok(Some(identity)),
            Identification::Invalid => Err(refuse(credentials)),
            Identification::NotApplied { index } => {
                Box::pin(self.identify_later(credentials, index)).await
            }
        }
    }

    /// Waits for the entry that another member has made the token of.
    async fn identify_later(
        &self,
        credentials: &Credentials,
        index: u64,
    ) -> Result<Option<Identity>, EtcdError> {
        // A made-up token may name an entry that never comes.
        let waited = self.replication.wait_applied(index).await;
        match self.auth().look_up(credentials) {
            Identification::Known(identity) if waited.is_ok() => Ok(Some(identity)),
            _ => Err(refuse(credentials)),
        }
    }

    /// Identifies a client and makes one check of the published state. Returns its identity. Costs one load while
    /// authentication is off.
    ///
    /// # Errors
    /// `invalid auth token`, and those of the check.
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

    /// Whether a client has the role `root`.
    ///
    /// # Errors
    /// `invalid auth token`, `user name is empty`, `user name not found`, `permission denied`.
    pub async fn check_admin(&self, credentials: &Credentials) -> Result<(), EtcdError> {
        self.authorize(credentials, AuthState::check_admin).await.map(|_| ())
    }

    /// Whether a client has sent valid credentials.
    ///
    /// # Errors
    /// `invalid auth token`, `user name is empty`.
    pub async fn check_identified(&self, credentials: &Credentials) -> Result<(), EtcdError> {
        self.authorize(credentials, AuthState::check_identified).await.map(|_| ())
    }

    /// Whether what a client was permitted still holds after its read. A change of users or roles
    /// meanwhile makes the client ask again.
    ///
    /// # Errors
    /// `revision of auth store is old`.
    pub fn check_unchanged(&self, identity: Option<&Identity>) -> Result<(), EtcdError> {
        match identity {
            Some(identity)
                if identity.revision != 0 && identity.revision != self.auth().revision() =>
            {
                Err(EtcdError::AuthOldRevision)
            }
            _ => Ok(()),
        }
    }

    /// Proposes a command of users, roles and tokens.
    ///
    /// # Errors
    /// Those of the command and of every proposal.
    pub async fn propose_auth(
        &self,
        request: Request,
        credentials: &Credentials,
    ) -> Result<AuthApplied, RequestError> {
        match self.execute(request, credentials).await? {
            Answer::Auth(applied) => Ok(applied),
            other => unreachable!("unexpected response to a user or role command: {other:?}"),
        }
    }

    /// Checks a password and makes a token; the token and the revision for the header.
    ///
    /// # Errors
    /// As etcd's Authenticate.
    pub async fn authenticate(
        &self,
        name: &str,
        password: &str,
    ) -> Result<(String, i64), RequestError> {
        self.linearize().await?;
        loop {
            let checked_revision = self.auth().check_password(name, password).await?;
            let prefix = match &self.auth().tokens {
                TokenProvider::Simple(_) => random_letters(),
                TokenProvider::Jwt(_) | TokenProvider::None => String::new(),
            };
            let command =
                AuthenticateCommand { name: name.to_owned(), simple_token_prefix: prefix.clone() };
            let applied =
                self.propose_auth(Request::Authenticate(command), &Credentials::None).await?;
            let token = self.auth().token(name, &prefix, &applied)?;
            // The password may have been changed between its check and the entry.
            if checked_revision == self.auth().revision() {
                return Ok((token, applied.revision));
            }
            tracing::info!("revision when password checked became stale; retrying");
        }
    }

    /// Adds a user; its password is hashed before it goes anywhere.
    ///
    /// # Errors
    /// As etcd's UserAdd.
    pub async fn add_user(
        &self,
        name: String,
        password: String,
        options: Option<UserAddOptions>,
        credentials: &Credentials,
    ) -> Result<AuthApplied, RequestError> {
        let password_hash = match options {
            Some(UserAddOptions { no_password: true }) => Bytes::new(),
            _ => self.auth().hash(password).await?,
        };
        let command = UserAddCommand { name, password_hash, options };
        self.propose_auth(Request::AuthUserAdd(command), credentials).await
    }

    /// Changes a user's password. Without one, a client may give a hash in base64.
    ///
    /// # Errors
    /// As etcd's UserChangePassword.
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
            self.auth().hash(password).await?
        };
        let command = UserChangePasswordCommand { name, password_hash };
        self.propose_auth(Request::AuthUserChangePassword(command), credentials).await
    }

    /// Sets root's password on behalf of the member itself. Returns false if nothing was changed: authentication is off, root has
    /// this password already or may log in by certificate only, or this cluster follows another one.
    ///
    /// # Errors
    /// Those of every proposal.
    pub async fn set_root_password(&self, wanted: &str) -> Result<bool, RequestError> {
        self.linearize().await?;
        let state = self.auth().state();
        let root = state.user(ROOT).filter(|user| !user.has_no_password());
        let Some(root) = root.filter(|_| state.enabled && !self.follows()) else {
            return Ok(false);
        };
        let (hash, given) = (root.record.password.clone(), wanted.to_owned());
        let fits = self.auth().with_password(move || password::verify(&given, &hash));
        if fits.await? {
            return Ok(false);
        }
        let member = Credentials::CommonName(ROOT.into());
        self.change_password(ROOT.to_owned(), wanted.to_owned(), "", &member).await?;
        Ok(true)
    }
}

fn refuse(credentials: &Credentials) -> EtcdError {
    if let Credentials::Token(token) = credentials {
        tracing::warn!("token-fingerprint" = fingerprint(token.as_bytes()), "invalid auth token");
    }
    EtcdError::InvalidAuthToken
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::time::Duration;

    use super::*;

    /// A client could take all cores with logins that it gives up at once.
    #[tokio::test]
    async fn work_for_clients_that_have_left_counts() {
        let auth = AuthManager::new(TokenProvider::None, 4, None);
        let turns = auth.hashing.available_permits();
        let working = Arc::new(AtomicUsize::new(0));
        let (end, ended) = std::sync::mpsc::channel::<()>();
        let ended = Arc::new(parking_lot::Mutex::new(ended));
        for _ in 0..turns + 5 {
            let (working, ended) = (Arc::clone(&working), Arc::clone(&ended));
            let login = auth.with_password(move || {
                working.fetch_add(1, Ordering::Relaxed);
                // It ends when the test does.
                let _ = ended.lock().recv();
            });
            let given_up = tokio::time::timeout(Duration::from_millis(10), login).await;
            assert!(given_up.is_err());
        }
        assert!(working.load(Ordering::Relaxed) <= turns);
        assert_eq!(auth.hashing.available_permits(), 0);
        drop(end);
    }
}
