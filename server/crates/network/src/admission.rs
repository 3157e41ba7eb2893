//! Admission control: stops accepting connections before the process runs out of file descriptors.

use std::os::fd::{AsFd, AsRawFd};
use std::pin::pin;
use std::time::Duration;

use metastore_telemetry::metrics::process;
use tokio::time::timeout;

/// File descriptors that client connections must leave free: 150 for the Raft log and peers, as in
/// etcd, plus 512 for the store.
const RESERVED_DESCRIPTORS: u64 = 150 + 512;
/// At most half of the process's open file limit is reserved.
const RESERVED_DIVISOR_MIN: u64 = 2;
/// Connections for metrics must leave only 15/16 of those descriptors free.
const METRICS_RESERVED_SIXTEENTHS: u64 = 15;
/// Connections of peers must leave only 3/4 of them free.
const PEERS_RESERVED_QUARTERS: u64 = 3;
/// How often a listener that has stopped accepting connections checks for free file descriptors.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How long a listener may be blocked before a warning is logged.
const WARN_AFTER: Duration = Duration::from_secs(1);

/// Who connects to a listener, in ascending priority. Even connections from peers must leave some
/// file descriptors free for storage.
#[derive(Clone, Copy, Debug)]
pub enum ListenerKind {
    /// Clients, which are untrusted.
    Clients,
    /// Health checks and metrics scrapers. Still admitted when clients are blocked.
    Metrics,
    /// Peers. Still admitted when metrics scrapers are blocked.
    Peers,
}

impl ListenerKind {
    /// Waits until there are enough free descriptors for another connection. As in etcd's
    /// `limitListener.Accept`, new connections queue in the kernel's backlog meanwhile.
    pub async fn wait_for_capacity(self, listener: &impl AsFd) {
        let mut capacity = pin!(async {
            while !self.has_capacity(listener) {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        });
        if timeout(WARN_AFTER, &mut capacity).await.is_err() {
            tracing::warn!("too many open files: not accepting new connections until others close");
            capacity.await;
        }
    }

    fn has_capacity(self, listener: &impl AsFd) -> bool {
        let limit = process::open_files_max().unwrap_or(u64::MAX);
        let reserved = RESERVED_DESCRIPTORS.min(limit / RESERVED_DIVISOR_MIN);
        let reserved = match self {
            Self::Clients => reserved,
            Self::Metrics => reserved * METRICS_RESERVED_SIXTEENTHS / 16,
            Self::Peers => reserved / 4 * PEERS_RESERVED_QUARTERS,
        };
        // A new descriptor gets the lowest free number, so its number is a lower bound on the count
        // of open descriptors.
        let duplicate = listener.as_fd().try_clone_to_owned();
        duplicate.is_ok_and(|fd| u64::from(fd.as_raw_fd().unsigned_abs()) < limit - reserved)
    }
}
