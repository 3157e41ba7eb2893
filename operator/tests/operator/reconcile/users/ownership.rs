//! Which users the operator may delete, and how it adopts a user that came with the data.
//!
//! A standby after its cutover, and a cluster that was restored under another name, have the users
//! and roles of another cluster, but an identity ConfigMap of their own.

use super::*;

/// Returns a cluster that has the user `orders` but has never managed it, and that user's password.
async fn cluster_with_inherited_user() -> (Fixture, String) {
    let fixture = Fixture::new().await;
    fixture.sync().await;
    let password = fixture.password();

    fixture.reset_identity();
    fixture.remove(USER);
    fixture.remove(SECRET);
    (fixture, password)
}

#[tokio::test]
async fn users_of_another_cluster_survive_and_are_reported_once() {
    let (fixture, password) = cluster_with_inherited_user().await;
    fixture.add_user("orders", json!({"clusterRef": {"name": "primary"}}));
    fixture.add_user("own", json!({}));
    fixture.sync().await;
    fixture.assert_is_idle().await;

    let token = fixture.log_in(&password).await.unwrap();
    assert!(fixture.may_put(&token, "orders/1").await);
    let warnings = fixture.warnings();
    let names_user = |it: &str| it.starts_with("UnmanagedUsers") && it.ends_with(": orders");
    assert!(
        matches!(&warnings[..], [it] if names_user(it)),
        "{warnings:?}"
    );
}

/// Velero restores the ConfigMap and the cluster, which gets a new UID, before the users' objects.
#[tokio::test]
async fn record_of_another_cluster_object_deletes_nobody() {
    let mut fixture = Fixture::new().await;
    fixture.sync().await;

    fixture.uid = "restored";
    fixture.remove(USER);
    fixture.add_user("early", json!({}));
    for _ in 0..2 {
        fixture.sync().await;
        assert!(fixture.log_in(&fixture.password()).await.is_some());
    }
    assert_eq!(fixture.warnings().len(), 1);
}

#[tokio::test]
async fn deleted_user_is_deleted_again_only_if_it_returns_with_its_role() {
    let fixture = Fixture::new().await;
    fixture.sync().await;
    fixture.remove(USER);
    fixture.sync().await;

    // An administrator reuses the name.
    fixture.add_unmanaged_user().await;
    fixture.sync().await;
    assert!(fixture.log_in("own").await.is_some());

    // A restore in place brings back both the user and the role.
    add_managed_role(&fixture).await;
    fixture.sync().await;
    assert_eq!(fixture.log_in("own").await, None);
    assert_eq!(fixture.warnings(), [""; 0]);
}

async fn add_managed_role(fixture: &Fixture) {
    let name = "metastore-operator/orders".to_owned();
    let request = authenticated(&fixture.token, pb::AuthRoleAddRequest { name });
    let mut client = AuthClient::new(fixture.client.channel.clone());
    client.role_add(request).await.unwrap();
}

#[tokio::test]
async fn adoption_waits_for_the_password() {
    let (fixture, password) = cluster_with_inherited_user().await;
    let token = fixture.log_in(&password).await.unwrap();

    // Deleting an object that has not adopted its user must not delete that user.
    fixture.add_user("orders", json!({}));
    fixture.sync().await;
    assert_eq!(fixture.ready_condition(), "False PasswordRequired");
    assert_eq!(fixture.harness.get(SECRET), Value::Null);
    fixture.assert_is_idle().await;
    fixture.remove(USER);
    fixture.sync().await;

    fixture.add_user("orders", json!({}));
    fixture.choose_password("orders", &password);
    fixture.sync().await;
    assert_eq!(fixture.ready_condition(), READY);
    fixture.assert_is_idle().await;

    // The password is still not the operator's to replace.
    fixture.remove(SECRET);
    fixture.sync().await;
    assert_eq!(fixture.ready_condition(), "False PasswordRequired");
    assert!(fixture.may_put(&token, "orders/1").await);

    fixture.remove(USER);
    fixture.sync().await;
    assert_eq!(fixture.log_in(&password).await, None);
}

#[tokio::test]
async fn a_recovery_replaces_a_lost_password_only_if_this_cluster_had_generated_it() {
    for case in ["generated", "chosen", "edited", "renamed", "standby"] {
        let mut fixture = Fixture::new().await;
        if case == "chosen" {
            fixture.choose_password("orders", "chosen");
        }
        fixture.sync().await;
        if case == "edited" {
            fixture.edit_object(SECRET, |secret| {
                secret["data"]["password"] = json!(k8s_openapi::ByteString(b"edited".to_vec()));
                secret["metadata"]["resourceVersion"] = json!("2");
            });
            fixture.sync().await;
        }
        let old = fixture.password();
        if case == "renamed" {
            let mut client = AuthClient::new(fixture.client.channel.clone());
            let [role, name] = ["secure", "original"]
                .map(|it| format!("metastore-operator-generated/n/{it}/orders"));
            let request = authenticated(&fixture.token, pb::AuthRoleDeleteRequest { role });
            client.role_delete(request).await.unwrap();
            let request = authenticated(&fixture.token, pb::AuthRoleAddRequest { name });
            client.role_add(request).await.unwrap();
        }

        let bootstrap = json!({"restore": {"latestOrEmpty": {"storeRef": {"name": "s"}}}});
        fixture.spec.bootstrap = serde_json::from_value(bootstrap).unwrap();
        fixture.reset_identity();
        if case != "standby" {
            fixture.edit_object(IDENTITY, |it| {
                it["data"]["restoredFrom"] = json!("n/secure")
            });
        }
        fixture.remove(SECRET);
        fixture.add_user("orders", json!({}));
        fixture.sync().await;

        if case != "generated" {
            assert_eq!(fixture.ready_condition(), "False PasswordRequired");
            assert!(fixture.log_in(&old).await.is_some());
            continue;
        }
        assert_eq!(fixture.ready_condition(), READY);
        assert!(fixture.log_in(&fixture.password()).await.is_some());
        assert_eq!(fixture.log_in(&old).await, None);
        fixture.assert_is_idle().await;
        let warnings = fixture.warnings();
        assert!(
            matches!(&warnings[..], [it] if it.starts_with("PasswordRegenerated")),
            "{warnings:?}"
        );
    }
}

#[tokio::test]
async fn adoption_replaces_a_password_only_with_a_chosen_one() {
    let fixture = Fixture::new().await;
    fixture.sync().await;
    let generated = fixture.password();
    let generated_secret = fixture.harness.get(SECRET);
    fixture.choose_password("orders", "in use");
    fixture.edit_object(SECRET, |it| it["metadata"]["resourceVersion"] = json!("2"));
    fixture.sync().await;

    // The object and its generated Secret have outlived the cluster that they were made for.
    fixture.reset_identity();
    fixture.harness.insert(SECRET, generated_secret);
    fixture.sync().await;
    assert_eq!(fixture.ready_condition(), "False PasswordRequired");
    assert_eq!(fixture.log_in(&generated).await, None);
    assert!(fixture.log_in("in use").await.is_some());

    fixture.choose_password("orders", "chosen");
    fixture.sync().await;
    assert_eq!(fixture.ready_condition(), READY);
    assert!(fixture.log_in("chosen").await.is_some());
    let warnings = fixture.warnings();
    assert!(
        matches!(&warnings[..], [it] if it.starts_with("PasswordReplaced")),
        "{warnings:?}"
    );
}

#[tokio::test]
async fn adoption_with_a_certificate_keeps_the_password() {
    let (fixture, password) = cluster_with_inherited_user().await;
    fixture.add_user("orders", json!({"authentication": "Certificate"}));

    for _ in 0..2 {
        fixture.sync().await;
        assert_eq!(fixture.ready_condition(), READY);
        assert!(fixture.log_in(&password).await.is_some());
        // As if the operator had crashed before it wrote the status.
        fixture.edit_object(USER, |user| user["status"] = Value::Null);
    }
    fixture.connect(SECRET).put("orders/1", "").await.unwrap();
}

#[tokio::test]
async fn user_that_is_handed_over_under_a_deleted_name_is_adopted() {
    let fixture = Fixture::new().await;
    fixture.sync().await;
    fixture.remove(USER);
    fixture.remove(SECRET);
    fixture.sync().await;

    fixture.add_unmanaged_user().await;
    fixture.add_user("orders", json!({}));
    add_managed_role(&fixture).await;
    fixture.sync().await;
    assert_eq!(fixture.ready_condition(), "False PasswordRequired");
    assert!(fixture.log_in("own").await.is_some());
}

/// A user that is not in the record could never be deleted.
#[tokio::test]
async fn user_is_not_created_before_it_is_recorded() {
    let fixture = Fixture::new().await;
    fixture.choose_password("orders", "chosen");
    fixture.harness.server.faults.lock().denied_paths = vec![IDENTITY];
    fixture.sync().await;

    fixture.assert_message_contains("rejected with 422");
    assert_eq!(fixture.log_in("chosen").await, None);
}

/// Uninstalling a chart deletes the cluster and its users' objects at once, but may keep the data.
#[tokio::test]
async fn users_survive_the_deletion_of_their_cluster_during_a_sync() {
    let fixture = Fixture::new().await;
    fixture.sync().await;

    fixture.remove(USER);
    fixture.edit_object(CLUSTER_OBJECT, |cluster| {
        cluster["metadata"]["deletionTimestamp"] = json!("2027-01-01T00:00:00Z");
    });
    fixture.sync().await;
    fixture.remove(CLUSTER_OBJECT);
    fixture.sync().await;
    assert!(fixture.log_in(&fixture.password()).await.is_some());
}

#[tokio::test]
async fn damaged_record_deletes_nobody_and_stops_nothing() {
    let fixture = Fixture::new().await;
    fixture.sync().await;

    fixture.edit_object(IDENTITY, |map| map["data"]["managedUsers"] = json!("{"));
    fixture.remove(USER);
    fixture.add_user("new", json!({}));
    fixture.sync().await;
    assert!(fixture.log_in(&fixture.password()).await.is_some());
    let new = fixture.harness.get("metastoreusers/new");
    assert_eq!(condition(&new, "Ready"), READY);
}

#[tokio::test]
async fn renamed_object_does_not_replace_an_adopted_password() {
    let (fixture, password) = cluster_with_inherited_user().await;
    fixture.add_user("orders", json!({}));
    fixture.choose_password("orders", &password);
    fixture.sync().await;

    fixture.remove(USER);
    fixture.add_user("renamed", json!({"name": "orders"}));
    fixture.sync().await;
    let renamed = fixture.harness.get("metastoreusers/renamed");
    assert_eq!(condition(&renamed, "Ready"), "False PasswordRequired");
    assert!(fixture.log_in(&password).await.is_some());
}

#[tokio::test]
async fn earlier_password_gains_nothing_if_the_new_one_is_rejected() {
    let (fixture, password) = cluster_with_inherited_user().await;
    fixture.add_user("orders", json!({"roles": ["root"]}));
    fixture.choose_password("orders", &"a".repeat(73));

    for _ in 0..2 {
        fixture.sync().await;
        let token = fixture.log_in(&password).await.unwrap();
        assert!(!fixture.may_put(&token, "other").await);
    }
    assert_eq!(fixture.warnings(), [""; 0]);
}
