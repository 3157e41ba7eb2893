//! A client for the members' etcd API. Unary calls have a deadline, and errors say whether a retry
//! is safe.

mod connection;
mod migration;
mod users;

use std::fmt;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};
use std::sync::Arc;
use std::time::{Duration, Instant};

use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioIo;
use metastore_certificates::{TrustStore, certified_key, client_config};
use metastore_operator_api::{CutoverTask, MirrorPhase, MirrorStatus, names};
use metastore_operator_core::{Alarm, AlarmKind, ListedMember, ProbeResponse, StorageState};
use metastore_proto::error_text::EtcdError::{self, RoleAlreadyExist, UserAlreadyExist};
use metastore_proto::error_text::NO_PASSWORD_USER;
use metastore_proto::etcdserverpb::auth_client::AuthClient;
use metastore_proto::etcdserverpb::cluster_client::ClusterClient;
use metastore_proto::etcdserverpb::kv_client::KvClient;
use metastore_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use metastore_proto::etcdserverpb::{self as pb, alarm_request::AlarmAction};
use metastore_proto::storage_status::StorageCode;
use metastore_proto::v1::mirror_client::MirrorClient;
use metastore_proto::v1::{CutoverRequest, MirrorStatusRequest};
use metastore_proto::{SNAPSHOT_REVISION_KEY, mirror_stage};
use rustls::pki_types::ServerName;
use tokio_rustls::TlsConnector;
use tonic::metadata::MetadataValue;
use tonic::transport::{Endpoint, Uri};
use tonic::{Code, Request, Status};
use tower::ServiceExt;

use self::connection::Connection;
use crate::canceller::Canceller;

/// Timeout for probes. It is short because a reconciliation sends several in sequence.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for membership and auth changes, which need a quorum.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for compaction, defragmentation, hashing and cutover. It is long because these
/// operations continue after the client disconnects, so a retry would duplicate the work.
const MAINTENANCE_TIMEOUT: Duration = Duration::from_secs(6 * 3600);
/// HTTP/2 keepalive interval, to detect connections to dead nodes.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(30);

/// The error of a failed call to a member.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{0}")]
pub enum CallError {
    /// A transient failure. Retry later or on another member.
    Transient(String),
    /// The member rejected the request. Do not retry it unchanged.
    Rejected(String),
    /// The request may have taken effect. Observe the cluster before doing anything else.
    #[error("outcome unknown: {0}")]
    UnknownOutcome(String),
}

impl CallError {
    /// Whether the member rejected the request with the `expected` etcd error.
    pub(crate) fn is(&self, expected: EtcdError) -> bool {
        matches!(self, Self::Rejected(text) if text.contains(expected.text()))
    }

    /// Whether a login failed because the password is wrong, or because the user has none. As in
    /// etcd, the second error has the code `Unknown`.
    pub(crate) fn is_password_rejected(&self) -> bool {
        self.is(EtcdError::AuthFailed)
            || matches!(self, Self::UnknownOutcome(text) if text.contains(NO_PASSWORD_USER))
    }
}

impl From<Status> for CallError {
    fn from(status: Status) -> Self {
        let text = status.message().to_owned();
        match status.code() {
            Code::DeadlineExceeded | Code::Cancelled | Code::Unknown | Code::Internal => {
                Self::UnknownOutcome(text)
            }
            Code::Unavailable | Code::ResourceExhausted => Self::Transient(text),
            // An aborted migration cutover also counts as rejected. Retrying it would pause client
            // writes again, so the user must request the retry with a new
            // MetaStoreTask.
            _ => Self::Rejected(text),
        }
    }
}

fn storage_state(errors: &[String]) -> StorageState {
    let state = errors.iter().find_map(|error| {
        Some(match StorageCode::parse(error)? {
            StorageCode::Corrupt => StorageState::Corrupt(error.clone()),
            StorageCode::DiskFailing => StorageState::DiskFailing(error.clone()),
            StorageCode::Repairing => StorageState::Repairing(error.clone()),
        })
    });
    state.unwrap_or(StorageState::Intact)
}

/// Parses an entry of `Status.errors` such as `memberID:7 alarm:NOSPACE`. The server omits
/// `memberID:` if the ID is 0.
fn parse_alarm(error: &str) -> Option<Alarm> {
    let (member, kind) = error.split_once("alarm:")?;
    let member_id = match member.trim() {
        "" => 0,
        member => member.strip_prefix("memberID:")?.parse().ok()?,
    };
    let kind = match kind.trim() {
        "NOSPACE" => AlarmKind::Nospace,
        "CORRUPT" => AlarmKind::Corrupt,
        _ => return None,
    };
    Some(Alarm { member_id, kind })
}

/// TLS credentials for connecting to members.
#[derive(Clone, Debug, Hash)]
pub struct TlsFiles {
    /// CA bundle, in PEM format.
    pub ca: Vec<u8>,
    /// Client certificate, in PEM format.
    pub certificate: Vec<u8>,
    /// Private key, in PEM format.
    pub key: Vec<u8>,
}

impl TlsFiles {
    fn connector(&self) -> anyhow::Result<TlsConnector> {
        let trust_store = TrustStore::from_pem(&self.ca)?;
        let client_key = certified_key(&self.certificate, &self.key)?;
        let config = client_config(trust_store, client_key)?;
        Ok(TlsConnector::from(Arc::new(config)))
    }
}

/// A hash of all keys. Two hashes are comparable only at the same revision and the same compact
/// revision.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct KvHash {
    pub(crate) hash: u32,
    pub(crate) revision: i64,
    pub(crate) compact_revision: i64,
}

/// A client for one member.
#[derive(Clone, Debug)]
pub struct MemberClient {
    channel: Connection,
    /// The fingerprint of the arguments of [`Self::new`].
    target: u64,
    created_at: std::time::Instant,
    token: Option<String>,
}

impl MemberClient {
    /// Creates a client that connects lazily. The server certificate must be valid for `host`.
    ///
    /// # Errors
    /// Returns [`CallError::Rejected`] if the address, host name or certificates are invalid. Fix
    /// them before retrying.
    pub fn new(address: &str, host: &str, tls: Option<&TlsFiles>) -> Result<Self, CallError> {
        let invalid = |error: &dyn fmt::Display| CallError::Rejected(format!("{address}: {error}"));
        // Use our own TLS connector, because tonic rejects some certificates that etcd clients
        // accept.
        let http_url = address.replacen("https://", "http://", 1);
        let endpoint = Endpoint::from_shared(http_url)
            .map_err(|error| invalid(&error))?
            .connect_timeout(PROBE_TIMEOUT)
            .http2_keep_alive_interval(KEEPALIVE_INTERVAL);

        let channel = match tls {
            None => endpoint.connect_lazy(),
            Some(files) => {
                let connector = files.connector().map_err(|error| invalid(&error))?;
                let host =
                    ServerName::try_from(host.to_owned()).map_err(|error| invalid(&error))?;
                endpoint.connect_with_connector_lazy(tower::service_fn(move |uri: Uri| {
                    let connector = connector.clone();
                    let host = host.clone();
                    async move {
                        // Like tonic's connector, this races IPv6 and IPv4 (Happy Eyeballs).
                        let stream = HttpConnector::new().oneshot(uri).await;
                        let stream = stream.map_err(std::io::Error::other)?.into_inner();
                        stream.set_nodelay(true)?;
                        connector.connect(host, stream).await.map(TokioIo::new)
                    }
                }))
            }
        };

        Ok(Self {
            channel: Connection::new(channel),
            target: fingerprint((address, host, tls)),
            created_at: std::time::Instant::now(),
            token: None,
        })
    }

    /// Whether [`Self::new`] has created this client recently, and from the same arguments. An old
    /// connection would hide that new clients fail their handshakes.
    pub(crate) fn connects_to(&self, address: &str, host: &str, tls: Option<&TlsFiles>) -> bool {
        const AGE_MAX: Duration = Duration::from_secs(10 * 60);
        self.target == fingerprint((address, host, tls)) && self.created_at.elapsed() < AGE_MAX
    }

    /// Returns a client without a token that shares this connection, and cannot change anything.
    pub(crate) fn for_cached_pass(&self, canceller: &Canceller) -> Self {
        Self {
            channel: self.channel.for_cached_pass(canceller),
            target: self.target,
            created_at: self.created_at,
            token: None,
        }
    }

    pub(crate) fn token(&self) -> Option<&str> {
        self.token.as_deref()
    }

    /// Returns a client that shares this connection and uses the given auth token.
    #[must_use]
    pub fn with_token(&self, token: Option<String>) -> Self {
        Self {
            channel: self.channel.clone(),
            target: self.target,
            created_at: self.created_at,
            token,
        }
    }

    fn request<T>(&self, message: T, timeout: Duration) -> Request<T> {
        let mut request = self.request_with_token(message);
        request.set_timeout(timeout);
        request
    }

    fn request_with_token<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        if let Some(token) = self
            .token
            .as_deref()
            .and_then(|token| MetadataValue::try_from(token).ok())
        {
            request.metadata_mut().insert("token", token);
        }
        request
    }

    fn maintenance(&self) -> MaintenanceClient<Connection> {
        MaintenanceClient::new(self.channel.clone())
    }

    fn cluster(&self) -> ClusterClient<Connection> {
        ClusterClient::new(self.channel.clone())
    }

    pub(crate) async fn status(&self) -> Result<(ProbeResponse, StorageState), CallError> {
        let started = Instant::now();
        let request = self.request(
            pb::StatusRequest {
                member: 0,
                with_quota_usage: true,
                with_slowness: true,
                with_disconnected_peers: true,
            },
            PROBE_TIMEOUT,
        );
        let response = with_timeout(PROBE_TIMEOUT, self.maintenance().status(request)).await?;
        let header = response.header.unwrap_or_default();
        let storage = storage_state(&response.errors);
        let response = ProbeResponse {
            response_time: started.elapsed(),
            member_id: header.member_id,
            cluster_id: header.cluster_id,
            leader_id: response.leader,
            is_learner: response.is_learner,
            is_slow: response.is_slow,
            disconnected_peers: response.disconnected_peers,

            storage_version: response.storage_version,
            revision: header.revision,
            raft_index: response.raft_index,
            raft_applied_index: response.raft_applied_index,
            db_size_bytes: response.db_size,
            db_in_use_bytes: response.db_size_in_use,
            db_quota_bytes: response.db_size_quota,
            quota_used_bytes: response.quota_used_bytes,
            is_mirroring: response.is_mirroring,
            alarms: response
                .errors
                .iter()
                .map(String::as_str)
                .filter_map(parse_alarm)
                .collect(),
        };
        Ok((response, storage))
    }

    /// Queries another member's storage state through this member. `None` if that member does not
    /// respond.
    pub(crate) async fn peer_storage_state(&self, member: u64) -> Option<StorageState> {
        let request = self.request(
            pb::StatusRequest {
                member,
                ..Default::default()
            },
            PROBE_TIMEOUT,
        );
        let status = with_timeout(PROBE_TIMEOUT, self.maintenance().status(request))
            .await
            .ok()?;
        // A server that does not support the `member` field returns its own status.
        (status.header?.member_id == member).then(|| storage_state(&status.errors))
    }

    /// Returns the mirror status, or `None` if the cluster never mirrored etcd. Only the leader has
    /// full details.
    pub(crate) async fn mirror_status(&self) -> Result<Option<MirrorStatus>, CallError> {
        let request = self.request(MirrorStatusRequest::default(), PROBE_TIMEOUT);
        let response = with_timeout(PROBE_TIMEOUT, self.mirror().mirror_status(request)).await?;
        let Some(phase) = mirror_phase(&response.stage) else {
            return Ok(None);
        };
        let revision = response.header.unwrap_or_default().revision;
        let lag = response.source_revision - revision;
        Ok(Some(MirrorStatus {
            phase,
            lag_revisions: (response.source_revision > 0).then_some(lag.max(0)),
            compared_revision: (response.compared_revision > 0)
                .then_some(response.compared_revision),
            direct_writes: i64::try_from(response.direct_writes).unwrap_or(i64::MAX),
            last_revision: (response.last_revision > 0).then_some(response.last_revision),
            message: (!response.blockers.is_empty()).then(|| response.blockers.join("; ")),
        }))
    }

    /// Completes a live migration: this cluster stops mirroring the source etcd and becomes
    /// authoritative. Returns how long client writes were paused.
    pub(crate) async fn cut_over(&self, task: &CutoverTask) -> Result<Duration, CallError> {
        let max_pause = task.max_pause.or(Duration::from_secs(2));
        let message = CutoverRequest {
            max_pause_milliseconds: u64::try_from(max_pause.as_millis())
                .unwrap_or(u64::MAX)
                .max(1),
            accept_data_loss: task.accept_data_loss,
            accept_direct_writers: task.accept_direct_writers,
        };
        let request = self.request(message, MAINTENANCE_TIMEOUT);
        let response = with_timeout(MAINTENANCE_TIMEOUT, self.mirror().cutover(request)).await?;
        Ok(Duration::from_micros(response.pause_microseconds))
    }

    fn mirror(&self) -> MirrorClient<Connection> {
        MirrorClient::new(self.channel.clone())
    }

    /// Lists the members with a linearizable read.
    pub(crate) async fn members(&self) -> Result<Vec<ListedMember>, CallError> {
        let request = self.request(pb::MemberListRequest { linearizable: true }, PROBE_TIMEOUT);
        let response = with_timeout(PROBE_TIMEOUT, self.cluster().member_list(request)).await?;
        Ok(response.members.into_iter().map(to_listed_member).collect())
    }

    pub(crate) async fn add_learner(&self, peer_url: &str) -> Result<(), CallError> {
        let message = pb::MemberAddRequest {
            peer_ur_ls: vec![peer_url.to_owned()],
            is_learner: true,
        };
        let request = self.request(message, CHANGE_TIMEOUT);
        with_timeout(CHANGE_TIMEOUT, self.cluster().member_add(request)).await?;
        Ok(())
    }

    pub(crate) async fn promote(&self, id: u64) -> Result<(), CallError> {
        let request = self.request(pb::MemberPromoteRequest { id }, CHANGE_TIMEOUT);
        with_timeout(CHANGE_TIMEOUT, self.cluster().member_promote(request)).await?;
        Ok(())
    }

    pub(crate) async fn remove(&self, id: u64) -> Result<(), CallError> {
        let request = self.request(pb::MemberRemoveRequest { id }, CHANGE_TIMEOUT);
        with_timeout(CHANGE_TIMEOUT, self.cluster().member_remove(request)).await?;
        Ok(())
    }

    pub(crate) async fn update_peer_url(&self, id: u64, peer_url: &str) -> Result<(), CallError> {
        let message = pb::MemberUpdateRequest {
            id,
            peer_ur_ls: vec![peer_url.to_owned()],
        };
        let request = self.request(message, CHANGE_TIMEOUT);
        with_timeout(CHANGE_TIMEOUT, self.cluster().member_update(request)).await?;
        Ok(())
    }

    /// Transfers leadership. This member must be the leader.
    pub(crate) async fn move_leader(&self, to: u64) -> Result<(), CallError> {
        let request = self.request(
            pb::MoveLeaderRequest {
                target_id: to,
                ..Default::default()
            },
            CHANGE_TIMEOUT,
        );
        with_timeout(CHANGE_TIMEOUT, self.maintenance().move_leader(request)).await?;
        Ok(())
    }

    pub(crate) async fn defragment(&self) -> Result<(), CallError> {
        let request = self.request(pb::DefragmentRequest::default(), MAINTENANCE_TIMEOUT);
        with_timeout(MAINTENANCE_TIMEOUT, self.maintenance().defragment(request)).await?;
        Ok(())
    }

    /// Compacts the history up to a revision. Succeeds if it is already compacted.
    pub(crate) async fn compact(&self, revision: i64) -> Result<(), CallError> {
        let message = pb::CompactionRequest {
            revision,
            physical: true,
        };
        let request = self.request(message, MAINTENANCE_TIMEOUT);
        let mut client = KvClient::new(self.channel.clone());
        match with_timeout(MAINTENANCE_TIMEOUT, client.compact(request)).await {
            Err(error) if error.is(EtcdError::Compacted) => Ok(()),
            Err(error) => Err(error),
            Ok(_) => Ok(()),
        }
    }

    pub(crate) async fn alarms(&self) -> Result<Vec<Alarm>, CallError> {
        let message = pb::AlarmRequest {
            action: AlarmAction::Get as i32,
            member_id: 0,
            alarm: pb::AlarmType::None as i32,
        };
        let request = self.request(message, PROBE_TIMEOUT);
        let response = with_timeout(PROBE_TIMEOUT, self.maintenance().alarm(request)).await?;
        Ok(response
            .alarms
            .into_iter()
            .filter_map(|alarm| {
                let kind = match pb::AlarmType::try_from(alarm.alarm) {
                    Ok(pb::AlarmType::Nospace) => AlarmKind::Nospace,
                    Ok(pb::AlarmType::Corrupt) => AlarmKind::Corrupt,
                    _ => return None,
                };
                Some(Alarm {
                    member_id: alarm.member_id,
                    kind,
                })
            })
            .collect())
    }

    pub(crate) async fn disarm(&self, alarm: Alarm) -> Result<(), CallError> {
        let kind = match alarm.kind {
            AlarmKind::Nospace => pb::AlarmType::Nospace,
            AlarmKind::Corrupt => pb::AlarmType::Corrupt,
        };
        let message = pb::AlarmRequest {
            action: AlarmAction::Deactivate as i32,
            member_id: alarm.member_id,
            alarm: kind as i32,
        };
        let request = self.request(message, CHANGE_TIMEOUT);
        with_timeout(CHANGE_TIMEOUT, self.maintenance().alarm(request)).await?;
        Ok(())
    }

    /// Hashes the keys and values at a revision, or at the current revision if it is 0.
    pub(crate) async fn hash_kv(&self, revision: i64) -> Result<KvHash, CallError> {
        let request = self.request(pb::HashKvRequest { revision }, MAINTENANCE_TIMEOUT);
        let response =
            with_timeout(MAINTENANCE_TIMEOUT, self.maintenance().hash_kv(request)).await?;
        let revision = match response.hash_revision {
            0 => response.header.unwrap_or_default().revision,
            revision => revision,
        };
        Ok(KvHash {
            hash: response.hash,
            revision,
            compact_revision: response.compact_revision,
        })
    }

    /// Starts a snapshot. Unless the member is etcd, the first message has the revision in its
    /// header.
    pub(crate) async fn snapshot(
        &self,
    ) -> Result<tonic::Streaming<pb::SnapshotResponse>, CallError> {
        let mut request = self.request_with_token(pb::SnapshotRequest {});
        let metadata = request.metadata_mut();
        metadata.insert(SNAPSHOT_REVISION_KEY, MetadataValue::from_static("true"));

        let mut client = self.maintenance().max_decoding_message_size(usize::MAX);
        Ok(client.snapshot(request).await?.into_inner())
    }

    fn auth(&self) -> AuthClient<Connection> {
        AuthClient::new(self.channel.clone())
    }

    /// Authenticates and returns a token, or `None` if authentication is disabled.
    ///
    /// # Errors
    /// Returns [`CallError::Rejected`] for bad credentials, and another variant if the member is
    /// unavailable.
    pub async fn log_in(&self, name: &str, password: &str) -> Result<Option<String>, CallError> {
        let message = pb::AuthenticateRequest {
            name: name.to_owned(),
            password: password.to_owned(),
        };
        let request = self.request(message, CHANGE_TIMEOUT);
        match with_timeout(CHANGE_TIMEOUT, self.auth().authenticate(request)).await {
            Ok(response) => Ok(Some(response.token)),
            Err(error) if error.is(EtcdError::AuthNotEnabled) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Whether authentication is enabled. The member rejects an invalid token.
    pub(crate) async fn is_auth_enabled(&self) -> Result<bool, CallError> {
        let request = self.request(pb::AuthStatusRequest {}, PROBE_TIMEOUT);
        let response = with_timeout(PROBE_TIMEOUT, self.auth().auth_status(request)).await?;
        Ok(response.enabled)
    }

    /// Changes a user's password, which invalidates the user's tokens.
    pub(crate) async fn set_password(&self, name: &str, password: &str) -> Result<(), CallError> {
        let change = pb::AuthUserChangePasswordRequest {
            name: name.to_owned(),
            password: password.to_owned(),
            ..pb::AuthUserChangePasswordRequest::default()
        };
        let request = self.request(change, CHANGE_TIMEOUT);
        with_timeout(CHANGE_TIMEOUT, self.auth().user_change_password(request)).await?;
        Ok(())
    }

    /// Creates root and the operator's user with these passwords, then enables authentication.
    /// Idempotent.
    ///
    /// # Errors
    /// Returns the [`CallError`] of the first step that fails. It is safe to call this again.
    pub async fn enable_auth(
        &self,
        root_password: &str,
        operator_password: &str,
    ) -> Result<(), CallError> {
        let role = pb::AuthRoleAddRequest {
            name: "root".into(),
        };
        let request = self.request(role, CHANGE_TIMEOUT);
        ignore_already_exists(with_timeout(CHANGE_TIMEOUT, self.auth().role_add(request)).await)?;
        let user = names::OPERATOR_USER;
        self.ensure_admin_user(user, operator_password).await?;
        // Continue as the operator's user, because changing root's password invalidates root's
        // tokens.
        let client = self.with_token(self.log_in(user, operator_password).await?);
        client.ensure_admin_user("root", root_password).await?;
        let request = client.request(pb::AuthEnableRequest {}, CHANGE_TIMEOUT);
        with_timeout(CHANGE_TIMEOUT, client.auth().auth_enable(request)).await?;
        Ok(())
    }

    async fn add_user(&self, name: &str, password: &str) -> Result<(), CallError> {
        let add = pb::AuthUserAddRequest {
            name: name.to_owned(),
            password: password.to_owned(),
            ..pb::AuthUserAddRequest::default()
        };
        let request = self.request(add, CHANGE_TIMEOUT);
        with_timeout(CHANGE_TIMEOUT, self.auth().user_add(request)).await?;
        Ok(())
    }

    /// Creates a user with the root role. If the user already exists, as after a retry or restore,
    /// resets its password.
    async fn ensure_admin_user(&self, name: &str, password: &str) -> Result<(), CallError> {
        if ignore_already_exists(self.add_user(name, password).await)? {
            self.set_password(name, password).await?;
        }
        self.grant_role(name, "root").await
    }

    async fn grant_role(&self, user: &str, role: &str) -> Result<(), CallError> {
        let grant = pb::AuthUserGrantRoleRequest {
            user: user.to_owned(),
            role: role.to_owned(),
        };
        let request = self.request(grant, CHANGE_TIMEOUT);
        with_timeout(CHANGE_TIMEOUT, self.auth().user_grant_role(request)).await?;
        Ok(())
    }

    /// Disables authentication. Users and roles are kept.
    pub(crate) async fn disable_auth(&self) -> Result<(), CallError> {
        let request = self.request(pb::AuthDisableRequest {}, CHANGE_TIMEOUT);
        with_timeout(CHANGE_TIMEOUT, self.auth().auth_disable(request)).await?;
        Ok(())
    }
}

/// Returns a hash that shows whether credentials have changed, so that they need not be kept.
pub(crate) fn fingerprint(value: impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(value)
}

/// Treats "already exists" as success. Returns whether the user or role already existed.
fn ignore_already_exists<T>(result: Result<T, CallError>) -> Result<bool, CallError> {
    match result {
        Ok(_) => Ok(false),
        Err(error) if error.is(UserAlreadyExist) || error.is(RoleAlreadyExist) => Ok(true),
        Err(error) => Err(error),
    }
}

/// Converts a member's mirror stage to the phase shown in the cluster's status.
pub fn mirror_phase(stage: &str) -> Option<MirrorPhase> {
    match stage {
        mirror_stage::MIRRORING => Some(MirrorPhase::Mirroring),
        mirror_stage::CUTTING_OVER => Some(MirrorPhase::CuttingOver),
        mirror_stage::AUTHORITATIVE => Some(MirrorPhase::Authoritative),
        mirror_stage::ROLLING_BACK => Some(MirrorPhase::RollingBack),
        _ => None,
    }
}

fn to_listed_member(member: pb::Member) -> ListedMember {
    ListedMember {
        id: member.id,
        name: member.name,
        peer_urls: member.peer_ur_ls,
        is_learner: member.is_learner,
    }
}

/// Enforces the deadline on the client side too, since a hung server ignores the one in the
/// request.
async fn with_timeout<T>(
    timeout: Duration,
    call: impl Future<Output = Result<tonic::Response<T>, Status>>,
) -> Result<T, CallError> {
    match tokio::time::timeout(timeout, call).await {
        Ok(response) => Ok(response?.into_inner()),
        Err(_) => Err(CallError::UnknownOutcome(format!(
            "no response within {timeout:?}"
        ))),
    }
}
