//! Durations and quantities in Kubernetes notation.

use std::borrow::Cow;
use std::time::Duration;

use kube_quantity::{ParseQuantityError, ParsedQuantity};
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};

use crate::formats;

/// A duration in Go notation, optionally after a number of days: `100ms`, `1h30m`, `30d`.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(transparent)]
pub struct DurationText(pub String);

impl DurationText {
    /// Returns the duration, or `None` if it is invalid. The API server rejects invalid durations,
    /// so they can only come from an object that predates that validation.
    pub fn parse(&self) -> Option<Duration> {
        // kube parses an empty string, or a lone sign, as zero.
        if !self
            .0
            .contains(|character: char| character.is_ascii_digit())
        {
            return None;
        }
        let duration: kube_core::Duration = self.go_notation().parse().ok()?;

        // Go's maximum, about 292 years. It can be added to any current time without overflow.
        let max = Duration::from_nanos(i64::MAX.unsigned_abs());
        (!duration.is_negative()).then(|| Duration::from(duration).min(max))
    }

    /// Returns the text with hours instead of days, which Go does not know.
    pub fn go_notation(&self) -> String {
        let days = self.0.split_once('d');
        match days.and_then(|(days, rest)| Some((days.parse::<u32>().ok()?, rest))) {
            Some((days, rest)) => format!("{}h{rest}", u64::from(days) * 24),
            None => self.0.clone(),
        }
    }

    /// Returns the duration, or `default` if it is invalid.
    pub fn or(&self, default: Duration) -> Duration {
        self.parse().unwrap_or(default)
    }
}

impl From<&str> for DurationText {
    fn from(text: &str) -> Self {
        Self(text.to_owned())
    }
}

impl JsonSchema for DurationText {
    fn inline_schema() -> bool {
        true
    }
    fn schema_name() -> Cow<'static, str> {
        "DurationText".into()
    }
    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({
            "type": "string",
            "maxLength": 32,
            "minLength": 1,
            "pattern": r"^([0-9]{1,4}d)?([0-9]{1,6}(\.[0-9]+)?(ms|s|m|h))*$",
        })
    }
}

/// A Kubernetes quantity of bytes or CPU: `20Gi`, `500m`, `1000000`.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(transparent)]
pub struct QuantityText(pub String);

impl QuantityText {
    /// Returns the amount in whole units (bytes), rounded up, or `None` if it is invalid.
    pub fn units(&self) -> Option<u64> {
        quantity_units(&self.0)
    }

    /// Formats a byte count, in mebibytes if it divides evenly.
    pub fn from_bytes(bytes: u64) -> Self {
        const MEBIBYTE: u64 = 1 << 20;
        Self(match bytes % MEBIBYTE {
            0 => format!("{}Mi", bytes / MEBIBYTE),
            _ => bytes.to_string(),
        })
    }
}

/// Parses a Kubernetes quantity, rounding up to whole units. `None` if it is invalid or negative.
pub fn quantity_units(text: &str) -> Option<u64> {
    // The library mistakes the E of `1Ei` and `1E` for the start of an exponent.
    let (text, factor) = match (text.strip_suffix("Ei"), text.strip_suffix('E')) {
        (Some(number), _) => (number, 1024f64.powi(6)),
        (_, Some(number)) => (number, 1e18),
        _ => (text, 1.0),
    };

    let number = match ParsedQuantity::try_from(text) {
        // The number is too large for the library.
        Err(ParseQuantityError::DecimalParsingFailed) if !text.starts_with('-') => f64::MAX,
        parsed => parsed.ok()?.to_bytes_f64()?,
    };

    let units = (number * factor).ceil();
    // Kubernetes caps quantities in the same way.
    (units >= 0.0).then_some((units as u64).min(i64::MAX.unsigned_abs()))
}

impl From<&str> for QuantityText {
    fn from(text: &str) -> Self {
        Self(text.to_owned())
    }
}

impl JsonSchema for QuantityText {
    fn inline_schema() -> bool {
        true
    }
    fn schema_name() -> Cow<'static, str> {
        "QuantityText".into()
    }
    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({
            "type": "string",
            "maxLength": 32,
            "pattern": formats::QUANTITY,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn go_duration_syntax_is_parsed() {
        let parse = |text: &str| DurationText::from(text).parse();
        assert_eq!(parse("100ms"), Some(Duration::from_millis(100)));
        assert_eq!(parse("1h30m"), Some(Duration::from_secs(5400)));
        assert_eq!(parse("1.5s"), Some(Duration::from_millis(1500)));
        assert_eq!(parse("99999999h"), parse("9999999h"));
        assert_eq!(parse("30d"), parse("720h"));
        assert_eq!(parse("1d12h"), parse("36h"));
        assert_eq!(parse("-1s"), None);
        assert_eq!(parse("5"), None);
        assert_eq!(parse(""), None);
        assert_eq!(parse("+"), None);
        assert_eq!(parse("5 m"), None);
    }

    #[test]
    fn kubernetes_quantity_syntax_is_parsed() {
        assert_eq!(quantity_units("20Gi"), Some(20 << 30));
        assert_eq!(quantity_units("1.5k"), Some(1500));
        assert_eq!(quantity_units("500m"), Some(1));
        assert_eq!(quantity_units("2e9"), Some(2_000_000_000));
        assert_eq!(quantity_units("1Ei"), Some(1 << 60));
        assert_eq!(quantity_units("1e99"), Some(i64::MAX.unsigned_abs()));
        assert_eq!(quantity_units("-1e99"), None);
        assert_eq!(quantity_units("7"), Some(7));
        assert_eq!(quantity_units("7 Gi"), None);
        assert_eq!(quantity_units(""), None);
    }

    #[test]
    fn byte_counts_are_formatted_as_mebibytes_when_exact() {
        assert_eq!(QuantityText::from_bytes(96 << 20).0, "96Mi");
        assert_eq!(QuantityText::from_bytes(1_000_000_000).0, "1000000000");
    }
}
