//! Reserved disk space, so that a member with a full disk can still restart, delete and compact.
//!
//! The reserve is a preallocated file that is deleted at startup if the disk is full. Puts are
//! rejected while the disk is nearly full, so that clients neither fill it nor use up the freed
//! space.
//!
//! The file is created only when space runs short, or every copy of a data directory would include
//! it. It is not deleted while the member runs, because another process that is filling the disk
//! would take that space too. A full disk does not raise `NOSPACE`: that alarm would stop all
//! writes even if the other members form a quorum, and would outlast its cause.

use std::fs::{self, File};
use std::io::Read;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;
use std::{io, thread};

use futures::future::join_all;
use rustix::fs::{FallocateFlags, fallocate, statvfs};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::Member;
use crate::space_gauge::{POLL_INTERVAL_MAX, Reading, Shortage, SpaceGauge};
use crate::status::DISK_IS_LOW;

const FILE_NAME: &str = "reserve";
/// The free disk space that a member needs to run: enough for a Raft log segment and a memtable
/// flush.
pub(crate) const HEADROOM_BYTES: u64 = 128 << 20;
/// With more free disk space than this, the reserve file is not created: it would only enlarge
/// copies of the data directory.
const AMPLE_FREE_BYTES: u64 = 4 << 30;
/// A reserve that has to be written is synced after this many bytes, so that a sync of the Raft log
/// never queues behind more.
const FILL_CHUNK_BYTES: u64 = 4 << 20;
/// How long puts are rejected for the sake of snapshot downloads, or of watches that are reading a
/// compacted revision, before those are ended instead.
const DOWNLOAD_GRACE: Duration = Duration::from_secs(15);

/// Returns the bytes that this process can still write, and the intended size of the reserve.
pub(crate) fn free_and_reserve_bytes(directory: &Path) -> io::Result<(u64, u64)> {
    let disk = statvfs(directory)?;
    let free = if rustix::process::geteuid().is_root() {
        disk.f_bfree
    } else {
        disk.f_bavail
    };
    Ok((
        free * disk.f_frsize,
        HEADROOM_BYTES.min(disk.f_blocks * disk.f_frsize / 4),
    ))
}

/// Frees the reserve if the disk is nearly full. Call it at startup, before any write.
pub fn release_if_needed(member_directory: &Path) {
    if let Ok((free, _)) = free_and_reserve_bytes(member_directory)
        && free < HEADROOM_BYTES
        && fs::remove_file(member_directory.join(FILE_NAME)).is_ok()
    {
        tracing::warn!(
            "free-bytes" = free,
            "the disk is nearly full: deleted the reserve file to make room for this start; \
             delete keys and compact, or enlarge the disk"
        );
    }
}

/// The reserve file of a running member.
struct Reserve {
    path: PathBuf,
    /// Whether this process has seen to it that the file occupies its space. ZFS reports the space
    /// of written data only seconds later, so the file is not measured again.
    is_allocated: bool,
    /// Set after a failure. Retrying would fill the disk and free it again all the time.
    has_failed: bool,
}

impl Reserve {
    fn new(member_directory: &Path) -> Self {
        Self {
            path: member_directory.join(FILE_NAME),
            is_allocated: false,
            has_failed: false,
        }
    }

    /// Creates the reserve if it is needed and fits.
    fn replenish(&mut self, free: u64, reserve_bytes: u64) {
        let file = fs::metadata(&self.path);
        self.is_allocated = file.is_ok_and(|file| self.is_allocated || occupies_its_space(&file));
        let is_due = (reserve_bytes + HEADROOM_BYTES..AMPLE_FREE_BYTES).contains(&free);
        self.has_failed &= is_due;
        if self.is_allocated || self.has_failed || !is_due {
            return;
        }

        let result = allocate(&self.path, reserve_bytes);
        self.is_allocated = result.is_ok();
        self.has_failed = result.is_err();
        if let Err(error) = result {
            tracing::warn!(
                %error,
                "cannot create the reserve file, which sets disk space aside; without it, this \
                 member may be unable to start if the disk fills up"
            );
        }
    }
}

/// A crash may leave an empty file, and on ZFS `fallocate` succeeds without allocating anything.
fn occupies_its_space(file: &fs::Metadata) -> bool {
    file.len() > 0 && file.blocks() * 512 >= file.len()
}

fn allocate(path: &Path, bytes: u64) -> io::Result<()> {
    let mut file = File::create(path)?;
    let is_preallocated = fallocate(&file, FallocateFlags::empty(), 0, bytes).is_ok();
    if is_preallocated && occupies_its_space(&file.metadata()?) {
        return Ok(());
    }
    fill(&mut file, bytes)
}

/// Writes random bytes, which a file system can neither compress nor deduplicate.
fn fill(file: &mut File, bytes: u64) -> io::Result<()> {
    let mut random = File::open("/dev/urandom")?.take(bytes);
    for _ in 0..bytes.div_ceil(FILL_CHUNK_BYTES) {
        io::copy(&mut random.by_ref().take(FILL_CHUNK_BYTES), file)?;
        file.sync_data()?;
    }
    Ok(())
}

/// Maintains the reserve, and publishes any shortage of space for as long as anybody listens. This
/// runs on a dedicated thread, where each check costs one thread wakeup instead of four.
fn watch_disk(
    member: &Weak<Member>,
    member_directory: &Path,
    shortage: &watch::Sender<Option<Shortage>>,
) {
    let mut reserve = Reserve::new(member_directory);
    let mut gauge = SpaceGauge::default();
    while !shortage.is_closed() {
        let Some((store_bytes, size)) = member.upgrade().map(|member| {
            let reader = member.keyspace.reader();
            let has_downloads =
                member.end_downloads.receiver_count() > 0 || has_compacted_pins(&member);
            // A store that cannot be read also ends its downloads.
            let size = has_downloads.then(|| reader.size().ok()).flatten();
            (reader.logical_bytes(), size)
        }) else {
            return;
        };
        let Ok((free_bytes, reserve_bytes)) = free_and_reserve_bytes(member_directory) else {
            thread::sleep(POLL_INTERVAL_MAX);
            continue;
        };

        let (now, delay) = gauge.update(Reading {
            free_bytes,
            free_bytes_min: reserve_bytes / 4 * 3,
            store_bytes,
            file_bytes_during_downloads: size.map(|size| size.physical_bytes),
        });
        shortage.send_if_modified(|before| std::mem::replace(before, now) != now);
        reserve.replenish(free_bytes, reserve_bytes);
        thread::sleep(delay);
    }
}

/// Maintains the reserve file. Makes this member reject puts while its own disk is nearly full,
/// unless a quorum of voters still has enough disk space. Ends snapshot downloads and watches that
/// would otherwise fill the disk, or keep writers out for long.
pub async fn maintain(member: Arc<Member>, member_directory: PathBuf) {
    let (sender, mut shortages) = watch::channel(None);
    let builder = thread::Builder::new().name("disk-reserve".to_owned());
    let watched = Arc::downgrade(&member);
    if let Err(error) = builder.spawn(move || watch_disk(&watched, &member_directory, &sender)) {
        tracing::error!(%error, "cannot start the thread that watches the free disk space");
        return;
    }

    let space = member.keyspace.space();
    let mut blamed_since = None;
    let mut pinned_since = None;
    loop {
        let shortage = *shortages.borrow_and_update();
        let is_low = shortage.is_some();
        space.disk_is_low.store(is_low, Ordering::Relaxed);
        let quorum_lacks_space = is_low && !quorum_has_space(&member).await;
        if !space
            .quorum_lacks_space
            .swap(quorum_lacks_space, Ordering::Relaxed)
            && quorum_lacks_space
        {
            tracing::warn!("the disk is nearly full: rejecting puts until there is space");
        }

        let is_blamed = shortage.is_some_and(|shortage| shortage.is_due_to_downloads);
        blamed_since = is_blamed.then(|| blamed_since.unwrap_or_else(Instant::now));
        let is_overdue = |since: Instant| !quorum_lacks_space || since.elapsed() >= DOWNLOAD_GRACE;
        let must_end = blamed_since.is_some_and(is_overdue);
        if must_end && member.end_downloads.send(()).is_ok() {
            tracing::warn!(
                "ending the snapshot downloads, because the old data that they keep from being \
                 deleted is filling the disk; download faster, or enlarge the disk"
            );
        }

        // A pin also prolongs a shortage that it has not caused, because deleting a large prefix
        // and compacting is the usual remedy.
        let is_pinned = is_low && has_compacted_pins(&member);
        pinned_since = is_pinned.then(|| pinned_since.unwrap_or_else(Instant::now));
        if pinned_since.is_some_and(|since| must_end || since.elapsed() >= DOWNLOAD_GRACE) {
            revoke_compacted_pins(&member);
        }

        // The peers' free space has to be polled.
        tokio::select! {
            () = member.replication.stopped() => return,
            () = tokio::time::sleep(POLL_INTERVAL_MAX), if is_low => {}
            Ok(()) = shortages.changed() => {}
        }
    }
}

/// Whether watchers have yet to read a large revision that has been compacted. Like a download, its
/// pinned view keeps old data from being deleted.
fn has_compacted_pins(member: &Member) -> bool {
    let oldest = member.keyspace.hub().oldest_pinned_revision();
    oldest.is_some_and(|revision| revision <= member.keyspace.reader().compact_revision())
}

fn revoke_compacted_pins(member: &Member) {
    let compact_revision = member.keyspace.reader().compact_revision();
    if let streams @ 1.. = member.keyspace.hub().revoke_pins(compact_revision) {
        tracing::warn!(
            streams,
            "closed watch streams that were still reading a compacted revision, because the disk \
             is nearly full and needs that revision's space"
        );
    }
}

/// Whether a quorum of voters responds and has enough disk space.
async fn quorum_has_space(member: &Member) -> bool {
    let voters = member.replication.consensus.voters();
    let statuses = join_all(voters.iter().map(|voter| member.member_status(*voter))).await;
    let voters_with_space = statuses
        .iter()
        .flatten()
        .filter(|status| !status.errors.iter().any(|error| error == DISK_IS_LOW));
    voters_with_space.count() > voters.len() / 2
}

#[cfg(test)]
mod tests {
    use super::*;

    const BYTES: u64 = 256 << 10;

    #[test]
    fn a_reserve_that_occupies_no_space_is_replaced() {
        let directory = tempfile::tempdir().unwrap();
        let mut reserve = Reserve::new(directory.path());
        // What `fallocate` leaves behind on ZFS.
        File::create(&reserve.path).unwrap().set_len(BYTES).unwrap();

        reserve.replenish(1 << 30, BYTES);
        let file = fs::metadata(&reserve.path).unwrap();
        assert!(file.blocks() * 512 >= BYTES, "{file:?}");
    }

    #[test]
    fn a_reserve_that_has_to_be_written_is_random() {
        let file = tempfile::NamedTempFile::new().unwrap();
        fill(&mut file.reopen().unwrap(), BYTES).unwrap();

        let bytes = fs::read(file.path()).unwrap();
        let blocks: std::collections::BTreeSet<_> = bytes.chunks(16).collect();
        assert_eq!(blocks.len() as u64, BYTES / 16);
    }
}
