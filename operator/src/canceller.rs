//! The signal that cancels a cached pass when one of its clients tries to write.

use std::sync::Arc;

use tokio::sync::Notify;

/// Cancels a cached pass.
#[derive(Clone, Debug, Default)]
pub(crate) struct Canceller(Arc<Notify>);

impl Canceller {
    /// Never returns, so that the caller cannot mistake the cancellation for a failure.
    pub(crate) async fn cancel<T>(&self) -> T {
        self.0.notify_one();
        std::future::pending().await
    }

    /// Resolves once [`Self::cancel`] was called.
    pub(crate) async fn cancelled(&self) {
        self.0.notified().await;
    }
}
