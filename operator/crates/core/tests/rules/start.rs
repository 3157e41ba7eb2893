//! Bootstrapping, the identity ConfigMap, and how members are configured to start.

use metastore_operator_core::{RestoreProgress, change_state};

use super::*;

#[test]
fn cluster_does_not_bootstrap_over_existing_volumes() {
    let spec = ClusterSpec::default();
    let mut observed = Observation {
        namespace: "shop".into(),
        next_member_name: "c-fresh".into(),
        desired_template_hash: TEMPLATE_HASH.into(),
        ..Observation::default()
    };
    assert_eq!(
        next_action(&spec, &observed),
        Action::CreateState {
            seed: "c-fresh".into()
        }
    );
    observed.unlabelled_members = vec!["c-x7k2m".into(), "c-z4d9w".into()];
    let assert_hint = |observed: &Observation| {
        let decision = assert_waits(&spec, observed);
        for claim in ["c-x7k2m-data", "c-z4d9w-data"] {
            let hint = format!("kubectl label pvc {claim} --namespace shop ");
            assert!(decision.why.contains(&hint), "{}", decision.why);
        }
    };
    assert_hint(&observed);
    // One PVC has been relabeled, and only its member is running.
    observed.members = vec![member(1)];
    fail_member(&mut observed, 1);
    assert_hint(&observed);
    observed.members = vec![member(1)];
    let adopt = Action::RecreateState { cluster_id: 7 };
    assert_eq!(next_action(&spec, &observed), adopt);
}

/// The identity ConfigMap and all StatefulSets are lost.
#[test]
fn members_are_started_to_recover_a_lost_identity() {
    let (spec, mut observed) = healthy_cluster(3);
    observed.persisted = None;
    observed.member_list = None;
    let mut members = std::mem::take(&mut observed.members);
    observed.orphan_claims = vec!["m1".into(), "m2".into(), "m3".into()];
    for name in ["m1", "m2"] {
        let start = StartMode::Run;
        let name = name.to_owned();
        assert_eq!(
            next_action(&spec, &observed),
            Action::CreateMember { name, start }
        );
        // Without a quorum, the member does not respond.
        observed.orphan_claims.remove(0);
        observed.members.push(members.remove(0));
        let id = observed.members.len();
        fail_member(&mut observed, id);
    }
    observed.members[1] = member(2);
    assert_eq!(
        next_action(&spec, &observed),
        Action::RecreateState { cluster_id: 7 }
    );
}

#[test]
fn deleted_identity_is_rebuilt_from_member_responses() {
    let (spec, mut observed) = healthy_cluster(3);
    observed.persisted = None;
    assert_eq!(
        next_action(&spec, &observed),
        Action::RecreateState { cluster_id: 7 }
    );
    response_mut(&mut observed.members[2]).cluster_id = 8;
    assert_waits(&spec, &observed);
}

#[test]
fn cluster_never_bootstraps_twice() {
    let (spec, mut observed) = healthy_cluster(1);
    observed.members.clear();
    observed.member_list = None;
    for _ in 0..2 {
        let action = next_action(&spec, &observed);
        assert!(!matches!(
            action,
            Action::CreateMember {
                start: StartMode::Bootstrap,
                ..
            }
        ));
        observed.orphan_claims = vec!["m1".into()];
    }
    assert_eq!(
        next_action(&spec, &observed),
        Action::CreateMember {
            name: "m1".into(),
            start: StartMode::Run
        }
    );
}

/// An operator that crashed while deleting a member's objects must resume the deletion.
#[test]
fn config_of_a_removed_member_is_not_recreated() {
    let (mut spec, mut observed) = healthy_cluster(3);
    spec.replicas = 2;
    observed.member_list.as_mut().unwrap().remove(1);
    observed.members[1].has_config_drift = true;
    let action = next_action(&spec, &observed);
    assert!(
        matches!(&action, Action::DeleteMember { name, .. } if name == "m2"),
        "{action:?}"
    );
    // Without a member list, assume that the member still needs to start.
    observed.member_list = None;
    let action = next_action(&spec, &observed);
    assert!(
        matches!(&action, Action::SetStartMode { name, .. } if name == "m2"),
        "{action:?}"
    );
}

#[test]
fn member_leaves_join_mode_once_it_has_started() {
    let set_run_mode = Action::SetStartMode {
        name: "m3".into(),
        start: StartMode::Run,
        member_id: Some(3),
    };
    let with_joining_member = || {
        let (spec, mut observed) = healthy_cluster(3);
        observed.members[2].phase = MemberPhase::Joining;
        observed.members[2].recorded_id = None;
        observed.member_list.as_mut().unwrap()[2].is_learner = true;
        (spec, observed)
    };

    let (spec, mut observed) = with_joining_member();
    assert_eq!(next_action(&spec, &observed), set_run_mode);

    // The member responds, but there is no quorum to list members. It could lose its volume before
    // the quorum returns.
    observed.member_list = None;
    assert_eq!(next_action(&spec, &observed), set_run_mode);

    // The member responds, but the member list does not have its name yet.
    let (spec, mut observed) = with_joining_member();
    observed.member_list.as_mut().unwrap()[2].name = String::new();
    assert_eq!(next_action(&spec, &observed), set_run_mode);

    // The member is unresponsive, but the member list has its name.
    let (spec, mut observed) = with_joining_member();
    fail_member(&mut observed, 3);
    assert_eq!(next_action(&spec, &observed), set_run_mode);

    // The member has never started.
    observed.member_list.as_mut().unwrap()[2].name = String::new();
    assert_ne!(next_action(&spec, &observed), set_run_mode);
}

#[test]
fn seed_bootstrap_is_disabled_before_the_cluster_id_is_recorded() {
    let (spec, mut observed) = healthy_cluster(1);
    observed.persisted.as_mut().unwrap().cluster_id = None;
    observed.members[0].phase = MemberPhase::Bootstrapping;
    observed.members[0].recorded_id = None;
    assert_eq!(
        next_action(&spec, &observed),
        Action::SetStartMode {
            name: "m1".into(),
            start: StartMode::Run,
            member_id: Some(1)
        }
    );
    observed.members[0].phase = MemberPhase::Running;
    observed.members[0].recorded_id = Some(1);
    assert_eq!(
        next_change(&spec, &observed),
        StateUpdate::RecordClusterId(7)
    );
}

#[test]
fn the_cluster_id_is_recorded_together_with_the_record_of_its_restore() {
    let (spec, mut observed) = healthy_cluster(1);
    let persisted = observed.persisted.as_mut().unwrap();
    persisted.cluster_id = None;
    persisted.seed.clone_from(&observed.members[0].name);
    let mut decide_with = |progress| {
        observed.members[0].pod.as_mut().unwrap().restore = Some(progress);
        decide(&spec, &observed, now())
    };

    let waiting = decide_with(RestoreProgress::Pending(Some("2 lines have data".into())));
    let ready = condition(&waiting.status, conditions::READY);
    assert!(ready.message.contains("2 lines have data"), "{ready:?}");

    let lineage = Some(serde_json::json!({"id": "7"}));
    let done = decide_with(RestoreProgress::Done {
        message: String::new(),
        lineage: lineage.clone(),
    });
    let Action::UpdateState(change) = done.action else {
        panic!("{:?}", done.action);
    };
    let persisted = change_state(
        observed.persisted.clone().unwrap(),
        &change,
        &observed,
        now(),
    );
    assert_eq!(persisted.lineage, lineage);
}
