//! Group commit on the leader.
//!
//! Each replication round costs every member a sync and several wakeups, however few entries it
//! carries. With fast disks and links, rounds stay small and that overhead dominates. So under
//! load, new proposals wait for the previous batch to be applied, as in Nagle's algorithm. On
//! slower links proposals do not wait, because that would add up to a round trip to each write.

use std::sync::Arc;
use std::time::Duration;

use metastore_proto::Term;
use openraft::raft::ClientWriteResult;
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::apply::{AppliedWatermark, RaftNode};
use crate::completion;
use crate::counters::Counters;
use crate::entry_log::EntryLog;
use crate::raft_types::{Command, CommittedLeaderId, TypeConfig};

/// Proposers wait while the queue is full. The `ProposalLimiter` bounds the queue's size in bytes.
pub(crate) const QUEUED_PROPOSALS_MAX: usize = 1 << 16;
/// Proposals wait only while at least this many entries are in flight, so light loads see no added
/// latency.
const IN_FLIGHT_ENTRIES_MIN: u64 = 4;
/// A batch waits at most this long after the previous one was submitted, even if the disk or a
/// command is slow.
const INTERVAL_MAX: Duration = Duration::from_millis(8);

pub(crate) struct Proposal {
    pub(crate) command: Command,
    /// The proposal is rejected unless this member is the leader of this term. Local proposals
    /// have a term too, because openraft batches only proposals that require the same term.
    pub(crate) term: Term,
    pub(crate) responder: completion::Sender<ClientWriteResult<TypeConfig>>,
}

/// Passes proposals to the Raft core in order, until the core stops.
pub(crate) async fn run(
    mut proposals: mpsc::Receiver<Proposal>,
    raft: RaftNode,
    log: Arc<dyn EntryLog>,
    applied: Arc<AppliedWatermark>,
    counters: Arc<Counters>,
) {
    let mut submitted_at = Instant::now();
    let mut batch = Vec::new();
    while proposals.recv_many(&mut batch, QUEUED_PROPOSALS_MAX).await > 0 {
        let last = log.state().last.map_or(0, |last| last.index.0);
        if last >= applied.index().unwrap_or(0) + IN_FLIGHT_ENTRIES_MIN
            && counters.has_nearby_peer()
        {
            let _ = tokio::time::timeout_at(submitted_at + INTERVAL_MAX, applied.wait(last)).await;
            batch.extend(std::iter::from_fn(|| proposals.try_recv().ok()));
        }

        submitted_at = Instant::now();
        for Proposal {
            command,
            term,
            responder,
        } in batch.drain(..)
        {
            let write = raft
                .write(command)
                .with_leader(CommittedLeaderId::new(term.0));
            if write.responder(responder).await.is_err() {
                return;
            }
        }
    }
}
