//! Loads the previous values that the apply thread did not preload.

use metastore_revision_model::Revision;
use metastore_store::EngineError;

use crate::event::StoredEvent;
use crate::history::History;
use crate::index::RangeIndex;
use crate::selector::Selector;

/// The number of keys per multi-get. Limited because the engine pins all the blocks it reads during
/// a multi-get.
const MULTI_GET_KEYS_MAX: usize = 128;

/// Whether encoding the event for the watchers in `index` would read from the store.
pub(crate) fn must_load_previous<'a, T: Copy + PartialEq>(
    event: &StoredEvent,
    index: &RangeIndex<T>,
    selector_of: impl Fn(T) -> &'a Selector,
) -> bool {
    if event.created || event.previous.is_none() || event.previous_key_value.is_some() {
        return false;
    }
    let mut is_wanted = false;
    index.for_each_match(&event.key, |group| {
        let selector = selector_of(group);
        is_wanted |= selector.prev_kv && selector.passes_filters(event);
    });
    is_wanted
}

/// Loads the events' previous values, in storage order. Do not call this under the `Core` lock.
pub(crate) fn load_previous(
    history: &dyn History,
    mut events: Vec<&mut StoredEvent>,
) -> Result<(), EngineError> {
    events.sort_by_key(|event| event.previous);
    for batch in events.chunks_mut(MULTI_GET_KEYS_MAX) {
        let revisions: Vec<Revision> = batch.iter().map(|event| event.previous).collect();
        for (event, pair) in batch
            .iter_mut()
            .zip(history.previous_key_values(&revisions)?)
        {
            if pair.is_none() {
                // The value was compacted, so do not look for it again.
                event.previous = Revision::NONE;
            }
            event.previous_key_value = pair;
        }
    }
    Ok(())
}
