//! Counters for metrics.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use metastore_proto::MemberId;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::vote_writes::VoteWrites;

/// A peer is nearby if a round trip within the last [`NEARBY_WINDOW`] took at most this long. The
/// fastest round trip measures the network, whereas the average includes syncs and queueing.
const NEARBY_ROUND_TRIP_MAX: Duration = Duration::from_micros(500);
const NEARBY_WINDOW: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(crate) struct Counters {
    pub(crate) entries_appended: AtomicU64,
    pub(crate) log_writes_started: AtomicU64,
    pub(crate) log_writes_finished: AtomicU64,
    pub(crate) leader_changes: AtomicU64,
    pub(crate) transfers_received: AtomicU64,
    pub(crate) read_index_rounds: AtomicU64,
    pub(crate) read_index_failures: AtomicU64,
    pub(crate) late_heartbeats: AtomicU64,
    pub(crate) snapshots_built: AtomicU64,
    pub(crate) snapshots_sent: AtomicU64,
    pub(crate) snapshots_received: AtomicU64,
    pub(crate) connections_rejected: AtomicU64,
    pub(crate) vote_writes: VoteWrites,
    peers: Mutex<BTreeMap<u64, Arc<PeerCounters>>>,
}

#[derive(Default)]
pub(crate) struct PeerCounters {
    pub(crate) entries_sent: AtomicU64,
    pub(crate) bytes_sent: AtomicU64,
    pub(crate) bytes_received: AtomicU64,
    pub(crate) append_streams: AtomicU64,
    pub(crate) append_failures: AtomicU64,
    /// Like `append_failures`, but excluding heartbeats.
    pub(crate) replication_failures: AtomicU64,
    pub(crate) connect_failures: AtomicU64,
    is_dial_failing: AtomicBool,
    /// A connection is usable only while this has the value that it had when it was opened.
    connection_epoch: AtomicU64,
    round_trip_micros: AtomicU64,
    nearby_until: Mutex<Option<Instant>>,
    pub(crate) snapshots_sent: SnapshotTransferCounters,
    pub(crate) snapshots_received: SnapshotTransferCounters,
}

/// Snapshot transfers in one direction.
#[derive(Default)]
pub(crate) struct SnapshotTransferCounters {
    in_flight: AtomicU64,
    failed: AtomicU64,
    /// One bucket per [`SnapshotTransferStats::BOUNDS_SECONDS`], plus an overflow bucket.
    buckets: [AtomicU64; SnapshotTransferStats::BOUNDS_SECONDS.len() + 1],
    total_micros: AtomicU64,
}

/// A transfer in flight. It counts as failed if dropped before [`SnapshotTransferGuard::succeed`].
pub(crate) struct SnapshotTransferGuard<'a> {
    transfers: &'a SnapshotTransferCounters,
    started: Instant,
    succeeded: bool,
}

impl SnapshotTransferCounters {
    pub(crate) fn start(&self) -> SnapshotTransferGuard<'_> {
        self.in_flight.fetch_add(1, Ordering::Relaxed);
        SnapshotTransferGuard {
            transfers: self,
            started: Instant::now(),
            succeeded: false,
        }
    }

    fn read(&self) -> SnapshotTransferStats {
        let load = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        SnapshotTransferStats {
            in_flight: load(&self.in_flight),
            failed: load(&self.failed),
            buckets: self.buckets.each_ref().map(load),
            total: Duration::from_micros(load(&self.total_micros)),
        }
    }
}

impl SnapshotTransferGuard<'_> {
    pub(crate) fn succeed(mut self) {
        let elapsed = self.started.elapsed();
        let bucket = SnapshotTransferStats::BOUNDS_SECONDS
            .iter()
            .position(|bound| elapsed.as_secs_f64() <= *bound)
            .unwrap_or(SnapshotTransferStats::BOUNDS_SECONDS.len());
        self.transfers.buckets[bucket].fetch_add(1, Ordering::Relaxed);
        let micros = elapsed.as_micros().min(u128::from(u64::MAX)) as u64;
        self.transfers
            .total_micros
            .fetch_add(micros, Ordering::Relaxed);
        self.succeeded = true;
    }
}

impl Drop for SnapshotTransferGuard<'_> {
    fn drop(&mut self) {
        self.transfers.in_flight.fetch_sub(1, Ordering::Relaxed);
        if !self.succeeded {
            self.transfers.failed.fetch_add(1, Ordering::Relaxed);
        }
    }
}

impl PeerCounters {
    /// Makes all connections to and from the peer fail at their next frame.
    pub(crate) fn break_connections(&self) {
        self.connection_epoch.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn connection_epoch(&self) -> u64 {
        self.connection_epoch.load(Ordering::Relaxed)
    }

    pub(crate) fn set_dial_failing(&self, is_failing: bool) {
        self.is_dial_failing.store(is_failing, Ordering::Relaxed);
    }

    /// Adds a sample to the smoothed round-trip time, with a weight of 1/8 as in TCP.
    pub(crate) fn observe_round_trip(&self, round_trip: Duration) {
        let sample = round_trip.as_micros().min(u128::from(u64::MAX)) as u64;
        let old = self.round_trip_micros.load(Ordering::Relaxed);
        let new = if old == 0 {
            sample
        } else {
            old - old / 8 + sample / 8
        };
        self.round_trip_micros.store(new.max(1), Ordering::Relaxed);
        if round_trip <= NEARBY_ROUND_TRIP_MAX {
            *self.nearby_until.lock() = Some(Instant::now() + NEARBY_WINDOW);
        }
    }

    /// Raises the smoothed round-trip time to at least `waited`, after a request has timed out.
    pub(crate) fn raise_round_trip(&self, waited: Duration) {
        let micros = waited.as_micros().min(u128::from(u64::MAX)) as u64;
        self.round_trip_micros.fetch_max(micros, Ordering::Relaxed);
    }

    /// The smoothed round-trip time, or `None` before the first sample.
    pub(crate) fn round_trip(&self) -> Option<Duration> {
        let micros = self.round_trip_micros.load(Ordering::Relaxed);
        (micros > 0).then(|| Duration::from_micros(micros))
    }
}

impl Counters {
    pub(crate) fn peer(&self, member: u64) -> Arc<PeerCounters> {
        self.peers.lock().entry(member).or_default().clone()
    }

    pub(crate) fn has_nearby_peer(&self) -> bool {
        let now = Instant::now();
        self.peers
            .lock()
            .values()
            .any(|peer| *peer.nearby_until.lock() > Some(now))
    }

    pub(crate) fn is_sending_snapshot(&self) -> bool {
        let peers = self.peers.lock();
        let mut transfers = peers.values().map(|peer| &peer.snapshots_sent);
        transfers.any(|transfers| transfers.in_flight.load(Ordering::Relaxed) > 0)
    }

    pub(crate) fn read(&self) -> CounterValues {
        let load = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        CounterValues {
            entries_appended: load(&self.entries_appended),
            log_writes_started: load(&self.log_writes_started),
            log_writes_finished: load(&self.log_writes_finished),
            leader_changes: load(&self.leader_changes),
            transfers_received: load(&self.transfers_received),
            read_index_rounds: load(&self.read_index_rounds),
            read_index_failures: load(&self.read_index_failures),
            late_heartbeats: load(&self.late_heartbeats),
            snapshots_built: load(&self.snapshots_built),
            snapshots_sent: load(&self.snapshots_sent),
            snapshots_received: load(&self.snapshots_received),
            connections_rejected: load(&self.connections_rejected),
            peers: self
                .peers
                .lock()
                .iter()
                .map(|(member, peer)| {
                    let values = PeerCounterValues {
                        entries_sent: load(&peer.entries_sent),
                        bytes_sent: load(&peer.bytes_sent),
                        bytes_received: load(&peer.bytes_received),
                        append_streams: load(&peer.append_streams),
                        append_failures: load(&peer.append_failures),
                        connect_failures: load(&peer.connect_failures),
                        is_dial_failing: peer.is_dial_failing.load(Ordering::Relaxed),
                        round_trip: peer.round_trip(),
                        snapshots_sent: peer.snapshots_sent.read(),
                        snapshots_received: peer.snapshots_received.read(),
                    };
                    (MemberId(*member), values)
                })
                .collect(),
        }
    }
}

/// A point-in-time copy of the counters.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CounterValues {
    /// Entries appended to this member's log.
    pub entries_appended: u64,
    /// Appends, votes and truncations that were passed to the log.
    pub log_writes_started: u64,
    /// How many of the started log writes have become durable or have failed. Writes finish in
    /// order.
    pub log_writes_finished: u64,
    /// Leader changes seen.
    pub leader_changes: u64,
    /// How many leadership transfer requests this member has received.
    pub transfers_received: u64,
    /// Read index rounds started for linearizable reads.
    pub read_index_rounds: u64,
    /// Read index rounds that failed because the leader changed.
    pub read_index_failures: u64,
    /// Heartbeats sent more than one interval late because the leader was busy.
    pub late_heartbeats: u64,
    /// Snapshots built locally.
    pub snapshots_built: u64,
    /// Snapshots sent to other members.
    pub snapshots_sent: u64,
    /// Snapshots received completely.
    pub snapshots_received: u64,
    /// Peer connections rejected because of a wrong cluster ID, a wrong target, a removed sender or
    /// a forked history.
    pub connections_rejected: u64,
    /// Per-peer counters, by member ID.
    pub peers: BTreeMap<MemberId, PeerCounterValues>,
}

/// Counters for one peer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PeerCounterValues {
    /// Entries sent. If this exceeds `entries_appended` by more than 10%, broken streams are
    /// causing retransmissions.
    pub entries_sent: u64,
    /// Bytes sent, in frames of all kinds.
    pub bytes_sent: u64,
    /// Bytes received, in frames of all kinds.
    pub bytes_received: u64,
    /// Append streams opened, including one per heartbeat.
    pub append_streams: u64,
    /// Append streams that broke.
    pub append_failures: u64,
    /// Failed connection attempts.
    pub connect_failures: u64,
    /// Whether the last attempt to dial the peer failed. The peer may still be reachable, over
    /// connections that it has opened.
    pub is_dial_failing: bool,
    /// Smoothed round-trip time of appends and heartbeats, or `None` before the first sample.
    pub round_trip: Option<Duration>,
    /// Snapshots sent to the peer.
    pub snapshots_sent: SnapshotTransferStats,
    /// Snapshots received from the peer.
    pub snapshots_received: SnapshotTransferStats,
}

/// Counters for snapshot transfers in one direction.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SnapshotTransferStats {
    /// Transfers in progress.
    pub in_flight: u64,
    /// Failed transfers.
    pub failed: u64,
    /// Non-cumulative histogram of successful transfers over [`Self::BOUNDS_SECONDS`], plus an
    /// overflow bucket.
    pub buckets: [u64; Self::BOUNDS_SECONDS.len() + 1],
    /// Total duration of successful transfers.
    pub total: Duration,
}

impl SnapshotTransferStats {
    /// Upper bounds of the buckets, the same as etcd's.
    pub const BOUNDS_SECONDS: [f64; 10] = [0.1, 0.2, 0.4, 0.8, 1.6, 3.2, 6.4, 12.8, 25.6, 51.2];
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_peer_is_nearby_after_a_recent_fast_round_trip() {
        let counters = Counters::default();
        let peer = counters.peer(1);
        let slow = Duration::from_millis(2);
        peer.observe_round_trip(slow);
        assert!(!counters.has_nearby_peer());
        peer.observe_round_trip(Duration::from_micros(200));
        peer.observe_round_trip(slow);
        assert!(counters.has_nearby_peer());
        tokio::time::advance(NEARBY_WINDOW).await;
        assert!(!counters.has_nearby_peer());
    }
}
