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

            // The pieces are not copied, because many watches may share them.
            let mut pieces = Vec::new();
            while let Some(piece) = reader.next_piece().await? {
                pieces.push(piece);
            }
            if reader.is_truncated() {
                break;
            }

            // The reader's body holds the reservation for the message.
            let message;
            (message, reader) = offload::run(bytes, move || (gzip(pieces), reader)).await;
            yield Frame::data(message?);
        }

        if let Some(trailers) = reader.into_trailers() {
            yield Frame::trailers(trailers);
        }
    }
}

/// Compresses and frames the message that consists of `pieces`.
fn gzip(pieces: Vec<Bytes>) -> io::Result<Bytes> {
    let mut encoder = GzEncoder::new(vec![COMPRESSED_FLAG; PREFIX_BYTES], LEVEL);
    for piece in pieces {
        encoder.write_all(&piece)?;
    }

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
