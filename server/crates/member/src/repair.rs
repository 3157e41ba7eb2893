//! Gathers the facts for the [repair rule](metastore_data_directory::repair_rule), and acts on it.
//!
//! ```text
//! wait_until_repair_is_due ─► stop consensus ─► prepare_restart ─► exec ─► repair_before_start
//! ```
//!
//! If a failed read keeps a member from starting or from continuing, the same sequence begins at
//! `prepare_restart`.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use metastore_consensus::StorageHealth;
use metastore_data_directory::engines::EngineDirectory;
use metastore_data_directory::health::{CorruptionKind, Restart};
use metastore_data_directory::identity::SeedMember;
use metastore_data_directory::repair::{RepairError, Storage};
use metastore_data_directory::repair_rule::{
    Action, Leader, Obstacle, Others, RepairSource, Situation, Stage, State, can_spare, decide,
    is_available,
};
use metastore_proto::MemberId;
use metastore_proto::storage_status::is_intact;
use metastore_raft_client::PeerCall;
use tokio::time::{Instant, sleep};

use crate::reserve::HEADROOM_BYTES;
use crate::scrub::ScrubRate;
use crate::{Member, StateMachine, durability};

/// How often the health record of damaged storage is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How often the health record of intact storage is polled. That is only needed to retry a failed
/// write of the record.
const INTACT_POLL_INTERVAL: Duration = Duration::from_secs(5);
/// The delay between verifications and between attempts to start a repair, in election timeouts. It
/// leaves time for the election that follows a failed leadership transfer.
const RETRY_ELECTION_TIMEOUTS: u32 = 3;
/// How often a stopped member logs why its repair cannot begin, in election timeouts.
const WARNING_ELECTION_TIMEOUTS: u32 = 10;
/// For how many election timeouts a leader's storage counts as verified after a clean scrub. This
/// must be long enough for the damaged member to restart.
const VERIFIED_ELECTION_TIMEOUTS: u32 = 30;
/// How long a leader waits for its followers to catch up before it reports them as lagging.
const CATCH_UP_ELECTION_TIMEOUTS: u32 = 2;

/// The latest scrub that this member ran because another member needs its data.
#[derive(Clone, Copy, Default)]
pub(crate) enum SourceScrub {
    #[default]
    NotStarted,
    Running,
    PassedAt(Instant),
    FailedAt(Instant),
}

/// Resolves when the member should restart to repair itself. Meanwhile, it verifies suspect
/// storage, purges a damaged log, and transfers its leadership if the store is damaged.
pub async fn wait_until_repair_is_due(member: Arc<Member>) {
    let replication = &member.replication;
    let retry_delay = RETRY_ELECTION_TIMEOUTS * replication.election_timeout();
    // Damage that an earlier process confirmed may be gone, for example if a volume has returned.
    let mut is_inherited = member.health.state() == State::Damaged;
    let mut logged = None;
    let mut health = member.health.subscribe();
    let mut status = replication.watch_status();
    let mut is_intact = false;
    loop {
        // The status changes with the voters, and when a change to the member list is applied.
        if is_intact {
            tokio::select! {
                biased;
                () = sleep(INTACT_POLL_INTERVAL) => {}
                Ok(()) = health.changed() => {}
                Ok(()) = status.changed() => {}
            }
        }
        // Wait before scrubbing, because a failed read may be about to stop this member. The next
        // process then verifies the storage anyway.
        if !replication.sleep(POLL_INTERVAL).await {
            break;
        }

        member.record_peers();
        if std::mem::take(&mut is_inherited) || matches!(member.health.state(), State::Suspect(_)) {
            // The scrub records its result.
            let _ = member.scrub(ScrubRate::Urgent).await;
        }
        let corruption = member.health.corruption();
        is_intact = corruption.is_none();
        let Some(corruption) = corruption else {
            continue;
        };

        let kind = corruption.kind;
        let state = corruption.state;
        if kind != CorruptionKind::Log && state != State::Suspect(0) && replication.is_leader() {
            member.transfer_to_intact_voter().await;
        }

        let mut situation = Situation {
            log: member
                .health
                .log_condition(replication.consensus.log_state().last),
            lacks_space: member.lacks_space_for_purge(),
            ..member.health.situation(&corruption, Stage::Running)
        };
        if decide(&situation) == Action::AskOthers {
            situation.others = Some(member.ask_others().await);
        }
        // Meanwhile, a scrub may have passed, or a snapshot may have replaced the store.
        if member.health.state() != state {
            continue;
        }

        let action = decide(&situation);
        if let Action::Wait(obstacle) = action
            && logged.replace(obstacle) != Some(obstacle)
        {
            tracing::warn!(advice = obstacle.advice(), "postponing the storage repair");
        }
        match action {
            Action::Restart => return,
            Action::PurgeLog => member.purge_log(&corruption.reason).await,
            Action::Wait(Obstacle::UnverifiedLeader) => {}
            _ => drop(replication.sleep(retry_delay).await),
        }
    }
    std::future::pending().await
}

/// Returns whether a process that has stopped with `error` must restart. `state_machine` is given
/// if consensus has run.
pub fn prepare_restart(
    storage: &Storage,
    state_machine: Option<&StateMachine>,
    restart: Restart,
    error: &str,
) -> bool {
    // The next process can purge damaged log entries only if the store on disk has applied them, so
    // persist the store first.
    let corruption = storage.health.corruption();
    if corruption.is_some_and(|corruption| corruption.kind == CorruptionKind::Log)
        && let Some(Err(error)) = state_machine.map(StateMachine::persist)
    {
        tracing::warn!(
            %error,
            "cannot write the applied entries to disk before the restart that repairs the Raft log"
        );
    }

    // Never restart with --force-new-cluster: the new process would get the same flag, and would
    // remove the other members again.
    storage.health.record_restart(restart, error) && !storage.force_new_cluster
}

/// Repairs what made the previous process restart, or waits for a while if that is not possible.
/// The member must then try to run. `find_leaders` calls [`Member::find_repair_source`] on the
/// peers.
///
/// # Errors
/// [`RepairError::Unrepairable`] if a single member needs its administrator, or a log, engine or
/// I/O error. No data is lost.
pub async fn repair_before_start<F: Future<Output = Vec<RepairSource>>>(
    storage: &Storage,
    engines: &EngineDirectory,
    election_timeout: Duration,
    find_leaders: impl Fn() -> F,
) -> Result<(), RepairError> {
    let health = &storage.health;
    let stage = health
        .take_restart()
        .map_or(Stage::Started, Stage::Restarted);
    if storage.force_new_cluster {
        return Ok(());
    }
    let Some(corruption) = health.corruption() else {
        return Ok(());
    };

    let mut situation = health.situation(&corruption, stage);
    match decide(&situation) {
        Action::Run => return Ok(()),
        Action::Verify => {
            sleep(verification_delay(corruption.state, election_timeout)).await;
            return Ok(());
        }
        _ => {}
    }
    let Some(log) = storage.examine_log(&corruption)? else {
        return Ok(());
    };
    situation.log = log.condition;

    let reason = corruption.reason.clone();
    let mut waiting_since = None;
    let mut logged = None;
    loop {
        let is_done = match decide(&situation) {
            Action::Run | Action::Verify | Action::Restart => true,
            Action::ReopenStore => {
                situation.has_failed_after_restart = true;
                storage.reopen_store(engines, &corruption)?
            }
            Action::PurgeLog => {
                situation.lacks_local_copy = true;
                storage.purge_log(engines, &reason)?
            }
            Action::RebuildStore => {
                situation.lacks_local_copy = true;
                storage.rebuild_store(engines, &log, &reason)?
            }
            Action::RefillLog => return Ok(storage.begin_refill(&log, &reason)?),
            Action::Replace => return Ok(storage.begin_replacement(log, corruption)?),
            Action::AskOthers => {
                let sources = find_leaders().await.into_iter();
                let newest =
                    sources.max_by_key(|source| (source.leader.last.0, source.leader.is_verified));
                let member = storage.log_identity.member_id.0;
                situation.others = Some(
                    newest
                        .map(|source| source.for_stopped(member))
                        .unwrap_or_default(),
                );
                false
            }
            Action::Wait(obstacle) => {
                let since: Instant = *waiting_since.get_or_insert_with(Instant::now);
                let waited = since.elapsed().div_duration_f64(election_timeout) as u32;
                let warning = Some((obstacle, waited / WARNING_ELECTION_TIMEOUTS));
                if std::mem::replace(&mut logged, warning) != warning {
                    let advice = obstacle.advice();
                    tracing::warn!(
                        reason,
                        advice,
                        "cannot repair the storage yet; keeping all files"
                    );
                }

                sleep(election_timeout / 4).await;
                situation.record_wait(obstacle, waited);
                situation.is_rate_limited = health.is_rate_limited();
                false
            }
            Action::Exit(obstacle) => {
                let advice = obstacle.advice();
                return Err(RepairError::Unrepairable { reason, advice });
            }
        };
        if is_done {
            return Ok(());
        }
    }
}

/// Timeout for a leader's [`RepairSource`] report, for which it waits for its followers.
pub fn repair_source_timeout(election_timeout: Duration) -> Duration {
    2 * (CATCH_UP_ELECTION_TIMEOUTS + 1) * election_timeout
}

/// The delay before the next verification. It is longer once a verification has failed with an I/O
/// error, to give an unavailable volume time to return.
fn verification_delay(state: State, election_timeout: Duration) -> Duration {
    if state == State::Suspect(0) {
        election_timeout / 10
    } else {
        RETRY_ELECTION_TIMEOUTS * election_timeout
    }
}

impl Member {
    fn record_peers(&self) {
        let voters = self.replication.consensus.voters();
        // During a repair, the member replays outdated memberships.
        if voters.is_empty() || self.health.recovery().is_some() {
            return;
        }

        let member_list = self.member_list.current();
        let others = voters
            .iter()
            .filter(|id| **id != self.replication.member_id);
        let peers = others.map(|id| {
            let member = member_list.members.get(id)?;
            let name = member.name.clone();
            let peer_urls = member.peer_urls.clone();
            Some(SeedMember {
                id: *id,
                name,
                peer_urls,
                is_learner: false,
            })
        });
        // The applied member list may still lack a voter that is already in the Raft log.
        if let Some(peers) = peers.collect() {
            self.health.set_peers(peers);
        }
    }

    /// A RocksDB snapshot only flushes and links files, but the memory engine writes all its data.
    fn lacks_space_for_purge(&self) -> bool {
        let reader = self.keyspace.reader();
        let copied = if reader.engine().is_persistent() {
            None
        } else {
            reader.size().ok()
        };
        let needed = HEADROOM_BYTES + copied.map_or(0, |size| size.physical_bytes);
        self.free_store_bytes().is_some_and(|free| free < needed)
            || self
                .disk_space()
                .is_some_and(|space| space.free < HEADROOM_BYTES)
    }

    /// Replaces the damaged log files with a snapshot, in the same way as when a log file has been
    /// deleted. The store is known to be intact, because the scrub that confirmed the damage
    /// verified the store first.
    async fn purge_log(&self, reason: &str) {
        tracing::warn!(
            reason,
            "starting storage repair; the Raft log is damaged, so its applied entries are being \
             replaced with a snapshot"
        );
        let consensus = &self.replication.consensus;
        consensus.abandon_all_segments();
        // Flush the store now, because the snapshot is delayed until all entries are committed.
        if self.options.use_os_threads {
            durability::flush(self).await;
        }

        while consensus.has_abandoned_segments() {
            // Give up if the store is corrupt too, because that needs a different repair.
            if self.health.is_store_corrupt() || !self.replication.sleep(POLL_INTERVAL).await {
                return;
            }
        }
        if let Err(error) = self.health.record_purged_log() {
            tracing::warn!(
                %error,
                "cannot write health.json, which records corruption and repairs"
            );
        }
        // The previous scrub stopped at the damage in the log, so it has not verified the snapshot.
        self.health.request_scrub();
    }

    /// Returns this member's storage problem, if clients should use another member because of it. A
    /// damaged member that can still run keeps serving clients, unless another voter has intact
    /// storage.
    pub async fn reason_to_avoid(&self) -> Option<String> {
        let problem = self.health.problem()?;
        if self.health.recovery().is_some() {
            return Some(problem);
        }

        let consensus = &self.replication.consensus;
        let mut others = consensus.voters();
        others.remove(&self.replication.member_id);
        let statuses: FuturesUnordered<_> = others
            .into_iter()
            .map(|id| self.member_status(id))
            .collect();

        // Do not count a voter that needs a snapshot to catch up. It may never get one, because
        // damaged members do not send snapshots.
        let purged = consensus.log_state().purged.map(|purged| purged.index.0);
        let can_serve = statuses.any(async |status| {
            status.is_ok_and(|status| {
                is_intact(&status.errors)
                    && status.leader != 0
                    && Some(status.raft_applied_index) > purged
            })
        });
        // Probes often have a timeout of one second.
        let timeout = self.replication.election_timeout() / 2;
        let can_serve = tokio::time::timeout(timeout, can_serve).await;
        (can_serve == Ok(true)).then_some(problem)
    }

    /// Whether a member responds, and reports neither corruption nor a repair. The operator uses
    /// the same report.
    pub async fn is_healthy(&self, member: MemberId) -> bool {
        self.member_status(member)
            .await
            .is_ok_and(|status| is_intact(&status.errors))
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
            if !self.is_healthy(peer.id).await {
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

    /// Finds out whether the other voters form a quorum without this running member. If they do,
    /// requests the leader's report.
    async fn ask_others(self: &Arc<Self>) -> Others {
        let member = self.replication.member_id.0;
        let voters: Vec<_> = self
            .replication
            .consensus
            .voters()
            .iter()
            .map(|id| id.0)
            .collect();
        let checks = voters.iter().copied().map(|id| async move {
            let status = self.member_status(MemberId(id)).await.ok()?;
            is_available(member, id, is_intact(&status.errors)).then_some(id)
        });
        let mut available: Vec<_> = join_all(checks).await.into_iter().flatten().collect();

        // The request makes the leader run a scrub, so send it only if a repair could follow.
        let mut leader = None;
        if can_spare(member, &voters, &available)
            && let Some(source) = self.find_repair_source().await
        {
            available.retain(|id| source.up_to_date.contains(id));
            leader = Some(source.leader);
        }
        Others {
            leader,
            can_spare: can_spare(member, &voters, &available),
        }
    }

    /// Returns the leader's report for a damaged member, or `None` if no intact leader responds.
    /// The leader starts a scrub unless it has just passed one.
    pub async fn find_repair_source(self: &Arc<Self>) -> Option<RepairSource> {
        let replication = &self.replication;
        let Some(leader) = replication
            .leader()
            .filter(|id| *id != replication.member_id)
        else {
            return self.report_as_repair_source().await;
        };

        // Do not use `call_member`: it needs the member list, which is empty during a repair.
        let call = PeerCall::RepairSource as u32;
        let timeout = repair_source_timeout(replication.election_timeout());
        let response = replication
            .consensus
            .call_peer(leader, call, Bytes::new(), timeout)
            .await;
        serde_json::from_slice(&response.ok()?).ok()?
    }

    /// This member's own report, or `None` unless it is an intact leader.
    pub(crate) async fn report_as_repair_source(self: &Arc<Self>) -> Option<RepairSource> {
        let consensus = &self.replication.consensus;
        let up_to_date = self.up_to_date_members().await;
        let read = if consensus.is_leader() {
            consensus.read_index().await.ok()
        } else {
            None
        };
        let last = consensus.leader_log_end().await?;
        if self.health.problem().is_some() {
            return None;
        }

        let leader = Leader {
            has_quorum: read.is_some_and(|read| read.term == last.term),
            last: (last.term.0, last.index.0),
            is_verified: self.verify_as_repair_source()?,
        };
        let voters = consensus.voters().iter().map(|id| id.0).collect();
        Some(RepairSource {
            leader,
            voters,
            up_to_date,
        })
    }

    /// Returns this leader, and the responsive members that replicate its current log within
    /// [`CATCH_UP_ELECTION_TIMEOUTS`].
    async fn up_to_date_members(&self) -> Vec<u64> {
        let replication = &self.replication;
        let last = replication.consensus.log_state().last;
        let timeout = replication.election_timeout();
        let deadline = Instant::now() + CATCH_UP_ELECTION_TIMEOUTS * timeout;
        loop {
            let mut peers = replication.consensus.progress();
            peers.retain(|peer| peer.last_contact.is_some_and(|age| age < timeout));
            if peers.iter().all(|peer| peer.matched >= last) || Instant::now() >= deadline {
                let up_to_date = peers.iter().filter(|peer| peer.matched >= last);
                return up_to_date
                    .map(|peer| peer.id.0)
                    .chain([replication.member_id.0])
                    .collect();
            }
            sleep(timeout / 40).await;
        }
    }

    /// Returns `Some(true)` if a scrub has passed recently, and `None` if one has failed recently.
    /// Otherwise starts a scrub unless one is running, and returns `Some(false)`.
    fn verify_as_repair_source(self: &Arc<Self>) -> Option<bool> {
        let timeout = self.replication.election_timeout();
        let mut scrub = self.source_scrub.lock();
        match *scrub {
            SourceScrub::Running => return Some(false),
            SourceScrub::PassedAt(at) if at.elapsed() < VERIFIED_ELECTION_TIMEOUTS * timeout => {
                return Some(true);
            }
            SourceScrub::FailedAt(at) if at.elapsed() < RETRY_ELECTION_TIMEOUTS * timeout => {
                return None;
            }
            _ => *scrub = SourceScrub::Running,
        }

        let member = Arc::clone(self);
        tokio::spawn(async move {
            let result = member.scrub(ScrubRate::Urgent).await;
            *member.source_scrub.lock() = match result {
                Ok(response) if response.corruption.is_empty() => {
                    SourceScrub::PassedAt(Instant::now())
                }
                _ => SourceScrub::FailedAt(Instant::now()),
            };
        });
        Some(false)
    }
}
