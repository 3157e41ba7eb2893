//! Runs `metastore-history` for the commands that read the history.

use std::process::ExitCode;

use anyhow::anyhow;
use clap::Args;
use k8s_openapi::api::core::v1::Pod;
use kube::api::ListParams;
use metastore_operator_api::names;

use crate::plugin::{Plugin, is_running};
use crate::shell::run_connected;

#[derive(Args)]
pub(crate) struct Keys {
    /// The cluster.
    pub(crate) cluster: String,
    /// The keys: incident/ID (as `incidents` lists it), key=KEY, prefix=PREFIX, namespace/NAME,
    /// crd/NAME, or Kubernetes objects such as deployment/front.
    target: String,
    /// The namespace of the Kubernetes objects that are stored in the cluster. This differs from
    /// --namespace, which is the namespace of the MetaStoreCluster.
    #[arg(long)]
    object_namespace: Option<String>,
}

impl Keys {
    pub(crate) fn arguments(&self) -> Vec<String> {
        let mut arguments = vec![self.target.clone()];
        if let Some(namespace) = &self.object_namespace {
            arguments.push(format!("--namespace={namespace}"));
        }
        arguments
    }
}

/// Runs a read-only `metastore-history` command in an archiver Pod, which has the archive
/// credentials, or locally if the cluster has no archive.
pub(crate) async fn read_history(
    plugin: &Plugin,
    name: &str,
    command: &str,
    arguments: impl IntoIterator<Item = String>,
) -> anyhow::Result<ExitCode> {
    let mut args = vec!["metastore-history".to_owned(), command.to_owned()];
    args.extend(arguments);
    if plugin.cluster(name).await?.spec.history.is_none() {
        let service = format!("service/{name}");
        return run_connected(plugin, name, &service, None, &args).await;
    }

    let labels = format!(
        "{}={name},app.kubernetes.io/component={}",
        names::CLUSTER_LABEL,
        names::HISTORY
    );
    let pods = plugin
        .api::<Pod>()
        .list(&ListParams::default().labels(&labels))
        .await?;
    let pod = pods.iter().find(|pod| is_running(pod)).ok_or_else(|| {
        anyhow!(
            "the Deployment {} has no running Pod; see `kubectl metastore status {name}`",
            names::history(name)
        )
    })?;

    let containers = pod.spec.iter().flat_map(|spec| &spec.containers);
    let archivers = containers.filter(|container| container.name == names::HISTORY);
    for flag in archivers.flat_map(|container| container.args.iter().flatten()) {
        match flag.split_once('=') {
            Some(("--to", location)) => args.push(format!("--from={location}")),
            Some(("--age-key-file" | "--scratch-dir", _)) => args.push(flag.clone()),
            _ => {}
        }
    }
    plugin.exec_in_container(pod, names::HISTORY, args.iter().map(String::as_str))
}
