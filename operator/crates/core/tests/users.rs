//! Tests when the operator may sync users, and why a user is pending. The sync itself is tested
//! with a real member.

#![allow(clippy::unwrap_used, reason = "in a test an unwrap is an assertion")]

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use metastore_operator_api::conditions::reasons;
use metastore_operator_api::{
    AuthSpec, ClusterSpec, ClusterStatus, LocalReference, MetaStoreCluster, MetaStoreUser,
    MirrorStatus, UserSpec, UserStatus,
};
use metastore_operator_core::{
    LoginState, MemberObservation, Observation, PersistedState, Probe, ProbeResponse,
    may_change_users, user_status, user_wait_reason,
};

fn spec() -> ClusterSpec {
    ClusterSpec {
        auth: AuthSpec {
            enabled: true,
            ..AuthSpec::default()
        },
        ..ClusterSpec::default()
    }
}

#[test]
fn users_are_synced_only_when_the_operator_manages_the_cluster() {
    let member = |is_mirroring: bool| MemberObservation {
        probe: Probe::Responded(ProbeResponse {
            cluster_id: 7,
            is_mirroring,
            ..ProbeResponse::default()
        }),
        ..MemberObservation::default()
    };
    let observed = Observation {
        persisted: Some(PersistedState {
            cluster_id: Some(7),
            ..PersistedState::default()
        }),
        member_list: Some(Vec::new()),
        login: LoginState::Operator,
        members: vec![member(false)],
        ..Observation::default()
    };

    assert!(may_change_users(&spec(), &observed));
    assert!(!may_change_users(&ClusterSpec::default(), &observed));
    let paused = ClusterSpec {
        paused: true,
        ..spec()
    };
    assert!(!may_change_users(&paused, &observed));

    let changes: [fn(&mut Observation); 5] = [
        |observed| observed.is_paused_by_annotation = true,
        |observed| observed.is_deleting = true,
        |observed| observed.login = LoginState::OnlyRoot,
        |observed| observed.member_list = None,
        |observed| observed.persisted.as_mut().unwrap().cluster_id = Some(8),
    ];
    for (number, change) in changes.iter().enumerate() {
        let mut observed = observed.clone();
        change(&mut observed);
        assert!(!may_change_users(&spec(), &observed), "case {number}");
    }

    let mirroring = Observation {
        members: vec![member(true)],
        ..observed
    };
    assert!(!may_change_users(&spec(), &mirroring));
}

#[test]
fn user_reports_why_it_is_pending() {
    let mut user = MetaStoreUser::new(
        "orders",
        UserSpec {
            cluster_ref: LocalReference { name: "c".into() },
            ..UserSpec::default()
        },
    );
    user.metadata.generation = Some(1);
    let reason = |user: &MetaStoreUser, cluster: Option<&MetaStoreCluster>| {
        user_wait_reason(user, cluster).map(|(_, message)| message)
    };

    assert!(
        reason(&user, None)
            .unwrap()
            .contains("no MetaStoreCluster c")
    );

    let mut cluster = MetaStoreCluster::new("c", ClusterSpec::default());
    let message = reason(&user, Some(&cluster)).unwrap();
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
    let message = reason(&user, Some(&cluster)).unwrap();
    assert!(message.contains("no quorum"), "{message}");

    user.status = Some(UserStatus {
        observed_generation: Some(1),
        ..UserStatus::default()
    });
    assert_eq!(
        reason(&user, Some(&cluster)),
        None,
        "the user is already synced"
    );

    user.status = None;
    cluster.status = Some(available("True"));
    assert_eq!(reason(&user, Some(&cluster)), None);

    cluster.status.as_mut().unwrap().mirror = Some(MirrorStatus::default());
    let message = reason(&user, Some(&cluster)).unwrap();
    assert!(message.contains("cutover"), "{message}");
}

#[test]
fn name_conflict_sets_the_stalled_condition_but_a_failed_sync_does_not() {
    let user = MetaStoreUser::new("orders", UserSpec::default());
    for (reason, expected) in [
        (reasons::NAME_CONFLICT, "Stalled"),
        (reasons::CERTIFICATE_UNAVAILABLE, "Stalled"),
        (reasons::ISSUING, "Reconciling"),
        (reasons::RECONCILE_FAILED, "Reconciling"),
    ] {
        let status = user_status(
            &user,
            None,
            Err((reason, String::new())),
            jiff::Timestamp::UNIX_EPOCH,
        );
        let active = status.conditions.iter().filter(|c| c.status == "True");
        assert_eq!(
            active.map(|c| c.type_.as_str()).collect::<Vec<_>>(),
            [expected]
        );
    }
}
