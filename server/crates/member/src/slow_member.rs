//! Keeps a slow member from slowing its cluster.
//!
//! Each member measures itself and its links, and sends the result with its responses to pings.
//! [`detector`] uses those reports to detect two conditions. With *peer delay*, the peers wait much
//! longer for this member than for each other, and a leader then transfers the leadership. In a
//! *storage stall*, the member is waiting for its disk, so it also stops serving clients. Each
//! member decides only about itself. `docs/design/rationale.md` has the reasons.

mod detector;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use metastore_consensus::{CounterValues, TransferError};
use metastore_proto::MemberId;
use metastore_raft_client::peer_health::{PING_INTERVAL, PeerReport};
use metastore_telemetry::log::Level;
use metastore_telemetry::metrics::METRICS;
use metastore_telemetry::recent::event;
use tokio::time::Instant;

use self::detector::{Detector, Observation, Verdict};
use crate::{Member, recent};

/// The maximum number of targets that a [`Lag`] remembers.
const TARGETS_MAX: usize = 64;

/// A storage stall: the member has stopped serving clients, because it is waiting for its storage
/// or for the repair of wrong data.
#[derive(Clone, Debug)]
pub struct StorageStall {
    /// When the member stopped serving clients.
    pub since: Instant,
    /// The evidence, as a sentence for logs and errors.
    pub reason: String,
}

/// Measures how far one counter lags behind another in time, for example finished log writes behind
/// started ones. Holds the values (targets) of the leading counter that the lagging counter has not
/// reached yet, each with the time at which it was observed.
#[derive(Default)]
struct Lag(VecDeque<(u64, Instant)>);

impl Lag {
    /// Returns the age of the oldest target that has not been reached.
    fn update(&mut self, target: u64, reached: u64, now: Instant) -> Duration {
        if self.0.len() < TARGETS_MAX {
            self.0.push_back((target, now));
        }
        self.0.retain(|(target, _)| *target > reached);

        self.0.front().map_or(Duration::ZERO, |(_, at)| now - *at)
    }
}

struct Observer {
    observed_at: Instant,
    cpu_seconds: f64,
    transfers_received: u64,
    log: Lag,
    apply: Lag,
    cluster: Lag,
}

impl Observer {
    fn new(member: &Member) -> Self {
        Self {
            observed_at: Instant::now(),
            cpu_seconds: cpu_seconds(member),
            transfers_received: 0,
            log: Lag::default(),
            apply: Lag::default(),
            cluster: Lag::default(),
        }
    }

    fn observe(&mut self, member: &Member) -> Observation {
        let replication = &member.replication;
        let status = replication.status();
        let counters = replication.consensus.counters();
        let now = Instant::now();
        let elapsed = now - std::mem::replace(&mut self.observed_at, now);

        let cpu_before = std::mem::replace(&mut self.cpu_seconds, cpu_seconds(member));
        let cores = (self.cpu_seconds - cpu_before) / elapsed.as_secs_f64().max(0.1);
        let transfers_before =
            std::mem::replace(&mut self.transfers_received, counters.transfers_received);

        let mut peers = replication.peer_health.reports();
        peers.retain(|id, _| status.voters.contains(id));
        let quorum = status.voters.len() / 2 + 1;
        let cluster_applied = detector::applied_by_quorum(&peers, quorum);
        let applied = replication.consensus.applied_index().0;
        let behind = self
            .cluster
            .update(cluster_applied.unwrap_or(0), applied, now);

        Observation {
            id: replication.member_id,
            elapsed,
            quorum,
            leader: status.leader,
            is_behind: !behind.is_zero(),
            log_delay: self.log.update(
                counters.log_writes_started,
                counters.log_writes_finished,
                now,
            ),
            apply_delay: self.apply_delay(member, &counters, now),
            cores,
            is_sending_snapshot: counters
                .peers
                .values()
                .any(|peer| peer.snapshots_sent.in_flight > 0),
            is_receiving_snapshot: is_receiving_snapshot(&counters),
            was_made_leader: counters.transfers_received > transfers_before,
            peers,
        }
    }

    /// How long the next committed entry has been waiting to be applied.
    fn apply_delay(&mut self, member: &Member, counters: &CounterValues, now: Instant) -> Duration {
        // Nothing is applied while a snapshot is being installed.
        if is_receiving_snapshot(counters) {
            self.apply = Lag::default();
        }

        let consensus = &member.replication.consensus;
        let applied = consensus.applied_index().0;
        let next = consensus.committed_index().0.min(applied + 1);
        self.apply.update(next, applied, now)
    }
}

fn is_receiving_snapshot(counters: &CounterValues) -> bool {
    counters
        .peers
        .values()
        .any(|peer| peer.snapshots_received.in_flight > 0)
}

fn cpu_seconds(member: &Member) -> f64 {
    // A simulation must be deterministic.
    if member.options.use_os_threads {
        recent::cpu_seconds()
    } else {
        0.0
    }
}

/// Observes this member until it stops, and acts on the verdicts.
pub(crate) async fn monitor(member: Arc<Member>) {
    let replication = &member.replication;
    let mut observer = Observer::new(&member);
    let mut detector = Detector::new(
        replication.election_timeout(),
        member.options.slow_leader_transfer_enabled,
    );

    publish(&member, &Verdict::default());
    while replication.sleep(PING_INTERVAL).await {
        let observation = observer.observe(&member);
        let verdict = detector.update(&observation);
        publish(&member, &verdict);

        replication.peer_health.set_report(PeerReport {
            leader: observation.leader.unwrap_or_default().0,
            applied_index: replication.consensus.applied_index().0,
            ..verdict.report
        });
        if !verdict.successors.is_empty() {
            tokio::spawn(transfer_leadership(Arc::clone(&member), verdict.successors));
        }
    }
}

/// Passes a verdict on to the metrics, the log and the listeners.
fn publish(member: &Member, verdict: &Verdict) {
    for (reason, evidence) in [
        ("peer_delay", &verdict.peer_delay),
        ("storage", &verdict.storage_stall),
    ] {
        let gauge = METRICS.slow_member.with_label_values(&[reason]);
        gauge.set(i64::from(evidence.is_some()));
    }

    let id = format!("{:x}", member.replication.member_id);
    let announce = |level, text: String| {
        if level == Level::Info {
            tracing::info!("local-member-id" = id, "this member {text}");
        } else {
            tracing::warn!("local-member-id" = id, "this member {text}");
        }
        event(level, format!("{id} {text}"));
    };

    let was_slow = std::mem::replace(&mut *member.peer_delay.lock(), verdict.peer_delay.clone());
    match (was_slow, &verdict.peer_delay) {
        (None, Some(evidence)) => announce(Level::Warn, format!("is slow: {evidence}")),
        (Some(_), None) => announce(Level::Info, "is no longer slow".to_owned()),
        _ => {}
    }

    let was_stalled = member.storage_stall.borrow().is_some();
    let stall = verdict
        .storage_stall
        .clone()
        .map(|evidence| ("storage has stalled", evidence));
    let wrong_data = member.wrong_data.lock().clone();
    let wrong_data = wrong_data.map(|evidence| ("store has wrong data", evidence));
    match (was_stalled, stall.or(wrong_data)) {
        (false, Some((cause, evidence))) => {
            let text = format!(
                "cannot serve clients because its {cause}, and is disconnecting them so that they \
                 use other members: {evidence}"
            );
            announce(Level::Error, text);
            member.storage_stall.send_replace(Some(StorageStall {
                since: Instant::now(),
                reason: format!("this member cannot serve clients: {evidence}"),
            }));
        }
        (true, None) => {
            announce(Level::Info, "is serving clients again".to_owned());
            member.storage_stall.send_replace(None);
        }
        _ => {}
    }
}

/// Transfers the leadership to the first of `successors` whose storage is intact.
async fn transfer_leadership(member: Arc<Member>, successors: Vec<MemberId>) {
    let replication = &member.replication;
    let term = replication.term();
    let timeout = replication.request_timeout();
    let deadline = Instant::now() + timeout;

    for &successor in successors.iter().cycle() {
        let is_healthy = member.is_healthy(successor).await;
        if replication.term() != term {
            return;
        }

        let to = format!("{successor:x}");
        let result = if is_healthy {
            let consensus = &replication.consensus;
            consensus.transfer_leader(successor, timeout).await
        } else {
            Err(TransferError::Unreachable(successor))
        };
        match result {
            Ok(()) => {
                METRICS.slow_leader_transfers.inc();
                tracing::warn!(to, "transferred leadership because this member is slow");
                return;
            }
            // No transfer has begun, so retry. A leader that is starved of CPU often mistakes
            // healthy peers for unreachable ones.
            Err(TransferError::Unreachable(_)) if Instant::now() < deadline => {}
            Err(error) => {
                tracing::warn!(to, %error, "leadership transfer failed");
                return;
            }
        }

        if !replication.sleep(PING_INTERVAL).await {
            return;
        }
    }
}

impl Member {
    /// During a storage stall, returns the message that explains why this member is not serving
    /// clients.
    pub fn storage_stall_reason(&self) -> Option<String> {
        let stall = self.storage_stall.borrow();
        stall.as_ref().map(|it| it.reason.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lag_is_the_age_of_the_oldest_unreached_target() {
        let mut lag = Lag::default();
        let start = Instant::now();
        // Second, target, reached, lag.
        for (second, target, reached, expected) in [
            (0, 5, 5, 0),
            (1, 7, 5, 0),
            (2, 9, 6, 1),
            (4, 9, 6, 3),
            (5, 9, 7, 3),
            (6, 12, 9, 0),
            (7, 0, 12, 0),
        ] {
            let now = start + Duration::from_secs(second);
            assert_eq!(lag.update(target, reached, now).as_secs(), expected);
        }
    }
}
