//! Transactions: evaluate the compares, validate the *path* (the branches that the compares
//! select), then execute it.
//!
//! All compares, including nested ones, see the state before the transaction. The operations on the
//! chosen path are then checked against that state, so that execution cannot fail halfway. Only
//! then is anything written, at a single revision.

use std::cmp::Ordering;
use std::ops::ControlFlow;

use metastore_proto::error_text::EtcdError;
use metastore_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use metastore_proto::etcdserverpb::request_op::Request;
use metastore_proto::etcdserverpb::response_op::Response;
use metastore_proto::etcdserverpb::{
    Compare, RangeRequest, ResponseHeader, ResponseOp, TxnRequest, TxnResponse,
};
use metastore_revision_model::KeyRange;

use crate::applier::{Applier, WriteTxn, branch, header};
use crate::engine::{Direction, EngineError};
use crate::live_keys::{LiveKey, NeededData, get_live, scan_live};
use crate::response::{CommandResponse, CommandResult};
use crate::validate;
use crate::view::{ScanError, View};

/// The branch that each transaction takes, in pre-order.
pub(crate) type TxnPath = Vec<bool>;

/// The state that compares are evaluated against.
pub(crate) trait CompareState {
    /// Counts a compare's read for the metrics.
    fn count_read(&mut self);

    fn get(&mut self, key: &[u8], needed: NeededData) -> Result<Option<LiveKey>, ScanError>;

    fn scan(
        &mut self,
        range: &KeyRange,
        needed: NeededData,
        visit: &mut dyn FnMut(LiveKey) -> ControlFlow<()>,
    ) -> Result<(), ScanError>;
}

fn compares_hold(state: &mut impl CompareState, txn: &TxnRequest) -> Result<bool, ScanError> {
    for compare in &txn.compare {
        if !evaluate_compare(state, compare)? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Returns the length of the first key of more than `bytes_max` that the chosen path would create.
pub(crate) fn find_long_new_key(
    state: &mut impl CompareState,
    txn: &TxnRequest,
    bytes_max: usize,
) -> Result<Option<usize>, ScanError> {
    for op in branch(txn, compares_hold(state, txn)?) {
        let length = match &op.request {
            Some(Request::RequestPut(put)) if validate::may_create_long_key(put, bytes_max) => {
                let existing = state.get(&put.key, NeededData::Metadata)?;
                existing.is_none().then_some(put.key.len())
            }
            Some(Request::RequestTxn(nested)) => find_long_new_key(state, nested, bytes_max)?,
            _ => None,
        };
        if length.is_some() {
            return Ok(length);
        }
    }
    Ok(None)
}

/// Evaluates the compares along the chosen path, and records the path.
pub(crate) fn choose_path(
    state: &mut impl CompareState,
    txn: &TxnRequest,
    path: &mut TxnPath,
) -> Result<(), ScanError> {
    let succeeded = compares_hold(state, txn)?;
    path.push(succeeded);
    for op in branch(txn, succeeded) {
        if let Some(Request::RequestTxn(nested)) = &op.request {
            choose_path(state, nested, path)?;
        }
    }
    Ok(())
}

/// Checks that a range's revision is readable. As in etcd's `checkRange`, a transaction also
/// compares a negative revision with the compact revision, although a plain Range treats it as the
/// current revision.
pub(crate) fn check_range(
    request: &RangeRequest,
    current: i64,
    compact_revision: i64,
) -> Result<(), EtcdError> {
    match request.revision {
        0 => Ok(()),
        revision if revision > current => Err(EtcdError::FutureRev),
        revision if revision < compact_revision => Err(EtcdError::Compacted),
        _ => Ok(()),
    }
}

impl Applier {
    /// `copied_bytes_max` limits the values that `ignore_value` copies, unless it is 0.
    pub(crate) fn execute_txn(
        &mut self,
        txn: &TxnRequest,
        copied_bytes_max: u64,
    ) -> Result<CommandResult, EngineError> {
        let mut path = TxnPath::new();
        choose_path(self, txn, &mut path).map_err(ScanError::into_engine_error)?;
        let mut copied_bytes_left = (copied_bytes_max > 0).then_some(copied_bytes_max);
        let check_result = self.check_txn(txn, &mut path.iter(), &mut copied_bytes_left)?;
        // As in etcd's `txn.Txn`, the compares and checks count as a separate read transaction.
        self.op_counts.finish_command();
        if let Err(error) = check_result {
            return Ok(Err(error));
        }
        let mut write = self.begin();
        let mut response = self.run_txn(&mut write, txn, &mut path.iter())?;
        response.header = header(self.finish(write));
        Ok(Ok(CommandResponse::Txn(response)))
    }

    fn check_txn(
        &mut self,
        txn: &TxnRequest,
        path: &mut std::slice::Iter<'_, bool>,
        copied_bytes_left: &mut Option<u64>,
    ) -> Result<Result<(), EtcdError>, EngineError> {
        for op in branch(txn, next_branch(path)) {
            let check_result = match &op.request {
                Some(Request::RequestRange(range)) => {
                    check_range(range, self.revision(), self.compact_revision())
                }
                Some(Request::RequestPut(put)) => {
                    match (self.check_put(put)?, &mut *copied_bytes_left) {
                        (Ok(()), Some(left)) if put.ignore_value => {
                            self.check_copy(&put.key, left)?
                        }
                        (result, _) => result,
                    }
                }
                Some(Request::RequestTxn(nested)) => {
                    self.check_txn(nested, path, copied_bytes_left)?
                }
                Some(Request::RequestDeleteRange(_)) | None => Ok(()),
            };
            if check_result.is_err() {
                return Ok(check_result);
            }
        }
        Ok(Ok(()))
    }

    /// Subtracts the size of a key's stored pair from `bytes_left`.
    fn check_copy(
        &mut self,
        key: &[u8],
        bytes_left: &mut u64,
    ) -> Result<Result<(), EtcdError>, EngineError> {
        let Some(live) = self.live_metadata(key)? else {
            return Ok(Ok(()));
        };
        let bytes = self.pair_at(live.revision)?.0.len() as u64;
        let rest = bytes_left.checked_sub(bytes);
        Ok(rest
            .map(|rest| *bytes_left = rest)
            .ok_or(EtcdError::RequestTooLarge))
    }

    fn run_txn(
        &mut self,
        write: &mut WriteTxn,
        txn: &TxnRequest,
        path: &mut std::slice::Iter<'_, bool>,
    ) -> Result<TxnResponse, EngineError> {
        let succeeded = next_branch(path);
        let ops = branch(txn, succeeded);
        let mut responses = Vec::with_capacity(ops.len());
        for op in ops {
            let response = match &op.request {
                Some(Request::RequestRange(range)) => {
                    self.op_counts.ranges += 1;
                    // Skipping the read cannot change the outcome: `check_txn` has checked its
                    // revision.
                    if self.needs_response {
                        Some(Response::ResponseRange(self.range(write, range)?))
                    } else {
                        None
                    }
                }
                Some(Request::RequestPut(put)) => {
                    let reads_previous = put.ignore_value || put.ignore_lease || put.prev_kv;
                    self.op_counts.ranges += u64::from(reads_previous);
                    Some(Response::ResponsePut(self.put(write, put)?))
                }
                Some(Request::RequestDeleteRange(delete)) => Some(Response::ResponseDeleteRange(
                    self.delete_range(write, delete)?,
                )),
                Some(Request::RequestTxn(nested)) => {
                    Some(Response::ResponseTxn(self.run_txn(write, nested, path)?))
                }
                None => None,
            };
            responses.push(ResponseOp { response });
        }

        Ok(TxnResponse {
            // As in etcd's `newTxnResp`, a nested response has an empty header. The outer header is
            // set at the end.
            header: Some(ResponseHeader::default()),
            succeeded,
            responses,
        })
    }
}

impl CompareState for Applier {
    fn count_read(&mut self) {
        self.op_counts.ranges += 1;
    }

    fn get(&mut self, key: &[u8], needed: NeededData) -> Result<Option<LiveKey>, ScanError> {
        let Some(live) = self.live_metadata(key)? else {
            return Ok(None);
        };
        let mut live_key = LiveKey {
            create_revision: live.create_revision,
            revision: live.revision,
            version: live.version,
            lease: live.lease,
            ..LiveKey::default()
        };
        if needed == NeededData::Pair {
            live_key.key_value = self.pair_at(live.revision)?;
        }
        Ok(Some(live_key))
    }

    fn scan(
        &mut self,
        range: &KeyRange,
        needed: NeededData,
        visit: &mut dyn FnMut(LiveKey) -> ControlFlow<()>,
    ) -> Result<(), ScanError> {
        let direction = Direction::Forward;
        scan_live(
            &self.overlay,
            range,
            direction,
            i64::MAX,
            needed,
            compared_keys(needed),
            visit,
        )
    }
}

/// The committed state at a revision, for read-only transactions.
pub(crate) struct StateAt<'a, V: View> {
    pub view: &'a V,
    pub revision: i64,
    /// The number of compares evaluated.
    pub reads: u64,
}

impl<V: View> CompareState for StateAt<'_, V> {
    fn count_read(&mut self) {
        self.reads += 1;
    }

    fn get(&mut self, key: &[u8], needed: NeededData) -> Result<Option<LiveKey>, ScanError> {
        get_live(self.view, key, self.revision, needed)
    }

    fn scan(
        &mut self,
        range: &KeyRange,
        needed: NeededData,
        visit: &mut dyn FnMut(LiveKey) -> ControlFlow<()>,
    ) -> Result<(), ScanError> {
        let direction = Direction::Forward;
        scan_live(
            self.view,
            range,
            direction,
            self.revision,
            needed,
            compared_keys(needed),
            visit,
        )
    }
}

/// How many keys of a compared range to read at once, or 0 for the default. A tiny request can
/// compare large values, and every member evaluates it.
fn compared_keys(needed: NeededData) -> usize {
    if needed == NeededData::Pair { 16 } else { 0 }
}

/// The branch of the next transaction on the path.
pub(crate) fn next_branch(path: &mut std::slice::Iter<'_, bool>) -> bool {
    *path
        .next()
        .expect("the path was computed from the same transaction")
}

fn evaluate_compare(state: &mut impl CompareState, compare: &Compare) -> Result<bool, ScanError> {
    state.count_read();
    let compares_value = compare.target == CompareTarget::Value as i32;
    let needed = if compares_value {
        NeededData::Pair
    } else {
        NeededData::Metadata
    };
    let range = KeyRange::new(compare.key.clone(), compare.range_end.clone());

    let mut any_key_exists = false;
    let mut all_hold = true;
    if range.is_single() {
        if let Some(live) = state.get(&range.start, needed)? {
            any_key_exists = true;
            all_hold = compare_key(compare, &live);
        }
    } else if !range.is_empty() {
        state.scan(&range, needed, &mut |live| {
            any_key_exists = true;
            all_hold = compare_key(compare, &live);
            if all_hold {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        })?;
    }

    Ok(if any_key_exists {
        all_hold
    } else {
        // A missing key has zero for all numeric fields, but fails every value compare.
        !compares_value && compare_key(compare, &LiveKey::default())
    })
}

fn compare_key(compare: &Compare, live: &LiveKey) -> bool {
    let union = compare.target_union.as_ref();
    let ordering = match CompareTarget::try_from(compare.target) {
        Ok(CompareTarget::Value) => {
            let operand = match union {
                Some(TargetUnion::Value(value)) => &value[..],
                _ => &[],
            };
            live.value()[..].cmp(operand)
        }
        Ok(CompareTarget::Create) => live.create_revision.cmp(&match union {
            Some(TargetUnion::CreateRevision(operand)) => *operand,
            _ => 0,
        }),
        Ok(CompareTarget::Mod) => live.revision.main.cmp(&match union {
            Some(TargetUnion::ModRevision(operand)) => *operand,
            _ => 0,
        }),
        Ok(CompareTarget::Version) => live.version.cmp(&match union {
            Some(TargetUnion::Version(operand)) => *operand,
            _ => 0,
        }),
        Ok(CompareTarget::Lease) => live.lease.cmp(&match union {
            Some(TargetUnion::Lease(operand)) => *operand,
            _ => 0,
        }),
        // etcd treats an unknown target as equal.
        Err(_) => Ordering::Equal,
    };

    match CompareResult::try_from(compare.result) {
        Ok(CompareResult::Equal) => ordering.is_eq(),
        Ok(CompareResult::NotEqual) => ordering.is_ne(),
        Ok(CompareResult::Greater) => ordering.is_gt(),
        Ok(CompareResult::Less) => ordering.is_lt(),
        // etcd treats an unknown operator as true.
        Err(_) => true,
    }
}
