//! An explicitly encoded empty `range_end` selects a single key, like an omitted one. Before 3.7.5,
//! etcd deleted all keys >= `key` instead. Most encoders omit empty fields, so these requests are
//! encoded by hand.

use bytes::Bytes;
use futures::StreamExt;
use metastore_tests::client::{Client, decode};
use metastore_tests::script_runner::BytesCodec;
use metastore_tests::with_test_timeout;
use prost::Message;
use prost::encoding::bytes::encode as encode_bytes;

use super::*;

/// A message with one length-delimited field. Concatenated messages are merged.
fn encode_field(number: u32, value: &[u8]) -> Vec<u8> {
    let mut message = Vec::new();
    encode_bytes(number, &value.to_vec(), &mut message);
    message
}

/// Encodes `key` and `range_end`, which are fields 1 and 2 of a range, delete or watch request.
fn key_with_empty_end(key: &str) -> Vec<u8> {
    [encode_field(1, key.as_bytes()), encode_field(2, b"")].concat()
}

/// Sends one request. For Watch, leaves the request stream open.
async fn call(client: &Client, path: &str, request: Vec<u8>) -> tonic::Streaming<Bytes> {
    let mut grpc = tonic::client::Grpc::new(client.channel.clone());
    grpc.ready().await.unwrap();
    let keep_open = usize::from(path.ends_with("/Watch"));
    let requests = futures::stream::iter([Bytes::from(request)])
        .chain(futures::stream::pending().take(keep_open));
    let call = grpc.streaming(
        tonic::Request::new(requests),
        path.parse().unwrap(),
        BytesCodec,
    );
    call.await.unwrap().into_inner()
}

async fn next_response<M: Message + Default>(responses: &mut tonic::Streaming<Bytes>) -> M {
    M::decode(responses.message().await.unwrap().unwrap()).unwrap()
}

async fn assert_only_the_key_is_affected(client: Client) {
    for key in ["a", "b", "c", "c"] {
        client.put(key, "v").await.unwrap();
    }

    let mut responses = call(&client, "/etcdserverpb.KV/Range", key_with_empty_end("a")).await;
    let range: pb::RangeResponse = next_response(&mut responses).await;
    assert_eq!(range.count, 1);

    let mut responses = call(
        &client,
        "/etcdserverpb.KV/DeleteRange",
        key_with_empty_end("a"),
    )
    .await;
    let delete: pb::DeleteRangeResponse = next_response(&mut responses).await;
    assert_eq!(delete.deleted, 1);

    // `b` has version 1 and `c` has version 2, so the compare fails if it wrongly covers all keys
    // from `b`.
    let has_version_1 = pb::Compare {
        key: "b".into(),
        target_union: Some(pb::compare::TargetUnion::Version(1)),
        ..Default::default()
    };
    let compare = encode_field(
        1,
        &[has_version_1.encode_to_vec(), encode_field(64, b"")].concat(),
    );
    let [range, delete] =
        [1, 3].map(|tag| encode_field(2, &encode_field(tag, &key_with_empty_end("b"))));
    let request = [compare, range, delete].concat();
    let txn: pb::TxnResponse =
        next_response(&mut call(&client, "/etcdserverpb.KV/Txn", request).await).await;
    assert!(txn.succeeded);
    let counts = txn
        .responses
        .into_iter()
        .map(|operation| match operation.response {
            Some(pb::response_op::Response::ResponseRange(range)) => range.count,
            Some(pb::response_op::Response::ResponseDeleteRange(delete)) => delete.deleted,
            other => panic!("{other:?}"),
        });
    assert_eq!(counts.collect::<Vec<_>>(), [1, 1]);
    assert!(client.get("c").await.unwrap().0.is_some());

    let from_revision_1 = pb::WatchCreateRequest {
        start_revision: 1,
        ..Default::default()
    };
    let create = encode_field(
        1,
        &[from_revision_1.encode_to_vec(), key_with_empty_end("b")].concat(),
    );
    let mut responses = call(&client, "/etcdserverpb.Watch/Watch", create).await;
    let mut keys = Vec::new();
    while keys.len() < 2 {
        let response: pb::WatchResponse = next_response(&mut responses).await;
        keys.extend(
            response
                .events
                .iter()
                .map(|event| decode(event.kv.as_ref().unwrap()).key),
        );
    }
    assert_eq!(keys, ["b", "b"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn an_explicitly_empty_range_end_means_one_key() {
    with_test_timeout(TEST_TIMEOUT, async {
        for member in &Stores::start(&[]).await.members {
            eprintln!("{:?}", member.builder().command_line());
            assert_only_the_key_is_affected(member.client()).await;
        }
    })
    .await;
}
