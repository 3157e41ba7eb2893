//! Converts between JSON and protobuf using message descriptors. As in etcd's gateway, field names
//! are those of the `.proto` files, defaults are omitted, and unknown fields are ignored.

use std::fmt::Write as _;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::{Bytes, BytesMut};
use metastore_grpc::memory::Reservation;
use metastore_proto::descriptors::is_secret;
use metastore_proto::error_text::EtcdError;
use prost::Message as _;
use prost_reflect::{
    DeserializeOptions, DynamicMessage, Kind, MessageDescriptor, ReflectMessage as _, Value,
};
use serde::de::IgnoredAny;

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum JsonError {
    #[error("malformed JSON: {0}")]
    Malformed(String),
    #[error("malformed JSON: the body ends inside a value")]
    Truncated,
    #[error("{}", EtcdError::RequestTooManyRequests)]
    NoMemory,
}

/// The memory of a decoded JSON object, most of which is the tree node for its fields.
const OBJECT_BYTES: usize = 1024;
/// The memory of a decoded array element, in a vector that may be half empty.
const ELEMENT_BYTES: usize = 2 * size_of::<Value>();

/// An incremental reader for a body of concatenated JSON values.
///
/// A client may send a value byte by byte. To avoid quadratic work, a value is parsed only when it
/// may be complete.
#[derive(Debug, Default)]
pub struct JsonReader {
    bytes: BytesMut,
    /// The number of bytes scanned for the end of the first value. The next three fields are the
    /// scanner's state.
    scanned: usize,
    open_brackets: usize,
    is_in_string: bool,
    is_escaped: bool,
    /// The buffer length at the last parse that found the first value incomplete.
    last_attempt_len: usize,
    /// The memory that the scanned part takes once it is decoded.
    decoded_bytes: usize,
    /// The largest size that the buffer has had. Its allocation keeps that size.
    buffered_bytes: usize,
    memory: Reservation,
}

impl JsonReader {
    /// Creates a reader that reserves `memory` for its buffer, and while it decodes a value.
    pub fn new(memory: Reservation) -> Self {
        Self {
            memory,
            ..Self::default()
        }
    }

    /// Appends received bytes.
    pub fn push(&mut self, bytes: &[u8]) {
        self.bytes.extend_from_slice(bytes);
    }

    /// Returns the number of buffered bytes.
    pub fn len(&self) -> usize {
        self.bytes.len()
    }

    /// Takes the first JSON value and encodes it as protobuf. Returns `None` if the value is
    /// incomplete.
    ///
    /// # Errors
    /// [`JsonError::Malformed`] if the bytes are not the JSON form of this message. Report it to
    /// the client, like [`JsonError::NoMemory`].
    pub(super) fn next_message(
        &mut self,
        descriptor: &MessageDescriptor,
    ) -> Result<Option<Vec<u8>>, JsonError> {
        self.buffered_bytes = self.buffered_bytes.max(self.bytes.len());
        if !self.memory.try_resize(self.buffered_bytes) {
            return Err(JsonError::NoMemory);
        }

        // Also parse whenever the buffer has doubled, so that malformed input fails early.
        if !self.scan_for_value_end() && self.bytes.len() < 2 * self.last_attempt_len {
            return Ok(None);
        }

        let malformed = |error: serde_json::Error| JsonError::Malformed(error.to_string());
        let mut values =
            serde_json::Deserializer::from_slice(&self.bytes).into_iter::<IgnoredAny>();
        match values.next() {
            Some(Ok(IgnoredAny)) => {}
            Some(Err(error)) if !error.is_eof() => return Err(malformed(error)),
            None | Some(Err(_)) => {
                self.last_attempt_len = self.bytes.len();
                return Ok(None);
            }
        }

        if !self
            .memory
            .try_resize(self.buffered_bytes + self.decoded_bytes)
        {
            return Err(JsonError::NoMemory);
        }
        let end = values.byte_offset();
        let value = self.bytes.split_to(end);
        *self = Self {
            bytes: std::mem::take(&mut self.bytes),
            buffered_bytes: self.buffered_bytes,
            memory: std::mem::take(&mut self.memory),
            ..Self::default()
        };

        let mut reader = serde_json::Deserializer::from_slice(&value);
        let options = DeserializeOptions::new().deny_unknown_fields(false);
        let encoded =
            DynamicMessage::deserialize_with_options(descriptor.clone(), &mut reader, &options)
                .map(|message| Some(message.encode_to_vec()));
        self.memory.try_resize(self.buffered_bytes);
        encoded.map_err(malformed)
    }

    /// Scans the new bytes for the end of the first value. Returns whether the end may have been
    /// reached.
    fn scan_for_value_end(&mut self) -> bool {
        for byte in &self.bytes[self.scanned..] {
            self.scanned += 1;
            if self.is_in_string {
                self.is_in_string = *byte != b'"' || self.is_escaped;
                self.is_escaped = *byte == b'\\' && !self.is_escaped;
            } else {
                self.decoded_bytes += match byte {
                    b'{' => OBJECT_BYTES,
                    b',' => ELEMENT_BYTES,
                    _ => 0,
                };
                match byte {
                    b'"' => self.is_in_string = true,
                    b'{' | b'[' => self.open_brackets += 1,
                    b'}' | b']' => self.open_brackets = self.open_brackets.saturating_sub(1),
                    space if space.is_ascii_whitespace() => continue,
                    _ => {}
                }
            }
            if self.open_brackets == 0 && !self.is_in_string {
                return true;
            }
        }
        false
    }

    /// Checks that the body did not end in the middle of a value.
    pub(super) fn check_end(&self) -> Result<(), JsonError> {
        if self.bytes.iter().all(u8::is_ascii_whitespace) {
            Ok(())
        } else {
            Err(JsonError::Truncated)
        }
    }
}

/// Writes an encoded message as JSON.
///
/// # Errors
/// [`prost::DecodeError`] if the bytes are not a message of this type, which indicates a bug in the
/// service.
pub fn protobuf_to_json(
    message: Bytes,
    descriptor: &MessageDescriptor,
    out: &mut String,
) -> Result<(), prost::DecodeError> {
    let message = DynamicMessage::decode(descriptor.clone(), message)?;
    write_message(&message, Style::Gateway, out);
    Ok(())
}

/// Formats an encoded message for a log, with protobuf's JSON names. Secrets and stored values are
/// redacted.
///
/// # Errors
/// [`prost::DecodeError`] if the bytes are not a message of this type. Do not log them raw: they
/// may hold secrets.
pub fn decode_for_log(
    message: Bytes,
    descriptor: &MessageDescriptor,
) -> Result<String, prost::DecodeError> {
    let message = DynamicMessage::decode(descriptor.clone(), message)?;
    let mut out = String::new();
    write_message(&message, Style::Log, &mut out);
    Ok(out)
}

/// How messages are written.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Style {
    /// Field names as in the `.proto` files.
    Gateway,
    /// lowerCamelCase names; secrets and stored values are redacted.
    Log,
}

fn write_redacted(value: &Value, out: &mut String) {
    let placeholder = match value {
        Value::Bytes(value) => format!("({} bytes)", value.len()),
        _ => "(removed)".to_owned(),
    };
    write_string(&placeholder, out);
}

fn write_message(message: &DynamicMessage, style: Style, out: &mut String) {
    out.push('{');
    // In the order of the `.proto` file, as Go's protojson writes them.
    let descriptor = message.descriptor();
    for (position, field) in descriptor
        .fields()
        .filter(|field| message.has_field(field))
        .enumerate()
    {
        if position > 0 {
            out.push(',');
        }

        match style {
            Style::Gateway => write_string(field.name(), out),
            Style::Log => write_string(field.json_name(), out),
        }
        out.push(':');

        if style == Style::Log && is_secret(&field) {
            write_redacted(message.get_field(&field).as_ref(), out);
            continue;
        }
        match message.get_field(&field).as_ref() {
            Value::List(values) => {
                out.push('[');
                for (position, value) in values.iter().enumerate() {
                    if position > 0 {
                        out.push(',');
                    }
                    write_value(value, &field.kind(), style, out);
                }
                out.push(']');
            }
            value => write_value(value, &field.kind(), style, out),
        }
    }

    out.push('}');
}

fn write_value(value: &Value, kind: &Kind, style: Style, out: &mut String) {
    // Writing to a string cannot fail.
    let _ = match value {
        Value::Bool(value) => write!(out, "{value}"),
        Value::I32(value) => write!(out, "{value}"),
        Value::U32(value) => write!(out, "{value}"),
        Value::I64(value) => write!(out, "\"{value}\""),
        Value::U64(value) => write!(out, "\"{value}\""),
        Value::F32(value) => write!(out, "{value}"),
        Value::F64(value) => write!(out, "{value}"),
        Value::String(value) => {
            write_string(value, out);
            Ok(())
        }
        Value::Bytes(value) => {
            out.push('"');
            STANDARD.encode_string(value, out);
            out.push('"');
            Ok(())
        }
        Value::EnumNumber(number) => {
            match kind.as_enum().and_then(|names| names.get_value(*number)) {
                Some(name) => write!(out, "\"{}\"", name.name()),
                None => write!(out, "{number}"),
            }
        }
        Value::Message(message) => {
            write_message(message, style, out);
            Ok(())
        }
        // The API has no maps or nested lists.
        Value::List(_) | Value::Map(_) => Ok(()),
    };
}

/// Writes a JSON string. serde_json escapes the same characters as protobuf's Go library.
pub fn write_string(text: &str, out: &mut String) {
    out.push_str(&serde_json::to_string(text).expect("a string is serializable"));
}

/// Applies the HTML escaping of Go's `encoding/json`. etcd uses that package for streaming
/// responses, and protobuf's library for everything else.
pub fn escape_for_html(json: &str) -> String {
    let mut out = String::with_capacity(json.len());
    for character in json.chars() {
        match character {
            '<' | '>' | '&' | '\u{2028}' | '\u{2029}' => {
                let _ = write!(out, "\\u{:04x}", u32::from(character));
            }
            other => out.push(other),
        }
    }
    out
}

#[cfg(any(test, feature = "fuzzing"))]
fn json_reader(body: &[u8]) -> JsonReader {
    let mut reader = JsonReader::default();
    reader.push(body);
    reader
}

/// Asserts that a body is either rejected, or yields messages that round-trip through JSON.
#[cfg(any(test, feature = "fuzzing"))]
pub fn assert_round_trips(descriptor: &MessageDescriptor, body: &[u8]) {
    let mut body = json_reader(body);
    while let Ok(Some(bytes)) = body.next_message(descriptor) {
        let mut first = String::new();
        // Skip messages that exceed protobuf's nesting limit.
        if protobuf_to_json(bytes.into(), descriptor, &mut first).is_err() {
            continue;
        }
        let reencoded = json_reader(first.as_bytes()).next_message(descriptor);
        let reencoded = reencoded.expect("our own JSON").expect("a whole value");
        let mut second = String::new();
        protobuf_to_json(reencoded.into(), descriptor, &mut second).expect("our own message");
        assert_eq!(first, second);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use metastore_proto::descriptors::message;

    use super::*;

    fn round_trip(name: &str, json: &str) -> Result<String, JsonError> {
        let descriptor = message(name);
        let bytes = json_reader(json.as_bytes())
            .next_message(&descriptor)?
            .expect("a whole value");
        let mut out = String::new();
        protobuf_to_json(bytes.into(), &descriptor, &mut out).expect("a valid message");
        Ok(out)
    }

    #[test]
    fn mutated_json_is_rejected_or_round_trips() {
        let corpus: [(&str, &[u8]); 7] = [
            (
                "etcdserverpb.RangeRequest",
                br#"{"key":"YQ==","range_end":"Yg","limit":"10","revision":-3,"sort_order":"DESCEND","sort_target":1,"serializable":true,"keys_only":false,"max_mod_revision":"9223372036854775807"}"#,
            ),
            (
                "etcdserverpb.TxnRequest",
                br#"{"compare":[{"key":"YQ==","result":"GREATER","target":"VERSION","version":"1"},{"key":"Yg==","target":4,"lease":"7"}],"success":[{"request_put":{"key":"YQ==","value":"4pyT"}},{"request_txn":{"failure":[{"request_delete_range":{"key":"YQ==","prev_kv":true}}]}}],"failure":[{"requestRange":{"key":"AA=="}}]}"#,
            ),
            (
                "etcdserverpb.WatchRequest",
                br#"{"create_request":{"key":"YQ==","start_revision":"5","filters":["NOPUT",1],"progress_notify":true,"watch_id":-1}} {"cancel_request":{"watch_id":"3"}}"#,
            ),
            (
                "etcdserverpb.AlarmRequest",
                br#"{"action":"ACTIVATE","memberID":"18446744073709551615","alarm":"CORRUPT"}"#,
            ),
            (
                "etcdserverpb.AuthRoleGrantPermissionRequest",
                br#"{"name":"\u00fc\ud83d\ude00","perm":{"permType":"READWRITE","key":"YQ==","range_end":"AA=="}}"#,
            ),
            (
                "etcdserverpb.MemberAddRequest",
                br#"{"peerURLs":["http://a:1",null,"x"],"isLearner":true}"#,
            ),
            (
                "etcdserverpb.LeaseGrantRequest",
                br#"{"TTL":"1e3","ID":1.0E2,"unknown":[{"a":[1,2,{}]},null,true,-0.5e-7]}"#,
            ),
        ];

        let dictionary: [&[u8]; 20] = [
            b"null",
            b"true",
            b"\"\"",
            b"{}",
            b"[]",
            b"1e400",
            b"-0",
            b"\"NaN\"",
            b"\\u0000",
            b"\\ud800",
            b"\"request_txn\":{",
            b"\"success\":[",
            b"{\"key\":",
            b"[[[[",
            b"}}}}",
            b"\xff\xfe",
            b"9223372036854775808",
            b"\"@type\":\"x\"",
            b",",
            b":",
        ];

        for (name, json) in corpus {
            let descriptor = message(name);
            let bodies = corpus.iter().map(|(_, json)| *json);
            let seeds: Vec<&[u8]> = [json].into_iter().chain(bodies).collect();
            metastore_mutations::for_each_mutation(&seeds, &dictionary, |body| {
                assert_round_trips(&descriptor, body);
            });
        }
    }

    #[test]
    fn output_matches_the_go_library() {
        for (name, json, expected) in [
            ("etcdserverpb.RangeRequest", "{}", "{}"),
            (
                "etcdserverpb.RangeRequest",
                r#"{"rangeEnd":"_-8","key":"YQ==","limit":"5","sort_order":1,"sort_target":"MOD"}"#,
                r#"{"key":"YQ==","range_end":"/+8=","limit":"5","sort_order":"ASCEND","sort_target":"MOD"}"#,
            ),
            (
                "etcdserverpb.RangeRequest",
                r#"{"key":"YQ","limit":1e1}"#,
                r#"{"key":"YQ==","limit":"10"}"#,
            ),
            (
                "etcdserverpb.RangeRequest",
                r#"{"x":[{"y":null}],"key":null,"sort_order":"NEW"}"#,
                "{}",
            ),
            (
                "etcdserverpb.RangeRequest",
                r#"{"sort_order":7}"#,
                r#"{"sort_order":7}"#,
            ),
            (
                "etcdserverpb.TxnRequest",
                r#"{"success":[{"request_put":{"key":"YQ==","value":""}}]}"#,
                r#"{"success":[{"request_put":{"key":"YQ=="}}]}"#,
            ),
            // A member of a oneof is written even when it is empty.
            (
                "etcdserverpb.Compare",
                r#"{"version":0,"target":0}"#,
                r#"{"version":"0"}"#,
            ),
        ] {
            assert_eq!(round_trip(name, json).as_deref(), Ok(expected), "{json}");
        }
    }

    #[test]
    fn values_and_secrets_are_redacted_in_logs() {
        for (name, json, logged) in [
            (
                "etcdserverpb.PutRequest",
                r#"{"key":"YQ==","value":"c2VjcmV0","prev_kv":true}"#,
                r#"{"key":"YQ==","value":"(6 bytes)","prevKv":true}"#,
            ),
            (
                "etcdserverpb.TxnRequest",
                r#"{"compare":[{"target":"VALUE","key":"YQ==","value":"c2VjcmV0"}],"success":[{"request_range":{"key":"YQ==","limit":"3"}}]}"#,
                r#"{"compare":[{"target":"VALUE","key":"YQ==","value":"(6 bytes)"}],"success":[{"requestRange":{"key":"YQ==","limit":"3"}}]}"#,
            ),
            (
                "etcdserverpb.AuthUserAddRequest",
                r#"{"name":"a","password":"secret","hashedPassword":"secret"}"#,
                r#"{"name":"a","password":"(removed)","hashedPassword":"(removed)"}"#,
            ),
            (
                "etcdserverpb.AuthenticateResponse",
                r#"{"token":"secret"}"#,
                r#"{"token":"(removed)"}"#,
            ),
        ] {
            let descriptor = message(name);
            let bytes = json_reader(json.as_bytes()).next_message(&descriptor);
            let bytes = bytes.expect("JSON of the message").expect("a whole value");
            let written = decode_for_log(bytes.into(), &descriptor);
            assert_eq!(written.expect("the message"), logged, "{name}");
        }
    }

    #[test]
    fn invalid_json_is_rejected_with_its_position() {
        for (name, json, position) in [
            ("RangeRequest", r#"{"key":1}"#, "line 1 column 8"),
            ("RangeRequest", r#"{"key":"!"}"#, "line 1 column 10"),
            ("RangeRequest", "{\n\"limit\":\"x\"}", "line 2 column 11"),
            ("RangeRequest", r#"{"limit":1.5}"#, "line 1 column 12"),
            ("RangeRequest", "[]", "line 1 column 0"),
            ("RangeRequest", "null", "line 1 column 4"),
            ("RangeRequest", "nonsense", "line 1 column 2"),
            ("TxnRequest", r#"{"success":1}"#, "line 1 column 12"),
            ("Compare", r#"{"version":1,"lease":1}"#, "line 1 column 23"),
        ] {
            let error = round_trip(&format!("etcdserverpb.{name}"), json).expect_err(json);
            let error = error.to_string();
            assert!(error.starts_with("malformed JSON: "), "{json}: {error}");
            assert!(error.ends_with(position), "{json}: {error}");
        }
    }

    #[test]
    fn reader_yields_only_complete_values() {
        let descriptor = message("etcdserverpb.RangeRequest");
        let mut body = json_reader(b" {\"limit\":1}\n{} {\"li");
        assert_eq!(body.next_message(&descriptor), Ok(Some(vec![0x18, 1])));
        assert_eq!(body.next_message(&descriptor), Ok(Some(Vec::new())));
        assert_eq!(body.next_message(&descriptor), Ok(None));
        assert!(body.check_end().is_err());
        body.push(b"mit\":2}\n");
        assert_eq!(body.next_message(&descriptor), Ok(Some(vec![0x18, 2])));
        assert_eq!(body.check_end(), Ok(()));
    }

    #[test]
    fn chunking_does_not_change_the_result() {
        let bodies = [
            r#" {"key":"YQ==","x":["}\\\"]{",{"\\":[]}]}{"limit":"1"} "#,
            r#"{"limit":1}nul"#,
            r#"{"key":"YQ=="}]"#,
            r#"{"limit":1}{,"#,
            r#""text""#,
        ];
        let descriptor = message("etcdserverpb.RangeRequest");
        let read = |parts: &mut dyn Iterator<Item = &[u8]>| {
            let mut body = JsonReader::default();
            let mut messages = Vec::new();
            for part in parts {
                body.push(part);
                while let Some(message) = body.next_message(&descriptor)? {
                    messages.push(message);
                }
            }
            body.check_end().map(|()| messages)
        };
        for text in bodies {
            let whole = read(&mut std::iter::once(text.as_bytes()));
            let chunked = read(&mut text.as_bytes().chunks(1));
            assert_eq!(chunked.is_ok(), whole.is_ok(), "{text}: {chunked:?}");
            assert_eq!(chunked.ok(), whole.ok(), "{text}");
        }
    }

    /// If each new byte caused a rescan of the buffer, an unauthenticated client could cheaply keep
    /// a thread busy.
    #[test]
    fn reading_byte_by_byte_is_not_quadratic() {
        let descriptor = message("etcdserverpb.WatchRequest");
        let mut body = json_reader(br#"{"create_request":{"key":""#);
        body.push(&vec![b'Y'; 4 << 20]);
        // This takes milliseconds if each byte is scanned once, and hours if each push rescans the
        // buffer.
        let started = Instant::now();
        for _ in 0..100_000 {
            body.push(b"Y");
            assert_eq!(body.next_message(&descriptor), Ok(None));
            assert!(
                started.elapsed().as_secs() < 60,
                "the buffer is being rescanned"
            );
        }
    }
}
