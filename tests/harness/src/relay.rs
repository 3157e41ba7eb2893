//! A TCP proxy that injects latency, bandwidth limits and partitions between local processes.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::BytesMut;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep_until};

use crate::member::free_port;

/// The number of bytes that the relay reads at once. A slow link delivers a chunk once its last
/// byte would have arrived.
const CHUNK_BYTES: usize = 16 * 1024;
/// Maximum number of chunks in flight.
const CHUNKS_MAX: usize = 4096;
/// Socket receive buffer. By default the kernel buffers megabytes, which would delay everything
/// sent later.
const RECEIVE_BUFFER_BYTES: u32 = 64 * 1024;
/// How late a timer may fire. The bandwidth calculation compensates for this delay.
const TIMER_SLACK: Duration = Duration::from_millis(2);

/// Properties of one direction of a link.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Direction {
    /// One-way latency.
    pub latency: Duration,
    /// Bandwidth per connection. `None` is unlimited.
    pub bytes_per_second: Option<u32>,
    /// Holds back all data without closing the connection. The data is delivered once this flag is
    /// cleared.
    pub is_blackholed: bool,
}

/// A link, as seen from the client (the side that connects).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Link {
    /// Client to server.
    pub requests: Direction,
    /// Server to client.
    pub responses: Direction,
    /// Resets existing connections and refuses new ones.
    pub refuses_connections: bool,
    /// New connections hang, as behind a firewall that only passes established ones.
    pub established_only: bool,
    /// Stalls a connection permanently once one side sends this many bytes at once, like an MTU
    /// black hole.
    pub stalls_at_bytes: Option<usize>,
}

impl Link {
    /// A symmetric link.
    pub fn symmetric(direction: Direction) -> Self {
        Self {
            requests: direction,
            responses: direction,
            ..Self::default()
        }
    }

    /// A link with this round-trip time.
    pub fn with_round_trip(time: Duration) -> Self {
        Self::symmetric(Direction {
            latency: time / 2,
            ..Direction::default()
        })
    }

    /// A link with limited bandwidth.
    pub fn with_bandwidth(bytes_per_second: u32) -> Self {
        Self::symmetric(Direction {
            bytes_per_second: Some(bytes_per_second),
            ..Direction::default()
        })
    }

    /// A link that delivers nothing, like an unplugged cable.
    pub fn blackholed() -> Self {
        Self::symmetric(Direction {
            is_blackholed: true,
            ..Direction::default()
        })
    }
}

/// A listener that forwards connections to a target address over a simulated [`Link`].
#[derive(Debug)]
pub struct Relay {
    address: SocketAddr,
    link: watch::Sender<Link>,
    accept_task: JoinHandle<()>,
}

impl Relay {
    /// Starts a relay that forwards to `target`, given as `ip:port`.
    pub fn start(target: &str, link: Link) -> Self {
        let target = target.parse().expect("a valid address");
        let address = SocketAddr::from(([127, 0, 0, 1], free_port()));
        let listener = listen(address).expect("the port is free");
        let link = watch::Sender::new(link);
        let accept_task = tokio::spawn(accept(listener, address, target, link.subscribe()));
        Self {
            address,
            link,
            accept_task,
        }
    }

    /// `host:port` of the relay.
    pub fn address(&self) -> String {
        self.address.to_string()
    }

    /// Changes the link for new and existing connections.
    pub fn set(&self, link: Link) {
        self.link.send_replace(link);
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.accept_task.abort();
    }
}

async fn accept(
    mut listener: TcpListener,
    address: SocketAddr,
    target: SocketAddr,
    mut link: watch::Receiver<Link>,
) {
    loop {
        let connection_link = link.clone();
        tokio::select! {
            _ = link.wait_for(|link| link.refuses_connections) => {}
            Ok((client, _)) = listener.accept() => {
                tokio::spawn(proxy(client, target, connection_link));
                continue;
            }
        }
        drop(listener);
        if link
            .wait_for(|link| !link.refuses_connections)
            .await
            .is_err()
        {
            return;
        }
        listener = listen(address).expect("the port is still free");
    }
}

/// Creates a socket with a small receive buffer, which accepted sockets inherit.
fn socket() -> io::Result<TcpSocket> {
    let socket = TcpSocket::new_v4()?;
    socket.set_recv_buffer_size(RECEIVE_BUFFER_BYTES)?;
    Ok(socket)
}

fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = socket()?;
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(1024)
}

/// Proxies a connection until it closes or the relay is dropped.
async fn proxy(mut client: TcpStream, target: SocketAddr, mut link: watch::Receiver<Link>) {
    if link.borrow().established_only {
        let _ = link.wait_for(|link| !link.established_only).await;
        return;
    }
    let socket = socket().expect("a file descriptor is available");
    let Ok(mut server) = socket.connect(target).await else {
        // A reset is the closest that we can get to "connection refused" after accepting.
        let _ = client.set_zero_linger();
        return;
    };
    let _ = (client.set_nodelay(true), server.set_nodelay(true));
    {
        let (from_client, to_client) = client.split();
        let (from_server, to_server) = server.split();
        let requests = link.clone();
        let responses = link.clone();
        tokio::select! {
            _ = async { tokio::join!(
                forward(from_client, to_server, requests, |link| link.requests),
                forward(from_server, to_client, responses, |link| link.responses),
            ) } => return,
            // An error means that the relay is gone.
            _ = link.wait_for(|link| link.refuses_connections) => {}
        }
    }
    let _ = (client.set_zero_linger(), server.set_zero_linger());
}

/// Forwards one direction until the sender closes it.
async fn forward(
    mut from: ReadHalf<'_>,
    mut to: WriteHalf<'_>,
    link: watch::Receiver<Link>,
    direction: fn(&Link) -> Direction,
) {
    let (sender, mut in_flight) = mpsc::channel::<(Instant, BytesMut)>(CHUNKS_MAX);
    let mut delivery_link = link.clone();

    let receive = async move {
        let mut busy_until = Instant::now();
        loop {
            let mut chunk = BytesMut::with_capacity(CHUNK_BYTES);
            if !matches!(from.read_buf(&mut chunk).await, Ok(1..)) {
                return;
            }
            if link
                .borrow()
                .stalls_at_bytes
                .is_some_and(|bytes| chunk.len() >= bytes)
            {
                let _ = tokio::io::copy(&mut from, &mut tokio::io::sink()).await;
                return;
            }

            let Direction {
                latency,
                bytes_per_second,
                ..
            } = direction(&link.borrow());
            let now = Instant::now();
            busy_until = match bytes_per_second {
                None => now,
                Some(rate) => {
                    let transmission_time =
                        Duration::from_secs_f64(chunk.len() as f64 / f64::from(rate));
                    busy_until.max(now - TIMER_SLACK) + transmission_time
                }
            };

            sleep_until(busy_until).await;
            if sender.send((busy_until + latency, chunk)).await.is_err() {
                return;
            }
        }
    };

    let deliver = async move {
        while let Some((arrival, chunk)) = in_flight.recv().await {
            sleep_until(arrival).await;
            let unblocked = delivery_link.wait_for(|link| !direction(link).is_blackholed);
            if unblocked.await.is_err() || to.write_all(&chunk).await.is_err() {
                return;
            }
        }
        let _ = to.shutdown().await;
    };

    tokio::join!(receive, deliver);
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROUND_TRIP: Duration = Duration::from_millis(100);
    const BYTES_PER_SECOND: u32 = 1_000_000;
    const SENT_BYTES: usize = 300_000;

    async fn start_echo_relay() -> Relay {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let target = listener.local_addr().unwrap().to_string();
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                tokio::spawn(async move {
                    let (mut from, mut to) = stream.split();
                    let _ = tokio::io::copy(&mut from, &mut to).await;
                });
            }
        });
        Relay::start(&target, Link::default())
    }

    async fn echo(stream: &mut TcpStream, bytes: usize) -> io::Result<Duration> {
        let started = Instant::now();
        let (mut from, mut to) = stream.split();
        let sent = vec![7; bytes];
        let mut received = vec![0; bytes];
        tokio::try_join!(to.write_all(&sent), from.read_exact(&mut received))?;
        assert_eq!(sent, received);
        Ok(started.elapsed())
    }

    #[tokio::test]
    async fn injects_latency_bandwidth_limits_and_partitions() {
        let relay = start_echo_relay().await;
        let mut stream = TcpStream::connect(relay.address()).await.unwrap();
        relay.set(Link::with_round_trip(ROUND_TRIP));
        assert!(echo(&mut stream, 1).await.unwrap() >= ROUND_TRIP);

        relay.set(Link::with_bandwidth(BYTES_PER_SECOND));
        let expected = Duration::from_secs_f64(SENT_BYTES as f64 / f64::from(BYTES_PER_SECOND));
        assert!(echo(&mut stream, SENT_BYTES).await.unwrap() >= expected - TIMER_SLACK);

        relay.set(Link::blackholed());
        tokio::select! {
            response = echo(&mut stream, 1) => panic!("{response:?}"),
            () = tokio::time::sleep(ROUND_TRIP) => relay.set(Link::default()),
        }
        let mut delayed = [0];
        stream.read_exact(&mut delayed).await.unwrap();
        assert_eq!(delayed, [7]);

        relay.set(Link {
            refuses_connections: true,
            ..Link::default()
        });
        let reset = stream.read_exact(&mut delayed).await.unwrap_err();
        assert_eq!(reset.kind(), io::ErrorKind::ConnectionReset);
        crate::eventually(
            "new connections are refused",
            Duration::from_secs(10),
            || async {
                match TcpStream::connect(relay.address()).await {
                    Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => Ok(()),
                    other => Err(format!("{other:?}")),
                }
            },
        )
        .await;
        relay.set(Link::default());
        crate::eventually(
            "the relay listens again",
            Duration::from_secs(10),
            || async {
                let connected = TcpStream::connect(relay.address()).await;
                connected.map(drop).map_err(|error| error.to_string())
            },
        )
        .await;
    }
}
