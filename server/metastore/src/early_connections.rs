//! Connections that arrive before the member is ready, or while it has withdrawn.
//!
//! Browsers and probes are served immediately, so that the web UI can show what the member is waiting for.
//! gRPC connections are held before the handshake, which makes their clients send requests to other
//! members.

use std::time::Duration;

use metastore_member::Member;
use metastore_network::sockets::{DetachedSocket, StreamSocket};
use tokio::net::TcpStream;

/// A held connection is closed after this time, because its client may be gone. gRPC clients
/// reconnect after 20 seconds.
const HOLD_TIMEOUT: Duration = Duration::from_secs(60);
/// For this long after a withdrawal, a load balancer may still pick this member. A connection is
/// then held only briefly, so that its client soon tries another.
const LOAD_BALANCER_DELAY: Duration = Duration::from_secs(20);
const BRIEF_HOLD_TIMEOUT: Duration = Duration::from_millis(500);
/// Enough for a request line, and for a TLS `ClientHello` with post-quantum key shares.
const PEEK_BYTES: usize = 4096;
/// The first message may arrive in several segments. `peek` cannot wait for more data, so it is
/// repeated.
const PEEK_ATTEMPTS: usize = 5;
const PEEK_INTERVAL: Duration = Duration::from_millis(200);

/// Whether new connections must pass [`admit`].
pub fn are_held(member: &Member) -> bool {
    !*member.ready.borrow() || member.withdrawal.borrow().is_some()
}

/// Returns the connection as soon as it may be served, or `None` if it is to be closed.
pub async fn admit(socket: StreamSocket, member: &Member) -> Option<DetachedSocket> {
    let (mut ready, mut withdrawal) = (member.ready.subscribe(), member.withdrawal.subscribe());
    let timeout = match &*withdrawal.borrow() {
        Some(withdrawal) if withdrawal.since.elapsed() < LOAD_BALANCER_DELAY => BRIEF_HOLD_TIMEOUT,
        _ => HOLD_TIMEOUT,
    };

    // These cannot fail while `member` holds the senders.
    let is_serving = async {
        let _ = ready.wait_for(|is_ready| *is_ready).await;
        let _ = withdrawal.wait_for(Option::is_none).await;
    };
    let is_browser = async {
        match &socket {
            StreamSocket::Tcp(stream, _) => offers_http1(stream).await,
            StreamSocket::Unix(_) => false,
        }
    };
    tokio::select! {
        () = is_serving => {}
        true = is_browser => {}
        () = tokio::time::sleep(timeout) => return None,
    }
    socket.detach().ok()
}

/// Whether the client offers HTTP/1.1, in its request line or in the ALPN list of its
/// `ClientHello`. gRPC clients offer only HTTP/2.
async fn offers_http1(stream: &TcpStream) -> bool {
    const PROTOCOL: &[u8] = b"http/1.1";
    let mut buffer = vec![0; PEEK_BYTES];
    for _ in 0..PEEK_ATTEMPTS {
        let Ok(length) = stream.peek(&mut buffer).await else {
            break;
        };
        if buffer[..length]
            .windows(PROTOCOL.len())
            .any(|bytes| bytes.eq_ignore_ascii_case(PROTOCOL))
        {
            return true;
        }
        tokio::time::sleep(PEEK_INTERVAL).await;
    }
    false
}
