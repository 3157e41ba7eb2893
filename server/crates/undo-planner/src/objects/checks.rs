//! Checks each write against the state after the whole plan.

use std::collections::HashSet;

use bytes::Bytes;
use metastore_proto::KeyValue;
use serde_json::Value;

use super::after::After;
use super::volumes;
use crate::kubernetes::{
    CLAIMS, CRDS, IP_ADDRESSES, NAMESPACES, Object, OwnerReference, RANGE_ALLOCATIONS, SERVICES,
    items, reserve_node_ports,
};
use crate::model::{Action, Write};
use crate::reason::*;

/// A longer chain of owners is not followed, and counts as broken.
const CHAIN_LENGTH_MAX: usize = 32;

type Check = Result<(), Reason>;

fn require(condition: bool, reason: Reason) -> Check {
    if condition { Ok(()) } else { Err(reason) }
}

pub fn check(after: &After, write: &Write) -> Check {
    let live = after.live.get(write.key());
    if let Some(live) = live.filter(|_| matches!(write.action, Action::Delete | Action::Replace)) {
        check_unclaimed(after, live)?;
        check_dependents(after, live)?;
    }
    if write.action == Action::Delete {
        require(
            contents(after, write)
                .iter()
                .all(|object| is_regenerated(object)),
            NOT_EMPTY,
        )?;
    }

    if let Some(object) = after.get(write.key()) {
        check_namespace_and_crd(after, write, object)?;
        if write.action != Action::Change {
            check_owners(after, object)?;
        }
        check_binding(after, object)?;
        check_scale(after, object)?;
        check_allocations(after, object, live)?;
        check_webhooks(after, object, live)?;
        check_stored_versions(object, live)?;
    }
    volumes::check_protection(after, write)
}

fn check_namespace_and_crd(after: &After, write: &Write, object: &Object) -> Check {
    let registry = after.input.registry;
    for key in registry.namespace_and_crd(write.key()) {
        let is_namespace = registry
            .parse_key(&key)
            .is_some_and(|name| name.resource == NAMESPACES);
        // The API server permits edits during a deletion.
        let parent = after.get(&key);
        let parent =
            parent.filter(|parent| write.action == Action::Change || !parent.is_terminating());
        let parent = parent.ok_or(if is_namespace { NO_NAMESPACE } else { NO_CRD })?;

        if !parent.can_be_checked() {
            require(after.input.options.with_unchecked, UNCHECKED)?;
        } else if !is_namespace && object.is_readable() {
            check_version(after, object, parent.json())?;
        }
    }
    Ok(())
}

fn find_version<'a>(crd: &'a Value, name: &Value) -> Option<&'a Value> {
    items(&crd["spec"]["versions"]).find(|version| version["name"] == *name)
}

/// Whether a CRD admits that objects may be stored in this version. If not, an upgrade may drop it.
fn is_stored(crd: &Value, version: &Value) -> bool {
    let stored = crd["status"]["storedVersions"].as_array();
    stored.is_none_or(|stored| stored.is_empty() || stored.contains(&version["name"]))
}

/// Checks that a CRD can still convert the version in which an object was stored.
fn check_version(after: &After, object: &Object, crd: &Value) -> Check {
    let version = find_version(crd, &object.api_version.rsplit('/').next().into());
    let version = version.ok_or(VERSION_REMOVED)?;
    require(is_stored(crd, version), VERSION_NOT_STORED)?;

    // A recreated CRD can have another kind or scope.
    let scope = if object.name.namespace.is_some() {
        "Namespaced"
    } else {
        "Cluster"
    };
    let agrees = |field: &Value, expected: &str| field.is_null() || field == expected;
    let spec = &crd["spec"];
    require(agrees(&spec["names"]["kind"], &object.kind), UNDECODABLE)?;
    require(agrees(&spec["scope"], scope), UNDECODABLE)?;

    // The API server stores CRDs as v1beta1, where the field is named `webhookClientConfig`.
    let conversion = &spec["conversion"];
    let client = conversion.get("webhookClientConfig");
    let service = service_name(client.unwrap_or(&conversion["webhook"]["clientConfig"]));
    let has_service = |(namespace, name): (&str, &str)| {
        after
            .get(
                &after
                    .input
                    .registry
                    .key(SERVICES, &format!("{namespace}/{name}")),
            )
            .is_some()
    };
    require(
        version["storage"] == true || service.is_none_or(has_service),
        NO_WEBHOOK,
    )
}

/// Returns the namespace and the name of the Service in a webhook's client configuration.
fn service_name(client: &Value) -> Option<(&str, &str)> {
    client["service"]["namespace"]
        .as_str()
        .zip(client["service"]["name"].as_str())
}

fn check_stored_versions(crd: &Object, live: Option<&Object>) -> Check {
    let Some(live) = live.filter(|_| crd.name.resource == CRDS) else {
        return Ok(());
    };
    let mut versions = items(&live.json()["status"]["storedVersions"]);
    require(
        versions.all(|name| find_version(crd.json(), name).is_some()),
        VERSION_IN_USE,
    )?;

    let storage = items(&crd.json()["spec"]["versions"]).find(|version| version["storage"] == true);
    require(
        storage.is_none_or(|version| is_stored(crd.json(), version)),
        VERSION_NOT_STORED,
    )
}

/// Whether an object outlives the garbage collector: a chain of owners leads to an object without
/// owners, or forms a cycle, and no Namespace or CRD on the way is being deleted.
fn survives(after: &After, object: &Object, chain: &mut Vec<Bytes>) -> bool {
    if chain.contains(&object.pair.key) || chain.len() == CHAIN_LENGTH_MAX {
        return chain.len() < CHAIN_LENGTH_MAX;
    }

    chain.push(object.pair.key.clone());
    let mut owners = object
        .owners()
        .iter()
        .filter_map(|owner| after.owner(object, owner));
    let parents = after.input.registry.namespace_and_crd(&object.pair.key);
    let result = !object.is_terminating()
        && (object.owners().is_empty() || owners.any(|owner| survives(after, owner, chain)))
        && parents
            .filter_map(|key| after.get(&key))
            .all(|parent| survives(after, parent, chain));
    chain.pop();
    result
}

fn check_owners(after: &After, object: &Object) -> Check {
    if survives(after, object, &mut Vec::new()) {
        return Ok(());
    }

    let owners = object.owners();
    // A StatefulSet's PVC is named `<template>-<pod>`, and an ephemeral one `<pod>-<volume>`.
    let is_replica = |pod: &OwnerReference| object.name.name.ends_with(&format!("-{}", pod.name));
    Err(
        if owners.is_empty() || owners.iter().any(|owner| owner.kind != "Pod") {
            NO_OWNER
        } else if object.name.resource == CLAIMS && owners.iter().any(is_replica) {
            SCALED_DOWN
        } else {
            OWNED_BY_POD
        },
    )
}

fn check_binding(after: &After, claim: &Object) -> Check {
    let volume = after
        .input
        .registry
        .bound_volume_key(claim)
        .and_then(|key| after.get(&key));
    let Some(spec) = volume.map(|volume| &volume.json()["spec"]) else {
        return Ok(());
    };

    // A volume can be reserved for a claim by name, without a UID.
    let reference = spec.get("claimRef").unwrap_or(&spec["volumeSnapshotRef"]);
    let fields = [
        ("namespace", claim.name.namespace),
        ("name", Some(claim.name.name)),
        ("uid", claim.uid()),
    ];
    let agrees = |(field, actual): (&str, Option<&str>)| {
        reference[field]
            .as_str()
            .is_none_or(|text| text.is_empty() || Some(text) == actual)
    };
    require(fields.into_iter().all(agrees), VOLUME_TAKEN)
}

/// With `whenScaled: Delete`, the controller deletes the claims outside the range of replicas.
fn check_scale(after: &After, set: &Object) -> Check {
    if !volumes::deletes_claims(set, "whenScaled") {
        return Ok(());
    }

    let spec = &set.json()["spec"];
    let start = spec["ordinals"]["start"].as_u64().unwrap_or(0);
    let ordinals = start..start.saturating_add(spec["replicas"].as_u64().unwrap_or(1));
    let claims = volumes::claims_of(after, set);
    require(
        claims.iter().all(|(_, ordinal)| ordinals.contains(ordinal)),
        WOULD_SCALE_DOWN,
    )
}

/// A value counts as taken even if the plan frees it, because the undo may stop before that.
fn check_allocations(after: &After, object: &Object, live: Option<&Object>) -> Check {
    let (registry, past) = (after.input.registry, &after.input.past.state);
    let held = live.and_then(Object::allocations).unwrap_or_default();
    for value in object
        .allocations()
        .into_iter()
        .flatten()
        .filter(|value| !held.contains(value))
    {
        require(
            !after.unknown_holders.contains(object.name.resource),
            ENCRYPTED,
        )?;

        // Disks and devices can be shared on purpose.
        let was_shared = |key: &Bytes| {
            let other = past
                .get(key)
                .and_then(|pair| registry.object(pair)?.allocations());
            object.name.may_share_allocations() && other.is_some_and(|other| other.contains(&value))
        };
        let mut holders = after.holders.get(&value).into_iter().flatten();
        require(
            holders.all(|key| *key == object.pair.key || was_shared(key)),
            ALLOCATED,
        )?;
    }

    let ports = object.node_ports();
    let bitmap = node_port_bitmap(after).filter(|_| !ports.is_empty());
    require(
        bitmap.is_none_or(|pair| reserve_node_ports(&pair.value, &ports).is_some()),
        ENCRYPTED,
    )
}

/// Without its bitmap, the API server allocates no node port until it has rebuilt the bitmap.
fn node_port_bitmap<'a>(after: &After<'a>) -> Option<&'a KeyValue> {
    after.input.current.get(
        &after
            .input
            .registry
            .key(RANGE_ALLOCATIONS, "servicenodeports"),
    )
}

/// A webhook that fails closed and has no backend can block the creation of its own Pods.
fn check_webhooks(after: &After, object: &Object, live: Option<&Object>) -> Check {
    if !object.name.is_webhook() {
        return Ok(());
    }

    let is_active = |webhook: &Value| {
        live.is_some_and(|live| items(&live.json()["webhooks"]).any(|other| other == webhook))
    };
    let mut services = items(&object.json()["webhooks"])
        .filter(|webhook| webhook["failurePolicy"] != "Ignore" && !is_active(webhook))
        .filter_map(|webhook| service_name(&webhook["clientConfig"]));
    require(
        services.all(|(namespace, name)| has_backend(after, namespace, name)),
        NO_BACKEND,
    )
}

fn has_backend(after: &After, namespace: &str, name: &str) -> bool {
    let key = after
        .input
        .registry
        .key(SERVICES, &format!("{namespace}/{name}"));
    let is_ready = |slice: &&Object| {
        let slice = slice.json();
        slice["metadata"]["labels"]["kubernetes.io/service-name"] == name
            && items(&slice["endpoints"]).any(|endpoint| endpoint["conditions"]["ready"] != false)
    };
    after.get(&key).is_some_and(|service| {
        service.json()["spec"]["type"] == "ExternalName"
            || after
                .live
                .list("endpointslices", &format!("{namespace}/"))
                .iter()
                .any(is_ready)
    })
}

/// Checks that a volume that is deleted or replaced has no claim left.
fn check_unclaimed(after: &After, volume: &Object) -> Check {
    let claim = after
        .input
        .registry
        .volume(volume)
        .and_then(|volume| volume.claim);
    let exists = |(key, uid): (Bytes, String)| {
        after
            .get(&key)
            .is_some_and(|claim| claim.uid().is_none_or(|actual| actual == uid))
    };
    require(!claim.is_some_and(exists), STILL_CLAIMED)
}

/// Checks that the garbage collector deletes only Pods and the like along with a removed object.
fn check_dependents(after: &After, object: &Object) -> Check {
    let is_kept = |dependent: &Object| {
        let write = after.write(&dependent.pair.key);
        write.is_none_or(|write| !matches!(write.action, Action::Delete | Action::Replace))
    };
    let (mut owners, mut visited) = (Vec::from_iter(object.uid()), HashSet::new());
    while let Some(owner) = owners.pop() {
        for dependent in after.live.dependents(owner) {
            require(
                !is_kept(dependent) || dependent.name.is_controller_managed(),
                HAS_DEPENDENTS,
            )?;
            owners.extend(dependent.uid().filter(|uid| visited.insert(*uid)));
        }
    }

    // The dependents of an unreadable object name a UID that is unknown here.
    if !object.is_readable() {
        let names_it = |owner: &OwnerReference| {
            owner.name == object.name.name && object.matches_resource(&owner.kind)
        };
        let mut dependents = after
            .live
            .all()
            .filter(|other| other.owners().iter().any(names_it));
        require(!dependents.any(is_kept), HAS_DEPENDENTS)?;
    }

    // An unreadable object may depend on this one if it was written after this one was created.
    for other in after.live.unreadable() {
        if other.pair.mod_revision >= object.pair.create_revision
            && (object.name.namespace.is_none() || object.name.namespace == other.name.namespace)
            && is_kept(other)
            && !other.name.is_controller_managed()
        {
            require(
                !other.name.is_claim() && other.name.resource != NAMESPACES,
                ENCRYPTED,
            )?;
            let is_likely_owner = object.name.crd_name().is_some();
            require(
                !is_likely_owner || after.input.options.with_unchecked,
                MAY_HAVE_DEPENDENTS,
            )?;
        }
    }
    Ok(())
}

/// Returns the objects that remain in a Namespace, or of a CRD, that `write` deletes.
fn contents<'b, 'a>(after: &'b After<'a>, write: &Write) -> Vec<&'b Object<'a>> {
    let registry = after.input.registry;
    if !registry
        .parse_key(write.key())
        .is_some_and(|name| name.is_namespace_or_crd())
    {
        return Vec::new();
    }

    let is_inside = |object: &&Object| {
        registry
            .namespace_and_crd(&object.pair.key)
            .any(|key| key == *write.key())
    };
    after
        .live
        .all()
        .filter(is_inside)
        .filter_map(|object| after.get(&object.pair.key))
        .collect()
}

fn is_regenerated(object: &Object) -> bool {
    let name = object.name;
    name.exists_in_every_namespace()
        || name.is_transient() && name.resource != "pods"
        || name.is_controller_managed() && !object.owners().is_empty()
}

/// Returns the write that reserves the restored node ports, and the deletions of the objects that
/// controllers have created in a deleted namespace.
pub fn implied_writes(after: &After) -> Vec<Write> {
    let registry = after.input.registry;
    let mut writes = Vec::new();

    let restored = after.writes().filter_map(|write| after.get(write.key()));
    let ports: Vec<_> = restored.flat_map(Object::node_ports).collect();
    if let Some(bitmap) = node_port_bitmap(after).filter(|_| !ports.is_empty())
        && let Some(value) = reserve_node_ports(&bitmap.value, &ports)
        && value != bitmap.value
    {
        let target = KeyValue {
            value,
            ..bitmap.clone()
        };
        writes.push(Write::new(
            registry,
            Action::Change,
            Some(bitmap),
            Some(target),
        ));
    }

    for write in after
        .writes()
        .filter(|write| write.action == Action::Delete)
    {
        let pairs = contents(after, write).into_iter().map(|object| object.pair);
        let pairs = pairs.filter(|pair| {
            after.write(&pair.key).is_none() && pair.key != registry.leader_lease_key()
        });
        writes.extend(pairs.map(|pair| Write::new(registry, Action::Delete, Some(pair), None)));
    }
    writes
}

/// Returns the conditions that keep a Service from taking an IP that was allocated after the plan.
pub fn guards(after: &After, write: &Write) -> Vec<(Bytes, i64)> {
    let ips = after
        .get(write.key())
        .map(Object::cluster_ips)
        .unwrap_or_default();
    let guard = |ip: String| {
        let key = after.input.registry.key(IP_ADDRESSES, &ip);
        let revision = after
            .input
            .current
            .get(&key)
            .map_or(0, |pair| pair.mod_revision);
        (key, revision)
    };
    ips.into_iter().map(guard).collect()
}
