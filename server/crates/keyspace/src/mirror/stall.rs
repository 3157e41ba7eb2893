//! Detects when the mirror stops keeping up with the source.
//!
//! The leader proposes a health report every second, and immediately on a stall. A member therefore
//! receives reports only while the leader, a quorum and the member itself are healthy.

use std::fmt;
use std::time::{Duration, Instant};

use metastore_proto::internal::MirrorState;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::is_source_authoritative;

/// A report's TTL is twice the interval between the last two reports, clamped to these bounds. This
/// allows for slow disks and links.
const REPORT_TTL_MIN: Duration = Duration::from_secs(3);
const REPORT_TTL_MAX: Duration = Duration::from_secs(10);
const NO_REPORT: &str = "the leader has not recently confirmed that the mirror is keeping up";
const NOT_CHECKED: &str = "the endpoints have not been checked yet";

/// What is wrong with this member's `--mirror-endpoints`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EndpointProblem {
    /// The reason.
    pub reason: String,
    /// The endpoints lead to another cluster and not to the source, so this member is stalled.
    pub is_stall: bool,
}

/// Why the mirror is not keeping up with the source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stall {
    /// The reason.
    pub reason: String,
    /// The mirror can never resume. An administrator must intervene.
    pub is_permanent: bool,
}

impl fmt::Display for Stall {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "the mirror is stalled: {}", self.reason)
    }
}

struct LeaderReport {
    at: Instant,
    valid_until: Instant,
    problem: String,
}

#[derive(Default)]
pub(super) struct StallDetector {
    /// The leader's last report. An empty `problem` means that the mirror is keeping up.
    report: Mutex<Option<LeaderReport>>,
    /// The result of this member's last check of its endpoints. `None` before the first check.
    endpoint_check: Mutex<Option<Result<(), EndpointProblem>>>,
    stall: watch::Sender<Option<Stall>>,
}

impl StallDetector {
    pub(super) fn record_report(&self, problem: String, now: Instant) {
        let mut report = self.report.lock();
        let interval = report
            .as_ref()
            .map_or(Duration::ZERO, |report| now - report.at);
        let ttl = (2 * interval).clamp(REPORT_TTL_MIN, REPORT_TTL_MAX);
        *report = Some(LeaderReport {
            at: now,
            valid_until: now + ttl,
            problem,
        });
    }

    pub(super) fn record_endpoint_check(&self, check: Option<Result<(), EndpointProblem>>) {
        *self.endpoint_check.lock() = check;
    }

    pub(super) fn endpoint_problem(&self) -> Option<EndpointProblem> {
        match self.endpoint_check.lock().clone() {
            Some(check) => check.err(),
            None => Some(EndpointProblem {
                reason: NOT_CHECKED.to_owned(),
                is_stall: false,
            }),
        }
    }

    /// Decides whether the mirror is stalled. Call this periodically, and on each new mirror state
    /// or health report.
    pub(super) fn evaluate(&self, record: Option<&MirrorState>, now: Instant) {
        let detected = record
            .filter(|record| is_source_authoritative(record))
            .and_then(|record| {
                let is_permanent = !record.permanent_error.is_empty();
                let wrong_source = self.endpoint_problem().filter(|problem| problem.is_stall);
                let reason = match (wrong_source, &*self.report.lock()) {
                    _ if is_permanent => record.permanent_error.clone(),
                    (Some(problem), _) => problem.reason,
                    (_, Some(report)) if !report.problem.is_empty() => report.problem.clone(),
                    (_, Some(report)) if now < report.valid_until => return None,
                    _ => NO_REPORT.to_owned(),
                };
                Some(Stall {
                    reason,
                    is_permanent,
                })
            });
        self.stall.send_if_modified(|current| {
            if *current == detected {
                return false;
            }
            match &detected {
                Some(detected) => tracing::warn!("{detected}"),
                None => tracing::info!("the mirror is keeping up with the source cluster"),
            }
            *current = detected;
            true
        });
    }

    pub(super) fn stall(&self) -> Option<Stall> {
        self.stall.borrow().clone()
    }

    pub(super) fn watch(&self) -> watch::Receiver<Option<Stall>> {
        self.stall.subscribe()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_mirror_is_stalled_without_a_healthy_report() {
        let stall_detector = StallDetector::default();
        let mut record = MirrorState::default();
        let start = Instant::now();
        let expiry = start + REPORT_TTL_MIN;
        let reason = |record: &MirrorState, now| {
            stall_detector.evaluate(Some(record), now);
            stall_detector.stall().map(|stall| stall.reason)
        };
        assert_eq!(reason(&record, start).as_deref(), Some(NO_REPORT));
        stall_detector.record_report(String::new(), start);
        assert_eq!(reason(&record, start), None);
        assert_eq!(reason(&record, expiry).as_deref(), Some(NO_REPORT));
        stall_detector.record_report("etcd is down".to_owned(), start);
        assert_eq!(reason(&record, expiry).as_deref(), Some("etcd is down"));
        record.permanent_error = "compacted".to_owned();
        stall_detector.record_report(String::new(), start);
        assert_eq!(reason(&record, start).as_deref(), Some("compacted"));
        stall_detector.evaluate(None, start);
        assert_eq!(stall_detector.stall(), None);
    }

    #[test]
    fn infrequent_reports_stay_valid_longer() {
        let stall_detector = StallDetector::default();
        let keeps_up = |now| {
            stall_detector.evaluate(Some(&MirrorState::default()), now);
            stall_detector.stall().is_none()
        };
        let start = Instant::now();
        let second = Duration::from_secs(1);
        stall_detector.record_report(String::new(), start);
        assert!(!keeps_up(start + 4 * second));
        stall_detector.record_report(String::new(), start + 4 * second);
        assert!(keeps_up(start + 11 * second));
        assert!(!keeps_up(start + 12 * second));
        stall_detector.record_report(String::new(), start + 60 * second);
        assert!(
            !keeps_up(start + 70 * second),
            "an outage does not extend the validity"
        );
    }
}
