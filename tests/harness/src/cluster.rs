//! A cluster of server processes.

use std::path::PathBuf;
use std::time::Duration;

use metastore_proto::etcdserverpb as pb;

use crate::binaries::Binary;
use crate::client::Client;
use crate::member::{Member, MemberBuilder};
use crate::relay::{Link, Relay};
use crate::wait::eventually;

/// Timeout for cluster operations that normally take about a second.
const CLUSTER_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout for a call to a member that may be paused or have no leader.
const CALL_TIMEOUT: Duration = Duration::from_secs(1);

/// Flags for tests that cannot tolerate an election. A busy machine can stall a member for longer
/// than the default election timeout.
pub const STABLE_LEADER_FLAGS: [&str; 2] = ["--heartbeat-interval=500", "--election-timeout=5000"];

/// Flags for tests that depend on the default election timeout, for example because they use a
/// short lease. `METASTORE_TEST_TIMEOUT_FACTOR` does not lengthen a timeout that a test sets.
pub const UNSCALED_TIMEOUT_FLAGS: [&str; 1] = ["--election-timeout=1000"];

/// A cluster of real processes on this machine.
///
/// ```no_run
/// # async fn example() {
/// let cluster = metastore_tests::Cluster::start(metastore_tests::Binary::MetaStore, 3).await;
/// cluster.members[cluster.leader().await].client().put("key", "value").await.unwrap();
/// # }
/// ```
#[derive(Debug)]
pub struct Cluster {
    /// The members in start order, including killed ones.
    pub members: Vec<Member>,
    /// The fault-injecting TCP proxy in front of each member's peer port. Empty if the members
    /// connect directly.
    pub relays: Vec<Relay>,
    /// The options for members that are added from now on.
    pub options: ClusterOptions,
}

/// Options shared by all members of a cluster.
#[derive(Clone, Debug)]
pub struct ClusterOptions {
    /// The server that all members run.
    pub binary: Binary,
    /// Overrides the path of the binary.
    pub executable: Option<PathBuf>,
    /// Extra flags for each member.
    pub flags: Vec<String>,
    /// The simulated network link between members. If `None`, they connect directly.
    pub link: Option<Link>,
    /// Latency added to each fsync.
    pub sync_delay: Option<Duration>,
}

impl ClusterOptions {
    /// Creates options with no extra flags and no injected network or disk latency.
    pub fn new(binary: Binary) -> Self {
        Self {
            binary,
            executable: None,
            flags: Vec::new(),
            link: None,
            sync_delay: None,
        }
    }

    /// Returns the builder for a member, and its relay.
    fn member_builder(&self, index: usize) -> (MemberBuilder, Option<Relay>) {
        let mut builder = MemberBuilder::new(self.binary)
            .name(&format!("m{index}"))
            .executable(self.executable.clone())
            .flags(&self.flags);
        if let Some(delay) = self.sync_delay {
            builder = builder.sync_delay(delay);
        }
        let relay = self
            .link
            .map(|link| Relay::start(&builder.peer_address(), link));
        if let Some(relay) = &relay {
            builder = builder.advertise_peer(relay.address());
        }
        (builder, relay)
    }
}

impl Cluster {
    /// Starts `size` members and waits until all serve clients.
    pub async fn start(binary: Binary, size: usize) -> Self {
        Self::start_with(binary, size, &[]).await
    }

    /// Like [`start`](Self::start), with extra flags for each member.
    pub async fn start_with(binary: Binary, size: usize, flags: &[&str]) -> Self {
        let flags = flags.iter().map(|flag| (*flag).to_owned()).collect();
        let options = ClusterOptions {
            flags,
            ..ClusterOptions::new(binary)
        };
        Self::start_with_options(options, size).await
    }

    /// Like [`start`](Self::start), with custom options.
    pub async fn start_with_options(options: ClusterOptions, size: usize) -> Self {
        let (builders, relays): (Vec<_>, Vec<_>) =
            (0..size).map(|index| options.member_builder(index)).unzip();
        let peers: Vec<_> = builders
            .iter()
            .map(MemberBuilder::initial_cluster_entry)
            .collect();
        let members = builders.into_iter();
        let members = members.map(|builder| builder.initial_cluster(peers.clone()).spawn());
        let mut cluster = Self {
            members: members.collect(),
            relays: relays.into_iter().flatten().collect(),
            options,
        };
        cluster.ready().await;
        cluster
    }

    /// Waits until all members serve clients.
    async fn ready(&mut self) {
        for member in &mut self.members {
            member.ready().await;
        }
    }

    /// Client URLs of all members.
    pub fn endpoints(&self) -> Vec<String> {
        self.members.iter().map(Member::endpoint).collect()
    }

    /// A client for each member.
    pub fn clients(&self) -> Vec<Client> {
        self.members.iter().map(Member::client).collect()
    }

    /// Waits until the running members other than `except` agree on a leader. Returns its index and
    /// term.
    pub async fn leader_except(&self, except: Option<usize>) -> (usize, u64) {
        let clients: Vec<_> = self
            .members
            .iter()
            .enumerate()
            .filter(|(index, member)| member.process_id().is_some() && Some(*index) != except)
            .map(|(index, member)| {
                (
                    index,
                    Client::with_timeout(&member.endpoint(), CALL_TIMEOUT),
                )
            })
            .collect();
        eventually("the members agree on a leader", CLUSTER_TIMEOUT, || {
            agreed_leader(&clients)
        })
        .await
    }

    /// Waits until all running members agree on a leader, and returns its index in `members`.
    pub async fn leader(&self) -> usize {
        self.leader_except(None).await.0
    }

    /// Starts all stopped members together, and waits until they are ready.
    pub async fn restart_all(&mut self) {
        for member in &mut self.members {
            if member.process_id().is_none() {
                member.respawn();
            }
        }
        self.ready().await;
    }

    /// Adds a member with MemberAdd and starts it. Returns its index and ID. Does not promote a
    /// learner.
    pub async fn add_member(&mut self, learner: bool) -> (usize, u64) {
        let (index, id) = self.spawn_member(learner).await;
        self.members[index].ready().await;
        (index, id)
    }

    /// Like [`add_member`](Self::add_member), without waiting until the member is ready.
    pub async fn spawn_member(&mut self, learner: bool) -> (usize, u64) {
        let index = self.members.len();
        let (builder, relay) = self.options.member_builder(index);
        let name = builder.member_name().to_owned();
        self.relays.extend(relay);

        let client = self.members[self.leader().await].client();
        let request = pb::MemberAddRequest {
            peer_ur_ls: vec![builder.peer_url()],
            is_learner: learner,
        };
        let response = eventually("the member is added", CLUSTER_TIMEOUT, || async {
            let result = client.cluster.clone().member_add(request.clone()).await;
            result.map_err(|error| error.to_string())
        })
        .await
        .into_inner();
        let added = response
            .member
            .expect("the response includes the new member");

        let peers = response
            .members
            .iter()
            .flat_map(|member| {
                let name = if member.id == added.id {
                    name.clone()
                } else {
                    member.name.clone()
                };
                member
                    .peer_ur_ls
                    .iter()
                    .map(move |url| (name.clone(), url.clone()))
            })
            .collect();
        self.members.push(builder.joining(peers).spawn());
        (index, added.id)
    }

    /// Waits until all running members have the same HashKV at the same revision.
    pub async fn assert_equal_hashes(&self) {
        let clients: Vec<_> = self
            .members
            .iter()
            .filter(|member| member.process_id().is_some())
            .map(Member::client)
            .collect();
        eventually(
            "all members have the same HashKV",
            CLUSTER_TIMEOUT,
            || async {
                let mut hashes = Vec::new();
                for client in &clients {
                    let response = client.hash_kv(0).await.map_err(|error| error.to_string())?;
                    hashes.push((
                        response.hash_revision,
                        response.compact_revision,
                        response.hash,
                    ));
                }
                if hashes.windows(2).all(|pair| pair[0] == pair[1]) {
                    Ok(())
                } else {
                    Err(format!("(revision, compact revision, hash) = {hashes:?}"))
                }
            },
        )
        .await;
    }
}

async fn agreed_leader(clients: &[(usize, Client)]) -> Result<(usize, u64), String> {
    let mut leader = None;
    let mut result = None;
    for (index, client) in clients {
        let status = client
            .status()
            .await
            .map_err(|error| format!("member {index}: {error}"))?;
        let member_id = status.header.map_or(0, |header| header.member_id);
        if status.leader == 0 {
            return Err(format!("member {index} has no leader"));
        }
        let view = (status.leader, status.raft_term);
        if *leader.get_or_insert(view) != view {
            return Err(format!(
                "member {index} reports {view:?}, another member {leader:?}"
            ));
        }
        if member_id == status.leader {
            result = Some((*index, status.raft_term));
        }
    }
    result.ok_or_else(|| format!("the leader {leader:?} is not among the queried members"))
}
