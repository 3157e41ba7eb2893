//! Waits for the operator to roll out a spec.

use anyhow::bail;
use kube::ResourceExt;
use metastore_operator_api::MetaStoreCluster;

use crate::plugin::{POLL_INTERVAL, Plugin};

/// Waits until all members are ready with this generation of the spec, printing each step.
pub(crate) async fn wait_for_rollout(
    plugin: &Plugin,
    desired: &MetaStoreCluster,
) -> anyhow::Result<()> {
    let name = desired.name_any();
    let mut last_step = String::new();
    loop {
        let status = plugin.cluster(&name).await?.status.unwrap_or_default();
        let is_observed = status.observed_generation >= desired.metadata.generation;
        let find = |kind: &str, desired: &str| {
            if !is_observed {
                return None;
            }
            let mut conditions = status.conditions.iter();
            conditions.find(|condition| condition.type_ == kind && condition.status == desired)
        };
        let blocker = find("Accepted", "False").or_else(|| find("Paused", "True"));
        if let Some(blocker) = blocker {
            bail!("metastorecluster/{name}: {}", blocker.message);
        }
        let kinds = ["Available", "AllMembersReady", "AllMembersUpdated"];
        if kinds.iter().all(|kind| find(kind, "True").is_some()) {
            if let Some(problem) = find("StorageHealthy", "False") {
                eprintln!("warning: {}", problem.message);
            }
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
