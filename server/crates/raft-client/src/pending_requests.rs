//! Local requests waiting for their commands to be applied.
//!
//! Every member applies every command. The member that received the request returns the result to
//! the client, whether it proposed the command itself or forwarded it.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};

use metastore_consensus::completion::{self, Receiver, Sender};
use parking_lot::Mutex;

/// Pending requests by ID. `T` is the result of applying a command.
pub struct PendingRequests<T> {
    senders: Mutex<HashMap<u64, Sender<T>>>,
    next_id: AtomicU64,
}

/// A request waiting for its result. Dropping it unregisters the request.
pub struct PendingRequest<'a, T> {
    table: &'a PendingRequests<T>,
    id: u64,
    receiver: Receiver<T>,
    is_completed: bool,
}

impl<T> PendingRequests<T> {
    /// Creates an empty table with IDs starting at `seed`. Use a different seed for each run, so
    /// that entries proposed before a restart are not mistaken for current requests.
    pub fn new(seed: u64) -> Self {
        Self {
            senders: Mutex::default(),
            next_id: AtomicU64::new(seed),
        }
    }

    /// Registers a request under a new ID.
    pub fn register(&self) -> PendingRequest<'_, T> {
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        let (sender, receiver) = completion::channel();
        self.senders.lock().insert(id, sender);
        PendingRequest {
            table: self,
            id,
            receiver,
            is_completed: false,
        }
    }

    /// Whether the request with this ID is still pending.
    pub fn contains(&self, id: u64) -> bool {
        self.senders.lock().contains_key(&id)
    }

    /// Completes the request with this ID, if it is still pending.
    pub fn complete(&self, id: u64, response: T) {
        let sender = self.senders.lock().remove(&id);
        if let Some(sender) = sender {
            sender.send(response);
        }
    }
}

impl<T> PendingRequest<'_, T> {
    /// The request's ID, unique on this member.
    pub const fn id(&self) -> u64 {
        self.id
    }

    /// Waits until the command is applied locally and returns the result, or `None` on shutdown.
    pub async fn wait(&mut self) -> Option<T> {
        let response = (&mut self.receiver).await.ok();
        self.is_completed = true;
        response
    }
}

impl<T> Drop for PendingRequest<'_, T> {
    fn drop(&mut self) {
        if !self.is_completed {
            self.table.senders.lock().remove(&self.id);
        }
    }
}
