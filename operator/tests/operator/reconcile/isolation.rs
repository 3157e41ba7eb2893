//! An object that the operator cannot decode or reconcile affects no other object.

use std::process::Stdio;

use metastore_operator::testing::contain;
use metastore_tests::eventually;
use metastore_tests::member::free_port;
use tokio::process::Command;

use super::lifecycle::{converge, has_voters, three_member_cluster};
use super::*;

const KINDS: [(&str, &str); 5] = [
    ("MetaStoreCluster", "metastoreclusters"),
    ("MetaStoreBackup", "metastorebackups"),
    ("MetaStoreBackupSchedule", "metastorebackupschedules"),
    ("MetaStoreTask", "metastoretasks"),
    ("MetaStoreUser", "metastoreusers"),
];

/// Adds an undecodable object of each kind. The cluster's affinity lacks a list.
fn add_undecodable_objects(harness: &Harness) {
    let rules = json!({"requiredDuringSchedulingIgnoredDuringExecution": {"topologyKey": "a"}});
    for (kind, plural) in KINDS {
        let object = json!({
            "apiVersion": "metastore.io/v1alpha1",
            "kind": kind,
            "metadata": {"name": "bad", "namespace": "n", "uid": "bad", "generation": 1},
            "spec": {"clusterRef": "c", "pods": {"affinity": {"podAntiAffinity": rules}}},
        });
        harness.insert(&format!("{plural}/bad"), object);
    }
}

#[tokio::test]
async fn cluster_is_reconciled_beside_undecodable_objects() {
    let harness = three_member_cluster().await;
    add_undecodable_objects(&harness);
    harness.spec()["replicas"] = json!(1);
    converge(&harness, "undecodable objects", |world| {
        has_voters(world, 1)
    })
    .await;
}

/// Runs the real operator, because only its controllers list clusters.
#[tokio::test]
async fn operator_starts_beside_undecodable_objects_and_reports_them() {
    let harness = Harness::new(Server::default()).await;
    add_undecodable_objects(&harness);

    let dir = tempfile::tempdir().unwrap();
    let address = format!("127.0.0.1:{}", free_port());
    let _operator = Command::new(env!("CARGO_BIN_EXE_metastore-operator"))
        .args(["--namespaces=n", "--listen", &address])
        .env("KUBECONFIG", harness.write_kubeconfig(dir.path()))
        .stderr(Stdio::null())
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    let get = async |path: &str| {
        let output = Command::new("curl")
            .args(["-s", &format!("http://{address}{path}")])
            .output();
        String::from_utf8(output.await.unwrap().stdout).unwrap()
    };

    eventually(
        "the other cluster gets a member",
        Duration::from_secs(60),
        || async {
            let is_done = !harness.paths("statefulsets").is_empty();
            is_done
                .then_some(())
                .ok_or_else(|| harness.status().to_string())
        },
    )
    .await;
    for (kind, plural) in KINDS {
        eventually(
            "the object is reported",
            Duration::from_secs(60),
            || async {
                let object = harness.get(&format!("{plural}/bad"));
                let is_done = condition(&object, "Stalled") == "True Undecodable";
                is_done.then_some(()).ok_or_else(|| object.to_string())
            },
        )
        .await;
        let series = format!(r#"undecodable_objects{{kind="{kind}",name="bad",namespace="n"}} 1"#);
        assert!(get("/metrics").await.contains(&series), "{series}");
    }
    assert_eq!([get("/readyz").await, get("/healthz").await], ["ok\n"; 2]);
}

#[tokio::test(start_paused = true)]
async fn panic_or_hang_becomes_an_error() {
    let error = contain(async { panic!("a planted bug") })
        .await
        .unwrap_err();
    assert!(error.to_string().contains("panicked"), "{error}");
    let error = contain(std::future::pending()).await.unwrap_err();
    assert!(error.to_string().contains("cancelled"), "{error}");
}
