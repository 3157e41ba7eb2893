//! The hub's interface to the store.

use metastore_proto::EncodedKeyValue;
use metastore_revision_model::Revision;
use metastore_store::{EngineError, EventScan, PinnedRevision, ReadError, Reader};

/// Why the history could not be read.
#[derive(Debug, thiserror::Error)]
pub enum HistoryError {
    /// The start revision has been compacted. Cancel the watcher.
    #[error("required revision has been compacted")]
    Compacted,
    /// The engine failed.
    #[error(transparent)]
    Engine(#[from] EngineError),
}

impl From<ReadError> for HistoryError {
    fn from(error: ReadError) -> Self {
        match error {
            // `Compacted` is the only etcd error of reading events.
            ReadError::Etcd(_) => Self::Compacted,
            ReadError::Engine(error) => Self::Engine(error),
        }
    }
}

/// The store's history of changes. A trait, so that tests can substitute their own.
pub trait History: Send + Sync + 'static {
    /// The latest revision visible to readers.
    fn revision(&self) -> i64;

    /// The compact revision. Events below it are unreadable, even if they are not deleted yet.
    fn compact_revision(&self) -> i64;

    /// Reads about `max_bytes` of events in `from..=to` whose keys match `key_filter`, in whole
    /// revisions. Stops before a revision that exceeds `revision_bytes_max`.
    ///
    /// # Errors
    /// [`HistoryError::Compacted`] if `from` is below the compact revision: cancel the watcher.
    fn events(
        &self,
        from: i64,
        to: i64,
        max_bytes: usize,
        revision_bytes_max: usize,
        key_filter: &dyn Fn(&[u8]) -> bool,
        with_previous: bool,
    ) -> Result<EventScan, HistoryError>;

    /// Keeps a revision's events readable, whatever is compacted later.
    ///
    /// # Errors
    /// [`HistoryError::Compacted`] if it is below the compact revision: cancel the watcher.
    fn pin_revision(&self, revision: i64) -> Result<PinnedRevision, HistoryError>;

    /// The key-value pair written at `previous`, or `None` if it was compacted or is a tombstone.
    ///
    /// # Errors
    /// [`EngineError`] if the engine fails.
    fn previous_key_value(
        &self,
        previous: Revision,
    ) -> Result<Option<EncodedKeyValue>, EngineError>;

    /// Like [`Self::previous_key_value`], for several revisions in one multi-get.
    ///
    /// # Errors
    /// [`EngineError`] if the engine fails.
    fn previous_key_values(
        &self,
        previous: &[Revision],
    ) -> Result<Vec<Option<EncodedKeyValue>>, EngineError>;

    /// Sets whether future events should carry their previous key-value pair.
    fn set_preload_prev_kv(&self, enabled: bool);
}

impl History for Reader {
    fn revision(&self) -> i64 {
        self.revision()
    }

    fn compact_revision(&self) -> i64 {
        self.compact_revision()
    }

    fn events(
        &self,
        from: i64,
        to: i64,
        max_bytes: usize,
        revision_bytes_max: usize,
        key_filter: &dyn Fn(&[u8]) -> bool,
        with_previous: bool,
    ) -> Result<EventScan, HistoryError> {
        Ok(self.events_until_large(
            from,
            to,
            max_bytes,
            revision_bytes_max,
            key_filter,
            with_previous,
        )?)
    }

    fn pin_revision(&self, revision: i64) -> Result<PinnedRevision, HistoryError> {
        Ok(self.pin_revision(revision)?)
    }

    fn previous_key_value(
        &self,
        previous: Revision,
    ) -> Result<Option<EncodedKeyValue>, EngineError> {
        self.previous_key_value(previous)
    }

    fn previous_key_values(
        &self,
        previous: &[Revision],
    ) -> Result<Vec<Option<EncodedKeyValue>>, EngineError> {
        self.previous_key_values(previous)
    }

    fn set_preload_prev_kv(&self, enabled: bool) {
        self.set_preload_prev_kv(enabled);
    }
}
