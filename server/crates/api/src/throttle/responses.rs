//! Keeps a response's memory reserved until the response has been sent.
//!
//! A client that stops reading would hold that memory forever. So a stalled response is dropped if
//! another connection is waiting for the memory.

use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use metastore_grpc::ResponseBody;
use parking_lot::Mutex;
use tokio::task::AbortHandle;
use tonic::Status;

use super::{Fraction, Permit};

/// A response is dropped if its client reads hardly any of it for this long, while another
/// connection waits for the memory.
pub(crate) const STALL_TIMEOUT: Duration = Duration::from_secs(5);
/// A client has not stalled if it reads this many bytes in [`STALL_TIMEOUT`].
const PROGRESS_BYTES: u64 = 4 << 20;
/// Nor has it stalled if it reads this share of the response in that time.
const PROGRESS_SHARE: Fraction = Fraction::new(1, 8);
/// A response is passed to the connection in chunks of this size. Dropping the response cannot free
/// the chunk that the connection already has.
const CHUNK_BYTES: usize = 64 << 10;
const DROPPED: &str =
    "the response was dropped: it was read too slowly while other clients waited for memory";

/// Request extension through which an HTTP handler takes over the memory of the response that it
/// converts.
#[derive(Clone, Default)]
pub(crate) struct ResponseSlot(pub Arc<Mutex<Option<Permit>>>);

/// Returns a body that holds `memory` until it has been sent.
pub(crate) fn hold(body: ResponseBody, memory: Permit) -> ResponseBody {
    if memory.amount() <= CHUNK_BYTES as u64 {
        return body.with_guard(memory);
    }

    let size_hint = body.size_hint();
    let unsent = Unsent {
        body,
        rest: Bytes::new(),
        memory,
        sent_bytes: 0,
    };
    let unsent = Arc::new(Mutex::new(Some(unsent)));
    let watchdog = tokio::spawn(drop_if_stalled(Arc::downgrade(&unsent))).abort_handle();
    ResponseBody::streaming(RevocableBody {
        unsent,
        size_hint,
        watchdog,
    })
}

struct Unsent {
    body: ResponseBody,
    /// The rest of a frame that is larger than a chunk.
    rest: Bytes,
    memory: Permit,
    /// The bytes sent since the last check for a stall.
    sent_bytes: u64,
}

/// Drops the response once it has stalled. This needs a task of its own, because the connection
/// does not poll a body whose client has stopped reading.
async fn drop_if_stalled(unsent: Weak<Mutex<Option<Unsent>>>) {
    loop {
        tokio::time::sleep(STALL_TIMEOUT).await;
        let Some(unsent) = unsent.upgrade() else {
            return;
        };

        let is_stalled = |it: &mut Unsent| {
            let expected = PROGRESS_BYTES.min(PROGRESS_SHARE.of(it.memory.amount()));
            std::mem::take(&mut it.sent_bytes) < expected && it.memory.is_contended()
        };
        if let Some(dropped) = unsent.lock().take_if(is_stalled) {
            let bytes = dropped.memory.amount();
            return tracing::warn!(
                bytes,
                "dropped a response that its client was reading too slowly, because other clients \
                 are waiting for memory"
            );
        }
    }
}

struct RevocableBody {
    unsent: Arc<Mutex<Option<Unsent>>>,
    size_hint: SizeHint,
    watchdog: AbortHandle,
}

impl Body for RevocableBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let mut unsent = self.unsent.lock();
        let Some(unsent) = &mut *unsent else {
            // Not `too many requests`, because the request may have had an effect.
            return Poll::Ready(Some(Err(Status::internal(DROPPED))));
        };

        if unsent.rest.is_empty() {
            let frame = ready!(Pin::new(&mut unsent.body).poll_frame(context));
            let data = frame
                .as_ref()
                .and_then(|frame| frame.as_ref().ok()?.data_ref());
            match data {
                Some(data) if data.len() > CHUNK_BYTES => unsent.rest = data.clone(),
                _ => {
                    unsent.sent_bytes += data.map_or(0, Bytes::len) as u64;
                    return Poll::Ready(frame);
                }
            }
        }

        // A slice would keep the whole frame alive.
        let chunk = unsent.rest.split_to(unsent.rest.len().min(CHUNK_BYTES));
        unsent.sent_bytes += chunk.len() as u64;
        Poll::Ready(Some(Ok(Frame::data(Bytes::copy_from_slice(&chunk)))))
    }

    /// The size of the whole body. hyper only asks before it starts to send.
    fn size_hint(&self) -> SizeHint {
        self.size_hint
    }
}

impl Drop for RevocableBody {
    fn drop(&mut self) {
        self.watchdog.abort();
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::net::SocketAddr;

    use tokio::time::{Instant, timeout};

    use super::*;
    use crate::throttle::Pool;

    const BYTES: u64 = 1 << 20;

    async fn next(body: &mut ResponseBody) -> Option<Result<Frame<Bytes>, Status>> {
        poll_fn(|context| Pin::new(&mut *body).poll_frame(context)).await
    }

    #[tokio::test(start_paused = true)]
    async fn a_response_is_dropped_only_if_it_stalls_while_another_connection_waits() {
        let pool = Pool::new(2 * BYTES - 1, 0);
        let memory = pool.try_acquire(None, BYTES).expect("the pool is unused");
        let mut body = hold(ResponseBody::plain(vec![7; BYTES as usize]), memory);
        tokio::time::sleep(10 * STALL_TIMEOUT).await;

        tokio::time::sleep(STALL_TIMEOUT / 8).await;

        let other = Some(SocketAddr::from(([10, 0, 0, 1], 1)));
        let mut waiting = Box::pin(pool.acquire(other, None, Instant::now(), BYTES));
        for _ in 0..10 {
            assert!(next(&mut body).await.is_some_and(|frame| frame.is_ok()));
            assert!(timeout(STALL_TIMEOUT / 4, &mut waiting).await.is_err());
        }

        assert!(timeout(3 * STALL_TIMEOUT, waiting).await.is_ok());
        let status = next(&mut body).await.and_then(Result::err);
        let status = status.expect("the response was dropped");
        assert!(!crate::concurrency::is_throttled(&status), "{status}");
    }
}
