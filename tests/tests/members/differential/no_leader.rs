//! Responses of a member that has lost its quorum.

use std::collections::BTreeMap;
use std::time::Instant;

use futures::StreamExt;
use futures::future::{BoxFuture, FutureExt, join_all};
use metastore_proto::etcdserverpb as pb;
use metastore_proto::v3electionpb::election_client::ElectionClient;
use metastore_proto::v3electionpb::{
    CampaignRequest, LeaderKey, LeaderRequest, ProclaimRequest, ResignRequest,
};
use metastore_proto::v3lockpb::lock_client::LockClient;
use metastore_proto::v3lockpb::{LockRequest, UnlockRequest};
use metastore_tests::client::Client;
use metastore_tests::raw_http::HttpRequest;
use metastore_tests::{Cluster, eventually, scaled_timeout, with_test_timeout};
use pb::auth_client::AuthClient;
use tonic::Status;

use super::*;

/// etcd's request timeout with the default election timeout.
const ETCD_REQUEST_TIMEOUT: Duration = Duration::from_secs(7);
/// Allows two request timeouts plus slack, because an etcd read first waits for the read index already in flight.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(40);

/// A watch request stream that stays open.
fn watch_requests() -> impl futures::Stream<Item = pb::WatchRequest> + Send + 'static {
    let create = pb::WatchCreateRequest { key: "a".into(), ..Default::default() };
    let create = pb::WatchRequest {
        request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)),
    };
    futures::stream::iter([create]).chain(futures::stream::pending())
}

/// Starts three members, kills two, and waits until the survivor notices that it has no leader.
async fn cluster_without_quorum(binary: Binary) -> Cluster {
    let mut cluster = Cluster::start(binary, 3).await;
    cluster.leader().await;
    cluster.members[0].wait_for_versions().await;
    for member in &mut cluster.members[1..] {
        member.kill();
    }
    let client = cluster.members[0].client();
    eventually("the member has no leader", scaled_timeout(RESPONSE_TIMEOUT), || async {
        let status = client.status().await.map_err(|error| error.to_string())?;
        match status.leader {
            0 => Ok(()),
            leader => Err(format!("the leader is {leader:x}")),
        }
    })
    .await;
    cluster
}

/// Sends the RPCs concurrently. Returns the status of each, and whether it blocked until the request timeout.
async fn call_rpcs(client: &Client) -> BTreeMap<&'static str, String> {
    let (kv, lease) = (client.kv.clone(), client.lease.clone());
    let (members, maintenance) = (client.cluster.clone(), client.maintenance.clone());
    let auth = AuthClient::new(client.channel.clone());
    let locks = LockClient::new(client.channel.clone());
    let elections = ElectionClient::new(client.channel.clone());
    let leader_key =
        || Some(LeaderKey { name: "e".into(), key: "e/194".into(), rev: 2, lease: 404 });
    macro_rules! rpc {
        ($client:ident . $call:ident ( $request:expr )) => {{
            let mut client = $client.clone();
            async move { client.$call($request).await.map(|_| ()) }.boxed()
        }};
    }
    let calls: Vec<(&'static str, BoxFuture<'static, Result<(), Status>>)> = vec![
        ("range", rpc!(kv.range(pb::RangeRequest { key: "a".into(), ..Default::default() }))),
        ("put", rpc!(kv.put(pb::PutRequest { key: "a".into(), ..Default::default() }))),
        ("txn", rpc!(kv.txn(pb::TxnRequest::default()))),
        ("compact", rpc!(kv.compact(pb::CompactionRequest { revision: 1, ..Default::default() }))),
        ("grant", rpc!(lease.lease_grant(pb::LeaseGrantRequest { ttl: 10, id: 0 }))),
        ("members", rpc!(members.member_list(pb::MemberListRequest { linearizable: true }))),
        ("alarms", rpc!(maintenance.alarm(pb::AlarmRequest::default()))),
        ("disarm", rpc!(maintenance.alarm(pb::AlarmRequest { action: 2, member_id: 0, alarm: 1 }))),
        ("auth status", rpc!(auth.auth_status(pb::AuthStatusRequest {}))),
        ("users", rpc!(auth.user_list(pb::AuthUserListRequest {}))),
        ("user", rpc!(auth.user_get(pb::AuthUserGetRequest { name: "u".into() }))),
        ("roles", rpc!(auth.role_list(pb::AuthRoleListRequest {}))),
        ("role", rpc!(auth.role_get(pb::AuthRoleGetRequest { role: "r".into() }))),
        ("role add", rpc!(auth.role_add(pb::AuthRoleAddRequest { name: "r".into() }))),
        (
            "user add",
            rpc!(auth.user_add(pb::AuthUserAddRequest {
                name: "u".into(),
                password: "p".into(),
                ..Default::default()
            })),
        ),
        ("enable", rpc!(auth.auth_enable(pb::AuthEnableRequest {}))),
        (
            "authenticate",
            rpc!(
                auth.authenticate(pb::AuthenticateRequest {
                    name: "u".into(),
                    password: "p".into()
                })
            ),
        ),
        (
            "serializable range",
            rpc!(kv.range(pb::RangeRequest {
                key: "a".into(),
                serializable: true,
                ..Default::default()
            })),
        ),
        (
            "delete",
            rpc!(kv.delete_range(pb::DeleteRangeRequest { key: "a".into(), ..Default::default() })),
        ),
        ("stream", {
            let mut kv = kv.clone();
            async move {
                let request = pb::RangeRequest { key: "a".into(), ..Default::default() };
                let mut responses = kv.range_stream(request).await?.into_inner();
                responses.message().await.map(|_| ())
            }
            .boxed()
        }),
        ("revoke", rpc!(lease.lease_revoke(pb::LeaseRevokeRequest { id: 404 }))),
        (
            "time to live",
            rpc!(lease.lease_time_to_live(pb::LeaseTimeToLiveRequest { id: 404, keys: true })),
        ),
        ("leases", rpc!(lease.lease_leases(pb::LeaseLeasesRequest {}))),
        ("keep-alive", {
            let mut lease = lease.clone();
            async move {
                let ids = futures::stream::iter([pb::LeaseKeepAliveRequest { id: 404 }])
                    .chain(futures::stream::pending());
                let mut responses = lease.lease_keep_alive(ids).await?.into_inner();
                responses.message().await.map(|_| ())
            }
            .boxed()
        }),
        ("local members", rpc!(members.member_list(pb::MemberListRequest { linearizable: false }))),
        (
            "member add",
            rpc!(members.member_add(pb::MemberAddRequest {
                peer_ur_ls: vec!["http://127.0.0.1:1".into()],
                is_learner: false
            })),
        ),
        (
            "learner add",
            rpc!(members.member_add(pb::MemberAddRequest {
                peer_ur_ls: vec!["http://127.0.0.1:2".into()],
                is_learner: true
            })),
        ),
        ("member remove", rpc!(members.member_remove(pb::MemberRemoveRequest { id: 404 }))),
        (
            "member update",
            rpc!(members.member_update(pb::MemberUpdateRequest {
                id: 404,
                peer_ur_ls: vec!["http://127.0.0.1:1".into()]
            })),
        ),
        ("member promote", rpc!(members.member_promote(pb::MemberPromoteRequest { id: 404 }))),
        ("status", rpc!(maintenance.status(pb::StatusRequest::default()))),
        ("hash", rpc!(maintenance.hash(pb::HashRequest {}))),
        ("hashkv", rpc!(maintenance.hash_kv(pb::HashKvRequest { revision: 0 }))),
        ("defragment", rpc!(maintenance.defragment(pb::DefragmentRequest::default()))),
        (
            "move leader",
            rpc!(
                maintenance
                    .move_leader(pb::MoveLeaderRequest { target_id: 404, ..Default::default() })
            ),
        ),
        (
            "downgrade validate",
            rpc!(
                maintenance.downgrade(pb::DowngradeRequest { action: 0, version: "3.6.0".into() })
            ),
        ),
        (
            "downgrade",
            rpc!(
                maintenance.downgrade(pb::DowngradeRequest { action: 1, version: "3.6.0".into() })
            ),
        ),
        (
            "downgrade cancel",
            rpc!(maintenance.downgrade(pb::DowngradeRequest { action: 2, version: String::new() })),
        ),
        ("lock", rpc!(locks.lock(LockRequest { name: "l".into(), lease: 0 }))),
        ("lock with a lease", rpc!(locks.lock(LockRequest { name: "l".into(), lease: 404 }))),
        ("unlock", rpc!(locks.unlock(UnlockRequest { key: "l/194".into() }))),
        (
            "campaign",
            rpc!(elections.campaign(CampaignRequest {
                name: "e".into(),
                lease: 0,
                value: "v".into()
            })),
        ),
        (
            "campaign with a lease",
            rpc!(elections.campaign(CampaignRequest {
                name: "e".into(),
                lease: 404,
                value: "v".into()
            })),
        ),
        (
            "proclaim",
            rpc!(elections.proclaim(ProclaimRequest { leader: leader_key(), value: "v".into() })),
        ),
        (
            "proclaim without a leader key",
            rpc!(elections.proclaim(ProclaimRequest { leader: None, value: "v".into() })),
        ),
        ("leader", rpc!(elections.leader(LeaderRequest { name: "e".into() }))),
        ("observe", {
            let mut elections = elections.clone();
            async move {
                let request = LeaderRequest { name: "e".into() };
                let mut responses = elections.observe(request).await?.into_inner();
                responses.message().await.map(|_| ())
            }
            .boxed()
        }),
        ("resign", rpc!(elections.resign(ResignRequest { leader: leader_key() }))),
        ("leader, require-leader", {
            let mut elections = elections.clone();
            async move {
                let request = LeaderRequest { name: "e".into() };
                elections.leader(require_leader(request)).await.map(|_| ())
            }
            .boxed()
        }),
        ("observe, require-leader", {
            let mut elections = elections.clone();
            async move {
                let request = require_leader(LeaderRequest { name: "e".into() });
                let mut responses = elections.observe(request).await?.into_inner();
                responses.message().await.map(|_| ())
            }
            .boxed()
        }),
        ("read, require-leader", {
            let mut kv = kv.clone();
            async move {
                let request =
                    pb::RangeRequest { key: "a".into(), serializable: true, ..Default::default() };
                kv.range(require_leader(request)).await.map(|_| ())
            }
            .boxed()
        }),
        ("watch, require-leader", {
            let mut watch = client.watch.clone();
            async move {
                let mut responses =
                    watch.watch(require_leader(watch_requests())).await?.into_inner();
                responses.message().await.map(|_| ())
            }
            .boxed()
        }),
        ("watch", {
            let mut watch = client.watch.clone();
            async move {
                let mut responses = watch.watch(watch_requests()).await?.into_inner();
                responses.message().await.map(|_| ())
            }
            .boxed()
        }),
    ];
    let pending = calls.into_iter().map(|(name, call)| async move {
        let started = Instant::now();
        let result = tokio::time::timeout(scaled_timeout(RESPONSE_TIMEOUT), call).await;
        let result = result.unwrap_or_else(|_| Err(Status::unknown("no response")));
        let waited = started.elapsed() > ETCD_REQUEST_TIMEOUT / 2;
        let description = match result {
            Ok(()) => "ok".to_owned(),
            Err(status) => format!("{:?} {}", status.code(), status.message()),
        };
        (name, format!("{description} waited={waited}"))
    });
    join_all(pending).await.into_iter().collect()
}

fn require_leader<T>(message: T) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    request.metadata_mut().insert("hasleader", "true".parse().unwrap());
    request
}

async fn call_gateway(address: &str) -> Vec<String> {
    let pending = [
        ("/v3/kv/range", r#"{"key":"YQ=="}"#),
        ("/v3/cluster/member/list", r#"{"linearizable":true}"#),
        ("/v3/maintenance/alarm", "{}"),
        ("/v3/auth/status", "{}"),
        ("/v3/auth/user/list", "{}"),
        ("/v3/auth/role/list", "{}"),
        ("/v3/lock/lock", r#"{"name":"bA=="}"#),
        ("/v3/lock/unlock", r#"{"key":"bC8x"}"#),
        ("/v3/election/campaign", r#"{"name":"ZQ==","lease":"404"}"#),
        (
            "/v3/election/proclaim",
            r#"{"leader":{"name":"ZQ==","key":"ZS8x","rev":"2","lease":"404"}}"#,
        ),
        ("/v3/election/leader", r#"{"name":"ZQ=="}"#),
        ("/v3/election/observe", r#"{"name":"ZQ=="}"#),
        (
            "/v3/election/resign",
            r#"{"leader":{"name":"ZQ==","key":"ZS8x","rev":"2","lease":"404"}}"#,
        ),
    ]
    .map(|(path, body)| async move {
        let response = HttpRequest::new("POST", path).body(body).send(address).await;
        let text = response.text();
        // Parse the JSON, since field order varies. A stream without responses has no JSON body.
        let body = serde_json::from_str(&text).unwrap_or(serde_json::Value::String(text));
        format!("{path}: {} {body}", response.status)
    });
    join_all(pending).await
}

async fn counter(address: &str, name: &str) -> f64 {
    let response = HttpRequest::new("GET", "/metrics").send(address).await;
    let text = response.text();
    let value = text.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok());
    value.unwrap_or_else(|| panic!("no {name} in {text}"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn errors_without_a_leader_match_etcd() {
    with_test_timeout(TEST_TIMEOUT, async {
        let binaries = [Binary::Etcd, binaries::server_under_test()];
        let results = join_all(binaries.map(|binary| async move {
            let cluster = cluster_without_quorum(binary).await;
            let address = cluster.members[0].address();
            let read_counter = async |name: &str| counter(&address, name).await;
            let (failed, slow, proposals) = (
                "etcd_server_read_indexes_failed_total",
                "etcd_server_slow_read_indexes_total",
                "etcd_server_proposals_failed_total",
            );
            let before = [
                read_counter(failed).await,
                read_counter(slow).await,
                read_counter(proposals).await,
            ];
            let responses = call_rpcs(&cluster.members[0].client()).await;
            let failed_proposals = read_counter(proposals).await - before[2];
            let gateway = call_gateway(&address).await;
            let failed = read_counter(failed).await - before[0];
            // The exact count depends on when the reads arrived.
            let slow = read_counter(slow).await > before[1];
            (responses, failed_proposals, gateway, failed, slow)
        }))
        .await;
        let [etcd, ours] = &results[..] else { panic!("expected two results") };
        assert_eq!(ours, etcd, "(left: ours, right: etcd)");
        assert!(etcd.4, "reads that time out count as slow");
    })
    .await;
}
