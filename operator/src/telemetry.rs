//! Prometheus metrics and the liveness check.

use std::time::{Duration, Instant};

use metastore_operator_api::conditions::{CLUSTER_CONDITIONS, reasons};
use metastore_operator_api::{ClusterStatus, names};
use parking_lot::Mutex;
use prometheus::{
    HistogramOpts, HistogramVec, IntCounterVec, IntGauge, IntGaugeVec, Opts, Registry, TextEncoder,
};

/// The operator is considered stuck if every reconciliation fails for this long.
const STUCK_AFTER: Duration = Duration::from_secs(600);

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
            Opts::new("metastore_operator_actions_total", "Actions by kind and outcome."),
            &["action", "outcome"],
        )?;
        let is_leader =
            IntGauge::new("metastore_operator_leader", "1 while this operator is the leader.")?;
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
            "1 while the archive of a cluster is behind.",
            &[],
        )?;
        let last_backup = cluster_gauge(
            "metastore_operator_last_backup_timestamp_seconds",
            "Recovery point of the newest complete backup.",
            &[],
        )?;
        let expected_targets = cluster_gauge(
            "metastore_operator_expected_targets",
            "Members that Prometheus should discover through the PodMonitor of a cluster.",
            &[],
        )?;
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
            failure_streak: Mutex::new(None),
        })
    }

    /// Counts a reconciliation.
    pub fn record_reconcile(&self, duration: Duration, succeeded: bool) {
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
        self.actions.with_label_values(&[action, outcome(succeeded)]).inc();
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
        let recovery_point =
            status.backup.as_ref().and_then(|backup| backup.recovery_point.as_ref());
        for (gauge, value) in [
            (&self.archive_behind, Some(has_reason(reasons::HISTORY_BEHIND).into())),
            (&self.last_backup, recovery_point.map(|time| time.0.as_second())),
            (&self.expected_targets, has_pod_monitor.then_some(status.replicas.into())),
        ] {
            match value {
                Some(value) => gauge.with_label_values(&[namespace, cluster]).set(value),
                None => drop(gauge.remove_label_values(&[namespace, cluster])),
            }
        }
        for condition in &status.conditions {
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
            let _ = self.conditions.remove_label_values(&[namespace, cluster, condition]);
        }
        for gauge in [&self.archive_behind, &self.last_backup, &self.expected_targets] {
            let _ = gauge.remove_label_values(&[namespace, cluster]);
        }
    }

    pub(crate) fn set_leader(&self, is_leader: bool) {
        self.is_leader.set(i64::from(is_leader));
    }

    /// Returns false once reconciliations have failed continuously for `STUCK_AFTER`.
    pub(crate) fn is_alive(&self) -> bool {
        self.failure_streak.lock().is_none_or(|(first, latest)| latest - first < STUCK_AFTER)
    }

    /// Renders the metrics in the Prometheus text format.
    pub fn text(&self) -> String {
        let text = TextEncoder::new().encode_to_string(&self.registry.gather());
        text.unwrap_or_else(|error| format!("# {error}\n"))
    }
}

fn outcome(succeeded: bool) -> &'static str {
    if succeeded { "success" } else { "failure" }
}
