//! Metric descriptions, and the handles created from them.

use prometheus::core::Collector;
use prometheus::{
    Histogram, HistogramOpts, HistogramVec, IntCounter, IntCounterVec, IntGauge, IntGaugeVec, Opts,
    Registry,
};

/// The definition of a metric.
#[derive(Clone, Copy, Debug)]
pub struct Metric {
    /// The metric name.
    pub name: &'static str,
    /// The metric type.
    pub kind: Kind,
    /// The label names.
    pub labels: &'static [&'static str],
    /// The text of its `# HELP` line.
    pub help: &'static str,
}

/// Type of a metric.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Kind {
    /// Monotonically increasing.
    Counter,
    /// Goes up and down.
    Gauge,
    /// Counts observations in buckets.
    Histogram(Buckets),
}

/// The upper bounds of a histogram's buckets.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Buckets {
    /// `count` bounds, each twice the one before.
    Exponential {
        /// The first bound.
        start: f64,
        /// The number of bounds.
        count: usize,
    },
    /// The Prometheus client's default buckets.
    Default,
}

impl Buckets {
    /// The bounds, without the infinite one.
    #[must_use]
    pub fn bounds(self) -> Vec<f64> {
        match self {
            Self::Exponential { start, count } => {
                std::iter::successors(Some(start), |bound| Some(bound * 2.0))
                    .take(count)
                    .collect()
            }
            Self::Default => prometheus::DEFAULT_BUCKETS.to_vec(),
        }
    }
}

impl Kind {
    /// The type's name in the `# TYPE` line.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Counter => "counter",
            Self::Gauge => "gauge",
            Self::Histogram(_) => "histogram",
        }
    }
}

pub(super) const fn exponential(start: f64, count: usize) -> Buckets {
    Buckets::Exponential { start, count }
}

pub(super) const fn counter(name: &'static str, help: &'static str) -> Metric {
    Metric {
        name,
        kind: Kind::Counter,
        labels: &[],
        help,
    }
}

pub(super) const fn gauge(name: &'static str, help: &'static str) -> Metric {
    Metric {
        kind: Kind::Gauge,
        ..counter(name, help)
    }
}

pub(super) const fn histogram(name: &'static str, buckets: Buckets, help: &'static str) -> Metric {
    Metric {
        kind: Kind::Histogram(buckets),
        ..counter(name, help)
    }
}

impl Metric {
    pub(super) const fn labels(mut self, labels: &'static [&'static str]) -> Self {
        self.labels = labels;
        self
    }

    fn options(&self) -> Opts {
        Opts::new(self.name, self.help)
    }

    fn histogram_options(&self) -> HistogramOpts {
        let Kind::Histogram(buckets) = self.kind else {
            panic!("{} is not a histogram", self.name);
        };
        HistogramOpts::from(self.options()).buckets(buckets.bounds())
    }
}

/// A handle through which a metric is updated.
pub(super) trait Handle {
    /// Creates and registers a metric's handle.
    fn register_in(metric: &Metric, registry: &Registry) -> Self;
}

fn register<C: Collector + Clone + 'static>(
    registry: &Registry,
    collector: prometheus::Result<C>,
) -> C {
    let collector = collector.expect("the catalog holds valid names");
    registry
        .register(Box::new(collector.clone()))
        .expect("metric names are unique");
    collector
}

impl Handle for IntCounter {
    fn register_in(metric: &Metric, registry: &Registry) -> Self {
        register(registry, Self::with_opts(metric.options()))
    }
}

impl Handle for IntCounterVec {
    fn register_in(metric: &Metric, registry: &Registry) -> Self {
        register(registry, Self::new(metric.options(), metric.labels))
    }
}

impl Handle for IntGauge {
    fn register_in(metric: &Metric, registry: &Registry) -> Self {
        register(registry, Self::with_opts(metric.options()))
    }
}

impl Handle for IntGaugeVec {
    fn register_in(metric: &Metric, registry: &Registry) -> Self {
        register(registry, Self::new(metric.options(), metric.labels))
    }
}

impl Handle for Histogram {
    fn register_in(metric: &Metric, registry: &Registry) -> Self {
        register(registry, Self::with_opts(metric.histogram_options()))
    }
}

impl Handle for HistogramVec {
    fn register_in(metric: &Metric, registry: &Registry) -> Self {
        register(
            registry,
            Self::new(metric.histogram_options(), metric.labels),
        )
    }
}

/// Indexed by the `success` label: 0 is `false`, 1 is `true`.
impl Handle for [Histogram; 2] {
    fn register_in(metric: &Metric, registry: &Registry) -> Self {
        let histograms = HistogramVec::register_in(metric, registry);
        ["false", "true"].map(|success| histograms.with_label_values(&[success]))
    }
}
