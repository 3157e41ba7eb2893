//! A real kube-apiserver, and just enough of a node to run one real member.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{ConfigMap, PersistentVolumeClaim, Pod, Secret};
use k8s_openapi::jiff::Timestamp;
use kube::api::{Api, ApiResource, DeleteParams, DynamicObject, ListParams, Patch, PatchParams};
use kube::core::GroupVersionKind;
use kube::{Client, Config, ResourceExt};
use metastore_operator_api::names;
use metastore_operator_resources::{CONFIG_FILE, VOLUME_DIR, to_json};
use metastore_tests::member::free_port;
use metastore_tests::{Binary, Member, eventually, exposition, http};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::net::{TcpListener, TcpStream};
use tokio::process::{Child, Command};

pub(super) const TIMEOUT: Duration = Duration::from_secs(60);

pub(super) fn repository(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path)
}

pub(super) struct ApiServer {
    port: u16,
    _process: Child,
    _store: Member,
    directory: TempDir,
}

impl Drop for ApiServer {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let log = std::fs::read_to_string(self.directory.path().join("log"));
            let log = log.unwrap_or_default();
            eprintln!("kube-apiserver's last line: {:?}", log.lines().last());
        }
    }
}

impl ApiServer {
    /// Starts with the CRDs, and with the chart's role for the user `operator`. Returns `None` if
    /// Kubernetes cannot be installed.
    pub(super) async fn start() -> Option<Self> {
        let mut installer = Command::new(repository("tests/tools/install-kubernetes.sh"));
        let output = installer.arg("control-plane").output().await.unwrap();
        if !output.status.success() {
            metastore_tests::skip("run `tests/tools/install-kubernetes.sh control-plane`");
            return None;
        }
        let binaries = String::from_utf8(output.stdout).unwrap();

        let directory = tempfile::tempdir().unwrap();
        let key = rcgen::KeyPair::generate().unwrap();
        let tokens = "admin,admin,1,system:masters\noperator,operator,2\n";
        std::fs::write(directory.path().join("key"), key.serialize_pem()).unwrap();
        std::fs::write(directory.path().join("public"), key.public_key_pem()).unwrap();
        let log = std::fs::File::create(directory.path().join("log")).unwrap();
        std::fs::write(directory.path().join("tokens"), tokens).unwrap();

        let store = Member::start(Binary::MetaStore).await;
        let port = free_port();
        let process = Command::new(Path::new(binaries.trim()).join("kube-apiserver"))
            .current_dir(directory.path())
            .arg(format!("--etcd-servers={}", store.endpoint()))
            .arg(format!("--secure-port={port}"))
            .args([
                "--bind-address=127.0.0.1",
                "--advertise-address=192.0.2.1",
                "--cert-dir=.",
                "--token-auth-file=tokens",
                "--authorization-mode=RBAC",
                "--service-cluster-ip-range=10.0.0.0/24",
                "--service-account-issuer=https://test",
                "--service-account-key-file=public",
                "--service-account-signing-key-file=key",
            ])
            .stderr(log)
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        let server = Self {
            port,
            _process: process,
            _store: store,
            directory,
        };

        for definition in metastore_operator_api::definitions() {
            server.apply(to_json(definition)).await;
        }
        server.grant_role_of_chart().await;
        Some(server)
    }

    async fn grant_role_of_chart(&self) {
        let helpers = repository("charts/metastore-operator/templates/_helpers.tpl");
        let helpers = std::fs::read_to_string(helpers).unwrap();
        let (_, rules) = helpers.split_once("operator.rules\" -}}").unwrap();
        let (rules, _) = rules.split_once("{{- end }}").unwrap();
        let rules: Value = serde_saphyr::from_str(rules).unwrap();

        let group = "rbac.authorization.k8s.io";
        let version = "rbac.authorization.k8s.io/v1";
        let metadata = json!({"name": "operator", "namespace": "default"});
        let role =
            json!({"apiVersion": version, "kind": "Role", "metadata": metadata, "rules": rules});
        self.apply(role).await;
        self.apply(json!({
            "apiVersion": version, "kind": "RoleBinding", "metadata": metadata,
            "roleRef": {"apiGroup": group, "kind": "Role", "name": "operator"},
            "subjects": [{"apiGroup": group, "kind": "User", "name": "operator"}],
        }))
        .await;
    }

    pub(super) fn client(&self, user: &str) -> Client {
        Client::try_from(self.config(user)).unwrap()
    }

    /// Returns the client of a person who belongs to `group`.
    pub(super) fn client_in_group(&self, group: &str) -> Client {
        let mut config = self.config("admin");
        config.auth_info.impersonate = Some("someone".to_owned());
        config.auth_info.impersonate_groups = Some(vec![group.to_owned()]);
        Client::try_from(config).unwrap()
    }

    fn config(&self, user: &str) -> Config {
        let url = format!("https://127.0.0.1:{}", self.port);
        let mut config = Config::new(url.parse().unwrap());
        config.accept_invalid_certs = true;
        config.root_cert = Some(Vec::new());
        config.auth_info.token = Some(user.to_owned().into());
        config
    }

    /// Applies an object as soon as the API server serves its kind.
    pub(super) async fn apply(&self, object: Value) {
        let object: DynamicObject = serde_json::from_value(object).unwrap();
        let kind = GroupVersionKind::try_from(object.types.as_ref().unwrap()).unwrap();
        let client = self.client("admin");
        let resource = ApiResource::from_gvk(&kind);
        let api: Api<DynamicObject> = match object.namespace() {
            Some(namespace) => Api::namespaced_with(client, &namespace, &resource),
            None => Api::all_with(client, &resource),
        };

        let name = object.name_any();
        let parameters = PatchParams::apply("test").force();
        eventually("the object is applied", TIMEOUT, || async {
            let result = api.patch(&name, &parameters, &Patch::Apply(&object)).await;
            result.map_err(|error| format!("{name}: {error}"))
        })
        .await;
    }
}

/// Stands in for the StatefulSet controller, the provisioner and the kubelet.
pub(super) struct Node {
    client: Client,
    directory: TempDir,
    /// The member's client, peer and metrics ports.
    ports: [u16; 3],
    /// The running member, and its Pod template.
    member: Option<(Child, Value)>,
}

impl Node {
    pub(super) fn new(client: Client) -> Self {
        Self {
            client,
            directory: tempfile::tempdir().unwrap(),
            ports: [free_port(), free_port(), free_port()],
            member: None,
        }
    }

    /// Forwards a new port to the member. Returns the port, and a token for each connection so far,
    /// which is shared while the connection is open.
    pub(super) async fn relay(&self) -> (u16, Arc<parking_lot::Mutex<Vec<Arc<()>>>>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let target = self.ports[0];
        let connections = Arc::new(parking_lot::Mutex::new(Vec::new()));

        let accepted = connections.clone();
        tokio::spawn(async move {
            loop {
                let (mut client, _) = listener.accept().await.unwrap();
                let token = Arc::new(());
                accepted.lock().push(token.clone());
                tokio::spawn(async move {
                    if let Ok(mut member) = TcpStream::connect(("127.0.0.1", target)).await {
                        let _ = tokio::io::copy_bidirectional(&mut client, &mut member).await;
                    }
                    drop(token);
                });
            }
        });
        (port, connections)
    }

    /// How often a gRPC method of the member was called.
    pub(super) fn calls(&self, method: &str) -> f64 {
        let text = http::get(&format!("127.0.0.1:{}", self.ports[2]), "/metrics").text();
        let families = exposition::parse(&text);
        let samples = families["grpc_server_started_total"].samples.iter();
        samples
            .filter(|((_, labels), _)| labels["grpc_method"] == method)
            .map(|(_, value)| value)
            .sum()
    }

    /// Starts the member, or restarts it if its Pod template has changed.
    pub(super) async fn sync(&mut self) {
        let sets: Api<StatefulSet> = Api::default_namespaced(self.client.clone());
        let Some(set) = sets.list(&ListParams::default()).await.unwrap().items.pop() else {
            return;
        };
        let name = set.name_any();
        let mut pod = to_json(set.spec.unwrap().template);
        if self.member.as_ref().is_some_and(|(_, old)| *old == pod) {
            return;
        }

        let pods: Api<Pod> = Api::default_namespaced(self.client.clone());
        let pod_name = names::pod(&name);
        if let Some((mut process, _)) = self.member.take() {
            process.kill().await.unwrap();
            let at_once = DeleteParams::default().grace_period(0);
            pods.delete(&pod_name, &at_once).await.unwrap();
        }
        self.member = Some((self.start(&name).await, pod.clone()));

        let parameters = PatchParams::default();
        let claims: Api<PersistentVolumeClaim> = Api::default_namespaced(self.client.clone());
        let bound = json!({"status": {"phase": "Bound", "capacity": {"storage": "1Gi"}}});
        let claim = names::claim(&name);
        let bound = Patch::Merge(bound);
        claims
            .patch_status(&claim, &parameters, &bound)
            .await
            .unwrap();

        pod["metadata"]["name"] = json!(pod_name);
        pod["spec"]["nodeName"] = json!("node");
        let pod = serde_json::from_value(pod).unwrap();
        pods.create(&Default::default(), &pod).await.unwrap();
        let running = Patch::Merge(json!({"status": {
            "phase": "Running", "podIP": "127.0.0.1", "startTime": Timestamp::now(),
            "conditions": [{"type": "Ready", "status": "True"}],
        }}));
        pods.patch_status(&pod_name, &parameters, &running)
            .await
            .unwrap();
    }

    async fn start(&self, name: &str) -> Child {
        let root = self.directory.path();
        let secrets: Api<Secret> = Api::default_namespaced(self.client.clone());
        for (volume, secret) in [
            ("server", names::server_secret("secure")),
            ("peer", names::peer_secret("secure")),
        ] {
            let directory = root.join("tls").join(volume);
            std::fs::create_dir_all(&directory).unwrap();
            for (file, content) in secrets.get(&secret).await.unwrap().data.unwrap() {
                std::fs::write(directory.join(file), content.0).unwrap();
            }
        }

        let maps: Api<ConfigMap> = Api::default_namespaced(self.client.clone());
        let mut config = maps.get(name).await.unwrap().data.unwrap()[CONFIG_FILE]
            .replace("/etc/metastore", root.to_str().unwrap())
            .replace(VOLUME_DIR, root.to_str().unwrap());
        let pod_ports = [names::CLIENT_PORT, names::PEER_PORT, names::METRICS_PORT];
        for (in_pod, here) in pod_ports.into_iter().zip(self.ports) {
            config = config.replace(&format!("0.0.0.0:{in_pod}"), &format!("127.0.0.1:{here}"));
        }
        std::fs::write(
            root.join(CONFIG_FILE),
            config + "log-outputs: [\"/dev/null\"]\n",
        )
        .unwrap();

        Command::new(Binary::MetaStore.path())
            .arg("--config-file")
            .arg(root.join(CONFIG_FILE))
            .kill_on_drop(true)
            .spawn()
            .unwrap()
    }
}
