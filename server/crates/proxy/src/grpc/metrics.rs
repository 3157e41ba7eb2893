//! `/proxy/metrics`: etcd's `etcd_grpc_proxy_…` metrics, plus call and process metrics.

use metastore_telemetry::metrics;
use metastore_telemetry::metrics::Families;
use prometheus::{IntCounter, IntGauge, Registry};

use metastore_grpc::counters;

/// The proxy's metric handles.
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
            registered.expect("the name is unique");
            gauge
        };

        let events_coalescing = IntCounter::new(
            "etcd_grpc_proxy_events_coalescing_total",
            "Events that the cluster did not have to send again, because several clients watch the same keys.",
        )
        .expect("the name is valid");
        registry
            .register(Box::new(events_coalescing.clone()))
            .expect("the name is unique");

        Self {
            watchers_coalescing: gauge(
                "watchers_coalescing_total",
                "Client watches that share an upstream watch with another.",
            ),
            events_coalescing,
            cache_keys: gauge(
                "cache_keys_total",
                "Cached responses to serializable reads.",
            ),
            cache_hits: gauge(
                "cache_hits_total",
                "Serializable reads served from the cache.",
            ),
            cache_misses: gauge(
                "cache_misses_total",
                "Serializable reads that went to the cluster.",
            ),
            registry,
        }
    }

    /// Renders all metrics in the text format.
    pub fn render(&self) -> Vec<u8> {
        let mut families = Families::default();
        counters::collect(&mut families);
        metrics::render(families, &self.registry)
    }
}
