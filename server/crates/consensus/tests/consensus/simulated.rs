//! Members without threads, in virtual time, connected by in-memory pipes. This tests the timers
//! without noise from the host.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::BoxFuture;
use metastore_consensus::state_machine::StateMachine as _;
use metastore_consensus::{
    BoxedStream, Connector, Consensus, ConsensusOptions, InboundStream, Listener, Negotiation,
    PEER_MAGIC, PeerAddress, Recovery, StorageSpace, bootstrap_cluster,
};
use metastore_proto::peer::{Channel, Hello};
use metastore_proto::{LogIndex, MemberId, Term};
use metastore_raft_log::{LogIdentity, LogOptions, LogPosition, RaftLog, RealDisk};
use parking_lot::Mutex;
use prost::Message;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, DuplexStream, duplex, split};
use tokio::sync::{mpsc, watch};
use tokio::task::AbortHandle;
use tokio::time::Instant;

use super::cluster::{
    CLUSTER, ECHO, RecordingHandler, Resolver, eventually, wait_until, with_timeout,
};
use super::network::Network;
use super::state_machine::TestStateMachine;

/// Forwards bytes to a member until either side closes.
async fn forward(
    pipes: Arc<PipeNetwork>,
    (sender_id, receiver_id): (u64, u64),
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
) {
    let latency = pipes.latency;
    let (sender, mut receiver) = mpsc::unbounded_channel::<(Instant, Vec<u8>)>();

    let link = pipes.clone();
    let sending = async move {
        let mut buffer = vec![0; 16 * 1024];
        while let Ok(count @ 1..) = from.read(&mut buffer).await {
            link.transmit(receiver_id, count).await;
            let message = (Instant::now() + latency, buffer[..count].to_vec());
            if sender.send(message).is_err() {
                return;
            }
        }
    };

    let receiving = async move {
        let mut is_handshake = true;
        let mut is_append = false;
        // Detect append connections by their channel, which is the last field of a `Hello`.
        let append = Hello {
            channel: Channel::Append.into(),
            ..Hello::default()
        }
        .encode_to_vec();

        while let Some((at, bytes)) = receiver.recv().await {
            if is_append && *pipes.appends_blocked.lock() == Some(sender_id) {
                continue;
            }
            is_append |= bytes.ends_with(&append);

            tokio::time::sleep_until(at).await;
            let paused = *pipes.paused.lock();
            if let Some((paused, until)) = paused
                && [sender_id, receiver_id].contains(&paused)
            {
                tokio::time::sleep_until(until).await;
            }

            if *pipes.inbound_blocked.lock() == Some(receiver_id)
                || *pipes.one_way_partition.lock() == Some((sender_id, receiver_id))
            {
                continue;
            }
            if !std::mem::take(&mut is_handshake)
                && *pipes.blocked_after_handshake.lock() == Some(receiver_id)
            {
                continue;
            }

            if to.write_all(&bytes).await.is_err() {
                return;
            }
        }
        let _ = to.shutdown().await;
    };

    tokio::join!(sending, receiving);
}

/// The simulated network. A member's port is its ID.
#[derive(Default)]
struct PipeNetwork {
    /// One-way latency.
    latency: Duration,
    /// Traffic to and from this member is held until the given time.
    paused: Mutex<Option<(u64, Instant)>>,
    /// A member that can send but not receive.
    inbound_blocked: Mutex<Option<u64>>,
    /// A member that can connect, but receives nothing after the handshake.
    blocked_after_handshake: Mutex<Option<u64>>,
    /// A one-way partition from the first member to the second.
    one_way_partition: Mutex<Option<(u64, u64)>>,
    /// A member whose append connections carry nothing after the handshake.
    appends_blocked: Mutex<Option<u64>>,
    /// Whether new connections get no response.
    established_only: AtomicBool,
    /// By member: inbound bytes per second, and when the link is next free. Unlimited if absent.
    bandwidths: Mutex<BTreeMap<u64, (u64, Instant)>>,
    listeners: Mutex<BTreeMap<u16, mpsc::UnboundedSender<DuplexStream>>>,
    /// Connections by destination port. Aborting one closes both sides.
    connections: Mutex<Vec<(u16, AbortHandle)>>,
}

impl PipeNetwork {
    fn limit_bandwidth(&self, member: u64, bytes_per_second: u64) {
        let link = (bytes_per_second, Instant::now());
        self.bandwidths.lock().insert(member, link);
    }

    /// Waits until `bytes` have crossed the link to `member`, which all connections share.
    async fn transmit(&self, member: u64, bytes: usize) {
        let until = {
            let mut bandwidths = self.bandwidths.lock();
            let Some((bytes_per_second, free_at)) = bandwidths.get_mut(&member) else {
                return;
            };
            let seconds = bytes as f64 / *bytes_per_second as f64;
            *free_at = Instant::now().max(*free_at) + Duration::from_secs_f64(seconds);
            *free_at
        };
        tokio::time::sleep_until(until).await;
    }
}

struct PipeConnector(Arc<PipeNetwork>, u64);

impl Connector for PipeConnector {
    fn connect(&self, address: PeerAddress) -> BoxFuture<'static, io::Result<BoxedStream>> {
        let PeerAddress::Tcp { port, .. } = address else {
            panic!("the simulated network uses only TCP addresses");
        };
        let pipes = self.0.clone();
        let member = self.1;
        Box::pin(async move {
            let refused = || io::Error::from(io::ErrorKind::ConnectionRefused);
            if pipes.established_only.load(Ordering::Relaxed) {
                return std::future::pending().await;
            }

            // The TCP handshake takes one round trip.
            tokio::time::sleep(2 * pipes.latency).await;
            let listener = pipes.listeners.lock().get(&port).cloned();
            let listener = listener.ok_or_else(refused)?;
            let (client, client_relay) = duplex(64 * 1024);
            let (server, server_relay) = duplex(64 * 1024);
            listener.send(server).map_err(|_| refused())?;

            let network = pipes.clone();
            let relay_task = tokio::spawn(async move {
                let (from_client, to_client) = split(client_relay);
                let (from_server, to_server) = split(server_relay);
                tokio::join!(
                    forward(
                        network.clone(),
                        (member, port.into()),
                        from_client,
                        to_server
                    ),
                    forward(network, (port.into(), member), from_server, to_client)
                );
            });

            pipes
                .connections
                .lock()
                .push((port, relay_task.abort_handle()));
            Ok(Box::new(client) as BoxedStream)
        })
    }
}

struct PipeListener(mpsc::UnboundedReceiver<DuplexStream>);

impl Listener for PipeListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Negotiation>> {
        Box::pin(async move {
            let Some(mut stream) = self.0.recv().await else {
                return std::future::pending().await;
            };
            Ok(Box::pin(async move {
                let mut magic = [0; PEER_MAGIC.len()];
                stream.read_exact(&mut magic).await?;
                assert_eq!(magic, PEER_MAGIC);
                Ok(Some(InboundStream {
                    stream: Box::new(stream),
                    is_encrypted: false,
                }))
            }) as Negotiation)
        })
    }
}

pub fn default_options() -> ConsensusOptions {
    ConsensusOptions::new(CLUSTER, MemberId(0))
}

fn frequent_snapshots() -> ConsensusOptions {
    ConsensusOptions {
        snapshot_entries: 40,
        snapshot_catchup_entries: 10,
        ..default_options()
    }
}

pub struct SimulatedCluster {
    pub members: BTreeMap<u64, Consensus>,
    /// How long each member's log takes to write. Members without an entry write at once.
    sync_times: BTreeMap<u64, Duration>,
    /// Pauses each member's applies.
    pub apply_pauses: BTreeMap<u64, watch::Sender<bool>>,
    network: Arc<Network>,
    state_machines: BTreeMap<u64, Arc<TestStateMachine>>,
    pub recoveries: BTreeMap<u64, Arc<Mutex<Option<Recovery>>>>,
    pipes: Arc<PipeNetwork>,
    directory: tempfile::TempDir,
}

impl SimulatedCluster {
    /// Starts members 1 to 3 with this one-way latency.
    async fn start(options: ConsensusOptions, latency: Duration, seed: u64) -> Self {
        Self::start_with_sync_times(options, latency, seed, BTreeMap::new()).await
    }

    pub async fn start_with_sync_times(
        options: ConsensusOptions,
        latency: Duration,
        seed: u64,
        sync_times: BTreeMap<u64, Duration>,
    ) -> Self {
        let mut cluster = Self {
            members: BTreeMap::new(),
            sync_times,
            apply_pauses: BTreeMap::new(),
            network: Arc::default(),
            state_machines: BTreeMap::new(),
            recoveries: BTreeMap::new(),
            pipes: Arc::new(PipeNetwork {
                latency,
                ..PipeNetwork::default()
            }),
            directory: tempfile::tempdir().unwrap(),
        };
        cluster.start_members(options, seed).await;
        cluster
    }

    async fn start_members(&mut self, options: ConsensusOptions, seed: u64) {
        for member_id in [1, 2, 3].map(MemberId) {
            let options = ConsensusOptions {
                member_id,
                random_seed: Some(seed),
                ..options.clone()
            };
            self.start_member(options).await;
        }
    }

    /// Stops a member. After a crash, its address `refuses_connections`.
    pub async fn stop_member(&mut self, member: u64, refuses_connections: bool) {
        if refuses_connections {
            self.pipes.listeners.lock().remove(&(member as u16));
        }
        self.members.remove(&member).unwrap().shutdown().await;
    }

    pub async fn start_member(&mut self, options: ConsensusOptions) {
        let network = self.network.clone();
        let member = options.member_id.0;
        let port = member as u16;
        let (sender, receiver) = mpsc::unbounded_channel();
        self.pipes.listeners.lock().insert(port, sender);
        let address = PeerAddress::Tcp {
            host: "pipe".to_owned(),
            port,
            encrypted: false,
        };
        network.set_address(member, address);

        let directory = self.directory.path().join(member.to_string());
        let identity = LogIdentity {
            cluster_id: CLUSTER,
            member_id: MemberId(member),
        };
        let log_options = LogOptions {
            segment_bytes: 64 * 1024,
            ..LogOptions::default()
        };
        let path = directory.join("log");
        let disk = Arc::new(RealDisk);
        let mut log =
            RaftLog::open_inline(disk.clone(), &path, identity, log_options.clone()).unwrap();
        bootstrap_cluster(&log, MemberId(member), [1, 2, 3].map(MemberId).into()).unwrap();
        if let Some(sync_time) = self.sync_times.get(&member) {
            log.close();
            log = RaftLog::open_stepwise(disk, &path, identity, log_options).unwrap();
            tokio::spawn(write_slowly(log.clone(), *sync_time));
        }

        let state_machine = Arc::new(TestStateMachine::open(&directory.join("state_machine")));
        let recovery = self.recoveries.entry(member).or_default().clone();
        let consensus = Consensus::start_in_current_runtime(
            ConsensusOptions {
                health: Some(recovery),
                is_apply_paused: Some(self.apply_pauses.entry(member).or_default().subscribe()),
                ..options
            },
            log,
            state_machine.clone(),
            Arc::new(Resolver {
                network: network.clone(),
                state_machine: state_machine.clone(),
            }),
            Arc::new(PipeConnector(self.pipes.clone(), member)),
            vec![Box::new(PipeListener(receiver))],
            Arc::new(RecordingHandler::default()),
        )
        .await
        .unwrap();

        self.members.insert(member, consensus);
        self.state_machines.insert(member, state_machine);
    }

    /// Waits until all members agree on a leader.
    pub async fn leader(&self) -> u64 {
        eventually("a leader", || {
            let leader = self.members[&1].leader()?;
            self.members
                .values()
                .all(|node| node.leader() == Some(leader))
                .then_some(leader.0)
        })
        .await
    }

    async fn leader_after_first_write(&self) -> u64 {
        let leader = self.leader().await;
        self.members[&leader].propose("first".into()).await.unwrap();
        leader
    }
}

/// Completes each write of the log after `sync_time`.
async fn write_slowly(log: RaftLog, sync_time: Duration) {
    loop {
        if log.queued_bytes() == 0 {
            tokio::time::sleep(Duration::from_millis(10)).await;
            continue;
        }
        tokio::time::sleep(sync_time).await;
        if !log.step() {
            return;
        }
    }
}

/// Starts a cluster without latency and commits one write. Returns the cluster and its leader.
pub async fn start_with_leader(options: ConsensusOptions, seed: u64) -> (SimulatedCluster, u64) {
    let cluster = SimulatedCluster::start(options, Duration::ZERO, seed).await;
    let leader = cluster.leader_after_first_write().await;
    (cluster, leader)
}

/// Asserts that three members with this latency keep their leader for 20 seconds, and that each
/// write and linearizable read takes little more than a round trip.
async fn assert_stable_leader(latency: Duration, heartbeat: Duration, election: Duration) {
    let seed = metastore_mutations::seed();
    let options = ConsensusOptions {
        heartbeat_interval: heartbeat,
        election_timeout: election,
        ..default_options()
    };
    let cluster = SimulatedCluster::start(options, latency, seed).await;
    let leader = cluster.leader().await;
    let consensus = &cluster.members[&leader];

    // The first write also opens connections, which takes a few round trips.
    while let Err(error) = consensus.propose("first".into()).await {
        println!("round trip {:?}: {error}", 2 * latency);
        tokio::time::sleep(heartbeat).await;
    }

    let term = consensus.status().term;
    let round_trip = 2 * latency;
    let limit = round_trip * 6 / 5 + IMMEDIATE;
    let mut slowest = [Duration::ZERO; 2];
    let end = Instant::now() + Duration::from_secs(20);

    while Instant::now() < end {
        let started = Instant::now();
        let written = consensus.propose("write".into()).await;
        written.unwrap_or_else(|error| panic!("{error}; random_seed = {seed}"));
        slowest[0] = slowest[0].max(started.elapsed());

        let started = Instant::now();
        let read = consensus.read_index().await;
        read.unwrap_or_else(|error| panic!("{error}; random_seed = {seed}"));
        slowest[1] = slowest[1].max(started.elapsed());
        tokio::time::sleep(Duration::from_millis(70)).await;
    }

    assert_eq!(
        consensus.status().term,
        term,
        "the leader changed; random_seed = {seed}"
    );
    assert!(
        slowest.iter().all(|time| *time <= limit),
        "a write and a read took up to {slowest:?}, limit {limit:?}; random_seed = {seed}"
    );
}

/// Default timers, with cross-region and intercontinental latencies.
#[tokio::test(start_paused = true)]
async fn the_leader_is_stable_on_high_latency_links() {
    for round_trip in [120, 300] {
        let latency = Duration::from_millis(round_trip) / 2;
        assert_stable_leader(latency, Duration::from_millis(100), Duration::from_secs(1)).await;
    }
}

/// Uses the timers that etcd's tuning guide recommends for a round trip of 300 ms.
#[tokio::test(start_paused = true)]
async fn the_leader_is_stable_with_timers_tuned_to_the_round_trip() {
    let latency = Duration::from_millis(150);
    assert_stable_leader(latency, Duration::from_millis(300), Duration::from_secs(3)).await;
}

/// Without writes, only heartbeats renew the leader lease, and their responses are slow, as on a
/// satellite link or with bufferbloat.
#[tokio::test(start_paused = true)]
async fn a_distant_leader_accepts_writes_after_being_idle() {
    for round_trip in [450, 600, 800].map(Duration::from_millis) {
        let seed = metastore_mutations::seed();
        let cluster = SimulatedCluster::start(default_options(), round_trip / 2, seed).await;
        let leader = cluster.leader().await;
        let consensus = &cluster.members[&leader];
        let follower = &cluster.members[&(leader % 3 + 1)];
        let context = format!("round trip {round_trip:?}, random_seed = {seed}");

        let mut term = 0;
        // The first calls also open connections.
        for limit in [20 * round_trip, 2 * round_trip, 2 * round_trip] {
            let started = Instant::now();
            while let Err(error) = consensus.propose("write".into()).await {
                assert!(started.elapsed() < limit, "{error}; {context}");
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
            while let Err(error) = follower.read_index().await {
                assert!(started.elapsed() < limit, "{error}; {context}");
            }

            let elapsed = started.elapsed();
            assert!(
                elapsed < limit + 2 * round_trip + IMMEDIATE,
                "{elapsed:?}; {context}"
            );
            let new_term = consensus.status().term.0;
            assert!(
                [0, new_term].contains(&term),
                "the leader changed; {context}"
            );

            term = new_term;
            tokio::time::sleep(Duration::from_secs(3)).await;
        }
    }
}

/// Candidates that start within one message delay of each other split the vote.
#[tokio::test(start_paused = true)]
async fn distant_members_do_not_keep_splitting_the_vote() {
    for seed in 0..20 {
        let cluster =
            SimulatedCluster::start(default_options(), Duration::from_millis(400), seed).await;
        let term = cluster.members[&cluster.leader().await].term();
        assert!(term.0 < 8, "term {term}; random_seed = {seed}");
        for consensus in cluster.members.values() {
            consensus.shutdown().await;
        }
    }
}

/// Measures how long the cluster is leaderless after its leader stops. `refuses_connections` makes
/// the leader's address refuse connections, as after a crash.
async fn measure_outage(seed: u64, refuses_connections: bool, latency: Duration) -> Duration {
    let mut cluster = SimulatedCluster::start(default_options(), latency, seed).await;
    let leader = eventually("a leader", || cluster.members[&1].leader())
        .await
        .0;
    cluster.members[&leader]
        .propose("simulated".into())
        .await
        .unwrap();
    let stopped_at = Instant::now();
    cluster.stop_member(leader, refuses_connections).await;
    eventually("another leader", || {
        let mut leaders = cluster.members.values().map(Consensus::leader);
        let first = leaders.next()??;
        (first.0 != leader && leaders.all(|other| other == Some(first))).then_some(())
    })
    .await;
    let outage = stopped_at.elapsed();
    wait_until("the survivors have applied the command", || {
        let has_applied = |id: &u64| cluster.state_machines[id].commands() == ["simulated"];
        cluster.members.keys().all(has_applied)
    })
    .await;
    outage
}

/// With default timers (100 ms, 1 s), a silent leader is usually replaced after one to two election
/// timeouts, and later only after a split vote.
#[tokio::test(start_paused = true)]
async fn a_dead_leader_is_replaced_within_a_few_election_timeouts() {
    let seed = metastore_mutations::seed();
    let outage = measure_outage(seed, false, Duration::ZERO).await;
    assert!(
        (Duration::from_millis(900)..Duration::from_millis(6000)).contains(&outage),
        "no leader for {outage:?}; random_seed = {seed}"
    );
}

/// A member uses a shorter election timeout at startup, but only until it first sees a leader.
/// Split votes may slow down a few runs.
#[tokio::test(start_paused = true)]
async fn the_first_failover_after_a_start_takes_one_election_timeout() {
    let mut outages = Vec::new();
    for seed in 0..9 {
        outages.push(measure_outage(seed, false, Duration::from_millis(1)).await);
    }
    outages.sort();
    assert!(outages[4] < Duration::from_millis(1750), "{outages:?}");
}

#[tokio::test(start_paused = true)]
async fn a_crashed_leader_is_replaced_immediately() {
    for round_trip in [0, 40, 120].map(Duration::from_millis) {
        let seed = metastore_mutations::seed();
        let outage = measure_outage(seed, true, round_trip / 2).await;
        // A failover takes four exchanges: a probe of the leader's address, a poll of the other
        // voters, a vote and a heartbeat. Each of the last three may need a new connection.
        let limit = Duration::from_millis(100) + 10 * round_trip;
        assert!(
            outage < limit,
            "no leader for {outage:?} at a round trip of {round_trip:?}; random_seed = {seed}"
        );
    }
}

/// Asserts for `duration` that no member's published status lacks a leader that the member already
/// knows. The API rejects requests with `no leader` based on the published status.
async fn assert_leader_is_published(cluster: &SimulatedCluster, duration: Duration, seed: u64) {
    let end = Instant::now() + duration;
    let mut in_sync_at = BTreeMap::new();
    while Instant::now() < end {
        for (member, consensus) in &cluster.members {
            let published = consensus.watch_status().borrow().leader;
            let in_sync_at = in_sync_at.entry(member).or_insert_with(Instant::now);
            if published.is_some() || consensus.leader().is_none() {
                *in_sync_at = Instant::now();
            }
            assert!(
                in_sync_at.elapsed() < IMMEDIATE,
                "member {member} has not published its leader; random_seed = {seed}"
            );
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
    }

    for (member, consensus) in &cluster.members {
        assert!(
            consensus.leader().is_some(),
            "member {member} has no leader; random_seed = {seed}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_leader_is_published_without_waiting_for_a_heartbeat() {
    let seed = metastore_mutations::seed();
    let cluster = SimulatedCluster::start(default_options(), Duration::from_millis(1), seed).await;
    assert_leader_is_published(&cluster, Duration::from_secs(10), seed).await;

    for _ in 0..5 {
        let leader = cluster.leader().await;
        let target = MemberId(leader % 3 + 1);
        let transfer = cluster.members[&leader].transfer_leader(target, Duration::from_secs(5));
        let observation = assert_leader_is_published(&cluster, Duration::from_millis(330), seed);
        let (transferred, ()) = tokio::join!(transfer, observation);
        transferred.unwrap();
    }
}

/// After a pause, a follower can regain its leader without any change of term or role.
#[tokio::test(start_paused = true)]
async fn a_regained_leader_is_published_without_waiting_for_a_heartbeat() {
    let seed = metastore_mutations::seed();
    // Two lengths, so that at least one pause ends between two heartbeats.
    for pause in [1130, 1170].map(Duration::from_millis) {
        let (cluster, leader) = start_with_leader(default_options(), seed).await;
        let follower = leader % 3 + 1;
        *cluster.pipes.paused.lock() = Some((follower, Instant::now() + pause));
        assert_leader_is_published(&cluster, Duration::from_secs(6), seed).await;
    }
}

/// The leader crashes, and only the recovering member could win an election. Neither its timers,
/// openraft's, the detection of the crash nor an explicit request may start one.
#[tokio::test(start_paused = true)]
async fn a_recovering_member_never_campaigns() {
    let lost = LogPosition {
        term: Term(100),
        index: LogIndex(100),
    };
    for recovery in [Recovery::Unconfirmed, Recovery::CatchingUp(Some(lost))] {
        let seed = metastore_mutations::seed();
        let (mut cluster, leader) = start_with_leader(default_options(), seed).await;
        let recovering = leader % 3 + 1;
        let term = cluster.members[&recovering].term();

        *cluster.recoveries[&recovering].lock() = Some(recovery);
        cluster.pipes.listeners.lock().remove(&(leader as u16));
        cluster.members.remove(&leader).unwrap().shutdown().await;
        let consensus = &cluster.members[&recovering];
        consensus.campaign().await;
        tokio::time::sleep(20 * default_options().election_timeout).await;
        assert_eq!(consensus.term(), term, "{recovery:?}; random_seed = {seed}");

        // Nothing but the recovery has prevented an election.
        *cluster.recoveries[&recovering].lock() = None;
        wait_until("a new leader", || {
            cluster.members.values().any(Consensus::is_leader)
        })
        .await;
    }
}

/// Restarted followers do not wait for the lease of their former leader to expire.
#[tokio::test(start_paused = true)]
async fn a_restarted_cluster_elects_a_leader_within_one_election_timeout() {
    let mut outages = Vec::new();
    for seed in 0..5 {
        let (mut cluster, _) = start_with_leader(default_options(), seed).await;
        for member in std::mem::take(&mut cluster.members).into_values() {
            member.shutdown().await;
        }

        let started = Instant::now();
        cluster.start_members(default_options(), seed).await;
        cluster.leader().await;
        outages.push(started.elapsed());
    }
    outages.sort();
    assert!(
        outages[2] < default_options().election_timeout,
        "{outages:?}"
    );
}

/// The leader refuses new connections, and its existing ones close one at a time, as when
/// followers' disks stall.
#[tokio::test(start_paused = true)]
async fn a_leader_with_an_open_connection_is_not_replaced() {
    let seed = metastore_mutations::seed();
    let cluster = SimulatedCluster::start(default_options(), Duration::ZERO, seed).await;
    let leader = eventually("a leader", || cluster.members[&1].leader())
        .await
        .0;
    cluster.members[&leader]
        .propose("first".into())
        .await
        .unwrap();
    let term = cluster.members[&leader].status().term;

    cluster.pipes.listeners.lock().remove(&(leader as u16));
    for _ in 0..3 {
        let connections = std::mem::take(&mut *cluster.pipes.connections.lock());
        for (to, connection) in connections {
            if u64::from(to) == leader {
                continue;
            }
            connection.abort();
            tokio::time::sleep(Duration::from_millis(300)).await;
            cluster.members[&leader]
                .propose("more".into())
                .await
                .unwrap();
        }
    }

    for consensus in cluster.members.values() {
        let status = consensus.status();
        assert_eq!(
            (status.leader, status.term),
            (Some(MemberId(leader)), term),
            "random_seed = {seed}"
        );
    }
}

/// Such a pause occurs, for example, during a live migration of the leader's VM.
#[tokio::test(start_paused = true)]
async fn a_pause_below_the_election_timeout_causes_no_election() {
    let seed = metastore_mutations::seed();
    let cluster = SimulatedCluster::start(default_options(), Duration::ZERO, seed).await;
    let leader = eventually("a leader", || cluster.members[&1].leader())
        .await
        .0;
    let consensus = &cluster.members[&leader];
    consensus.propose("first".into()).await.unwrap();
    let term = consensus.status().term;
    for _ in 0..10 {
        *cluster.pipes.paused.lock() = Some((leader, Instant::now() + Duration::from_millis(900)));
        tokio::time::sleep(Duration::from_secs(3)).await;
        consensus.propose("more".into()).await.unwrap();
    }
    assert_eq!(
        consensus.status().term,
        term,
        "the leader changed; random_seed = {seed}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_cannot_receive_is_replaced() {
    let seed = metastore_mutations::seed();
    let cluster = SimulatedCluster::start(default_options(), Duration::ZERO, seed).await;
    let leader = eventually("a leader", || cluster.members[&1].leader())
        .await
        .0;
    cluster.members[&leader]
        .propose("first".into())
        .await
        .unwrap();
    *cluster.pipes.inbound_blocked.lock() = Some(leader);
    let others = [leader % 3 + 1, (leader + 1) % 3 + 1].map(|id| &cluster.members[&id]);
    eventually("another leader", || {
        let next = others[0].leader().filter(|next| next.0 != leader)?;
        (others[1].leader() == Some(next)).then_some(())
    })
    .await;
}

/// The leader's heartbeats keep arriving over new connections, so followers time out only once
/// CheckQuorum fails.
#[tokio::test(start_paused = true)]
async fn a_leader_that_connects_but_gets_no_responses_is_replaced() {
    let (cluster, leader) = start_with_leader(default_options(), 1).await;
    *cluster.pipes.blocked_after_handshake.lock() = Some(leader);
    let follower = &cluster.members[&(leader % 3 + 1)];
    eventually("another leader", || {
        follower.leader().filter(|next| next.0 != leader)
    })
    .await;
}

/// The leader must step down even though followers acknowledge its extra heartbeats on the control
/// connection.
#[tokio::test(start_paused = true)]
async fn a_leader_without_append_connections_steps_down() {
    let (cluster, leader) = start_with_leader(default_options(), 1).await;
    *cluster.pipes.appends_blocked.lock() = Some(leader);
    let old_leader = &cluster.members[&leader];
    let next = eventually("another leader", || {
        old_leader.leader().filter(|next| next.0 != leader)
    });
    cluster.members[&next.await.0]
        .propose("second".into())
        .await
        .unwrap();
}

/// If the leader kept only one heartbeat in flight, the last acknowledged one would be up to two
/// round trips old, which exceeds the election timeout here.
#[tokio::test(start_paused = true)]
async fn an_idle_leader_on_a_high_latency_link_never_reports_quorum_loss() {
    let cluster = SimulatedCluster::start(default_options(), Duration::from_millis(300), 1).await;
    cluster.leader().await;
    // Opening the connections takes a few round trips.
    tokio::time::sleep(Duration::from_secs(10)).await;
    let leader = &cluster.members[&cluster.leader().await];
    for _ in 0..100 {
        assert!(leader.is_leader());
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// On these links, sending a request near etcd's default size limit can outlast the peer timeouts.
#[tokio::test(start_paused = true)]
async fn a_large_write_on_a_slow_link_is_limited_only_by_bandwidth() {
    const BYTES: usize = 1_400_000;
    for bytes_per_second in [2_000_000, 200_000] {
        let seed = metastore_mutations::seed();
        let (cluster, leader) = start_with_leader(default_options(), seed).await;
        for member in 1..=3 {
            cluster.pipes.limit_bandwidth(member, bytes_per_second);
        }
        let consensus = &cluster.members[&leader];
        let term = consensus.status().term;
        let started = Instant::now();
        consensus.propose(vec![7; BYTES].into()).await.unwrap();
        let transfer_time = Duration::from_secs_f64(BYTES as f64 / bytes_per_second as f64);
        let elapsed = started.elapsed();
        assert!(
            elapsed < transfer_time * 6 / 5,
            "{elapsed:?} instead of {transfer_time:?}; random_seed = {seed}"
        );
        assert_eq!(consensus.status().term, term, "random_seed = {seed}");
    }
}

/// Models a lease renewal that is forwarded while clients write large values through the same
/// follower.
#[tokio::test(start_paused = true)]
async fn a_small_call_does_not_wait_for_large_ones() {
    const LARGE_CALLS: usize = 20;
    let seed = metastore_mutations::seed();
    let (cluster, leader) = start_with_leader(default_options(), seed).await;
    let follower = &cluster.members[&(leader % 3 + 1)];
    let limit = Duration::from_secs(60);
    let call = |bytes| follower.call_peer(MemberId(leader), ECHO, vec![7; bytes].into(), limit);
    call(1).await.unwrap();
    cluster.pipes.limit_bandwidth(leader, 2_000_000);
    let started = Instant::now();
    let large_calls = futures::future::join_all((0..LARGE_CALLS).map(|_| call(1_000_000)));
    let small_call = async {
        tokio::time::sleep(Duration::from_millis(100)).await;
        let started = Instant::now();
        call(1).await.unwrap();
        started.elapsed()
    };
    let (large_calls, elapsed) = tokio::join!(large_calls, small_call);
    assert!(large_calls.iter().all(Result::is_ok), "{large_calls:?}");
    assert!(
        started.elapsed() > Duration::from_secs(9),
        "the large calls finished too soon"
    );
    assert!(
        elapsed < Duration::from_millis(100),
        "the small call took {elapsed:?}"
    );
}

/// Proposes twenty small writes per second until aborted.
fn write_continuously(consensus: &Consensus) -> tokio::task::JoinHandle<()> {
    let consensus = consensus.clone();
    tokio::spawn(async move {
        loop {
            consensus.propose(vec![7; 100].into()).await.unwrap();
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    })
}

/// The log is purged every 40 entries, and the snapshot transfer takes six seconds.
#[tokio::test(start_paused = true)]
async fn a_member_that_needs_a_snapshot_gets_one_while_clients_write() {
    let seed = metastore_mutations::seed();
    let (cluster, leader) = start_with_leader(frequent_snapshots(), seed).await;
    let consensus = &cluster.members[&leader];
    let lagging_id = leader % 3 + 1;
    let lagging_follower = &cluster.members[&lagging_id];
    let state_machine = &cluster.state_machines[&lagging_id];
    *cluster.pipes.inbound_blocked.lock() = Some(lagging_id);
    let writer_task = write_continuously(consensus);
    let applied = lagging_follower.applied_index();
    eventually("the follower's next entry is purged", || {
        consensus
            .log_state()
            .purged
            .filter(|purged| purged.index > applied)
    })
    .await;
    cluster.pipes.limit_bandwidth(lagging_id, 200_000);
    *cluster.pipes.inbound_blocked.lock() = None;
    wait_until("the follower catches up", || {
        let installed = state_machine.installs.load(Ordering::Relaxed) > 0;
        installed && lagging_follower.applied_index().0 + 20 > consensus.applied_index().0
    })
    .await;
    tokio::time::sleep(Duration::from_secs(10)).await;
    writer_task.abort();
    let sent = consensus.counters().snapshots_sent;
    assert!(sent <= 2, "{sent} snapshots; random_seed = {seed}");
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_needs_no_new_connection() {
    let (cluster, leader) = start_with_leader(frequent_snapshots(), 1).await;
    let lagging_id = leader % 3 + 1;
    let next = (leader + 1) % 3 + 1;
    let lagging_follower = &cluster.members[&lagging_id];
    let state_machine = &cluster.state_machines[&lagging_id];
    tokio::time::sleep(Duration::from_secs(1)).await;
    cluster
        .pipes
        .established_only
        .store(true, Ordering::Relaxed);
    *cluster.pipes.one_way_partition.lock() = Some((leader, lagging_id));
    let writer_task = write_continuously(&cluster.members[&leader]);
    eventually("the follower's next entry is purged", || {
        let purged = cluster.members[&next].log_state().purged;
        purged.filter(|purged| purged.index > lagging_follower.applied_index())
    })
    .await;
    writer_task.abort();
    cluster.members[&leader]
        .transfer_leader(MemberId(next), Duration::from_secs(2))
        .await
        .unwrap();
    wait_until("a snapshot", || {
        state_machine.installs.load(Ordering::Relaxed) > 0
    })
    .await;
}

/// The leader hangs while sending a snapshot to a follower. The next leader needs that follower for
/// its quorum.
#[tokio::test(start_paused = true)]
async fn a_stalled_snapshot_does_not_block_the_next_one() {
    let seed = metastore_mutations::seed();
    let (cluster, leader) = start_with_leader(frequent_snapshots(), seed).await;
    let consensus = &cluster.members[&leader];
    let lagging_id = leader % 3 + 1;
    let next = (leader + 1) % 3 + 1;

    *cluster.pipes.inbound_blocked.lock() = Some(lagging_id);
    let writer_task = write_continuously(consensus);
    let applied = cluster.members[&lagging_id].applied_index();
    eventually("the follower's next entry is purged", || {
        consensus
            .log_state()
            .purged
            .filter(|purged| purged.index > applied)
    })
    .await;
    writer_task.abort();

    cluster.pipes.limit_bandwidth(lagging_id, 1_000);
    *cluster.pipes.inbound_blocked.lock() = None;
    eventually("the member receives a snapshot", || {
        let counters = cluster.members[&lagging_id].counters();
        let from_leader = counters.peers.get(&MemberId(leader))?;
        (from_leader.snapshots_received.in_flight > 0).then_some(())
    })
    .await;

    tokio::time::sleep(Duration::from_secs(1)).await;
    *cluster.pipes.paused.lock() = Some((leader, Instant::now() + Duration::from_secs(3600)));
    cluster.pipes.bandwidths.lock().clear();
    let paused_at = Instant::now();

    let consensus = &cluster.members[&next];
    while consensus.propose("after".into()).await.is_err() {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let write_stall = paused_at.elapsed();
    assert!(
        write_stall < Duration::from_secs(10),
        "{write_stall:?}; random_seed = {seed}"
    );
}

/// A live but very slow follower must not fill the leader's disk.
#[tokio::test(start_paused = true)]
async fn the_log_stays_bounded_if_a_follower_never_catches_up() {
    const LOG_BYTES_MAX: u64 = 1 << 20;
    let seed = metastore_mutations::seed();
    let options = ConsensusOptions {
        log_bytes_max: LOG_BYTES_MAX,
        ..default_options()
    };
    let (cluster, leader) = start_with_leader(options, seed).await;
    let consensus = &cluster.members[&leader];
    cluster.pipes.limit_bandwidth(leader % 3 + 1, 5_000);

    let log = cluster
        .directory
        .path()
        .join(leader.to_string())
        .join("log");
    let log_bytes = || {
        let files = std::fs::read_dir(&log).unwrap();
        let sizes = files.map(|file| file.unwrap().metadata().map_or(0, |file| file.len()));
        sizes.sum::<u64>()
    };

    let mut peak_bytes = 0;
    for _ in 0..40 {
        consensus.propose(vec![7; 200_000].into()).await.unwrap();
        tokio::time::sleep(Duration::from_millis(100)).await;
        peak_bytes = peak_bytes.max(log_bytes());
    }

    assert!(
        peak_bytes < 6 * LOG_BYTES_MAX,
        "{peak_bytes} bytes; random_seed = {seed}"
    );
}

/// A log that an earlier release wrote on a small volume has such large segments.
#[tokio::test(start_paused = true)]
async fn the_log_is_purged_even_if_one_segment_exceeds_its_limit() {
    let options = ConsensusOptions {
        log_bytes_max: 32 << 10,
        ..default_options()
    };
    let (cluster, leader) = start_with_leader(options, 1).await;
    for _ in 0..20 {
        let write = cluster.members[&leader].propose(vec![7; 20_000].into());
        write.await.unwrap();
        tokio::time::sleep(Duration::from_millis(300)).await;
    }

    for consensus in cluster.members.values() {
        let state = consensus.log_state();
        let first = state.purged.map_or(0, |purged| purged.index.0);
        // A segment holds three of these entries.
        assert!(state.last.unwrap().index.0 - first <= 6, "{state:?}");
    }
}

/// Sends a snapshot to a follower so slowly that the leader logs ten times its usual limit in the
/// meantime. Returns how many snapshots the follower needs to catch up.
async fn snapshots_to_catch_up(free_bytes: u64, seed: u64) -> u64 {
    let options = ConsensusOptions {
        log_bytes_max: 256 << 10,
        ..default_options()
    };
    let (cluster, leader) = start_with_leader(options, seed).await;
    let consensus = &cluster.members[&leader];
    let follower = leader % 3 + 1;
    let write = async |count| {
        for _ in 0..count {
            consensus.propose(vec![7; 50_000].into()).await.unwrap();
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };

    // The follower misses entries that are then purged.
    *cluster.pipes.inbound_blocked.lock() = Some(follower);
    write(40).await;
    tokio::time::sleep(Duration::from_secs(5)).await;
    consensus.report_storage_space(StorageSpace {
        store_bytes: 2 << 20,
        free_bytes,
    });

    cluster.pipes.limit_bandwidth(follower, 100_000);
    *cluster.pipes.inbound_blocked.lock() = None;
    tokio::time::sleep(Duration::from_secs(8)).await;
    write(50).await;
    let received = || cluster.members[&follower].counters().snapshots_received;
    assert_eq!(received(), 0, "random_seed = {seed}");

    cluster.pipes.limit_bandwidth(follower, 10_000_000);
    wait_until("the follower catches up", || {
        let applied = |member| cluster.state_machines[&member].applied().position;
        applied(follower) == applied(leader)
    })
    .await;
    received()
}

#[tokio::test(start_paused = true)]
async fn the_log_is_kept_during_a_long_snapshot_transfer_if_the_disk_has_room() {
    let seed = metastore_mutations::seed();
    let with_room = snapshots_to_catch_up(1 << 30, seed).await;
    assert_eq!(with_room, 1, "random_seed = {seed}");

    let without_room = snapshots_to_catch_up(1 << 20, seed).await;
    assert!(without_room > 1, "random_seed = {seed}");
}

#[tokio::test(start_paused = true)]
async fn writes_resume_immediately_after_a_failed_leadership_transfer() {
    let seed = metastore_mutations::seed();
    let (cluster, leader) = start_with_leader(default_options(), seed).await;
    let consensus = &cluster.members[&leader];
    let target = leader % 3 + 1;
    *cluster.pipes.inbound_blocked.lock() = Some(target);
    let timeout = Duration::from_millis(300);
    let result = consensus.transfer_leader(MemberId(target), timeout).await;
    result.unwrap_err();
    let failed_at = Instant::now();
    while consensus.propose("after".into()).await.is_err() {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    let write_stall = failed_at.elapsed();
    assert!(
        write_stall < Duration::from_millis(100),
        "{write_stall:?}; random_seed = {seed}"
    );
}

/// A firewall rejects one follower's outgoing connections and closes its incoming ones. The leader
/// reconnects.
#[tokio::test(start_paused = true)]
async fn wrongly_suspecting_a_leader_crash_does_not_shorten_the_election_timeout() {
    let seed = metastore_mutations::seed();
    let (cluster, leader) = start_with_leader(default_options(), seed).await;
    let consensus = &cluster.members[&leader];
    let term = consensus.status().term;
    let follower = leader % 3 + 1;
    cluster.pipes.listeners.lock().remove(&(leader as u16));
    let connections = std::mem::take(&mut *cluster.pipes.connections.lock());
    for (to, connection) in connections {
        if u64::from(to) == follower {
            connection.abort();
        }
    }
    tokio::time::sleep(Duration::from_secs(1)).await;
    for _ in 0..10 {
        *cluster.pipes.paused.lock() = Some((leader, Instant::now() + Duration::from_millis(900)));
        tokio::time::sleep(Duration::from_secs(3)).await;
    }
    consensus.propose("after".into()).await.unwrap();
    assert_eq!(consensus.status().term, term, "random_seed = {seed}");
}

/// Upper bound for an operation that waits for no timer, such as the heartbeat interval.
const IMMEDIATE: Duration = Duration::from_millis(5);

#[tokio::test(start_paused = true)]
async fn followers_apply_and_read_without_waiting_for_a_heartbeat() {
    let seed = metastore_mutations::seed();
    let cluster = SimulatedCluster::start(default_options(), Duration::ZERO, seed).await;
    let leader = cluster.leader().await;

    let mut slowest = [Duration::ZERO; 3];
    for number in 0..30_u64 {
        let started = Instant::now();
        cluster.members[&leader]
            .propose("write".into())
            .await
            .unwrap();
        slowest[0] = slowest[0].max(started.elapsed());

        let write_position = cluster.members[&leader].status().applied;
        for consensus in cluster.members.values() {
            consensus.wait_applied(write_position).await;
        }
        slowest[1] = slowest[1].max(started.elapsed());

        let started = Instant::now();
        for consensus in cluster.members.values() {
            let read = consensus.read_index().await.unwrap();
            consensus.wait_applied(read.index).await;
        }
        slowest[2] = slowest[2].max(started.elapsed());

        // Vary the phase of the next write relative to the heartbeats.
        tokio::time::sleep(Duration::from_millis(7 * number % 100)).await;
    }

    assert!(
        slowest.iter().all(|delay| *delay < IMMEDIATE),
        "slowest [write, apply, read]: {slowest:?}; random_seed = {seed}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_busy_leader_batches_proposals_only_on_fast_links() {
    // On fast links, the first four proposals are appended immediately, and the others every 8 ms.
    for (latency, expected) in [
        (Duration::ZERO, 7..=10),
        (Duration::from_millis(5), 40..=40),
    ] {
        let seed = metastore_mutations::seed();
        let cluster = SimulatedCluster::start(default_options(), latency, seed).await;
        let leader = cluster.leader_after_first_write().await;
        let consensus = &cluster.members[&leader];
        // Keep all entries in flight.
        *cluster.pipes.paused.lock() = Some((leader, Instant::now() + Duration::from_millis(100)));
        let mut writes = tokio::task::JoinSet::new();
        let mut appends = 0;
        for _ in 0..40 {
            let proposer = consensus.clone();
            let last = consensus.log_state().last;
            writes.spawn(async move { proposer.propose("write".into()).await.unwrap() });
            tokio::time::sleep(Duration::from_millis(1)).await;
            appends += usize::from(consensus.log_state().last != last);
        }
        assert!(
            expected.contains(&appends),
            "{appends} appends at {latency:?}; random_seed = {seed}"
        );
        with_timeout("the writes", writes.join_all()).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_sole_voter_is_elected_as_soon_as_it_starts() {
    let (mut cluster, _) = start_with_leader(default_options(), 1).await;
    for member in 1..=3 {
        cluster.stop_member(member, true).await;
    }
    let directory = cluster.directory.path().join("1");
    std::fs::remove_dir_all(&directory).unwrap();
    let log = super::cluster::open_log(&directory.join("log"), 1);
    bootstrap_cluster(&log, MemberId(1), [MemberId(1)].into()).unwrap();
    log.close();
    drop(log);

    let options = ConsensusOptions {
        member_id: MemberId(1),
        random_seed: Some(1),
        ..default_options()
    };
    cluster.start_member(options).await;
    let consensus = &cluster.members[&1];
    consensus.campaign_if_sole_voter().await;
    tokio::time::sleep(IMMEDIATE).await;
    assert!(consensus.is_leader());
}
