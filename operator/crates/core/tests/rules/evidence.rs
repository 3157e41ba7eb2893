//! A condition is True only if the observation confirms it. `simulation/` also checks conditions
//! against its model.

use metastore_operator_api::BackupSummary;
use metastore_operator_core::{
    BackupsObservation, ReconcileFailure, StorageState, status_after_failed_observation,
};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;

const HOUR: u64 = 3600;

/// The conditions that say that something is healthy.
const HEALTH: [&str; 7] = [
    "Available",
    "AllMembersReady",
    "AllMembersUpdated",
    "ClusterIDConsistent",
    "StorageHealthy",
    "BackupHealthy",
    "Ready",
];

/// A cluster with a verified backup, for which all of [`HEALTH`] is true.
fn backed_up_cluster() -> (ClusterSpec, Observation) {
    let (spec, mut observed) = healthy_cluster(3);
    let due = Some(now() + Duration::from_secs(HOUR));
    let backup = BackupSummary {
        last_verified: "b".into(),
        revision: 5,
        recovery_point: Time(ago(HOUR)),
    };
    observed.backups = BackupsObservation {
        has_schedule: true,
        next_due: due,
        last_verified: Some(backup),
        last_verified_until: due,
        ..BackupsObservation::default()
    };
    observed.previous_status = decide(&spec, &observed, ago(60)).status;
    (spec, observed)
}

fn true_conditions(status: &ClusterStatus) -> Vec<&'static str> {
    HEALTH
        .into_iter()
        .filter(|kind| condition(status, kind).status == "True")
        .collect()
}

fn claim(observed: &mut Observation, index: usize) -> &mut ClaimObservation {
    observed.members[index].claim.as_mut().unwrap()
}

fn raise(observed: &mut Observation, index: usize, kind: AlarmKind) {
    observed.alarms.push(Alarm {
        member_id: index as u64 + 1,
        kind,
    });
}

/// Something that goes wrong with the member at an index, and the conditions that it rules out.
type Problem = (fn(&mut Observation, usize), &'static [&'static str]);

const PROBLEMS: &[Problem] = &[
    (
        |it, index| fail_member(it, index + 1),
        &["AllMembersReady", "Ready"],
    ),
    (
        |it, index| it.members[index].probe = Probe::Failed("no route".into()),
        &["AllMembersReady", "Ready"],
    ),
    (
        |it, index| it.members[index].pod.as_mut().unwrap().is_ready = false,
        &["AllMembersReady", "Ready"],
    ),
    (
        |it, _| lose_quorum(it),
        &["Available", "AllMembersReady", "Ready"],
    ),
    (
        |it, _| {
            it.member_list = None;
            it.members
                .iter_mut()
                .for_each(|m| m.probe = Probe::Failed("no route".into()));
        },
        &[
            "Available",
            "AllMembersReady",
            "ClusterIDConsistent",
            "StorageHealthy",
            "Ready",
        ],
    ),
    (
        |it, _| it.persisted.as_mut().unwrap().cluster_id = Some(8),
        &["ClusterIDConsistent", "Available", "Ready"],
    ),
    (
        |it, _| it.missing_objects = vec!["Service/c".into()],
        &["Available", "Ready"],
    ),
    (
        |it, _| it.stale_objects = vec!["NetworkPolicy/c".into()],
        &["Ready"],
    ),
    (
        |it, _| it.name_conflicts = vec!["Service/c-peer".into()],
        &["Ready"],
    ),
    (
        |it, _| it.history.missing_store = Some("s".into()),
        &["Ready"],
    ),
    (
        |it, index| set_template_hash(&mut it.members[index], "old"),
        &["AllMembersUpdated", "Ready"],
    ),
    (
        |it, index| raise(it, index, AlarmKind::Nospace),
        &["StorageHealthy", "Ready"],
    ),
    (
        |it, index| raise(it, index, AlarmKind::Corrupt),
        &["StorageHealthy", "Ready"],
    ),
    (
        |it, index| it.members[index].storage = StorageState::Corrupt("bad block".into()),
        &["StorageHealthy", "AllMembersReady", "Ready"],
    ),
    (
        |it, index| claim(it, index).is_deleting = true,
        &["StorageHealthy", "Ready"],
    ),
    (
        |it, index| claim(it, index).capacity_bytes = 5 << 30,
        &["StorageHealthy", "Ready"],
    ),
    (|it, _| it.backups.last_verified = None, &["BackupHealthy"]),
    (
        |it, _| it.backups.last_verified_until = Some(ago(2 * HOUR)),
        &["BackupHealthy"],
    ),
    (
        |it, _| it.backups.next_due = Some(ago(2 * HOUR)),
        &["BackupHealthy"],
    ),
    (
        |it, _| it.backups.last_failed = Some("b".into()),
        &["BackupHealthy"],
    ),
    (
        |it, _| it.backups.verification_failed = Some("b".into()),
        &["BackupHealthy"],
    ),
    (
        |it, _| it.backups.schedule_problem = Some(("InvalidSchedule", String::new())),
        &["BackupHealthy"],
    ),
];

/// A problem must not be hidden by another problem, or by an earlier status.
#[test]
fn no_combination_of_problems_is_reported_as_healthy() {
    assert_eq!(
        true_conditions(&backed_up_cluster().1.previous_status),
        HEALTH
    );

    for seed in metastore_mutations::seeds(2000) {
        let mut random = StdRng::seed_from_u64(seed);
        let (mut spec, mut observed) = backed_up_cluster();
        spec.paused = random.random_bool(0.2);

        let mut ruled_out = Vec::new();
        for _ in 0..random.random_range(1..4) {
            let number = random.random_range(0..PROBLEMS.len());
            let (inject, kinds) = PROBLEMS[number];
            inject(&mut observed, random.random_range(0..3));
            ruled_out.extend(kinds.iter().map(|kind| (*kind, number)));
        }

        let status = decide(&spec, &observed, now()).status;
        let healthy = true_conditions(&status);
        for (kind, number) in &ruled_out {
            assert!(
                !healthy.contains(kind),
                "SEED={seed}: {kind} despite problem {number} of {ruled_out:?}"
            );
        }

        let forbidden = random
            .random_bool(0.5)
            .then(|| "pods is forbidden".to_owned());
        let failure = ReconcileFailure {
            message: "an error".into(),
            forbidden,
        };
        let status = status_after_failed_observation(&status, &failure, now());
        assert_eq!(
            true_conditions(&status),
            [""; 0],
            "SEED={seed}: after a failed observation"
        );
    }
}

#[test]
fn backup_health_follows_the_newest_verified_backup() {
    type Change = fn(&mut BackupsObservation);
    let cases: &[(Change, &str, &str)] = &[
        (|it| it.next_due = Some(ago(HOUR - 1)), "True", "AsExpected"),
        (|it| it.next_due = Some(ago(HOUR)), "False", "BackupOverdue"),
        (|it| it.last_verified = None, "Unknown", "NotVerified"),
        (
            |it| it.last_verified_until = Some(ago(HOUR)),
            "Unknown",
            "NotVerified",
        ),
        (
            |it| it.last_failed = Some("b".into()),
            "False",
            "BackupFailed",
        ),
        (
            |it| it.verification_failed = Some("b".into()),
            "False",
            "VerificationFailed",
        ),
        (
            |it| *it = BackupsObservation::default(),
            "Unknown",
            "NoSchedule",
        ),
    ];

    for (change, status, reason) in cases {
        let (spec, mut observed) = backed_up_cluster();
        change(&mut observed.backups);
        assert_condition(
            &decide(&spec, &observed, now()),
            "BackupHealthy",
            status,
            reason,
        );
    }
}

#[test]
fn nothing_is_true_of_a_cluster_without_members() {
    let decision = decide(
        &ClusterSpec {
            replicas: 3,
            ..ClusterSpec::default()
        },
        &Observation::default(),
        now(),
    );
    assert_eq!(true_conditions(&decision.status), [""; 0]);
    assert_eq!(condition_of(&decision, "MembersSpread").0, "Unknown");
}

#[test]
fn cluster_is_not_ready_until_all_volumes_have_the_new_storage_class() {
    let (mut spec, mut observed) = healthy_cluster(3);
    spec.storage.storage_class_name = Some("fast".into());
    claim(&mut observed, 2).storage_class = Some("slow".into());
    // The last replacement has finished, and the next one has not begun.
    observed.persisted.as_mut().unwrap().member_to_replace = Some("gone".into());
    assert_condition(
        &decide(&spec, &observed, now()),
        "Ready",
        "False",
        "ReplacingMember",
    );

    observed.persisted.as_mut().unwrap().member_to_replace = None;
    claim(&mut observed, 2).storage_class = Some("fast".into());
    assert_condition(
        &decide(&spec, &observed, now()),
        "Ready",
        "True",
        "AsExpected",
    );
}

#[test]
fn version_is_the_oldest_image_tag() {
    let (spec, mut observed) = healthy_cluster(3);
    assert_eq!(decide(&spec, &observed, now()).status.version, None);

    for (member, tag) in observed
        .members
        .iter_mut()
        .zip(["0.10.0", "0.9.1", "0.10.0"])
    {
        member.pod.as_mut().unwrap().image_tag = Some(tag.into());
    }
    let status = decide(&spec, &observed, now()).status;
    assert_eq!(status.version.as_deref(), Some("0.9.1"));
    assert_eq!(status.members[0].version.as_deref(), Some("0.10.0"));
}
