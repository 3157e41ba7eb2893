//! The protobuf codec of our services.

use std::marker::PhantomData;
use std::sync::LazyLock;

use prost::Message;
use tonic::Status;
use tonic::codec::{BufferSettings, Codec, EncodeBuf, Encoder};
use tonic_prost::{ProstCodec, ProstDecoder};

/// Initial size of a call's encode and decode buffers. tonic's default of 8 KiB each is more than a
/// small put or get needs in total. Larger messages grow the buffer.
const BUFFER_BYTES: usize = 512;
/// The size at which a stream's encode buffer is flushed to HTTP/2.
const YIELD_BYTES: usize = 32 * 1024;

/// The buffer settings of all our codecs.
pub static BUFFER_SETTINGS: LazyLock<BufferSettings> =
    LazyLock::new(|| BufferSettings::new(BUFFER_BYTES, YIELD_BYTES));

/// [`ProstCodec`] with small initial buffers.
#[derive(Debug)]
pub struct SmallBufferCodec<T, U>(PhantomData<(T, U)>);

impl<T, U> Default for SmallBufferCodec<T, U> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

impl<T, U> Codec for SmallBufferCodec<T, U>
where
    T: Message + Send + 'static,
    U: Message + Default + Send + 'static,
{
    type Encode = T;
    type Decode = U;
    type Encoder = Self;
    type Decoder = ProstDecoder<U>;

    fn encoder(&mut self) -> Self::Encoder {
        Self::default()
    }

    fn decoder(&mut self) -> Self::Decoder {
        ProstCodec::<T, U>::raw_decoder(*BUFFER_SETTINGS)
    }
}

impl<T: Message, U> Encoder for SmallBufferCodec<T, U> {
    type Item = T;
    type Error = Status;

    fn encode(&mut self, message: T, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        // Growing the buffer field by field would copy a large message again.
        buffer.reserve(message.encoded_len());
        message.encode_raw(buffer);
        Ok(())
    }

    fn buffer_settings(&self) -> BufferSettings {
        *BUFFER_SETTINGS
    }
}
