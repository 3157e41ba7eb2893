//! Limits the impact of corruption on a running member. The repair itself runs after a process restart:
//! see [`metastore_data_directory::repair`].

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use metastore_consensus::StorageHealth;
use metastore_data_directory::health::CorruptionKind;
use metastore_proto::MemberId;
use metastore_proto::etcdserverpb::StatusResponse;
use metastore_proto::storage_status::is_intact;
use metastore_proto::v1::ScrubResponse;
use metastore_replication::{PeerCall, PeerResponse};

use crate::Member;

/// How often the storage health record is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The delay between attempts to start a repair, in election timeouts. It leaves time for the election that follows a
/// failed leadership transfer.
const RETRY_ELECTION_TIMEOUTS: u32 = 3;

/// Resolves when the member should restart to repair itself. Meanwhile, a corrupt leader transfers its leadership.
pub async fn wait_until_repair_is_due(member: Arc<Member>) {
    let replication = &member.replication;
    while replication.sleep(POLL_INTERVAL).await {
        member.record_peer_urls();
        let Some(corruption) = member.health.corruption() else {
            continue;
        };
        if replication.is_leader() {
            member.transfer_to_intact_voter().await;
        }
        let is_due = corruption.kind == CorruptionKind::Hash
            || (!member.health.is_rate_limited()
                && member.has_intact_leader(corruption.kind).await);
        if is_due && (member.health.schedule_repair() || corruption.kind == CorruptionKind::Hash) {
            return;
        }
        replication.sleep(RETRY_ELECTION_TIMEOUTS * replication.election_timeout()).await;
    }
    std::future::pending().await
}

impl Member {
    fn record_peer_urls(&self) {
        let voters = self.replication.consensus.voters();
        // Do not record the URLs during a repair: while the member catches up, it replays outdated memberships.
        if !voters.is_empty() && self.health.recovery().is_none() {
            let member_list = self.member_list.current();
            let others = voters.iter().filter(|id| **id != self.replication.member_id);
            let records: Option<Vec<_>> = others.map(|id| member_list.members.get(id)).collect();
            // The applied member list may still lack a voter that is already in the Raft log.
            if let Some(records) = records {
                let urls = records.into_iter().flat_map(|member| member.peer_urls.clone());
                self.health.set_peer_urls(urls.collect());
            }
        }
    }

    async fn is_intact(&self, member: MemberId) -> bool {
        self.member_status(member).await.is_ok_and(|status| is_intact(&status.errors))
    }

    async fn transfer_to_intact_voter(&self) {
        let consensus = &self.replication.consensus;
        let voters = consensus.voters();
        let timeout = self.replication.election_timeout();
        let mut peers = consensus.progress();
        peers.retain(|peer| {
            voters.contains(&peer.id) && peer.last_contact.is_some_and(|age| age < timeout)
        });
        peers.sort_by_key(|peer| std::cmp::Reverse(peer.matched));
        for peer in peers {
            if !self.is_intact(peer.id).await {
                continue;
            }
            let to = format!("{:x}", peer.id);
            match consensus.transfer_leader(peer.id, timeout).await {
                Ok(()) => {
                    tracing::info!(to, "transferred leadership because of corrupt storage")
                }
                Err(error) => tracing::warn!(to, %error, "leadership transfer failed"),
            }
            return;
        }
    }

    /// Whether the leader is another member that can repair this `kind` of corruption. Before a store repair, asks the
    /// leader to run a scrub: if the leader is corrupt too, this member's store may be the best copy.
    pub(crate) async fn has_intact_leader(&self, kind: CorruptionKind) -> bool {
        let leader = self.replication.leader().filter(|id| *id != self.replication.member_id);
        let Some(leader) = leader else {
            return false;
        };
        // Do not use `call_member`: it looks up the leader in the member list, which is empty during a repair.
        let call = async |call: PeerCall, timeout: Duration| {
            let consensus = &self.replication.consensus;
            consensus.call_peer(leader, call as u32, Bytes::new(), timeout).await.ok()
        };
        let status = call(PeerCall::Status, self.replication.status_timeout()).await;
        let status = status.and_then(|body| PeerResponse::decode_result(body).ok());
        if !status.is_some_and(|status: StatusResponse| is_intact(&status.errors)) {
            return false;
        }
        if kind == CorruptionKind::Log {
            return true;
        }
        // No timeout, because scrub time grows with the store. A leader whose disk hangs loses its leadership anyway.
        let leader_changed = async {
            while self.replication.leader() == Some(leader) {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        let scrub = tokio::select! {
            biased;
            body = call(PeerCall::Scrub, Duration::MAX) => body.and_then(|body| PeerResponse::decode_result(body).ok()),
            () = leader_changed => None,
        };
        scrub.is_some_and(|response: ScrubResponse| response.corruption.is_empty())
    }
}
