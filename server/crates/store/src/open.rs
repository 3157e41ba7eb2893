//! Opens a store.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64};

use bytes::Bytes;
use metastore_revision_model::Revision;
use parking_lot::{Mutex, RwLock};

use crate::applier::Applier;
use crate::engine::{EngineError, SharedEngine, Table};
use crate::garbage::GcState;
use crate::key_counts::KeyCounts;
use crate::lease_rows;
use crate::reader::Reader;
use crate::shared::{GC_PROGRESS_ROW, GcProgress, STATE_ROW, Shared, StoreOptions, StoreState};
use crate::spill;

/// Opens the store in `engine`, which may be empty.
///
/// # Errors
/// [`EngineError`] if the engine fails or its rows are inconsistent. The member must not start.
pub fn open(engine: SharedEngine, options: StoreOptions) -> Result<(Applier, Reader), EngineError> {
    let state = match engine.get_row(Table::Meta, &STATE_ROW)? {
        Some(stored) => StoreState::decode(&stored)?,
        None => StoreState::new(),
    };
    let gc_progress = match engine.get_row(Table::Meta, &GC_PROGRESS_ROW)? {
        Some(stored) => GcProgress::decode(&stored)?,
        None => GcProgress::new(),
    };

    spill::roll_back(&*engine, state.revision)?;
    check_state(&engine, &state, &gc_progress)?;
    let (counts, counts_are_complete) = load_counts(&engine, state.revision)?;
    let mut leases = BTreeMap::new();
    lease_rows::for_each_lease(&*engine, |lease| {
        leases.insert(lease.id, lease);
    })?;

    let shared = Arc::new(Shared {
        engine,
        counts: RwLock::new(counts),
        revision: AtomicI64::new(state.revision),
        compact_revision: AtomicI64::new(state.compact_revision),
        finished_compact_revision: AtomicI64::new(gc_progress.finished_revision),
        last_deletion: AtomicI64::new(state.revision),
        preload_prev_kv: AtomicBool::new(false),
        bytes_added: AtomicI64::new(state.bytes_added),
        bytes_removed: AtomicI64::new(gc_progress.bytes_removed),
        garbage: Mutex::new(GcState {
            sizes_bytes_max: options.metadata_cache_bytes / 2,
            window: None,
        }),
        counters: options.counters.clone(),
    });
    shared.report_size();

    let mut applier = Applier::new(shared.clone(), state, leases, &options);
    if !counts_are_complete {
        applier.rebuild_key_counts()?;
    }
    Ok((applier, Reader::new(shared)))
}

fn check_state(
    engine: &SharedEngine,
    state: &StoreState,
    gc_progress: &GcProgress,
) -> Result<(), EngineError> {
    let mut future_revision = None;
    let from = Revision::new(state.revision + 1, 0);
    let to = Revision::new(i64::MAX, i64::MAX);
    engine.scan_revisions(from, to, &mut |revision, _, _| {
        future_revision = Some(revision);
        ControlFlow::Break(())
    })?;

    let corrupt = |what: String| {
        Err(EngineError::Corrupt(format!(
            "the store is damaged: {what}"
        )))
    };
    if let Some(future_revision) = future_revision {
        return corrupt(format!(
            "the history contains revision {future_revision}, but the current revision is {}",
            state.revision
        ));
    }

    if state.compact_revision > state.revision
        || gc_progress.finished_revision > state.compact_revision
    {
        return corrupt(format!(
            "inconsistent revisions: compact revision {}, finished compaction {}, current revision {}",
            state.compact_revision, gc_progress.finished_revision, state.revision
        ));
    }
    Ok(())
}

/// Loads the key counts. The flag is false if they are missing or malformed, and must be rebuilt
/// from the keys.
fn load_counts(engine: &SharedEngine, revision: i64) -> Result<(KeyCounts, bool), EngineError> {
    let mut counts = KeyCounts::new(revision);
    let mut all_are_valid = true;
    engine.scan_rows(Table::KeyCounts, b"", &mut |fence, stored| {
        let count = KeyCounts::decode(stored);
        all_are_valid &= count.is_ok();
        counts.set(Bytes::copy_from_slice(fence), count.unwrap_or(0));
        ControlFlow::Continue(())
    })?;
    let is_complete = all_are_valid && !counts.is_empty();
    Ok((counts, is_complete))
}
