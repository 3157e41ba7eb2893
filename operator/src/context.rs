//! State shared by all controllers.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;
use std::sync::Arc;

use arc_swap::ArcSwap;

use kube::core::DeserializeGuard;
use kube::runtime::events::Recorder;
use kube::{Api, Client, Resource};
use metastore_operator_api::{BackupStore, MetaStoreBackupStore};
use metastore_operator_core::{Backoff, BackupUnavailable, ClusterName, RolloutLimiter};
use metastore_operator_resources::{Capabilities, PlatformSettings};
use parking_lot::Mutex;

use crate::alarm_poll::AlarmPolls;
use crate::cache::Caches;
use crate::canceller::Canceller;
use crate::lease::Leadership;
use crate::long_calls::LongCalls;
use crate::nodes::Nodes;
use crate::session::Session;
use crate::telemetry::Telemetry;

/// The clients and the shared state that a reconciliation uses. A cached pass has its own context,
/// with read-only clients.
pub struct Context {
    pub(crate) client: Client,
    pub(crate) recorder: Recorder,
    pub(crate) cached_pass: Option<CachedPass>,
    pub(crate) shared: Arc<Shared>,
}

/// The state of a cached pass.
#[derive(Debug)]
pub(crate) struct CachedPass {
    /// The connections and the login of the previous reconciliation.
    pub(crate) session: Session,
    pub(crate) canceller: Canceller,
}

impl Deref for Context {
    type Target = Shared;

    fn deref(&self) -> &Shared {
        &self.shared
    }
}

/// State shared by all reconciliations.
pub struct Shared {
    /// Reaches the API server even in a cached pass. Use [`Context::client`] instead.
    pub(crate) live_client: Client,
    /// Caches of the namespaced objects.
    pub caches: Arc<Caches>,
    /// The sessions of the clusters whose last reconciliation had nothing to do.
    pub(crate) idle_sessions: Mutex<BTreeMap<ClusterName, Session>>,
    pub(crate) platform: PlatformSettings,
    pub(crate) leadership: Leadership,
    /// Identifies this installation of the operator: the namespace of its Lease.
    pub(crate) installation: String,
    pub(crate) telemetry: Arc<Telemetry>,
    pub(crate) backoff: Mutex<Backoff>,
    /// The last observed UID of each cluster, to detect that it was recreated under the same name.
    pub(crate) uids: Mutex<BTreeMap<ClusterName, String>>,
    /// The users of each cluster that the last `UnmanagedUsers` Warning has named.
    pub(crate) unmanaged_users: Mutex<BTreeMap<ClusterName, BTreeSet<String>>>,
    /// Cache of the Kubernetes nodes.
    pub nodes: Nodes,
    pub(crate) rollouts: Mutex<RolloutLimiter>,
    pub(crate) long_calls: LongCalls,
    pub(crate) alarm_polls: AlarmPolls,
    pub(crate) capabilities: Arc<ArcSwap<Capabilities>>,
    /// The members' client port. Always [`metastore_operator_api::names::CLIENT_PORT`], except in
    /// tests.
    pub(crate) client_port: u16,
}

impl Context {
    pub(crate) fn api<K>(&self, namespace: &str) -> Api<K>
    where
        K: Resource<Scope = k8s_openapi::NamespaceResourceScope, DynamicType = ()>,
    {
        Api::namespaced(self.client.clone(), namespace)
    }

    /// Returns the spec of a MetaStoreBackupStore, or why it cannot be used.
    pub(crate) async fn backup_store(
        &self,
        namespace: &str,
        name: &str,
    ) -> kube::Result<Result<BackupStore, BackupUnavailable>> {
        let api: Api<DeserializeGuard<MetaStoreBackupStore>> = self.api(namespace);

        Ok(match api.get_opt(name).await? {
            None => Err(BackupUnavailable::StoreNotFound(name.to_owned())),
            Some(DeserializeGuard(Ok(store))) => Ok(store.spec),
            Some(DeserializeGuard(Err(invalid))) => {
                // A store has no status, and the archiver's conditions do not show this error.
                let kind = MetaStoreBackupStore::kind(&());
                let error = invalid.error;
                tracing::warn!(%kind, namespace, name, error, "cannot decode an object");
                Err(BackupUnavailable::StoreUndecodable {
                    name: name.to_owned(),
                    error,
                })
            }
        })
    }

    /// Cancels the reconciliation if it is a cached pass. The code after this call therefore only
    /// runs with data that was read from the API server.
    pub(crate) async fn require_live(&self) {
        if let Some(cached_pass) = &self.cached_pass {
            cached_pass.canceller.cancel::<()>().await;
        }
    }

    /// Drops the metrics, connections and backoff state of a deleted cluster, and stops counting it
    /// toward `--max-concurrent-rollouts`.
    pub(crate) fn forget(&self, cluster: &ClusterName) {
        self.telemetry.remove_cluster(&cluster.0, &cluster.1);
        self.telemetry.forget_reconciles(cluster);
        self.alarm_polls.stop(cluster);
        self.idle_sessions.lock().remove(cluster);
        self.rollouts.lock().forget(cluster);
        self.backoff.lock().forget(cluster);
        self.uids.lock().remove(cluster);
        self.unmanaged_users.lock().remove(cluster);
    }

    /// Drops the state of an earlier cluster with this name, in case it was recreated between
    /// reconciliations.
    pub(crate) fn reset_if_recreated(&self, cluster: &ClusterName, uid: &str) {
        if self
            .uids
            .lock()
            .get(cluster)
            .is_some_and(|known| known == uid)
        {
            return;
        }
        self.forget(cluster);
        self.uids.lock().insert(cluster.clone(), uid.to_owned());
    }

    /// Returns which optional APIs (cert-manager and the Prometheus Operator) are currently
    /// installed.
    pub(crate) fn capabilities(&self) -> Capabilities {
        **self.capabilities.load()
    }
}
