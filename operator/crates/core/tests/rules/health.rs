//! Members that are not serving, but have not failed.

use metastore_operator_core::{NodeObservation, StorageState};
use serde_json::{from_value, json};

use super::*;

/// The ways in which Kubernetes shows that the node of m1 is down, before it evicts the Pod.
const NODE_FAILURES: [fn(&mut Observation); 3] = [
    |observed| taint_node(observed, "node.kubernetes.io/unreachable"),
    |observed| taint_node(observed, "node.kubernetes.io/not-ready"),
    |observed| pod_mut(observed, 1).is_marked_not_ready = true,
];

fn taint_node(observed: &mut Observation, key: &str) {
    observed.nodes = vec![NodeObservation {
        name: "node-1".into(),
        taints: from_value(json!([{"key": key, "effect": "NoSchedule"}])).unwrap(),
        ..NodeObservation::default()
    }];
}

fn pod_mut(observed: &mut Observation, id: usize) -> &mut PodObservation {
    observed.members[id - 1].pod.as_mut().unwrap()
}

#[test]
fn single_member_on_a_lost_node_is_reported_without_advice_to_recover() {
    for fail_node in NODE_FAILURES {
        let (spec, mut observed) = healthy_cluster(1);
        fail_member(&mut observed, 1);
        observed.member_list = None;
        pod_mut(&mut observed, 1).node = Some("node-1".into());
        fail_node(&mut observed);

        let decision = assert_waits(&spec, &observed);
        let cause = "its node node-1 is down or unreachable";
        assert_eq!(decision.status.members[0].message.as_deref(), Some(cause));
        assert!(decision.why.contains(cause), "{}", decision.why);
        assert!(!decision.why.contains("recover"), "{}", decision.why);
    }
}

/// m1 has had a new template for `seconds`. Its container is running, but it does not respond.
fn with_silent_canary(seconds: u64) -> (ClusterSpec, Observation) {
    let (spec, mut observed) = with_failing_canary("", seconds);
    pod_mut(&mut observed, 1).waiting_reason = None;
    (spec, observed)
}

#[test]
fn lost_node_does_not_get_a_template_rolled_back() {
    let after = |seconds| now() + Duration::from_secs(seconds);
    for fail_node in NODE_FAILURES {
        let (spec, mut on_good_node) = with_silent_canary(200);
        let mut observed = on_good_node.clone();
        fail_node(&mut observed);
        on_good_node.previous_status = assert_waits(&spec, &observed).status;

        // If the node stays down, the member is replaced like any other.
        let replace = Action::UpdateState(StateUpdate::ReplacementStarted("m1".into()));
        assert_eq!(decide(&spec, &observed, after(100)).action, replace);

        // If it returns, the template gets its two minutes again, but no more.
        for (seconds, is_rolled_back) in [(10, false), (129, false), (130, true)] {
            let decision = decide(&spec, &on_good_node, after(seconds));
            assert_eq!(
                bad_template_of(&decision).is_some(),
                is_rolled_back,
                "{seconds}"
            );
            on_good_node.previous_status = decision.status;
        }
    }
}

/// The member that first got a new template has been removed. Its replacement, the learner m1, has
/// that template too, and has not responded since it was added `seconds` ago.
fn with_silent_replacement(seconds: u64) -> (ClusterSpec, Observation) {
    let (spec, mut observed) = with_silent_canary(seconds);
    observed.member_list.as_mut().unwrap()[0].is_learner = true;
    observed.previous_status.members[0].state = MemberState::Starting;
    observed.previous_status.operation = None;
    observed.persisted.as_mut().unwrap().good_spec = serde_json::to_string(&spec).ok();
    for member in &mut observed.members[1..] {
        response_mut(member).leader_id = 2;
    }
    (spec, observed)
}

fn rolls_back(spec: &ClusterSpec, observed: &Observation) -> bool {
    bad_template_of(&decide(spec, observed, now())).is_some()
}

#[test]
fn template_is_rolled_back_if_the_replacement_loses_its_node_too() {
    for fail_node in NODE_FAILURES {
        let (spec, mut observed) = with_silent_replacement(60);
        fail_node(&mut observed);
        assert!(rolls_back(&spec, &observed));

        // In a scale-out, no node has been lost before, so the template is not blamed.
        let mut growing = observed.clone();
        let smaller = healthy_cluster(1).0;
        growing.persisted.as_mut().unwrap().good_spec = serde_json::to_string(&smaller).ok();
        assert!(!rolls_back(&spec, &growing));

        // A template that has worked before is not to blame.
        observed.serialized_template = String::new();
        assert!(!rolls_back(&spec, &observed));
    }
}

#[test]
fn template_is_rolled_back_if_the_replacement_cannot_run_with_it() {
    for reason in ["CrashLoopBackOff", "ImagePullBackOff"] {
        for (seconds, expected) in [(119, false), (120, true)] {
            let (spec, mut observed) = with_silent_replacement(seconds);
            pod_mut(&mut observed, 1).waiting_reason = Some(waiting(reason));
            assert_eq!(rolls_back(&spec, &observed), expected, "{reason}");
        }
    }

    // A learner that runs may be receiving a snapshot, so it gets the longer timeout for catching
    // up.
    for (minutes, expected) in [(59, false), (60, true)] {
        let (spec, mut observed) = with_silent_replacement(minutes * MINUTE);
        pod_mut(&mut observed, 1).running_since = Some(ago(minutes * MINUTE));
        assert_eq!(rolls_back(&spec, &observed), expected, "{minutes}");
    }
}

/// After a node is lost, there is often no other node or volume for the replacement.
#[test]
fn template_is_not_rolled_back_while_the_replacement_waits_for_a_node_or_a_volume() {
    let unscheduled = WaitingReason::Unscheduled("0/3 nodes are available".into());
    for (node, reason) in [
        (None, unscheduled),
        (Some("node-1".into()), waiting("ContainerCreating")),
    ] {
        let (spec, mut observed) = with_silent_replacement(600 * MINUTE);
        pod_mut(&mut observed, 1).node = node;
        pod_mut(&mut observed, 1).waiting_reason = Some(reason);
        assert!(!rolls_back(&spec, &observed));
    }
}

/// With this size, a member gets 40 minutes to start, and 160 minutes to receive a snapshot.
const LARGE_STORE_BYTES: i64 = 8 << 30;
const MINUTE: u64 = 60;

/// Lets m2 report a large store, and the process of the member `id` run for `seconds`.
fn run_with_large_store(observed: &mut Observation, id: usize, seconds: u64) {
    response_mut(&mut observed.members[1]).db_size_bytes = LARGE_STORE_BYTES;
    pod_mut(observed, id).running_since = Some(ago(seconds));
}

#[test]
fn template_is_not_rolled_back_while_its_member_may_be_loading_a_large_store() {
    for (seconds, is_rolled_back) in [(40 * MINUTE - 1, false), (40 * MINUTE, true)] {
        // A member responds a little before its Pod is ready.
        for probe in [Probe::Failed("no response".into()), member(1).probe] {
            let (spec, mut observed) = with_silent_canary(seconds);
            run_with_large_store(&mut observed, 1, seconds);
            observed.members[0].probe = probe;

            let decision = decide(&spec, &observed, now());
            assert_eq!(bad_template_of(&decision).is_some(), is_rolled_back);
            assert_eq!(is_wait(&decision), !is_rolled_back, "{decision:?}");
        }
    }

    // A container that is not running gets no extra time.
    let (spec, mut observed) = with_failing_canary("CrashLoopBackOff", 121);
    response_mut(&mut observed.members[1]).db_size_bytes = LARGE_STORE_BYTES;
    assert!(bad_template_of(&decide(&spec, &observed, now())).is_some());
}

#[test]
fn size_of_a_single_member_is_remembered_while_it_restarts() {
    let (spec, mut observed) = healthy_cluster(1);
    response_mut(&mut observed.members[0]).db_size_bytes = LARGE_STORE_BYTES;
    observed.previous_status = decide(&spec, &observed, ago(1)).status;

    observed.serialized_template = "new".into();
    observed.member_list = None;
    fail_member(&mut observed, 1);
    pod_mut(&mut observed, 1).running_since = Some(now());
    for minutes in [0, 1, 39, 40] {
        let decision = decide(
            &spec,
            &observed,
            now() + Duration::from_secs(minutes * MINUTE),
        );
        assert_eq!(bad_template_of(&decision).is_some(), minutes == 40);
        observed.previous_status = decision.status;
    }
}

#[test]
fn voter_is_not_replaced_while_it_may_be_loading_a_large_store() {
    let is_replaced = |down_minutes: u64, running_minutes: u64, unhealthy_after: &str| {
        let (mut spec, mut observed) = with_member_down_for(down_minutes * MINUTE);
        spec.recovery.member_replacement.unhealthy_after = unhealthy_after.into();
        run_with_large_store(&mut observed, 3, running_minutes * MINUTE);
        !is_wait(&decide(&spec, &observed, now()))
    };

    assert!(!is_replaced(39, 39, "5m"));
    assert!(is_replaced(40, 40, "5m"));
    assert!(is_replaced(5, 600, "5m"), "it failed long after its start");
    assert!(is_replaced(45, 1, "5m"), "it keeps crashing");
    assert!(is_replaced(2, 2, "2m"), "the user wants a shorter timeout");
}

#[test]
fn learner_gets_more_time_to_receive_a_large_store() {
    let is_removed = |minutes: u64, is_running: bool, stuck_after: &str| {
        let (mut spec, mut observed) = with_learner_at(0);
        spec.recovery.member_replacement.learner_stuck_after = stuck_after.into();
        set_state_for(&mut observed, "m4", MemberState::Starting, minutes * MINUTE);
        run_with_large_store(&mut observed, 4, minutes * MINUTE);
        let pod = pod_mut(&mut observed, 4);
        pod.is_ready = false;
        if !is_running {
            pod.running_since = None;
        }
        matches!(
            next_action(&spec, &observed),
            Action::RemoveMember { id: 4, .. }
        )
    };

    assert!(!is_removed(159, true, "1h"));
    assert!(is_removed(160, true, "1h"));
    assert!(is_removed(60, false, "1h"), "it is not running");
    assert!(
        is_removed(10, true, "10m"),
        "the user wants a shorter timeout"
    );
    assert!(!is_removed(179, true, "3h"), "the user wants a longer one");
}

#[test]
fn repair_gets_more_time_with_a_large_store() {
    for (minutes, should_wait) in [(159, true), (160, false)] {
        let (spec, mut observed) = healthy_cluster(3);
        fail_member(&mut observed, 3);
        observed.members[2].storage = StorageState::Repairing("catching up".into());
        set_state_for(
            &mut observed,
            "m3",
            MemberState::Repairing,
            minutes * MINUTE,
        );
        run_with_large_store(&mut observed, 3, minutes * MINUTE);
        assert_eq!(is_wait(&decide(&spec, &observed, now())), should_wait);
    }
}
