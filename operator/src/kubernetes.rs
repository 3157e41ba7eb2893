//! Kubernetes API helpers: server-side apply, merge patches, drift detection and status updates.

mod proxy;

use std::fmt::Debug;
use std::time::Duration;

use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::api::{Api, ApiResource, DeleteParams, DynamicObject, ListParams, Patch, PatchParams};
use kube::core::{DeserializeGuard, GroupVersionKind, TypeMeta};
use kube::runtime::watcher;
use kube::{Client, Config, Resource, ResourceExt};
use metastore_operator_api::names::{self, FIELD_MANAGER};
use metastore_operator_resources::{StringMap, to_json};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use sha2::{Digest, Sha256};

pub use self::proxy::write_proxy_secret;
pub(crate) use self::proxy::{is_proxy_secret_stale, proxy_environment};

/// The delay after an error. It doubles with each further error in a row.
const MIN_ERROR_DELAY: Duration = Duration::from_secs(1);
const MAX_ERROR_DELAY: Duration = Duration::from_secs(30);

/// Annotation with the hash of the object as last applied.
const APPLIED_HASH_ANNOTATION: &str = "metastore.io/applied-hash";

/// Returns the dynamic API for an object's kind and namespace.
fn dynamic_api(client: &Client, object: &Value) -> Api<DynamicObject> {
    let text = |path: &str| {
        object
            .pointer(path)
            .and_then(Value::as_str)
            .unwrap_or_default()
    };
    let (group, version) = text("/apiVersion")
        .split_once('/')
        .unwrap_or(("", text("/apiVersion")));
    let resource = ApiResource::from_gvk(&GroupVersionKind::gvk(group, version, text("/kind")));
    Api::namespaced_with(client.clone(), text("/metadata/namespace"), &resource)
}

fn name_of(object: &Value) -> &str {
    object
        .pointer("/metadata/name")
        .and_then(Value::as_str)
        .unwrap_or_default()
}

/// Formats an object as `Kind/name`.
pub(crate) fn display_name(object: &Value) -> String {
    format!(
        "{}/{}",
        object["kind"].as_str().unwrap_or_default(),
        name_of(object)
    )
}

/// Writes the object with server-side apply. Fields that we don't set are left to their managers.
/// If the object's Pods need the Secret with the proxy's credentials, writes that Secret first.
pub(crate) async fn apply(client: &Client, object: &impl Serialize) -> kube::Result<DynamicObject> {
    let object = &to_json(object);
    write_proxy_secret(client, object, &proxy_environment()).await?;
    dynamic_api(client, object)
        .patch(
            name_of(object),
            &PatchParams::apply(FIELD_MANAGER).force(),
            &Patch::Apply(object),
        )
        .await
}

/// Applies the object as a dry run, and returns the error message if that fails.
pub(crate) async fn dry_run_error(client: &Client, object: &impl Serialize) -> Option<String> {
    let object = &to_json(object);
    let parameters = PatchParams::apply(FIELD_MANAGER).dry_run();
    let api = dynamic_api(client, object);
    let result = api
        .patch(name_of(object), &parameters, &Patch::Apply(object))
        .await;
    result.err().map(|error| error_text(&error))
}

/// Returns the API server's message, or the transport error.
pub(crate) fn error_text(error: &kube::Error) -> String {
    match error {
        kube::Error::Api(status) => status.message.clone(),
        other => other.to_string(),
    }
}

pub(crate) async fn delete(client: &Client, object: &Value) -> kube::Result<()> {
    let parameters = DeleteParams::default();
    ignore_not_found(
        dynamic_api(client, object)
            .delete(name_of(object), &parameters)
            .await,
    )
}

/// How a live object compares with the desired one.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum ObjectState {
    Missing,
    /// Being deleted, and possibly blocked by a finalizer. It cannot be recreated until it is gone.
    Terminating,
    /// Every field has the desired value.
    UpToDate,
    /// Managed by the operator, but different from the desired state.
    Drifted,
    /// Not created by the operator for this cluster, so it must not be adopted.
    Foreign,
}

/// Whether the operator created the object for this cluster.
pub(crate) fn is_managed<K: ResourceExt>(object: &K, cluster: &str) -> bool {
    let has_label =
        |label: &str, expected: &str| object.labels().get(label).is_some_and(|v| v == expected);
    has_label(names::MANAGED_BY_LABEL, names::MANAGED_BY)
        && has_label(names::CLUSTER_LABEL, cluster)
}

/// Fetches the live object and compares it with the desired one.
pub(crate) async fn object_state(client: &Client, desired: &Value) -> kube::Result<ObjectState> {
    let Some(live) = dynamic_api(client, desired)
        .get_opt(name_of(desired))
        .await?
    else {
        return Ok(ObjectState::Missing);
    };
    let is_terminating = live.metadata.deletion_timestamp.is_some();
    let live = serde_json::to_value(&live).map_err(kube::Error::SerdeError)?;
    // Names can collide across clusters: the clusters `a` and `a-peer` both need a Service named
    // `a-peer`.
    let label_matches = |key: &&str| {
        let path = format!("/metadata/labels/{}", key.replace('/', "~1"));
        live.pointer(&path) == desired.pointer(&path)
    };
    let owner_labels = [names::MANAGED_BY_LABEL, names::CLUSTER_LABEL];
    Ok(if !owner_labels.iter().all(label_matches) {
        ObjectState::Foreign
    } else if is_terminating {
        ObjectState::Terminating
    } else if is_up_to_date(&live, desired) {
        ObjectState::UpToDate
    } else {
        ObjectState::Drifted
    })
}

/// Annotates the object with its hash. Drift detection ignores extra fields in the live object, so
/// it would miss a field that is dropped from the desired object. The changed hash triggers the
/// apply that removes that field.
pub(crate) fn with_applied_hash(mut object: Value) -> Value {
    object["metadata"]["annotations"][APPLIED_HASH_ANNOTATION] = short_hash(&object).into();
    object
}

/// Returns a short hash, in hexadecimal.
pub(crate) fn short_hash(value: &Value) -> String {
    let digest = Sha256::digest(value.to_string().as_bytes());
    digest
        .iter()
        .take(8)
        .map(|byte| format!("{byte:02x}"))
        .collect()
}

/// Whether `live` matches `desired`, which must come from [`with_applied_hash`]. Pod templates are
/// compared by hash only: the API server normalizes quantities and drops empty lists.
pub(crate) fn is_up_to_date(live: &Value, desired: &Value) -> bool {
    let mut desired = desired.clone();
    if let Some(template) = desired.pointer_mut("/spec/template") {
        *template = Map::new().into();
    }
    is_superset(live, &desired)
}

/// Whether `live` is a superset of `desired`. Lists must have the same length.
pub fn is_superset(live: &Value, desired: &Value) -> bool {
    match (live, desired) {
        (Value::Object(live), Value::Object(desired)) => desired
            .iter()
            .all(|(key, desired)| live.get(key).is_some_and(|live| is_superset(live, desired))),
        (Value::Array(live), Value::Array(desired)) => {
            live.len() == desired.len()
                && live
                    .iter()
                    .zip(desired)
                    .all(|(live, desired)| is_superset(live, desired))
        }
        _ => live == desired,
    }
}

/// Applies a merge patch to an existing object.
pub(crate) async fn merge<K>(api: &Api<K>, name: &str, patch: &impl Serialize) -> kube::Result<K>
where
    K: Clone + DeserializeOwned + Debug,
{
    let parameters = PatchParams {
        field_manager: Some(FIELD_MANAGER.to_owned()),
        ..PatchParams::default()
    };
    api.patch(name, &parameters, &Patch::Merge(to_json(patch)))
        .await
}

pub(crate) async fn merge_metadata<K>(
    api: &Api<K>,
    name: &str,
    metadata: ObjectMeta,
) -> kube::Result<K>
where
    K: Clone + DeserializeOwned + Debug,
{
    merge(
        api,
        name,
        &DynamicObject {
            types: None,
            metadata,
            data: Map::new().into(),
        },
    )
    .await
}

pub(crate) async fn merge_annotations<K>(
    api: &Api<K>,
    name: &str,
    annotations: StringMap,
) -> kube::Result<K>
where
    K: Clone + DeserializeOwned + Debug,
{
    merge_metadata(
        api,
        name,
        ObjectMeta {
            annotations: Some(annotations),
            ..Default::default()
        },
    )
    .await
}

/// Returns a merge patch that sets the fields of `desired`, and deletes the fields found only in
/// `stale`.
pub(crate) fn patch_with_deletions<K: Serialize>(desired: &K, stale: &K) -> Value {
    fn add_nulls(patch: &mut Value, stale: &Value) {
        let (Some(patch), Some(stale)) = (patch.as_object_mut(), stale.as_object()) else {
            return;
        };
        for (key, stale) in stale {
            add_nulls(patch.entry(key).or_insert(Value::Null), stale);
        }
    }
    let mut patch = to_json(desired);
    add_nulls(&mut patch, &to_json(stale));
    patch
}

/// Replaces the status using server-side apply, which removes omitted fields.
pub(crate) async fn write_status<K, S>(api: &Api<K>, name: &str, status: &S) -> kube::Result<()>
where
    K: Resource<DynamicType = ()> + Clone + DeserializeOwned + Debug,
    S: Serialize,
{
    write_status_if_unchanged(api, name, None, status).await
}

/// Like [`write_status`], but fails with a conflict if the object no longer has `resource_version`.
pub(crate) async fn write_status_if_unchanged<K, S>(
    api: &Api<K>,
    name: &str,
    resource_version: Option<String>,
    status: &S,
) -> kube::Result<()>
where
    K: Resource<DynamicType = ()> + Clone + DeserializeOwned + Debug,
    S: Serialize,
{
    let body = DynamicObject {
        types: Some(TypeMeta::resource::<K>()),
        metadata: ObjectMeta {
            name: Some(name.to_owned()),
            resource_version,
            ..Default::default()
        },
        data: Value::from_iter([("status", to_json(status))]),
    };
    let parameters = PatchParams::apply(FIELD_MANAGER).force();
    ignore_not_found(
        api.patch_status(name, &parameters, &Patch::Apply(&body))
            .await,
    )
}

/// Exponential backoff. The jitter spreads out the retries of requests that failed at the same
/// time.
pub(crate) fn error_delay(failures: u32) -> Duration {
    let factor = 2_u32.saturating_pow(failures.saturating_sub(1));
    let delay = MIN_ERROR_DELAY.saturating_mul(factor).min(MAX_ERROR_DELAY);
    delay.mul_f64(rand::random_range(0.75..=1.0))
}

/// Treats 404 Not Found as success.
pub(crate) fn ignore_not_found<T>(result: kube::Result<T>) -> kube::Result<()> {
    match result {
        Ok(_) => Ok(()),
        Err(kube::Error::Api(status)) if status.code == 404 => Ok(()),
        Err(error) => Err(error),
    }
}

/// Lists the custom resources that can be decoded. Their own controller reports the others.
///
/// A missing CRD counts as an empty list. During an uninstall, the operator may still have to
/// finalize a MetaStoreCluster after the CRDs of backups and tasks have been deleted.
pub(crate) async fn list_decodable<K>(
    api: &Api<DeserializeGuard<K>>,
    parameters: &ListParams,
) -> kube::Result<Vec<K>>
where
    K: Resource + Clone + DeserializeOwned + Debug,
{
    match api.list(parameters).await {
        Err(kube::Error::Api(status)) if status.code == 404 => Ok(Vec::new()),
        listed => Ok(listed?
            .into_iter()
            .filter_map(|object| object.0.ok())
            .collect()),
    }
}

/// Lists custom resources, and returns those that cannot be decoded separately. Use it to decide
/// about a deletion, because such an object may still need what would be deleted.
pub(crate) async fn list_with_undecodable<K>(
    client: &Client,
    namespace: &str,
) -> kube::Result<(Vec<K>, Vec<DynamicObject>)>
where
    K: Resource<DynamicType = ()> + DeserializeOwned,
{
    let resource = ApiResource::erase::<K>(&());
    let api = Api::<DynamicObject>::namespaced_with(client.clone(), namespace, &resource);

    let mut decoded = Vec::new();
    let mut undecodable = Vec::new();
    for object in api.list(&ListParams::default()).await? {
        match serde_json::from_value(to_json(&object)) {
            Ok(object) => decoded.push(object),
            Err(_) => undecodable.push(object),
        }
    }
    Ok((decoded, undecodable))
}

/// Whether the API server would reject the same request again: it is invalid, or is denied.
pub(crate) fn is_rejection(error: &kube::Error) -> bool {
    match error {
        kube::Error::Api(status) => [400, 422].contains(&status.code) || is_denied(status),
        _ => false,
    }
}

/// For up to 30 s after a CRD is installed, admission fails with 403 because it does not know the
/// kind of an owner yet. That is not a denial.
pub(crate) fn is_denied(status: &kube::core::Status) -> bool {
    status.code == 403 && !status.message.contains("cannot find RESTMapping")
}

pub(crate) fn uid_of<K: Resource>(object: &K) -> String {
    object.meta().uid.clone().unwrap_or_default()
}

/// Creates a client whose requests time out. Not suitable for watches.
///
/// # Errors
/// Returns the `kube::Error` if the configuration is invalid. Treat it as fatal.
pub fn client_with_timeout(config: &Config, timeout: Duration) -> kube::Result<Client> {
    let mut config = config.clone();
    config.connect_timeout = Some(timeout);
    config.read_timeout = Some(timeout);
    config.write_timeout = Some(timeout);
    // Idle time between requests does not count toward the read timeout.
    config.reset_reader_on_write = true;
    // kube would retry 15 times over five minutes. We prefer to fail, report the error and requeue.
    config.default_retry = false;
    Client::try_from(config)
}

/// Returns an API for one namespace, or for all namespaces.
pub(crate) fn scoped_api<K>(client: &Client, namespace: Option<&str>) -> Api<K>
where
    K: Resource<Scope = k8s_openapi::NamespaceResourceScope>,
    <K as Resource>::DynamicType: Default,
{
    match namespace {
        Some(namespace) => Api::namespaced(client.clone(), namespace),
        None => Api::all(client.clone()),
    }
}

/// Reads a string from a Secret. `None` if it is missing, empty or not UTF-8.
pub(crate) fn secret_string(secret: &Secret, key: &str) -> Option<String> {
    let bytes = &secret.data.as_ref()?.get(key)?.0;
    let text = String::from_utf8(bytes.clone()).ok()?;
    (!text.is_empty()).then_some(text)
}

/// Returns the label selector for the objects that the operator created for a cluster.
pub(crate) fn child_selector(cluster: &str) -> String {
    let managed_by = names::MANAGED_BY_LABEL;
    let cluster_label = names::CLUSTER_LABEL;
    format!(
        "{managed_by}={},{cluster_label}={cluster}",
        names::MANAGED_BY
    )
}

/// Restricts a watch to objects that the operator manages.
pub(crate) fn child_watch_config() -> watcher::Config {
    watcher::Config::default().labels(&format!(
        "{}={}",
        names::MANAGED_BY_LABEL,
        names::MANAGED_BY
    ))
}

/// Formats an error chain for a status or an Event. Kubernetes API errors are reduced to their
/// message, and a cause is omitted if an outer error already quotes it.
pub fn format_error_chain(error: &anyhow::Error) -> String {
    let mut parts: Vec<String> = Vec::new();
    for cause in error.chain() {
        if let Some(error @ kube::Error::Api(_)) = cause.downcast_ref() {
            parts.push(error_text(error));
            break;
        }
        let text = cause.to_string();
        if !parts.iter().any(|part| part.contains(&text)) {
            parts.push(text);
        }
    }
    parts.join(": ")
}
