//! A cache of the Kubernetes nodes, shared by all clusters.

use futures::{Stream, StreamExt};
use k8s_openapi::api::core::v1::Node;
use kube::api::{Api, ObjectMeta};
use kube::runtime::reflector::store::Writer;
use kube::runtime::{WatchStreamExt, watcher};
use kube::{Client, ResourceExt};
use metastore_operator_core::NodeObservation;
use parking_lot::Mutex;

use crate::telemetry::Watch;

/// The taints with which Karpenter and the Cluster Autoscaler mark a node that they are draining,
/// instead of cordoning it.
const DRAIN_TAINTS: [&str; 2] = ["karpenter.sh/disrupted", "ToBeDeletedByClusterAutoscaler"];

/// The node cache. Empty until the initial list completes.
pub struct Nodes {
    cache: Mutex<Writer<Node>>,
    /// The operator has no ClusterRole, so the cache stays empty.
    pub(crate) are_hidden: bool,
}

impl Nodes {
    pub(crate) fn new(are_hidden: bool) -> Self {
        let cache = Mutex::default();
        Self { cache, are_hidden }
    }

    /// Applies a watch event.
    pub fn apply(&self, event: &watcher::Event<Node>) {
        self.cache.lock().apply_watcher_event(event);
    }

    /// Keeps the cache up to date. Never returns.
    pub(crate) async fn watch(&self, client: Client, health: &Watch) {
        // The operator also works without nodes.
        health.record_sync();
        let mut events = events(client).default_backoff().boxed();
        while let Some(event) = events.next().await {
            match event {
                Ok(event) => self.apply(&event),
                Err(error) => {
                    tracing::warn!(%error, "cannot watch nodes");
                    let is_forbidden = matches!(&error, watcher::Error::InitialListFailed(kube::Error::Api(status)) if status.code == 403);
                    if !is_forbidden {
                        health.record_error();
                    }
                }
            }
        }
    }

    /// Fills the cache by listing the nodes once. On error, the cache stays empty.
    pub(crate) async fn load(&self, client: Client) {
        let mut events = events(client).boxed();
        while let Some(Ok(event)) = events.next().await {
            self.apply(&event);
            if matches!(event, watcher::Event::InitDone) {
                return;
            }
        }
    }

    pub(crate) fn observe(&self) -> Vec<NodeObservation> {
        let nodes = self.cache.lock().as_reader().state();
        let observe = |node: &Node| {
            let spec = node.spec.clone().unwrap_or_default();
            let taints = spec.taints.unwrap_or_default();
            let is_draining = taints
                .iter()
                .any(|it| DRAIN_TAINTS.contains(&it.key.as_str()));
            NodeObservation {
                name: node.name_any(),
                labels: node.labels().clone(),
                is_cordoned: spec.unschedulable == Some(true) || is_draining,
                taints,
            }
        };
        nodes.iter().map(|node| observe(node)).collect()
    }
}

/// Watches nodes, stripping their status and annotations to save memory.
fn events(client: Client) -> impl Stream<Item = watcher::Result<watcher::Event<Node>>> + Send {
    watcher(Api::<Node>::all(client), watcher::Config::default()).modify(|node| {
        let ObjectMeta { name, labels, .. } = std::mem::take(&mut node.metadata);
        node.metadata = ObjectMeta {
            name,
            labels,
            ..ObjectMeta::default()
        };
        node.status = None;
    })
}
