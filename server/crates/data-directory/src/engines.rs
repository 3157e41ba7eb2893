//! The on-disk layout of the engine and its snapshots. A generation is a numbered directory with
//! one RocksDB database.
//!
//! ```text
//! <data-dir>/member/store/CURRENT      the live generation <n>; installing a snapshot starts a new one
//! <data-dir>/member/store/<n>/         the engine's files (RocksDB); absent for the memory engine
//! <data-dir>/member/snapshot/<index>/  snapshots; the newest is the memory engine's state
//! <data-dir>/member/snapshot/unfinished-<n>/  a snapshot being written, or left over from a crash
//! <data-dir>/member/incoming/          a snapshot that is being received
//! ```
//!
//! The log may purge the entries that the newest snapshot covers. So an old snapshot is deleted
//! only when the new one is durable, and a received snapshot is retained in case this member has to
//! send a snapshot to a follower.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use metastore_consensus::state_machine::{AppliedState, SnapshotFiles};
use metastore_raft_log::{Disk, RealDisk};
use metastore_store::MemoryEngine;
use metastore_store::engine::{Engine, EngineError, SharedEngine, Table};
use metastore_store_rocksdb::{RocksDbEngine, RocksDbOptions};
use metastore_telemetry::metrics::METRICS;
use serde::{Deserialize, Serialize};

use crate::applied_position::{self, APPLIED_KEY, decode_row};
use crate::health::Health;
use crate::lineage::Lineage;
use crate::metadata_file;

/// Marks a complete snapshot. It is the first file to go when a snapshot is removed.
const COMPLETE_MARKER: &str = "COMPLETE";
const UNFINISHED_PREFIX: &str = "unfinished-";

/// How often to check whether a replaced engine or snapshot is still in use.
const UNUSED_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The storage engine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EngineKind {
    /// On disk.
    RocksDb,
    /// In memory. The log and a snapshot on disk make it durable.
    Memory,
}

impl EngineKind {
    /// Verifies every checksum of the store or snapshot in `directory`. Returns its applied state.
    ///
    /// # Errors
    /// As for [`EngineDirectory::verify`].
    pub fn verify_checksums(
        self,
        directory: &Path,
        throttle: &mut metastore_store::Throttle<'_>,
    ) -> Result<AppliedState, EngineError> {
        let verify = match self {
            Self::RocksDb => metastore_store_rocksdb::verify_checkpoint,
            Self::Memory => MemoryEngine::verify_checkpoint,
        };
        decode_row(verify(directory, Table::Meta, APPLIED_KEY, throttle)?)
    }
}

/// The engine's part of a data directory.
///
/// # Examples
/// ```no_run
/// use metastore_data_directory::engines::{EngineDirectory, EngineKind};
/// let engines = EngineDirectory::new(EngineKind::RocksDb, "default.etcd/member".as_ref())?;
/// let engine = engines.open()?;
/// let snapshot = engines.build_snapshot(&*engine)?;
/// # Ok::<(), metastore_store::EngineError>(())
/// ```
pub struct EngineDirectory {
    kind: EngineKind,
    root: PathBuf,
    rocksdb: RocksDbOptions,
    /// Gives unfinished snapshots unique names, since one may be built while another is being
    /// installed.
    next_snapshot_number: AtomicU64,
    health: Arc<Health>,
}

/// Contents of `store/CURRENT`.
#[derive(Serialize, Deserialize)]
pub(crate) struct CurrentGeneration {
    pub generation: u64,
}

fn io_error(context: String) -> impl FnOnce(io::Error) -> EngineError {
    move |source| EngineError::Io { context, source }
}

fn sync_directory(path: &Path) -> Result<(), EngineError> {
    metastore_disk::sync_directory(path)
        .map_err(io_error(format!("sync directory {}", path.display())))
}

/// Creates a directory durably, unless it exists.
fn create_directory(path: &Path) -> Result<(), EngineError> {
    RealDisk
        .create_directory(path)
        .map_err(io_error(format!("create {}", path.display())))
}

fn rename(from: &Path, to: &Path) -> Result<(), EngineError> {
    let context = format!("move {} to {}", from.display(), to.display());
    metastore_disk::durable_rename(from, to).map_err(io_error(context))
}

/// Whether a rename failed because the target directory exists. The error code depends on the file
/// system.
fn target_exists(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::DirectoryNotEmpty | io::ErrorKind::AlreadyExists
    )
}

fn remove_directory(path: &Path) -> Result<(), EngineError> {
    match fs::remove_dir_all(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(EngineError::Io {
            context: format!("remove {}", path.display()),
            source: error,
        }),
        _ => Ok(()),
    }
}

impl EngineDirectory {
    /// Creates any missing engine directories under `root` (`<data-dir>/member`).
    pub fn new(kind: EngineKind, root: &Path) -> Result<Self, EngineError> {
        for name in ["store", "snapshot"] {
            create_directory(&root.join(name))?;
        }
        sync_directory(root)?;
        Ok(Self {
            kind,
            root: root.to_owned(),
            rocksdb: RocksDbOptions::default(),
            next_snapshot_number: AtomicU64::new(0),
            health: Arc::default(),
        })
    }

    /// Makes the engines report corruption to `health`.
    #[must_use]
    pub fn with_health(self, health: Arc<Health>) -> Self {
        Self { health, ..self }
    }

    /// Where corruption is reported.
    pub const fn health(&self) -> &Arc<Health> {
        &self.health
    }

    /// Sets the memory for RocksDB's memtables and block cache.
    #[must_use]
    pub fn with_memory_bytes(mut self, bytes: usize) -> Self {
        self.rocksdb.memory_bytes = bytes;
        self
    }

    fn store(&self) -> PathBuf {
        self.root.join("store")
    }

    /// The live generation, or `None` if `CURRENT` has never been written.
    fn generation(&self) -> Result<Option<u64>, EngineError> {
        match metadata_file::read::<CurrentGeneration>(&self.store().join("CURRENT")) {
            Ok(current) => Ok(current.map(|current| current.generation)),
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                Err(EngineError::Corrupt(error.to_string()))
            }
            Err(error) => Err(io_error("find the live store".into())(error)),
        }
    }

    fn set_generation(&self, generation: u64) -> Result<(), EngineError> {
        metadata_file::write(
            &self.store().join("CURRENT"),
            &CurrentGeneration { generation },
        )
        .map_err(io_error("switch to a new store".into()))
    }

    /// Removes generations left over from a crash, and returns the live one.
    fn remove_stale_generations(&self) -> Result<u64, EngineError> {
        let store = self.store();
        let entries =
            fs::read_dir(&store).map_err(io_error(format!("list {}", store.display())))?;
        let numbers = entries
            .flatten()
            .filter_map(|entry| entry.file_name().to_str()?.parse().ok());
        let generations: Vec<u64> = numbers.collect();
        let live = self.generation()?.unwrap_or(0);
        if !generations.is_empty() && !generations.contains(&live) {
            return Err(EngineError::Corrupt(format!(
                "{} has the subdirectories {generations:?}, but the store should be in the \
                 subdirectory {live}",
                store.display()
            )));
        }
        for stale in generations.into_iter().filter(|other| *other != live) {
            remove_directory(&store.join(stale.to_string()))?;
        }
        Ok(live)
    }

    fn open_rocksdb(&self, generation: u64) -> Result<SharedEngine, EngineError> {
        let path = self.store().join(generation.to_string());
        let health = Arc::clone(&self.health);
        let engine = RocksDbEngine::open(&path, &self.rocksdb)?;
        Ok(Arc::new(engine.on_corruption(move |error| {
            health.report_if_corruption(error)
        })))
    }

    /// Verifies every checksum of the snapshot in `directory`, and its derived tables. Returns its
    /// applied state. Calls `throttle` with the size of each read.
    ///
    /// # Errors
    /// [`EngineError::Corrupt`] if a file is damaged or missing: discard the snapshot.
    /// [`EngineError::Io`] may be transient.
    pub fn verify(
        &self,
        directory: &Path,
        throttle: &mut metastore_store::Throttle<'_>,
    ) -> Result<AppliedState, EngineError> {
        let (applied, _) = self.verify_with_lineage(directory, throttle)?;
        Ok(applied)
    }

    /// Like [`Self::verify`], and also returns the snapshot's lineage. That is empty for the memory
    /// engine's own snapshots.
    ///
    /// # Errors
    /// As for [`Self::verify`].
    pub fn verify_with_lineage(
        &self,
        directory: &Path,
        throttle: &mut metastore_store::Throttle<'_>,
    ) -> Result<(AppliedState, Lineage), EngineError> {
        let applied = self.kind.verify_checksums(directory, throttle)?;

        let engine: SharedEngine = match self.kind {
            EngineKind::RocksDb => Arc::new(RocksDbEngine::open_read_only(directory)?),
            EngineKind::Memory if directory == self.root.join("incoming") => {
                Arc::new(MemoryEngine::open_checkpoint(directory)?)
            }
            // Loading the snapshot would double the member's memory.
            EngineKind::Memory => return Ok((applied, Lineage::default())),
        };
        metastore_store::verify(&*engine, throttle).map_err(|error| match error {
            EngineError::Decode(error) => EngineError::Corrupt(error.to_string()),
            error => error,
        })?;
        Ok((applied, Lineage::read(&*engine)?))
    }

    /// Verifies the files of the live `engine`. Reads a checkpoint of it, to bypass the engine's
    /// caches.
    ///
    /// # Errors
    /// [`EngineError::Corrupt`] if a file is damaged or missing, which needs a repair. After other
    /// errors, retry later.
    pub fn verify_live(
        &self,
        engine: &dyn Engine,
        throttle: &mut metastore_store::Throttle<'_>,
    ) -> Result<(), EngineError> {
        if !engine.is_persistent() {
            return Ok(());
        }
        let checkpoint = self.unfinished_directory()?;
        let verified = (engine.checkpoint(&checkpoint, Table::Meta, APPLIED_KEY))
            .and_then(|_| self.verify(&checkpoint, throttle))
            .map_err(|error| self.with_live_paths(error, &checkpoint));
        let removed = remove_directory(&checkpoint);
        verified.and(removed)
    }

    /// Makes a corruption error name the live store instead of its temporary `checkpoint`, whose
    /// files are hard links or copies with the same names.
    fn with_live_paths(&self, error: EngineError, checkpoint: &Path) -> EngineError {
        match (error, self.generation()) {
            (EngineError::Corrupt(reason), Ok(generation)) => {
                let live = self.store().join(generation.unwrap_or(0).to_string());
                let from = checkpoint.display().to_string();
                let to = live.display().to_string();
                EngineError::Corrupt(reason.replace(from.as_str(), &to))
            }
            (error, _) => error,
        }
    }

    /// The directory of the snapshots. A clean-up job may have deleted it while it was empty.
    fn snapshots(&self) -> Result<PathBuf, EngineError> {
        let path = self.root.join("snapshot");
        create_directory(&path)?;
        Ok(path)
    }

    fn unfinished_directory(&self) -> Result<PathBuf, EngineError> {
        let number = self.next_snapshot_number.fetch_add(1, Ordering::Relaxed);
        Ok(self
            .snapshots()?
            .join(format!("{UNFINISHED_PREFIX}{number}")))
    }

    /// Rejects data written with a different `--engine`. Without this check, the error would be
    /// about missing files.
    fn check_engine_kind(&self, directory: &Path) -> Result<(), EngineError> {
        let (other, file) = match self.kind {
            EngineKind::RocksDb => ("memory", "memory-engine.snapshot"),
            EngineKind::Memory => ("rocksdb", "CURRENT"),
        };
        if !directory.join(file).exists() {
            return Ok(());
        }
        Err(EngineError::Storage(format!(
            "{} holds the data of another engine: start with --engine={other}; to change the engine, restore a snapshot with `metastoreutl snapshot restore --engine`",
            self.root.display()
        )))
    }

    /// Reads the applied state from a snapshot's `COMPLETE` file. Rebuilds that file if it is
    /// damaged.
    fn read_marker(&self, directory: &Path) -> Result<AppliedState, EngineError> {
        let marker = directory.join(COMPLETE_MARKER);
        if let Some(applied) = fs::read(&marker)
            .ok()
            .and_then(|bytes| decode_marker(&bytes))
        {
            return Ok(applied);
        }
        tracing::warn!(
            file = %marker.display(),
            "the file that marks a snapshot as complete is missing or damaged; verifying the \
             snapshot in order to write the file again"
        );
        let applied = self.verify(directory, &mut |_| Ok(()))?;
        write_marker(directory, &applied)?;
        Ok(applied)
    }

    /// Opens the engine at its latest durable state. The memory engine loads the newest snapshot.
    pub fn open(&self) -> Result<SharedEngine, EngineError> {
        // Clean up first: opening writes files, and the disk may be full.
        remove_directory(&self.root.join("incoming"))?;
        self.newest_snapshot()?;
        match self.kind {
            EngineKind::RocksDb => self.open_rocksdb(self.remove_stale_generations()?),
            EngineKind::Memory => match self.newest_snapshot()? {
                Some(newest) => Ok(Arc::new(MemoryEngine::open_checkpoint(&newest.directory)?)),
                None => {
                    // A restored or imported RocksDB store has no snapshot yet.
                    let generation = self.generation()?.unwrap_or(0);
                    self.check_engine_kind(&self.store().join(generation.to_string()))?;
                    Ok(Arc::new(MemoryEngine::new()))
                }
            },
        }
    }

    /// Returns the newest complete snapshot and deletes our other ones. Call this only at startup.
    ///
    /// # Errors
    /// [`EngineError::Io`] if the disk fails, [`EngineError::Corrupt`] if both a snapshot and its
    /// marker are damaged, or [`EngineError::Storage`] if a snapshot belongs to the other
    /// engine. Do not start the member.
    pub fn newest_snapshot(&self) -> Result<Option<SnapshotFiles>, EngineError> {
        let root = self.snapshots()?;
        let entries = fs::read_dir(&root).and_then(Iterator::collect::<io::Result<Vec<_>>>);
        let mut newest = None::<SnapshotFiles>;
        let mut unmarked = Vec::new();
        for entry in entries.map_err(io_error(format!("list {}", root.display())))? {
            let directory = entry.path();
            let name = entry.file_name();
            let name = name.to_string_lossy();
            if name.starts_with(UNFINISHED_PREFIX) && directory.is_dir() {
                remove_directory(&directory)?;
            }
            if name.parse::<u64>().is_err() || !directory.is_dir() {
                continue;
            }
            if !directory.join(COMPLETE_MARKER).exists() {
                unmarked.push(directory);
                continue;
            }

            self.check_engine_kind(&directory)?;
            let applied = self.read_marker(&directory)?;
            let candidate = SnapshotFiles {
                applied,
                directory: directory.into(),
            };

            let older = match &newest {
                Some(newest) if newest.applied.position > candidate.applied.position => {
                    Some(candidate)
                }
                _ => newest.replace(candidate),
            };
            if let Some(older) = older {
                remove_directory(&older.directory)?;
            }
        }

        // A snapshot without a marker is normally one whose removal was interrupted. But if there
        // is no complete snapshot, it may be the only copy of the data, so try to rebuild its
        // marker.
        let has_successor = newest.is_some();
        for directory in unmarked {
            if has_successor {
                remove_directory(&directory)?;
                continue;
            }
            match self.read_marker(&directory) {
                Ok(_) => return self.newest_snapshot(),
                Err(error) => tracing::warn!(%error, "ignoring an incomplete snapshot"),
            }
        }
        Ok(newest)
    }

    /// Builds a durable snapshot of `engine`. Writes may continue meanwhile, because the snapshot
    /// records its own applied position.
    ///
    /// # Errors
    /// An [`EngineError`] if the checkpoint or a file operation fails. The previous snapshot stays
    /// valid.
    pub fn build_snapshot(&self, engine: &dyn Engine) -> Result<SnapshotFiles, EngineError> {
        let started = Instant::now();
        let unfinished = self.unfinished_directory()?;
        let applied_row = engine.checkpoint(&unfinished, Table::Meta, APPLIED_KEY);
        METRICS
            .snapshot_flush
            .observe(started.elapsed().as_secs_f64());

        let snapshot = applied_row
            .and_then(decode_row)
            .and_then(|applied| self.complete_snapshot(&unfinished, applied))
            // Failed attempts must not fill the disk. Report the original error.
            .inspect_err(|_| drop(remove_directory(&unfinished)))?;
        METRICS
            .snapshot_save
            .observe(started.elapsed().as_secs_f64());
        Ok(snapshot)
    }

    /// Makes sure that an intact snapshot has everything that `engine` has applied, so that the log
    /// can be purged.
    ///
    /// # Errors
    /// [`EngineError::Corrupt`] if the store is damaged. The previous snapshot stays valid.
    pub fn build_verified_snapshot(&self, engine: &dyn Engine) -> Result<(), EngineError> {
        let unfinished = self.unfinished_directory()?;
        let snapshot = (engine.checkpoint(&unfinished, Table::Meta, APPLIED_KEY))
            .and_then(|_| self.verify(&unfinished, &mut |_| Ok(())))
            .and_then(|applied| self.complete_snapshot(&unfinished, applied));
        let removed = remove_directory(&unfinished);
        snapshot.and(removed)
    }

    /// Marks the snapshot in `directory` as complete and moves it into place.
    fn complete_snapshot(
        &self,
        directory: &Path,
        applied: AppliedState,
    ) -> Result<SnapshotFiles, EngineError> {
        write_marker(directory, &applied)?;
        let snapshots = self.snapshots()?;
        let mut index = applied.position.map_or(0, |position| position.index.0);
        let target = loop {
            let target = snapshots.join(index.to_string());
            match rename(directory, &target) {
                Ok(()) => break target,
                // A defragmentation builds a second snapshot at the same index. The first must stay
                // until the second is durable, so use the next free name.
                Err(EngineError::Io { source, .. }) if target_exists(&source) => index += 1,
                Err(error) => return Err(error),
            }
        };
        Ok(SnapshotFiles {
            applied,
            directory: target.into(),
        })
    }

    /// Removes a superseded snapshot once it is no longer being sent.
    pub fn retire_snapshot(&self, snapshot: SnapshotFiles) {
        let directory = snapshot.directory.to_path_buf();
        remove_when_unused(snapshot.directory, Some(directory));
    }

    /// Returns an empty directory for an incoming snapshot.
    pub fn incoming_directory(&self) -> Result<PathBuf, EngineError> {
        let path = self.root.join("incoming");
        remove_directory(&path)?;
        fs::create_dir_all(&path).map_err(io_error(format!("create {}", path.display())))?;
        Ok(path)
    }

    /// Replaces the engine with a received snapshot, and retains a copy for followers. Atomic with
    /// respect to crashes.
    pub fn install(
        &self,
        incoming: &Path,
        replaced: SharedEngine,
    ) -> Result<(SharedEngine, SnapshotFiles), EngineError> {
        // A received snapshot is already verified, and can be received again. The member's own
        // snapshot, which it installs if its store is older, may be the last copy of the data.
        let copy;
        let incoming = if incoming == self.root.join("incoming") {
            incoming
        } else {
            self.verify(incoming, &mut |_| Ok(()))?;
            copy = self.incoming_directory()?;
            let context = format!("copy the snapshot {}", incoming.display());
            copy_snapshot(incoming, &copy).map_err(io_error(context))?;
            &copy
        };

        match self.kind {
            EngineKind::RocksDb => {
                let old_generation = self.generation()?.unwrap_or(0);
                let generation = old_generation + 1;
                let target = self.store().join(generation.to_string());
                remove_directory(&target)?;
                rename(incoming, &target)?;
                let engine = self.open_rocksdb(generation)?;
                self.set_generation(generation)?;
                let old_directory = self.store().join(old_generation.to_string());
                remove_when_unused(replaced, Some(old_directory));
                let snapshot = self.build_snapshot(&*engine)?;
                Ok((engine, snapshot))
            }
            EngineKind::Memory => {
                let engine = MemoryEngine::open_checkpoint(incoming)?;
                let applied = decode_row(engine.get_row(Table::Meta, APPLIED_KEY)?)?;
                let snapshot = self.complete_snapshot(incoming, applied)?;
                remove_when_unused(replaced, None);
                Ok((Arc::new(engine), snapshot))
            }
        }
    }
}

/// Copies a snapshot durably. Files that RocksDB never modifies are hard-linked where possible.
fn copy_snapshot(from: &Path, to: &Path) -> io::Result<()> {
    for entry in fs::read_dir(from)? {
        let name = entry?.file_name();
        let source = from.join(&name);
        let target = to.join(&name);
        let is_immutable = source
            .extension()
            .is_some_and(|kind| kind == "sst" || kind == "blob");
        let is_linked = is_immutable && fs::hard_link(&source, &target).is_ok();
        if !is_linked {
            fs::copy(&source, &target)?;
            fs::File::open(&target)?.sync_all()?;
        }
    }
    metastore_disk::sync_directory(to)
}

/// Encodes the applied state, followed by its CRC32C as protobuf field 15 (fixed32).
fn encode_marker(applied: &AppliedState) -> Vec<u8> {
    let position = applied_position::encode(applied);
    [
        &position[..],
        &[15 << 3 | 5],
        &crc32c::crc32c(&position).to_le_bytes(),
    ]
    .concat()
}

/// Returns `None` if the marker is damaged.
fn decode_marker(bytes: &[u8]) -> Option<AppliedState> {
    let applied = applied_position::decode(bytes.to_vec().into()).ok()?;
    (encode_marker(&applied) == bytes).then_some(applied)
}

fn write_marker(directory: &Path, applied: &AppliedState) -> Result<(), EngineError> {
    let marker = directory.join(COMPLETE_MARKER);
    metadata_file::replace(&marker, &encode_marker(applied))
        .map_err(io_error(format!("write {}", marker.display())))
}

/// Drops `replaced` and removes its directory once all other references are gone.
///
/// This runs on its own thread: a reader may take minutes, and closing a database or deleting large
/// files is slow too. Anything left over from a crash is removed at the next startup.
fn remove_when_unused<T: ?Sized + Send + Sync + 'static>(
    replaced: Arc<T>,
    directory: Option<PathBuf>,
) {
    let remove = move || {
        while Arc::strong_count(&replaced) > 1 {
            thread::sleep(UNUSED_POLL_INTERVAL);
        }
        drop(replaced);
        let Some(directory) = directory else { return };
        // Remove the marker first, so that a half-deleted snapshot is not mistaken for a complete
        // one.
        let _ = fs::remove_file(directory.join(COMPLETE_MARKER));
        if let Err(error) = remove_directory(&directory) {
            tracing::warn!(
                directory = %directory.display(),
                %error,
                "cannot remove the files of an old store or snapshot that is no longer used; will \
                 retry at the next startup"
            );
        }
    };
    let thread = thread::Builder::new().name("old-files".into());
    if let Err(error) = thread.spawn(remove) {
        tracing::warn!(
            %error,
            "cannot spawn the thread that removes an old store or snapshot; its files stay until \
             the next startup"
        );
    }
}
