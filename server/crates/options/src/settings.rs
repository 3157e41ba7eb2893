//! The values of the options that were set.

use std::collections::BTreeMap;

use metastore_proto::parse_boolean;

use super::feature_gates::FeatureGates;
use super::options::{
    FEATURE_GATES_OPTION, GATE_FLAG_ALIASES, OPTIONS, OptionSpec, Options, Status, find,
};
use super::value::{Kind, Value, ValueError};

/// The values of `--v2-deprecation`.
const V2_STAGES: &[&str] = &[
    "write-only",
    "write-only-skip-check",
    "write-only-drop-data",
    "gone",
];

/// The options that admit only the names which they list. As in etcd, an empty flag is a list with
/// one empty name. An unset shell variable therefore rejects every real name, instead of
/// allowing all of them.
pub(super) const ALLOW_LISTS: &[&str] = &[
    "client-cert-allowed-cn",
    "client-cert-allowed-hostname",
    "peer-cert-allowed-cn",
    "peer-cert-allowed-hostname",
    "host-whitelist",
];

/// Options by name. Options that are not set have their default.
#[derive(Clone, Debug, Default)]
pub struct Settings {
    values: BTreeMap<&'static str, Value>,
}

/// What a name on the command line, in the environment or in the file refers to.
#[derive(Clone, Copy, Debug)]
pub enum SettingKey {
    /// An option.
    Option(&'static OptionSpec),
    /// A feature gate that used to be a flag.
    Gate(&'static str),
}

impl SettingKey {
    /// Resolves a name, including deprecated names.
    #[must_use]
    pub fn find(name: &str) -> Option<Self> {
        GATE_FLAG_ALIASES
            .iter()
            .find(|(flag, _)| *flag == name)
            .map(|(_, gate)| Self::Gate(gate))
            .or_else(|| find(name).map(Self::Option))
    }

    /// The type of value that this setting takes.
    #[must_use]
    pub const fn kind(self) -> Kind {
        match self {
            Self::Option(option) => option.kind,
            Self::Gate(_) => Kind::Boolean,
        }
    }
}

impl Settings {
    /// Sets a value from its text on the command line or in the environment.
    ///
    /// # Errors
    /// A [`ValueError`] if the value is invalid for the option. Report it as a usage error.
    pub fn set_text(&mut self, key: SettingKey, text: &str) -> Result<(), ValueError> {
        match key {
            SettingKey::Option(option) => {
                let keeps_default =
                    text.is_empty() && matches!(option.kind, Kind::Urls | Kind::UrlsOrWildcard);
                let value = if keeps_default {
                    option.default_value()
                } else if text.is_empty()
                    && (option.name == "log-outputs" || ALLOW_LISTS.contains(&option.name))
                {
                    // As with Go's `strings.Split`, an empty string yields one empty element.
                    // Validation reports it later.
                    Value::List(vec![String::new()])
                } else if option.name == FEATURE_GATES_OPTION {
                    Value::Gates(FeatureGates::from(self.value(option.name)).merge(text)?)
                } else if option.name == "v2-deprecation" {
                    // Not a `Kind::Choice`: etcd has a different error message for this flag, and
                    // accepts any value in the configuration file.
                    if let Some(stage) = text.split(',').find(|stage| !V2_STAGES.contains(stage)) {
                        return Err(ValueError::V2DeprecationStage(stage.to_owned()));
                    }
                    option.kind.parse(text)?
                } else {
                    option.kind.parse(text)?
                };
                self.set_value(option, value);
            }
            SettingKey::Gate(gate) => {
                let value = parse_boolean(text)?;
                let mut gates = FeatureGates::from(self.value(FEATURE_GATES_OPTION));
                gates.set(gate, value)?;
                self.values
                    .insert(FEATURE_GATES_OPTION, Value::Gates(gates));
            }
        }
        Ok(())
    }

    /// Sets a value, replacing any earlier one.
    pub fn set_value(&mut self, option: &'static OptionSpec, value: Value) {
        self.values.insert(option.name, value);
    }

    /// True if the command line, the environment or the configuration file set this option.
    #[must_use]
    pub fn is_set(&self, name: &'static str) -> bool {
        self.values.contains_key(name)
    }

    /// The options that were set, in the order of `OPTIONS`.
    pub fn explicitly_set(&self) -> impl Iterator<Item = (&'static OptionSpec, &Value)> {
        OPTIONS
            .iter()
            .filter_map(|option| Some((option, self.values.get(option.name)?)))
    }

    /// The unsupported options that differ from their default, each with the feature that it needs.
    pub(super) fn unsupported(&self) -> impl Iterator<Item = (&'static str, &'static str)> {
        self.explicitly_set()
            .filter_map(|(option, value)| match option.status {
                Status::Unsupported(missing) if *value != option.default_value() => {
                    Some((option.name, missing))
                }
                _ => None,
            })
    }

    /// The value of an option in `OPTIONS`.
    #[must_use]
    pub fn value(&self, name: &'static str) -> Value {
        self.values.get(name).cloned().unwrap_or_else(|| {
            find(name)
                .expect("the option is defined in OPTIONS")
                .default_value()
        })
    }

    pub(super) fn options(&self) -> Options {
        Options::new(|option| self.value(option.name))
    }
}
