//! Wires up a Raft node and starts its tasks, all on one runtime.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::thread::JoinHandle;

use tokio::runtime::Handle;
use tokio::sync::{Mutex, Notify, mpsc, watch};
use tokio::time::Instant;

use crate::apply::{AppliedWatermark, FatalReporter, RaftNode, StateMachineAdapter};
use crate::apply_backlog::ApplyBacklog;
use crate::counters::Counters;
use crate::election::run_election_timer;
use crate::entry_log::EntryLog;
use crate::error::StartError;
use crate::force::{fast_forward_log, last_stored};
use crate::fork_guard::ForkGuard;
use crate::group_commit::{self, Proposal};
use crate::heartbeat::Heartbeats;
use crate::invariants::Invariants;
use crate::leadership::{ContactTracker, Leadership};
use crate::log_adapter::LogAdapter;
use crate::options::ConsensusOptions;
use crate::peers::{PeerHandler, PeerResolver};
use crate::periodic::{Jobs, PeriodicWork};
use crate::raft_config::{raft_config, timeouts};
use crate::read_index::{ReadIndexRounds, Waiter};
use crate::read_index_round::{self, RoundContext};
use crate::recovery::{RecoveryGate, StorageHealth};
use crate::removal_probe::RemovalProbe;
use crate::runtime::seed_this_thread;
use crate::snapshot_policy::{SnapshotInputs, SnapshotPolicy};
use crate::state_machine::StateMachine;
use crate::status::ConsensusStatus;
use crate::status_publisher::StatusPublisher;
use crate::transport::ballot::Ballot;
use crate::transport::control::ControlService;
use crate::transport::dialer::{Dialer, Identity};
use crate::transport::leader_loss::LeaderLossDetector;
use crate::transport::network::NetworkFactory;
use crate::transport::server::PeerServer;
use crate::transport::snapshot::SnapshotService;
use crate::transport::standby::maintain_connections;
use crate::transport::{Connector, Listener, Peers};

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
    pub(crate) snapshot_inputs: Arc<SnapshotInputs>,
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

        let forks = Arc::new(ForkGuard::new(state_machine.clone(), counters.clone()));
        let dialer = new_dialer(
            &options, health, forks, resolver, handler, connector, &counters,
        );
        let peers = Arc::new(Peers::new(dialer.clone(), Handle::current()));

        let (mut adapter, apply_thread) = start_state_machine_adapter(
            state_machine.clone(),
            log.clone(),
            applied.clone(),
            fatal.clone(),
            counters.clone(),
            apply_thread,
        )?;
        adapter.is_paused = options.is_apply_paused.clone();
        let building_snapshot = adapter.building_snapshot();
        let single_member = adapter.single_member();
        let network = NetworkFactory {
            peers: peers.clone(),
            ballot: Arc::new(Ballot::new(peers.clone())),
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
            snapshot_inputs: Arc::default(),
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

        let forks = dialer.forks.clone();
        let server = Arc::new(self.peer_server(&options, dialer, invariants, contact.clone()));
        for listener in listeners {
            self.fatal
                .spawn("the peer listener", server.clone().accept(listener));
        }
        let standby = maintain_connections(server, self.leadership.clone());
        self.fatal.spawn("the standby connections", standby);

        self.spawn_election_timer(&options, contact.clone());
        let jobs = Jobs {
            heartbeats: self.heartbeats(&options, contact.clone()),
            status: StatusPublisher::new(status_sender, self.counters.clone()),
            snapshots: self.snapshot_policy(&options, state_machine, building_snapshot),
            removal_probe: self.removal_probe(&options, contact.clone()),
        };
        let periodic_work = PeriodicWork {
            options,
            raft: self.raft.clone(),
            leadership: self.leadership.clone(),
            contact,
            peers: self.peers.clone(),
            fatal: self.fatal.clone(),
            recovery: self.recovery.clone(),
            forks,
            log: self.log.clone(),
            single_member,
        };
        self.fatal
            .spawn("the heartbeat timer", periodic_work.run(jobs));
    }

    fn heartbeats(&self, options: &ConsensusOptions, contact: Arc<ContactTracker>) -> Heartbeats {
        Heartbeats::new(
            options.clone(),
            self.raft.clone(),
            self.leadership.clone(),
            contact,
            self.peers.clone(),
            self.counters.clone(),
        )
    }

    fn snapshot_policy(
        &self,
        options: &ConsensusOptions,
        state_machine: Arc<dyn StateMachine>,
        building_snapshot: Arc<AtomicBool>,
    ) -> SnapshotPolicy {
        SnapshotPolicy {
            options: options.clone(),
            inputs: self.snapshot_inputs.clone(),
            raft: self.raft.clone(),
            leadership: self.leadership.clone(),
            applied: self.applied.clone(),
            peers: self.peers.clone(),
            counters: self.counters.clone(),
            recovery: self.recovery.clone(),
            log: self.log.clone(),
            state_machine,
            building_snapshot,
            applied_bytes_at_last_snapshot: 0,
        }
    }

    fn removal_probe(
        &self,
        options: &ConsensusOptions,
        contact: Arc<ContactTracker>,
    ) -> RemovalProbe {
        RemovalProbe {
            member: options.member_id.0,
            election_timeout: options.election_timeout,
            leadership: self.leadership.clone(),
            contact,
            peers: self.peers.clone(),
            last_ping: Instant::now(),
        }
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
            backlog: ApplyBacklog {
                leadership: self.leadership.clone(),
                applied: self.applied.clone(),
                log: self.log.clone(),
                log_bytes_max: options.log_bytes_max,
                storage_space: self.snapshot_inputs.storage_space.clone(),
            },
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
            self.counters.clone(),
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
    forks: Arc<ForkGuard>,
    resolver: Arc<dyn PeerResolver>,
    handler: Arc<dyn PeerHandler>,
    connector: Arc<dyn Connector>,
    counters: &Arc<Counters>,
) -> Arc<Dialer> {
    Arc::new(Dialer {
        health,
        forks,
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
