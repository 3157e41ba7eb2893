//! The rules for Kubernetes objects.
//!
//! An undo bypasses the API server, so the planner keeps its invariants instead. It decides about
//! each object on its own, drops writes until the state after the plan is consistent (`checks`),
//! protects the disks (`volumes`), and sorts the writes (`order`).

mod after;
mod checks;
mod encoding;
mod live;
mod order;
mod volumes;

use std::collections::HashSet;

use metastore_proto::KeyValue;

use self::after::After;
use self::live::Live;
use crate::kubernetes::{
    CLAIMS, CRDS, NAMESPACES, NODES, Object, RANGE_ALLOCATIONS, SERVICES, SNAPSHOT_CLAIMS,
    SNAPSHOT_VOLUMES, VOLUMES, has_magic,
};
use crate::model::{Action, Decision, Input, Item, Options, Plan, Protection, Write};
use crate::reason::*;

/// A wrong write to these can delete data or break the cluster, so no flag writes them unread.
const ALWAYS_CHECKED: [&str; 12] = [
    NAMESPACES,
    CRDS,
    NODES,
    SERVICES,
    CLAIMS,
    VOLUMES,
    SNAPSHOT_CLAIMS,
    SNAPSHOT_VOLUMES,
    "statefulsets",
    "jobs",
    "mutatingwebhookconfigurations",
    "validatingwebhookconfigurations",
];

/// Fields that are set once, or only grow.
const IRREVERSIBLE_FIELDS: [(&str, &str); 13] = [
    (CLAIMS, "/spec/volumeName"),
    (CLAIMS, "/spec/resources"),
    (CLAIMS, "/spec/storageClassName"),
    (VOLUMES, "/spec/claimRef/uid"),
    (VOLUMES, "/spec/claimRef/name"),
    (VOLUMES, "/spec/capacity"),
    (SNAPSHOT_VOLUMES, "/spec/volumeSnapshotRef/uid"),
    (NODES, "/spec/podCIDR"),
    (NODES, "/spec/providerID"),
    ("pods", "/spec/nodeName"),
    ("pods", "/spec/ephemeralContainers"),
    ("secrets", "/immutable"),
    ("configmaps", "/immutable"),
];

/// Plans the writes of objects.
pub struct Objects<'a> {
    input: &'a Input<'a>,
    live: Live<'a>,
    /// The resources that have objects, now or at the restore point.
    resources: HashSet<&'a str>,
    /// The UIDs that owned more than runtime state at the restore point.
    past_owners: HashSet<String>,
}

impl<'a> Objects<'a> {
    pub fn new(input: &'a Input<'a>) -> Self {
        let live = Live::new(input);
        let mut resources: HashSet<_> = live.encodings.resources().collect();
        let mut past_owners = HashSet::new();
        for object in input
            .past
            .state
            .values()
            .filter_map(|pair| input.registry.object(pair))
        {
            resources.insert(object.name.resource);
            if !object.name.is_transient() {
                past_owners.extend(object.owners().iter().map(|owner| owner.uid.clone()));
            }
        }
        Self {
            input,
            live,
            resources,
            past_owners,
        }
    }

    /// Whether a key belongs to Kubernetes. Another application may use the same prefix.
    pub fn is_object(&self, pair: &KeyValue) -> bool {
        let name = self.input.registry.parse_key(&pair.key);
        name.is_some_and(|name| has_magic(&pair.value) || self.resources.contains(name.resource))
    }

    /// Decides about an object whose past and current values differ, without regard to other
    /// writes.
    pub fn decide(&self, target: Option<&KeyValue>, current: Option<&KeyValue>) -> Decision {
        let Input {
            registry,
            options,
            past,
            ..
        } = *self.input;
        let old = target
            .map(|pair| registry.object(pair).ok_or(UNDECODABLE))
            .transpose()?;
        let (old, live) = (
            old.as_ref(),
            current.and_then(|pair| self.live.get(&pair.key)),
        );
        let Some(object) = old.or(live) else {
            return Ok(None);
        };
        let action = action(old, live);

        if let Some(reason) = self.exclusion(object) {
            let is_requested = self.is_requested(action, object, live);
            let is_requested = is_requested.unwrap_or_else(|reason| reason.is_omission);
            return match (action, reason) {
                (Action::Create, _) => Err(reason),
                _ if reason == FILTERED_OUT || !is_requested => Ok(None),
                (Action::Delete, BARE_POD) => Err(TRANSIENT),
                _ => Err(reason),
            };
        }
        if old.is_some_and(Object::is_terminating) {
            return match live {
                Some(live) if live.is_terminating() => Ok(None),
                Some(_) if past.is_revert => Err(WOULD_TERMINATE),
                _ => Err(WAS_TERMINATING),
            };
        }
        if let Some(old) = old {
            volumes::check_data(self.input, old, live)?;
        }
        if !self.is_requested(action, object, live)? {
            return Ok(None);
        }

        if let Some(live) = live.filter(|_| matches!(action, Action::Delete | Action::Replace))
            && let Some(class) = Protection::for_object(live)
            && !options.allow_delete.contains(&class)
            && !(past.is_revert && live.name.is_transient())
        {
            return Err(class.reason());
        }
        self.input.check_lease(target)?;
        self.check_readable(action, object, live)?;

        let mut write = Write::new(registry, action, current, target.cloned());
        if let Some(old) = old {
            self.live.encodings.check(self.input, old)?;
            if let Some((live, target)) = live.zip(write.target.as_mut())
                && action != Action::Replace
            {
                if old.can_be_checked() && live.can_be_checked() {
                    let reverts = self.input.may_overwrite(&old.pair.key)?;
                    target.value = old.as_edit_of(live, reverts).ok_or(CANNOT_MERGE)?;
                } else if !options.with_unchecked {
                    return Err(OLD_OWNERS);
                }
            }
            let target = write.target.as_ref().and_then(|pair| registry.object(pair));
            self.check_target(action, &target.ok_or(UNDECODABLE)?, live)?;
            volumes::retain(registry, &mut write)?;
        }
        Ok(Some(write))
    }

    /// Returns why an object is excluded from the plan, whether or not it has changed.
    fn exclusion(&self, object: &Object) -> Option<Reason> {
        let Input {
            registry,
            options,
            past,
            current,
            ..
        } = *self.input;
        let name = object.name;
        if !self.passes_filters(object) {
            return Some(FILTERED_OUT);
        }
        if !options.selector.is_empty() && !object.is_readable() {
            return Some(NO_LABELS);
        }
        // The API server rebuilds its allocation bitmaps, and the undo holds the leader Lease.
        if name.resource == RANGE_ALLOCATIONS || object.pair.key == registry.leader_lease_key() {
            return Some(TRANSIENT);
        }

        // No controller recreates Endpoints that were written by hand or by Patroni.
        let is_regenerated = match name.resource {
            "endpointslices" => !object.owners().is_empty(),
            "services/endpoints" => {
                let key = registry.key(SERVICES, &format!("{}/{}", name.namespace?, name.name));
                let service = past.state.get(&key).or(current.get(&key));
                let service = service.and_then(|pair| registry.object(pair));
                service.is_some_and(|service| service.json()["spec"]["selector"].is_object())
                    || (name.namespace, name.name) == (Some("default"), "kubernetes")
            }
            _ => name.is_transient() || object.is_automanaged(),
        };
        let is_bare_pod =
            name.resource == "pods" && object.is_readable() && object.owners().is_empty();
        (is_regenerated && !self.is_named(object)).then_some(if is_bare_pod {
            BARE_POD
        } else {
            TRANSIENT
        })
    }

    /// Whether the user has asked for this object or its resource.
    fn is_named(&self, object: &Object) -> bool {
        let Options { with, only, .. } = self.input.options;
        self.input.past.is_revert
            || (self.input.is_named)(object.name)
            || with
                .iter()
                .chain(only)
                .any(|word| object.matches_resource(word))
    }

    /// Applies `--only`, `--without` and `--selector`. A volume is selected with its claim.
    fn passes_filters(&self, object: &Object) -> bool {
        let Input { registry, past, .. } = *self.input;
        let Options {
            only,
            without,
            selector,
            ..
        } = self.input.options;
        let is_in = |list: &[String]| list.iter().any(|word| object.matches_resource(word));
        let has_label = |rule: &String| {
            let labels = &object.json()["metadata"]["labels"];
            match (rule.split_once("!="), rule.split_once('=')) {
                (Some((name, value)), _) => labels[name] != value,
                (_, Some((name, value))) => labels[name] == value.trim_start_matches('='),
                _ => labels[rule.trim_start_matches('!')].is_null() == rule.starts_with('!'),
            }
        };

        let claim = registry
            .volume(object)
            .and_then(|volume| past.state.get(&volume.claim?.0));
        !is_in(without)
            && match claim.and_then(|claim| registry.object(claim)) {
                Some(claim) if !is_in(only) => self.passes_filters(&claim),
                _ => {
                    (only.is_empty() || is_in(only))
                        && (!object.is_readable() || selector.iter().all(has_label))
                }
            }
    }

    /// Whether there is anything to write. Fails if the user has not asked to overwrite `live`.
    fn is_requested(
        &self,
        action: Action,
        old: &Object,
        live: Option<&Object>,
    ) -> Result<bool, Reason> {
        let Input { options, past, .. } = *self.input;
        let may_overwrite = self.input.may_overwrite(&old.pair.key);
        let Some(live) = live.filter(|_| matches!(action, Action::Change | Action::Replace)) else {
            return may_overwrite.map(|_| true);
        };
        let is_readable = old.can_be_checked() && live.can_be_checked();
        let has_same_content = is_readable && old.user_fields() == live.user_fields();

        if action == Action::Change {
            return match may_overwrite {
                _ if has_same_content => Ok(false),
                _ if volumes::differs_only_in_retain(self.input.registry, old, live) => {
                    Err(KEEPS_RETAIN)
                }
                Ok(false) if !is_readable && self.has_terminating_parent(live) => {
                    Err(MAYBE_TERMINATING)
                }
                Ok(false) => Err(DIFFERS),
                other => other,
            };
        }

        // Bindings and owner references name the old UID, so a copy does not replace their object.
        let is_referenced = old.name.is_claim()
            || old.name.is_volume()
            || old.uid().is_some_and(|uid| self.past_owners.contains(uid));
        let replaces = options.exact || past.is_revert;
        if has_same_content
            && !is_referenced
            && !live.is_terminating()
            && (old.name.exists_in_every_namespace() || !replaces)
        {
            return Err(RECREATED);
        }
        match may_overwrite? {
            _ if replaces || live.is_placeholder() => Ok(true),
            _ if is_readable => Err(REPLACED),
            true => Ok(true),
            false => Err(REWRITTEN),
        }
    }

    fn has_terminating_parent(&self, object: &Object) -> bool {
        let parents = self.input.registry.namespace_and_crd(&object.pair.key);
        parents
            .filter_map(|key| self.live.get(&key))
            .any(Object::is_terminating)
    }

    /// Reports the objects that a cancelled deletion may take, and that the undo cannot restore.
    fn skip_newer_objects(&self, plan: &mut Plan) {
        let Input {
            registry,
            options,
            past,
            is_selected,
            ..
        } = *self.input;
        if !plan.cancels_deletion || options.exact || past.is_revert {
            return;
        }

        let is_newer = |key: &[u8]| is_selected(key) && !past.state.contains_key(key);
        for object in self.live.all().filter(|object| is_newer(&object.pair.key)) {
            if self.has_terminating_parent(object) && self.exclusion(object).is_none() {
                let items = plan.skipped.entry(NEWER_THAN_DELETION).or_default();
                items.push(Item::new(registry, object.pair));
            }
        }
    }

    /// Secrets and ConfigMaps are only data. Any other object must be readable to be checked.
    fn check_readable(
        &self,
        action: Action,
        object: &Object,
        live: Option<&Object>,
    ) -> Result<(), Reason> {
        if object.name.is_data()
            || object.can_be_checked() && live.is_none_or(Object::can_be_checked)
        {
            Ok(())
        } else if ALWAYS_CHECKED.contains(&object.name.resource) {
            Err(ENCRYPTED)
        } else if self.input.options.with_unchecked || action == Action::Delete {
            // Deleting an unreadable object has already needed --allow-delete.
            Ok(())
        } else {
            Err(UNCHECKED)
        }
    }

    /// Checks what the API server or a controller would make of the value to write.
    fn check_target(
        &self,
        action: Action,
        old: &Object,
        live: Option<&Object>,
    ) -> Result<(), Reason> {
        // Selecting a Job does not show that the user knows that it would run again.
        let Input { options, past, .. } = *self.input;
        let may_run = past.is_revert || options.with.iter().any(|word| old.matches_resource(word));
        if action != Action::Change && !may_run {
            if old.is_unfinished_job() {
                return Err(UNFINISHED_JOB);
            }
            let has_last_status =
                past.has_last_versions || action == Action::Create && live.is_some();
            let is_suspended = old.json()["spec"]["suspend"] == true;
            if old.name.resource == "cronjobs" && !has_last_status && !is_suspended {
                return Err(REPEATS_RUN);
            }
        }

        let Some(live) = live.filter(|live| old.can_be_checked() && live.uid() == old.uid()) else {
            return Ok(());
        };
        let has_changed = |(resource, path): &(&str, &str)| {
            *resource == old.name.resource && old.json().pointer(path) != live.json().pointer(path)
        };
        if IRREVERSIBLE_FIELDS.iter().any(has_changed) {
            Err(IRREVERSIBLE)
        } else {
            Ok(())
        }
    }

    /// Adds those of `writes` to the plan that are safe together, and the writes that they imply.
    pub fn complete(&self, writes: &[Write], plan: &mut Plan) {
        if writes.is_empty() {
            return;
        }
        let mut after = After::new(self.input, &self.live, writes);

        // Skipping one object can make other writes unsafe, such as those of its dependents.
        loop {
            let rejected: Vec<_> = after
                .writes()
                .filter_map(|write| Some((write, checks::check(&after, write).err()?)))
                .collect();
            if rejected.is_empty() {
                break;
            }
            for (write, reason) in rejected {
                after.remove(write);
                plan.skipped
                    .entry(reason)
                    .or_default()
                    .push(write.item.clone());
            }
        }

        let mut writes: Vec<_> = after.writes().cloned().collect();
        writes.extend(volumes::implied_writes(&after));
        writes.extend(checks::implied_writes(&after));
        for write in &mut writes {
            write.guards = checks::guards(&after, write);
            let command = volumes::policy_command(&after, write);
            plan.policy_commands
                .extend(command.map(|command| (write.key().clone(), command)));
        }

        after
            .writes()
            .for_each(|write| self.add_warnings(&after, write, plan));
        plan.cancels_deletion = after.writes().any(|write| {
            let live = self.live.get(write.key());
            write.action == Action::Create
                && live.is_some_and(|live| live.name.is_namespace_or_crd())
        });
        self.skip_newer_objects(plan);
        plan.writes.extend(order::sort(&after, writes));
        let urgent = plan
            .writes
            .iter()
            .filter_map(|write| volumes::urgent_write(&after, write));
        plan.urgent_writes = urgent.collect();
    }

    fn add_warnings(&self, after: &After, write: &Write, plan: &mut Plan) {
        let Some(object) = after.get(write.key()) else {
            return;
        };
        let is_new = write.action != Action::Change;
        let volume_key = self.input.registry.bound_volume_key(object);
        let lacks_volume =
            volume_key.is_some_and(|key| after.get(&key).is_none_or(Object::is_terminating));

        let warnings = [
            (
                is_new && lacks_volume,
                "the volume is not restored, so the claim has no data",
            ),
            (is_new && object.is_unfinished_job(), "will run again"),
            (
                is_new && object.name.resource == "cronjobs",
                "may start the latest run since the restore point, even if that has run before",
            ),
            (
                !is_new && !object.is_readable(),
                "encrypted, so the whole old value is written, with its finalizers and owners",
            ),
            (
                is_new && object.is_readable() && self.live.encodings.is_unused(object),
                "no current object shows that this resource is still stored unencrypted",
            ),
        ];
        for (_, text) in warnings.into_iter().filter(|(applies, _)| *applies) {
            plan.warnings
                .entry(text)
                .or_default()
                .push(write.item.clone());
        }

        // Only a key's first version is certain to have no `deletionTimestamp`.
        if is_new && !object.is_readable() && object.pair.version > 1 {
            let mut item = write.item.clone();
            item.name += &format!(" (--at={})", object.pair.mod_revision - 1);
            let text = "encrypted, and the last edit may have marked it for deletion; if it comes back terminating, restore it from that earlier revision";
            plan.warnings.entry(text).or_default().push(item);
        }
    }
}

fn action(old: Option<&Object>, live: Option<&Object>) -> Action {
    let Some(old) = old else {
        return Action::Delete;
    };
    let Some(live) = live else {
        return Action::Create;
    };
    let is_same_object = match old.uid().zip(live.uid()) {
        Some((old, live)) => old == live,
        None => old.pair.create_revision == live.pair.create_revision,
    };

    if !is_same_object {
        Action::Replace
    } else if live.is_terminating() && !old.is_terminating() {
        Action::Create
    } else {
        Action::Change
    }
}
