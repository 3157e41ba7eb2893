//! Sends watch progress notifications to a kube-apiserver before it requests them.
//!
//! The API server serves consistent lists from its watch cache. It reads the current revision with
//! a get on the watched prefix, then waits for its watch to reach that revision. If nothing changes
//! under the prefix, it needs a progress notification, which it only requests up to 100 ms later.
//! We send one right after the get.
//!
//! Since Kubernetes 1.38, the API server also waits for its cache after a failed transaction, so we
//! also send a notification after such a transaction.
//!
//! [`StreamControl::send_early_progress`] keeps this from changing the protocol for other clients.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use metastore_watch::StreamControl;
use parking_lot::RwLock;

/// Maximum watches tracked per connection. Further ones only get progress on request, as with etcd.
const WATCHES_MAX: usize = 1000;
/// Maximum key length of a tracked watch. The API server watches whole resource types, whose
/// prefixes are short.
const KEY_BYTES_MAX: usize = 1024;

/// The watches with `progress_notify`, by connection.
#[derive(Clone, Default)]
pub struct EarlyProgress(Arc<RwLock<HashMap<SocketAddr, Vec<TrackedWatch>>>>);

struct TrackedWatch {
    key: Bytes,
    stream: StreamControl,
}

impl EarlyProgress {
    /// Called after the client at `remote` has read `key` and the response held at most one
    /// key-value pair.
    pub fn after_read(&self, remote: SocketAddr, key: &[u8]) {
        self.notify_progress(remote, |prefix| prefix.starts_with(key));
    }

    /// Called after a transaction from `remote` has failed a comparison. `key` is the key of its
    /// first comparison.
    pub fn after_conflict(&self, remote: SocketAddr, key: &[u8]) {
        self.notify_progress(remote, |prefix| key.starts_with(prefix));
    }

    fn notify_progress(&self, remote: SocketAddr, is_affected: impl Fn(&[u8]) -> bool) {
        let clients = self.0.read();
        let watches = clients.get(&remote).into_iter().flatten();
        for watch in watches.filter(|watch| is_affected(&watch.key)) {
            watch.stream.send_early_progress(&watch.key);
        }
    }

    /// Starts tracking a watch stream from `remote`.
    pub fn track(&self, remote: SocketAddr, stream: StreamControl) -> TrackedStream {
        TrackedStream {
            clients: self.clone(),
            remote,
            stream,
        }
    }
}

/// A stream whose watches are tracked until it is dropped.
pub struct TrackedStream {
    clients: EarlyProgress,
    remote: SocketAddr,
    stream: StreamControl,
}

impl TrackedStream {
    /// Tracks a `progress_notify` watch whose range starts at `key`.
    pub fn add(&self, key: &Bytes) {
        if key.len() > KEY_BYTES_MAX {
            return;
        }
        let mut clients = self.clients.0.write();
        let watches = clients.entry(self.remote).or_default();
        // A client may watch the same key repeatedly on one stream.
        let is_known =
            |watch: &TrackedWatch| watch.key == *key && watch.stream.same_stream(&self.stream);
        if watches.len() < WATCHES_MAX && !watches.iter().any(is_known) {
            watches.push(TrackedWatch {
                key: key.clone(),
                stream: self.stream.clone(),
            });
        }
    }
}

impl Drop for TrackedStream {
    fn drop(&mut self) {
        let mut clients = self.clients.0.write();
        let Some(watches) = clients.get_mut(&self.remote) else {
            return;
        };
        watches.retain(|watch| !watch.stream.same_stream(&self.stream));
        if watches.is_empty() {
            clients.remove(&self.remote);
        }
    }
}
