//! The state of all watchers, groups and streams. Everything here runs under the `Core` lock. A
//! group is a set of watchers with the same key range and options. The apply thread publishes
//! committed changes to the inbox, and the hub dispatches them from there to the synced watchers.

use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap, HashSet, VecDeque};
use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;

use bytes::Bytes;
use metastore_proto::error_text::EtcdError;
use metastore_proto::etcdserverpb::WatchCreateRequest;
use metastore_store::EngineError;
use parking_lot::MutexGuard;
use slotmap::SlotMap;

use crate::access::{MayRead, Owner, REASON_PERMISSION_DENIED};
use crate::catch_up_queue::{CatchUpQueue, WatcherKey};
use crate::chunk::{Chunk, ChunkBuilder, SMALL_BYTES_MAX, SharedEvents, UnsentChunks};
use crate::cursor::Cursor;
use crate::event::{RevisionEvents, StoredEvent, encode, memory_bytes, omit_events};
use crate::history::History;
use crate::inbox::Inbox;
use crate::index::RangeIndex;
use crate::options::HubOptions;
use crate::output::{RESPONSE_FIELDS_BYTES_MAX, WatchOutput};
use crate::previous::{load_previous, must_load_previous};
use crate::ring::RevisionRing;
use crate::selector::Selector;
use crate::stream_queue::{Charge, StreamQueue};

slotmap::new_key_type! { pub(crate) struct GroupKey; }

/// The watch id of rejections and stream-wide progress notifications; etcd's `InvalidWatchID`.
pub const INVALID_WATCH_ID: i64 = -1;
/// The cancel reason for an empty range.
pub const REASON_EMPTY_RANGE: &str = "mvcc: watcher range is empty";
/// The cancel reason for a watch id that is already in use on the stream.
pub const REASON_DUPLICATE_WATCH_ID: &str = "mvcc: duplicate watch ID provided on the WatchStream";

/// The maximum number of revisions per response, like etcd's `watchBatchMaxRevs`.
pub(crate) const RESPONSE_REVISIONS_MAX: usize = 1000;

/// A batch of up to this many revisions is sent as a separate response for each revision. etcd
/// sends one response per revision to a synced watcher, and clients that read a response after each
/// write rely on that.
const UNBATCHED_REVISIONS_MAX: usize = 16;

/// A stream with more queued bytes than this gets no periodic or early progress notifications,
/// since its client is not reading.
const PROGRESS_BACKLOG_BYTES_MAX: usize = 64 << 10;

/// While unread responses exceed their budget, responses and queues shrink by this factor.
const OVER_BUDGET_DIVISOR: usize = 32;

/// A stream is stalled if nothing was read from it for this long. A stream that is being read is
/// never evicted, because clients that resume could otherwise evict each other forever.
const STALL_TIMEOUT: Duration = Duration::from_secs(1);

/// A stream from which nothing was read for this long loses its pinned revisions, which keep disk
/// space in use. It is much longer than [`STALL_TIMEOUT`], because the client cannot resume if the
/// revision has been compacted.
const PIN_STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// The largest message that gRPC clients accept.
const MESSAGE_BYTES_MAX: usize = i32::MAX as usize;

pub(crate) type StreamId = u64;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WatcherState {
    /// Receives changes live. `position` is its index in `Group::synced_watchers`. Becomes `Paused`
    /// if its stream is full, or `Queued` if the inbox overflows.
    Synced { position: usize },
    /// Waiting to read the history from `next` on.
    Queued { next: i64, ticket: u64 },
    /// A catch-up scan is reading the history for this watcher. `ticket` is its queue sequence
    /// number.
    Reading { next: i64, ticket: u64 },
    /// Its stream is full (backpressure). Becomes `Queued` once the client reads, with the same
    /// `ticket`.
    Paused { next: i64, ticket: u64 },
}

impl WatcherState {
    /// The revision that an unsynced watcher needs next.
    fn next_revision(self) -> Option<i64> {
        match self {
            Self::Synced { .. } => None,
            Self::Queued { next, .. } | Self::Reading { next, .. } | Self::Paused { next, .. } => {
                Some(next)
            }
        }
    }
}

#[derive(Debug)]
pub(crate) struct Watcher {
    pub(crate) stream: StreamId,
    pub(crate) watch_id: i64,
    owner: Owner,
    pub(crate) group: GroupKey,
    pub(crate) state: WatcherState,
    pub(crate) fragment: bool,
    progress_notify: bool,
    /// No events were sent since the last periodic progress tick.
    is_idle: bool,
    /// While unsynced: whether the last catch-up scan or live delivery found events for this
    /// watcher.
    pub(crate) had_events: bool,
    /// The first revision for which this watcher may get a progress notification.
    progress_from: i64,
    /// The revision for which the last early progress notification was scheduled.
    early_progress_revision: i64,
    is_batched: bool,
}

/// The fields of a synced watcher that live delivery needs.
#[derive(Debug)]
struct SyncedWatcher {
    watcher: WatcherKey,
    queue: Arc<StreamQueue>,
    watch_id: i64,
    /// Skip earlier changes: the watcher starts later, or already has them.
    min_revision: i64,
    fragment: bool,
    progress_notify: bool,
}

/// Watchers that receive identical bytes.
#[derive(Debug)]
pub(crate) struct Group {
    pub(crate) selector: Arc<Selector>,
    synced_watchers: Vec<SyncedWatcher>,
    /// The number of watchers, synced or not. The group is removed with the last one.
    watchers: usize,
    /// Only exists during a dispatch. There can be a million groups, most of them idle.
    builder: Option<Box<ChunkBuilder>>,
    /// Whether the builder was dropped to save memory. The watchers then have to catch up.
    has_yielded: bool,
}

#[derive(Debug)]
struct StreamState {
    queue: Arc<StreamQueue>,
    watchers: HashMap<i64, WatcherKey>,
    /// The ids of watchers canceled by compaction. As in etcd, such an id stays in use until the
    /// client cancels it (see `watchStream.Cancel`).
    compacted_ids: HashSet<i64>,
    next_watch_id: i64,
    /// Watchers waiting for the queue to drain. May contain stale keys.
    paused_watchers: Vec<WatcherKey>,
    progress_interval: Duration,
    /// When the next periodic progress notifications are due.
    progress_due: Duration,
    /// See [`Stream::limit_responses`](crate::Stream::limit_responses).
    response_bytes_max: usize,
    has_requested_progress: bool,
    is_batched: bool,
}

pub(crate) struct Core {
    pub(crate) options: HubOptions,
    pub(crate) history: Arc<dyn History>,
    /// Incremented whenever the history is replaced.
    pub(crate) epoch: u64,
    inbox: Arc<Inbox>,
    /// All changes up to this revision have been delivered to the synced watchers.
    pub(crate) dispatched_revision: i64,
    pub(crate) ring: RevisionRing,
    pub(crate) watchers: SlotMap<WatcherKey, Watcher>,
    pub(crate) groups: SlotMap<GroupKey, Group>,
    group_by_selector: HashMap<Arc<Selector>, GroupKey>,
    /// The groups that have synced watchers, by key range.
    index: RangeIndex<GroupKey>,
    streams: HashMap<StreamId, StreamState>,
    /// The queues of streams that have ended, until their connections drop them.
    ended_streams: HashMap<StreamId, Arc<StreamQueue>>,
    next_stream: StreamId,
    pub(crate) catch_up: CatchUpQueue,
    pub(crate) unsent_chunks: UnsentChunks,
    /// Streams with a pending progress request, and the revision that was visible when it arrived.
    progress_requests: Vec<(StreamId, i64)>,
    /// Watchers with a pending early progress notification, and the revision that it must reach.
    /// May contain stale keys.
    early_progress_pending: Vec<(WatcherKey, i64)>,
    progress_due: BTreeSet<(Duration, StreamId)>,
    /// The open or ended streams that may have large responses queued.
    pinning_streams: BTreeSet<StreamId>,
    now: Duration,
    prev_kv_watchers: usize,
    synced_count: usize,
    pub(crate) responses_sent: u64,
    closed: bool,
    /// Connections to wake when the lock is released.
    pub(crate) wakers: Vec<Waker>,
    /// Groups with events that have not been sent yet. Only used within one dispatch.
    dirty_groups: Vec<GroupKey>,
    /// The number of events in their builders.
    collected_events: usize,
}

impl Core {
    pub(crate) fn new(history: Arc<dyn History>, options: HubOptions, inbox: Arc<Inbox>) -> Self {
        let dispatched_revision = history.revision();
        Self {
            ring: RevisionRing::new(
                dispatched_revision + 1,
                options.recent_events_max,
                options.recent_bytes_max,
            ),
            unsent_chunks: UnsentChunks::new(options.unsent_bytes_max),
            options,
            history,
            epoch: 0,
            inbox,
            dispatched_revision,
            watchers: SlotMap::with_key(),
            groups: SlotMap::with_key(),
            group_by_selector: HashMap::new(),
            index: RangeIndex::new(),
            streams: HashMap::new(),
            ended_streams: HashMap::new(),
            next_stream: 0,
            catch_up: CatchUpQueue::default(),
            progress_requests: Vec::new(),
            early_progress_pending: Vec::new(),
            progress_due: BTreeSet::new(),
            pinning_streams: BTreeSet::new(),
            now: Duration::ZERO,
            prev_kv_watchers: 0,
            synced_count: 0,
            responses_sent: 0,
            closed: false,
            wakers: Vec::new(),
            dirty_groups: Vec::new(),
            collected_events: 0,
        }
    }

    // Streams and requests.

    pub(crate) fn open_stream(&mut self, is_batched: bool) -> (StreamId, Arc<StreamQueue>) {
        let id = self.next_stream;
        self.next_stream += 1;
        let queue = Arc::new(StreamQueue::new(self.options.stream_queue_bytes_max));
        if self.closed {
            queue.close(&mut self.wakers);
        }
        let progress_interval = with_jitter(self.options.progress_interval, id);
        let progress_due = self.now + progress_interval;
        self.progress_due.insert((progress_due, id));
        self.streams.insert(
            id,
            StreamState {
                queue: Arc::clone(&queue),
                watchers: HashMap::new(),
                compacted_ids: HashSet::new(),
                next_watch_id: 0,
                paused_watchers: Vec::new(),
                progress_interval,
                progress_due,
                response_bytes_max: MESSAGE_BYTES_MAX,
                has_requested_progress: false,
                is_batched,
            },
        );
        (id, queue)
    }

    pub(crate) fn remove_stream(&mut self, id: StreamId) {
        self.ended_streams.remove(&id);
        let Some(stream) = self.streams.remove(&id) else {
            return;
        };
        self.progress_due.remove(&(stream.progress_due, id));
        for key in stream.watchers.into_values() {
            self.remove_watcher(key);
        }
        self.progress_requests.retain(|requested| requested.0 != id);
    }

    pub(crate) fn limit_responses(&mut self, id: StreamId, bytes_max: usize) {
        if let Some(stream) = self.streams.get_mut(&id) {
            stream.response_bytes_max = bytes_max.min(MESSAGE_BYTES_MAX);
        }
    }

    /// Responds to a rejected create request.
    pub(crate) fn reject(
        &mut self,
        stream: StreamId,
        request: &WatchCreateRequest,
        reason: std::borrow::Cow<'static, str>,
    ) {
        // etcd checks the revision before the permissions.
        let reason = if request.start_revision < 0 {
            EtcdError::Compacted.text().into()
        } else {
            reason
        };
        let output = WatchOutput {
            watch_id: INVALID_WATCH_ID,
            header_revision: self.visible_revision(),
            created: true,
            canceled: true,
            cancel_reason: reason,
            ..WatchOutput::default()
        };
        self.push_control(stream, output);
    }

    pub(crate) fn create(
        &mut self,
        stream_id: StreamId,
        request: &WatchCreateRequest,
        owner: Owner,
        may_read: &MayRead<'_>,
    ) {
        let selector = Selector::new(request);
        let rejection = if request.start_revision < 0 {
            Some(EtcdError::Compacted.text())
        } else if selector.range.is_empty() {
            Some(REASON_EMPTY_RANGE)
        } else if !owner.may_watch(&selector.range, may_read) {
            Some(REASON_PERMISSION_DENIED)
        } else {
            None
        };
        if let Some(reason) = rejection {
            return self.reject(stream_id, request, reason.into());
        }
        let Some(stream) = self.streams.get_mut(&stream_id) else {
            return;
        };
        let Some(watch_id) = stream.assign_watch_id(request.watch_id) else {
            return self.reject(stream_id, request, REASON_DUPLICATE_WATCH_ID.into());
        };
        let is_batched = stream.is_batched;
        let (published_revision, is_first_watcher) = self.inbox.add_watcher(is_batched);
        if is_first_watcher {
            self.dispatched_revision = published_revision;
            self.ring.restart(published_revision + 1);
        }
        let visible_revision = published_revision.max(self.history.revision());
        let created = WatchOutput {
            watch_id,
            header_revision: visible_revision,
            created: true,
            ..WatchOutput::default()
        };
        stream.queue.push_control(created, &mut self.wakers);

        let start = request.start_revision;
        let prev_kv = selector.prev_kv;
        let group = self.join_group(selector);
        let watcher = self.watchers.insert(Watcher {
            stream: stream_id,
            watch_id,
            owner,
            group,
            state: WatcherState::Paused {
                next: start,
                ticket: 0,
            },
            fragment: request.fragment,
            progress_notify: request.progress_notify,
            is_idle: true,
            had_events: false,
            progress_from: if start == 0 { visible_revision } else { start },
            early_progress_revision: 0,
            is_batched,
        });
        if let Some(stream) = self.streams.get_mut(&stream_id) {
            stream.watchers.insert(watch_id, watcher);
        }
        if prev_kv {
            self.add_prev_kv_watcher();
        }
        self.start_watcher(watcher, start, visible_revision);
    }

    /// Syncs, queues or cancels a new watcher, depending on its start revision.
    fn start_watcher(&mut self, watcher: WatcherKey, start: i64, visible_revision: i64) {
        let compact_revision = self.history.compact_revision();
        if start == 0 {
            self.sync(watcher, visible_revision + 1);
        } else if start <= visible_revision && start < compact_revision {
            self.cancel_compacted(watcher, compact_revision);
        } else if start <= self.dispatched_revision {
            self.enqueue(watcher, start);
        } else {
            self.sync(watcher, start);
        }
    }

    /// See [`Hub::cancel_unauthorized`](crate::Hub::cancel_unauthorized).
    pub(crate) fn cancel_unauthorized(&mut self, may_read: &MayRead<'_>) {
        let denied: Vec<(StreamId, i64)> = self
            .watchers
            .values()
            .filter(|it| {
                !it.owner
                    .may_watch(&self.groups[it.group].selector.range, may_read)
            })
            .map(|watcher| (watcher.stream, watcher.watch_id))
            .collect();
        for (stream, watch_id) in denied {
            self.cancel(stream, watch_id, REASON_PERMISSION_DENIED);
        }
    }

    pub(crate) fn cancel(&mut self, stream_id: StreamId, watch_id: i64, reason: &'static str) {
        let Some(stream) = self.streams.get_mut(&stream_id) else {
            return;
        };
        match stream.watchers.remove(&watch_id) {
            Some(watcher) => self.remove_watcher(watcher),
            None if stream.compacted_ids.remove(&watch_id) => {}
            None => return,
        }
        let output = WatchOutput {
            watch_id,
            header_revision: self.visible_revision(),
            canceled: true,
            cancel_reason: reason.into(),
            ..WatchOutput::default()
        };
        self.push_control(stream_id, output);
    }

    /// Handles a progress request. The response waits until the hub has processed the currently
    /// visible revision, so that it is not older than anything the client has read from this
    /// member.
    pub(crate) fn request_progress(&mut self, stream: StreamId) {
        if let Some(state) = self.streams.get_mut(&stream) {
            state.has_requested_progress = true;
        }

        let visible_revision = self.visible_revision();
        if self.dispatched_revision >= visible_revision {
            self.send_progress(stream);
        } else if !self.progress_requests.contains(&(stream, visible_revision)) {
            self.progress_requests.push((stream, visible_revision));
        }
    }

    /// See [`StreamControl::send_early_progress`](crate::StreamControl::send_early_progress).
    pub(crate) fn send_early_progress(&mut self, stream: StreamId, key: &[u8]) {
        let Some(stream) = self
            .streams
            .get(&stream)
            .filter(|state| state.has_requested_progress)
        else {
            return;
        };

        let visible_revision = self.visible_revision();
        for &watcher_key in stream.watchers.values() {
            let watcher = &mut self.watchers[watcher_key];
            // At most one notification per revision. Otherwise a client that reads after each watch
            // response would never stop.
            if watcher.progress_notify
                && watcher.early_progress_revision < visible_revision
                && self.groups[watcher.group].selector.range.start == key
            {
                watcher.early_progress_revision = visible_revision;
                self.early_progress_pending
                    .push((watcher_key, visible_revision));
            }
        }
        self.send_pending_early_progress();
    }

    /// Sends the early progress notifications whose revision has been dispatched.
    fn send_pending_early_progress(&mut self) {
        for (key, revision) in std::mem::take(&mut self.early_progress_pending) {
            let Some(watcher) = self.watchers.get(key) else {
                continue;
            };
            let stream = &self.streams[&watcher.stream];
            if revision > self.dispatched_revision {
                self.early_progress_pending.push((key, revision));
            } else if self.is_caught_up(watcher) && stream.is_client_reading() {
                let output = WatchOutput::progress(watcher.watch_id, self.dispatched_revision);
                stream.queue.push_control(output, &mut self.wakers);
            }
        }
    }

    /// The latest revision that a client may have read from this member. Readers see a commit
    /// slightly before it is published here, and a new watcher must not get a change that its
    /// client has already read.
    fn visible_revision(&self) -> i64 {
        self.inbox.published().max(self.history.revision())
    }

    fn send_progress(&mut self, stream_id: StreamId) {
        let Some(stream) = self.streams.get(&stream_id) else {
            return;
        };
        let all_caught_up = stream
            .watchers
            .values()
            .all(|watcher| self.is_caught_up(&self.watchers[*watcher]));
        if all_caught_up && !stream.watchers.is_empty() {
            let output = WatchOutput::progress(INVALID_WATCH_ID, self.dispatched_revision);
            stream.queue.push_control(output, &mut self.wakers);
        }
    }

    fn is_caught_up(&self, watcher: &Watcher) -> bool {
        matches!(watcher.state, WatcherState::Synced { .. })
            && self.dispatched_revision >= watcher.progress_from
    }

    /// Sends the periodic progress notifications that are due.
    pub(crate) fn tick(&mut self, now: Duration) {
        self.now = self.now.max(now);
        while let Some((due, id)) = self.progress_due.first().copied() {
            if due > now {
                break;
            }
            self.progress_due.pop_first();
            if let Some(stream) = self.streams.get_mut(&id) {
                stream.progress_due = (due + stream.progress_interval).max(now);
                self.progress_due.insert((stream.progress_due, id));
                self.send_periodic_progress(id);
            }
        }
    }

    fn send_periodic_progress(&mut self, stream_id: StreamId) {
        let stream = &self.streams[&stream_id];
        let is_client_reading = stream.is_client_reading();
        let mut keys: Vec<WatcherKey> = stream.watchers.values().copied().collect();
        keys.sort_unstable();
        for key in keys {
            let watcher = &self.watchers[key];
            if !watcher.progress_notify {
                continue;
            }
            if watcher.is_idle && is_client_reading && self.is_caught_up(watcher) {
                let output = WatchOutput::progress(watcher.watch_id, self.dispatched_revision);
                stream.queue.push_control(output, &mut self.wakers);
            }
            self.watchers[key].is_idle = true;
        }
    }

    /// Ends a stream after the responses that are already queued.
    pub(crate) fn end_stream(&mut self, id: StreamId) {
        let Some(queue) = self.streams.get(&id).map(|it| Arc::clone(&it.queue)) else {
            return;
        };
        queue.close(&mut self.wakers);
        self.remove_stream(id);
        self.ended_streams.insert(id, queue);
    }

    /// See [`Hub::evict_stalled_streams`](crate::Hub::evict_stalled_streams).
    pub(crate) fn evict_stalled_streams(&mut self, now: Duration) -> usize {
        // Observe the streams before memory is short, so that no time is lost then.
        let open = self.streams.iter().map(|(id, stream)| (id, &stream.queue));
        let mut stalled = Vec::new();
        for (id, queue) in open.chain(&self.ended_streams) {
            let (bytes, waiting_since) = queue.observe(now);
            if bytes > SMALL_BYTES_MAX && now >= waiting_since + STALL_TIMEOUT {
                stalled.push((bytes, *id, Arc::clone(queue)));
            }
        }
        if !self.unsent_chunks.is_short() {
            return 0;
        }

        // A stream that is waiting for its turn to catch up may belong to a client that is reading.
        // So it is evicted only if evicting the others has not freed enough.
        stalled
            .sort_by_cached_key(|(bytes, id, queue)| (queue.is_deferred(), Reverse((*bytes, *id))));
        let mut evicted = 0;
        for (_, id, queue) in stalled {
            if self.unsent_chunks.is_half_free() {
                break;
            }
            if queue.evict(&mut self.wakers) {
                self.remove_stream(id);
                evicted += 1;
            }
        }
        evicted
    }

    /// Releases the pinned revisions that only stalled streams need, or that nobody needs. Returns
    /// the number of streams that it has evicted for that.
    pub(crate) fn release_pins(&mut self, now: Duration) -> usize {
        let is_stalled = |queue: &StreamQueue| now >= queue.observe(now).1 + PIN_STALL_TIMEOUT;

        let mut evicted = 0;
        for id in std::mem::take(&mut self.pinning_streams) {
            let Some(queue) = self.queue_of(id).filter(|it| it.oldest_pin().is_some()) else {
                continue;
            };
            if is_stalled(&queue) && queue.evict(&mut self.wakers) {
                self.remove_stream(id);
                evicted += 1;
            } else {
                self.pinning_streams.insert(id);
            }
        }

        if self.ring.has_pins() {
            let needed = self.watchers.values().filter_map(|watcher| {
                let next = watcher.state.next_revision()?;
                (!is_stalled(&self.streams[&watcher.stream].queue)).then_some(next)
            });
            let needed_from = needed.min().unwrap_or(i64::MAX);
            self.ring.release_pins_below(needed_from);
        }
        evicted
    }

    /// See [`Hub::oldest_pinned_revision`](crate::Hub::oldest_pinned_revision).
    pub(crate) fn oldest_pin(&self) -> Option<i64> {
        let streams = self.pinning_streams.iter();
        let pins = streams.filter_map(|id| self.queue_of(*id)?.oldest_pin());
        pins.chain(self.ring.oldest_pin()).min()
    }

    /// See [`Hub::revoke_pins`](crate::Hub::revoke_pins).
    pub(crate) fn revoke_pins(&mut self, up_to: i64) -> usize {
        let mut revoked = self.pinning_streams.clone();
        revoked.retain(|id| {
            let oldest = self.queue_of(*id).and_then(|queue| queue.oldest_pin());
            oldest.is_some_and(|revision| revision <= up_to)
        });
        for id in &revoked {
            self.abandon_large_responses(*id);
        }
        self.ring.release_pins_below(up_to + 1);
        revoked.len()
    }

    /// The queue of an open or ended stream.
    fn queue_of(&self, id: StreamId) -> Option<Arc<StreamQueue>> {
        let open = self.streams.get(&id).map(|stream| &stream.queue);
        open.or_else(|| self.ended_streams.get(&id)).cloned()
    }

    /// Ends a stream before its first large response, whose events can no longer be read.
    pub(crate) fn abandon_large_responses(&mut self, id: StreamId) {
        if let Some(queue) = self.queue_of(id) {
            queue.drop_large_responses(&mut self.wakers);
            self.end_stream(id);
        }
    }

    pub(crate) fn close(&mut self) {
        self.closed = true;
        for id in std::mem::take(&mut self.pinning_streams) {
            self.abandon_large_responses(id);
        }
        for stream in self.streams.values() {
            stream.queue.close(&mut self.wakers);
        }
    }

    fn push_control(&mut self, stream: StreamId, output: WatchOutput) {
        if let Some(stream) = self.streams.get(&stream) {
            stream.queue.push_control(output, &mut self.wakers);
        }
    }

    // Delivery of new changes.

    /// Delivers up to one response's worth of changes from the inbox to the synced watchers.
    /// Returns false if there were none. Releases the lock while it reads from the store, so
    /// only one thread may call this.
    pub(crate) fn dispatch(core: &mut MutexGuard<'_, Self>) -> Result<bool, EngineError> {
        let bytes_max = core.options.chunk_bytes_max();
        let changes = core
            .inbox
            .take(core.dispatched_revision, bytes_max, RESPONSE_REVISIONS_MAX);
        let made_progress = !changes.revisions.is_empty() || changes.resume_at.is_some();

        let mut pending = VecDeque::from(changes.revisions);
        let mut first = core.dispatched_revision + 1;
        let mut bytes = 0;
        core.unsync_omitted(&pending);
        while let Some(mut revision) = pending.pop_front() {
            let number = revision.revision;
            let load_bytes_max = match revision.pinned {
                Some(_) => {
                    (core.options.large_revision_bytes()).saturating_sub(memory_bytes(&revision))
                }
                None => usize::MAX,
            };
            let missing = core.missing_previous(&mut revision);
            if !missing.is_empty() {
                // Finish the earlier revisions, so that other threads see a consistent state.
                core.deliver(first);
                core.dispatched_revision = number - 1;
                first = number;
                bytes = 0;

                let history = Arc::clone(&core.history);
                let wakers = std::mem::take(&mut core.wakers);
                let load_result = MutexGuard::unlocked(core, || {
                    for waker in wakers {
                        waker.wake();
                    }
                    load_previous(history.as_ref(), missing, load_bytes_max)
                });

                if core.dispatched_revision >= number {
                    // While unlocked, the hub moved past these revisions: a snapshot was installed,
                    // or all watchers were removed and a new watcher was created. An error may come
                    // from the replaced history, so it is discarded too.
                    core.send_requested_progress();
                    return Ok(true);
                }
                if matches!(load_result, Ok(false)) {
                    omit_events(&mut revision);
                } else if load_result.is_err() {
                    // Unsync the watchers that need these values. They retry the read when they
                    // catch up, and only their streams end if it fails again.
                    let unread = core.missing_previous(&mut revision);
                    core.unsync_where(|selector| {
                        selector.prev_kv
                            && unread
                                .iter()
                                .any(|event| selector.range.contains(&event.key))
                    });
                }

                // Check again, for the watchers that became synced in the meantime.
                pending.push_front(revision);
                core.unsync_omitted(&pending);
                continue;
            }

            bytes += core.collect(&revision)?;
            core.ring.push(revision);
            // Check the size again: the inbox's size limit did not include the previous values
            // loaded above.
            if bytes > bytes_max {
                core.deliver(first);
                first = number + 1;
                bytes = 0;
            }
        }

        core.deliver(first);
        core.dispatched_revision = changes.covered_revision;
        if let Some(resume_at) = changes.resume_at {
            core.unsync_all(resume_at);
        }
        core.send_requested_progress();
        Ok(made_progress)
    }

    /// The events of a large revision are not published. Unsyncs the watchers of its range, which
    /// get those events when they catch up.
    fn unsync_omitted(&mut self, revisions: &VecDeque<RevisionEvents>) {
        for omitted_range in revisions
            .iter()
            .filter_map(|revision| revision.omitted.as_ref())
        {
            self.unsync_where(|selector| selector.range.overlaps(omitted_range));
        }
    }

    /// The events whose previous value must be loaded for a synced watcher.
    fn missing_previous<'a>(&self, revision: &'a mut RevisionEvents) -> Vec<&'a mut StoredEvent> {
        if self.prev_kv_watchers == 0 {
            return Vec::new();
        }
        let events = revision.events.iter_mut();
        events
            .filter(|event| {
                must_load_previous(event, &self.index, |key| &*self.groups[key].selector)
            })
            .collect()
    }

    /// Adds a revision's events to the builders of the matching groups. Returns their encoded size,
    /// counting each event once.
    fn collect(&mut self, revision: &RevisionEvents) -> Result<usize, EngineError> {
        let mut bytes = 0;
        for event in &revision.events {
            let mut encoder = EventEncoder::new(event, None);
            let mut failure = None;
            self.index.for_each_match(&event.key, |key| {
                let group = &mut self.groups[key];
                if group.has_yielded || !group.selector.passes_filters(event) {
                    return;
                }
                match encoder.get(group.selector.prev_kv, self.history.as_ref()) {
                    Ok(encoded) => {
                        let builder = group.builder.get_or_insert_with(|| {
                            self.dirty_groups.push(key);
                            Box::default()
                        });
                        if builder.must_yield(self.collected_events) {
                            self.collected_events -= builder.len();
                            group.builder = None;
                            group.has_yielded = true;
                        } else {
                            self.collected_events += 1;
                            builder.push(revision.revision, encoded);
                        }
                    }
                    Err(error) => failure = Some(error),
                }
            });
            if let Some(error) = failure {
                return Err(error);
            }
            bytes += encoder.encoded_len();
        }
        Ok(bytes)
    }

    /// Sends the builders' contents, which start no earlier than revision `first`.
    fn deliver(&mut self, first: i64) {
        let mut to_pause = Vec::new();
        let mut to_end = Vec::new();
        let mut shared = SharedEvents::new();
        self.collected_events = 0;
        let charge = Charge {
            extra_bytes: 0,
            weight: self.weight(),
        };

        for key in std::mem::take(&mut self.dirty_groups) {
            let builder = self.groups[key].builder.take();
            let has_yielded = std::mem::take(&mut self.groups[key].has_yielded);
            let group = &self.groups[key];
            let watchers = group.synced_watchers.iter();
            if has_yielded {
                to_pause.extend(watchers.map(|it| (it.watcher, first.max(it.min_revision))));
                continue;
            }
            let Some(chunk) = self.try_finish(&mut builder.unwrap_or_default(), &mut shared) else {
                to_end.extend(watchers.map(|it| self.watchers[it.watcher].stream));
                continue;
            };

            for entry in &group.synced_watchers {
                let mut next = first.max(entry.min_revision);
                for (revision, events) in chunk.responses(next, UNBATCHED_REVISIONS_MAX) {
                    let output = WatchOutput {
                        watch_id: entry.watch_id,
                        header_revision: revision,
                        events,
                        ..WatchOutput::default()
                    };
                    let fragment_limit = entry.fragment.then_some(self.options.fragment_bytes);
                    if !entry
                        .queue
                        .push_events(output, fragment_limit, charge, &mut self.wakers)
                    {
                        to_pause.push((entry.watcher, next));
                        break;
                    }
                    next = revision + 1;
                    self.responses_sent += 1;
                    if entry.progress_notify {
                        self.watchers[entry.watcher].is_idle = false;
                    }
                }
            }
        }

        for (watcher, next) in to_pause {
            self.unsync(watcher);
            self.watchers[watcher].had_events = true;
            let ticket = self.catch_up.new_ticket();
            self.pause(watcher, next, ticket);
        }
        for stream in to_end {
            self.end_stream(stream);
        }
    }

    /// Returns `None` if memory is too short. The streams that need the chunk must then end.
    pub(crate) fn try_finish(
        &self,
        builder: &mut ChunkBuilder,
        shared: &mut SharedEvents,
    ) -> Option<Chunk> {
        self.unsent_chunks.try_finish(builder, shared)
    }

    fn send_requested_progress(&mut self) {
        self.send_pending_early_progress();
        if self.progress_requests.is_empty() {
            return;
        }
        let (ready, waiting) = std::mem::take(&mut self.progress_requests)
            .into_iter()
            .partition(|(_, visible_revision)| self.dispatched_revision >= *visible_revision);
        self.progress_requests = waiting;
        let ready: Vec<(StreamId, i64)> = ready;
        for (stream, _) in ready {
            self.send_progress(stream);
        }
    }

    /// Unsyncs all watchers, because the changes from `dispatched_revision` to `resume_at` are only
    /// in the history.
    fn unsync_all(&mut self, resume_at: i64) {
        self.unsync_where(|_| true);
        self.dispatched_revision = resume_at;
        self.ring.restart(resume_at + 1);
    }

    /// Makes the matching synced watchers catch up from the history.
    fn unsync_where(&mut self, matches: impl Fn(&Selector) -> bool) {
        let to_unsync: Vec<WatcherKey> = self
            .watchers
            .iter()
            .filter(|(_, watcher)| matches!(watcher.state, WatcherState::Synced { .. }))
            .filter(|(_, watcher)| matches(&self.groups[watcher.group].selector))
            .map(|(key, _)| key)
            .collect();
        for key in to_unsync {
            let min_revision = self.unsync(key);
            self.enqueue(key, min_revision.max(self.dispatched_revision + 1));
        }
    }

    /// Switches to a new history after a snapshot was installed.
    pub(crate) fn replace_history(&mut self, history: Arc<dyn History>) {
        let revision = history.revision();
        self.history = history;
        self.epoch += 1;
        if self.prev_kv_watchers > 0 {
            self.history.set_preload_prev_kv(true);
        }
        self.inbox.restart(revision);
        self.unsync_all(revision);
        self.send_requested_progress();
    }

    // Watcher state transitions.

    fn join_group(&mut self, selector: Selector) -> GroupKey {
        let key = match self.group_by_selector.get(&selector) {
            Some(key) => *key,
            None => {
                let selector = Arc::new(selector);
                let key = self.groups.insert(Group {
                    selector: Arc::clone(&selector),
                    synced_watchers: Vec::new(),
                    watchers: 0,
                    builder: None,
                    has_yielded: false,
                });
                self.group_by_selector.insert(selector, key);
                key
            }
        };
        self.groups[key].watchers += 1;
        key
    }

    fn leave_group(&mut self, key: GroupKey) {
        let group = &mut self.groups[key];
        group.watchers -= 1;
        if group.watchers == 0
            && let Some(group) = self.groups.remove(key)
        {
            self.group_by_selector.remove(&group.selector);
        }
    }

    fn add_prev_kv_watcher(&mut self) {
        self.prev_kv_watchers += 1;
        if self.prev_kv_watchers == 1 {
            self.history.set_preload_prev_kv(true);
        }
    }

    /// Syncs a watcher: live delivery starts at `min_revision`. The watcher must already have its
    /// events up to `dispatched_revision`.
    pub(crate) fn sync(&mut self, key: WatcherKey, min_revision: i64) {
        debug_assert!(min_revision > self.dispatched_revision);
        let watcher = &mut self.watchers[key];
        let Some(stream) = self.streams.get(&watcher.stream) else {
            return;
        };
        let group = &mut self.groups[watcher.group];
        if group.synced_watchers.is_empty() {
            self.index.insert(&group.selector.range, watcher.group);
            // Most groups have one watcher.
            group.synced_watchers.reserve_exact(1);
        }
        watcher.had_events = false;
        watcher.state = WatcherState::Synced {
            position: group.synced_watchers.len(),
        };
        group.synced_watchers.push(SyncedWatcher {
            watcher: key,
            queue: Arc::clone(&stream.queue),
            watch_id: watcher.watch_id,
            min_revision,
            fragment: watcher.fragment,
            progress_notify: watcher.progress_notify,
        });
        self.synced_count += 1;
    }

    /// Removes a synced watcher from live delivery and returns its minimum revision. The caller
    /// sets its next state.
    fn unsync(&mut self, key: WatcherKey) -> i64 {
        let WatcherState::Synced { position } = self.watchers[key].state else {
            unreachable!("the watcher must be synced");
        };
        let group_key = self.watchers[key].group;
        let group = &mut self.groups[group_key];
        let entry = group.synced_watchers.swap_remove(position);
        debug_assert_eq!(entry.watcher, key);
        if let Some(moved) = group.synced_watchers.get(position) {
            self.watchers[moved.watcher].state = WatcherState::Synced { position };
        }
        if group.synced_watchers.is_empty() {
            self.index.remove(&group.selector.range, group_key);
            group.synced_watchers.shrink_to_fit();
        }
        self.synced_count -= 1;
        entry.min_revision
    }

    pub(crate) fn enqueue(&mut self, key: WatcherKey, next: i64) {
        let ticket = self.catch_up.push(key, next);
        self.watchers[key].state = WatcherState::Queued { next, ticket };
    }

    /// Syncs or requeues an unsynced watcher that has all its events below `next`.
    pub(crate) fn advance(&mut self, key: WatcherKey, next: i64) {
        if next > self.dispatched_revision {
            self.sync(key, next);
        } else {
            self.enqueue(key, next);
        }
    }

    /// Whether the watcher still exists, and is in this state.
    pub(crate) fn is_in_state(&self, key: WatcherKey, state: WatcherState) -> bool {
        self.watchers.get(key).is_some_and(|it| it.state == state)
    }

    /// Requeues a watcher at its old position, because it has not had its turn yet.
    pub(crate) fn reinsert(&mut self, key: WatcherKey, next: i64, ticket: u64) {
        self.catch_up.reinsert(key, next, ticket);
        self.watchers[key].state = WatcherState::Queued { next, ticket };
    }

    /// Whether a scan would probably find events that the watcher's stream has no room for. A
    /// watcher without events needs no room, and must advance so that a compaction does not
    /// cancel it.
    pub(crate) fn should_pause(&self, key: WatcherKey) -> bool {
        self.watchers[key].had_events && self.is_stream_full(key)
    }

    pub(crate) fn is_stream_full(&self, key: WatcherKey) -> bool {
        let stream = self.streams.get(&self.watchers[key].stream);
        stream.is_some_and(|stream| !stream.queue.has_room())
    }

    /// Pauses the watcher until its stream has room.
    pub(crate) fn pause(&mut self, key: WatcherKey, next: i64, ticket: u64) {
        let Some(stream) = self.streams.get_mut(&self.watchers[key].stream) else {
            return;
        };
        if stream.queue.pause() {
            return self.reinsert(key, next, ticket);
        }
        stream.paused_watchers.push(key);
        self.watchers[key].state = WatcherState::Paused { next, ticket };
    }

    /// Requeues a stream's paused watchers, now that it has room.
    pub(crate) fn resume_stream(&mut self, id: StreamId) {
        let Some(stream) = self.streams.get_mut(&id) else {
            return;
        };
        for key in std::mem::take(&mut stream.paused_watchers) {
            if let Some(Watcher {
                state: WatcherState::Paused { next, ticket },
                ..
            }) = self.watchers.get(key)
            {
                self.reinsert(key, *next, *ticket);
            }
        }
    }

    /// Sends historical events to an unsynced watcher. Returns false if its stream is full. One
    /// catch-up turn (a shared scan) can produce responses for several watchers of a stream.
    /// The queue may exceed its limit by the size of a large turn, so that none of these
    /// responses has to be dropped and read again.
    pub(crate) fn push_history(
        &mut self,
        key: WatcherKey,
        revision: i64,
        events: Bytes,
        is_large_turn: bool,
        has_more_history: bool,
    ) -> bool {
        let extra_bytes = if is_large_turn {
            self.history_bytes_max()
                .saturating_sub(self.options.chunk_bytes_max())
        } else {
            0
        };
        let charge = Charge {
            extra_bytes,
            weight: self.weight(),
        };

        let watcher = &mut self.watchers[key];
        let Some(stream) = self.streams.get(&watcher.stream) else {
            return true;
        };
        let output = WatchOutput {
            watch_id: watcher.watch_id,
            header_revision: revision,
            has_more_history,
            events,
            ..WatchOutput::default()
        };
        let fragment_limit = watcher.fragment.then_some(self.options.fragment_bytes);

        let accepted = stream
            .queue
            .push_events(output, fragment_limit, charge, &mut self.wakers);
        if accepted {
            watcher.is_idle = false;
            self.responses_sent += 1;
        }
        accepted
    }

    /// Sends an unsynced watcher its `event_bytes` of a large revision, and advances it.
    pub(crate) fn push_large(&mut self, key: WatcherKey, cursor: Cursor, event_bytes: usize) {
        let revision = cursor.pinned.revision();
        let watcher = &mut self.watchers[key];
        let id = watcher.stream;
        let stream = &self.streams[&id];
        if self.closed {
            // No thread is left to read the events.
            return self.end_stream(id);
        }
        if !watcher.fragment && event_bytes + RESPONSE_FIELDS_BYTES_MAX > stream.response_bytes_max
        {
            // Any other error would make the client resume, and fail again on every member.
            return self.cancel_compacted(key, revision + 1);
        }

        let output = WatchOutput {
            watch_id: watcher.watch_id,
            header_revision: revision,
            pending_bytes: event_bytes,
            ..WatchOutput::default()
        };
        stream
            .queue
            .push_large(output, cursor, watcher.fragment, &mut self.wakers);
        watcher.is_idle = false;
        watcher.had_events = true;
        self.responses_sent += 1;
        self.pinning_streams.insert(id);
        self.advance(key, revision + 1);
    }

    /// The current size limit for a chunk of a large response. A stream holds two of them.
    pub(crate) fn large_chunk_bytes_max(&self) -> usize {
        let fragment_bytes = self.options.fragment_bytes;
        (self.options.chunk_bytes_max() / 2)
            .min(self.history_bytes_max())
            .min(fragment_bytes.saturating_sub(RESPONSE_FIELDS_BYTES_MAX))
    }

    /// The current size limit for a catch-up response.
    pub(crate) fn history_bytes_max(&self) -> usize {
        let live_limit = self.options.chunk_bytes_max();
        if self.is_over_budget() {
            live_limit / OVER_BUDGET_DIVISOR
        } else {
            live_limit.max(self.options.history_bytes_max)
        }
    }

    /// How many times each byte of a response counts against the limit of its stream's queue.
    fn weight(&self) -> usize {
        if self.is_over_budget() {
            OVER_BUDGET_DIVISOR
        } else {
            1
        }
    }

    fn is_over_budget(&self) -> bool {
        self.unsent_chunks.bytes() >= self.options.unsent_budget_bytes()
    }

    /// Cancels a watcher whose events have been compacted.
    pub(crate) fn cancel_compacted(&mut self, key: WatcherKey, compact_revision: i64) {
        let Watcher {
            stream, watch_id, ..
        } = self.watchers[key];
        self.remove_watcher(key);
        if let Some(stream) = self.streams.get_mut(&stream) {
            stream.watchers.remove(&watch_id);
            stream.compacted_ids.insert(watch_id);
        }
        let output = WatchOutput {
            watch_id,
            canceled: true,
            compact_revision,
            ..WatchOutput::default()
        };
        self.push_control(stream, output);
    }

    /// Removes a watcher from everything except its stream's map.
    fn remove_watcher(&mut self, key: WatcherKey) {
        match self.watchers[key].state {
            WatcherState::Synced { .. } => {
                self.unsync(key);
            }
            WatcherState::Queued { next, ticket } => self.catch_up.remove(next, ticket),
            WatcherState::Reading { .. } | WatcherState::Paused { .. } => {}
        }
        let Some(watcher) = self.watchers.remove(key) else {
            return;
        };
        if self.groups[watcher.group].selector.prev_kv {
            self.prev_kv_watchers -= 1;
            if self.prev_kv_watchers == 0 {
                self.history.set_preload_prev_kv(false);
            }
        }
        self.leave_group(watcher.group);
        self.inbox.remove_watcher(watcher.is_batched);
    }

    // Statistics.

    pub(crate) fn stream_count(&self) -> usize {
        self.streams.len()
    }

    pub(crate) fn synced_count(&self) -> usize {
        self.synced_count
    }

    pub(crate) fn queued_bytes(&self) -> usize {
        self.streams
            .values()
            .map(|stream| stream.queue.bytes())
            .sum()
    }

    pub(crate) fn queued_events(&self) -> usize {
        self.streams
            .values()
            .map(|stream| stream.queue.event_count())
            .sum()
    }
}

impl StreamState {
    fn is_client_reading(&self) -> bool {
        self.queue.bytes() <= PROGRESS_BACKLOG_BYTES_MAX
    }

    /// Returns the requested id, or the next free one for 0. `None` if the requested id is in use.
    fn assign_watch_id(&mut self, requested: i64) -> Option<i64> {
        let in_use = |stream: &Self, id| {
            stream.watchers.contains_key(&id) || stream.compacted_ids.contains(&id)
        };
        if requested != 0 {
            return (!in_use(self, requested)).then_some(requested);
        }
        while in_use(self, self.next_watch_id) {
            self.next_watch_id += 1;
        }
        self.next_watch_id += 1;
        Some(self.next_watch_id - 1)
    }
}

/// Encodes an event at most once with `prev_kv`, and once without.
pub(crate) struct EventEncoder<'a> {
    event: &'a StoredEvent,
    /// Events at or below this revision have no `prev_kv`.
    compact_revision: i64,
    without_previous: Option<Bytes>,
    with_previous: Option<Bytes>,
}

impl<'a> EventEncoder<'a> {
    /// Pass `compact_revision` for events from the history. Compacted previous values are then
    /// omitted even if they are still on disk, so that the response does not depend on the
    /// member's garbage collection progress.
    pub(crate) fn new(event: &'a StoredEvent, compact_revision: Option<i64>) -> Self {
        Self {
            event,
            compact_revision: compact_revision.unwrap_or(0),
            without_previous: None,
            with_previous: None,
        }
    }

    /// The size of the larger encoding so far, or 0 if there is none.
    pub(crate) fn encoded_len(&self) -> usize {
        let encoded = self.with_previous.as_ref();
        encoded
            .or(self.without_previous.as_ref())
            .map_or(0, Bytes::len)
    }

    pub(crate) fn get(
        &mut self,
        prev_kv: bool,
        history: &dyn History,
    ) -> Result<Bytes, EngineError> {
        let event = self.event;
        let has_previous = !event.created
            && !event.previous.is_none()
            && event.revision.main > self.compact_revision;
        if !prev_kv || !has_previous {
            let encoded = self
                .without_previous
                .get_or_insert_with(|| encode(event, None));
            return Ok(encoded.clone());
        }
        if let Some(encoded) = &self.with_previous {
            return Ok(encoded.clone());
        }
        let encoded = match &event.previous_key_value {
            Some(pair) => encode(event, Some(pair)),
            None => {
                let pair = history.previous_key_value(event.previous)?;
                encode(event, pair.as_ref())
            }
        };
        self.with_previous = Some(encoded.clone());
        Ok(encoded)
    }
}

/// Adds up to 10% of jitter, so that streams opened together do not get their progress together.
/// Derived from the stream id, to stay deterministic.
fn with_jitter(interval: Duration, stream: StreamId) -> Duration {
    let hash = (stream + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
    let fraction = hash as f64 / f64::from(u32::MAX);
    interval + interval.mul_f64(fraction / 10.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn jitter_is_bounded_and_varies_by_stream() {
        let interval = Duration::from_secs(600);
        let intervals: HashSet<Duration> = (0..100).map(|id| with_jitter(interval, id)).collect();
        assert!(intervals.len() > 90);
        assert!(
            intervals
                .iter()
                .all(|jittered| *jittered >= interval && *jittered <= interval + interval / 10)
        );
    }
}
