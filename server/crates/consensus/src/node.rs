//! Wires up a Raft node and runs its timers, all on one runtime.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use metastore_proto::{LogIndex, MemberId};
use openraft::async_runtime::watch::WatchReceiver;
use openraft::type_config::alias::InstantOf;
use openraft::{Config, SnapshotPolicy, StepDownPolicy};
use openraft_rt::AsyncRuntime;
use rand::RngExt;
use tokio::runtime::Handle;
use tokio::sync::{Mutex, Notify, mpsc, watch};
use tokio::time::Instant;

use crate::apply::{AppliedWatermark, FatalReporter, RaftNode, StateMachineAdapter};
use crate::catch_up_limit::CATCH_UP_LOG_BYTES_FACTOR;
use crate::commit_stall::{CommitStallDetector, step_down};
use crate::counters::Counters;
use crate::entry_log::EntryLog;
use crate::error::StartError;
use crate::force::{fast_forward_log, last_stored};
use crate::group_commit::{self, Proposal};
use crate::invariants::Invariants;
use crate::leadership::{ContactTracker, Leadership, Role, lease_duration};
use crate::log_adapter::LogAdapter;
use crate::options::ConsensusOptions;
use crate::peers::{PeerHandler, PeerResolver};
use crate::raft_types::{RaftVote, TypeConfig};
use crate::read_index::{ReadIndexRounds, Waiter};
use crate::read_index_round::{self, RoundContext};
use crate::recovery::{RecoveryGate, StorageHealth};
use crate::runtime::{Runtime, seed_this_thread};
use crate::state_machine::StateMachine;
use crate::status::ConsensusStatus;
use crate::transport::confirmation::confirm_recovery;
use crate::transport::control::{ControlService, method};
use crate::transport::dialer::{Dialer, Identity, Timeouts};
use crate::transport::leader_loss::LeaderLossDetector;
use crate::transport::network::NetworkFactory;
use crate::transport::server::PeerServer;
use crate::transport::snapshot::SnapshotService;
use crate::transport::standby::maintain_connections;
use crate::transport::{Connector, Listener, Peers};

/// Minimum timeout for a peer connection that makes no progress. Allows for one fsync on a slow
/// disk.
const PROGRESS_TIMEOUT_MIN: Duration = Duration::from_millis(500);
/// The election backoff stops growing after this many consecutive failed elections.
const FAILED_ELECTIONS_MAX: u64 = 4;
/// Entries purged at a time, to avoid writing a purge record per entry.
const PURGE_BATCH_MAX: u64 = 1000;
/// Effectively infinite: followers get a snapshot only if the entries they need were purged.
const LAG_THRESHOLD: u64 = 1 << 40;
/// Maximum entries per append message. The log reader limits the bytes.
const APPEND_ENTRIES_MAX: u64 = 1024;
/// openraft's snapshot timeout, as a last resort. The transport detects stalled transfers.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(24 * 60 * 60);

/// Everything needed to start a node, except the runtime.
pub(crate) struct NodeDependencies {
    pub(crate) options: ConsensusOptions,
    pub(crate) log: Arc<dyn EntryLog>,
    pub(crate) state_machine: Arc<dyn StateMachine>,
    pub(crate) resolver: Arc<dyn PeerResolver>,
    pub(crate) handler: Arc<dyn PeerHandler>,
    pub(crate) connector: Arc<dyn Connector>,
    /// Whether to spawn an apply thread. Simulations do not.
    pub(crate) apply_thread: bool,
}

/// The parts of a running node that [`crate::Consensus`] uses.
pub(crate) struct Node {
    pub(crate) raft: RaftNode,
    pub(crate) leadership: Arc<Leadership>,
    pub(crate) applied: Arc<AppliedWatermark>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) rounds: ReadIndexRounds,
    pub(crate) proposals: mpsc::Sender<Proposal>,
    pub(crate) counters: Arc<Counters>,
    pub(crate) fatal: Arc<FatalReporter>,
    pub(crate) status: watch::Receiver<ConsensusStatus>,
    pub(crate) log: Arc<dyn EntryLog>,
    pub(crate) recovery: Arc<RecoveryGate>,
    pub(crate) apply_thread: Option<JoinHandle<()>>,
}

/// What a node's tasks need besides the [`Node`] itself.
struct TaskInputs {
    dialer: Arc<Dialer>,
    invariants: Arc<Invariants>,
    state_machine: Arc<dyn StateMachine>,
    contact: Arc<ContactTracker>,
    waiters: mpsc::Receiver<Waiter>,
    queue: mpsc::Receiver<Proposal>,
    building_snapshot: Arc<AtomicBool>,
    single_member: Arc<AtomicBool>,
    status_sender: watch::Sender<ConsensusStatus>,
}

/// Maps etcd's heartbeat interval and election timeout (E) to openraft's configuration.
///
/// A voter must sync its vote and respond within `election_timeout_min`. We use 6/5 E, because with
/// a shorter timeout elections would fail on slow disks and high-latency links (etcd allows E to
/// 2E). The leader lease is `election_timeout_max` = 5/4 E. openraft's timers are disabled in
/// favour of [`PeriodicWork::send_heartbeat`] and [`run_election_timer`].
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
        // Handled by `PeriodicWork::check_quorum`.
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
        api_batch_linger_ms: Some(0),
        ..Config::default()
    };

    config
        .validate()
        .map_err(|error| StartError::Options(error.to_string()))
}

/// The election timer. Campaigns after 5/4 E to 7/4 E without a leader (etcd: E to 2E). E is the
/// configured election timeout. The first timeout after startup is shorter, unless a leader makes
/// contact.
///
/// An election takes two round trips and two syncs. Several leaderless terms suggest that elections
/// need more time, so each such term adds a backoff of 1/2 E to E. The backoff is random because
/// candidates that start within one message delay of each other split the vote.
async fn run_election_timer(
    election_timeout: Duration,
    pre_vote: bool,
    raft: RaftNode,
    leadership: Arc<Leadership>,
    contact: Arc<ContactTracker>,
    recovery: Arc<RecoveryGate>,
) {
    let election = millis(election_timeout);
    let mut random = Runtime::thread_rng();
    let mut base = election / 4;
    // When this member last led or campaigned.
    let mut active_at = Instant::now();
    let mut term_with_leader = leadership.role().term;

    loop {
        let jitter = random.random_range(0..=election / 2);
        loop {
            let role = leadership.role();
            if role.is_leader {
                active_at = Instant::now();
            }
            if role.leader.is_some() {
                term_with_leader = role.term;
            }

            // During the leader's lease, a pre-vote would be rejected and only restart this timer.
            if role.is_leader || contact.since_leader_contact().is_some() {
                base = millis(lease_duration(election_timeout));
            }

            let failures = role
                .term
                .saturating_sub(term_with_leader + 1)
                .min(FAILED_ELECTIONS_MAX);
            let timeout = Duration::from_millis(base + jitter + failures * (election / 2 + jitter));
            let contact_ages = contact
                .since_leader_contact()
                .into_iter()
                .chain(contact.since_vote());
            let idle = contact_ages.fold(active_at.elapsed(), Duration::min);
            let remaining = timeout.saturating_sub(idle);
            if remaining.is_zero() {
                break;
            }
            tokio::time::sleep(remaining).await;
        }

        // Pre-vote avoids bumping the term while other members can still reach the leader.
        if recovery.can_campaign() && raft.trigger().elect(pre_vote).await.is_err() {
            return;
        }
        active_at = Instant::now();
        base = millis(lease_duration(election_timeout));
    }
}

fn millis(duration: Duration) -> u64 {
    duration.as_millis().min(u128::from(u64::MAX)) as u64
}

impl Node {
    /// Starts everything on the current runtime.
    pub(crate) async fn start(
        dependencies: NodeDependencies,
        listeners: Vec<Box<dyn Listener>>,
    ) -> Result<Self, StartError> {
        let NodeDependencies {
            options,
            log,
            state_machine,
            resolver,
            handler,
            connector,
            apply_thread,
        } = dependencies;
        let config = Arc::new(raft_config(&options)?);
        let health = prepare_storage(&options, &*log, &*state_machine)?;

        if let Some(seed) = options.random_seed {
            seed_this_thread(seed);
        }

        let counters = Arc::new(Counters::default());
        let applied = Arc::new(AppliedWatermark::default());
        let fatal = Arc::new(FatalReporter::new(handler.clone()));
        let invariants = Invariants::new(log, state_machine, fatal.clone(), health.clone())
            .map(Arc::new)
            .map_err(|error| StartError::Storage(error.to_string()))?;
        let log: Arc<dyn EntryLog> = invariants.clone();
        let state_machine: Arc<dyn StateMachine> = invariants.clone();
        let recovery = Arc::new(RecoveryGate::new(
            health.clone(),
            log.clone(),
            fatal.clone(),
            options.election_timeout,
        ));

        let dialer = new_dialer(&options, health, resolver, handler, connector, &counters);
        let peers = Arc::new(Peers::new(dialer.clone(), Handle::current()));

        let (adapter, apply_thread) = start_state_machine_adapter(
            state_machine.clone(),
            log.clone(),
            applied.clone(),
            fatal.clone(),
            counters.clone(),
            apply_thread,
        )?;
        let building_snapshot = adapter.building_snapshot();
        let single_member = adapter.single_member();
        let network = NetworkFactory {
            peers: peers.clone(),
        };
        let log_adapter = LogAdapter::new(log.clone(), counters.clone());
        let raft = RaftNode::new(options.member_id.0, config, network, log_adapter, adapter)
            .await
            .map_err(|error| StartError::Storage(error.to_string()))?;

        let contact = Arc::new(ContactTracker::default());
        let leadership = Arc::new(Leadership::new(
            options.member_id.0,
            options.election_timeout,
            raft.server_metrics(),
            raft.data_metrics(),
            contact.clone(),
            applied.clone(),
        ));
        let (rounds, waiters) = ReadIndexRounds::new();
        let (proposals, queue) = mpsc::channel(group_commit::QUEUED_PROPOSALS_MAX);
        let (status_sender, status) = watch::channel(leadership.status());
        let node = Self {
            raft,
            leadership,
            applied,
            peers,
            rounds,
            proposals,
            counters,
            fatal,
            status,
            log,
            recovery,
            apply_thread,
        };

        let inputs = TaskInputs {
            dialer,
            invariants,
            state_machine,
            contact,
            waiters,
            queue,
            building_snapshot,
            single_member,
            status_sender,
        };
        node.spawn_tasks(options, listeners, inputs);
        Ok(node)
    }

    fn spawn_tasks(
        &self,
        options: ConsensusOptions,
        listeners: Vec<Box<dyn Listener>>,
        inputs: TaskInputs,
    ) {
        let TaskInputs {
            dialer,
            invariants,
            state_machine,
            contact,
            waiters,
            queue,
            building_snapshot,
            single_member,
            status_sender,
        } = inputs;

        let context = Arc::new(self.round_context(&options, invariants.clone()));
        self.fatal.spawn(
            "the read index task",
            read_index_round::run(context, waiters),
        );
        self.spawn_group_commit(queue);

        let server = Arc::new(self.peer_server(&options, dialer, invariants, contact.clone()));
        for listener in listeners {
            self.fatal
                .spawn("the peer listener", server.clone().accept(listener));
        }
        let standby = maintain_connections(server, self.leadership.clone());
        self.fatal.spawn("the standby connections", standby);

        self.spawn_election_timer(&options, contact.clone());
        let periodic_work = PeriodicWork {
            options,
            raft: self.raft.clone(),
            leadership: self.leadership.clone(),
            contact,
            applied: self.applied.clone(),
            peers: self.peers.clone(),
            counters: self.counters.clone(),
            fatal: self.fatal.clone(),
            recovery: self.recovery.clone(),
            building_snapshot,
            single_member,
            log: self.log.clone(),
            applied_bytes_at_last_snapshot: AtomicU64::new(0),
            state_machine,
            status_sender,
            last_leader: None,
            last_ping: Instant::now(),
            quorum_acked_at: (None, None),
            unacked_heartbeats: 0,
            stall_detector: CommitStallDetector::default(),
        };
        self.fatal.spawn("the heartbeat timer", periodic_work.run());
    }

    fn round_context(
        &self,
        options: &ConsensusOptions,
        invariants: Arc<Invariants>,
    ) -> RoundContext {
        RoundContext {
            member: options.member_id.0,
            raft: self.raft.clone(),
            leadership: self.leadership.clone(),
            peers: self.peers.clone(),
            invariants,
            counters: self.counters.clone(),
            timeout: options.election_timeout,
        }
    }

    fn spawn_group_commit(&self, queue: mpsc::Receiver<Proposal>) {
        let task = group_commit::run(
            queue,
            self.raft.clone(),
            self.log.clone(),
            self.applied.clone(),
            self.counters.clone(),
        );
        self.fatal.spawn("the group commit task", task);
    }

    fn peer_server(
        &self,
        options: &ConsensusOptions,
        dialer: Arc<Dialer>,
        invariants: Arc<Invariants>,
        contact: Arc<ContactTracker>,
    ) -> PeerServer {
        let state_machine: Arc<dyn StateMachine> = invariants.clone();
        PeerServer {
            leader_loss: LeaderLossDetector {
                member: options.member_id.0,
                raft: self.raft.clone(),
                leadership: self.leadership.clone(),
                dialer: dialer.clone(),
                probe_timeout: options.election_timeout,
                connections: parking_lot::Mutex::default(),
                last_loss: parking_lot::Mutex::default(),
                peers: self.peers.clone(),
                recovery: self.recovery.clone(),
            },
            recovery: self.recovery.clone(),
            dialer,
            invariants,
            raft: self.raft.clone(),
            contact: contact.clone(),
            control: Arc::new(ControlService {
                member: options.member_id.0,
                counters: self.counters.clone(),
                raft: self.raft.clone(),
                leadership: self.leadership.clone(),
                contact,
                rounds: self.rounds.clone(),
                recovery: self.recovery.clone(),
            }),
            snapshots: SnapshotService {
                raft: self.raft.clone(),
                state_machine,
                recovery: self.recovery.clone(),
                counters: self.counters.clone(),
                receive_lock: Mutex::new(()),
                next_transfer: Notify::new(),
            },
        }
    }

    fn spawn_election_timer(&self, options: &ConsensusOptions, contact: Arc<ContactTracker>) {
        let timer = run_election_timer(
            options.election_timeout,
            options.pre_vote,
            self.raft.clone(),
            self.leadership.clone(),
            contact,
            self.recovery.clone(),
        );
        self.fatal.spawn("the election timer", timer);
    }
}

/// Returns the adapter, and its apply thread if `apply_thread` asks for one.
fn start_state_machine_adapter(
    state_machine: Arc<dyn StateMachine>,
    log: Arc<dyn EntryLog>,
    applied: Arc<AppliedWatermark>,
    fatal: Arc<FatalReporter>,
    counters: Arc<Counters>,
    apply_thread: bool,
) -> std::io::Result<(StateMachineAdapter, Option<JoinHandle<()>>)> {
    if apply_thread {
        let (adapter, thread) =
            StateMachineAdapter::with_thread(state_machine, log, applied, fatal, counters)?;
        Ok((adapter, Some(thread)))
    } else {
        let adapter = StateMachineAdapter::inline(state_machine, log, applied, fatal, counters);
        Ok((adapter, None))
    }
}

/// Checks that no entries are missing between the store and the log, and fast-forwards a log that
/// is behind it. Returns the record of the storage's health.
fn prepare_storage(
    options: &ConsensusOptions,
    log: &dyn EntryLog,
    state_machine: &dyn StateMachine,
) -> Result<Arc<dyn StorageHealth>, StartError> {
    let health = options
        .health
        .clone()
        .unwrap_or_else(|| Arc::new(parking_lot::Mutex::new(None)));
    check_for_gap(state_machine, log, &*health)?;
    fast_forward_log(log, state_machine, options.member_id)
        .map_err(|error| StartError::Storage(error.to_string()))?;
    Ok(health)
}

/// Fails if entries are missing between the store's last entry and the log's first. Without this
/// check, the member would start and never apply the missing entries.
fn check_for_gap(
    state_machine: &dyn StateMachine,
    log: &dyn EntryLog,
    health: &dyn StorageHealth,
) -> Result<(), StartError> {
    let stored = last_stored(state_machine);
    let stored = stored.map_or(0, |last| last.index.0 + 1);
    let purged = log.state().purged.map_or(0, |last| last.index.0 + 1);
    if stored >= purged {
        return Ok(());
    }
    let reason = format!(
        "store files are missing: the store ends at entry {stored}, and the log begins after entry {purged}"
    );
    health.report_corrupt_store(&reason);
    Err(StartError::Storage(reason))
}

fn new_dialer(
    options: &ConsensusOptions,
    health: Arc<dyn StorageHealth>,
    resolver: Arc<dyn PeerResolver>,
    handler: Arc<dyn PeerHandler>,
    connector: Arc<dyn Connector>,
    counters: &Arc<Counters>,
) -> Arc<Dialer> {
    Arc::new(Dialer {
        health,
        identity: Identity {
            cluster_id: options.cluster_id,
            member_id: options.member_id.0,
        },
        resolver,
        handler,
        connector,
        counters: counters.clone(),
        timeouts: timeouts(options),
        append_bytes_max: options.in_flight_bytes_max,
        advertises_only_tls: options.advertises_only_tls,
        standby: parking_lot::Mutex::default(),
        reverse: parking_lot::Mutex::default(),
    })
}

fn timeouts(options: &ConsensusOptions) -> Timeouts {
    let progress = PROGRESS_TIMEOUT_MIN.max(options.election_timeout / 2);
    Timeouts {
        connect: 4 * progress.max(options.election_timeout),
        progress,
        round_trip_max: options.election_timeout,
        transfer: progress + options.election_timeout,
    }
}

/// Periodic work: sends heartbeats, publishes the status, triggers snapshots, and detects that
/// openraft's core task has exited or that this member was removed.
struct PeriodicWork {
    options: ConsensusOptions,
    raft: RaftNode,
    leadership: Arc<Leadership>,
    contact: Arc<ContactTracker>,
    applied: Arc<AppliedWatermark>,
    peers: Arc<Peers>,
    counters: Arc<Counters>,
    fatal: Arc<FatalReporter>,
    recovery: Arc<RecoveryGate>,
    building_snapshot: Arc<AtomicBool>,
    /// See [`StateMachineAdapter::single_member`].
    single_member: Arc<AtomicBool>,
    log: Arc<dyn EntryLog>,
    /// [`AppliedWatermark::payload_bytes`] when the last snapshot was triggered.
    applied_bytes_at_last_snapshot: AtomicU64,
    state_machine: Arc<dyn StateMachine>,
    status_sender: watch::Sender<ConsensusStatus>,
    last_leader: Option<MemberId>,
    last_ping: Instant,
    /// See [`Leadership::quorum_acked_at`].
    quorum_acked_at: (Option<InstantOf<TypeConfig>>, Option<Instant>),
    /// Heartbeats sent since the last quorum acknowledgement.
    unacked_heartbeats: u64,
    stall_detector: CommitStallDetector,
}

impl PeriodicWork {
    async fn run(mut self) {
        let mut changes = self.raft.server_metrics();
        let mut interval = tokio::time::interval(self.options.heartbeat_interval);
        interval.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut last_state = None;
        loop {
            // A follower has a leader once it has accepted a message from it, which can be after
            // openraft's metrics have changed. Publish that at once: until then, clients that
            // require a leader are rejected, and requests for the leader wait.
            let is_leaderless = self.status_sender.borrow().leader.is_none();
            let (exited, is_tick) = tokio::select! {
                changed = changes.changed() => (changed.is_err(), false),
                () = self.contact.wait_for_contact(), if is_leaderless => (false, false),
                due = interval.tick() => {
                    self.count_late_heartbeat(due);
                    (false, true)
                }
            };

            // A follower's metrics also change with every append, which needs no work here.
            let state = Some((
                self.leadership.role(),
                *self.leadership.membership().log_id(),
            ));
            let has_changed = std::mem::replace(&mut last_state, state) != state;
            let has_found_leader = is_leaderless && self.leadership.leader().is_some();
            if !(has_changed || has_found_leader || is_tick || exited) {
                continue;
            }

            self.leadership.tick();
            self.set_single_member_mode(self.leadership.role().sole_voter && !self.has_peers());
            if is_tick {
                self.send_heartbeat().await;
                self.step_down_if_stalled().await;
            }
            self.log.write_commit_hints();
            let status = self.leadership.status();
            self.record_leader_change(&status);
            self.status_sender.send_if_modified(|published| {
                let changed = *published != status;
                if changed {
                    *published = status;
                }
                changed
            });
            if exited {
                self.report_exit();
                return;
            }
            self.trigger_snapshot().await;
            self.enforce_log_limit().await;
            self.ping_if_isolated();
            self.recovery.finish_if_caught_up();
            self.confirm_recoveries();
        }
    }

    fn confirm_recoveries(&self) {
        let Role {
            is_leader, term, ..
        } = self.leadership.role();

        // Take the requests in any case, so that they are discarded if this member is not the
        // leader.
        let recovering_peers = self.peers.take_recovering();
        if !is_leader {
            return;
        }

        let vote = RaftVote::new_committed(term, self.options.member_id.0);
        for recovering in recovering_peers {
            let raft = self.raft.clone();
            let peers = self.peers.clone();
            let timeout = self.options.election_timeout;
            tokio::spawn(confirm_recovery(raft, peers, vote, recovering, timeout));
        }
    }

    /// Counts late heartbeats, which indicate that the Raft thread is overloaded.
    fn count_late_heartbeat(&self, due: Instant) {
        let role = self.leadership.role();
        let late = due.elapsed() > self.options.heartbeat_interval;
        if late && role.is_leader && !role.sole_voter {
            self.counters
                .late_heartbeats
                .fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Whether the cluster has other members, including learners.
    fn has_peers(&self) -> bool {
        self.leadership.membership().nodes().count() > 1
    }

    /// A single-member cluster has no heartbeats to send, so the Raft thread syncs and applies
    /// inline. A write then takes two context switches instead of five.
    fn set_single_member_mode(&self, single_member: bool) {
        if self.single_member.swap(single_member, Ordering::Relaxed) != single_member {
            self.log.set_inline_writes(single_member);
        }
    }

    async fn send_heartbeat(&mut self) {
        let is_leader = self.leadership.role().is_leader;
        // A stalled disk would soon block writes. Withholding heartbeats gets another member
        // elected, as in etcd's `raftNode.start`.
        if is_leader
            && self.has_peers()
            && !self.leadership.is_disk_stalled()
            && self.check_quorum()
        {
            // Fails only when the core has stopped.
            let _ = self.raft.trigger().heartbeat().await;
            self.send_early_heartbeat();
        }
    }

    async fn step_down_if_stalled(&mut self) {
        let Self {
            options,
            raft,
            leadership,
            contact,
            counters,
            stall_detector,
            ..
        } = self;
        if let Some(term) = stall_detector.tick(options, leadership, counters) {
            step_down(term, options, raft, leadership, contact).await;
        }
    }

    /// Sends an extra heartbeat, without waiting for the previous one, when the last
    /// acknowledgement is getting old. Otherwise high latency or a lost packet would look like
    /// a lost quorum.
    fn send_early_heartbeat(&self) {
        let leadership = self.leadership.clone();
        let term = leadership.role().term;
        let age = leadership.quorum_ack_age(term).unwrap_or_default();
        if age < self.options.election_timeout / 2 || leadership.is_transferring(term) {
            return;
        }
        let peers = self.peers.clone();
        let vote = RaftVote::new_committed(term, self.options.member_id.0);
        let timeout = self.options.election_timeout;
        tokio::spawn(async move {
            let sent_at = Instant::now();
            let membership = leadership.membership();
            let confirmed = peers.quorum_confirms(&membership, vote, method::HEARTBEAT, timeout);
            if confirmed.await {
                leadership.record_quorum_ack(term, sent_at);
            }
        });
    }

    /// Raft's CheckQuorum. A leader that can send but not receive would keep its followers from
    /// electing a new leader. So after one election timeout without acknowledgements, it
    /// suspends heartbeats for three election timeouts: one timeout for already queued
    /// heartbeats to arrive, and two more for the followers' election timers to fire.
    ///
    /// Returns whether to send a heartbeat. Counts heartbeats, not time, so a VM pause does not
    /// look like quorum loss.
    fn check_quorum(&mut self) -> bool {
        let acked_at = self.leadership.quorum_acked_at();
        if acked_at != self.quorum_acked_at {
            self.quorum_acked_at = acked_at;
            self.unacked_heartbeats = 0;
        }
        let unacked_max =
            millis(self.options.election_timeout) / millis(self.options.heartbeat_interval);
        self.unacked_heartbeats = (self.unacked_heartbeats + 1) % (4 * unacked_max);
        self.unacked_heartbeats <= unacked_max
    }

    fn record_leader_change(&mut self, status: &ConsensusStatus) {
        if let Some(leader) = status.leader
            && self.last_leader != Some(leader)
        {
            self.last_leader = Some(leader);
            self.counters.leader_changes.fetch_add(1, Ordering::Relaxed);
            tracing::info!(
                leader = format_args!("{leader:x}"),
                term = status.term.0,
                "the cluster has a leader"
            );
        }
    }

    /// Reports that openraft's core task has exited. This is fatal except during shutdown.
    fn report_exit(&self) {
        let state = self.raft.metrics().borrow_watched().running_state.clone();
        let reason = match state {
            Ok(()) => "the consensus core exited".to_owned(),
            Err(fatal) => format!("the consensus core exited: {fatal}"),
        };
        self.fatal.report(reason);
    }

    async fn trigger_snapshot(&self) {
        let bytes = self.applied.payload_bytes();
        let new_bytes =
            bytes.saturating_sub(self.applied_bytes_at_last_snapshot.load(Ordering::Relaxed));
        let has_enough_entries =
            self.leadership.entries_since_snapshot() >= self.options.snapshot_entries;
        let is_due = (has_enough_entries && new_bytes >= self.snapshot_threshold_bytes())
            || self.log_needs_snapshot()
            || self.leadership.snapshot_requested.load(Ordering::Relaxed);
        // A new snapshot purges the log, but a follower receiving the previous snapshot needs the
        // entries after it. If the store is corrupt, the previous snapshot and the log may
        // also be the only intact copy of the data.
        let must_defer = (self.counters.is_sending_snapshot()
            && !self.log_exceeds_catch_up_limit())
            || (self.recovery.is_store_corrupt()
                && !self.log_exceeds(CATCH_UP_LOG_BYTES_FACTOR * self.options.log_bytes_max));
        if is_due && !must_defer && !self.building_snapshot.load(Ordering::Acquire) {
            self.applied_bytes_at_last_snapshot
                .store(bytes, Ordering::Relaxed);
            self.leadership
                .snapshot_requested
                .store(false, Ordering::Relaxed);
            // Fails only when the core has stopped.
            let _ = self.raft.trigger().snapshot().await;
        }
    }

    /// How many bytes of commands must be applied between two snapshots. Grows with the snapshot's
    /// size, to limit write amplification.
    fn snapshot_threshold_bytes(&self) -> u64 {
        match self.options.snapshot_log_bytes {
            0 => 0,
            bytes => bytes.max(self.state_machine.snapshot_write_bytes()),
        }
    }

    /// Whether over half of `log_bytes_max` has been logged since the last snapshot. A few large
    /// entries can fill the disk before the entry count triggers a snapshot. Uses the log's
    /// size, because a counter would reset on restart.
    fn log_needs_snapshot(&self) -> bool {
        let purge_index = self
            .log
            .purge_index_for_size(self.options.log_bytes_max / 2);
        purge_index > self.leadership.snapshot_index()
            && purge_index <= self.applied.index().map(LogIndex)
    }

    /// Whether the log exceeds even the larger limit that applies while a follower is catching up.
    fn log_exceeds_catch_up_limit(&self) -> bool {
        let space = *self.leadership.storage_space.lock();
        self.log_exceeds(space.catch_up_log_bytes_max(self.options.log_bytes_max))
    }

    fn log_exceeds(&self, bytes_max: u64) -> bool {
        let purged = self.log.state().purged.map(|purged| purged.index);
        self.log.purge_index_for_size(bytes_max) > purged
    }

    /// Purges entries retained for slow followers once the log exceeds its size limit.
    async fn enforce_log_limit(&self) {
        let Some(purge_index) = self.log.purge_index_for_size(self.options.log_bytes_max) else {
            return;
        };
        let purged = self.log.state().purged.map_or(0, |purged| purged.index.0);
        let snapshot = self.leadership.snapshot_index().unwrap_or_default();
        let up_to = purge_index.min(snapshot).0;
        if purged < up_to {
            if self.log_exceeds_catch_up_limit() {
                self.peers
                    .abort_replication_before(up_to, self.leadership.role().term);
            }
            // Fails only when the core has stopped.
            let _ = self.raft.trigger().purge_log(up_to).await;
        }
    }

    /// Pings the peers to find out whether this member was removed from the cluster. A voter also
    /// finds out when it campaigns, but a learner never campaigns.
    fn ping_if_isolated(&mut self) {
        self.peers.prune_removed();
        let Role { is_leader, .. } = self.leadership.role();
        let interval = 2 * self.options.election_timeout;
        let isolated = self
            .contact
            .since_leader_contact()
            .is_none_or(|idle| idle > interval);
        if is_leader || !isolated || self.last_ping.elapsed() < interval {
            return;
        }
        self.last_ping = Instant::now();

        let membership = self.leadership.membership();
        let mut members: Vec<u64> = membership.nodes().map(|(member, _)| *member).collect();
        if members.is_empty() {
            members.extend(self.peers.seeds());
        }
        for member in members {
            if member != self.options.member_id.0 {
                let peers = self.peers.clone();
                tokio::spawn(async move { peers.ping(member).await });
            }
        }
    }
}
