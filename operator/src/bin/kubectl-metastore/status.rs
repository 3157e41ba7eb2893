//! `status`: shows one cluster, or lists all of them.

use std::process::ExitCode;

use anyhow::Context as _;
use clap::Args;
use k8s_openapi::api::core::v1::Node;
use kube::ResourceExt;
use kube::api::{Api, ListParams};
use kube::core::DeserializeGuard;
use metastore_operator::table;
use metastore_operator_api::{ClusterStatus, MetaStoreCluster, Phase};

use crate::plugin::{Plugin, exit_code};

const ZONE_LABEL: &str = "topology.kubernetes.io/zone";

#[derive(Args)]
pub(crate) struct Options {
    /// The cluster.
    cluster: Option<String>,
    /// List clusters in all namespaces.
    #[arg(long, short = 'A', conflicts_with = "cluster")]
    all_namespaces: bool,
    /// Output format, as in `kubectl get`: json, yaml, name, wide, jsonpath=TEMPLATE.
    #[arg(long, short, value_name = "FORMAT")]
    output: Option<String>,
}

pub(crate) async fn run(plugin: &Plugin, options: Options) -> anyhow::Result<ExitCode> {
    if let Some(format) = &options.output {
        return kubectl_get(plugin, options.cluster, options.all_namespaces, format);
    }

    match &options.cluster {
        Some(cluster) => describe(plugin, cluster).await?,
        None => list(plugin, options.all_namespaces).await?,
    }
    Ok(ExitCode::SUCCESS)
}

/// Prints one cluster or all of them with `kubectl get`, in the given output format.
fn kubectl_get(
    plugin: &Plugin,
    cluster: Option<String>,
    all_namespaces: bool,
    format: &str,
) -> anyhow::Result<ExitCode> {
    let mut kubectl = plugin.connection.kubectl();
    kubectl.args(["get", "metastoreclusters"]);
    kubectl.args(["--namespace", &plugin.namespace, "--output", format]);
    kubectl
        .args(all_namespaces.then_some("--all-namespaces"))
        .args(cluster);
    Ok(exit_code(
        kubectl.status().context("failed to run kubectl")?,
    ))
}

async fn list(plugin: &Plugin, all_namespaces: bool) -> anyhow::Result<()> {
    let api: Api<DeserializeGuard<MetaStoreCluster>> = if all_namespaces {
        Api::all(plugin.client.clone())
    } else {
        plugin.api()
    };
    let clusters = api.list(&ListParams::default()).await?.items;
    if clusters.is_empty() {
        let scope = if all_namespaces {
            "any namespace"
        } else {
            &plugin.namespace
        };
        eprintln!("No MetaStoreCluster found in {scope}.");
        return Ok(());
    }

    let rows = clusters.into_iter().map(|cluster| {
        let namespace = or_unknown(cluster.namespace());
        let name = cluster.name_any();
        let status = match cluster.0 {
            Ok(cluster) => cluster.status.unwrap_or_default(),
            Err(error) => {
                eprintln!("warning: cannot decode {namespace}/{name}: {error}");
                ClusterStatus {
                    phase: Phase::Rejected,
                    ..ClusterStatus::default()
                }
            }
        };
        [
            namespace,
            name,
            format!("{:?}", status.phase),
            status.ready,
            or_unknown(status.leader),
        ]
    });

    print!(
        "{}",
        table::format(["NAMESPACE", "NAME", "PHASE", "READY", "LEADER"], rows)
    );
    Ok(())
}

async fn describe(plugin: &Plugin, name: &str) -> anyhow::Result<()> {
    let status = plugin.cluster(name).await?.status.unwrap_or_default();
    println!(
        "{name}: {:?}, {} ready, leader {}, id {}\n",
        status.phase,
        status.ready,
        or_unknown(status.leader),
        or_unknown(status.cluster_id),
    );

    let mut rows = Vec::new();
    for member in status.members {
        let zone = node_zone(plugin, member.node.as_deref()).await;
        rows.push([
            member.name,
            format!("{:?}", member.role),
            format!("{:?}", member.state),
            or_unknown(member.node),
            or_unknown(zone),
            or_unknown(member.revision),
            member.message.unwrap_or_default(),
        ]);
    }

    let header = [
        "MEMBER", "ROLE", "STATE", "NODE", "ZONE", "REVISION", "MESSAGE",
    ];
    print!(
        "{}\n{}",
        table::format(header, rows),
        table::conditions(&status.conditions)
    );
    Ok(())
}

/// Returns a node's zone. `None` if it has none or the user lacks permission to read nodes.
async fn node_zone(plugin: &Plugin, node: Option<&str>) -> Option<String> {
    let node = Api::<Node>::all(plugin.client.clone())
        .get(node?)
        .await
        .ok()?;
    node.metadata.labels?.remove(ZONE_LABEL)
}

fn or_unknown(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "<unknown>".to_owned(), |value| value.to_string())
}
