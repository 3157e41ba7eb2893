//! Snapshot transfer: streams the files of one directory in chunks.
//!
//! A transfer has no overall deadline, and times out only if it makes no progress. The receiver
//! sends keepalives while it writes and installs.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use metastore_proto::peer;
use openraft::errors::{StreamingError, Unreachable};
use openraft::raft::SnapshotResponse;
use openraft::storage::{Snapshot, SnapshotMeta};
use openraft::type_config::alias::{SnapshotMetaOf, SnapshotOf};
use tokio::sync::{Mutex, Notify};

use super::frame::{Connection, FrameWriter};
use super::peers::PeerLink;
use crate::apply::RaftNode;
use crate::counters::Counters;
use crate::raft_types::{
    RaftVote, TypeConfig, encode_membership, log_id_from_message, log_id_to_message, position,
    stored_membership_from_message, stored_membership_to_message, vote_from_message,
    vote_to_message,
};
use crate::recovery::{RecoveryGate, StorageHealth};
use crate::runtime::run_blocking;
use crate::state_machine::{AppliedState, SnapshotFiles, StateMachine, StateMachineError};

/// How long a transfer may stall before it is aborted. Its total time is unlimited.
pub(super) const PROGRESS_TIMEOUT: Duration = Duration::from_secs(30);
/// Bytes of a file in one frame.
const CHUNK_BYTES: usize = 512 * 1024;
/// Sync a received file after this many bytes. A larger backlog would delay log syncs on the same
/// disk.
const SYNC_BYTES: usize = 4 * 1024 * 1024;
/// How often the receiver sends a keepalive while installing.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);
/// Exponential backoff after a peer rejects a snapshot as corrupt.
const REJECTION_BACKOFF: Duration = Duration::from_secs(1);
const REJECTION_DOUBLINGS_MAX: u32 = 8;
/// Maximum files per snapshot, as a guard against a broken sender.
const FILES_MAX: usize = 1_000_000;

type SendError = StreamingError<TypeConfig>;

fn unreachable(reason: impl ToString) -> SendError {
    StreamingError::Unreachable(Unreachable::from_string(reason))
}

/// Sends a snapshot and waits until it is installed or rejected.
pub(crate) async fn send(
    link: &PeerLink,
    vote: RaftVote,
    snapshot: SnapshotOf<TypeConfig, SnapshotFiles>,
) -> Result<SnapshotResponse<TypeConfig>, SendError> {
    if link.dialer.health.is_store_corrupt() {
        return Err(unreachable("the store of this member is corrupt"));
    }

    // Exponential backoff: if the receiver's disk is at fault, every retry will fail too.
    if let Some(exponent) = link
        .rejected_snapshots
        .load(Ordering::Relaxed)
        .checked_sub(1)
    {
        tokio::time::sleep(REJECTION_BACKOFF * (1 << exponent.min(REJECTION_DOUBLINGS_MAX))).await;
    }

    let metrics_guard = link.counters.snapshots_sent.start();
    let connection = link
        .dialer
        .dial(link.member, peer::Channel::Snapshot)
        .await
        .map_err(unreachable)?;
    let receiver_vote = transfer(link, connection, vote, snapshot)
        .await
        .inspect_err(|error| {
            tracing::warn!(
                peer = format_args!("{:x}", link.member),
                %error,
                "cannot send a snapshot"
            );
        })
        .map_err(unreachable)?;

    metrics_guard.succeed();
    tracing::info!(
        "remote-peer-id" = format_args!("{:x}", link.member),
        "sent database snapshot"
    );
    link.rejected_snapshots.store(0, Ordering::Relaxed);
    link.dialer
        .counters
        .snapshots_sent
        .fetch_add(1, Ordering::Relaxed);
    Ok(SnapshotResponse::new(receiver_vote))
}

async fn send_files(
    health: &dyn StorageHealth,
    writer: &mut FrameWriter,
    vote: &RaftVote,
    snapshot: &SnapshotOf<TypeConfig, SnapshotFiles>,
) -> io::Result<()> {
    let directory = snapshot.snapshot.directory.clone();
    let path = directory.clone();
    let request_scrub = |_: &io::Error| health.request_scrub();
    let files = run_blocking(move || list_files(&path))
        .await
        .inspect_err(request_scrub)?;
    writer.put(&frame(peer::snapshot_frame::Frame::Start(
        peer::SnapshotStart {
            vote: Some(vote_to_message(vote)),
            position: snapshot.meta.last_log_id.map(log_id_to_message),
            membership: Some(stored_membership_to_message(&snapshot.meta.last_membership)),
            files: files
                .iter()
                .map(|(name, size)| peer::SnapshotFile {
                    name: name.clone(),
                    size: *size,
                })
                .collect(),
        },
    )));
    writer.flush_within(PROGRESS_TIMEOUT).await?;

    let mut checksums = Vec::with_capacity(files.len());
    for (name, size) in files {
        // Open one file at a time: a store may have more files than the descriptor limit.
        let path = directory.join(&name);
        let mut file = run_blocking(move || File::open(path))
            .await
            .inspect_err(request_scrub)?;
        let mut remaining = size;
        let mut checksum = 0;
        while remaining > 0 {
            let length = remaining.min(CHUNK_BYTES as u64) as usize;
            let (same_file, data) = run_blocking(move || {
                let mut data = vec![0; length];
                file.read_exact(&mut data)?;
                Ok((file, data))
            })
            .await
            .inspect_err(request_scrub)
            .map_err(|error| io::Error::new(error.kind(), format!("{name}: {error}")))?;
            file = same_file;
            checksum = crc32c::crc32c_append(checksum, &data);
            remaining -= length as u64;
            writer.put(&frame(peer::snapshot_frame::Frame::Chunk(
                peer::SnapshotChunk { data: data.into() },
            )));
            writer.flush_within(PROGRESS_TIMEOUT).await?;
        }
        checksums.push(checksum);
    }
    writer.put(&frame(peer::snapshot_frame::Frame::End(
        peer::SnapshotEnd { checksums },
    )));
    writer.flush_within(PROGRESS_TIMEOUT).await
}

async fn transfer(
    link: &PeerLink,
    connection: Connection,
    vote: RaftVote,
    snapshot: SnapshotOf<TypeConfig, SnapshotFiles>,
) -> io::Result<RaftVote> {
    let Connection {
        mut reader,
        mut writer,
    } = connection;
    // Holding `snapshot` pins its files until this function returns.
    send_files(&*link.dialer.health, &mut writer, &vote, &snapshot).await?;

    loop {
        let response: peer::SnapshotResponse = reader.next_within(PROGRESS_TIMEOUT).await?;
        use peer::snapshot_response::Result as Outcome;
        match response.result {
            Some(Outcome::Working(_)) => {}
            Some(Outcome::Vote(vote)) => return Ok(vote_from_message(vote)),
            Some(Outcome::Failed(reason)) => return Err(io::Error::other(reason)),
            Some(Outcome::Corrupt(reason)) => {
                link.rejected_snapshots.fetch_add(1, Ordering::Relaxed);
                link.dialer.health.request_scrub();
                return Err(io::Error::other(format!(
                    "the receiver rejected the snapshot: {reason}"
                )));
            }
            None => return Err(io::Error::other("the response has no result")),
        }
    }
}

fn frame(frame: peer::snapshot_frame::Frame) -> peer::SnapshotFrame {
    peer::SnapshotFrame { frame: Some(frame) }
}

/// The names and sizes of all files of a snapshot.
fn list_files(directory: &Path) -> io::Result<Vec<(String, u64)>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let name = entry.file_name().into_string().map_err(|name| {
            io::Error::new(
                io::ErrorKind::InvalidData,
                format!("non-UTF-8 file name {name:?}"),
            )
        })?;
        let metadata = entry.metadata()?;
        if !metadata.is_file() {
            return Err(io::Error::other(format!("{name} is not a regular file")));
        }
        files.push((name, metadata.len()));
    }
    files.sort();
    Ok(files)
}

pub(crate) struct SnapshotService {
    pub(crate) raft: RaftNode,
    pub(crate) state_machine: Arc<dyn StateMachine>,
    pub(crate) recovery: Arc<RecoveryGate>,
    pub(crate) counters: Arc<Counters>,
    /// Held while a snapshot is received.
    pub(crate) receive_lock: Mutex<()>,
    /// Cancels the transfer in progress when a new one arrives, which implies that the old sender
    /// has failed.
    pub(crate) next_transfer: Notify,
}

/// A directory that is removed on drop, unless it has been moved away.
struct IncomingDirectory(PathBuf);

impl Drop for IncomingDirectory {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir_all(&self.0)
            && error.kind() != io::ErrorKind::NotFound
        {
            tracing::warn!(directory = %self.0.display(), %error, "cannot remove a partial snapshot");
        }
    }
}

impl SnapshotService {
    /// Receives one snapshot and installs it.
    pub(crate) async fn serve(&self, sender: u64, mut connection: Connection) {
        let counters = self.counters.peer(sender);
        let metrics_guard = counters.snapshots_received.start();

        self.next_transfer.notify_waiters();
        // An installation in progress is not cancelled.
        let guard = tokio::time::timeout(KEEPALIVE_INTERVAL, self.receive_lock.lock()).await;
        let Ok(_guard) = guard else {
            let busy = peer::snapshot_response::Result::Failed(
                "the member is busy receiving another snapshot".into(),
            );
            let _ = respond(&mut connection, busy).await;
            return;
        };

        let result = match self.receive(&mut connection).await {
            Ok(Ok(vote)) => {
                metrics_guard.succeed();
                peer::snapshot_response::Result::Vote(vote_to_message(&vote))
            }
            Ok(Err(error)) => {
                tracing::error!(
                    sender = format_args!("{sender:x}"),
                    %error,
                    "rejected a corrupt snapshot, or one of another history; the sender is now \
                     checking its own store with a scrub; if the error is about corruption and the \
                     scrub finds none, replace this member's disk"
                );
                peer::snapshot_response::Result::Corrupt(error.to_string())
            }
            Err(error) => {
                tracing::warn!(%error, "cannot receive a snapshot");
                peer::snapshot_response::Result::Failed(error.to_string())
            }
        };

        // The sender may have disconnected.
        let _ = respond(&mut connection, result).await;
    }

    /// Returns this member's vote after the installation, or why the snapshot is rejected.
    async fn receive(
        &self,
        connection: &mut Connection,
    ) -> io::Result<Result<RaftVote, StateMachineError>> {
        let check_recovery = || {
            let allowed = self.recovery.can_acknowledge_leader();
            allowed
                .then_some(())
                .ok_or_else(|| io::Error::other("the member is recovering lost log entries"))
        };
        check_recovery()?;

        let (vote, snapshot, _incoming) = tokio::select! {
            received = self.receive_snapshot(connection) => received?,
            () = self.next_transfer.notified() => {
                return Err(io::Error::other("superseded by another transfer"));
            }
        };

        let state_machine = self.state_machine.clone();
        let files = snapshot.snapshot.clone();
        let mut installing = std::pin::pin!(async {
            let verify =
                move || Ok(state_machine.verify_snapshot(&files.directory, &files.applied));
            if let Err(rejection) = run_blocking(verify).await? {
                return Ok(Err(rejection));
            }
            check_recovery()?;
            let installed = self.raft.install_full_snapshot(vote, snapshot).await;
            installed
                .map(|response| Ok(response.vote))
                .map_err(io::Error::other)
        });

        loop {
            tokio::select! {
                installed = &mut installing => return installed,
                () = tokio::time::sleep(KEEPALIVE_INTERVAL) => {
                    // Keep installing even if the sender has disconnected.
                    let _ = respond(connection, peer::snapshot_response::Result::Working(true)).await;
                }
            }
        }
    }

    /// Returns the sender's vote, the snapshot, and a guard for its directory.
    async fn receive_snapshot(
        &self,
        connection: &mut Connection,
    ) -> io::Result<(
        RaftVote,
        SnapshotOf<TypeConfig, SnapshotFiles>,
        IncomingDirectory,
    )> {
        let start = receive_start(connection).await?;
        let vote = vote_from_message(
            start
                .vote
                .ok_or_else(|| io::Error::other("SnapshotStart lacks the vote field"))?,
        );
        let meta = snapshot_meta(&start);

        let state_machine = self.state_machine.clone();
        let directory =
            run_blocking(move || state_machine.incoming_directory().map_err(io::Error::other))
                .await?;
        let incoming = IncomingDirectory(directory.clone());
        receive_files(connection, &directory, start.files).await?;
        self.counters
            .snapshots_received
            .fetch_add(1, Ordering::Relaxed);

        let files = SnapshotFiles {
            applied: applied_state(&meta),
            directory: directory.into(),
        };
        Ok((
            vote,
            Snapshot {
                snapshot: files,
                meta,
            },
            incoming,
        ))
    }
}

async fn receive_start(connection: &mut Connection) -> io::Result<peer::SnapshotStart> {
    let next: peer::SnapshotFrame = connection.reader.next_within(PROGRESS_TIMEOUT).await?;
    match next.frame {
        Some(peer::snapshot_frame::Frame::Start(start)) if start.files.len() <= FILES_MAX => {
            Ok(start)
        }
        Some(peer::snapshot_frame::Frame::Start(_)) => Err(io::Error::other("too many files")),
        _ => Err(io::Error::other("missing SnapshotStart frame")),
    }
}

fn snapshot_meta(start: &peer::SnapshotStart) -> SnapshotMetaOf<TypeConfig> {
    let membership = start.membership.clone().map(stored_membership_from_message);
    SnapshotMeta {
        last_log_id: start.position.map(log_id_from_message),
        last_membership: membership.unwrap_or_default(),
    }
}

fn applied_state(meta: &SnapshotMetaOf<TypeConfig>) -> AppliedState {
    AppliedState {
        position: meta.last_log_id.map(position),
        membership: encode_membership(&meta.last_membership),
    }
}

async fn receive_files(
    connection: &mut Connection,
    directory: &Path,
    files: Vec<peer::SnapshotFile>,
) -> io::Result<()> {
    let mut checksums = Vec::with_capacity(files.len());
    for expected in files {
        let path = directory.join(validate_file_name(&expected.name)?);
        let mut file = run_blocking(move || File::create_new(path)).await?;
        let mut remaining = expected.size;
        let mut unsynced_bytes = 0;
        let mut checksum = 0;

        while remaining > 0 {
            let data = next_chunk(connection).await?;
            if data.len() as u64 > remaining {
                return Err(io::Error::other("a file is longer than announced"));
            }
            remaining -= data.len() as u64;
            checksum = crc32c::crc32c_append(checksum, &data);

            unsynced_bytes += data.len();
            let needs_sync = unsynced_bytes >= SYNC_BYTES;
            if needs_sync {
                unsynced_bytes = 0;
            }
            file = run_blocking(move || {
                file.write_all(&data)?;
                if needs_sync {
                    file.sync_data()?;
                }
                Ok(file)
            })
            .await?;
        }

        run_blocking(move || file.sync_all()).await?;
        // Keepalive: the sender may already be waiting for the result. If it disconnected, the next
        // read fails.
        let _ = respond(connection, peer::snapshot_response::Result::Working(true)).await;
        checksums.push(checksum);
    }

    let last: peer::SnapshotFrame = connection.reader.next_within(PROGRESS_TIMEOUT).await?;
    let Some(peer::snapshot_frame::Frame::End(end)) = last.frame else {
        return Err(io::Error::other("missing SnapshotEnd frame"));
    };
    if end.checksums != checksums {
        return Err(io::Error::other("checksum mismatch in a received file"));
    }

    let directory = directory.to_owned();
    run_blocking(move || metastore_disk::sync_directory(&directory)).await
}

async fn next_chunk(connection: &mut Connection) -> io::Result<Bytes> {
    let next: peer::SnapshotFrame = connection.reader.next_within(PROGRESS_TIMEOUT).await?;
    match next.frame {
        Some(peer::snapshot_frame::Frame::Chunk(chunk)) if !chunk.data.is_empty() => Ok(chunk.data),
        _ => Err(io::Error::other("a file is truncated")),
    }
}

async fn respond(
    connection: &mut Connection,
    result: peer::snapshot_response::Result,
) -> io::Result<()> {
    connection.writer.put(&peer::SnapshotResponse {
        result: Some(result),
    });
    connection.writer.flush_within(KEEPALIVE_INTERVAL).await
}

/// Checks that a name received from the network is a single path component, to prevent path
/// traversal.
///
/// # Errors
/// `InvalidData` for any other name. Reject the snapshot.
pub fn validate_file_name(name: &str) -> io::Result<&Path> {
    let path = Path::new(name);
    let mut components = path.components();
    match (components.next(), components.next()) {
        (Some(Component::Normal(only)), None) if only == path.as_os_str() => Ok(path),
        _ => Err(io::Error::new(
            io::ErrorKind::InvalidData,
            format!("not a file name: {name:?}"),
        )),
    }
}
