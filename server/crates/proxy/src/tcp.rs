//! `gateway start`: a TCP proxy in front of a cluster, like etcd's subcommand of the same name.
//!
//! Connections are distributed round robin. An unreachable endpoint is skipped until it accepts
//! connections again. The gateway does not inspect the traffic.

use std::ffi::OsString;
use std::io;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use clap::{Parser, Subcommand};
use metastore_cli::command_line::IgnoredArguments;
use metastore_network::ListenerKind;
use metastore_network::dial;
use metastore_network::endpoint::EndpointAddress;
use metastore_network::sockets::ACCEPT_RETRY_INTERVAL;
use metastore_proto::{format_duration, parse_duration};
use metastore_telemetry::log::LogOptions;
use metastore_telemetry::{init_daemon, log};
use tokio::net::{TcpStream, lookup_host};

use crate::command_line;
use crate::srv_discovery::SrvDiscovery;

/// The name of the subcommand.
pub const COMMAND: &str = "gateway";

/// What `--retry-delay=0` means, as in etcd.
const ZERO_RETRY_DELAY: Duration = Duration::from_secs(5 * 60);
/// The buffer for each direction of a connection, as in Go's `io.Copy`. With tokio's 8 KiB, large
/// responses need four times as many system calls.
const BUFFER_BYTES: usize = 32 * 1024;

/// Forward TCP connections to the members of a cluster
#[derive(Parser)]
#[command(name = COMMAND, disable_help_subcommand = true)]
struct CommandLine {
    #[command(subcommand)]
    command: Option<GatewayCommand>,
}

#[derive(Subcommand)]
enum GatewayCommand {
    /// Start the gateway
    Start(Options),
}

#[derive(clap::Args)]
struct Options {
    /// `host:port` to listen on for clients
    #[arg(long, default_value = "127.0.0.1:23790")]
    listen_addr: String,
    /// Discover the endpoints from the SRV records of this DNS domain, instead of using
    /// --endpoints
    #[arg(long, default_value = "")]
    discovery_srv: String,
    /// Suffix of the SRV service name: `name` looks up `_etcd-client-name`
    #[arg(long, default_value = "")]
    discovery_srv_name: String,
    /// Trust SRV records without verifying that the endpoints have certificates for the domain
    #[arg(long)]
    insecure_discovery: bool,
    /// CA bundle for verifying discovered endpoints. Empty: the system trust store
    #[arg(long, default_value = "")]
    trusted_ca_file: String,
    /// Comma-separated cluster endpoints, used round robin
    #[arg(long, value_delimiter = ',', default_value = "127.0.0.1:2379")]
    endpoints: Vec<String>,
    /// How long to skip an unreachable endpoint. 0: five minutes
    #[arg(long, default_value = "1m0s", value_parser = parse_delay)]
    retry_delay: Duration,
    #[command(flatten)]
    ignored: IgnoredArguments,
}

fn parse_delay(text: &str) -> anyhow::Result<Duration> {
    let nanoseconds = u64::try_from(parse_duration(text)?);
    match nanoseconds.map(Duration::from_nanos) {
        Err(_) => anyhow::bail!("the delay must not be negative"),
        Ok(Duration::ZERO) => Ok(ZERO_RETRY_DELAY),
        Ok(delay) => Ok(delay),
    }
}

/// Runs the subcommand. The first argument is the subcommand's name.
pub fn run(arguments: impl IntoIterator<Item = OsString>) -> ExitCode {
    let extract_options = |arguments: CommandLine| {
        arguments
            .command
            .map(|GatewayCommand::Start(options)| options)
    };
    command_line::run(arguments, extract_options, start)
}

fn start(options: Options) -> io::Result<()> {
    options.ignored.warn();
    log::init(&LogOptions::default())?;
    tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()?
        .block_on(serve(options))
}

async fn serve(options: Options) -> io::Result<()> {
    let discovered = SrvDiscovery {
        domain: &options.discovery_srv,
        name: &options.discovery_srv_name,
        accepts_insecure: options.insecure_discovery,
        ca_file: &options.trusted_ca_file,
    }
    .find()
    .await
    .map_err(io::Error::other)?;
    // Fall back to --endpoints if there is no domain or none of its endpoints is trusted.
    let endpoints = if discovered.is_empty() {
        &options.endpoints
    } else {
        &discovered
    };
    // Unlike the gRPC proxy, etcd's gateway does not start with an invalid endpoint.
    let endpoints = endpoints
        .iter()
        .map(|endpoint| EndpointAddress::parse(endpoint).map(|parsed| parsed.address))
        .collect::<Result<Vec<_>, _>>()
        .map_err(io::Error::other)?;

    let listen_addresses = resolve(&options.listen_addr, "listen address").await?;
    for endpoint in &endpoints {
        let addresses = resolve(endpoint, "endpoint").await?;
        if addresses
            .iter()
            .any(|address| listen_addresses.contains(address))
        {
            return Err(io::Error::other(format!(
                "endpoint {endpoint} should not resolve to the gateway listen addr ({})",
                options.listen_addr
            )));
        }
    }

    let listener = metastore_network::sockets::listen(&listen_addresses[..]).await?;
    tracing::info!(
        endpoints = endpoints.join(","),
        "ready to proxy client requests"
    );
    init_daemon::notify_ready();

    let gateway = Arc::new(Gateway::new(endpoints, options.retry_delay));
    tokio::spawn(Arc::clone(&gateway).reactivate_endpoints());
    loop {
        // Wait for free file descriptors: each client needs two, for its own connection and the
        // upstream connection.
        ListenerKind::Clients.wait_for_capacity(&listener).await;
        match listener.accept().await {
            Ok((client, _)) => {
                tokio::spawn(Arc::clone(&gateway).serve(client));
            }
            Err(_) => tokio::time::sleep(ACCEPT_RETRY_INTERVAL).await,
        }
    }
}

async fn resolve(host_and_port: &str, what: &str) -> io::Result<Vec<std::net::SocketAddr>> {
    match lookup_host(host_and_port).await {
        Ok(addresses) => Ok(addresses.collect()),
        Err(error) => Err(io::Error::new(
            error.kind(),
            format!("failed to resolve {what} {host_and_port:?}: {error}"),
        )),
    }
}

struct Endpoint {
    address: String,
    is_active: AtomicBool,
}

struct Gateway {
    endpoints: Vec<Endpoint>,
    /// The round-robin position.
    next: AtomicUsize,
    retry_delay: Duration,
}

impl Gateway {
    fn new(addresses: Vec<String>, retry_delay: Duration) -> Self {
        let endpoints = addresses
            .into_iter()
            .map(|address| Endpoint {
                address,
                is_active: AtomicBool::new(true),
            })
            .collect();
        Self {
            endpoints,
            next: AtomicUsize::new(0),
            retry_delay,
        }
    }

    /// The next active endpoint.
    fn pick(&self) -> Option<&Endpoint> {
        (0..self.endpoints.len())
            .map(|_| {
                let next = self.next.fetch_add(1, Ordering::Relaxed);
                &self.endpoints[next % self.endpoints.len()]
            })
            .find(|endpoint| endpoint.is_active.load(Ordering::Relaxed))
    }

    /// Connects to any endpoint, or returns `None` if all are unreachable.
    async fn connect(&self) -> Option<TcpStream> {
        while let Some(endpoint) = self.pick() {
            match dial::connect_to(&endpoint.address).await {
                Ok(server) => return Some(server),
                Err(error) => {
                    endpoint.is_active.store(false, Ordering::Relaxed);
                    tracing::warn!(
                        address = endpoint.address,
                        interval = self.formatted_delay(),
                        %error,
                        "deactivated endpoint"
                    );
                }
            }
        }
        None
    }

    async fn serve(self: Arc<Self>, mut client: TcpStream) {
        let Some(mut server) = self.connect().await else {
            return;
        };
        // A proxy must not delay small messages. These calls only fail on a dead connection.
        let _ = client.set_nodelay(true);
        let _ = server.set_nodelay(true);
        // Errors are not logged: both sides notice the closed connection.
        let _ = tokio::io::copy_bidirectional_with_sizes(
            &mut client,
            &mut server,
            BUFFER_BYTES,
            BUFFER_BYTES,
        )
        .await;
    }

    /// Periodically retries the inactive endpoints.
    async fn reactivate_endpoints(self: Arc<Self>) {
        loop {
            tokio::time::sleep(self.retry_delay).await;
            let is_inactive = |endpoint: &&Endpoint| !endpoint.is_active.load(Ordering::Relaxed);
            for endpoint in self.endpoints.iter().filter(is_inactive) {
                match dial::connect_to(&endpoint.address).await {
                    Ok(_) => {
                        endpoint.is_active.store(true, Ordering::Relaxed);
                        tracing::info!(address = endpoint.address, "activated");
                    }
                    Err(error) => tracing::warn!(
                        address = endpoint.address,
                        interval = self.formatted_delay(),
                        %error,
                        "the endpoint cannot be reached yet; trying again later"
                    ),
                }
            }
        }
    }

    fn formatted_delay(&self) -> String {
        format_duration(i64::try_from(self.retry_delay.as_nanos()).unwrap_or(i64::MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn round_robin_skips_inactive_endpoints() {
        let addresses = ["a", "b", "c"].map(str::to_owned).to_vec();
        let gateway = Gateway::new(addresses, Duration::from_secs(1));
        gateway.endpoints[1]
            .is_active
            .store(false, Ordering::Relaxed);
        let picked: Vec<_> = (0..4)
            .map(|_| gateway.pick().map(|endpoint| endpoint.address.as_str()))
            .collect();
        assert_eq!(picked, [Some("a"), Some("c"), Some("a"), Some("c")]);
        for endpoint in &gateway.endpoints {
            endpoint.is_active.store(false, Ordering::Relaxed);
        }
        assert!(gateway.pick().is_none());
    }
}
