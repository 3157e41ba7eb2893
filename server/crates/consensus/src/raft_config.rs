//! Derives openraft's configuration and the transport's timeouts from the options.

use std::time::Duration;

use openraft::{Config, SnapshotPolicy, StepDownPolicy};

use crate::error::StartError;
use crate::leadership::lease_duration;
use crate::options::ConsensusOptions;
use crate::transport::dialer::Timeouts;

/// Minimum timeout for a peer connection that makes no progress. Allows for one fsync on a slow
/// disk.
const PROGRESS_TIMEOUT_MIN: Duration = Duration::from_millis(500);
/// Entries purged at a time, to avoid writing a purge record per entry.
const PURGE_BATCH_MAX: u64 = 1000;
/// Effectively infinite: followers get a snapshot only if the entries they need were purged.
const LAG_THRESHOLD: u64 = 1 << 40;
/// Maximum entries per append message. The log reader limits the bytes.
const APPEND_ENTRIES_MAX: u64 = 1024;
/// Capacity of the queue from the Raft core to the state machine, which has up to one command per
/// committed entry. The core would block if it were full, so it exceeds what the leader's
/// `ProposalLimiter` and a follower's `UNAPPLIED_ENTRIES_MAX` let through. It is allocated as needed.
const APPLY_QUEUE_COMMANDS: u64 = 1 << 18;
/// openraft's snapshot timeout, as a last resort. The transport detects stalled transfers.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(24 * 60 * 60);

/// Maps etcd's heartbeat interval and election timeout (E) to openraft's configuration.
///
/// The votes of an election must be granted within `election_timeout_min`. We use 6/5 E, because
/// with a shorter time elections would fail on high-latency links. The leader lease is
/// `election_timeout_max` = 5/4 E. openraft's timers are disabled in favour of the `heartbeat` and
/// `election` modules.
pub(crate) fn raft_config(options: &ConsensusOptions) -> Result<Config, StartError> {
    let heartbeat = millis(options.heartbeat_interval);
    let election = millis(options.election_timeout);
    if heartbeat == 0 || election < 5 * heartbeat {
        return Err(StartError::Options(format!(
            "the election timeout ({election} ms) must be at least 5 heartbeat intervals \
             ({heartbeat} ms)"
        )));
    }
    if options.snapshot_entries == 0 {
        return Err(StartError::Options("snapshot_entries must not be 0".into()));
    }

    // openraft skips a heartbeat when it sent something else within this time.
    let min_heartbeat_gap = heartbeat / 2;
    let config = Config {
        cluster_name: format!("{:x}", options.cluster_id),
        enable_tick: false,
        // openraft's election timer would bypass `RecoveryGate::can_campaign`.
        enable_elect: false,
        // openraft logs a heartbeat as failed if its response takes longer than this. The transport
        // has its own timeouts, which allow for the round trip.
        heartbeat_interval: election * 9 / 10,
        heartbeat_min_interval: Some(min_heartbeat_gap),
        election_timeout_min: election * 6 / 5,
        election_timeout_max: millis(lease_duration(options.election_timeout)),
        // Handled by `Heartbeats::check_quorum`.
        quorum_loss_probe_interval: None,
        enable_leader_restore: Some(false),
        // A follower's log may shrink after data loss. The `recovery` module makes that safe.
        allow_log_reversion: Some(true),
        max_payload_entries: APPEND_ENTRIES_MAX,
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: options.snapshot_catchup_entries,
        purge_batch_size: (options.snapshot_entries / 10).clamp(1, PURGE_BATCH_MAX),
        replication_lag_threshold: LAG_THRESHOLD,
        install_snapshot_timeout: millis(SNAPSHOT_TIMEOUT),
        removed_leader_step_down: StepDownPolicy::After(election / 3),
        state_machine_channel_size: Some(APPLY_QUEUE_COMMANDS),
        api_batch_linger_ms: Some(0),
        ..Config::default()
    };

    config
        .validate()
        .map_err(|error| StartError::Options(error.to_string()))
}

pub(crate) fn timeouts(options: &ConsensusOptions) -> Timeouts {
    let progress = PROGRESS_TIMEOUT_MIN.max(options.election_timeout / 2);
    Timeouts {
        connect: 4 * progress.max(options.election_timeout),
        progress,
        round_trip_max: options.election_timeout,
        transfer: progress + options.election_timeout,
    }
}

pub(crate) fn millis(duration: Duration) -> u64 {
    duration.as_millis().min(u128::from(u64::MAX)) as u64
}
