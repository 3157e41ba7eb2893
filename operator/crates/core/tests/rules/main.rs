//! Tests each decision rule: one observation, one expected action. `simulation/` tests behavior
//! over time.

#![allow(clippy::unwrap_used, reason = "in a test an unwrap is an assertion")]

use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use metastore_operator_api::{
    AuthSpec, AutoGrow, BackupStore, BootstrapSpec, CertManagerIssuer, ClusterSpec, ClusterStatus,
    CompactTask, CutoverTask, DefragTask, JobPhase, LocalReference, MaintenanceWindow, MemberState,
    MemberStatus, MirrorBootstrap, MirrorPhase, MirrorStatus, MoveLeaderTask, OperationStatus,
    Phase, RecoverQuorumTask, ReplaceMemberTask, RestoreInPlaceTask, RestoreSource, RetainPolicy,
    ServiceTask, TaskSpec, TaskStatus, TlsIssuer, TlsMode, conditions,
};
use metastore_operator_core::{
    Action, Alarm, AlarmKind, BackupUnavailable, BadTemplate, ClaimObservation, Decision,
    EffectiveSpec, JobReport, JobState, ListedMember, LoginState, MemberObservation, MemberPhase,
    Observation, PersistedState, PodObservation, Probe, ProbeResponse, RestoreObservation,
    RestoreRecord, RolloutLimiter, SpecContext, StartMode, StateUpdate, TaskObservation, TaskStep,
    WaitingReason, change_state, decide, force_new_cluster_hash, password_reset_hash,
    task_wait_reason,
};

mod corruption;
mod evidence;
mod health;
mod history;
mod nodes;
mod readiness;
mod space;
mod warnings;

const TEMPLATE_HASH: &str = "hash";

fn now() -> Timestamp {
    Timestamp::from_second(1_800_000_000).unwrap()
}

fn ago(seconds: u64) -> Timestamp {
    now().checked_sub(Duration::from_secs(seconds)).unwrap()
}

/// A healthy cluster of members m1, m2, …, whose leader is m1.
fn healthy_cluster(replicas: u64) -> (ClusterSpec, Observation) {
    let spec = ClusterSpec {
        replicas: i32::try_from(replicas).unwrap(),
        ..ClusterSpec::default()
    };
    let members = (1..=replicas).map(member).collect();
    let list = (1..=replicas).map(list_entry).collect();
    let observed = Observation {
        cluster: "c".into(),
        namespace: "n".into(),
        persisted: Some(PersistedState {
            seed: "m1".into(),
            cluster_id: Some(7),
            good_spec: Some(String::new()),
            good_template: Some(String::new()),
            ..PersistedState::default()
        }),
        members,
        member_list: Some(list),
        desired_template_hash: TEMPLATE_HASH.into(),
        desired_storage_bytes: 10 << 30,
        quota_bytes: 9 << 30,
        next_member_name: "c-fresh".into(),
        ..Observation::default()
    };
    (spec, observed)
}

fn list_entry(id: u64) -> ListedMember {
    ListedMember {
        id,
        name: format!("m{id}"),
        peer_urls: vec![format!("https://m{id}-0.c-peer.n.svc:2380")],
        is_learner: false,
    }
}

fn member(id: u64) -> MemberObservation {
    MemberObservation {
        name: format!("m{id}"),
        desired_replicas: 1,
        template_hash: TEMPLATE_HASH.into(),
        phase: MemberPhase::Running,
        recorded_id: Some(id),
        pod: Some(PodObservation {
            is_ready: true,
            template_hash: TEMPLATE_HASH.into(),
            ..PodObservation::default()
        }),
        claim: Some(ClaimObservation {
            requested_bytes: 10 << 30,
            capacity_bytes: 10 << 30,
            ..ClaimObservation::default()
        }),
        probe: Probe::Responded(ProbeResponse {
            member_id: id,
            cluster_id: 7,
            leader_id: 1,
            revision: 100,
            ..ProbeResponse::default()
        }),
        ..MemberObservation::default()
    }
}

fn response_mut(member: &mut MemberObservation) -> &mut ProbeResponse {
    let Probe::Responded(response) = &mut member.probe else {
        panic!("no probe response")
    };
    response
}

fn fail_member(observed: &mut Observation, id: usize) {
    let member = &mut observed.members[id - 1];
    member.probe = Probe::Failed("no response".into());
    member.pod.as_mut().unwrap().is_ready = false;
}

/// A waiting container, from text such as `ErrImagePull` or `ErrImagePull: not found`.
fn waiting(text: &str) -> WaitingReason {
    let mut parts = text.splitn(2, ": ").map(str::to_owned);
    WaitingReason::Container {
        reason: parts.next().unwrap(),
        message: parts.next(),
    }
}

/// Fails m2 and m3 of a three-member cluster.
fn lose_quorum(observed: &mut Observation) {
    fail_member(observed, 2);
    fail_member(observed, 3);
    observed.member_list = None;
}

/// A three-member cluster in which m3 has been down for `seconds`.
fn with_member_down_for(seconds: u64) -> (ClusterSpec, Observation) {
    let (spec, mut observed) = healthy_cluster(3);
    fail_member(&mut observed, 3);
    set_unhealthy_for(&mut observed, "m3", seconds);
    (spec, observed)
}

fn set_unhealthy_for(observed: &mut Observation, name: &str, seconds: u64) {
    set_state_for(observed, name, MemberState::Unhealthy, seconds);
}

/// Records in the previous status that the member has been in `state` for `seconds`.
fn set_state_for(observed: &mut Observation, name: &str, state: MemberState, seconds: u64) {
    observed.previous_status.members.push(MemberStatus {
        name: name.into(),
        state,
        since: Some(Time(ago(seconds))),
        ..MemberStatus::default()
    });
}

fn condition<'a>(status: &'a ClusterStatus, kind: &str) -> &'a Condition {
    status.conditions.iter().find(|c| c.type_ == kind).unwrap()
}

fn condition_of(decision: &Decision, kind: &str) -> (String, String) {
    let condition = condition(&decision.status, kind);
    (condition.status.clone(), condition.reason.clone())
}

/// The operator compacted the full store a minute ago, and nothing has changed since.
fn set_recently_compacted(observed: &mut Observation) {
    let persisted = observed.persisted.as_mut().unwrap();
    persisted.reclaim_started_at = Some(ago(60));
    persisted.compacted_revision = 100;
}

fn is_wait(decision: &Decision) -> bool {
    matches!(decision.action, Action::Wait(_))
}

fn next_action(spec: &ClusterSpec, observed: &Observation) -> Action {
    decide(spec, observed, now()).action
}

#[track_caller]
fn next_change(spec: &ClusterSpec, observed: &Observation) -> StateUpdate {
    let action = next_action(spec, observed);
    let Action::UpdateState(change) = action else {
        panic!("{action:?}")
    };
    change
}

fn apply_change(observed: &mut Observation, change: &StateUpdate, now: Timestamp) {
    let persisted = observed.persisted.clone().unwrap();
    observed.persisted = Some(change_state(persisted, change, observed, now));
}

#[track_caller]
fn task_step(action: Action) -> TaskStep {
    let Action::Task { step, .. } = action else {
        panic!("{action:?}")
    };
    step
}

#[track_caller]
fn next_task_step(spec: &ClusterSpec, observed: &Observation) -> TaskStep {
    task_step(next_action(spec, observed))
}

#[track_caller]
fn assert_waits(spec: &ClusterSpec, observed: &Observation) -> Decision {
    let decision = decide(spec, observed, now());
    assert!(
        is_wait(&decision),
        "{:?}: {}",
        decision.action,
        decision.why
    );
    decision
}

#[track_caller]
fn assert_condition(decision: &Decision, kind: &str, status: &str, reason: &str) {
    assert_eq!(
        condition_of(decision, kind),
        (status.to_owned(), reason.to_owned()),
        "{kind}"
    );
}

fn set_template_hash(member: &mut MemberObservation, hash: &str) {
    member.template_hash = hash.into();
    member.pod.as_mut().unwrap().template_hash = hash.into();
}

fn one_hour_window(schedule: &str) -> MaintenanceWindow {
    MaintenanceWindow {
        schedule: schedule.into(),
        duration: "1h".into(),
        time_zone: "UTC".into(),
    }
}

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
fn root_password_that_cannot_be_set_blocks_neither_users_nor_members() {
    let (mut spec, mut observed) = healthy_cluster(3);
    spec.auth.enabled = true;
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
                spec.auth.enabled = true;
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

/// An operator process that was frozen may resume and apply a stale decision.
#[test]
fn stale_restore_step_is_a_no_op() {
    let (_, observed) = healthy_cluster(1);
    let record = RestoreRecord {
        task: "back".into(),
        cluster_id: 8,
        storage_bytes: 1 << 30,
        source: RestoreSource::from_artifact(BackupStore::default(), "n/c/8/a.db"),
        min_revision: 5,
        is_retiring_members: true,
    };
    let state_before = observed.persisted.clone().unwrap();
    for stale_change in [
        StateUpdate::Rebootstrap("m9".into()),
        StateUpdate::RestoreStarted(Box::new(record)),
    ] {
        let changed = change_state(state_before.clone(), &stale_change, &observed, now());
        assert_eq!(changed, state_before);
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
fn full_volumes_grow_without_a_quorum() {
    let (spec, mut observed) = healthy_cluster(3);
    for id in 1..=3 {
        fail_member(&mut observed, id);
    }
    observed.member_list = None;
    observed.desired_storage_bytes = 20 << 30;
    assert!(matches!(
        next_action(&spec, &observed),
        Action::ExpandVolume { .. }
    ));
}

#[test]
fn root_password_is_synced_from_its_secret() {
    let (mut spec, mut observed) = healthy_cluster(3);
    spec.auth.enabled = true;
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

/// The Pod is ready, but the operator cannot reach it.
#[test]
fn ready_but_unreachable_member_is_not_replaced() {
    let (spec, mut observed) = healthy_cluster(3);
    observed.members[2].probe = Probe::Failed("no route".into());
    set_unhealthy_for(&mut observed, "m3", 86_400);
    assert_waits(&spec, &observed);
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
fn cluster_does_not_bootstrap_over_existing_volumes() {
    let spec = ClusterSpec::default();
    let mut observed = Observation {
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
            let hint = format!("kubectl label pvc {claim} ");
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
fn quorum_loss_triggers_no_automatic_recovery() {
    let (spec, mut observed) = healthy_cluster(3);
    lose_quorum(&mut observed);
    set_unhealthy_for(&mut observed, "m2", 100_000);
    set_unhealthy_for(&mut observed, "m3", 100_000);
    let decision = assert_waits(&spec, &observed);
    assert_condition(&decision, "Available", "False", "QuorumLost");
}

#[test]
fn status_reports_the_loss_of_all_volumes() {
    let (spec, mut observed) = healthy_cluster(3);
    observed.members.clear();
    observed.member_list = None;
    let is_explained = |observed: &Observation| {
        let conditions = decide(&spec, observed, now()).status.conditions;
        conditions
            .iter()
            .any(|condition| condition.message.contains("All volumes are lost"))
    };
    assert!(is_explained(&observed));
    observed.orphan_claims = vec!["m1".into()];
    assert!(!is_explained(&observed));
}

fn task(spec: TaskSpec) -> TaskObservation {
    TaskObservation {
        name: "t".into(),
        spec,
        ..TaskObservation::default()
    }
}

fn mark_running(mut task: TaskObservation) -> TaskObservation {
    task.status.phase = JobPhase::Running;
    task
}

fn replacement_task(member: &str) -> TaskObservation {
    let replace_member = Some(ReplaceMemberTask {
        member: member.into(),
    });
    task(TaskSpec {
        replace_member,
        ..TaskSpec::default()
    })
}

fn recovery_task(cluster_id: &str, survivor: &str) -> TaskObservation {
    let request = RecoverQuorumTask {
        accept_data_loss: cluster_id.into(),
        survivor: survivor.into(),
    };
    task(TaskSpec {
        recover_quorum: Some(request),
        ..TaskSpec::default()
    })
}

/// Returns a cluster that has been hibernated for an hour.
fn hibernated_cluster() -> (ClusterSpec, Observation) {
    let (mut spec, mut observed) = healthy_cluster(3);
    spec.hibernated = true;
    observed.member_list = None;
    for member in &mut observed.members {
        member.desired_replicas = 0;
        member.pod = None;
        member.probe = Probe::Skipped;
    }
    observed.previous_status = decide(&spec, &observed, ago(3600)).status;
    (spec, observed)
}

#[test]
fn quorum_recovery_is_rejected_during_hibernation() {
    let (spec, mut observed) = hibernated_cluster();
    observed.tasks = vec![recovery_task("abc", "m1")];
    let step = next_task_step(&spec, &observed);
    assert!(format!("{step:?}").contains("is hibernated"), "{step:?}");
}

#[test]
fn quorum_recovery_waits_while_members_wake_up() {
    let (mut spec, mut observed) = hibernated_cluster();
    spec.hibernated = false;
    for member in &mut observed.members {
        member.desired_replicas = 1;
    }
    observed.tasks = vec![recovery_task("7", "m1")];

    for seconds in [61, 2] {
        let decision = decide(&spec, &observed, ago(seconds));
        assert!(is_wait(&decision), "{decision:?}");
        observed.previous_status = decision.status;
    }
    assert_eq!(next_task_step(&spec, &observed), TaskStep::Begin);
}

#[test]
fn restore_does_not_skip_its_safety_backup_while_members_wake_up() {
    let (mut spec, mut observed) = hibernated_cluster();
    let cluster_id = observed.persisted.as_ref().unwrap().cluster_id.unwrap();
    let task = mark_running(task(TaskSpec {
        restore_in_place: Some(RestoreInPlaceTask {
            accept_data_loss: format!("{cluster_id:x}"),
            safety_backup: true,
            ..RestoreInPlaceTask::default()
        }),
        ..TaskSpec::default()
    }));
    observed.restore = Some(RestoreObservation {
        task: task.name.clone(),
        source: Ok(RestoreSource::default()),
        test_restore: JobState::Succeeded(JobReport::Done),
        claim_rejection: None,
        safety_backup: None,
    });
    observed.tasks = vec![task];
    let restores = |decision: &Decision| {
        matches!(
            decision.action,
            Action::UpdateState(StateUpdate::RestoreStarted(_))
        )
    };
    assert!(restores(&decide(&spec, &observed, now())));

    // Members that a failed quorum recovery has stopped are not waking up.
    spec.hibernated = false;
    let mut recovering = observed.clone();
    recovering.persisted.as_mut().unwrap().survivor = Some("m1".into());
    assert!(restores(&decide(&spec, &recovering, now())));

    for member in &mut observed.members {
        member.desired_replicas = 1;
    }
    for seconds in [61, 60, 2] {
        let decision = decide(&spec, &observed, ago(seconds));
        assert!(!restores(&decision), "{decision:?}");
        observed.previous_status = decision.status;
    }
    assert!(restores(&decide(&spec, &observed, now())));
}

#[test]
fn unneeded_quorum_recovery_is_rejected_while_an_older_task_waits() {
    let (spec, mut observed) = healthy_cluster(3);
    fail_member(&mut observed, 3);
    let recover = recovery_task("7", "m1");
    let compact = task(TaskSpec {
        compact: Some(CompactTask { revision: 5 }),
        ..TaskSpec::default()
    });
    observed.tasks = vec![
        compact,
        TaskObservation {
            name: "recover".into(),
            ..recover
        },
    ];
    let action = next_action(&spec, &observed);
    let Action::Task {
        name,
        step: TaskStep::Finish { phase, .. },
    } = action
    else {
        panic!("{action:?}")
    };
    assert_eq!((name.as_str(), phase), ("recover", JobPhase::Rejected));
}

#[test]
fn quorum_recovery_rejects_a_learner_even_if_no_voter_responds() {
    let (spec, mut observed) = healthy_cluster(3);
    lose_quorum(&mut observed);
    response_mut(&mut observed.members[0]).is_learner = true;
    observed.tasks = vec![recovery_task("7", "m1")];
    let step = next_task_step(&spec, &observed);
    assert!(
        matches!(
            step,
            TaskStep::Finish {
                phase: JobPhase::Rejected,
                ..
            }
        ),
        "{step:?}"
    );
}

#[test]
fn quorum_recovery_requires_the_cluster_id_as_confirmation() {
    let (spec, mut observed) = healthy_cluster(3);
    lose_quorum(&mut observed);
    // m4 has lost its volume, and m5's log is behind the others.
    observed.members.push(MemberObservation {
        claim: None,
        probe: Probe::Skipped,
        ..member(4)
    });
    observed.members.push(member(5));
    for member in &mut observed.members {
        if let Probe::Responded(response) = &mut member.probe {
            response.raft_index = 10 - response.member_id;
        }
    }

    for (cluster_id, survivor) in [("8", "m1"), ("7", "m9"), ("7", "m4"), ("7", "m5")] {
        observed.tasks = vec![recovery_task(cluster_id, survivor)];
        let step = next_task_step(&spec, &observed);
        assert!(
            matches!(
                step,
                TaskStep::Finish {
                    phase: JobPhase::Rejected,
                    ..
                }
            ),
            "{step:?}"
        );
    }

    observed.tasks = vec![recovery_task("7", "m1")];
    assert_eq!(next_task_step(&spec, &observed), TaskStep::Begin);
    observed.tasks[0].status.phase = JobPhase::Running;
    assert_eq!(
        next_change(&spec, &observed),
        StateUpdate::SetSurvivor(Some("m1".into()))
    );

    // All other members are stopped before the survivor forces a new cluster.
    observed.persisted.as_mut().unwrap().survivor = Some("m1".into());
    assert_eq!(
        next_action(&spec, &observed),
        Action::Scale {
            name: "m2".into(),
            replicas: 0
        }
    );
    for id in 2..=observed.members.len() {
        observed.members[id - 1].desired_replicas = 0;
        observed.members[id - 1].pod = None;
        observed.members[id - 1].probe = Probe::Skipped;
    }

    // Without a quorum, the survivor's Pod is not ready either.
    fail_member(&mut observed, 1);
    assert_eq!(
        next_action(&spec, &observed),
        Action::ForceNewCluster { name: "m1".into() }
    );

    // The survivor's disk fails too. The others still have their volumes, so the user can pick
    // another survivor.
    let other = recovery_task("7", "m2");
    observed.tasks.push(TaskObservation {
        name: "other".into(),
        ..other
    });
    let decision = decide(&spec, &observed, now());
    let Action::Task { name, step } = &decision.action else {
        panic!("{:?}", decision.action);
    };
    let is_failed = matches!(
        step,
        TaskStep::Finish {
            phase: JobPhase::Failed,
            ..
        }
    );
    assert!(is_failed && name != "other", "{:?}", decision.action);

    observed.tasks.remove(0);
    observed.tasks[0].status.phase = JobPhase::Running;
    assert_eq!(
        next_change(&spec, &observed),
        StateUpdate::SetSurvivor(Some("m2".into()))
    );
}

/// Clients cannot write until the alarm is cleared, and the member may be down for hours.
#[test]
fn nospace_alarm_is_resolved_while_a_member_is_down() {
    let (spec, mut observed) = healthy_cluster(3);
    let alarm = Alarm {
        member_id: 2,
        kind: AlarmKind::Nospace,
    };
    observed.alarms = vec![alarm];
    fail_member(&mut observed, 3);
    let compaction = Action::CompactForSpace { revision: 100 };
    assert_eq!(next_action(&spec, &observed), compaction);
    set_recently_compacted(&mut observed);
    assert_eq!(next_action(&spec, &observed), Action::Disarm(alarm));
    response_mut(&mut observed.members[1]).quota_used_bytes = 9 << 30;
    assert_waits(&spec, &observed);
}

/// A store that is still full after a compaction and a defragmentation.
fn full_store_with_auto_grow(max_size: &str, step_percent: u32) -> (ClusterSpec, Observation) {
    let (mut spec, mut observed) = healthy_cluster(3);
    spec.storage.auto_grow = Some(AutoGrow {
        max_size: max_size.into(),
        step_percent,
    });
    observed.alarms = vec![Alarm {
        member_id: 2,
        kind: AlarmKind::Nospace,
    }];
    set_recently_compacted(&mut observed);
    for member in &mut observed.members {
        member.defragmented_at = Some(now());
        let response = response_mut(member);
        response.quota_used_bytes = 9 << 30;
    }
    (spec, observed)
}

#[test]
fn full_store_grows_its_volumes_in_steps_up_to_max_size() {
    let (mut spec, mut observed) = full_store_with_auto_grow("12Gi", 15);
    for response in observed.members.iter_mut().map(response_mut) {
        response.db_quota_bytes = 9 << 30;
    }
    let grow_m1 = |bytes: u64| Action::ExpandVolume {
        name: "m1".into(),
        bytes,
    };
    // 10 Gi plus 15%, in whole mebibytes.
    assert_eq!(next_action(&spec, &observed), grow_m1(11776 << 20));
    // An explicit quota does not grow with the volumes, so expanding them would not help.
    spec.config.quota = Some("9Gi".into());
    assert_waits(&spec, &observed);
    spec.config.quota = None;

    // The next expansion waits until the previous one has raised every member's PVC size and
    // storage quota.
    observed.desired_storage_bytes = 11776 << 20;
    observed.quota_bytes = (11776 << 20) / 10 * 9;
    observed.desired_template_hash = "larger quota".into();
    let set_claim_size = |observed: &mut Observation, i: usize, requested: u64, capacity: u64| {
        let claim = observed.members[i].claim.as_mut().unwrap();
        claim.requested_bytes = requested << 20;
        claim.capacity_bytes = capacity << 20;
    };
    set_claim_size(&mut observed, 0, 11776, 11776);
    let expand_volume = |name: &str| Action::ExpandVolume {
        name: name.into(),
        bytes: 11776 << 20,
    };
    assert_eq!(next_action(&spec, &observed), expand_volume("m2"));
    set_claim_size(&mut observed, 1, 11776, 11776);
    assert_eq!(next_action(&spec, &observed), expand_volume("m3"));
    set_claim_size(&mut observed, 2, 11776, 10240);
    // A full store does not wait for the maintenance window.
    spec.maintenance.window = Some(one_hour_window("0 2 * * *"));
    let restart = Action::Roll { name: "m2".into() };
    assert_eq!(next_action(&spec, &observed), restart);
    for member in &mut observed.members {
        set_template_hash(member, "larger quota");
        let response = response_mut(member);
        response.db_quota_bytes = i64::try_from(observed.quota_bytes).unwrap();
        response.quota_used_bytes = 11 << 30;
    }
    let waiting = decide(&spec, &observed, now());
    assert!(
        is_wait(&waiting),
        "the volume of m3 has not grown yet: {:?}",
        waiting.action
    );
    set_claim_size(&mut observed, 2, 11776, 11776);
    assert_eq!(next_action(&spec, &observed), grow_m1(12 << 30));

    // The volumes have reached their maximum size.
    observed.desired_storage_bytes = 12 << 30;
    for index in 0..3 {
        set_claim_size(&mut observed, index, 12 << 10, 12 << 10);
    }
    let decision = assert_waits(&spec, &observed);
    assert_condition(&decision, "StorageHealthy", "False", "NoSpace");
    for response in observed.members.iter_mut().map(response_mut) {
        response.quota_used_bytes = 9 << 30;
    }
    assert!(matches!(next_action(&spec, &observed), Action::Disarm(_)));
}

/// The storage class rejects the expansion. Changing the class, deleting keys or running a task may
/// still help.
#[test]
fn rejected_volume_expansion_does_not_block_tasks_or_compaction() {
    let (spec, mut observed) = full_store_with_auto_grow("20Gi", 25);

    let expansion = next_action(&spec, &observed);
    assert!(
        matches!(expansion, Action::ExpandVolume { .. }),
        "{expansion:?}"
    );

    observed.backed_off = vec![expansion];
    let decision = decide(&spec, &observed, now());
    assert!(
        is_wait(&decision) && decision.in_backoff,
        "{:?}",
        decision.action
    );

    observed.tasks = vec![task(TaskSpec {
        defrag: Some(DefragTask {}),
        ..TaskSpec::default()
    })];
    let action = next_action(&spec, &observed);
    assert!(matches!(action, Action::Task { .. }), "{action:?}");

    // Clients have deleted keys since the last compaction.
    observed.persisted.as_mut().unwrap().compacted_revision = 99;
    let compaction = Action::CompactForSpace { revision: 100 };
    assert_eq!(next_action(&spec, &observed), compaction);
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

/// A three-member cluster in which m1 has restarted with a new template and has been down for
/// `seconds`.
fn with_failing_canary(waiting_reason: &str, seconds: u64) -> (ClusterSpec, Observation) {
    let (spec, mut observed) = healthy_cluster(3);
    observed.generation = 4;
    observed.serialized_template = "new".into();
    for member in &mut observed.members[1..] {
        set_template_hash(member, "old");
    }
    fail_member(&mut observed, 1);
    let pod = observed.members[0].pod.as_mut().unwrap();
    pod.node = Some("node-1".into());
    pod.waiting_reason = Some(waiting(waiting_reason));
    set_unhealthy_for(&mut observed, "m1", seconds);
    observed.previous_status.operation = Some(OperationStatus {
        operation: "RollingUpdate".into(),
        member: Some("m1".into()),
        ..OperationStatus::default()
    });
    (spec, observed)
}

fn bad_template_of(decision: &Decision) -> Option<&BadTemplate> {
    match &decision.action {
        Action::UpdateState(StateUpdate::BadTemplate(bad)) => Some(bad),
        _ => None,
    }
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

/// A template can break the traffic between peers, and leave that from the operator intact.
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

fn make_slow(observed: &mut Observation, id: usize) {
    response_mut(&mut observed.members[id - 1]).response_time = Duration::from_millis(1001);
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
fn lost_passwords_are_reset_even_if_member_list_succeeds() {
    let (spec, mut observed) = healthy_cluster(3);
    observed.login = LoginState::Rejected;
    assert!(matches!(
        next_action(&spec, &observed),
        Action::ResetRootPassword { .. }
    ));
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
fn move_leader_task_without_a_target_transfers_once() {
    let (spec, mut observed) = healthy_cluster(3);
    let move_leader = Some(MoveLeaderTask::default());
    observed.tasks = vec![task(TaskSpec {
        move_leader,
        ..TaskSpec::default()
    })];
    observed.tasks[0].status.phase = JobPhase::Running;
    observed.tasks[0].status.completed_members = vec!["m1".into()];
    assert!(matches!(
        next_task_step(&spec, &observed),
        TaskStep::MoveLeader { from: 1, .. }
    ));
    observed.tasks[0].status.completed_members = vec!["m2".into()];
    let TaskStep::Finish { phase, .. } = next_task_step(&spec, &observed) else {
        panic!("the task transferred leadership twice");
    };
    assert_eq!(phase, JobPhase::Succeeded);
}

#[test]
fn leadership_moves_to_a_slow_member_only_if_there_is_no_other() {
    let symptoms: [fn(&mut ProbeResponse); 2] = [
        |response| response.is_slow = true,
        |response| response.response_time = Duration::from_millis(1500),
    ];
    for make_slow in symptoms {
        for (slow, expected) in [(&[2][..], 3), (&[3], 2), (&[2, 3], 3)] {
            let (spec, mut observed) = healthy_cluster(3);
            for id in slow {
                make_slow(response_mut(&mut observed.members[id - 1]));
            }
            observed.tasks = vec![mark_running(task(TaskSpec {
                move_leader: Some(MoveLeaderTask::default()),
                ..TaskSpec::default()
            }))];

            let TaskStep::MoveLeader { to, .. } = next_task_step(&spec, &observed) else {
                panic!("the leadership was not moved");
            };
            assert_eq!(to, expected, "slow: {slow:?}");
        }
    }
}

#[test]
fn clock_moving_back_does_not_trigger_a_replacement() {
    let (spec, mut observed) = with_member_down_for(0);
    observed.previous_status.members[0].since = Some(Time(now() + Duration::from_secs(100_000)));
    assert_waits(&spec, &observed);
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
fn volume_expansion_precedes_restarts() {
    let (spec, mut observed) = healthy_cluster(3);
    observed.desired_storage_bytes = 20 << 30;
    observed.desired_template_hash = "other".into();
    assert_eq!(
        next_action(&spec, &observed),
        Action::ExpandVolume {
            name: "m1".into(),
            bytes: 20 << 30
        }
    );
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

/// Alarms and users belong to the source cluster, where a cutover raises an alarm that must not be
/// disarmed.
#[test]
fn alarms_and_auth_are_left_alone_while_mirroring() {
    let (mut spec, mut observed) = healthy_cluster(3);
    spec.auth.enabled = true;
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
        enabled: true,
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
    spec.auth.enabled = false;
    assert_eq!(next_action(&spec, &observed), Action::DisableAuth);
    observed.is_auth_enabled = Some(false);
    assert_waits(&spec, &observed);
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

#[test]
fn tasks_run_step_by_step() {
    let (spec, mut observed) = healthy_cluster(3);
    observed.tasks = vec![task(TaskSpec {
        compact: Some(CompactTask { revision: 5 }),
        ..TaskSpec::default()
    })];
    assert_eq!(next_task_step(&spec, &observed), TaskStep::Begin);
    observed.tasks[0].status.phase = JobPhase::Running;
    assert_eq!(next_task_step(&spec, &observed), TaskStep::Compact(5));
    let move_leader = Some(MoveLeaderTask { to: "m3".into() });
    observed.tasks = vec![mark_running(task(TaskSpec {
        move_leader,
        ..TaskSpec::default()
    }))];
    assert_eq!(
        next_task_step(&spec, &observed),
        TaskStep::MoveLeader { from: 1, to: 3 }
    );
    // Tasks wait while a member is down.
    fail_member(&mut observed, 2);
    assert_waits(&spec, &observed);
}

#[test]
fn cutover_is_idempotent_and_prevents_reverting_the_service() {
    let (mut spec, mut observed) = healthy_cluster(3);
    let running_task = |spec| vec![mark_running(task(spec))];
    let cutover = running_task(TaskSpec {
        cutover: Some(CutoverTask::default()),
        ..TaskSpec::default()
    });
    let revert = running_task(TaskSpec {
        revert_service: Some(ServiceTask {
            service: "etcd".into(),
        }),
        ..TaskSpec::default()
    });
    let final_phase = |spec: &ClusterSpec, observed: &Observation| match next_action(spec, observed)
    {
        Action::Task {
            step: TaskStep::Finish { phase, .. },
            ..
        } => Some(phase),
        Action::Task { .. } => None,
        other => panic!("{other:?}"),
    };

    observed.tasks = cutover.clone();
    assert_eq!(
        final_phase(&spec, &observed),
        Some(JobPhase::Failed),
        "not a mirror"
    );

    spec.bootstrap = BootstrapSpec {
        empty: None,
        restore: None,
        mirror: Some(MirrorBootstrap::default()),
    };
    assert!(
        is_wait(&decide(&spec, &observed, now())),
        "the mirror status is unknown"
    );
    observed.mirror = Some(MirrorStatus::default());
    assert_eq!(final_phase(&spec, &observed), None);

    observed.tasks = running_task(TaskSpec {
        redirect_service: Some(ServiceTask::default()),
        ..TaskSpec::default()
    });
    assert_eq!(
        final_phase(&spec, &observed),
        Some(JobPhase::Failed),
        "the source is unreachable"
    );
    observed.mirror = Some(MirrorStatus {
        lag_revisions: Some(3),
        ..MirrorStatus::default()
    });
    assert_eq!(final_phase(&spec, &observed), None);

    observed.tasks = revert.clone();
    assert_eq!(final_phase(&spec, &observed), None);
    observed.mirror = Some(MirrorStatus {
        phase: MirrorPhase::RollingBack,
        ..MirrorStatus::default()
    });
    assert!(
        is_wait(&decide(&spec, &observed, now())),
        "the rollback may still be aborted"
    );

    // An operator may have completed the cutover just before it crashed.
    observed.mirror = Some(MirrorStatus {
        phase: MirrorPhase::Authoritative,
        ..MirrorStatus::default()
    });
    observed.tasks = cutover;
    assert_eq!(final_phase(&spec, &observed), Some(JobPhase::Succeeded));
    observed.tasks = revert;
    assert_eq!(final_phase(&spec, &observed), Some(JobPhase::Failed));
}

/// Users need this task when automatic replacement is disabled or rate-limited.
#[test]
fn task_replaces_an_unhealthy_member() {
    let (mut spec, mut observed) = with_member_down_for(30);
    spec.recovery.member_replacement.enabled = false;
    observed.tasks = vec![replacement_task("m3")];
    assert!(
        is_wait(&decide(&spec, &observed, now())),
        "the member may just be restarting"
    );
    observed.previous_status.members.clear();
    set_unhealthy_for(&mut observed, "m3", 90);
    assert_eq!(next_task_step(&spec, &observed), TaskStep::Begin);
    observed.tasks[0].status.phase = JobPhase::Running;
    let remove = Action::RemoveMember {
        id: 3,
        name: "m3".into(),
    };
    assert_eq!(next_action(&spec, &observed), remove);
    // The task waits if the removal would lose the quorum.
    fail_member(&mut observed, 2);
    assert_waits(&spec, &observed);

    observed.tasks = vec![replacement_task("m4")];
    let TaskStep::Finish { phase, result } = next_task_step(&spec, &observed) else {
        panic!("expected the task to fail");
    };
    assert_eq!(phase, JobPhase::Failed);
    assert_eq!(result, "there is no member m4; members are m1, m2, m3");
}

#[test]
fn task_reports_why_it_is_waiting() {
    let (spec, mut observed) = healthy_cluster(3);
    let defragment = TaskSpec {
        defrag: Some(DefragTask {}),
        ..TaskSpec::default()
    };
    let why = |observed: &Observation| {
        task_wait_reason(&defragment, &decide(&spec, observed, now()).status)
    };
    assert_eq!(why(&observed), None);
    fail_member(&mut observed, 3);
    let why = why(&observed).unwrap();
    assert!(why.contains("m3: no response"), "{why}");
}

#[test]
fn defrag_runs_on_one_member_at_a_time_and_is_rate_limited() {
    let (spec, mut observed) = healthy_cluster(3);
    for response in observed.members.iter_mut().map(response_mut) {
        response.db_size_bytes = 1 << 30;
        response.db_in_use_bytes = 100 << 20;
    }
    assert_eq!(
        next_action(&spec, &observed),
        Action::Defragment { name: "m2".into() }
    );
    for member in &mut observed.members {
        member.defragmented_at = Some(ago(60));
    }
    assert!(
        is_wait(&decide(&spec, &observed, now())),
        "no second defrag within an hour"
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

/// A cluster with a newly added learner, m4, that does not respond.
fn with_new_member(
    has_started: bool,
    node_unresponsive_since: Option<Timestamp>,
) -> (ClusterSpec, Observation) {
    let (mut spec, mut observed) = healthy_cluster(3);
    spec.replicas = 5;
    let mut learner = member(4);
    learner.probe = Probe::Failed("no response".into());
    learner.pod.as_mut().unwrap().is_ready = false;
    learner.pod.as_mut().unwrap().node_unresponsive_since = node_unresponsive_since;
    let mut entry = list_entry(4);
    entry.is_learner = true;
    if !has_started {
        learner.phase = MemberPhase::Joining;
        learner.recorded_id = None;
        learner.initial_cluster_for_new_member = (1..=4)
            .map(|id| (format!("m{id}"), list_entry(id).peer_urls[0].clone()))
            .collect();
        entry.name = String::new();
        observed.persisted.as_mut().unwrap().pending_member = Some("m4".into());
    }
    observed.members.push(learner);
    observed.member_list.as_mut().unwrap().push(entry);
    (spec, observed)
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

/// m4 is a responsive learner that has `entries` of the leader's 1,000 log entries.
fn with_learner_at(entries: u64) -> (ClusterSpec, Observation) {
    let (spec, mut observed) = with_new_member(true, None);
    observed.members[3] = member(4);
    for response in observed.members.iter_mut().map(response_mut) {
        response.is_learner = response.member_id == 4;
        response.raft_index = if response.is_learner { entries } else { 1000 };
        response.raft_applied_index = response.raft_index;
    }
    (spec, observed)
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

#[test]
fn learner_that_misses_a_probe_keeps_its_template() {
    let (spec, mut observed) = with_learner_at(899);
    fail_member(&mut observed, 4);
    observed.desired_template_hash = "untested".into();
    assert_waits(&spec, &observed);
}

#[test]
fn corrected_template_reaches_a_survivor_that_cannot_start() {
    let (spec, mut observed) = healthy_cluster(1);
    observed.member_list = None;
    observed.persisted.as_mut().unwrap().survivor = Some("m1".into());
    fail_member(&mut observed, 1);
    observed.members[0].phase = MemberPhase::Recovering;
    let generation = observed.generation;
    set_template_hash(
        &mut observed.members[0],
        &force_new_cluster_hash(generation),
    );
    assert_waits(&spec, &observed);

    // The retry of a bad template must not reach it, because nothing would roll that back.
    observed.desired_template_hash = "other".into();
    assert_waits(&spec, &observed);

    observed.generation += 1;
    let retry = Action::ForceNewCluster { name: "m1".into() };
    assert_eq!(next_action(&spec, &observed), retry);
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
fn rollback_does_not_undo_a_scale_out() {
    // Of five members, one may just be missing because it is being replaced.
    for (members, desired, expected) in [(5, 5, 5), (4, 5, 5), (3, 5, 3), (5, 1, 3)] {
        let (mut spec, mut observed) = healthy_cluster(members);
        let good = ClusterSpec {
            replicas: 3,
            ..spec.clone()
        };
        observed.persisted.as_mut().unwrap().good_spec = serde_json::to_string(&good).ok();
        spec.replicas = desired;
        spec.maintenance.window = Some(one_hour_window("not a schedule"));

        let context = SpecContext {
            persisted: observed.persisted.clone(),
            ..SpecContext::default()
        };
        let effective = EffectiveSpec::new(&spec, &context);
        let (_, rolled_back) = effective.roll_back(&observed, &context, now()).unwrap();
        assert_eq!(rolled_back.spec.replicas, expected, "{members}, {desired}");
    }
}

/// The generation restarts at 1 when an object is deleted and recreated.
#[test]
fn bad_template_is_identified_by_generation_and_hash() {
    let to_json = |spec: &ClusterSpec| serde_json::to_string(spec).unwrap();
    let good = ClusterSpec::default();
    let desired = ClusterSpec {
        replicas: 5,
        hibernated: true,
        ..ClusterSpec::default()
    };
    let spec_context = SpecContext {
        persisted: Some(PersistedState {
            good_spec: Some(to_json(&good)),
            good_template: Some("old".into()),
            bad_template: Some(BadTemplate {
                generation: 2,
                template_hash: BadTemplate::hash(&Observation {
                    serialized_template: "bad".into(),
                    ..Observation::default()
                }),
                message: "m1 did not serve".into(),
                first_failure: ago(60),
                last_failure: ago(60),
            }),
            ..PersistedState::default()
        }),
        ..SpecContext::default()
    };

    let effective = EffectiveSpec::new(&desired, &spec_context);
    let roll_back_at = |at: Timestamp, generation: i64, hash: &str, spec: &ClusterSpec| {
        let observed = Observation {
            generation,
            serialized_template: hash.into(),
            serialized_spec: to_json(spec),
            ..Observation::default()
        };
        effective.roll_back(&observed, &spec_context, at)
    };
    let roll_back = |generation: i64, hash: &str, spec: &ClusterSpec| {
        roll_back_at(now(), generation, hash, spec)
    };

    let ((reason, message), rolled_back) = roll_back(2, "bad", &desired).unwrap();
    assert_eq!(
        (reason.as_str(), message.as_str()),
        ("RolledBack", "m1 did not serve")
    );
    assert_eq!(rolled_back.good_template.as_deref(), Some("old"));
    assert_eq!(rolled_back.spec.replicas, good.replicas);
    assert!(
        rolled_back.spec.hibernated,
        "hibernation is not rolled back"
    );

    assert_eq!(roll_back(2, "fixed", &desired), None);
    assert_eq!(
        roll_back(3, "bad", &desired),
        None,
        "a new generation is retried"
    );

    let ((reason, _), _) = roll_back(2, "bad", &good).unwrap();
    assert_eq!(reason, "OperatorRolledBack", "the spec is unchanged");

    let later = now() + Duration::from_secs(3600);
    let is_retried = |spec: &ClusterSpec| roll_back_at(later, 2, "bad", spec).is_none();
    assert!(
        is_retried(&good),
        "a template from an operator upgrade is retried"
    );
    assert!(
        !is_retried(&desired),
        "a bad spec must be fixed by the user"
    );
}

/// One spec update both breaks the Pod template and changes the auth, PVC retention and recovery
/// settings.
#[test]
fn rollback_keeps_auth_and_volume_retention_settings() {
    let good = serde_json::to_string(&ClusterSpec::default()).unwrap();
    let spec_context = SpecContext {
        persisted: Some(PersistedState {
            good_spec: Some(good),
            ..PersistedState::default()
        }),
        ..SpecContext::default()
    };
    let mut desired = ClusterSpec::default();
    desired.auth.enabled = true;
    desired.storage.retain.when_replaced = RetainPolicy::Retain;
    desired.recovery.member_replacement.enabled = false;

    let rolled_back = |is_auth_enabled: Option<bool>| {
        let observed = Observation {
            name_conflicts: vec!["Service/c".into()],
            is_auth_enabled,
            ..Observation::default()
        };
        let effective = EffectiveSpec::new(&desired, &spec_context);
        effective
            .roll_back(&observed, &spec_context, now())
            .unwrap()
            .1
            .spec
    };

    let spec = rolled_back(Some(true));
    assert!(spec.auth.enabled);
    assert_eq!(spec.storage.retain, desired.storage.retain);
    assert_eq!(spec.recovery, desired.recovery);
    assert!(
        rolled_back(None).auth.enabled,
        "auth may already be enabled"
    );
    assert!(
        !rolled_back(Some(false)).auth.enabled,
        "enabling auth waits for a good spec"
    );
}

#[test]
fn effective_spec_reflects_existing_volumes_and_versions() {
    let claim = |requested_gib: u64, capacity_gib: u64| ClaimObservation {
        requested_bytes: requested_gib << 30,
        capacity_bytes: capacity_gib << 30,
        ..ClaimObservation::default()
    };
    let spec_context = SpecContext {
        persisted: Some(PersistedState {
            cluster_id: Some(7),
            ..PersistedState::default()
        }),
        claims: vec![claim(20, 10), claim(15, 15), claim(20, 0)],
        image_tags: vec!["0.10.0".into(), "0.9.1".into(), "latest".into()],
    };
    let mut desired = ClusterSpec::default();
    let effective = EffectiveSpec::new(&desired, &spec_context);
    assert_eq!(effective.smallest_volume_bytes, Some(10 << 30));
    let size = effective.spec.storage.size.units();
    assert_eq!(size, Some(15 << 30), "the size is the smallest PVC request");
    assert_eq!(effective.spec.version.as_deref(), Some("0.9.1"));
    desired.storage.auto_grow = Some(AutoGrow::default());
    let effective = EffectiveSpec::new(&desired, &spec_context);
    assert_eq!(effective.spec.storage.size.units(), Some(20 << 30));
}

/// The previous quota applies until the volumes have grown. Falling back to a lower one could block
/// writes.
#[test]
fn quota_increase_waits_for_volume_expansion() {
    let quota = |previous_quota: Option<&str>, desired: Option<&str>, volume_gib: u64| {
        let spec = |quota: Option<&str>| {
            let mut spec = ClusterSpec::default();
            spec.storage.size = "50Gi".into();
            spec.config.quota = quota.map(Into::into);
            spec
        };
        let spec_context = SpecContext {
            persisted: Some(PersistedState {
                good_spec: Some(serde_json::to_string(&spec(previous_quota)).unwrap()),
                ..PersistedState::default()
            }),
            claims: vec![ClaimObservation {
                capacity_bytes: volume_gib << 30,
                ..ClaimObservation::default()
            }],
            ..SpecContext::default()
        };
        let quota = EffectiveSpec::new(&spec(desired), &spec_context)
            .spec
            .config
            .quota;
        quota.map(|quota| quota.0)
    };

    for (previous_quota, desired, volume_gib, expected) in [
        (Some("8Gi"), Some("40Gi"), 10, Some("8Gi")),
        (Some("8Gi"), Some("40Gi"), 50, Some("40Gi")),
        (Some("8Gi"), None, 10, Some("8Gi")),
        (Some("8Gi"), None, 50, None),
        (Some("8Gi"), Some("2Gi"), 10, Some("2Gi")),
        // The smallest volume is too small even for the previous quota.
        (Some("8Gi"), Some("40Gi"), 5, None),
        (None, Some("40Gi"), 10, None),
    ] {
        let actual = quota(previous_quota, desired, volume_gib);
        assert_eq!(
            actual.as_deref(),
            expected,
            "{desired:?} on {volume_gib} Gi"
        );
    }
}

/// Only the volumes are left, and the peer URLs stored on them may be plaintext.
#[test]
fn members_accept_plaintext_and_tls_after_the_identity_config_map_is_lost() {
    let mode = |spec_context: &SpecContext| {
        let effective = EffectiveSpec::new(&ClusterSpec::default(), spec_context);
        effective.spec.tls.peer.mode
    };
    let new_cluster = SpecContext::default();
    assert_eq!(mode(&new_cluster), TlsMode::Required);
    let volumes_only = SpecContext {
        claims: vec![ClaimObservation::default()],
        ..SpecContext::default()
    };
    assert_eq!(mode(&volumes_only), TlsMode::Preferred);
}

/// A cluster that is scaling out to three members, whose last member is a learner.
fn with_learner(members: u64) -> (ClusterSpec, Observation) {
    let (mut spec, mut observed) = healthy_cluster(members);
    spec.replicas = 3;
    observed
        .member_list
        .as_mut()
        .unwrap()
        .last_mut()
        .unwrap()
        .is_learner = true;
    response_mut(observed.members.last_mut().unwrap()).is_learner = true;
    (spec, observed)
}

#[test]
fn learner_over_its_quota_does_not_block_writes() {
    let (spec, mut observed) = with_learner(3);
    let alarm = Alarm {
        member_id: 3,
        kind: AlarmKind::Nospace,
    };
    observed.alarms = vec![alarm];
    set_recently_compacted(&mut observed);
    response_mut(&mut observed.members[2]).quota_used_bytes = 20 << 30;
    assert_eq!(next_action(&spec, &observed), Action::Disarm(alarm));
    response_mut(&mut observed.members[0]).quota_used_bytes = 20 << 30;
    assert!(matches!(
        next_action(&spec, &observed),
        Action::Promote { id: 3, .. }
    ));
}

#[test]
fn unresponsive_learner_does_not_block_auto_grow() {
    let (mut spec, mut observed) = with_learner(3);
    fail_member(&mut observed, 3);
    spec.storage.auto_grow = Some(AutoGrow {
        max_size: "12Gi".into(),
        step_percent: 15,
    });
    observed.alarms = vec![Alarm {
        member_id: 1,
        kind: AlarmKind::Nospace,
    }];
    set_recently_compacted(&mut observed);
    response_mut(&mut observed.members[0]).quota_used_bytes = 9 << 30;
    assert!(matches!(
        next_action(&spec, &observed),
        Action::ExpandVolume { .. }
    ));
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
