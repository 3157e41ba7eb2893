//! Option value kinds, parsed and formatted as in Go.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use metastore_network::{ListenUrl, UrlError};
use metastore_proto::{
    ParseError, format_duration, parse_boolean, parse_duration, parse_signed, parse_unsigned,
};

use super::feature_gates::{FeatureGates, GateError};

/// An invalid option value, with the same messages as etcd. Report it as a usage error.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum ValueError {
    #[error(transparent)]
    Parse(#[from] ParseError),
    #[error(transparent)]
    Url(#[from] UrlError),
    #[error(transparent)]
    Gate(#[from] GateError),
    #[error("strconv.ParseUint: parsing {0:?}: invalid syntax")]
    Uint32Syntax(String),
    #[error("strconv.ParseUint: parsing {0:?}: value out of range")]
    Uint32OutOfRange(String),
    #[error("invalid value")]
    Choice,
    #[error("invalid value {0:?}")]
    V2DeprecationStage(String),
}

/// Kind of an option's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// `true` or `false`; on the command line the bare flag means `true`.
    Boolean,
    /// An arbitrary string.
    Text,
    /// A non-negative integer.
    Unsigned,
    /// A non-negative 32-bit integer.
    Unsigned32,
    /// An integer.
    Signed,
    /// A Go duration such as `1h30m` or `300ms`. The configuration file uses integer nanoseconds
    /// instead.
    Duration,
    /// A comma-separated list of URLs. Empty keeps the default.
    Urls,
    /// A comma-separated list of URLs, or `*`. Empty keeps the default.
    UrlsOrWildcard,
    /// A comma-separated set.
    Set,
    /// A comma-separated list.
    List,
    /// One of the given strings.
    Choice(&'static [&'static str]),
    /// `Name=true,Other=false`.
    FeatureGates,
    /// An obsolete etcd flag. Never takes a value.
    Legacy,
}

impl Kind {
    /// Whether the flag may be given without a value.
    #[must_use]
    pub const fn is_bool_flag(self) -> bool {
        matches!(self, Self::Boolean | Self::Legacy)
    }

    /// Its description on the reference page.
    #[must_use]
    pub fn describe(self) -> String {
        match self {
            Self::Boolean => "true or false".to_owned(),
            Self::Text => "text".to_owned(),
            Self::Unsigned | Self::Unsigned32 => "integer ≥ 0".to_owned(),
            Self::Signed => "integer".to_owned(),
            Self::Duration => "duration".to_owned(),
            Self::Urls => "URLs".to_owned(),
            Self::UrlsOrWildcard => "URLs or `*`".to_owned(),
            Self::Set | Self::List => "comma-separated list".to_owned(),
            Self::Choice(items) => items
                .iter()
                .map(|item| format!("`{item}`"))
                .collect::<Vec<_>>()
                .join(" or "),
            Self::FeatureGates => "`Name=true,…`".to_owned(),
            Self::Legacy => "nothing".to_owned(),
        }
    }

    /// The Go type name that etcd prints in configuration file errors.
    #[must_use]
    pub const fn go_type(self) -> &'static str {
        match self {
            Self::Boolean => "bool",
            Self::Unsigned => "uint",
            Self::Unsigned32 => "uint32",
            Self::Signed => "int",
            Self::Duration => "time.Duration",
            Self::List | Self::Set => "[]string",
            _ => "string",
        }
    }

    /// Parses a value from the command line or the environment.
    ///
    /// # Errors
    /// A [`ValueError`]. Append it to `invalid value "…" for flag -name: `, as Go's flag package
    /// does.
    pub fn parse(self, text: &str) -> Result<Value, ValueError> {
        Ok(match self {
            Self::Boolean => Value::Boolean(parse_boolean(text)?),
            Self::Text => Value::Text(text.to_owned()),
            Self::Unsigned => Value::Unsigned(parse_unsigned(text)?),
            // For uint32 flags, etcd reports the raw `strconv.ParseUint` error.
            Self::Unsigned32 => match parse_unsigned(text) {
                Ok(number) if number <= u64::from(u32::MAX) => Value::Unsigned(number),
                Err(ParseError::Syntax) => return Err(ValueError::Uint32Syntax(text.to_owned())),
                Ok(_) | Err(ParseError::Range) => {
                    return Err(ValueError::Uint32OutOfRange(text.to_owned()));
                }
            },
            Self::Signed => Value::Signed(parse_signed(text)?),
            Self::Duration => Value::Duration(parse_duration(text)?),
            Self::Urls => {
                let mut urls = ListenUrl::parse_list(text)?;
                urls.dedup();
                Value::Urls(urls)
            }
            Self::UrlsOrWildcard if text.is_empty() => Value::List(Vec::new()),
            Self::UrlsOrWildcard if text == "*" => Value::List(vec![text.to_owned()]),
            Self::UrlsOrWildcard => Value::List(
                ListenUrl::parse_list(text)?
                    .iter()
                    .map(ToString::to_string)
                    .collect(),
            ),
            Self::Set => {
                let mut items = split_list(text);
                items.sort();
                items.dedup();
                Value::List(items)
            }
            Self::List => Value::List(split_list(text)),
            Self::Choice(items) => {
                if !items.contains(&text) {
                    return Err(ValueError::Choice);
                }
                Value::Text(text.to_owned())
            }
            Self::FeatureGates => Value::Gates(FeatureGates::parse(text)?),
            Self::Legacy => Value::Boolean(true),
        })
    }
}

fn split_list(text: &str) -> Vec<String> {
    if text.is_empty() {
        Vec::new()
    } else {
        text.split(',').map(str::to_owned).collect()
    }
}

/// A value of an option.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "`Kind` documents the variants")]
pub enum Value {
    Boolean(bool),
    Text(String),
    Unsigned(u64),
    Signed(i64),
    /// Nanoseconds; see [`Kind::Duration`].
    Duration(i64),
    Urls(Vec<ListenUrl>),
    List(Vec<String>),
    Gates(FeatureGates),
}

impl fmt::Display for Value {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Boolean(value) => write!(formatter, "{value}"),
            Self::Text(value) => formatter.write_str(value),
            Self::Unsigned(value) => write!(formatter, "{value}"),
            Self::Signed(value) => write!(formatter, "{value}"),
            Self::Duration(nanoseconds) => formatter.write_str(&format_duration(*nanoseconds)),
            Self::Urls(urls) => formatter.write_str(&metastore_network::join(urls)),
            Self::List(items) => formatter.write_str(&items.join(",")),
            Self::Gates(gates) => write!(formatter, "{gates}"),
        }
    }
}

/// Whether the member forms a cluster or joins one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClusterState {
    /// All members of `--initial-cluster` start together.
    New,
    /// The cluster is running and already lists this member.
    Existing,
}

/// The storage engine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Engine {
    /// On disk.
    RocksDb,
    /// In memory; the log and a snapshot file on disk make it durable.
    Memory,
}

/// Converts values to field types. An option's kind and type are declared in the same row of
/// `options!`, so a mismatch is a bug that panics on every startup.
macro_rules! impl_from_value {
    ($($type:ty: $pattern:pat => $result:expr;)*) => {
        $(impl From<Value> for $type {
            fn from(value: Value) -> Self {
                match value {
                    $pattern => $result,
                    other => panic!("{other:?} cannot be read as {}", stringify!($type)),
                }
            }
        })*
    };
}

impl_from_value! {
    bool: Value::Boolean(value) => value;
    String: Value::Text(text) => text;
    Option<String>: Value::Text(text) => Some(text).filter(|text| !text.is_empty());
    PathBuf: Value::Text(path) => path.into();
    Option<PathBuf>: value @ Value::Text(_) => Option::<String>::from(value).map(Into::into);
    ClusterState: Value::Text(state) => if state == "existing" { Self::Existing } else { Self::New };
    Engine: Value::Text(engine) => if engine == "memory" { Self::Memory } else { Self::RocksDb };
    u32: Value::Unsigned(number) => Self::try_from(number).unwrap_or(Self::MAX);
    u64: Value::Unsigned(number) => number;
    usize: Value::Unsigned(number) => Self::try_from(number).unwrap_or(Self::MAX);
    i64: Value::Signed(number) => number;
    // Negative durations are clamped to zero.
    Duration: Value::Duration(nanoseconds) => Self::from_nanos(u64::try_from(nanoseconds).unwrap_or(0));
    Option<Duration>: value @ Value::Duration(_) => Some(value.into()).filter(|time: &Duration| !time.is_zero());
    Vec<ListenUrl>: Value::Urls(urls) => urls;
    Vec<String>: Value::List(items) => items;
    FeatureGates: Value::Gates(gates) => gates;
}
