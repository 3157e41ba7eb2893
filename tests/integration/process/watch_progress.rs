//! Early progress notifications, which are sent without a request when a kube-apiserver is about to
//! need one.

use futures::{StreamExt, stream};
use metastore_proto::etcdserverpb as pb;
use metastore_proto::etcdserverpb::watch_request::RequestUnion;
use metastore_tests::{Binary, Client, Member, MemberBuilder};

use super::with_test_timeout;
use crate::support::start_watch;

fn pods() -> pb::WatchCreateRequest {
    pb::WatchCreateRequest {
        key: "/pods/".into(),
        range_end: "/pods0".into(),
        progress_notify: true,
        ..Default::default()
    }
}

/// Opens a watch on `/pods/` and requests progress once, like kube-apiserver.
pub(super) async fn watch(client: &Client) -> tonic::Streaming<pb::WatchResponse> {
    let requests = [
        RequestUnion::CreateRequest(pods()),
        RequestUnion::ProgressRequest(pb::WatchProgressRequest {}),
    ];
    let requests = requests.map(|request| pb::WatchRequest {
        request_union: Some(request),
    });
    let requests = stream::iter(requests).chain(stream::pending());
    let mut watch = client
        .watch
        .clone()
        .watch(requests)
        .await
        .unwrap()
        .into_inner();
    assert!(watch.message().await.unwrap().unwrap().created);
    assert_eq!(watch.message().await.unwrap().unwrap().watch_id, -1);
    watch
}

/// Node's `etcd3` sets `progress_notify` on every watch, but never requests progress.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stream_that_never_requested_progress_gets_none() {
    with_test_timeout(async {
        let member = Member::start(Binary::MetaStore).await;
        let client = member.client();
        let mut watch = start_watch(&client, pods()).await;
        client.put("/nodes/a", "").await.unwrap();
        client.get("/pods/").await.unwrap();

        // A deferred notification would arrive between the events.
        for _ in 0..2 {
            client.put("/pods/a", "").await.unwrap();
            let response = watch.message().await.unwrap().unwrap();
            assert_eq!(response.events.len(), 1, "{response:?}");
        }
    })
    .await;
}

/// A client that reads the prefix that it watches gets a progress notification at or above the
/// revision of the read.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reading_a_watched_prefix_triggers_progress() {
    with_test_timeout(async {
        let member = Member::start(Binary::MetaStore).await;
        let client = member.client();
        let other_client = member.client();
        let mut watch = watch(&client).await;
        for _ in 0..10 {
            // An unwatched key, so that only a progress notification can report the revision.
            other_client.put("/nodes/a", "").await.unwrap();
            let (_, revision) = client.get("/pods/").await.unwrap();
            let progress = watch.message().await.unwrap().unwrap();
            assert!(progress.events.is_empty());
            assert_eq!(
                progress.watch_id, 0,
                "etcd sends -1 only in response to a request"
            );
            assert!(progress.header.unwrap().revision >= revision);
        }
    })
    .await;
}

/// Kubernetes 1.38 waits until its watch has reached the revision of a failed transaction.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_failed_transaction_on_a_watched_key_triggers_progress() {
    with_test_timeout(async {
        let member = Member::start(Binary::MetaStore).await;
        let client = member.client();
        let mut watch = watch(&client).await;
        let put_if_revision_is = async |key: &'static str, revision| {
            let compare = pb::Compare {
                key: key.into(),
                target: pb::compare::CompareTarget::Mod.into(),
                target_union: Some(pb::compare::TargetUnion::ModRevision(revision)),
                ..Default::default()
            };
            let put = pb::PutRequest {
                key: key.into(),
                ..Default::default()
            };
            let put = pb::RequestOp {
                request: Some(pb::request_op::Request::RequestPut(put)),
            };
            let txn = pb::TxnRequest {
                compare: vec![compare],
                success: vec![put],
                failure: vec![],
            };
            client.kv.clone().txn(txn).await.unwrap().into_inner()
        };
        assert!(!put_if_revision_is("/nodes/a", 1).await.succeeded);
        assert!(put_if_revision_is("/pods/a", 0).await.succeeded);
        assert_eq!(watch.message().await.unwrap().unwrap().events.len(), 1);

        client.put("/nodes/a", "").await.unwrap();
        let conflict = put_if_revision_is("/pods/a", 0).await;
        let progress = watch.message().await.unwrap().unwrap();
        assert!(!conflict.succeeded && progress.events.is_empty());
        assert_eq!(
            progress.header.unwrap().revision,
            conflict.header.unwrap().revision
        );
    })
    .await;
}

/// No progress is sent for reads of other keys, reads by other clients, serializable reads, or with
/// the feature disabled.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn other_reads_trigger_no_progress() {
    with_test_timeout(async {
        for is_enabled in [true, false] {
            let flag = format!("--enable-early-watch-progress={is_enabled}");
            let member = MemberBuilder::new(Binary::MetaStore)
                .flag(flag)
                .start()
                .await;
            let client = member.client();
            let other_client = member.client();
            let mut watch = watch(&client).await;
            other_client.put("/nodes/a", "").await.unwrap();
            other_client.get("/pods/").await.unwrap();
            client.get("/nodes/").await.unwrap();
            client.get_serializable("/pods/").await.unwrap();
            if !is_enabled {
                client.get("/pods/").await.unwrap();
            }
            other_client.put("/pods/a", "").await.unwrap();
            let first = watch.message().await.unwrap().unwrap();
            assert_eq!(first.events.len(), 1, "{first:?}");
        }
    })
    .await;
}
