//! Slow disks, busy peers and full queues must only delay work, not stop a member or lose a
//! response.

use std::io;
use std::path::Path;
use std::sync::Arc;

use metastore_consensus::{ConsensusOptions, ProposeError, bootstrap_cluster};
use metastore_proto::MemberId;
use metastore_raft_log::{Disk, DiskFile, DiskLock, LogIdentity, LogOptions, RaftLog, RealDisk};
use parking_lot::{Condvar, Mutex};

use super::cluster::{
    CLUSTER, Cluster, SLOW, TIMEOUT, eventually, stable_options, test_options, with_timeout,
};

/// The size limit of the log's write queue. Exceeding it is fatal.
const QUEUE_BYTES_MAX: usize = 6 << 20;
/// The bytes in flight at which consensus applies backpressure.
const IN_FLIGHT_BYTES_MAX: usize = 512 << 10;
const COMMAND_BYTES: usize = 256 << 10;
/// Enough commands to exceed [`QUEUE_BYTES_MAX`] three times over.
const COMMANDS: usize = 3 * QUEUE_BYTES_MAX / COMMAND_BYTES;

/// The real disk, with syncs that can be blocked.
#[derive(Clone, Default)]
struct BlockableDisk {
    blocked: Arc<(Mutex<bool>, Condvar)>,
}

struct BlockableFile {
    file: Arc<dyn DiskFile>,
    blocked: Arc<(Mutex<bool>, Condvar)>,
}

impl BlockableDisk {
    fn set_blocked(&self, is_blocked: bool) {
        *self.blocked.0.lock() = is_blocked;
        self.blocked.1.notify_all();
    }

    fn wrap(&self, file: Arc<dyn DiskFile>) -> Arc<dyn DiskFile> {
        Arc::new(BlockableFile {
            file,
            blocked: self.blocked.clone(),
        })
    }
}

impl Disk for BlockableDisk {
    fn create_directory(&self, path: &Path) -> io::Result<()> {
        RealDisk.create_directory(path)
    }

    fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        RealDisk.list(path)
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        Ok(self.wrap(RealDisk.open(path)?))
    }

    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        Ok(self.wrap(RealDisk.create(path)?))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        RealDisk.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        RealDisk.remove(path)
    }

    fn sync_directory(&self, path: &Path) -> io::Result<()> {
        RealDisk.sync_directory(path)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn DiskLock>> {
        RealDisk.lock(path)
    }
}

impl DiskFile for BlockableFile {
    fn length(&self) -> io::Result<u64> {
        self.file.length()
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.file.read_at(buffer, offset)
    }

    fn write_at(&self, buffer: &[u8], offset: u64) -> io::Result<()> {
        self.file.write_at(buffer, offset)
    }

    fn sync_data(&self) -> io::Result<()> {
        let (blocked, unblocked) = &*self.blocked;
        unblocked.wait_while(&mut blocked.lock(), |blocked| *blocked);
        self.file.sync_data()
    }
}

async fn start_with_blockable_disks() -> (Cluster, Vec<BlockableDisk>) {
    let options = ConsensusOptions {
        in_flight_bytes_max: IN_FLIGHT_BYTES_MAX,
        ..test_options()
    };
    let mut cluster = Cluster::new(options);
    let mut disks = Vec::new();

    for member in 1..=3 {
        let disk = BlockableDisk::default();
        let log_options = LogOptions {
            segment_bytes: 1 << 20,
            queue_bytes_max: QUEUE_BYTES_MAX,
            ..LogOptions::default()
        };
        let identity = LogIdentity {
            cluster_id: CLUSTER,
            member_id: MemberId(member),
        };
        let log_disk = Arc::new(disk.clone());
        let log = RaftLog::open(
            log_disk,
            &cluster.log_directory(member),
            identity,
            log_options,
        )
        .unwrap();

        bootstrap_cluster(&log, MemberId(member), [1, 2, 3].map(MemberId).into()).unwrap();
        cluster.start_with_log(member, log).unwrap();
        disks.push(disk);
    }
    (cluster, disks)
}

fn propose_concurrently(
    cluster: &Cluster,
    leader: u64,
) -> Vec<tokio::task::JoinHandle<Result<(), ProposeError>>> {
    (0..COMMANDS)
        .map(|_| {
            let consensus = cluster.consensus(leader).clone();
            tokio::spawn(async move {
                let command = vec![0_u8; COMMAND_BYTES].into();
                consensus.propose(command).await.map(drop)
            })
        })
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_whose_disk_hangs_is_replaced() {
    let (cluster, disks) = start_with_blockable_disks().await;
    let leader = cluster.leader().await;
    disks[leader as usize - 1].set_blocked(true);
    // The followers form a quorum, so writes continue until the leader's disk queue is full.
    let pending_proposals = propose_concurrently(&cluster, leader);
    let new_leader = eventually("a new leader is elected", || {
        let new_leader = cluster.consensus(leader % 3 + 1).leader()?.0;
        (new_leader != leader).then_some(new_leader)
    })
    .await;
    for proposal in propose_concurrently(&cluster, new_leader) {
        let result = with_timeout("the next leader responds", proposal).await;
        result.unwrap().unwrap();
    }
    disks[leader as usize - 1].set_blocked(false);
    for proposal in pending_proposals {
        let result = with_timeout("the former leader responds", proposal).await;
        let is_running = !matches!(result.unwrap(), Err(ProposeError::Stopped));
        assert!(is_running, "the member must not stop");
    }
    cluster.converge().await;
    assert_eq!(cluster.fatal_error(leader), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_with_a_blocked_disk_does_not_block_writes() {
    let (cluster, disks) = start_with_blockable_disks().await;
    let leader = cluster.leader().await;
    let follower = leader % 3 + 1;
    disks[follower as usize - 1].set_blocked(true);
    for proposal in propose_concurrently(&cluster, leader) {
        with_timeout("a write completes", proposal)
            .await
            .unwrap()
            .unwrap();
    }
    assert_eq!(cluster.fatal_error(follower), None);
    disks[follower as usize - 1].set_blocked(false);
    cluster.converge().await;
    assert_eq!(cluster.fatal_error(follower), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_above_the_concurrency_limit_are_queued() {
    let cluster = Cluster::with_voters(2, stable_options()).await;
    let bodies: Vec<[u8; 4]> = (0..5000_u32).map(u32::to_be_bytes).collect();
    let responses = bodies.iter().map(|body| {
        let body = bytes::Bytes::copy_from_slice(body);
        cluster
            .consensus(1)
            .call_peer(MemberId(2), SLOW, body, TIMEOUT)
    });
    let responses = with_timeout("all calls", futures::future::join_all(responses)).await;
    for (body, response) in bodies.iter().zip(responses) {
        assert_eq!(response.as_deref(), Ok(&body[..]));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn excess_reads_join_the_next_read_index_round() {
    let cluster = Cluster::with_voters(3, test_options()).await;
    let leader = cluster.leader().await;
    cluster.propose("before").await;
    for member in [leader, leader % 3 + 1] {
        let consensus = cluster.consensus(member);
        let reads = futures::future::join_all((0..40_000).map(|_| consensus.read_index()));
        for read in with_timeout("all reads", reads).await {
            read.unwrap();
        }
    }
}
