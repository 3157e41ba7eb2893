//! Listeners: TCP and Unix sockets, shared and separate ports, metrics ports, and misbehaving
//! clients.

use std::time::Duration;

use metastore_tests::binaries::server_under_test;
use metastore_tests::certificates::{client_config, request};
use metastore_tests::member::free_port;
use metastore_tests::{Binary, Member, MemberBuilder, eventually, scaled_timeout};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::{Certificates, TIMEOUT, assert_ok, combined_output, etcdctl, http_get, wait_for_log};
use crate::support::{ensure, start_members, start_with_flags};

#[tokio::test]
#[ignore = "needs external tools"]
async fn one_address_serves_tls_and_plaintext() {
    let certificates = Certificates::new();
    let builder = certificates.member();
    let address = builder.client_address();
    let urls = format!("http://{address},https://{address}");
    let member = builder
        .flag(format!("--listen-client-urls={urls}"))
        .flag(format!("--advertise-client-urls={urls}"))
        .start()
        .await;
    wait_for_log(&member, &["serving client traffic securely", &address]).await;
    wait_for_log(&member, &["serving client traffic insecurely", &address]).await;
    let plaintext_url = format!("http://{address}");
    let tls_url = format!("https://{address}");
    let ca = Some(certificates.ca.as_path());
    assert_ok(&etcdctl(&plaintext_url, None, None, "put a plain"));
    let output = etcdctl(&tls_url, ca, None, "get a");
    assert_eq!(combined_output(&output), "a\nplain\n");
    let tls = client_config(&[certificates.issuer.pem()], None);
    for tls in [None, Some(tls)] {
        let version = http_get(&address, "/version", tls).await;
        assert!(version.contains("\"etcdserver\""), "{version}");
    }
}

#[tokio::test]
#[ignore = "needs external tools"]
async fn http_can_use_a_separate_port() {
    let certificates = Certificates::new();
    for uses_tls in [false, true] {
        let (builder, scheme) = if uses_tls {
            (certificates.member(), "https")
        } else {
            (MemberBuilder::new(server_under_test()), "http")
        };
        let http_address = format!("127.0.0.1:{}", free_port());
        let member = builder
            .flag(format!(
                "--listen-client-http-urls={scheme}://{http_address}"
            ))
            .start()
            .await;

        let (ca, tls) = if uses_tls {
            let config = client_config(&[certificates.issuer.pem()], None);
            (Some(certificates.ca.as_path()), Some(config))
        } else {
            (None, None)
        };

        wait_for_log(&member, &["serving client traffic", "\"traffic\":\"grpc\""]).await;
        wait_for_log(&member, &["serving client traffic", "\"traffic\":\"http\""]).await;

        let version = http_get(&http_address, "/version", tls.clone()).await;
        assert!(version.contains("\"etcdserver\""), "{version}");
        let grpc_port_response = http_get(&member.address(), "/version", tls).await;
        assert!(
            !grpc_port_response.contains("etcdserver"),
            "{grpc_port_response}"
        );

        assert_ok(&etcdctl(&member.endpoint(), ca, None, "put a b"));
        let wrong_port = format!("{scheme}://{http_address}");
        assert!(!etcdctl(&wrong_port, ca, None, "get a").status.success());
    }
}

#[tokio::test]
async fn health_and_metrics_can_use_separate_ports() {
    let certificates = Certificates::new();
    let plaintext_address = format!("127.0.0.1:{}", free_port());
    let tls_address = format!("127.0.0.1:{}", free_port());
    let member = certificates
        .mtls_member()
        .flag(format!(
            "--listen-metrics-urls=http://{plaintext_address},https://{tls_address}"
        ))
        .start()
        .await;

    let identity = certificates.client("prometheus");
    let config = client_config(&[certificates.issuer.pem()], Some(&identity));
    for (address, tls) in [(&plaintext_address, None), (&tls_address, Some(config))] {
        eventually("the metrics port responds", TIMEOUT, || async {
            let health = http_get(address, "/health", tls.clone()).await;
            ensure(
                health.contains("{\"health\":\"true\",\"reason\":\"\"}"),
                health,
            )
        })
        .await;
        let version_response = http_get(address, "/version", tls.clone()).await;
        assert!(version_response.contains("404"), "{version_response}");
    }

    let anonymous = client_config(&[certificates.issuer.pem()], None);
    let anonymous_response = http_get(&tls_address, "/health", Some(anonymous)).await;
    assert!(
        !anonymous_response.contains("health\":"),
        "{anonymous_response}"
    );
    drop(member);
}

#[tokio::test]
#[ignore = "needs external tools"]
async fn clients_connect_over_unix_sockets() {
    let certificates = Certificates::new();
    let dir = certificates.path();
    // clientv3 verifies the certificate against the socket's file name.
    let request = request("server").hosts(&["secure.sock"]);
    certificates.issuer.issue(dir, "server", request);
    let plaintext_url = format!("unix://{}", dir.join("plain.sock").display());
    let tls_url = format!("unixs://{}", dir.join("secure.sock").display());
    let member = certificates
        .member()
        .flag(format!("--listen-client-urls={plaintext_url},{tls_url}"))
        .flag(format!("--advertise-client-urls={plaintext_url},{tls_url}"))
        .start()
        .await;
    assert_ok(&etcdctl(&plaintext_url, None, None, "put a b"));
    let ca = Some(certificates.ca.as_path());
    let output = etcdctl(&tls_url, ca, None, "get a");
    assert_eq!(combined_output(&output), "a\nb\n");
    drop(member);
}

#[tokio::test]
async fn peers_connect_over_unix_sockets() {
    let dir = tempfile::tempdir().unwrap();
    let url = |index: usize| format!("unix://{}", dir.path().join(format!("{index}")).display());
    let peers: Vec<_> = (0..3)
        .map(|index| (format!("m{index}"), url(index)))
        .collect();
    let builders = (0..3).map(|index| {
        MemberBuilder::new(Binary::MetaStore)
            .name(&format!("m{index}"))
            .initial_cluster(peers.clone())
            .flag(format!("--listen-peer-urls={}", url(index)))
            .flag(format!("--initial-advertise-peer-urls={}", url(index)))
    });
    let members = start_members(builders).await;
    members[0].client().put("a", "b").await.unwrap();
    let (pair, _) = members[1].client().get("a").await.unwrap();
    assert_eq!(pair.unwrap().value, "b");
}

#[tokio::test]
async fn port_0_picks_and_logs_a_port() {
    let member = start_with_flags(
        server_under_test(),
        &["--listen-client-urls=http://127.0.0.1:0"],
    )
    .await;
    let line = wait_for_log(&member, &["serving client traffic insecurely"]).await;
    let line: serde_json::Value = serde_json::from_str(&line).unwrap();
    let address = line["address"].as_str().unwrap().to_owned();
    assert!(!address.ends_with(":0"), "{address}");
    let version = http_get(&address, "/version", None).await;
    assert!(version.contains("\"etcdserver\""), "{version}");
}

#[tokio::test]
async fn socket_reuse_port_lets_two_members_share_a_port() {
    let builder = MemberBuilder::new(server_under_test()).flag("--socket-reuse-port=true");
    let shared_port_flag = format!("--listen-client-urls=http://{}", builder.client_address());
    let first = builder.start().await;
    let second = MemberBuilder::new(server_under_test())
        .flag("--socket-reuse-port=true")
        .flag(&shared_port_flag)
        .start()
        .await;
    drop((first, second));
    let first = MemberBuilder::new(server_under_test());
    let used_port_flag = format!("--listen-client-urls=http://{}", first.client_address());
    let _first = first.start().await;
    let (status, log) = MemberBuilder::new(server_under_test())
        .flag(used_port_flag)
        .run_until_exit()
        .await;
    assert!(!status.success());
    assert!(log.contains("bind: address already in use"), "{log}");
    if server_under_test() == Binary::MetaStore {
        let unit = include_str!("../../../server/metastore/package/metastore.service");
        let status = status.code().unwrap();
        assert!(unit.contains(&format!("\nRestartPreventExitStatus={status}\n")));
    }
}

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const SETTINGS: [u8; 9] = [0, 0, 0, 4, 0, 0, 0, 0, 0];
const PING: [u8; 17] = [0, 0, 8, 6, 0, 0, 0, 0, 0, 1, 2, 3, 4, 5, 6, 7, 8];

/// Opens a connection and sends the HTTP/2 preface.
async fn connect_http2(address: &str) -> TcpStream {
    let mut stream = TcpStream::connect(address).await.unwrap();
    stream.write_all(PREFACE).await.unwrap();
    stream.write_all(&SETTINGS).await.unwrap();
    stream
}

/// Reads until the server closes the connection.
async fn read_to_end(mut stream: TcpStream) -> Vec<u8> {
    let mut bytes = Vec::new();
    let reading = stream.read_to_end(&mut bytes);
    let result = tokio::time::timeout(scaled_timeout(TIMEOUT), reading).await;
    assert!(result.is_ok(), "the server did not close the connection");
    bytes
}

fn contains(bytes: &[u8], needle: &[u8]) -> bool {
    bytes.windows(needle.len()).any(|window| window == needle)
}

#[tokio::test]
async fn clients_that_ping_too_often_are_disconnected() {
    let member = Member::start(server_under_test()).await;
    let mut stream = connect_http2(&member.address()).await;
    for _ in 0..6 {
        // The connection may already be closed.
        let _ = stream.write_all(&PING).await;
    }
    let response = read_to_end(stream).await;
    // GOAWAY with ENHANCE_YOUR_CALM and grpc-go's debug data.
    assert!(
        contains(&response, b"\0\0\0\x0btoo_many_pings"),
        "{response:?}"
    );

    // Three pings in a row are tolerated: the first is valid, and gRPC allows two violations ("ping
    // strikes").
    let mut stream = connect_http2(&member.address()).await;
    for _ in 0..3 {
        stream.write_all(&PING).await.unwrap();
    }
    let mut acks = 0;
    let mut bytes = Vec::new();
    while acks < 3 {
        let read = stream.read_buf(&mut bytes).await.unwrap();
        assert!(read > 0, "disconnected after {acks} acks");
        acks = bytes
            .windows(8)
            .filter(|window| *window == [1, 2, 3, 4, 5, 6, 7, 8])
            .count();
    }
}

#[tokio::test]
async fn clients_that_ignore_pings_are_disconnected() {
    let member = MemberBuilder::new(server_under_test())
        .flag("--grpc-keepalive-interval=1s")
        .flag("--grpc-keepalive-timeout=1s")
        .start()
        .await;
    let stream = connect_http2(&member.address()).await;
    let started = std::time::Instant::now();
    let bytes = read_to_end(stream).await;
    assert!(started.elapsed() >= Duration::from_secs(1));
    assert!(
        bytes.windows(4).any(|head| head == [0, 0, 8, 6]),
        "the server sent a ping"
    );
}

#[tokio::test]
async fn a_header_bomb_is_harmless() {
    let member = Member::start(Binary::MetaStore).await;
    let mut stream = connect_http2(&member.address()).await;

    // Add one long header to the HPACK dynamic table, then reference it many times.
    let value_bytes = 3000;
    let mut block = vec![0x40, 1, b'a', 0x7f];
    // The length as an HPACK integer: 127, then the rest in groups of seven bits.
    let mut rest = value_bytes - 127;
    while rest >= 128 {
        block.push(u8::try_from(rest % 128 + 128).unwrap());
        rest /= 128;
    }
    block.push(u8::try_from(rest).unwrap());
    block.extend(std::iter::repeat_n(b'x', value_bytes));
    block.extend(std::iter::repeat_n(0xbe, 12_000));

    let length = u32::try_from(block.len()).unwrap().to_be_bytes();
    let mut frame = vec![length[1], length[2], length[3], 1, 5, 0, 0, 0, 1];
    frame.extend(block);

    // The server may hang up before it has read everything.
    let _ = stream.write_all(&frame).await;
    let response = tokio::time::timeout(scaled_timeout(TIMEOUT), async {
        // Skip frames until the connection closes, or HEADERS, RST_STREAM or GOAWAY arrives.
        let mut header = [0; 9];
        while stream.read_exact(&mut header).await.is_ok() && !matches!(header[3], 1 | 3 | 7) {
            let length = u16::from_be_bytes([header[1], header[2]]);
            let _ = stream.read_exact(&mut vec![0; length.into()]).await;
        }
    })
    .await;

    assert!(
        response.is_ok(),
        "the server did not react to a header bomb"
    );
    member.client().put("a", "b").await.unwrap();
}

/// The TCP reset may arrive before the server accepts the connection, or while the server awaits
/// the TLS handshake.
#[tokio::test]
async fn reset_connections_are_logged_with_the_client_address() {
    let certificates = Certificates::new();
    let flag = |name: &str, path: &std::path::Path| format!("--peer-{name}={}", path.display());
    let member = certificates
        .member()
        .peer_tls()
        .flag(flag("cert-file", &certificates.server.cert))
        .flag(flag("key-file", &certificates.server.key))
        .start()
        .await;
    let builder = member.builder();
    for (address, endpoint) in [
        (builder.client_address(), "client"),
        (builder.peer_address(), "peer"),
    ] {
        let message = format!("rejected connection on {endpoint} endpoint");
        for _ in 0..20 {
            let stream = TcpStream::connect(&address).await.unwrap();
            let client_address = stream.local_addr().unwrap().to_string();
            stream.set_zero_linger().unwrap();
            drop(stream);
            wait_for_log(
                &member,
                &[&message, &client_address, "connection reset by peer"],
            )
            .await;
        }
    }
}
