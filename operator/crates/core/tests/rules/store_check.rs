//! The check of the backup stores that a cluster writes to.

use metastore_operator_core::{JobReport, StoreObservation};

use super::*;

struct Fixture {
    spec: ClusterSpec,
    observed: Observation,
}

impl Fixture {
    fn new() -> Self {
        let (spec, mut observed) = healthy_cluster(3);
        observed.stores = vec![StoreObservation {
            name: "s".into(),
            settings_hash: "first".into(),
            ..StoreObservation::default()
        }];
        Self { spec, observed }
    }

    /// Reconciles after this many minutes, with this Job. Returns whether a check starts, and the
    /// reason of BackupHealthy.
    fn pass(&mut self, minutes: u64, job: JobState) -> (bool, String) {
        self.observed.stores[0].job = job;
        let time = now() + Duration::from_mins(minutes);
        let decision = decide(&self.spec, &self.observed, time);
        let health = condition(&decision.status, conditions::BACKUP_HEALTHY);
        let reason = health.reason.clone();
        self.observed.previous_status = decision.status;
        (matches!(decision.action, Action::CheckStore { .. }), reason)
    }
}

fn passed() -> JobState {
    JobState::Succeeded(JobReport::Store(None))
}

#[test]
fn a_healthy_store_is_checked_at_first_use_after_a_change_and_every_six_hours() {
    let mut fixture = Fixture::new();
    assert_eq!(
        fixture.pass(0, JobState::Missing),
        (true, "NoSchedule".into())
    );
    assert!(!fixture.pass(0, JobState::Running).0);
    assert_eq!(fixture.pass(0, passed()), (false, "NoSchedule".into()));
    assert!(!fixture.pass(359, JobState::Missing).0);
    assert!(fixture.pass(361, JobState::Missing).0);

    fixture.observed.stores[0].settings_hash = "second".into();
    assert!(fixture.pass(1, JobState::Missing).0);
}

#[test]
fn a_problem_is_reported_until_a_check_passes() {
    let mut fixture = Fixture::new();
    let unusable = |starts| (starts, "StoreUnusable".to_owned());
    assert_eq!(
        fixture.pass(0, JobState::Failed("403".into())),
        unusable(false)
    );
    assert_eq!(fixture.pass(9, JobState::Missing), unusable(false));
    assert_eq!(fixture.pass(11, JobState::Missing), unusable(true));
    assert_eq!(fixture.pass(11, passed()).1, "NoSchedule");

    fixture.observed.stores[0].missing_secret = Some("s3".into());
    assert_eq!(fixture.pass(12, JobState::Missing), unusable(false));
}

#[test]
fn a_recovery_must_read_the_store_that_gets_the_newest_data() {
    let mut fixture = Fixture::new();
    let store = |name: &str| serde_json::json!({"storeRef": {"name": name}});
    let bootstrap = serde_json::json!({"restore": {"latestOrEmpty": store("old")}});
    fixture.spec.bootstrap = serde_json::from_value(bootstrap).unwrap();
    assert_eq!(fixture.pass(0, passed()).1, "OtherRecoveryStore");

    fixture.observed.stores.push(StoreObservation {
        name: "old".into(),
        is_recovery_source: true,
        ..StoreObservation::default()
    });
    assert_eq!(fixture.pass(0, passed()).1, "NoSchedule");

    fixture.spec.history = serde_json::from_value(store("s")).unwrap();
    assert_eq!(fixture.pass(0, passed()).1, "OtherRecoveryStore");
    fixture.spec.history = serde_json::from_value(store("old")).unwrap();
    assert_eq!(fixture.pass(0, passed()).1, "NotVerified");

    // An archive on a PVC is lost with the namespace.
    fixture.spec.history = serde_json::from_value(store("s")).unwrap();
    fixture.observed.stores[0].spec.pvc = Some(Default::default());
    assert_eq!(fixture.pass(0, passed()).1, "NotVerified");
}
