//! Records the source's changes while its snapshot is downloaded and imported.
//!
//! The first copy of a large store can take longer than the source keeps its history: Kubernetes
//! compacts every five minutes. A watch that began only after the import could then never get the
//! revisions since the snapshot. So the watch begins before the download, and writes the changes to
//! a temporary file, the *backlog*. The import applies the backlog as its last step.
//!
//! The backlog is only a head start. If it cannot be recorded, or ends early, the member starts at
//! the last revision that it has, and asks the source for the rest as usual.

use std::collections::HashSet;
use std::fs::File;
use std::io::{self, BufReader, Read};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use metastore_proto::internal::MirrorBatch;
use metastore_proto::mvccpb::Event;
use metastore_store::{EngineError, MirrorError, SharedEngine, StoreOptions};
use prost::Message;
use tokio::io::AsyncWriteExt;
use tonic::Status;

use crate::SourceCluster;
use crate::ingest::{IngestError, RETRY_INTERVAL, leases_of, start_of_last_revision};

/// The recording stops when the free disk space is less than this multiple of the backlog's size,
/// because the import needs the space more.
const FREE_SPACE_FACTOR: u64 = 4;
/// An idle watch is reopened after this long, in case it has stopped working.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// Creates an empty backlog in `directory`. Its file has no name, so a crash leaves nothing behind.
pub(crate) fn create(directory: &Path) -> io::Result<(Recorder, Backlog)> {
    let path = directory.join("backlog");
    let writer = File::create(&path)?;
    let reader = File::open(&path)?;
    std::fs::remove_file(&path)?;

    let recorded_batches = Arc::new(AtomicU64::new(0));
    let recorder = Recorder {
        file: writer.into(),
        bytes: 0,
        known_leases: HashSet::new(),
        recorded_batches: Arc::clone(&recorded_batches),
    };
    let backlog = Backlog {
        file: BufReader::new(reader),
        recorded_batches,
    };
    Ok((recorder, backlog))
}

/// Appends to the backlog. Each batch is a [`MirrorBatch`] of whole revisions, after its length.
pub(crate) struct Recorder {
    file: tokio::fs::File,
    bytes: u64,
    /// The leases that an earlier batch has looked up.
    known_leases: HashSet<i64>,
    recorded_batches: Arc<AtomicU64>,
}

impl Recorder {
    /// Records the changes after `revision`. Returns only if the recording cannot continue.
    pub(crate) async fn run(mut self, source: &SourceCluster, mut revision: i64) {
        loop {
            match self.record_watch(source, &mut revision).await {
                Ok(()) => {}
                Err(error @ (IngestError::Request(_) | IngestError::Watch(_))) => {
                    tracing::warn!(
                        revision,
                        %error,
                        "cannot record the changes that the source cluster makes while its \
                         snapshot is being copied; retrying"
                    );
                    tokio::time::sleep(RETRY_INTERVAL).await;
                }
                Err(IngestError::Rejected(reason) | IngestError::Permanent(reason)) => {
                    return tracing::warn!(
                        revision,
                        reason,
                        "stopped recording the source's changes: mirroring will stall if the \
                         source compacts the unrecorded revisions before its snapshot has been \
                         imported"
                    );
                }
            }
        }
    }

    /// Records the responses of one watch, and advances `revision` to the last recorded one.
    /// Succeeds once the watch has been idle for [`IDLE_TIMEOUT`].
    async fn record_watch(
        &mut self,
        source: &SourceCluster,
        revision: &mut i64,
    ) -> Result<(), IngestError> {
        let mut watch = source.watch(*revision + 1).await?;
        let mut events = Vec::new();
        loop {
            let Ok(response) = tokio::time::timeout(IDLE_TIMEOUT, watch.next()).await else {
                return Ok(());
            };
            let response = response.map_err(IngestError::Watch)?;
            if response.compact_revision > 0 {
                let reason = "the source has already compacted the next revision";
                return Err(IngestError::Rejected(reason.to_owned()));
            }
            if response.canceled {
                return Err(IngestError::Watch(Status::aborted(response.cancel_reason)));
            }

            // A fragment's last revision may continue in the next response.
            events.extend(response.events);
            let complete_events = if response.fragment {
                start_of_last_revision(&events)
            } else {
                events.len()
            };
            let complete: Vec<Event> = events.drain(..complete_events).collect();

            let last_pair = complete.last().and_then(|event| event.kv.as_ref());
            if let Some(last) = last_pair.and_then(|pair| pair.decode().ok()) {
                self.record_events(source, complete).await?;
                *revision = last.mod_revision;
            }
        }
    }

    async fn record_events(
        &mut self,
        source: &SourceCluster,
        events: Vec<Event>,
    ) -> Result<(), IngestError> {
        let new_leases = &leases_of(&events) - &self.known_leases;
        let mut granted_leases = Vec::new();
        for id in &new_leases {
            granted_leases.extend(source.fetch_lease(*id).await?);
        }
        // Do not remember a lease that has expired, because a client may grant its ID again.
        self.known_leases
            .extend(granted_leases.iter().map(|lease| lease.id));

        let batch = MirrorBatch {
            events,
            granted_leases,
            ..MirrorBatch::default()
        };
        let appended = self.append(&batch.encode_to_vec()).await;
        appended.map_err(|error| IngestError::Rejected(error.to_string()))
    }

    async fn append(&mut self, batch: &[u8]) -> io::Result<()> {
        self.bytes += batch.len() as u64;
        let disk = rustix::fs::fstatvfs(&self.file)?;
        if disk.f_bavail * disk.f_frsize < FREE_SPACE_FACTOR * self.bytes {
            return Err(io::Error::other("the disk has too little free space"));
        }

        let length = (batch.len() as u64).to_be_bytes();
        self.file.write_all(&[&length, batch].concat()).await?;
        self.file.flush().await?;
        self.recorded_batches.fetch_add(1, Ordering::Release);
        Ok(())
    }
}

/// Reads the backlog, while the [`Recorder`] may still be appending to it.
pub(crate) struct Backlog {
    file: BufReader<File>,
    recorded_batches: Arc<AtomicU64>,
}

impl Backlog {
    /// Applies the backlog to an imported store, until no recorded batch is left, and makes the
    /// result durable. Skips the revisions that the snapshot already had. Returns the revision.
    pub(crate) fn apply(&mut self, engine: &SharedEngine) -> Result<i64, EngineError> {
        let (mut applier, _) = metastore_store::open(engine.clone(), StoreOptions::default())?;

        let mut applied_batches = 0;
        while applied_batches < self.recorded_batches.load(Ordering::Acquire) {
            let batch = self.next_batch().map_err(|source| EngineError::Io {
                context: "reading the recorded changes of the source".to_owned(),
                source,
            })?;
            let outcome = applier.apply_mirrored(&batch)?;
            applier.commit()?;
            applied_batches += 1;

            match outcome {
                Ok(_) => {}
                // The snapshot came from a member that was behind the one that was watched.
                Err(error @ MirrorError::Gap { .. }) => {
                    tracing::warn!(
                        %error,
                        "the changes that were recorded during the copy of the source cluster do \
                         not continue from its snapshot; requesting them from the source instead"
                    );
                    break;
                }
                Err(error @ MirrorError::Diverged { .. }) => {
                    let reason = format!("the source's changes do not match its snapshot: {error}");
                    return Err(EngineError::Storage(reason));
                }
            }
        }

        engine.flush()?;
        Ok(applier.revision())
    }

    fn next_batch(&mut self) -> io::Result<MirrorBatch> {
        let mut length = [0; 8];
        self.file.read_exact(&mut length)?;

        let mut batch = Vec::new();
        let mut rest = self.file.by_ref().take(u64::from_be_bytes(length));
        rest.read_to_end(&mut batch)?;
        Ok(MirrorBatch::decode(Bytes::from(batch))?)
    }
}
