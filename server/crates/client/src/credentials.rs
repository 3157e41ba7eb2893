//! Credentials of a client, and when it needs a new token.

use std::path::PathBuf;

use metastore_proto::error_text::EtcdError;
use metastore_proto::etcdserverpb::AuthenticateRequest;
use tonic::Status;

/// Credentials of a client.
#[derive(Clone)]
pub enum Credentials {
    /// A token that it has already.
    Token(String),
    /// A user with a password.
    Password {
        /// Name of the user.
        user: String,
        /// Its password.
        password: String,
    },
    /// A user whose password is read at each login, so that a new password needs no restart.
    PasswordFile {
        /// Name of the user.
        user: String,
        /// File with the password.
        file: PathBuf,
    },
}

impl Credentials {
    /// Returns the request that gets a token. `None`: there is no password for it.
    pub(crate) async fn login(&self) -> Result<Option<AuthenticateRequest>, Status> {
        let (name, password) = match self {
            Self::Token(_) => return Ok(None),
            Self::Password { user, password } => (user, password.clone()),
            Self::PasswordFile { user, file } => {
                let password = tokio::fs::read_to_string(file).await.map_err(|error| {
                    let file = file.display();
                    Status::unknown(format!("user {user} cannot log in: {file}: {error}"))
                })?;
                (user, password.trim_end_matches(['\r', '\n']).to_owned())
            }
        };
        Ok(Some(AuthenticateRequest { name: name.clone(), password }))
    }
}

/// Whether a request was refused for want of a valid token.
pub fn needs_login(status: &Status) -> bool {
    let refusals = [EtcdError::InvalidAuthToken, EtcdError::UserEmpty, EtcdError::AuthOldRevision];
    refusals.iter().any(|refusal| refusal.text() == status.message())
}
