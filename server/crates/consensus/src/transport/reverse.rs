//! Reverse connections: sends requests to a peer that this member cannot dial.
//!
//! A connection normally carries requests only from the member that opened it. If A cannot dial B,
//! for example because B has a new address, B would never get a heartbeat. So every member also
//! offers each peer a *reverse connection*, on which the roles are swapped after the handshake:
//!
//! ```text
//! B -> A   connects, Hello { channel: REVERSE }
//! B <- A   Welcome                                A keeps the connection in a `ReversePool`
//!          ...                                    idle for as long as A can dial B
//! B <- A   Hello { channel: APPEND }              from here on, as if A had dialed B
//! B -> A   Welcome
//! ```
//!
//! A dialed connection leads to the member's peer URL, whereas an inbound connection only claims to
//! come from that member. So a reverse connection is used only while dialing fails, and the first
//! successful dial closes all that are in use. This module has A's side. B's side is in
//! [`super::standby`].

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use super::frame::{Connection, split};
use crate::counters::PeerCounters;
use crate::peers::BoxedStream;

/// Maximum idle reverse connections from one peer. A peer offers at most five at a time. So if
/// there are more than this maximum, the oldest ones were left behind by an earlier process of that
/// peer.
const IDLE_CONNECTIONS_MAX: usize = 10;
/// How many bytes [`relay`] buffers in each direction.
const RELAY_BUFFER_BYTES: usize = 64 * 1024;

/// The reverse connections that one peer has offered, and whether this member may use them.
pub(crate) struct ReversePool {
    counters: Arc<PeerCounters>,
    state: Mutex<State>,
    /// Notified when a dial ends, a connection is offered, or one that was in use closes.
    changed: Notify,
}

#[derive(Default)]
struct State {
    /// Why the last dial failed, or `None` if it succeeded.
    dial_error: Option<String>,
    last_dial_success: Option<Instant>,
    /// Oldest first.
    idle: Vec<IdleConnection>,
    /// By a number that is never reused.
    in_use: BTreeMap<u64, ConnectionInUse>,
    taken_count: u64,
    /// Whether the peer has responded on a reverse connection since dialing began to fail.
    has_responded: bool,
}

struct IdleConnection {
    connection: Connection,
    is_encrypted: bool,
}

struct ConnectionInUse {
    /// Dropping it closes the connection, whoever is using it.
    _relay: AbortOnDropHandle<()>,
    is_encrypted: bool,
}

impl ReversePool {
    pub(crate) fn new(counters: Arc<PeerCounters>) -> Self {
        Self {
            counters,
            state: Mutex::default(),
            changed: Notify::new(),
        }
    }

    /// Records that the peer was dialed, and closes the reverse connections that are in use. Their
    /// users reconnect, as after any broken connection. Returns whether the peer had been reached
    /// through reverse connections until now.
    pub(crate) fn record_dial_success(&self) -> bool {
        let mut state = self.state.lock();
        state.dial_error = None;
        state.last_dial_success = Some(Instant::now());
        state.in_use.clear();
        self.counters.set_dial_failing(false);
        self.changed.notify_waiters();
        std::mem::take(&mut state.has_responded)
    }

    /// Records a failed dial, unless another one has succeeded since it started. A dial that began
    /// while the peer's host was down can time out seconds after the peer has returned.
    pub(crate) fn record_dial_failure(&self, started_at: Instant, error: &str) {
        let mut state = self.state.lock();
        if state.last_dial_success > Some(started_at) {
            return;
        }
        state.dial_error = Some(error.to_owned());
        self.counters.set_dial_failing(true);
        self.changed.notify_waiters();
    }

    /// Records a successful handshake on a connection from [`Self::take`].
    pub(crate) fn record_response(&self) {
        let mut state = self.state.lock();
        state.has_responded = state.dial_error.is_some();
    }

    pub(crate) fn is_dial_failing(&self) -> bool {
        self.state.lock().dial_error.is_some()
    }

    /// If the peer is being reached through reverse connections, returns why it cannot be dialed.
    pub(crate) fn reason_for_use(&self) -> Option<String> {
        let state = self.state.lock();
        let is_in_use = state.has_responded && !state.in_use.is_empty();
        if is_in_use {
            state.dial_error.clone()
        } else {
            None
        }
    }

    /// Adds a connection that the peer has offered.
    pub(crate) fn add(&self, connection: Connection, is_encrypted: bool) {
        let mut state = self.state.lock();
        state.idle.retain_mut(|idle| idle.connection.is_idle());
        if state.idle.len() == IDLE_CONNECTIONS_MAX {
            state.idle.remove(0);
        }
        state.idle.push(IdleConnection {
            connection,
            is_encrypted,
        });
        self.changed.notify_waiters();
    }

    /// Closes all plaintext connections, whether idle or in use.
    pub(crate) fn close_plaintext(&self) {
        let mut state = self.state.lock();
        state.idle.retain(|idle| idle.is_encrypted);
        state.in_use.retain(|_, used| used.is_encrypted);
        self.changed.notify_waiters();
    }

    /// Takes the newest idle connection, but only while dialing fails.
    pub(crate) fn take(self: &Arc<Self>, requires_encryption: bool) -> Option<Connection> {
        let mut state = self.state.lock();
        state.dial_error.as_ref()?;
        state
            .idle
            .retain(|idle| idle.is_encrypted || !requires_encryption);
        state.idle.retain_mut(|idle| idle.connection.is_idle());
        let idle = state.idle.pop()?;

        // The caller gets one end of a pipe, and a task relays between the other end and the
        // socket. That lets the pool close the socket at any time.
        let (callers_end, relays_end) = tokio::io::duplex(RELAY_BUFFER_BYTES);
        state.taken_count += 1;
        let pool = self.clone();
        let number = state.taken_count;
        let task = tokio::spawn(async move {
            relay(Box::new(relays_end), idle.connection.into_stream()).await;
            pool.state.lock().in_use.remove(&number);
            pool.changed.notify_waiters();
        });
        let used = ConnectionInUse {
            _relay: AbortOnDropHandle::new(task),
            is_encrypted: idle.is_encrypted,
        };
        state.in_use.insert(number, used);

        Some(split(Box::new(callers_end), self.counters.clone()))
    }

    /// Whether no reverse connection is open. If one is open, the peer is probably running, and
    /// will replace each connection that is taken.
    pub(crate) fn is_empty(&self) -> bool {
        let mut state = self.state.lock();
        state.idle.retain_mut(|idle| idle.connection.is_idle());
        state.idle.is_empty() && state.in_use.is_empty()
    }

    /// Calls `attempt` now and after each change of the pool, until it returns a value.
    pub(crate) async fn wait_for<T>(&self, mut attempt: impl FnMut() -> Option<T>) -> T {
        loop {
            let changed = self.changed.notified();
            if let Some(value) = attempt() {
                return value;
            }
            changed.await;
        }
    }
}

/// Copies bytes in both directions, until either stream ends or fails.
async fn relay(one: BoxedStream, other: BoxedStream) {
    let (mut from_one, mut to_one) = tokio::io::split(one);
    let (mut from_other, mut to_other) = tokio::io::split(other);
    // The result does not matter: the user of the connection sees that it has closed.
    tokio::select! {
        biased;
        _ = tokio::io::copy(&mut from_other, &mut to_one) => {}
        _ = tokio::io::copy(&mut from_one, &mut to_other) => {}
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::io::{AsyncReadExt, DuplexStream};

    use super::*;

    /// Adds a connection to the pool, and returns the peer's end.
    fn offer(pool: &ReversePool, is_encrypted: bool) -> DuplexStream {
        let (ours, theirs) = tokio::io::duplex(1024);
        pool.add(split(Box::new(ours), Arc::default()), is_encrypted);
        theirs
    }

    async fn is_closed(peers_end: &mut DuplexStream) -> bool {
        let read = tokio::time::timeout(Duration::from_secs(1), peers_end.read_u8()).await;
        matches!(read, Ok(Err(_)))
    }

    #[tokio::test(start_paused = true)]
    async fn a_connection_is_used_only_while_dials_fail() {
        let pool = Arc::new(ReversePool::new(Arc::default()));
        let mut peers_end = offer(&pool, false);
        assert!(pool.take(false).is_none());

        pool.record_dial_failure(Instant::now(), "refused");
        let _connection = pool.take(false).expect("dials are failing");
        assert!(!is_closed(&mut peers_end).await);

        let _next = offer(&pool, false);
        pool.record_dial_success();
        assert!(is_closed(&mut peers_end).await);
        assert!(pool.take(false).is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn an_old_dial_that_fails_after_a_newer_one_has_succeeded_is_ignored() {
        let pool = ReversePool::new(Arc::default());
        let started_at = Instant::now();
        tokio::time::advance(Duration::from_secs(1)).await;
        pool.record_dial_success();
        pool.record_dial_failure(started_at, "timed out");
        assert!(!pool.is_dial_failing());
    }

    #[tokio::test(start_paused = true)]
    async fn plaintext_connections_close_when_encryption_becomes_required() {
        let pool = Arc::new(ReversePool::new(Arc::default()));
        pool.record_dial_failure(Instant::now(), "refused");
        let mut in_use = offer(&pool, false);
        let _connection = pool.take(false).expect("plaintext is allowed");

        let mut idle = offer(&pool, false);
        assert!(pool.take(true).is_none());
        assert!(is_closed(&mut idle).await);

        pool.close_plaintext();
        assert!(is_closed(&mut in_use).await);
    }
}
