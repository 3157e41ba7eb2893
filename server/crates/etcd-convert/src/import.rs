//! Builds a member's data directory from an etcd database.
//!
//! ```text
//! <data-dir>/member/importing/   the staging directory
//!                  store, snapshot, raft    moved into place one by one
//!                  identity.json            written last; it commits the import
//! ```
//!
//! After a crash before the identity is written, the import restarts from scratch. `importing`
//! remains until etcd's files are moved aside, so that a restart does not mistake those files for a
//! second, conflicting store.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};

use bytes::Bytes;
use metastore_auth::AuthState;
use metastore_consensus::state_machine::{AppliedState, LogPosition};
use metastore_data_directory::applied_position::APPLIED_KEY;
use metastore_data_directory::engines::{EngineDirectory, EngineKind};
use metastore_data_directory::identity::Identity;
use metastore_data_directory::layout::LOG_DIRECTORY;
use metastore_data_directory::lineage::{self, RESTORED_REVISION_KEY};
use metastore_data_directory::members::MemberList;
use metastore_data_directory::{applied_position, identity as identity_file, marker, members};
use metastore_proto::{LogIndex, MemberId, Term, authpb, peer};
use metastore_raft_log::{LogEntry, LogIdentity, LogOptions, RaftLog, RealDisk};
use metastore_revision_model::Revision;
use metastore_store::engine::{SharedEngine, Table};
use metastore_store::export::StoreRevisions;
use metastore_store::{Importer, LeaseRecord};
use prost::Message;

use super::error::{ImportError, io_error};
use super::etcd_entries::raft_membership;
use super::etcd_messages::{StoredDowngrade, StoredLease};
use super::export::{
    AUTH_ENABLED_ROW, AUTH_REVISION_ROW, AUTH_ROLE_PREFIX, AUTH_USER_PREFIX, DOWNGRADE_ROW,
};
use super::placeholders::{self, is_etcd_log, move_etcd_files_aside, move_etcd_log_aside};
use crate::format::BoltFile;

const STAGING: &str = "importing";
/// The directories that an import creates, other than the log directory.
const SUBDIRECTORIES: [&str; 2] = ["store", "snapshot"];
/// The name of the root user and role.
const ROOT: &str = "root";

/// The member to create the data directory for, and its position in the log.
#[derive(Clone, Debug)]
pub struct NewMember {
    /// The member's identity. Writing it commits the import.
    pub identity: Identity,
    /// The members, as of `position`.
    pub member_list: MemberList,
    /// The last entry applied to the database.
    pub position: LogPosition,
    /// Raft's `(currentTerm, votedFor)`. `votedFor` is 0 if the member has not voted in that term.
    pub vote: (Term, MemberId),
    /// Log entries after `position`.
    pub entries: Vec<LogEntry>,
    /// The last committed entry that the member has recorded.
    pub committed: LogPosition,
    /// How much to bump the revision. Unless this is 0, the new revision is also marked as
    /// compacted.
    pub revision_bump: i64,
    /// What to do with authentication.
    pub auth: RestoredAuth,
    /// The `meta` row with the mirror state, if the member is to mirror the source etcd cluster
    /// for a live migration. In that case, alarms are not imported.
    pub mirror_state: Option<(Bytes, Bytes)>,
}

/// What an import does with authentication. Users and roles are always kept.
#[derive(Clone, Debug, Default)]
pub enum RestoredAuth {
    /// Leave it as it is in the database.
    #[default]
    Unchanged,
    /// Disable it.
    Disabled,
    /// Enable it, with this password for root.
    Enabled {
        /// A hash from `metastore_auth::password::hash`.
        root_password_hash: Bytes,
    },
}

/// Where an import writes, and with which storage engine.
#[derive(Clone, Debug)]
pub struct ImportTarget<'a> {
    /// `<data-dir>/member`, which must exist.
    pub member_directory: &'a Path,
    /// The Raft log (WAL) directory, if it is outside the member directory.
    pub wal_directory: Option<&'a Path>,
    /// The engine.
    pub engine: EngineKind,
}

/// Builds the member's directory from the database. `progress` receives the bytes copied since its
/// last call.
///
/// ```no_run
/// # use metastore_etcd_convert::{ImportError, etcd_directory::EtcdDirectory, import::{ImportTarget, import}};
/// # fn example(etcd: &EtcdDirectory, target: &ImportTarget<'_>) -> Result<(), ImportError> {
/// let (database, member) = etcd.read(2)?;
/// import(&database, &member, target, &mut |_bytes| {})?;
/// # Ok(()) }
/// ```
///
/// # Errors
/// [`ImportError::Rejected`] if the target has data or the database is invalid. Retrying after an
/// I/O error is safe.
pub fn import(
    database: &BoltFile,
    member: &NewMember,
    target: &ImportTarget<'_>,
    progress: &mut dyn FnMut(u64),
) -> Result<StoreRevisions, ImportError> {
    import_and_update(database, member, target, progress, &mut |_| Ok(()))
}

/// Changes an imported store, and flushes those changes.
pub type Update<'a> = dyn FnMut(&SharedEngine) -> Result<(), ImportError> + 'a;

/// Like [`import`], but calls `update` with the complete store before the import is committed.
/// Returns the revisions from before the update.
///
/// # Errors
/// Those of [`import`] and of `update`.
pub fn import_and_update(
    database: &BoltFile,
    member: &NewMember,
    target: &ImportTarget<'_>,
    progress: &mut dyn FnMut(u64),
    update: &mut Update<'_>,
) -> Result<StoreRevisions, ImportError> {
    let staging = target.member_directory.join(STAGING);
    // Discard the remains of an unfinished import. The staging directory itself stays, because it
    // is the only sign that etcd's log may already have been moved aside.
    if staging.exists() {
        for name in SUBDIRECTORIES.iter().chain([&LOG_DIRECTORY]) {
            remove(&target.member_directory.join(name))?;
            remove(&staging.join(name))?;
        }
        if let Some(directory) = target.wal_directory {
            remove_partial_log(directory)?;
        }
    }

    check_no_existing_store(database, target)?;
    fs::create_dir_all(&staging).map_err(io_error("create", &staging))?;
    sync_directory(target.member_directory)?;
    let revisions = fill_engine(database, member, target.engine, &staging, progress, update)?;
    match target.wal_directory {
        Some(directory) => create_log_in_wal_directory(member, directory)?,
        None => {
            create_log(member, &staging.join(LOG_DIRECTORY))?;
            rename(
                &staging.join(LOG_DIRECTORY),
                &target.member_directory.join(LOG_DIRECTORY),
            )?;
        }
    }

    for name in SUBDIRECTORIES {
        rename(&staging.join(name), &target.member_directory.join(name))?;
    }

    identity_file::write(target.member_directory, &member.identity)
        .map_err(io_error("write", target.member_directory))?;
    finish(target)?;
    Ok(revisions)
}

/// Fails if the target already has a MetaStore store or Raft log, even one without `identity.json`.
fn check_no_existing_store(
    database: &BoltFile,
    target: &ImportTarget<'_>,
) -> Result<(), ImportError> {
    let has_files = |path: &PathBuf| fs::read_dir(path).is_ok_and(|mut dir| dir.next().is_some());
    let paths = SUBDIRECTORIES
        .iter()
        .chain([&LOG_DIRECTORY])
        .map(|name| target.member_directory.join(name));
    let mut log = None;
    if let Some(directory) = target.wal_directory
        && marker::contains_log(directory).map_err(io_error("look for a log in", directory))?
    {
        log = Some(directory);
    }
    match paths
        .filter(has_files)
        .chain(log.map(Path::to_owned))
        .next()
    {
        None => Ok(()),
        Some(existing) => Err(ImportError::Rejected(format!(
            "there are two stores, {} and {}: a restore needs empty directories",
            database.path().display(),
            existing.display()
        ))),
    }
}

/// Whether an import was started in this directory and has not finished.
pub(super) fn is_unfinished(member_directory: &Path) -> bool {
    member_directory.join(STAGING).exists()
}

/// Completes an import whose `identity.json` has been written. Idempotent.
pub(super) fn finish(target: &ImportTarget<'_>) -> Result<(), ImportError> {
    let &ImportTarget {
        member_directory,
        wal_directory,
        ..
    } = target;
    move_etcd_files_aside(member_directory, wal_directory)?;
    placeholders::create(member_directory, wal_directory)?;
    marker::renew(member_directory).map_err(io_error("write a marker in", member_directory))?;
    sync_directory(member_directory)?;
    remove(&member_directory.join(STAGING))?;
    sync_directory(member_directory)
}

fn remove(path: &Path) -> Result<(), ImportError> {
    match fs::remove_dir_all(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(io_error("remove", path)(error))
        }
        _ => Ok(()),
    }
}

fn rename(from: &Path, to: &Path) -> Result<(), ImportError> {
    metastore_disk::durable_rename(from, to).map_err(io_error("move", from))
}

/// Creates the Raft log in `--wal-dir`. That directory may be a mount point and cannot be renamed,
/// so etcd's WAL files are moved aside one by one before the new files are moved in.
fn create_log_in_wal_directory(member: &NewMember, directory: &Path) -> Result<(), ImportError> {
    let staging = directory.join(STAGING);
    remove(&staging)?;
    create_log(member, &staging)?;
    move_etcd_log_aside(directory)?;
    for entry in fs::read_dir(&staging).map_err(io_error("list", &staging))? {
        let entry = entry.map_err(io_error("list", &staging))?;
        rename(&entry.path(), &directory.join(entry.file_name()))?;
    }
    remove(&staging)?;
    sync_directory(directory)
}

/// Removes the files that an unfinished import left next to etcd's.
fn remove_partial_log(directory: &Path) -> Result<(), ImportError> {
    let entries = match fs::read_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        entries => entries.map_err(io_error("list", directory))?,
    };
    for entry in entries {
        let path = entry.map_err(io_error("list", directory))?.path();
        if path.is_file() && !is_etcd_log(&path) {
            fs::remove_file(&path).map_err(io_error("remove", &path))?;
        }
    }
    Ok(())
}

fn sync_directory(path: &Path) -> Result<(), ImportError> {
    metastore_disk::sync_directory(path).map_err(io_error("sync", path))
}

fn fill_engine(
    database: &BoltFile,
    member: &NewMember,
    kind: EngineKind,
    staging: &Path,
    progress: &mut dyn FnMut(u64),
    update: &mut Update<'_>,
) -> Result<StoreRevisions, ImportError> {
    let engines = EngineDirectory::new(kind, staging)?;
    let engine = engines.open()?;
    let revisions = copy_buckets(database, member, &engine, progress)?;
    update(&engine)?;
    if !engine.is_persistent() {
        engines.build_snapshot(&*engine)?;
    }
    Ok(revisions)
}

fn copy_buckets(
    database: &BoltFile,
    member: &NewMember,
    engine: &SharedEngine,
    progress: &mut dyn FnMut(u64),
) -> Result<StoreRevisions, ImportError> {
    let compact_revisions = CompactRevisions::read(database)?;
    let mut compact_revision = compact_revisions.scheduled.max(compact_revisions.finished);
    let last = last_revision(database)?;
    let bumped_revision = (member.revision_bump > 0).then(|| last + member.revision_bump);
    compact_revision = compact_revision.max(bumped_revision.unwrap_or(compact_revision));

    let mut importer = Importer::new(engine.clone(), compact_revision);
    copy_leases(database, member, &mut importer)?;
    copy_alarms_auth_and_downgrade(database, member, &mut importer)?;
    for (key, value) in members::rows(&member.member_list) {
        importer.row(Table::Members, key, value);
    }
    let applied = applied_position::encode(&applied_state(member));
    importer.row(Table::Meta, Bytes::from_static(APPLIED_KEY), applied);
    if let Some((key, record)) = &member.mirror_state {
        importer.row(Table::Meta, key.clone(), record.clone());
    }

    copy_history(database, &mut importer, bumped_revision.is_some(), progress)?;
    if let Some(revision) = bumped_revision {
        importer.record(Revision::new(revision, 0), false, Bytes::new())?;
    }

    let revisions = StoreRevisions {
        revision: bumped_revision.unwrap_or(last).max(compact_revision).max(1),
        compact_revision,
        finished_compact_revision: compact_revisions.finished,
    };
    // No leader is elected in the first term, so all members must begin it with the same data.
    if member.position.term == Term(1) {
        let row = lineage::restored_revision_row(revisions.revision);
        importer.row(Table::Meta, Bytes::from_static(RESTORED_REVISION_KEY), row);
    }
    importer.finish(revisions)?;
    Ok(revisions)
}

fn applied_state(member: &NewMember) -> AppliedState {
    let LogPosition {
        term: Term(term),
        index: LogIndex(index),
    } = member.position;
    let stored = peer::StoredMembership {
        position: Some(peer::LogPosition { term, index }),
        membership: Some(raft_membership(&member.member_list)),
    };
    AppliedState {
        position: Some(member.position),
        membership: stored.encode_to_vec().into(),
    }
}

/// The compaction revisions in the `meta` bucket, or -1 if the store was never compacted.
struct CompactRevisions {
    scheduled: i64,
    finished: i64,
}

impl CompactRevisions {
    fn read(database: &BoltFile) -> Result<Self, ImportError> {
        let revision = |name: &str| -> Result<i64, ImportError> {
            let Some(stored) = database.row("meta", name.as_bytes())? else {
                return Ok(-1);
            };
            match Revision::from_key(&stored) {
                Some((revision, _)) => Ok(revision.main),
                None => Err(invalid_database(
                    database,
                    &format!("{name} is not a revision"),
                )),
            }
        };
        Ok(Self {
            scheduled: revision("scheduledCompactRev")?,
            finished: revision("finishedCompactRev")?,
        })
    }
}

fn invalid_database(database: &BoltFile, what: &str) -> ImportError {
    ImportError::Rejected(format!(
        "{} is not an etcd database, or is damaged: {what}",
        database.path().display()
    ))
}

/// Main revision of the last record; 1 when there is none.
pub(super) fn last_revision(database: &BoltFile) -> Result<i64, ImportError> {
    match database.last_key("key")? {
        Some(key) => Ok(parse_revision_key(database, &key)?.0.main),
        None => Ok(1),
    }
}

fn parse_revision_key(database: &BoltFile, key: &[u8]) -> Result<(Revision, bool), ImportError> {
    Revision::from_key(key)
        .ok_or_else(|| invalid_database(database, "a key of the bucket `key` is not a revision"))
}

/// Visits the rows of a bucket, if it exists.
fn for_each_row(
    database: &BoltFile,
    bucket: &str,
    visit: impl FnMut(&[u8], &[u8]) -> Result<(), ImportError>,
) -> Result<(), ImportError> {
    database
        .bucket(bucket)
        .map_or(Ok(()), |bucket| database.try_for_each(bucket, visit))
}

fn copy_leases(
    database: &BoltFile,
    member: &NewMember,
    importer: &mut Importer,
) -> Result<(), ImportError> {
    for_each_row(database, "lease", |_, value| {
        let lease = StoredLease::decode(value).map_err(|error| {
            invalid_database(database, &format!("a lease is damaged ({error})"))
        })?;
        importer.lease(LeaseRecord {
            id: lease.id,
            granted_ttl: lease.ttl,
            remaining_ttl: match member.mirror_state {
                None => lease.remaining_ttl,
                // Renewals go to the source cluster and are not mirrored. 0 means the full TTL.
                Some(_) => 0,
            },
        });
        Ok(())
    })
}

fn copy_alarms_auth_and_downgrade(
    database: &BoltFile,
    member: &NewMember,
    importer: &mut Importer,
) -> Result<(), ImportError> {
    let to_bytes = Bytes::copy_from_slice;
    if member.mirror_state.is_none() {
        for (key, _) in database.rows("alarm")? {
            importer.row(Table::Alarms, key.into(), Bytes::new());
        }
    }
    for (key, value) in auth_rows(database, &member.auth)? {
        importer.row(Table::Auth, key, value);
    }
    if let Some(downgrade) = database.row("cluster", b"downgrade")? {
        let downgrade: StoredDowngrade = serde_json::from_slice(&downgrade)
            .map_err(|error| invalid_database(database, &format!("downgrade: {error}")))?;
        if downgrade.enabled {
            let target = downgrade.target_version.into();
            importer.row(Table::Members, to_bytes(DOWNGRADE_ROW), target);
        }
    }
    Ok(())
}

/// Reads the auth state as rows of the auth table.
///
/// # Errors
/// [`ImportError::Rejected`] for a corrupt user or role, or [`ImportError::File`] for unreadable
/// pages.
pub fn auth_rows(
    database: &BoltFile,
    auth: &RestoredAuth,
) -> Result<Vec<(Bytes, Bytes)>, ImportError> {
    let to_bytes = Bytes::copy_from_slice;
    let mut rows = Vec::new();
    let mut add = |key: Vec<u8>, value: Bytes| rows.push((key.into(), value));

    let enabled = match auth {
        RestoredAuth::Unchanged => database.row("auth", b"authEnabled")?.map(Bytes::from),
        RestoredAuth::Disabled => None,
        RestoredAuth::Enabled { .. } => Some(Bytes::from_static(&[1])),
    };
    let revision = database.row("auth", b"authRevision")?.map(Bytes::from);
    for (key, value) in [(AUTH_ENABLED_ROW, enabled), (AUTH_REVISION_ROW, revision)] {
        if let Some(value) = value {
            add(key.to_vec(), value);
        }
    }

    for_each_row(database, "authRoles", |name, value| {
        add([AUTH_ROLE_PREFIX, name].concat(), to_bytes(value));
        Ok(())
    })?;

    let mut root = None;
    for_each_row(database, "authUsers", |name, value| {
        match auth {
            RestoredAuth::Enabled { .. } if name == ROOT.as_bytes() => root = Some(to_bytes(value)),
            _ => add([AUTH_USER_PREFIX, name].concat(), to_bytes(value)),
        }
        Ok(())
    })?;

    if let RestoredAuth::Enabled { root_password_hash } = auth {
        let mut user = authpb::User::decode(root.unwrap_or_default()).map_err(|error| {
            invalid_database(database, &format!("cannot decode the root user ({error})"))
        })?;
        user.name = ROOT.into();
        user.password = root_password_hash.clone();
        // Clear `no_password`, in case root was created with it.
        user.options = None;
        if !user.roles.iter().any(|role| role == ROOT) {
            user.roles.push(ROOT.to_owned());
        }
        add(
            [AUTH_USER_PREFIX, ROOT.as_bytes()].concat(),
            user.encode_to_vec().into(),
        );
    }

    // Reject undecodable rows now, because they would make the member exit at startup.
    let is_damaged = |row: &&(Bytes, Bytes)| AuthState::load([Clone::clone(*row)]).is_err();
    match rows.iter().find(is_damaged) {
        Some((key, _)) => Err(invalid_database(
            database,
            &format!(
                "cannot decode the auth row {:?}",
                String::from_utf8_lossy(key)
            ),
        )),
        None => Ok(rows),
    }
}

/// An empty record is the placeholder of an earlier bump. To etcd, it is a version of the empty key,
/// which the next bump supersedes and compacts.
fn copy_history(
    database: &BoltFile,
    importer: &mut Importer,
    is_bumped: bool,
    progress: &mut dyn FnMut(u64),
) -> Result<(), ImportError> {
    for_each_row(database, "key", |key, value| {
        let (revision, tombstone) = parse_revision_key(database, key)?;
        if !(is_bumped && value.is_empty()) {
            importer.record(revision, tombstone, Bytes::copy_from_slice(value))?;
        }
        progress((key.len() + value.len()) as u64);
        Ok(())
    })
}

/// Creates a Raft log that starts after `member.position`, with the member's entries, vote and
/// commit index.
fn create_log(member: &NewMember, directory: &Path) -> Result<(), ImportError> {
    let identity = LogIdentity {
        cluster_id: member.identity.cluster_id,
        member_id: member.identity.member_id,
    };
    let log = RaftLog::open(
        Arc::new(RealDisk),
        directory,
        identity,
        LogOptions::default(),
    )?;

    let (Term(term), MemberId(voted_for)) = member.vote;
    let vote = peer::Vote {
        term,
        // Store "no vote" as a self-vote. This is safe: it only stops the member from voting for
        // others in this term.
        member: match voted_for {
            0 => member.identity.member_id.0,
            voted_for => voted_for,
        },
        committed: false,
    };

    let (done, results) = mpsc::sync_channel(3);
    let completion = || -> metastore_raft_log::Completion {
        let done = done.clone();
        Box::new(move |result| {
            // The channel has room for the result of each request below.
            let _ = done.send(result);
        })
    };

    log.purge(member.position, completion());
    log.append(member.entries.clone(), completion());
    log.save_vote(vote.encode_to_vec().into(), completion());
    log.save_committed(member.committed);

    drop(done);
    for result in results {
        result.map_err(io_error("write the log in", directory))?;
    }
    log.close();
    Ok(())
}
