//! Tracks which cluster is authoritative (commits the writes) in a live migration: this one, or the
//! source it mirrors.
//!
//! ```text
//! MIRRORING    ⇄  CUTTING_OVER  ⇄  AUTHORITATIVE
//! (the source)    (writes wait)    (this cluster)
//! ```
//!
//! A cutover goes from left to right, a rollback from right to left. A cluster that never mirrored
//! is authoritative.
//!
//! While the source is authoritative, its changes pass through this cluster's log as
//! [`MirrorBatch`] commands.

mod direct_writers;
mod stall;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use arc_swap::ArcSwap;
use bytes::Bytes;
use metastore_proto::internal::command::Request;
use metastore_proto::internal::cutover_step::Step;
use metastore_proto::internal::mirror_state::Stage;
use metastore_proto::internal::{CutoverStep, MirrorBatch, MirrorHealth, MirrorState};
use metastore_proto::{LogIndex, MemberId, RequestError, Term};
use metastore_raft_client::LEADERLESS_ELECTIONS_MAX;
use metastore_store::engine::{EngineError, Table};
use metastore_store::{Applier, Reader};
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::watch;

pub use self::direct_writers::DirectWrite;
use self::direct_writers::DirectWriteDetector;
use self::stall::StallDetector;
pub use self::stall::{EndpointProblem, Stall};
use crate::Keyspace;

/// The key of the persisted mirror state in the `meta` table.
const MIRROR_ROW: &[u8] = b"server/following";
/// Precedes a member's [`EndpointProblem`] in `Status.errors`. Peers match on this text, so it must
/// not change between versions.
pub const ENDPOINT_PROBLEM_PREFIX: &str = "mirror endpoints: ";

/// The initial `meta` row of a newly seeded mirror. `term` is the source cluster's Raft term.
pub fn initial_row(term: u64) -> (Bytes, Bytes) {
    let record = MirrorState {
        term,
        ..MirrorState::default()
    };
    let key = Bytes::from_static(MIRROR_ROW);
    (key, record.encode_to_vec().into())
}

/// The replicated mirroring state. Written by the apply thread, read by any thread.
pub struct MirrorTracker {
    record: ArcSwap<Option<MirrorState>>,
    /// Whether the source cluster is authoritative. Cached from `record`, so that a request needs
    /// only one atomic load.
    is_mirroring: AtomicBool,
    /// Whether this cluster is authoritative and no rollback is in progress.
    is_authoritative: AtomicBool,
    changed: watch::Sender<()>,
    /// The latest source revision that is visible to readers.
    visible_revision: watch::Sender<i64>,
    direct_writers: Mutex<DirectWriteDetector>,
    /// Revisions of the writes that this member has forwarded to the source, but not yet reported
    /// to the other members.
    pub(crate) forwarded: Mutex<Vec<i64>>,
    stall_detector: StallDetector,
    /// The member that most recently offered to become leader because it can reach the source.
    leader_candidate: watch::Sender<MemberId>,
    /// The source endpoint that members should try last because it is busy computing a hash. Empty
    /// if there is none.
    busy_endpoint: ArcSwap<String>,
    /// The last log index at startup. Health reports up to this index are stale, and are ignored.
    startup_index: Option<LogIndex>,
}

impl MirrorTracker {
    /// Loads the persisted mirror state. `startup_index` is the last Raft log index at startup.
    ///
    /// # Errors
    /// [`EngineError`] if the read fails or the row is corrupt. The member must stop.
    pub fn load(reader: &Reader, startup_index: Option<LogIndex>) -> Result<Self, EngineError> {
        let mirror = Self {
            record: ArcSwap::default(),
            is_mirroring: AtomicBool::new(false),
            is_authoritative: AtomicBool::new(true),
            changed: watch::Sender::default(),
            visible_revision: watch::Sender::new(reader.revision()),
            direct_writers: Mutex::default(),
            forwarded: Mutex::default(),
            stall_detector: StallDetector::default(),
            leader_candidate: watch::Sender::default(),
            busy_endpoint: ArcSwap::default(),
            startup_index,
        };
        mirror.reload(reader)?;
        Ok(mirror)
    }

    /// Reloads the persisted mirror state after a snapshot was installed.
    ///
    /// # Errors
    /// [`EngineError`] if the read fails or the row is corrupt. The member must stop.
    pub fn reload(&self, reader: &Reader) -> Result<(), EngineError> {
        let row = reader.get_row(Table::Meta, MIRROR_ROW)?;
        let record = row.map(MirrorState::decode).transpose().map_err(|error| {
            EngineError::Corrupt(format!("the stored mirror state is corrupt ({error})"))
        })?;
        self.replace(record);
        Ok(())
    }

    fn replace(&self, record: Option<MirrorState>) {
        let is_mirroring = record.as_ref().is_some_and(is_source_authoritative);
        let is_authoritative = matches!(
            record.as_ref().map(MirrorState::stage),
            None | Some(Stage::Authoritative)
        );
        self.record.store(Arc::new(record));
        self.is_mirroring.store(is_mirroring, Ordering::Release);
        self.is_authoritative
            .store(is_authoritative, Ordering::Release);
        if !is_mirroring {
            // A rollback leads to another source.
            self.stall_detector.record_endpoint_check(None);
        }
        self.check_for_stall();
        self.changed.send_replace(());
    }

    /// Why the mirror is stalled. `None` if it is keeping up or this cluster is authoritative.
    pub fn stall(&self) -> Option<Stall> {
        self.stall_detector.stall()
    }

    /// Marks the mirror as stalled if the leader's last health report has expired. Call this
    /// periodically.
    pub fn check_for_stall(&self) {
        let record = self.record.load();
        self.stall_detector
            .evaluate(record.as_ref().as_ref(), std::time::Instant::now());
    }

    /// Records the result of a check of this member's `--mirror-endpoints`.
    pub fn set_endpoint_problem(&self, problem: Option<EndpointProblem>) {
        self.stall_detector
            .record_endpoint_check(Some(problem.map_or(Ok(()), Err)));
        self.check_for_stall();
    }

    /// What is wrong with this member's `--mirror-endpoints`. `None` unless it is mirroring.
    pub fn endpoint_problem(&self) -> Option<EndpointProblem> {
        self.is_mirroring()
            .then(|| self.stall_detector.endpoint_problem())
            .flatten()
    }

    /// Subscribes to leadership transfer requests from members that can reach the source.
    pub fn leader_candidates(&self) -> watch::Receiver<MemberId> {
        self.leader_candidate.subscribe()
    }

    /// The source endpoint that is busy hashing its data and serves nothing else, or empty.
    pub fn busy_endpoint(&self) -> Arc<String> {
        self.busy_endpoint.load_full()
    }

    /// Whether the source cluster is authoritative. Costs one atomic load.
    pub fn is_mirroring(&self) -> bool {
        self.is_mirroring.load(Ordering::Acquire)
    }

    /// Whether this cluster is authoritative and no rollback is in progress. Costs one atomic load.
    pub fn is_authoritative(&self) -> bool {
        self.is_authoritative.load(Ordering::Acquire)
    }

    /// The persisted mirror state, or `None` if this cluster has never been a mirror.
    pub fn record(&self) -> Option<MirrorState> {
        Option::clone(&self.record.load())
    }

    /// The stage, or `None` if this cluster has never been a mirror.
    pub fn stage(&self) -> Option<Stage> {
        self.record.load().as_ref().as_ref().map(MirrorState::stage)
    }

    /// Maps the local Raft term to the term in response headers, which must never decrease for the
    /// same cluster id. A mirror adopts the source's cluster id, and some clients would reject
    /// it if it reported a lower term.
    pub fn term(&self, Term(local_term): Term) -> u64 {
        match &**self.record.load() {
            None => local_term,
            Some(record) if record.stage() == Stage::Authoritative => {
                record.term + local_term.saturating_sub(record.own_term)
            }
            Some(record) => record.term,
        }
    }

    /// Waits until the source cluster is authoritative.
    pub async fn wait_until_mirroring(&self) {
        self.wait_until(|| self.is_mirroring()).await;
    }

    /// Waits until this cluster is authoritative and no rollback is in progress.
    pub async fn wait_until_authoritative(&self) {
        self.wait_until(|| self.is_authoritative()).await;
    }

    /// Waits until `condition` holds, rechecking it whenever the mirror state changes.
    pub(crate) async fn wait_until(&self, condition: impl Fn() -> bool + Send) {
        let mut changed = self.changed.subscribe();
        // Cannot fail: `self` owns the sender.
        let _ = changed.wait_for(|()| condition()).await;
    }

    /// Records the revision that readers now see.
    pub fn publish(&self, revision: i64) {
        let record = self.record.load();
        let Some(record) = &**record else { return };
        let visible = if is_source_authoritative(record) {
            revision
        } else {
            record.last_revision
        };
        self.visible_revision
            .send_if_modified(|old| std::mem::replace(old, visible) != visible);
    }

    /// Waits until a source revision is visible. Returns false if it never will be, because the
    /// cutover came first.
    pub async fn wait_for_revision(&self, revision: i64) -> bool {
        let mut visible_revision = self.visible_revision.subscribe();
        let is_past_cutover = || {
            self.is_authoritative()
                && revision > self.record().map_or(0, |record| record.last_revision)
        };
        tokio::select! {
            biased;
            reached = visible_revision.wait_for(|visible| *visible >= revision) => reached.is_ok(),
            () = self.wait_until(is_past_cutover) => false,
        }
    }

    /// The last write that bypassed this cluster and went directly to the source, if within the
    /// past minute.
    pub fn last_direct_write(&self) -> Option<DirectWrite> {
        self.direct_writers.lock().last(std::time::Instant::now())
    }

    /// Takes the revisions that this member has forwarded since the last call, to report them to
    /// the other members.
    pub fn take_forwarded(&self) -> Vec<i64> {
        std::mem::take(&mut *self.forwarded.lock())
    }

    /// Records the mirrored revisions, each with one of its keys, and the revisions that members
    /// have forwarded.
    pub(crate) fn record_changes(&self, mirrored: &[(i64, Bytes)], forwarded: &[i64]) {
        let now = std::time::Instant::now();
        self.direct_writers.lock().record(mirrored, forwarded, now);
    }

    /// Applies the health report, busy endpoint and leadership transfer request of the entry at
    /// `index`.
    pub(crate) fn record_status(
        &self,
        applier: &mut Applier,
        batch: &MirrorBatch,
        index: LogIndex,
    ) {
        if batch.candidate != 0 {
            self.leader_candidate
                .send_replace(MemberId(batch.candidate));
        }
        if let Some(endpoint) = &batch.busy_endpoint {
            self.busy_endpoint.store(Arc::new(endpoint.clone()));
        }

        let Some(MirrorHealth {
            problem,
            is_permanent,
        }) = &batch.health
        else {
            return;
        };
        if *is_permanent && let Some(record) = self.record() {
            let permanent_error = problem.clone();
            let record = MirrorState {
                permanent_error,
                ..record
            };
            self.write(applier, record);
        } else if Some(index) > self.startup_index {
            self.stall_detector
                .record_report(problem.clone(), std::time::Instant::now());
            self.check_for_stall();
        }
    }

    /// Records whether individual auth changes were replayed here since the last full copy of users
    /// and roles.
    pub(crate) fn set_replayed_auth_changes(
        &self,
        applier: &mut Applier,
        replayed_auth_changes: bool,
    ) {
        if let Some(record) = self.record()
            && record.replayed_auth_changes != replayed_auth_changes
        {
            let record = MirrorState {
                replayed_auth_changes,
                ..record
            };
            self.write(applier, record);
        }
    }

    /// Records the source's Raft term.
    pub(crate) fn record_term(&self, applier: &mut Applier, term: u64) {
        if let Some(record) = self.record()
            && term > record.term
        {
            self.write(applier, MirrorState { term, ..record });
        }
    }

    /// Applies a cutover step from an entry of term `own_term`. Returns false if the step is out of
    /// order and ignored.
    pub(crate) fn apply(&self, applier: &mut Applier, step: &CutoverStep, own_term: Term) -> bool {
        let mut record = match self.record() {
            Some(record) => record,
            // A rollback is allowed even if this cluster has never been a mirror.
            None if step.is_rollback => MirrorState {
                stage: Stage::Authoritative as i32,
                ..MirrorState::default()
            },
            None => return false,
        };

        let is_valid_transition = match (record.stage(), step.step()) {
            (Stage::Mirroring, Step::Begin) => !step.is_rollback,
            (Stage::Authoritative, Step::Begin) => step.is_rollback,
            (Stage::CuttingOver, Step::Abort) => record.cutover_id == step.cutover_id,
            (Stage::CuttingOver, Step::Commit) => {
                record.cutover_id == step.cutover_id && applier.revision() == step.last_revision
            }
            _ => false,
        };
        if !is_valid_transition {
            return false;
        }

        if step.step() == Step::Begin {
            // Save the term that response headers have reported so far, so that clients never see a
            // lower one.
            record.term = self.term(own_term);
            record.own_term = own_term.0;
            record.cutover_id = step.cutover_id;
            record.is_rollback = step.is_rollback;
            if step.is_rollback {
                record.source_cluster_id = step.source_cluster_id;
                record.permanent_error.clear();
            }
        }

        record.set_stage(match (step.step(), record.is_rollback) {
            (Step::Begin, _) => Stage::CuttingOver,
            (Step::Abort, false) | (Step::Commit, true) => Stage::Mirroring,
            (Step::Abort, true) | (Step::Commit, false) => Stage::Authoritative,
        });
        if step.step() == Step::Commit {
            record.own_term = own_term.0;
            record.last_revision = match record.stage() {
                Stage::Authoritative => step.last_revision,
                _ => 0,
            };
            // Both clusters are in sync at this point, so record a healthy report now instead of
            // waiting for the leader to send one.
            self.stall_detector
                .record_report(String::new(), std::time::Instant::now());
        }

        tracing::info!(
            stage = record.stage().as_str_name(),
            cutover_id = format!("{:x}", step.cutover_id),
            revision = applier.revision(),
            "cutover stage changed"
        );
        self.write(applier, record);
        true
    }

    fn write(&self, applier: &mut Applier, record: MirrorState) {
        let key = Bytes::from_static(MIRROR_ROW);
        applier.put_row(Table::Meta, key, record.encode_to_vec().into());
        self.replace(Some(record));
    }
}

fn is_source_authoritative(record: &MirrorState) -> bool {
    match record.stage() {
        Stage::Mirroring => true,
        Stage::CuttingOver => !record.is_rollback,
        Stage::Authoritative => false,
    }
}

/// Whether a mirror forwards this request to the source. A mirror verifies passwords and issues
/// auth tokens itself.
pub(crate) fn is_handled_by_source(request: &Request) -> bool {
    !matches!(
        request,
        Request::Authenticate(_) | Request::MirrorBatch(_) | Request::CutoverStep(_)
    )
}

impl Keyspace {
    /// The cluster id of the current or the former source. A mirror adopts its first source's id.
    pub fn source_cluster_id(&self) -> u64 {
        match &**self.state.mirror.record.load() {
            Some(record) if record.source_cluster_id != 0 => record.source_cluster_id,
            _ => self.cluster_id(),
        }
    }

    /// Waits until the mirror is keeping up or this cluster is authoritative. A forwarded write
    /// completes only once it has been mirrored back from the source, which a stall prevents.
    ///
    /// # Errors
    /// [`RequestError::Unavailable`] if the stall is permanent or outlasts the request timeout.
    /// Safe to retry.
    pub async fn wait_for_catch_up(&self) -> Result<(), RequestError> {
        let mirror = &self.state.mirror;
        let mut stall = mirror.stall_detector.watch();
        let resolved =
            stall.wait_for(|stall| stall.as_ref().is_none_or(|stall| stall.is_permanent));
        // On timeout, the stall is reported below.
        let _ = tokio::time::timeout(self.replication.request_timeout(), resolved).await;
        match mirror.stall() {
            None => Ok(()),
            Some(stall) => Err(RequestError::Unavailable(stall.to_string())),
        }
    }

    /// Resolves once the mirror has been stalled for the timeout after which a member reports `no
    /// leader`.
    pub fn wait_for_stall(&self) -> impl Future<Output = ()> + Send + use<> {
        let timeout = LEADERLESS_ELECTIONS_MAX * self.replication.election_timeout();
        let mut stall = self.state.mirror.stall_detector.watch();
        async move {
            loop {
                if stall.wait_for(Option::is_some).await.is_err() {
                    return std::future::pending().await;
                }
                let resolved = stall.wait_for(Option::is_none);
                if tokio::time::timeout(timeout, resolved).await.is_err() {
                    return;
                }
            }
        }
    }
}
