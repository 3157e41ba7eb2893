//! Tests when the operator may sync users, and why a user is pending. The sync itself is tested
//! with a real member.

#![allow(clippy::unwrap_used, reason = "in a test an unwrap is an assertion")]

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use k8s_openapi::jiff::Timestamp;
use metastore_operator_api::conditions::reasons;
use metastore_operator_api::{
    Access, AuthSpec, ClusterSpec, ClusterStatus, LocalReference, MetaStoreCluster, MetaStoreUser,
    MirrorPhase, MirrorStatus, UserSpec, UserStatus,
};
use metastore_operator_core::{
    KeyRange, LoginState, ManagedUsers, MemberObservation, Observation, PersistedState, Probe,
    ProbeResponse, UserChange, UserObservation, may_change_users, user_needs_attention,
    user_status, user_wait_reason,
};

fn spec() -> ClusterSpec {
    ClusterSpec {
        auth: AuthSpec {
            enabled: Some(true),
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
    assert_eq!(reason(&user, Some(&cluster)), None);
    cluster.spec.auth.enabled = Some(false);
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
                Timestamp::UNIX_EPOCH,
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
            Timestamp::UNIX_EPOCH,
        );
        let active = status.conditions.iter().filter(|c| c.status == "True");
        assert_eq!(
            active.map(|c| c.type_.as_str()).collect::<Vec<_>>(),
            [expected]
        );
    }
}

#[test]
fn unready_user_needs_attention_unless_it_only_waits_on_purpose() {
    let now = Timestamp::UNIX_EPOCH;
    let mut new = MetaStoreUser::new("orders", UserSpec::default());
    new.metadata.generation = Some(1);
    let with = |outcome| MetaStoreUser {
        status: Some(user_status(&new, None, outcome, now)),
        ..new.clone()
    };
    let ready = with(Ok(None));
    let waiting = with(Err((reasons::UNKNOWN, String::new())));
    let failing = with(Err((reasons::RECONCILE_FAILED, String::new())));
    let mut edited = ready.clone();
    edited.metadata.generation = Some(2);

    let running = MetaStoreCluster::new("c", spec());
    let with_status = |status| MetaStoreCluster {
        status: Some(status),
        ..running.clone()
    };
    let in_phase = |phase| {
        with_status(ClusterStatus {
            mirror: Some(MirrorStatus {
                phase,
                ..MirrorStatus::default()
            }),
            ..ClusterStatus::default()
        })
    };
    let mut hibernated = running.clone();
    hibernated.spec.hibernated = true;
    let paused = with_status(ClusterStatus {
        conditions: vec![Condition {
            type_: "Paused".into(),
            ..ready.status.as_ref().unwrap().conditions[0].clone()
        }],
        ..ClusterStatus::default()
    });

    for (cluster, is_on_purpose) in [
        (None, false),
        (Some(running.clone()), false),
        (Some(in_phase(MirrorPhase::Authoritative)), false),
        (Some(in_phase(MirrorPhase::Mirroring)), true),
        (Some(hibernated), true),
        (Some(paused), true),
    ] {
        let users = [&ready, &failing, &new, &waiting, &edited];
        let actual = users.map(|user| user_needs_attention(user, cluster.as_ref()));
        let waits = !is_on_purpose;
        assert_eq!(actual, [false, true, waits, waits, waits], "{cluster:?}");
    }
}

#[test]
fn revocation_waits_for_a_failed_grant_only_if_it_takes_nothing_away() {
    let range = |key: &str, end: &str| -> KeyRange { (key.into(), end.into()) };
    let observed = UserObservation {
        roles: Some(Vec::new()),
        permissions: Some(vec![(range("b", "d"), Access::Read)]),
    };
    let revoke = UserChange::Revoke(range("b", "d"));

    for (key, end, access, replaces, restricts) in [
        ("a", "e", Access::Read, true, false),
        ("b", "\0", Access::ReadWrite, true, false),
        ("b", "d", Access::ReadWrite, true, false),
        ("a", "e", Access::Write, false, false),
        ("c", "e", Access::Read, false, false),
        ("d", "", Access::Read, false, false),
        ("b", "c", Access::Read, false, true),
        ("b", "", Access::Read, false, true),
        ("b", "d", Access::Write, false, true),
    ] {
        let grant = UserChange::Grant(range(key, end), access);
        let actual = (
            revoke.is_replaced_by(&grant, &observed),
            grant.restricts(&observed),
        );
        assert_eq!(actual, (replaces, restricts), "{grant:?}");
    }

    let revoke = UserChange::RevokeRole("writer".into());
    for (role, replaces) in [("root", true), ("reader", false)] {
        let grant = UserChange::GrantRole(role.into());
        assert_eq!(revoke.is_replaced_by(&grant, &observed), replaces);
    }
}

#[test]
fn permission_that_moves_to_a_role_is_revoked_after_the_role_is_granted() {
    use metastore_operator_core::{USER_ROLE_PREFIX, user_changes};

    let range: KeyRange = ("a".into(), "b".into());
    let managed_role = format!("{USER_ROLE_PREFIX}orders");
    let changes = |current: &[String]| {
        let observed = UserObservation {
            roles: Some(current.to_vec()),
            permissions: Some(vec![(range.clone(), Access::Read)]),
        };
        user_changes("orders", &[], &["reader".into()], true, &observed)
    };
    let grant = |role: &str| UserChange::GrantRole(role.into());
    let revoke = || UserChange::Revoke(range.clone());

    let actual = changes(std::slice::from_ref(&managed_role));
    assert_eq!(actual, [grant("reader"), revoke()]);
    // A user that lacks the permission must not get it on the way.
    let expected = [revoke(), grant(&managed_role), grant("reader")];
    assert_eq!(changes(&[]), expected);
}

#[test]
fn full_record_forgets_only_deleted_users() {
    let name = |letter: &str| letter.repeat(100_000);
    let add = |record: &ManagedUsers, letter| record.with_user(&name(letter), letter, false);
    let record = add(&ManagedUsers::default(), "a").unwrap();
    let record = add(&record, "b").unwrap();
    assert!(add(&record, "c").is_err());

    let record = record.with_deleted(|it| it == name("b"));
    assert!(record.contains(&name("b")));
    let record = add(&record, "c").unwrap();
    let recorded = ["a", "b", "c"].map(|letter| record.contains(&name(letter)));
    assert_eq!(recorded, [true, false, true]);
}

#[test]
fn record_survives_a_restore_in_place() {
    use metastore_operator_core::{RestoreRecord, StateUpdate, change_state};

    let source = metastore_operator_api::RestoreSource::from_artifact(Default::default(), "a");
    let persisted = PersistedState {
        managed_users: (ManagedUsers::default().with_user("a", "1", false)).unwrap(),
        restore: Some(RestoreRecord {
            task: "restore".into(),
            cluster_id: 7,
            storage_bytes: 1,
            source,
            min_revision: 1,
            is_retiring_members: true,
        }),
        ..PersistedState::default()
    };

    let change = StateUpdate::Rebootstrap("new".into());
    let now = Timestamp::UNIX_EPOCH;
    let restored = change_state(persisted, &change, &Observation::default(), now);
    assert_eq!(restored.seed, "new");
    assert!(restored.managed_users.contains("a"));
}
