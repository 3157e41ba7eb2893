//! The client for the source cluster.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures::FutureExt;
use futures::future::{BoxFuture, Shared, join_all};
use http::HeaderMap;
use metastore_client::{
    Cluster, ClusterWatch, DialError, DialOptions, is_unsent, wrong_cluster_reason,
};
use metastore_grpc::in_process::{Responses, one_message};
use metastore_grpc::{ResponseBody, Rpc, rpc};
use metastore_keyspace::auth::AuthApplied;
use metastore_keyspace::authority::{Source, source_requests};
use metastore_keyspace::{CommandOutput, Keyspace};
use metastore_proto::error_text::EtcdError;
use metastore_proto::etcdserverpb::{
    AlarmResponse, AuthEnableResponse, AuthUserAddRequest, AuthUserChangePasswordRequest,
    CompactionRequest, CompactionResponse, DeleteRangeResponse, LeaseGrantRequest,
    LeaseGrantResponse, LeaseRevokeRequest, LeaseRevokeResponse, LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse, MemberListRequest, MemberListResponse, PutResponse, RangeRequest,
    RangeResponse, ResponseHeader, SnapshotRequest, SnapshotResponse, StatusRequest,
    StatusResponse, TxnResponse, WatchCreateRequest,
};
use metastore_proto::internal::command::Request;
use metastore_proto::retry::is_member_unavailable;
use metastore_proto::{LeaseId, LogIndex, RequestError};
use metastore_store::CommandResponse;
use parking_lot::Mutex;
use prost::Message;
use rand::distr::{Alphanumeric, SampleString};
use tokio::io::AsyncWriteExt;
use tonic::Status;

use crate::identity::{PinnedCluster, SourceIdentity, is_history_error};

/// A nonexistent key, which is read only to get the response header.
const MISSING_KEY: &[u8] = b"\0metastore/mirror";
/// Length of a new user's placeholder password. etcd's UserAdd accepts no password hash, so a
/// second request sets the real hash.
const PASSWORD_LENGTH: usize = 32;
/// Timeout for calls to the source. Longer than etcd's own request timeout of 7 s.
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(8);
/// For calls whose duration grows with the amount of data. Keepalive pings detect a dead source.
pub(crate) const NO_TIMEOUT: Duration = Duration::MAX;
/// Timeout for asking a source member whether it is the leader.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for checking an endpoint.
const CHECK_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to wait for a watch on a compacted revision to be cancelled. etcd checks every 100 ms.
const CANCEL_TIMEOUT: Duration = Duration::from_secs(2);

/// The cluster being mirrored. No request is sent to a server of another cluster.
pub struct SourceCluster {
    cluster: Cluster,
    identity: Arc<SourceIdentity>,
    endpoints: Vec<String>,
    options: DialOptions,
    /// A client for each other URL that the source's members last advertised. Only used for
    /// probes.
    advertised: Mutex<BTreeMap<String, Cluster>>,
    next_revision_request: Mutex<Option<RevisionRequest>>,
    /// Allows only one [`RevisionRequest`] in flight.
    request_lock: tokio::sync::Mutex<()>,
    weak_self: std::sync::Weak<Self>,
}

/// The result of checking all endpoints.
#[derive(Default)]
pub(crate) struct EndpointCheck {
    /// Whether any endpoint has responded as a member of the source.
    pub(crate) has_usable_endpoint: bool,
    /// For each endpoint that belongs to another cluster, how that is known.
    pub(crate) wrong_endpoints: Vec<String>,
    /// The remaining endpoints, and their errors.
    pub(crate) errors: Vec<(String, String)>,
}

impl EndpointCheck {
    /// Whether every endpoint that failed was restored or compacted.
    pub(crate) fn has_only_history_errors(&self) -> bool {
        let errors = self.errors.iter().map(|(_, error)| error);
        self.wrong_endpoints
            .iter()
            .chain(errors)
            .all(|error| is_history_error(error))
    }

    pub(crate) fn wrong_cluster_error(&self) -> Option<RequestError> {
        let reasons = &self.wrong_endpoints;
        (!reasons.is_empty()).then(|| wrong_cluster_error(&reasons.join("; ")))
    }
}

/// A temporary file with a snapshot of the source. Removed on drop.
pub struct SnapshotFile(PathBuf);

impl SnapshotFile {
    /// The snapshot file in this directory. It may not exist.
    pub(crate) fn in_directory(directory: &Path) -> Self {
        Self(directory.join("source.db"))
    }

    /// The file's path.
    pub fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for SnapshotFile {
    fn drop(&mut self) {
        // The file may not exist.
        let _ = fs::remove_file(&self.0);
    }
}

/// One request for the latest revision, shared by concurrent reads.
type RevisionRequest = Shared<BoxFuture<'static, Result<i64, EtcdError>>>;

impl SourceCluster {
    /// Connects lazily. If the source has authentication enabled, the configured user or client
    /// certificate must have the root role.
    ///
    /// # Errors
    /// A [`DialError`] if an endpoint is invalid. Fix the configuration.
    pub fn new(endpoints: &[String], options: DialOptions) -> Result<Arc<Self>, DialError> {
        let identity = Arc::new(SourceIdentity::default());
        let options = DialOptions {
            verifier: Some(Arc::clone(&identity) as _),
            ..options
        };
        let cluster = Cluster::new(endpoints, options.clone())?;
        Ok(Arc::new_cyclic(|weak_self| Self {
            cluster,
            identity,
            endpoints: endpoints.to_vec(),
            options,
            advertised: Mutex::default(),
            next_revision_request: Mutex::default(),
            request_lock: tokio::sync::Mutex::default(),
            weak_self: weak_self.clone(),
        }))
    }

    /// Restricts the client to the source that this keyspace mirrors.
    pub fn restrict_to_source_of(&self, keyspace: &Arc<Keyspace>) {
        self.identity
            .keyspace
            .get_or_init(|| Arc::downgrade(keyspace));
    }

    /// Restricts the client to the cluster that is at the endpoints now, and will become the
    /// source. Fails if they belong to several clusters.
    pub(crate) async fn pin(&self) -> Result<PinnedCluster<'_>, RequestError> {
        let cluster_id = self.header().await?.cluster_id;
        let pinned = self.identity.pin(cluster_id);

        let wrong_endpoints = self.check_endpoints(false).await.wrong_endpoints;
        if wrong_endpoints.is_empty() {
            return Ok(pinned);
        }
        Err(RequestError::Unknown(format!(
            "--mirror-endpoints must all belong to one other cluster: {}",
            wrong_endpoints.join("; ")
        )))
    }

    /// Makes a unary call.
    ///
    /// # Errors
    /// The source's error, `Timeout`, or `Unavailable` if the request was never sent. A write that
    /// times out may still be applied.
    pub async fn invoke<Req: Message, Resp: Message + Default>(
        &self,
        rpc: &Rpc,
        request: &Req,
    ) -> Result<Resp, RequestError> {
        self.invoke_at(None, CALL_TIMEOUT, rpc, request).await
    }

    /// Makes a unary call with a timeout, trying `endpoint` first.
    ///
    /// # Errors
    /// The source's error, `Unavailable` if the request was never sent (safe to retry), or
    /// `Timeout` (outcome unknown).
    pub async fn invoke_at<Req: Message, Resp: Message + Default>(
        &self,
        endpoint: Option<&str>,
        timeout: Duration,
        rpc: &Rpc,
        request: &Req,
    ) -> Result<Resp, RequestError> {
        let invoke = || self.cluster.invoke_at(endpoint, rpc.path(), request);
        let response = match endpoint {
            Some(_) => tokio::time::timeout(timeout, invoke()).await.ok(),
            None if rpc.is_idempotent() => self.cluster.with_idle_timeout(timeout, invoke()).await,
            None => self.cluster.write(timeout, rpc.path(), request).await,
        };
        let response = response.ok_or(EtcdError::Timeout)?;
        response.map_err(|status| to_request_error(&status))
    }

    /// Picks the endpoint best suited for slow work: neither the one serving the watch, nor the
    /// leader, which renews leases.
    pub async fn least_loaded_endpoint(&self) -> String {
        let endpoints = self.cluster.endpoints_without_watches();
        for endpoint in &endpoints {
            let request = StatusRequest::default();
            let status = self.invoke_at(Some(endpoint), STATUS_TIMEOUT, &rpc::STATUS, &request);
            if let Ok(StatusResponse { header, leader, .. }) = status.await
                && header.is_some_and(|header| header.member_id != leader)
            {
                return endpoint.clone();
            }
        }
        endpoints.into_iter().next().unwrap_or_default()
    }

    /// Checks every endpoint, and reopens its connection if that is lost. `verify_again` also
    /// verifies connections that have passed before.
    pub(crate) async fn check_endpoints(&self, verify_again: bool) -> EndpointCheck {
        let mut check = EndpointCheck::default();
        for (endpoint, result) in self
            .cluster
            .check_endpoints(CHECK_TIMEOUT, verify_again)
            .await
        {
            let Err(status) = result else {
                check.has_usable_endpoint = true;
                continue;
            };
            match wrong_cluster_reason(&status) {
                Some(reason) => check.wrong_endpoints.push(reason.to_owned()),
                None => check.errors.push((endpoint, status.message().to_owned())),
            }
        }
        check
    }

    /// Whether a server responds at this endpoint, even if only with errors.
    pub(crate) async fn responds(&self, endpoint: &str) -> bool {
        self.cluster.responds(endpoint).await
    }

    /// Remembers the client URLs of the source's members, because the endpoints may omit some.
    pub(crate) async fn update_advertised_urls(&self) -> Result<(), RequestError> {
        let list: MemberListResponse = self
            .invoke(&rpc::MEMBER_LIST, &MemberListRequest::default())
            .await?;
        let mut urls: Vec<String> = list
            .members
            .into_iter()
            .flat_map(|member| member.client_ur_ls)
            .collect();
        urls.retain(|url| !self.endpoints.contains(url));

        let is_plaintext = |url: &String| url.starts_with("http://");
        let mut advertised = self.advertised.lock();
        advertised.retain(|url, _| urls.contains(url));
        for url in urls {
            let mut options = self.options.clone();
            // Do not expose a password that the configured endpoints protect.
            if is_plaintext(&url) && !self.endpoints.iter().any(is_plaintext) {
                options.credentials = None;
            }
            // Nothing can listen at an invalid URL.
            if !advertised.contains_key(&url)
                && let Ok(client) = Cluster::new(std::slice::from_ref(&url), options)
            {
                advertised.insert(url, client);
            }
        }
        Ok(())
    }

    /// Forgets the URLs of a former source.
    pub(crate) fn forget_advertised_urls(&self) {
        self.advertised.lock().clear();
    }

    /// Describes each endpoint and advertised URL at which the source may be running.
    pub(crate) async fn signs_of_life(&self) -> Vec<String> {
        let configured = self
            .endpoints
            .iter()
            .map(|name| self.cluster.sign_of_life(name));
        let advertised = self.advertised.lock().clone();
        let advertised = advertised.into_iter().map(|(url, client)| async move {
            let sign = client.sign_of_life(&url).await?;
            // This cluster may have taken over the address, and `localhost` can lead anywhere.
            let (_, result) = client.check_endpoints(CHECK_TIMEOUT, true).await.pop()?;
            let is_another_cluster = result
                .as_ref()
                .err()
                .and_then(wrong_cluster_reason)
                .is_some();
            (!is_another_cluster)
                .then(|| format!("{sign}, and the source has advertised it as a client URL"))
        });

        let (configured, advertised) = tokio::join!(join_all(configured), join_all(advertised));
        configured.into_iter().chain(advertised).flatten().collect()
    }

    /// The endpoints as configured.
    pub fn endpoints(&self) -> &[String] {
        &self.endpoints
    }

    /// Makes later calls try this endpoint last. An empty string restores round robin.
    pub fn deprioritize(&self, endpoint: &str) {
        self.cluster.deprioritize(endpoint);
    }

    /// A fresh response header with the source's ids and latest revision.
    ///
    /// # Errors
    /// `Unavailable` or `Timeout` if the source is unreachable: retry. After an authentication
    /// error, fix the credentials.
    pub async fn header(&self) -> Result<ResponseHeader, RequestError> {
        self.header_at(None).await
    }

    /// Like [`SourceCluster::header`], but tries `endpoint` first. The responding member has
    /// applied the revision in the header.
    ///
    /// # Errors
    /// `Unavailable` or `Timeout` if the source is unreachable: retry. After an authentication
    /// error, fix the credentials.
    pub async fn header_at(&self, endpoint: Option<&str>) -> Result<ResponseHeader, RequestError> {
        let request = RangeRequest {
            key: Bytes::from_static(MISSING_KEY),
            ..RangeRequest::default()
        };
        let response = self.invoke_at(endpoint, CALL_TIMEOUT, &rpc::RANGE, &request);
        let response: RangeResponse = response.await?;
        let no_header = || RequestError::Unknown("the source's response has no header".to_owned());
        response.header.ok_or_else(no_header)
    }

    /// Watches all keys, starting at this revision.
    ///
    /// # Errors
    /// `Unavailable` or `Timeout` if the source is unreachable: retry. After an authentication
    /// error, fix the credentials.
    pub async fn watch(&self, start_revision: i64) -> Result<ClusterWatch, RequestError> {
        self.open_watch(WatchCreateRequest {
            key: Bytes::from_static(b"\0"),
            range_end: Bytes::from_static(b"\0"),
            start_revision,
            fragment: true,
            ..WatchCreateRequest::default()
        })
        .await
    }

    async fn open_watch(&self, create: WatchCreateRequest) -> Result<ClusterWatch, RequestError> {
        // Refresh the auth token with a unary call first: on a watch, an expired token cannot be
        // told apart from other failures.
        self.header().await?;
        let watch = self.cluster.watch(&HeaderMap::new(), create).await;
        watch.map_err(|status| to_request_error(&status))
    }

    /// Fetches a lease. Returns `None` if it has expired or been revoked.
    pub(crate) async fn fetch_lease(
        &self,
        id: i64,
    ) -> Result<Option<LeaseGrantRequest>, RequestError> {
        let request = LeaseTimeToLiveRequest { id, keys: false };
        let lease: LeaseTimeToLiveResponse =
            self.invoke(&rpc::LEASE_TIME_TO_LIVE, &request).await?;
        Ok((lease.ttl >= 0).then_some(LeaseGrantRequest {
            id,
            ttl: lease.granted_ttl,
        }))
    }

    /// The source's compact revision, if it is later than `known`.
    ///
    /// # Errors
    /// `Unavailable` or `Timeout` if the source is unreachable: retry. After an authentication
    /// error, fix the credentials.
    pub async fn compact_revision_after(&self, known: i64) -> Result<Option<i64>, RequestError> {
        let known = known.max(1);
        let request = RangeRequest {
            key: Bytes::from_static(MISSING_KEY),
            revision: known,
            ..RangeRequest::default()
        };
        match self.invoke::<_, RangeResponse>(&rpc::RANGE, &request).await {
            Ok(_) => return Ok(None),
            Err(RequestError::Etcd(EtcdError::Compacted)) => {}
            Err(error) => return Err(error),
        }

        // A watch that starts at a compacted revision is cancelled, and that response has the
        // compact revision.
        let create = WatchCreateRequest {
            key: Bytes::from_static(MISSING_KEY),
            start_revision: known,
            ..WatchCreateRequest::default()
        };
        let mut watch = self.open_watch(create).await?;

        let cancelled = async {
            loop {
                let response = watch
                    .next()
                    .await
                    .map_err(|status| to_request_error(&status))?;
                if response.compact_revision > 0 {
                    return Ok(Some(response.compact_revision));
                }
            }
        };
        tokio::time::timeout(CANCEL_TIMEOUT, cancelled)
            .await
            .map_err(|_| EtcdError::Timeout)?
    }

    /// Downloads a snapshot into this directory.
    ///
    /// # Errors
    /// The source's error, or `Unknown` if the file cannot be written or would exceed `bytes_max`.
    /// Safe to retry.
    pub async fn save_snapshot(
        &self,
        directory: &Path,
        bytes_max: u64,
    ) -> Result<SnapshotFile, RequestError> {
        let save_error = |error: &dyn std::fmt::Display| {
            RequestError::Unknown(format!("cannot save the source's snapshot: {error}"))
        };

        let body = one_message(&SnapshotRequest {});
        let path = rpc::SNAPSHOT.path();
        let response = self.cluster.stream(path, &HeaderMap::new(), body).await;
        let response = response.map_err(|status| to_request_error(&status))?;
        let mut responses = Responses::new(response.map(ResponseBody::streaming));

        let snapshot = SnapshotFile::in_directory(directory);
        let file = tokio::fs::File::create(&snapshot.0).await;
        let mut file = file.map_err(|error| save_error(&error))?;
        let mut written = 0;

        while let Some(message) = responses.next_message().await {
            let message = message.map_err(|status| to_request_error(&status))?;
            let part = SnapshotResponse::decode(message).map_err(|error| save_error(&error))?;
            written += part.blob.len() as u64;
            let total_bytes = written + part.remaining_bytes;
            if total_bytes > bytes_max {
                return Err(save_error(&format!(
                    "it has {total_bytes} bytes, but there is room for only {bytes_max}: give this member a larger volume"
                )));
            }
            let result = file.write_all(&part.blob).await;
            result.map_err(|error| save_error(&error))?;
        }

        file.sync_all().await.map_err(|error| save_error(&error))?;
        Ok(snapshot)
    }

    /// Gets the source's latest revision from a request that is sent after this call. Concurrent
    /// callers share one request, like the reads of one read index round.
    fn batched_revision(&self) -> RevisionRequest {
        let mut next = self.next_revision_request.lock();
        if let Some(request) = &*next {
            return request.clone();
        }
        let weak_self = self.weak_self.clone();
        let request = async move {
            let source = weak_self.upgrade().ok_or(EtcdError::Stopped)?;
            let _guard = source.request_lock.lock().await;
            // Callers that arrive from now on need a new request, or they could get a stale
            // revision.
            source.next_revision_request.lock().take();
            match source.header().await {
                Ok(header) => Ok(header.revision),
                Err(RequestError::Etcd(error)) => Err(error),
                Err(error) => {
                    tracing::warn!(%error, "cannot get the revision of the source cluster");
                    Err(EtcdError::NoLeader)
                }
            }
        };
        next.insert(request.boxed().shared()).clone()
    }

    async fn execute_step(&self, request: Request) -> Result<(CommandOutput, i64), RequestError> {
        macro_rules! invoke {
            ($rpc:ident, $request:expr, $variant:ident: $response:ty) => {{
                let response: $response = self.invoke(&rpc::$rpc, &$request).await?;
                let revision = header_revision(response.header.as_ref());
                (
                    CommandOutput::Store(CommandResponse::$variant(response)),
                    revision,
                )
            }};
        }

        Ok(match request {
            Request::Put(request) => invoke!(PUT, request, Put: PutResponse),
            Request::DeleteRange(request) => {
                invoke!(DELETE_RANGE, request, DeleteRange: DeleteRangeResponse)
            }
            Request::Txn(request) => invoke!(TXN, request, Txn: TxnResponse),
            Request::Compaction(request) => {
                // With `physical`, the client waits for the local compaction, not for the source's.
                let request = CompactionRequest {
                    physical: false,
                    ..request
                };
                invoke!(COMPACT, request, Compaction: CompactionResponse)
            }
            Request::LeaseGrant(request) => {
                invoke!(LEASE_GRANT, request, LeaseGrant: LeaseGrantResponse)
            }
            Request::LeaseRevoke(revoke) => {
                let request = LeaseRevokeRequest { id: revoke.id };
                let response: LeaseRevokeResponse =
                    self.invoke(&rpc::LEASE_REVOKE, &request).await?;
                let revision = header_revision(response.header.as_ref());
                // The source does not say which keys it has deleted.
                let response = CommandResponse::LeaseRevoke(response, Default::default());
                (CommandOutput::Store(response), revision)
            }
            Request::Alarm(request) => {
                let response: AlarmResponse = self.invoke(&rpc::ALARM, &request).await?;
                let revision = header_revision(response.header.as_ref());
                (CommandOutput::Alarms(response.alarms), revision)
            }
            Request::AuthEnable(request) => self.change_auth(&rpc::AUTH_ENABLE, &request).await?,
            Request::AuthDisable(request) => self.change_auth(&rpc::AUTH_DISABLE, &request).await?,
            Request::AuthUserAdd(user) => {
                let has_password = !user.password_hash.is_empty();
                let password = has_password
                    .then(|| Alphanumeric.sample_string(&mut rand::rng(), PASSWORD_LENGTH));
                let request = AuthUserAddRequest {
                    name: user.name,
                    password: password.unwrap_or_default(),
                    options: user.options,
                    ..AuthUserAddRequest::default()
                };
                self.change_auth(&rpc::USER_ADD, &request).await?
            }
            Request::AuthUserChangePassword(user) => {
                let request = AuthUserChangePasswordRequest {
                    name: user.name,
                    hashed_password: STANDARD.encode(&user.password_hash),
                    ..AuthUserChangePasswordRequest::default()
                };
                self.change_auth(&rpc::USER_CHANGE_PASSWORD, &request)
                    .await?
            }
            Request::AuthUserDelete(request) => {
                self.change_auth(&rpc::USER_DELETE, &request).await?
            }
            Request::AuthUserGrantRole(request) => {
                self.change_auth(&rpc::USER_GRANT_ROLE, &request).await?
            }
            Request::AuthUserRevokeRole(request) => {
                self.change_auth(&rpc::USER_REVOKE_ROLE, &request).await?
            }
            Request::AuthRoleAdd(request) => self.change_auth(&rpc::ROLE_ADD, &request).await?,
            Request::AuthRoleDelete(request) => {
                self.change_auth(&rpc::ROLE_DELETE, &request).await?
            }
            Request::AuthRoleGrantPermission(request) => {
                self.change_auth(&rpc::ROLE_GRANT_PERMISSION, &request)
                    .await?
            }
            Request::AuthRoleRevokePermission(request) => {
                self.change_auth(&rpc::ROLE_REVOKE_PERMISSION, &request)
                    .await?
            }
            other => {
                return Err(RequestError::Unknown(format!(
                    "cannot forward this request to the source cluster: {other:?}"
                )));
            }
        })
    }

    async fn change_auth(
        &self,
        rpc: &Rpc,
        request: &impl Message,
    ) -> Result<(CommandOutput, i64), RequestError> {
        // All of these responses consist only of a header.
        let response: AuthEnableResponse = self.invoke(rpc, request).await?;
        let revision = header_revision(response.header.as_ref());
        let applied = AuthApplied {
            index: LogIndex(0),
            auth_revision: 0,
            revision,
        };
        Ok((CommandOutput::Auth(applied), revision))
    }
}

impl Source for SourceCluster {
    fn execute(
        &self,
        request: Request,
    ) -> BoxFuture<'_, Result<(CommandOutput, i64), RequestError>> {
        async move {
            let mut steps = source_requests(request).into_iter();
            let first = steps.next().ok_or(EtcdError::RequestTooLarge)?;
            let mut response = self.execute_step(first).await?;
            for step in steps {
                response = match self.execute_step(step).await {
                    // `Unavailable` would tell the client that nothing was applied, but the earlier
                    // steps were.
                    Err(RequestError::Unavailable(_)) => {
                        return Err(EtcdError::TimeoutDueToConnectionLost.into());
                    }
                    response => response?,
                };
            }
            Ok(response)
        }
        .boxed()
    }

    fn latest_revision(&self) -> BoxFuture<'_, Result<i64, RequestError>> {
        let request = self.batched_revision();
        async move { Ok(request.await?) }.boxed()
    }

    fn renew_lease(&self, id: LeaseId) -> BoxFuture<'_, Result<i64, RequestError>> {
        async move {
            let response = self.cluster.renew_lease(id, CALL_TIMEOUT);
            let response = tokio::time::timeout(CALL_TIMEOUT, response).await;
            Ok(response
                .map_err(|_| EtcdError::Timeout)?
                .map_err(|status| to_request_error(&status))?
                .ttl)
        }
        .boxed()
    }

    fn lease_time_to_live(
        &self,
        request: LeaseTimeToLiveRequest,
    ) -> BoxFuture<'_, Result<LeaseTimeToLiveResponse, RequestError>> {
        async move { self.invoke(&rpc::LEASE_TIME_TO_LIVE, &request).await }.boxed()
    }
}

fn header_revision(header: Option<&ResponseHeader>) -> i64 {
    header.map_or(0, |header| header.revision)
}

fn wrong_cluster_error(reason: &str) -> RequestError {
    RequestError::Unavailable(format!(
        "--mirror-endpoints point to a different cluster than the source: {reason}"
    ))
}

/// Converts the source's error into the one that the client sees.
fn to_request_error(status: &Status) -> RequestError {
    if let Some(reason) = wrong_cluster_reason(status) {
        return wrong_cluster_error(reason);
    }
    match EtcdError::from_text(status.message()) {
        // Clients must not mistake this for a rejection of their own password.
        Some(EtcdError::AuthFailed) => RequestError::Unknown(format!(
            "--mirror-user cannot log in to the source cluster: {}",
            status.message()
        )),
        Some(error) => error.into(),
        None if is_unsent(status) => RequestError::Unavailable(format!(
            "the source cluster is not responding: {}",
            status.message()
        )),
        // Return the error that an etcd member returns when it loses the connection to its leader.
        None if is_member_unavailable(status) => {
            tracing::debug!(%status, "the connection to the source cluster was lost during a call");
            EtcdError::TimeoutDueToConnectionLost.into()
        }
        None => RequestError::Unknown(status.message().to_owned()),
    }
}
