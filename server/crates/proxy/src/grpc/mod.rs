//! `grpc-proxy start`: a gRPC proxy in front of a cluster, like etcd's.
//!
//! ```text
//! client ─► listen ─► Proxy ─┬─► key_value (namespace, cache) ─┐
//!                            ├─► watch (shared by clients) ────┼─► upstream ─► cluster
//!                            ├─► members ──────────────────────┤
//!                            └─► everything else, unchanged ───┘
//! ```
//!
//! It is stateless and uses only the cluster's client API.

mod cache;
mod call_log;
mod http;
mod key_value;
mod members;
mod metrics;
mod namespace;
mod options;
mod overlap_index;
mod upstream_kv;
mod watch;

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use ::http::{HeaderMap, Request, Response};
use anyhow::{anyhow, bail};
use bytes::Bytes;
use clap::{Parser, Subcommand};
use futures::FutureExt;
use futures::future::BoxFuture;
use metastore_client::{Cluster, DialOptions, forwarded_headers};
use metastore_grpc::connection::{ClientEndpoint, ConnectionContext, ConnectionOptions, serve};
use metastore_grpc::memory::Reservation;
use metastore_grpc::precheck::{is_grpc, rejection};
use metastore_grpc::read_ahead::read_ahead;
use metastore_grpc::{
    CallType, ConnectionService, RequestBody, ResponseBody, Rpc, Traffic, call, compression,
    counters, frame, profiles, rpc,
};
use metastore_network::endpoint::usable_endpoints;
use metastore_network::sockets::{ACCEPT_RETRY_INTERVAL, Address, BoundSocket, Socket};
use metastore_network::tls::{ClientTls, Endpoint, ServerTls, TlsSettings};
use metastore_network::{ListenUrl, ListenerKind, tls};
use metastore_proto::etcdserverpb::{
    LeaseTimeToLiveResponse, MemberListRequest, MemberListResponse,
};
use metastore_telemetry::log::{Level, LogOptions};
use metastore_telemetry::{init_daemon, log};
use prost::Message;
use tokio::net::lookup_host;
use tonic::Status;
use tonic::body::Body;

use self::call_log::CallLog;
use self::http::HttpProxy;
use self::key_value::KeyValueProxy;
use self::members::{MemberOptions, Members};
use self::metrics::ProxyMetrics;
use self::namespace::Namespace;
use self::options::Options;
use self::upstream_kv::UpstreamKv;
use self::watch::{RECEIVE_BYTES_MAX, WatchProxy};

/// The most bytes of a client's stream that are buffered until the cluster accepts them.
const BACKLOG_BYTES_MAX: u64 = 64 << 20;
use crate::command_line;
use crate::srv_discovery::SrvDiscovery;

/// The name of the subcommand.
pub const COMMAND: &str = "grpc-proxy";

/// grpc-proxy related command
#[derive(Parser)]
#[command(name = COMMAND, disable_help_subcommand = true)]
struct CommandLine {
    #[command(subcommand)]
    command: Option<ProxyCommand>,
}

#[derive(Subcommand)]
enum ProxyCommand {
    /// start the grpc proxy
    Start(Box<Options>),
}

/// Runs the subcommand. The arguments start with its name.
pub fn run(arguments: impl IntoIterator<Item = OsString>) -> ExitCode {
    let extract_options = |arguments: CommandLine| {
        arguments
            .command
            .map(|ProxyCommand::Start(options)| *options)
    };
    command_line::run(arguments, extract_options, start)
}

fn start(options: Options) -> anyhow::Result<()> {
    options.ignored.warn();
    options.check()?;
    let mut log_options = LogOptions::default();
    if options.debug {
        log_options.threshold = Level::Debug;
    }
    log::init(&log_options)?;
    options.warn_about_cipher_suites();
    if options.enable_pprof {
        profiles::start();
    }
    tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()?
        .block_on(run_proxy(options))
}

async fn run_proxy(options: Options) -> anyhow::Result<()> {
    let listen_tls = listen_tls(&options)?;
    let is_closed = listen_tls
        .as_ref()
        .is_some_and(TlsSettings::rejects_anonymous_clients);
    // etcd's proxy allows this, and some deployments use it to terminate TLS.
    if !options.cert.is_empty() && !is_closed {
        tracing::warn!(
            address = options.listen_addr,
            "anyone who can reach this proxy can use the cluster with --cert; to require client \
             certificates, set --cert-file, --key-file and --trusted-ca-file"
        );
    }

    let socket = bind(&options.listen_addr).await?;
    tracing::info!(
        address = options.listen_addr,
        "listening for gRPC proxy client requests"
    );
    let metrics_socket = match options.metrics_addr.as_str() {
        "" => None,
        url => Some(bind_metrics(url, listen_tls.as_ref())?),
    };

    let upstream = connect(&options).await?;
    let proxy = Proxy::new(&options, &upstream, listen_tls.as_ref())?;
    proxy.members.start();
    sync_endpoints(&upstream, options.endpoints_auto_sync_interval);

    let context = Arc::new(ConnectionContext::new(
        proxy,
        &ConnectionOptions {
            max_concurrent_streams: options.max_concurrent_streams,
            ping_interval_min: options.grpc_keepalive_min_time,
            ping_interval: Some(options.grpc_keepalive_interval).filter(|time| !time.is_zero()),
            ping_timeout: Some(options.grpc_keepalive_timeout).filter(|time| !time.is_zero()),
        },
    ));

    if let Some((socket, endpoint)) = metrics_socket {
        let socket = socket.register(ListenerKind::Metrics)?;
        tokio::spawn(accept(socket, Arc::new(endpoint), Arc::clone(&context)));
    }

    let endpoint = endpoint(listen_tls.as_ref(), Traffic::Both)?;
    let socket = socket.register(ListenerKind::Clients)?;
    tracing::info!(address = options.listen_addr, "started gRPC proxy");
    init_daemon::notify_ready();
    accept(socket, Arc::new(endpoint), context).await;
    Ok(())
}

/// The listener's TLS settings. Generates the certificate if `--auto-tls` is set.
fn listen_tls(options: &Options) -> anyhow::Result<Option<TlsSettings>> {
    let Some(mut settings) = options.listen_tls() else {
        return Ok(None);
    };
    if settings.auto {
        let directory = Path::new(&options.data_dir).join("fixtures").join("proxy");
        let directory = std::path::absolute(directory)?;
        let host = options
            .listen_addr
            .rsplit_once(':')
            .map_or("", |(host, _)| host)
            .trim_matches(['[', ']']);
        let hosts = if host.is_empty() {
            Vec::new()
        } else {
            vec![host.to_owned()]
        };
        let years = options.self_signed_cert_validity;
        let generated = tls::generate(&directory, &hosts, years)?;
        settings.use_self_signed(&generated.cert_file, &generated.key_file);
    }
    tracing::info!("tls-info" = %settings, "gRPC proxy server TLS");
    Ok(Some(settings))
}

fn endpoint(tls: Option<&TlsSettings>, traffic: Traffic) -> anyhow::Result<ClientEndpoint> {
    let tls = tls
        .map(|settings| ServerTls::open(settings, Endpoint::Client, traffic.protocols()))
        .transpose()
        .map_err(|error| anyhow!("failed to create TLS listener: {error}"))?;
    Ok(ClientEndpoint {
        traffic,
        insecure: tls.is_none(),
        tls,
        client_cert_auth: false,
    })
}

async fn bind(address: &str) -> anyhow::Result<BoundSocket> {
    // As in Go, an empty host means all interfaces.
    let bind_address = match address.strip_prefix(':') {
        Some(port) => format!("0.0.0.0:{port}"),
        None => address.to_owned(),
    };
    let resolved = lookup_host(&bind_address).await;
    let resolved = resolved.map_err(|error| anyhow!("listen tcp: address {address}: {error}"))?;
    let mut last_error = format!("listen tcp: address {address}: no such host");
    for candidate in resolved {
        match BoundSocket::bind(&Address::Tcp(candidate), false) {
            Ok(socket) => return Ok(socket),
            Err(error) => last_error = error.to_string(),
        }
    }
    bail!(last_error)
}

fn bind_metrics(
    url: &str,
    tls: Option<&TlsSettings>,
) -> anyhow::Result<(BoundSocket, ClientEndpoint)> {
    let parsed = ListenUrl::parse(url).map_err(|error| anyhow!("cannot parse {url:?}: {error}"))?;
    let secure = parsed.scheme.is_secure();
    if secure && tls.is_none() {
        bail!("cannot listen on TLS for {url}: KeyFile and CertFile are not presented");
    }
    let address = Address::from_url(&parsed)?;
    let socket = BoundSocket::bind(&address, false)?;
    tracing::info!(address = url, "gRPC proxy listening for metrics");
    let tls = if secure { tls } else { None };
    Ok((socket, endpoint(tls, Traffic::Metrics)?))
}

async fn connect(options: &Options) -> anyhow::Result<Cluster> {
    let discovered = SrvDiscovery {
        domain: &options.discovery_srv,
        name: &options.discovery_srv_name,
        accepts_insecure: options.insecure_discovery,
        ca_file: &options.cacert,
    }
    .find()
    .await?;
    let endpoints = if discovered.is_empty() {
        &options.endpoints
    } else {
        &discovered
    };
    let limit = |bytes: i64, default: usize| match usize::try_from(bytes) {
        Ok(0) | Err(_) => default,
        Ok(bytes) => bytes,
    };
    let defaults = DialOptions::default();
    let dial = DialOptions {
        tls: dial_tls(options)?,
        keepalive_time: options.dial_keepalive_time,
        keepalive_timeout: options.dial_keepalive_timeout,
        keepalive_while_idle: options.permit_without_stream,
        send_bytes_max: limit(options.max_send_bytes, defaults.send_bytes_max),
        receive_bytes_max: limit(options.max_recv_bytes, defaults.receive_bytes_max),
        ..defaults
    };
    Ok(Cluster::new(&usable_endpoints(endpoints), dial)?)
}

fn dial_tls(options: &Options) -> anyhow::Result<Option<ClientTls>> {
    let Some(settings) = options.dial_tls() else {
        return Ok(None);
    };
    // If the proxy's certificate had a common name, the cluster would authenticate every client as
    // that user.
    if let Some(cert_file) = &settings.cert_file {
        let name = tls::common_name(cert_file)?;
        if !name.is_empty() {
            bail!(
                "cert has non empty Common Name ({name}): {}",
                cert_file.display()
            );
        }
    }
    if settings.skips_verification {
        tracing::warn!(
            "--insecure-skip-tls-verify was given, this grpc proxy process skips authentication of etcd \
             server TLS certificates. This option should be enabled only for testing purposes."
        );
    }
    let client_tls = ClientTls::open(&settings);
    tracing::info!("tls-info" = %settings, "gRPC proxy client TLS");
    Ok(Some(client_tls?))
}

/// Periodically replaces the endpoints with the cluster's members.
fn sync_endpoints(upstream: &Cluster, interval: Duration) {
    if interval.is_zero() {
        return;
    }

    let upstream = upstream.clone();
    tokio::spawn(async move {
        let mut current_urls = Vec::new();
        loop {
            tokio::time::sleep(interval).await;

            let path = rpc::MEMBER_LIST.path();
            let request = MemberListRequest { linearizable: true };
            let member_list: Result<MemberListResponse, _> = upstream.invoke(path, &request).await;
            match member_list {
                Ok(member_list) => {
                    // Skip members that have not started yet, and learners, which serve few RPCs.
                    let urls: Vec<String> = member_list
                        .members
                        .into_iter()
                        .filter(|member| !member.name.is_empty() && !member.is_learner)
                        .flat_map(|member| member.client_ur_ls)
                        .collect();
                    if urls.is_empty() || urls == current_urls {
                        continue;
                    }
                    match upstream.replace_endpoints(&usable_endpoints(&urls)) {
                        Ok(()) => {
                            tracing::info!(
                                endpoints = urls.join(","),
                                "set etcd endpoints by autoSync"
                            );
                            current_urls = urls;
                        }
                        Err(error) => tracing::warn!(%error, "auto sync endpoints failed"),
                    }
                }
                Err(error) => {
                    tracing::warn!(error = error.message(), "auto sync endpoints failed");
                }
            }
        }
    });
}

/// Accepts connections forever.
async fn accept(socket: Socket, endpoint: Arc<ClientEndpoint>, context: Arc<ConnectionContext>) {
    loop {
        match socket.accept().await.and_then(|stream| stream.detach()) {
            Ok(stream) => {
                tokio::spawn(serve(stream, Arc::clone(&endpoint), Arc::clone(&context)));
            }
            Err(error) => {
                tracing::warn!(%error, "failed to accept a client connection");
                tokio::time::sleep(ACCEPT_RETRY_INTERVAL).await;
            }
        }
    }
}

struct Proxy {
    upstream: Cluster,
    namespace: Namespace,
    key_value: KeyValueProxy,
    watches: WatchProxy,
    members: Arc<Members>,
    http: HttpProxy,
    /// `--experimental-enable-grpc-logging`.
    logs_calls: bool,
}

impl Proxy {
    fn new(
        options: &Options,
        upstream: &Cluster,
        listen_tls: Option<&TlsSettings>,
    ) -> anyhow::Result<Self> {
        let namespace = Namespace::new(&options.namespace);
        let metrics = ProxyMetrics::new();
        let watches = WatchProxy::new(
            upstream.clone(),
            namespace.clone(),
            metrics.events_coalescing.clone(),
        );

        let advertise_url = options.advertise_client_url.as_str();
        let self_client = match advertise_url {
            "" => None,
            url => {
                let tls = listen_tls.map(ClientTls::open).transpose();
                let dial = DialOptions {
                    tls: tls?,
                    ..DialOptions::default()
                };
                tracing::info!("grpcProxyAdvertiseClientURL" = url, "create proxy client");
                // Only `/proxy/health` needs this client, so etcd's proxy serves without it.
                Cluster::new(&[url.to_owned()], dial)
                    .inspect_err(|error| tracing::warn!(%error, "invalid --advertise-client-url"))
                    .ok()
            }
        };

        let kv = UpstreamKv::new(
            upstream.clone(),
            namespace.clone(),
            options.experimental_serializable_ordering,
        );

        Ok(Self {
            key_value: KeyValueProxy::new(kv, metrics.clone()),
            members: Members::new(
                upstream.clone(),
                namespace.clone(),
                MemberOptions {
                    advertise_url: advertise_url.to_owned(),
                    prefix: options.resolver_prefix.clone(),
                    ttl_seconds: options.resolver_ttl,
                },
            ),
            http: HttpProxy {
                upstream: upstream.clone(),
                self_client,
                metrics,
                watches: watches.clone(),
                enable_pprof: options.enable_pprof,
            },
            watches,
            namespace,
            logs_calls: options.experimental_enable_grpc_logging,
            upstream: upstream.clone(),
        })
    }

    /// Handles a gRPC call. The caller takes care of compression, so the messages here are
    /// uncompressed.
    async fn call_grpc(
        self: Arc<Self>,
        request: Request<RequestBody>,
        remote: Option<SocketAddr>,
    ) -> Response<ResponseBody> {
        let path = request.uri().path().to_owned();
        let Some(rpc) = rpc::find(&path) else {
            return call::unknown_rpc(&path);
        };
        let log = self.logs_calls.then(|| CallLog::new(&path, remote));
        let request = request.map(|body| match rpc.call_type() {
            CallType::BidiStream => {
                read_ahead(body, Reservation::new(|bytes| bytes <= BACKLOG_BYTES_MAX))
            }
            CallType::Unary | CallType::ServerStream => body,
        });
        let request = request.map(|body| match &log {
            Some(log) => RequestBody::Local(log.request(Body::new(body))),
            None => body,
        });
        let this = &*self;
        let log = &log;
        counters::observe(rpc, request, |request| async move {
            let response = this.dispatch(rpc, request.map(RequestBody::Local)).await;
            match log {
                Some(log) => log.response(response),
                None => response,
            }
        })
        .await
    }

    async fn dispatch(&self, rpc: &'static Rpc, request: Request<RequestBody>) -> Response<Body> {
        let headers = forwarded_headers(request.headers());
        let body = request.into_body();
        let result = match rpc.call_type() {
            CallType::Unary => self
                .unary(rpc.path(), &headers, body)
                .await
                .map(unary_response),
            CallType::ServerStream if rpc.path() == rpc::RANGE_STREAM.path() => {
                match call::Requests::new(body, RECEIVE_BYTES_MAX).single().await {
                    Ok(message) => self.key_value.range_stream(&headers, message).await,
                    Err(status) => Err(status),
                }
            }
            CallType::BidiStream if rpc.path() == rpc::WATCH.path() => {
                Ok(self.watches.serve(headers, body))
            }
            CallType::ServerStream | CallType::BidiStream => {
                let body = Body::new(body);
                self.upstream.stream(rpc.path(), &headers, body).await
            }
        };
        result.unwrap_or_else(Status::into_http)
    }

    async fn unary(
        &self,
        path: &str,
        headers: &HeaderMap,
        body: RequestBody,
    ) -> Result<Bytes, Status> {
        let message = call::Requests::new(body, RECEIVE_BYTES_MAX)
            .single()
            .await?;

        let key_value = &self.key_value;
        if path == rpc::RANGE.path() {
            return key_value.range(headers, message).await;
        }
        if path == rpc::PUT.path() {
            return key_value.put(headers, message).await;
        }
        if path == rpc::DELETE_RANGE.path() {
            return key_value.delete_range(headers, message).await;
        }
        if path == rpc::TXN.path() {
            return key_value.txn(headers, message).await;
        }
        if path == rpc::COMPACT.path() {
            return key_value.compact(headers, message).await;
        }
        if path == rpc::MEMBER_LIST.path() {
            return self.members.list(headers, message).await;
        }

        let response = self.upstream.unary(path, headers, message).await?;
        if path == rpc::LEASE_TIME_TO_LIVE.path() && !self.namespace.is_empty() {
            return self.strip_lease_keys(response);
        }
        Ok(response)
    }

    /// Keeps only the lease's keys that are in the namespace, and strips the prefix.
    fn strip_lease_keys(&self, response: Bytes) -> Result<Bytes, Status> {
        let mut response = LeaseTimeToLiveResponse::decode(response)
            .map_err(|error| Status::internal(error.to_string()))?;
        response.keys = response
            .keys
            .iter()
            .filter_map(|key| {
                self.namespace
                    .strip(key)
                    .map(|stripped| key.slice_ref(stripped))
            })
            .collect();
        Ok(response.encode_to_vec().into())
    }
}

fn unary_response(message: Bytes) -> Response<Body> {
    call::with_body(Body::new(ResponseBody::from_chunks(frame::chunks(message))))
}

impl ConnectionService for Proxy {
    fn call(
        self: &Arc<Self>,
        request: Request<RequestBody>,
        remote: Option<SocketAddr>,
        traffic: Traffic,
    ) -> BoxFuture<'static, Response<ResponseBody>> {
        let proxy = Arc::clone(self);
        if traffic == Traffic::Metrics || !is_grpc(&request) {
            let is_client_port = traffic != Traffic::Metrics;
            let request = request.map(drop);
            return async move { proxy.http.call(&request, is_client_port).await }.boxed();
        }
        if let Some(rejection) = rejection(&request) {
            return std::future::ready(rejection).boxed();
        }
        if compression::is_compressed(&request) {
            let handler = move |request| proxy.call_grpc(request, remote);
            return compression::call(request, RECEIVE_BYTES_MAX, handler).boxed();
        }
        proxy.call_grpc(request, remote).boxed()
    }
}
