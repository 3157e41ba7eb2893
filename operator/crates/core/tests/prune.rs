//! Tests the retention of the backups that a cluster's predecessors took.

#![allow(clippy::unwrap_used, reason = "in a test an unwrap is an assertion")]

use jiff::{SignedDuration, Timestamp};
use metastore_operator_api::RetentionSpec;
use metastore_operator_core::retention::{PruneRequest, plan_prune};
use metastore_operator_core::{BackupOrigin, Manifest, Predecessor, StoredBackup};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};

const OWN: &str = "c1";
const PREDECESSOR: &str = "a1";
const STRANGER: &str = "f1";
const RESTORE_DAY: i64 = 10;

fn day(number: i64) -> Timestamp {
    Timestamp::UNIX_EPOCH + SignedDuration::from_hours(24 * number)
}

/// A verified backup of the schedule `nightly`.
fn backup(cluster_id: &str, taken_on: i64) -> StoredBackup {
    let origin = BackupOrigin {
        schedule: Some("nightly".into()),
        abandoned_at: Some(day(taken_on + 2)),
        needs_verification: true,
        ..BackupOrigin::default()
    };
    StoredBackup {
        artifact: format!("n/c/{cluster_id}/{taken_on}"),
        taken_at: day(taken_on),
        manifest: Manifest {
            origin,
            is_verified: true,
            ..Manifest::default()
        },
    }
}

fn request(keep_last: u32) -> PruneRequest {
    PruneRequest {
        schedule: "nightly".into(),
        retention: RetentionSpec {
            keep_last,
            ..RetentionSpec::default()
        },
        time_zone: "UTC".into(),
        cluster_id: OWN.into(),
        predecessors: vec![Predecessor {
            id: PREDECESSOR.into(),
            restored_at: day(RESTORE_DAY),
        }],
        referenced: Vec::new(),
    }
}

#[test]
fn only_scheduled_backups_of_a_replaced_cluster_expire() {
    type Change = fn(&mut Vec<StoredBackup>, &mut PruneRequest);
    let cases: &[(&str, Change, &[i64])] = &[
        ("the two newest are kept", |_, _| {}, &[1, 2]),
        (
            "own backups have objects",
            |all, _| all.extend([15, 16].map(|day| backup(OWN, day))),
            &[1, 2, 3],
        ),
        (
            "an abandoned cluster",
            |all, _| all.push(backup(STRANGER, 0)),
            &[1, 2],
        ),
        (
            "a running cluster",
            |all, _| all.push(backup(STRANGER, 19)),
            &[],
        ),
        (
            "a drill",
            |all, _| all.push(backup(PREDECESSOR, RESTORE_DAY + 1)),
            &[],
        ),
        (
            "a weekly schedule",
            |all, _| all[2].manifest.origin.abandoned_at = Some(day(21)),
            &[],
        ),
        (
            "manual or pinned",
            |all, _| all[0].manifest.origin.schedule = None,
            &[2],
        ),
        (
            "another schedule",
            |all, _| all[0].manifest.origin.schedule = Some("hourly".into()),
            &[2],
        ),
        (
            "being restored",
            |all, request| request.referenced = vec![all[1].artifact.clone()],
            &[1],
        ),
        (
            "backed up elsewhere",
            |all, _| all.retain(|it| it.cluster_id() == OWN),
            &[],
        ),
        (
            "never restored",
            |_, request| request.predecessors.clear(),
            &[],
        ),
        (
            "an unverified one displaces none",
            |all, _| all[3].manifest.is_verified = false,
            &[1],
        ),
        (
            "a daily rule",
            |_, request| request.retention.daily = 3,
            &[1],
        ),
    ];
    for (name, change, expected) in cases {
        let mut stored = Vec::from([1, 2, 3].map(|day| backup(PREDECESSOR, day)));
        stored.push(backup(OWN, 19));
        let mut request = request(2);
        change(&mut stored, &mut request);

        let (expired, report) = plan_prune(&stored, &request, day(20));
        let expected: Vec<_> = expected
            .iter()
            .map(|day| backup(PREDECESSOR, *day).artifact)
            .collect();
        assert_eq!(expired, expected, "{name}: {report:?}");
        assert_eq!(
            report.covered_ids.is_empty(),
            expired.is_empty(),
            "{name}: {report:?}"
        );
    }
}

fn random_backups(random: &mut StdRng) -> Vec<StoredBackup> {
    let mut stored = Vec::new();
    for taken_on in 0..20 {
        let ids = match taken_on {
            _ if random.random_bool(0.1) => [PREDECESSOR, STRANGER],
            ..=RESTORE_DAY => [PREDECESSOR; 2],
            _ => [OWN; 2],
        };
        let mut backup = backup(ids.choose(random).unwrap(), taken_on);
        let schedules = [
            None,
            Some("hourly"),
            Some("nightly"),
            Some("nightly"),
            Some("nightly"),
        ];
        backup.manifest.origin.schedule = schedules.choose(random).unwrap().map(Into::into);
        backup.manifest.is_verified = random.random_bool(0.8);
        stored.push(backup);
    }
    stored
}

#[test]
fn pruning_is_safe_in_any_directory() {
    let mut deletions = 0;
    for seed in metastore_mutations::seeds(1000) {
        let mut random = StdRng::seed_from_u64(seed);
        let stored = random_backups(&mut random);
        let mut request = request(random.random_range(0..8));
        request.referenced = vec![stored.choose(&mut random).unwrap().artifact.clone()];
        let now = day(random.random_range(20..23));

        let (expired, report) = plan_prune(&stored, &request, now);
        let (deleted, kept): (Vec<_>, Vec<_>) = stored
            .iter()
            .cloned()
            .partition(|it| expired.contains(&it.artifact));
        deletions += deleted.len();

        let is_scheduled =
            |it: &StoredBackup| it.manifest.origin.schedule.as_deref() == Some("nightly");
        let is_running = |it: &StoredBackup| {
            it.cluster_id() != OWN && it.manifest.origin.abandoned_at > Some(now)
        };
        let went_on =
            |it: &StoredBackup| it.cluster_id() == PREDECESSOR && it.taken_at > day(RESTORE_DAY);
        let must_keep_all = stored.iter().any(|it| is_running(it) || went_on(it));
        for backup in &deleted {
            let may_delete = backup.cluster_id() == PREDECESSOR
                && is_scheduled(backup)
                && !request.referenced.contains(&backup.artifact);
            assert!(
                may_delete && !must_keep_all,
                "SEED={seed}: {}",
                backup.artifact
            );
        }

        let good = stored.iter().rev().filter(|it| {
            it.cluster_id() != STRANGER && is_scheduled(it) && it.manifest.is_verified
        });
        for backup in good.take(request.retention.keep_last.max(1) as usize) {
            assert!(
                kept.contains(backup),
                "SEED={seed}: a rule keeps {}",
                backup.artifact
            );
        }

        let (again, second_report) = plan_prune(&kept, &request, now);
        assert_eq!(
            (again.len(), second_report.remaining),
            (0, report.remaining),
            "SEED={seed}"
        );
    }
    assert!(deletions > 0);
}

#[test]
fn a_restore_extends_the_chain_of_predecessors_up_to_a_limit() {
    let mut manifest = Manifest::default();
    assert_eq!(
        manifest.predecessors_after_restore(day(0)),
        [],
        "restored from a history archive"
    );

    for id in 1..=20 {
        manifest.report.artifact = format!("n/c/{id}/b.db");
        manifest.origin.predecessors = manifest.predecessors_after_restore(day(id));
    }
    let expected = (5..=20).map(|id| Predecessor {
        id: id.to_string(),
        restored_at: day(id),
    });
    assert_eq!(manifest.origin.predecessors, expected.collect::<Vec<_>>());
}
