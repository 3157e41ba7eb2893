//! The flags of a command, and their values. `metastore-cli` defines the syntax.
//!
//! Keys, values and paths may contain any bytes, so arguments stay `OsString`s until a command
//! needs a string.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::time::Duration;

use bytes::Bytes;
use clap::error::{ContextKind, ErrorKind};
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, value_parser};
use metastore_cli::command_line::{list_item, with_go_syntax};
use metastore_cli::most_similar;
use metastore_proto::{parse_boolean, parse_duration, parse_signed, parse_unsigned};

use crate::failure::Failure;
use crate::quote::quote;

/// Kind of a flag's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// `true` or `false`. A flag without a value is `true`.
    Boolean,
    /// A UTF-8 string.
    Text,
    /// A key or a path: any bytes.
    Bytes,
    /// A signed integer.
    Signed,
    /// An unsigned integer.
    Unsigned,
    /// A duration in Go's syntax.
    Duration,
    /// Strings, comma-separated or from a repeated flag.
    List,
}

impl Kind {
    /// Name of the value in `--help`.
    pub const fn value_name(self) -> &'static str {
        match self {
            Self::Boolean => "",
            Self::Text | Self::Bytes => "string",
            Self::Signed => "int",
            Self::Unsigned => "uint",
            Self::Duration => "duration",
            Self::List => "strings",
        }
    }
}

/// The definition of a flag.
#[derive(Clone, Copy, Debug)]
pub struct FlagSpec {
    /// The long name, without dashes.
    pub name: &'static str,
    /// The shorthand, if there is one.
    pub short: Option<char>,
    /// The kind of its value.
    pub kind: Kind,
    /// Its default value.
    pub default: &'static str,
    /// Its description.
    pub help: &'static str,
}

/// Defines a flag without a shorthand.
pub const fn flag(
    name: &'static str,
    kind: Kind,
    default: &'static str,
    help: &'static str,
) -> FlagSpec {
    FlagSpec {
        name,
        short: None,
        kind,
        default,
        help,
    }
}

/// Defines a boolean flag that defaults to false.
pub const fn boolean_flag(name: &'static str, help: &'static str) -> FlagSpec {
    flag(name, Kind::Boolean, "false", help)
}

/// Defines a string flag that is empty by default.
pub const fn text_flag(name: &'static str, help: &'static str) -> FlagSpec {
    flag(name, Kind::Text, "", help)
}

/// Defines a flag for a key or path that is empty by default.
pub const fn bytes_flag(name: &'static str, help: &'static str) -> FlagSpec {
    flag(name, Kind::Bytes, "", help)
}

/// Defines an integer flag that defaults to 0.
pub const fn number_flag(name: &'static str, help: &'static str) -> FlagSpec {
    flag(name, Kind::Signed, "0", help)
}

impl FlagSpec {
    /// Sets the shorthand.
    pub const fn short(mut self, letter: char) -> Self {
        self.short = Some(letter);
        self
    }

    /// The flag's definition for clap.
    pub fn to_clap(self) -> Arg {
        let flag = Arg::new(self.name)
            .long(self.name)
            .short(self.short)
            .help(self.help);
        if self.kind == Kind::Boolean {
            flag.action(ArgAction::SetTrue)
        } else {
            flag.action(ArgAction::Append)
                .value_parser(value_parser!(OsString))
        }
    }

    /// The environment variable that sets this flag.
    pub fn environment_variable(&self) -> String {
        format!("ETCDCTL_{}", self.name.to_uppercase().replace('-', "_"))
    }
}

/// A parsed command line: flag values and positional arguments.
#[derive(Clone, Debug, Default)]
pub struct Arguments {
    values: BTreeMap<&'static str, OsString>,
    explicitly_set: Vec<&'static str>,
    /// The positional arguments.
    pub positional: Vec<OsString>,
    /// The index in `positional` of the first argument after `--`.
    pub separator: Option<usize>,
}

impl Arguments {
    /// Parses arguments with these flags.
    ///
    /// # Errors
    /// A [`Failure`] if a flag is unknown, or its value is missing or invalid.
    pub fn parse(arguments: &[OsString], flags: &[&FlagSpec]) -> Result<Self, Failure> {
        const BEFORE_SEPARATOR: &str = "before --";
        const AFTER_SEPARATOR: &str = "after --";

        let positional = |id: &'static str| {
            let argument = Arg::new(id).action(ArgAction::Append).num_args(1..);
            argument.value_parser(value_parser!(OsString))
        };
        let command = clap::Command::new("")
            .no_binary_name(true)
            .disable_help_flag(true)
            .args(flags.iter().map(|flag| flag.to_clap()))
            .arg(positional(BEFORE_SEPARATOR))
            .arg(positional(AFTER_SEPARATOR).last(true));
        let matches = with_go_syntax(command)
            .try_get_matches_from(arguments)
            .map_err(|error| usage_error(&error, flags))?;
        let given = |id: &str| {
            let is_given = matches.value_source(id) == Some(ValueSource::CommandLine);
            let values = matches.get_raw(id).filter(|_| is_given);
            values.into_iter().flatten()
        };

        let mut parsed = Self::default();
        let mut dashes = arguments.iter().filter(|word| *word == "--").count();
        for flag in flags {
            parsed.values.insert(flag.name, flag.default.into());
            for value in given(flag.name) {
                parsed.set(flag, value)?;
                // As the value of a flag, `--` separates nothing.
                dashes = dashes.saturating_sub(usize::from(value == "--"));
            }
        }

        let positional = given(BEFORE_SEPARATOR).chain(given(AFTER_SEPARATOR));
        parsed.positional = positional.map(OsStr::to_owned).collect();
        let has_separator = dashes > 0 || given(AFTER_SEPARATOR).next().is_some();
        parsed.separator = has_separator.then(|| given(BEFORE_SEPARATOR).count());
        Ok(parsed)
    }

    /// Sets a flag, as if it had been passed on the command line.
    ///
    /// # Errors
    /// A [`Failure`] if the value is invalid for the flag's kind.
    pub fn set(&mut self, flag: &FlagSpec, value: &OsStr) -> Result<(), Failure> {
        let valid = match (flag.kind, value.to_str()) {
            (Kind::Bytes, _) | (Kind::Text | Kind::List, Some(_)) => true,
            (Kind::Boolean, Some(text)) => parse_boolean(text).is_ok(),
            (Kind::Signed, Some(text)) => parse_signed(text).is_ok(),
            (Kind::Unsigned, Some(text)) => parse_unsigned(text).is_ok(),
            (Kind::Duration, Some(text)) => parse_duration(text).is_ok(),
            (_, None) => false,
        };

        if !valid {
            return Err(invalid_value(flag.name, flag.kind, value));
        }

        let is_repeated = self.explicitly_set.contains(&flag.name);
        let stored = self.values.entry(flag.name).or_default();
        if flag.kind == Kind::List && is_repeated {
            stored.push(",");
            stored.push(value);
        } else {
            value.clone_into(stored);
        }
        self.explicitly_set.push(flag.name);
        Ok(())
    }

    /// Whether the flag was set explicitly.
    pub fn is_set(&self, name: &str) -> bool {
        self.explicitly_set.contains(&name)
    }

    /// Returns the raw value of a flag.
    ///
    /// # Panics
    /// If the command has no such flag.
    pub fn bytes(&self, name: &str) -> &OsStr {
        self.values
            .get(name)
            .unwrap_or_else(|| panic!("the flag --{name} is not in the command's table"))
    }

    /// Returns the value of a flag as a key.
    pub fn key(&self, name: &str) -> Bytes {
        Bytes::copy_from_slice(self.bytes(name).as_bytes())
    }

    /// Returns the value of a string flag.
    ///
    /// # Panics
    /// If the command has no such flag, or it is a [`Kind::Bytes`] flag whose value is not UTF-8.
    pub fn text(&self, name: &str) -> &str {
        let value = self.bytes(name).to_str();
        value.unwrap_or_else(|| panic!("--{name} is not valid UTF-8"))
    }

    /// Returns the value of a boolean flag.
    pub fn boolean(&self, name: &str) -> bool {
        parse_boolean(self.text(name)).unwrap_or(false)
    }

    /// Returns the value of an integer flag.
    pub fn number(&self, name: &str) -> i64 {
        parse_signed(self.text(name)).unwrap_or(0)
    }

    /// Returns the value of a duration flag. A negative duration counts as zero.
    pub fn duration(&self, name: &str) -> Duration {
        let nanoseconds = parse_duration(self.text(name)).unwrap_or_default();
        Duration::from_nanos(u64::try_from(nanoseconds).unwrap_or_default())
    }

    /// Returns the values of a list flag. Keeps empty values, so that `endpoint health` fails for `$A,$B` if
    /// one of the variables is not set.
    pub fn list(&self, name: &str) -> Vec<String> {
        self.text(name)
            .trim_end()
            .split([',', '\n'])
            .map(|part| list_item(part).to_owned())
            .collect()
    }
}

fn invalid_value(name: &str, kind: Kind, value: &OsStr) -> Failure {
    let expected = match kind {
        Kind::Boolean => "true or false",
        Kind::Signed | Kind::Unsigned => "an integer without a unit",
        Kind::Duration => "a duration with a unit, such as 500ms, 10s or 1h",
        Kind::Text | Kind::Bytes | Kind::List => "valid UTF-8",
    };
    let value = quote(value.as_bytes());
    let message = format!("invalid argument {value} for \"--{name}\" flag");
    Failure::error(message).with_hint(Some(format!("expected {expected}")))
}

/// Words one of clap's errors as pflag does.
fn usage_error(error: &clap::Error, flags: &[&FlagSpec]) -> Failure {
    let context = |kind| error.get(kind).map(ToString::to_string).unwrap_or_default();
    let flag = context(ContextKind::InvalidArg);
    // clap appends the placeholder of a known flag's value.
    let flag = flag.split([' ', '[']).next().unwrap_or_default();
    match (error.kind(), flag.strip_prefix("--")) {
        (ErrorKind::UnknownArgument, Some(name)) => {
            let hint = match name {
                "data-dir" => Some("use metastoreutl to work on a data directory".to_owned()),
                _ => most_similar(name, flags.iter().map(|flag| flag.name))
                    .map(|similar| format!("did you mean --{similar}?")),
            };
            Failure::error(format!("unknown flag: {flag}")).with_hint(hint)
        }
        (ErrorKind::UnknownArgument, None) => {
            Failure::error(format!("unknown shorthand flag: {flag}"))
        }
        (ErrorKind::InvalidValue, _) => Failure::error(format!("flag needs an argument: {flag}")),
        (ErrorKind::ValueValidation, Some(name)) => {
            let value = context(ContextKind::InvalidValue);
            invalid_value(name, Kind::Boolean, value.as_ref())
        }
        (kind, _) => Failure::error(kind),
    }
}

/// Returns an argument as a string. Unlike keys, user and role names must be UTF-8.
///
/// # Errors
/// A [`Failure`] if the argument is not valid UTF-8. The message is clientv3's.
pub fn text(argument: &OsStr) -> Result<&str, Failure> {
    argument.to_str().ok_or_else(|| {
        let quoted = quote(argument.as_bytes());
        Failure::error(format!("string field contains invalid UTF-8: {quoted}"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const FLAGS: &[FlagSpec] = &[
        flag("prefix", Kind::Boolean, "false", ""),
        flag("write-out", Kind::Text, "simple", "").short('w'),
        flag("endpoints", Kind::List, "127.0.0.1:2379", ""),
        flag("rev", Kind::Signed, "0", ""),
    ];

    fn parse(line: &str) -> Result<Arguments, Failure> {
        let arguments: Vec<_> = line.split(' ').map(OsString::from).collect();
        Arguments::parse(&arguments, &FLAGS.iter().collect::<Vec<_>>())
    }

    #[test]
    fn flags_are_accepted_anywhere_and_in_every_form() {
        for line in [
            "key --prefix -w json --rev 7",
            "--prefix=true -wjson key --rev=7",
            "-w=json --rev 0x7 --prefix key",
        ] {
            let parsed = parse(line).expect("valid");
            assert!(parsed.boolean("prefix"), "{line}");
            assert_eq!(parsed.text("write-out"), "json", "{line}");
            assert_eq!(parsed.number("rev"), 7, "{line}");
            assert_eq!(parsed.positional, ["key"], "{line}");
        }
        let parsed = parse("a -- --prefix b").expect("valid");
        assert_eq!(parsed.positional, ["a", "--prefix", "b"]);
        assert_eq!(parsed.separator, Some(1));
        assert_eq!(parse("a --").expect("valid").separator, Some(1));
        assert_eq!(parse("a -w --").expect("valid").separator, None);
        let parsed = parse("a --prefix - --rev -1 b -- --").expect("valid");
        assert_eq!(parsed.positional, ["a", "-", "b", "--"]);
        assert_eq!(
            parse("--endpoints \"a\",b --endpoints \"c\"")
                .expect("valid")
                .list("endpoints"),
            ["a", "b", "c"]
        );
    }

    #[test]
    fn usage_errors_name_the_flag() {
        for (line, message) in [
            ("--unknown=1", "unknown flag: --unknown"),
            ("a -x", "unknown shorthand flag: -x"),
            ("--rev", "flag needs an argument: --rev"),
            ("--rev x", r#"invalid argument "x" for "--rev" flag"#),
            ("--prefix=x", r#"invalid argument "x" for "--prefix" flag"#),
        ] {
            assert_eq!(parse(line).expect_err(line).message, message);
        }
    }
}
