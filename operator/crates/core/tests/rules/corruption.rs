//! Members whose storage is corrupt or being repaired.

use metastore_operator_core::{StorageState, storage_events};

use super::*;

const AWAITING_REPAIR: &str =
    "metastore: storage is corrupt: the repair begins when an intact member leads";
const CATCHING_UP: &str = "metastore: storage is being repaired: catching up with a leader";

/// Drives a cluster through a sequence of reconcile passes.
struct Reconciler {
    spec: ClusterSpec,
    observed: Observation,
    now: Timestamp,
    events: Vec<&'static str>,
}

impl Reconciler {
    fn new(replicas: u64) -> Self {
        let (spec, observed) = healthy_cluster(replicas);
        let mut reconciler = Self {
            spec,
            observed,
            now: now(),
            events: Vec::new(),
        };
        reconciler.reconcile_after(0);
        reconciler
    }

    fn reconcile_after(&mut self, seconds: u64) -> Decision {
        self.now = self.now.checked_add(Duration::from_secs(seconds)).unwrap();
        let decision = decide(&self.spec, &self.observed, self.now);
        let events = storage_events(&self.observed, &decision.status);
        self.events.extend(events.iter().map(|event| event.reason));
        self.observed.previous_status = decision.status.clone();
        decision
    }

    #[track_caller]
    fn assert_waits_after(&mut self, seconds: u64) -> Decision {
        let decision = self.reconcile_after(seconds);
        assert!(
            is_wait(&decision),
            "{:?}: {}",
            decision.action,
            decision.why
        );
        decision
    }

    #[track_caller]
    fn assert_replaces_after(&mut self, seconds: u64, name: &str) {
        let start_replacement = Action::UpdateState(StateUpdate::ReplacementStarted(name.into()));
        assert_eq!(self.reconcile_after(seconds).action, start_replacement);
    }

    /// Marks the member's storage as corrupt. The member still responds, but its Pod is not ready.
    fn corrupt(&mut self, id: usize, message: &str) {
        let member = &mut self.observed.members[id - 1];
        member.storage = StorageState::Corrupt(message.into());
        member.pod.as_mut().unwrap().is_ready = false;
    }

    /// Like [`Self::corrupt`], but the member has given up on repairs.
    fn fail_disk(&mut self, id: usize) {
        self.corrupt(id, "");
        self.observed.members[id - 1].storage = StorageState::DiskFailing("any wording".into());
    }

    /// Simulates a member whose client port is closed and whose storage state is relayed by its
    /// peers.
    fn set_relayed_state(&mut self, id: usize, storage: StorageState) {
        fail_member(&mut self.observed, id);
        self.observed.members[id - 1].storage = storage;
    }

    fn start_repair(&mut self, id: usize) {
        self.set_relayed_state(id, StorageState::Repairing(CATCHING_UP.into()));
    }
}

#[test]
fn repairing_member_is_reported_but_not_replaced_or_restarted() {
    let mut reconciler = Reconciler::new(3);
    reconciler.corrupt(3, AWAITING_REPAIR);
    // The readiness probe has not failed yet.
    reconciler.observed.members[2]
        .pod
        .as_mut()
        .unwrap()
        .is_ready = true;
    reconciler.observed.desired_template_hash = "new".into();

    let decision = reconciler.assert_waits_after(1);
    assert_eq!(decision.status.members[2].state, MemberState::Corrupt);
    assert_condition(&decision, "AllMembersReady", "False", "StorageCorrupt");

    // The member restarts itself.
    reconciler.set_relayed_state(3, StorageState::Unknown);
    reconciler.assert_waits_after(600);

    reconciler.start_repair(3);
    let decision = reconciler.assert_waits_after(600);
    assert_eq!(decision.status.members[2].state, MemberState::Repairing);
    assert_eq!(
        decision.status.members[2].message.as_deref(),
        Some(CATCHING_UP)
    );
    assert_condition(&decision, "StorageHealthy", "False", "StorageRepairing");

    // The repair has finished, but the Pod is not ready yet.
    reconciler.observed.desired_template_hash = TEMPLATE_HASH.into();
    reconciler.set_relayed_state(3, StorageState::Intact);
    reconciler.assert_waits_after(600);
    reconciler.assert_waits_after(5);
    reconciler.observed.members[2] = member(3);
    assert_eq!(
        reconciler.assert_waits_after(5).status.phase,
        Phase::Running
    );

    assert_eq!(
        reconciler.events,
        ["StorageCorrupt", "StorageRepairing", "StorageRepaired"]
    );
}

#[test]
fn stalled_repair_leads_to_replacement() {
    let mut reconciler = Reconciler::new(3);
    reconciler.start_repair(3);
    reconciler.assert_waits_after(0);
    reconciler.assert_waits_after(3599);
    reconciler.assert_replaces_after(1, "m3");
}

#[test]
fn repair_timeout_excludes_time_without_a_quorum() {
    let mut reconciler = Reconciler::new(3);
    reconciler.start_repair(3);
    let list = reconciler.observed.member_list.take();
    reconciler.assert_waits_after(0);
    reconciler.assert_waits_after(7200);
    reconciler.observed.member_list = list;
    reconciler.assert_waits_after(1);
    reconciler.assert_waits_after(3599);
    reconciler.assert_replaces_after(1, "m3");
}

#[test]
fn a_member_that_crashes_in_each_repair_is_replaced() {
    let mut reconciler = Reconciler::new(3);
    for _ in 0..2 {
        reconciler.start_repair(3);
        reconciler.observed.members[2]
            .pod
            .as_mut()
            .unwrap()
            .waiting_reason = None;
        reconciler.assert_waits_after(10);
        reconciler.set_relayed_state(3, StorageState::Unknown);
        let pod = reconciler.observed.members[2].pod.as_mut().unwrap();
        pod.waiting_reason = Some(waiting("CrashLoopBackOff"));
        reconciler.assert_waits_after(130);
    }
    reconciler.assert_replaces_after(30, "m3");
    assert!(!reconciler.events.contains(&"StorageRepaired"));
}

#[test]
fn members_with_failing_disks_do_not_block_each_others_replacement() {
    let mut reconciler = Reconciler::new(5);
    reconciler.fail_disk(4);
    reconciler.fail_disk(5);
    reconciler.assert_waits_after(0);
    reconciler.assert_replaces_after(300, "m4");
}

#[test]
fn failing_disk_is_remembered_while_the_member_does_not_respond() {
    let mut reconciler = Reconciler::new(3);
    reconciler.fail_disk(3);
    reconciler.assert_waits_after(0);
    reconciler.set_relayed_state(3, StorageState::Unknown);
    reconciler.assert_waits_after(299);
    reconciler.assert_replaces_after(1, "m3");
}

#[test]
fn no_member_is_removed_while_another_one_repairs_itself() {
    let mut reconciler = Reconciler::new(5);
    reconciler.start_repair(4);
    fail_member(&mut reconciler.observed, 5);
    reconciler.observed.members[4].claim = None;
    reconciler.assert_waits_after(0);
    reconciler.assert_waits_after(600);
    reconciler.observed.members[3] = member(4);
    reconciler.assert_replaces_after(1, "m5");
}

#[test]
fn intact_member_is_kept_while_another_is_corrupt() {
    let mut reconciler = Reconciler::new(4);
    reconciler.spec.replicas = 3;
    reconciler
        .observed
        .persisted
        .as_mut()
        .unwrap()
        .member_to_replace = Some("m2".into());
    reconciler.fail_disk(4);
    reconciler.assert_waits_after(0);
    reconciler.observed.members[3] = member(4);
    assert!(matches!(
        reconciler.reconcile_after(1).action,
        Action::RemoveMember { id: 2, .. }
    ));
}

#[test]
fn scale_in_removes_the_corrupt_member_first() {
    let mut reconciler = Reconciler::new(5);
    reconciler.spec.replicas = 3;
    reconciler.corrupt(4, AWAITING_REPAIR);
    assert!(matches!(
        reconciler.reconcile_after(0).action,
        Action::RemoveMember { id: 4, .. }
    ));
    reconciler.corrupt(5, AWAITING_REPAIR);
    reconciler.assert_waits_after(1);
}

#[test]
fn corrupt_learner_is_not_promoted_and_intact_learner_is_kept() {
    let mut reconciler = Reconciler::new(2);
    reconciler.spec.replicas = 3;
    reconciler.observed.member_list.as_mut().unwrap()[1].is_learner = true;
    assert!(matches!(
        reconciler.reconcile_after(0).action,
        Action::Promote { id: 2, .. }
    ));
    reconciler.corrupt(2, AWAITING_REPAIR);
    reconciler.assert_waits_after(1);
    reconciler.observed.members[1] = member(2);
    reconciler.spec.replicas = 1;
    reconciler.corrupt(1, AWAITING_REPAIR);
    reconciler.assert_waits_after(1);
}

#[test]
fn task_replaces_a_corrupt_member_immediately() {
    let mut reconciler = Reconciler::new(3);
    reconciler.start_repair(3);
    reconciler.observed.tasks = vec![mark_running(replacement_task("m3"))];
    assert!(matches!(
        reconciler.reconcile_after(0).action,
        Action::RemoveMember { id: 3, .. }
    ));
}

#[test]
fn corrupt_member_can_be_the_survivor_only_if_no_intact_member_responds() {
    let step_for = |reconciler: &mut Reconciler, survivor: &str| {
        reconciler.observed.tasks = vec![recovery_task("7", survivor)];
        task_step(reconciler.reconcile_after(1).action)
    };
    let mut reconciler = Reconciler::new(3);
    reconciler.observed.member_list = None;
    fail_member(&mut reconciler.observed, 3);
    reconciler.corrupt(1, AWAITING_REPAIR);
    response_mut(&mut reconciler.observed.members[0]).raft_index = 10;
    let step = step_for(&mut reconciler, "m1");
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
    reconciler.reconcile_after(60);
    assert_eq!(step_for(&mut reconciler, "m2"), TaskStep::Begin);
    fail_member(&mut reconciler.observed, 2);
    assert_eq!(step_for(&mut reconciler, "m1"), TaskStep::Begin);
}

#[test]
fn password_reset_waits_for_a_repair() {
    let mut reconciler = Reconciler::new(3);
    reconciler.spec.auth.enabled = Some(true);
    reconciler.observed.login = LoginState::Rejected;
    reconciler.start_repair(3);
    reconciler.assert_waits_after(0);
    reconciler.observed.members[2] = member(3);
    assert!(matches!(
        reconciler.reconcile_after(1).action,
        Action::ResetRootPassword { .. }
    ));
}
