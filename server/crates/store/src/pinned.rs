//! Reads the events of one revision in pages, from a view that compactions do not affect.
//!
//! One request can delete millions of keys, and their previous values can be as large as the whole
//! store. Sending such a revision to a watcher takes long, and a compaction often follows at once.

use std::collections::HashSet;
use std::fmt;
use std::ops::{ControlFlow, RangeInclusive};
use std::sync::Arc;

use metastore_revision_model::{Revision, RevisionRecord};

use crate::encoding;
use crate::engine::{BoxedView, EngineError, SharedEngine};
use crate::event::StoredEvent;

/// A page ends after this many records, even if none of them was selected.
const PAGE_RECORDS_MAX: usize = 4096;
/// The most previous values in one multi-get. Each can be as large as a request.
const GROUP_EVENTS_MAX: usize = 16;
/// An upper bound on what the protobuf encoding of an event adds to its key-value pairs.
const EVENT_FRAMING_BYTES_MAX: usize = 32;

self_cell::self_cell!(
    /// A view together with the engine that it borrows from.
    struct OwnedView {
        owner: SharedEngine,
        #[covariant]
        dependent: BoxedView,
    }
);

/// A revision whose events and previous values stay readable until the last clone is dropped. The
/// engine cannot free the space of deleted rows for that long, so drop it promptly.
#[derive(Clone)]
pub struct PinnedRevision {
    view: Arc<OwnedView>,
    revision: i64,
    /// Set if this was already the compact revision when it was pinned, so that it has no previous
    /// values. Holds the changes that the same transaction superseded, which are hidden too.
    compacted: Option<Arc<HashSet<Revision>>>,
}

/// What a reader needs of an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Selection {
    /// Nothing.
    Skip,
    /// The event without its previous value.
    Event,
    /// The event and its previous value.
    WithPrevious,
}

/// Consecutive events of a [`PinnedRevision`].
#[derive(Debug, Default)]
pub struct EventPage {
    /// The selected events, in order. May be empty even if more follow.
    pub events: Vec<StoredEvent>,
    /// The sub-revision at which the next page begins, or `None` after the last page.
    pub next: Option<i64>,
}

impl PinnedRevision {
    /// Pins `revision`, whose records must not have been garbage-collected yet.
    pub(crate) fn new(engine: SharedEngine, revision: i64) -> Self {
        Self {
            view: Arc::new(OwnedView::new(engine, |engine| engine.history_view())),
            revision,
            compacted: None,
        }
    }

    /// Pins another revision of the same view.
    pub(crate) fn with_revision(&self, revision: i64) -> Self {
        Self {
            revision,
            ..self.clone()
        }
    }

    /// Hides what a compaction at this revision removes. Whether those records are still stored
    /// depends on the garbage collector's progress, which must not be observable.
    pub(crate) fn hide_compacted(&mut self) -> Result<(), EngineError> {
        let mut superseded = HashSet::new();
        self.scan(0..=i64::MAX, |_, _, record| {
            if record.previous.main == self.revision {
                superseded.insert(record.previous);
            }
            Ok(ControlFlow::Continue(()))
        })?;
        self.compacted = Some(Arc::new(superseded));
        Ok(())
    }

    /// The main revision.
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// Reads the first page of the events with these sub-revisions. Once encoded, its events take
    /// at most `bytes_max`, unless it has only one. Equal calls return equal pages.
    ///
    /// # Errors
    /// [`EngineError`] if the read fails. See its variants for how to recover.
    pub fn read(
        &self,
        sub_revisions: RangeInclusive<i64>,
        bytes_max: usize,
        select: impl Fn(&StoredEvent) -> Selection,
    ) -> Result<EventPage, EngineError> {
        let mut page = EventPage::default();
        let mut bytes = 0;
        let mut records = 0;
        // The sizes of previous values are unknown in advance, so the groups start small.
        let mut group = Vec::new();
        let mut group_events = 1;
        let mut add = |page: &mut EventPage, group: &mut Vec<StoredEvent>| {
            self.load_previous(group)?;
            for event in group.drain(..) {
                bytes += EVENT_FRAMING_BYTES_MAX + event.pair_bytes();
                if bytes > bytes_max && !page.events.is_empty() {
                    page.next = Some(event.revision.sub);
                    return Ok(ControlFlow::Break(()));
                }
                page.events.push(event);
            }
            Ok::<_, EngineError>(ControlFlow::Continue(()))
        };

        self.scan(sub_revisions, |revision, tombstone, record| {
            if records == PAGE_RECORDS_MAX {
                page.next = Some(revision.sub);
                return Ok(ControlFlow::Break(()));
            }
            records += 1;

            group.extend(self.select_event(revision, tombstone, record, &select)?);
            if group.len() < group_events {
                return Ok(ControlFlow::Continue(()));
            }
            group_events = GROUP_EVENTS_MAX.min(2 * group_events);
            add(&mut page, &mut group)
        })?;
        // If the last group does not fit, `add` records where the next page begins.
        let _ = add(&mut page, &mut group)?;
        Ok(page)
    }

    /// Converts a record to an event, whose `previous` is set only if that value must be loaded.
    fn select_event(
        &self,
        revision: Revision,
        tombstone: bool,
        record: RevisionRecord,
        select: impl Fn(&StoredEvent) -> Selection,
    ) -> Result<Option<StoredEvent>, EngineError> {
        let superseded = self.compacted.as_deref();
        if superseded.is_some_and(|superseded| superseded.contains(&revision)) {
            return Ok(None);
        }
        let fields = encoding::fields(&record.key_value)?;
        let mut event = StoredEvent::from_record(revision, tombstone, &record, &fields)?;
        match select(&event) {
            Selection::Skip => return Ok(None),
            Selection::WithPrevious if superseded.is_none() => {
                let view = self.view.borrow_dependent();
                event
                    .resolve_previous(|at| Ok(view.multi_get_revisions(&[at])?.pop().flatten()))?;
            }
            Selection::Event | Selection::WithPrevious => event.previous = Revision::NONE,
        }
        Ok(Some(event))
    }

    fn load_previous(&self, events: &mut [StoredEvent]) -> Result<(), EngineError> {
        let events = events.iter_mut().filter(|event| !event.previous.is_none());
        let events: Vec<&mut StoredEvent> = events.collect();
        if events.is_empty() {
            return Ok(());
        }
        let revisions: Vec<Revision> = events.iter().map(|event| event.previous).collect();
        let view = self.view.borrow_dependent();
        let records = view.multi_get_revisions(&revisions)?;
        for (event, record) in events.into_iter().zip(records) {
            event.set_previous(record);
        }
        Ok(())
    }

    fn scan(
        &self,
        sub_revisions: RangeInclusive<i64>,
        mut visit: impl FnMut(Revision, bool, RevisionRecord) -> Result<ControlFlow<()>, EngineError>,
    ) -> Result<(), EngineError> {
        let from = Revision::new(self.revision, *sub_revisions.start());
        let to = Revision::new(self.revision, *sub_revisions.end());
        let mut result = Ok(ControlFlow::Continue(()));
        let view = self.view.borrow_dependent();
        view.scan_revisions_in(from, to, &mut |revision, tombstone, record| {
            result = visit(revision, tombstone, record);
            *result.as_ref().unwrap_or(&ControlFlow::Break(()))
        })?;
        result.map(drop)
    }
}

impl fmt::Debug for PinnedRevision {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "PinnedRevision({})", self.revision)
    }
}

impl PartialEq for PinnedRevision {
    fn eq(&self, other: &Self) -> bool {
        self.revision == other.revision && Arc::ptr_eq(&self.view, &other.view)
    }
}
