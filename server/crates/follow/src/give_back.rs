//! Letting another cluster decide again, while clients go on.
//!
//! That cluster began with a snapshot of this one. Later changes are copied into it, one transaction for each revision, so
//! that both have the same history. Then writes wait, the last revisions are copied, and this cluster follows the other one.
//!
//! A transaction does nothing unless its keys are there as they were here. So one that hangs on its way, and arrives when the other
//! cluster decides already, overwrites nothing.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{join_all, try_join_all};
use metastore_grpc::rpc;
use metastore_keyspace::authority::Source;
use metastore_proto::error_text::EtcdError;
use metastore_proto::etcdserverpb::alarm_request::AlarmAction;
use metastore_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use metastore_proto::etcdserverpb::request_op::Request as Operation;
use metastore_proto::etcdserverpb::{
    AlarmType, CompactionRequest, CompactionResponse, Compare, DeleteRangeRequest,
    LeaseGrantRequest, LeaseGrantResponse, LeaseLeasesRequest, LeaseLeasesResponse,
    LeaseRevokeRequest, LeaseRevokeResponse, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
    PutRequest, RequestOp, StatusRequest, StatusResponse, TxnRequest, TxnResponse,
};
use metastore_proto::internal::TakeoverStep;
use metastore_proto::internal::takeover_step::Step;
use metastore_proto::{KeyValue, RequestError};
use metastore_store::RevisionEvents;
use parking_lot::Mutex;

use crate::ingest::IngestError;
use crate::source::{CALL_TIMEOUT, UNLIMITED};
use crate::takeover::{TakeoverError, TakeoverResult, random_number};
use crate::{Follower, LEASES_AT_ONCE};

/// Bytes of changes that are read at once.
const READ_BYTES: usize = 1 << 20;
/// The most revisions that may be missing in the other cluster when writes begin to wait.
const MISSING_MAX: i64 = 200;
/// After so many rounds in which no less was missing than before, copying is given up.
const VAIN_ROUNDS_MAX: u32 = 100;
/// The most operations in a transaction that etcd takes by default.
const TXN_OPERATIONS_MAX: usize = 128;
/// How often leases of the other cluster are renewed: several times in the shortest TTL that etcd grants.
const RENEW_INTERVAL: Duration = Duration::from_millis(500);
/// The TTL of a lease that ended here before the changes that name it were copied.
const ENDED_LEASE_TTL: i64 = 600;

/// State of the other cluster while changes are copied to it.
struct CopyState<'a> {
    follower: &'a Follower,
    cluster_id: u64,
    /// Its last revision.
    revision: i64,
    /// Its leases. They are kept alive until it decides.
    leases: Arc<Mutex<HashSet<i64>>>,
}

impl Follower {
    /// Lets the cluster at `--follow-endpoints` decide, and follows it. Returns the last revision of this one.
    ///
    /// # Errors
    /// See [`TakeoverError`].
    pub async fn give_back(&self, pause_max: Duration) -> Result<TakeoverResult, TakeoverError> {
        if !self.keyspace.replication.is_leader() {
            return Err(TakeoverError::NotLeader);
        }
        if !self.keyspace.state.following.is_alone() {
            return Err(TakeoverError::Refused(self.authoritative_cluster()));
        }
        // One whose caller is gone goes on.
        let _turn = self.turn.try_lock().map_err(|_| TakeoverError::Running)?;
        let refused = |error: IngestError| TakeoverError::Refused(error.to_string());
        let mut copy = CopyState::begin(self).await.map_err(refused)?;
        let leases = Arc::clone(&copy.leases);
        let all = async {
            copy.catch_up().await.map_err(refused)?;
            if !self.keyspace.replication.is_leader() {
                return Err(TakeoverError::NotLeader);
            }
            let takeover = random_number();
            let begin = TakeoverStep {
                step: Step::Begin as i32,
                takeover,
                gives_back: true,
                source_cluster_id: copy.cluster_id,
                ..TakeoverStep::default()
            };
            let steps = copy.finish(takeover);
            let outcome = self.change_sides(begin, pause_max, steps).await;
            if matches!(outcome, Err(TakeoverError::Unknown(_))) {
                // Writes wait, and a new leader ends that only at the beginning of its term.
                let replication = &self.keyspace.replication;
                while !replication.is_stopping()
                    && self.step(Step::Abort, takeover, 0).await.is_err()
                {
                    replication.pause(RENEW_INTERVAL).await;
                }
            }
            outcome
        };
        tokio::select! {
            outcome = all => outcome,
            never = self.keep_alive(&leases) => match never {},
        }
    }

    async fn keep_alive(&self, leases: &Mutex<HashSet<i64>>) -> std::convert::Infallible {
        loop {
            let ids: Vec<i64> = leases.lock().iter().copied().collect();
            for ids in ids.chunks(LEASES_AT_ONCE) {
                // One that could not be renewed has its next turn soon.
                join_all(ids.iter().map(|id| self.source.renew_lease(*id))).await;
            }
            tokio::time::sleep(RENEW_INTERVAL).await;
        }
    }
}

fn unfit(why: String) -> IngestError {
    IngestError::Refused(why)
}

impl<'a> CopyState<'a> {
    /// Makes sure that the other cluster began with a snapshot of this one.
    async fn begin(follower: &'a Follower) -> Result<Self, IngestError> {
        let source = &follower.source;
        let status: StatusResponse = source.ask(&rpc::STATUS, &StatusRequest::default()).await?;
        let header = source.header().await?;
        if status.follows || header.member_id == follower.keyspace.replication.member_id {
            return Err(unfit("--follow-endpoints name this cluster itself".to_owned()));
        }
        let alarms = follower.alarms(AlarmAction::Get, 0, AlarmType::None).await?;
        if !alarms.alarms.is_empty() {
            let why =
                "the other cluster has an alarm; make a new one from a snapshot of this cluster";
            return Err(unfit(why.to_owned()));
        }
        let leases: LeaseLeasesResponse =
            source.ask(&rpc::LEASE_LEASES, &LeaseLeasesRequest {}).await?;
        let copy = Self {
            follower,
            cluster_id: header.cluster_id,
            revision: header.revision,
            leases: Arc::new(Mutex::new(leases.leases.iter().map(|lease| lease.id).collect())),
        };
        copy.check_users().await?;
        Ok(copy)
    }

    async fn check_users(&self) -> Result<(), IngestError> {
        match self.follower.has_same_users().await? {
            true => Ok(()),
            false => Err(unfit(
                "users and roles have changed since the snapshot with which the other cluster began; make a new one"
                    .to_owned(),
            )),
        }
    }

    /// Copies until hardly anything is missing, and compares everything.
    async fn catch_up(&mut self) -> Result<(), IngestError> {
        self.copy_most().await?;
        self.copy_compaction(true).await?;
        let endpoint = self.follower.source.spare_endpoint().await;
        let compared = self.follower.compare_at(self.revision, &endpoint).await;
        compared.map_err(unfit)?;
        self.copy_most().await
    }

    /// Copies until it does not get closer to the newest revision.
    async fn copy_most(&mut self) -> Result<(), IngestError> {
        let mut least = i64::MAX;
        let mut vain_rounds = 0;
        while vain_rounds < VAIN_ROUNDS_MAX {
            let missing = self.copy_some().await?;
            if missing == 0 || (missing >= least && missing <= MISSING_MAX) {
                return Ok(());
            }
            vain_rounds = match missing < least {
                true => 0,
                false => vain_rounds + 1,
            };
            least = least.min(missing);
        }
        Err(unfit(format!(
            "this cluster changes faster than the other one takes it: at least {least} revisions were missing there"
        )))
    }

    /// Copies some revisions. Returns how many are missing then.
    async fn copy_some(&mut self) -> Result<i64, IngestError> {
        if self.follower.keyspace.follows() {
            return Err(unfit("another cluster is authoritative already".to_owned()));
        }
        let reader = self.follower.keyspace.reader();
        let (from, newest) = (self.revision + 1, reader.revision());
        if from > newest + 1 {
            return Err(unfit(format!(
                "the other cluster is at revision {}, and this one at {newest}: it did not begin with a snapshot of this one, or \
                 a client has written to it",
                self.revision
            )));
        }
        let read = tokio::task::spawn_blocking(move || {
            reader.events(from, newest, READ_BYTES, &|_| true, false)
        });
        let scan = read.await.map_err(|_| RequestError::from(EtcdError::Stopped))?;
        let scan = scan.map_err(|error| match RequestError::from(error) {
            RequestError::Etcd(EtcdError::Compacted) => unfit(format!(
                "revision {from} has been compacted here, and the other cluster lacks it; make a new one from a new snapshot"
            )),
            error => error.into(),
        });
        for changes in scan?.batches {
            self.repeat(changes).await?;
        }
        Ok(self.follower.keyspace.reader().revision() - self.revision)
    }

    /// Makes one revision there.
    async fn repeat(&mut self, changes: RevisionEvents) -> Result<(), IngestError> {
        if let Some(lease) = self.ended_lease(&changes).await? {
            let made = self.revoke(lease).await?;
            self.leases.lock().remove(&lease);
            return self.note_made(changes.revision, made);
        }
        let mut request = TxnRequest::default();
        let mut compared = HashSet::new();
        for event in changes.events {
            if compared.insert(event.key.clone()) {
                request.compare.push(Compare {
                    result: CompareResult::Equal as i32,
                    target: CompareTarget::Mod as i32,
                    key: event.key.clone(),
                    target_union: Some(TargetUnion::ModRevision(event.previous.main)),
                    ..Compare::default()
                });
            }
            let operation = if event.tombstone {
                Operation::RequestDeleteRange(DeleteRangeRequest {
                    key: event.key,
                    ..DeleteRangeRequest::default()
                })
            } else {
                let pair = event.key_value.decode();
                let pair = pair.map_err(|error| unfit(error.to_string()))?;
                if pair.lease != 0 && !self.leases.lock().contains(&pair.lease) {
                    self.grant(pair.lease).await?;
                }
                Operation::RequestPut(PutRequest {
                    key: pair.key,
                    value: pair.value,
                    lease: pair.lease,
                    ..PutRequest::default()
                })
            };
            request.success.push(RequestOp { request: Some(operation) });
        }
        let answer: TxnResponse = self.follower.source.ask(&rpc::TXN, &request).await?;
        let made = answer.header.map_or(0, |header| header.revision);
        self.note_made(changes.revision, if answer.succeeded { made } else { 0 })
    }

    fn note_made(&mut self, wanted: i64, made: i64) -> Result<(), IngestError> {
        if made != wanted {
            return Err(unfit(format!(
                "revision {wanted} does not fit the other cluster: another client changes it, or leases ended there; make a new \
                 one from a snapshot"
            )));
        }
        self.revision = made;
        Ok(())
    }

    /// The lease whose end made this revision, if it had more keys than etcd deletes in a transaction. To revoke it makes the
    /// same revision.
    async fn ended_lease(&self, changes: &RevisionEvents) -> Result<Option<i64>, IngestError> {
        let events = &changes.events;
        if events.len() <= TXN_OPERATIONS_MAX || events.iter().any(|event| !event.tombstone) {
            return Ok(None);
        }
        let reader = self.follower.keyspace.reader();
        let previous = reader.previous_key_value(events[0].previous);
        let pair = previous.map_err(RequestError::from)?.map(|pair| pair.decode());
        let Some(Ok(KeyValue { lease: id, .. })) = pair else {
            return Ok(None);
        };
        let request = LeaseTimeToLiveRequest { id, keys: true };
        let source = &self.follower.source;
        let lease: LeaseTimeToLiveResponse = source.ask(&rpc::LEASE_TIME_TO_LIVE, &request).await?;
        let deleted: HashSet<_> = events.iter().map(|event| &event.key).collect();
        let attached: HashSet<_> = lease.keys.iter().collect();
        Ok((deleted == attached).then_some(id))
    }

    async fn grant(&self, id: i64) -> Result<(), IngestError> {
        let lease = self.follower.keyspace.reader().lease(id);
        let lease = lease.map_err(RequestError::from)?;
        let request =
            LeaseGrantRequest { id, ttl: lease.map_or(ENDED_LEASE_TTL, |lease| lease.granted_ttl) };
        let source = &self.follower.source;
        let _: LeaseGrantResponse = source.ask(&rpc::LEASE_GRANT, &request).await?;
        self.leases.lock().insert(id);
        Ok(())
    }

    /// Grants and ends leases until both clusters have the same. All revisions have been copied: the keys of those that ended
    /// are deleted.
    async fn copy_leases(&self) -> Result<(), IngestError> {
        let here = self.follower.keyspace.state.leases.by_expiry();
        let here: HashSet<i64> = here.into_iter().collect();
        let there = self.leases.lock().clone();
        let granted: Vec<i64> = here.difference(&there).copied().collect();
        for ids in granted.chunks(LEASES_AT_ONCE) {
            try_join_all(ids.iter().map(|id| self.grant(*id))).await?;
        }
        self.leases.lock().retain(|id| here.contains(id));
        let ended: Vec<i64> = there.difference(&here).copied().collect();
        for ids in ended.chunks(LEASES_AT_ONCE) {
            try_join_all(ids.iter().map(|id| self.revoke(*id))).await?;
        }
        Ok(())
    }

    /// Returns the revision of the other cluster afterwards.
    async fn revoke(&self, id: i64) -> Result<i64, IngestError> {
        let request = LeaseRevokeRequest { id };
        let source = &self.follower.source;
        let answer: LeaseRevokeResponse = source.ask(&rpc::LEASE_REVOKE, &request).await?;
        Ok(answer.header.map_or(0, |header| header.revision))
    }

    /// `waits`: until the other cluster has deleted what is old.
    async fn copy_compaction(&self, waits: bool) -> Result<(), IngestError> {
        let revision = self.follower.keyspace.reader().compact_revision();
        if revision <= 0 || revision > self.revision {
            return Ok(());
        }
        let request = CompactionRequest { revision, physical: waits };
        let patience = if waits { UNLIMITED } else { CALL_TIMEOUT };
        let source = &self.follower.source;
        let answer = source.ask_at(None, patience, &rpc::COMPACT, &request);
        let answer: Result<CompactionResponse, _> = answer.await;
        match answer {
            Ok(_) | Err(RequestError::Etcd(EtcdError::Compacted)) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// The steps while writes wait. Returns the last revision of this cluster.
    async fn finish(&mut self, takeover: u64) -> Result<i64, IngestError> {
        while self.copy_some().await? > 0 {}
        self.copy_leases().await?;
        self.copy_compaction(false).await?;
        self.check_users().await?;
        let found = self.follower.source.header().await?.revision;
        let is_over =
            found == self.revision && self.follower.step(Step::End, takeover, found).await?;
        match is_over {
            true => Ok(found),
            false => Err(unfit(format!(
                "the other cluster is at revision {found}, and this one at {}",
                self.revision
            ))),
        }
    }
}
