//! Gathers the facts for the [repair rule](metastore_data_directory::repair_rule), and acts on it.
//!
//! ```text
//! wait_until_repair_is_due ─► stop consensus ─► prepare_restart ─► exec ─► repair_before_start
//! ```
//!
//! A member that fails to start or continue because of a read also enters at `prepare_restart`.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use metastore_consensus::StorageHealth;
use metastore_consensus::state_machine::StateMachine as _;
use metastore_data_directory::engines::EngineDirectory;
use metastore_data_directory::health::{Corruption, CorruptionKind, Restart};
use metastore_data_directory::identity::SeedMember;
use metastore_data_directory::repair::{PendingRepair, RepairError, Storage};
use metastore_data_directory::repair_rule::{
    Action, Leader, Obstacle, RepairSource, Replacement, Situation, State, can_spare, decide,
};
use metastore_proto::MemberId;
use metastore_proto::storage_status::is_intact;
use metastore_raft_client::PeerCall;
use metastore_raft_log::RaftLog;
use tokio::time::{Instant, sleep};

use crate::reserve::HEADROOM_BYTES;
use crate::scrub::ScrubRate;
use crate::{Member, StateMachine};

/// How often the storage health record is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The delay between verifications and between attempts to start a repair, in election timeouts. It
/// leaves time for the election that follows a failed leadership transfer.
const RETRY_ELECTION_TIMEOUTS: u32 = 3;
/// How often that delay doubles while fetching a replacement keeps failing.
const FETCH_BACKOFF_DOUBLINGS_MAX: u32 = 7;
/// How long a stopped member waits for a leader before it tries its own files again.
const WAIT_ELECTION_TIMEOUTS: u32 = 10;
/// How long a leader's scrub vouches for its storage. It spans the damaged member's restart.
const VERIFIED_ELECTION_TIMEOUTS: u32 = 30;
/// How long a leader waits for its followers to catch up before it reports them as lagging.
const CATCH_UP_WAIT: Duration = Duration::from_millis(250);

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
/// storage, transfers its leadership if the store fails that verification, and fetches a
/// replacement for the store.
pub async fn wait_until_repair_is_due(member: Arc<Member>) {
    let replication = &member.replication;
    // Damage that an earlier process confirmed may be gone, for example if a volume has returned.
    let mut is_inherited = member.health.state() == State::Damaged;
    let (mut logged, mut replacement) = (None, Replacement::Missing);
    // An earlier process may have left a replacement that it could not use.
    let mut has_old_replacement = !matches!(member.state_machine.engines().replacement(), Ok(None));
    // When to fetch again, and how many attempts have failed.
    let (mut fetch_at, mut failures) = (Instant::now(), 0);
    while replication.sleep(POLL_INTERVAL).await {
        member.record_peers();
        if std::mem::take(&mut is_inherited) || matches!(member.health.state(), State::Suspect(_)) {
            // The scrub records its result.
            let _ = member.scrub(ScrubRate::Urgent).await;
        }
        let Some(corruption) = member.health.corruption() else {
            if has_old_replacement || replacement == Replacement::Verified {
                member.remove_replacement().await;
            }
            (replacement, has_old_replacement) = (Replacement::Missing, false);
            (fetch_at, failures) = (Instant::now(), 0);
            continue;
        };

        let (kind, state) = (corruption.kind, corruption.state);
        if kind != CorruptionKind::Log && state != State::Suspect(0) && replication.is_leader() {
            member.transfer_to_intact_voter().await;
        }

        // Even asking the leader makes it scrub.
        if Instant::now() < fetch_at && !corruption.has_wrong_values() {
            continue;
        }

        let log = member
            .health
            .log_condition(replication.consensus.log_state().last);
        let mut situation = Situation {
            is_running: true,
            lacks_space: member.lacks_space_for_purge(),
            replacement,
            ..member.health.situation(kind, log)
        };
        if decide(state, &situation) == Action::Wait(Obstacle::NoLeader) {
            member.look_for_replacement(&mut situation).await;
        }
        // Meanwhile, a scrub may have passed, or a snapshot may have replaced the store.
        if state == State::Damaged && member.health.state() != State::Damaged {
            continue;
        }

        let action = decide(state, &situation);
        member.health.set_fetching(action == Action::FetchStore);
        if let Action::Wait(obstacle) = action
            && logged.replace(obstacle) != Some(obstacle)
        {
            tracing::warn!(advice = obstacle.advice(), "postponing the storage repair");
        }

        let retry_delay = RETRY_ELECTION_TIMEOUTS * replication.election_timeout();
        let delay = match action {
            Action::Wait(Obstacle::UnverifiedLeader) => POLL_INTERVAL,
            Action::FetchStore => {
                replacement = member.fetch_replacement().await;
                if replacement == Replacement::Missing {
                    fetch_at = Instant::now() + retry_delay * (1 << failures);
                    failures = FETCH_BACKOFF_DOUBLINGS_MAX.min(failures + 1);
                }
                Duration::ZERO
            }
            Action::Run | Action::Verify | Action::Wait(_) => retry_delay,
            Action::Stop
            | Action::PurgeLog
            | Action::RebuildStore
            | Action::RefillLog
            | Action::SwitchStore
            | Action::Replace => return,
        };
        replication.sleep(delay).await;
    }
    std::future::pending().await
}

/// Returns whether a process that has stopped must restart. `opened` is given if consensus has run.
pub fn prepare_restart(
    storage: &Storage,
    opened: Option<(&RaftLog, &StateMachine)>,
    restart: Restart,
) -> bool {
    if let Some((log, state_machine)) = opened {
        let engine = state_machine.keyspace().reader().engine();
        if let Err(error) = storage.repair_open_log(log, state_machine.engines(), &*engine) {
            tracing::warn!(%error, "cannot purge the damaged log before the restart");
        }
    }
    // The restart would keep --force-new-cluster, and remove the other members again.
    storage.health.record_restart(restart) && !storage.force_new_cluster
}

/// Repairs what made the previous process restart, or waits for a while if that is not possible.
/// The member must then try to run. `find_leader` calls [`Member::find_repair_source`] on the
/// peers.
///
/// # Errors
/// [`RepairError::Unrepairable`] if a single member needs its administrator, or a log, engine or
/// I/O error. No data is lost.
pub async fn repair_before_start<F: Future<Output = Vec<RepairSource>>>(
    storage: &Storage,
    engines: &EngineDirectory,
    election_timeout: Duration,
    find_leader: impl Fn() -> F,
) -> Result<(), RepairError> {
    let restart = storage.health.take_restart();
    let Some(corruption) = storage
        .health
        .corruption()
        .filter(|_| !storage.force_new_cluster)
    else {
        return Ok(());
    };
    let restart = restart.or(corruption.has_wrong_values().then_some(Restart::Failed));
    let is_requested = restart.is_some();
    let restart = match engines.replacement() {
        Ok(replacement) => restart.or(replacement.map(|_| Restart::ForRepair)),
        // A member that can run fetches another replacement, and so keeps its log.
        Err(error) => {
            tracing::warn!(%error, "discarding an unusable replacement for the damaged store");
            engines.remove_replacement()?;
            restart
                .filter(|restart| *restart != Restart::ForRepair || corruption.has_wrong_values())
        }
    };
    let Some(restart) = restart else {
        return Ok(());
    };

    // Starting is the verification.
    if let State::Suspect(io_errors) = corruption.state {
        let first_delay = election_timeout / 10;
        sleep(if io_errors == 0 {
            first_delay
        } else {
            RETRY_ELECTION_TIMEOUTS * election_timeout
        })
        .await;
        return Ok(());
    }

    match storage.repair_locally(engines, corruption, is_requested)? {
        Some(pending) => {
            replace_from_leader(storage, pending, restart, election_timeout, find_leader).await
        }
        None => Ok(()),
    }
}

async fn replace_from_leader<F: Future<Output = Vec<RepairSource>>>(
    storage: &Storage,
    pending: PendingRepair,
    restart: Restart,
    election_timeout: Duration,
    find_leader: impl Fn() -> F,
) -> Result<(), RepairError> {
    let Corruption {
        kind,
        state,
        reason,
        ..
    } = pending.corruption.clone();
    let must_not_run = pending.corruption.has_wrong_values();
    let can_run = restart == Restart::ForRepair && kind == CorruptionKind::Store;
    let wait = WAIT_ELECTION_TIMEOUTS * election_timeout;
    let deadline = Instant::now()
        + if restart == Restart::Failed {
            wait
        } else {
            Duration::ZERO
        };
    let (mut has_waited, mut logged) = (false, None);
    loop {
        let mut situation = Situation {
            is_rate_limited: storage
                .health
                .situation(kind, pending.situation.log)
                .is_rate_limited,
            ..pending.situation
        };
        if decide(state, &situation) == Action::Wait(Obstacle::NoLeader) {
            let sources = find_leader().await.into_iter();
            let newest =
                sources.max_by_key(|source| (source.leader.last.0, source.leader.is_verified));
            if let Some(RepairSource {
                leader,
                voters,
                up_to_date,
            }) = newest
            {
                // Another member may have stopped since this one decided to restart.
                let member = storage.log_identity.member_id.0;
                // Of two voters, the leader has no quorum while this one is stopped.
                let is_confirmed = leader.has_quorum || voters.len() == 2;
                let is_spare = is_confirmed && can_spare(member, &voters, &up_to_date);
                situation.is_needed = can_run && !is_spare;
                situation.leader = Some(leader);
            }
        }

        let obstacle = match decide(state, &situation) {
            Action::Wait(obstacle) => obstacle,
            Action::Replace if must_not_run || !has_waited => {
                return Ok(storage.begin_replacement(pending)?);
            }
            // The outage that left the cluster without a leader may be over for this member too.
            _ => return Ok(()),
        };
        let advice = obstacle.advice();
        if obstacle == Obstacle::NoPeers && !pending.corruption.is_io_error() {
            return Err(RepairError::Unrepairable { reason, advice });
        }
        if logged.is_none_or(|(last, at): (_, Instant)| last != obstacle || at.elapsed() >= wait) {
            logged = Some((obstacle, Instant::now()));
            tracing::warn!(
                reason,
                advice,
                "cannot repair the storage yet; keeping all files"
            );
        }

        has_waited |= obstacle != Obstacle::UnverifiedLeader;
        if has_waited && !must_not_run && Instant::now() >= deadline {
            return Ok(());
        }
        sleep(election_timeout / 4).await;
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
            let (name, peer_urls) = (member.name.clone(), member.peer_urls.clone());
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

    /// Fetches a snapshot from the leader, and verifies it.
    async fn fetch_replacement(&self) -> Replacement {
        tracing::info!("fetching a replacement for the damaged store from the leader");
        let Err(error) = self.try_fetch_replacement().await else {
            return Replacement::Verified;
        };

        self.remove_replacement().await;
        tracing::warn!(%error, "cannot fetch a replacement for the damaged store");
        match error.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Replacement::Unavailable,
            _ => Replacement::Missing,
        }
    }

    async fn try_fetch_replacement(&self) -> io::Result<()> {
        let replication = &self.replication;
        let leader = replication
            .leader()
            .filter(|id| *id != replication.member_id);
        let leader = leader.ok_or_else(|| io::Error::other("no other member is the leader"))?;
        let free = self.free_store_bytes();
        let free = free.ok_or_else(|| io::Error::other("cannot read the disk's free space"))?;
        let bytes_max = free.saturating_sub(HEADROOM_BYTES);
        if bytes_max == 0 {
            return Err(io::ErrorKind::StorageFull.into());
        }

        let state_machine = Arc::clone(&self.state_machine);
        let directory = state_machine
            .engines()
            .unfinished_replacement()
            .map_err(io::Error::other)?;
        let must_stop = async {
            let has_wrong_values = || {
                self.health
                    .corruption()
                    .is_some_and(|it| it.has_wrong_values())
            };
            while !has_wrong_values() && !replication.is_leader() {
                sleep(POLL_INTERVAL).await;
            }
        };
        let applied = tokio::select! {
            fetched = replication.consensus.fetch_snapshot(leader, &directory, bytes_max) => fetched?,
            () = must_stop => return Err(io::Error::other("the member must first stop or step down")),
        };

        let verify = move || {
            state_machine
                .verify_snapshot(&directory, &applied)
                .map_err(io::Error::other)?;
            state_machine
                .engines()
                .complete_replacement(&applied)
                .map_err(io::Error::other)
        };
        tokio::task::spawn_blocking(verify).await?
    }

    async fn remove_replacement(&self) {
        let state_machine = Arc::clone(&self.state_machine);
        let remove = move || state_machine.engines().remove_replacement();
        if let Ok(Err(error)) = tokio::task::spawn_blocking(remove).await {
            tracing::warn!(%error, "cannot remove the unused replacement of the store");
        }
    }

    /// Whether a member responds, and reports neither corruption nor a repair. Its `/readyz` and
    /// the operator go by the same report.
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

    /// Finds out whether the others can spare this running member, and if so, asks the leader.
    async fn look_for_replacement(self: &Arc<Self>, situation: &mut Situation) {
        let member = self.replication.member_id.0;
        let voters: Vec<_> = self
            .replication
            .consensus
            .voters()
            .iter()
            .map(|id| id.0)
            .collect();
        // Damaged members take turns, lowest ID first. Until its turn, each keeps its log and
        // votes.
        let checks = voters.iter().copied().map(|id| async move {
            let status = self.member_status(MemberId(id)).await.ok()?;
            (id > member || is_intact(&status.errors)).then_some(id)
        });
        let mut available: Vec<_> = join_all(checks).await.into_iter().flatten().collect();

        // Asking makes the leader scrub, so do not ask in vain.
        if can_spare(member, &voters, &available)
            && let Some(source) = self.find_repair_source().await
        {
            available.retain(|id| source.up_to_date.contains(id));
            situation.leader = Some(source.leader);
        }
        situation.is_needed = !can_spare(member, &voters, &available);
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
        let (call, timeout) = (PeerCall::RepairSource as u32, replication.status_timeout());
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

    /// This leader, and the members that respond and soon have the log that it has now.
    async fn up_to_date_members(&self) -> Vec<u64> {
        let replication = &self.replication;
        let (last, timeout) = (
            replication.consensus.log_state().last,
            replication.election_timeout(),
        );
        let deadline = Instant::now() + CATCH_UP_WAIT;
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
            sleep(CATCH_UP_WAIT / 10).await;
        }
    }

    /// Whether a scrub has just passed, or `None` if one has just failed. Otherwise starts one.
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
