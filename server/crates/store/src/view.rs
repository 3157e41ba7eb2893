//! The sources of rows for a read, and what reading them costs.

use std::ops::ControlFlow;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use metastore_revision_model::{KeyRange, LatestRow, RecordError, Revision, RevisionRecord};

use crate::budget::{ReadBudget, SHORT_ROWS};
use crate::engine::{Direction, EngineError, LatestVisitor, Row, RowParts, RowVisitor, Table};
use crate::shared::Shared;

/// A point lookup costs as much as scanning this many rows.
pub(crate) const ROWS_PER_LOOKUP: usize = 16;
/// Reading this many value bytes costs as much as scanning one row.
pub(crate) const BYTES_PER_ROW: usize = 256;

/// A source of rows: the engine, with or without uncommitted changes on top.
/// The default methods read the committed rows.
pub(crate) trait View {
    fn shared(&self) -> &Shared;

    /// An upper bound on the revision of any deletion that earlier reads of this view may have
    /// observed.
    fn last_deletion(&self) -> i64 {
        self.shared().last_deletion.load(Ordering::Acquire)
    }

    /// The part of a range in which earlier reads of this view may have missed a key deleted after
    /// `revision`.
    fn deletion_span(&self, range: KeyRange, revision: i64) -> Option<KeyRange> {
        let last_deletion = self.last_deletion();
        if last_deletion <= revision {
            return None;
        }
        self.shared()
            .counts
            .read()
            .recent_changes
            .deletion_span(range, revision, last_deletion)
    }

    fn latest(&self, key: &[u8], parts: RowParts) -> Result<Option<LatestRow>, EngineError> {
        self.shared().engine.get_latest(key, parts)
    }

    fn scan(
        &self,
        range: &KeyRange,
        direction: Direction,
        parts: RowParts,
        visit: &mut LatestVisitor<'_>,
    ) -> Result<(), ScanError> {
        Ok(self
            .shared()
            .engine
            .scan_latest(range, direction, parts, visit)?)
    }

    /// Visits rows of [`Table::DeletedKeys`].
    fn scan_deleted(
        &self,
        lower: &[u8],
        upper: Option<&[u8]>,
        direction: Direction,
        visit: &mut RowVisitor<'_>,
    ) -> Result<(), EngineError> {
        self.shared()
            .engine
            .scan_range(Table::DeletedKeys, lower, upper, direction, visit)
    }

    /// The first row of [`Table::Versions`] at or after each key.
    fn seek_versions(&self, keys: &[Bytes]) -> Result<Vec<Option<Row>>, EngineError> {
        self.shared().engine.seek_rows(Table::Versions, keys)
    }

    fn revisions(
        &self,
        revisions: &[Revision],
    ) -> Result<Vec<Option<(bool, RevisionRecord)>>, EngineError> {
        match revisions {
            [one] => Ok(vec![self.shared().engine.get_revision(*one)?]),
            _ => self.shared().engine.multi_get_revisions(revisions),
        }
    }

    /// Charges the cost of scanning `rows` rows against the budget, if there is one.
    fn charge(&self, rows: usize) -> Result<(), ScanError> {
        match self.budget() {
            Some(budget) if !budget.charge(rows) => Err(ScanError::OverBudget),
            _ => Ok(()),
        }
    }

    /// Records that the read keeps more pairs and bytes in memory.
    fn retain(&self, pairs: usize, bytes: usize) {
        if let Some(budget) = self.budget() {
            budget.retain(pairs, bytes);
        }
    }

    fn budget(&self) -> Option<&ReadBudget<'_>> {
        None
    }
}

impl View for Shared {
    fn shared(&self) -> &Shared {
        self
    }
}

/// The committed rows. A read that exceeds the budget fails with [`ScanError::OverBudget`].
pub(crate) struct BudgetedView<'a> {
    pub shared: &'a Shared,
    pub budget: &'a ReadBudget<'a>,
}

impl View for BudgetedView<'_> {
    fn shared(&self) -> &Shared {
        self.shared
    }

    fn scan(
        &self,
        range: &KeyRange,
        direction: Direction,
        parts: RowParts,
        visit: &mut LatestVisitor<'_>,
    ) -> Result<(), ScanError> {
        self.charge(ROWS_PER_LOOKUP)?;
        let mut charge_result = Ok(());
        let mut visit = |key: &[u8], row| {
            charge_result = self.charge(1 + key.len() / BYTES_PER_ROW);
            if charge_result.is_ok() {
                visit(key, row)
            } else {
                ControlFlow::Break(())
            }
        };
        let engine = &self.shared.engine;
        if !self.budget.is_short() {
            engine.scan_latest(range, direction, parts, &mut visit)?;
        } else if !engine.try_scan_latest(range, direction, parts, SHORT_ROWS as u64, &mut visit)? {
            return Err(ScanError::OverBudget);
        }
        charge_result
    }

    fn budget(&self) -> Option<&ReadBudget<'_>> {
        Some(self.budget)
    }
}

/// Why a scan failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ScanError {
    /// A record or its index row is missing. Either the scan raced with a compaction, or the
    /// history is corrupt.
    #[error("the record of revision {0} is missing from the history")]
    MissingRecord(Revision),
    /// The read needs more work than a [`BudgetedView`] allows.
    #[error("a read needed to scan more data than its limit allows")]
    OverBudget,
    #[error(transparent)]
    Engine(#[from] EngineError),
}

impl From<RecordError> for ScanError {
    fn from(error: RecordError) -> Self {
        Self::Engine(error.into())
    }
}

impl ScanError {
    /// Converts the error of a scan that has no budget and cannot have raced with a compaction.
    pub fn into_engine_error(self) -> EngineError {
        match self {
            Self::Engine(error) => error,
            Self::OverBudget => EngineError::Storage(self.to_string()),
            Self::MissingRecord(_) => EngineError::Corrupt(self.to_string()),
        }
    }
}
