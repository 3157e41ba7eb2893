//! One logical etcd: keys, watches, leases, auth, alarms and quota.
//!
//! ```text
//! client ─► api ─► Keyspace ── propose ──► replication ─► log ─► apply thread
//!                     │                                              │
//!                     └──── reads ────► State ◄──── Batch ───────────┘
//! ```
//!
//! [`State`] is the state machine, and [`Keyspace`] serves requests on top of it. Membership,
//! sockets and files are handled by the member that hosts the keyspace.

pub mod alarms;
pub mod auth;
pub mod authority;
pub mod auto_compaction;
pub mod compaction;
pub mod lease;

pub mod mirror;
mod pacer;
mod proposals;
pub mod quota;
mod read_latency;
pub mod slow_requests;
mod space;
mod state;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use metastore_proto::error_text::EtcdError;
use metastore_proto::etcdserverpb::alarm_request::AlarmAction;
use metastore_proto::etcdserverpb::{
    AlarmMember, AlarmRequest, AlarmType, HashKvResponse, ResponseHeader,
};
use metastore_proto::internal::command::Request;
use metastore_proto::{MemberId, RequestError};
use metastore_raft_client::{APPLY_BACKLOG_ENTRIES_MAX, Replication};
use metastore_store::{CommandResponse, HashKv, MirrorError, Reader};
use metastore_telemetry::log::Level;
use metastore_telemetry::metrics::{self, METRICS};
use metastore_telemetry::recent::event;
use metastore_watch::Hub;
use tokio::sync::oneshot;
use tokio::time::Instant;

use self::alarms::Alarms;
use self::auth::{AuthApplied, Credentials};
use self::authority::Source;
use self::auto_compaction::AutoCompaction;
use self::compaction::Compaction;
use self::lease::LeaseManager;

use self::mirror::MirrorTracker;
pub use self::pacer::HashPace;
use self::pacer::Pacer;
pub use self::proposals::Proposal;
use self::read_latency::ReadLatency;
use self::space::QuotaUsage;
pub use self::state::{Batch, State, StateOptions, WrittenBatch};

/// With the `PriorityRequest` feature gate, lease revocations are accepted until the apply backlog
/// reaches this many entries.
const PRIORITY_BACKLOG_ENTRIES_MAX: u64 = 2 * APPLY_BACKLOG_ENTRIES_MAX;

/// The result of applying a command.
pub type Applied = Result<CommandOutput, EtcdError>;

/// The output of a command that was applied without error.
#[derive(Clone, Debug)]
pub enum CommandOutput {
    /// The response to a key-value or lease command.
    Store(CommandResponse),
    /// The result of an auth command.
    Auth(AuthApplied),
    /// The alarms that an alarm request affected.
    Alarms(Vec<AlarmMember>),
    /// The result of applying mirrored changes.
    MirrorBatch(Result<(), MirrorError>),
    /// Whether a step of a cutover (see [`mirror`]) took effect.
    Cutover(bool),
    /// Not applied: a cutover or rollback changed the authoritative cluster after the request was
    /// proposed.
    AuthorityChanged,
    /// The command was empty.
    Done,
}

/// Options of a keyspace.
#[derive(Clone, Debug)]
pub struct KeyspaceOptions {
    /// The minimum lease TTL in seconds.
    pub lease_ttl_min: i64,
    /// The `FastLeaseKeepAlive` feature gate. Without it, a renewal waits until all committed
    /// entries are applied.
    pub fast_keep_alive: bool,
    /// The `PriorityRequest` feature gate. With it, an overloaded member still accepts lease
    /// revocations.
    pub prioritize_revokes: bool,
    /// `--max-txn-ops`.
    pub txn_operations_max: usize,
    /// `--max-request-bytes`.
    pub request_bytes_max: usize,
    /// `--warning-apply-duration`: a read that takes longer is logged.
    pub warning_apply_duration: Duration,
    /// `--auto-compaction-mode` and `--auto-compaction-retention`.
    pub auto_compaction: AutoCompaction,
}

/// Serves the requests of one logical etcd.
///
/// ```no_run
/// # use metastore_keyspace::{Keyspace, auth::Credentials};
/// # async fn example(keyspace: &Keyspace) -> Result<(), metastore_proto::RequestError> {
/// let put = metastore_proto::etcdserverpb::PutRequest { key: "a".into(), ..Default::default() };
/// let response = keyspace.propose(put, &Credentials::None).await?;
/// # Ok(()) }
/// ```
pub struct Keyspace {
    cluster_id: u64,
    state: Arc<State>,
    replication: Arc<Replication>,
    options: KeyspaceOptions,

    read_latency: ReadLatency,
    source: OnceLock<Arc<dyn Source>>,
}

impl Keyspace {
    /// Creates a keyspace on top of `state`.
    pub fn new(
        cluster_id: u64,
        state: Arc<State>,
        replication: Arc<Replication>,
        options: KeyspaceOptions,
    ) -> Self {
        Self {
            cluster_id,
            state,
            replication,

            read_latency: ReadLatency::default(),
            source: OnceLock::new(),
            options,
        }
    }

    /// The cluster id in response headers.
    pub fn cluster_id(&self) -> u64 {
        self.cluster_id
    }

    /// The state machine.
    pub fn state(&self) -> &Arc<State> {
        &self.state
    }

    /// The active alarms.
    pub fn alarms(&self) -> &Alarms {
        &self.state.alarms
    }

    /// The quota usage.
    pub fn space(&self) -> &QuotaUsage {
        &self.state.space
    }

    /// The watch hub.
    pub fn hub(&self) -> &Hub {
        &self.state.hub
    }

    /// The lease expiry state.
    pub fn leases(&self) -> &LeaseManager {
        &self.state.leases
    }

    /// The background compaction.
    pub fn compaction(&self) -> &Compaction {
        &self.state.compaction
    }

    /// The mirroring state.
    pub fn mirror(&self) -> &MirrorTracker {
        &self.state.mirror
    }

    /// The replication layer, which proposes commands and serves read indexes.
    pub fn replication(&self) -> &Arc<Replication> {
        &self.replication
    }

    /// The options.
    pub fn options(&self) -> &KeyspaceOptions {
        &self.options
    }

    /// The recent latency of point reads.
    pub fn read_latency(&self) -> &ReadLatency {
        &self.read_latency
    }

    /// Sets the client for the source cluster, which this keyspace mirrors. Only the first call has
    /// an effect.
    pub fn set_source(&self, source: Arc<dyn Source>) {
        let _ = self.source.set(source);
    }

    /// A reader of the applied state.
    pub fn reader(&self) -> Arc<Reader> {
        self.state.reader()
    }

    /// A header with the current revision.
    pub fn header(&self) -> ResponseHeader {
        self.header_at(self.reader().revision())
    }

    /// A header with a given revision.
    pub fn header_at(&self, revision: i64) -> ResponseHeader {
        ResponseHeader {
            cluster_id: self.cluster_id,
            member_id: self.replication.member_id.0,
            revision,
            raft_term: self.state.mirror.term(self.replication.term()),
        }
    }

    /// Fills in the header fields that the store does not set.
    pub fn complete_header(&self, header: &mut Option<ResponseHeader>) {
        let revision = header.as_ref().map_or(0, |header| header.revision);
        *header = Some(match revision {
            0 => self.header(),
            revision => self.header_at(revision),
        });
    }

    /// Proposes a request, waits until it is applied, and returns the result. Permissions are
    /// checked at apply time.
    ///
    /// # Errors
    /// The request's own etcd error, or a proposal error: `too many requests` (back off and retry),
    /// `invalid auth token`, `request is too large` or `request timed out`. After a timeout,
    /// the outcome is unknown.
    pub async fn propose<P: Proposal>(
        &self,
        proposal: P,
        credentials: &Credentials,
    ) -> Result<P::Response, RequestError> {
        self.execute(proposal.into_request(), credentials)
            .await
            .map(P::extract_response)
    }

    /// Proposes a request to this cluster's own log, even while mirroring.
    ///
    /// # Errors
    /// The request's own etcd error, or a proposal error (see [`Keyspace::propose`]).
    pub async fn propose_locally(
        &self,
        request: Request,
        credentials: &Credentials,
    ) -> Result<CommandOutput, RequestError> {
        // Backpressure. Revocations get priority, because they reduce the load.
        let has_priority =
            matches!(request, Request::LeaseRevoke(_)) && self.options.prioritize_revokes;
        self.replication.check_backlog(if has_priority {
            PRIORITY_BACKLOG_ENTRIES_MAX
        } else {
            APPLY_BACKLOG_ENTRIES_MAX
        })?;
        let kind = metrics::request_kind(&request);
        let started = Instant::now();
        let result = self.submit(request, credentials, started).await;
        METRICS
            .request_duration
            .observe(kind, result.is_ok(), started.elapsed().as_secs_f64());
        Ok(result??)
    }

    async fn submit(
        &self,
        request: Request,
        credentials: &Credentials,
        started: Instant,
    ) -> Result<Applied, RequestError> {
        let identity = self.identify(credentials).await?;
        let (username, auth_revision) = match &identity {
            Some(identity) => (&*identity.username, identity.revision),
            None => ("", 0),
        };
        let pending = self.state.pending.register();
        let command = self
            .replication
            .encode(request, &pending, username, auth_revision)?;
        self.replication.submit(command, pending, started).await
    }

    /// Hashes this member's keys at `revision`, or at the current revision for 0. Dropping the
    /// future stops the work.
    ///
    /// # Errors
    /// `Compacted` or `FutureRev` if the revision is not readable, or a storage error.
    pub async fn hash_kv(&self, revision: i64) -> Result<HashKv, RequestError> {
        Ok(self.paced_hash_kv(revision, HashPace::Full).await?.0)
    }

    /// Like [`Keyspace::hash_kv`], at the given pace. Also returns how long the hash took, without
    /// its pauses.
    ///
    /// # Errors
    /// `Compacted` or `FutureRev` if the revision is not readable, or a storage error.
    pub async fn paced_hash_kv(
        &self,
        revision: i64,
        pace: HashPace,
    ) -> Result<(HashKv, Duration), RequestError> {
        let reader = self.reader();
        let (sender, receiver) = oneshot::channel();
        tokio::task::spawn_blocking(move || {
            let pacer = Pacer::start(pace);
            let hash = reader.hash_kv_until(revision, &|| {
                pacer.pause_if_due();
                sender.is_closed()
            });

            // This only fails if the hash has been cancelled.
            let _ = sender.send(hash.map(|hash| (hash, pacer.work_time())));
        });
        Ok(receiver.await.map_err(|_| EtcdError::Stopped)??)
    }

    /// Converts a hash into the response for clients and peers.
    pub fn hash_response(&self, hash: &HashKv) -> HashKvResponse {
        HashKvResponse {
            header: Some(self.header_at(hash.revision)),
            hash: hash.hash,
            compact_revision: hash.compact_revision,
            hash_revision: hash.hash_revision,
        }
    }

    /// Raises this member's NOSPACE alarm if `cost` more bytes would reach the storage quota.
    /// Returns whether the store is full.
    ///
    /// The alarm blocks writes on the whole cluster, and a member that is replaying old entries may
    /// be over quota only temporarily. So the member first catches up and finishes any pending
    /// compaction.
    ///
    /// # Errors
    /// `request timed out` while the member is catching up, or a proposal error. Retrying is safe.
    pub async fn raise_no_space_if_full(&self, cost: u64) -> Result<bool, RequestError> {
        let member = self.replication.member_id;
        if self.state.alarms.is_raised(AlarmType::Nospace, member) {
            return Ok(true);
        }
        self.replication.catch_up_with_leader().await?;
        let revision = self.reader().compact_revision();
        if self.reader().finished_compact_revision() < revision {
            let finished = self.state.compaction.wait_finished(revision);
            let finished = tokio::time::timeout(self.replication.request_timeout(), finished);
            finished.await.map_err(|_| EtcdError::Timeout)?;
        }
        if self.state.space.has_room_for(cost) {
            return Ok(false);
        }
        tracing::warn!(
            "quota-size-bytes" = self.state.space.quota_bytes(),
            "the store is full: raising the NOSPACE alarm"
        );
        self.raise_alarm(AlarmType::Nospace, member)
            .await
            .map(|()| true)
    }

    /// Raises an alarm for a member, or for the whole cluster if `member` is 0. Idempotent.
    ///
    /// # Errors
    /// A proposal error, such as `request timed out`. Retrying is safe.
    pub async fn raise_alarm(
        &self,
        alarm: AlarmType,
        member: MemberId,
    ) -> Result<(), RequestError> {
        if self.state.alarms.is_raised(alarm, member) {
            return Ok(());
        }
        let request = Request::Alarm(AlarmRequest {
            action: AlarmAction::Activate as i32,
            member_id: member.0,
            alarm: alarm as i32,
        });
        if self.propose_maintenance(request).await? {
            let alarm = alarm.as_str_name();
            event(Level::Error, format!("Alarm {alarm} raised for {member:x}"));
        } else {
            tracing::warn!(
                ?alarm,
                "alarm condition detected, but no alarm is raised while this cluster is a mirror"
            );
        }
        Ok(())
    }
}
