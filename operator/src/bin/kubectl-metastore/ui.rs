//! `ui`: opens a cluster's web UI.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;

use anyhow::Context as _;
use clap::Args;
use k8s_openapi::api::core::v1::{Pod, Service};
use kube::ResourceExt;
use kube::api::{Api, ListParams};
use metastore_operator_api::names;
use tokio::net::UnixListener;

use crate::credentials::client_secrets;
use crate::plugin::{Plugin, is_ready};

#[derive(Args)]
pub(crate) struct Options {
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
}

/// Serves the web UI through the proxy of `metastorectl ui`.
pub(crate) async fn run(plugin: &Plugin, options: Options) -> anyhow::Result<()> {
    let name = &options.cluster;
    let secrets = client_secrets(plugin, name, options.user.as_deref()).await?;
    let dial = secrets.dial_options()?;
    let pod = pod_of_service(plugin, name).await?;

    // Use a Unix socket in a private directory, because other users of this machine could connect
    // to the TCP port of `kubectl port-forward`.
    let directory = tempfile::Builder::new()
        .permissions(Permissions::from_mode(0o700))
        .tempdir()?;
    let socket = directory.path().join("member");
    let listener = UnixListener::bind(&socket)?;
    let scheme = if dial.tls.is_some() { "unixs" } else { "unix" };
    let endpoints = [format!("{scheme}://{}", socket.display())];

    let proxy = metastore_ui_proxy::Options {
        port: options.port,
        opens_browser: !options.no_browser,
    };
    tokio::select! {
        result = metastore_ui_proxy::run(&endpoints, dial, proxy) => Ok(result?),
        result = forward_to_pod(listener, plugin.api(), pod) => result,
    }
}

/// A running Pod of a Service, preferably a ready one. None is ready without a quorum.
async fn pod_of_service(plugin: &Plugin, name: &str) -> anyhow::Result<String> {
    let service: Service = plugin.get(name).await?;
    let labels = service
        .spec
        .and_then(|spec| spec.selector)
        .into_iter()
        .flatten();
    let labels: Vec<_> = labels
        .map(|(key, value)| format!("{key}={value}"))
        .collect();
    let pods = plugin
        .api::<Pod>()
        .list(&ListParams::default().labels(&labels.join(",")))
        .await?;

    let running = pods.iter().filter_map(|pod| {
        let phase = pod.status.as_ref()?.phase.as_deref()?;
        (phase == "Running").then(|| (is_ready(pod), pod.name_any()))
    });
    running
        .max()
        .map(|(_, pod)| pod)
        .with_context(|| format!("no Pod of {name} is running"))
}

/// Forwards each connection to the client port of a Pod, through the API server.
async fn forward_to_pod(listener: UnixListener, pods: Api<Pod>, pod: String) -> anyhow::Result<()> {
    let port = names::CLIENT_PORT;
    loop {
        let (mut client, _) = listener.accept().await?;
        let pods = pods.clone();
        let pod = pod.clone();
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
