//! Protocol detection on a peer listener.

use std::io;

use bytes::Bytes;
use tokio::io::AsyncReadExt;

use super::InboundStream;
use super::frame::MAGIC;
use crate::peers::{BoxedStream, PeerHandler};

/// Returns the stream if it starts with the peer protocol's magic bytes. Passes any other
/// connection to `handler`. `is_encrypted` says whether `stream` uses TLS.
///
/// # Errors
/// An I/O error if reading fails. Drop the connection.
pub async fn negotiate(
    mut stream: BoxedStream,
    is_encrypted: bool,
    handler: &dyn PeerHandler,
) -> io::Result<Option<InboundStream>> {
    let mut prefix = [0_u8; MAGIC.len()];
    let mut length = 0;
    while length < prefix.len() {
        let read = stream.read(&mut prefix[length..]).await?;
        length += read;
        if prefix[..length] != MAGIC[..length] {
            let prefix = Bytes::copy_from_slice(&prefix[..length]);
            handler.handle_non_peer_connection(prefix, stream);
            return Ok(None);
        }
        if read == 0 {
            return Ok(None);
        }
    }
    Ok(Some(InboundStream {
        stream,
        is_encrypted,
    }))
}
