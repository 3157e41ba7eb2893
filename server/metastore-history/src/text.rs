//! Parses and formats times, durations and keys.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::str::FromStr;
use std::time::Duration;

use jiff::{Span, SpanRelativeTo, Timestamp};

pub const SECOND_MS: i64 = 1000;
pub const MINUTE_MS: i64 = 60 * SECOND_MS;
pub const HOUR_MS: i64 = 60 * MINUTE_MS;
pub const DAY_MS: i64 = 24 * HOUR_MS;

/// Returns the current Unix time in milliseconds.
pub fn now_ms() -> i64 {
    Timestamp::now().as_millisecond()
}

/// Returns the later of two times. Ignores a time far in the future, which comes from a wrong
/// clock.
pub fn later_valid_time(first_ms: i64, second_ms: i64) -> i64 {
    let now = now_ms();
    [first_ms, second_ms]
        .into_iter()
        .filter(|time_ms| *time_ms <= now + MINUTE_MS)
        .max()
        .unwrap_or(now)
}

pub fn milliseconds(duration: Duration) -> i64 {
    i64::try_from(duration.as_millis()).unwrap_or(i64::MAX)
}

/// Formats a Unix time as RFC 3339, the format that `--at` accepts.
pub fn format_time(ms: i64) -> String {
    match Timestamp::from_millisecond(ms) {
        Ok(time) if ms % SECOND_MS == 0 => time.to_string(),
        Ok(time) => format!("{time:.3}"),
        Err(_) => format!("{ms} ms"),
    }
}

/// Formats a duration in the largest unit that divides it evenly. [`parse_duration`] parses this
/// format.
pub fn format_duration(ms: i64) -> String {
    let units = [
        (DAY_MS, "d"),
        (HOUR_MS, "h"),
        (MINUTE_MS, "m"),
        (SECOND_MS, "s"),
    ];
    match units.into_iter().find(|(unit, _)| ms % unit == 0) {
        _ if ms == i64::MAX => "unlimited".to_owned(),
        Some((unit, name)) => format!("{}{name}", ms / unit),
        None => format!("{ms}ms"),
    }
}

/// Formats revisions compactly: "4-6,9".
pub fn format_revisions(revisions: &BTreeSet<i64>) -> String {
    let revisions = Vec::from_iter(revisions.iter().copied());
    let range = |run: &[i64]| match run {
        [first, .., last] => format!("{first}-{last}"),
        _ => run[0].to_string(),
    };
    revisions
        .chunk_by(|a, b| a + 1 == *b)
        .map(range)
        .collect::<Vec<_>>()
        .join(",")
}

/// Parses the output of [`format_revisions`].
pub fn parse_revisions(text: &str) -> Option<Vec<RangeInclusive<i64>>> {
    let range = |part: &str| {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        let (first, last) = (first.parse().ok()?, last.parse().ok()?);
        (0 < first && first <= last).then_some(first..=last)
    };
    text.split(',').map(range).collect()
}

/// Escapes control characters, so that the terminal does not interpret them.
pub fn printable(bytes: &[u8]) -> String {
    match std::str::from_utf8(bytes) {
        Ok(text) if !text.contains(char::is_control) => text.to_owned(),
        _ => bytes.escape_ascii().to_string(),
    }
}

/// Quotes bytes as one argument for bash.
pub fn shell_quote(bytes: &[u8]) -> String {
    let text = printable(bytes);
    if text.as_bytes() != bytes {
        return format!("$'{text}'");
    }
    if text
        .chars()
        .all(|c| c.is_ascii_alphanumeric() || "/=:.,_-+@%".contains(c))
    {
        text
    } else {
        format!("'{}'", text.replace('\'', r"'\''"))
    }
}

/// Returns "1 key" or "2 keys".
pub fn count(number: usize, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

/// Parses a duration such as `90s`, `30d` or `1d12h`.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    let span = text.parse::<Span>().ok();
    let duration = span.and_then(|span| {
        span.to_duration(SpanRelativeTo::days_are_24_hours())
            .ok()?
            .try_into()
            .ok()
    });
    duration.ok_or_else(|| "use a duration such as 30s, 15m, 2h or 30d".to_owned())
}

/// A point in time: a revision or a timestamp.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RestorePoint {
    Revision(i64),
    TimeMs(i64),
}

impl FromStr for RestorePoint {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let revision = text
            .parse()
            .ok()
            .filter(|revision| *revision > 0)
            .map(Self::Revision);
        let time = || {
            Some(Self::TimeMs(
                text.parse::<Timestamp>().ok()?.as_millisecond(),
            ))
        };
        let ago = || {
            Some(Self::TimeMs(
                now_ms() - milliseconds(parse_duration(text).ok()?),
            ))
        };
        revision.or_else(time).or_else(ago).ok_or(
            "use a revision, a time with its zone such as 2026-12-20T12:00:00Z, or an age such as 2h",
        )
    }
}

/// Prints a line. Returns false instead of panicking, because a broken pipe must not abort an undo
/// halfway.
pub fn print(line: &str) -> bool {
    use std::io::Write;
    writeln!(std::io::stdout(), "{line}").is_ok()
}

/// Formats an error chain as one line, skipping causes that an outer message already includes.
pub fn error_chain(error: &anyhow::Error) -> String {
    let mut text = String::new();
    for part in error.chain().map(ToString::to_string) {
        if !text.contains(&part) {
            text = if text.is_empty() {
                part
            } else {
                format!("{text}: {part}")
            };
        }
    }
    // An object store's XML error body varies between requests, so keep only its error code.
    if let Some((start, xml)) = text.split_once("<?xml")
        && let Some((code, _)) = xml
            .split_once("<Code>")
            .and_then(|(_, rest)| rest.split_once('<'))
    {
        let start = start
            .split_once("Error performing")
            .map_or(start, |(start, _)| start);
        text = format!(
            "{start}{code}; check the name of the bucket, and the credentials in the environment"
        );
    }
    text.replace('\n', " ")
}
