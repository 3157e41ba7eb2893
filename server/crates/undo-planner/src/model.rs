//! The input and the output of the planner.

use std::collections::{BTreeMap, HashMap, HashSet};

use bytes::Bytes;
use metastore_proto::KeyValue;

use crate::kubernetes::{CRDS, NAMESPACES, NODES, Object, ObjectKey, Registry, VolumeHistory};
use crate::reason::{CHANGED_AGAIN, LEASE_EXPIRED, Reason, omit};
use crate::text::printable;

/// Keys at one revision.
pub type State = BTreeMap<Bytes, KeyValue>;

/// The flags that control what a plan includes.
#[derive(Clone, Default, clap::Args)]
pub struct Options {
    /// Also revert changed keys to the chosen restore point. Nothing is deleted. Without this
    /// flag, the undo only restores missing keys and reverts the edits of an incident
    #[arg(long)]
    pub overwrite: bool,
    /// Like --overwrite, and also delete newer keys, so that the selection matches the restore
    /// point exactly
    #[arg(long)]
    pub exact: bool,
    /// Allow deleting these Kubernetes objects, with --exact or when reverting an earlier undo. No
    /// finalizer runs
    #[arg(long, value_delimiter = ',', value_name = "CLASSES")]
    pub allow_delete: Vec<Protection>,
    /// Only these Kubernetes resources, for example configmaps,secrets
    #[arg(long, value_delimiter = ',', value_name = "RESOURCES")]
    pub only: Vec<String>,
    /// Only the Kubernetes objects with these labels: app=front, app!=front, app or !app
    #[arg(long, short = 'l', value_delimiter = ',', value_name = "LABELS", value_parser = parse_selector)]
    pub selector: Vec<String>,
    /// Also restore these Kubernetes resources: pods, events, leases, endpoints, endpointslices,
    /// and unfinished jobs and outdated cronjobs, which may run again
    #[arg(long, value_delimiter = ',', value_name = "RESOURCES")]
    pub with: Vec<String>,
    /// Exclude these Kubernetes resources, for example cronjobs
    #[arg(long, value_delimiter = ',', value_name = "RESOURCES")]
    pub without: Vec<String>,
    /// Also write and delete keys with leases. A restored lock blocks other clients until its
    /// lease expires
    #[arg(long)]
    pub with_leases: bool,
    /// Also write objects whose safety the stored data does not prove, such as encrypted custom
    /// resources. The plan names them
    #[arg(long)]
    pub with_unchecked: bool,
    /// Write values even without evidence that the API server still accepts their encryption key
    /// (or plaintext). One value that the API server cannot read makes every list of that resource
    /// fail
    #[arg(long)]
    pub trust_encryption_keys: bool,
}

fn parse_selector(text: &str) -> Result<String, &'static str> {
    let is_valid = !text.is_empty()
        && text
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "-_./=!".contains(c));
    is_valid
        .then(|| text.to_owned())
        .ok_or("use app=front, app!=front, app or !app")
}

/// A class of objects whose deletion can destroy data or orphan resources.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Protection {
    /// PVCs and VolumeSnapshots
    Claims,
    /// PVs and VolumeSnapshotContents
    Volumes,
    /// Namespaces
    Namespaces,
    /// CustomResourceDefinitions
    Crds,
    /// Nodes
    Nodes,
    /// Other objects with finalizers, and encrypted objects, which may have finalizers
    Finalizers,
}

impl Protection {
    pub(crate) fn for_object(object: &Object) -> Option<Self> {
        match object.name.resource {
            NAMESPACES => Some(Self::Namespaces),
            CRDS => Some(Self::Crds),
            NODES => Some(Self::Nodes),
            _ if object.name.is_claim() => Some(Self::Claims),
            _ if object.name.is_volume() => Some(Self::Volumes),
            _ => object.may_have_finalizers().then_some(Self::Finalizers),
        }
    }

    pub(crate) fn reason(self) -> Reason {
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

/// The restore point.
#[derive(Default)]
pub struct Past {
    /// Its revision.
    pub revision: i64,
    /// The selected keys.
    pub state: State,
    /// The keys whose edits are reverted, each with its [`Registry::fingerprint`] after the edit.
    /// `None` if the key was deleted.
    pub edits: HashMap<Bytes, Option<u64>>,
    /// Whether the undo reverts an earlier undo.
    pub is_revert: bool,
    /// Whether each deleted key has the value that it had just before its deletion.
    pub has_last_versions: bool,
    /// Whether the values may come from another cluster.
    pub may_be_other_cluster: bool,
}

/// Everything that a plan depends on.
#[derive(Clone, Copy)]
pub struct Input<'a> {
    /// Where Kubernetes stores its objects.
    pub registry: &'a Registry,
    /// The user's flags.
    pub options: &'a Options,
    /// What the undo restores.
    pub past: &'a Past,
    /// The selected keys as they are now and, if any of them is a Kubernetes object, all other
    /// objects. Events, and the Pods of other namespaces, may be left out.
    pub current: &'a State,
    /// The leases of `past` that have not expired.
    pub live_leases: &'a HashSet<i64>,
    /// What has happened to volumes between `past` and `current`.
    pub volume_history: &'a VolumeHistory,
    /// Whether a key is selected.
    pub is_selected: &'a dyn Fn(&[u8]) -> bool,
    /// Whether the user has named this object or its resource.
    pub is_named: &'a dyn Fn(ObjectKey) -> bool,
    /// Whether the user has seen this write. Other writes are omitted, with all that depends on
    /// them.
    pub is_confirmed: &'a dyn Fn(&Write) -> bool,
}

/// One key's write, nothing to do, or the reason for skipping the key.
pub(crate) type Decision = Result<Option<Write>, Reason>;

impl Input<'_> {
    /// Whether the user has asked to overwrite this key, with a flag or by undoing its edit.
    pub(crate) fn may_overwrite(&self, key: &Bytes) -> Result<bool, Reason> {
        if self.options.overwrite || self.options.exact {
            return Ok(true);
        }

        let fingerprint = || {
            self.current
                .get(key)
                .map(|pair| self.registry.fingerprint(pair))
        };
        match self.past.edits.get(key) {
            Some(edit) if *edit != fingerprint() => Err(CHANGED_AGAIN),
            edit => Ok(edit.is_some()),
        }
    }

    pub(crate) fn check_lease(&self, target: Option<&KeyValue>) -> Result<(), Reason> {
        let lease = target.map_or(0, |pair| pair.lease);
        if lease == 0 || self.live_leases.contains(&lease) {
            Ok(())
        } else {
            Err(LEASE_EXPIRED)
        }
    }
}

/// What a write does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Creates a missing key, or restores an object that is being deleted.
    Create,
    /// Reverts an edit.
    Change,
    /// Puts the old object in the place of a newer one with the same name.
    Replace,
    /// Deletes a newer key.
    Delete,
}

/// A key as the plan shows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Item {
    /// The key.
    pub key: Bytes,
    /// The Kubernetes kind; empty for other keys.
    pub kind: String,
    /// The object's namespace and name, or the key.
    pub name: String,
    /// Whether the object has a [`Protection`]. Such items are shown even in a truncated list.
    pub is_protected: bool,
    /// Whether the object grants permissions or admits requests. Such items are always named.
    pub controls_access: bool,
}

impl Item {
    pub(crate) fn new(registry: &Registry, pair: &KeyValue) -> Self {
        let key = pair.key.clone();
        let Some(object) = registry.object(pair) else {
            let (kind, name) = (String::new(), printable(&key));
            return Self {
                key,
                kind,
                name,
                is_protected: false,
                controls_access: false,
            };
        };

        let name = match object.name.namespace {
            Some(namespace) => format!("{namespace}/{}", object.name.name),
            None => object.name.name.to_owned(),
        };
        Self {
            key,
            name: printable(name.as_bytes()),
            is_protected: Protection::for_object(&object).is_some() && !object.name.is_transient(),
            controls_access: object.name.controls_access(),
            kind: object.kind,
        }
    }
}

impl std::fmt::Display for Item {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let space = if self.kind.is_empty() { "" } else { " " };
        write!(formatter, "{}{space}{}", self.kind, self.name)
    }
}

/// A write to one key.
#[derive(Clone, Debug)]
pub struct Write {
    /// The key.
    pub item: Item,
    /// What the write does.
    pub action: Action,
    /// The key's state when the plan was made. The write must fail if that has changed.
    pub current: Option<KeyValue>,
    /// The new state. `None` deletes the key.
    pub target: Option<KeyValue>,
    /// Other keys that must still have these mod revisions, where 0 means missing.
    pub guards: Vec<(Bytes, i64)>,
    /// Whether this is a Kubernetes object, which must be written in a revision of its own.
    pub is_object: bool,
    /// Whether later writes may rely on this one. If it fails, the rest of the plan is void.
    pub is_prerequisite: bool,
    /// For a volume, the policy that this write replaces with `Retain`.
    pub replaced_policy: Option<String>,
}

impl Write {
    /// Returns the write that turns `current` into `target`. At least one of them must exist.
    pub(crate) fn new(
        registry: &Registry,
        action: Action,
        current: Option<&KeyValue>,
        target: Option<KeyValue>,
    ) -> Self {
        let mut item = Item::new(
            registry,
            target.as_ref().or(current).unwrap_or(&KeyValue::default()),
        );
        item.is_protected |= current.is_some_and(|pair| Item::new(registry, pair).is_protected);
        Self {
            item,
            action,
            current: current.cloned(),
            target,
            guards: Vec::new(),
            is_object: false,
            is_prerequisite: false,
            replaced_policy: None,
        }
    }

    /// Returns the key.
    pub fn key(&self) -> &Bytes {
        &self.item.key
    }
}

/// The writes that an undo will perform, and the keys that it skips.
#[derive(Debug, Default)]
pub struct Plan {
    /// In the order in which they must be written. It is safe to stop after any of them.
    pub writes: Vec<Write>,
    /// The edits that give existing volumes the policy `Retain`. They must not wait until the
    /// controllers have stopped, and afterwards the rest needs a new plan.
    pub urgent_writes: Vec<Write>,
    /// The keys that differ from the restore point but are not restored, grouped by the reason.
    pub skipped: BTreeMap<Reason, Vec<Item>>,
    /// The written keys that the user should verify, grouped by the warning.
    pub warnings: BTreeMap<&'static str, Vec<Item>>,
    /// For each volume that gets the policy `Retain` and has a claim after the undo, the command
    /// that sets the policy back.
    pub policy_commands: BTreeMap<Bytes, String>,
    /// Whether the plan cancels the deletion of a Namespace or a CRD, which is still in progress.
    pub cancels_deletion: bool,
}

impl Plan {
    /// Whether kube-controller-manager must be stopped during the writes. Controllers expect edits
    /// at any time, but not that a deleted UID returns, or that an object skips its finalizers.
    pub fn needs_stopped_controllers(&self) -> bool {
        self.writes
            .iter()
            .any(|write| write.is_object && write.action != Action::Change)
    }
}
