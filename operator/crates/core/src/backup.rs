//! The state machine of a backup: its Jobs, its artifact and its expiry.

use std::time::Duration;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use metastore_operator_api::conditions::{self, reasons};
use metastore_operator_api::{BackupSpec, BackupStatus, JobPhase, JobPodSettings};

use crate::job::{BackupReport, JobPurpose, JobReport, JobState};
use crate::readiness::{Readiness, condition};

/// Requeue interval while a Job is running. Only a fallback for missed watch events.
const JOB_POLL_INTERVAL: Duration = Duration::from_secs(15);
/// Poll interval for changes that produce no watch event.
const WAIT_INTERVAL: Duration = Duration::from_secs(10);
/// Minimum delay between attempts to delete an artifact. The delay grows with the time since the
/// first failure.
const MIN_DELETION_BACKOFF: SignedDuration = SignedDuration::from_hours(1);
/// Maximum delay between attempts to delete an artifact.
const MAX_DELETION_BACKOFF: SignedDuration = SignedDuration::from_hours(7 * 24);
/// Minimum time between two checks that an artifact still exists. It exceeds the TTL of the last
/// check's Job, whose result would otherwise be used again.
const MIN_CHECK_INTERVAL: SignedDuration = SignedDuration::from_hours(2);
const MAX_CHECK_INTERVAL: SignedDuration = SignedDuration::from_hours(24);
/// Maximum delay before retrying a Job that the API server rejected.
const MAX_REJECTION_BACKOFF: Duration = Duration::from_secs(300);
/// How many characters of the object's UID go into the artifact path.
const UID_PREFIX_LEN: usize = 8;

/// The observed state of a backup.
#[derive(Clone, Debug)]
pub struct BackupObservation {
    /// Object name.
    pub name: String,
    /// Object namespace.
    pub namespace: String,
    /// Object UID.
    pub uid: String,
    /// The object's `metadata.generation`.
    pub generation: i64,
    /// The current status.
    pub status: BackupStatus,
    /// Whether the backup is marked as expired, and must be deleted.
    pub is_expired: bool,
    /// The file name suffix of artifacts in the backup store.
    pub artifact_suffix: &'static str,
    /// The source of the data, or a condition reason and message if no member can be backed up.
    pub source: Result<BackupSource, (&'static str, String)>,
    /// State of the Job named by [`awaited_job`].
    pub job: JobState,
}

/// Where a backup reads from.
#[derive(Clone, Debug)]
pub struct BackupSource {
    /// The member to read from.
    pub member: String,
    /// That member's MetaStore version.
    pub version: Option<String>,
    /// Cluster id in hexadecimal.
    pub cluster_id: String,
    /// Pod settings for the cluster's backup Jobs.
    pub pods: JobPodSettings,
}

/// The next step for a backup. Idempotent.
#[derive(Clone, Debug, PartialEq)]
pub enum BackupAction {
    /// Requeue after this interval or, if `None`, when the object changes.
    Wait(Option<Duration>),
    /// Start a Job for an artifact. Only [`JobPurpose::Backup`] reads from a member.
    StartJob {
        /// What the Job does.
        purpose: JobPurpose,
        /// Artifact path, relative to the store's prefix.
        artifact: String,
        /// The member to read from, or empty.
        member: String,
    },
    /// Delete the object, now that its artifact is gone.
    Delete,
}

/// The next step and the resulting status.
#[derive(Clone, Debug, PartialEq)]
pub struct BackupDecision {
    /// The step to perform.
    pub action: BackupAction,
    /// The status to write afterwards.
    pub status: BackupStatus,
}

/// Returns the Job that the next step depends on, if any.
pub fn awaited_job(status: &BackupStatus, is_expired: bool, now: Timestamp) -> Option<JobPurpose> {
    if is_expired {
        // The cluster id is set once a backup has started. Even a failed backup may have uploaded
        // something.
        return status.cluster_id.is_some().then_some(JobPurpose::Delete);
    }
    match status.phase {
        JobPhase::Pending | JobPhase::Running => Some(JobPurpose::Backup),
        JobPhase::Verifying => Some(JobPurpose::Verify),
        JobPhase::Succeeded if status.unconfirmed => Some(JobPurpose::Check),
        JobPhase::Succeeded | JobPhase::Failed | JobPhase::Rejected => {
            let is_due = next_check(status).is_some_and(|at| at <= now);
            is_due.then_some(JobPurpose::Check)
        }
    }
}

/// Returns when to check next that the artifact of a verified backup still exists. A lifecycle rule
/// or a person may have deleted it. The interval grows with the backup's age, because each check
/// starts a Pod.
fn next_check(status: &BackupStatus) -> Option<Timestamp> {
    if !status.has_condition(conditions::VERIFIED, "True") && !is_lost(status) {
        return None;
    }

    let finished_at = status.finished_at.as_ref()?.0;
    let last = status.checked_at.as_ref().map_or(finished_at, |at| at.0);
    // A failed check makes BackupHealthy false, and the store may only have been unreachable.
    let age = if status.has_condition(conditions::STORED, "Unknown") {
        SignedDuration::ZERO
    } else {
        last.duration_since(finished_at)
    };
    last.checked_add(age.clamp(MIN_CHECK_INTERVAL, MAX_CHECK_INTERVAL))
        .ok()
}

/// Whether the backup was verified, but the latest conclusive check did not find its artifact.
fn is_lost(status: &BackupStatus) -> bool {
    let mut all = status.conditions.iter();
    all.any(|it| it.type_ == conditions::VERIFIED && it.reason == reasons::ARTIFACT_UNAVAILABLE)
}

/// Serializes a backup's outcome for its annotation. Returns `None` while there is no new outcome.
pub fn serialize_backup_outcome(status: &BackupStatus) -> Option<String> {
    if matches!(status.phase, JobPhase::Pending | JobPhase::Running) || status.unconfirmed {
        return None;
    }
    serde_json::to_string(&BackupStatus {
        pods: None,
        checked_at: None,
        ..status.clone()
    })
    .ok()
}

/// Restores the status of a recreated backup from its annotation. Anyone who creates a backup can
/// set that annotation, so the Pod settings in it are ignored. An artifact of another namespace is
/// rejected, because expiry would delete it.
///
/// Returns `None` for a renamed copy of a backup, which needs an artifact of its own.
pub fn recreated_backup_status(
    outcome: &str,
    namespace: &str,
    name: &str,
    now: Timestamp,
) -> Option<BackupStatus> {
    let status: BackupStatus = serde_json::from_str(outcome).ok()?;
    if let Some(path) = &status.artifact {
        let (stem, _uid) = path.rsplit_once('-')?;
        if !stem.ends_with(&format!("/{name}")) {
            return None;
        }
        // Reject the backup instead of returning `None`: running it again would store today's data
        // under an old backup's name.
        if !path.starts_with(&format!("{namespace}/")) || path.contains("..") {
            let message = format!(
                "the artifact {path} belongs to another namespace: to restore it, name it in \
                 source.artifact instead"
            );
            let kind = conditions::COMPLETE;
            let reason = reasons::ALREADY_STARTED;
            return Some(BackupStatus {
                phase: JobPhase::Rejected,
                conditions: vec![condition(kind, Some(false), reason, message, 1, &[], now)],
                ..BackupStatus::default()
            });
        }
    }

    let is_valid_id = |id: &String| u64::from_str_radix(id, 16).is_ok();
    let unconfirmed = status.phase == JobPhase::Succeeded;
    status
        .cluster_id
        .iter()
        .all(is_valid_id)
        .then_some(BackupStatus {
            pods: None,
            unconfirmed,
            ..status
        })
}

/// Whether the backup object with this UID uploaded the artifact. This is false for a recreated
/// object, whose original may still exist in another Kubernetes cluster and need the artifact.
pub fn is_uploaded_by(artifact: &str, uid: &str) -> bool {
    artifact
        .rsplit_once('-')
        .is_some_and(|(_, end)| end.split('.').next() == Some(uid_prefix(uid)))
}

fn uid_prefix(uid: &str) -> &str {
    uid.get(..UID_PREFIX_LEN).unwrap_or(uid)
}

/// Decides the next step for a backup. A pure function.
pub fn decide_backup(
    spec: &BackupSpec,
    observed: &BackupObservation,
    now: Timestamp,
) -> BackupDecision {
    let mut transition = BackupTransition::new(spec, observed, now);
    let action = if observed.is_expired {
        transition.expire()
    } else {
        match observed.status.phase {
            JobPhase::Pending => transition.begin(),
            JobPhase::Running => transition.poll_backup(),
            JobPhase::Verifying => transition.poll_verification(),
            JobPhase::Succeeded if observed.status.unconfirmed => transition.poll_check(),
            JobPhase::Succeeded | JobPhase::Failed | JobPhase::Rejected => {
                transition.poll_periodic_check()
            }
        }
    };

    let action = match (action, next_check(&transition.status)) {
        (BackupAction::Wait(None), Some(at)) => {
            let delay = at.duration_since(now).max(SignedDuration::ZERO);
            BackupAction::Wait(Some(delay.unsigned_abs() + WAIT_INTERVAL))
        }
        (action, _) => action,
    };
    BackupDecision {
        action,
        status: transition.into_status(),
    }
}

/// Returns the status and the exponential retry delay after the API server rejected a backup's Job.
pub fn status_after_rejected_job(
    spec: &BackupSpec,
    observed: &BackupObservation,
    purpose: JobPurpose,
    rejection: &str,
    now: Timestamp,
) -> (BackupStatus, Duration) {
    let mut transition = BackupTransition::new(spec, observed, now);
    let (kind, is_true) = match purpose {
        JobPurpose::Backup => (conditions::COMPLETE, None),
        JobPurpose::Verify => (conditions::VERIFIED, None),
        JobPurpose::Delete => (conditions::DELETED, Some(false)),
        JobPurpose::Check if observed.status.unconfirmed => {
            transition.report_check(Some(rejection));
            return (transition.into_status(), MAX_REJECTION_BACKOFF);
        }
        JobPurpose::Check => {
            transition.record_check(Err(rejection));
            return (transition.into_status(), MAX_REJECTION_BACKOFF);
        }
    };
    transition.set_condition(kind, is_true, reasons::JOB_PENDING, rejection);
    let delay = transition.age_of_last_condition().unsigned_abs();
    (
        transition.into_status(),
        delay.clamp(WAIT_INTERVAL, MAX_REJECTION_BACKOFF),
    )
}

struct BackupTransition<'a> {
    spec: &'a BackupSpec,
    observed: &'a BackupObservation,
    now: Timestamp,
    status: BackupStatus,
    /// Overrides the readiness that follows from the phase.
    readiness: Option<Readiness>,
}

impl<'a> BackupTransition<'a> {
    fn new(spec: &'a BackupSpec, observed: &'a BackupObservation, now: Timestamp) -> Self {
        let observed_generation = Some(observed.generation);
        let status = BackupStatus {
            observed_generation,
            ..observed.status.clone()
        };
        Self {
            spec,
            observed,
            now,
            status,
            readiness: None,
        }
    }

    /// Runs the Job that looks for the artifact of a verified backup, if that is due.
    fn poll_periodic_check(&mut self) -> BackupAction {
        if next_check(&self.status).is_none_or(|at| at > self.now) {
            return BackupAction::Wait(None);
        }

        let observed = self.observed;
        match &observed.job {
            JobState::Missing => return self.start_job(JobPurpose::Check),
            JobState::Succeeded(JobReport::Check(exists)) => self.record_check(Ok(*exists)),
            JobState::Succeeded(JobReport::Lost(why)) => self.record_check(Err(why)),
            // The artifact may well exist, but a restore would fail as this Job has.
            JobState::Failed(why) => {
                self.status.checked_at = Some(Time(self.now));
                let reason = reasons::ARTIFACT_UNAVAILABLE;
                self.set_condition(conditions::STORED, None::<bool>, reason, why);
            }
            JobState::Running | JobState::Waiting(_) | JobState::Succeeded(_) => {
                return BackupAction::Wait(Some(JOB_POLL_INTERVAL));
            }
        }
        BackupAction::Wait(None)
    }

    /// Records whether the artifact exists. A backup recovers if its artifact comes back, because
    /// the store may only have been misconfigured.
    fn record_check(&mut self, exists: Result<bool, &str>) {
        self.status.checked_at = Some(Time(self.now));
        let exists = match exists {
            Ok(exists) => exists,
            Err(why) => {
                return self.set_condition(conditions::STORED, None::<bool>, reasons::UNKNOWN, why);
            }
        };

        let (phase, reason, verb) = if exists {
            (JobPhase::Succeeded, reasons::AS_EXPECTED, "is")
        } else {
            (JobPhase::Failed, reasons::ARTIFACT_UNAVAILABLE, "is not")
        };
        let message = format!("{} {verb} in the backup store", self.artifact());
        if self.status.phase != phase {
            self.status.phase = phase;
            self.set_condition(conditions::VERIFIED, exists, reason, &message);
        }
        self.set_condition(conditions::STORED, exists, reason, message);
    }

    /// Runs the Job that looks for the artifact of a recreated backup. A failed Job is repeated
    /// after its TTL.
    fn poll_check(&mut self) -> BackupAction {
        let problem = match &self.observed.job {
            JobState::Missing => {
                self.report_check(None);
                return self.start_job(JobPurpose::Check);
            }
            JobState::Succeeded(JobReport::Check(exists)) => {
                self.finish_check(*exists);
                return BackupAction::Wait(Some(WAIT_INTERVAL));
            }
            JobState::Waiting(why)
            | JobState::Failed(why)
            | JobState::Succeeded(JobReport::Lost(why)) => Some(why.as_str()),
            JobState::Running | JobState::Succeeded(_) => None,
        };
        self.report_check(problem);
        BackupAction::Wait(Some(JOB_POLL_INTERVAL))
    }

    fn report_check(&mut self, problem: Option<&str>) {
        let step = "looking for the artifact in the backup store";
        let message = problem.map_or(step.to_owned(), |problem| format!("{step}: {problem}"));
        self.readiness = Some(Readiness::unknown(reasons::RECREATED, message));
    }

    fn finish_check(&mut self, exists: bool) {
        if exists {
            self.status.unconfirmed = false;
            self.status.checked_at = Some(Time(self.now));
            return;
        }

        // Not Failed: the backup itself succeeded, and the store may only be misconfigured.
        self.status.phase = JobPhase::Rejected;
        self.status
            .conditions
            .retain(|old| old.type_ != conditions::VERIFIED);
        let message = format!("{} is not in the backup store", self.artifact());
        self.set_condition(
            conditions::COMPLETE,
            false,
            reasons::ARTIFACT_UNAVAILABLE,
            message,
        );
    }

    fn into_status(mut self) -> BackupStatus {
        let conditions = &mut self.status.conditions;
        let find = |kind: &str| conditions.iter().find(|condition| condition.type_ == kind);
        let latest = find(conditions::VERIFIED).or_else(|| find(conditions::COMPLETE));
        let message = latest
            .map(|condition| condition.message.clone())
            .unwrap_or_default();
        let previous = &self.observed.status.conditions;
        let readiness = self
            .readiness
            .unwrap_or(Readiness::from_phase(self.status.phase, message));
        readiness.write(conditions, self.observed.generation, previous, self.now);
        self.status
    }

    fn set_condition(
        &mut self,
        kind: &str,
        is_true: impl Into<Option<bool>>,
        reason: &str,
        message: impl Into<String>,
    ) {
        let generation = self.observed.generation;
        let old = &self.status.conditions;
        let new = condition(
            kind,
            is_true.into(),
            reason,
            message.into(),
            generation,
            old,
            self.now,
        );
        self.status.conditions.retain(|old| old.type_ != kind);
        self.status.conditions.push(new);
    }

    fn age_of_last_condition(&self) -> SignedDuration {
        let last = self.status.conditions.last();
        let since = last.map_or(self.now, |condition| condition.last_transition_time.0);
        self.now.duration_since(since)
    }

    fn begin(&mut self) -> BackupAction {
        let source = match &self.observed.source {
            Ok(source) => source.clone(),
            Err((reason, message)) => {
                self.set_condition(conditions::COMPLETE, false, reason, message);
                return BackupAction::Wait(Some(WAIT_INTERVAL));
            }
        };
        self.status.phase = JobPhase::Running;
        self.status.cluster_id = Some(source.cluster_id);
        self.status.server_version = source.version;
        self.status.pods = Some(source.pods);
        self.status.started_at = Some(Time(self.now));
        let message = format!("reading from {}", source.member);
        self.set_condition(conditions::COMPLETE, false, reasons::UNKNOWN, message);
        // An operator that just crashed may already have created the Job, for another member. Jobs
        // are immutable, so keep the existing Job.
        match self.observed.job {
            JobState::Missing => BackupAction::StartJob {
                purpose: JobPurpose::Backup,
                artifact: self.artifact(),
                member: source.member,
            },
            _ => BackupAction::Wait(Some(JOB_POLL_INTERVAL)),
        }
    }

    /// Reports what the Job is waiting for, or that it is running again.
    fn report_job_progress(&mut self, kind: &str) {
        let mut conditions = self.status.conditions.iter();
        let was_pending = conditions.any(|c| c.type_ == kind && c.reason == reasons::JOB_PENDING);
        match &self.observed.job {
            JobState::Waiting(why) => {
                self.set_condition(kind, None::<bool>, reasons::JOB_PENDING, why)
            }
            _ if was_pending => {
                self.set_condition(kind, None::<bool>, reasons::UNKNOWN, "the Job is running")
            }
            _ => {}
        }
    }

    /// Returns the Job's failure message, plus the reason why it was pending, if it was.
    fn failure_message(&self, kind: &str, message: &str) -> String {
        let mut conditions = self.status.conditions.iter();
        let pending = conditions.find(|c| c.type_ == kind && c.reason == reasons::JOB_PENDING);
        match pending {
            Some(pending) => {
                format!(
                    "{message}. Before it failed, the Job was pending: {}",
                    pending.message
                )
            }
            None => message.to_owned(),
        }
    }

    fn poll_backup(&mut self) -> BackupAction {
        match &self.observed.job {
            JobState::Running | JobState::Waiting(_) => {
                self.report_job_progress(conditions::COMPLETE)
            }
            // The Job was deleted by hand, or never created because of a crash: start over.
            JobState::Missing => self.status.phase = JobPhase::Pending,
            JobState::Failed(message) => {
                self.status.phase = JobPhase::Failed;
                self.status.finished_at = Some(Time(self.now));
                let message = self.failure_message(conditions::COMPLETE, message);
                self.set_condition(conditions::COMPLETE, false, reasons::BACKUP_FAILED, message);
            }
            JobState::Succeeded(JobReport::Backup(report)) => return self.complete(report),
            JobState::Succeeded(report) => self.fail_on_lost_report(conditions::COMPLETE, report),
        }
        BackupAction::Wait(Some(JOB_POLL_INTERVAL))
    }

    fn complete(&mut self, report: &BackupReport) -> BackupAction {
        let status = &mut self.status;
        status.artifact = Some(report.artifact.clone());
        status.size_bytes = i64::try_from(report.size_bytes).ok();
        status.sha256 = Some(report.sha256.clone());
        status.revision = Some(report.revision);
        status.hash_kv = report.hash_kv;
        status.finished_at = Some(Time(self.now));
        let message = format!("{} holds revision {}", report.artifact, report.revision);
        self.set_condition(conditions::COMPLETE, true, reasons::AS_EXPECTED, message);
        if !self.spec.verify {
            self.status.phase = JobPhase::Succeeded;
            return BackupAction::Wait(None);
        }
        // Jobs are immutable, so the next pass first checks whether the verification Job already
        // exists.
        self.status.phase = JobPhase::Verifying;
        BackupAction::Wait(Some(WAIT_INTERVAL))
    }

    /// Returns the artifact path. It includes the cluster id and the object's UID, so a cluster or
    /// backup recreated under the same name never overwrites stored data.
    fn artifact(&self) -> String {
        let recorded = self.status.artifact.clone();
        recorded.unwrap_or_else(|| {
            let uid = uid_prefix(&self.observed.uid);
            format!(
                "{}/{}/{}/{}-{uid}{}",
                self.observed.namespace,
                self.spec.cluster_ref.name,
                self.status.cluster_id.as_deref().unwrap_or_default(),
                self.observed.name,
                self.observed.artifact_suffix
            )
        })
    }

    fn poll_verification(&mut self) -> BackupAction {
        match &self.observed.job {
            JobState::Running | JobState::Waiting(_) => {
                self.report_job_progress(conditions::VERIFIED);
                return BackupAction::Wait(Some(JOB_POLL_INTERVAL));
            }
            JobState::Missing => return self.start_job(JobPurpose::Verify),
            JobState::Failed(message) => {
                self.status.phase = JobPhase::Failed;
                let message = self.failure_message(conditions::VERIFIED, message);
                let reason = reasons::VERIFICATION_FAILED;
                self.set_condition(conditions::VERIFIED, false, reason, message);
            }
            JobState::Succeeded(JobReport::Verify(report)) => {
                self.status.phase = JobPhase::Succeeded;
                self.status.restore_seconds = Some(report.restore_seconds);
                let message = report.message.clone();
                let (is_verified, reason) = if report.is_compared {
                    (Some(true), reasons::AS_EXPECTED)
                } else {
                    (None, reasons::NOT_COMPARED)
                };
                self.set_condition(conditions::VERIFIED, is_verified, reason, message);
            }
            JobState::Succeeded(report) => self.fail_on_lost_report(conditions::VERIFIED, report),
        }
        BackupAction::Wait(None)
    }

    /// Fails a backup whose Job succeeded but whose report was lost with the Pod. Waiting would
    /// block the schedule forever, and the next backup is just as good.
    fn fail_on_lost_report(&mut self, kind: &str, report: &JobReport) {
        self.status.phase = JobPhase::Failed;
        let report = match report {
            JobReport::Lost(text) => text.clone(),
            other => format!("{other:?}"),
        };
        let message = format!("the Job succeeded, but its report was lost: {report}");
        self.set_condition(kind, false, reasons::UNKNOWN, message);
    }

    fn start_job(&self, purpose: JobPurpose) -> BackupAction {
        BackupAction::StartJob {
            purpose,
            artifact: self.artifact(),
            member: String::new(),
        }
    }

    /// Deletes an expired backup: first the artifact, then the object.
    fn expire(&mut self) -> BackupAction {
        if self.status.cluster_id.is_none() {
            return BackupAction::Delete;
        }
        match &self.observed.job {
            JobState::Succeeded(_) => BackupAction::Delete,
            JobState::Running => BackupAction::Wait(Some(JOB_POLL_INTERVAL)),
            JobState::Waiting(why) => {
                self.set_condition(conditions::DELETED, false, reasons::JOB_PENDING, why);
                BackupAction::Wait(Some(JOB_POLL_INTERVAL))
            }
            JobState::Failed(message) => BackupAction::Wait(Some(self.postpone_deletion(message))),
            JobState::Missing => match self.status.deletion_retry_at.take() {
                Some(retry_at) if retry_at.0 > self.now => {
                    let delay = retry_at.0.duration_since(self.now).unsigned_abs();
                    self.status.deletion_retry_at = Some(retry_at);
                    BackupAction::Wait(Some(delay))
                }
                _ => self.start_job(JobPurpose::Delete),
            },
        }
    }

    /// Reports that the artifact could not be deleted, and returns the requeue delay.
    fn postpone_deletion(&mut self, message: &str) -> Duration {
        self.set_condition(
            conditions::DELETED,
            false,
            reasons::DELETION_FAILED,
            message,
        );
        let delay = self.age_of_last_condition();
        let delay = delay.clamp(MIN_DELETION_BACKOFF, MAX_DELETION_BACKOFF);
        let next = Time(self.now + delay);
        let retry_at = self.status.deletion_retry_at.get_or_insert(next).0;
        let remaining = retry_at.duration_since(self.now).max(SignedDuration::ZERO);
        remaining.unsigned_abs().max(WAIT_INTERVAL)
    }
}
