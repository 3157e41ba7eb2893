//! `show`: prints old values, and Kubernetes objects as manifests for `kubectl apply`.

mod manifest;
mod volumes;

use std::collections::BTreeMap;
use std::io::Write;

use anyhow::{Context as _, ensure};
use metastore_proto::KeyValue;
use serde_json::Value;

use self::volumes::LiveVolumes;
use crate::cluster::Cluster;
use crate::kubernetes::{
    CLAIMS, CRDS, ENDPOINTS, FieldManager, NAMESPACES, Object, RANGE_ALLOCATIONS, Registry,
    SERVICES, SNAPSHOT_CONTENTS, SNAPSHOTS, VOLUMES,
};
use crate::past::{PastState, RestorePointSearch};
use crate::progress::ProgressReporter;
use crate::reason::Reason;
use crate::source;
use crate::text::{RestorePoint, count, error_chain, printable};

const RUNTIME_STATE: Reason = Reason::leave("runtime state");
const CONTROLLED: Reason = Reason::leave("managed by a controller, which creates what it needs");
const RUNS_AGAIN: Reason = Reason::leave("would run again; use --jobs to print");
const IS_VOLUME: Reason = Reason::leave("apply the PVCs first, then use --volumes");
const PLAIN_KEY: Reason = Reason::leave("not a Kubernetes object; select it with key= or prefix=");
const IS_SECRET: Reason = Reason::omit("secret; use --show-secrets to print");
const IS_SNAPSHOT: Reason = Reason::omit(
    "applying would take a new snapshot; import the old one as a pre-provisioned snapshot",
);
const TERMINATING: Reason =
    Reason::omit("already being deleted at the restore point; use an earlier --at");
const ENCRYPTED: Reason =
    Reason::omit("encrypted; use point-in-time recovery, from an archive or an earlier backup");
const UNREADABLE: Reason = Reason::omit(
    "in an unknown format or version; use point-in-time recovery, from an archive or an earlier backup",
);

const UNKNOWN_FIELDS: &str =
    "printed without some fields, which this version of metastore-history does not know";
const HAD_STATUS: &str = "printed without its status, so its operator starts over; remove it from the output if it describes a finished restore, migration or pipeline run";
const TOO_LARGE: &str =
    "too large for the last-applied-configuration annotation of kubectl apply; use --server-side";
const STILL_TERMINATING: &str = "the cluster is still deleting it, and would delete what you restore; wait until the deletion has finished, and then repeat this command with a new snapshot";
const RECREATED_CLAIM: &str = "a new PVC with this name does not use the old disk; stop its Pods and delete it before you apply anything";

/// The API server's limit for an object's annotations. `kubectl apply` stores the manifest in one.
const ANNOTATION_BYTES_MAX: usize = 256 * 1024;

/// Resources with runtime state, apart from the transient ones.
const RUNTIME_RESOURCES: [&str; 7] = [
    RANGE_ALLOCATIONS,
    "certificatesigningrequests",
    "csinodes",
    "csistoragecapacities",
    "podcertificaterequests",
    "resourceslices",
    "volumeattachments",
];

/// Stands for all other resources in [`ORDER`].
const OTHERS: &str = "*";
/// The order of the manifests. Each object comes after the objects that it depends on. Objects that
/// can make the API server reject requests come last: a new quota rejects them until its usage is
/// counted, and a webhook rejects them until its Pods are running.
const ORDER: [&str; 28] = [
    NAMESPACES,
    CRDS,
    "priorityclasses",
    "storageclasses",
    VOLUMES,
    "serviceaccounts",
    "clusterroles",
    "roles",
    "clusterrolebindings",
    "rolebindings",
    "secrets",
    "configmaps",
    CLAIMS,
    SERVICES,
    OTHERS,
    "pods",
    "controllers",
    "replicasets",
    "deployments",
    "statefulsets",
    "daemonsets",
    "jobs",
    "cronjobs",
    "resourcequotas",
    "apiregistration.k8s.io/apiservices",
    "validatingadmissionpolicybindings",
    "mutatingwebhookconfigurations",
    "validatingwebhookconfigurations",
];

/// The flags of `show`.
#[derive(clap::Args)]
pub struct Flags {
    #[command(flatten)]
    pub source: source::Flags,
    /// The restore point: a revision, a time such as 2026-12-20T12:00:00Z, or an age such as 2h
    /// [default: just before the last deletion or edit]
    #[arg(long, value_name = "WHEN")]
    at: Option<RestorePoint>,
    /// Also print Secrets, with their contents
    #[arg(long)]
    show_secrets: bool,
    /// Also print Jobs, and Pods that run to completion. They run again when they are applied
    #[arg(long)]
    jobs: bool,
    /// Print only the PVs of the selected PVCs. Each manifest sets the reclaim policy Retain, and
    /// binds the PV to the PVC that exists now. Apply the PVCs first
    #[arg(long)]
    volumes: bool,
}

/// The manifests, and what stderr says about them.
#[derive(Default)]
struct Output {
    /// Each with its position in [`ORDER`].
    manifests: Vec<(Option<usize>, Value)>,
    skipped: BTreeMap<Reason, Vec<String>>,
    /// The objects that the user should verify, by the warning.
    warnings: BTreeMap<&'static str, Vec<String>>,
}

impl Output {
    fn add(&mut self, object: &Object, manifest: Value) {
        let position = |resource| ORDER.iter().position(|other| *other == resource);
        let position = position(object.name.resource).or(position(OTHERS));
        self.manifests.push((position, manifest));
    }

    fn skip(&mut self, name: impl ToString, reason: Reason) {
        self.skipped
            .entry(reason)
            .or_default()
            .push(name.to_string());
    }

    fn warn(&mut self, object: &Object, text: &'static str) {
        self.warnings
            .entry(text)
            .or_default()
            .push(object.to_string());
    }

    /// Returns the manifest of an object. If there is none, notes the reason.
    fn convert(&mut self, object: &Object) -> Option<Value> {
        let Some((mut manifest, has_unknown_fields)) = object.known_fields() else {
            self.skip(object, unreadable_reason(object));
            return None;
        };
        if has_unknown_fields {
            self.warn(object, UNKNOWN_FIELDS);
        }

        if let Some(text) = manifest::clean(object, &mut manifest) {
            self.warn(object, text);
        }
        if object.name.crd_name().is_some() && !object.json()["status"].is_null() {
            self.warn(object, HAD_STATUS);
        }
        if manifest.to_string().len() > ANNOTATION_BYTES_MAX {
            self.warn(object, TOO_LARGE);
        }
        Some(manifest)
    }

    /// Prints everything. Returns the number of objects that are omitted, wholly or in part.
    fn print(mut self) -> anyhow::Result<usize> {
        let row = |verb: &str, names: &[String], text: &str| {
            eprintln!(
                "  {verb:<7}{:>6}  {}: {text}",
                names.len(),
                names.join(", ")
            );
        };
        let mut omitted = self.warnings.get(UNKNOWN_FIELDS).map_or(0, Vec::len);
        for (reason, names) in &self.skipped {
            if *reason == RUNTIME_STATE {
                eprintln!(
                    "  {:<7}{:>6}  {}: {}",
                    "leave",
                    names.len(),
                    count_kinds(names),
                    reason.text
                );
            } else {
                row(reason.verb(), names, reason.text);
            }
            if reason.is_omission {
                omitted += names.len();
            }
        }
        for (text, names) in &self.warnings {
            row("check", names, text);
        }

        self.manifests.sort_by_key(|(position, _)| *position);
        let mut stdout = std::io::stdout().lock();
        for (_, manifest) in &self.manifests {
            writeln!(stdout, "{manifest:#}")?;
        }
        eprintln!("printed {}", count(self.manifests.len(), "manifest"));
        Ok(omitted)
    }
}

/// Summarizes names such as `Event shop/a` as "Event 211, Lease 3".
fn count_kinds(names: &[String]) -> String {
    let mut kinds = BTreeMap::<_, usize>::new();
    for name in names {
        *kinds
            .entry(name.split(' ').next().unwrap_or(name))
            .or_default() += 1;
    }

    let kinds = kinds.iter().map(|(kind, count)| format!("{kind} {count}"));
    kinds.collect::<Vec<_>>().join(", ")
}

fn unreadable_reason(object: &Object) -> Reason {
    if object.is_encrypted() {
        ENCRYPTED
    } else {
        UNREADABLE
    }
}

/// Prints the selected keys as they were at the restore point. Returns the number of objects that
/// are omitted, wholly or in part.
pub async fn run(flags: &Flags, search: &RestorePointSearch<'_>) -> anyhow::Result<usize> {
    let progress = ProgressReporter::with_message("Searching the history");
    let past = &search.past_state(flags.at).await?;
    drop(progress);

    let what = &past.selection.text;
    let registry = &past.selection.registry;
    ensure!(
        !past.state.is_empty(),
        "{what} had no keys at revision {}",
        past.revision
    );
    for pair in past.state.values() {
        ensure!(
            pair.key.starts_with(registry.0.as_bytes()) || !registry.is_kubernetes_value(pair),
            "{} is a Kubernetes object outside {}: set --kubernetes-prefix to the API server's --etcd-prefix",
            printable(&pair.key),
            registry.0
        );
    }

    eprintln!("{what} at revision {}:", past.revision);
    if let Some(cause) = &past.cause {
        eprintln!("  {:<15}{cause}", "before");
    }
    for text in &past.warnings {
        eprintln!("  {:<15}{text}", "check");
    }
    let is_object = |pair: &KeyValue| registry.is_kubernetes_value(pair);
    if !past.state.values().any(is_object) {
        print_values(past)?;
        return Ok(0);
    }

    let mut output = Output::default();
    let mut objects = Vec::new();
    for pair in past.state.values() {
        match registry.object(pair) {
            Some(object) => objects.push(object),
            None if is_object(pair) => output.skip(printable(&pair.key), UNREADABLE),
            None => output.skip(printable(&pair.key), PLAIN_KEY),
        }
    }

    let is_printed_volume = |object: &Object| {
        object.name.resource == VOLUMES && (flags.volumes || past.selection.names(&object.pair.key))
    };
    let (volumes, others): (Vec<_>, Vec<_>) = objects.into_iter().partition(is_printed_volume);
    let mut printed = Vec::new();
    if !flags.volumes {
        for object in &others {
            if let Some(reason) = reason_to_skip(object, past, flags) {
                output.skip(object, reason);
            } else if let Some(manifest) = output.convert(object) {
                output.add(object, manifest);
                printed.push(object);
            }
        }
    }

    let cluster = search.reader.cluster;
    if flags.volumes || !volumes.is_empty() {
        let live = LiveVolumes::read(cluster, registry, &volumes).await;
        let live = live.context("cannot read the current PVs and PVCs")?;
        for volume in &volumes {
            live.add(volume, &mut output);
        }
    }
    if !flags.volumes {
        let checks = async {
            let live = LiveVolumes::read(cluster, registry, &[]).await?;
            live.warn(&others, &mut output);
            warn_about_conflicts(cluster, registry, &printed, &mut output).await
        };
        // An archive or a snapshot is readable without a cluster.
        if let Err(error) = checks.await {
            let error = error_chain(&error);
            eprintln!(
                "  {:<15}cannot read the current PVs and objects: {error}",
                "check"
            );
        }
    }
    output.print()
}

/// Warns about existing objects that would keep the manifests with the same names from restoring
/// anything.
async fn warn_about_conflicts(
    cluster: &Cluster,
    registry: &Registry,
    printed: &[&Object<'_>],
    output: &mut Output,
) -> anyhow::Result<()> {
    for old in printed {
        let pair = cluster.get(old.pair.key.clone(), 0).await?;
        let Some(live) = pair.as_ref().and_then(|pair| registry.object(pair)) else {
            continue;
        };

        let old_volume = registry.volume_key(old);
        if live.is_terminating() {
            output.warn(old, STILL_TERMINATING);
        } else if old_volume.is_some() && registry.volume_key(&live) != old_volume {
            output.warn(old, RECREATED_CLAIM);
        }
    }
    Ok(())
}

/// Prints values verbatim, each after its key if there are several.
fn print_values(past: &PastState) -> std::io::Result<()> {
    let mut stdout = std::io::stdout().lock();
    for pair in past.state.values() {
        if past.state.len() > 1 {
            writeln!(stdout, "{}", printable(&pair.key))?;
        }
        stdout.write_all(&pair.value)?;
        writeln!(stdout)?;
    }
    Ok(())
}

/// Returns why an object should not be applied.
fn reason_to_skip(object: &Object, past: &PastState, flags: &Flags) -> Option<Reason> {
    let resource = object.name.resource;
    let is_named = past.selection.names(&object.pair.key);
    if !is_named && is_runtime_state(object) {
        return Some(RUNTIME_STATE);
    }
    if !object.is_decoded() {
        return Some(unreadable_reason(object));
    }

    // These are printed even if a controller manages them: it would recreate a PVC without its
    // data, and a Secret with different contents.
    let holds_data = [CLAIMS, "secrets"].contains(&resource);
    let runs_once = resource == "jobs"
        || resource == "pods"
            && object.json()["spec"]["restartPolicy"]
                .as_str()
                .is_some_and(|policy| policy != "Always");

    match resource {
        "secrets" if !flags.show_secrets => Some(IS_SECRET),
        VOLUMES => Some(IS_VOLUME),
        _ if is_named => None,
        SNAPSHOTS | SNAPSHOT_CONTENTS => Some(IS_SNAPSHOT),
        // There are too many of these to list them by name.
        _ if object.name.is_controller_managed() && is_controlled(object, past) => {
            Some(RUNTIME_STATE)
        }
        _ if !holds_data && is_controlled(object, past) => Some(CONTROLLED),
        _ if runs_once && !flags.jobs => Some(RUNS_AGAIN),
        _ if object.is_terminating() => Some(TERMINATING),
        _ => None,
    }
}

fn is_runtime_state(object: &Object) -> bool {
    match object.name.resource {
        // Users create these too.
        "pods" | ENDPOINTS | "endpointslices" if object.is_decoded() => false,
        resource => object.name.is_transient() || RUNTIME_RESOURCES.contains(&resource),
    }
}

/// Whether a controller creates this object when it is needed.
fn is_controlled(object: &Object, past: &PastState) -> bool {
    let registry = &past.selection.registry;
    let name = object.name;
    let managers = object.managers();
    let is_untouched = managers.iter().all(FieldManager::is_controller);
    let has_selector = || {
        let key = registry.key(SERVICES, &format!("{}/{}", name.namespace?, name.name));
        let service = registry.object(past.state.get(&key)?)?;
        Some(service.json()["spec"]["selector"].is_object())
    };

    let is_generated = match (name.resource, name.namespace, name.name) {
        (SERVICES | ENDPOINTS | "endpointslices", Some("default"), "kubernetes")
        | ("configmaps", _, "kube-root-ca.crt") => true,
        ("serviceaccounts", _, "default") => {
            is_untouched && object.json()["imagePullSecrets"].is_null()
        }
        (ENDPOINTS, ..) => has_selector().unwrap_or(is_untouched && !managers.is_empty()),
        _ => object.is_automanaged(),
    };
    let owners = object.owners();
    is_generated || owners.iter().any(|owner| owner.controller == Some(true))
}
