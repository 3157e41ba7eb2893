//! Keeps members whose histories have forked from talking to each other.
//!
//! Raft assumes that a term and an index identify an entry. That no longer holds after a restore,
//! which keeps the cluster and member IDs, so a member from before the restore could overwrite the
//! restored members or stop them. Both sides of a handshake therefore send a marker of their
//! history. Neither can know which history the administrator wants, so they only refuse each other,
//! and the history that has a quorum goes on.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use crate::counters::Counters;
use crate::state_machine::{Fork, LogPosition, StateMachine};

struct PeerHistory {
    /// From the latest handshake.
    marker: Bytes,
    has_forked: bool,
}

pub(crate) struct ForkGuard {
    state_machine: Arc<dyn StateMachine>,
    counters: Arc<Counters>,
    peers: Mutex<BTreeMap<u64, PeerHistory>>,
    /// The applied position at the last [`Self::recheck`].
    rechecked_at: Mutex<Option<LogPosition>>,
}

impl ForkGuard {
    pub(crate) fn new(state_machine: Arc<dyn StateMachine>, counters: Arc<Counters>) -> Self {
        Self {
            state_machine,
            counters,
            peers: Mutex::default(),
            rechecked_at: Mutex::default(),
        }
    }

    /// The marker for a handshake.
    pub(crate) fn marker(&self) -> Bytes {
        self.state_machine.history_marker()
    }

    /// Checks and remembers the `marker` of a handshake with `member`.
    pub(crate) fn check(&self, member: u64, marker: &[u8]) -> Option<Fork> {
        let mut peers = self.peers.lock();
        let peer = peers.entry(member).or_insert(PeerHistory {
            marker: Bytes::new(),
            has_forked: false,
        });
        // A slice of the frame would keep the connection's buffer alive.
        peer.marker = Bytes::copy_from_slice(marker);
        self.compare(member, peer)
    }

    pub(crate) fn has_forked(&self, member: u64) -> bool {
        self.peers
            .lock()
            .get(&member)
            .is_some_and(|peer| peer.has_forked)
    }

    /// Checks the peers again if this member has applied more entries. A member that was just
    /// restored has no history to compare when it first connects. Call it periodically.
    pub(crate) fn recheck(&self) {
        let applied = self.state_machine.applied().position;
        if std::mem::replace(&mut *self.rechecked_at.lock(), applied) == applied {
            return;
        }
        for (member, peer) in self.peers.lock().iter_mut() {
            if !peer.has_forked {
                self.compare(*member, peer);
            }
        }
    }

    /// Closes all connections to a peer that is found to have forked.
    fn compare(&self, member: u64, peer: &mut PeerHistory) -> Option<Fork> {
        let fork = self.state_machine.find_fork(&peer.marker);
        let had_forked = std::mem::replace(&mut peer.has_forked, fork.is_some());
        if !had_forked && let Some(fork) = &fork {
            tracing::error!(
                "remote-peer-id" = format_args!("{member:x}"),
                evidence = fork.evidence,
                "refusing a peer whose history has forked from this member's, as after a restore \
                 that left out a member; stop the member with the unwanted data, remove it from \
                 the cluster, and add it again with an empty data directory"
            );
            self.counters.peer(member).break_connections();
        }
        fork
    }
}
