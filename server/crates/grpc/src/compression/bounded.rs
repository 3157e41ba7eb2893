//! Compresses only the messages of a response that are small enough to buffer.
//!
//! A message's prefix holds its compressed length, so compressing it takes the whole message. A
//! watch response can be larger than the memory. gRPC lets each message opt out of compression.

use std::io::Write;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use flate2::Compression;
use flate2::write::GzEncoder;
use http_body::{Body, Frame};
use tonic::Status;

use crate::body::ResponseBody;
use crate::frame::{self, PREFIX_BYTES};

/// The largest message that is compressed. Only a single large revision exceeds it.
const MESSAGE_BYTES_MAX: usize = 4 << 20;
/// The first byte of the prefix of a compressed message.
const COMPRESSED_FLAG: u8 = 1;

/// A body of uncompressed messages, with gzip applied to the small ones.
pub(super) struct BoundedGzip {
    body: ResponseBody,
    /// Bytes from `body` that have not been passed on.
    input: BytesMut,
    /// What remains of a large message, which is passed on as it is.
    verbatim_bytes: usize,
}

impl BoundedGzip {
    pub(super) fn new(body: ResponseBody) -> Self {
        Self {
            body,
            input: BytesMut::new(),
            verbatim_bytes: 0,
        }
    }

    /// Converts as much of the input as possible.
    fn convert(&mut self) -> std::io::Result<Bytes> {
        let mut output = BytesMut::new();
        loop {
            let verbatim_bytes = self.verbatim_bytes.min(self.input.len());
            self.verbatim_bytes -= verbatim_bytes;
            output.put(self.input.split_to(verbatim_bytes));

            let Some(mut length) = self.input.get(1..PREFIX_BYTES) else {
                break;
            };
            let end = PREFIX_BYTES + length.get_u32() as usize;
            if end > MESSAGE_BYTES_MAX {
                self.verbatim_bytes = end;
                continue;
            }
            let Some(message) = self.input.get(PREFIX_BYTES..end) else {
                break;
            };

            let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
            encoder.write_all(message)?;
            let start = output.len();
            output.put(frame::framed(&encoder.finish()?));
            output[start] = COMPRESSED_FLAG;
            self.input.advance(end);
        }
        if self.input.is_empty() {
            // An idle stream must not keep the buffer of its largest message.
            self.input = BytesMut::new();
        }
        Ok(output.freeze())
    }
}

impl Body for BoundedGzip {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = self.get_mut();
        loop {
            let frame = ready!(Pin::new(&mut this.body).poll_frame(context));
            match frame.map(|frame| frame.map(Frame::into_data)) {
                Some(Ok(Ok(data))) => this.input.put(data),
                Some(Ok(Err(trailers))) => return Poll::Ready(Some(Ok(trailers))),
                Some(Err(status)) => return Poll::Ready(Some(Err(status))),
                None => return Poll::Ready(None),
            }
            let output = this.convert()?;
            if !output.is_empty() {
                return Poll::Ready(Some(Ok(Frame::data(output))));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::TryStreamExt;
    use http_body_util::BodyExt;

    use super::*;
    use crate::body::RequestBody;
    use crate::call::Requests;

    #[tokio::test]
    async fn only_small_messages_are_compressed_and_all_can_be_read() {
        let messages = [100_000, 0, MESSAGE_BYTES_MAX, 100_000].map(|bytes| vec![7; bytes]);
        let framed = messages.each_ref().map(|it| frame::framed(it)).concat();
        // The first chunk ends inside a prefix.
        let chunks = framed[..2].chunks(2).chain(framed[2..].chunks(30_000));
        let chunks: Vec<Bytes> = chunks.map(Bytes::copy_from_slice).collect();

        let body = BoundedGzip::new(ResponseBody::from_chunks(chunks.into_iter()));
        let sent = body.collect().await.unwrap().to_bytes();
        assert!((MESSAGE_BYTES_MAX..MESSAGE_BYTES_MAX + 2000).contains(&sent.len()));

        let body = RequestBody::Local(tonic::body::Body::new(http_body_util::Full::new(sent)));
        let received: Vec<Bytes> = Requests::gzip(body, MESSAGE_BYTES_MAX)
            .try_collect()
            .await
            .unwrap();
        assert!(received == messages);
    }
}
