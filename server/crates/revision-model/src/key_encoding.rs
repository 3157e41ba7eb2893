//! Percent-encoding of binary keys for URLs and JSON.

use bytes::Bytes;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, percent_encode};

/// [`decode`] found a malformed percent escape.
#[derive(Debug, thiserror::Error)]
#[error("a percent sign must be followed by two hexadecimal digits")]
pub struct InvalidEscape;

/// Everything is escaped except RFC 3986's unreserved characters and the slash.
const ESCAPED_CHARACTERS: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'_')
    .remove(b'.')
    .remove(b'~')
    .remove(b'/');

/// Decodes a percent-encoded key.
///
/// # Errors
/// [`InvalidEscape`] for a malformed escape sequence. Reject the input.
pub fn decode(text: &str) -> Result<Bytes, InvalidEscape> {
    let bytes = text.as_bytes();
    for (at, _) in text.match_indices('%') {
        let digits = bytes.get(at + 1..at + 3);
        if !digits.is_some_and(|digits| digits.iter().all(u8::is_ascii_hexdigit)) {
            return Err(InvalidEscape);
        }
    }
    Ok(percent_decode_str(text).collect::<Vec<u8>>().into())
}

/// Percent-encodes a key.
pub fn encode(key: &[u8]) -> String {
    percent_encode(key, ESCAPED_CHARACTERS).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_key_survives_a_round_trip() {
        for key in [&b"a/b c"[..], b"\xff\0%", "ü".as_bytes(), b"/x//y?#"] {
            assert_eq!(decode(&encode(key)).ok().as_deref(), Some(key));
        }
        assert_eq!(encode(b"a/b c?"), "a/b%20c%3F");
        assert!(decode("%4").is_err() && decode("%zz").is_err());
    }
}
