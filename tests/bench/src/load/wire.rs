//! Zero-copy access to the few protobuf fields that the load generator needs.

use prost::encoding::decode_varint;

/// The value of one field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Value<'message> {
    /// An integer. The API's messages have no fixed-width ones.
    Varint(u64),
    /// A string, bytes or a message.
    Bytes(&'message [u8]),
}

/// Iterates over an encoded message's fields. Stops at the first malformed one.
pub fn fields(message: &[u8]) -> impl Iterator<Item = (u64, Value<'_>)> {
    let mut rest = message;
    std::iter::from_fn(move || {
        let tag = decode_varint(&mut rest).ok()?;
        let wire_type = tag & 7;
        let value = match wire_type {
            0 => Value::Varint(decode_varint(&mut rest).ok()?),
            2 => {
                let length = usize::try_from(decode_varint(&mut rest).ok()?).ok()?;
                let (bytes, after) = rest.split_at_checked(length)?;
                rest = after;
                Value::Bytes(bytes)
            }
            _ => return None,
        };
        Some((tag >> 3, value))
    })
}

/// An integer field, or 0 if it is absent.
pub fn varint_field(message: &[u8], field_number: u64) -> u64 {
    fields(message)
        .find_map(|field| match field {
            (actual, Value::Varint(value)) if actual == field_number => Some(value),
            _ => None,
        })
        .unwrap_or_default()
}

/// A length-delimited field, or empty if it is absent.
pub fn bytes_field(message: &[u8], field_number: u64) -> &[u8] {
    fields(message)
        .find_map(|field| match field {
            (actual, Value::Bytes(value)) if actual == field_number => Some(value),
            _ => None,
        })
        .unwrap_or_default()
}

/// The revision in the header of a response; every response has its header in field 1.
pub fn header_revision(response: &[u8]) -> i64 {
    varint_field(bytes_field(response, 1), 3).cast_signed()
}

#[cfg(test)]
mod tests {
    use metastore_proto::etcdserverpb::{RangeResponse, ResponseHeader};
    use prost::Message;

    use super::*;

    #[test]
    fn response_fields_are_read_in_place() {
        let response = RangeResponse {
            header: Some(ResponseHeader {
                member_id: u64::MAX,
                revision: 1_000_000,
                ..Default::default()
            }),
            count: 300,
            more: true,
            ..Default::default()
        }
        .encode_to_vec();
        assert_eq!(header_revision(&response), 1_000_000);
        assert_eq!(varint_field(&response, 4), 300);
        assert_eq!(varint_field(&response, 9), 0);
        assert_eq!(fields(&response[..response.len() - 1]).count(), 2);
    }
}
