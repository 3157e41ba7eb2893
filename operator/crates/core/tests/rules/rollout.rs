//! Rolling restarts, and the rollback of a bad template.

use super::*;

/// A bad template from an operator upgrade must affect only one cluster.
#[test]
fn operator_upgrade_rolls_one_cluster_at_a_time() {
    let (spec, mut observed) = healthy_cluster(3);
    observed.serialized_template = "new".into();
    observed.desired_template_hash = "new".into();
    let a = ("n".into(), "a".into());
    let b = ("n".into(), "b".into());
    let roll = Action::Roll { name: "m2".into() };
    let mut rollouts = RolloutLimiter::new(1);

    assert!(
        !rollouts.may_roll(&a, &spec, &observed, now()),
        "the operator has not seen all clusters yet"
    );

    let later = now() + Duration::from_secs(60);
    assert!(rollouts.may_roll(&a, &spec, &observed, later));
    assert!(rollouts.may_roll(&b, &spec, &observed, later));
    assert!(rollouts.admit(&a, &observed, &roll));
    assert!(
        !rollouts.admit(&b, &observed, &roll),
        "cluster a holds the only slot"
    );

    rollouts.forget(&a);
    assert!(
        rollouts.may_roll(&b, &spec, &observed, later),
        "a deleted cluster holds no slot"
    );
    assert!(rollouts.admit(&a, &observed, &roll));
    assert!(!rollouts.may_roll(&b, &spec, &observed, later));

    let mut updated = observed.clone();
    for member in &mut updated.members {
        member.template_hash = "new".into();
    }
    assert!(rollouts.may_roll(&a, &spec, &updated, later));
    assert!(
        rollouts.may_roll(&b, &spec, &observed, later),
        "cluster a has finished its rollout"
    );

    // Cluster `a` has rolled back the new template, so cluster `b` must not get it.
    updated.rollback = Some(("OperatorRolledBack".into(), String::new()));
    updated.persisted.as_mut().unwrap().bad_template = Some(BadTemplate {
        first_failure: later,
        last_failure: later,
        ..BadTemplate::default()
    });
    assert!(rollouts.may_roll(&a, &spec, &updated, later));
    assert!(!rollouts.may_roll(&b, &spec, &observed, later));

    // The failure may be specific to that cluster, caused by its `pods.overlay` for example.
    let much_later = later.checked_add(Duration::from_secs(3600)).unwrap();
    rollouts.may_roll(&a, &spec, &updated, much_later);
    assert!(rollouts.may_roll(&b, &spec, &observed, much_later));
}

#[test]
fn image_pull_error_marks_the_template_bad_and_is_reported() {
    let pull_error = "ImagePullBackOff: Back-off pulling image \"nowhere/metastore:1.0.0\"";
    let (spec, observed) = with_failing_canary(pull_error, 100);
    let decision = assert_waits(&spec, &observed);
    assert!(decision.why.contains(pull_error), "{}", decision.why);
    let (spec, observed) = with_failing_canary(pull_error, 121);
    let decision = decide(&spec, &observed, now());
    let bad = bad_template_of(&decision).unwrap();
    assert_eq!(
        (bad.generation, &bad.template_hash),
        (4, &BadTemplate::hash(&observed))
    );

    let grown = Observation {
        desired_template_hash: "higher quota".into(),
        ..observed
    };
    assert!(
        bad.matches_desired(&grown),
        "growing volumes do not fix the template"
    );
    assert!(bad.message.contains(pull_error), "{}", bad.message);
}

/// A template can break the traffic between peers, while the operator can still reach the member.
#[test]
fn member_that_responds_but_never_serves_is_rolled_back() {
    let cut_off_for = |seconds| {
        let (spec, mut observed) = with_failing_canary("", seconds);
        observed.members[0].probe = member(1).probe;
        response_mut(&mut observed.members[0]).leader_id = 0;
        for member in &mut observed.members[1..] {
            response_mut(member).leader_id = 2;
        }
        (spec, observed)
    };
    let roll_back = |observed: &mut Observation| {
        observed.rollback = Some(("RolledBack".into(), String::new()));
        observed.desired_template_hash = "old".into();
    };

    // It may be catching up.
    let (spec, mut observed) = cut_off_for(299);
    assert_waits(&spec, &observed);
    roll_back(&mut observed);
    assert_waits(&spec, &observed);

    let (spec, mut observed) = cut_off_for(301);
    let decision = decide(&spec, &observed, now());
    assert!(bad_template_of(&decision).is_some(), "{decision:?}");
    roll_back(&mut observed);
    let restart = Action::Roll { name: "m1".into() };
    assert_eq!(next_action(&spec, &observed), restart);

    // With another member down, the quorum may depend on it.
    fail_member(&mut observed, 3);
    assert_waits(&spec, &observed);
}

/// The user has changed nothing, so the status must explain why members have outdated templates.
#[test]
fn status_reports_a_rollout_deferred_for_other_clusters() {
    let (spec, mut observed) = healthy_cluster(3);
    observed.serialized_template = "new".into();
    observed.desired_template_hash = "new".into();
    for good_template in [Some(String::new()), None] {
        observed.persisted.as_mut().unwrap().good_template = good_template;
        observed.must_defer_rollout = true;
        let decision = assert_waits(&spec, &observed);
        let updated = condition(&decision.status, conditions::ALL_MEMBERS_UPDATED);
        let reason = "the upgraded operator is restarting other clusters first";
        assert!(updated.message.ends_with(reason), "{updated:?}");
        assert_eq!(decision.why, reason);
        observed.must_defer_rollout = false;
        let action = next_action(&spec, &observed);
        assert!(matches!(action, Action::Roll { .. }), "{action:?}");
    }
}

/// An autoscaler takes minutes to provision a node.
#[test]
fn unschedulable_pod_has_a_longer_rollback_timeout() {
    let reason = "0/3 nodes are available: 3 Insufficient memory.";
    for (seconds, rolls_back) in [(180, false), (599, false), (601, true)] {
        let (spec, mut observed) = with_failing_canary(reason, seconds);
        observed.members[0].pod.as_mut().unwrap().node = None;
        let decision = decide(&spec, &observed, now());
        assert_eq!(
            bad_template_of(&decision).is_some(),
            rolls_back,
            "{decision:?}"
        );
        assert!(rolls_back || is_wait(&decision), "{decision:?}");
        let message = decision.status.members[0].message.as_deref();
        assert_eq!(message, Some(reason));
    }
}

#[test]
fn restarts_are_sequential_and_respect_the_maintenance_window() {
    let (mut spec, mut observed) = healthy_cluster(3);
    observed.desired_template_hash = "other".into();
    assert_eq!(
        next_action(&spec, &observed),
        Action::Roll { name: "m2".into() }
    );
    // m2's Pod still has the old template, so no other member restarts.
    observed.members[1].template_hash = "other".into();
    assert_waits(&spec, &observed);
    observed.members[1].pod.as_mut().unwrap().template_hash = "other".into();
    assert_eq!(
        next_action(&spec, &observed),
        Action::Roll { name: "m3".into() }
    );
    spec.maintenance.window = Some(one_hour_window("0 2 * * *")); // `now()` is 08:00.
    assert_waits(&spec, &observed);
    // A member that is not serving may restart outside the window, so that a bad template can be
    // rolled back.
    fail_member(&mut observed, 3);
    assert_eq!(
        next_action(&spec, &observed),
        Action::Roll { name: "m3".into() }
    );
}

#[test]
fn rollout_waits_for_certificates() {
    let (spec, mut observed) = healthy_cluster(3);
    observed.desired_template_hash = "with TLS".into();
    observed.certificates.is_enabled = true;
    assert_waits(&spec, &observed);
    observed.certificates.is_ready = true;
    let action = next_action(&spec, &observed);
    assert!(matches!(action, Action::Roll { .. }), "{action:?}");
}

/// The old template may be why the member is down, and each of these waits can take an hour.
#[test]
fn corrected_template_reaches_a_failed_member_during_any_wait() {
    let mut learner_is_down = with_learner_at(899);
    fail_member(&mut learner_is_down.1, 4);
    let pod = learner_is_down.1.members[3].pod.as_mut().unwrap();
    pod.waiting_reason = Some(waiting("CrashLoopBackOff"));
    let mut learner_is_behind = with_learner_at(899);
    fail_member(&mut learner_is_behind.1, 3);

    let (spec, mut observed) = healthy_cluster(5);
    fail_member(&mut observed, 4);
    set_unhealthy_for(&mut observed, "m4", 1000);
    fail_member(&mut observed, 5);
    observed.persisted.as_mut().unwrap().replacements = vec![("m0".into(), ago(600))];
    let replacement_is_rate_limited = (spec, observed);

    for ((spec, mut observed), index) in [
        (learner_is_down, 3),
        (learner_is_behind, 2),
        (replacement_is_rate_limited, 4),
    ] {
        assert_waits(&spec, &observed);

        set_template_hash(&mut observed.members[index], "bad");
        let name = observed.members[index].name.clone();
        let roll = Action::Roll { name };
        assert_eq!(next_action(&spec, &observed), roll);

        // A ResourceQuota may have rejected the Pod.
        observed.members[index].pod = None;
        assert_eq!(next_action(&spec, &observed), roll);
    }
}

/// The followers could not elect a new leader.
#[test]
fn the_leader_is_not_restarted_while_its_followers_cannot_reach_each_other() {
    let (spec, mut observed) = healthy_cluster(3);
    response_mut(&mut observed.members[1]).disconnected_peers = vec![3];

    // A follower can restart, because the other one still has the leader.
    set_template_hash(&mut observed.members[0], "old");
    set_template_hash(&mut observed.members[2], "old");
    assert_eq!(
        next_action(&spec, &observed),
        Action::Roll { name: "m3".into() }
    );

    let desired = observed.desired_template_hash.clone();
    set_template_hash(&mut observed.members[2], &desired);
    let decision = assert_waits(&spec, &observed);
    assert_eq!(
        condition(&decision.status, conditions::READY).message,
        "waiting to restart the leader, because m2 cannot reach m3"
    );

    // A member that is not a voter, such as one that has just been removed, does not count.
    response_mut(&mut observed.members[1]).disconnected_peers = vec![9];
    assert!(matches!(
        next_action(&spec, &observed),
        Action::MoveLeader { from: 1, .. }
    ));
}

#[test]
fn a_cluster_becomes_ready_only_when_its_voters_can_reach_each_other() {
    let (spec, mut observed) = healthy_cluster(3);
    response_mut(&mut observed.members[2]).disconnected_peers = vec![2];
    let decision = decide(&spec, &observed, now());
    assert_condition(&decision, conditions::READY, "False", "Updating");

    response_mut(&mut observed.members[2]).disconnected_peers = vec![];
    let decision = decide(&spec, &observed, now());
    assert_condition(&decision, conditions::READY, "True", "AsExpected");

    // One late ping does not change the status of a cluster that is ready.
    observed.previous_status = decision.status;
    response_mut(&mut observed.members[2]).disconnected_peers = vec![2];
    let decision = decide(&spec, &observed, now());
    assert_condition(&decision, conditions::READY, "True", "AsExpected");
}
