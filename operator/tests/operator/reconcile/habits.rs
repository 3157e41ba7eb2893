//! What administrators do to StatefulSets by habit, and what the status shows while members cannot
//! be scheduled.

use super::lifecycle::{converge, has_voters, three_member_cluster};
use super::*;

fn pods(harness: &Harness) -> Vec<Value> {
    let paths = harness.paths("pods");
    let without_status = |path: &String| {
        let mut pod = harness.get(path);
        pod["status"].take();
        pod
    };
    paths.iter().map(without_status).collect()
}

fn edit_all_templates(harness: &Harness, edit: impl Fn(&mut Value)) {
    for path in harness.paths("statefulsets") {
        edit(&mut harness.world().object_mut(&path)["spec"]["template"]);
    }
    harness.server.simulate(&mut harness.world());
}

#[tokio::test]
async fn rollout_restart_restarts_one_member_at_a_time_and_the_leader_last() {
    let harness = three_member_cluster().await;
    let leader = harness.status()["leader"].as_str().map(names::pod).unwrap();
    let key = "kubectl.kubernetes.io/restartedAt";
    let restarted = || -> Vec<Value> {
        let pods = pods(&harness).into_iter();
        pods.filter(|pod| pod["metadata"]["annotations"][key] == "now")
            .collect()
    };

    edit_all_templates(&harness, |it| {
        it["metadata"]["annotations"][key] = json!("now")
    });
    assert!(restarted().is_empty());

    for _ in 0..MAX_PASSES {
        let before = restarted().len();
        if before == 3 {
            break;
        }
        harness.pass().await;

        let after = restarted();
        assert!(after.len() <= before + 1);
        assert!(after.len() == 3 || after.iter().all(|pod| pod["metadata"]["name"] != leader));
    }
    harness.settle().await;
    assert_eq!(restarted().len(), 3);
    assert_eq!(harness.condition("Ready"), "True AsExpected");
}

#[tokio::test]
async fn edited_image_is_reverted_without_a_restart() {
    let harness = three_member_cluster().await;
    let before = pods(&harness);
    let sets = harness.paths("statefulsets");
    let templates = || {
        sets.iter()
            .map(|path| harness.get(path)["spec"].take())
            .collect::<Vec<_>>()
    };
    let original = templates();

    edit_all_templates(&harness, |it| {
        it["spec"]["containers"][0]["image"] = json!("nowhere")
    });
    assert_eq!(pods(&harness), before);
    harness.settle().await;

    assert_eq!(pods(&harness), before);
    assert_eq!(templates(), original);
}

#[tokio::test]
async fn image_that_is_edited_during_hibernation_never_runs() {
    let harness = three_member_cluster().await;
    harness.spec()["hibernated"] = json!(true);
    harness.settle().await;
    edit_all_templates(&harness, |it| {
        it["spec"]["containers"][0]["image"] = json!("edited")
    });

    harness.spec()["hibernated"] = json!(false);
    for _ in 0..MAX_PASSES / 3 {
        harness.pass().await;
        for pod in pods(&harness) {
            assert_ne!(pod["spec"]["containers"][0]["image"], "edited");
        }
    }
    assert_eq!(harness.condition("Ready"), "True AsExpected");
}

#[tokio::test]
async fn cluster_returns_after_its_stateful_sets_are_scaled_to_zero() {
    let harness = three_member_cluster().await;
    for path in harness.paths("statefulsets") {
        harness.world().object_mut(&path)["spec"]["replicas"] = json!(0);
    }
    converge(&harness, "scaled to zero", |world| has_voters(world, 3)).await;
    assert_eq!(harness.world().state.bootstraps, 1);
}

#[tokio::test]
async fn required_spread_needs_three_nodes_but_not_three_zones() {
    for (replicas, expected) in [(3, json!([null, 3])), (1, json!([null, null]))] {
        let harness = Harness::new(Server::default()).await;
        let spec = json!({"replicas": replicas, "pods": {"spread": "Required"}});
        merge(&mut harness.spec(), spec);
        harness.settle().await;

        let set = harness.get(&harness.paths("statefulsets")[0]);
        let constraints = set["spec"]["template"]["spec"]["topologySpreadConstraints"].as_array();
        let min_domains = constraints
            .unwrap()
            .iter()
            .map(|it| it["minDomains"].clone());
        assert_eq!(min_domains.collect::<Value>(), expected);
    }
}

#[tokio::test]
async fn status_names_a_storage_class_that_does_not_exist() {
    let harness = Harness::new(Server::default()).await;
    harness.settle().await;
    let set = harness.paths("statefulsets").remove(0);
    let member = set.strip_prefix("statefulsets/").unwrap();

    let claim = format!("persistentvolumeclaims/{}", names::claim(member));
    harness.world().object_mut(&claim)["metadata"]["uid"] = json!("claim");
    let unbound = "pod has unbound immediate PersistentVolumeClaims";
    let condition = json!({"type": "PodScheduled", "status": "False", "message": unbound});
    let pod =
        json!({"metadata": {"name": names::pod(member)}, "status": {"conditions": [condition]}});
    harness.insert(&format!("pods/{}", names::pod(member)), pod);
    harness.settle().await;
    harness.assert_status_contains(unbound);

    let note = "storageclass.storage.k8s.io fsat not found";
    harness.insert(
        "events/e",
        json!({"metadata": {}, "reason": "ProvisioningFailed", "note": note}),
    );
    harness.settle().await;
    harness.assert_status_contains(note);
}
