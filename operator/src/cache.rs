//! Caches of the objects that reconciliations read, kept up to date by watches.
//!
//! They trigger reconciliations, and serve the reads of a [cached pass](crate::cached_pass).
//! Secrets are not cached, because the operator has no permission to list them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use axum::extract::Query;
use axum::http::{StatusCode, Uri};
use futures::StreamExt;
use futures::channel::mpsc::{UnboundedReceiver, unbounded};
use k8s_openapi::api::apps::v1::{Deployment, StatefulSet};
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::{ConfigMap, PersistentVolumeClaim, Pod, Service, ServiceAccount};
use k8s_openapi::api::networking::v1::NetworkPolicy;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use kube::api::{Api, ApiResource, DynamicObject};
use kube::core::{GroupVersionKind, Status, TypeMeta};
use kube::runtime::watcher::{self, Event};
use kube::{Client, Resource, ResourceExt};
use metastore_operator_api::{
    MetaStoreBackup, MetaStoreBackupSchedule, MetaStoreBackupStore, MetaStoreCluster,
    MetaStoreTask, MetaStoreUser, names,
};
use metastore_operator_resources::{Capabilities, StringMap, to_json};
use parking_lot::{Mutex, RwLock};

use crate::kubernetes::{child_watch_config, error_delay};
use crate::telemetry::{Telemetry, Watch};

/// Number of objects per page of a list. A decoded page takes about ten times the memory of its
/// JSON.
const PAGE_SIZE: u32 = 50;
/// A watch that fails after this long does not continue a streak of failures.
const STABLE_AFTER: Duration = Duration::from_secs(60);
/// How often to check whether an optional API has been discovered.
const DISCOVERY_POLL_INTERVAL: Duration = Duration::from_secs(5);

/// Whether an optional API is installed.
type IsInstalled = fn(Capabilities) -> bool;

/// The cached kinds.
fn kinds() -> Vec<(ApiResource, Option<IsInstalled>)> {
    let required = [
        ApiResource::erase::<MetaStoreCluster>(&()),
        ApiResource::erase::<MetaStoreBackup>(&()),
        ApiResource::erase::<MetaStoreBackupSchedule>(&()),
        ApiResource::erase::<MetaStoreBackupStore>(&()),
        ApiResource::erase::<MetaStoreTask>(&()),
        ApiResource::erase::<MetaStoreUser>(&()),
        ApiResource::erase::<ConfigMap>(&()),
        ApiResource::erase::<Deployment>(&()),
        ApiResource::erase::<Job>(&()),
        ApiResource::erase::<NetworkPolicy>(&()),
        ApiResource::erase::<PersistentVolumeClaim>(&()),
        ApiResource::erase::<Pod>(&()),
        ApiResource::erase::<PodDisruptionBudget>(&()),
        ApiResource::erase::<Service>(&()),
        ApiResource::erase::<ServiceAccount>(&()),
        ApiResource::erase::<StatefulSet>(&()),
    ];
    let optional = |group: &str, kind: &str, is_installed: IsInstalled| {
        let kind = GroupVersionKind::gvk(group, "v1", kind);
        (ApiResource::from_gvk(&kind), Some(is_installed))
    };

    let required = required.into_iter().map(|resource| (resource, None));
    required
        .chain([
            optional("cert-manager.io", "Certificate", |it| it.cert_manager),
            optional("monitoring.coreos.com", "PodMonitor", |it| it.prometheus),
        ])
        .collect()
}

/// An object in a cache.
pub(crate) struct Cached {
    pub(crate) namespace: String,
    pub(crate) labels: StringMap,
    /// The name of the cluster that the object belongs to. For a MetaStoreCluster, its own name.
    pub(crate) cluster: Option<String>,
    /// The object as JSON, which takes far less memory than the decoded object.
    json: String,
}

/// By namespace and name.
type Objects = BTreeMap<(String, String), Cached>;
type Subscriber = Box<dyn Fn(&Cached) + Send>;

/// The caches of all kinds and namespaces.
#[derive(Default)]
pub struct Caches {
    caches: RwLock<Vec<Arc<Cache>>>,
    subscribers: Mutex<Vec<Subscriber>>,
}

/// The objects of one kind.
struct Cache {
    resource: ApiResource,
    /// `None` is all namespaces.
    namespace: Option<String>,
    /// `None` before the first list, and from a failure of the watch until the next list.
    objects: RwLock<Option<Objects>>,
}

impl Caches {
    /// Starts to fill the caches for one namespace, or for all.
    pub(crate) fn start(
        self: &Arc<Self>,
        client: &Client,
        namespace: Option<&str>,
        telemetry: &Telemetry,
        capabilities: &Arc<ArcSwap<Capabilities>>,
    ) {
        for (resource, is_installed) in kinds() {
            // The operator also works without the optional APIs.
            let health = is_installed
                .is_none()
                .then(|| telemetry.add_watch(&resource.kind));
            let cache = Arc::new(Cache {
                resource,
                namespace: namespace.map(str::to_owned),
                objects: RwLock::default(),
            });
            self.caches.write().push(cache.clone());

            let caches = self.clone();
            let client = client.clone();
            let capabilities = capabilities.clone();
            let is_served = move || is_installed.is_none_or(|check| check(**capabilities.load()));
            tokio::spawn(async move {
                cache
                    .run(&caches, &client, is_served, health.as_deref())
                    .await;
            });
        }
    }

    /// Calls `select` for each object that changes in `namespace` (or in any namespace, if that is
    /// `None`), and returns a stream of the results. When an item is received, the cache already
    /// contains the change.
    pub(crate) fn subscribe<T: Send + 'static>(
        &self,
        namespace: Option<&str>,
        select: fn(&Cached) -> Option<T>,
    ) -> UnboundedReceiver<T> {
        let (sender, receiver) = unbounded();
        let namespace = namespace.map(str::to_owned);

        self.subscribers.lock().push(Box::new(move |object| {
            if namespace.as_ref().is_none_or(|it| *it == object.namespace)
                && let Some(item) = select(object)
            {
                // This fails only during a shutdown.
                let _ = sender.unbounded_send(item);
            }
        }));
        receiver
    }

    fn notify(&self, object: &Cached) {
        for subscriber in self.subscribers.lock().iter() {
            subscriber(object);
        }
    }

    /// Responds to a GET request, as the API server would. Returns `None` if no cache that is in
    /// sync covers the request.
    ///
    /// The response differs from the API server's in two ways. An object outside the `metastore.io`
    /// group is only found if the operator manages it. And a list omits the objects of clusters
    /// other than `cluster`. Otherwise, the cost of reconciling a namespace would be quadratic in
    /// its number of clusters.
    pub fn respond(&self, uri: &Uri, cluster: &str) -> Option<(StatusCode, String)> {
        let (api, path) = uri.path().split_once("/namespaces/")?;
        let api = api.strip_prefix("/apis/").or(api.strip_prefix("/api/"))?;
        let (namespace, plural, name) = match path.split('/').collect::<Vec<_>>()[..] {
            [namespace, plural] => (namespace, plural, None),
            [namespace, plural, name] => (namespace, plural, Some(name)),
            _ => return None,
        };
        let selector = required_labels(uri)?;

        let caches = self.caches.read();
        let cache = caches.iter().find(|cache| {
            (cache.resource.api_version == api && cache.resource.plural == plural)
                && cache.namespace.as_ref().is_none_or(|it| it == namespace)
        })?;
        let objects = cache.objects.read();
        let objects = objects.as_ref()?;

        if let Some(name) = name {
            let missing = || Status::failure("not found", "NotFound").with_code(404);
            let object = objects.get(&(namespace.to_owned(), name.to_owned()));
            return Some(match object {
                Some(object) => (StatusCode::OK, object.json.clone()),
                None => (StatusCode::NOT_FOUND, to_json(missing()).to_string()),
            });
        }

        let manager = selector.get(names::MANAGED_BY_LABEL);
        if !cache.has_all_objects() && manager.is_none_or(|it| it != names::MANAGED_BY) {
            return None;
        }

        let has_labels = |object: &Cached| {
            let mut required = selector.iter();
            required.all(|(key, value)| object.labels.get(key) == Some(value))
        };
        let items: Vec<_> = objects
            .range((namespace.to_owned(), String::new())..)
            .map(|(_, object)| object)
            .take_while(|object| object.namespace == namespace)
            .filter(|object| object.cluster.as_ref().is_none_or(|it| it == cluster))
            .filter(|object| has_labels(object))
            .map(|object| object.json.as_str())
            .collect();
        let list = format!(r#"{{"metadata":{{}},"items":[{}]}}"#, items.join(","));
        Some((StatusCode::OK, list))
    }
}

/// Returns the labels that a request selects. `None` if its query is more than `key=value` terms.
fn required_labels(uri: &Uri) -> Option<StringMap> {
    let Query(mut query) = Query::<StringMap>::try_from_uri(uri).ok()?;
    let selector = query.remove("labelSelector").unwrap_or_default();
    if !query.is_empty() {
        return None;
    }

    let is_plain = |text: &str| !text.contains(['!', '=', ' ']);
    let terms = selector.split_terminator(',');
    terms
        .map(|term| {
            let (key, value) = term.split_once('=')?;
            (is_plain(key) && is_plain(value)).then(|| (key.to_owned(), value.to_owned()))
        })
        .collect()
}

impl Cache {
    /// Whether the cache holds all objects of its kind. For kinds outside the `metastore.io` group,
    /// it holds only the objects that the operator manages.
    fn has_all_objects(&self) -> bool {
        self.resource.group == MetaStoreCluster::group(&())
    }

    /// Keeps the cache up to date. Never returns.
    async fn run(
        &self,
        caches: &Caches,
        client: &Client,
        is_served: impl Fn() -> bool,
        health: Option<&Watch>,
    ) {
        let mut failures = 0;
        loop {
            if !is_served() {
                tokio::time::sleep(DISCOVERY_POLL_INTERVAL).await;
                continue;
            }

            let started = Instant::now();
            let result = self.watch(caches, client, health).await;

            // Drop the cache, and list again. kube's watcher could resume after an error, but it
            // does not report when it has caught up, so the cache could be stale unnoticed.
            let lost = self.objects.write().take();
            for object in lost.iter().flat_map(Objects::values) {
                caches.notify(object);
            }

            if let Err(error) = result {
                let kind = &self.resource.kind;
                let namespace = &self.namespace;
                tracing::warn!(kind, namespace, %error, "a watch has failed");
            }
            if let Some(health) = health {
                health.record_error();
            }

            if started.elapsed() >= STABLE_AFTER {
                failures = 0;
            }
            failures += 1;
            tokio::time::sleep(error_delay(failures)).await;
        }
    }

    /// Lists the objects, and then applies their changes until the first error.
    async fn watch(
        &self,
        caches: &Caches,
        client: &Client,
        health: Option<&Watch>,
    ) -> watcher::Result<()> {
        let api: Api<DynamicObject> = match &self.namespace {
            Some(namespace) => Api::namespaced_with(client.clone(), namespace, &self.resource),
            None => Api::all_with(client.clone(), &self.resource),
        };
        let config = if self.has_all_objects() {
            watcher::Config::default()
        } else {
            child_watch_config()
        };

        let mut events = watcher::watcher(api, config.page_size(PAGE_SIZE)).boxed();
        let mut listed = Objects::new();
        while let Some(event) = events.next().await.transpose()? {
            // Hold the lock while notifying, so that no subscriber reads the cache before it
            // contains the change.
            let mut objects = self.objects.write();
            match event {
                Event::Init => *objects = None,
                Event::InitApply(object) => listed.extend([self.entry(object)]),
                Event::InitDone => {
                    listed.values().for_each(|object| caches.notify(object));
                    *objects = Some(std::mem::take(&mut listed));
                    if let Some(health) = health {
                        health.record_sync();
                    }
                }
                Event::Apply(object) => {
                    let (key, object) = self.entry(object);
                    caches.notify(&object);
                    if let Some(objects) = objects.as_mut() {
                        objects.insert(key, object);
                    }
                }
                Event::Delete(object) => {
                    let (key, object) = self.entry(object);
                    caches.notify(&object);
                    if let Some(objects) = objects.as_mut() {
                        objects.remove(&key);
                    }
                }
            }
        }
        Ok(())
    }

    fn entry(&self, mut object: DynamicObject) -> ((String, String), Cached) {
        // The items of a list have no type.
        object.types = Some(TypeMeta {
            api_version: self.resource.api_version.clone(),
            kind: self.resource.kind.clone(),
        });

        let namespace = object.namespace().unwrap_or_default();
        let name = object.name_any();
        let cluster = if self.resource.kind == MetaStoreCluster::kind(&()) {
            Some(name.as_str())
        } else if self.has_all_objects() {
            object.data["spec"]["clusterRef"]["name"].as_str()
        } else {
            let label = object.labels().get(names::CLUSTER_LABEL);
            label.map(String::as_str)
        };

        let cached = Cached {
            namespace: namespace.clone(),
            labels: object.labels().clone(),
            cluster: cluster.map(str::to_owned),
            json: to_json(&object).to_string(),
        };
        ((namespace, name), cached)
    }
}
