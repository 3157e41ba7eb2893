//! Passes each client request to the handler that the [route table](metastore_api::routes) names.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures::FutureExt;
use futures::future::BoxFuture;
use http::{Method, Request, Response, StatusCode, Version, header};
use http_body::Body as _;
use metastore_api::http_endpoints::HttpEndpoints;
use metastore_api::routes::{self, Flag, Flags, Handler, Listener, Route};
use metastore_api::{Audit, Services};
use metastore_gateway::access::{self, AccessRules};
use metastore_gateway::json::{self, Gateway};
use metastore_gateway::path;
use metastore_gateway::plain::{self, PlainApi};
use metastore_gateway::ui::Ui;
use metastore_grpc::connection::ClientAddress;
use metastore_grpc::http_response::{self, HttpResponse, not_found};
use metastore_grpc::precheck::{is_grpc, non_grpc_response, rejection};
use metastore_grpc::{ConnectionService, RequestBody, ResponseBody, Traffic, compression};
use metastore_network::tls::PeerCertificate;
use metastore_raft_client::Drain;

/// etcd's error for a gateway client whose certificate names a user.
const CERTIFICATE_IGNORED: &str = "CommonName of client sending a request against gateway will be \
    ignored and not used as expected";

/// How long a request waits for a starting member to become ready. This is etcd's default request
/// timeout.
const READY_TIMEOUT: Duration = Duration::from_secs(7);

/// The services that a member offers to clients.
pub struct Routes {
    /// The gRPC services.
    pub services: Services,
    /// Health, metrics and the other plain HTTP endpoints.
    pub http_endpoints: HttpEndpoints,
    /// Which hosts and origins may use HTTP.
    pub access: AccessRules,
    /// The JSON gateway.
    pub gateway: Gateway<Services>,
    /// The plain HTTP API.
    pub plain: PlainApi<Services>,
    /// The files of the web UI.
    pub ui: Ui,
    /// `--enable-http-cert-auth`.
    pub accepts_certificates: bool,
}

impl ConnectionService for Routes {
    fn call(
        self: &Arc<Self>,
        request: Request<RequestBody>,
        remote: Option<SocketAddr>,
        traffic: Traffic,
    ) -> BoxFuture<'static, HttpResponse> {
        if !is_grpc(&request) || matches!(traffic, Traffic::Http | Traffic::Metrics) {
            return Arc::clone(self)
                .handle_http(request, remote, traffic)
                .boxed();
        }
        // During a storage stall, a gRPC call can still arrive on a connection that was admitted
        // because it looked like a browser's. Reject such calls, but only after an election
        // timeout, so that calls that were in flight when the GOAWAY was sent are still served.
        let member = self.services.member();
        if let Some(stall) = &*member.storage_stall.borrow()
            && stall.since.elapsed() > member.replication.election_timeout()
        {
            let status = StatusCode::SERVICE_UNAVAILABLE;
            return std::future::ready(http_response::error(status, &stall.reason)).boxed();
        }
        if *member.ready.borrow() {
            return self.handle_grpc(request, remote);
        }

        let routes = Arc::clone(self);
        async move {
            match routes.wait_until_ready().await {
                Some(failure) => failure,
                None => routes.handle_grpc(request, remote).await,
            }
        }
        .boxed()
    }
}

impl Routes {
    /// Waits until the member has caught up, or returns a 503 response.
    async fn wait_until_ready(&self) -> Option<HttpResponse> {
        let member = self.services.member();
        let mut ready = member.ready.subscribe();
        let reason = tokio::select! {
            biased;
            Ok(_) = ready.wait_for(|is_ready| *is_ready) => return None,
            () = tokio::time::sleep(READY_TIMEOUT) => "the member is not ready",
            () = member.replication.wait_for_drain(Drain::ExceptKeepAlives) => "the member is stopping",
        };
        Some(http_response::error(
            StatusCode::SERVICE_UNAVAILABLE,
            reason,
        ))
    }

    fn handle_grpc(
        &self,
        request: Request<RequestBody>,
        remote: Option<SocketAddr>,
    ) -> BoxFuture<'static, HttpResponse> {
        if let Some(rejection) = rejection(&request) {
            return std::future::ready(rejection).boxed();
        }
        if compression::is_compressed(&request) {
            let services = self.services.clone();
            let bytes_max = services.options().receive_bytes_max;
            let request = request.map(|body| services.meter_messages(body, remote));
            // Decompression has a buffer of its own.
            let handler = move |request: Request<_>| {
                services.call(
                    request.map(|it| services.meter_messages(it, remote)),
                    remote,
                )
            };
            return compression::call(request, bytes_max, handler).boxed();
        }
        self.services.call(request, remote)
    }

    async fn handle_http(
        self: Arc<Self>,
        mut request: Request<RequestBody>,
        remote: Option<SocketAddr>,
        traffic: Traffic,
    ) -> HttpResponse {
        // hyper adds the Date header itself for HTTP/1.1.
        let needs_date = request.version() == Version::HTTP_2;
        if let Some(remote) = remote {
            request.extensions_mut().insert(ClientAddress(remote));
        }

        let mut response = match traffic {
            Traffic::Grpc => return non_grpc_response(&request),
            Traffic::Metrics => match self.find_route(Listener::Metrics, &mut request) {
                Ok(route) => self.serve(route, request).await,
                Err(response) => *response,
            },
            Traffic::Both | Traffic::Http => self.handle_client(request).await,
        };

        if needs_date {
            let date = httpdate::fmt_http_date(SystemTime::now());
            let date = date.try_into().expect("a date is a valid header value");
            response.headers_mut().insert(header::DATE, date);
        }
        response
    }

    /// Returns the request's route, or the response to a path that has none.
    fn find_route(
        &self,
        listener: Listener,
        request: &mut Request<RequestBody>,
    ) -> Result<&'static Route, Box<HttpResponse>> {
        let flags = self.services.options().flags;
        let find = |path: &str| routes::find(listener, path, flags);
        let sent = request.uri().path();
        if listener == Listener::Http
            && flags.enable(Flag::HttpApi)
            && let Some(rejection) = plain::reject_ambiguous_key(sent)
        {
            return Err(rejection.into());
        }

        // The access rules of a reverse proxy for etcd do not cover the routes that etcd lacks.
        // Those routes match only their exact path, so that no alternative spelling can bypass the
        // rules.
        let find_own = |path: &str| find(path).filter(|route| !route.is_etcds());
        let parameter = request
            .uri()
            .query()
            .and_then(|query| query.split('&').next());
        // A query parameter selects one of our routes only if the body is empty. A proxy may have
        // approved the request because of its body, so such a request must behave as it does in
        // etcd.
        let has_empty_body = request.body().size_hint().exact() == Some(0);
        let view = match parameter {
            Some(parameter) if has_empty_body => find_own(&format!("{sent}?{parameter}")),
            _ => None,
        };
        if path::clean(sent) == sent
            && let Some(route) = view.or_else(|| find_own(sent))
        {
            return Ok(route);
        }

        let expanded = path::expand_synonyms(sent).ok_or_else(path::bad_request)?;
        let canonical = path::clean(&expanded);
        if canonical != expanded {
            return Err(path::redirect(request, &canonical).into());
        }

        let find_etcds = |path: &str| find(path).filter(|route| route.is_etcds());
        if let Some(route) = find_etcds(&canonical) {
            path::replace(request, &canonical);
            return Ok(route);
        }

        let directory = format!("{canonical}/");
        let with_http_api = Flags {
            http_api: true,
            ..flags
        };
        Err(Box::new(if find_etcds(&directory).is_some() {
            path::redirect(request, &directory)
        } else if !flags.http_api && routes::find(listener, sent, with_http_api).is_some() {
            plain::disabled()
        } else {
            not_found()
        }))
    }

    async fn handle_client(&self, mut request: Request<RequestBody>) -> HttpResponse {
        let found = self.find_route(Listener::Http, &mut request);
        let route = found.as_ref().ok().copied();
        if !route.is_some_and(|route| route.is_early)
            && let Some(failure) = self.wait_until_ready().await
        {
            return failure;
        }

        let is_extension = route.is_some_and(Route::is_extension);
        let rejection = match self.access.rejection(&request, is_extension) {
            Some(rejection) => {
                // The audit log must not attribute the rejected request to the certificate's user.
                request.extensions_mut().remove::<PeerCertificate>();
                Some((rejection.reason(), rejection.response()))
            }
            None => route.and_then(|route| self.check_certificate(route, &mut request)),
        };
        if let Some((reason, response)) = rejection {
            self.services.audit_rejection(&request, reason);
            request.into_body().drain_if_small().await;
            return response;
        }

        let origin = request.headers().get(header::ORIGIN).cloned();
        let mut response = match found {
            _ if request.method() == Method::OPTIONS => preflight(route),
            Ok(route) => {
                let audit = Audit::for_http(&self.services, route.audit, &mut request);
                let response = self.serve(route, request).await;
                audit.end_http(response.status());
                response
            }
            Err(response) => {
                request.into_body().drain_if_small().await;
                *response
            }
        };
        self.access
            .add_cors_headers(origin, is_extension, response.headers_mut());
        response
    }

    /// Removes a client certificate that must not identify a user, or rejects the request.
    ///
    /// The certificate may belong to a reverse proxy, so it identifies a user only with
    /// `--enable-http-cert-auth`. Even then it is ignored for a cross-origin request, so that
    /// another website cannot use the browser's certificate. If authentication is enabled, the JSON
    /// gateway rejects a request whose common name would be ignored, as etcd's does.
    fn check_certificate(
        &self,
        route: &Route,
        request: &mut Request<RequestBody>,
    ) -> Option<(String, HttpResponse)> {
        let certificate = request.extensions_mut().remove::<PeerCertificate>()?;
        certificate.common_name.as_ref()?;

        let is_gateway = route.path.starts_with(json::PREFIX);
        if self.accepts_certificates && !access::may_be_foreign(request) {
            request.extensions_mut().insert(certificate);
        } else if is_gateway && self.services.member().keyspace.auth().is_enabled() {
            let response = http_response::error(StatusCode::BAD_REQUEST, CERTIFICATE_IGNORED);
            return Some((CERTIFICATE_IGNORED.to_owned(), response));
        }
        None
    }

    async fn serve(&self, route: &Route, request: Request<RequestBody>) -> HttpResponse {
        let (head, body) = request.into_parts();
        let request = Request::from_parts(head, ());
        if let Some(rejection) = self.http_endpoints.rejection(route.callers, &request).await {
            body.drain_if_small().await;
            return rejection;
        }

        if matches!(route.handler, Handler::Gateway | Handler::Plain)
            && !is_keep_alive(request.uri().path())
            && let Some(reason) = self.services.member().storage_stall_reason()
        {
            body.drain_if_small().await;
            return http_response::error(StatusCode::SERVICE_UNAVAILABLE, &reason);
        }

        let response = match route.handler {
            Handler::Gateway => {
                let handler = |request| self.gateway.call_or_upgrade(request);
                return self
                    .services
                    .throttle_http(request.map(|()| body), handler)
                    .await;
            }
            Handler::Plain => {
                let handler = |request| self.plain.call(request);
                return self
                    .services
                    .throttle_http(request.map(|()| body), handler)
                    .await;
            }
            Handler::Endpoint(endpoint) => self.http_endpoints.handle(endpoint, &request).await,
            Handler::Ui => self.ui.serve(&request).unwrap_or_else(not_found),
            Handler::Rpc(..) => not_found(),
        };
        body.drain_if_small().await;
        response
    }
}

/// Whether the path renews a lease, in the JSON gateway or the plain HTTP API. A member serves
/// these requests even during a storage stall.
fn is_keep_alive(path: &str) -> bool {
    path == "/v3/lease/keepalive" || path.starts_with("/leases/") && path.ends_with("/keepalive")
}

fn preflight(route: Option<&Route>) -> HttpResponse {
    let mut response = Response::new(ResponseBody::default());
    if route.is_some_and(|route| matches!(route.handler, Handler::Plain)) {
        plain::add_cors_headers(response.headers_mut());
    }
    response
}
