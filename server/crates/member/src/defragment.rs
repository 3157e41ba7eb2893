//! Online defragmentation: returns the space of deleted rows to the file system.
//!
//! etcd blocks requests while it defragments. We run a rate-limited compaction of the engine's
//! files. Defragmentation is rarely needed, because the engine compacts on its own and the quota
//! counts logical size.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use metastore_consensus::StorageHealth;
use metastore_consensus::state_machine::StateMachine as _;
use metastore_proto::error_text::EtcdError;
use metastore_proto::{MemberId, RequestError};
use metastore_raft_client::PeerCall;
use metastore_telemetry::log::Level;
use metastore_telemetry::metrics::METRICS;
use metastore_telemetry::recent::event;

use crate::Member;
use crate::disk::file_bytes;
use crate::reserve::free_and_reserve_bytes;

impl Member {
    /// Defragments the given member's store, or the local store if the ID is 0.
    ///
    /// # Errors
    /// `MemberNotFound`, `Unknown` if the member is unreachable, or the error from its
    /// [`Self::defragment`].
    pub async fn defragment_member(&self, member: MemberId) -> Result<(), RequestError> {
        if self.is_this_member(member) {
            return self.defragment().await;
        }
        // No timeout, because this takes minutes. If the connection breaks, the call fails but the
        // work continues.
        let call = PeerCall::Defragment;
        self.call_member(member, call, Bytes::new(), Duration::MAX)
            .await
    }

    /// Defragments this member's store. Concurrent calls are serialized.
    ///
    /// # Errors
    /// `Unknown` if the disk has no room for a second copy of the data: free space and retry.
    /// Otherwise an engine error.
    pub async fn defragment(&self) -> Result<(), RequestError> {
        let _guard = self.defragment_lock.lock().await;
        let started = Instant::now();
        let reader = self.keyspace.reader();
        let before = reader.size()?;
        tracing::info!(
            "current-db-size-bytes" = before.physical_bytes,
            "current-db-size-in-use-bytes" = before.used_bytes,
            "starting defragment"
        );

        let engine = reader.engine();
        let engine_has_files = engine.is_persistent();
        // Defragmenting temporarily needs a second copy of the data, and a member exits if its disk
        // fills up.
        if engine_has_files
            && let Some(directory) = self.options.directories.first()
            && let Ok((free, _)) = free_and_reserve_bytes(directory)
            && free < before.used_bytes
        {
            return Err(RequestError::Unknown(format!(
                "no space left on device: a defragmentation needs {} bytes, and {free} are free",
                before.used_bytes
            )));
        }

        METRICS.defragmentation_in_progress.set(1);
        let task_result = tokio::task::spawn_blocking(move || engine.compact_files()).await;
        METRICS.defragmentation_in_progress.set(0);
        METRICS
            .engine_defragmentation
            .observe(started.elapsed().as_secs_f64());
        match task_result {
            // RocksDB does not report why a compaction failed, so request a scrub, which checks the
            // files for corruption.
            Ok(result) => result.inspect_err(|_| self.health.request_scrub())?,
            Err(_) => return Err(EtcdError::Stopped.into()),
        }

        // The old files stay on disk as long as a snapshot hard-links them.
        if engine_has_files {
            self.replication.consensus.replace_snapshot();
        }

        let after = reader.size()?;
        tracing::info!(
            "current-db-size-bytes-diff" =
                after.physical_bytes.cast_signed() - before.physical_bytes.cast_signed(),
            "current-db-size-bytes" = after.physical_bytes,
            "current-db-size-in-use-bytes" = after.used_bytes,
            took = ?started.elapsed(),
            "finished defragment"
        );
        let id = self.replication.member_id;
        event(Level::Info, format!("{id:x} defragmented its store"));
        Ok(())
    }

    /// Defragments at startup if that would free at least `--bootstrap-defrag-threshold-megabytes`.
    ///
    /// # Errors
    /// An engine error, or `Unknown` if the disk is too full. The member can start regardless.
    pub async fn defragment_at_start(&self) -> Result<(), RequestError> {
        let Some(threshold_bytes) = self.options.defragment_threshold_bytes else {
            return Ok(());
        };
        let size = self.keyspace.reader().size()?;
        if size.physical_bytes - size.used_bytes < threshold_bytes {
            tracing::info!(
                "current-db-size-bytes" = size.physical_bytes,
                "current-db-size-in-use-bytes" = size.used_bytes,
                "bootstrap-defrag-threshold-bytes" = threshold_bytes,
                "Skipping defragmentation"
            );
            return Ok(());
        }
        self.defragment().await
    }
}

/// Replaces a snapshot that is much larger than the store, because its hard links pin files that
/// were compacted away.
pub(crate) async fn replace_oversized_snapshots(member: Arc<Member>) {
    const INTERVAL: Duration = Duration::from_secs(5);
    const SLACK_BYTES: u64 = 32 << 20;
    while member.replication.sleep(INTERVAL).await {
        let reader = member.keyspace.reader();
        if reader.engine().is_persistent()
            && let Some(snapshot) = member.state_machine.current_snapshot()
            && let Ok(size) = reader.size()
            && file_bytes(&snapshot.directory) > size.physical_bytes * 3 / 2 + SLACK_BYTES
        {
            member.replication.consensus.replace_snapshot();
        }
    }
}
