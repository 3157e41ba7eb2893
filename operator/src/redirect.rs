//! Redirects the source etcd's Service to a MetaStore cluster during live migration, and restores
//! it on rollback.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use futures::future::join_all;
use k8s_openapi::api::core::v1::{Secret, Service, ServicePort, ServiceSpec};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kube::ResourceExt;
use kube::api::{Api, ListParams, ObjectMeta};
use metastore_operator_api::{JobPhase, MetaStoreCluster, names};
use metastore_operator_resources::{Cluster, string_map};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tonic::transport::Uri;

use crate::kubernetes::{merge, patch_with_deletions, secret_string};
use crate::member_client::{MemberClient, TlsFiles};

/// Annotation on a redirected Service that holds its original selector and ports.
const ORIGINAL_TARGET_ANNOTATION: &str = "metastore.io/original-target";

#[derive(Debug, Deserialize, PartialEq, Serialize)]
struct ServiceTarget {
    selector: BTreeMap<String, String>,
    ports: Vec<ServicePort>,
}

/// Redirects a Service to a cluster. Idempotent. Returns the task's final phase and result message.
/// `source_id` is the ID of the mirrored cluster, or 0 if it is unknown.
pub(crate) async fn redirect(
    api: &Api<Service>,
    clusters: &Api<MetaStoreCluster>,
    secrets: &Api<Secret>,
    cluster: &Cluster<'_>,
    source_id: u64,
    name: &str,
) -> kube::Result<(JobPhase, String)> {
    let Some(service) = api.get_opt(name).await? else {
        return Ok((JobPhase::Failed, format!("there is no Service {name}")));
    };
    let before = match redirectable_target(&service) {
        Ok(before) => before,
        Err(reason) => return Ok((JobPhase::Failed, format!("the Service {name} {reason}"))),
    };

    let mut message = format!("{name} now routes new connections to this cluster");
    let selector = cluster.serving_selector();
    // Detect an earlier redirect by the selector rather than by our annotation. Reapplying etcd's
    // Helm chart resets the selector but leaves the annotation in place.
    if before.selector == selector {
        return Ok((JobPhase::Succeeded, message));
    }

    // A Service that was redirected before leads to an earlier mirror, whose ID proves nothing.
    let was_redirected = selected_cluster(&before).is_some()
        && service
            .annotations()
            .contains_key(ORIGINAL_TARGET_ANNOTATION);
    if !was_redirected {
        match cluster_id_behind(&service, &before, secrets, cluster).await? {
            Some(id) if id == source_id => {}
            Some(id) if source_id != 0 => {
                let why = format!(
                    "the Service {name} leads to the cluster {id:x}, but this cluster mirrors \
                     {source_id:x}; nothing was changed"
                );
                return Ok((JobPhase::Failed, why));
            }
            // etcd's NetworkPolicy may admit the members, but not the operator.
            _ => message += "; the operator could not check that it led to the mirrored etcd",
        }
    }

    // If the Service still selects a mirror that was deleted, the way back is the one to etcd.
    let mut annotation = serde_json::to_string(&before).map_err(kube::Error::SerdeError)?;
    if let Some(recorded) = service.annotations().get(ORIGINAL_TARGET_ANNOTATION)
        && let Some(earlier) = selected_cluster(&before)
        && clusters.get_metadata_opt(earlier).await?.is_none()
    {
        annotation.clone_from(recorded);
    }

    let after = ServiceTarget {
        selector,
        ports: before.ports.iter().map(to_member_port).collect(),
    };
    merge(
        api,
        name,
        &retarget_patch(&service, &before, &after, Some(&annotation)),
    )
    .await?;
    Ok((JobPhase::Succeeded, message))
}

/// Returns the ID of the cluster that responds at a Service's client port, if any does.
async fn cluster_id_behind(
    service: &Service,
    target: &ServiceTarget,
    secrets: &Api<Secret>,
    cluster: &Cluster<'_>,
) -> kube::Result<Option<u64>> {
    let address = || {
        let ip = service.spec.as_ref()?.cluster_ip.as_ref()?.parse().ok()?;
        let port = target.ports.iter().find(|port| is_client_port(port))?.port;
        Some(SocketAddr::new(ip, port.try_into().ok()?))
    };
    let (Some(address), Some(mirror)) = (address(), &cluster.spec.bootstrap.mirror) else {
        return Ok(None);
    };
    let url = format!("http://{address}");
    let mut clients = vec![MemberClient::new(&url, "", None)];

    if let Some(reference) = &mirror.tls_secret_ref
        && let Some(secret) = secrets.get_opt(&reference.name).await?
    {
        let [ca, certificate, key] = ["ca.crt", "tls.crt", "tls.key"]
            .map(|key| secret_string(&secret, key).unwrap_or_default().into_bytes());
        let tls = TlsFiles {
            ca,
            certificate,
            key,
        };
        // etcd's certificate may have any of the names by which clients reach it.
        let name = service.name_any();
        let qualified = format!("{name}.{}.svc", cluster.namespace);
        let full = format!("{qualified}.{}", cluster.spec.cluster_domain);
        let endpoints = mirror.endpoints.iter();
        let hosts = endpoints.filter_map(|url| Some(url.parse::<Uri>().ok()?.host()?.to_owned()));
        for host in hosts.chain([name, qualified, full]) {
            clients.push(MemberClient::new(&url, &host, Some(&tls)));
        }
    }

    let mut calls = Vec::new();
    for client in clients.iter().flatten() {
        calls.push(client.cluster_id_without_login());
    }
    Ok(join_all(calls).await.into_iter().flatten().next())
}

/// Restores the target that a Service had before [`redirect`]. Idempotent.
pub(crate) async fn revert(
    api: &Api<Service>,
    cluster: &Cluster<'_>,
    name: &str,
) -> kube::Result<(JobPhase, String)> {
    let Some(service) = api.get_opt(name).await? else {
        return Ok((JobPhase::Failed, format!("there is no Service {name}")));
    };
    let message = format!("{name} was reverted to its original target");
    let Some(annotation) = service.annotations().get(ORIGINAL_TARGET_ANNOTATION) else {
        return report_nothing_to_revert(api, cluster, name).await;
    };
    let original: ServiceTarget = match serde_json::from_str(annotation) {
        Ok(original) => original,
        Err(error) => {
            let why = format!(
                "the annotation {ORIGINAL_TARGET_ANNOTATION} of the Service {name} is invalid: \
                 {error}"
            );
            return Ok((JobPhase::Failed, why));
        }
    };
    let current = service.spec.as_ref().and_then(|spec| spec.selector.clone());
    let current = ServiceTarget {
        selector: current.unwrap_or_default(),
        ports: Vec::new(),
    };

    // Only the cluster that serves the clients knows whether it has cut over.
    if let Some(other) = selected_cluster(&current).filter(|other| *other != cluster.name)
        && current.selector != original.selector
    {
        let why = format!("the Service {name} is redirected to another cluster, {other}");
        return Ok((JobPhase::Failed, why));
    }

    merge(
        api,
        name,
        &retarget_patch(&service, &current, &original, None),
    )
    .await?;
    Ok((JobPhase::Succeeded, message))
}

/// The name of the MetaStoreCluster whose members a Service selects, if any.
fn selected_cluster(target: &ServiceTarget) -> Option<&str> {
    target
        .selector
        .get(names::CLUSTER_LABEL)
        .map(String::as_str)
}

/// Returns the outcome of reverting a Service that has no recorded target. The revert may already
/// have happened, or the user may have named the wrong Service. Success must mean that no
/// redirected client is left, because the user's next step is to delete the cluster.
async fn report_nothing_to_revert(
    api: &Api<Service>,
    cluster: &Cluster<'_>,
    name: &str,
) -> kube::Result<(JobPhase, String)> {
    let selector = cluster.serving_selector();
    let services = api.list(&ListParams::default()).await?;
    let redirected: Vec<_> = services
        .iter()
        .filter(|it| redirectable_target(it).is_ok_and(|target| target.selector == selector))
        .map(ResourceExt::name_any)
        .collect();

    if redirected.is_empty() {
        let message = format!("{name} is not redirected to this cluster; nothing was changed");
        return Ok((JobPhase::Succeeded, message));
    }
    let why = format!(
        "the Service {name} has no original target to revert to; these Services still route to \
         this cluster: {}",
        redirected.join(", ")
    );
    Ok((JobPhase::Failed, why))
}

/// Returns the target of a Service, or the reason why it cannot be redirected.
fn redirectable_target(service: &Service) -> Result<ServiceTarget, &'static str> {
    let manager = service.labels().get(names::MANAGED_BY_LABEL);
    if manager.is_some_and(|manager| manager == names::MANAGED_BY) {
        return Err("is managed by the operator, which would revert the change");
    }
    let spec = service.spec.clone().unwrap_or_default();
    if spec.cluster_ip.as_deref() == Some("None") {
        return Err("is headless, and this cluster needs its DNS records to reach etcd");
    }
    let selector = spec.selector.unwrap_or_default();
    if selector.is_empty() {
        return Err("has no selector");
    }
    let ports = spec.ports.unwrap_or_default();
    if !ports.iter().any(is_client_port) {
        return Err("has neither port 2379 nor a port with 'client' in its name");
    }
    Ok(ServiceTarget { selector, ports })
}

fn is_client_port(port: &ServicePort) -> bool {
    port.port == i32::from(names::CLIENT_PORT)
        || port
            .name
            .as_ref()
            .is_some_and(|name| name.contains("client"))
}

/// Retargets `port` to the members' client port if it serves etcd clients. Other ports are
/// unchanged.
fn to_member_port(port: &ServicePort) -> ServicePort {
    let mut port = port.clone();
    if is_client_port(&port) {
        port.target_port = Some(IntOrString::Int(names::CLIENT_PORT.into()));
    }
    port
}

fn retarget_patch(
    service: &Service,
    from: &ServiceTarget,
    to: &ServiceTarget,
    annotation: Option<&str>,
) -> Value {
    let patch = |target: &ServiceTarget, annotation: Option<&str>| Service {
        metadata: ObjectMeta {
            // Pass the resource version, so that we don't overwrite a concurrent change.
            resource_version: service.resource_version(),
            annotations: Some(
                annotation
                    .map(|annotation| string_map([(ORIGINAL_TARGET_ANNOTATION, annotation)]))
                    .unwrap_or_default(),
            ),
            ..Default::default()
        },
        spec: Some(ServiceSpec {
            selector: Some(target.selector.clone()),
            ports: Some(target.ports.clone()),
            ..Default::default()
        }),
        status: None,
    };
    patch_with_deletions(&patch(to, annotation), &patch(from, Some("")))
}
