//! Polls the voters of each idle cluster in turn, so that a full store or a failed member does not
//! wait for the next reconciliation. A poll is a single call on an open connection, and does not
//! load the API server.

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
        // A capacity of 0 is enough, because the channel adds one slot for each sender.
        let (sender, receiver) = channel(0);
        self.controllers
            .lock()
            .insert(namespace.map(str::to_owned), sender);
        receiver
    }

    /// Polls the voters for `duration`, or until one fails or its status has changed enough.
    pub(crate) fn start(
        &self,
        cluster: &ClusterName,
        voters: Vec<(MemberClient, ProbeResponse)>,
        duration: Duration,
    ) {
        let controllers = self.controllers.lock();
        let controller = controllers
            .get(&None)
            .or(controllers.get(&Some(cluster.0.clone())));
        let Some(mut controller) = controller.cloned() else {
            return;
        };

        let name = cluster.clone();
        let poll = async move {
            let polls = duration.as_secs() / POLL_INTERVAL.as_secs();
            for turn in (0..voters.len()).cycle().take(polls as usize) {
                tokio::time::sleep(POLL_INTERVAL).await;

                let (client, before) = &voters[turn];
                let has_changed = match client.status().await {
                    Ok((now, _)) => {
                        now.leader_id != before.leader_id || needs_reconcile(before, &now)
                    }
                    Err(_) => true,
                };
                if has_changed {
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
