//! `--feature-gates`: etcd's toggles for alpha and beta features.

use std::collections::BTreeMap;
use std::fmt;

use metastore_proto::parse_boolean;

/// An invalid `--feature-gates` value, with the same messages as etcd. Report it as a usage error.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum GateError {
    #[error("missing bool value for {0}")]
    NoValue(String),
    #[error("invalid value of {0}={1}, err: strconv.ParseBool: parsing {1:?}: invalid syntax")]
    NotBoolean(String, String),
    #[error("unrecognized feature gate: {0}")]
    Unknown(String),
}

/// A feature gate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FeatureGate {
    /// Its name on the command line.
    pub name: &'static str,
    /// Whether the gate is alpha (covered by `AllAlpha`) or beta (covered by `AllBeta`).
    pub is_alpha: bool,
    /// Its value when it is not set.
    pub default: bool,
    /// What setting it does. Starts with "no effect" if it does nothing.
    pub help: &'static str,
    /// Whether setting it changes anything.
    pub has_effect: bool,
}

impl FeatureGate {
    const fn without_effect(self) -> Self {
        Self {
            has_effect: false,
            ..self
        }
    }
}

/// An alpha gate, which is disabled by default.
const fn alpha(name: &'static str, help: &'static str) -> FeatureGate {
    FeatureGate {
        name,
        is_alpha: true,
        default: false,
        help,
        has_effect: true,
    }
}

/// A beta gate, which is enabled by default.
const fn beta(name: &'static str, help: &'static str) -> FeatureGate {
    FeatureGate {
        is_alpha: false,
        default: true,
        ..alpha(name, help)
    }
}

/// The gates of etcd 3.7, sorted by name.
pub const FEATURE_GATES: &[FeatureGate] = &[
    alpha(
        "CompactHashCheck",
        "the leader compares the members' data after compactions",
    ),
    beta(
        "FastLeaseKeepAlive",
        "if disabled, a lease renewal waits until all committed entries are applied",
    ),
    alpha(
        "InitialCorruptCheck",
        "a member compares its data with its peers before serving clients; kubeadm enables this gate",
    ),
    alpha(
        "LeaseCheckpoint",
        "after a leader change, leases keep their remaining TTL instead of being reset",
    ),
    alpha(
        "LeaseCheckpointPersist",
        "no effect: checkpoints are always stored, as in etcd since 3.6",
    )
    .without_effect(),
    alpha(
        "PriorityRequest",
        "an overloaded member still accepts lease revocations, until its backlog is twice the normal limit",
    ),
    alpha(
        "SetMemberLocalAddr",
        "connections to other members come from the first IP address in --initial-advertise-peer-urls that is not a loopback address",
    ),
    alpha(
        "StopGRPCServiceOnDefrag",
        "no effect: defragmentation does not block requests",
    )
    .without_effect(),
    beta(
        "TxnModeWriteWithSharedBuffer",
        "no effect: this gate controls a buffer in etcd's bbolt backend",
    )
    .without_effect(),
];

const ALL_ALPHA: &str = "AllAlpha";
const ALL_BETA: &str = "AllBeta";

/// The gates that were set, by name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FeatureGates {
    overrides: BTreeMap<String, bool>,
}

impl FeatureGates {
    /// Parses `Name=true,Other=false`. An empty string sets nothing.
    ///
    /// # Errors
    /// A [`GateError`] if a gate is unknown or its value is not a boolean. Fix the option.
    pub fn parse(text: &str) -> Result<Self, GateError> {
        Self::default().merge(text)
    }

    /// Like [`parse`](Self::parse), but keeps the gates that are already set.
    pub(super) fn merge(mut self, text: &str) -> Result<Self, GateError> {
        for part in text.split(',').filter(|part| !part.is_empty()) {
            let Some((name, value)) = part.split_once('=') else {
                return Err(GateError::NoValue(part.trim().to_owned()));
            };
            let name = name.trim();
            let value = value.trim();
            let value = parse_boolean(value)
                .map_err(|_| GateError::NotBoolean(name.to_owned(), value.to_owned()))?;
            self.set(name, value)?;
        }
        Ok(self)
    }

    /// Sets a gate. `AllAlpha` and `AllBeta` set all gates of that stage that were not set
    /// explicitly.
    pub(super) fn set(&mut self, name: &str, value: bool) -> Result<(), GateError> {
        if name == ALL_ALPHA || name == ALL_BETA {
            for gate in FEATURE_GATES
                .iter()
                .filter(|gate| gate.is_alpha == (name == ALL_ALPHA))
            {
                self.overrides.entry(gate.name.to_owned()).or_insert(value);
            }
        } else if !FEATURE_GATES.iter().any(|gate| gate.name == name) {
            return Err(GateError::Unknown(name.to_owned()));
        }
        self.overrides.insert(name.to_owned(), value);
        Ok(())
    }

    /// Whether the gate is enabled, explicitly or by default.
    #[must_use]
    pub fn is_enabled(&self, name: &str) -> bool {
        self.overrides.get(name).copied().unwrap_or_else(|| {
            FEATURE_GATES
                .iter()
                .any(|gate| gate.name == name && gate.default)
        })
    }

    /// The gates that were set to a non-default value but have no effect.
    pub(super) fn changed_without_effect(&self) -> impl Iterator<Item = &str> {
        self.overrides.iter().filter_map(|(name, value)| {
            FEATURE_GATES
                .iter()
                .any(|gate| gate.name == name && gate.default != *value && !gate.has_effect)
                .then_some(name.as_str())
        })
    }
}

impl fmt::Display for FeatureGates {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let pairs: Vec<_> = self
            .overrides
            .iter()
            .map(|(name, value)| format!("{name}={value}"))
            .collect();
        formatter.write_str(&pairs.join(","))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gates_are_parsed_as_in_etcd() {
        let gates =
            FeatureGates::parse("InitialCorruptCheck=true, CompactHashCheck=false").expect("valid");
        assert!(gates.is_enabled("InitialCorruptCheck"));
        assert!(!gates.is_enabled("CompactHashCheck"));
        assert!(gates.is_enabled("FastLeaseKeepAlive"), "on by default");
        assert_eq!(
            gates.to_string(),
            "CompactHashCheck=false,InitialCorruptCheck=true"
        );
        assert!(
            FeatureGates::parse("AllAlpha=true")
                .expect("valid")
                .is_enabled("LeaseCheckpoint")
        );
        let error = |text| FeatureGates::parse(text).unwrap_err().to_string();
        assert_eq!(error("Nmae=true"), "unrecognized feature gate: Nmae");
        assert_eq!(
            error("InitialCorruptCheck"),
            "missing bool value for InitialCorruptCheck"
        );
        assert!(FeatureGates::parse("InitialCorruptCheck=perhaps").is_err());
    }
}
