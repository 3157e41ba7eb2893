//! Compaction before and after the quota is reached.

use metastore_operator_api::NospacePolicy;
use metastore_operator_core::{Backoff, HistoryReport, needs_reconcile};

use super::*;

const ALARM: Alarm = Alarm {
    member_id: 2,
    kind: AlarmKind::Nospace,
};

/// Sets each member's revision, and its usage to `percent` of the quota. The other sizes are
/// larger, as with small values.
fn set_usage(observed: &mut Observation, revision: i64, percent: i64) {
    for response in observed.members.iter_mut().map(response_mut) {
        response.revision = revision;
        response.quota_used_bytes = (9 << 30) * percent / 100 + 1;
        response.db_in_use_bytes = 2 * response.quota_used_bytes;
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

#[test]
fn writes_resume_within_seconds_after_keys_are_deleted() {
    for percent in [100, 190] {
        let (spec, mut observed) = healthy_cluster(3);
        observed.alarms = vec![ALARM];
        set_usage(&mut observed, 100, percent);
        assert_eq!(
            reconcile(&spec, &mut observed, 0),
            Action::CompactForSpace { revision: 100 }
        );
        let decision = decide(&spec, &observed, now() + Duration::from_secs(20));
        assert_eq!(decision.action, Action::Wait(Duration::from_secs(3)));
        assert_eq!(decision.status.phase, Phase::Degraded);
        assert!(decision.why.contains("delete keys"), "{}", decision.why);
        set_usage(&mut observed, 101, percent);
        assert_eq!(
            reconcile(&spec, &mut observed, 23),
            Action::CompactForSpace { revision: 101 }
        );
        set_usage(&mut observed, 101, 94);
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
        assert_eq!(
            reconcile(&spec, &mut observed, 0) == Action::Disarm(ALARM),
            is_disarmed
        );
    }
    spec.recovery.alarms.nospace = NospacePolicy::Manual;
    assert_waits(&spec, &observed);
}

#[test]
fn early_compaction_keeps_the_most_recent_revisions() {
    let (mut spec, mut observed) = healthy_cluster(3);
    set_usage(&mut observed, 100, 79);
    assert!(matches!(
        reconcile(&spec, &mut observed, 0),
        Action::Wait(_)
    ));
    set_usage(&mut observed, 200, 80);
    reconcile(&spec, &mut observed, 0);
    set_usage(&mut observed, 300, 85);
    assert!(matches!(
        reconcile(&spec, &mut observed, 29),
        Action::Wait(_)
    ));
    let mut observed_copy = observed.clone();
    assert_eq!(
        reconcile(&spec, &mut observed, 30),
        Action::CompactForSpace { revision: 200 }
    );
    // Most of the data is live, so the next compaction waits until half of the remaining quota is
    // used.
    set_usage(&mut observed, 300, 82);
    reconcile(&spec, &mut observed, 31);
    set_usage(&mut observed, 400, 90);
    assert!(matches!(
        reconcile(&spec, &mut observed, 600),
        Action::Wait(_)
    ));
    set_usage(&mut observed, 500, 91);
    reconcile(&spec, &mut observed, 601);
    assert_eq!(
        reconcile(&spec, &mut observed, 631),
        Action::CompactForSpace { revision: 500 }
    );

    spec.config.compaction.retention = "0".into();
    reconcile(&spec, &mut observed_copy, 30);
    assert!(matches!(
        reconcile(&spec, &mut observed_copy, 600),
        Action::Wait(_)
    ));
}

#[test]
fn failing_compactions_share_one_backoff_and_do_not_block_member_replacement() {
    let (spec, mut observed) = healthy_cluster(3);
    observed.alarms = vec![ALARM];
    fail_member(&mut observed, 3);
    observed.members[2].claim = None;
    let mut backoff = Backoff::default();
    let name = ("n".to_owned(), "c".to_owned());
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
    spec.history = serde_json::from_value(serde_json::json!({"storeRef": {"name": "s"}})).unwrap();
    set_usage(&mut observed, 200, 85);
    assert!(matches!(
        reconcile(&spec, &mut observed, 0),
        Action::Wait(_)
    ));
    observed.history.reports = vec![HistoryReport {
        revision: 150,
        ..HistoryReport::default()
    }];
    reconcile(&spec, &mut observed, 0);
    assert_eq!(
        reconcile(&spec, &mut observed, 30),
        Action::CompactForSpace { revision: 150 }
    );
    observed.alarms = vec![ALARM];
    assert_eq!(
        reconcile(&spec, &mut observed, 31),
        Action::CompactForSpace { revision: 200 }
    );
}

#[test]
fn alarm_is_disarmed_only_below_95_percent_of_the_quota() {
    let (spec, mut observed) = healthy_cluster(3);
    observed.alarms = vec![ALARM];
    set_usage(&mut observed, 100, 190);
    let in_flight = StateUpdate::PlanCompaction(Some(100));
    apply_change(&mut observed, &in_flight, now());
    set_usage(&mut observed, 100, 95);
    assert_eq!(
        reconcile(&spec, &mut observed, 5),
        Action::CompactForSpace { revision: 100 }
    );
    assert!(matches!(
        reconcile(&spec, &mut observed, 6),
        Action::Wait(_)
    ));
    set_usage(&mut observed, 100, 94);
    assert_eq!(reconcile(&spec, &mut observed, 7), Action::Disarm(ALARM));
}

#[test]
fn learner_is_neither_counted_toward_the_quota_nor_defragmented() {
    let (spec, mut observed) = with_learner_at(899);
    let response = response_mut(&mut observed.members[3]);
    response.quota_used_bytes = 20 << 30;
    response.db_size_bytes = 200 << 30;
    let decision = decide(&spec, &observed, now());
    assert_eq!(condition_of(&decision, "StorageHealthy").0, "True");
    assert!(is_wait(&decision), "{:?}", decision.action);
}

#[test]
fn defrag_task_reports_the_size_of_each_member() {
    let (spec, mut observed) = healthy_cluster(1);
    set_usage(&mut observed, 100, 1);
    let mut defrag = task(TaskSpec {
        defrag: Some(DefragTask {}),
        ..TaskSpec::default()
    });
    defrag.status.phase = JobPhase::Running;
    defrag.status.completed_members = vec!["m1".into()];
    observed.tasks = vec![defrag];
    assert_eq!(
        next_action(&spec, &observed).to_string(),
        "for the task t, record its result: defragmented m1 (10485760Ki)"
    );
}

#[test]
fn volumes_grow_before_writes_stop() {
    for (used, after_compaction, grows) in [
        (79, 79, false),
        (80, 80, true),
        (89, 50, false),
        (90, 50, true),
    ] {
        let (mut spec, mut observed) = healthy_cluster(3);
        spec.storage.auto_grow = Some(AutoGrow {
            max_size: "20Gi".into(),
            step_percent: 25,
        });
        set_usage(&mut observed, 100, used);
        let persisted = observed.persisted.as_mut().unwrap();
        persisted.compacted_revision = 100;
        persisted.live_data_percent = after_compaction;

        let action = next_action(&spec, &observed);
        assert_eq!(
            matches!(action, Action::ExpandVolume { .. }),
            grows,
            "{used}%: {action:?}"
        );
    }
}

fn set_member_quotas(observed: &mut Observation, bytes: i64) {
    for response in observed.members.iter_mut().map(response_mut) {
        response.db_quota_bytes = bytes;
    }
}

#[test]
fn filling_store_gets_its_higher_quota_outside_the_maintenance_window() {
    for (percent, restarts) in [(79, false), (80, true)] {
        let (mut spec, mut observed) = healthy_cluster(3);
        spec.maintenance.window = Some(one_hour_window("0 2 * * *"));
        set_usage(&mut observed, 100, percent);
        set_member_quotas(&mut observed, 9 << 30);
        observed.persisted.as_mut().unwrap().compacted_revision = 100;
        observed.quota_bytes = 18 << 30;
        observed.desired_template_hash = "higher".into();

        let decision = decide(&spec, &observed, now());
        assert_eq!(
            matches!(decision.action, Action::Roll { .. }),
            restarts,
            "{:?}",
            decision.action
        );
        let capacity = decision.status.capacity.unwrap();
        assert_eq!(
            (capacity.quota_bytes, capacity.quota_used_percent),
            (9 << 30, percent)
        );
    }
}

#[test]
fn lower_quota_is_rejected_if_the_data_does_not_fit() {
    for (current_quota, percent, reason) in [
        (18 << 30, 94, "AsExpected"),
        (18 << 30, 95, "QuotaBelowData"),
        (9 << 30, 100, "AsExpected"),
    ] {
        let (spec, mut observed) = healthy_cluster(3);
        set_usage(&mut observed, 100, percent);
        set_member_quotas(&mut observed, current_quota);
        let decision = decide(&spec, &observed, now());
        assert_eq!(condition_of(&decision, "Accepted").1, reason, "{percent}%");

        // Members that do not respond still have their data.
        observed.previous_status = decision.status;
        (1..=3).for_each(|id| fail_member(&mut observed, id));
        assert_eq!(
            condition_of(&decide(&spec, &observed, now()), "Accepted").1,
            reason
        );
    }
}

#[test]
fn alarm_or_rising_usage_triggers_a_reconciliation() {
    let at = |quota_used_bytes| ProbeResponse {
        quota_used_bytes,
        db_quota_bytes: 100,
        ..ProbeResponse::default()
    };
    for (before, now, expected) in [
        (10, 79, false),
        (10, 80, true),
        (85, 86, false),
        (85, 87, true),
        (99, 50, false),
    ] {
        assert_eq!(
            needs_reconcile(&at(before), &at(now)),
            expected,
            "{before} to {now}"
        );
    }
    assert!(needs_reconcile(
        &at(99),
        &ProbeResponse {
            alarms: vec![ALARM],
            ..at(99)
        }
    ));
}

/// As after a restore with a quota below the data.
#[test]
fn store_above_its_quota_is_not_ready_even_without_an_alarm() {
    let (spec, mut observed) = healthy_cluster(3);
    for (percent, reason, ready) in [(99, "NearQuota", "True"), (195, "NoSpace", "False")] {
        set_usage(&mut observed, 100, percent);
        let decision = decide(&spec, &observed, now());
        assert_condition(&decision, "StorageHealthy", "False", reason);
        assert_eq!(condition_of(&decision, "Ready").0, ready);
    }
}
