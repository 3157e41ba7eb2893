//! The connection's side of a watch stream.

use std::borrow::Cow;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use metastore_proto::etcdserverpb::WatchCreateRequest;

use crate::access::{MayRead, Owner};
use crate::core::StreamId;
use crate::output::WatchOutput;
use crate::shared::Shared;
use crate::stream_queue::StreamQueue;

/// The most that [`Stream::next_piece`] returns: the payload of one HTTP/2 frame.
const PIECE_BYTES_MAX: usize = 16 * 1024;

/// A client's watch stream: takes requests, and yields responses in send order. Dropping it cancels
/// its watchers.
pub struct Stream {
    control: StreamControl,
}

/// The request half of a [`Stream`], for use from another task. Does nothing once the stream is
/// dropped.
#[derive(Clone)]
pub struct StreamControl {
    shared: Arc<Shared>,
    id: StreamId,
    queue: Arc<StreamQueue>,
}

impl StreamControl {
    /// Handles a create request that needs no permission. The response always has `created` set.
    pub fn create(&self, request: &WatchCreateRequest) {
        self.shared
            .with_core(|core| core.create(self.id, request, Owner::Member, &|_, _, _| true));
    }

    /// Like [`Self::create`], for a watcher that lasts only while `user` may read its range.
    /// `may_read` must consult the permissions at the time of its call. A concurrent change is then
    /// noticed either here, or by [`Hub::cancel_unauthorized`](crate::Hub::cancel_unauthorized).
    pub fn create_for(
        &self,
        request: &WatchCreateRequest,
        user: Option<Arc<str>>,
        may_read: &MayRead<'_>,
    ) {
        self.shared
            .with_core(|core| core.create(self.id, request, Owner::Client(user), may_read));
    }

    /// Rejects a create request, for example for lack of permission. The response has `created`,
    /// `canceled`, watch id -1 and `reason`, which must be the complete gRPC error string.
    pub fn reject(&self, request: &WatchCreateRequest, reason: impl Into<Cow<'static, str>>) {
        let reason = reason.into();
        self.shared
            .with_core(|core| core.reject(self.id, request, reason));
    }

    /// Cancels a watcher. Its last response has `canceled` set. Unknown ids are ignored.
    pub fn cancel(&self, watch_id: i64) {
        self.shared
            .with_core(|core| core.cancel(self.id, watch_id, ""));
    }

    /// Handles a progress request. Responds with watch id -1 if all the stream's watchers are
    /// synced, and otherwise not at all.
    pub fn request_progress(&self) {
        self.shared.with_core(|core| core.request_progress(self.id));
    }

    /// Sends a progress notification, ahead of the periodic one, to each synced watcher that has
    /// `progress_notify` and whose range starts at `key`. The notification carries the watcher's
    /// own id, follows the events up to the currently visible revision, and is sent once per
    /// revision.
    ///
    /// Does nothing until the client has sent a progress request on this stream. Other clients do
    /// not wait for progress, and get exactly what etcd would send.
    pub fn send_early_progress(&self, key: &[u8]) {
        self.shared
            .with_core(|core| core.send_early_progress(self.id, key));
    }

    /// Whether both handles belong to the same stream.
    pub fn same_stream(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.queue, &other.queue)
    }

    /// Backpressure: false while the client has too many unread responses, in which case the caller
    /// should stop reading requests. Check again after taking each response.
    pub fn accepts_requests(&self) -> bool {
        self.queue.accepts_requests()
    }
}

impl Stream {
    pub(crate) fn new(shared: Arc<Shared>, id: StreamId, queue: Arc<StreamQueue>) -> Self {
        Self {
            control: StreamControl { shared, id, queue },
        }
    }

    /// Returns the request half.
    pub fn control(&self) -> StreamControl {
        self.control.clone()
    }

    /// See [`StreamControl::create`].
    pub fn create(&self, request: &WatchCreateRequest) {
        self.control.create(request);
    }

    /// See [`StreamControl::reject`].
    pub fn reject(&self, request: &WatchCreateRequest, reason: impl Into<Cow<'static, str>>) {
        self.control.reject(request, reason);
    }

    /// See [`StreamControl::cancel`].
    pub fn cancel(&self, watch_id: i64) {
        self.control.cancel(watch_id);
    }

    /// See [`StreamControl::request_progress`].
    pub fn request_progress(&self) {
        self.control.request_progress();
    }

    /// See [`StreamControl::accepts_requests`].
    pub fn accepts_requests(&self) -> bool {
        self.control.accepts_requests()
    }

    /// Declares that the consumer needs each response in memory as a whole, and has room for
    /// `bytes_max`. If a large revision exceeds that, a watcher without `fragment` is canceled as
    /// compacted, which makes its client list the keys again.
    pub fn limit_responses(&self, bytes_max: usize) {
        let StreamControl { shared, id, .. } = &self.control;
        shared.with_core(|core| core.limit_responses(*id, bytes_max));
    }

    /// Polls for the next response, or `None` once the hub is closed or has ended the stream. Poll
    /// only when the response can be sent: that backpressure is what bounds a slow client's memory.
    /// A large response comes in several outputs: see [`WatchOutput::pending_bytes`].
    pub fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Option<WatchOutput>> {
        let StreamControl { shared, id, queue } = &self.control;
        let next = queue.take_next(context);
        if queue.take_chunk_request() {
            shared.large.request_chunk(*id, Arc::downgrade(queue));
            shared.wake_catch_up();
        }
        match next {
            Poll::Ready(Some((output, drained))) => {
                if drained {
                    shared.notify_drained(*id);
                }
                Poll::Ready(Some(output))
            }
            Poll::Ready(None) => Poll::Ready(None),
            Poll::Pending => Poll::Pending,
        }
    }

    /// Puts back the latest response, which [`Self::poll_next`] then returns again. The stream
    /// keeps it instead of the caller, so that an eviction can free it.
    pub fn defer(&mut self, output: WatchOutput) {
        self.control.queue.defer(output);
    }

    /// Keeps the events of the latest response until [`Self::next_piece`] has returned all of them,
    /// so that they can be dropped if the client stops reading halfway.
    pub fn start_sending(&mut self, events: Bytes) {
        self.control.queue.start_sending(events);
    }

    /// The next piece of those events. Returns `None` after the last one, or earlier if the stream
    /// was evicted.
    pub fn next_piece(&mut self) -> Option<Bytes> {
        let piece = self.control.queue.take_piece(PIECE_BYTES_MAX);
        (!piece.is_empty()).then(|| self.control.shared.unsent_chunks.detach(piece))
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        let id = self.control.id;
        self.control.shared.with_core(|core| core.remove_stream(id));
    }
}
