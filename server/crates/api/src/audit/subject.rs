//! The subject of an audit line: the keys or the request fields of a call. Only fields that are
//! listed here are logged, so a new field cannot leak a secret.

use std::any::Any;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use metastore_grpc::Rpc;
use metastore_proto::descriptors;
use metastore_proto::etcdserverpb::alarm_request::AlarmAction;
use metastore_proto::etcdserverpb::request_op::Request as RequestOperation;
use metastore_proto::etcdserverpb::response_op::Response as ResponseOperation;
use metastore_proto::etcdserverpb::{
    AlarmRequest, DeleteRangeRequest, DeleteRangeResponse, LeaseRevokeRequest, PutRequest,
    RangeRequest, RangeResponse, RequestOp, ResponseHeader, TxnRequest, TxnResponse,
    WatchCreateRequest,
};
use metastore_proto::v3electionpb::{ProclaimRequest, ResignRequest};
use metastore_proto::v3lockpb::UnlockRequest;
use metastore_store::{RevokedKeys, validate};
use metastore_telemetry::audit::AuditLevel;
use metastore_telemetry::log;
use prost::Message;
use prost_reflect::{DynamicMessage, FieldDescriptor};
use serde_json::{Map, Value};

use super::Outcome;

/// Longer keys and texts are cut off, and end in `…`.
const TEXT_BYTES_MAX: usize = 1024;
/// The total size of the key ranges that a line lists individually. Together with the other limits,
/// this keeps a line below 32 KiB. journald splits lines at 48 KiB.
const RANGES_BYTES_MAX: usize = 12 << 10;
/// How many key ranges are listed for a call that has certainly changed nothing.
const FAILED_RANGES_MAX: usize = 16;
/// The range end that means "no upper bound".
const UNBOUNDED: &[u8] = b"\0";
/// Longer lists, such as of peer URLs, are cut off.
const LIST_ITEMS_MAX: usize = 16;
/// The string and bytes fields that may be logged, for requests that are logged by their fields.
const PUBLIC_FIELDS: [&str; 7] = [
    "name",
    "user",
    "role",
    "key",
    "range_end",
    "peerURLs",
    "version",
];
/// Lease and member IDs, which etcdctl prints in hexadecimal.
const ID_FIELDS: [&str; 4] = ["ID", "lease", "memberID", "targetID"];

/// Any request or response.
pub(crate) trait AnyMessage: Any {
    fn encoded(&self) -> Vec<u8>;
}

impl<M: Message + 'static> AnyMessage for M {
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
    /// An encoded request.
    Request(Vec<u8>),
}

pub(super) enum Operation {
    Range(KeyRange),
    Txn {
        compares: Vec<Operation>,
        success: Vec<Operation>,
        failure: Vec<Operation>,
    },
}

#[derive(Clone)]
pub(super) struct KeyRange {
    op: &'static str,
    key: Vec<u8>,
    range_end: Vec<u8>,
    lease: i64,
    deleted: Option<i64>,
    /// Whether this range replaces several changed ranges, and may therefore include unchanged
    /// keys.
    is_merged: bool,
}

impl Operation {
    fn new(op: &'static str, key: &[u8], range_end: &[u8], lease: i64) -> Self {
        Self::Range(KeyRange::new(op, key, range_end, lease))
    }

    fn from_request(request: &dyn Any) -> Option<Self> {
        Some(
            if let Some(range) = request.downcast_ref::<RangeRequest>() {
                Self::new("get", &range.key, &range.range_end, 0)
            } else if let Some(put) = request.downcast_ref::<PutRequest>() {
                Self::new("put", &put.key, b"", put.lease)
            } else if let Some(delete) = request.downcast_ref::<DeleteRangeRequest>() {
                Self::new("delete", &delete.key, &delete.range_end, 0)
            } else if let Some(watch) = request.downcast_ref::<WatchCreateRequest>() {
                Self::new("watch", &watch.key, &watch.range_end, 0)
            } else if let Some(unlock) = request.downcast_ref::<UnlockRequest>() {
                Self::new("delete", &unlock.key, b"", 0)
            } else if let Some(resign) = request.downcast_ref::<ResignRequest>() {
                Self::new("delete", &resign.leader.as_ref()?.key, b"", 0)
            } else if let Some(proclaim) = request.downcast_ref::<ProclaimRequest>() {
                Self::new("put", &proclaim.leader.as_ref()?.key, b"", 0)
            } else {
                Self::from_txn(request.downcast_ref()?)
            },
        )
    }

    fn from_txn(txn: &TxnRequest) -> Self {
        let branch = |operations: &[RequestOp]| {
            let requests = operations
                .iter()
                .filter_map(|operation| operation.request.as_ref());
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
            compares: compares
                .map(|it| Self::new("compare", &it.key, &it.range_end, 0))
                .collect(),
            success: branch(&txn.success),
            failure: branch(&txn.failure),
        }
    }

    /// Adds the number of deleted keys, and removes the branches that were not executed.
    fn complete(&mut self, response: &dyn Any) {
        match self {
            Self::Range(range) => {
                if let Some(deletion) = response.downcast_ref::<DeleteRangeResponse>() {
                    range.deleted = Some(deletion.deleted);
                }
            }
            Self::Txn {
                success, failure, ..
            } => {
                let Some(txn) = response.downcast_ref::<TxnResponse>() else {
                    return;
                };
                let (executed, skipped) = if txn.succeeded {
                    (success, failure)
                } else {
                    (failure, success)
                };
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
            Self::Txn {
                compares,
                success,
                failure,
            } => {
                for operation in compares.iter().chain(success).chain(failure) {
                    operation.flatten(ranges);
                }
            }
        }
    }
}

impl KeyRange {
    fn new(op: &'static str, key: &[u8], range_end: &[u8], lease: i64) -> Self {
        // Copy one byte more than the limit, so that `truncate` later marks a long key as cut off.
        let copy = |key: &[u8]| key[..key.len().min(TEXT_BYTES_MAX + 1)].to_vec();
        Self {
            op,
            key: copy(key),
            range_end: copy(range_end),
            lease,
            deleted: None,
            is_merged: false,
        }
    }

    /// Whether this changes keys if it is executed.
    fn is_change(&self) -> bool {
        self.op == "put" || self.op == "delete" && self.deleted != Some(0)
    }

    /// The exclusive end, or `None` if there is none.
    fn end(&self) -> Option<Vec<u8>> {
        match &self.range_end[..] {
            UNBOUNDED => None,
            [] => Some([&self.key[..], b"\0"].concat()),
            end => Some(end.to_vec()),
        }
    }

    /// Returns one range that encloses all of `ranges`, which have the same operation.
    fn merge(ranges: &[&Self]) -> Option<Self> {
        let ends: Option<Vec<_>> = ranges.iter().map(|range| range.end()).collect();
        let end = ends.and_then(|ends| ends.into_iter().max());
        let first = ranges.iter().min_by_key(|range| &range.key)?;
        let has_one_lease = ranges.iter().all(|it| it.lease == first.lease);
        let lease = if has_one_lease { first.lease } else { 0 };
        Some(Self {
            deleted: ranges.iter().map(|range| range.deleted).sum(),
            is_merged: true,
            ..Self::new(
                first.op,
                &first.key,
                end.as_deref().unwrap_or(UNBOUNDED),
                lease,
            )
        })
    }

    fn to_json(&self) -> Value {
        let mut fields = Map::from_iter([("op".to_owned(), self.op.into())]);
        insert_key(&mut fields, "key", &self.key);
        if !self.range_end.is_empty() {
            insert_key(&mut fields, "range_end", &self.range_end);
        }
        if self.lease != 0 {
            fields.insert("lease".into(), format!("{:x}", self.lease).into());
        }
        if let Some(deleted) = self.deleted {
            fields.insert("deleted".into(), deleted.into());
        }
        if self.is_merged {
            fields.insert("merged".into(), true.into());
        }
        fields.into()
    }
}

/// Returns the ranges for the field `keys`, and the number of ranges that are not listed
/// individually. Ranges that change keys are listed first. Those that do not fit are merged into an
/// enclosing range, so that a client cannot hide a change in a large request.
fn list(ranges: &[&KeyRange], outcome: Outcome) -> (Vec<Value>, usize) {
    let (mut changes, mut others): (Vec<_>, Vec<_>) =
        (0..ranges.len()).partition(|at| outcome != Outcome::Failed && ranges[*at].is_change());
    changes.sort_by_key(|at| ranges[*at].op != "delete");
    if outcome == Outcome::Failed {
        others.truncate(FAILED_RANGES_MAX);
    }

    let mut bytes = 0;
    let mut listed: Vec<_> = (changes.iter().chain(&others))
        .map(|at| (*at, ranges[*at].to_json()))
        .take_while(|(_, json)| {
            bytes += json.to_string().len() + 1;
            bytes <= RANGES_BYTES_MAX
        })
        .collect();
    let omitted = ranges.len() - listed.len();

    let unlisted = changes.get(listed.len()..).unwrap_or_default();
    let merged = ["delete", "put"].into_iter().filter_map(|op| {
        let same_op = unlisted
            .iter()
            .map(|at| ranges[*at])
            .filter(|it| it.op == op);
        Some(KeyRange::merge(&same_op.collect::<Vec<_>>())?.to_json())
    });
    listed.sort_by_key(|(at, _)| *at);
    let listed = listed.into_iter().map(|(_, json)| json);
    (listed.chain(merged).collect(), omitted)
}

impl Subject {
    pub(super) fn new(request: &dyn AnyMessage) -> Self {
        // Encode the decoded request again. A client could craft an encoding that the handler's
        // decoder and the log's decoder read differently.
        Operation::from_request(request)
            .map_or_else(|| Self::Request(request.encoded()), Self::Keys)
    }

    pub(super) fn read(key: &[u8], range_end: &[u8]) -> Self {
        Self::Keys(Operation::new("get", key, range_end, 0))
    }

    /// Returns `None` for a lease without keys.
    pub(super) fn revoked(lease: i64, keys: &RevokedKeys) -> Option<Self> {
        let deletion = |key: &[u8], range_end: &[u8], deleted: usize| {
            Operation::Range(KeyRange {
                deleted: deleted.try_into().ok(),
                is_merged: deleted > 1,
                ..KeyRange::new("delete", key, range_end, lease)
            })
        };

        let (next, listed) = keys.first.split_last()?;
        let rest = match keys.count - listed.len() {
            1 => deletion(next, b"", 1),
            count => deletion(next, &[&keys.last[..], b"\0"].concat(), count),
        };
        let listed = listed.iter().map(|key| deletion(key, b"", 1));
        Some(Self::Keys(Operation::Txn {
            compares: Vec::new(),
            success: listed.chain([rest]).collect(),
            failure: Vec::new(),
        }))
    }

    fn ranges(&self) -> Vec<&KeyRange> {
        let mut ranges = Vec::new();
        if let Self::Keys(operation) = self {
            operation.flatten(&mut ranges);
        }
        ranges
    }

    /// How many keys the call is known to have deleted through a range or a lease. Keys that the
    /// request names one by one do not count as a mass deletion.
    pub(super) fn deleted_unnamed(&self) -> i64 {
        let ranges = self.ranges().into_iter();
        ranges
            .filter(|range| !range.range_end.is_empty() || range.lease != 0)
            .filter_map(|range| range.deleted)
            .sum()
    }

    pub(super) fn set_deleted(&mut self, deleted: i64) {
        if let Self::Keys(Operation::Range(range)) = self {
            range.deleted = Some(deleted);
        }
    }

    /// Only meaningful for a call that has succeeded.
    pub(super) fn has_changed_keys(&self) -> bool {
        self.ranges().iter().any(|range| range.is_change())
    }

    pub(super) const fn has_keys(&self) -> bool {
        matches!(self, Self::Keys(_))
    }

    pub(super) fn complete(&mut self, response: &dyn AnyMessage) {
        if let Self::Keys(operation) = self {
            operation.complete(response);
        }
    }

    /// The fields `keys` and `omitted_keys`, or `request`.
    pub(super) fn fields(
        &self,
        rpc: Option<&Rpc>,
        outcome: Outcome,
    ) -> Vec<(&'static str, Option<Value>)> {
        match self {
            Self::Nothing => Vec::new(),
            Self::Keys(_) => {
                let (keys, omitted) = list(&self.ranges(), outcome);
                vec![
                    ("keys", Some(keys.into())),
                    ("omitted_keys", (omitted > 0).then(|| omitted.into())),
                ]
            }
            Self::Request(encoded) => {
                let method = rpc.and_then(|rpc| descriptors::method(rpc.path()));
                let message =
                    method.and_then(|it| DynamicMessage::decode(it.input(), &encoded[..]).ok());
                let request = message.as_ref().map(public_fields);
                vec![(
                    "request",
                    request
                        .filter(|fields| !fields.is_empty())
                        .map(Value::Object),
                )]
            }
        }
    }
}

fn public_fields(message: &DynamicMessage) -> Map<String, Value> {
    let mut fields = Map::new();
    for (field, value) in message.fields() {
        match value.as_bytes() {
            Some(key) if PUBLIC_FIELDS.contains(&field.name()) => {
                insert_key(&mut fields, field.name(), key);
            }
            _ => fields.extend(public_value(&field, value).map(|it| (field.name().to_owned(), it))),
        }
    }
    fields
}

fn public_value(field: &FieldDescriptor, value: &prost_reflect::Value) -> Option<Value> {
    use prost_reflect::Value as Field;

    let is_public = PUBLIC_FIELDS.contains(&field.name());
    let is_id = ID_FIELDS.contains(&field.name());
    Some(match value {
        Field::I64(id) if is_id => format!("{id:x}").into(),
        Field::U64(id) if is_id => format!("{id:x}").into(),
        Field::I64(number) => (*number).into(),
        Field::Bool(flag) => (*flag).into(),
        Field::EnumNumber(number) => field.kind().as_enum()?.get_value(*number)?.name().into(),
        Field::String(text) if is_public => truncate(text).into(),
        Field::List(items) => items
            .iter()
            .take(LIST_ITEMS_MAX)
            .filter_map(|item| public_value(field, item))
            .collect(),
        Field::Message(message) => public_fields(message).into(),
        _ => return None,
    })
}

/// Returns the level `reads` if this request only reads, although its RPC can also write. An
/// example is a read-only transaction.
pub(super) fn level(request: &dyn Any) -> Option<AuditLevel> {
    let is_read = request
        .downcast_ref::<TxnRequest>()
        .is_some_and(validate::is_read_only)
        || request
            .downcast_ref::<AlarmRequest>()
            .is_some_and(|it| it.action() == AlarmAction::Get);
    is_read.then_some(AuditLevel::Reads)
}

/// Whether a request can delete keys that it does not name: by a range, or with a lease.
pub(super) fn may_delete_many(request: &dyn Any) -> bool {
    fn is_range(deletion: &DeleteRangeRequest) -> bool {
        !deletion.range_end.is_empty()
    }

    fn deletes_range(txn: &TxnRequest) -> bool {
        let mut operations = txn.success.iter().chain(&txn.failure);
        operations.any(|operation| match &operation.request {
            Some(RequestOperation::RequestDeleteRange(deletion)) => is_range(deletion),
            Some(RequestOperation::RequestTxn(txn)) => deletes_range(txn),
            _ => false,
        })
    }

    request.is::<LeaseRevokeRequest>()
        || request.downcast_ref().is_some_and(is_range)
        || request.downcast_ref().is_some_and(deletes_range)
}

/// The revision in the header of a response.
pub(super) fn revision(rpc: &Rpc, response: &dyn AnyMessage) -> Option<i64> {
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
    header
        .map(|header| header.revision)
        .filter(|revision| *revision > 0)
}

/// Sets the field `name` to the key as text, so that log queries can compare it with other keys. A
/// key that is not valid UTF-8 is also logged in base64, in the field `NAME_base64`.
fn insert_key(fields: &mut Map<String, Value>, name: &str, key: &[u8]) {
    let start = &key[..key.len().min(TEXT_BYTES_MAX)];
    let text = String::from_utf8_lossy(&key[..key.len().min(TEXT_BYTES_MAX + 1)]);
    fields.insert(name.to_owned(), truncate(&text).into());
    if std::str::from_utf8(start).is_err() {
        fields.insert(format!("{name}_base64"), STANDARD.encode(start).into());
    }
}

pub(super) fn truncate(text: &str) -> String {
    log::truncate(text, TEXT_BYTES_MAX).into_owned()
}
