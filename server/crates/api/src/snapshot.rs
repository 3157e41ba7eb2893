//! Maintenance.Snapshot: streams the store as an etcd database without blocking other requests.

use std::future::ready;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::{Stream, StreamExt};
use metastore_etcd_convert::export::{FileReceiver, export};
use metastore_proto::error_text::EtcdError;
use metastore_proto::etcdserverpb::{ResponseHeader, SnapshotResponse};
use metastore_proto::human_bytes;
use metastore_store::engine::SharedEngine;
use metastore_telemetry::metrics::METRICS;
use sha2::{Digest, Sha256};
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use crate::throttle::{Permit, STALL_TIMEOUT};

/// Bytes of the database in each message, as in etcd.
const CHUNK_BYTES: usize = 32 * 1024;
/// Messages are handed to the connection in batches, to save thread wakeups. The channel holds only
/// one batch, so a slow client slows down the export.
const BATCH_MESSAGES: usize = 8;
/// While the export calculates the size of the file, the client gets a message without data at this
/// interval, so that its idle timeout does not expire. The interval must not be much shorter,
/// because Go's `bufio.Reader` gives up after 100 reads without data.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

/// Streams a snapshot of the engine's current state, labelled with this storage version. Dropping
/// the stream cancels the export, and so does a change of `must_end`.
///
/// If there is a `header`, the stream begins with a message that has this header, with the
/// snapshot's revision.
pub fn snapshot_stream(
    engine: SharedEngine,
    storage_version: String,
    header: Option<ResponseHeader>,
    permit: Permit,
    must_end: watch::Receiver<()>,
) -> impl Stream<Item = Result<SnapshotResponse, Status>> {
    let (messages, stream) = mpsc::channel(1);
    let is_complete = Arc::new(AtomicBool::new(false));
    let was_complete = Arc::clone(&is_complete);

    // A slow client blocks the export, so the export must not run on a runtime thread.
    tokio::task::spawn_blocking(move || {
        let mut sender = Sender::new(messages, storage_version, header, permit, must_end);
        match export(&engine, &mut sender) {
            Ok(()) => is_complete.store(sender.finish(), Ordering::Release),
            Err(error) if error.is_disconnected() => {
                tracing::info!("the client disconnected before the database snapshot was complete");
            }
            Err(error) => sender.fail(&error.to_string()),
        }
    });

    // An aborted export must end with an error, so that it does not look complete.
    let end = futures::stream::once(async move { was_complete.load(Ordering::Acquire) });
    let failure = end
        .filter(|is_complete| ready(!is_complete))
        .map(|_| Err(EtcdError::RequestTooManyRequests.into()));
    ReceiverStream::new(stream)
        .flat_map(futures::stream::iter)
        .chain(failure)
}

type Batch = Vec<Result<SnapshotResponse, Status>>;

/// Splits the exported database file into `SnapshotResponse` messages.
struct Sender {
    messages: mpsc::Sender<Batch>,
    batch: Batch,
    chunk: Vec<u8>,
    hash: Sha256,
    total_bytes: u64,
    sent_bytes: u64,
    started: Instant,
    next_progress_at: Instant,
    storage_version: String,
    /// The header of the first message, until it has been sent.
    header: Option<ResponseHeader>,
    permit: Permit,
    must_end: watch::Receiver<()>,
}

impl Sender {
    fn new(
        messages: mpsc::Sender<Batch>,
        storage_version: String,
        header: Option<ResponseHeader>,
        permit: Permit,
        must_end: watch::Receiver<()>,
    ) -> Self {
        Self {
            messages,
            batch: Batch::new(),
            chunk: Vec::new(),
            hash: Sha256::new(),
            total_bytes: 0,
            sent_bytes: 0,
            started: Instant::now(),
            next_progress_at: Instant::now() + PROGRESS_INTERVAL,
            storage_version,
            header,
            permit,
            must_end,
        }
    }

    /// A message without data. `remaining_bytes` must not be 0, at which some clients stop reading.
    fn progress_message(&self, remaining_bytes: u64) -> SnapshotResponse {
        SnapshotResponse {
            header: None,
            remaining_bytes: remaining_bytes.max(1),
            blob: Bytes::new(),
            version: self.storage_version.clone(),
        }
    }

    fn send(&mut self, blob: Bytes) -> io::Result<()> {
        let message = SnapshotResponse {
            header: None,
            remaining_bytes: self.total_bytes - self.sent_bytes,
            blob,
            version: self.storage_version.clone(),
        };
        self.batch.push(Ok(message));
        if self.batch.len() < BATCH_MESSAGES && self.sent_bytes < self.total_bytes {
            return Ok(());
        }
        let batch = std::mem::take(&mut self.batch);
        tokio::runtime::Handle::current().block_on(self.send_batch(batch))
    }

    /// Fails if the client is gone, or if it has stopped reading while another client is waiting to
    /// download a snapshot, or if the download is filling the disk.
    async fn send_batch(&mut self, batch: Batch) -> io::Result<()> {
        let mut send = pin!(self.messages.send(batch));
        loop {
            let sent = tokio::select! {
                biased;
                Ok(()) = self.must_end.changed() => return Err(io::ErrorKind::BrokenPipe.into()),
                sent = tokio::time::timeout(STALL_TIMEOUT, &mut send) => sent,
            };
            match sent {
                Ok(Ok(())) => return Ok(()),
                Err(_) if !self.permit.is_contended() => {}
                Ok(Err(_)) | Err(_) => return Err(io::ErrorKind::BrokenPipe.into()),
            }
        }
    }

    fn send_chunk(&mut self) -> io::Result<()> {
        let chunk = std::mem::take(&mut self.chunk);
        self.hash.update(&chunk);
        self.sent_bytes += chunk.len() as u64;
        self.send(chunk.into())
    }

    /// Sends the final message: the SHA-256 digest of the file. Returns whether it was sent.
    fn finish(&mut self) -> bool {
        if !self.chunk.is_empty() && self.send_chunk().is_err() {
            return false;
        }
        let digest = Bytes::copy_from_slice(&self.hash.clone().finalize());
        tracing::info!(
            "total-bytes" = self.total_bytes,
            "checksum-size" = digest.len(),
            "sending database sha256 checksum to client"
        );
        let was_sent = self.send(digest).is_ok();
        if was_sent {
            let took = self.started.elapsed();
            METRICS.engine_snapshot.observe(took.as_secs_f64());
            tracing::info!(
                "total-bytes" = self.total_bytes,
                size = human_bytes(self.total_bytes),
                ?took,
                "storage-version" = self.storage_version,
                "successfully sent database snapshot to client"
            );
        }
        was_sent
    }

    fn fail(mut self, reason: &str) {
        tracing::warn!(error = reason, "failed to export the database");
        let failure = self.send_batch(vec![Err(Status::unknown(reason.to_owned()))]);
        // The client may already be gone.
        let _ = tokio::runtime::Handle::current().block_on(failure);
    }
}

impl FileReceiver for Sender {
    fn opened(&mut self, revision: i64) {
        if let Some(header) = self.header.take() {
            let message = SnapshotResponse {
                header: Some(ResponseHeader { revision, ..header }),
                ..self.progress_message(1)
            };
            // The channel is still empty, so this only fails if the client has gone.
            let _ = self.messages.try_send(vec![Ok(message)]);
        }
    }

    fn measuring(&mut self, bytes_min: u64) -> io::Result<()> {
        if self.messages.is_closed() {
            return Err(io::ErrorKind::BrokenPipe.into());
        }

        let now = Instant::now();
        if now >= self.next_progress_at {
            self.next_progress_at = now + PROGRESS_INTERVAL;
            // If the channel is full, the client still has a message to read.
            let message = self.progress_message(bytes_min);
            let _ = self.messages.try_send(vec![Ok(message)]);
        }
        Ok(())
    }

    fn begin(&mut self, file_bytes: u64) -> io::Result<()> {
        self.total_bytes = file_bytes;
        tracing::info!(
            "total-bytes" = file_bytes,
            size = human_bytes(file_bytes),
            "storage-version" = self.storage_version,
            "sending database snapshot to client"
        );
        Ok(())
    }

    fn bytes(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            if self.chunk.capacity() == 0 {
                self.chunk.reserve_exact(CHUNK_BYTES);
            }
            let length = bytes.len().min(CHUNK_BYTES - self.chunk.len());
            self.chunk.extend_from_slice(&bytes[..length]);
            bytes = &bytes[length..];
            if self.chunk.len() == CHUNK_BYTES {
                self.send_chunk()?;
            }
        }
        Ok(())
    }
}
