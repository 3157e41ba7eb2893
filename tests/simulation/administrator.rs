//! A workload that keeps adding, promoting and removing members, and transferring leadership.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use metastore_data_directory::members::MemberList;
use metastore_proto::error_text::EtcdError;
use metastore_proto::internal::{MemberRecord, membership_command::Change};
use metastore_proto::{MemberId, RequestError};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::seq::IteratorRandom;
use rand::{RngExt, SeedableRng};

use crate::SimulationPlan;
use crate::clients::{Shared, invoke, invoke_with_timeout};
use crate::member::{Endpoint, peer_url};

/// The highest member ID. IDs are never reused, so this limits how many members a simulation can
/// add.
pub(crate) const MEMBER_ID_MAX: u64 = 16;
/// Maximum delay between changes, in milliseconds.
const DELAY_MS_MAX: u64 = 700;
const VOTERS_MAX: usize = 5;
const LEARNERS_MAX: usize = 1;
const CHANGE_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_DELAY: Duration = Duration::from_millis(25);
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(1);

/// The administrator's planned and completed changes.
#[derive(Default)]
pub(crate) struct MembershipChanges {
    /// Set to stop the random changes. The administrator then adds
    /// `SimulationPlan::final_additions` members.
    pub(crate) stop: AtomicBool,
    /// Set once the final additions are done.
    pub(crate) finished: AtomicBool,
    /// New members to start, each with the member IDs of its initial cluster.
    pub(crate) pending_starts: Mutex<Vec<(u64, Vec<u64>)>>,
    /// Members whose removal was requested. No others may be removed.
    pub(crate) removals: Mutex<BTreeSet<u64>>,
    /// Changes that a member acknowledged.
    pub(crate) acknowledged: Mutex<Vec<Change>>,
}

struct Administrator {
    shared: Arc<Shared>,
    plan: SimulationPlan,
    random: StdRng,
    last_id: u64,
    /// The last observed member IDs.
    members: Vec<u64>,
    /// All requested changes, whatever their outcome.
    requested_changes: Vec<Change>,
}

/// Makes random changes until all faults are healed. Then adds the final members.
pub(crate) async fn administrator(shared: Arc<Shared>, plan: SimulationPlan, seed: u64) {
    let mut administrator = Administrator {
        shared: shared.clone(),
        plan,
        random: StdRng::seed_from_u64(!seed),
        last_id: plan.initial_members,
        members: Vec::new(),
        requested_changes: Vec::new(),
    };
    while !shared.membership.stop.load(Ordering::Relaxed) {
        let delay = administrator.random.random_range(1..=DELAY_MS_MAX);
        tokio::time::sleep(Duration::from_millis(delay)).await;
        if plan.has_faults && plan.changes_members {
            administrator.random_change().await;
        }
    }
    for _ in 0..plan.final_additions {
        administrator.scale_up().await;
    }
    shared.membership.finished.store(true, Ordering::Relaxed);
}

impl Administrator {
    async fn random_change(&mut self) {
        let Some(members) = self.members().await else {
            return;
        };
        if members.members.is_empty() {
            return;
        }

        let voters: Vec<u64> = members.voters().map(|member| member.id).collect();
        let learners = members.members.len() - voters.len();
        let target = self.random.random_range(0..members.members.len());
        let target = members
            .members
            .keys()
            .nth(target)
            .expect("an index in range")
            .0;

        match self.random.random_range(0..10) {
            0..4 if self.last_id < MEMBER_ID_MAX - self.plan.final_additions => {
                let learner = self.random.random_bool(0.5);
                if learner && learners < LEARNERS_MAX || !learner && voters.len() < VOTERS_MAX {
                    self.last_id += 1;
                    self.add(self.last_id, &members, learner).await;
                }
            }
            4..6 => {
                if let Some(learner) = members.members.values().find(|member| member.is_learner) {
                    self.promote(learner.id).await;
                }
            }
            6..8 => self.remove(target).await,
            // Make the newest voter the leader, so that a member that joined from a snapshot has to
            // send that snapshot to others.
            8 => {
                self.move_leader(voters.last().copied().unwrap_or(target))
                    .await
            }
            _ => self.move_leader(target).await,
        }
    }

    /// Makes the newest voter the leader, and adds another voter.
    async fn scale_up(&mut self) {
        self.last_id += 1;
        let id = self.last_id;
        loop {
            // Allow time for an election, or for the previous change.
            tokio::time::sleep(RETRY_DELAY).await;
            let Some(members) = self.members().await else {
                continue;
            };
            if members.members.contains_key(&MemberId(id)) {
                return;
            }
            let newest = members.voters().last().map(|member| member.id);
            if self.leader().await == newest {
                self.add(id, &members, false).await;
            } else if let Some(newest) = newest {
                self.move_leader(newest).await;
            }
        }
    }

    /// Picks a member to call. During fault injection, this may be a process that never joined the
    /// cluster.
    fn endpoint(&mut self) -> Endpoint {
        let is_healed = self.shared.membership.stop.load(Ordering::Relaxed);
        // Keep the filter: `choose` draws different random numbers from an iterator whose length is
        // known, which would change what every seed does.
        let candidates = self.members.iter().filter(|_| is_healed);
        match candidates.choose(&mut self.random) {
            Some(member) => self.shared.endpoints[*member as usize - 1].clone(),
            None => self.shared.random_endpoint(&mut self.random),
        }
    }

    /// Fetches the member list with a linearizable read.
    async fn members(&mut self) -> Option<Arc<MemberList>> {
        let endpoint = self.endpoint();
        let read = invoke(&endpoint, |member| {
            Box::pin(async move {
                member.replication.linearize().await.ok()?;
                Some(member.member_list.current())
            })
        });
        let members = read.await.flatten()?;
        self.members = members.members.keys().map(|id| id.0).collect();
        Some(members)
    }

    async fn add(&mut self, id: u64, members: &MemberList, is_learner: bool) {
        let record = MemberRecord {
            id,
            is_learner,
            peer_urls: vec![peer_url(id)],
            ..MemberRecord::default()
        };
        // Start the new member whatever the response is, because the change may commit even if the
        // call fails.
        let cluster = members.members.keys().map(|id| id.0).chain([id]).collect();
        self.shared
            .membership
            .pending_starts
            .lock()
            .push((id, cluster));
        let duplicate_errors = [EtcdError::MemberExist, EtcdError::PeerURLExist];
        self.change(Change::Add(record), &duplicate_errors).await;
    }

    async fn promote(&mut self, id: u64) {
        let is_being_removed = self.shared.membership.removals.lock().contains(&id);
        let duplicate_errors = if is_being_removed {
            &[][..]
        } else {
            &[EtcdError::MemberNotLearner, EtcdError::MemberNotFound]
        };
        self.change(Change::Promote(id), duplicate_errors).await;
    }

    async fn remove(&mut self, id: u64) {
        self.shared.membership.removals.lock().insert(id);
        self.change(Change::Remove(id), &[EtcdError::MemberNotFound])
            .await;
    }

    /// Sends a membership change to one member. `duplicate_errors` are the errors that mean
    /// "already applied". The simulation fails if the first request for a change returns such
    /// an error.
    async fn change(&mut self, change: Change, duplicate_errors: &[EtcdError]) {
        let is_first_request = !self.requested_changes.contains(&change);
        self.requested_changes.push(change.clone());
        let endpoint = self.endpoint();
        let request = change.clone();
        let call = invoke_with_timeout(CHANGE_TIMEOUT, &endpoint, move |member| {
            Box::pin(async move { member.change_members(request).await })
        });
        match call.await {
            Some(Ok(_)) => self.shared.membership.acknowledged.lock().push(change),
            Some(Err(RequestError::Etcd(error)))
                if is_first_request && duplicate_errors.contains(&error) =>
            {
                let failure = format!("{change:?} was requested only once, but rejected: {error}");
                self.shared.fail(failure);
            }
            // The change was legitimately rejected, or its outcome is unknown.
            Some(Err(_)) | None => {}
        }
    }

    /// The leader according to a random member.
    async fn leader(&mut self) -> Option<u64> {
        let endpoint = self.endpoint();
        let leader = invoke(&endpoint, |member| {
            Box::pin(async move { member.replication.leader() })
        });
        leader.await.flatten().map(|id| id.0)
    }

    async fn move_leader(&mut self, to: u64) {
        let Some(leader) = self.leader().await else {
            return;
        };
        let transfer = invoke(&self.shared.endpoints[leader as usize - 1], move |member| {
            Box::pin(async move {
                member
                    .replication
                    .consensus
                    .transfer_leader(MemberId(to), TRANSFER_TIMEOUT)
                    .await
            })
        });
        // The transfer may fail: the target may be a learner, or down.
        let _outcome = transfer.await;
    }
}
