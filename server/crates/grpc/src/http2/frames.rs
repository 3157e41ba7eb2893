//! HTTP/2 frame headers.

use std::cell::RefCell;
use std::ops::ControlFlow;

pub(super) const HEADER_BYTES: usize = 9;
/// The largest payload that hyper accepts. [`FrameQueue`] passes a larger frame on without waiting
/// for its payload, so that hyper can reject it.
const PAYLOAD_BYTES_MAX: usize = 16 * 1024;
/// Size of a new buffer. Many small requests arrive in one read.
const BUFFER_BYTES: usize = 32 * 1024;
/// Spare buffers per thread. A connection uses one for each direction.
const SPARE_BUFFERS_MAX: usize = 2;

const _: () = assert!(
    BUFFER_BYTES > HEADER_BYTES + PAYLOAD_BYTES_MAX,
    "the headers of a request must fit into one buffer"
);

// Frame types.
pub(super) const DATA: u8 = 0;
pub(super) const HEADERS: u8 = 1;
pub(super) const PING: u8 = 6;
pub(super) const GOAWAY: u8 = 7;
/// The flag of a ping acknowledgement.
pub(super) const ACK: u8 = 1;

thread_local! {
    /// A pool of empty buffers. A connection only needs them while being polled, and most
    /// connections are idle.
    static SPARE_BUFFERS: RefCell<Vec<Vec<u8>>> = const { RefCell::new(Vec::new()) };
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct FrameHeader {
    pub(super) payload_bytes: usize,
    pub(super) kind: u8,
    pub(super) flags: u8,
    /// The stream id, or 0 for a connection-level frame.
    pub(super) stream: u32,
}

impl FrameHeader {
    /// Parses the frame header at the front of `bytes`, or returns `None` if it is incomplete.
    fn parse(bytes: &[u8]) -> Option<Self> {
        let &[high, middle, low, kind, flags, a, b, c, d] = bytes.first_chunk::<HEADER_BYTES>()?;
        Some(Self {
            payload_bytes: usize::from(high) << 16 | usize::from(middle) << 8 | usize::from(low),
            kind,
            flags,
            // The first bit is reserved.
            stream: u32::from_be_bytes([a & 0x7f, b, c, d]),
        })
    }
}

/// The buffered incoming or outgoing bytes of a connection.
///
/// Bytes become ready once their frame header has been inspected. A HEADERS frame is held until it
/// is complete, because it may need rewriting.
#[derive(Default)]
pub(super) struct FrameQueue {
    bytes: Vec<u8>,
    /// Bytes at the front that have been consumed.
    consumed: usize,
    /// Bytes at the front that have been inspected.
    inspected: usize,
    /// Payload bytes to skip before the next frame header.
    payload_left: usize,
}

impl FrameQueue {
    /// Creates a queue that passes a preface of `bytes` bytes through before the first frame.
    pub(super) fn with_preface(bytes: usize) -> Self {
        Self {
            payload_left: bytes,
            ..Self::default()
        }
    }

    /// The bytes that are ready to be consumed.
    pub(super) fn ready(&self) -> &[u8] {
        &self.bytes[self.consumed..self.inspected]
    }

    /// Removes the first `count` ready bytes.
    pub(super) fn consume(&mut self, count: usize) {
        self.consumed += count;
        if self.consumed == self.bytes.len() {
            self.bytes.clear();
            self.consumed = 0;
            self.inspected = 0;
        }
    }

    /// The buffer, to append to. Call [`FrameQueue::inspect`] afterwards.
    pub(super) fn buffer(&mut self) -> &mut Vec<u8> {
        if self.consumed > 0 {
            self.bytes.drain(..self.consumed);
            self.inspected -= self.consumed;
            self.consumed = 0;
        }
        if self.bytes.capacity() == 0 {
            self.bytes = SPARE_BUFFERS
                .with_borrow_mut(Vec::pop)
                .unwrap_or_else(|| Vec::with_capacity(BUFFER_BYTES));
        }
        &mut self.bytes
    }

    /// Returns the buffer to the thread's pool if it is empty.
    pub(super) fn release_buffer(&mut self) {
        if !self.bytes.is_empty() || self.bytes.capacity() == 0 {
            return;
        }
        let buffer = std::mem::take(&mut self.bytes);
        SPARE_BUFFERS.with_borrow_mut(|spare| {
            if spare.len() < SPARE_BUFFERS_MAX {
                spare.push(buffer);
            }
        });
    }

    /// Calls `visit` for each new frame header, with the payload if it is complete and within
    /// hyper's size limit. If `visit` breaks, that frame is held, and the next call starts with it.
    pub(super) fn inspect(
        &mut self,
        mut visit: impl FnMut(FrameHeader, &mut [u8]) -> ControlFlow<()>,
    ) {
        loop {
            let skipped_bytes = self.payload_left.min(self.bytes.len() - self.inspected);
            self.inspected += skipped_bytes;
            self.payload_left -= skipped_bytes;

            let Some(header) = FrameHeader::parse(&self.bytes[self.inspected..]) else {
                return;
            };
            let start = self.inspected + HEADER_BYTES;
            let fits = header.payload_bytes <= PAYLOAD_BYTES_MAX;
            let payload = if fits {
                self.bytes.get_mut(start..start + header.payload_bytes)
            } else {
                None
            };
            if payload.is_none() && header.kind == HEADERS && fits {
                return;
            }

            if visit(header, payload.unwrap_or_default()).is_break() {
                return;
            }
            self.inspected = start;
            self.payload_left = header.payload_bytes;
        }
    }

    /// Whether another frame may be appended.
    pub(super) fn is_between_frames(&self) -> bool {
        self.payload_left == 0 && self.inspected == self.bytes.len()
    }
}

pub(super) fn encode(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let [_, length @ ..] = u32::try_from(payload.len())
        .expect("payloads are small")
        .to_be_bytes();
    let mut frame = Vec::with_capacity(HEADER_BYTES + payload.len());
    frame.extend(length);
    frame.extend([kind, flags]);
    frame.extend(stream.to_be_bytes());
    frame.extend(payload);
    frame
}

#[cfg(test)]
mod tests {
    use super::*;

    fn expect_no_payload(_: FrameHeader, payload: &mut [u8]) -> ControlFlow<()> {
        assert!(payload.is_empty());
        ControlFlow::Continue(())
    }

    #[test]
    fn frames_are_parsed_across_chunk_boundaries() {
        let bytes = [
            b"preface".to_vec(),
            encode(DATA, 1, 3, &[7; 40]),
            encode(HEADERS, 4, 5, b"headers"),
            encode(PING, 0, 0, &[0; 8]),
            encode(DATA, 0, 3, b""),
        ]
        .concat();

        for chunk_bytes in 1..=bytes.len() {
            let mut queue = FrameQueue::with_preface(b"preface".len());
            let mut headers = Vec::new();
            let mut output = Vec::new();
            for part in bytes.chunks(chunk_bytes) {
                queue.buffer().extend(part);
                queue.inspect(|header, payload| {
                    if header.kind == HEADERS {
                        assert_eq!(payload, b"headers");
                    }
                    headers.push((
                        header.kind,
                        header.flags,
                        header.stream,
                        header.payload_bytes,
                    ));
                    ControlFlow::Continue(())
                });
                // Simulate a slow reader that consumes one byte at a time.
                while let Some(byte) = queue.ready().first() {
                    output.push(*byte);
                    queue.consume(1);
                }
                queue.release_buffer();
            }

            let expected = [
                (DATA, 1, 3, 40),
                (HEADERS, 4, 5, 7),
                (PING, 0, 0, 8),
                (DATA, 0, 3, 0),
            ];
            assert_eq!(headers, expected, "in chunks of {chunk_bytes}");
            assert_eq!(output, bytes, "in chunks of {chunk_bytes}");
            assert!(queue.is_between_frames());
        }
    }

    #[test]
    fn oversized_headers_are_not_buffered() {
        let mut queue = FrameQueue::default();
        let header = &encode(HEADERS, 4, 1, &vec![0; PAYLOAD_BYTES_MAX + 1])[..HEADER_BYTES];
        queue.buffer().extend(header);
        queue.inspect(expect_no_payload);
        assert_eq!(queue.ready(), header);
    }

    #[test]
    fn the_payload_of_an_oversized_headers_frame_is_not_inspected_even_if_complete() {
        let mut queue = FrameQueue::default();
        queue
            .buffer()
            .extend(encode(HEADERS, 4, 1, &vec![0; PAYLOAD_BYTES_MAX + 1]));
        queue.inspect(expect_no_payload);
        assert!(queue.is_between_frames());
    }
}
