//! The simulated network: byte streams that can be delayed, partitioned and reset.
//!
//! As with TCP, a partition delays bytes but loses none: they arrive after it heals, or the
//! connection is reset.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use futures::future::BoxFuture;
use metastore_consensus::{
    BoxedStream, Connector, InboundStream, Listener, Negotiation, PEER_MAGIC, PeerAddress,
};
use parking_lot::Mutex;
use rand::SeedableRng;
use rand::rngs::StdRng;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};
use tokio::sync::mpsc;

use crate::conditions::Conditions;
use crate::replay;

/// Bytes in flight per direction before the sender blocks.
const PIPE_BYTES_MAX: usize = 256 * 1024;
/// The retry interval for connection attempts that get no response.
const CONNECT_INTERVAL: Duration = Duration::from_millis(10);

/// The network of one simulation. Clones share its state.
#[derive(Clone)]
pub(crate) struct Network {
    state: Arc<Mutex<State>>,
}

struct State {
    random: StdRng,
    now: u64,
    conditions: Conditions,
    /// When each member's link is next free, in ticks.
    link_free_at: BTreeMap<u64, f64>,
    /// A member whose links are slow, and the ticks that each direction takes longer.
    slow_member: Option<(u64, u64)>,
    /// One-way partitions, as (from, to) pairs.
    partitions: BTreeSet<(u64, u64)>,
    /// The (from, to) pairs between which new connections fail. Those opened by `to` still work.
    blocked_dials: BTreeMap<(u64, u64), DialFailure>,
    /// Members that have lost power, and so never close their connections.
    powered_off: BTreeSet<u64>,
    listeners: BTreeMap<u64, mpsc::UnboundedSender<Stream>>,
    pipes: BTreeMap<u64, Pipe>,
    next_pipe: u64,
}

/// What a member sees when it dials a blocked peer.
#[derive(Clone, Copy, Debug)]
pub(crate) enum DialFailure {
    /// The connection is refused, as if the peer's port had changed.
    Refused,
    /// Nothing responds, as behind a firewall that drops packets.
    Dropped,
}

/// One direction of a connection.
#[derive(Default)]
struct Pipe {
    /// The member that opened the connection.
    opened_by: u64,
    from: u64,
    to: u64,
    chunks: VecDeque<(u64, Vec<u8>)>,
    bytes: usize,
    /// Whether the writer has closed the pipe. The reader sees EOF after the remaining data.
    closed: bool,
    reader_dropped: bool,
    is_reset: bool,
    /// Number of streams (at most two) that still use this pipe.
    open_ends: u8,
    reader: Option<Waker>,
    writer: Option<Waker>,
}

impl Pipe {
    fn new(opened_by: u64, from: u64, to: u64) -> Self {
        Self {
            opened_by,
            from,
            to,
            open_ends: 2,
            ..Self::default()
        }
    }

    fn abort(&mut self) {
        self.is_reset = true;
        self.wake();
    }

    fn wake(&mut self) {
        for waker in self.reader.take().into_iter().chain(self.writer.take()) {
            waker.wake();
        }
    }
}

impl Network {
    pub(crate) fn new(seed: u64, conditions: Conditions) -> Self {
        Self {
            state: Arc::new(Mutex::new(State {
                random: StdRng::seed_from_u64(seed),
                now: 0,
                conditions,
                link_free_at: BTreeMap::new(),
                slow_member: None,
                partitions: BTreeSet::new(),
                blocked_dials: BTreeMap::new(),
                powered_off: BTreeSet::new(),
                listeners: BTreeMap::new(),
                pipes: BTreeMap::new(),
                next_pipe: 0,
            })),
        }
    }

    /// Advances the clock and wakes readers whose data has arrived.
    pub(crate) fn tick(&self, now: u64) {
        let mut state = self.state.lock();
        let State {
            now: clock,
            partitions,
            pipes,
            ..
        } = &mut *state;
        *clock = now;
        for pipe in pipes.values_mut() {
            let arrived = pipe
                .chunks
                .front()
                .is_some_and(|(arrives_at, _)| *arrives_at <= now);
            if (arrived || pipe.closed)
                && !partitions.contains(&(pipe.from, pipe.to))
                && let Some(waker) = pipe.reader.take()
            {
                waker.wake();
            }
        }
    }

    /// Delays all traffic from and to a member, and no other.
    pub(crate) fn slow_down(&self, member: u64, ticks: u64) {
        self.state.lock().slow_member = Some((member, ticks));
    }

    pub(crate) fn partition(&self, from: u64, to: u64) {
        self.state.lock().partitions.insert((from, to));
    }

    /// Makes `from` unable to open connections to `to`, and resets those that it has opened. Allows
    /// the opposite direction again, so that one of the two always works.
    pub(crate) fn block_dials(&self, from: u64, to: u64, failure: DialFailure) {
        let mut state = self.state.lock();
        state.blocked_dials.remove(&(to, from));
        state.blocked_dials.insert((from, to), failure);
        for pipe in state.pipes.values_mut() {
            if pipe.opened_by == from && [pipe.from, pipe.to].contains(&to) {
                pipe.abort();
            }
        }
    }

    /// Undoes all calls of [`Self::block_dials`]. [`Self::heal_all`] does not.
    pub(crate) fn allow_all_dials(&self) {
        self.state.lock().blocked_dials.clear();
    }

    /// Whether traffic flows in both directions.
    pub(crate) fn is_connected(&self, one: u64, other: u64) -> bool {
        let partitions = &self.state.lock().partitions;
        !partitions.contains(&(one, other)) && !partitions.contains(&(other, one))
    }

    /// Heals a partition. With `reset`, also resets the connections between the two members.
    pub(crate) fn heal(&self, from: u64, to: u64, reset: bool) {
        let mut state = self.state.lock();
        state.partitions.remove(&(from, to));
        for pipe in state.pipes.values_mut() {
            let is_affected = [(from, to), (to, from)].contains(&(pipe.from, pipe.to));
            if is_affected && reset {
                pipe.abort();
            } else {
                pipe.wake();
            }
        }
    }

    pub(crate) fn heal_all(&self) {
        let mut state = self.state.lock();
        state.partitions.clear();
        for pipe in state.pipes.values_mut() {
            pipe.wake();
        }
    }

    /// Resets the connections between two members, like a restarted firewall.
    pub(crate) fn reset(&self, one: u64, other: u64) {
        for pipe in self.state.lock().pipes.values_mut() {
            if [(one, other), (other, one)].contains(&(pipe.from, pipe.to)) {
                pipe.abort();
            }
        }
    }

    /// Cuts a member's power. Its peers receive nothing, not even a FIN.
    pub(crate) fn power_off(&self, member: u64) {
        let mut state = self.state.lock();
        state.powered_off.insert(member);
        state.listeners.remove(&member);
    }

    /// Closes the listener of a killed process.
    pub(crate) fn stop_listening(&self, member: u64) {
        self.state.lock().listeners.remove(&member);
    }

    /// Starts listening for a member, and resets its old connections.
    pub(crate) fn listen(&self, member: u64) -> Box<dyn Listener> {
        let (sender, receiver) = mpsc::unbounded_channel();
        let mut state = self.state.lock();
        state.powered_off.remove(&member);
        state.listeners.insert(member, sender);
        for pipe in state.pipes.values_mut() {
            if pipe.from == member || pipe.to == member {
                pipe.abort();
            }
        }
        Box::new(Acceptor(receiver))
    }

    pub(crate) fn connector(&self, member: u64) -> Arc<dyn Connector> {
        Arc::new(Dialer {
            network: self.clone(),
            member,
        })
    }

    /// Returns `None` if there is no response, or an error if the connection is refused.
    fn try_connect(&self, from: u64, to: u64) -> Option<io::Result<Stream>> {
        let mut state = self.state.lock();
        let unreachable =
            state.partitions.contains(&(from, to)) || state.partitions.contains(&(to, from));
        if unreachable || state.powered_off.contains(&to) {
            return None;
        }

        let refused = || io::Error::from(io::ErrorKind::ConnectionRefused);
        match state.blocked_dials.get(&(from, to)) {
            Some(DialFailure::Refused) => return Some(Err(refused())),
            Some(DialFailure::Dropped) => return None,
            None => {}
        }
        let Some(listener) = state.listeners.get(&to).cloned() else {
            return Some(Err(refused()));
        };

        let outbound = state.next_pipe;
        let inbound = outbound + 1;
        state.next_pipe += 2;
        state.pipes.insert(outbound, Pipe::new(from, from, to));
        state.pipes.insert(inbound, Pipe::new(from, to, from));
        drop(state);

        let client = Stream {
            network: self.clone(),
            read_pipe: inbound,
            write_pipe: outbound,
        };
        let server = Stream {
            network: self.clone(),
            read_pipe: outbound,
            write_pipe: inbound,
        };
        Some(
            listener
                .send(server)
                .map(|()| client)
                .map_err(|_| refused()),
        )
    }
}

struct Dialer {
    network: Network,
    member: u64,
}

impl Connector for Dialer {
    fn connect(&self, address: PeerAddress) -> BoxFuture<'static, io::Result<BoxedStream>> {
        let PeerAddress::Tcp { port, .. } = address else {
            panic!("the simulation has no Unix sockets");
        };
        let network = self.network.clone();
        let from = self.member;
        let to = u64::from(port);
        Box::pin(async move {
            loop {
                if let Some(result) = network.try_connect(from, to) {
                    return result.map(|stream| Box::new(stream) as BoxedStream);
                }
                // Retry, as TCP retransmits a SYN.
                tokio::time::sleep(CONNECT_INTERVAL).await;
            }
        })
    }
}

struct Acceptor(mpsc::UnboundedReceiver<Stream>);

impl Listener for Acceptor {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Negotiation>> {
        Box::pin(async move {
            let Some(mut stream) = self.0.recv().await else {
                return std::future::pending().await;
            };
            Ok(Box::pin(async move {
                let mut magic = [0; PEER_MAGIC.len()];
                stream.read_exact(&mut magic).await?;
                assert_eq!(magic, PEER_MAGIC);
                Ok(Some(InboundStream {
                    stream: Box::new(stream),
                    is_encrypted: false,
                }))
            }) as Negotiation)
        })
    }
}

/// One end of a connection.
struct Stream {
    network: Network,
    read_pipe: u64,
    write_pipe: u64,
}

fn reset_error() -> io::Error {
    io::ErrorKind::ConnectionReset.into()
}

impl AsyncRead for Stream {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let mut state = self.network.state.lock();
        let State {
            now,
            partitions,
            pipes,
            ..
        } = &mut *state;
        let pipe = pipes
            .get_mut(&self.read_pipe)
            .expect("a pipe outlives its streams");
        if pipe.is_reset {
            return Poll::Ready(Err(reset_error()));
        }

        if !partitions.contains(&(pipe.from, pipe.to)) {
            let mut has_read = false;
            while buffer.remaining() > 0 {
                let Some((arrives_at, chunk)) = pipe.chunks.front_mut() else {
                    break;
                };
                if *arrives_at > *now {
                    break;
                }
                let length = chunk.len().min(buffer.remaining());
                buffer.put_slice(&chunk[..length]);
                chunk.drain(..length);
                pipe.bytes -= length;
                has_read = true;
                if chunk.is_empty() {
                    pipe.chunks.pop_front();
                }
            }

            if has_read {
                if let Some(waker) = pipe.writer.take() {
                    waker.wake();
                }
                return Poll::Ready(Ok(()));
            }
            if pipe.closed && pipe.chunks.is_empty() {
                return Poll::Ready(Ok(()));
            }
        }

        pipe.reader = Some(context.waker().clone());
        Poll::Pending
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let mut state = self.network.state.lock();
        let State {
            random,
            now,
            conditions,
            link_free_at,
            slow_member,
            pipes,
            ..
        } = &mut *state;
        let pipe = pipes
            .get_mut(&self.write_pipe)
            .expect("a pipe outlives its streams");
        if pipe.is_reset || pipe.closed || pipe.reader_dropped {
            return Poll::Ready(Err(reset_error()));
        }

        let length = bytes.len().min(PIPE_BYTES_MAX - pipe.bytes);
        if length == 0 && !bytes.is_empty() {
            pipe.writer = Some(context.waker().clone());
            return Poll::Pending;
        }

        let last_arrival = pipe.chunks.back().map_or(0, |(arrives_at, _)| *arrives_at);
        let link_free_at = link_free_at.entry(pipe.from).or_default();
        *link_free_at = link_free_at.max(*now as f64) + length as f64 / conditions.bytes_per_tick;
        let slowdown = slow_member.filter(|(member, _)| [pipe.from, pipe.to].contains(member));
        let latency =
            conditions.latency(random, pipe.from, pipe.to) + slowdown.map_or(0, |(_, ticks)| ticks);
        let arrives_at = last_arrival.max(*link_free_at as u64 + latency);

        replay::record(("send", pipe.from, pipe.to, arrives_at, &bytes[..length]));
        pipe.chunks
            .push_back((arrives_at, bytes[..length].to_vec()));
        pipe.bytes += length;
        Poll::Ready(Ok(length))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        if let Some(pipe) = self.network.state.lock().pipes.get_mut(&self.write_pipe) {
            pipe.closed = true;
        }
        Poll::Ready(Ok(()))
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        let mut state = self.network.state.lock();
        let State {
            powered_off, pipes, ..
        } = &mut *state;
        for id in [self.write_pipe, self.read_pipe] {
            let Some(pipe) = pipes.get_mut(&id) else {
                continue;
            };
            let (local, closed) = if id == self.write_pipe {
                pipe.writer = None;
                (pipe.from, &mut pipe.closed)
            } else {
                pipe.reader = None;
                (pipe.to, &mut pipe.reader_dropped)
            };
            // A machine without power sends no FIN.
            *closed |= !powered_off.contains(&local);
            pipe.open_ends -= 1;
            if pipe.open_ends == 0 {
                pipes.remove(&id);
            } else {
                pipe.wake();
            }
        }
    }
}
