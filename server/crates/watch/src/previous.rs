//! Loads the previous values that the apply thread did not preload.

use metastore_revision_model::Revision;
use metastore_store::EngineError;

use crate::event::StoredEvent;
use crate::history::History;
use crate::index::RangeIndex;
use crate::selector::Selector;

/// The number of keys per multi-get. Limited because the engine pins all the blocks it reads during
/// a multi-get, and because each value can be as large as a request.
const MULTI_GET_KEYS_MAX: usize = 16;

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

/// Loads the events' previous values, in storage order. Gives up and returns false once they exceed
/// `bytes_max`. Do not call this under the `Core` lock.
pub(crate) fn load_previous(
    history: &dyn History,
    mut events: Vec<&mut StoredEvent>,
    bytes_max: usize,
) -> Result<bool, EngineError> {
    let mut bytes = 0;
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
            bytes += pair.as_ref().map_or(0, |pair| pair.0.len());
            event.previous_key_value = pair;
        }
        if bytes > bytes_max {
            return Ok(false);
        }
    }
    Ok(true)
}
