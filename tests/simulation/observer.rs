//! A state machine wrapper that records applied entries, lease expiries and snapshots for the
//! checks.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use metastore_consensus::state_machine::{
    AppliedState, CommittedEntry, Fork, SnapshotFiles, StateMachine, StateMachineError,
};
use metastore_data_directory::health::Health;
use metastore_member::StateMachine as MemberStateMachine;
use metastore_store::EngineError;
use parking_lot::Mutex;

use crate::damage::READ_ERROR;
use crate::member::Environment;
use crate::version::Version;

/// The placeholder sent instead of a RocksDB snapshot, padded to a realistic size. See
/// `prepare_for_sending`.
const PLACEHOLDER_FILE: &str = "reference";
const PLACEHOLDER_BYTES: usize = 60_000;

/// Snapshot counts across all members of a simulation.
#[derive(Default)]
pub(crate) struct SnapshotCounts {
    pub(crate) installed: AtomicU64,
    /// How often a leader prepared to send a snapshot that it had received from another member.
    pub(crate) forwarded: AtomicU64,
    /// Members that have started receiving a snapshot since this list was last drained.
    pub(crate) receivers: Mutex<Vec<u64>>,
    next_placeholder: AtomicU64,
}

pub(crate) struct RecordingStateMachine {
    member: u64,
    inner: Arc<MemberStateMachine>,
    health: Arc<Health>,
    /// The lease IDs after the last apply, used to detect expiries.
    leases: Mutex<BTreeSet<i64>>,
    environment: Environment,
    version: Arc<Version>,
    /// Whether the latest snapshot was installed rather than built.
    snapshot_was_received: Mutex<bool>,
}

impl RecordingStateMachine {
    pub(crate) fn new(
        member: u64,
        inner: Arc<MemberStateMachine>,
        health: Arc<Health>,
        environment: Environment,
        version: Arc<Version>,
    ) -> Self {
        let observer = Self {
            member,
            inner,
            health,
            leases: Mutex::default(),
            environment,
            version,
            snapshot_was_received: Mutex::default(),
        };
        observer.record_lease_expiries();
        observer
    }

    fn record_lease_expiries(&self) {
        let leases = self.inner.keyspace().reader().leases();
        let leases = leases.expect("the leases are readable");
        let leases: BTreeSet<i64> = leases.into_iter().map(|lease| lease.id).collect();
        let before = std::mem::replace(&mut *self.leases.lock(), leases.clone());
        for expired in before.difference(&leases) {
            self.environment.lease_expiries.record(*expired);
        }
    }

    /// Returns the snapshot that is to be sent.
    ///
    /// RocksDB's files contain timestamps, and background compactions change their number. Sending
    /// them would make network timing nondeterministic, so a fixed-size placeholder is sent
    /// that tells the receiver where to copy the files from. Memory engine snapshots are sent
    /// as they are.
    fn prepare_for_sending(&self, snapshot: SnapshotFiles) -> io::Result<SnapshotFiles> {
        if self.environment.engine == "memory" {
            return Ok(snapshot);
        }
        let number = self
            .environment
            .snapshots
            .next_placeholder
            .fetch_add(1, Ordering::Relaxed);
        let files_dir = staging_directory(number);
        let placeholder = staging_directory(number).with_extension("reference");
        fs::create_dir(&files_dir)?;
        for file in fs::read_dir(&snapshot.directory)? {
            let name = file?.file_name();
            fs::hard_link(snapshot.directory.join(&name), files_dir.join(&name))?;
        }
        fs::create_dir(&placeholder)?;
        fs::write(
            placeholder.join(PLACEHOLDER_FILE),
            format!("{number:PLACEHOLDER_BYTES$}"),
        )?;
        Ok(SnapshotFiles {
            directory: placeholder.into(),
            ..snapshot
        })
    }
}

fn staging_directory(number: u64) -> PathBuf {
    std::env::temp_dir().join(format!("snapshot-{number}"))
}

/// Replaces a received placeholder with the snapshot's files, and syncs them as a real transfer
/// would.
fn resolve_placeholder(directory: &Path) -> io::Result<()> {
    let placeholder = directory.join(PLACEHOLDER_FILE);
    if !placeholder.exists() {
        return Ok(());
    }
    let number = fs::read_to_string(&placeholder)?
        .trim()
        .parse()
        .map_err(io::Error::other)?;
    fs::remove_file(placeholder)?;
    for file in fs::read_dir(staging_directory(number))? {
        let file = file?;
        let copy = directory.join(file.file_name());
        fs::copy(file.path(), &copy)?;
        File::open(copy)?.sync_all()?;
    }
    File::open(directory)?.sync_all()
}

impl StateMachine for RecordingStateMachine {
    fn applied(&self) -> AppliedState {
        self.inner.applied()
    }

    fn history_marker(&self) -> Bytes {
        self.inner.history_marker()
    }

    fn find_fork(&self, marker: &[u8]) -> Option<Fork> {
        // No simulated fault may fork the history, so this would be a false alarm or a Raft bug.
        let fork = self.inner.find_fork(marker)?;
        let failure = format!("member {}: {fork}", self.member);
        self.environment.failures.lock().push(failure);
        Some(fork)
    }

    fn apply(
        &self,
        mut entries: Vec<CommittedEntry>,
        memberships: Vec<Bytes>,
    ) -> Result<(), StateMachineError> {
        if self.environment.failing_applies.lock().remove(&self.member) {
            let error = EngineError::Corrupt(READ_ERROR.to_owned());
            self.health.report_if_corruption(&error);
            return Err(StateMachineError(error.to_string()));
        }

        for entry in &entries {
            self.environment
                .invariants
                .entry_applied(self.member, entry);
        }
        let can_apply = self.version.strip_new_field(&mut entries);
        self.inner.apply(entries, memberships)?;
        assert!(
            can_apply,
            "a member on the older version ignored an unknown command field"
        );
        self.record_lease_expiries();
        Ok(())
    }

    fn build_snapshot(&self) -> Result<SnapshotFiles, StateMachineError> {
        let snapshot = self.inner.build_snapshot()?;
        *self.snapshot_was_received.lock() = false;
        Ok(self.prepare_for_sending(snapshot).unwrap())
    }

    fn current_snapshot(&self) -> Option<SnapshotFiles> {
        if *self.snapshot_was_received.lock() {
            self.environment
                .snapshots
                .forwarded
                .fetch_add(1, Ordering::Relaxed);
        }
        self.inner
            .current_snapshot()
            .map(|snapshot| self.prepare_for_sending(snapshot).unwrap())
    }

    fn incoming_directory(&self) -> Result<PathBuf, StateMachineError> {
        self.environment
            .snapshots
            .receivers
            .lock()
            .push(self.member);
        self.inner.incoming_directory()
    }

    fn verify_snapshot(
        &self,
        directory: &Path,
        announced: &AppliedState,
    ) -> Result<(), StateMachineError> {
        resolve_placeholder(directory).unwrap();
        self.inner.verify_snapshot(directory, announced)
    }

    fn install_snapshot(
        &self,
        directory: &Path,
        applied: AppliedState,
    ) -> Result<(), StateMachineError> {
        resolve_placeholder(directory).unwrap();
        self.inner.install_snapshot(directory, applied)?;
        *self.snapshot_was_received.lock() = true;
        self.environment
            .snapshots
            .installed
            .fetch_add(1, Ordering::Relaxed);
        self.record_lease_expiries();
        Ok(())
    }
}
