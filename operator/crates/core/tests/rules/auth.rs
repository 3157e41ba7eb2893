//! Authentication and the root password.

use super::*;

#[test]
fn root_password_that_cannot_be_set_blocks_neither_users_nor_members() {
    let (mut spec, mut observed) = healthy_cluster(3);
    spec.auth.enabled = Some(true);
    spec.replicas = 5;
    observed.is_auth_enabled = Some(true);
    observed.login = LoginState::RootPasswordChanged;
    observed.is_root_password_too_long = true;

    let decision = assert_waits(&spec, &observed);
    assert_condition(&decision, "Accepted", "False", "InvalidSpec");
    assert!(decision.why.contains("c-root is longer than 72 bytes"));
    assert!(metastore_operator_core::may_change_users(&spec, &observed));

    // After a rejection, the operator goes on with the last good spec.
    observed.rollback = Some(("InvalidSpec".into(), "too long".into()));
    let add_member = StateUpdate::SetPendingMember(Some("c-fresh".into()));
    assert_eq!(next_change(&spec, &observed), add_member);
}

#[test]
fn root_password_is_synced_from_its_secret() {
    let (mut spec, mut observed) = healthy_cluster(3);
    spec.auth.enabled = Some(true);
    observed.is_auth_enabled = Some(true);
    observed.login = LoginState::RootPasswordChanged;
    assert_eq!(next_action(&spec, &observed), Action::SetRootPassword);
    observed.login = LoginState::OnlyRoot;
    assert_eq!(next_action(&spec, &observed), Action::EnableAuth);
    // The password Secrets of root and of the operator's user were lost and have been regenerated.
    observed.login = LoginState::Rejected;
    observed.member_list = None;
    observed.root_secret_version = "5".into();
    let generation = observed.generation;
    let reset = Action::ResetRootPassword { name: "m2".into() };
    assert_eq!(next_action(&spec, &observed), reset);
    observed.members[1].template_hash = password_reset_hash("5", generation);
    let decision = assert_waits(&spec, &observed);
    assert_condition(&decision, "AllMembersReady", "False", "PasswordRejected");
    // The Secret's password has changed again.
    observed.root_secret_version = "6".into();
    assert_eq!(next_action(&spec, &observed), reset);
    // The member restarts once more, without the password file.
    let (_, healthy) = healthy_cluster(3);
    observed.member_list = healthy.member_list;
    observed.login = LoginState::Operator;
    observed.members[1].pod.as_mut().unwrap().template_hash = password_reset_hash("5", generation);
    assert_eq!(
        next_action(&spec, &observed),
        Action::Roll { name: "m2".into() }
    );
}

/// Rolling to the desired template too early would interrupt the password reset every time.
#[test]
fn single_member_gets_time_to_reset_the_password() {
    let (spec, mut observed) = healthy_cluster(1);
    observed.member_list = None;
    observed.root_secret_version = "5".into();
    let generation = observed.generation;
    let member = &mut observed.members[0];
    member.template_hash = password_reset_hash("5", generation);
    member.template_applied_at = Some(ago(10));
    member.probe = Probe::Failed("no response".into());
    let pod = member.pod.take();
    assert!(
        is_wait(&decide(&spec, &observed, now())),
        "the member has no Pod yet"
    );
    observed.members[0].pod = pod.map(|pod| PodObservation {
        is_ready: false,
        template_hash: password_reset_hash("5", generation),
        ..pod
    });
    assert!(
        is_wait(&decide(&spec, &observed, now())),
        "the Pod is starting"
    );
    observed.members[0].template_applied_at = Some(ago(300));
    assert_eq!(
        next_action(&spec, &observed),
        Action::Roll { name: "m1".into() }
    );
}

#[test]
fn lost_passwords_are_reset_even_if_member_list_succeeds() {
    let (spec, mut observed) = healthy_cluster(3);
    observed.login = LoginState::Rejected;
    assert!(matches!(
        next_action(&spec, &observed),
        Action::ResetRootPassword { .. }
    ));
}

/// Alarms and users belong to the source cluster, where a cutover raises an alarm that must not be
/// disarmed.
#[test]
fn alarms_and_auth_are_left_alone_while_mirroring() {
    let (mut spec, mut observed) = healthy_cluster(3);
    spec.auth.enabled = Some(true);
    observed.is_auth_enabled = Some(false);
    for kind in [AlarmKind::Corrupt, AlarmKind::Nospace] {
        observed.alarms = vec![Alarm {
            member_id: 77,
            kind,
        }];
        assert!(!matches!(next_action(&spec, &observed), Action::Wait(_)));
        let mut mirroring = observed.clone();
        for member in &mut mirroring.members {
            response_mut(member).is_mirroring = true;
        }
        assert_waits(&spec, &mirroring);
    }
}

#[test]
fn auth_is_toggled_only_if_it_differs_from_the_spec() {
    let (mut spec, mut observed) = healthy_cluster(1);
    spec.auth = AuthSpec {
        enabled: Some(true),
        ..AuthSpec::default()
    };
    observed.is_auth_enabled = Some(false);
    assert_eq!(next_action(&spec, &observed), Action::EnableAuth);
    observed.is_auth_enabled = None;
    assert!(
        is_wait(&decide(&spec, &observed, now())),
        "the auth status is unknown"
    );
    observed.is_auth_enabled = Some(true);
    assert_waits(&spec, &observed);
    spec.auth.enabled = Some(false);
    assert_eq!(next_action(&spec, &observed), Action::DisableAuth);
    observed.is_auth_enabled = Some(false);
    assert_waits(&spec, &observed);
}

#[test]
fn failed_password_reset_is_repeated_on_the_same_member() {
    let (spec, mut observed) = healthy_cluster(3);
    observed.login = LoginState::Rejected;
    observed.root_secret_version = "5".into();
    let generation = observed.generation;
    fail_member(&mut observed, 3);
    set_template_hash(
        &mut observed.members[2],
        &password_reset_hash("5", generation),
    );
    observed.members[2].template_applied_at = Some(ago(10));
    assert_waits(&spec, &observed);

    let mut new_spec = observed.clone();
    let mut new_secret = observed;
    new_spec.generation += 1;
    new_secret.root_secret_version = "6".into();
    for mut observed in [new_spec, new_secret] {
        let retry = Action::ResetRootPassword { name: "m3".into() };
        assert_eq!(next_action(&spec, &observed), retry);

        // Its old Pod is still terminating.
        let pod = observed.members[2].pod.as_mut().unwrap();
        pod.is_ready = true;
        pod.is_terminating = true;
        assert_waits(&spec, &observed);
    }
}

#[test]
fn password_reset_never_restarts_a_member_whose_pvc_was_deleted() {
    let (spec, mut observed) = healthy_cluster(3);
    observed.login = LoginState::Rejected;
    for member in &mut observed.members[1..] {
        member.claim.as_mut().unwrap().is_deleting = true;
    }
    let reset = Action::ResetRootPassword { name: "m1".into() };
    assert_eq!(next_action(&spec, &observed), reset);

    observed.members[0].claim.as_mut().unwrap().is_deleting = true;
    let decision = assert_waits(&spec, &observed);
    assert!(decision.why.contains("previous password"), "{decision:?}");
}
