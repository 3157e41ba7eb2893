//! What a call is about. Only listed fields are logged, so a new field cannot leak a secret.

use std::any::Any;

use bytes::Bytes;
use metastore_grpc::Rpc;
use metastore_proto::descriptors;
use metastore_proto::etcdserverpb::alarm_request::AlarmAction;
use metastore_proto::etcdserverpb::request_op::Request as RequestOperation;
use metastore_proto::etcdserverpb::response_op::Response as ResponseOperation;
use metastore_proto::etcdserverpb::{
    AlarmRequest, DeleteRangeRequest, DeleteRangeResponse, PutRequest, RangeRequest, RangeResponse,
    RequestOp, ResponseHeader, TxnRequest, TxnResponse, WatchCreateRequest,
};
use metastore_revision_model::key_encoding;
use metastore_store::validate;
use metastore_telemetry::audit::AuditLevel;
use prost::Message;
use prost_reflect::{DynamicMessage, FieldDescriptor};
use serde_json::{Map, Value, json};

/// Longer keys and texts are cut off, and end in `…`.
const TEXT_BYTES_MAX: usize = 1024;
/// How much is kept of a request that has no key ranges. Its names and IDs are short.
const REQUEST_BYTES_MAX: usize = 16 * 1024;
/// The string and bytes fields of such requests that may be logged.
const PUBLIC_FIELDS: [&str; 7] =
    ["name", "user", "role", "key", "range_end", "peerURLs", "version"];
/// Lease and member IDs, which etcdctl prints in hexadecimal.
const ID_FIELDS: [&str; 4] = ["ID", "lease", "memberID", "targetID"];

/// Any response message.
pub(super) trait Response: Any {
    fn encoded(&self) -> Vec<u8>;
}

impl<M: Message + 'static> Response for M {
    fn encoded(&self) -> Vec<u8> {
        self.encode_to_vec()
    }
}

/// The parts of a request that are logged. They are copies, so that its values can be freed.
#[derive(Default)]
pub(super) enum Subject {
    #[default]
    Nothing,
    Keys(Operation),
    /// The start of an encoded request.
    Request(Vec<u8>),
}

pub(super) enum Operation {
    Range(KeyRange),
    Txn { compares: Vec<Operation>, success: Vec<Operation>, failure: Vec<Operation> },
}

pub(super) struct KeyRange {
    op: &'static str,
    key: Vec<u8>,
    range_end: Vec<u8>,
    lease: i64,
    deleted: Option<i64>,
}

impl Operation {
    fn new(op: &'static str, key: &[u8], range_end: &[u8], lease: i64) -> Self {
        // One more byte shows that a key is too long.
        let copy = |key: &[u8]| key[..key.len().min(TEXT_BYTES_MAX + 1)].to_vec();
        Self::Range(KeyRange {
            op,
            key: copy(key),
            range_end: copy(range_end),
            lease,
            deleted: None,
        })
    }

    fn from_request(request: &dyn Any) -> Option<Self> {
        Some(if let Some(range) = request.downcast_ref::<RangeRequest>() {
            Self::new("get", &range.key, &range.range_end, 0)
        } else if let Some(put) = request.downcast_ref::<PutRequest>() {
            Self::new("put", &put.key, b"", put.lease)
        } else if let Some(delete) = request.downcast_ref::<DeleteRangeRequest>() {
            Self::new("delete", &delete.key, &delete.range_end, 0)
        } else if let Some(watch) = request.downcast_ref::<WatchCreateRequest>() {
            Self::new("watch", &watch.key, &watch.range_end, 0)
        } else {
            Self::from_txn(request.downcast_ref()?)
        })
    }

    fn from_txn(txn: &TxnRequest) -> Self {
        let branch = |operations: &[RequestOp]| {
            let requests = operations.iter().filter_map(|operation| operation.request.as_ref());
            let operations = requests.filter_map(|request| match request {
                RequestOperation::RequestRange(range) => Self::from_request(range),
                RequestOperation::RequestPut(put) => Self::from_request(put),
                RequestOperation::RequestDeleteRange(delete) => Self::from_request(delete),
                RequestOperation::RequestTxn(txn) => Some(Self::from_txn(txn)),
            });
            operations.collect()
        };
        let compares = txn.compare.iter();
        Self::Txn {
            compares: compares.map(|it| Self::new("compare", &it.key, &it.range_end, 0)).collect(),
            success: branch(&txn.success),
            failure: branch(&txn.failure),
        }
    }

    /// Adds the number of deleted keys, and removes the branches that were not executed.
    fn complete(&mut self, response: &dyn Any) {
        match self {
            Self::Range(range) => {
                range.deleted = response.downcast_ref::<DeleteRangeResponse>().map(|it| it.deleted);
            }
            Self::Txn { success, failure, .. } => {
                let Some(txn) = response.downcast_ref::<TxnResponse>() else {
                    return;
                };
                let (executed, skipped) =
                    if txn.succeeded { (success, failure) } else { (failure, success) };
                skipped.clear();

                for (operation, response) in executed.iter_mut().zip(&txn.responses) {
                    match &response.response {
                        Some(ResponseOperation::ResponseDeleteRange(it)) => operation.complete(it),
                        Some(ResponseOperation::ResponseTxn(it)) => operation.complete(it),
                        _ => {}
                    }
                }
            }
        }
    }

    fn flatten<'a>(&'a self, ranges: &mut Vec<&'a KeyRange>) {
        match self {
            Self::Range(range) => ranges.push(range),
            Self::Txn { compares, success, failure } => {
                for operation in compares.iter().chain(success).chain(failure) {
                    operation.flatten(ranges);
                }
            }
        }
    }
}

impl KeyRange {
    fn to_json(&self) -> Value {
        let mut range = json!({ "op": self.op, "key": key_text(&self.key) });
        if !self.range_end.is_empty() {
            range["range_end"] = key_text(&self.range_end).into();
        }
        if self.lease != 0 {
            range["lease"] = format!("{:x}", self.lease).into();
        }
        if let Some(deleted) = self.deleted {
            range["deleted"] = deleted.into();
        }
        range
    }
}

impl Subject {
    pub(super) fn new(request: &dyn Any, encoded: &dyn Fn() -> Bytes) -> Self {
        Operation::from_request(request).map(Self::Keys).unwrap_or_else(|| {
            let encoded = encoded();
            Self::Request(encoded[..encoded.len().min(REQUEST_BYTES_MAX)].to_vec())
        })
    }

    pub(super) fn read(key: &[u8], range_end: &[u8]) -> Self {
        Self::Keys(Operation::new("get", key, range_end, 0))
    }

    pub(super) const fn has_keys(&self) -> bool {
        matches!(self, Self::Keys(_))
    }

    pub(super) fn complete(&mut self, response: &dyn Response) {
        if let Self::Keys(operation) = self {
            operation.complete(response);
        }
    }

    /// The fields `keys` and `omitted_keys`, or `request`.
    pub(super) fn fields(
        &self,
        rpc: Option<&Rpc>,
        ranges_max: usize,
    ) -> Vec<(&'static str, Option<Value>)> {
        match self {
            Self::Nothing => Vec::new(),
            Self::Keys(operation) => {
                let mut ranges = Vec::new();
                operation.flatten(&mut ranges);
                let omitted = ranges.len().saturating_sub(ranges_max);
                if omitted > 0 {
                    // Padding a transaction must not hide what it has deleted.
                    ranges.sort_by_key(|range| (range.deleted <= Some(0), range.op != "put"));
                }

                let keys = ranges.iter().take(ranges_max).map(|range| range.to_json()).collect();
                vec![("keys", Some(keys)), ("omitted_keys", (omitted > 0).then(|| omitted.into()))]
            }
            Self::Request(encoded) => {
                let request = rpc.and_then(|rpc| descriptors::method(rpc.path())).map(|method| {
                    let mut message = DynamicMessage::new(method.input());
                    // If the request was cut off, the fields before that point are still set.
                    let _ = message.merge(&encoded[..]);
                    public_fields(&message)
                });
                vec![("request", request.filter(|fields| !fields.is_empty()).map(Value::Object))]
            }
        }
    }
}

fn public_fields(message: &DynamicMessage) -> Map<String, Value> {
    let fields = message.fields();
    fields
        .filter_map(|(field, value)| Some((field.name().to_owned(), public_value(&field, value)?)))
        .collect()
}

fn public_value(field: &FieldDescriptor, value: &prost_reflect::Value) -> Option<Value> {
    use prost_reflect::Value as Field;

    let (is_public, is_id) =
        (PUBLIC_FIELDS.contains(&field.name()), ID_FIELDS.contains(&field.name()));
    Some(match value {
        Field::I64(id) if is_id => format!("{id:x}").into(),
        Field::U64(id) if is_id => format!("{id:x}").into(),
        Field::I64(number) => (*number).into(),
        Field::Bool(flag) => (*flag).into(),
        Field::EnumNumber(number) => field.kind().as_enum()?.get_value(*number)?.name().into(),
        Field::String(text) if is_public => truncate(text).into(),
        Field::Bytes(key) if is_public => key_text(key).into(),
        Field::List(items) => items.iter().filter_map(|item| public_value(field, item)).collect(),
        Field::Message(message) => public_fields(message).into(),
        _ => return None,
    })
}

/// The level of a request that only reads, although its RPC can also change something.
pub(super) fn level(request: &dyn Any) -> Option<AuditLevel> {
    let is_read = request.downcast_ref::<TxnRequest>().is_some_and(validate::is_read_only)
        || request.downcast_ref::<AlarmRequest>().is_some_and(|it| it.action() == AlarmAction::Get);
    is_read.then_some(AuditLevel::Reads)
}

/// The revision in the header of a response.
pub(super) fn revision(rpc: &Rpc, response: &dyn Response) -> Option<i64> {
    /// The header is the first field of all of etcd's responses.
    #[derive(prost::Message)]
    struct AnyResponse {
        #[prost(message, optional, tag = "1")]
        header: Option<ResponseHeader>,
    }

    // Do not encode the responses that can be large.
    let any: &dyn Any = response;
    let header = if let Some(range) = any.downcast_ref::<RangeResponse>() {
        range.header
    } else if let Some(txn) = any.downcast_ref::<TxnResponse>() {
        txn.header
    } else if let Some(delete) = any.downcast_ref::<DeleteRangeResponse>() {
        delete.header
    } else if rpc.path().starts_with("/metastore.") {
        None
    } else {
        AnyResponse::decode(&response.encoded()[..]).ok()?.header
    };
    header.map(|header| header.revision).filter(|revision| *revision > 0)
}

fn key_text(key: &[u8]) -> String {
    match key.get(..TEXT_BYTES_MAX).filter(|_| key.len() > TEXT_BYTES_MAX) {
        Some(start) => key_encoding::encode(start) + "…",
        None => key_encoding::encode(key),
    }
}

pub(super) fn truncate(text: &str) -> String {
    match text.char_indices().nth(TEXT_BYTES_MAX) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}
