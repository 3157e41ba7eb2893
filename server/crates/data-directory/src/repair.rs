//! The part of a repair that runs at startup, before consensus.
//!
//! | Problem | What is quarantined | What the member does next |
//! |---|---|---|
//! | The log has lost its tail | nothing | waits until a quorum of the others confirms a leader |
//! | The log is corrupt or missing | the log | waits until a quorum of the others confirms a leader |
//! | The store is corrupt, or its hash differs | store, snapshot and log | catches up; keeps its vote and last log position |
//! | The store of a single member is corrupt | the store | replays its own snapshot and log, if they are intact |
//!
//! The log is discarded with the store, because a leader only sends a snapshot to a member that lacks entries.

use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::{fs, io};

use metastore_consensus::{Recovery, StorageHealth};
use metastore_proto::storage_status::FAILING_DISK_ADVICE;
use metastore_raft_log::repair::{QUARANTINE_PREFIX, has_segments, quarantine};
use metastore_raft_log::{Disk, LogError, LogPosition, RaftLog, RealDisk};
use metastore_store::EngineError;
use metastore_telemetry::log::Level;
use metastore_telemetry::recent::event;

use crate::engines::EngineDirectory;
use crate::health::{
    Corruption, CorruptionKind, Health, HealthRecord, LogSummary, Repair, RepairStep,
    UNREPAIRABLE_ADVICE,
};

/// Why a member's storage cannot be opened. A restart alone will not help.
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
    repairs itself, use the option on an intact member, or salvage the data as docs/self-healing.md describes";
const WAL_DIRECTORY_ADVICE: &str = "start with the previous --wal-dir, and mount its volume; to have the log rebuilt from the other \
    members, create the WAL directory with an empty file named `lock` in it";

/// A member's storage at startup.
pub struct Storage<'a> {
    /// The engine directory, with its [`Health`].
    pub engines: &'a EngineDirectory,
    /// `<data-dir>/member`.
    pub member_directory: &'a Path,
    /// The file system that holds the Raft log.
    pub disk: &'a dyn Disk,
    /// The Raft log (WAL) directory.
    pub log_directory: &'a Path,
    /// Whether `--wal-dir` is set. If so, an empty directory may be an unmounted volume.
    pub has_dedicated_wal_dir: bool,
    /// Opens the log, or starts a new one.
    pub open_log: &'a dyn Fn() -> Result<RaftLog, LogError>,
    /// Whether an earlier run created the log.
    pub log_exists: bool,
    /// `--force-new-cluster`: the administrator accepts the loss of missing log entries.
    pub force_new_cluster: bool,
}

impl Storage<'_> {
    /// Opens the log. Begins or resumes a repair if the log is damaged, or if one was scheduled.
    ///
    /// # Errors
    /// [`RepairError::Unrepairable`], with advice for the administrator, or a log, engine or I/O error. No data is deleted.
    pub fn open(&self) -> Result<RaftLog, RepairError> {
        let log = self.open_or_repair()?;
        // A full disk must not prevent startup.
        self.engines
            .health()
            .update_best_effort(|record| record.has_dedicated_wal_dir = self.has_dedicated_wal_dir);
        Ok(log)
    }

    fn open_or_repair(&self) -> Result<RaftLog, RepairError> {
        let health = self.engines.health();
        let record = health.record();
        if let Some(repair) = &record.repair {
            if self.force_new_cluster && repair.kind != CorruptionKind::Log {
                return Err(RepairError::Unrepairable {
                    reason: repair.reason.clone(),
                    advice: FORCE_NEW_CLUSTER_ADVICE,
                });
            }
            if matches!(repair.step, RepairStep::Quarantine | RepairStep::CreateLog) {
                return self.replace_log();
            }
        }
        let path = self.log_directory.display();
        if self.log_exists && !has_segments(self.disk, self.log_directory)? {
            let reason = format!("the log files in {path} are gone");
            let has_lock = self.disk.open(&self.log_directory.join("lock")).is_ok();
            if self.force_new_cluster {
                self.record_lost_entries(reason)?;
            } else if (self.has_dedicated_wal_dir || record.has_dedicated_wal_dir) && !has_lock {
                return Err(RepairError::Unrepairable { reason, advice: WAL_DIRECTORY_ADVICE });
            } else {
                health.report(CorruptionKind::Log, &reason);
                return self.begin_repair(None);
            }
        }
        let log = match (self.open_log)() {
            Ok(log) => log,
            Err(error) if error.is_corruption() => {
                health.report(CorruptionKind::Log, &error.full_message());
                return self.begin_repair(None);
            }
            Err(error) => return Err(error.into()),
        };
        if record.corruption.is_some_and(|corruption| corruption.is_repair_scheduled) {
            return self.begin_repair(Some(log));
        }
        if log.has_lost_tail() && health.recovery() != Some(Recovery::Unconfirmed) {
            let reason = format!(
                "the log in {path} has lost its tail: it ends before its last synced write"
            );
            if !self.force_new_cluster {
                self.check_repairable(&reason, !record.peer_urls.is_empty())?;
            }
            self.record_lost_entries(reason)?;
        }
        Ok(log)
    }

    /// Records that log entries were lost, so that the member does not vote. Must precede any write to the log.
    fn record_lost_entries(&self, reason: String) -> io::Result<()> {
        tracing::error!(reason, "detected storage corruption: acknowledged entries may be lost");
        self.engines.health().update(|record| {
            record.totals.detections += 1;
            record.count_repair();
            let kind = record.repair.as_ref().map_or(CorruptionKind::Log, |repair| repair.kind);
            let step = RepairStep::AwaitConfirmation;
            record.repair = Some(Repair { kind, reason, step, vote: None, acknowledged: None });
        })
    }

    /// Fails unless a repair can start now. `has_source` says whether a peer or local files can supply the data.
    fn check_repairable(&self, reason: &str, has_source: bool) -> Result<(), RepairError> {
        let health = self.engines.health();
        let unrepairable =
            |advice| Err(RepairError::Unrepairable { reason: reason.to_owned(), advice });
        if self.force_new_cluster && has_source {
            return unrepairable(FORCE_NEW_CLUSTER_ADVICE);
        }
        if has_source && !health.is_rate_limited() {
            return Ok(());
        }
        health.update(HealthRecord::postpone)?;
        unrepairable(if has_source { FAILING_DISK_ADVICE } else { UNREPAIRABLE_ADVICE })
    }

    /// Starts repairing the recorded corruption. `log` is `None` if it could not be opened.
    fn begin_repair(&self, log: Option<RaftLog>) -> Result<RaftLog, RepairError> {
        let health = self.engines.health();
        let record = health.record();
        let Corruption { kind, reason, is_repair_scheduled, log: saved_summary } =
            record.corruption.expect("the caller has found or recorded corruption");
        let intact_log = log.filter(|log| !log.has_lost_tail());
        if record.peer_urls.is_empty() {
            return self.rebuild_locally(intact_log, kind, &reason);
        }
        self.check_repairable(&reason, true)?;
        // Unless a store repair is scheduled, repair only the log: the store must not be quarantined until a leader
        // with intact storage is known.
        let kind = if is_repair_scheduled { kind } else { CorruptionKind::Log };
        let summary = intact_log.map(|log| {
            log.close();
            LogSummary::from(log.state())
        });
        let previous_repair = record.repair;
        let kind = previous_repair.as_ref().map_or(kind, |repair| repair.kind.max(kind));
        let is_summary_trusted =
            previous_repair.as_ref().is_none_or(|repair| repair.step == RepairStep::CatchUp);
        let summary = summary.or(saved_summary).filter(|_| is_summary_trusted);
        let last = summary.as_ref().and_then(|summary| summary.last);
        let repair = Repair {
            kind,
            reason,
            step: RepairStep::Quarantine,
            vote: summary.map(|summary| summary.vote),
            acknowledged: last.max(previous_repair.as_ref().and_then(|repair| repair.acknowledged)),
        };
        health.update(|record| {
            record.count_repair();
            record.corruption.take_if(|corruption| corruption.kind <= kind);
            record.repair = Some(repair);
        })?;
        self.replace_log()
    }

    /// Quarantines the damaged files, and starts a new log with the vote of the old one.
    fn replace_log(&self) -> Result<RaftLog, RepairError> {
        let health = self.engines.health();
        let repair = health.record().repair.expect("the caller has recorded a repair");
        let advance =
            |step| health.update(|record| record.repair = Some(Repair { step, ..repair.clone() }));
        if repair.step == RepairStep::Quarantine {
            log_repair_start(&repair.reason, &self.quarantine_name());
            if repair.kind != CorruptionKind::Log {
                self.quarantine_store(&["snapshot", "store"])?;
            }
            quarantine(self.disk, self.log_directory, &self.quarantine_name())?;
            advance(RepairStep::CreateLog)?;
        }
        let log = (self.open_log)()?;
        let Some(vote) = &repair.vote else {
            advance(RepairStep::AwaitConfirmation)?;
            return Ok(log);
        };
        if !vote.is_empty() {
            let (done, saved) = mpsc::sync_channel(1);
            log.save_vote(vote.clone().into(), Box::new(move |result| drop(done.send(result))));
            // In a simulation, the log has no writer thread and writes only when `step` is called.
            log.step();
            saved.recv().map_err(io::Error::other)??;
        }
        advance(RepairStep::CatchUp)?;
        Ok(log)
    }

    /// Rebuilds a single member's store from its own snapshot and log.
    fn rebuild_locally(
        &self,
        log: Option<RaftLog>,
        kind: CorruptionKind,
        reason: &str,
    ) -> Result<RaftLog, RepairError> {
        let to_quarantine: Option<&[&str]> = match &log {
            // Opening the log has verified all of it.
            Some(_) if kind == CorruptionKind::Log => Some(&[]),
            Some(log) if kind == CorruptionKind::Store => match log.state().purged {
                None => Some(&["snapshot", "store"]),
                purged => self.has_intact_snapshot(purged).then_some(&["store"]),
            },
            _ => None,
        };
        self.check_repairable(reason, to_quarantine.is_some())?;
        let health = self.engines.health();
        health.update(HealthRecord::count_repair)?;
        log_repair_start(reason, &self.quarantine_name());
        self.quarantine_store(to_quarantine.unwrap_or_default())?;
        health.update(|record| record.corruption = None)?;
        tracing::info!("finished storage repair; replaying the snapshot and the log");
        Ok(log.expect("there is nothing to rebuild from without a log"))
    }

    fn has_intact_snapshot(&self, purged: Option<LogPosition>) -> bool {
        self.engines.newest_snapshot().ok().flatten().is_some_and(|snapshot| {
            snapshot.applied.position >= purged
                && self.engines.verify(&snapshot.directory, &mut |_| {}).is_ok()
        })
    }

    fn quarantine_name(&self) -> String {
        format!("{QUARANTINE_PREFIX}{}", self.engines.health().totals().repairs)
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

fn log_repair_start(reason: &str, directory: &str) {
    tracing::warn!(reason, directory, "starting storage repair; quarantining the damaged files");
    event(Level::Warn, "Storage repair started".to_owned());
}

/// Lists the quarantine directories under `parent`. `include_latest` adds the directory of the latest repair.
pub fn quarantine_directories(
    health: &Health,
    parent: &Path,
    include_latest: bool,
) -> Vec<PathBuf> {
    let latest_repair = health.totals().repairs;
    let is_included = |name: &str| {
        let number =
            name.strip_prefix(QUARANTINE_PREFIX).and_then(|number| number.parse::<u64>().ok());
        number.is_some_and(|number| include_latest || number != latest_repair)
    };
    let entries = fs::read_dir(parent).into_iter().flatten().flatten();
    let included = entries.filter(|entry| entry.file_name().to_str().is_some_and(is_included));
    included.map(|entry| entry.path()).collect()
}
