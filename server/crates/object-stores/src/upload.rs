//! Uploads a large file in parts. An upload that fails or is dropped is aborted, because a store
//! keeps the parts of an incomplete upload, hides them from listings, and charges for them.

use std::io::Write;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use anyhow::anyhow;
use async_trait::async_trait;
use object_store::path::Path;
use object_store::retry::{RetryContext, RetryFailure, RetryPolicy};
use object_store::{
    MultipartUpload, ObjectStore, ObjectStoreExt as _, PutMultipartOptions, PutPayload,
};
use tokio::io::{AsyncReadExt as _, DuplexStream};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{Instant, timeout};
use tokio_util::io::SyncIoBridge;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::s3::{WithChecksums, demands_checksum};

const PART_BYTES: usize = 10 << 20;
const PIPE_BYTES: usize = 1 << 20;
/// The number of parts in flight starts at one. It grows up to this limit while parts take less than
/// `FAST_PART`, and halves when one takes longer than `SLOW_PART`. On a slow link, more parts would
/// only starve each other, and make each request outlast the timeouts of proxies.
const PARTS_IN_FLIGHT_MAX: usize = 8;
const FAST_PART: Duration = Duration::from_secs(10);
const SLOW_PART: Duration = Duration::from_secs(30);
/// Well below the 30 s that Kubernetes gives a Pod to exit.
const ABORT_TIMEOUT: Duration = Duration::from_secs(10);

/// The uploads of this process, including those that are being aborted.
static UPLOADS: LazyLock<TaskTracker> = LazyLock::new(TaskTracker::new);

/// Waits until every upload has finished or, if its future was dropped, has been aborted. Call this
/// before the process exits.
pub async fn wait_for_uploads() {
    UPLOADS.close();
    UPLOADS.wait().await;
}

/// Uploads what `produce` writes, which runs on a blocking thread. The file appears only if
/// `produce` succeeds.
pub(crate) async fn upload<T: Send + 'static>(
    store: Arc<dyn ObjectStore>,
    path: Path,
    produce: impl FnOnce(&mut dyn Write) -> anyhow::Result<T> + Send + 'static,
) -> anyhow::Result<T> {
    let dropped = CancellationToken::new();
    let _guard = dropped.clone().drop_guard();

    // A separate task, so that it can still send the abort request after this future is dropped.
    let task = UPLOADS.spawn(async move {
        let (writer, content) = tokio::io::duplex(PIPE_BYTES);
        let mut writer = SyncIoBridge::new(writer);
        let producer = tokio::task::spawn_blocking(move || produce(&mut writer));

        let mut upload = Upload {
            store,
            path,
            multipart: None,
        };
        let result = dropped
            .run_until_cancelled(upload.send(content, producer))
            .await;
        match result.unwrap_or_else(|| Err(anyhow!("the upload was cancelled"))) {
            Err(error) if upload.abort().await.is_err() => Err(error.context(
                "an incomplete multipart upload remains, because the store did not abort it",
            )),
            result => result,
        }
    });
    task.await?
}

struct Upload {
    store: Arc<dyn ObjectStore>,
    path: Path,
    /// The multipart upload, from its creation until it is aborted.
    multipart: Option<Box<dyn MultipartUpload>>,
}

impl Upload {
    async fn send<T>(
        &mut self,
        mut content: DuplexStream,
        producer: JoinHandle<anyhow::Result<T>>,
    ) -> anyhow::Result<T> {
        let first = read_part(&mut content).await?;
        if first.content_length() < PART_BYTES {
            let output = producer.await??;
            self.store.put(&self.path, first).await?;
            return Ok(output);
        }

        let options = PutMultipartOptions::default().with_retry_policy(Arc::new(RetryOnce));
        match self.start(first.clone(), options.clone()).await {
            Err(error) if demands_checksum(&error) => {
                // That upload has no parts, so it costs nothing if it cannot be aborted.
                let _ = self.abort().await;
                let mut options = options;
                options.extensions.insert(WithChecksums);
                self.start(first, options).await?;
            }
            result => {
                drop(first);
                result?;
            }
        }

        let multipart = self.multipart.as_mut().expect("the upload has started");
        send_parts(multipart.as_mut(), &mut content).await?;
        let output = producer.await??;
        multipart.complete().await?;
        Ok(output)
    }

    /// Creates the multipart upload, and sends its first part.
    async fn start(
        &mut self,
        first: PutPayload,
        options: PutMultipartOptions,
    ) -> object_store::Result<()> {
        let multipart = self.store.put_multipart_opts(&self.path, options).await?;
        self.multipart.insert(multipart).put_part(first).await
    }

    async fn abort(&mut self) -> anyhow::Result<()> {
        if let Some(mut multipart) = self.multipart.take() {
            timeout(ABORT_TIMEOUT, multipart.abort()).await??;
        }
        Ok(())
    }
}

async fn send_parts(
    multipart: &mut dyn MultipartUpload,
    content: &mut DuplexStream,
) -> anyhow::Result<()> {
    let mut in_flight = JoinSet::new();
    let mut limit = 1;
    loop {
        let part = read_part(content).await?;
        let is_done = part.content_length() == 0;
        while (is_done || in_flight.len() >= limit)
            && let Some(result) = in_flight.join_next().await
        {
            let duration: Duration = result??;
            if duration < FAST_PART {
                limit = PARTS_IN_FLIGHT_MAX.min(limit + 1);
            } else if duration > SLOW_PART {
                limit = limit.div_ceil(2);
            }
        }
        if is_done {
            return Ok(());
        }

        let request = multipart.put_part(part);
        let started = Instant::now();
        in_flight.spawn(async move { request.await.map(|()| started.elapsed()) });
    }
}

/// Reads the next part. Only the last one is shorter than [`PART_BYTES`].
async fn read_part(content: &mut DuplexStream) -> std::io::Result<PutPayload> {
    let mut part = Vec::with_capacity(PART_BYTES);
    let mut limited = content.take(PART_BYTES as u64);
    limited.read_to_end(&mut part).await?;
    Ok(part.into())
}

/// Sends a part again if its connection fails. `object_store` does so only within three minutes of
/// the part's start, and on a slow link a single attempt takes longer.
#[derive(Debug)]
struct RetryOnce;

#[async_trait]
impl RetryPolicy for RetryOnce {
    async fn retry(&self, context: RetryContext) -> bool {
        context.attempt == 1 && matches!(context.failure, RetryFailure::Transport(_))
    }
}
