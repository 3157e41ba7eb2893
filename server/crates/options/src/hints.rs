//! Hints that follow the terse errors of Go's flag package. Each is on a line of its own, so etcd's
//! text stays intact.

use metastore_cli::most_similar;

use super::options::OPTIONS;
use super::value::Kind;

/// Suggests the most similar flag, if there is one.
pub fn for_unknown_flag(name: &str) -> String {
    let flags = OPTIONS
        .iter()
        .map(|option| option.name)
        .chain(["config-file", "version", "help"]);
    most_similar(name, flags).map_or_else(String::new, |flag| {
        format!("\nHint: did you mean --{flag}?")
    })
}

/// Suggests the most similar subcommand, if there is one.
pub fn for_unknown_command(name: &str) -> String {
    most_similar(name, super::help::commands().chain(["--version", "--help"]))
        .map_or_else(String::new, |command| {
            format!("\nHint: did you mean `metastore {command}`?")
        })
}

/// Describes a valid value of this kind.
pub fn for_invalid_value(kind: Kind) -> String {
    let expected = match kind {
        Kind::Unsigned | Kind::Unsigned32 | Kind::Signed => {
            "an integer without a unit, such as 8589934592 for 8 GiB".to_owned()
        }
        Kind::Duration => "a duration with a unit, such as 500ms, 10s or 1h".to_owned(),
        Kind::Urls | Kind::UrlsOrWildcard => {
            "URLs with a scheme, a host and a port, such as http://127.0.0.1:2379".to_owned()
        }
        Kind::Boolean | Kind::Choice(_) => kind.describe(),
        _ => return String::new(),
    };
    format!("\nHint: expected {expected}")
}

#[cfg(test)]
mod tests {
    use crate::flags::{FlagError, parse};

    #[test]
    fn flag_errors_have_hints() {
        for (argument, hint) in [
            ("--datadir=x", Some("did you mean --data-dir?")),
            (
                "--quota-backend-bytes=8GB",
                Some("an integer without a unit"),
            ),
            (
                "--listen-client-urls=127.0.0.1:2379",
                Some("such as http://"),
            ),
            ("--initial-cluster-state=old", Some("`new` or `existing`")),
            ("--zzz", None),
        ] {
            let Err(FlagError::Invalid(error)) = parse(&[argument.to_owned()]) else {
                panic!("{argument} is accepted");
            };
            let actual = error.lines().nth(1);
            assert_eq!(actual.is_some(), hint.is_some(), "{error}");
            assert!(
                actual
                    .unwrap_or_default()
                    .contains(hint.unwrap_or_default()),
                "{error}"
            );
        }
    }
}
