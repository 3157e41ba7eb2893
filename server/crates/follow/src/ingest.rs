//! Follows the source on the leader: watches it, and has all members apply its changes.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures::future::try_join_all;
use metastore_client::ClusterWatch;
use metastore_consensus::ConsensusStatus;
use metastore_etcd_files::format::BoltFile;
use metastore_etcd_files::format::digest::{self, DigestCheck};
use metastore_etcd_files::import::{RestoredAuth, auth_rows};
use metastore_grpc::rpc;
use metastore_keyspace::Answer;
use metastore_keyspace::auth::Credentials;
use metastore_proto::error_text::EtcdError;
use metastore_proto::etcdserverpb::{
    AuthStatusRequest, AuthStatusResponse, LeaseGrantRequest, LeaseLeasesRequest,
    LeaseLeasesResponse, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, RangeRequest,
    RangeResponse, StatusRequest, StatusResponse, WatchResponse,
};
use metastore_proto::internal::command::Request;
use metastore_proto::internal::following::Stage;
use metastore_proto::internal::user_table::Row;
use metastore_proto::internal::{Followed, Pace, UserTable};
use metastore_proto::mvccpb::Event;
use metastore_proto::{COMMAND_BYTES_MAX, RequestError};
use metastore_store::{FollowError, ReadError, StoredEvent};
use metastore_telemetry::metrics::METRICS;
use prost::Message;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;
use tonic::Status;

use crate::{Follower, LEASES_AT_ONCE};

/// Pause before the source is followed again after an error.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Responses of the watch that may wait to be proposed. Each has up to about 2 MiB.
const WAITING_ANSWERS_MAX: usize = 64;
/// Bytes of changes after which a command takes no more of them.
const COMMAND_BYTES: usize = 1 << 20;
/// How often the source is asked whether it is still the same, was compacted, and has other users.
const TICK: Duration = Duration::from_secs(1);
/// After so many of them its leases are compared, too.
const REST_TICKS: u32 = 10;
/// How long a change of the source may take on its way before the copy counts as behind.
const LAG_MAX: Duration = Duration::from_secs(2);
/// How long a watch may bring nothing although there are changes. etcd takes seconds to cut a revision of many megabytes into
/// pieces, and more on a busy machine: each next watch gets twice the time.
const SILENCE_MAX: Duration = Duration::from_secs(15);
/// How often that time is doubled at most.
const SILENCE_DOUBLINGS_MAX: u32 = 5;
/// In so many of the last revisions a put is looked for, to see whether the source has it, too.
const COMPARED_REVISIONS: i64 = 100;
/// Tells the administrator how to replace a copy that can never follow again.
const COPY_ANEW: &str = "move all clients to the followed cluster, delete the data directories of this one, and start \
    its first member again";

/// Responses to the watch of all keys.
type Answers = mpsc::Receiver<Result<WatchResponse, Status>>;

/// Why the leader does not get on.
#[derive(Debug, thiserror::Error)]
pub(crate) enum IngestError {
    /// The source, or this cluster, does not respond as it should. That may pass.
    #[error("a call to the other cluster, or to a quorum of this one, failed: {0}")]
    Request(#[from] RequestError),
    /// Something forbids the change of the authoritative cluster.
    #[error("{0}")]
    Refused(String),
    /// The watch broke off.
    #[error("the watch of the followed cluster: {0}")]
    Watch(Status),
    /// The options lead elsewhere.
    #[error("--follow-endpoints name another cluster than the followed one: {0}")]
    Other(String),
    /// The copy can never follow again.
    #[error("{0}; {anew}", anew = COPY_ANEW)]
    Final(String),
}

impl From<FollowError> for IngestError {
    fn from(error: FollowError) -> Self {
        match error {
            // The next watch may bring what this one has left out.
            FollowError::Gap { .. } => Self::Refused(error.to_string()),
            FollowError::Differs { .. } => Self::Final(error.to_string()),
        }
    }
}

impl Follower {
    /// Follows whenever this member leads and the other cluster is authoritative.
    pub(crate) async fn run(self: Arc<Self>) {
        let replication = &self.keyspace.replication;
        while !replication.is_stopping() {
            tokio::select! {
                () = self.keyspace.state.following.until_follows() => self.run_while_following().await,
                () = replication.stopped() => return,
            }
        }
    }

    async fn run_while_following(&self) {
        let replication = &self.keyspace.replication;
        let mut status = replication.watch_status();
        let role = |status: &ConsensusStatus| {
            let leads = status.leader == Some(replication.member_id);
            (leads, status.term)
        };
        while self.keyspace.follows() && !replication.is_stopping() {
            let before = role(&status.borrow_and_update());
            let (leads, _) = before;
            tokio::select! {
                () = self.lead(), if leads => {}
                () = self.offer_to_lead(), if !leads => {}
                () = self.keyspace.state.following.until_authoritative() => {}
                () = replication.stopped() => return,
                changed = status.wait_for(|status| role(status) != before) => if changed.is_err() { return },
            }
            METRICS.followed_revision.set(0);
        }
    }

    /// Follows, and reports the state to all members, until another member leads.
    async fn lead(&self) {
        let follow = async {
            loop {
                let next = Instant::now() + RETRY_INTERVAL;
                if let Err(error) = self.follow().await {
                    self.report(&error).await;
                }
                tokio::time::sleep_until(next).await;
            }
        };
        tokio::select! {
            () = follow => {}
            () = self.hand_over() => {}
        }
    }

    async fn report(&self, error: &IngestError) {
        let problem = error.to_string();
        let known = self.keyspace.state.following.standstill();
        if known.is_some_and(|known| known.reason == problem) {
            return;
        }
        let is_final = matches!(error, IngestError::Final(_));
        if let Err(error) = self.tell_pace(problem.clone(), is_final).await {
            // Without a quorum the members get no report, and conclude the same from that.
            tracing::warn!(%error, problem, "cannot report to the other members why the copy stands still");
        }
    }

    async fn tell_pace(&self, problem: String, is_final: bool) -> Result<(), IngestError> {
        self.propose(Followed { pace: Some(Pace { problem, is_final }), ..Followed::default() })
            .await
    }

    /// Offers to lead while the leader does not get on and this member reaches the source.
    async fn offer_to_lead(&self) {
        let replication = &self.keyspace.replication;
        while replication.pause(TICK).await {
            let standstill = self.keyspace.state.following.standstill();
            let is_voter = replication.status().voters.contains(&replication.member_id);
            if standstill.is_some_and(|standstill| !standstill.is_final)
                && is_voter
                && self.check_source().await.is_ok()
            {
                let offer = Followed { candidate: replication.member_id, ..Followed::default() };
                // Without a quorum there is no leader to relieve.
                let _ = self.propose(offer).await;
            }
        }
    }

    /// Waits until another member offers to lead, and transfers the leadership to it if this one does not reach the source.
    async fn hand_over(&self) {
        let replication = &self.keyspace.replication;
        let mut candidates = self.keyspace.state.following.candidates();
        while candidates.changed().await.is_ok() {
            let candidate = *candidates.borrow_and_update();
            if let Ok(Ok(_)) = tokio::time::timeout(TICK, self.check_source()).await {
                continue;
            }
            tracing::warn!(
                candidate = format!("{candidate:x}"),
                "this member does not reach the followed cluster, and transfers the leadership to one that does"
            );
            let patience = replication.request_timeout();
            let handed_over = replication.consensus.transfer_leader(candidate, patience);
            match handed_over.await {
                Ok(()) => return,
                Err(error) => tracing::warn!(%error, "the leadership was not handed over"),
            }
        }
    }

    async fn follow(&self) -> Result<(), IngestError> {
        // An earlier attempt may have been dropped in the middle of it.
        self.applies.store(false, Ordering::Relaxed);
        self.end_old_takeover().await?;
        // Afterwards this member has applied everything that earlier leaders followed.
        self.keyspace.replication.linearize().await?;
        let standstill = self.keyspace.state.following.standstill();
        if let Some(standstill) = standstill.filter(|standstill| standstill.is_final) {
            return Err(IngestError::Refused(standstill.reason));
        }
        let status: StatusResponse =
            self.source.ask(&rpc::STATUS, &StatusRequest::default()).await?;
        if status.follows {
            return Err(IngestError::Other("it follows another one, perhaps this one".to_owned()));
        }
        self.check_source().await?;
        self.check_history().await?;
        let revision = self.keyspace.reader().revision();
        let (sender, answers) = mpsc::channel(WAITING_ANSWERS_MAX);
        let watch = self.source.watch(revision + 1).await?;
        let _reader = AbortOnDropHandle::new(tokio::spawn(read(watch, sender)));
        tracing::info!(revision, "following the other cluster");
        // Users may take a whole snapshot, and changes of keys must not wait for that.
        tokio::select! {
            ended = self.follow_changes(answers) => ended,
            ended = self.follow_rest() => ended,
            ended = self.confirm() => ended,
        }
    }

    /// Has the changes of keys applied, until something fails.
    async fn follow_changes(&self, mut answers: Answers) -> Result<(), IngestError> {
        loop {
            let answer = answers.recv().await;
            let answer = answer.unwrap_or_else(|| Err(Status::unavailable("the watch ended")));
            self.take(answer, &mut answers).await?;
        }
    }

    /// Tells all members every second that the copy keeps up, until it does not.
    async fn confirm(&self) -> Result<(), IngestError> {
        // Until then rights would count that were withdrawn.
        while !self.has_same_users().await? {
            tokio::time::sleep(TICK).await;
        }
        let doublings = self.silences.load(Ordering::Relaxed);
        let silence_max = SILENCE_MAX * 2_u32.pow(doublings.min(SILENCE_DOUBLINGS_MAX));
        let mut moved = Instant::now();
        loop {
            let came = self.came.load(Ordering::Relaxed);
            let newest = self.check_source().await?;
            METRICS.followed_revision.set(newest);
            let published = self.keyspace.state.following.until_published(newest);
            let is_here = tokio::time::timeout(LAG_MAX, published).await.is_ok();
            let moves = came != self.came.load(Ordering::Relaxed);
            if is_here || moves || self.applies.load(Ordering::Relaxed) {
                moved = Instant::now();
            } else if moved.elapsed() > silence_max {
                self.silences.fetch_add(1, Ordering::Relaxed);
                let status = Status::unavailable("it brings nothing although there are changes");
                return Err(IngestError::Watch(status));
            }
            let problem = if is_here { "" } else { "it is behind" };
            self.tell_pace(problem.to_owned(), false).await?;
            tokio::time::sleep(TICK).await;
        }
    }

    /// Follows the changes that a watch does not report, until something fails.
    async fn follow_rest(&self) -> Result<(), IngestError> {
        let mut ticks = tokio::time::interval(TICK);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut looks = 0;
        loop {
            ticks.tick().await;
            self.follow_compactions().await?;
            self.follow_users().await?;
            if self.keyspace.state.following.stage() == Some(Stage::TakesOver) {
                self.end_old_takeover().await?;
            }
            if looks % REST_TICKS == 0 {
                self.follow_leases().await?;
                self.end_old_takeover().await?;
            }
            looks += 1;
        }
    }

    /// Makes sure that the source is still the cluster that was copied. Returns its newest revision.
    async fn check_source(&self) -> Result<i64, IngestError> {
        let present = self.keyspace.reader().revision();
        let header = self.source.header().await?;
        let record = self.keyspace.state.following.record();
        let expected = match record.map_or(0, |record| record.source_cluster_id) {
            0 => self.keyspace.cluster_id,
            id => id,
        };
        if header.cluster_id != expected {
            return Err(IngestError::Other(format!(
                "its id is {:x}, not {expected:x}; if the followed one was restored from a backup, {COPY_ANEW}",
                header.cluster_id
            )));
        }
        if header.member_id == self.keyspace.replication.member_id {
            return Err(IngestError::Other("it is this one".to_owned()));
        }
        if header.revision < present {
            return Err(restored(&format!(
                "its revision is {}, and was {present}",
                header.revision
            )));
        }
        Ok(header.revision)
    }

    /// Makes sure that the source has the last changes of this cluster. One that was restored from a backup may have gone on since,
    /// up to a later revision.
    async fn check_history(&self) -> Result<(), IngestError> {
        let newest = self.keyspace.reader().revision();
        for change in self.last_changes(newest).map_err(RequestError::from)? {
            let revision = change.revision.main;
            let expected = (!change.tombstone).then_some(&change.key_value);
            let request = RangeRequest { key: change.key, revision, ..RangeRequest::default() };
            let found: Result<RangeResponse, _> = self.source.ask(&rpc::RANGE, &request).await;
            match found {
                Ok(found) if found.kvs.first() == expected => {}
                Ok(_) => {
                    return Err(restored(&format!("it has another change at revision {revision}")));
                }
                Err(RequestError::Etcd(EtcdError::Compacted)) if revision < newest => {}
                Err(RequestError::Etcd(EtcdError::Compacted)) => {
                    let compact_revision = self.source.compacted_after(newest).await?;
                    return Err(compacted(compact_revision.unwrap_or(newest + 1), newest));
                }
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    /// Returns the last change. If that is a deletion, the last put follows: a key that is missing proves less.
    fn last_changes(&self, newest: i64) -> Result<Vec<StoredEvent>, ReadError> {
        let reader = self.keyspace.reader();
        let oldest = reader.compact_revision().max(newest - COMPARED_REVISIONS);
        let mut changes = Vec::new();
        for revision in (oldest..=newest).rev() {
            let scan = reader.events(revision, revision, usize::MAX, &|_| true, false)?;
            let events = scan.batches.into_iter().flat_map(|batch| batch.events);
            // Of a key that was changed twice in this revision, only the later state can be read.
            let mut keys = HashSet::new();
            for event in events.rev().filter(|event| keys.insert(event.key.clone())) {
                if !event.tombstone {
                    changes.push(event);
                    return Ok(changes);
                }
                if changes.is_empty() {
                    changes.push(event);
                }
            }
        }
        Ok(changes)
    }

    /// Has the changes of a response applied, and of those that wait behind it.
    async fn take(
        &self,
        first: Result<WatchResponse, Status>,
        waiting: &mut Answers,
    ) -> Result<(), IngestError> {
        let mut events = Vec::new();
        let mut bytes = 0;
        let mut term = 0;
        let mut next = Some(first);
        while let Some(answer) = next {
            let answer = answer.map_err(IngestError::Watch)?;
            self.came.fetch_add(1, Ordering::Relaxed);
            if answer.compact_revision > 0 {
                return Err(compacted(answer.compact_revision, self.keyspace.reader().revision()));
            }
            if answer.canceled {
                return Err(IngestError::Watch(Status::aborted(answer.cancel_reason)));
            }
            let header = answer.header.unwrap_or_default();
            METRICS.followed_revision.set(header.revision);
            term = header.raft_term.max(term);
            bytes += answer.events.iter().map(event_bytes).sum::<usize>();
            events.extend(answer.events);
            next = match answer.fragment {
                // Its last revision may continue in the next response. All earlier ones are complete.
                true => {
                    if bytes >= COMMAND_BYTES {
                        let last = events.split_off(start_of_last_revision(&events));
                        bytes = last.iter().map(event_bytes).sum();
                        self.propose_changes(std::mem::replace(&mut events, last), term).await?;
                    }
                    let next = waiting.recv().await;
                    Some(next.unwrap_or_else(|| Err(Status::unavailable("the watch ended"))))
                }
                false if bytes < COMMAND_BYTES => waiting.try_recv().ok(),
                false => None,
            };
        }
        self.propose_changes(events, term).await
    }

    async fn propose_changes(&self, events: Vec<Event>, term: u64) -> Result<(), IngestError> {
        if events.is_empty() {
            return Ok(());
        }
        self.silences.store(0, Ordering::Relaxed);
        let granted_leases = self.unknown_leases(&events).await?;
        self.applies.store(true, Ordering::Relaxed);
        let applied =
            self.propose(Followed { events, granted_leases, term, ..Followed::default() });
        let applied = applied.await;
        self.applies.store(false, Ordering::Relaxed);
        applied
    }

    pub(crate) async fn propose(&self, followed: Followed) -> Result<(), IngestError> {
        check_size(&followed, COMMAND_BYTES_MAX)?;
        let request = Request::Followed(Box::new(followed));
        match self.keyspace.propose_here(request, &Credentials::None).await? {
            Answer::Followed(outcome) => Ok(outcome?),
            other => {
                unreachable!("unexpected response to changes of the followed cluster: {other:?}")
            }
        }
    }

    /// The leases of changed keys that are not known here.
    async fn unknown_leases(
        &self,
        events: &[Event],
    ) -> Result<Vec<LeaseGrantRequest>, IngestError> {
        let pairs = events.iter().filter_map(|event| event.kv.as_ref());
        let leases = pairs.filter_map(|pair| pair.decode().ok().map(|pair| pair.lease));
        let leases: HashSet<i64> = leases.filter(|lease| *lease != 0).collect();
        let reader = self.keyspace.reader();
        let mut granted = Vec::new();
        for id in leases {
            if reader.lease(id).map_err(RequestError::from)?.is_none() {
                granted.extend(self.lease(id).await?);
            }
        }
        Ok(granted)
    }

    /// A lease of the source. `None`: it has ended.
    async fn lease(&self, id: i64) -> Result<Option<LeaseGrantRequest>, IngestError> {
        let request = LeaseTimeToLiveRequest { id, keys: false };
        let lease: LeaseTimeToLiveResponse =
            self.source.ask(&rpc::LEASE_TIME_TO_LIVE, &request).await?;
        Ok((lease.ttl >= 0).then_some(LeaseGrantRequest { id, ttl: lease.granted_ttl }))
    }

    pub(crate) async fn follow_compactions(&self) -> Result<(), IngestError> {
        let known = self.keyspace.reader().compact_revision();
        let Some(compact_revision) = self.source.compacted_after(known).await? else {
            return Ok(());
        };
        self.propose(Followed { compact_revision, ..Followed::default() }).await
    }

    pub(crate) async fn follow_leases(&self) -> Result<(), IngestError> {
        // In this order: one that is granted meanwhile must not be taken for one that has ended.
        let here: HashSet<i64> = self.keyspace.state.leases.by_expiry().into_iter().collect();
        let answer: LeaseLeasesResponse =
            self.source.ask(&rpc::LEASE_LEASES, &LeaseLeasesRequest {}).await?;
        let there: HashSet<i64> = answer.leases.iter().map(|lease| lease.id).collect();
        let mut granted_leases = Vec::new();
        for id in there.difference(&here) {
            granted_leases.extend(self.lease(*id).await?);
        }
        // A lagging member lacks the newest ones, so the leader is asked.
        let missing: Vec<i64> = here.difference(&there).copied().collect();
        let mut ended_leases = Vec::new();
        for ids in missing.chunks(LEASES_AT_ONCE) {
            let leases = try_join_all(ids.iter().map(|id| self.lease(*id))).await?;
            let asked = ids.iter().zip(leases);
            ended_leases.extend(asked.filter_map(|(id, lease)| lease.is_none().then_some(*id)));
        }
        if granted_leases.is_empty() && ended_leases.is_empty() {
            return Ok(());
        }
        self.propose(Followed { granted_leases, ended_leases, ..Followed::default() }).await
    }

    /// Takes over users and roles when they have changed.
    pub(crate) async fn follow_users(&self) -> Result<(), IngestError> {
        if self.has_same_users().await? {
            return Ok(());
        }
        // A change that went through this cluster is repeated here right after it was done there.
        tokio::time::sleep(TICK).await;
        if self.has_same_users().await? {
            return Ok(());
        }
        self.copy_users().await
    }

    /// Takes over all users and roles, out of a snapshot: nothing else has the hashes of passwords.
    pub(crate) async fn copy_users(&self) -> Result<(), IngestError> {
        let unreadable = |error: &dyn std::fmt::Display| {
            RequestError::Unknown(format!("users and roles of the followed cluster: {error}"))
        };
        let _turn = self.copies_users.lock().await;
        let disk = rustix::fs::statvfs(&self.directory).map_err(|error| unreadable(&error))?;
        // The log and the store go on to grow meanwhile, and a member whose disk is full ends.
        let bytes_max = disk.f_bavail * disk.f_frsize / 2;
        let snapshot = self.source.save_snapshot(&self.directory, bytes_max);
        let snapshot = snapshot.await?;
        let rows = tokio::task::spawn_blocking(move || {
            let path = snapshot.path();
            let digest = digest::check(path).map_err(|error| unreadable(&error))?;
            if matches!(digest, DigestCheck::Wrong { .. }) {
                return Err(unreadable(&"the snapshot arrived damaged"));
            }
            let database = BoltFile::open(path).map_err(|error| unreadable(&error))?;
            auth_rows(&database, &RestoredAuth::Kept).map_err(|error| unreadable(&error))
        });
        let rows = rows.await.map_err(|error| unreadable(&error))??;
        let rows = rows.into_iter().map(|(key, value): (Bytes, Bytes)| Row { key, value });
        self.propose(Followed {
            users: Some(UserTable { rows: rows.collect() }),
            ..Followed::default()
        })
        .await
    }

    pub(crate) async fn has_same_users(&self) -> Result<bool, IngestError> {
        let there: AuthStatusResponse =
            self.source.ask(&rpc::AUTH_STATUS, &AuthStatusRequest {}).await?;
        let here = self.keyspace.auth().state();
        Ok((there.enabled, there.auth_revision) == (here.enabled, here.revision))
    }
}

fn compacted(compact_revision: i64, revision: i64) -> IngestError {
    IngestError::Final(format!(
        "the followed cluster has compacted the revisions up to {compact_revision}, and the copy is at {revision}"
    ))
}

fn restored(why: &str) -> IngestError {
    IngestError::Final(format!("the followed cluster was restored from a backup: {why}"))
}

/// Refuses a command that members could not send each other. It would hold up replication for ever.
fn check_size(followed: &Followed, bytes_max: usize) -> Result<(), IngestError> {
    let bytes = followed.encoded_len();
    match bytes <= bytes_max {
        true => Ok(()),
        false => Err(IngestError::Final(format!(
            "a change of the followed cluster has {bytes} bytes, and members can send each other {bytes_max}"
        ))),
    }
}

fn event_bytes(event: &Event) -> usize {
    event.kv.as_ref().map_or(0, |pair| pair.0.len())
}

/// Where the changes of the last revision begin.
fn start_of_last_revision(events: &[Event]) -> usize {
    let revision = |event: &Event| {
        let pair = event.kv.as_ref().and_then(|pair| pair.decode().ok());
        pair.map_or(0, |pair| pair.mod_revision)
    };
    let last = events.last().map_or(0, revision);
    let others = events.iter().rposition(|event| revision(event) != last);
    others.map_or(0, |position| position + 1)
}

async fn read(mut watch: ClusterWatch, answers: mpsc::Sender<Result<WatchResponse, Status>>) {
    loop {
        let answer = watch.next().await;
        let is_last = answer.is_err();
        if answers.send(answer).await.is_err() || is_last {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_that_members_could_not_send_each_other_ends_the_copy() {
        let followed = Followed { events: vec![Event::default(); 3], ..Followed::default() };
        let bytes = followed.encoded_len();
        check_size(&followed, bytes).unwrap();
        let refused = check_size(&followed, bytes - 1);
        assert!(matches!(refused, Err(IngestError::Final(_))), "{refused:?}");
    }
}
