//! Mistakes by users and their tools, none of which may lose data.

use metastore_operator::testing::{reconcile_backup_once, reconcile_schedule_once};

use super::lifecycle::{
    add_restore_task, condition_is, converge, has_replaced_lost_volume, has_voters, is_restored,
    spec, three_member_cluster,
};
use super::*;

fn exists(world: &World, path: &str) -> bool {
    world.objects.contains_key(path)
}

fn is_owned_by_cluster(object: &Value) -> bool {
    object["metadata"]["ownerReferences"][0]["kind"] == "MetaStoreCluster"
}

fn password(harness: &Harness, secret: &str) -> Value {
    harness.get(&format!("secrets/{secret}"))["data"]["password"].clone()
}

fn base64(text: &str) -> Value {
    json!(k8s_openapi::ByteString(text.as_bytes().to_vec()))
}

fn password_matches(world: &World, secret: &str, user: &str) -> bool {
    let stored = &world.object(secret)["data"]["password"];
    world
        .state
        .auth
        .users
        .get(user)
        .is_some_and(|actual| *stored == base64(actual))
}

async fn cluster_with_auth() -> Harness {
    let harness = three_member_cluster().await;
    harness.spec()["auth"] = json!({"enabled": true});
    converge(&harness, "enable auth", |world| {
        let operator_secret = world.object("secrets/c-operator");
        world.state.auth.is_enabled && operator_secret["data"]["rootPassword"].is_string()
    })
    .await;
    harness
}

#[tokio::test]
async fn deleted_root_secret_is_restored() {
    let harness = cluster_with_auth().await;
    let before = password(&harness, "c-root");
    harness.world().objects.remove("secrets/c-root");
    converge(&harness, "the root Secret is deleted", |world| {
        !world.object("secrets/c-root").is_null()
    })
    .await;
    assert_eq!(password(&harness, "c-root"), before);
}

#[tokio::test]
async fn changed_root_password_is_applied() {
    let harness = cluster_with_auth().await;
    harness.world().object_mut("secrets/c-root")["data"]["password"] = base64("another");
    converge(
        &harness,
        "the password in the root Secret changes",
        |world| world.state.auth.users["root"] == "another",
    )
    .await;
}

#[tokio::test]
async fn operator_regains_access_after_losing_its_user_or_a_password() {
    let operator_can_log_in =
        |world: &World| password_matches(world, "secrets/c-operator", names::OPERATOR_USER);

    let harness = cluster_with_auth().await;
    harness
        .world()
        .state
        .auth
        .users
        .remove(names::OPERATOR_USER);
    converge(
        &harness,
        "the operator's user is deleted",
        operator_can_log_in,
    )
    .await;

    harness.world().objects.remove("secrets/c-operator");
    converge(
        &harness,
        "the operator's Secret is deleted",
        operator_can_log_in,
    )
    .await;

    harness
        .world()
        .state
        .auth
        .users
        .insert("root".to_owned(), "forgotten".to_owned());
    harness.world().objects.remove("secrets/c-root");
    converge(
        &harness,
        "the root password is changed and its Secret deleted",
        |world| password_matches(world, "secrets/c-root", "root"),
    )
    .await;
}

#[tokio::test]
async fn transient_login_failure_resets_no_password() {
    for is_root_rejected in [false, true] {
        let harness = cluster_with_auth().await;
        harness.world().failing_login = Some(names::OPERATOR_USER);
        if is_root_rejected {
            harness
                .world()
                .state
                .auth
                .users
                .insert("root".to_owned(), "changed".to_owned());
        }
        harness.world().events.clear();
        harness.pass().await;
        assert_eq!(harness.world().events, Vec::<String>::new());
    }
}

#[tokio::test]
async fn lockout_is_reported_if_root_has_no_password() {
    let harness = cluster_with_auth().await;
    harness
        .world()
        .state
        .auth
        .users
        .remove(names::OPERATOR_USER);
    harness
        .world()
        .state
        .auth
        .users
        .insert("root".to_owned(), String::new());
    harness.pass().await;
    harness.assert_status_contains("PasswordRejected");
}

/// Whether the passwords of root and of the operator's user match their Secrets, and no member
/// still runs with the Pod template that resets the root password.
fn passwords_match_secrets(world: &World) -> bool {
    password_matches(world, "secrets/c-root", "root")
        && password_matches(world, "secrets/c-operator", names::OPERATOR_USER)
        && has_voters(world, 3)
        && condition_is(world, "AllMembersUpdated", "True")
}

#[tokio::test]
async fn root_password_with_invisible_characters_is_reset() {
    let harness = cluster_with_auth().await;
    harness.world().objects.remove("secrets/c-operator");
    harness.world().object_mut("secrets/c-root")["data"]["password"] = base64("\u{feff}new\r\n");
    converge(
        &harness,
        "the passwords are lost, and the new one comes from a text file",
        passwords_match_secrets,
    )
    .await;
}

/// The restore reads root's password as from a file, and leaves the operator's user as it is.
#[tokio::test]
async fn root_password_with_a_final_newline_is_set_again_after_a_restore() {
    let harness = cluster_with_auth().await;
    harness.world().object_mut("secrets/c-root")["data"]["password"] = base64("new\n");
    converge(&harness, "a new password", passwords_match_secrets).await;

    let restored = ("root".to_owned(), "new".to_owned());
    harness.world().state.auth.users.extend([restored]);
    converge(&harness, "root is restored", passwords_match_secrets).await;
}

#[tokio::test]
async fn cluster_survives_deletion_of_all_secrets() {
    let harness = cluster_with_auth().await;
    harness
        .world()
        .objects
        .retain(|path, _| !path.starts_with("secrets/"));
    converge(
        &harness,
        "kubectl delete secret -l metastore.io/cluster=c",
        passwords_match_secrets,
    )
    .await;
}

/// The Kubernetes control plane is rebuilt, or the volumes move to another Kubernetes cluster.
#[tokio::test]
async fn cluster_recovers_from_its_volumes_and_spec() {
    let harness = cluster_with_auth().await;
    harness.world().objects.retain(|path, _| {
        path.starts_with("persistentvolumeclaims/") || path.starts_with("metastoreclusters/")
    });
    harness.world().object_mut("metastoreclusters/c")["status"] = Value::Null;
    harness.spec()["image"]["repository"] = json!("nowhere");
    converge(
        &harness,
        "only the volumes are left, and the cluster is recreated with a mistyped image",
        |world| world.all("statefulsets").count() == 3,
    )
    .await;
    for path in harness.paths("statefulsets") {
        let path = path.replace("statefulsets", "configmaps");
        let config = harness.get(&path)["data"][CONFIG_FILE].clone();
        let mut lines = config.as_str().unwrap().lines();
        let urls = lines
            .find(|line| line.contains("listen-peer-urls"))
            .unwrap();
        assert!(!urls.contains("http://"), "{urls}");
    }
    harness.spec()["image"]["repository"] = json!("a");
    converge(&harness, "the typo is corrected", passwords_match_secrets).await;
}

/// Argo CD prunes objects that have its tracking label and no owner reference.
#[tokio::test]
async fn persistent_objects_are_safe_from_gitops_pruning() {
    let harness = cluster_with_auth().await;
    let world = harness.world();
    let persistent: Vec<_> = world
        .objects
        .iter()
        .filter(|(path, _)| !path.starts_with("metastore") && !path.starts_with("pods/"))
        .filter(|(_, object)| object["metadata"]["ownerReferences"].is_null())
        .collect();
    // Three PVCs, the identity ConfigMap, the CA Secret and two password Secrets.
    assert_eq!(persistent.len(), 7, "{persistent:#?}");
    for (path, object) in persistent {
        let label = &object["metadata"]["labels"]["app.kubernetes.io/instance"];
        assert!(label.is_null(), "{path} would be deleted");
    }
}

#[tokio::test]
async fn obsolete_objects_are_deleted() {
    let harness = three_member_cluster().await;
    harness.spec()["networkPolicy"] = json!({"enabled": true});
    converge(&harness, "enable the NetworkPolicy", |world| {
        exists(world, "networkpolicies/c") && exists(world, "poddisruptionbudgets/c")
    })
    .await;
    harness.spec()["networkPolicy"] = json!({"enabled": false});
    harness.spec()["replicas"] = json!(1);
    converge(
        &harness,
        "disable the NetworkPolicy and scale down to one member",
        |world| !exists(world, "networkpolicies/c") && !exists(world, "poddisruptionbudgets/c"),
    )
    .await;
}

#[tokio::test]
async fn unmanaged_service_is_not_adopted() {
    let harness = Harness::new(Server::default()).await;
    let service = json!({"metadata": {"name": "c-peer"}, "spec": {"selector": {"app": "etcd"}}});
    harness.insert("services/c-peer", service.clone());
    harness.settle().await;
    assert_eq!(harness.get("services/c-peer"), service);
    assert_eq!(harness.paths("statefulsets"), Vec::<String>::new());
    let accepted = &harness.status()["conditions"][0];
    assert_eq!(accepted["reason"], "NameConflict", "{accepted}");
}

/// Pointing the Service at this cluster would not last: the operator would revert it the next time
/// it reconciled the cluster that owns the Service.
#[tokio::test]
async fn service_of_another_managed_cluster_is_not_redirected() {
    let labels =
        json!({(names::MANAGED_BY_LABEL): names::MANAGED_BY, (names::CLUSTER_LABEL): "other"});
    let service = json!({
        "metadata": {"name": "other", "labels": labels},
        "spec": {"selector": {"app": "other"}, "ports": [{"port": 2379}]},
    });
    let harness = three_member_cluster().await;
    harness.spec()["bootstrap"] = json!({"mirror": {"endpoints": ["http://other:2379"]}});
    harness.insert("services/other", service.clone());
    add_task(
        &mut harness.world(),
        "redirect",
        json!({"redirectService": {"service": "other"}}),
    );
    converge(
        &harness,
        "redirect the Service of a mirrored MetaStore",
        |world| world.object("metastoretasks/redirect")["status"]["phase"] == "Failed",
    )
    .await;
    assert_eq!(harness.get("services/other"), service);
}

/// The operator falls back to the last known good spec.
#[tokio::test]
async fn members_are_managed_while_the_spec_is_rejected() {
    let harness = three_member_cluster().await;
    harness.spec()["maintenance"] = json!({"window": {"schedule": "never", "duration": "1h"}});
    harness.world().lose_any_volume();
    converge(&harness, "an invalid spec and a lost volume", |world| {
        world.state.members.len() == 3 && world.all_claims_bound()
    })
    .await;
}

/// This happens if a failed node hosted both a member and an admission webhook, such as
/// cert-manager's.
#[tokio::test]
async fn members_are_replaced_while_a_webhook_is_down() {
    let harness = three_member_cluster().await;
    harness.server.faults.lock().always_reject = Some(("PATCH", "/services/", 500));
    harness.world().object_mut("services/c-peer")["spec"]["clusterIP"] = json!("10.0.0.1");
    harness.world().lose_any_volume();
    converge(
        &harness,
        "a drifted Service cannot be updated, and a volume is lost",
        has_replaced_lost_volume,
    )
    .await;
    harness.assert_status_contains("rejected with 500");
    harness.server.faults.lock().always_reject = None;
    converge(&harness, "the webhook is back", |world| {
        world.object("services/c-peer")["spec"]["clusterIP"] == "None"
    })
    .await;
}

/// Another controller holds a finalizer on the NetworkPolicy, and a webhook keeps mutating a
/// Service.
#[tokio::test]
async fn members_are_replaced_while_other_objects_cannot_converge() {
    let harness = three_member_cluster().await;
    harness.spec()["networkPolicy"] = json!({"enabled": true});
    converge(&harness, "enable the NetworkPolicy", |world| {
        exists(world, "networkpolicies/c")
    })
    .await;
    harness.world().object_mut("networkpolicies/c")["metadata"]["finalizers"] =
        json!(["example.org/audit"]);
    harness.spec()["networkPolicy"] = json!({"enabled": false});
    let fields = json!({"spec": {"clusterIP": "10.0.0.1"}});
    merge(
        harness.world().object_mut("services/c-peer"),
        fields.clone(),
    );
    harness.world().webhook = Some(("services/c-peer", fields));
    harness.world().lose_any_volume();
    converge(
        &harness,
        "a finalizer blocks the policy, a webhook mutates a Service, and a volume is lost",
        has_replaced_lost_volume,
    )
    .await;
    let policy = harness.get("networkpolicies/c");
    assert!(!policy["metadata"]["deletionTimestamp"].is_null());
    harness.assert_status_contains("Service/c-peer: a mutating webhook");
}

/// The Secret belongs to the user, so the operator does not recreate it.
#[tokio::test]
async fn members_are_managed_while_the_user_provided_secret_is_missing() {
    let harness = cluster_with_auth().await;
    let secret = harness.world().object("secrets/c-root");
    harness.insert("secrets/own", secret);
    harness.spec()["auth"]["rootSecretRef"] = json!({"name": "own"});
    converge(&harness, "a user-provided Secret", |world| {
        let identity = world.object("configmaps/c-identity");
        let good_spec = identity["data"]["goodSpec"].as_str().unwrap_or_default();
        good_spec.contains("rootSecretRef")
    })
    .await;
    harness.world().objects.remove("secrets/own");
    let name = harness.world().state.members[0].name.clone();
    harness
        .world()
        .objects
        .remove(&format!("configmaps/{name}"));
    converge(
        &harness,
        "the user-provided Secret and a member's ConfigMap are deleted",
        |world| {
            let mut members = world.state.members.iter();
            members.all(|member| exists(world, &format!("configmaps/{}", member.name)))
        },
    )
    .await;
}

/// The type of a Secret is immutable.
#[tokio::test]
async fn replacing_a_cert_manager_secret_keeps_its_type() {
    let harness = three_member_cluster().await;
    let secret = json!({
        "metadata": {
            "name": "c-server-tls",
            "annotations": {"cert-manager.io/certificate-name": "c-server-tls"},
        },
        "type": "kubernetes.io/tls",
        "data": {"tls.crt": base64("old"), "tls.key": base64("old")},
    });
    harness.insert("secrets/c-server-tls", secret);
    harness.spec()["tls"] = json!({"client": {"mode": "Permissive"}, "issuer": {"operatorCA": {}}});
    converge(
        &harness,
        "TLS with the operator's CA, over an existing cert-manager Secret",
        |world| {
            let secret = world.object("secrets/c-server-tls");
            let certificate = &secret["data"]["tls.crt"];
            certificate.is_string()
                && *certificate != base64("old")
                && secret["type"] == "kubernetes.io/tls"
        },
    )
    .await;
}

/// If the peer certificates were replaced immediately, a member that restarts could not reach its
/// peers.
#[tokio::test]
async fn members_keep_their_certificates_when_the_issuer_changes() {
    let harness = three_member_cluster().await;
    let before = harness.get("secrets/c-peer-tls");
    assert!(!before.is_null());
    harness.spec()["tls"] = json!({"client": {"mode": "Permissive"}, "issuer": {"operatorCA": {}}});
    converge(&harness, "TLS for clients", |world| {
        exists(world, "secrets/c-server-tls") && exists(world, "secrets/c-ca")
    })
    .await;
    assert_eq!(harness.get("secrets/c-peer-tls"), before);
}

#[tokio::test]
async fn unmanaged_certificate_is_not_overwritten() {
    let harness = three_member_cluster().await;
    let secret = json!({
        "metadata": {"name": "c-server-tls"}, "data": {"tls.crt": base64("own"), "tls.key": base64("own")},
    });
    harness.insert("secrets/c-server-tls", secret.clone());
    harness.spec()["tls"] = json!({"client": {"mode": "Permissive"}, "issuer": {"operatorCA": {}}});
    harness.settle().await;
    assert_eq!(harness.get("secrets/c-server-tls"), secret);
    harness.assert_status_contains("c-server-tls was not created by the operator");
}

#[tokio::test]
async fn password_removed_from_its_secret_is_restored() {
    let harness = cluster_with_auth().await;
    let before = password(&harness, "c-root");
    harness.world().object_mut("secrets/c-root")["data"] = json!({"key": "eA=="});
    harness.spec()["config"] = json!({"logLevel": "warn"});
    converge(
        &harness,
        "the root Secret loses its password, and the configuration changes",
        |world| {
            let data = &world.object("secrets/c-root")["data"];
            let mut pods = world.all("pods");
            !data["password"].is_null()
                && data["key"] == "eA=="
                && condition_is(world, "AllMembersUpdated", "True")
                && pods.all(|(_, pod)| !pod["metadata"]["annotations"].is_null())
        },
    )
    .await;
    assert_eq!(password(&harness, "c-root"), before);
}

fn delete_cluster_with_data(world: &mut World) {
    spec(world)["deletion"] = json!({"policy": "Delete"});
    let metadata = &mut world.object_mut("metastoreclusters/c")["metadata"];
    metadata["finalizers"] = json!(["metastore.io/delete-data"]);
    metadata["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
}

/// The operator names its CA Secret `<cluster>-ca`, but a user may have given that name to a
/// cert-manager CA.
#[tokio::test]
async fn only_operator_owned_secrets_are_deleted_with_the_data() {
    let harness = cluster_with_auth().await;
    let unmanaged_ca = json!({"metadata": {"name": "c-ca"}, "data": {"tls.key": "eA=="}});
    harness.insert("secrets/c-ca", unmanaged_ca);
    delete_cluster_with_data(&mut harness.world());
    harness.settle().await;
    assert_eq!(
        harness.paths("persistentvolumeclaims"),
        Vec::<String>::new()
    );
    assert!(harness.get("secrets/c-root").is_null());
    assert_eq!(harness.get("secrets/c-ca")["data"]["tls.key"], "eA==");
}

#[tokio::test]
async fn config_map_of_another_application_is_neither_changed_nor_deleted() {
    let harness = three_member_cluster().await;
    let foreign =
        json!({"metadata": {"name": "c-identity"}, "data": {"token": "of an application"}});
    harness.insert("configmaps/c-identity", foreign.clone());
    delete_cluster_with_data(&mut harness.world());

    assert!(harness.try_pass().await.unwrap().is_err());
    harness.assert_status_contains("the ConfigMap c-identity was not created by the operator");
    assert_eq!(harness.get("configmaps/c-identity"), foreign);
}

#[tokio::test]
async fn orphaning_deletion_keeps_the_data_whatever_the_policy() {
    for has_garbage_collector_finished in [false, true] {
        let harness = three_member_cluster().await;
        delete_cluster_with_data(&mut harness.world());
        for (path, object) in &mut harness.world().objects {
            let metadata = &mut object["metadata"];
            if has_garbage_collector_finished && path.starts_with("statefulsets/") {
                metadata["ownerReferences"] = json!([]);
            } else if !has_garbage_collector_finished && path == "metastoreclusters/c" {
                metadata["finalizers"] = json!(["metastore.io/delete-data", "orphan"]);
            }
        }

        harness.settle().await;
        assert_eq!(harness.paths("persistentvolumeclaims").len(), 3);
        assert!(!harness.get("configmaps/c-identity").is_null());
    }
}

/// All CRDs are uninstalled together, and those without objects disappear first.
#[tokio::test]
async fn cluster_can_be_deleted_after_other_crds_are_removed() {
    for kind in ["/metastoretasks", "/metastorebackup"] {
        let harness = three_member_cluster().await;
        harness.server.faults.lock().always_reject = Some(("GET", kind, 404));
        delete_cluster_with_data(&mut harness.world());
        harness.settle().await;
        assert_eq!(
            harness.paths("persistentvolumeclaims"),
            Vec::<String>::new()
        );
    }
}

/// The cluster is deleted with `--cascade=orphan` and then recreated.
#[tokio::test]
async fn orphaned_members_are_adopted() {
    let harness = three_member_cluster().await;
    let owned_objects = |harness: &Harness| -> Vec<String> {
        let world = harness.world();
        let owned = (world.objects.iter()).filter(|(_, object)| is_owned_by_cluster(object));
        owned.map(|(path, _)| path.clone()).collect()
    };
    let owned_before = owned_objects(&harness);
    assert!(owned_before.contains(&"secrets/c-peer-tls".to_owned()));
    let certificate = harness.get("secrets/c-peer-tls")["data"].clone();

    for path in &owned_before {
        harness.world().object_mut(path)["metadata"]["ownerReferences"] = json!([]);
    }
    converge(&harness, "no object has an owner", |world| {
        (world.all("statefulsets")).all(|(_, set)| is_owned_by_cluster(set))
    })
    .await;

    assert_eq!(owned_objects(&harness), owned_before);
    assert_eq!(harness.get("secrets/c-peer-tls")["data"], certificate);
}

/// Kubernetes keeps a deleted PVC only while a Pod uses it, so hibernation must wait until the
/// members have new PVCs.
#[tokio::test]
async fn deleting_volume_claims_loses_no_data() {
    let harness = three_member_cluster().await;
    for (path, object) in &mut harness.world().objects {
        if path.starts_with("persistentvolumeclaims/") {
            object["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
        }
    }
    harness.spec()["hibernated"] = json!(true);
    harness.spec()["recovery"]["memberReplacement"]["maxPerHour"] = json!(100);
    converge(
        &harness,
        "all claims are deleted, and hibernation is requested",
        |world| {
            let mut sets = world.all("statefulsets");
            let mut claims = world.all("persistentvolumeclaims");
            world.state.members.len() == 3
                && sets.all(|(_, set)| set["spec"]["replicas"] == 0)
                && claims.all(|(_, claim)| claim["metadata"]["deletionTimestamp"].is_null())
        },
    )
    .await;
}

/// A newer operator has a different default server version and different templates.
#[tokio::test]
async fn cluster_without_a_version_keeps_its_current_version() {
    let mut harness = three_member_cluster().await;
    let member_images = |harness: &Harness| {
        let sets = harness.paths("statefulsets");
        let images = sets.iter().map(|set| {
            let pod = &harness.get(set)["spec"]["template"]["spec"];
            pod["containers"][0]["image"].as_str().unwrap().to_owned()
        });
        images.collect::<Vec<_>>()
    };
    let before = member_images(&harness);

    harness.context = new_operator("a", "0.2.0", harness.client.clone(), harness.client_port).await;
    harness.settle().await;
    assert_eq!(member_images(&harness), before);

    let identity = "configmaps/c-identity";
    harness.world().objects.remove(identity);
    harness.settle().await;
    assert!(!harness.get(identity).is_null());
    assert_eq!(
        member_images(&harness),
        before,
        "after losing the identity ConfigMap"
    );

    harness.spec()["version"] = json!("0.2.0");
    converge(&harness, "the user sets the new version", |world| {
        world
            .all("pods")
            .all(|(_, pod)| pod["spec"]["containers"][0]["image"] == "a:0.2.0")
    })
    .await;
}

#[tokio::test]
async fn backup_and_restore_work_while_the_spec_is_rolled_back() {
    let harness = three_member_cluster().await;
    harness.spec()["recovery"]["memberReplacement"]["unhealthyAfter"] = json!("0s");
    harness.settle().await;
    harness.spec()["image"]["repository"] = json!("nowhere");
    harness.spec()["pods"]["resources"] = json!({"limits": {"memory": "30Gi"}});
    converge(
        &harness,
        "a missing image, and a memory limit above the namespace quota",
        |world| {
            let status = &world.object("metastoreclusters/c")["status"];
            status["conditions"][0]["reason"] == "RolledBack" && status["ready"] == "3/3"
        },
    )
    .await;
    let backup = backup_object("b", "c");
    harness.insert("metastorebackups/b", backup.clone());
    let backup = serde_json::from_value(backup).unwrap();
    harness.server.faults.lock().always_reject = Some(("PATCH", "/jobs/", 403));
    reconcile_backup_once(&backup, &harness.context)
        .await
        .unwrap();
    let pending = &harness.get("metastorebackups/b")["status"]["conditions"][0];
    assert_eq!(
        [&pending["reason"], &pending["message"]],
        ["JobPending", "rejected with 403"]
    );
    harness.server.faults.lock().always_reject = None;
    reconcile_backup_once(&backup, &harness.context)
        .await
        .unwrap();
    let container = &harness.get("jobs/b-backup")["spec"]["template"]["spec"]["containers"][0];
    assert_eq!(container["name"], "agent");
    assert_eq!(container["resources"]["limits"], Value::Null);

    // Do not bump the generation, or the operator would retry the bad spec.
    add_restore_task(&mut harness.world());
    for _ in 0..3 * MAX_PASSES {
        harness.try_pass().await;
        if is_restored(&harness.world()) {
            return;
        }
    }
    panic!("{:#}", harness.status());
}

#[tokio::test]
async fn restore_keeps_the_old_members_until_the_new_volume_can_be_created() {
    let harness = three_member_cluster().await;
    let members = harness.paths("statefulsets");
    harness.server.faults.lock().always_reject = Some(("PATCH", "/persistentvolumeclaims/", 403));
    add_restore_task(&mut harness.world());
    harness.settle().await;
    assert_eq!(harness.paths("statefulsets"), members);
    harness.assert_status_contains("a new volume in addition to the old ones: rejected with 403");
    harness.server.faults.lock().always_reject = None;
    converge(&harness, "the quota is raised", is_restored).await;
}

#[tokio::test]
async fn a_sidecar_does_not_block_the_test_restore_job() {
    for safety_backup in [true, false] {
        let harness = three_member_cluster().await;
        harness.world().has_sidecars = true;
        add_restore_task(&mut harness.world());
        harness.world().object_mut("metastoretasks/f")["spec"]["restoreInPlace"]["safetyBackup"] =
            json!(safety_backup);
        converge(&harness, "a restore", |world| world.state.bootstraps == 2).await;
        assert_eq!(harness.paths("jobs"), [""; 0]);
    }
}

/// The new cluster's first member reads the backup again after each failed start, so the backup
/// must still exist.
#[tokio::test]
async fn backup_is_retained_until_the_new_cluster_has_bootstrapped_from_it() {
    let harness = Harness::new(Server::default()).await;
    let mut source = harness.get("metastoreclusters/c");
    source["metadata"]["name"] = json!("source");
    source["status"] = json!({"clusterID": "1"});
    harness.insert("metastoreclusters/source", source);

    let schedule = json!({
        "apiVersion": "metastore.io/v1alpha1",
        "kind": "MetaStoreBackupSchedule",
        "metadata": {"name": "nightly", "namespace": "n", "uid": "s"},
        "spec": {
            "clusterRef": {"name": "source"}, "schedule": "0 3 * * *", "retention": {"keepLast": 1},
            "storeRef": {"name": "backups"},
        },
    });
    for (name, finished_at) in [
        ("old", "2026-01-01T03:00:00Z"),
        ("new", "2026-01-02T03:00:00Z"),
    ] {
        let complete = json!({
            "type": "Complete", "status": "True", "reason": "AsExpected", "message": "",
            "lastTransitionTime": finished_at,
        });
        let mut backup = backup_object(name, "source");
        backup["metadata"]["labels"] = json!({(names::SCHEDULE_LABEL): "nightly"});
        backup["spec"]["verify"] = json!(false);
        backup["status"] = json!({
            "phase": "Succeeded", "clusterID": "1", "finishedAt": finished_at,
            "conditions": [complete],
        });
        harness.insert(&format!("metastorebackups/{name}"), backup);
    }

    harness.spec()["bootstrap"] = json!({"restore": {"backupRef": {"name": "old"}}});
    let schedule = serde_json::from_value(schedule).unwrap();
    let is_expired = async || {
        reconcile_schedule_once(&schedule, &harness.context)
            .await
            .unwrap();
        let metadata = &harness.get("metastorebackups/old")["metadata"];
        metadata["annotations"][names::EXPIRED_ANNOTATION] == "true"
    };

    assert!(
        !is_expired().await,
        "a backup must not expire while it is being restored"
    );

    harness.world().object_mut("metastoreclusters/c")["status"] = json!({"clusterID": "7"});
    assert!(is_expired().await);
}

/// A Helm upgrade dropped `global.imageRegistry`, so no node can pull the image.
#[tokio::test]
async fn wrong_operator_registry_is_rolled_back_without_losing_volumes() {
    let mut harness = three_member_cluster().await;
    harness.spec()["recovery"]["memberReplacement"]["unhealthyAfter"] = json!("0s");
    harness.settle().await;
    let claims = harness.paths("persistentvolumeclaims");

    harness.context = new_operator(
        "nowhere",
        "0.1.0",
        harness.client.clone(),
        harness.client_port,
    )
    .await;
    let is_rolled_back = |world: &World| {
        let status = world.object("metastoreclusters/c")["status"].clone();
        status["conditions"][0]["reason"] == "OperatorRolledBack" && status["ready"] == "3/3"
    };
    converge(
        &harness,
        "an operator with a wrong registry",
        is_rolled_back,
    )
    .await;
    assert_eq!(harness.paths("persistentvolumeclaims"), claims);

    let fixed_operator = new_operator("b", "0.1.0", harness.client.clone(), harness.client_port);
    harness.context = fixed_operator.await;
    converge(&harness, "the registry is fixed", |world| {
        world
            .all("pods")
            .all(|(_, pod)| pod["spec"]["containers"][0]["image"] == "b:0.1.0")
    })
    .await;
    assert_eq!(harness.paths("persistentvolumeclaims"), claims);
}

#[tokio::test]
async fn storage_class_change_replaces_members() {
    let harness = three_member_cluster().await;
    for (path, object) in &mut harness.world().objects {
        if path.starts_with("persistentvolumeclaims/") {
            object["spec"]["storageClassName"] = json!("slow");
        }
    }
    harness.spec()["storage"]["storageClassName"] = json!("fast");
    converge(
        &harness,
        "the storage class changes from slow to fast",
        |world| {
            let mut claims = world.all("persistentvolumeclaims");
            world.state.members.len() == 3
                && world.all("persistentvolumeclaims").count() == 3
                && claims.all(|(_, claim)| claim["spec"]["storageClassName"] == "fast")
        },
    )
    .await;
}

/// If `quota-backend-bytes` exceeded the PVCs' capacity, all disks could fill up before a NOSPACE
/// alarm is raised.
#[tokio::test]
async fn quota_tracks_actual_volume_capacity() {
    fn quotas(world: &World) -> Vec<u64> {
        let configs = world.all("configmaps");
        let files = configs.filter_map(|(_, map)| map["data"][CONFIG_FILE].as_str());
        let lines = files.flat_map(str::lines);
        let quotas = lines.filter_map(|line| line.strip_prefix("quota-backend-bytes: "));
        quotas.map(|quota| quota.parse().unwrap()).collect()
    }

    let harness = three_member_cluster().await;
    harness.spec()["config"]["quota"] = json!("8Gi");
    converge(
        &harness,
        "the quota is set close to the volume size",
        |world| quotas(world) == [8 << 30; 3] && condition_is(world, "AllMembersUpdated", "True"),
    )
    .await;

    harness.world().state.forbids_volume_expansion = true;
    harness.spec()["storage"]["size"] = json!("50Gi");
    harness.spec()["config"]["quota"] = json!("40Gi");
    converge(
        &harness,
        "larger volumes are requested but cannot be expanded",
        |world| {
            world
                .all("persistentvolumeclaims")
                .all(|(_, claim)| claim["spec"]["resources"]["requests"]["storage"] == "50Gi")
        },
    )
    .await;
    assert_eq!(quotas(&harness.world()), [8 << 30; 3]);

    harness.world().state.forbids_volume_expansion = false;
    converge(&harness, "the volumes are expanded", |world| {
        quotas(world) == [40 << 30; 3]
    })
    .await;
}

/// A new MetaStoreCluster bootstraps from a backup, but the previous cluster's volumes still exist.
#[tokio::test]
async fn bootstrapping_from_a_backup_is_rejected_when_volumes_already_exist() {
    let harness = three_member_cluster().await;
    harness.world().object_mut("metastoreclusters/c")["metadata"]["uid"] = json!("new");
    harness.spec()["bootstrap"] = json!({"restore": {
        "source": {"storeRef": {"name": "backups"}, "artifact": "n/c/7/old.db"},
    }});
    harness.settle().await;
    let accepted = &harness.status()["conditions"][0];
    assert_eq!(accepted["reason"], "InvalidSpec", "{accepted}");
    let message = accepted["message"].as_str().unwrap();
    assert!(message.contains("n/c/7/old.db"), "{message}");
}

/// An operator installed from manifests keeps running after Helm installs a second operator with a
/// different registry.
#[tokio::test]
async fn two_installations_do_not_roll_members_back_and_forth() {
    let harness = three_member_cluster().await;
    let settings = Settings::parse_from([
        "metastore-operator",
        "--server-repository=b",
        "--server-version=0.1.0",
        "--max-concurrent-rollouts=0",
        "--lease-namespace=other",
    ]);
    let other = make_context(&settings, harness.client.clone(), harness.client_port)
        .await
        .unwrap();
    harness.settle().await;
    let sets = harness.paths("statefulsets");
    let before: Vec<_> = sets.iter().map(|set| harness.get(set)).collect();
    harness.server.changes.lock().clear();
    for _ in 0..10 {
        let object = harness.get("metastoreclusters/c");
        reconcile_once(&serde_json::from_value(object).unwrap(), &other)
            .await
            .unwrap();
        harness.pass().await;
    }
    let after: Vec<_> = sets.iter().map(|set| harness.get(set)).collect();
    assert_eq!(before, after);
    let changes = harness.server.changes.lock().clone();
    assert!(changes.len() <= 3, "{changes:?}");
    harness.assert_status_contains("DuplicateOperator");
}
