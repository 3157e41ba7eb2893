//! Observes the Pods that archive a cluster's history, and the Job that tests restoring from their
//! archive.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::Context as _;
use axum::body::Body;
use futures::future::join_all;
use hyper_util::client::legacy::Client as HttpClient;
use hyper_util::rt::TokioExecutor;
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::{Pod, Secret};
use kube::api::Api;
use kube::{Client, ResourceExt};
use metastore_operator_api::names;
use metastore_operator_core::{HistoryObservation, HistoryReport, JobPurpose};
use metastore_operator_resources::{Cluster, history_secrets, to_json};

use crate::job_state::job_state;
use crate::kubernetes::{is_proxy_secret_stale, short_hash};
use crate::waiting::detailed_waiting_reason;

/// Timeout of a status request to an archiver Pod. It is short, because the archiver responds from
/// memory.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);
const MAX_STATUS_BYTES: usize = 1 << 20;
/// Maximum length of an archiver's error message when it is copied into the MetaStoreCluster's
/// status.
const MAX_ERROR_CHARS: usize = 600;

pub(crate) async fn observe(
    client: &Client,
    cluster: &Cluster<'_>,
    pods: &BTreeMap<String, Pod>,
) -> kube::Result<HistoryObservation> {
    let mut observed = HistoryObservation::default();
    let Some(history) = &cluster.spec.history else {
        return Ok(observed);
    };
    if cluster.history_store.is_none() {
        observed.missing_store = Some(history.store_ref.name.clone());
    }

    let is_archiver = |pod: &&Pod| {
        let component = pod.labels().get("app.kubernetes.io/component");
        let has_failed = pod
            .status
            .as_ref()
            .is_some_and(|s| s.phase.as_deref() == Some("Failed"));
        component.is_some_and(|component| component == names::HISTORY)
            && pod.metadata.deletion_timestamp.is_none()
            && !has_failed
    };
    let pods: Vec<_> = pods.values().filter(is_archiver).collect();
    for (pod, response) in pods
        .iter()
        .zip(join_all(pods.iter().map(|pod| fetch_status(pod))).await)
    {
        match response {
            Ok(report) => observed.reports.push(report),
            Err(error) => {
                let cause = detailed_waiting_reason(client, pod).await;
                let cause = cause.map_or_else(|| format!("{error:#}"), |it| it.to_string());
                observed.problem = format!("the Pod {} is not responding: {cause}", pod.name_any());
            }
        }
    }
    if pods.is_empty() {
        observed.problem = missing_pod_reason(client, cluster).await?;
    }
    let secrets: Api<Secret> = Api::namespaced(client.clone(), cluster.namespace);
    let mut contents = Vec::new();
    let secret_names = cluster
        .history_store
        .map(|store| history_secrets(cluster, store));
    for name in secret_names.unwrap_or_default() {
        contents.push(secrets.get_opt(&name).await?.and_then(|secret| secret.data));
    }
    // A new hash has the Deployment applied, which writes the proxy's Secret and restarts the Pod.
    // The proxy's password itself stays out of the hash, from which a weak one could be guessed.
    let uses_bucket = cluster.history_store.is_some_and(|it| it.pvc.is_none());
    if uses_bucket && is_proxy_secret_stale(&secrets, &cluster.platform.proxy_environment).await? {
        contents.push(None);
    }
    observed.secrets_hash = short_hash(&to_json(contents));
    let test_restore = names::history_test_restore(cluster.name);
    observed.test_restore = job_state(
        client,
        cluster.namespace,
        &test_restore,
        cluster.uid,
        JobPurpose::Verify,
    )
    .await?;
    Ok(observed)
}

async fn fetch_status(pod: &Pod) -> anyhow::Result<HistoryReport> {
    let address = status_address(pod).context("it has no IP address")?;
    let call = async {
        let client = HttpClient::builder(TokioExecutor::new()).build_http::<Body>();
        let response = client
            .get(format!("http://{address}/status").parse()?)
            .await?;
        anyhow::Ok(axum::body::to_bytes(Body::new(response.into_body()), MAX_STATUS_BYTES).await?)
    };
    let body = tokio::time::timeout(STATUS_TIMEOUT, call).await;
    let body = body.context("timed out; check the NetworkPolicies and the Pod's node")??;
    let mut report: HistoryReport = serde_json::from_slice(&body)?;
    report.error = report.error.chars().take(MAX_ERROR_CHARS).collect();
    Ok(report)
}

fn status_address(pod: &Pod) -> Option<SocketAddr> {
    let mut containers = pod.spec.as_ref()?.containers.iter();
    let container = containers.find(|container| container.name == names::HISTORY)?;
    let port = u16::try_from(container.ports.as_ref()?.first()?.container_port).ok()?;
    Some(SocketAddr::new(
        pod.status.as_ref()?.pod_ip.as_ref()?.parse().ok()?,
        port,
    ))
}

/// Explains why the archiver Deployment has no Pod, using its `ReplicaFailure` condition if
/// present.
async fn missing_pod_reason(client: &Client, cluster: &Cluster<'_>) -> kube::Result<String> {
    let name = names::history(cluster.name);
    let api: Api<Deployment> = Api::namespaced(client.clone(), cluster.namespace);
    let conditions = api
        .get_opt(&name)
        .await?
        .and_then(|deployment| deployment.status?.conditions);
    let failure = conditions
        .into_iter()
        .flatten()
        .find(|c| c.type_ == "ReplicaFailure");
    let cause = failure.and_then(|failure| failure.message);
    Ok(cause.unwrap_or_else(|| format!("the Deployment {name} has no Pod")))
}
