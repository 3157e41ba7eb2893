//! A small language of one-line requests, and the clients that send them under various identities.
//!
//! A line is `caller: command arguments`. `caller` names a token saved by `login`, or is `none`,
//! `bad` (malformed token), `old` (well-formed but unknown), `bearer-NAME` and `authorization-NAME`
//! (other header formats), `cn-NAME` (a certificate with this common name) or `cn-NAME/caller` (a
//! certificate and a token). `''` is the empty string, and `\0` the zero byte.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use metastore_proto::authpb::{Permission, UserAddOptions};
use metastore_proto::etcdserverpb::alarm_request::AlarmAction;
use metastore_proto::etcdserverpb::auth_client::AuthClient;
use metastore_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use metastore_proto::etcdserverpb::downgrade_request::DowngradeAction;
use metastore_proto::etcdserverpb::request_op::Request as Op;
use metastore_proto::etcdserverpb::watch_request::RequestUnion;
use metastore_proto::etcdserverpb::*;
use metastore_proto::v3electionpb::election_client::ElectionClient;
use metastore_proto::v3electionpb::{
    CampaignRequest, LeaderKey, LeaderRequest, ProclaimRequest, ResignRequest,
};
use metastore_proto::v3lockpb::lock_client::LockClient;
use metastore_proto::v3lockpb::{LockRequest, UnlockRequest};
use metastore_tests::Client;
use metastore_tests::client::decode;
use rustls::ClientConfig;
use tonic::transport::Channel;
use tonic::{Request, Status};

/// How long a step waits for a response on a stream.
const STREAM_TIMEOUT: Duration = Duration::from_secs(20);

/// The clients of one store, and the tokens it has issued.
#[derive(Clone)]
pub struct Session {
    client: Client,
    auth: AuthClient<Channel>,
    lock: LockClient<Channel>,
    election: ElectionClient<Channel>,
    /// Tokens by name.
    pub tokens: HashMap<String, String>,
    /// Leader keys from campaigns, by election name.
    leader_keys: HashMap<String, LeaderKey>,
    /// Sessions with a client certificate, by common name.
    pub by_certificate: HashMap<String, Session>,
}

type Outcome = Result<String, Status>;

async fn with_timeout<F: Future>(call: F) -> Option<F::Output> {
    tokio::time::timeout(metastore_tests::scaled_timeout(STREAM_TIMEOUT), call)
        .await
        .ok()
}

fn split_words(text: &str) -> Vec<String> {
    text.split_whitespace()
        .map(|word| match word {
            "''" => String::new(),
            other => other.replace("\\0", "\0"),
        })
        .collect()
}

fn bytes_at(words: &[String], index: usize) -> Bytes {
    Bytes::from(words.get(index).cloned().unwrap_or_default())
}

fn text_at(words: &[String], index: usize) -> String {
    words.get(index).cloned().unwrap_or_default()
}

fn number_at(words: &[String], index: usize) -> i64 {
    words.get(index).map_or(0, |word| word.parse().unwrap())
}

fn format_pairs(pairs: &[metastore_proto::EncodedKeyValue]) -> String {
    let pairs: Vec<String> = pairs
        .iter()
        .map(decode)
        .map(|pair| {
            format!(
                "{}={}",
                String::from_utf8_lossy(&pair.key),
                String::from_utf8_lossy(&pair.value)
            )
        })
        .collect();
    format!("[{}]", pairs.join(" "))
}

/// Fails unless the header has a cluster ID, member ID and term.
fn check_header(header: Option<ResponseHeader>) -> Result<ResponseHeader, Status> {
    let header = header.ok_or_else(|| Status::unknown("no header"))?;
    match header {
        ResponseHeader { cluster_id: 0, .. }
        | ResponseHeader { member_id: 0, .. }
        | ResponseHeader { raft_term: 0, .. } => Err(Status::unknown(format!("header {header:?}"))),
        header => Ok(header),
    }
}

fn range_op(key: Bytes) -> RequestOp {
    op(Op::RequestRange(RangeRequest {
        key,
        ..RangeRequest::default()
    }))
}

fn put_op(key: Bytes) -> RequestOp {
    op(Op::RequestPut(PutRequest {
        key,
        value: Bytes::from_static(b"txn"),
        ..PutRequest::default()
    }))
}

fn op(request: Op) -> RequestOp {
    RequestOp {
        request: Some(request),
    }
}

fn exists(key: Bytes) -> Compare {
    Compare {
        result: CompareResult::Greater as i32,
        target: CompareTarget::Version as i32,
        key,
        range_end: Bytes::new(),
        target_union: Some(TargetUnion::Version(0)),
    }
}

fn nest_in_failure_branch(txn: TxnRequest) -> TxnRequest {
    TxnRequest {
        // Permissions are also checked in the branch that is not taken.
        failure: vec![op(Op::RequestTxn(txn))],
        ..TxnRequest::default()
    }
}

impl Session {
    /// Creates the clients for one member.
    pub fn new(endpoint: &str) -> Self {
        Self::with_client(Client::new(endpoint))
    }

    /// Like [`Self::new`], over TLS.
    pub fn tls(address: &str, config: Arc<ClientConfig>) -> Self {
        Self::with_client(Client::tls(address, config))
    }

    fn with_client(client: Client) -> Self {
        Self {
            auth: AuthClient::new(client.channel.clone()),
            lock: LockClient::new(client.channel.clone()),
            election: ElectionClient::new(client.channel.clone()),
            client,
            tokens: HashMap::new(),
            leader_keys: HashMap::new(),
            by_certificate: HashMap::new(),
        }
    }

    fn request<T>(&self, caller: &str, message: T) -> Request<T> {
        let mut request = Request::new(message);
        let (header, name, prefix) = match caller.split_once('-') {
            Some(("bearer", name)) => ("token", name, "Bearer "),
            Some(("authorization", name)) => ("authorization", name, "Bearer "),
            _ => ("token", caller, ""),
        };
        let token = match name {
            "none" => return request,
            "bad" => "nonsense",
            "old" => "abcdefghijklmnop.1",
            name => self
                .tokens
                .get(name)
                .map_or("not-logged-in", String::as_str),
        };
        let value = format!("{prefix}{token}").parse().unwrap();
        request.metadata_mut().insert(header, value);
        request
    }

    /// Opens a watch stream, with a token or (`cn-NAME`) with a certificate.
    pub async fn watch_stream(
        &mut self,
        caller: &str,
        requests: impl futures::Stream<Item = WatchRequest> + Send + 'static,
    ) -> Result<tonic::Streaming<WatchResponse>, Status> {
        let request = match caller.strip_prefix("cn-") {
            Some(_) => Request::new(requests),
            None => self.request(caller, requests),
        };
        let client = match caller.strip_prefix("cn-") {
            Some(name) => &mut self.by_certificate.get_mut(name).unwrap().client,
            None => &mut self.client,
        };
        Ok(client.watch.watch(request).await?.into_inner())
    }

    /// Sends the request on `line`, and describes the response in one line.
    pub async fn run(&mut self, line: &str) -> String {
        let (caller, command) = line.split_once(':').unwrap_or_else(|| panic!("{line}"));
        if let Some(certificate) = caller.strip_prefix("cn-") {
            let (name, caller) = certificate.split_once('/').unwrap_or((certificate, "none"));
            let mut session = self.by_certificate[name].clone();
            session.tokens.clone_from(&self.tokens);
            return Box::pin(session.run(&format!("{caller}:{command}"))).await;
        }
        let words = split_words(command);
        let (name, words) = words.split_first().unwrap_or_else(|| panic!("{line}"));
        let response = match name.split('-').next().unwrap() {
            "login" => self.login(words).await,
            "health" => self.health(caller).await,
            "enable" | "disable" | "status" | "user" | "role" => {
                self.run_auth(caller, name, words).await
            }
            "get" | "stream" | "put" | "delete" | "txn" | "compact" | "watch" => {
                self.run_kv(caller, name, words).await
            }
            "lease" | "leases" => self.run_lease(caller, name, words).await,
            "lock" | "unlock" | "campaign" | "proclaim" | "leader" | "observe" | "resign" => {
                self.run_lock(caller, name, words).await
            }
            _ => self.run_cluster(caller, name, words).await,
        };
        response.unwrap_or_else(|status| format!("{:?}: {}", status.code(), status.message()))
    }

    /// Runs `login [TAG@]NAME PASSWORD`. Saves the token under the whole first argument, including
    /// the tag.
    async fn login(&mut self, words: &[String]) -> Outcome {
        let save_as = text_at(words, 0);
        let name = save_as.rsplit('@').next().unwrap_or_default().to_owned();
        let request = AuthenticateRequest {
            name,
            password: text_at(words, 1),
        };
        let response = self.auth.authenticate(request).await?.into_inner();
        check_header(response.header)?;
        if response.token.is_empty() {
            return Ok("ok without token".to_owned());
        }
        self.tokens.insert(save_as, response.token);
        Ok("ok token".to_owned())
    }

    async fn run_auth(&mut self, caller: &str, name: &str, words: &[String]) -> Outcome {
        macro_rules! call {
            ($method:ident, $message:expr) => {{
                let request = self.request(caller, $message);
                self.auth.$method(request).await?.into_inner()
            }};
        }
        macro_rules! call_ok {
            ($method:ident, $message:expr) => {
                check_header(call!($method, $message).header).map(|_| "ok".to_owned())
            };
        }

        let first = text_at(words, 0);
        let second = text_at(words, 1);
        match name {
            "enable" => call_ok!(auth_enable, AuthEnableRequest {}),
            "disable" => call_ok!(auth_disable, AuthDisableRequest {}),
            "status" => {
                let response = call!(auth_status, AuthStatusRequest {});
                check_header(response.header)
                    .map(|_| format!("ok {} {}", response.enabled, response.auth_revision))
            }
            "user-add" => call_ok!(
                user_add,
                AuthUserAddRequest {
                    name: first,
                    password: second,
                    ..Default::default()
                }
            ),
            "user-add-without-password" => call_ok!(
                user_add,
                AuthUserAddRequest {
                    name: first,
                    options: Some(UserAddOptions { no_password: true }),
                    ..Default::default()
                }
            ),
            "user-delete" => call_ok!(user_delete, AuthUserDeleteRequest { name: first }),
            "user-passwd" => call_ok!(
                user_change_password,
                AuthUserChangePasswordRequest {
                    name: first,
                    password: second,
                    ..Default::default()
                }
            ),
            "user-passwd-hash" => call_ok!(
                user_change_password,
                AuthUserChangePasswordRequest {
                    name: first,
                    hashed_password: second,
                    ..Default::default()
                }
            ),
            "user-get" => {
                let response = call!(user_get, AuthUserGetRequest { name: first });
                check_header(response.header).map(|_| format!("ok roles {:?}", response.roles))
            }
            "user-list" => {
                let response = call!(user_list, AuthUserListRequest {});
                check_header(response.header).map(|_| format!("ok {:?}", response.users))
            }
            "user-grant" => {
                call_ok!(
                    user_grant_role,
                    AuthUserGrantRoleRequest {
                        user: first,
                        role: second
                    }
                )
            }
            "user-revoke" => {
                call_ok!(
                    user_revoke_role,
                    AuthUserRevokeRoleRequest {
                        name: first,
                        role: second
                    }
                )
            }
            "role-add" => call_ok!(role_add, AuthRoleAddRequest { name: first }),
            "role-delete" => call_ok!(role_delete, AuthRoleDeleteRequest { role: first }),
            "role-list" => {
                let response = call!(role_list, AuthRoleListRequest {});
                check_header(response.header).map(|_| format!("ok {:?}", response.roles))
            }
            "role-get" => {
                let response = call!(role_get, AuthRoleGetRequest { role: first });
                let permissions: Vec<_> = response
                    .perm
                    .iter()
                    .map(|item| (item.perm_type, item.key.clone(), item.range_end.clone()))
                    .collect();
                check_header(response.header).map(|_| format!("ok {permissions:?}"))
            }
            "role-grant" => {
                let perm_type = match second.as_str() {
                    "none" => None,
                    "read" => Some(0),
                    "write" => Some(1),
                    "readwrite" => Some(2),
                    other => Some(other.parse().unwrap()),
                };
                let perm = perm_type.map(|perm_type| Permission {
                    perm_type,
                    key: bytes_at(words, 2),
                    range_end: bytes_at(words, 3),
                });
                call_ok!(
                    role_grant_permission,
                    AuthRoleGrantPermissionRequest { name: first, perm }
                )
            }
            "role-revoke" => call_ok!(
                role_revoke_permission,
                AuthRoleRevokePermissionRequest {
                    role: first,
                    key: bytes_at(words, 1),
                    range_end: bytes_at(words, 2),
                }
            ),
            _ => panic!("no such command: {name}"),
        }
    }

    async fn run_kv(&mut self, caller: &str, name: &str, words: &[String]) -> Outcome {
        let key = bytes_at(words, 0);
        let second = bytes_at(words, 1);

        match name {
            "get" | "get-serializable" => {
                let request = RangeRequest {
                    key,
                    range_end: second,
                    serializable: name == "get-serializable",
                    ..RangeRequest::default()
                };
                self.get(caller, request).await
            }
            "stream" => self.stream(caller, key, second).await,

            "put" | "put-previous" | "put-lease" => {
                let mut request = PutRequest {
                    key,
                    value: Bytes::from_static(b"v"),
                    prev_kv: name == "put-previous",
                    ..PutRequest::default()
                };
                if name == "put-lease" {
                    request.lease = number_at(words, 1);
                }
                let request = self.request(caller, request);
                self.client.kv.put(request).await.map(|_| "ok".to_owned())
            }
            "delete" | "delete-previous" => {
                let request = DeleteRangeRequest {
                    key,
                    range_end: second,
                    prev_kv: name == "delete-previous",
                };
                let request = self.request(caller, request);
                let response = self.client.kv.delete_range(request).await?.into_inner();
                Ok(format!("ok {}", response.deleted))
            }
            "compact" => {
                let request = CompactionRequest {
                    revision: number_at(words, 0),
                    physical: false,
                };
                let request = self.request(caller, request);
                self.client
                    .kv
                    .compact(request)
                    .await
                    .map(|_| "ok".to_owned())
            }

            "watch" => self.watch(caller, key, second, 0).await,
            "watch-from" => {
                self.watch(caller, key, Bytes::new(), number_at(words, 1))
                    .await
            }

            name => {
                let request = transaction(name, key, second);
                let request = self.request(caller, request);
                let response = self.client.kv.txn(request).await?.into_inner();
                Ok(format!("ok {}", response.succeeded))
            }
        }
    }

    async fn get(&mut self, caller: &str, request: RangeRequest) -> Outcome {
        let request = self.request(caller, request);
        let response = self.client.kv.range(request).await?.into_inner();
        check_header(response.header)?;
        Ok(format!(
            "ok {} {}",
            format_pairs(&response.kvs),
            response.count
        ))
    }

    async fn stream(&mut self, caller: &str, key: Bytes, range_end: Bytes) -> Outcome {
        let request = RangeRequest {
            key,
            range_end,
            ..RangeRequest::default()
        };
        let request = self.request(caller, request);
        let mut responses = self.client.kv.range_stream(request).await?.into_inner();
        let mut output = String::from("ok");
        while let Some(chunk) = responses.next().await {
            let chunk = chunk?.range_response.unwrap_or_default();
            output += &format!(" {} {}", format_pairs(&chunk.kvs), chunk.count);
        }
        Ok(output)
    }

    async fn watch(
        &mut self,
        caller: &str,
        key: Bytes,
        range_end: Bytes,
        start_revision: i64,
    ) -> Outcome {
        let create = WatchRequest {
            request_union: Some(RequestUnion::CreateRequest(WatchCreateRequest {
                key,
                range_end,
                start_revision,
                ..WatchCreateRequest::default()
            })),
        };
        // Keep the stream open after its only request.
        let requests = futures::stream::iter([create]).chain(futures::stream::pending());
        let request = self.request(caller, requests);
        let mut responses = self.client.watch.watch(request).await?.into_inner();
        let Some(first) = with_timeout(responses.next()).await.flatten() else {
            return Ok("no response".to_owned());
        };
        let first = first?;
        check_header(first.header)?;
        Ok(format!(
            "id {} created {} canceled {} {:?}",
            first.watch_id, first.created, first.canceled, first.cancel_reason
        ))
    }

    async fn run_lease(&mut self, caller: &str, name: &str, words: &[String]) -> Outcome {
        let id = number_at(words, 0);
        match name {
            "lease-grant" => {
                let ttl = number_at(words, 1);
                let request = self.request(caller, LeaseGrantRequest { ttl, id });
                let response = self.client.lease.lease_grant(request).await?.into_inner();
                Ok(format!("ok {}", response.ttl))
            }
            "lease-revoke" => {
                let request = self.request(caller, LeaseRevokeRequest { id });
                self.client
                    .lease
                    .lease_revoke(request)
                    .await
                    .map(|_| "ok".to_owned())
            }
            "lease-ttl" | "lease-ttl-keys" => {
                let keys = name == "lease-ttl-keys";
                let request = self.request(caller, LeaseTimeToLiveRequest { id, keys });
                let response = self
                    .client
                    .lease
                    .lease_time_to_live(request)
                    .await?
                    .into_inner();
                Ok(format!("ok {} {:?}", response.granted_ttl, response.keys))
            }
            "lease-keep-alive" => {
                let requests = futures::stream::iter([LeaseKeepAliveRequest { id }])
                    .chain(futures::stream::pending());
                let request = self.request(caller, requests);
                let mut responses = self
                    .client
                    .lease
                    .lease_keep_alive(request)
                    .await?
                    .into_inner();
                match with_timeout(responses.next()).await.flatten() {
                    Some(response) => Ok(format!("ok {}", response?.ttl)),
                    None => Ok("no response".to_owned()),
                }
            }
            "leases" => {
                let request = self.request(caller, LeaseLeasesRequest {});
                let response = self.client.lease.lease_leases(request).await?.into_inner();
                let mut ids: Vec<i64> = response.leases.iter().map(|item| item.id).collect();
                ids.sort_unstable();
                Ok(format!("ok {ids:?}"))
            }
            _ => panic!("no such command: {name}"),
        }
    }

    async fn run_cluster(&mut self, caller: &str, name: &str, words: &[String]) -> Outcome {
        macro_rules! call {
            ($service:ident . $method:ident, $message:expr) => {{
                let request = self.request(caller, $message);
                self.client
                    .$service
                    .$method(request)
                    .await
                    .map(|_| "ok".to_owned())
            }};
        }

        let id = || number_at(words, 0).cast_unsigned();
        match name {
            "member-list" | "member-list-linearizable" => {
                let linearizable = name.ends_with("linearizable");
                call!(cluster.member_list, MemberListRequest { linearizable })
            }
            "member-add" => call!(
                cluster.member_add,
                MemberAddRequest {
                    peer_ur_ls: vec![text_at(words, 0)],
                    is_learner: false
                }
            ),
            "member-remove" => call!(cluster.member_remove, MemberRemoveRequest { id: id() }),
            "member-update" => call!(
                cluster.member_update,
                MemberUpdateRequest {
                    id: id(),
                    peer_ur_ls: vec!["http://127.0.0.1:1".to_owned()]
                }
            ),
            "member-promote" => call!(cluster.member_promote, MemberPromoteRequest { id: id() }),
            "endpoint-status" => call!(maintenance.status, StatusRequest::default()),
            "alarm-list" => call!(maintenance.alarm, AlarmRequest::default()),
            "alarm-disarm" => call!(
                maintenance.alarm,
                AlarmRequest {
                    action: AlarmAction::Deactivate as i32,
                    ..AlarmRequest::default()
                }
            ),
            "hash" => call!(maintenance.hash, HashRequest {}),
            "hash-kv" => call!(maintenance.hash_kv, HashKvRequest { revision: 0 }),
            "move-leader" => {
                call!(
                    maintenance.move_leader,
                    MoveLeaderRequest {
                        target_id: id(),
                        ..Default::default()
                    }
                )
            }
            "defragment" => call!(maintenance.defragment, DefragmentRequest::default()),
            "snapshot" => {
                let request = self.request(caller, SnapshotRequest {});
                self.client
                    .maintenance
                    .snapshot(request)
                    .await?
                    .into_inner()
                    .message()
                    .await?;
                Ok("ok".to_owned())
            }
            "downgrade-cancel" => call!(
                maintenance.downgrade,
                DowngradeRequest {
                    action: DowngradeAction::Cancel as i32,
                    version: String::new()
                }
            ),
            _ => panic!("no such command: {name}"),
        }
    }

    /// Runs `lock NAME LEASE`, `unlock KEY`, `campaign NAME LEASE`, `proclaim NAME`, `leader NAME`,
    /// `observe NAME`, `resign NAME`. A session that has not won the election uses a made-up leader
    /// key.
    async fn run_lock(&mut self, caller: &str, name: &str, words: &[String]) -> Outcome {
        macro_rules! call {
            ($client:ident . $method:ident, $message:expr) => {{
                let request = self.request(caller, $message);
                match with_timeout(self.$client.$method(request)).await {
                    Some(response) => response?.into_inner(),
                    None => return Ok("no response".to_owned()),
                }
            }};
        }

        let name_or_key = bytes_at(words, 0);
        let lease = number_at(words, 1);
        let leader = self.leader_keys.get(&text_at(words, 0)).cloned();
        let leader = Some(leader.unwrap_or_else(|| LeaderKey {
            name: name_or_key.clone(),
            key: Bytes::from([&name_or_key[..], b"/404"].concat()),
            rev: 1,
            lease: 0x404,
        }));
        let format_ok = |key: &[u8], has_explicit_lease: bool| {
            if has_explicit_lease {
                format!("ok {}", key.escape_ascii())
            } else {
                // The key contains a server-generated lease ID, so it cannot be compared.
                "ok".to_owned()
            }
        };

        Ok(match name {
            "lock" => {
                let response = call!(
                    lock.lock,
                    LockRequest {
                        name: name_or_key,
                        lease
                    }
                );
                format_ok(&response.key, lease != 0)
            }
            "unlock" => {
                call!(lock.unlock, UnlockRequest { key: name_or_key });
                "ok".to_owned()
            }
            "campaign" => {
                let request = CampaignRequest {
                    name: name_or_key,
                    lease,
                    value: Bytes::from_static(b"value"),
                };
                let leader = call!(election.campaign, request).leader.unwrap_or_default();
                let outcome_text = format_ok(&leader.key, lease != 0);
                self.leader_keys.insert(text_at(words, 0), leader);
                outcome_text
            }
            "proclaim" => {
                let value = Bytes::from_static(b"other");
                call!(election.proclaim, ProclaimRequest { leader, value });
                "ok".to_owned()
            }
            "leader" => {
                let response = call!(election.leader, LeaderRequest { name: name_or_key });
                format!("ok {}", response.kv.is_some())
            }
            "observe" => {
                let mut responses = call!(election.observe, LeaderRequest { name: name_or_key });
                match with_timeout(responses.next()).await {
                    Some(Some(response)) => format!("ok {}", response?.kv.is_some()),
                    Some(None) => "end of stream".to_owned(),
                    None => "no response".to_owned(),
                }
            }
            "resign" => {
                call!(election.resign, ResignRequest { leader });
                "ok".to_owned()
            }
            _ => panic!("no such command: {name}"),
        })
    }

    /// Calls the gRPC health service. Decodes the response as a `LeaseStatus`, whose field 1 is
    /// also a varint.
    async fn health(&self, caller: &str) -> Outcome {
        let mut grpc = tonic::client::Grpc::new(self.client.channel.clone());
        grpc.ready()
            .await
            .map_err(|error| Status::unknown(error.to_string()))?;
        let codec =
            metastore_proto::codec::SmallBufferCodec::<AuthStatusRequest, LeaseStatus>::default();
        let path = "/grpc.health.v1.Health/Check".parse().unwrap();
        let request = self.request(caller, AuthStatusRequest {});
        let response: tonic::Response<LeaseStatus> = grpc.unary(request, path, codec).await?;
        Ok(format!("ok {}", response.get_ref().id))
    }
}

fn transaction(name: &str, key: Bytes, second: Bytes) -> TxnRequest {
    let branches = |success, failure| TxnRequest {
        compare: Vec::new(),
        success,
        failure,
    };
    match name {
        "txn-compare" => TxnRequest {
            compare: vec![exists(key)],
            ..TxnRequest::default()
        },
        "txn-get" => branches(vec![range_op(key)], vec![range_op(second)]),
        "txn-put" => branches(vec![put_op(key)], vec![put_op(second)]),
        "txn-delete" => branches(
            vec![op(Op::RequestDeleteRange(DeleteRangeRequest {
                key,
                range_end: second,
                prev_kv: true,
            }))],
            Vec::new(),
        ),
        "txn-nested-get" => nest_in_failure_branch(branches(vec![range_op(key)], Vec::new())),
        "txn-nested-put" => nest_in_failure_branch(branches(Vec::new(), vec![put_op(key)])),
        "txn-nested-compare" => nest_in_failure_branch(TxnRequest {
            compare: vec![exists(key)],
            ..TxnRequest::default()
        }),
        "txn-read-only-nested" => branches(
            vec![
                range_op(Bytes::from_static(b"r1")),
                op(Op::RequestTxn(branches(vec![range_op(key)], Vec::new()))),
            ],
            Vec::new(),
        ),
        _ => panic!("no such command: {name}"),
    }
}
