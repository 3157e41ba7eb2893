//! Live migration: redirecting the Service of a mirrored etcd, and cutting over.

use metastore_operator::testing::MemberClient;
use metastore_proto::etcdserverpb as pb;
use metastore_tests::Member;
use metastore_tests::binaries::server_under_test;

use super::lifecycle::{converge, three_member_cluster};
use super::*;

fn phase(world: &World, task: &str) -> Value {
    world.object(&format!("metastoretasks/{task}"))["status"]["phase"].clone()
}

#[tokio::test]
async fn etcd_service_can_be_redirected_and_reverted_until_cutover() {
    let harness = three_member_cluster().await;
    let service = json!({
        "metadata": {"name": "etcd", "namespace": "n"},
        "spec": {
            "selector": {"app": "etcd", "tier": "store"},
            "ports": [
                {"name": "client", "port": 2379, "targetPort": "client-port"},
                {"name": "peer", "port": 2380},
            ],
        },
    });
    harness.insert("services/etcd", service.clone());
    harness.spec()["bootstrap"] = json!({"mirror": {"endpoints": ["http://etcd:2379"]}});
    add_task(
        &mut harness.world(),
        "redirect",
        json!({"redirectService": {"service": "etcd"}}),
    );
    converge(&harness, "redirect the Service", |world| {
        phase(world, "redirect") == "Succeeded"
    })
    .await;
    let redirected = harness.get("services/etcd")["spec"].clone();
    assert_eq!(redirected["ports"][0]["targetPort"], 2379, "{redirected}");
    let pods = harness.paths("pods");
    for pod in &pods {
        let labels = &harness.get(pod)["metadata"]["labels"];
        assert!(
            is_superset(labels, &redirected["selector"]),
            "{labels} {redirected}"
        );
    }
    assert_eq!(pods.len(), 3);

    // Naming the wrong Service must not suggest that the clients are back on etcd.
    let mut other = service.clone();
    other["metadata"]["name"] = json!("other");
    harness.insert("services/other", other);
    add_task(
        &mut harness.world(),
        "wrong",
        json!({"revertService": {"service": "other"}}),
    );
    converge(&harness, "revert the wrong Service", |world| {
        phase(world, "wrong") == "Failed"
    })
    .await;

    add_task(
        &mut harness.world(),
        "revert",
        json!({"revertService": {"service": "etcd"}}),
    );
    converge(&harness, "revert the Service", |world| {
        phase(world, "revert") == "Succeeded"
    })
    .await;
    assert_eq!(harness.get("services/etcd")["spec"], service["spec"]);

    add_task(&mut harness.world(), "cutover", json!({"cutover": {}}));
    converge(&harness, "cut over", |world| {
        phase(world, "cutover") == "Succeeded" && world.state.has_cut_over
    })
    .await;
    add_task(
        &mut harness.world(),
        "late",
        json!({"revertService": {"service": "etcd"}}),
    );
    converge(&harness, "revert the Service after the cutover", |world| {
        phase(world, "late") == "Failed"
    })
    .await;
}

#[tokio::test]
async fn service_that_selects_another_mirror_keeps_its_way_back_to_etcd() {
    let harness = three_member_cluster().await;
    harness.spec()["bootstrap"] = json!({"mirror": {"endpoints": ["http://etcd:2379"]}});
    let ports = json!([{"name": "client", "port": 2379, "targetPort": 2379}]);
    let original = json!({"selector": {"app": "etcd"}, "ports": ports});
    let annotations = json!({"metastore.io/original-target": original.to_string()});
    let service = json!({
        "metadata": {"name": "etcd", "namespace": "n", "annotations": annotations},
        "spec": {"selector": {(names::CLUSTER_LABEL): "deleted"}, "ports": ports},
    });
    harness.insert("services/etcd", service);

    for (task, operation, expected) in [
        ("wrong", "revertService", "Failed"),
        ("redirect", "redirectService", "Succeeded"),
        ("revert", "revertService", "Succeeded"),
    ] {
        add_task(
            &mut harness.world(),
            task,
            json!({operation: {"service": "etcd"}}),
        );
        harness.settle().await;
        assert_eq!(phase(&harness.world(), task), expected, "{task}");
    }
    assert_eq!(
        harness.get("services/etcd")["spec"]["selector"],
        original["selector"]
    );
}

#[tokio::test]
async fn the_service_of_another_etcd_is_not_redirected() {
    let harness = three_member_cluster().await;
    harness.spec()["bootstrap"] = json!({"mirror": {"endpoints": ["http://etcd-0:2379"]}});

    // With authentication enabled, the server tells the operator as little as it can.
    let server = Member::start(server_under_test()).await;
    let status = server
        .client()
        .maintenance
        .clone()
        .status(pb::StatusRequest::default())
        .await;
    let id = status.unwrap().into_inner().header.unwrap().cluster_id;
    let client = MemberClient::new(&server.endpoint(), "", None).unwrap();
    client.enable_auth("root", "secret").await.unwrap();
    let port: u16 = server
        .endpoint()
        .rsplit(':')
        .next()
        .unwrap()
        .parse()
        .unwrap();
    let selector = json!({"app": "etcd"});
    let ports = json!([{"name": "client", "port": port}]);
    let spec = json!({"selector": selector, "clusterIP": "127.0.0.1", "ports": ports});
    let metadata = json!({"name": "etcd", "namespace": "n"});
    harness.insert("services/etcd", json!({"metadata": metadata, "spec": spec}));

    for (task, source_id, outcome) in [("other", id ^ 1, "Failed"), ("same", id, "Succeeded")] {
        harness.world().state.source_cluster_id = source_id;
        let spec = json!({"redirectService": {"service": "etcd"}});
        add_task(&mut harness.world(), task, spec);
        converge(&harness, task, |world| {
            let mut tasks = world.all("metastoretasks");
            tasks.all(|(_, task)| task["status"]["finishedAt"].is_string())
        })
        .await;
        assert_eq!(phase(&harness.world(), task), outcome);

        let status = harness.get(&format!("metastoretasks/{task}"))["status"].to_string();
        assert!(!status.contains("could not check"), "{status}");
        let is_unchanged = harness.get("services/etcd")["spec"]["selector"] == selector;
        assert_eq!(is_unchanged, outcome == "Failed");
    }
}
