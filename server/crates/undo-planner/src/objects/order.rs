//! Sorts the writes so that the undo can stop after any of them, and the controllers can resume.

use std::collections::{BTreeSet, HashMap};

use bytes::Bytes;

use super::after::After;
use crate::kubernetes::{Object, RANGE_ALLOCATIONS};
use crate::model::{Action, Write};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    /// Every disk is protected, and every node port reserved, before anything else happens.
    VolumesAndPorts,
    NamespacesAndCrds,
    /// A controller that finds a workload without its claims or Secrets creates empty ones.
    Claims,
    Data,
    Others,
    Webhooks,
    Deletions,
    NamespaceAndCrdDeletions,
}

fn stage(after: &After, write: &Write) -> Stage {
    let Some(name) = after.input.registry.parse_key(write.key()) else {
        return Stage::Others;
    };
    match write.action {
        _ if name.is_volume() || name.resource == RANGE_ALLOCATIONS => Stage::VolumesAndPorts,
        Action::Delete if name.is_namespace_or_crd() => Stage::NamespaceAndCrdDeletions,
        Action::Delete => Stage::Deletions,
        _ if name.is_namespace_or_crd() => Stage::NamespacesAndCrds,
        _ if name.is_claim() => Stage::Claims,
        _ if name.is_data() || name.resource == "serviceaccounts" => Stage::Data,
        _ if name.is_webhook() => Stage::Webhooks,
        _ => Stage::Others,
    }
}

/// Returns the keys that must be written before this one: its Namespace, its CRD and its owners,
/// and theirs in turn. An owner that exists now is collected if its own owner is still missing.
fn prerequisites(after: &After, write: &Write) -> BTreeSet<Bytes> {
    let registry = after.input.registry;
    let object = after.get(write.key()).filter(|_| write.target.is_some());
    let Some(object) = object else {
        return BTreeSet::new();
    };
    let mut keys: Vec<_> = registry.namespace_and_crd(write.key()).collect();

    // Data does not wait for its owner. If the undo stops in between, the garbage collector deletes
    // only what was missing anyway, the disk is retained, and the next undo restores it all.
    let is_bound_claim = registry.bound_volume_key(object).is_some();
    let is_plain_data = object.name.is_data() && !object.may_have_finalizers();
    let precedes_owners =
        object.name.is_volume() || write.current.is_none() && (is_bound_claim || is_plain_data);
    if !precedes_owners && write.action != Action::Change {
        keys.extend(owner_keys(after, object));
    }

    let mut ancestors = BTreeSet::new();
    while let Some(key) = keys.pop() {
        if let Some(ancestor) = after.get(&key).filter(|_| ancestors.insert(key.clone())) {
            keys.extend(
                owner_keys(after, ancestor)
                    .into_iter()
                    .chain(registry.namespace_and_crd(&key)),
            );
        }
    }
    ancestors
}

/// Returns the dependents that must be removed before `write` removes their owner. If one of them
/// has changed since the plan, it would otherwise be left to the garbage collector.
fn removed_dependents(after: &After, write: &Write) -> Vec<Bytes> {
    let is_removal = matches!(write.action, Action::Delete | Action::Replace);
    let owner = after
        .live
        .get(write.key())
        .filter(|live| is_removal && !live.name.is_volume());
    let (mut owners, mut keys) = (Vec::from_iter(owner.and_then(Object::uid)), BTreeSet::new());
    while let Some(owner) = owners.pop() {
        for dependent in after.live.dependents(owner) {
            owners.extend(
                dependent
                    .uid()
                    .filter(|_| keys.insert(dependent.pair.key.clone())),
            );
        }
    }

    // A replaced dependent may need its replaced owner first.
    let comes_first = |other: &Write| [write.action, other.action].contains(&Action::Delete);
    keys.into_iter()
        .filter(|key| after.write(key).is_some_and(comes_first))
        .collect()
}

fn owner_keys(after: &After, object: &Object) -> Vec<Bytes> {
    let owners = object
        .owners()
        .iter()
        .filter_map(|owner| after.owner(object, owner));
    owners.map(|owner| owner.pair.key.clone()).collect()
}

pub fn sort(after: &After, mut writes: Vec<Write>) -> Vec<Write> {
    writes.sort_by_cached_key(|write| (stage(after, write), write.key().clone()));
    let mut stack: Vec<_> = writes
        .iter()
        .rev()
        .map(|write| (write.key().clone(), None))
        .collect();
    let mut unvisited: HashMap<_, _> = writes
        .into_iter()
        .map(|write| (write.key().clone(), write))
        .collect();

    // A depth-first search. An entry with a write is one whose prerequisites are done.
    let mut sorted = Vec::new();
    while let Some((key, ready)) = stack.pop() {
        if let Some(write) = ready {
            sorted.push(write);
        } else if let Some(mut write) = unvisited.remove(&key) {
            write.is_object = true;
            write.is_prerequisite =
                write.action != Action::Change || stage(after, &write) < Stage::Claims;

            let mut prerequisites = prerequisites(after, &write);
            prerequisites.extend(removed_dependents(after, &write));
            stack.push((key, Some(write)));
            stack.extend(prerequisites.into_iter().map(|key| (key, None)));
        }
    }
    sorted
}
