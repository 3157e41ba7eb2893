//! Fake members that serve etcd's API on loopback addresses. They share one state value, so
//! comparing it before and after a call distinguishes a change from a no-op.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::atomic::{AtomicU16, Ordering};

use axum::body::Body;
use axum::http::{HeaderMap, HeaderValue, header};
use http_body_util::{BodyExt, Full};
use metastore_proto::etcdserverpb::{self as pb, alarm_request::AlarmAction};
use metastore_proto::storage_status::StorageCode;
use metastore_proto::v1::{CutoverResponse, MirrorStatusResponse};
use prost::Message;
use tokio::task::AbortHandle;
use tonic::Code;

use super::*;

/// The cluster ID, regardless of which member bootstraps.
const CLUSTER_ID: u64 = 0x7777;
/// The database size before defragmentation, which shrinks it to `DB_IN_USE`.
pub(super) const DB_SIZE: i64 = 64 << 20;
pub(super) const DB_IN_USE: i64 = 8 << 20;
pub(super) const QUOTA: i64 = 2 << 30;

/// The replicated state of the cluster, and the local state of each member.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct ClusterState {
    pub(super) members: Vec<pb::Member>,
    pub(super) leader: u64,
    last_id: u64,
    pub(super) alarms: Vec<pb::AlarmMember>,
    /// Database sizes in bytes, by member ID.
    pub(super) db_sizes: BTreeMap<u64, i64>,
    pub(super) revision: i64,
    pub(super) compact_revision: i64,
    pub(super) auth: Auth,
    /// The number of times a cluster was bootstrapped.
    pub(super) bootstraps: u32,
    /// The number of in-place restores requested.
    pub(super) restores: u32,
    /// Whether the storage class forbids volume expansion.
    pub(super) forbids_volume_expansion: bool,
    /// Whether the cluster has cut over from the etcd that it mirrored.
    pub(super) has_cut_over: bool,
    /// The ID of the cluster that a live migration mirrors.
    pub(super) source_cluster_id: u64,
    /// Maps each PVC that holds data to its member ID.
    pub(super) volumes: BTreeMap<String, u64>,
    /// Unsafe actions by the operator, such as removing the leader. Scenarios assert that there
    /// are none.
    pub(super) violations: Vec<String>,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Auth {
    pub(super) is_enabled: bool,
    /// Users and their passwords.
    pub(super) users: BTreeMap<String, String>,
    has_root_role: bool,
    /// Users with the root role.
    administrators: BTreeSet<String>,
}

impl Auth {
    /// The token includes the password, so changing the password invalidates it.
    fn token(&self, user: &str) -> Option<String> {
        let password = self.users.get(user)?;
        Some(format!("{user}-{password}"))
    }

    fn authorizes(&self, token: Option<&str>) -> bool {
        let mut tokens = self.administrators.iter().map(|user| self.token(user));
        !self.is_enabled || tokens.any(|known| known.as_deref() == token)
    }
}

type RpcResult = Result<Vec<u8>, (Code, &'static str)>;

const UNKNOWN_MEMBER: (Code, &str) = (Code::NotFound, "etcdserver: member not found");

const UNKNOWN_USER: (Code, &str) = (Code::FailedPrecondition, "etcdserver: user name not found");

pub(super) struct RunningMember {
    pub(super) id: u64,
    pub(super) address: IpAddr,
    server: AbortHandle,
}

impl Drop for RunningMember {
    fn drop(&mut self) {
        self.server.abort();
    }
}

/// A pool of 250 loopback addresses for one test, allocated round-robin.
pub(super) struct Addresses {
    network: [u8; 2],
    last_octet: u8,
    pub(super) port: u16,
}

impl Default for Addresses {
    fn default() -> Self {
        static LAST: AtomicU16 = AtomicU16::new(0);
        let network = LAST.fetch_add(1, Ordering::Relaxed) % 50_000;
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        Self {
            // Avoids 127.0.x.x and 127.77.x.x, which other tests use.
            network: [
                100 + u8::try_from(network / 256 % 150).unwrap(),
                network.to_be_bytes()[1],
            ],
            last_octet: 0,
            port: listener.local_addr().unwrap().port(),
        }
    }
}

impl Addresses {
    fn listen(&mut self) -> std::net::TcpListener {
        for _ in 0..u8::MAX {
            self.last_octet = self.last_octet % 250 + 1;
            let [a, b] = self.network;
            let address = SocketAddr::from((Ipv4Addr::new(127, a, b, self.last_octet), self.port));
            if let Ok(listener) = std::net::TcpListener::bind(address) {
                listener.set_nonblocking(true).unwrap();
                return listener;
            }
        }
        panic!("no address is free");
    }
}

pub(super) fn start(server: &Arc<Server>, addresses: &mut Addresses, id: u64) -> RunningMember {
    let listener = addresses.listen();
    let address = listener.local_addr().unwrap().ip();
    let router = axum::Router::new()
        .fallback(serve)
        .with_state((server.clone(), id, address));
    let listener = tokio::net::TcpListener::from_std(listener).unwrap();
    let task = tokio::spawn(async move { axum::serve(listener, router).await.unwrap() });
    RunningMember {
        id,
        address,
        server: task.abort_handle(),
    }
}

async fn serve(
    State((server, id, address)): State<(Arc<Server>, u64, IpAddr)>,
    request: Request,
) -> Response {
    let method = request.uri().path().rsplit('/').next().unwrap().to_owned();
    let token = request.headers().get("token").cloned();
    let body = axum::body::to_bytes(request.into_body(), MAX_BODY_BYTES)
        .await
        .unwrap();

    let should_hang = server.world.lock().hanging_rpc == Some(method.as_str());
    if should_hang {
        *server.hanging_calls.lock() += 1;
        std::future::pending::<()>().await;
    }

    let (result, change) = {
        let mut world = server.world.lock();
        // The member has exited, or another member has its address.
        if !world
            .running
            .values()
            .any(|m| m.id == id && m.address == address)
        {
            return grpc_error((Code::Unavailable, "the member has exited"));
        }
        if world.repairing_member == Some(id) {
            return grpc_error((Code::Unavailable, "the client port is closed"));
        }
        if world.failing_rpc == Some(method.as_str()) {
            return grpc_error((Code::Internal, "disk failure"));
        }

        let before = world.state.clone();
        // Skip the five-byte gRPC frame header.
        let result = world.handle_rpc(id, &method, &body[5..], token.as_ref());
        let change = (world.state != before).then(|| format!("{method} of {id:x}"));
        if change.is_some() {
            server.simulate(&mut world);
        }
        (result, change)
    };

    if let Some(change) = change
        && server.record_change(change)
    {
        std::future::pending::<()>().await;
    }

    let message = match result {
        Ok(message) => message,
        Err(error) => return grpc_error(error),
    };
    let mut bytes = vec![0];
    bytes.extend(u32::try_from(message.len()).unwrap().to_be_bytes());
    bytes.extend(message);
    let trailers = HeaderMap::from_iter([(
        header::HeaderName::from_static("grpc-status"),
        HeaderValue::from_static("0"),
    )]);
    let body =
        Full::new(axum::body::Bytes::from(bytes)).with_trailers(async { Some(Ok(trailers)) });
    (
        [(header::CONTENT_TYPE, "application/grpc")],
        Body::new(body),
    )
        .into_response()
}

fn grpc_error((code, text): (Code, &'static str)) -> Response {
    let headers = [
        (
            header::CONTENT_TYPE,
            HeaderValue::from_static("application/grpc"),
        ),
        (
            header::HeaderName::from_static("grpc-status"),
            HeaderValue::from(code as i32),
        ),
        (
            header::HeaderName::from_static("grpc-message"),
            HeaderValue::from_static(text),
        ),
    ];
    (headers, Body::empty()).into_response()
}

impl World {
    pub(super) fn is_running(&self, id: u64) -> bool {
        self.running.values().any(|member| member.id == id)
    }

    fn running_voters(&self) -> usize {
        let voters = self
            .state
            .members
            .iter()
            .filter(|member| !member.is_learner);
        voters.filter(|member| self.is_running(member.id)).count()
    }

    pub(super) fn has_quorum(&self) -> bool {
        let voters = self
            .state
            .members
            .iter()
            .filter(|member| !member.is_learner)
            .count();
        self.running_voters() > voters / 2
    }

    /// Starts a member on a volume: it resumes from its data, or else bootstraps or joins as
    /// configured.
    pub(super) fn start_on_volume(&mut self, name: &str, claim: &str, config: &str) -> Option<u64> {
        let is_member =
            |state: &ClusterState, id: u64| state.members.iter().any(|member| member.id == id);
        if let Some(id) = self.state.volumes.get(claim).copied() {
            return is_member(&self.state, id).then_some(id);
        }

        let state = &mut self.state;
        if config.contains("initial-cluster-state: \"new\"") {
            state.bootstraps += 1;
            if state.bootstraps > 1 + state.restores {
                state
                    .violations
                    .push(format!("{name} bootstrapped a second cluster"));
            }
            state.last_id += 1;
            let id = state.last_id;
            state.members = vec![pb::Member {
                id,
                name: name.to_owned(),
                peer_ur_ls: metastore_operator_resources::initial_cluster_for_new_member(config)
                    .into_iter()
                    .map(|(_, url)| url)
                    .collect(),
                ..pb::Member::default()
            }];
            state.leader = id;
            state.revision = 1000;
            state.db_sizes.insert(id, DB_SIZE);
            state.volumes.insert(claim.to_owned(), id);
            return Some(id);
        }

        let initial_cluster = metastore_operator_resources::initial_cluster_for_new_member(config);
        if initial_cluster.len() != state.members.len() {
            return None;
        }
        let own_url = initial_cluster
            .into_iter()
            .find(|(other, _)| other == name)?
            .1;
        let member = state
            .members
            .iter_mut()
            .find(|member| member.name.is_empty() && member.peer_ur_ls == [own_url.as_str()])?;
        member.name = name.to_owned();
        state.db_sizes.insert(member.id, DB_SIZE);
        state.volumes.insert(claim.to_owned(), member.id);
        Some(member.id)
    }

    /// Elects a new leader if the current one is down. Clears the leader if quorum is lost.
    pub(super) fn elect(&mut self) {
        if !self.has_quorum() {
            self.state.leader = 0;
            return;
        }
        let can_lead = |id: u64| {
            let member = self.state.members.iter().find(|member| member.id == id);
            member.is_some_and(|member| !member.is_learner) && self.is_running(id)
        };
        if !can_lead(self.state.leader) {
            let mut ids = self.state.members.iter().map(|member| member.id);
            self.state.leader = ids.find(|id| can_lead(*id)).unwrap_or(0);
        }
    }

    fn header(&self, id: u64) -> Option<pb::ResponseHeader> {
        Some(pb::ResponseHeader {
            cluster_id: CLUSTER_ID,
            member_id: id,
            revision: self.state.revision,
            raft_term: 1,
        })
    }

    fn handle_rpc(
        &mut self,
        id: u64,
        method: &str,
        body: &[u8],
        token: Option<&HeaderValue>,
    ) -> RpcResult {
        let is_always_allowed = matches!(method, "Status" | "Authenticate");
        if !is_always_allowed && self.state.leader == 0 {
            return Err((Code::Unavailable, "etcdserver: no leader"));
        }
        let token = token.and_then(|token| token.to_str().ok());
        if !is_always_allowed && !self.state.auth.authorizes(token) {
            return Err((Code::Unauthenticated, "etcdserver: invalid auth token"));
        }

        match method {
            "Status" => match decode::<pb::StatusRequest>(body).member {
                0 => Ok(self.status(id).encode_to_vec()),
                other if self.repairing_member == Some(other) => {
                    let errors =
                        vec![StorageCode::Repairing.append_to("catching up with a leader")];
                    Ok(pb::StatusResponse {
                        errors,
                        ..self.status(other)
                    }
                    .encode_to_vec())
                }
                _ => Err((Code::Unavailable, "the member does not respond")),
            },
            "MemberList" => Ok(pb::MemberListResponse {
                header: self.header(id),
                members: self.state.members.clone(),
            }
            .encode_to_vec()),
            "MemberAdd" => self.add(&decode(body)),
            "MemberPromote" => self.promote(&decode(body)),
            "MemberRemove" => self.remove(&decode(body)),
            "MemberUpdate" => self.update(&decode(body)),
            "MoveLeader" => self.move_leader(id, &decode(body)),
            "Defragment" => {
                self.state.db_sizes.insert(id, DB_IN_USE);
                Ok(pb::DefragmentResponse::default().encode_to_vec())
            }
            "Alarm" => Ok(self.alarm(&decode(body)).encode_to_vec()),
            "HashKV" => Ok(pb::HashKvResponse {
                header: self.header(id),
                hash: 1,
                hash_revision: decode::<pb::HashKvRequest>(body).revision,
                ..pb::HashKvResponse::default()
            }
            .encode_to_vec()),
            "Compact" => self.compact(&decode(body)),
            // Only called during a live migration.
            "MirrorStatus" => Ok(MirrorStatusResponse {
                header: self.header(id),
                stage: if self.state.has_cut_over {
                    "authoritative".into()
                } else {
                    "mirroring".into()
                },
                source_revision: self.state.revision,
                source_cluster_id: self.state.source_cluster_id,
                ..MirrorStatusResponse::default()
            }
            .encode_to_vec()),
            "Cutover" => {
                self.state.has_cut_over = true;
                Ok(CutoverResponse::default().encode_to_vec())
            }

            "Authenticate" => {
                let request = decode::<pb::AuthenticateRequest>(body);
                if self.failing_login == Some(request.name.as_str()) {
                    return Err((Code::Unavailable, "etcdserver: request timed out"));
                }
                self.authenticate(&request)
            }
            // These tests have no MetaStoreUser objects.
            "RoleList" => Ok(Vec::new()),
            "UserAdd" => {
                let request = decode::<pb::AuthUserAddRequest>(body);
                if self.state.auth.users.contains_key(&request.name) {
                    let text = "etcdserver: user name already exists";
                    return Err((Code::FailedPrecondition, text));
                }
                let users = &mut self.state.auth.users;
                users.insert(request.name, request.password);
                Ok(Vec::new())
            }
            "UserChangePassword" => {
                let request = decode::<pb::AuthUserChangePasswordRequest>(body);
                let users = &mut self.state.auth.users;
                match users.get_mut(&request.name) {
                    Some(password) => *password = request.password,
                    None => return Err(UNKNOWN_USER),
                }
                Ok(Vec::new())
            }
            "RoleAdd" => {
                if std::mem::replace(&mut self.state.auth.has_root_role, true) {
                    Err((
                        Code::FailedPrecondition,
                        "etcdserver: role name already exists",
                    ))
                } else {
                    Ok(Vec::new())
                }
            }
            "UserGrantRole" => {
                let user = decode::<pb::AuthUserGrantRoleRequest>(body).user;
                self.state.auth.administrators.insert(user);
                Ok(Vec::new())
            }
            "AuthEnable" => {
                if self.state.auth.administrators.contains("root") {
                    self.state.auth.is_enabled = true;
                    Ok(Vec::new())
                } else {
                    Err((
                        Code::FailedPrecondition,
                        "etcdserver: root user does not exist",
                    ))
                }
            }
            "AuthDisable" => {
                self.state.auth.is_enabled = false;
                Ok(Vec::new())
            }
            _ => Err((Code::Unimplemented, "not simulated")),
        }
    }

    fn status(&self, id: u64) -> pb::StatusResponse {
        let member = self.state.members.iter().find(|member| member.id == id);
        let errors = self.state.alarms.iter().map(|alarm| {
            let kind = pb::AlarmType::try_from(alarm.alarm).unwrap().as_str_name();
            match alarm.member_id {
                0 => format!("alarm:{kind}"),
                id => format!("memberID:{id} alarm:{kind}"),
            }
        });
        pb::StatusResponse {
            errors: errors.collect(),
            header: self.header(id),
            version: "3.7.0".into(),
            storage_version: "3.7.0".into(),
            db_size: self.state.db_sizes.get(&id).copied().unwrap_or(0),
            db_size_in_use: DB_IN_USE,
            quota_used_bytes: DB_IN_USE,
            db_size_quota: QUOTA,
            leader: self.state.leader,
            raft_index: 100,
            raft_applied_index: 100,
            raft_term: 1,
            is_learner: member.is_some_and(|member| member.is_learner),
            ..pb::StatusResponse::default()
        }
    }

    fn add(&mut self, request: &pb::MemberAddRequest) -> RpcResult {
        let state = &mut self.state;
        if state
            .members
            .iter()
            .any(|member| member.peer_ur_ls == request.peer_ur_ls)
        {
            return Err((
                Code::FailedPrecondition,
                "etcdserver: Peer URLs already exists",
            ));
        }
        if !request.is_learner {
            state
                .violations
                .push("a member was added as a voter".into());
        }
        if state.members.iter().any(|member| member.is_learner) {
            return Err((
                Code::FailedPrecondition,
                "etcdserver: too many learner members in cluster",
            ));
        }

        state.last_id += 1;
        state.members.push(pb::Member {
            id: state.last_id,
            peer_ur_ls: request.peer_ur_ls.clone(),
            is_learner: true,
            ..pb::Member::default()
        });
        Ok(pb::MemberAddResponse::default().encode_to_vec())
    }

    fn promote(&mut self, request: &pb::MemberPromoteRequest) -> RpcResult {
        let is_ready = self.is_running(request.id);
        let mut members = self.state.members.iter_mut();
        let member = members
            .find(|member| member.id == request.id)
            .ok_or(UNKNOWN_MEMBER)?;
        if !is_ready || !member.is_learner {
            let text = "etcdserver: can only promote a learner member which is in sync with leader";
            return Err((Code::FailedPrecondition, text));
        }
        member.is_learner = false;
        Ok(pb::MemberPromoteResponse::default().encode_to_vec())
    }

    fn remove(&mut self, request: &pb::MemberRemoveRequest) -> RpcResult {
        let position = self
            .state
            .members
            .iter()
            .position(|member| member.id == request.id);
        let removed = self.state.members.remove(position.ok_or(UNKNOWN_MEMBER)?);
        if !removed.is_learner && self.state.leader == request.id && self.state.members.len() > 1 {
            self.state
                .violations
                .push(format!("the leader {:x} was removed", request.id));
        }
        if !self.has_quorum() {
            self.state
                .violations
                .push(format!("removing {:x} broke the quorum", request.id));
        }
        Ok(pb::MemberRemoveResponse::default().encode_to_vec())
    }

    fn update(&mut self, request: &pb::MemberUpdateRequest) -> RpcResult {
        let mut members = self.state.members.iter_mut();
        let member = members
            .find(|member| member.id == request.id)
            .ok_or(UNKNOWN_MEMBER)?;
        member.peer_ur_ls.clone_from(&request.peer_ur_ls);
        Ok(pb::MemberUpdateResponse::default().encode_to_vec())
    }

    fn move_leader(&mut self, id: u64, request: &pb::MoveLeaderRequest) -> RpcResult {
        if self.state.leader != id {
            return Err((Code::FailedPrecondition, "etcdserver: not leader"));
        }
        let is_voter = |member: &pb::Member| member.id == request.target_id && !member.is_learner;
        if !self.state.members.iter().any(is_voter) || !self.is_running(request.target_id) {
            return Err((
                Code::FailedPrecondition,
                "etcdserver: bad leader transferee",
            ));
        }
        self.state.leader = request.target_id;
        Ok(pb::MoveLeaderResponse::default().encode_to_vec())
    }

    fn alarm(&mut self, request: &pb::AlarmRequest) -> pb::AlarmResponse {
        let is_target = |alarm: &pb::AlarmMember| {
            alarm.alarm == request.alarm && alarm.member_id == request.member_id
        };
        if request.action == AlarmAction::Deactivate as i32 {
            self.state.alarms.retain(|alarm| !is_target(alarm));
        }
        pb::AlarmResponse {
            alarms: self.state.alarms.clone(),
            ..pb::AlarmResponse::default()
        }
    }

    fn compact(&mut self, request: &pb::CompactionRequest) -> RpcResult {
        if request.revision <= self.state.compact_revision {
            let text = "etcdserver: mvcc: required revision has been compacted";
            return Err((Code::OutOfRange, text));
        }
        self.state.compact_revision = request.revision;
        Ok(pb::CompactionResponse::default().encode_to_vec())
    }

    fn authenticate(&self, request: &pb::AuthenticateRequest) -> RpcResult {
        if !self.state.auth.is_enabled {
            let text = "etcdserver: authentication is not enabled";
            return Err((Code::FailedPrecondition, text));
        }
        if self
            .state
            .auth
            .users
            .get(&request.name)
            .is_some_and(String::is_empty)
        {
            let text = "auth: authentication failed, password was given for no password user";
            return Err((Code::Unknown, text));
        }
        if self.state.auth.users.get(&request.name) != Some(&request.password) {
            let text = "etcdserver: authentication failed, invalid user ID or password";
            return Err((Code::InvalidArgument, text));
        }
        Ok(pb::AuthenticateResponse {
            token: self.state.auth.token(&request.name).unwrap(),
            ..pb::AuthenticateResponse::default()
        }
        .encode_to_vec())
    }
}

fn decode<M: Message + Default>(body: &[u8]) -> M {
    M::decode(body).unwrap()
}
