//! Turns the command line, the environment or a file into a validated [`Config`].
//!
//! ```text
//! options (the table) ─► flags ─┐
//!                    ─► environment ─► Settings ─► Options ─► validate ─► Config ─► the server
//!                    ─► file ───┘      (values)    (typed)
//!                    ─► help, reference page, startup dump
//! ```
//!
//! The rules are etcd's: a configuration file replaces flags *and* environment, setting an option
//! by both flag and variable is an error, and validation has the same order and messages. Parsing
//! never opens the store, binds a socket or does a DNS lookup.

mod bootstrap;
mod discovery;
mod environment;
mod feature_gates;
mod file;
mod flags;
mod help;
mod hints;
mod mirror;
mod options;
mod settings;
mod tls;
mod typed;
mod validate;
mod value;
mod yaml;

use std::ffi::OsString;
use std::path::Path;

use metastore_cli::text_file;
use metastore_telemetry::log;

pub use bootstrap::{AddressMismatch, InitialCluster, check_same_addresses};
pub use discovery::DiscoverySettings;
pub use feature_gates::{FEATURE_GATES, FeatureGate, FeatureGates, GateError};
pub use help::{help_text, reference_page};
pub use mirror::MirrorSettings;
pub use options::{Group, OPTIONS, OptionSpec, Options, Status, is_legacy};
pub use settings::Settings;
pub use typed::{AutoCompaction, Config};
pub use validate::{METRICS_NEED_TLS, default_data_dir};
pub use value::{ClusterState, Engine, Kind, Value, ValueError};

/// What the process should do.
#[derive(Debug)]
pub enum Parsed {
    /// Start a member.
    Start {
        /// The validated configuration.
        config: Box<Config>,
        /// Messages to log once the logger is initialized.
        notices: Vec<Notice>,
    },
    /// Print and exit with status 0 (`--help`, `--version`).
    Print {
        /// The text for stdout.
        stdout: String,
        /// The text for stderr, which is written first.
        stderr: String,
    },
}

/// A log line that is deferred until logging is set up.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Notice {
    /// `info` or `warn`.
    pub level: log::Level,
    /// The message.
    pub message: String,
    /// Structured log fields.
    pub fields: Vec<(&'static str, String)>,
}

impl Notice {
    pub(crate) fn info(message: impl Into<String>) -> Self {
        Self {
            level: log::Level::Info,
            message: message.into(),
            fields: Vec::new(),
        }
    }

    pub(crate) fn warn(message: impl Into<String>) -> Self {
        Self {
            level: log::Level::Warn,
            message: message.into(),
            fields: Vec::new(),
        }
    }

    pub(crate) fn with(mut self, name: &'static str, value: &str) -> Self {
        self.fields.push((name, value.to_owned()));
        self
    }

    /// Logs the notice.
    pub fn log(&self) {
        let fields: Vec<_> = self
            .fields
            .iter()
            .map(|(name, value)| (*name, value.as_str().into()))
            .collect();
        log::record(self.level, log::here!(), &self.message, &fields);
    }
}

/// Why the process cannot start with these options.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConfigError {
    /// The command line cannot be parsed. The text goes to stderr as is, with exit status 2.
    #[error("{0}")]
    Usage(String),
    /// A value is missing, invalid or conflicts with another. Exit status 1.
    #[error("{message}")]
    Invalid {
        /// The error message, worded as in etcd where possible.
        message: String,
    },
    /// The member has no client URL to advertise. Exit status 1.
    #[error("--advertise-client-urls is required when --listen-client-urls is set explicitly")]
    NoAdvertiseClientUrls,
    /// Flag and environment set the same option: exit status 1.
    #[error(
        "conflicting environment variable is shadowed by corresponding command-line flag (either unset environment variable or disable flag))"
    )]
    Conflict {
        /// The environment variable.
        variable: String,
    },
}

impl ConfigError {
    fn invalid(message: impl ToString) -> Self {
        Self::Invalid {
            message: message.to_string(),
        }
    }

    /// The exit status that etcd uses for this error.
    #[must_use]
    pub const fn exit_code(&self) -> u8 {
        match self {
            Self::Usage(_) => 2,
            Self::Invalid { .. } | Self::NoAdvertiseClientUrls | Self::Conflict { .. } => 1,
        }
    }

    /// Prints the error to stderr: usage errors as text, others as a log line.
    pub fn report(&self) {
        match self {
            Self::Usage(text) => log::write_stderr(text),
            Self::Invalid { .. } | Self::NoAdvertiseClientUrls => {
                let warn = |message| Notice::warn(message).with("error", &self.to_string()).log();
                warn("failed to verify flags");
                if *self == Self::NoAdvertiseClientUrls {
                    warn("advertise client URLs are not set");
                }
            }
            Self::Conflict { variable } => log::record(
                log::Level::Fatal,
                log::here!(),
                &self.to_string(),
                &[("environment-variable", variable.as_str().into())],
            ),
        }
    }
}

/// Reads a password from a file, without a byte order mark and final line breaks.
///
/// # Errors
/// [`ConfigError::Invalid`] if the file is unreadable or empty. Fix the file.
pub fn read_password(path: &Path) -> Result<String, ConfigError> {
    let invalid = |reason: &str| ConfigError::invalid(format!("{}: {reason}", path.display()));
    match std::fs::read(path).and_then(|contents| text_file::password(&contents)) {
        Err(error) => Err(invalid(&error.to_string())),
        Ok(password) if password.is_empty() => Err(invalid("the file is empty")),
        Ok(password) => Ok(password),
    }
}

impl Config {
    /// Reads a process's configuration from its arguments (including `argv[0]`), its environment,
    /// and the configuration file if one is given.
    ///
    /// # Errors
    /// A [`ConfigError`]. Print it with [`ConfigError::report`] and exit with
    /// [`ConfigError::exit_code`].
    pub fn from_process(
        arguments: impl IntoIterator<Item = OsString>,
        environment: impl IntoIterator<Item = (OsString, OsString)>,
    ) -> Result<Parsed, ConfigError> {
        let arguments: Vec<String> = arguments
            .into_iter()
            .map(|argument| argument.to_string_lossy().into_owned())
            .collect();
        let environment: Vec<(String, String)> = environment
            .into_iter()
            .map(|(name, value)| {
                (
                    name.to_string_lossy().into_owned(),
                    value.to_string_lossy().into_owned(),
                )
            })
            .collect();
        let (program, arguments) = match arguments.split_first() {
            Some((program, rest)) => (program.as_str(), rest),
            None => ("metastore", &[][..]),
        };
        parse_config(program, arguments, &environment)
    }
}

fn parse_config(
    program: &str,
    arguments: &[String],
    environment: &[(String, String)],
) -> Result<Parsed, ConfigError> {
    let line = match flags::parse(arguments) {
        Ok(line) => line,
        Err(flags::FlagError::Help) => {
            return Ok(Parsed::Print {
                stdout: help_text(),
                stderr: help::USAGE.to_owned(),
            });
        }
        Err(flags::FlagError::Invalid(text)) => {
            return Err(ConfigError::Usage(format!("{text}\n{}", help::USAGE)));
        }
    };
    if let Some(argument) = line.positional {
        let hint = hints::for_unknown_command(&argument);
        return Err(ConfigError::invalid(format!(
            "{argument:?} is not a valid flag{hint}"
        )));
    }
    if line.version {
        return Ok(Parsed::Print {
            stdout: metastore_proto::version::text(),
            stderr: String::new(),
        });
    }

    let mut notices = Vec::new();
    let path_from_environment = || {
        let (_, path) = environment
            .iter()
            .find(|(name, _)| name == environment::CONFIG_FILE_VARIABLE)?;
        Some(path.clone()).filter(|path| !path.is_empty())
    };
    let path = line
        .config_file
        .filter(|path| !path.is_empty())
        .or_else(path_from_environment);
    let (settings, has_file) = if let Some(path) = path {
        let settings = read_file(Path::new(&path), &mut notices)?;
        notices.push(
            Notice::info(
                "loaded server configuration, other configuration command line flags and environment variables will be ignored if provided",
            )
            .with("path", &path),
        );
        (settings, true)
    } else {
        let mut settings = line.settings;
        environment::apply(&mut settings, environment, &mut notices)?;
        (settings, false)
    };
    let config = validate::check(program, settings, has_file, &mut notices)?;
    Ok(Parsed::Start {
        config: Box::new(config),
        notices,
    })
}

fn read_file(path: &Path, notices: &mut Vec<Notice>) -> Result<Settings, ConfigError> {
    let text = text_file::read(path)
        .map_err(|error| ConfigError::invalid(metastore_network::tls::open_error(path, &error)))?;
    file::parse(&text, notices)
}

/// Fuzz targets. Their assertions must hold for any input.
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing {
    use std::ffi::OsString;

    use super::{Config, Parsed, file, validate};

    /// Any command line (one argument per line) and environment (lines starting with `ETCD_`)
    /// yields a configuration or an error message.
    pub fn command_line(input: &[u8]) {
        let text = String::from_utf8_lossy(input).into_owned();
        // Do not let the fuzzer read files.
        if text.contains("config-file") || text.contains("CONFIG_FILE") {
            return;
        }
        let (variables, arguments): (Vec<&str>, Vec<&str>) =
            text.split('\n').partition(|line| line.starts_with("ETCD_"));
        let environment = variables
            .iter()
            .filter_map(|line| line.split_once('='))
            .map(|(name, value)| (OsString::from(name), OsString::from(value)));
        let argv = ["metastore"].iter().chain(&arguments).map(OsString::from);
        match Config::from_process(argv, environment) {
            Ok(Parsed::Start { config, .. }) => drop(config.effective()),
            Ok(_) => {}
            Err(error) => assert!(!error.to_string().trim().is_empty(), "empty error message"),
        }
    }

    /// Any configuration file yields a configuration or an error.
    pub fn file(input: &[u8]) {
        let Ok(text) = std::str::from_utf8(input) else {
            return;
        };
        let mut notices = Vec::new();
        if let Ok(settings) = file::parse(text, &mut notices) {
            // Validation must not panic on anything that parses.
            let _ = validate::check("metastore", settings, true, &mut notices);
        }
    }
}

#[cfg(test)]
mod tests;
