//! Makes this cluster authoritative instead of the source (the cluster it mirrors), with one short
//! write pause.
//!
//! ```text
//! BEGIN            client writes are paused
//! alarm CORRUPT    fences the source, which rejects writes and returns its last revision
//! …                that revision is applied here; leases, auth data and compactions are synced once more
//! COMMIT           writes resume, and this cluster is authoritative
//! ```
//!
//! Until COMMIT is applied, the cutover can be undone by proposing ABORT and disarming the alarm.
//! Every acknowledged write precedes the alarm in the source's log, so it is mirrored before
//! COMMIT. Writes that the source rejected because of the alarm are executed on this cluster.

use std::time::{Duration, Instant};

use futures::future::join_all;
use metastore_grpc::rpc;
use metastore_keyspace::CommandOutput;
use metastore_keyspace::auth::Credentials;
use metastore_proto::RequestError;
use metastore_proto::etcdserverpb::alarm_request::AlarmAction;
use metastore_proto::etcdserverpb::{
    AlarmRequest, AlarmResponse, AlarmType, HashKvRequest, HashKvResponse, MemberListRequest,
    MemberListResponse,
};
use metastore_proto::internal::command::Request;
use metastore_proto::internal::cutover_step::Step;
use metastore_proto::internal::mirror_state::Stage;
use metastore_proto::internal::{CutoverStep, MirrorBatch};

use crate::ingest::IngestError;
use crate::source::NO_TIMEOUT;
use crate::{HEALTH_CHECK_INTERVAL, Mirror};

/// The smallest number of voters that tolerates a failure.
const FAULT_TOLERANT_VOTERS_MIN: usize = 3;

/// Options for a cutover.
#[derive(Clone, Copy, Debug)]
pub struct CutoverOptions {
    /// The cutover is aborted if it pauses writes for longer than this.
    pub max_pause: Duration,
    /// Proceed without the source, which must not respond at all. Writes that have not been
    /// mirrored are lost.
    pub accepts_data_loss: bool,
    /// Proceed even if some clients still write directly to the source. Their writes will fail
    /// after the cutover.
    pub accepts_direct_writers: bool,
}

/// The result of a cutover or rollback.
#[derive(Clone, Copy, Debug)]
pub struct CutoverResult {
    /// The last revision of the previously authoritative cluster.
    pub last_revision: i64,
    /// How long writes were paused.
    pub pause: Duration,
}

/// Why a cutover or rollback failed, or may have failed.
#[derive(Debug, thiserror::Error)]
pub enum CutoverError {
    /// The request must be sent to the leader.
    #[error("this member is not the leader")]
    NotLeader,
    /// Another cutover or rollback is in progress.
    #[error("a cutover is already in progress: see `mirror status` for its outcome")]
    InProgress,
    /// A precondition failed. Fix it and retry.
    #[error("not started: {0}")]
    Rejected(String),
    /// The outcome is unknown. The leader will complete or abort it.
    #[error("the result is not known yet; run `mirror status` in a few seconds: {0}")]
    OutcomeUnknown(String),
    /// The attempt was aborted, and can be retried.
    #[error("cancelled, so the same cluster as before is authoritative: {0}")]
    Aborted(String),
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum ComparisonError {
    #[error("the histories of the two clusters could not be compared: {0}")]
    Failed(String),
    #[error(
        "the histories of the two clusters differ at revision {0}: the mirror must be recreated"
    )]
    Diverged(i64),
}

fn comparison_error(error: &dyn std::fmt::Display) -> ComparisonError {
    ComparisonError::Failed(error.to_string())
}

/// Generates a nonzero cutover id. It is also the member id of the source's CORRUPT alarm, where 0
/// means all members.
pub(crate) fn new_cutover_id() -> u64 {
    metastore_etcd_convert::fence::id(rand::random())
}

impl Mirror {
    /// Returns everything that currently blocks a cutover.
    pub async fn blockers(&self, accepts_direct_writers: bool) -> Vec<String> {
        if let Err(error) = self.keyspace.wait_for_catch_up().await {
            return vec![error.to_string()];
        }
        if self.keyspace.mirror().stage() != Some(Stage::Mirroring) {
            return vec![self.describe_authority()];
        }

        let mut blockers = self.lasting_endpoint_problems().await;
        let space = self.keyspace.space();
        let mut quotas = self.peer_quotas().await;
        quotas.push((space.used_bytes(), space.quota_bytes()));
        let if_reached = |(used, quota): (u64, Option<u64>)| quota.filter(|quota| used >= *quota);
        if let Some(quota) = quotas.into_iter().filter_map(if_reached).min() {
            blockers.push(format!(
                "this cluster stores {} bytes and would reject writes after the cutover: raise --quota-backend-bytes, which is {quota}, on all members",
                space.used_bytes(),
            ));
        }

        match self.call_alarm(AlarmAction::Get, 0, AlarmType::None).await {
            Ok(response) if response.alarms.is_empty() => {}
            Ok(_) => blockers.push("the source cluster has an alarm".to_owned()),
            Err(error) => {
                blockers.push(format!("cannot list the source cluster's alarms: {error}"))
            }
        }
        if !self.keyspace.alarms().list(0).is_empty() {
            blockers.push("this cluster has an alarm".to_owned());
        }

        match self.source_voter_count().await {
            Ok(remote) => {
                let local = self.keyspace.replication().status().voters.len();
                if local < FAULT_TOLERANT_VOTERS_MIN && remote >= FAULT_TOLERANT_VOTERS_MIN {
                    blockers.push(format!(
                        "this cluster has fewer voting members ({local}) than the source ({remote}): add members \
                         first"
                    ));
                }
            }
            Err(error) => {
                blockers.push(format!("cannot list the source cluster's members: {error}"))
            }
        }

        if let Some(direct_write) = self.keyspace.mirror().last_direct_write()
            && !accepts_direct_writers
        {
            blockers.push(format!(
                "clients still write to the source cluster directly: {} writes, the last one {} s ago, key {:?}; point them at this \
                 cluster, or pass --accept-direct-writers",
                direct_write.count,
                direct_write.at.elapsed().as_secs(),
                direct_write.key
            ));
        }

        match self.resync_auth().await {
            Ok(true) => {}
            Ok(false) => blockers.push("users or roles have just changed, so try again".to_owned()),
            Err(error) => blockers.push(format!("cannot read users and roles: {error}")),
        }

        if let Err(error) = self.keyspace.linearize().await {
            blockers.push(format!("this cluster is not catching up: {error}"));
        }
        if blockers.is_empty()
            && let Err(error) = self.compare_hashes().await
        {
            blockers.push(error.to_string());
        }
        blockers
    }

    /// Describes which cluster is currently authoritative.
    pub(crate) fn describe_authority(&self) -> String {
        let record = self.keyspace.mirror().record().unwrap_or_default();
        let is_authoritative = self.keyspace.mirror().is_authoritative();
        match (record.stage(), record.last_revision) {
            (Stage::CuttingOver, _) => "a cutover is already in progress".to_owned(),
            (_, 0) if is_authoritative => "this cluster is not mirroring another one".to_owned(),
            (_, last) if is_authoritative => {
                format!("this cluster has already cut over, after source revision {last}")
            }
            _ => "this cluster is mirroring another one".to_owned(),
        }
    }

    /// Returns the used bytes and quota of each other member that responds. One member at its quota
    /// blocks all writes.
    async fn peer_quotas(&self) -> Vec<(u64, Option<u64>)> {
        let replication = self.keyspace.replication();
        let status = replication.status();
        let members = status.voters.union(&status.learners);
        let others = members.filter(|member| **member != replication.member_id);
        let statuses = join_all(others.map(|member| replication.peer_status(*member))).await;
        let quotas = statuses.into_iter().flatten().map(|status| {
            let used = status.db_size_in_use.cast_unsigned();
            (used, u64::try_from(status.db_size_quota).ok())
        });
        quotas.collect()
    }

    async fn source_voter_count(&self) -> Result<usize, RequestError> {
        let request = MemberListRequest::default();
        let response: MemberListResponse = self.source.invoke(&rpc::MEMBER_LIST, &request).await?;
        let voters = response.members.iter().filter(|member| !member.is_learner);
        Ok(voters.count())
    }

    /// Resyncs users and roles if they may have diverged. Returns whether they match on both
    /// clusters.
    async fn resync_auth(&self) -> Result<bool, IngestError> {
        if self.has_replayed_auth_changes() {
            self.copy_auth().await?;
        }
        self.is_auth_in_sync().await
    }

    fn has_replayed_auth_changes(&self) -> bool {
        let record = self.keyspace.mirror().record();
        record.is_some_and(|record| record.replayed_auth_changes)
    }

    /// Compares the full history of both clusters, up to the latest local revision.
    async fn compare_hashes(&self) -> Result<(), ComparisonError> {
        let endpoint = self.source.least_loaded_endpoint().await;
        if self.source.endpoints().len() > 1 {
            let announced = self.announce_busy_endpoint(&endpoint).await;
            announced.map_err(|error| comparison_error(&error))?;
            // Hashing will keep this source endpoint busy. Give all members time to switch to the
            // other endpoints.
            tokio::time::sleep(2 * HEALTH_CHECK_INTERVAL).await;
        }
        // Hashes only match if both histories start at the same revision.
        let comparison = match self.sync_compactions().await {
            Ok(()) => self.compare_hashes_at(0, &endpoint).await,
            Err(error) => Err(comparison_error(&error)),
        };
        // If this fails or the future is dropped, the only effect is that members keep preferring
        // the other endpoints.
        let _ = self.announce_busy_endpoint("").await;
        comparison
    }

    async fn announce_busy_endpoint(&self, endpoint: &str) -> Result<(), IngestError> {
        self.propose(MirrorBatch {
            busy_endpoint: Some(endpoint.to_owned()),
            ..MirrorBatch::default()
        })
        .await
    }

    /// Compares the history up to a revision that both clusters have (0: the latest local one).
    /// This keeps `endpoint` busy for a long time.
    pub(crate) async fn compare_hashes_at(
        &self,
        revision: i64,
        endpoint: &str,
    ) -> Result<(), ComparisonError> {
        let endpoint = Some(endpoint);
        let revision = match revision {
            0 => self.keyspace.reader().revision(),
            revision => revision,
        };

        // Make the source member catch up with a linearizable read, because it cannot hash a
        // revision that it lacks.
        let caught_up = self.source.header_at(endpoint).await;
        caught_up.map_err(|error| comparison_error(&error))?;

        // Both hashes begin together. On a large store, there would always be a compaction before
        // the first one has finished.
        let request = HashKvRequest { revision };
        let remote = self
            .source
            .invoke_at(endpoint, NO_TIMEOUT, &rpc::HASH_KV, &request);
        let (local, remote) = tokio::join!(self.keyspace.hash_kv(revision), remote);
        let local = local.map_err(|error| comparison_error(&error))?;
        let remote: HashKvResponse = remote.map_err(|error| comparison_error(&error))?;

        if remote.compact_revision != local.compact_revision {
            return Err(comparison_error(
                &"one of the clusters was just compacted; try again",
            ));
        }
        if remote.hash == local.hash {
            *self.last_comparison.lock() = Some((local.hash_revision, Instant::now()));
            Ok(())
        } else {
            Err(ComparisonError::Diverged(local.hash_revision))
        }
    }

    /// Cuts over: this cluster replaces the source as the authoritative cluster.
    ///
    /// # Errors
    /// After [`CutoverError::OutcomeUnknown`] or [`CutoverError::InProgress`], poll the status.
    /// After any other error, nothing has changed and the call can be retried.
    pub async fn cutover(&self, options: CutoverOptions) -> Result<CutoverResult, CutoverError> {
        if !self.keyspace.replication().is_leader() {
            return Err(CutoverError::NotLeader);
        }
        if self.keyspace.mirror().is_authoritative() {
            return Err(CutoverError::Rejected(self.describe_authority()));
        }

        // An earlier cutover may still be running, even if its client has disconnected.
        let _guard = self
            .cutover_lock
            .try_lock()
            .map_err(|_| CutoverError::InProgress)?;

        if options.accepts_data_loss {
            let signs = self.signs_of_a_running_source().await;
            if !signs.is_empty() {
                return Err(CutoverError::Rejected(format!(
                    "the source cluster is reachable and may still accept writes ({}): cut over \
                     without --accept-data-loss, or first stop whatever listens at its addresses",
                    signs.join("; ")
                )));
            }
        } else {
            let blockers = self.blockers(options.accepts_direct_writers).await;
            if !blockers.is_empty() {
                return Err(CutoverError::Rejected(blockers.join("; ")));
            }
        }

        let cutover_id = new_cutover_id();
        let steps = async {
            if options.accepts_data_loss {
                self.finish_without_source(cutover_id).await
            } else {
                self.fence_and_finish(cutover_id).await
            }
        };
        let begin = CutoverStep {
            step: Step::Begin as i32,
            cutover_id,
            ..CutoverStep::default()
        };
        self.switch_authority(begin, options.max_pause, steps).await
    }

    /// Proposes `begin`, then runs the `steps` that change which cluster is authoritative. Aborts
    /// if they fail or exceed `max_pause`.
    pub(crate) async fn switch_authority(
        &self,
        begin: CutoverStep,
        max_pause: Duration,
        steps: impl Future<Output = Result<i64, IngestError>>,
    ) -> Result<CutoverResult, CutoverError> {
        let cutover_id = begin.cutover_id;
        *self.active_cutover.lock() = Some(cutover_id);
        let started = Instant::now();

        let steps = async {
            if self.propose_step(begin).await? {
                steps.await
            } else {
                Err(IngestError::Rejected(self.describe_authority()))
            }
        };
        let result = match tokio::time::timeout(max_pause, steps).await {
            Ok(Ok(last_revision)) => Ok(last_revision),
            Ok(Err(error)) => Err(error.to_string()),
            Err(_) => Err(format!("the write pause took longer than {max_pause:?}")),
        };

        let outcome = match result {
            Ok(last_revision) => Ok(last_revision),
            // The last step may have been committed even though its response was lost.
            Err(reason) => match self.abort(cutover_id).await {
                Ok(true) if self.is_latest_cutover(cutover_id) => {
                    Err(CutoverError::Aborted(reason))
                }
                Ok(true) => Err(CutoverError::Rejected(self.describe_authority())),
                // The switch completed, and writes have resumed. A rollback does not record its
                // last revision, so report the current revision as an upper bound for it.
                Ok(false) => match self.keyspace.mirror().record() {
                    Some(record) if record.last_revision > 0 => Ok(record.last_revision),
                    _ => Ok(self.keyspace.reader().revision()),
                },
                Err(error) => Err(CutoverError::OutcomeUnknown(format!("{reason}; {error}"))),
            },
        };

        *self.active_cutover.lock() = None;
        outcome.map(|last_revision| CutoverResult {
            last_revision,
            pause: started.elapsed(),
        })
    }

    fn is_latest_cutover(&self, cutover_id: u64) -> bool {
        let record = self.keyspace.mirror().record();
        record.is_some_and(|record| record.cutover_id == cutover_id)
    }

    /// Fences the source and completes the cutover. Returns the source's last revision.
    async fn fence_and_finish(&self, cutover_id: u64) -> Result<i64, IngestError> {
        let response = self.call_alarm(AlarmAction::Activate, cutover_id, AlarmType::Corrupt);
        let header = response.await?.header.unwrap_or_default();
        let last_revision = header.revision;
        self.keyspace
            .mirror()
            .wait_for_revision(last_revision)
            .await;

        // The source can no longer change, so this sync is final.
        self.sync_compactions().await?;
        self.sync_leases().await?;

        // Check that our alarm is still the only one. A script that disarms all alarms would have
        // unfenced the source, and a second alarm could mean that another mirror of the
        // same source is cutting over.
        let alarm_list = self
            .call_alarm(AlarmAction::Get, 0, AlarmType::None)
            .await?;
        if !matches!(alarm_list.alarms.as_slice(), [alarm] if alarm.member_id == cutover_id) {
            let reason = "another client has raised or disarmed an alarm".to_owned();
            return Err(IngestError::Rejected(reason));
        }

        // Checked last, because the alarm does not block auth changes.
        if self.has_replayed_auth_changes() || !self.is_auth_in_sync().await? {
            let reason = "users or roles have just changed, so try again".to_owned();
            return Err(IngestError::Rejected(reason));
        }

        if !self.step(Step::Commit, cutover_id, last_revision).await? {
            return Err(IngestError::Rejected(
                "the mirror is not at the source's last revision".to_owned(),
            ));
        }
        Ok(last_revision)
    }

    /// Completes the cutover without the source. Returns the last revision received from it.
    async fn finish_without_source(&self, cutover_id: u64) -> Result<i64, IngestError> {
        loop {
            let last_revision = self.keyspace.reader().revision();
            // COMMIT is ignored if another mirrored revision was applied in the meantime, so retry.
            if self.step(Step::Commit, cutover_id, last_revision).await? {
                return Ok(last_revision);
            }
        }
    }

    /// Aborts the cutover. Returns false if it has already completed.
    async fn abort(&self, cutover_id: u64) -> Result<bool, RequestError> {
        self.step(Step::Abort, cutover_id, 0).await?;
        let record = self.keyspace.mirror().record().unwrap_or_default();
        let is_authoritative = record.stage() == Stage::Authoritative;
        // A different id means that this cutover's first step never took effect.
        if record.cutover_id == cutover_id && is_authoritative != record.is_rollback {
            return Ok(false);
        }
        if is_authoritative {
            return Ok(true);
        }
        self.call_alarm(AlarmAction::Deactivate, cutover_id, AlarmType::Corrupt)
            .await?;
        Ok(true)
    }

    /// Aborts a cutover whose leader is gone. Also disarms the CORRUPT alarm again, since a paused
    /// former leader may raise it long after the abort.
    pub(crate) async fn abort_orphaned_cutover(&self) -> Result<(), RequestError> {
        let record = self.keyspace.mirror().record().unwrap_or_default();
        let is_active = *self.active_cutover.lock() == Some(record.cutover_id);
        if record.cutover_id == 0 || is_active || record.stage() == Stage::Authoritative {
            return Ok(());
        }
        self.abort(record.cutover_id).await.map(drop)
    }

    /// Builds a cutover step and proposes it. Returns whether it took effect.
    pub(crate) async fn step(
        &self,
        step: Step,
        cutover_id: u64,
        last_revision: i64,
    ) -> Result<bool, RequestError> {
        self.propose_step(CutoverStep {
            step: step as i32,
            cutover_id,
            last_revision,
            ..CutoverStep::default()
        })
        .await
    }

    /// Proposes a step and returns whether it took effect.
    pub(crate) async fn propose_step(&self, step: CutoverStep) -> Result<bool, RequestError> {
        let request = Request::CutoverStep(step);
        match self
            .keyspace
            .propose_locally(request, &Credentials::None)
            .await?
        {
            CommandOutput::Cutover(took_effect) => Ok(took_effect),
            other => unreachable!("unexpected response to a cutover step: {other:?}"),
        }
    }

    pub(crate) async fn call_alarm(
        &self,
        action: AlarmAction,
        member_id: u64,
        alarm: AlarmType,
    ) -> Result<AlarmResponse, RequestError> {
        let request = AlarmRequest {
            action: action as i32,
            member_id,
            alarm: alarm as i32,
        };
        self.source.invoke(&rpc::ALARM, &request).await
    }
}
