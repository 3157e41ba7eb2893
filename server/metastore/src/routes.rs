//! Passes each client request to the handler that the [route table](metastore_api::routes) names.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures::FutureExt;
use futures::future::BoxFuture;
use http::{Method, Request, Response, StatusCode, Version, header};
use metastore_api::http_endpoints::HttpEndpoints;
use metastore_api::routes::{self, Flag, Handler, Listener, Route};
use metastore_api::{Audit, Services};
use metastore_gateway::access::{self, AccessRules};
use metastore_gateway::clean_path::clean_path;
use metastore_gateway::json::Gateway;
use metastore_gateway::plain::{self, PlainApi};
use metastore_gateway::ui::Ui;
use metastore_grpc::connection::ClientAddress;
use metastore_grpc::http_response::{self, HttpResponse, not_found};
use metastore_grpc::precheck::{is_grpc, non_grpc_response, rejection};
use metastore_grpc::{ConnectionService, RequestBody, ResponseBody, Traffic, compression};
use metastore_network::tls::PeerCertificate;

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
        if *self.services.member().ready.borrow() {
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
            () = member.replication.wait_for_drain() => "the member is stopping",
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
            Traffic::Metrics => {
                clean_path(&mut request);
                self.http_endpoints
                    .serve(Listener::Metrics, &request.map(drop))
                    .await
            }
            Traffic::Both | Traffic::Http => self.handle_client(request).await,
        };

        if needs_date {
            let date = httpdate::fmt_http_date(SystemTime::now());
            let date = date.try_into().expect("a date is a valid header value");
            response.headers_mut().insert(header::DATE, date);
        }
        response
    }

    /// Normalises the request's path, and returns its route.
    fn find_route(&self, request: &mut Request<RequestBody>) -> Option<&'static Route> {
        let flags = self.services.options().flags;
        let find = |request: &Request<_>| routes::find(Listener::Http, request.uri().path(), flags);
        // The path of a key may hold any bytes.
        if !find(request).is_some_and(|route| matches!(route.handler, Handler::Plain)) {
            clean_path(request);
            access::rewrite_beta_path(request);
        }
        find(request)
    }

    async fn handle_client(&self, mut request: Request<RequestBody>) -> HttpResponse {
        let route = self.find_route(&mut request);
        if !route.is_some_and(|route| route.is_early)
            && let Some(failure) = self.wait_until_ready().await
        {
            return failure;
        }

        let is_extension = route.is_some_and(Route::is_extension);
        let rejection = match self.access.rejection(&request, is_extension) {
            Some(rejection) => Some((rejection.reason(), rejection.response())),
            None => route.and_then(|route| self.check_certificate(route, &mut request)),
        };
        if let Some((reason, response)) = rejection {
            self.services.audit_rejection(&request, reason);
            request.into_body().drain_if_small().await;
            return response;
        }

        let origin = request.headers().get(header::ORIGIN).cloned();
        let mut response = match route {
            _ if request.method() == Method::OPTIONS => preflight(route),
            Some(route) => {
                let audit = Audit::for_http(&self.services, route.audit, &mut request);
                let response = self.serve(route, request).await;
                audit.end_http(response.status());
                response
            }
            None => {
                request.into_body().drain_if_small().await;
                not_found()
            }
        };
        self.access
            .add_cors_headers(origin, is_extension, response.headers_mut());
        response
    }

    /// Removes a client certificate that must not identify a user, or rejects the request.
    ///
    /// A browser sends its certificate whichever page makes the request, so only the web UI may use
    /// it. etcd's gateway never does, and reports that.
    fn check_certificate(
        &self,
        route: &Route,
        request: &mut Request<RequestBody>,
    ) -> Option<(String, HttpResponse)> {
        let is_gateway = matches!(route.handler, Handler::Gateway);
        let may_be_foreign = access::may_be_foreign(request);
        let is_web_ui =
            self.services.options().flags.enable(Flag::Ui) && access::is_same_origin(request);
        let certificate = request.extensions_mut().remove::<PeerCertificate>()?;
        let has_name = certificate.common_name.is_some();

        if !is_gateway && !may_be_foreign || is_web_ui && has_name {
            request.extensions_mut().insert(certificate);
        } else if is_gateway && has_name && self.services.member().keyspace.auth().is_enabled() {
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

fn preflight(route: Option<&Route>) -> HttpResponse {
    let mut response = Response::new(ResponseBody::default());
    if route.is_some_and(|route| matches!(route.handler, Handler::Plain)) {
        plain::add_cors_headers(response.headers_mut());
    }
    response
}
