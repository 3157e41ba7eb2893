//! Multiplexed calls on one connection, with responses in any order.
//!
//! Frames are coalesced into one write, so under load a call costs a fraction of a system call on
//! each side.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use metastore_proto::peer;
use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::time::{Instant, MissedTickBehavior};
use tokio_util::sync::CancellationToken;

use super::dialer::Dialer;
use super::frame::{Connection, FrameReader, FrameWriter, with_keepalive};
use crate::error::PeerError;
use crate::peers::PeerHandler;

/// Bytes to coalesce into one write.
const WRITE_BATCH_BYTES: usize = 256 * 1024;
/// How long a write may stall before the connection is closed.
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);
/// Capacity of the send queue. When it is full, a caller waits until there is room or its call
/// times out.
const SEND_QUEUE_CAPACITY: usize = 1024;
/// Request bytes that the server processes concurrently per connection. Beyond this, it stops
/// reading.
const IN_FLIGHT_BYTES_MAX: u32 = 64 << 20;
/// Each call counts as at least this many bytes toward [`IN_FLIGHT_BYTES_MAX`], to cover the memory
/// of its task and response.
const CALL_BYTES_MIN: u32 = 16 << 10;
/// The method number of a ping, which the transport handles itself.
const PING: u32 = u32::MAX;
/// The call ID of pings, which have no waiting caller.
const PING_ID: u64 = 0;
/// Number of pending calls above which cancelled ones are pruned.
const PRUNE_THRESHOLD: usize = 1024;

struct Call {
    method: u32,
    body: Bytes,
    response: oneshot::Sender<Result<Bytes, PeerError>>,
}

/// The client for one channel to one peer. Connects on the first call.
pub(crate) struct RpcClient {
    calls: mpsc::Sender<Call>,
    reset: Arc<Notify>,
}

impl RpcClient {
    /// Spawns the connection task on the current runtime.
    pub(crate) fn start(dialer: Arc<Dialer>, member: u64, channel: peer::Channel) -> Self {
        let (calls, receiver) = mpsc::channel(SEND_QUEUE_CAPACITY);
        let reset = Arc::new(Notify::new());
        let client = Client {
            dialer,
            member,
            channel,
            reset: reset.clone(),
        };
        tokio::spawn(client.run(receiver));
        Self { calls, reset }
    }

    /// Makes a call, with a timeout. Can be used from any runtime.
    pub(crate) async fn call(
        &self,
        method: u32,
        body: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, PeerError> {
        let (response, receiver) = oneshot::channel();
        let call = Call {
            method,
            body,
            response,
        };
        let exchange = async {
            let sent = self.calls.send(call).await;
            sent.map_err(|_| PeerError::Stopped)?;
            receiver.await.unwrap_or(Err(PeerError::ConnectionLost))
        };
        tokio::time::timeout(timeout, exchange)
            .await
            .unwrap_or(Err(PeerError::TimedOut))
    }

    /// Closes a connection that seems dead, unless the connection is younger than the connect
    /// timeout.
    pub(crate) fn reset(&self) {
        self.reset.notify_waiters();
    }
}

type PendingCalls = Arc<Mutex<HashMap<u64, oneshot::Sender<Result<Bytes, PeerError>>>>>;

struct Client {
    dialer: Arc<Dialer>,
    member: u64,
    channel: peer::Channel,
    reset: Arc<Notify>,
}

impl Client {
    async fn run(self, mut calls: mpsc::Receiver<Call>) {
        while let Some(first) = calls.recv().await {
            if first.response.is_closed() {
                continue;
            }
            match self.dialer.dial(self.member, self.channel).await {
                Ok(connection) => self.use_connection(connection, first, &mut calls).await,
                Err(error) => {
                    let mut next_call = Some(first);
                    while let Some(call) = next_call {
                        let _ = call.response.send(Err(error.to_peer_error(self.member)));
                        next_call = calls.try_recv().ok();
                    }
                }
            }
        }
    }

    /// Sends calls until the connection breaks.
    async fn use_connection(
        &self,
        connection: Connection,
        first: Call,
        calls: &mut mpsc::Receiver<Call>,
    ) {
        let Connection { reader, mut writer } = connection;
        let pending: PendingCalls = Arc::default();
        let frames_received = Arc::new(AtomicU64::new(0));
        let handler = self.dialer.handler.clone();
        let responses = read_responses(reader, pending.clone(), frames_received.clone(), handler);
        let mut responses = tokio::spawn(responses);

        let mut liveness = Liveness::default();
        let period = self.dialer.progress_timeout(self.member);
        let mut interval = tokio::time::interval_at(Instant::now() + period, period);
        interval.set_missed_tick_behavior(MissedTickBehavior::Delay);

        let opened_at = Instant::now();
        let mut last_id = PING_ID;
        let mut next = Event::Call(first);
        loop {
            match next {
                Event::Call(call) => {
                    // Idle time does not count towards the liveness timeout.
                    if pending.lock().is_empty() {
                        interval.reset();
                    }
                    enqueue(&mut writer, &pending, &mut last_id, call);
                }
                Event::Tick => {
                    let has_pending = !pending.lock().is_empty();
                    match liveness.tick(has_pending, frames_received.load(Ordering::Relaxed)) {
                        LivenessAction::Keep => {}
                        LivenessAction::Ping => writer.put(&peer::CallRequest {
                            id: PING_ID,
                            method: PING,
                            body: Bytes::new(),
                        }),
                        LivenessAction::Close => break,
                    }
                }
            }

            while writer.buffered() < WRITE_BATCH_BYTES
                && let Ok(call) = calls.try_recv()
            {
                enqueue(&mut writer, &pending, &mut last_id, call);
            }
            let is_flushed = tokio::select! {
                result = writer.flush_within(WRITE_TIMEOUT) => result.is_ok(),
                _ = &mut responses => false,
            };
            if !is_flushed {
                break;
            }

            next = tokio::select! {
                call = calls.recv() => match call {
                    Some(call) => Event::Call(call),
                    None => break,
                },
                _ = interval.tick(), if !pending.lock().is_empty() => Event::Tick,
                _ = &mut responses => break,
                // Do not reset a new connection: the call may have timed out only because it had to
                // dial first.
                () = self.reset.notified(), if opened_at.elapsed() > self.dialer.timeouts.connect => break,
            };
        }

        responses.abort();
        for (_, response) in pending.lock().drain() {
            let _ = response.send(Err(PeerError::ConnectionLost));
        }
    }
}

enum Event {
    Call(Call),
    Tick,
}

/// Distinguishes a slow handler from a dead connection. A client that is waiting for a response
/// sends a ping after one silent interval, and closes the connection after two.
#[derive(Default)]
pub struct Liveness {
    frames_received: u64,
    pinged: bool,
}

/// What to do with a connection after a liveness check.
#[derive(Debug, PartialEq, Eq)]
pub enum LivenessAction {
    /// Keep the connection.
    Keep,
    /// Send a ping.
    Ping,
    /// Close the connection.
    Close,
}

impl Liveness {
    /// Called once per interval with the number of frames received so far.
    pub fn tick(&mut self, has_pending: bool, frames_received: u64) -> LivenessAction {
        let silent = frames_received == self.frames_received;
        self.frames_received = frames_received;
        if !has_pending || !silent {
            self.pinged = false;
            LivenessAction::Keep
        } else if self.pinged {
            LivenessAction::Close
        } else {
            self.pinged = true;
            LivenessAction::Ping
        }
    }
}

fn enqueue(writer: &mut FrameWriter, pending: &PendingCalls, last_id: &mut u64, call: Call) {
    if call.response.is_closed() {
        return;
    }
    *last_id += 1;
    writer.put(&peer::CallRequest {
        id: *last_id,
        method: call.method,
        body: call.body,
    });
    let mut pending = pending.lock();
    if pending.len() >= PRUNE_THRESHOLD && pending.len().is_power_of_two() {
        pending.retain(|_, response| !response.is_closed());
    }
    pending.insert(*last_id, call.response);
}

async fn read_responses(
    mut reader: FrameReader,
    pending: PendingCalls,
    frames_received: Arc<AtomicU64>,
    handler: Arc<dyn PeerHandler>,
) {
    let record_received = || {
        frames_received.fetch_add(1, Ordering::Relaxed);
    };

    while let Ok(Some(response)) = reader
        .next_with_keepalive::<peer::CallResponse>(record_received)
        .await
    {
        record_received();
        let Some(caller) = pending.lock().remove(&response.id) else {
            continue;
        };

        use peer::call_response::Result as Outcome;
        let result = match response.result {
            Some(Outcome::Body(body)) => Ok(body),
            None => Ok(Bytes::new()),
            Some(Outcome::Error(text)) => Err(PeerError::Remote(text)),
            Some(Outcome::Removed(_)) => {
                handler.on_removed();
                Err(PeerError::Removed)
            }
        };
        // The caller may have cancelled.
        let _ = caller.send(result);
    }
}

/// Handles the calls of one connection.
pub(crate) type CallHandler =
    Arc<dyn Fn(u32, Bytes) -> BoxFuture<'static, peer::call_response::Result> + Send + Sync>;

/// The server side: handles calls until the connection closes. Calls that are still running then
/// are dropped, because nobody can receive their responses.
pub(crate) async fn serve_calls(connection: Connection, handler: CallHandler) {
    let Connection { mut reader, writer } = connection;
    // Each response holds at least `CALL_BYTES_MIN` permits, which bounds the number of queued
    // responses.
    let (responses, receiver) = mpsc::channel((IN_FLIGHT_BYTES_MAX / CALL_BYTES_MIN) as usize);
    let mut writer_task = tokio::spawn(write_responses(writer, receiver));
    let permits = Arc::new(Semaphore::new(IN_FLIGHT_BYTES_MAX as usize));
    let closed = CancellationToken::new();
    let _cancel_on_return = closed.clone().drop_guard();
    let send_keepalive = || {
        // If the queue is full, the pending responses serve as keepalives.
        let _ = responses.try_send((pong(), None));
    };

    loop {
        let request = tokio::select! {
            request = reader.next_with_keepalive::<peer::CallRequest>(send_keepalive) => request,
            _ = &mut writer_task => return,
        };
        let request = match request {
            Ok(Some(request)) => request,
            Ok(None) => return,
            Err(error) => {
                tracing::debug!(%error, "a peer's connection broke");
                return;
            }
        };

        let bytes = u32::try_from(request.body.len()).unwrap_or(u32::MAX);
        let bytes = bytes.clamp(CALL_BYTES_MIN, IN_FLIGHT_BYTES_MAX);
        let acquire = permits.clone().acquire_many_owned(bytes);
        let permit = tokio::select! {
            biased;
            permit = with_keepalive(acquire, send_keepalive) => {
                permit.expect("the semaphore is never closed")
            }
            _ = &mut writer_task => return,
        };

        let responses = responses.clone();
        let work = if request.method == PING {
            futures::future::ready(peer::call_response::Result::Body(Bytes::new())).boxed()
        } else {
            handler(request.method, request.body)
        };
        let work = closed.clone().run_until_cancelled_owned(work);
        tokio::spawn(async move {
            let Some(result) = work.await else { return };
            // Hold the permit until the response is written, as backpressure on a client that does
            // not read.
            let response = peer::CallResponse {
                id: request.id,
                result: Some(result),
            };
            let _ = responses.send((response, Some(permit))).await;
        });
    }
}

/// The response to a ping. Also sent unsolicited, as a keepalive.
fn pong() -> peer::CallResponse {
    peer::CallResponse {
        id: PING_ID,
        result: Some(peer::call_response::Result::Body(Bytes::new())),
    }
}

async fn write_responses(
    mut writer: FrameWriter,
    mut responses: mpsc::Receiver<(peer::CallResponse, Option<OwnedSemaphorePermit>)>,
) {
    let mut permits = Vec::new();
    while let Some((response, permit)) = responses.recv().await {
        writer.put(&response);
        permits.push(permit);
        while writer.buffered() < WRITE_BATCH_BYTES
            && let Ok((response, permit)) = responses.try_recv()
        {
            writer.put(&response);
            permits.push(permit);
        }
        if writer.flush_within(WRITE_TIMEOUT).await.is_err() {
            return;
        }
        permits.clear();
    }
}
