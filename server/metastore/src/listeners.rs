//! Binds the configured URLs and loads their certificates.

use std::collections::{BTreeMap, VecDeque};
use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use metastore_api::http_endpoints::HttpEndpoints;
use metastore_api::routes::Listener;
use metastore_grpc::Traffic;
use metastore_grpc::connection::ClientEndpoint;
use metastore_member::peers::transport::{PeerSocket, server_tls};
use metastore_network::sockets::{Address, BoundSocket};
use metastore_network::stream::BoxedStream;
use metastore_network::tls::{Endpoint, ServerTls, TlsError, TlsSettings};
use metastore_network::{ListenUrl, ListenerKind, tls};
use metastore_options::Config;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use crate::client_threads::ClientThreads;
use crate::endpoints::{EndpointPlan, plan};
use crate::run_error::RunError;

/// Timeout for the headers of an HTTP request on the peer port.
const PEER_HEADER_TIMEOUT: Duration = Duration::from_secs(30);
/// Limits HTTP connections to the peer port, which use file descriptors reserved for peers. At the
/// limit, the oldest connection is closed.
const PEER_HTTP_CONNECTIONS_MAX: usize = 16;

/// Generates the certificates for `--auto-tls` and `--peer-auto-tls` in the data directory, or
/// reuses existing ones.
///
/// # Errors
/// A [`TlsError`] if the certificates cannot be generated or written. Treat it as fatal.
pub fn generate_certificates(config: &mut Config) -> Result<(), TlsError> {
    let directory = config.data_dir.join("fixtures");
    let years = config.self_signed_cert_validity_years;
    let client_urls = config
        .listen_client_urls
        .iter()
        .chain(&config.listen_client_http_urls);
    let client_hosts = tls::url_hosts(client_urls);
    let peer_hosts = tls::url_hosts(&config.listen_peer_urls);

    for (side, settings, hosts) in [
        ("peer", &mut config.peer_tls, peer_hosts),
        ("client", &mut config.client_tls, client_hosts),
    ] {
        if !settings.auto {
            continue;
        }
        if !settings.is_empty() {
            tracing::warn!("ignoring {side} auto TLS since certs given");
            continue;
        }
        if settings.requires_client_certificates() {
            tracing::warn!(
                "ignoring {side} certificate authentication: auto TLS certificates cannot be verified"
            );
        }

        let directory = std::path::absolute(directory.join(side))
            .map_err(|error| TlsError::Settings(error.to_string()))?;
        let generated = tls::generate(&directory, &hosts, years)?;
        settings.use_self_signed(&generated.cert_file, &generated.key_file);
    }
    Ok(())
}

/// Warns that a plaintext URL leaves the certificates unused.
fn warn_if_plaintext(url: &ListenUrl, settings: &TlsSettings, scheme: &str, log_field: &str) {
    if url.scheme.is_secure() {
        return;
    }
    use metastore_telemetry::log;
    let warn = |message: String| {
        let fields = [(log_field, serde_json::Value::from(url.to_string()))];
        log::record(log::Level::Warn, log::here!(), &message, &fields);
    };
    if !settings.is_empty() {
        warn(format!(
            "scheme is {scheme} while key and cert files are present; ignoring key and cert files"
        ));
    }
    if settings.client_cert_auth {
        let option = if log_field == "peer-url" {
            "--peer-client-cert-auth"
        } else {
            "--client-cert-auth"
        };
        warn(format!(
            "scheme is {scheme} while {option} is enabled; ignoring client cert auth for this URL"
        ));
    }
}

fn log_tls(side: &str, config: &Config, settings: &TlsSettings) {
    if !settings.is_empty() {
        tracing::info!(
            "tls-info" = %settings,
            "cipher-suites" = config.client_tls.cipher_suites.join(","),
            "starting with {side} TLS"
        );
    }
}

/// Binds `--listen-peer-urls`.
///
/// # Errors
/// [`RunError::Tls`] for unusable certificates, or [`RunError::Io`] if an address cannot be bound.
/// Both are fatal.
pub fn bind_peers(config: &Config) -> Result<Vec<PeerSocket>, RunError> {
    let settings = &config.peer_tls;
    tracing::info!(
        "listen-peer-urls" = metastore_network::join(&config.listen_peer_urls),
        "configuring peer listeners"
    );
    log_tls("peer", config, settings);
    let tls = server_tls(settings)?;

    // URLs with the same address share one socket.
    let mut addresses: BTreeMap<_, (Option<_>, bool)> = BTreeMap::new();
    for url in &config.listen_peer_urls {
        warn_if_plaintext(url, settings, "HTTP", "peer-url");
        let address = Address::from_url(url)?;
        if url.scheme.is_secure() && tls.is_none() {
            return Err(TlsError::Settings(format!(
                "cannot listen on TLS for {address}: KeyFile and CertFile are not presented"
            ))
            .into());
        }

        let (address_tls, insecure) = addresses.entry(address).or_default();
        if url.scheme.is_secure() {
            address_tls.clone_from(&tls)
        } else {
            *insecure = true
        }
    }

    addresses
        .into_iter()
        .map(|(address, (tls, insecure))| {
            let socket = BoundSocket::bind(&address, config.socket_reuse_port)?;
            tracing::info!(address = %socket.address(), "serving peer traffic");
            Ok(PeerSocket {
                socket,
                tls,
                insecure,
            })
        })
        .collect()
}

/// Closes incoming peer connections for as long as this future is polled. Used before Raft starts:
/// members that start together query each other's peer ports, and would otherwise wait for those
/// requests to time out.
pub async fn refuse_connections(sockets: &[PeerSocket]) -> Infallible {
    // This fails if file descriptors run out. Peers then wait instead of being refused, which is
    // harmless.
    let _ = futures::future::join_all(sockets.iter().map(|peer| peer.socket.refuse_connections()))
        .await;
    std::future::pending().await
}

/// A client socket that is not being served yet.
pub struct ClientSocket {
    /// `None` after accepting starts, or while the source cluster of a live migration may still
    /// hold the address.
    socket: Option<BoundSocket>,
    /// The bound address, once connections are being accepted.
    bound_address: Option<String>,
    /// `--socket-reuse-port`.
    reuse_port: bool,
    /// Whether a live migration would take this address over from the source cluster.
    pub is_inheritable: bool,
    plan: EndpointPlan,
    /// Settings for accepted connections.
    pub endpoint: Arc<ClientEndpoint>,
}

/// Binds all URLs for clients and metrics.
///
/// # Errors
/// [`RunError::Tls`] for unusable certificates or conflicting URLs, or [`RunError::Io`] if an
/// address cannot be bound. Both are fatal.
pub fn bind_clients(config: &Config) -> Result<Vec<ClientSocket>, RunError> {
    let settings = &config.client_tls;
    tracing::info!(
        "listen-client-urls" = metastore_network::join(&config.listen_client_urls),
        "configuring client listeners"
    );

    for url in config
        .listen_client_urls
        .iter()
        .chain(&config.listen_client_http_urls)
    {
        warn_if_plaintext(url, settings, "http or unix", "client-url");
    }

    let plans = plan(config)?;
    log_tls("client", config, settings);
    plans
        .into_iter()
        .map(|plan| {
            let tls = if plan.secure {
                let tls = ServerTls::open(settings, Endpoint::Client, plan.traffic.protocols())?;
                // etcd verifies the SANs of metrics scrapers, but not of clients.
                let verify_san =
                    plan.traffic == Traffic::Metrics && !settings.skip_client_san_verification;
                Some(tls.with_san_verification(verify_san))
            } else {
                None
            };

            let is_inheritable = is_inheritable(config, &plan);
            let socket = if is_inheritable && config.mirror.is_some() {
                None
            } else {
                Some(BoundSocket::bind(&plan.address, config.socket_reuse_port)?)
            };
            Ok(ClientSocket {
                socket,
                bound_address: None,
                reuse_port: config.socket_reuse_port,
                is_inheritable,
                endpoint: Arc::new(ClientEndpoint {
                    traffic: plan.traffic,
                    tls,
                    insecure: plan.insecure,
                    client_cert_auth: settings.client_cert_auth,
                }),
                plan,
            })
        })
        .collect()
}

/// Whether this member takes over the address from the source cluster during a live migration. Only
/// unadvertised client addresses are taken over, because an advertised address must be bound at
/// startup.
fn is_inheritable(config: &Config, plan: &EndpointPlan) -> bool {
    let advertised = &config.advertise_client_urls;
    let is_advertised = |url: &ListenUrl| advertised.iter().any(|other| other.port == url.port);
    let is_for_clients = |url: &ListenUrl| config.listen_client_urls.contains(url);
    plan.urls.iter().any(is_for_clients)
        && !plan.urls.iter().any(is_advertised)
        && config.listen_client_urls.iter().any(is_advertised)
}

impl ClientSocket {
    /// Whether the source cluster must release the address before this member can serve on it.
    pub const fn is_waiting_for_address(&self) -> bool {
        self.socket.is_none() && self.bound_address.is_none()
    }

    /// The socket's URLs.
    pub fn address(&self) -> String {
        metastore_network::join(&self.plan.urls)
    }

    /// Tries to bind the address. Returns false if it is in use.
    ///
    /// # Errors
    /// Any bind error other than `AddrInUse`. Do not retry.
    pub fn try_bind(&mut self) -> io::Result<bool> {
        match BoundSocket::bind(&self.plan.address, self.reuse_port) {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => return Ok(false),
            bound => self.socket = Some(bound?),
        }
        Ok(true)
    }

    /// Closes the socket, so that the source cluster can bind the address again.
    pub fn unbind(&mut self) {
        self.socket = None;
    }

    /// Starts accepting connections if the socket is bound. Only the web UI is served until the
    /// member is ready.
    ///
    /// # Errors
    /// An I/O error if the socket cannot be registered with the runtime. The socket is then closed,
    /// so do not retry.
    pub fn accept(&mut self, threads: &Arc<ClientThreads>) -> io::Result<()> {
        let Some(socket) = self.socket.take() else {
            return Ok(());
        };
        self.bound_address = Some(socket.address().to_string());
        let socket = socket.register(match self.plan.traffic {
            Traffic::Metrics => ListenerKind::Metrics,
            Traffic::Both | Traffic::Grpc | Traffic::Http => ListenerKind::Clients,
        })?;
        let threads = Arc::clone(threads);
        let endpoint = Arc::clone(&self.endpoint);
        tokio::spawn(async move { threads.accept(socket, endpoint).await });
        Ok(())
    }

    /// Starts accepting connections, and logs the listen address.
    ///
    /// # Errors
    /// `AddrInUse` if the address is not bound, or an I/O error if the socket cannot be registered.
    /// Neither can be retried.
    pub fn serve(mut self, threads: &Arc<ClientThreads>) -> io::Result<()> {
        self.accept(threads)?;
        let Self {
            bound_address,
            plan,
            ..
        } = self;
        let address = bound_address.ok_or(io::ErrorKind::AddrInUse)?;
        if plan.traffic == Traffic::Metrics {
            for url in &plan.urls {
                tracing::info!(address = %url, bound = address, "serving metrics");
            }
            return Ok(());
        }
        let traffic = plan.traffic.as_str();
        if plan.insecure {
            tracing::info!(
                traffic,
                address,
                "serving client traffic insecurely; this is strongly discouraged!"
            );
        }
        if plan.secure {
            tracing::info!(traffic, address, "serving client traffic securely");
        }
        Ok(())
    }
}

/// Serves HTTP on the peer port.
pub async fn serve_peer_http(
    http_endpoints: HttpEndpoints,
    mut connections: mpsc::Receiver<BoxedStream>,
) {
    let mut tasks: VecDeque<JoinHandle<()>> = VecDeque::new();
    while let Some(stream) = connections.recv().await {
        tasks.retain(|connection| !connection.is_finished());
        if tasks.len() == PEER_HTTP_CONNECTIONS_MAX
            && let Some(oldest) = tasks.pop_front()
        {
            oldest.abort();
        }

        let http_endpoints = http_endpoints.clone();
        tasks.push_back(tokio::spawn(async move {
            let service = service_fn(move |request: http::Request<_>| {
                let http_endpoints = http_endpoints.clone();
                let request = request.map(drop);
                async move {
                    let response = http_endpoints.serve(Listener::Peer, &request).await;
                    Ok::<_, Infallible>(http_endpoints.with_peer_headers(response))
                }
            });
            // An error only ends this connection.
            let _ = hyper::server::conn::http1::Builder::new()
                .timer(TokioTimer::new())
                .header_read_timeout(PEER_HEADER_TIMEOUT)
                .serve_connection(TokioIo::new(stream), service)
                .await;
        }));
    }
}
