//! Drives the state machine. One OS thread applies entries, installs snapshots and notifies
//! proposers, in order.
//!
//! ```text
//! openraft's worker ── chunks ──> apply thread ── StateMachine::apply ── responders
//!        ^                              │
//!        └────────── done ──────────────┴── AppliedWatermark ──> waiting readers
//! ```

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures::{Stream, StreamExt};
use metastore_proto::{LogIndex, Term};
use openraft::OptionalSend;
use openraft::storage::{
    ApplyResponder, EntryResponder, RaftSnapshotBuilder, RaftStateMachine, Snapshot, SnapshotMeta,
};
use openraft::type_config::alias::{SnapshotMetaOf, SnapshotOf};
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot, watch};

use crate::completion::{self, Batch};
use crate::counters::Counters;
use crate::entry_log::EntryLog;
use crate::log_adapter::LogAdapter;
use crate::peers::PeerHandler;
use crate::raft_types::{
    Applied, LogId, StoredMembership, TypeConfig, decode_membership, encode_membership, position,
    position_to_log_id,
};
use crate::runtime::{run_blocking, simulate_latency};
use crate::state_machine::{
    AppliedState, CommittedEntry, EntryPayload, LogPosition, Responder, SnapshotFiles,
    StateMachine, StateMachineError,
};

/// Maximum entries per call to [`StateMachine::apply`]. The entries of one call form a chunk.
/// Applying delays readers and heartbeats by at most one chunk.
const CHUNK_ENTRIES_MAX: usize = 256;
/// Payload size at which a chunk is full.
const CHUNK_BYTES_MAX: usize = 1024 * 1024;
/// Chunks read ahead of the apply thread.
const CHUNKS_IN_FLIGHT_MAX: usize = 4;
/// Maximum entries applied inline on the Raft thread if the machine has more than two CPUs.
/// Applying this many costs about as much as the two context switches needed to hand them to the
/// apply thread.
const INLINE_ENTRIES_MAX: usize = 8;
/// Maximum virtual time for a simulated snapshot install. It exceeds the simulation's election
/// timeout.
const SIMULATED_INSTALL_MAX: Duration = Duration::from_millis(400);
/// The minimum delay after a snapshot could not be built.
const SNAPSHOT_RETRY_DELAY: Duration = Duration::from_secs(5);

/// Reports the first fatal error to the application.
pub(crate) struct FatalReporter {
    handler: Arc<dyn PeerHandler>,
    reported: AtomicBool,
}

impl FatalReporter {
    pub(crate) fn new(handler: Arc<dyn PeerHandler>) -> Self {
        Self {
            handler,
            reported: AtomicBool::new(false),
        }
    }

    pub(crate) fn report(&self, message: String) {
        if !self.reported.swap(true, Ordering::AcqRel) {
            tracing::error!(
                message,
                "consensus failed with a fatal error; this member must exit"
            );
            self.handler.on_fatal_error(message);
        }
    }

    /// Spawns a critical task. A panic in it is fatal, whereas tokio would ignore it.
    pub(crate) fn spawn(
        self: &Arc<Self>,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        let fatal = self.clone();
        tokio::spawn(async move {
            let _reporter = PanicReporter(fatal, name);
            task.await;
        });
    }

    /// Suppresses further reports, for an intentional shutdown.
    pub(crate) fn disarm(&self) {
        self.reported.store(true, Ordering::Release);
    }
}

/// The term of the last applied entry. Comparing two such values can prove that a proposal was
/// dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AppliedTerm {
    /// Term of the last applied entry.
    pub term: Term,
    /// Snapshots installed since startup. Their entries were not applied individually.
    snapshot_count: u64,
}

impl AppliedTerm {
    /// Returns a copy with the given term.
    pub fn with_term(self, term: Term) -> Self {
        Self { term, ..self }
    }

    /// Whether a snapshot has been installed since `earlier`.
    pub fn has_snapshot_since(self, earlier: Self) -> bool {
        self.snapshot_count != earlier.snapshot_count
    }

    /// Whether an entry of a later term has been applied since `earlier`, with no snapshot in
    /// between. If so, every committed entry of the earlier term has been applied locally and
    /// its proposer notified.
    pub fn is_after(self, earlier: Self) -> bool {
        self.term > earlier.term && !self.has_snapshot_since(earlier)
    }
}

/// The applied position, which readers can wait on.
#[derive(Default)]
pub(crate) struct AppliedWatermark {
    term: AtomicU64,
    /// Index of the next entry to apply, or 0 if nothing has been applied.
    next_index: AtomicU64,
    /// Payload bytes passed to the state machine since startup.
    payload_bytes: AtomicU64,
    /// Snapshots installed since startup.
    snapshot_count: AtomicU64,
    waiter_count: AtomicUsize,
    waiters: Mutex<BTreeMap<(u64, u64), completion::Sender<()>>>,
    next_waiter_id: AtomicU64,
}

impl AppliedWatermark {
    /// Advances the applied position to `position`, never backwards, and wakes the readers that
    /// were waiting for it or for an earlier position.
    pub(crate) fn publish(&self, position: LogPosition) {
        // Store the index first, so that a reader that sees the new term also sees an index from
        // that term.
        self.next_index
            .fetch_max(position.index.0 + 1, Ordering::SeqCst);
        self.term.fetch_max(position.term.0, Ordering::SeqCst);
        if self.waiter_count.load(Ordering::SeqCst) == 0 {
            return;
        }
        let ready = {
            let mut waiters = self.waiters.lock();
            let still_waiting = waiters.split_off(&(position.index.0 + 1, 0));
            let ready = std::mem::replace(&mut *waiters, still_waiting);
            self.waiter_count.store(waiters.len(), Ordering::SeqCst);
            ready
        };
        let _batch = Batch::begin();
        for sender in ready.into_values() {
            sender.send(());
        }
    }

    pub(crate) fn term(&self) -> AppliedTerm {
        // Load the term first: a reader that sees a snapshot's term must also see the snapshot.
        let term = Term(self.term.load(Ordering::SeqCst));
        AppliedTerm {
            term,
            snapshot_count: self.snapshot_count.load(Ordering::SeqCst),
        }
    }

    /// Payload bytes passed to the state machine since startup.
    pub(crate) fn payload_bytes(&self) -> u64 {
        self.payload_bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn position(&self) -> Option<LogPosition> {
        let term = self.term.load(Ordering::SeqCst);
        let next = self.next_index.load(Ordering::SeqCst);
        next.checked_sub(1).map(|index| LogPosition {
            term: Term(term),
            index: LogIndex(index),
        })
    }

    pub(crate) fn index(&self) -> Option<u64> {
        self.next_index.load(Ordering::SeqCst).checked_sub(1)
    }

    /// Waits, possibly forever, until the entry at `index` has been applied.
    pub(crate) async fn wait(&self, index: u64) {
        if self.next_index.load(Ordering::SeqCst) > index {
            return;
        }
        let (sender, receiver) = completion::channel();
        let waiter_id = self.next_waiter_id.fetch_add(1, Ordering::Relaxed);
        let key = (index, waiter_id);
        {
            let mut waiters = self.waiters.lock();
            waiters.insert(key, sender);
            self.waiter_count.store(waiters.len(), Ordering::SeqCst);
            // Check again after registering: either we see the new index, or the publisher sees the
            // waiter.
            if self.next_index.load(Ordering::SeqCst) > index {
                waiters.remove(&key);
                self.waiter_count.store(waiters.len(), Ordering::SeqCst);
                return;
            }
        }
        let _guard = WaiterGuard {
            watermark: self,
            key,
        };
        if receiver.await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

/// Unregisters a waiter on completion or cancellation.
struct WaiterGuard<'a> {
    watermark: &'a AppliedWatermark,
    key: (u64, u64),
}

impl Drop for WaiterGuard<'_> {
    fn drop(&mut self) {
        let mut waiters = self.watermark.waiters.lock();
        if waiters.remove(&self.key).is_some() {
            self.watermark
                .waiter_count
                .store(waiters.len(), Ordering::SeqCst);
        }
    }
}

enum Job {
    Apply {
        entries: Vec<CommittedEntry>,
        memberships: Vec<Bytes>,
    },
    Install {
        directory: Arc<Path>,
        applied: AppliedState,
    },
}

type ResultSender = oneshot::Sender<Result<(), StateMachineError>>;

/// Where state machine jobs run.
enum ApplyExecutor {
    /// On a dedicated thread, which exits when the last sender is dropped.
    Thread {
        jobs: mpsc::Sender<(Job, ResultSender)>,
        /// Jobs queued or running on the thread.
        pending_jobs: Arc<AtomicUsize>,
        /// Whether the caller may apply inline. See [`StateMachineAdapter::single_member`].
        single_member: Arc<AtomicBool>,
        /// Maximum entries to apply inline.
        inline_entries_max: usize,
    },
    /// In the calling task, because simulations have no threads.
    Inline,
}

impl ApplyExecutor {
    /// Whether to run this job in the calling task. To preserve order, never while the thread has
    /// unfinished jobs.
    fn is_inline(&self, job: &Job) -> bool {
        match (self, job) {
            (Self::Inline, _) => true,
            (
                Self::Thread {
                    pending_jobs,
                    single_member,
                    inline_entries_max,
                    ..
                },
                Job::Apply { entries, .. },
            ) => {
                entries.len() <= *inline_entries_max
                    && single_member.load(Ordering::Relaxed)
                    && pending_jobs.load(Ordering::Acquire) == 0
            }
            (Self::Thread { .. }, Job::Install { .. }) => false,
        }
    }
}

struct Applier {
    state_machine: Arc<dyn StateMachine>,
    watermark: Arc<AppliedWatermark>,
    fatal: Arc<FatalReporter>,
    /// The first failure. Later jobs may already be queued, and must not run.
    failure: OnceLock<String>,
}

impl Applier {
    fn run(&self, job: Job) -> Result<(), StateMachineError> {
        if let Some(failure) = self.failure.get() {
            return Err(StateMachineError(failure.clone()));
        }

        let _reporter = PanicReporter(self.fatal.clone(), "the state machine");
        let result = match job {
            Job::Apply {
                entries,
                memberships,
            } => {
                let _batch = Batch::begin();
                let last = entries.last().map(|entry| entry.position);
                self.state_machine
                    .apply(entries, memberships)
                    .map(|()| last)
            }
            Job::Install { directory, applied } => {
                let last = applied.position;
                self.watermark.snapshot_count.fetch_add(1, Ordering::SeqCst);
                self.state_machine
                    .install_snapshot(&directory, applied)
                    .map(|()| last)
            }
        };

        match result {
            Ok(last) => {
                if let Some(last) = last {
                    self.watermark.publish(last);
                }
                Ok(())
            }
            Err(error) => {
                self.failure.get_or_init(|| error.to_string());
                self.fatal
                    .report(format!("the state machine failed: {error}"));
                Err(error)
            }
        }
    }
}

/// Reports a fatal error if the named component panics while this guard is in scope.
struct PanicReporter(Arc<FatalReporter>, &'static str);

impl Drop for PanicReporter {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.0.report(format!("{} panicked", self.1));
        }
    }
}

/// openraft's handle, specialized for our state machine.
pub(crate) type RaftNode = openraft::Raft<TypeConfig, StateMachineAdapter>;

/// Adapts a [`StateMachine`] to openraft.
pub struct StateMachineAdapter {
    state_machine: Arc<dyn StateMachine>,
    /// The Raft log. Its first index determines whether the current snapshot is still usable.
    log: Arc<dyn EntryLog>,
    applier: Arc<Applier>,
    executor: ApplyExecutor,
    counters: Arc<Counters>,
    building_snapshot: Arc<AtomicBool>,
    single_member: Arc<AtomicBool>,
    /// See [`crate::ConsensusOptions::is_apply_paused`].
    pub(crate) is_paused: Option<watch::Receiver<bool>>,
}

impl StateMachineAdapter {
    /// Creates an adapter with a dedicated apply thread, and returns the thread's handle too.
    pub(crate) fn with_thread(
        state_machine: Arc<dyn StateMachine>,
        log: Arc<dyn EntryLog>,
        watermark: Arc<AppliedWatermark>,
        fatal: Arc<FatalReporter>,
        counters: Arc<Counters>,
    ) -> io::Result<(Self, std::thread::JoinHandle<()>)> {
        let mut adapter = Self::inline(state_machine, log, watermark, fatal, counters);

        let (jobs, mut receiver) = mpsc::channel::<(Job, ResultSender)>(CHUNKS_IN_FLIGHT_MAX);
        let pending_jobs = Arc::new(AtomicUsize::new(0));
        let applier = adapter.applier.clone();
        let thread = std::thread::Builder::new().name("apply".into()).spawn({
            let pending_jobs = pending_jobs.clone();
            move || {
                // This channel parks an idle thread at once. Spinning first would cost 3% of the
                // server's CPU time.
                while let Some((job, done)) = receiver.blocking_recv() {
                    let result = applier.run(job);
                    pending_jobs.fetch_sub(1, Ordering::Release);
                    // Fails only if the Raft core has stopped.
                    let _ = done.send(result);
                }
            }
        })?;

        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        adapter.executor = ApplyExecutor::Thread {
            jobs,
            pending_jobs,
            single_member: adapter.single_member.clone(),
            inline_entries_max: match cores {
                // With two CPUs, the thread that serves clients uses one CPU and the Raft thread
                // uses the other, so handing entries to a third thread gains nothing.
                ..=2 => usize::MAX,
                _ => INLINE_ENTRIES_MAX,
            },
        };
        Ok((adapter, thread))
    }

    /// Creates an adapter that applies in the calling task.
    pub(crate) fn inline(
        state_machine: Arc<dyn StateMachine>,
        log: Arc<dyn EntryLog>,
        watermark: Arc<AppliedWatermark>,
        fatal: Arc<FatalReporter>,
        counters: Arc<Counters>,
    ) -> Self {
        if let Some(position) = state_machine.applied().position {
            watermark.publish(position);
        }
        Self {
            applier: Arc::new(Applier {
                state_machine: state_machine.clone(),
                watermark,
                fatal,
                failure: OnceLock::new(),
            }),
            state_machine,
            log,
            executor: ApplyExecutor::Inline,
            counters,
            building_snapshot: Arc::new(AtomicBool::new(false)),
            single_member: Arc::new(AtomicBool::new(false)),
            is_paused: None,
        }
    }

    /// Set while the cluster has a single member. No follower needs heartbeats then, so the Raft
    /// thread can apply inline, which saves two context switches per write.
    pub(crate) fn single_member(&self) -> Arc<AtomicBool> {
        self.single_member.clone()
    }

    pub(crate) fn building_snapshot(&self) -> Arc<AtomicBool> {
        self.building_snapshot.clone()
    }

    async fn submit(&self, job: Job) -> oneshot::Receiver<Result<(), StateMachineError>> {
        if let Some(mut is_paused) = self.is_paused.clone() {
            // Fails if the simulation has ended.
            drop(is_paused.wait_for(|is_paused| !is_paused).await);
        }

        let (done, result) = oneshot::channel();
        match &self.executor {
            ApplyExecutor::Thread {
                jobs, pending_jobs, ..
            } if !self.executor.is_inline(&job) => {
                pending_jobs.fetch_add(1, Ordering::Relaxed);
                // Fails only if the thread has exited. The caller then gets an error from `result`.
                let _ = jobs.send((job, done)).await;
            }
            ApplyExecutor::Thread { .. } | ApplyExecutor::Inline => {
                // Cannot fail: we still hold the receiver.
                let _ = done.send(self.applier.run(job));
            }
        }
        result
    }
}

async fn wait_for_job(result: oneshot::Receiver<Result<(), StateMachineError>>) -> io::Result<()> {
    match result.await {
        Ok(Ok(())) => Ok(()),
        Ok(Err(error)) => Err(io::Error::other(error)),
        Err(_) => Err(io::Error::other("the apply thread has exited")),
    }
}

/// Reads the payloads that [`LogAdapter`] has omitted, one batch at a time.
fn with_payloads(
    entries: impl Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin,
    log: LogAdapter,
) -> impl Stream<Item = io::Result<EntryResponder<TypeConfig>>> {
    let mut groups = entries.ready_chunks(CHUNK_ENTRIES_MAX);
    async_stream::try_stream! {
        while let Some(group) = groups.next().await {
            let group = group.into_iter().collect::<io::Result<Vec<_>>>()?;
            let end = group.last().map_or(0, |(last, _)| last.log_id.index + 1);

            let mut batch = VecDeque::new();
            for (mut entry, responder) in group {
                if entry.payload.is_omitted() {
                    let log_id = entry.log_id;
                    if batch.is_empty() {
                        batch = log.read_batch(log_id.index, end).await?.into();
                    }
                    entry = batch.pop_front().filter(|read| read.log_id == log_id).ok_or_else(|| {
                        io::Error::other(format!("cannot apply entry {log_id}: it is not in the log"))
                    })?;
                }
                yield (entry, responder);
            }
        }
    }
}

/// Responds to a proposer. If dropped without responding, it reports an unknown outcome.
struct ResponseGuard {
    responder: Option<ApplyResponder<TypeConfig>>,
    position: LogPosition,
    watermark: Arc<AppliedWatermark>,
}

impl ResponseGuard {
    fn into_responder(mut self) -> Responder {
        Box::new(move || {
            if let Some(responder) = self.responder.take() {
                // Advance the applied index before responding: the proposer may read it right away.
                self.watermark.publish(self.position);
                responder.send(Applied(Some(self.position)));
            }
        })
    }
}

impl Drop for ResponseGuard {
    fn drop(&mut self) {
        if let Some(responder) = self.responder.take() {
            responder.send(Applied(None));
        }
    }
}

/// A batch of entries for the apply thread.
#[derive(Default)]
struct Chunk {
    entries: Vec<CommittedEntry>,
    memberships: Vec<Bytes>,
    bytes: usize,
}

impl Chunk {
    fn push(
        &mut self,
        (entry, responder): EntryResponder<TypeConfig>,
        watermark: &Arc<AppliedWatermark>,
    ) {
        let position = position(entry.log_id);
        let command = entry.payload.command();
        let bytes = command.as_ref().map_or(0, Bytes::len);
        self.bytes += bytes;
        watermark
            .payload_bytes
            .fetch_add(bytes as u64, Ordering::Relaxed);

        let payload = match (entry.payload.membership(), command) {
            (Some(membership), command) => {
                let stored = StoredMembership::new(Some(entry.log_id), membership.clone());
                self.memberships.push(encode_membership(&stored));
                EntryPayload::Membership(command.unwrap_or_default())
            }
            (None, Some(command)) => EntryPayload::Command(command),
            (None, None) => EntryPayload::Blank,
        };

        self.entries.push(CommittedEntry {
            position,
            payload,
            responder: responder.map(|responder| {
                let guard = ResponseGuard {
                    responder: Some(responder),
                    position,
                    watermark: watermark.clone(),
                };
                guard.into_responder()
            }),
        });
    }

    fn is_full(&self) -> bool {
        self.entries.len() >= CHUNK_ENTRIES_MAX || self.bytes >= CHUNK_BYTES_MAX
    }

    fn take_job(&mut self) -> Job {
        let Self {
            entries,
            memberships,
            bytes: _,
        } = std::mem::take(self);
        Job::Apply {
            entries,
            memberships,
        }
    }
}

impl RaftStateMachine<TypeConfig> for StateMachineAdapter {
    type SnapshotData = SnapshotFiles;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        let applied = self.state_machine.applied();
        let membership = decode_membership(applied.membership)
            .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
        Ok((applied.position.map(position_to_log_id), membership))
    }

    async fn apply<Strm>(&mut self, entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        // This task also reads the log. openraft would not notice a panic until the next commit.
        let _reporter = PanicReporter(self.applier.fatal.clone(), "the task that applies entries");
        let mut in_flight = VecDeque::new();
        let mut chunk = Chunk::default();
        let log = LogAdapter::new(self.log.clone(), self.counters.clone());
        let mut entries = std::pin::pin!(with_payloads(entries, log));
        while let Some(item) = entries.next().await {
            chunk.push(item?, &self.applier.watermark);
            if !chunk.is_full() {
                continue;
            }
            in_flight.push_back(self.submit(chunk.take_job()).await);
            if in_flight.len() >= CHUNKS_IN_FLIGHT_MAX
                && let Some(oldest) = in_flight.pop_front()
            {
                wait_for_job(oldest).await?;
            }
        }
        if !chunk.entries.is_empty() {
            in_flight.push_back(self.submit(chunk.take_job()).await);
        }
        for result in in_flight {
            wait_for_job(result).await?;
        }
        Ok(())
    }

    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<SnapshotBuilder> {
        let mut builder = self.get_snapshot_builder().await;
        builder.is_required = force;
        Some(builder)
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        self.building_snapshot.store(true, Ordering::Release);
        SnapshotBuilder {
            state_machine: self.state_machine.clone(),
            counters: self.counters.clone(),
            building_snapshot: self.building_snapshot.clone(),
            is_required: true,
        }
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMetaOf<TypeConfig>,
        snapshot: SnapshotFiles,
    ) -> Result<(), io::Error> {
        simulate_latency(SIMULATED_INSTALL_MAX).await;
        let job = Job::Install {
            directory: snapshot.directory,
            applied: AppliedState {
                position: meta.last_log_id.map(position),
                membership: encode_membership(&meta.last_membership),
            },
        };
        wait_for_job(self.submit(job).await).await
    }

    /// Returns the latest snapshot. A follower also needs the log entries after the snapshot, so
    /// one older than the first log entry is useless and is rebuilt. That happens if the member
    /// crashed between installing a snapshot and saving it as its own latest snapshot.
    async fn get_current_snapshot(
        &mut self,
    ) -> Result<Option<SnapshotOf<TypeConfig, SnapshotFiles>>, io::Error> {
        let current = self.state_machine.current_snapshot();
        let applied = current.as_ref().and_then(|files| files.applied.position);
        let entries = applied.map_or(0, |last| last.index.0 + 1);
        let purged = self.log.state().purged.map_or(0, |last| last.index.0 + 1);
        if entries >= purged {
            return current.map(to_openraft_snapshot).transpose();
        }
        tracing::info!(
            entries,
            purged,
            "the latest snapshot ends before the Raft log begins, so a follower could not catch \
             up from it; building a new snapshot"
        );
        let mut builder = self.get_snapshot_builder().await;
        builder.build_snapshot().await.map(Some)
    }
}

pub(crate) fn to_openraft_snapshot(
    files: SnapshotFiles,
) -> io::Result<SnapshotOf<TypeConfig, SnapshotFiles>> {
    let membership = decode_membership(files.applied.membership.clone())
        .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
    Ok(Snapshot {
        meta: SnapshotMeta {
            last_log_id: files.applied.position.map(position_to_log_id),
            last_membership: membership,
        },
        snapshot: files,
    })
}

/// Builds one snapshot on a blocking thread.
pub struct SnapshotBuilder {
    state_machine: Arc<dyn StateMachine>,
    counters: Arc<Counters>,
    building_snapshot: Arc<AtomicBool>,
    /// Whether a failed build is fatal. False if the snapshot is only needed to purge the log.
    is_required: bool,
}

impl RaftSnapshotBuilder<TypeConfig> for SnapshotBuilder {
    type SnapshotData = SnapshotFiles;

    async fn build_snapshot(&mut self) -> Result<SnapshotOf<TypeConfig, SnapshotFiles>, io::Error> {
        let state_machine = self.state_machine.clone();
        let files =
            run_blocking(move || state_machine.build_snapshot().map_err(io::Error::other)).await;
        match files {
            Ok(files) => {
                self.counters
                    .snapshots_built
                    .fetch_add(1, Ordering::Relaxed);
                to_openraft_snapshot(files)
            }
            Err(error) if self.is_required => Err(error),
            // Returning an error would stop openraft. That could stop the whole cluster, because
            // all members build their snapshots at about the same time. So return a snapshot
            // without a position, which openraft ignores.
            Err(error) => {
                tracing::error!(
                    %error,
                    "cannot build a snapshot, so the Raft log is not purged yet; will retry"
                );
                tokio::time::sleep(SNAPSHOT_RETRY_DELAY).await;
                to_openraft_snapshot(SnapshotFiles {
                    applied: AppliedState::default(),
                    directory: Path::new("").into(),
                })
            }
        }
    }
}

impl Drop for SnapshotBuilder {
    fn drop(&mut self) {
        self.building_snapshot.store(false, Ordering::Release);
    }
}
