//! Reads the request body of a stream ahead of its handler.
//!
//! h2 closes a connection on which about 17,000 small DATA frames are unread, although flow control
//! permits many more. hyper has no setting for that. A burst of keep-alives or watch requests would
//! exceed the limit, so a task moves them into a buffer as they arrive.

use std::collections::VecDeque;
use std::io::Read;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use http_body::Frame;
use http_body_util::BodyExt;
use parking_lot::Mutex;
use tokio::task::AbortHandle;
use tonic::body::Body;

use crate::body::{BoxError, RequestBody};
use crate::memory::Reservation;

/// The largest chunk that the handler receives. A backlog of up to this size needs no reservation.
const CHUNK_BYTES: usize = 4 << 10;
/// The task yields after reading this many bytes. Only a compressed body can deliver that much
/// without waiting.
const YIELD_BYTES: usize = 1 << 20;
/// How often the task tries again while there is no memory.
const RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// Returns a body that buffers `body`. If `memory` cannot grow, reading pauses, and HTTP/2 flow
/// control makes the client wait.
pub fn read_ahead(body: RequestBody, memory: Reservation) -> RequestBody {
    let backlog = Arc::new(Mutex::new(Backlog {
        bytes: VecDeque::new(),
        memory,
        end: None,
        waker: None,
    }));
    let reader = tokio::spawn(read(body, Arc::clone(&backlog))).abort_handle();
    Body::new(ReadAhead { backlog, reader }).into()
}

struct Backlog {
    bytes: VecDeque<u8>,
    memory: Reservation,
    /// How the body ended, once it has. This is reported after the buffered bytes.
    end: Option<Result<(), BoxError>>,
    waker: Option<Waker>,
}

impl Backlog {
    /// Returns false if there is no memory. An empty backlog always takes a chunk.
    fn try_push(&mut self, data: &[u8]) -> bool {
        let length = self.bytes.len() + data.len();
        if length > self.bytes.capacity() {
            let capacity = length.next_power_of_two();
            if capacity > CHUNK_BYTES && !self.memory.try_resize(capacity) {
                return false;
            }
            self.bytes.reserve_exact(capacity - self.bytes.len());
        }

        self.bytes.extend(data);
        self.wake();
        true
    }

    fn pop(&mut self) -> std::io::Result<Bytes> {
        let mut chunk = vec![0; self.bytes.len().min(CHUNK_BYTES)];
        self.bytes.read_exact(&mut chunk)?;

        if self.bytes.is_empty() && std::mem::take(&mut self.bytes).capacity() > CHUNK_BYTES {
            self.memory.try_resize(0);
        }
        Ok(chunk.into())
    }

    fn wake(&mut self) {
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }
}

async fn read(mut body: RequestBody, backlog: Arc<Mutex<Backlog>>) {
    let copy = async {
        let mut unyielded_bytes = 0;
        while let Some(frame) = body.frame().await {
            let data = frame?.into_data().unwrap_or_default();
            for chunk in data.chunks(CHUNK_BYTES) {
                while !backlog.lock().try_push(chunk) {
                    tokio::time::sleep(RETRY_INTERVAL).await;
                }
            }

            unyielded_bytes += data.len();
            if unyielded_bytes >= YIELD_BYTES {
                unyielded_bytes = 0;
                tokio::task::yield_now().await;
            }
        }
        Ok(())
    };
    let end = copy.await;

    let mut backlog = backlog.lock();
    backlog.end = Some(end);
    backlog.wake();
}

struct ReadAhead {
    backlog: Arc<Mutex<Backlog>>,
    reader: AbortHandle,
}

impl http_body::Body for ReadAhead {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let mut backlog = self.backlog.lock();
        if !backlog.bytes.is_empty() {
            return Poll::Ready(Some(Ok(Frame::data(backlog.pop()?))));
        }

        match &mut backlog.end {
            Some(end) => Poll::Ready(std::mem::replace(end, Ok(())).err().map(Err)),
            None => {
                backlog.waker = Some(context.waker().clone());
                Poll::Pending
            }
        }
    }
}

impl Drop for ReadAhead {
    fn drop(&mut self) {
        self.reader.abort();
    }
}
