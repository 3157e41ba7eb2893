//! Each problem causes one Warning Event that describes it. Routine operations cause none.

use metastore_proto::etcdserverpb as pb;

use super::lifecycle::three_member_cluster;
use super::lifecycle::{condition_is, converge, has_replaced_lost_volume, has_voters};
use super::*;

#[track_caller]
fn assert_one_warning(harness: &Harness, reason: &str, text: &str) {
    let warnings = std::mem::take(&mut harness.world().warnings);
    assert!(
        matches!(&warnings[..], [it] if it.starts_with(reason) && it.contains(text)),
        "{warnings:?}"
    );
}

#[tokio::test]
async fn routine_work_gives_no_warning() {
    let harness = three_member_cluster().await;
    let tls = json!({"client": {"mode": "Permissive"}, "issuer": {"operatorCA": {}}});
    for change in [
        json!({"config": {"logLevel": "warn"}}),
        json!({"replicas": 5}),
        json!({"replicas": 3}),
        json!({"auth": {"enabled": true}}),
        json!({"storage": {"size": "20Gi"}}),
        json!({"hibernated": true}),
        json!({"hibernated": false}),
    ] {
        merge(&mut harness.spec(), change);
        harness.settle().await;
    }
    converge(&harness, "routine work", |world| has_voters(world, 3)).await;

    // The fake members serve no TLS, so this stops at the creation of the CA. The first pass only
    // records the new settings.
    merge(&mut harness.spec()["tls"], tls);
    harness.pass().await;
    harness.pass().await;
    assert!(harness.get("secrets/c-ca").is_object());
    assert_eq!(harness.world().warnings, [""; 0]);
}

#[tokio::test]
async fn full_store_gives_a_warning() {
    let harness = three_member_cluster().await;
    let member_id = harness.world().state.leader;
    harness.world().state.alarms.push(pb::AlarmMember {
        member_id,
        alarm: pb::AlarmType::Nospace as i32,
    });
    converge(&harness, "NOSPACE", |world| world.state.alarms.is_empty()).await;
    assert_one_warning(&harness, "NoSpace", "the store is full");
}

#[tokio::test]
async fn removal_of_a_failed_member_gives_a_warning() {
    let harness = three_member_cluster().await;
    harness.world().lose_any_volume();
    converge(&harness, "a lost volume", has_replaced_lost_volume).await;

    let is_removal = |it: &String| it.starts_with("MemberFailed");
    harness.world().warnings.retain(is_removal);
    assert_one_warning(&harness, "MemberFailed", "deleting its PVC");
}

#[tokio::test]
async fn rollback_gives_a_warning() {
    let harness = three_member_cluster().await;
    harness.spec()["recovery"]["memberReplacement"]["unhealthyAfter"] = json!("0s");
    harness.settle().await;

    harness.spec()["image"]["repository"] = json!("nowhere");
    converge(&harness, "a wrong image", |world| {
        condition_is(world, "Accepted", "False") && has_voters(world, 3)
    })
    .await;
    assert_one_warning(&harness, "RolledBack", "rolled back");
}

#[tokio::test]
async fn regenerated_ca_gives_a_warning_but_a_renewal_does_not() {
    let harness = three_member_cluster().await;
    let delete = |name: String| {
        let path = format!("secrets/{name}");
        harness.world().objects.remove(&path).unwrap();
    };
    delete(names::peer_secret("c"));
    harness.settle().await;
    assert_eq!(harness.world().warnings, [""; 0]);

    delete(names::peer_secret("c"));
    delete(names::peer_ca_secret("c"));
    harness.settle().await;
    assert_one_warning(&harness, "CARegenerated", &names::peer_ca_secret("c"));
}

#[tokio::test]
async fn rejected_task_gives_a_warning() {
    let harness = three_member_cluster().await;
    let task = json!({"replaceMember": {"member": "nobody"}});
    add_task(&mut harness.world(), "t", task);
    harness.settle().await;
    assert_one_warning(&harness, "TaskFailed", "nobody");
}
