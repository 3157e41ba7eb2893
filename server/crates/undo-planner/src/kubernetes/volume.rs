//! Reads the state of volumes, and what has happened to their data.

use std::collections::HashMap;

use bytes::Bytes;
use metastore_proto::KeyValue;

use super::{CLAIMS, Object, Registry, SNAPSHOT_CLAIMS, SNAPSHOT_VOLUMES, VOLUMES};

/// The fields of a PV or VolumeSnapshotContent that decide whether a controller deletes its data.
pub struct Volume {
    /// The key and the UID of the bound PVC or VolumeSnapshot.
    pub claim: Option<(Bytes, String)>,
    /// What happens to the data when the claim is gone.
    pub policy: String,
    /// Whether the claim is gone.
    pub is_released: bool,
}

impl Volume {
    /// Whether the data may be deleted when the claim is gone. The default policy is `Retain`.
    pub fn deletes_data(&self) -> bool {
        !["Retain", ""].contains(&&self.policy[..])
    }

    pub(crate) fn is_being_reclaimed(&self) -> bool {
        self.deletes_data() && self.is_released
    }
}

impl Registry {
    /// Returns the key of the volume that a claim is bound to.
    pub fn bound_volume_key(&self, claim: &Object) -> Option<Bytes> {
        let (resource, path) = match claim.name.resource {
            CLAIMS => (VOLUMES, "/spec/volumeName"),
            SNAPSHOT_CLAIMS => (SNAPSHOT_VOLUMES, "/status/boundVolumeSnapshotContentName"),
            _ => return None,
        };
        let name = claim
            .json()
            .pointer(path)?
            .as_str()
            .filter(|name| !name.is_empty())?;
        Some(self.key(resource, name))
    }

    /// Returns the state of a volume. `None` if the object has another kind or cannot be decoded.
    pub fn volume(&self, object: &Object) -> Option<Volume> {
        let (claim_resource, reference) = match object.name.resource {
            VOLUMES => (CLAIMS, "claimRef"),
            SNAPSHOT_VOLUMES => (SNAPSHOT_CLAIMS, "volumeSnapshotRef"),
            _ => return None,
        };
        let json = object.can_be_checked().then(|| object.json())?;
        let (spec, phase) = (&json["spec"], &json["status"]["phase"]);

        let claim = || {
            let text = |name| {
                spec[reference][name]
                    .as_str()
                    .filter(|text| !text.is_empty())
            };
            let name = format!("{}/{}", text("namespace")?, text("name")?);
            Some((self.key(claim_resource, &name), text("uid")?.to_owned()))
        };
        Some(Volume {
            claim: claim(),
            policy: spec[object.name.policy_field()?]
                .as_str()
                .unwrap_or_default()
                .to_owned(),
            is_released: phase == "Released" || phase == "Failed",
        })
    }
}

/// What the history shows about a volume's data.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fate {
    Kept,
    Reclaimed,
    /// A controller had a reason to delete the data, but the history does not show that it did.
    Doubtful,
    /// The volume was deleted while the undo ran, so the user cannot have checked its disk.
    Vanished,
    /// Revisions are missing.
    Unknown,
}

/// What has happened to volumes since the restore point.
#[derive(Default)]
pub struct VolumeHistory {
    /// By UID.
    fates: HashMap<String, Fate>,
    /// Whether every revision since the restore point was passed to [`Self::observe`].
    pub is_complete: bool,
}

impl VolumeHistory {
    /// Records a put of `pair`, or a deletion whose previous value is `pair`.
    pub fn observe(&mut self, registry: &Registry, pair: &KeyValue, is_deletion: bool) {
        let is_volume = registry
            .parse_key(&pair.key)
            .is_some_and(|name| name.is_volume());
        let Some(object) = is_volume.then(|| registry.object(pair)).flatten() else {
            return;
        };
        let Some((uid, volume)) = object.uid().zip(registry.volume(&object)) else {
            return;
        };

        // A VolumeSnapshotContent has no phase, and is marked for deletion before it is reclaimed.
        let is_finalized = is_deletion && object.is_terminating() && volume.deletes_data();
        let fate = match self.fates.get(uid) {
            _ if volume.is_being_reclaimed() => Fate::Reclaimed,
            _ if is_finalized && object.name.resource == SNAPSHOT_VOLUMES => Fate::Reclaimed,
            _ if is_finalized => Fate::Doubtful,
            Some(Fate::Reclaimed | Fate::Doubtful) => Fate::Doubtful,
            _ if is_deletion => Fate::Kept,
            _ => Fate::Unknown,
        };
        self.fates.insert(uid.to_owned(), fate);
    }

    /// Records that a volume was deleted in revisions that were not observed.
    pub fn observe_disappearance(&mut self, registry: &Registry, last_seen: &KeyValue) {
        let uid = registry
            .object(last_seen)
            .and_then(|object| object.uid().map(str::to_owned));
        let Some(uid) = uid else { return };

        self.observe(registry, last_seen, true);
        if self.fate(&uid) != Fate::Reclaimed {
            self.fates.insert(uid, Fate::Vanished);
        }
    }

    pub(crate) fn fate(&self, uid: &str) -> Fate {
        match self.fates.get(uid).copied().unwrap_or(Fate::Unknown) {
            Fate::Unknown if self.is_complete => Fate::Kept,
            fate => fate,
        }
    }
}
