//! The tables of the in-memory engine.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use bytes::Bytes;
use metastore_revision_model::{LatestRow, Revision, RevisionRecord};

use crate::engine::Table;

/// A row's memory overhead: the struct, its share of the tree, and allocation headers.
const ROW_OVERHEAD_BYTES: i64 = 200;

#[derive(Default)]
pub(crate) struct Rows {
    pub latest: BTreeMap<Bytes, LatestRow>,
    pub revisions: BTreeMap<Revision, (bool, RevisionRecord)>,
    pub tables: [BTreeMap<Bytes, Bytes>; Table::ALL.len()],
    /// The sequence numbers of the open views.
    pub views: BTreeSet<u64>,
    /// The sequence number of the most recent view.
    pub last_view: u64,
    /// Records deleted while views were open, each with the sequence number of the newest view at its deletion. Only
    /// that view and older ones still see them.
    pub deferred_deletes: HashMap<Revision, u64>,
}

impl Rows {
    pub fn is_deleted(&self, revision: Revision) -> bool {
        !self.deferred_deletes.is_empty() && self.deferred_deletes.contains_key(&revision)
    }

    pub fn revision(&self, revision: Revision) -> Option<(bool, RevisionRecord)> {
        let (tombstone, record) = self.revisions.get(&revision)?;
        if self.is_deleted(revision) { None } else { Some((*tombstone, record.clone())) }
    }

    pub fn delete_revision(&mut self, revision: Revision) -> Option<RevisionRecord> {
        if !self.views.is_empty() {
            if self.revisions.contains_key(&revision) {
                let last_view = self.last_view;
                self.deferred_deletes.entry(revision).or_insert(last_view);
            }
            return None;
        }
        self.revisions.remove(&revision).map(|(_, record)| record)
    }

    /// Sets or deletes a row of `latest`, and returns the change in memory use. The pair's bytes are shared with the
    /// record and counted there.
    pub fn set_latest(&mut self, key: Bytes, row: Option<LatestRow>) -> i64 {
        let Some(row) = row else {
            return match self.latest.remove(&key) {
                Some(_) => -latest_bytes(&key),
                None => 0,
            };
        };
        if let Some(existing) = self.latest.get_mut(&key) {
            *existing = row;
            return 0;
        }
        // Copy the key: it is a slice of the pair, and would pin the first value forever.
        let size_delta = latest_bytes(&key);
        self.latest.insert(Bytes::copy_from_slice(&key), row);
        size_delta
    }

    pub fn set_row(&mut self, table: Table, key: Bytes, value: Option<Bytes>) -> i64 {
        let row_bytes = |key: &[u8], value: &[u8]| (key.len() + value.len()) as i64;
        let rows = &mut self.tables[table as usize];
        match value {
            Some(value) => {
                let length = row_bytes(&key, &value);
                match rows.insert(key.clone(), value) {
                    Some(old) => length - row_bytes(&key, &old),
                    None => length + ROW_OVERHEAD_BYTES,
                }
            }
            None => match rows.remove(&key) {
                Some(old) => -row_bytes(&key, &old) - ROW_OVERHEAD_BYTES,
                None => 0,
            },
        }
    }

    pub fn bytes(&self) -> i64 {
        let latest: i64 = self.latest.keys().map(|key| latest_bytes(key)).sum();
        let revisions: i64 = self.revisions.values().map(|(_, record)| record_bytes(record)).sum();
        let rows: i64 = self
            .tables
            .iter()
            .flatten()
            .map(|(key, value)| (key.len() + value.len()) as i64 + ROW_OVERHEAD_BYTES)
            .sum();
        latest + revisions + rows
    }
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
        assert!(Table::ALL[index] as usize == index, "Table::ALL is in the order of the enum");
        index += 1;
    }
};
