//! Routes each request to the authoritative cluster: this one, or the source cluster that it
//! mirrors.
//!
//! | Request | This cluster is authoritative | The source cluster is authoritative |
//! |---|---|---|
//! | write | goes through the log | is forwarded, and completes once it has been mirrored back |
//! | read | waits for the read index | waits for the source's current revision |
//! | lease renewal | goes to the leader | is forwarded |
//! | background maintenance | goes through the log | is left to the source |
//!
//! The other cluster may become authoritative between the proposal of a request and its
//! application, so the apply thread checks again (`state.rs`). In that case it returns
//! [`CommandOutput::AuthorityChanged`], and the request is retried on the other cluster.

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::BoxFuture;
use metastore_auth::changes_auth;
use metastore_proto::error_text::EtcdError;
use metastore_proto::etcdserverpb::response_op::Response;
use metastore_proto::etcdserverpb::{
    AlarmMember, AlarmRequest, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, TxnResponse,
};
use metastore_proto::internal::command::Request;
use metastore_proto::internal::mirror_state::Stage;
use metastore_proto::internal::{Command, MirrorBatch, UserChangePasswordCommand};
use metastore_proto::{LeaseId, RequestError};
use metastore_store::CommandResponse;
use metastore_telemetry::metrics::RequestKind;
use tokio::time::Instant;

use crate::auth::Credentials;
use crate::mirror::is_handled_by_source;
use crate::{CommandOutput, Keyspace};

/// The delay before retrying a write that the source cluster rejected during a cutover. A cutover
/// makes this cluster authoritative, and raises the CORRUPT alarm on the source cluster to block
/// writes there.
const ALARM_RETRY_DELAY: Duration = Duration::from_millis(5);

/// A client of the source cluster.
pub trait Source: Send + Sync {
    /// Executes a request on the source. Returns the response and the revision after it.
    fn execute(
        &self,
        request: Request,
    ) -> BoxFuture<'_, Result<(CommandOutput, i64), RequestError>>;

    /// The source's current revision. Linearizable: it covers every write acknowledged before the
    /// call.
    fn latest_revision(&self) -> BoxFuture<'_, Result<i64, RequestError>>;

    /// Renews a lease on the source. Returns the TTL in seconds, or 0 for an unknown lease.
    fn renew_lease(&self, id: LeaseId) -> BoxFuture<'_, Result<i64, RequestError>>;

    /// Queries a lease's remaining TTL.
    fn lease_time_to_live(
        &self,
        request: LeaseTimeToLiveRequest,
    ) -> BoxFuture<'_, Result<LeaseTimeToLiveResponse, RequestError>>;
}

impl Keyspace {
    /// Whether the source cluster is authoritative.
    pub fn is_mirroring(&self) -> bool {
        self.state.mirror.is_mirroring()
    }

    fn source(&self) -> Result<&dyn Source, RequestError> {
        let message =
            "this cluster is mirroring another one: start this member with --mirror-endpoints";
        let source = self.source.get().map(|source| &**source);
        source.ok_or_else(|| RequestError::Unknown(message.to_owned()))
    }

    /// Executes a request on the authoritative cluster.
    pub(crate) async fn execute(
        &self,
        mut request: Request,
        credentials: &Credentials,
    ) -> Result<CommandOutput, RequestError> {
        loop {
            if !self.is_mirroring() || !is_handled_by_source(&request) {
                // Clone the request for a retry only if there is a source cluster, which may become
                // authoritative mid-request.
                let retry = self.source.get().map(|_| request.clone());
                request = match (self.propose_locally(request, credentials).await, retry) {
                    (Ok(CommandOutput::AuthorityChanged), Some(retry)) => retry,
                    (Ok(CommandOutput::AuthorityChanged), None) => {
                        return Err(RequestError::NotProposed);
                    }
                    (output, _) => return output,
                };
            }
            if let Some(output) = Box::pin(self.forward(&request, credentials)).await? {
                return Ok(output);
            }
        }
    }

    /// Forwards a request to the source. Returns `None` if this cluster has become authoritative in
    /// the meantime.
    async fn forward(
        &self,
        request: &Request,
        credentials: &Credentials,
    ) -> Result<Option<CommandOutput>, RequestError> {
        let started = Instant::now();
        let timeout = self.replication.request_timeout();
        let mirror = &self.state.mirror;
        loop {
            // Read the revision before the stage. If the stage is then still `Mirroring`, the
            // revision is known to come from the source cluster.
            let mirrored_revision = self.reader().revision();
            match mirror.stage() {
                None | Some(Stage::Authoritative) => return Ok(None),
                Some(Stage::CuttingOver) => {
                    let cutover_done =
                        mirror.wait_until(|| mirror.stage() != Some(Stage::CuttingOver));
                    let cutover_done = tokio::time::timeout(timeout, cutover_done).await;
                    cutover_done.map_err(|_| RequestError::NotProposed)?;
                }
                Some(Stage::Mirroring) if mirror.stall().is_some() => {
                    self.wait_for_catch_up().await?;
                }
                Some(Stage::Mirroring) => {
                    let identity = self.identify(credentials).await?;
                    let state = self.auth().state();
                    state.check_command(identity.as_ref(), &*self.reader(), request)?;

                    let result = match self.source()?.execute(request.clone()).await {
                        // The source cluster has a CORRUPT alarm. If our cutover raised it, retry
                        // after the cutover.
                        Err(RequestError::Etcd(EtcdError::Corrupt)) => {
                            self.replication.linearize().await?;
                            let record = mirror.record().unwrap_or_default();
                            let is_unrelated_alarm =
                                record.cutover_id == 0 || started.elapsed() > timeout;
                            if record.stage() == Stage::Mirroring && is_unrelated_alarm {
                                return Err(EtcdError::Corrupt.into());
                            }
                            // The cutover is in progress, or was aborted and its alarm is being
                            // disarmed.
                            tokio::time::sleep(ALARM_RETRY_DELAY).await;
                            continue;
                        }
                        result => result?,
                    };

                    check_not_behind(&result, mirrored_revision)?;
                    return self.respond_when_mirrored(request, result).await;
                }
            }
        }
    }

    /// Waits until a forwarded write is visible here (read-your-writes). On timeout, responds
    /// anyway, because the write succeeded. Returns `None` if the request must be retried on
    /// this cluster.
    async fn respond_when_mirrored(
        &self,
        request: &Request,
        (output, revision): (CommandOutput, i64),
    ) -> Result<Option<CommandOutput>, RequestError> {
        if has_changed_keys(&output) {
            self.state.mirror.forwarded.lock().push(revision);
        }
        let visible = self.state.mirror.wait_for_revision(revision);
        match tokio::time::timeout(self.replication.request_timeout(), visible).await {
            Ok(true) => {}
            // The source applied the write after the cutover, so the write will never be mirrored
            // here.
            Ok(false) => return Err(EtcdError::Timeout.into()),
            Err(_) => return Ok(Some(output)),
        }
        for batch in changes_to_replay(request.clone()) {
            let replay = Request::MirrorBatch(Box::new(batch));
            match self.propose_locally(replay, &Credentials::None).await {
                // The source applied this auth change after this cluster had become authoritative.
                Ok(CommandOutput::AuthorityChanged) => return Ok(None),
                Ok(_) => {}
                // Harmless: the mirror also picks up the change from the source.
                Err(error) => {
                    tracing::debug!(
                        %error,
                        "failed to apply a change locally after forwarding it to the source \
                         cluster"
                    );
                }
            }
        }
        Ok(Some(output))
    }

    /// Waits until every write that the authoritative cluster acknowledged before the call is
    /// readable here.
    ///
    /// # Errors
    /// `request timed out` or `leader changed`, or an error if the mirror is stalled or the source
    /// fails. Safe to retry.
    pub async fn linearize(&self) -> Result<(), RequestError> {
        loop {
            let is_mirroring = self.is_mirroring();
            let outcome = if !is_mirroring {
                self.replication.linearize().await
            } else {
                Box::pin(self.linearize_mirror()).await
            };
            if self.is_mirroring() == is_mirroring {
                return outcome;
            }
        }
    }

    /// Like [`Keyspace::linearize`], for a check that precedes a write to this cluster's own log.
    /// Returns false if the source cluster is authoritative. Like a write, it does not fail when
    /// the leader changes.
    ///
    /// # Errors
    /// `request timed out`. Safe to retry.
    pub async fn linearize_unless_mirroring(&self) -> Result<bool, RequestError> {
        while !self.is_mirroring() {
            match self.replication.linearize().await {
                Ok(()) => return Ok(!self.is_mirroring()),
                Err(RequestError::Etcd(EtcdError::LeaderChanged)) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(false)
    }

    async fn linearize_mirror(&self) -> Result<(), RequestError> {
        self.wait_for_catch_up().await?;
        let source = self.source()?;
        // Another member may already have cut over. In that case only our own log matters.
        let source_revision = async {
            tokio::select! {
                source_revision = source.latest_revision() => source_revision,
                () = self.state.mirror.wait_until_authoritative() => Ok(0),
            }
        };
        let (local, source_revision) = tokio::join!(self.replication.linearize(), source_revision);
        local?;
        let visible = self.state.mirror.wait_for_revision(source_revision?);
        match tokio::time::timeout(self.replication.request_timeout(), visible).await {
            Ok(_) => Ok(()),
            Err(_) => Err(EtcdError::Timeout.into()),
        }
    }

    /// Sends a lease request to the authoritative cluster, by calling either `local` or
    /// `on_source`.
    pub(crate) async fn route_lease_request<A, Local: Future<Output = Result<A, RequestError>>>(
        &self,
        local: impl Fn() -> Local,
        on_source: impl Fn(&dyn Source) -> BoxFuture<'_, Result<A, RequestError>>,
    ) -> Result<A, RequestError> {
        loop {
            let is_mirroring = self.is_mirroring();
            let output = async {
                if !is_mirroring {
                    return local().await;
                }
                let output = on_source(self.source()?).await?;
                // Another member may already have cut over and revoked the lease.
                self.replication.linearize().await?;
                Ok(output)
            };
            tokio::select! {
                output = output => if self.is_mirroring() == is_mirroring { return output },
                // The cluster that we called is no longer authoritative, and may never respond.
                () = self.state.mirror.wait_until(|| self.is_mirroring() != is_mirroring) => {}
            }
        }
    }

    /// The active alarms of the authoritative cluster.
    ///
    /// # Errors
    /// `request timed out` without a quorum, or the source's error while mirroring. Safe to retry.
    pub async fn list_alarms(
        &self,
        request: AlarmRequest,
    ) -> Result<Vec<AlarmMember>, RequestError> {
        if self.is_mirroring() {
            return self.propose(request, &Credentials::None).await;
        }
        // etcd sends this request through the log. A linearizable read is equivalent.
        self.replication
            .linearize_as_proposal(RequestKind::Alarm)
            .await?;
        Ok(self.state.alarms.list(request.alarm))
    }

    /// Proposes a background maintenance command. Skips it and returns false while mirroring.
    pub(crate) async fn propose_maintenance(&self, request: Request) -> Result<bool, RequestError> {
        if self.is_mirroring() {
            return Ok(false);
        }
        let output = self.propose_locally(request, &Credentials::None).await?;
        Ok(!matches!(output, CommandOutput::AuthorityChanged))
    }

    /// The maximum number of operations in a transaction. While mirroring, the source enforces its
    /// own limit.
    pub fn txn_operations_max(&self) -> usize {
        if self.is_mirroring() {
            usize::MAX
        } else {
            self.options.txn_operations_max
        }
    }

    /// Rejects a request that would exceed the quota, and raises the NOSPACE alarm.
    ///
    /// # Errors
    /// `database space exceeded`: the client must free space before it retries. An auth error if
    /// the client is not authenticated.
    pub async fn check_quota(
        &self,
        cost: u64,
        credentials: &Credentials,
    ) -> Result<(), RequestError> {
        if cost == 0 || self.is_mirroring() {
            return Ok(());
        }
        // Do not raise an alarm, so that writes resume as soon as there is disk space again.
        if self.state.space.quorum_lacks_space.load(Ordering::Relaxed) {
            return Err(EtcdError::NoSpace.into());
        }
        if self.state.space.has_room_for(cost) {
            return Ok(());
        }
        // Unlike in etcd, an anonymous client cannot raise the alarm, which blocks all writes.
        Box::pin(self.check_authenticated(credentials)).await?;
        match Box::pin(self.raise_no_space_if_full(cost)).await {
            Ok(false) => return Ok(()),
            Ok(true) => {}
            // The client gets `NoSpace` either way.
            Err(error) => tracing::warn!(%error, "failed to raise the NOSPACE alarm"),
        }
        Err(EtcdError::NoSpace.into())
    }
}

/// Rejects a response that the source cannot have sent, because its revision is older than what has
/// already been mirrored. The write then went to another cluster, such as a copy of the source.
/// Without this check, the write would count as mirrored at once.
fn check_not_behind(
    (output, revision): &(CommandOutput, i64),
    mirrored_revision: i64,
) -> Result<(), RequestError> {
    let revision_before = revision - i64::from(has_changed_keys(output));
    // 0 means that the response has no header.
    if *revision == 0 || revision_before >= mirrored_revision {
        return Ok(());
    }
    Err(RequestError::Unknown(format!(
        "the request was forwarded to a cluster at revision {revision_before}, which cannot be \
         the source cluster, because the source was already at revision {mirrored_revision}: \
         check this member's --mirror-endpoints"
    )))
}

/// Returns the lease, compaction and auth changes made by a forwarded request. The watch on the
/// source cluster does not report such changes, so they are replayed on this cluster.
fn changes_to_replay(request: Request) -> Vec<MirrorBatch> {
    let mut batch = MirrorBatch::default();
    match request {
        Request::LeaseGrant(request) => batch.granted_leases.push(request),
        Request::LeaseRevoke(request) => batch.revoked_leases.push(request.id),
        Request::Compaction(request) => batch.compact_revision = request.revision,
        request if changes_auth(&request) => {
            let replay = |request| MirrorBatch {
                auth_change: Some(Box::new(Command {
                    request: Some(request),
                    ..Command::default()
                })),
                ..MirrorBatch::default()
            };
            return source_requests(request).into_iter().map(replay).collect();
        }
        _ => return vec![],
    }
    vec![batch]
}

/// Translates a request for the source etcd. etcd's UserAdd accepts no password hash, so the hash
/// is set by a second request, UserChangePassword. This cluster applies both requests too, to keep
/// the auth revisions equal.
pub fn source_requests(request: Request) -> Vec<Request> {
    match request {
        Request::AuthUserAdd(user) if !user.password_hash.is_empty() => {
            let change_password = UserChangePasswordCommand {
                name: user.name.clone(),
                password_hash: user.password_hash.clone(),
            };
            vec![
                Request::AuthUserAdd(user),
                Request::AuthUserChangePassword(change_password),
            ]
        }
        other => vec![other],
    }
}

/// Whether the request created a revision. The mirror uses this to distinguish forwarded writes
/// from writes that clients sent directly to the source cluster. Lease revocations return false,
/// because the mirror never counts them as direct writes.
fn has_changed_keys(output: &CommandOutput) -> bool {
    match output {
        CommandOutput::Store(CommandResponse::Put(_)) => true,
        CommandOutput::Store(CommandResponse::DeleteRange(response)) => response.deleted > 0,
        CommandOutput::Store(CommandResponse::Txn(response)) => has_written(response),
        _ => false,
    }
}

fn has_written(txn: &TxnResponse) -> bool {
    let mut responses = txn.responses.iter();
    responses.any(|response| match &response.response {
        Some(Response::ResponsePut(_)) => true,
        Some(Response::ResponseDeleteRange(response)) => response.deleted > 0,
        Some(Response::ResponseTxn(response)) => has_written(response),
        Some(Response::ResponseRange(_)) | None => false,
    })
}
