//! Times in log lines and in the names of log files.

use std::time::{SystemTime, UNIX_EPOCH};

/// Formats a time like etcd's log timestamps: RFC 3339 with microseconds, in UTC.
///
/// ```
/// let text = metastore_telemetry::timestamp::timestamp(std::time::UNIX_EPOCH);
/// assert_eq!(text, "1970-01-01T00:00:00.000000Z");
/// ```
pub fn timestamp(now: SystemTime) -> String {
    humantime::format_rfc3339_micros(now.max(UNIX_EPOCH)).to_string()
}
