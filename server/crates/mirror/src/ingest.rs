//! Runs on the leader: watches the source (the cluster being mirrored) and proposes its changes.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures::future::try_join_all;
use metastore_client::ClusterWatch;
use metastore_consensus::ConsensusStatus;
use metastore_etcd_convert::format::BoltFile;
use metastore_etcd_convert::format::digest::{self, DigestCheck};
use metastore_etcd_convert::import::{RestoredAuth, auth_rows};
use metastore_grpc::rpc;
use metastore_keyspace::CommandOutput;
use metastore_keyspace::auth::Credentials;
use metastore_proto::error_text::EtcdError;
use metastore_proto::etcdserverpb::alarm_request::AlarmAction;
use metastore_proto::etcdserverpb::{
    AlarmType, AuthStatusRequest, AuthStatusResponse, LeaseGrantRequest, LeaseLeasesRequest,
    LeaseLeasesResponse, MemberListRequest, MemberListResponse, RangeRequest, RangeResponse,
    ResponseHeader, StatusRequest, StatusResponse, WatchResponse,
};
use metastore_proto::internal::command::Request;
use metastore_proto::internal::mirror_state::Stage;
use metastore_proto::internal::user_table::Row;
use metastore_proto::internal::{MirrorBatch, MirrorHealth, UserTable};
use metastore_proto::mvccpb::Event;
use metastore_proto::{COMMAND_BYTES_MAX, LeaseId, RequestError};
use metastore_store::{MirrorError, StoredEvent};
use metastore_telemetry::metrics::METRICS;
use prost::Message;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;
use tonic::Status;

use crate::identity::{COMPACTED, RESTORED, is_history_error, last_changes};
use crate::{LEASE_CONCURRENCY, Mirror};

/// Delay before mirroring restarts after an error.
pub(crate) const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The maximum number of watch responses waiting to be proposed. Each is up to about 2 MiB.
const QUEUED_RESPONSES_MAX: usize = 64;
/// A batch is proposed once it reaches this size.
const BATCH_BYTES: usize = 1 << 20;
/// How often the source's identity, compact revision and auth revision are polled.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The leader transfers leadership only if the source fails to respond within this multiple of its
/// last response time.
const SOURCE_LATENCY_FACTOR: u32 = 4;
/// Leases are synced from the source once in this many poll intervals.
const LEASE_SYNC_TICKS: u32 = 10;
/// The replication lag above which the mirror counts as behind.
const LAG_MAX: Duration = Duration::from_secs(2);
/// How long a watch may be idle while the source has newer revisions. etcd takes seconds to
/// fragment a revision of many megabytes, and longer under load, so the timeout doubles with each
/// retry.
const WATCH_IDLE_TIMEOUT: Duration = Duration::from_secs(15);
/// How many times [`WATCH_IDLE_TIMEOUT`] may double.
const IDLE_TIMEOUT_DOUBLINGS_MAX: u32 = 5;
/// Tells the administrator how to replace a permanently stalled mirror.
const RESEED_HINT: &str = "move all clients to the source cluster, delete the data directories of this one, and start \
    its first member again";

type WatchResponses = mpsc::Receiver<Result<WatchResponse, Status>>;

/// Why the leader cannot make progress.
#[derive(Debug, thiserror::Error)]
pub(crate) enum IngestError {
    /// A call to the source or to this cluster failed. May be transient.
    #[error("a request to the source cluster or to this cluster failed: {0}")]
    Request(#[from] RequestError),
    /// A precondition is not met.
    #[error("{0}")]
    Rejected(String),
    /// The watch failed.
    #[error("the watch on the source cluster failed: {0}")]
    Watch(Status),
    /// The mirror can never resume.
    #[error("{0}; {hint}", hint = RESEED_HINT)]
    Permanent(String),
}

impl From<MirrorError> for IngestError {
    fn from(error: MirrorError) -> Self {
        match error {
            // Not permanent: the missing revisions may arrive once the watch is reopened.
            MirrorError::Gap { .. } => Self::Rejected(error.to_string()),
            MirrorError::Diverged { .. } => Self::Permanent(error.to_string()),
        }
    }
}

impl Mirror {
    /// Runs the mirror whenever the source is authoritative and this member is the leader.
    pub(crate) async fn run(self: Arc<Self>) {
        let replication = self.keyspace.replication();
        while !replication.is_stopping() {
            tokio::select! {
                () = self.keyspace.mirror().wait_until_mirroring() => self.run_while_mirroring().await,
                () = replication.stopped() => return,
            }
        }
    }

    async fn run_while_mirroring(&self) {
        let replication = self.keyspace.replication();
        let mut status = replication.watch_status();
        let role_and_term = |status: &ConsensusStatus| {
            let is_leader = status.leader == Some(replication.member_id);
            (is_leader, status.term)
        };
        while self.keyspace.is_mirroring() && !replication.is_stopping() {
            let initial = role_and_term(&status.borrow_and_update());
            let (is_leader, _) = initial;
            tokio::select! {
                () = self.run_as_leader(), if is_leader => {}
                () = self.volunteer_as_leader(), if !is_leader => {}
                () = self.keyspace.mirror().wait_until_authoritative() => {}
                () = replication.stopped() => return,
                changed = status.wait_for(|status| role_and_term(status) != initial) => if changed.is_err() { return },
            }
            METRICS.mirror_source_revision.set(0);
        }
    }

    /// Mirrors the source and reports the mirror's health until leadership changes.
    async fn run_as_leader(&self) {
        let mirror_source = async {
            loop {
                let retry_at = Instant::now() + RETRY_INTERVAL;
                if let Err(error) = self.mirror_source().await {
                    self.report_stall(&error).await;
                }
                tokio::time::sleep_until(retry_at).await;
            }
        };
        tokio::select! {
            () = mirror_source => {}
            () = self.transfer_to_volunteer() => {}
        }
    }

    async fn report_stall(&self, error: &IngestError) {
        let problem = error.to_string();
        let stall = self.keyspace.mirror().stall();
        if stall.is_some_and(|stall| stall.reason == problem) {
            return;
        }
        let is_permanent = matches!(error, IngestError::Permanent(_));
        if let Err(error) = self.report_health(problem.clone(), is_permanent).await {
            // Without a quorum, members infer the stall from the missing report.
            tracing::warn!(%error, problem, "cannot report to the other members why the mirror is stalled");
        }
    }

    async fn report_health(&self, problem: String, is_permanent: bool) -> Result<(), IngestError> {
        self.propose(MirrorBatch {
            health: Some(MirrorHealth {
                problem,
                is_permanent,
            }),
            ..MirrorBatch::default()
        })
        .await
    }

    /// Volunteers to become leader while the mirror is stalled and this member can reach the
    /// source.
    async fn volunteer_as_leader(&self) {
        let replication = self.keyspace.replication();
        while replication.sleep(POLL_INTERVAL).await {
            let stall = self.keyspace.mirror().stall();
            let is_voter = replication.status().voters.contains(&replication.member_id);
            if stall.is_some_and(|stall| !stall.is_permanent)
                && is_voter
                && self.check_source().await.is_ok()
            {
                let offer = MirrorBatch {
                    candidate: replication.member_id.0,
                    ..MirrorBatch::default()
                };
                // Ignore errors: the offer is repeated after the next poll interval.
                let _ = self.propose(offer).await;
            }
        }
    }

    /// Waits for a volunteer, and transfers leadership to it if this member cannot reach the
    /// source.
    async fn transfer_to_volunteer(&self) {
        let replication = self.keyspace.replication();
        let mut candidates = self.keyspace.mirror().leader_candidates();
        while candidates.changed().await.is_ok() {
            let candidate = *candidates.borrow_and_update();

            // The source may be slow for all members. With a fixed timeout, each leader would then
            // transfer leadership before it has mirrored anything, and the mirror would never catch
            // up.
            let latency = *self.source_latency.lock();
            let check_timeout = POLL_INTERVAL.max(latency * SOURCE_LATENCY_FACTOR);
            if let Ok(Ok(_)) = tokio::time::timeout(check_timeout, self.check_source()).await {
                continue;
            }
            tracing::warn!(
                candidate = format!("{candidate:x}"),
                "cannot reach the source cluster, transferring leadership to a member that can"
            );
            let timeout = replication.request_timeout();
            let transfer = replication.consensus.transfer_leader(candidate, timeout);
            match transfer.await {
                Ok(()) => return,
                Err(error) => tracing::warn!(%error, "failed to transfer leadership"),
            }
        }
    }

    async fn mirror_source(&self) -> Result<(), IngestError> {
        // An earlier attempt may have been cancelled while applying.
        self.is_applying.store(false, Ordering::Relaxed);
        self.abort_orphaned_cutover().await?;
        // Apply everything that earlier leaders mirrored.
        self.keyspace.replication().linearize().await?;

        let stall = self.keyspace.mirror().stall();
        if let Some(stall) = stall.filter(|stall| stall.is_permanent) {
            return Err(IngestError::Rejected(stall.reason));
        }
        if let Err(error) = self.check_history().await {
            let is_history_error = is_history_error(&error.to_string());
            let lost = if is_history_error {
                self.lost_history().await
            } else {
                None
            };
            return Err(lost.map_or(error, IngestError::Permanent));
        }

        let revision = self.keyspace.reader().revision();
        let (sender, responses) = mpsc::channel(QUEUED_RESPONSES_MAX);
        let watch = self.source.watch(revision + 1).await?;
        let _reader = AbortOnDropHandle::new(tokio::spawn(read_watch(watch, sender)));
        tracing::info!(revision, "mirroring the source cluster");

        // Syncing users may require a full snapshot, which must not delay key changes.
        tokio::select! {
            result = self.mirror_events(responses) => result,
            result = self.sync_metadata() => result,
            result = self.report_health_periodically() => result,
        }
    }

    /// Proposes key changes until an error occurs.
    async fn mirror_events(&self, mut responses: WatchResponses) -> Result<(), IngestError> {
        loop {
            let response = responses.recv().await;
            let response = response.unwrap_or_else(|| Err(Status::unavailable("the watch ended")));
            self.propose_responses(response, &mut responses).await?;
        }
    }

    /// Reports the mirror's health every second until an error occurs.
    async fn report_health_periodically(&self) -> Result<(), IngestError> {
        // Do not report healthy before auth is in sync: revoked permissions would still be honored.
        while !self.is_auth_in_sync().await? {
            tokio::time::sleep(POLL_INTERVAL).await;
        }

        let doublings = self.idle_watch_timeouts.load(Ordering::Relaxed);
        let idle_timeout =
            WATCH_IDLE_TIMEOUT * 2_u32.pow(doublings.min(IDLE_TIMEOUT_DOUBLINGS_MAX));
        let mut last_progress = Instant::now();
        loop {
            let responses_received = self.responses_received.load(Ordering::Relaxed);
            let header = self.check_source().await?;
            // An election changes no key, so the watch does not report it. Patroni rejects
            // responses with an older term than it has seen on the source.
            if header.raft_term > self.keyspace.mirror().record().unwrap_or_default().term {
                self.propose(MirrorBatch {
                    term: header.raft_term,
                    ..MirrorBatch::default()
                })
                .await?;
            }

            let source_revision = header.revision;
            let lost_authority = self.lost_authority().await?;
            METRICS.mirror_source_revision.set(source_revision);

            let mirrored = self.keyspace.mirror().wait_for_revision(source_revision);
            let is_caught_up = tokio::time::timeout(LAG_MAX, mirrored).await.is_ok();
            let has_progress =
                responses_received != self.responses_received.load(Ordering::Relaxed);
            if is_caught_up || has_progress || self.is_applying.load(Ordering::Relaxed) {
                last_progress = Instant::now();
            } else if last_progress.elapsed() > idle_timeout {
                self.idle_watch_timeouts.fetch_add(1, Ordering::Relaxed);
                let status = Status::unavailable(
                    "the watch delivers no events, although the source has newer revisions",
                );
                return Err(IngestError::Watch(status));
            }

            let lag = if is_caught_up {
                ""
            } else {
                "the mirror is behind the source"
            };
            self.report_health(lost_authority.unwrap_or(lag).to_owned(), false)
                .await?;
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Syncs the state that a watch does not report, until an error occurs.
    async fn sync_metadata(&self) -> Result<(), IngestError> {
        let mut ticks = tokio::time::interval(POLL_INTERVAL);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut tick_count = 0;
        loop {
            ticks.tick().await;
            match self.sync_compactions().await {
                // The response may be queued behind large events, which a new watch would resend.
                Err(IngestError::Request(RequestError::Etcd(EtcdError::Timeout))) => {}
                result => result?,
            }
            self.sync_auth().await?;
            if self.keyspace.mirror().stage() == Some(Stage::CuttingOver) {
                self.abort_orphaned_cutover().await?;
            }
            if tick_count % LEASE_SYNC_TICKS == 0 {
                self.sync_leases().await?;
                self.abort_orphaned_cutover().await?;
            }
            tick_count += 1;
        }
    }

    /// Verifies that the source responds, and is not behind this cluster. Returns a fresh
    /// header.
    async fn check_source(&self) -> Result<ResponseHeader, IngestError> {
        let local_revision = self.keyspace.reader().revision();
        let started = Instant::now();
        let header = self.source.header().await?;
        *self.source_latency.lock() = started.elapsed();

        if header.revision < local_revision {
            return Err(source_restored_error(&format!(
                "its revision went back from {local_revision} to {}",
                header.revision
            )));
        }
        Ok(header)
    }

    /// Why the source no longer has the newest data, although it responds.
    async fn lost_authority(&self) -> Result<Option<&'static str>, RequestError> {
        let status: StatusResponse = self
            .source
            .invoke(&rpc::STATUS, &StatusRequest::default())
            .await?;
        if status.is_mirroring {
            return Ok(Some("the source cluster has become a mirror itself"));
        }
        // Listing the alarms costs etcd a log entry, so look at the status first.
        if !status
            .errors
            .iter()
            .any(|error| error.contains(AlarmType::Corrupt.as_str_name()))
        {
            return Ok(None);
        }

        // The member id in a cutover's alarm is the id of that cutover. The alarms that etcd raises
        // itself have the id of a member, or 0.
        let alarms = self
            .call_alarm(AlarmAction::Get, 0, AlarmType::Corrupt)
            .await?
            .alarms;
        let list: MemberListResponse = self
            .source
            .invoke(&rpc::MEMBER_LIST, &MemberListRequest::default())
            .await?;
        let own_cutover = self
            .keyspace
            .mirror()
            .record()
            .unwrap_or_default()
            .cutover_id;
        let known_ids: HashSet<u64> = list
            .members
            .iter()
            .map(|member| member.id)
            .chain([0, own_cutover])
            .collect();
        let is_fenced = alarms
            .iter()
            .any(|alarm| !known_ids.contains(&alarm.member_id));
        Ok(is_fenced.then_some(
            "another cluster has cut over from the source, and fenced it with a CORRUPT alarm",
        ))
    }

    /// Verifies that the source has this cluster's latest changes. Comparing revisions is not
    /// enough: after a restore from a backup, new writes may have taken the source past this
    /// cluster's revision.
    async fn check_history(&self) -> Result<(), IngestError> {
        self.check_source().await?;

        let newest = self.keyspace.reader().revision();
        for change in last_changes(&self.keyspace.reader(), newest).map_err(RequestError::from)? {
            let revision = change.revision.main;
            match self.source_has_change(change).await {
                Ok(true) => {}
                Ok(false) => {
                    return Err(source_restored_error(&format!(
                        "it has a different change at revision {revision}"
                    )));
                }
                Err(RequestError::Etcd(EtcdError::Compacted)) if revision < newest => {}
                Err(RequestError::Etcd(EtcdError::Compacted)) => {
                    return Err(IngestError::Rejected(describe_compaction(
                        newest + 1,
                        newest,
                    )));
                }
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    /// Whether the source has the same change at the same revision.
    pub(crate) async fn source_has_change(
        &self,
        change: StoredEvent,
    ) -> Result<bool, RequestError> {
        let key = change.key;
        let revision = change.revision.main;
        let request = RangeRequest {
            key,
            revision,
            ..RangeRequest::default()
        };
        let response: RangeResponse = self.source.invoke(&rpc::RANGE, &request).await?;
        Ok(response.kvs.first() == (!change.tombstone).then_some(&change.key_value))
    }

    /// Proposes the events of a response, batched with those queued behind it.
    async fn propose_responses(
        &self,
        first: Result<WatchResponse, Status>,
        queue: &mut WatchResponses,
    ) -> Result<(), IngestError> {
        let mut events = Vec::new();
        let mut bytes = 0;
        let mut term = 0;
        let mut next = Some(first);

        while let Some(response) = next {
            let response = response.map_err(IngestError::Watch)?;
            self.responses_received.fetch_add(1, Ordering::Relaxed);
            if response.compact_revision > 0 {
                let revision = self.keyspace.reader().revision();
                let reason = describe_compaction(response.compact_revision, revision);
                return Err(IngestError::Permanent(reason));
            }
            if response.canceled {
                return Err(IngestError::Watch(Status::aborted(response.cancel_reason)));
            }

            let header = response.header.unwrap_or_default();
            METRICS.mirror_source_revision.set(header.revision);
            term = header.raft_term.max(term);
            bytes += response.events.iter().map(event_bytes).sum::<usize>();
            events.extend(response.events);

            next = if response.fragment {
                // A fragment's last revision may continue in the next response. Earlier revisions
                // are complete.
                if bytes >= BATCH_BYTES {
                    let incomplete = events.split_off(start_of_last_revision(&events));
                    bytes = incomplete.iter().map(event_bytes).sum();
                    self.propose_changes(std::mem::replace(&mut events, incomplete), term)
                        .await?;
                }
                let next = queue.recv().await;
                Some(next.unwrap_or_else(|| Err(Status::unavailable("the watch ended"))))
            } else if bytes < BATCH_BYTES {
                queue.try_recv().ok()
            } else {
                None
            };
        }

        self.propose_changes(events, term).await
    }

    async fn propose_changes(&self, events: Vec<Event>, term: u64) -> Result<(), IngestError> {
        if events.is_empty() {
            return Ok(());
        }
        self.idle_watch_timeouts.store(0, Ordering::Relaxed);
        let granted_leases = self.fetch_unknown_leases(&events).await?;
        self.is_applying.store(true, Ordering::Relaxed);
        let proposal = self.propose(MirrorBatch {
            events,
            granted_leases,
            term,
            ..MirrorBatch::default()
        });
        let result = proposal.await;
        self.is_applying.store(false, Ordering::Relaxed);
        result
    }

    pub(crate) async fn propose(&self, batch: MirrorBatch) -> Result<(), IngestError> {
        check_size(&batch, COMMAND_BYTES_MAX)?;
        let request = Request::MirrorBatch(Box::new(batch));
        match self
            .keyspace
            .propose_locally(request, &Credentials::None)
            .await?
        {
            CommandOutput::MirrorBatch(outcome) => Ok(outcome?),
            other => {
                unreachable!("unexpected result of applying a mirror batch: {other:?}")
            }
        }
    }

    /// Fetches the leases that these events refer to and that are unknown locally.
    async fn fetch_unknown_leases(
        &self,
        events: &[Event],
    ) -> Result<Vec<LeaseGrantRequest>, IngestError> {
        let reader = self.keyspace.reader();
        let mut granted = Vec::new();
        for id in leases_of(events) {
            if reader
                .lease(LeaseId(id))
                .map_err(RequestError::from)?
                .is_none()
            {
                granted.extend(self.source.fetch_lease(id).await?);
            }
        }
        Ok(granted)
    }

    pub(crate) async fn sync_compactions(&self) -> Result<(), IngestError> {
        let local = self.keyspace.reader().compact_revision();
        let Some(compact_revision) = self.source.compact_revision_after(local).await? else {
            return Ok(());
        };
        self.propose(MirrorBatch {
            compact_revision,
            ..MirrorBatch::default()
        })
        .await
    }

    pub(crate) async fn sync_leases(&self) -> Result<(), IngestError> {
        // Read local leases first, so that a lease granted between the two reads does not appear to
        // be revoked.
        let local: HashSet<i64> = self
            .keyspace
            .leases()
            .ids_by_expiry()
            .iter()
            .map(|id| id.0)
            .collect();
        let response: LeaseLeasesResponse = self
            .source
            .invoke(&rpc::LEASE_LEASES, &LeaseLeasesRequest {})
            .await?;
        let remote: HashSet<i64> = response.leases.iter().map(|lease| lease.id).collect();

        let mut granted_leases = Vec::new();
        for id in remote.difference(&local) {
            granted_leases.extend(self.source.fetch_lease(*id).await?);
        }

        // A lagging source member may lack the newest leases, so confirm each missing lease with
        // LeaseTimeToLive, which the source's leader serves.
        let missing: Vec<i64> = local.difference(&remote).copied().collect();
        let mut revoked_leases = Vec::new();
        for ids in missing.chunks(LEASE_CONCURRENCY) {
            let leases = try_join_all(ids.iter().map(|id| self.source.fetch_lease(*id))).await?;
            let lookups = ids.iter().zip(leases);
            revoked_leases.extend(lookups.filter_map(|(id, lease)| lease.is_none().then_some(*id)));
        }

        if granted_leases.is_empty() && revoked_leases.is_empty() {
            return Ok(());
        }
        self.propose(MirrorBatch {
            granted_leases,
            revoked_leases,
            ..MirrorBatch::default()
        })
        .await
    }

    /// Copies users and roles if they have changed.
    pub(crate) async fn sync_auth(&self) -> Result<(), IngestError> {
        if self.is_auth_in_sync().await? {
            return Ok(());
        }
        // Wait before downloading a snapshot: a forwarded auth change is replayed here soon after
        // the source applies it.
        tokio::time::sleep(POLL_INTERVAL).await;
        if self.is_auth_in_sync().await? {
            return Ok(());
        }
        self.copy_auth().await
    }

    /// Copies all users and roles from a snapshot, which is the only way to get the password
    /// hashes.
    pub(crate) async fn copy_auth(&self) -> Result<(), IngestError> {
        let copy_error = |error: &dyn std::fmt::Display| {
            RequestError::Unknown(format!("cannot copy the source's users and roles: {error}"))
        };

        let _guard = self.auth_copy_lock.lock().await;
        let disk = rustix::fs::statvfs(&self.directory).map_err(|error| copy_error(&error))?;
        // Use at most half the free space, so that the Raft log and the store can grow: a full disk
        // makes a member exit.
        let bytes_max = disk.f_bavail * disk.f_frsize / 2;
        let snapshot = self.source.save_snapshot(&self.directory, bytes_max);
        let snapshot = snapshot.await?;

        let rows = tokio::task::spawn_blocking(move || {
            let path = snapshot.path();
            let digest = digest::check(path).map_err(|error| copy_error(&error))?;
            if matches!(digest, DigestCheck::Mismatch { .. }) {
                return Err(copy_error(&"snapshot checksum mismatch"));
            }
            let database = BoltFile::open(path).map_err(|error| copy_error(&error))?;
            auth_rows(&database, &RestoredAuth::Unchanged).map_err(|error| copy_error(&error))
        });
        let rows = rows.await.map_err(|error| copy_error(&error))??;

        let rows = rows
            .into_iter()
            .map(|(key, value): (Bytes, Bytes)| Row { key, value });
        self.propose(MirrorBatch {
            users: Some(UserTable {
                rows: rows.collect(),
            }),
            ..MirrorBatch::default()
        })
        .await
    }

    pub(crate) async fn is_auth_in_sync(&self) -> Result<bool, IngestError> {
        let remote: AuthStatusResponse = self
            .source
            .invoke(&rpc::AUTH_STATUS, &AuthStatusRequest {})
            .await?;
        let local = self.keyspace.auth().state();
        Ok((remote.enabled, remote.auth_revision) == (local.enabled, local.revision))
    }
}

fn describe_compaction(compact_revision: i64, revision: i64) -> String {
    format!("the source cluster {COMPACTED} {compact_revision}, and the mirror is at {revision}")
}

fn source_restored_error(detail: &str) -> IngestError {
    IngestError::Rejected(format!("the source cluster {RESTORED}: {detail}"))
}

/// Rejects a command that is too large to send between members. It would block replication forever.
fn check_size(batch: &MirrorBatch, bytes_max: usize) -> Result<(), IngestError> {
    let bytes = batch.encoded_len();
    if bytes <= bytes_max {
        Ok(())
    } else {
        Err(IngestError::Permanent(format!(
            "a change in the source cluster has {bytes} bytes, above the peer message limit of {bytes_max}"
        )))
    }
}

/// The leases that these events attach keys to.
pub(crate) fn leases_of(events: &[Event]) -> HashSet<i64> {
    let pairs = events.iter().filter_map(|event| event.kv.as_ref());
    let leases = pairs.filter_map(|pair| pair.decode().ok().map(|pair| pair.lease));
    leases.filter(|lease| *lease != 0).collect()
}

fn event_bytes(event: &Event) -> usize {
    event.kv.as_ref().map_or(0, |pair| pair.0.len())
}

/// The index of the first event of the last revision.
pub(crate) fn start_of_last_revision(events: &[Event]) -> usize {
    let revision = |event: &Event| {
        let pair = event.kv.as_ref().and_then(|pair| pair.decode().ok());
        pair.map_or(0, |pair| pair.mod_revision)
    };
    let last = events.last().map_or(0, revision);
    let end_of_previous = events.iter().rposition(|event| revision(event) != last);
    end_of_previous.map_or(0, |position| position + 1)
}

async fn read_watch(
    mut watch: ClusterWatch,
    responses: mpsc::Sender<Result<WatchResponse, Status>>,
) {
    loop {
        let response = watch.next().await;
        let is_last = response.is_err();
        if responses.send(response).await.is_err() || is_last {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_oversized_batch_stalls_the_mirror_permanently() {
        let batch = MirrorBatch {
            events: vec![Event::default(); 3],
            ..MirrorBatch::default()
        };
        let bytes = batch.encoded_len();
        check_size(&batch, bytes).unwrap();
        let result = check_size(&batch, bytes - 1);
        assert!(
            matches!(result, Err(IngestError::Permanent(_))),
            "{result:?}"
        );
    }
}
