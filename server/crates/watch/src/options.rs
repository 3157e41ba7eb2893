//! Limits of the hub.

use std::time::Duration;

/// Limits of the hub.
#[derive(Clone, Debug)]
pub struct HubOptions {
    /// Bytes that may wait for one stream's client before its watchers have to read the history
    /// later. Default 1 MiB; one single revision may exceed it.
    pub stream_queue_bytes_max: usize,
    /// Bytes of the past in one response, apart from a larger single revision. etcd has no such limit, and
    /// clients with gRPC's default one of 4 MiB fail there; with this they do not. Default 4 MiB less
    /// 64 KiB.
    pub history_bytes_max: usize,
    /// Recent events that are kept for watchers a little behind. Default 65 536.
    pub recent_events_max: usize,
    /// Bytes of recent events. Default 16 MiB.
    pub recent_bytes_max: usize,
    /// Bytes that may wait between the apply thread and the hub; beyond, all watchers read the
    /// history. Default 64 MiB.
    pub inbox_bytes_max: usize,
    /// Size below which responses of watchers with `fragment` stay: `max-request-bytes` and
    /// 512 KiB. Default 2 MiB.
    pub fragment_bytes: usize,
    /// Time between two progress notifications of a quiet watcher (up to a tenth more). Default
    /// 10 min, at least 100 ms.
    pub progress_interval: Duration,
    /// Time for which changes gather while all watchers are patient. To wake threads for each change would cost a
    /// tenth of a put. Default 100 ms.
    pub patient_pause: Duration,
}

impl Default for HubOptions {
    fn default() -> Self {
        Self {
            stream_queue_bytes_max: 1 << 20,
            history_bytes_max: (4 << 20) - (64 << 10),
            recent_events_max: 64 << 10,
            recent_bytes_max: 16 << 20,
            inbox_bytes_max: 64 << 20,
            fragment_bytes: 2 << 20,
            progress_interval: Duration::from_secs(600),
            patient_pause: Duration::from_millis(100),
        }
    }
}

impl HubOptions {
    /// Bytes of events that are put together into one response, apart from a larger single
    /// revision: half of a stream's queue, so that there is always room for the next one while one
    /// is being sent.
    pub(crate) fn chunk_bytes_max(&self) -> usize {
        self.stream_queue_bytes_max / 2
    }
}
