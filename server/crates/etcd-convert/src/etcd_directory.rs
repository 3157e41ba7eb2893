//! Imports an etcd data directory in place.
//!
//! The directory comes from `etcdutl snapshot restore` or a stopped etcd member. Its database,
//! unapplied log entries and identity are imported, so the member keeps its ID, cluster ID and log
//! position.

use std::fs::{self, File, TryLockError};
use std::path::{Path, PathBuf};
use std::time::Instant;

use metastore_consensus::state_machine::LogPosition;
use metastore_data_directory::engines::EngineKind;
use metastore_data_directory::identity::{Identity, SeedMember};
use metastore_data_directory::members::MemberList;
use metastore_proto::{LogIndex, MemberId, Term, human_bytes};

use super::error::{ImportError, io_error};
use super::etcd_entries::{CONF_CHANGE, is_cluster_request, translate};
use super::etcd_members::members_at;
use super::fence::check_not_fenced;
use super::import::{
    ImportTarget, NewMember, RestoredAuth, finish, import, is_unfinished, last_revision,
};
use super::placeholders::{
    BACKUP_LOG_DIR, DATABASE, LOG_DIR, SNAPSHOT_DIR, etcd_log_files, move_etcd_files_aside,
};
use crate::format::BoltFile;
use crate::format::etcd_log::{EtcdEntry, EtcdLog};

/// The files of an etcd member.
#[derive(Clone, Debug)]
pub struct EtcdDirectory {
    /// `<data-dir>/member`.
    pub member_directory: PathBuf,
    /// The WAL directory.
    pub log_directory: PathBuf,
}

impl EtcdDirectory {
    /// Locates the files in `<data-dir>`, with the log in `wal_directory` if given.
    pub fn new(data_directory: &Path, wal_directory: Option<&Path>) -> Self {
        let member_directory = data_directory.join("member");
        let log_directory = match wal_directory {
            // An interrupted import may already have moved etcd's log aside. The log that a
            // finished import has left there belongs to an older database, and must not be
            // replayed onto one that has been restored since.
            Some(directory)
                if !contains_etcd_log(directory) && is_unfinished(&member_directory) =>
            {
                directory.join(BACKUP_LOG_DIR)
            }
            Some(directory) => directory.to_owned(),
            None => member_directory.join(LOG_DIR),
        };
        Self {
            member_directory,
            log_directory,
        }
    }

    /// etcd's database.
    pub fn database(&self) -> PathBuf {
        self.snapshot_directory().join(DATABASE)
    }

    /// Locks the database until the returned file is closed. A running etcd holds an exclusive
    /// `flock` on it, and an import would lose the writes that etcd acknowledges afterwards.
    ///
    /// # Errors
    /// [`ImportError::Rejected`] if etcd is running, or [`ImportError::Io`] if the database cannot
    /// be opened.
    pub fn lock(&self) -> Result<File, ImportError> {
        let path = self.database();
        let file = File::open(&path).map_err(io_error("read", &path))?;
        match file.try_lock_shared() {
            Err(TryLockError::WouldBlock) => Err(ImportError::Rejected(format!(
                "{} is locked by another process: stop etcd first",
                path.display()
            ))),
            // If the file system does not support locks, etcd cannot be running on it, so it is
            // safe to continue.
            Ok(()) | Err(TryLockError::Error(_)) => Ok(file),
        }
    }

    /// Reads the identity of the member and its position in the log.
    ///
    /// # Errors
    /// [`ImportError::File`] for unreadable files, or [`ImportError::Rejected`] if the log and
    /// database do not match.
    pub fn read(&self, lease_ttl_min: i64) -> Result<(BoltFile, NewMember), ImportError> {
        let database = self.open_database()?;
        let index = consistent_index(&database)?;
        let log = EtcdLog::read(&self.log_directory, index, is_cluster_request)?;
        if log.has_torn_tail {
            tracing::warn!(
                path = %self.log_directory.display(),
                "the last record of etcd's log is incomplete: it was never acknowledged and is skipped"
            );
        }
        if log.snapshot_index > index + log.entries.len() as u64 {
            return Err(ImportError::Rejected(format!(
                "etcd's database ends at entry {index}, but its log has a snapshot at entry {}: start etcd once \
                 more on this directory and stop it with SIGTERM",
                log.snapshot_index
            )));
        }
        let member_list = members_at(index, &log, &self.snapshot_directory(), &database)?;
        let term = match log.applied_term {
            Some(term) => term,
            None => meta_u64(&database, "term")?,
        };
        let member = new_member(&log, (index, term), member_list, lease_ttl_min)?;
        Ok((database, member))
    }

    /// Whether etcd was killed so soon after its first start that it has persisted neither a log
    /// entry nor a vote.
    fn is_pristine(&self) -> Result<bool, ImportError> {
        if consistent_index(&BoltFile::open(&self.database())?)? > 0 {
            return Ok(false);
        }
        if !contains_etcd_log(&self.log_directory) {
            return Ok(true);
        }
        let log = EtcdLog::read(&self.log_directory, 0, |_| false)?;
        Ok(log.last_index == 0 && log.snapshot_index == 0 && log.state.term.unwrap_or(0) == 0)
    }

    /// Fails if there is etcd data next to MetaStore's, since only the administrator knows which is
    /// wanted.
    fn check_no_second_store(&self, wal_directory: Option<&Path>) -> Result<(), ImportError> {
        let default_wal = self.member_directory.join(LOG_DIR);
        let logs = [&*default_wal].into_iter().chain(wal_directory);
        let mut files: Vec<_> = logs.flat_map(etcd_log_files).collect();

        let database = self.database();
        if database.is_file() {
            // If etcd is started on a MetaStore directory, it can create an empty database before
            // the placeholder WAL file (see `placeholders`) makes it exit.
            let is_empty = fs::metadata(&database).is_ok_and(|file| file.len() == 0)
                || BoltFile::open(&database)
                    .is_ok_and(|file| matches!(consistent_index(&file), Ok(0)));
            if is_empty && files.is_empty() {
                return fs::remove_file(&database).map_err(io_error("remove", &database));
            }
            files.insert(0, database);
        }

        if files.is_empty() {
            return Ok(());
        }
        let files: Vec<_> = files
            .iter()
            .map(|file| file.display().to_string())
            .collect();
        Err(ImportError::Rejected(format!(
            "there are two stores, MetaStore's in {} and etcd's in {}. To continue with MetaStore's data, move those \
             etcd files away. To start from a restore, move {} away and put the restored directory in its place",
            self.member_directory.join("store").display(),
            files.join(", "),
            self.member_directory.display()
        )))
    }

    /// Opens the database, or a newer snapshot from the leader (`*.snap.db`) if etcd crashed before
    /// installing it.
    fn open_database(&self) -> Result<BoltFile, ImportError> {
        let database = BoltFile::open(&self.database())?;
        let index = consistent_index(&database)?;
        let files = fs::read_dir(self.snapshot_directory())
            .into_iter()
            .flatten();
        let newer_snapshots = files.flatten().filter_map(|file| {
            let name = file.file_name();
            let snapshot_index =
                u64::from_str_radix(name.to_str()?.strip_suffix(".snap.db")?, 16).ok()?;
            (snapshot_index > index).then(|| (snapshot_index, file.path()))
        });
        if let Some((snapshot_index, path)) = newer_snapshots.max() {
            // Only a snapshot that is recorded in the log is complete.
            let log = EtcdLog::read(&self.log_directory, u64::MAX, |_| false)?;
            if log.snapshot_index == snapshot_index {
                return Ok(BoltFile::open(&path)?);
            }
        }
        Ok(database)
    }

    fn snapshot_directory(&self) -> PathBuf {
        self.member_directory.join(SNAPSHOT_DIR)
    }
}

/// Reads a big-endian `u64` from the `meta` bucket, or 0 if it is missing.
///
/// # Errors
/// [`ImportError::File`] for an unreadable page.
pub fn meta_u64(database: &BoltFile, name: &str) -> Result<u64, ImportError> {
    let stored = database.row("meta", name.as_bytes())?;
    let stored = stored.and_then(|stored| stored.try_into().ok());
    Ok(stored.map_or(0, u64::from_be_bytes))
}

/// The last log index applied to the database. 0 for a new database.
fn consistent_index(database: &BoltFile) -> Result<u64, ImportError> {
    let index = meta_u64(database, "consistent_index")?;
    if index > 0 || database.buckets().is_empty() {
        return Ok(index);
    }
    if database.bucket("meta").is_some() && last_revision(database)? <= 1 {
        Ok(0)
    } else {
        Err(ImportError::Rejected(format!(
            "{} has no consistent index: it is not an etcd database",
            database.path().display()
        )))
    }
}

/// `(index, term)` is the last entry applied to the database, and `member_list` the membership at
/// that entry.
fn new_member(
    log: &EtcdLog,
    (index, term): (u64, u64),
    mut member_list: MemberList,
    lease_ttl_min: i64,
) -> Result<NewMember, ImportError> {
    // Advance the applied index past the committed membership changes that follow it. Every log
    // starts with such entries, so even a member that was killed right after bootstrap gets an
    // applied position.
    let commit_index = log.state.commit.unwrap_or_default();
    let is_committed_conf_change =
        |entry: &&EtcdEntry| entry.kind == Some(CONF_CHANGE) && entry.index <= Some(commit_index);
    let change_count = log
        .entries
        .iter()
        .take_while(is_committed_conf_change)
        .count();
    let (changes, entries) = log.entries.split_at(change_count);
    let changes = translate(changes, &mut member_list, lease_ttl_min)?;

    let position = match changes.last() {
        Some(last) => last.position(),
        None if index > 0 && term > 0 => LogPosition {
            term: Term(term),
            index: LogIndex(index - 1),
        },
        None => {
            return Err(ImportError::Rejected(match index {
                0 => "etcd's log and database are empty: delete the data directory and start again"
                    .to_owned(),
                _ => format!(
                    "etcd's log lacks entry {index}, the last one in its database: \
                     start etcd once more on this directory and stop it with SIGTERM"
                ),
            }));
        }
    };

    let mut latest_members = member_list.clone();
    let entries = translate(entries, &mut latest_members, lease_ttl_min)?;
    if !latest_members
        .members
        .contains_key(&MemberId(log.member_id))
    {
        return Err(ImportError::Rejected(format!(
            "the log belongs to member {:x}, which was removed from the etcd cluster",
            log.member_id
        )));
    }

    let committed = entries
        .iter()
        .rfind(|entry| entry.index.0 < commit_index)
        .map_or(position, |entry| LogPosition {
            term: entry.term,
            index: entry.index,
        });
    let term = log.state.term.unwrap_or_default();
    let last_term = entries.last().map_or(position.term, |entry| entry.term).0;
    let (term, voted_for) = if term >= last_term {
        (term, log.state.vote.unwrap_or_default())
    } else {
        (last_term, 0)
    };

    Ok(NewMember {
        identity: Identity {
            cluster_id: log.cluster_id,
            member_id: MemberId(log.member_id),
            should_bootstrap: false,
            log_exists: true,
            seeds: seeds(&latest_members),
        },
        member_list,
        position,
        vote: (Term(term), MemberId(voted_for)),
        entries,
        committed,
        revision_bump: 0,
        auth: RestoredAuth::Unchanged,
        mirror_state: None,
    })
}

/// Converts the member list to [`Identity::seeds`].
pub fn seeds(member_list: &MemberList) -> Vec<SeedMember> {
    let members = member_list.members.values();
    members
        .map(|member| SeedMember {
            id: member.id(),
            name: member.name.clone(),
            peer_urls: member.peer_urls.clone(),
            is_learner: member.is_learner,
        })
        .collect()
}

/// Options for an import at startup.
#[derive(Clone, Copy, Debug)]
pub struct StartupImportOptions<'a> {
    /// `--data-dir`.
    pub data_directory: &'a Path,
    /// `--wal-dir`, if set.
    pub wal_directory: Option<&'a Path>,
    /// The engine to import into.
    pub engine: EngineKind,
    /// The minimum lease TTL, in seconds.
    pub lease_ttl_min: i64,
}

/// Imports the data directory if etcd wrote it. `is_new` means that the directory has no MetaStore
/// identity yet.
///
/// # Errors
/// [`ImportError::Rejected`] says what the administrator must do. After other errors, the next
/// start retries.
pub fn import_at_start(
    options: &StartupImportOptions<'_>,
    is_new: bool,
) -> Result<(), ImportError> {
    let &StartupImportOptions {
        data_directory,
        wal_directory,
        engine,
        lease_ttl_min,
    } = options;
    let source = EtcdDirectory::new(data_directory, wal_directory);
    let target = ImportTarget {
        member_directory: &source.member_directory,
        wal_directory,
        engine,
    };

    if !is_new {
        if is_unfinished(&source.member_directory) {
            return finish(&target);
        }
        return source.check_no_second_store(wal_directory);
    }

    let path = source.database();
    if !path.is_file() {
        if contains_etcd_log(&source.log_directory) {
            return Err(ImportError::Rejected(format!(
                "{} has an etcd log, but its database {} is missing: restore a snapshot into an empty directory",
                source.log_directory.display(),
                path.display()
            )));
        }
        return Ok(());
    }

    let _lock = source.lock()?;
    if source.is_pristine()? {
        tracing::info!(
            path = %path.display(),
            "etcd has never started in this data directory; treating it as empty"
        );
        return move_etcd_files_aside(&source.member_directory, wal_directory);
    }

    let started = Instant::now();
    tracing::info!(
        path = %path.display(),
        size = human_bytes(fs::metadata(&path).map_or(0, |data| data.len())),
        "found an etcd data directory; importing it"
    );

    let (database, member) = source.read(lease_ttl_min)?;
    check_not_fenced(&database, &member.entries)?;
    let revisions = import(&database, &member, &target, &mut |_| {})?;
    tracing::info!(
        revision = revisions.revision,
        "compact-revision" = revisions.compact_revision,
        "unapplied-entries" = member.entries.len(),
        took = ?started.elapsed(),
        "imported the etcd data directory"
    );
    Ok(())
}

fn contains_etcd_log(directory: &Path) -> bool {
    !etcd_log_files(directory).is_empty()
}
