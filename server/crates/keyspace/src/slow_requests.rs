//! Logs slow requests in etcd's format (`--warning-apply-duration`,
//! `--warning-unary-request-duration`). Values and passwords are replaced by their sizes.

use std::any::Any;
use std::fmt::Write as _;
use std::net::SocketAddr;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use metastore_proto::descriptors::{self, is_secret};
use metastore_proto::error_text::EtcdError;
use metastore_proto::etcdserverpb::{
    DeleteRangeResponse, PutResponse, RangeRequest, RangeResponse, TxnRequest, TxnResponse,
    request_op,
};
use metastore_proto::internal::Command;
use metastore_proto::internal::command::Request;
use metastore_store::CommandResponse;
use metastore_telemetry::metrics::METRICS;
use prost::Message;
use prost_reflect::{DynamicMessage, FieldDescriptor, MessageDescriptor, Value};

use metastore_telemetry::timestamp::timestamp;

/// Formatting takes about a kilobyte for each operation, and a request can have half a million.
const FORMATTED_OPERATIONS_MAX: usize = 1024;

/// Logs a command whose execution took longer than `expected`.
pub fn warn_slow_command(
    took: Duration,
    expected: Duration,
    request: &Command,
    result: &Result<CommandResponse, EtcdError>,
) {
    let summary = match &request.request {
        Some(Request::Txn(txn)) => summarize_if_large(txn),
        _ => None,
    };
    let request = summary.unwrap_or_else(|| format_message("metastore.internal.Command", request));
    let (response, error) = match result {
        Ok(response) => (format!("size:{}", response_size(response)), None),
        Err(error) => (String::new(), Some(error.text())),
    };
    warn(took, expected, "", &request, &response, error);
}

/// Logs a range that took longer than `expected`.
pub fn warn_slow_range(
    took: Duration,
    expected: Duration,
    request: &RangeRequest,
    response: &RangeResponse,
) {
    let request = format_message("etcdserverpb.RangeRequest", request);
    let count = response.kvs.len();
    let size = response.encoded_len();
    let response = format!("range_response_count:{count} size:{size}");
    warn(
        took,
        expected,
        "read-only range ",
        &request,
        &response,
        None,
    );
}

/// Logs a read-only transaction that took longer than `expected`.
pub fn warn_slow_read_only_txn(
    took: Duration,
    expected: Duration,
    request: &TxnRequest,
    response: &TxnResponse,
) {
    let request = summarize_if_large(request)
        .unwrap_or_else(|| format_message("etcdserverpb.TxnRequest", request));
    let count = response.responses.len();
    let size = response.encoded_len();
    let response = format!("responses:{count} size:{size}");
    warn(took, expected, "read-only txn ", &request, &response, None);
}

fn warn(
    took: Duration,
    expected: Duration,
    prefix: &str,
    request: &str,
    response: &str,
    error: Option<&str>,
) {
    METRICS.slow_applies.inc();
    tracing::warn!(
        took = ?took,
        "expected-duration" = ?expected,
        prefix,
        request,
        response,
        error,
        "apply request took too long"
    );
}

/// The part of a unary request that is retained for logging, in case the call turns out to be slow.
pub struct RequestExcerpt {
    /// The encoded request, or its first [`Self::BYTES_MAX`] bytes.
    head: Bytes,
    request_bytes: usize,
}

impl RequestExcerpt {
    const BYTES_MAX: usize = 16 * 1024;

    /// Copies only the start of a large request, so that its buffer can be freed once the command
    /// is encoded.
    pub fn new(request: Bytes) -> Self {
        let request_bytes = request.len();
        let head = match request.get(..Self::BYTES_MAX) {
            None => request,
            Some(head) => Bytes::copy_from_slice(head),
        };
        Self {
            head,
            request_bytes,
        }
    }
}

/// Logs a slow unary call. `request` is `None` if it was not retained. `response` is `None` if the
/// call failed or its response is not available.
#[cold]
pub fn warn_slow_unary<A: Message + 'static>(
    path: &str,
    remote: Option<SocketAddr>,
    took: Duration,
    request: Option<&RequestExcerpt>,
    response: Option<&A>,
) {
    let remote = remote.map_or_else(
        || "No remote client info.".to_owned(),
        |address| address.to_string(),
    );
    let started = SystemTime::now().checked_sub(took);
    let [request_count, response_count] = response.map_or([-1; 2], |response| counts(response));
    let content = request.and_then(|request| {
        let method = descriptors::method(path)?;
        Some(format_encoded(method.input(), &request.head))
    });
    tracing::warn!(
        "start time" = timestamp(started.unwrap_or(SystemTime::UNIX_EPOCH)),
        "time spent" = ?took,
        remote,
        "response type" = path,
        "request count" = request_count,
        "request size" = request.map_or(-1, |request| request.request_bytes as i64),
        "response count" = response_count,
        "response size" = response.map_or(-1, |response| response.encoded_len() as i64),
        "request content" = content.unwrap_or_default(),
        "request stats"
    );
}

/// The "request count" and "response count" fields, as etcd computes them.
fn counts(response: &dyn Any) -> [i64; 2] {
    if let Some(range) = response.downcast_ref::<RangeResponse>() {
        [0, range.count]
    } else if let Some(delete) = response.downcast_ref::<DeleteRangeResponse>() {
        [0, delete.deleted]
    } else if let Some(txn) = response.downcast_ref::<TxnResponse>() {
        [txn.responses.len() as i64, 0]
    } else {
        [i64::from(response.is::<PutResponse>()), 0]
    }
}

fn response_size(response: &CommandResponse) -> usize {
    match response {
        CommandResponse::Put(response) => response.encoded_len(),
        CommandResponse::DeleteRange(response) => response.encoded_len(),
        CommandResponse::Txn(response) => response.encoded_len(),
        CommandResponse::Compaction(response) => response.encoded_len(),
        CommandResponse::LeaseGrant(response) => response.encoded_len(),
        CommandResponse::LeaseRevoke(response, _) => response.encoded_len(),
        CommandResponse::LeaseCheckpoint(response) => response.encoded_len(),
    }
}

fn summarize_if_large(txn: &TxnRequest) -> Option<String> {
    let count = count_operations(txn);
    (count > FORMATTED_OPERATIONS_MAX).then(|| format!("txn:<operation_count:{count}>"))
}

fn count_operations(txn: &TxnRequest) -> usize {
    let operations = txn.success.iter().chain(&txn.failure);
    let counts = operations.map(|operation| match &operation.request {
        Some(request_op::Request::RequestTxn(nested)) => 1 + count_operations(nested),
        _ => 1,
    });
    txn.compare.len() + counts.sum::<usize>()
}

fn format_message(name: &str, message: &impl Message) -> String {
    format_encoded(descriptors::message(name), &message.encode_to_vec())
}

/// Formats the fields that are set: `key:"a" lease:7`. If `encoded` is truncated, the cut-off field
/// is omitted.
pub fn format_encoded(descriptor: MessageDescriptor, encoded: &[u8]) -> String {
    let mut message = DynamicMessage::new(descriptor);
    let is_complete = message.merge(encoded).is_ok();
    let mut text = String::new();
    write_fields(&message, &mut text);
    if !is_complete {
        text.push_str(" …");
    }
    text
}

fn write_fields(message: &DynamicMessage, text: &mut String) {
    for (field, value) in message.fields() {
        match value {
            Value::List(values) => {
                for value in values {
                    write_field(&field, value, text);
                }
            }
            value => write_field(&field, value, text),
        }
    }
}

fn write_field(field: &FieldDescriptor, value: &Value, text: &mut String) {
    if !text.is_empty() && !text.ends_with('<') {
        text.push(' ');
    }
    let name = field.name();
    let kind = field.kind();
    let enum_value = |number| kind.as_enum()?.get_value(number);
    // Writing to a string cannot fail.
    let _ = match value {
        Value::Bytes(secret) if is_secret(field) => write!(text, "{name}_size:{}", secret.len()),
        Value::String(secret) if is_secret(field) => write!(text, "{name}_size:{}", secret.len()),
        Value::Message(message) => {
            let _ = write!(text, "{name}:<");
            write_fields(message, text);
            text.write_char('>')
        }
        Value::EnumNumber(number) => match enum_value(*number) {
            Some(known) => write!(text, "{name}:{}", known.name()),
            None => write!(text, "{name}:{number}"),
        },
        value => write!(text, "{name}:{value}"),
    };
}

#[cfg(test)]
mod tests {
    use metastore_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
    use metastore_proto::etcdserverpb::request_op::Request as Operation;
    use metastore_proto::etcdserverpb::{Compare, PutRequest, RequestOp};
    use metastore_proto::internal::command::Request;

    use super::*;

    fn put(value: &'static [u8]) -> PutRequest {
        PutRequest {
            key: "key\x01".into(),
            value: value.into(),
            lease: 7,
            prev_kv: true,
            ..PutRequest::default()
        }
    }

    #[test]
    fn values_are_replaced_by_their_size() {
        let request = TxnRequest {
            compare: vec![Compare {
                result: CompareResult::Greater as i32,
                target: CompareTarget::Value as i32,
                key: "key".into(),
                target_union: Some(TargetUnion::Value("secret".into())),
                ..Compare::default()
            }],
            success: vec![RequestOp {
                request: Some(Operation::RequestPut(put(b"secret"))),
            }],
            ..TxnRequest::default()
        };
        let command = Command {
            request_id: 5,
            username: "root".to_owned(),
            auth_revision: 3,
            request: Some(Request::Txn(request)),
            ..Command::default()
        };
        assert_eq!(
            format_message("metastore.internal.Command", &command),
            r#"request_id:5 username:"root" auth_revision:3 txn:<compare:<result:GREATER target:VALUE key:"key" value_size:6> success:<request_put:<key:"key\001" value_size:6 lease:7 prev_kv:true>>>"#
        );
    }

    #[test]
    fn only_the_start_of_a_long_request_is_kept() {
        let request = Bytes::from(put(&[7; RequestExcerpt::BYTES_MAX]).encode_to_vec());
        let excerpt = RequestExcerpt::new(request.clone());
        assert!(request.is_unique());
        assert_eq!(excerpt.request_bytes, request.len());
        let descriptor = descriptors::message("etcdserverpb.PutRequest");
        assert_eq!(
            format_encoded(descriptor, &excerpt.head),
            r#"key:"key\001" …"#
        );
    }

    #[test]
    fn response_counts_match_etcd() {
        let range = RangeResponse {
            count: 3,
            ..RangeResponse::default()
        };
        assert_eq!(counts(&range), [0, 3]);
        assert_eq!(counts(&PutResponse::default()), [1, 0]);
    }

    #[test]
    fn every_kind_of_read_can_be_logged() {
        let took = Duration::from_secs(1);
        warn_slow_range(
            took,
            took,
            &RangeRequest::default(),
            &RangeResponse::default(),
        );
        warn_slow_read_only_txn(took, took, &TxnRequest::default(), &TxnResponse::default());
    }
}
