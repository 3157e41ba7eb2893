//! Orders the writes of a plan so that Kubernetes' garbage collector and volume controllers delete no restored object.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use bytes::Bytes;
use metastore_proto::KeyValue;

use super::reason::{NO_OWNER, OWNED_BY_POD, Reason, SCALED_DOWN};
use super::{Action, Planner, Write, Writes};
use crate::kubernetes::{CLAIMS, Object, OwnerReference, SERVICES};
use crate::selection::prefix_range;

/// Resources that workloads depend on. Unlike workloads, they do not make controllers create Pods.
const DEPENDENCIES: [&str; 5] = ["configmaps", "secrets", "serviceaccounts", CLAIMS, SERVICES];

impl Planner<'_> {
    /// Whether `owner` exists after the plan and is not terminating. Encrypted objects are matched by name, not UID.
    async fn has_owner(
        &mut self,
        owner: &OwnerReference,
        namespace: Option<&str>,
        writes: &Writes,
    ) -> anyhow::Result<bool> {
        let registry = self.registry;
        if self.by_name.is_none() {
            let mut by_name: HashMap<String, Vec<Bytes>> = HashMap::new();
            let collect = |pair: KeyValue| {
                if let Some(name) = registry.parse_key(&pair.key) {
                    by_name.entry(name.name.to_owned()).or_default().push(pair.key.clone());
                }
                true
            };
            self.cluster.scan(&prefix_range(registry.0.as_bytes()), 0, true, collect).await?;
            self.by_name = Some(by_name);
        }
        let keys = self.by_name.as_ref().and_then(|by_name| by_name.get(&owner.name)).cloned();
        for key in keys.unwrap_or_default() {
            if registry
                .parse_key(&key)
                .is_some_and(|name| name.namespace.is_none() || name.namespace == namespace)
                && let Some(pair) = self.read_after_plan(&key, writes).await?
                && let Some(object) = registry.object(&pair)
                && match object.uid() {
                    Some(uid) => uid == owner.uid && object.deletion_ms().is_none(),
                    // An object created after the restore point would have a different UID.
                    None => {
                        object.matches_resource(&owner.kind)
                            && (writes.contains_key(&key)
                                || pair.create_revision <= self.past.revision)
                    }
                }
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Assigns writes to waves (sent with pauses between them), owners first. Returns the objects left without owners.
    ///
    /// The garbage collector caches the UIDs of deleted owners. Take a chain: A owns B, and B owns C. If the collector
    /// receives C before B, it checks B, finds A in that cache, and deletes B. So C is written one wave after B. A and
    /// B share the first wave, because a Deployment without its ReplicaSet creates a new one at once.
    ///
    /// If B is a StatefulSet, its PVCs cannot wait for a later wave, because the StatefulSet controller would create
    /// empty ones. The PVCs are written without their owner references, which that controller adds again.
    pub(super) async fn assign_waves(
        &mut self,
        writes: &mut Writes,
    ) -> anyhow::Result<Vec<(Bytes, Reason)>> {
        let (registry, past) = (self.registry, &self.past.state);
        let mut objects: BTreeMap<&Bytes, Object> = BTreeMap::new();
        let mut rejected = Vec::new();
        for (key, pair) in past.iter().filter(|(key, _)| writes.contains_key(*key)) {
            objects.extend(registry.object(pair).map(|object| (key, object)));
        }
        let created = objects.iter().filter(|(key, _)| writes[**key].action != Action::Change);
        let by_uid: HashMap<&str, &Bytes> =
            created.clone().filter_map(|(key, object)| Some((object.uid()?, *key))).collect();
        let encrypted = created.filter(|(_, object)| !object.is_readable());
        let encrypted: HashMap<_, _> = encrypted
            .map(|(key, object)| ((object.name.namespace, object.name.name), *key))
            .collect();

        // Maps each object to its owners that the plan also creates.
        let mut pending: BTreeMap<&Bytes, Vec<&Bytes>> = BTreeMap::new();
        for (key, object) in &objects {
            let (mut owners, mut has_live_owner) = (Vec::new(), object.owners().is_empty());
            for owner in object.owners() {
                let encrypted_owner = encrypted.get(&(object.name.namespace, owner.name.as_str()));
                let encrypted_owner =
                    encrypted_owner.filter(|key| objects[**key].matches_resource(&owner.kind));
                match by_uid.get(owner.uid.as_str()).or(encrypted_owner) {
                    Some(key) => owners.push(*key),
                    None => {
                        has_live_owner = has_live_owner
                            || self.has_owner(owner, object.name.namespace, writes).await?
                    }
                }
            }
            if owners.is_empty() && !has_live_owner {
                let is_owned_by_pods = object.owners().iter().all(|owner| owner.kind == "Pod");
                // A StatefulSet's PVC is named `<template>-<pod>`; an ephemeral volume's PVC is named `<pod>-<volume>`.
                let is_name_suffix =
                    |pod: &OwnerReference| object.name.name.ends_with(&format!("-{}", pod.name));
                let reason = if !is_owned_by_pods {
                    NO_OWNER
                } else if object.name.resource == CLAIMS
                    && object.owners().iter().any(is_name_suffix)
                {
                    SCALED_DOWN
                } else {
                    OWNED_BY_POD
                };
                rejected.push(((*key).clone(), reason));
            }
            pending.insert(*key, owners);
        }
        let mut depths: HashMap<&Bytes, usize> = HashMap::new();
        while !pending.is_empty() && rejected.is_empty() {
            let is_ready =
                |owners: &Vec<&Bytes>| owners.iter().all(|owner| !pending.contains_key(owner));
            let mut ready: Vec<_> = pending
                .iter()
                .filter(|(_, owners)| is_ready(owners))
                .map(|(key, _)| *key)
                .collect();
            // If nothing is ready, the owner references form a cycle. Break it.
            if ready.is_empty() {
                ready.extend(pending.keys());
            }
            for key in ready {
                let mut owners = pending.remove(key).unwrap_or_default();
                let is_owned_stateful_set = |owner: &&Bytes| {
                    objects[*owner].name.resource == "statefulsets" && writes[*owner].may_have_owner
                };
                if objects[key].name.is_claim()
                    && owners.iter().any(is_owned_stateful_set)
                    && let Some(value) = objects[key].without_owners()
                    && let Some(pair) = writes.get_mut(key).and_then(|write| write.target.as_mut())
                {
                    pair.value = value.into();
                    owners.clear();
                }
                let enclosing =
                    registry.namespace_and_crd(key).filter(|key| writes.contains_key(key));
                let prerequisites = owners.iter().copied().cloned().chain(enclosing).collect();
                let owner = owners.first().filter(|_| objects[key].name.is_claim());
                let owner =
                    owner.map(|owner| ((*owner).clone(), objects[*owner].uid().map(str::to_owned)));
                let owners = owners.into_iter();
                let deepest = owners
                    .filter_map(|owner| {
                        Some((*depths.get(owner)?, writes[owner].root_owner.clone()))
                    })
                    .max();
                let (depth, root_owner) =
                    deepest.map_or((0, key.clone()), |(depth, root_owner)| (depth + 1, root_owner));
                if let Some(write) = writes.get_mut(key) {
                    (write.wave, write.root_owner, write.owner) =
                        (depth.saturating_sub(1), root_owner, owner);
                    write.prerequisites = prerequisites;
                }
                depths.insert(key, depth);
            }
        }
        Ok(rejected)
    }

    /// Sorts the writes, and puts each PV into the same transaction as its PVC.
    pub(super) async fn sort_writes(&mut self, writes: Writes) -> anyhow::Result<Vec<Write>> {
        let registry = self.registry;
        // If a wave needs several transactions, workloads are written after their `DEPENDENCIES`. Encrypted objects
        // follow, because any other object may be their owner. A Namespace is deleted after its objects.
        let rank = |write: &Write| {
            let root_owner_write = &writes[&write.root_owner];
            match root_owner_write.target.as_ref().and_then(|pair| registry.object(pair)) {
                _ if write.target.is_none() => {
                    5 + u8::from(
                        registry
                            .parse_key(&write.key)
                            .is_some_and(|name| name.is_namespace_or_crd()),
                    )
                }
                Some(object) if object.name.is_namespace_or_crd() => 0,
                Some(object) if object.name.exists_in_every_namespace() => 1,
                Some(object) if !object.is_readable() => 4,
                Some(object) if DEPENDENCIES.contains(&object.name.resource) => 2,
                _ => 3,
            }
        };
        let mut sorted: Vec<_> = writes.values().cloned().collect();
        sorted.sort_by_cached_key(|write| {
            (write.wave, rank(write), write.root_owner.clone(), write.root_owner != write.key)
        });

        let mut volumes_by_claim: HashMap<Bytes, Vec<Write>> = HashMap::new();
        let mut paired_volume_keys = BTreeSet::new();
        for write in &mut sorted {
            let claims = [&write.target, &write.current]
                .map(|pair| registry.volume(&registry.object(pair.as_ref()?)?)?.claim);
            let Some((claim, _)) = claims.into_iter().flatten().next() else { continue };
            if writes.contains_key(&claim) {
                paired_volume_keys.insert(write.key.clone());
                volumes_by_claim.entry(claim).or_default().push(write.clone());
            } else {
                let revision = self.read_current(&claim).await?.map_or(0, |pair| pair.mod_revision);
                write.guards.push((claim, revision));
            }
        }
        let with_volumes = |claim: Write| {
            let (wave, root_owner) = (claim.wave, claim.root_owner.clone());
            let volumes = volumes_by_claim.remove(&claim.key).unwrap_or_default().into_iter();
            [claim].into_iter().chain(volumes.map(move |volume| Write {
                wave,
                root_owner: root_owner.clone(),
                is_atomic_with_previous: true,
                ..volume
            }))
        };
        Ok(sorted
            .into_iter()
            .filter(|write| !paired_volume_keys.contains(&write.key))
            .flat_map(with_volumes)
            .collect())
    }
}
