//! Unit tests of the API. End-to-end tests with real servers are in tests/integration.

#![allow(clippy::unwrap_used, reason = "in a test an unwrap is an assertion")]

#[path = "../src/fuzzing.rs"]
mod fuzzing;

use bytes::Bytes;
use http::{Extensions, HeaderMap, HeaderValue};
use metastore_api::routes::{ROUTES, Route};
use metastore_api::testing::{credentials, put, range, to_clientv3_status, txn, waiter_key};
use metastore_grpc::rpc;
use metastore_keyspace::auth::Credentials;
use metastore_network::tls::PeerCertificate;
use metastore_proto::error_text::EtcdError;
use metastore_proto::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, request_op,
};
use prost::Message;
use tonic::Code;

fn credentials_of(headers: &[(&'static str, &'static str)], common_name: Option<&str>) -> String {
    let mut map = HeaderMap::new();
    for (name, value) in headers {
        map.append(*name, HeaderValue::from_static(value));
    }
    let mut extensions = Extensions::new();
    if let Some(name) = common_name {
        extensions.insert(PeerCertificate {
            common_name: Some(name.into()),
        });
    }
    match credentials(&map, &extensions) {
        Credentials::None => "none".to_owned(),
        Credentials::Token(token) => format!("token {}", token.to_str().unwrap()),
        Credentials::CommonName(name) => format!("name {name}"),
    }
}

#[test]
fn a_token_takes_precedence_over_a_certificate() {
    assert_eq!(credentials_of(&[], None), "none");
    assert_eq!(credentials_of(&[("token", "a.1")], None), "token a.1");
    let both = [("authorization", "Bearer b.2"), ("token", "a.1")];
    assert_eq!(credentials_of(&both, None), "token a.1");
    assert_eq!(
        credentials_of(&both[..1], Some("alice")),
        "token Bearer b.2"
    );
    assert_eq!(credentials_of(&[], Some("alice")), "name alice");
    let gateway = [("grpcgateway-accept", "*/*")];
    assert_eq!(credentials_of(&gateway, Some("alice")), "none");
}

#[test]
fn waiter_keys_match_the_go_concurrency_package() {
    assert_eq!(waiter_key(b"name/", 0x694d_71dd), "name/694d71dd");
    assert_eq!(waiter_key(b"/", -1), "/-1");
    assert_eq!(waiter_key(b"n/", i64::MIN), "n/-8000000000000000");
}

#[test]
fn errors_that_clientv3_recognizes_get_code_unknown_as_in_etcd() {
    let converted = to_clientv3_status(EtcdError::LeaseNotFound.into());
    assert_eq!(converted.code(), Code::Unknown);
    assert_eq!(converted.message(), EtcdError::LeaseNotFound.text());
    let unchanged = to_clientv3_status(EtcdError::PermissionNotGiven.into());
    assert_eq!(unchanged.code(), Code::InvalidArgument);
}

fn future_size<C: 'static, Q, F: Future>(_: impl Fn(&'static C, Q) -> F) -> usize {
    size_of::<F>()
}

/// Futures are copied when created and when spawned, so large ones are slow. The limit is one
/// memory page.
#[test]
fn futures_of_the_hot_calls_are_small() {
    for (name, bytes) in [
        ("range", future_size(range)),
        ("put", future_size(put)),
        ("txn", future_size(txn)),
    ] {
        assert!(bytes <= 4096, "{name}: {bytes} bytes");
    }
}

#[test]
fn every_rpc_has_exactly_one_handler() {
    for rpc in rpc::ALL {
        let rows = ROUTES.iter().filter(|route| route.path == rpc.path());
        assert_eq!(rows.count(), 1, "{}", rpc.path());
    }
    assert_eq!(ROUTES.iter().filter_map(Route::rpc).count(), rpc::ALL.len());
}

#[test]
fn mutated_messages_do_not_panic() {
    let key = || Bytes::from_static(b"key");
    let range = RangeRequest {
        key: key(),
        range_end: Bytes::from_static(b"\0"),
        limit: -1,
        revision: i64::MAX,
        sort_order: 7,
        ..RangeRequest::default()
    };
    let put = PutRequest {
        key: key(),
        value: vec![7; 300].into(),
        lease: i64::MIN,
        prev_kv: true,
        ..PutRequest::default()
    };
    let delete = DeleteRangeRequest {
        key: key(),
        range_end: key(),
        prev_kv: true,
    };

    let op = |request| RequestOp {
        request: Some(request),
    };
    let mut txn = TxnRequest {
        compare: vec![Compare {
            key: key(),
            ..Compare::default()
        }],
        success: vec![op(request_op::Request::RequestPut(put.clone()))],
        failure: vec![op(request_op::Request::RequestDeleteRange(delete.clone()))],
    };
    for _ in 0..3 {
        txn = TxnRequest {
            success: vec![
                op(request_op::Request::RequestTxn(txn)),
                RequestOp::default(),
            ],
            ..TxnRequest::default()
        };
    }

    let corpus = [
        range.encode_to_vec(),
        put.encode_to_vec(),
        delete.encode_to_vec(),
        txn.encode_to_vec(),
    ];
    let corpus: Vec<&[u8]> = corpus.iter().map(Vec::as_slice).collect();

    let dictionary: [&[u8]; 8] = [
        b"\x0a\x00",
        b"\x12\xff\xff\xff\xff\x0f",
        b"\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01",
        b"\x08",
        b"\x1b",
        b"\x1c",
        b"\x0a\x05key\0x",
        b"\x22\x02\x0a\x00",
    ];

    metastore_mutations::for_each_mutation(&corpus, &dictionary, |message| {
        fuzzing::request_message(message);
    });
}
