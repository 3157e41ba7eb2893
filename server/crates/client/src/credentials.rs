//! Client credentials and detection of rejected tokens.

use std::path::PathBuf;

use metastore_cli::text_file;
use metastore_proto::error_text::EtcdError;
use metastore_proto::etcdserverpb::AuthenticateRequest;
use tonic::Status;

/// Credentials of a client.
#[derive(Clone)]
pub enum Credentials {
    /// An existing token.
    Token(String),
    /// A user with a password.
    Password {
        /// Name of the user.
        user: String,
        /// The user's password.
        password: String,
    },
    /// A user whose password is read at each login, so that a new password needs no restart.
    PasswordFile {
        /// Name of the user.
        user: String,
        /// The file that contains the password.
        file: PathBuf,
    },
}

impl Credentials {
    /// Builds the login request, or returns `None` if there is no password.
    ///
    /// # Errors
    /// `Unknown` if the password file is unreadable.
    pub async fn login_request(&self) -> Result<Option<AuthenticateRequest>, Status> {
        let (name, password) = match self {
            Self::Token(_) => return Ok(None),
            Self::Password { user, password } => (user, password.clone()),
            Self::PasswordFile { user, file } => {
                let contents = tokio::fs::read(file).await;
                let password = contents.and_then(|contents| text_file::password(&contents));
                let password = password.map_err(|error| {
                    let file = file.display();
                    Status::unknown(format!("user {user} cannot log in: {file}: {error}"))
                })?;
                (user, password)
            }
        };
        Ok(Some(AuthenticateRequest {
            name: name.clone(),
            password,
        }))
    }
}

/// The errors of a request that lacked a valid token.
pub const LOGIN_ERRORS: [EtcdError; 3] = [
    EtcdError::InvalidAuthToken,
    EtcdError::UserEmpty,
    EtcdError::AuthOldRevision,
];

/// Whether a request was rejected because it lacked a valid token.
pub fn needs_login(status: &Status) -> bool {
    LOGIN_ERRORS.iter().any(|error| error.matches(status))
}
