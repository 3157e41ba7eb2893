//! Syncs the users of the cluster that is being reconciled.

use metastore_operator_core::may_change_users;

use super::Applier;
use crate::users::{UserAdmin, sync_users};

impl Applier<'_> {
    /// Syncs a cluster's users, if this replica is the leader. Returns why a user's Secret may be out
    /// of date, if one is.
    pub(crate) async fn sync_users(&self) -> Option<String> {
        let cluster = self.cluster;
        let observed = &self.observed.observation;
        if !cluster.spec.auth.is_enabled() || observed.is_deleting {
            return None;
        }
        if !self.context.leadership.is_held() {
            return Some("this operator replica is no longer the leader".to_owned());
        }
        let id = observed
            .persisted
            .as_ref()
            .and_then(|persisted| persisted.cluster_id);
        let id = format!("{:x}", id.unwrap_or(0));
        let admin = match self.leader() {
            Ok(client) if may_change_users(cluster.spec, observed) => Some(UserAdmin {
                client,
                cluster_id: &id,
            }),
            _ => None,
        };
        let uses_tls = observed.service_uses_tls(cluster.spec);
        let outcome = sync_users(self.context, cluster, uses_tls, admin, self.now).await;
        outcome.unwrap_or_else(|error| {
            let error = format!("{error:#}");
            tracing::warn!(
                namespace = cluster.namespace,
                cluster = cluster.name,
                error,
                "failed to sync users"
            );
            Some(error)
        })
    }
}
