//! The state machine between consensus and the member's own: it passes everything on, and notes what the
//! checks need to know.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use metastore_consensus::state_machine::{
    AppliedState, CommittedEntry, SnapshotFiles, StateMachine, StateMachineError,
};
use metastore_member::StateMachine as MemberStateMachine;
use parking_lot::Mutex;

use crate::leases::LeaseEnds;
use crate::version::Version;

/// Counts of snapshots over all members of a simulation.
#[derive(Default)]
pub(crate) struct SnapshotCounts {
    pub(crate) installed: AtomicU64,
    /// Snapshots asked for by a leader whose own newest one was installed, not built.
    pub(crate) passed_on: AtomicU64,
}

/// The state machine of one process.
pub(crate) struct Observer {
    inner: Arc<MemberStateMachine>,
    /// Leases that this member has.
    leases: Mutex<BTreeSet<i64>>,
    ends: Arc<LeaseEnds>,
    counts: Arc<SnapshotCounts>,
    version: Arc<Version>,
    /// Where the newest snapshot came from.
    was_installed: Mutex<bool>,
}

impl Observer {
    pub(crate) fn new(
        inner: Arc<MemberStateMachine>,
        ends: Arc<LeaseEnds>,
        counts: Arc<SnapshotCounts>,
        version: Arc<Version>,
    ) -> Self {
        let observer = Self {
            inner,
            leases: Mutex::default(),
            ends,
            counts,
            version,
            was_installed: Mutex::default(),
        };
        observer.note_leases();
        observer
    }

    fn note_leases(&self) {
        let leases = self.inner.keyspace().reader().leases();
        let leases = leases.expect("the store has leases that can be read");
        let leases: BTreeSet<i64> = leases.into_iter().map(|lease| lease.id).collect();
        let before = std::mem::replace(&mut *self.leases.lock(), leases.clone());
        for ended in before.difference(&leases) {
            self.ends.note(*ended);
        }
    }
}

impl StateMachine for Observer {
    fn applied(&self) -> AppliedState {
        self.inner.applied()
    }

    fn apply(
        &self,
        mut entries: Vec<CommittedEntry>,
        memberships: Vec<Bytes>,
    ) -> Result<(), StateMachineError> {
        let are_known = self.version.read(&mut entries);
        self.inner.apply(entries, memberships)?;
        assert!(are_known, "an older member has skipped a new field");
        self.note_leases();
        Ok(())
    }

    fn build_snapshot(&self) -> Result<SnapshotFiles, StateMachineError> {
        let built = self.inner.build_snapshot()?;
        *self.was_installed.lock() = false;
        Ok(built)
    }

    fn current_snapshot(&self) -> Option<SnapshotFiles> {
        if *self.was_installed.lock() {
            self.counts.passed_on.fetch_add(1, Ordering::Relaxed);
        }
        self.inner.current_snapshot()
    }

    fn incoming_directory(&self) -> Result<PathBuf, StateMachineError> {
        self.inner.incoming_directory()
    }

    fn install_snapshot(
        &self,
        directory: &Path,
        applied: AppliedState,
    ) -> Result<(), StateMachineError> {
        self.inner.install_snapshot(directory, applied)?;
        *self.was_installed.lock() = true;
        self.counts.installed.fetch_add(1, Ordering::Relaxed);
        self.note_leases();
        Ok(())
    }
}
