//! The file operations of a repair. They run while consensus is stopped, and only when
//! [`crate::repair_rule`] calls for them.
//!
//! The log is quarantined with a damaged store, because a leader only sends a snapshot to a member
//! that lacks entries.

use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};
use std::{fs, io};

use metastore_consensus::{Recovery, StorageHealth};
use metastore_raft_log::repair::{QUARANTINE_PREFIX, has_segments, quarantine};
use metastore_raft_log::{
    Disk, LogError, LogIdentity, LogOptions, LogState, RaftLog, RealDisk, Tail,
};
use metastore_store::EngineError;
use metastore_store::engine::Table;
use metastore_telemetry::log::Level;
use metastore_telemetry::recent::event;

use crate::applied_position::{APPLIED_KEY, decode_row};
use crate::engines::EngineDirectory;
use crate::health::{Corruption, Health, HealthRecord, Repair, RepairStep};
use crate::repair_rule::{CorruptionKind, LogCondition, State};

/// Why a member's storage cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum RepairError {
    /// The storage is corrupt and cannot be repaired automatically.
    #[error("the storage is corrupt: {advice}; the cause: {reason}")]
    Unrepairable {
        /// The error that revealed the corruption.
        reason: String,
        /// The next step for the administrator.
        advice: &'static str,
    },
    /// The log is damaged or unreadable. This is recorded, so the next start can repair it.
    #[error("cannot open the log: {0}")]
    DamagedLog(String),
    /// The log could not be opened.
    #[error("cannot open the log: {}", .0.full_message())]
    Log(#[from] LogError),
    /// The engine could not be opened.
    #[error(transparent)]
    Engine(#[from] EngineError),
    /// A file operation failed during the repair.
    #[error("cannot repair the storage: {0}")]
    Io(#[from] io::Error),
}

const FORCE_NEW_CLUSTER_ADVICE: &str = "--force-new-cluster would make the corrupt data the only copy: start without that option so that this member \
    repairs itself, use the option on an intact member, or salvage the data with `metastoreutl recover`";
const WAL_DIRECTORY_ADVICE: &str = "start with the previous --wal-dir, and mount its volume; or, \
    if the log is lost for good, create the WAL directory with an empty file named `lock` in it, \
    so that the member rebuilds the log from the other members, or continues without it under \
    --force-new-cluster";

/// One of the `open` functions of [`RaftLog`].
pub type OpenLog = fn(Arc<dyn Disk>, &Path, LogIdentity, LogOptions) -> Result<RaftLog, LogError>;

/// A member's storage while consensus is stopped.
pub struct Storage {
    /// The record of corruption and repairs.
    pub health: Arc<Health>,
    /// `<data-dir>/member`.
    pub member_directory: PathBuf,
    /// The file system that holds the Raft log.
    pub disk: Arc<dyn Disk>,
    /// The Raft log (WAL) directory.
    pub log_directory: PathBuf,
    /// The member that owns the log.
    pub log_identity: LogIdentity,
    /// The log's options.
    pub log_options: LogOptions,
    /// Opens the log, or starts a new one.
    pub open_log: OpenLog,
    /// Whether `--wal-dir` is set. If so, an empty directory may be an unmounted volume.
    pub has_dedicated_wal_dir: bool,
    /// Whether an earlier run created the log.
    pub log_exists: bool,
    /// `--force-new-cluster`: the administrator accepts the loss of missing log entries.
    pub force_new_cluster: bool,
}

/// The result of an attempt to open the log. The texts say what is wrong.
enum LogFiles {
    Intact(RaftLog),
    LostTail(RaftLog, String),
    Missing(String),
    Unreadable(String),
}

/// What is left of the log of a damaged member.
pub struct ExaminedLog {
    /// What the member knows about the entries that it has acknowledged.
    pub condition: LogCondition,
    /// The state of the log, if it is intact.
    state: Option<LogState>,
    is_missing: bool,
}

impl Storage {
    /// Opens the log, and resumes an interrupted repair. Damage is recorded, but not repaired.
    ///
    /// # Errors
    /// [`RepairError::DamagedLog`]: restart. Any other error needs the administrator.
    pub fn open(&self) -> Result<RaftLog, RepairError> {
        let record = self.health.record();
        let under_repair = record
            .repair
            .as_ref()
            .filter(|repair| repair.kind != CorruptionKind::Log);
        let damaged = record
            .corruption
            .as_ref()
            .filter(|known| known.kind != CorruptionKind::Log && known.state == State::Damaged);
        let reason = under_repair
            .map(|repair| &repair.reason)
            .or(damaged.map(|known| &known.reason));
        if self.force_new_cluster
            && let Some(reason) = reason
        {
            return Err(RepairError::Unrepairable {
                reason: reason.clone(),
                advice: FORCE_NEW_CLUSTER_ADVICE,
            });
        }

        let log = match self.inspect_log()? {
            LogFiles::Intact(log) => log,
            LogFiles::LostTail(log, reason) if self.force_new_cluster => {
                self.record_lost_entries(reason, RepairStep::AwaitConfirmation)?;
                log
            }
            LogFiles::Missing(reason) if self.force_new_cluster => {
                self.record_lost_entries(reason, RepairStep::AwaitConfirmation)?;
                self.open_log()?
            }
            LogFiles::Unreadable(reason) if self.force_new_cluster => {
                return Err(RepairError::Unrepairable {
                    reason,
                    advice: FORCE_NEW_CLUSTER_ADVICE,
                });
            }
            LogFiles::LostTail(_, reason)
            | LogFiles::Missing(reason)
            | LogFiles::Unreadable(reason) => {
                self.health.report(CorruptionKind::Log, &reason);
                return Err(RepairError::DamagedLog(reason));
            }
        };

        // A full disk must not prevent startup.
        self.health
            .update_best_effort(|record| record.has_dedicated_wal_dir = self.has_dedicated_wal_dir);
        Ok(log)
    }

    fn open_log(&self) -> Result<RaftLog, LogError> {
        let disk = Arc::clone(&self.disk);
        let options = self.log_options.clone();
        (self.open_log)(disk, &self.log_directory, self.log_identity, options)
    }

    fn inspect_log(&self) -> Result<LogFiles, RepairError> {
        let record = self.health.record();
        let path = self.log_directory.display();
        let is_being_replaced = record.repair.is_some_and(|repair| {
            matches!(repair.step, RepairStep::Quarantine | RepairStep::CreateLog)
        });
        if self.log_exists && !has_segments(&*self.disk, &self.log_directory)? {
            let reason = format!("the log files in {path} are gone");
            let may_be_unmounted = (self.has_dedicated_wal_dir || record.has_dedicated_wal_dir)
                && self.disk.open(&self.log_directory.join("lock")).is_err();
            // This also applies to `--force-new-cluster`, which would continue without the
            // acknowledged writes in a log that is intact, but merely not mounted.
            if may_be_unmounted {
                return Err(RepairError::Unrepairable {
                    reason,
                    advice: WAL_DIRECTORY_ADVICE,
                });
            }
            if !is_being_replaced {
                return Ok(LogFiles::Missing(reason));
            }
        }

        let log = if is_being_replaced {
            self.replace_log()
        } else {
            self.open_log().map_err(Into::into)
        };
        match log {
            Ok(log)
                if log.has_lost_tail() && self.health.recovery() != Some(Recovery::Unconfirmed) =>
            {
                let reason = format!(
                    "the log in {path} has lost its tail: it ends before its last synced write"
                );
                Ok(LogFiles::LostTail(log, reason))
            }
            Err(RepairError::Log(error)) if error.is_corruption() => {
                Ok(LogFiles::Unreadable(error.full_message()))
            }
            log => log.map(LogFiles::Intact),
        }
    }

    /// Opens the log to find out its condition. Returns `None` if `corruption` was in the log, and
    /// is gone.
    ///
    /// # Errors
    /// A log or I/O error. No data is lost, and the next start tries again.
    pub fn examine_log(&self, corruption: &Corruption) -> Result<Option<ExaminedLog>, RepairError> {
        let files = self.inspect_log()?;
        let (condition, state) = match &files {
            LogFiles::Intact(_) if corruption.kind == CorruptionKind::Log => {
                self.health.record_passed_verification(Some(corruption));
                return Ok(None);
            }
            LogFiles::Intact(log) => (
                self.health.log_condition(log.state().last),
                Some(log.state()),
            ),
            LogFiles::LostTail(..) | LogFiles::Missing(_) => (LogCondition::Incomplete, None),
            LogFiles::Unreadable(_) => (LogCondition::Unknown, None),
        };
        let is_missing = matches!(files, LogFiles::Missing(_));
        Ok(Some(ExaminedLog {
            condition,
            state,
            is_missing,
        }))
    }

    /// Returns whether the store opens and passes its verification, so that `corruption` is gone.
    ///
    /// # Errors
    /// An engine error other than corruption.
    pub fn reopen_store(
        &self,
        engines: &EngineDirectory,
        corruption: &Corruption,
    ) -> Result<bool, RepairError> {
        let verified = engines
            .open()
            .and_then(|engine| engines.verify_live(&*engine, &mut |_| Ok(())));
        match verified {
            Err(error) if error.is_corruption() => return Ok(false),
            result => result?,
        }
        self.health.record_passed_verification(Some(corruption));
        Ok(true)
    }

    /// Replaces the damaged part of the log with a snapshot. Returns false if the store has not
    /// applied all of that part, or is damaged too.
    ///
    /// # Errors
    /// A log, engine or I/O error. No data is lost, and the next start tries again.
    pub fn purge_log(&self, engines: &EngineDirectory, reason: &str) -> Result<bool, RepairError> {
        let tail = match self.cover_damage(engines) {
            Ok(Some(tail)) => tail,
            Ok(None) => return Ok(false),
            Err(RepairError::Engine(error)) if error.is_corruption() => return Ok(false),
            Err(error) => return Err(error),
        };

        tracing::warn!(
            reason,
            "starting storage repair; the Raft log is damaged, so its applied entries are being \
             replaced with a snapshot"
        );
        // A single member can safely lose its vote, because there is no other candidate.
        let needs_vote = tail.may_lack_vote() && !self.health.peers().is_empty();
        if needs_vote {
            self.record_lost_entries(reason.to_owned(), RepairStep::AwaitConfirmation)?;
        }

        tail.replace_log(
            Arc::clone(&self.disk),
            &self.log_directory,
            self.log_identity,
        )?;
        if !needs_vote {
            self.health.record_purged_log()?;
        }
        Ok(true)
    }

    /// If all entries after the store's applied position are intact, builds a verified snapshot at
    /// that position and returns those entries.
    fn cover_damage(&self, engines: &EngineDirectory) -> Result<Option<Tail>, RepairError> {
        let engine = engines.open()?;
        let Some(applied) = decode_row(engine.get_row(Table::Meta, APPLIED_KEY)?)?.position else {
            return Ok(None);
        };

        let disk = Arc::clone(&self.disk);
        let tail = Tail::read(disk, &self.log_directory, self.log_identity, applied)?;
        if tail.is_some() {
            engines.build_verified_snapshot(&*engine)?;
        }
        Ok(tail)
    }

    /// Durably records the decision to receive the lost part of the log from a leader.
    ///
    /// # Errors
    /// An I/O error if the repair cannot be recorded. Nothing has changed.
    pub fn begin_refill(&self, log: &ExaminedLog, reason: &str) -> io::Result<()> {
        let step = if log.is_missing {
            RepairStep::CreateLog
        } else {
            RepairStep::AwaitConfirmation
        };
        self.record_lost_entries(reason.to_owned(), step)
    }

    /// Records that log entries or the vote were lost, so that the member does not vote. Must
    /// precede any write to the log.
    fn record_lost_entries(&self, reason: String, step: RepairStep) -> io::Result<()> {
        tracing::error!(
            reason,
            "detected storage corruption: acknowledged entries may be lost"
        );
        // Retrying a step that was interrupted is not another repair.
        let is_retry = self.health.recovery() == Some(Recovery::Unconfirmed);
        self.health.update(|record| {
            if !is_retry {
                record.count_repair();
            }
            record
                .corruption
                .take_if(|corruption| corruption.kind == CorruptionKind::Log);
            let kind = record
                .repair
                .as_ref()
                .map_or(CorruptionKind::Log, |repair| repair.kind);
            record.repair = Some(Repair {
                kind,
                reason,
                step,
                vote: None,
                acknowledged: None,
            });
        })
    }

    /// Durably records the decision to replace the damaged files. [`Storage::open`] then moves the
    /// files.
    ///
    /// # Errors
    /// An I/O error if the repair cannot be recorded. Nothing has changed.
    pub fn begin_replacement(&self, log: ExaminedLog, corruption: Corruption) -> io::Result<()> {
        let Corruption { kind, reason, .. } = corruption;
        let (vote, last) = match (log.condition, log.state) {
            (LogCondition::EndsAt(last), Some(log)) => {
                (Some(log.vote.unwrap_or_default().to_vec()), last)
            }
            _ => (None, None),
        };
        let acknowledged = last.map(|last| (last.term.0, last.index.0));

        self.health.update(|record| {
            record.count_repair();
            record.corruption = None;
            // An unfinished repair of the store has left it incomplete.
            let kind = record
                .repair
                .as_ref()
                .map_or(kind, |repair| repair.kind.max(kind));
            let step = RepairStep::Quarantine;
            record.repair = Some(Repair {
                kind,
                reason,
                step,
                vote,
                acknowledged,
            });
        })
    }

    /// Quarantines the damaged files, and starts a new log with the vote of the old one.
    fn replace_log(&self) -> Result<RaftLog, RepairError> {
        let health = &self.health;
        let repair = health
            .record()
            .repair
            .expect("the caller has recorded a repair");
        let advance = |step| {
            health.update(|record| {
                record.repair = Some(Repair {
                    step,
                    ..repair.clone()
                })
            })
        };
        if repair.step == RepairStep::Quarantine {
            log_repair_start(&repair.reason, &self.quarantine_name());
            if repair.kind != CorruptionKind::Log {
                self.quarantine_store(&["snapshot", "store"])?;
            }
            quarantine(&*self.disk, &self.log_directory, &self.quarantine_name())?;
            advance(RepairStep::CreateLog)?;
        } else if !has_segments(&*self.disk, &self.log_directory)? {
            // A deleted log may have left its other files behind.
            quarantine(&*self.disk, &self.log_directory, &self.quarantine_name())?;
        }

        let log = self.open_log()?;
        let Some(vote) = &repair.vote else {
            advance(RepairStep::AwaitConfirmation)?;
            return Ok(log);
        };
        if !vote.is_empty() {
            let (done, saved) = mpsc::sync_channel(1);
            log.save_vote(
                vote.clone().into(),
                Box::new(move |result| drop(done.send(result))),
            );
            // In a simulation, the log has no writer thread and writes only when `step` is called.
            log.step();
            saved.recv().map_err(io::Error::other)??;
        }
        advance(RepairStep::CatchUp)?;
        Ok(log)
    }

    /// Quarantines a single member's store, if its own snapshot and `log` can replace the store.
    /// Returns whether they can.
    ///
    /// # Errors
    /// An I/O error. No data is lost, and the next start tries again.
    pub fn rebuild_store(
        &self,
        engines: &EngineDirectory,
        log: &ExaminedLog,
        reason: &str,
    ) -> Result<bool, RepairError> {
        let has_intact_snapshot = |purged| {
            engines
                .newest_snapshot()
                .ok()
                .flatten()
                .is_some_and(|snapshot| {
                    snapshot.applied.position >= purged
                        && engines.verify(&snapshot.directory, &mut |_| Ok(())).is_ok()
                })
        };
        let to_quarantine: &[&str] = match log.state.as_ref().map(|state| state.purged) {
            Some(None) => &["snapshot", "store"],
            Some(purged) if has_intact_snapshot(purged) => &["store"],
            _ => return Ok(false),
        };

        self.health.update(HealthRecord::count_repair)?;
        log_repair_start(reason, &self.quarantine_name());
        self.quarantine_store(to_quarantine)?;
        self.health.update(|record| record.corruption = None)?;
        tracing::info!(
            "finished storage repair; rebuilding the store from this member's own Raft log and \
             snapshot"
        );
        Ok(true)
    }

    fn quarantine_name(&self) -> String {
        format!("{QUARANTINE_PREFIX}{}", self.health.totals().repairs)
    }

    /// Quarantines the named engine directories and recreates them empty. Idempotent.
    fn quarantine_store(&self, names: &[&str]) -> io::Result<()> {
        let target = self.member_directory.join(self.quarantine_name());
        for name in names {
            let from = self.member_directory.join(name);
            let to = target.join(name);
            RealDisk.create_directory(&target)?;
            // The target already exists if we crashed after the move.
            if !to.exists() {
                fs::rename(&from, &to)?;
            } else if fs::read_dir(&from)?.next().is_some() {
                return Err(io::Error::other(format!(
                    "{} already exists: move it elsewhere",
                    to.display()
                )));
            }
            RealDisk.sync_directory(&target)?;
            RealDisk.create_directory(&from)?;
        }
        Ok(())
    }
}

fn log_repair_start(reason: &str, directory: &str) {
    tracing::warn!(
        reason,
        directory,
        "starting storage repair; quarantining the damaged files"
    );
    event(Level::Warn, "Storage repair started".to_owned());
}

/// Lists the quarantine directories under `parent`. `include_latest` adds the directory of the
/// latest repair.
pub fn quarantine_directories(
    health: &Health,
    parent: &Path,
    include_latest: bool,
) -> Vec<PathBuf> {
    let latest_repair = health.totals().repairs;
    let is_included = |name: &str| {
        let number = name
            .strip_prefix(QUARANTINE_PREFIX)
            .and_then(|number| number.parse::<u64>().ok());
        number.is_some_and(|number| include_latest || number != latest_repair)
    };
    let entries = fs::read_dir(parent).into_iter().flatten().flatten();
    let included = entries.filter(|entry| entry.file_name().to_str().is_some_and(is_included));
    included.map(|entry| entry.path()).collect()
}
