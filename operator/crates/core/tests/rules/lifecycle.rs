//! Idle, paused, rejected, hibernated, unreachable and deleted clusters.

use super::*;

#[test]
fn short_lived_certificates_are_checked_more_often() {
    let (spec, mut observed) = healthy_cluster(3);
    for (hours, seconds) in [(1, 30), (25, 60)] {
        observed.certificates.next_expiry = Some(now() + Duration::from_secs(hours * 3600));
        let decision = decide(&spec, &observed, now());
        assert_eq!(decision.requeue_after, Duration::from_secs(seconds));
    }
}

#[test]
fn healthy_cluster_needs_no_action() {
    let (spec, observed) = healthy_cluster(3);
    let decision = decide(&spec, &observed, now());
    assert_eq!(decision.action, Action::Wait(Duration::from_secs(60)));
    assert_eq!(decision.status.phase, Phase::Running);
    assert_eq!(decision.status.ready, "3/3");
    assert_eq!(decision.status.leader.as_deref(), Some("m1"));
    assert_eq!(decision.status.cluster_id.as_deref(), Some("7"));
    for kind in [
        "Accepted",
        "Available",
        "AllMembersReady",
        "AllMembersUpdated",
        "ClusterIDConsistent",
    ] {
        assert_eq!(condition_of(&decision, kind).0, "True", "{kind}");
    }
    for kind in ["Reconciling", "Stalled", "Paused"] {
        assert_eq!(condition_of(&decision, kind).0, "False", "{kind}");
    }
    assert_eq!(
        decision.status.conditions.len(),
        conditions::CLUSTER_CONDITIONS.len()
    );
}

#[test]
fn status_is_stable_across_passes() {
    let (spec, mut observed) = healthy_cluster(3);
    let first = decide(&spec, &observed, now());
    observed.previous_status = first.status.clone();
    let later = now() + Duration::from_secs(100);
    assert_eq!(decide(&spec, &observed, later).status, first.status);
}

#[test]
fn deleted_cluster_keeps_its_data_unless_the_policy_is_delete() {
    let (mut spec, mut observed) = healthy_cluster(3);
    observed.is_deleting = true;
    assert_waits(&spec, &observed);
    spec.deletion.policy = RetainPolicy::Delete;
    observed.has_finalizer = true;
    assert_eq!(next_action(&spec, &observed), Action::DeleteData);
    observed.is_deleting = false;
    spec.deletion.policy = RetainPolicy::Retain;
    assert_eq!(
        next_action(&spec, &observed),
        Action::SetFinalizer { present: false }
    );
}

/// Without the finalizer, deleting the object deletes no data.
#[test]
fn cluster_that_was_never_accepted_does_not_delete_its_predecessors_data() {
    let (mut spec, mut observed) = healthy_cluster(3);
    spec.deletion.policy = RetainPolicy::Delete;
    observed.uid = "recreated".into();
    observed.persisted.as_mut().unwrap().restored_from = Some(String::new());
    observed.bootstrap_artifact = Some(Ok("a-backup".into()));

    let decision = assert_waits(&spec, &observed);
    assert_condition(&decision, "Accepted", "False", "InvalidSpec");

    observed.bootstrap_artifact = Some(Err(BackupUnavailable::NotFound("a-backup".into())));
    assert!(!matches!(
        next_action(&spec, &observed),
        Action::SetFinalizer { .. }
    ));

    observed.bootstrap_artifact = None;
    let add_finalizer = Action::SetFinalizer { present: true };
    assert_eq!(next_action(&spec, &observed), add_finalizer);
}

#[test]
fn paused_and_rejected_clusters_are_only_observed() {
    let (mut spec, mut observed) = healthy_cluster(1);
    spec.replicas = 3;
    spec.paused = true;
    let decision = assert_waits(&spec, &observed);
    assert_condition(&decision, "Paused", "True", "Spec");
    spec.paused = false;
    observed.name_conflicts = vec!["Service/c".into()];
    let decision = assert_waits(&spec, &observed);
    assert_condition(&decision, "Accepted", "False", "NameConflict");
    assert_eq!(
        condition_of(&decision, "Available").0,
        "True",
        "running members are still observed"
    );
}

/// Members cannot reach each other once their certificates expire.
#[test]
fn certificates_are_renewed_while_a_cluster_is_paused_or_rejected() {
    let (mut spec, mut observed) = healthy_cluster(3);
    observed.stale_objects = vec!["Secret/c-peer-tls".into(), "Service/c".into()];
    observed.certificates.due = vec!["c-peer-tls".into()];
    for (paused, name_conflicts) in [(true, vec![]), (false, vec!["Service/c".to_owned()])] {
        spec.paused = paused;
        observed.name_conflicts = name_conflicts;
        let action = next_action(&spec, &observed);
        assert_eq!(action, Action::SignCertificates);
    }
    observed.members.clear();
    assert!(
        is_wait(&decide(&spec, &observed, now())),
        "no member has a certificate yet"
    );
}

/// CRD validation cannot catch these specs.
#[test]
fn invalid_spec_is_rejected_with_a_reason() {
    type Change = fn(&mut ClusterSpec, &mut Observation);
    let cases: &[(Change, &str, &str)] = &[
        (
            |_, observed| {
                observed.bootstrap_artifact =
                    Some(Err(BackupUnavailable::StoreNotFound("s".into())));
                observed.persisted.as_mut().unwrap().cluster_id = None;
            },
            "StoreNotFound",
            "there is no MetaStoreBackupStore s",
        ),
        (
            |_, observed| {
                observed.bootstrap_artifact = Some(Err(BackupUnavailable::NotFound("b".into())));
                observed.persisted.as_mut().unwrap().cluster_id = None;
            },
            "InvalidSpec",
            "there is no MetaStoreBackup b",
        ),
        (
            |_, observed| {
                observed.bootstrap_artifact = Some(Ok("n/c/7/old.db".into()));
                observed.uid = "of a new object".into();
                observed.persisted.as_mut().unwrap().restored_from = Some(String::new());
            },
            "InvalidSpec",
            "To restore n/c/7/old.db, give this cluster another name",
        ),
        (
            |spec, _| {
                spec.tls.issuer = Some(TlsIssuer {
                    cert_manager: Some(CertManagerIssuer::default()),
                    ..TlsIssuer::default()
                });
            },
            "CertManagerMissing",
            "cert-manager.io/v1 API is not installed",
        ),
        (
            |spec, _| spec.maintenance.window = Some(one_hour_window("at night")),
            "InvalidSpec",
            "at night",
        ),
        (
            |spec, _| {
                spec.auth.enabled = Some(true);
                let name = "nowhere".into();
                spec.auth.root_secret_ref = Some(LocalReference { name });
            },
            "SecretNotFound",
            "the Secret nowhere has no `password` key",
        ),
        (
            |spec, _| spec.version = Some("0.4.0".into()),
            "UnsupportedVersionChange",
            "members run 0.2.0, and 0.4.0",
        ),
        (
            |_, observed| observed.name_conflicts = vec!["Service/c".into()],
            "NameConflict",
            "Service/c",
        ),
    ];

    for (change, reason, message_part) in cases {
        let (mut spec, mut observed) = healthy_cluster(3);
        for member in &mut observed.members {
            member.pod.as_mut().unwrap().image_tag = Some("0.2.0".into());
        }
        let decision = decide(&spec, &observed, now());
        assert_eq!(condition_of(&decision, "Accepted").0, "True", "{reason}");

        change(&mut spec, &mut observed);
        let decision = assert_waits(&spec, &observed);
        assert_condition(&decision, "Accepted", "False", reason);
        assert!(decision.why.contains(message_part), "{}", decision.why);
    }
}

/// The storage class does not allow volume expansion, and a member is permanently lost.
#[test]
fn rejected_action_does_not_block_other_actions() {
    let (spec, mut observed) = healthy_cluster(3);
    observed.desired_storage_bytes = 20 << 30;
    observed.stale_objects = vec!["PodMonitor/c".into()];
    fail_member(&mut observed, 3);
    observed.members[2].claim = None;
    let mut actions = Vec::new();
    for _ in 0..3 {
        let decision = decide(&spec, &observed, now());
        assert_eq!(decision.in_backoff, !actions.is_empty());
        observed.backed_off.push(decision.action.clone());
        actions.push(decision.action);
    }
    assert_eq!(
        actions,
        [
            Action::ApplySharedObjects,
            Action::ExpandVolume {
                name: "m1".into(),
                bytes: 20 << 30
            },
            Action::UpdateState(StateUpdate::ReplacementStarted("m3".into())),
        ]
    );
}

#[test]
fn cluster_id_mismatch_freezes_the_cluster() {
    let (mut spec, mut observed) = healthy_cluster(3);
    spec.replicas = 5;
    response_mut(&mut observed.members[2]).cluster_id = 8;
    let decision = assert_waits(&spec, &observed);
    assert_eq!(condition_of(&decision, "ClusterIDConsistent").0, "False");
    assert_eq!(decision.status.phase, Phase::Frozen);
    observed.stale_objects = vec!["Service/c".into()];
    assert_waits(&spec, &observed);
}

#[test]
fn members_are_left_alone_while_the_operator_is_partitioned() {
    let (spec, mut observed) = healthy_cluster(3);
    for member in &mut observed.members {
        member.probe = Probe::Failed("no route".into());
    }
    observed.member_list = None;
    let decision = assert_waits(&spec, &observed);
    assert_condition(&decision, "Available", "Unknown", "Unreachable");
    // The operator also does not restart a member that has an old template and appears to be down.
    fail_member(&mut observed, 3);
    let member = &mut observed.members[2];
    set_template_hash(member, "old");
    assert_waits(&spec, &observed);
    // The user deleted all TLS Secrets to rotate them, so the operator must reissue its own client
    // certificate.
    observed.stale_objects = vec!["Secret/c-client-tls".into()];
    let decision = decide(&spec, &observed, now());
    assert_eq!(decision.action, Action::ApplySharedObjects);
    assert_eq!(condition_of(&decision, "Available").0, "Unknown");
}

#[test]
fn hibernation_stops_the_leader_last() {
    let (mut spec, mut observed) = healthy_cluster(3);
    spec.hibernated = true;
    let mut stopped = Vec::new();
    for _ in 0..3 {
        let Action::Scale { name, replicas: 0 } = next_action(&spec, &observed) else {
            panic!("expected a member to be stopped");
        };
        observed
            .members
            .iter_mut()
            .find(|m| m.name == name)
            .unwrap()
            .desired_replicas = 0;
        stopped.push(name);
    }
    assert_eq!(stopped.last().map(String::as_str), Some("m1"));
    let decision = assert_waits(&spec, &observed);
    assert_condition(&decision, "Available", "False", "Hibernated");
    assert_condition(&decision, "AllMembersReady", "False", "Hibernated");
}

#[test]
fn external_changes_to_a_member_are_reverted() {
    // The member's ConfigMap is missing, with or without a quorum.
    let (spec, mut observed) = healthy_cluster(3);
    observed.members[1].has_config_drift = true;
    let rewrite = Action::SetStartMode {
        name: "m2".into(),
        start: StartMode::Run,
        member_id: Some(2),
    };
    assert_eq!(next_action(&spec, &observed), rewrite);
    lose_quorum(&mut observed);
    assert_eq!(next_action(&spec, &observed), rewrite);
    // The member's StatefulSet has been scaled.
    for (is_fenced, actual, desired) in [(false, 0, 1), (false, 2, 1), (true, 1, 0)] {
        let (spec, mut observed) = healthy_cluster(3);
        observed.members[1].is_fenced = is_fenced;
        observed.members[1].desired_replicas = actual;
        let scale = Action::Scale {
            name: "m2".into(),
            replicas: desired,
        };
        assert_eq!(next_action(&spec, &observed), scale);
    }
}

#[test]
fn rollback_to_a_predecessors_spec_does_not_count_as_acceptance() {
    let (mut spec, mut observed) = healthy_cluster(3);
    spec.deletion.policy = RetainPolicy::Delete;
    observed.rollback = Some(("SecretNotFound".into(), "there is no Secret".into()));
    let add_finalizer = Action::SetFinalizer { present: true };
    assert_eq!(next_action(&spec, &observed), add_finalizer);

    observed.uid = "recreated".into();
    assert_ne!(next_action(&spec, &observed), add_finalizer);
}

#[test]
fn members_that_outlive_their_cluster_keep_their_data() {
    let (mut spec, mut observed) = healthy_cluster(3);
    spec.deletion.policy = RetainPolicy::Delete;
    observed.is_deleting = true;
    observed.has_finalizer = true;
    observed.is_orphaning_members = true;
    let remove_finalizer = Action::SetFinalizer { present: false };
    assert_eq!(next_action(&spec, &observed), remove_finalizer);
}

#[test]
fn mistyped_version_of_a_new_cluster_can_be_corrected() {
    let (mut spec, mut observed) = healthy_cluster(1);
    spec.version = Some("0.1.0".into());
    observed.members[0].pod.as_mut().unwrap().image_tag = Some("3.6.0".into());
    let accepted =
        |observed: &_| condition_of(&decide(&spec, observed, now()), "Accepted").0 == "True";
    assert!(!accepted(&observed));

    observed.persisted.as_mut().unwrap().cluster_id = None;
    assert!(accepted(&observed));
}

#[test]
fn recreated_mirror_does_not_serve_its_predecessors_data() {
    let (mut spec, mut observed) = healthy_cluster(3);
    observed.persisted.as_mut().unwrap().good_spec = serde_json::to_string(&spec).ok();
    spec.bootstrap.mirror = Some(MirrorBootstrap::default());
    let decision = decide(&spec, &observed, now());
    assert_condition(&decision, "Accepted", "True", "AsExpected");

    observed.uid = "recreated".into();
    let why = assert_waits(&spec, &observed).why;
    assert!(why.contains("instead of the source's"), "{why}");
}

#[test]
fn version_is_checked_while_the_cluster_has_no_pods() {
    let (mut spec, mut observed) = healthy_cluster(3);
    spec.version = Some("1.4.2".into());
    observed.persisted.as_mut().unwrap().good_spec = serde_json::to_string(&spec).ok();
    observed.members.clear();

    for (version, reason) in [
        ("1.5.0", "AsExpected"),
        ("1.3.0", "UnsupportedVersionChange"),
        ("1.6.0", "UnsupportedVersionChange"),
    ] {
        spec.version = Some(version.into());
        let decision = decide(&spec, &observed, now());
        assert_eq!(condition_of(&decision, "Accepted").1, reason, "{version}");
    }
}
