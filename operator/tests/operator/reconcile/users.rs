//! Tests MetaStoreUser objects against a real member.

use metastore_operator::testing::{ClusterIdentity, MemberClient, sync_users};
use metastore_proto::etcdserverpb::{self as pb, auth_client::AuthClient};
use metastore_tests::{Binary, Member};

use super::*;

const USER: &str = "metastoreusers/orders";
const SECRET: &str = "secrets/orders-user";

/// A real member with authentication enabled, and a fake Kubernetes API server.
struct Fixture {
    member: Member,
    administrator: MemberClient,
    token: String,
    harness: Harness,
}

impl Fixture {
    /// Starts with the user from `examples/kubernetes/user.yaml`.
    async fn new() -> Self {
        let member = Member::start(Binary::MetaStore).await;
        let client = MemberClient::new(&member.endpoint(), "localhost", None).unwrap();
        client.enable_auth("a", "b").await.unwrap();
        let token = client.log_in("root", "a").await.unwrap();
        let harness = Harness::new(Server::default()).await;
        let file = concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/../examples/kubernetes/user.yaml"
        );
        let example = std::fs::read_to_string(file).unwrap();
        let mut user: Value = serde_saphyr::from_str(&example).unwrap();
        user["metadata"]["namespace"] = json!("n");
        user["metadata"]["uid"] = json!("1");
        harness.insert(USER, user);
        Self {
            administrator: client.with_token(token.clone()),
            token: token.unwrap(),
            member,
            harness,
        }
    }

    /// Syncs users, as the operator does after each reconcile pass.
    async fn sync(&self) {
        let now = Timestamp::now();
        let cluster = ClusterIdentity {
            namespace: "n",
            name: "secure",
            id: "7",
        };
        sync_users(&self.harness.context, cluster, &self.administrator, now)
            .await
            .unwrap();
    }

    fn edit_object(&self, path: &str, edit: impl FnOnce(&mut Value)) {
        edit(self.harness.world().object_mut(path));
    }

    fn ready_condition(&self) -> (Value, Value) {
        let condition = &self.harness.get(USER)["status"]["conditions"][0];
        (condition["status"].clone(), condition["reason"].clone())
    }

    fn password(&self) -> String {
        let password = self.harness.get(SECRET)["data"]["password"].clone();
        let password: k8s_openapi::ByteString = serde_json::from_value(password).unwrap();
        String::from_utf8(password.0).unwrap()
    }

    async fn log_in(&self, password: &str) -> Option<String> {
        let client = MemberClient::new(&self.member.endpoint(), "localhost", None).unwrap();
        client.log_in("orders", password).await.ok().flatten()
    }

    async fn may_put(&self, token: &str, key: &'static str) -> bool {
        let put = pb::PutRequest {
            key: key.into(),
            ..pb::PutRequest::default()
        };
        let put = self.member.client().kv.put(authenticated(token, put)).await;
        put.is_ok()
    }

    async fn may_read(&self, token: &str, key: &'static str) -> bool {
        let range = pb::RangeRequest {
            key: key.into(),
            ..pb::RangeRequest::default()
        };
        let range = self
            .member
            .client()
            .kv
            .range(authenticated(token, range))
            .await;
        range.is_ok()
    }

    /// Returns the auth revision, which grows with every change to a user or role.
    async fn auth_revision(&self) -> u64 {
        let mut client = AuthClient::new(self.member.client().channel);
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
    assert_eq!(
        fixture.ready_condition(),
        (json!("True"), json!("AsExpected"))
    );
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
        secret["data"]["password"] = json!(k8s_openapi::ByteString(b"another".to_vec()));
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
    let mut client = AuthClient::new(fixture.member.client().channel);
    let user = pb::AuthUserAddRequest {
        name: "orders".into(),
        password: "own".into(),
        ..pb::AuthUserAddRequest::default()
    };
    client
        .user_add(authenticated(&fixture.token, user))
        .await
        .unwrap();
    fixture.sync().await;
    assert_eq!(
        fixture.ready_condition(),
        (json!("False"), json!("NameConflict"))
    );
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
