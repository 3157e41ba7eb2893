//! Where readers wait until their reads are linearizable.

use tokio::sync::mpsc;

use crate::completion;
use crate::error::ReadIndexError;
use crate::status::ReadIndex;

/// Readers that may wait for a round. Beyond it they wait for their place, and so for a later round: their response
/// is as fresh and comes later.
pub(crate) const WAITERS_MAX: usize = 16_384;

/// A reader that waits.
pub(crate) type Waiter = completion::Sender<Result<ReadIndex, ReadIndexError>>;

/// Where readers register for the next round. Clones share the rounds.
#[derive(Clone)]
pub(crate) struct ReadIndexRounds {
    waiters: mpsc::Sender<Waiter>,
}

impl ReadIndexRounds {
    /// The registered waiters, for [`crate::read_index_round::run`].
    pub(crate) fn new() -> (Self, mpsc::Receiver<Waiter>) {
        let (waiters, receiver) = mpsc::channel(WAITERS_MAX);
        (Self { waiters }, receiver)
    }

    /// Joins the next round.
    pub(crate) async fn join(&self) -> Result<ReadIndex, ReadIndexError> {
        let (sender, receiver) = completion::question();
        self.waiters.send(sender).await.map_err(|_| ReadIndexError::Stopped)?;
        receiver.await.unwrap_or(Err(ReadIndexError::Stopped))
    }
}
