//! The PodMonitors through which Prometheus finds members and archivers.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use metastore_operator_api::{MonitorMode, names};
use serde_json::Value;

use crate::context::{Capabilities, Cluster};
use crate::parts::{StringMap, label_selector};
use crate::third_party::{POD_MONITOR, PodMetricsEndpoint, PodMonitorSpec, Relabeling, object};

/// Whether Prometheus is expected to discover the members through our PodMonitor.
pub fn has_pod_monitor(cluster: &Cluster<'_>, capabilities: Capabilities) -> bool {
    capabilities.prometheus && cluster.spec.monitoring.pod_monitor == MonitorMode::Auto
}

pub(crate) fn pod_monitors(cluster: &Cluster<'_>) -> Vec<Value> {
    let Cluster {
        name, namespace, ..
    } = cluster;
    // etcd's dashboard and alerts select scrape jobs with "etcd" in their name, and treat each job
    // as one cluster.
    let job = format!("metastore-etcd/{namespace}/{name}");
    // Alerts and dashboards show `instance`, which is the Pod's IP address by default. A member's
    // name starts with that of its cluster.
    let member_label = names::MEMBER_LABEL.replace(['.', '/'], "_");
    let instance = Relabeling {
        source_labels: vec![format!("__meta_kubernetes_pod_label_{member_label}")],
        target_label: "instance",
        replacement: format!("{namespace}/$1"),
    };

    let selector = cluster.selector();
    let mut monitors = vec![pod_monitor(cluster, name, selector, &job, Some(instance))];
    if cluster.spec.history.is_some() {
        // Use a fixed job name: if a cluster were named "etcd", etcd's alerts would mistake
        // archivers for members.
        let selector = cluster.archiver_selector();
        monitors.push(pod_monitor(
            cluster,
            &names::history(name),
            selector,
            "metastore-archiver",
            None,
        ));
    }
    monitors
}

fn pod_monitor(
    cluster: &Cluster<'_>,
    name: &str,
    selector: StringMap,
    job: &str,
    instance: Option<Relabeling>,
) -> Value {
    let mut labels = cluster.platform.pod_monitor_labels.clone();
    labels.extend(cluster.spec.monitoring.labels.clone());
    // Add the operator's own labels last, so that they cannot be overridden.
    labels.extend(cluster.labels());

    let relabelings =
        [("job", job), (names::CLUSTER_METRIC_LABEL, cluster.name)].map(|(target_label, value)| {
            Relabeling {
                source_labels: Vec::new(),
                target_label,
                replacement: value.to_owned(),
            }
        });
    let endpoint = PodMetricsEndpoint {
        port: "metrics",
        path: "/metrics",
        interval: "30s",
        relabelings: relabelings.into_iter().chain(instance).collect(),
    };
    let spec = PodMonitorSpec {
        selector: label_selector(selector),
        pod_metrics_endpoints: vec![endpoint],
    };

    object(
        POD_MONITOR,
        ObjectMeta {
            labels: Some(labels),
            ..cluster.metadata(name)
        },
        Some(spec),
    )
}
