//! The storage health record: a member's corruption and repair state, persisted across restarts.

use std::collections::VecDeque;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

use metastore_consensus::state_machine::LogPosition;
use metastore_consensus::{Recovery, StorageHealth};
use metastore_proto::storage_status::{CORRUPT, REPAIRING, StorageCode};
use metastore_proto::{LogIndex, Term};
use metastore_store::engine::{self, EngineError};
use metastore_store_rocksdb::mentions_device_error;
use metastore_telemetry::log::Level;
use metastore_telemetry::recent::event;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::identity::SeedMember;
use crate::metadata_file;
pub use crate::repair_rule::{CorruptionKind, Restart};
use crate::repair_rule::{LogCondition, Observation, Obstacle, Situation, Stage, State};

const FILE_NAME: &str = "health.json";

/// How [`metastore_store::verify`] reports derived tables that disagree with the key history.
const INCONSISTENT_STORE: &str = "the store is inconsistent";

/// The maximum number of repairs that a member starts within [`REPAIR_WINDOW_SECONDS`].
const REPAIRS_MAX: usize = 3;
const REPAIR_WINDOW_SECONDS: u64 = 60 * 60;

/// How many different failed reads a process remembers. If more fail between a fatal read and the
/// exit, and a scrub then passes, the process exits instead of restarting itself.
const RECENT_FAILURES_MAX: usize = 1000;

/// Suspected or confirmed damage that is not being repaired yet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Corruption {
    /// What is corrupt.
    #[serde(rename = "part")]
    pub kind: CorruptionKind,
    /// The error that revealed the corruption.
    pub reason: String,
    /// Whether the damage is confirmed. Never [`State::Intact`].
    pub state: State,
    /// Distinguishes this detection from earlier ones. It is the value of
    /// [`HealthStats::detections`].
    number: u64,
    /// Why the previous process restarted itself. If this is `None`, the member first tries to run
    /// with its files as they are.
    restart: Option<Restart>,
    /// Whether a process that started after the detection has failed too.
    has_failed_after_restart: bool,
}

impl Corruption {
    /// Whether reads may return wrong values, rather than fail. The kind cannot tell: it is
    /// persisted, and earlier releases must be able to read it.
    pub fn yields_wrong_data(&self) -> bool {
        self.kind == CorruptionKind::Hash || self.reason.contains(INCONSISTENT_STORE)
    }
}

/// The steps of a repair. Each is persisted before it starts, and is idempotent, so it can be rerun
/// after a crash.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum RepairStep {
    Quarantine,
    CreateLog,
    /// [`Recovery::Unconfirmed`].
    AwaitConfirmation,
    /// [`Recovery::CatchingUp`].
    CatchUp,
}

/// A repair in progress.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Repair {
    #[serde(rename = "part")]
    pub kind: CorruptionKind,
    pub reason: String,
    pub step: RepairStep,
    /// The vote in the quarantined log, or `None` if that log is corrupt.
    pub vote: Option<Vec<u8>>,
    /// Term and index up to which the member may have acknowledged entries.
    pub acknowledged: Option<(u64, u64)>,
}

/// The contents of `health.json`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct HealthRecord {
    /// The other voters, copied here because a repair needs their URLs but replaces the store.
    pub peers: Vec<SeedMember>,
    /// Whether the member was last started with `--wal-dir`.
    pub has_dedicated_wal_dir: bool,
    pub corruption: Option<Corruption>,
    pub repair: Option<Repair>,
    /// Start times of the latest repairs, in Unix seconds.
    pub recent_repairs: Vec<u64>,
    pub totals: HealthStats,
    /// The last comparison of hashes, if it succeeded and was too costly to repeat at each start.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub self_check: Option<PassedSelfCheck>,
}

/// When a member last found that a quorum has its hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PassedSelfCheck {
    /// When the check finished, in Unix seconds.
    pub finished_at: u64,
    /// The delay before the next check, in seconds.
    pub delay_seconds: u64,
}

/// Values for metrics. They are persisted because a repair restarts the process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HealthStats {
    /// How often corruption was detected.
    pub detections: u64,
    /// The number of repairs started.
    pub repairs: u64,
    /// When the last clean scrub finished, in Unix seconds, or 0 if none has.
    pub scrubbed_at: u64,
    /// When the record was created, in Unix seconds.
    pub created_at: u64,
}

/// A member's storage health record. The `Default` instance is not persisted.
#[derive(Debug, Default)]
pub struct Health {
    path: Option<PathBuf>,
    record: Mutex<HealthRecord>,
    /// What was last persisted. Locked while the file is being written.
    stored: Mutex<HealthRecord>,
    is_scrub_requested: AtomicBool,
    changes: watch::Sender<()>,
    /// The kind of the latest repair that this process has finished.
    repaired: Mutex<Option<CorruptionKind>>,
    /// The corruption that an earlier process recorded.
    inherited: Option<Corruption>,
    /// The latest failed read of this process, unless a verification has passed since.
    last_failure: Mutex<Option<(CorruptionKind, String)>>,
    /// The latest failed reads of this process, oldest first. A verification does not clear them.
    recent_failures: Mutex<VecDeque<(CorruptionKind, String)>>,
}

/// The current Unix time, in seconds.
pub fn now() -> u64 {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .map_or(0, |since| since.as_secs())
}

impl HealthRecord {
    pub(crate) fn is_rate_limited(&self) -> bool {
        let is_recent = |at: &&u64| now().abs_diff(**at) < REPAIR_WINDOW_SECONDS;
        self.recent_repairs.iter().filter(is_recent).count() >= REPAIRS_MAX
    }

    pub(crate) fn count_repair(&mut self) {
        self.totals.repairs += 1;
        self.recent_repairs.insert(0, now());
        self.recent_repairs.truncate(REPAIRS_MAX);
    }
}

impl Health {
    /// Reads the record in `<data-dir>/member`. `peers` is the fallback for a member that has no
    /// record yet.
    ///
    /// # Errors
    /// An I/O error if both the file and its copy are corrupt or unreadable. The member must not
    /// start.
    pub fn open(member_directory: &Path, peers: Vec<SeedMember>) -> io::Result<Self> {
        let path = member_directory.join(FILE_NAME);
        let stored = metadata_file::read::<HealthRecord>(&path).map_err(|error| {
            let advice =
                "without this file, the member cannot know whether it has lost log entries, so \
                 it cannot vote safely; replace the member, or restore a snapshot";
            io::Error::new(error.kind(), format!("{error}: {advice}"))
        })?;
        let record = stored.clone().unwrap_or_else(|| HealthRecord {
            peers,
            totals: HealthStats {
                created_at: now(),
                ..HealthStats::default()
            },
            ..HealthRecord::default()
        });
        Ok(Self {
            path: Some(path),
            inherited: record.corruption.clone(),
            last_failure: Mutex::default(),
            recent_failures: Mutex::default(),
            record: Mutex::new(record),
            stored: Mutex::new(stored.unwrap_or_default()),
            is_scrub_requested: AtomicBool::new(false),
            changes: watch::Sender::default(),
            repaired: Mutex::default(),
        })
    }

    /// Returns a receiver that wakes when the record changes, or a scrub is requested.
    pub fn subscribe(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    pub(crate) fn record(&self) -> HealthRecord {
        self.record.lock().clone()
    }

    /// Updates the record and persists it. Blocks on disk I/O if the record has changed.
    pub(crate) fn update(&self, change: impl FnOnce(&mut HealthRecord)) -> io::Result<()> {
        let mut record = self.record.lock();
        let before = record.clone();
        change(&mut record);
        if *record != before {
            self.changes.send_replace(());
        }
        drop(record);

        self.persist()
    }

    /// Like [`Health::update`], but best effort: if the write fails, the change is only kept in
    /// memory.
    pub(crate) fn update_best_effort(&self, change: impl FnOnce(&mut HealthRecord)) {
        if let Err(error) = self.update(change) {
            tracing::warn!(
                %error,
                "cannot write health.json, which records corruption and repairs"
            );
        }
    }

    /// Records a failed read, or a hash mismatch.
    pub fn report(&self, kind: CorruptionKind, reason: &str) {
        // Strip the generic advice from log and engine errors. `Health::problem` adds more specific
        // advice.
        let reason = reason
            .split(metastore_raft_log::CORRUPTION_ADVICE)
            .next()
            .unwrap_or(reason);
        let reason = reason
            .split(engine::CORRUPTION_ADVICE)
            .next()
            .unwrap_or(reason);
        let observation = match kind {
            CorruptionKind::Hash => Observation::HashDiffers,
            _ => Observation::ReadFailed,
        };
        self.remember_failure((kind, reason.to_owned()));

        let mut is_new = false;
        self.update_best_effort(|record| {
            // Only one corruption is recorded. A report replaces it if the report is more severe,
            // or if it concerns a different kind and the recorded corruption is not confirmed yet.
            // An unconfirmed corruption must neither hide failures of another kind, nor be
            // confirmed by them.
            is_new = record.corruption.as_ref().is_none_or(|known| {
                known.kind < kind || known.kind != kind && known.state != State::Damaged
            });
            if is_new {
                record.totals.detections += 1;
                record.corruption = Some(Corruption {
                    kind,
                    reason: reason.to_owned(),
                    state: State::Intact.after(observation),
                    number: record.totals.detections,
                    restart: None,
                    has_failed_after_restart: false,
                });
            }
        });
        if is_new {
            tracing::error!(?kind, reason, "detected storage corruption");
            event(
                Level::Error,
                format!("Storage corruption detected: {reason}"),
            );
        }
    }

    fn remember_failure(&self, failure: (CorruptionKind, String)) {
        *self.last_failure.lock() = Some(failure.clone());

        let mut recent = self.recent_failures.lock();
        recent.retain(|known| *known != failure);
        recent.push_back(failure);
        if recent.len() > RECENT_FAILURES_MAX {
            recent.pop_front();
        }
    }

    /// The failed read that has caused `fatal_error`, if any. The texts are compared because a
    /// fatal error passes through Raft as text.
    fn find_cause(&self, fatal_error: &str) -> Option<(CorruptionKind, String)> {
        let recent = self.recent_failures.lock();
        recent
            .iter()
            .rfind(|(_, reason)| fatal_error.contains(reason))
            .cloned()
    }

    /// Records an engine error if it indicates corruption.
    pub fn report_if_corruption(&self, error: &EngineError) {
        if error.is_corruption() {
            self.report(CorruptionKind::Store, &error.to_string());
        }
    }

    /// The kind of corruption that is being repaired.
    pub fn kind_under_repair(&self) -> Option<CorruptionKind> {
        self.record.lock().repair.as_ref().map(|repair| repair.kind)
    }

    /// The kind of corruption that is being repaired, or that this process has repaired.
    pub fn kind_of_latest_repair(&self) -> Option<CorruptionKind> {
        self.kind_under_repair().or_else(|| *self.repaired.lock())
    }

    /// Counts a corrupt snapshot. No repair is needed, because the member builds a new snapshot.
    pub fn record_corrupt_snapshot(&self) {
        self.update_best_effort(|record| record.totals.detections += 1);
    }

    /// Corruption that is not being repaired yet.
    pub fn corruption(&self) -> Option<Corruption> {
        self.record.lock().corruption.clone()
    }

    /// The state of the storage, apart from any repair in progress.
    pub fn state(&self) -> State {
        self.record
            .lock()
            .corruption
            .as_ref()
            .map_or(State::Intact, |known| known.state)
    }

    /// What the member knows about the entries that it has acknowledged, if its log ends at `last`.
    pub fn log_condition(&self, last: Option<LogPosition>) -> LogCondition {
        match self.recovery() {
            None => LogCondition::EndsAt(last),
            Some(Recovery::CatchingUp(target)) => LogCondition::EndsAt(last.max(target)),
            Some(Recovery::Unconfirmed) => LogCondition::Unknown,
        }
    }

    /// What this record knows about `corruption`. The caller adds the other facts.
    pub fn situation(&self, corruption: &Corruption, stage: Stage) -> Situation {
        let record = self.record.lock();
        Situation {
            state: corruption.state,
            kind: corruption.kind,
            is_io_error: mentions_device_error(&corruption.reason),
            has_failed_after_restart: corruption.has_failed_after_restart,
            has_peers: !record.peers.is_empty(),
            is_rate_limited: record.is_rate_limited(),
            stage,
            log: LogCondition::Unknown,
            lacks_space: false,
            lacks_local_copy: false,
            others: None,
            waited: None,
        }
    }

    /// Whether the member has started too many repairs recently.
    pub fn is_rate_limited(&self) -> bool {
        self.record.lock().is_rate_limited()
    }

    /// Records that the damaged part of the log has been purged.
    ///
    /// # Errors
    /// An I/O error if the record cannot be written. The next scrub then finds the log intact.
    pub fn record_purged_log(&self) -> io::Result<()> {
        self.update(|record| {
            record.count_repair();
            record
                .corruption
                .take_if(|corruption| corruption.kind == CorruptionKind::Log);
        })?;
        tracing::info!(
            "finished storage repair; the damaged Raft log entries were deleted, and a snapshot \
             has their changes"
        );
        event(Level::Info, "Storage repaired".to_owned());
        Ok(())
    }

    /// Records that a verification of `suspected` ended in the latest failed read.
    pub fn record_failed_verification(&self, suspected: Option<&Corruption>) {
        if let Some((kind, reason)) = self.last_failure.lock().clone() {
            let observation = Observation::VerificationFailed {
                is_io_error: mentions_device_error(&reason),
            };
            if suspected.is_some_and(|suspected| suspected.kind == kind) {
                self.observe(suspected, observation, Some(reason));
            }
        }
    }

    /// Records that a verification found no damage. `suspected` was recorded before it began.
    pub fn record_passed_verification(&self, suspected: Option<&Corruption>) {
        self.observe(suspected, Observation::VerificationPassed, None);
        if self.corruption().is_none() {
            *self.last_failure.lock() = None;
        }
    }

    /// Records that a verified snapshot has durably replaced the store, and forgets any corruption
    /// of the old one. For confirmed damage, this counts as a repair, unless one is in progress.
    pub fn record_replaced_store(&self) {
        let mut reason = None;
        let mut is_repair = false;
        self.update_best_effort(|record| {
            let is_store = |known: &mut Corruption| known.kind == CorruptionKind::Store;
            let Some(known) = record.corruption.take_if(is_store) else {
                return;
            };
            reason = Some(known.reason);
            is_repair = known.state == State::Damaged && record.repair.is_none();
            if is_repair {
                record.count_repair();
            }
        });
        let Some(reason) = reason else { return };

        tracing::warn!(reason, "a snapshot has replaced the corrupt store");
        if is_repair {
            tracing::info!(kind = ?CorruptionKind::Store, "finished storage repair");
            event(Level::Info, "Storage repaired".to_owned());
        }
        // Only the most severe corruption is recorded, so the store's corruption may have hidden
        // damage in the log.
        self.request_scrub();
    }

    fn observe(
        &self,
        subject: Option<&Corruption>,
        observation: Observation,
        reason: Option<String>,
    ) {
        self.update_best_effort(|record| {
            let is_subject = |known: &&mut Corruption| {
                subject.is_some_and(|subject| subject.number == known.number)
            };
            let Some(known) = record.corruption.as_mut().filter(is_subject) else {
                return;
            };

            let before = known.state;
            known.state = before.after(observation);
            if known.state == State::Intact {
                tracing::warn!(
                    reason = known.reason,
                    "a verification has passed, so the storage is intact: the error was \
                     transient"
                );
                record.corruption = None;
            } else if known.state == State::Damaged && before != State::Damaged {
                known.reason = reason.unwrap_or_else(|| known.reason.clone());
                tracing::error!(reason = known.reason, "confirmed storage corruption");
            }
        });
    }

    /// Records that this process is about to exit with `error`, and returns whether it must restart
    /// itself. Returns false if the process failed for a reason other than a failed read, or if the
    /// record cannot be written.
    pub fn record_restart(&self, restart: Restart, error: &str) -> bool {
        if restart == Restart::Failed {
            // Some failed reads are fatal, such as one while an entry is applied. A scrub can pass
            // between that read and the exit, and so clear the failure.
            if self.last_failure.lock().is_none() {
                let Some((kind, reason)) = self.find_cause(error) else {
                    return false;
                };
                self.report(kind, &reason);
            }

            // This process has failed on a read too, which counts as a failed verification of the
            // corruption that the previous process suspected.
            self.record_failed_verification(self.inherited.as_ref());
        }

        let recorded = self.update(|record| {
            if let Some(corruption) = &mut record.corruption {
                let inherited = self.inherited.as_ref().map(|inherited| inherited.number);
                corruption.restart = Some(restart);
                corruption.has_failed_after_restart =
                    restart == Restart::Failed && inherited == Some(corruption.number);
            }
        });
        if let Err(error) = &recorded {
            tracing::error!(
                %error,
                "cannot write health.json, which records corruption and repairs"
            );
        }
        recorded.is_ok()
    }

    /// Why the previous process restarted. The reason is returned to only one start, so a member
    /// that is killed while it waits for a repair tries its files again.
    pub fn take_restart(&self) -> Option<Restart> {
        let mut restart = None;
        self.update_best_effort(|record| {
            restart = record
                .corruption
                .as_mut()
                .and_then(|corruption| corruption.restart.take());
        });
        restart
    }

    /// The other voters, as last recorded.
    pub fn peers(&self) -> Vec<SeedMember> {
        self.record.lock().peers.clone()
    }

    /// Records the other voters.
    pub fn set_peers(&self, peers: Vec<SeedMember>) {
        self.update_best_effort(|record| record.peers = peers);
    }

    /// Records that `--force-new-cluster` has durably made this member the only one. Its log is now
    /// authoritative.
    ///
    /// # Errors
    /// An I/O error if the record cannot be written. Do not start the member.
    pub fn record_forced_new_cluster(&self) -> io::Result<()> {
        self.update(|record| {
            record.repair = None;
            record.peers.clear();
            record
                .corruption
                .take_if(|corruption| corruption.kind == CorruptionKind::Log);
        })
    }

    /// Records the time of a scrub that found no damage.
    pub fn record_clean_scrub(&self) {
        self.update_best_effort(|record| record.totals.scrubbed_at = now());
    }

    /// The self-check that was last recorded, possibly by an earlier process.
    pub fn self_check(&self) -> Option<PassedSelfCheck> {
        self.record.lock().self_check
    }

    /// Records a self-check, or forgets the last one. Blocks on disk I/O if that is a change.
    pub fn record_self_check(&self, check: Option<PassedSelfCheck>) {
        self.update_best_effort(|record| record.self_check = check);
    }

    /// Whether a scrub was requested since the last call.
    pub fn take_scrub_request(&self) -> bool {
        self.is_scrub_requested.swap(false, Ordering::Relaxed)
    }

    /// Values for metrics.
    pub fn totals(&self) -> HealthStats {
        self.record.lock().totals
    }

    /// The entry for `Status.errors`, or `None` if no corruption is known and no repair is in
    /// progress. This alone decides whether a member's storage counts as healthy.
    pub fn problem(&self) -> Option<String> {
        let record = self.record.lock();
        if let Some(Corruption { reason, state, .. }) = &record.corruption {
            let mut code = StorageCode::Corrupt;
            let advice = if record.peers.is_empty() {
                "no other member can repair the storage, and this member might not start again: stop all writers and save a snapshot now; \
                 then restore a snapshot, or salvage the data as docs/operations/self-healing.md describes"
            } else if *state != State::Damaged {
                "a read has failed, and the member is verifying its files"
            } else if record.is_rate_limited() {
                code = StorageCode::DiskFailing;
                Obstacle::FailingDisk.advice()
            } else {
                Obstacle::NoLeader.advice()
            };
            return Some(code.append_to(&format!("{CORRUPT}: {advice}; the cause: {reason}")));
        }
        let repair = record.repair.as_ref()?;
        let advice = match repair.step {
            RepairStep::CatchUp => "waiting to catch up with a leader",
            _ => "waiting for a quorum of the other members to confirm the leader",
        };
        let message = format!("{REPAIRING}: {advice}; the cause: {}", repair.reason);
        Some(StorageCode::Repairing.append_to(&message))
    }
}

impl StorageHealth for Health {
    fn recovery(&self) -> Option<Recovery> {
        let record = self.record.lock();
        let repair = record.repair.as_ref()?;
        let acknowledged = repair.acknowledged.map(|(term, index)| LogPosition {
            term: Term(term),
            index: LogIndex(index),
        });
        Some(match repair.step {
            RepairStep::CatchUp => Recovery::CatchingUp(acknowledged),
            _ => Recovery::Unconfirmed,
        })
    }

    fn set_recovery(&self, recovery: Option<Recovery>) {
        let record = &mut *self.record.lock();
        // Notifying first is safe: receivers need the lock to read the record.
        self.changes.send_replace(());
        let Some(recovery) = recovery else {
            if let Some(repair) = record.repair.take() {
                *self.repaired.lock() = Some(repair.kind);
                tracing::info!(kind = ?repair.kind, "finished storage repair");
                event(Level::Info, "Storage repaired".to_owned());
            }
            return;
        };
        let repair = record.repair.get_or_insert_with(|| {
            record.totals.detections += 1;
            record.totals.repairs += 1;
            let reason = "the log lacks entries that this member has acknowledged".to_owned();
            Repair {
                kind: CorruptionKind::Log,
                reason,
                step: RepairStep::CatchUp,
                vote: None,
                acknowledged: None,
            }
        });
        match recovery {
            Recovery::Unconfirmed => repair.step = RepairStep::AwaitConfirmation,
            Recovery::CatchingUp(last) => {
                repair.step = RepairStep::CatchUp;
                repair.acknowledged = last.map(|last| (last.term.0, last.index.0));
            }
        }
    }

    fn persist(&self) -> io::Result<()> {
        let mut stored = self.stored.lock();
        let record = self.record();
        if let Some(path) = &self.path
            && *stored != record
        {
            metadata_file::write(path, &record)?;
            *stored = record;
        }
        Ok(())
    }

    fn is_store_corrupt(&self) -> bool {
        self.record
            .lock()
            .corruption
            .as_ref()
            .is_some_and(|recorded| recorded.kind >= CorruptionKind::Store)
    }

    fn report_corrupt_store(&self, reason: &str) {
        self.report(CorruptionKind::Store, reason);
    }

    fn report_corrupt_log(&self, reason: &str) {
        self.report(CorruptionKind::Log, reason);
    }

    fn request_scrub(&self) {
        self.is_scrub_requested.store(true, Ordering::Relaxed);
        self.changes.send_replace(());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The format fixtures come from healthy members with small stores, so they lack most of these
    /// fields. Later releases must be able to read this text, so do not change it.
    #[test]
    fn a_health_file_of_the_first_release_is_read_completely() {
        let text = r#"{
            "peers": [{"id": 2, "name": "b", "peer_urls": ["http://b:2380"], "is_learner": false}],
            "has_dedicated_wal_dir": true,
            "corruption": {
                "part": "store", "reason": "a checksum", "state": {"suspect": 1}, "number": 3,
                "restart": "for_repair", "has_failed_after_restart": true
            },
            "repair": {
                "part": "log", "reason": "a record", "step": "await_confirmation",
                "vote": [8, 1], "acknowledged": [4, 90]
            },
            "recent_repairs": [1800000100],
            "totals": {
                "detections": 3, "repairs": 2, "scrubbed_at": 1800000050, "created_at": 1800000000
            },
            "self_check": {"finished_at": 1800000060, "delay_seconds": 1500}
        }"#;

        let record: HealthRecord = serde_json::from_str(text).expect("a valid record");
        let written = serde_json::to_value(record).expect("a record can be written");
        let expected: serde_json::Value = serde_json::from_str(text).expect("valid JSON");
        assert_eq!(written, expected);
    }

    /// The health of a process in which these reads have failed, and a scrub has then passed.
    fn after_a_passed_scrub(failed_reads: &[EngineError]) -> Health {
        let health = Health::default();
        for error in failed_reads {
            health.report_if_corruption(error);
        }

        health.record_passed_verification(health.corruption().as_ref());
        assert_eq!(health.state(), State::Intact);
        health
    }

    fn failed_read(offset: usize) -> EngineError {
        EngineError::Corrupt(format!("offset {offset}: Input/output error"))
    }

    #[test]
    fn a_fatal_read_restarts_the_process_even_if_a_scrub_has_passed_since() {
        // During a short outage of the volume, a client's read fails after the fatal one.
        let health = after_a_passed_scrub(&[failed_read(1), failed_read(2)]);
        let fatal_error = format!("the state machine failed: {}", failed_read(1));

        assert!(health.record_restart(Restart::Failed, &fatal_error));
        assert_eq!(health.state(), State::Suspect(0));
        assert_eq!(health.take_restart(), Some(Restart::Failed));
    }

    #[test]
    fn a_transient_read_error_is_not_blamed_for_another_failure() {
        let health = after_a_passed_scrub(&[failed_read(1)]);

        assert!(!health.record_restart(Restart::Failed, "No space left on device"));
        assert_eq!(health.state(), State::Intact);
    }

    /// The error of a bad sector may also be that of an outage, so one verification confirms nothing.
    #[test]
    fn an_error_of_the_device_must_persist_to_count_as_damage() {
        let health = Health::default();
        let error = io::Error::from(rustix::io::Errno::NODATA);
        health.report(CorruptionKind::Store, &format!("While pread: {error}"));

        health.record_failed_verification(health.corruption().as_ref());
        assert_eq!(health.state(), State::Suspect(1));
    }

    /// The operator depends on these codes, and on nothing else in the message.
    #[test]
    fn each_problem_ends_with_its_stable_code() {
        let health = Health::default();
        let assert_code = |text: &str, code: StorageCode| {
            let problem = health.problem().expect("a problem");
            assert!(problem.ends_with(text), "{problem}");
            assert_eq!(StorageCode::parse(&problem), Some(code));
        };
        health.set_peers(vec![SeedMember {
            id: metastore_proto::MemberId(2),
            name: "peer".to_owned(),
            peer_urls: Vec::new(),
            is_learner: false,
        }]);

        health.set_recovery(Some(Recovery::Unconfirmed));
        assert_code(" [storage:REPAIRING]", StorageCode::Repairing);

        health.report(CorruptionKind::Store, "a cause like [storage:REPAIRING]");
        assert_code(" [storage:CORRUPT]", StorageCode::Corrupt);

        health.update_best_effort(|record| {
            record.corruption.as_mut().expect("reported").state = State::Damaged;
            record.recent_repairs = vec![now(); REPAIRS_MAX];
        });
        assert_code(" [storage:DISK_FAILING]", StorageCode::DiskFailing);
    }
}
