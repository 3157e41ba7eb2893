//! Validation of the HTTP method and the `grpc-timeout` header before a gRPC request reaches a
//! service.

use bytes::Bytes;
use http::{HeaderMap, Request};

use super::*;

const RANGE: &str = "/etcdserverpb.KV/Range";
/// A framed Range request for the key `a`.
const MESSAGE: &[u8] = &[0, 0, 0, 0, 3, 0x0a, 1, b'a'];
/// Valid and invalid values of `grpc-timeout`.
const TIMEOUTS: [&str; 11] = [
    "5S",
    "1H",
    "1n",
    "0m",
    "",
    "n",
    "123456789n",
    "10",
    "-1S",
    "1.5S",
    "one",
];

/// Sends one request on a new connection. Describes the HTTP status, and the gRPC status and
/// message.
async fn send(member: &Member, method: &str, timeout: Option<&str>) -> String {
    let stream = tokio::net::TcpStream::connect(member.address())
        .await
        .unwrap();
    let (mut client, connection) = h2::client::handshake(stream).await.unwrap();
    let connection = tokio::spawn(connection);

    let mut request = Request::builder()
        .method(method)
        .uri(format!("http://{}{RANGE}", member.address()))
        .header("content-type", "application/grpc")
        .header("te", "trailers");
    if let Some(timeout) = timeout {
        request = request.header("grpc-timeout", timeout);
    }
    let (response, mut body) = client
        .send_request(request.body(()).unwrap(), false)
        .unwrap();
    // A rejected stream may be reset before its body is sent.
    let _ = body.send_data(Bytes::from_static(MESSAGE), true);

    let (head, mut body) = response.await.unwrap().into_parts();
    let mut description = format!("{} {:?}", head.status, head.headers.get("content-type"));
    if head.headers.contains_key("date") {
        description.push_str(" with a date");
    }

    let mut body_len = 0;
    while let Some(Ok(data)) = body.data().await {
        body_len += data.len();
    }
    let trailers = body.trailers().await.ok().flatten().unwrap_or_default();
    description.push_str(&format!(
        " {} a body",
        if body_len > 0 { "with" } else { "without" }
    ));
    for headers in [&head.headers, &trailers] {
        description.push_str(&grpc_fields(headers));
    }

    connection.abort();
    description
}

fn grpc_fields(headers: &HeaderMap) -> String {
    let mut description = String::new();
    for name in ["grpc-status", "grpc-message"] {
        let Some(value) = headers.get(name).filter(|value| !value.is_empty()) else {
            continue;
        };
        // Servers may escape more characters than they have to.
        let text = value
            .to_str()
            .unwrap()
            .replace("%20", " ")
            .replace("%22", "\"");
        description.push_str(&format!(" {name}={text}"));
    }
    description
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn grpc_method_and_timeout_validation_matches_etcd() {
    with_test_timeout(async {
        let members = start_both(&[]).await;
        let mut transcripts = Vec::new();
        for member in &members {
            let mut transcript = Vec::new();
            for method in ["POST", "GET", "PUT", "DELETE"] {
                for timeout in std::iter::once(None).chain(TIMEOUTS.map(Some)) {
                    let response = send(member, method, timeout).await;
                    transcript.push(format!("{method} {timeout:?}: {response}"));
                }
            }
            transcripts.push(transcript);
        }
        assert_equal_transcripts(&transcripts[0], &transcripts[1]);
        assert!(transcripts[0][0].contains("with a body"));
    })
    .await;
}

/// A gRPC proxy's rules for etcd need not cover the JSON gateway.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn http2_without_tls_reaches_only_grpc() {
    with_test_timeout(async {
        for member in start_both(&[]).await {
            member.client().put("a", "value").await.unwrap();
            let stream = tokio::net::TcpStream::connect(member.address());
            let (mut client, connection) =
                h2::client::handshake(stream.await.unwrap()).await.unwrap();
            tokio::spawn(connection);

            let request = Request::post(format!("http://{}/v3/kv/deleterange", member.address()));
            let (response, mut body) = client
                .send_request(request.body(()).unwrap(), false)
                .unwrap();
            // A rejected stream may be reset before its body is sent.
            let _ = body.send_data(Bytes::from_static(br#"{"key":"YQ=="}"#), true);

            assert_eq!(response.await.unwrap().status(), 415);
            assert!(member.client().get("a").await.unwrap().0.is_some());
        }
    })
    .await;
}
