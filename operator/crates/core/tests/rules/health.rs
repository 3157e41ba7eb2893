//! Members that are not serving, but have not failed.

use metastore_operator_core::NodeObservation;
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
