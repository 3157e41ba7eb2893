//! When an outage gets a Warning Event.

use metastore_operator_core::new_warnings;

use super::*;

/// Reconciles every ten seconds for four minutes. Returns each warning with its time in seconds.
fn warnings(spec: &ClusterSpec, mut observed: Observation) -> Vec<String> {
    let mut all = Vec::new();
    for second in (0..240).step_by(10) {
        let status = decide(spec, &observed, now() + Duration::from_secs(second)).status;
        let new = new_warnings(&observed.previous_status, &status);
        all.extend(new.iter().map(|it| format!("{second} {}", it.reason)));
        observed.previous_status = status;
    }
    all
}

#[test]
fn outage_is_reported_once_it_has_outlasted_routine_work() {
    let (spec, mut observed) = healthy_cluster(3);
    assert_eq!(warnings(&spec, observed.clone()), [""; 0]);

    fail_member(&mut observed, 3);
    assert_eq!(warnings(&spec, observed.clone()), ["180 MemberDown"]);

    lose_quorum(&mut observed);
    assert_eq!(
        warnings(&spec, observed),
        ["60 QuorumLost", "180 MemberDown"]
    );
}

#[test]
fn hibernation_does_not_count_towards_an_outage() {
    let (mut spec, mut observed) = healthy_cluster(3);
    lose_quorum(&mut observed);
    let mut stopped = observed.clone();
    for member in &mut stopped.members {
        member.desired_replicas = 0;
    }
    spec.hibernated = true;
    observed.previous_status = decide(&spec, &stopped, ago(86400)).status;
    assert_eq!(warnings(&spec, stopped), [""; 0]);

    spec.hibernated = false;
    assert_eq!(warnings(&spec, observed)[0], "60 QuorumLost");
}

#[test]
fn status_names_a_host_that_dns_cannot_resolve() {
    let (spec, mut observed) = with_member_down_for(10);
    observed.members[2].unresolved_host = Some("m3-0.c-peer.n.svc".into());
    let status = decide(&spec, &observed, now()).status;
    assert_eq!(
        condition(&status, "AllMembersReady").message,
        "m3: no response, and DNS cannot resolve m3-0.c-peer.n.svc"
    );
}
