//! Framing of the peer protocol.
//!
//! ```text
//! connection = magic line, frames          (only the client sends the magic line)
//! frame      = length u32 LE, crc32c u32 LE of the message, message (protobuf)
//! ```
//!
//! The client's first frame is a `Hello`, and the server's a `Welcome`. The rest depends on the
//! channel that the `Hello` names (`proto/internal/peer.proto`).

use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use futures::{FutureExt, Stream, StreamExt};
use metastore_proto::peer;
use prost::Message;
use tokio::io::{AsyncWriteExt, ReadHalf, WriteHalf};
use tokio_util::codec::{Decoder, FramedRead};

use crate::counters::PeerCounters;
use crate::peers::BoxedStream;

/// The first bytes of every peer connection. They are unambiguous on this port: HTTP starts with an
/// uppercase method, and TLS with 0x16.
pub(crate) const MAGIC: &[u8] = b"metastore-peer\n";

pub(crate) const PROTOCOL_VERSION: u32 = 1;

/// Maximum message size. Anything larger comes from a faulty or non-peer sender: a batch is at most
/// 1 MiB or one entry, and the request size limit bounds an entry.
const MESSAGE_BYTES_MAX: usize = 256 * 1024 * 1024;

/// Maximum message size before the handshake.
const HELLO_BYTES_MAX: usize = 1024;

const HEADER_BYTES: usize = 8;

/// The error for a frame that starts with `HTTP/`. As a length, these bytes exceed the maximum.
const HTTP_RESPONSE: &str = "an HTTP server responded instead of a MetaStore member: members do not \
    speak HTTP to each other, so the peer URL must lead to a member's peer port, directly or \
    through a TCP proxy";

/// How often a busy member sends a keepalive. Must be below the shortest progress timeout of the
/// waiting peer.
const KEEPALIVE_INTERVAL: Duration = Duration::from_millis(200);

/// Awaits `work`, calling `keepalive` every [`KEEPALIVE_INTERVAL`].
pub(crate) async fn with_keepalive<T>(work: impl Future<Output = T>, keepalive: impl Fn()) -> T {
    let mut work = std::pin::pin!(work);
    loop {
        match tokio::time::timeout(KEEPALIVE_INTERVAL, &mut work).await {
            Ok(result) => return result,
            Err(_) => keepalive(),
        }
    }
}

/// Awaits the next item, calling `keepalive` every [`KEEPALIVE_INTERVAL`] while `is_busy`. No timer
/// runs when idle.
pub(crate) async fn next_with_keepalive<S: Stream + Unpin>(
    stream: &mut S,
    mut is_busy: impl FnMut(&S) -> bool,
    keepalive: impl Fn(),
) -> Option<S::Item> {
    loop {
        let next = poll_fn(|context| match stream.poll_next_unpin(context) {
            Poll::Pending if is_busy(stream) => Poll::Ready(None),
            polled => polled.map(Some),
        });
        if let Some(item) = next.await {
            return item;
        }
        match tokio::time::timeout(KEEPALIVE_INTERVAL, stream.next()).await {
            Ok(item) => return item,
            Err(_) => keepalive(),
        }
    }
}

/// Splits a byte stream into frames.
pub struct FrameDecoder {
    counters: Arc<PeerCounters>,
    /// See [`PeerCounters::break_connections`].
    epoch: u64,
    message_bytes_max: usize,
}

impl Default for FrameDecoder {
    fn default() -> Self {
        Self {
            counters: Arc::default(),
            epoch: 0,
            message_bytes_max: MESSAGE_BYTES_MAX,
        }
    }
}

impl Decoder for FrameDecoder {
    type Item = Bytes;
    type Error = io::Error;

    fn decode(&mut self, buffer: &mut BytesMut) -> io::Result<Option<Bytes>> {
        if buffer.len() < HEADER_BYTES {
            return Ok(None);
        }
        if self.epoch != self.counters.connection_epoch() {
            return Err(io::ErrorKind::ConnectionAborted.into());
        }
        let mut header = &buffer[..HEADER_BYTES];
        let length = header.get_u32_le() as usize;
        let checksum = header.get_u32_le();
        if buffer.starts_with(b"HTTP/") {
            return Err(invalid(HTTP_RESPONSE.to_owned()));
        }
        if length > self.message_bytes_max {
            return Err(invalid(format!("frame too large: {length} bytes")));
        }
        if buffer.len() < HEADER_BYTES + length {
            buffer.reserve(HEADER_BYTES + length - buffer.len());
            return Ok(None);
        }
        buffer.advance(HEADER_BYTES);
        let message = buffer.split_to(length).freeze();
        if crc32c::crc32c(&message) != checksum {
            return Err(invalid("frame checksum mismatch".into()));
        }
        self.counters
            .bytes_received
            .fetch_add((HEADER_BYTES + length) as u64, Ordering::Relaxed);
        Ok(Some(message))
    }
}

pub(crate) fn invalid(reason: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason)
}

pub(crate) struct FrameReader {
    frames: FramedRead<ReadHalf<BoxedStream>, FrameDecoder>,
}

impl FrameReader {
    /// Reads the next message, or `None` at EOF. Cancel safe.
    pub(crate) async fn next<M: Message + Default>(&mut self) -> io::Result<Option<M>> {
        self.next_with_keepalive(|| {}).await
    }

    /// Like [`Self::next`], but calls `keepalive` periodically while a large message is arriving.
    pub(crate) async fn next_with_keepalive<M: Message + Default>(
        &mut self,
        keepalive: impl Fn(),
    ) -> io::Result<Option<M>> {
        let mut received = 0;
        let is_arriving = |frames: &FramedRead<_, _>| {
            let before = std::mem::replace(&mut received, frames.read_buffer().len());
            received > before
        };
        let message = next_with_keepalive(&mut self.frames, is_arriving, keepalive).await;
        let Some(message) = message.transpose()? else {
            return Ok(None);
        };
        M::decode(message)
            .map(Some)
            .map_err(|error| invalid(error.to_string()))
    }

    /// Reads the client's first message.
    pub(crate) async fn read_hello(&mut self, timeout: Duration) -> io::Result<peer::Hello> {
        self.frames.decoder_mut().message_bytes_max = HELLO_BYTES_MAX;
        let hello = self.next_within(timeout).await;
        self.frames.decoder_mut().message_bytes_max = MESSAGE_BYTES_MAX;
        hello
    }

    /// Attributes further traffic to a peer's counters.
    pub(crate) fn set_counters(&mut self, counters: Arc<PeerCounters>) {
        let decoder = self.frames.decoder_mut();
        decoder.epoch = counters.connection_epoch();
        decoder.counters = counters;
    }

    /// Like [`Self::next`], but fails on EOF or after `timeout`.
    pub(crate) async fn next_within<M: Message + Default>(
        &mut self,
        timeout: Duration,
    ) -> io::Result<M> {
        match tokio::time::timeout(timeout, self.next()).await {
            Ok(Ok(Some(message))) => Ok(message),
            Ok(Ok(None)) => Err(io::ErrorKind::UnexpectedEof.into()),
            Ok(Err(error)) => Err(error),
            Err(_) => Err(io::ErrorKind::TimedOut.into()),
        }
    }
}

pub(crate) struct FrameWriter {
    stream: WriteHalf<BoxedStream>,
    buffer: BytesMut,
    /// How much of `buffer` has been written to the stream.
    sent: usize,
    counters: Arc<PeerCounters>,
}

/// Buffers larger than this are freed after a flush.
const BUFFER_RETAINED_BYTES_MAX: usize = 256 * 1024;

impl FrameWriter {
    /// Attributes further traffic to a peer's counters.
    pub(crate) fn set_counters(&mut self, counters: Arc<PeerCounters>) {
        self.counters = counters;
    }

    pub(crate) fn put<M: Message>(&mut self, message: &M) {
        put_frame(&mut self.buffer, message);
    }

    pub(crate) fn put_raw(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
    }

    pub(crate) fn buffered(&self) -> usize {
        self.buffer.len()
    }

    /// Sends the buffer, without a timeout. Cancel safe: the next call sends the rest.
    pub(crate) async fn flush(&mut self) -> io::Result<()> {
        self.flush_within(Duration::MAX).await
    }

    /// Like [`Self::flush`], but fails if the socket accepts nothing for `timeout`. Behind a slow
    /// proxy, that can take seconds even though the peer is receiving.
    pub(crate) async fn flush_within(&mut self, timeout: Duration) -> io::Result<()> {
        while self.sent < self.buffer.len() {
            let write = self.stream.write(&self.buffer[self.sent..]);
            match tokio::time::timeout(timeout, write).await?? {
                0 => return Err(io::ErrorKind::WriteZero.into()),
                written => self.sent += written,
            }
        }
        tokio::time::timeout(timeout, self.stream.flush()).await??;

        let sent = std::mem::take(&mut self.sent);
        self.counters
            .bytes_sent
            .fetch_add(sent as u64, Ordering::Relaxed);
        if self.buffer.capacity() > BUFFER_RETAINED_BYTES_MAX {
            self.buffer = BytesMut::new();
        } else {
            self.buffer.clear();
        }
        Ok(())
    }

    pub(crate) async fn close(&mut self) {
        // The peer may already have closed the connection.
        let _ = self.stream.shutdown().await;
    }
}

/// Appends a message as a frame.
///
/// # Panics
/// If the message exceeds the maximum frame size.
pub fn put_frame<M: Message>(buffer: &mut BytesMut, message: &M) {
    let start = buffer.len();
    buffer.put_bytes(0, HEADER_BYTES);
    message.encode(buffer).expect("a BytesMut grows as needed");
    let length = buffer.len() - start - HEADER_BYTES;
    assert!(
        length <= MESSAGE_BYTES_MAX,
        "a message of {length} bytes exceeds the maximum frame size"
    );
    let checksum = crc32c::crc32c(&buffer[start + HEADER_BYTES..]);
    let mut header = &mut buffer[start..start + HEADER_BYTES];
    header.put_u32_le(length as u32);
    header.put_u32_le(checksum);
}

/// Both halves of a peer connection.
pub(crate) struct Connection {
    pub(crate) reader: FrameReader,
    pub(crate) writer: FrameWriter,
}

impl Connection {
    /// Whether there is nothing to read, not even EOF.
    pub(crate) fn is_idle(&mut self) -> bool {
        self.reader.next::<()>().now_or_never().is_none()
    }

    /// Returns the byte stream of an idle connection. Anything that is buffered is dropped.
    pub(crate) fn into_stream(self) -> BoxedStream {
        self.reader.frames.into_inner().unsplit(self.writer.stream)
    }
}

/// Adds framing to a byte stream. Its traffic is counted in `counters`.
pub(crate) fn split(stream: BoxedStream, counters: Arc<PeerCounters>) -> Connection {
    let (reader, writer) = tokio::io::split(stream);
    Connection {
        reader: FrameReader {
            frames: FramedRead::new(
                reader,
                FrameDecoder {
                    counters: counters.clone(),
                    epoch: counters.connection_epoch(),
                    ..FrameDecoder::default()
                },
            ),
        },
        writer: FrameWriter {
            stream: writer,
            buffer: BytesMut::new(),
            sent: 0,
            counters,
        },
    }
}
