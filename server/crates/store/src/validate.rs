//! Stateless request validation: etcd's checks, in etcd's order.
//!
//! The RPC layer calls these before proposing a command and returns any error. The store assumes
//! valid requests.

use std::collections::{BTreeMap, HashSet};

use bytes::Bytes;
use metastore_proto::error_text::EtcdError;
use metastore_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use metastore_proto::etcdserverpb::request_op::Request;
use metastore_proto::etcdserverpb::{
    DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};

use crate::range::{has_revision_filters, is_default_order};

/// The maximum lease TTL in seconds, as in etcd.
pub const LEASE_TTL_MAX_SECONDS: i64 = 9_000_000_000;

/// The maximum nesting depth of transactions. Deeper commands could not be decoded from the Raft
/// log: prost's recursion limit is 100 messages, and each transaction takes two.
const TXN_DEPTH_MAX: usize = 40;

/// Why a range cannot be streamed. etcd returns `Unimplemented` with these texts, so that clients
/// fall back to Range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RangeStreamError {
    /// The range itself is invalid.
    Invalid(EtcdError),
    /// Code `Unimplemented` with this text.
    Unimplemented(&'static str),
}

/// Checks a Range.
///
/// # Errors
/// [`EtcdError::EmptyKey`] or [`EtcdError::InvalidSortOption`].
pub fn range(request: &RangeRequest) -> Result<(), EtcdError> {
    if request.key.is_empty() {
        return Err(EtcdError::EmptyKey);
    }
    if SortOrder::try_from(request.sort_order).is_err()
        || SortTarget::try_from(request.sort_target).is_err()
    {
        return Err(EtcdError::InvalidSortOption);
    }
    Ok(())
}

/// Checks a RangeStream.
///
/// # Errors
/// `Invalid` if [`range`] rejects the request, `Unimplemented` for a custom sort order or a
/// revision filter. Reject the request.
pub fn range_stream(request: &RangeRequest) -> Result<(), RangeStreamError> {
    range(request).map_err(RangeStreamError::Invalid)?;
    if !is_default_order(request) {
        return Err(RangeStreamError::Unimplemented(
            "RangeStream does not support custom sort orders",
        ));
    }
    if has_revision_filters(request) {
        return Err(RangeStreamError::Unimplemented(
            "RangeStream does not support revision filters",
        ));
    }
    Ok(())
}

/// Checks a Put.
///
/// # Errors
/// [`EtcdError::EmptyKey`], or `ValueProvided` or `LeaseProvided` if that field conflicts with an
/// `ignore_*` flag.
pub fn put(request: &PutRequest) -> Result<(), EtcdError> {
    if request.key.is_empty() {
        return Err(EtcdError::EmptyKey);
    }
    if request.ignore_value && !request.value.is_empty() {
        return Err(EtcdError::ValueProvided);
    }
    if request.ignore_lease && request.lease != 0 {
        return Err(EtcdError::LeaseProvided);
    }
    Ok(())
}

/// Checks a DeleteRange.
///
/// # Errors
/// [`EtcdError::EmptyKey`].
pub fn delete_range(request: &DeleteRangeRequest) -> Result<(), EtcdError> {
    if request.key.is_empty() {
        Err(EtcdError::EmptyKey)
    } else {
        Ok(())
    }
}

/// Checks a Txn. `max_ops` limits the compares and the operations per branch. A nested
/// transaction's limit is reduced by the size of its parent.
///
/// # Errors
/// [`EtcdError::TooManyOps`], [`EtcdError::DuplicateKey`], or the error of an invalid operation.
pub fn txn(request: &TxnRequest, max_ops: usize) -> Result<(), EtcdError> {
    check_operations(request, max_ops, TXN_DEPTH_MAX)?;
    // Check for overlapping keys only after enforcing `max_ops`, which bounds the cost of the
    // overlap check.
    check_overlaps(&request.success)?;
    check_overlaps(&request.failure)?;
    Ok(())
}

/// Whether the transaction only reads and needs no consensus: all its operations are ranges. A
/// nested transaction is always replicated, as in etcd's `IsTxnReadonly`.
pub fn is_read_only(request: &TxnRequest) -> bool {
    ranges(request).all(|range| range.is_some())
}

/// Whether a read-only transaction may be served from the local state: all its ranges are
/// serializable, or it has none.
pub fn is_serializable(request: &TxnRequest) -> bool {
    ranges(request).all(|range| range.is_some_and(|range| range.serializable))
}

/// Whether a put creates a key of more than `bytes_max` unless that key exists. With `ignore_value`
/// or `ignore_lease`, it would fail instead.
pub fn may_create_long_key(request: &PutRequest, bytes_max: usize) -> bool {
    request.key.len() > bytes_max && !request.ignore_value && !request.ignore_lease
}

/// Whether [`may_create_long_key`] holds for a put in any branch, at any depth.
pub fn txn_may_create_long_key(request: &TxnRequest, bytes_max: usize) -> bool {
    let mut ops = request.success.iter().chain(&request.failure);
    ops.any(|op| match &op.request {
        Some(Request::RequestPut(put)) => may_create_long_key(put, bytes_max),
        Some(Request::RequestTxn(nested)) => txn_may_create_long_key(nested, bytes_max),
        _ => false,
    })
}

fn ranges(request: &TxnRequest) -> impl Iterator<Item = Option<&RangeRequest>> {
    let ops = request.success.iter().chain(&request.failure);
    ops.map(|op| match &op.request {
        Some(Request::RequestRange(range)) => Some(range),
        _ => None,
    })
}

fn check_operations(
    request: &TxnRequest,
    max_ops: usize,
    depth_max: usize,
) -> Result<(), EtcdError> {
    let ops = request
        .compare
        .len()
        .max(request.success.len())
        .max(request.failure.len());
    let (Some(ops_left), Some(depth_left)) = (max_ops.checked_sub(ops), depth_max.checked_sub(1))
    else {
        return Err(EtcdError::TooManyOps);
    };
    if request.compare.iter().any(|compare| compare.key.is_empty()) {
        return Err(EtcdError::EmptyKey);
    }
    for op in request.success.iter().chain(&request.failure) {
        match &op.request {
            Some(Request::RequestRange(request)) => range(request)?,
            Some(Request::RequestPut(request)) => put(request)?,
            Some(Request::RequestDeleteRange(request)) => delete_range(request)?,
            Some(Request::RequestTxn(nested)) => check_operations(nested, ops_left, depth_left)?,
            None => return Err(EtcdError::KeyNotFound),
        }
    }
    Ok(())
}

/// The keys that operations put and delete.
#[derive(Default)]
struct TouchedKeys {
    puts: HashSet<Bytes>,
    deletes: Intervals,
}

/// Rejects two puts of the same key, and a put of a key that an earlier or sibling operation
/// deletes.
fn check_overlaps(ops: &[RequestOp]) -> Result<TouchedKeys, EtcdError> {
    let mut touched = TouchedKeys::default();
    for op in ops {
        if let Some(Request::RequestDeleteRange(delete)) = &op.request {
            touched.deletes.insert(delete_interval(delete));
        }
    }
    for op in ops {
        if let Some(Request::RequestTxn(nested)) = &op.request {
            touched.add_nested(nested)?;
        }
    }
    for op in ops {
        if let Some(Request::RequestPut(put)) = &op.request {
            touched.add_put(&put.key)?;
        }
    }
    Ok(touched)
}

impl TouchedKeys {
    fn add_nested(&mut self, nested: &TxnRequest) -> Result<(), EtcdError> {
        let success = check_overlaps(&nested.success)?;
        let failure = check_overlaps(&nested.failure)?;
        for key in &success.puts {
            self.add_put(key)?;
        }
        for key in &failure.puts {
            // Only one of the two branches runs, so both may put the key.
            if !success.puts.contains(key) {
                self.add_put(key)?;
            }
        }
        for interval in success.deletes.0.into_iter().chain(failure.deletes.0) {
            self.deletes.insert(interval);
        }
        Ok(())
    }

    fn add_put(&mut self, key: &Bytes) -> Result<(), EtcdError> {
        if self.deletes.contains(key) || !self.puts.insert(key.clone()) {
            Err(EtcdError::DuplicateKey)
        } else {
            Ok(())
        }
    }
}

/// The interval as etcd's `checkIntervals` sees it. A `range_end` of `"\0"` is taken literally
/// rather than as unbounded, so such a delete never overlaps a put. The store executes the delete
/// and the put in order.
fn delete_interval(delete: &DeleteRangeRequest) -> (Bytes, Bytes) {
    let end = if !delete.range_end.is_empty() {
        delete.range_end.clone()
    } else {
        Bytes::from([&delete.key[..], b"\0"].concat())
    };
    (delete.key.clone(), end)
}

/// Half-open intervals of keys, merged where they touch: start → end.
#[derive(Default)]
struct Intervals(BTreeMap<Bytes, Bytes>);

impl Intervals {
    fn insert(&mut self, (mut start, mut end): (Bytes, Bytes)) {
        if start >= end {
            return;
        }
        // Absorb every interval that overlaps or touches the new one.
        while let Some((other_start, other_end)) = self.0.range(..=end.clone()).next_back() {
            if *other_end < start {
                break;
            }
            let other_start = other_start.clone();
            let other_end = self
                .0
                .remove(&other_start)
                .expect("the interval was just found");
            start = start.min(other_start);
            end = end.max(other_end);
        }
        self.0.insert(start, end);
    }

    fn contains(&self, key: &Bytes) -> bool {
        let before = self.0.range(..=key.clone()).next_back();
        before.is_some_and(|(_, end)| key < end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use metastore_proto::etcdserverpb::Compare;

    fn put_op(key: &'static str) -> RequestOp {
        op(Request::RequestPut(PutRequest {
            key: key.into(),
            ..PutRequest::default()
        }))
    }

    fn delete_op(key: &'static str, end: &'static str) -> RequestOp {
        op(Request::RequestDeleteRange(DeleteRangeRequest {
            key: key.into(),
            range_end: end.into(),
            ..DeleteRangeRequest::default()
        }))
    }

    fn nested(success: Vec<RequestOp>, failure: Vec<RequestOp>) -> RequestOp {
        op(Request::RequestTxn(TxnRequest {
            compare: Vec::new(),
            success,
            failure,
        }))
    }

    fn op(request: Request) -> RequestOp {
        RequestOp {
            request: Some(request),
        }
    }

    fn check(success: Vec<RequestOp>, expected: Result<(), EtcdError>) {
        let request = TxnRequest {
            success,
            ..TxnRequest::default()
        };
        assert_eq!(txn(&request, 128), expected, "{request:?}");
    }

    #[test]
    fn puts_and_deletes_must_not_overlap_in_a_branch() {
        let duplicate = Err(EtcdError::DuplicateKey);
        check(vec![put_op("a"), put_op("b")], Ok(()));
        check(vec![put_op("a"), put_op("a")], duplicate);
        check(vec![put_op("a"), delete_op("a", "")], duplicate);
        check(vec![delete_op("a", "c"), put_op("b")], duplicate);
        check(vec![delete_op("a", "c"), put_op("c")], Ok(()));
        check(vec![delete_op("a", "c"), delete_op("b", "d")], Ok(()));
        check(vec![delete_op("c", "a"), put_op("b")], Ok(()));
        // etcd's check takes a `range_end` of "\0" literally, and we accept what it accepts.
        check(vec![delete_op("a", "\0"), put_op("b")], Ok(()));
        check(
            vec![
                delete_op("a", "c"),
                delete_op("e", "g"),
                delete_op("b", "f"),
                put_op("d"),
            ],
            duplicate,
        );
    }

    #[test]
    fn only_alternative_branches_may_put_the_same_key() {
        let duplicate = Err(EtcdError::DuplicateKey);
        check(vec![nested(vec![put_op("a")], vec![put_op("a")])], Ok(()));
        check(
            vec![put_op("a"), nested(vec![put_op("a")], vec![])],
            duplicate,
        );
        check(
            vec![put_op("a"), nested(vec![], vec![put_op("a")])],
            duplicate,
        );
        check(
            vec![delete_op("a", ""), nested(vec![put_op("a")], vec![])],
            duplicate,
        );
        check(
            vec![nested(vec![delete_op("a", "")], vec![]), put_op("a")],
            duplicate,
        );
        check(
            vec![
                nested(vec![put_op("a")], vec![]),
                nested(vec![], vec![put_op("a")]),
            ],
            duplicate,
        );

        // etcd misses the overlap if one nested transaction puts a key and a later one deletes it.
        check(
            vec![
                nested(vec![put_op("a")], vec![]),
                nested(vec![delete_op("a", "")], vec![]),
            ],
            Ok(()),
        );
        check(
            vec![
                nested(vec![delete_op("a", "")], vec![]),
                nested(vec![put_op("a")], vec![]),
            ],
            duplicate,
        );
    }

    #[test]
    fn error_precedence_matches_etcd() {
        let empty_compare = Compare::default();
        let three_compares = TxnRequest {
            compare: vec![empty_compare.clone(); 3],
            ..TxnRequest::default()
        };
        assert_eq!(txn(&three_compares, 2), Err(EtcdError::TooManyOps));
        assert_eq!(txn(&three_compares, 3), Err(EtcdError::EmptyKey));
        let no_request = TxnRequest {
            success: vec![put_op("a"), put_op("a"), RequestOp { request: None }],
            ..TxnRequest::default()
        };
        assert_eq!(txn(&no_request, 3), Err(EtcdError::KeyNotFound));
        // The nested transaction's limit is 3 - 2 = 1.
        let two_puts = || vec![put_op("a"), put_op("b")];
        let outer = TxnRequest {
            success: vec![nested(two_puts(), vec![]), put_op("c")],
            ..TxnRequest::default()
        };
        assert_eq!(txn(&outer, 3), Err(EtcdError::TooManyOps));
        assert_eq!(txn(&outer, 4), Ok(()));
    }

    #[test]
    fn single_requests_are_checked_as_in_etcd() {
        let request = |key: &'static str| RangeRequest {
            key: key.into(),
            ..RangeRequest::default()
        };
        assert_eq!(range(&request("")), Err(EtcdError::EmptyKey));
        assert_eq!(range(&request("a")), Ok(()));
        for (sort_order, sort_target) in [(3, 0), (-1, 0), (0, 5)] {
            let request = RangeRequest {
                sort_order,
                sort_target,
                ..request("a")
            };
            assert_eq!(range(&request), Err(EtcdError::InvalidSortOption));
        }

        let request = |value: &'static str, lease, ignore_value, ignore_lease| PutRequest {
            key: "a".into(),
            value: value.into(),
            lease,
            ignore_value,
            ignore_lease,
            prev_kv: false,
        };
        assert_eq!(put(&request("v", 1, false, false)), Ok(()));
        assert_eq!(
            put(&request("v", 1, true, true)),
            Err(EtcdError::ValueProvided)
        );
        assert_eq!(
            put(&request("", 1, true, true)),
            Err(EtcdError::LeaseProvided)
        );
        assert_eq!(put(&request("", 0, true, true)), Ok(()));
    }

    #[test]
    fn an_empty_transaction_is_read_only_and_serializable() {
        assert!(is_read_only(&TxnRequest::default()));
        assert!(is_serializable(&TxnRequest::default()));
        let outer = TxnRequest {
            success: vec![nested(vec![], vec![])],
            ..TxnRequest::default()
        };
        assert!(!is_read_only(&outer));
    }
}
