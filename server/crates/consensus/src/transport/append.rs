//! AppendEntries and heartbeats, pipelined with in-order responses.
//!
//! A connection carries successive sessions, one per call to openraft's `stream_append`. Responses
//! to an earlier session may still arrive, so each response carries its session number.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures::stream::BoxStream;
use futures::{FutureExt, Stream, StreamExt};
use metastore_proto::peer;
use openraft::errors::{Fatal, RPCError, Unreachable};
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult};
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;

use super::dialer::DialError;
use super::frame::{Connection, FrameWriter, next_with_keepalive, with_keepalive};
use super::peers::PeerLink;
use crate::apply::RaftNode;
use crate::apply_backlog::ApplyBacklog;
use crate::counters::PeerCounters;
use crate::error::MessageError::{self, MissingVoteField};
use crate::invariants::Invariants;
use crate::leadership::ContactTracker;
use crate::raft_types::{
    Entry, Payload, TypeConfig, log_id, log_id_from_message, log_id_to_message, position,
    vote_from_message, vote_to_message,
};
use crate::recovery::RecoveryGate;

/// Pipeline depth. A follower applies entries before it has synced them, so it serves its clients
/// promptly for as long as the pipeline has room, however slow its disk is. With pacing,
/// it holds about 14 s of 100 writes per second. The memory of the entries has its own limit.
const REQUESTS_IN_FLIGHT_MAX: usize = 512;
/// With this many requests in flight, further ones are [paced](InFlight::paced_until).
const PACED_REQUESTS_MIN: usize = 32;
/// The gap between two paced requests is the time that the requests in flight span, divided by this
/// number. A request may have to wait for two syncs on the follower, and all requests that are sent
/// during that time must fit into the pipeline.
const PACED_REQUESTS_PER_WAIT: u32 = 160;
/// How many requests in flight one call of openraft's `stream_append` accepts.
const STREAM_REQUESTS_MAX: usize = 64;

/// The error message when replication to a member is aborted. See [`PeerLink::abort_replication`].
const FOLLOWER_TOO_FAR_BEHIND: &str = "the follower is too far behind for the log's size limit";

type Result<T> = std::result::Result<T, RPCError<TypeConfig>>;
type Request = AppendEntriesRequest<TypeConfig>;
type Response = AppendResult<TypeConfig>;

/// Maps connection errors to `Unreachable`, which makes openraft back off. After a `Network` error,
/// openraft would retry immediately.
pub(crate) fn unreachable(reason: impl ToString) -> RPCError<TypeConfig> {
    RPCError::Unreachable(Unreachable::from_string(reason))
}

/// The sending side: one lazily opened connection to one member.
pub(crate) struct AppendClient {
    link: Arc<PeerLink>,
    /// Never locked. The mutex only makes this type `Sync`, as openraft requires.
    connection: Mutex<Option<AppendConnection>>,
}

struct AppendConnection {
    connection: Connection,
    session: u64,
    /// False after an error.
    reusable: bool,
}

impl AppendConnection {
    fn is_usable(&mut self) -> bool {
        // Drain late responses to earlier sessions, and detect EOF.
        while let Some(response) = self
            .connection
            .reader
            .next::<peer::AppendResponse>()
            .now_or_never()
        {
            self.reusable &= matches!(response, Ok(Some(_)));
            if !self.reusable {
                break;
            }
        }
        self.reusable
    }
}

/// The requests of a session that await a response.
struct InFlight<'a> {
    counters: &'a PeerCounters,
    /// Send time and payload size of each request, oldest first.
    requests: VecDeque<(Instant, usize)>,
    /// The total payload size.
    bytes: usize,
    /// A large request takes a while on a slow link or disk. The follower sends keepalives
    /// meanwhile, and each one restarts the progress timeout. A blocked write is no sign of a
    /// stall: a full socket buffer may take seconds to drain.
    last_response_at: Instant,
}

impl<'a> InFlight<'a> {
    fn new(counters: &'a PeerCounters) -> Self {
        Self {
            counters,
            requests: VecDeque::new(),
            bytes: 0,
            last_response_at: Instant::now(),
        }
    }

    /// Adds a request that is about to be sent, and counts its entries.
    fn push(&mut self, request: &Request) {
        self.counters
            .entries_sent
            .fetch_add(request.entries.len() as u64, Ordering::Relaxed);
        let now = Instant::now();
        let bytes: usize = request
            .entries
            .iter()
            .map(|entry| entry.payload.encoded().len())
            .sum();
        self.requests.push_back((now, bytes));
        self.bytes += bytes;
    }

    /// Removes the oldest request, and records its round-trip time.
    fn pop(&mut self) {
        if let Some((at, bytes)) = self.requests.pop_front() {
            self.bytes -= bytes;
            self.counters.observe_round_trip(at.elapsed());
        }
    }

    /// Flow control: followers respond after syncing, so this bounds what a slow follower must
    /// buffer.
    fn has_capacity(&self, bytes_max: usize) -> bool {
        self.requests.len() < REQUESTS_IN_FLIGHT_MAX && self.bytes < bytes_max
    }

    /// The earliest time for the next request, or `None` if it may be sent at once.
    ///
    /// Pacing gives a slow follower fewer and larger requests. Without pacing, a burst of writes
    /// would fill the pipeline, and the follower would get no new entries until it had finished its
    /// sync.
    fn paced_until(&self) -> Option<Instant> {
        if self.requests.len() < PACED_REQUESTS_MIN {
            return None;
        }

        let ((oldest, _), (newest, _)) = self.requests.front().zip(self.requests.back())?;
        let until = *newest + (*newest - *oldest) / PACED_REQUESTS_PER_WAIT;
        (until > Instant::now()).then_some(until)
    }

    /// When the progress timeout began.
    fn silent_since(&self) -> Instant {
        let oldest_sent_at = self.requests.front().map(|(at, _)| *at);
        oldest_sent_at.map_or(self.last_response_at, |at| at.max(self.last_response_at))
    }
}

enum Event {
    Response(std::io::Result<Option<peer::AppendResponse>>),
    Request(Option<Request>),
    Deadline,
    /// See [`PeerLink::abort_replication`].
    Aborted,
}

/// Pools the connection for this member's next term as leader, in case DNS or a firewall prevents
/// dialing then.
impl Drop for AppendClient {
    fn drop(&mut self) {
        if let Some(idle) = self.connection.get_mut().take()
            && idle.reusable
        {
            self.link
                .idle_append_connections
                .lock()
                .push((idle.connection, idle.session));
        }
    }
}

impl AppendClient {
    pub(crate) fn new(link: Arc<PeerLink>) -> Self {
        Self {
            link,
            connection: Mutex::new(None),
        }
    }

    /// Sends requests as they arrive and yields the responses in order. Ends after the last
    /// response or the first rejection.
    pub(crate) async fn stream<'s, S>(
        &'s mut self,
        mut input: S,
    ) -> Result<BoxStream<'s, Result<Response>>>
    where
        S: Stream<Item = Request> + Send + Unpin + 'static,
    {
        // openraft may end a session without a request. That needs no connection.
        let Some(first) = input.next().await else {
            return Ok(futures::stream::empty().boxed());
        };
        let counters = self.link.counters.clone();
        counters.append_streams.fetch_add(1, Ordering::Relaxed);
        let link = self.link.clone();
        let connected = tokio::select! {
            connected = self.connect() => connected.map_err(|error| error.to_string()),
            () = link.abort_replication.notified() => Err(FOLLOWER_TOO_FAR_BEHIND.to_owned()),
        };
        if let Err(error) = connected {
            counters.append_failures.fetch_add(1, Ordering::Relaxed);
            return Err(unreachable(error));
        }
        Ok(self.session(first, input).boxed())
    }

    async fn connect(&mut self) -> std::result::Result<(), DialError> {
        let current = self.connection.get_mut();
        if current
            .as_mut()
            .is_some_and(|connection| connection.is_usable())
        {
            return Ok(());
        }
        *current = None;
        let link = &self.link;
        while let Some((connection, session)) = link.idle_append_connections.lock().pop() {
            let mut pooled = AppendConnection {
                connection,
                session,
                reusable: true,
            };
            if pooled.is_usable() {
                *current = Some(pooled);
                return Ok(());
            }
        }
        let connection = link.dialer.dial(link.member, peer::Channel::Append).await?;
        *self.connection.get_mut() = Some(AppendConnection {
            connection,
            session: 0,
            reusable: true,
        });
        Ok(())
    }

    fn session<'s, S>(
        &'s mut self,
        first: Request,
        mut input: S,
    ) -> impl Stream<Item = Result<Response>> + Send + 's
    where
        S: Stream<Item = Request> + Send + Unpin + 'static,
    {
        let link = self.link.clone();
        let timeout = link.progress_timeout();
        let bytes_max = link.dialer.append_bytes_max;

        let connection = self
            .connection
            .get_mut()
            .as_mut()
            .expect("the caller has just connected");
        connection.session += 1;
        let session = connection.session;
        let term = first.vote.leader_id.term;

        async_stream::stream! {
            let Connection { reader, writer } = &mut connection.connection;
            let mut in_flight = InFlight::new(&link.counters);
            let mut next = Some(first);
            let mut input_open = true;

            let failure = loop {
                if let Some(request) = next.take() {
                    in_flight.push(&request);
                    writer.put(&request_to_message(request, session, link.matched_index(term)));
                }

                let is_sending = writer.buffered() > 0;
                let paced_until = in_flight.paced_until();
                let has_capacity = in_flight.has_capacity(bytes_max) && paced_until.is_none();
                let awaits_response = !in_flight.requests.is_empty();
                if !awaits_response && !input_open {
                    return;
                }
                let silent_since = in_flight.silent_since();

                let event = tokio::select! {
                    biased;
                    flushed = writer.flush(), if is_sending => match flushed {
                        Ok(()) => continue,
                        Err(error) => break error.to_string(),
                    },
                    response = reader.next::<peer::AppendResponse>(), if awaits_response => {
                        Event::Response(response)
                    }
                    request = input.next(), if input_open && has_capacity && !is_sending => {
                        Event::Request(request)
                    }
                    () = tokio::time::sleep_until(paced_until.unwrap_or(silent_since)), if paced_until.is_some() => continue,
                    () = link.abort_replication.notified(), if in_flight.bytes > 0 => Event::Aborted,
                    () = tokio::time::sleep_until(silent_since + timeout), if awaits_response => {
                        Event::Deadline
                    }
                };

                if let Event::Response(Ok(Some(_))) = event {
                    in_flight.last_response_at = Instant::now();
                }
                let response = match event {
                    Event::Request(Some(request)) => {
                        next = Some(request);
                        continue;
                    }
                    Event::Request(None) => {
                        input_open = false;
                        continue;
                    }
                    Event::Response(Ok(Some(response))) if response.session != session => continue,
                    Event::Response(Ok(Some(response))) => response,
                    Event::Response(Ok(None)) => break "the connection was closed".to_owned(),
                    Event::Response(Err(error)) => break error.to_string(),
                    Event::Deadline => {
                        link.counters.raise_round_trip(timeout);
                        break format!("no progress within {timeout:?}");
                    }
                    Event::Aborted => break FOLLOWER_TOO_FAR_BEHIND.to_owned(),
                };

                in_flight.pop();
                match link.handle_response(term, response) {
                    Ok(Ok(matched)) => yield Ok(Ok(matched)),
                    // The receiver discards the rest of this session.
                    Ok(Err(rejected)) => {
                        yield Ok(Err(rejected));
                        return;
                    }
                    Err(error) => break error.to_string(),
                }
            };

            connection.reusable = false;
            link.counters.append_failures.fetch_add(1, Ordering::Relaxed);
            yield Err(unreachable(failure));
        }
    }
}

impl PeerLink {
    /// Interprets a follower's response, and records its progress.
    fn handle_response(
        &self,
        term: u64,
        response: peer::AppendResponse,
    ) -> std::result::Result<Response, ResponseError> {
        use peer::append_response::Result as Outcome;
        match response.result {
            Some(Outcome::Matched(matched)) => {
                let matched = matched.position.map(log_id_from_message);
                self.record_matched(term, matched);
                Ok(Ok(matched))
            }
            Some(Outcome::Conflict(conflict)) => {
                let conflict = log_id_from_message(conflict);
                if self.matched_index(term) >= Some(conflict.index) {
                    tracing::warn!(
                        peer = format_args!("{:x}", self.member),
                        %conflict,
                        "a peer has lost log entries that it had acknowledged; replicating them \
                         again"
                    );
                    self.reset_matched();
                }
                Ok(Err(AppendError::Conflict {
                    log_id: conflict,
                    hint: None,
                }))
            }
            Some(Outcome::HigherVote(vote)) => {
                Ok(Err(AppendError::HigherVote(vote_from_message(vote))))
            }
            Some(Outcome::Recovering(nonce)) => {
                *self.recovery_nonce.lock() = Some(nonce);
                Err(ResponseError::Recovering)
            }
            Some(Outcome::Failed(reason)) => Err(ResponseError::Failed(reason)),
            None => Err(ResponseError::Empty),
        }
    }
}

#[derive(Debug, thiserror::Error)]
enum ResponseError {
    #[error("the member is recovering lost log entries")]
    Recovering,
    #[error("{0}")]
    Failed(String),
    #[error("the response has no result")]
    Empty,
}

fn request_to_message(
    request: Request,
    session: u64,
    acknowledged: Option<u64>,
) -> peer::AppendRequest {
    peer::AppendRequest {
        session,
        acknowledged,
        vote: Some(vote_to_message(&request.vote)),
        previous: request.prev_log_id.map(log_id_to_message),
        committed: request.leader_commit.map(log_id_to_message),
        entries: request
            .entries
            .into_iter()
            .map(|entry| peer::Entry {
                term: entry.log_id.leader_id.term,
                index: entry.log_id.index,
                payload: entry.payload.encoded().clone(),
            })
            .collect(),
    }
}

fn request_from_message(
    message: peer::AppendRequest,
) -> std::result::Result<Request, MessageError> {
    let entries = message
        .entries
        .into_iter()
        .map(|entry| {
            Ok(Entry {
                log_id: log_id(entry.term, entry.index),
                payload: Payload::decode(entry.payload)
                    .map_err(|error| MessageError::Entry(entry.index, error))?,
            })
        })
        .collect::<std::result::Result<_, MessageError>>()?;
    Ok(Request {
        vote: vote_from_message(message.vote.ok_or(MissingVoteField("append"))?),
        prev_log_id: message.previous.map(log_id_from_message),
        leader_commit: message.committed.map(log_id_from_message),
        entries,
    })
}

fn response_to_message(session: u64, response: Response) -> peer::AppendResponse {
    use peer::append_response::Result as Outcome;
    let result = match response {
        Ok(matched) => Outcome::Matched(peer::Matched {
            position: matched.map(log_id_to_message),
        }),
        Err(AppendError::Conflict {
            log_id: conflict, ..
        }) => Outcome::Conflict(log_id_to_message(conflict)),
        Err(AppendError::HigherVote(vote)) => Outcome::HigherVote(vote_to_message(&vote)),
    };
    peer::AppendResponse {
        session,
        result: Some(result),
    }
}

/// The receiving side: passes requests to openraft until the connection closes.
pub(crate) async fn serve_appends(
    connection: Connection,
    raft: RaftNode,
    contact: Arc<ContactTracker>,
    backlog: &ApplyBacklog,
    invariants: &Invariants,
    recovery: &Arc<RecoveryGate>,
) {
    let Connection { mut reader, writer } = connection;
    // Backpressure: stop reading from a leader that does not read its responses.
    let (responses, receiver) = mpsc::channel(REQUESTS_IN_FLIGHT_MAX);
    let mut writer_task = tokio::spawn(write_responses(writer, receiver));
    let mut session: Option<(u64, mpsc::Sender<Request>)> = None;

    loop {
        let message = tokio::select! {
            message = reader.next_with_keepalive::<peer::AppendRequest>(|| send_keepalive(&responses)) => message,
            _ = &mut writer_task => return,
        };
        let message = match message {
            Ok(Some(message)) => message,
            Ok(None) => return,
            Err(error) => {
                tracing::debug!(%error, "the connection from the leader failed");
                return;
            }
        };

        // To the leader, this looks like a slow disk. Heartbeats have another connection.
        if !message.entries.is_empty() && !backlog.accepts_entries() {
            tokio::select! {
                () = with_keepalive(backlog.wait_for_space(), || send_keepalive(&responses)) => {}
                _ = &mut writer_task => return,
            }
        }

        let session_number = message.session;
        let acknowledged = message.acknowledged;
        if !recovery.can_acknowledge_leader() {
            let result = Some(recovery.rejection());
            if responses
                .send(peer::AppendResponse {
                    session: session_number,
                    result,
                })
                .await
                .is_err()
            {
                return;
            }
            continue;
        }

        let mut request = match request_from_message(message) {
            Ok(request) => request,
            Err(reason) => {
                tracing::error!(%reason, "received a malformed append from the leader");
                return;
            }
        };
        let entries = request.entries.iter().map(|entry| entry.log_id);
        let positions = request.prev_log_id.into_iter().chain(entries).map(position);
        invariants.check_leader(request.vote.leader_id.term, positions);
        if !backlog.accepts_commits() {
            request.leader_commit = None;
        }

        let requests = match &session {
            Some((current, requests)) if *current == session_number => requests.clone(),
            _ => {
                let (requests, receiver) = mpsc::channel(REQUESTS_IN_FLIGHT_MAX);
                tokio::spawn(serve_session(
                    session_number,
                    receiver,
                    raft.clone(),
                    contact.clone(),
                    (recovery.clone(), acknowledged),
                    responses.clone(),
                ));
                session = Some((session_number, requests.clone()));
                requests
            }
        };

        // Fails if the session ended with a rejection, in which case later requests are discarded.
        let _ = requests.send(request).await;
    }
}

fn send_keepalive(responses: &mpsc::Sender<peer::AppendResponse>) {
    // If the queue is full, the pending responses serve as keepalives.
    let _ = responses.try_send(peer::AppendResponse::default());
}

async fn serve_session(
    session: u64,
    mut requests: mpsc::Receiver<Request>,
    raft: RaftNode,
    contact: Arc<ContactTracker>,
    (recovery, acknowledged): (Arc<RecoveryGate>, Option<u64>),
    responses: mpsc::Sender<peer::AppendResponse>,
) {
    // All requests of a session carry the same vote.
    let Some(first) = requests.recv().await else {
        return;
    };
    let leader = first.vote.leader_id;

    let in_flight = Arc::new(AtomicUsize::new(0));
    let submitted = in_flight.clone();
    let input = futures::stream::once(async { first })
        .chain(ReceiverStream::new(requests))
        .inspect(move |_| {
            submitted.fetch_add(1, Ordering::Relaxed);
        });
    let mut results = stream_append(raft, Box::pin(input));
    let has_pending_appends = |_: &_| in_flight.load(Ordering::Relaxed) > 0;

    while let Some(result) = next_with_keepalive(&mut results, has_pending_appends, || {
        send_keepalive(&responses)
    })
    .await
    {
        in_flight.fetch_sub(1, Ordering::Relaxed);
        if let Ok(Err(AppendError::Conflict {
            log_id: missing, ..
        })) = &result
        {
            recovery
                .detect_lost_entries(missing.index, acknowledged)
                .await;
        }

        let is_accepted = matches!(result, Ok(Ok(_)));
        let response = match result {
            _ if !recovery.can_acknowledge_leader() => peer::AppendResponse {
                session,
                result: Some(recovery.rejection()),
            },
            Ok(response) => {
                if response.is_ok() {
                    contact.record_contact(leader.voted_for, leader.term);
                }
                response_to_message(session, response)
            }
            Err(fatal) => peer::AppendResponse {
                session,
                result: Some(peer::append_response::Result::Failed(fatal.to_string())),
            },
        };
        if responses.send(response).await.is_err() || !is_accepted {
            return;
        }
    }
}

/// openraft's `stream_append` with a deeper pipeline: a chain of calls, each of which begins when
/// the previous one has submitted its last request. Drop it after the first rejection.
fn stream_append(
    raft: RaftNode,
    mut requests: BoxStream<'static, Request>,
) -> impl Stream<Item = std::result::Result<Response, Fatal<TypeConfig>>> + Unpin {
    let (streams, receiver) = mpsc::channel(REQUESTS_IN_FLIGHT_MAX / STREAM_REQUESTS_MAX);
    tokio::spawn(async move {
        loop {
            let (hand_on, rest) = oneshot::channel();
            let input = async_stream::stream! {
                for _ in 0..STREAM_REQUESTS_MAX {
                    let Some(request) = requests.next().await else { return };
                    yield request;
                }
                drop(hand_on.send(requests));
            };
            if streams
                .send(raft.stream_append(input).boxed())
                .await
                .is_err()
            {
                return;
            }

            let Ok(rest) = rest.await else { return };
            requests = rest;
        }
    });
    ReceiverStream::new(receiver).flatten()
}

async fn write_responses(
    mut writer: FrameWriter,
    mut responses: mpsc::Receiver<peer::AppendResponse>,
) {
    while let Some(response) = responses.recv().await {
        writer.put(&response);
        while let Ok(response) = responses.try_recv() {
            writer.put(&response);
        }
        if writer.flush().await.is_err() {
            return;
        }
    }
    writer.close().await;
}
