//! Maps revisions to commit times. Without an archive, the times are estimated from timestamps in
//! Kubernetes objects.

use crate::format::Event;
use crate::kubernetes::Registry;
use crate::text::{MINUTE_MS, format_time, now_ms};

#[derive(Clone, Copy, Debug, Default)]
pub struct RevisionTime {
    pub revision: i64,
    pub time_ms: Option<i64>,
    pub is_estimate: bool,
}

impl RevisionTime {
    /// Formats the time, with a leading tilde if it is an estimate.
    pub fn time(&self) -> Option<String> {
        Some(format!(
            "{}{}",
            if self.is_estimate { "~" } else { "" },
            format_time(self.time_ms?)
        ))
    }
}

/// Tracks the latest timestamp in Kubernetes objects. Renewals of Lease objects advance this clock
/// every few seconds.
pub struct RevisionClock {
    registry: Registry,
    time_ms: Option<i64>,
}

impl RevisionClock {
    pub fn new(registry: Registry) -> Self {
        Self {
            registry,
            time_ms: None,
        }
    }

    /// Processes one revision's events and returns its time. `archived_ms` is the time that the
    /// archive recorded for the revision.
    pub fn advance(&mut self, events: &[Event], archived_ms: Option<i64>) -> RevisionTime {
        let revision = events.first().map_or(0, Event::revision);
        if archived_ms.is_some() {
            self.time_ms = None;
            return RevisionTime {
                revision,
                time_ms: archived_ms,
                is_estimate: false,
            };
        }
        // The API server writes one key per revision. A revision with several keys comes from
        // another writer, so the timestamps in its objects do not show when the revision
        // was committed.
        if let [event] = events {
            self.time_ms = self.time_ms.max(self.newest_timestamp(event));
        }
        RevisionTime {
            revision,
            time_ms: self.time_ms,
            is_estimate: true,
        }
    }

    fn newest_timestamp(&self, event: &Event) -> Option<i64> {
        let object = self.registry.object(&event.pair)?;
        let renewed_ms = (object.name.resource == "leases")
            .then(|| object.json())
            .and_then(|lease| {
                let time: jiff::Timestamp = lease["spec"]["renewTime"].as_str()?.parse().ok()?;
                Some(time.as_second() * 1000)
            });
        // Ignore a Pod's `deletionTimestamp`: it is the end of the grace period, not the time of
        // the write.
        let deleted_ms = if object.name.resource == "pods" {
            None
        } else {
            object.deletion_ms()
        };
        let created_ms = if event.pair.version == 1 {
            object.created_ms()
        } else {
            None
        };
        let managed_fields_times = object
            .managers()
            .iter()
            .map(|manager| Some(manager.time?.milliseconds()));
        let times = [renewed_ms, deleted_ms, created_ms];
        times
            .into_iter()
            .chain(managed_fields_times)
            .flatten()
            .filter(|time_ms| *time_ms <= now_ms() + MINUTE_MS)
            .max()
    }
}
