//! Prometheus metrics and the health checks.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;

use metastore_operator_api::conditions::{CLUSTER_CONDITIONS, reasons};
use metastore_operator_api::{ClusterStatus, names};
use metastore_operator_core::ClusterName;
use parking_lot::Mutex;
use prometheus::{
    HistogramOpts, HistogramVec, IntCounterVec, IntGauge, IntGaugeVec, Opts, Registry, TextEncoder,
};
use tokio::time::Instant;

/// The operator fails its liveness probe if it has been stuck for this long.
const STUCK_AFTER: Duration = Duration::from_secs(600);
/// Every cluster is requeued within a minute. It counts as stalled if none of its reconciliations
/// has finished for this long.
const STALLED_AFTER: Duration = Duration::from_secs(300);
/// A failing watch retries within this time, so a longer pause between errors means that it works.
const WATCH_RETRY_MAX: Duration = Duration::from_secs(90);
/// Single errors are normal, as when an API server restarts.
const WATCH_ERRORS_TOLERATED: Duration = Duration::from_secs(30);

/// The health of a controller's watches.
pub struct Watch {
    kind: String,
    /// `None` once the first list has arrived.
    unsynced_since: Mutex<Option<Instant>>,
    /// When the current streak of errors began, and its latest error.
    errors: Mutex<Option<(Instant, Instant)>>,
}

impl Watch {
    /// Records that the first list has arrived.
    pub fn record_sync(&self) {
        *self.unsynced_since.lock() = None;
    }

    /// Records a failed list or watch request.
    pub fn record_error(&self) {
        let now = Instant::now();
        let first = self.error_streak().map_or(now, |(first, _)| first);
        *self.errors.lock() = Some((first, now));
    }

    fn error_streak(&self) -> Option<(Instant, Instant)> {
        self.errors
            .lock()
            .filter(|(_, latest)| latest.elapsed() < WATCH_RETRY_MAX)
    }

    fn failing_for(&self) -> Option<Duration> {
        let streak = self
            .error_streak()
            .filter(|(first, latest)| *latest - *first >= WATCH_ERRORS_TOLERATED);
        let since = self
            .unsynced_since
            .lock()
            .or(streak.map(|(first, _)| first));
        since.map(|since| since.elapsed())
    }
}

/// Metrics of the operator.
pub struct Telemetry {
    registry: Registry,
    reconcile_duration: HistogramVec,
    actions: IntCounterVec,
    is_leader: IntGauge,
    conditions: IntGaugeVec,
    archive_behind: IntGaugeVec,
    last_backup: IntGaugeVec,
    expected_targets: IntGaugeVec,
    watch_healthy: IntGaugeVec,
    stalled_reconciles: IntGauge,
    undecodable_objects: IntGaugeVec,
    unready_users: IntGaugeVec,
    watches: Mutex<Vec<Arc<Watch>>>,
    /// When each cluster's last reconciliation finished, or its first one began.
    reconciled_at: Mutex<BTreeMap<ClusterName, Instant>>,
    /// When the current streak of failed reconciliations began, and when the latest one failed.
    failure_streak: Mutex<Option<(Instant, Instant)>>,
}

impl Telemetry {
    /// Creates and registers the metrics.
    ///
    /// # Errors
    /// Fails if a metric is invalid or registered twice, which is a bug.
    pub fn new() -> anyhow::Result<Self> {
        let registry = Registry::new();
        let reconcile_duration = HistogramVec::new(
            HistogramOpts::new(
                "metastore_operator_reconcile_duration_seconds",
                "Duration of cluster reconciliations.",
            ),
            &["outcome"],
        )?;
        let actions = IntCounterVec::new(
            Opts::new(
                "metastore_operator_actions_total",
                "Actions by kind and outcome.",
            ),
            &["action", "outcome"],
        )?;
        let is_leader = IntGauge::new(
            "metastore_operator_leader",
            "1 while this operator is the leader.",
        )?;
        let cluster_gauge = |name: &str, help: &str, labels: &[&str]| {
            let labels = [&["namespace", names::CLUSTER_METRIC_LABEL], labels].concat();
            let gauge = IntGaugeVec::new(Opts::new(name, help), &labels)?;
            registry.register(Box::new(gauge.clone())).map(|()| gauge)
        };
        let conditions = cluster_gauge(
            "metastore_operator_cluster_condition",
            "Conditions of clusters: 1 true, 0 false, -1 unknown.",
            &["condition"],
        )?;
        let archive_behind = cluster_gauge(
            "metastore_operator_archive_behind",
            "1 while a cluster's history archive is behind.",
            &[],
        )?;
        let last_backup = cluster_gauge(
            "metastore_operator_last_backup_timestamp_seconds",
            "Recovery point of the newest verified backup.",
            &[],
        )?;
        let expected_targets = cluster_gauge(
            "metastore_operator_expected_targets",
            "Members that Prometheus should discover through the PodMonitor of a cluster.",
            &[],
        )?;
        let watch_healthy = IntGaugeVec::new(
            Opts::new(
                "metastore_operator_watch_healthy",
                "0 while a watch of a controller is failing.",
            ),
            &["kind"],
        )?;
        let stalled_reconciles = IntGauge::new(
            "metastore_operator_stalled_reconciles",
            "Clusters that have not been reconciled for five minutes.",
        )?;
        let undecodable_objects = IntGaugeVec::new(
            Opts::new(
                "metastore_operator_undecodable_objects",
                "1 for each object that the operator skips because it cannot be decoded.",
            ),
            &["kind", "namespace", "name"],
        )?;
        let unready_users = IntGaugeVec::new(
            Opts::new(
                "metastore_operator_unready_users",
                "1 for each user that is not ready, unless it is only waiting for a cluster that \
                 is paused, hibernated or not yet cut over.",
            ),
            &["namespace", "name"],
        )?;

        registry.register(Box::new(unready_users.clone()))?;
        registry.register(Box::new(watch_healthy.clone()))?;
        registry.register(Box::new(stalled_reconciles.clone()))?;
        registry.register(Box::new(undecodable_objects.clone()))?;
        registry.register(Box::new(reconcile_duration.clone()))?;
        registry.register(Box::new(actions.clone()))?;
        registry.register(Box::new(is_leader.clone()))?;
        Ok(Self {
            registry,
            reconcile_duration,
            actions,
            is_leader,
            conditions,
            archive_behind,
            last_backup,
            expected_targets,
            watch_healthy,
            stalled_reconciles,
            undecodable_objects,
            unready_users,
            watches: Mutex::default(),
            reconciled_at: Mutex::default(),
            failure_streak: Mutex::new(None),
        })
    }

    /// Starts to track the watches of a controller.
    pub fn add_watch(&self, kind: &str) -> Arc<Watch> {
        let unsynced_since = Mutex::new(Some(Instant::now()));
        let watch = Arc::new(Watch {
            kind: kind.to_owned(),
            unsynced_since,
            errors: Mutex::default(),
        });
        self.watches.lock().push(watch.clone());
        watch
    }

    /// Records whether an object could be decoded. A deleted object counts as decoded.
    pub fn record_decoding(
        &self,
        kind: &str,
        (namespace, name): &(String, String),
        is_decoded: bool,
    ) {
        let labels = [kind, namespace, name];
        if is_decoded {
            // This only fails if the series does not exist.
            let _ = self.undecodable_objects.remove_label_values(&labels);
        } else {
            self.undecodable_objects.with_label_values(&labels).set(1);
        }
    }

    /// Records whether a MetaStoreUser needs attention. A deleted one does not.
    pub fn record_user(&self, (namespace, name): &(String, String), is_unready: bool) {
        let labels = [namespace.as_str(), name.as_str()];
        if is_unready {
            self.unready_users.with_label_values(&labels).set(1);
        } else {
            // This only fails if the series does not exist.
            let _ = self.unready_users.remove_label_values(&labels);
        }
    }

    /// Expects regular reconciliations of a cluster from now on.
    pub fn expect_reconciles(&self, cluster: &ClusterName) {
        self.reconciled_at
            .lock()
            .entry(cluster.clone())
            .or_insert_with(Instant::now);
    }

    pub(crate) fn forget_reconciles(&self, cluster: &ClusterName) {
        self.reconciled_at.lock().remove(cluster);
    }

    /// Counts a reconciliation.
    pub fn record_reconcile(&self, cluster: &ClusterName, duration: Duration, succeeded: bool) {
        if let Some(time) = self.reconciled_at.lock().get_mut(cluster) {
            *time = Instant::now();
        }
        self.reconcile_duration
            .with_label_values(&[outcome(succeeded)])
            .observe(duration.as_secs_f64());
        let mut failure_streak = self.failure_streak.lock();
        let now = Instant::now();
        // Failures from before a long idle period do not count.
        let recent = failure_streak.filter(|&(_, latest)| now - latest < STUCK_AFTER + duration);
        let first = recent.map_or(now, |(first, _)| first);
        *failure_streak = (!succeeded).then_some((first, now));
    }

    /// Counts an action.
    pub fn record_action(&self, action: &str, succeeded: bool) {
        self.actions
            .with_label_values(&[action, outcome(succeeded)])
            .inc();
    }

    /// Updates a cluster's metrics.
    pub fn record_cluster(
        &self,
        namespace: &str,
        cluster: &str,
        status: &ClusterStatus,
        has_pod_monitor: bool,
    ) {
        let has_reason = |reason| status.conditions.iter().any(|c| c.reason == reason);
        if has_reason(reasons::HIBERNATED) {
            // The cluster and its backups are stopped on purpose, so no alert should fire.
            return self.remove_cluster(namespace, cluster);
        }

        let recovery_point = status.backup.as_ref().map(|backup| &backup.recovery_point);
        for (gauge, value) in [
            (
                &self.archive_behind,
                Some(has_reason(reasons::HISTORY_BEHIND).into()),
            ),
            (
                &self.last_backup,
                recovery_point.map(|time| time.0.as_second()),
            ),
            (
                &self.expected_targets,
                has_pod_monitor.then_some(status.replicas.into()),
            ),
        ] {
            match value {
                Some(value) => gauge.with_label_values(&[namespace, cluster]).set(value),
                None => drop(gauge.remove_label_values(&[namespace, cluster])),
            }
        }

        self.record_conditions(namespace, cluster, &status.conditions);
    }

    pub(crate) fn record_conditions(
        &self,
        namespace: &str,
        cluster: &str,
        conditions: &[Condition],
    ) {
        for condition in conditions {
            let value = match condition.status.as_str() {
                "True" => 1,
                "False" => 0,
                _ => -1,
            };
            let labels = [namespace, cluster, condition.type_.as_str()];
            self.conditions.with_label_values(&labels).set(value);
        }
    }

    /// Removes the metrics of a cluster that was deleted or is managed by another operator.
    pub fn remove_cluster(&self, namespace: &str, cluster: &str) {
        for condition in CLUSTER_CONDITIONS {
            // This only fails if the series does not exist.
            let _ = self
                .conditions
                .remove_label_values(&[namespace, cluster, condition]);
        }
        for gauge in [
            &self.archive_behind,
            &self.last_backup,
            &self.expected_targets,
        ] {
            let _ = gauge.remove_label_values(&[namespace, cluster]);
        }
    }

    /// A standby exports nothing about objects, because it does not reconcile them.
    pub(crate) fn set_leader(&self, is_leader: bool) {
        self.is_leader.set(i64::from(is_leader));
        if !is_leader {
            self.reconciled_at.lock().clear();
            let gauges = [
                &self.conditions,
                &self.archive_behind,
                &self.last_backup,
                &self.expected_targets,
                &self.undecodable_objects,
                &self.unready_users,
            ];
            gauges.iter().for_each(|gauge| gauge.reset());
        }
    }

    fn stalled_clusters(&self, limit: Duration) -> usize {
        self.reconciled_at
            .lock()
            .values()
            .filter(|time| time.elapsed() >= limit)
            .count()
    }

    /// Returns why the operator is not ready, if it is not.
    pub fn readiness_problem(&self) -> Option<String> {
        if let Some(watch) = self
            .watches
            .lock()
            .iter()
            .find(|watch| watch.failing_for().is_some())
        {
            return Some(format!(
                "a watch of the {} controller is failing or has not synced",
                watch.kind
            ));
        }
        let stalled = self.stalled_clusters(STALLED_AFTER);
        (stalled > 0)
            .then(|| format!("{stalled} clusters have not been reconciled for five minutes"))
    }

    /// Returns why the operator needs a restart, if it does. A restart does not help if only some
    /// of the watched namespaces fail, as after one of them was deleted.
    pub fn liveness_problem(&self) -> Option<&'static str> {
        let watches = self.watches.lock();
        let is_stuck =
            |watch: &Arc<Watch>| watch.failing_for().is_some_and(|time| time >= STUCK_AFTER);
        let is_kind_stuck = |watch: &Arc<Watch>| {
            watches
                .iter()
                .filter(|other| other.kind == watch.kind)
                .all(is_stuck)
        };

        if watches.iter().any(is_kind_stuck) {
            Some("a watch has been failing for ten minutes")
        } else if self.stalled_clusters(STUCK_AFTER) > 0 {
            Some("a cluster has not been reconciled for ten minutes")
        } else if self
            .failure_streak
            .lock()
            .is_some_and(|(first, latest)| latest - first >= STUCK_AFTER)
        {
            Some("no successful reconciliation in ten minutes")
        } else {
            None
        }
    }

    /// Renders the metrics in the Prometheus text format.
    pub fn text(&self) -> String {
        let watches = self.watches.lock();
        for watch in watches.iter() {
            let mut same_kind = watches.iter().filter(|other| other.kind == watch.kind);
            let is_healthy = same_kind.all(|other| other.failing_for().is_none());
            self.watch_healthy
                .with_label_values(&[&watch.kind])
                .set(is_healthy.into());
        }
        let stalled = self.stalled_clusters(STALLED_AFTER);
        self.stalled_reconciles
            .set(i64::try_from(stalled).unwrap_or(i64::MAX));

        let text = TextEncoder::new().encode_to_string(&self.registry.gather());
        text.unwrap_or_else(|error| format!("# {error}\n"))
    }
}

fn outcome(succeeded: bool) -> &'static str {
    if succeeded { "success" } else { "failure" }
}
