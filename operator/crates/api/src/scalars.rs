//! Durations and quantities in Kubernetes notation.

use std::borrow::Cow;
use std::time::Duration;

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};

/// A duration in Go notation: `100ms`, `30s`, `5m`, `1h30m`.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(transparent)]
pub struct DurationText(pub String);

impl DurationText {
    /// Returns the duration, or `None` if it is invalid. The API server rejects invalid durations, so they can only
    /// come from an object that predates that validation.
    pub fn parse(&self) -> Option<Duration> {
        let mut rest = self.0.as_str();
        let mut total = Duration::ZERO;
        while !rest.is_empty() {
            let number_len = rest.find(|c: char| !c.is_ascii_digit() && c != '.')?;
            let number: f64 = rest[..number_len].parse().ok()?;
            rest = &rest[number_len..];
            let unit_len = rest.find(|c: char| c.is_ascii_digit()).unwrap_or(rest.len());
            let unit_seconds = match &rest[..unit_len] {
                "ms" => 0.001,
                "s" => 1.0,
                "m" => 60.0,
                "h" => 3600.0,
                _ => return None,
            };
            total = total.checked_add(Duration::try_from_secs_f64(number * unit_seconds).ok()?)?;
            rest = &rest[unit_len..];
        }
        // Go's maximum, about 292 years. It can be added to any current time without overflow.
        Some(total.min(Duration::from_nanos(i64::MAX.unsigned_abs())))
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
            "pattern": r"^([0-9]+(\.[0-9]+)?(ms|s|m|h))+$",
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

/// Parses a Kubernetes quantity, rounding up to whole units.
pub fn quantity_units(text: &str) -> Option<u64> {
    let number_len = text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len());
    let number: f64 = text[..number_len].parse().ok()?;
    let factor = match &text[number_len..] {
        "" => 1.0,
        "m" => 0.001,
        "k" => 1e3,
        "M" => 1e6,
        "G" => 1e9,
        "T" => 1e12,
        "P" => 1e15,
        "Ki" => 1024.0,
        "Mi" => 1024f64.powi(2),
        "Gi" => 1024f64.powi(3),
        "Ti" => 1024f64.powi(4),
        "Pi" => 1024f64.powi(5),
        _ => return None,
    };
    let units = (number * factor).ceil();
    // A float cannot represent all integers above 2^53. No volume is that large.
    (0.0..9e15).contains(&units).then_some(units as u64)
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
            "pattern": r"^[0-9]+(\.[0-9]+)?(m|k|M|G|T|P|Ki|Mi|Gi|Ti|Pi)?$",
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
        assert_eq!(parse("5"), None);
        assert_eq!(parse("5 m"), None);
        assert_eq!(parse("99999999999999999999999h"), None);
    }

    #[test]
    fn kubernetes_quantity_syntax_is_parsed() {
        assert_eq!(quantity_units("20Gi"), Some(20 << 30));
        assert_eq!(quantity_units("1.5k"), Some(1500));
        assert_eq!(quantity_units("500m"), Some(1));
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
