//! Compares the restore point with the current state, and decides which keys an undo writes, and in which order.
//!
//! The undo bypasses the API server, so the planner must validate instead. It first checks each key on its own. Then it
//! checks the state after the whole plan, and repeats that until no more writes are dropped. See `docs/undo.md`.

mod after;
mod encoding;
mod order;
pub mod reason;

use std::collections::{BTreeMap, HashMap};

use anyhow::bail;
use bytes::Bytes;
use metastore_proto::KeyValue;

use self::reason::*;
use crate::cluster::Cluster;
use crate::kubernetes::{CRDS, NAMESPACES, Object, RANGE_ALLOCATIONS, Registry, SERVICES};
use crate::past::PastState;
use crate::selection::{State, Subject};
use crate::text::printable;

/// The flags that control what a plan includes.
#[derive(Clone, Default, clap::Args)]
pub struct Options {
    /// Also revert changed keys to the chosen restore point. Nothing is deleted. Without this flag, the undo only
    /// restores missing keys and reverts the edits of an incident
    #[arg(long)]
    pub overwrite: bool,
    /// Like --overwrite, and also delete newer keys, so that the selection matches the restore point exactly
    #[arg(long)]
    pub exact: bool,
    /// Allow deleting these Kubernetes objects, with --exact or when reverting an earlier undo. No finalizer runs
    #[arg(long, value_delimiter = ',', value_name = "CLASSES")]
    pub allow_delete: Vec<Protection>,
    /// Only these Kubernetes resources, for example configmaps,secrets
    #[arg(long, value_delimiter = ',', value_name = "RESOURCES")]
    pub only: Vec<String>,
    /// Only the Kubernetes objects with these labels: app=front, app!=front, app or !app
    #[arg(long, short = 'l', value_delimiter = ',', value_name = "LABELS", value_parser = parse_selector)]
    pub selector: Vec<String>,
    /// Also restore these Kubernetes resources: pods, events, leases, endpoints, endpointslices
    #[arg(long, value_delimiter = ',', value_name = "RESOURCES")]
    pub with: Vec<String>,
    /// Exclude these Kubernetes resources, for example jobs
    #[arg(long, value_delimiter = ',', value_name = "RESOURCES")]
    pub without: Vec<String>,
    /// Also write and delete keys with leases. A restored lock blocks other clients until its lease expires
    #[arg(long)]
    pub with_leases: bool,
    /// Also write objects that cannot be checked, usually because they are encrypted. Encrypted PVs are never written
    #[arg(long)]
    pub with_unchecked: bool,
    /// Write values even without evidence that the API server still accepts their encryption key (or plaintext). One
    /// value that the API server cannot read makes every list of that resource fail
    #[arg(long)]
    pub trust_encryption_keys: bool,
}

fn parse_selector(text: &str) -> Result<String, &'static str> {
    let is_valid =
        !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || "-_./=!".contains(c));
    is_valid.then(|| text.to_owned()).ok_or("use app=front, app!=front, app or !app")
}

/// A class of objects whose deletion can destroy data or orphan resources.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Protection {
    Claims,
    Volumes,
    Namespaces,
    Crds,
    Nodes,
    /// Other objects with finalizers, and encrypted objects, which may have finalizers
    Finalizers,
}

impl Protection {
    fn for_object(object: &Object) -> Option<Self> {
        match object.name.resource {
            NAMESPACES => Some(Self::Namespaces),
            CRDS => Some(Self::Crds),
            "minions" => Some(Self::Nodes),
            _ if object.name.is_claim() => Some(Self::Claims),
            _ if object.name.is_volume() => Some(Self::Volumes),
            _ => object.may_have_finalizers().then_some(Self::Finalizers),
        }
    }

    fn reason(self) -> Reason {
        omit(match self {
            Self::Claims => "deletion requires --allow-delete=claims",
            Self::Volumes => "deletion requires --allow-delete=volumes",
            Self::Namespaces => "deletion requires --allow-delete=namespaces",
            Self::Crds => "deletion requires --allow-delete=crds",
            Self::Nodes => "deletion requires --allow-delete=nodes",
            Self::Finalizers => {
                "may have finalizers, so deletion requires --allow-delete=finalizers"
            }
        })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Creates a missing key, or restores an object that is being deleted.
    Create,
    Change,
    /// Deletes a newer object, and puts the old one with the same name in its place.
    Replace,
    Delete,
}

/// A key's display form in the plan.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Item {
    /// The Kubernetes kind; empty for other keys.
    pub kind: String,
    pub name: String,
    /// Whether the object has a [`Protection`]. Such items are shown even when a list is truncated.
    pub is_protected: bool,
}

impl std::fmt::Display for Item {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            formatter,
            "{}{}{}",
            self.kind,
            if self.kind.is_empty() { "" } else { " " },
            self.name
        )
    }
}

/// A planned write to one key.
#[derive(Clone, Debug)]
pub struct Write {
    pub key: Bytes,
    pub item: Item,
    pub action: Action,
    /// The key's state when the plan was made.
    pub current: Option<KeyValue>,
    /// The new state. `None` deletes the key.
    pub target: Option<KeyValue>,
    /// Writes are sent in waves. A pause after a wave lets Kubernetes' garbage collector observe that wave's objects.
    pub wave: usize,
    /// The key of the root owner. Writes with the same root owner share one transaction if they fit.
    pub root_owner: Bytes,
    /// Whether this write must share a transaction with the previous one, as a PV does with its PVC.
    pub is_atomic_with_previous: bool,
    /// Other keys that must still have these mod revisions, such as the PVC that a PV is bound to.
    pub guards: Vec<(Bytes, i64)>,
    /// The owners, Namespace and CRD, if the plan writes them. This write fails if writing a prerequisite fails.
    pub prerequisites: Vec<Bytes>,
    /// The key and UID of a PVC's owner, if the plan creates that owner. Without the owner, the garbage collector would
    /// delete the PVC, which can destroy its data.
    pub owner: Option<(Bytes, Option<String>)>,
    /// Whether the object has an owner or is unreadable, so that the garbage collector may delete it.
    pub may_have_owner: bool,
}

impl Write {
    /// Returns the key's mod revision when the plan was made, or 0 if the key was missing.
    pub fn current_revision(&self) -> i64 {
        self.current.as_ref().map_or(0, |pair| pair.mod_revision)
    }

    /// Returns the keys and the mod revisions that the write is conditional on.
    pub fn conditions(&self) -> impl Iterator<Item = (Bytes, i64)> {
        self.guards.iter().cloned().chain([(self.key.clone(), self.current_revision())])
    }

    /// Returns the write that turns `current` into `target`. At least one of them must exist.
    pub fn new(
        past: &PastState,
        action: Action,
        current: Option<&KeyValue>,
        target: Option<&KeyValue>,
    ) -> Self {
        let subject = target.or(current).cloned().unwrap_or_default();
        let object = target.and_then(|pair| past.selection.registry.object(pair));
        let mut item = item(past, &subject);
        item.is_protected |= current.is_some_and(|current| self::item(past, current).is_protected);
        Self {
            item,
            action,
            current: current.cloned(),
            target: target.cloned(),
            wave: 0,
            root_owner: subject.key.clone(),
            key: subject.key,
            is_atomic_with_previous: false,
            guards: Vec::new(),
            prerequisites: Vec::new(),
            owner: None,
            may_have_owner: object
                .is_some_and(|object| !object.is_readable() || !object.owners().is_empty()),
        }
    }
}

fn item(past: &PastState, pair: &KeyValue) -> Item {
    let selection = &past.selection;
    let Some(object) = selection.registry.object(pair) else {
        return Item { kind: String::new(), name: printable(&pair.key), is_protected: false };
    };
    let is_implied =
        |namespace: &&str| selection.root() == Some(&selection.registry.key(NAMESPACES, namespace));
    let name = match object.name.namespace.filter(|namespace| !is_implied(namespace)) {
        Some(namespace) => format!("{namespace}/{}", object.name.name),
        None => object.name.name.to_owned(),
    };
    let is_protected = Protection::for_object(&object).is_some() && !object.name.is_transient();
    Item { kind: object.kind, name: printable(name.as_bytes()), is_protected }
}

/// The writes that an undo will perform, and the keys that it skips.
#[derive(Default)]
pub struct Plan {
    /// In the order in which they are written.
    pub writes: Vec<Write>,
    /// The keys that differ from the restore point but are not written, grouped by the reason.
    pub skipped: BTreeMap<Reason, Vec<Item>>,
    pub warnings: Vec<String>,
}

type Writes = BTreeMap<Bytes, Write>;

struct Planner<'a> {
    cluster: &'a Cluster,
    registry: &'a Registry,
    options: &'a Options,
    past: &'a PastState,
    current: &'a State,
    /// The fields from here on are caches of reads from the cluster.
    unselected_keys: HashMap<Bytes, Option<KeyValue>>,
    resources: HashMap<String, State>,
    /// All Kubernetes keys by object name.
    by_name: Option<HashMap<String, Vec<Bytes>>>,
    ownership_index: Option<after::OwnershipIndex>,
    encoding_cache: encoding::EncodingCache,
    is_lease_alive: HashMap<i64, bool>,
}

/// Computes the plan that restores `past`.
pub async fn plan(
    cluster: &Cluster,
    options: &Options,
    past: &PastState,
    current: &State,
) -> anyhow::Result<Plan> {
    let (unselected_keys, resources, by_name, ownership_index, encoding_cache) = Default::default();
    let (registry, is_lease_alive) = (&past.selection.registry, HashMap::from([(0, true)]));
    let mut planner = Planner {
        cluster,
        registry,
        options,
        past,
        current,
        unselected_keys,
        resources,
        by_name,
        ownership_index,
        encoding_cache,
        is_lease_alive,
    };
    past.state.values().chain(current.values()).try_for_each(|pair| registry.check_prefix(pair))?;
    planner.check_root()?;
    let (mut plan, mut writes) = (Plan::default(), Writes::new());
    let may_delete = options.exact || past.is_revert();
    let newer_pairs =
        current.values().filter(|pair| may_delete && !past.state.contains_key(&pair.key));
    for pair in past.state.values().chain(newer_pairs) {
        let (target, live) = (past.state.get(&pair.key), current.get(&pair.key));
        match planner.action(target, live).await? {
            None => {}
            Some(Ok(action)) => {
                drop(writes.insert(pair.key.clone(), Write::new(past, action, live, target)))
            }
            Some(Err(reason)) => plan.skipped.entry(reason).or_default().push(item(past, pair)),
        }
    }
    // Skipping one object can make other writes unsafe: an owner's dependents, a PVC's PV, or a Namespace's objects.
    loop {
        let mut rejected = planner.unsafe_writes(&writes).await?;
        if rejected.is_empty() {
            rejected = planner.assign_waves(&mut writes).await?;
        }
        if rejected.is_empty() {
            break;
        }
        for (key, reason) in rejected {
            plan.skipped
                .entry(reason)
                .or_default()
                .extend(writes.remove(&key).map(|write| write.item));
        }
    }
    planner.delete_contents_of_deleted_namespaces(&mut writes).await?;
    plan.warnings = planner.warnings(&writes).await?;
    plan.writes = planner.sort_writes(writes).await?;
    for word in options.with.iter().chain(&options.without).chain(&options.only) {
        let mut objects =
            past.state.values().chain(current.values()).filter_map(|pair| registry.object(pair));
        if !objects.any(|object| object.matches_resource(word)) {
            plan.warnings
                .push(format!("no object belongs to the resource {word}; check its spelling"));
        }
    }
    Ok(plan)
}

impl Planner<'_> {
    async fn read_current(&mut self, key: &Bytes) -> anyhow::Result<Option<KeyValue>> {
        if self.past.selection.contains(key) {
            return Ok(self.current.get(key).cloned());
        }
        if !self.unselected_keys.contains_key(key) {
            self.unselected_keys.insert(key.clone(), self.cluster.get(key.clone(), 0).await?);
        }
        Ok(self.unselected_keys[key].clone())
    }

    /// Reads the state that a key will have after the plan.
    async fn read_after_plan(
        &mut self,
        key: &Bytes,
        writes: &Writes,
    ) -> anyhow::Result<Option<KeyValue>> {
        match writes.get(key) {
            Some(write) => Ok(write.target.clone()),
            None => self.read_current(key).await,
        }
    }

    fn check_root(&self) -> anyhow::Result<()> {
        let selection = &self.past.selection;
        let is_fully_selected =
            |root: &&Bytes| selection.roots.contains(*root) && !self.options.exact;
        let Some(root) = selection.root().filter(is_fully_selected) else { return Ok(()) };
        let what = &selection.text;
        let Some(past) = self.past.state.get(root).and_then(|pair| self.registry.object(pair))
        else {
            bail!(
                "{what} did not exist at the restore point; choose another restore point with `incidents`, or check --kubernetes-prefix"
            );
        };
        if past.deletion_ms().is_some() {
            bail!("{what} was being deleted at the restore point; choose an earlier one");
        }
        let current = self.current.get(root).and_then(|pair| self.registry.object(pair));
        if current
            .is_some_and(|current| current.deletion_ms().is_some() && current.uid() != past.uid())
        {
            bail!("a newer {what} is being deleted; wait until it is gone");
        }
        Ok(())
    }

    /// Whether an object passes `--only`, `--without` and `--selector`. A PV is selected together with its PVC.
    fn is_selected(&self, object: &Object) -> bool {
        let Options { only, without, selector, .. } = self.options;
        let is_named = |list: &[String]| list.iter().any(|word| object.matches_resource(word));
        let claim =
            self.registry.volume(object).and_then(|volume| self.past.state.get(&volume.claim?.0));
        let has_labels = || {
            let labels = &object.json()["metadata"]["labels"];
            selector.iter().all(|rule| match (rule.split_once("!="), rule.split_once('=')) {
                (Some((name, value)), _) => labels[name] != value,
                (_, Some((name, value))) => labels[name] == value.trim_start_matches('='),
                _ => labels[rule.trim_start_matches('!')].is_null() == rule.starts_with('!'),
            })
        };
        !is_named(without)
            && match claim.and_then(|claim| self.registry.object(claim)) {
                Some(claim) if !is_named(only) => self.is_selected(&claim),
                _ => (only.is_empty() || is_named(only)) && (selector.is_empty() || has_labels()),
            }
    }

    /// Returns why an object is excluded from the plan, whether or not it has changed.
    fn exclusion_reason(&self, object: &Object, state: &State) -> Option<Reason> {
        let name = object.name;
        if !self.is_selected(object) {
            return Some(FILTERED_OUT);
        }
        if !self.options.selector.is_empty() && !object.is_readable() {
            return Some(FILTERED_OUT);
        }
        // No controller recreates Endpoints that were written by hand or by Patroni.
        let is_regenerated = match name.resource {
            "endpointslices" => !object.owners().is_empty(),
            "services/endpoints" => {
                let key =
                    self.registry.key(SERVICES, &format!("{}/{}", name.namespace?, name.name));
                let service = state.get(&key).and_then(|pair| self.registry.object(pair));
                service.is_some_and(|service| service.json()["spec"]["selector"].is_object())
                    || (name.namespace, name.name) == (Some("default"), "kubernetes")
            }
            _ => name.is_transient() || object.is_automanaged(),
        };
        let is_bare_pod =
            name.resource == "pods" && object.is_readable() && object.owners().is_empty();
        let selection = &self.past.selection;
        let is_requested = selection.is_single_key()
            || self.past.is_revert()
            || matches!(&selection.subject, Subject::Objects { resource, .. } if name.matches_resource(resource))
            || self
                .options
                .with
                .iter()
                .chain(&self.options.only)
                .any(|word| object.matches_resource(word));
        (is_regenerated && !is_requested).then_some(if is_bare_pod { BARE_POD } else { TRANSIENT })
    }

    /// Returns one key's action, or `Err` with the reason for skipping it. `None` if there is nothing to do or report.
    async fn action(
        &mut self,
        target: Option<&KeyValue>,
        live: Option<&KeyValue>,
    ) -> anyhow::Result<Option<Result<Action, Reason>>> {
        let Self { registry, options, past, .. } = *self;
        let Some(subject) = target.or(live) else { return Ok(None) };
        if target.map(|pair| (&pair.value, pair.lease))
            == live.map(|pair| (&pair.value, pair.lease))
        {
            return Ok(None);
        }
        let [restored, existing] = [target, live].map(|pair| registry.object(pair?));
        let is_terminating = |object: &Option<Object>| {
            object.as_ref().is_some_and(|object| object.deletion_ms().is_some())
        };
        let uids =
            restored.as_ref().and_then(Object::uid).zip(existing.as_ref().and_then(Object::uid));
        let action = match (target, live) {
            (None, _) => Action::Delete,
            (_, None) => Action::Create,
            _ if uids.is_some_and(|(restored, existing)| restored != existing) => Action::Replace,
            _ if is_terminating(&existing) && !is_terminating(&restored) => Action::Create,
            _ => Action::Change,
        };
        let reject = |reason| Ok(Some(Err(reason)));
        let object = restored.as_ref().or(existing.as_ref());
        let is_filtered = !options.only.is_empty() || !options.selector.is_empty();
        let state = if target.is_some() { &past.state } else { self.current };
        if let Some(reason) = object.map_or(is_filtered.then_some(FILTERED_OUT), |object| {
            self.exclusion_reason(object, state)
        }) {
            let labels_unknown =
                object.is_some_and(|object| !object.is_readable()) && !options.selector.is_empty();
            return Ok((action == Action::Create).then_some(Err(if labels_unknown {
                NO_LABELS
            } else {
                reason
            })));
        }
        // Restoring an old allocation bitmap would free cluster IPs or node ports that are in use. The API server
        // repairs the current bitmaps itself.
        if live.is_some() && object.is_some_and(|object| object.name.resource == RANGE_ALLOCATIONS)
        {
            return Ok(None);
        }
        if is_terminating(&restored) {
            return Ok((!is_terminating(&existing)).then_some(Err(
                if live.is_some() && past.is_revert() { WOULD_TERMINATE } else { WAS_TERMINATING },
            )));
        }
        // Releasing a volume changes only its status, which the comparisons below ignore.
        let [restored_volume, existing_volume] =
            [&restored, &existing].map(|object| registry.volume(object.as_ref()?));
        if action == Action::Change
            && restored_volume.is_some_and(|volume| volume.claim.is_some() && !volume.is_released)
            && existing_volume.is_some_and(|volume| volume.deletes_data && volume.is_released)
        {
            return reject(RECLAIMED);
        }

        let overwrites = options.overwrite || options.exact;
        let is_same_content = matches!((&restored, &existing), (Some(restored), Some(existing)) if uids.is_some() && restored.user_fields() == existing.user_fields());
        let is_storage =
            object.is_some_and(|object| object.name.is_claim() || object.name.is_volume());
        let is_in_every_namespace =
            object.is_some_and(|object| object.name.exists_in_every_namespace());
        let edit_fingerprint = past.edit_fingerprints.get(&subject.key);
        match action {
            Action::Change
                if is_same_content && (is_storage || !options.exact && !past.is_revert()) =>
            {
                return Ok(None);
            }
            Action::Replace
                if is_same_content
                    // A recreated PVC is not equivalent, because the PV stays bound to the old PVC's UID.
                    && !is_storage
                    && !is_terminating(&existing)
                    && (is_in_every_namespace || !options.exact && !past.is_revert()) =>
            {
                return reject(RECREATED);
            }
            _ if !overwrites
                && edit_fingerprint.is_some_and(|edit_fingerprint| {
                    *edit_fingerprint != live.map(|pair| registry.fingerprint(pair))
                }) =>
            {
                return reject(CHANGED_AGAIN);
            }
            Action::Replace if existing.as_ref().is_some_and(Object::is_placeholder) => {}
            Action::Replace if !options.exact && !past.is_revert() => return reject(REPLACED),
            Action::Change if !overwrites && edit_fingerprint.is_none() => {
                let is_new =
                    uids.is_none() && live.is_some_and(|pair| pair.create_revision > past.revision);
                return reject(if is_new { REWRITTEN } else { DIFFERS });
            }
            _ => {}
        }
        if let Some(existing) =
            existing.as_ref().filter(|_| matches!(action, Action::Delete | Action::Replace))
        {
            let is_exempt = past.is_revert() && existing.name.is_transient();
            match Protection::for_object(existing) {
                Some(class) if !options.allow_delete.contains(&class) && !is_exempt => {
                    return reject(class.reason());
                }
                _ => {}
            }
        }

        let lease = target.map_or(0, |pair| pair.lease);
        if !self.is_lease_alive.contains_key(&lease) {
            self.is_lease_alive.insert(lease, self.cluster.lease_ttl(lease).await?.is_some());
        }
        if !self.is_lease_alive[&lease] {
            return reject(LEASE_EXPIRED);
        }
        let is_leased = lease != 0 || live.is_some_and(|pair| pair.lease != 0);
        if is_leased && object.is_none() && !options.with_leases && !past.is_revert() {
            return reject(LEASED);
        }
        if let Some(pair) = target
            && let Some(reason) = self.check_encoding(pair, restored.as_ref()).await?
        {
            return reject(reason);
        }
        Ok(Some(Ok(action)))
    }

    async fn warnings(&mut self, writes: &Writes) -> anyhow::Result<Vec<String>> {
        let registry = self.registry;
        let mut warnings = Vec::new();
        let mut has_jobs = false;
        for write in writes.values().filter(|write| write.action == Action::Create) {
            let Some(object) = write.target.as_ref().and_then(|pair| registry.object(pair)) else {
                continue;
            };
            has_jobs |= object.name.resource == "jobs";
            let mut warn = |text: &str| warnings.push(format!("{}: {text}", write.item));
            if registry.volume(&object).is_some_and(|volume| volume.deletes_data)
                && !self.past.has_volume_history
            {
                warn(
                    "the history since the restore point is incomplete. If a controller has deleted this volume, its data is gone",
                );
            }
            let original = self.past.state.get(&write.key).and_then(|pair| registry.object(pair));
            if original.is_some_and(|original| original.owners() != object.owners()) {
                warn(
                    "it is restored without its owner reference, which the StatefulSet controller adds again",
                );
            }
            let Some(key) = registry.bound_volume_key(&object) else { continue };
            let pair = self.read_after_plan(&key, writes).await?;
            match pair.as_ref().and_then(|pair| registry.object(pair)) {
                None => warn("its volume is not restored, so the claim has no data"),
                Some(volume)
                    if volume.deletion_ms().is_some()
                        || registry
                            .volume(&volume)
                            .is_some_and(|volume| volume.deletes_data && volume.is_released) =>
                {
                    warn("a controller is deleting its volume, so the data may be gone");
                }
                Some(_) => {}
            }
        }
        warnings
            .extend(has_jobs.then(|| {
                "unfinished Jobs will run again; --without=jobs excludes them".to_owned()
            }));
        Ok(warnings)
    }
}
