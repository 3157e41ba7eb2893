//! Watch coalescing: clients that watch the same keys share one upstream watch.
//!
//! ```text
//! client streams ─► receivers ─┐
//!                              ├─► broadcast ─► one upstream watch
//! client streams ─► receivers ─┘      (one group of broadcasts per `WatchKey`)
//! ```
//!
//! A receiver is one watch of one client. A broadcast is one upstream watch together with its
//! receivers. A new receiver always gets its own broadcast first, so that the cluster authorizes
//! the watch and picks its start revision. That broadcast is later merged into another one with the
//! same `WatchKey` that is at the same or an earlier revision. Each receiver tracks its next
//! revision, so it gets every event exactly once.
//!
//! A lost upstream watch is transparently resumed after its last event. Only clients with the same
//! credentials share a watch, so that no client receives events that it lacks the permission to
//! read.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use http::{HeaderMap, HeaderValue, Response};
use http_body::Frame;
use http_body_util::StreamBody;
use metastore_client::{Cluster, needs_login, trailers};
use metastore_grpc::RequestBody;
use metastore_grpc::call;
use metastore_grpc::frame;
use metastore_proto::error_text::EtcdError;
use metastore_proto::etcdserverpb::{
    ResponseHeader, WatchCreateRequest, WatchRequest, WatchResponse,
    watch_create_request::FilterType, watch_request::RequestUnion,
};
use metastore_proto::mvccpb::{Event, event::EventType};
use metastore_proto::retry::is_member_unavailable;
use parking_lot::Mutex;
use prometheus::IntCounter;
use prost::Message;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::AbortHandle;
use tonic::Status;
use tonic::body::Body;

use super::namespace::Namespace;

/// Maximum size of a client message (grpc-go's default).
pub const RECEIVE_BYTES_MAX: usize = 4 << 20;
/// The maximum number of responses queued per client, as in etcd. A client whose queue overflows is
/// disconnected.
const QUEUED_RESPONSES_MAX: usize = 1024;
/// Delay before an upstream watch is reopened.
const REOPEN_DELAY: Duration = Duration::from_millis(100);
/// Larger responses are split if the client requested fragments. This is etcd's maximum request
/// size plus overhead.
const FRAGMENT_BYTES: usize = (3 << 19) + (512 << 10);
/// The watch id in the response to a rejected create request.
const NO_WATCH_ID: i64 = -1;
/// The same error message as etcd's.
const DUPLICATE_ID: &str = "mvcc: duplicate watch ID provided on the WatchStream";

/// Serves watches.
#[derive(Clone)]
pub struct WatchProxy(Arc<Inner>);

struct Inner {
    upstream: Cluster,
    namespace: Namespace,
    groups: Mutex<HashMap<WatchKey, Arc<Mutex<BroadcastGroup>>>>,
    /// The last id given to a receiver or broadcast.
    last_id: AtomicU64,
    /// Counts the upstream responses saved by sharing a watch: one for each additional receiver.
    events_coalesced: IntCounter,
}

/// The watched keys, and the credentials of the client.
#[derive(Clone, PartialEq, Eq, Hash)]
struct WatchKey {
    key: Bytes,
    range_end: Bytes,
    prev_kv: bool,
    credentials: Vec<(&'static str, HeaderValue)>,
}

impl WatchKey {
    fn new(headers: &HeaderMap, namespace: &Namespace, request: &WatchCreateRequest) -> Self {
        let mut credentials = Vec::new();
        for name in ["token", "authorization"] {
            let values = headers.get_all(name).iter();
            credentials.extend(values.map(|value| (name, value.clone())));
        }
        let (key, range_end) = if namespace.is_empty() {
            (request.key.clone(), request.range_end.clone())
        } else {
            (
                namespace.key(&request.key),
                namespace.range_end(&request.range_end),
            )
        };
        Self {
            key,
            range_end,
            prev_kv: request.prev_kv,
            credentials,
        }
    }

    fn headers(&self) -> HeaderMap {
        let mut headers = HeaderMap::new();
        for (name, value) in &self.credentials {
            headers.append(*name, value.clone());
        }
        headers
    }
}

/// The broadcasts that share a [`WatchKey`].
#[derive(Default)]
struct BroadcastGroup {
    broadcasts: Vec<Broadcast>,
}

/// One upstream watch and its receivers.
struct Broadcast {
    id: u64,
    /// The first revision not yet sent. 0 until the start revision is known.
    next_revision: i64,
    is_created: bool,
    /// Whether the upstream watch has caught up. Until then, the cluster may cancel it as
    /// compacted, so broadcasts at later revisions must not be merged into this broadcast.
    is_synced: bool,
    receivers: HashMap<u64, Receiver>,
    _task: UpstreamTask,
}

/// The task that reads an upstream watch. Aborted when its broadcast is dropped.
#[derive(Default)]
struct UpstreamTask(Option<AbortHandle>);

impl Drop for UpstreamTask {
    fn drop(&mut self) {
        if let Some(task) = &self.0 {
            task.abort();
        }
    }
}

/// One watch of one client.
struct Receiver {
    stream: Arc<ClientStream>,
    watch_id: i64,
    /// The first revision not yet sent to this receiver. 0 means the broadcast's start revision.
    next_revision: i64,
    wants_progress: bool,
    wants_fragments: bool,
    excluded_event_types: Vec<EventType>,
    /// Notified when the cluster accepts or rejects the watch. `None` afterwards.
    create_waiter: Option<oneshot::Sender<()>>,
    last_header: Option<ResponseHeader>,
}

struct ClientStream {
    responses: mpsc::Sender<Bytes>,
    /// The stream's final status, once it has one.
    final_status: watch::Sender<Option<Status>>,
    requires_leader: bool,
    watches: Mutex<Watches>,
}

#[derive(Default)]
struct Watches {
    /// The [`WatchKey`] of each watch, and the id of its receiver.
    by_id: HashMap<i64, (WatchKey, u64)>,
    /// Where the search for a free id starts. As with etcd's `nextWatcherID`, ids are not reused.
    next_id: i64,
}

impl ClientStream {
    /// Queues a response. If the queue is full, ends the stream, so that the client reconnects and
    /// resumes.
    fn send(&self, response: &WatchResponse) {
        let sent = self.responses.try_send(frame::encode(response));
        if let Err(mpsc::error::TrySendError::Full(_)) = sent {
            self.fail(Status::unavailable(
                "the client reads its watches too slowly",
            ));
        }
    }

    fn fail(&self, status: Status) {
        self.final_status.send_if_modified(|final_status| {
            let is_first = final_status.is_none();
            final_status.get_or_insert(status);
            is_first
        });
    }

    /// Picks the id of a new watch: the requested one, or the next free one. `None` if the
    /// requested one is taken.
    fn choose_id(&self, requested: i64) -> Option<i64> {
        let mut watches = self.watches.lock();
        if requested != 0 {
            let is_free = !watches.by_id.contains_key(&requested);
            return is_free.then_some(requested);
        }
        let free = (watches.next_id..).find(|id| !watches.by_id.contains_key(id))?;
        watches.next_id = free + 1;
        Some(free)
    }
}

/// Removes a client's watches when its stream ends.
struct StreamGuard {
    proxy: WatchProxy,
    stream: Arc<ClientStream>,
}

impl Drop for StreamGuard {
    fn drop(&mut self) {
        self.proxy.remove_watches(&self.stream);
    }
}

impl WatchProxy {
    /// Creates a watch proxy for this cluster.
    pub fn new(upstream: Cluster, namespace: Namespace, events_coalesced: IntCounter) -> Self {
        Self(Arc::new(Inner {
            upstream,
            namespace,
            groups: Mutex::default(),
            last_id: AtomicU64::new(0),
            events_coalesced,
        }))
    }

    /// The number of client watches that share an upstream watch with another.
    pub fn coalesced_watch_count(&self) -> usize {
        let groups: Vec<_> = self.0.groups.lock().values().cloned().collect();
        groups
            .iter()
            .map(|group| {
                let group = group.lock();
                let receivers = group
                    .broadcasts
                    .iter()
                    .map(|broadcast| broadcast.receivers.len());
                receivers
                    .map(|count| count.saturating_sub(1))
                    .sum::<usize>()
            })
            .sum()
    }

    /// Serves a client's stream.
    pub fn serve(&self, headers: HeaderMap, body: RequestBody) -> Response<Body> {
        let (responses, mut queue) = mpsc::channel(QUEUED_RESPONSES_MAX);
        let (final_status, mut final_status_receiver) = watch::channel(None);
        let stream = Arc::new(ClientStream {
            responses,
            final_status,
            requires_leader: headers
                .get("hasleader")
                .is_some_and(|value| value == "true"),
            watches: Mutex::default(),
        });

        let guard = StreamGuard {
            proxy: self.clone(),
            stream: Arc::clone(&stream),
        };
        tokio::spawn(self.clone().handle_requests(headers, body, stream));

        let frames = async_stream::stream! {
            let _guard = guard;
            loop {
                let response = tokio::select! {
                    biased;
                    () = wait_for_end(&mut final_status_receiver) => None,
                    response = queue.recv() => response,
                };
                match response {
                    Some(response) => yield Ok(Frame::data(response)),
                    None => break,
                }
            }
            let status = final_status_receiver.borrow().clone();
            let status = status.unwrap_or_else(|| Status::ok(""));
            yield trailers(&status).map(Frame::trailers);
        };

        call::with_body(Body::new(StreamBody::new(frames)))
    }

    /// Handles a client's requests until it disconnects. Requests are handled sequentially, because
    /// clients match create responses to requests by order.
    async fn handle_requests(
        self,
        headers: HeaderMap,
        body: RequestBody,
        stream: Arc<ClientStream>,
    ) {
        let mut requests = call::Requests::new(body, RECEIVE_BYTES_MAX)
            .map(|message| call::decode::<WatchRequest>(&message?));
        loop {
            let request = tokio::select! {
                biased;
                // Also removes watches that were opened while the stream was ending.
                () = stream.responses.closed() => return self.remove_watches(&stream),
                request = requests.next() => request,
            };
            match request {
                Some(Ok(request)) => self.handle(&headers, request, &stream).await,
                Some(Err(status)) => return stream.fail(status),
                // As in etcd's `watchProxy.Watch`, a client that has half-closed its stream gets no
                // more responses.
                None => return stream.fail(Status::cancelled("context canceled")),
            }
        }
    }

    async fn handle(&self, headers: &HeaderMap, request: WatchRequest, stream: &Arc<ClientStream>) {
        match request.request_union {
            Some(RequestUnion::CreateRequest(mut create)) => {
                // Slices would keep the stream's receive buffer alive.
                create.key = create.key.to_vec().into();
                create.range_end = create.range_end.to_vec().into();

                let created = self.create(headers, create, stream);
                tokio::select! {
                    () = created => {}
                    () = stream.responses.closed() => {}
                }
            }
            Some(RequestUnion::CancelRequest(cancel)) => self.cancel(cancel.watch_id, stream),
            Some(RequestUnion::ProgressRequest(_)) | None => {
                tracing::debug!("not supported request type by gRPC proxy");
            }
        }
    }

    /// Opens a watch and waits for the cluster's response.
    async fn create(
        &self,
        headers: &HeaderMap,
        create: WatchCreateRequest,
        stream: &Arc<ClientStream>,
    ) {
        let Some(watch_id) = stream.choose_id(create.watch_id) else {
            stream.send(&WatchResponse {
                header: Some(ResponseHeader::default()),
                watch_id: NO_WATCH_ID,
                created: true,
                canceled: true,
                cancel_reason: DUPLICATE_ID.to_owned(),
                ..Default::default()
            });
            return;
        };

        let watch_key = WatchKey::new(headers, &self.0.namespace, &create);
        let (sender, created) = oneshot::channel();
        let receiver = Receiver {
            stream: Arc::clone(stream),
            watch_id,
            next_revision: create.start_revision,
            wants_progress: create.progress_notify,
            wants_fragments: create.fragment,
            excluded_event_types: excluded_event_types(&create),
            create_waiter: Some(sender),
            last_header: None,
        };

        self.add(watch_key, receiver);
        // The wait also ends if the receiver is removed before the cluster responds.
        let _ = created.await;
    }

    fn remove_watches(&self, stream: &ClientStream) {
        let watches = std::mem::take(&mut stream.watches.lock().by_id);
        for (watch_key, receiver_id) in watches.into_values() {
            self.remove(&watch_key, receiver_id);
        }
    }

    fn allocate_id(&self) -> u64 {
        self.0.last_id.fetch_add(1, Ordering::Relaxed) + 1
    }

    fn add(&self, watch_key: WatchKey, receiver: Receiver) {
        let start_revision = receiver.next_revision;
        let receiver_id = self.allocate_id();
        let stream = Arc::clone(&receiver.stream);
        let entry = (watch_key.clone(), receiver_id);
        stream.watches.lock().by_id.insert(receiver.watch_id, entry);
        let mut groups = self.0.groups.lock();
        let group = Arc::clone(groups.entry(watch_key.clone()).or_default());
        let mut locked_group = group.lock();
        let broadcast_id = self.allocate_id();
        let run_upstream =
            self.clone()
                .run_upstream(watch_key, Arc::clone(&group), broadcast_id, start_revision);
        locked_group.broadcasts.push(Broadcast {
            id: broadcast_id,
            next_revision: start_revision,
            is_created: false,
            is_synced: false,
            receivers: HashMap::from([(receiver_id, receiver)]),
            _task: UpstreamTask(Some(tokio::spawn(run_upstream).abort_handle())),
        });
    }

    fn cancel(&self, watch_id: i64, stream: &Arc<ClientStream>) {
        let Some((watch_key, receiver_id)) = stream.watches.lock().by_id.remove(&watch_id) else {
            return;
        };
        if let Some(receiver) = self.remove(&watch_key, receiver_id) {
            stream.send(&WatchResponse {
                header: receiver.last_header,
                watch_id,
                canceled: true,
                ..Default::default()
            });
        }
    }

    fn remove(&self, watch_key: &WatchKey, receiver_id: u64) -> Option<Receiver> {
        let mut groups = self.0.groups.lock();
        let group = Arc::clone(groups.get(watch_key)?);
        let mut locked_group = group.lock();
        let receiver = locked_group.remove(receiver_id);
        if locked_group.broadcasts.is_empty() {
            groups.remove(watch_key);
        }
        receiver
    }

    /// Runs an upstream watch until it is no longer needed, reopening it when a member is lost.
    async fn run_upstream(
        self,
        watch_key: WatchKey,
        group: Arc<Mutex<BroadcastGroup>>,
        broadcast_id: u64,
        mut start_revision: i64,
    ) {
        while let Err(status) = self
            .run_upstream_once(&watch_key, &group, broadcast_id, start_revision)
            .await
        {
            match group.lock().on_upstream_lost(broadcast_id, &status) {
                Some(next_revision) => start_revision = next_revision,
                None => break,
            }
            tokio::time::sleep(REOPEN_DELAY).await;
        }
        let mut groups = self.0.groups.lock();
        if group.lock().broadcasts.is_empty()
            && groups
                .get(&watch_key)
                .is_some_and(|current| Arc::ptr_eq(current, &group))
        {
            groups.remove(&watch_key);
        }
    }

    /// Runs one upstream watch until it fails or is no longer needed.
    async fn run_upstream_once(
        &self,
        watch_key: &WatchKey,
        group: &Mutex<BroadcastGroup>,
        broadcast_id: u64,
        start_revision: i64,
    ) -> Result<(), Status> {
        let create = WatchCreateRequest {
            key: watch_key.key.clone(),
            range_end: watch_key.range_end.clone(),
            start_revision,
            progress_notify: true,
            prev_kv: watch_key.prev_kv,
            ..Default::default()
        };

        let mut watch = self.0.upstream.watch(&watch_key.headers(), create).await?;
        loop {
            let mut response = watch.next().await?;
            if !self.0.namespace.is_empty() {
                for event in &mut response.events {
                    self.0.namespace.strip_event(event);
                }
            }

            let is_needed = group
                .lock()
                .dispatch(broadcast_id, response, &self.0.events_coalesced);
            if !is_needed {
                return Ok(());
            }
        }
    }
}

async fn wait_for_end(final_status_receiver: &mut watch::Receiver<Option<Status>>) {
    // The sender lives as long as the stream.
    let _ = final_status_receiver.wait_for(Option::is_some).await;
}

fn excluded_event_types(create: &WatchCreateRequest) -> Vec<EventType> {
    create
        .filters()
        .map(|filter| match filter {
            FilterType::Noput => EventType::Put,
            FilterType::Nodelete => EventType::Delete,
        })
        .collect()
}

impl BroadcastGroup {
    fn position(&self, id: u64) -> Option<usize> {
        self.broadcasts
            .iter()
            .position(|broadcast| broadcast.id == id)
    }

    fn remove(&mut self, receiver_id: u64) -> Option<Receiver> {
        let position = self
            .broadcasts
            .iter()
            .position(|broadcast| broadcast.receivers.contains_key(&receiver_id))?;
        let removed = self.broadcasts[position].receivers.remove(&receiver_id);
        if self.broadcasts[position].receivers.is_empty() {
            self.broadcasts.swap_remove(position);
        }
        removed
    }

    /// Handles a broken upstream watch. Returns the revision to resume from, or `None` if the watch
    /// cannot resume.
    fn on_upstream_lost(&mut self, id: u64, status: &Status) -> Option<i64> {
        let position = self.position(id)?;
        let broadcast = &mut self.broadcasts[position];
        broadcast.is_synced = false;

        if EtcdError::NoLeader.matches(status) {
            // Fail the streams that require a leader. `StreamGuard` then removes their watches.
            for receiver in broadcast.receivers.values_mut() {
                if receiver.stream.requires_leader {
                    receiver.stream.fail(EtcdError::NoLeader.into());
                    receiver.create_waiter = None;
                }
            }
            return Some(broadcast.next_revision);
        }

        if is_member_unavailable(status) {
            return Some(broadcast.next_revision);
        }

        let response = WatchResponse {
            header: Some(ResponseHeader::default()),
            cancel_reason: status.message().to_owned(),
            ..Default::default()
        };
        for receiver in self
            .broadcasts
            .swap_remove(position)
            .receivers
            .into_values()
        {
            receiver.send_canceled(&response);
        }
        None
    }

    /// Sends a response to the receivers of a broadcast. Returns whether its upstream watch is
    /// still needed.
    fn dispatch(
        &mut self,
        id: u64,
        response: WatchResponse,
        events_coalesced: &IntCounter,
    ) -> bool {
        let Some(position) = self.position(id) else {
            return false;
        };

        if response.canceled {
            // A reopened watch uses its original auth token, which may have expired. Fail the
            // clients' streams, so that they reconnect with a fresh token.
            let reason = Status::unavailable(strip_status_code(&response.cancel_reason));
            if self.broadcasts[position].is_created && needs_login(&reason) {
                for receiver in self.broadcasts.swap_remove(position).receivers.values() {
                    receiver.stream.fail(reason.clone());
                }
                return false;
            }

            for receiver in self
                .broadcasts
                .swap_remove(position)
                .receivers
                .into_values()
            {
                receiver.send_canceled(&response);
            }
            return false;
        }

        self.broadcasts[position].dispatch(response, events_coalesced);
        self.try_merge(position)
    }

    /// Tries to merge the broadcast at `position` into another one at the same or an earlier
    /// revision. Returns whether its upstream watch is still needed, which is false after a
    /// merge.
    fn try_merge(&mut self, position: usize) -> bool {
        let Broadcast {
            id, next_revision, ..
        } = self.broadcasts[position];
        let other = self.broadcasts.iter().position(|other| {
            let has_all_needed_events = other.next_revision == next_revision
                || (other.is_synced && other.next_revision < next_revision);
            other.id != id && other.is_created && has_all_needed_events
        });
        let Some(other) = other else {
            return true;
        };
        let receivers = std::mem::take(&mut self.broadcasts[position].receivers);
        self.broadcasts[other].receivers.extend(receivers);
        self.broadcasts.swap_remove(position);
        false
    }
}

impl Broadcast {
    fn dispatch(&mut self, response: WatchResponse, events_coalesced: &IntCounter) {
        let after_header_revision =
            response.header.as_ref().map_or(0, |header| header.revision) + 1;

        if response.created {
            self.is_created = true;
            if self.next_revision == 0 {
                self.next_revision = after_header_revision;
            }
            self.is_synced = self.next_revision >= after_header_revision;
            for receiver in self.receivers.values_mut() {
                receiver.send_created(response.header, self.next_revision);
            }
            return;
        }

        if response.events.is_empty() {
            self.next_revision = self.next_revision.max(after_header_revision);
            self.is_synced = true;
            for receiver in self.receivers.values_mut() {
                receiver.send_progress(response.header);
            }
            return;
        }

        let events: Vec<(i64, Event)> = response
            .events
            .into_iter()
            .map(|event| (revision_of(&event), event))
            .collect();
        if let Some((last_revision, _)) = events.last() {
            self.next_revision = self.next_revision.max(last_revision + 1);
        }
        self.is_synced |= self.next_revision >= after_header_revision;

        for receiver in self.receivers.values_mut() {
            receiver.send_events(response.header, &events);
        }
        let coalesced_receivers = self.receivers.len().saturating_sub(1) as u64;
        events_coalesced.inc_by(coalesced_receivers);
    }
}

fn revision_of(event: &Event) -> i64 {
    let pair = event.kv.as_ref().and_then(|pair| pair.decode().ok());
    pair.map_or(0, |pair| pair.mod_revision)
}

impl Receiver {
    fn send_created(&mut self, header: Option<ResponseHeader>, next_revision: i64) {
        // If the upstream watch was reopened, the client already has its create response.
        let Some(waiter) = self.create_waiter.take() else {
            return;
        };
        if self.next_revision == 0 {
            self.next_revision = next_revision;
        }
        self.last_header = header;
        self.stream.send(&WatchResponse {
            header,
            watch_id: self.watch_id,
            created: true,
            ..Default::default()
        });
        // The client may have disconnected.
        let _ = waiter.send(());
    }

    fn send_progress(&mut self, header: Option<ResponseHeader>) {
        if self.wants_progress && self.create_waiter.is_none() {
            self.last_header = header;
            self.stream.send(&WatchResponse {
                header,
                watch_id: self.watch_id,
                ..Default::default()
            });
        }
    }

    fn send_events(&mut self, header: Option<ResponseHeader>, events: &[(i64, Event)]) {
        let matching: Vec<Event> = events
            .iter()
            .filter(|(revision, event)| {
                *revision >= self.next_revision
                    && !self.excluded_event_types.contains(&event.r#type())
            })
            .map(|(_, event)| event.clone())
            .collect();
        if let Some((last_revision, _)) = events.last() {
            self.next_revision = self.next_revision.max(last_revision + 1);
        }
        if matching.is_empty() {
            return;
        }
        self.last_header = header;
        let response = WatchResponse {
            header,
            watch_id: self.watch_id,
            events: matching,
            ..Default::default()
        };
        if self.wants_fragments {
            for part in fragments(response) {
                self.stream.send(&part);
            }
        } else {
            self.stream.send(&response);
        }
    }

    /// Notifies the client that the cluster has cancelled the watch.
    fn send_canceled(self, response: &WatchResponse) {
        let was_created = self.create_waiter.is_none();
        self.stream.watches.lock().by_id.remove(&self.watch_id);
        self.stream.send(&WatchResponse {
            header: response.header,
            watch_id: if was_created {
                self.watch_id
            } else {
                NO_WATCH_ID
            },
            created: !was_created,
            canceled: true,
            compact_revision: response.compact_revision,
            cancel_reason: strip_status_code(&response.cancel_reason).to_owned(),
            ..Default::default()
        });
    }
}

/// Strips the status code from a cancel reason. Members send the code, but etcd's proxy omits it.
fn strip_status_code(reason: &str) -> &str {
    match reason.strip_prefix("rpc error: code = ") {
        Some(rest) => rest.split_once(" desc = ").map_or(reason, |(_, text)| text),
        None => reason,
    }
}

/// Splits an oversized response at event boundaries.
fn fragments(response: WatchResponse) -> Vec<WatchResponse> {
    if response.encoded_len() < FRAGMENT_BYTES {
        return vec![response];
    }
    let empty = WatchResponse {
        events: Vec::new(),
        fragment: true,
        ..response
    };
    let mut parts = vec![empty.clone()];
    let mut bytes = 0;
    for event in response.events {
        let event_bytes = event.encoded_len();
        if bytes > 0 && bytes + event_bytes >= FRAGMENT_BYTES {
            parts.push(empty.clone());
            bytes = 0;
        }
        bytes += event_bytes;
        let part = parts.last_mut().expect("parts is never empty");
        part.events.push(event);
    }
    let last = parts.last_mut().expect("parts is never empty");
    last.fragment = false;
    parts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_watch_is_not_merged_into_a_broadcast_that_is_still_catching_up() {
        let events_coalesced = IntCounter::new("events", "help").expect("a valid name");
        let mut group = BroadcastGroup::default();
        let mut create = |id, next_revision| {
            group.broadcasts.push(Broadcast {
                id,
                next_revision,
                is_created: false,
                is_synced: false,
                receivers: HashMap::new(),
                _task: UpstreamTask::default(),
            });
            let header = Some(ResponseHeader {
                revision: 9,
                ..Default::default()
            });
            group.dispatch(
                id,
                WatchResponse {
                    header,
                    created: true,
                    ..Default::default()
                },
                &events_coalesced,
            )
        };
        assert!(create(1, 2));
        assert!(create(2, 0), "watch 2 keeps its own upstream watch");
        assert!(!create(3, 20), "watch 3 is merged into the synced watch");
    }
}
