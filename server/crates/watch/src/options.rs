//! The limits of the hub, which dispatches events to watchers.

use std::time::Duration;

/// A revision that is sent from memory may take 1/16 of the memory for unsent events. It is in
/// memory three times while its response is built.
const REVISION_DIVISOR: usize = 16;

/// Options for a [`Hub`](crate::Hub).
#[derive(Clone, Debug)]
pub struct HubOptions {
    /// The bytes queued per stream before its watchers are paused. A single revision may exceed
    /// it. Default 1 MiB.
    pub stream_queue_bytes_max: usize,
    /// The size limit of a catch-up response, unless a single revision is larger. etcd has no such
    /// limit, which breaks clients with gRPC's default 4 MiB receive limit. Default 4 MiB
    /// minus 64 KiB.
    pub history_bytes_max: usize,
    /// The events of a revision that take more memory than this are not kept in memory, but read
    /// from the store while they are sent. Lowered to 1/16 of `unsent_bytes_max`. Default 16 MiB.
    pub revision_bytes_max: usize,
    /// The number of recent events cached for watchers that are slightly behind. Default 65,536.
    pub recent_events_max: usize,
    /// The size limit of that cache. Default 16 MiB.
    pub recent_bytes_max: usize,
    /// The bytes queued between the apply thread and the hub. On overflow, all watchers catch up
    /// from the history. Responses that clients have not read have a separate budget of the
    /// same size. Default 64 MiB.
    pub inbox_bytes_max: usize,
    /// The most memory for events that clients have not read. When it runs short, the hub ends the
    /// streams whose clients have stopped reading. If that is not enough, it also ends any stream
    /// whose next response is larger than a few kilobytes. The clients must then resume their
    /// watches. No limit by default.
    pub unsent_bytes_max: usize,
    /// The fragment size for watchers with `fragment`: `--max-request-bytes` plus 512 KiB. Default
    /// 2 MiB.
    pub fragment_bytes: usize,
    /// The interval between progress notifications for an idle watcher, plus up to 10% of jitter.
    /// Default 10 min, minimum 100 ms.
    pub progress_interval: Duration,
    /// How long changes accumulate if all watchers accept batching. Waking threads for every
    /// change would add 10% to the cost of a put. Default 100 ms.
    pub batch_delay: Duration,
}

impl Default for HubOptions {
    fn default() -> Self {
        Self {
            stream_queue_bytes_max: 1 << 20,
            history_bytes_max: (4 << 20) - (64 << 10),
            revision_bytes_max: 16 << 20,
            recent_events_max: 64 << 10,
            recent_bytes_max: 16 << 20,
            inbox_bytes_max: 64 << 20,
            unsent_bytes_max: usize::MAX,
            fragment_bytes: 2 << 20,
            progress_interval: Duration::from_secs(600),
            batch_delay: Duration::from_millis(100),
        }
    }
}

impl HubOptions {
    /// The size above which a revision counts as large. See [`Self::revision_bytes_max`].
    pub(crate) fn large_revision_bytes(&self) -> usize {
        self.revision_bytes_max
            .min(self.unsent_bytes_max / REVISION_DIVISOR)
    }

    /// The size limit of a live response (one for a synced watcher), unless a single revision is
    /// larger. Half a stream's queue, so that the next response fits while one is being sent.
    pub(crate) fn chunk_bytes_max(&self) -> usize {
        self.stream_queue_bytes_max / 2
    }

    /// The memory budget for responses that clients have not read yet. While it is exceeded, a
    /// stream gets only a few small responses, so that stalled clients cannot exhaust memory.
    pub(crate) fn unsent_budget_bytes(&self) -> usize {
        self.inbox_bytes_max
    }
}
