//! Command errors and their exit codes.

use metastore_proto::error_text::EtcdError;

/// etcdctl's exit codes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExitCode {
    /// A general error.
    Error = 1,
    /// Connecting or authenticating failed.
    BadConnection = 2,
    /// The input on stdin is invalid.
    InvalidInput = 3,
    /// A valid flag has a value that is not supported.
    BadFeature = 4,
    /// A watch or a snapshot was interrupted.
    Interrupted = 5,
    /// Reading or writing files failed.
    Io = 6,
    /// The arguments are invalid.
    BadArgs = 128,
}

/// The error of a command. Callers propagate it to `main`, which prints it and exits with its code.
#[derive(Debug)]
pub struct Failure {
    /// The process's exit code.
    pub code: u8,
    /// The message for the user. May be empty.
    pub message: String,
    /// Advice for the user.
    pub hint: Option<String>,
}

/// Hints for terse error messages that cannot be reworded because they must match etcdctl's.
const HINTS: &[(&str, &str)] = &[
    (
        "context deadline exceeded",
        "no response within --command-timeout; the member may be down, or the cluster may have no quorum. \
         `metastorectl endpoint status`, without --cluster, asks each member in --endpoints for its state",
    ),
    (
        "database space exceeded",
        "`metastorectl usage` shows what fills the store; free some space, then run `metastorectl alarm disarm`",
    ),
    (
        "user name is empty",
        "authentication is enabled; log in with --user",
    ),
    (
        "connection reset by peer",
        "check whether the endpoint uses TLS: http:// or https://",
    ),
    (
        "unknown authority",
        "pass the certificate of the cluster's CA with --cacert",
    ),
];

impl Failure {
    /// Creates a failure with this exit code.
    pub fn new(code: ExitCode, message: impl ToString) -> Self {
        Self {
            code: code as u8,
            message: message.to_string(),
            hint: None,
        }
    }

    /// Sets the hint that is printed after the message.
    #[must_use]
    pub fn with_hint(self, hint: Option<String>) -> Self {
        Self { hint, ..self }
    }

    /// Returns the hint that was set, or the one for a well-known error.
    pub fn hint(&self) -> Option<&str> {
        let known = HINTS.iter().find(|(error, _)| self.message.contains(error));
        self.hint.as_deref().or(known.map(|(_, hint)| *hint))
    }

    /// Whether this is the `expected` etcd error.
    pub fn is(&self, expected: EtcdError) -> bool {
        EtcdError::from_text(&self.message) == Some(expected)
    }

    /// Creates a failure with exit code 1.
    pub fn error(message: impl ToString) -> Self {
        Self::new(ExitCode::Error, message)
    }

    /// Creates a failure for invalid arguments.
    pub fn bad_args(message: impl ToString) -> Self {
        Self::new(ExitCode::BadArgs, message)
    }

    /// Creates a failure whose details have already been printed.
    pub fn silent(code: u8) -> Self {
        Self {
            code,
            message: String::new(),
            hint: None,
        }
    }
}

/// Formats a status as clientv3 does: etcd's own errors have no prefix.
pub fn status_text(status: &tonic::Status) -> String {
    let message = status.message();
    if message.starts_with("etcdserver: ") {
        return message.to_owned();
    }
    let code = match status.code() {
        tonic::Code::DeadlineExceeded => return "context deadline exceeded".to_owned(),
        tonic::Code::Cancelled => "Canceled".to_owned(),
        code => format!("{code:?}"),
    };
    format!("rpc error: code = {code} desc = {message}")
}

impl From<tonic::Status> for Failure {
    fn from(status: tonic::Status) -> Self {
        Self::error(status_text(&status))
    }
}

impl From<std::io::Error> for Failure {
    fn from(error: std::io::Error) -> Self {
        Self::new(ExitCode::Io, error.to_string())
    }
}
