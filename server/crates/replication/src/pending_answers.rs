//! Requests of this member that wait for their commands to be applied here.
//!
//! Every member applies every command. The member that received the request hands the result to its waiting
//! caller, whether it proposed the command itself or sent it to the leader.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};

use metastore_consensus::completion::{self, Receiver, Sender};
use parking_lot::Mutex;

/// Waiting requests by id. `A` is what applying a command gives.
pub struct PendingAnswers<A> {
    waiting: Mutex<HashMap<u64, Sender<A>>>,
    next_id: AtomicU64,
}

/// The response to one request. Dropping it takes the request out of the table.
pub struct PendingAnswer<'a, A> {
    table: &'a PendingAnswers<A>,
    id: u64,
    receiver: Receiver<A>,
    is_taken: bool,
}

impl<A> PendingAnswers<A> {
    /// An empty table whose ids start at `seed`, so that ids of an earlier life of this member that
    /// are still in the log are not taken for responses to requests of this one.
    pub fn new(seed: u64) -> Self {
        Self { waiting: Mutex::default(), next_id: AtomicU64::new(seed) }
    }

    /// Starts to wait for a request, which has a new id.
    pub fn register(&self) -> PendingAnswer<'_, A> {
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        let (sender, receiver) = completion::question();
        self.waiting.lock().insert(id, sender);
        PendingAnswer { table: self, id, receiver, is_taken: false }
    }

    /// Hands a response to the request that waits for it.
    pub fn complete(&self, id: u64, answer: A) {
        let sender = self.waiting.lock().remove(&id);
        if let Some(sender) = sender {
            sender.send(answer);
        }
    }
}

impl<A> PendingAnswer<'_, A> {
    /// The id of the request; unique on this member.
    pub const fn id(&self) -> u64 {
        self.id
    }

    /// The response, once the command was applied here. `None`: the server stops.
    pub async fn wait(&mut self) -> Option<A> {
        let answer = (&mut self.receiver).await.ok();
        self.is_taken = true;
        answer
    }
}

impl<A> Drop for PendingAnswer<'_, A> {
    fn drop(&mut self) {
        if !self.is_taken {
            self.table.waiting.lock().remove(&self.id);
        }
    }
}
