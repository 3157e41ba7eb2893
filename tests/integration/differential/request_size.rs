//! The maximum request size.

use metastore_proto::etcdserverpb as pb;
use metastore_tests::client::Client;
use metastore_tests::with_test_timeout;
use tonic::{Code, Status};

use super::*;
use crate::support::{grant, member_id};

const REQUEST_BYTES_MAX: usize = 20_000;
const LEASE: i64 = 0x7fff_0000_0000_0007;

/// Builds a request with a value or key of the given size.
type BuildRequest = fn(usize) -> pb::TxnRequest;

fn put(request: pb::PutRequest) -> pb::RequestOp {
    pb::RequestOp {
        request: Some(pb::request_op::Request::RequestPut(request)),
    }
}

/// The kinds of request whose size limit is compared. [`send`] sends a transaction with a single
/// put as a plain Put.
const REQUEST_BUILDERS: &[(&str, BuildRequest)] = &[
    ("put", |size| single_put(sized_put(size))),
    ("put with a lease and prev_kv", |size| {
        single_put(pb::PutRequest {
            lease: LEASE,
            prev_kv: true,
            ..sized_put(size)
        })
    }),
    ("put of a long key with ignore_value", |size| {
        single_put(pb::PutRequest {
            key: vec![b'k'; size].into(),
            ignore_value: true,
            ignore_lease: true,
            ..Default::default()
        })
    }),
    ("transaction", |size| pb::TxnRequest {
        success: vec![
            put(pb::PutRequest {
                lease: LEASE,
                ..sized_put(size)
            }),
            put(pb::PutRequest {
                key: "b".into(),
                ..Default::default()
            }),
        ],
        ..Default::default()
    }),
];

fn sized_put(value_bytes: usize) -> pb::PutRequest {
    pb::PutRequest {
        key: "a".into(),
        value: vec![b'v'; value_bytes].into(),
        ..Default::default()
    }
}

fn single_put(request: pb::PutRequest) -> pb::TxnRequest {
    pb::TxnRequest {
        success: vec![put(request)],
        ..Default::default()
    }
}

async fn send(client: &Client, mut request: pb::TxnRequest) -> Result<(), Status> {
    if request.success.len() > 1 {
        return client.kv.clone().txn(request).await.map(|_| ());
    }
    match request.success.remove(0).request {
        Some(pb::request_op::Request::RequestPut(put)) => {
            client.kv.clone().put(put).await.map(|_| ())
        }
        other => panic!("not a put: {other:?}"),
    }
}

/// Bisects for the largest size that does not fail with `request is too large`.
async fn max_accepted_size(client: &Client, build: BuildRequest) -> usize {
    let mut max_ok = REQUEST_BYTES_MAX - 200;
    let mut too_large = REQUEST_BYTES_MAX;
    while too_large - max_ok > 1 {
        let size = usize::midpoint(max_ok, too_large);
        match send(client, build(size)).await {
            Err(status) if status.message() == "etcdserver: request is too large" => {
                assert_eq!(status.code(), Code::InvalidArgument);
                too_large = size;
            }
            Err(status) if status.message() != "etcdserver: key not found" => panic!("{status}"),
            _ => max_ok = size,
        }
    }
    max_ok
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn the_maximum_request_size_matches_etcd() {
    with_test_timeout(TEST_TIMEOUT, async {
        let flag = format!("--max-request-bytes={REQUEST_BYTES_MAX}");
        let stores = Stores::start(&[&flag]).await;
        let mut limits = Vec::new();
        for member in &stores.members {
            let client = member.client();
            grant(&client, LEASE, 1000).await;
            // etcd's request IDs start with two bytes of the member ID, so their varint length
            // varies by one byte. The request ID counts toward the size limit, so add
            // its length to make the members comparable.
            let id = member_id(member).await;
            let request_id = (id & 0xffff) << 48 | 1 << 47;
            let request_id_len = (64 - request_id.leading_zeros() as usize).div_ceil(7);
            let mut sizes = Vec::new();
            for (name, build) in REQUEST_BUILDERS {
                sizes.push((
                    *name,
                    max_accepted_size(&client, *build).await + request_id_len,
                ));
            }
            limits.push(sizes);
        }
        for ours in &limits[1..] {
            assert_eq!(ours, &limits[0], "(left: ours, right: etcd)");
        }
    })
    .await;
}
