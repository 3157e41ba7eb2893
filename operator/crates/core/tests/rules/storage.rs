//! The NOSPACE alarm, volume expansion and defragmentation. `space.rs` tests compaction.

use super::*;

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
