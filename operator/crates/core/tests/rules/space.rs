//! Compaction before and after the quota is reached.

use metastore_operator_api::NospacePolicy;
use metastore_operator_core::{Backoff, HistoryReport};

use super::*;

const ALARM: Alarm = Alarm { member_id: 2, kind: AlarmKind::Nospace };

/// Sets each member's revision, and its in-use size to `percent` of the quota. The size on disk exceeds the quota.
fn set_usage(observed: &mut Observation, revision: i64, percent: i64) {
    for response in observed.members.iter_mut().map(response_mut) {
        response.revision = revision;
        response.db_in_use_bytes = (9 << 30) * percent / 100 + 1;
        response.db_size_bytes = response.db_in_use_bytes.max(10 << 30);
    }
}

/// Reconciles at `now() + seconds` and records the action in the cluster's `PersistedState`.
fn reconcile(spec: &ClusterSpec, observed: &mut Observation, seconds: u64) -> Action {
    let now = now() + Duration::from_secs(seconds);
    let action = decide(spec, observed, now).action;
    let change = match &action {
        Action::UpdateState(change) => change.clone(),
        Action::CompactForSpace { revision } => StateUpdate::Compacted(*revision),
        _ => return action,
    };
    apply_change(observed, &change, now);
    action
}

/// If the stored values are small, the reported in-use size can be twice the size that counts toward the quota.
#[test]
fn writes_resume_within_seconds_after_keys_are_deleted() {
    for percent in [100, 190] {
        let (spec, mut observed) = healthy_cluster(3);
        observed.alarms = vec![ALARM];
        set_usage(&mut observed, 100, percent);
        assert_eq!(reconcile(&spec, &mut observed, 0), Action::CompactForSpace { revision: 100 });
        let decision = decide(&spec, &observed, now() + Duration::from_secs(20));
        assert_eq!(decision.action, Action::Wait(Duration::from_secs(3)));
        assert_eq!(decision.status.phase, Phase::Degraded);
        assert!(decision.why.contains("delete keys"), "{}", decision.why);
        set_usage(&mut observed, 101, percent);
        assert_eq!(reconcile(&spec, &mut observed, 23), Action::CompactForSpace { revision: 101 });
        set_usage(&mut observed, 101, percent * 7 / 10);
        assert_eq!(reconcile(&spec, &mut observed, 24), Action::Disarm(ALARM));
    }
}

#[test]
fn larger_quota_disarms_the_alarm_once_members_apply_it() {
    let (mut spec, mut observed) = healthy_cluster(3);
    observed.alarms = vec![ALARM];
    set_usage(&mut observed, 100, 100);
    set_recently_compacted(&mut observed);
    observed.quota_bytes = 90 << 30;
    for (quota, is_disarmed) in [(9 << 30, false), (90 << 30, true)] {
        for response in observed.members.iter_mut().map(response_mut) {
            response.db_quota_bytes = quota;
        }
        assert_eq!(reconcile(&spec, &mut observed, 0) == Action::Disarm(ALARM), is_disarmed);
    }
    spec.recovery.alarms.nospace = NospacePolicy::Manual;
    assert_waits(&spec, &observed);
}

#[test]
fn early_compaction_keeps_the_most_recent_revisions() {
    let (mut spec, mut observed) = healthy_cluster(3);
    set_usage(&mut observed, 100, 79);
    assert!(matches!(reconcile(&spec, &mut observed, 0), Action::Wait(_)));
    set_usage(&mut observed, 200, 80);
    reconcile(&spec, &mut observed, 0);
    set_usage(&mut observed, 300, 85);
    assert!(matches!(reconcile(&spec, &mut observed, 29), Action::Wait(_)));
    let mut observed_copy = observed.clone();
    assert_eq!(reconcile(&spec, &mut observed, 30), Action::CompactForSpace { revision: 200 });
    // Most of the data is live, so the next compaction waits until half of the remaining quota is used.
    set_usage(&mut observed, 300, 82);
    reconcile(&spec, &mut observed, 31);
    set_usage(&mut observed, 400, 90);
    assert!(matches!(reconcile(&spec, &mut observed, 600), Action::Wait(_)));
    set_usage(&mut observed, 500, 91);
    reconcile(&spec, &mut observed, 601);
    assert_eq!(reconcile(&spec, &mut observed, 631), Action::CompactForSpace { revision: 500 });

    spec.config.compaction.retention = "0".into();
    reconcile(&spec, &mut observed_copy, 30);
    assert!(matches!(reconcile(&spec, &mut observed_copy, 600), Action::Wait(_)));
}

#[test]
fn failing_compactions_share_one_backoff_and_do_not_block_member_replacement() {
    let (spec, mut observed) = healthy_cluster(3);
    observed.alarms = vec![ALARM];
    fail_member(&mut observed, 3);
    observed.members[2].claim = None;
    let (mut backoff, name) = (Backoff::default(), ("n".to_owned(), "c".to_owned()));
    for revision in [98, 99] {
        backoff.record_failure(&name, &Action::CompactForSpace { revision }, false);
    }
    for _ in 0..4 {
        observed.backed_off = backoff.next_pass(&name);
        let replace = StateUpdate::ReplacementStarted("m3".into());
        assert_eq!(next_change(&spec, &observed), replace);
    }
    assert_eq!(backoff.next_pass(&name), []);
}

#[test]
fn unarchived_revisions_are_compacted_only_under_a_nospace_alarm() {
    let (mut spec, mut observed) = healthy_cluster(3);
    spec.history = serde_json::from_value(serde_json::json!({"store": {}})).unwrap();
    set_usage(&mut observed, 200, 85);
    assert!(matches!(reconcile(&spec, &mut observed, 0), Action::Wait(_)));
    observed.history.reports = vec![HistoryReport { revision: 150, ..HistoryReport::default() }];
    reconcile(&spec, &mut observed, 0);
    assert_eq!(reconcile(&spec, &mut observed, 30), Action::CompactForSpace { revision: 150 });
    observed.alarms = vec![ALARM];
    assert_eq!(reconcile(&spec, &mut observed, 31), Action::CompactForSpace { revision: 200 });
}

#[test]
fn disarm_threshold_is_relative_to_the_usage_before_a_slow_compaction() {
    let (spec, mut observed) = healthy_cluster(3);
    observed.alarms = vec![ALARM];
    set_usage(&mut observed, 100, 190);
    let in_flight = StateUpdate::PlanCompaction(Some(100));
    apply_change(&mut observed, &in_flight, now());
    set_usage(&mut observed, 100, 130);
    assert_eq!(reconcile(&spec, &mut observed, 5), Action::CompactForSpace { revision: 100 });
    assert_eq!(reconcile(&spec, &mut observed, 6), Action::Disarm(ALARM));
}

#[test]
fn learner_is_neither_counted_toward_the_quota_nor_defragmented() {
    let (spec, mut observed) = with_learner_at(899);
    let response = response_mut(&mut observed.members[3]);
    response.db_in_use_bytes = 20 << 30;
    response.db_size_bytes = 200 << 30;
    let decision = decide(&spec, &observed, now());
    assert_eq!(condition_of(&decision, "StorageHealthy").0, "True");
    assert!(is_wait(&decision), "{:?}", decision.action);
}

#[test]
fn defrag_task_reports_the_size_of_each_member() {
    let (spec, mut observed) = healthy_cluster(1);
    set_usage(&mut observed, 100, 1);
    let mut defrag = task(TaskSpec { defrag: Some(DefragTask {}), ..TaskSpec::default() });
    defrag.status.phase = JobPhase::Running;
    defrag.status.completed_members = vec!["m1".into()];
    observed.tasks = vec![defrag];
    assert_eq!(
        next_action(&spec, &observed).to_string(),
        "for the task t, record its result: defragmented m1 (10485760Ki)"
    );
}
