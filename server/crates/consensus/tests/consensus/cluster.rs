//! A test cluster, and helpers for waiting on it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use metastore_consensus::state_machine::LogPosition;
use metastore_consensus::testing::SharedTcpListener;
use metastore_consensus::{
    BoxedStream, ChangeError, Consensus, ConsensusOptions, EntryLog, HandlerError, Listener,
    MembershipChange, PeerAddress, PeerHandler, PeerResolver, ProposeError, ReadIndexError,
    StartError, bootstrap_cluster,
};
use metastore_proto::MemberId;
use metastore_raft_log::{LogIdentity, LogOptions, RaftLog, RealDisk};
use parking_lot::Mutex;
use tokio::io::AsyncReadExt;
use tokio::time::Instant;

use super::network::{Network, PartitionableConnector};
use super::state_machine::TestStateMachine;

pub const CLUSTER: u64 = 0xc1;
/// The timeout for any wait. Generous, because many tests share few cores.
pub const TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Method of [`PeerHandler::call`]: propose the body and return the index.
pub const FORWARD: u32 = 1;
/// Returns the body.
pub const ECHO: u32 = 2;
/// Never responds.
pub const HANG: u32 = 3;
/// Returns the body after [`SLOW_DELAY`].
pub const SLOW: u32 = 4;
/// Longer than the transport's progress timeout.
const SLOW_DELAY: Duration = Duration::from_secs(3);

/// Polls `probe` until it returns a value. Panics with `description` on timeout.
pub async fn eventually<T>(description: &str, probe: impl FnMut() -> Option<T>) -> T {
    let value = eventually_or_none(probe).await;
    value.unwrap_or_else(|| panic!("timed out waiting for: {description}"))
}

/// Polls until `condition` holds. Panics with `description` on timeout.
pub async fn wait_until(description: &str, mut condition: impl FnMut() -> bool) {
    eventually(description, || condition().then_some(())).await;
}

async fn eventually_or_none<T>(mut probe: impl FnMut() -> Option<T>) -> Option<T> {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let value = probe();
        if value.is_some() || Instant::now() >= deadline {
            return value;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Awaits a future. Panics with `description` on timeout.
pub async fn with_timeout<T>(description: &str, future: impl Future<Output = T>) -> T {
    match tokio::time::timeout(TIMEOUT, future).await {
        Ok(value) => value,
        Err(_) => panic!("timed out waiting for: {description}"),
    }
}

/// A [`PeerHandler`] that records its calls.
#[derive(Default)]
pub struct RecordingHandler {
    consensus: OnceLock<Consensus>,
    pub removed: Mutex<bool>,
    pub fatal: Mutex<Option<String>>,
    pub non_peer_bytes: Arc<Mutex<Option<Vec<u8>>>>,
}

impl PeerHandler for RecordingHandler {
    fn call(
        &self,
        _from: MemberId,
        method: u32,
        body: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, HandlerError>> {
        let consensus = self.consensus.get().cloned();
        async move {
            match method {
                FORWARD => {
                    let consensus = consensus.ok_or("not started")?;
                    let position = consensus.propose(body).await?;
                    let index = position.index.0;
                    Ok(Bytes::copy_from_slice(&index.to_le_bytes()))
                }
                ECHO => Ok(body),
                SLOW => {
                    tokio::time::sleep(SLOW_DELAY).await;
                    Ok(body)
                }
                HANG => std::future::pending().await,
                other => Err(format!("no method {other}").into()),
            }
        }
        .boxed()
    }

    fn handle_non_peer_connection(&self, prefix: Bytes, mut stream: BoxedStream) {
        let non_peer_bytes = self.non_peer_bytes.clone();
        tokio::spawn(async move {
            let mut bytes = prefix.to_vec();
            loop {
                *non_peer_bytes.lock() = Some(bytes.clone());
                if !stream.read_buf(&mut bytes).await.is_ok_and(|read| read > 0) {
                    break;
                }
            }
        });
    }

    fn on_removed(&self) {
        *self.removed.lock() = true;
    }

    fn on_fatal_error(&self, message: String) {
        *self.fatal.lock() = Some(message);
    }
}

pub struct Resolver {
    pub network: Arc<Network>,
    pub state_machine: Arc<TestStateMachine>,
}

impl PeerResolver for Resolver {
    fn addresses(&self, member: MemberId) -> Vec<PeerAddress> {
        self.network.address(member.0).into_iter().collect()
    }

    fn seeds(&self) -> Vec<MemberId> {
        vec![MemberId(1)]
    }

    fn is_removed(&self, member: MemberId) -> bool {
        self.state_machine.is_removed(member.0)
    }
}

pub struct Member {
    pub consensus: Consensus,
    pub state_machine: Arc<TestStateMachine>,
    pub handler_calls: Arc<RecordingHandler>,
}

pub struct Cluster {
    pub directory: tempfile::TempDir,
    pub network: Arc<Network>,
    pub members: BTreeMap<u64, Member>,
    options: ConsensusOptions,
}

/// Timers short enough for tests and long enough for a busy machine.
pub fn test_options() -> ConsensusOptions {
    ConsensusOptions {
        heartbeat_interval: Duration::from_millis(100),
        election_timeout: Duration::from_millis(1000),
        ..ConsensusOptions::new(CLUSTER, MemberId(0))
    }
}

/// For tests that saturate a member, and cannot tolerate an election or a reconnect.
pub fn stable_options() -> ConsensusOptions {
    ConsensusOptions {
        election_timeout: Duration::from_secs(5),
        ..test_options()
    }
}

impl Cluster {
    pub fn new(options: ConsensusOptions) -> Self {
        Self {
            directory: tempfile::tempdir().unwrap(),
            network: Arc::default(),
            members: BTreeMap::new(),
            options,
        }
    }

    /// Starts voters 1 to `size` and waits for a leader.
    pub async fn with_voters(size: u64, options: ConsensusOptions) -> Self {
        let mut cluster = Self::new(options);
        for member in 1..=size {
            new_log(&cluster.log_directory(member), member, (1..=size).collect()).close();
            cluster.start(member);
        }
        cluster.consensus(1).campaign().await;
        cluster.leader().await;
        cluster
    }

    pub fn start(&mut self, member: u64) {
        self.try_start(member).unwrap();
    }

    pub fn try_start(&mut self, member: u64) -> Result<(), StartError> {
        self.start_with_log(member, open_log(&self.log_directory(member), member))
    }

    pub fn start_with_log(&mut self, member: u64, log: impl EntryLog) -> Result<(), StartError> {
        let directory = self.directory.path().join(member.to_string());
        let started = start_member_with(&self.options, member, &directory, &self.network, log)?;
        self.members.insert(member, started);
        Ok(())
    }

    pub async fn stop(&mut self, member: u64) {
        let stopped = self.members.remove(&member).expect("the member is running");
        with_timeout("a member stops", stopped.consensus.shutdown()).await;
        stopped.state_machine.stop();
        assert_eq!(*stopped.handler_calls.fatal.lock(), None);
    }

    pub fn log_directory(&self, member: u64) -> PathBuf {
        self.directory.path().join(member.to_string()).join("log")
    }

    pub fn fatal_error(&self, member: u64) -> Option<String> {
        self.member(member).handler_calls.fatal.lock().clone()
    }

    pub fn wipe(&self, member: u64) {
        std::fs::remove_dir_all(self.directory.path().join(member.to_string())).unwrap();
    }

    pub fn member(&self, member: u64) -> &Member {
        &self.members[&member]
    }

    pub fn consensus(&self, member: u64) -> &Consensus {
        &self.members[&member].consensus
    }

    /// Waits until all running members agree on a leader.
    pub async fn leader(&self) -> u64 {
        self.leader_among(self.members.keys().copied().collect())
            .await
    }

    pub async fn leader_among(&self, members: Vec<u64>) -> u64 {
        let leader = eventually_or_none(|| {
            let mut reported = members
                .iter()
                .map(|member| self.consensus(*member).leader());
            let leader = reported.next()??;
            let all_agree = reported.all(|other| other == Some(leader));
            // Followers keep reporting a stopped leader for a while.
            let is_leader = self.members.get(&leader.0)?.consensus.is_leader();
            (all_agree && is_leader).then_some(leader.0)
        })
        .await;
        leader.unwrap_or_else(|| panic!("no agreement on a leader: {}", self.describe()))
    }

    /// Describes all members, for failure messages.
    fn describe(&self) -> String {
        let mut text = String::new();
        for (id, member) in &self.members {
            text += &format!(
                "\n{id}: {:?}\n   {:?}\n   {:?}",
                member.consensus.status(),
                member.consensus.progress(),
                member.consensus.counters()
            );
        }
        text
    }

    /// Proposes on whichever member is the leader, retrying until there is one.
    pub async fn propose(&self, command: impl Into<Bytes>) -> LogPosition {
        let command = command.into();
        let deadline = Instant::now() + TIMEOUT;
        loop {
            for member in self.members.values() {
                match with_timeout("a proposal", member.consensus.propose(command.clone())).await {
                    Ok(position) => return position,
                    Err(ProposeError::NotLeader { .. }) => {}
                    Err(error) => panic!("a proposal failed: {error}"),
                }
            }
            assert!(Instant::now() < deadline, "no member accepts a proposal");
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Proposes `count` commands concurrently.
    pub async fn propose_many(&self, count: usize) {
        let leader = self.leader().await;
        let consensus = self.consensus(leader);
        let proposals = (0..count).map(|number| consensus.propose(format!("many {number}").into()));
        for result in with_timeout("many proposals", futures::future::join_all(proposals)).await {
            result.unwrap();
        }
    }

    /// Waits until all members have applied the same commands.
    pub async fn converge(&self) {
        eventually("the members have applied the same commands", || {
            let mut histories = self
                .members
                .values()
                .map(|member| member.state_machine.commands());
            let first = histories.next()?;
            let applied: BTreeSet<u64> = self
                .members
                .values()
                .map(|member| member.consensus.applied_index().0)
                .collect();
            (applied.len() == 1 && histories.all(|other| other == first)).then_some(())
        })
        .await;
    }

    /// Changes the membership, retrying while an earlier change is in progress, as the server does.
    /// The leader can report a change as in progress for a short time after it has responded to
    /// that change.
    pub async fn change(
        &self,
        leader: u64,
        change: MembershipChange,
    ) -> Result<LogPosition, ChangeError> {
        let consensus = self.consensus(leader);
        let command = match change {
            MembershipChange::Remove(member) => Bytes::from(format!("remove {member}")),
            _ => Bytes::from_static(b"change"),
        };
        let retry_loop = async {
            loop {
                match consensus.change_membership(change, command.clone()).await {
                    Err(ChangeError::InProgress) => tokio::time::sleep(POLL_INTERVAL).await,
                    result => return result,
                }
            }
        };
        with_timeout("a membership change", retry_loop).await
    }

    /// Performs a linearizable read on a member, retrying during elections.
    pub async fn read(&self, member: u64) -> Vec<Bytes> {
        let deadline = Instant::now() + TIMEOUT;
        let consensus = self.consensus(member);
        loop {
            match with_timeout("a read index", consensus.read_index()).await {
                Ok(read) => {
                    with_timeout(
                        "the read index is applied",
                        consensus.wait_applied(read.index),
                    )
                    .await;
                    return self.member(member).state_machine.commands();
                }
                Err(ReadIndexError::Stopped) => panic!("the member has stopped"),
                Err(_) => assert!(Instant::now() < deadline, "no read index"),
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

pub fn open_log(directory: &Path, member: u64) -> RaftLog {
    let options = LogOptions {
        segment_bytes: 1024 * 1024,
        ..LogOptions::default()
    };
    let identity = LogIdentity {
        cluster_id: CLUSTER,
        member_id: MemberId(member),
    };
    RaftLog::open(Arc::new(RealDisk), directory, identity, options).unwrap()
}

/// Bootstraps the log of an initial member.
pub fn new_log(directory: &Path, member: u64, voters: BTreeSet<u64>) -> RaftLog {
    let log = open_log(directory, member);
    bootstrap_cluster(
        &log,
        MemberId(member),
        voters.into_iter().map(MemberId).collect(),
    )
    .unwrap();
    log
}

pub fn start_member_with(
    options: &ConsensusOptions,
    member: u64,
    directory: &Path,
    network: &Arc<Network>,
    log: impl EntryLog,
) -> Result<Member, StartError> {
    let options = ConsensusOptions {
        member_id: MemberId(member),
        ..options.clone()
    };
    let state_machine = Arc::new(TestStateMachine::open(&directory.join("state_machine")));
    let handler_calls = Arc::new(RecordingHandler::default());

    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    network.set_address(
        member,
        PeerAddress::Tcp {
            host: "127.0.0.1".into(),
            port: listener.local_addr().unwrap().port(),
            encrypted: false,
        },
    );

    let handler = handler_calls.clone();
    let consensus = Consensus::start(
        options,
        log,
        state_machine.clone(),
        Arc::new(Resolver {
            network: network.clone(),
            state_machine: state_machine.clone(),
        }),
        Arc::new(PartitionableConnector {
            network: network.clone(),
            member,
        }),
        move || {
            listener.set_nonblocking(true)?;
            Ok(vec![Box::new(SharedTcpListener {
                listener: tokio::net::TcpListener::from_std(listener)?,
                handler,
            }) as Box<dyn Listener>])
        },
        handler_calls.clone(),
    )?;

    let _ = handler_calls.consensus.set(consensus.clone());
    Ok(Member {
        consensus,
        state_machine,
        handler_calls,
    })
}
