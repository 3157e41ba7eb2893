//! Compresses the messages of a response.

use std::io::{self, Write};

use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use futures::Stream;
use http_body::Frame;
use tonic::Status;

use super::reader::{COMPRESSED_FLAG, MessageReader};
use crate::body::ResponseBody;
use crate::frame::PREFIX_BYTES;
use crate::offload;

/// etcd uses level 6. That makes JSON about 10 % smaller than this level does, but takes twice the
/// CPU time. Level 1 would make data that does not compress larger.
const LEVEL: Compression = Compression::new(2);
/// How much of a large message is handed to another thread at a time.
const BATCH_BYTES: usize = 256 << 10;

type Encoder = GzEncoder<Vec<u8>>;

/// The frames of `body`, with its messages of at most `bytes_max` compressed.
///
/// A message's prefix holds its compressed length, so compressing it takes the whole message. gRPC
/// lets each message opt out of compression.
pub(super) fn compress(
    body: ResponseBody,
    bytes_max: usize,
) -> impl Stream<Item = Result<Frame<Bytes>, Status>> {
    async_stream::try_stream! {
        let mut reader = MessageReader::new(body);
        while let Some(prefix) = reader.next_prefix().await? {
            let bytes = prefix.message_bytes();
            if bytes > bytes_max {
                yield Frame::data(prefix.0);
                while let Some(piece) = reader.next_piece().await? {
                    yield Frame::data(piece);
                }
                continue;
            }

            // No piece is kept: a watch's next piece may have to wait until the last one is dropped.
            let mut encoder = GzEncoder::new(vec![COMPRESSED_FLAG; PREFIX_BYTES], LEVEL);
            let mut batch = Vec::with_capacity(bytes.min(BATCH_BYTES));
            loop {
                let piece = reader.next_piece().await?;
                let is_end = piece.is_none();
                batch.extend_from_slice(&piece.unwrap_or_default());
                if is_end || batch.len() >= BATCH_BYTES {
                    (encoder, batch) = deflate(encoder, batch).await?;
                }
                if is_end {
                    break;
                }
            }
            if reader.is_truncated() {
                break;
            }
            yield Frame::data(frame(encoder)?);
        }

        if let Some(trailers) = reader.into_trailers() {
            yield Frame::trailers(trailers);
        }
    }
}

/// Compresses a batch. Returns the encoder, and the emptied buffer.
async fn deflate(mut encoder: Encoder, mut batch: Vec<u8>) -> io::Result<(Encoder, Vec<u8>)> {
    let work = offload::run(batch.len(), move || {
        encoder.write_all(&batch)?;
        batch.clear();
        Ok((encoder, batch))
    });
    work.await
}

/// Ends the compressed message, and fills in its prefix.
fn frame(encoder: Encoder) -> io::Result<Bytes> {
    let mut framed = encoder.finish()?;
    let length = u32::try_from(framed.len() - PREFIX_BYTES).map_err(io::Error::other)?;
    framed[1..PREFIX_BYTES].copy_from_slice(&length.to_be_bytes());
    Ok(framed.into())
}

#[cfg(test)]
mod tests {
    use futures::{StreamExt, TryStreamExt};
    use http_body_util::{BodyExt, Full, StreamBody};

    use super::*;
    use crate::call::Requests;
    use crate::compression::request::decompress;
    use crate::frame::framed;
    use crate::offload::tests::count_turns;

    #[tokio::test]
    async fn only_small_messages_are_compressed_and_all_can_be_read() {
        const BYTES_MAX: usize = 200_000;
        let messages = [100_000, 0, BYTES_MAX + 1, 100].map(|bytes| vec![7; bytes]);
        let input = messages.each_ref().map(|it| framed(it)).concat();
        // The first chunk ends inside a prefix.
        let chunks = input[..2].chunks(2).chain(input[2..].chunks(30_000));
        let chunks: Vec<Bytes> = chunks.map(Bytes::copy_from_slice).collect();

        let frames = compress(ResponseBody::from_chunks(chunks.into_iter()), BYTES_MAX);
        let sent = BodyExt::collect(StreamBody::new(frames)).await.unwrap();
        assert_eq!(sent.trailers().unwrap()["grpc-status"], "0");
        let sent = sent.to_bytes();
        assert!((BYTES_MAX..BYTES_MAX + 2000).contains(&sent.len()));

        let frames = decompress(tonic::body::Body::new(Full::new(sent)).into(), usize::MAX);
        let received = Requests::new(StreamBody::new(frames), usize::MAX);
        let received: Vec<Bytes> = received.try_collect().await.unwrap();
        assert!(received == messages);
    }

    #[tokio::test]
    async fn no_piece_is_kept_while_the_next_one_is_produced() {
        let message = framed(&vec![7; 600_000]);
        let mut last = Bytes::new();
        let chunks = (0..message.len()).step_by(10_000).map(move |start| {
            assert!(last.is_empty() || last.is_unique());
            last = Bytes::copy_from_slice(&message[start..message.len().min(start + 10_000)]);
            last.clone()
        });
        let frames = compress(ResponseBody::from_chunks(chunks), usize::MAX);
        assert_eq!(frames.count().await, 2);
    }

    #[tokio::test]
    async fn a_response_that_ends_inside_a_message_keeps_its_status() {
        let chunks = [framed(b"message").slice(..8)];
        let frames = compress(ResponseBody::from_chunks(chunks.into_iter()), usize::MAX);
        let frames: Vec<_> = frames.try_collect().await.unwrap();
        assert!(matches!(&frames[..], [only] if only.is_trailers()));
    }

    #[tokio::test]
    async fn neither_a_large_message_nor_many_small_ones_block_the_thread() {
        for (count, bytes) in [(1, 100_000), (20, 30_000)] {
            let messages = std::iter::repeat_n(framed(&vec![7; bytes]), count);
            let frames = compress(ResponseBody::from_chunks(messages), usize::MAX);
            let (frames, turns) = count_turns(frames.count()).await;
            assert_eq!(frames, count + 1);
            assert!(turns > 0, "{count} messages of {bytes} bytes");
        }
    }
}
