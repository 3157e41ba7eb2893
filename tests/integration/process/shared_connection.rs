//! Head-of-line blocking: small and large responses that share one connection.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use h2::RecvStream;
use h2::client::SendRequest;
use metastore_proto::etcdserverpb::{RangeRequest, WatchCreateRequest, WatchRequest};
use metastore_tests::binaries::server_under_test;
use metastore_tests::{Binary, Member};
use prost::Message;
use tokio::sync::Barrier;

use super::bad_input::grpc_message;
use super::grpc_proxy::Proxy;
use super::{with_test_timeout, within_secs};

const READERS: usize = 20;
/// Makes each list response 8 MB.
const LISTED_KEYS: usize = 80;
const VALUE_BYTES: usize = 100_000;
/// The client's connection-level flow control window.
const CONNECTION_WINDOW_BYTES: u32 = 4 << 20;
/// How much of the 160 MB of list responses may arrive between the put and its watch event.
const BYTES_BEFORE_EVENT_MAX: usize = 20 << 20;

/// Calls a gRPC method. A streaming call stays open for further requests.
async fn call(
    client: &SendRequest<Bytes>,
    address: &str,
    path: &str,
    message: &impl Message,
    is_stream: bool,
) -> (RecvStream, h2::SendStream<Bytes>) {
    let request = http::Request::post(format!("http://{address}{path}"))
        .header("content-type", "application/grpc")
        .header("te", "trailers")
        .body(())
        .unwrap();
    let mut client = client.clone().ready().await.unwrap();
    let (response, mut body) = client.send_request(request, false).unwrap();
    body.send_data(grpc_message(message).into(), !is_stream)
        .unwrap();
    (response.await.unwrap().into_body(), body)
}

async fn read_chunk(body: &mut RecvStream) -> Option<usize> {
    let data = body.data().await?.unwrap();
    body.flow_control().release_capacity(data.len()).unwrap();
    Some(data.len())
}

/// Streams share the connection's window fairly, so the event does not queue behind the lists.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn an_event_is_not_blocked_by_lists_on_its_connection() {
    with_test_timeout(async {
        for binary in [Binary::Etcd, server_under_test()] {
            let member = Member::start(binary).await;
            let address = member.address();
            let writer = member.client();
            for key in 0..LISTED_KEYS {
                let value = vec![b'x'; VALUE_BYTES];
                writer.put(format!("list/{key}"), value).await.unwrap();
            }
            let stream = tokio::net::TcpStream::connect(&address).await.unwrap();
            let (client, connection) = h2::client::Builder::new()
                .initial_window_size(1 << 30)
                .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
                .handshake::<_, Bytes>(stream)
                .await
                .unwrap();
            tokio::spawn(connection);

            let create = WatchRequest::create(WatchCreateRequest {
                key: Bytes::from_static(b"watched"),
                ..WatchCreateRequest::default()
            });
            let path = "/etcdserverpb.Watch/Watch";
            let (mut watch, _requests) = call(&client, &address, path, &create, true).await;
            read_chunk(&mut watch).await.unwrap();
            let list = RangeRequest {
                key: Bytes::from_static(b"list/"),
                range_end: Bytes::from_static(b"list0"),
                ..RangeRequest::default()
            };
            let mut lists = Vec::new();
            for _ in 0..READERS {
                let path = "/etcdserverpb.KV/Range";
                lists.push(call(&client, &address, path, &list, false).await.0);
            }

            let read_bytes = Arc::new(AtomicUsize::new(0));
            let all_started = Arc::new(Barrier::new(READERS + 1));
            for mut list in lists {
                let read_bytes = Arc::clone(&read_bytes);
                let all_started = Arc::clone(&all_started);
                tokio::spawn(async move {
                    read_chunk(&mut list).await;
                    tokio::spawn(async move { all_started.wait().await });
                    while let Some(bytes) = read_chunk(&mut list).await {
                        read_bytes.fetch_add(bytes, Ordering::Relaxed);
                    }
                });
            }
            all_started.wait().await;
            writer.put("watched", "x").await.unwrap();
            let bytes_at_put = read_bytes.load(Ordering::Relaxed);
            read_chunk(&mut watch).await.unwrap();
            let list_bytes = read_bytes.load(Ordering::Relaxed) - bytes_at_put;
            assert!(
                list_bytes < BYTES_BEFORE_EVENT_MAX,
                "{}: {list_bytes} bytes of lists came before the event",
                binary.name()
            );
        }
    })
    .await;
}

/// All clients of the proxy share its connection to the member.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn paused_downloads_do_not_block_the_other_clients_of_the_proxy() {
    with_test_timeout(async {
        let member = Member::start(Binary::MetaStore).await;
        for number in 0..6 {
            let value = vec![0; 1_000_000];
            member
                .client()
                .put(format!("{number}"), value)
                .await
                .unwrap();
        }
        let proxy = Proxy::start(Binary::MetaStore, &member.address(), &[]).await;

        // Each download fills its stream's window of 2 MiB between the member and the proxy.
        let mut downloads = Vec::new();
        for _ in 0..3 {
            let socket = tokio::net::TcpStream::connect(&proxy.address).await;
            let (client, connection) = h2::client::handshake(socket.unwrap()).await.unwrap();
            tokio::spawn(connection);
            let path = "/etcdserverpb.Maintenance/Snapshot";
            let (mut body, request) = call(&client, &proxy.address, path, &(), false).await;
            body.data().await.unwrap().unwrap();
            downloads.push((body, request));
        }
        let client = proxy.client();
        for _ in 0..20 {
            tokio::time::sleep(Duration::from_millis(50)).await;
            within_secs(10, "a put succeeds", client.put("key", ""))
                .await
                .unwrap();
        }
    })
    .await;
}
