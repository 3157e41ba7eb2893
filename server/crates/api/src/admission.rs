//! Admission checks, limits, metrics and slow-request logging that wrap every call.

use std::net::SocketAddr;
use std::sync::Arc;

use futures::future::BoxFuture;
use futures::stream::BoxStream;
use http::{Extensions, HeaderMap, Request, Response, request};
use metastore_grpc::call::Requests;
use metastore_grpc::connection::ClientAddress;
use metastore_grpc::frame::PREFIX_BYTES;
use metastore_grpc::{
    CallMetrics, CallType, RequestBody, ResponseBody, Rpc, call, client_versions, counters,
};
use metastore_keyspace::Keyspace;
use metastore_keyspace::auth::Credentials;
use metastore_keyspace::limits::{ClientKey, ClientLimits, ListReservation, Reservation, Resource};
use metastore_keyspace::slow_requests::{RequestExcerpt, warn_slow_unary};
use metastore_member::Member;
use metastore_proto::error_text::EtcdError;
use parking_lot::Mutex;
use prost::Message;
use tokio::time::Instant;
use tonic::{Code, Status};

use crate::audit::{Audit, Caller, Parent};
use crate::policy::{Callers, RpcPolicy, credentials};
use crate::{Services, large_response};

/// Metadata key with which a client asks to fail fast when there is no leader.
const REQUIRE_LEADER_KEY: &str = "hasleader";
const REQUIRE_LEADER_VALUE: &str = "true";
const CLIENT_API_VERSION_KEY: &str = "client-api-version";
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

    /// Returns the per-client limits and the key that identifies this client, or `None` if limits are disabled.
    pub fn limits_for(
        &self,
        headers: &HeaderMap,
        extensions: &Extensions,
        remote: Option<SocketAddr>,
    ) -> Option<(Arc<ClientLimits>, ClientKey)> {
        let keyspace = self.keyspace();
        let limits = Arc::clone(keyspace.client_limits()?);
        if keyspace.auth().is_enabled()
            && let Some(user) = keyspace.auth().try_resolve_user(&credentials(headers, extensions))
        {
            return Some((limits, ClientKey::User(user)));
        }
        let client = match remote {
            Some(address) => ClientKey::Address(address.ip()),
            None => ClientKey::Local,
        };
        Some((limits, client))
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

/// Up to this size, the response to a write is sent even if the client is over `--client-max-inflight-bytes`. The
/// HTTP/2 stream itself already uses about this much memory.
const SMALL_RESPONSE_BYTES: usize = 4096;

/// A unary call in flight.
pub struct Call {
    services: Services,
    /// The caller's credentials. Always `Credentials::None` while authentication is disabled.
    pub credentials: Credentials,
    /// The metadata of the request.
    pub headers: HeaderMap,
    /// Request extensions: the client's address and certificate.
    pub extensions: Extensions,
    /// Memory reserved for a large range response, held until the response has been sent.
    pub list_reservation: Mutex<Option<ListReservation>>,
    audit: Audit,
    metrics: CallMetrics,
    rpc: &'static Rpc,
    remote: Option<SocketAddr>,
    request: RequestExcerpt,
    started: Instant,
    /// Boxed, so that `Call` stays small when per-client limits are disabled.
    reservation: Option<Box<BytesReservation>>,
}

/// The bytes that an in-flight request has reserved against its client's limit.
struct BytesReservation {
    limits: Arc<ClientLimits>,
    client: ClientKey,
    request: Reservation,
}

impl Call {
    /// Reads a request and runs the admission checks. `learner_policy` decides whether a learner serves it.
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
        let requests = Requests::new(body, services.options().receive_bytes_max);
        let message = requests.single().await.map_err(reject)?;

        let mut extensions = parts.extensions;
        let reservation = match policy.callers {
            // The calls that the handler makes are limited instead.
            Callers::Delegated => None,
            _ => match services.limits_for(&parts.headers, &extensions, remote) {
                None => None,
                Some((limits, client)) => {
                    let bytes = message.len() as u64;
                    let request = limits.reserve(&client, Resource::Bytes, bytes);
                    Some(Box::new(BytesReservation {
                        request: request.map_err(|error| reject(error.into()))?,
                        limits,
                        client,
                    }))
                }
            },
        };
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
            Ok(_) => policy.callers.admit(services.keyspace(), &credentials).await,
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
            list_reservation: Mutex::default(),
            audit,
            metrics,
            rpc,
            remote,
            request: RequestExcerpt::new(message),
            started: Instant::now(),
            reservation,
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
            let (request, response) = (Some(&self.request), response.as_ref().ok());
            warn_slow_unary(self.rpc.path(), self.remote, elapsed, request, response);
        }
        let outcome = response.and_then(|response| {
            let length = response.encoded_len();
            Ok((response, length, self.reserve_response(PREFIX_BYTES + length)?))
        });
        match outcome {
            Ok((response, length, byte_reservation)) => {
                self.metrics.sent(1, length);
                self.metrics.end(Code::Ok);
                let guards = Some((byte_reservation, self.list_reservation.into_inner()));
                large_response::success(
                    response,
                    length,
                    guards.filter(|guards| !matches!(guards, (None, None))),
                )
            }
            Err(status) => {
                self.metrics.end(status.code());
                call::failure(status)
            }
        }
    }

    /// Swaps the request's byte reservation for one that covers the response. Returns `None` if no limit applies.
    fn reserve_response(&mut self, bytes: usize) -> Result<Option<Reservation>, Status> {
        let Some(reservation) = self.reservation.take() else {
            return Ok(None);
        };
        let BytesReservation { limits, client, request } = *reservation;
        drop(request);
        match limits.reserve(&client, Resource::Bytes, bytes as u64) {
            Ok(byte_reservation) => Ok(Some(byte_reservation)),
            Err(error) if self.rpc.is_idempotent() => Err(error.into()),
            // Do not return `too many requests`: the client would retry a write that has already been executed.
            Err(_) if bytes <= SMALL_RESPONSE_BYTES => Ok(None),
            Err(_) => Err(Status::unknown(
                "the request was executed, but its response exceeds --client-max-inflight-bytes",
            )),
        }
    }
}

/// A streaming call in flight.
pub struct StreamCall {
    /// This member's services, for calls on the client's behalf.
    pub services: Services,
    /// The caller's credentials. They are extracted even while authentication is disabled, because it may be enabled
    /// while the stream is open.
    pub credentials: Credentials,
    /// The metadata of the request.
    pub headers: HeaderMap,
    /// Request extensions: the client's address and certificate.
    pub extensions: Extensions,
    /// The caller's address, or `None` for Unix sockets.
    pub remote: Option<SocketAddr>,
    /// The audit line for opening a server-streaming call.
    pub opening: Audit,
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
    ) -> Result<Self, EtcdError> {
        let request::Parts { headers, mut extensions, .. } = head;
        let requires_leader =
            services.check_preconditions(&headers, learner_may_serve, CallType::BidiStream)?;
        let credentials = credentials(&headers, &extensions);
        policy.callers.admit(services.keyspace(), &credentials).await?;

        let caller = Caller::new(&services, &headers, &extensions, remote);
        prepare_delegation(policy, &mut extensions, remote);
        Ok(Self {
            services,
            credentials,
            headers,
            extensions,
            remote,
            opening: Audit::default(),
            policy,
            caller,
            requires_leader,
        })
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

    /// Resolves to the error that must end the stream. Every stream ends when the server stops. If the client requires
    /// a leader, its stream also ends after about three election timeouts without a leader, or when mirroring from the
    /// source cluster stalls.
    pub fn interrupted(&self) -> BoxFuture<'static, EtcdError> {
        let replication = &self.member().replication;
        let (drained, leaderless) =
            (replication.wait_for_drain(), replication.wait_until_leaderless());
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
    let reservation = match reserve_stream(&services, &request, remote) {
        Ok(reservation) => reservation,
        Err(error) => return call::failure(error.into()),
    };

    let start = async move |request: Request<tonic::body::Body>| {
        let (head, body) = request.into_parts();
        let message = Requests::new(body, services.options().receive_bytes_max).single().await?;
        let request: Req = call::decode(&message)?;
        let caller = || Caller::new(&services, &head.headers, &head.extensions, remote);
        let audit = Audit::for_rpc(&services, policy, caller, &request);

        let admitted = StreamCall::begin(services, policy, head, remote, learner_policy(&request));
        let responses = match admitted.await {
            Ok(call) => handler(StreamCall { opening: audit.clone(), ..call }, request).await,
            Err(error) => Err(error.into()),
        };
        audit.end(responses.as_ref().map(|_| &()));
        responses
    };
    let response = counters::observe(policy.rpc, request, |request| async move {
        start(request).await.map_or_else(Status::into_http, call::streaming)
    });
    with_reservation(response.await, reservation)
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
    let reservation = match reserve_stream(&services, &request, remote) {
        Ok(reservation) => reservation,
        Err(error) => return call::failure(error.into()),
    };

    let (head, body) = request.into_parts();
    let requests = Requests::new(body, services.options().receive_bytes_max);
    let mut metrics = CallMetrics::start(policy.rpc, &head.headers);
    match StreamCall::begin(services, policy, head, remote, learner_may_serve).await {
        Ok(call) => {
            with_reservation(call::with_body(handler(call, requests, metrics)), reservation)
        }
        Err(error) => {
            let status = Status::from(error);
            metrics.end(status.code());
            call::failure(status)
        }
    }
}

/// Counts a stream against the client's limit. Returns `None` if limits are disabled.
fn reserve_stream(
    services: &Services,
    request: &Request<RequestBody>,
    remote: Option<SocketAddr>,
) -> Result<Option<Reservation>, EtcdError> {
    match services.limits_for(request.headers(), request.extensions(), remote) {
        None => Ok(None),
        Some((limits, client)) => limits.reserve(&client, Resource::Streams, 1).map(Some),
    }
}

/// Keeps a reservation until the stream has ended.
fn with_reservation(
    response: Response<ResponseBody>,
    reservation: Option<Reservation>,
) -> Response<ResponseBody> {
    match reservation {
        None => response,
        Some(reservation) => response.map(|body| body.with_guard(reservation)),
    }
}
