//! A watch that delivers whole revisions, without previous values. `prev_kv` would make a member
//! hold the old values of a whole revision in memory, which for a mass deletion is all of its data.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context as _, bail};
use futures::{StreamExt, stream};
use metastore_proto::etcdserverpb::watch_client::WatchClient;
use metastore_proto::etcdserverpb::watch_request::RequestUnion;
use metastore_proto::etcdserverpb::{
    WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
};
use metastore_proto::retry::is_member_unavailable;
use metastore_proto::{WATCH_BATCH_EVENTS_KEY, rpc};
use metastore_revision_model::KeyRange;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};
use tonic::metadata::MetadataValue;
use tonic::{Code, Request, Streaming};

use super::{Cluster, Compacted, IDLE_TIMEOUT, RpcError, range_end, with_timeout};
use crate::format::{Event, Packer};

/// Interval between a watch's progress requests.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(300);
/// A silent stream of etcd is pinged after this time, and counts as stalled if the ping gets no
/// response within the same time.
const STALL_TIMEOUT: Duration = Duration::from_secs(3);

/// Whether watches ask for large responses in fragments, which spares both sides from holding a
/// thousand revisions in one message. But etcd's `sendFragments` takes time quadratic in the number
/// of events per fragment: minutes for each fragment of a mass deletion. Once a stream has stalled
/// like that, this process does without fragments, as etcd's own clients do by default.
static USES_FRAGMENTS: AtomicBool = AtomicBool::new(true);

/// The error of a watch that has delivered nothing for too long.
#[derive(Debug, thiserror::Error)]
#[error("the watch has sent nothing for {IDLE_TIMEOUT:?}")]
pub struct TimedOut;

/// The time at which a watch last made progress. Clones share that time.
#[derive(Clone)]
pub struct LastProgress(Arc<Mutex<Option<Instant>>>);

impl LastProgress {
    /// `None` while the watch is working on events that it has received.
    pub fn get(&self) -> Option<Instant> {
        *self.0.lock()
    }

    pub(super) fn set_busy(&self) {
        *self.0.lock() = None;
    }

    pub(super) fn update(&self) {
        *self.0.lock() = Some(Instant::now());
    }
}

/// A watch stream. Dropping it cancels the watch.
pub struct Watch {
    cluster: Cluster,
    range: KeyRange,
    stream: Stream,
    /// All events before this revision have been returned.
    next_revision: i64,
    /// `None` until it matters.
    is_etcd: Option<bool>,
    pub last_progress: LastProgress,
}

struct Stream {
    responses: Streaming<WatchResponse>,
    requests: mpsc::Sender<WatchRequest>,
    uses_fragments: bool,
    is_created: bool,
    /// The events of a revision that the next fragment may continue.
    partial: Packer,
    is_partial: bool,
    /// When the last response arrived or, if `is_pinged`, when the ping was sent.
    silent_since: Instant,
    is_pinged: bool,
}

impl Stream {
    async fn open(cluster: &Cluster, range: &KeyRange, revision: i64) -> anyhow::Result<Self> {
        // Refresh an expired auth token with a unary call; a watch stream cannot do that.
        cluster.header(range).await?;

        let uses_fragments = USES_FRAGMENTS.load(Ordering::Relaxed);
        let create = WatchRequest::create(WatchCreateRequest {
            key: range.start.clone(),
            range_end: range_end(range),
            start_revision: revision,
            fragment: uses_fragments,
            ..WatchCreateRequest::default()
        });

        // Room for a progress request and a ping.
        let (requests, mut queue) = mpsc::channel(2);
        let later_requests = stream::poll_fn(move |context| queue.poll_recv(context));
        let mut client = WatchClient::new(cluster.0.clone()).max_decoding_message_size(usize::MAX);
        let mut request = Request::new(stream::iter([create]).chain(later_requests));
        request
            .metadata_mut()
            .insert(WATCH_BATCH_EVENTS_KEY, MetadataValue::from_static("true"));

        Ok(Self {
            responses: with_timeout(client.watch(request)).await?.into_inner(),
            requests,
            uses_fragments,
            is_created: false,
            partial: Packer::default(),
            is_partial: false,
            silent_since: Instant::now(),
            is_pinged: false,
        })
    }
}

impl Watch {
    pub async fn open(cluster: &Cluster, range: &KeyRange, revision: i64) -> anyhow::Result<Self> {
        Ok(Self {
            stream: Stream::open(cluster, range, revision).await?,
            cluster: cluster.clone(),
            range: range.clone(),
            next_revision: revision,
            is_etcd: None,
            last_progress: LastProgress(Arc::new(Mutex::new(Some(Instant::now())))),
        })
    }

    /// Waits for the next revisions, and returns their [entries](crate::format::Packer). Returns
    /// `None` once all events up to revision `until` have been returned. Without `until`, it waits
    /// indefinitely. Not cancel safe.
    ///
    /// # Errors
    /// [`Compacted`] if the watch has fallen behind a compaction, [`TimedOut`] if it does not reach
    /// `until`, and [`RpcError`] if the stream fails. Open a new watch after any of them.
    pub async fn next(&mut self, until: Option<i64>) -> anyhow::Result<Option<Vec<Event>>> {
        let started = Instant::now();
        while until.is_none_or(|until| self.next_revision <= until) {
            if let Ok(response) = timeout(PROGRESS_INTERVAL, self.stream.responses.message()).await
            {
                let response = response.map_err(RpcError)?;
                let entries = self.receive(response.context("the member closed the watch")?)?;
                if let Some(last) = entries.last() {
                    self.next_revision = last.revision() + 1;
                    return Ok(Some(entries));
                }
                continue;
            }

            if until.is_some() {
                let since = self
                    .last_progress
                    .get()
                    .map_or(started, |it| it.max(started));
                if since.elapsed() > IDLE_TIMEOUT {
                    bail!(TimedOut);
                }
                // A member responds to a progress request only after it has sent all events.
                let request = RequestUnion::ProgressRequest(WatchProgressRequest {});
                let _ = self.stream.requests.try_send(WatchRequest {
                    request_union: Some(request),
                });
            }
            self.reopen_if_stalled().await?;
        }
        Ok(None)
    }

    /// Returns the entries of the revisions that a response completes.
    fn receive(&mut self, response: WatchResponse) -> anyhow::Result<Vec<Event>> {
        let stream = &mut self.stream;
        stream.silent_since = Instant::now();
        stream.is_pinged = false;
        if response.created && std::mem::replace(&mut stream.is_created, true) {
            // The response to a ping.
            return Ok(Vec::new());
        }

        if response.compact_revision > 0 {
            bail!(Compacted(response.compact_revision));
        }
        if response.canceled {
            bail!(
                "the member has cancelled the watch: {}",
                response.cancel_reason
            );
        }
        if response.events.is_empty() && !response.created && !stream.is_partial {
            let revision = response.header.unwrap_or_default().revision;
            self.next_revision = self.next_revision.max(revision + 1);
        }

        for event in response.events {
            stream.partial.push(Event {
                is_deletion: event.r#type != 0,
                pair: event.kv.unwrap_or_default().decode()?,
                previous: None,
            });
        }
        self.last_progress.update();

        stream.is_partial = response.fragment;
        Ok(if response.fragment {
            stream.partial.take_complete()
        } else {
            std::mem::take(&mut stream.partial).finish()
        })
    }

    /// Tells an etcd that is busy with fragments from one that has nothing to send, or is still
    /// reading its history: only the former does not respond to a request on the same stream. See
    /// [`USES_FRAGMENTS`].
    async fn reopen_if_stalled(&mut self) -> anyhow::Result<()> {
        if !self.stream.uses_fragments || self.stream.silent_since.elapsed() < STALL_TIMEOUT {
            return Ok(());
        }
        if self.is_etcd.is_none() {
            self.is_etcd = is_etcd(&self.cluster).await;
        }

        if self.stream.is_pinged {
            USES_FRAGMENTS.store(false, Ordering::Relaxed);
            self.stream = Stream::open(&self.cluster, &self.range, self.next_revision).await?;
        } else {
            // etcd rejects a watch on an empty range without taking the store's lock.
            let ping = WatchRequest::create(WatchCreateRequest {
                key: "b".into(),
                range_end: "a".into(),
                ..WatchCreateRequest::default()
            });
            self.stream.is_pinged =
                self.is_etcd == Some(true) && self.stream.requests.try_send(ping).is_ok();
            self.stream.silent_since = Instant::now();
        }
        Ok(())
    }
}

/// Whether the server lacks MetaStore's own services. `None` if it does not respond.
async fn is_etcd(cluster: &Cluster) -> Option<bool> {
    let Err(error) = cluster.call::<()>(&rpc::MIRROR_STATUS, &()).await else {
        return Some(false);
    };
    let RpcError(status) = error.downcast_ref::<RpcError>()?;
    (!is_member_unavailable(status)).then(|| status.code() == Code::Unimplemented)
}
