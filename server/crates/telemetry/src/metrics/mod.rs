//! The metrics of `/metrics`.
//!
//! ```text
//! catalog (names, labels, help, handles) ◄── instrumented code
//!          ▲
//!          └── families ◄── render ◄── GET /metrics
//!                 ▲
//!                 counters that live elsewhere, /proc
//! ```
//!
//! Per-request events update a static counter or a cached handle. Values that the server tracks
//! anyway are read at scrape time.

pub mod catalog;
mod families;
mod kinds;
mod metric;
pub mod process;
pub mod runtimes;

use std::sync::LazyLock;

use prometheus::{Encoder, Registry, TextEncoder};

pub use self::catalog::MetricHandles;
pub use self::families::{Families, Labels};
pub use self::kinds::{DurationHistograms, RequestKind, request_kind};

/// The content type of the text format.
pub const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8; escaping=underscores";

/// The process-wide metric handles.
///
/// ```
/// metastore_telemetry::metrics::METRICS.leases_granted.inc();
/// ```
pub static METRICS: LazyLock<MetricHandles> = LazyLock::new(|| {
    let handles = MetricHandles::new();
    // Like promhttp, export these series before their first increment.
    for code in ["200", "500", "503"] {
        handles.scrapes.with_label_values(&[code]);
    }
    handles
});

/// Renders `families`, `registry` and the process metrics in the Prometheus text format.
pub fn render(mut families: Families, registry: &Registry) -> Vec<u8> {
    process::collect(&mut families);
    let families = families.merge(registry.gather());
    let mut text = Vec::with_capacity(256 * 1024);
    TextEncoder::new()
        .encode(&families, &mut text)
        .expect("writing to memory never fails, and no family is empty");
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metric_names_are_unique() {
        let names: Vec<_> = catalog::GROUPS
            .iter()
            .flat_map(|(_, metrics)| *metrics)
            .map(|metric| metric.name)
            .collect();
        let mut unique = names.clone();
        unique.sort_unstable();
        unique.dedup();
        assert_eq!(unique.len(), names.len(), "a name appears twice");
    }
}
