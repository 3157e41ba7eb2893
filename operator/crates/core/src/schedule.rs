//! Cron schedules with a time zone, for maintenance windows and backups.

use std::str::FromStr;

use croner::Cron;
use jiff::ZonedDateTime;
use jiff::tz::TimeZone;
use k8s_openapi::jiff::Timestamp;
use metastore_operator_api::MaintenanceWindow;

/// An invalid schedule.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum ScheduleError {
    #[error("the schedule {0:?} is not valid: {1}")]
    Expression(String, croner::CronError),
    #[error("there is no time zone {0:?}")]
    TimeZone(String),
    #[error("the schedule {0:?} never occurs")]
    Never(String),
}

/// A cron expression with its time zone.
#[derive(Clone, Debug)]
pub struct Schedule {
    cron: Cron,
    time_zone: TimeZone,
}

impl Schedule {
    /// Parses a five-field cron expression, or a name such as `@daily`.
    ///
    /// # Errors
    ///
    /// A [`ScheduleError`] for an invalid argument, or a date such as February 30. The user must
    /// fix it.
    pub fn parse(expression: &str, time_zone: &str) -> Result<Self, ScheduleError> {
        let cron = Cron::from_str(expression)
            .map_err(|error| ScheduleError::Expression(expression.to_owned(), error))?;
        let time_zone =
            TimeZone::get(time_zone).map_err(|_| ScheduleError::TimeZone(time_zone.to_owned()))?;
        let schedule = Self { cron, time_zone };
        match schedule.next_after(Timestamp::UNIX_EPOCH) {
            Some(_) => Ok(schedule),
            None => Err(ScheduleError::Never(expression.to_owned())),
        }
    }

    /// Returns the first occurrence after `after`, if any.
    pub fn next_after(&self, after: Timestamp) -> Option<Timestamp> {
        let local = local_time(after, &self.time_zone);
        let next = self.cron.find_next_occurrence(&local, false).ok()?;
        Some(timestamp(&next))
    }

    /// Returns the last occurrence at or before `at`.
    pub fn last_at_or_before(&self, at: Timestamp) -> Option<Timestamp> {
        let local = local_time(at, &self.time_zone);
        let last = self.cron.find_previous_occurrence(&local, true).ok()?;
        Some(timestamp(&last))
    }
}

/// Returns the date and the time of day that `time` has in a time zone.
///
/// The operator's timestamps have the type that Kubernetes objects use, which is from jiff 0.2.
/// Time zones and cron expressions use jiff 1. This function and [`timestamp`] convert between the
/// two.
pub(crate) fn local_time(time: Timestamp, time_zone: &TimeZone) -> ZonedDateTime {
    jiff::Timestamp::from_nanosecond(time.as_nanosecond())
        .expect("both versions of jiff have the same range")
        .to_zoned_datetime(time_zone.clone())
}

/// The reverse of [`local_time`].
fn timestamp(local: &ZonedDateTime) -> Timestamp {
    Timestamp::from_nanosecond(local.timestamp().as_nanosecond())
        .expect("both versions of jiff have the same range")
}

/// Whether maintenance may run now. Always true without a window. Always false for an invalid
/// window.
pub fn is_window_open(window: &Option<MaintenanceWindow>, now: Timestamp) -> bool {
    let Some(window) = window else {
        return true;
    };
    let (Ok(schedule), Some(duration)) = (
        Schedule::parse(&window.schedule, &window.time_zone),
        window.duration.parse(),
    ) else {
        return false;
    };
    schedule
        .last_at_or_before(now)
        .is_some_and(|opened| now.duration_since(opened).unsigned_abs() < duration)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn time(text: &str) -> Timestamp {
        text.parse().unwrap()
    }

    #[test]
    fn schedule_follows_daylight_saving_time() {
        let schedule = Schedule::parse("30 2 * * *", "Europe/Berlin").unwrap();
        // Summer: 02:30 in Berlin is 00:30 UTC; winter: 01:30 UTC.
        assert_eq!(
            schedule.next_after(time("2026-07-01T12:00:00Z")),
            Some(time("2026-07-02T00:30:00Z"))
        );
        assert_eq!(
            schedule.next_after(time("2026-12-01T12:00:00Z")),
            Some(time("2026-12-02T01:30:00Z"))
        );
    }

    #[test]
    fn every_timestamp_survives_the_conversion_to_local_time() {
        let time_zone = TimeZone::get("Pacific/Kiritimati").unwrap();
        let fractional = time("1969-12-31T23:59:58.123456789Z");
        for time in [Timestamp::MIN, fractional, Timestamp::MAX] {
            assert_eq!(timestamp(&local_time(time, &time_zone)), time);
        }
    }

    #[test]
    fn window_opens_on_schedule_and_closes_after_its_duration() {
        let window = Some(MaintenanceWindow {
            schedule: "0 2 * * *".into(),
            duration: "2h".into(),
            time_zone: "UTC".into(),
        });
        assert!(!is_window_open(&window, time("2026-07-01T01:59:59Z")));
        assert!(is_window_open(&window, time("2026-07-01T02:00:00Z")));
        assert!(is_window_open(&window, time("2026-07-01T03:59:59Z")));
        assert!(!is_window_open(&window, time("2026-07-01T04:00:00Z")));
        assert!(is_window_open(&None, time("2026-07-01T04:00:00Z")));
    }

    #[test]
    fn errors_name_the_invalid_value() {
        let error = |text, zone| Schedule::parse(text, zone).unwrap_err().to_string();
        assert!(error("61 * * * *", "UTC").contains("61 * * * *"));
        assert!(error("* * * * *", "Mars/Base").contains("Mars/Base"));
    }
}
