//! Changes of the members, with etcd's checks.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use futures::FutureExt;
use metastore_consensus::{ChangeError, MembershipChange, TransferError};
use metastore_data_directory::ids as identity;
use metastore_network::ListenUrl;
use metastore_proto::RequestError;
use metastore_proto::error_text::EtcdError;
use metastore_proto::internal::{
    MemberRecord, MemberUpdate, MembershipCommand, command::Request, membership_command::Change,
};
use metastore_replication::{
    APPLY_BACKLOG_ENTRIES_MAX, LeaderCallError, LeaderOnlyHandler, PeerCall,
};
use metastore_telemetry::log::Level;
use metastore_telemetry::metrics::METRICS;
use metastore_telemetry::recent::event;
use prost::Message;

use crate::Member;

/// A peer counts as connected for a change of members when it has been for this long: etcd's
/// `HealthInterval`.
const HEALTH_INTERVAL: Duration = Duration::from_secs(5);
/// Pause between two looks whether a new member votes.
const VOTE_PAUSE: Duration = Duration::from_millis(20);
/// How often a leader looks for new members that can have their votes.
const VOTE_INTERVAL: Duration = Duration::from_millis(200);

impl LeaderOnlyHandler<MembershipCommand> for Member {
    async fn answer(&self, command: &MembershipCommand) -> Result<(), LeaderCallError> {
        let changed = self.change_membership_here(command).await;
        if matches!(command.change, Some(Change::Promote(_))) {
            match &changed {
                Ok(()) => METRICS.learner_promote_successes.inc(),
                Err(LeaderCallError::NotLeader) => {}
                Err(LeaderCallError::Failed(error)) => {
                    METRICS.learner_promote_failures.with_label_values(&[error.to_string()]).inc()
                }
            }
        }
        changed
    }
}

impl Member {
    /// Adds a member with these peer URLs; returns it and all members.
    ///
    /// # Errors
    /// As etcd's MemberAdd.
    pub async fn add_member(
        &self,
        peer_urls: &[String],
        is_learner: bool,
    ) -> Result<(MemberRecord, Vec<MemberRecord>), RequestError> {
        let peer_urls = parse_peer_urls(peer_urls)?;
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        let member = MemberRecord {
            // etcd leaves the cluster token out of the ids of members that are added later.
            id: identity::added_member_id(&peer_urls, "", now.cast_signed()),
            name: String::new(),
            peer_urls,
            client_urls: Vec::new(),
            is_learner,
        };
        let members = self.change_members(Change::Add(member.clone())).await?;
        Ok((member, members))
    }

    /// Removes a member; returns the remaining ones.
    ///
    /// # Errors
    /// As etcd's MemberRemove.
    pub async fn remove_member(&self, id: u64) -> Result<Vec<MemberRecord>, RequestError> {
        self.change_members(Change::Remove(id)).await
    }

    /// Makes a learner a voter; returns all members.
    ///
    /// # Errors
    /// As etcd's MemberPromote.
    pub async fn promote_member(&self, id: u64) -> Result<Vec<MemberRecord>, RequestError> {
        self.change_members(Change::Promote(id)).await
    }

    /// Gives a member new peer URLs; returns all members.
    ///
    /// # Errors
    /// As etcd's MemberUpdate.
    pub async fn update_member(
        &self,
        id: u64,
        peer_urls: Vec<String>,
    ) -> Result<Vec<MemberRecord>, RequestError> {
        let request = Request::MemberUpdate(MemberUpdate { id, peer_urls });
        self.replication.check_backlog(APPLY_BACKLOG_ENTRIES_MAX)?;
        let answer = self.answers().register();
        let command = self.replication.encode(request, &answer, "", 0)?;
        Ok(self.replication.submit_patiently(command, answer).await??)
    }

    /// Has the leader with this id make another voter the leader. 0: this member leads.
    ///
    /// # Errors
    /// As [`move_leader`](Self::move_leader), and that the member does not respond.
    pub async fn move_leader_from(&self, leader: u64, target: u64) -> Result<(), RequestError> {
        if self.is_this_member(leader) {
            return self.move_leader(target).await;
        }
        let target = Bytes::copy_from_slice(&target.to_be_bytes());
        let patience = self.replication.request_timeout();
        self.call_member(leader, PeerCall::MoveLeader, target, patience).await
    }

    /// Makes another voter the leader, as etcd's MoveLeader.
    ///
    /// # Errors
    /// `not leader`, `bad leader transferee`, `request timed out`.
    pub async fn move_leader(&self, target: u64) -> Result<(), RequestError> {
        if !self.replication.is_leader() {
            return Err(EtcdError::NotLeader.into());
        }
        let directory = self.directory.current();
        if directory.members.get(&target).is_none_or(|member| member.is_learner) {
            return Err(EtcdError::BadLeaderTransferee.into());
        }
        if target == self.replication.member_id {
            return Ok(());
        }
        let patience = self.replication.request_timeout();
        // A new member is listed as a voter some moments before it votes.
        let has_vote = async {
            while !self.replication.consensus.voters().contains(&target)
                && self.replication.pause(VOTE_PAUSE).await
            {}
        };
        // When it gets no vote, the transfer fails and reports it.
        let _ = tokio::time::timeout(patience, has_vote).await;
        match self.replication.consensus.transfer_leader(target, patience).await {
            Ok(()) => Ok(()),
            Err(TransferError::NotLeader { .. }) => Err(EtcdError::NotLeader.into()),
            Err(_) => Err(RequestError::Unknown(
                "etcdserver: request timed out, leader transfer took too long".to_owned(),
            )),
        }
    }

    /// Has a change of the members made. Without a quorum, the client's timeout limits how long that
    /// takes, as in etcd; only promotions, which etcd sends to the leader, end by themselves.
    ///
    /// # Errors
    /// As etcd's Member calls.
    pub async fn change_members(&self, change: Change) -> Result<Vec<MemberRecord>, RequestError> {
        // Every member of etcd judges by its own connections, and reports at once that too few are left. Here
        // the leader judges. Without a leader this member does, or the client would wait for a timeout.
        if self.replication.leader().is_none() {
            match &change {
                Change::Add(member) => self.check_may_add(member)?,
                Change::Remove(id) => self.check_may_remove(*id)?,
                Change::Promote(_) | Change::ForceSingle(_) => {}
            }
        }
        let patience = match change {
            Change::Promote(_) => self.replication.request_timeout(),
            _ => Duration::MAX,
        };
        let begun = self.replication.consensus.applied_term();
        let mut result = self.answers().register();
        let command = MembershipCommand {
            origin_member: self.replication.member_id,
            request_id: result.id(),
            change: Some(change.clone()),
        };
        let answer = self.replication.ask_leader(&command, self, patience).await;
        // The leader makes a change once. When its response is lost it is asked again, and reports that the new
        // member exists already. So what the change became is what applying it here gave.
        let mut applied = result.wait().now_or_never().flatten();
        if applied.is_none() && (answer.is_ok() || self.replication.leader().is_some()) {
            let caught_up = self.replication.catch_up_with_leader().await;
            applied = result.wait().now_or_never().flatten();
            if applied.is_none() && answer.is_ok() {
                // The change is made, and the list here may be from before it.
                caught_up?;
            }
        }
        match (applied, answer) {
            (Some(Ok(members)), _) => Ok(members),
            (Some(Err(error)), _) => Err(error.into()),
            // It came with a snapshot.
            (None, Ok(())) => Ok(self.directory.list()),
            (None, Err(error)) => {
                let now = self.replication.consensus.applied_term();
                match now.has_snapshot_since(begun) && self.directory.current().shows(&change) {
                    true => Ok(self.directory.list()),
                    false => Err(error),
                }
            }
        }
    }

    async fn change_membership_here(
        &self,
        command: &MembershipCommand,
    ) -> Result<(), LeaderCallError> {
        let Some(change) = &command.change else {
            return Err(RequestError::Unknown("an empty member change".to_owned()).into());
        };
        if !self.replication.is_leader() {
            return Err(LeaderCallError::NotLeader);
        }
        let consensus_change = match self.check_change(change) {
            // This depends on connections, and a response from a quorum would not come.
            Err(LeaderCallError::Failed(RequestError::Etcd(EtcdError::Unhealthy))) => {
                return Err(EtcdError::Unhealthy.into());
            }
            // The leader before, or a newer one, may have made changes that are not applied here yet.
            Err(LeaderCallError::Failed(_)) => {
                self.replication.catch_up_with_leader().await?;
                self.check_change(change)?
            }
            checked => checked?,
        };
        match self
            .replication
            .consensus
            .change_membership(consensus_change, command.encode_to_vec().into())
            .await
        {
            Ok(_) => {
                note_change(change);
                Ok(())
            }
            // Another leader may have the response, or this one when the previous change is done.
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

    /// Returns what consensus has to do for a change, if the members allow it.
    fn check_change(&self, change: &Change) -> Result<MembershipChange, LeaderCallError> {
        let consensus_change = match change {
            Change::Add(member) => {
                self.check_may_add(member)?;
                // A change of the voters counts here from the entry on that makes it, in etcd only when the old
                // quorum has agreed. A member that cannot be started before its addition is committed must not
                // be needed to commit it: it gets the log first, and its vote from `give_votes` when it is there.
                MembershipChange::AddLearner(member.id)
            }
            Change::Remove(id) => {
                self.check_may_remove(*id)?;
                MembershipChange::Remove(*id)
            }
            Change::Promote(id) => {
                self.check_may_promote(*id)?;
                MembershipChange::Promote(*id)
            }
            Change::ForceSingle(_) => return Err(EtcdError::MemberNotFound.into()),
        };
        let directory = self.directory.current();
        directory.check_change(change, self.options.learners_max)?;
        Ok(consensus_change)
    }

    fn check_may_add(&self, member: &MemberRecord) -> Result<(), RequestError> {
        if !self.options.strict_reconfig_check {
            return Ok(());
        }
        if !member.is_learner && !self.enough_started_with_a_new_voter() {
            return Err(EtcdError::MemberNotEnoughStarted.into());
        }
        // The new member counts as unavailable: without it a quorum of the larger cluster must be
        // connected (`isConnectedToQuorumAfterAddingNewMemberSince`).
        let voters = self.voter_ids();
        let quorum = quorum_of(voters.len() + 1);
        let alone = voters.len() == 1;
        if !alone && self.replication.connected_since(HEALTH_INTERVAL, &voters) < quorum {
            return Err(EtcdError::Unhealthy.into());
        }
        Ok(())
    }

    /// The members that were added as voters, have no vote yet, and have come so far that they can have it.
    fn waiting_for_votes(&self) -> Vec<u64> {
        let directory = self.directory.current();
        let voters = self.replication.consensus.voters();
        directory
            .voters()
            .map(|member| member.id)
            .filter(|id| !voters.contains(id))
            .filter(|id| self.replication.contacts.active_for(*id).is_some())
            .filter(|id| self.replication.consensus.has_caught_up(*id) == Some(true))
            .collect()
    }

    fn enough_started_with_a_new_voter(&self) -> bool {
        let (started, voters) = self.started_voters(None);
        // Adding a second member to a cluster of one must be possible, or it could never grow.
        let members = voters + 1;
        (started == 1 && members == 2) || started >= quorum_of(members)
    }

    fn check_may_promote(&self, id: u64) -> Result<(), LeaderCallError> {
        match self.replication.consensus.has_caught_up(id) {
            Some(true) => {}
            Some(false) => return Err(EtcdError::LearnerNotReady.into()),
            // A new leader does not have the progress of the members yet.
            None if self.directory.current().members.contains_key(&id) => {
                return Err(LeaderCallError::NotLeader);
            }
            None => return Err(EtcdError::MemberNotFound.into()),
        }
        if !self.options.strict_reconfig_check {
            return Ok(());
        }
        // The learner counts as a started voter of the future quorum.
        let (started, voters) = self.started_voters(None);
        let members = voters + 1;
        if started + 1 < members / 2 + 1 {
            return Err(EtcdError::MemberNotEnoughStarted.into());
        }
        Ok(())
    }

    fn check_may_remove(&self, id: u64) -> Result<(), RequestError> {
        if !self.options.strict_reconfig_check {
            return Ok(());
        }
        let directory = self.directory.current();
        // A learner has no part in the quorum, and an unknown id is refused later, by its name.
        if directory.members.get(&id).is_none_or(|member| member.is_learner) {
            return Ok(());
        }
        let (started, voters) = self.started_voters(Some(id));
        if started < voters / 2 + 1 {
            return Err(EtcdError::MemberNotEnoughStarted.into());
        }
        let inactive =
            id != self.replication.member_id && self.replication.contacts.active_for(id).is_none();
        if inactive {
            // It is down already, so the quorum that works does not need it.
            return Ok(());
        }
        let voters = self.voter_ids();
        let connected = self.replication.connected_since(HEALTH_INTERVAL, &voters);
        if connected.saturating_sub(1) < 1 + (voters.len() - 1) / 2 {
            return Err(EtcdError::Unhealthy.into());
        }
        Ok(())
    }

    fn voter_ids(&self) -> BTreeSet<u64> {
        self.directory.current().voters().map(|member| member.id).collect()
    }

    /// How many voters have started (published a name), and how many there are, without `except`.
    fn started_voters(&self, except: Option<u64>) -> (usize, usize) {
        let directory = self.directory.current();
        let voters: Vec<_> =
            directory.voters().filter(|member| Some(member.id) != except).collect();
        let started = voters.iter().filter(|member| !member.name.is_empty()).count();
        (started, voters.len())
    }
}

/// The URLs of a request, checked and sorted.
///
/// # Errors
/// `given member URLs are invalid`.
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

/// Gives members that were added as voters their votes when they have come, while this member leads.
pub async fn give_votes(member: Arc<Member>) {
    while member.replication.pause(VOTE_INTERVAL).await {
        if !member.replication.is_leader() {
            continue;
        }
        for id in member.waiting_for_votes() {
            let change = MembershipChange::Promote(id);
            // The entry has no command, so it has no response to look at. A failed attempt is repeated later.
            let _ = member.replication.consensus.change_membership(change, Bytes::new()).await;
            if member.replication.consensus.voters().contains(&id) {
                tracing::info!(
                    "member-id" = format!("{id:x}"),
                    "the new member has caught up, and votes from now on"
                );
            }
        }
    }
}

/// Keeps a change of the members as an event.
fn note_change(change: &Change) {
    let text = match change {
        Change::Add(member) => format!("{:x} added", member.id),
        Change::Remove(id) => format!("{id:x} removed"),
        Change::Promote(id) => format!("{id:x} has a vote now"),
        Change::ForceSingle(_) => return,
    };
    event(Level::Info, text);
}

/// The quorum of this many voters.
fn quorum_of(voters: usize) -> usize {
    voters / 2 + 1
}
