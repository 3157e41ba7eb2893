//! Finds out what a data directory holds, and what is damaged.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use metastore_consensus::{Recovery, StorageHealth};
use metastore_data_directory::applied_position::{APPLIED_KEY, decode_row};
use metastore_data_directory::copies::{self, Live};
use metastore_data_directory::health::{CorruptionKind, Health};
use metastore_data_directory::term_history::TermHistory;
use metastore_data_directory::{identity, layout};
use metastore_proto::{MemberId, peer};
use metastore_raft_log::salvage::{SalvagedEntry, SalvagedLog};
use metastore_raft_log::{LogIdentity, LogPosition};
use metastore_store::engine::CORRUPTION_ADVICE;
use metastore_store::{EngineError, SharedEngine, Table};
use prost::Message;
use tempfile::TempDir;

use crate::Failure;
use crate::overlay::{copy_tree, lock_shared};

/// An examined data directory.
pub(super) struct Directory {
    pub path: PathBuf,
    pub member_id: MemberId,
    cluster_id: u64,
    copies: Vec<StoreCopy>,
    pub logs: Logs,
    /// The last entry that the member is known to have had before a repair.
    pub acknowledged: Option<LogPosition>,
    /// Whether the member has acknowledged nothing beyond its log and `acknowledged`.
    pub has_intact_end: bool,
    /// The last entry that `--force-new-cluster` would keep. `None` if the member has recorded a
    /// problem, or if its live store or its log is damaged.
    pub intact_end: Option<LogPosition>,
    /// The lines to print.
    pub report: Vec<String>,
}

/// A store or a snapshot that can be opened.
pub(super) struct StoreCopy {
    pub path: PathBuf,
    /// The last applied entry.
    pub position: Option<LogPosition>,
    /// `None` if the row is unreadable.
    pub terms: Option<TermHistory>,
    /// Whether a checksum fails, or the tables contradict each other.
    pub is_damaged: bool,
    /// Why the data may be wrong in spite of valid checksums.
    pub suspicion: Option<&'static str>,
}

impl StoreCopy {
    pub fn describe_suspicion(&self) -> Option<String> {
        Some(format!("{} {}", self.path.display(), self.suspicion?))
    }
}

/// A writable store in `$TMPDIR`.
pub(super) struct TemporaryStore {
    pub engine: SharedEngine,
    /// Declared last, so that it outlives the engine.
    _directory: TempDir,
}

impl TemporaryStore {
    /// Opens an overlay of `original`, or an empty store.
    pub fn open(original: Option<&Path>) -> Result<Self, Failure> {
        let directory = TempDir::new()?;
        if let Some(original) = original {
            copy_tree(original, directory.path())?;
        }

        let engine = copies::open(directory.path())
            .map_err(|error| Failure::error(explain(&error, directory.path(), original)))?;
        Ok(Self {
            engine,
            _directory: directory,
        })
    }
}

/// An engine's error, with the original path and without the advice for a running member.
fn explain(error: &EngineError, overlay: &Path, original: Option<&Path>) -> String {
    let text = error.to_string().replace(CORRUPTION_ADVICE, "");
    text.replace(
        &*overlay.to_string_lossy(),
        &original.unwrap_or(overlay).to_string_lossy(),
    )
}

/// The number of entries up to a position. This is the index that etcd and the other commands show.
pub(super) fn entry_count(position: Option<LogPosition>) -> u64 {
    position.map_or(0, |position| position.index.0 + 1)
}

pub(super) fn describe(position: Option<LogPosition>) -> String {
    let term = position.map_or(0, |position| position.term.0);
    format!("index {} of term {term}", entry_count(position))
}

/// A member's Raft log and its quarantined predecessors.
pub(super) struct Logs {
    directory: PathBuf,
    pub found: Vec<(PathBuf, SalvagedLog)>,
    _lock: Option<File>,
}

impl Logs {
    fn read(directory: &Path) -> Result<Self, Failure> {
        let lock = lock_shared(directory)?;

        let mut found = Vec::new();
        for path in std::iter::once(directory.to_owned()).chain(copies::quarantines(directory)?) {
            let log =
                SalvagedLog::read(&path).map_err(|error| Failure::error(error.full_message()))?;
            found.extend(log.map(|log| (path, log)));
        }
        Ok(Self {
            directory: directory.to_owned(),
            found,
            _lock: lock,
        })
    }

    fn live(&self) -> Option<&SalvagedLog> {
        self.found
            .iter()
            .find(|(path, _)| *path == self.directory)
            .map(|(_, log)| log)
    }

    fn owners(&self) -> impl Iterator<Item = LogIdentity> {
        self.found.iter().filter_map(|(_, log)| log.identity)
    }

    fn describe(&self, report: &mut Vec<String>) {
        if self.live().is_none() {
            let path = self.directory.display();
            report.push(format!(
                "  {path}: no Raft log; if the member uses --wal-dir, pass it"
            ));
        }

        for (path, log) in &self.found {
            let runs = log
                .entries
                .chunk_by(|a, b| a.position.index.0 + 1 == b.position.index.0);
            let runs = runs.map(|run| {
                let first = entry_count(Some(run[0].position));
                format!("{first} to {}", first + run.len() as u64 - 1)
            });
            let runs = runs
                .reduce(|all, run| format!("{all}, {run}"))
                .unwrap_or("none".to_owned());
            let committed = entry_count(log.committed);
            report.push(format!(
                "  {}: entries {runs}; committed up to {committed}",
                path.display()
            ));

            report.extend(log.damage.iter().map(|damage| format!("    {damage}")));
            if !log.has_intact_end {
                report.push("    the newest entries may be missing".to_owned());
            }
        }
    }
}

/// Examines the directories of one cluster. Each of `wal_directories` names its member itself.
pub(super) fn all(
    paths: &[PathBuf],
    wal_directories: &[PathBuf],
) -> Result<Vec<Directory>, Failure> {
    let mut separate_logs = wal_directories
        .iter()
        .map(|path| Logs::read(path))
        .collect::<Result<Vec<_>, _>>()?;

    // The order of the arguments must not decide a tie.
    let mut paths = paths.to_vec();
    paths.sort();

    let mut directories: Vec<Directory> = Vec::new();
    for path in &paths {
        let directory = Directory::examine(path, &mut separate_logs, paths.len() == 1)?;
        if let Some(first) = directories
            .first()
            .filter(|first| first.cluster_id != directory.cluster_id)
        {
            return Err(Failure::error(format!(
                "the directories belong to different clusters: {} to {:x}, and {} to {:x}",
                first.path.display(),
                first.cluster_id,
                path.display(),
                directory.cluster_id
            )));
        }
        directories.push(directory);
    }

    match separate_logs.first() {
        None => Ok(directories),
        Some(logs) => Err(Failure::error(format!(
            "--wal-dir {} holds no Raft log of the given members",
            logs.directory.display()
        ))),
    }
}

impl Directory {
    /// Takes the member's log from `separate_logs`, if it is there.
    fn examine(path: &Path, separate_logs: &mut Vec<Logs>, is_only: bool) -> Result<Self, Failure> {
        let member_directory = path.join("member");
        if !identity::exists(&member_directory) && copies::list(&member_directory)?.is_empty() {
            return Err(Failure::error(format!(
                "{} is not a MetaStore data directory: it has no member/identity.json and no store",
                path.display()
            )));
        }
        let metadata = copy_metadata(&member_directory)?;
        let recorded = identity::read(metadata.path()).ok().flatten();
        let recorded = recorded.map(|found| LogIdentity {
            cluster_id: found.cluster_id,
            member_id: found.member_id,
        });

        let is_own = |logs: &Logs| match (logs.owners().next(), recorded) {
            (Some(owner), Some(recorded)) => owner == recorded,
            _ => is_only,
        };
        let logs = match separate_logs.iter().position(is_own) {
            Some(number) => separate_logs.remove(number),
            None => Logs::read(&layout::log_directory(&member_directory, None))?,
        };
        let owner = recorded.or(logs.owners().next());
        let Some(owner) = owner.filter(|owner| logs.owners().all(|other| other == *owner)) else {
            return Err(Failure::error(format!(
                "cannot tell which member {} belongs to: its identity.json and its Raft logs \
                 contradict each other, or are all damaged",
                path.display()
            )));
        };

        let LogIdentity {
            cluster_id,
            member_id,
        } = owner;
        let mut directory = Self {
            path: path.to_owned(),
            member_id,
            cluster_id,
            copies: Vec::new(),
            acknowledged: None,
            has_intact_end: logs.live().is_some_and(|log| log.has_intact_end),
            intact_end: None,
            logs,
            report: vec![format!(
                "{}: member {member_id:x} of cluster {cluster_id:x}",
                path.display()
            )],
        };
        let health = Health::open(metadata.path(), Vec::new()).ok();
        directory.examine_health(health.as_ref());
        directory.examine_copies(&member_directory, health.as_ref())?;
        directory.logs.describe(&mut directory.report);
        if health.is_some_and(|health| health.problem().is_none()) {
            directory.intact_end = directory.end_from(&copies::live(&member_directory)?);
        }
        Ok(directory)
    }

    /// The last entry of the live store and the live log, if both are intact and leave no gap.
    /// The member discards or rebuilds its other copies, so they do not count.
    fn end_from(&self, live: &Live) -> Option<LogPosition> {
        let log = self
            .logs
            .live()
            .filter(|log| log.has_intact_end && log.damage.is_empty())?;
        let applied = match live {
            Live::Copy(path) => {
                self.copies
                    .iter()
                    .find(|copy| copy.path == *path && !copy.is_damaged)?
                    .position
            }
            Live::Empty => None,
            Live::Unknown => return None,
        };

        let end = applied.max(log.entries.last().map(|entry| entry.position));
        if applied >= log.purged && end >= log.committed {
            end
        } else {
            None
        }
    }

    pub fn usable_copies(&self) -> impl Iterator<Item = &StoreCopy> {
        self.copies.iter()
    }

    /// The entries of all its logs.
    pub fn entries(&self) -> impl Iterator<Item = &SalvagedEntry> {
        self.logs.found.iter().flat_map(|(_, log)| &log.entries)
    }

    /// The newest entry that the member is known to have had.
    pub fn newest(&self) -> Option<LogPosition> {
        let applied = self.copies.iter().map(|copy| copy.position);
        let committed = self.logs.found.iter().map(|(_, log)| log.committed);
        let logged = self.entries().map(|entry| Some(entry.position));
        applied
            .chain(committed)
            .chain(logged)
            .fold(self.acknowledged, Ord::max)
    }

    /// The last readable vote of the live log.
    pub fn vote(&self) -> Option<peer::Vote> {
        peer::Vote::decode(self.logs.live()?.vote.clone()?).ok()
    }

    /// `health` is `None` if the record is unreadable.
    fn examine_health(&mut self, health: Option<&Health>) {
        let problem = health.map_or(Some("health.json is damaged".to_owned()), Health::problem);
        if let Some(problem) = problem {
            self.report.push(format!("  recorded problem: {problem}"));
        }

        match health.map_or(Some(Recovery::Unconfirmed), Health::recovery) {
            None => {}
            Some(Recovery::Unconfirmed) => self.has_intact_end = false,
            Some(Recovery::CatchingUp(acknowledged)) => self.acknowledged = acknowledged,
        }
    }

    fn examine_copies(&mut self, root: &Path, health: Option<&Health>) -> Result<(), Failure> {
        let corruption = health
            .and_then(Health::corruption)
            .map(|corruption| corruption.kind);
        let has_diverged = health.is_none() || corruption == Some(CorruptionKind::Hash);
        for path in copies::list(root)? {
            self.examine_copy(path, has_diverged);
        }

        // Only an unfinished repair still shows why the files were quarantined.
        let repair = health.and_then(Health::kind_under_repair);
        for quarantine in copies::quarantines(root)? {
            for path in copies::list(&quarantine)? {
                self.examine_copy(path, repair != Some(CorruptionKind::Store));
            }
        }
        Ok(())
    }

    fn examine_copy(&mut self, path: PathBuf, may_have_diverged: bool) {
        let verified = copies::engine_kind(&path).verify_checksums(&path, &mut |_| Ok(()));
        let unreadable = verified
            .as_ref()
            .err()
            .map(|error| explain(error, &path, None));
        // If two rows disagree, either of them may be the wrong one. So the copy remains suspect
        // even after a rebuild.
        let inconsistency = verified
            .is_ok()
            .then(|| find_inconsistency(&path))
            .flatten();
        let suspicion = match inconsistency {
            Some(_) => Some("is inconsistent, and may hold wrong data"),
            None if may_have_diverged => {
                Some("may have failed a hash comparison, and may hold wrong data")
            }
            None => None,
        };
        let damage = unreadable.or(inconsistency);

        let store = TemporaryStore::open(Some(&path));
        let terms = store
            .as_ref()
            .ok()
            .and_then(|store| TermHistory::read(&*store.engine).ok());
        let applied = verified.or_else(|_| {
            let store = store?;
            Ok::<_, Failure>(decode_row(store.engine.get_row(Table::Meta, APPLIED_KEY)?)?)
        });
        let position = applied.ok().map(|applied| applied.position);
        let state = position.map_or("unusable".to_owned(), describe);
        self.report.push(format!("  {}: {state}", path.display()));
        self.report
            .extend(damage.iter().map(|damage| format!("    {damage}")));

        let is_damaged = damage.is_some();
        self.copies.extend(position.map(|position| StoreCopy {
            path,
            position,
            terms,
            is_damaged,
            suspicion,
        }));
    }
}

/// Compares the derived tables of a copy with its records.
fn find_inconsistency(copy: &Path) -> Option<String> {
    let verify = || metastore_store::verify(&*copies::open_read_only(copy)?, &mut |_| Ok(()));
    verify().err().map(|error| explain(&error, copy, None))
}

/// Copies the metadata files, because reading one may rewrite it from its second copy.
fn copy_metadata(member_directory: &Path) -> Result<TempDir, Failure> {
    let copy = TempDir::new()?;
    for entry in fs::read_dir(member_directory)? {
        let entry = entry?;
        if entry.file_name().to_string_lossy().contains(".json") {
            // An unreadable file becomes an empty one, which counts as damaged.
            let contents = fs::read(entry.path()).unwrap_or_default();
            fs::write(copy.path().join(entry.file_name()), contents)?;
        }
    }
    Ok(copy)
}
