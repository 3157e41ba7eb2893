//! Redirects the source etcd's Service to a MetaStore cluster during live migration, and restores
//! it on rollback.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Service, ServicePort, ServiceSpec};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kube::ResourceExt;
use kube::api::{Api, ObjectMeta};
use metastore_operator_api::{JobPhase, names};
use metastore_operator_resources::{Cluster, string_map};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::kubernetes::{merge, patch_with_deletions};

/// Annotation on a redirected Service that holds its original selector and ports.
const ORIGINAL_TARGET_ANNOTATION: &str = "metastore.io/original-target";

#[derive(Debug, Deserialize, PartialEq, Serialize)]
struct ServiceTarget {
    selector: BTreeMap<String, String>,
    ports: Vec<ServicePort>,
}

/// Redirects a Service to a cluster. Idempotent. Returns the task's final phase and result message.
pub(crate) async fn redirect(
    api: &Api<Service>,
    cluster: &Cluster<'_>,
    name: &str,
) -> kube::Result<(JobPhase, String)> {
    let Some(service) = api.get_opt(name).await? else {
        return Ok((JobPhase::Failed, format!("there is no Service {name}")));
    };
    let before = match redirectable_target(&service) {
        Ok(before) => before,
        Err(reason) => return Ok((JobPhase::Failed, format!("the Service {name} {reason}"))),
    };

    let message = format!("{name} now routes new connections to this cluster");
    let selector = cluster.serving_selector();
    // Detect an earlier redirect by the selector rather than by our annotation. Reapplying etcd's
    // Helm chart resets the selector but leaves the annotation in place.
    if before.selector == selector {
        return Ok((JobPhase::Succeeded, message));
    }

    let annotation = serde_json::to_string(&before).map_err(kube::Error::SerdeError)?;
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

/// Restores the target that a Service had before [`redirect`]. Idempotent.
pub(crate) async fn revert(api: &Api<Service>, name: &str) -> kube::Result<(JobPhase, String)> {
    let Some(service) = api.get_opt(name).await? else {
        return Ok((JobPhase::Failed, format!("there is no Service {name}")));
    };
    let message = format!("{name} was reverted to its original target");
    let Some(annotation) = service.annotations().get(ORIGINAL_TARGET_ANNOTATION) else {
        return Ok((JobPhase::Succeeded, message));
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
    merge(
        api,
        name,
        &retarget_patch(&service, &current, &original, None),
    )
    .await?;
    Ok((JobPhase::Succeeded, message))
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
