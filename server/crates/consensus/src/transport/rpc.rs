//! Calls on one connection: many at a time, answered in any order.
//!
//! Frames that are ready together leave in one write, so under load a call costs a fraction of a
//! system call on each side.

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

use super::dialer::{Connection, Dialer};
use super::frame::{FrameReader, FrameWriter, wait_reporting};
use crate::error::PeerError;
use crate::peers::PeerHandler;

/// Bytes that are collected into one write.
const WRITE_BYTES: usize = 256 * 1024;
/// How long the connection may take nothing before it is given up.
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);
/// Calls that wait to be sent. Beyond it callers wait for their place, within their own timeout.
const CALLS_UNSENT_MAX: usize = 1024;
/// Bytes of the calls of one connection that the called member works on at a time; behind them it stops reading.
const CALL_BYTES_MAX: u32 = 64 << 20;
/// Bytes that a call counts for at least: it has a task and a response.
const CALL_BYTES_MIN: u32 = 16 << 10;
/// Method that the called side handles by itself, to show that it is there.
const PING: u32 = u32::MAX;
/// Id of pings, which have no waiting caller.
const PING_ID: u64 = 0;
/// Calls without a response above which those whose caller gave up are looked for.
const FORGOTTEN_CALLS: usize = 1024;

struct Call {
    method: u32,
    body: Bytes,
    answer: oneshot::Sender<Result<Bytes, PeerError>>,
}

/// The calling side of one channel to one member. Connects at the first call.
pub(crate) struct RpcClient {
    calls: mpsc::Sender<Call>,
    reset: Arc<Notify>,
}

impl RpcClient {
    /// Must be called on the runtime that shall do the work.
    pub(crate) fn start(dialer: Arc<Dialer>, member: u64, channel: peer::Channel) -> Self {
        let (calls, receiver) = mpsc::channel(CALLS_UNSENT_MAX);
        let reset = Arc::new(Notify::new());
        let client = Client { dialer, member, channel, reset: reset.clone() };
        tokio::spawn(client.run(receiver));
        Self { calls, reset }
    }

    /// Calls and waits at most `timeout`. Can be used from any runtime.
    pub(crate) async fn call(
        &self,
        method: u32,
        body: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, PeerError> {
        let (answer, receiver) = oneshot::channel();
        let call = Call { method, body, answer };
        let answered = async {
            let sent = self.calls.send(call).await;
            sent.map_err(|_| PeerError::Stopped)?;
            receiver.await.unwrap_or(Err(PeerError::ConnectionLost))
        };
        tokio::time::timeout(timeout, answered).await.unwrap_or(Err(PeerError::TimedOut))
    }

    /// Gives the connection up unless it is new, for callers that detect a dead connection before the kernel does.
    pub(crate) fn reset(&self) {
        self.reset.notify_waiters();
    }
}

type Pending = Arc<Mutex<HashMap<u64, oneshot::Sender<Result<Bytes, PeerError>>>>>;

struct Client {
    dialer: Arc<Dialer>,
    member: u64,
    channel: peer::Channel,
    reset: Arc<Notify>,
}

impl Client {
    async fn run(self, mut calls: mpsc::Receiver<Call>) {
        while let Some(first) = calls.recv().await {
            if first.answer.is_closed() {
                continue;
            }
            match self.dialer.dial(self.member, self.channel).await {
                Ok(connection) => self.use_connection(connection, first, &mut calls).await,
                Err(error) => {
                    let mut failed = Some(first);
                    while let Some(call) = failed {
                        let _ = call.answer.send(Err(error.to_peer_error(self.member)));
                        failed = calls.try_recv().ok();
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
        let pending: Pending = Arc::default();
        let received = Arc::new(AtomicU64::new(0));
        let handler = self.dialer.handler.clone();
        let answers = read_answers(reader, pending.clone(), received.clone(), handler);
        let mut answers = tokio::spawn(answers);
        let mut liveness = Liveness::default();
        let period = self.dialer.answer_timeout(self.member);
        let mut interval = tokio::time::interval_at(Instant::now() + period, period);
        interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let opened = Instant::now();
        let mut next_id = PING_ID;
        let mut next = Next::Call(first);
        loop {
            match next {
                Next::Call(call) => {
                    // Time without a pending call does not count.
                    if pending.lock().is_empty() {
                        interval.reset();
                    }
                    enqueue(&mut writer, &pending, &mut next_id, call);
                }
                Next::Tick => {
                    let waiting = !pending.lock().is_empty();
                    match liveness.tick(waiting, received.load(Ordering::Relaxed)) {
                        Verdict::Alive => {}
                        Verdict::Ask => writer.put(&peer::CallRequest {
                            id: PING_ID,
                            method: PING,
                            body: Bytes::new(),
                        }),
                        Verdict::Dead => break,
                    }
                }
            }
            while writer.buffered() < WRITE_BYTES
                && let Ok(call) = calls.try_recv()
            {
                enqueue(&mut writer, &pending, &mut next_id, call);
            }
            let written = tokio::select! {
                written = writer.flush_within(WRITE_TIMEOUT) => written.is_ok(),
                _ = &mut answers => false,
            };
            if !written {
                break;
            }
            next = tokio::select! {
                call = calls.recv() => match call {
                    Some(call) => Next::Call(call),
                    None => break,
                },
                _ = interval.tick(), if !pending.lock().is_empty() => Next::Tick,
                _ = &mut answers => break,
                // A call that had to connect first may be late although all is well. The next one needs this connection.
                () = self.reset.notified(), if opened.elapsed() > self.dialer.timeouts.connect => break,
            };
        }
        answers.abort();
        for (_, answer) in pending.lock().drain() {
            let _ = answer.send(Err(PeerError::ConnectionLost));
        }
    }
}

/// Next event for the task of a connection.
enum Next {
    Call(Call),
    Tick,
}

/// Tells a slow handler from a dead connection. A side that waits for a response and has received
/// nothing for an interval sends a ping; after another silent interval it gives up.
#[derive(Default)]
pub struct Liveness {
    received: u64,
    asked: bool,
}

/// Next step for a connection.
#[derive(Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Nothing.
    Alive,
    /// The other side must give a sign of life.
    Ask,
    /// It is given up.
    Dead,
}

impl Liveness {
    /// Called once per interval with the number of frames received so far.
    pub fn tick(&mut self, waiting: bool, received: u64) -> Verdict {
        let silent = received == self.received;
        self.received = received;
        if !waiting || !silent {
            self.asked = false;
            Verdict::Alive
        } else if self.asked {
            Verdict::Dead
        } else {
            self.asked = true;
            Verdict::Ask
        }
    }
}

fn enqueue(writer: &mut FrameWriter, pending: &Pending, next_id: &mut u64, call: Call) {
    if call.answer.is_closed() {
        return;
    }
    *next_id += 1;
    writer.put(&peer::CallRequest { id: *next_id, method: call.method, body: call.body });
    let mut pending = pending.lock();
    if pending.len() >= FORGOTTEN_CALLS && pending.len().is_power_of_two() {
        pending.retain(|_, answer| !answer.is_closed());
    }
    pending.insert(*next_id, call.answer);
}

async fn read_answers(
    mut reader: FrameReader,
    pending: Pending,
    received: Arc<AtomicU64>,
    handler: Arc<dyn PeerHandler>,
) {
    let note_received = || {
        received.fetch_add(1, Ordering::Relaxed);
    };
    while let Ok(Some(answer)) = reader.next_reporting::<peer::CallAnswer>(note_received).await {
        note_received();
        let Some(waiting) = pending.lock().remove(&answer.id) else {
            continue;
        };
        use peer::call_answer::Result as Outcome;
        let result = match answer.result {
            Some(Outcome::Body(body)) => Ok(body),
            None => Ok(Bytes::new()),
            Some(Outcome::Error(text)) => Err(PeerError::Remote(text)),
            Some(Outcome::Removed(_)) => {
                handler.removed();
                Err(PeerError::Removed)
            }
        };
        // The caller may have given up.
        let _ = waiting.send(result);
    }
}

/// Handles the calls of one connection.
pub(crate) type CallHandler =
    Arc<dyn Fn(u32, Bytes) -> BoxFuture<'static, peer::call_answer::Result> + Send + Sync>;

/// The called side: works on calls until the connection ends.
pub(crate) async fn serve_calls(connection: Connection, handler: CallHandler) {
    let Connection { mut reader, writer } = connection;
    // Never full of responses: each holds its part of the permits.
    let (answers, receiver) = mpsc::channel((CALL_BYTES_MAX / CALL_BYTES_MIN) as usize);
    let mut writing = tokio::spawn(write_answers(writer, receiver));
    let permits = Arc::new(Semaphore::new(CALL_BYTES_MAX as usize));
    let say_working = || {
        // When there is no place for it, responses are on their way, which serve the same purpose.
        let _ = answers.try_send((pong(), None));
    };
    loop {
        let request = tokio::select! {
            request = reader.next_reporting::<peer::CallRequest>(say_working) => request,
            _ = &mut writing => return,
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
        let bytes = bytes.clamp(CALL_BYTES_MIN, CALL_BYTES_MAX);
        let acquired = permits.clone().acquire_many_owned(bytes);
        let permit = tokio::select! {
            biased;
            permit = wait_reporting(acquired, say_working) => {
                permit.expect("the semaphore is never closed")
            }
            _ = &mut writing => return,
        };
        let answers = answers.clone();
        let work = if request.method == PING {
            futures::future::ready(peer::call_answer::Result::Body(Bytes::new())).boxed()
        } else {
            handler(request.method, request.body)
        };
        tokio::spawn(async move {
            let result = work.await;
            // The permit travels with the response, so that unread responses hold it.
            let answer = peer::CallAnswer { id: request.id, result: Some(result) };
            let _ = answers.send((answer, Some(permit))).await;
        });
    }
}

/// The response to a ping, also to one that was not read yet.
fn pong() -> peer::CallAnswer {
    peer::CallAnswer { id: PING_ID, result: Some(peer::call_answer::Result::Body(Bytes::new())) }
}

async fn write_answers(
    mut writer: FrameWriter,
    mut answers: mpsc::Receiver<(peer::CallAnswer, Option<OwnedSemaphorePermit>)>,
) {
    let mut permits = Vec::new();
    while let Some((answer, permit)) = answers.recv().await {
        writer.put(&answer);
        permits.push(permit);
        while writer.buffered() < WRITE_BYTES
            && let Ok((answer, permit)) = answers.try_recv()
        {
            writer.put(&answer);
            permits.push(permit);
        }
        if writer.flush_within(WRITE_TIMEOUT).await.is_err() {
            return;
        }
        permits.clear();
    }
}
