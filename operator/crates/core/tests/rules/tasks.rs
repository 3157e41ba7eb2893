//! Tasks for maintenance and live migration. `recovery.rs` and `history.rs` test the others.

use super::*;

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

/// A mirror's members fail their readiness probes once the source is lost.
#[test]
fn a_standby_without_its_source_runs_only_the_tasks_that_end_the_outage() {
    let (mut spec, mut observed) = healthy_cluster(3);
    spec.bootstrap = BootstrapSpec {
        empty: None,
        restore: None,
        mirror: Some(MirrorBootstrap::default()),
    };
    observed.mirror = Some(MirrorStatus::default());
    for member in &mut observed.members {
        member.pod.as_mut().unwrap().is_ready = false;
    }
    let cutover = |accept_data_loss| {
        task(TaskSpec {
            cutover: Some(CutoverTask {
                accept_data_loss,
                ..CutoverTask::default()
            }),
            ..TaskSpec::default()
        })
    };
    let revert = task(TaskSpec {
        revert_service: Some(ServiceTask {
            service: "etcd".into(),
        }),
        ..TaskSpec::default()
    });

    observed.tasks = vec![cutover(false)];
    assert_waits(&spec, &observed);

    observed.tasks = vec![cutover(false), cutover(true)];
    assert_eq!(next_task_step(&spec, &observed), TaskStep::Begin);
    observed.tasks[1] = mark_running(cutover(true));
    assert_eq!(next_task_step(&spec, &observed), TaskStep::CutOver);

    observed.tasks = vec![mark_running(revert)];
    let expected = TaskStep::RevertService("etcd".into());
    assert_eq!(next_task_step(&spec, &observed), expected);

    // Clients must not return to an etcd that is about to be fenced.
    observed.mirror.as_mut().unwrap().phase = MirrorPhase::CuttingOver;
    assert_waits(&spec, &observed);
    observed.mirror = Some(MirrorStatus::default());
    observed.tasks.insert(0, cutover(false));
    assert_waits(&spec, &observed);
}

/// If m2 became the leader, m3 would have no leader, and could not serve its clients.
#[test]
fn move_leader_task_waits_for_the_voters_to_reach_each_other_and_then_fails() {
    let (spec, mut observed) = healthy_cluster(3);
    observed.tasks = vec![mark_running(task(TaskSpec {
        move_leader: Some(MoveLeaderTask { to: "m2".into() }),
        ..TaskSpec::default()
    }))];
    response_mut(&mut observed.members[1]).disconnected_peers = vec![3];

    observed.tasks[0].status.started_at = Some(Time(ago(119)));
    let decision = assert_waits(&spec, &observed);
    assert!(decision.why.ends_with("m2 cannot reach m3"), "{decision:?}");

    // The task must not block later tasks forever.
    observed.tasks[0].status.started_at = Some(Time(ago(121)));
    let failure = TaskStep::Finish {
        phase: JobPhase::Failed,
        result: "did not transfer leadership, because m2 cannot reach m3".into(),
    };
    assert_eq!(next_task_step(&spec, &observed), failure);

    response_mut(&mut observed.members[1]).disconnected_peers = vec![];
    assert_eq!(
        next_task_step(&spec, &observed),
        TaskStep::MoveLeader { from: 1, to: 2 }
    );
}
