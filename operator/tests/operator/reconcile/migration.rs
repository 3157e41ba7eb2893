//! Live migration: redirecting the Service of a mirrored etcd, and cutting over.

use super::lifecycle::{run_scenario, spec, three_member_cluster};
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
    {
        let mut world = harness.server.world.lock();
        let path = "services/etcd".to_owned();
        world.objects.insert(path, service.clone());
        spec(&mut world)["bootstrap"] = json!({"mirror": {"endpoints": ["http://etcd:2379"]}});
    }
    run_scenario(
        &harness,
        "redirect the Service",
        |world| add_task(world, "redirect", json!({"redirectService": {"service": "etcd"}})),
        |world| phase(world, "redirect") == "Succeeded",
    )
    .await;
    let redirected = harness.get("services/etcd")["spec"].clone();
    assert_eq!(redirected["ports"][0]["targetPort"], 2379, "{redirected}");
    let pods = harness.paths("pods");
    for pod in &pods {
        let labels = &harness.get(pod)["metadata"]["labels"];
        assert!(is_superset(labels, &redirected["selector"]), "{labels} {redirected}");
    }
    assert_eq!(pods.len(), 3);
    run_scenario(
        &harness,
        "revert the Service",
        |world| add_task(world, "revert", json!({"revertService": {"service": "etcd"}})),
        |world| phase(world, "revert") == "Succeeded",
    )
    .await;
    assert_eq!(harness.get("services/etcd")["spec"], service["spec"]);

    run_scenario(
        &harness,
        "cut over",
        |world| add_task(world, "cutover", json!({"cutover": {}})),
        |world| phase(world, "cutover") == "Succeeded" && world.state.has_cut_over,
    )
    .await;
    run_scenario(
        &harness,
        "revert the Service after the cutover",
        |world| add_task(world, "late", json!({"revertService": {"service": "etcd"}})),
        |world| phase(world, "late") == "Failed",
    )
    .await;
}
