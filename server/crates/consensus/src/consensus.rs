//! The public handle to a member's Raft node.

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use bytes::Bytes;
use metastore_proto::{LogIndex, MemberId, Term};
use metastore_raft_log::LogState;
use openraft::Precondition;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::entry::RaftPayload;
use openraft::errors::{ClientWriteError, RaftError};
use openraft::raft::{ClientWriteResponse, VoteRequest};
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;

use crate::apply::{AppliedTerm, AppliedWatermark, FatalReporter, RaftNode};
use crate::backpressure::ProposalLimiter;
use crate::catch_up_limit::StorageSpace;
use crate::completion::{self, Mailbox};
use crate::counters::{CounterValues, Counters};
use crate::entry_log::EntryLog;
use crate::error::{
    ChangeError, MembershipChange, PeerError, ProposeError, ReadIndexError, StartError,
    TransferError,
};
use crate::group_commit::Proposal;
use crate::leadership::{Leadership, Role};
use crate::node::{Node, NodeDependencies};
use crate::options::ConsensusOptions;
use crate::peers::{PeerHandler, PeerResolver};
use crate::raft_types::{
    Command, Membership, Payload, RaftVote, StoredMembership, TypeConfig, membership,
    position_to_log_id,
};
use crate::read_index::ReadIndexRounds;
use crate::recovery::RecoveryGate;
use crate::snapshot_policy::SnapshotInputs;
use crate::state_machine::{LogPosition, StateMachine};
use crate::status::{ConsensusStatus, PeerProgress, ReadIndex};
use crate::transport::{Connector, Listener, Peers};

/// A handle to a member's Raft node. It can be cloned and used from any runtime.
///
/// The core (openraft's event loop) has its own thread and runtime, so the caller's load does not
/// delay heartbeats.
///
/// # Examples
/// ```no_run
/// # async fn example(consensus: metastore_consensus::Consensus) -> Result<(), Box<dyn std::error::Error>> {
/// consensus.propose("command".into()).await?;
/// // Before a linearizable read, on any member:
/// let read = consensus.read_index().await?;
/// consensus.wait_applied(read.index).await;
/// # Ok(()) }
/// ```
#[derive(Clone)]
pub struct Consensus {
    inner: Arc<Inner>,
}

type WriteOutcome =
    Result<ClientWriteResponse<TypeConfig>, RaftError<TypeConfig, ClientWriteError<TypeConfig>>>;

struct Inner {
    options: ConsensusOptions,
    raft: RaftNode,
    leadership: Arc<Leadership>,
    applied: Arc<AppliedWatermark>,
    peers: Arc<Peers>,
    rounds: ReadIndexRounds,
    counters: Arc<Counters>,
    fatal: Arc<FatalReporter>,
    status: watch::Receiver<ConsensusStatus>,
    limiter: ProposalLimiter,
    proposals: mpsc::Sender<Proposal>,
    recovery: Arc<RecoveryGate>,
    snapshot_inputs: Arc<SnapshotInputs>,
    log: Arc<dyn EntryLog>,
    /// Set once this leader has changed the membership. See [`Consensus::sole_voter_read_index`].
    has_changed_membership: AtomicBool,
    /// Stops the Raft thread when dropped.
    stop: Mutex<Option<oneshot::Sender<()>>>,
    threads: Mutex<Vec<JoinHandle<()>>>,
}

/// A leadership transfer starts once its target lags by at most this many entries. openraft rejects
/// writes until the target has caught up, which must not take longer than an election.
const TRANSFER_LAG_MAX: u64 = 1000;

impl Consensus {
    /// Starts the node on a dedicated thread. `listeners` is called inside the Raft thread's
    /// runtime.
    ///
    /// # Errors
    /// A [`StartError`] if the options or storage are invalid, or a thread or listener cannot be
    /// created. Do not retry.
    pub fn start(
        options: ConsensusOptions,
        log: impl EntryLog,
        state_machine: Arc<dyn StateMachine>,
        peers: Arc<dyn PeerResolver>,
        connector: Arc<dyn Connector>,
        listeners: impl FnOnce() -> io::Result<Vec<Box<dyn Listener>>> + Send + 'static,
        handler: Arc<dyn PeerHandler>,
    ) -> Result<Self, StartError> {
        let dependencies = NodeDependencies {
            options: options.clone(),
            log: Arc::new(log),
            state_machine,
            resolver: peers,
            handler,
            connector,
            apply_thread: true,
        };

        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .thread_name("raft-blocking")
            .build()?;

        let (node_tx, node_rx) = std::sync::mpsc::sync_channel(1);
        let (stop, stopped) = oneshot::channel::<()>();
        let thread = std::thread::Builder::new()
            .name("raft".into())
            .spawn(move || {
                runtime.block_on(async move {
                    Mailbox::install();
                    let node = match listeners() {
                        Ok(listeners) => Node::start(dependencies, listeners).await,
                        Err(error) => Err(error.into()),
                    };
                    let failed = node.is_err();
                    // Cannot fail: the caller is blocked on the receiver.
                    let _ = node_tx.send(node);
                    if !failed {
                        // Resolves on shutdown, or when the last handle is dropped.
                        let _ = stopped.await;
                    }
                });
                // Do not wait for blocking jobs, such as a snapshot build.
                runtime.shutdown_background();
            })?;

        let mut node = node_rx
            .recv()
            .map_err(|_| StartError::Storage("the raft thread panicked".into()))??;
        let mut threads = vec![thread];
        threads.extend(node.apply_thread.take());
        Ok(Self::from_node(options, node, Some(stop), threads))
    }

    /// Starts the node without spawning threads, for simulations. The state machine runs in tasks
    /// of the current runtime, and everything stops with that runtime.
    ///
    /// # Errors
    /// [`StartError::Options`] or [`StartError::Storage`] if the options or the storage are
    /// invalid. Do not retry.
    pub async fn start_in_current_runtime(
        options: ConsensusOptions,
        log: impl EntryLog,
        state_machine: Arc<dyn StateMachine>,
        peers: Arc<dyn PeerResolver>,
        connector: Arc<dyn Connector>,
        listeners: Vec<Box<dyn Listener>>,
        handler: Arc<dyn PeerHandler>,
    ) -> Result<Self, StartError> {
        let dependencies = NodeDependencies {
            options: options.clone(),
            log: Arc::new(log),
            state_machine,
            resolver: peers,
            handler,
            connector,
            apply_thread: false,
        };
        let node = Node::start(dependencies, listeners).await?;
        Ok(Self::from_node(options, node, None, Vec::new()))
    }

    fn from_node(
        options: ConsensusOptions,
        node: Node,
        stop: Option<oneshot::Sender<()>>,
        threads: Vec<JoinHandle<()>>,
    ) -> Self {
        let limiter = ProposalLimiter::new(node.log.clone(), options.in_flight_bytes_max);
        Self {
            inner: Arc::new(Inner {
                options,
                raft: node.raft,
                leadership: node.leadership,
                applied: node.applied,
                peers: node.peers,
                rounds: node.rounds,
                counters: node.counters,
                fatal: node.fatal,
                status: node.status,
                limiter,
                proposals: node.proposals,
                recovery: node.recovery,
                snapshot_inputs: node.snapshot_inputs,
                log: node.log,
                has_changed_membership: AtomicBool::new(false),
                stop: Mutex::new(stop),
                threads: Mutex::new(threads),
            }),
        }
    }

    /// Reports the store's size and the free disk space, which decide how much of the log is kept
    /// for a follower that is catching up. Call it regularly.
    pub fn report_storage_space(&self, space: StorageSpace) {
        *self.inner.snapshot_inputs.storage_space.lock() = space;
    }

    /// Requests a new snapshot, because the current snapshot may keep obsolete storage files on
    /// disk. Does not wait, since the build is deferred while a follower receives the current
    /// snapshot. Does nothing if there is no snapshot yet.
    pub fn replace_snapshot(&self) {
        let inner = &*self.inner;
        if inner.leadership.snapshot_index().is_some() {
            inner
                .snapshot_inputs
                .snapshot_requested
                .store(true, Ordering::Relaxed);
        }
    }

    /// Campaigns immediately. Meant for a new cluster, which has no leader to disrupt.
    pub async fn campaign(&self) {
        if !self.inner.recovery.can_campaign() {
            return;
        }
        // Fails only when the core has stopped.
        let _ = self.inner.raft.trigger().elect(false).await;
    }

    /// Campaigns immediately if this member is the only voter. No other member could win, so
    /// waiting for the election timeout would only delay startup.
    pub async fn campaign_if_sole_voter(&self) {
        // Ask the core, because right after the start, it has not published the membership yet.
        let member = self.inner.options.member_id.0;
        let is_sole_voter = self.inner.raft.with_raft_state(move |state| {
            state.membership_state.effective().voter_ids().eq([member])
        });
        // Fails only when the core has stopped.
        if is_sole_voter.await.unwrap_or(false) {
            self.campaign().await;
        }
    }

    /// Proposes a command, waits until it is applied locally, and returns its log position. There
    /// is no timeout. If the future is dropped, the command may still be committed.
    ///
    /// # Errors
    /// [`ProposeError::NotLeader`] if nothing was proposed, so it is safe to retry on the leader.
    /// After [`ProposeError::Unknown`] or [`ProposeError::Stopped`], the command may still be
    /// committed.
    pub async fn propose(&self, command: Bytes) -> Result<LogPosition, ProposeError> {
        self.submit(command, None).await
    }

    /// Like [`Self::propose`], but only if this member is the leader of `term`.
    ///
    /// # Errors
    /// [`ProposeError::NotLeader`] if this member is not the leader of `term`. Nothing was
    /// proposed, so a retry is safe. After `Unknown` or `Stopped`, the command may still be
    /// committed.
    pub async fn propose_in_term(
        &self,
        command: Bytes,
        term: Term,
    ) -> Result<LogPosition, ProposeError> {
        self.submit(command, Some(term)).await
    }

    async fn submit(
        &self,
        command: Bytes,
        term: Option<Term>,
    ) -> Result<LogPosition, ProposeError> {
        let inner = &*self.inner;
        self.wait_leader_ready(Leadership::has_lease)
            .await
            .map_err(|leader| {
                if inner.leadership.has_stopped() {
                    ProposeError::Stopped
                } else {
                    ProposeError::NotLeader { leader }
                }
            })?;

        let permit = inner.limiter.acquire(command.len()).await;
        let (responder, response) = completion::channel_with_permit(Some(permit));
        let term = term.unwrap_or_else(|| self.term());
        let proposal = Proposal {
            command: Command(command),
            term,
            responder,
        };
        inner
            .proposals
            .send(proposal)
            .await
            .map_err(|_| ProposeError::Stopped)?;

        match response.await {
            Ok(result) => self.propose_result(result.map_err(RaftError::APIError)),
            // The core is shutting down.
            Err(completion::Dropped) => Err(ProposeError::Stopped),
        }
    }

    fn propose_result(&self, result: WriteOutcome) -> Result<LogPosition, ProposeError> {
        match result {
            Ok(response) => response.data.0.ok_or(ProposeError::Unknown),
            Err(RaftError::Fatal(_)) => Err(ProposeError::Stopped),
            Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_))) => {
                Err(ProposeError::NotLeader {
                    leader: self.other_leader(),
                })
            }
            Err(RaftError::APIError(
                ClientWriteError::LogEntryDiscarded(_)
                | ClientWriteError::ChangeMembershipError(_)
                | ClientWriteError::PreconditionFailed(_),
            )) => Err(ProposeError::Unknown),
        }
    }

    /// Checks that this member is the leader, and waits until `ready` holds. On failure, returns
    /// the leader to redirect to.
    ///
    /// openraft rejects requests on a leader without a recent quorum acknowledgement. A leader that
    /// is newly elected or far from its followers gets that acknowledgement within a round
    /// trip, so it is worth waiting.
    async fn wait_leader_ready(
        &self,
        ready: impl Fn(&Leadership, Role) -> bool,
    ) -> Result<(), Option<MemberId>> {
        let leadership = &self.inner.leadership;
        let role = leadership.role();
        if !role.is_leader {
            return Err(self.other_leader());
        }
        if ready(leadership, role) {
            return Ok(());
        }
        let mut changes = self.inner.raft.data_metrics();
        let becomes_ready = async {
            loop {
                let role = leadership.role();
                if !role.is_leader || ready(leadership, role) || changes.changed().await.is_err() {
                    return role.is_leader;
                }
            }
        };
        // Boxed to keep this rare path out of every proposal's future.
        let timeout = self.inner.options.election_timeout;
        match Box::pin(tokio::time::timeout(timeout, becomes_ready)).await {
            Ok(true) => Ok(()),
            Ok(false) | Err(_) => Err(self.other_leader()),
        }
    }

    /// The leader to redirect to. Never this member, which has just rejected the request.
    fn other_leader(&self) -> Option<MemberId> {
        self.leader()
            .filter(|leader| *leader != self.inner.options.member_id)
    }

    /// Adds, promotes or removes one member. `command` reaches the state machine in the same entry.
    /// Times out after [`ConsensusOptions::change_timeout`].
    ///
    /// # Errors
    /// After [`ChangeError::TimedOut`], `Unknown` or `Stopped`, the change may still be committed.
    /// After any other error, nothing has changed. Retry `InProgress` later, and `NotLeader` on
    /// the leader.
    pub async fn change_membership(
        &self,
        change: MembershipChange,
        command: Bytes,
    ) -> Result<LogPosition, ChangeError> {
        let inner = &*self.inner;
        self.wait_leader_ready(Leadership::has_committed_in_term)
            .await
            .map_err(|leader| ChangeError::NotLeader { leader })?;

        let before = inner.leadership.membership();
        // A removed leader keeps its role briefly so that its followers learn of the removal. It
        // must not change the membership meanwhile: openraft assumes that this cannot
        // happen.
        if !before.voter_ids().any(|id| id == inner.options.member_id.0) {
            return Err(ChangeError::NotLeader { leader: None });
        }
        // An unapplied membership may still be lost, so do not validate the change against it.
        if inner.applied.position().map(|applied| applied.index.0)
            < before.log_id().map(|id| id.index)
        {
            return Err(ChangeError::InProgress);
        }

        let after = change.apply(&before)?;
        let payload = if command.is_empty() {
            Payload::blank()
        } else {
            Payload::normal(Command(command))
        };
        let precondition = Precondition::LastMembershipLogId {
            last_membership_log_id: *before.log_id(),
        };

        inner.has_changed_membership.store(true, Ordering::SeqCst);
        let append = inner.raft.append_membership(after, payload, [precondition]);
        match tokio::time::timeout(inner.options.effective_change_timeout(), append).await {
            Ok(result) => self.change_result(result),
            Err(_) => Err(ChangeError::TimedOut),
        }
    }

    fn change_result(&self, result: WriteOutcome) -> Result<LogPosition, ChangeError> {
        match result {
            Ok(response) => response.data.0.ok_or(ChangeError::Unknown),
            Err(RaftError::Fatal(_)) => Err(ChangeError::Stopped),
            Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_))) => {
                Err(ChangeError::NotLeader {
                    leader: self.other_leader(),
                })
            }
            Err(RaftError::APIError(ClientWriteError::LogEntryDiscarded(_))) => {
                Err(ChangeError::Unknown)
            }
            // The membership has changed since we read it, or the previous change or this leader's
            // first entry is not committed yet.
            Err(RaftError::APIError(
                ClientWriteError::PreconditionFailed(_)
                | ClientWriteError::ChangeMembershipError(_),
            )) => Err(ChangeError::InProgress),
        }
    }

    /// Returns the read index: how far this member must apply before serving a linearizable read.
    /// Followers and learners request it from the leader.
    ///
    /// # Errors
    /// [`ReadIndexError::NoLeader`], `LeaderChanged` or `TimedOut`: retry until the request's
    /// deadline. `Stopped` after shutdown.
    pub async fn read_index(&self) -> Result<ReadIndex, ReadIndexError> {
        if let Some(read) = self.sole_voter_read_index() {
            return Ok(read);
        }
        self.quorum_read_index().await
    }

    /// The read index fast path for a single-member cluster. Not used if there are learners,
    /// because a learner may apply an entry before the leader does.
    ///
    /// Writes are applied here before they are acknowledged, so the applied position is enough, as
    /// long as that position is in the current term. Otherwise this member may still have to
    /// reapply entries that it acknowledged before a restart.
    ///
    /// Any membership change disables the fast path, for two reasons. The role is cached, and a new
    /// voter could become leader and commit before the cache is refreshed. Also, a voter that
    /// was just removed may have acknowledged writes that this member has not applied yet.
    fn sole_voter_read_index(&self) -> Option<ReadIndex> {
        let inner = &*self.inner;
        if inner.has_changed_membership.load(Ordering::SeqCst) {
            return None;
        }
        let role = inner.leadership.role();
        let applied = inner.applied.position()?;
        let is_only_member = role.sole_voter && inner.leadership.membership().nodes().count() == 1;
        (is_only_member && applied.term == Term(role.term)).then_some(ReadIndex {
            index: Some(applied),
            term: Term(role.term),
        })
    }

    /// Waits until `position` has been applied locally. Use a timeout: this never returns if
    /// consensus stops first.
    pub async fn wait_applied(&self, position: Option<LogPosition>) {
        if let Some(position) = position {
            self.inner.applied.wait(position.index.0).await;
        }
    }

    /// The term of the last applied entry. The proposers of all earlier entries have been notified.
    pub fn applied_term(&self) -> AppliedTerm {
        self.inner.applied.term()
    }

    /// Index of the last applied entry, or 0.
    pub fn applied_index(&self) -> LogIndex {
        LogIndex(self.inner.applied.index().unwrap_or(0))
    }

    /// The commit index, or 0.
    pub fn committed_index(&self) -> LogIndex {
        self.inner
            .leadership
            .committed()
            .map_or(LogIndex(0), |position| position.index)
    }

    /// The current term. Takes tens of nanoseconds.
    pub fn term(&self) -> Term {
        Term(self.inner.leadership.role().term)
    }

    /// Returns [`ConsensusStatus::leader`] without copying the rest of the status.
    pub fn leader(&self) -> Option<MemberId> {
        self.inner.leadership.leader().map(MemberId)
    }

    /// Whether this member is the leader and is in contact with a quorum.
    pub fn is_leader(&self) -> bool {
        self.leader() == Some(self.inner.options.member_id)
    }

    /// The current status. This copies the member lists, so hot paths should use [`Self::term`],
    /// [`Self::leader`], [`Self::applied_index`] and [`Self::committed_index`].
    pub fn status(&self) -> ConsensusStatus {
        self.inner.leadership.status()
    }

    /// Subscribes to the status. It is updated immediately when the role, term or membership
    /// changes or a follower finds its leader, and otherwise once per heartbeat interval.
    pub fn watch_status(&self) -> watch::Receiver<ConsensusStatus> {
        self.inner.status.clone()
    }

    /// Replication progress of the other members. Empty unless this member is the leader.
    pub fn progress(&self) -> Vec<PeerProgress> {
        self.inner.leadership.progress()
    }

    /// Whether a member can be promoted without stalling writes: it lags the leader's log by no
    /// more than one or two election timeouts. (etcd requires 90% of the leader's index.)
    /// Returns `None` if the local member is not the leader or is not replicating to `member`.
    pub fn has_caught_up(&self, member: MemberId) -> Option<bool> {
        if member == self.inner.options.member_id {
            return self.is_leader().then_some(true);
        }
        self.inner.leadership.is_caught_up(member)
    }

    /// The voters of the latest membership in the log, committed or not.
    pub fn voters(&self) -> BTreeSet<MemberId> {
        self.inner
            .leadership
            .membership()
            .voter_ids()
            .map(MemberId)
            .collect()
    }

    /// Reads and verifies the whole log on disk, calling `throttle` with the size of each read.
    /// Blocks.
    ///
    /// # Errors
    /// `InvalidData` for corruption, which is also reported to [`ConsensusOptions::health`]. Retry
    /// other errors later.
    pub fn verify_log(&self, throttle: &mut dyn FnMut(usize)) -> io::Result<()> {
        self.inner.log.verify(throttle)
    }

    /// Returns the path of a log file that was lost or replaced since the last call. The node then
    /// replaces the file's entries with a snapshot, once they are applied. Blocks.
    pub fn abandon_lost_segments(&self) -> Option<PathBuf> {
        self.inner.log.abandon_lost_segments()
    }

    /// Starts a new log segment. The existing segments are deleted once their entries have been
    /// applied and a snapshot covers them.
    pub fn abandon_all_segments(&self) {
        self.inner.log.abandon_all_segments();
    }

    /// Whether any abandoned log segment is still waiting for a snapshot to replace it.
    pub fn has_abandoned_segments(&self) -> bool {
        self.inner.log.has_abandoned_segments()
    }

    /// The end of the durable log, if this member is a leader that has committed in its term. Such
    /// a log contains every entry that was committed up to this term, even if the leader has since
    /// lost its quorum.
    pub async fn leader_log_end(&self) -> Option<LogPosition> {
        let inner = &*self.inner;
        let role = inner.leadership.role();
        if !role.is_leader || !inner.leadership.has_committed_in_term(role) {
            return None;
        }

        let last = inner
            .log
            .state()
            .last
            .filter(|last| last.term == Term(role.term))?;
        inner.recovery.wait_durable().await.ok()?;
        (self.term() == last.term).then_some(last)
    }

    /// Whether this node runs in a simulation, that is, [`ConsensusOptions::random_seed`] is set.
    pub fn is_simulated(&self) -> bool {
        self.inner.options.random_seed.is_some()
    }

    /// State of the log, including writes that are not yet synced. Also available after
    /// [`Self::shutdown`].
    pub fn log_state(&self) -> LogState {
        self.inner.log.state()
    }

    /// Counters for metrics.
    pub fn counters(&self) -> CounterValues {
        self.inner.counters.read()
    }

    /// Waits until the voter `to` has nearly caught up, transfers leadership to it, and waits until
    /// it is elected. Does nothing if `to` is already the leader.
    ///
    /// # Errors
    /// [`TransferError::NotLeader`]: retry on the leader. `TargetNotVoter` or `Unreachable`: choose
    /// another voter. After `TimedOut` or `Stopped`, check which member is the leader.
    pub async fn transfer_leader(
        &self,
        to: MemberId,
        timeout: Duration,
    ) -> Result<(), TransferError> {
        let inner = &*self.inner;
        let started = Instant::now();
        if !inner.leadership.role().is_leader {
            return Err(TransferError::NotLeader {
                leader: self.other_leader(),
            });
        }
        if to == inner.options.member_id {
            return Ok(());
        }

        let voters = self.voters();
        if !voters.contains(&to) {
            return Err(TransferError::TargetNotVoter(to));
        }

        match tokio::time::timeout(timeout, self.wait_caught_up(to)).await {
            Ok(result) => result?,
            Err(_) => return Err(TransferError::TimedOut(timeout)),
        }

        inner
            .leadership
            .begin_transfer(inner.leadership.role().term);
        inner
            .raft
            .trigger()
            .transfer_leader(to.0)
            .await
            .map_err(|_| TransferError::Stopped)?;

        let remaining = timeout.saturating_sub(started.elapsed());
        match tokio::time::timeout(remaining, self.wait_for_leader(to)).await {
            Ok(result) => result,
            Err(_) => {
                self.abort_transfer(to).await;
                Err(TransferError::TimedOut(timeout))
            }
        }
    }

    /// Aborts a failed transfer. openraft rejects writes until there is a new leader, so this
    /// member steps down and campaigns. The transfer has already cancelled the leader lease on
    /// the other members.
    async fn abort_transfer(&self, to: MemberId) {
        let inner = &*self.inner;
        let role = inner.leadership.role();
        if !role.is_leader {
            return;
        }
        tracing::warn!(
            to = format_args!("{to:x}"),
            "leadership transfer failed; starting a new election"
        );
        let vote = RaftVote::new(role.term + 1, to.0);
        let mut request =
            VoteRequest::new(vote, inner.leadership.last_log().map(position_to_log_id));
        request.leadership_transfer_from = Some(RaftVote::new_committed(
            role.term,
            inner.options.member_id.0,
        ));
        // Both fail only when the core has stopped.
        let _ = inner.raft.vote(request).await;
        // Use pre-vote, in case the transfer has just succeeded.
        let _ = inner.raft.trigger().elect(true).await;
    }

    /// Waits until a responsive voter is within [`TRANSFER_LAG_MAX`] entries of the leader.
    async fn wait_caught_up(&self, member: MemberId) -> Result<(), TransferError> {
        let inner = &*self.inner;
        let mut changes = inner.raft.data_metrics();
        loop {
            if !inner.leadership.role().is_leader {
                return Err(TransferError::NotLeader {
                    leader: self.other_leader(),
                });
            }

            let progress = self.progress().into_iter().find(|peer| peer.id == member);
            let Some(progress) = progress else {
                return Err(TransferError::TargetNotVoter(member));
            };
            if progress
                .last_contact
                .is_none_or(|age| age > inner.options.election_timeout)
            {
                return Err(TransferError::Unreachable(member));
            }

            let last = inner.leadership.last_log().map_or(0, |last| last.index.0);
            if progress
                .matched
                .is_some_and(|matched| matched.index.0 + TRANSFER_LAG_MAX >= last)
            {
                return Ok(());
            }

            changes
                .changed()
                .await
                .map_err(|_| TransferError::Stopped)?;
        }
    }

    async fn wait_for_leader(&self, member: MemberId) -> Result<(), TransferError> {
        let mut changes = self.inner.raft.server_metrics();
        while self.inner.leadership.role().leader != Some(member.0) {
            changes
                .changed()
                .await
                .map_err(|_| TransferError::Stopped)?;
        }
        Ok(())
    }

    /// Invokes [`PeerHandler::call`] on another member. Calls are pipelined, and large ones do not
    /// block small ones.
    ///
    /// # Errors
    /// After [`PeerError::Unreachable`] or [`PeerError::Removed`], the call was not executed. After
    /// any other error it may have been, so retry only idempotent calls.
    pub async fn call_peer(
        &self,
        to: MemberId,
        method: u32,
        body: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, PeerError> {
        self.inner.peers.call(to.0, method, body, timeout).await
    }

    /// Stops the core, the transport and the apply thread, and closes the log. Does not transfer
    /// leadership. Calls in flight return `Stopped`.
    pub async fn shutdown(&self) {
        let inner = &*self.inner;
        inner.fatal.disarm();
        if let Err(error) = inner.raft.try_shutdown().await {
            tracing::warn!(%error, "the consensus core did not shut down cleanly");
        }
        inner.peers.close();
        // Dropping the sender stops the Raft thread.
        drop(inner.stop.lock().take());
        let threads = std::mem::take(&mut *inner.threads.lock());
        let log = inner.log.clone();
        let cleanup = tokio::task::spawn_blocking(move || {
            for thread in threads {
                if thread.join().is_err() {
                    tracing::error!("a consensus thread panicked");
                }
            }
            log.close();
        });
        if cleanup.await.is_err() {
            tracing::error!("cannot close the Raft log");
        }
    }
}

/// For the tests of this crate.
#[doc(hidden)]
impl Consensus {
    /// Like [`Self::read_index`], without the single-member fast path.
    ///
    /// # Errors
    /// [`ReadIndexError::NoLeader`], `LeaderChanged` or `TimedOut`: retry. `Stopped` after
    /// shutdown.
    pub async fn quorum_read_index(&self) -> Result<ReadIndex, ReadIndexError> {
        self.inner.rounds.join().await
    }
}

impl MembershipChange {
    /// Validates this change and returns the resulting membership.
    fn apply(self, before: &StoredMembership) -> Result<Membership, ChangeError> {
        let mut voters: BTreeSet<u64> = before.voter_ids().collect();
        let mut learners: BTreeSet<u64> = before.membership().non_write_voter_ids().collect();
        let exists = |MemberId(member)| voters.contains(&member) || learners.contains(&member);
        match self {
            Self::AddLearner(member) if exists(member) => {
                return Err(ChangeError::Exists(member));
            }
            Self::Promote(member) | Self::Remove(member) if !exists(member) => {
                return Err(ChangeError::NotFound(member));
            }
            Self::AddLearner(member) => {
                learners.insert(member.0);
            }
            Self::Promote(member) => {
                if !learners.remove(&member.0) {
                    return Err(ChangeError::NotLearner(member));
                }
                voters.insert(member.0);
            }
            Self::Remove(member) => {
                learners.remove(&member.0);
                voters.remove(&member.0);
                if voters.is_empty() {
                    return Err(ChangeError::LastVoter);
                }
            }
        }
        Ok(membership(voters, &learners))
    }
}
