//! Catch-up for unsynced watchers, which share history scans where possible. Watchers with the same
//! key range and options form a group, whose events are encoded once.

use std::collections::HashMap;
use std::sync::Arc;

use metastore_revision_model::KeyRange;
use metastore_store::{EngineError, PinnedRevision};
use parking_lot::{Mutex, MutexGuard};

use crate::catch_up_queue::WatcherKey;
use crate::chunk::{Chunk, ChunkBuilder, SharedEvents};
use crate::core::{Core, EventEncoder, RESPONSE_REVISIONS_MAX, Watcher, WatcherState};
use crate::event::{RevisionEvents, memory_bytes};
use crate::history::{History, HistoryError};
use crate::index::RangeIndex;
use crate::large::LargeWork;
use crate::previous::must_load_previous;
use crate::selector::Selector;
use crate::survey::Survey;

/// Up to this many revisions from the ring buffer are processed without releasing the `Core` lock.
/// Otherwise, new changes could arrive during every batch, and the watcher would never become
/// synced.
const LOCKED_REVISIONS_MAX: usize = 64;

/// The lock is also released if a batch must load more than this many previous values from the
/// store.
const LOCKED_LOADS_MAX: usize = 1024;

/// The maximum number of revisions per [`CatchUpPlan`], so that a watcher on rarely changing keys
/// cannot starve others.
const TURN_REVISIONS_MAX: i64 = 64 << 10;

/// One catch-up turn: up to one response for each of a set of watchers, read in several batches.
struct CatchUpPlan {
    epoch: u64,
    history: Arc<dyn History>,
    from: i64,
    /// The next revision to read.
    next: i64,
    /// The last revision to read. Later ones are delivered live.
    to: i64,
    /// The size limit for the encoded events of all groups together. A single large revision may
    /// exceed it.
    bytes_max: usize,
    bytes: usize,
    /// The number of events in the builders.
    events: usize,
    /// Whether the next revision would exceed `bytes_max`.
    full: bool,
    /// See [`HubOptions::revision_bytes_max`](crate::HubOptions::revision_bytes_max).
    revision_bytes_max: usize,
    /// Set if the turn's first revision is large. The range of its keys may be known too.
    large: Option<(PinnedRevision, Option<KeyRange>)>,
    source: ChangeSource,
    watchers: Vec<PlanWatcher>,
    groups: Vec<PlanGroup>,
    index: RangeIndex<usize>,
}

enum ChangeSource {
    Ring {
        revisions: Vec<Arc<RevisionEvents>>,
        next: i64,
    },
    Store {
        to: i64,
        bytes_max: usize,
    },
}

impl ChangeSource {
    fn choose(core: &Core, next: i64, to: i64) -> Self {
        let to = to.min(next + RESPONSE_REVISIONS_MAX as i64 - 1);
        let bytes_max = core.options.chunk_bytes_max().min(core.history_bytes_max());
        if core.ring.covers(next) {
            let (revisions, next) = core.ring.read(next, to, bytes_max);
            Self::Ring { revisions, next }
        } else {
            Self::Store { to, bytes_max }
        }
    }
}

/// The outcome of adding a revision to a turn.
enum Collected {
    All,
    /// It must wait for the next turn.
    NoRoom,
    /// It must be read from the store while it is sent.
    TooLarge,
}

struct PlanWatcher {
    watcher: WatcherKey,
    /// The watcher's sequence number in the catch-up queue.
    ticket: u64,
    next: i64,
    group: usize,
}

struct PlanGroup {
    selector: Arc<Selector>,
    /// The first revision that any of its watchers needs.
    from: i64,
    builder: ChunkBuilder,
    /// The first revision with events for the group that did not fit into the response.
    next: Option<i64>,
}

/// Runs one turn for the next queued watcher and those that can share its scan. Returns false if
/// none is queued.
pub(crate) fn step(core: &Mutex<Core>, large: &LargeWork) -> Result<bool, EngineError> {
    let mut core = core.lock();
    let Some(mut plan) = plan(&mut core) else {
        return Ok(false);
    };

    loop {
        let result = if plan.can_read_under_lock() {
            plan.read_batch()
        } else {
            MutexGuard::unlocked(&mut core, || plan.read_batch())
        };
        if core.epoch != plan.epoch {
            // A snapshot replaced the history in the meantime. Discard the result, even if it is an
            // error.
            requeue(&mut core, &plan);
            return Ok(true);
        }

        if let Some((pinned, keys)) = plan.large.take() {
            reinsert(&mut core, &plan);
            if let Some(survey) = Survey::start(&mut core, pinned, keys.as_ref()) {
                large.add_survey(survey);
            }
            return Ok(true);
        }

        match result {
            Ok(()) if plan.should_continue() => {
                plan.source = ChangeSource::choose(&core, plan.next, plan.to)
            }
            // Cancel at once only if nothing was read. If changes were read before the compaction,
            // the next arm delivers them, and the next turn cancels the watchers.
            Err(HistoryError::Compacted) if plan.next == plan.from => {
                finish_compacted(&mut core, &plan);
                return Ok(true);
            }
            Ok(()) | Err(HistoryError::Compacted) => {
                finish(&mut core, &mut plan);
                return Ok(true);
            }
            Err(HistoryError::Engine(error)) => {
                finish_failed(&mut core, &plan);
                return Err(error);
            }
        }
    }
}

/// Plans the next scan. Watchers at the head of the queue that need no scan are synced, canceled or
/// paused first.
fn plan(core: &mut Core) -> Option<CatchUpPlan> {
    let from = loop {
        let first = core.catch_up.first()?;
        let WatcherState::Queued { next, ticket } = core.watchers[first].state else {
            unreachable!("watchers in the queue are queued");
        };
        let compact_revision = core.history.compact_revision();
        if next > core.dispatched_revision {
            core.catch_up.remove(next, ticket);
            core.sync(first, next);
        } else if !core.ring.covers(next) && next < compact_revision {
            core.catch_up.remove(next, ticket);
            core.cancel_compacted(first, compact_revision);
        } else if core.should_pause(first) {
            core.catch_up.remove(next, ticket);
            core.pause(first, next, ticket);
        } else {
            break next;
        }
    };

    let to = core.dispatched_revision.min(from + TURN_REVISIONS_MAX - 1);
    let mut plan = CatchUpPlan {
        epoch: core.epoch,
        history: Arc::clone(&core.history),
        from,
        next: from,
        to,
        bytes_max: core.history_bytes_max(),
        bytes: 0,
        events: 0,
        full: false,
        revision_bytes_max: core.options.large_revision_bytes(),
        large: None,
        source: ChangeSource::choose(core, from, to),
        watchers: Vec::new(),
        groups: Vec::new(),
        index: RangeIndex::new(),
    };

    let mut plan_groups = HashMap::new();
    core.catch_up.alternate_priority();
    for key in core.catch_up.watchers_between(from, to + 1) {
        let Watcher { state, group, .. } = core.watchers[key];
        let WatcherState::Queued { next, ticket } = state else {
            unreachable!("watchers in the queue are queued");
        };
        core.catch_up.remove(next, ticket);
        if core.should_pause(key) {
            core.pause(key, next, ticket);
            continue;
        }

        core.watchers[key].state = WatcherState::Reading { next, ticket };
        let group = *plan_groups
            .entry(group)
            .or_insert_with(|| plan.add_group(Arc::clone(&core.groups[group].selector), next));
        plan.watchers.push(PlanWatcher {
            watcher: key,
            ticket,
            next,
            group,
        });
    }
    Some(plan)
}

impl CatchUpPlan {
    fn add_group(&mut self, selector: Arc<Selector>, from: i64) -> usize {
        let group = self.groups.len();
        self.index.insert(&selector.range, group);
        self.groups.push(PlanGroup {
            selector,
            from,
            builder: ChunkBuilder::default(),
            next: None,
        });
        group
    }

    fn should_continue(&self) -> bool {
        // Do not scan across a long gap that no watcher needs.
        let horizon = self.next + RESPONSE_REVISIONS_MAX as i64;
        let needs_more = |group: &PlanGroup| group.next.is_none() && group.from <= horizon;
        self.next <= self.to && !self.full && self.groups.iter().any(needs_more)
    }

    /// Whether the next batch is cheap enough to read under the `Core` lock.
    fn can_read_under_lock(&self) -> bool {
        let ChangeSource::Ring { revisions, .. } = &self.source else {
            return false;
        };
        let events = revisions.iter().flat_map(|revision| &revision.events);
        let loads = events.filter(|event| {
            must_load_previous(event, &self.index, |group| &*self.groups[group].selector)
        });
        revisions.len() <= LOCKED_REVISIONS_MAX && loads.count() <= LOCKED_LOADS_MAX
    }

    /// Reads the next batch and adds its events to the matching groups.
    fn read_batch(&mut self) -> Result<(), HistoryError> {
        let compact_revision = self.history.compact_revision();
        let placeholder = ChangeSource::Store {
            to: 0,
            bytes_max: 0,
        };
        match std::mem::replace(&mut self.source, placeholder) {
            ChangeSource::Ring { revisions, next } => {
                let revisions = revisions.iter().map(Arc::as_ref);
                self.collect_all(revisions, next, compact_revision)?;
            }
            ChangeSource::Store { to, bytes_max } => {
                let with_previous = self.groups.iter().any(|group| group.selector.prev_kv);
                let scan = self.history.events(
                    self.next,
                    to,
                    bytes_max,
                    self.revision_bytes_max,
                    &|key| self.index.matches(key),
                    with_previous,
                )?;
                // A concurrent compaction may have deleted records from the scanned range.
                if self.next < self.history.compact_revision() {
                    return Err(HistoryError::Compacted);
                }
                self.collect_all(scan.batches.iter(), scan.next, compact_revision)?;
                if scan.is_next_large && !self.full {
                    self.stop_at_large(scan.next, None)?;
                }
            }
        }
        Ok(())
    }

    /// Collects revisions while there is room. `next` is the first revision after them.
    fn collect_all<'a>(
        &mut self,
        revisions: impl Iterator<Item = &'a RevisionEvents>,
        next: i64,
        compact_revision: i64,
    ) -> Result<(), HistoryError> {
        for revision in revisions {
            match self.try_collect(revision, compact_revision)? {
                Collected::All => {}
                Collected::NoRoom => {
                    self.full = true;
                    self.next = revision.revision;
                    return Ok(());
                }
                Collected::TooLarge => {
                    return self.stop_at_large(revision.revision, Some(revision));
                }
            }
        }
        self.next = next;
        Ok(())
    }

    /// Ends the turn before a large revision. If the turn begins there, pins the revision, unless
    /// its `cached` events from the ring have a pin already.
    fn stop_at_large(
        &mut self,
        revision: i64,
        cached: Option<&RevisionEvents>,
    ) -> Result<(), HistoryError> {
        self.full = true;
        self.next = revision;
        if revision == self.from {
            let pinned = match cached.and_then(|it| it.pinned.clone()) {
                Some(pinned) => pinned,
                None => self.history.pin_revision(revision)?,
            };
            let keys = cached.and_then(|it| it.omitted.as_deref().cloned());
            self.large = Some((pinned, keys));
        }
        Ok(())
    }

    /// Collects a revision if it fits. The turn's first revision with matching events fits unless
    /// it is large.
    fn try_collect(
        &mut self,
        revision: &RevisionEvents,
        compact_revision: i64,
    ) -> Result<Collected, EngineError> {
        if let Some(keys) = &revision.omitted {
            let needs_it = |group: &PlanGroup| {
                group.next.is_none()
                    && group.from <= revision.revision
                    && group.selector.range.overlaps(keys)
            };
            if self.groups.iter().any(needs_it) {
                return Ok(Collected::TooLarge);
            }
        }

        let bytes_before = self.bytes;
        if bytes_before > 0 && bytes_before + memory_bytes(revision) > self.bytes_max {
            return Ok(Collected::NoRoom);
        }
        let outcome = match self.collect(revision, compact_revision)? {
            // The estimate excludes previous values that are loaded on demand.
            Collected::All if bytes_before > 0 && self.bytes > self.bytes_max => Collected::NoRoom,
            Collected::All => return Ok(Collected::All),
            outcome => outcome,
        };
        for group in &mut self.groups {
            group.builder.pop_revision(revision.revision);
        }
        self.bytes = bytes_before;
        Ok(outcome)
    }

    fn collect(
        &mut self,
        revision: &RevisionEvents,
        compact_revision: i64,
    ) -> Result<Collected, EngineError> {
        let mut revision_bytes = 0;
        let revision_bytes_max = self.revision_bytes_max;
        let Self {
            history,
            groups,
            index,
            bytes,
            events,
            ..
        } = self;

        for event in &revision.events {
            if revision_bytes > revision_bytes_max {
                return Ok(Collected::TooLarge);
            }
            let mut encoder = EventEncoder::new(event, Some(compact_revision));
            let mut failure = None;
            index.for_each_match(&event.key, |group| {
                let group = &mut groups[group];
                if group.next.is_some()
                    || revision.revision < group.from
                    || !group.selector.passes_filters(event)
                {
                    return;
                }
                let builder = &mut group.builder;
                if builder.is_full_for(revision.revision, RESPONSE_REVISIONS_MAX)
                    || builder.must_yield(*events)
                {
                    *events -= builder.len();
                    builder.pop_revision(revision.revision);
                    *events += builder.len();
                    group.next = Some(revision.revision);
                    return;
                }

                match encoder.get(group.selector.prev_kv, history.as_ref()) {
                    Ok(encoded) => {
                        *bytes += encoded.len();
                        *events += 1;
                        group.builder.push(revision.revision, encoded);
                    }
                    Err(error) => failure = Some(error),
                }
            });
            if let Some(error) = failure {
                return Err(error);
            }
            revision_bytes += encoder.encoded_len();
        }
        Ok(Collected::All)
    }
}

/// Delivers the scanned events to the watchers that still need them.
fn finish(core: &mut Core, plan: &mut CatchUpPlan) {
    let scan_end = plan.next;
    let is_large = plan.bytes > core.options.chunk_bytes_max();
    // Each group's chunk is a copy. If one large revision matches many groups, copy it only for the
    // streams that have room.
    let is_oversized = plan.bytes > plan.bytes_max;
    let mut chunks: Vec<Option<Chunk>> = plan.groups.iter().map(|_| None).collect();
    let mut shared = SharedEvents::new();

    for planned in &plan.watchers {
        if !still_reading(core, planned) {
            continue;
        }
        let group = &mut plan.groups[planned.group];
        let chunk = &mut chunks[planned.group];
        let next = group.next.unwrap_or(scan_end);
        if next <= planned.next {
            // The scan ended before this watcher's revision, so it has not had its turn.
            core.reinsert(planned.watcher, planned.next, planned.ticket);
            continue;
        }
        if is_oversized && !group.builder.is_empty() && core.is_stream_full(planned.watcher) {
            core.watchers[planned.watcher].had_events = true;
            core.pause(planned.watcher, planned.next, planned.ticket);
            continue;
        }

        if chunk.is_none() {
            *chunk = core.try_finish(&mut group.builder, &mut shared);
        }
        let Some(chunk) = chunk else {
            core.end_stream(core.watchers[planned.watcher].stream);
            continue;
        };

        let events = chunk.since(planned.next);
        let has_more = next <= plan.to;
        core.watchers[planned.watcher].had_events = !events.is_empty();
        if !events.is_empty()
            && !core.push_history(planned.watcher, next - 1, events, is_large, has_more)
        {
            core.pause(planned.watcher, planned.next, planned.ticket);
            continue;
        }

        core.advance(planned.watcher, next);
    }
}

/// Handles a plan whose start has been compacted.
fn finish_compacted(core: &mut Core, plan: &CatchUpPlan) {
    let compact_revision = core.history.compact_revision();
    for planned in &plan.watchers {
        if !still_reading(core, planned) {
            continue;
        }
        if planned.next < compact_revision {
            core.cancel_compacted(planned.watcher, compact_revision);
        } else {
            core.enqueue(planned.watcher, planned.next);
        }
    }
}

/// Handles a plan whose next batch is unreadable. Ends the streams of the watchers that need that
/// batch, so that their clients resume, perhaps on another member. The other watchers get another
/// turn.
fn finish_failed(core: &mut Core, plan: &CatchUpPlan) {
    for planned in &plan.watchers {
        if !still_reading(core, planned) {
            continue;
        }
        if planned.next <= plan.next {
            let stream = core.watchers[planned.watcher].stream;
            core.end_stream(stream);
        } else {
            core.enqueue(planned.watcher, planned.next);
        }
    }
}

fn requeue(core: &mut Core, plan: &CatchUpPlan) {
    for planned in &plan.watchers {
        if still_reading(core, planned) {
            core.enqueue(planned.watcher, planned.next);
        }
    }
}

/// Returns the plan's watchers to their old positions in the queue.
fn reinsert(core: &mut Core, plan: &CatchUpPlan) {
    for planned in &plan.watchers {
        if still_reading(core, planned) {
            core.reinsert(planned.watcher, planned.next, planned.ticket);
        }
    }
}

/// Whether the watcher is still in the state that the plan left it in.
fn still_reading(core: &Core, planned: &PlanWatcher) -> bool {
    let expected = WatcherState::Reading {
        next: planned.next,
        ticket: planned.ticket,
    };
    core.is_in_state(planned.watcher, expected)
}
