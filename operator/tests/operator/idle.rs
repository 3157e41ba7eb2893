//! Tests cached passes against a real kube-apiserver: how many requests an idle cluster costs, and
//! that stale caches cause no wrong action. `reconcile/cached_pass.rs` has the quick tests.

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use axum::http::Request;
use clap::Parser;
use futures::StreamExt;
use http_body_util::BodyExt;
use k8s_openapi::api::core::v1::{Secret, Service};
use k8s_openapi::{ByteString, NamespaceResourceScope};
use kube::api::{Api, DeleteParams, Patch, PatchParams};
use kube::client::Body;
use kube::runtime::controller::Action as Requeue;
use kube::{Client, Resource};
use metastore_operator::settings::Settings;
use metastore_operator::testing::{
    Context, make_context, reconcile, reconcile_once, reconcile_schedule, reconcile_user,
    start_caches,
};
use metastore_operator_api::{MetaStoreCluster, MetaStoreUser, names};
use metastore_operator_resources::to_json;
use metastore_tests::eventually;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::sync::watch;

mod delegation;
mod kubernetes;

use kubernetes::{ApiServer, Node, TIMEOUT, repository};

const CLUSTER: &str = "secure";

/// The example with TLS and authentication, its user, and a backup schedule.
struct Fixture {
    server: ApiServer,
    admin: Client,
    node: tokio::sync::Mutex<Node>,
    context: Arc<Context>,
    /// The operator's requests apart from its watches, as `VERB resource/name`.
    requests: Arc<Mutex<Vec<String>>>,
    connections: Arc<Mutex<Vec<Arc<()>>>>,
    /// While this is false, the caches receive nothing.
    are_watches_flowing: watch::Sender<bool>,
}

fn example(file: &str) -> Value {
    let path = repository("examples/kubernetes").join(file);
    serde_saphyr::from_str(&std::fs::read_to_string(path).unwrap()).unwrap()
}

fn recording(client: Client, requests: Arc<Mutex<Vec<String>>>) -> Client {
    let service = tower::service_fn(move |request: Request<Body>| {
        let path = request.uri().path();
        let path = path.split_once("/default/").map_or(path, |(_, rest)| rest);
        let verb = match request.method().as_str() {
            "GET" if !path.contains('/') => "LIST",
            method => method,
        };
        requests.lock().push(format!("{verb} {path}"));

        let client = client.clone();
        async move { client.send(request).await }
    });
    Client::new(service, "default")
}

fn pausable(client: Client, is_flowing: watch::Receiver<bool>) -> Client {
    let service = tower::service_fn(move |request: Request<Body>| {
        let client = client.clone();
        let is_flowing = is_flowing.clone();
        async move {
            let (head, body) = client.send(request).await?.into_parts();
            let chunks = body.into_data_stream().then(move |chunk| {
                let mut is_flowing = is_flowing.clone();
                async move {
                    let _ = is_flowing.wait_for(|is_flowing| *is_flowing).await;
                    chunk
                }
            });
            let body = axum::body::Body::from_stream(chunks);
            Ok::<_, kube::Error>(axum::http::Response::from_parts(head, body))
        }
    });
    Client::new(service, "default")
}

fn has_list(requests: &[String]) -> bool {
    requests.iter().any(|it| it.starts_with("LIST"))
}

/// Whether there are writes. A status update may be due at any time, for its counters.
fn has_write(requests: &[String]) -> bool {
    let harmless = ["GET", "LIST", "PATCH metastoreclusters/secure/status"];
    let is_harmless = |request: &String| harmless.iter().any(|it| request.starts_with(it));
    !requests.iter().all(is_harmless)
}

impl Fixture {
    async fn new(server: ApiServer) -> Self {
        let object = |kind: &str, spec: Value| {
            let metadata = json!({"name": "backups", "namespace": "default"});
            json!({"apiVersion": "metastore.io/v1alpha1", "kind": kind, "metadata": metadata, "spec": spec})
        };
        let store = json!({"pvc": {"claimName": "backups"}});
        let schedule = json!({
            "clusterRef": {"name": CLUSTER}, "storeRef": {"name": "backups"},
            "schedule": "0 0 29 2 *", "immediate": false,
        });
        let mut cluster = example("secure-cluster.yaml");
        cluster["spec"]["replicas"] = json!(1);
        for object in [
            cluster,
            example("user.yaml"),
            object("MetaStoreBackupStore", store),
            object("MetaStoreBackupSchedule", schedule),
        ] {
            server.apply(object).await;
        }

        let node = Node::new(server.client("admin"));
        let (port, connections) = node.relay().await;
        let requests = Arc::new(Mutex::new(Vec::new()));
        let client = recording(server.client("operator"), requests.clone());
        let settings = Settings::parse_from(["metastore-operator", "--identity=test"]);
        let context = Arc::new(make_context(&settings, client, port).await.unwrap());

        let (are_watches_flowing, is_flowing) = watch::channel(false);
        let watch_client = pausable(server.client("operator"), is_flowing);
        start_caches(&context, &watch_client, Some("default"));

        Self {
            admin: server.client("admin"),
            server,
            node: node.into(),
            context,
            requests,
            connections,
            are_watches_flowing,
        }
    }

    fn api<K>(&self) -> Api<K>
    where
        K: Resource<Scope = NamespaceResourceScope, DynamicType = ()>,
    {
        Api::default_namespaced(self.admin.clone())
    }

    async fn patch<K>(&self, name: &str, patch: Value)
    where
        K: Resource<Scope = NamespaceResourceScope, DynamicType = ()>,
        K: Clone + Debug + DeserializeOwned,
    {
        let parameters = PatchParams::default();
        let patch = Patch::Merge(patch);
        self.api::<K>()
            .patch(name, &parameters, &patch)
            .await
            .unwrap();
    }

    async fn cluster(&self) -> MetaStoreCluster {
        self.api().get(CLUSTER).await.unwrap()
    }

    async fn calls(&self, method: &str) -> f64 {
        self.node.lock().await.calls(method)
    }

    /// Reconciles the cluster, its schedule and its user once. Returns the requests, or an error
    /// unless the cluster has nothing left to do.
    async fn pass(&self) -> Result<Vec<String>, String> {
        self.node.lock().await.sync().await;
        let cluster = self.cluster().await;
        let schedule = self.api().get("backups").await.unwrap();
        let user = self.api().get("orders").await.unwrap();

        self.requests.lock().clear();
        let requeue = reconcile(&cluster, &self.context).await;
        let requeue = requeue.map_err(|error| format!("{error:#}"))?;
        reconcile_schedule(&schedule, &self.context).await.unwrap();
        reconcile_user(&user, &self.context).await.unwrap();

        if requeue != Requeue::requeue(Duration::from_secs(60)) {
            return Err(to_json(&cluster.status).to_string());
        }
        Ok(self.requests.lock().clone())
    }

    /// Reconciles until the requests of a pass are as expected, and returns them.
    async fn pass_until(&self, what: &str, is_done: fn(&[String]) -> bool) -> Vec<String> {
        eventually(what, TIMEOUT, || async {
            let requests = self.pass().await?;
            if is_done(&requests) {
                Ok(requests)
            } else {
                Err(format!("{requests:#?}"))
            }
        })
        .await
    }

    async fn settle(&self) {
        self.are_watches_flowing.send_replace(true);
        self.pass_until("the caches suffice", |it| !has_list(it) && !has_write(it))
            .await;
    }
}

/// One test, because the API server takes long to start.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs kube-apiserver"]
async fn idle_cluster_is_cheap_and_no_action_rests_on_a_cache() {
    let Some(server) = ApiServer::start().await else {
        return;
    };
    delegation::example_policy_confines_a_team(&server).await;

    let fixture = Fixture::new(server).await;

    caches_that_have_not_synced_are_bypassed(&fixture).await;
    default_tls_cannot_be_disabled_in_one_step(&fixture).await;
    idle_cluster_reads_only_its_secrets(&fixture).await;
    stale_drift_is_not_repaired(&fixture).await;
    user_that_the_cache_lacks_is_not_removed(&fixture).await;
    new_credentials_are_noticed(&fixture).await;
    user_is_deleted_while_an_action_fails(&fixture).await;
    deleted_cluster_is_forgotten(&fixture).await;
}

async fn caches_that_have_not_synced_are_bypassed(fixture: &Fixture) {
    fixture
        .pass_until("the cluster runs", |it| !has_write(it))
        .await;
    fixture.pass().await.unwrap();

    // If the objects seemed to be missing, a live pass would follow, and connect again.
    let connections = fixture.connections.lock().len();
    let requests = fixture.pass().await.unwrap();
    assert!(
        has_list(&requests) && !has_write(&requests),
        "{requests:#?}"
    );
    assert_eq!(fixture.connections.lock().len(), connections);
}

async fn default_tls_cannot_be_disabled_in_one_step(fixture: &Fixture) {
    assert_eq!(fixture.cluster().await.spec.tls.client.mode, None);

    let client = json!({"mode": "Disabled", "clientAuth": false});
    let patch = Patch::Merge(json!({"spec": {"tls": {"client": client}}}));
    let clusters = fixture.api::<MetaStoreCluster>();
    let outcome = clusters
        .patch(CLUSTER, &PatchParams::default(), &patch)
        .await;

    let error = outcome.unwrap_err().to_string();
    assert!(error.contains("in two steps"), "{error}");
}

async fn idle_cluster_reads_only_its_secrets(fixture: &Fixture) {
    let cluster = fixture.cluster().await;
    fixture.requests.lock().clear();
    reconcile_once(&cluster, &fixture.context).await.unwrap();
    let live = fixture.requests.lock().len();

    fixture.settle().await;
    let logins = fixture.calls("Authenticate").await;
    let connections = fixture.connections.lock().len();
    assert!(logins > 0.0);

    for _ in 0..5 {
        let mut requests = fixture.pass().await.unwrap();
        assert!(!has_write(&requests), "{requests:#?}");
        requests.retain(|it| !it.starts_with("PATCH"));
        println!("{} requests instead of {live}", requests.len());

        let is_secret = |request: &String| request.starts_with("GET secrets/");
        assert!(requests.iter().all(is_secret), "{requests:#?}");
        // One cached pass per minute must cost at most 20% of one live pass every 30 s.
        assert!(5 * requests.len() <= 2 * live, "{live}: {requests:#?}");
    }
    assert_eq!(fixture.calls("Authenticate").await, logins);
    assert_eq!(fixture.connections.lock().len(), connections);
}

async fn stale_drift_is_not_repaired(fixture: &Fixture) {
    let set = async |value: bool| {
        let patch = json!({"spec": {"publishNotReadyAddresses": value}});
        fixture.patch::<Service>("secure-peer", patch).await;
    };
    let drift_reaches_the_cache = async || {
        set(false).await;
        let uri = "/api/v1/namespaces/default/services/secure-peer";
        eventually("the cache has the drift", TIMEOUT, || async {
            let response = fixture
                .context
                .caches
                .respond(&uri.parse().unwrap(), CLUSTER);
            let (_, service) = response.unwrap();
            let has_drift = !service.contains(r#""publishNotReadyAddresses":true"#);
            has_drift.then_some(()).ok_or(service)
        })
        .await;
    };

    drift_reaches_the_cache().await;
    fixture.are_watches_flowing.send_replace(false);
    set(true).await;
    let requests = fixture.pass().await.unwrap();
    assert!(
        has_list(&requests) && !has_write(&requests),
        "{requests:#?}"
    );

    // Real drift is repaired by the first pass.
    drift_reaches_the_cache().await;
    fixture.pass().await.unwrap_err();
    let repair = "PATCH services/secure-peer".to_owned();
    assert!(fixture.requests.lock().contains(&repair));
    fixture.settle().await;
}

async fn user_that_the_cache_lacks_is_not_removed(fixture: &Fixture) {
    fixture.are_watches_flowing.send_replace(false);
    let mut user = example("user.yaml");
    user["metadata"]["name"] = json!("late");
    fixture.server.apply(user).await;

    let added = fixture.calls("UserAdd").await;
    let cluster = fixture.cluster().await;
    reconcile_once(&cluster, &fixture.context).await.unwrap();
    assert_eq!(fixture.calls("UserAdd").await, added + 1.0);

    assert!(has_list(&fixture.pass().await.unwrap()));
    assert_eq!(fixture.calls("UserDelete").await, 0.0);

    fixture.settle().await;
    let users = fixture.api::<MetaStoreUser>();
    users
        .delete("late", &DeleteParams::default())
        .await
        .unwrap();
    fixture
        .pass_until("the deletion is noticed", has_list)
        .await;
    assert_eq!(fixture.calls("UserDelete").await, 1.0);
    fixture.settle().await;
}

async fn new_credentials_are_noticed(fixture: &Fixture) {
    // Any change to the key's bytes is enough. Change the copy in the user's Secret too, because
    // repairing that copy would also open new connections.
    let secrets = fixture.api::<Secret>();
    let connections = fixture.connections.lock().len();
    for name in [names::client_secret(CLUSTER), "orders-user".to_owned()] {
        let mut data = secrets.get(&name).await.unwrap().data.unwrap();
        data.get_mut("tls.key").unwrap().0.push(b'\n');
        fixture.patch::<Secret>(&name, json!({"data": data})).await;
    }
    fixture.pass().await.unwrap();
    assert!(fixture.connections.lock().len() > connections);
    fixture.settle().await;

    let changes = fixture.calls("UserChangePassword").await;
    let patch = json!({"data": {"password": ByteString(b"another".to_vec())}});
    fixture
        .patch::<Secret>(&names::root_secret(CLUSTER), patch)
        .await;
    fixture.pass().await.unwrap_err();
    assert_eq!(fixture.calls("UserChangePassword").await, changes + 1.0);
    fixture.settle().await;
}

/// The operator cannot repair a Service whose `clusterIP`, which is immutable, is wrong.
async fn user_is_deleted_while_an_action_fails(fixture: &Fixture) {
    let mut user = example("user.yaml");
    user["metadata"]["name"] = json!("leaving");
    fixture.server.apply(user).await;
    let cluster = fixture.cluster().await;
    reconcile_once(&cluster, &fixture.context).await.unwrap();

    let services = fixture.api::<Service>();
    let users = fixture.api::<MetaStoreUser>();
    let at_once = DeleteParams::default();
    let mut service = services.get("secure-peer").await.unwrap();
    services.delete("secure-peer", &at_once).await.unwrap();
    service.metadata.resource_version = None;
    service.spec = serde_json::from_value(json!({"ports": [{"port": 1, "name": "a"}]})).unwrap();
    services
        .create(&Default::default(), &service)
        .await
        .unwrap();
    users.delete("leaving", &at_once).await.unwrap();

    let deletions = fixture.calls("UserDelete").await;
    let outcome = reconcile_once(&cluster, &fixture.context).await;
    outcome.unwrap_err();
    assert_eq!(fixture.calls("UserDelete").await, deletions + 1.0);
}

async fn deleted_cluster_is_forgotten(fixture: &Fixture) {
    let open = || {
        let connections = fixture.connections.lock();
        let open = connections.iter().filter(|it| Arc::strong_count(it) > 1);
        open.count()
    };
    assert!(open() > 0);

    let cluster = fixture.cluster().await;
    let clusters = fixture.api::<MetaStoreCluster>();
    clusters
        .delete(CLUSTER, &DeleteParams::default())
        .await
        .unwrap();
    eventually("the connections are closed", TIMEOUT, || async {
        let requeue = reconcile(&cluster, &fixture.context).await.unwrap();
        let is_done = requeue == Requeue::await_change() && open() == 0;
        is_done.then_some(()).ok_or(format!("{requeue:?}"))
    })
    .await;
}
