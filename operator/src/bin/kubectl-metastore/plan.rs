//! `plan`: shows the operator's next step.

use std::process::ExitCode;

use anyhow::{Context as _, anyhow};
use clap::{Args, Parser as _};
use k8s_openapi::api::core::v1::Pod;
use kube::api::{Api, ListParams};
use metastore_operator::manager;

use crate::plugin::{Plugin, is_running};

/// The label that the Helm chart puts on the operator's Pods.
const OPERATOR_LABEL: &str = "app.kubernetes.io/name=metastore-operator";

#[derive(Args)]
pub(crate) struct Options {
    /// The cluster.
    cluster: String,
    /// A spec change to preview, as in kubectl patch --type=merge: `{"replicas": 5}`.
    #[arg(long)]
    spec: Option<String>,
    /// The operator's namespace. Default: search all namespaces.
    #[arg(long)]
    operator_namespace: Option<String>,
    /// Compute the plan locally. Requires access to the Pod IPs and the cluster's Secrets.
    #[arg(long)]
    local: bool,
}

/// Runs `plan` in the operator's Pod, which can reach the members and read their Secrets.
pub(crate) async fn run(plugin: &Plugin, options: Options) -> anyhow::Result<ExitCode> {
    let cluster = options.cluster.as_str();
    let spec = options.spec.as_deref();
    let mut args = vec!["plan", "--namespace", &plugin.namespace, cluster];
    if let Some(spec) = spec {
        args.extend(["--spec", spec]);
    }

    if options.local {
        let args = ["metastore-operator"].into_iter().chain(args);
        let settings = metastore_operator::settings::Settings::try_parse_from(args)?;
        manager::plan(
            plugin.client.clone(),
            &settings,
            &plugin.namespace,
            cluster,
            spec,
        )
        .await?;
        return Ok(ExitCode::SUCCESS);
    }

    let pods: Api<Pod> = match &options.operator_namespace {
        Some(namespace) => Api::namespaced(plugin.client.clone(), namespace),
        None => Api::all(plugin.client.clone()),
    };
    let pods = pods
        .list(&ListParams::default().labels(OPERATOR_LABEL))
        .await
        .context("cannot find the operator; set --operator-namespace")?;
    let pod = pods.iter().find(|pod| is_running(pod)).ok_or_else(|| {
        anyhow!("no operator Pod is running; use --local to plan on this machine")
    })?;

    plugin.exec_in_container(
        pod,
        "operator",
        ["metastore-operator"].into_iter().chain(args),
    )
}
