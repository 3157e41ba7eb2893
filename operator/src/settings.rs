//! The operator's command-line flags and environment variables.

use std::net::SocketAddr;

use clap::{Parser, Subcommand, ValueEnum};
use metastore_operator_resources::StringMap;

/// The Kubernetes operator for MetaStore.
#[derive(Clone, Debug, Parser)]
#[command(name = "metastore-operator", version, about)]
pub struct Settings {
    /// Comma-separated namespaces to watch. Default: all namespaces.
    #[arg(long, env = "METASTORE_OPERATOR_NAMESPACES", value_delimiter = ',')]
    pub namespaces: Vec<String>,
    /// Server image repository for clusters that do not set `image.repository`.
    #[arg(
        long,
        env = "METASTORE_OPERATOR_SERVER_REPOSITORY",
        default_value = "metastore"
    )]
    pub server_repository: String,
    /// Server version for new clusters that do not set `version`.
    #[arg(long, env = "METASTORE_OPERATOR_SERVER_VERSION", default_value = env!("CARGO_PKG_VERSION"))]
    pub server_version: String,
    /// The operator's own image, for Jobs and restores.
    #[arg(long, env = "METASTORE_OPERATOR_IMAGE", default_value = concat!("metastore-operator:", env!("CARGO_PKG_VERSION")))]
    pub operator_image: String,
    /// Maximum number of clusters that restart their members at once after an operator upgrade, or
    /// 0 for no limit. Restarts caused by a spec change do not count.
    #[arg(
        long,
        env = "METASTORE_OPERATOR_MAX_CONCURRENT_ROLLOUTS",
        default_value_t = 1
    )]
    pub max_concurrent_rollouts: usize,
    /// Do not set user and group IDs on Pods, because OpenShift assigns them per namespace.
    #[arg(long, env = "METASTORE_OPERATOR_OPENSHIFT")]
    pub openshift: bool,
    /// Labels to add to all PodMonitors so that Prometheus selects them, as JSON: `{"release":
    /// "monitoring"}`.
    #[arg(long, env = "METASTORE_OPERATOR_POD_MONITOR_LABELS", default_value = "{}", value_parser = parse_labels)]
    pub pod_monitor_labels: StringMap,
    /// Address for health checks and metrics.
    #[arg(
        long,
        env = "METASTORE_OPERATOR_LISTEN",
        default_value = "0.0.0.0:8080"
    )]
    pub listen: SocketAddr,
    /// Namespace of the leader election Lease. If empty, leader election is disabled, and you must
    /// run only one replica.
    #[arg(long, env = "METASTORE_OPERATOR_LEASE_NAMESPACE", default_value = "")]
    pub lease_namespace: String,
    /// Name of this replica in the Lease. Default: the host name.
    #[arg(long, env = "METASTORE_OPERATOR_IDENTITY", default_value = "")]
    pub identity: String,
    /// Log format.
    #[arg(long, env = "METASTORE_OPERATOR_LOG_FORMAT", default_value = "json")]
    pub log_format: LogFormat,
    /// The command.
    #[command(subcommand)]
    pub command: Option<Command>,
}

fn parse_labels(text: &str) -> serde_json::Result<StringMap> {
    serde_json::from_str(text)
}

/// Log format.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum LogFormat {
    /// One JSON object per line.
    Json,
    /// Human-readable text.
    Text,
}

/// Subcommands.
#[derive(Clone, Debug, Subcommand)]
pub enum Command {
    /// Run the operator.
    Run,
    /// Run inside a Job or init container. Reads its settings from METASTORE_AGENT_SETTINGS.
    Agent {
        /// The operation to run.
        operation: AgentCommand,
    },
    /// Print what the operator would do next for a cluster, and why. Changes nothing.
    Plan {
        /// The cluster's namespace.
        #[arg(long, short, default_value = "default")]
        namespace: String,
        /// The cluster's name.
        name: String,
        /// A spec change to preview, as a JSON merge patch: `{"replicas": 5}`.
        #[arg(long)]
        spec: Option<String>,
    },
}

/// Operations that run in Jobs and init containers.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum AgentCommand {
    /// Take a snapshot from a member and store it.
    Backup,
    /// Restore a backup into a temporary directory and verify its hash.
    TestRestore,
    /// Test-restore a backup, and record the result in its manifest.
    Verify,
    /// Report whether a backup exists.
    Check,
    /// Report whether a cluster can write to a backup store, and could be recovered from it.
    CheckStore,
    /// Delete a backup from the backup store.
    Delete,
    /// Restore a backup into an empty data directory.
    Restore,
    /// Restore the latest revision from the archive into a temporary directory and verify its hash.
    VerifyHistory,
    /// Restore deleted keys.
    Undo,
}
