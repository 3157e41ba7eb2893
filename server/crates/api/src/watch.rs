//! The Watch service: one body for each stream, polled by the connection, no task and no channel of
//! its own. What is queued for the stream leaves as one HTTP/2 frame.

use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use futures::{FutureExt, StreamExt, future::BoxFuture};
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response};
use http_body::{Body as HttpBody, Frame};
use metastore_grpc::frame::{self, PLAIN, PREFIX_BYTES};
use metastore_grpc::{CountedCall, RequestBody, ResponseBody, call, rpc};
use metastore_keyspace::Keyspace;
use metastore_keyspace::auth::Credentials;
use metastore_keyspace::limits::{Reservation, Resource};
use metastore_proto::WATCH_PATIENT_KEY;
use metastore_proto::codec::SmallBufferCodec;
use metastore_proto::error_text::EtcdError;
use metastore_proto::etcdserverpb::{
    WatchCreateRequest, WatchRequest, WatchResponse, watch_request::RequestUnion,
};
use metastore_telemetry::metrics::METRICS;
use metastore_watch::WatchOutput;
use prost::Message;
use tokio::time::{Sleep, sleep};
use tonic::codec::Codec;
use tonic::{Code, Status, Streaming};

use crate::Services;
use crate::admission::{AllowedClients, StreamCall};
use crate::early_progress::WatchedStream;

/// Bytes of responses that go into one HTTP/2 data frame before the connection may send it.
const FRAME_BYTES_MAX: usize = 256 * 1024;

/// Time after a frame in which a patient client gets no other. A write for each event would cost a twentieth of a put.
const PATIENT_PAUSE: Duration = Duration::from_millis(20);

/// The reason of a watch that its client's limit refuses, as a status is printed in Go.
const TOO_MANY_WATCHES: &str =
    "rpc error: code = ResourceExhausted desc = etcdserver: too many requests";

/// Watch: a stream of requests and of events.
pub async fn serve(
    services: Services,
    request: Request<RequestBody>,
    remote: Option<SocketAddr>,
) -> Response<ResponseBody> {
    let (parts, body) = request.into_parts();
    let reservations = match services.limits_of(&parts.headers, &parts.extensions, remote) {
        None => None,
        Some((limits, client)) => match limits.reserve(&client, Resource::Streams, 1) {
            Ok(stream) => Some(Reservations {
                _stream: stream,
                watches: limits.reservation(client, Resource::Watches),
            }),
            Err(error) => return call::failure(error.into()),
        },
    };
    let mut counted = CountedCall::start(&rpc::WATCH, &parts.headers);
    let bytes_max = services.options().receive_bytes_max;
    let is_patient = parts.headers.contains_key(WATCH_PATIENT_KEY);
    let begun =
        StreamCall::begin(services, parts.headers, parts.extensions, false, AllowedClients::All);
    let call = match begun.await {
        Ok(call) => call,
        Err(error) => {
            let status = Status::from(error);
            counted.end(status.code());
            return call::failure(status);
        }
    };
    let hub = &call.keyspace().state.hub;
    let outputs = if is_patient { hub.open_patient_stream() } else { hub.open_stream() };
    let early_progress = call.services.early_progress();
    let watched = early_progress
        .zip(remote)
        .map(|(progress, remote)| progress.stream(remote, outputs.control()));
    let decoder = SmallBufferCodec::<WatchResponse, WatchRequest>::default().decoder();
    let requests = Streaming::new_request(decoder, body, None, Some(bytes_max));
    let body = WatchBody {
        outputs,
        watched,
        interrupted: call.interrupted(),
        keyspace: Arc::clone(call.keyspace()),
        credentials: call.credentials,
        permission: None,
        requests: Some(requests),
        end: End::Open,
        counted,
        reservations,
        pause: is_patient.then(|| Box::pin(sleep(Duration::ZERO))),
    };
    call::answer(ResponseBody::pieces(body))
}

/// One watch stream.
struct WatchBody {
    keyspace: Arc<Keyspace>,
    requests: Option<Streaming<WatchRequest>>,
    credentials: Credentials,
    /// The create request whose permission is being found out. Later requests wait for it.
    permission: Option<BoxFuture<'static, PermissionCheck>>,
    outputs: metastore_watch::Stream,
    /// `None`: progress is only sent when the client asks for it.
    watched: Option<WatchedStream>,
    interrupted: BoxFuture<'static, EtcdError>,
    end: End,
    counted: CountedCall,
    /// `None`: the client has no limits.
    reservations: Option<Reservations>,
    /// Until its end, responses stay in the queue. `None`: the client is not patient.
    pause: Option<Pin<Box<Sleep>>>,
}

/// Shares of the client's limits that a watch stream holds.
struct Reservations {
    watches: Reservation,
    _stream: Reservation,
}

impl Reservations {
    /// Gives the watch back that is over with this output, or was refused. One that the limit refused was
    /// never taken, nor one whose start cannot be.
    fn adjust(&mut self, output: &WatchOutput) {
        let never_taken = output.created
            && (output.cancel_reason == TOO_MANY_WATCHES
                || output.cancel_reason == EtcdError::Compacted.text());
        if output.canceled && !never_taken {
            self.watches.shrink(1);
        }
    }
}

/// A create request and why the client may not.
type PermissionCheck = (WatchCreateRequest, Result<(), EtcdError>);

enum End {
    Open,
    Failed(Status),
    Sent,
}

impl WatchBody {
    fn accept(&mut self, request: WatchRequest) {
        self.counted.received(1, request.encoded_len());
        match request.request_union {
            Some(RequestUnion::CreateRequest(create)) => self.create(create),
            Some(RequestUnion::CancelRequest(cancel)) => self.outputs.cancel(cancel.watch_id),
            Some(RequestUnion::ProgressRequest(_)) => self.outputs.request_progress(),
            // etcd ignores unknown requests.
            None => {}
        }
    }

    fn create(&mut self, create: WatchCreateRequest) {
        // A start that cannot be is answered before anything else and never becomes a watch.
        if let Some(reservations) = &mut self.reservations
            && create.start_revision >= 0
            && reservations.watches.grow(1).is_err()
        {
            return self.outputs.reject(&create, TOO_MANY_WATCHES);
        }
        // An impossible start revision is answered before the client is identified, as in etcd.
        if !self.keyspace.auth().is_enabled() || create.start_revision < 0 {
            return self.start(&create);
        }
        let keyspace = Arc::clone(&self.keyspace);
        let credentials = self.credentials.clone();
        self.permission = Some(Box::pin(async move {
            let permitted = keyspace
                .authorize(&credentials, |state, identity| {
                    // No key means from the first one on.
                    let key = match &create.key[..] {
                        [] => b"\0",
                        key => key,
                    };
                    state.check_range(identity, key, &create.range_end)
                })
                .await;
            (create, permitted.map(|_| ()))
        }));
    }

    /// Makes the watch, which nothing forbids any more.
    fn start(&mut self, create: &WatchCreateRequest) {
        if create.progress_notify
            && let Some(watched) = &self.watched
        {
            watched.add(&create.key);
        }
        self.outputs.create(create);
    }

    /// Goes on with the create request whose permission was asked for; false while it is open.
    fn poll_permission(&mut self, context: &mut Context<'_>) -> bool {
        let Some(permission) = &mut self.permission else {
            return true;
        };
        let Poll::Ready((create, permitted)) = permission.poll_unpin(context) else {
            return false;
        };
        self.permission = None;
        match permitted {
            Ok(()) => self.start(&create),
            Err(error) => self.outputs.reject(&create, refusal(error)),
        }
        true
    }

    /// Takes in what the client asks, until it has nothing more to send for now.
    fn poll_requests(&mut self, context: &mut Context<'_>) {
        // A client that does not read its responses is not listened to either.
        while self.poll_permission(context)
            && self.outputs.takes_requests()
            && let Some(requests) = &mut self.requests
        {
            match requests.poll_next_unpin(context) {
                Poll::Ready(Some(Ok(request))) => self.accept(request),
                Poll::Ready(Some(Err(status))) => {
                    self.requests = None;
                    let receiving = ["receive", "watch"];
                    METRICS.stream_failures.with_label_values(&receiving).inc();
                    // A connection that broke is a client that went away.
                    if matches!(status.code(), Code::Unknown | Code::Unavailable) {
                        self.counted.end(Code::Cancelled);
                    }
                    self.end = End::Failed(status);
                }
                // The client closed its side; it still gets its events.
                Poll::Ready(None) => self.requests = None,
                Poll::Pending => return,
            }
        }
    }

    fn poll_end(&mut self, context: &mut Context<'_>) {
        if let Poll::Ready(error) = self.interrupted.poll_unpin(context) {
            self.end = End::Failed(error.into());
        }
    }

    fn encode(&self, output: &WatchOutput, buffer: &mut BytesMut) {
        let header = self.keyspace.header_at(0);
        let (cluster, member, term) = (header.cluster_id, header.member_id, header.raft_term);
        let length = output.encoded_len(cluster, member, term);
        buffer.reserve(PREFIX_BYTES + length);
        frame::put_prefix(PLAIN, length, buffer);
        output.encode(cluster, member, term, buffer);
        self.counted.sent(1, length);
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
        if matches!(this.end, End::Open) {
            this.poll_requests(context);
            this.poll_end(context);
        }
        if let (End::Open, Some(pause)) = (&this.end, &mut this.pause) {
            ready!(pause.poll_unpin(context));
        }
        let mut buffer = BytesMut::new();
        let mut events = 0;
        let started = Instant::now();
        while matches!(this.end, End::Open) && buffer.len() < FRAME_BYTES_MAX {
            match this.outputs.poll_next(context) {
                Poll::Ready(Some(output)) => {
                    if let Some(reservations) = &mut this.reservations {
                        reservations.adjust(&output);
                    }
                    this.encode(&output, &mut buffer);
                    events += output.event_count();
                }
                Poll::Ready(None) => this.end = End::Failed(EtcdError::Stopped.into()),
                Poll::Pending => break,
            }
        }
        if !buffer.is_empty() {
            observe_frame(started.elapsed(), events);
            // After a full frame, more is waiting.
            if let Some(pause) = &mut this.pause
                && events > 0
                && buffer.len() < FRAME_BYTES_MAX
            {
                pause.as_mut().reset((started + PATIENT_PAUSE).into());
            }
            return Poll::Ready(Some(Ok(Frame::data(buffer.freeze()))));
        }
        match std::mem::replace(&mut this.end, End::Sent) {
            End::Open => {
                this.end = End::Open;
                Poll::Pending
            }
            End::Failed(status) => {
                this.counted.end(status.code());
                Poll::Ready(Some(Ok(Frame::trailers(trailers(&status)))))
            }
            End::Sent => Poll::Ready(None),
        }
    }

    fn is_end_stream(&self) -> bool {
        matches!(self.end, End::Sent)
    }
}

/// Notes what was put together for a client.
fn observe_frame(took: Duration, events: usize) {
    let seconds = took.as_secs_f64();
    if events == 0 {
        METRICS.watch_control_frame.observe(seconds);
        return;
    }
    METRICS.watch_events.inc_by(events as u64);
    METRICS.watch_frame.observe(seconds);
    METRICS.watch_frame_per_event.observe(seconds / events as f64);
}

/// The reason of a refused watch: what Go prints of the status.
fn refusal(error: EtcdError) -> String {
    let told = match error {
        EtcdError::InvalidAuthToken | EtcdError::AuthOldRevision | EtcdError::UserEmpty => error,
        _ => EtcdError::PermissionDenied,
    };
    format!("rpc error: code = {:?} desc = {told}", told.code())
}

/// A status as trailers.
fn trailers(status: &Status) -> HeaderMap {
    let mut headers = HeaderMap::with_capacity(2);
    if status.add_header(&mut headers).is_err() {
        // The text had characters that no header takes; the code alone still tells the client what to do.
        headers.insert(
            HeaderName::from_static("grpc-status"),
            HeaderValue::from(status.code() as i32),
        );
    }
    headers
}
