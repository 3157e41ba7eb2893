//! Routes each listener's requests to their handlers.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures::FutureExt;
use futures::future::BoxFuture;
use http::{Method, Request, Response, StatusCode, Version, header};
use metastore_api::Services;
use metastore_api::http_endpoints::HttpEndpoints;
use metastore_gateway::access::{self, AccessRules};
use metastore_gateway::clean_path::clean_path;
use metastore_gateway::json::{self, Gateway};
use metastore_gateway::plain::{self, PlainApi};
use metastore_gateway::ui::Ui;
use metastore_grpc::connection::{ClientAddress, TlsMarker};
use metastore_grpc::precheck::{is_grpc, non_grpc_response, rejection};
use metastore_grpc::{
    ConnectionService, RequestBody, ResponseBody, Traffic, compression, http_response,
};
use metastore_network::tls::PeerCertificate;

/// etcd's error for a gateway client whose certificate names a user.
const CERTIFICATE_IGNORED: &str = "CommonName of client sending a request against gateway will be \
    ignored and not used as expected";

/// How long a request waits for a starting member to become ready. This is etcd's default request timeout.
const READY_TIMEOUT: Duration = Duration::from_secs(7);

/// The services that a member offers to clients.
pub struct Routes {
    /// The gRPC services.
    pub services: Services,
    /// Health, metrics and the other plain HTTP endpoints.
    pub http_endpoints: HttpEndpoints,
    /// Which hosts and origins may use HTTP.
    pub access: AccessRules,
    /// The JSON gateway. `None` with `--enable-grpc-gateway=false`.
    pub gateway: Option<Gateway<Services>>,
    /// The plain HTTP API. `None` with `--enable-http-api=false`.
    pub plain: Option<PlainApi<Services>>,
    /// The web UI. `None` if the UI or the gateway is disabled.
    pub ui: Option<Ui>,
}

impl ConnectionService for Routes {
    fn call(
        self: &Arc<Self>,
        mut request: Request<RequestBody>,
        remote: Option<SocketAddr>,
        traffic: Traffic,
    ) -> BoxFuture<'static, Response<ResponseBody>> {
        if !*self.services.member().ready.borrow()
            && traffic != Traffic::Metrics
            && !metastore_gateway::ui::is_served_before_ready(&request)
        {
            return Arc::clone(self).call_when_ready(request, remote, traffic).boxed();
        }
        if !is_grpc(&request) || matches!(traffic, Traffic::Http | Traffic::Metrics) {
            if let Some(remote) = remote {
                request.extensions_mut().insert(ClientAddress(remote));
            }
            let routes = Arc::clone(self);
            return async move { routes.handle_http(request, traffic).await }.boxed();
        }
        if let Some(rejection) = rejection(&request) {
            return std::future::ready(rejection).boxed();
        }
        if compression::is_compressed(&request) {
            let services = self.services.clone();
            let bytes_max = services.options().receive_bytes_max;
            let handler = move |request| services.call(request, remote);
            return compression::call(request, bytes_max, handler).boxed();
        }
        self.services.call(request, remote)
    }
}

impl Routes {
    /// Delays a request until the member has caught up, or fails it with 503.
    async fn call_when_ready(
        self: Arc<Self>,
        request: Request<RequestBody>,
        remote: Option<SocketAddr>,
        traffic: Traffic,
    ) -> Response<ResponseBody> {
        let member = self.services.member();
        let mut ready = member.ready.subscribe();
        tokio::select! {
            _ = ready.wait_for(|is_ready| *is_ready) => {}
            () = tokio::time::sleep(READY_TIMEOUT) => {
                return http_response::error(StatusCode::SERVICE_UNAVAILABLE, "the member is not ready");
            }
            () = member.replication.wait_for_drain() => {
                return http_response::error(StatusCode::SERVICE_UNAVAILABLE, "the member is stopping");
            }
        }
        self.call(request, remote, traffic).await
    }

    async fn handle_http(
        &self,
        request: Request<RequestBody>,
        traffic: Traffic,
    ) -> Response<ResponseBody> {
        if traffic == Traffic::Grpc {
            return non_grpc_response(&request);
        }
        // hyper adds the Date header itself for HTTP/1.1.
        let needs_date = request.version() == Version::HTTP_2;
        let mut response = self.route_http(request, traffic).await;
        if needs_date {
            let date = httpdate::fmt_http_date(SystemTime::now());
            let date = date.try_into().expect("a date is a valid header value");
            response.headers_mut().insert(header::DATE, date);
        }
        response
    }

    async fn route_http(
        &self,
        mut request: Request<RequestBody>,
        traffic: Traffic,
    ) -> Response<ResponseBody> {
        if self.plain.is_none() || !plain::is_api_path(request.uri().path()) {
            clean_path(&mut request);
        }
        if traffic == Traffic::Metrics {
            return self.http_endpoints.handle_metrics(&request.map(drop)).await;
        }
        access::rewrite_beta_path(&mut request);
        let is_secure = request.extensions().get::<TlsMarker>().is_some();
        if let Some(rejection) = self.access.rejection(&request, is_secure) {
            request.into_body().drain_if_small().await;
            return rejection;
        }
        if self.would_ignore_certificate(&request) {
            request.into_body().drain_if_small().await;
            return http_response::error(StatusCode::BAD_REQUEST, CERTIFICATE_IGNORED);
        }
        let origin = request.headers().get(header::ORIGIN).cloned();
        let mut response = if request.method() == Method::OPTIONS {
            let mut preflight = Response::new(ResponseBody::default());
            if self.plain.is_some() && plain::is_api_path(request.uri().path()) {
                plain::add_cors_headers(preflight.headers_mut());
            }
            preflight
        } else {
            self.handle_client(request).await
        };
        self.access.add_cors_headers(origin, response.headers_mut());
        response
    }

    /// Whether a request to the gateway comes with a certificate that names a user. The gateway does not forward
    /// certificates, so the call would not run as that user.
    fn would_ignore_certificate(&self, request: &Request<RequestBody>) -> bool {
        request.uri().path().starts_with(json::PREFIX)
            && self.gateway.is_some()
            && self.services.member().keyspace.auth().is_enabled()
            && request
                .extensions()
                .get::<PeerCertificate>()
                .and_then(|certificate| certificate.common_name.as_deref())
                .is_some_and(|name| !name.is_empty())
    }

    async fn handle_client(&self, request: Request<RequestBody>) -> Response<ResponseBody> {
        let path = request.uri().path();
        if path.starts_with(json::PREFIX)
            && let Some(gateway) = &self.gateway
        {
            return gateway.call_or_upgrade(request).await;
        }
        if plain::is_api_path(path)
            && let Some(plain) = &self.plain
        {
            return plain.call(request).await;
        }
        let (head, body) = request.into_parts();
        let request = Request::from_parts(head, ());
        if let Some(ui) = &self.ui
            && let Some(response) = ui.serve(&request)
        {
            body.drain_if_small().await;
            return response;
        }
        let response = self.http_endpoints.handle_client(&request).await;
        body.drain_if_small().await;
        response
    }
}
