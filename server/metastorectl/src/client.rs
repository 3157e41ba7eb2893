//! Connection options from the global flags, and the gRPC client.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use metastore_client::{Cluster, Credentials, DialOptions};
use metastore_network::dns::client_endpoints;
use metastore_network::endpoint::usable_endpoints;
use metastore_network::tls::{ClientTls, TlsSettings};
use metastore_proto::etcdserverpb::auth_client::AuthClient;
use metastore_proto::etcdserverpb::cluster_client::ClusterClient;
use metastore_proto::etcdserverpb::kv_client::KvClient;
use metastore_proto::etcdserverpb::lease_client::LeaseClient;
use metastore_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use metastore_proto::etcdserverpb::{StatusRequest, StatusResponse};
use metastore_proto::v1::mirror_client::MirrorClient;
use metastore_proto::v1::storage_client::StorageClient;

use crate::failure::{ExitCode, Failure, status_text};
use crate::flags::Arguments;
use crate::terminal;

/// Interval between connection attempts.
const CONNECT_INTERVAL: Duration = Duration::from_millis(100);

/// Connection options from the global flags.
#[derive(Clone)]
pub struct ClientOptions {
    /// The members to connect to: URLs, or `host:port`.
    pub endpoints: Vec<String>,
    /// The timeout of short-running commands.
    pub command_timeout: Duration,
    /// TLS settings for all but `http://` endpoints. If `None`, only `https://` endpoints use TLS.
    tls: Option<TlsSettings>,
    /// The name that server certificates must have, regardless of the endpoints.
    server_name: Option<String>,
    /// Credentials, timeouts and message limits.
    pub dial: DialOptions,
}

impl ClientOptions {
    /// Reads the global flags.
    ///
    /// # Errors
    /// A [`Failure`] if a TLS flag is empty, or the password prompt fails.
    pub fn from_flags(arguments: &Arguments) -> Result<Self, Failure> {
        for name in ["cert", "key", "cacert"] {
            if arguments.is_set(name) && arguments.bytes(name).is_empty() {
                return Err(Failure::bad_args(format!(
                    "empty string is passed to --{name} option"
                )));
            }
        }

        let domain = Some(arguments.text("discovery-srv"));
        let server_name =
            domain.filter(|name| !name.is_empty() && !arguments.boolean("insecure-discovery"));
        let skips_verification = arguments.boolean("insecure-skip-tls-verify");
        let defaults = DialOptions::default();

        Ok(Self {
            endpoints: arguments.list("endpoints"),
            command_timeout: arguments.duration("command-timeout"),
            tls: tls(arguments, "", skips_verification, server_name.is_some()),
            server_name: server_name.map(str::to_owned),
            dial: DialOptions {
                credentials: credentials(arguments, "", arguments.text("auth-jwt-token"))?,
                dial_timeout: arguments.duration("dial-timeout"),
                keepalive_time: arguments.duration("keepalive-time"),
                keepalive_timeout: arguments.duration("keepalive-timeout"),
                receive_bytes_max: match usize::try_from(arguments.number("max-recv-bytes")) {
                    Ok(0) | Err(_) => defaults.receive_bytes_max,
                    Ok(bytes) => bytes,
                },
                round_robin: false,
                ..defaults
            },
        })
    }

    /// Replaces the endpoints with the usable SRV records of `--discovery-srv`, if there are any.
    ///
    /// # Errors
    /// A [`Failure`] if the DNS lookup fails or finds no records.
    pub async fn discover(&mut self, arguments: &Arguments) -> Result<(), Failure> {
        let domain = arguments.text("discovery-srv");
        if domain.is_empty() {
            return Ok(());
        }
        let mut discovered = client_endpoints(domain, arguments.text("discovery-srv-name"))
            .await
            .map_err(Failure::error)?;
        if !arguments.boolean("insecure-discovery") {
            discovered.retain(|endpoint| {
                let is_secure = !endpoint.starts_with("http://");
                if !is_secure {
                    eprintln!("ignoring discovered insecure endpoint {endpoint:?}");
                }
                is_secure
            });
        }
        if !discovered.is_empty() {
            self.endpoints = discovered;
        }
        Ok(())
    }

    /// Returns a copy of these options that connects only to `endpoint`.
    #[must_use]
    pub fn with_endpoint(&self, endpoint: &str) -> Self {
        Self {
            endpoints: vec![endpoint.to_owned()],
            ..self.clone()
        }
    }

    /// Returns the options for the destination of `make-mirror`, from the `--dest-` flags.
    ///
    /// # Errors
    /// A [`Failure`] if the password prompt fails.
    pub fn destination(&self, endpoint: &str, arguments: &Arguments) -> Result<Self, Failure> {
        Ok(Self {
            tls: tls(arguments, "dest-", false, false),
            server_name: None,
            dial: DialOptions {
                credentials: credentials(arguments, "dest-", "")?,
                ..self.dial.clone()
            },
            ..self.with_endpoint(endpoint)
        })
    }

    /// Returns the dial options with the TLS files loaded.
    ///
    /// # Errors
    /// A [`Failure`] if the TLS files are invalid.
    pub fn dial_options(&self) -> Result<DialOptions, Failure> {
        let tls = self.tls.as_ref().map(ClientTls::open).transpose();
        let tls = tls.map_err(Failure::bad_args)?;
        Ok(DialOptions {
            tls: tls.map(|tls| tls.with_server_name(self.server_name.clone())),
            ..self.dial.clone()
        })
    }

    /// Creates the channel without connecting.
    ///
    /// # Errors
    /// A [`Failure`] if the TLS files or all endpoints are invalid.
    pub fn cluster(&self) -> Result<Cluster, Failure> {
        let endpoints = usable_endpoints(&self.endpoints);
        Cluster::new(&endpoints, self.dial_options()?).map_err(Failure::bad_args)
    }
}

/// Returns the TLS settings from the flags with this prefix. As in clientv3, endpoints without a
/// scheme use TLS if any TLS flag is set.
fn tls(
    arguments: &Arguments,
    prefix: &str,
    skips_verification: bool,
    has_server_name: bool,
) -> Option<TlsSettings> {
    let file = |name| {
        let path = arguments.bytes(&format!("{prefix}{name}"));
        (!path.is_empty()).then(|| PathBuf::from(path))
    };
    let tls = TlsSettings {
        cert_file: file("cert"),
        key_file: file("key"),
        trusted_ca_file: file("cacert"),
        skips_verification,
        ..TlsSettings::default()
    };
    let is_plaintext = tls == TlsSettings::default()
        && !has_server_name
        && arguments.boolean(&format!("{prefix}insecure-transport"));
    (!is_plaintext).then_some(tls)
}

/// Returns the token, or the user and password from the flags with this prefix.
fn credentials(
    arguments: &Arguments,
    prefix: &str,
    token: &str,
) -> Result<Option<Credentials>, Failure> {
    if !token.is_empty() {
        return Ok(Some(Credentials::Token(token.to_owned())));
    }
    let user = arguments.text(&format!("{prefix}user"));
    if user.is_empty() {
        return Ok(None);
    }
    let password = arguments.text(&format!("{prefix}password"));
    let (user, password) = match (password, user.split_once(':')) {
        ("", Some((user, password))) => (user.to_owned(), password.to_owned()),
        ("", None) => (user.to_owned(), terminal::prompt_password("Password: ")?),
        (password, _) => (user.to_owned(), password.to_owned()),
    };
    Ok(Some(Credentials::Password { user, password }))
}

/// A client of the cluster.
#[derive(Clone)]
pub struct Client {
    /// The channel to the endpoints.
    pub channel: Cluster,
    /// The timeout of short-running commands.
    pub command_timeout: Duration,
    receive_bytes_max: usize,
}

impl Client {
    /// Connects to the first endpoint that responds, and authenticates there.
    ///
    /// # Errors
    /// A [`Failure`] if no endpoint responds within the command timeout, or authentication fails.
    pub async fn connect(options: &ClientOptions) -> Result<Self, Failure> {
        if options.endpoints.is_empty() {
            return Err(Failure::bad_args("no endpoint is given"));
        }
        let channel = options.cluster()?;
        // Like etcdctl, wait for a member that is still starting.
        let deadline = Instant::now() + options.command_timeout;
        while let Err(reason) = channel.connect().await {
            if Instant::now() + CONNECT_INTERVAL > deadline {
                return Err(Failure::error(reason));
            }
            tokio::time::sleep(CONNECT_INTERVAL).await;
        }
        Self::log_in(channel, options).await
    }

    /// Returns a client whose calls wait until a member is reachable, as those of etcdctl do if
    /// they have no deadline.
    ///
    /// # Errors
    /// A [`Failure`] if the endpoints or TLS files are invalid, or authentication fails.
    pub async fn waiting(options: &ClientOptions) -> Result<Self, Failure> {
        let mut options = options.clone();
        options.dial.wait_for_connection = Some(|reason| eprintln!("Waiting for {reason}"));
        Self::log_in(options.cluster()?, &options).await
    }

    async fn log_in(channel: Cluster, options: &ClientOptions) -> Result<Self, Failure> {
        let to_failure = |status| Failure::new(ExitCode::BadConnection, status_text(&status));
        channel.log_in().await.map_err(to_failure)?;
        Ok(Self {
            channel,
            command_timeout: options.command_timeout,
            receive_bytes_max: options.dial.receive_bytes_max,
        })
    }

    /// Overrides the command timeout.
    #[must_use]
    pub fn with_command_timeout(self, command_timeout: Duration) -> Self {
        Self {
            command_timeout,
            ..self
        }
    }

    /// The KV service.
    pub fn kv(&self) -> KvClient<Cluster> {
        KvClient::new(self.channel.clone()).max_decoding_message_size(self.receive_bytes_max)
    }

    /// The Lease service.
    pub fn lease(&self) -> LeaseClient<Cluster> {
        LeaseClient::new(self.channel.clone())
    }

    /// The Cluster service.
    pub fn cluster(&self) -> ClusterClient<Cluster> {
        ClusterClient::new(self.channel.clone())
    }

    /// The Maintenance service.
    pub fn maintenance(&self) -> MaintenanceClient<Cluster> {
        MaintenanceClient::new(self.channel.clone())
            .max_decoding_message_size(self.receive_bytes_max)
    }

    /// The Mirror service, which etcd does not have.
    pub fn mirror(&self) -> MirrorClient<Cluster> {
        MirrorClient::new(self.channel.clone())
    }

    /// The Storage service, which etcd does not have.
    pub fn storage(&self) -> StorageClient<Cluster> {
        StorageClient::new(self.channel.clone())
    }

    /// The Auth service.
    pub fn auth(&self) -> AuthClient<Cluster> {
        AuthClient::new(self.channel.clone())
    }

    /// Requests the member's status, with `--command-timeout`.
    pub async fn status(&self) -> Result<StatusResponse, Failure> {
        self.with_timeout(self.maintenance().status(StatusRequest::default()))
            .await
    }

    /// Returns once a member has responded to a [waiting](Self::waiting) client, if only with an
    /// error.
    pub async fn wait_for_member(&self) {
        let _ = self.maintenance().status(StatusRequest::default()).await;
    }

    /// Runs a call with `--command-timeout`.
    ///
    /// # Errors
    /// The call's status, or `context deadline exceeded`. Propagate it to `main`.
    pub async fn with_timeout<T>(
        &self,
        call: impl Future<Output = Result<tonic::Response<T>, tonic::Status>>,
    ) -> Result<T, Failure> {
        let timed_out = || Failure::error("context deadline exceeded");
        // `timeout` polls the call once even if no time is left, which would send the request.
        if self.command_timeout.is_zero() {
            return Err(timed_out());
        }
        match tokio::time::timeout(self.command_timeout, call).await {
            Ok(response) => Ok(response?.into_inner()),
            Err(_) => Err(timed_out()),
        }
    }
}
