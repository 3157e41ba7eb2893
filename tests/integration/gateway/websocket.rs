//! WebSocket connections to the gateway, with hand-built frames.

use metastore_tests::raw_http::{HttpRequest, HttpStream};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::json::normalize;
use super::*;
use crate::support::start_with_flags;

fn handshake(path: &str) -> HttpRequest {
    versioned_handshake(path, "13")
}

fn versioned_handshake(path: &str, version: &str) -> HttpRequest {
    HttpRequest::new("GET", path)
        .header("Connection", "Upgrade")
        .header("Upgrade", "websocket")
        .header("Sec-WebSocket-Version", version)
        .header("Sec-WebSocket-Key", "dGhlIHNhbXBsZSBub25jZQ==")
}

async fn send(stream: &mut HttpStream, text: &str) {
    let length = u8::try_from(text.len()).unwrap();
    assert!(length < 126, "extended payload lengths are not supported");
    let mask = [1, 2, 3, 4];
    let mut frame = vec![0x81, 0x80 | length];
    frame.extend(mask);
    frame.extend(
        text.bytes()
            .zip(mask.iter().cycle())
            .map(|(byte, mask)| byte ^ mask),
    );
    stream.reader.write_all(&frame).await.unwrap();
}

/// Returns the next text frame, or `None` if the server closes the connection.
async fn receive(stream: &mut HttpStream) -> Option<String> {
    let read_frame = async {
        let mut head = [0; 2];
        stream.reader.read_exact(&mut head).await.ok()?;
        if head[0] & 0x0f != 1 {
            return None;
        }
        let length = match head[1] {
            126 => usize::from(stream.reader.read_u16().await.ok()?),
            127 => usize::try_from(stream.reader.read_u64().await.ok()?).ok()?,
            short => usize::from(short),
        };
        let mut text = vec![0; length];
        stream.reader.read_exact(&mut text).await.ok()?;
        Some(String::from_utf8(text).unwrap())
    };
    tokio::time::timeout(scaled_timeout(Duration::from_secs(20)), read_frame)
        .await
        .expect("a frame in time")
}

async fn transcript(member: &Member) -> Vec<String> {
    let address = member.address();
    let mut transcript = Vec::new();
    let mut stream = handshake("/v3/watch").open(&address).await;
    transcript.push(format!(
        "{} {:?}",
        stream.status,
        stream.header("sec-websocket-accept")
    ));
    send(&mut stream, r#"{"create_request":{"key":"YQ=="}}"#).await;
    transcript.extend(receive(&mut stream).await);
    member.client().put("a", "1").await.unwrap();
    transcript.extend(receive(&mut stream).await);
    send(
        &mut stream,
        r#"{"create_request":{"key":"Yg==","watch_id":9}}"#,
    )
    .await;
    transcript.extend(receive(&mut stream).await);
    send(&mut stream, r#"{"cancel_request":{"watch_id":9}}"#).await;
    transcript.extend(receive(&mut stream).await);
    drop(stream);

    let request =
        handshake("/v3/lease/keepalive").header("Sec-WebSocket-Protocol", "Bearer, token");
    let mut stream = request.open(&address).await;
    transcript.push(format!(
        "{} {:?}",
        stream.status,
        stream.header("sec-websocket-protocol")
    ));
    send(&mut stream, r#"{"ID":"1"}"#).await;
    transcript.extend(receive(&mut stream).await);
    drop(stream);

    let mut stream = handshake("/v3/nothing").open(&address).await;
    transcript.push(stream.status.to_string());
    transcript.extend(receive(&mut stream).await);
    transcript.push(format!("closed: {}", receive(&mut stream).await.is_none()));
    let bad_version_handshake = versioned_handshake("/v3/watch", "12");
    transcript.push(format!(
        "{:?}",
        bad_version_handshake.send(&address).await.status
    ));
    transcript
        .iter()
        .map(|text| normalize(text, &address))
        .collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn websockets_match_etcd() {
    with_test_timeout(async {
        let [etcd, ours] = start_both(&[]).await;
        assert_equal_transcripts(&transcript(&etcd).await, &transcript(&ours).await);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn disallowed_origins_cannot_write_or_open_a_websocket() {
    with_test_timeout(async {
        let member =
            start_with_flags(Binary::MetaStore, &["--cors=https://good.example:443"]).await;
        let address = member.address();
        // Browsers send this without a CORS preflight.
        let put = HttpRequest::new("POST", "/v3/kv/put")
            .header("Content-Type", "text/plain")
            .body(r#"{"key":"YQ==","value":"Yg=="}"#);
        let same_origin = format!("http://{address}");
        for (origin, is_allowed) in [
            ("https://evil.example", false),
            ("http://good.example", false),
            ("null", false),
            ("https://good.example", true),
            (same_origin.as_str(), true),
        ] {
            let put_response = put.clone().header("Origin", origin).send(&address).await;
            let upgrade = handshake("/v3/watch").header("Origin", origin);
            let upgrade = upgrade.open(&address).await;
            let expected = if is_allowed { (200, 101) } else { (403, 403) };
            assert_eq!((put_response.status, upgrade.status), expected, "{origin}");
            let stored = member.client().get("a").await.unwrap().0;
            assert_eq!(stored.is_some(), is_allowed, "{origin}");
        }
    })
    .await;
}
