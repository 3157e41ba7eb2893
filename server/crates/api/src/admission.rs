//! Admission checks, limits, metrics and slow-request logging that wrap every call.

use std::net::SocketAddr;
use std::sync::Arc;

use futures::future::BoxFuture;
use futures::stream::BoxStream;
use http::{Extensions, HeaderMap, Request, Response};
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
use metastore_network::tls::PeerCertificate;
use metastore_proto::codec::SmallBufferCodec;
use metastore_proto::error_text::EtcdError;
use parking_lot::Mutex;
use prost::Message;
use tokio::time::Instant;
use tonic::server::Grpc;
use tonic::{Code, Status};
use tower::service_fn;

use crate::{Services, large_response};

/// Metadata key with which a client asks to fail fast when there is no leader.
const REQUIRE_LEADER_KEY: &str = "hasleader";
const REQUIRE_LEADER_VALUE: &str = "true";
const CLIENT_API_VERSION_KEY: &str = "client-api-version";
/// Metadata keys for the auth token, as sent by gRPC clients and through the JSON gateway.
const TOKEN_KEYS: [&str; 2] = ["token", "authorization"];
/// Metadata key that marks requests from the JSON gateway. The gateway uses the server's certificate, whose common
/// name must not be taken for the client's.
const GATEWAY_KEY: &str = "grpcgateway-accept";

/// Which clients may call an RPC.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AllowedClients {
    /// Any client. The handler or the apply thread may check further.
    All,
    /// Authenticated clients.
    Authenticated,
    /// Users with the role `root`.
    Admins,
    /// Any client. The handler calls other RPCs on the client's behalf, and those enforce permissions and limits.
    Delegated,
}

/// Learner policy: only voting members serve the call.
pub fn voters_only<Req>(_request: &Req) -> bool {
    false
}

/// Learner policy: learners serve the call too.
pub fn any_member<Req>(_request: &Req) -> bool {
    true
}

/// Extracts a request's credentials. Does not allocate, except for a certificate without a common name.
pub fn credentials(headers: &HeaderMap, extensions: &Extensions) -> Credentials {
    if let Some(token) = TOKEN_KEYS.iter().find_map(|key| headers.get(*key)) {
        return Credentials::Token(token.clone());
    }
    match extensions.get::<PeerCertificate>() {
        Some(certificate) if !headers.contains_key(GATEWAY_KEY) => {
            Credentials::CommonName(certificate.common_name.clone().unwrap_or_else(|| "".into()))
        }
        _ => Credentials::None,
    }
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

    async fn check_client(
        &self,
        clients: AllowedClients,
        credentials: &Credentials,
    ) -> Result<(), EtcdError> {
        match clients {
            AllowedClients::All | AllowedClients::Delegated => Ok(()),
            AllowedClients::Authenticated => self.keyspace().check_authenticated(credentials).await,
            AllowedClients::Admins => self.keyspace().check_admin(credentials).await,
        }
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
    pub async fn begin<Req: Message + Default>(
        services: Services,
        rpc: &'static Rpc,
        request: Request<RequestBody>,
        remote: Option<SocketAddr>,
        learner_policy: fn(&Req) -> bool,
        clients: AllowedClients,
    ) -> Result<(Self, Req), Box<Response<ResponseBody>>> {
        let reject = |status: Status| Box::new(call::failure(status));
        let (parts, body) = request.into_parts();
        let message =
            call::read_message(body, services.options().receive_bytes_max).await.map_err(reject)?;
        let mut extensions = parts.extensions;
        let reservation = match clients {
            AllowedClients::Delegated => {
                if let Some(remote) = remote {
                    extensions.insert(ClientAddress(remote));
                }
                None
            }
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
            Ok(_) => services.check_client(clients, &credentials).await,
            Err(error) => Err(error),
        };
        if let Err(error) = admission {
            let status = Status::from(error);
            metrics.end(status.code());
            return Err(reject(status));
        }
        let call = Self {
            services,
            credentials,
            headers: parts.headers,
            extensions,
            list_reservation: Mutex::default(),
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
    requires_leader: bool,
}

impl StreamCall {
    /// Runs the admission checks for a stream.
    ///
    /// # Errors
    /// `NotSupportedForLearner`, `InvalidClientAPIVersion`, `NoLeader`, or an auth error if the caller is not among
    /// `clients`.
    pub async fn begin(
        services: Services,
        headers: HeaderMap,
        extensions: Extensions,
        learner_may_serve: bool,
        clients: AllowedClients,
    ) -> Result<Self, EtcdError> {
        let requires_leader =
            services.check_preconditions(&headers, learner_may_serve, CallType::BidiStream)?;
        let credentials = credentials(&headers, &extensions);
        services.check_client(clients, &credentials).await?;
        Ok(Self { services, credentials, headers, extensions, requires_leader })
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
    rpc: &'static Rpc,
    request: Request<RequestBody>,
    remote: Option<SocketAddr>,
    learner_policy: fn(&Req) -> bool,
    clients: AllowedClients,
    handler: fn(StreamCall, Req) -> F,
) -> Response<ResponseBody>
where
    Req: Message + Default + 'static,
    Resp: Message + 'static,
    F: Future<Output = Result<BoxStream<'static, Result<Resp, Status>>, Status>> + Send + 'static,
{
    let mut request = request;
    let reservation = match reserve_stream(&services, &request, remote) {
        Ok(reservation) => reservation,
        Err(error) => return call::failure(error.into()),
    };
    if let (AllowedClients::Delegated, Some(remote)) = (clients, remote) {
        request.extensions_mut().insert(ClientAddress(remote));
    }
    let bytes_max = services.options().receive_bytes_max;
    let service = service_fn(move |request: tonic::Request<Req>| {
        let services = services.clone();
        async move {
            let (metadata, extensions, request) = request.into_parts();
            let headers = metadata.into_headers();
            let learner_may_serve = learner_policy(&request);
            let call = StreamCall::begin(services, headers, extensions, learner_may_serve, clients)
                .await?;
            handler(call, request).await.map(tonic::Response::new)
        }
    });
    let response = counters::observe(rpc, request, |request| async move {
        Grpc::new(SmallBufferCodec::<Resp, Req>::default())
            .apply_max_message_size_config(Some(bytes_max), None)
            .server_streaming(service, request)
            .await
    })
    .await;
    with_reservation(response, reservation)
}

/// Counts a stream against the client's limit. Returns `None` if limits are disabled.
///
/// # Errors
/// `too many requests` if the client is at its limit. Reject the request.
pub fn reserve_stream(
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
pub fn with_reservation(
    response: Response<ResponseBody>,
    reservation: Option<Reservation>,
) -> Response<ResponseBody> {
    match reservation {
        None => response,
        Some(reservation) => response.map(|body| body.with_guard(reservation)),
    }
}
