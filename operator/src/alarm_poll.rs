//! Polls one member of each idle cluster, so that a full store does not wait for the next
//! reconciliation. A poll is a single call on an open connection, and does not load the API server.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::channel::mpsc::{Receiver, Sender, channel};
use metastore_operator_core::{ClusterName, ProbeResponse, needs_reconcile};
use parking_lot::Mutex;
use tokio::task::JoinSet;

use crate::member_client::MemberClient;

const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// The running polls, and the controllers that they wake.
#[derive(Default)]
pub(crate) struct AlarmPolls {
    /// By namespace. `None` is the controller of all namespaces.
    controllers: Mutex<BTreeMap<Option<String>, Sender<ClusterName>>>,
    /// Dropping an entry cancels its poll.
    polls: Mutex<BTreeMap<ClusterName, JoinSet<()>>>,
}

impl AlarmPolls {
    /// Returns the stream of the clusters that need a reconciliation.
    pub(crate) fn subscribe(&self, namespace: Option<&str>) -> Receiver<ClusterName> {
        // Each sender has a slot of its own.
        let (sender, receiver) = channel(0);
        self.controllers
            .lock()
            .insert(namespace.map(str::to_owned), sender);
        receiver
    }

    /// Polls a member for `duration`, or until its status differs enough from `before`.
    pub(crate) fn start(
        &self,
        cluster: &ClusterName,
        client: &MemberClient,
        before: &ProbeResponse,
        duration: Duration,
    ) {
        let controllers = self.controllers.lock();
        let controller = controllers
            .get(&None)
            .or(controllers.get(&Some(cluster.0.clone())));
        let Some(mut controller) = controller.cloned() else {
            return;
        };

        let (name, client, before) = (cluster.clone(), client.clone(), before.clone());
        let poll = async move {
            for _ in 0..duration.as_secs() / POLL_INTERVAL.as_secs() {
                tokio::time::sleep(POLL_INTERVAL).await;
                // The next reconciliation deals with a member that fails.
                let Ok((now, _)) = client.status().await else {
                    return;
                };
                if needs_reconcile(&before, &now) {
                    // This fails only during a shutdown.
                    let _ = controller.try_send(name);
                    return;
                }
            }
        };
        self.polls
            .lock()
            .insert(cluster.clone(), JoinSet::from_iter([poll]));
    }

    pub(crate) fn stop(&self, cluster: &ClusterName) {
        self.polls.lock().remove(cluster);
    }
}
