//! The storage health record: a member's corruption and repair state, persisted across restarts.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

use metastore_consensus::state_machine::LogPosition;
use metastore_consensus::{Recovery, StorageHealth};
use metastore_proto::storage_status::{CORRUPT, FAILING_DISK_ADVICE, REPAIRING};
use metastore_proto::{LogIndex, Term};
use metastore_raft_log::LogState;
use metastore_store::engine::{self, EngineError};
use metastore_telemetry::log::Level;
use metastore_telemetry::recent::event;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::metadata_file;

const FILE_NAME: &str = "health.json";

/// The maximum number of repairs that a member starts within [`REPAIR_WINDOW_SECONDS`].
const REPAIRS_MAX: usize = 3;
const REPAIR_WINDOW_SECONDS: u64 = 60 * 60;

pub(crate) const UNREPAIRABLE_ADVICE: &str = "no other member can repair the storage, and nothing was deleted: restore a snapshot, or \
    salvage the data as docs/self-healing.md describes";

/// What is corrupt, least severe first. The repair for each kind also fixes the kinds listed before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CorruptionKind {
    /// The Raft log.
    Log,
    /// The store's files. Checksums prevent corrupt data from being served.
    Store,
    /// The store's hash differs from the quorum's, so none of its data may be served.
    Hash,
}

/// Corruption that is not being repaired yet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Corruption {
    /// What is corrupt.
    #[serde(rename = "part")]
    pub kind: CorruptionKind,
    /// The error that revealed the corruption.
    pub reason: String,
    /// Whether a repair is scheduled for the next start. If not, the member starts and serves the readable data.
    #[serde(alias = "is_due")]
    pub(crate) is_repair_scheduled: bool,
    /// The previous process's in-memory log state, which is accurate even if the files are corrupt.
    #[serde(default)]
    pub(crate) log: Option<LogSummary>,
}

/// The log state that Raft safety requires a member to remember.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LogSummary {
    pub vote: Vec<u8>,
    /// Term and index of the last entry.
    pub last: Option<(u64, u64)>,
}

impl From<LogState> for LogSummary {
    fn from(state: LogState) -> Self {
        let last = state.last.map(|last| (last.term.0, last.index.0));
        Self { vote: state.vote.unwrap_or_default().to_vec(), last }
    }
}

/// The steps of a repair. Each is persisted before it starts, and is idempotent, so it can be rerun after a crash.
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
    /// The other voters' peer URLs, copied here because a repair needs them when the store is unreadable.
    pub peer_urls: Vec<String>,
    /// Whether the member was last started with `--wal-dir`.
    #[serde(alias = "is_log_elsewhere")]
    pub has_dedicated_wal_dir: bool,
    pub corruption: Option<Corruption>,
    pub repair: Option<Repair>,
    /// Start times of the latest repairs, in Unix seconds.
    pub recent_repairs: Vec<u64>,
    pub totals: HealthStats,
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
}

/// The current Unix time, in seconds.
pub fn now() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs())
}

impl HealthRecord {
    pub(crate) fn is_rate_limited(&self) -> bool {
        let is_recent = |at: &&u64| now().abs_diff(**at) < REPAIR_WINDOW_SECONDS;
        self.recent_repairs.iter().filter(is_recent).count() >= REPAIRS_MAX
    }

    /// Postpones the repair, so that the restarted member serves what it can read. The repair of a hash mismatch is
    /// never postponed.
    pub(crate) fn postpone(&mut self) {
        if let Some(corruption) = &mut self.corruption {
            corruption.is_repair_scheduled = corruption.kind == CorruptionKind::Hash;
            // The next start will write to the log, making this summary stale.
            corruption.log = None;
        }
    }

    pub(crate) fn count_repair(&mut self) {
        self.totals.repairs += 1;
        self.recent_repairs.insert(0, now());
        self.recent_repairs.truncate(REPAIRS_MAX);
    }
}

impl Health {
    /// Reads the record in `<data-dir>/member`. `peer_urls` is the fallback for a member that has no record yet.
    ///
    /// # Errors
    /// An I/O error if both the file and its copy are corrupt or unreadable. The member must not start.
    pub fn open(member_directory: &Path, peer_urls: Vec<String>) -> io::Result<Self> {
        let path = member_directory.join(FILE_NAME);
        let stored = metadata_file::read::<HealthRecord>(&path).map_err(|error| {
            let advice =
                "the member cannot know whether it may vote; replace the member, or restore a snapshot";
            io::Error::new(error.kind(), format!("{error}: {advice}"))
        })?;
        let record = stored.clone().unwrap_or_else(|| HealthRecord {
            peer_urls,
            totals: HealthStats { created_at: now(), ..HealthStats::default() },
            ..HealthRecord::default()
        });
        Ok(Self {
            path: Some(path),
            record: Mutex::new(record),
            stored: Mutex::new(stored.unwrap_or_default()),
            is_scrub_requested: AtomicBool::new(false),
        })
    }

    pub(crate) fn record(&self) -> HealthRecord {
        self.record.lock().clone()
    }

    /// Updates the record and persists it. Blocks on disk I/O if the record has changed.
    pub(crate) fn update(&self, change: impl FnOnce(&mut HealthRecord)) -> io::Result<()> {
        change(&mut self.record.lock());
        self.persist()
    }

    /// Like [`Health::update`], but best effort: if the write fails, the change is only kept in memory.
    pub(crate) fn update_best_effort(&self, change: impl FnOnce(&mut HealthRecord)) {
        if let Err(error) = self.update(change) {
            tracing::warn!(%error, "cannot record the state of the storage");
        }
    }

    /// Records corruption, unless equally or more severe corruption is already recorded.
    pub fn report(&self, kind: CorruptionKind, reason: &str) {
        // Strip the generic advice from log and engine errors. `Health::problem` adds more specific advice.
        let reason = reason.split(metastore_raft_log::CORRUPTION_ADVICE).next().unwrap_or(reason);
        let reason = reason.split(engine::CORRUPTION_ADVICE).next().unwrap_or(reason);
        let mut is_new = false;
        self.update_best_effort(|record| {
            let known = record.corruption.as_ref();
            is_new = known.is_none_or(|known| known.kind < kind);
            if is_new {
                let is_repair_scheduled = kind == CorruptionKind::Hash
                    || known.is_some_and(|known| known.is_repair_scheduled);
                record.corruption = Some(Corruption {
                    kind,
                    reason: reason.to_owned(),
                    is_repair_scheduled,
                    log: None,
                });
                record.totals.detections += 1;
            }
        });
        if is_new {
            tracing::error!(?kind, reason, "detected storage corruption");
            event(Level::Error, format!("Storage corruption detected: {reason}"));
        }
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

    /// Counts a corrupt snapshot. No repair is needed, because the member builds a new snapshot.
    pub fn record_corrupt_snapshot(&self) {
        self.update_best_effort(|record| record.totals.detections += 1);
    }

    /// Corruption that is not being repaired yet.
    pub fn corruption(&self) -> Option<Corruption> {
        self.record.lock().corruption.clone()
    }

    /// Whether the member has started too many repairs recently to start another.
    pub fn is_rate_limited(&self) -> bool {
        self.record.lock().is_rate_limited()
    }

    /// Schedules a repair for the next start. Returns false if there is no corruption, or the record cannot be written.
    pub fn schedule_repair(&self) -> bool {
        let scheduled = self.update(|record| {
            if let Some(corruption) = &mut record.corruption {
                corruption.is_repair_scheduled = true;
            }
        });
        if let Err(error) = &scheduled {
            tracing::error!(%error, "cannot schedule a repair");
        }
        scheduled.is_ok() && self.corruption().is_some()
    }

    /// Saves the vote and last log position before a repair, so that recovery needs no confirmation from a quorum.
    pub fn save_log_summary(&self, state: LogState) {
        self.update_best_effort(|record| {
            if let Some(corruption) =
                record.corruption.as_mut().filter(|recorded| recorded.is_repair_scheduled)
            {
                corruption.log = Some(state.into());
            }
        });
    }

    /// Postpones a scheduled store repair, which needs a peer with intact storage. Returns the peer URLs, so that the
    /// caller can wait for such a peer and then [schedule](Health::schedule_repair) the repair again. If the member
    /// restarts before then, it tries to open its existing store, unless the store had a hash mismatch.
    pub fn postpone_store_repair(&self) -> Option<Vec<String>> {
        let record = self.record();
        let corruption = record.corruption.as_ref()?;
        let can_repair = !record.peer_urls.is_empty() && !record.is_rate_limited();
        if !corruption.is_repair_scheduled || corruption.kind == CorruptionKind::Log || !can_repair
        {
            return None;
        }
        self.update_best_effort(HealthRecord::postpone);
        Some(record.peer_urls)
    }

    /// Records the peer URLs of the other voters.
    pub fn set_peer_urls(&self, peer_urls: Vec<String>) {
        self.update_best_effort(|record| record.peer_urls = peer_urls);
    }

    /// Records that `--force-new-cluster` has durably made this member the only one. Its log is now authoritative.
    ///
    /// # Errors
    /// An I/O error if the record cannot be written. Do not start the member.
    pub fn record_forced_new_cluster(&self) -> io::Result<()> {
        self.update(|record| {
            record.repair = None;
            record.peer_urls.clear();
            record.corruption.take_if(|corruption| corruption.kind == CorruptionKind::Log);
        })
    }

    /// Records a scrub that found no damage. Clears `prior_corruption`, which predates the scrub, unless a
    /// repair is scheduled.
    pub fn record_clean_scrub(&self, prior_corruption: Option<&Corruption>) {
        self.update_best_effort(|record| {
            record.totals.scrubbed_at = now();
            let is_transient = |recorded: &mut Corruption| {
                Some(&*recorded) == prior_corruption && !recorded.is_repair_scheduled
            };
            if let Some(cleared) = record.corruption.take_if(is_transient) {
                tracing::warn!(reason = cleared.reason, "a scrub found the storage intact again");
            }
        });
    }

    /// Whether a scrub was requested since the last call.
    pub fn take_scrub_request(&self) -> bool {
        self.is_scrub_requested.swap(false, Ordering::Relaxed)
    }

    /// Values for metrics.
    pub fn totals(&self) -> HealthStats {
        self.record.lock().totals
    }

    /// The entry for `Status.errors`, or `None` if no corruption is known and no repair is in progress.
    pub fn problem(&self) -> Option<String> {
        let record = self.record.lock();
        if let Some(Corruption { reason, .. }) = &record.corruption {
            let advice = if record.peer_urls.is_empty() {
                "no other member can repair the storage, and this member might not start again: stop all writers and save a snapshot now; \
                 then restore a snapshot, or salvage the data as docs/self-healing.md describes"
            } else if record.is_rate_limited() {
                FAILING_DISK_ADVICE
            } else {
                "the repair begins when a member with intact storage is the leader"
            };
            return Some(format!("{CORRUPT}: {advice}; the cause: {reason}"));
        }
        let repair = record.repair.as_ref()?;
        let advice = match repair.step {
            RepairStep::CatchUp => "waiting to catch up with a leader",
            _ => "waiting for a quorum of the other members to confirm the leader",
        };
        Some(format!("{REPAIRING}: {advice}; the cause: {}", repair.reason))
    }
}

impl StorageHealth for Health {
    fn recovery(&self) -> Option<Recovery> {
        let record = self.record.lock();
        let repair = record.repair.as_ref()?;
        let acknowledged = repair
            .acknowledged
            .map(|(term, index)| LogPosition { term: Term(term), index: LogIndex(index) });
        Some(match repair.step {
            RepairStep::CatchUp => Recovery::CatchingUp(acknowledged),
            _ => Recovery::Unconfirmed,
        })
    }

    fn set_recovery(&self, recovery: Option<Recovery>) {
        let record = &mut *self.record.lock();
        let Some(recovery) = recovery else {
            if let Some(repair) = record.repair.take() {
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
        if let Some(path) = self.path.as_ref().filter(|_| *stored != record) {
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
    }
}
