//! `shell`: runs a shell or a command whose clients connect to the cluster.

use std::io::{BufRead as _, BufReader};
use std::process::{Command, ExitCode, Stdio};

use anyhow::{Context as _, bail};
use clap::Args;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use metastore_operator_api::names;

use crate::credentials::client_secrets;
use crate::plugin::{Plugin, exit_code, is_ready, is_running};

#[derive(Args)]
pub(crate) struct Options {
    /// The cluster.
    cluster: String,
    /// Log in as this MetaStoreUser. Default: root.
    #[arg(long)]
    user: Option<String>,
    /// The command. Default: your shell.
    #[arg(last = true)]
    command: Vec<String>,
}

pub(crate) async fn run(plugin: &Plugin, options: Options) -> anyhow::Result<ExitCode> {
    let name = &options.cluster;

    // Only one port is forwarded, and commands such as `cutover` must reach the leader.
    let target = match serving_leader_pod(plugin, name).await {
        Some(pod) => format!("pod/{pod}"),
        None => format!("service/{name}"),
    };

    let user = options.user.as_deref();
    run_connected(plugin, name, &target, user, &options.command).await
}

/// Returns the Pod of the leader in the cluster's status, if the Service routes clients to it. The
/// status may be stale. An error counts as no leader, because the Service may still work.
async fn serving_leader_pod(plugin: &Plugin, name: &str) -> Option<String> {
    let leader = plugin.cluster(name).await.ok()?.status?.leader?;
    let pod: Pod = plugin.get(&names::pod(&leader)).await.ok()?;

    let is_in_service = pod.labels().contains_key(names::SERVING_LABEL);
    (is_in_service && is_running(&pod) && is_ready(&pod)).then(|| pod.name_any())
}

/// Forwards a local port to `target`, which is `service/NAME` or `pod/NAME`, and runs a command
/// that uses it.
pub(crate) async fn run_connected(
    plugin: &Plugin,
    name: &str,
    target: &str,
    user: Option<&str>,
    command: &[String],
) -> anyhow::Result<ExitCode> {
    let secrets = client_secrets(plugin, name, user).await?;

    let mut options: Vec<(&str, String)> = Vec::new();
    if let Some(files) = secrets.tls_files() {
        let files = files.map(|file| file.display().to_string());
        options.extend(["CACERT", "CERT", "KEY"].into_iter().zip(files));
    }
    if let Some((user, password)) = secrets.login.clone() {
        options.extend([("USER", user), ("PASSWORD", password)]);
    }

    let forward = PortForward::start(plugin.connection.kubectl(), &plugin.namespace, target)?;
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
                "{name} is at {endpoint}. This shell's etcdctl and metastorectl connect to it. \
                 Type exit to leave."
            );
            (shell.as_str(), &[][..])
        }
    };

    let mut child = Command::new(binary);
    child.args(arguments);
    // Credentials in the user's environment are meant for another cluster. Do not send them to this
    // cluster, which may belong to an untrusted tenant.
    for option in ["USER", "PASSWORD", "AUTH_JWT_TOKEN", "CERT", "KEY"] {
        child.env_remove(format!("ETCDCTL_{option}"));
    }
    for (option, value) in &options {
        child.env(format!("ETCDCTL_{option}"), value);
    }
    let status = child
        .status()
        .with_context(|| format!("failed to run {binary}"))?;
    Ok(exit_code(status))
}

/// A `kubectl port-forward` process, which is killed on drop.
struct PortForward {
    child: std::process::Child,
    port: u16,
}

impl PortForward {
    fn start(mut kubectl: Command, namespace: &str, target: &str) -> anyhow::Result<Self> {
        let mut child = kubectl
            .args(["port-forward", "--namespace", namespace, target])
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
