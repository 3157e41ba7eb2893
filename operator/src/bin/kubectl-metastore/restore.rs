//! `restore`: restores a backup into a new cluster, or in place.

use anyhow::{Context as _, bail};
use clap::Args;
use k8s_openapi::api::core::v1::{ConfigMap, PersistentVolumeClaim};
use kube::api::{ListParams, Patch, PatchParams, PostParams};
use metastore_operator::{backup_store, persisted_state};
use metastore_operator_api::{
    ClusterSpec, JobPhase, LocalReference, MetaStoreBackup, MetaStoreCluster, MetaStoreTask,
    RestoreInPlaceTask, RestoreSourceSpec, ServiceSpec, TaskSpec, names,
};
use metastore_operator_core::restore_settings;
use serde_json::{Value, json};

use crate::bucket::open_store;
use crate::plugin::{FIELD_MANAGER, POLL_INTERVAL, Plugin};
use crate::restore_source::find_source;
use crate::rollout::wait_for_rollout;
use crate::task::{base_task_spec, create_task, print_result};

#[derive(Args)]
pub(crate) struct Options {
    /// The MetaStoreBackup to restore. With --store, a path from the ARTIFACT column of
    /// `kubectl metastore backups`, or NAMESPACE/CLUSTER for that cluster's newest data. With --at,
    /// the cluster.
    backup: String,
    /// With --in-place: restore the cluster's history archive to this time, such as
    /// 2026-12-20T12:00:00Z, or to this revision. `kubectl metastore backups` shows the times.
    #[arg(long, requires = "in_place")]
    at: Option<String>,
    /// With --at or NAMESPACE/CLUSTER: the line, as a cluster ID. Default: the cluster's own, or
    /// the only one.
    #[arg(long)]
    line: Option<String>,
    /// The MetaStoreBackupStore that has the artifact. Use this if the MetaStoreBackup is lost.
    #[arg(long, conflicts_with = "in_place")]
    store: Option<String>,
    /// With --store: the URL at which this machine reaches the bucket. Default: the store's
    /// endpoint.
    #[arg(long, requires = "store")]
    endpoint: Option<String>,
    /// Name of the new cluster. It gets the spec of the original cluster, except for `service`.
    /// With --store, it gets only the settings that the backup records: size, resources, quota,
    /// compaction, TLS, authentication and network policy. Only --spec can turn TLS or
    /// authentication off.
    #[arg(
        long,
        required_unless_present = "in_place",
        conflicts_with = "in_place"
    )]
    to: Option<String>,
    /// With --to: changes to the spec, as in kubectl patch --type=merge: `{"replicas": 5}`.
    #[arg(long, requires = "to")]
    spec: Option<String>,
    /// Restore into the original cluster, keeping its name, Service and password. Writes made after
    /// the backup are lost.
    #[arg(long)]
    in_place: bool,
    /// With --in-place: the cluster ID, as shown by `status`, to confirm that you accept the data
    /// loss. Default: prompt for it.
    #[arg(long, requires = "in_place")]
    accept_data_loss: Option<String>,
    /// With --in-place: do not back up the current data first.
    #[arg(long, requires = "in_place")]
    no_safety_backup: bool,
    /// Wait until the cluster is ready.
    #[arg(long)]
    wait: bool,
}

pub(crate) async fn run(plugin: &Plugin, options: Options) -> anyhow::Result<()> {
    if options.line.is_some() && options.at.is_none() && options.store.is_none() {
        bail!("--line needs --at or --store");
    }
    if let Some(to) = &options.to {
        return restore_to(plugin, &options, to).await;
    }

    restore_in_place(plugin, options).await
}

async fn restore_to(plugin: &Plugin, options: &Options, to: &str) -> anyhow::Result<()> {
    check_name_is_unused(plugin, to).await?;
    let (original, mut spec) = restored_spec(plugin, options).await?;
    if to != original {
        keep_clients_away(&mut spec, to, &original);
    }

    // Only warn, because the user may have issued the certificates for both clusters.
    if to != original.as_str()
        && spec
            .tls
            .issuer
            .as_ref()
            .is_some_and(|issuer| issuer.secrets.is_some())
    {
        eprintln!(
            "Warning: {to} inherits spec.tls.issuer.secrets from {original}. TLS connections will \
             fail unless those certificates also cover the Service {to} and *.{to}-peer.{}.svc. If \
             they do not, point spec.tls.issuer.secrets of {to} at certificates for these names.",
            plugin.namespace
        );
    }
    let mut object = serde_json::to_value(MetaStoreCluster::new(to, spec))?;
    let change = options.spec.as_deref().unwrap_or("{}");
    let change = serde_json::from_str(change).context("--spec is not valid JSON")?;
    leave_out_open_settings(&mut object["spec"], &change, to);
    json_patch::merge(&mut object["spec"], &change);

    // Decoding would drop a misspelt field of the change, so let the API server check it first.
    let check = PatchParams::apply(FIELD_MANAGER).force().dry_run();
    plugin
        .clusters()
        .patch(to, &check, &Patch::Apply(&object))
        .await?;
    let object = serde_json::from_value(object)?;
    let cluster = plugin
        .clusters()
        .create(&PostParams::default(), &object)
        .await?;
    println!("metastorecluster/{to} created");
    eprintln!("Note: {to} is not backed up unless a MetaStoreBackupSchedule refers to it.");
    if options.wait {
        wait_for_rollout(plugin, &cluster).await
    } else {
        Ok(())
    }
}

/// Removes the settings that would let the copy start without authentication or TLS. As for any new
/// cluster, the user has to write those.
fn leave_out_open_settings(spec: &mut Value, change: &Value, to: &str) {
    let mut left_out = json!({});
    for (path, open) in [
        ("/auth/enabled", json!(false)),
        ("/tls/client/mode", json!("Disabled")),
        ("/tls/client/mode", json!("Permissive")),
        ("/tls/peer/mode", json!("Disabled")),
    ] {
        if spec.pointer(path) == Some(&open) && change.pointer(path).is_none() {
            let keys = path.rsplit('/').filter(|key| !key.is_empty());
            let patch = |value| keys.clone().fold(value, |it, key| json!({key: it}));
            json_patch::merge(spec, &patch(Value::Null));
            json_patch::merge(&mut left_out, &patch(open));
        }
    }

    if left_out != json!({}) {
        eprintln!(
            "Note: {to} does not inherit the settings that turn authentication or TLS off. To keep \
             them, restore with --spec '{left_out}'."
        );
    }
}

/// Keeps the original's clients from reaching its copy, which would split their writes.
fn keep_clients_away(spec: &mut ClusterSpec, to: &str, original: &str) {
    // An annotation may claim a DNS name or an address. The type has to go as well, because another
    // annotation may be what keeps the load balancer private.
    let service = ServiceSpec {
        ip_family_policy: spec.service.ip_family_policy.clone(),
        ..ServiceSpec::default()
    };
    if spec.service != service {
        spec.service = service;
        eprintln!(
            "Note: {to} does not inherit spec.service from {original}, so that it cannot take over \
             its address. To expose {to}, set spec.service."
        );
    }

    // Only warn, because a workload identity or a network policy may need the labels.
    if !spec.pods.labels.is_empty() {
        eprintln!(
            "Warning: {to} inherits spec.pods.labels from {original}. A Service of your own that \
             selects only those labels sends clients to both clusters. If you have one, change the \
             labels of {to} now."
        );
    }
}

/// Fails if a cluster or PVCs with this name exist. A new cluster would start from those PVCs
/// instead of from the backup.
async fn check_name_is_unused(plugin: &Plugin, name: &str) -> anyhow::Result<()> {
    if plugin.clusters().get_opt(name).await?.is_some() {
        bail!("metastorecluster/{name} exists: choose another name, or restore with --in-place");
    }

    let selector = format!("{}={name}", names::CLUSTER_LABEL);
    let parameters = ListParams::default().labels(&selector);
    if !plugin
        .api::<PersistentVolumeClaim>()
        .list(&parameters)
        .await?
        .items
        .is_empty()
    {
        bail!(
            "data from an earlier cluster with this name still exists. Choose another name, or \
             delete that data with `kubectl delete pvc,configmap -n {} -l {selector}`",
            plugin.namespace
        );
    }
    Ok(())
}

/// Returns the name of the cluster that a backup is from, and the spec of its copy.
async fn restored_spec(
    plugin: &Plugin,
    options: &Options,
) -> anyhow::Result<(String, ClusterSpec)> {
    if let Some(store) = &options.store {
        let endpoint = options.endpoint.as_deref();
        let bucket = open_store(plugin, store, endpoint).await?;
        let line = options.line.as_deref();
        let (source, backup) = find_source(&*bucket, store, &options.backup, line).await?;
        let (original, spec) = match backup {
            Some(artifact) => recorded_spec(plugin, store, &artifact, endpoint).await?,
            None if options.spec.is_some() => (String::new(), serde_json::from_str("{}")?),
            None => bail!("only a backup records a cluster's settings. Pass them with --spec"),
        };
        return Ok((original, spec.restored_from(None, Some(source))));
    }

    let backup: MetaStoreBackup = plugin.get(&options.backup).await?;
    let spec = match original_spec(plugin, &backup).await? {
        Some(spec) => spec,
        None => {
            let artifact = backup
                .status
                .and_then(|status| status.artifact)
                .unwrap_or_default();
            match recorded_spec(plugin, &backup.spec.store_ref.name, &artifact, None).await {
                Ok((_, spec)) => spec,
                // Deserializing applies the CRD's defaults, unlike `Default`.
                Err(_) if options.spec.is_some() => serde_json::from_str("{}")?,
                Err(error) => {
                    return Err(error.context(
                        "the original cluster is gone, and its settings cannot be read. Pass them \
                         with --spec",
                    ));
                }
            }
        }
    };
    let backup_ref = Some(LocalReference {
        name: options.backup.clone(),
    });
    Ok((
        backup.spec.cluster_ref.name,
        spec.restored_from(backup_ref, None),
    ))
}

/// Returns the spec of the cluster that a MetaStoreBackup is from, if that still exists.
async fn original_spec(
    plugin: &Plugin,
    backup: &MetaStoreBackup,
) -> anyhow::Result<Option<ClusterSpec>> {
    let original = &backup.spec.cluster_ref.name;
    let source = plugin.clusters().get_opt(original).await?;

    // Prefer the last good spec, since members may be unable to start with the latest one.
    let identity = plugin
        .api::<ConfigMap>()
        .get_opt(&names::identity(original))
        .await?;
    let good_spec = identity.and_then(|identity| identity.data?.remove("goodSpec"));
    let good_spec = good_spec.and_then(|text| serde_json::from_str(&text).ok());
    Ok(good_spec.or(source.map(|source| source.spec)))
}

/// Returns the name of the cluster that a backup is from, and the settings in its manifest.
async fn recorded_spec(
    plugin: &Plugin,
    store: &str,
    artifact: &str,
    endpoint: Option<&str>,
) -> anyhow::Result<(String, ClusterSpec)> {
    let bucket = open_store(plugin, store, endpoint).await?;
    let manifest = backup_store::read_manifest(&*bucket, artifact).await?;
    let manifest = manifest.with_context(|| {
        format!("there is no backup {artifact}: see `kubectl metastore backups {store}`")
    })?;
    let spec: ClusterSpec = serde_json::from_value(manifest.origin.settings).context(
        "the manifest has no usable settings: create the cluster with bootstrap.restore.source",
    )?;

    // Whoever can write to the bucket must not get to choose the image or the Pod's Secrets.
    Ok((
        manifest.report.cluster,
        serde_json::from_value(restore_settings(&spec))?,
    ))
}

/// A cluster has no ID until its restore has finished. To restore another backup instead, the user
/// confirms the ID that it had before.
async fn id_before_unfinished_restore(plugin: &Plugin, name: &str) -> anyhow::Result<String> {
    let identity = plugin
        .api::<ConfigMap>()
        .get_opt(&names::identity(name))
        .await?;
    let persisted = identity.as_ref().map(persisted_state::read).transpose()?;
    let restore = persisted.and_then(|persisted| persisted.restore);
    let restore = restore.with_context(|| {
        format!(
            "{name} has not started yet, so it cannot be restored in place; nothing was changed"
        )
    })?;
    Ok(format!("{:x}", restore.cluster_id))
}

/// Returns the source for a point in the archive of the cluster with this ID.
fn point_in_time(
    plugin: &Plugin,
    cluster: &MetaStoreCluster,
    id: &str,
    options: &Options,
) -> anyhow::Result<RestoreSourceSpec> {
    let name = &options.backup;
    let history = cluster.spec.history.as_ref();
    let history = history.with_context(|| {
        format!("{name} does not set spec.history, so it has no archive; nothing was changed")
    })?;
    Ok(RestoreSourceSpec {
        store_ref: history.store_ref.clone(),
        artifact: None,
        history: Some(format!("{}/{name}", plugin.namespace)),
        at: options.at.clone(),
        line: Some(options.line.as_deref().unwrap_or(id).to_owned()),
    })
}

/// Replaces a cluster's data with a backup or a point in its archive, printing each step.
async fn restore_in_place(plugin: &Plugin, options: Options) -> anyhow::Result<()> {
    let (name, point) = match &options.at {
        Some(at) => (options.backup.clone(), format!("its state at {at}")),
        None => {
            let backup: MetaStoreBackup = plugin.get(&options.backup).await?;
            let status = backup.status.unwrap_or_default();
            let point = format!(
                "revision {}, from a backup that finished at {}",
                status.revision.unwrap_or(0),
                (status.finished_at).map_or_else(String::new, |time| time.0.to_string()),
            );
            (backup.spec.cluster_ref.name, point)
        }
    };
    let cluster = plugin.cluster(&name).await?;
    let id = match cluster.status.as_ref().and_then(|it| it.cluster_id.clone()) {
        Some(id) => id,
        None => id_before_unfinished_restore(plugin, &name).await?,
    };
    let source = (options.at.as_ref()).map(|_| point_in_time(plugin, &cluster, &id, &options));
    let source = source.transpose()?;

    let accept_data_loss = match options.accept_data_loss {
        Some(confirmed_id) => confirmed_id,
        None => {
            eprintln!(
                "{name} will be restored to {point}. All later writes will be lost.\nType the \
                 cluster ID, {id}, to continue:"
            );
            let mut line = String::new();
            std::io::stdin().read_line(&mut line)?;
            line.trim().to_owned()
        }
    };
    if accept_data_loss != id {
        bail!("{accept_data_loss:?} does not match the ID of {name} ({id}); nothing was changed");
    }

    let spec = TaskSpec {
        restore_in_place: Some(RestoreInPlaceTask {
            accept_data_loss,
            backup_ref: source.is_none().then_some(LocalReference {
                name: options.backup,
            }),
            source,
            safety_backup: !options.no_safety_backup,
        }),
        ..base_task_spec(&name)
    };
    let task = create_task(plugin, "restore", spec).await?;

    eprintln!("Note: Ctrl-C stops only this command, and does not cancel the task.");

    let mut last_step = String::new();
    loop {
        let status = plugin
            .api::<MetaStoreTask>()
            .get(&task)
            .await?
            .status
            .unwrap_or_default();
        if status.finished_at.is_some() {
            print_result(&status)?;
            // The first member restarts once more to unmount the backup.
            if let Err(error) = wait_for_rollout(plugin, &plugin.cluster(&name).await?).await {
                eprintln!("warning: {error:#}");
            }
            return Ok(());
        }

        let cluster = plugin.cluster(&name).await?.status.unwrap_or_default();
        // A pending task's result says what it is waiting for, such as a paused cluster.
        let wait_reason = status.result.filter(|_| status.phase == JobPhase::Pending);
        let step = wait_reason.or(cluster.operation.map(|operation| operation.step));
        if let Some(step) = step.filter(|step| *step != last_step) {
            println!("{step}");
            last_step = step;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
