//! The stored member list: names, URLs, roles, and tombstones for removed IDs.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use metastore_proto::error_text::EtcdError;
use metastore_proto::internal::{MemberRecord, membership_command::Change};
use metastore_proto::version::Version;
use metastore_proto::{MemberId, version};
use metastore_store::Reader;
use metastore_store::engine::{EngineError, Table};
use prost::Message;

const MEMBER_PREFIX: &[u8] = b"member/";
const REMOVED_PREFIX: &[u8] = b"removed/";
/// The row with the cluster version.
pub const CLUSTER_VERSION_KEY: &[u8] = b"cluster_version";
/// The row with the downgrade target version.
pub const DOWNGRADE_KEY: &[u8] = b"downgrade";

/// The member list and cluster version at one point in the log.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct MemberList {
    /// Members by ID, in the order that the MemberList RPC returns them.
    pub members: BTreeMap<MemberId, MemberRecord>,
    /// Tombstones for removed IDs. Reusing an ID could lose acknowledged data.
    pub removed: BTreeSet<MemberId>,
    /// The lowest version among the members, as `major.minor.0`. `None` until the leader has
    /// decided it.
    pub cluster_version: Option<String>,
    /// The target version, if a downgrade is in progress.
    pub downgrade_target: Option<String>,
}

impl MemberList {
    /// The voting members.
    pub fn voters(&self) -> impl Iterator<Item = &MemberRecord> {
        self.members.values().filter(|member| !member.is_learner)
    }

    /// Whether `id` is a learner of this cluster.
    pub fn is_learner(&self, id: MemberId) -> bool {
        self.members
            .get(&id)
            .is_some_and(|member| member.is_learner)
    }

    /// Reads the member list from the store.
    pub fn load(reader: &Reader) -> Result<Self, EngineError> {
        Self::decode(reader.scan_rows(Table::Members, b"")?)
    }

    /// Decodes the rows of [`Table::Members`].
    ///
    /// # Errors
    /// [`EngineError::Corrupt`] if a member record is malformed. The store needs a repair.
    pub fn decode(rows: Vec<(Bytes, Bytes)>) -> Result<Self, EngineError> {
        let mut member_list = Self::default();
        for (key, value) in rows {
            if let Some(id) = key.strip_prefix(MEMBER_PREFIX) {
                let record = MemberRecord::decode(value).map_err(|error| {
                    EngineError::Corrupt(format!(
                        "the stored record of member {id:02x?} is damaged ({error})"
                    ))
                })?;
                member_list.members.insert(record.id(), record);
            } else if let Some(id) = key.strip_prefix(REMOVED_PREFIX) {
                if let Ok(id) = id.try_into() {
                    member_list.removed.insert(MemberId(u64::from_be_bytes(id)));
                }
            } else if key.as_ref() == CLUSTER_VERSION_KEY {
                member_list.cluster_version = Some(String::from_utf8_lossy(&value).into_owned());
            } else if key.as_ref() == DOWNGRADE_KEY {
                member_list.downgrade_target = Some(String::from_utf8_lossy(&value).into_owned());
            }
        }
        Ok(member_list)
    }
}

/// Encodes the member list as rows, to seed a new store.
pub fn rows(member_list: &MemberList) -> Vec<(Bytes, Bytes)> {
    let members = member_list.members.values();
    let mut rows: Vec<(Bytes, Bytes)> = members
        .map(|member| (member_key(member.id()), member.encode_to_vec().into()))
        .collect();
    let removed = member_list.removed.iter();
    rows.extend(removed.map(|id| (removed_key(*id), Bytes::new())));
    if let Some(version) = &member_list.cluster_version {
        let key = Bytes::from_static(CLUSTER_VERSION_KEY);
        rows.push((key, version.clone().into()));
    }
    if let Some(target) = &member_list.downgrade_target {
        rows.push((Bytes::from_static(DOWNGRADE_KEY), target.clone().into()));
    }
    rows
}

impl MemberList {
    /// The cluster version, or `None` until it has been decided.
    pub fn version(&self) -> Option<Version> {
        self.cluster_version.as_deref()?.parse().ok()
    }

    /// The target version, if a downgrade is in progress.
    pub fn downgrade_version(&self) -> Option<Version> {
        self.downgrade_target.as_deref()?.parse().ok()
    }

    /// The storage version, which follows the cluster version. Tools poll it to see when a member
    /// can be downgraded.
    pub fn storage_version(&self) -> Option<Version> {
        self.version().filter(|version| *version != Version::OLDEST)
    }

    /// The storage version to write into a snapshot. etcd's tools require one, so it defaults to
    /// this binary's.
    pub fn snapshot_storage_version(&self) -> String {
        self.storage_version().map_or_else(
            || version::STORAGE_VERSION.to_owned(),
            |version| version.to_string(),
        )
    }

    /// Returns an error message if this binary is older than the cluster version.
    pub fn binary_version_error(&self) -> Option<String> {
        let binary = Version::local();
        let cluster = self.version()?;
        (binary < cluster).then(|| {
            format!(
                "invalid downgrade; server version is lower than determined cluster version \
                 (server {}, cluster {}): run the newer version, or run `downgrade enable` on that version \
                 first",
                version::ETCD_VERSION,
                cluster.major_minor()
            )
        })
    }

    /// Whether the member list already reflects this change.
    pub fn is_change_applied(&self, change: &Change) -> bool {
        match change {
            Change::Add(member) => self.members.contains_key(&member.id()),
            Change::Remove(id) => !self.members.contains_key(&MemberId(*id)),
            Change::Promote(id) => self
                .members
                .get(&MemberId(*id))
                .is_some_and(|member| !member.is_learner),
            Change::ForceSingle(id) => self.members.keys().eq([&MemberId(*id)]),
        }
    }

    /// Validates a membership change, like etcd's `ValidateConfigurationChange`.
    pub fn check_change(&self, change: &Change, learners_max: usize) -> Result<(), EtcdError> {
        match change {
            Change::Add(member) => {
                if self.removed.contains(&member.id()) {
                    return Err(EtcdError::MemberNotFound);
                }
                if self.members.contains_key(&member.id()) {
                    return Err(EtcdError::MemberExist);
                }

                let is_url_in_use = self
                    .members
                    .values()
                    .flat_map(|existing| &existing.peer_urls)
                    .any(|url| member.peer_urls.contains(url));
                if is_url_in_use {
                    return Err(EtcdError::PeerURLExist);
                }

                let learners = self.members.values().filter(|m| m.is_learner).count();
                if member.is_learner && learners >= learners_max {
                    return Err(EtcdError::TooManyLearners);
                }
                Ok(())
            }
            Change::Remove(id) => {
                if self.members.contains_key(&MemberId(*id)) {
                    Ok(())
                } else {
                    Err(EtcdError::MemberNotFound)
                }
            }
            Change::Promote(id) => match self.members.get(&MemberId(*id)) {
                None => Err(EtcdError::MemberNotFound),
                Some(member) if !member.is_learner => Err(EtcdError::MemberNotLearner),
                Some(_) => Ok(()),
            },
            // Never proposed: it is written directly to the log at startup.
            Change::ForceSingle(_) => Err(EtcdError::MemberNotFound),
        }
    }
}

/// The key of a member's row.
pub fn member_key(id: MemberId) -> Bytes {
    [MEMBER_PREFIX, &id.0.to_be_bytes()].concat().into()
}

/// The key of a removed member's tombstone.
pub fn removed_key(id: MemberId) -> Bytes {
    [REMOVED_PREFIX, &id.0.to_be_bytes()].concat().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_binary_older_than_the_cluster_is_rejected() {
        let mut member_list = MemberList::default();
        assert_eq!(member_list.binary_version_error(), None);
        member_list.cluster_version = Some("3.7.0".to_owned());
        assert_eq!(member_list.binary_version_error(), None);
        member_list.cluster_version = Some("3.8.0".to_owned());
        let text = member_list.binary_version_error().expect("an error");
        assert!(text.starts_with("invalid downgrade; server version is lower"));
    }
}
