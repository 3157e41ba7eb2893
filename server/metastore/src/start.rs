//! The startup and shutdown sequence of a member.
//!
//! ```text
//! prepare_process ─► BoundSockets::open ─► resolve_identity ─► MemberData::open ─► join
//!   ─► serve ─► wait_for_exit ─► drain ─► stop
//! ```
//!
//! Each step returns what the next one needs, so the compiler enforces their order.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use metastore_api::http_endpoints::HttpEndpoints;
use metastore_api::routes::{Flag, Flags};
use metastore_api::{Services, ServicesOptions, ThrottleOptions};
use metastore_consensus::{Consensus, PeerHandler};
use metastore_data_directory::engines::EngineDirectory;
use metastore_data_directory::guard::DirectoryGuard;
use metastore_data_directory::health::{Health, Restart};
use metastore_data_directory::identity::{self as identity_file, Identity};
use metastore_data_directory::repair::Storage;
use metastore_data_directory::{file_system, marker};
use metastore_etcd_convert::etcd_directory::{
    EtcdDirectory, StartupImportOptions, import_at_start,
};
use metastore_etcd_convert::placeholders;
use metastore_gateway::Limits;
use metastore_gateway::access::AccessRules;
use metastore_gateway::json::Gateway;
use metastore_gateway::plain::PlainApi;
use metastore_gateway::ui::Ui;
use metastore_grpc::connection::ConnectionOptions;
use metastore_grpc::{Traffic, counters, profiles};
use metastore_member::peers::service::{PeerEvent, PeerService};
use metastore_member::peers::transport::{self, PeerDialer, PeerSocket};
use metastore_member::{Member, StateMachine, repair, reserve, tasks};
use metastore_mirror::Mirror;
use metastore_network::ListenUrl;
use metastore_options::Config;
use metastore_proto::MemberId;
use metastore_proto::internal::MembershipCommand;
use metastore_proto::internal::membership_command::Change;
use metastore_raft_client::Drain;
use metastore_raft_log::RaftLog;
use metastore_store::HashKv;
use metastore_telemetry::log::Level;
use metastore_telemetry::metrics::{METRICS, runtimes};
use metastore_telemetry::{init_daemon, log, traces};
use metastore_tokens::TokenProvider;
use prost::Message;
use rustix::fs::Mode;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::{mpsc, watch};

use crate::address_claim::AddressClaim;
use crate::client_threads::ClientThreads;
use crate::exit::exit_with_error;
use crate::first_start;
use crate::listeners::{self, ClientSocket};
use crate::memory_budget::MemoryBudget;
use crate::mirror::Source;
use crate::routes::Routes;
use crate::run_error::RunError;
use crate::{assemble, memory_lock};

/// The maximum number of queued HTTP connections on the peer port.
const PEER_HTTP_BACKLOG: usize = 256;
/// How long a new member waits for the cluster version before serving clients. If a member is
/// unreachable, the leader sets the version after one second.
const CLUSTER_VERSION_WAIT_MAX: Duration = Duration::from_secs(2);
const VERSION_POLL_INTERVAL: Duration = Duration::from_millis(5);
/// How long a member keeps clients away after its removal was announced, in election timeouts.
const PAUSE_ELECTION_TIMEOUTS: u32 = 3;
const PAUSES_IN_A_ROW_MAX: u32 = 3;
/// Timeout for flushing the storage engine at shutdown. The flush only speeds up the next start.
/// Any unused part of the leadership transfer's timeout is added to this timeout.
const FINAL_FLUSH_TIMEOUT: Duration = Duration::from_millis(500);

/// Runs a member until it is stopped.
///
/// # Errors
/// On [`RunError::Restart`], re-execute the process. Log any other error and exit.
pub fn run(config: Config) -> Result<(), RunError> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .thread_name("admin")
        .build()?;
    runtimes::register(&runtime);
    let outcome = runtime.block_on(run_steps(config));
    // Do not wait for blocking tasks, such as hashing a large store.
    runtime.shutdown_background();
    outcome
}

async fn run_steps(mut config: Config) -> Result<(), RunError> {
    let mut signals = prepare_process(&config)?;
    init_daemon::extend_timeout_while_starting();
    let tokens = TokenProvider::from_options(&config.auth_token, config.auth_token_ttl)?;
    let password_file = config.root_password_file.as_deref();
    let root_password = password_file
        .map(metastore_options::read_password)
        .transpose()
        .map_err(|error| RunError::Fatal(format!("--root-password-file {error}")))?;

    let directory = prepare_data_directory(&config)?;
    warn_if_root_is_not_the_owner(&config);
    marker::check_single_store(&directory, config.wal_dir.as_deref())?;

    let sockets = BoundSockets::open(&mut config)?;
    prepare_file_system(&config, &directory)?;

    let source = crate::mirror::source(&config);
    let identity = resolve_identity(&config, &directory, &sockets, &source, &mut signals);
    let Some(identity) = identity.await? else {
        return Ok(());
    };

    let guard = DirectoryGuard::start(
        &directory,
        &assemble::log_directory(&config),
        exit_with_error,
    )?;
    let health = assemble::open_health(&config, &identity)?;
    let storage = Storage {
        disk: Arc::clone(&guard) as _,
        ..assemble::storage(&config, &identity, &health)
    };
    let engines = assemble::open_engines(&config, &health)?;

    let timeout = repair::repair_source_timeout(config.election_timeout);
    let find_leaders = || {
        first_start::find_leaders(
            &sockets.dialer,
            identity.cluster_id,
            health.peers(),
            timeout,
        )
    };
    tokio::select! {
        biased;
        repaired = repair::repair_before_start(&storage, &engines, config.election_timeout, find_leaders) => repaired?,
        never = listeners::refuse_connections(&sockets.peer_sockets) => match never {},
        _ = signals.recv() => return Ok(()),
    }

    let handle_failure = |error| restart_for_storage(&storage, None, Restart::Failed, error);
    let data =
        MemberData::open(&config, &storage, engines, identity, tokens).map_err(handle_failure)?;
    let state_machine = Arc::clone(&data.state_machine);
    mark_directory(&config, &directory);
    let running = join(&config, data, &health, sockets)
        .await
        .map_err(handle_failure)?;

    tokio::spawn(reserve::maintain(
        Arc::clone(&running.member),
        directory.clone(),
    ));
    let mirror = start_mirror(&running.member, &source, directory);
    let clients = serve(
        &config,
        &running.member,
        mirror,
        running.client_sockets,
        root_password,
    )?;

    let keyspace = Arc::clone(&running.member.keyspace);
    let exit_reason = tokio::select! {
        exit_reason = wait_for_exit(&mut signals, running.events) => exit_reason,
        reason = crate::mirror::detect_mirroring_without_source(&keyspace, &source) => ExitReason::Failed(reason),
        () = repair::wait_until_repair_is_due(Arc::clone(&running.member)) => ExitReason::Repair,
        never = pause_before_removal(&running.member, &clients) => match never {},
        never = stop_serving_during_storage_stalls(&running.member, &clients) => match never {},
    };
    // Stopping flushes the store.
    guard.check();

    let restart = if matches!(exit_reason, ExitReason::Repair) {
        Restart::ForRepair
    } else {
        Restart::Failed
    };
    drain(&running.member, &clients, &exit_reason).await;

    let outcome = match exit_reason {
        ExitReason::Signal => Ok(()),
        ExitReason::Repair => Err(RunError::Fatal(health.problem().unwrap_or_default())),
        ExitReason::Failed(message) => Err(RunError::Fatal(message)),
        ExitReason::Removed => handle_removal(&config, &running.member),
    };

    let is_graceful = outcome.is_ok() || restart == Restart::ForRepair;
    stop(&config, &running.member, &running.stop, is_graceful).await;
    outcome.map_err(|error| match error {
        RunError::Removed => error,
        _ => restart_for_storage(&storage, Some(&state_machine), restart, error),
    })
}

/// Makes the file system ready for the store. The ports must already be bound.
fn prepare_file_system(config: &Config, directory: &Path) -> Result<(), RunError> {
    // The member keeps a file that reserves disk space. Release that space only after binding the
    // ports, so that a duplicate process cannot release the space of a running member.
    reserve::release_if_needed(directory);

    // RocksDB's file modes can only be set through the umask. Set it late, so that sockets and logs
    // stay accessible.
    rustix::process::umask(Mode::RWXG | Mode::RWXO);
    file_system::check(
        directory,
        config.wal_dir.as_deref(),
        assemble::engine_kind(config),
    )?;
    Ok(())
}

/// Starts the mirror, if a usable source is configured.
fn start_mirror(member: &Member, source: &Source, directory: PathBuf) -> Option<Arc<Mirror>> {
    match source {
        Ok(Some(source)) => {
            let keyspace = Arc::clone(&member.keyspace);
            Some(Mirror::start(keyspace, Arc::clone(source), directory))
        }
        Ok(None) => None,
        Err(error) => {
            tracing::warn!(
                %error,
                "--mirror-endpoints cannot be used; this member starts without a connection to the \
                 source cluster"
            );
            None
        }
    }
}

/// Turns a failure into a restart, if a failed read or a repair caused it.
fn restart_for_storage(
    storage: &Storage,
    state_machine: Option<&StateMachine>,
    restart: Restart,
    error: RunError,
) -> RunError {
    if !repair::prepare_restart(storage, state_machine, restart, &error.to_string()) {
        return error;
    }
    tracing::error!(%error, "the storage is unusable");
    RunError::Restart
}

struct Signals {
    terminate: Signal,
    interrupt: Signal,
    /// SIGUSR1 and SIGUSR2. Log rotation scripts send them, and etcd ignores them.
    _ignored: [Signal; 2],
}

impl Signals {
    /// Waits for a stop signal and returns its name.
    async fn recv(&mut self) -> &'static str {
        tokio::select! {
            _ = self.terminate.recv() => "terminated",
            _ = self.interrupt.recv() => "interrupt",
        }
    }
}

fn prepare_process(config: &Config) -> Result<Signals, RunError> {
    if config.extensive_metrics {
        counters::enable_latency_histograms(|labels| {
            METRICS.call_duration.with_label_values(labels)
        });
    }
    if let Some(options) = &config.traces
        && let Err(error) = traces::start(options)
    {
        tracing::warn!(%error, "cannot send traces: check --distributed-tracing-address");
    }
    if config.enable_pprof {
        profiles::start();
    }
    if config.memory_mlock {
        memory_lock::lock_or_warn();
    }
    Ok(Signals {
        terminate: signal(SignalKind::terminate())?,
        interrupt: signal(SignalKind::interrupt())?,
        _ignored: [
            signal(SignalKind::user_defined1())?,
            signal(SignalKind::user_defined2())?,
        ],
    })
}

fn prepare_data_directory(config: &Config) -> std::io::Result<PathBuf> {
    use std::os::unix::fs::DirBuilderExt;
    let directory = config.member_dir();
    std::fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(&directory)
        .map_err(|error| {
            std::io::Error::new(
                error.kind(),
                format!(
                    "cannot create data directory {}: {error}",
                    directory.display()
                ),
            )
        })?;
    Ok(directory)
}

/// Warns if root starts the member in another user's data directory.
///
/// RocksDB replaces files whenever it opens a store, so after a single run as root, the owner can
/// no longer open it. The member does not run `chown` itself, because the owner could use a link to
/// make it change the owner of any file.
fn warn_if_root_is_not_the_owner(config: &Config) {
    use std::os::unix::fs::MetadataExt;
    let directory = config.member_dir();
    let mut directories = [&directory, &config.data_dir]
        .into_iter()
        .flat_map(std::fs::metadata);
    if rustix::process::geteuid().is_root()
        && let Some(owned) = directories.find(|directory| directory.uid() != 0)
    {
        let paths = [&directory].into_iter().chain(&config.wal_dir);
        let paths: Vec<_> = paths.map(|path| format!("'{}'", path.display())).collect();
        tracing::warn!(
            "running as root in another user's data directory: new files will belong to root. \
             Before that user starts the member again, run: chown -R {}:{} {}",
            owned.uid(),
            owned.gid(),
            paths.join(" ")
        );
    }
}

/// Writes marker files, so that etcd refuses to start on this directory and MetaStore can detect a
/// copy of it. Best effort: a full disk must not prevent startup.
fn mark_directory(config: &Config, directory: &Path) {
    if let Err(error) = placeholders::create(directory, config.wal_dir.as_deref()) {
        tracing::warn!(%error, "failed to create the placeholder files that keep etcd from starting in this data directory");
    }
    if let Err(error) = marker::renew(directory) {
        tracing::warn!(%error, "cannot update the marker file that detects a copied data directory");
    }
}

/// The bound sockets with their certificates, and the peer dialer.
struct BoundSockets {
    peer_sockets: Vec<PeerSocket>,
    client_sockets: Vec<ClientSocket>,
    dialer: PeerDialer,
}

impl BoundSockets {
    fn open(config: &mut Config) -> Result<Self, RunError> {
        listeners::generate_certificates(config)?;
        // As in etcd's `PeerURLsMapAndToken`: without a peer CA, members discovered through DNS are
        // verified against the domain.
        let server_name = if config.peer_tls.trusted_ca_file.is_none() {
            config.discovery_srv.clone()
        } else {
            None
        };
        Ok(Self {
            peer_sockets: listeners::bind_peers(config)?,
            client_sockets: listeners::bind_clients(config)?,
            dialer: PeerDialer::open(&config.peer_tls, server_name, config.peer_local_address())?,
        })
    }
}

/// Determines this member's identity: from its data directory, an imported etcd directory, the
/// mirror's source, or the other members. Returns `None` if a stop signal arrived first.
async fn resolve_identity(
    config: &Config,
    directory: &Path,
    sockets: &BoundSockets,
    source: &Source,
    signals: &mut Signals,
) -> Result<Option<Identity>, RunError> {
    let is_new = identity_file::read(directory)?.is_none();
    let etcd_database = EtcdDirectory::new(&config.data_dir, None).database();
    if is_new && config.mirror.is_some() && etcd_database.is_file() {
        return Err(RunError::Fatal(format!(
            "{} is an etcd database: a mirror needs an empty --data-dir of its own. To import this \
             directory instead, after which etcd can no longer use it, remove the --mirror-… options",
            etcd_database.display()
        )));
    }

    let import = StartupImportOptions {
        data_directory: &config.data_dir,
        wal_directory: config.wal_dir.as_deref(),
        engine: assemble::engine_kind(config),
        lease_ttl_min: assemble::lease_ttl_min(config),
    };
    import_at_start(&import, is_new)?;

    if let Some(identity) = identity_file::read(directory)? {
        if let Some(discovery) = &config.discovery {
            tracing::warn!(
                token = discovery.token,
                "discovery token is ignored since cluster already initialized; valid logs are found"
            );
        }
        return Ok(Some(identity));
    }

    // A joining member needs the source etcd only while the cluster is mirroring.
    if !matches!(source, Ok(None))
        && let Some(member) = first_start::mirror_seed_member(config).await?
        && let Some(source) = source
            .as_ref()
            .map_err(|error| RunError::Fatal(error.to_string()))?
    {
        tokio::select! {
            seeded = crate::mirror::seed(config, source, directory, member) => seeded?,
            _ = signals.recv() => return Ok(None),
        }
        return Ok(identity_file::read(directory)?);
    }

    // Discovering the other members may take forever.
    let identity = tokio::select! {
        identity = first_start::resolve_identity(config, &sockets.dialer) => identity?,
        never = listeners::refuse_connections(&sockets.peer_sockets) => match never {},
        _ = signals.recv() => return Ok(None),
    };
    identity_file::write(directory, &identity)?;
    Ok(Some(identity))
}

/// The opened contents of the data directory.
struct MemberData {
    identity: Identity,
    log: RaftLog,
    state_machine: Arc<StateMachine>,
    should_bootstrap: bool,
    /// The KV hash for the initial corruption check and how long it took, or `None` if that check
    /// is skipped.
    hash_at_start: Option<(HashKv, Duration)>,
}

impl MemberData {
    fn open(
        config: &Config,
        storage: &Storage,
        engines: EngineDirectory,
        mut identity: Identity,
        tokens: TokenProvider,
    ) -> Result<Self, RunError> {
        let Storage {
            health,
            member_directory: directory,
            ..
        } = storage;
        tracing::info!(
            "local-member-id" = format!("{:x}", identity.member_id),
            "cluster-id" = format!("{:x}", identity.cluster_id),
            "data-dir" = %config.data_dir.display(),
            engine = ?config.engine,
            "starting member"
        );

        let log = storage.open()?;
        let last_index = log.state().last.map(|last| last.index);
        let is_restart = identity.log_exists;
        if !identity.log_exists {
            identity.log_exists = true;
            identity_file::write(directory, &identity)?;
        }

        let first_request_id = rand::random();
        let state_machine = assemble::state_machine(
            config,
            &identity,
            engines,
            tokens,
            last_index,
            first_request_id,
        )?;

        if is_restart && config.force_new_cluster {
            force_new_cluster(&log, &state_machine, identity.member_id)?;
            health.record_forced_new_cluster()?;
        }
        let should_bootstrap = assemble::should_bootstrap(&identity, &log, health);
        if should_bootstrap {
            let voters: BTreeSet<MemberId> = identity.seeds.iter().map(|seed| seed.id).collect();
            metastore_consensus::bootstrap_cluster(&log, identity.member_id, voters)?;
        }

        if let Some(reason) = state_machine.member_list.current().binary_version_error() {
            return Err(RunError::Fatal(reason));
        }
        let needs_hash = is_restart && config.feature_gates.is_enabled("InitialCorruptCheck");
        let started = std::time::Instant::now();
        let hash = needs_hash.then(|| state_machine.keyspace().reader().hash_kv(0));
        let hash_at_start = hash
            .transpose()
            .map_err(|error| RunError::Fatal(format!("cannot hash the store: {error}")))?
            .map(|hash| (hash, started.elapsed()));

        Ok(Self {
            identity,
            log,
            state_machine,
            should_bootstrap,
            hash_at_start,
        })
    }
}

/// Appends a log entry that makes this member the only one, after all others were lost.
fn force_new_cluster(
    log: &RaftLog,
    state_machine: &StateMachine,
    member_id: MemberId,
) -> std::io::Result<()> {
    metastore_consensus::fast_forward_log(log, state_machine, member_id)?;
    if log.state().last.is_none() {
        return Err(std::io::Error::other(
            "--force-new-cluster: neither the log nor the store holds any data; restore a snapshot",
        ));
    }
    tracing::warn!(
        "local-member-id" = format!("{member_id:x}"),
        "forcing a new cluster: all other members are removed, and this member becomes the only one"
    );
    let command = MembershipCommand {
        change: Some(Change::ForceSingle(member_id.0)),
        ..MembershipCommand::default()
    };
    metastore_consensus::force_single_member(log, member_id, command.encode_to_vec().into())
}

/// A member that participates in its cluster but is not serving clients yet.
struct StartedMember {
    member: Arc<Member>,
    client_sockets: Vec<ClientSocket>,
    events: mpsc::Receiver<PeerEvent>,
    stop: watch::Sender<bool>,
}

/// Starts consensus and the member's background tasks.
async fn join(
    config: &Config,
    data: MemberData,
    health: &Arc<Health>,
    sockets: BoundSockets,
) -> Result<StartedMember, RunError> {
    let MemberData {
        identity,
        log,
        state_machine,
        should_bootstrap,
        hash_at_start,
    } = data;

    // The first event ends the process, so one slot is enough.
    let (events, event_receiver) = mpsc::channel(1);
    let (http_sender, http_connections) = mpsc::channel(PEER_HTTP_BACKLOG);
    let peer_service = Arc::new(PeerService::new(events.clone(), http_sender));
    let handler = Arc::clone(&peer_service) as Arc<dyn PeerHandler>;
    let listener_handler = Arc::clone(&handler);
    let peer_sockets = sockets.peer_sockets;

    let consensus = Consensus::start(
        assemble::consensus_options(config, &identity, health),
        log,
        Arc::clone(&state_machine) as _,
        assemble::peers(&identity, health, &state_machine),
        Arc::new(sockets.dialer),
        move || transport::listeners(peer_sockets, &listener_handler),
        handler,
    )?;

    let (stop, stopping) = watch::channel(false);
    let member = assemble::member(config, &identity, state_machine, consensus, stopping);
    peer_service.serve(&member);

    let consensus = &member.replication.consensus;
    if let Some((hash, hash_time)) = hash_at_start {
        // Allow the peers twice as long as this member needed: they hash the same amount of data,
        // and serve clients at the same time.
        let peer_hash_time = 2 * hash_time;
        init_daemon::extend_timeout(peer_hash_time);

        if let Err(error) = member.initial_corruption_check(hash, peer_hash_time).await {
            tracing::error!(%error, "checkInitialHashKV failed");
            consensus.shutdown().await;
            return Err(RunError::Fatal(error.to_string()));
        }
    }

    if should_bootstrap {
        consensus.campaign().await;
    } else {
        consensus.campaign_if_sole_voter().await;
    }

    tasks::start_threads(&member, move |message| {
        // The receiver lives as long as the process.
        let _ = events.try_send(PeerEvent::Fatal(message));
    })?;
    tasks::start(&member, assemble::bootstrap_command(&identity));
    let http_endpoints = HttpEndpoints::new(Arc::clone(&member), route_flags(config));
    tokio::spawn(listeners::serve_peer_http(http_endpoints, http_connections));

    Ok(StartedMember {
        member,
        client_sockets: sockets.client_sockets,
        events: event_receiver,
        stop,
    })
}

fn route_flags(config: &Config) -> Flags {
    Flags {
        gateway: config.enable_grpc_gateway,
        http_api: config.enable_http_api,
        ui: config.enable_ui,
        pprof: config.enable_pprof,
    }
}

fn routes(config: &Config, member: &Arc<Member>, mirror: Option<Arc<Mirror>>) -> Routes {
    let receive_bytes_max = assemble::receive_bytes_max(config);
    let memory = MemoryBudget::from_option(config.memory_budget_bytes);
    let options = ServicesOptions {
        throttle: ThrottleOptions {
            soft_limit_bytes: memory.soft_limit_bytes,
            hard_limit_bytes: memory.hard_limit_bytes,
            client_bytes: memory.client_bytes,
            receive_bytes_max: receive_bytes_max as u64,
            write_bytes_max: memory.write_bytes_max(),
            cores: std::thread::available_parallelism().map_or(1, |cores| cores.get() as u64),
        },
        receive_bytes_max,
        key_bytes_max: config.max_key_bytes,
        warning_duration: config.warning_unary_request_duration,
        early_progress: config.enable_early_watch_progress,
        flags: route_flags(config),
        audit_level: config.audit_level,
    };
    let limits = Limits {
        receive_bytes_max,
        request_bytes_max: config.max_request_bytes,
    };
    let services = Services::new(Arc::clone(member), mirror, options);
    let streams_max = config.max_concurrent_streams as usize;
    let hosts: Vec<_> = config
        .advertise_client_urls
        .iter()
        .map(|url| url.host.clone())
        .collect();

    Routes {
        http_endpoints: HttpEndpoints::new(Arc::clone(member), options.flags),
        access: AccessRules::new(&config.cors, &config.host_whitelist, &hosts),
        gateway: Gateway::new(services.clone(), limits, streams_max),
        plain: PlainApi::new(services.clone(), limits),
        ui: Ui {
            is_read_only: config.ui_read_only,
        },
        accepts_certificates: config.enable_http_cert_auth,
        services,
    }
}

/// Serves health, metrics and the web UI's Overview immediately, so that they work during startup,
/// and the other endpoints once the member is ready.
fn serve(
    config: &Config,
    member: &Arc<Member>,
    mirror: Option<Arc<Mirror>>,
    sockets: Vec<ClientSocket>,
    root_password: Option<String>,
) -> Result<Arc<ClientThreads>, RunError> {
    let options = ConnectionOptions {
        max_concurrent_streams: config.max_concurrent_streams,
        ping_interval_min: config.grpc_keepalive_min_time,
        ping_interval: config.grpc_keepalive_interval,
        ping_timeout: config.grpc_keepalive_timeout,
    };
    let count = config.client_threads;
    let threads = Arc::new(ClientThreads::start(
        routes(config, member, mirror),
        &options,
        count,
    )?);

    let (metrics_sockets, mut client_sockets): (Vec<_>, Vec<_>) = sockets
        .into_iter()
        .partition(|socket| socket.endpoint.traffic == Traffic::Metrics);
    for socket in metrics_sockets {
        socket.serve(&threads)?;
    }

    if route_flags(config).enable(Flag::Ui) {
        for socket in client_sockets
            .iter_mut()
            .filter(|socket| socket.endpoint.traffic != Traffic::Grpc)
        {
            socket.accept(&threads)?;
        }
        if let Some(url) = config.advertise_client_urls.first() {
            tracing::info!(url = format!("{url}/ui/"), "serving the web UI");
        }
    }

    let client_threads = Arc::clone(&threads);
    let member = Arc::clone(member);
    let mirror_settings = config.mirror.clone();
    let data_directory = config.data_dir.clone();
    let member_directory = config.member_dir();
    tokio::spawn(async move {
        // As in etcd's `EtcdServer.publishV3`, a member is not ready until it has published its
        // name and client URLs.
        tasks::publish(Arc::clone(&member)).await;
        // Wait until this member has caught up with the leader. etcd needs no such step, because it
        // publishes its attributes through Raft at every start.
        if !tasks::catch_up(&member).await {
            return;
        }
        wait_for_cluster_version(&member).await;
        if let Some(password) = root_password {
            tasks::set_root_password(&member, &password).await;
        }
        if let Some(settings) = &mirror_settings {
            crate::mirror::warn_if_never_mirrored(&member.keyspace);
            crate::mirror::remember_source(&member.keyspace, settings, &member_directory);
        }
        member.ready.send_replace(true);

        for socket in client_sockets {
            let claim = AddressClaim::new(&member_directory, &socket);
            if let Some(mirror_settings) = mirror_settings.clone()
                && socket.is_waiting_for_address()
            {
                let keyspace = Arc::clone(&member.keyspace);
                let threads = Arc::clone(&threads);
                let marker = crate::mirror::address_marker(&data_directory, &socket);
                tokio::spawn(async move {
                    let serving = crate::mirror::serve_on_source_address(
                        mirror_settings,
                        keyspace,
                        socket,
                        threads,
                        &marker,
                        &claim,
                    );
                    if let Err(error) = serving.await {
                        tracing::error!(%error, "failed to listen for clients");
                    }
                });
                continue;
            }

            if socket.is_inheritable
                && let Err(error) = claim.record_ownership()
            {
                tracing::warn!(%error, "cannot record that this member owns its client address");
            }
            tracing::info!("ready to serve client requests");
            if let Err(error) = socket.serve(&threads) {
                tracing::error!(%error, "failed to listen for clients");
                return;
            }
        }
        init_daemon::notify_ready();
    });
    Ok(client_threads)
}

/// Waits for the leader to decide a new cluster's version, which takes milliseconds if all members
/// are reachable. Until then, no member can join and version-dependent requests are rejected.
async fn wait_for_cluster_version(member: &Member) {
    let decided = async {
        while member.member_list.current().version().is_none() {
            tokio::time::sleep(VERSION_POLL_INTERVAL).await;
        }
    };
    // Serve clients even after a timeout: the leader may be waiting for members that are down.
    let _ = tokio::time::timeout(CLUSTER_VERSION_WAIT_MAX, decided).await;
}

enum ExitReason {
    Signal,
    Failed(String),
    /// The storage is damaged, and can be repaired.
    Repair,
    /// The member was removed from the cluster.
    Removed,
}

async fn wait_for_exit(signals: &mut Signals, mut events: mpsc::Receiver<PeerEvent>) -> ExitReason {
    tokio::select! {
        signal = signals.recv() => {
            tracing::info!(signal, "received signal; shutting down");
            ExitReason::Signal
        }
        event = events.recv() => match event {
            Some(PeerEvent::Fatal(message)) => ExitReason::Failed(message),
            Some(PeerEvent::Removed) | None => ExitReason::Removed,
        },
    }
}

/// Handles this member's removal. As in etcd, the exit is clean only if the member had become ready
/// (see `serveCtx.serve`).
fn handle_removal(config: &Config, member: &Member) -> Result<(), RunError> {
    tracing::warn!(
        "local-member-id" = format!("{:x}", member.replication.member_id),
        "the member has been permanently removed from the cluster"
    );
    tracing::warn!(
        "data-dir" = %config.data_dir.display(),
        "data-dir used by this member must be removed"
    );
    if *member.ready.borrow() {
        Ok(())
    } else {
        Err(RunError::Removed)
    }
}

/// Makes the clients connect to other members whenever the leader announces this member's removal.
async fn pause_before_removal(member: &Member, clients: &ClientThreads) -> Infallible {
    let mut announced = member.removal_announced.subscribe();
    let pause = PAUSE_ELECTION_TIMEOUTS * member.replication.election_timeout();

    loop {
        for _ in 0..PAUSES_IN_A_ROW_MAX {
            // This cannot fail while `member` holds the sender.
            let _ = announced.changed().await;
            tracing::info!(
                "this member is about to be removed; asking its clients to connect to other members"
            );

            clients.connections().set_paused(true);
            tokio::time::sleep(pause).await;
            clients.connections().set_paused(false);
        }

        // Ignore announcements for a while, so that a removal that keeps failing does not keep this
        // member from serving clients.
        tokio::time::sleep(10 * pause).await;
        announced.mark_unchanged();
    }
}

/// Stops serving clients while the storage is stalled, and resumes afterwards. The steps are in the
/// same order as in [`drain`].
async fn stop_serving_during_storage_stalls(
    member: &Member,
    clients: &ClientThreads,
) -> Infallible {
    let replication = &member.replication;
    let connections = clients.connections();
    let mut stall = member.storage_stall.subscribe();
    // `go_away` needs a timeout, because a new connection from a health probe keeps it from
    // returning.
    let timeout = replication.election_timeout();
    let go_away = async || drop(tokio::time::timeout(timeout, connections.go_away()).await);

    // The waits cannot fail while `member` holds the sender.
    loop {
        let _ = stall.wait_for(Option::is_some).await;
        go_away().await;
        replication.drain(Drain::ExceptKeepAlives);

        // Repeat the GOAWAY for connections that were still in their handshake the first time.
        tokio::time::sleep(timeout).await;
        go_away().await;

        let _ = stall.wait_for(Option::is_none).await;
        replication.resume();
    }
}

/// Stops serving clients and drains their connections, whatever the reason for the exit.
///
/// Each connection gets its GOAWAY before any stream ends. The order matters because clientv3 logs
/// in before it resumes a watch. Without the GOAWAY, it would log in on the same connection, and
/// would end the watch permanently if that login failed.
async fn drain(member: &Member, clients: &ClientThreads, reason: &ExitReason) {
    let replication = &member.replication;
    let connections = clients.connections();
    let timeout = match reason {
        ExitReason::Signal | ExitReason::Repair => replication.request_timeout(),
        // No more writes will complete.
        ExitReason::Failed(_) | ExitReason::Removed => replication.election_timeout(),
    };

    let drained = async {
        connections.start_draining().await;
        replication.drain(Drain::All);
        connections.wait_until_drained().await;
    };
    if tokio::time::timeout(timeout, drained).await.is_err() {
        tracing::warn!("disconnecting clients that did not read their responses in time");
    }
}

/// Shuts everything down. With `is_graceful`, transfers leadership and flushes first.
async fn stop(config: &Config, member: &Member, stop: &watch::Sender<bool>, is_graceful: bool) {
    log_shutdown(config, "closing etcd server");
    if is_graceful {
        stop_gracefully(member, config.election_timeout).await;
    }
    member.replication.drain(Drain::All);
    stop.send_replace(true);
    member.keyspace.state().close();
    member.replication.consensus.shutdown().await;
    // Flushing traces blocks on the collector connection, which this thread drives.
    if traces::is_enabled() && tokio::task::spawn_blocking(traces::stop).await.is_err() {
        tracing::warn!("failed to flush traces");
    }
    log_shutdown(config, "closed etcd server");
    // The process is about to exit. Closing the database would needlessly wait for its background
    // work.
    std::mem::forget(member.keyspace.reader());
}

/// etcd's log lines at the start and end of a shutdown.
fn log_shutdown(config: &Config, text: &'static str) {
    let urls =
        |urls: &[ListenUrl]| -> Vec<String> { urls.iter().map(ToString::to_string).collect() };
    log::record(
        Level::Info,
        log::here!(),
        text,
        &[
            ("name", config.name.as_str().into()),
            ("data-dir", config.data_dir.display().to_string().into()),
            (
                "advertise-peer-urls",
                urls(&config.initial_advertise_peer_urls).into(),
            ),
            (
                "advertise-client-urls",
                urls(&config.advertise_client_urls).into(),
            ),
        ],
    );
}

/// The most up-to-date healthy voter, breaking ties by connection age. Slow members come last. If a
/// voter does not report its health within `timeout`, trying it is still better than an election.
async fn choose_successor(member: &Member, timeout: Duration) -> Option<MemberId> {
    let replication = &member.replication;
    let voters = replication.status().voters;
    let mut peers = replication.consensus.progress();
    peers.retain(|peer| voters.contains(&peer.id));
    let reports = replication.peer_health.reports();
    peers.sort_by_cached_key(|peer| {
        let is_slow = (reports.get(&peer.id))
            .is_some_and(|it| it.is_slow || it.is_behind || it.is_storage_stalled);
        let active_for = replication.peer_health.active_for(peer.id);
        (!is_slow, peer.matched, active_for)
    });

    let deadline = tokio::time::Instant::now() + timeout;
    for peer in peers.iter().rev() {
        if tokio::time::timeout_at(deadline, member.is_healthy(peer.id)).await != Ok(false) {
            return Some(peer.id);
        }
    }
    None
}

/// Transfers leadership, and flushes the engine.
async fn stop_gracefully(member: &Member, election_timeout: Duration) {
    let started = Instant::now();
    // A longer leadership transfer would block clients for more time than an ordinary election.
    let transfer_timeout = election_timeout * 7 / 10;
    let replication = &member.replication;
    if replication.is_leader() {
        match choose_successor(member, transfer_timeout / 3).await {
            Some(target) => {
                let remaining = transfer_timeout.saturating_sub(started.elapsed());
                let transfer = replication
                    .consensus
                    .transfer_leader(target, remaining)
                    .await;
                match transfer {
                    Ok(()) => tracing::info!(
                        "new-leader-member-id" = format!("{target:x}"),
                        took = ?started.elapsed(),
                        "leadership transfer finished"
                    ),
                    Err(error) => tracing::warn!(%error, "leadership transfer failed"),
                }
            }
            None if replication.status().voters.len() > 1 => {
                tracing::warn!("skipped leadership transfer: no other voter is healthy");
            }
            None => tracing::info!("skipped leadership transfer for single voting member cluster"),
        }
    }

    let engine = member.keyspace.reader().engine();
    let flush = tokio::task::spawn_blocking(move || engine.flush());
    let remaining = (transfer_timeout + FINAL_FLUSH_TIMEOUT).saturating_sub(started.elapsed());
    if tokio::time::timeout(remaining, flush).await.is_err() {
        tracing::info!("the final flush timed out; the next start will replay the log instead");
    }
}
