//! Environment variables: `ETCD_…` for etcd's options, `METASTORE_…` for MetaStore-specific ones.

use super::options::{GATE_FLAG_ALIASES, OPTIONS};
use super::settings::{SettingKey, Settings};
use super::{ConfigError, Notice};

/// The variable that names the configuration file.
pub const CONFIG_FILE_VARIABLE: &str = "ETCD_CONFIG_FILE";

/// `ETCD_` variables that are not options.
const NON_OPTION_VARIABLES: &[&str] = &["ETCD_UNSUPPORTED_ARCH", CONFIG_FILE_VARIABLE];

/// Merges the environment into the settings from the command line.
///
/// Empty variables count as unset, as in etcd's `setFlagFromEnv`.
///
/// # Errors
/// [`ConfigError::Invalid`] for a bad value, or [`ConfigError::Conflict`] if a flag sets the same
/// option. Fatal.
pub fn apply(
    settings: &mut Settings,
    environment: &[(String, String)],
    notices: &mut Vec<Notice>,
) -> Result<(), ConfigError> {
    let from_flags = settings.clone();
    for (variable, value) in environment {
        let key = setting_key(variable);
        if value.is_empty() {
            continue;
        }

        match key {
            Some(key) => {
                let result = match key {
                    SettingKey::Option(option) if from_flags.is_set(option.name) => {
                        Err(ConfigError::Conflict {
                            variable: variable.clone(),
                        })
                    }
                    _ => settings.set_text(key, value).map_err(|error| {
                        let message = format!("invalid value {value:?} for {variable}: {error}");
                        ConfigError::invalid(message)
                    }),
                };
                match result {
                    Ok(()) => {}
                    // etcd 3.7 ignores these variables, so an invalid value must not prevent
                    // startup.
                    Err(error) if variable.starts_with("ETCD_EXPERIMENTAL_") => {
                        notices.push(
                            Notice::warn("ignoring an obsolete environment variable")
                                .with("environment-variable", variable)
                                .with("error", &error.to_string()),
                        );
                        continue;
                    }
                    Err(error) => return Err(error),
                }

                let is_secret = matches!(key, SettingKey::Option(option) if option.is_secret());
                notices.push(
                    Notice::info("recognized and used environment variable")
                        .with("variable-name", variable)
                        .with(
                            "variable-value",
                            if is_secret { "[REDACTED]" } else { value },
                        ),
                );
            }
            None if variable == "ETCD_VERSION" => notices.push(
                Notice::warn("cannot set special environment variable")
                    .with("key", variable)
                    .with("value", value),
            ),
            // Unknown METASTORE_ variables are fine: Kubernetes injects METASTORE_PORT and the like
            // if a Service is named metastore.
            None if variable.starts_with("ETCD_")
                && !NON_OPTION_VARIABLES.contains(&variable.as_str()) =>
            {
                notices.push(
                    Notice::warn("unrecognized environment variable")
                        .with("environment-variable", variable),
                );
            }
            None => {}
        }
    }
    Ok(())
}

/// The setting that a variable refers to, including deprecated names.
fn setting_key(variable: &str) -> Option<SettingKey> {
    if !variable.starts_with("ETCD_") && !variable.starts_with("METASTORE_") {
        return None;
    }
    if let Some(option) = OPTIONS
        .iter()
        .find(|option| option.environment_variable() == variable)
    {
        return Some(SettingKey::Option(option));
    }
    let name = variable
        .strip_prefix("ETCD_")?
        .to_lowercase()
        .replace('_', "-");
    let is_deprecated_name = name.starts_with("experimental-")
        || GATE_FLAG_ALIASES.iter().any(|(flag, _)| *flag == name);
    if is_deprecated_name {
        SettingKey::find(&name)
    } else {
        None
    }
}
