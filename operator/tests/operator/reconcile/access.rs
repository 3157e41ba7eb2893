//! A new cluster is closed, and a setting that the spec leaves out changes nothing.

use super::lifecycle::{converge, has_voters, three_member_cluster};
use super::*;

fn leave_out_access_settings(harness: &Harness) {
    merge(&mut harness.spec(), json!({"auth": null, "tls": null}));
}

fn stateful_sets(harness: &Harness) -> Vec<Value> {
    let paths = harness.paths("statefulsets");
    paths.iter().map(|path| harness.get(path)).collect()
}

async fn cluster_with_auth() -> Harness {
    let harness = three_member_cluster().await;
    harness.spec()["auth"] = json!({"enabled": true});
    converge(&harness, "auth", |world| world.state.auth.is_enabled).await;
    harness
}

#[tokio::test]
async fn plain_and_restored_clusters_start_closed() {
    let restore = json!({"restore": {"latestOrEmpty": {"storeRef": {"name": "backups"}}}});
    for bootstrap in [json!({"new": {}}), restore] {
        let harness = Harness::new(Server::default()).await;
        *harness.spec() = json!({"bootstrap": bootstrap});
        harness.settle().await;

        let set = stateful_sets(&harness).remove(0);
        let member = set["metadata"]["name"].as_str().unwrap();
        let config = harness.get(&format!("configmaps/{member}"))["data"][CONFIG_FILE].take();
        let only_tls = r#"listen-client-urls: "https://0.0.0.0:2379""#;
        assert!(config.as_str().unwrap().contains(only_tls), "{config}");
        for secret in ["c-ca", "c-server-tls", "c-root"] {
            assert!(harness.get(&format!("secrets/{secret}")).is_object());
        }
        assert_eq!(
            set.to_string().contains("METASTORE_ROOT_PASSWORD"),
            bootstrap["restore"].is_object()
        );

        let access = harness.status()["access"].take();
        assert_eq!(access["authEnabled"], true);
        assert_eq!(access["clientTLSMode"], "Required");
        let environment = harness.get("configmaps/c-metastorectl")["data"].take();
        assert_eq!(environment["ETCDCTL_ENDPOINTS"], "https://c.n.svc:2379");
    }
}

#[tokio::test]
async fn only_an_explicit_false_disables_authentication() {
    let harness = cluster_with_auth().await;
    let before = stateful_sets(&harness);

    leave_out_access_settings(&harness);
    harness.settle().await;
    assert!(harness.world().state.auth.is_enabled);
    assert_eq!(stateful_sets(&harness), before);
    assert_eq!(harness.condition("Ready"), "True AsExpected");

    harness.spec()["auth"] = json!({"enabled": false});
    converge(&harness, "no auth", |world| !world.state.auth.is_enabled).await;
}

#[tokio::test]
async fn settings_survive_on_the_claims_alone() {
    let harness = cluster_with_auth().await;
    let access = harness.status()["access"].take();

    leave_out_access_settings(&harness);
    harness.world().object_mut("metastoreclusters/c")["status"] = Value::Null;
    let is_lost = |path: &str| path.starts_with("configmaps/") || path.starts_with("statefulsets/");
    harness.world().objects.retain(|path, _| !is_lost(path));
    converge(&harness, "only the PVCs", |world| has_voters(world, 3)).await;

    assert_eq!(harness.status()["access"], access);
    assert!(harness.world().state.auth.is_enabled);
}

/// The peer CA stands in for the client CA, because the fake members serve no TLS.
#[tokio::test]
async fn pause_of_a_rotation_starts_only_once_the_certificates_are_written() {
    let harness = three_member_cluster().await;
    let annotation = || {
        let ca = harness.get("secrets/c-peer-ca");
        ca["metadata"]["annotations"]["metastore.io/ca-rotation-step-at"].clone()
    };
    let leaf = || harness.get("secrets/c-peer-tls")["data"]["ca.crt"].clone();
    let old_bundle = leaf();

    harness.spec()["tls"]["issuer"] = json!({"operatorCA": {"rotation": 1}});
    for _ in 0..MAX_PASSES {
        harness.pass().await;
        if harness.get("secrets/c-peer-ca")["data"]["next.crt"].is_string() {
            break;
        }
    }
    assert_eq!((leaf(), annotation()), (old_bundle.clone(), json!("")));

    harness.settle().await;
    assert_ne!(leaf(), old_bundle);
    annotation().as_str().unwrap().parse::<Timestamp>().unwrap();
}

/// The settings are then only in the last good spec.
#[tokio::test]
async fn open_cluster_without_a_record_stays_open_and_is_not_restarted() {
    let harness = three_member_cluster().await;
    let before = stateful_sets(&harness);

    leave_out_access_settings(&harness);
    let identity = json!({"data": {"access": null}});
    merge(
        harness.world().object_mut("configmaps/c-identity"),
        identity,
    );
    for path in harness.paths("persistentvolumeclaims") {
        let claim = json!({"metadata": {"annotations": {(names::ACCESS_ANNOTATION): null}}});
        merge(harness.world().object_mut(&path), claim);
    }
    harness.settle().await;

    assert!(!harness.world().state.auth.is_enabled);
    assert_eq!(stateful_sets(&harness), before);
    assert_eq!(harness.condition("Ready"), "True AsExpected");
    let claim = harness.get(&harness.paths("persistentvolumeclaims")[0]);
    assert!(claim["metadata"]["annotations"][names::ACCESS_ANNOTATION].is_string());
}
