//! Rolls back a live migration: makes another cluster (the *target*) authoritative while clients
//! keep running.
//!
//! The target was restored from a snapshot of this cluster. Later changes are replayed on it, one
//! transaction per revision, so that both have the same history. Then writes are paused, the last
//! revisions are replayed, and this cluster starts mirroring the target. In this module,
//! `Mirror::source` is therefore the client for the target.
//!
//! Each transaction is guarded by the previous mod revisions of its keys, so a delayed transaction
//! cannot overwrite writes that the target accepts after the rollback.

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
    PutRequest, RequestOp, TxnRequest, TxnResponse,
};
use metastore_proto::internal::CutoverStep;
use metastore_proto::internal::cutover_step::Step;
use metastore_proto::v1::RollbackProgress;
use metastore_proto::{KeyValue, LeaseId, RequestError};
use metastore_store::RevisionEvents;
use parking_lot::Mutex;

use crate::cutover::{CutoverError, CutoverResult, new_cutover_id};
use crate::identity::last_changes;
use crate::ingest::IngestError;
use crate::source::{CALL_TIMEOUT, NO_TIMEOUT};
use crate::{LEASE_CONCURRENCY, Mirror};

/// Bytes of events to read at a time.
const READ_BYTES: usize = 1 << 20;
/// The final write pause does not begin until the target is within this many revisions of this
/// cluster.
const LAG_REVISIONS_MAX: i64 = 200;
/// Replay is abandoned after this many rounds without reducing the lag.
const STALLED_ROUNDS_MAX: u32 = 100;
/// etcd's default `--max-txn-ops`.
const TXN_OPERATIONS_MAX: usize = 128;
/// How often the target's leases are renewed: several times within etcd's minimum TTL.
const RENEW_INTERVAL: Duration = Duration::from_millis(500);
/// The TTL in seconds to grant on the target if a replayed put uses a lease that this cluster has
/// since revoked.
const REVOKED_LEASE_TTL: i64 = 600;

/// The state of the target during replay.
struct Replay<'a> {
    mirror: &'a Mirror,
    cluster_id: u64,
    /// The target's latest revision.
    revision: i64,
    /// The target's leases, which are kept alive until the rollback ends.
    leases: Arc<Mutex<HashSet<i64>>>,
}

impl Mirror {
    /// Makes the cluster at `--mirror-endpoints` authoritative and starts mirroring it.
    ///
    /// # Errors
    /// After [`CutoverError::OutcomeUnknown`] or [`CutoverError::InProgress`], poll the status.
    /// After any other error, this cluster is still authoritative.
    pub async fn rollback(&self, max_pause: Duration) -> Result<CutoverResult, CutoverError> {
        if !self.keyspace.replication().is_leader() {
            return Err(CutoverError::NotLeader);
        }
        if !self.keyspace.mirror().is_authoritative() {
            return Err(CutoverError::Rejected(self.describe_authority()));
        }

        // An earlier rollback may still be running, even if its client has disconnected.
        let _guard = self
            .cutover_lock
            .try_lock()
            .map_err(|_| CutoverError::InProgress)?;

        self.report_rollback("checking the new etcd", 0);
        let outcome = self.run_rollback(max_pause).await;
        *self.rollback_progress.lock() = None;
        outcome
    }

    /// The progress of the rollback that this member is running, if any.
    pub fn rollback_progress(&self) -> Option<RollbackProgress> {
        self.rollback_progress.lock().clone()
    }

    fn report_rollback(&self, step: &str, target_revision: i64) {
        *self.rollback_progress.lock() = Some(RollbackProgress {
            step: step.to_owned(),
            target_revision,
        });
    }

    async fn run_rollback(&self, max_pause: Duration) -> Result<CutoverResult, CutoverError> {
        let not_started = |error: IngestError| CutoverError::Rejected(error.to_string());
        let _pinned = self
            .source
            .pin()
            .await
            .map_err(|error| not_started(error.into()))?;
        let mut replay = Replay::begin(self).await.map_err(not_started)?;
        let leases = Arc::clone(&replay.leases);

        let rollback = async {
            replay.catch_up().await.map_err(not_started)?;
            if !self.keyspace.replication().is_leader() {
                return Err(CutoverError::NotLeader);
            }

            let cutover_id = new_cutover_id();
            let begin = CutoverStep {
                step: Step::Begin as i32,
                cutover_id,
                is_rollback: true,
                source_cluster_id: replay.cluster_id,
                ..CutoverStep::default()
            };
            let steps = replay.finish(cutover_id);
            let outcome = self.switch_authority(begin, max_pause, steps).await;

            if matches!(outcome, Err(CutoverError::OutcomeUnknown(_))) {
                // Retry the abort, or writes would stay paused until the next leader election.
                let replication = self.keyspace.replication();
                while !replication.is_stopping()
                    && self.step(Step::Abort, cutover_id, 0).await.is_err()
                {
                    replication.sleep(RENEW_INTERVAL).await;
                }
            }
            outcome
        };

        tokio::select! {
            outcome = rollback => outcome,
            never = self.keep_alive(&leases) => match never {},
        }
    }

    async fn keep_alive(&self, leases: &Mutex<HashSet<i64>>) -> std::convert::Infallible {
        loop {
            let ids: Vec<i64> = leases.lock().iter().copied().collect();
            for ids in ids.chunks(LEASE_CONCURRENCY) {
                // A failed renewal is retried in the next round.
                join_all(ids.iter().map(|id| self.source.renew_lease(LeaseId(*id)))).await;
            }
            tokio::time::sleep(RENEW_INTERVAL).await;
        }
    }
}

fn rejected(reason: impl Into<String>) -> IngestError {
    IngestError::Rejected(reason.into())
}

impl<'a> Replay<'a> {
    /// Runs the preflight checks on the target.
    async fn begin(mirror: &'a Mirror) -> Result<Self, IngestError> {
        let target = &mirror.source;
        let header = target.header().await?;
        let alarms = mirror
            .call_alarm(AlarmAction::Get, 0, AlarmType::None)
            .await?;
        if !alarms.alarms.is_empty() {
            let reason =
                "the rollback target has an alarm; recreate it from a snapshot of this cluster";
            return Err(rejected(reason));
        }
        let leases: LeaseLeasesResponse = target
            .invoke(&rpc::LEASE_LEASES, &LeaseLeasesRequest {})
            .await?;
        let replay = Self {
            mirror,
            cluster_id: header.cluster_id,
            revision: header.revision,
            leases: Arc::new(Mutex::new(
                leases.leases.iter().map(|lease| lease.id).collect(),
            )),
        };
        replay.check_history().await?;
        replay.check_auth().await?;
        Ok(replay)
    }

    /// Verifies that the target was restored from a snapshot of this cluster, before anything is
    /// written to it. The full comparison is only possible after the replay.
    async fn check_history(&self) -> Result<(), IngestError> {
        let reader = self.mirror.keyspace.reader();
        let revision = self.revision;
        if revision > reader.revision() {
            return Err(rejected(format!(
                "the rollback target is at revision {revision}, ahead of this cluster ({}): it was written to, or restored from the wrong snapshot",
                reader.revision()
            )));
        }

        for change in last_changes(&reader, revision).map_err(RequestError::from)? {
            let compared = change.revision.main;
            match self.mirror.source_has_change(change).await {
                Ok(true) => {}
                Ok(false) => {
                    return Err(rejected(format!(
                        "the rollback target has a different change at revision {compared}: it was not restored from a \
                         snapshot of this cluster, it was written to, or leases expired there"
                    )));
                }
                Err(RequestError::Etcd(EtcdError::Compacted)) if compared < revision => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    async fn check_auth(&self) -> Result<(), IngestError> {
        if !self.mirror.is_auth_in_sync().await? {
            let reason = "users and roles have changed since the snapshot from which the rollback target was restored; recreate the target";
            return Err(rejected(reason));
        }
        Ok(())
    }

    /// Replays until the target has nearly caught up, and compares both histories.
    async fn catch_up(&mut self) -> Result<(), IngestError> {
        self.replay_until_nearly_caught_up().await?;

        self.report("comparing the histories");
        self.copy_compaction(true).await?;
        let endpoint = self.mirror.source.least_loaded_endpoint().await;
        let comparison = self
            .mirror
            .compare_hashes_at(self.revision, &endpoint)
            .await;
        comparison.map_err(|error| rejected(error.to_string()))?;

        self.replay_until_nearly_caught_up().await
    }

    fn report(&self, step: &str) {
        self.mirror.report_rollback(step, self.revision);
    }

    /// Replays until the lag is zero, or is small and no longer shrinking.
    async fn replay_until_nearly_caught_up(&mut self) -> Result<(), IngestError> {
        let mut min_lag = i64::MAX;
        let mut stalled_rounds = 0;
        while stalled_rounds < STALLED_ROUNDS_MAX {
            let lag = self.replay_batch().await?;
            if lag == 0 || (lag >= min_lag && lag <= LAG_REVISIONS_MAX) {
                return Ok(());
            }
            stalled_rounds = if lag < min_lag { 0 } else { stalled_rounds + 1 };
            min_lag = min_lag.min(lag);
        }
        Err(rejected(format!(
            "this cluster changes faster than the rollback target can catch up: the lag never fell below {min_lag} revisions"
        )))
    }

    /// Replays a batch of revisions and returns the remaining lag.
    async fn replay_batch(&mut self) -> Result<i64, IngestError> {
        if self.mirror.keyspace.is_mirroring() {
            return Err(rejected("another cluster is already authoritative"));
        }
        let reader = self.mirror.keyspace.reader();
        let from = self.revision + 1;
        let newest = reader.revision();
        let read = tokio::task::spawn_blocking(move || {
            reader.events(from, newest, READ_BYTES, &|_| true, false)
        });
        let scan = read
            .await
            .map_err(|_| RequestError::from(EtcdError::Stopped))?;
        let scan = scan.map_err(|error| match RequestError::from(error) {
            RequestError::Etcd(EtcdError::Compacted) => rejected(format!(
                "the rollback target needs revision {from}, which is compacted; recreate the target from a new snapshot"
            )),
            error => error.into(),
        });
        for changes in scan?.batches {
            self.replay_revision(changes).await?;
            self.report("replaying changes");
        }
        Ok(self.mirror.keyspace.reader().revision() - self.revision)
    }

    async fn replay_revision(&mut self, changes: RevisionEvents) -> Result<(), IngestError> {
        if let Some(lease) = self.revoked_lease(&changes).await? {
            let actual = self.revoke(lease).await?;
            self.leases.lock().remove(&lease);
            return self.advance(changes.revision, actual);
        }

        let mut request = TxnRequest::default();
        let mut guarded_keys = HashSet::new();
        for event in changes.events {
            if guarded_keys.insert(event.key.clone()) {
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
                let pair = pair.map_err(|error| rejected(error.to_string()))?;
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
            request.success.push(RequestOp {
                request: Some(operation),
            });
        }

        let response: TxnResponse = self.mirror.source.invoke(&rpc::TXN, &request).await?;
        let actual = response.header.map_or(0, |header| header.revision);
        self.advance(
            changes.revision,
            if response.succeeded { actual } else { 0 },
        )
    }

    fn advance(&mut self, expected: i64, actual: i64) -> Result<(), IngestError> {
        if actual != expected {
            return Err(rejected(format!(
                "the rollback target diverged at revision {expected}: another client wrote to it, or leases expired there; \
                 recreate it from a snapshot"
            )));
        }
        self.revision = actual;
        Ok(())
    }

    /// The lease whose revocation created this revision, if the lease had more keys than fit in one
    /// etcd transaction. Revoking the lease on the target creates the same revision.
    async fn revoked_lease(&self, changes: &RevisionEvents) -> Result<Option<i64>, IngestError> {
        let events = &changes.events;
        if events.len() <= TXN_OPERATIONS_MAX || events.iter().any(|event| !event.tombstone) {
            return Ok(None);
        }
        let reader = self.mirror.keyspace.reader();
        let previous = reader.previous_key_value(events[0].previous);
        let pair = previous
            .map_err(RequestError::from)?
            .map(|pair| pair.decode());
        let Some(Ok(KeyValue { lease: id, .. })) = pair else {
            return Ok(None);
        };
        let request = LeaseTimeToLiveRequest { id, keys: true };
        let target = &self.mirror.source;
        let lease: LeaseTimeToLiveResponse =
            target.invoke(&rpc::LEASE_TIME_TO_LIVE, &request).await?;
        let deleted: HashSet<_> = events.iter().map(|event| &event.key).collect();
        let attached: HashSet<_> = lease.keys.iter().collect();
        Ok((deleted == attached).then_some(id))
    }

    async fn grant(&self, id: i64) -> Result<(), IngestError> {
        let lease = self.mirror.keyspace.reader().lease(LeaseId(id));
        let lease = lease.map_err(RequestError::from)?;
        let request = LeaseGrantRequest {
            id,
            ttl: lease.map_or(REVOKED_LEASE_TTL, |lease| lease.granted_ttl),
        };
        let target = &self.mirror.source;
        let _: LeaseGrantResponse = target.invoke(&rpc::LEASE_GRANT, &request).await?;
        self.leases.lock().insert(id);
        Ok(())
    }

    /// Grants and revokes leases until they match on both clusters. All revisions have been
    /// replayed, so revoking deletes no keys.
    async fn copy_leases(&self) -> Result<(), IngestError> {
        let local = self.mirror.keyspace.leases().ids_by_expiry();
        let local: HashSet<i64> = local.iter().map(|id| id.0).collect();
        let remote = self.leases.lock().clone();
        let to_grant: Vec<i64> = local.difference(&remote).copied().collect();
        for ids in to_grant.chunks(LEASE_CONCURRENCY) {
            try_join_all(ids.iter().map(|id| self.grant(*id))).await?;
        }
        self.leases.lock().retain(|id| local.contains(id));
        let to_revoke: Vec<i64> = remote.difference(&local).copied().collect();
        for ids in to_revoke.chunks(LEASE_CONCURRENCY) {
            try_join_all(ids.iter().map(|id| self.revoke(*id))).await?;
        }
        Ok(())
    }

    /// Revokes a lease on the target and returns the target's revision.
    async fn revoke(&self, id: i64) -> Result<i64, IngestError> {
        let request = LeaseRevokeRequest { id };
        let target = &self.mirror.source;
        let response: LeaseRevokeResponse = target.invoke(&rpc::LEASE_REVOKE, &request).await?;
        Ok(response.header.map_or(0, |header| header.revision))
    }

    /// Replays the latest compaction. With `physical`, waits until the target has deleted the old
    /// revisions.
    async fn copy_compaction(&self, physical: bool) -> Result<(), IngestError> {
        let revision = self.mirror.keyspace.reader().compact_revision();
        if revision <= 0 || revision > self.revision {
            return Ok(());
        }
        let request = CompactionRequest { revision, physical };
        let timeout = if physical { NO_TIMEOUT } else { CALL_TIMEOUT };
        let target = &self.mirror.source;
        let response = target.invoke_at(None, timeout, &rpc::COMPACT, &request);
        let response: Result<CompactionResponse, _> = response.await;
        match response {
            Ok(_) | Err(RequestError::Etcd(EtcdError::Compacted)) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// The steps that run while writes are paused. Returns this cluster's last revision.
    async fn finish(&mut self, cutover_id: u64) -> Result<i64, IngestError> {
        while self.replay_batch().await? > 0 {}

        self.report("making the new etcd authoritative");
        self.copy_leases().await?;
        self.copy_compaction(false).await?;
        self.check_auth().await?;
        let target_revision = self.mirror.source.header().await?.revision;
        let is_complete = target_revision == self.revision
            && self
                .mirror
                .step(Step::Commit, cutover_id, target_revision)
                .await?;
        if is_complete {
            Ok(target_revision)
        } else {
            Err(rejected(format!(
                "the rollback target is at revision {target_revision}, and this cluster at {}",
                self.revision
            )))
        }
    }
}
