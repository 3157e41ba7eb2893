//! Ensures that no disk is deleted as a result of an undo: every volume that the undo restores, or
//! whose claim is in a namespace that it writes to, gets the policy `Retain` first.

use std::collections::{BTreeMap, BTreeSet};

use metastore_proto::KeyValue;
use serde_json::json;

use super::after::After;
use crate::kubernetes::{CLAIMS, Fate, NAMESPACES, Object, Registry, SNAPSHOT_CLAIMS, VOLUMES};
use crate::model::{Action, Input, Write};
use crate::reason::*;

/// Fails if the data of an old volume may be gone.
pub fn check_data(input: &Input, old: &Object, live: Option<&Object>) -> Result<(), Reason> {
    let Some(volume) = input.registry.volume(old) else {
        return Ok(());
    };
    let live = live.filter(|live| live.uid() == old.uid());
    let live_volume = live.and_then(|live| input.registry.volume(live));
    if live_volume.as_ref().unwrap_or(&volume).is_being_reclaimed() {
        return Err(RECLAIMED);
    }

    match input.volume_history.fate(old.uid().unwrap_or_default()) {
        Fate::Reclaimed => Err(RECLAIMED),
        Fate::Kept => Ok(()),
        Fate::Unknown if live.is_some() || input.past.is_revert => Ok(()),
        Fate::Unknown | Fate::Doubtful if input.options.with_unchecked => Ok(()),
        Fate::Vanished if input.options.with_unchecked => Err(UNCONFIRMED),
        Fate::Unknown | Fate::Doubtful | Fate::Vanished => Err(MAYBE_RECLAIMED),
    }
}

/// If a write's target is a volume, gives it the policy `Retain`.
pub fn retain(registry: &Registry, write: &mut Write) -> Result<(), Reason> {
    let Some(target) = &mut write.target else {
        return Ok(());
    };
    let Some(object) = registry
        .object(target)
        .filter(|object| object.name.is_volume())
    else {
        return Ok(());
    };

    let volume = registry.volume(&object).ok_or(ENCRYPTED)?;
    if volume.deletes_data() {
        let value = object.with_retain_policy().ok_or(ENCRYPTED)?;
        (target.value, write.replaced_policy) = (value, Some(volume.policy));
    }
    Ok(())
}

/// Whether `live` is the volume `old` with the policy `Retain`.
pub fn differs_only_in_retain(registry: &Registry, old: &Object, live: &Object) -> bool {
    old.with_retain_policy().is_some_and(|value| {
        let retained = KeyValue {
            value,
            ..old.pair.clone()
        };
        registry.fingerprint(&retained) == registry.fingerprint(live.pair)
    })
}

/// Returns the namespace in which a controller may react to `write` by deleting claims.
fn affected_namespace<'w>(after: &After, write: &'w Write) -> Option<&'w str> {
    let name = after
        .input
        .registry
        .parse_key(write.key())
        .filter(|name| !name.is_data())?;
    name.namespace
        .or((name.resource == NAMESPACES).then_some(name.name))
}

/// Returns the claims of a namespace, both before and after the plan.
fn claims_in<'b, 'a>(after: &'b After<'a>, namespace: &str) -> Vec<&'b Object<'a>> {
    let prefix = format!("{namespace}/");
    let list = |resource| {
        [
            after.live.list(resource, &prefix),
            after.list(resource, &prefix),
        ]
    };
    [CLAIMS, SNAPSHOT_CLAIMS]
        .into_iter()
        .flat_map(list)
        .flatten()
        .collect()
}

/// Fails if a volume that `write` affects may be one that cannot be given the policy `Retain`.
pub fn check_protection(after: &After, write: &Write) -> Result<(), Reason> {
    let namespace = affected_namespace(after, write).filter(|_| after.live.has_unreadable_volume);
    if namespace.is_none_or(|name| claims_in(after, name).is_empty()) {
        Ok(())
    } else {
        Err(ENCRYPTED)
    }
}

/// Returns the edit that gives a live volume the policy `Retain`, if it needs one.
fn retention(registry: &Registry, volume: &Object) -> Option<Write> {
    let target = Some(volume.pair.clone());
    let mut write = Write::new(registry, Action::Change, Some(volume.pair), target);
    write.is_object = true;
    retain(registry, &mut write).ok()?;
    write.replaced_policy.is_some().then_some(write)
}

/// Returns the writes that protect the live volumes of all affected namespaces.
pub fn implied_writes(after: &After) -> impl Iterator<Item = Write> + use<> {
    let registry = after.input.registry;
    let namespaces: BTreeSet<_> = after
        .writes()
        .filter_map(|write| affected_namespace(after, write))
        .collect();

    let mut writes = BTreeMap::new();
    for claim in namespaces
        .into_iter()
        .flat_map(|namespace| claims_in(after, namespace))
    {
        // Either side of a binding can be set first.
        let named = registry
            .bound_volume_key(claim)
            .and_then(|key| after.live.get(&key));
        for volume in after
            .live
            .volumes_of(&claim.pair.key)
            .into_iter()
            .chain(named)
        {
            let bound = registry.volume(volume).and_then(|volume| volume.claim);
            let is_bound = bound
                .zip(claim.uid())
                .is_none_or(|((_, bound), uid)| bound == uid);
            if is_bound && after.write(&volume.pair.key).is_none() {
                writes
                    .extend(retention(registry, volume).map(|write| (write.key().clone(), write)));
            }
        }
    }
    writes.into_values()
}

/// If `write` protects a live volume, returns an edit that does so beside running controllers.
pub fn urgent_write(after: &After, write: &Write) -> Option<Write> {
    let retention = retention(after.input.registry, after.live.get(write.key())?)?;
    match write.action {
        Action::Change => Some(write.clone()),
        Action::Create => Some(retention),
        Action::Replace | Action::Delete => None,
    }
}

/// Whether `set` is a StatefulSet that deletes its claims in this case of its retention policy.
pub fn deletes_claims(set: &Object, case: &str) -> bool {
    set.name.resource == "statefulsets"
        && set.json()["spec"]["persistentVolumeClaimRetentionPolicy"][case] == "Delete"
}

/// Returns the claims of a StatefulSet with their ordinals.
pub fn claims_of<'b, 'a>(after: &'b After<'a>, set: &Object) -> Vec<(&'b Object<'a>, u64)> {
    let mut claims = Vec::new();
    for template in set.json()["spec"]["volumeClaimTemplates"]
        .as_array()
        .into_iter()
        .flatten()
    {
        let template = template["metadata"]["name"].as_str().unwrap_or_default();
        let prefix = format!("{template}-{}-", set.name.name);
        let path = format!("{}/{prefix}", set.name.namespace.unwrap_or_default());
        for claim in after.list(CLAIMS, &path) {
            let ordinal = claim
                .name
                .name
                .strip_prefix(&prefix)
                .and_then(|rest| rest.parse().ok());
            claims.extend(ordinal.map(|ordinal: u64| (claim, ordinal)));
        }
    }
    claims
}

/// Returns the command that sets a volume's policy back. There is none for a volume without a
/// claim, because the command would delete its disk.
pub fn policy_command(after: &After, write: &Write) -> Option<String> {
    let registry = after.input.registry;
    let (policy, object) = (
        write.replaced_policy.as_ref()?,
        registry.object(write.target.as_ref()?)?,
    );
    let (key, uid) = registry.volume(&object)?.claim?;
    after
        .get(&key)
        .filter(|claim| claim.uid() == Some(&uid[..]) && !claim.is_terminating())?;

    // The command is pasted into a shell, so it contains only words that are safe there.
    let name = object.name.name;
    let is_word = |text: &str| {
        text.chars()
            .all(|c| c.is_ascii_alphanumeric() || "-.".contains(c))
    };
    (is_word(name) && is_word(policy)).then_some(())?;

    let path = format!("/spec/{}", object.name.policy_field()?);
    let mut patch = vec![json!({"op": "replace", "path": path, "value": policy})];
    if object.name.resource == VOLUMES {
        patch.insert(
            0,
            json!({"op": "test", "path": "/status/phase", "value": "Bound"}),
        );
    }
    Some(format!(
        "kubectl patch {} {name} --type=json -p '{}'",
        object.name.plural(),
        json!(patch)
    ))
}
