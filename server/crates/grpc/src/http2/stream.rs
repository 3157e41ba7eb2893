//! The socket of an HTTP/2 connection as hyper sees it, with write coalescing.
//!
//! hyper and h2 write many times during one poll: between requests, and for each response of a
//! kilobyte or more. To save system calls, the writes are buffered and flushed once at the end of
//! the poll.

use std::future::poll_fn;
use std::io;
use std::ops::ControlFlow;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Instant;

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_util::io::poll_read_buf;

use super::authority;
use super::frames::{self, FrameQueue};
use super::pings::PingEnforcer;
use crate::protocol::PREFACE;

/// The read budget of one poll. Without it, a client that keeps sending would starve the other
/// connections on its thread.
const READ_BUDGET_BYTES: usize = 128 * 1024;
/// Each new request is charged this much against the read budget, in addition to its bytes.
const REQUEST_COST_BYTES: usize = 1024;
/// Backpressure threshold: writes wait once this many bytes are unsent. The buffer may exceed it by
/// one frame.
const UNSENT_BYTES_MAX: usize = 64 * 1024;
/// The error code and debug data with which grpc-go disconnects a client that pings too often.
const ENHANCE_YOUR_CALM: u32 = 11;
const TOO_MANY_PINGS: &str = "too_many_pings";

/// A stream for hyper. It shares the socket with [`FrameStream::serve`], which sends what hyper has
/// written.
pub(crate) struct FrameStream<T>(Arc<Mutex<Shared<T>>>);

struct Shared<T> {
    socket: T,
    incoming: FrameQueue,
    outgoing: FrameQueue,
    /// Bytes that may still be read in this poll. Reset to 0 when the socket would block.
    read_budget: usize,
    /// The highest stream id that the client has opened.
    last_stream: u32,
    /// `None` if keepalive enforcement is disabled.
    pings: Option<PingEnforcer>,
    has_queued_goaway: bool,
}

impl<T> Clone for FrameStream<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<T: AsyncRead + AsyncWrite + Unpin> FrameStream<T> {
    pub(crate) fn new(socket: T, pings: Option<PingEnforcer>) -> Self {
        Self(Arc::new(Mutex::new(Shared {
            socket,
            incoming: FrameQueue::with_preface(PREFACE.len()),
            outgoing: FrameQueue::default(),
            read_budget: 0,
            last_stream: 0,
            pings,
            has_queued_goaway: false,
        })))
    }

    /// Drives the hyper connection that was built on a clone of this stream.
    ///
    /// # Errors
    /// An I/O or protocol error, or `too_many_pings`. The connection is closed, so only log the
    /// error.
    pub(crate) async fn serve(
        self,
        connection: impl Future<Output = hyper::Result<()>>,
    ) -> io::Result<()> {
        let result = {
            let mut connection = pin!(connection);
            poll_fn(|context| self.poll_and_flush(connection.as_mut(), context)).await
        };
        // The connection and its requests have been dropped at this point.
        if self.0.lock().has_queued_goaway {
            let _ = poll_fn(|context| self.0.lock().poll_shutdown(context)).await;
        }
        result
    }

    /// Polls the connection once, and sends what it has written.
    fn poll_and_flush(
        &self,
        connection: Pin<&mut impl Future<Output = hyper::Result<()>>>,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        self.0.lock().read_budget = READ_BUDGET_BYTES;
        if let Poll::Ready(result) = connection.poll(context) {
            // hyper has shut the stream down itself, or the stream is broken.
            return Poll::Ready(result.map_err(io::Error::other));
        }
        let mut shared = self.0.lock();
        if shared.enforce_ping_limit() {
            return Poll::Ready(Err(io::Error::other(TOO_MANY_PINGS)));
        }
        let sent = shared.poll_send(context);
        shared.incoming.release_buffer();
        shared.outgoing.release_buffer();
        match sent {
            Poll::Ready(Err(error)) => Poll::Ready(Err(error)),
            // The rest is sent when the socket wakes the connection.
            Poll::Ready(Ok(())) | Poll::Pending => Poll::Pending,
        }
    }
}

impl<T: AsyncRead + AsyncWrite + Unpin> Shared<T> {
    /// Makes more incoming bytes ready, within the read budget. Returns `false` at EOF.
    fn poll_receive(&mut self, context: &mut Context<'_>) -> Poll<io::Result<bool>> {
        if self.read_budget == 0 {
            return Poll::Pending;
        }

        // The previous poll may have left requests in the buffer.
        self.inspect_incoming();
        if self.incoming.ready().is_empty() {
            let socket = Pin::new(&mut self.socket);
            let buffer = self.incoming.buffer();
            let Poll::Ready(result) = poll_read_buf(socket, context, buffer) else {
                self.read_budget = 0;
                return Poll::Pending;
            };
            let bytes = result?;
            if bytes == 0 {
                return Poll::Ready(Ok(false));
            }
            self.read_budget = self.read_budget.saturating_sub(bytes);
            self.inspect_incoming();
        }

        if self.read_budget == 0 {
            // Unlike a direct wakeup, this lets tokio check the other sockets first.
            let _ = pin!(tokio::task::yield_now()).poll(context);
        }
        Poll::Ready(Ok(true))
    }

    /// Passes the buffered frames on to hyper, up to the first request that exceeds the budget.
    fn inspect_incoming(&mut self) {
        self.incoming.inspect(|header, payload| {
            match header.kind {
                frames::HEADERS if self.read_budget == 0 => return ControlFlow::Break(()),
                frames::HEADERS => {
                    self.read_budget = self.read_budget.saturating_sub(REQUEST_COST_BYTES);
                    self.last_stream = header.stream.max(self.last_stream);
                    authority::replace_invalid(header.flags, payload);
                }
                frames::PING if header.flags & frames::ACK == 0 => {
                    if let Some(pings) = &mut self.pings {
                        pings.record_ping(Instant::now());
                    }
                }
                _ => {}
            }
            ControlFlow::Continue(())
        });
    }

    /// Queues frames for sending.
    fn write(&mut self, bytes: &[u8]) {
        self.outgoing.buffer().extend_from_slice(bytes);
        let pings = &mut self.pings;
        self.outgoing.inspect(|header, _| {
            if matches!(header.kind, frames::HEADERS | frames::DATA)
                && let Some(pings) = &mut *pings
            {
                pings.record_response();
            }
            ControlFlow::Continue(())
        });
    }

    /// Sends everything queued.
    fn poll_send(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.outgoing.ready().is_empty() {
            let socket = Pin::new(&mut self.socket);
            let bytes = ready!(socket.poll_write(context, self.outgoing.ready()))?;
            if bytes == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.outgoing.consume(bytes);
        }
        Pin::new(&mut self.socket).poll_flush(context)
    }

    fn poll_shutdown(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_send(context))?;
        Pin::new(&mut self.socket).poll_shutdown(context)
    }

    /// Queues GOAWAY if the client has pinged too often. Returns whether GOAWAY was queued.
    fn enforce_ping_limit(&mut self) -> bool {
        if !self
            .pings
            .as_ref()
            .is_some_and(PingEnforcer::has_too_many_strikes)
        {
            return false;
        }
        // GOAWAY cannot interrupt a partly queued frame. Retry when the socket becomes writable.
        if !self.outgoing.is_between_frames() {
            return false;
        }
        let payload = [
            &self.last_stream.to_be_bytes()[..],
            &ENHANCE_YOUR_CALM.to_be_bytes(),
            TOO_MANY_PINGS.as_bytes(),
        ]
        .concat();
        self.write(&frames::encode(frames::GOAWAY, 0, 0, &payload));
        self.has_queued_goaway = true;
        true
    }
}

impl<T: AsyncRead + AsyncWrite + Unpin> AsyncRead for FrameStream<T> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let mut shared = self.0.lock();
        // An incomplete HEADERS frame needs another read.
        while shared.incoming.ready().is_empty() {
            if !ready!(shared.poll_receive(context))? {
                return Poll::Ready(Ok(()));
            }
        }
        let ready = shared.incoming.ready();
        let bytes = ready.len().min(buffer.remaining());
        buffer.put_slice(&ready[..bytes]);
        shared.incoming.consume(bytes);
        Poll::Ready(Ok(()))
    }
}

impl<T: AsyncRead + AsyncWrite + Unpin> AsyncWrite for FrameStream<T> {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let mut shared = self.0.lock();
        if shared.outgoing.ready().len() >= UNSENT_BYTES_MAX {
            ready!(shared.poll_send(context))?;
        }
        shared.write(bytes);
        Poll::Ready(Ok(bytes.len()))
    }

    /// A no-op: `poll_and_flush` flushes once per poll.
    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.0.lock().poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::time::Duration;

    use futures::poll;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, copy, duplex, sink};
    use tokio::net::UnixStream;
    use tokio_util::io::InspectWriter;

    use super::*;

    fn response(stream: u32) -> Vec<u8> {
        frames::encode(frames::DATA, 0, stream, &[7; 1000])
    }

    #[tokio::test]
    async fn writes_of_one_poll_are_coalesced() {
        let (mut client, pipe) = duplex(1 << 20);
        let writes = Arc::new(AtomicUsize::new(0));
        let count = Arc::clone(&writes);
        let socket = InspectWriter::new(pipe, move |_: &[u8]| {
            count.fetch_add(1, Ordering::Relaxed);
        });
        let stream = FrameStream::new(socket, None);
        let mut hyper_side = stream.clone();
        let mut serving = pin!(stream.serve(async move {
            for number in 0..50 {
                hyper_side.write_all(&response(number)).await.unwrap();
                hyper_side.flush().await.unwrap();
            }
            pending().await
        }));
        assert!(poll!(serving.as_mut()).is_pending());
        assert_eq!(writes.load(Ordering::Relaxed), 1);
        let mut received = vec![0; 50 * response(0).len()];
        client.read_exact(&mut received).await.unwrap();
        assert!(received.ends_with(&response(49)));
    }

    #[tokio::test]
    async fn a_client_that_does_not_read_causes_backpressure() {
        const RESPONSES: u32 = 1000;
        let (mut client, socket) = duplex(1500);
        let stream = FrameStream::new(socket, None);
        let mut hyper_side = stream.clone();
        let written = Arc::new(AtomicUsize::new(0));
        let count = Arc::clone(&written);
        let mut serving = pin!(stream.serve(async move {
            for number in 0..RESPONSES {
                let frame = response(number);
                hyper_side.write_all(&frame).await.unwrap();
                count.fetch_add(frame.len(), Ordering::Relaxed);
            }
            hyper_side.shutdown().await.unwrap();
            Ok(())
        }));
        for _ in 0..10 {
            assert!(poll!(serving.as_mut()).is_pending());
        }
        let limit = 1500 + UNSENT_BYTES_MAX + response(0).len();
        assert!(written.load(Ordering::Relaxed) <= limit);

        let mut received = Vec::new();
        let (result, _) = tokio::join!(serving, client.read_to_end(&mut received));
        result.unwrap();
        let expected: Vec<u8> = (0..RESPONSES).flat_map(response).collect();
        assert!(received == expected);
    }

    #[tokio::test]
    async fn a_connection_yields_after_its_read_budget() {
        let (mut client, socket) = duplex(4 * READ_BUDGET_BYTES);
        let sent = frames::encode(frames::DATA, 0, 1, &vec![0; 4 * READ_BUDGET_BYTES - 100]);
        client.write_all(PREFACE).await.unwrap();
        client.write_all(&sent).await.unwrap();
        let stream = FrameStream::new(socket, None);
        let mut hyper_side = stream.clone();
        let bytes_read = Arc::new(AtomicUsize::new(0));
        let count = Arc::clone(&bytes_read);
        let mut serving = pin!(stream.serve(async move {
            let mut buffer = [0; 1000];
            loop {
                let bytes = hyper_side.read(&mut buffer).await.unwrap();
                count.fetch_add(bytes, Ordering::Relaxed);
            }
        }));
        assert!(poll!(serving.as_mut()).is_pending());
        let in_one_poll = bytes_read.load(Ordering::Relaxed);
        assert!((READ_BUDGET_BYTES..2 * READ_BUDGET_BYTES).contains(&in_one_poll));
        // The connection must resume reading even though the client sends nothing more.
        let wait_until_all_read = async {
            while bytes_read.load(Ordering::Relaxed) < PREFACE.len() + sent.len() {
                tokio::task::yield_now().await;
            }
        };
        tokio::select! {
            _ = serving => panic!("the connection ended"),
            () = wait_until_all_read => {}
        }
    }

    #[tokio::test]
    async fn small_requests_from_one_read_are_spread_over_several_polls() {
        let request = |stream| frames::encode(frames::HEADERS, 5, stream, b"\x83");
        let requests: Vec<u8> = (0..2000).flat_map(request).collect();
        let (mut client, socket) = duplex(READ_BUDGET_BYTES);
        client.write_all(PREFACE).await.unwrap();
        client.write_all(&requests).await.unwrap();
        drop(client);

        let stream = FrameStream::new(socket, None);
        let mut hyper_side = stream.clone();
        let received = Mutex::new(Vec::<u8>::new());
        let mut serving = pin!(stream.serve(async {
            let mut buffer = [0; 1000];
            while let bytes @ 1.. = hyper_side.read(&mut buffer).await.unwrap() {
                received.lock().extend(&buffer[..bytes]);
            }
            Ok(())
        }));

        assert!(poll!(serving.as_mut()).is_pending());
        let in_one_poll = (received.lock().len() - PREFACE.len()) / request(0).len();
        assert!((1..=READ_BUDGET_BYTES / REQUEST_COST_BYTES).contains(&in_one_poll));

        // The rest must follow without another byte from the client, and before EOF.
        let result = tokio::time::timeout(Duration::from_secs(60), serving).await;
        result.unwrap().unwrap();
        assert!(*received.lock() == [PREFACE, &requests].concat());
    }

    #[tokio::test]
    async fn other_sockets_are_served_between_two_read_budgets() {
        const BACKLOG_BYTES: usize = 40 * READ_BUDGET_BYTES;
        let (mut client, socket) = duplex(2 * BACKLOG_BYTES);
        let backlog = frames::encode(frames::DATA, 0, 1, &vec![0; BACKLOG_BYTES]);
        client.write_all(PREFACE).await.unwrap();
        client.write_all(&backlog).await.unwrap();

        // Only the runtime's I/O driver can notice that this socket has become readable.
        let (mut other_client, mut other) = UnixStream::pair().unwrap();
        other_client.write_all(b"x").await.unwrap();
        other.read_u8().await.unwrap();
        other.try_read(&mut [0]).unwrap_err();
        other_client.write_all(b"x").await.unwrap();

        let stream = FrameStream::new(socket, None);
        let mut hyper_side = stream.clone();
        let bytes_read = Arc::new(AtomicUsize::new(0));
        let count = Arc::clone(&bytes_read);
        tokio::spawn(stream.serve(async move {
            let mut buffer = [0; 1000];
            loop {
                let bytes = hyper_side.read(&mut buffer).await.unwrap();
                count.fetch_add(bytes, Ordering::Relaxed);
            }
        }));

        other.read_u8().await.unwrap();
        let read_before = bytes_read.load(Ordering::Relaxed);
        assert!(read_before < 3 * READ_BUDGET_BYTES, "{read_before}");
    }

    #[tokio::test]
    async fn a_client_that_pings_too_often_gets_goaway() {
        let (mut client, socket) = duplex(4096);
        let stream = FrameStream::new(socket, Some(PingEnforcer::new(Duration::from_secs(5))));
        let mut hyper_side = stream.clone();
        let serving = tokio::spawn(stream.serve(async move {
            copy(&mut hyper_side, &mut sink()).await.unwrap();
            Ok(())
        }));
        client.write_all(PREFACE).await.unwrap();
        client
            .write_all(&frames::encode(frames::HEADERS, 5, 3, b"\x83"))
            .await
            .unwrap();
        for _ in 0..4 {
            let ping = frames::encode(frames::PING, 0, 0, &[0; 8]);
            client.write_all(&ping).await.unwrap();
        }
        let mut received = Vec::new();
        client.read_to_end(&mut received).await.unwrap();
        let payload = b"\0\0\0\x03\0\0\0\x0btoo_many_pings";
        assert_eq!(received, frames::encode(frames::GOAWAY, 0, 0, payload));
        let result = serving.await.unwrap();
        assert_eq!(result.unwrap_err().to_string(), TOO_MANY_PINGS);
    }
}
