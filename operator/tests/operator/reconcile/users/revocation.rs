//! Access is revoked even while other changes to the user fail.

use futures::StreamExt;
use metastore_proto::etcdserverpb::watch_client::WatchClient;

use super::*;

#[tokio::test]
async fn bad_users_stop_neither_a_deletion_nor_a_new_user() {
    let fixture = Fixture::new().await;
    fixture.add_user("a-undecodable", json!({"name": "kept"}));
    fixture.choose_password("a-undecodable", "kept");
    fixture.sync().await;

    fixture.add_user("a-long-password", json!({}));
    fixture.choose_password("a-long-password", &"a".repeat(128));
    fixture.add_user("a-no-status", json!({}));
    fixture.harness.server.faults.lock().denied_paths = vec!["a-no-status/status"];
    fixture.edit_object("metastoreusers/a-undecodable", |user| {
        user["spec"] = json!("not even the name is left");
    });
    fixture.add_user("new", json!({}));
    fixture.remove(USER);
    fixture.sync().await;

    assert_eq!(fixture.log_in(&fixture.password()).await, None);
    assert!(fixture.log_in_as("kept", "kept").await.is_some());
    let new = fixture.harness.get("metastoreusers/new");
    assert_eq!(condition(&new, "Ready"), READY);
    let bad = fixture.harness.get("metastoreusers/a-long-password");
    assert!(bad["status"].to_string().contains("72 bytes"), "{bad}");
}

/// A grant cannot overwrite the second of two permissions with the same key.
#[tokio::test]
async fn watch_survives_changes_of_access_that_keep_it_readable() {
    let fixture = Fixture::new().await;
    let set_access = async |access: &str| {
        fixture.edit_object(USER, |user| {
            user["spec"]["permissions"] = json!([
                {"access": "Write", "key": "a"},
                {"access": access, "key": "a", "rangeEnd": "c"},
            ]);
        });
        fixture.sync().await;
        assert_eq!(fixture.ready_condition(), READY);
    };
    set_access("Read").await;
    let token = fixture.log_in(&fixture.password()).await.unwrap();

    let create = pb::WatchCreateRequest {
        key: "a".into(),
        range_end: "c".into(),
        ..pb::WatchCreateRequest::default()
    };
    let request = pb::WatchRequest {
        request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)),
    };
    let requests = futures::stream::iter([request]).chain(futures::stream::pending());
    let mut client = WatchClient::new(fixture.client.channel.clone());
    let watch = client.watch(authenticated(&token, requests)).await;
    let mut watch = watch.unwrap().into_inner();
    assert!(!watch.message().await.unwrap().unwrap().canceled);

    for access in ["ReadWrite", "Read"] {
        set_access(access).await;
        assert!(fixture.may_put(&token, "a").await);
        let response = watch.message().await.unwrap().unwrap();
        assert!(!response.canceled, "{access}: {response:?}");
        fixture.assert_is_idle().await;
    }
    assert!(!fixture.may_put(&token, "b").await);
}

/// Makes `orders` root, breaks something, and takes away the role and a permission. `error` is what
/// the status must then say.
async fn assert_is_revoked_despite(error: &str, break_something: impl FnOnce(&Fixture)) {
    let fixture = Fixture::new().await;
    fixture.add_user("orders", json!({"roles": ["root"]}));
    fixture.sync().await;
    let token = fixture.log_in(&fixture.password()).await.unwrap();
    assert!(fixture.may_put(&token, "other").await);

    fixture.edit_object(USER, |user| {
        user["spec"]["roles"] = json!([]);
        user["spec"]["permissions"] = json!([{"access": "Read", "key": "prices"}]);
    });
    break_something(&fixture);
    fixture.sync().await;

    assert!(!fixture.may_put(&token, "other").await);
    assert!(!fixture.may_put(&token, "orders/1").await);
    assert!(fixture.may_read(&token, "prices").await);
    fixture.assert_message_contains(error);
}

#[tokio::test]
async fn access_is_revoked_although_a_grant_fails() {
    assert_is_revoked_despite("role name not found", |fixture| {
        fixture.edit_object(USER, |user| user["spec"]["roles"] = json!(["reader"]));
    })
    .await;
}

#[tokio::test]
async fn access_is_revoked_although_the_password_is_rejected() {
    assert_is_revoked_despite("72 bytes", |fixture| {
        fixture.choose_password("orders", &"a".repeat(73));
        fixture.edit_object(SECRET, |it| it["metadata"]["resourceVersion"] = json!("2"));
    })
    .await;
}

#[tokio::test]
async fn access_is_revoked_although_the_secret_is_unusable() {
    assert_is_revoked_despite("no `password` key", |fixture| {
        fixture.harness.insert(SECRET, secret("orders-user", &[]));
    })
    .await;
}

#[tokio::test]
async fn access_is_revoked_although_the_user_cannot_be_recorded() {
    assert_is_revoked_despite("rejected with 422", |fixture| {
        fixture.reset_identity();
        fixture.harness.server.faults.lock().denied_paths = vec![IDENTITY];
    })
    .await;
}

#[tokio::test]
async fn access_is_widened_although_the_secret_is_unusable() {
    let fixture = Fixture::new().await;
    fixture.sync().await;
    let token = fixture.log_in(&fixture.password()).await.unwrap();

    fixture.harness.insert(SECRET, secret("orders-user", &[]));
    fixture.edit_object(USER, |user| user["spec"]["roles"] = json!(["root"]));
    fixture.sync().await;
    assert!(fixture.may_put(&token, "other").await);
}
