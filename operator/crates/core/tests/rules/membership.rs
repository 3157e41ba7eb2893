//! Adding, promoting and removing members.

use super::*;

#[test]
fn pending_member_is_removed_when_its_storage_class_is_reverted() {
    let (mut spec, mut observed) = healthy_cluster(3);
    let persisted = observed.persisted.as_mut().unwrap();
    (persisted.member_to_replace, persisted.pending_member) =
        (Some("m2".into()), Some("m4".into()));
    let mut is_abandoned = |desired: Option<&str>, has_default_class| {
        let mut observed = observed.clone();
        let learner = ListedMember {
            name: String::new(),
            is_learner: true,
            ..list_entry(4)
        };
        observed.member_list.as_mut().unwrap().push(learner);
        let storage_class = Some("old".into());
        observed.members.push(MemberObservation {
            phase: MemberPhase::Joining,
            probe: Probe::Skipped,
            claim: Some(ClaimObservation {
                requested_bytes: 10 << 30,
                storage_class,
                has_default_class,
                ..ClaimObservation::default()
            }),
            ..member(4)
        });
        spec.storage.storage_class_name = desired.map(ToOwned::to_owned);
        matches!(
            next_action(&spec, &observed),
            Action::RemoveMember { id: 4, .. }
        )
    };
    assert!(is_abandoned(None, false) && is_abandoned(Some("new"), false));
    assert!(!is_abandoned(Some("old"), false) && !is_abandoned(None, true));

    // The member was removed while its StatefulSet was missing.
    observed.orphan_claims = vec!["m4".into()];
    assert_eq!(
        next_change(&spec, &observed),
        StateUpdate::SetPendingMember(None)
    );
}

#[test]
fn scale_in_does_not_remove_the_leader() {
    let (mut spec, observed) = healthy_cluster(3);
    spec.replicas = 1;
    let Action::RemoveMember { id, .. } = next_action(&spec, &observed) else {
        panic!("expected a member to be removed");
    };
    assert_ne!(id, 1);
}

#[test]
fn scale_in_does_not_keep_a_volume_that_is_being_deleted() {
    let (mut spec, mut observed) = healthy_cluster(3);
    spec.replicas = 1;
    observed.members[2].claim.as_mut().unwrap().is_deleting = true;
    let action = next_action(&spec, &observed);
    assert!(
        matches!(action, Action::RemoveMember { id: 3, .. }),
        "{action:?}"
    );
}

#[test]
fn volume_that_was_not_observed_is_not_deleted() {
    let (spec, mut observed) = healthy_cluster(3);
    let removed = MemberObservation {
        claim: None,
        ..member(4)
    };
    observed.members.push(removed);
    let deletion = Action::DeleteMember {
        name: "m4".into(),
        deletes_claim: false,
    };
    assert_eq!(next_action(&spec, &observed), deletion);
}

#[test]
fn stale_peer_url_is_updated_only_while_all_members_are_healthy() {
    let (mut spec, mut observed) = healthy_cluster(3);
    spec.cluster_domain = "cluster.local".into();
    for (index, name) in ["m1", "m2", "m3"].into_iter().enumerate() {
        let peer_url = format!("https://{name}-0.c-peer.n.svc.cluster.local:2380");
        let update = Action::UpdatePeerUrl {
            id: index as u64 + 1,
            name: name.into(),
            peer_url: peer_url.clone(),
        };
        assert_eq!(next_action(&spec, &observed), update);
        let mut degraded = observed.clone();
        fail_member(&mut degraded, 3);
        assert_waits(&spec, &degraded);
        observed.member_list.as_mut().unwrap()[index].peer_urls = vec![peer_url];
    }
    assert_waits(&spec, &observed);
}

#[test]
fn new_member_on_a_lost_node_is_removed() {
    let removal = Action::RemoveMember {
        id: 4,
        name: "m4".into(),
    };
    for has_started in [false, true] {
        // The node has been lost for longer than `unhealthyAfter` (five minutes).
        let (spec, mut observed) = with_new_member(has_started, Some(ago(301)));
        let decision = decide(&spec, &observed, now());
        assert_eq!(decision.action, removal);
        assert_condition(&decision, "AllMembersReady", "False", "NodeLost");
        assert_eq!(condition_of(&decision, "Available").0, "True");
        let status = decision.status.members.last().unwrap();
        assert_eq!(status.state, MemberState::Starting);
        let message = status.message.as_deref().unwrap_or_default();
        assert!(message.contains("is unresponsive"), "{message}");
        // The new member is also removed while a voter is down.
        fail_member(&mut observed, 3);
        assert_eq!(next_action(&spec, &observed), removal);
    }
}

/// The new member is unschedulable, and the user reverts the scale-out.
#[test]
fn new_member_is_removed_when_the_scale_out_is_reverted() {
    for has_started in [false, true] {
        let (mut spec, observed) = with_new_member(has_started, None);
        spec.replicas = 3;
        assert_eq!(
            next_action(&spec, &observed),
            Action::RemoveMember {
                id: 4,
                name: "m4".into()
            }
        );
    }
}

/// A ResourceQuota rejects the new member's StatefulSet.
#[test]
fn uncreatable_member_is_removed_when_it_blocks_other_changes() {
    let (mut spec, mut observed) = with_new_member(false, None);
    observed.members.pop();
    let creation = next_action(&spec, &observed);
    assert!(
        matches!(creation, Action::CreateMember { .. }),
        "{creation:?}"
    );
    observed.backed_off = vec![creation];
    assert_waits(&spec, &observed);
    let removal = Action::RemoveMember {
        id: 4,
        name: "m4".into(),
    };
    let mut voter_down = observed.clone();
    fail_member(&mut voter_down, 3);
    assert_eq!(next_action(&spec, &voter_down), removal);
    spec.replicas = 3;
    assert_eq!(next_action(&spec, &observed), removal);
}

#[test]
fn new_member_is_kept_while_its_node_may_recover() {
    // The node will count as unresponsive in 30 s, has been unresponsive for only a minute, or is
    // healthy.
    let future_deadline = now() + Duration::from_secs(30);
    for node_unresponsive_since in [Some(future_deadline), Some(ago(60)), None] {
        for has_started in [false, true] {
            let (spec, observed) = with_new_member(has_started, node_unresponsive_since);
            let decision = assert_waits(&spec, &observed);
            assert_condition(&decision, "AllMembersReady", "False", "MembersNotReady");
        }
    }
    // A member that responds is running, even if its kubelet is down.
    let (spec, mut observed) = with_new_member(true, Some(ago(10_000)));
    observed.members[3].probe = member(4).probe;
    response_mut(&mut observed.members[3]).is_learner = true;
    assert_eq!(
        next_action(&spec, &observed),
        Action::Promote {
            id: 4,
            name: "m4".into()
        }
    );
}

#[test]
fn pending_learner_blocks_rollouts_but_not_certificates_or_volumes() {
    let never_started = with_new_member(false, None);
    let unresponsive = with_new_member(true, None);
    let catching_up = with_learner_at(899);
    for (spec, observed) in [never_started, unresponsive, catching_up] {
        let waiting = assert_waits(&spec, &observed);
        assert_condition(&waiting, "Reconciling", "True", "ScalingOut");

        let mut renewal = observed.clone();
        renewal.stale_objects = vec!["Secret/c-server-tls".into()];
        assert_eq!(next_action(&spec, &renewal), Action::ApplySharedObjects);

        let mut expanding = observed.clone();
        expanding.desired_storage_bytes = 20 << 30;
        for name in ["m1", "m2", "m3", "m4"] {
            let expansion = Action::ExpandVolume {
                name: name.into(),
                bytes: 20 << 30,
            };
            assert_eq!(next_action(&spec, &expanding), expansion);
            let mut members = expanding.members.iter_mut();
            let member = members.find(|member| member.name == name).unwrap();
            member.claim.as_mut().unwrap().requested_bytes = 20 << 30;
        }
        assert_eq!(next_action(&spec, &expanding), waiting.action);

        // The new template may be why the new member is not starting, so no other member gets it.
        let mut rollout = observed.clone();
        rollout.desired_template_hash = "other".into();
        set_template_hash(&mut rollout.members[3], "other");
        assert_eq!(next_action(&spec, &rollout), waiting.action);
    }
}

#[test]
fn learner_that_misses_a_probe_keeps_its_template() {
    let (spec, mut observed) = with_learner_at(899);
    fail_member(&mut observed, 4);
    observed.desired_template_hash = "untested".into();
    assert_waits(&spec, &observed);
}

#[test]
fn learner_is_promoted_at_90_percent_of_the_log() {
    let (spec, observed) = with_learner_at(900);
    assert_eq!(
        next_action(&spec, &observed),
        Action::Promote {
            id: 4,
            name: "m4".into()
        }
    );
}

/// The remaining voters might be unable to keep a leader.
#[test]
fn the_leader_is_not_removed_while_its_followers_cannot_reach_each_other() {
    let (mut spec, mut observed) = healthy_cluster(4);
    spec.replicas = 3;
    observed.persisted.as_mut().unwrap().member_to_replace = Some("m1".into());

    response_mut(&mut observed.members[1]).disconnected_peers = vec![3];
    assert_eq!(
        assert_waits(&spec, &observed).why,
        "waiting to remove the leader, because m2 cannot reach m3"
    );

    response_mut(&mut observed.members[1]).disconnected_peers = vec![];
    assert!(matches!(
        next_action(&spec, &observed),
        Action::MoveLeader { from: 1, .. }
    ));
}

#[test]
fn timeout_of_a_learner_restarts_with_a_new_template_and_after_an_outage() {
    let (spec, mut stuck) = with_new_member(true, None);
    set_state_for(&mut stuck, "m4", MemberState::Starting, 3700);
    let action = next_action(&spec, &stuck);
    assert!(matches!(action, Action::RemoveMember { .. }), "{action:?}");

    let mut new_template = stuck.clone();
    new_template.members[3].template_applied_at = Some(ago(60));
    assert_waits(&spec, &new_template);

    let (_, healthy) = healthy_cluster(3);
    let just_recovered = decide(&spec, &healthy, ago(60)).status;
    stuck.previous_status.conditions = just_recovered.conditions;
    assert_waits(&spec, &stuck);
}

#[test]
fn silent_learner_gets_a_corrected_template_within_its_operation() {
    let (spec, mut observed) = with_new_member(true, None);
    set_template_hash(&mut observed.members[3], "wrong");
    observed.members[3].pod.as_mut().unwrap().running_since = Some(ago(10));
    let waiting = assert_waits(&spec, &observed).status.operation.unwrap();

    observed.members[3].pod.as_mut().unwrap().running_since = Some(ago(130));
    let decision = decide(&spec, &observed, now());
    assert_eq!(decision.action, Action::Roll { name: "m4".into() });
    assert_eq!(
        decision.status.operation.unwrap().operation,
        waiting.operation
    );
}
