//! Node upgrades with local volumes, and rebalancing a quorum that sits on one node or in one zone.

use metastore_operator_core::NodeObservation;
use serde_json::{from_value, json};

use super::*;

const HOSTNAME: &str = "kubernetes.io/hostname";

/// Creates nodes n0, n1, … in `zones` and places the members on the nodes with the given indexes.
fn cluster_on_nodes(zones: &[&str], nodes: [usize; 3]) -> (ClusterSpec, Observation) {
    let (spec, mut observed) = healthy_cluster(3);
    for (index, zone) in zones.iter().enumerate() {
        let name = format!("n{index}");
        let labels = from_value(json!({HOSTNAME: name, "topology.kubernetes.io/zone": zone}));
        observed.nodes.push(NodeObservation {
            name,
            labels: labels.unwrap(),
            ..Default::default()
        });
    }
    for (member, node) in observed.members.iter_mut().zip(nodes) {
        member.pod.as_mut().unwrap().node = Some(format!("n{node}"));
    }
    (spec, observed)
}

fn pin_m2_volume(observed: &mut Observation, nodes: &[&str]) {
    let term = json!({"matchExpressions": [{"key": HOSTNAME, "operator": "In", "values": nodes}]});
    let affinity = from_value(json!({"nodeSelectorTerms": [term]})).unwrap();
    observed.members[1].claim.as_mut().unwrap().node_affinity = Some(affinity);
}

#[test]
fn a_member_is_replaced_when_its_volume_cannot_leave_a_cordoned_node() {
    let (mut spec, mut observed) = cluster_on_nodes(&["a"; 4], [0, 1, 2]);
    observed.persisted.as_mut().unwrap().replacements = vec![("m0".into(), ago(60))];
    observed.nodes[1].is_cordoned = true;
    pin_m2_volume(&mut observed, &["n1", "n3"]);
    assert!(
        is_wait(&decide(&spec, &observed, now())),
        "the Pod can move to n3"
    );
    pin_m2_volume(&mut observed, &["n1"]);
    assert_eq!(
        next_change(&spec, &observed),
        StateUpdate::Relocate("m2".into())
    );
    spec.recovery.member_replacement.enabled = false;
    assert_waits(&spec, &observed);
    spec.recovery.member_replacement.enabled = true;
    observed
        .nodes
        .iter_mut()
        .for_each(|node| node.is_cordoned = true);
    assert!(
        is_wait(&decide(&spec, &observed, now())),
        "no node can host a replacement"
    );
}

#[test]
fn a_single_member_on_a_local_volume_is_replaced_before_it_is_evicted() {
    for (nodes, min_available) in [(&["n1", "n2"][..], None), (&["n1"], Some(1))] {
        let (spec, mut three_members) = cluster_on_nodes(&["a"; 3], [0, 1, 2]);
        pin_m2_volume(&mut three_members, nodes);
        assert_eq!(three_members.min_available(&spec), Some(2));

        let (mut spec, mut observed) = healthy_cluster(1);
        observed.members[0].claim = three_members.members[1].claim.take();
        observed.members[0].pod.as_mut().unwrap().node = Some("n1".into());
        observed.nodes = three_members.nodes;
        assert_eq!(observed.min_available(&spec), min_available);
        observed.nodes[1].is_cordoned = true;
        let replace = Action::UpdateState(StateUpdate::Relocate("m1".into()));
        assert_eq!(
            next_action(&spec, &observed) == replace,
            min_available.is_some()
        );
        spec.pdb.enabled = false;
        assert_eq!(observed.min_available(&spec), None);
    }
}

#[test]
fn drained_member_is_exempt_from_the_hourly_replacement_limit() {
    let (spec, mut observed) = cluster_on_nodes(&["a"; 4], [0, 1, 2]);
    observed.persisted.as_mut().unwrap().replacements = vec![("m0".into(), ago(600))];
    pin_m2_volume(&mut observed, &["n1"]);
    fail_member(&mut observed, 2);
    observed.members[1].pod.as_mut().unwrap().node = None;
    set_unhealthy_for(&mut observed, "m2", 301);
    let is_removed = |observed: &Observation, now| {
        matches!(
            decide(&spec, observed, now).action,
            Action::RemoveMember { id: 2, .. }
        )
    };

    assert!(
        !is_removed(&observed, now()),
        "not a drain, so the hourly limit applies"
    );

    observed.nodes[1].is_cordoned = true;
    assert!(is_removed(&observed, now()));
    assert!(
        !is_removed(&observed, ago(10)),
        "the node may only be rebooting"
    );

    observed.nodes.remove(1);
    assert!(is_removed(&observed, now()));
    observed.nodes.clear();
    assert!(
        !is_removed(&observed, now()),
        "nothing is known about nodes"
    );
}

#[test]
fn colocated_quorum_is_reported_and_rebalanced_if_possible() {
    let cases: [(&[&str], _, _, _); 7] = [
        (&["a", "b", "c"], [0, 1, 2], "AsExpected", None),
        (&["a", "a", "a"], [0, 1, 2], "AsExpected", None),
        (&["a", "b", "c"], [0, 2, 0], "QuorumOnOneNode", Some("m3")),
        (
            &["a", "a", "b", "c"],
            [0, 1, 2],
            "QuorumInOneZone",
            Some("m2"),
        ),
        (&["a", "a", "b", "b"], [0, 1, 2], "QuorumInOneZone", None),
        (&["a", "a"], [0, 0, 1], "QuorumOnOneNode", None),
        (&[], [0, 0, 1], "QuorumOnOneNode", None),
    ];

    for (zones, nodes, reason, member_to_move) in cases {
        let (spec, mut observed) = cluster_on_nodes(zones, nodes);
        let first = decide(&spec, &observed, ago(600));
        assert_eq!(
            condition_of(&first, "MembersSpread").1,
            reason,
            "{zones:?} {nodes:?}"
        );

        observed.previous_status = first.status;
        assert!(is_wait(&decide(&spec, &observed, ago(1))));
        let actual = match next_action(&spec, &observed) {
            Action::UpdateState(StateUpdate::Rebalance(name)) => name,
            _ => None,
        };
        assert_eq!(actual.as_deref(), member_to_move, "{zones:?} {nodes:?}");
    }
}

#[test]
fn rebalancing_needs_an_eligible_node_and_backs_off() {
    let (mut spec, mut observed) = cluster_on_nodes(&["a", "b", "c"], [0, 0, 1]);
    observed.previous_status = decide(&spec, &observed, ago(9000)).status;
    observed.nodes[2].taints = from_value(json!([{"key": "gpu", "effect": "NoSchedule"}])).unwrap();
    assert_waits(&spec, &observed);
    spec.pods.tolerations = from_value(json!([{"key": "gpu", "operator": "Exists"}])).unwrap();
    for (attempts, is_due) in [(2, true), (3, false)] {
        observed.persisted.as_mut().unwrap().rebalance_attempts = Some((attempts, ago(2400)));
        assert_eq!(!is_wait(&decide(&spec, &observed, now())), is_due);
    }
    observed.members[1].pod.as_mut().unwrap().node = Some("n2".into());
    assert_eq!(next_change(&spec, &observed), StateUpdate::Rebalance(None));
}

#[test]
fn a_cordon_does_not_move_a_quorum_onto_one_node() {
    let (spec, mut observed) = cluster_on_nodes(&["a"; 3], [0, 1, 2]);
    observed.nodes[1].is_cordoned = true;
    pin_m2_volume(&mut observed, &["n1"]);
    assert_waits(&spec, &observed);
}

/// Expects the next action to change the cluster's `PersistedState`, and applies that change.
fn apply_next_change(spec: &ClusterSpec, observed: &mut Observation) -> StateUpdate {
    let change = next_change(spec, observed);
    apply_change(observed, &change, now());
    change
}

/// Adds the learner m4, whose Pod cannot be scheduled.
fn add_pending_learner(observed: &mut Observation) {
    observed.members.push(member(4));
    fail_member(observed, 4);
    observed.member_list.as_mut().unwrap().push(ListedMember {
        is_learner: true,
        ..list_entry(4)
    });
}

#[test]
fn relocation_is_cancelled_on_uncordon_or_a_stuck_learner() {
    for is_stuck in [false, true] {
        let (spec, mut observed) = cluster_on_nodes(&["a"; 4], [0, 1, 2]);
        observed.nodes[1].is_cordoned = true;
        pin_m2_volume(&mut observed, &["n1"]);
        let start = apply_next_change(&spec, &mut observed);
        add_pending_learner(&mut observed);
        assert_waits(&spec, &observed);

        if is_stuck {
            set_unhealthy_for(&mut observed, "m4", 3601);
        } else {
            observed.nodes[1].is_cordoned = false;
        }
        apply_next_change(&spec, &mut observed);

        let action = next_action(&spec, &observed);
        assert_eq!(
            action,
            Action::RemoveMember {
                id: 4,
                name: "m4".into()
            }
        );

        observed.members.pop();
        observed.member_list.as_mut().unwrap().pop();
        assert!(
            is_wait(&decide(&spec, &observed, now())),
            "no other learner is added"
        );
        let later = decide(&spec, &observed, now() + Duration::from_secs(3600)).action;
        assert_eq!(later == Action::UpdateState(start), is_stuck);
    }
}

#[test]
fn rebalance_is_cancelled_when_the_target_node_is_deleted() {
    let (spec, mut observed) = cluster_on_nodes(&["a", "b", "c"], [0, 0, 1]);
    observed.previous_status = decide(&spec, &observed, ago(9000)).status;
    apply_next_change(&spec, &mut observed);
    add_pending_learner(&mut observed);
    assert_waits(&spec, &observed);
    observed.nodes.pop();
    assert_eq!(
        apply_next_change(&spec, &mut observed),
        StateUpdate::SetMemberToReplace(None)
    );
}

#[test]
fn scale_in_removes_members_from_the_most_crowded_zone() {
    let (mut spec, mut observed) = healthy_cluster(5);
    spec.replicas = 3;
    observed.nodes = cluster_on_nodes(&["a", "b", "c", "c", "c"], [0, 1, 2])
        .1
        .nodes;
    for (index, member) in observed.members.iter_mut().enumerate() {
        member.pod.as_mut().unwrap().node = Some(format!("n{index}"));
    }

    for _ in 0..2 {
        let action = next_action(&spec, &observed);
        let Action::RemoveMember { id: id @ 3.., name } = action else {
            panic!("{action:?}")
        };
        observed.members.retain(|member| member.name != name);
        observed
            .member_list
            .as_mut()
            .unwrap()
            .retain(|listed| listed.id != id);
    }
}

/// A cluster whose first member has not served, and whose node has been unresponsive for `seconds`.
fn with_seed_on_lost_node(seconds: u64) -> (ClusterSpec, Observation) {
    let (spec, mut observed) = healthy_cluster(1);
    fail_member(&mut observed, 1);
    observed.member_list = None;
    observed.persisted.as_mut().unwrap().cluster_id = None;
    observed.members[0].phase = MemberPhase::Bootstrapping;
    observed.members[0]
        .pod
        .as_mut()
        .unwrap()
        .node_unresponsive_since = Some(ago(seconds));
    (spec, observed)
}

#[test]
fn first_member_on_a_lost_node_is_replaced() {
    let (spec, mut observed) = with_seed_on_lost_node(300);
    assert_eq!(
        apply_next_change(&spec, &mut observed),
        StateUpdate::ReplaceSeed("c-fresh".into())
    );
    let deletion = Action::DeleteMember {
        name: "m1".into(),
        deletes_claim: true,
    };
    assert_eq!(next_action(&spec, &observed), deletion);

    observed.members.clear();
    let creation = Action::CreateMember {
        name: "c-fresh".into(),
        start: StartMode::Bootstrap,
    };
    assert_eq!(next_action(&spec, &observed), creation);
}

#[test]
fn first_member_is_kept_if_it_may_have_data_or_may_return() {
    let changes: [fn(&mut ClusterSpec, &mut Observation); 4] = [
        |_, observed| *observed = with_seed_on_lost_node(299).1,
        |_, observed| observed.members[0].phase = MemberPhase::Running,
        |_, observed| observed.orphan_claims = vec!["m2".into()],
        |spec, _| spec.recovery.member_replacement.enabled = false,
    ];
    for change in changes {
        let (mut spec, mut observed) = with_seed_on_lost_node(300);
        change(&mut spec, &mut observed);
        assert_waits(&spec, &observed);
    }

    // A stale decision has no effect.
    let (_, mut observed) = healthy_cluster(1);
    apply_change(&mut observed, &StateUpdate::ReplaceSeed("m9".into()), now());
    assert_eq!(observed.persisted.unwrap().seed, "m1");
}

/// The client Service outlives an in-place restore, so clients may have written to the first member
/// before the operator saw it serve.
#[test]
fn first_member_of_an_in_place_restore_is_not_replaced() {
    let (spec, mut observed) = with_seed_on_lost_node(300);
    observed.persisted.as_mut().unwrap().restore = Some(RestoreRecord {
        task: "restore".into(),
        cluster_id: 6,
        storage_bytes: 0,
        source: RestoreSource::default(),
        min_revision: 0,
        is_retiring_members: false,
    });
    assert_waits(&spec, &observed);
}

#[test]
fn first_member_whose_volume_is_stranded_is_replaced_after_the_unhealthy_timeout() {
    for (seconds, is_replaced) in [(299, false), (300, true)] {
        let (spec, mut observed) = with_seed_on_lost_node(0);
        let (_, mut other) = cluster_on_nodes(&["a"; 3], [0, 1, 2]);
        pin_m2_volume(&mut other, &["gone"]);
        (observed.nodes, observed.members[0].claim) = (other.nodes, other.members[1].claim.take());
        observed.members[0].pod = Some(PodObservation {
            started_at: Some(ago(seconds)),
            ..PodObservation::default()
        });

        let replace = Action::UpdateState(StateUpdate::ReplaceSeed("c-fresh".into()));
        assert_eq!(next_action(&spec, &observed) == replace, is_replaced);
    }
}

#[test]
fn new_member_whose_volume_is_stranded_is_replaced_after_the_unhealthy_timeout() {
    let cases = [
        (299, "gone", false),
        (300, "n1", false),
        (300, "gone", true),
    ];
    for has_started in [false, true] {
        for (seconds, volume_node, is_replaced) in cases {
            let (spec, mut observed) = with_new_member(has_started, None);
            let (_, mut other) = cluster_on_nodes(&["a"; 3], [0, 1, 2]);
            pin_m2_volume(&mut other, &[volume_node]);
            observed.nodes = other.nodes;
            observed.members[3].claim = other.members[1].claim.take();
            observed.members[3].pod = Some(PodObservation {
                started_at: Some(ago(seconds)),
                ..PodObservation::default()
            });

            let removal = Action::RemoveMember {
                id: 4,
                name: "m4".into(),
            };
            assert_eq!(next_action(&spec, &observed) == removal, is_replaced);
        }
    }
}

#[test]
fn a_zonal_disk_is_not_local_even_if_its_zone_has_one_node() {
    let (_, nodes) = cluster_on_nodes(&["a", "b", "c"], [0, 1, 2]);
    let (spec, mut observed) = healthy_cluster(1);
    observed.nodes = nodes.nodes;

    let zone = json!({"key": "topology.kubernetes.io/zone", "operator": "In", "values": ["a"]});
    let host = json!({"key": HOSTNAME, "operator": "In", "values": ["n0"]});
    for (expressions, min_available) in [(json!([zone]), None), (json!([zone, host]), Some(1))] {
        let affinity = json!({"nodeSelectorTerms": [{"matchExpressions": expressions}]});
        observed.members[0].claim.as_mut().unwrap().node_affinity = from_value(affinity).unwrap();
        assert_eq!(observed.min_available(&spec), min_available);
    }
}

#[test]
fn a_single_member_has_a_budget_if_its_volume_may_be_local() {
    let (spec, mut observed) = healthy_cluster(1);
    assert_eq!(observed.min_available(&spec), None);

    observed.are_nodes_hidden = true;
    assert_eq!(observed.min_available(&spec), Some(1));
}
