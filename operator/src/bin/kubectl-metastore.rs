//! The `kubectl metastore` plugin for day-to-day cluster operations. Install it in your PATH.

use std::fmt::Debug;
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::{Command, ExitCode, Stdio};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail};
use clap::{Args, Parser, Subcommand};
use jiff::Timestamp;
use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::api::core::v1::{ConfigMap, Node, PersistentVolumeClaim, Pod, Secret, Service};
use kube::api::{Api, ListParams, Patch, PatchParams, PostParams};
use kube::config::{KubeConfigOptions, Kubeconfig};
use kube::core::DeserializeGuard;
use kube::{Client, Config, Resource, ResourceExt};
use metastore_client::{Credentials, DialOptions};
use metastore_network::tls::{ClientTls, TlsSettings};
use metastore_object_stores::Location;
use metastore_operator::{backup_store, format_error_chain, manager, table};
use metastore_operator_api::{
    BackupSpec, ClusterSpec, ClusterStatus, CompactTask, DefragTask, DurationText, JobPhase,
    LocalReference, MetaStoreBackup, MetaStoreBackupStore, MetaStoreCluster, MetaStoreTask,
    MetaStoreUser, MoveLeaderTask, Phase, RecoverQuorumTask, ReplaceMemberTask, RestoreInPlaceTask,
    RestoreSourceSpec, TaskSpec, TaskStatus, UndoStatus, UndoTask, VerifyConsistencyTask,
    conditions, names,
};
use metastore_operator_core::restore_settings;
use object_store::ObjectStore;
use serde::de::DeserializeOwned;
use tempfile::TempDir;
use tokio::net::UnixListener;

/// How often a command checks whether its operation is complete.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Timeout for a connection through the API server, which takes several round trips.
const DIAL_TIMEOUT: Duration = Duration::from_secs(30);
/// The field manager for this plugin's changes.
const FIELD_MANAGER: &str = "kubectl-metastore";
/// The label that the Helm chart puts on the operator's Pods.
const OPERATOR_LABEL: &str = "app.kubernetes.io/name=metastore-operator";
const ZONE_LABEL: &str = "topology.kubernetes.io/zone";

/// The keys of a credentials Secret that are used on this machine. Others could name local files.
const CREDENTIAL_KEYS: [&str; 10] = [
    "AWS_REGION",
    "AWS_DEFAULT_REGION",
    "AWS_VIRTUAL_HOSTED_STYLE_REQUEST",
    "GOOGLE_ALLOW_HTTP",
    "AWS_ACCESS_KEY_ID",
    "AWS_SECRET_ACCESS_KEY",
    "AWS_SESSION_TOKEN",
    "GOOGLE_SERVICE_ACCOUNT_KEY",
    "AZURE_STORAGE_ACCOUNT_KEY",
    "AZURE_STORAGE_SAS_KEY",
];
/// Exit status of an undo that omits some of the selected keys. Matches `metastore-history`.
const EXIT_INCOMPLETE: u8 = 3;

/// Show, back up, restore and maintain MetaStore clusters.
#[derive(Parser)]
#[command(name = "kubectl-metastore", bin_name = "kubectl metastore", version)]
struct Arguments {
    #[command(flatten)]
    connection: Connection,
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Args)]
#[command(next_help_heading = "kubectl options")]
struct Connection {
    /// Namespace. Default: the current context's namespace.
    #[arg(long, short, global = true)]
    namespace: Option<String>,
    /// The kubeconfig file. Default: $KUBECONFIG, or ~/.kube/config.
    #[arg(long, global = true)]
    kubeconfig: Option<PathBuf>,
    /// The kubeconfig context. Default: the current context.
    #[arg(long, global = true)]
    context: Option<String>,
    /// The user to impersonate.
    #[arg(long = "as", global = true, value_name = "USER")]
    impersonate: Option<String>,
}

impl Connection {
    async fn client(&self) -> anyhow::Result<Client> {
        let options = KubeConfigOptions {
            context: self.context.clone(),
            ..Default::default()
        };
        let mut config = match (&self.kubeconfig, &self.context) {
            (Some(path), _) => {
                Config::from_custom_kubeconfig(Kubeconfig::read_from(path)?, &options).await?
            }
            (None, Some(_)) => Config::from_kubeconfig(&options).await?,
            (None, None) => Config::infer().await?,
        };
        if let Some(user) = &self.impersonate {
            config.auth_info.impersonate = Some(user.clone());
        }
        Ok(Client::try_from(config)?)
    }

    /// Returns a kubectl command that targets the same Kubernetes cluster as this plugin.
    fn kubectl(&self) -> Command {
        let mut command = Command::new("kubectl");
        command.args(
            self.kubeconfig
                .iter()
                .map(|path| format!("--kubeconfig={}", path.display())),
        );
        command.args(
            self.context
                .iter()
                .map(|context| format!("--context={context}")),
        );
        command.args(self.impersonate.iter().map(|user| format!("--as={user}")));
        command
    }
}

#[derive(Subcommand)]
enum Verb {
    /// Show a cluster's conditions and members, or list all clusters.
    Status {
        /// The cluster.
        cluster: Option<String>,
        /// List clusters in all namespaces.
        #[arg(long, short = 'A', conflicts_with = "cluster")]
        all_namespaces: bool,
        /// Output format, as in `kubectl get`: json, yaml, name, wide, jsonpath=TEMPLATE.
        #[arg(long, short, value_name = "FORMAT")]
        output: Option<String>,
    },
    /// Show what the operator would do next for a cluster, and why. Changes nothing.
    Plan {
        /// The cluster.
        cluster: String,
        /// A spec change to preview, as in kubectl patch --type=merge: `{"replicas": 5}`.
        #[arg(long)]
        spec: Option<String>,
        /// The operator's namespace. Default: search all namespaces.
        #[arg(long)]
        operator_namespace: Option<String>,
        /// Compute the plan locally. Requires access to the Pod IPs and the cluster's Secrets.
        #[arg(long)]
        local: bool,
    },
    /// Back up a cluster now. No retention policy deletes this backup.
    Backup {
        /// The cluster.
        cluster: String,
        /// The MetaStoreBackupStore to keep the backup in.
        #[arg(long)]
        store: String,
        /// Wait until the backup is verified.
        #[arg(long)]
        wait: bool,
    },
    /// List the backups in a bucket, oldest first. Needs no cluster, but this machine must reach
    /// the bucket.
    Backups {
        /// The MetaStoreBackupStore.
        store: String,
        /// List only the backups of this cluster, as NAMESPACE/NAME.
        #[arg(long)]
        cluster: Option<String>,
        /// The URL at which this machine reaches the bucket. Default: the store's endpoint.
        #[arg(long)]
        endpoint: Option<String>,
    },
    /// Restore a backup, either in place or into a new cluster.
    Restore(Restore),
    /// List recent deletions and bulk edits, newest first. Without spec.history, metastore-history
    /// must be in your PATH.
    Incidents {
        /// The cluster.
        cluster: String,
        /// Start time: an age such as 2h, a revision, or an RFC 3339 timestamp.
        #[arg(long)]
        since: Option<String>,
    },
    /// Restore deleted keys to the running cluster after you confirm the plan. Refuses Kubernetes
    /// objects: see `show`. Exits with 3 if the plan omits keys.
    Undo(Undo),
    /// Print past values of keys. Without spec.history, metastore-history must be in your PATH.
    Show {
        #[command(flatten)]
        keys: Keys,
        /// Point in time: a revision, an RFC 3339 timestamp, or an age such as 2h. Default: just
        /// before the last deletion or edit.
        #[arg(long)]
        at: Option<String>,
        /// Do not mask the contents of Secrets.
        #[arg(long)]
        show_secrets: bool,
    },
    /// Show changes to keys, oldest first. Without spec.history, metastore-history must be in your
    /// PATH.
    Log {
        #[command(flatten)]
        keys: Keys,
        /// Start time: an age such as 2h, a revision, or an RFC 3339 timestamp.
        #[arg(long)]
        since: Option<String>,
    },
    /// Open a cluster's web UI in a browser, through a local proxy. Press Ctrl-C to disconnect.
    Ui {
        /// The cluster.
        cluster: String,
        /// Log in as this MetaStoreUser. Default: root.
        #[arg(long)]
        user: Option<String>,
        /// Port of the proxy on 127.0.0.1. 0 picks a free port.
        #[arg(long, default_value_t = 0)]
        port: u16,
        /// Only print the URL.
        #[arg(long)]
        no_browser: bool,
    },
    /// Run a shell or command with etcdctl and metastorectl configured for the cluster.
    Shell {
        /// The cluster.
        cluster: String,
        /// Log in as this MetaStoreUser. Default: root.
        #[arg(long)]
        user: Option<String>,
        /// The command. Default: your shell.
        #[arg(last = true)]
        command: Vec<String>,
    },
    /// Perform a rolling restart of all members, the leader last.
    Restart {
        /// The cluster.
        cluster: String,
        /// Wait until all members are ready again.
        #[arg(long)]
        wait: bool,
    },
    #[command(flatten)]
    Task(TaskVerb),
}

// The verbs that only create a MetaStoreTask. clap would turn a doc comment into help text.
#[derive(Subcommand)]
enum TaskVerb {
    /// Defragment every member, the leader last.
    Defrag(TaskOptions),
    /// Compact the history below a revision.
    Compact {
        #[command(flatten)]
        options: TaskOptions,
        /// The revision. Default: the current one.
        #[arg(default_value_t = 0)]
        revision: i64,
    },
    /// Transfer leadership to another member.
    MoveLeader {
        #[command(flatten)]
        options: TaskOptions,
        /// The member. Default: any follower.
        #[arg(default_value = "")]
        to: String,
    },
    /// Replace a member with a new one.
    Replace {
        #[command(flatten)]
        options: TaskOptions,
        /// The member.
        member: String,
    },
    /// Check that all members have the same data.
    Verify(TaskOptions),
    /// Recover from permanent quorum loss using one surviving member. Writes that it has not
    /// received are lost.
    Recover {
        /// The intact voter with the highest Raft index. If you choose another, the operator names
        /// it.
        #[arg(long)]
        survivor: String,
        /// The cluster ID, as shown by `status`, to confirm that you accept the data loss.
        #[arg(long)]
        accept_data_loss: String,
        #[command(flatten)]
        options: TaskOptions,
    },
}

#[derive(Args)]
struct Restore {
    /// The MetaStoreBackup or, with --store, an artifact as `backups` prints it.
    backup: String,
    /// The MetaStoreBackupStore that has the artifact. Use this if the MetaStoreBackup is lost.
    #[arg(long, conflicts_with = "in_place")]
    store: Option<String>,
    /// With --store: the URL at which this machine reaches the bucket. Default: the store's
    /// endpoint.
    #[arg(long, requires = "store")]
    endpoint: Option<String>,
    /// Name of the new cluster. It gets the settings of the original, or with --store its size,
    /// TLS, authentication and network policy.
    #[arg(
        long,
        required_unless_present = "in_place",
        conflicts_with = "in_place"
    )]
    to: Option<String>,
    /// With --to: changes to the spec, as in kubectl patch --type=merge: `{"replicas": 5}`.
    #[arg(long, requires = "to")]
    spec: Option<String>,
    /// Restore into the original cluster, keeping its name, Service and password. Later writes are
    /// lost.
    #[arg(long)]
    in_place: bool,
    /// With --in-place: the cluster ID, as shown by `status`. Default: prompt for it.
    #[arg(long, requires = "in_place")]
    accept_data_loss: Option<String>,
    /// With --in-place: do not back up the current data first.
    #[arg(long, requires = "in_place")]
    no_safety_backup: bool,
    /// Wait until the cluster is ready.
    #[arg(long)]
    wait: bool,
}

#[derive(Args)]
struct TaskOptions {
    /// The cluster.
    cluster: String,
    /// Wait for completion and print the result.
    #[arg(long)]
    wait: bool,
}

#[derive(Args)]
struct Keys {
    /// The cluster.
    cluster: String,
    /// The keys: incident/ID, key=KEY, prefix=PREFIX, namespace/NAME, crd/NAME, or objects such as
    /// deployment/front.
    target: String,
    /// The namespace of the stored Kubernetes objects, as opposed to --namespace, which is the
    /// MetaStore cluster's namespace.
    #[arg(long)]
    object_namespace: Option<String>,
}

impl Keys {
    fn arguments(&self) -> Vec<String> {
        let namespace = self
            .object_namespace
            .as_ref()
            .map(|name| format!("--namespace={name}"));
        std::iter::once(self.target.clone())
            .chain(namespace)
            .collect()
    }
}

#[derive(Args)]
struct Undo {
    /// The cluster.
    cluster: String,
    /// The keys: incident/ID, key=KEY, prefix=PREFIX, or revert=REVISIONS of an earlier undo.
    #[arg(value_parser = parse_undo_target)]
    target: String,
    /// Point in time to restore: a revision, an RFC 3339 timestamp, or an age such as 2h. Default:
    /// just before the incident.
    #[arg(long)]
    at: Option<String>,
    /// Also revert existing keys to the restore point. Nothing is deleted.
    #[arg(long)]
    overwrite: bool,
    /// First show a diff. Without spec.history, metastore-history must be in your PATH.
    #[arg(long)]
    diff: bool,
    /// Also write and delete keys with leases, such as locks.
    #[arg(long)]
    with_leases: bool,
    /// Also change and delete keys, so that all selected keys match the restore point.
    #[arg(long)]
    exact: bool,
    /// Only show the plan.
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation.
    #[arg(long, short)]
    yes: bool,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let _ = rustls::crypto::ring::default_provider().install_default();
    match run(arguments).await {
        Ok(code) => code,
        Err(error) => {
            eprintln!("error: {}", format_error_chain(&error));
            ExitCode::FAILURE
        }
    }
}

async fn run(arguments: Arguments) -> anyhow::Result<ExitCode> {
    let Arguments { connection, verb } = arguments;
    let client = connection.client().await?;
    let namespace = connection
        .namespace
        .as_deref()
        .unwrap_or(client.default_namespace())
        .to_owned();
    let plugin = Plugin {
        client,
        connection,
        namespace,
    };
    dispatch(&plugin, verb).await
}

async fn dispatch(plugin: &Plugin, verb: Verb) -> anyhow::Result<ExitCode> {
    match verb {
        Verb::Status {
            cluster,
            all_namespaces,
            output: Some(format),
        } => return plugin.kubectl_get(cluster, all_namespaces, &format),
        Verb::Status {
            cluster: Some(cluster),
            ..
        } => plugin.status(&cluster).await?,
        Verb::Status { all_namespaces, .. } => plugin.list(all_namespaces).await?,
        Verb::Plan {
            cluster,
            spec,
            operator_namespace,
            local,
        } => {
            return plugin
                .plan(&cluster, spec.as_deref(), operator_namespace, local)
                .await;
        }
        Verb::Backup {
            cluster,
            store,
            wait,
        } => plugin.backup(&cluster, &store, wait).await?,
        Verb::Backups {
            store,
            cluster,
            endpoint,
        } => {
            return plugin
                .list_backups(&store, cluster, endpoint.as_deref())
                .await;
        }
        Verb::Restore(
            ref options @ Restore {
                to: Some(ref to), ..
            },
        ) => plugin.restore(options, to).await?,
        Verb::Restore(Restore {
            backup,
            accept_data_loss,
            no_safety_backup,
            ..
        }) => {
            plugin
                .restore_in_place(&backup, accept_data_loss, !no_safety_backup)
                .await?;
        }
        Verb::Undo(undo) => return plugin.undo(undo).await,
        Verb::Incidents { cluster, since } => {
            let since = since.map(|since| format!("--since={since}"));
            return plugin.read_history(&cluster, "incidents", since).await;
        }
        Verb::Log { keys, since } => {
            let mut arguments = keys.arguments();
            arguments.extend(since.map(|since| format!("--since={since}")));
            return plugin.read_history(&keys.cluster, "log", arguments).await;
        }
        Verb::Show {
            keys,
            at,
            show_secrets,
        } => {
            let mut arguments = keys.arguments();
            arguments.extend(at.map(|at| format!("--at={at}")));
            arguments.extend(show_secrets.then(|| "--show-secrets".to_owned()));
            return plugin.read_history(&keys.cluster, "show", arguments).await;
        }
        Verb::Ui {
            cluster,
            user,
            port,
            no_browser,
        } => {
            let options = metastore_ui_proxy::Options {
                port,
                opens_browser: !no_browser,
            };
            plugin.ui(&cluster, user.as_deref(), options).await?;
        }
        Verb::Shell {
            cluster,
            user,
            command,
        } => {
            return plugin.shell(&cluster, user.as_deref(), &command).await;
        }
        Verb::Restart { cluster, wait } => plugin.restart(&cluster, wait).await?,
        Verb::Task(verb) => dispatch_task(plugin, verb).await?,
    }
    Ok(ExitCode::SUCCESS)
}

async fn dispatch_task(plugin: &Plugin, verb: TaskVerb) -> anyhow::Result<()> {
    match verb {
        TaskVerb::Defrag(options) => {
            plugin
                .run_task("defrag", options, |spec| spec.defrag = Some(DefragTask {}))
                .await
        }
        TaskVerb::Compact { options, revision } => {
            let task = CompactTask { revision };
            plugin
                .run_task("compact", options, |spec| spec.compact = Some(task))
                .await
        }
        TaskVerb::MoveLeader { options, to } => {
            let task = MoveLeaderTask { to };
            plugin
                .run_task("move-leader", options, |spec| spec.move_leader = Some(task))
                .await
        }
        TaskVerb::Replace { options, member } => {
            let task = ReplaceMemberTask { member };
            plugin
                .run_task("replace", options, |spec| spec.replace_member = Some(task))
                .await
        }
        TaskVerb::Verify(options) => {
            let task = VerifyConsistencyTask {};
            plugin
                .run_task("verify", options, |spec| {
                    spec.verify_consistency = Some(task)
                })
                .await
        }
        TaskVerb::Recover {
            options,
            survivor,
            accept_data_loss,
        } => {
            let task = RecoverQuorumTask {
                accept_data_loss,
                survivor,
            };
            plugin
                .run_task("recover", options, |spec| spec.recover_quorum = Some(task))
                .await
        }
    }
}

fn base_task_spec(cluster: &str) -> TaskSpec {
    TaskSpec {
        cluster_ref: LocalReference {
            name: cluster.to_owned(),
        },
        ttl_seconds_after_finished: 86400,
        ..TaskSpec::default()
    }
}

struct Plugin {
    client: Client,
    connection: Connection,
    namespace: String,
}

impl Plugin {
    fn api<K: Resource<Scope = NamespaceResourceScope, DynamicType = ()>>(&self) -> Api<K> {
        Api::namespaced(self.client.clone(), &self.namespace)
    }

    async fn get<K>(&self, name: &str) -> anyhow::Result<K>
    where
        K: Resource<Scope = NamespaceResourceScope, DynamicType = ()>,
        K: Clone + Debug + DeserializeOwned,
    {
        let object = self.api::<K>().get_opt(name).await?;
        object.ok_or_else(|| anyhow!("there is no {} {}/{name}", K::kind(&()), self.namespace))
    }

    fn clusters(&self) -> Api<MetaStoreCluster> {
        self.api()
    }

    async fn cluster(&self, name: &str) -> anyhow::Result<MetaStoreCluster> {
        self.get(name).await
    }

    /// Prints one cluster or all of them with `kubectl get`, in the given output format.
    fn kubectl_get(
        &self,
        cluster: Option<String>,
        all_namespaces: bool,
        format: &str,
    ) -> anyhow::Result<ExitCode> {
        let mut kubectl = self.connection.kubectl();
        kubectl.args(["get", "metastoreclusters"]);
        kubectl.args(["--namespace", &self.namespace, "--output", format]);
        kubectl
            .args(all_namespaces.then_some("--all-namespaces"))
            .args(cluster);
        Ok(exit_code(
            kubectl.status().context("failed to run kubectl")?,
        ))
    }

    async fn list(&self, all_namespaces: bool) -> anyhow::Result<()> {
        let api: Api<DeserializeGuard<MetaStoreCluster>> = if all_namespaces {
            Api::all(self.client.clone())
        } else {
            self.api()
        };
        let clusters = api.list(&ListParams::default()).await?.items;
        if clusters.is_empty() {
            let scope = if all_namespaces {
                "any namespace"
            } else {
                &self.namespace
            };
            eprintln!("No MetaStoreCluster found in {scope}.");
            return Ok(());
        }

        let rows = clusters.into_iter().map(|cluster| {
            let (namespace, name) = (or_unknown(cluster.namespace()), cluster.name_any());
            let status = match cluster.0 {
                Ok(cluster) => cluster.status.unwrap_or_default(),
                Err(error) => {
                    eprintln!("warning: cannot decode {namespace}/{name}: {error}");
                    ClusterStatus {
                        phase: Phase::Rejected,
                        ..ClusterStatus::default()
                    }
                }
            };
            [
                namespace,
                name,
                format!("{:?}", status.phase),
                status.ready,
                or_unknown(status.leader),
            ]
        });

        print!(
            "{}",
            table::format(["NAMESPACE", "NAME", "PHASE", "READY", "LEADER"], rows)
        );
        Ok(())
    }

    async fn status(&self, name: &str) -> anyhow::Result<()> {
        let status = self.cluster(name).await?.status.unwrap_or_default();
        println!(
            "{name}: {:?}, {} ready, leader {}, id {}\n",
            status.phase,
            status.ready,
            or_unknown(status.leader),
            or_unknown(status.cluster_id),
        );

        let mut rows = Vec::new();
        for member in status.members {
            let zone = self.node_zone(member.node.as_deref()).await;
            rows.push([
                member.name,
                format!("{:?}", member.role),
                format!("{:?}", member.state),
                or_unknown(member.node),
                or_unknown(zone),
                or_unknown(member.revision),
                member.message.unwrap_or_default(),
            ]);
        }

        let header = [
            "MEMBER", "ROLE", "STATE", "NODE", "ZONE", "REVISION", "MESSAGE",
        ];
        print!(
            "{}\n{}",
            table::format(header, rows),
            table::conditions(&status.conditions)
        );
        Ok(())
    }

    /// Returns a node's zone. `None` if it has none or the user lacks permission to read nodes.
    async fn node_zone(&self, node: Option<&str>) -> Option<String> {
        let node = Api::<Node>::all(self.client.clone())
            .get(node?)
            .await
            .ok()?;
        node.metadata.labels?.remove(ZONE_LABEL)
    }

    fn exec_in_container<'a>(
        &self,
        pod: &Pod,
        container: &str,
        command: impl Iterator<Item = &'a str>,
    ) -> anyhow::Result<ExitCode> {
        let mut kubectl = self.connection.kubectl();
        kubectl.args(["exec", "--container", container, "--namespace"]);
        kubectl
            .args([pod.namespace().unwrap_or_default(), pod.name_any()])
            .arg("--")
            .args(command);
        Ok(exit_code(
            kubectl.status().context("failed to run kubectl")?,
        ))
    }

    /// Runs `plan` in the operator's Pod, which can reach the members and read their Secrets.
    async fn plan(
        &self,
        cluster: &str,
        spec: Option<&str>,
        operator_namespace: Option<String>,
        local: bool,
    ) -> anyhow::Result<ExitCode> {
        let mut args = vec!["plan", "--namespace", &self.namespace, cluster];
        if let Some(spec) = spec {
            args.extend(["--spec", spec]);
        }

        if local {
            let args = ["metastore-operator"].into_iter().chain(args);
            let settings = metastore_operator::settings::Settings::try_parse_from(args)?;
            manager::plan(
                self.client.clone(),
                &settings,
                &self.namespace,
                cluster,
                spec,
            )
            .await?;
            return Ok(ExitCode::SUCCESS);
        }

        let pods: Api<Pod> = match &operator_namespace {
            Some(namespace) => Api::namespaced(self.client.clone(), namespace),
            None => Api::all(self.client.clone()),
        };
        let pods = pods
            .list(&ListParams::default().labels(OPERATOR_LABEL))
            .await
            .context("cannot find the operator; set --operator-namespace")?;
        let pod = pods.iter().find(|pod| is_running(pod)).ok_or_else(|| {
            anyhow!("no operator Pod is running; use --local to plan on this machine")
        })?;

        self.exec_in_container(
            pod,
            "operator",
            ["metastore-operator"].into_iter().chain(args),
        )
    }

    /// Does a dry run, asks for confirmation, and then executes that plan.
    async fn undo(&self, options: Undo) -> anyhow::Result<ExitCode> {
        let cluster = &options.cluster;
        self.cluster(cluster).await?;
        let mut undo = UndoTask {
            target: options.target,
            at: options.at.map(resolve_age),
            overwrite: options.overwrite,
            with_leases: options.with_leases,
            exact: options.exact,
            // Even with --yes, show the plan before writing anything.
            dry_run: true,
            planned_at: None,
            expires_at: None,
        };

        // Don't compute the diff in a task: a task's status is size-limited and must not contain
        // values.
        if options.diff {
            let arguments = undo.arguments().into_iter().chain(["--diff".to_owned()]);
            let code = self.read_history(cluster, "undo", arguments).await?;
            if options.dry_run
                || ![ExitCode::SUCCESS, ExitCode::from(EXIT_INCOMPLETE)].contains(&code)
            {
                return Ok(code);
            }
        }

        let code = |report: &UndoStatus| {
            ExitCode::from(if report.not_written > 0 {
                EXIT_INCOMPLETE
            } else {
                0
            })
        };
        let plan = self.run_undo(cluster, &undo).await?;
        if options.dry_run || plan.create + plan.change + plan.delete == 0 {
            return Ok(code(&plan));
        }

        if !options.yes {
            eprint!("Continue? [y/N] ");
            let mut line = String::new();
            std::io::stdin().read_line(&mut line)?;
            if !matches!(line.trim(), "y" | "yes") {
                bail!("aborted; nothing was written");
            }
        }

        undo.planned_at = Some(plan.planned_at);
        undo.dry_run = false;
        let expiry = jiff::Timestamp::now() + Duration::from_secs(3600);
        undo.expires_at = Some(k8s_openapi::apimachinery::pkg::apis::meta::v1::Time(expiry));
        Ok(code(&self.run_undo(cluster, &undo).await?))
    }

    /// Runs an undo task and prints its report.
    async fn run_undo(&self, cluster: &str, undo: &UndoTask) -> anyhow::Result<UndoStatus> {
        let verb = if undo.dry_run { "plan" } else { "undo" };
        let spec = TaskSpec {
            undo: Some(undo.clone()),
            ..base_task_spec(cluster)
        };
        let status = self
            .wait_for_task(&self.create_task(verb, spec).await?)
            .await?;
        if let Some(report) = &status.undo {
            println!("{}", report.text.trim_end());
        }
        match status.undo {
            Some(report) if status.phase == JobPhase::Succeeded || report.not_written > 0 => {
                Ok(report)
            }
            _ => bail!("{}", status.result.unwrap_or_default()),
        }
    }

    /// Runs a read-only `metastore-history` command in an archiver Pod, which has the archive
    /// credentials, or locally if the cluster has no archive.
    async fn read_history(
        &self,
        name: &str,
        command: &str,
        arguments: impl IntoIterator<Item = String>,
    ) -> anyhow::Result<ExitCode> {
        let mut args = vec!["metastore-history".to_owned(), command.to_owned()];
        args.extend(arguments);
        if self.cluster(name).await?.spec.history.is_none() {
            return self.shell(name, None, &args).await;
        }

        let labels = format!(
            "{}={name},app.kubernetes.io/component={}",
            names::CLUSTER_LABEL,
            names::HISTORY
        );
        let pods = self
            .api::<Pod>()
            .list(&ListParams::default().labels(&labels))
            .await?;
        let pod = pods.iter().find(|pod| is_running(pod)).ok_or_else(|| {
            anyhow!(
                "the Deployment {} has no running Pod; see `kubectl metastore status {name}`",
                names::history(name)
            )
        })?;

        let containers = pod.spec.iter().flat_map(|spec| &spec.containers);
        let archivers = containers.filter(|container| container.name == names::HISTORY);
        for flag in archivers.flat_map(|container| container.args.iter().flatten()) {
            match flag.split_once('=') {
                Some(("--to", location)) => args.push(format!("--from={location}")),
                Some(("--age-key-file" | "--scratch-dir", _)) => args.push(flag.clone()),
                _ => {}
            }
        }
        self.exec_in_container(pod, names::HISTORY, args.iter().map(String::as_str))
    }

    async fn backup(&self, cluster: &str, store: &str, wait: bool) -> anyhow::Result<()> {
        self.cluster(cluster).await?;
        self.get::<MetaStoreBackupStore>(store).await?;

        let spec = BackupSpec {
            cluster_ref: LocalReference {
                name: cluster.to_owned(),
            },
            store_ref: LocalReference {
                name: store.to_owned(),
            },
            verify: true,
        };
        let mut object = MetaStoreBackup::new("", spec);
        object.metadata.name = None;
        object.metadata.generate_name = Some(format!("{cluster}-"));
        let api = self.api::<MetaStoreBackup>();
        let name = api
            .create(&PostParams::default(), &object)
            .await?
            .name_any();
        println!("metastorebackup/{name} created");
        if !wait {
            return Ok(());
        }
        loop {
            let status = api.get(&name).await?.status.unwrap_or_default();
            let message = |kind: &str| {
                let condition = status
                    .conditions
                    .iter()
                    .find(|condition| condition.type_ == kind);
                condition.map_or("", |condition| &condition.message)
            };
            match status.phase {
                JobPhase::Pending | JobPhase::Running | JobPhase::Verifying => {}
                JobPhase::Succeeded if status.has_condition(conditions::VERIFIED, "True") => {
                    println!(
                        "Succeeded: {}, and {}",
                        message(conditions::COMPLETE),
                        message(conditions::VERIFIED)
                    );
                    return Ok(());
                }
                JobPhase::Succeeded => bail!(
                    "the backup is stored, but not verified: {}",
                    message(conditions::VERIFIED)
                ),
                JobPhase::Failed | JobPhase::Rejected => {
                    bail!("{:?}: {}", status.phase, message(conditions::READY))
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Connects to the bucket of a MetaStoreBackupStore from this machine.
    async fn open_store(
        &self,
        name: &str,
        endpoint: Option<&str>,
    ) -> anyhow::Result<Arc<dyn ObjectStore>> {
        let store = self.get::<MetaStoreBackupStore>(name).await?.spec;
        if store.pvc.is_some() {
            bail!(
                "{name} is a volume, which only Pods can read: see `kubectl get metastorebackups`, \
                   or restore its newest backup with bootstrap.restore.latestOrEmpty"
            );
        }

        let secret: Secret = match store.credentials_secret() {
            Some(name) => self.get(name).await?,
            None => Secret::default(),
        };
        let credential = |key| {
            Some((
                key,
                std::str::from_utf8(&secret.data.as_ref()?.get(key)?.0).ok()?,
            ))
        };
        let credentials: Vec<_> = CREDENTIAL_KEYS.into_iter().filter_map(credential).collect();
        let ca_bundle = match store.ca_secret() {
            Some(name) => secret_value(&self.get(name).await?, "ca.crt")?,
            None => Vec::new(),
        };

        let location = backup_store::location(&store, "")?;
        let endpoint = endpoint.unwrap_or(location.endpoint);
        Location {
            endpoint,
            ca_bundle: &ca_bundle,
            credentials: &credentials,
            ..location
        }
        .open()
    }

    /// Prints the backups in a bucket. Exits with 1 if some manifests are unreadable.
    async fn list_backups(
        &self,
        name: &str,
        cluster: Option<String>,
        endpoint: Option<&str>,
    ) -> anyhow::Result<ExitCode> {
        let store = self.open_store(name, endpoint).await?;
        let clusters = match cluster {
            Some(cluster) => vec![cluster],
            None => backup_store::list_clusters(&*store).await?,
        };

        let (mut backups, mut code) = (Vec::new(), ExitCode::SUCCESS);
        let mut has_archive = false;
        for cluster in clusters {
            if backup_store::has_archive(&*store, &cluster).await? {
                has_archive = true;
                eprintln!(
                    "Note: {cluster} has a history archive, which is probably newer than any backup. \
                     Restore it with bootstrap.restore.source.history."
                );
            }
            for backup in backup_store::list_backups(&*store, &cluster).await? {
                match backup {
                    Ok(backup) => backups.push(backup),
                    Err(error) => {
                        eprintln!("error: {}", format_error_chain(&error));
                        code = ExitCode::FAILURE;
                    }
                }
            }
        }
        if backups.is_empty() {
            let advice = if has_archive {
                ""
            } else {
                " Check its bucket and prefix."
            };
            eprintln!("No backup found in {name}.{advice}");
            return Ok(code);
        }

        backups.sort_by_key(|backup| backup.taken_at);
        let rows = backups.into_iter().map(|backup| {
            let manifest = backup.manifest;
            [
                backup.artifact,
                format!("{:.0}", backup.taken_at),
                manifest.report.revision.to_string(),
                manifest.report.size_bytes.to_string(),
                manifest.is_verified.to_string(),
                manifest
                    .origin
                    .schedule
                    .unwrap_or_else(|| "<none>".to_owned()),
            ]
        });
        print!(
            "{}",
            table::format(
                [
                    "ARTIFACT", "TAKEN", "REVISION", "BYTES", "VERIFIED", "SCHEDULE"
                ],
                rows
            )
        );
        Ok(code)
    }

    /// Returns the spec of the cluster that a MetaStoreBackup is from, if that still exists.
    async fn original_spec(&self, backup: &MetaStoreBackup) -> anyhow::Result<Option<ClusterSpec>> {
        let original = &backup.spec.cluster_ref.name;
        let source = self.clusters().get_opt(original).await?;

        // Prefer the last good spec, since members may be unable to start with the latest one.
        let identity = self
            .api::<ConfigMap>()
            .get_opt(&names::identity(original))
            .await?;
        let good_spec = identity.and_then(|identity| identity.data?.remove("goodSpec"));
        let good_spec = good_spec.and_then(|text| serde_json::from_str(&text).ok());
        Ok(good_spec.or(source.map(|source| source.spec)))
    }

    /// Returns the name of the cluster that a backup is from, and the settings in its manifest.
    async fn recorded_spec(
        &self,
        store: &str,
        artifact: &str,
        endpoint: Option<&str>,
    ) -> anyhow::Result<(String, ClusterSpec)> {
        let bucket = self.open_store(store, endpoint).await?;
        let manifest = backup_store::read_manifest(&*bucket, artifact).await?;
        let manifest = manifest.with_context(|| {
            format!("there is no backup {artifact}: see `kubectl metastore backups {store}`")
        })?;
        let spec: ClusterSpec = serde_json::from_value(manifest.origin.settings).context(
            "the manifest has no usable settings: create the cluster with bootstrap.restore.source",
        )?;

        // Whoever can write to the bucket must not get to choose the image or the Pod's Secrets.
        Ok((
            manifest.report.cluster,
            serde_json::from_value(restore_settings(&spec))?,
        ))
    }

    /// Returns the name of the cluster that a backup is from, and the spec of its copy.
    async fn restored_spec(&self, options: &Restore) -> anyhow::Result<(String, ClusterSpec)> {
        if let Some(store) = &options.store {
            let (original, spec) = self
                .recorded_spec(store, &options.backup, options.endpoint.as_deref())
                .await?;
            let store_ref = LocalReference {
                name: store.clone(),
            };
            let source = RestoreSourceSpec {
                store_ref,
                artifact: Some(options.backup.clone()),
                history: None,
                at: None,
            };
            return Ok((original, spec.restored_from(None, Some(source))));
        }

        let backup: MetaStoreBackup = self.get(&options.backup).await?;
        let spec = match self.original_spec(&backup).await? {
            Some(spec) => spec,
            None => {
                let artifact = backup
                    .status
                    .and_then(|status| status.artifact)
                    .unwrap_or_default();
                match self
                    .recorded_spec(&backup.spec.store_ref.name, &artifact, None)
                    .await
                {
                    Ok((_, spec)) => spec,
                    // Deserializing applies the CRD's defaults, unlike `Default`.
                    Err(_) if options.spec.is_some() => serde_json::from_str("{}")?,
                    Err(error) => {
                        return Err(error.context(
"the original cluster is gone, and its settings cannot be read. Pass \
                             them with --spec: the defaults have no client TLS and no authentication",
));
                    }
                }
            }
        };
        let backup_ref = Some(LocalReference {
            name: options.backup.clone(),
        });
        Ok((
            backup.spec.cluster_ref.name,
            spec.restored_from(backup_ref, None),
        ))
    }

    /// Fails unless a cluster with this name would start from the backup. It would prefer any
    /// volumes that it finds.
    async fn check_name_is_unused(&self, name: &str) -> anyhow::Result<()> {
        if self.clusters().get_opt(name).await?.is_some() {
            bail!(
                "metastorecluster/{name} exists: choose another name, or restore with --in-place"
            );
        }

        let selector = format!("{}={name}", names::CLUSTER_LABEL);
        let parameters = ListParams::default().labels(&selector);
        if !self
            .api::<PersistentVolumeClaim>()
            .list(&parameters)
            .await?
            .items
            .is_empty()
        {
            bail!(
                "data from an earlier cluster with this name still exists. Choose another name, or \
                 delete that data with `kubectl delete pvc,configmap -n {} -l {selector}`",
                self.namespace
            );
        }
        Ok(())
    }

    async fn restore(&self, options: &Restore, to: &str) -> anyhow::Result<()> {
        self.check_name_is_unused(to).await?;
        let (original, spec) = self.restored_spec(options).await?;

        // Only warn, because the user may have issued the certificates for both clusters.
        if to != original.as_str()
            && spec
                .tls
                .issuer
                .as_ref()
                .is_some_and(|issuer| issuer.secrets.is_some())
        {
            eprintln!(
                "Warning: {to} inherits spec.tls.issuer.secrets from {original}. TLS connections will fail unless \
                 those certificates also cover the Service {to} and *.{to}-peer.{}.svc. If they do not, \
                 point spec.tls.issuer.secrets of {to} at certificates for these names.",
                self.namespace
            );
        }
        let mut object = serde_json::to_value(MetaStoreCluster::new(to, spec))?;
        if let Some(change) = &options.spec {
            let change = serde_json::from_str(change).context("--spec is not valid JSON")?;
            json_patch::merge(&mut object["spec"], &change);
        }

        // Decoding would drop a misspelt field of the change, so let the API server check it first.
        let check = PatchParams::apply(FIELD_MANAGER).force().dry_run();
        self.clusters()
            .patch(to, &check, &Patch::Apply(&object))
            .await?;
        let object = serde_json::from_value(object)?;
        let cluster = self
            .clusters()
            .create(&PostParams::default(), &object)
            .await?;
        println!("metastorecluster/{to} created");
        eprintln!("Note: {to} is backed up only if a MetaStoreBackupSchedule names it.");
        if options.wait {
            self.wait_for_rollout(&cluster).await
        } else {
            Ok(())
        }
    }

    /// Annotates the Pod template, like `kubectl rollout restart`, so that all the usual rollout
    /// rules apply.
    async fn restart(&self, name: &str, wait: bool) -> anyhow::Result<()> {
        let now = Timestamp::now().to_string();
        // Use raw JSON, since a typed object's defaults would overwrite the rest of the spec.
        let mut change = serde_json::Value::Null;
        change["spec"]["pods"]["annotations"][names::RESTARTED_ANNOTATION] = now.into();
        // Use our own field manager, so that GitOps tools do not remove the annotation.
        let parameters = PatchParams {
            field_manager: Some(FIELD_MANAGER.to_owned()),
            ..PatchParams::default()
        };
        let cluster = self
            .clusters()
            .patch(name, &parameters, &Patch::Merge(&change))
            .await?;
        println!("metastorecluster/{name} restarted");
        if wait {
            self.wait_for_rollout(&cluster).await
        } else {
            Ok(())
        }
    }

    /// Waits until all members are ready with this generation of the spec, printing each step.
    async fn wait_for_rollout(&self, desired: &MetaStoreCluster) -> anyhow::Result<()> {
        let name = desired.name_any();
        let mut last_step = String::new();
        loop {
            let status = self.cluster(&name).await?.status.unwrap_or_default();
            let is_observed = status.observed_generation >= desired.metadata.generation;
            let find = |kind: &str, desired: &str| {
                let mut conditions = status.conditions.iter().filter(|_| is_observed);
                conditions.find(|condition| condition.type_ == kind && condition.status == desired)
            };
            let blocker = find("Accepted", "False").or_else(|| find("Paused", "True"));
            if let Some(blocker) = blocker {
                bail!("metastorecluster/{name}: {}", blocker.message);
            }
            let kinds = ["Available", "AllMembersReady", "AllMembersUpdated"];
            if kinds.iter().all(|kind| find(kind, "True").is_some()) {
                println!(
                    "metastorecluster/{name} is available: {} ready",
                    status.ready
                );
                return Ok(());
            }
            let step = status.operation.map(|operation| operation.step);
            if let Some(step) = step.filter(|step| *step != last_step) {
                println!("{step}");
                last_step = step;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Replaces a cluster's data with a backup, printing each step.
    async fn restore_in_place(
        &self,
        backup: &str,
        accept_data_loss: Option<String>,
        safety_backup: bool,
    ) -> anyhow::Result<()> {
        let backup_object: MetaStoreBackup = self.get(backup).await?;
        let name = backup_object.spec.cluster_ref.name;
        let cluster = self.cluster(&name).await?;
        let status = cluster.status.unwrap_or_default();
        let id = status.cluster_id.unwrap_or_default();

        let accept_data_loss = match accept_data_loss {
            Some(confirmed_id) => confirmed_id,
            None => {
                let backup_status = backup_object.status.unwrap_or_default();
                eprintln!(
                    "{name} will be restored to revision {}, from a backup that finished at {}. All writes after that \
                     revision will be lost.\nType the cluster ID, {id}, to continue:",
                    backup_status.revision.unwrap_or(0),
                    backup_status
                        .finished_at
                        .map_or_else(String::new, |time| time.0.to_string()),
                );
                let mut line = String::new();
                std::io::stdin().read_line(&mut line)?;
                line.trim().to_owned()
            }
        };
        if accept_data_loss != id {
            bail!(
                "{accept_data_loss:?} does not match the ID of {name} ({id}); nothing was changed"
            );
        }

        let spec = TaskSpec {
            restore_in_place: Some(RestoreInPlaceTask {
                accept_data_loss,
                backup_ref: Some(LocalReference {
                    name: backup.to_owned(),
                }),
                source: None,
                safety_backup,
            }),
            ..base_task_spec(&name)
        };
        let task = self.create_task("restore", spec).await?;

        let mut last_step = String::new();
        loop {
            let status = self
                .api::<MetaStoreTask>()
                .get(&task)
                .await?
                .status
                .unwrap_or_default();
            if status.finished_at.is_some() {
                print_result(&status)?;
                // The first member restarts once more to unmount the backup.
                if let Err(error) = self.wait_for_rollout(&self.cluster(&name).await?).await {
                    eprintln!("warning: {error:#}");
                }
                return Ok(());
            }

            let cluster = self.cluster(&name).await?.status.unwrap_or_default();
            let step = cluster.operation.map(|operation| operation.step);
            if let Some(step) = step.filter(|step| *step != last_step) {
                println!("{step}");
                last_step = step;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Creates a task and, with `wait`, prints its result.
    async fn run_task(
        &self,
        verb: &str,
        options: TaskOptions,
        set_operation: impl FnOnce(&mut TaskSpec),
    ) -> anyhow::Result<()> {
        let mut spec = base_task_spec(&options.cluster);
        set_operation(&mut spec);
        let name = self.create_task(verb, spec).await?;
        if !options.wait {
            return Ok(());
        }
        print_result(&self.wait_for_task(&name).await?)
    }

    /// Waits for a task to finish, printing its progress.
    async fn wait_for_task(&self, name: &str) -> anyhow::Result<TaskStatus> {
        let mut last_result = None;
        loop {
            let status = self
                .api::<MetaStoreTask>()
                .get(name)
                .await?
                .status
                .unwrap_or_default();
            if status.finished_at.is_some() {
                return Ok(status);
            }
            if status.result != last_result {
                last_result = status.result;
                println!("{}", last_result.as_deref().unwrap_or("started"));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn create_task(&self, verb: &str, spec: TaskSpec) -> anyhow::Result<String> {
        let mut object = MetaStoreTask::new("", spec);
        object.metadata.name = None;
        object.metadata.generate_name = Some(format!("{}-{verb}-", object.spec.cluster_ref.name));
        let parameters = PostParams::default();
        let name = self
            .api::<MetaStoreTask>()
            .create(&parameters, &object)
            .await?
            .name_any();
        println!("metastoretask/{name} created");
        Ok(name)
    }

    /// Reads the cluster's client certificate, and the password of `user` or root.
    async fn client_secrets(
        &self,
        name: &str,
        user: Option<&str>,
    ) -> anyhow::Result<ClientSecrets> {
        let cluster = self.cluster(name).await?;
        let mut secrets = ClientSecrets {
            tls_dir: None,
            login: None,
        };

        if cluster.spec.tls.client.mode.is_encrypted() {
            let secret: Secret = self.get(&cluster.spec.tls_secrets(name).client).await?;
            let dir = tempfile::Builder::new()
                .permissions(Permissions::from_mode(0o700))
                .tempdir()?;
            for key in TLS_FILES {
                std::fs::write(dir.path().join(key), secret_value(&secret, key)?)?;
            }
            secrets.tls_dir = Some(dir);
        }

        if cluster.spec.auth.enabled {
            let reference = cluster.spec.auth.root_secret_ref.as_ref();
            let secret = match (user, reference) {
                (Some(user), _) => names::user_secret(user),
                (None, Some(reference)) => reference.name.clone(),
                (None, None) => names::root_secret(name),
            };
            let secret: Secret = self.get(&secret).await?;
            let name = match user {
                Some(user) => self.get::<MetaStoreUser>(user).await?.login_name(),
                None => "root".to_owned(),
            };
            secrets.login = Some((name, String::from_utf8(secret_value(&secret, "password")?)?));
        }
        Ok(secrets)
    }

    /// Forwards a local port to the cluster's Service, and runs a command that uses it.
    async fn shell(
        &self,
        name: &str,
        user: Option<&str>,
        command: &[String],
    ) -> anyhow::Result<ExitCode> {
        let secrets = self.client_secrets(name, user).await?;

        let mut options: Vec<(&str, String)> = Vec::new();
        if let Some(files) = secrets.tls_files() {
            let files = files.map(|file| file.display().to_string());
            options.extend(["CACERT", "CERT", "KEY"].into_iter().zip(files));
        }
        if let Some((user, password)) = secrets.login.clone() {
            options.extend([("USER", user), ("PASSWORD", password)]);
        }

        let forward = PortForward::start(self.connection.kubectl(), &self.namespace, name)?;
        options.push((
            "ENDPOINTS",
            format!("{}://localhost:{}", secrets.scheme(), forward.port),
        ));

        let shell = std::env::var("SHELL").unwrap_or_else(|_| "/bin/sh".into());
        let (binary, arguments) = match command.split_first() {
            Some((binary, arguments)) => (binary.as_str(), arguments),
            None => {
                let endpoint = &options[options.len() - 1].1;
                eprintln!(
                    "{name} is at {endpoint}. This shell's etcdctl and metastorectl connect to it. Type exit to leave."
                );
                (shell.as_str(), &[][..])
            }
        };

        let mut child = Command::new(binary);
        child.args(arguments);
        for (option, value) in &options {
            child.env(format!("ETCDCTL_{option}"), value);
        }
        let status = child
            .status()
            .with_context(|| format!("failed to run {binary}"))?;
        Ok(exit_code(status))
    }

    /// Serves the web UI through the proxy of `metastorectl ui`.
    async fn ui(
        &self,
        name: &str,
        user: Option<&str>,
        options: metastore_ui_proxy::Options,
    ) -> anyhow::Result<()> {
        let secrets = self.client_secrets(name, user).await?;
        let dial = secrets.dial_options()?;
        let pod = self.pod_of_service(name).await?;

        // Other users could connect to the TCP port of `kubectl port-forward`.
        let directory = tempfile::Builder::new()
            .permissions(Permissions::from_mode(0o700))
            .tempdir()?;
        let socket = directory.path().join("member");
        let listener = UnixListener::bind(&socket)?;
        let scheme = if dial.tls.is_some() { "unixs" } else { "unix" };
        let endpoints = [format!("{scheme}://{}", socket.display())];

        tokio::select! {
            result = metastore_ui_proxy::run(&endpoints, dial, options) => Ok(result?),
            result = forward_to_pod(listener, self.api(), pod) => result,
        }
    }

    /// A running Pod of a Service, preferably a ready one. None is ready without a quorum.
    async fn pod_of_service(&self, name: &str) -> anyhow::Result<String> {
        let service: Service = self.get(name).await?;
        let labels = service
            .spec
            .and_then(|spec| spec.selector)
            .into_iter()
            .flatten();
        let labels: Vec<_> = labels
            .map(|(key, value)| format!("{key}={value}"))
            .collect();
        let pods = self
            .api::<Pod>()
            .list(&ListParams::default().labels(&labels.join(",")))
            .await?;

        let running = pods.iter().filter_map(|pod| {
            let status = pod
                .status
                .as_ref()
                .filter(|it| it.phase.as_deref() == Some("Running"))?;
            let mut conditions = status.conditions.iter().flatten();
            Some((
                conditions.any(|it| it.type_ == "Ready" && it.status == "True"),
                pod.name_any(),
            ))
        });
        running
            .max()
            .map(|(_, pod)| pod)
            .with_context(|| format!("no Pod of {name} is running"))
    }
}

/// Forwards each connection to the client port of a Pod, through the API server.
async fn forward_to_pod(listener: UnixListener, pods: Api<Pod>, pod: String) -> anyhow::Result<()> {
    let port = names::CLIENT_PORT;
    loop {
        let (mut client, _) = listener.accept().await?;
        let (pods, pod) = (pods.clone(), pod.clone());
        tokio::spawn(async move {
            let mut forwarder = match pods.portforward(&pod, &[port]).await {
                Ok(forwarder) => forwarder,
                Err(error) => return eprintln!("Cannot connect to the Pod {pod}: {error}"),
            };
            if let Some(mut member) = forwarder.take_stream(port) {
                // The proxy reports a broken connection.
                let _ = tokio::io::copy_bidirectional(&mut client, &mut member).await;
            }
            forwarder.abort();
        });
    }
}

/// The keys of a TLS Secret: the CA, the certificate and its private key.
const TLS_FILES: [&str; 3] = ["ca.crt", "tls.crt", "tls.key"];

/// What a client needs to connect to a cluster.
struct ClientSecrets {
    /// A private directory with the [`TLS_FILES`]. `None` without TLS.
    tls_dir: Option<TempDir>,
    /// The user's name and password. `None` without authentication.
    login: Option<(String, String)>,
}

impl ClientSecrets {
    fn scheme(&self) -> &'static str {
        if self.tls_dir.is_some() {
            "https"
        } else {
            "http"
        }
    }

    fn tls_files(&self) -> Option<[PathBuf; 3]> {
        self.tls_dir
            .as_ref()
            .map(|dir| TLS_FILES.map(|name| dir.path().join(name)))
    }

    fn dial_options(&self) -> anyhow::Result<DialOptions> {
        let mut dial = DialOptions {
            dial_timeout: DIAL_TIMEOUT,
            ..DialOptions::default()
        };
        if let Some([ca, cert, key]) = self.tls_files() {
            let tls = ClientTls::open(&TlsSettings {
                trusted_ca_file: Some(ca),
                cert_file: Some(cert),
                key_file: Some(key),
                ..TlsSettings::default()
            })?;
            dial.tls = Some(tls.with_server_name(Some("localhost".to_owned())));
        }
        if let Some((user, password)) = self.login.clone() {
            dial.credentials = Some(Credentials::Password { user, password });
        }
        Ok(dial)
    }
}

/// The API server would reject other targets too, but would only print the CRD's pattern.
fn parse_undo_target(target: &str) -> Result<String, &'static str> {
    let kinds = ["incident/", "key=", "prefix=", "revert="];
    if kinds.iter().any(|kind| target.starts_with(kind)) {
        return Ok(target.to_owned());
    }
    Err(
        "expected incident/ID, key=KEY, prefix=PREFIX or revert=REVISIONS. To restore Kubernetes \
         objects, pass the output of `kubectl metastore show` to `kubectl apply`, or use \
         point-in-time recovery",
    )
}

/// Converts a relative age to a timestamp, so that the plan and the undo use the same point in
/// time.
fn resolve_age(point_in_time: String) -> String {
    // A number is a revision, although 0 is also a duration.
    if point_in_time.parse::<i64>().is_ok() {
        return point_in_time;
    }

    let age = DurationText(point_in_time.clone()).parse();
    let time = age.and_then(|age| Timestamp::now().checked_sub(age).ok());
    time.map_or(point_in_time, |time| time.to_string())
}

fn is_running(pod: &Pod) -> bool {
    let phase = pod
        .status
        .as_ref()
        .and_then(|status| status.phase.as_deref());
    phase == Some("Running") && pod.metadata.deletion_timestamp.is_none()
}

fn print_result(status: &TaskStatus) -> anyhow::Result<()> {
    let result = status.result.as_deref().unwrap_or_default();
    if status.phase != JobPhase::Succeeded {
        bail!("{:?}: {result}", status.phase);
    }
    println!("Succeeded: {result}");
    Ok(())
}

fn secret_value(secret: &Secret, key: &str) -> anyhow::Result<Vec<u8>> {
    let data = secret.data.as_ref().and_then(|data| data.get(key));
    let data = data.ok_or_else(|| anyhow!("the Secret {} has no {key}", secret.name_any()))?;
    Ok(data.0.clone())
}

fn exit_code(status: std::process::ExitStatus) -> ExitCode {
    let code = status.code().and_then(|code| u8::try_from(code).ok());
    code.map_or(ExitCode::FAILURE, ExitCode::from)
}

/// A `kubectl port-forward` process, which is killed on drop.
struct PortForward {
    child: std::process::Child,
    port: u16,
}

impl PortForward {
    fn start(mut kubectl: Command, namespace: &str, cluster: &str) -> anyhow::Result<Self> {
        use std::io::{BufRead, BufReader};
        let mut child = kubectl
            .args(["port-forward", "--namespace", namespace])
            .arg(format!("service/{cluster}"))
            .arg(format!(":{}", names::CLIENT_PORT))
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .spawn()
            .context("failed to run kubectl")?;
        let output = child
            .stdout
            .take()
            .context("kubectl's stdout was not captured")?;
        let mut lines = BufReader::new(output).lines();
        // kubectl prints a line such as "Forwarding from 127.0.0.1:41231 -> 2379".
        let port = lines.find_map(|line| {
            let line = line.ok()?;
            let (_, rest) = line.split_once("127.0.0.1:")?;
            rest.split_whitespace().next()?.parse().ok()
        });
        // Keep draining stdout, or kubectl will block on a full pipe.
        std::thread::spawn(move || lines.for_each(drop));
        let Some(port) = port else {
            let _ = child.kill();
            let _ = child.wait();
            bail!("kubectl port-forward did not report a port");
        };
        Ok(Self { child, port })
    }
}

impl Drop for PortForward {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn or_unknown(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "<unknown>".to_owned(), |value| value.to_string())
}
