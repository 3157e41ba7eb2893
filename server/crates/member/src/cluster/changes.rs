//! Membership changes, with etcd's safety checks.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use futures::FutureExt;
use futures::future::join_all;
use metastore_consensus::{ChangeError, MembershipChange, TransferError};
use metastore_data_directory::ids;
use metastore_network::ListenUrl;
use metastore_proto::error_text::EtcdError;
use metastore_proto::internal::{
    MemberRecord, MemberUpdate, MembershipCommand, command::Request, membership_command::Change,
};
use metastore_proto::{MemberId, RequestError};
use metastore_raft_client::{
    APPLY_BACKLOG_ENTRIES_MAX, LeaderCallError, LeaderOnlyHandler, PeerCall,
};
use metastore_telemetry::log::Level;
use metastore_telemetry::metrics::METRICS;
use metastore_telemetry::recent::event;
use prost::Message;

use crate::Member;

/// How long a peer must have been connected before the quorum checks count it as healthy: etcd's
/// `HealthInterval`.
const HEALTH_INTERVAL: Duration = Duration::from_secs(5);
/// How often to check whether a new member has become a voter.
const VOTER_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How often the leader checks for new members that are ready for promotion.
const PROMOTION_INTERVAL: Duration = Duration::from_millis(200);

impl LeaderOnlyHandler<MembershipCommand> for Member {
    async fn handle(&self, command: &MembershipCommand) -> Result<(), LeaderCallError> {
        let result = self.change_membership_as_leader(command).await;
        if matches!(command.change, Some(Change::Promote(_))) {
            match &result {
                Ok(()) => METRICS.learner_promote_successes.inc(),
                Err(LeaderCallError::NotLeader) => {}
                Err(LeaderCallError::Failed(error)) => METRICS
                    .learner_promote_failures
                    .with_label_values(&[error.to_string()])
                    .inc(),
            }
        }
        result
    }
}

impl Member {
    /// Adds a member with these peer URLs. Returns the new member and the member list.
    ///
    /// # Errors
    /// `MemberBadURLs`, `PeerURLExist` or `TooManyLearners`: fix the request. For other errors, see
    /// [`Self::change_members`].
    pub async fn add_member(
        &self,
        peer_urls: &[String],
        is_learner: bool,
    ) -> Result<(MemberRecord, Vec<MemberRecord>), RequestError> {
        let peer_urls = parse_peer_urls(peer_urls)?;
        let now = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default()
            .as_secs();
        let member = MemberRecord {
            // etcd omits the cluster token from the IDs of members added later.
            id: ids::added_member_id(&peer_urls, "", now.cast_signed()).0,
            name: String::new(),
            peer_urls,
            client_urls: Vec::new(),
            is_learner,
        };
        let members = self.change_members(Change::Add(member.clone())).await?;
        Ok((member, members))
    }

    /// Removes a member and returns the member list.
    ///
    /// # Errors
    /// `MemberNotFound` if the ID is wrong or was already removed. For other errors, see
    /// [`Self::change_members`].
    pub async fn remove_member(&self, id: MemberId) -> Result<Vec<MemberRecord>, RequestError> {
        self.change_members(Change::Remove(id.0)).await
    }

    /// Promotes a learner to voter and returns the member list.
    ///
    /// # Errors
    /// `MemberNotFound`, `MemberNotLearner`, or `LearnerNotReady`, which can be retried once the
    /// learner catches up.
    pub async fn promote_member(&self, id: MemberId) -> Result<Vec<MemberRecord>, RequestError> {
        self.change_members(Change::Promote(id.0)).await
    }

    /// Updates a member's peer URLs and returns the member list.
    ///
    /// # Errors
    /// `MemberNotFound` or `PeerURLExist`: fix the request. `RequestTooManyRequests`: retry with
    /// backoff. After `Stopped`, the outcome is unknown.
    pub async fn update_member(
        &self,
        id: MemberId,
        peer_urls: Vec<String>,
    ) -> Result<Vec<MemberRecord>, RequestError> {
        let request = Request::MemberUpdate(MemberUpdate {
            id: id.0,
            peer_urls,
        });
        self.replication.check_backlog(APPLY_BACKLOG_ENTRIES_MAX)?;
        let pending = self.pending_requests().register();
        let command = self.replication.encode(request, &pending, "", 0)?;
        Ok(self
            .replication
            .submit_without_timeout(command, pending)
            .await??)
    }

    /// Asks `leader` to transfer leadership to `target`. A `leader` of 0 means this member.
    ///
    /// # Errors
    /// `NotLeader`, `BadLeaderTransferee` or `MemberNotFound`: fix the IDs. After `Unknown`, check
    /// which member leads.
    pub async fn move_leader_from(
        &self,
        leader: MemberId,
        target: MemberId,
    ) -> Result<(), RequestError> {
        if self.is_this_member(leader) {
            return self.move_leader(target).await;
        }
        let target = Bytes::copy_from_slice(&target.0.to_be_bytes());
        let timeout = self.replication.request_timeout();
        self.call_member(leader, PeerCall::MoveLeader, target, timeout)
            .await
    }

    /// Transfers leadership to another voter, like etcd's MoveLeader.
    ///
    /// # Errors
    /// `NotLeader`: retry on the leader. `BadLeaderTransferee`: choose a voter. After `Unknown`,
    /// check which member leads.
    pub async fn move_leader(&self, target: MemberId) -> Result<(), RequestError> {
        if !self.replication.is_leader() {
            return Err(EtcdError::NotLeader.into());
        }
        let member_list = self.member_list.current();
        if member_list
            .members
            .get(&target)
            .is_none_or(|member| member.is_learner)
        {
            return Err(EtcdError::BadLeaderTransferee.into());
        }
        if target == self.replication.member_id {
            return Ok(());
        }

        let timeout = self.replication.request_timeout();
        // A new member is listed as a voter shortly before Raft promotes it.
        let wait_until_voter = async {
            while !self.replication.consensus.voters().contains(&target)
                && self.replication.sleep(VOTER_POLL_INTERVAL).await
            {}
        };
        // If `target` is not promoted in time, the leadership transfer below fails.
        let _ = tokio::time::timeout(timeout, wait_until_voter).await;

        match self
            .replication
            .consensus
            .transfer_leader(target, timeout)
            .await
        {
            Ok(()) => {
                // As in etcd, a `Status` call after the response names the new leader. The transfer
                // has succeeded even if this wait fails.
                let mut status = self.replication.watch_status();
                let published = status.wait_for(|status| status.leader == Some(target));
                let _ = tokio::time::timeout(self.replication.election_timeout(), published).await;
                Ok(())
            }
            Err(TransferError::NotLeader { .. }) => Err(EtcdError::NotLeader.into()),
            Err(_) => Err(RequestError::Unknown(
                "etcdserver: request timed out, leader transfer took too long".to_owned(),
            )),
        }
    }

    /// Proposes a membership change and returns the member list. As in etcd's
    /// `EtcdServer.PromoteMember`, only promotions have a server-side timeout. Without a quorum,
    /// other changes wait until the client's deadline.
    ///
    /// # Errors
    /// `MemberNotEnoughStarted` or `Unhealthy` if the change could cause quorum loss, or a
    /// validation error such as `MemberNotFound`. After a timeout or `Stopped`, the outcome is
    /// unknown: check the member list.
    pub async fn change_members(&self, change: Change) -> Result<Vec<MemberRecord>, RequestError> {
        // The leader runs the quorum checks. If there is no leader, run them on this member, so
        // that the request fails fast instead of timing out. etcd's `mayAddMember` and
        // `mayRemoveMember` also run locally.
        if self.replication.leader().is_none() {
            match &change {
                Change::Add(member) => self.check_can_add(member).await?,
                Change::Remove(id) => self.check_can_remove(MemberId(*id)).await?,
                Change::Promote(_) | Change::ForceSingle(_) => {}
            }
        }

        let timeout = match change {
            Change::Promote(_) => self.replication.request_timeout(),
            _ => Duration::MAX,
        };
        let applied_before = self.replication.consensus.applied_term();
        let mut pending = self.pending_requests().register();
        let command = MembershipCommand {
            origin_member: self.replication.member_id.0,
            request_id: pending.id(),
            change: Some(change.clone()),
        };
        let response = self.replication.call_leader(&command, self, timeout).await;

        // Membership changes are not idempotent: if the response is lost, the retry fails with
        // "member exists". So the local apply result is authoritative.
        let mut apply_result = pending.wait().now_or_never().flatten();
        if apply_result.is_none() && (response.is_ok() || self.replication.leader().is_some()) {
            let caught_up = self.replication.catch_up_with_leader().await;
            apply_result = pending.wait().now_or_never().flatten();
            if apply_result.is_none() && response.is_ok() {
                // The change succeeded, but the local member list may not reflect it yet.
                caught_up?;
            }
        }

        match (apply_result, response) {
            (Some(Ok(members)), _) => Ok(members),
            (Some(Err(error)), _) => Err(error.into()),
            // This member received the change as part of a Raft snapshot, so there is no local
            // apply result.
            (None, Ok(())) => Ok(self.member_list.list()),
            (None, Err(error)) => {
                let applied_after = self.replication.consensus.applied_term();
                let has_snapshot = applied_after.has_snapshot_since(applied_before);
                if has_snapshot && self.member_list.current().is_change_applied(&change) {
                    Ok(self.member_list.list())
                } else {
                    Err(error)
                }
            }
        }
    }

    async fn change_membership_as_leader(
        &self,
        command: &MembershipCommand,
    ) -> Result<(), LeaderCallError> {
        let Some(change) = &command.change else {
            return Err(RequestError::Unknown("empty membership change".to_owned()).into());
        };
        if !self.replication.is_leader() {
            return Err(LeaderCallError::NotLeader);
        }

        let consensus_change = match self.check_change(change).await {
            // Too few peers are connected. Applying more entries would not change that, so do not
            // check again.
            Err(LeaderCallError::Failed(RequestError::Etcd(EtcdError::Unhealthy))) => {
                return Err(EtcdError::Unhealthy.into());
            }
            // Another leader may have made changes that are not applied here yet.
            Err(LeaderCallError::Failed(_)) => {
                self.replication.catch_up_with_leader().await?;
                self.check_change(change).await?
            }
            checked => checked?,
        };

        if let Change::Remove(id) = change {
            self.announce_removal(MemberId(*id)).await;
            // Check again, because another member may have failed during the announcement.
            self.check_change(change).await?;
        }

        match self
            .replication
            .consensus
            .change_membership(consensus_change, command.encode_to_vec().into())
            .await
        {
            Ok(_) => {
                record_event(change);
                Ok(())
            }
            // `NotLeader` makes the caller retry. The change may succeed on a new leader, or on
            // this leader once the previous change is done.
            Err(
                ChangeError::NotLeader { .. }
                | ChangeError::InProgress
                | ChangeError::Unknown
                | ChangeError::TimedOut
                | ChangeError::Stopped,
            ) => Err(LeaderCallError::NotLeader),
            Err(ChangeError::Exists(_)) => Err(EtcdError::MemberExist.into()),
            Err(ChangeError::NotFound(_)) => Err(EtcdError::MemberNotFound.into()),
            Err(ChangeError::NotLearner(_)) => Err(EtcdError::MemberNotLearner.into()),
            Err(error @ ChangeError::LastVoter) => {
                Err(RequestError::Unknown(error.to_string()).into())
            }
        }
    }

    /// Gives a member the chance to finish its clients' requests. Once it has been removed, it
    /// cannot learn whether their writes were committed.
    async fn announce_removal(&self, id: MemberId) {
        if id == self.replication.member_id {
            return self.prepare_for_removal().await;
        }

        if self.is_connected(id) {
            let call = PeerCall::PrepareForRemoval as u32;
            let timeout = 2 * self.replication.election_timeout();
            let consensus = &self.replication.consensus;
            // A member that does not respond is removed all the same.
            let _ = consensus.call_peer(id, call, Bytes::new(), timeout).await;
        }
    }

    /// Makes this member's clients reconnect to other members, and waits briefly for their requests
    /// in flight.
    pub(crate) async fn prepare_for_removal(&self) {
        let is_serving_clients = self.removal_announced.send(()).is_ok();
        if !is_serving_clients {
            return;
        }

        let timeout = self.replication.election_timeout();
        tokio::time::sleep(timeout / 2).await;
        // The removal goes ahead whatever the outcome.
        let _ = tokio::time::timeout(timeout, self.replication.catch_up_with_leader()).await;
    }

    /// Validates a change and translates it into a Raft membership change.
    async fn check_change(&self, change: &Change) -> Result<MembershipChange, LeaderCallError> {
        let consensus_change = match change {
            Change::Add(member) => {
                self.check_can_add(member).await?;
                // In openraft a membership takes effect when appended, in etcd only when committed.
                // A new member cannot start until its addition is committed, so it must not count
                // towards the quorum for that commit. It joins as a learner, and
                // `auto_promote_learners` promotes it once it has caught up.
                MembershipChange::AddLearner(member.id())
            }
            Change::Remove(id) => {
                self.check_can_remove(MemberId(*id)).await?;
                MembershipChange::Remove(MemberId(*id))
            }
            Change::Promote(id) => {
                self.check_can_promote(MemberId(*id)).await?;
                MembershipChange::Promote(MemberId(*id))
            }
            Change::ForceSingle(_) => return Err(EtcdError::MemberNotFound.into()),
        };
        let member_list = self.member_list.current();
        member_list.check_change(change, self.options.learners_max)?;
        Ok(consensus_change)
    }

    async fn check_can_add(&self, member: &MemberRecord) -> Result<(), RequestError> {
        if !self.options.strict_reconfig_check {
            return Ok(());
        }
        if !member.is_learner && !self.has_started_quorum_after_adding_voter() {
            return Err(EtcdError::MemberNotEnoughStarted.into());
        }
        // The new member counts as unavailable, so a quorum of the larger cluster must be connected
        // without it (etcd's `isConnectedToQuorumAfterAddingNewMemberSince`).
        let voters = self.voter_ids();
        let quorum = quorum_size(voters.len() + 1);
        if voters.len() == 1 {
            return Ok(());
        }
        let healthy = self.healthy_members(&voters).await;
        if self
            .replication
            .count_connected_for(HEALTH_INTERVAL, &healthy)
            < quorum
        {
            return Err(EtcdError::Unhealthy.into());
        }
        Ok(())
    }

    /// Members that were added as voters, are still Raft learners, and have caught up.
    fn ready_for_promotion(&self) -> Vec<MemberId> {
        let member_list = self.member_list.current();
        let raft_voters = self.replication.consensus.voters();
        member_list
            .voters()
            // Until a member has published its name or client URLs, it is allowed to join again
            // with an empty data directory. That is only safe if it has never voted.
            .filter(|member| !member.name.is_empty() || !member.client_urls.is_empty())
            .map(|member| member.id())
            .filter(|id| !raft_voters.contains(id))
            .filter(|id| self.replication.peer_health.active_for(*id).is_some())
            .filter(|id| self.replication.consensus.has_caught_up(*id) == Some(true))
            .collect()
    }

    fn has_started_quorum_after_adding_voter(&self) -> bool {
        let (started, voters) = self.voter_counts(None);
        // Adding a second member to a cluster of one must be possible, or it could never grow.
        let voters_after = voters + 1;
        (started == 1 && voters_after == 2) || started >= quorum_size(voters_after)
    }

    async fn check_can_promote(&self, id: MemberId) -> Result<(), LeaderCallError> {
        match self.replication.consensus.has_caught_up(id) {
            Some(true) => {}
            Some(false) => return Err(EtcdError::LearnerNotReady.into()),
            // A new leader has no replication progress yet.
            None if self.member_list.current().members.contains_key(&id) => {
                return Err(LeaderCallError::NotLeader);
            }
            None => return Err(EtcdError::MemberNotFound.into()),
        }
        if !self.options.strict_reconfig_check {
            return Ok(());
        }
        if self.member_list.is_learner(id) && !self.is_healthy(id).await {
            return Err(EtcdError::LearnerNotReady.into());
        }
        // The learner counts as a started voter of the future quorum.
        let (started, voters) = self.voter_counts(None);
        let voters_after = voters + 1;
        if started + 1 < quorum_size(voters_after) {
            return Err(EtcdError::MemberNotEnoughStarted.into());
        }
        Ok(())
    }

    async fn check_can_remove(&self, id: MemberId) -> Result<(), RequestError> {
        if !self.options.strict_reconfig_check {
            return Ok(());
        }
        let member_list = self.member_list.current();
        // A learner does not affect the quorum, and an unknown ID is rejected later with its own
        // error.
        if member_list
            .members
            .get(&id)
            .is_none_or(|member| member.is_learner)
        {
            return Ok(());
        }
        let (started, voters) = self.voter_counts(Some(id));
        if started < quorum_size(voters) {
            return Err(EtcdError::MemberNotEnoughStarted.into());
        }

        let is_down = !self.is_connected(id);
        // The member list includes new voters that cannot vote yet, so check Raft's voters too.
        for mut voters in [self.voter_ids(), self.replication.consensus.voters()] {
            if !voters.remove(&id) {
                continue;
            }
            let quorum = quorum_size(voters.len());
            let mut healthy = self.healthy_members(&voters).await;
            let is_safe = if is_down {
                // As in etcd's `mayRemoveMember`, a member that is down can always be removed. But
                // a member under repair cannot help to commit the removal, and its repair would in
                // turn wait for that commit.
                let connected = voters
                    .iter()
                    .filter(|voter| self.is_connected(**voter))
                    .count();
                healthy.len() >= quorum.min(connected)
            } else {
                healthy.insert(id);
                self.replication
                    .count_connected_for(HEALTH_INTERVAL, &healthy)
                    > quorum
            };
            if !is_safe {
                return Err(EtcdError::Unhealthy.into());
            }
        }
        Ok(())
    }

    fn is_connected(&self, id: MemberId) -> bool {
        id == self.replication.member_id || self.replication.peer_health.active_for(id).is_some()
    }

    /// Those of `members` that are connected and [healthy](Self::is_healthy).
    async fn healthy_members(&self, members: &BTreeSet<MemberId>) -> BTreeSet<MemberId> {
        let checks = members.iter().copied().map(|id| async move {
            (self.is_connected(id) && self.is_healthy(id).await).then_some(id)
        });
        join_all(checks).await.into_iter().flatten().collect()
    }

    fn voter_ids(&self) -> BTreeSet<MemberId> {
        self.member_list
            .current()
            .voters()
            .map(|member| member.id())
            .collect()
    }

    /// Returns the number of started voters and the number of all voters, both excluding `except`.
    /// A voter has started once the member list has its name.
    fn voter_counts(&self, except: Option<MemberId>) -> (usize, usize) {
        let member_list = self.member_list.current();
        let voters: Vec<_> = member_list
            .voters()
            .filter(|member| Some(member.id()) != except)
            .collect();
        let started = voters
            .iter()
            .filter(|member| !member.name.is_empty())
            .count();
        (started, voters.len())
    }
}

/// Validates and sorts the peer URLs of a request.
///
/// # Errors
/// [`EtcdError::MemberBadURLs`] if the list is empty or a URL is invalid.
pub fn parse_peer_urls(urls: &[String]) -> Result<Vec<String>, EtcdError> {
    if urls.is_empty() {
        return Err(EtcdError::MemberBadURLs);
    }
    let mut parsed = urls
        .iter()
        .map(|url| ListenUrl::parse(url).map(|url| url.to_string()))
        .collect::<Result<Vec<_>, _>>()
        .map_err(|_| EtcdError::MemberBadURLs)?;
    parsed.sort();
    Ok(parsed)
}

/// On the leader, promotes members that were added as voters once they have caught up.
pub async fn auto_promote_learners(member: Arc<Member>) {
    while member.replication.sleep(PROMOTION_INTERVAL).await {
        if !member.replication.is_leader() {
            continue;
        }
        for id in member.ready_for_promotion() {
            if !member.is_healthy(id).await {
                continue;
            }
            let change = MembershipChange::Promote(id);
            // The entry has no command, so there is no result to check. Failures are retried on the
            // next tick.
            let _ = member
                .replication
                .consensus
                .change_membership(change, Bytes::new())
                .await;
            if member.replication.consensus.voters().contains(&id) {
                tracing::info!(
                    "member-id" = format!("{id:x}"),
                    "the new member has caught up and is now a voter"
                );
            }
        }
    }
}

fn record_event(change: &Change) {
    let text = match change {
        Change::Add(member) => format!("{:x} added", member.id),
        Change::Remove(id) => format!("{id:x} removed"),
        Change::Promote(id) => format!("{id:x} promoted to voter"),
        Change::ForceSingle(_) => return,
    };
    event(Level::Info, text);
}

fn quorum_size(voters: usize) -> usize {
    voters / 2 + 1
}
