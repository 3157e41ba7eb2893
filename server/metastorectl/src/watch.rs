//! A watch that survives the loss of a member.

use std::time::Duration;

use metastore_client::{Cluster, ClusterWatch};
use metastore_proto::error_text::EtcdError;
use metastore_proto::etcdserverpb as pb;
use metastore_proto::retry::is_member_unavailable;
use tonic::Status;

use crate::client::Client;

/// Delay before a broken watch is reopened.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// A watch that resumes on another member when its stream breaks.
pub struct Watch {
    cluster: Cluster,
    create: pb::WatchCreateRequest,
    responses: Option<ClusterWatch>,
    is_created: bool,
    is_cancelled: bool,
    requires_leader: bool,
    /// Progress requests that have not been sent yet.
    progress_requests: usize,
}

impl Watch {
    /// Creates a watch. It is opened by the first call of [`Watch::next`].
    pub fn new(client: &Client, create: pb::WatchCreateRequest) -> Self {
        Self {
            cluster: client.channel.clone(),
            create,
            responses: None,
            is_created: false,
            is_cancelled: false,
            requires_leader: false,
            progress_requests: 0,
        }
    }

    /// Makes the watch fail with `no leader` instead of waiting for an election, like a clientv3
    /// watch with `WithRequireLeader`.
    #[must_use]
    pub fn requiring_leader(self) -> Self {
        Self {
            requires_leader: true,
            ..self
        }
    }

    /// Makes [`Watch::next`] request a progress notification, once the watch is open.
    pub fn request_progress(&mut self) {
        self.progress_requests += 1;
    }

    /// Returns the next response, or `None` after a cancellation.
    ///
    /// # Errors
    /// A status that retrying on another member cannot fix, such as that of a failed login.
    pub async fn next(&mut self) -> Result<Option<pb::WatchResponse>, Status> {
        // The server keeps the stream open after a cancellation, so do not wait for it to close.
        while !self.is_cancelled {
            let response = match self.receive().await {
                Ok(response) => response,
                Err(status) if self.requires_leader && EtcdError::NoLeader.matches(&status) => {
                    return Err(status);
                }
                Err(status) if is_member_unavailable(&status) => {
                    self.responses = None;
                    tokio::time::sleep(RETRY_INTERVAL).await;
                    continue;
                }
                Err(status) => return Err(status),
            };
            self.is_cancelled = response.canceled;
            if self.track_revision(&response) {
                return Ok(Some(response));
            }
        }
        Ok(None)
    }

    async fn receive(&mut self) -> Result<pb::WatchResponse, Status> {
        let responses = match &mut self.responses {
            Some(responses) => responses,
            closed => {
                // Refresh the auth token first: if it has expired, the member would cancel the
                // watch.
                self.cluster.log_in().await?;
                let create = self.create.clone();
                closed.insert(self.cluster.watch(&Default::default(), create).await?)
            }
        };
        for _ in 0..std::mem::take(&mut self.progress_requests) {
            responses.request_progress();
        }
        responses.next().await
    }

    /// Records the revision to resume from. Returns whether to pass the response to the caller, who
    /// must not get a second `created` response when the watch resumes.
    fn track_revision(&mut self, response: &pb::WatchResponse) -> bool {
        let revision = response.header.as_ref().map_or(0, |header| header.revision);
        if response.created && !response.canceled {
            if self.create.start_revision == 0 {
                self.create.start_revision = revision + 1;
            }
            return !std::mem::replace(&mut self.is_created, true);
        }
        let last = response.events.last().and_then(|event| event.kv.as_ref());
        if let Some(last) = last {
            let last_revision = crate::output::decode_pair(last).mod_revision;
            // After a fragment, more events of the same revision may follow.
            self.create.start_revision = if response.fragment {
                last_revision
            } else {
                last_revision + 1
            };
        } else if !response.canceled {
            // A progress notification means that all events up to its revision have been delivered.
            self.create.start_revision = self.create.start_revision.max(revision + 1);
        }
        true
    }
}
