//! Reserved disk space, so that a member with a full disk can still restart, delete and compact.
//!
//! The reserve is a preallocated file that is deleted at startup if the disk is full. Until the
//! reserve can be recreated, puts may be rejected so that clients do not use up the freed space.
//!
//! The file is created only when space runs short, or every copy of a data directory would include
//! it. It is not deleted while the member runs, because another process that is filling the disk
//! would take that space too. A full disk does not raise `NOSPACE`: that alarm would stop all
//! writes even if the other members form a quorum, and would outlast its cause.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use std::{io, thread};

use futures::future::join_all;
use rustix::fs::{FallocateFlags, fallocate, statvfs};
use tokio::sync::watch;

use crate::Member;
use crate::status::DISK_IS_LOW;

const FILE_NAME: &str = "reserve";
/// The free disk space that a member needs to run: enough for a Raft log segment and a memtable
/// flush.
pub(crate) const HEADROOM_BYTES: u64 = 128 << 20;
/// With more free disk space than this, the reserve file is not created: it would only enlarge
/// copies of the data directory.
const AMPLE_FREE_BYTES: u64 = 4 << 30;
/// How often the free space is checked.
const INTERVAL: Duration = Duration::from_millis(250);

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

/// Creates the reserve if it is needed and fits. Returns whether the disk is nearly full and has no
/// reserve.
fn replenish(member_directory: &Path) -> io::Result<bool> {
    let path = member_directory.join(FILE_NAME);
    // A crash may have left an empty file.
    if fs::metadata(&path).is_ok_and(|file| file.len() > 0) {
        return Ok(false);
    }
    let (free, reserve_bytes) = free_and_reserve_bytes(member_directory)?;
    if (reserve_bytes + HEADROOM_BYTES..AMPLE_FREE_BYTES).contains(&free) {
        fallocate(
            File::create(&path)?,
            FallocateFlags::empty(),
            0,
            reserve_bytes,
        )?;
    }
    Ok(free < reserve_bytes / 4 * 3)
}

/// Calls [`replenish`] periodically, and publishes its result for as long as anybody listens. This
/// runs on a dedicated thread, where each check costs one thread wakeup instead of four.
fn watch_disk(member_directory: &Path, is_low: &watch::Sender<bool>) {
    let mut has_warned = false;
    while !is_low.is_closed() {
        let now = replenish(member_directory).unwrap_or_else(|error| {
            if !std::mem::replace(&mut has_warned, true) {
                tracing::warn!(
                    %error,
                    "cannot create the reserve file, which sets disk space aside; without it, \
                     this member may be unable to start if the disk fills up"
                );
            }
            false
        });
        is_low.send_if_modified(|before| std::mem::replace(before, now) != now);
        thread::sleep(INTERVAL);
    }
}

/// Maintains the reserve file. Makes this member reject puts while its own disk is nearly full,
/// unless a quorum of voters still has enough disk space.
pub async fn maintain(member: Arc<Member>, member_directory: PathBuf) {
    let (sender, mut disk_is_low) = watch::channel(false);
    let builder = thread::Builder::new().name("disk-reserve".to_owned());
    if let Err(error) = builder.spawn(move || watch_disk(&member_directory, &sender)) {
        tracing::error!(%error, "cannot start the thread that watches the free disk space");
        return;
    }

    let space = member.keyspace.space();
    loop {
        let is_low = *disk_is_low.borrow_and_update();
        space.disk_is_low.store(is_low, Ordering::Relaxed);
        let quorum_lacks_space = is_low && !quorum_has_space(&member).await;
        if !space
            .quorum_lacks_space
            .swap(quorum_lacks_space, Ordering::Relaxed)
            && quorum_lacks_space
        {
            tracing::warn!("the disk is nearly full: rejecting puts until there is space");
        }

        // The peers' free space has to be polled.
        tokio::select! {
            () = member.replication.stopped() => return,
            () = tokio::time::sleep(INTERVAL), if is_low => {}
            Ok(()) = disk_is_low.changed() => {}
        }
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
