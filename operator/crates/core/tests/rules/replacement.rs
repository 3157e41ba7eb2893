//! When a failed, corrupt or slow member is replaced, and when it is not.

use super::*;

/// The Pod is ready, but the operator cannot reach it.
#[test]
fn ready_but_unreachable_member_is_not_replaced() {
    let (spec, mut observed) = healthy_cluster(3);
    observed.members[2].probe = Probe::Failed("no route".into());
    set_unhealthy_for(&mut observed, "m3", 86_400);
    assert_waits(&spec, &observed);
}

#[test]
fn corrupt_member_is_fenced_and_replaced() {
    let (spec, mut observed) = healthy_cluster(3);
    observed.alarms = vec![Alarm {
        member_id: 3,
        kind: AlarmKind::Corrupt,
    }];
    // Every member reports that it is not ready while the alarm is raised.
    for member in &mut observed.members {
        member.pod.as_mut().unwrap().is_ready = false;
    }

    assert_eq!(
        next_action(&spec, &observed),
        Action::Fence { name: "m3".into() }
    );

    observed.members[2].is_fenced = true;
    observed.members[2].desired_replicas = 0;
    observed.members[2].pod = None;
    observed.members[2].probe = Probe::Skipped;
    assert_eq!(
        next_action(&spec, &observed),
        Action::Disarm(observed.alarms[0])
    );

    observed.alarms.clear();
    for member in &mut observed.members[..2] {
        member.pod.as_mut().unwrap().is_ready = true;
    }
    assert_eq!(
        next_change(&spec, &observed),
        StateUpdate::ReplacementStarted("m3".into())
    );

    observed.persisted.as_mut().unwrap().replacements = vec![("m3".into(), now())];
    assert_eq!(
        next_action(&spec, &observed),
        Action::RemoveMember {
            id: 3,
            name: "m3".into()
        }
    );
}

/// At cutover, a live migration raises this alarm in its source cluster to block writes.
#[test]
fn alarm_for_an_unknown_member_is_not_disarmed() {
    let (spec, mut observed) = healthy_cluster(3);
    observed.alarms = vec![Alarm {
        member_id: 77,
        kind: AlarmKind::Corrupt,
    }];
    assert_waits(&spec, &observed);
}

#[test]
fn replacements_are_rate_limited_per_hour() {
    let (spec, mut observed) = with_member_down_for(1000);
    observed.persisted.as_mut().unwrap().replacements = vec![("m0".into(), ago(600))];
    let decision = assert_waits(&spec, &observed);
    assert_condition(
        &decision,
        "AllMembersReady",
        "False",
        "ReplacementRateLimited",
    );
    observed.persisted.as_mut().unwrap().replacements = vec![("m0".into(), ago(4000))];
    assert!(!is_wait(&decide(&spec, &observed, now())));
}

/// The old Pod outlives a rollback or a corrected spec for a moment. Its failure says nothing about
/// the new template.
#[test]
fn member_is_not_replaced_before_it_has_tried_its_new_template() {
    for is_terminating in [false, true] {
        let (spec, mut observed) = with_member_down_for(3600);
        let member = &mut observed.members[2];
        member.template_applied_at = Some(ago(1));
        let pod = member.pod.as_mut().unwrap();
        pod.template_hash = "bad".into();
        pod.started_at = Some(ago(3600));
        pod.is_terminating = is_terminating;
        assert_waits(&spec, &observed);

        // Kubernetes, or the user, may delete the Pod much later.
        observed.members[2].template_applied_at = Some(ago(301));
        assert_waits(&spec, &observed);

        // A Pod on a lost node terminates forever.
        let pod = observed.members[2].pod.as_mut().unwrap();
        pod.node_unresponsive_since = Some(ago(60));
        let replace = Action::UpdateState(StateUpdate::ReplacementStarted("m3".into()));
        assert_eq!(next_action(&spec, &observed) == replace, is_terminating);
    }
}

/// All members count as unhealthy during an outage, and one of them is the last to recover.
#[test]
fn outage_does_not_count_against_the_last_member_to_recover() {
    let outages: [fn(&mut Observation); 4] = [
        lose_quorum,
        // A member reports the ID of another cluster.
        |observed| {
            response_mut(&mut observed.members[1]).cluster_id = 8;
            fail_member(observed, 3);
        },
        // The members are ready, but the operator cannot reach them.
        |observed| {
            observed.member_list = None;
            for member in &mut observed.members {
                member.probe = Probe::Failed("no response".into());
            }
        },
        // There is a quorum, but the readiness probes have not noticed yet.
        |observed| {
            for member in &mut observed.members {
                member.pod.as_mut().unwrap().is_ready = false;
            }
        },
    ];

    for start_outage in outages {
        let (spec, mut observed) = healthy_cluster(3);
        let mut during = observed.clone();
        start_outage(&mut during);
        observed.previous_status = decide(&spec, &during, ago(3600)).status;
        fail_member(&mut observed, 3);

        for seconds in [301, 300, 2] {
            let decision = decide(&spec, &observed, ago(seconds));
            assert!(is_wait(&decision), "{decision:?}");
            observed.previous_status = decision.status;
        }
        assert_eq!(
            next_change(&spec, &observed),
            StateUpdate::ReplacementStarted("m3".into())
        );
    }
}

/// The alarm keeps all Pods unready for as long as it lasts. If that counted as an outage which has
/// just ended, the timeout of a failed member would never expire.
#[test]
fn corrupt_alarm_does_not_keep_a_failed_member_from_being_replaced() {
    for has_alarm in [true, false] {
        let (mut spec, mut observed) = with_member_down_for(301);
        spec.recovery.alarms.corrupt = metastore_operator_api::CorruptPolicy::Manual;
        observed.alarms.extend(has_alarm.then_some(Alarm {
            member_id: 3,
            kind: AlarmKind::Corrupt,
        }));
        observed.previous_status.conditions.push(Condition {
            type_: "Available".into(),
            status: "False".into(),
            reason: "MembersNotReady".into(),
            message: String::new(),
            observed_generation: None,
            last_transition_time: Time(ago(301)),
        });

        let replace = Action::UpdateState(StateUpdate::ReplacementStarted("m3".into()));
        assert_eq!(next_action(&spec, &observed) == replace, has_alarm);
    }
}

/// A replacement would fail too, because it would have the same image and be subject to the same
/// ResourceQuota.
#[test]
fn member_is_not_replaced_when_its_pod_cannot_start() {
    let (spec, mut observed) = with_member_down_for(3600);
    for reason in [
        "ErrImagePull",
        "RegistryUnavailable",
        "SignatureValidationFailed",
    ] {
        let pod = observed.members[2].pod.as_mut().unwrap();
        pod.waiting_reason = Some(waiting(&format!("{reason}: metastore:0.1.0")));
        let decision = decide(&spec, &observed, now());
        assert!(is_wait(&decision), "{reason}: {decision:?}");
    }
    observed.members[2].pod = None;
    observed.members[2].pod_error = Some("pods \"m3-0\" is forbidden: exceeded quota".into());
    let decision = assert_waits(&spec, &observed);
    let degraded = condition(&decision.status, conditions::ALL_MEMBERS_READY);
    assert!(degraded.message.contains("exceeded quota"), "{degraded:?}");
    // The new spec may be what exceeds the ResourceQuota.
    observed.serialized_template = "new".into();
    let decision = decide(&spec, &observed, now());
    assert_eq!(
        bad_template_of(&decision),
        None,
        "other members are serving with this template"
    );
    for member in &mut observed.members[..2] {
        set_template_hash(member, "old");
    }
    assert!(bad_template_of(&decide(&spec, &observed, now())).is_some());
}

#[test]
fn briefly_unavailable_member_is_not_replaced() {
    let (spec, observed) = with_member_down_for(60);
    let decision = assert_waits(&spec, &observed);
    assert_condition(&decision, "AllMembersReady", "False", "MemberDown");
    assert_eq!(condition_of(&decision, "Available").0, "True");
}

/// Node maintenance takes a day, and the user has either disabled replacement or paused the
/// cluster.
#[test]
fn member_is_not_replaced_while_replacement_is_disabled_or_paused() {
    let (mut spec, mut observed) = with_member_down_for(86_400);
    assert_eq!(
        next_change(&spec, &observed),
        StateUpdate::ReplacementStarted("m3".into())
    );
    spec.recovery.member_replacement.enabled = false;
    let decision = assert_waits(&spec, &observed);
    let message = &condition(&decision.status, conditions::ALL_MEMBERS_READY).message;
    assert!(message.contains("memberReplacement.enabled"), "{message}");
    spec.recovery.member_replacement.enabled = true;
    observed.is_paused_by_annotation = true;
    assert_waits(&spec, &observed);
}

/// A cluster in which m3 has been slow for `seconds`.
fn with_slow_member(seconds: u64) -> (ClusterSpec, Observation) {
    let (spec, mut observed) = healthy_cluster(3);
    make_slow(&mut observed, 3);
    set_state_for(&mut observed, "m3", MemberState::Slow, seconds);
    (spec, observed)
}

#[test]
fn persistently_slow_member_gets_a_replacement_before_removal() {
    let (spec, mut observed) = with_slow_member(1801);
    let start_replacement = Action::UpdateState(StateUpdate::ReplacementStarted("m3".into()));
    let decision = decide(&spec, &observed, now());
    assert_eq!(decision.action, start_replacement);
    assert_condition(&decision, "AllMembersReady", "False", "MemberSlow");
    assert_eq!(decision.status.ready, "3/3", "a slow member is still ready");
    let persisted = observed.persisted.as_mut().unwrap();
    persisted.replacements = vec![("m3".into(), now())];
    let replace_m3 = StateUpdate::SetMemberToReplace(Some("m3".into()));
    assert_eq!(next_change(&spec, &observed), replace_m3);
    observed.persisted.as_mut().unwrap().member_to_replace = Some("m3".into());
    let add_member = StateUpdate::SetPendingMember(Some("c-fresh".into()));
    assert_eq!(next_change(&spec, &observed), add_member);

    let (spec, mut observed) = healthy_cluster(3);
    set_state_for(&mut observed, "m2", MemberState::Slow, 1801);
    for (member, index) in [(0, 60_001), (1, 10_000), (2, 60_001)] {
        let response = response_mut(&mut observed.members[member]);
        response.raft_index = index;
        response.raft_applied_index = index;
    }
    let start_replacement = Action::UpdateState(StateUpdate::ReplacementStarted("m2".into()));
    assert_eq!(
        next_action(&spec, &observed),
        start_replacement,
        "the member is lagging"
    );
}

/// A PVC is obsolete if it is being deleted or has the wrong storage class. A PVC's class cannot be
/// changed.
#[test]
fn members_with_obsolete_volumes_are_replaced_one_at_a_time() {
    let (mut spec, mut observed) = healthy_cluster(3);
    observed.members[0].claim.as_mut().unwrap().is_deleting = true;
    assert_eq!(
        next_change(&spec, &observed),
        StateUpdate::SetMemberToReplace(Some("m1".into()))
    );

    let (_, mut observed) = healthy_cluster(3);
    spec.storage.storage_class_name = Some("fast".into());
    for member in &mut observed.members {
        member.claim.as_mut().unwrap().storage_class = Some("slow".into());
    }
    // The leader goes last.
    assert_eq!(
        next_change(&spec, &observed),
        StateUpdate::SetMemberToReplace(Some("m2".into()))
    );
    observed.persisted.as_mut().unwrap().member_to_replace = Some("gone".into());
    assert_eq!(
        next_change(&spec, &observed),
        StateUpdate::SetMemberToReplace(None)
    );
}

#[test]
fn slow_member_is_kept_unless_it_is_clearly_at_fault() {
    let assert_kept = |spec: &ClusterSpec, observed: &Observation, why: &str| {
        let decision = decide(spec, observed, now());
        assert!(is_wait(&decision), "{why}: {:?}", decision.action);
        decision
    };
    let (spec, observed) = with_slow_member(1799);
    assert_kept(&spec, &observed, "not slow for long enough");
    let (spec, observed) = with_slow_member(200);
    let decision = assert_kept(&spec, &observed, "only briefly slow");
    assert_eq!(condition_of(&decision, "AllMembersReady").0, "True");

    let (spec, mut observed) = with_slow_member(2000);
    make_slow(&mut observed, 1);
    assert_kept(&spec, &observed, "another member is slow too");

    let (spec, mut observed) = with_slow_member(2000);
    fail_member(&mut observed, 1);
    assert_kept(&spec, &observed, "another member is down");

    let (spec, mut observed) = with_slow_member(2000);
    observed.persisted.as_mut().unwrap().replacements = vec![("m0".into(), ago(600))];
    assert_kept(&spec, &observed, "the hourly limit is reached");

    let (mut spec, observed) = with_slow_member(2000);
    spec.recovery.member_replacement.slow_after = "0s".into();
    assert_kept(&spec, &observed, "slowAfter is disabled");

    let (spec, mut observed) = healthy_cluster(3);
    set_state_for(&mut observed, "m3", MemberState::Slow, 2000);
    let decision = assert_kept(&spec, &observed, "the member has caught up");
    assert_eq!(condition_of(&decision, "AllMembersReady").0, "True");

    let (spec, mut observed) = healthy_cluster(1);
    make_slow(&mut observed, 1);
    set_state_for(&mut observed, "m1", MemberState::Slow, 2000);
    assert_kept(&spec, &observed, "there is no other member to compare with");
}

#[test]
fn clock_moving_back_does_not_trigger_a_replacement() {
    let (spec, mut observed) = with_member_down_for(0);
    observed.previous_status.members[0].since = Some(Time(now() + Duration::from_secs(100_000)));
    assert_waits(&spec, &observed);
}

#[test]
fn rate_limited_replacement_does_not_block_volume_expansion() {
    let (spec, mut observed) = with_member_down_for(1000);
    observed.persisted.as_mut().unwrap().replacements = vec![("m0".into(), ago(600))];
    assert_waits(&spec, &observed);
    observed.desired_storage_bytes = 20 << 30;
    let action = next_action(&spec, &observed);
    assert!(matches!(action, Action::ExpandVolume { .. }), "{action:?}");
}

#[test]
fn corrupt_learner_is_fenced_and_removed_in_a_single_voter_cluster() {
    let (spec, mut observed) = with_learner(2);
    let alarm = Alarm {
        member_id: 2,
        kind: AlarmKind::Corrupt,
    };
    observed.alarms = vec![alarm];
    assert_eq!(
        next_action(&spec, &observed),
        Action::Fence { name: "m2".into() }
    );
    observed.members[1].is_fenced = true;
    observed.members[1].desired_replicas = 0;
    assert!(
        is_wait(&decide(&spec, &observed, now())),
        "a fenced learner is not promoted"
    );
    fail_member(&mut observed, 2);
    observed.members[1].pod = None;
    assert_eq!(next_action(&spec, &observed), Action::Disarm(alarm));
    observed.alarms.clear();
    assert!(matches!(
        next_action(&spec, &observed),
        Action::RemoveMember { id: 2, .. }
    ));
}

#[test]
fn no_member_is_replaced_while_none_can_start_with_the_certificates() {
    let (spec, mut observed) = with_member_down_for(3600);
    observed.certificates.is_enabled = true;
    observed.certificates.is_ready = true;
    assert!(!is_wait(&decide(&spec, &observed, now())));

    observed.certificates.next_expiry = Some(ago(1));
    assert_waits(&spec, &observed);

    observed.certificates.next_expiry = None;
    observed.certificates.is_ready = false;
    observed.previous_status = assert_waits(&spec, &observed).status;

    // After the repair, the member gets time to start.
    observed.certificates.is_ready = true;
    for _ in 0..2 {
        observed.previous_status = assert_waits(&spec, &observed).status;
    }
    let later = now() + Duration::from_secs(600);
    assert!(!is_wait(&decide(&spec, &observed, later)));
}

#[test]
fn status_says_when_certificates_hold_back_a_replacement() {
    let (spec, mut observed) = with_member_down_for(3600);
    let blames_certificates = |observed: &Observation| {
        let conditions = decide(&spec, observed, now()).status.conditions;
        let ready = conditions.iter().find(|it| it.type_ == "AllMembersReady");
        ready.unwrap().message.contains("CertificatesReady")
    };

    observed.certificates.is_enabled = true;
    observed.certificates.is_ready = true;
    assert!(!blames_certificates(&observed));

    observed.certificates.is_ready = false;
    assert!(blames_certificates(&observed));
}
