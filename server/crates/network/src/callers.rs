//! How many connections a process takes: as many as leave it the open files that it needs itself.

use std::os::fd::{AsFd, AsRawFd};
use std::pin::pin;
use std::time::Duration;

use metastore_telemetry::metrics::process;
use tokio::time::timeout;

/// Open files that clients leave free: etcd's 150 for the log and other members, and 512 that the store may open.
/// With a low limit it is half of all.
const FREE_FILES: u64 = 150 + 512;
/// How often a listener without room looks again.
const ROOM_INTERVAL: Duration = Duration::from_millis(20);
/// After this time without room the log reports it.
const PATIENCE: Duration = Duration::from_secs(1);

/// Callers of a listener. All of them wait before the store and the log run out of open files.
#[derive(Clone, Copy, Debug)]
pub enum Callers {
    /// Clients. Any program may come as one.
    Clients,
    /// Readers of health and metrics. They get in when clients have taken all that they can.
    Monitors,
    /// Other members. They get in when monitors have, too.
    Members,
}

impl Callers {
    /// Waits until one more connection leaves enough open files. Those that come meanwhile wait in the kernel, as with
    /// etcd.
    pub async fn until_there_is_room(self, listener: &impl AsFd) {
        let mut room = pin!(async {
            while !self.has_room(listener) {
                tokio::time::sleep(ROOM_INTERVAL).await;
            }
        });
        if timeout(PATIENCE, &mut room).await.is_err() {
            tracing::warn!("too many open files: new connections wait until others close");
            room.await;
        }
    }

    fn has_room(self, listener: &impl AsFd) -> bool {
        let limit = process::open_files_max().unwrap_or(u64::MAX);
        let free = FREE_FILES.min(limit / 2);
        let free = match self {
            Self::Clients => free,
            Self::Monitors => free * 15 / 16,
            Self::Members => free / 4 * 3,
        };
        // A new file gets the lowest free number, so at least as many are open.
        let copy = listener.as_fd().try_clone_to_owned();
        copy.is_ok_and(|copy| u64::from(copy.as_raw_fd().unsigned_abs()) < limit - free)
    }
}
