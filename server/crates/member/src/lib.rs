//! A cluster member, which hosts a keyspace and maintains the member list.
//!
//! ```text
//! consensus ─► StateMachine ─┬─► keyspace      client data
//!  (apply thread)            └─► cluster       membership and cluster version
//!
//! Member ─┬─ keyspace, replication
//!         ├─ peers         calls from other members
//!         └─ tasks         background tasks
//! ```
//!
//! Everything a member hosts shares one log, engine, applied position and snapshot. This crate
//! never interprets client keys.

mod archivers;
pub mod cluster;
pub mod corruption;
mod defragment;
mod disk;
mod durability;
mod log_observer;
pub mod metrics;
pub mod peers;
mod recent;
pub mod repair;
pub mod reserve;
pub mod scrub;
mod slow_member;
mod space_gauge;
pub mod state_machine;
mod status;
pub mod tasks;
mod wrong_data;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use metastore_data_directory::health::Health;
use metastore_keyspace::Keyspace;
use metastore_proto::RequestError;
use metastore_proto::internal::MemberRecord;
use metastore_proto::internal::command::Request;
use metastore_raft_client::{APPLY_BACKLOG_ENTRIES_MAX, PendingRequests, Replication};
use metastore_telemetry::metrics::{METRICS, request_kind};
use tokio::time::Instant;

pub use self::archivers::LookupError;
pub use self::cluster::SharedMemberList;
pub use self::log_observer::LogObserver;
pub use self::slow_member::StorageStall;
pub use self::state_machine::{MemberListResult, StateMachine};

/// A feature gate, as reported in the metrics.
#[derive(Clone, Copy, Debug)]
pub struct Feature {
    /// The gate's name.
    pub name: &'static str,
    /// Whether the stage is ALPHA rather than BETA.
    pub is_alpha: bool,
    /// Whether the gate is enabled.
    pub is_enabled: bool,
}

/// Member options.
#[derive(Clone, Debug)]
pub struct MemberOptions {
    /// `--name`.
    pub name: String,
    /// `--advertise-client-urls`.
    pub client_urls: Vec<String>,
    /// The directory of the store, and then that of the Raft log (WAL) if it has its own.
    pub directories: Vec<PathBuf>,
    /// `--max-learners`.
    pub learners_max: usize,
    /// `--strict-reconfig-check`: reject membership changes that could cause quorum loss.
    pub strict_reconfig_check: bool,
    /// `--corrupt-check-time`. `None` disables the periodic check.
    pub corrupt_check_interval: Option<Duration>,
    /// `--compact-hash-check-time`. `None` if `CompactHashCheck` is disabled.
    pub compact_hash_check_interval: Option<Duration>,
    /// Whether to run the self-check, which detects a member whose data has diverged and rebuilds
    /// that member. Off if any of etcd's corruption checks is enabled.
    pub self_check_enabled: bool,
    /// `--enable-slow-leader-transfer`.
    pub slow_leader_transfer_enabled: bool,
    /// `--scrub-interval`. `None` disables scheduled scrubs (scans of the storage for corruption).
    pub scrub_interval: Option<Duration>,
    /// `--scrub-bytes-per-second`, or 0 for no limit.
    pub scrub_bytes_per_second: u64,
    /// The directories in which a repair quarantines files.
    pub quarantine_directories: Vec<PathBuf>,
    /// Whether background work may use OS threads. False in simulations, which must be
    /// deterministic.
    pub use_os_threads: bool,
    /// `--downgrade-check-time`. With `None`, a downgrade must be ended manually.
    pub downgrade_check_interval: Option<Duration>,
    /// `--bootstrap-defrag-threshold-megabytes`, in bytes. `None` disables defragmentation at
    /// startup.
    pub defragment_threshold_bytes: Option<u64>,
    /// `--watch-progress-notify-interval`.
    pub watch_progress_interval: Duration,
    /// `--compaction-batch-limit`.
    pub compaction_batch_revisions: usize,
    /// `--compaction-sleep-interval`.
    pub compaction_sleep_interval: Duration,
    /// The feature gates.
    pub features: Vec<Feature>,
}

/// A running member.
///
/// # Examples
/// ```no_run
/// # async fn example(member: &metastore_member::Member) -> Result<(), metastore_proto::RequestError> {
/// let (learner, _) = member.add_member(&["http://10.0.0.4:2380".to_owned()], true).await?;
/// // Once it has started and caught up:
/// member.promote_member(learner.id()).await?;
/// # Ok(()) }
/// ```
pub struct Member {
    /// The hosted keyspace.
    pub keyspace: Arc<Keyspace>,
    /// Submits proposals, linearizes reads and calls peers.
    pub replication: Arc<Replication>,
    /// The members, as of the last applied command.
    pub member_list: Arc<SharedMemberList>,
    /// The member's options.
    pub options: MemberOptions,
    /// The record of corruption and repairs.
    pub health: Arc<Health>,
    state_machine: Arc<StateMachine>,
    scrubs: scrub::ScrubState,
    source_scrub: parking_lot::Mutex<repair::SourceScrub>,
    /// Held while this member defragments its store.
    defragment_lock: tokio::sync::Mutex<()>,
    started: Instant,
    metric_samples: recent::MetricSamples,
    /// Becomes true once the member has caught up after startup and is serving clients.
    pub ready: tokio::sync::watch::Sender<bool>,
    /// Changes when the leader announces this member's removal. The removal may still fail.
    pub removal_announced: tokio::sync::watch::Sender<()>,
    /// Set while this member's storage is stalled, or would return wrong data. The member does not
    /// serve clients during that time.
    pub storage_stall: tokio::sync::watch::Sender<Option<StorageStall>>,
    /// The evidence, while the peers wait much longer for this member than for each other.
    peer_delay: parking_lot::Mutex<Option<String>>,
    /// The problem, while this member's store would return wrong data and another voter's would not.
    wrong_data: parking_lot::Mutex<Option<String>>,
    /// Changes when the snapshot downloads must end, because the old data that they hold on to is
    /// filling the disk. Each download holds a receiver for as long as it reads the store.
    pub end_downloads: tokio::sync::watch::Sender<()>,
    /// The connected history archivers.
    pub archivers: archivers::Archivers,
}

/// Part of the fatal error of a member that must be upgraded. The error passes through Raft as
/// text.
pub const NEWER_COMMAND: &str = "a newer version wrote this command";

/// Tells the administrator how to recover when a member cannot apply a committed entry. The error
/// passes through Raft as text.
pub const CANNOT_APPLY_ADVICE: &str = "If the other members are running, replace this member. If \
    all members fail at this entry, keep their data directories, run `metastoreutl recover` on \
    all of them, and restore the snapshot that it writes";

/// Why this member cannot accept a command.
#[derive(Debug, thiserror::Error)]
enum CommandError {
    #[error("the command is damaged ({0}). {CANNOT_APPLY_ADVICE}")]
    Damaged(prost::DecodeError),
    #[error(
        "{NEWER_COMMAND}, with fields that version {} does not support: start this member with the \
         version of its leader",
        metastore_proto::version::METASTORE_VERSION
    )]
    UnknownFields,
}

impl Member {
    /// Assembles a member from its running parts.
    pub fn new(
        keyspace: Arc<Keyspace>,
        state_machine: Arc<StateMachine>,
        options: MemberOptions,
    ) -> Self {
        Self {
            replication: Arc::clone(keyspace.replication()),
            keyspace,
            member_list: Arc::clone(&state_machine.member_list),
            health: Arc::clone(state_machine.engines().health()),
            state_machine,
            scrubs: scrub::ScrubState::default(),
            source_scrub: parking_lot::Mutex::default(),
            options,
            defragment_lock: tokio::sync::Mutex::default(),
            started: Instant::now(),
            metric_samples: recent::MetricSamples::default(),
            ready: tokio::sync::watch::Sender::default(),
            removal_announced: tokio::sync::watch::Sender::default(),
            storage_stall: tokio::sync::watch::Sender::default(),
            peer_delay: parking_lot::Mutex::default(),
            wrong_data: parking_lot::Mutex::default(),
            end_downloads: tokio::sync::watch::Sender::default(),
            archivers: archivers::Archivers::default(),
        }
    }

    /// Whether this member is a learner.
    pub fn is_learner(&self) -> bool {
        self.member_list.is_learner(self.replication.member_id)
    }

    /// Whether this member was added as a voter, but is still a Raft learner. It must not report
    /// ready, because users would then consider it safe to stop another member.
    pub fn is_pending_voter(&self) -> bool {
        !self.is_learner()
            && !self
                .replication
                .consensus
                .voters()
                .contains(&self.replication.member_id)
    }

    /// The applied index, as reported by Status. Unlike a `LogIndex`, it counts from 1, and 0 means
    /// none.
    pub fn applied_index(&self) -> u64 {
        self.state_machine.applied_index()
    }

    fn pending_requests(&self) -> &PendingRequests<MemberListResult> {
        &self.state_machine.pending_requests
    }

    /// Proposes a cluster request, waits until it is applied, and returns the member list.
    ///
    /// # Errors
    /// The error from applying the request, `RequestTooManyRequests`, or a timeout, after which the
    /// outcome is unknown.
    pub async fn propose(&self, request: Request) -> Result<Vec<MemberRecord>, RequestError> {
        self.replication.check_backlog(APPLY_BACKLOG_ENTRIES_MAX)?;
        let kind = request_kind(&request);
        let started = Instant::now();
        let pending = self.pending_requests().register();
        let result = match self.replication.encode(request, &pending, "", 0) {
            Ok(command) => self.replication.submit(command, pending, started).await,
            Err(error) => Err(error.into()),
        };
        METRICS
            .request_duration
            .observe(kind, result.is_ok(), started.elapsed().as_secs_f64());
        Ok(result??)
    }
}
