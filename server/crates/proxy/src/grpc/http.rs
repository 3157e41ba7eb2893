//! The proxy's HTTP endpoints: `/metrics`, `/health`, `/proxy/metrics`, `/proxy/health` and
//! `/debug/pprof/`.

use std::io;
use std::time::Duration;

use anyhow::{anyhow, bail};
use bytes::Bytes;
use http::{HeaderMap, Method, Request, StatusCode, header};
use http_body_util::{BodyExt, Empty};
use hyper_util::rt::TokioIo;
use metastore_client::Cluster;
use metastore_grpc::http_response::{
    HttpResponse, PLAIN_TEXT, error, method_not_allowed, not_found, text,
};
use metastore_grpc::profiles;
use metastore_grpc::rpc;
use metastore_proto::error_text::EtcdError;
use metastore_proto::etcdserverpb::{RangeRequest, RangeResponse, WatchCreateRequest};
use metastore_telemetry::metrics::CONTENT_TYPE;
use tonic::Status;

use super::metrics::ProxyMetrics;
use super::watch::WatchProxy;

/// Timeout for a health check's read, as in etcd.
const READ_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for a health check's watch, as in etcd.
const WATCH_TIMEOUT: Duration = Duration::from_secs(3);
/// Timeout for scraping a member's metrics.
const SCRAPE_TIMEOUT: Duration = Duration::from_secs(30);

/// Handles plain HTTP.
pub struct HttpProxy {
    /// The cluster.
    pub upstream: Cluster,
    /// A client for this proxy's advertised address, if it has one.
    pub self_client: Option<Cluster>,
    /// The proxy's metrics.
    pub metrics: ProxyMetrics,
    /// The source of the coalesced-watchers metric.
    pub watches: WatchProxy,
    /// `--enable-pprof`.
    pub enable_pprof: bool,
}

impl HttpProxy {
    /// Handles a request. Profiles are served only on the client port.
    pub async fn call(&self, request: &Request<()>, is_client_port: bool) -> HttpResponse {
        let path = request.uri().path();
        if is_client_port
            && self.enable_pprof
            && let Some(profile) = path.strip_prefix(profiles::PATH)
        {
            return profiles::handle(profile, request.uri().query().unwrap_or_default()).await;
        }
        match path {
            "/metrics" => self.upstream_metrics().await,
            "/health" | "/proxy/health" if request.method() != Method::GET => {
                method_not_allowed("GET")
            }
            "/health" => health(probe_read(&self.upstream).await),
            "/proxy/health" => health(self.check_proxy().await),
            "/proxy/metrics" => {
                let coalesced =
                    i64::try_from(self.watches.coalesced_watch_count()).unwrap_or(i64::MAX);
                self.metrics.watchers_coalescing.set(coalesced);
                text(StatusCode::OK, CONTENT_TYPE, self.metrics.render())
            }
            _ => not_found(),
        }
    }

    async fn upstream_metrics(&self) -> HttpResponse {
        match tokio::time::timeout(SCRAPE_TIMEOUT, self.scrape()).await {
            Ok(Ok(body)) => text(StatusCode::OK, "text/plain; version=0.0.4", body),
            Ok(Err(_)) | Err(_) => {
                error(StatusCode::INTERNAL_SERVER_ERROR, "Internal server error")
            }
        }
    }

    async fn scrape(&self) -> io::Result<Bytes> {
        let (stream, authority) = self.upstream.connect_http().await?;
        let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream))
            .await
            .map_err(io::Error::other)?;
        // The task ends once the response has been read.
        tokio::spawn(connection);
        let request = Request::get("/metrics")
            .header(header::HOST, authority)
            .body(Empty::<Bytes>::new())
            .map_err(io::Error::other)?;
        let response = sender
            .send_request(request)
            .await
            .map_err(io::Error::other)?;
        let body = response
            .into_body()
            .collect()
            .await
            .map_err(io::Error::other)?;
        Ok(body.to_bytes())
    }

    /// Whether a client of this proxy can read and watch.
    async fn check_proxy(&self) -> anyhow::Result<()> {
        let Some(self_client) = &self.self_client else {
            bail!("no connection to proxy");
        };
        probe_read(self_client).await?;
        match tokio::time::timeout(WATCH_TIMEOUT, probe_watch(self_client)).await {
            // Any response to the watch request counts as healthy, even a rejection.
            Ok(()) => Ok(()),
            Err(_) => Err(anyhow!("WATCH TIMEOUT")),
        }
    }
}

async fn probe_read(upstream: &Cluster) -> anyhow::Result<()> {
    let request = RangeRequest {
        key: "a".into(),
        ..Default::default()
    };
    let read = upstream.invoke::<_, RangeResponse>(rpc::RANGE.path(), &request);
    let status = match tokio::time::timeout(READ_TIMEOUT, read).await {
        Ok(Ok(_)) => return Ok(()),
        Ok(Err(status)) => status,
        Err(_) => Status::deadline_exceeded("context deadline exceeded"),
    };
    if EtcdError::PermissionDenied.matches(&status) {
        Ok(())
    } else {
        Err(anyhow!("GET ERROR:{}", status.message()))
    }
}

async fn probe_watch(upstream: &Cluster) {
    let create = WatchCreateRequest {
        key: "a".into(),
        ..Default::default()
    };
    if let Ok(mut watch) = upstream.watch(&HeaderMap::new(), create).await {
        let _ = watch.next().await;
    }
}

fn health(result: anyhow::Result<()>) -> HttpResponse {
    match result {
        Ok(()) => text(
            StatusCode::OK,
            PLAIN_TEXT,
            r#"{"health":"true","reason":""}"#,
        ),
        Err(reason) => {
            let reason = serde_json::Value::String(reason.to_string());
            let body = format!(r#"{{"health":"false","reason":{reason}}}"#);
            tracing::warn!(output = body, "/health error");
            error(StatusCode::SERVICE_UNAVAILABLE, &body)
        }
    }
}
