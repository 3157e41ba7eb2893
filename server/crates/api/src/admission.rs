//! Admission checks, limits, metrics and slow-request logging that wrap every call. The limits
//! themselves are in the `throttle` module.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use http::{Extensions, HeaderMap, Request, Response, StatusCode, request};
use http_body::Body as _;
use metastore_grpc::call::{Announced, Requests};
use metastore_grpc::connection::ClientAddress;
use metastore_grpc::http_response::{self, HttpResponse};
use metastore_grpc::memory::{ConnectionLimits, Reservation};
use metastore_grpc::read_ahead::read_ahead;
use metastore_grpc::{
    CallMetrics, CallType, RequestBody, ResponseBody, Rpc, call, client_versions, counters,
    precheck,
};
use metastore_keyspace::auth::Credentials;
use metastore_keyspace::{Keyspace, Proposal};
use metastore_raft_client::Drain;

use metastore_keyspace::slow_requests::{RequestExcerpt, warn_slow_unary};
use metastore_member::Member;
use metastore_proto::RequestError;
use metastore_proto::error_text::EtcdError;
use parking_lot::Mutex;
use prost::Message;
use tokio::time::Instant;
use tonic::{Code, Status};

use crate::audit::{Audit, Caller, Parent};
use crate::policy::{Callers, RpcPolicy, credentials};
use crate::throttle::{
    CALL_BYTES, CONNECTION_BYTES, Client, Fraction, InFlight, Permit, Read, ReadKind,
    RequestReservation, Resource, ResponseSlot, SMALL_RESPONSE_BYTES_MAX, STREAM_BYTES, WriteCost,
    decoded_bytes, hold,
};
use crate::{Services, large_response};

/// Metadata key with which a client asks to fail fast when there is no leader.
const REQUIRE_LEADER_KEY: &str = "hasleader";
const REQUIRE_LEADER_VALUE: &str = "true";
const CLIENT_API_VERSION_KEY: &str = "client-api-version";
/// A rejected request of at least this size gets its error only after [`BACKOFF`].
const BACKOFF_BYTES_MIN: usize = 32 << 10;
const BACKOFF: Duration = Duration::from_secs(1);
/// The backoff takes at most this share of the client's timeout, so that the error arrives in time.
const BACKOFF_SHARE_MAX: Fraction = Fraction::new(1, 2);
/// How long the member spends reading and dropping the body of a rejected request.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(5);
/// The size of data in base64, relative to its original size.
const BASE64_EXPANSION: Fraction = Fraction::new(4, 3);

/// Learner policy: only voting members serve the call.
pub fn voters_only<Req>(_request: &Req) -> bool {
    false
}

/// Learner policy: learners serve the call too.
pub fn any_member<Req>(_request: &Req) -> bool {
    true
}

impl Services {
    fn keyspace(&self) -> &Arc<Keyspace> {
        &self.member().keyspace
    }

    /// Runs the checks of etcd's interceptors. Returns whether the client requires a leader.
    fn check_preconditions(
        &self,
        headers: &HeaderMap,
        learner_may_serve: bool,
        call_type: CallType,
    ) -> Result<bool, EtcdError> {
        let member = self.member();
        if !learner_may_serve && member.is_learner() {
            return Err(EtcdError::NotSupportedForLearner);
        }
        let version = headers
            .get(CLIENT_API_VERSION_KEY)
            .map(|version| std::str::from_utf8(version.as_bytes()))
            .transpose()
            .map_err(|_| EtcdError::InvalidClientAPIVersion)?;
        client_versions::count(call_type, version);
        let requires_leader = headers
            .get(REQUIRE_LEADER_KEY)
            .is_some_and(|value| value.as_bytes() == REQUIRE_LEADER_VALUE.as_bytes());
        if requires_leader && member.replication.leader().is_none() {
            return Err(EtcdError::NoLeader);
        }
        Ok(requires_leader)
    }

    /// Reads the message of a request, and returns it with the memory that is reserved for it.
    ///
    /// Memory is reserved before it is used, in three steps: for the call, for the encoded message,
    /// and for decoding the message. If a step fails, the client gets `too many requests`.
    async fn receive<Req: 'static>(
        &self,
        body: RequestBody,
        head: &request::Parts,
        remote: Option<SocketAddr>,
    ) -> Result<(Bytes, Permit), Status> {
        let mut memory = RequestReservation::new(self.throttle(), remote, &head.extensions);

        // Step 1: the fixed cost of a call.
        if !memory.try_reserve_call() {
            let error = self.throttle().reject(Resource::RequestMemory);
            // Even waiting for the body in order to discard it takes memory.
            if self.throttle().memory.is_near_soft_limit() {
                return Err(error.into());
            }

            // The timeout keeps a client that sends only headers from holding its stream open.
            let discarded = async { discard(Announced::peek(body).await, &head.headers).await };
            let _ = Box::pin(tokio::time::timeout(DISCARD_TIMEOUT, discarded)).await;
            return Err(error.into());
        }

        // Step 2: the encoded message, whose size is in its length prefix. An oversized message
        // needs no memory, because it is rejected below without being read.
        let bytes_max = self.options().receive_bytes_max;
        let body = Announced::peek(body).await;
        let bytes = if body.message_bytes <= bytes_max {
            body.message_bytes as u64
        } else {
            0
        };
        let is_large = RequestReservation::is_large_message(bytes);
        if is_large && !memory.try_reserve_message(bytes) {
            let error = self.throttle().reject(Resource::RequestMemory);
            drop(memory);
            let _ = Box::pin(tokio::time::timeout(
                DISCARD_TIMEOUT,
                discard(body, &head.headers),
            ))
            .await;
            return Err(error.into());
        }

        // The length prefix is cheap to forge. For unauthenticated clients, reserve only the bytes
        // received so far, and reserve the whole message again once it has arrived.
        let is_metered = is_large && !self.is_authenticated(&head.headers, &head.extensions);
        let requests = if is_metered {
            memory.release_message();
            let body = self.meter_messages(tonic::body::Body::new(body).into(), remote);
            Requests::new(body, bytes_max)
        } else {
            Requests::new(body, bytes_max)
        };
        let message = requests.single().await?;
        if is_metered && !memory.try_reserve_message(bytes) {
            return Err(self.throttle().reject(Resource::RequestMemory).into());
        }

        // Step 3: the decoded message, which can be much larger than its encoding.
        if !memory.try_reserve_decoding(decoded_bytes::<Req>(&message)) {
            return Err(self.throttle().reject(Resource::RequestMemory).into());
        }
        Ok((message, memory.into_permit()))
    }

    /// Reserves memory for the largest gRPC message of `body`, as its bytes arrive. The body fails
    /// with `too many requests` if the memory runs out.
    pub fn meter_messages(&self, body: RequestBody, remote: Option<SocketAddr>) -> RequestBody {
        self.throttle().meter_messages(body, remote)
    }

    /// Runs `handler` with memory reserved for its HTTP request. If the handler converts the
    /// response of an RPC, that response's memory stays reserved until the HTTP response has been
    /// sent.
    pub async fn throttle_http<F: Future<Output = HttpResponse>>(
        &self,
        mut request: Request<RequestBody>,
        handler: impl FnOnce(Request<RequestBody>) -> F,
    ) -> HttpResponse {
        let remote = request
            .extensions()
            .get::<ClientAddress>()
            .map(|address| address.0);
        // Handlers buffer little more than the largest request in base64.
        let bytes_max = BASE64_EXPANSION.of(self.options().receive_bytes_max as u64);
        let size = request.body().size_hint().exact();
        // `Content-Length` is cheap to forge. For unauthenticated clients, trust it only if it is
        // small, and otherwise reserve only the bytes received.
        let size = size.filter(|size| {
            *size <= CALL_BYTES || self.is_authenticated(request.headers(), request.extensions())
        });
        let bytes = size.unwrap_or(0).min(bytes_max);
        let _memory = match self
            .throttle()
            .reserve(Resource::RequestMemory, remote, bytes)
        {
            Ok(memory) => memory,
            Err(error) => {
                request.into_body().drain().await;
                return http_response::error(StatusCode::TOO_MANY_REQUESTS, error.text());
            }
        };

        if size.is_none() {
            request = request.map(|body| self.throttle().meter_bytes(body, remote, bytes_max));
        }

        let slot = ResponseSlot::default();
        request.extensions_mut().insert(slot.clone());
        let response = handler(request).await;

        let is_buffered = matches!(response.body(), ResponseBody::Full(_));
        let response_memory = slot.0.lock().take();
        match response_memory {
            Some(memory) if is_buffered => response.map(|body| hold(body, memory)),
            _ => response,
        }
    }
}

impl ConnectionLimits for Services {
    fn admit(&self, remote: Option<SocketAddr>) -> Option<Reservation> {
        let mut memory = self.throttle().reservation(Resource::StreamMemory, remote);
        memory.try_resize(CONNECTION_BYTES).then_some(memory)
    }

    fn is_authenticated(&self, headers: &HeaderMap, extensions: &Extensions) -> bool {
        let auth = self.keyspace().auth();
        let user = || auth.try_resolve_user(&credentials(headers, extensions));
        !auth.is_enabled() || user().is_some()
    }

    fn has_memory_for_anonymous_input(&self) -> bool {
        // Without authentication, everybody is an administrator.
        let is_short =
            self.keyspace().auth().is_enabled() && self.throttle().memory.is_near_soft_limit();
        if is_short {
            self.throttle().reject(Resource::RequestMemory);
        }
        !is_short
    }
}

/// Reads and drops the body of a rejected request. Even that is expensive for a large request, so
/// its error is delayed, which slows down a client that retries at once.
async fn discard(body: Announced, headers: &HeaderMap) {
    let is_large = body.message_bytes >= BACKOFF_BYTES_MIN;
    body.discard().await;

    if is_large {
        let timeout = precheck::timeout(headers).unwrap_or(Duration::MAX);
        tokio::time::sleep(BACKOFF.min(BACKOFF_SHARE_MAX.of_duration(timeout))).await;
    }
}

/// Releases the response memory of an HTTP handler's previous call. The next call may have to wait
/// for memory, and could deadlock if the handler still held some.
fn clear_response_slot(extensions: &Extensions) {
    if let Some(slot) = extensions.get::<ResponseSlot>() {
        slot.0.lock().take();
    }
}

/// Prepares the extensions with which a handler calls other RPCs on its client's behalf.
fn prepare_delegation(policy: RpcPolicy, extensions: &mut Extensions, remote: Option<SocketAddr>) {
    if policy.callers == Callers::Delegated {
        extensions.insert(Parent::Rpc);
        if let Some(remote) = remote {
            extensions.insert(ClientAddress(remote));
        }
    }
}

/// A unary call in flight.
pub struct Call {
    services: Services,
    /// The caller's credentials. Always `Credentials::None` while authentication is disabled.
    pub credentials: Credentials,
    /// The metadata of the request.
    pub headers: HeaderMap,
    /// Request extensions: the client's address and certificate.
    pub extensions: Extensions,
    /// The memory of the request. It also covers the response, unless `response_memory` does.
    request_memory: Permit,
    response_memory: Mutex<Option<Permit>>,
    request_bytes: u64,
    pub(crate) audit: Audit,
    metrics: CallMetrics,
    rpc: &'static Rpc,
    remote: Option<SocketAddr>,
    request: RequestExcerpt,
    started: Instant,
}

impl Call {
    /// Reads a request and runs the admission checks. `learner_policy` decides whether a learner
    /// serves it.
    ///
    /// # Errors
    /// The error response to send if the request is malformed, over a limit or not permitted.
    pub async fn begin<Req: Message + Default + 'static>(
        services: Services,
        policy: RpcPolicy,
        request: Request<RequestBody>,
        remote: Option<SocketAddr>,
        learner_policy: fn(&Req) -> bool,
    ) -> Result<(Self, Req), Box<Response<ResponseBody>>> {
        let rpc = policy.rpc;
        let reject = |status: Status| Box::new(call::failure(status));
        let (parts, body) = request.into_parts();
        let received = services.receive::<Req>(body, &parts, remote).await;
        let (message, request_memory) = received.map_err(reject)?;

        let mut extensions = parts.extensions;
        clear_response_slot(&extensions);
        let request: Req = call::decode(&message).map_err(reject)?;
        // As in grpc-go, an undecodable request is not counted as a call.
        let mut metrics = CallMetrics::start(rpc, &parts.headers);
        metrics.received(1, message.len());
        let caller = || Caller::new(&services, &parts.headers, &extensions, remote);
        let audit = Audit::for_rpc(&services, policy, caller, &request);
        prepare_delegation(policy, &mut extensions, remote);

        let credentials = if services.keyspace().auth().is_enabled() {
            credentials(&parts.headers, &extensions)
        } else {
            Credentials::None
        };
        let admission = match services.check_preconditions(
            &parts.headers,
            learner_policy(&request),
            CallType::Unary,
        ) {
            Ok(_) => {
                policy
                    .callers
                    .admit(services.keyspace(), &credentials)
                    .await
            }
            Err(error) => Err(error),
        };
        if let Err(error) = admission {
            let status = Status::from(error);
            metrics.end(status.code());
            audit.end::<()>(Err(&status));
            return Err(reject(status));
        }
        let call = Self {
            services,
            credentials,
            headers: parts.headers,
            extensions,
            request_memory,
            response_memory: Mutex::default(),
            request_bytes: message.len() as u64,
            audit,
            metrics,
            rpc,
            remote,
            request: RequestExcerpt::new(message),
            started: Instant::now(),
        };
        Ok((call, request))
    }

    /// This member's services, for calls on the client's behalf.
    pub fn services(&self) -> &Services {
        &self.services
    }

    /// The member that is serving the call.
    pub fn member(&self) -> &Arc<Member> {
        self.services.member()
    }

    /// The keyspace that is serving the call.
    pub fn keyspace(&self) -> &Arc<Keyspace> {
        self.services.keyspace()
    }

    /// The caller's address, or `None` for Unix sockets and in-process calls.
    pub fn remote(&self) -> Option<SocketAddr> {
        self.remote
    }

    pub(crate) fn client(&self) -> Client<'_> {
        let Self {
            services,
            headers,
            extensions,
            ..
        } = self;
        Client {
            member: services.member(),
            throttle: services.throttle(),
            connection: self.remote,
            headers,
            extensions,
            arrived: self.started,
            ready: Instant::now(),
        }
    }

    /// Runs a read, and keeps its memory reserved until the response has been sent.
    pub(crate) async fn read<T: Send + 'static>(
        &self,
        kind: ReadKind,
        read: impl Read<T>,
    ) -> Result<T, RequestError> {
        let (response, memory) = self.client().read(kind, read).await?;
        *self.response_memory.lock() = memory;
        Ok(response)
    }

    /// Waits for the write's turn, proposes it, and returns its result. `cost` is the cost of
    /// `proposal`.
    pub(crate) async fn propose<P: Proposal>(
        &self,
        cost: WriteCost,
        proposal: P,
    ) -> Result<P::Response, RequestError> {
        let in_flight = self.admit_write(cost).await?;
        let response = self.keyspace().propose(proposal, &self.credentials).await;
        in_flight.finish(response.is_ok());
        response
    }

    /// Waits until a write may be proposed.
    pub(crate) async fn admit_write(&self, cost: WriteCost) -> Result<InFlight, RequestError> {
        let admission = self.client().admit_write(cost, self.request_bytes).await;
        self.audit.record_admission(admission.is_ok());

        let (in_flight, memory) = admission?;
        *self.response_memory.lock() = memory;
        Ok(in_flight)
    }

    /// Runs the handler, inside the call's span if there is one.
    pub async fn run<F: Future>(&self, handler: F) -> F::Output {
        self.metrics.run(handler).await
    }

    /// Builds the response, records its metrics, and logs the call if it was slow.
    pub fn end<Resp: Message + 'static>(
        mut self,
        response: Result<Resp, Status>,
    ) -> Response<ResponseBody> {
        self.audit.end(response.as_ref());
        let elapsed = self.started.elapsed();
        if elapsed > self.services.options().warning_duration {
            let request = Some(&self.request);
            let response = response.as_ref().ok();
            warn_slow_unary(self.rpc.path(), self.remote, elapsed, request, response);
        }
        let response = match response {
            Ok(response) => response,
            Err(status) => {
                self.metrics.end(status.code());
                return call::failure(status);
            }
        };
        let length = response.encoded_len();
        self.metrics.sent(1, length);
        self.metrics.end(Code::Ok);
        let response = large_response::success(response, length);

        let mut request_memory = self.request_memory;
        let reserved = self.response_memory.into_inner();
        // A write has been applied by now, so its response is sent even if that overdraws the pool.
        let needs_reservation = length as u64 > SMALL_RESPONSE_BYTES_MAX && reserved.is_none();
        if needs_reservation {
            request_memory.resize(CALL_BYTES + length as u64);
        }

        match (reserved, self.extensions.get::<ResponseSlot>()) {
            (Some(memory), Some(slot)) => {
                *slot.0.lock() = Some(memory);
                response
            }
            (Some(memory), None) => response.map(|body| hold(body, memory)),
            (None, _) => response.map(|body| body.with_guard(request_memory)),
        }
    }
}

/// A streaming call in flight.
pub struct StreamCall {
    /// This member's services, for calls on the client's behalf.
    pub services: Services,
    /// The caller's credentials. They are extracted even while authentication is disabled, because
    /// it may be enabled while the stream is open.
    pub credentials: Credentials,
    /// The metadata of the request.
    pub headers: HeaderMap,
    /// Request extensions: the client's address and certificate.
    pub extensions: Extensions,
    /// The caller's address, or `None` for Unix sockets.
    pub remote: Option<SocketAddr>,
    /// The audit line for opening a server-streaming call.
    pub opening: Audit,
    /// The memory of the stream. A handler grows this permit to cover the data that it keeps.
    pub(crate) memory: Arc<Mutex<Permit>>,
    policy: RpcPolicy,
    caller: Caller,
    requires_leader: bool,
}

impl StreamCall {
    /// Runs the admission checks for a stream.
    ///
    /// # Errors
    /// `NotSupportedForLearner`, `InvalidClientAPIVersion`, `NoLeader`, or an auth error if the
    /// client is not among the route's callers.
    async fn begin(
        services: Services,
        policy: RpcPolicy,
        head: request::Parts,
        remote: Option<SocketAddr>,
        learner_may_serve: bool,
        memory: Arc<Mutex<Permit>>,
    ) -> Result<Self, EtcdError> {
        let request::Parts {
            headers,
            mut extensions,
            ..
        } = head;
        clear_response_slot(&extensions);
        let requires_leader =
            services.check_preconditions(&headers, learner_may_serve, CallType::BidiStream)?;
        let credentials = credentials(&headers, &extensions);
        policy
            .callers
            .admit(services.keyspace(), &credentials)
            .await?;

        let caller = Caller::new(&services, &headers, &extensions, remote);
        prepare_delegation(policy, &mut extensions, remote);
        Ok(Self {
            services,
            credentials,
            headers,
            extensions,
            remote,
            opening: Audit::default(),
            memory,
            policy,
            caller,
            requires_leader,
        })
    }

    /// Returns the client, with timing as if a new request had just arrived.
    pub(crate) fn client(&self) -> Client<'_> {
        let Self {
            services,
            headers,
            extensions,
            ..
        } = self;
        Client {
            member: services.member(),
            throttle: services.throttle(),
            connection: self.remote,
            headers,
            extensions,
            arrived: Instant::now(),
            ready: Instant::now(),
        }
    }

    /// Begins the audit line for one of the stream's requests.
    pub fn audit<Req: Message + 'static>(&self, request: &Req) -> Audit {
        self.caller.audit(self.policy, request)
    }

    /// The member that is serving the call.
    pub fn member(&self) -> &Arc<Member> {
        self.services.member()
    }

    /// The keyspace that is serving the call.
    pub fn keyspace(&self) -> &Arc<Keyspace> {
        self.services.keyspace()
    }

    /// Resolves to the error that must end the stream. Every stream ends when the server stops. If
    /// the client requires a leader, its stream also ends after about three election timeouts
    /// without a leader, or when mirroring from the source cluster stalls.
    pub fn interrupted(&self) -> BoxFuture<'static, EtcdError> {
        self.interrupted_by(Drain::ExceptKeepAlives)
    }

    /// Like [`Self::interrupted`], but the stream ends only on a drain that includes at least
    /// `streams`. For example, with `Drain::All`, a keep-alive stream outlives the other streams.
    pub fn interrupted_by(&self, streams: Drain) -> BoxFuture<'static, EtcdError> {
        let replication = &self.member().replication;
        let drained = replication.wait_for_drain(streams);
        let leaderless = replication.wait_until_leaderless();
        let stalled = self.keyspace().wait_for_stall();
        let requires_leader = self.requires_leader;
        Box::pin(async move {
            tokio::select! {
                () = drained => EtcdError::Stopped,
                () = leaderless, if requires_leader => EtcdError::NoLeader,
                () = stalled, if requires_leader => EtcdError::NoLeader,
            }
        })
    }
}

/// Serves a server-streaming call. `handler` creates the response stream.
pub async fn serve_stream<Req, Resp, F>(
    services: Services,
    policy: RpcPolicy,
    request: Request<RequestBody>,
    remote: Option<SocketAddr>,
    learner_policy: fn(&Req) -> bool,
    handler: fn(StreamCall, Req) -> F,
) -> Response<ResponseBody>
where
    Req: Message + Default + 'static,
    Resp: Message + 'static,
    F: Future<Output = Result<BoxStream<'static, Result<Resp, Status>>, Status>> + Send + 'static,
{
    let reservation = match reserve_stream(&services, remote) {
        Ok(reservation) => reservation,
        Err(error) => return call::failure(error.into()),
    };

    let memory = Arc::clone(&reservation);
    let start = async move |request: Request<tonic::body::Body>| {
        let (head, body) = request.into_parts();
        let (message, _memory) = services.receive::<Req>(body.into(), &head, remote).await?;
        let request: Req = call::decode(&message)?;
        let caller = || Caller::new(&services, &head.headers, &head.extensions, remote);
        let audit = Audit::for_rpc(&services, policy, caller, &request);

        let admitted = StreamCall::begin(
            services,
            policy,
            head,
            remote,
            learner_policy(&request),
            memory,
        );
        let responses = match admitted.await {
            Ok(call) => {
                handler(
                    StreamCall {
                        opening: audit.clone(),
                        ..call
                    },
                    request,
                )
                .await
            }
            Err(error) => Err(error.into()),
        };
        audit.end(responses.as_ref().map(|_| &()));
        responses
    };
    let response = counters::observe(policy.rpc, request, |request| async move {
        start(request)
            .await
            .map_or_else(Status::into_http, call::streaming)
    });
    response.await.map(|body| body.with_guard(reservation))
}

/// Serves a bidirectional stream. `handler` returns the response body, and counts its messages.
pub async fn serve_bidi_stream(
    services: Services,
    policy: RpcPolicy,
    request: Request<RequestBody>,
    remote: Option<SocketAddr>,
    learner_may_serve: bool,
    handler: fn(StreamCall, Requests, CallMetrics) -> ResponseBody,
) -> Response<ResponseBody> {
    let reservation = match reserve_stream(&services, remote) {
        Ok(reservation) => reservation,
        Err(error) => return call::failure(error.into()),
    };

    let (head, body) = request.into_parts();
    let backlog = services
        .throttle()
        .reservation(Resource::RequestMemory, remote);
    let body = services.meter_messages(read_ahead(body, backlog), remote);
    let requests = Requests::new(body, services.options().receive_bytes_max);
    let mut metrics = CallMetrics::start(policy.rpc, &head.headers);
    match StreamCall::begin(
        services,
        policy,
        head,
        remote,
        learner_may_serve,
        Arc::clone(&reservation),
    )
    .await
    {
        Ok(call) => call::with_body(handler(call, requests, metrics).with_guard(reservation)),
        Err(error) => {
            let status = Status::from(error);
            metrics.end(status.code());
            call::failure(status)
        }
    }
}

fn reserve_stream(
    services: &Services,
    remote: Option<SocketAddr>,
) -> Result<Arc<Mutex<Permit>>, EtcdError> {
    let memory = services
        .throttle()
        .reserve(Resource::StreamMemory, remote, STREAM_BYTES)?;
    Ok(Arc::new(Mutex::new(memory)))
}
