//! OpenTelemetry request tracing: `--enable-distributed-tracing`.
//!
//! Each RPC has a span that follows OpenTelemetry's gRPC conventions, and a child span that has
//! etcd's name and attributes. While tracing is disabled, the cost is one atomic load.

use std::sync::OnceLock;
use std::time::Duration;

use http::HeaderMap;
use opentelemetry::propagation::{Extractor, TextMapPropagator};
use opentelemetry::trace::{
    FutureExt, Span, SpanKind, Status, TraceContextExt, Tracer, TracerProvider,
};
use opentelemetry::{Context, KeyValue};
use opentelemetry_otlp::{ExporterBuildError, SpanExporter, WithExportConfig};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::propagation::TraceContextPropagator;
use opentelemetry_sdk::trace::{Sampler, SdkTracer, SdkTracerProvider};
use tonic::Code;

/// Tracing options.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TraceOptions {
    /// `host:port` of the collector.
    pub address: String,
    /// Name of the service in traces.
    pub service_name: String,
    /// The `service.instance.id` attribute. Omitted if empty.
    pub instance_id: String,
    /// The sampling rate for requests whose caller has made no sampling decision.
    pub samples_per_million: u32,
}

const MILLION: f64 = 1_000_000.0;
/// How long a stopping member waits for the collector.
const FLUSH_TIMEOUT: Duration = Duration::from_millis(300);
/// The OpenTelemetry instrumentation scope.
const SCOPE: &str = "go.etcd.io/etcd";

static STATE: OnceLock<State> = OnceLock::new();

struct State {
    provider: SdkTracerProvider,
    tracer: SdkTracer,
    propagator: TraceContextPropagator,
}

/// Starts exporting traces. Call it once, on the runtime that should own the collector connection.
/// Traces are dropped while the collector is unreachable.
///
/// # Errors
/// [`ExporterBuildError`] if the address is invalid. Fix the option.
pub fn start(options: &TraceOptions) -> Result<(), ExporterBuildError> {
    let exporter = SpanExporter::builder()
        .with_tonic()
        .with_endpoint(format!("http://{}", options.address))
        .build()?;
    let mut resource = Resource::builder_empty().with_service_name(options.service_name.clone());
    if !options.instance_id.is_empty() {
        let id = KeyValue::new("service.instance.id", options.instance_id.clone());
        resource = resource.with_attribute(id);
    }
    let root_sampler = match options.samples_per_million {
        0 => Sampler::AlwaysOff,
        samples => Sampler::TraceIdRatioBased(f64::from(samples) / MILLION),
    };
    let provider = SdkTracerProvider::builder()
        .with_batch_exporter(exporter)
        .with_resource(resource.build())
        .with_sampler(Sampler::ParentBased(Box::new(root_sampler)))
        .build();
    let state = State {
        tracer: provider.tracer(SCOPE),
        provider,
        propagator: TraceContextPropagator::new(),
    };
    STATE.get_or_init(|| state);
    Ok(())
}

/// Flushes the remaining traces before the process exits.
pub fn stop() {
    if let Some(state) = STATE.get()
        && let Err(error) = state.provider.shutdown_with_timeout(FLUSH_TIMEOUT)
    {
        tracing::warn!(%error, "failed to flush traces");
    }
}

/// Whether tracing is enabled.
pub fn is_enabled() -> bool {
    STATE.get().is_some()
}

struct Headers<'a>(&'a HeaderMap);

impl Extractor for Headers<'_> {
    fn get(&self, key: &str) -> Option<&str> {
        self.0.get(key).and_then(|value| value.to_str().ok())
    }

    fn keys(&self) -> Vec<&str> {
        self.0.keys().map(http::HeaderName::as_str).collect()
    }
}

/// The span of a call; ended by [`CallSpan::end`].
pub struct CallSpan(Context);

impl CallSpan {
    /// Starts a call's span, continuing any trace context in `headers`. Returns `None` while
    /// tracing is disabled.
    pub fn start(path: &'static str, headers: &HeaderMap) -> Option<Self> {
        let state = STATE.get()?;
        let parent = state.propagator.extract(&Headers(headers));
        let name = path.trim_start_matches('/');
        let builder = state
            .tracer
            .span_builder(name)
            .with_kind(SpanKind::Server)
            .with_attributes([
                KeyValue::new("rpc.method", name),
                KeyValue::new("rpc.system.name", "grpc"),
            ]);
        let span = state.tracer.build_with_context(builder, &parent);
        Some(Self(parent.with_span(span)))
    }

    /// The context in which to handle the call.
    pub fn context(&self) -> Context {
        self.0.clone()
    }

    /// Ends the span.
    pub fn end(&self, code: Code) {
        let span = self.0.span();
        span.set_attribute(KeyValue::new(
            "rpc.response.status_code",
            canonical_name(code),
        ));
        // All other codes are the client's fault.
        if matches!(
            code,
            Code::Unknown
                | Code::DeadlineExceeded
                | Code::Unimplemented
                | Code::Internal
                | Code::Unavailable
                | Code::DataLoss
        ) {
            span.set_status(Status::error(canonical_name(code)));
        }
        span.end();
    }
}

/// Runs part of a call in its own span.
pub async fn in_span<F: Future>(
    name: &'static str,
    attributes: impl FnOnce() -> Vec<KeyValue>,
    future: F,
) -> F::Output {
    let Some(state) = STATE.get() else {
        return future.await;
    };
    let builder = state
        .tracer
        .span_builder(name)
        .with_attributes(attributes());
    let span = state.tracer.build(builder);
    if !span.is_recording() {
        return future.await;
    }
    let context = Context::current_with_span(span);
    let output = Box::pin(future.with_context(context.clone())).await;
    context.span().end();
    output
}

/// Adds an event to the current span.
pub fn event(name: &'static str) {
    if is_enabled() {
        Context::map_current(|context| context.span().add_event(name, Vec::new()));
    }
}

/// Converts request bytes to an attribute value.
pub fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

const fn canonical_name(code: Code) -> &'static str {
    match code {
        Code::Ok => "OK",
        Code::Cancelled => "CANCELLED",
        Code::Unknown => "UNKNOWN",
        Code::InvalidArgument => "INVALID_ARGUMENT",
        Code::DeadlineExceeded => "DEADLINE_EXCEEDED",
        Code::NotFound => "NOT_FOUND",
        Code::AlreadyExists => "ALREADY_EXISTS",
        Code::PermissionDenied => "PERMISSION_DENIED",
        Code::ResourceExhausted => "RESOURCE_EXHAUSTED",
        Code::FailedPrecondition => "FAILED_PRECONDITION",
        Code::Aborted => "ABORTED",
        Code::OutOfRange => "OUT_OF_RANGE",
        Code::Unimplemented => "UNIMPLEMENTED",
        Code::Internal => "INTERNAL",
        Code::Unavailable => "UNAVAILABLE",
        Code::DataLoss => "DATA_LOSS",
        Code::Unauthenticated => "UNAUTHENTICATED",
    }
}
