//! Reads a consistent view of the store, for export to another format.

use std::ops::ControlFlow;

use metastore_revision_model::RecordError;

use crate::engine::{EngineError, ReadView, RevisionVisitor, Table, break_if};
use crate::lease_rows::LeaseRecord;
use crate::shared::{GC_PROGRESS_ROW, GcProgress, STATE_ROW, StoreState};

/// The revision counters of a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoreRevisions {
    /// Main revision of the last write.
    pub revision: i64,
    /// The compact revision; -1 if the store was never compacted.
    pub compact_revision: i64,
    /// The revision of the last physically finished compaction, or -1.
    pub finished_compact_revision: i64,
}

impl StoreRevisions {
    /// Reads the counters from a view.
    ///
    /// # Errors
    /// [`EngineError`] if the engine fails or a row is corrupt. Abort the export.
    pub fn from_view(view: &dyn ReadView) -> Result<Self, EngineError> {
        let mut state = StoreState::new();
        let mut gc_progress = GcProgress::new();
        scan_decoded(view, Table::Meta, &mut |key, value| {
            if key == STATE_ROW {
                state = StoreState::decode(value)?;
            } else if key == GC_PROGRESS_ROW {
                gc_progress = GcProgress::decode(value)?;
            }
            Ok(())
        })?;
        Ok(Self {
            revision: state.revision,
            compact_revision: state.compact_revision,
            finished_compact_revision: gc_progress.finished_revision,
        })
    }
}

/// Visits the committed history, ascending.
///
/// # Errors
/// [`EngineError`] if the engine fails or a row is corrupt. Abort the export.
pub fn scan_history(
    view: &dyn ReadView,
    visit: &mut RevisionVisitor<'_>,
) -> Result<(), EngineError> {
    let committed = StoreRevisions::from_view(view)?.revision;
    view.scan_revisions(&mut |revision, tombstone, record| {
        if revision.main > committed {
            return ControlFlow::Break(());
        }
        visit(revision, tombstone, record)
    })
}

/// Visits the leases in the order of their ids.
///
/// # Errors
/// [`EngineError`] if the engine fails or a row is corrupt. Abort the export.
pub fn scan_leases(
    view: &dyn ReadView,
    visit: &mut dyn FnMut(LeaseRecord),
) -> Result<(), EngineError> {
    scan_decoded(view, Table::Lease, &mut |key, value| {
        visit(LeaseRecord::decode(key, value)?);
        Ok(())
    })
}

type Decoder<'a> = dyn FnMut(&[u8], &[u8]) -> Result<(), RecordError> + 'a;

fn scan_decoded(
    view: &dyn ReadView,
    table: Table,
    visit: &mut Decoder<'_>,
) -> Result<(), EngineError> {
    let mut result = Ok(());
    view.scan_rows(table, b"", &mut |key, value| {
        result = visit(key, value);
        break_if(result.is_err())
    })?;
    Ok(result?)
}
