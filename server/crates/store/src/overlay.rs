//! Uncommitted writes, layered over the engine.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use metastore_revision_model::{KeyRange, LatestRow, Revision, RevisionRecord, prefix_end};

use crate::engine::{
    DeletedRange, Direction, EngineError, LatestVisitor, Row, RowParts, RowVisitor, Table,
    WriteBatch,
};
use crate::lease_rows;
use crate::shared::Shared;
use crate::spill::SPILLED_ROW;
use crate::view::{ScanError, View};

/// A key that uncommitted commands changed.
pub(crate) struct ChangedKey {
    /// The key's newest row. On commit, a tombstone becomes a deletion from `latest`.
    pub row: LatestRow,
    /// Whether the key was live before the first of these commands.
    pub was_live: bool,
}

/// All committed keys of one lease in `first..=last`.
pub(crate) struct DetachedKeys {
    pub first: Bytes,
    pub last: Bytes,
    /// How many of them have no row in the overlay.
    pub count: u64,
}

/// The writes of the next batch. Reads merge them with the engine, so that each command sees the
/// earlier ones.
pub(crate) struct Overlay {
    shared: Arc<Shared>,
    /// The last revision committed to the engine.
    pub committed_revision: i64,
    /// An upper bound on the revision of the most recent deletion.
    pub last_deletion: i64,
    /// Whether uncommitted deletions were [spilled](crate::spill): written to the engine early, to
    /// save memory.
    pub has_spilled: bool,
    pub keys: BTreeMap<Bytes, ChangedKey>,
    /// New records, in the order of their revisions.
    pub history: Vec<(Revision, bool, RevisionRecord)>,
    pub rows: BTreeMap<(Table, Bytes), Option<Bytes>>,
    /// Deleted ranges of [`Table::LeaseKeys`], by their first row key. `rows` overrides them.
    detached: BTreeMap<Bytes, DeletedRange>,
}

impl Overlay {
    pub fn new(shared: Arc<Shared>) -> Self {
        Self {
            committed_revision: shared.revision(),
            last_deletion: shared.revision(),
            has_spilled: false,
            shared,
            keys: BTreeMap::new(),
            history: Vec::new(),
            rows: BTreeMap::new(),
            detached: BTreeMap::new(),
        }
    }

    /// One record of the history, committed or not.
    pub fn get_revision(
        &self,
        revision: Revision,
    ) -> Result<Option<(bool, RevisionRecord)>, EngineError> {
        if revision.main > self.committed_revision
            && let Ok(index) = self
                .history
                .binary_search_by_key(&revision, |(at, _, _)| *at)
        {
            let (_, tombstone, record) = &self.history[index];
            return Ok(Some((*tombstone, record.clone())));
        }
        self.shared.engine.get_revision(revision)
    }

    pub fn set_row(&mut self, table: Table, key: Bytes, value: Option<Bytes>) {
        self.rows.insert((table, key), value);
    }

    /// Detaches keys from their leases, with memory for each lease instead of each key.
    pub fn detach_keys(&mut self, leases: BTreeMap<i64, DetachedKeys>) {
        for (id, keys) in leases {
            let first = lease_rows::attachment_row_key(id, &keys.first);
            if keys.count == 1 {
                self.set_row(Table::LeaseKeys, first, None);
                continue;
            }
            let range = DeletedRange {
                table: Table::LeaseKeys,
                first: first.clone(),
                last: lease_rows::attachment_row_key(id, &keys.last),
                rows: keys.count,
            };
            self.detached.insert(first, range);
        }
    }

    /// Visits the keys of a lease at or after `from`, ascending.
    pub fn scan_lease_keys(
        &self,
        id: i64,
        from: &[u8],
        visit: &mut dyn FnMut(&[u8]) -> ControlFlow<()>,
    ) -> Result<(), EngineError> {
        let prefix = lease_rows::attachment_row_key(id, b"");
        let lower = lease_rows::attachment_row_key(id, from);
        let upper = Some(prefix_end(&prefix)).filter(|end| end[..] != *b"\0");

        // The ranges may overlap.
        let mut ranges = self
            .detached
            .range(prefix.clone()..)
            .map(|(_, it)| it)
            .peekable();
        let mut detached_up_to: &[u8] = b"";
        let mut is_attached = |row_key: &[u8]| {
            while let Some(range) = ranges.next_if(|range| range.first <= row_key) {
                detached_up_to = detached_up_to.max(&range.last);
            }
            row_key > detached_up_to
        };

        let changed = self.rows.range((Table::LeaseKeys, lower.clone())..);
        let changed = changed
            .take_while(|((table, key), _)| *table == Table::LeaseKeys && key.starts_with(&prefix))
            .map(|((_, key), value)| (&key[..], value.is_some()));
        let mut result = Ok(());
        merge(
            changed,
            Direction::Forward,
            |visit| {
                self.shared.engine.scan_range(
                    Table::LeaseKeys,
                    &lower,
                    upper.as_deref(),
                    Direction::Forward,
                    &mut |row_key, _| visit(row_key, is_attached(row_key)),
                )
            },
            &mut |row_key, is_attached| match lease_rows::attached_key(row_key) {
                Ok(key) if is_attached => visit(key),
                Ok(_) => ControlFlow::Continue(()),
                Err(error) => {
                    result = Err(error);
                    ControlFlow::Break(())
                }
            },
        )?;
        Ok(result?)
    }

    /// The rows whose keys start with `prefix`, in the order of their keys.
    pub fn scan_rows(
        &self,
        table: Table,
        prefix: &[u8],
    ) -> Result<Vec<(Bytes, Bytes)>, EngineError> {
        assert_ne!(
            table,
            Table::LeaseKeys,
            "only `scan_lease_keys` hides detached keys"
        );
        let mut merged = BTreeMap::new();
        self.shared
            .engine
            .scan_rows(table, prefix, &mut |key, value| {
                merged.insert(Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
                ControlFlow::Continue(())
            })?;
        let from = (table, Bytes::copy_from_slice(prefix));
        for ((_, key), value) in self
            .rows
            .range(from..)
            .take_while(|((row_table, key), _)| *row_table == table && key.starts_with(prefix))
        {
            match value {
                Some(value) => merged.insert(key.clone(), value.clone()),
                None => merged.remove(key),
            };
        }
        Ok(merged.into_iter().collect())
    }

    /// Visits the newest rows of a range, with the tombstones of uncommitted deletions.
    pub fn scan_latest(
        &self,
        range: &KeyRange,
        direction: Direction,
        parts: RowParts,
        visit: &mut LatestVisitor<'_>,
    ) -> Result<(), EngineError> {
        let changed = self.changed_keys(range, direction);
        merge(
            changed.map(|(key, changed)| (&key[..], changed.row.clone())),
            direction,
            |visit| {
                self.shared
                    .engine
                    .scan_latest(range, direction, parts, visit)
            },
            visit,
        )
    }

    /// The uncommitted rows of a history index table. Commands add such rows, but never delete
    /// them.
    fn index_rows<'a>(
        &'a self,
        table: Table,
        lower: &[u8],
        upper: Option<&'a [u8]>,
    ) -> impl Iterator<Item = (&'a Bytes, &'a Bytes)> + use<'a> {
        self.rows
            .range((table, Bytes::copy_from_slice(lower))..)
            .take_while(move |((row_table, key), _)| {
                *row_table == table && upper.is_none_or(|upper| key[..] < *upper)
            })
            .filter_map(|((_, key), value)| Some((key, value.as_ref()?)))
    }

    /// The net change in the number of live keys in the range since the last commit.
    pub fn live_key_delta(&self, range: &KeyRange) -> i64 {
        self.changed_keys(range, Direction::Forward)
            .map(|(_, changed)| i64::from(!changed.row.tombstone) - i64::from(changed.was_live))
            .sum()
    }

    pub fn take_batch(&mut self) -> WriteBatch {
        if std::mem::take(&mut self.has_spilled) {
            self.set_row(Table::Meta, SPILLED_ROW, None);
        }
        let keys = std::mem::take(&mut self.keys);
        let rows = std::mem::take(&mut self.rows);
        WriteBatch {
            latest: keys
                .into_iter()
                .filter(|(_, changed)| changed.was_live || !changed.row.tombstone)
                .map(|(key, changed)| (key, Some(changed.row).filter(|row| !row.tombstone)))
                .collect(),
            put_revisions: std::mem::take(&mut self.history),
            delete_revisions: Vec::new(),
            delete_ranges: std::mem::take(&mut self.detached).into_values().collect(),
            rows: rows
                .into_iter()
                .map(|((table, key), value)| (table, key, value))
                .collect(),
        }
    }

    fn changed_keys<'a>(
        &'a self,
        range: &KeyRange,
        direction: Direction,
    ) -> Box<dyn Iterator<Item = (&'a Bytes, &'a ChangedKey)> + 'a> {
        if range.is_empty() || self.keys.is_empty() {
            return Box::new(std::iter::empty());
        }
        let keys = self.keys.range(range.to_bounds());
        match direction {
            Direction::Forward => Box::new(keys),
            Direction::Backward => Box::new(keys.rev()),
        }
    }
}

type Visitor<'a, T> = dyn FnMut(&[u8], T) -> ControlFlow<()> + 'a;

/// Merges the rows of `scan` with the `newer` ones, in order. For equal keys, the newer row wins.
fn merge<'a, T>(
    newer: impl Iterator<Item = (&'a [u8], T)>,
    direction: Direction,
    scan: impl FnOnce(&mut Visitor<'_, T>) -> Result<(), EngineError>,
    visit: &mut Visitor<'_, T>,
) -> Result<(), EngineError> {
    let mut newer = newer.peekable();
    let mut flow = ControlFlow::Continue(());
    let mut visit_up_to = |key: &[u8], row: T| {
        while let Some((newer_key, row)) =
            newer.next_if(|(newer_key, _)| direction.precedes(newer_key, key))
        {
            visit(newer_key, row)?;
        }
        visit(
            key,
            newer
                .next_if(|(newer_key, _)| *newer_key == key)
                .map_or(row, |(_, row)| row),
        )
    };
    scan(&mut |key, row| {
        flow = visit_up_to(key, row);
        flow
    })?;
    if flow.is_continue() {
        let _ = newer.try_for_each(|(key, row)| visit(key, row));
    }
    Ok(())
}

impl View for Overlay {
    fn shared(&self) -> &Shared {
        &self.shared
    }

    fn last_deletion(&self) -> i64 {
        self.last_deletion
    }

    fn deletion_span(&self, range: KeyRange, revision: i64) -> Option<KeyRange> {
        (self.last_deletion > revision).then_some(range)
    }

    fn latest(&self, key: &[u8], parts: RowParts) -> Result<Option<LatestRow>, EngineError> {
        match self.keys.get(key) {
            Some(changed) => Ok(Some(changed.row.clone())),
            None => self.shared.engine.get_latest(key, parts),
        }
    }

    fn scan(
        &self,
        range: &KeyRange,
        direction: Direction,
        parts: RowParts,
        visit: &mut LatestVisitor<'_>,
    ) -> Result<(), ScanError> {
        Ok(self.scan_latest(range, direction, parts, visit)?)
    }

    fn scan_deleted(
        &self,
        lower: &[u8],
        upper: Option<&[u8]>,
        direction: Direction,
        visit: &mut RowVisitor<'_>,
    ) -> Result<(), EngineError> {
        let rows = self.index_rows(Table::DeletedKeys, lower, upper);
        let mut rows: Vec<_> = rows.map(|(key, value)| (&key[..], value.clone())).collect();
        if direction == Direction::Backward {
            rows.reverse();
        }
        merge(
            rows.into_iter(),
            direction,
            |visit| {
                self.shared
                    .scan_deleted(lower, upper, direction, &mut |key, value| {
                        visit(key, Bytes::copy_from_slice(value))
                    })
            },
            &mut |key, value| visit(key, &value),
        )
    }

    fn seek_versions(&self, keys: &[Bytes]) -> Result<Vec<Option<Row>>, EngineError> {
        let earliest_row = |(key, committed): (&Bytes, Option<Row>)| {
            let uncommitted = self.index_rows(Table::Versions, key, None).next();
            let uncommitted = uncommitted.map(|(key, value)| (key.clone(), value.clone()));
            committed.into_iter().chain(uncommitted).min()
        };
        Ok(keys
            .iter()
            .zip(self.shared.seek_versions(keys)?)
            .map(earliest_row)
            .collect())
    }

    fn revisions(
        &self,
        revisions: &[Revision],
    ) -> Result<Vec<Option<(bool, RevisionRecord)>>, EngineError> {
        revisions
            .iter()
            .map(|revision| self.get_revision(*revision))
            .collect()
    }
}
