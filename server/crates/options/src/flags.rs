//! The command line, in the syntax of Go's flag package.

use metastore_proto::parse_boolean;

use super::hints;
use super::settings::{SettingKey, Settings};

/// The parsed command line.
#[derive(Debug, Default)]
pub struct CommandLine {
    /// The options set by flags.
    pub settings: Settings,
    /// `--config-file`.
    pub config_file: Option<String>,
    /// `--version`.
    pub version: bool,
    /// The first argument that is not a flag.
    pub positional: Option<String>,
}

/// Why the command line could not be parsed.
#[derive(Debug, PartialEq, Eq)]
pub enum FlagError {
    /// `-h` or `--help`.
    Help,
    /// An invalid flag or value. The message matches that of Go's `flag` package.
    Invalid(String),
}

/// Parses the arguments after the binary's name.
///
/// # Errors
/// [`FlagError::Help`] for `--help`, or [`FlagError::Invalid`] for the first unknown flag or
/// missing or invalid value.
pub fn parse(arguments: &[String]) -> Result<CommandLine, FlagError> {
    let mut command_line = CommandLine::default();
    let mut rest = arguments.iter();
    while let Some(argument) = rest.next() {
        let Some((name, value)) = split(argument)? else {
            // Either `--`, which ends the flags, or a positional argument.
            command_line.positional = if argument == "--" {
                rest.next().cloned()
            } else {
                Some(argument.clone())
            };
            break;
        };

        let flag = Flag::find(name).ok_or_else(|| match name {
            "h" | "help" => FlagError::Help,
            _ => {
                let hint = hints::for_unknown_flag(name);
                FlagError::Invalid(format!("flag provided but not defined: -{name}{hint}"))
            }
        })?;

        let text = match value {
            Some(value) => value,
            None if flag.is_bool_flag() => "true",
            None => rest
                .next()
                .map(String::as_str)
                .ok_or_else(|| FlagError::Invalid(format!("flag needs an argument: -{name}")))?,
        };
        flag.apply(&mut command_line, name, text)?;
    }
    Ok(command_line)
}

/// Splits `-name`, `--name` or `-name=value`. Returns `None` for a non-flag.
fn split(argument: &str) -> Result<Option<(&str, Option<&str>)>, FlagError> {
    if argument.len() < 2 || !argument.starts_with('-') || argument == "--" {
        return Ok(None);
    }
    let text = argument.strip_prefix("--").unwrap_or(&argument[1..]);
    if text.is_empty() || text.starts_with(['-', '=']) {
        return Err(FlagError::Invalid(format!("bad flag syntax: {argument}")));
    }
    Ok(Some(match text.split_once('=') {
        Some((name, value)) => (name, Some(value)),
        None => (text, None),
    }))
}

/// `ConfigFile` and `Version` are separate because they are not in the `OPTIONS` table.
enum Flag {
    Setting(SettingKey),
    ConfigFile,
    Version,
}

impl Flag {
    fn find(name: &str) -> Option<Self> {
        match name {
            "config-file" => Some(Self::ConfigFile),
            "version" => Some(Self::Version),
            _ => SettingKey::find(name).map(Self::Setting),
        }
    }

    fn is_bool_flag(&self) -> bool {
        match self {
            Self::Setting(key) => key.kind().is_bool_flag(),
            Self::ConfigFile => false,
            Self::Version => true,
        }
    }

    fn apply(
        self,
        command_line: &mut CommandLine,
        name: &str,
        text: &str,
    ) -> Result<(), FlagError> {
        match self {
            Self::ConfigFile => command_line.config_file = Some(text.to_owned()),
            Self::Version => {
                command_line.version = parse_boolean(text)
                    .map_err(|error| bad_value(name, text, true, &error.to_string()))?;
            }
            Self::Setting(key) => {
                let is_boolean = matches!(key.kind(), super::value::Kind::Boolean);
                command_line.settings.set_text(key, text).map_err(|error| {
                    let error = error.to_string() + &hints::for_invalid_value(key.kind());
                    bad_value(name, text, is_boolean, &error)
                })?;
            }
        }
        Ok(())
    }
}

fn bad_value(name: &str, text: &str, is_boolean: bool, error: &str) -> FlagError {
    FlagError::Invalid(if is_boolean {
        format!("invalid boolean value {text:?} for -{name}: {error}")
    } else {
        format!("invalid value {text:?} for flag -{name}: {error}")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_args(arguments: &[&str]) -> Result<CommandLine, FlagError> {
        parse(
            &arguments
                .iter()
                .map(ToString::to_string)
                .collect::<Vec<_>>(),
        )
    }

    #[test]
    fn go_flag_syntax_is_accepted() {
        for arguments in [
            &["-name", "a"][..],
            &["--name", "a"],
            &["-name=a"],
            &["--name=a"],
            &["--name=b", "--name", "a"],
        ] {
            let command_line = parse_args(arguments).expect("valid");
            assert_eq!(command_line.settings.options().name, "a", "{arguments:?}");
        }

        for (arguments, value) in [
            (&["--pre-vote"][..], true),
            (&["--pre-vote=false"], false),
            (&["--pre-vote=0"], false),
            (
                &[
                    "--experimental-peer-skip-client-san-verification",
                    "--pre-vote",
                ],
                true,
            ),
        ] {
            let command_line = parse_args(arguments).expect("valid");
            assert_eq!(
                command_line.settings.options().pre_vote,
                value,
                "{arguments:?}"
            );
        }

        // A boolean never takes the next argument.
        assert_eq!(
            parse_args(&["--pre-vote", "false"])
                .expect("valid")
                .positional
                .as_deref(),
            Some("false")
        );
        assert_eq!(
            parse_args(&["--", "-name"])
                .expect("valid")
                .positional
                .as_deref(),
            Some("-name")
        );
        assert_eq!(
            parse_args(&["-"]).expect("valid").positional.as_deref(),
            Some("-")
        );
        assert_eq!(
            parse_args(&["--name", "--pre-vote"])
                .expect("valid")
                .settings
                .options()
                .name,
            "--pre-vote"
        );
        assert_eq!(
            parse_args(&["--name="])
                .expect("valid")
                .settings
                .options()
                .name,
            ""
        );
        assert!(parse_args(&["--version"]).expect("valid").version);
    }

    #[test]
    fn bad_flags_are_rejected_with_the_etcd_message() {
        for (arguments, text) in [
            (&["--nmae=a"][..], "flag provided but not defined: -nmae"),
            (&["--name"], "flag needs an argument: -name"),
            (&["---name"], "bad flag syntax: ---name"),
            (&["-=a"], "bad flag syntax: -=a"),
            (
                &["--pre-vote=perhaps"],
                "invalid boolean value \"perhaps\" for -pre-vote: parse error",
            ),
            (
                &["--snapshot-count=-1"],
                "invalid value \"-1\" for flag -snapshot-count: parse error",
            ),
            (
                &["--initial-cluster-state=x"],
                "invalid value \"x\" for flag -initial-cluster-state: invalid value",
            ),
            (
                &["--listen-client-urls=localhost"],
                "invalid value \"localhost\" for flag -listen-client-urls: URL scheme must be http, https, unix, or unixs: localhost",
            ),
        ] {
            let Err(FlagError::Invalid(error)) = parse_args(arguments) else {
                panic!("{text}")
            };
            assert_eq!(error.lines().next(), Some(text));
        }

        assert_eq!(parse_args(&["--help"]).expect_err("help"), FlagError::Help);
        assert_eq!(parse_args(&["-h"]).expect_err("help"), FlagError::Help);
    }

    #[test]
    fn deprecated_names_are_accepted() {
        let command_line = parse_args(&[
            "--experimental-watch-progress-notify-interval=5s",
            "--experimental-initial-corrupt-check",
            "--experimental-compact-hash-check-enabled=true",
            "-vv",
            "--proxy=off",
            "--enable-v2=true",
        ])
        .expect("valid");
        let options = command_line.settings.options();
        assert_eq!(options.watch_progress_notify_interval.as_secs(), 5);
        assert!(options.feature_gates.is_enabled("InitialCorruptCheck"));
        assert!(options.feature_gates.is_enabled("CompactHashCheck"));
    }
}
