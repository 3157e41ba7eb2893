//! Consensus options.

use std::sync::Arc;
use std::time::Duration;

use metastore_proto::MemberId;
use tokio::sync::watch;

use crate::recovery::StorageHealth;

/// Applied entries between snapshots (etcd's `--snapshot-count`).
pub const SNAPSHOT_ENTRIES_DEFAULT: u64 = 10_000;
/// Entries kept in the log despite a snapshot, so that a slightly lagging follower can catch up
/// from the log (etcd's `SnapshotCatchUpEntries`).
pub const SNAPSHOT_CATCHUP_ENTRIES_DEFAULT: u64 = 5_000;
/// Default of [`ConsensusOptions::log_bytes_max`]: eight Raft log segments.
const LOG_BYTES_MAX_DEFAULT: u64 = 512 << 20;

/// Default of [`ConsensusOptions::in_flight_bytes_max`]. It exceeds what a busy disk writes in 100
/// ms, but is far below the limit of the Raft log's write queue, where the member would exit.
pub const IN_FLIGHT_BYTES_MAX_DEFAULT: usize = 64 << 20;

/// Options of [`crate::Consensus::start`].
#[derive(Clone, Debug)]
pub struct ConsensusOptions {
    /// The cluster ID. Peers from other clusters are rejected.
    pub cluster_id: u64,
    /// This member's ID.
    pub member_id: MemberId,
    /// Interval between heartbeats; default 100 ms.
    pub heartbeat_interval: Duration,
    /// etcd's `--election-timeout` E; default 1 s. A follower campaigns between 5/4 E and 7/4 E
    /// after it last heard from a leader. Must be at least 5 heartbeat intervals.
    pub election_timeout: Duration,
    /// Whether to run a pre-vote before increasing the term; default true.
    pub pre_vote: bool,
    /// Whether this member is configured to advertise only peer URLs with TLS; default false. It
    /// then never sends over a plaintext connection that a peer has opened, even while it replays
    /// an old member list that gives it a plaintext URL.
    pub advertises_only_tls: bool,
    /// Applied entries between snapshots; default 10 000.
    pub snapshot_entries: u64,
    /// Minimum command bytes applied between snapshots; default 0. A snapshot flushes the
    /// memtables, so small commands should not trigger snapshots often. If nonzero, the
    /// effective minimum is this value or the number of bytes that a snapshot writes,
    /// whichever is larger.
    pub snapshot_log_bytes: u64,
    /// Entries retained in the log before the last snapshot; default 5 000.
    pub snapshot_catchup_entries: u64,
    /// The log's size limit, which overrides `snapshot_catchup_entries`; default 512 MiB.
    /// Appending half this much triggers a snapshot, regardless of the entry count. Entries
    /// after the last snapshot are never purged.
    pub log_bytes_max: u64,
    /// Backpressure limit; default 64 MiB. It applies separately to pending proposals, to the
    /// local disk queue, and to each follower's unacknowledged entries.
    pub in_flight_bytes_max: usize,
    /// How long a membership change may take before its outcome is reported as unknown. The
    /// default, `None`, is 5 s plus two election timeouts.
    pub change_timeout: Option<Duration>,
    /// Durable record of corruption and data loss. The default, `None`, keeps it in memory only.
    pub health: Option<Arc<dyn StorageHealth>>,
    /// For simulations only: seeds the election timeouts, and runs blocking work on the Raft
    /// thread with seeded delays. `None` (the default): random timeouts and real threads.
    pub random_seed: Option<u64>,
    /// For simulations only, which have no apply thread that could be slow: while the value is
    /// true, no entries are applied. Default `None`.
    pub is_apply_paused: Option<watch::Receiver<bool>>,
}

impl ConsensusOptions {
    /// Returns the default options for a member.
    pub fn new(cluster_id: u64, member_id: MemberId) -> Self {
        Self {
            cluster_id,
            member_id,
            heartbeat_interval: Duration::from_millis(100),
            election_timeout: Duration::from_secs(1),
            pre_vote: true,
            advertises_only_tls: false,
            snapshot_entries: SNAPSHOT_ENTRIES_DEFAULT,
            snapshot_log_bytes: 0,
            snapshot_catchup_entries: SNAPSHOT_CATCHUP_ENTRIES_DEFAULT,
            log_bytes_max: LOG_BYTES_MAX_DEFAULT,
            in_flight_bytes_max: IN_FLIGHT_BYTES_MAX_DEFAULT,
            change_timeout: None,
            health: None,
            random_seed: None,
            is_apply_paused: None,
        }
    }

    pub(crate) fn effective_change_timeout(&self) -> Duration {
        self.change_timeout
            .unwrap_or(Duration::from_secs(5) + 2 * self.election_timeout)
    }
}
