//! The Watch service. Each stream is a response body polled by the connection, with no task or
//! channel of its own. Queued responses are coalesced into one HTTP/2 frame.

use std::collections::{HashMap, VecDeque};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use futures::{FutureExt, StreamExt, future::BoxFuture};
use http::{HeaderMap, HeaderName, HeaderValue};
use http_body::{Body as HttpBody, Frame};
use metastore_auth::Identity;
use metastore_grpc::call::{self, Requests};
use metastore_grpc::frame::{self, PREFIX_BYTES};
use metastore_grpc::{CallMetrics, ResponseBody};

use metastore_proto::error_text::EtcdError;
use metastore_proto::etcdserverpb::{
    WatchCreateRequest, WatchRequest, watch_request::RequestUnion,
};
use metastore_proto::{MemberId, Term, WATCH_BATCH_EVENTS_KEY};
use metastore_telemetry::metrics::METRICS;
use metastore_watch::WatchOutput;

use tokio::time::{Sleep, sleep};
use tonic::{Code, Status};

use crate::admission::StreamCall;
use crate::audit::{Audit, Parent};
use crate::early_progress::TrackedStream;
use crate::throttle::{Permit, Resource, Turn};

/// Queued responses are coalesced into one data frame until it reaches this size.
const FRAME_BYTES_MAX: usize = 256 * 1024;
/// Events of at least this size are not copied into the frame, because other streams may share
/// them.
const SHARED_EVENTS_BYTES_MIN: usize = 8 * 1024;

/// Minimum interval between frames if the client asked for batching. A socket write per event would
/// make puts about 5% costlier.
const BATCH_INTERVAL: Duration = Duration::from_millis(20);

/// The fixed memory cost of a watch, not counting its keys.
const WATCH_BYTES: u64 = 384;
/// The memory cost of a watch that was cancelled by a compaction. Its ID stays in use until the
/// client cancels it too.
const COMPACTED_WATCH_BYTES: u64 = 64;
/// Converting events to JSON for an HTTP client takes this many times their size.
const CONVERSION_FACTOR: u64 = 2;

/// The cancel reason for a watch that gets no memory, formatted like a grpc-go status error.
const TOO_MANY_WATCHES: &str =
    "rpc error: code = ResourceExhausted desc = etcdserver: too many requests";

/// The error of a stream that the hub has ended in the middle of a response.
const EVICTED: &str = "the member ended this watch stream in the middle of a response, because the \
                       client was not reading it, or because its events could not be read";

/// Handles a bidirectional `Watch.Watch` stream.
pub fn serve(call: StreamCall, requests: Requests, metrics: CallMetrics) -> ResponseBody {
    let is_batched = call.headers.contains_key(WATCH_BATCH_EVENTS_KEY);
    let hub = call.keyspace().hub();
    let hub_stream = if is_batched {
        hub.open_batched_stream()
    } else {
        hub.open_stream()
    };
    let early_progress = call.services.early_progress();
    let progress_tracker = early_progress
        .zip(call.remote)
        .map(|(progress, remote)| progress.track(remote, hub_stream.control()));

    let is_converted = matches!(
        call.extensions.get(),
        Some(Parent::Gateway | Parent::Http(_))
    );
    let responses = call.services.throttle().pool(Resource::ResponseMemory);
    let conversion_memory = is_converted.then(|| responses.empty_permit(call.remote));
    if is_converted {
        let bytes_max = responses.amount_max() / CONVERSION_FACTOR;
        hub_stream.limit_responses(usize::try_from(bytes_max).unwrap_or(usize::MAX));
    }

    let body = WatchBody {
        conversion_memory,
        hub_stream,
        unsent_event_bytes: 0,
        pending_event_bytes: 0,
        catch_up: None,
        progress_tracker,
        interrupted: call.interrupted(),
        call,
        authorization: None,
        requests: Some(requests),
        state: StreamState::Open,
        metrics,
        watch_memory: WatchMemory::default(),
        batch_delay: is_batched.then(|| Box::pin(sleep(Duration::ZERO))),
    };
    ResponseBody::streaming(body)
}

struct WatchBody {
    call: StreamCall,
    requests: Option<Requests>,
    /// The create request that is being authorized. Later requests wait for it.
    authorization: Option<BoxFuture<'static, PermissionCheck>>,
    hub_stream: metastore_watch::Stream,
    /// What remains of the events of the previous frame's last response. `hub_stream` keeps them.
    /// They are sent next, in their own frames, to avoid a copy.
    unsent_event_bytes: usize,
    /// The events of that response that the hub has yet to read from the store.
    pending_event_bytes: usize,
    /// This stream's place in its connection's catch-up queue, while it sends a history that takes
    /// several responses.
    catch_up: Option<Box<Turn>>,
    /// For an HTTP client: the memory of the JSON into which those events are converted.
    conversion_memory: Option<Permit>,
    /// Set if this stream gets progress notifications before it requests them. See the
    /// `early_progress` module.
    progress_tracker: Option<TrackedStream>,
    interrupted: BoxFuture<'static, EtcdError>,
    state: StreamState,
    metrics: CallMetrics,
    watch_memory: WatchMemory,
    /// Responses stay queued until this fires. `None` if the client did not ask for batching.
    batch_delay: Option<Pin<Box<Sleep>>>,
}

/// The stream memory that each watch has reserved.
#[derive(Default)]
struct WatchMemory {
    /// The bytes reserved for each create request that has no response yet, in order.
    pending: VecDeque<u64>,
    by_watch_id: HashMap<i64, u64>,
    /// What remains reserved for the watches that a compaction has cancelled.
    compacted: HashMap<i64, u64>,
}

impl WatchMemory {
    /// Returns false if the watch must be rejected. Either way, a response must follow.
    fn reserve(&mut self, request_bytes: usize, memory: &mut Permit) -> bool {
        let bytes = WATCH_BYTES + request_bytes as u64;
        let is_reserved = memory.try_resize(memory.amount() + bytes);
        self.pending.push_back(if is_reserved { bytes } else { 0 });
        is_reserved
    }

    /// Tracks the responses to create and cancel requests, and returns the bytes that this response
    /// releases. A compacted watch can be cancelled twice.
    fn observe(&mut self, output: &WatchOutput) -> u64 {
        let created_bytes = if output.created {
            self.pending.pop_front()
        } else {
            None
        };
        match (created_bytes, output.canceled) {
            (Some(bytes), true) => bytes,
            (Some(bytes), false) => self.by_watch_id.insert(output.watch_id, bytes).unwrap_or(0),
            (None, true) if output.compact_revision != 0 => {
                let bytes = self.by_watch_id.remove(&output.watch_id).unwrap_or(0);
                let kept_bytes = bytes.min(COMPACTED_WATCH_BYTES);
                self.compacted.insert(output.watch_id, kept_bytes);
                bytes - kept_bytes
            }
            (None, true) => (self.by_watch_id.remove(&output.watch_id))
                .or_else(|| self.compacted.remove(&output.watch_id))
                .unwrap_or(0),
            (None, false) => 0,
        }
    }
}

/// A create request, its audit line, and the result of authorizing it.
type PermissionCheck = (
    WatchCreateRequest,
    Audit,
    Result<Option<Identity>, EtcdError>,
);

enum StreamState {
    Open,
    Failed(Status),
    Closed,
}

impl WatchBody {
    fn handle_request(&mut self, message: &Bytes) -> Result<(), Status> {
        self.metrics.received(1, message.len());
        match call::decode::<WatchRequest>(message)?.request_union {
            Some(RequestUnion::CreateRequest(create)) => self.create(create),
            Some(RequestUnion::CancelRequest(cancel)) => self.hub_stream.cancel(cancel.watch_id),
            Some(RequestUnion::ProgressRequest(_)) => self.hub_stream.request_progress(),
            // etcd ignores unknown requests.
            None => {}
        }
        Ok(())
    }

    fn create(&mut self, mut create: WatchCreateRequest) {
        // Slices would keep the stream's receive buffer alive, which may be megabytes.
        create.key = Bytes::copy_from_slice(&create.key);
        create.range_end = Bytes::copy_from_slice(&create.range_end);

        let audit = self.call.audit(&create);
        let request_bytes =
            create.key.len() + create.range_end.len() + size_of_val(&create.filters[..]);
        if !self
            .watch_memory
            .reserve(request_bytes, &mut self.call.memory.lock())
        {
            let error = self.call.services.throttle().reject(Resource::StreamMemory);
            audit.end::<()>(Err(&error.into()));
            return self.hub_stream.reject(&create, TOO_MANY_WATCHES);
        }
        // As in etcd's `serverWatchStream.recvLoop`, a negative start revision is rejected before
        // the client is authenticated.
        let auth = self.call.keyspace().auth();
        if !auth.is_enabled() || create.start_revision < 0 {
            // A certificate names its user even now, and authentication may be enabled later.
            let user = auth.try_resolve_user(&self.call.credentials);
            return self.start(&create, user, &audit);
        }
        let keyspace = Arc::clone(self.call.keyspace());
        let credentials = self.call.credentials.clone();
        self.authorization = Some(Box::pin(async move {
            let auth_result = keyspace
                .authorize(&credentials, |state, identity| {
                    // An empty key means the start of the keyspace.
                    let key = match &create.key[..] {
                        [] => b"\0",
                        key => key,
                    };
                    state.check_range(identity, key, &create.range_end)
                })
                .await;
            (create, audit, auth_result)
        }));
    }

    /// Creates a watch that has passed all checks.
    fn start(&mut self, create: &WatchCreateRequest, user: Option<Arc<str>>, audit: &Audit) {
        audit.end(Ok(&()));
        if create.progress_notify
            && let Some(progress_tracker) = &self.progress_tracker
        {
            progress_tracker.add(&create.key);
        }
        let auth = self.call.keyspace().auth();
        self.hub_stream
            .control()
            .create_for(create, user, &|user, key, range_end| {
                auth.state().may_read(user, key, range_end)
            });
    }

    /// Polls the pending authorization, if any. Returns false while it is still pending.
    fn poll_authorization(&mut self, context: &mut Context<'_>) -> bool {
        let Some(authorization) = &mut self.authorization else {
            return true;
        };
        let Poll::Ready((create, audit, auth_result)) = authorization.poll_unpin(context) else {
            return false;
        };
        self.authorization = None;
        match auth_result {
            Ok(identity) => self.start(&create, identity.map(|it| it.username), &audit),
            Err(error) => {
                audit.end::<()>(Err(&error.into()));
                self.hub_stream.reject(&create, cancel_reason(error));
            }
        }
        true
    }

    /// Processes the client's requests until none are ready.
    fn poll_requests(&mut self, context: &mut Context<'_>) {
        // Backpressure: stop reading requests from a client that is not reading its responses.
        while self.poll_authorization(context)
            && self.hub_stream.accepts_requests()
            && let Some(requests) = &mut self.requests
        {
            let next = requests.poll_next_unpin(context);
            match next.map(|next| Some(next?.and_then(|message| self.handle_request(&message)))) {
                Poll::Ready(Some(Ok(()))) => {}
                Poll::Ready(Some(Err(status))) => {
                    self.requests = None;
                    let labels = ["receive", "watch"];
                    METRICS.stream_failures.with_label_values(&labels).inc();
                    // Count a broken connection as a cancellation by the client.
                    if matches!(status.code(), Code::Unknown | Code::Unavailable) {
                        self.metrics.end(Code::Cancelled);
                    }
                    self.state = StreamState::Failed(status);
                }
                // The client half-closed the stream and still receives events.
                Poll::Ready(None) => self.requests = None,
                Poll::Pending => return,
            }
        }
    }

    /// Returns false if an HTTP client's copy of these events does not fit into memory.
    fn reserve_conversion(&mut self, event_bytes: usize) -> bool {
        match &mut self.conversion_memory {
            Some(memory) if event_bytes >= SHARED_EVENTS_BYTES_MIN => {
                memory.try_resize(CONVERSION_FACTOR * event_bytes as u64)
            }
            Some(memory) => {
                memory.resize(0);
                true
            }
            None => true,
        }
    }

    fn poll_interrupted(&mut self, context: &mut Context<'_>) {
        if let Poll::Ready(error) = self.interrupted.poll_unpin(context) {
            self.state = StreamState::Failed(error.into());
        }
    }

    /// Polls the hub for the next response. A long history waits for its turn on the connection.
    fn poll_output(&mut self, context: &mut Context<'_>) -> Poll<Option<WatchOutput>> {
        let Some(output) = ready!(self.hub_stream.poll_next(context)) else {
            return Poll::Ready(None);
        };
        // A stream with several watches does not wait for a turn, because that would also delay the
        // live events of its other watches.
        if !output.has_more_history || self.watch_memory.by_watch_id.len() > 1 {
            self.catch_up = None;
            return Poll::Ready(Some(output));
        }

        let turn = self.catch_up.get_or_insert_with(|| {
            let turns = &self.call.services.throttle().catch_up;
            Box::new(turns.request(self.call.remote))
        });
        if turn.poll_ready(context).is_pending() {
            self.hub_stream.defer(output);
            return Poll::Pending;
        }
        Poll::Ready(Some(output))
    }

    fn encode(&mut self, output: WatchOutput, buffer: &mut BytesMut) {
        let header = self.call.keyspace().header_at(0);
        let cluster = header.cluster_id;
        let member = MemberId(header.member_id);
        let term = Term(header.raft_term);
        let length = output.encoded_len(cluster, member, term);
        let is_shared = output.events.len() >= SHARED_EVENTS_BYTES_MIN || output.pending_bytes > 0;
        buffer.reserve(PREFIX_BYTES + length - if is_shared { output.event_bytes() } else { 0 });
        frame::put_prefix(length, buffer);
        output.encode_head(cluster, member, term, buffer);
        if is_shared {
            self.start_sending(output);
        } else {
            buffer.extend_from_slice(&output.events);
        }
        self.metrics.sent(1, length);
    }

    fn start_sending(&mut self, output: WatchOutput) {
        self.unsent_event_bytes = output.events.len();
        self.pending_event_bytes = output.pending_bytes;
        self.hub_stream.start_sending(output.events);
    }

    /// Polls for the next piece of the events of a response that has been begun.
    fn poll_piece(&mut self, context: &mut Context<'_>) -> Poll<Result<Frame<Bytes>, Status>> {
        if self.unsent_event_bytes == 0 {
            // A large response can take minutes, which a shutdown must not wait for.
            if let Poll::Ready(error) = self.interrupted.poll_unpin(context) {
                return Poll::Ready(Err(self.reset(error.into())));
            }
            if let Some(output) = ready!(self.hub_stream.poll_next(context)) {
                METRICS.watch_events.inc_by(output.event_count() as u64);
                self.start_sending(output);
            }
        }
        let Some(piece) = self.hub_stream.next_piece() else {
            return Poll::Ready(Err(self.reset(Status::unavailable(EVICTED))));
        };
        self.unsent_event_bytes -= piece.len();
        Poll::Ready(Ok(Frame::data(piece)))
    }

    /// Gives up in the middle of a response. The error resets the stream, because trailers cannot
    /// follow half a message. clientv3 resumes after a reset.
    fn reset(&mut self, status: Status) -> Status {
        self.unsent_event_bytes = 0;
        self.pending_event_bytes = 0;
        self.state = StreamState::Closed;
        self.metrics.end(status.code());
        status
    }
}

impl HttpBody for WatchBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = self.get_mut();
        if this.unsent_event_bytes + this.pending_event_bytes > 0 {
            return this.poll_piece(context).map(Some);
        }
        this.reserve_conversion(0);

        if matches!(this.state, StreamState::Open) {
            this.poll_requests(context);
            this.poll_interrupted(context);
        }
        if matches!(this.state, StreamState::Open)
            && let Some(batch_delay) = &mut this.batch_delay
        {
            ready!(batch_delay.poll_unpin(context));
        }

        let mut buffer = BytesMut::new();
        let mut events = 0;
        let mut is_full = false;
        let started = Instant::now();
        while matches!(this.state, StreamState::Open) && !is_full {
            match this.poll_output(context) {
                Poll::Ready(Some(output)) if !this.reserve_conversion(output.event_bytes()) => {
                    let error = this
                        .call
                        .services
                        .throttle()
                        .reject(Resource::ResponseMemory);
                    this.state = StreamState::Failed(error.into());
                }
                Poll::Ready(Some(output)) => {
                    if let released @ 1.. = this.watch_memory.observe(&output) {
                        let mut memory = this.call.memory.lock();
                        let bytes = memory.amount() - released;
                        memory.resize(bytes);
                    }
                    events += output.event_count();
                    this.encode(output, &mut buffer);
                    is_full = buffer.len() >= FRAME_BYTES_MAX || this.unsent_event_bytes > 0;
                }
                Poll::Ready(None) => this.state = StreamState::Failed(EtcdError::Stopped.into()),
                Poll::Pending => break,
            }
        }

        if !buffer.is_empty() {
            observe_frame(started.elapsed(), events);
            // A full frame suggests that more responses are queued, so delay the next frame only
            // after a partial one.
            if let Some(batch_delay) = &mut this.batch_delay
                && events > 0
                && !is_full
            {
                batch_delay
                    .as_mut()
                    .reset((started + BATCH_INTERVAL).into());
            }
            return Poll::Ready(Some(Ok(Frame::data(buffer.freeze()))));
        }

        match std::mem::replace(&mut this.state, StreamState::Closed) {
            StreamState::Open => {
                this.state = StreamState::Open;
                Poll::Pending
            }
            StreamState::Failed(status) => {
                this.metrics.end(status.code());
                Poll::Ready(Some(Ok(Frame::trailers(trailers(&status)))))
            }
            StreamState::Closed => Poll::Ready(None),
        }
    }

    fn is_end_stream(&self) -> bool {
        matches!(self.state, StreamState::Closed)
    }
}

fn observe_frame(elapsed: Duration, events: usize) {
    let seconds = elapsed.as_secs_f64();
    if events == 0 {
        METRICS.watch_control_frame.observe(seconds);
        return;
    }
    METRICS.watch_events.inc_by(events as u64);
    METRICS.watch_frame.observe(seconds);
    METRICS
        .watch_frame_per_event
        .observe(seconds / events as f64);
}

/// The cancel reason for an unauthorized watch, formatted like a grpc-go status error.
fn cancel_reason(error: EtcdError) -> String {
    let reported = match error {
        EtcdError::InvalidAuthToken | EtcdError::AuthOldRevision | EtcdError::UserEmpty => error,
        _ => EtcdError::PermissionDenied,
    };
    format!("rpc error: code = {:?} desc = {reported}", reported.code())
}

fn trailers(status: &Status) -> HeaderMap {
    let mut headers = HeaderMap::with_capacity(2);
    if status.add_header(&mut headers).is_err() {
        // The message is not a valid header value. The code alone still tells the client what to
        // do.
        headers.insert(
            HeaderName::from_static("grpc-status"),
            HeaderValue::from(status.code() as i32),
        );
    }
    headers
}
