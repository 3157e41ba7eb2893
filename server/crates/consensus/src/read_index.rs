//! The queue of readers waiting for a read index.

use tokio::sync::mpsc;

use crate::completion;
use crate::error::ReadIndexError;
use crate::status::ReadIndex;

/// Maximum readers queued for a round. Further readers wait for a slot and join a later round.
pub(crate) const WAITERS_MAX: usize = 16_384;

pub(crate) type Waiter = completion::Sender<Result<ReadIndex, ReadIndexError>>;

/// Registers readers for the next round. Clones share the same queue.
#[derive(Clone)]
pub(crate) struct ReadIndexRounds {
    waiters: mpsc::Sender<Waiter>,
}

impl ReadIndexRounds {
    /// Creates the queue, and the receiver to pass to [`crate::read_index_round::run`].
    pub(crate) fn new() -> (Self, mpsc::Receiver<Waiter>) {
        let (waiters, receiver) = mpsc::channel(WAITERS_MAX);
        (Self { waiters }, receiver)
    }

    /// Joins the next round.
    pub(crate) async fn join(&self) -> Result<ReadIndex, ReadIndexError> {
        let (sender, receiver) = completion::channel();
        self.waiters
            .send(sender)
            .await
            .map_err(|_| ReadIndexError::Stopped)?;
        receiver.await.unwrap_or(Err(ReadIndexError::Stopped))
    }
}
