//! Tests each decision rule: one observation, one expected action. `simulation/` tests behavior
//! over time.

#![allow(clippy::unwrap_used, reason = "in a test an unwrap is an assertion")]

use std::time::Duration;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use k8s_openapi::jiff::Timestamp;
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

mod access;
mod auth;
mod authority;
mod corruption;
mod effective_spec;
mod evidence;
mod health;
mod history;
mod issuer_trust;
mod lifecycle;
mod membership;
mod nodes;
mod readiness;
mod recovery;
mod replacement;
mod rollout;
mod space;
mod start;
mod storage;
mod store_check;
mod tasks;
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

fn make_slow(observed: &mut Observation, id: usize) {
    response_mut(&mut observed.members[id - 1]).response_time = Duration::from_millis(1001);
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
