//! A simulated member: the server's real components on their own runtime and clock. It can be
//! killed or lose power.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use std::{io, thread};

use futures::future::BoxFuture;
use metastore_consensus::{Consensus, bootstrap_cluster};
use metastore_data_directory::health::{Health, Restart};
use metastore_data_directory::identity::{Identity, SeedMember};
use metastore_data_directory::repair::Storage;
use metastore_data_directory::repair_rule::{RepairSource, State};
use metastore_member::peers::service::{PeerEvent, PeerService};
use metastore_member::{Member as Server, NEWER_COMMAND, StateMachine, repair, tasks};
use metastore_options::{Config, Parsed};
use metastore_proto::MemberId;
use metastore_proto::peer::Vote;
use metastore_raft_log::repair::{QUARANTINE_PREFIX, has_segments};
use metastore_raft_log::simulation::SimulatedDisk;
use metastore_raft_log::{LogOptions, RaftLog};
use metastore_server::assemble;
use metastore_store::EngineError;
use metastore_tokens::TokenProvider;
use metastore_watch::Hub;
use parking_lot::Mutex;
use prost::Message;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::runtime::Runtime;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

use crate::clients::invoke;
use crate::compactions::delete_compacted_records;
use crate::conditions::Conditions;
use crate::invariants::Invariants;
use crate::leases::LeaseExpiries;
use crate::network::Network;
use crate::observer::{RecordingStateMachine, SnapshotCounts};
use crate::store_disk::StoreDisk;
use crate::version::Version;

const CLUSTER_ID: u64 = 0x51;
const LOG_DIRECTORY: &str = "/log";
/// The Raft timeouts are shorter than in production, so that more happens in a simulated second.
const HEARTBEAT_MS: u64 = 30;
pub(crate) const ELECTION_TIMEOUT_MS: u64 = 300;
/// The range of `--snapshot-count` for initial members. The values are low, so that the log is
/// purged early. Lagging members, and usually new members too, then need a snapshot.
const SNAPSHOT_ENTRIES: std::ops::RangeInclusive<u64> = 40..=400;
/// The `--snapshot-count` of members that join later. The value is high, so that such a member
/// becomes leader before it builds a snapshot, and has to send the snapshot that it received.
const JOINER_SNAPSHOT_ENTRIES: u64 = 1_000;
const CATCHUP_ENTRIES: u64 = 20;
/// How many entries to append so that an initial member purges the part of its log that a stopped
/// follower needs.
pub(crate) const ENTRIES_UNTIL_PURGED: u64 = *SNAPSHOT_ENTRIES.end() + 3 * CATCHUP_ENTRIES;
const SEGMENT_BYTES: u64 = 32 * 1024;
/// Maximum latency of a healthy disk, in milliseconds.
const DISK_DELAY_MAX: u64 = 3;
/// Maximum latency of the watch hub, in milliseconds.
const HUB_DELAY_MAX: u64 = 3;

/// A runtime with a paused clock, which the simulation advances.
pub(crate) struct VirtualTimeRuntime {
    pub(crate) runtime: Runtime,
    start: Instant,
    start_tick: u64,
}

impl VirtualTimeRuntime {
    pub(crate) fn new(tick: u64) -> Self {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .on_thread_start(|| panic!("work on the blocking pool cannot be replayed"))
            .build()
            .unwrap();
        let start = runtime.block_on(async { Instant::now() });
        Self {
            runtime,
            start,
            start_tick: tick,
        }
    }

    /// Runs all tasks up to a tick (a millisecond). If the member was paused, its clock first jumps
    /// to that tick.
    pub(crate) fn run_until(&self, tick: u64) {
        let target = self.start + Duration::from_millis(tick - self.start_tick);
        self.runtime.block_on(async {
            let behind = target - Instant::now();
            if behind > Duration::from_millis(1) {
                tokio::time::advance(behind).await;
            }
            // Let the other tasks run for this tick.
            tokio::time::sleep_until(target).await;
        });
    }
}

/// A closure to run on a member's runtime.
pub(crate) type Request = Box<dyn FnOnce(Arc<Server>) -> BoxFuture<'static, ()> + Send>;
/// How clients reach a member; `None` while it is down.
pub(crate) type Endpoint = Arc<Mutex<Option<mpsc::UnboundedSender<Request>>>>;

/// The state machine of a process that has started consensus.
type Opened = Arc<Mutex<Option<Arc<StateMachine>>>>;

/// How a member crashes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Crash {
    /// The process is killed. Everything it wrote survives.
    Killed,
    /// The machine loses power. Each unsynced sector may or may not survive.
    PowerLost,
}

/// State that all members of a simulation share.
#[derive(Clone)]
pub(crate) struct Environment {
    pub(crate) network: Network,
    pub(crate) endpoints: Arc<BTreeMap<u64, Endpoint>>,
    pub(crate) failures: Arc<Mutex<Vec<String>>>,
    pub(crate) lease_expiries: Arc<LeaseExpiries>,
    pub(crate) snapshots: Arc<SnapshotCounts>,
    pub(crate) invariants: Arc<Invariants>,
    pub(crate) engine: &'static str,
    /// Whether Raft logs acknowledge writes without syncing them, a bug that the simulation must
    /// catch.
    pub(crate) skips_sync: bool,
    pub(crate) conditions: Conditions,
    pub(crate) compacts: bool,
    /// Members whose next apply fails with a transient read error.
    pub(crate) failing_applies: Arc<Mutex<BTreeSet<u64>>>,
}

pub(crate) struct Member {
    pub(crate) id: u64,
    pub(crate) endpoint: Endpoint,
    pub(crate) disk: SimulatedDisk,
    /// Extra disk latency, in milliseconds.
    disk_delay: Arc<AtomicU64>,
    /// Set when a crash of this process has been scheduled, in which case its errors do not fail
    /// the simulation.
    pub(crate) crash_pending: Arc<AtomicBool>,
    pub(crate) paused_until: u64,
    /// While true, the member applies no entries, and does everything else.
    pub(crate) is_apply_paused: watch::Sender<bool>,
    pub(crate) version: Arc<Version>,
    /// Set when a peer reports that this member was removed.
    pub(crate) removal_notified: Arc<AtomicBool>,
    /// Whether the member has exited after its removal. It is never restarted.
    pub(crate) is_removed: bool,
    /// Whether the simulation has ever damaged this member's files.
    pub(crate) was_damaged: bool,
    /// The tick until which the log's disk is full.
    pub(crate) full_until: u64,
    /// The tick at which the latest process started.
    pub(crate) started_at: u64,
    /// `None` until [`Self::configure`] is called.
    identity: Option<Identity>,
    /// Why the process has ended, until the simulation has handled that.
    pub(crate) exit: Arc<Mutex<Option<(Restart, String)>>>,
    storage: Option<Arc<Storage>>,
    opened: Opened,
    /// The storage health of the member's latest process.
    pub(crate) health: Arc<Health>,
    pub(crate) environment: Environment,
    last_crash: Option<Crash>,
    executor: Option<VirtualTimeRuntime>,
    /// Holds the engine and the snapshots. The log is on `disk`.
    pub(crate) store: StoreDisk,
    random: StdRng,
}

/// A member's port is its ID.
pub(crate) fn peer_url(member: u64) -> String {
    format!("http://127.0.0.1:{member}")
}

impl Member {
    pub(crate) fn new(id: u64, directory: PathBuf, environment: Environment, seed: u64) -> Self {
        Self {
            id,
            endpoint: environment.endpoints[&id].clone(),
            disk: SimulatedDisk::new(),
            disk_delay: Arc::new(environment.conditions.sync_ticks.into()),
            crash_pending: Arc::default(),
            paused_until: 0,
            is_apply_paused: watch::Sender::default(),
            version: Arc::default(),
            removal_notified: Arc::default(),
            is_removed: false,
            was_damaged: false,
            full_until: 0,
            started_at: 0,
            identity: None,
            exit: Arc::default(),
            storage: None,
            opened: Arc::default(),
            health: Arc::default(),
            environment,
            last_crash: None,
            executor: None,
            store: StoreDisk::new(directory).unwrap(),
            random: StdRng::seed_from_u64(seed.wrapping_add(id)),
        }
    }

    /// Configures the member to bootstrap a cluster with `members`, or to join them.
    pub(crate) fn configure(&mut self, members: &[u64], should_bootstrap: bool) {
        let seed = |id: &u64| SeedMember {
            id: MemberId(*id),
            name: format!("member{id}"),
            peer_urls: vec![peer_url(*id)],
            is_learner: false,
        };
        self.identity = Some(Identity {
            cluster_id: CLUSTER_ID,
            member_id: MemberId(self.id),
            should_bootstrap,
            log_exists: false,
            seeds: members.iter().map(seed).collect(),
        });
    }

    /// Sets the disk latency in milliseconds. 0 restores the baseline.
    pub(crate) fn set_disk_latency(&self, delay: u64) {
        let delay = delay.max(self.environment.conditions.sync_ticks);
        self.disk_delay.store(delay, Ordering::Relaxed);
    }

    pub(crate) fn is_up(&self) -> bool {
        self.executor.is_some()
    }

    /// Whether the member has been configured and not removed.
    pub(crate) fn exists(&self) -> bool {
        self.identity.is_some() && !self.is_removed
    }

    pub(crate) fn run_until(&self, tick: u64) {
        if let Some(executor) = &self.executor
            && tick >= self.paused_until
        {
            let _member = tracing::error_span!("member", id = self.id).entered();
            executor.run_until(tick);
        }
    }

    pub(crate) fn crash(&mut self, kind: Crash) {
        *self.endpoint.lock() = None;
        match kind {
            Crash::Killed => {
                self.environment.network.stop_listening(self.id);
                self.drop_process();
                self.store.prepare_restart(None).unwrap();
            }
            Crash::PowerLost => {
                self.environment.network.power_off(self.id);
                self.disk.lose_power();
                let contents = self.store.contents_after_power_failure(&mut self.random);
                // Drop the runtime after capturing the contents, because closing an engine writes
                // to disk.
                self.drop_process();
                self.store
                    .prepare_restart(Some(&contents.unwrap()))
                    .unwrap();
            }
        }
        self.last_crash = Some(kind);
        self.is_apply_paused.send_replace(false);
        self.paused_until = 0;
    }

    fn drop_process(&mut self) {
        self.executor = None;
        *self.opened.lock() = None;
    }

    /// Ends the process as `start::run` does. Returns whether it re-executes itself.
    pub(crate) fn shut_down(&mut self, restart: Restart, error: &str) -> bool {
        self.environment.network.stop_listening(self.id);
        self.executor = None;

        let opened = self.opened.lock().take();
        let storage = self.storage.as_ref().expect("the member has started");
        let restarts = repair::prepare_restart(storage, opened.as_deref(), restart, error);
        drop(opened);
        self.crash(Crash::Killed);
        restarts
    }

    pub(crate) fn log_directory(&self) -> PathBuf {
        LOG_DIRECTORY.into()
    }

    /// Applies the last crash to the log's disk: a power failure may discard unsynced writes.
    /// Idempotent.
    pub(crate) fn apply_last_crash(&mut self) {
        match self.last_crash.take() {
            Some(Crash::PowerLost) => {
                let random = &mut self.random;
                self.disk
                    .restart_machine(&mut |choices| random.random_range(0..choices));
            }
            Some(Crash::Killed) => self.disk.kill_processes(),
            None => {}
        }
        let identity = self.identity.as_mut().expect("the member is configured");
        identity.log_exists |= has_segments(&self.disk, Path::new(LOG_DIRECTORY)).unwrap();
    }

    /// Starts the member from its disk. With an empty disk, an initial member bootstraps the
    /// cluster, and a joining member waits for a leader to contact it.
    pub(crate) fn start(&mut self, tick: u64) {
        self.apply_last_crash();
        self.started_at = tick;
        self.crash_pending = Arc::default();
        let executor = VirtualTimeRuntime::new(tick);
        let identity = self.identity.clone().expect("the member is configured");
        let snapshot_entries = if identity.should_bootstrap {
            self.random.random_range(SNAPSHOT_ENTRIES)
        } else {
            JOINER_SNAPSHOT_ENTRIES
        };
        let config = config(
            &self.store.directory(),
            self.environment.engine,
            snapshot_entries,
        );
        let health = assemble::open_health(&config, &identity).unwrap();
        self.health = health.clone();
        let storage = Arc::new(Storage {
            disk: Arc::new(self.disk.clone()),
            log_directory: self.log_directory(),
            log_options: LogOptions {
                segment_bytes: SEGMENT_BYTES,
                unsafe_no_sync: self.environment.skips_sync,
                ..LogOptions::default()
            },
            open_log: RaftLog::open_stepwise,
            ..assemble::storage(&config, &identity, &health)
        });
        self.storage = Some(storage.clone());

        // A member that may have to wait for a repair accepts no requests until then.
        let (sender, receiver) = mpsc::unbounded_channel();
        *self.endpoint.lock() = health.corruption().is_none().then(|| sender.clone());
        let endpoint = self.endpoint.clone();
        let listen = move || *endpoint.lock() = Some(sender);

        let exit = self.exit.clone();
        let process = Process {
            identity,
            config,
            storage,
            opened: self.opened.clone(),
            disk: self.disk.clone(),
            disk_delay: self.disk_delay.clone(),
            is_apply_paused: self.is_apply_paused.subscribe(),
            environment: self.environment.clone(),
            crash_pending: self.crash_pending.clone(),
            removal_notified: self.removal_notified.clone(),
            version: self.version.clone(),
            seed: self.random.random(),
        };
        executor.runtime.spawn(async move {
            let crash_pending = process.crash_pending.clone();
            let version = process.version.clone();
            match process.run(listen, receiver).await {
                Err(error) if error.contains(NEWER_COMMAND) => {
                    version.needs_upgrade.store(true, Ordering::Relaxed);
                }
                _ if crash_pending.load(Ordering::Relaxed) => {}
                Err(error) => *exit.lock() = Some((Restart::Failed, error)),
                Ok(()) => *exit.lock() = Some((Restart::ForRepair, "a repair is due".into())),
            }
        });
        self.executor = Some(executor);
    }
}

fn config(directory: &Path, engine: &str, snapshot_entries: u64) -> Config {
    let arguments = [
        "metastore".to_owned(),
        format!("--data-dir={}", directory.display()),
        format!("--engine={engine}"),
        format!("--heartbeat-interval={HEARTBEAT_MS}"),
        format!("--election-timeout={ELECTION_TIMEOUT_MS}"),
        format!("--snapshot-count={snapshot_entries}"),
        format!("--snapshot-catchup-entries={CATCHUP_ENTRIES}"),
        // The simulation makes unsafe membership changes on purpose.
        "--strict-reconfig-check=false".to_owned(),
    ];
    match Config::from_process(arguments.map(OsString::from), []) {
        Ok(Parsed::Start { config, .. }) => *config,
        other => panic!("invalid member configuration: {other:?}"),
    }
}

/// Everything needed to run one process of a member.
struct Process {
    identity: Identity,
    config: Config,
    storage: Arc<Storage>,
    opened: Opened,
    disk: SimulatedDisk,
    disk_delay: Arc<AtomicU64>,
    is_apply_paused: watch::Receiver<bool>,
    environment: Environment,
    crash_pending: Arc<AtomicBool>,
    removal_notified: Arc<AtomicBool>,
    version: Arc<Version>,
    seed: u64,
}

impl Process {
    /// Does the same as `start::run`, without sockets and threads. Succeeds when a repair is due.
    async fn run(
        self,
        listen: impl FnOnce(),
        mut requests: mpsc::UnboundedReceiver<Request>,
    ) -> Result<(), String> {
        let Self {
            identity,
            config,
            storage,
            environment,
            ..
        } = self;
        let id = identity.member_id.0;
        let health = storage.health.clone();
        let engines =
            assemble::open_engines(&config, &health).map_err(|error| error.to_string())?;
        let quarantined = count_quarantined_logs(&storage);
        let find_leaders = || find_leaders(&environment, id, health.peers());
        repair::repair_before_start(&storage, &engines, config.election_timeout, find_leaders)
            .await
            .map_err(|error| error.to_string())?;

        let log = storage.open();
        if count_quarantined_logs(&storage) > quarantined {
            let now = environment.lease_expiries.now.load(Ordering::Relaxed);
            environment.invariants.log_quarantined(id, now);
        }
        let log = log.map_err(|error| error.to_string())?;
        let last = log.state().last;
        let should_bootstrap = assemble::should_bootstrap(&identity, &log, &health);
        if should_bootstrap {
            bootstrap(&log, &identity).map_err(|error| error.to_string())?;
        }
        let invariants = environment.invariants.clone();
        let report_vote = {
            let log = log.clone();
            let disk = self.disk;
            let invariants = invariants.clone();
            let is_recovering = {
                let health: Arc<dyn metastore_consensus::StorageHealth> = health.clone();
                let starts_recovering = health.recovery().is_some();
                move || starts_recovering && health.recovery().is_some()
            };
            move || {
                if disk.has_power() {
                    let vote = log.state().vote.map(|vote| Vote::decode(vote).unwrap());
                    if let Some(vote) = vote.filter(|vote| vote.member == id && is_recovering()) {
                        invariants.self_vote_while_recovering(id, vote.term);
                    }
                    invariants.vote_written(id, vote.map_or(0, |vote| vote.term));
                }
            }
        };
        report_vote();
        let on_flush = {
            let log = log.clone();
            let health = health.clone();
            let invariants = invariants.clone();
            move || {
                report_vote();
                if health.state() != State::Damaged {
                    invariants.log_written(id, log.state().last);
                }
            }
        };
        tokio::spawn(drive_disk(
            log.clone(),
            self.disk_delay,
            self.seed,
            on_flush,
        ));

        let tokens = TokenProvider::from_options(&config.auth_token, config.auth_token_ttl)
            .map_err(|error| error.to_string())?;
        let last_index = last.map(|last| last.index);
        let state_machine =
            assemble::state_machine(&config, &identity, engines, tokens, last_index, self.seed)
                .map_err(|error| error.to_string())?;
        let hub = state_machine.keyspace().hub.clone();
        tokio::spawn(drive_hub(hub, self.seed));
        if environment.compacts {
            tokio::spawn(delete_compacted_records(state_machine.keyspace().clone()));
        }

        let (events, mut peer_events) = mpsc::channel(1);
        let (http, _http_receiver) = mpsc::channel(1);
        let peer_service = Arc::new(PeerService::new(events, http));
        let mut options = assemble::consensus_options(&config, &identity, &health);
        options.random_seed = Some(self.seed);
        options.is_apply_paused = Some(self.is_apply_paused);
        let network = &environment.network;
        let consensus = Consensus::start_in_current_runtime(
            options,
            log.clone(),
            Arc::new(RecordingStateMachine::new(
                id,
                state_machine.clone(),
                health.clone(),
                environment.clone(),
                self.version,
            )),
            assemble::peers(&identity, &health, &state_machine),
            network.connector(id),
            vec![network.listen(id)],
            peer_service.clone(),
        )
        .await
        .map_err(|error| error.to_string())?;
        *self.opened.lock() = Some(state_machine.clone());
        let (_stop, stopping) = watch::channel(false);
        let member = assemble::member(&config, &identity, state_machine, consensus, stopping);
        peer_service.serve(&member);
        listen();
        tokio::spawn(report_leadership(member.clone(), invariants));
        let consensus = &member.replication.consensus;
        if should_bootstrap {
            consensus.campaign().await;
        } else {
            consensus.campaign_if_sole_voter().await;
        }
        tasks::start(&member, assemble::bootstrap_command(&identity));
        tokio::spawn(tasks::publish(member.clone()));
        let mut repair = std::pin::pin!(repair::wait_until_repair_is_due(member.clone()));
        loop {
            tokio::select! {
                biased;
                () = &mut repair => return Ok(()),
                event = peer_events.recv() => match event {
                    Some(PeerEvent::Removed) => self.removal_notified.store(true, Ordering::Relaxed),
                    Some(PeerEvent::Fatal(message)) => return Err(message),
                    None => return Err("the peer service has stopped".into()),
                },
                request = requests.recv() => match request {
                    Some(request) => drop(tokio::spawn(request(member.clone()))),
                    None => return Err("the endpoint is closed".into()),
                },
            }
        }
    }
}

/// How many repairs have quarantined segments of the log.
fn count_quarantined_logs(storage: &Storage) -> usize {
    let directory = |repair| {
        storage
            .log_directory
            .join(format!("{QUARANTINE_PREFIX}{repair}"))
    };
    let has_log = |repair: &u64| has_segments(&*storage.disk, &directory(*repair)).unwrap_or(false);
    (1..=storage.health.totals().repairs)
        .filter(has_log)
        .count()
}

/// Stands in for the HTTP requests with which a stopped member looks for a leader.
async fn find_leaders(
    environment: &Environment,
    id: u64,
    peers: Vec<SeedMember>,
) -> Vec<RepairSource> {
    let reachable = peers
        .iter()
        .filter(|peer| environment.network.is_connected(id, peer.id.0));
    let reports = reachable.map(|peer| {
        invoke(&environment.endpoints[&peer.id.0], |member| {
            Box::pin(async move { member.find_repair_source().await })
        })
    });
    futures::future::join_all(reports)
        .await
        .into_iter()
        .flatten()
        .flatten()
        .collect()
}

/// Bootstraps the log, as the server does before starting consensus.
fn bootstrap(log: &RaftLog, identity: &Identity) -> io::Result<()> {
    let voters = identity.seeds.iter().map(|seed| seed.id).collect();
    // Bootstrapping blocks until `log.step()` has performed its writes, so the two need separate
    // threads.
    thread::scope(|scope| {
        let bootstrap = scope.spawn(|| bootstrap_cluster(log, identity.member_id, voters));
        while !bootstrap.is_finished() {
            if !log.step() {
                thread::yield_now();
            }
        }
        bootstrap.join().expect("bootstrap does not panic")
    })
}

/// Performs the log's pending disk I/O, with simulated latency. Calls `on_flush` after each flush.
async fn drive_disk(log: RaftLog, delay: Arc<AtomicU64>, seed: u64, on_flush: impl Fn()) {
    let mut random = StdRng::seed_from_u64(seed);
    loop {
        let wait = random.random_range(1..=DISK_DELAY_MAX) + delay.load(Ordering::Relaxed);
        tokio::time::sleep(Duration::from_millis(wait)).await;
        if log.step() {
            on_flush();
        }
    }
}

async fn report_leadership(member: Arc<Server>, invariants: Arc<Invariants>) {
    let mut statuses = member.replication.watch_status();
    while statuses.changed().await.is_ok() {
        let status = statuses.borrow_and_update();
        if status.is_leader {
            invariants.leader_elected(
                member.replication.member_id.0,
                status.term.0,
                &status.voters,
            );
        }
    }
}

/// Delivers events to watchers. In the real server, the watch hub's threads do this.
async fn drive_hub(hub: Hub, seed: u64) {
    let mut random = StdRng::seed_from_u64(!seed);
    loop {
        let wait = random.random_range(1..=HUB_DELAY_MAX);
        // Simulated scheduling delay.
        tokio::time::sleep(Duration::from_millis(wait)).await;
        let step = || Ok::<_, EngineError>(hub.dispatch_step()? | hub.catch_up_step()?);
        while step().expect("the engine is readable") {}
    }
}
