//! Takes a member out of the client Service before it is removed.

use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use metastore_operator_api::names;
use metastore_operator_core::Action;
use serde_json::json;

use super::Applier;
use crate::kubernetes::{ignore_not_found, merge};

/// How long the nodes get to stop routing new connections to a Pod.
const ROUTING_DELAY: Duration = Duration::from_secs(2);

impl Applier<'_> {
    pub(super) async fn remove_member(&self, id: u64, name: &str) -> anyhow::Result<()> {
        let leader = self.leader()?;

        let member = self.observed.observation.member(name);
        let pod = member.and_then(|member| member.pod.as_ref());
        if pod.is_some_and(|pod| pod.is_ready) && self.is_in_service(name) {
            self.set_in_service(name, false).await;
            tokio::time::sleep(ROUTING_DELAY).await;
        }

        Ok(leader.remove(id).await?)
    }

    /// Adds members back to the client Service if their removal has been abandoned or postponed.
    pub(super) async fn return_to_service(&self, action: &Action) {
        let observed = &self.observed.observation;

        for member in &observed.members {
            let name = &member.name;
            let is_leaving = matches!(action, Action::RemoveMember { name: it, .. } if it == name);
            let list = observed.member_list.as_ref();
            let is_removed = list.is_some_and(|list| list.iter().all(|it| it.name != *name));

            if !self.is_in_service(name) && !is_leaving && !is_removed {
                self.set_in_service(name, true).await;
            }
        }
    }

    fn is_in_service(&self, member: &str) -> bool {
        let out_of_service = &self.observed.pods_out_of_service;
        !out_of_service.contains(&names::pod(member))
    }

    /// Adds the member's Pod to the client Service, or takes it out. A failure is only logged and
    /// does not block the action, because a removed member also stops serving clients by itself.
    async fn set_in_service(&self, member: &str, is_in_service: bool) {
        let value = is_in_service.then_some("true");
        let patch = json!({"metadata": {"labels": {names::SERVING_LABEL: value}}});

        let result = merge(&self.api::<Pod>(), &names::pod(member), &patch).await;
        if let Err(error) = ignore_not_found(result) {
            tracing::warn!(member, %error, "failed to change the label {} of the member's \
                Pod", names::SERVING_LABEL);
        }
    }
}
