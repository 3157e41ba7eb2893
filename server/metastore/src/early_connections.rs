//! Connections that arrive before the member is ready, or while it has stopped serving clients
//! because its storage is stalled.
//!
//! Browsers and probes are served immediately, so that the web UI can show what the member is
//! waiting for. gRPC connections are held before the handshake, which makes their clients send
//! requests to other members.
//!
//! During a storage stall, the member declines a held connection before the client's connect
//! timeout expires, and the client immediately opens a new one. A connection is therefore always
//! waiting when the member resumes serving.

use std::time::Duration;

use metastore_grpc::connection::Reception;
use metastore_member::Member;
use metastore_network::sockets::{DetachedSocket, StreamSocket};
use tokio::net::TcpStream;

/// Until the member is ready, a held connection is closed after this time, because its client may
/// be gone. gRPC clients reconnect after 20 seconds.
const STARTUP_HOLD_TIMEOUT: Duration = Duration::from_secs(60);
/// During a storage stall, a held connection is declined after this time. It is well below gRPC's
/// connect timeout of 20 seconds, but long enough that the repeated handshakes of many clients cost
/// little.
const STALLED_HOLD_TIMEOUT: Duration = Duration::from_secs(5);
/// For this long after a storage stall begins, a load balancer may still pick this member. A
/// connection is then held only briefly, so that its client soon tries another member.
const LOAD_BALANCER_DELAY: Duration = Duration::from_secs(20);
const BRIEF_HOLD_TIMEOUT: Duration = Duration::from_secs(1);
/// Enough for a request line, and for a TLS `ClientHello` with post-quantum key shares.
const PEEK_BYTES: usize = 4096;
/// The first message may arrive in several segments. `peek` cannot wait for more data, so it is
/// repeated.
const PEEK_ATTEMPTS: usize = 5;
const PEEK_INTERVAL: Duration = Duration::from_millis(200);

/// Whether new connections must pass [`admit`].
pub fn are_held(member: &Member) -> bool {
    !*member.ready.borrow() || member.storage_stall.borrow().is_some()
}

/// Holds a connection until the member serves clients or the hold times out. Returns the connection
/// and whether to serve or decline it, or `None` if the caller should close it.
pub async fn admit(socket: StreamSocket, member: &Member) -> Option<(DetachedSocket, Reception)> {
    let mut ready = member.ready.subscribe();
    let mut stall = member.storage_stall.subscribe();
    let stalled_for = stall.borrow().as_ref().map(|it| it.since.elapsed());
    let timeout = match stalled_for {
        Some(time) if time < LOAD_BALANCER_DELAY => BRIEF_HOLD_TIMEOUT,
        Some(_) => STALLED_HOLD_TIMEOUT,
        None => STARTUP_HOLD_TIMEOUT,
    };

    // These cannot fail while `member` holds the senders.
    let is_serving = async {
        let _ = ready.wait_for(|is_ready| *is_ready).await;
        let _ = stall.wait_for(Option::is_none).await;
    };
    let is_browser = async {
        match &socket {
            StreamSocket::Tcp(stream, _) => offers_http1(stream).await,
            StreamSocket::Unix(_) => false,
        }
    };
    let reception = tokio::select! {
        () = is_serving => Reception::Serve,
        true = is_browser => Reception::Serve,
        () = tokio::time::sleep(timeout) => stalled_for.and(Some(Reception::Decline))?,
    };
    Some((socket.detach().ok()?, reception))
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
