//! Range requests: filtering, sorting and limiting the live keys at a revision.

use std::cmp::Ordering;
use std::collections::BinaryHeap;
use std::ops::ControlFlow;

use bytes::Bytes;
use metastore_proto::EncodedKeyValue;
use metastore_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use metastore_proto::etcdserverpb::{RangeRequest, RangeResponse, ResponseHeader};
use metastore_revision_model::{KeyRange, Revision};

use crate::encoding::{self, KeyValueRef};
use crate::engine::{Direction, break_if};
use crate::live_keys::{LiveKey, NeededData, load_pairs, scan_live};
use crate::view::{ScanError, View};

/// Result of a range, without the response's header.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct RangeResult {
    pub key_values: Vec<EncodedKeyValue>,
    pub more: bool,
    pub count: i64,
    /// Positions in `key_values` that are not loaded yet. Values are loaded last, and only for the
    /// returned keys.
    unloaded: Vec<(usize, Revision)>,
}

impl RangeResult {
    fn push(&mut self, live: LiveKey) {
        if live.key_value.0.is_empty() {
            self.unloaded.push((self.key_values.len(), live.revision));
        }
        self.key_values.push(live.key_value);
    }

    pub fn into_response(self, header: Option<ResponseHeader>) -> RangeResponse {
        RangeResponse {
            header,
            kvs: self.key_values,
            more: self.more,
            count: self.count,
        }
    }

    fn sorted(entries: Vec<SortEntry>, more: bool, count: i64) -> Self {
        let mut result = Self {
            more,
            count,
            ..Self::default()
        };
        for entry in entries {
            result.push(entry.live);
        }
        result
    }
}

/// Counts the live keys in a range. Called if the scan stopped early.
pub(crate) type KeyCounter<'a> = dyn FnMut(&KeyRange) -> Result<i64, ScanError> + 'a;

/// Whether the request has no sort order, or asks for ascending key order.
pub(crate) fn is_default_order(request: &RangeRequest) -> bool {
    let order = request.sort_order;
    order == SortOrder::None as i32
        || request.sort_target == SortTarget::Key as i32 && order == SortOrder::Ascend as i32
}

pub(crate) fn has_revision_filters(request: &RangeRequest) -> bool {
    request.min_mod_revision != 0
        || request.max_mod_revision != 0
        || request.min_create_revision != 0
        || request.max_create_revision != 0
}

/// Whether executing the request visits every key in its range.
pub(crate) fn visits_all_keys(request: &RangeRequest) -> bool {
    let is_sorted = request.sort_target != SortTarget::Key as i32
        && request.sort_order != SortOrder::None as i32;
    !request.count_only && (request.limit <= 0 || is_sorted || has_revision_filters(request))
}

/// Executes the request at `revision`, which the caller has checked against the current and compact
/// revisions.
pub(crate) fn execute(
    view: &impl View,
    request: &RangeRequest,
    revision: i64,
    counter: &mut KeyCounter<'_>,
) -> Result<RangeResult, ScanError> {
    let range = KeyRange::new(request.key.clone(), request.range_end.clone());
    if range.is_empty() {
        return Ok(RangeResult::default());
    }
    if request.count_only {
        return Ok(RangeResult {
            count: counter(&range)?,
            ..RangeResult::default()
        });
    }

    let needed = match (
        request.keys_only,
        request.sort_target == SortTarget::Value as i32,
    ) {
        (true, false) => NeededData::KeyOnlyPair,
        (false, false) => NeededData::InlinePair,
        (_, true) => NeededData::Pair,
    };
    let limit = usize::try_from(request.limit).unwrap_or(0);
    let query = Query {
        view,
        request,
        range: &range,
        revision,
        needed,
        limit,
    };

    let descending = request.sort_order == SortOrder::Descend as i32;
    let direction = if descending {
        Direction::Backward
    } else {
        Direction::Forward
    };
    let stop_at_limit = limit > 0 && !has_revision_filters(request);
    let mut result = if request.sort_target == SortTarget::Key as i32 {
        // For descending keys, etcd fetches everything, reverses it and truncates. A reverse scan
        // is equivalent.
        query.collect(direction, stop_at_limit)?
    } else if request.sort_order == SortOrder::None as i32 && stop_at_limit {
        // For a sort target without a sort order, etcd applies the limit in key order first.
        query.limit_then_sort()?
    } else {
        query.sort_then_limit(direction)?
    };

    if result.count < 0 {
        result.count = counter(&range)?;
    }
    let unloaded = std::mem::take(&mut result.unloaded);
    load_pairs(view, &unloaded, |index, pair| {
        result.key_values[index] = pair
    })?;
    if request.keys_only && needed == NeededData::Pair {
        for key_value in &mut result.key_values {
            let fields = encoding::fields(key_value)?;
            *key_value = KeyValueRef {
                value: &[],
                ..fields
            }
            .encode();
        }
    }
    Ok(result)
}

fn passes_filters(live: &LiveKey, request: &RangeRequest) -> bool {
    let within = |number: i64, min: i64, max: i64| {
        (max == 0 || number <= max) && (min == 0 || number >= min)
    };
    within(
        live.revision.main,
        request.min_mod_revision,
        request.max_mod_revision,
    ) && within(
        live.create_revision,
        request.min_create_revision,
        request.max_create_revision,
    )
}

/// A range request and the parameters of its scan.
struct Query<'a, V> {
    view: &'a V,
    request: &'a RangeRequest,
    range: &'a KeyRange,
    revision: i64,
    needed: NeededData,
    /// 0 means unlimited.
    limit: usize,
}

impl<V: View> Query<'_, V> {
    fn retain(&self, live: &LiveKey) {
        self.view.retain(1, live.key_value.0.len());
    }

    /// Collects keys in key order. With `stop_at_limit`, the scan ends at the first key past the
    /// limit and leaves the count unknown (-1). Otherwise it visits and counts every key.
    fn collect(&self, direction: Direction, stop_at_limit: bool) -> Result<RangeResult, ScanError> {
        let Self {
            view,
            request,
            range,
            revision,
            needed,
            limit,
        } = *self;
        let mut result = RangeResult::default();
        let expected_keys = if stop_at_limit {
            limit.saturating_add(1)
        } else {
            0
        };

        scan_live(
            view,
            range,
            direction,
            revision,
            needed,
            expected_keys,
            &mut |live| {
                result.count += 1;
                if !passes_filters(&live, request) {
                    return ControlFlow::Continue(());
                }

                if limit == 0 || result.key_values.len() < limit {
                    self.retain(&live);
                    result.push(live);
                    return ControlFlow::Continue(());
                }
                result.more = true;
                if stop_at_limit {
                    result.count = -1;
                    return ControlFlow::Break(());
                }
                ControlFlow::Continue(())
            },
        )?;
        Ok(result)
    }

    /// Sorts the first `limit` + 1 keys by `sort_target` and truncates to `limit`. As in etcd (see
    /// `rangeLimit`), this drops the last key in sort order, not in key order.
    fn limit_then_sort(&self) -> Result<RangeResult, ScanError> {
        let Self {
            view,
            request,
            range,
            revision,
            needed,
            limit,
        } = *self;

        let mut entries = Vec::new();
        let scan_max = limit.saturating_add(1);
        scan_live(
            view,
            range,
            Direction::Forward,
            revision,
            needed,
            scan_max,
            &mut |live| {
                self.retain(&live);
                entries.push(SortEntry::new(
                    live,
                    entries.len(),
                    Direction::Forward,
                    request,
                ));
                break_if(entries.len() == scan_max)
            },
        )?;

        entries.sort();
        let more = entries.len() > limit;
        let count = if more { -1 } else { entries.len() as i64 };
        entries.truncate(limit);
        Ok(RangeResult::sorted(entries, more, count))
    }

    /// Sorts all keys by `sort_target`. With a limit, a top-k heap keeps only `limit` keys in
    /// memory.
    fn sort_then_limit(&self, sort_direction: Direction) -> Result<RangeResult, ScanError> {
        let Self {
            view,
            request,
            range,
            revision,
            needed,
            limit,
        } = *self;

        let mut count = 0;
        let mut match_count = 0;
        let mut top_k = BinaryHeap::new();
        scan_live(
            view,
            range,
            Direction::Forward,
            revision,
            needed,
            0,
            &mut |live| {
                count += 1;
                if passes_filters(&live, request) {
                    if limit == 0 || top_k.len() < limit {
                        self.retain(&live);
                    }
                    top_k.push(SortEntry::new(live, match_count, sort_direction, request));
                    match_count += 1;
                    if limit > 0 && top_k.len() > limit {
                        top_k.pop();
                    }
                }
                ControlFlow::Continue(())
            },
        )?;

        Ok(RangeResult::sorted(
            top_k.into_sorted_vec(),
            limit > 0 && match_count > limit,
            count,
        ))
    }
}

/// A pair with its sort key. Ties keep their key order.
#[derive(PartialEq, Eq)]
struct SortEntry {
    number: i64,
    value: Bytes,
    position: usize,
    sort_direction: Direction,
    live: LiveKey,
}

impl SortEntry {
    fn new(
        live: LiveKey,
        position: usize,
        sort_direction: Direction,
        request: &RangeRequest,
    ) -> Self {
        let number = match SortTarget::try_from(request.sort_target) {
            Ok(SortTarget::Version) => live.version,
            Ok(SortTarget::Create) => live.create_revision,
            Ok(SortTarget::Mod) => live.revision.main,
            Ok(SortTarget::Key | SortTarget::Value) | Err(_) => 0,
        };
        let value = if request.sort_target == SortTarget::Value as i32 {
            live.value()
        } else {
            Bytes::new()
        };
        Self {
            number,
            value,
            position,
            sort_direction,
            live,
        }
    }
}

impl Ord for SortEntry {
    fn cmp(&self, other: &Self) -> Ordering {
        let ordering = self
            .number
            .cmp(&other.number)
            .then_with(|| self.value.cmp(&other.value));
        match self.sort_direction {
            Direction::Forward => ordering,
            Direction::Backward => ordering.reverse(),
        }
        .then_with(|| self.position.cmp(&other.position))
    }
}

impl PartialOrd for SortEntry {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}
