//! What all commands share: the connection to Kubernetes, and running kubectl.

use std::fmt::Debug;
use std::path::PathBuf;
use std::process::{Command, ExitCode};
use std::time::Duration;

use anyhow::{Context as _, anyhow};
use clap::Args;
use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::api::core::v1::{Pod, Secret};
use kube::api::Api;
use kube::config::{KubeConfigOptions, Kubeconfig};
use kube::{Client, Config, Resource, ResourceExt};
use metastore_operator_api::MetaStoreCluster;
use serde::de::DeserializeOwned;

use crate::proxy::proxy_url;

/// How often a command checks whether its operation is complete.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The field manager for this plugin's changes.
pub(crate) const FIELD_MANAGER: &str = "kubectl-metastore";

#[derive(Args)]
#[command(next_help_heading = "kubectl options")]
pub(crate) struct Connection {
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
        // In a Pod, there may be no kubeconfig.
        let path = self.kubeconfig.as_ref();
        if let Ok(kubeconfig) = path.map_or_else(Kubeconfig::read, Kubeconfig::read_from) {
            let context = self.context.as_deref();
            config.proxy_url = proxy_url(&kubeconfig, context, &config.cluster_url)?;
        }
        if let Some(user) = &self.impersonate {
            config.auth_info.impersonate = Some(user.clone());
        }
        Ok(Client::try_from(config)?)
    }

    /// Returns a kubectl command that targets the same Kubernetes cluster as this plugin.
    pub(crate) fn kubectl(&self) -> Command {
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

/// A connection to Kubernetes, and the namespace that the command works in.
pub(crate) struct Plugin {
    pub(crate) client: Client,
    pub(crate) connection: Connection,
    pub(crate) namespace: String,
}

impl Plugin {
    pub(crate) async fn connect(connection: Connection) -> anyhow::Result<Self> {
        let client = connection.client().await?;
        let namespace = connection.namespace.as_deref();
        let namespace = namespace.unwrap_or(client.default_namespace()).to_owned();
        Ok(Self {
            client,
            connection,
            namespace,
        })
    }

    pub(crate) fn api<K: Resource<Scope = NamespaceResourceScope, DynamicType = ()>>(
        &self,
    ) -> Api<K> {
        Api::namespaced(self.client.clone(), &self.namespace)
    }

    pub(crate) async fn get<K>(&self, name: &str) -> anyhow::Result<K>
    where
        K: Resource<Scope = NamespaceResourceScope, DynamicType = ()>,
        K: Clone + Debug + DeserializeOwned,
    {
        let object = self.api::<K>().get_opt(name).await?;
        object.ok_or_else(|| anyhow!("there is no {} {}/{name}", K::kind(&()), self.namespace))
    }

    pub(crate) fn clusters(&self) -> Api<MetaStoreCluster> {
        self.api()
    }

    pub(crate) async fn cluster(&self, name: &str) -> anyhow::Result<MetaStoreCluster> {
        self.get(name).await
    }

    pub(crate) fn exec_in_container<'a>(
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
}

pub(crate) fn is_running(pod: &Pod) -> bool {
    let phase = pod
        .status
        .as_ref()
        .and_then(|status| status.phase.as_deref());
    phase == Some("Running") && pod.metadata.deletion_timestamp.is_none()
}

pub(crate) fn is_ready(pod: &Pod) -> bool {
    let conditions = pod.status.as_ref().and_then(|it| it.conditions.as_ref());
    let mut conditions = conditions.into_iter().flatten();
    conditions.any(|it| it.type_ == "Ready" && it.status == "True")
}

pub(crate) fn secret_value(secret: &Secret, key: &str) -> anyhow::Result<Vec<u8>> {
    let data = secret.data.as_ref().and_then(|data| data.get(key));
    let data = data.ok_or_else(|| anyhow!("the Secret {} has no {key}", secret.name_any()))?;
    Ok(data.0.clone())
}

pub(crate) fn exit_code(status: std::process::ExitStatus) -> ExitCode {
    let code = status.code().and_then(|code| u8::try_from(code).ok());
    code.map_or(ExitCode::FAILURE, ExitCode::from)
}
