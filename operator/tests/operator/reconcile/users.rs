//! Tests MetaStoreUser objects against a real member.

use k8s_openapi::ByteString;
use metastore_operator::testing::{
    LeafCertificate, MemberClient, TlsFiles, UserAdmin, ca_patch, issuer_of, new_ca, secret_object,
    sign, sync_users,
};
use metastore_operator_core::{CertificateAuthority, RotationStep};
use metastore_operator_resources::{Cluster, PlatformSettings};
use metastore_proto::etcdserverpb::{self as pb, auth_client::AuthClient};
use metastore_tests::certificates::{CertPair, client_config};
use metastore_tests::{Binary, Client, Member, MemberBuilder};

use super::*;

mod ca_change;
mod ownership;
mod renewal;
mod revocation;

const USER: &str = "metastoreusers/orders";
const SECRET: &str = "secrets/orders-user";
const SHARED_SECRET: &str = "secrets/secure-client-tls";
const SERVER_SECRET: &str = "secrets/secure-server-tls";
const IDENTITY: &str = "configmaps/secure-identity";
const CLUSTER_OBJECT: &str = "metastoreclusters/secure";
const CERTIFICATE: &str = "certificates/orders-user-issued";
const ISSUED_SECRET: &str = "secrets/orders-user-issued";
const READY: &str = "True AsExpected";
const CONFLICT: &str = "False NameConflict";

/// A real member with mutual TLS and authentication, and a fake Kubernetes API server.
pub(super) struct Fixture {
    member: Member,
    administrator: MemberClient,
    token: String,
    pub(super) harness: Harness,
    /// The UID of the MetaStoreCluster.
    uid: &'static str,
    spec: ClusterSpec,
    is_enabling_tls: bool,
    platform: PlatformSettings,
    ca: CertificateAuthority,
    /// Has the shared certificate.
    client: Client,
    directory: tempfile::TempDir,
}

fn example(name: &str) -> Value {
    let path = format!(
        "{}/../examples/kubernetes/{name}",
        env!("CARGO_MANIFEST_DIR")
    );
    serde_saphyr::from_str(&std::fs::read_to_string(path).unwrap()).unwrap()
}

/// Whether the Secret has the CA's bundle, and the shared certificate or that of `orders` from its
/// current key.
fn is_current(
    ca: &CertificateAuthority,
    secret: &k8s_openapi::api::core::v1::Secret,
    is_shared: bool,
) -> bool {
    let leaf = LeafCertificate {
        secret: String::new(),
        dns_names: Vec::new(),
        is_server: false,
        user: (!is_shared).then(|| "orders".into()),
        ca: None,
    };
    !leaf.needs_issuing(Some(secret), Some(ca), Timestamp::now(), Timestamp::now())
}

fn cluster<'a>(spec: &'a ClusterSpec, platform: &'a PlatformSettings) -> Cluster<'a> {
    Cluster {
        name: "secure",
        namespace: "n",
        uid: "u",
        spec,
        smallest_volume_bytes: None,
        good_template: None,
        history_store: None,
        platform,
    }
}

fn secret(name: &str, entries: &[(&str, String)]) -> Value {
    let metadata = ObjectMeta {
        name: Some(name.to_owned()),
        ..Default::default()
    };
    json!(secret_object(metadata, entries))
}

/// Returns the keys of a TLS Secret, with a server certificate if there are `dns_names`.
fn issue(
    ca: &CertificateAuthority,
    user: Option<&str>,
    dns_names: &[&str],
) -> [(&'static str, String); 3] {
    let leaf = LeafCertificate {
        secret: String::new(),
        dns_names: dns_names.iter().map(ToString::to_string).collect(),
        is_server: !dns_names.is_empty(),
        user: user.map(Into::into),
        ca: None,
    };
    let (certificate, key) =
        sign(&leaf, &issuer_of(ca).unwrap(), Duration::from_secs(3600)).unwrap();
    [
        ("ca.crt", ca.trust_bundle()),
        ("tls.crt", certificate),
        ("tls.key", key),
    ]
}

impl Fixture {
    /// Starts with the cluster and the user from `examples/kubernetes`.
    async fn new() -> Self {
        Self::with_harness(Harness::new(Server::default()).await).await
    }

    pub(super) async fn with_harness(harness: Harness) -> Self {
        let object: MetaStoreCluster =
            serde_json::from_value(example("secure-cluster.yaml")).unwrap();
        let spec = object.spec_in_effect();
        let platform = PlatformSettings::default();
        let ca = CertificateAuthority {
            current: new_ca(&cluster(&spec, &platform)).unwrap(),
            next: None,
            previous: None,
            rotation: 0,
            pause_started_at: None,
        };

        let directory = tempfile::tempdir().unwrap();
        let mut builder = MemberBuilder::new(Binary::MetaStore).client_tls();
        let flags = ["trusted-ca-file", "cert-file", "key-file"];
        for (flag, (_, text)) in flags.into_iter().zip(issue(&ca, None, &["localhost"])) {
            let path = directory.path().join(flag);
            std::fs::write(&path, text).unwrap();
            builder = builder.flag(format!("--{flag}={}", path.display()));
        }
        let mut member = builder
            .flags(&["--client-cert-auth", "--bcrypt-cost=4"])
            .spawn();
        member.wait_for_ready_log().await;

        let shared = issue(&ca, None, &[]);
        let [bundle, certificate, key] = shared.clone().map(|(_, text)| text.into_bytes());
        let files = TlsFiles {
            ca: bundle,
            certificate,
            key,
        };
        let client = MemberClient::new(&member.endpoint(), "localhost", Some(&files)).unwrap();
        client.enable_auth("a", "b").await.unwrap();
        let token = client.log_in("root", "a").await.unwrap();

        let mut fixture = Self {
            administrator: client.with_token(token.clone()),
            token: token.unwrap(),
            client: member.client(),
            member,
            harness,
            uid: "u",
            spec,
            is_enabling_tls: false,
            platform,
            ca,
            directory,
        };
        let mut object = example("secure-cluster.yaml");
        object["metadata"] = json!({"name": "secure", "namespace": "n", "uid": fixture.uid});
        fixture.harness.insert(CLUSTER_OBJECT, object);
        fixture.reset_identity();
        fixture.store_ca();
        fixture.client = fixture.connect(SHARED_SECRET);
        fixture.add_user("orders", json!({}));
        fixture
    }

    /// Like [`new`](Self::new), but the user has a certificate.
    async fn with_certificate() -> Self {
        let fixture = Self::new().await;
        fixture.add_user("orders", json!({"authentication": "Certificate"}));
        fixture
    }

    /// Writes the identity ConfigMap of a new cluster, which has no record of any user.
    fn reset_identity(&self) {
        let identity = json!({"metadata": {"name": "secure-identity"}, "data": {"seed": "a"}});
        self.harness.insert(IDENTITY, identity);
    }

    /// Writes the Secrets of the CA and of the cluster's certificates, as the operator does.
    fn store_ca(&self) {
        let mut ca = secret("secure-ca", &[]);
        merge(&mut ca, ca_patch(&self.ca, None));
        self.harness.insert("secrets/secure-ca", ca);
        let server = secret("secure-server-tls", &issue(&self.ca, None, &["localhost"]));
        self.harness.insert(SERVER_SECRET, server);
        self.store_shared_certificate(None);
    }

    fn store_shared_certificate(&self, user: Option<&str>) {
        let shared = secret("secure-client-tls", &issue(&self.ca, user, &[]));
        self.harness.insert(SHARED_SECRET, shared);
    }

    /// Creates or replaces a MetaStoreUser: the example with changes to its spec.
    pub(super) fn add_user(&self, name: &str, changes: Value) {
        let mut user = example("user.yaml");
        let uid = format!("{name}-{}", self.harness.server.changes.lock().len());
        user["metadata"] = json!({"name": name, "namespace": "n", "uid": uid});
        merge(&mut user["spec"], changes);
        self.harness.insert(&format!("metastoreusers/{name}"), user);
    }

    fn set_issuer(&mut self, issuer: Value) {
        self.spec.tls.issuer = serde_json::from_value(issuer).unwrap();
    }

    /// Syncs users, as the operator does after each reconcile pass.
    pub(super) async fn sync(&self) {
        let admin = UserAdmin {
            client: &self.administrator,
            cluster_id: "7",
        };
        self.sync_at(Some(admin), Timestamp::now()).await;
    }

    async fn sync_at(&self, admin: Option<UserAdmin<'_>>, now: Timestamp) {
        let cluster = Cluster {
            uid: self.uid,
            ..cluster(&self.spec, &self.platform)
        };
        let uses_tls = self.spec.tls.client.mode().is_encrypted() && !self.is_enabling_tls;
        let result = sync_users(&self.harness.context, &cluster, uses_tls, admin, now);
        Box::pin(result).await.unwrap();
    }

    /// Asserts that another sync writes nothing, to Kubernetes or to the member.
    async fn assert_is_idle(&self) {
        let server = &self.harness.server;
        let writes = || server.changes.lock().len() + server.noop_calls.lock().len();
        let before = (writes(), self.auth_revision().await);
        self.sync().await;
        assert_eq!((writes(), self.auth_revision().await), before);
    }

    fn text(&self, secret: &str, key: &str) -> String {
        let value = self.harness.get(secret)["data"][key].clone();
        String::from_utf8(serde_json::from_value::<ByteString>(value).unwrap().0).unwrap()
    }

    /// The keys of the user's Secret.
    fn keys(&self) -> String {
        let secret = self.harness.get(SECRET);
        let mut keys: Vec<_> = secret["data"]
            .as_object()
            .unwrap()
            .keys()
            .cloned()
            .collect();
        keys.sort();
        keys.join(" ")
    }

    /// Connects with nothing but the files of a Secret.
    fn connect(&self, secret: &str) -> Client {
        let [cert, key] = ["tls.crt", "tls.key"].map(|name| {
            let path = self.directory.path().join(name);
            std::fs::write(&path, self.text(secret, name)).unwrap();
            path
        });
        let config = client_config(
            &[&self.text(secret, "ca.crt")],
            Some(&CertPair { cert, key }),
        );
        Client::tls(&self.member.address(), config)
    }

    fn edit_object(&self, path: &str, edit: impl FnOnce(&mut Value)) {
        edit(self.harness.world().object_mut(path));
    }

    fn ready_condition(&self) -> String {
        condition(&self.harness.get(USER), "Ready")
    }

    #[track_caller]
    fn assert_message_contains(&self, text: &str) {
        let status = self.harness.get(USER)["status"].to_string();
        assert!(status.contains(text), "{status}");
    }

    fn password(&self) -> String {
        self.text(SECRET, "password")
    }

    async fn log_in(&self, password: &str) -> Option<String> {
        self.log_in_as("orders", password).await
    }

    async fn log_in_as(&self, name: &str, password: &str) -> Option<String> {
        let client = self.administrator.with_token(None);
        client.log_in(name, password).await.ok().flatten()
    }

    /// Creates the Secret of a MetaStoreUser as an administrator would, to choose its password.
    pub(super) fn choose_password(&self, user: &str, password: &str) {
        let name = names::user_secret(user);
        let chosen = secret(&name, &[("password", password.to_owned())]);
        self.harness.insert(&format!("secrets/{name}"), chosen);
    }

    fn remove(&self, path: &str) {
        self.harness.world().objects.remove(path).unwrap();
    }

    fn warnings(&self) -> Vec<String> {
        self.harness.world().warnings.clone()
    }

    /// Writes the Secret of the user's only Certificate, as cert-manager would with this CA.
    fn issue_with_cert_manager(&self, ca: &CertificateAuthority, common_name: &str) {
        let certificate = self.harness.get(&self.harness.paths("certificates")[0]);
        let name = certificate["spec"]["secretName"].as_str().unwrap();
        let path = format!("secrets/{name}");

        let mut issued = self.harness.get(&path);
        merge(
            &mut issued,
            secret(name, &issue(ca, Some(common_name), &[])),
        );
        let template = certificate["spec"]["secretTemplate"].clone();
        merge(&mut issued["metadata"], template);
        issued["metadata"]["annotations"] = json!({"cert-manager.io/certificate-name": name});
        self.harness.insert(&path, issued);
    }

    /// Creates a user without the operator.
    async fn add_unmanaged_user(&self) {
        let mut client = AuthClient::new(self.client.channel.clone());
        let user = pb::AuthUserAddRequest {
            name: "orders".into(),
            password: "own".into(),
            ..pb::AuthUserAddRequest::default()
        };
        client
            .user_add(authenticated(&self.token, user))
            .await
            .unwrap();
    }

    async fn may_put(&self, token: &str, key: &'static str) -> bool {
        let put = pb::PutRequest {
            key: key.into(),
            ..pb::PutRequest::default()
        };
        let put = self.client.kv.clone().put(authenticated(token, put)).await;
        put.is_ok()
    }

    async fn may_read(&self, token: &str, key: &'static str) -> bool {
        let range = pb::RangeRequest {
            key: key.into(),
            ..pb::RangeRequest::default()
        };
        let range = self
            .client
            .kv
            .clone()
            .range(authenticated(token, range))
            .await;
        range.is_ok()
    }

    /// Returns the auth revision, which grows with every change to a user or role.
    async fn auth_revision(&self) -> u64 {
        let mut client = AuthClient::new(self.client.channel.clone());
        let request = authenticated(&self.token, pb::AuthStatusRequest {});
        let result = client.auth_status(request).await.unwrap();
        result.into_inner().auth_revision
    }
}

fn authenticated<T>(token: &str, message: T) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    let token = token.parse().unwrap();
    request.metadata_mut().insert("token", token);
    request
}

#[tokio::test]
async fn user_is_created_updated_and_deleted() {
    let fixture = Fixture::new().await;
    fixture.sync().await;
    assert_eq!(fixture.ready_condition(), READY);
    let status = fixture.harness.get(USER)["status"].to_string();
    assert!(!status.contains(&fixture.password()), "{status}");
    let token = fixture.log_in(&fixture.password()).await.unwrap();
    assert!(fixture.may_put(&token, "orders/1").await);
    assert!(fixture.may_read(&token, "prices").await);
    assert!(!fixture.may_put(&token, "prices").await);
    assert!(!fixture.may_read(&token, "other").await);

    // If two permissions share a start key, granting the second one again duplicates it. Syncing
    // must still converge.
    for access in ["Read", "ReadWrite", "Write"] {
        fixture.edit_object(USER, |user| {
            user["spec"]["permissions"] = json!([
                {"access": "Read", "key": "a"},
                {"access": access, "key": "a", "rangeEnd": "c"},
                {"access": "Write", "prefix": ""},
            ]);
        });
        fixture.sync().await;
        let revision = fixture.auth_revision().await;
        fixture.sync().await;
        assert_eq!(fixture.auth_revision().await, revision, "{access}");
        let may_read = fixture.may_read(&token, "b").await;
        assert_eq!(may_read, access != "Write", "{access}");
    }
    assert!(!fixture.may_read(&token, "orders/1").await);

    // The user changes the password in the Secret.
    fixture.edit_object(SECRET, |secret| {
        secret["data"]["password"] = json!(ByteString(b"another".to_vec()));
        secret["metadata"]["resourceVersion"] = json!("2");
    });
    fixture.sync().await;
    assert!(fixture.log_in("another").await.is_some());

    fixture.harness.world().objects.remove(USER);
    fixture.sync().await;
    assert_eq!(fixture.log_in("another").await, None);
    let revision = fixture.auth_revision().await;
    fixture.sync().await;
    assert_eq!(
        fixture.auth_revision().await,
        revision,
        "a second sync must change nothing"
    );
}

#[tokio::test]
async fn manually_created_user_is_left_alone() {
    let fixture = Fixture::new().await;
    fixture.add_unmanaged_user().await;
    fixture.sync().await;
    assert_eq!(fixture.ready_condition(), CONFLICT);
    fixture.harness.world().objects.remove(USER);
    fixture.sync().await;
    assert!(fixture.log_in("own").await.is_some());
}

#[tokio::test]
async fn user_is_kept_while_its_object_cannot_be_decoded() {
    let fixture = Fixture::new().await;
    fixture.sync().await;
    fixture.edit_object(USER, |user| user["spec"]["permissions"] = json!("all"));
    fixture.sync().await;
    assert!(fixture.log_in(&fixture.password()).await.is_some());
}

#[tokio::test]
async fn secret_of_a_password_user_has_a_certificate_that_names_nobody() {
    let mut fixture = Fixture::new().await;
    fixture.sync().await;
    assert_eq!(
        fixture.keys(),
        "ca.crt endpoint host password port tls.crt tls.key username"
    );
    assert_eq!(
        fixture.text(SECRET, "endpoint"),
        "https://secure.n.svc:2379"
    );
    let denied = fixture.connect(SECRET).get("orders/1").await.unwrap_err();
    assert_eq!(denied.code(), tonic::Code::PermissionDenied);
    fixture.assert_is_idle().await;

    // A renewal changes the Secret, but must not log the application out.
    let token = fixture.log_in(&fixture.password()).await.unwrap();
    fixture.store_shared_certificate(None);
    fixture.edit_object(SECRET, |secret| {
        secret["metadata"]["resourceVersion"] = json!("2")
    });
    fixture.sync().await;
    assert_eq!(
        fixture.text(SECRET, "tls.crt"),
        fixture.text(SHARED_SECRET, "tls.crt")
    );
    assert!(fixture.may_put(&token, "orders/1").await);

    fixture.store_shared_certificate(Some("root"));
    fixture.sync().await;
    assert_eq!(
        fixture.keys(),
        "ca.crt endpoint host password port username"
    );
    fixture.assert_message_contains("identifies the user root");

    fixture.spec.tls = Default::default();
    fixture.sync().await;
    assert_eq!(fixture.keys(), "endpoint host password port username");
    assert_eq!(fixture.text(SECRET, "endpoint"), "http://secure.n.svc:2379");
}

#[tokio::test]
async fn endpoint_has_tls_only_once_all_members_serve_it() {
    let mut fixture = Fixture::new().await;
    for (is_enabling_tls, scheme) in [(true, "http"), (false, "https")] {
        fixture.is_enabling_tls = is_enabling_tls;
        fixture.sync().await;
        let endpoint = fixture.text(SECRET, "endpoint");
        assert_eq!(endpoint, format!("{scheme}://secure.n.svc:2379"));
    }
}

#[tokio::test]
async fn key_of_a_member_is_not_copied_to_a_user() {
    let fixture = Fixture::new().await;
    for (name, is_copied) in [
        ("client.n.svc", true),
        ("localhost", true),
        ("secure.n.svc", false),
        ("*.n.svc", false),
        ("*.secure-peer.n.svc", false),
        ("secure-0.secure-peer.n.svc", false),
    ] {
        let leaf = LeafCertificate {
            secret: String::new(),
            dns_names: vec![name.to_owned()],
            is_server: false,
            user: None,
            ca: None,
        };
        let issuer = issuer_of(&fixture.ca).unwrap();
        let (certificate, key) = sign(&leaf, &issuer, Duration::from_secs(3600)).unwrap();
        let bundle = fixture.ca.trust_bundle();
        let entries = [
            ("ca.crt", bundle),
            ("tls.crt", certificate),
            ("tls.key", key),
        ];
        let shared = secret("secure-client-tls", &entries);
        fixture.harness.insert(SHARED_SECRET, shared);

        fixture.sync().await;
        assert_eq!(fixture.keys().contains("tls.key"), is_copied, "{name}");
    }
}

#[tokio::test]
async fn ca_that_is_regenerated_for_a_user_gives_a_warning() {
    let fixture = Fixture::with_certificate().await;
    fixture.harness.world().objects.remove("secrets/secure-ca");
    fixture.sync().await;
    fixture.sync().await;

    let warnings = fixture.harness.world().warnings.clone();
    assert!(
        matches!(&warnings[..], [it] if it.starts_with("CARegenerated")),
        "{warnings:?}"
    );
}

#[tokio::test]
async fn certificate_gives_the_permissions_of_its_user_until_that_is_deleted() {
    let fixture = Fixture::with_certificate().await;
    fixture.sync().await;
    assert_eq!(fixture.ready_condition(), READY);
    assert_eq!(
        fixture.keys(),
        "ca.crt endpoint host port tls.crt tls.key username"
    );
    let client = fixture.connect(SECRET);
    client.put("orders/1", "new").await.unwrap();
    let denied = client.get("other").await.unwrap_err();
    assert_eq!(denied.code(), tonic::Code::PermissionDenied);
    fixture.assert_is_idle().await;

    fixture.harness.world().objects.remove(USER);
    fixture.sync().await;
    let denied = client.get("orders/1").await.unwrap_err();
    assert_eq!(denied.code(), tonic::Code::PermissionDenied);
}

/// These syncs cannot use the member, as while the cluster is paused or has no quorum.
#[tokio::test]
async fn certificate_is_renewed_and_follows_a_ca_rotation() {
    let mut fixture = Fixture::with_certificate().await;
    fixture.add_user("other", json!({}));
    fixture.sync().await;
    let first = fixture.text(SECRET, "tls.crt");
    for (days, is_renewed) in [(59, false), (61, true)] {
        let later = Timestamp::now() + SignedDuration::from_hours(24 * days);
        fixture.sync_at(None, later).await;
        assert_eq!(fixture.text(SECRET, "tls.crt") != first, is_renewed);
    }
    fixture.connect(SECRET).put("orders/1", "").await.unwrap();

    for step in [
        RotationStep::TrustNew,
        RotationStep::SignWithNew,
        RotationStep::DistrustOld,
    ] {
        let cluster = cluster(&fixture.spec, &fixture.platform);
        let after = (fixture.ca).after_step(step, &fixture.spec.tls, Timestamp::now(), || {
            new_ca(&cluster)
        });
        fixture.ca = after.unwrap();
        fixture.store_ca();
        fixture.sync_at(None, Timestamp::now()).await;
        for path in [SECRET, "secrets/other-user"] {
            let secret = serde_json::from_value(fixture.harness.get(path)).unwrap();
            assert!(
                is_current(&fixture.ca, &secret, path != SECRET),
                "{path}, {step:?}"
            );
        }
    }
}

#[tokio::test]
async fn no_certificate_is_issued_for_a_reserved_or_taken_name() {
    let fixture = Fixture::with_certificate().await;
    fixture.add_unmanaged_user().await;
    fixture.add_user("z-first", json!({"name": "taken"}));
    fixture.sync().await;

    let long = "a".repeat(65);
    for (name, expected) in [
        ("root", CONFLICT),
        ("Root", CONFLICT),
        ("metastore", CONFLICT),
        ("metastore-operator", CONFLICT),
        ("secure-server-tls", CONFLICT),
        ("secure-client-tls", CONFLICT),
        ("orders", CONFLICT),
        ("taken", CONFLICT),
        ("root ", "False InvalidSpec"),
        ("root\0", "False InvalidSpec"),
        (&long, "False InvalidSpec"),
    ] {
        fixture.add_user(
            "orders",
            json!({"name": name, "authentication": "Certificate"}),
        );
        fixture.sync_at(None, Timestamp::now()).await;
        fixture.sync().await;
        assert_eq!(fixture.ready_condition(), expected, "{name}");
        assert_eq!(fixture.harness.get(SECRET), Value::Null, "{name}");
    }

    // With a password too, since the members' certificate would become this user.
    fixture.add_user("orders", json!({"name": "metastore", "roles": ["root"]}));
    fixture.sync().await;
    assert_eq!(fixture.ready_condition(), CONFLICT);
    let member = secret("server", &issue(&fixture.ca, None, &["localhost"]));
    fixture.harness.insert("secrets/server", member);
    let denied = fixture
        .connect("secrets/server")
        .get("a")
        .await
        .unwrap_err();
    assert_eq!(denied.code(), tonic::Code::PermissionDenied);
}

#[tokio::test]
async fn secret_of_someone_else_is_not_overwritten() {
    let fixture = Fixture::new().await;
    let password = ("password", "chosen".to_owned());
    let only_password = secret("orders-user", std::slice::from_ref(&password));
    let with = |key, text: &str| secret("orders-user", &[password.clone(), (key, text.into())]);
    let mut owned = only_password.clone();
    owned["metadata"]["ownerReferences"] =
        json!([{"apiVersion": "v1", "kind": "ExternalSecret", "name": "a", "uid": "a"}]);

    for foreign in [
        with("tls.key", "theirs"),
        with("username", "postgres"),
        owned,
    ] {
        fixture.harness.insert(SECRET, foreign.clone());
        for (authentication, expected) in [("Certificate", CONFLICT), ("Password", READY)] {
            fixture.add_user("orders", json!({"authentication": authentication}));
            fixture.sync().await;
            assert_eq!(fixture.ready_condition(), expected);
            assert_eq!(fixture.harness.get(SECRET), foreign);
            fixture.assert_is_idle().await;
        }
        fixture.assert_message_contains("only reads the password");
        assert!(fixture.log_in("chosen").await.is_some());
    }

    // This is how to choose a password.
    fixture.harness.insert(SECRET, only_password);
    for _ in 0..2 {
        fixture.store_shared_certificate(None);
        fixture.sync().await;
        assert_eq!(
            fixture.text(SECRET, "tls.crt"),
            fixture.text(SHARED_SECRET, "tls.crt")
        );
    }
    assert_eq!(fixture.password(), "chosen");
    assert!(fixture.harness.get(SECRET)["metadata"]["ownerReferences"].is_null());
}

#[tokio::test]
async fn recreated_user_inherits_neither_secret_nor_password() {
    let fixture = Fixture::new().await;
    fixture.sync().await;
    let password = fixture.password();

    fixture.add_user("orders", json!({"authentication": "Certificate"}));
    fixture.sync().await;
    fixture.assert_message_contains("an earlier user's Secret");
    assert_eq!(fixture.log_in(&password).await, None);

    fixture.harness.world().objects.remove(SECRET);
    fixture.sync().await;
    assert_eq!(fixture.ready_condition(), READY);
}

#[tokio::test]
async fn status_says_why_no_certificate_can_be_issued() {
    let mut fixture = Fixture::with_certificate().await;
    fixture.set_issuer(json!({"secrets": {"server": "s", "peer": "p", "client": "c"}}));
    for (client_auth, field) in [(true, "tls.issuer.secrets"), (false, "clientAuth")] {
        fixture.spec.tls.client.client_auth = Some(client_auth);
        fixture.sync().await;
        assert_eq!(fixture.ready_condition(), "False CertificateUnavailable");
        fixture.assert_message_contains(field);
        assert_eq!(fixture.harness.get(SECRET), Value::Null);
        fixture.assert_is_idle().await;
    }
}

/// cert-manager is simulated here. The e2e part `cert-manager` tests with the real cert-manager.
#[tokio::test]
async fn cert_manager_issues_the_certificate_while_it_is_the_issuer() {
    let mut fixture = Fixture::with_certificate().await;
    fixture.set_issuer(json!({"certManager": {"issuerRef": {"name": "ca"}}}));
    fixture.sync().await;
    assert_eq!(fixture.ready_condition(), "False Issuing");
    let spec = fixture.harness.get(CERTIFICATE)["spec"].clone();
    assert_eq!(spec["commonName"], "orders");
    assert_eq!(spec["secretName"], "orders-user-issued");

    for (name, expected) in [("other", "False Issuing"), ("orders", READY)] {
        fixture.issue_with_cert_manager(&fixture.ca, name);
        fixture.sync().await;
        assert_eq!(fixture.ready_condition(), expected);
        assert_eq!(fixture.harness.get(SECRET).is_null(), expected != READY);
    }
    assert_eq!(
        fixture.keys(),
        "ca.crt endpoint host port tls.crt tls.key username"
    );
    for path in [SECRET, ISSUED_SECRET] {
        let owner = &fixture.harness.get(path)["metadata"]["ownerReferences"][0];
        assert_eq!(owner["kind"], "MetaStoreUser");
    }
    fixture.assert_is_idle().await;

    // Only a changed spec makes cert-manager reissue the certificate.
    fixture.ca.current = new_ca(&cluster(&fixture.spec, &fixture.platform)).unwrap();
    fixture.store_ca();
    fixture.sync().await;
    assert_ne!(fixture.harness.get(CERTIFICATE)["spec"], spec);
    assert_eq!(fixture.ready_condition(), "False Issuing");
    fixture.assert_message_contains("another CA");

    fixture.set_issuer(json!({"operatorCA": {}}));
    fixture.sync().await;
    assert_eq!(fixture.harness.get(CERTIFICATE), Value::Null);
    assert_eq!(fixture.harness.get(ISSUED_SECRET), Value::Null);
    let secret = serde_json::from_value(fixture.harness.get(SECRET)).unwrap();
    assert!(is_current(&fixture.ca, &secret, false));
    fixture.assert_is_idle().await;
}
