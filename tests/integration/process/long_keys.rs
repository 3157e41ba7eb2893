//! The limit on the length of new keys, `--max-key-bytes`.

use std::fmt::Debug;

use metastore_grpc::in_process::one_message;
use metastore_grpc::rpc;
use metastore_proto::etcdserverpb as pb;
use metastore_proto::v3electionpb::CampaignRequest;
use metastore_proto::v3lockpb::LockRequest;
use metastore_tests::cluster::STABLE_LEADER_FLAGS;
use metastore_tests::raw_http::HttpRequest;
use metastore_tests::{Binary, Cluster, Member};
use pb::request_op::Request;
use tonic::{Code, Status};

use super::grpc_proxy::Proxy;
use super::with_test_timeout;
use crate::access::{call, enable_authentication, log_in};
use crate::support::{delete, put_txn, restart_with_flag, start_watch, start_with_flags};

const LIMIT: &str = "--max-key-bytes=8";
/// Two keys above [`LIMIT`]. The first is created before the limit applies.
const EXISTING: &str = "an existing key";
const MISSING: &str = "a missing key";

#[track_caller]
fn assert_too_long(result: Result<impl Debug, Status>) {
    let status = result.unwrap_err();
    assert!(status.message().contains("--max-key-bytes"), "{status}");
}

async fn start_with_existing_key() -> Member {
    let flags = ["--bcrypt-cost=4", "--enable-http-api"];
    let mut member = start_with_flags(Binary::MetaStore, &flags).await;
    member.client().put(EXISTING, "").await.unwrap();
    restart_with_flag(&mut member, LIMIT).await;
    member
}

fn put(key: &str) -> pb::TxnRequest {
    put_txn([key.to_owned()].into_iter(), 0)
}

/// A transaction that runs one of two nested transactions, depending on whether `key` exists.
fn if_exists(key: &'static str, then: pb::TxnRequest, or_else: pb::TxnRequest) -> pb::TxnRequest {
    let nest = |txn| {
        vec![pb::RequestOp {
            request: Some(Request::RequestTxn(txn)),
        }]
    };
    pb::TxnRequest {
        compare: vec![pb::Compare {
            key: key.into(),
            result: pb::compare::CompareResult::Greater.into(),
            ..Default::default()
        }],
        success: nest(then),
        failure: nest(or_else),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_key_may_have_32_kibibytes_unless_the_limit_is_changed() {
    with_test_timeout(async {
        let mut member = Member::start(Binary::MetaStore).await;
        let revision = member.client().put(vec![0; 32_768], "").await.unwrap();

        let status = member.client().put(vec![0; 32_769], "").await.unwrap_err();
        assert_eq!(status.code(), Code::InvalidArgument);
        assert_eq!(
            status.message(),
            "etcdserver: key is too long: a new key has 32769 bytes, and --max-key-bytes is 32768"
        );

        restart_with_flag(&mut member, "--max-key-bytes=0").await;
        let next_revision = member.client().put(vec![0; 32_769], "").await.unwrap();
        assert_eq!(next_revision, revision + 1);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_put_that_would_create_a_key_is_limited() {
    with_test_timeout(async {
        let member = start_with_existing_key().await;
        let client = member.client();
        let txn = async |request| client.kv.clone().txn(request).await;

        let create = pb::WatchCreateRequest {
            key: EXISTING.into(),
            ..Default::default()
        };
        let mut watch = start_watch(&client, create).await;
        client.put(EXISTING, "updated").await.unwrap();
        assert_eq!(watch.message().await.unwrap().unwrap().events.len(), 1);
        txn(put(EXISTING)).await.unwrap();

        // Only the branch that runs counts, at any depth.
        let skipped = if_exists(MISSING, put(MISSING), put(EXISTING));
        txn(skipped.clone()).await.unwrap();
        txn(if_exists(EXISTING, skipped, put(MISSING)))
            .await
            .unwrap();
        let taken = if_exists(MISSING, put(EXISTING), put(MISSING));
        assert_too_long(txn(taken.clone()).await);
        assert_too_long(txn(if_exists(EXISTING, taken, put("short"))).await);

        // The rest of a rejected transaction has no effect.
        let keys = ["short", EXISTING, MISSING].map(str::to_owned);
        assert_too_long(txn(put_txn(keys.into_iter(), 0)).await);
        assert_eq!(client.get("short").await.unwrap().0, None);
        assert_eq!(client.get(MISSING).await.unwrap().0, None);

        // This put cannot create a key, so it keeps etcd's error.
        let update = pb::PutRequest {
            key: MISSING.into(),
            ignore_lease: true,
            ..Default::default()
        };
        let status = client.kv.clone().put(update).await.unwrap_err();
        assert_eq!(status.message(), "etcdserver: key not found");

        delete(&client, EXISTING, "").await;
        assert_too_long(client.put(EXISTING, "").await);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_limit_applies_whichever_way_a_key_arrives() {
    with_test_timeout(async {
        let member = start_with_flags(Binary::MetaStore, &[LIMIT, "--enable-http-api"]).await;
        let mut client = member.client();

        for request in [
            HttpRequest::new("POST", "/v3/kv/put").body(r#"{"key":"MTIzNDU2Nzg5"}"#),
            HttpRequest::new("PUT", "/kv/123456789?ttl=600"),
        ] {
            let response = request.send(&member.address()).await;
            assert_eq!(response.status, 400);
            assert!(response.text().contains("--max-key-bytes"));
        }
        let leases = client.lease.lease_leases(pb::LeaseLeasesRequest {}).await;
        assert_eq!(leases.unwrap().into_inner().leases, []);

        let lock = LockRequest {
            name: MISSING.into(),
            lease: 0,
        };
        assert_too_long(call(&client, &rpc::LOCK, None, one_message(&lock)).await);
        let campaign = CampaignRequest {
            name: MISSING.into(),
            ..Default::default()
        };
        assert_too_long(call(&client, &rpc::CAMPAIGN, None, one_message(&campaign)).await);

        let proxy = Proxy::start(Binary::MetaStore, &member.endpoint(), &[]).await;
        assert_too_long(proxy.client().put(MISSING, "").await);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_error_does_not_reveal_whether_a_key_exists() {
    with_test_timeout(async {
        let member = start_with_existing_key().await;
        let client = member.client();
        enable_authentication(&client).await;
        let nobody = log_in(&client, "nobody").await;

        for key in [EXISTING, MISSING] {
            for (token, error) in [
                (None, "etcdserver: user name is empty"),
                (Some(&*nobody), "etcdserver: permission denied"),
            ] {
                let result = call(&client, &rpc::TXN, token, one_message(&put(key))).await;
                assert_eq!(result.unwrap_err().message(), error);
            }
        }

        let root = log_in(&client, "root").await;
        assert_too_long(call(&client, &rpc::TXN, Some(&root), one_message(&put(MISSING))).await);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lagging_member_with_a_lower_limit_applies_and_updates_long_keys() {
    with_test_timeout(async {
        let mut cluster = Cluster::start_with(Binary::MetaStore, 3, &STABLE_LEADER_FLAGS).await;
        let leader = cluster.leader().await;
        let follower = (leader + 1) % 3;
        restart_with_flag(&mut cluster.members[follower], LIMIT).await;
        let clients = cluster.clients();
        assert_too_long(clients[follower].put(MISSING, "").await);

        // The update reaches the follower before it has applied the creation of the key.
        for round in 0..5 {
            let key = format!("{EXISTING} {round}");
            cluster.members[follower].pause();
            clients[leader].put(key.clone(), "").await.unwrap();

            let resume = async {
                tokio::time::sleep(std::time::Duration::from_millis(50)).await;
                cluster.members[follower].resume();
            };
            let (update, ()) = tokio::join!(clients[follower].put(key, "updated"), resume);
            update.unwrap();
        }
        cluster.assert_equal_hashes().await;
    })
    .await;
}
