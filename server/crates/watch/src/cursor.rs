//! Encodes one watcher's events of a large revision, a chunk at a time.

use std::ops::RangeInclusive;
use std::sync::Arc;

use bytes::Bytes;
use metastore_store::{EngineError, PinnedRevision, Selection};

use crate::event::{StoredEvent, encode};
use crate::selector::Selector;

/// The events of a large revision that a watcher has yet to get.
#[derive(Clone, Debug)]
pub(crate) struct Cursor {
    pub(crate) pinned: PinnedRevision,
    pub(crate) selector: Arc<Selector>,
    /// The sub-revisions from the next to the last of those events.
    pub(crate) sub_revisions: RangeInclusive<i64>,
}

impl Cursor {
    /// Encodes the next events: up to `bytes_max`, or a single larger one. The result is empty if
    /// the page had only the events of other watchers.
    ///
    /// # Errors
    /// [`EngineError`] if the read fails, or if there are no more events.
    pub(crate) fn read(&mut self, bytes_max: usize) -> Result<Bytes, EngineError> {
        let select = |event: &StoredEvent| {
            if self.selector.range.contains(&event.key) {
                self.selector.selection(event)
            } else {
                Selection::Skip
            }
        };
        let page = self
            .pinned
            .read(self.sub_revisions.clone(), bytes_max, select)?;
        if page.events.is_empty() && page.next.is_none() {
            return Err(EngineError::Storage(format!(
                "events of revision {} have vanished from a pinned view",
                self.pinned.revision()
            )));
        }

        let last = *self.sub_revisions.end();
        self.sub_revisions = page.next.unwrap_or(last)..=last;
        let encoded = page.events.iter();
        let encoded = encoded.map(|event| encode(event, event.previous_key_value.as_ref()));
        Ok(encoded.collect::<Vec<_>>().concat().into())
    }
}
