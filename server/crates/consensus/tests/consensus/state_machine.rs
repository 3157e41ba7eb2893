//! A state machine that records its commands, in memory and in snapshots.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes};
use metastore_consensus::state_machine::{
    AppliedState, CommittedEntry, EntryPayload, LogPosition, SnapshotFiles, StateMachine,
    StateMachineError,
};
use metastore_proto::{LogIndex, Term};
use parking_lot::Mutex;

#[derive(Clone, Default)]
struct State {
    applied: AppliedState,
    commands: Vec<Bytes>,
    removed: BTreeSet<u64>,
}

/// Keeps everything in memory, and restarts from the last snapshot.
#[derive(Default)]
pub struct TestStateMachine {
    directory: PathBuf,
    state: Mutex<State>,
    snapshot: Mutex<Option<SnapshotFiles>>,
    next_directory: AtomicU64,
    pub installs: AtomicU64,
    /// Whether an installed snapshot is left out of `current_snapshot`, so that the member has
    /// none to send.
    pub discards_installed_snapshots: AtomicBool,
    pub gaps_allowed: AtomicBool,
    pub is_blocked: AtomicBool,
    /// The most entries passed to one `apply` call.
    pub largest_batch: AtomicU64,
    /// Set once the member has stopped, so that a snapshot build in progress fails as if the
    /// process had exited.
    stopped: Mutex<bool>,
}

const CURRENT: &str = "current";

fn to_error(error: impl ToString) -> StateMachineError {
    StateMachineError(error.to_string())
}

impl TestStateMachine {
    pub fn open(directory: &Path) -> Self {
        fs::create_dir_all(directory).expect("create the state machine directory");
        let state_machine = Self {
            directory: directory.to_owned(),
            next_directory: AtomicU64::new(rand::random::<u32>().into()),
            ..Self::default()
        };
        if let Ok(name) = fs::read_to_string(directory.join(CURRENT)) {
            let current = directory.join(name);
            let state = read_state(&current).expect("read the current snapshot");
            *state_machine.snapshot.lock() = Some(SnapshotFiles {
                applied: state.applied.clone(),
                directory: current.into(),
            });
            *state_machine.state.lock() = state;
        }
        state_machine
    }

    pub fn commands(&self) -> Vec<Bytes> {
        self.state.lock().commands.clone()
    }

    pub fn is_removed(&self, member: u64) -> bool {
        self.state.lock().removed.contains(&member)
    }

    pub fn stop(&self) {
        *self.stopped.lock() = true;
    }

    fn fresh_directory(&self) -> Result<PathBuf, StateMachineError> {
        let number = self.next_directory.fetch_add(1, Ordering::Relaxed);
        let directory = self.directory.join(format!("snapshot-{number}"));
        fs::create_dir(&directory).map_err(to_error)?;
        Ok(directory)
    }

    fn make_current(
        &self,
        directory: &Path,
        applied: AppliedState,
    ) -> Result<(), StateMachineError> {
        let name = directory.file_name().unwrap().to_str().unwrap();
        let stopped = self.stopped.lock();
        if *stopped {
            return Err(to_error("the member has stopped"));
        }
        fs::write(self.directory.join(CURRENT), name).map_err(to_error)?;
        *self.snapshot.lock() = Some(SnapshotFiles {
            applied,
            directory: directory.into(),
        });
        Ok(())
    }
}

/// Writes length-prefixed parts: the position (empty for none), the membership, the removed IDs,
/// and each command.
fn write_state(directory: &Path, state: &State) -> Result<(), StateMachineError> {
    let mut file = Vec::new();
    let mut write = |part: &[u8]| {
        file.put_u64(part.len() as u64);
        file.put_slice(part);
    };
    let encode = |numbers: &[u64]| numbers.iter().flat_map(|n| n.to_be_bytes()).collect();
    let position: Vec<u8> = match state.applied.position {
        Some(position) => encode(&[position.term.0, position.index.0]),
        None => Vec::new(),
    };
    write(&position);
    write(&state.applied.membership);
    write(&encode(&Vec::from_iter(state.removed.iter().copied())));
    for command in &state.commands {
        write(command);
    }
    fs::write(directory.join("state"), file).map_err(to_error)?;
    // Add a file that spans several chunks, and an empty one.
    fs::write(directory.join("padding"), vec![7_u8; 1_200_000]).map_err(to_error)?;
    fs::write(directory.join("empty"), b"").map_err(to_error)
}

fn read_state(directory: &Path) -> Result<State, StateMachineError> {
    let mut file = Bytes::from(fs::read(directory.join("state")).map_err(to_error)?);
    if fs::read(directory.join("padding")).map_err(to_error)? != vec![7_u8; 1_200_000] {
        return Err(to_error("the padding was damaged"));
    }

    let mut read = || {
        let length = file.try_get_u64().map_err(to_error)? as usize;
        if length <= file.len() {
            Ok(file.split_to(length))
        } else {
            Err(to_error("the snapshot is truncated"))
        }
    };

    let mut position = read()?;
    let position = (!position.is_empty()).then(|| LogPosition {
        term: Term(position.get_u64()),
        index: LogIndex(position.get_u64()),
    });
    let membership = read()?;
    let removed = read()?;
    let removed = removed.chunks(8).map(|mut id| id.get_u64()).collect();
    let commands = std::iter::from_fn(|| read().ok()).collect();

    Ok(State {
        applied: AppliedState {
            position,
            membership,
        },
        commands,
        removed,
    })
}

impl StateMachine for TestStateMachine {
    fn applied(&self) -> AppliedState {
        self.state.lock().applied.clone()
    }

    fn apply(
        &self,
        entries: Vec<CommittedEntry>,
        memberships: Vec<Bytes>,
    ) -> Result<(), StateMachineError> {
        while self.is_blocked.load(Ordering::Relaxed) {
            std::thread::sleep(Duration::from_millis(1));
        }

        self.largest_batch
            .fetch_max(entries.len() as u64, Ordering::Relaxed);
        let mut memberships = memberships.into_iter();
        for entry in entries {
            let mut state = self.state.lock();
            if let Some(before) = state.applied.position {
                assert!(
                    before.index.0 + 1 == entry.position.index.0
                        || self.gaps_allowed.load(Ordering::Relaxed),
                    "entry {:?} after {before:?}",
                    entry.position
                );
            }

            match entry.payload {
                EntryPayload::Blank => {}
                EntryPayload::Command(command) => {
                    if &command[..] == b"fail" {
                        return Err(to_error("injected failure"));
                    }
                    state.commands.push(command);
                }
                EntryPayload::Membership(command) => {
                    state.applied.membership =
                        memberships.next().expect("one membership per entry");
                    if let Some(id) = command.strip_prefix(b"remove ") {
                        let id = std::str::from_utf8(id).expect("a number");
                        state.removed.insert(id.parse().expect("a number"));
                    }
                }
            }

            state.applied.position = Some(entry.position);
            drop(state);
            if let Some(responder) = entry.responder {
                responder();
            }
        }

        assert!(
            memberships.next().is_none(),
            "one membership for each entry"
        );
        Ok(())
    }

    fn build_snapshot(&self) -> Result<SnapshotFiles, StateMachineError> {
        let state = self.state.lock().clone();
        let directory = self.fresh_directory()?;
        write_state(&directory, &state)?;
        self.make_current(&directory, state.applied.clone())?;
        Ok(SnapshotFiles {
            applied: state.applied,
            directory: directory.into(),
        })
    }

    fn current_snapshot(&self) -> Option<SnapshotFiles> {
        self.snapshot.lock().clone()
    }

    fn incoming_directory(&self) -> Result<PathBuf, StateMachineError> {
        self.fresh_directory()
    }

    fn install_snapshot(
        &self,
        directory: &Path,
        applied: AppliedState,
    ) -> Result<(), StateMachineError> {
        let state = read_state(directory)?;
        assert_eq!(state.applied, applied, "the snapshot matches its metadata");
        // Move the snapshot, because the transport deletes the incoming directory.
        let retained = self.fresh_directory()?;
        fs::remove_dir(&retained).map_err(to_error)?;
        fs::rename(directory, &retained).map_err(to_error)?;
        if !self.discards_installed_snapshots.load(Ordering::Relaxed) {
            self.make_current(&retained, applied)?;
        }
        *self.state.lock() = state;
        self.installs.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }
}
