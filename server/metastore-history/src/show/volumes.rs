//! Prints PVs so that restored PVCs bind to them again.
//!
//! A PV names its PVC by UID, and a restored PVC has a new one. So the manifest gets the UID of the
//! PVC that exists now. A manifest that only cleared the old UID would work once, but applying it
//! again would break the new binding. Clearing the whole reference would offer the disk to any PVC.

use metastore_revision_model::KeyRange;
use serde_json::json;

use super::{Output, unreadable_reason};
use crate::cluster::Cluster;
use crate::kubernetes::{CLAIMS, Object, Registry, VOLUMES};
use crate::reason::Reason;
use crate::selection::State;

const NO_CLAIM: Reason = Reason::omit("its PVC does not exist; apply the PVC first");
const OTHER_VOLUME: Reason =
    Reason::omit("a PVC with the same name exists, but does not name this PV in spec.volumeName");
const OTHER_CLAIM: Reason = Reason::omit("belongs to another PVC now");
const TERMINATING: Reason = Reason::omit(
    "marked for deletion; make sure that its reclaim policy is Retain, and repeat this command when the PV is gone",
);

const NOT_RETAINED: &str = "the reclaim policy is not Retain, so a restored controller can delete the disk; set the policy to Retain before you apply anything";
const GONE: &str =
    "the PV no longer exists; find out whether its disk still exists before you apply the PV";

/// The cluster's current PVs, and the PVCs of those that are printed.
pub struct LiveVolumes<'a> {
    registry: &'a Registry,
    state: State,
}

/// Returns the namespace and the name of a PV's PVC.
fn claim_name<'a>(volume: &'a Object) -> Option<(&'a str, &'a str)> {
    let reference = &volume.json()["spec"]["claimRef"];
    reference["namespace"]
        .as_str()
        .zip(reference["name"].as_str())
}

impl<'a> LiveVolumes<'a> {
    pub async fn read(
        cluster: &Cluster,
        registry: &'a Registry,
        printed: &[Object<'_>],
    ) -> anyhow::Result<Self> {
        let mut state = State::new();
        let range = KeyRange::prefix(&registry.key(VOLUMES, ""));
        let collect = |pair: metastore_proto::KeyValue| {
            state.insert(pair.key.clone(), pair);
            true
        };
        cluster.scan(&range, 0, false, collect).await?;

        for volume in printed {
            let Some((namespace, name)) = claim_name(volume) else {
                continue;
            };
            let key = registry.key(CLAIMS, &format!("{namespace}/{name}"));
            if let Some(pair) = cluster.get(key.clone(), 0).await? {
                state.insert(key, pair);
            }
        }
        Ok(Self { registry, state })
    }

    fn object(&self, key: &[u8]) -> Option<Object<'_>> {
        self.registry.object(self.state.get(key)?)
    }

    /// Warns about the disks that a restore endangers, and about the selected PVs that are gone.
    pub fn warn(&self, selected: &[Object], output: &mut Output) {
        let objects = self
            .state
            .values()
            .filter_map(|pair| self.registry.object(pair));
        for volume in objects {
            // A released PV that is not retained is deleted as soon as its provisioner runs, and
            // the manifests may bring that provisioner back.
            let json = volume.json();
            let is_released =
                json["status"]["phase"] == "Released" || json["status"]["phase"] == "Failed";
            if is_released && json["spec"]["persistentVolumeReclaimPolicy"] != "Retain" {
                output.warn(&volume, NOT_RETAINED);
            }
        }

        for object in selected {
            if object.name.resource == VOLUMES && !self.state.contains_key(&object.pair.key) {
                output.warn(object, GONE);
            }
        }
    }

    /// Adds the manifest of a PV that existed at the restore point.
    pub fn add(&self, old: &Object, output: &mut Output) {
        let claim_uid = match self.claim_uid(old) {
            Ok(uid) => uid,
            Err(reason) => return output.skip(old, reason),
        };

        // Most fields of a PV cannot be changed, so the manifest must match the current ones.
        let live = self.object(&old.pair.key);
        let volume = live.as_ref().unwrap_or(old);
        let Some(mut manifest) = output.convert(volume) else {
            return;
        };
        if live.is_none() {
            output.warn(old, GONE);
        }

        if let Some(spec) = manifest["spec"].as_object_mut() {
            spec.insert("persistentVolumeReclaimPolicy".into(), json!("Retain"));
            spec.remove("claimRef");
            if let Some((namespace, name)) = claim_name(old) {
                let mut reference = json!({
                    "apiVersion": "v1",
                    "kind": "PersistentVolumeClaim",
                    "namespace": namespace,
                    "name": name,
                });
                if let Some(uid) = claim_uid {
                    reference["uid"] = json!(uid);
                }
                spec.insert("claimRef".into(), reference);
            }
        }
        output.add(volume, manifest);
    }

    /// Returns the UID of the current PVC that a PV must name, or why the PV must not be applied.
    fn claim_uid(&self, old: &Object) -> Result<Option<String>, Reason> {
        let live = self.object(&old.pair.key);
        if let Some(volume) = live.iter().chain([old]).find(|volume| !volume.is_decoded()) {
            return Err(unreadable_reason(volume));
        }
        if let Some(live) = &live {
            if live.is_terminating() {
                return Err(TERMINATING);
            }
            if claim_name(live).is_some_and(|name| Some(name) != claim_name(old)) {
                return Err(OTHER_CLAIM);
            }
        }

        let Some((namespace, name)) = claim_name(old) else {
            return Ok(None);
        };
        let claim = self.object(&self.registry.key(CLAIMS, &format!("{namespace}/{name}")));
        match claim.filter(|claim| !claim.is_terminating()) {
            // A new PV is reserved for the PVC by name.
            None if live.is_none() => Ok(None),
            None => Err(NO_CLAIM),
            Some(claim) if !claim.is_decoded() => Err(unreadable_reason(&claim)),
            Some(claim) if self.registry.volume_key(&claim).as_ref() != Some(&old.pair.key) => {
                Err(OTHER_VOLUME)
            }
            Some(claim) => Ok(claim.uid().map(str::to_owned)),
        }
    }
}
