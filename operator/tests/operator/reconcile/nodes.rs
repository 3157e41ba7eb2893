//! Nodes and PersistentVolumes, which are cluster-scoped.

use kube::runtime::watcher::Event;

use super::lifecycle::{converge, has_voters, three_member_cluster};
use super::*;

/// Node drains must bypass the default limit of one member replacement per hour.
#[tokio::test]
async fn members_with_local_volumes_move_off_cordoned_nodes() {
    let harness = three_member_cluster().await;
    harness.spec()["recovery"] = json!({});
    let set_node = |name: &str, is_cordoned: bool| {
        let node = json!({"metadata": {"name": name}, "spec": {"unschedulable": is_cordoned}});
        harness
            .context
            .nodes
            .apply(&Event::Apply(serde_json::from_value(node).unwrap()));
    };
    set_node("spare", false);
    for path in harness.paths("statefulsets") {
        let member = path.strip_prefix("statefulsets/").unwrap();
        let node = format!("node-of-{}", names::pod(member));
        let field = json!({"key": "metadata.name", "operator": "In", "values": [node]});
        let affinity = json!({"required": {"nodeSelectorTerms": [{"matchFields": [field]}]}});
        let claim = format!("persistentvolumeclaims/{}", names::claim(member));
        harness.world().object_mut(&claim)["spec"]["volumeName"] = json!(member);
        let volume = json!({"metadata": {"name": member}, "spec": {"nodeAffinity": affinity}});
        harness.insert(&format!("persistentvolumes/{member}"), volume);
        set_node(&node, true);
        let is_done = |world: &World| {
            let mut volumes = world.all("persistentvolumes");
            has_voters(world, 3)
                && volumes
                    .all(|(member, _)| world.object(&format!("statefulsets/{member}")).is_null())
        };
        converge(&harness, "a node is cordoned", is_done).await;
    }
}
