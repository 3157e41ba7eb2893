//! Protocol detection.

use metastore_network::tls::HANDSHAKE_RECORD_TYPE;

/// The HTTP/2 connection preface.
pub(crate) const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Protocol {
    Tls,
    Http1,
    Http2,
}

impl Protocol {
    /// Detects the protocol from the first bytes. Returns `None` if more are needed.
    pub(crate) fn detect(first_bytes: &[u8]) -> Option<Self> {
        match first_bytes {
            [] => None,
            [HANDSHAKE_RECORD_TYPE, ..] => Some(Self::Tls),
            _ if first_bytes.starts_with(PREFACE) => Some(Self::Http2),
            _ if PREFACE.starts_with(first_bytes) => None,
            _ => Some(Self::Http1),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_protocol_is_detected_from_the_first_bytes() {
        for (first_bytes, protocol) in [
            (&b""[..], None),
            (b"P", None),
            (b"PRI * HTTP/2.0\r\n", None),
            (PREFACE, Some(Protocol::Http2)),
            (b"PO", Some(Protocol::Http1)),
            (b"GET / HTTP/1.1", Some(Protocol::Http1)),
            (&[0x16, 3, 1], Some(Protocol::Tls)),
        ] {
            assert_eq!(Protocol::detect(first_bytes), protocol, "{first_bytes:?}");
        }
    }
}
