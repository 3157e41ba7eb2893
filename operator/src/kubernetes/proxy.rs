//! Reads the operator's HTTP proxy variables, and stores those with credentials in a Secret for the
//! Pods that use a bucket.

use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use kube::api::{Api, Patch, PatchParams, PostParams};
use kube::{Client, ResourceExt};
use metastore_operator_api::names;
use metastore_operator_resources::{PROXY_SECRET, StringMap, proxy_secret_entries, string_map};
use serde::Deserialize as _;
use serde_json::Value;

/// Returns the operator's proxy variables. Outside Kubernetes, they say nothing about the Pods'
/// network.
pub(crate) fn proxy_environment() -> StringMap {
    let variable = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
    if variable("KUBERNETES_SERVICE_HOST").is_none() {
        return StringMap::new();
    }

    let entry = |name: &str| {
        Some((
            name.to_owned(),
            variable(name).or(variable(&name.to_lowercase()))?,
        ))
    };
    ["HTTP_PROXY", "HTTPS_PROXY", "NO_PROXY"]
        .into_iter()
        .filter_map(entry)
        .collect()
}

/// Writes [`PROXY_SECRET`] if the Pods of `workload` refer to it. The workload's owners become
/// owners of the Secret, so Kubernetes deletes it with the last object that needs it.
///
/// # Errors
/// Fails if an API request fails, or if a Secret with that name belongs to somebody else.
pub async fn write_proxy_secret(
    client: &Client,
    workload: &Value,
    environment: &StringMap,
) -> kube::Result<()> {
    if !refers_to_secret(workload) {
        return Ok(());
    }
    let metadata = ObjectMeta::deserialize(&workload["metadata"]);
    let metadata = metadata.map_err(kube::Error::SerdeError)?;
    let namespace = metadata.namespace.unwrap_or_default();
    let api: Api<Secret> = Api::namespaced(client.clone(), &namespace);

    let is_ours = |secret: &Secret| {
        let manager = secret.labels().get(names::MANAGED_BY_LABEL);
        manager.is_some_and(|manager| manager == names::MANAGED_BY)
    };
    let existing = api.get_opt(PROXY_SECRET).await?.filter(is_ours);
    let mut secret = existing.clone().unwrap_or_else(|| Secret {
        metadata: ObjectMeta {
            name: Some(PROXY_SECRET.to_owned()),
            labels: Some(string_map([(names::MANAGED_BY_LABEL, names::MANAGED_BY)])),
            ..Default::default()
        },
        ..Default::default()
    });

    let entries = proxy_secret_entries(environment).into_iter();
    let data = secret.data.get_or_insert_default();
    data.extend(entries.map(|(name, url)| (name, ByteString(url.into_bytes()))));
    let owners = secret.owner_references_mut();
    for owner in metadata.owner_references.into_iter().flatten() {
        if owners.iter().all(|known| known.uid != owner.uid) {
            owners.push(OwnerReference {
                controller: None,
                block_owner_deletion: None,
                ..owner
            });
        }
    }

    match existing {
        None => api.create(&PostParams::default(), &secret).await.map(drop),
        Some(existing) if existing == secret => Ok(()),
        // The patch includes the resource version, so it cannot drop an owner that was just added.
        Some(_) => api
            .patch(PROXY_SECRET, &PatchParams::default(), &Patch::Merge(secret))
            .await
            .map(drop),
    }
}

/// Whether the proxy has credentials that [`PROXY_SECRET`] lacks.
pub(crate) async fn is_proxy_secret_stale(
    api: &Api<Secret>,
    environment: &StringMap,
) -> kube::Result<bool> {
    let entries = proxy_secret_entries(environment);
    if entries.is_empty() {
        return Ok(false);
    }
    let secret = api.get_opt(PROXY_SECRET).await?;
    let data = secret.and_then(|secret| secret.data).unwrap_or_default();
    Ok(entries
        .iter()
        .any(|(name, url)| data.get(name).is_none_or(|it| it.0 != url.as_bytes())))
}

fn refers_to_secret(workload: &Value) -> bool {
    let pod = &workload["spec"]["template"]["spec"];
    ["initContainers", "containers"]
        .iter()
        .filter_map(|field| pod[field].as_array())
        .flatten()
        .filter_map(|container| container["env"].as_array())
        .flatten()
        .any(|variable| variable["valueFrom"]["secretKeyRef"]["name"] == PROXY_SECRET)
}
