//! Reads the membership of an etcd cluster.
//!
//! The membership in etcd's bbolt database cannot be trusted: etcd 3.5.1 to 3.5.19 never update a
//! member's row there (etcd #19557). The rows do not reflect learner promotions, member names or
//! URL changes, and after a restore by etcd 3.4 they list another cluster's members. So this module
//! recovers the membership as etcd 3.4 and 3.5 do at startup:
//!
//! ```text
//! newest .snap file (members in the v2 store)  +  the log entries after it
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use metastore_data_directory::members::MemberList;
use metastore_proto::MemberId;
use metastore_proto::internal::MemberRecord;
use serde::Deserialize;

use super::error::ImportError;
use super::etcd_entries::translate;
use super::etcd_messages::{StoredConfState, StoredMember};
use crate::format::BoltFile;
use crate::format::etcd_log::{EtcdLog, EtcdSnapshot};

/// The members as of `index`, the last entry applied to the database.
///
/// # Errors
/// [`ImportError::Rejected`] for corrupt member data, or [`ImportError::File`] for unreadable
/// files.
pub fn members_at(
    index: u64,
    log: &EtcdLog,
    snapshot_directory: &Path,
    database: &BoltFile,
) -> Result<MemberList, ImportError> {
    let snapshot = EtcdSnapshot::newest(snapshot_directory, index)?.unwrap_or_default();
    let mut from_log = match snapshot.index {
        0 => MemberList::default(),
        _ => read_v2_store(&snapshot)?,
    };

    let replay_from = snapshot.index + 1;
    let skipped = log
        .applied_entries
        .partition_point(|entry| entry.index < Some(replay_from));
    translate(&log.applied_entries[skipped..], &mut from_log, 0)?;

    let log_range = log.first_index..=log.last_index;
    if replay_from > index || (log_range.contains(&replay_from) && log_range.contains(&index)) {
        return Ok(from_log);
    }

    // The database came from another member and is ahead of the log. Take the membership from the
    // database, and the newer names and URLs from the log.
    let mut member_list = read_members(database)?;
    for member in member_list.members.values_mut() {
        if let Some(from_log) = from_log.members.remove(&member.id()) {
            *member = MemberRecord {
                is_learner: member.is_learner,
                ..from_log
            };
        }
    }
    Ok(member_list)
}

/// The members according to the database alone, as in a saved snapshot. Since etcd 3.5, `confState`
/// lists the voters correctly even where the member rows are stale.
///
/// # Errors
/// [`ImportError::Rejected`] for corrupt member rows, or [`ImportError::File`] for unreadable
/// pages.
pub fn read_members(database: &BoltFile) -> Result<MemberList, ImportError> {
    let mut member_list = MemberList::default();
    let damaged =
        |what: String| ImportError::Rejected(format!("{}: {what}", database.path().display()));

    for (_, value) in database.rows("members")? {
        let member: StoredMember = serde_json::from_slice(&value)
            .map_err(|error| damaged(format!("a member record is damaged ({error})")))?;
        let record = MemberRecord::from(member);
        member_list.members.insert(record.id(), record);
    }

    for (key, _) in database.rows("members_removed")? {
        let id = std::str::from_utf8(&key)
            .ok()
            .and_then(|text| u64::from_str_radix(text, 16).ok())
            .ok_or_else(|| damaged("a removed member has no id".to_owned()))?;
        member_list.removed.insert(MemberId(id));
    }

    member_list.cluster_version = database
        .row("cluster", b"clusterVersion")?
        .map(|version| String::from_utf8_lossy(&version).into_owned());

    if let Some(stored) = database.row("meta", b"confState")? {
        let stored: StoredConfState = serde_json::from_slice(&stored)
            .map_err(|error| damaged(format!("confState is damaged ({error})")))?;
        let voters = BTreeSet::from_iter(stored.voters);
        let member_ids: BTreeSet<u64> = voters.iter().copied().chain(stored.learners).collect();
        let members = &mut member_list.members;
        // After a restore by etcd 3.5, `confState` still lists the members of the old cluster.
        if !voters.is_empty()
            && member_ids
                .iter()
                .all(|id| members.contains_key(&MemberId(*id)))
        {
            members.retain(|id, _| member_ids.contains(&id.0));
            for (id, member) in members {
                member.is_learner = !voters.contains(&id.0);
            }
        }
    }

    Ok(member_list)
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct V2Node {
    value: String,
    children: Option<BTreeMap<String, V2Node>>,
}

impl V2Node {
    /// The children of a directory. Empty if it does not exist.
    fn list(&self, path: &[&str]) -> impl Iterator<Item = (&String, &Self)> {
        let found = path.iter().try_fold(self, |node, name| node.get(name));
        found
            .and_then(|node| node.children.as_ref())
            .into_iter()
            .flatten()
    }

    fn get(&self, name: &str) -> Option<&Self> {
        self.children.as_ref()?.get(name)
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct V2Store {
    root: V2Node,
}

/// The members in a v2 store snapshot.
fn read_v2_store(snapshot: &EtcdSnapshot) -> Result<MemberList, ImportError> {
    let damaged = |what: &dyn std::fmt::Display| {
        let index = snapshot.index;
        ImportError::Rejected(format!(
            "etcd's snapshot of entry {index} is damaged ({what})"
        ))
    };

    let store: V2Store =
        serde_json::from_slice(&snapshot.v2_store).map_err(|error| damaged(&error))?;
    let root = &store.root;
    let read_id = |text: &str| u64::from_str_radix(text, 16).map_err(|error| damaged(&error));

    let mut member_list = MemberList::default();
    for (id, member) in root.list(&["0", "members"]) {
        let read = |name: &str| match member.get(name) {
            Some(attributes) => serde_json::from_str(&attributes.value),
            None => Ok(StoredMember::default()),
        };
        let attributes = read("attributes").map_err(|error| damaged(&error))?;
        let raft_attributes = read("raftAttributes").map_err(|error| damaged(&error))?;
        let member = StoredMember {
            id: read_id(id)?,
            name: attributes.name,
            client_urls: attributes.client_urls,
            ..raft_attributes
        };
        member_list
            .members
            .insert(MemberId(member.id), member.into());
    }

    for (id, _) in root.list(&["0", "removed_members"]) {
        member_list.removed.insert(MemberId(read_id(id)?));
    }

    let cluster = root.get("0");
    let version = cluster.and_then(|cluster| cluster.get("version"));
    member_list.cluster_version = version.map(|version| version.value.clone());

    if root.list(&["1"]).next().is_some() {
        tracing::warn!(
            "v2 keys are not imported: like etcd 3.6 and later, MetaStore supports only the v3 API"
        );
    }
    Ok(member_list)
}
