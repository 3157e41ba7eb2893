//! Runs reconcile passes against a fake API server that stores objects, merges patches and records
//! writes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use axum::extract::{Request, State};
use axum::http::{Method, StatusCode};
use axum::response::{IntoResponse, Response};
use clap::Parser;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ManagedFieldsEntry, ObjectMeta, Time};
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use kube::runtime::controller::Action as Requeue;
use metastore_operator::settings::Settings;
use metastore_operator::testing::{
    Context, client_with_timeout, is_superset, make_context, reconcile_once, should_write_counters,
};
use metastore_operator_api::{
    ClusterSpec, ClusterStatus, MemberStatus, MetaStoreCluster, MirrorStatus, names,
};
use metastore_operator_core::StatusChange;
use metastore_operator_resources::CONFIG_FILE;
use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use serde_json::{Value, json};
use tokio::sync::Notify;

mod access;
mod backups;
mod cached_pass;
mod faults;
mod habits;
mod history;
mod isolation;
mod jobs;
mod lifecycle;
mod members;
mod migration;
mod nodes;
mod plugin;
mod settings;
mod stateful_sets;
mod user_errors;
mod users;
mod warnings;

use faults::{Fault, FaultInjector};
use members::{Addresses, ClusterState, RunningMember};

const MAX_BODY_BYTES: usize = 1 << 20;
const MAX_PASSES: usize = 60;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
/// The timeout under fault injection, where requests often hang and spurious timeouts are harmless.
const SHORT_REQUEST_TIMEOUT: Duration = Duration::from_millis(300);

/// The fake members and the Kubernetes objects. Each object is keyed by the end of its URL path,
/// such as `services/c-peer`.
#[derive(Default)]
struct World {
    objects: BTreeMap<String, Value>,
    state: ClusterState,
    /// The running members, keyed by Pod name.
    running: BTreeMap<String, RunningMember>,
    addresses: Addresses,
    /// The Pod templates that the StatefulSets have had, by revision.
    revisions: BTreeMap<String, Value>,
    /// Pods that are not members.
    other_pods: Vec<Value>,
    /// A mutating webhook: the path of an object, and the fields to merge into it.
    webhook: Option<(&'static str, Value)>,
    /// Whether a service mesh sidecar keeps Job Pods running.
    has_sidecars: bool,
    /// An RPC that hangs on all members.
    hanging_rpc: Option<&'static str>,
    /// An RPC that fails on all members.
    failing_rpc: Option<&'static str>,
    /// A user whose logins time out on all members.
    failing_login: Option<&'static str>,
    /// A member that is repairing its storage, so its status is available only through its peers.
    repairing_member: Option<u64>,
    /// The reasons of the recorded Events.
    events: Vec<String>,
    /// The Warning Events, as `reason: note`.
    warnings: Vec<String>,
}

/// Selects the writes after which the operator crashes. The write takes effect, but the operator
/// gets no response. No-op calls never cause a crash, because that would be equivalent to crashing
/// after the previous write.
#[derive(Clone, Copy, Default)]
enum CrashPolicy {
    #[default]
    None,
    AfterEachWrite,
    /// Crashes after the write with this index.
    AfterWrite(usize),
}

#[derive(Default)]
struct Server {
    world: Mutex<World>,
    /// Writes that changed state.
    changes: Mutex<Vec<String>>,
    noop_calls: Mutex<Vec<String>>,
    /// The number of calls to `World::hanging_rpc`.
    hanging_calls: Mutex<u32>,
    crash_policy: Mutex<CrashPolicy>,
    /// Notified when the operator crashes.
    crashed: Notify,
    list_calls: AtomicU64,
    /// Whether a Pod's status changes on every list request.
    has_flapping_pod: bool,
    /// Whether StatefulSets get Pods that run fake members.
    has_members: bool,
    faults: Mutex<FaultInjector>,
}

impl Server {
    /// Records a change and returns whether the operator crashes after it.
    fn record_change(&self, call: String) -> bool {
        let mut changes = self.changes.lock();
        changes.push(call);
        let crashes = match *self.crash_policy.lock() {
            CrashPolicy::None => false,
            CrashPolicy::AfterEachWrite => true,
            CrashPolicy::AfterWrite(index) => changes.len() == index + 1,
        };
        if crashes {
            self.crashed.notify_one();
        }
        crashes
    }

    fn list(&self, plural: &str) -> Value {
        let call_number = self.list_calls.fetch_add(1, Ordering::Relaxed);
        let mut world = self.world.lock();
        if self.has_flapping_pod
            && let Some(pod) = world.objects.get_mut("pods/c-seed-0")
        {
            let waiting =
                json!({"reason": "CrashLoopBackOff", "message": format!("call {call_number}")});
            pod["status"]["containerStatuses"][0]["state"]["waiting"] = waiting;
        }
        let mut items: Vec<_> = world
            .all(plural)
            .map(|(_, object)| object.clone())
            .collect();
        if plural == "pods" {
            items.extend(world.other_pods.iter().cloned());
        }
        json!({"apiVersion": "v1", "kind": "List", "metadata": {"resourceVersion": "1"}, "items": items})
    }

    /// Applies a write. Returns the resulting object and, if it changed, a description of the call.
    fn write(
        self: &Arc<Self>,
        method: &Method,
        path: &str,
        is_status: bool,
        body: &Value,
    ) -> (Option<Value>, Option<String>) {
        let mut world = self.world.lock();
        let before = world.objects.get(path).cloned();
        let mut after = before.clone();
        let metadata = before.as_ref().map(|object| &object["metadata"]);
        let has_finalizer = metadata.is_some_and(|metadata| metadata["finalizers"].is_array());

        match *method {
            Method::DELETE if has_finalizer => {
                let terminating =
                    json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}});
                merge(after.get_or_insert_default(), terminating);
            }
            Method::DELETE => after = None,
            Method::PATCH if is_status => {
                if let Some(object) = &mut after {
                    object["status"] = body["status"].clone();
                }
            }
            // Only server-side apply creates objects, and its body always has a kind.
            Method::PATCH if after.is_none() && body["kind"].is_null() => {}
            // Server-side apply is equivalent to a merge patch for an object with a single field
            // manager.
            Method::PATCH => merge(after.get_or_insert_with(|| json!({})), body.clone()),
            _ => after = Some(body.clone()),
        }

        if let (Some((webhook_path, fields)), Some(object)) = (&world.webhook, &mut after)
            && *webhook_path == path
        {
            merge(object, fields.clone());
        }
        bump_generation(before.as_ref(), after.as_mut());

        let call = format!("{method} {path}{}", if is_status { "/status" } else { "" });
        let has_changed = before != after;
        match &after {
            Some(object) => world.objects.insert(path.to_owned(), object.clone()),
            None => world.objects.remove(path),
        };
        self.simulate(&mut world);

        let after = after.or(before);
        if has_changed {
            return (after, Some(call));
        }
        self.noop_calls.lock().push(call);
        (after, None)
    }

    /// Simulates the immediate reactions of Kubernetes and the members.
    fn simulate(self: &Arc<Self>, world: &mut World) {
        world.complete_jobs();
        if self.has_members {
            world.bind_volumes();
            world.sync_pods();
            world.remove_deleted_claims();
            self.start_and_stop_members(world);
            world.elect();
            world.update_pod_statuses();
        }
    }

    fn start_and_stop_members(self: &Arc<Self>, world: &mut World) {
        let World {
            objects,
            state,
            running,
            ..
        } = world;
        running.retain(|pod, member| {
            let claim = names::claim(pod.strip_suffix("-0").unwrap());
            objects.contains_key(&format!("pods/{pod}"))
                && state.volumes.get(&claim) == Some(&member.id)
                && state.members.iter().any(|listed| listed.id == member.id)
        });

        let pods: Vec<_> = world.all("pods").map(|(name, _)| name.to_owned()).collect();
        for pod in pods {
            if world.running.contains_key(&pod) {
                continue;
            }

            let name = pod.strip_suffix("-0").unwrap();
            let claim = names::claim(name);
            let config = &world.objects.get(&format!("configmaps/{name}"));
            let config = config.and_then(|map| map["data"][CONFIG_FILE].as_str());
            let is_bound = world.object(&format!("persistentvolumeclaims/{claim}"))["status"]["phase"]
                == "Bound";
            let (Some(config), true) = (config.map(ToOwned::to_owned), is_bound) else {
                continue;
            };
            let image = &world.object(&format!("pods/{pod}"))["spec"]["containers"][0]["image"];
            if image
                .as_str()
                .is_some_and(|image| image.starts_with("nowhere"))
            {
                continue;
            }

            if let Some(id) = world.start_on_volume(name, &claim, &config) {
                if config.contains("root-password-file") {
                    let desired = &world.object("secrets/c-root")["data"]["password"];
                    let desired: k8s_openapi::ByteString =
                        serde_json::from_value(desired.clone()).unwrap();
                    let file = tempfile::NamedTempFile::new().unwrap();
                    std::fs::write(file.path(), desired.0).unwrap();
                    let password = metastore_options::read_password(file.path()).unwrap();
                    world.state.auth.users.insert("root".to_owned(), password);
                }
                let member = members::start(self, &mut world.addresses, id);
                world.running.insert(pod, member);
            }
        }
    }
}

fn add_task(world: &mut World, name: &str, mut spec: Value) {
    spec["clusterRef"] = json!({"name": "c"});
    let task = json!({
        "apiVersion": "metastore.io/v1alpha1",
        "kind": "MetaStoreTask",
        "metadata": {"name": name, "namespace": "n", "uid": name, "generation": 1},
        "spec": spec,
    });
    world.objects.insert(format!("metastoretasks/{name}"), task);
}

/// A MetaStoreBackup of `cluster`, without a status.
fn backup_object(name: &str, cluster: &str) -> Value {
    json!({
        "apiVersion": "metastore.io/v1alpha1",
        "kind": "MetaStoreBackup",
        "metadata": {"name": name, "namespace": "n", "uid": name},
        "spec": {"clusterRef": {"name": cluster}, "storeRef": {"name": "backups"}},
    })
}

fn store_object(name: &str, spec: &Value) -> Value {
    json!({
        "apiVersion": "metastore.io/v1alpha1",
        "kind": "MetaStoreBackupStore",
        "metadata": {"name": name, "namespace": "n"},
        "spec": spec,
    })
}

/// Returns the status and the reason of an object's condition.
fn condition(object: &Value, kind: &str) -> String {
    let mut all = object["status"]["conditions"]
        .as_array()
        .into_iter()
        .flatten();
    let found = all
        .find(|condition| condition["type"] == kind)
        .unwrap_or(&Value::Null);
    ["status", "reason"]
        .map(|field| found[field].as_str().unwrap_or_default())
        .join(" ")
}

/// JSON merge patch (RFC 7396).
fn merge(target: &mut Value, change: Value) {
    let Value::Object(change) = change else {
        *target = change;
        return;
    };
    if !target.is_object() {
        *target = Value::Object(serde_json::Map::new());
    }
    for (key, value) in change {
        if value.is_null() {
            if let Some(fields) = target.as_object_mut() {
                fields.remove(&key);
            }
        } else {
            merge(&mut target[&key], value);
        }
    }
}

impl World {
    fn all(&self, plural: &str) -> impl Iterator<Item = (&str, &Value)> {
        self.objects.iter().filter_map(move |(path, object)| {
            let name = path.strip_prefix(plural)?.strip_prefix('/')?;
            Some((name, object))
        })
    }

    fn object(&self, path: &str) -> Value {
        self.objects.get(path).cloned().unwrap_or_default()
    }

    /// Returns the object at `path` for modification.
    fn object_mut(&mut self, path: &str) -> &mut Value {
        self.objects.get_mut(path).unwrap()
    }

    fn lose_volume(&mut self, member: u64) {
        let (claim, _) = self
            .state
            .volumes
            .iter()
            .find(|(_, id)| **id == member)
            .unwrap();
        let path = format!("persistentvolumeclaims/{claim}");
        self.object_mut(&path)["status"]["phase"] = json!("Lost");
    }

    fn lose_any_volume(&mut self) {
        let member = *self.state.volumes.values().next().unwrap();
        self.lose_volume(member);
    }

    fn all_claims_bound(&self) -> bool {
        self.all("persistentvolumeclaims")
            .all(|(_, claim)| claim["status"]["phase"] == "Bound")
    }

    /// Marks all Jobs, and all backups that the test does not reconcile itself, as succeeded.
    fn complete_jobs(&mut self) {
        for (path, object) in &mut self.objects {
            if path.starts_with("jobs/") {
                object["status"] = json!({"succeeded": 1, "active": u8::from(self.has_sidecars)});
            } else if path.starts_with("metastorebackups/")
                && object["status"]["observedGeneration"].is_null()
            {
                object["status"]["phase"] = json!("Succeeded");
            }
        }
    }

    /// Binds PVCs immediately, and drops the member data of PVCs that are deleted or `Lost`.
    fn bind_volumes(&mut self) {
        for (path, claim) in &mut self.objects {
            if path.starts_with("persistentvolumeclaims/") && claim["status"]["phase"] != "Lost" {
                let size = match &claim["status"]["capacity"]["storage"] {
                    Value::String(size) if self.state.forbids_volume_expansion => json!(size),
                    _ => claim["spec"]["resources"]["requests"]["storage"].clone(),
                };
                claim["status"] = json!({"phase": "Bound", "capacity": {"storage": size}});
            }
        }
        let objects = &self.objects;
        self.state.volumes.retain(|name, id| {
            let claim = objects.get(&format!("persistentvolumeclaims/{name}"));
            let is_deleted = claim.is_none();
            if is_deleted && self.state.members.iter().any(|member| member.id == *id) {
                let text = format!("the volume of the member {id:x} was deleted");
                self.state.violations.push(text);
            }
            claim.is_some_and(|claim| claim["status"]["phase"] != "Lost")
        });
    }

    /// Simulates PVC protection: a deleted PVC remains while a Pod uses it.
    fn remove_deleted_claims(&mut self) {
        let pods = self.all("pods");
        let claims = pods.map(|(pod, _)| names::claim(pod.strip_suffix("-0").unwrap()));
        let used: Vec<_> = claims
            .map(|claim| format!("persistentvolumeclaims/{claim}"))
            .collect();
        self.objects.retain(|path, object| {
            let is_claim = path.starts_with("persistentvolumeclaims/");
            let is_deleted = !object["metadata"]["deletionTimestamp"].is_null();
            !is_claim || !is_deleted || used.contains(path)
        });
    }

    /// Sets the IP address and readiness of each Pod.
    fn update_pod_statuses(&mut self) {
        let Self {
            objects,
            state,
            running,
            repairing_member,
            ..
        } = self;
        for (path, pod) in objects {
            let Some(name) = path.strip_prefix("pods/") else {
                continue;
            };
            let member = running.get(name);
            let ready = member.is_some_and(|member| Some(member.id) != *repairing_member)
                && state.leader != 0;
            pod["status"] = json!({
                "phase": "Running",
                "startTime": "2026-01-01T00:00:00Z",
                "podIP": member.map(|member| member.address.to_string()),
                "conditions": [{"type": "Ready", "status": if ready { "True" } else { "False" }}],
            });
        }
    }
}

/// Increments `metadata.generation`, if the object has one, when the spec changes.
fn bump_generation(before: Option<&Value>, after: Option<&mut Value>) {
    if let (Some(before), Some(after)) = (before, after)
        && before["spec"] != after["spec"]
        && let Some(generation) = before["metadata"]["generation"].as_i64()
    {
        after["metadata"]["generation"] = json!(generation + 1);
    }
}

async fn serve(State(server): State<Arc<Server>>, request: Request) -> Response {
    let fault = {
        let mut faults = server.faults.lock();
        faults.next(request.method().as_str(), request.uri().path())
    };
    match fault {
        Some(Fault::Reject(code)) => return error_response(code),
        Some(Fault::Disconnect) => return drop_connection(),
        Some(Fault::Hang) => std::future::pending().await,
        None | Some(Fault::FailAfterCommit(_)) => {}
    }
    let response = handle(&server, request).await;
    match fault {
        Some(Fault::FailAfterCommit(0)) => drop_connection(),
        Some(Fault::FailAfterCommit(code)) => error_response(code),
        _ => response,
    }
}

fn error_response(code: u16) -> Response {
    let reason = match code {
        404 => "NotFound",
        409 => "Conflict",
        429 => "TooManyRequests",
        504 => "Timeout",
        _ => "InternalError",
    };
    let status = json!({
        "kind": "Status", "status": "Failure", "reason": reason, "code": code,
        "message": format!("rejected with {code}"),
    });
    (StatusCode::from_u16(code).unwrap(), axum::Json(status)).into_response()
}

/// Drops the connection in the middle of the response.
fn drop_connection() -> Response {
    let error = std::io::Error::other("connection reset");
    let body = futures::stream::iter([Ok(axum::body::Bytes::from("{")), Err(error)]);
    axum::body::Body::from_stream(body).into_response()
}

async fn handle(server: &Arc<Server>, request: Request) -> Response {
    let (parts, body) = request.into_parts();
    let path = parts.uri.path().to_owned();
    let body = axum::body::to_bytes(body, MAX_BODY_BYTES).await.unwrap();
    let mut body: Value = serde_json::from_slice(&body).unwrap_or_default();
    if let Some(prefix) = body["metadata"]["generateName"].as_str() {
        let uid = server.changes.lock().len().to_string();
        let metadata = json!({"name": format!("{prefix}{uid}"), "uid": uid});
        merge(&mut body["metadata"], metadata);
    }

    let cluster_scoped = path
        .strip_prefix("/api/v1/")
        .filter(|rest| !rest.starts_with("namespaces/"));
    let Some(rest) = path
        .split_once("/namespaces/n/")
        .map(|(_, rest)| rest)
        .or(cluster_scoped)
    else {
        return StatusCode::NOT_FOUND.into_response();
    };
    let segments: Vec<_> = rest.split('/').collect();

    let is_dry_run = parts
        .uri
        .query()
        .is_some_and(|query| query.contains("dryRun"));
    if is_dry_run || segments[0] == "events" && parts.method != Method::GET {
        let mut world = server.world.lock();
        if body["type"] == "Warning" {
            let parts = ["reason", "note"].map(|field| body[field].as_str().unwrap());
            world.warnings.push(parts.join(": "));
        }
        world
            .events
            .extend(body["reason"].as_str().map(ToOwned::to_owned));
        return axum::Json(body).into_response();
    }

    let or_not_found = |object: Option<Value>| {
        object.map_or_else(
            || error_response(404),
            |object| axum::Json(object).into_response(),
        )
    };
    if parts
        .uri
        .query()
        .is_some_and(|query| query.contains("watch=true"))
    {
        // No change is ever reported.
        std::future::pending::<()>().await;
    }

    if parts.method == Method::GET {
        let Some(name) = segments.get(1) else {
            let mut list = server.list(segments[0]);
            // Everything in the world belongs to the cluster `c`, unless it says otherwise. A PVC
            // must say so, because it can lose its labels.
            let selected = parts
                .uri
                .query()
                .and_then(|query| query.split_once("cluster%3D"));
            let selected = selected.and_then(|(_, rest)| rest.split(['&', '%']).next());
            let needs_label =
                |cluster: &&str| *cluster != "c" || segments[0] == "persistentvolumeclaims";
            if let Some(cluster) = selected.filter(needs_label) {
                let items = list["items"].as_array_mut().unwrap();
                items.retain(|item| item["metadata"]["labels"][names::CLUSTER_LABEL] == cluster);
            }
            if parts.uri.to_string().contains("component%3Dhistory") {
                let items = list["items"].as_array_mut().unwrap();
                items.retain(|item| {
                    item["metadata"]["labels"]["app.kubernetes.io/component"] == "history"
                });
            }
            return axum::Json(list).into_response();
        };
        let path = format!("{}/{name}", segments[0]);
        return or_not_found(server.world.lock().objects.get(&path).cloned());
    }

    let name = segments
        .get(1)
        .copied()
        .or(body["metadata"]["name"].as_str());
    let path = format!("{}/{}", segments[0], name.unwrap());
    if parts.method == Method::POST && server.world.lock().objects.contains_key(&path) {
        return error_response(409);
    }

    let (object, change) = server.write(&parts.method, &path, segments.len() > 2, &body);
    if let Some(change) = change
        && server.record_change(change)
    {
        // The caller gets no response.
        std::future::pending::<()>().await;
    }
    or_not_found(object)
}

struct Harness {
    server: Arc<Server>,
    context: Context,
    client: kube::Client,
    client_port: u16,
    /// The URL of the API server.
    url: String,
}

/// Creates an operator whose default server image is `repository:version`.
async fn new_operator(
    repository: &str,
    version: &str,
    client: kube::Client,
    client_port: u16,
) -> Context {
    let settings = Settings::parse_from([
        "metastore-operator",
        &format!("--server-repository={repository}"),
        &format!("--server-version={version}"),
        // Unlimited, so that the rollout limit cannot hide an unwanted restart.
        "--max-concurrent-rollouts=0",
        "--identity=test",
    ]);
    make_context(&settings, client, client_port).await.unwrap()
}

impl Harness {
    async fn new(server: Server) -> Self {
        let mut cluster = json!({
            "apiVersion": "metastore.io/v1alpha1",
            "kind": "MetaStoreCluster",
            "metadata": {"name": "c", "namespace": "n", "uid": "u", "generation": 1},
            "spec": ClusterSpec { replicas: 3, ..ClusterSpec::default() },
        });
        // The fake members serve no TLS.
        let open = json!({"auth": {"enabled": false}, "tls": {"client": {"mode": "Disabled"}}});
        merge(&mut cluster["spec"], open);

        let request_timeout = if server.faults.lock().is_enabled() {
            SHORT_REQUEST_TIMEOUT
        } else {
            REQUEST_TIMEOUT
        };

        let client_port = {
            let mut world = server.world.lock();
            world
                .objects
                .entry("metastoreclusters/c".to_owned())
                .or_insert(cluster);
            let store = store_object("backups", &json!({"pvc": {"claimName": "backups"}}));
            world
                .objects
                .insert("metastorebackupstores/backups".to_owned(), store);
            world.addresses.port
        };

        let server = Arc::new(server);
        let router = axum::Router::new()
            .fallback(serve)
            .with_state(server.clone());
        let url = crate::spawn_server(router).await;

        let mut config = kube::Config::new(url.parse().unwrap());
        // Loading the system root CAs takes longer than a pass, and nothing here uses TLS.
        config.root_cert = Some(Vec::new());
        let client = client_with_timeout(&config, request_timeout).unwrap();
        Self {
            server,
            context: new_operator("a", "0.1.0", client.clone(), client_port).await,
            client,
            client_port,
            url,
        }
    }

    /// Runs one pass. Returns `None` if the operator crashed.
    async fn try_pass(&self) -> Option<anyhow::Result<Requeue>> {
        self.server.simulate(&mut self.world());
        let object = self.get("metastoreclusters/c");
        let object: MetaStoreCluster = serde_json::from_value(object).unwrap();
        tokio::select! {
            biased;
            () = self.server.crashed.notified() => None,
            outcome = Box::pin(reconcile_once(&object, &self.context)) => Some(outcome),
        }
    }

    /// Runs one pass, which must not return an error. Returns false if the operator crashed.
    async fn pass(&self) -> bool {
        let outcome = self.try_pass().await;
        outcome.map(|outcome| outcome.unwrap()).is_some()
    }

    /// Reconciles until a pass makes no changes.
    async fn settle(&self) {
        for _ in 0..MAX_PASSES {
            let before = self.server.changes.lock().len();
            if self.pass().await && self.server.changes.lock().len() == before {
                return;
            }
        }
        panic!("{:#?}", self.server.changes.lock());
    }

    fn world(&self) -> MutexGuard<'_, World> {
        self.server.world.lock()
    }

    /// Locks the world and returns the cluster's spec for modification.
    fn spec(&self) -> MappedMutexGuard<'_, Value> {
        MutexGuard::map(self.world(), lifecycle::spec)
    }

    fn status(&self) -> Value {
        self.get("metastoreclusters/c")["status"].clone()
    }

    fn condition(&self, kind: &str) -> String {
        condition(&self.get("metastoreclusters/c"), kind)
    }

    /// Writes a kubeconfig for the API server into a directory, and returns its path.
    fn write_kubeconfig(&self, directory: &std::path::Path) -> std::path::PathBuf {
        let config = json!({
            "apiVersion": "v1",
            "kind": "Config",
            "current-context": "a",
            "contexts": [{"name": "a", "context": {"cluster": "a", "user": "a", "namespace": "n"}}],
            "clusters": [{"name": "a", "cluster": {"server": self.url}}],
            "users": [{"name": "a", "user": {}}],
        });
        let path = directory.join("config");
        std::fs::write(&path, config.to_string()).unwrap();
        path
    }

    #[track_caller]
    fn assert_status_contains(&self, text: &str) {
        let status = self.status().to_string();
        assert!(status.contains(text), "{status}");
    }

    fn insert(&self, path: &str, object: Value) {
        self.world().objects.insert(path.to_owned(), object);
    }

    fn get(&self, path: &str) -> Value {
        self.world().object(path)
    }

    fn paths(&self, plural: &str) -> Vec<String> {
        let world = self.world();
        let all = world.all(plural);
        all.map(|(name, _)| format!("{plural}/{name}")).collect()
    }
}

#[tokio::test]
async fn operator_crashing_after_each_write_creates_the_seed_and_goes_idle() {
    let harness = Harness::new(Server {
        crash_policy: Mutex::new(CrashPolicy::AfterEachWrite),
        ..Server::default()
    })
    .await;
    harness.settle().await;
    assert_eq!(harness.paths("statefulsets").len(), 1);
    assert!(harness.status()["conditions"].is_array());
    harness.server.noop_calls.lock().clear();
    assert!(
        harness.pass().await,
        "{:?}",
        harness.server.changes.lock().last()
    );
    assert_eq!(*harness.server.noop_calls.lock(), Vec::<String>::new());
}

#[tokio::test]
async fn only_the_drifted_object_is_written() {
    let harness = Harness::new(Server::default()).await;
    harness.settle().await;
    harness.world().object_mut("services/c-peer")["spec"]["clusterIP"] = json!("10.0.0.1");
    harness.server.changes.lock().clear();
    harness.server.noop_calls.lock().clear();
    harness.settle().await;
    let changes = harness.server.changes.lock().clone();
    assert_eq!(
        changes
            .iter()
            .filter(|call| !call.ends_with("/status"))
            .count(),
        1,
        "{changes:?}"
    );
    assert!(
        changes.contains(&"PATCH services/c-peer".to_owned()),
        "{changes:?}"
    );
    assert_eq!(*harness.server.noop_calls.lock(), Vec::<String>::new());
}

/// The status changes on every pass, and the operator crashes after the first write of each pass.
/// If that write were always the status update, the StatefulSet would never be updated.
#[tokio::test]
async fn flapping_pod_status_does_not_starve_actions() {
    let harness = Harness::new(Server::default()).await;
    harness.settle().await;
    let set = harness.paths("statefulsets").remove(0);
    let name = set.strip_prefix("statefulsets/").unwrap().to_owned();
    let pod = json!({
        "metadata": {"name": names::pod(&name), "labels": {}},
        "status": {"phase": "Running", "containerStatuses": [{
            "name": "metastore", "image": "", "imageID": "", "ready": false, "restartCount": 3, "state": {},
        }]},
    });
    let hash = |harness: &Harness| {
        harness.get(&set)["metadata"]["annotations"][names::TEMPLATE_HASH_ANNOTATION].clone()
    };
    let old_hash = hash(&harness);

    let objects = harness.world().objects.clone();
    let flapping_server = Server {
        crash_policy: Mutex::new(CrashPolicy::AfterEachWrite),
        has_flapping_pod: true,
        ..Server::default()
    };
    let harness = Harness::new(flapping_server).await;
    harness.world().objects = objects;
    harness.insert("pods/c-seed-0", pod);
    harness.spec()["config"]["logLevel"] = json!("warn");

    for _ in 0..MAX_PASSES {
        harness.pass().await;
        if hash(&harness) != old_hash {
            return;
        }
    }
    panic!("{:#?}", harness.server.changes.lock());
}

#[test]
fn counter_only_status_changes_are_written_once_a_minute() {
    let status = |revision: i64, name: &str| ClusterStatus {
        members: vec![MemberStatus {
            name: name.into(),
            revision: Some(revision),
            ..MemberStatus::default()
        }],
        ..ClusterStatus::default()
    };
    let first = status(1, "a");
    assert_eq!(
        StatusChange::between(&first, &first),
        StatusChange::Unchanged
    );
    assert_eq!(
        StatusChange::between(&first, &status(2, "a")),
        StatusChange::CountersOnly
    );
    assert_eq!(
        StatusChange::between(&first, &status(1, "b")),
        StatusChange::Significant
    );
    // `direct_writes` grows whenever a client writes to the source etcd without going through
    // MetaStore.
    let mirroring = |direct_writes: i64, message: Option<&str>| ClusterStatus {
        mirror: Some(MirrorStatus {
            direct_writes,
            lag_revisions: Some(direct_writes),
            compared_revision: Some(direct_writes),
            message: message.map(Into::into),
            ..MirrorStatus::default()
        }),
        ..ClusterStatus::default()
    };
    let first = mirroring(1, None);
    assert_eq!(
        StatusChange::between(&first, &mirroring(2, None)),
        StatusChange::CountersOnly
    );
    let stuck = mirroring(2, Some("no route"));
    assert_eq!(
        StatusChange::between(&first, &stuck),
        StatusChange::Significant
    );

    let now = Timestamp::from_second(1_800_000_000).unwrap();
    let written_ago = |seconds_ago: i64, subresource: Option<&str>| ObjectMeta {
        managed_fields: Some(vec![ManagedFieldsEntry {
            manager: Some(names::FIELD_MANAGER.into()),
            subresource: subresource.map(Into::into),
            time: Some(Time(now - SignedDuration::from_secs(seconds_ago))),
            ..ManagedFieldsEntry::default()
        }]),
        ..ObjectMeta::default()
    };
    for (seconds_ago, is_due) in [(0, false), (59, false), (60, true), (-30, false)] {
        let metadata = written_ago(seconds_ago, Some("status"));
        assert_eq!(
            should_write_counters(&metadata, now),
            is_due,
            "{seconds_ago}"
        );
    }
    assert!(
        should_write_counters(&written_ago(0, None), now),
        "not a status write"
    );
    assert!(should_write_counters(&ObjectMeta::default(), now));
}
