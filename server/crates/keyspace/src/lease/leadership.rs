//! Lease renewal and expiry on the leader.

use std::time::Duration;

use bytes::Bytes;
use metastore_lease::{LeaseError, RemainingTime, Renewal};
use metastore_proto::internal::{Command, LeaseRevokeCommand, command::Request};
use metastore_proto::{LeaseId, Term};
use metastore_raft_client::{Consensus, ReadIndexError};
use prost::Message;

use super::LeaseManager;
use crate::Keyspace;

/// The delay before retrying a failed read index.
const READ_INDEX_RETRY_DELAY: Duration = Duration::from_millis(50);

/// A batch of revocations is full once its leases have this many keys. The limit is needed because
/// client requests have to wait until a batch is applied, and because many leases can expire
/// together. For example, the leases of all Kubernetes Events expire one TTL after an election.
const KEYS_PER_BATCH: usize = 2000;

/// Makes the leader of `term` the primary lessor: every lease gets its full TTL again, plus
/// `extend`. All grants of earlier leaders must be applied first, so this retries a read index
/// until it succeeds or the term changes.
///
/// Returns whether this member is still the leader.
pub async fn begin_leadership(
    consensus: &Consensus,
    leases: &LeaseManager,
    term: Term,
    extend: Duration,
) -> bool {
    // Keep retrying: a leader that briefly loses its quorum may resume in the same term, and this
    // function is not called again.
    while consensus.term() == term {
        match consensus.read_index().await {
            Ok(read) => {
                consensus.wait_applied(read.index).await;
                if consensus.term() == term && consensus.is_leader() {
                    leases.promote(term, extend);
                    return true;
                }
            }
            Err(ReadIndexError::Stopped) => return false,
            Err(_) => {}
        }
        tokio::time::sleep(READ_INDEX_RETRY_DELAY).await;
    }
    false
}

/// Renews a lease, provided that this member is the leader and in contact with a quorum.
///
/// # Errors
/// [`LeaseError::NotPrimary`] (retry on the leader), [`LeaseError::NotFound`] or
/// [`LeaseError::Expired`].
pub fn renew(
    consensus: &Consensus,
    leases: &LeaseManager,
    id: LeaseId,
) -> Result<Renewal, LeaseError> {
    leases.renew(leader_term(consensus)?, id)
}

/// Returns a lease's remaining TTL, provided that this member is the leader and in contact with a
/// quorum.
///
/// # Errors
/// [`LeaseError::NotPrimary`] (retry on the leader) or [`LeaseError::NotFound`].
pub fn remaining(
    consensus: &Consensus,
    leases: &LeaseManager,
    id: LeaseId,
) -> Result<RemainingTime, LeaseError> {
    leases.remaining(leader_term(consensus)?, id)
}

/// The term in which this member is the leader.
///
/// Check quorum: `is_leader` turns false if no quorum responds within an election timeout, so a
/// partitioned leader stops promising TTLs that it cannot honor.
fn leader_term(consensus: &Consensus) -> Result<Term, LeaseError> {
    if consensus.is_leader() {
        // Read the term after checking leadership. If the term advanced in between, the lease
        // manager returns `NotPrimary`.
        Ok(consensus.term())
    } else {
        Err(LeaseError::NotPrimary)
    }
}

/// Revokes up to `limit` expired leases and returns how many it revoked. Does nothing unless this
/// member is the leader of `term`, because another leader may have renewed the leases.
pub async fn revoke_due_leases(
    keyspace: &Keyspace,
    term: Term,
    timeout: Duration,
    limit: usize,
) -> u64 {
    let consensus = &keyspace.replication.consensus;
    let leases = keyspace.leases();
    let mut revoked = 0;
    while revoked < limit {
        let revokes = next_batch(keyspace, term, limit - revoked)
            .into_iter()
            .map(|id| revoke_expired(consensus, leases, id, term, timeout));
        let outcomes = futures::future::join_all(revokes).await;
        revoked += outcomes.iter().filter(|committed| **committed).count();

        // A failed revocation is due again at once, and may fail again without yielding.
        if outcomes.is_empty() || outcomes.contains(&false) {
            break;
        }
    }
    revoked as u64
}

/// Takes up to `limit` expired leases to revoke together. The expiry queue also caps their number.
fn next_batch(keyspace: &Keyspace, term: Term, limit: usize) -> Vec<LeaseId> {
    let mut batch = Vec::new();
    let mut keys_left = KEYS_PER_BATCH;
    while batch.len() < limit && keys_left > 0 {
        let Some(id) = keyspace.leases().due(term, 1).pop() else {
            break;
        };
        batch.push(id);

        match keyspace.reader().count_lease_keys(id, keys_left) {
            Ok(keys) => keys_left -= keys,
            // The lease must expire anyway. Applying its revocation reads the same rows again.
            Err(error) => {
                tracing::warn!(%error, "failed to count the keys of an expired lease");
                break;
            }
        }
    }
    batch
}

async fn revoke_expired(
    consensus: &Consensus,
    leases: &LeaseManager,
    id: LeaseId,
    term: Term,
    timeout: Duration,
) -> bool {
    let command = Command {
        request: Some(Request::LeaseRevoke(LeaseRevokeCommand {
            id: id.0,
            expired_in_term: term.0,
        })),
        ..Command::default()
    };
    let proposal = consensus.propose_in_term(Bytes::from(command.encode_to_vec()), term);
    let committed = matches!(tokio::time::timeout(timeout, proposal).await, Ok(Ok(_)));
    if !committed {
        // The outcome is unknown. The expiry queue returns the lease again if it still exists.
        leases.revoke_failed(id);
    }
    committed
}
