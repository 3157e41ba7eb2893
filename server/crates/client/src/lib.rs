//! An etcd cluster client with load balancing, failover and automatic login.
//!
//! ```text
//! request ─► Cluster: token, endpoint order, retries ─► endpoint: address, TLS, connection
//! ```
//!
//! An unresponsive endpoint is tried last until it recovers. A request fails over to the next
//! endpoint if it was never sent, or if a learner or leaderless member rejected it. Idempotent
//! requests are also retried when the response is lost. As in clientv3, a write whose response is
//! lost is never retried, because it may have been executed. The module `retry` has these rules.
//!
//! With a [`Verifier`], a request also fails over from an endpoint that belongs to another cluster.

mod body;
mod credentials;
mod endpoint;
mod options;
mod retry;
mod verifier;

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use arc_swap::{ArcSwap, ArcSwapOption};
use bytes::Bytes;
use futures::channel::mpsc;
use futures::future::{BoxFuture, FutureExt};
use futures::{StreamExt, stream};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Request, Response};
use http_body_util::Full;
use metastore_grpc::in_process::{Responses, one_message, streamed};
use metastore_grpc::{CallType, frame, rpc};
use metastore_network::stream::BoxedStream;
use metastore_proto::LeaseId;
use metastore_proto::error_text::EtcdError;
use metastore_proto::etcdserverpb::{
    AuthenticateResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse, StatusRequest,
    WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse, watch_request,
};
use metastore_proto::retry::{UNSENT_PREFIX, is_idempotent};
use parking_lot::Mutex;
use prost::Message;
use tonic::Status;
use tonic::body::Body;

pub use body::trailers;
pub use credentials::{Credentials, LOGIN_ERRORS, needs_login};
pub use endpoint::DialError;
pub use metastore_proto::retry::is_unsent;
pub use options::DialOptions;
pub use verifier::{
    ExpectedCluster, UnverifiedConnection, Verifier, wrong_cluster, wrong_cluster_reason,
};

use body::{ReplayBuffer, decode, request, responses};
use endpoint::{Endpoint, with_idle_timeout};
use retry::{Failure, Next, Policy, RECONNECT_BACKOFF, RETRY_BACKOFF, Round};
use verifier::VerifyAgain;

/// Timeout for a login. Requests that need a token wait for the login, so a hung login would block
/// them forever if they have no deadline.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum retries after `AuthOldRevision`.
const OLD_REVISION_RETRIES_MAX: u32 = 10;
/// Capacity for the messages that follow the first one on a request stream.
const QUEUED_MESSAGES_MAX: usize = 16;
/// Header that makes a leaderless member reject the request immediately instead of waiting for an
/// election.
const REQUIRE_LEADER_HEADER: &str = "hasleader";
const API_VERSION_HEADER: &str = "client-api-version";
/// End-to-end headers, which a proxy forwards. All others are hop-by-hop.
const FORWARDED_HEADERS: [&str; 5] = [
    "token",
    "authorization",
    REQUIRE_LEADER_HEADER,
    API_VERSION_HEADER,
    "grpc-timeout",
];

/// Request extension that records the chosen endpoint, and how many bytes it had transferred when
/// it was chosen.
type ChosenEndpoint = Arc<ArcSwapOption<(Arc<Endpoint>, usize)>>;

/// Request extension that allows only one attempt, on the preferred endpoint.
#[derive(Clone)]
struct NoFailover;

/// Selects the headers that a proxy forwards to the cluster.
pub fn forwarded_headers(headers: &HeaderMap) -> HeaderMap {
    let mut forwarded = HeaderMap::new();
    for name in FORWARDED_HEADERS {
        for value in headers.get_all(name) {
            forwarded.append(name, value.clone());
        }
    }
    forwarded
}

/// A response, and the endpoint that sent it.
type RouteResult = Result<(Response<Body>, Arc<Endpoint>), Status>;

/// A client for a cluster. Also usable as the transport of tonic's generated clients. Clones share
/// connections.
///
/// ```no_run
/// # use metastore_proto::etcdserverpb::{StatusRequest, StatusResponse};
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// let cluster = metastore_client::Cluster::new(&["127.0.0.1:2379".to_owned()], Default::default())?;
/// let path = metastore_proto::rpc::STATUS.path();
/// let status: StatusResponse = cluster.invoke(path, &StatusRequest::default()).await?;
/// # Ok(()) }
/// ```
#[derive(Clone)]
pub struct Cluster(Arc<Shared>);

struct Shared {
    endpoints: ArcSwap<Vec<Arc<Endpoint>>>,
    options: DialOptions,
    /// The round-robin position.
    next_endpoint: AtomicUsize,
    token: Mutex<Option<HeaderValue>>,
    /// Serializes logins, which are expensive for the cluster. The flag is true once a login has
    /// completed.
    login: tokio::sync::Mutex<bool>,
}

impl Cluster {
    /// Creates a client for these endpoints (URLs or `host:port`). Connects lazily.
    ///
    /// # Errors
    /// A [`DialError`] if an endpoint or the token is invalid. Fix the configuration.
    pub fn new(endpoints: &[String], options: DialOptions) -> Result<Self, DialError> {
        let token = match &options.credentials {
            Some(Credentials::Token(token)) => Some(token_header(token)?),
            _ => None,
        };
        Ok(Self(Arc::new(Shared {
            endpoints: ArcSwap::from_pointee(new_endpoints(endpoints, &options)?),
            options,
            next_endpoint: AtomicUsize::new(0),
            token: Mutex::new(token),
            login: tokio::sync::Mutex::new(false),
        })))
    }

    /// Replaces the endpoints. Those that remain keep their connections.
    ///
    /// # Errors
    /// A [`DialError`] if an endpoint is invalid. The old endpoints stay in use.
    pub fn replace_endpoints(&self, names: &[String]) -> Result<(), DialError> {
        let old_endpoints = self.0.endpoints.load_full();
        let mut endpoints = new_endpoints(names, &self.0.options)?;
        for endpoint in &mut endpoints {
            if let Some(old) = old_endpoints.iter().find(|old| old.name == endpoint.name) {
                *endpoint = Arc::clone(old);
            }
        }
        self.0.endpoints.store(Arc::new(endpoints));
        Ok(())
    }

    /// Connects to the first reachable endpoint.
    ///
    /// # Errors
    /// [`DialError::Connect`] of the last endpoint tried, which is safe to retry, or
    /// [`DialError::NoEndpoint`].
    pub async fn connect(&self) -> Result<(), DialError> {
        let mut last_error = DialError::NoEndpoint;
        for endpoint in self.endpoints_by_preference(None) {
            match endpoint.connection.open().await {
                Ok(_) => {
                    endpoint.has_failed.store(false, Ordering::Relaxed);
                    return Ok(());
                }
                Err(reason) => last_error = DialError::Connect(endpoint.name.clone(), reason),
            }
            endpoint.mark_failed();
        }
        Err(last_error)
    }

    /// Requests the status of every endpoint, which also opens and verifies its connection.
    /// `verify_again` also verifies connections that have passed before, except to a deprioritized
    /// endpoint. Returns each endpoint's name and result.
    pub async fn check_endpoints(
        &self,
        timeout: Duration,
        verify_again: bool,
    ) -> Vec<(String, Result<(), Status>)> {
        let endpoints = self.0.endpoints.load_full();
        let checks = endpoints.iter().map(|endpoint| async move {
            let body = one_message(&StatusRequest::default());
            let mut request = request(rpc::STATUS.path(), &HeaderMap::new(), body);
            request.extensions_mut().insert(NoFailover);
            if verify_again && !endpoint.is_deprioritized.load(Ordering::Relaxed) {
                request.extensions_mut().insert(VerifyAgain);
            }

            let response = self.send_unary(Some(&endpoint.name), None, request);
            let response = with_idle_timeout(timeout, || endpoint.transferred_bytes(), response);
            let response = response
                .await
                .unwrap_or_else(|| Err(Status::unavailable("timed out")));
            (endpoint.name.clone(), response.map(drop))
        });
        futures::future::join_all(checks).await
    }

    /// Whether a process at the endpoint `name` reacts to a new connection, if only by closing it.
    pub async fn responds(&self, name: &str) -> bool {
        let endpoints = self.0.endpoints.load_full();
        match endpoints.iter().find(|endpoint| endpoint.name == name) {
            Some(endpoint) => endpoint.responds().await,
            None => false,
        }
    }

    /// Describes the evidence that a server is at the endpoint `name`. Returns `None` only if
    /// connections are refused or time out, or if the host is unknown or unreachable.
    pub async fn sign_of_life(&self, name: &str) -> Option<String> {
        let endpoints = self.0.endpoints.load_full();
        endpoints
            .iter()
            .find(|endpoint| endpoint.name == name)?
            .sign_of_life()
            .await
    }

    /// Opens an HTTP/1.1 connection to any endpoint. Returns the connection and the endpoint's
    /// `host:port`.
    ///
    /// # Errors
    /// The I/O error of the last endpoint tried, if none is reachable. Safe to retry.
    pub async fn connect_http(&self) -> io::Result<(BoxedStream, String)> {
        let mut last_error = io::Error::other("no endpoint");
        for endpoint in self.endpoints_by_preference(None) {
            let target = endpoint.target.clone().with_alpn(&["http/1.1"]);
            match tokio::time::timeout(self.0.options.dial_timeout, target.connect()).await {
                Ok(Ok(stream)) => return Ok((stream, target.authority)),
                Ok(Err(error)) => last_error = error,
                Err(_) => last_error = io::ErrorKind::TimedOut.into(),
            }
        }
        Err(last_error)
    }

    /// The endpoints in the order to try them, starting with `preferred`.
    fn endpoints_by_preference(&self, preferred: Option<&str>) -> Vec<Arc<Endpoint>> {
        let endpoints = self.0.endpoints.load();
        let start = if self.0.options.round_robin {
            self.0.next_endpoint.fetch_add(1, Ordering::Relaxed)
        } else {
            0
        };
        let mut order: Vec<_> = (0..endpoints.len())
            .map(|step| Arc::clone(&endpoints[(start.wrapping_add(step)) % endpoints.len()]))
            .collect();
        order.sort_by_key(|endpoint| {
            let is_fallback = preferred.is_some_and(|name| endpoint.name != name);
            let has_failed = endpoint.has_failed.load(Ordering::Relaxed);
            let is_deprioritized = endpoint.is_deprioritized.load(Ordering::Relaxed);
            let is_suspect = endpoint.is_suspect.load(Ordering::Relaxed);
            (is_fallback, is_suspect, has_failed, is_deprioritized)
        });
        order
    }

    /// The healthy endpoints that are not serving a watch, or all endpoints if none qualifies.
    pub fn endpoints_without_watches(&self) -> Vec<String> {
        let is_healthy_without_watches = |endpoint: &Arc<Endpoint>| {
            !endpoint.has_failed.load(Ordering::Relaxed)
                && !endpoint.is_suspect.load(Ordering::Relaxed)
                && Arc::strong_count(&endpoint.watches) == 1
        };
        let mut endpoints = self.endpoints_by_preference(None);
        if endpoints.iter().any(is_healthy_without_watches) {
            endpoints.retain(is_healthy_without_watches);
        }
        let names = endpoints.iter().map(|endpoint| endpoint.name.clone());
        names.collect()
    }

    /// Makes `name` the only deprioritized endpoint, which is tried after other healthy ones. If
    /// `name` is empty, no endpoint is deprioritized.
    pub fn deprioritize(&self, name: &str) {
        for endpoint in self.0.endpoints.load().iter() {
            endpoint
                .is_deprioritized
                .store(endpoint.name == name, Ordering::Relaxed);
        }
    }

    /// The number of endpoints.
    pub fn endpoint_count(&self) -> usize {
        self.0.endpoints.load().len()
    }

    /// Forwards an encoded unary request.
    ///
    /// # Errors
    /// The cluster's status, `Unavailable` if no endpoint responded, or `ResourceExhausted` if a
    /// message is too large. A write may have been executed unless [`is_unsent`] holds.
    pub async fn unary(
        &self,
        path: &str,
        headers: &HeaderMap,
        message: Bytes,
    ) -> Result<Bytes, Status> {
        let DialOptions {
            send_bytes_max,
            receive_bytes_max,
            failover_timeout: timeout,
            ..
        } = self.0.options;
        if message.len() > send_bytes_max {
            return Err(Status::resource_exhausted(format!(
                "trying to send message larger than max ({} vs. {send_bytes_max})",
                message.len(),
            )));
        }
        let body = Body::new(Full::new(frame::framed(&message)));
        let response = self.send_unary(None, timeout, request(path, headers, body));
        let response = response.await?;
        if response.len() > receive_bytes_max {
            Err(metastore_grpc::call::too_large(
                response.len(),
                receive_bytes_max,
            ))
        } else {
            Ok(response)
        }
    }

    /// Makes a unary call.
    ///
    /// # Errors
    /// The cluster's status, `Unavailable` if no endpoint responded, or `Internal` if the response
    /// is malformed. After `Unavailable`, a write may have been executed unless [`is_unsent`]
    /// holds.
    pub async fn invoke<Req, Resp>(&self, path: &str, message: &Req) -> Result<Resp, Status>
    where
        Req: Message,
        Resp: Message + Default,
    {
        self.invoke_at(None, path, message).await
    }

    /// Like [`Self::invoke`], but tries `preferred` first, without a failover timeout.
    ///
    /// # Errors
    /// The cluster's status, `Unavailable` or `Internal`. A write may have been executed unless
    /// [`is_unsent`] holds.
    pub async fn invoke_at<Req, Resp>(
        &self,
        preferred: Option<&str>,
        path: &str,
        message: &Req,
    ) -> Result<Resp, Status>
    where
        Req: Message,
        Resp: Message + Default,
    {
        let request = request(path, &HeaderMap::new(), one_message(message));
        let timeout = if preferred.is_none() {
            self.0.options.failover_timeout
        } else {
            None
        };
        decode(self.send_unary(preferred, timeout, request).await?)
    }

    /// Awaits `response` with an idle timeout. Returns `None` once less than 16 KiB arrives per
    /// `timeout`.
    pub async fn with_idle_timeout<T>(
        &self,
        timeout: Duration,
        response: impl Future<Output = T>,
    ) -> Option<T> {
        let endpoints = self.0.endpoints.load_full();
        let received_bytes = || {
            endpoints
                .iter()
                .map(|endpoint| endpoint.received_bytes())
                .sum()
        };
        with_idle_timeout(timeout, received_bytes, response).await
    }

    /// Like [`Self::invoke`], for a request that cannot fail over once sent. Returns `None` if its
    /// endpoint transfers less than 16 KiB per `timeout`.
    pub async fn write<Req, Resp>(
        &self,
        timeout: Duration,
        path: &str,
        message: &Req,
    ) -> Option<Result<Resp, Status>>
    where
        Req: Message,
        Resp: Message + Default,
    {
        let chosen = ChosenEndpoint::default();
        let mut request = request(path, &HeaderMap::new(), one_message(message));
        request.extensions_mut().insert(chosen.clone());
        let bytes = || {
            chosen.load().as_deref().map_or(0, |(endpoint, before)| {
                endpoint.transferred_bytes() - before
            })
        };
        let response = self.send_unary(None, self.0.options.failover_timeout, request);
        let response = with_idle_timeout(timeout, bytes, response).await?;
        Some(response.and_then(decode))
    }

    /// Renews a lease, failing over after `timeout` or the configured failover timeout, whichever
    /// is shorter.
    ///
    /// # Errors
    /// The cluster's status, or `Unavailable` if no endpoint responded. Safe to retry.
    pub async fn renew_lease(
        &self,
        LeaseId(id): LeaseId,
        timeout: Duration,
    ) -> Result<LeaseKeepAliveResponse, Status> {
        let path = rpc::LEASE_KEEP_ALIVE.path();
        let timeout = timeout.min(self.0.options.failover_timeout.unwrap_or(timeout));
        // Keep the request stream open: etcd's gRPC proxy discards the renewal if the stream ends
        // first.
        let (message, _keep_open) = open_ended_body(&LeaseKeepAliveRequest { id });
        let request = request(path, &HeaderMap::new(), message);
        decode(self.send_unary(None, Some(timeout), request).await?)
    }

    /// Sends a request and returns its single response message.
    async fn send_unary(
        &self,
        preferred: Option<&str>,
        timeout: Option<Duration>,
        request: Request<Body>,
    ) -> Result<Bytes, Status> {
        let (response, endpoint) = self.send(preferred, timeout, request, true).await?;
        let message = responses(response).single_message().await?;
        endpoint.verify_response(&message)?;
        Ok(message)
    }

    /// Opens a watch, which ends if the member that serves it becomes leaderless.
    ///
    /// # Errors
    /// The cluster's status, or `Unavailable` if no endpoint responded. Safe to retry.
    pub async fn watch(
        &self,
        headers: &HeaderMap,
        create: WatchCreateRequest,
    ) -> Result<ClusterWatch, Status> {
        let (body, requests) = open_ended_body(&WatchRequest::create(create));
        let request = request(rpc::WATCH.path(), headers, body);
        let timeout = self.0.options.failover_timeout;
        let (response, endpoint) = self.send(None, timeout, request, false).await?;
        Ok(ClusterWatch {
            responses: responses(response),
            _watch_ref: Arc::clone(&endpoint.watches),
            endpoint,
            can_fail_over: self.endpoint_count() > 1,
            requests,
        })
    }

    /// Opens a server-streaming or bidirectional call.
    ///
    /// # Errors
    /// The cluster's status, or `Unavailable` if no endpoint responded. Reopen the stream if the
    /// RPC is idempotent.
    pub async fn stream(
        &self,
        path: &str,
        headers: &HeaderMap,
        body: Body,
    ) -> Result<Response<Body>, Status> {
        let request = request(path, headers, body);
        let timeout = self.0.options.failover_timeout;
        let (response, _) = self.send(None, timeout, request, false).await?;
        Ok(response)
    }

    /// Gets a token if a password is configured and authentication is enabled. Requests also do
    /// this on demand.
    ///
    /// # Errors
    /// `InvalidArgument` for a wrong password, `Unknown` for an unreadable password file, or
    /// `Unavailable` (retry).
    pub async fn log_in(&self) -> Result<(), Status> {
        let token = self.0.token.lock().clone();
        self.renew_token(&token).await?;
        Ok(())
    }

    /// Logs in to replace the token `old`, unless it was already replaced. Returns whether there is
    /// a new token.
    async fn renew_token(&self, old: &Option<HeaderValue>) -> Result<bool, Status> {
        let Some(credentials) = &self.0.options.credentials else {
            return Ok(false);
        };
        let Some(login) = credentials.login_request().await? else {
            return Ok(false);
        };

        let mut has_logged_in = self.0.login.lock().await;
        if *self.0.token.lock() != *old {
            return Ok(true);
        }

        let path = rpc::AUTHENTICATE.path();
        let request = request(path, &HeaderMap::new(), one_message(&login));
        let (parts, body) = request.into_parts();
        let messages = ReplayBuffer::new(body);
        let attempt = self.route(
            None,
            self.0.options.failover_timeout,
            &parts,
            &messages,
            true,
        );
        let timeout = match self.0.options.wait_for_connection {
            Some(_) => Duration::MAX,
            None => LOGIN_TIMEOUT,
        };
        let attempt = tokio::time::timeout(timeout, attempt).await;
        let attempt = attempt.unwrap_or_else(|_| Err(Status::unavailable("the login timed out")));

        let response = match attempt {
            Ok((response, _)) => response,
            Err(status) if EtcdError::AuthNotEnabled.matches(&status) => {
                *has_logged_in = true;
                return Ok(false);
            }
            Err(status) => return Err(status),
        };

        let response: AuthenticateResponse = decode(responses(response).single_message().await?)?;
        let token =
            token_header(&response.token).map_err(|error| Status::internal(error.to_string()))?;
        *self.0.token.lock() = Some(token);
        *has_logged_in = true;
        Ok(true)
    }

    /// Sends a request with the token, retrying once if the token needs renewing. With `is_unary`,
    /// waits for the full response and treats a truncated one as lost. Otherwise returns as
    /// soon as the stream starts.
    fn send<'a>(
        &'a self,
        preferred: Option<&'a str>,
        timeout: Option<Duration>,
        request: Request<Body>,
        is_unary: bool,
    ) -> BoxFuture<'a, RouteResult> {
        let (mut parts, body) = request.into_parts();
        let messages = ReplayBuffer::new(body);

        async move {
            // Log in first: without a token, the cluster would run the request as the client
            // certificate's user.
            let may_log_in = self.0.options.credentials.is_some() && self.0.token.lock().is_none();
            if may_log_in && !*self.0.login.lock().await {
                self.renew_token(&None).await?;
            }

            let mut has_renewed = false;
            let mut retries = 0;
            loop {
                let token = self.0.token.lock().clone();
                if let Some(token) = &token {
                    parts.headers.insert("token", token.clone());
                }
                let attempt = self.route(preferred, timeout, &parts, &messages, is_unary);
                match attempt.await {
                    Err(status)
                        if !has_renewed
                            && needs_login(&status)
                            && self.renew_token(&token).await? =>
                    {
                        has_renewed = true;
                    }
                    // Users or roles have just changed. The request had no effect.
                    Err(status)
                        if EtcdError::AuthOldRevision.matches(&status)
                            && retries < OLD_REVISION_RETRIES_MAX =>
                    {
                        retries += 1;
                        tokio::time::sleep(RETRY_BACKOFF).await;
                    }
                    attempt => return attempt,
                }
            }
        }
        .boxed()
    }

    /// Tries each endpoint in turn, for as long as the [`Policy`] allows.
    async fn route(
        &self,
        preferred: Option<&str>,
        timeout: Option<Duration>,
        parts: &Parts,
        messages: &ReplayBuffer,
        is_unary: bool,
    ) -> RouteResult {
        let path = parts.uri.path();
        let policy = self.policy(path, timeout);
        let may_fail_over = parts.extensions.get::<NoFailover>().is_none();
        let mut skip_leaderless =
            (is_unary || path == rpc::RANGE_STREAM.path()) && preferred.is_none();
        let mut report_wait = self.0.options.wait_for_connection;
        let started = Instant::now();
        let mut earlier_rounds = 0;

        loop {
            let mut endpoints = self.endpoints_by_preference(preferred);
            if !may_fail_over {
                endpoints.truncate(1);
            }
            let count = endpoints.len();
            // A watch on a leaderless member gets no events.
            let requires_leader = path == rpc::WATCH.path() || skip_leaderless && count > 1;

            let mut failures = Vec::new();
            let mut last_error = Status::unavailable("there is no address available");
            let mut unreachable = Vec::new();
            for (position, endpoint) in endpoints.into_iter().enumerate() {
                if let Some(chosen) = parts.extensions.get::<ChosenEndpoint>() {
                    let bytes = endpoint.transferred_bytes();
                    chosen.store(Some(Arc::new((endpoint.clone(), bytes))));
                }

                // On the last endpoint, a unary call keeps waiting past the failover timeout. A
                // stream is allowed to time out even on the last endpoint, because the caller will
                // reopen the stream.
                let can_fail_over = policy.is_idempotent && (position + 1 < count || !is_unary);
                let request = next_request(parts, messages, requires_leader);
                let response =
                    endpoint.send_with_timeout(timeout, request, is_unary, messages, can_fail_over);
                last_error = match response.await {
                    Ok(response) => {
                        messages.stop_buffering();
                        return Ok((response, endpoint));
                    }
                    Err(status) => status,
                };

                let failure = Failure::classify(&last_error, messages.cancel_if_unsent());
                if !policy.may_resend(failure, count) {
                    return Err(last_error);
                }
                if failure == Failure::Unsent {
                    endpoint.mark_failed();
                    let reason = last_error.message();
                    unreachable.push(format!("{}: {reason}", endpoint.name));
                    last_error = Status::unavailable(format!("{UNSENT_PREFIX}{reason}\""));
                }
                failures.push(failure);
            }

            let round = Round {
                failures: &failures,
                skipped_leaderless: skip_leaderless,
                earlier_rounds,
                elapsed: started.elapsed(),
            };
            match policy.after(&round) {
                _ if !may_fail_over => return Err(last_error),
                Next::GiveUp => return Err(last_error),
                Next::AllowLeaderless => skip_leaderless = false,
                Next::Retry => {
                    earlier_rounds += 1;
                    tokio::time::sleep(RETRY_BACKOFF).await;
                }
                Next::WaitForConnection => {
                    if let Some(report) = report_wait.take() {
                        report(&unreachable.join("; "));
                    }
                    earlier_rounds = 0;
                    tokio::time::sleep(RECONNECT_BACKOFF).await;
                }
            }
        }
    }

    fn policy(&self, path: &str, failover_timeout: Option<Duration>) -> Policy {
        let is_idempotent = is_idempotent(path);
        Policy {
            is_idempotent,
            waits_for_quorum: is_idempotent && failover_timeout.is_none(),
            // The caller of a renewal counts the new TTL from the time of the call, so a renewal
            // that has waited for long would look as if it had already expired.
            waits_for_connection: self.0.options.wait_for_connection.is_some()
                && path != rpc::LEASE_KEEP_ALIVE.path(),
        }
    }
}

impl tower::Service<Request<Body>> for Cluster {
    type Response = Response<Body>;
    type Error = Status;
    type Future = BoxFuture<'static, Result<Response<Body>, Status>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let cluster = self.clone();
        async move {
            let timeout = cluster.0.options.failover_timeout;
            let rpc = rpc::find(request.uri().path());
            let is_unary = rpc.is_none_or(|rpc| rpc.call_type() == CallType::Unary);
            let (response, _) = cluster.send(None, timeout, request, is_unary).await?;
            Ok(response)
        }
        .boxed()
    }
}

/// A watch on the cluster. Dropping it cancels the watch.
pub struct ClusterWatch {
    responses: Responses,
    /// The endpoint serving the watch.
    endpoint: Arc<Endpoint>,
    can_fail_over: bool,
    _watch_ref: Arc<()>,
    /// Dropping this ends the request stream. Dropping only the responses would leave the watch
    /// running on the member.
    requests: mpsc::Sender<Bytes>,
}

impl ClusterWatch {
    /// Requests a progress notification. Like the member, it may ignore the request: if many are
    /// still queued, or if the watch has ended.
    pub fn request_progress(&mut self) {
        let request = watch_request::RequestUnion::ProgressRequest(WatchProgressRequest {});
        let request = WatchRequest {
            request_union: Some(request),
        };
        let _ = self.requests.try_send(frame::encode(&request));
    }

    /// The next response.
    ///
    /// # Errors
    /// The cluster's status, or `Unavailable` if the watch ended or its endpoint is unresponsive.
    /// Open a new watch.
    pub async fn next(&mut self) -> Result<WatchResponse, Status> {
        let message = tokio::select! {
            biased;
            message = self.responses.next_message() => message,
            () = self.endpoint.wait_for_failure(), if self.can_fail_over => {
                return Err(Status::unavailable("the watch's endpoint does not respond"));
            }
        };
        let message = message.unwrap_or_else(|| Err(Status::unavailable("the watch ended")))?;
        self.endpoint.verify_response(&message)?;
        decode(message)
    }
}

/// Returns the request for the next attempt. The previous attempt can no longer read `messages`.
fn next_request(parts: &Parts, messages: &ReplayBuffer, requires_leader: bool) -> Request<Body> {
    let mut request = Request::from_parts(parts.clone(), messages.next_attempt());
    let headers = request.headers_mut();
    headers
        .entry(API_VERSION_HEADER)
        .or_insert(HeaderValue::from_static("3.7"));
    if requires_leader {
        headers.insert(REQUIRE_LEADER_HEADER, HeaderValue::from_static("true"));
    }
    request
}

fn new_endpoints(names: &[String], options: &DialOptions) -> Result<Vec<Arc<Endpoint>>, DialError> {
    names
        .iter()
        .map(|name| Endpoint::new(name, options).map(Arc::new))
        .collect()
}

fn token_header(token: &str) -> Result<HeaderValue, DialError> {
    HeaderValue::from_str(token).map_err(|_| DialError::Token)
}

/// Returns a request stream that begins with this message, and a sender for more. The stream stays
/// open until the sender is dropped.
fn open_ended_body(message: &impl Message) -> (Body, mpsc::Sender<Bytes>) {
    let first = stream::once(std::future::ready(frame::encode(message)));
    let (sender, others) = mpsc::channel(QUEUED_MESSAGES_MAX);
    (streamed(first.chain(others)), sender)
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use http_body::Frame;
    use http_body_util::{BodyExt, StreamBody};
    use hyper::body::Incoming;
    use hyper::server::conn::http2;
    use hyper::service::service_fn;
    use hyper_util::rt::{TokioExecutor, TokioIo};
    use metastore_proto::retry::is_rejected_by_learner;
    use tokio::net::TcpListener;

    use super::retry::RETRY_TIME_MAX;
    use super::*;

    /// An endpoint that refuses connections.
    const CLOSED: &str = "127.0.0.1:1";

    /// Chooses a fake member's response from the request headers. `None`: the connection breaks.
    type Behavior = fn(&Parts) -> Option<Status>;

    /// Starts a fake member that reads each request and responds as `behavior` says. Returns its
    /// endpoint.
    async fn start_fake_member(behavior: Behavior) -> String {
        serve(move |request| async move {
            let (parts, body) = request.into_parts();
            body.collect().await.expect("a request");
            behavior(&parts)
                .map(response)
                .ok_or_else(|| io::Error::other("lost"))
        })
        .await
    }

    /// Starts an HTTP/2 server and returns its endpoint.
    async fn serve<F>(respond: impl Fn(Request<Incoming>) -> F + Copy + Send + 'static) -> String
    where
        F: Future<Output = io::Result<Response<Body>>> + Send + 'static,
    {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let endpoint = listener.local_addr().expect("an address").to_string();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let http = http2::Builder::new(TokioExecutor::new());
                tokio::spawn(http.serve_connection(TokioIo::new(stream), service_fn(respond)));
            }
        });
        endpoint
    }

    /// A response with this status, and with a message if the status is OK.
    fn response(status: Status) -> Response<Body> {
        if status.code() != tonic::Code::Ok {
            return status.into_http();
        }
        let message = frame::encode(&AuthenticateResponse {
            token: "new".to_owned(),
            ..Default::default()
        });
        let end = trailers(&status).expect("an encodable status");
        let frames = [Frame::data(message), Frame::trailers(end)].map(Ok::<_, Infallible>);
        Response::new(Body::new(StreamBody::new(stream::iter(frames))))
    }

    /// Sends a request to these members, trying them in order.
    async fn call(members: &[&String], rpc: &metastore_grpc::Rpc) -> Result<Bytes, Status> {
        let options = DialOptions {
            round_robin: false,
            credentials: Some(Credentials::Password {
                user: "a".to_owned(),
                password: "b".to_owned(),
            }),
            ..DialOptions::default()
        };
        let endpoints: Vec<String> = members.iter().map(|name| (*name).clone()).collect();
        let cluster = Cluster::new(&endpoints, options).expect("endpoints");
        // Connect first: on a busy machine, connecting may take longer than the request's retry
        // deadline.
        for endpoint in cluster.0.endpoints.load_full().iter() {
            while endpoint.name != CLOSED && endpoint.connection.open().await.is_err() {}
        }
        cluster
            .unary(rpc.path(), &HeaderMap::new(), Bytes::new())
            .await
    }

    #[tokio::test]
    async fn only_idempotent_requests_are_retried_when_lost() {
        let healthy = start_fake_member(|_| Some(Status::ok(""))).await;
        let resetting = start_fake_member(|_| None).await;
        let closed = CLOSED.to_owned();
        for (rpc, is_retried) in [(&rpc::RANGE, true), (&rpc::PUT, false)] {
            let response = call(&[&resetting, &healthy], rpc).await;
            assert_eq!(response.is_ok(), is_retried, "{response:?}");
            let response = call(&[&closed, &healthy], rpc).await;
            assert!(response.is_ok(), "{response:?}");
        }
        let response = call(&[&closed], &rpc::PUT).await;
        assert!(response.is_err_and(|status| is_unsent(&status)));
    }

    #[tokio::test]
    async fn rejected_requests_fail_over() {
        let healthy = start_fake_member(|_| Some(Status::ok(""))).await;
        let learner = start_fake_member(|_| Some(EtcdError::NotSupportedForLearner.into())).await;
        let leaderless = start_fake_member(|parts| {
            let is_rejected = parts.headers.contains_key(REQUIRE_LEADER_HEADER);
            is_rejected.then(|| EtcdError::NoLeader.into())
        });
        let leaderless = leaderless.await;
        let response = call(&[&learner, &leaderless, &healthy], &rpc::PUT).await;
        assert!(response.is_ok(), "{response:?}");
        let electing = start_fake_member(|parts| {
            let is_rejected = parts.headers.contains_key(REQUIRE_LEADER_HEADER);
            Some(if is_rejected {
                EtcdError::NoLeader.into()
            } else {
                Status::ok("")
            })
        });
        let response = call(&[&electing.await, &CLOSED.to_owned()], &rpc::PUT).await;
        assert!(
            response.is_ok(),
            "must retry without `hasleader`: {response:?}"
        );
        let response = call(&[&learner], &rpc::PUT).await;
        let rejection = response.expect_err("there is no other member");
        assert!(is_rejected_by_learner(&rejection), "{rejection}");
    }

    #[tokio::test]
    async fn a_read_is_retried_after_a_server_side_timeout() {
        static READS: AtomicUsize = AtomicUsize::new(0);
        let member = start_fake_member(|parts| {
            if parts.uri.path() != rpc::RANGE.path() || READS.fetch_add(1, Ordering::Relaxed) > 0 {
                return Some(Status::ok(""));
            }
            std::thread::sleep(RETRY_TIME_MAX);
            Some(EtcdError::Timeout.into())
        });
        let response = call(&[&member.await, &CLOSED.to_owned()], &rpc::RANGE).await;
        assert!(response.is_ok(), "{response:?}");
    }

    #[tokio::test]
    async fn a_lease_renewal_fails_over_from_a_busy_endpoint() {
        let busy = serve(|request| async move {
            if request.uri().path() != rpc::WATCH.path() {
                return std::future::pending().await;
            }
            let events = || Ok::<_, Infallible>(Frame::data(Bytes::from(vec![0; 64 * 1024])));
            Ok(Response::new(Body::new(StreamBody::new(
                stream::repeat_with(events),
            ))))
        });
        let idle = serve(|_| async {
            let renewed = frame::encode(&LeaseKeepAliveResponse {
                id: 7,
                ..Default::default()
            });
            Ok(Response::new(Body::new(Full::new(renewed))))
        });

        let options = DialOptions {
            round_robin: false,
            ..DialOptions::default()
        };
        let cluster = Cluster::new(&[busy.await, idle.await], options).expect("endpoints");

        let watch = cluster
            .stream(rpc::WATCH.path(), &HeaderMap::new(), Body::empty())
            .await;
        let mut events = watch.expect("a watch").into_body();
        tokio::spawn(async move { while events.frame().await.is_some() {} });

        let renewal = cluster.renew_lease(LeaseId(7), Duration::from_secs(1));
        let renewed = tokio::time::timeout(Duration::from_secs(30), renewal).await;
        assert_eq!(
            renewed.expect("the renewal ends").expect("it succeeds").id,
            7
        );
        assert!(
            !cluster.0.endpoints.load()[0]
                .has_failed
                .load(Ordering::Relaxed)
        );
    }

    #[tokio::test]
    async fn a_rejected_token_is_renewed() {
        let member = start_fake_member(|parts| {
            let token = parts.headers.get("token");
            let is_valid = token.is_some_and(|token| token == "new");
            if is_valid || parts.uri.path() == rpc::AUTHENTICATE.path() {
                Some(Status::ok(""))
            } else {
                Some(EtcdError::InvalidAuthToken.into())
            }
        });
        let response = call(&[&member.await], &rpc::PUT).await;
        assert!(response.is_ok(), "{response:?}");
    }

    /// Without a token, a member identifies the user by the certificate, and that user may have
    /// fewer permissions.
    #[tokio::test]
    async fn a_user_with_a_password_logs_in_before_the_first_request() {
        let member = start_fake_member(|parts| {
            let has_token = parts.headers.contains_key("token");
            if has_token || parts.uri.path() == rpc::AUTHENTICATE.path() {
                Some(Status::ok(""))
            } else {
                Some(EtcdError::PermissionDenied.into())
            }
        });
        let response = call(&[&member.await], &rpc::PUT).await;
        assert!(response.is_ok(), "{response:?}");
    }

    #[tokio::test]
    async fn round_robin_tries_failed_endpoints_last() {
        let names = ["a:1", "b:1", "c:1"].map(str::to_owned);
        let cluster = Cluster::new(&names, DialOptions::default()).expect("endpoints");
        let order = || -> Vec<_> {
            let endpoints = cluster.endpoints_by_preference(None);
            endpoints
                .iter()
                .map(|endpoint| endpoint.name.clone())
                .collect()
        };
        assert_eq!(order(), ["a:1", "b:1", "c:1"]);
        assert_eq!(order(), ["b:1", "c:1", "a:1"]);
        cluster.0.endpoints.load()[2].mark_failed();
        assert_eq!(order(), ["a:1", "b:1", "c:1"]);
        assert_eq!(order(), ["a:1", "b:1", "c:1"]);
        assert_eq!(order(), ["b:1", "a:1", "c:1"]);
        assert_eq!(cluster.endpoints_without_watches(), ["a:1", "b:1"]);
        let watch = Arc::clone(&cluster.0.endpoints.load()[0].watches);
        assert_eq!(cluster.endpoints_without_watches(), ["b:1"]);
        drop(watch);
        cluster.deprioritize("a:1");
        assert_eq!(order(), ["b:1", "a:1", "c:1"]);
        cluster.deprioritize("");
        assert_eq!(order(), ["a:1", "b:1", "c:1"]);
        let names = ["d:1".to_owned()];
        cluster.replace_endpoints(&names).expect("an endpoint");
        assert_eq!(order(), ["d:1"]);
    }

    #[test]
    fn only_end_to_end_headers_are_forwarded() {
        let mut headers = HeaderMap::new();
        for name in ["token", "te", "grpc-encoding", "user-agent", "hasleader"] {
            headers.insert(name, HeaderValue::from_static("x"));
        }
        let mut names: Vec<_> = forwarded_headers(&headers)
            .keys()
            .map(|name| name.to_string())
            .collect();
        names.sort_unstable();
        assert_eq!(names, ["hasleader", "token"]);
    }
}
