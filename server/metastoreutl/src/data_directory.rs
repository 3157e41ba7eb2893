//! Opens the data directory of a stopped member, and implements the `inspect` command.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use metastore_consensus::state_machine::AppliedState;
use metastore_data_directory::engines::{EngineDirectory, EngineKind};
use metastore_data_directory::health::Health;
use metastore_data_directory::identity::Identity;
use metastore_data_directory::members::MemberList;
use metastore_data_directory::{applied_position, identity as identity_file, layout, marker};
use metastore_etcd_convert::etcd_directory::{EtcdDirectory, meta_u64};
use metastore_etcd_convert::etcd_members::read_members;
use metastore_etcd_convert::format::BoltFile;
use metastore_proto::internal::MemberRecord;
use metastore_proto::peer;
use metastore_raft_log::repair::has_segments;
use metastore_raft_log::{LogIdentity, LogOptions, RaftLog, RealDisk};
use metastore_store::{Reader, StoreOptions};
use prost::Message;
use serde_json::{Value, json};

use super::overlay::Overlay;
use super::print::print_line;
use super::{Failure, progress};

/// A data directory, opened as its member would open it.
pub(super) struct OpenDirectory {
    pub identity: Identity,
    pub engine: EngineKind,
    pub reader: Reader,
    pub applied: AppliedState,
    pub log: RaftLog,
    /// The damage that the member has recorded, or that opening the Raft log has revealed.
    pub known_damage: Vec<String>,
    /// Declared last, so that it outlives the store and the Raft log.
    _overlay: Option<Overlay>,
}

impl OpenDirectory {
    /// Like [`Self::open`], but opens a temporary copy, and leaves the original unchanged.
    pub fn open_for_reading(path: &Path, wal_directory: Option<&Path>) -> Result<Self, Failure> {
        let overlay = Overlay::create(path, wal_directory)?;
        let opened = Self::open(overlay.data_directory(), overlay.wal_directory().as_deref());
        let opened = opened.map_err(|failure| Failure {
            text: overlay.with_original_paths(&failure.text),
            ..failure
        })?;
        Ok(Self {
            _overlay: Some(overlay),
            ..opened
        })
    }

    /// Opens a data directory. `wal_directory` overrides the location of the Raft log.
    pub fn open(path: &Path, wal_directory: Option<&Path>) -> Result<Self, Failure> {
        let member_directory = path.join("member");
        let Some(identity) = identity_file::read(&member_directory)? else {
            return Err(Failure::error(format!(
                "{} is not a MetaStore data directory: it has no member/identity.json",
                path.display()
            )));
        };
        marker::check_single_store(&member_directory, wal_directory)?;

        let engine = detect_engine(&member_directory);
        let log_directory = layout::log_directory(&member_directory, wal_directory);
        if !log_directory.is_dir() {
            return Err(Failure::error(format!(
                "the log directory {} is missing; specify it with --wal-dir",
                log_directory.display()
            )));
        }
        // Opening an empty directory would create a new Raft log, and the member would then not
        // detect that its old log was lost.
        if !has_segments(&RealDisk, &log_directory)? {
            return Err(Failure::error(format!(
                "{} has no log files: check --wal-dir",
                log_directory.display()
            )));
        }

        let _spinner = progress::spinner("Opening the data directory");
        // The Raft log's file lock also prevents a member from starting while this command runs.
        let log = RaftLog::open_inline(
            Arc::new(RealDisk),
            &log_directory,
            LogIdentity {
                cluster_id: identity.cluster_id,
                member_id: identity.member_id,
            },
            LogOptions::default(),
        )?;

        let mut known_damage = Vec::new();
        if let Some(problem) = Health::open(&member_directory, Vec::new())?.problem() {
            known_damage.push(format!(
                "the data of this member is damaged or incomplete: {problem}"
            ));
        }
        if log.has_lost_tail() {
            let text = "the Raft log has lost its tail: acknowledged writes may be missing";
            known_damage.push(text.to_owned());
        }
        for damage in &known_damage {
            tracing::warn!("{damage}");
        }

        let storage = EngineDirectory::new(engine, &member_directory)?.open()?;
        let (_, reader) = metastore_store::open(storage, StoreOptions::default())?;
        let applied = applied_position::read(&reader)?;
        Ok(Self {
            identity,
            engine,
            reader,
            applied,
            log,
            known_damage,
            _overlay: None,
        })
    }

    /// Returns the number of log entries that the store has not applied.
    pub fn unapplied_entries(&self) -> u64 {
        let next = self
            .applied
            .position
            .map_or(0, |position| position.index.0 + 1);
        let end = self.log.state().last.map_or(0, |last| last.index.0 + 1);
        end.saturating_sub(next)
    }

    pub fn warn_about_unapplied(&self) {
        let entries = self.unapplied_entries();
        if entries > 0 {
            tracing::warn!(
                entries,
                "the Raft log has unapplied entries: the member applies them at startup"
            );
        }
    }
}

fn detect_engine(member_directory: &Path) -> EngineKind {
    let has_database_directory = fs::read_dir(member_directory.join("store"))
        .is_ok_and(|entries| entries.flatten().any(|entry| entry.path().is_dir()));
    if has_database_directory {
        EngineKind::RocksDb
    } else {
        EngineKind::Memory
    }
}

/// Prints the IDs, members and Raft log position of a data directory or snapshot.
pub(super) fn inspect(path: &Path, wal_directory: Option<&Path>) -> Result<(), Failure> {
    let etcd = EtcdDirectory::new(path, wal_directory);
    let summary = if !path.is_dir() {
        progress::spin("Reading the snapshot", || summarize_file(path))?
    } else if etcd.database().is_file() && !identity_file::exists(&etcd.member_directory) {
        progress::spin("Reading the data directory", || {
            summarize_etcd_directory(&etcd)
        })?
    } else {
        summarize_directory(&OpenDirectory::open_for_reading(path, wal_directory)?)?
    };
    print_line(format!("{summary:#}"));
    Ok(())
}

fn summarize_directory(directory: &OpenDirectory) -> Result<Value, Failure> {
    let state = directory.log.state();
    let vote = match &state.vote {
        Some(stored) => peer::Vote::decode(stored.clone())?,
        None => peer::Vote::default(),
    };
    let members = MemberList::load(&directory.reader)?;
    let last = state.last;
    // openraft counts entries from 0, etcd from 1.
    let applied = directory.applied.position;
    let committed = state.committed.map(|position| position.index.0 + 1);
    let size = directory.reader.size()?;

    Ok(json!({
        "kind": "data directory",
        "memberId": format!("{:x}", directory.identity.member_id),
        "clusterId": format!("{:x}", directory.identity.cluster_id),
        "engine": match directory.engine {
            EngineKind::RocksDb => "rocksdb",
            EngineKind::Memory => "memory",
        },
        "term": vote.term.max(last.map_or(0, |last| last.term.0)),
        "index": last.map_or(0, |last| last.index.0 + 1),
        "indexTerm": last.map_or(0, |last| last.term.0),
        "appliedIndex": applied.map_or(0, |position| position.index.0 + 1),
        "appliedTerm": applied.map_or(0, |position| position.term.0),
        "committedIndex": committed.unwrap_or(0),
        "firstIndex": state.purged.map_or(1, |purged| purged.index.0 + 2),
        "votedFor": format!("{:x}", vote.member),
        "revision": directory.reader.revision(),
        "compactRevision": directory.reader.compact_revision(),
        "sizeBytes": size.logical_bytes,
        "clusterVersion": members.cluster_version,
        "members": members_to_json(members.members.values()),
        "removedMembers": removed_to_json(&members),
    }))
}

/// Describes what a member would import from an etcd data directory.
fn summarize_etcd_directory(directory: &EtcdDirectory) -> Result<Value, Failure> {
    let (_, member) = directory.read(0)?;
    let mut summary = summarize_file(&directory.database())?;
    let last = member.entries.last();
    for (name, value) in [
        ("kind", json!("etcd data directory")),
        (
            "memberId",
            json!(format!("{:x}", member.identity.member_id)),
        ),
        (
            "clusterId",
            json!(format!("{:x}", member.identity.cluster_id)),
        ),
        ("term", json!(member.vote.0.0)),
        (
            "index",
            json!(last.map_or(member.position.index.0, |last| last.index.0) + 1),
        ),
        (
            "indexTerm",
            json!(last.map_or(member.position.term.0, |last| last.term.0)),
        ),
        ("appliedIndex", json!(member.position.index.0 + 1)),
        ("appliedTerm", json!(member.position.term.0)),
        ("committedIndex", json!(member.committed.index.0 + 1)),
        ("votedFor", json!(format!("{:x}", member.vote.1))),
        ("clusterVersion", json!(member.member_list.cluster_version)),
        (
            "members",
            members_to_json(member.member_list.members.values()),
        ),
        ("removedMembers", removed_to_json(&member.member_list)),
    ] {
        summary[name] = value;
    }
    Ok(summary)
}

fn summarize_file(path: &Path) -> Result<Value, Failure> {
    let file = BoltFile::open(path)?;
    let members = read_members(&file)?;
    let compact_revision = super::records::compact_revision(&file)?;
    let mut revision = compact_revision.max(1);
    super::records::scan(&file, &mut |record_revision, _, _| {
        revision = revision.max(record_revision.main);
        Ok(())
    })?;
    let version = file
        .row("meta", b"storageVersion")?
        .map(|version| String::from_utf8_lossy(&version).into_owned());
    Ok(json!({
        "kind": "snapshot",
        "term": meta_u64(&file, "term")?,
        "index": meta_u64(&file, "consistent_index")?,
        "revision": revision,
        "compactRevision": compact_revision,
        "sizeBytes": file.database_bytes(),
        "storageVersion": version,
        "clusterVersion": members.cluster_version,
        "members": members_to_json(members.members.values()),
        "removedMembers": removed_to_json(&members),
    }))
}

fn members_to_json<'a>(members: impl Iterator<Item = &'a MemberRecord>) -> Value {
    members
        .map(
            |MemberRecord {
                 id,
                 name,
                 peer_urls,
                 client_urls,
                 is_learner,
             }| {
                json!({
                    "id": format!("{id:x}"),
                    "name": name,
                    "peerURLs": peer_urls,
                    "clientURLs": client_urls,
                    "isLearner": is_learner,
                })
            },
        )
        .collect()
}

fn removed_to_json(member_list: &MemberList) -> Value {
    let ids = member_list.removed.iter();
    ids.map(|id| Value::from(format!("{id:x}"))).collect()
}
