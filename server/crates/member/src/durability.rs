//! Keeps the Raft log from being the only copy of the data, and notices when its files disappear.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use metastore_consensus::StorageSpace;
use metastore_telemetry::log::Level;
use metastore_telemetry::recent::event;
use tokio::task::spawn_blocking;

use crate::Member;

/// How often the store is flushed. On its own, RocksDB flushes only when its memtables are full,
/// which takes weeks in a quiet cluster.
const FLUSH_INTERVAL: Duration = Duration::from_secs(120);
/// How often the member checks that the files of its log still exist.
const LOG_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Flushes the store periodically. Flushing an unchanged store writes nothing.
pub(crate) async fn flush_periodically(member: Arc<Member>) {
    while member.options.use_os_threads && member.replication.sleep(FLUSH_INTERVAL).await {
        // This also ends the process if the data directory was replaced, which a flush would
        // damage.
        check_log_files(&member).await;
        // A flush that runs out of space stops the member.
        if !member.keyspace.space().disk_is_low.load(Ordering::Relaxed) {
            flush(&member).await;
        }
    }
}

/// Saves the data if another process deletes, truncates or replaces a file of the open log.
pub(crate) async fn monitor_log_files(member: Arc<Member>) {
    while member.options.use_os_threads && member.replication.sleep(LOG_CHECK_INTERVAL).await {
        check_log_files(&member).await;
    }
}

/// Checks the log's files once. Also reports to consensus how much disk space is left for the log.
async fn check_log_files(member: &Arc<Member>) {
    let check = spawn_blocking({
        let member = Arc::clone(member);
        move || {
            let consensus = &member.replication.consensus;
            if let Some(disk) = member.disk_space() {
                consensus.report_storage_space(StorageSpace {
                    store_bytes: member.keyspace.reader().logical_bytes(),
                    free_bytes: disk.free,
                });
            }
            consensus.abandon_lost_segments()
        }
    });
    let Ok(Some(path)) = check.await else {
        return;
    };

    tracing::error!(
        file = %path.display(),
        "a file of the Raft log was deleted, truncated or replaced; taking a snapshot, so that \
         the file is no longer needed. Keep clean-up jobs away from the data directory"
    );
    event(
        Level::Error,
        "A file of the Raft log was deleted, truncated or replaced".to_owned(),
    );
    // Flush the store now, because the snapshot is delayed until all entries in the file are
    // committed.
    flush(member).await;
}

pub(crate) async fn flush(member: &Member) {
    let engine = member.keyspace.reader().engine();
    if let Ok(Err(error)) = spawn_blocking(move || engine.flush()).await {
        tracing::warn!(%error, "cannot flush the store's recent writes to disk");
    }
}
