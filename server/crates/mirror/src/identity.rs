//! Decides whether a server at `--mirror-endpoints` belongs to the source. Every member does this
//! for each connection before it sends a request on it, and again as its data changes.

use std::collections::HashSet;
use std::sync::{Arc, OnceLock, Weak};

use futures::FutureExt;
use futures::future::BoxFuture;
use metastore_client::{ExpectedCluster, UnverifiedConnection, Verifier, wrong_cluster};
use metastore_grpc::rpc;
use metastore_keyspace::Keyspace;
use metastore_proto::error_text::EtcdError;
use metastore_proto::etcdserverpb::{RangeRequest, RangeResponse, StatusRequest, StatusResponse};
use metastore_proto::{MemberId, RequestError};
use metastore_store::{ReadError, Reader, StoredEvent};
use parking_lot::Mutex;
use tonic::Status;

/// How many recent revisions are searched for a put to compare with the source.
const COMPARED_REVISIONS: i64 = 100;
/// Larger values are not compared with the source, because the link may be slow.
const COMPARED_BYTES_MAX: usize = 16 * 1024;
/// The two ways in which a server with the source's cluster id can fail to continue the history.
pub(crate) const RESTORED: &str = "was restored from a backup";
pub(crate) const COMPACTED: &str = "has compacted the revisions up to";

/// Whether this error says that a server cannot continue this member's history.
pub(crate) fn is_history_error(error: &str) -> bool {
    error.contains(RESTORED) || error.contains(COMPACTED)
}

/// What this member knows about the source.
#[derive(Default)]
pub(crate) struct SourceIdentity {
    /// Unset while the first member is being seeded. Weak, because the keyspace owns the client.
    pub(crate) keyspace: OnceLock<Weak<Keyspace>>,
    /// The cluster that is about to become the source, during seeding or a rollback.
    pinned_id: Mutex<Option<u64>>,
}

/// Restricts all requests to one cluster until it is dropped.
pub(crate) struct PinnedCluster<'a>(&'a SourceIdentity);

impl Drop for PinnedCluster<'_> {
    fn drop(&mut self) {
        *self.0.pinned_id.lock() = None;
    }
}

impl SourceIdentity {
    pub(crate) fn pin(&self, cluster_id: u64) -> PinnedCluster<'_> {
        *self.pinned_id.lock() = Some(cluster_id);
        PinnedCluster(self)
    }

    fn keyspace(&self) -> Option<Arc<Keyspace>> {
        self.keyspace.get()?.upgrade()
    }

    async fn verify_connection(
        &self,
        connection: UnverifiedConnection<'_>,
        expected: ExpectedCluster,
    ) -> Result<(), Status> {
        let endpoint = connection.endpoint;
        let status: StatusResponse = connection
            .invoke(rpc::STATUS.path(), &StatusRequest::default())
            .await?;
        let header = status.header.unwrap_or_default();
        if header.cluster_id != expected.id {
            return Err(wrong_cluster(&format!(
                "{endpoint} has the cluster id {:x}, not {:x}",
                header.cluster_id, expected.id
            )));
        }

        // A mirror has its source's cluster id.
        if status.is_mirroring {
            return Err(wrong_cluster(&format!("{endpoint} is itself a mirror")));
        }
        let Some(keyspace) = self.keyspace() else {
            return Ok(());
        };
        if expected.has_known_history {
            return verify_history(&connection, &keyspace).await;
        }

        // Check that the endpoint is not one of this cluster's own members. This is only done
        // before a rollback, because a source at another site may have the same member ids.
        let members = keyspace.replication().status();
        let member = MemberId(header.member_id);
        let is_member = members.voters.contains(&member) || members.learners.contains(&member);
        if is_member && header.cluster_id == keyspace.cluster_id() {
            return Err(wrong_cluster(&format!(
                "{endpoint} is a member of this cluster"
            )));
        }
        Ok(())
    }
}

impl Verifier for SourceIdentity {
    fn expected(&self, is_idempotent: bool) -> Option<ExpectedCluster> {
        let keyspace = self.keyspace();
        if let Some(keyspace) = keyspace.as_ref().filter(|keyspace| keyspace.is_mirroring()) {
            let id = keyspace.source_cluster_id();
            return Some(ExpectedCluster {
                id,
                has_known_history: true,
            });
        }

        // This cluster is not mirroring. A read may go to any cluster, to find out where the
        // endpoints lead. A write can only be one that was forwarded just before the cutover, so it
        // must go to the former source.
        let former_id = if is_idempotent {
            None
        } else {
            keyspace.map(|keyspace| keyspace.source_cluster_id())
        };
        let id = self.pinned_id.lock().or(former_id)?;
        Some(ExpectedCluster {
            id,
            has_known_history: false,
        })
    }

    fn verify<'a>(
        &'a self,
        connection: UnverifiedConnection<'a>,
        expected: ExpectedCluster,
    ) -> BoxFuture<'a, Result<(), Status>> {
        self.verify_connection(connection, expected).boxed()
    }
}

/// Verifies that the server has this member's latest changes.
async fn verify_history(
    connection: &UnverifiedConnection<'_>,
    keyspace: &Keyspace,
) -> Result<(), Status> {
    let endpoint = connection.endpoint;
    let cannot_verify =
        |error: RequestError| Status::unavailable(format!("cannot verify {endpoint}: {error}"));
    if !connection.is_repeated {
        // Catch up first. If this member is far behind, even an old backup of the source has all
        // its changes, and would pass the check.
        let caught_up = keyspace.replication().catch_up_with_leader().await;
        caught_up.map_err(|error| cannot_verify(error.into()))?;
    }
    let newest = keyspace.reader().revision();
    let changes = last_changes(&keyspace.reader(), newest);
    let changes = changes.map_err(|error| cannot_verify(error.into()))?;

    for change in changes {
        let revision = change.revision.main;
        let keys_only = connection.is_repeated || change.key_value.0.len() > COMPARED_BYTES_MAX;
        let request = RangeRequest {
            key: change.key,
            revision,
            keys_only,
            ..RangeRequest::default()
        };
        let response: Result<RangeResponse, _> =
            connection.invoke(rpc::RANGE.path(), &request).await;
        let has_change = match response {
            Ok(response) if !keys_only => {
                response.kvs.first() == (!change.tombstone).then_some(&change.key_value)
            }
            Ok(response) => match response.kvs.first().map(|pair| pair.decode()) {
                None => change.tombstone,
                Some(Ok(pair)) => !change.tombstone && pair.mod_revision == revision,
                Some(Err(error)) => return Err(Status::internal(error.to_string())),
            },
            Err(status) if EtcdError::FutureRev.matches(&status) => false,
            Err(status) if !EtcdError::Compacted.matches(&status) => return Err(status),
            Err(_) if revision < newest => true,
            Err(_) => {
                return Err(Status::unavailable(format!(
                    "cannot verify {endpoint}: it {COMPACTED} {newest}, which is this member's latest revision"
                )));
            }
        };
        if !has_change {
            return Err(wrong_cluster(&format!(
                "{endpoint} {RESTORED}, or belongs to another cluster with the same id: it lacks the change at revision {revision}"
            )));
        }
    }
    Ok(())
}

/// Returns the latest change up to `newest`. If it is a tombstone, also returns the latest put,
/// because the deleted key could be absent from a diverged source too.
pub(crate) fn last_changes(reader: &Reader, newest: i64) -> Result<Vec<StoredEvent>, ReadError> {
    let oldest = reader.compact_revision().max(newest - COMPARED_REVISIONS);
    let mut changes = Vec::new();
    for revision in (oldest..=newest).rev() {
        let scan = reader.events(revision, revision, usize::MAX, &|_| true, false)?;
        let events = scan.batches.into_iter().flat_map(|batch| batch.events);
        // If a key changed twice in this revision, only its final state can be read.
        let mut keys = HashSet::new();
        for event in events.rev().filter(|event| keys.insert(event.key.clone())) {
            if !event.tombstone {
                changes.push(event);
                return Ok(changes);
            }
            if changes.is_empty() {
                changes.push(event);
            }
        }
    }
    Ok(changes)
}
