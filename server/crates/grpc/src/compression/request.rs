//! Decompresses the messages of a request.

use std::io::Read;

use bytes::{BufMut, Bytes, BytesMut};
use flate2::bufread::GzDecoder;
use futures::Stream;
use http_body::Frame;
use tonic::Status;

use super::reader::MessageReader;
use crate::body::{BoxError, RequestBody};
use crate::offload::{self, Pacer};
use crate::{call, frame};

/// The frames of `body`, with its compressed messages decompressed to at most `bytes_max` each.
/// Other messages are left for the handler to read or reject. The errors are those of grpc-go.
pub(super) fn decompress(
    body: RequestBody,
    bytes_max: usize,
) -> impl Stream<Item = Result<Frame<Bytes>, BoxError>> {
    async_stream::try_stream! {
        let mut reader = MessageReader::new(body);
        let mut output_pacer = Pacer::default();
        while let Some(prefix) = reader.next_prefix().await? {
            if !prefix.is_compressed() {
                yield Frame::data(prefix.0);
                while let Some(piece) = reader.next_piece().await? {
                    yield Frame::data(piece);
                }
                continue;
            }
            if prefix.message_bytes() > bytes_max {
                Err(call::too_large(prefix.message_bytes(), bytes_max))?;
            }

            // The pieces are copied, because each could keep a much larger buffer alive.
            let mut compressed = BytesMut::new();
            while let Some(piece) = reader.next_piece().await? {
                compressed.put(piece);
            }
            if reader.is_truncated() {
                break;
            }

            let bytes = compressed.len().max(announced_bytes(&compressed));
            let message = offload::run(bytes, move || gunzip(&compressed, bytes_max)).await?;
            let bytes = message.len();
            yield Frame::data(message);
            output_pacer.step(bytes).await;
        }

        if reader.is_truncated() {
            Err(Status::unknown("unexpected EOF"))?;
        }
    }
}

/// The decompressed size, according to gzip's trailer. If that is wrong, decompression fails.
fn announced_bytes(compressed: &[u8]) -> usize {
    let size = compressed.last_chunk().copied();
    size.map_or(0, u32::from_le_bytes) as usize
}

/// Decompresses and frames a message.
fn gunzip(compressed: &[u8], bytes_max: usize) -> Result<Bytes, Status> {
    let decoder = GzDecoder::new(compressed);
    if decoder.header().is_none() {
        return Err(Status::internal(
            "grpc: failed to decompress the message: gzip: invalid header",
        ));
    }

    let mut message = Vec::new();
    let mut decoder = decoder.take((bytes_max as u64).saturating_add(1));
    match decoder.read_to_end(&mut message) {
        Ok(bytes) if bytes <= bytes_max => Ok(frame::framed(&message)),
        Ok(_) => Err(Status::resource_exhausted(format!(
            "grpc: received message after decompression larger than max {bytes_max}"
        ))),
        Err(_) => Err(Status::internal("grpc: failed to read decompressed data")),
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use futures::{StreamExt, stream};
    use http_body_util::StreamBody;
    use tonic::Code;

    use super::*;
    use crate::call::Requests;
    use crate::in_process::streamed;
    use crate::offload::tests::count_turns;

    fn gzip(bytes: &[u8]) -> Vec<u8> {
        let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        encoder.write_all(bytes).unwrap();
        encoder.finish().unwrap()
    }

    fn frame(flag: u8, message: &[u8]) -> Vec<u8> {
        [&[flag][..], &(message.len() as u32).to_be_bytes(), message].concat()
    }

    /// The messages of a body that arrives three bytes at a time.
    fn requests(body: &[u8], bytes_max: usize) -> Requests {
        let chunks: Vec<Bytes> = body.chunks(3).map(Bytes::copy_from_slice).collect();
        let frames = decompress(streamed(stream::iter(chunks)).into(), bytes_max);
        Requests::new(StreamBody::new(frames), bytes_max)
    }

    #[tokio::test]
    async fn errors_match_grpc_go() {
        let too_large = "grpc: received message larger than max (101 vs. 100)";
        let bomb = "grpc: received message after decompression larger than max 100";
        let not_gzip = "grpc: failed to decompress the message: gzip: invalid header";
        let corrupt = "grpc: failed to read decompressed data";
        let bad_flag = "grpc: received unexpected payload format 7";
        let truncated = Err((Code::Unknown, "unexpected EOF"));
        let valid = frame(1, &gzip(&[0; 100]));

        for (body, expected) in [
            (frame(0, b"plain"), Ok(5)),
            (valid.clone(), Ok(100)),
            (Vec::new(), Err((Code::Unknown, "EOF"))),
            (valid[..3].to_vec(), truncated),
            (valid[..9].to_vec(), truncated),
            (frame(0, b"plain")[..7].to_vec(), truncated),
            (frame(7, b""), Err((Code::Internal, bad_flag))),
            (
                frame(0, &[0; 101]),
                Err((Code::ResourceExhausted, too_large)),
            ),
            (
                frame(1, &[0; 101]),
                Err((Code::ResourceExhausted, too_large)),
            ),
            (
                frame(1, &gzip(&[0; 101])),
                Err((Code::ResourceExhausted, bomb)),
            ),
            (
                frame(1, b"this is not gzip"),
                Err((Code::Internal, not_gzip)),
            ),
            (
                frame(1, &valid[5..valid.len() - 1]),
                Err((Code::Internal, corrupt)),
            ),
        ] {
            let result = requests(&body, 100).single().await;
            let actual = result.as_ref().map(Bytes::len);
            assert_eq!(
                actual.map_err(|status| (status.code(), status.message())),
                expected
            );
        }
    }

    #[tokio::test]
    async fn a_message_that_is_large_only_once_decompressed_does_not_block_the_thread() {
        const BYTES: usize = 100_000;
        let body = [frame(1, &gzip(&[7; BYTES])), frame(0, b"next")].concat();
        let body = streamed(stream::iter([body.into()]));
        let mut requests = Requests::new(StreamBody::new(decompress(body.into(), BYTES)), BYTES);

        let (message, turns) = count_turns(requests.next()).await;
        assert!(message.unwrap().unwrap() == [7; BYTES][..]);
        assert!(turns > 0);
        assert_eq!(requests.single().await.unwrap(), "next");
    }
}
