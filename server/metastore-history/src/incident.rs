//! Groups deletions and bulk edits into incidents. `docs/reference/incidents.md`
//! explains the rules.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use bytes::Bytes;
use metastore_proto::KeyValue;

use crate::clock::RevisionTime;
use crate::format::Event;
use crate::kubernetes::{CRDS, NAMESPACES, Object, ObjectKey, RANGE_ALLOCATIONS, Registry};
use crate::selection::deep_copy;
use crate::text::{HOUR_MS, MINUTE_MS, SECOND_MS, count, printable};

/// The maximum time between a deletion and the deletions that cascade from it.
const CASCADE_GAP_MS: i64 = 24 * HOUR_MS;
/// The maximum time between related deletions in one incident.
const SERIES_GAP_MS: i64 = 30 * SECOND_MS;
/// The maximum time between related edits, or between changes to cluster-scoped objects, in one
/// incident.
const BURST_GAP_MS: i64 = 5 * SECOND_MS;
/// How long after its start an incident can grow through links that are based only on timing.
/// Without a limit, steady churn would chain unrelated accidents together.
const TIMING_SPAN_MS: i64 = 30 * SECOND_MS;
/// The assumed write rate when revisions have no timestamps.
const REVISIONS_PER_SECOND: i64 = 4;
/// The minimum number of edited keys for an incident to be listed.
const BULK_EDIT_KEYS_MIN: usize = 3;
/// After this many edits less than `ROUTINE_GAP_MS` apart, updates of a key count as routine.
const ROUTINE_EDITS: u32 = 4;
const ROUTINE_GAP_MS: i64 = 5 * MINUTE_MS;
const SHOWN_KINDS: usize = 4;

/// What is shown as the client of a revision that changed several objects. The API server never
/// writes such a revision.
pub const DIRECT_WRITE: &str = "a direct write to the store";

const HELM_RELEASE: &str = "sh.helm.release.v1.";
/// Labels and annotations by which deployment tools recognise the objects of one application.
const APPLICATION_MARKERS: [&str; 4] = [
    "meta.helm.sh/release-name",
    "app.kubernetes.io/instance",
    "argocd.argoproj.io/tracking-id",
    "kustomize.toolkit.fluxcd.io/name",
];

/// An incident's first change to a key.
#[derive(Clone)]
pub struct Change {
    pub when: RevisionTime,
    /// The Kubernetes kind; empty for other keys.
    pub kind: String,
    /// Whether this is normal churn. A routine change can join an incident, but cannot start or
    /// prolong an incident.
    pub is_routine: bool,
    /// The key from which this deletion cascaded: an owner, a Namespace, a CRD or a PVC.
    pub cause: Option<Bytes>,
    /// The mod revision of the key before the change, if it is known.
    pub previous_revision: Option<i64>,
    /// Helm's release record, before Helm marked it as `uninstalling`.
    pub helm_release: Option<KeyValue>,
    /// The [`Registry::fingerprint_with_lease`] of the value that an edit wrote.
    pub edit_fingerprint: Option<u64>,
    /// Whether the deleted key was created again.
    pub is_recreated: bool,
    deleted_value_hash: u64,
}

/// A series of related deletions, or of related edits. Its id is its first revision.
#[derive(Clone)]
pub struct Incident {
    pub first: RevisionTime,
    pub last: RevisionTime,
    pub is_edit: bool,
    pub changes: BTreeMap<Bytes, Change>,
    /// The clients that made the changes, where known.
    pub by: BTreeSet<String>,
    /// Set once a change is undone or repeated. Later changes then start a new incident.
    is_closed: bool,
}

impl Incident {
    pub fn id(&self) -> i64 {
        self.first.revision
    }

    /// Returns the changes that are not routine.
    pub fn non_routine_changes(&self) -> impl Iterator<Item = (&Bytes, &Change)> {
        self.changes.iter().filter(|(_, change)| !change.is_routine)
    }

    /// Extends `keys` with all keys that were deleted in cascade.
    pub fn with_cascade(&self, mut keys: BTreeSet<Bytes>) -> BTreeSet<Bytes> {
        let mut changes: Vec<_> = self.changes.iter().collect();
        changes.sort_by_key(|(_, change)| change.when.revision);
        for (key, change) in changes {
            if change
                .cause
                .as_ref()
                .is_some_and(|cause| keys.contains(cause))
            {
                keys.insert(key.clone());
            }
        }
        keys
    }

    /// Summarizes the keys matching `is_counted`: "deleted 8 objects in shop: Namespace, 6
    /// Deployments, Secret".
    pub fn describe(&self, registry: &Registry, is_counted: impl Fn(&[u8]) -> bool) -> String {
        let verb = if self.is_edit { "changed" } else { "deleted" };
        let mut kinds = BTreeMap::new();
        let mut namespaces = BTreeSet::new();
        let mut keys = Vec::new();
        for (key, change) in self
            .non_routine_changes()
            .filter(|(key, _)| is_counted(key))
        {
            match registry.parse_key(key) {
                Some(name) if !change.kind.is_empty() => {
                    // If the value is unavailable, `kind` is the resource name. `min` prefers the
                    // capitalised kind.
                    let (_, number, kind) = kinds.entry(name.resource).or_insert((
                        !name.is_namespace_or_crd(),
                        0,
                        &change.kind,
                    ));
                    *number += 1;
                    *kind = (*kind).min(&change.kind);
                    namespaces.extend(scope(name).map(str::as_bytes).map(printable));
                }
                _ => keys.push(key),
            }
        }

        let mut parts = Vec::new();
        if !kinds.is_empty() {
            let objects = count(kinds.values().map(|(_, number, _)| number).sum(), "object");
            let scope_text = match (namespaces.first(), namespaces.len()) {
                (None, _) => String::new(),
                (Some(namespace), 1) => format!(" in {namespace}"),
                (_, number) => format!(" in {number} namespaces"),
            };
            let mut kinds: Vec<_> = kinds.into_values().collect();
            kinds.sort_by_key(|(sorts_last, number, kind)| {
                (*sorts_last, std::cmp::Reverse(*number), *kind)
            });
            let mut kinds: Vec<_> = kinds
                .into_iter()
                .map(|(_, number, kind)| pluralize(kind, number))
                .collect();
            if kinds.len() > SHOWN_KINDS {
                kinds.splice(SHOWN_KINDS.., ["…".to_owned()]);
            }
            parts.push(format!("{objects}{scope_text}: {}", kinds.join(", ")));
        }

        if let (Some(first), Some(last)) = (keys.first(), keys.last()) {
            let common_len = first
                .iter()
                .zip(last.iter())
                .take_while(|(a, b)| a == b)
                .count();
            parts.push(match (keys.len(), parent(&first[..common_len])) {
                (1, _) => printable(first),
                (number, b"") => count(number, "key"),
                (number, prefix) => format!("{number} keys under {}", printable(prefix)),
            });
        }
        format!("{verb} {}", parts.join("; and "))
    }
}

/// Returns "Secret" or "2 Secrets".
fn pluralize(kind: &str, number: usize) -> String {
    let kind = if kind == "CustomResourceDefinition" {
        "CRD"
    } else {
        kind
    };
    match kind.strip_suffix('y').filter(|stem| !stem.ends_with('a')) {
        _ if number == 1 => kind.to_owned(),
        Some(stem) => format!("{number} {stem}ies"),
        None if kind.ends_with("ss") => format!("{number} {kind}es"),
        None => format!("{number} {}s", kind.trim_end_matches('s')),
    }
}

/// Returns an object's namespace, or its name if it is a Namespace.
fn scope(name: ObjectKey<'_>) -> Option<&str> {
    name.namespace
        .or((name.resource == NAMESPACES).then_some(name.name))
}

/// Returns a key up to its last slash.
fn parent(key: &[u8]) -> &[u8] {
    &key[..key
        .iter()
        .rposition(|byte| *byte == b'/')
        .map_or(0, |slash| slash + 1)]
}

/// A correlation key: changes that have the same link and are close in time belong to the same
/// incident.
#[derive(Clone, PartialEq, Eq, Hash)]
enum Link {
    Revision(i64),
    Uid(String),
    NamespaceOrCrd(Bytes),
    Namespace(String),
    /// A namespace in which any object was deleted, directly or by a cascade.
    AffectedNamespace(String),
    Application(String),
    /// Groups the changes of one client command across namespaces: deletions by resource, and edits
    /// by field manager.
    Command(String),
    /// Like `Command`, for custom resources. Their controllers may delete them all the time.
    CustomCommand(String),
    ClusterScoped,
    AnyObject,
    Directory(Vec<u8>),
    /// The first path segment of a non-Kubernetes key, and whether its revision changed several
    /// keys.
    TopLevelPrefix(Vec<u8>, bool),
}

impl Link {
    /// Whether changes with this link have little in common, except that they happened at about the
    /// same time.
    fn rests_on_timing(&self) -> bool {
        matches!(
            self,
            Self::CustomCommand(_) | Self::ClusterScoped | Self::AnyObject
        )
    }
}

/// The most recent change that has a given [`Link`]. Later changes with the same link join its
/// incident.
struct Anchor {
    incident: usize,
    when: RevisionTime,
    key: Bytes,
}

fn is_within(earlier: RevisionTime, later: RevisionTime, gap_ms: i64) -> bool {
    let by_time = earlier.time_ms.zip(later.time_ms).map(|(a, b)| b - a);
    let by_revisions = (later.revision - earlier.revision) / REVISIONS_PER_SECOND * SECOND_MS;
    by_time.unwrap_or(by_revisions) <= gap_ms
}

/// Whether two changes are close enough for one incident.
pub fn are_close_in_time(earlier: RevisionTime, later: RevisionTime) -> bool {
    is_within(earlier, later, SERIES_GAP_MS)
}

/// Finds the incidents in a stream of revisions.
pub struct Detector {
    registry: Registry,
    /// A union-find forest: `Err(index)` means that the incident was merged into the one at
    /// `index`.
    incidents: Vec<Result<Incident, usize>>,
    /// The last change with each link, keyed by `(is_edit, link)`.
    anchors: HashMap<(bool, Link), Anchor>,
    /// The incident that last deleted each key.
    incident_by_deleted_key: HashMap<Bytes, usize>,
    /// The time of each key's last edit, and the number of edits in quick succession.
    edits: HashMap<Bytes, (RevisionTime, u32)>,
    routinely_edited: HashSet<Bytes>,
    /// Helm's release records, before Helm marked them as `uninstalling`.
    helm_releases: HashMap<Bytes, (RevisionTime, KeyValue)>,
}

/// A change that is not assigned to an incident yet.
struct Candidate {
    key: Bytes,
    change: Change,
    by: Option<String>,
    /// The links through which this change can join an earlier incident, each with its maximum gap
    /// in milliseconds.
    lookup_links: Vec<(Link, i64)>,
    /// The links through which later changes can join this change's incident.
    anchor_links: Vec<Link>,
    /// Whether this deletes an object whose owners are unknown, so that it may be routine.
    may_be_routine: bool,
}

impl Candidate {
    fn link(&mut self, link: Link, gap_ms: i64) {
        self.anchor_links
            .extend((!self.change.is_routine).then(|| link.clone()));
        self.lookup_links.push((link, gap_ms));
    }
}

impl Detector {
    pub fn new(registry: Registry) -> Self {
        Self {
            registry,
            incidents: Vec::new(),
            anchors: HashMap::new(),
            incident_by_deleted_key: HashMap::new(),
            edits: HashMap::new(),
            routinely_edited: HashSet::new(),
            helm_releases: HashMap::new(),
        }
    }

    /// Returns `(incident, is_significant)` pairs, oldest first. Edits of only a few keys are not
    /// significant.
    pub fn incidents(self) -> Vec<(Incident, bool)> {
        let is_significant = |incident: &Incident| {
            let keys = incident
                .non_routine_changes()
                .filter(|(key, _)| !self.routinely_edited.contains(*key));
            !incident.is_edit || keys.count() >= BULK_EDIT_KEYS_MIN
        };
        let incidents = self.incidents.into_iter().flatten();
        let mut incidents: Vec<_> = incidents
            .map(|incident| {
                let is_significant = is_significant(&incident);
                (incident, is_significant)
            })
            .collect();
        incidents.sort_by_key(|(incident, _)| (incident.id(), incident.is_edit));
        incidents
    }

    /// Adds the events of one revision.
    pub fn add(&mut self, events: &[Event], when: RevisionTime) {
        // A revision that changes several keys is its own incident, unless it finishes deleting a
        // namespace or a CRD.
        let is_cascade = |event: &Event| {
            let mut enclosing = self.registry.namespace_and_crd(&event.pair.key);
            event.is_deletion
                && enclosing.any(|key| {
                    self.anchor(false, &Link::NamespaceOrCrd(key), when, CASCADE_GAP_MS)
                        .is_some()
                })
        };
        let is_batch = events.len() > 1 && !events.iter().all(is_cascade);

        // Leased keys (locks, registrations, Events) are ephemeral, so their changes are routine.
        // Routine changes are added last, because they cannot start an incident.
        for is_routine_pass in [false, true] {
            for event in events {
                let name = self.registry.parse_key(&event.pair.key);
                let is_routine = event
                    .previous
                    .as_ref()
                    .map_or(event.pair.lease, |pair| pair.lease)
                    != 0
                    || name.is_some_and(|name| {
                        name.is_transient() || name.resource == RANGE_ALLOCATIONS
                    });
                let is_ignored = |name: ObjectKey| {
                    name.resource == "events" || !event.is_deletion && name.resource == "leases"
                };
                if is_routine == is_routine_pass && !name.is_some_and(is_ignored) {
                    self.add_event(event, when, is_routine, is_batch);
                }
            }
        }

        self.anchors.remove(&(false, Link::Revision(when.revision)));
        self.anchors.remove(&(true, Link::Revision(when.revision)));
    }

    fn add_event(
        &mut self,
        event: &Event,
        mut when: RevisionTime,
        is_routine: bool,
        is_batch: bool,
    ) {
        let registry = self.registry.clone();
        let before = event
            .previous
            .as_ref()
            .and_then(|pair| registry.object(pair));
        let after = registry.object(&event.pair);

        if !event.is_deletion && event.pair.version == 1 {
            return self.record_creation(&event.pair);
        }
        let is_terminating = |object: &Option<Object>| {
            object
                .as_ref()
                .is_some_and(|object| object.deletion_ms().is_some())
        };
        if is_terminating(&before) {
            if !event.is_deletion && !is_terminating(&after) {
                self.record_creation(&event.pair);
            }
            return;
        }

        let is_edit = !event.is_deletion && !is_terminating(&after);
        let object = before.as_ref().or(after.as_ref());
        let name = if object.is_some() || event.is_missing_previous() {
            registry.parse_key(&event.pair.key)
        } else {
            None
        };
        // Times are estimated from timestamps in Kubernetes objects, so the estimate may be stale
        // for other keys.
        if name.is_none() && when.is_estimate {
            when.time_ms = None;
        }

        let key = Bytes::copy_from_slice(&event.pair.key);
        let kind = object
            .map(|object| object.kind.clone())
            .or(name.map(|name| name.kind()));
        let change = Change {
            when,
            kind: kind.unwrap_or_default(),
            is_routine,
            cause: None,
            previous_revision: event.previous.as_ref().map(|pair| pair.mod_revision),
            helm_release: None,
            edit_fingerprint: None,
            is_recreated: false,
            deleted_value_hash: event.previous.as_ref().map_or(0, |pair| hash(&pair.value)),
        };

        let may_be_routine = !is_edit && object.is_some_and(|object| !object.is_readable());
        let mut candidate = Candidate {
            key,
            change,
            by: None,
            lookup_links: Vec::new(),
            anchor_links: Vec::new(),
            may_be_routine,
        };

        if is_edit && !self.try_mark_edit(&mut candidate, event, before.as_ref(), after.as_ref()) {
            return;
        }
        let version = event.previous.as_ref().map_or(0, |pair| pair.version);
        let gap_ms = if is_edit { BURST_GAP_MS } else { SERIES_GAP_MS };
        if is_batch {
            candidate.link(Link::Revision(when.revision), 0);
        }

        match name {
            // The API server changes only one key per revision, so a batch must come from another
            // client.
            Some(_) if is_batch => candidate.by = Some(DIRECT_WRITE.into()),
            Some(name)
                if !is_edit && self.mark_if_automatic(&mut candidate, name, object, version) => {}
            Some(name) => link_object(&mut candidate, name, object, gap_ms),
            None => link_plain_key(&mut candidate, &event.pair.key, is_batch, gap_ms),
        }

        if !is_edit && let Some(name) = name {
            candidate.anchor_links.extend(
                object
                    .and_then(Object::uid)
                    .map(|uid| Link::Uid(uid.to_owned())),
            );
            candidate.anchor_links.extend(
                name.is_namespace_or_crd()
                    .then(|| Link::NamespaceOrCrd(candidate.key.clone())),
            );
        }

        self.assign(candidate, is_edit);
    }

    /// Records an update. Returns true if the update is a user's edit, as opposed to a controller's
    /// bookkeeping.
    fn try_mark_edit(
        &mut self,
        candidate: &mut Candidate,
        event: &Event,
        before: Option<&Object>,
        after: Option<&Object>,
    ) -> bool {
        if candidate.change.is_routine {
            return false;
        }
        let Some(previous) = &event.previous else {
            return false;
        };

        let key = &candidate.key;
        let when = candidate.change.when;
        if let Some(object) = after {
            // Ignore edits of Helm's release records: reverting them would leave the release in a
            // pending state. Users revert an upgrade with `helm rollback` instead.
            if object.name.name.starts_with(HELM_RELEASE) {
                // A record's versions are: 1 created, 2 marked as deployed, 3 marked as superseded
                // or uninstalling.
                let is_uninstalling = if object.is_readable() {
                    object.json()["metadata"]["labels"]["status"] == "uninstalling"
                } else {
                    event.pair.version >= 3 || hash(&previous.value) == self.deleted_hash(key)
                };
                if is_uninstalling {
                    self.helm_releases
                        .insert(key.clone(), (when, deep_copy(previous)));
                }
                return false;
            }

            let writer = object.writer(before);
            // `managedFields` can miss field removals and writes in the same second. Fall back to
            // the latest manager.
            let managers = object
                .managers()
                .iter()
                .filter(|manager| manager.subresource.is_empty());
            let likely_writer =
                writer.or(managers.max_by_key(|manager| (manager.time, manager.is_controller())));

            // If the writer is only a guess, a changed label suggests a user: Kubernetes'
            // controllers remove fields such as taints, but hardly ever a label.
            let changes_labels = || {
                before.is_some_and(|before| {
                    before.json()["metadata"]["labels"] != object.json()["metadata"]["labels"]
                })
            };
            let is_controller = likely_writer.is_some_and(|manager| manager.is_controller())
                && (writer.is_some() || !changes_labels());
            // Ignore edits of objects that have an owner, which can regenerate them. Secrets are
            // the exception, because a password cannot be regenerated.
            if is_controller || !object.owners().is_empty() && object.name.resource != "secrets" {
                return false;
            }
            candidate.by = writer.map(|manager| printable(manager.manager.as_bytes()));
        }

        if self.registry.fingerprint(&event.pair) == self.registry.fingerprint(previous) {
            return false;
        }

        let (last, edits) = self.edits.entry(key.clone()).or_insert((when, 0));
        *edits = if is_within(*last, when, ROUTINE_GAP_MS) {
            *edits + 1
        } else {
            1
        };
        *last = when;
        // Repeated edits with kubectl or helm are not routine.
        let is_interactive = candidate
            .by
            .as_ref()
            .is_some_and(|by| by.starts_with("kubectl") || by == "helm");
        if *edits > ROUTINE_EDITS && !is_interactive {
            candidate.change.is_routine = true;
            self.routinely_edited.insert(key.clone());
        }
        candidate.change.edit_fingerprint = Some(self.registry.fingerprint_with_lease(&event.pair));
        true
    }

    /// Returns the hash of a key's value just before its last deletion.
    fn deleted_hash(&self, key: &Bytes) -> u64 {
        let incident = self
            .incident_by_deleted_key
            .get(key)
            .and_then(|index| self.incidents[self.find_root(*index)].as_ref().ok());
        incident
            .and_then(|incident| incident.changes.get(key))
            .map_or(0, |change| change.deleted_value_hash)
    }

    /// Sets a deletion's `cause` and `is_routine`. Returns true for cascades and controller churn,
    /// which are not grouped by time.
    fn mark_if_automatic(
        &mut self,
        candidate: &mut Candidate,
        name: ObjectKey,
        object: Option<&Object>,
        version: i64,
    ) -> bool {
        let when = candidate.change.when;
        if name.name.starts_with(HELM_RELEASE) {
            // Helm also deletes old records in each upgrade.
            let release = self.helm_releases.remove(&candidate.key);
            let release = release
                .filter(|(uninstalled_at, _)| is_within(*uninstalled_at, when, 2 * ROUTINE_GAP_MS));
            let is_deployed = match object.filter(|object| object.is_readable()) {
                Some(object) => object.json()["metadata"]["labels"]["status"] == "deployed",
                None => version <= 2,
            };
            candidate.change.is_routine = release.is_none() && !is_deployed;
            if let Some((_, deployed_record)) = release {
                candidate.change.deleted_value_hash = hash(&deployed_record.value);
                candidate.change.helm_release = Some(deployed_record);
                candidate.by = Some("helm".into());
            }
        }

        let owners = object.map_or(&[][..], Object::owners);
        let uids = owners.iter().map(|owner| owner.uid.clone());
        let uids = uids.chain(object.and_then(Object::claim_uid).map(str::to_owned));
        let causes = uids.map(Link::Uid).chain(
            self.registry
                .namespace_and_crd(&candidate.key)
                .map(Link::NamespaceOrCrd),
        );
        for link in causes {
            if let Some(anchor) = self.anchor(false, &link, when, CASCADE_GAP_MS) {
                candidate
                    .change
                    .cause
                    .get_or_insert_with(|| anchor.key.clone());
                candidate.lookup_links.push((link, CASCADE_GAP_MS));
                break;
            }
        }

        if let Some(namespace_link) = name
            .namespace
            .map(|namespace| Link::AffectedNamespace(namespace.to_owned()))
        {
            // The owners of an encrypted object are unknown, so any recent deletion in its
            // namespace may be the cause.
            if !object.is_some_and(Object::is_readable)
                && candidate.change.cause.is_none()
                && let Some(anchor) = self.anchor(false, &namespace_link, when, SERIES_GAP_MS)
            {
                candidate.change.cause = Some(anchor.key.clone());
                candidate.link(namespace_link, SERIES_GAP_MS);
                return false;
            }
            candidate
                .anchor_links
                .extend((!name.is_controller_managed()).then_some(namespace_link));
        }

        if candidate.change.cause.is_some() {
            return true;
        }

        let has_ttl = |job: &Object| job.json()["spec"]["ttlSecondsAfterFinished"].is_number();
        // The finalizer of a custom resource often deletes other objects. An Argo CD Application is
        // an example.
        let holds_more = name.is_claim()
            || name.crd_name().is_some() && object.is_some_and(Object::may_have_finalizers);
        candidate.change.is_routine |= !owners.is_empty() && !holds_more
            || !name.is_claim() && owners.iter().any(|owner| owner.kind == "Pod")
            || object.is_some_and(Object::is_ephemeral_claim)
            || ["certificatesigningrequests", "volumeattachments"].contains(&name.resource)
            || object.is_some_and(Object::is_automanaged)
            || name.resource == "jobs" && object.is_some_and(has_ttl);
        !owners.is_empty() && name.is_controller_managed() || name.resource == "leases"
    }

    /// Records that a deleted key exists again. If it has its old value, the deletion was undone.
    fn record_creation(&mut self, pair: &KeyValue) {
        self.anchors
            .remove(&(false, Link::NamespaceOrCrd(pair.key.clone())));
        let Some(index) = self
            .incident_by_deleted_key
            .get(&pair.key)
            .map(|index| self.find_root(*index))
        else {
            return;
        };
        if let Ok(incident) = &mut self.incidents[index]
            && let Some(change) = incident.changes.get_mut(&pair.key)
        {
            change.is_recreated = true;
            incident.is_closed |=
                !change.is_routine && change.deleted_value_hash == hash(&pair.value);
        }
    }

    fn find_root(&self, mut index: usize) -> usize {
        while let Err(next) = self.incidents[index] {
            index = next;
        }
        index
    }

    fn anchor(
        &self,
        is_edit: bool,
        link: &Link,
        when: RevisionTime,
        gap_ms: i64,
    ) -> Option<&Anchor> {
        let anchor = self.anchors.get(&(is_edit, link.clone()))?;
        let incident = self.incidents[self.find_root(anchor.incident)]
            .as_ref()
            .ok()?;
        (!incident.is_closed && is_within(anchor.when, when, gap_ms)).then_some(anchor)
    }

    /// Returns the incidents that a change can join through its links.
    fn linked_incidents(
        &self,
        links: &[(Link, i64)],
        is_edit: bool,
        when: RevisionTime,
    ) -> BTreeSet<usize> {
        let find = |by_timing: bool| {
            links
                .iter()
                .filter(move |(link, _)| link.rests_on_timing() == by_timing)
                .filter_map(move |(link, gap_ms)| self.anchor(is_edit, link, when, *gap_ms))
                .map(move |anchor| self.find_root(anchor.incident))
        };
        let is_young = |index: &usize| {
            self.incidents[*index]
                .as_ref()
                .is_ok_and(|incident| is_within(incident.first, when, TIMING_SPAN_MS))
        };

        // Links that are based only on timing count only if all incidents involved began within
        // `TIMING_SPAN_MS`. Linked incidents are merged, so an older incident would otherwise grow
        // by absorbing a recent one.
        let mut linked: BTreeSet<_> = find(false).collect();
        if linked.iter().all(is_young) {
            linked.extend(find(true).filter(is_young));
        }
        linked
    }

    /// Merges the incidents linked to a change and adds the change. Starts a new incident if none
    /// is linked.
    fn assign(&mut self, candidate: Candidate, is_edit: bool) {
        let Candidate {
            key,
            change,
            by,
            lookup_links,
            mut anchor_links,
            may_be_routine,
        } = candidate;
        let when = change.when;

        let mut linked = self.linked_incidents(&lookup_links, is_edit, when);

        // An incident can delete an object twice, because controllers recreate objects during a
        // deletion. In all other cases, a second change to the same key starts a new incident.
        linked.retain(|index| {
            let Ok(incident) = &mut self.incidents[*index] else {
                return false;
            };
            let is_repeat =
                incident.changes.contains_key(&key) && (is_edit || change.kind.is_empty());
            incident.is_closed |= is_repeat && !change.is_routine;
            !is_repeat
        });

        // A deletion that may be routine joins an incident, but does not keep it open for others.
        if may_be_routine && !linked.is_empty() {
            anchor_links.retain(|link| {
                !matches!(
                    link,
                    Link::Namespace(_) | Link::AffectedNamespace(_) | Link::AnyObject
                )
            });
        }

        let index = match linked.pop_first() {
            Some(index) => index,
            None if change.is_routine => return,
            None => {
                self.incidents.push(Ok(Incident {
                    first: when,
                    last: when,
                    is_edit,
                    changes: BTreeMap::new(),
                    by: BTreeSet::new(),
                    is_closed: false,
                }));
                self.incidents.len() - 1
            }
        };

        if change.is_routine {
            linked.clear();
        }
        let others: Vec<_> = linked
            .into_iter()
            .flat_map(|other| std::mem::replace(&mut self.incidents[other], Err(index)))
            .collect();
        let Ok(incident) = &mut self.incidents[index] else {
            return;
        };
        for other in others {
            incident.by.extend(other.by);
            for (key, change) in other.changes {
                incident.changes.entry(key).or_insert(change);
            }
        }

        if !change.is_routine {
            incident.last = when;
            incident.by.extend(by);
        }
        incident
            .changes
            .entry(key.clone())
            .or_insert(change)
            .is_recreated = false;

        for link in anchor_links {
            self.anchors.insert(
                (is_edit, link),
                Anchor {
                    incident: index,
                    when,
                    key: key.clone(),
                },
            );
        }
        if !is_edit {
            self.incident_by_deleted_key.insert(key, index);
        }
    }
}

/// Links a client-initiated object change to other changes in the same namespace or application.
fn link_object(candidate: &mut Candidate, name: ObjectKey, object: Option<&Object>, gap_ms: i64) {
    if let Some(namespace) = scope(name) {
        candidate.link(Link::Namespace(namespace.to_owned()), gap_ms);
    }
    if candidate.change.is_routine {
        return;
    }

    // Some custom resources are created and deleted with every Pod, such as the addresses of a
    // network plugin. So timing alone does not link a custom resource to other objects.
    let crd_name = name.crd_name();
    if crd_name.is_none() {
        if name.namespace.is_none() {
            candidate.link(Link::ClusterScoped, BURST_GAP_MS);
        }
        candidate.anchor_links.push(Link::AnyObject);
    }

    let is_edit = candidate.change.edit_fingerprint.is_some();
    let command = match crd_name {
        _ if is_edit => candidate.by.clone().map(Link::Command),
        Some(crd_name) => Some(Link::CustomCommand(crd_name)),
        None => Some(Link::Command(name.resource.to_owned())),
    };
    if let Some(command) = command {
        candidate.link(command, BURST_GAP_MS / 5);
    }
    // One command can delete custom resources, and then their CRD.
    if name.resource == CRDS {
        let link = Link::CustomCommand(name.name.to_owned());
        candidate.lookup_links.push((link, BURST_GAP_MS / 5));
    }

    // A Helm release record can be in a different namespace than the release's objects.
    if let Some((release, _)) = name
        .name
        .strip_prefix(HELM_RELEASE)
        .and_then(|rest| rest.rsplit_once('.'))
    {
        candidate.link(Link::Application(release.to_owned()), 2 * ROUTINE_GAP_MS);
    }
    if name.resource == "argoproj.io/applications" {
        candidate.link(Link::Application(name.name.to_owned()), gap_ms);
    }

    let json = object.map_or(&serde_json::Value::Null, Object::json);
    let labels = &json["metadata"]["labels"];
    let annotations = &json["metadata"]["annotations"];
    for marker in APPLICATION_MARKERS {
        if let Some(value) = labels[marker].as_str().or(annotations[marker].as_str()) {
            let application = value.split(':').next().unwrap_or(value);
            candidate.link(Link::Application(application.to_owned()), gap_ms);
        }
    }

    // Without an application label, only timing links a CRD or ClusterRole to the other objects of
    // its manifest.
    let has_application = candidate
        .lookup_links
        .iter()
        .any(|(link, _)| matches!(link, Link::Application(_)));
    if !has_application && (name.resource == CRDS || name.resource.starts_with("clusterrole")) {
        candidate
            .lookup_links
            .push((Link::AnyObject, BURST_GAP_MS / 5));
    }
}

/// Links a key that is not a Kubernetes object to the other keys under its prefix.
fn link_plain_key(candidate: &mut Candidate, key: &[u8], is_batch: bool, gap_ms: i64) {
    let slash = key.iter().skip(1).position(|byte| *byte == b'/');
    let prefix = key[..slash.map_or(0, |slash| slash + 1)].to_vec();
    candidate.link(Link::TopLevelPrefix(prefix, is_batch), BURST_GAP_MS / 5);
    if !is_batch {
        candidate.link(Link::Directory(parent(key).to_vec()), gap_ms);
    }
}

fn hash(value: &[u8]) -> u64 {
    use std::hash::BuildHasher;
    std::hash::BuildHasherDefault::<std::hash::DefaultHasher>::default().hash_one(value)
}
