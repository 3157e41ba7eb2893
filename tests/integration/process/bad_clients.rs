//! Malicious and buggy clients must not affect other clients.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use metastore_proto::etcdserverpb::{DefragmentRequest, RangeRequest};
use metastore_tests::binaries::server_under_test;
use metastore_tests::member::free_port;
use metastore_tests::raw_http::HttpRequest;
use metastore_tests::{Binary, Client, Member, MemberBuilder, eventually, http, scaled_timeout};
use rustix::process::{Pid, Resource, Rlimit, prlimit};

use super::bad_input::{
    PREFACE, client_preface, connect, frame, grpc_message, header, range_header_block,
};
use super::{resident_bytes, with_test_timeout};

type Chunks = Box<dyn Iterator<Item = Vec<u8>>>;

/// Maximum latency of a point read during an attack, on a busy machine.
const READ_LATENCY_MAX: Duration = Duration::from_secs(2);
const TIMEOUT: Duration = Duration::from_secs(10);
/// The most memory that one bad client may tie up in the server.
const RSS_GROWTH_MAX: u64 = 128 << 20;

async fn assert_serves(client: &Client, context: &str) {
    let start = Instant::now();
    let (pair, _) = client.get("a").await.unwrap();
    assert_eq!(pair.unwrap().value, "1", "{context}");
    let duration = start.elapsed();
    assert!(
        duration < scaled_timeout(READ_LATENCY_MAX),
        "{context}: a read took {duration:?}"
    );
}

/// The HEADERS frame of a Range request on this stream.
fn range_headers(stream: u32, flags: u8) -> Vec<u8> {
    frame(
        1,
        flags,
        stream,
        &range_header_block(&header(":authority", "a")),
    )
}

/// Writes until done, or until the server closes the connection. Returns what the server sent.
fn attack(member: &Member, chunks: impl Iterator<Item = Vec<u8>>) -> Vec<u8> {
    let mut stream = connect(member);
    stream
        .set_write_timeout(Some(Duration::from_secs(5)))
        .unwrap();
    let mut reader = stream.try_clone().unwrap();
    let responses = std::thread::spawn(move || {
        let mut response = Vec::new();
        let _ = reader.read_to_end(&mut response);
        response
    });
    for chunk in chunks {
        if stream.write_all(&chunk).is_err() {
            break;
        }
    }
    let _ = stream.shutdown(std::net::Shutdown::Both);
    responses.join().unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn frame_floods_do_not_affect_other_clients() {
    with_test_timeout(async {
        let member = Member::start(server_under_test()).await;
        let client = member.client();
        client.put("a", "1").await.unwrap();
        let rss_before = resident_bytes(&member);

        // CVE-2023-44487: rapid reset.
        let resets = (0..100_000_u32).map(|number| {
            let stream = number * 2 + 1;
            [range_headers(stream, 4), frame(3, 0, stream, &[0, 0, 0, 8])].concat()
        });
        // CVE-2024-27316: CONTINUATION flood.
        let continuations = std::iter::once(range_headers(1, 0))
            .chain((0..20_000).map(|_| frame(9, 0, 1, &header("x-more", &"y".repeat(100)))));
        let empty_continuations =
            std::iter::once(range_headers(1, 0)).chain((0..100_000).map(|_| frame(9, 0, 1, &[])));
        // CVE-2019-9512, CVE-2019-9515: PING and SETTINGS floods.
        let pings = (0..100_000).map(|_| frame(6, 0, 0, &[7; 8]));
        let settings = (0..100_000).map(|_| frame(4, 0, 0, &[]));
        // CVE-2019-9518: empty frame flood.
        let empty_data =
            std::iter::once(range_headers(1, 4)).chain((0..100_000).map(|_| frame(0, 0, 1, &[])));
        // Many idle streams. An unoptimized build takes about a second to process them.
        let idle_streams = (0..10_000_u32).map(|number| range_headers(number * 2 + 1, 4));

        let floods: [(&str, Chunks); 7] = [
            ("resets", Box::new(resets)),
            ("continuations", Box::new(continuations)),
            ("empty continuations", Box::new(empty_continuations)),
            ("pings", Box::new(pings)),
            ("settings", Box::new(settings)),
            ("empty data", Box::new(empty_data)),
            ("idle streams", Box::new(idle_streams)),
        ];

        for (name, flood) in floods {
            // Send a few frames at a time, as a real network would deliver them.
            let frames: Vec<_> = flood.collect();
            let mut chunks = vec![client_preface()];
            chunks.extend(frames.chunks(64).map(|frames| frames.concat()));

            let mut stream = connect(&member);
            stream
                .set_write_timeout(Some(Duration::from_secs(3)))
                .unwrap();
            let attacker = std::thread::spawn(move || {
                // The server may close the connection or stop reading.
                let _ = chunks.iter().try_for_each(|chunk| stream.write_all(chunk));
            });
            while !attacker.is_finished() {
                assert_serves(&client, name).await;
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            attacker.join().unwrap();

            assert_serves(&member.client(), name).await;
            if server_under_test() == Binary::MetaStore {
                let growth = resident_bytes(&member).saturating_sub(rss_before);
                assert!(
                    growth < RSS_GROWTH_MAX,
                    "{name}: RSS grew by {} MiB",
                    growth >> 20
                );
            }
        }

        member.assert_log_is_clean();
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn oversized_http1_headers_are_rejected() {
    with_test_timeout(async {
        let member = Member::start(server_under_test()).await;
        let client = member.client();
        client.put("a", "1").await.unwrap();
        let rss_before = resident_bytes(&member);

        let line = format!("X-More: {}\r\n", "y".repeat(1000)).into_bytes();
        let head = b"GET /health HTTP/1.1\r\nHost: a\r\n".to_vec();
        let many_lines = std::iter::once(head.clone()).chain(std::iter::repeat_n(line, 50_000));
        let one_line = std::iter::once([head, b"X-Long: ".to_vec()].concat())
            .chain((0..50_000).map(|_| vec![b'y'; 1000]));
        let long_target =
            std::iter::once(b"GET /".to_vec()).chain((0..50_000).map(|_| vec![b'y'; 1000]));
        let small_lines = (0..200_000).map(|_| b"A:b\r\n".to_vec());
        let small_lines = std::iter::once(b"GET /health HTTP/1.1\r\n".to_vec()).chain(small_lines);
        let bombs: [(&str, Chunks); 4] = [
            ("many lines", Box::new(many_lines)),
            ("one line", Box::new(one_line)),
            ("a long target", Box::new(long_target)),
            ("many small lines", Box::new(small_lines)),
        ];

        for (name, bomb) in bombs {
            let response = attack(&member, bomb);
            let response = String::from_utf8_lossy(&response);
            // A client that keeps writing may see a reset instead of the response.
            assert!(
                response.is_empty() || response.starts_with("HTTP/1.1 4"),
                "{name}: {response}"
            );
            assert_serves(&client, name).await;
        }

        if server_under_test() == Binary::MetaStore {
            let growth = resident_bytes(&member).saturating_sub(rss_before);
            assert!(growth < RSS_GROWTH_MAX, "RSS grew by {} MiB", growth >> 20);
        }
        member.assert_log_is_clean();
    })
    .await;
}

/// Writes `count` values of 1 MiB under the prefix `large/`.
async fn put_large_values(client: &Client, count: usize) {
    for number in 0..count {
        client
            .put(format!("large/{number}"), vec![b'v'; 1 << 20])
            .await
            .unwrap();
    }
}

/// Encodes an HTTP/2 preface and `count` Range requests for the prefix `large/`. The flow control
/// windows stay at their default of 64 KiB.
fn list_requests(count: u32) -> Vec<u8> {
    let request = RangeRequest {
        key: "large/".into(),
        range_end: "large0".into(),
        ..Default::default()
    };
    let mut bytes = client_preface();
    for number in 0..count {
        let stream = number * 2 + 1;
        bytes.extend(range_headers(stream, 4));
        bytes.extend(frame(0, 1, stream, &grpc_message(&request)));
    }
    bytes
}

/// Slowloris: hundreds of requests that arrive byte by byte, and clients that stop reading a
/// response.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_clients_do_not_affect_other_clients() {
    with_test_timeout(async {
        const SLOW_CLIENTS: usize = 500;
        const STALLED_READERS: usize = 8;

        let member = Member::start(server_under_test()).await;
        let client = member.client();
        client.put("a", "1").await.unwrap();

        // Each response exceeds both the HTTP/2 flow control window and the socket buffers, so
        // sending it blocks.
        put_large_values(&client, 8).await;
        let json = r#"{"key":"bGFyZ2Uv","range_end":"bGFyZ2Uw"}"#;
        let gateway_request = format!(
            "POST /v3/kv/range HTTP/1.1\r\nHost: a\r\nContent-Length: {}\r\n\r\n{json}",
            json.len()
        );
        let requests = [list_requests(1), gateway_request.into_bytes()];
        let mut stalled_readers = Vec::new();
        for request in requests.iter().cycle().take(STALLED_READERS) {
            let mut stream = connect(&member);
            stream.write_all(request).unwrap();
            // An error response would be shorter than this.
            stream
                .read_exact(&mut [0; 4096])
                .expect("the server starts sending the list");
            stalled_readers.push(stream);
        }

        let partial_requests: [Vec<u8>; 4] = [
            b"POST /v3/kv/range HTTP/1.1\r\nHost: a\r\nContent-Length: 100000\r\n\r\n{\"key\":\""
                .to_vec(),
            b"GET /health HTTP/1.1\r\nHost: a\r\nX-Slow: ".to_vec(),
            [
                client_preface(),
                range_headers(1, 4),
                vec![0, 0, 100, 0, 0, 0, 0, 0, 1, 0],
            ]
            .concat(),
            PREFACE[..12].to_vec(),
        ];
        let mut slow_connections: Vec<TcpStream> = (0..SLOW_CLIENTS)
            .map(|number| {
                let mut stream = connect(&member);
                stream
                    .write_all(&partial_requests[number % partial_requests.len()])
                    .unwrap();
                stream
            })
            .collect();

        for round in 0..20 {
            for stream in &mut slow_connections {
                // It is fine if the server has closed the connection.
                let _ = stream.write_all(b"Y");
            }
            assert_serves(&client, &format!("round {round}")).await;
        }

        assert_serves(&member.client(), "a new connection").await;
        client.put("a", "2").await.unwrap();
        drop((slow_connections, stalled_readers));
        member.assert_log_is_clean();
    })
    .await;
}

/// Unread responses stay in the server's memory. That memory is bounded, and is taken back for
/// others.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unread_list_responses_are_bounded() {
    with_test_timeout(async {
        let builder = MemberBuilder::new(Binary::MetaStore);
        let member = builder
            .flag("--memory-budget-bytes=402653184")
            // Otherwise the RSS also has up to 100 MiB that were freed within the last second.
            .env("MIMALLOC_PURGE_DELAY", "0")
            .start()
            .await;
        let client = member.client();
        client.put("a", "1").await.unwrap();
        put_large_values(&client, 16).await;
        let rss_before = resident_bytes(&member);

        // Together, these lists would take 3.2 GiB.
        let mut stalled: Vec<_> = (0..4).map(|_| connect(&member)).collect();
        for stream in &mut stalled {
            stream.write_all(&list_requests(50)).unwrap();
        }
        let address = member.address();
        for round in 0..20 {
            let health = HttpRequest::new("GET", "/health").send(&address).await;
            assert_eq!(health.status, 200, "{}", health.text());
            assert_serves(&client, &format!("round {round}")).await;
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        let growth = resident_bytes(&member).saturating_sub(rss_before);
        assert!(growth < 256 << 20, "RSS grew by {} MiB", growth >> 20);

        let list = RangeRequest {
            key: "large/".into(),
            range_end: "large0".into(),
            ..Default::default()
        };
        let response = client
            .kv
            .clone()
            .max_decoding_message_size(usize::MAX)
            .range(list)
            .await;
        assert_eq!(response.unwrap().into_inner().kvs.len(), 16);
        member.assert_log_is_clean();
    })
    .await;
}

fn open_file_count(member: &Member) -> usize {
    let pid = member.process_id().unwrap();
    std::fs::read_dir(format!("/proc/{pid}/fd"))
        .unwrap()
        .count()
}

/// An idle client connection holds a file descriptor for five minutes, and the member exits if the
/// store cannot open a file. So the member must stop accepting connections before they use up all
/// descriptors.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idle_connections_do_not_exhaust_file_descriptors() {
    const FILES_MAX: u32 = 400;
    with_test_timeout(async {
        let metrics_address = format!("127.0.0.1:{}", free_port());
        let mut member = MemberBuilder::new(Binary::MetaStore)
            .flag(format!("--listen-metrics-urls=http://{metrics_address}"))
            .start()
            .await;
        let client = member.client();
        client.put("a", "1").await.unwrap();
        let pid = Pid::from_raw(member.process_id().unwrap().try_into().unwrap());
        let limit = Some(u64::from(FILES_MAX));
        let limit = Rlimit {
            current: limit,
            maximum: limit,
        };
        prlimit(pid, Resource::Nofile, limit).unwrap();

        let idle_connections: Vec<_> = (0..FILES_MAX + 100).map(|_| connect(&member)).collect();
        eventually("the connection limit is reached", TIMEOUT, || async {
            let open_count = open_file_count(&member);
            let is_full = open_count + 5 > FILES_MAX as usize / 2;
            is_full
                .then_some(())
                .ok_or(format!("{open_count} open files"))
        })
        .await;
        // Defragmentation and the health check need new file descriptors.
        let mut maintenance = client.maintenance.clone();
        maintenance
            .defragment(DefragmentRequest::default())
            .await
            .unwrap();
        client.put("a", "2").await.unwrap();
        assert_eq!(http::get(&metrics_address, "/health").status, 200);

        let new_client = member.client();
        let blocked_put = tokio::spawn(async move { new_client.put("a", "3").await });
        drop(idle_connections);
        blocked_put.await.unwrap().unwrap();
        assert_eq!(member.try_wait(), None);
    })
    .await;
}
