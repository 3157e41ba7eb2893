//! The archiver's watch. It fills the cache of previous values with all keys, if they fit, so that
//! the members need not read any previous value.

use std::sync::Arc;

use anyhow::{Context as _, ensure};
use bytes::Bytes;
use futures::future::{BoxFuture, OptionFuture};
use futures::stream::{self, BoxStream};
use futures::{FutureExt, StreamExt};
use metastore_proto::KeyValue;
use metastore_proto::etcdserverpb::RangeRequest;
use metastore_revision_model::KeyRange;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::state::Archiver;
use crate::cluster::{Cluster, LastProgress, PrevKvCache, PrevKvWatch, Watch, cached_bytes};
use crate::format::Event;

/// Derives the scan's page size from the cache limit, so that a page of 1.5 MiB values is about a
/// third of the limit.
const CACHE_BYTES_PER_PAGE_KEY: usize = 4 << 20;
/// Page size of the keys-only scan. It is small, because etcd loads the values even for a keys-only
/// request.
const KEYS_PAGE_SIZE: usize = 1000;

/// Reads all keys into the cache. A Range request has no byte limit, so each page requests only a
/// few values. A keys-only scan first finds the range end of each page, because etcd counts all
/// keys up to the range end, which makes open-ended pages slow. Returns whether all keys fit.
async fn scan(
    cluster: &Cluster,
    cache: &Mutex<PrevKvCache>,
    bytes_max: usize,
) -> anyhow::Result<bool> {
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
        bytes += cached_bytes(&pair);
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
            fits = cache.lock().add_scanned(&pair);
            fits
        };
        cluster
            .paginate(request(&range[0], &range[1], page_keys), add)
            .await?;
    }
    Ok(fits)
}

/// A watch on all keys whose events include previous values.
pub struct ArchiverWatch<'a> {
    archiver: &'a Archiver,
    /// A stream, because that makes waiting for the next item cancel safe.
    entries: BoxStream<'static, anyhow::Result<Vec<Event>>>,
    last_progress: LastProgress,
    /// The last revision that [`Self::next`] has returned.
    revision: i64,
    cache: Arc<Mutex<PrevKvCache>>,
    scan: Option<BoxFuture<'a, anyhow::Result<bool>>>,
}

impl<'a> ArchiverWatch<'a> {
    /// Watches the changes after a revision. The cache begins empty, because the cluster may have
    /// been restored.
    pub async fn start_after(archiver: &'a Archiver, revision: i64) -> anyhow::Result<Self> {
        let Archiver {
            cluster,
            cache_bytes,
            progress,
            ..
        } = archiver;
        let may_fit = *cache_bytes > 0 && !progress.lock().has_cache_overflowed;
        let cache = Arc::new(Mutex::new(PrevKvCache::new(*cache_bytes, may_fit)));
        let scan = may_fit.then(|| {
            let cache = cache.clone();
            async move { scan(cluster, &cache, *cache_bytes).await }.boxed()
        });

        let watch = Watch::open(cluster, &KeyRange::all(), revision + 1).await?;
        let watch = PrevKvWatch::new(cluster, watch, cache.clone());
        let last_progress = watch.last_progress();
        let entries = stream::try_unfold(watch, |mut watch| async move {
            let entries = watch.next(None).await?;
            anyhow::Ok(entries.map(|entries| (entries, watch)))
        });
        Ok(Self {
            archiver,
            entries: entries.boxed(),
            last_progress,
            revision,
            cache,
            scan,
        })
    }

    /// Returns the time of the member's last response, or `None` while the watch is still adding
    /// previous values to that response.
    pub fn received_at(&self) -> Option<Instant> {
        self.last_progress.get()
    }

    /// Waits for the entries of the next revisions. Never splits a revision. Cancel safe.
    pub async fn next(&mut self) -> anyhow::Result<Vec<Event>> {
        let entries = loop {
            tokio::select! {
                entries = self.entries.next() => break entries.context("the watch has ended")??,
                Some(result) = OptionFuture::from(self.scan.as_mut()) => self.finish_scan(result),
            }
        };
        ensure_contiguous(self.revision, &entries)?;
        self.revision = entries.last().map_or(self.revision, Event::revision);
        if self.cache.lock().has_overflowed {
            self.report_overflow();
        }
        Ok(entries)
    }

    fn finish_scan(&mut self, result: anyhow::Result<bool>) {
        self.scan = None;
        self.cache.lock().end_scan();
        match result {
            Ok(true) => tracing::info!(
                "all keys are cached, so the archiver now takes all previous values from the \
                 cache, which reduces the load on the cluster"
            ),
            Ok(false) => self.report_overflow(),
            Err(error) => tracing::warn!(
                error = crate::text::error_chain(&error),
                "cannot fill the cache of current values; reading the missing previous values \
                 from the cluster, which puts more load on it"
            ),
        }
    }

    fn report_overflow(&self) {
        let mut progress = self.archiver.progress.lock();
        if !std::mem::replace(&mut progress.has_cache_overflowed, true) {
            tracing::info!(
                "the keys do not fit into --cache-bytes; reading the missing previous values from \
                 the cluster, which puts more load on it"
            );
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
