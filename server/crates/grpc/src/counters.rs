//! gRPC call metrics, compatible with go-grpc-prometheus.
//!
//! Each RPC has counters at a fixed address, so counting a call takes a few relaxed atomic
//! additions. Labels are only built during a scrape. Messages of unary calls are not counted
//! separately: a scrape reports one received message per started call, and one sent message per
//! handled call.

use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{LazyLock, OnceLock};
use std::task::{Context, Poll};
use std::time::Instant;

use bytes::Bytes;
use http::{HeaderMap, Request, Response};
use http_body::{Body, Frame, SizeHint};
use http_body_util::BodyExt;
use metastore_proto::rpc::{self, CallType, Rpc};
use metastore_telemetry::metrics::{Families, Labels};
use metastore_telemetry::traces::CallSpan;
use opentelemetry::trace::FutureExt;
use prometheus::Histogram;
use tonic::{Code, Status};

use crate::body::{RequestBody, ResponseBody};
use crate::frame::PREFIX_BYTES;

/// Number of gRPC codes.
const CODE_COUNT: usize = 17;
/// grpc-go's names for the status codes, indexed by code.
pub const CODE_NAMES: [&str; CODE_COUNT] = [
    "OK",
    "Canceled",
    "Unknown",
    "InvalidArgument",
    "DeadlineExceeded",
    "NotFound",
    "AlreadyExists",
    "PermissionDenied",
    "ResourceExhausted",
    "FailedPrecondition",
    "Aborted",
    "OutOfRange",
    "Unimplemented",
    "Internal",
    "Unavailable",
    "DataLoss",
    "Unauthenticated",
];

/// Services whose counters etcd exports even when they are zero. Others appear on first use.
const ALWAYS_EXPORTED: [&str; 2] = ["/etcdserverpb.", "/grpc.health.v1."];

// Aligned to avoid false sharing between threads.
#[repr(align(128))]
struct Counters {
    rpc: &'static Rpc,
    started: AtomicU64,
    received_bytes: AtomicU64,
    sent_bytes: AtomicU64,
    /// Message counts, for streaming calls only.
    received_messages: AtomicU64,
    sent_messages: AtomicU64,
    handled: [AtomicU64; CODE_COUNT],
    handling_seconds: OnceLock<Histogram>,
}

static COUNTERS: LazyLock<Vec<Counters>> =
    LazyLock::new(|| rpc::ALL.iter().map(|rpc| Counters::new(rpc)).collect());

impl Counters {
    const fn new(rpc: &'static Rpc) -> Self {
        Self {
            rpc,
            started: AtomicU64::new(0),
            received_bytes: AtomicU64::new(0),
            sent_bytes: AtomicU64::new(0),
            received_messages: AtomicU64::new(0),
            sent_messages: AtomicU64::new(0),
            handled: [const { AtomicU64::new(0) }; CODE_COUNT],
            handling_seconds: OnceLock::new(),
        }
    }

    fn for_rpc(rpc: &Rpc) -> &'static Self {
        &COUNTERS[rpc.position()]
    }

    fn is_unary(&self) -> bool {
        self.rpc.call_type() == CallType::Unary
    }

    fn is_always_exported(&self) -> bool {
        let path = self.rpc.path();
        ALWAYS_EXPORTED
            .iter()
            .any(|prefix| path.starts_with(prefix))
    }

    /// The values of `grpc_type`, `grpc_service` and `grpc_method`.
    fn labels(&self) -> [&'static str; 3] {
        let call_type = match self.rpc.call_type() {
            CallType::Unary => "unary",
            CallType::ServerStream => "server_stream",
            CallType::BidiStream => "bidi_stream",
        };
        let (service, method) = self.rpc.names();
        [call_type, service, method]
    }

    fn handled_total(&self) -> u64 {
        self.handled
            .iter()
            .map(|counter| counter.load(Ordering::Relaxed))
            .sum()
    }

    fn count_received(&self, messages: u64, bytes: usize) {
        if !self.is_unary() {
            self.received_messages
                .fetch_add(messages, Ordering::Relaxed);
        }
        self.received_bytes
            .fetch_add(bytes as u64, Ordering::Relaxed);
    }
}

/// Whether call latencies are measured: `--metrics=extensive`.
static HISTOGRAMS_ENABLED: AtomicBool = AtomicBool::new(false);

/// Enables the call latency histograms (`--metrics=extensive`).
pub fn enable_latency_histograms(new_histogram: impl Fn(&[&str]) -> Histogram) {
    for counters in COUNTERS
        .iter()
        .filter(|counters| counters.is_always_exported())
    {
        counters
            .handling_seconds
            .get_or_init(|| new_histogram(&counters.labels()));
    }
    HISTOGRAMS_ENABLED.store(true, Ordering::Relaxed);
}

/// Metrics for one call in flight. Dropping it before `end` means that the client disconnected, and
/// counts as `Canceled`.
pub struct CallMetrics {
    counters: &'static Counters,
    started_at: Option<Instant>,
    span: Option<Box<CallSpan>>,
    ended: bool,
}

impl CallMetrics {
    /// Counts the start of a call with these headers.
    #[must_use]
    pub fn start(rpc: &Rpc, headers: &HeaderMap) -> Self {
        let counters = Counters::for_rpc(rpc);
        counters.started.fetch_add(1, Ordering::Relaxed);
        Self {
            counters,
            started_at: HISTOGRAMS_ENABLED
                .load(Ordering::Relaxed)
                .then(Instant::now),
            span: CallSpan::start(rpc.path(), headers).map(Box::new),
            ended: false,
        }
    }

    /// Runs the handler, inside the call's span if there is one. Pass a pinned reference: this
    /// function's future reserves space for its argument twice, which is costly for a large
    /// handler.
    pub async fn run<F: Future>(&self, handler: F) -> F::Output {
        match &self.span {
            None => handler.await,
            Some(span) => Box::pin(handler.with_context(span.context())).await,
        }
    }

    /// Counts received messages and bytes. `messages` is ignored for unary calls.
    pub fn received(&self, messages: u64, bytes: usize) {
        self.counters.count_received(messages, bytes);
    }

    /// Counts sent messages and bytes. `messages` is ignored for unary calls.
    pub fn sent(&self, messages: u64, bytes: usize) {
        if !self.counters.is_unary() {
            self.counters
                .sent_messages
                .fetch_add(messages, Ordering::Relaxed);
        }
        self.counters
            .sent_bytes
            .fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Counts the end of the call. Idempotent.
    pub fn end(&mut self, code: Code) {
        if std::mem::replace(&mut self.ended, true) {
            return;
        }
        self.counters.handled[code as usize].fetch_add(1, Ordering::Relaxed);
        if self.counters.rpc.call_type() == CallType::BidiStream {
            // etcd counts the end of the stream as one more received message.
            self.counters.count_received(1, 0);
        }
        if let Some(span) = &self.span {
            span.end(code);
        }
        if let (Some(started_at), Some(histogram)) =
            (self.started_at, self.counters.handling_seconds.get())
        {
            histogram.observe(started_at.elapsed().as_secs_f64());
        }
    }
}

impl Drop for CallMetrics {
    fn drop(&mut self) {
        self.end(Code::Cancelled);
    }
}

/// Records metrics for a call that tonic handles: its messages in both directions and its final
/// status.
pub async fn observe<F, Fut>(
    rpc: &'static Rpc,
    request: Request<RequestBody>,
    serve: F,
) -> Response<ResponseBody>
where
    F: FnOnce(Request<tonic::body::Body>) -> Fut,
    Fut: Future<Output = Response<tonic::body::Body>>,
{
    let mut call = CallMetrics::start(rpc, request.headers());
    let counters = call.counters;

    let mut request_counter = MessageCounter::default();
    let request = request.map(|body| {
        tonic::body::Body::new(body.inspect_frame(move |frame| {
            if let Some(data) = frame.data_ref() {
                let (messages, bytes) = request_counter.feed(data);
                counters.count_received(messages, bytes);
            }
        }))
    });

    let (parts, inner) = call.run(pin!(serve(request))).await.into_parts();
    // A response without a body has its status in the headers.
    if let Some(status) = Status::from_header_map(&parts.headers) {
        call.end(status.code());
    }

    let body = ResponseBody::streaming(CountedResponseBody {
        inner,
        call,
        messages: MessageCounter::default(),
    });
    Response::from_parts(parts, body)
}

/// Finds gRPC message boundaries in a byte stream.
#[derive(Debug, Default)]
struct MessageCounter {
    prefix: [u8; PREFIX_BYTES],
    prefix_filled: usize,
    /// Bytes of the current message that are still to come.
    remaining: usize,
}

impl MessageCounter {
    /// Returns how many messages end in `data`, and how many payload bytes it contains.
    fn feed(&mut self, mut data: &[u8]) -> (u64, usize) {
        let mut messages = 0;
        let mut bytes = 0;
        while !data.is_empty() {
            if self.prefix_filled < PREFIX_BYTES {
                let taken = data.len().min(PREFIX_BYTES - self.prefix_filled);
                self.prefix[self.prefix_filled..][..taken].copy_from_slice(&data[..taken]);
                self.prefix_filled += taken;
                data = &data[taken..];
                if self.prefix_filled < PREFIX_BYTES {
                    break;
                }
                let [_, length @ ..] = self.prefix;
                self.remaining = u32::from_be_bytes(length) as usize;
            }
            let taken = data.len().min(self.remaining);
            self.remaining -= taken;
            bytes += taken;
            data = &data[taken..];
            if self.remaining == 0 {
                messages += 1;
                self.prefix_filled = 0;
            }
        }
        (messages, bytes)
    }
}

/// A response body that counts its messages and the end of the call.
struct CountedResponseBody {
    inner: tonic::body::Body,
    call: CallMetrics,
    messages: MessageCounter,
}

impl Body for CountedResponseBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = self.get_mut();
        let polled = Pin::new(&mut this.inner).poll_frame(context);
        match &polled {
            Poll::Ready(Some(Ok(frame))) => {
                if let Some(data) = frame.data_ref() {
                    let (messages, bytes) = this.messages.feed(data);
                    this.call.sent(messages, bytes);
                } else if let Some(trailers) = frame.trailers_ref() {
                    this.call.end(status_code(trailers));
                }
            }
            Poll::Ready(Some(Err(status))) => this.call.end(status.code()),
            Poll::Ready(None) | Poll::Pending => {}
        }
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.inner.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.inner.size_hint()
    }
}

fn status_code(trailers: &HeaderMap) -> Code {
    Status::from_header_map(trailers).map_or(Code::Unknown, |status| status.code())
}

/// Adds the counters of all RPCs to a scrape.
pub fn collect(families: &mut Families) {
    const LABELS: [&str; 3] = ["grpc_type", "grpc_service", "grpc_method"];
    let load = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
    let rpc_labels = |counters: &Counters| -> Labels {
        let values = counters.labels().map(str::to_owned);
        LABELS.into_iter().zip(values).collect()
    };

    let exported: Vec<_> = COUNTERS
        .iter()
        .filter(|counters| counters.is_always_exported() || load(&counters.started) > 0)
        .collect();

    let mut add_family = |name: &str, value: &dyn Fn(&Counters) -> u64| {
        let samples = exported
            .iter()
            .map(|rpc| (rpc_labels(rpc), value(rpc) as f64));
        families.add_all(name, samples);
    };
    add_family("grpc_server_started_total", &|rpc| load(&rpc.started));
    add_family("grpc_server_msg_received_total", &|rpc| {
        load(if rpc.is_unary() {
            &rpc.started
        } else {
            &rpc.received_messages
        })
    });
    add_family("grpc_server_msg_sent_total", &|rpc| {
        if rpc.is_unary() {
            rpc.handled_total()
        } else {
            load(&rpc.sent_messages)
        }
    });

    for counters in &exported {
        for (code, count) in CODE_NAMES.iter().zip(&counters.handled) {
            if counters.is_always_exported() || load(count) > 0 {
                let mut labels = rpc_labels(counters);
                labels.push(("grpc_code", (*code).to_owned()));
                families.add_labelled("grpc_server_handled_total", labels, load(count) as f64);
            }
        }
    }

    let sum = |counter: fn(&Counters) -> &AtomicU64| {
        COUNTERS.iter().map(|rpc| load(counter(rpc))).sum::<u64>() as f64
    };
    families.add(
        "etcd_network_client_grpc_received_bytes_total",
        sum(|rpc| &rpc.received_bytes),
    );
    families.add(
        "etcd_network_client_grpc_sent_bytes_total",
        sum(|rpc| &rpc.sent_bytes),
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_counted_across_frame_boundaries() {
        let mut stream = Vec::new();
        for length in [0_u32, 3, 300] {
            stream.push(0);
            stream.extend(length.to_be_bytes());
            stream.extend(vec![7; length as usize]);
        }
        for chunk_bytes in 1..stream.len() {
            let mut counter = MessageCounter::default();
            let mut total = (0, 0);
            for chunk in stream.chunks(chunk_bytes) {
                let (messages, bytes) = counter.feed(chunk);
                total = (total.0 + messages, total.1 + bytes);
            }
            assert_eq!(total, (3, 303), "chunks of {chunk_bytes}");
        }
    }

    #[test]
    fn calls_are_counted_once_and_drop_counts_as_canceled() {
        let headers = HeaderMap::new();
        drop(CallMetrics::start(&rpc::WATCH, &headers));
        let mut call = CallMetrics::start(&rpc::WATCH, &headers);
        call.end(Code::Ok);
        call.end(Code::Internal);
        drop(call);
        let counters = Counters::for_rpc(&rpc::WATCH);
        let count = |code: Code| counters.handled[code as usize].load(Ordering::Relaxed);
        assert_eq!(
            (
                count(Code::Cancelled),
                count(Code::Ok),
                counters.handled_total()
            ),
            (1, 1, 2)
        );
    }
}
