//! Finds out which events of a large revision each watcher gets, without keeping them.
//!
//! A gRPC message begins with its length, so the size of a response must be known before its first
//! event is sent. One pass over the revision measures the responses of all waiting watchers. It
//! also finds where each response's events begin and end, so that a watcher of a few keys does not
//! scan the whole revision again. The pass advances a page at a time, between other catch-up work.

use std::collections::HashMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use metastore_revision_model::KeyRange;
use metastore_store::{EngineError, PinnedRevision, Selection};

use crate::catch_up_queue::WatcherKey;
use crate::core::{Core, WatcherState};
use crate::cursor::Cursor;
use crate::event::{StoredEvent, encoded_len};
use crate::index::RangeIndex;
use crate::selector::Selector;

/// The measurement of one large revision.
pub(crate) struct Survey {
    pinned: PinnedRevision,
    page_bytes_max: usize,
    /// The sub-revision of the next page.
    next: i64,
    /// Each watcher, the state in which it waits, and its index in `responses`.
    watchers: Vec<(WatcherKey, WatcherState, usize)>,
    responses: Vec<Response>,
    index: RangeIndex<usize>,
}

/// What the watchers of one group get.
struct Response {
    selector: Arc<Selector>,
    bytes: usize,
    /// `None` while there are no events.
    sub_revisions: Option<RangeInclusive<i64>>,
}

impl Survey {
    /// Takes all watchers that need this revision next from the catch-up queue. Those outside
    /// `keys`, the range of the revision's keys if it is known, skip the revision. Returns `None`
    /// if no watcher is left.
    pub(crate) fn start(
        core: &mut Core,
        pinned: PinnedRevision,
        keys: Option<&KeyRange>,
    ) -> Option<Self> {
        let revision = pinned.revision();
        let mut survey = Self {
            pinned,
            page_bytes_max: core.options.chunk_bytes_max(),
            next: 0,
            watchers: Vec::new(),
            responses: Vec::new(),
            index: RangeIndex::new(),
        };

        let mut response_by_group = HashMap::new();
        for (key, ticket) in core.catch_up.take_all_at(revision) {
            let group = core.watchers[key].group;
            let selector = Arc::clone(&core.groups[group].selector);
            if keys.is_some_and(|keys| !selector.range.overlaps(keys)) {
                core.advance(key, revision + 1);
            } else if core.should_pause(key) {
                core.pause(key, revision, ticket);
            } else {
                let state = WatcherState::Reading {
                    next: revision,
                    ticket,
                };
                core.watchers[key].state = state;
                let response = *response_by_group
                    .entry(group)
                    .or_insert_with(|| survey.add_response(selector));
                survey.watchers.push((key, state, response));
            }
        }
        (!survey.watchers.is_empty()).then_some(survey)
    }

    fn add_response(&mut self, selector: Arc<Selector>) -> usize {
        let response = self.responses.len();
        self.index.insert(&selector.range, response);
        self.responses.push(Response {
            selector,
            bytes: 0,
            sub_revisions: None,
        });
        response
    }

    /// Measures the next page, and returns whether more follow. Do not call this under the `Core`
    /// lock.
    pub(crate) fn measure_page(&mut self) -> Result<bool, EngineError> {
        let select = |event: &StoredEvent| {
            let mut selection = Selection::Skip;
            self.index.for_each_match(&event.key, |response| {
                selection = selection.max(self.responses[response].selector.selection(event));
            });
            selection
        };
        let rest = self.next..=i64::MAX;
        let page = self.pinned.read(rest, self.page_bytes_max, select)?;

        for event in &page.events {
            let responses = &mut self.responses;
            self.index
                .for_each_match(&event.key, |response| responses[response].add(event));
        }
        self.next = page.next.unwrap_or(i64::MAX);
        Ok(page.next.is_some())
    }

    /// Whether any watcher is still waiting for the result.
    pub(crate) fn is_awaited(&mut self, core: &Core) -> bool {
        while let Some((key, state, _)) = self.watchers.last()
            && !core.is_in_state(*key, *state)
        {
            self.watchers.pop();
        }
        !self.watchers.is_empty()
    }

    /// Queues the responses, once all pages have been measured.
    pub(crate) fn finish(self, core: &mut Core) {
        for (key, state, response) in self.watchers {
            if !core.is_in_state(key, state) {
                continue;
            }
            let response = &self.responses[response];
            let Some(sub_revisions) = response.sub_revisions.clone() else {
                core.advance(key, self.pinned.revision() + 1);
                continue;
            };
            let cursor = Cursor {
                pinned: self.pinned.clone(),
                selector: Arc::clone(&response.selector),
                sub_revisions,
            };
            core.push_large(key, cursor, response.bytes);
        }
    }

    /// Ends the watchers' streams after a failed read, so that their clients resume, perhaps on
    /// another member.
    pub(crate) fn fail(self, core: &mut Core) {
        for (key, state, _) in self.watchers {
            if core.is_in_state(key, state) {
                core.end_stream(core.watchers[key].stream);
            }
        }
    }
}

impl Response {
    fn add(&mut self, event: &StoredEvent) {
        let previous = match self.selector.selection(event) {
            Selection::Skip => return,
            Selection::Event => None,
            Selection::WithPrevious => event.previous_key_value.as_ref(),
        };
        self.bytes += encoded_len(event, previous);
        let last = event.revision.sub;
        let first = self.sub_revisions.as_ref().map_or(last, |it| *it.start());
        self.sub_revisions = Some(first..=last);
    }
}
