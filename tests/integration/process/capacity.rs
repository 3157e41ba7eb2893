//! Overload protection stays silent under loads that etcd serves, and holds against clients without
//! credentials. `make bench SUITE=capacity` compares the largest loads with etcd's.

use std::io::Write;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use futures::{StreamExt, stream};
use metastore_grpc::in_process::one_message;
use metastore_grpc::rpc;
use metastore_proto::etcdserverpb as pb;
use metastore_proto::etcdserverpb::request_op::Request::{RequestPut, RequestTxn};
use metastore_tests::raw_http::HttpRequest;
use metastore_tests::{Binary, Cluster, Member};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};

use super::bad_input::grpc_message;
use super::{resident_bytes, with_test_timeout};
use crate::access::{call, enable_authentication, log_in};
use crate::support::{
    grant, put_txn, restart_with_flag, start_watch, start_with_flags, wait_for_log,
};

mod kept_state;

const MEBIBYTE: usize = 1 << 20;
/// The errors after which clientv3 resumes a watch. A stream that is reset gets the second one.
const RESUMABLE: [tonic::Code; 2] = [tonic::Code::Unavailable, tonic::Code::Internal];

pub(super) async fn start_with_budget(mebibytes: usize) -> Member {
    let flag = format!("--memory-budget-bytes={}", mebibytes * MEBIBYTE);
    start_with_flags(Binary::MetaStore, &[&flag, "--bcrypt-cost=4"]).await
}

fn assert_nothing_was_rejected(member: &Member) {
    let rejected = member.metric_where("metastore_throttled_requests_total", |labels| {
        labels["outcome"] == "rejected"
    });
    assert_eq!(rejected, 0.0);
}

fn peak_bytes(member: &Member) -> u64 {
    let path = format!("/proc/{}/status", member.process_id().unwrap());
    let status = std::fs::read_to_string(path).unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
    let kibibytes = line.unwrap().split_whitespace().next().unwrap();
    kibibytes.parse::<u64>().unwrap() << 10
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_connection_holds_more_streams_than_etcd_in_256_mib() {
    with_test_timeout(async {
        let member = start_with_budget(256).await;
        let client = member.client();

        let streams = stream::iter(0..9000).map(|number| {
            let create = pb::WatchCreateRequest {
                key: format!("k/{number}").into(),
                ..Default::default()
            };
            start_watch(&client, create)
        });
        let mut streams: Vec<_> = streams.buffered(64).collect().await;

        client.put("k/8999", vec![0; MEBIBYTE]).await.unwrap();
        let response = streams[8999].message().await.unwrap().unwrap();
        assert_eq!(response.events.len(), 1);
        assert_nothing_was_rejected(&member);
    })
    .await;
}

/// The lists take 320 MiB, so this needs a machine with more than 1 GiB.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_budget_slow_lists_neither_wait_nor_are_dropped() {
    with_test_timeout(async {
        let member = Member::start(Binary::MetaStore).await;
        for number in 0..8 {
            let value = vec![0; MEBIBYTE];
            let client = member.client();
            client.put(format!("k/{number}"), value).await.unwrap();
        }

        // Each response has begun before any is read.
        let list = pb::RangeRequest {
            key: "k/".into(),
            range_end: "k0".into(),
            ..Default::default()
        };
        let mut responses = Vec::new();
        for _ in 0..40 {
            let (response, mut body) = Connection::open(&member).await.call("KV/Range", "").await;
            body.send_data(grpc_message(&list).into(), true).unwrap();
            responses.push(response.await.unwrap().into_body());
        }

        for mut response in responses {
            while let Some(data) = response.data().await {
                let length = data.unwrap().len();
                response.flow_control().release_capacity(length).unwrap();
            }
            assert_eq!(
                response.trailers().await.unwrap().unwrap()["grpc-status"],
                "0"
            );
        }
        assert_nothing_was_rejected(&member);
    })
    .await;
}

/// An HTTP/2 connection on which each write is a frame of its own.
struct Connection(h2::client::SendRequest<Bytes>);

impl Connection {
    async fn open(member: &Member) -> Self {
        let socket = TcpStream::connect(member.address()).await.unwrap();
        let (sender, connection) = h2::client::handshake(socket).await.unwrap();
        tokio::spawn(connection);
        Self(sender)
    }

    async fn call(
        &self,
        method: &str,
        encoding: &str,
    ) -> (h2::client::ResponseFuture, h2::SendStream<Bytes>) {
        let request = http::Request::post(format!("http://member/etcdserverpb.{method}"))
            .header("content-type", "application/grpc")
            .header("grpc-encoding", encoding);
        let mut sender = self.0.clone().ready().await.unwrap();
        sender
            .send_request(request.body(()).unwrap(), false)
            .unwrap()
    }
}

/// h2 closes a connection on which about 17,000 small frames are unread.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backlog_of_keep_alives_on_a_follower_gets_all_responses_in_order() {
    const REQUESTS: i64 = 40_000;

    with_test_timeout(async {
        let cluster = Cluster::start(Binary::MetaStore, 2).await;
        let follower = &cluster.members[1 - cluster.leader().await];
        grant(&follower.client(), 1, 600).await;
        grant(&follower.client(), 2, 700).await;
        let id = |number: i64| if number == 5 { 3 } else { 1 + number % 2 };

        let connection = Connection::open(follower).await;
        let (response, mut body) = connection.call("Lease/LeaseKeepAlive", "").await;
        for number in 0..REQUESTS {
            let request = pb::LeaseKeepAliveRequest { id: id(number) };
            let is_last = number + 1 == REQUESTS;
            body.send_data(grpc_message(&request).into(), is_last)
                .unwrap();
        }

        let mut response = response.await.unwrap().into_body();
        let mut received = Vec::new();
        while let Some(data) = response.data().await {
            let data = data.unwrap();
            response
                .flow_control()
                .release_capacity(data.len())
                .unwrap();
            received.extend_from_slice(&data);
        }

        let mut rest = &received[..];
        for number in 0..REQUESTS {
            // The length is below 128, so its last byte is also a varint.
            rest = &rest[4..];
            let renewed: pb::LeaseKeepAliveResponse =
                prost::Message::decode_length_delimited(&mut rest).unwrap();
            let ttl = [600, 700, 0][id(number) as usize - 1];
            assert_eq!((renewed.id, renewed.ttl), (id(number), ttl));
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_watches_on_one_large_revision_do_not_each_get_a_copy_at_once() {
    const WATCHES: usize = 300;

    with_test_timeout(async {
        let member = start_with_budget(128).await;
        let client = member.client();
        let mut txn = put_txn((0..2).map(|number| format!("k/{number}")), 0);
        for operation in &mut txn.success {
            if let Some(pb::request_op::Request::RequestPut(put)) = &mut operation.request {
                put.value = vec![0; 700_000].into();
            }
        }
        client.kv.clone().txn(txn).await.unwrap();
        let before = resident_bytes(&member);

        let creates = (0..WATCHES).map(|number| {
            pb::WatchRequest::create(pb::WatchCreateRequest {
                key: "k/".into(),
                range_end: format!("l{number}").into(),
                start_revision: 1,
                ..Default::default()
            })
        });
        let responses = client.watch.clone().watch(stream::iter(creates)).await;
        let responses = responses.unwrap().into_inner().map(Result::unwrap);
        let events = responses.filter(|it| std::future::ready(it.events.len() == 2));
        assert_eq!(events.take(WATCHES).count().await, WATCHES);

        let growth = peak_bytes(&member) - before;
        assert!(growth < 128 << 20, "{} MiB", growth >> 20);
    })
    .await;
}

fn operation(request: pb::request_op::Request) -> pb::RequestOp {
    pb::RequestOp {
        request: Some(request),
    }
}

/// Puts the keys `k/0`, `k/1` and so on.
fn txn_of_puts(count: usize, template: &pb::PutRequest) -> pb::TxnRequest {
    let put = |number| pb::PutRequest {
        key: format!("k/{number}").into(),
        ..template.clone()
    };
    pb::TxnRequest {
        success: (0..count)
            .map(|number| operation(RequestPut(put(number))))
            .collect(),
        ..Default::default()
    }
}

pub(super) fn assert_growth_is_below(mebibytes: u64, member: &Member, before: u64) {
    let growth = peak_bytes(member) - before;
    assert!(growth < mebibytes << 20, "{} MiB", growth >> 20);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slow_transaction_with_many_operations_is_logged_as_their_count() {
    with_test_timeout(async {
        let member = start_with_flags(Binary::MetaStore, &["--warning-apply-duration=1ns"]).await;
        let nest = |inner, count| pb::TxnRequest {
            failure: vec![operation(RequestTxn(inner)); count],
            ..Default::default()
        };
        let mut txn = [1, 1, 1, 1, 1, 1, 1, 1, 30, 30, 5]
            .into_iter()
            .fold(Default::default(), nest);
        txn.success = txn_of_puts(1, &pb::PutRequest::default()).success;

        member.client().kv.txn(txn).await.unwrap();

        let line = wait_for_log(&member, &["took too long", "operation_count:"]).await;
        assert!(line.len() < 1000);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_does_not_keep_the_buffer_of_an_earlier_message() {
    with_test_timeout(async {
        let member = start_with_budget(128).await;
        let before = resident_bytes(&member);
        let (response, mut body) = Connection::open(&member)
            .await
            .call("Watch/Watch", "")
            .await;
        // An unknown field of 1 MiB.
        let ignored = [&b"\0\0\x10\0\x04\x7a\x80\x80\x40"[..], &vec![0; MEBIBYTE]].concat();
        let ignored = Bytes::from(ignored);
        let mut response = response.await.unwrap().into_body();

        for number in 0..150 {
            let create = pb::WatchRequest::create(pb::WatchCreateRequest {
                key: format!("k/{number}").into(),
                ..Default::default()
            });
            body.send_data(ignored.clone(), false).unwrap();
            body.send_data(grpc_message(&create).into(), false).unwrap();
            response.data().await.unwrap().unwrap();
        }

        assert_growth_is_below(64, &member, before);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unread_watches_on_overlapping_ranges_stay_within_the_budget() {
    with_test_timeout(async {
        let member = start_with_budget(128).await;
        let client = member.client();
        let mut watches = Vec::new();
        for number in 0..300 {
            let create = pb::WatchCreateRequest {
                key: "k/".into(),
                range_end: format!("l{number}").into(),
                ..Default::default()
            };
            watches.push(start_watch(&client, create).await);
        }
        let before = resident_bytes(&member);

        let put = pb::PutRequest {
            value: vec![0; 700_000].into(),
            ..Default::default()
        };
        member.client().kv.txn(txn_of_puts(2, &put)).await.unwrap();

        // No watch skips the events: it gets them, or ends so that its client resumes.
        for response in join_all(watches.iter_mut().map(|watch| watch.message())).await {
            match response {
                Ok(response) => assert_eq!(response.unwrap().events.len(), 2),
                Err(status) => assert!(RESUMABLE.contains(&status.code()), "{status}"),
            }
        }
        assert_growth_is_below(200, &member, before);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_that_stops_reading_does_not_end_the_watches_of_others() {
    let watch_of = |key: &str| pb::WatchCreateRequest {
        key: key.to_owned().into(),
        ..Default::default()
    };

    with_test_timeout(async {
        let member = start_with_budget(96).await;
        let client = member.client();
        let mut watch = start_watch(&client, watch_of("read")).await;
        let mut put_and_receive = async || {
            client.put("read", vec![0; 8_000]).await.unwrap();
            assert_eq!(watch.message().await.unwrap().unwrap().events.len(), 1);
        };

        // Half of the budget is for unread events, and these need more.
        let connection = Connection::open(&member).await;
        let mut stalled = Vec::new();
        for number in 0..56 {
            let create = pb::WatchRequest::create(watch_of(&format!("unread{number}")));
            let (response, mut body) = connection.call("Watch/Watch", "").await;
            body.send_data(grpc_message(&create).into(), false).unwrap();
            let mut response = response.await.unwrap().into_body();
            response.data().await.unwrap().unwrap();
            stalled.push((response, body));
        }
        for number in 0..stalled.len() {
            let key = format!("unread{number}");
            client.put(key, vec![0; 1_000_000]).await.unwrap();
            put_and_receive().await;
        }

        wait_for_log(
            &member,
            &["closed watch streams whose clients have stopped"],
        )
        .await;
        put_and_receive().await;

        // An event as large as the unread ones fits only once their memory has been taken back.
        loop {
            let mut watch = start_watch(&client, watch_of("large")).await;
            client.put("large", vec![0; 1_000_000]).await.unwrap();
            if watch.message().await.is_ok() {
                break;
            }
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
    })
    .await;
}

/// The watches take turns, so that there is no list of the events for each of them at once.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn overlapping_watches_each_get_all_of_a_large_deletion() {
    const KEYS: usize = 12_800;
    const WATCHES: usize = 24;

    with_test_timeout(async {
        let member = Member::start(Binary::MetaStore).await;
        let mut client = member.client();
        for first in (0..KEYS).step_by(128) {
            let keys = (first..first + 128).map(|number| format!("k/{number}"));
            client.kv.txn(put_txn(keys, 0)).await.unwrap();
        }
        let mut watches = Vec::new();
        for number in 0..WATCHES {
            let create = pb::WatchCreateRequest {
                key: "k/".into(),
                range_end: format!("l{number}").into(),
                ..Default::default()
            };
            watches.push(start_watch(&client, create).await);
        }

        crate::support::delete(&client, "k/", "k0").await;
        client.put("k/last", "value").await.unwrap();

        join_all(watches.iter_mut().map(async |watch| {
            let mut events = 0;
            while events <= KEYS {
                events += watch.message().await.unwrap().unwrap().events.len();
            }
            assert_eq!(events, KEYS + 1);
        }))
        .await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unread_watches_of_one_large_value_stay_within_the_budget() {
    for is_json in [false, true] {
        with_test_timeout(async {
            let member = start_with_budget(96).await;
            member
                .client()
                .put("key", vec![0; 1_400_000])
                .await
                .unwrap();
            let before = resident_bytes(&member);

            let socket = TcpStream::connect(member.address()).await.unwrap();
            let mut builder = h2::client::Builder::new();
            let builder = builder.initial_connection_window_size(1 << 30);
            let (sender, connection) = builder.handshake(socket).await.unwrap();
            tokio::spawn(connection);
            let connection = Connection(sender);
            let mut calls = Vec::new();
            let mut sockets = Vec::new();
            for _ in 0..150 {
                if is_json {
                    let create = r#"{"create_request":{"key":"a2V5","start_revision":1}}"#;
                    let request = HttpRequest::new("POST", "/v3/watch").body(create);
                    let socket = TcpSocket::new_v4().unwrap();
                    socket.set_recv_buffer_size(4096).unwrap();
                    let address = member.address();
                    let mut socket = socket.connect(address.parse().unwrap()).await.unwrap();
                    let request = request.head(&address) + create;
                    socket.write_all(request.as_bytes()).await.unwrap();
                    sockets.push(socket);
                } else {
                    let create = pb::WatchRequest::create(pb::WatchCreateRequest {
                        key: "key".into(),
                        start_revision: 1,
                        ..Default::default()
                    });
                    let (response, mut body) = connection.call("Watch/Watch", "").await;
                    body.send_data(grpc_message(&create).into(), false).unwrap();
                    calls.push((response.await.unwrap(), body));
                }
                // Watches that begin together share a scan, and with it the event.
                tokio::time::sleep(Duration::from_millis(20)).await;
            }

            assert_growth_is_below(140, &member, before);
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sizes_announced_by_unauthenticated_clients_cause_no_rejections() {
    with_test_timeout(async {
        let member = start_with_budget(128).await;
        let client = member.client();
        enable_authentication(&client).await;
        let root = log_in(&client, "root").await;

        let connection = Connection::open(&member).await;
        let mut calls = Vec::new();
        for _ in 0..200 {
            let (response, mut body) = connection.call("KV/Put", "").await;
            body.send_data(Bytes::from_static(b"\0\0\x10\0\0"), false)
                .unwrap();
            calls.push((response, body));
        }
        let head =
            b"POST /v3/kv/put HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1000000\r\n\r\n";
        let _sockets = send_raw(&member, head, b"", 200).await;

        let put = pb::PutRequest {
            key: "key".into(),
            value: vec![0; MEBIBYTE].into(),
            ..Default::default()
        };
        call(&client, &rpc::PUT, Some(&root), one_message(&put))
            .await
            .unwrap();
        assert_nothing_was_rejected(&member);
    })
    .await;
}

fn gzip_message(message: &[u8]) -> Bytes {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(message).unwrap();
    let compressed = encoder.finish().unwrap();

    let length = u32::try_from(compressed.len()).unwrap().to_be_bytes();
    [&[1][..], &length, &compressed].concat().into()
}

/// Sends `message` in many calls, and leaves them open. Returns when each has a response.
async fn send_gzipped(member: &Member, method: &str, message: &[u8], calls: usize) -> impl Sized {
    let connection = Connection::open(member).await;
    let message = gzip_message(message);
    let calls = (0..calls).map(|_| async {
        let (response, mut body) = connection.call(method, "gzip").await;
        body.send_data(message.clone(), false).unwrap();

        let mut response = response.await.ok().map(http::Response::into_body);
        if let Some(response) = &mut response {
            response.data().await;
        }
        (response, body)
    });
    join_all(calls).await
}

/// Sends `head` and then `rest` on many connections, and leaves them open.
async fn send_raw(member: &Member, head: &[u8], rest: &[u8], connections: usize) -> impl Sized {
    let mut sockets = Vec::new();
    for _ in 0..connections {
        let mut socket = TcpStream::connect(member.address()).await.unwrap();
        // The member may close the connection at any time.
        let _ = socket.write_all(head).await;
        if head.starts_with(b"GET") && head.ends_with(b"\r\n\r\n") {
            let _ = socket.read(&mut [0; 1024]).await;
        }
        let _ = socket.write_all(rest).await;
        sockets.push(socket);
    }

    // Lets the member read what the kernel has buffered.
    tokio::time::sleep(Duration::from_secs(1)).await;
    sockets
}

/// Without their limits, each of these attacks takes more than 200 MiB.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_without_credentials_cannot_exceed_the_budget() {
    for attack in ["operations", "json", "streams", "websockets", "headers"] {
        with_test_timeout(async {
            let member = start_with_budget(96).await;
            enable_authentication(&member.client()).await;
            let before = resident_bytes(&member);

            match attack {
                "operations" => {
                    let txn = b"\x12\x00".repeat(1_000_000);
                    send_gzipped(&member, "KV/Txn", &txn, 4).await;
                }
                "json" => {
                    let operations = r#"{"request_txn":{}},"#.repeat(200_000);
                    let body = format!(r#"{{"success":[{operations}{{}}]}}"#);
                    let address = member.address();
                    let response = metastore_tests::http::request(&address, "POST", "/v3/kv/txn", &body);
                    assert!(response.text().contains("too many requests"));
                }
                "streams" => {
                    // A create request, and a large unknown field.
                    let start = b"\x0a\x00\x7a\x80\x80\x60";
                    let request = [&start[..], &vec![0; 3 << 19]].concat();
                    send_gzipped(&member, "Watch/Watch", &request, 100).await;
                }
                "websockets" => {
                    let head = "GET /v3/watch HTTP/1.1\r\nHost: localhost\r\nConnection: Upgrade\r\n\
                        Upgrade: websocket\r\nSec-WebSocket-Version: 13\r\n\
                        Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n";
                    let length = (4 * MEBIBYTE as u64).to_be_bytes();
                    let unfinished = [&[0x82, 0xff], &length[..], &vec![0; 4 * MEBIBYTE]].concat();
                    send_raw(&member, head.as_bytes(), &unfinished, 60).await;
                }
                _ => {
                    let value = vec![b'a'; 350_000];
                    send_raw(&member, b"GET / HTTP/1.1\r\nName: ", &value, 700).await;
                }
            }

            let growth = peak_bytes(&member) - before;
            assert!(growth < 110 << 20, "{attack}: {} MiB", growth >> 20);
            assert_eq!(metastore_tests::http::get(&member.address(), "/livez").status, 200);
        })
        .await;
    }
}

/// One hash of this cost takes hours.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_password_is_not_hashed_for_a_client_that_may_not_set_it() {
    with_test_timeout(async {
        let mut member = start_with_budget(64).await;
        enable_authentication(&member.client()).await;
        restart_with_flag(&mut member, "--bcrypt-cost=30").await;
        let mut auth = pb::auth_client::AuthClient::new(member.client().channel);

        let name = "root".to_owned();
        let password = "new".to_owned();
        let add = pb::AuthUserAddRequest {
            name: name.clone(),
            password: password.clone(),
            ..Default::default()
        };
        let change = pb::AuthUserChangePasswordRequest {
            name,
            password,
            ..Default::default()
        };

        let added = auth.user_add(add).await.map(drop);
        let changed = auth.user_change_password(change).await.map(drop);
        for result in [added, changed] {
            assert_eq!(
                result.unwrap_err().message(),
                "etcdserver: user name is empty"
            );
        }
    })
    .await;
}
