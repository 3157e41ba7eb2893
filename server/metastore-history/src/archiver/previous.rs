//! Adds previous values to the events of a watch, so that the member need not read and send them.
//!
//! The first watch sets `prev_kv`, while the archiver reads all keys into a cache. The archiver
//! then switches to a watch without `prev_kv`, and switches back if the cache outgrows its limit.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use anyhow::{Context as _, ensure};
use bytes::Bytes;
use futures::FutureExt;
use futures::future::{BoxFuture, OptionFuture};
use metastore_proto::KeyValue;
use metastore_proto::etcdserverpb::RangeRequest;
use metastore_revision_model::KeyRange;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::state::Archiver;
use crate::cluster::{Cluster, Compacted, Watch};
use crate::format::{Event, PrevKvBudget};
use crate::selection::deep_copy;

/// Memory that a cached pair needs in addition to its key and value.
const PAIR_OVERHEAD_BYTES: usize = 256;
/// Derives the scan's page size from the cache limit, so that a page of 1.5 MiB values is about a
/// third of the limit.
const CACHE_BYTES_PER_PAGE_KEY: usize = 4 << 20;
/// Page size of the keys-only scan. It is small, because etcd loads the values even for a keys-only
/// request.
const KEYS_PAGE_SIZE: usize = 1000;

/// The latest key-value pair of each key.
struct PrevKvCache {
    pairs: HashMap<Bytes, KeyValue>,
    bytes: usize,
    /// Tombstones for keys deleted during the scan, so that stale scan results are not cached.
    /// `None` after the scan.
    tombstones: Option<HashSet<Vec<u8>>>,
}

fn memory_bytes(pair: &KeyValue) -> usize {
    PAIR_OVERHEAD_BYTES + pair.key.len() + pair.value.len()
}

impl PrevKvCache {
    fn new() -> Self {
        Self {
            pairs: HashMap::new(),
            bytes: 0,
            tombstones: Some(HashSet::new()),
        }
    }

    fn insert(&mut self, pair: &KeyValue) {
        self.remove(&pair.key);
        self.bytes += memory_bytes(pair);
        let pair = deep_copy(pair);
        self.pairs.insert(pair.key.clone(), pair);
    }

    fn remove(&mut self, key: &[u8]) {
        self.bytes -= self.pairs.remove(key).as_ref().map_or(0, memory_bytes);
    }

    /// Adds a scanned pair, unless the watch has already seen a change to its key. A pair from a
    /// revision that the watch has not reached yet is harmless: the cache is used only after
    /// the watch has passed the scan's revision.
    fn add_scanned(&mut self, pair: &KeyValue) {
        let is_deleted = self
            .tombstones
            .as_ref()
            .is_some_and(|keys| keys.contains(&pair.key[..]));
        if !is_deleted && !self.pairs.contains_key(&pair.key) {
            self.insert(pair);
        }
    }

    fn apply(
        &mut self,
        Event {
            is_deletion, pair, ..
        }: &Event,
    ) {
        if !is_deletion {
            return self.insert(pair);
        }
        self.remove(&pair.key);
        if let Some(tombstones) = &mut self.tombstones {
            tombstones.insert(pair.key.to_vec());
        }
    }

    /// Fills in the previous values of events, and applies them. Returns `None` if an event
    /// contradicts the cache.
    fn fill_previous(&mut self, events: &mut [Event]) -> Option<()> {
        // As in etcd's `serverWatchStream.sendLoop`, the previous value comes from the preceding
        // revision, even if a revision changes a key twice.
        for revision in events.chunk_by_mut(|a, b| a.revision() == b.revision()) {
            let mut budget = PrevKvBudget::default();
            for event in revision
                .iter_mut()
                .filter(|event| event.is_missing_previous())
            {
                event.previous = self.pairs.get(&event.pair.key).cloned();
                budget.apply(event);
            }
            for event in &*revision {
                let version = self
                    .pairs
                    .get(&event.pair.key)
                    .map_or(0, |cached| cached.version);
                let is_next_version = if event.is_deletion {
                    version > 0
                } else {
                    version + 1 == event.pair.version
                };
                if !is_next_version {
                    return None;
                }
                self.apply(event);
            }
        }
        Some(())
    }
}

/// The result of the background work that runs alongside the watch.
enum BackgroundResult {
    /// The cache has all keys once the watch has reached this revision.
    Scanned(i64),
    TooLarge,
    /// The new watch delivered events. It must catch up before it replaces the current watch,
    /// because compaction cancels a lagging watch.
    Received {
        watch: Box<Watch>,
        events: Vec<Event>,
        /// The catch-up target: the current watch's revision when the new watch last responded.
        target_revision: i64,
    },
}

/// Reads all keys into the cache. A Range request has no byte limit, so each page requests only a
/// few values. A keys-only scan first finds the range end of each page, because etcd counts all
/// keys up to the range end, which makes open-ended pages slow.
async fn scan(
    cluster: &Cluster,
    cache: &Mutex<PrevKvCache>,
    bytes_max: usize,
) -> anyhow::Result<BackgroundResult> {
    let page_keys = (bytes_max / CACHE_BYTES_PER_PAGE_KEY).clamp(4, 64);
    // "\0" is the smallest key, and as a range end it means no upper bound.
    let nul = Bytes::from_static(b"\0");
    let mut boundaries = vec![nul.clone()];
    let mut keys = 0;
    let mut bytes = 0;
    let collect = |pair: KeyValue| {
        if keys > 0 && keys % page_keys == 0 {
            boundaries.push(Bytes::copy_from_slice(&pair.key));
        }
        keys += 1;
        bytes += memory_bytes(&pair);
        bytes <= bytes_max
    };

    let request = |key: &Bytes, end: &Bytes, limit: usize| RangeRequest {
        key: key.clone(),
        range_end: end.clone(),
        limit: limit as i64,
        ..RangeRequest::default()
    };
    cluster
        .paginate(
            RangeRequest {
                keys_only: true,
                ..request(&nul, &nul, KEYS_PAGE_SIZE)
            },
            collect,
        )
        .await?;

    let mut fits = bytes <= bytes_max;
    boundaries.push(nul);
    for range in boundaries.windows(2) {
        if !fits {
            break;
        }
        let add = |pair: KeyValue| {
            let mut cache = cache.lock();
            cache.add_scanned(&pair);
            fits = cache.bytes <= bytes_max;
            fits
        };
        cluster
            .paginate(request(&range[0], &range[1], page_keys), add)
            .await?;
    }

    cache.lock().tombstones = None;
    let revision = cluster.header(&KeyRange::all()).await?.revision;
    Ok(if fits {
        BackgroundResult::Scanned(revision)
    } else {
        BackgroundResult::TooLarge
    })
}

async fn receive(mut watch: Box<Watch>, target_revision: i64) -> anyhow::Result<BackgroundResult> {
    let events = watch.next().await?;
    Ok(BackgroundResult::Received {
        watch,
        events,
        target_revision,
    })
}

/// A watch on all keys whose events include previous values.
pub struct PrevKvWatch<'a> {
    archiver: &'a Archiver,
    watch: Watch,
    /// The last revision that [`Self::next`] has returned.
    revision: i64,
    /// `None` if the cache is disabled. Previous values then come from `prev_kv`.
    cache: Option<Arc<Mutex<PrevKvCache>>>,
    /// The replacement watch, with the opposite `prev_kv` setting, opens when the current watch
    /// has reached this revision.
    switch_revision: Option<i64>,
    task: Option<BoxFuture<'a, anyhow::Result<BackgroundResult>>>,
}

impl<'a> PrevKvWatch<'a> {
    /// Watches the changes after a revision. The cache begins empty, because the cluster may have
    /// been restored.
    pub async fn start_after(archiver: &'a Archiver, revision: i64) -> anyhow::Result<Self> {
        let Archiver {
            cluster,
            cache_bytes,
            progress,
            ..
        } = archiver;
        let watch = cluster.watch(&KeyRange::all(), revision + 1).await?;
        let may_fit = *cache_bytes > 0 && !progress.lock().has_cache_overflowed;
        let cache = may_fit.then(|| Arc::new(Mutex::new(PrevKvCache::new())));
        let task = cache
            .clone()
            .map(|cache| async move { scan(cluster, &cache, *cache_bytes).await }.boxed());
        Ok(Self {
            archiver,
            watch,
            revision,
            cache,
            switch_revision: None,
            task,
        })
    }

    /// Returns the time of the member's last response.
    pub fn received_at(&self) -> Instant {
        self.watch.received_at
    }

    /// Waits for the next events. Never splits a revision. Cancel safe.
    pub async fn next(&mut self) -> anyhow::Result<Vec<Event>> {
        loop {
            if self
                .switch_revision
                .take_if(|revision| *revision <= self.revision)
                .is_some()
            {
                self.open_next_watch();
            }
            let mut events = tokio::select! {
                events = self.watch.next() => events?,
                Some(result) = OptionFuture::from(self.task.as_mut()) => self.finish_task(result)?,
            };
            // Drop duplicates: a new watch overlaps with the one that it replaces.
            let duplicates = events.partition_point(|event| event.revision() <= self.revision);
            events.drain(..duplicates);
            let Some(last) = events.last().map(Event::revision) else {
                continue;
            };
            ensure_contiguous(self.revision, &events)?;
            self.apply_to_cache(&mut events)?;
            self.revision = last;
            return Ok(events);
        }
    }

    /// Opens a watch with the opposite `prev_kv` setting, while the current one keeps running.
    fn open_next_watch(&mut self) {
        let cluster = &self.archiver.cluster;
        let first = self.revision + 1;
        let with_prev_kv = !self.watch.has_prev_kv;
        self.task = Some(Box::pin(async move {
            let watch = cluster
                .watch_with(&KeyRange::all(), first, with_prev_kv)
                .await?;
            receive(Box::new(watch), i64::MAX).await
        }));
    }

    fn finish_task(
        &mut self,
        result: anyhow::Result<BackgroundResult>,
    ) -> anyhow::Result<Vec<Event>> {
        self.task = None;
        match result {
            Ok(BackgroundResult::Scanned(revision)) => self.switch_revision = Some(revision),
            Ok(BackgroundResult::TooLarge) => self.disable_cache(),
            Ok(BackgroundResult::Received {
                watch,
                events,
                target_revision,
            }) => {
                if events
                    .last()
                    .is_none_or(|last| last.revision() < target_revision.min(self.revision))
                {
                    self.task = Some(receive(watch, self.revision).boxed());
                    return Ok(Vec::new());
                }

                self.watch = *watch;
                if self.watch.has_prev_kv {
                    self.cache = None;
                } else {
                    tracing::info!(
                        "all keys are cached, so the archiver now takes previous values from the \
                         cache and watches without prev_kv, which reduces the load on the cluster"
                    );
                }
                return Ok(events);
            }
            Err(error) if error.is::<Compacted>() => self.switch_revision = Some(self.revision + 1),
            Err(error) if self.watch.has_prev_kv => {
                let error = crate::text::error_chain(&error);
                tracing::warn!(
                    error,
                    "cannot fill the cache of current values; falling back to prev_kv in the \
                     watch, which puts more load on the cluster"
                );
                self.cache = None;
            }
            Err(error) => return Err(error),
        }
        Ok(Vec::new())
    }

    fn apply_to_cache(&mut self, events: &mut [Event]) -> anyhow::Result<()> {
        let Some(mut cache) = self.cache.as_ref().map(|cache| cache.lock()) else {
            return Ok(());
        };
        if self.watch.has_prev_kv {
            events.iter().for_each(|event| cache.apply(event))
        } else {
            cache
                .fill_previous(events)
                .context("an event contradicts the cached value")?
        }
        let is_too_large = cache.bytes > self.archiver.cache_bytes;
        drop(cache);
        if is_too_large {
            self.disable_cache();
        }
        Ok(())
    }

    /// Stops using the cache. If the current watch lacks `prev_kv`, the cache is kept until a watch
    /// with `prev_kv` takes over.
    fn disable_cache(&mut self) {
        if std::mem::replace(
            &mut self.archiver.progress.lock().has_cache_overflowed,
            true,
        ) {
            return;
        }
        tracing::info!(
            "the keys do not fit into --cache-bytes; falling back to prev_kv in the watch, which \
             puts more load on the cluster"
        );
        if self.watch.has_prev_kv {
            self.cache = None;
            self.task = None;
            self.switch_revision = None;
        } else {
            self.open_next_watch()
        }
    }
}

/// Fails unless the events follow revision `last` without a gap. Some etcd versions can lose
/// events.
fn ensure_contiguous(mut last: i64, events: &[Event]) -> anyhow::Result<()> {
    for revision in events
        .chunk_by(|a, b| a.revision() == b.revision())
        .map(|group| group[0].revision())
    {
        ensure!(
            revision == last + 1,
            "the member has sent revision {revision} after {last}"
        );
        last = revision;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(key: &'static str, version: i64, mod_revision: i64) -> Event {
        let pair = KeyValue {
            key: key.into(),
            version,
            mod_revision,
            ..KeyValue::default()
        };
        Event {
            is_deletion: version == 0,
            pair,
            previous: None,
        }
    }

    #[test]
    fn stale_scan_result_is_ignored() {
        let mut cache = PrevKvCache::new();
        for (key, version) in [("changed", 2), ("deleted", 0)] {
            cache.apply(&event(key, version, 5));
            cache.add_scanned(&event(key, 1, 4).pair);
        }
        let mut events = [event("changed", 3, 6), event("deleted", 1, 6)];
        assert_eq!(cache.fill_previous(&mut events), Some(()));
        assert_eq!(
            events.map(|event| event.previous),
            [Some(event("changed", 2, 5).pair), None]
        );
    }

    #[test]
    fn an_event_that_contradicts_the_cached_version_is_rejected() {
        for contradicting_event in [
            event("a", 3, 5),
            event("a", 1, 5),
            event("b", 2, 5),
            event("b", 0, 5),
        ] {
            let mut cache = PrevKvCache::new();
            cache.add_scanned(&event("a", 1, 4).pair);
            assert_eq!(cache.fill_previous(&mut [contradicting_event]), None);
        }
    }
}
