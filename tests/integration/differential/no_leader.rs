//! Responses of a member that has lost its quorum.

use std::collections::BTreeMap;
use std::time::Instant;

use futures::future::{BoxFuture, FutureExt, join_all};
use futures::{StreamExt, stream};
use metastore_proto::etcdserverpb as pb;
use metastore_proto::v3electionpb::election_client::ElectionClient;
use metastore_proto::v3electionpb::{
    CampaignRequest, LeaderKey, LeaderRequest, ProclaimRequest, ResignRequest,
};
use metastore_proto::v3lockpb::lock_client::LockClient;
use metastore_proto::v3lockpb::{LockRequest, UnlockRequest};
use metastore_tests::client::Client;
use metastore_tests::raw_http::HttpRequest;
use metastore_tests::{Cluster, eventually, with_test_timeout};
use pb::auth_client::AuthClient;
use tonic::Status;

use super::*;
use crate::support::watch_requests;

/// The default `--election-timeout`. The members get it explicitly, so that
/// `METASTORE_TEST_TIMEOUT_FACTOR` does not change the request timeout that these tests measure.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(1);
/// A call that takes this long has waited for the request timeout, which is seven seconds. Load
/// only makes calls slower, so the threshold is close to that timeout.
const WAITED_MIN: Duration = Duration::from_secs(6);
/// Allows two request timeouts plus slack, because an etcd read first waits for the read index
/// already in flight. Not scaled, because two calls never get a response and wait this long.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(40);

/// The role that a member had before it lost its quorum.
#[derive(Clone, Copy)]
enum Role {
    Leader,
    Follower,
}

/// Starts three members, kills two, and waits until the survivor has no leader and accepts no
/// writes. The survivor is the first member.
async fn cluster_without_quorum(binary: Binary, role: Role) -> Cluster {
    let flag = format!("--election-timeout={}", ELECTION_TIMEOUT.as_millis());
    let mut cluster = Cluster::start_with(binary, 3, &[&flag]).await;
    for member in &mut cluster.members {
        member.wait_for_versions().await;
    }

    let leader = cluster.leader().await;
    let survivor = match role {
        Role::Leader => leader,
        Role::Follower => (leader + 1) % 3,
    };
    cluster.members.swap(0, survivor);
    for member in &mut cluster.members[1..] {
        member.kill();
    }

    let client = cluster.members[0].client();
    eventually("the member has no leader", RESPONSE_TIMEOUT, || async {
        let status = client.status().await.map_err(|error| error.to_string())?;
        match status.leader {
            0 => Ok(()),
            leader => Err(format!("the leader is {leader:x}")),
        }
    })
    .await;

    // Our leader reports the loss up to a quarter of an election timeout before its lease expires.
    // Until then it appends writes, and they fail like those on an etcd leader that has not yet
    // stepped down.
    tokio::time::sleep(ELECTION_TIMEOUT).await;
    cluster
}

/// etcd does not limit concurrent logins, so they all time out.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn logins_that_queue_without_a_leader_are_not_reported_as_overload() {
    with_test_timeout(TEST_TIMEOUT, async {
        let cluster = cluster_without_quorum(Binary::MetaStore, Role::Follower).await;
        let auth = AuthClient::new(cluster.members[0].client().channel.clone());

        let cores = std::thread::available_parallelism().unwrap().get();
        let logins = (0..4 * (cores + 1)).map(|_| async {
            let mut request = tonic::Request::new(pb::AuthenticateRequest::default());
            request.set_timeout(Duration::from_secs(4));
            auth.clone().authenticate(request).await.unwrap_err()
        });
        let errors = join_all(logins).await;

        let contains = |text| errors.iter().any(|status| status.message() == text);
        assert!(!contains("etcdserver: too many requests"), "{errors:?}");
        assert!(contains("etcdserver: no leader"), "{errors:?}");

        // A login that arrives late can get a permit, and then counts as delayed.
        let member = &cluster.members[0];
        let rejected = member.metric_where("metastore_throttled_requests_total", |labels| {
            labels["outcome"] == "rejected"
        });
        assert_eq!(rejected, 0.0);
    })
    .await;
}

/// Sends the RPCs concurrently. Returns the status of each, and whether it blocked until the
/// request timeout.
async fn call_rpcs(client: &Client) -> BTreeMap<&'static str, String> {
    let kv = client.kv.clone();
    let lease = client.lease.clone();
    let members = client.cluster.clone();
    let maintenance = client.maintenance.clone();
    let auth = AuthClient::new(client.channel.clone());
    let locks = LockClient::new(client.channel.clone());
    let elections = ElectionClient::new(client.channel.clone());

    let leader_key = || {
        Some(LeaderKey {
            name: "e".into(),
            key: "e/194".into(),
            rev: 2,
            lease: 404,
        })
    };
    let watch = client.watch.clone();
    let range = |serializable| pb::RangeRequest {
        key: "a".into(),
        serializable,
        ..Default::default()
    };
    let create = || {
        watch_requests(pb::WatchCreateRequest {
            key: "a".into(),
            ..Default::default()
        })
    };
    let keep_alive = stream::iter([pb::LeaseKeepAliveRequest { id: 404 }]).chain(stream::pending());
    let add = |url: &str, is_learner| pb::MemberAddRequest {
        peer_ur_ls: vec![url.into()],
        is_learner,
    };
    let downgrade = |action, version: &str| pb::DowngradeRequest {
        action,
        version: version.into(),
    };
    let campaign = |lease| CampaignRequest {
        name: "e".into(),
        lease,
        value: "v".into(),
    };
    let proclaim = |leader| ProclaimRequest {
        leader,
        value: "v".into(),
    };
    let election = || LeaderRequest { name: "e".into() };

    macro_rules! rpc {
        ($client:ident . $call:ident ( $request:expr )) => {{
            let mut client = $client.clone();
            async move { client.$call($request).await.map(|_| ()) }.boxed()
        }};
    }

    // Also waits for the first message of the response stream.
    macro_rules! streaming_rpc {
        ($client:ident . $call:ident ( $request:expr )) => {{
            let mut client = $client.clone();
            async move {
                let mut responses = client.$call($request).await?.into_inner();
                responses.message().await.map(|_| ())
            }
            .boxed()
        }};
    }

    let calls: Vec<(&'static str, BoxFuture<'static, Result<(), Status>>)> = vec![
        ("range", rpc!(kv.range(range(false)))),
        (
            "put",
            rpc!(kv.put(pb::PutRequest {
                key: "a".into(),
                ..Default::default()
            })),
        ),
        ("txn", rpc!(kv.txn(pb::TxnRequest::default()))),
        (
            "compact",
            rpc!(kv.compact(pb::CompactionRequest {
                revision: 1,
                ..Default::default()
            })),
        ),
        (
            "grant",
            rpc!(lease.lease_grant(pb::LeaseGrantRequest { ttl: 10, id: 0 })),
        ),
        (
            "members",
            rpc!(members.member_list(pb::MemberListRequest { linearizable: true })),
        ),
        (
            "alarms",
            rpc!(maintenance.alarm(pb::AlarmRequest::default())),
        ),
        (
            "disarm",
            rpc!(maintenance.alarm(pb::AlarmRequest {
                action: 2,
                member_id: 0,
                alarm: 1
            })),
        ),
        (
            "auth status",
            rpc!(auth.auth_status(pb::AuthStatusRequest {})),
        ),
        ("users", rpc!(auth.user_list(pb::AuthUserListRequest {}))),
        (
            "user",
            rpc!(auth.user_get(pb::AuthUserGetRequest { name: "u".into() })),
        ),
        ("roles", rpc!(auth.role_list(pb::AuthRoleListRequest {}))),
        (
            "role",
            rpc!(auth.role_get(pb::AuthRoleGetRequest { role: "r".into() })),
        ),
        (
            "role add",
            rpc!(auth.role_add(pb::AuthRoleAddRequest { name: "r".into() })),
        ),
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
            rpc!(auth.authenticate(pb::AuthenticateRequest {
                name: "u".into(),
                password: "p".into()
            })),
        ),
        ("serializable range", rpc!(kv.range(range(true)))),
        (
            "delete",
            rpc!(kv.delete_range(pb::DeleteRangeRequest {
                key: "a".into(),
                ..Default::default()
            })),
        ),
        ("stream", streaming_rpc!(kv.range_stream(range(false)))),
        (
            "revoke",
            rpc!(lease.lease_revoke(pb::LeaseRevokeRequest { id: 404 })),
        ),
        (
            "time to live",
            rpc!(lease.lease_time_to_live(pb::LeaseTimeToLiveRequest {
                id: 404,
                keys: true
            })),
        ),
        (
            "leases",
            rpc!(lease.lease_leases(pb::LeaseLeasesRequest {})),
        ),
        (
            "keep-alive",
            streaming_rpc!(lease.lease_keep_alive(keep_alive)),
        ),
        (
            "local members",
            rpc!(members.member_list(pb::MemberListRequest {
                linearizable: false
            })),
        ),
        (
            "member add",
            rpc!(members.member_add(add("http://127.0.0.1:1", false))),
        ),
        (
            "learner add",
            rpc!(members.member_add(add("http://127.0.0.1:2", true))),
        ),
        (
            "member remove",
            rpc!(members.member_remove(pb::MemberRemoveRequest { id: 404 })),
        ),
        (
            "member update",
            rpc!(members.member_update(pb::MemberUpdateRequest {
                id: 404,
                peer_ur_ls: vec!["http://127.0.0.1:1".into()]
            })),
        ),
        (
            "member promote",
            rpc!(members.member_promote(pb::MemberPromoteRequest { id: 404 })),
        ),
        (
            "status",
            rpc!(maintenance.status(pb::StatusRequest::default())),
        ),
        ("hash", rpc!(maintenance.hash(pb::HashRequest {}))),
        (
            "hashkv",
            rpc!(maintenance.hash_kv(pb::HashKvRequest { revision: 0 })),
        ),
        (
            "defragment",
            rpc!(maintenance.defragment(pb::DefragmentRequest::default())),
        ),
        (
            "move leader",
            rpc!(maintenance.move_leader(pb::MoveLeaderRequest {
                target_id: 404,
                ..Default::default()
            })),
        ),
        (
            "downgrade validate",
            rpc!(maintenance.downgrade(downgrade(0, "3.6.0"))),
        ),
        (
            "downgrade",
            rpc!(maintenance.downgrade(downgrade(1, "3.6.0"))),
        ),
        (
            "downgrade cancel",
            rpc!(maintenance.downgrade(downgrade(2, ""))),
        ),
        (
            "lock",
            rpc!(locks.lock(LockRequest {
                name: "l".into(),
                lease: 0
            })),
        ),
        (
            "lock with a lease",
            rpc!(locks.lock(LockRequest {
                name: "l".into(),
                lease: 404
            })),
        ),
        (
            "unlock",
            rpc!(locks.unlock(UnlockRequest {
                key: "l/194".into()
            })),
        ),
        ("campaign", rpc!(elections.campaign(campaign(0)))),
        (
            "campaign with a lease",
            rpc!(elections.campaign(campaign(404))),
        ),
        ("proclaim", rpc!(elections.proclaim(proclaim(leader_key())))),
        (
            "proclaim without a leader key",
            rpc!(elections.proclaim(proclaim(None))),
        ),
        ("leader", rpc!(elections.leader(election()))),
        ("observe", streaming_rpc!(elections.observe(election()))),
        (
            "resign",
            rpc!(elections.resign(ResignRequest {
                leader: leader_key()
            })),
        ),
        (
            "leader, require-leader",
            rpc!(elections.leader(require_leader(election()))),
        ),
        (
            "observe, require-leader",
            streaming_rpc!(elections.observe(require_leader(election()))),
        ),
        (
            "read, require-leader",
            rpc!(kv.range(require_leader(range(true)))),
        ),
        (
            "watch, require-leader",
            streaming_rpc!(watch.watch(require_leader(create()))),
        ),
        ("watch", streaming_rpc!(watch.watch(create()))),
    ];

    let pending = calls.into_iter().map(|(name, call)| async move {
        let started = Instant::now();
        let result = tokio::time::timeout(RESPONSE_TIMEOUT, call).await;
        let result = result.unwrap_or_else(|_| Err(Status::unknown("no response")));
        let waited = started.elapsed() >= WAITED_MIN;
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
    request
        .metadata_mut()
        .insert("hasleader", "true".parse().unwrap());
    request
}

async fn call_gateway(address: &str) -> Vec<(&'static str, String)> {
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
        let response = HttpRequest::new("POST", path)
            .body(body)
            .send(address)
            .await;
        let text = response.text();
        // Parse the JSON, since field order varies. A stream without responses has no JSON body.
        let body = serde_json::from_str(&text).unwrap_or(serde_json::Value::String(text));
        (path, format!("{} {body}", response.status))
    });
    join_all(pending).await
}

async fn counter(address: &str, name: &str) -> f64 {
    let response = HttpRequest::new("GET", "/metrics").send(address).await;
    let text = response.text();
    let value = text
        .lines()
        .find_map(|line| line.strip_prefix(name)?.trim().parse().ok());
    value.unwrap_or_else(|| panic!("no {name} in {text}"))
}

/// Calls every RPC and gateway path. Returns the responses and the changes of the counters.
async fn observe(member: &Member) -> BTreeMap<&'static str, String> {
    let address = member.address();
    let failed_reads = async || counter(&address, "etcd_server_read_indexes_failed_total").await;
    let slow_reads = async || counter(&address, "etcd_server_slow_read_indexes_total").await;
    let failed_proposals = async || counter(&address, "etcd_server_proposals_failed_total").await;
    let failed_reads_before = failed_reads().await;
    let slow_reads_before = slow_reads().await;
    let failed_proposals_before = failed_proposals().await;

    let mut observed = call_rpcs(&member.client()).await;
    let proposals = failed_proposals().await - failed_proposals_before;
    observed.insert("failed proposals", proposals.to_string());

    observed.extend(call_gateway(&address).await);
    let reads = failed_reads().await - failed_reads_before;
    observed.insert("failed reads", reads.to_string());

    // The exact count depends on when the reads arrived.
    assert!(
        slow_reads().await > slow_reads_before,
        "reads that time out count as slow"
    );
    observed
}

async fn assert_errors_match_etcd(role: Role) {
    // Starting a cluster blocks this task at times, so both are ready before any call is timed.
    let (etcd, ours) = tokio::join!(
        cluster_without_quorum(Binary::Etcd, role),
        cluster_without_quorum(binaries::server_under_test(), role),
    );
    let (etcd, ours) = tokio::join!(observe(&etcd.members[0]), observe(&ours.members[0]));

    let differences: Vec<_> = etcd
        .iter()
        .filter(|(name, expected)| ours[*name] != **expected)
        .map(|(name, expected)| format!("{name}: ours: {}; etcd: {expected}", ours[name]))
        .collect();
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn errors_of_a_leader_without_a_quorum_match_etcd() {
    with_test_timeout(TEST_TIMEOUT, assert_errors_match_etcd(Role::Leader)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn errors_of_a_follower_without_a_leader_match_etcd() {
    with_test_timeout(TEST_TIMEOUT, assert_errors_match_etcd(Role::Follower)).await;
}
