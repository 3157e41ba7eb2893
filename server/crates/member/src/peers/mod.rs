//! The other members: where they are, how they are reached, and how their requests are served.

pub mod service;
pub mod transport;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use metastore_consensus::{PeerAddress, PeerDirectory};
use metastore_data_directory::identity::SeedMember;
use metastore_network::ListenUrl;
use metastore_proto::RequestError;
use metastore_proto::error_text::EtcdError;
use metastore_replication::{LeaderCallError, PeerAnswer, PeerCall};
use prost::Message;

use self::transport::address_of;
use crate::Member;
use crate::cluster::MemberDirectory;

/// Where the members are: in the replicated directory, and before that is here among the seeds.
pub struct Peers {
    directory: Arc<MemberDirectory>,
    seeds: Vec<SeedMember>,
}

impl Peers {
    /// The members in `directory`, and the seeds: those that were known at the first start.
    pub const fn new(directory: Arc<MemberDirectory>, seeds: Vec<SeedMember>) -> Self {
        Self { directory, seeds }
    }
}

impl PeerDirectory for Peers {
    fn addresses(&self, member: u64) -> Vec<PeerAddress> {
        let directory = self.directory.current();
        let urls = match directory.members.get(&member) {
            Some(member) => &member.peer_urls,
            None => match self.seeds.iter().find(|seed| seed.id == member) {
                Some(seed) => &seed.peer_urls,
                None => return Vec::new(),
            },
        };
        urls.iter()
            .filter_map(|url| ListenUrl::parse(url).ok())
            .map(|url| address_of(&url))
            .collect()
    }

    fn is_removed(&self, member: u64) -> bool {
        self.directory.current().removed.contains(&member)
    }

    fn is_member(&self, member: u64) -> bool {
        let directory = self.directory.current();
        directory.members.contains_key(&member)
            || (!directory.removed.contains(&member)
                && self.seeds.iter().any(|seed| seed.id == member))
    }
}

impl Member {
    /// Returns whether a request for this member id is for this member. 0: the one that the client called.
    pub(crate) fn is_this_member(&self, id: u64) -> bool {
        id == 0 || id == self.replication.member_id
    }

    /// Passes a request on to another member, and returns its response. The caller has checked what the client may
    /// do.
    ///
    /// # Errors
    /// `member not found`, the other member's error, or that it does not respond.
    pub(crate) async fn call_member<T: Message + Default>(
        &self,
        member: u64,
        call: PeerCall,
        body: Bytes,
        timeout: Duration,
    ) -> Result<T, RequestError> {
        // Each called member keeps a connection, so a client must not be able to make up members.
        if !self.directory.current().members.contains_key(&member) {
            return Err(EtcdError::MemberNotFound.into());
        }
        let consensus = &self.replication.consensus;
        let answer = consensus.call_peer(member, call as u32, body, timeout).await;
        let answer = answer.map_err(|error| RequestError::Unknown(error.to_string()))?;
        PeerAnswer::read(answer).map_err(|error| match error {
            LeaderCallError::NotLeader => EtcdError::NotLeader.into(),
            LeaderCallError::Failed(error) => error,
        })
    }
}
