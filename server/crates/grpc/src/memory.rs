//! Lets the transport account for the memory that clients make it hold.

use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};

use http::{Extensions, HeaderMap};
use metastore_network::stream::BoxedStream;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The bytes that a connection may always send before it has presented credentials. This is enough
/// for a TLS handshake and a login or a health check.
const ANONYMOUS_BYTES: usize = 16 << 10;

/// Memory that is reserved for a client until this is dropped. The default has no limit.
#[derive(Default)]
pub struct Reservation(Option<Box<dyn FnMut(u64) -> bool + Send + Sync>>);

impl Reservation {
    /// Creates a reservation that `try_resize` implements.
    pub fn new(try_resize: impl FnMut(u64) -> bool + Send + Sync + 'static) -> Self {
        Self(Some(Box::new(try_resize)))
    }

    /// Changes the reservation to `bytes`. Returns false if there is too little memory, in which
    /// case the caller should reject the request with `too many requests`.
    pub fn try_resize(&mut self, bytes: usize) -> bool {
        self.0.as_mut().is_none_or(|resize| resize(bytes as u64))
    }
}

impl fmt::Debug for Reservation {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Reservation")
    }
}

/// Decides which connections a server has memory for.
pub trait ConnectionLimits: Send + Sync + 'static {
    /// Reserves memory for a new connection, or returns `None` if it must be closed.
    fn admit(&self, remote: Option<SocketAddr>) -> Option<Reservation>;

    /// Whether a request has valid credentials, or needs none.
    fn is_authenticated(&self, headers: &HeaderMap, extensions: &Extensions) -> bool;

    /// Whether there is memory for more input from a client without credentials.
    fn has_memory_for_anonymous_input(&self) -> bool;
}

/// An admitted connection.
pub(crate) struct Admitted {
    limits: Arc<dyn ConnectionLimits>,
    is_authenticated: AtomicBool,
    _memory: Reservation,
}

impl Admitted {
    pub(crate) fn new(
        limits: &Arc<dyn ConnectionLimits>,
        remote: Option<SocketAddr>,
    ) -> io::Result<Arc<Self>> {
        Ok(Arc::new(Self {
            _memory: limits.admit(remote).ok_or(io::ErrorKind::OutOfMemory)?,
            limits: Arc::clone(limits),
            is_authenticated: AtomicBool::new(false),
        }))
    }

    pub(crate) fn set_authenticated(&self) {
        self.is_authenticated.store(true, Ordering::Relaxed);
    }

    pub(crate) fn observe_request(&self, headers: &HeaderMap, extensions: &Extensions) {
        if !self.is_authenticated.load(Ordering::Relaxed)
            && self.limits.is_authenticated(headers, extensions)
        {
            self.set_authenticated();
        }
    }

    /// Returns a stream that fails if its client keeps sending without credentials while memory is
    /// short.
    ///
    /// The TLS and HTTP libraries buffer incomplete headers and unread responses, and no
    /// reservation covers those buffers. They grow only when the client sends something, so
    /// limiting its input bounds them all.
    pub(crate) fn limit(self: &Arc<Self>, stream: BoxedStream) -> BoxedStream {
        Box::new(LimitedStream {
            stream,
            connection: Arc::clone(self),
            anonymous_bytes: 0,
            has_yielded: false,
        })
    }
}

struct LimitedStream {
    stream: BoxedStream,
    connection: Arc<Admitted>,
    anonymous_bytes: usize,
    has_yielded: bool,
}

impl AsyncRead for LimitedStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let is_anonymous = !self.connection.is_authenticated.load(Ordering::Relaxed);
        if is_anonymous
            && self.anonymous_bytes > ANONYMOUS_BYTES
            && !self.connection.limits.has_memory_for_anonymous_input()
        {
            if std::mem::replace(&mut self.has_yielded, true) {
                return Poll::Ready(Err(io::ErrorKind::OutOfMemory.into()));
            }
            // Yield once before failing: the credentials of a large first request may have been
            // read, but not checked yet.
            context.waker().wake_by_ref();
            return Poll::Pending;
        }

        let filled = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(context, buffer))?;
        if is_anonymous {
            self.anonymous_bytes += buffer.filled().len() - filled;
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for LimitedStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
