//! The table of all options.
//!
//! Flags, environment variables, configuration file keys, `--help`, the reference page and the
//! startup dump are all derived from it. Names, kinds and defaults are those of etcd 3.7, because
//! manifests, operators and scripts rely on them. [`Status`] records whether MetaStore implements
//! an option.

use std::path::PathBuf;
use std::time::Duration;

use metastore_network::ListenUrl;
use metastore_telemetry::audit::AuditLevel;

use super::feature_gates::FeatureGates;
use super::value::{ClusterState, Engine, Kind, Value};
use Group as G;
use Kind as K;
use OptionSpec as O;

/// An option's section in `--help`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[allow(missing_docs, reason = "the variants are section titles")]
pub enum Group {
    Member,
    Clustering,
    Security,
    Auth,
    Monitoring,
    Logging,
    Tracing,
    Features,
    /// Options that only MetaStore has.
    MetaStore,
    /// Options that give up a safety guarantee.
    Unsafe,
}

impl Group {
    /// All groups, in the order of `--help`.
    pub const ALL: &'static [Self] = &[
        Self::Member,
        Self::Clustering,
        Self::Security,
        Self::Auth,
        Self::Monitoring,
        Self::Logging,
        Self::Tracing,
        Self::Features,
        Self::MetaStore,
        Self::Unsafe,
    ];

    /// The section heading in `--help`.
    #[must_use]
    pub const fn title(self) -> &'static str {
        match self {
            Self::Member => "Member",
            Self::Clustering => "Clustering",
            Self::Security => "Security",
            Self::Auth => "Auth",
            Self::Monitoring => "Profiling and Monitoring",
            Self::Logging => "Logging",
            Self::Tracing => "Distributed tracing",
            Self::Features => "Features",
            Self::MetaStore => "MetaStore",
            Self::Unsafe => "Unsafe feature",
        }
    }
}

/// Whether MetaStore implements an option.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Status {
    /// Implemented.
    Supported,
    /// Accepted but has no effect, for the given reason.
    Ignored(&'static str),
    /// The option selects a bootstrap method that MetaStore lacks. A member that needs it to
    /// bootstrap refuses to start. Any other member ignores the option with a warning.
    Unsupported(&'static str),
}

/// The definition of an option.
#[derive(Clone, Copy, Debug)]
pub struct OptionSpec {
    /// The flag without dashes; also the key in the configuration file.
    pub name: &'static str,
    /// The kind of its value.
    pub kind: Kind,
    /// The default, in command-line syntax.
    pub default: &'static str,
    /// The unit, where the kind does not imply it.
    pub unit: &'static str,
    /// Its purpose, in one sentence.
    pub help: &'static str,
    /// Its section in `--help`.
    pub group: Group,
    /// The meaning of 0 or the empty value, where it is not obvious.
    pub when_empty: &'static str,
    /// Whether it is supported.
    pub status: Status,
    /// The key path in the configuration file if it is not the name, for example
    /// `peer-transport-security.cert-file`.
    pub file_key: &'static str,
    /// The field of [`Options`] that holds its value. Empty if the option has no effect.
    pub field: &'static str,
}

impl OptionSpec {
    const fn new(
        group: Group,
        name: &'static str,
        kind: Kind,
        default: &'static str,
        help: &'static str,
    ) -> Self {
        Self {
            name,
            kind,
            default,
            unit: "",
            help,
            group,
            when_empty: "",
            status: Status::Supported,
            file_key: "",
            field: "",
        }
    }

    const fn unit(mut self, unit: &'static str) -> Self {
        self.unit = unit;
        self
    }

    const fn when_empty(mut self, meaning: &'static str) -> Self {
        self.when_empty = meaning;
        self
    }

    const fn ignored(mut self, reason: &'static str) -> Self {
        self.status = Status::Ignored(reason);
        self
    }

    const fn unsupported(mut self, missing: &'static str) -> Self {
        self.status = Status::Unsupported(missing);
        self
    }

    const fn file_key(mut self, key: &'static str) -> Self {
        self.file_key = key;
        self
    }

    const fn with_field(mut self, field: &'static str) -> Self {
        self.field = field;
        self
    }

    /// The default as a value.
    #[must_use]
    pub fn default_value(&self) -> Value {
        // For URL kinds, an empty string means "keep the default" and cannot be parsed.
        if self.default.is_empty() && matches!(self.kind, Kind::Urls) {
            return Value::Urls(Vec::new());
        }
        self.kind
            .parse(self.default)
            .expect("a test parses the default of every option")
    }

    /// The environment variable: `ETCD_` for etcd's options, `METASTORE_` for our own.
    #[must_use]
    pub fn environment_variable(&self) -> String {
        let prefix = if self.group == Group::MetaStore {
            "METASTORE"
        } else {
            "ETCD"
        };
        format!("{prefix}_{}", self.name.to_uppercase().replace('-', "_"))
    }

    /// Whether the raw value must not be logged. This includes user options, which may hold
    /// `name:password`.
    pub(crate) fn is_secret(&self) -> bool {
        self.name.ends_with("-password") || self.name.ends_with("-user")
    }

    /// Whether the option is a password or a password file. The effective configuration omits
    /// these.
    pub(crate) fn is_password(&self) -> bool {
        self.name.contains("password")
    }

    /// The path of the key in the configuration file.
    #[must_use]
    pub const fn file_key_path(&self) -> &'static str {
        if self.file_key.is_empty() {
            self.name
        } else {
            self.file_key
        }
    }
}

/// Finds an option by its name or a deprecated name.
#[must_use]
pub fn find(name: &str) -> Option<&'static OptionSpec> {
    OPTIONS
        .iter()
        .find(|option| option.name == name)
        .or_else(|| {
            let stable_name = name.strip_prefix("experimental-")?;
            OPTIONS
                .iter()
                .find(|option| option.name == stable_name && option.group != Group::MetaStore)
        })
}

pub(super) fn option_default(name: &str) -> &'static str {
    find(name).expect("the option is in OPTIONS").default
}

/// Flags of etcd 3.5 and 3.6 that became feature gates, and the gate of each.
///
/// etcd 3.7 rejects them, but older manifests still have them, so MetaStore accepts them.
pub const GATE_FLAG_ALIASES: &[(&str, &str)] = &[
    ("experimental-initial-corrupt-check", "InitialCorruptCheck"),
    (
        "experimental-compact-hash-check-enabled",
        "CompactHashCheck",
    ),
    ("experimental-enable-lease-checkpoint", "LeaseCheckpoint"),
    (
        "experimental-enable-lease-checkpoint-persist",
        "LeaseCheckpointPersist",
    ),
    (
        "experimental-txn-mode-write-with-shared-buffer",
        "TxnModeWriteWithSharedBuffer",
    ),
    (
        "experimental-stop-grpc-service-on-defrag",
        "StopGRPCServiceOnDefrag",
    ),
    ("experimental-set-member-localaddr", "SetMemberLocalAddr"),
];

/// The name of the option that holds the gates.
pub const FEATURE_GATES_OPTION: &str = "feature-gates";

const NO_BBOLT: &str = "it tunes bbolt, which MetaStore does not use";
const LEGACY: &str = "it is a flag of an older etcd";

const fn legacy(name: &'static str, kind: Kind) -> OptionSpec {
    OptionSpec::new(Group::Unsafe, name, kind, "", "").ignored(LEGACY)
}

const DEFAULT_COMPACTION_BATCH_LIMIT: usize = 1000;
const DEFAULT_COMPACTION_SLEEP: Duration = Duration::from_millis(10);
const DEFAULT_PROGRESS_INTERVAL: Duration = Duration::from_secs(600);
/// Minimum interval of progress notifications, so that they do not crowd out events.
const PROGRESS_INTERVAL_MIN: Duration = Duration::from_millis(100);
const DEFAULT_SLOW_REQUEST_THRESHOLD: Duration = Duration::from_millis(300);
/// Minimum interval between server keepalive pings, as in grpc-go.
const KEEPALIVE_INTERVAL_MIN: Duration = Duration::from_secs(1);
/// The cap on `--client-threads`. Excess threads only waste memory.
const CLIENT_THREADS_MAX: usize = 256;

fn positive(number: u64) -> Option<u64> {
    Some(number).filter(|number| *number > 0)
}

fn quota(bytes: i64) -> Option<u64> {
    match bytes {
        0 => Some(2 << 30),
        bytes => u64::try_from(bytes).ok(),
    }
}

fn keepalive_interval(interval: Option<Duration>) -> Option<Duration> {
    interval.map(|interval| interval.max(KEEPALIVE_INTERVAL_MIN))
}

fn progress_interval(interval: Option<Duration>) -> Duration {
    interval
        .unwrap_or(DEFAULT_PROGRESS_INTERVAL)
        .max(PROGRESS_INTERVAL_MIN)
}

fn compaction_batch_limit(revisions: i64) -> usize {
    match usize::try_from(revisions) {
        Err(_) | Ok(0) => DEFAULT_COMPACTION_BATCH_LIMIT,
        Ok(revisions) => revisions,
    }
}

/// Defaults to half the cores, because each busy client thread generates more than one core's worth
/// of work for Raft and storage.
fn client_threads(threads: usize) -> usize {
    match threads {
        0 => std::thread::available_parallelism().map_or(1, |cores| cores.get().div_ceil(2)),
        threads => threads.min(CLIENT_THREADS_MAX),
    }
}

/// Converts an option's value to its field's type, using the row's conversion if it has one.
macro_rules! convert_value {
    ($value:expr) => {
        $value.into()
    };
    ($value:expr, $convert:expr) => {
        $convert($value.into())
    };
}

macro_rules! options {
    ($($(_)? $($field:ident: $type:ty $([$convert:expr])?)? = $option:expr;)*) => {
        /// All options, in `--help` order.
        pub static OPTIONS: &[OptionSpec] = &[$($option$(.with_field(stringify!($field)))?),*];

        /// The typed option values. A 0 or an empty value with a special meaning is already
        /// replaced by what it means.
        #[allow(missing_docs)]
        #[derive(Clone, Debug)]
        pub struct Options {
            $($(pub $field: $type,)?)*
        }

        impl Options {
            /// Builds the options by calling `value_of` for each one.
            pub(super) fn new(value_of: impl Fn(&OptionSpec) -> Value) -> Self {
                Self {
                    $($($field: convert_value!(value_of(&$option) $(, $convert)?),)?)*
                }
            }
        }
    };
}

// Row syntax: `field: Type [optional conversion] = spec;`. Rows without a field have no effect.
options! {
    // Member
    name: String = O::new(G::Member, "name", K::Text, "default", "Human-readable name of this member, as in --initial-cluster.");
    data_dir: PathBuf = O::new(G::Member, "data-dir", K::Text, "", "Directory that holds everything the member stores.")
        .when_empty("`<name>.metastore`, or `<name>.etcd` if the binary is invoked as `etcd`");
    wal_dir: Option<PathBuf> = O::new(G::Member, "wal-dir", K::Text, "", "Directory for the Raft log, to put it on a dedicated disk.")
        .when_empty("inside the data directory");
    snapshot_count: Option<u64> [positive] = O::new(G::Member, "snapshot-count", K::Unsigned, "10000", "Number of applied entries between Raft snapshots. After a snapshot, the Raft log can be truncated. Unless this option is set, a snapshot also waits for 128 MiB of new log entries, or at least 32 MiB with the memory engine.")
        .unit("entries")
        .when_empty("0 = the default");
    heartbeat_interval: Duration [Duration::from_millis] = O::new(G::Member, "heartbeat-interval", K::Unsigned, "100", "Interval between the leader's heartbeats.")
        .unit("ms");
    election_timeout: Duration [Duration::from_millis] = O::new(G::Member, "election-timeout", K::Unsigned, "1000", "Time without a heartbeat after which a follower starts an election. It must be at least five times --heartbeat-interval, and at most 50000.")
        .unit("ms");
    _ = O::new(G::Member, "initial-election-tick-advance", K::Boolean, "true", "Shorten the wait for the first election after startup.")
        .ignored("the first election never waits longer than an election timeout");
    listen_peer_urls: Vec<ListenUrl> = O::new(G::Member, "listen-peer-urls", K::Urls, "http://localhost:2380", "URLs to listen on for peer traffic. If one address is listed with both http and https, it accepts both plaintext and TLS, so that a cluster can switch to TLS without downtime.");
    listen_client_urls: Vec<ListenUrl> = O::new(G::Member, "listen-client-urls", K::Urls, "http://localhost:2379", "URLs to listen on for client traffic. They serve gRPC, and also HTTP unless --listen-client-http-urls is given.");
    listen_client_http_urls: Vec<ListenUrl> = O::new(G::Member, "listen-client-http-urls", K::Urls, "", "URLs to listen on for HTTP only; --listen-client-urls then serves only gRPC.")
        .when_empty("HTTP is served on --listen-client-urls");
    _ = O::new(G::Member, "max-snapshots", K::Unsigned, "5", "Maximum number of snapshot files to keep.")
        .ignored("old snapshot files are not retained");
    _ = O::new(G::Member, "max-wals", K::Unsigned, "5", "Maximum number of WAL files to keep.")
        .ignored("Raft log retention is controlled by --snapshot-catchup-entries");
    memory_mlock: bool = O::new(G::Member, "memory-mlock", K::Boolean, "false", "Lock the process's memory to prevent swapping; needs `ulimit -l unlimited` or CAP_IPC_LOCK.");
    quota_backend_bytes: Option<u64> [quota] = O::new(G::Member, "quota-backend-bytes", K::Signed, "0", "Store size above which writes are rejected until space is freed.")
        .unit("bytes")
        .when_empty("0 = 2 GiB; negative = no limit");
    _ = O::new(G::Member, "backend-bbolt-freelist-type", K::Text, "", "Freelist type.").ignored(NO_BBOLT);
    _ = O::new(G::Member, "backend-batch-interval", K::Duration, "0s", "Maximum time before the backend commits its transaction.").ignored(NO_BBOLT);
    _ = O::new(G::Member, "backend-batch-limit", K::Signed, "0", "Maximum number of operations before the backend commits its transaction.").ignored(NO_BBOLT);
    max_txn_ops: usize = O::new(G::Member, "max-txn-ops", K::Unsigned, "128", "Maximum number of operations in one transaction.").unit("operations");
    max_request_bytes: usize = O::new(G::Member, "max-request-bytes", K::Unsigned, "1572864", "Maximum size of a client request. Values above 255 MiB are lowered to 255 MiB.").unit("bytes");
    max_concurrent_streams: u32 [|streams: u32| if streams == 0 { u32::MAX } else { streams }] = O::new(G::Member, "max-concurrent-streams", K::Unsigned32, "4294967295", "Maximum number of open streams per connection. All requests to the JSON gateway share the limit of one connection, and wait when it is reached.")
        .unit("streams")
        .when_empty("0 = no limit");
    grpc_keepalive_min_time: Duration = O::new(G::Member, "grpc-keepalive-min-time", K::Duration, "5s", "Minimum interval between client pings; clients that ping more often are disconnected.")
        .when_empty("0 = 5 min");
    grpc_keepalive_interval: Option<Duration> [keepalive_interval] = O::new(G::Member, "grpc-keepalive-interval", K::Duration, "2h0m0s", "Interval at which the server pings idle clients. Values below 1s are raised to 1s. At 2h or more, the server sends no pings, and relies on TCP keepalives.")
        .when_empty("0 = never");
    grpc_keepalive_timeout: Option<Duration> = O::new(G::Member, "grpc-keepalive-timeout", K::Duration, "20s", "Timeout for a keepalive ping, after which the connection is closed.")
        .when_empty("0 = never");
    socket_reuse_port: bool = O::new(G::Member, "socket-reuse-port", K::Boolean, "false", "Set SO_REUSEPORT on listeners.")
        .file_key("socket-options.reuse-port");
    _ = O::new(G::Member, "socket-reuse-address", K::Boolean, "false", "Set SO_REUSEADDR on listeners.")
        .file_key("socket-options.reuse-address")
        .ignored("listeners always set SO_REUSEADDR");
    enable_grpc_gateway: bool = O::new(G::Member, "enable-grpc-gateway", K::Boolean, "true", "Serve the JSON gateway under /v3/.");
    _ = O::new(G::Member, "raft-read-timeout", K::Duration, "5s", "Read timeout of peer connections.")
        .ignored("every peer RPC has its own deadline");
    _ = O::new(G::Member, "raft-write-timeout", K::Duration, "5s", "Write timeout of peer connections.")
        .ignored("every peer RPC has its own deadline");
    feature_gates: FeatureGates = O::new(G::Member, FEATURE_GATES_OPTION, K::FeatureGates, "", "Enable or disable alpha and beta features.");
    // Clustering
    initial_advertise_peer_urls: Vec<ListenUrl> = O::new(G::Clustering, "initial-advertise-peer-urls", K::Urls, "http://localhost:2380", "URLs at which the other members reach this one.");
    initial_cluster_text: String = O::new(G::Clustering, "initial-cluster", K::Text, "default=http://localhost:2380", "Initial members of the cluster, as comma-separated name=URL pairs.");
    initial_cluster_state: ClusterState = O::new(G::Clustering, "initial-cluster-state", K::Choice(&["new", "existing"]), "new", "'new' to form a cluster, 'existing' to join one; ignored once the data directory exists.");
    initial_cluster_token: String = O::new(G::Clustering, "initial-cluster-token", K::Text, "etcd-cluster", "Token that distinguishes clusters with the same URLs; member and cluster ids are derived from it.");
    advertise_client_urls: Vec<ListenUrl> = O::new(G::Clustering, "advertise-client-urls", K::Urls, "http://localhost:2379", "URLs at which clients reach this member.")
        .when_empty("required when --listen-client-urls is given");
    _ = O::new(G::Clustering, "discovery", K::Text, "", "URL of a v2 discovery service.").unsupported("v2 discovery");
    discovery_token: String = O::new(G::Clustering, "discovery-token", K::Text, "", "Token of the cluster in the discovery service.")
        .file_key("discovery-config.token");
    discovery_endpoints: Vec<String> = O::new(G::Clustering, "discovery-endpoints", K::Set, "", "gRPC endpoints of the discovery service.")
        .file_key("discovery-config.client.endpoints");
    discovery_dial_timeout: Duration = O::new(G::Clustering, "discovery-dial-timeout", K::Duration, "2s", "Timeout for connecting to the discovery service.")
        .file_key("discovery-config.client.dial-timeout");
    discovery_request_timeout: Duration = O::new(G::Clustering, "discovery-request-timeout", K::Duration, "5s", "Timeout for a request to the discovery service.")
        .file_key("discovery-config.client.request-timeout");
    discovery_keepalive_time: Duration = O::new(G::Clustering, "discovery-keepalive-time", K::Duration, "2s", "Interval of pings to the discovery service. Values below 10s are raised to 10s, because servers disconnect clients that ping too often.")
        .file_key("discovery-config.client.keepalive-time");
    discovery_keepalive_timeout: Duration = O::new(G::Clustering, "discovery-keepalive-timeout", K::Duration, "6s", "Timeout for a ping to the discovery service.")
        .file_key("discovery-config.client.keepalive-timeout");
    discovery_insecure_transport: bool = O::new(G::Clustering, "discovery-insecure-transport", K::Boolean, "true", "Connect to the discovery service without TLS.")
        .file_key("discovery-config.client.secure.insecure-transport");
    discovery_insecure_skip_tls_verify: bool = O::new(G::Clustering, "discovery-insecure-skip-tls-verify", K::Boolean, "false", "Do not verify the discovery service's certificate.")
        .file_key("discovery-config.client.secure.insecure-skip-tls-verify");
    discovery_cert: Option<PathBuf> = O::new(G::Clustering, "discovery-cert", K::Text, "", "Client certificate for the discovery service.")
        .file_key("discovery-config.client.secure.cert");
    discovery_key: Option<PathBuf> = O::new(G::Clustering, "discovery-key", K::Text, "", "Private key of --discovery-cert.")
        .file_key("discovery-config.client.secure.key");
    discovery_cacert: Option<PathBuf> = O::new(G::Clustering, "discovery-cacert", K::Text, "", "CA bundle for verifying the discovery service.")
        .file_key("discovery-config.client.secure.cacert");
    discovery_user: String = O::new(G::Clustering, "discovery-user", K::Text, "", "User name, or name:password, for the discovery service.")
        .file_key("discovery-config.client.auth.username");
    discovery_password: String = O::new(G::Clustering, "discovery-password", K::Text, "", "Password for the discovery service.")
        .file_key("discovery-config.client.auth.password");
    discovery_fallback: String = O::new(G::Clustering, "discovery-fallback", K::Choice(&["exit", "proxy"]), "exit", "What to do when discovery fails.")
        .ignored("only 'exit' exists, as in etcd");
    _ = O::new(G::Clustering, "discovery-proxy", K::Text, "", "HTTP proxy in front of the v2 discovery service.").unsupported("v2 discovery");
    discovery_srv: Option<String> = O::new(G::Clustering, "discovery-srv", K::Text, "", "DNS domain whose SRV records list the members.");
    discovery_srv_name: String = O::new(G::Clustering, "discovery-srv-name", K::Text, "", "Suffix of the service name that --discovery-srv queries.");
    strict_reconfig_check: bool = O::new(G::Clustering, "strict-reconfig-check", K::Boolean, "true", "Reject membership changes that would cause a loss of quorum.");
    pre_vote: bool = O::new(G::Clustering, "pre-vote", K::Boolean, "true", "Use Raft pre-vote, so that a partitioned member does not disrupt the leader when it rejoins.");
    auto_compaction_retention: String = O::new(G::Clustering, "auto-compaction-retention", K::Text, "0", "How much history automatic compaction keeps: a duration, or a number of revisions in 'revision' mode.")
        .unit("hours if no unit is given").when_empty("0 = no automatic compaction");
    auto_compaction_mode: String = O::new(G::Clustering, "auto-compaction-mode", K::Text, "periodic", "'periodic' or 'revision': how to interpret --auto-compaction-retention.");
    _ = O::new(G::Clustering, "v2-deprecation", K::Text, "write-only", "Deprecation stage of the v2 store.")
        .ignored("there is no v2 store");
    // Security
    cert_file: Option<PathBuf> = O::new(G::Security, "cert-file", K::Text, "", "Server certificate for client connections.").file_key("client-transport-security.cert-file");
    key_file: Option<PathBuf> = O::new(G::Security, "key-file", K::Text, "", "Private key of --cert-file.").file_key("client-transport-security.key-file");
    client_cert_auth: bool = O::new(G::Security, "client-cert-auth", K::Boolean, "false", "Require client certificates.").file_key("client-transport-security.client-cert-auth");
    client_cert_file: Option<PathBuf> = O::new(G::Security, "client-cert-file", K::Text, "", "Client certificate for the member's calls to its own API.").file_key("client-transport-security.client-cert-file");
    client_key_file: Option<PathBuf> = O::new(G::Security, "client-key-file", K::Text, "", "Private key of --client-cert-file.").file_key("client-transport-security.client-key-file");
    client_crl_file: Option<PathBuf> = O::new(G::Security, "client-crl-file", K::Text, "", "Revocation list for client certificates.").file_key("client-transport-security.crl-file");
    client_cert_allowed_hostname: Vec<String> = O::new(G::Security, "client-cert-allowed-hostname", K::List, "", "Allowed host names in client certificates.").file_key("client-transport-security.allowed-hostname");
    client_cert_allowed_cn: Vec<String> = O::new(G::Security, "client-cert-allowed-cn", K::List, "", "Allowed common names in client certificates. etcd only supports this in the configuration file.").file_key("client-transport-security.allowed-cn");
    trusted_ca_file: Option<PathBuf> = O::new(G::Security, "trusted-ca-file", K::Text, "", "CA bundle for verifying client certificates.").file_key("client-transport-security.trusted-ca-file");
    auto_tls: bool = O::new(G::Security, "auto-tls", K::Boolean, "false", "Use self-signed certificates for client TLS.").file_key("client-transport-security.auto-tls");
    peer_cert_file: Option<PathBuf> = O::new(G::Security, "peer-cert-file", K::Text, "", "Server certificate for peer connections.").file_key("peer-transport-security.cert-file");
    peer_key_file: Option<PathBuf> = O::new(G::Security, "peer-key-file", K::Text, "", "Private key of --peer-cert-file.").file_key("peer-transport-security.key-file");
    peer_client_cert_auth: bool = O::new(G::Security, "peer-client-cert-auth", K::Boolean, "false", "Require certificates from peers.").file_key("peer-transport-security.client-cert-auth");
    peer_client_cert_file: Option<PathBuf> = O::new(G::Security, "peer-client-cert-file", K::Text, "", "Client certificate for outgoing peer connections.").file_key("peer-transport-security.client-cert-file");
    peer_client_key_file: Option<PathBuf> = O::new(G::Security, "peer-client-key-file", K::Text, "", "Private key of --peer-client-cert-file.").file_key("peer-transport-security.client-key-file");
    peer_trusted_ca_file: Option<PathBuf> = O::new(G::Security, "peer-trusted-ca-file", K::Text, "", "CA bundle for verifying peer certificates.").file_key("peer-transport-security.trusted-ca-file");
    peer_cert_allowed_cn: Vec<String> = O::new(G::Security, "peer-cert-allowed-cn", K::List, "", "Allowed common names in peer certificates.").file_key("peer-transport-security.allowed-cn");
    peer_cert_allowed_hostname: Vec<String> = O::new(G::Security, "peer-cert-allowed-hostname", K::List, "", "Allowed host names in peer certificates.").file_key("peer-transport-security.allowed-hostname");
    peer_auto_tls: bool = O::new(G::Security, "peer-auto-tls", K::Boolean, "false", "Use self-signed certificates for peer TLS.").file_key("peer-transport-security.auto-tls");
    self_signed_cert_validity_years: u64 = O::new(G::Security, "self-signed-cert-validity", K::Unsigned, "1", "Validity of self-signed certificates.").unit("years");
    peer_crl_file: Option<PathBuf> = O::new(G::Security, "peer-crl-file", K::Text, "", "Revocation list for peer certificates.").file_key("peer-transport-security.crl-file");
    peer_skip_client_san_verification: bool = O::new(G::Security, "peer-skip-client-san-verification", K::Boolean, "false", "Do not verify the SANs of peer client certificates.").file_key("peer-transport-security.skip-client-san-verification");
    cipher_suites: Vec<String> = O::new(G::Security, "cipher-suites", K::List, "", "TLS cipher suites.");
    tls_min_version: String = O::new(G::Security, "tls-min-version", K::Text, "TLS1.2", "Minimum TLS version: TLS1.2 or TLS1.3.");
    tls_max_version: String = O::new(G::Security, "tls-max-version", K::Text, "", "Maximum TLS version: TLS1.2 or TLS1.3.").when_empty("the newest");
    cors: Vec<String> = O::new(G::Security, "cors", K::UrlsOrWildcard, "", "Origins of other websites whose pages may read and write keys from a browser (CORS). `*` allows all, which is etcd's default.")
        .when_empty("only the member's own web UI");
    host_whitelist: Vec<String> = O::new(G::Security, "host-whitelist", K::Set, "", "Allowed Host headers in HTTP requests without TLS. `*` allows all, which is etcd's default.")
        .when_empty("any host, but a browser must use an IP address, a local host name or an advertised host name. That applies if the option is left out. As in etcd, `--host-whitelist=` allows no host");
    // Auth
    auth_token: String = O::new(G::Auth, "auth-token", K::Text, "simple", "Token type: 'simple', or 'jwt,sign-method=…,pub-key=…,priv-key=…,ttl=…'.");
    bcrypt_cost: u64 = O::new(G::Auth, "bcrypt-cost", K::Unsigned, "10", "The bcrypt cost for passwords, 4 to 31; each increment doubles the hashing time.");
    auth_token_ttl: Duration [Duration::from_secs] = O::new(G::Auth, "auth-token-ttl", K::Unsigned, "300", "Time after its last use at which a simple token expires.").unit("s").when_empty("0 = 300");
    // Monitoring
    enable_pprof: bool = O::new(G::Monitoring, "enable-pprof", K::Boolean, "false", "Serve CPU and heap profiles under /debug/pprof/.");
    extensive_metrics: bool [|metrics: String| metrics == "extensive"] = O::new(G::Monitoring, "metrics", K::Text, "basic", "'basic', or 'extensive' for histograms of gRPC calls.");
    listen_metrics_urls: Vec<ListenUrl> = O::new(G::Monitoring, "listen-metrics-urls", K::Urls, "", "Additional URLs to listen on for health and metrics only.")
        .when_empty("no dedicated listener");
    // Logging
    logger: String = O::new(G::Logging, "logger", K::Text, "zap", "Only 'zap' (structured logging) is supported.");
    log_outputs: Vec<String> = O::new(G::Logging, "log-outputs", K::Set, "default", "Where to log: 'default', 'stderr', 'stdout' or paths of files.");
    log_level: String = O::new(G::Logging, "log-level", K::Text, "info", "debug, info, warn, error, panic or fatal.");
    log_format: String = O::new(G::Logging, "log-format", K::Text, "json", "json or console.");
    enable_log_rotation: bool = O::new(G::Logging, "enable-log-rotation", K::Boolean, "false", "Rotate the log file: --log-outputs must name exactly one file.");
    log_rotation_config_json: String = O::new(G::Logging, "log-rotation-config-json", K::Text, "{\"maxsize\": 100, \"maxage\": 0, \"maxbackups\": 0, \"localtime\": false, \"compress\": false}", "Rotation settings: file size in megabytes, days and number of old files to keep, and whether to compress them.")
        .when_empty("100 megabytes per file, and old files are never deleted");
    warning_unary_request_duration: Duration [|time: Option<Duration>| time.unwrap_or(DEFAULT_SLOW_REQUEST_THRESHOLD)] = O::new(G::Logging, "warning-unary-request-duration", K::Duration, "300ms", "Log a warning for each unary request that takes longer than this.");
    // Tracing
    enable_distributed_tracing: bool = O::new(G::Tracing, "enable-distributed-tracing", K::Boolean, "false", "Send traces of requests to an OpenTelemetry collector.");
    distributed_tracing_address: String = O::new(G::Tracing, "distributed-tracing-address", K::Text, "localhost:4317", "Address of the collector.");
    distributed_tracing_service_name: String = O::new(G::Tracing, "distributed-tracing-service-name", K::Text, "etcd", "Service name in traces.");
    distributed_tracing_instance_id: String = O::new(G::Tracing, "distributed-tracing-instance-id", K::Text, "", "Id of this member in traces.")
        .when_empty("none");
    distributed_tracing_sampling_rate: i64 = O::new(G::Tracing, "distributed-tracing-sampling-rate", K::Signed, "0", "Number of requests to trace per million. If the client has made a sampling decision, that decision applies instead.")
        .when_empty("0 = only requests that the caller samples");
    // Features
    corrupt_check_time: Option<Duration> = O::new(G::Features, "corrupt-check-time", K::Duration, "0s", "Interval between corruption checks, which compare the members' hashes.")
        .when_empty("0 = never");
    compact_hash_check_time: Duration = O::new(G::Features, "compact-hash-check-time", K::Duration, "1m0s", "Interval between comparisons of the members' hashes at the last compaction; requires the CompactHashCheck feature gate.");
    compaction_batch_limit: usize [compaction_batch_limit] = O::new(G::Features, "compaction-batch-limit", K::Signed, "0", "Maximum number of revisions that one compaction batch deletes.")
        .unit("revisions").when_empty("0 = 1000");
    compaction_sleep_interval: Duration [|delay: Option<Duration>| delay.unwrap_or(DEFAULT_COMPACTION_SLEEP)] = O::new(G::Features, "compaction-sleep-interval", K::Duration, "0s", "Delay between compaction batches.")
        .when_empty("0 = 10 ms");
    watch_progress_notify_interval: Duration [progress_interval] = O::new(G::Features, "watch-progress-notify-interval", K::Duration, "0s", "Interval of progress notifications for watchers that request them; at least 100 ms.")
        .when_empty("0 = 10 min");
    warning_apply_duration: Duration = O::new(G::Features, "warning-apply-duration", K::Duration, "100ms", "Log a warning for each request that takes longer than this to apply.");
    bootstrap_defrag_threshold_megabytes: u64 = O::new(G::Features, "bootstrap-defrag-threshold-megabytes", K::Unsigned, "0", "Defragment at startup if that frees at least this many megabytes.")
        .unit("MB").when_empty("0 = never");
    max_learners: usize [|learners: i64| usize::try_from(learners).unwrap_or(0)] = O::new(G::Features, "max-learners", K::Signed, "1", "Maximum number of learners in the cluster.").unit("members");
    downgrade_check_time: Option<Duration> = O::new(G::Features, "downgrade-check-time", K::Duration, "5s", "How often to check whether a downgrade is complete.").when_empty("0 = never");
    snapshot_catchup_entries: Option<u64> [positive] = O::new(G::Features, "snapshot-catchup-entries", K::Unsigned, "5000", "Number of Raft log entries to keep when a snapshot is taken, so that slow followers can catch up.").unit("entries").when_empty("0 = the default");
    // MetaStore
    engine: Engine = O::new(G::MetaStore, "engine", K::Choice(&["rocksdb", "memory"]), "rocksdb", "Storage engine. 'rocksdb' keeps the data on disk. 'memory' keeps it in memory, and makes it durable with the Raft log and a snapshot file.");
    enable_http_api: bool = O::new(G::MetaStore, "enable-http-api", K::Boolean, "false", "Serve the plain HTTP API under /kv and /leases. Requires --enable-grpc-gateway. etcd does not have these paths, so the access rules of an existing reverse proxy may not cover them.");
    enable_http_cert_auth: bool = O::new(G::MetaStore, "enable-http-cert-auth", K::Boolean, "false", "With --client-cert-auth, let a client certificate identify its user over HTTP too: in the web UI, the JSON gateway and the plain HTTP API. Behind a reverse proxy, every client is then authenticated as the user in the proxy's certificate.");
    enable_ui: bool = O::new(G::MetaStore, "enable-ui", K::Boolean, "true", "Serve the web UI under /ui/. Requires --enable-grpc-gateway.");
    ui_read_only: bool = O::new(G::MetaStore, "ui-read-only", K::Boolean, "false", "Remove all write actions from the web UI under /ui/. Does not restrict the API.");
    audit_level: Option<AuditLevel> [|level: String| AuditLevel::parse(&level)] = O::new(G::MetaStore, "audit-level", K::Choice(&["none", "admin", "writes", "reads"]), "admin", "Which requests the audit log records. 'admin' records administrative requests, failed logins, denied requests, and deletions or lease revocations that remove several keys. 'writes' adds all other writes, and 'reads' adds reads too. Unless this option is given, a --log-level above info turns the audit log off.");
    enable_early_watch_progress: bool = O::new(G::MetaStore, "enable-early-watch-progress", K::Boolean, "true", "Make kube-apiserver's consistent reads and conflicting updates up to 100 ms faster, by sending watch progress notifications before they are requested. A notification is sent right after a client reads a prefix of the keys that it watches, or after its transaction on a watched key fails. This applies only to watches with progress notifications, on streams that have requested progress before.");
    enable_slow_leader_transfer: bool = O::new(G::MetaStore, "enable-slow-leader-transfer", K::Boolean, "true", "Transfer leadership to another member if this member is much slower than its peers for 15 election timeouts, or if its storage is stalled. If false, such a member remains the leader and does not disconnect its clients.");
    client_threads: usize [client_threads] = O::new(G::MetaStore, "client-threads", K::Unsigned, "0", "Number of threads that serve clients.").unit("threads").when_empty("0 = one per two CPUs");
    memory_budget_bytes: u64 = O::new(G::MetaStore, "memory-budget-bytes", K::Unsigned, "0", "How much memory the member should use. The sizes of its caches, and the memory use at which it throttles requests, are derived from this budget. The budget does not limit the data of the `memory` engine.")
        .unit("bytes").when_empty("0 = the limit of the cgroup, or 512 MiB without one");
    max_key_bytes: usize [|bytes: usize| if bytes == 0 { usize::MAX } else { bytes }] = O::new(G::MetaStore, "max-key-bytes", K::Unsigned, "32768", "Maximum length of a key that a client creates through this member. Existing keys can be longer.")
        .unit("bytes").when_empty("0 = no limit, as in etcd");
    scrub_interval: Option<Duration> = O::new(G::MetaStore, "scrub-interval", K::Duration, "24h0m0s", "Interval between scrubs. A scrub reads the store, the snapshot and the Raft log to find corruption.")
        .when_empty("0 = only with `metastorectl scrub`");
    scrub_bytes_per_second: u64 = O::new(G::MetaStore, "scrub-bytes-per-second", K::Unsigned, "8388608", "Maximum rate at which a scrub reads from the disk. The limit does not apply while another member is waiting for the scrub to finish.")
        .unit("bytes").when_empty("0 = no limit");
    mirror_endpoints: Vec<String> = O::new(G::MetaStore, "mirror-endpoints", K::Set, "", "URLs of a running etcd (the source) to mirror for a live migration. All members need the same URLs. After the cutover, only `metastorectl rollback` uses them.")
        .when_empty("no mirroring");
    mirror_cacert: Option<PathBuf> = O::new(G::MetaStore, "mirror-cacert", K::Text, "", "CA bundle for verifying the source.").when_empty("the system's CAs");
    mirror_cert: Option<PathBuf> = O::new(G::MetaStore, "mirror-cert", K::Text, "", "Client certificate for the source.").when_empty("none");
    mirror_key: Option<PathBuf> = O::new(G::MetaStore, "mirror-key", K::Text, "", "Private key of --mirror-cert.").when_empty("none");
    mirror_user: String = O::new(G::MetaStore, "mirror-user", K::Text, "", "User with the root role on the source, if it has authentication enabled.").when_empty("no user");
    mirror_password_file: PathBuf = O::new(G::MetaStore, "mirror-password-file", K::Text, "", "File with the password of --mirror-user.").when_empty("none");
    mirror_allow_anonymous_clients: bool = O::new(G::MetaStore, "mirror-allow-anonymous-clients", K::Boolean, "false", "Start even if this member listens on a URL that requires no client certificate. Anyone who can reach that URL can then read and write the source with the permissions of --mirror-cert or --mirror-user.");
    root_password_file: Option<PathBuf> = O::new(G::MetaStore, "root-password-file", K::Text, "", "File with a new password for root, if the old one is lost. The member sets the password for the whole cluster at startup, if authentication is enabled. Remove the option afterwards.")
        .when_empty("the password is unchanged");
    // Unsafe
    force_new_cluster: bool = O::new(G::Unsafe, "force-new-cluster", K::Boolean, "false", "Start a single-member cluster from the data of a member whose cluster lost its quorum. Unsafe while another member may still be running.");
    _ = O::new(G::Unsafe, "unsafe-no-fsync", K::Boolean, "false", "Disable fsync: a power failure loses acknowledged data.")
        .ignored("every write is synced anyway");
    // Flags of older versions, which manifests still carry.
    _ = legacy("cluster-active-size", K::Legacy);
    _ = legacy("cluster-remove-delay", K::Legacy);
    _ = legacy("cluster-sync-interval", K::Legacy);
    _ = legacy("config", K::Legacy);
    _ = legacy("force", K::Legacy);
    _ = legacy("max-result-buffer", K::Legacy);
    _ = legacy("max-retry-attempts", K::Legacy);
    _ = legacy("peer-heartbeat-interval", K::Legacy);
    _ = legacy("peer-election-timeout", K::Legacy);
    _ = legacy("retry-interval", K::Legacy);
    _ = legacy("snapshot", K::Legacy);
    _ = legacy("v", K::Legacy);
    _ = legacy("vv", K::Legacy);
    _ = legacy("test.coverprofile", K::Legacy);
    _ = legacy("test.outputdir", K::Legacy);
    _ = legacy("enable-v2", K::Legacy);
    _ = legacy("proxy", K::Text);
    _ = legacy("proxy-failure-wait", K::Text);
    _ = legacy("proxy-refresh-interval", K::Text);
    _ = legacy("proxy-dial-timeout", K::Text);
    _ = legacy("proxy-write-timeout", K::Text);
    _ = legacy("proxy-read-timeout", K::Text);
    _ = legacy("debug", K::Legacy);
    _ = legacy("log-package-levels", K::Text);
    _ = legacy("wait-cluster-ready-timeout", K::Text);
    _ = legacy("enable-v2v3", K::Text);
}

/// True for the flags of older etcd versions that `--help` does not list.
#[must_use]
pub fn is_legacy(option: &OptionSpec) -> bool {
    option.status == Status::Ignored(LEGACY)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_default_round_trips_through_its_parser() {
        for option in OPTIONS {
            let value = option.default_value();
            if option.default.is_empty() {
                continue;
            }
            assert_eq!(value.to_string(), option.default, "--{}", option.name);
        }
    }

    #[test]
    fn names_and_file_keys_are_unique() {
        let names: BTreeSet<_> = OPTIONS.iter().map(|option| option.name).collect();
        assert_eq!(names.len(), OPTIONS.len());
        let paths: BTreeSet<_> = OPTIONS.iter().map(OptionSpec::file_key_path).collect();
        assert_eq!(paths.len(), OPTIONS.len());
    }

    #[test]
    fn help_texts_are_sentences() {
        for option in OPTIONS.iter().filter(|option| !is_legacy(option)) {
            assert!(option.help.ends_with('.'), "--{}", option.name);
        }
    }
}
