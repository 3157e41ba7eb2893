//! Live migration: mirrors a running etcd (the source), serves its clients, and cuts over from it.
//!
//! ```text
//! seed      on first start, imports a snapshot of the source into the first member's store
//! backlog   records the source's changes during that import, and applies them at its end
//! ingest    the leader watches all keys on the source and proposes the changes
//! source    client writes are forwarded to the source and come back through `ingest`
//! identity  every member verifies that a connection leads to the source before it uses it
//! cutover   fences the source, mirrors its last revision, and makes this cluster authoritative
//! rollback  copies missing changes to a new etcd, makes it authoritative, and mirrors it
//! ```
//!
//! The replicated state and the routing of requests are in `metastore_keyspace`. The source may
//! also be another MetaStore.

mod backlog;
mod cutover;
mod endpoints;
mod identity;
mod ingest;
mod rollback;
mod seed;
mod source;

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64};
use std::time::{Duration, Instant};

use metastore_keyspace::Keyspace;
use metastore_proto::internal::MirrorBatch;
use metastore_proto::v1::RollbackProgress;
use parking_lot::Mutex;

pub use self::cutover::{CutoverError, CutoverOptions, CutoverResult};
pub use self::seed::{Seed, SeedError, seed};
pub use self::source::{SnapshotFile, SourceCluster};

/// Concurrency limit for lease calls to the source, which may have very many leases.
const LEASE_CONCURRENCY: usize = 100;
/// How often a member checks whether the mirror is keeping up, and which source endpoint is busy
/// computing a hash.
const HEALTH_CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// How often a member reports the writes it has forwarded.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// The mirroring tasks of one member.
///
/// ```no_run
/// # use metastore_mirror::{CutoverError, CutoverOptions, Mirror};
/// # async fn example(mirror: &Mirror) -> Result<(), CutoverError> {
/// let max_pause = std::time::Duration::from_secs(2);
/// let options = CutoverOptions { max_pause, accepts_data_loss: false, accepts_direct_writers: false };
/// println!("cut over after revision {}", mirror.cutover(options).await?.last_revision);
/// # Ok(()) }
/// ```
pub struct Mirror {
    keyspace: Arc<Keyspace>,
    source: Arc<SourceCluster>,
    /// The ID of the cutover that this member started, while it is in progress.
    active_cutover: Mutex<Option<u64>>,
    /// The number of watch responses received from the source.
    responses_received: AtomicU64,
    /// How many consecutive watches timed out without events while the source had newer revisions.
    idle_watch_timeouts: AtomicU32,
    /// Whether the leader is waiting for a batch of mirrored key changes to be applied.
    is_applying: AtomicBool,
    /// How long the source took to respond to this member's latest successful check.
    source_latency: Mutex<Duration>,
    /// The revision up to which both histories matched at the last comparison, and when that
    /// comparison ran.
    last_comparison: Mutex<Option<(i64, Instant)>>,
    /// Held during a cutover or rollback.
    cutover_lock: tokio::sync::Mutex<()>,
    /// The rollback that this member is running.
    rollback_progress: Mutex<Option<RollbackProgress>>,
    /// Where snapshots of the source are stored temporarily.
    directory: PathBuf,
    /// Held while users and roles are copied from the source, because every copy downloads to the
    /// same snapshot file.
    auth_copy_lock: tokio::sync::Mutex<()>,
}

impl Mirror {
    /// Starts mirroring `source` whenever this cluster is not authoritative. `directory` is
    /// `<data-dir>/member`.
    pub fn start(
        keyspace: Arc<Keyspace>,
        source: Arc<SourceCluster>,
        directory: PathBuf,
    ) -> Arc<Self> {
        source.restrict_to_source_of(&keyspace);
        keyspace.set_source(Arc::clone(&source) as _);
        // Remove a snapshot file left behind by a killed process.
        drop(SnapshotFile::in_directory(&directory));
        let mirror = Arc::new(Self {
            keyspace,
            source,
            active_cutover: Mutex::default(),
            responses_received: AtomicU64::default(),
            idle_watch_timeouts: AtomicU32::default(),
            is_applying: AtomicBool::default(),
            source_latency: Mutex::default(),
            last_comparison: Mutex::default(),
            cutover_lock: tokio::sync::Mutex::default(),
            rollback_progress: Mutex::default(),
            directory,
            auth_copy_lock: tokio::sync::Mutex::default(),
        });
        tokio::spawn(Arc::clone(&mirror).run());
        tokio::spawn(Arc::clone(&mirror).report_forwarded());
        tokio::spawn(Arc::clone(&mirror).check_for_stall());
        tokio::spawn(Arc::clone(&mirror).check_endpoints());
        mirror
    }

    async fn check_for_stall(self: Arc<Self>) {
        let tracker = self.keyspace.mirror();
        while self
            .keyspace
            .replication()
            .sleep(HEALTH_CHECK_INTERVAL)
            .await
        {
            tracker.check_for_stall();
            self.source.deprioritize(&tracker.busy_endpoint());
        }
    }

    /// Tells all members which writes this member has forwarded to the source, so that they are not
    /// mistaken for writes that clients sent directly to the source.
    async fn report_forwarded(self: Arc<Self>) {
        let replication = self.keyspace.replication();
        let tracker = self.keyspace.mirror();
        let mut unreported = Vec::new();
        while !replication.is_stopping() {
            replication.sleep(REPORT_INTERVAL).await;
            unreported.extend(tracker.take_forwarded());
            if unreported.is_empty() {
                continue;
            }
            let batch = MirrorBatch {
                forwarded: unreported.clone(),
                ..MirrorBatch::default()
            };
            match self.propose(batch).await {
                Ok(()) => unreported.clear(),
                Err(error) => {
                    tracing::debug!(%error, "cannot tell the other members which writes this member has forwarded to the source")
                }
            }
        }
    }

    /// The client for the source.
    pub fn source(&self) -> &SourceCluster {
        &self.source
    }

    /// The revision up to which this member last verified that both histories match, and when.
    pub fn last_comparison(&self) -> Option<(i64, Instant)> {
        *self.last_comparison.lock()
    }
}
