//! The file operations of a repair. They run while consensus is stopped, and only when
//! [`crate::repair_rule`] calls for them.
//!
//! Without a [`replacement`], the log is quarantined with a damaged store, because a leader only
//! sends a snapshot to a member that lacks entries.

use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};
use std::{fs, io};

use metastore_consensus::{Recovery, StorageHealth};
use metastore_raft_log::repair::{QUARANTINE_PREFIX, has_segments, quarantine};
use metastore_raft_log::{
    Disk, LogError, LogIdentity, LogOptions, LogState, RaftLog, RealDisk, Tail,
};
use metastore_store::EngineError;
use metastore_store::engine::{Engine, Table};
use metastore_telemetry::log::Level;
use metastore_telemetry::recent::event;

use crate::applied_position::{APPLIED_KEY, decode_row};
use crate::engines::EngineDirectory;
use crate::health::{Corruption, Health, HealthRecord, Repair, RepairStep};
use crate::repair_rule::{
    Action, CorruptionKind, LogCondition, Replacement, Situation, State, decide,
};
use crate::replacement;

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
const WAL_DIRECTORY_ADVICE: &str = "start with the previous --wal-dir, and mount its volume; to have the log rebuilt from the other \
    members, create the WAL directory with an empty file named `lock` in it";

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

/// Confirmed damage that the member's own files cannot repair.
pub struct PendingRepair {
    /// The facts for [`decide`]. The caller adds the leader.
    pub situation: Situation,
    /// The damage.
    pub corruption: Corruption,
    /// The state of the log, if it is intact.
    log: Option<LogState>,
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
        let damaged = (record.corruption.as_ref())
            .filter(|known| known.kind != CorruptionKind::Log && known.state == State::Damaged);
        let reason = under_repair
            .map(|repair| &repair.reason)
            .or(damaged.map(|known| &known.reason));
        if let Some(reason) = reason.filter(|_| self.force_new_cluster).cloned() {
            return Err(RepairError::Unrepairable {
                reason,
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

        // Beside a damaged store, the replacement may be the last intact copy of the data.
        if self.health.is_store_corrupt() {
            replacement::remove_unfinished(&self.member_directory)?;
        } else {
            replacement::remove(&self.member_directory)?;
        }

        // A full disk must not prevent startup.
        self.health
            .update_best_effort(|record| record.has_dedicated_wal_dir = self.has_dedicated_wal_dir);
        Ok(log)
    }

    fn open_log(&self) -> Result<RaftLog, LogError> {
        let (disk, options) = (Arc::clone(&self.disk), self.log_options.clone());
        (self.open_log)(disk, &self.log_directory, self.log_identity, options)
    }

    fn inspect_log(&self) -> Result<LogFiles, RepairError> {
        self.finish_store_switch()?;

        let record = self.health.record();
        let path = self.log_directory.display();
        let is_being_replaced = record.repair.is_some_and(|repair| {
            matches!(repair.step, RepairStep::Quarantine | RepairStep::CreateLog)
        });
        if self.log_exists && !has_segments(&*self.disk, &self.log_directory)? {
            let reason = format!("the log files in {path} are gone");
            let may_be_unmounted = (self.has_dedicated_wal_dir || record.has_dedicated_wal_dir)
                && self.disk.open(&self.log_directory.join("lock")).is_err();
            if may_be_unmounted && !self.force_new_cluster {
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

    /// Repairs confirmed damage as far as that needs no leader. Returns `None` if the member should
    /// now try to run. Unless the previous process has restarted for this (`is_requested`), the
    /// only possible repair is a switch to the replacement.
    ///
    /// # Errors
    /// A log, engine or I/O error. No data is lost, and the next start tries again.
    pub fn repair_locally(
        &self,
        engines: &EngineDirectory,
        corruption: Corruption,
        is_requested: bool,
    ) -> Result<Option<PendingRepair>, RepairError> {
        let Corruption {
            kind,
            state,
            reason,
            ..
        } = corruption.clone();
        let replacement = engines.replacement()?;

        let (mut log, mut is_missing) = (None, false);
        let condition = match self.inspect_log()? {
            LogFiles::Intact(_) if kind == CorruptionKind::Log => {
                self.health.record_passed_verification(Some(&corruption));
                return Ok(None);
            }
            LogFiles::Intact(intact) => self.health.log_condition(log.insert(intact.state()).last),
            LogFiles::LostTail(..) => LogCondition::Incomplete,
            LogFiles::Missing(_) => {
                is_missing = true;
                LogCondition::Incomplete
            }
            LogFiles::Unreadable(_) => LogCondition::Unknown,
        };

        let mut situation = self.health.situation(kind, condition);
        if replacement
            .zip(log.as_ref())
            .is_some_and(|(new, log)| new.position >= log.purged)
        {
            situation.replacement = Replacement::Verified;
        }

        // A switch to a replacement loses nothing, and must not outlast the liveness probe.
        let action = decide(state, &situation);
        if action != Action::SwitchStore {
            if !is_requested {
                return Ok(None);
            }
            // RocksDB repeats a background error until it is reopened, so verify in this process.
            let needs_verification =
                !corruption.has_failed_after_restart || corruption.is_inconsistent;
            if kind == CorruptionKind::Store && needs_verification && is_intact(engines)? {
                self.health.record_passed_verification(Some(&corruption));
                return Ok(None);
            }
        }

        let is_repaired = match action {
            Action::SwitchStore => {
                self.begin_store_switch(condition, reason)?;
                true
            }
            Action::PurgeLog => self.purge_unreadable_log(engines, &reason)?,
            Action::RebuildStore => self.rebuild_store(engines, log.as_ref(), &reason)?,
            Action::RefillLog => {
                let step = if is_missing {
                    RepairStep::CreateLog
                } else {
                    RepairStep::AwaitConfirmation
                };
                self.record_lost_entries(reason, step)?;
                true
            }
            Action::Run
            | Action::Verify
            | Action::Stop
            | Action::FetchStore
            | Action::Replace
            | Action::Wait(_) => false,
        };
        situation.lacks_local_copy = true;
        Ok((!is_repaired).then_some(PendingRepair {
            situation,
            corruption,
            log,
        }))
    }

    /// Verifies a suspect log after consensus has stopped, and purges any damage. Unlike the next
    /// process, this one still has the vote, the newest entries and the unflushed writes in memory.
    ///
    /// # Errors
    /// A log, engine or I/O error. No data is lost, and the next start tries again.
    pub fn repair_open_log(
        &self,
        log: &RaftLog,
        engines: &EngineDirectory,
        engine: &dyn Engine,
    ) -> Result<(), RepairError> {
        let suspected = self.health.corruption();
        if suspected
            .as_ref()
            .is_none_or(|suspected| suspected.kind != CorruptionKind::Log)
        {
            return Ok(());
        }
        log.close();
        match log.verify(&mut |_| {}) {
            Err(error) if error.is_corruption() => {
                self.health
                    .report(CorruptionKind::Log, &error.full_message());
                self.health.record_failed_verification(suspected.as_ref());
            }
            result => return Ok(result?),
        }

        let condition = self.health.log_condition(log.state().last);
        let situation = self.health.situation(CorruptionKind::Log, condition);
        if let Some(Corruption { state, reason, .. }) = self.health.corruption()
            && decide(state, &situation) == Action::PurgeLog
            && let Some(position) = engines.build_verified_snapshot(engine)?
        {
            self.purge_log(&log.close_with_tail(position)?, &reason)?;
        }
        Ok(())
    }

    /// Returns whether a snapshot of the store covers the damaged part of the log.
    fn purge_unreadable_log(
        &self,
        engines: &EngineDirectory,
        reason: &str,
    ) -> Result<bool, RepairError> {
        let purge = || {
            let engine = engines.open()?;
            let applied = decode_row(engine.get_row(Table::Meta, APPLIED_KEY)?)?.position;
            let Some(applied) = applied else {
                return Ok(false);
            };
            let disk = Arc::clone(&self.disk);
            let Some(tail) = Tail::read(disk, &self.log_directory, self.log_identity, applied)?
            else {
                return Ok(false);
            };

            engines.build_verified_snapshot(&*engine)?;
            self.purge_log(&tail, reason)?;
            Ok(true)
        };
        match purge() {
            Err(RepairError::Engine(error)) if error.is_corruption() => Ok(false),
            result => result,
        }
    }

    /// Replaces the log with `tail`. A verified snapshot must cover the entries before it.
    fn purge_log(&self, tail: &Tail, reason: &str) -> Result<(), RepairError> {
        tracing::warn!(
            reason,
            "starting storage repair; purging the applied part of the log"
        );
        // A single member's vote cannot conflict with another.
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
            self.health.update(|record| {
                record.count_repair();
                record
                    .corruption
                    .take_if(|corruption| corruption.kind == CorruptionKind::Log);
            })?;
            tracing::info!("finished storage repair; a snapshot replaces the damaged entries");
        }
        Ok(())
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

    /// Commits to [`Action::SwitchStore`]. [`Storage::open`] then moves the files.
    fn begin_store_switch(&self, log: LogCondition, reason: String) -> io::Result<()> {
        let LogCondition::EndsAt(last) = log else {
            unreachable!("only a member that knows its log switches its store")
        };
        let acknowledged = last.map(|last| (last.term.0, last.index.0));

        self.health.update(|record| {
            record.count_repair();
            record.corruption = None;
            let (kind, step) = (CorruptionKind::Store, RepairStep::SwitchStore);
            record.repair = Some(Repair {
                kind,
                reason,
                step,
                vote: None,
                acknowledged,
            });
        })
    }

    /// Carries out a recorded [`Action::SwitchStore`]. Idempotent.
    fn finish_store_switch(&self) -> io::Result<()> {
        let repair = self.health.record().repair;
        let Some(repair) = repair.filter(|repair| repair.step == RepairStep::SwitchStore) else {
            return Ok(());
        };

        // Moving the replacement is the last step.
        if replacement::exists(&self.member_directory)? {
            log_repair_start(&repair.reason, &self.quarantine_name());
            self.quarantine_store(&["snapshot", "store"])?;
            replacement::move_into_place(&self.member_directory)?;
        }
        let repair = Repair {
            step: RepairStep::CatchUp,
            ..repair
        };
        self.health.update(|record| record.repair = Some(repair))
    }

    /// Commits to [`Action::Replace`]. [`Storage::open`] then moves the files.
    ///
    /// # Errors
    /// An I/O error if the repair cannot be recorded. Nothing has changed.
    pub fn begin_replacement(&self, pending: PendingRepair) -> io::Result<()> {
        let Corruption { kind, reason, .. } = pending.corruption;
        let (vote, last) = match (pending.situation.log, pending.log) {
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
    fn rebuild_store(
        &self,
        engines: &EngineDirectory,
        log: Option<&LogState>,
        reason: &str,
    ) -> Result<bool, RepairError> {
        let has_intact_snapshot = |purged| {
            engines
                .newest_snapshot()
                .ok()
                .flatten()
                .is_some_and(|snapshot| {
                    snapshot.applied.position >= purged
                        && engines.verify(&snapshot.directory, &mut |_| {}).is_ok()
                })
        };
        let to_quarantine: &[&str] = match log.map(|log| log.purged) {
            Some(None) => &["snapshot", "store"],
            Some(purged) if has_intact_snapshot(purged) => &["store"],
            _ => return Ok(false),
        };

        self.health.update(HealthRecord::count_repair)?;
        log_repair_start(reason, &self.quarantine_name());
        self.quarantine_store(to_quarantine)?;
        self.health.update(|record| record.corruption = None)?;
        tracing::info!("finished storage repair; replaying the snapshot and the log");
        Ok(true)
    }

    fn quarantine_name(&self) -> String {
        format!("{QUARANTINE_PREFIX}{}", self.health.totals().repairs)
    }

    /// Quarantines the named engine directories and recreates them empty. Idempotent.
    fn quarantine_store(&self, names: &[&str]) -> io::Result<()> {
        let target = self.member_directory.join(self.quarantine_name());
        for name in names {
            let (from, to) = (self.member_directory.join(name), target.join(name));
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

/// Whether the store opens and passes its verification.
fn is_intact(engines: &EngineDirectory) -> Result<bool, EngineError> {
    match engines
        .open()
        .and_then(|engine| engines.verify_live(&*engine, &mut |_| {}))
    {
        Err(error) if error.is_corruption() => Ok(false),
        result => result.map(|()| true),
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
