//! Compares the past with the present, and decides which keys an undo writes, and in which order.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use anyhow::bail;
use bytes::Bytes;
use metastore_proto::KeyValue;

use crate::cluster::Cluster;
use crate::kubernetes::{DEFINITIONS, NAMESPACES, Object, encryption_key};
use crate::selection::{Selection, State, prefixed};
use crate::text::printable;

/// Resources that workloads depend on, and for which no controller creates further objects.
const PASSIVE: [&str; 5] =
    ["configmaps", "secrets", "serviceaccounts", "persistentvolumeclaims", "services/specs"];

const REMADE: &str = "controllers recreate them";
const BARE_POD: &str = "no controller recreates them; --with=pods brings them back";
const LEFT_OUT: &str = "--without excludes them";
const LEASE_ENDED: &str = "their leases have ended";
const WAS_MARKED: &str = "they were being deleted at that moment";
const DIFFERS: &str = "they have changed since; --exact changes them back";
pub const REPLACED: &str = "other objects with the same names exist now";
const NO_OWNER: &str = "their owners are gone, so the garbage collector would delete them";
const NO_NAMESPACE: &str = "their namespaces are gone; undo namespace/NAME first";
const NO_DEFINITION: &str = "their definitions are gone; undo crd/NAME first";

/// Whether a resource only describes running workloads, so that old objects of it are outdated.
pub fn is_transient(resource: &str) -> bool {
    ["pods", "events", "leases", "endpointslices", "services/endpoints"].contains(&resource)
}

/// The choices of the user.
#[derive(Clone, Default, clap::Args)]
pub struct Choices {
    /// Also change and delete keys, so that all match the chosen moment. Without this flag, only missing keys come back
    #[arg(long)]
    pub exact: bool,
    /// Also bring back these resources of Kubernetes: pods, events, leases, endpoints, endpointslices
    #[arg(long, value_delimiter = ',', value_name = "RESOURCES")]
    pub with: Vec<String>,
    /// Leave out these resources of Kubernetes, for example jobs
    #[arg(long, value_delimiter = ',', value_name = "RESOURCES")]
    pub without: Vec<String>,
    /// Write encrypted values even if no value in the cluster uses their encryption key. If the API server lacks that key, it can
    /// no longer list the resource
    #[arg(long)]
    pub trust_encryption_keys: bool,
}

/// A kind of write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Creates a missing key, or restores an object that is being deleted.
    Create,
    Change,
    Delete,
}

/// A key as the plan shows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Item {
    /// The Kubernetes kind; empty for other keys.
    pub kind: String,
    pub name: String,
}

/// The write of one key.
#[derive(Clone, Debug)]
pub struct Write {
    pub key: Bytes,
    pub item: Item,
    pub action: Action,
    /// The key's mod revision when the plan was made. 0: the key is missing.
    pub present_revision: i64,
    /// `None`: the key is deleted.
    pub pair: Option<KeyValue>,
    /// Writes are grouped in waves. A pause between two waves lets the garbage collector process the earlier one.
    pub wave: usize,
    /// The key of the topmost owner. Writes with the same one form a family, which goes into one transaction if it fits.
    pub family: Bytes,
    /// Whether the object has an owner or is unreadable, so that the garbage collector may delete it.
    pub may_have_owner: bool,
}

impl Write {
    /// Returns the change or the deletion of one object, outside a plan.
    pub fn alone(object: &Object, present: &KeyValue, pair: Option<KeyValue>) -> Self {
        Self {
            key: present.key.clone(),
            item: Item { kind: object.kind.clone(), name: printable(object.name.name.as_bytes()) },
            action: if pair.is_some() { Action::Change } else { Action::Delete },
            present_revision: present.mod_revision,
            pair,
            wave: 0,
            family: present.key.clone(),
            may_have_owner: false,
        }
    }
}

/// The plan of an undo.
#[derive(Default)]
pub struct Plan {
    /// In the order in which they are written.
    pub writes: Vec<Write>,
    /// The keys that differ from the past but are not written, grouped by the reason.
    pub left: BTreeMap<&'static str, Vec<Item>>,
    pub warnings: Vec<String>,
}

impl Plan {
    /// Whether the plan lists the objects with this reason by name, instead of only counting them.
    pub fn names_objects(reason: &str) -> bool {
        ![REMADE, LEFT_OUT, DIFFERS].contains(&reason)
    }
}

/// Makes a plan.
pub struct Planner<'a> {
    cluster: &'a Cluster,
    selection: &'a Selection,
    choices: &'a Choices,
    past: &'a State,
    present: &'a State,
    /// Keys that were read outside the selection.
    outside: HashMap<Bytes, Option<KeyValue>>,
    /// All Kubernetes keys by object name. Filled by the first search for an owner.
    by_name: Option<HashMap<String, Vec<Bytes>>>,
    leases: HashMap<i64, bool>,
}

/// Returns the plan that brings the past back.
pub async fn plan(
    cluster: &Cluster,
    selection: &Selection,
    choices: &Choices,
    past: &State,
    present: &State,
) -> anyhow::Result<Plan> {
    let leases = HashMap::from([(0, true)]);
    let mut planner = Planner {
        cluster,
        selection,
        choices,
        past,
        present,
        outside: HashMap::new(),
        by_name: None,
        leases,
    };
    planner.check_root()?;
    let mut plan = Plan::default();
    let mut writes = BTreeMap::new();
    for (key, pair) in past {
        match planner.action(pair).await? {
            None => {}
            Some(Ok(action)) => drop(writes.insert(key.clone(), planner.write(pair, action))),
            Some(Err(reason)) => plan.left.entry(reason).or_default().push(planner.item(pair)),
        }
    }
    plan.writes = planner.in_order(writes, &mut plan.left).await?;
    planner.check_encryption(&plan.writes).await?;
    plan.warnings = planner.warnings(&plan.writes).await?;
    for named in choices.with.iter().chain(&choices.without) {
        if !past
            .values()
            .chain(present.values())
            .filter_map(|pair| planner.object(pair))
            .any(|object| object.is_called(named))
        {
            plan.warnings.push(format!("no object belongs to the resource {named}; use its full name, such as persistentvolumeclaims"));
        }
    }
    if choices.exact {
        // Without their namespace or definition, nothing would ever delete the objects.
        let deletes_root = selection.root.as_ref().is_some_and(|root| !past.contains_key(root));
        if deletes_root && !present.is_empty() {
            let what = &selection.text;
            anyhow::ensure!(
                choices.without.is_empty(),
                "{what} did not exist at that moment, so the undo deletes it, and --without would orphan its objects"
            );
            plan.warnings.push(format!("{what} did not exist at that moment. It is deleted with all its objects, and no finalizer runs"));
        }
        for pair in present.values().filter(|pair| !past.contains_key(&pair.key)) {
            if deletes_root
                || planner
                    .object(pair)
                    .is_none_or(|object| planner.excluded(&object, present).is_none())
            {
                plan.writes.push(planner.write(pair, Action::Delete));
            }
        }
    }
    Ok(plan)
}

impl<'a> Planner<'a> {
    fn object<'b>(&self, pair: &'b KeyValue) -> Option<Object<'b>> {
        self.selection.registry.object(&pair.key, &pair.value)
    }

    fn item(&self, pair: &KeyValue) -> Item {
        let Some(Object { kind, name, .. }) = self.object(pair) else {
            return Item { kind: String::new(), name: printable(&pair.key) };
        };
        let namespace = name.namespace.filter(|_| self.selection.namespace.is_none());
        let name = format!(
            "{}{}",
            namespace.map(|namespace| format!("{namespace}/")).unwrap_or_default(),
            name.name
        );
        Item { kind, name: printable(name.as_bytes()) }
    }

    fn write(&self, pair: &KeyValue, action: Action) -> Write {
        let has_owner = |object: Object| object.metadata.is_none() || !object.owners().is_empty();
        Write {
            key: pair.key.clone(),
            item: self.item(pair),
            action,
            present_revision: self.present.get(&pair.key).map_or(0, |present| present.mod_revision),
            pair: (action != Action::Delete).then(|| pair.clone()),
            wave: 0,
            family: pair.key.clone(),
            may_have_owner: self.object(pair).is_some_and(has_owner),
        }
    }

    /// Reads a key as it is now.
    async fn now(&mut self, key: &Bytes) -> anyhow::Result<Option<KeyValue>> {
        if self.selection.contains(key) {
            return Ok(self.present.get(key).cloned());
        }
        if !self.outside.contains_key(key) {
            self.outside.insert(key.clone(), self.cluster.get(key.clone(), 0).await?);
        }
        Ok(self.outside[key].clone())
    }

    /// Whether a Namespace or a definition is there after the undo.
    async fn will_exist(&mut self, key: &Bytes) -> anyhow::Result<bool> {
        let is_written = |pair: &&KeyValue| {
            self.object(pair).is_none_or(|object| self.excluded(&object, self.past).is_none())
        };
        let past = self.past.get(key).filter(is_written).cloned();
        let pairs = [self.now(key).await?, past];
        Ok(pairs.iter().flatten().any(|pair| !self.selection.registry.is_marked(pair)))
    }

    fn check_root(&self) -> anyhow::Result<()> {
        let Some(root) = self.selection.root.as_ref().filter(|_| !self.choices.exact) else {
            return Ok(());
        };
        let what = &self.selection.text;
        let Some(past) = self.past.get(root).and_then(|pair| self.object(pair)) else {
            bail!(
                "{what} did not exist at that moment; choose another one with `log`, or check --kubernetes-prefix"
            );
        };
        if past.marked_ms().is_some() {
            bail!("{what} was being deleted at that moment; choose an earlier one");
        }
        let present = self.present.get(root).and_then(|pair| self.object(pair));
        if present
            .is_some_and(|present| present.marked_ms().is_some() && present.uid() != past.uid())
        {
            bail!("a newer {what} is being deleted; wait until it has gone");
        }
        Ok(())
    }

    /// Returns why an object is not written at all, whatever its state.
    fn excluded(&self, object: &Object, state: &State) -> Option<&'static str> {
        let name = object.name;
        let is_named = |list: &[String]| list.iter().any(|named| object.is_called(named));
        if is_named(&self.choices.without) {
            return Some(LEFT_OUT);
        }
        // No controller recreates Endpoints that were written by hand or by Patroni.
        let is_remade = match name.resource {
            "endpointslices" => !object.owners().is_empty(),
            "services/endpoints" => {
                let key = self
                    .selection
                    .registry
                    .key("services/specs", &format!("{}/{}", name.namespace?, name.name));
                state
                    .get(&key)
                    .and_then(|pair| self.object(pair))
                    .is_some_and(|service| service.has_selector())
            }
            resource => is_transient(resource),
        };
        let is_bare_pod =
            name.resource == "pods" && object.metadata.is_some() && object.owners().is_empty();
        let is_wanted = self.selection.range.is_single() || is_named(&self.choices.with);
        (is_remade && !is_wanted).then_some(if is_bare_pod { BARE_POD } else { REMADE })
    }

    /// Returns the action for a key of the past, or as `Err` the reason why it is not written. `None`: nothing to do or report.
    async fn action(
        &mut self,
        pair: &KeyValue,
    ) -> anyhow::Result<Option<Result<Action, &'static str>>> {
        let present = self.present.get(&pair.key);
        if present.is_some_and(|present| present.value == pair.value && present.lease == pair.lease)
        {
            return Ok(None);
        }
        let (object, exact) = (self.object(pair), self.choices.exact);
        let mut action = if present.is_some() { Action::Change } else { Action::Create };
        if let Some(object) = &object {
            let present = present.and_then(|present| self.object(present));
            let is_same = present.as_ref().is_some_and(|present| present.uid() == object.uid());
            if is_same && present.as_ref().is_some_and(|present| present.marked_ms().is_some()) {
                action = Action::Create;
            }
            if let Some(reason) = self.excluded(object, self.past) {
                return Ok((action == Action::Create).then_some(Err(reason)));
            }
            if !exact && object.marked_ms().is_some() {
                return Ok(Some(Err(WAS_MARKED)));
            }
            if !exact && present.is_some() && !is_same {
                return Ok(Some(Err(REPLACED)));
            }
        }
        if action == Action::Change && !exact {
            return Ok(Some(Err(DIFFERS)));
        }
        if !self.leases.contains_key(&pair.lease) {
            self.leases.insert(pair.lease, self.cluster.lease_ttl(pair.lease).await?.is_some());
        }
        if !self.leases[&pair.lease] {
            return Ok(Some(Err(LEASE_ENDED)));
        }
        if let Some(Object { name, .. }) = object.filter(|_| action == Action::Create) {
            let registry = &self.selection.registry;
            let namespace =
                name.namespace.map(|namespace| (registry.key(NAMESPACES, namespace), NO_NAMESPACE));
            let definition = name
                .definition()
                .map(|definition| (registry.key(DEFINITIONS, &definition), NO_DEFINITION));
            for (key, reason) in namespace.into_iter().chain(definition) {
                if !self.will_exist(&key).await? {
                    return Ok(Some(Err(reason)));
                }
            }
        }
        Ok(Some(Ok(action)))
    }

    /// Whether this owner exists and is not being deleted. An encrypted object has no readable UID, so its name is enough.
    async fn has_owner(
        &mut self,
        owner: &crate::kubernetes::Owner,
        namespace: Option<&str>,
    ) -> anyhow::Result<bool> {
        let registry = &self.selection.registry;
        if self.by_name.is_none() {
            let mut by_name: HashMap<String, Vec<Bytes>> = HashMap::new();
            let note = |pair: KeyValue| {
                if let Some(name) = registry.name(&pair.key) {
                    by_name.entry(name.name.to_owned()).or_default().push(pair.key.clone());
                }
                true
            };
            self.cluster.scan(&prefixed(registry.0.as_bytes()), 0, true, note).await?;
            self.by_name = Some(by_name);
        }
        let keys = self.by_name.as_ref().and_then(|by_name| by_name.get(&owner.name)).cloned();
        for key in keys.unwrap_or_default() {
            if registry
                .name(&key)
                .is_some_and(|name| name.namespace.is_none() || name.namespace == namespace)
                && let Some(pair) = self.now(&key).await?
                && let Some(object) = self.object(&pair)
                && object.uid().is_none_or(|uid| uid == owner.uid && object.marked_ms().is_none())
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Puts owners before their dependents, and leaves out the objects whose owners do not come back.
    ///
    /// The garbage collector caches the UIDs of deleted owners. Take a chain: A owns B, and B owns C. If the collector receives C
    /// before B, it checks B, finds A in that cache, and deletes B. So C is written one wave after B. A and B share the first wave,
    /// because a Deployment without its ReplicaSet creates a new one at once.
    async fn in_order(
        &mut self,
        mut writes: BTreeMap<Bytes, Write>,
        left: &mut BTreeMap<&'static str, Vec<Item>>,
    ) -> anyhow::Result<Vec<Write>> {
        let past = self.past;
        let created = writes.values().filter(|write| write.action == Action::Create);
        let objects: BTreeMap<Bytes, Object> = created
            .filter_map(|write| Some((write.key.clone(), self.object(&past[&write.key])?)))
            .collect();
        let by_uid: HashMap<&str, &Bytes> =
            objects.iter().filter_map(|(key, object)| Some((object.uid()?, key))).collect();
        let encrypted = objects.iter().filter(|(_, object)| object.metadata.is_none());
        let encrypted: HashMap<_, _> = encrypted
            .map(|(key, object)| ((object.name.namespace, object.name.name), key))
            .collect();

        let readable: BTreeSet<_> =
            past.values().filter_map(|pair| Some(self.object(pair)?.uid()?.to_owned())).collect();

        // Each object to create, with those of its owners that are created, too.
        let mut waiting: BTreeMap<&Bytes, Vec<&Bytes>> = BTreeMap::new();
        // Objects that do not depend on a created owner: they have no owner, or one that exists.
        let mut held = BTreeSet::new();
        for (key, object) in &objects {
            let owners = waiting.entry(key).or_default();
            for owner in object.owners() {
                if let Some(key) = by_uid.get(owner.uid.as_str()) {
                    owners.push(key);
                } else if self.has_owner(owner, object.name.namespace).await? {
                    held.insert(key);
                } else if !readable.contains(&owner.uid) {
                    owners.extend(encrypted.get(&(object.name.namespace, owner.name.as_str())));
                }
            }
            if object.owners().is_empty() {
                held.insert(key);
            }
        }
        let mut generations: HashMap<Bytes, usize> = HashMap::new();
        loop {
            let is_ready =
                |owners: &Vec<&Bytes>| owners.iter().all(|owner| !waiting.contains_key(owner));
            let mut ready: Vec<_> = waiting
                .iter()
                .filter(|(_, owners)| is_ready(owners))
                .map(|(key, _)| *key)
                .collect();
            // Objects that own each other.
            if ready.is_empty() {
                held.extend(waiting.keys());
                ready.extend(waiting.keys());
            }
            if ready.is_empty() {
                break;
            }
            for key in ready {
                let owners = waiting.remove(key).unwrap_or_default();
                let deepest = owners
                    .into_iter()
                    .filter_map(|owner| {
                        Some((*generations.get(owner)?, writes[owner].family.clone()))
                    })
                    .max();
                if deepest.is_none() && !held.contains(key) {
                    left.entry(NO_OWNER)
                        .or_default()
                        .extend(writes.remove(key).map(|write| write.item));
                } else if let Some(write) = writes.get_mut(key) {
                    let (generation, family) = deepest
                        .map_or((0, key.clone()), |(generation, family)| (generation + 1, family));
                    (write.wave, write.family) = (generation.saturating_sub(1), family);
                    generations.insert(key.clone(), generation);
                }
            }
        }

        // If a wave needs several transactions, workloads come after their data. Encrypted objects come last: their owners are
        // unknown.
        let rank = |family: &Bytes| match objects.get(family).map(|object| (object.name, object)) {
            Some((name, _)) if [NAMESPACES, DEFINITIONS].contains(&name.resource) => 0,
            Some((name, _))
                if [("serviceaccounts", "default"), ("configmaps", "kube-root-ca.crt")]
                    .contains(&(name.resource, name.name)) =>
            {
                1
            }
            Some((_, object)) if object.metadata.is_none() => 4,
            Some((name, _)) if PASSIVE.contains(&name.resource) => 2,
            _ => 3,
        };
        let mut writes: Vec<_> = writes.into_values().collect();
        writes.sort_by_cached_key(|write| {
            (
                write.wave,
                rank(&write.family),
                write.family.clone(),
                generations.get(&write.key).copied(),
            )
        });
        Ok(writes)
    }

    /// Fails if a value to write has an encryption key that no current value of its resource uses: the API server may lack that
    /// key.
    async fn check_encryption(&self, writes: &[Write]) -> anyhow::Result<()> {
        let objects = writes.iter().filter_map(|write| self.object(write.pair.as_ref()?));
        let keys: BTreeSet<_> = objects
            .filter_map(|object| Some((object.name.resource, object.encryption_key()?)))
            .collect();
        for (resource, key) in keys.into_iter().filter(|_| !self.choices.trust_encryption_keys) {
            let mut is_used = false;
            let look = |pair: KeyValue| {
                is_used = encryption_key(&pair.value) == Some(key);
                !is_used
            };
            self.cluster
                .scan(&prefixed(&self.selection.registry.key(resource, "")), 0, false, look)
                .await?;
            if !is_used {
                bail!(
                    "some {resource} are encrypted with {}, and none in the cluster is. If the API server lacks that key, it could no \
                     longer list any {resource}. Check its --encryption-provider-config and give --trust-encryption-keys, or give \
                     --without={}",
                    printable(key).trim_end_matches(':'),
                    resource.rsplit('/').next().unwrap_or(resource)
                );
            }
        }
        Ok(())
    }

    async fn warnings(&mut self, writes: &[Write]) -> anyhow::Result<Vec<String>> {
        let mut warnings = Vec::new();
        let mut has_jobs = false;
        for write in writes.iter().filter(|write| write.action == Action::Create) {
            let Some(object) = write.pair.as_ref().and_then(|pair| self.object(pair)) else {
                continue;
            };
            has_jobs |= object.name.resource == "jobs";
            let Some(volume) = object.claimed_volume() else { continue };
            let key = self.selection.registry.key("persistentvolumes", volume);
            let pair = self.now(&key).await?;
            let problem = match pair.as_ref().and_then(|pair| self.object(pair)) {
                Some(volume)
                    if volume.marked_ms().is_none()
                        && (!volume.is_reclaimed() || write.present_revision > 0) =>
                {
                    continue;
                }
                Some(_) => "its volume is being deleted",
                None => "its volume was deleted, too",
            };
            warnings.push(format!(
                "{} {}: {problem}. The claim comes back, the data does not",
                write.item.kind, write.item.name
            ));
        }
        warnings.extend(has_jobs.then(|| {
            "Jobs that had not ended run again; --without=jobs leaves them out".to_owned()
        }));
        Ok(warnings)
    }
}
