//! The tables of the in-memory engine.

use std::collections::{BTreeMap, HashMap};
use std::ops::Bound;

use bytes::Bytes;
use metastore_revision_model::{LatestRow, Revision, RevisionRecord};

use crate::engine::{DeletedRange, Table};

/// A row's memory overhead: the struct, its share of the tree, and allocation headers.
const ROW_OVERHEAD_BYTES: i64 = 200;

#[derive(Default)]
pub(crate) struct Rows {
    pub latest: BTreeMap<Bytes, LatestRow>,
    pub revisions: BTreeMap<Revision, (bool, RevisionRecord)>,
    pub tables: [BTreeMap<Bytes, Bytes>; Table::ALL.len()],
    /// The sequence numbers of the open views (point-in-time readers), each with the newest record
    /// that it sees.
    pub views: BTreeMap<u64, Revision>,
    /// The sequence number of the most recent view.
    pub last_view: u64,
    /// Records deleted while views were open, each with the sequence number of the newest view at
    /// its deletion. Only that view and older ones still see the record.
    pub deferred_deletes: HashMap<Revision, u64>,
}

impl Rows {
    fn is_deleted(&self, revision: Revision) -> bool {
        !self.deferred_deletes.is_empty() && self.deferred_deletes.contains_key(&revision)
    }

    pub fn get_revision(&self, revision: Revision) -> Option<(bool, RevisionRecord)> {
        let (tombstone, record) = self.revisions.get(&revision)?;
        if self.is_deleted(revision) {
            None
        } else {
            Some((*tombstone, record.clone()))
        }
    }

    /// Scans at most `limit` records up to `to`, and appends those that `view` sees to `chunk`.
    /// Returns the last revision scanned if there may be more.
    pub fn copy_records(
        &self,
        view: u64,
        from: Bound<Revision>,
        to: Revision,
        limit: usize,
        chunk: &mut Vec<(Revision, bool, RevisionRecord)>,
    ) -> Option<Revision> {
        let mut in_range = self.revisions.range((from, Bound::Included(to)));
        let mut last = None;
        for (revision, (tombstone, record)) in in_range.by_ref().take(limit) {
            last = Some(*revision);
            if self
                .deferred_deletes
                .get(revision)
                .is_none_or(|last_view| *last_view >= view)
            {
                chunk.push((*revision, *tombstone, record.clone()));
            }
        }
        let has_more = in_range.next().is_some();
        if has_more { last } else { None }
    }

    pub fn delete_revision(&mut self, revision: Revision) -> Option<RevisionRecord> {
        if self.views.values().rev().any(|newest| *newest >= revision) {
            if self.revisions.contains_key(&revision) {
                let last_view = self.last_view;
                self.deferred_deletes.entry(revision).or_insert(last_view);
            }
            return None;
        }
        self.revisions.remove(&revision).map(|(_, record)| record)
    }

    /// Sets or deletes a row of `latest`, and returns the change in memory use. The key-value
    /// pair's bytes are shared with the record and counted there.
    pub fn set_latest(&mut self, key: Bytes, row: Option<LatestRow>) -> i64 {
        let Some(row) = row else {
            return self.latest.remove(&key).map_or(0, |_| -latest_bytes(&key));
        };
        if let Some(existing) = self.latest.get_mut(&key) {
            *existing = row;
            return 0;
        }
        // Copy the key: it is a slice of the key-value pair, and would keep the key's first value
        // in memory forever.
        let size_delta = latest_bytes(&key);
        self.latest.insert(Bytes::copy_from_slice(&key), row);
        size_delta
    }

    pub fn set_row(&mut self, table: Table, key: Bytes, value: Option<Bytes>) -> i64 {
        let added = value.as_ref().map_or(0, |value| row_bytes(&key, value));
        let rows = &mut self.tables[table as usize];
        let old = match value {
            Some(value) => rows.insert(key.clone(), value),
            None => rows.remove(&key),
        };
        added - old.map_or(0, |old| row_bytes(&key, &old))
    }

    /// Returns the change in memory use.
    pub fn delete_range(&mut self, range: DeletedRange) -> i64 {
        let rows = &mut self.tables[range.table as usize];
        let deleted = rows.extract_if(range.first..=range.last, |_, _| true);
        deleted.map(|(key, value)| -row_bytes(&key, &value)).sum()
    }

    pub fn bytes(&self) -> i64 {
        let latest: i64 = self.latest.keys().map(|key| latest_bytes(key)).sum();
        let revisions: i64 = self
            .revisions
            .values()
            .map(|(_, record)| record_bytes(record))
            .sum();
        let rows: i64 = self
            .tables
            .iter()
            .flatten()
            .map(|(key, value)| row_bytes(key, value))
            .sum();
        latest + revisions + rows
    }
}

fn row_bytes(key: &[u8], value: &[u8]) -> i64 {
    (key.len() + value.len()) as i64 + ROW_OVERHEAD_BYTES
}

fn latest_bytes(key: &[u8]) -> i64 {
    key.len() as i64 + ROW_OVERHEAD_BYTES
}

pub(crate) fn record_bytes(record: &RevisionRecord) -> i64 {
    record.key_value.0.len() as i64 + ROW_OVERHEAD_BYTES
}

const _: () = {
    // `tables` is indexed by `Table as usize`.
    let mut index = 0;
    while index < Table::ALL.len() {
        assert!(
            Table::ALL[index] as usize == index,
            "Table::ALL is in the order of the enum"
        );
        index += 1;
    }
};
