//! The executor for the requests of an HTTP/2 connection.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::task::{Context, Waker};

use hyper::rt::Executor;

/// Polls a request inline and spawns a task only if the request is still pending.
///
/// A read served from memory never waits, and spawning would cost as much as the read itself. A
/// pending request is polled again by its task, which registers the real waker.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EagerExecutor;

impl<F> Executor<F> for EagerExecutor
where
    F: Future<Output = ()> + Send + 'static,
{
    fn execute(&self, request: F) {
        let mut request = Box::pin(request);
        let mut context = Context::from_waker(Waker::noop());
        // As with a task, a panic ends only the request, not its connection.
        let polled = catch_unwind(AssertUnwindSafe(|| request.as_mut().poll(&mut context)));
        if polled.is_ok_and(|poll| poll.is_pending()) {
            tokio::spawn(request);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};

    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn a_pending_request_is_spawned() {
        let (input_tx, input_rx) = oneshot::channel::<u32>();
        let (output_tx, output_rx) = oneshot::channel();
        EagerExecutor.execute(async move {
            let _ = output_tx.send(input_rx.await);
        });
        input_tx.send(7).expect("the request is pending");
        assert_eq!(output_rx.await.expect("a response"), Ok(7));
    }

    #[test]
    fn a_ready_request_completes_inline_without_a_runtime() {
        let done = Arc::new(AtomicBool::new(false));
        let flag = Arc::clone(&done);
        EagerExecutor.execute(async move { flag.store(true, Ordering::Relaxed) });
        assert!(done.load(Ordering::Relaxed));
    }

    #[test]
    fn a_panic_is_contained() {
        EagerExecutor.execute(async { panic!("injected panic") });
    }
}
