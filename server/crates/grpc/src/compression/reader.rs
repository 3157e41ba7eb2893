//! Splits a body into messages without buffering them.
//!
//! tonic's reader returns only whole messages, which may not fit in memory, and it decompresses
//! them on the calling thread.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use http::HeaderMap;
use http_body::{Body, Frame};
use http_body_util::BodyExt;

use crate::frame::PREFIX_BYTES;
use crate::offload::Pacer;

/// The first byte of the prefix of a compressed message.
pub(super) const COMPRESSED_FLAG: u8 = 1;

/// The prefix of a message.
pub(super) struct Prefix(pub(super) Bytes);

impl Prefix {
    pub(super) fn is_compressed(&self) -> bool {
        self.0[0] == COMPRESSED_FLAG
    }

    pub(super) fn message_bytes(&self) -> usize {
        (&self.0[1..]).get_u32() as usize
    }
}

/// Reads each message of a body as a prefix and a series of pieces.
pub(super) struct MessageReader<B> {
    body: B,
    has_ended: bool,
    /// Bytes from `body` that have not been returned.
    rest: Bytes,
    /// What is missing of the current prefix or message.
    missing_bytes: usize,
    trailers: Option<HeaderMap>,
    pacer: Pacer,
}

impl<B: Body<Data = Bytes> + Unpin> MessageReader<B> {
    pub(super) fn new(body: B) -> Self {
        Self {
            body,
            has_ended: false,
            rest: Bytes::new(),
            missing_bytes: 0,
            trailers: None,
            pacer: Pacer::default(),
        }
    }

    /// Begins the next message, or returns `None` at the end of the body. Call it only after the
    /// last piece of the previous message.
    pub(super) async fn next_prefix(&mut self) -> Result<Option<Prefix>, B::Error> {
        if !self.fill().await? {
            return Ok(None);
        }

        self.missing_bytes = PREFIX_BYTES;
        let mut prefix = BytesMut::with_capacity(PREFIX_BYTES);
        while let Some(piece) = self.next_piece().await? {
            prefix.put(piece);
        }
        if self.is_truncated() {
            return Ok(None);
        }

        let prefix = Prefix(prefix.freeze());
        self.missing_bytes = prefix.message_bytes();
        Ok(Some(prefix))
    }

    /// The next piece of the current message, or `None` at the end of the message or of the body.
    pub(super) async fn next_piece(&mut self) -> Result<Option<Bytes>, B::Error> {
        if self.missing_bytes == 0 || !self.fill().await? {
            return Ok(None);
        }

        let bytes = self.missing_bytes.min(self.rest.len());
        self.pacer.step(bytes).await;
        self.missing_bytes -= bytes;
        // An idle stream must not keep the buffer of its last message.
        Ok(Some(if bytes == self.rest.len() {
            std::mem::take(&mut self.rest)
        } else {
            self.rest.split_to(bytes)
        }))
    }

    /// Whether the body has ended inside a message.
    pub(super) const fn is_truncated(&self) -> bool {
        self.has_ended && self.missing_bytes > 0
    }

    /// The trailers, once the body has ended.
    pub(super) fn into_trailers(self) -> Option<HeaderMap> {
        self.trailers
    }

    /// Waits for more bytes. Returns false at the end of the body.
    async fn fill(&mut self) -> Result<bool, B::Error> {
        while self.rest.is_empty() && !self.has_ended {
            match self.body.frame().await.transpose()?.map(Frame::into_data) {
                Some(Ok(data)) if data.is_empty() => {}
                Some(Ok(data)) => self.rest = data,
                Some(Err(frame)) => {
                    self.trailers = frame.into_trailers().ok();
                    self.has_ended = true;
                }
                None => self.has_ended = true,
            }
        }
        Ok(!self.has_ended)
    }
}
