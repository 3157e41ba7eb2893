//! Tests the decisions about backups and backup schedules.

#![allow(clippy::unwrap_used, reason = "in a test an unwrap is an assertion")]

use std::collections::BTreeMap;
use std::time::Duration;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use metastore_operator_api::conditions;
use metastore_operator_api::{
    BackupSpec, BackupStatus, BackupStore, JobPhase, JobPodSettings, ScheduleSpec,
};
use metastore_operator_core::retention::RetentionCandidate;
use metastore_operator_core::{
    BackupAction, BackupObservation, BackupReport, BackupSource, JobPurpose, JobReport, JobState,
    ScheduleObservation, ScheduledBackup, VerifyReport, awaited_job, decide_backup,
    decide_schedule, is_uploaded_by,
};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::json;

/// A backup must finish within this many steps, even if its Jobs fail or disappear.
const MAX_STEPS: usize = 60;
const RUNS: u64 = 500;
const HOUR: SignedDuration = SignedDuration::from_hours(1);

fn spec() -> BackupSpec {
    let spec = json!({"clusterRef": {"name": "c"}, "storeRef": {"name": "s"}});
    serde_json::from_value(spec).unwrap()
}

fn observed() -> BackupObservation {
    BackupObservation {
        name: "first".into(),
        namespace: "n".into(),
        uid: "0123abcd-0000-4000-8000-000000000000".into(),
        generation: 1,
        status: BackupStatus::default(),
        is_expired: false,
        artifact_suffix: ".db.zst",
        source: Ok(BackupSource {
            member: "c-a".into(),
            version: None,
            cluster_id: "77".into(),
            pods: JobPodSettings::default(),
        }),
        job: JobState::Missing,
    }
}

fn now() -> Timestamp {
    Timestamp::from_second(1_800_000_000).unwrap()
}

/// A model of a backup, its artifact and its Jobs, which fail or disappear at random.
struct World {
    spec: BackupSpec,
    observed: BackupObservation,
    jobs: BTreeMap<&'static str, JobState>,
    has_artifact: bool,
    is_deleted: bool,
    now: Timestamp,
}

impl World {
    fn step(&mut self, random: &mut StdRng) {
        self.now += SignedDuration::from_secs(15);
        let awaited = awaited_job(&self.observed.status, self.observed.is_expired, self.now);
        for (purpose, job) in &mut self.jobs {
            if *job == JobState::Running && random.random_bool(0.5) {
                *job = random_job_outcome(purpose, random);
                self.has_artifact = match *purpose {
                    "backup" => true,
                    "delete" if matches!(job, JobState::Succeeded(_)) => false,
                    _ => self.has_artifact,
                };
            }
        }
        let job = awaited.and_then(|purpose| self.jobs.get(purpose.as_str()));
        self.observed.job = job.cloned().unwrap_or(JobState::Missing);
        let decision = decide_backup(&self.spec, &self.observed, self.now);
        match decision.action {
            BackupAction::Wait(_) => {}
            BackupAction::Delete => self.is_deleted = true,
            BackupAction::StartJob { purpose, .. } => {
                self.jobs.insert(purpose.as_str(), JobState::Running);
            }
        }
        // The operator may crash before it writes the status.
        if random.random_bool(0.8) {
            self.observed.status = decision.status;
        }
    }
}

fn random_job_outcome(purpose: &str, random: &mut StdRng) -> JobState {
    JobState::Succeeded(match (random.random_range(0..6), purpose) {
        (0, _) => return JobState::Failed("disk full".into()),
        // Kubernetes has deleted the Job or its Pod.
        (1, _) => return JobState::Missing,
        (2, "backup" | "verify") => JobReport::Lost("no Pod".into()),
        (_, "backup") => JobReport::Backup(BackupReport {
            artifact: "n/c/77/first-0123abcd.db.zst".into(),
            revision: 5,
            ..BackupReport::default()
        }),
        (_, "verify") => JobReport::Verify(VerifyReport::default()),
        _ => JobReport::Done,
    })
}

/// A backup always finishes, so it cannot block its schedule. Once it expires, its artifact is
/// deleted, and then the `MetaStoreBackup`.
#[test]
fn every_backup_finishes_and_is_deleted_on_expiry() {
    for seed in metastore_mutations::seeds(RUNS).with_regressions(&[14299682808861080638]) {
        let mut random = StdRng::seed_from_u64(seed);
        let mut world = World {
            spec: spec(),
            observed: observed(),
            jobs: BTreeMap::new(),
            has_artifact: false,
            is_deleted: false,
            now: now(),
        };
        let is_finished = |world: &World| {
            matches!(
                world.observed.status.phase,
                JobPhase::Succeeded | JobPhase::Failed
            )
        };

        for _ in 0..MAX_STEPS {
            world.step(&mut random);
        }
        assert!(
            is_finished(&world),
            "seed {seed}: {:?}",
            world.observed.status
        );

        world.observed.is_expired = true;
        for _ in 0..MAX_STEPS {
            if !world.is_deleted {
                // Kubernetes garbage-collects the failed delete Job, so a new one can retry.
                if let Some(JobState::Failed(_)) = world.jobs.get("delete") {
                    world.jobs.remove("delete");
                }
                // The backoff between failed deletions grows to a week.
                world.now += 7 * 24 * HOUR;
                world.step(&mut random);
            }
        }
        assert!(world.is_deleted, "seed {seed}: the backup was not deleted");
        assert!(
            !world.has_artifact,
            "seed {seed}: the artifact was not deleted"
        );
    }
}

#[test]
fn lost_report_fails_the_backup_with_a_message() {
    let mut observed = observed();
    observed.status.phase = JobPhase::Running;
    observed.job = JobState::Succeeded(JobReport::Lost("no Pod".into()));
    let decision = decide_backup(&spec(), &observed, now());
    assert_eq!(decision.status.phase, JobPhase::Failed);
    let condition = &decision.status.conditions[0];
    assert_eq!(condition.type_, conditions::COMPLETE);
    assert!(condition.message.contains("no Pod"), "{condition:?}");
}

#[test]
fn backup_is_verified_only_if_its_data_was_compared() {
    for (is_compared, expected) in [(true, "True"), (false, "Unknown")] {
        let mut observed = observed();
        observed.status.phase = JobPhase::Verifying;
        let report = VerifyReport {
            is_compared,
            ..VerifyReport::default()
        };
        observed.job = JobState::Succeeded(JobReport::Verify(report));
        let status = decide_backup(&spec(), &observed, now()).status;
        assert_eq!(status.phase, JobPhase::Succeeded);
        let verified = status
            .conditions
            .iter()
            .find(|c| c.type_ == conditions::VERIFIED);
        assert_eq!(verified.unwrap().status, expected);
    }
}

/// Users must not have to inspect Pods to find a misspelled Secret, a missing image or a lack of
/// capacity.
#[test]
fn backup_reports_why_its_job_is_pending() {
    let mut observed = observed();
    let mut reconcile = |job: JobState| {
        observed.job = job;
        let status = decide_backup(&spec(), &observed, now()).status;
        observed.status = status.clone();
        let condition = status.conditions[0].clone();
        (status.phase, condition.reason, condition.message)
    };
    reconcile(JobState::Missing);
    let why = "CreateContainerConfigError: secret \"bucket\" not found";
    let (phase, reason, message) = reconcile(JobState::Waiting(why.into()));
    assert_eq!(
        (phase, reason.as_str(), message.as_str()),
        (JobPhase::Running, "JobPending", why)
    );
    let (_, reason, _) = reconcile(JobState::Running);
    assert_eq!(reason, "Unknown", "the Job is no longer pending");
    reconcile(JobState::Waiting(why.into()));
    let (phase, _, message) = reconcile(JobState::Failed("it took too long".into()));
    assert_eq!(phase, JobPhase::Failed);
    assert!(
        message.contains("too long") && message.contains(why),
        "{message}"
    );
}

/// Returns the artifact path for a new backup object.
fn new_artifact(spec: &BackupSpec, observed: &BackupObservation) -> String {
    match decide_backup(spec, observed, now()).action {
        BackupAction::StartJob {
            purpose: JobPurpose::Backup,
            artifact,
            ..
        } => artifact,
        other => panic!("{other:?}"),
    }
}

#[test]
fn artifact_suffix_reflects_compression_and_encryption() {
    for (store, suffix) in [
        (json!({}), ".db.zst"),
        (json!({"compression": "Off"}), ".db"),
        (json!({"encryptionKeyRef": {"name": "k"}}), ".db.zst.age"),
    ] {
        let store: BackupStore = serde_json::from_value(store).unwrap();
        let observed = BackupObservation {
            artifact_suffix: store.artifact_suffix(),
            ..observed()
        };
        let artifact = new_artifact(&spec(), &observed);
        assert_eq!(artifact, format!("n/c/77/first-0123abcd{suffix}"));
        assert!(is_uploaded_by(&artifact, &observed.uid));
        assert!(!is_uploaded_by(
            &artifact,
            "4567cdef-0000-4000-8000-000000000000"
        ));
    }
}

/// A `MetaStoreBackup` is deleted and reapplied. The original's artifact may be the only good
/// backup.
#[test]
fn recreated_backup_does_not_overwrite_the_stored_artifact() {
    let recreated = BackupObservation {
        uid: "4567cdef-0000-4000-8000-000000000000".into(),
        ..observed()
    };
    let artifacts = [observed(), recreated].map(|observed| new_artifact(&spec(), &observed));
    assert_ne!(artifacts[0], artifacts[1]);
}

/// With write-only credentials, a common defense against ransomware, no expired backup can be
/// deleted.
#[test]
fn failed_deletion_backs_off_and_is_reported() {
    let mut observed = observed();
    observed.status.cluster_id = Some("77".into());
    observed.status.phase = JobPhase::Succeeded;
    observed.is_expired = true;

    let end = now() + SignedDuration::from_hours(90 * 24);
    let mut now = now();
    let mut attempts = 0;
    let mut passes = 0;
    while now < end {
        let decision = decide_backup(&spec(), &observed, now);
        observed.status = decision.status;
        passes += 1;
        match decision.action {
            BackupAction::StartJob { .. } => {
                attempts += 1;
                observed.job = JobState::Failed("AccessDenied".into());
            }
            BackupAction::Wait(Some(delay)) => {
                now += delay;
                observed.job = JobState::Missing;
            }
            other => panic!("{other:?}"),
        }
    }

    assert!((15..25).contains(&attempts), "{attempts} attempts");
    assert!(passes <= 3 * attempts, "{passes} passes");
    let condition = &observed.status.conditions[0];
    assert_eq!(condition.type_, conditions::DELETED);
    assert_eq!(condition.status, "False");
    assert_eq!(condition.message, "AccessDenied");

    observed.job = JobState::Succeeded(JobReport::Done);
    let decision = decide_backup(&spec(), &observed, now);
    assert_eq!(decision.action, BackupAction::Delete);
}

fn schedule() -> ScheduleSpec {
    let spec = json!({
        "clusterRef": {"name": "c"}, "schedule": "0 3 * * *", "storeRef": {"name": "s"},
    });
    serde_json::from_value(spec).unwrap()
}

fn scheduled_backup(name: &str, phase: JobPhase, run_now: Option<&str>) -> ScheduledBackup {
    ScheduledBackup {
        record: RetentionCandidate {
            name: name.into(),
            taken_at: now(),
            is_complete: phase == JobPhase::Succeeded,
            has_failed_verification: false,
            is_verified: phase == JobPhase::Succeeded,
        },
        is_own: true,
        phase,
        run_now: run_now.map(Into::into),
    }
}

#[test]
fn run_now_waits_for_the_running_backup_and_runs_once() {
    let mut observed = ScheduleObservation {
        name: "nightly".into(),
        created_at: Some(now()),
        run_now: Some("run-1".into()),
        backups: vec![scheduled_backup("nightly-1", JobPhase::Running, None)],
        ..ScheduleObservation::default()
    };
    let waiting = decide_schedule(&schedule(), &observed, now());
    assert_eq!(waiting.new_backup, None);
    // A status that changed on every reconcile would trigger reconciles forever.
    observed.status = waiting.status;
    let later = now() + SignedDuration::from_secs(5);
    assert_eq!(
        decide_schedule(&schedule(), &observed, later).status,
        observed.status
    );

    observed.backups[0].phase = JobPhase::Succeeded;
    let triggered = decide_schedule(&schedule(), &observed, later);
    let (name, trigger) = triggered.new_backup.unwrap();
    assert_eq!(trigger.as_deref(), Some("run-1"));
    // The backup was created, but the status update was lost.
    observed
        .backups
        .push(scheduled_backup(&name, JobPhase::Pending, Some("run-1")));
    let after_crash = decide_schedule(&schedule(), &observed, later);
    assert_eq!(after_crash.new_backup, None);
    assert_eq!(after_crash.status.last_run_now.as_deref(), Some("run-1"));
}

#[test]
fn recreated_schedule_does_not_repeat_a_request_whose_backup_has_expired() {
    let mut observed = ScheduleObservation {
        name: "nightly".into(),
        created_at: Some(now()),
        run_now: Some("run-1".into()),
        ..ScheduleObservation::default()
    };
    observed.status = decide_schedule(&schedule(), &observed, now()).status;
    let later = now() + SignedDuration::from_hours(24);
    let scheduled = decide_schedule(&schedule(), &observed, later).new_backup;
    let (name, recorded) = scheduled.unwrap();

    observed.backups = vec![scheduled_backup(
        &name,
        JobPhase::Succeeded,
        recorded.as_deref(),
    )];
    observed.status = Default::default();
    observed.created_at = Some(later);
    assert_eq!(
        decide_schedule(&schedule(), &observed, later).new_backup,
        None
    );

    observed.run_now = Some("run-2".into());
    assert!(
        decide_schedule(&schedule(), &observed, later)
            .new_backup
            .is_some()
    );
}

#[test]
fn schedule_resumes_after_the_clock_moves_back() {
    let mut observed = ScheduleObservation {
        name: "nightly".into(),
        ..ScheduleObservation::default()
    };
    let future_time: Timestamp = "2027-06-01T03:00:00Z".parse().unwrap();
    observed.status.last_schedule_time = Some(Time(future_time));
    let mut run_at = |time: &str| {
        let decision = decide_schedule(&schedule(), &observed, time.parse().unwrap());
        observed.status = decision.status;
        decision.new_backup.map(|(name, _)| name)
    };
    assert_eq!(run_at("2026-12-20T02:00:00Z"), None);
    assert_eq!(run_at("2026-12-20T02:59:00Z"), None);
    let name = run_at("2026-12-20T03:00:01Z");
    assert_eq!(name.as_deref(), Some("nightly-20261220030000"));
}

#[test]
fn scheduled_backup_is_created_once_even_after_a_crash() {
    let created_at = "2026-12-19T12:00:00Z".parse().unwrap();
    let observed = ScheduleObservation {
        name: "nightly".into(),
        created_at: Some(created_at),
        ..ScheduleObservation::default()
    };
    let run_at = |time: &str| decide_schedule(&schedule(), &observed, time.parse().unwrap());
    let before = run_at("2026-12-20T02:59:00Z");
    assert_eq!(before.new_backup, None);
    assert!(before.requeue_after.unwrap() <= Duration::from_secs(61));
    let names =
        ["2026-12-20T03:00:01Z", "2026-12-20T03:04:00Z"].map(|time| run_at(time).new_backup);
    assert_eq!(names[0].as_ref().unwrap().0, "nightly-20261220030000");
    assert_eq!(names[0], names[1]);
}

#[test]
fn schedule_is_ready_unless_it_is_invalid() {
    let observed = ScheduleObservation {
        generation: 2,
        ..ScheduleObservation::default()
    };
    for (spec, expected) in [
        (schedule(), "Ready"),
        (
            ScheduleSpec {
                suspend: true,
                ..schedule()
            },
            "Ready",
        ),
        (
            ScheduleSpec {
                schedule: "nonsense".into(),
                ..schedule()
            },
            "Stalled",
        ),
    ] {
        let status = decide_schedule(&spec, &observed, now()).status;
        assert_eq!(status.observed_generation, Some(2));
        let active = status.conditions.iter().filter(|c| c.status == "True");
        assert_eq!(
            active.map(|c| c.type_.as_str()).collect::<Vec<_>>(),
            [expected]
        );
    }
}

#[test]
fn failed_or_unverified_backup_is_retried_with_backoff() {
    let yearly = ScheduleSpec {
        schedule: "0 0 1 6 *".into(),
        ..schedule()
    };
    for phase in [JobPhase::Failed, JobPhase::Succeeded] {
        let mut observed = ScheduleObservation {
            created_at: Some(now()),
            ..ScheduleObservation::default()
        };
        let mut time = now();
        let mut name = "first".to_owned();
        for minutes in [1, 2, 4, 8, 16, 32, 64, 128, 256, 360, 360] {
            let mut backup = scheduled_backup(&name, phase, None);
            backup.record.taken_at = time;
            backup.record.is_verified = false;
            observed.backups.push(backup);
            time += SignedDuration::from_mins(minutes);

            let early = decide_schedule(&yearly, &observed, time - SignedDuration::from_secs(1));
            assert_eq!(
                (early.new_backup, early.status.next_schedule_time),
                (None, Some(Time(time)))
            );
            assert!(
                early
                    .status
                    .conditions
                    .iter()
                    .any(|c| c.type_ == "Ready" && c.status == "False")
            );

            let retry = decide_schedule(&yearly, &observed, time);
            name = retry.new_backup.unwrap().0;
            observed.status = retry.status;
            assert!(
                observed
                    .backups
                    .iter()
                    .all(|backup| backup.record.name != name)
            );
        }

        let suspended = ScheduleSpec {
            suspend: true,
            ..yearly.clone()
        };
        assert_eq!(
            decide_schedule(&suspended, &observed, time).new_backup,
            None
        );
        for phase in [JobPhase::Running, JobPhase::Succeeded] {
            let mut backup = scheduled_backup(&name, phase, None);
            backup.record.taken_at = time;
            let mut observed = observed.clone();
            observed.backups.push(backup);
            assert_eq!(
                decide_schedule(&yearly, &observed, time + 24 * HOUR).new_backup,
                None
            );
        }
    }
}

#[test]
fn verified_backup_is_checked_at_growing_intervals() {
    let mut observed = observed();
    observed.status.phase = JobPhase::Verifying;
    observed.status.finished_at = Some(Time(now()));
    observed.job = JobState::Succeeded(JobReport::Verify(VerifyReport {
        is_compared: true,
        ..VerifyReport::default()
    }));

    let mut time = now();
    let mut hours = Vec::new();
    for _ in 0..15 {
        let decision = decide_backup(&spec(), &observed, time);
        observed.status = decision.status;
        observed.job = match decision.action {
            BackupAction::Wait(Some(delay)) => {
                time += delay;
                JobState::Missing
            }
            BackupAction::StartJob { purpose, .. } => {
                assert_eq!(awaited_job(&observed.status, false, time), Some(purpose));
                hours.push(time.duration_since(now()).as_hours());
                JobState::Succeeded(JobReport::Check(true))
            }
            other => panic!("{other:?}"),
        };
    }
    assert_eq!(hours, [2, 4, 8, 16, 32, 56, 80]);
}

#[test]
fn schedule_is_not_ready_while_its_store_cannot_be_written_to() {
    for (reason, status) in [("StoreUnusable", "False"), ("SeveralLines", "True")] {
        let check = serde_json::json!({"name": "s", "problem": {"reason": reason, "message": ""}});
        let observed = ScheduleObservation {
            store_check: serde_json::from_value(check).unwrap(),
            ..ScheduleObservation::default()
        };
        let conditions = decide_schedule(&schedule(), &observed, now())
            .status
            .conditions;
        let ready = conditions.iter().find(|it| it.type_ == "Ready");
        assert_eq!(ready.unwrap().status, status, "{reason}");
    }
}
