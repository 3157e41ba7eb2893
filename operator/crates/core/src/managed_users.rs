//! The record of the users that the operator has managed for one cluster.
//!
//! The role `metastore-operator/NAME` only says that some operator has created a user. A mirror and
//! a backup carry that role to other clusters, where the user has no `MetaStoreUser` yet. So the
//! operator deletes a user, or generates a new password for it, only if the user is in this record.
//!
//! The record is in the ConfigMap `<cluster>-identity`, with the UID of the `MetaStoreCluster`, and
//! is ignored if that UID differs. A record inside the cluster would be copied with the data, and a
//! standby even has the same cluster ID. A finalizer on each `MetaStoreUser` would block the
//! deletion of a namespace while the cluster or the operator is down.
//!
//! * A user is recorded before it is created. It is deleted only if it is recorded, has the role,
//!   and a successful list has no object for it. An undecodable object is recognised by its UID.
//! * Deleted users stay in the record, so that they are deleted again if a restore brings them
//!   back. When the record is full, the oldest of them are forgotten.
//! * Deletions run first, and one failed change does not block the next, so that an unrelated error
//!   does not keep access from being revoked. A permission outlasts its removal only while the
//!   grant that replaces it is failing.
//! * Objects and passwords are not moved to another cluster automatically, because the operator
//!   cannot distinguish a switchover from a copy for testing.

use serde::{Deserialize, Serialize};

/// The record takes at most a quarter of a ConfigMap's size limit, which is about 3,000 users. A
/// full identity ConfigMap would stop the repair of members.
const MAX_RECORD_BYTES: usize = 256 << 10;

/// The users that the operator has managed for one `MetaStoreCluster`, including deleted ones.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
pub struct ManagedUsers {
    #[serde(rename = "clusterUID")]
    cluster_uid: String,
    /// Oldest first.
    users: Vec<Entry>,
}

#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
struct Entry {
    name: String,
    /// The UID of the user's `MetaStoreUser`.
    uid: String,
    state: State,
}

#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
enum State {
    Created,
    /// The user existed before its `MetaStoreUser`, so applications may know a password for it.
    Adopted,
    /// The operator has deleted the user, and deletes it again if a restore brings it back.
    Deleted,
}

/// The record has no room for another user.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error(
    "the cluster has too many users to record in its identity ConfigMap: delete some MetaStoreUsers"
)]
pub struct TooManyUsers;

impl ManagedUsers {
    /// Returns the record if it belongs to the `MetaStoreCluster` with this UID, and otherwise an
    /// empty one. A tool that restores a namespace may not have restored the users' objects yet.
    #[must_use]
    pub fn for_cluster(self, uid: &str) -> Self {
        if self.cluster_uid == uid {
            return self;
        }
        Self {
            cluster_uid: uid.to_owned(),
            users: Vec::new(),
        }
    }

    /// Whether the operator has ever managed this user, and so may delete it.
    pub fn contains(&self, name: &str) -> bool {
        self.users.iter().any(|entry| entry.name == name)
    }

    /// Whether the operator manages this user now. If not, a `MetaStoreUser` must adopt the user
    /// first.
    pub fn manages(&self, name: &str) -> bool {
        self.current().any(|entry| entry.name == name)
    }

    /// Returns the name of the user that the object with this UID manages.
    pub fn name_of(&self, uid: &str) -> Option<&str> {
        let entry = self.current().find(|entry| entry.uid == uid)?;
        Some(&entry.name)
    }

    /// Whether an existing user's password may be replaced with a random one. This is only allowed
    /// if the operator has created the user, because someone else chose the password of an adopted
    /// user.
    pub fn may_generate_password(&self, name: &str) -> bool {
        let mut entries = self.current();
        entries.any(|entry| entry.name == name && entry.state == State::Created)
    }

    /// Records that the object with this UID manages a user, which may already exist.
    ///
    /// # Errors
    /// Fails if the record is still full after the entries of all deleted users have been dropped.
    /// Those entries are dropped as needed, oldest first.
    pub fn with_user(&self, name: &str, uid: &str, exists: bool) -> Result<Self, TooManyUsers> {
        let is_adopted = exists && !self.may_generate_password(name);
        let entry = Entry {
            name: name.to_owned(),
            uid: uid.to_owned(),
            state: if is_adopted {
                State::Adopted
            } else {
                State::Created
            },
        };

        let mut record = self.clone();
        if let Some(old) = record.users.iter_mut().find(|old| old.name == name) {
            *old = entry;
            return Ok(record);
        }

        record.users.push(entry);
        while serde_json::to_vec(&record).map_or(0, |json| json.len()) > MAX_RECORD_BYTES {
            let oldest = record.users.iter().position(Entry::is_deleted);
            record.users.remove(oldest.ok_or(TooManyUsers)?);
        }
        Ok(record)
    }

    /// Records which users are gone.
    #[must_use]
    pub fn with_deleted(&self, is_gone: impl Fn(&str) -> bool) -> Self {
        let mut record = self.clone();
        for entry in record.users.iter_mut().filter(|it| is_gone(&it.name)) {
            entry.state = State::Deleted;
        }
        record
    }

    fn current(&self) -> impl Iterator<Item = &Entry> {
        self.users.iter().filter(|entry| !entry.is_deleted())
    }
}

impl Entry {
    fn is_deleted(&self) -> bool {
        self.state == State::Deleted
    }
}
