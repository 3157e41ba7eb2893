//! A flag parser compatible with Go's pflag: `--name value`, `--name=value`, `-n value`, `-nvalue`
//! and bare booleans. Flags may appear anywhere before `--`.
//!
//! Keys, values and paths may contain any bytes, so arguments stay `OsString`s until a command
//! needs a string.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::time::Duration;

use bytes::Bytes;
use metastore_proto::{parse_boolean, parse_duration, parse_signed, parse_unsigned};

use crate::failure::{Failure, most_similar};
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
        let mut parsed = Self {
            values: flags
                .iter()
                .map(|flag| (flag.name, flag.default.into()))
                .collect(),
            ..Self::default()
        };

        let mut rest = arguments.iter();
        while let Some(argument) = rest.next() {
            let bytes = argument.as_bytes();
            if bytes == b"--" {
                parsed.separator = Some(parsed.positional.len());
                parsed.positional.extend(rest.cloned());
                break;
            }

            if let Some(long) = bytes.strip_prefix(b"--") {
                let (name, value) = match long.iter().position(|byte| *byte == b'=') {
                    Some(end) => (&long[..end], Some(&long[end + 1..])),
                    None => (long, None),
                };
                let flag = flags
                    .iter()
                    .find(|flag| flag.name.as_bytes() == name)
                    .ok_or_else(|| {
                        let name = String::from_utf8_lossy(name);
                        let hint = match &*name {
                            "data-dir" => {
                                Some("use metastoreutl to work on a data directory".to_owned())
                            }
                            _ => most_similar(&name, flags.iter().map(|flag| flag.name))
                                .map(|similar| format!("did you mean --{similar}?")),
                        };
                        Failure::error(format!("unknown flag: --{name}")).with_hint(hint)
                    })?;
                parsed.parse_value(flag, value, &mut rest)?;
            } else if bytes.len() > 1 && bytes[0] == b'-' {
                parsed.parse_shorthands(argument, flags, &mut rest)?;
            } else {
                parsed.positional.push(argument.clone());
            }
        }
        Ok(parsed)
    }

    fn parse_shorthands<'a>(
        &mut self,
        argument: &OsStr,
        flags: &[&FlagSpec],
        rest: &mut impl Iterator<Item = &'a OsString>,
    ) -> Result<(), Failure> {
        let mut letters = &argument.as_bytes()[1..];
        while let Some((letter, attached)) = letters.split_first() {
            let letter = char::from(*letter);
            let flag = flags
                .iter()
                .find(|flag| flag.short == Some(letter))
                .ok_or_else(|| {
                    let argument = argument.display();
                    Failure::error(format!("unknown shorthand flag: {letter:?} in {argument}"))
                })?;
            if let Some(value) = attached.strip_prefix(b"=") {
                return self.parse_value(flag, Some(value), rest);
            }
            if flag.kind != Kind::Boolean {
                let value = (!attached.is_empty()).then_some(attached);
                return self.parse_value(flag, value, rest);
            }
            self.parse_value(flag, None, rest)?;
            letters = attached;
        }
        Ok(())
    }

    fn parse_value<'a>(
        &mut self,
        flag: &FlagSpec,
        value: Option<&[u8]>,
        rest: &mut impl Iterator<Item = &'a OsString>,
    ) -> Result<(), Failure> {
        let value = match value {
            Some(value) => OsStr::from_bytes(value),
            None if flag.kind == Kind::Boolean => OsStr::new("true"),
            None => rest.next().ok_or_else(|| {
                Failure::error(format!("flag needs an argument: --{}", flag.name))
            })?,
        };
        self.set(flag, value)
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
            let expected = match flag.kind {
                Kind::Boolean => "true or false",
                Kind::Signed | Kind::Unsigned => "an integer without a unit",
                Kind::Duration => "a duration with a unit, such as 500ms, 10s or 1h",
                Kind::Text | Kind::Bytes | Kind::List => "valid UTF-8",
            };
            let value = quote(value.as_bytes());
            let message = format!("invalid argument {value} for \"--{}\" flag", flag.name);
            return Err(Failure::error(message).with_hint(Some(format!("expected {expected}"))));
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

    /// Returns the values of a list flag. Strips spaces and quotes, because `docker --env-file`
    /// keeps them in a value. Keeps empty values, so that `endpoint health` fails for `$A,$B` if
    /// one of the variables is not set.
    pub fn list(&self, name: &str) -> Vec<String> {
        self.text(name)
            .split(',')
            .map(|part| part.trim().trim_matches('"').trim().to_owned())
            .collect()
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
        assert!(parse("--unknown").is_err());
        assert!(parse("--rev x").is_err());
        assert_eq!(
            parse("--endpoints \"a\",b --endpoints \"c\"")
                .expect("valid")
                .list("endpoints"),
            ["a", "b", "c"]
        );
    }
}
