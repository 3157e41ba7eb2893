//! Reading the state of the store at a revision, over rows that may be newer.
//!
//! A row of `latest` that is not newer than the revision is the result; from a newer one the
//! `previous` pointers lead to it.

use std::ops::ControlFlow;

use bytes::Bytes;
use metastore_proto::EncodedKeyValue;
use metastore_revision_model::{KeyRange, LatestRow, RangeEnd, Revision, RevisionRecord};

use crate::encoding::{self, Fields};
use crate::engine::{Direction, EngineError, LatestVisitor, RowParts};
use crate::history_index;
use crate::shared::Shared;

/// Keys that a scan collects before it looks up what is not in the rows themselves. Bounds the
/// memory of a long scan and makes its look-ups one multi-get.
const SCAN_CHUNK_KEYS: usize = 1024;

/// Records that a reader walks back before it looks into the history index, which costs as much as a few steps.
const WALKED_RECORDS: u32 = 16;

/// Where rows come from: the engine alone, or the engine under uncommitted changes.
pub(crate) trait View {
    /// Tombstones below this revision may have been deleted from the history.
    fn collected_below(&self) -> i64;

    /// The oldest record of the key in the history index that is newer than `main`.
    fn first_indexed_after(&self, key: &[u8], main: i64) -> Result<Option<Revision>, EngineError>;

    fn latest(&self, key: &[u8], parts: RowParts) -> Result<Option<LatestRow>, EngineError>;

    fn scan(
        &self,
        range: &KeyRange,
        direction: Direction,
        parts: RowParts,
        visit: &mut LatestVisitor<'_>,
    ) -> Result<(), EngineError>;

    fn revisions(
        &self,
        revisions: &[Revision],
    ) -> Result<Vec<Option<(bool, RevisionRecord)>>, EngineError>;
}

impl View for Shared {
    fn collected_below(&self) -> i64 {
        self.compact_revision()
    }

    fn first_indexed_after(&self, key: &[u8], main: i64) -> Result<Option<Revision>, EngineError> {
        history_index::first_after(&*self.engine, key, main)
    }

    fn latest(&self, key: &[u8], parts: RowParts) -> Result<Option<LatestRow>, EngineError> {
        self.engine.get_latest(key, parts)
    }

    fn scan(
        &self,
        range: &KeyRange,
        direction: Direction,
        parts: RowParts,
        visit: &mut LatestVisitor<'_>,
    ) -> Result<(), EngineError> {
        self.engine.scan_latest(range, direction, parts, visit)
    }

    fn revisions(
        &self,
        revisions: &[Revision],
    ) -> Result<Vec<Option<(bool, RevisionRecord)>>, EngineError> {
        match revisions {
            [one] => Ok(vec![self.engine.get_revision(*one)?]),
            _ => self.engine.multi_get_revisions(revisions),
        }
    }
}

/// Why a scan has no result.
#[derive(Debug)]
pub(crate) enum ScanError {
    /// A record that a `previous` pointer names is not there: compaction passed the revision while
    /// the scan ran, or, if it did not, the history is damaged.
    Gone(Revision),
    /// The engine failed.
    Engine(EngineError),
}

impl From<EngineError> for ScanError {
    fn from(error: EngineError) -> Self {
        Self::Engine(error)
    }
}

impl From<metastore_revision_model::RecordError> for ScanError {
    fn from(error: metastore_revision_model::RecordError) -> Self {
        Self::Engine(error.into())
    }
}

impl ScanError {
    /// The error of a scan that no compaction can have disturbed.
    pub fn into_engine_error(self) -> EngineError {
        match self {
            Self::Engine(error) => error,
            Self::Gone(revision) => EngineError::Storage(format!(
                "the record of revision {revision} is missing from the history: replace this member, or restore a \
                 snapshot; keep its data directory until then"
            )),
        }
    }
}

/// Data that a reader needs of each live key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NeededData {
    /// That it is there.
    Existence,
    /// Versions, revisions, lease; no pair.
    Metadata,
    /// Metadata, and a pair without value and lease, as etcd returns `keys_only` from its index.
    KeyOnlyPair,
    /// Metadata and the stored pair.
    Pair,
}

/// A key that is live at the revision that is read.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LiveKey {
    pub create_revision: i64,
    pub mod_revision: i64,
    pub version: i64,
    pub lease: i64,
    /// Set for [`NeededData::KeyOnlyPair`] and [`NeededData::Pair`].
    pub key_value: EncodedKeyValue,
}

impl LiveKey {
    /// The value; empty unless the pair was wanted.
    pub fn value(&self) -> Bytes {
        match encoding::fields(&self.key_value) {
            Ok(fields) => self.key_value.0.slice_ref(fields.value),
            Err(_) => Bytes::new(),
        }
    }
}

/// A live key, or the record that shows whether it is live.
struct Slot {
    live: LiveKey,
    pending: Option<Revision>,
    /// Records that were newer than the revision.
    walked: u32,
}

/// The state of one key.
pub(crate) fn get_live(
    view: &impl View,
    key: &[u8],
    revision: i64,
    want: NeededData,
) -> Result<Option<LiveKey>, ScanError> {
    let Some(row) = view.latest(key, parts(want))? else {
        return Ok(None);
    };
    let Some(slot) = classify(key, row, revision, want) else {
        return Ok(None);
    };
    let mut slots = vec![slot];
    resolve(view, &mut slots, revision, want)?;
    Ok(slots.pop().map(|slot| slot.live))
}

/// Visits every key of the range that is live at `revision`, in order. `expected` is how many keys
/// the visitor will take before it breaks, 0 when it takes all.
pub(crate) fn scan_live(
    view: &impl View,
    range: &KeyRange,
    direction: Direction,
    revision: i64,
    want: NeededData,
    expected: usize,
    visit: &mut dyn FnMut(LiveKey) -> ControlFlow<()>,
) -> Result<(), ScanError> {
    if range.is_single() {
        if let Some(live) = get_live(view, &range.start, revision, want)? {
            let _ = visit(live);
        }
        return Ok(());
    }
    let chunk_keys = match expected {
        0 => SCAN_CHUNK_KEYS,
        expected => expected.min(SCAN_CHUNK_KEYS),
    };
    let mut range = range.clone();
    let mut slots = Vec::new();
    loop {
        let mut resume_at: Option<Vec<u8>> = None;
        let mut stopped = false;
        view.scan(&range, direction, parts(want), &mut |key, row| {
            match classify(key, row, revision, want) {
                None => return ControlFlow::Continue(()),
                // Existence has no order, so that a count needs no memory.
                Some(slot) if want == NeededData::Existence && slot.pending.is_none() => {
                    stopped = visit(slot.live).is_break();
                    return match stopped {
                        true => ControlFlow::Break(()),
                        false => ControlFlow::Continue(()),
                    };
                }
                Some(slot) => slots.push(slot),
            }
            if slots.len() < chunk_keys {
                return ControlFlow::Continue(());
            }
            resume_at = Some(key.to_vec());
            ControlFlow::Break(())
        })?;
        if stopped {
            return Ok(());
        }
        resolve(view, &mut slots, revision, want)?;
        for slot in slots.drain(..) {
            if visit(slot.live).is_break() {
                return Ok(());
            }
        }
        match resume_at {
            None => return Ok(()),
            Some(key) => range = rest_of(&range, direction, key),
        }
    }
}

/// How many keys of the range are live at `revision`, by visiting them.
pub(crate) fn count_live(
    view: &impl View,
    range: &KeyRange,
    revision: i64,
) -> Result<i64, ScanError> {
    let mut count = 0;
    scan_live(view, range, Direction::Forward, revision, NeededData::Existence, 0, &mut |_| {
        count += 1;
        ControlFlow::Continue(())
    })?;
    Ok(count)
}

/// The rest of the range behind `key`.
pub(crate) fn rest_of(range: &KeyRange, direction: Direction, mut key: Vec<u8>) -> KeyRange {
    match direction {
        Direction::Forward => {
            key.push(0);
            KeyRange { start: key.into(), end: range.end.clone() }
        }
        Direction::Backward => {
            KeyRange { start: range.start.clone(), end: RangeEnd::Before(key.into()) }
        }
    }
}

fn parts(want: NeededData) -> RowParts {
    match want {
        NeededData::Pair => RowParts::All,
        NeededData::Existence | NeededData::Metadata | NeededData::KeyOnlyPair => {
            RowParts::Metadata
        }
    }
}

/// The state of a row's key at `revision`; `None`: the key is not live then.
fn classify(key: &[u8], row: LatestRow, revision: i64, want: NeededData) -> Option<Slot> {
    let pending =
        |pending| Some(Slot { live: LiveKey::default(), pending: Some(pending), walked: 0 });
    if row.revision.main > revision {
        return match row.previous.is_none() {
            true => None,
            false => pending(row.previous),
        };
    }
    if row.tombstone {
        return None;
    }
    let key_value = match (want, row.key_value) {
        (NeededData::Existence | NeededData::Metadata, _) => EncodedKeyValue::default(),
        (NeededData::KeyOnlyPair, _) => Fields {
            key,
            create_revision: row.create_revision,
            mod_revision: row.revision.main,
            version: row.version,
            ..Fields::default()
        }
        .encode(),
        (NeededData::Pair, Some(key_value)) => key_value,
        (NeededData::Pair, None) => return pending(row.revision),
    };
    Some(Slot {
        live: LiveKey {
            create_revision: row.create_revision,
            mod_revision: row.revision.main,
            version: row.version,
            lease: row.lease,
            key_value,
        },
        pending: None,
        walked: 0,
    })
}

/// Follows the pending records, one multi-get for each step back, and drops the keys that were not
/// live at `revision`.
fn resolve(
    view: &impl View,
    slots: &mut Vec<Slot>,
    revision: i64,
    want: NeededData,
) -> Result<(), ScanError> {
    loop {
        let wanted: Vec<Revision> = slots.iter().filter_map(|slot| slot.pending).collect();
        if wanted.is_empty() {
            return Ok(());
        }
        let mut records = wanted.iter().zip(view.revisions(&wanted)?);
        let mut failure = None;
        slots.retain_mut(|slot| {
            if slot.pending.is_none() || failure.is_some() {
                return true;
            }
            let (at, record) = records.next().expect("one record for each pending slot");
            match step(view, slot, *at, record, revision, want) {
                Ok(keep) => keep,
                Err(error) => {
                    failure = Some(error);
                    true
                }
            }
        });
        if let Some(error) = failure {
            return Err(error);
        }
    }
}

/// An older record of the same key from which the way to `revision` is short, whatever lies between.
fn far_before(
    view: &impl View,
    record: &RevisionRecord,
    revision: i64,
) -> Result<Revision, ScanError> {
    let key = encoding::fields(&record.key_value)?.key;
    let indexed = view.first_indexed_after(key, revision)?;
    // The index may have nothing older: the records are few, or older than the index itself.
    Ok(indexed.map_or(record.previous, |indexed| indexed.min(record.previous)))
}

/// Looks at the record `at`; returns whether the key may still be live.
fn step(
    view: &impl View,
    slot: &mut Slot,
    at: Revision,
    record: Option<(bool, RevisionRecord)>,
    revision: i64,
    want: NeededData,
) -> Result<bool, ScanError> {
    let Some((tombstone, record)) = record else {
        // Records that were live at the compact revision are kept, so this was a tombstone: the key
        // was written again before the compaction, and that record still names it.
        return match at.main <= revision && at.main < view.collected_below() {
            true => Ok(false),
            false => Err(ScanError::Gone(at)),
        };
    };
    if at.main > revision {
        slot.walked += 1;
        let before = match slot.walked {
            WALKED_RECORDS => far_before(view, &record, revision)?,
            _ => record.previous,
        };
        slot.pending = Some(before);
        return Ok(!before.is_none());
    }
    slot.pending = None;
    if tombstone {
        return Ok(false);
    }
    let fields = encoding::fields(&record.key_value)?;
    slot.live = LiveKey {
        create_revision: fields.create_revision,
        mod_revision: fields.mod_revision,
        version: fields.version,
        lease: fields.lease,
        key_value: match want {
            NeededData::Existence | NeededData::Metadata => EncodedKeyValue::default(),
            NeededData::KeyOnlyPair => Fields { value: &[], lease: 0, ..fields }.encode(),
            NeededData::Pair => record.key_value,
        },
    };
    Ok(true)
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::sync::Arc;

    use metastore_proto::etcdserverpb::PutRequest;
    use metastore_proto::internal::Command;
    use metastore_proto::internal::command::Request;

    use super::*;
    use crate::overlay::Overlay;
    use crate::{MemoryEngine, StoreOptions, open};

    /// Counts the records that are read.
    struct CountingView<'a> {
        inner: &'a Overlay,
        records: Cell<usize>,
    }

    impl View for CountingView<'_> {
        fn collected_below(&self) -> i64 {
            self.inner.collected_below()
        }

        fn first_indexed_after(
            &self,
            key: &[u8],
            main: i64,
        ) -> Result<Option<Revision>, EngineError> {
            self.inner.first_indexed_after(key, main)
        }

        fn latest(&self, key: &[u8], parts: RowParts) -> Result<Option<LatestRow>, EngineError> {
            self.inner.latest(key, parts)
        }

        fn scan(
            &self,
            range: &KeyRange,
            direction: Direction,
            parts: RowParts,
            visit: &mut LatestVisitor<'_>,
        ) -> Result<(), EngineError> {
            self.inner.scan(range, direction, parts, visit)
        }

        fn revisions(
            &self,
            revisions: &[Revision],
        ) -> Result<Vec<Option<(bool, RevisionRecord)>>, EngineError> {
            self.records.update(|records| records + revisions.len());
            self.inner.revisions(revisions)
        }
    }

    #[test]
    fn the_way_to_an_old_revision_does_not_grow_with_the_history() {
        const REVISIONS: i64 = 20_000;
        let engine = Arc::new(MemoryEngine::new());
        let (mut applier, _) = open(engine, StoreOptions::default()).unwrap();
        for _ in 1..REVISIONS {
            let put = PutRequest { key: "k".into(), ..PutRequest::default() };
            let command = Command { request: Some(Request::Put(put)), ..Command::default() };
            applier.execute(&command, 1).unwrap().unwrap();
        }
        applier.commit().unwrap();
        let view = CountingView { inner: &applier.overlay, records: Cell::new(0) };
        let mut sum = 0;
        for revision in 2..=REVISIONS {
            view.records.set(0);
            let found = get_live(&view, b"k", revision, NeededData::Pair).unwrap();
            assert_eq!(found.map(|live| live.mod_revision), Some(revision));
            let records = view.records.get();
            assert!(records < 500, "{records} records for revision {revision}");
            sum += records;
        }
        assert!(sum < 70 * REVISIONS as usize, "{sum} records in all");
    }
}
