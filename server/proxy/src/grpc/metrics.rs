//! The metrics of `/proxy/metrics`: etcd's `etcd_grpc_proxy_…`, the calls of clients, and the process.

use metastore_telemetry::metrics;
use metastore_telemetry::metrics::Families;
use prometheus::{IntCounter, IntGauge, Registry};

use metastore_grpc::counters;

/// The handles.
#[derive(Clone)]
pub struct ProxyMetrics {
    registry: Registry,
    pub watchers_coalescing: IntGauge,
    pub events_coalescing: IntCounter,
    pub cache_keys: IntGauge,
    pub cache_hits: IntGauge,
    pub cache_misses: IntGauge,
}

impl ProxyMetrics {
    pub fn new() -> Self {
        let registry = Registry::new();
        let gauge = |name: &str, help: &str| {
            let gauge = IntGauge::new(format!("etcd_grpc_proxy_{name}"), help);
            let gauge = gauge.expect("the name is valid");
            let registered = registry.register(Box::new(gauge.clone()));
            registered.expect("a name has one handle");
            gauge
        };
        let events_coalescing = IntCounter::new(
            "etcd_grpc_proxy_events_coalescing_total",
            "Events that the cluster did not have to send again, because several clients watch the same keys.",
        )
        .expect("the name is valid");
        registry.register(Box::new(events_coalescing.clone())).expect("a name has one handle");
        Self {
            watchers_coalescing: gauge(
                "watchers_coalescing_total",
                "Watches of clients that needed no watch of the cluster of their own.",
            ),
            events_coalescing,
            cache_keys: gauge(
                "cache_keys_total",
                "Answers to serializable reads that are in the cache.",
            ),
            cache_hits: gauge("cache_hits_total", "Serializable reads that the cache answered."),
            cache_misses: gauge(
                "cache_misses_total",
                "Serializable reads that went to the cluster.",
            ),
            registry,
        }
    }

    /// Everything, in the text format.
    pub fn render(&self) -> Vec<u8> {
        let mut families = Families::default();
        counters::collect(&mut families);
        metrics::render(families, &self.registry)
    }
}
