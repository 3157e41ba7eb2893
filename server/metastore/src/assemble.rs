//! Builds a member's components from its configuration. The cluster simulation uses the same
//! functions.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use metastore_consensus::{Consensus, ConsensusOptions, StorageHealth};
use metastore_data_directory::engines::{EngineDirectory, EngineKind};
use metastore_data_directory::health::Health;
use metastore_data_directory::identity::Identity;
use metastore_data_directory::layout;
use metastore_data_directory::log_limits::LogLimits;
use metastore_data_directory::repair::Storage;
use metastore_keyspace::auto_compaction::AutoCompaction;
use metastore_keyspace::{Keyspace, KeyspaceOptions, State, StateOptions};
use metastore_member::peers::Peers;
use metastore_member::{Feature, LogObserver, Member, MemberOptions, StateMachine};
use metastore_options::{self as options, Config, Engine, FEATURE_GATES};
use metastore_proto::LogIndex;
use metastore_proto::internal::{Bootstrap, MemberRecord};
use metastore_raft_client::{PendingRequests, Replication, ReplicationOptions};
use metastore_raft_log::{LogIdentity, LogOptions, RaftLog, RealDisk};
use metastore_store::EngineError;
use metastore_tokens::TokenProvider;
use metastore_watch::HubOptions;
use tokio::sync::watch;

use crate::memory_budget::MemoryBudget;

/// The allowance for gRPC overhead on top of `--max-request-bytes`; etcd's `grpcOverheadBytes`.
const GRPC_OVERHEAD_BYTES: usize = 512 * 1024;
const MEBIBYTE: u64 = 1 << 20;
/// Minimum log bytes between snapshots, unless `--snapshot-count` is set. The memory engine replays
/// this much in under a second at startup.
const SNAPSHOT_LOG_BYTES: u64 = 32 << 20;
/// Log bytes between Raft snapshots with RocksDB, which flushes on its own and only replays
/// unflushed entries. A snapshot forces a flush and only serves to truncate the log, so snapshots
/// are rare.
const ROCKSDB_SNAPSHOT_LOG_BYTES: u64 = 128 << 20;

/// The largest message that a client may send.
pub fn receive_bytes_max(config: &Config) -> usize {
    config.max_request_bytes + GRPC_OVERHEAD_BYTES
}

/// The engine kind, as recorded in the data directory.
pub fn engine_kind(config: &Config) -> EngineKind {
    match config.engine {
        Engine::RocksDb => EngineKind::RocksDb,
        Engine::Memory => EngineKind::Memory,
    }
}

/// The minimum lease TTL, in seconds.
pub fn lease_ttl_min(config: &Config) -> i64 {
    metastore_lease::minimum_ttl_seconds(config.heartbeat_interval, config.election_timeout)
}

/// Builds the Raft options.
pub fn consensus_options(
    config: &Config,
    identity: &Identity,
    health: &Arc<Health>,
) -> ConsensusOptions {
    let mut options = ConsensusOptions::new(identity.cluster_id, identity.member_id);
    options.health = Some(Arc::clone(health) as _);
    options.heartbeat_interval = config.heartbeat_interval;
    options.election_timeout = config.election_timeout;
    options.pre_vote = config.pre_vote;
    let peer_urls = &config.initial_advertise_peer_urls;
    options.advertises_only_tls = peer_urls.iter().all(|url| url.scheme.is_secure());

    let memory = MemoryBudget::from_option(config.memory_budget_bytes);
    // The limit must fit the largest request, or that request alone would look like a backlog on
    // the log disk.
    options.in_flight_bytes_max = memory
        .proposal_bytes
        .max(receive_bytes_max(config))
        .min(options.in_flight_bytes_max);

    if let Some(entries) = config.snapshot_count {
        options.snapshot_entries = entries;
    }
    if let Some(entries) = config.snapshot_catchup_entries {
        options.snapshot_catchup_entries = entries;
    }
    options.snapshot_log_bytes = match config.engine {
        _ if config.snapshot_count.is_some() => 0,
        Engine::Memory => SNAPSHOT_LOG_BYTES,
        Engine::RocksDb => ROCKSDB_SNAPSHOT_LOG_BYTES,
    };

    options.log_bytes_max = LogLimits::for_directory(&log_directory(config)).log_bytes_max;
    options
}

/// The initial members of a new cluster, or `None` if this member is not bootstrapping one.
pub fn bootstrap_command(identity: &Identity) -> Option<Bootstrap> {
    identity.should_bootstrap.then(|| Bootstrap {
        cluster_id: identity.cluster_id,
        members: identity
            .seeds
            .iter()
            .map(|seed| MemberRecord {
                id: seed.id.0,
                // A member with a name counts as started, so each member sets its own name through
                // Raft later.
                name: String::new(),
                peer_urls: seed.peer_urls.clone(),
                client_urls: Vec::new(),
                is_learner: false,
            })
            .collect(),
    })
}

/// Opens the member's storage health record.
///
/// # Errors
/// An I/O error if the record and its copy are both corrupt or unreadable. Treat it as fatal.
pub fn open_health(config: &Config, identity: &Identity) -> io::Result<Arc<Health>> {
    let others = identity
        .seeds
        .iter()
        .filter(|seed| seed.id != identity.member_id);
    Health::open(&config.member_dir(), others.cloned().collect()).map(Arc::new)
}

/// The member's storage, with the log on the real disk.
pub fn storage(config: &Config, identity: &Identity, health: &Arc<Health>) -> Storage {
    Storage {
        health: Arc::clone(health),
        member_directory: config.member_dir(),
        disk: Arc::new(RealDisk),
        log_directory: log_directory(config),
        log_identity: LogIdentity {
            cluster_id: identity.cluster_id,
            member_id: identity.member_id,
        },
        log_options: LogOptions {
            segment_bytes: LogLimits::for_directory(&log_directory(config)).segment_bytes,
            observer: Some(Arc::new(LogObserver)),
            ..LogOptions::default()
        },
        open_log: RaftLog::open,
        has_dedicated_wal_dir: config.wal_dir.is_some(),
        log_exists: identity.log_exists,
        force_new_cluster: config.force_new_cluster,
    }
}

/// Resolves the addresses of peers. A repair empties the member list, so the addresses in the
/// health record and the identity's seed members serve as fallbacks.
pub fn peers(identity: &Identity, health: &Health, state_machine: &StateMachine) -> Arc<Peers> {
    let known = [health.peers(), identity.seeds.clone()].concat();
    Arc::new(Peers::new(Arc::clone(&state_machine.member_list), known))
}

/// The Raft log (WAL) directory.
pub fn log_directory(config: &Config) -> PathBuf {
    layout::log_directory(&config.member_dir(), config.wal_dir.as_deref())
}

/// Opens the storage engine's directory within the data directory.
///
/// # Errors
/// An [`EngineError`] if the directory cannot be created. Treat it as fatal.
pub fn open_engines(config: &Config, health: &Arc<Health>) -> Result<EngineDirectory, EngineError> {
    let engines = EngineDirectory::new(engine_kind(config), &config.member_dir())?;
    let memory = MemoryBudget::from_option(config.memory_budget_bytes);
    Ok(engines
        .with_health(Arc::clone(health))
        .with_memory_bytes(memory.engine_bytes))
}

/// Whether the member must write the cluster's initial membership to its log.
pub fn should_bootstrap(identity: &Identity, log: &RaftLog, health: &Health) -> bool {
    identity.should_bootstrap && log.state().last.is_none() && health.recovery().is_none()
}

/// Opens the state machine. `last_index` is the end of the Raft log. Request ids start at
/// `first_request_id`.
///
/// # Errors
/// An [`EngineError`] if the engine is unreadable. Treat it as fatal. Corruption is recorded for
/// repair at restart.
pub fn state_machine(
    config: &Config,
    identity: &Identity,
    engines: EngineDirectory,
    tokens: TokenProvider,
    last_index: Option<LogIndex>,
    first_request_id: u64,
) -> Result<Arc<StateMachine>, EngineError> {
    let memory = MemoryBudget::from_option(config.memory_budget_bytes);
    let options = StateOptions {
        watches: HubOptions {
            fragment_bytes: receive_bytes_max(config),
            progress_interval: config.watch_progress_notify_interval,
            recent_bytes_max: memory.recent_event_bytes,
            inbox_bytes_max: memory.watch_inbox_bytes,
            unsent_bytes_max: memory.unsent_bytes_max(),
            ..HubOptions::default()
        },
        metadata_cache_bytes: memory.metadata_cache_bytes,
        deletion_bytes_max: memory.deletion_bytes,
        quota_bytes: config.quota_backend_bytes,
        warning_apply_duration: config.warning_apply_duration,
        election_timeout: config.election_timeout,
        lease_checkpoints: config.feature_gates.is_enabled("LeaseCheckpoint"),
        bcrypt_cost: config.bcrypt_cost,
    };

    let health = Arc::clone(engines.health());
    let open = || {
        let state = State::open(
            engines.open()?,
            tokens,
            last_index,
            PendingRequests::new(first_request_id),
            options,
        )?;
        StateMachine::open(
            identity.member_id,
            engines,
            Arc::new(state),
            PendingRequests::new(first_request_id),
        )
    };
    open()
        .map(Arc::new)
        .inspect_err(|error| health.report_if_corruption(error))
}

/// Builds the member around a running Raft node. `stopping` becomes true at shutdown.
pub fn member(
    config: &Config,
    identity: &Identity,
    state_machine: Arc<StateMachine>,
    consensus: Consensus,
    stopping: watch::Receiver<bool>,
) -> Arc<Member> {
    let gates = &config.feature_gates;
    let use_os_threads = !consensus.is_simulated();
    let replication = Replication::new(
        identity.member_id,
        consensus,
        ReplicationOptions {
            election_timeout: config.election_timeout,
            request_bytes_max: config.max_request_bytes,
            copied_bytes_max: MemoryBudget::from_option(config.memory_budget_bytes)
                .copied_bytes_max(),
        },
        stopping,
    );

    let keyspace = Keyspace::new(
        identity.cluster_id,
        Arc::clone(state_machine.keyspace()),
        Arc::new(replication),
        KeyspaceOptions {
            lease_ttl_min: lease_ttl_min(config),
            fast_keep_alive: gates.is_enabled("FastLeaseKeepAlive"),
            prioritize_revokes: gates.is_enabled("PriorityRequest"),
            txn_operations_max: config.max_txn_ops,
            request_bytes_max: config.max_request_bytes,
            warning_apply_duration: config.warning_apply_duration,
            auto_compaction: match config.auto_compaction {
                options::AutoCompaction::Off => AutoCompaction::Off,
                options::AutoCompaction::Periodic(period) => AutoCompaction::Periodic(period),
                options::AutoCompaction::Revision(count) => AutoCompaction::Revision(count),
            },
        },
    );
    let if_enabled = |gate: &str, interval: Duration| gates.is_enabled(gate).then_some(interval);
    let threshold = config.bootstrap_defrag_threshold_megabytes;
    let options = MemberOptions {
        name: config.name.clone(),
        client_urls: config
            .advertise_client_urls
            .iter()
            .map(ToString::to_string)
            .collect(),
        directories: std::iter::once(&config.data_dir)
            .chain(&config.wal_dir)
            .cloned()
            .collect(),
        learners_max: config.max_learners,
        strict_reconfig_check: config.strict_reconfig_check,
        corrupt_check_interval: config.corrupt_check_time,
        compact_hash_check_interval: if_enabled("CompactHashCheck", config.compact_hash_check_time),
        self_check_enabled: config.corrupt_check_time.is_none()
            && !gates.is_enabled("CompactHashCheck"),
        slow_leader_transfer_enabled: config.enable_slow_leader_transfer,
        scrub_interval: config.scrub_interval,
        scrub_bytes_per_second: config.scrub_bytes_per_second,
        quarantine_directories: vec![config.member_dir(), log_directory(config)],
        use_os_threads,
        downgrade_check_interval: config.downgrade_check_time,
        defragment_threshold_bytes: (threshold > 0).then(|| threshold.saturating_mul(MEBIBYTE)),
        watch_progress_interval: config.watch_progress_notify_interval,
        compaction_batch_revisions: config.compaction_batch_limit,
        compaction_sleep_interval: config.compaction_sleep_interval,
        features: [("AllAlpha", true), ("AllBeta", false)]
            .into_iter()
            .chain(FEATURE_GATES.iter().map(|gate| (gate.name, gate.is_alpha)))
            .map(|(name, is_alpha)| Feature {
                name,
                is_alpha,
                is_enabled: gates.is_enabled(name),
            })
            .collect(),
    };

    Arc::new(Member::new(Arc::new(keyspace), state_machine, options))
}
