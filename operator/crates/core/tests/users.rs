//! When the operator changes the users of a cluster, and why they wait. What it changes is tested with a real member.

#![allow(clippy::unwrap_used, reason = "in a test an unwrap is an assertion")]

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use metastore_operator_api::{
    AuthSpec, ClusterSpec, ClusterStatus, LocalReference, MetaStoreCluster, MetaStoreUser,
    UserSpec, UserStatus,
};
use metastore_operator_core::{
    Identity, Login, MemberAnswer, MemberObservation, Observation, Probe, may_change_users,
    why_user_waits,
};

fn spec() -> ClusterSpec {
    ClusterSpec {
        auth: AuthSpec { enabled: true, ..AuthSpec::default() },
        ..ClusterSpec::default()
    }
}

#[test]
fn users_are_left_alone_where_the_operator_has_no_say() {
    let member = |follows: bool| MemberObservation {
        probe: Probe::Answered(MemberAnswer { cluster_id: 7, follows, ..MemberAnswer::default() }),
        ..MemberObservation::default()
    };
    let seen = Observation {
        identity: Some(Identity { cluster_id: Some(7), ..Identity::default() }),
        list: Some(Vec::new()),
        login: Login::Operator,
        members: vec![member(false)],
        ..Observation::default()
    };
    assert!(may_change_users(&spec(), &seen));
    assert!(!may_change_users(&ClusterSpec::default(), &seen));
    let paused = ClusterSpec { paused: true, ..spec() };
    assert!(!may_change_users(&paused, &seen));
    let changes: [fn(&mut Observation); 5] = [
        |seen| seen.is_paused_by_annotation = true,
        |seen| seen.is_deleting = true,
        |seen| seen.login = Login::OnlyRoot,
        |seen| seen.list = None,
        |seen| seen.identity.as_mut().unwrap().cluster_id = Some(8),
    ];
    for (number, change) in changes.iter().enumerate() {
        let mut seen = seen.clone();
        change(&mut seen);
        assert!(!may_change_users(&spec(), &seen), "{number}");
    }
    let following = Observation { members: vec![member(true)], ..seen };
    assert!(!may_change_users(&spec(), &following));
}

#[test]
fn a_user_says_what_it_waits_for() {
    let mut user = MetaStoreUser::new(
        "orders",
        UserSpec { cluster_ref: LocalReference { name: "c".into() }, ..UserSpec::default() },
    );
    user.metadata.generation = Some(1);
    let why = |user: &MetaStoreUser, cluster: Option<&MetaStoreCluster>| {
        why_user_waits(user, cluster).map(|(_, message)| message)
    };
    assert!(why(&user, None).unwrap().contains("no MetaStoreCluster c"));
    let mut cluster = MetaStoreCluster::new("c", ClusterSpec::default());
    let message = why(&user, Some(&cluster)).unwrap();
    assert!(message.contains("auth.enabled"), "{message}");
    cluster.spec = spec();
    let available = |status: &str| ClusterStatus {
        conditions: vec![Condition {
            type_: "Available".into(),
            status: status.into(),
            message: "no quorum".into(),
            reason: String::new(),
            observed_generation: None,
            last_transition_time: k8s_openapi::apimachinery::pkg::apis::meta::v1::Time(
                jiff::Timestamp::UNIX_EPOCH,
            ),
        }],
        ..ClusterStatus::default()
    };
    cluster.status = Some(available("False"));
    let message = why(&user, Some(&cluster)).unwrap();
    assert!(message.contains("no quorum"), "{message}");
    user.status = Some(UserStatus { observed_generation: Some(1), ..UserStatus::default() });
    assert_eq!(why(&user, Some(&cluster)), None, "the cluster has it");
    user.status = None;
    cluster.status = Some(available("True"));
    assert_eq!(why(&user, Some(&cluster)), None);
}
