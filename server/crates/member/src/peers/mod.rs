//! Peers: their addresses, the transport, and the handlers for their calls.

pub mod service;
pub mod transport;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use metastore_consensus::{PeerAddress, PeerResolver};
use metastore_data_directory::identity::SeedMember;
use metastore_network::ListenUrl;
use metastore_proto::error_text::EtcdError;
use metastore_proto::{MemberId, RequestError};
use metastore_raft_client::{LeaderCallError, PeerCall, PeerResponse};
use parking_lot::Mutex;
use prost::Message;

use self::transport::peer_address;
use crate::Member;
use crate::cluster::SharedMemberList;

/// Resolves peer addresses from the replicated member list, falling back to the initial members.
pub struct Peers {
    member_list: Arc<SharedMemberList>,
    seeds: Vec<SeedMember>,
    /// The invalid URLs that have been logged. Addresses are resolved at every connection attempt.
    invalid_urls: Mutex<BTreeSet<String>>,
}

impl Peers {
    /// `seeds` are the members that were known at first startup.
    pub const fn new(member_list: Arc<SharedMemberList>, seeds: Vec<SeedMember>) -> Self {
        Self {
            member_list,
            seeds,
            invalid_urls: Mutex::new(BTreeSet::new()),
        }
    }

    /// etcd stores some URLs that cannot be dialled, such as one with a port above 65535.
    fn parse(&self, member: MemberId, url: &str) -> Option<ListenUrl> {
        let parsed = ListenUrl::parse(url);
        if let Err(error) = &parsed
            && self.invalid_urls.lock().insert(url.to_owned())
        {
            tracing::warn!(
                "member-id" = format!("{member:x}"),
                url,
                %error,
                "ignoring an invalid peer URL; replace it with `metastorectl member update`"
            );
        }
        parsed.ok()
    }
}

impl PeerResolver for Peers {
    fn addresses(&self, member: MemberId) -> Vec<PeerAddress> {
        let member_list = self.member_list.current();
        let urls = match member_list.members.get(&member) {
            Some(member) => &member.peer_urls,
            None => match self.seeds.iter().find(|seed| seed.id == member) {
                Some(seed) => &seed.peer_urls,
                None => return Vec::new(),
            },
        };
        urls.iter()
            .filter_map(|url| self.parse(member, url))
            .map(|url| peer_address(&url))
            .collect()
    }

    fn seeds(&self) -> Vec<MemberId> {
        self.seeds.iter().map(|seed| seed.id).collect()
    }

    fn is_removed(&self, member: MemberId) -> bool {
        self.member_list.current().removed.contains(&member)
    }
}

impl Member {
    /// Whether a request's member ID refers to this member. 0 means whichever member the client
    /// called.
    pub(crate) fn is_this_member(&self, id: MemberId) -> bool {
        id.0 == 0 || id == self.replication.member_id
    }

    /// Forwards a request to a peer and returns its response. The caller must have authorized the
    /// client.
    ///
    /// # Errors
    /// `MemberNotFound` for an unknown ID, `Unknown` if the peer is unreachable or times out, or
    /// the peer's own error.
    pub(crate) async fn call_member<T: Message + Default>(
        &self,
        member: MemberId,
        call: PeerCall,
        body: Bytes,
        timeout: Duration,
    ) -> Result<T, RequestError> {
        // Reject unknown IDs, or a client could make us allocate connection state for any number of
        // made-up members.
        if !self.member_list.current().members.contains_key(&member) {
            return Err(EtcdError::MemberNotFound.into());
        }
        let consensus = &self.replication.consensus;
        let response = consensus
            .call_peer(member, call as u32, body, timeout)
            .await;
        let response = response.map_err(|error| RequestError::Unknown(error.to_string()))?;
        PeerResponse::decode_result(response).map_err(|error| match error {
            LeaderCallError::NotLeader => EtcdError::NotLeader.into(),
            LeaderCallError::Failed(error) => error,
        })
    }
}
