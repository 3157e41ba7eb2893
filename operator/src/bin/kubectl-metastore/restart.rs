//! `restart`: restarts all members, one at a time.

use clap::Args;
use k8s_openapi::jiff::Timestamp;
use kube::api::{Patch, PatchParams};
use metastore_operator_api::names;

use crate::plugin::{FIELD_MANAGER, Plugin};
use crate::rollout::wait_for_rollout;

#[derive(Args)]
pub(crate) struct Options {
    /// The cluster.
    cluster: String,
    /// Wait until all members are ready again.
    #[arg(long)]
    wait: bool,
}

/// Annotates the Pod template, like `kubectl rollout restart`, so that all the usual rollout
/// rules apply.
pub(crate) async fn run(plugin: &Plugin, options: Options) -> anyhow::Result<()> {
    let name = &options.cluster;
    let now = Timestamp::now().to_string();
    // Use raw JSON, since a typed object's defaults would overwrite the rest of the spec.
    let mut change = serde_json::Value::Null;
    change["spec"]["pods"]["annotations"][names::RESTARTED_ANNOTATION] = now.into();
    // Use our own field manager, so that GitOps tools do not remove the annotation.
    let parameters = PatchParams {
        field_manager: Some(FIELD_MANAGER.to_owned()),
        ..PatchParams::default()
    };
    let cluster = plugin
        .clusters()
        .patch(name, &parameters, &Patch::Merge(&change))
        .await?;
    println!("metastorecluster/{name} restarted");
    if options.wait {
        wait_for_rollout(plugin, &cluster).await
    } else {
        Ok(())
    }
}
