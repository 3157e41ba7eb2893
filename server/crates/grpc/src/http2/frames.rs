//! The heads of HTTP/2 frames.

use std::cell::RefCell;

/// Length of a frame's head.
pub(super) const HEAD_BYTES: usize = 9;
/// The largest payload that hyper accepts. [`FrameQueue`] waits for no more than that.
const PAYLOAD_BYTES_MAX: usize = 16 * 1024;
/// Size of a new buffer. Many small requests arrive in one read.
const BUFFER_BYTES: usize = 32 * 1024;
/// Buffers that a thread keeps: a connection uses one for each direction.
const SPARE_BUFFERS_MAX: usize = 2;

const _: () = assert!(
    BUFFER_BYTES > HEAD_BYTES + PAYLOAD_BYTES_MAX,
    "the headers of a request must fit into one buffer"
);

/// The kind of a frame with data of a stream.
pub(super) const DATA: u8 = 0;
/// The kind of a frame with headers.
pub(super) const HEADERS: u8 = 1;
/// The kind of a ping and its response.
pub(super) const PING: u8 = 6;
/// The kind of the last frame of a connection.
pub(super) const GO_AWAY: u8 = 7;
/// The flag that marks the response to a ping.
pub(super) const ACK: u8 = 1;

thread_local! {
    /// Empty buffers. A connection needs them only while it is polled, and most connections are idle.
    static SPARE_BUFFERS: RefCell<Vec<Vec<u8>>> = const { RefCell::new(Vec::new()) };
}

/// The head of a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct FrameHead {
    pub(super) payload_bytes: usize,
    pub(super) kind: u8,
    pub(super) flags: u8,
    /// The stream that the frame belongs to. 0: the whole connection.
    pub(super) stream: u32,
}

impl FrameHead {
    /// The head at the front of `bytes`. `None`: it has not arrived completely.
    fn read(bytes: &[u8]) -> Option<Self> {
        let &[high, middle, low, kind, flags, a, b, c, d] = bytes.first_chunk::<HEAD_BYTES>()?;
        Some(Self {
            payload_bytes: usize::from(high) << 16 | usize::from(middle) << 8 | usize::from(low),
            kind,
            flags,
            // The first bit means nothing.
            stream: u32::from_be_bytes([a & 0x7f, b, c, d]),
        })
    }
}

/// Bytes on their way in one direction.
///
/// They go on when their frame's head has been looked at. Headers go on as a whole, because they may have to
/// be changed.
#[derive(Default)]
pub(super) struct FrameQueue {
    bytes: Vec<u8>,
    /// Bytes at the front that have gone on.
    gone: usize,
    /// Bytes at the front that have been looked at.
    checked: usize,
    /// Bytes of the last frame's payload that follow the checked bytes.
    payload_left: usize,
}

impl FrameQueue {
    /// A queue whose first frame comes after so many other bytes.
    pub(super) fn after(bytes: usize) -> Self {
        Self { payload_left: bytes, ..Self::default() }
    }

    /// The bytes that may go on.
    pub(super) fn ready(&self) -> &[u8] {
        &self.bytes[self.gone..self.checked]
    }

    /// Removes the first `count` ready bytes.
    pub(super) fn remove(&mut self, count: usize) {
        self.gone += count;
        if self.gone == self.bytes.len() {
            self.bytes.clear();
            self.gone = 0;
            self.checked = 0;
        }
    }

    /// The buffer, to append to. Call [`FrameQueue::check`] afterwards.
    pub(super) fn buffer(&mut self) -> &mut Vec<u8> {
        if self.gone > 0 {
            self.bytes.drain(..self.gone);
            self.checked -= self.gone;
            self.gone = 0;
        }
        if self.bytes.capacity() == 0 {
            self.bytes = SPARE_BUFFERS
                .with_borrow_mut(Vec::pop)
                .unwrap_or_else(|| Vec::with_capacity(BUFFER_BYTES));
        }
        &mut self.bytes
    }

    /// Gives an empty buffer back to the thread.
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

    /// Shows `visit` the head of each new frame, with the payload if all of it is here and hyper accepts its size.
    pub(super) fn check(&mut self, mut visit: impl FnMut(FrameHead, &mut [u8])) {
        loop {
            let payload = self.payload_left.min(self.bytes.len() - self.checked);
            self.checked += payload;
            self.payload_left -= payload;
            let Some(head) = FrameHead::read(&self.bytes[self.checked..]) else {
                return;
            };
            let start = self.checked + HEAD_BYTES;
            let fits = head.payload_bytes <= PAYLOAD_BYTES_MAX;
            let payload = self.bytes.get_mut(start..start + head.payload_bytes).filter(|_| fits);
            if payload.is_none() && head.kind == HEADERS && fits {
                return;
            }
            visit(head, payload.unwrap_or_default());
            self.checked = start;
            self.payload_left = head.payload_bytes;
        }
    }

    /// Whether another frame may be appended.
    pub(super) fn is_between_frames(&self) -> bool {
        self.payload_left == 0 && self.checked == self.bytes.len()
    }
}

/// A frame as it is sent.
pub(super) fn encode(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let [_, length @ ..] = u32::try_from(payload.len()).expect("payloads are small").to_be_bytes();
    let mut frame = Vec::with_capacity(HEAD_BYTES + payload.len());
    frame.extend(length);
    frame.extend([kind, flags]);
    frame.extend(stream.to_be_bytes());
    frame.extend(payload);
    frame
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_are_found_however_they_arrive() {
        let bytes = [
            b"preface".to_vec(),
            encode(DATA, 1, 3, &[7; 40]),
            encode(HEADERS, 4, 5, b"headers"),
            encode(PING, 0, 0, &[0; 8]),
            encode(DATA, 0, 3, b""),
        ]
        .concat();
        for portion in 1..=bytes.len() {
            let mut queue = FrameQueue::after(b"preface".len());
            let mut heads = Vec::new();
            let mut passed = Vec::new();
            for part in bytes.chunks(portion) {
                queue.buffer().extend(part);
                queue.check(|head, payload| {
                    if head.kind == HEADERS {
                        assert_eq!(payload, b"headers");
                    }
                    heads.push((head.kind, head.flags, head.stream, head.payload_bytes));
                });
                // One at a time, as a slow reader takes them.
                while let Some(byte) = queue.ready().first() {
                    passed.push(*byte);
                    queue.remove(1);
                }
                queue.release_buffer();
            }
            let expected = [(DATA, 1, 3, 40), (HEADERS, 4, 5, 7), (PING, 0, 0, 8), (DATA, 0, 3, 0)];
            assert_eq!(heads, expected, "in portions of {portion}");
            assert_eq!(passed, bytes, "in portions of {portion}");
            assert!(queue.is_between_frames());
        }
    }

    #[test]
    fn nobody_waits_for_headers_that_are_too_long() {
        let mut queue = FrameQueue::default();
        let head = &encode(HEADERS, 4, 1, &vec![0; PAYLOAD_BYTES_MAX + 1])[..HEAD_BYTES];
        queue.buffer().extend(head);
        queue.check(|_, payload| assert!(payload.is_empty()));
        assert_eq!(queue.ready(), head);
    }

    #[test]
    fn headers_that_are_too_long_are_not_shown_even_if_they_are_complete() {
        let mut queue = FrameQueue::default();
        queue.buffer().extend(encode(HEADERS, 4, 1, &vec![0; PAYLOAD_BYTES_MAX + 1]));
        queue.check(|_, payload| assert!(payload.is_empty()));
        assert!(queue.is_between_frames());
    }
}
