//! The HTTP/2 frame layer between the socket and hyper. An input is
//! `mode ‖ size ‖ four chunk sizes ‖ frames`.
//!
//! The mode selects one of [`echo`], [`compare_with_hyper`] and [`serve_slow_client`]. Time is
//! virtual, so a lost wake-up fails at once.
#![no_main]

// Included by path, because the module is private and its crate pulls in most of the server's
// dependencies.
#[path = "../../../server/crates/grpc/src/http2/mod.rs"]
mod http2;
mod protocol {
    pub const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
}

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, Method, Request, Response, Uri};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper_util::rt::{TokioExecutor, TokioIo};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, duplex, split};
use tokio::time::{sleep, timeout};

use crate::http2::{FrameStream, PingEnforcer};
use crate::protocol::PREFACE;

const HEADER_BYTES: usize = 9;
const HEADERS_TYPE: u8 = 1;
const GOAWAY_TYPE: u8 = 7;
const PAYLOAD_BYTES_MAX: usize = 16 * 1024;
/// How much the frame layer may buffer for a client that does not read, in both directions
/// combined.
const BUFFERED_BYTES_MAX: usize = 256 * 1024;
/// The virtual clock advances only when all tasks are blocked, so this sleep ends once all tasks
/// are idle.
const UNTIL_IDLE: Duration = Duration::from_millis(1);
const LARGE_BYTES: usize = 1 << 20;

type Requests = Arc<Mutex<Vec<(Method, Uri, HeaderMap)>>>;

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    let &[mode, size, a, b, c, d, ref frames @ ..] = input else {
        return;
    };
    // Larger chunks for larger inputs keep each run short.
    let chunk_sizes =
        |bytes: usize| [a, b, c, d].map(|chunk| (usize::from(chunk) + 1) * (bytes / 1024 + 1));
    let run = async {
        match mode % 3 {
            0 => {
                let repetitions = if size == u8::MAX {
                    LARGE_BYTES / 2 / (frames.len() + 1)
                } else {
                    1
                };
                let sent = [PREFACE, &frames.repeat(repetitions)].concat();
                let chunked = echo(&sent, chunk_sizes(sent.len())).await;
                assert!(
                    chunked == echo(&sent, [LARGE_BYTES; 4]).await,
                    "the output depends on the chunking"
                );
            }
            1 => compare_with_hyper(frames, chunk_sizes(frames.len())).await,
            _ => {
                let body_bytes = usize::from(size) * usize::from(size);
                serve_slow_client(frames, chunk_sizes(frames.len() + body_bytes), body_bytes).await;
            }
        }
    };
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime
        .enable_time()
        .start_paused(true)
        .build()
        .expect("a runtime");
    runtime.block_on(async {
        timeout(Duration::from_secs(3600), run)
            .await
            .expect("deadlocked")
    });
});

/// Sends bytes through both directions of the layer. Only the payloads of HEADERS frames may
/// change, only an incomplete frame may be held back, and a client that does not read is blocked.
async fn echo(sent: &[u8], chunk_sizes: [usize; 4]) -> Vec<u8> {
    let (client, socket) = duplex(chunk_sizes[0]);
    let stream = FrameStream::new(socket, None);
    let mut inner = stream.clone();
    let server = stream.serve(async move {
        inner
            .read_exact(&mut [0; PREFACE.len()])
            .await
            .expect("the preface");
        let mut buffer = vec![0; chunk_sizes[1].min(PAYLOAD_BYTES_MAX)];
        while let bytes @ 1.. = inner.read(&mut buffer).await.expect("a read") {
            inner.write_all(&buffer[..bytes]).await.expect("a write");
        }
        inner.shutdown().await.expect("a shutdown");
        Ok(())
    });
    let (mut reader, mut writer) = split(client);
    let is_sent = Mutex::new(false);
    let send = async {
        send(&mut writer, sent, &chunk_sizes[2..]).await;
        *is_sent.lock() = true;
        writer.shutdown().await.expect("a shutdown");
    };
    let receive = async {
        sleep(UNTIL_IDLE).await;
        assert!(!*is_sent.lock() || sent.len() <= BUFFERED_BYTES_MAX + 2 * chunk_sizes[0]);
        receive(&mut reader).await
    };
    let (result, (), received) = tokio::join!(server, send, receive);
    result.expect("the echo does not fail");

    let mut rest = &received[..];
    for (frame, is_complete) in split_frames(&sent[PREFACE.len()..]) {
        let is_headers = frame.get(3) == Some(&HEADERS_TYPE);
        if !is_complete && rest.is_empty() {
            assert!(frame.len() < HEADER_BYTES + if is_headers { PAYLOAD_BYTES_MAX } else { 0 });
            break;
        }
        let echoed = rest.split_off(..frame.len()).expect("bytes are lost");
        let unchanged_bytes = if is_headers {
            HEADER_BYTES
        } else {
            frame.len()
        };
        assert!(
            echoed[..unchanged_bytes] == frame[..unchanged_bytes],
            "bytes have changed"
        );
    }
    assert!(rest.is_empty(), "bytes were added");
    received
}

/// Sends the same frames to hyper with and without the frame layer. The layer may make hyper accept
/// more requests, but must not lose or change a request that plain hyper accepts.
async fn compare_with_hyper(frames: &[u8], chunk_sizes: [usize; 4]) {
    let (plain_client, socket) = duplex(LARGE_BYTES);
    let plain_requests = Requests::default();
    tokio::spawn(run_hyper(socket, Arc::clone(&plain_requests), 10));
    let (layered_client, socket) = duplex(chunk_sizes[0]);
    let layered_requests = Requests::default();
    let stream = FrameStream::new(socket, None);
    tokio::spawn(
        stream
            .clone()
            .serve(run_hyper(stream, Arc::clone(&layered_requests), 10)),
    );
    let [mut to_plain, mut to_layered] = [plain_client, layered_client].map(|client| {
        let (mut reader, writer) = split(client);
        tokio::spawn(async move { receive(&mut reader).await });
        writer
    });
    // Send one frame at a time, or an error in a later frame could close the connection before a
    // request is recorded.
    for frame in [PREFACE]
        .into_iter()
        .chain(split_frames(frames).map(|(frame, _)| frame))
    {
        let is_open = send(&mut to_plain, frame, &[LARGE_BYTES]).await;
        send(&mut to_layered, frame, &chunk_sizes[1..]).await;
        sleep(UNTIL_IDLE).await;
        let (plain, layered) = (plain_requests.lock().pop(), layered_requests.lock().pop());
        if !is_open || plain.is_none() && layered.is_some() {
            return;
        }
        assert_eq!(plain, layered);
    }
}

/// Serves a client that starts reading late. The connection must terminate, and a client that pings
/// too often must get complete frames followed by a GOAWAY.
async fn serve_slow_client(frames: &[u8], chunk_sizes: [usize; 4], body_bytes: usize) {
    let (client, socket) = duplex(chunk_sizes[0]);
    let pings = PingEnforcer::new(Duration::from_secs(3600));
    let _open_request = pings.open_requests().upgrade();
    let stream = FrameStream::new(socket, Some(pings));
    let server = stream
        .clone()
        .serve(run_hyper(stream, Requests::default(), body_bytes));
    let (mut reader, mut writer) = split(client);
    let send = async {
        send(&mut writer, &[PREFACE, frames].concat(), &chunk_sizes[1..]).await;
        sleep(2 * UNTIL_IDLE).await;
        writer.shutdown().await.expect("a shutdown");
    };
    let receive = async {
        sleep(UNTIL_IDLE).await;
        receive(&mut reader).await
    };
    let (result, (), received) = tokio::join!(server, send, receive);
    // After an error in hyper, the remaining output is not sent.
    if result
        .as_ref()
        .is_err_and(|error| error.to_string() != "too_many_pings")
    {
        return;
    }
    let (last, is_complete) = split_frames(&received).last().expect("a SETTINGS frame");
    assert!(is_complete, "truncated frame");
    assert!(result.is_ok() || last[3] == GOAWAY_TYPE && last.ends_with(b"too_many_pings"));
}

/// Serves a hyper connection that records requests and responds with a body of this size.
async fn run_hyper(
    socket: impl AsyncRead + AsyncWrite + Unpin,
    requests: Requests,
    body_bytes: usize,
) -> hyper::Result<()> {
    static BODY: [u8; 1 << 16] = [0; 1 << 16];
    let service = hyper::service::service_fn(move |request: Request<Incoming>| {
        let (head, _) = request.into_parts();
        requests.lock().push((head.method, head.uri, head.headers));
        let body = Full::new(Bytes::from_static(&BODY[..body_bytes]));
        std::future::ready(Ok::<_, Infallible>(Response::new(body)))
    });
    hyper::server::conn::http2::Builder::new(TokioExecutor::new())
        .auto_date_header(false)
        .max_header_list_size(64 * 1024)
        .serve_connection(TokioIo::new(socket), service)
        .await
}

/// Writes in chunks of these sizes. Returns whether the connection is still open.
async fn send(
    writer: &mut (impl AsyncWrite + Unpin),
    mut bytes: &[u8],
    chunk_sizes: &[usize],
) -> bool {
    let mut chunk_sizes = chunk_sizes.iter().cycle();
    while let Some(size) = chunk_sizes.next().filter(|_| !bytes.is_empty()) {
        let chunk;
        (chunk, bytes) = bytes.split_at(bytes.len().min(*size));
        if writer.write_all(chunk).await.is_err() {
            return false;
        }
        tokio::task::yield_now().await;
    }
    true
}

async fn receive(reader: &mut (impl AsyncRead + Unpin)) -> Vec<u8> {
    let mut received = Vec::new();
    reader
        .read_to_end(&mut received)
        .await
        .expect("a pipe does not fail");
    received
}

/// Splits a byte stream into frames, and reports whether each is complete.
fn split_frames(mut bytes: &[u8]) -> impl Iterator<Item = (&[u8], bool)> {
    std::iter::from_fn(move || {
        let length = match *bytes {
            [] => return None,
            [a, b, c, ..] => HEADER_BYTES + u32::from_be_bytes([0, a, b, c]) as usize,
            _ => HEADER_BYTES,
        };
        let frame = bytes.split_off(..length.min(bytes.len()))?;
        Some((frame, frame.len() == length))
    })
}
