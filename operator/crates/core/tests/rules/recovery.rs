//! Quorum loss, quorum recovery and in-place restores.

use super::*;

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

    // The survivor must not get a bad template when that template is retried, because nothing would
    // roll it back.
    observed.desired_template_hash = "other".into();
    assert_waits(&spec, &observed);

    observed.generation += 1;
    let retry = Action::ForceNewCluster { name: "m1".into() };
    assert_eq!(next_action(&spec, &observed), retry);
}

/// A healthy cluster with a new task that restores it in place.
fn with_restore_task() -> (ClusterSpec, Observation) {
    let (spec, mut observed) = healthy_cluster(3);
    let task = task(TaskSpec {
        restore_in_place: Some(RestoreInPlaceTask {
            accept_data_loss: "7".into(),
            ..RestoreInPlaceTask::default()
        }),
        ..TaskSpec::default()
    });
    observed.restore = Some(RestoreObservation {
        task: task.name.clone(),
        source: Ok(RestoreSource::default()),
        test_restore: JobState::Missing,
        claim_rejection: None,
        safety_backup: None,
    });
    observed.tasks = vec![task];
    (spec, observed)
}

fn assert_task_ends(spec: &ClusterSpec, observed: &Observation, text: &str) {
    let step = next_task_step(spec, observed);
    let has_text = matches!(&step, TaskStep::Finish { result, .. } if result.contains(text));
    assert!(has_text, "{step:?}");
}

#[test]
fn mirror_is_restored_in_place_only_after_its_cutover() {
    let (mut spec, mut observed) = with_restore_task();
    spec.bootstrap.mirror = Some(MirrorBootstrap::default());
    assert_task_ends(&spec, &observed, "unknown whether this mirror has cut over");

    // The leader need not respond.
    observed.previous_status.mirror = Some(MirrorStatus::default());
    assert_task_ends(&spec, &observed, "is a mirror");

    observed.mirror = Some(MirrorStatus {
        phase: MirrorPhase::Authoritative,
        ..MirrorStatus::default()
    });
    assert_eq!(next_task_step(&spec, &observed), TaskStep::Begin);
}

#[test]
fn cluster_that_is_no_longer_a_mirror_says_so() {
    let (mut spec, mut observed) = healthy_cluster(3);
    spec.bootstrap.mirror = Some(MirrorBootstrap::default());
    observed.previous_status.mirror = Some(MirrorStatus::default());
    observed.is_not_a_mirror = true;
    observed.tasks = vec![mark_running(task(TaskSpec {
        cutover: Some(CutoverTask::default()),
        ..TaskSpec::default()
    }))];

    assert_eq!(decide(&spec, &observed, now()).status.mirror, None);
    assert_task_ends(&spec, &observed, "not mirroring");
}

#[test]
fn restore_reports_a_pause_and_does_not_start_long_after_it_was_requested() {
    let (mut spec, mut observed) = with_restore_task();
    spec.paused = true;
    let status = decide(&spec, &observed, now()).status;
    assert!(task_wait_reason(&observed.tasks[0].spec, &status).is_some());

    spec.paused = false;
    observed.tasks[0].created_at = Some(ago(3000));
    assert_eq!(next_task_step(&spec, &observed), TaskStep::Begin);
    observed.tasks[0].created_at = Some(ago(4000));
    assert_task_ends(&spec, &observed, "within an hour");
}

#[test]
fn tasks_report_that_they_wait_for_a_rejected_spec() {
    let (mut spec, observed) = with_restore_task();
    spec.maintenance.window = Some(MaintenanceWindow {
        schedule: "61 * * * *".into(),
        duration: "1h".into(),
        time_zone: "UTC".into(),
    });
    let status = assert_waits(&spec, &observed).status;

    let recovery = TaskSpec {
        recover_quorum: Some(Default::default()),
        ..TaskSpec::default()
    };
    // An empty spec stands for the tasks that need a healthy cluster.
    for task in [&observed.tasks[0].spec, &recovery, &TaskSpec::default()] {
        let reason = task_wait_reason(task, &status).unwrap();
        assert!(reason.contains("61 * * * *"), "{reason}");
    }
}

#[test]
fn recovery_does_not_start_long_after_it_was_requested() {
    let (spec, mut observed) = healthy_cluster(3);
    lose_quorum(&mut observed);
    observed.tasks = vec![task(TaskSpec {
        recover_quorum: Some(RecoverQuorumTask {
            accept_data_loss: "7".into(),
            survivor: "m1".into(),
        }),
        ..TaskSpec::default()
    })];
    observed.tasks[0].created_at = Some(ago(4000));
    assert_task_ends(&spec, &observed, "within an hour");
}

#[test]
fn cutover_of_a_rehearsal_does_not_count_for_the_next_cluster_with_that_name() {
    let (mut spec, mut observed) = healthy_cluster(3);
    spec.bootstrap.mirror = Some(MirrorBootstrap::default());
    observed.mirror = Some(MirrorStatus {
        phase: MirrorPhase::Authoritative,
        ..MirrorStatus::default()
    });
    observed.tasks = vec![mark_running(task(TaskSpec {
        cutover: Some(CutoverTask::default()),
        ..TaskSpec::default()
    }))];
    assert_task_ends(&spec, &observed, "is authoritative");

    observed.persisted.as_mut().unwrap().mirror_uid = "rehearsal".into();
    assert_task_ends(&spec, &observed, "no record of mirroring");
}

#[test]
fn cutover_does_not_wait_for_the_password_of_the_source() {
    let (mut spec, mut observed) = healthy_cluster(3);
    spec.bootstrap.mirror = Some(MirrorBootstrap::default());
    response_mut(&mut observed.members[0]).is_mirroring = true;
    observed.is_auth_enabled = Some(true);
    observed.tasks = vec![mark_running(task(TaskSpec {
        cutover: Some(CutoverTask::default()),
        ..TaskSpec::default()
    }))];
    assert_task_ends(&spec, &observed, "set auth.enabled");
}
