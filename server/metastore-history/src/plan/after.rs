//! Checks the state that an undo plan would leave: no controller may delete data, and the API server's invariants must
//! hold.

use std::collections::HashMap;

use bytes::Bytes;
use metastore_proto::KeyValue;
use serde_json::Value;

use super::reason::*;
use super::{Action, Planner, Write, Writes};
use crate::kubernetes::{CLAIMS, CRDS, NAMESPACES, Object, SERVICES, VOLUMES};
use crate::selection::{State, deep_copy, prefix_range};

/// An index of ownership and containment for all current objects. Built only if the plan deletes objects.
#[derive(Default)]
pub struct OwnershipIndex {
    /// The keys and the UIDs of dependents, by the UID of their owner.
    dependents: HashMap<String, Vec<(Bytes, String)>>,
    /// Maps a Namespace or CRD to the keys of its objects. The flag is true if a controller would recreate the object.
    contents: HashMap<Bytes, Vec<(Bytes, bool)>>,
    /// The keys and the mod revisions of the objects that cannot be decoded, so that their owners are unknown.
    unreadable: Vec<(Bytes, i64)>,
}

/// Which objects hold each cluster IP, node port or CSI volume handle after the plan. These values must be unique.
#[derive(Default)]
struct Allocations {
    by_value: HashMap<String, Vec<Bytes>>,
    /// Whether some objects could not be decoded, so that `by_value` may be incomplete.
    is_partial: bool,
}

type CheckResult = anyhow::Result<Option<Reason>>;

impl Planner<'_> {
    /// Returns the writes that would be unsafe if the whole plan were applied.
    pub(super) async fn unsafe_writes(
        &mut self,
        writes: &Writes,
    ) -> anyhow::Result<Vec<(Bytes, Reason)>> {
        let registry = self.registry;
        let mut allocations = HashMap::new();
        let mut rejected = Vec::new();
        for write in writes.values() {
            let [restored, existing] =
                [&write.target, &write.current].map(|pair| registry.object(pair.as_ref()?));
            let mut reason = None;
            if let Some(existing) = existing
                .as_ref()
                .filter(|_| matches!(write.action, Action::Delete | Action::Replace))
            {
                reason = self.check_removal(write, existing, writes).await?;
            }
            if let Some(restored) = restored.as_ref().filter(|_| reason.is_none()) {
                reason = self.check_object(write, restored, existing.as_ref(), writes).await?;
                let resource = restored.name.resource;
                if reason.is_none() && [SERVICES, VOLUMES].contains(&resource) {
                    if !allocations.contains_key(resource) {
                        allocations.insert(resource, self.allocations(resource, writes).await?);
                    }
                    reason = self.check_unique(
                        write,
                        restored,
                        existing.as_ref(),
                        &allocations[resource],
                    );
                }
            }
            rejected.extend(reason.map(|reason| (write.key.clone(), reason)));
        }
        Ok(rejected)
    }

    fn unchecked_reason(&self) -> Option<Reason> {
        (!self.options.with_unchecked).then_some(UNCHECKED)
    }

    /// Returns all objects of a resource after the plan.
    async fn list_after_plan(&mut self, resource: &str, writes: &Writes) -> anyhow::Result<State> {
        let prefix = self.registry.key(resource, "");
        if !self.resources.contains_key(resource) {
            let mut state = State::new();
            let collect = |pair: KeyValue| state.insert(pair.key.clone(), pair).is_none();
            self.cluster.scan(&prefix_range(&prefix), 0, false, collect).await?;
            self.resources.insert(resource.to_owned(), state);
        }
        let mut state = self.resources[resource].clone();
        for (key, write) in
            writes.range(prefix.clone()..).take_while(|(key, _)| key.starts_with(&prefix))
        {
            match &write.target {
                Some(pair) => state.insert(key.clone(), pair.clone()),
                None => state.remove(key),
            };
        }
        Ok(state)
    }

    /// Checks an object to be restored. `current` is the object that it would overwrite.
    async fn check_object(
        &mut self,
        write: &Write,
        object: &Object<'_>,
        current: Option<&Object<'_>>,
        writes: &Writes,
    ) -> CheckResult {
        let (registry, name) = (self.registry, object.name);
        for key in registry.namespace_and_crd(&write.key) {
            let is_namespace =
                registry.parse_key(&key).is_some_and(|name| name.resource == NAMESPACES);
            let pair = self.read_after_plan(&key, writes).await?;
            let reason = match pair.as_ref().filter(|pair| !registry.is_terminating(pair)) {
                None => Some(if is_namespace { NO_NAMESPACE } else { NO_CRD }),
                Some(_) if is_namespace => None,
                Some(crd_pair) => self.check_version(object, crd_pair, writes).await?,
            };
            if reason.is_some() {
                return Ok(reason);
            }
        }
        if !object.is_readable() || current.is_some_and(|current| !current.is_readable()) {
            // An encrypted Namespace may be terminating, in which case its PVCs would be deleted.
            let is_risky = name.is_namespace_or_crd()
                || name.is_claim()
                || [SERVICES, "statefulsets"].contains(&name.resource);
            return Ok(if name.is_volume() {
                Some(UNCHECKED_STORAGE)
            } else {
                self.unchecked_reason().filter(|_| is_risky)
            });
        }
        let same_object = current.filter(|current| current.uid() == object.uid());
        if name.is_volume() {
            self.check_volume(write, object, same_object, writes).await
        } else if name.is_claim() {
            self.check_claim(object, same_object, writes).await
        } else if name.resource == "statefulsets" {
            self.check_stateful_set(object, writes).await
        } else if let Some(current) = current.filter(|_| name.resource == CRDS) {
            let (restored, existing) = (object.json(), current.json());
            let mut stored_versions =
                existing["status"]["storedVersions"].as_array().into_iter().flatten();
            Ok(stored_versions
                .any(|name| find_version(&restored, name).is_none())
                .then_some(VERSION_IN_USE))
        } else {
            Ok(None)
        }
    }

    /// Checks that a CRD can still convert the version in which an object was stored.
    async fn check_version(
        &mut self,
        object: &Object<'_>,
        crd_pair: &KeyValue,
        writes: &Writes,
    ) -> CheckResult {
        let crd = self.registry.object(crd_pair).map(|crd| crd.json()).unwrap_or_default();
        if !object.is_readable() || crd.is_null() {
            let is_unchanged = writes.contains_key(&crd_pair.key)
                || self
                    .past
                    .state
                    .get(&crd_pair.key)
                    .is_some_and(|past| past.value == crd_pair.value)
                || !self.past.may_be_other_cluster && crd_pair.mod_revision <= self.past.revision;
            return Ok(self.unchecked_reason().filter(|_| !is_unchanged));
        }
        let Some(stored_version) =
            find_version(&crd, &object.api_version.rsplit('/').next().into())
        else {
            return Ok(Some(VERSION_REMOVED));
        };
        // A recreated CRD can have another kind or scope.
        let scope = if object.name.namespace.is_some() { "Namespaced" } else { "Cluster" };
        let differs =
            |field: &Value, expected: &str| field.as_str().is_some_and(|actual| actual != expected);
        if differs(&crd["spec"]["names"]["kind"], &object.kind)
            || differs(&crd["spec"]["scope"], scope)
        {
            return Ok(Some(UNDECODABLE));
        }
        // The API server stores CRDs as v1beta1, where the field is named `webhookClientConfig`.
        let conversion = &crd["spec"]["conversion"];
        let service = &conversion
            .get("webhookClientConfig")
            .unwrap_or(&conversion["webhook"]["clientConfig"])["service"];
        if let Some((namespace, name)) = service["namespace"].as_str().zip(service["name"].as_str())
            && stored_version["storage"] != true
            && self
                .read_after_plan(
                    &self.registry.key(SERVICES, &format!("{namespace}/{name}")),
                    writes,
                )
                .await?
                .is_none()
        {
            return Ok(Some(NO_WEBHOOK));
        }
        Ok(None)
    }

    /// Checks a PV to be restored. The PV would be reclaimed unless its PVC exists and is not bound to another PV.
    async fn check_volume(
        &mut self,
        write: &Write,
        object: &Object<'_>,
        current: Option<&Object<'_>>,
        writes: &Writes,
    ) -> CheckResult {
        let registry = self.registry;
        let Some(volume) = registry.volume(object) else { return Ok(Some(UNCHECKED_STORAGE)) };
        let live = current.and_then(|current| registry.volume(current));
        let is_reclaimed =
            object.uid().is_some_and(|uid| self.past.reclaimed_volumes.contains(uid));
        if is_reclaimed
            || [Some(&volume), live.as_ref()]
                .iter()
                .flatten()
                .any(|volume| volume.deletes_data && volume.is_released)
        {
            return Ok(Some(RECLAIMED));
        }
        let has_known_history = self.past.has_volume_history
            || self.past.is_revert()
            || object.uid().is_some_and(|uid| self.past.observed_deletions.contains(uid));
        if volume.deletes_data
            && current.is_none()
            && !has_known_history
            && !self.options.with_unchecked
        {
            return Ok(Some(MAYBE_RECLAIMED));
        }
        let size = |object: &Object| object.json()["spec"]["capacity"].take();
        if live.is_some_and(|live| {
            live.claim != volume.claim || volume.deletes_data && !live.deletes_data
        }) || current.is_some_and(|current| size(current) != size(object))
        {
            return Ok(Some(STORAGE_CHANGE));
        }
        let Some((key, uid)) = volume.claim.filter(|_| !volume.is_released) else {
            return Ok(None);
        };
        let claim = self.read_after_plan(&key, writes).await?;
        Ok(match claim.as_ref().and_then(|pair| registry.object(pair)) {
            Some(claim) if !claim.is_readable() => Some(UNCHECKED_STORAGE),
            Some(claim)
                if claim.uid() == Some(&uid[..])
                    && claim.deletion_ms().is_none()
                    && registry.bound_volume_key(&claim).is_none_or(|bound| bound == write.key) =>
            {
                // Even an existing PVC will disappear if its namespace is being deleted.
                let mut survives = true;
                for enclosing in registry.namespace_and_crd(&key) {
                    survives &= self
                        .read_after_plan(&enclosing, writes)
                        .await?
                        .is_some_and(|pair| !registry.is_terminating(&pair));
                }
                (!survives).then_some(NO_CLAIM)
            }
            _ => Some(NO_CLAIM),
        })
    }

    async fn check_claim(
        &mut self,
        claim: &Object<'_>,
        current: Option<&Object<'_>>,
        writes: &Writes,
    ) -> CheckResult {
        let registry = self.registry;
        let spec = |object: &Object| object.json()["spec"].take();
        if current.is_some_and(|current| spec(current) != spec(claim)) {
            return Ok(Some(STORAGE_CHANGE));
        }
        let Some(key) = registry.bound_volume_key(claim) else { return Ok(None) };
        let pair = self.read_after_plan(&key, writes).await?;
        let bound_claim =
            pair.as_ref().and_then(|pair| registry.volume(&registry.object(pair)?)?.claim);
        Ok(bound_claim.filter(|(_, uid)| Some(&uid[..]) != claim.uid()).map(|_| VOLUME_TAKEN))
    }

    /// With `whenScaled: Delete`, the StatefulSet controller deletes PVCs whose ordinals are outside the replica range.
    async fn check_stateful_set(&mut self, set: &Object<'_>, writes: &Writes) -> CheckResult {
        let spec = &set.json()["spec"];
        if spec["persistentVolumeClaimRetentionPolicy"]["whenScaled"] != "Delete" {
            return Ok(None);
        }
        let start = spec["ordinals"]["start"].as_u64().unwrap_or(0);
        let ordinals = start..start.saturating_add(spec["replicas"].as_u64().unwrap_or(1));
        let claims = self.list_after_plan(CLAIMS, writes).await?;
        let mut templates = spec["volumeClaimTemplates"].as_array().into_iter().flatten();
        let has_surplus_claims = templates.any(|template| {
            let template = template["metadata"]["name"].as_str().unwrap_or_default();
            let name =
                format!("{}/{template}-{}-", set.name.namespace.unwrap_or_default(), set.name.name);
            let prefix = self.registry.key(CLAIMS, &name);
            let ordinal =
                |key: &Bytes| str::from_utf8(key.strip_prefix(&prefix[..])?).ok()?.parse().ok();
            claims.keys().filter_map(ordinal).any(|ordinal: u64| !ordinals.contains(&ordinal))
        });
        Ok(has_surplus_claims.then_some(WOULD_SCALE_DOWN))
    }

    fn unique_values(&self, object: &Object) -> Vec<String> {
        if object.name.resource != SERVICES {
            return self
                .registry
                .volume(object)
                .and_then(|volume| volume.csi_handle)
                .into_iter()
                .collect();
        }
        let (ips, ports) = object.addresses();
        ips.into_iter().chain(ports.iter().map(u64::to_string)).collect()
    }

    async fn allocations(
        &mut self,
        resource: &str,
        writes: &Writes,
    ) -> anyhow::Result<Allocations> {
        let mut allocations = Allocations::default();
        for pair in self.list_after_plan(resource, writes).await?.values() {
            let Some(object) = self.registry.object(pair) else { continue };
            allocations.is_partial |= !object.is_readable();
            for value in self.unique_values(&object) {
                allocations.by_value.entry(value).or_default().push(pair.key.clone());
            }
        }
        Ok(allocations)
    }

    fn check_unique(
        &self,
        write: &Write,
        object: &Object,
        current: Option<&Object>,
        allocations: &Allocations,
    ) -> Option<Reason> {
        let held_values = current.map(|current| self.unique_values(current)).unwrap_or_default();
        let mut values = self.unique_values(object);
        values.retain(|value| !held_values.contains(value));
        let is_service = object.name.resource == SERVICES;
        // Two PVs that shared a CSI volume handle at the restore point are not in conflict.
        let conflicts =
            |key: &Bytes| *key != write.key && (is_service || !self.past.state.contains_key(key));
        if values
            .iter()
            .filter_map(|value| allocations.by_value.get(value))
            .flatten()
            .any(conflicts)
        {
            return Some(if is_service { ADDRESS_TAKEN } else { DISK_IN_USE });
        }
        self.unchecked_reason().filter(|_| allocations.is_partial && !values.is_empty())
    }

    /// Checks an object that is deleted or replaced.
    async fn check_removal(
        &mut self,
        write: &Write,
        object: &Object<'_>,
        writes: &Writes,
    ) -> CheckResult {
        let (registry, name) = (self.registry, object.name);
        if !object.is_readable() && (name.is_claim() || name.is_volume()) {
            return Ok(Some(UNCHECKED_STORAGE));
        }
        if name.is_claim() {
            // Scan the PVs, because binding sets the PV's `claimRef` before the PVC's `volumeName`.
            let resource =
                if name.resource == CLAIMS { VOLUMES } else { crate::kubernetes::SNAPSHOT_VOLUMES };
            for pair in self.list_after_plan(resource, writes).await?.values() {
                let Some(volume) =
                    registry.object(pair).and_then(|object| registry.volume(&object))
                else {
                    return Ok(Some(UNCHECKED_STORAGE));
                };
                if volume.deletes_data
                    && volume.claim.is_some_and(|(_, uid)| Some(&uid[..]) == object.uid())
                {
                    return Ok(Some(WOULD_RECLAIM));
                }
            }
        }
        if let Some((key, uid)) = registry.volume(object).and_then(|volume| volume.claim)
            && let Some(claim) = self.read_after_plan(&key, writes).await?
            && registry
                .object(&claim)
                .is_some_and(|claim| claim.uid().is_none_or(|actual| actual == uid))
        {
            return Ok(Some(STILL_CLAIMED));
        }

        let should_check_unreadable = name.crd_name().is_some() && !self.options.with_unchecked;
        let ownership_index = self.ownership_index().await?;
        let mut owners = Vec::from_iter(object.uid());
        let mut visited = std::collections::HashSet::new();
        while let Some(owner) = owners.pop() {
            // A dependent that the plan writes is checked on its own.
            let dependents = ownership_index.dependents.get(owner).into_iter().flatten();
            for (key, uid) in dependents
                .filter(|(key, _)| writes.get(key).is_none_or(|write| write.target.is_none()))
            {
                if !writes.contains_key(key)
                    && !registry.parse_key(key).is_some_and(|name| name.is_controller_managed())
                {
                    return Ok(Some(HAS_DEPENDENTS));
                }
                owners.extend(visited.insert(key).then_some(&uid[..]));
            }
        }
        // Custom resources often own encrypted Secrets. Any Secret written since `object` was created may depend on it.
        let create_revision = write.current.as_ref().map_or(0, |pair| pair.create_revision);
        let may_depend = |(key, revision): &(Bytes, i64)| {
            let namespace = registry.parse_key(key).and_then(|name| name.namespace);
            *revision >= create_revision
                && !writes.contains_key(key)
                && (name.namespace.is_none() || name.namespace == namespace)
        };
        if should_check_unreadable && ownership_index.unreadable.iter().any(may_depend) {
            return Ok(Some(MAY_HAVE_DEPENDENTS));
        }
        let survives = |(key, is_regenerated): &(Bytes, bool)| {
            !is_regenerated && writes.get(key).is_none_or(|write| write.target.is_some())
        };
        let is_orphaning = write.action == Action::Delete
            && ownership_index
                .contents
                .get(&write.key)
                .is_some_and(|contents| contents.iter().any(survives));
        Ok(is_orphaning.then_some(NOT_EMPTY))
    }

    async fn ownership_index(&mut self) -> anyhow::Result<&OwnershipIndex> {
        let registry = self.registry;
        if self.ownership_index.is_none() {
            let mut ownership_index = OwnershipIndex::default();
            let collect = |pair: KeyValue| {
                let Some(object) = registry.object(&pair) else { return true };
                let (key, name) = (Bytes::copy_from_slice(&pair.key), object.name);
                for owner in object.owners() {
                    let dependent = (key.clone(), object.uid().unwrap_or_default().to_owned());
                    ownership_index
                        .dependents
                        .entry(owner.uid.clone())
                        .or_default()
                        .push(dependent);
                }
                if !object.is_readable() && !name.is_controller_managed() {
                    ownership_index.unreadable.push((key.clone(), pair.mod_revision));
                }
                let is_regenerated = name.exists_in_every_namespace()
                    || name.is_transient() && name.resource != "pods"
                    || name.is_controller_managed() && !object.owners().is_empty();
                for enclosing in registry.namespace_and_crd(&key) {
                    ownership_index
                        .contents
                        .entry(enclosing)
                        .or_default()
                        .push((key.clone(), is_regenerated));
                }
                true
            };
            self.cluster.scan(&prefix_range(registry.0.as_bytes()), 0, false, collect).await?;
            self.ownership_index = Some(ownership_index);
        }
        Ok(self.ownership_index.get_or_insert_default())
    }

    /// For each namespace that the plan deletes, also deletes the objects that controllers created in it.
    pub(super) async fn delete_contents_of_deleted_namespaces(
        &mut self,
        writes: &mut Writes,
    ) -> anyhow::Result<()> {
        let Some(ownership_index) = &self.ownership_index else { return Ok(()) };
        let deletions = writes.values().filter(|write| write.action == Action::Delete);
        let contents =
            deletions.filter_map(|write| ownership_index.contents.get(&write.key)).flatten();
        let keys: Vec<_> =
            contents.map(|(key, _)| key.clone()).filter(|key| !writes.contains_key(key)).collect();
        for key in keys {
            if let Some(pair) = self.read_current(&key).await? {
                writes.insert(
                    key,
                    Write::new(self.past, Action::Delete, Some(&deep_copy(&pair)), None),
                );
            }
        }
        Ok(())
    }
}

fn find_version<'a>(crd: &'a Value, name: &Value) -> Option<&'a Value> {
    crd["spec"]["versions"].as_array()?.iter().find(|version| version["name"] == *name)
}
