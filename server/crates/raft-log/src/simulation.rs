//! An in-memory disk that simulates power loss, full disks and bit rot.
//!
//! It keeps every version of each 512-byte sector written since the last successful sync. After a
//! power loss, the caller picks one version per sector, so writes can be lost, torn or reordered.
//! The caller also picks how many of the directory operations since the last
//! [`Disk::sync_directory`] survive, oldest first. As on Linux, a failed sync leaves its sectors
//! unsynced even if a later sync succeeds, until they are written again.
//!
//! The simulation is deterministic: the caller makes every choice.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;

use crate::disk::{Disk, DiskFile, DiskLock};
use crate::record::{RecordFraming, RecordKind};

/// The unit of atomic writes.
pub const SECTOR_BYTES: usize = 512;

/// A value that looks like records of a later write, in a segment with this `salt`. It has one
/// such record for each of the `offsets` at which the value may start.
pub fn forge_records(offsets: Range<u64>, salt: u64) -> Vec<u8> {
    let mut value = Vec::new();
    for start in offsets {
        let offset = (start + value.len() as u64).next_multiple_of(8);
        value.resize((offset - start) as usize, 0);

        let framing = RecordFraming {
            salt,
            buffer_offset: start,
            group: u64::from(u32::MAX),
            group_start: offset as u32,
        };
        framing.put_position(&mut value, RecordKind::Truncate, None);
    }
    value
}

/// A simulated disk. Clones share the same state.
#[derive(Clone, Default)]
pub struct SimulatedDisk {
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    files: BTreeMap<u64, FileState>,
    next_file: u64,
    /// The directory entries that processes see.
    names: BTreeMap<PathBuf, u64>,
    durable_names: BTreeMap<PathBuf, u64>,
    /// Changes that no directory sync has covered yet, in order.
    name_changes: Vec<DirEntryChange>,
    locks: BTreeMap<PathBuf, u64>,
    /// Incremented when processes are killed, which invalidates their handles.
    generation: u64,
    operations: u64,
    power_fails_at: Option<u64>,
    powered_off: bool,
    sync_error: bool,
    failing_reads: u64,
    read_only: bool,
    capacity_bytes: Option<u64>,
}

#[derive(Default)]
struct FileState {
    /// Cloned by each handle, so that an unlinked file lives until the last one is closed.
    handles: Arc<()>,
    content: Vec<u8>,
    durable_length: usize,
    unsynced: BTreeMap<usize, UnsyncedSector>,
}

/// A sector's earlier versions, starting with the durable one.
struct UnsyncedSector {
    versions: Vec<[u8; SECTOR_BYTES]>,
    /// Whether the next sync persists the sector. False after a failed sync.
    dirty: bool,
}

enum DirEntryChange {
    Create { path: PathBuf, file: u64 },
    Rename { from: PathBuf, to: PathBuf },
    Remove { path: PathBuf },
}

impl DirEntryChange {
    fn is_in(&self, directory: &Path) -> bool {
        let path = match self {
            Self::Create { path, .. } | Self::Remove { path } => path,
            Self::Rename { to, .. } => to,
        };
        path.parent() == Some(directory)
    }

    fn apply(&self, names: &mut BTreeMap<PathBuf, u64>) {
        match self {
            Self::Create { path, file } => {
                names.insert(path.clone(), *file);
            }
            Self::Rename { from, to } => {
                if let Some(file) = names.remove(from) {
                    names.insert(to.clone(), file);
                }
            }
            Self::Remove { path } => {
                names.remove(path);
            }
        }
    }
}

impl SimulatedDisk {
    /// An empty disk without limits.
    pub fn new() -> Self {
        Self::default()
    }

    /// The number of writes, syncs and directory operations so far.
    pub fn operations(&self) -> u64 {
        self.state.lock().operations
    }

    /// Cuts the power during the n-th operation from now, where 1 is the next. That operation fails
    /// and leaves its changes unsynced. All later operations fail too.
    pub fn lose_power_at_operation(&self, operations_from_now: u64) {
        let mut state = self.state.lock();
        state.power_fails_at = Some(state.operations + operations_from_now);
    }

    /// Cuts the power now.
    pub fn lose_power(&self) {
        let mut state = self.state.lock();
        state.powered_off = true;
        state.power_fails_at = None;
    }

    /// Whether the power is on.
    pub fn has_power(&self) -> bool {
        !self.state.lock().powered_off
    }

    /// Kills all processes and reboots, losing unsynced data as in a power failure.
    ///
    /// `choose(n)` picks a number below n. It decides how many unsynced directory operations
    /// survive, and which version of each unsynced sector, from 0 (durable) to n - 1 (latest).
    pub fn restart_machine(&self, choose: &mut dyn FnMut(usize) -> usize) {
        let mut state = self.state.lock();
        state.powered_off = false;
        state.power_fails_at = None;
        state.kill_all_processes();
        let surviving_changes = choose(state.name_changes.len() + 1);
        let changes = std::mem::take(&mut state.name_changes);
        for change in changes.iter().take(surviving_changes) {
            change.apply(&mut state.durable_names);
        }
        state.names = state.durable_names.clone();
        for file in state.files.values_mut() {
            file.lose_unsynced(choose);
        }
        state.free_files();
    }

    /// Kills all processes, like `kill -9`. Locks are released and files closed, but no data is
    /// lost.
    pub fn kill_processes(&self) {
        self.state.lock().kill_all_processes();
    }

    /// Sets whether file syncs fail with an I/O error.
    pub fn set_sync_error(&self, fails: bool) {
        self.state.lock().sync_error = fails;
    }

    /// Makes the next `count` reads fail with `EIO`, without damaging any file.
    pub fn fail_reads(&self, count: u64) {
        self.state.lock().failing_reads = count;
    }

    /// Sets whether the file system is read-only.
    pub fn set_read_only(&self, read_only: bool) {
        self.state.lock().read_only = read_only;
    }

    /// Sets the total capacity, or removes the limit for `None`.
    pub fn set_capacity(&self, bytes: Option<u64>) {
        self.state.lock().capacity_bytes = bytes;
    }

    /// A file's contents as a process sees them, if it exists.
    pub fn content(&self, path: &Path) -> Option<Vec<u8>> {
        let state = self.state.lock();
        let file = state.names.get(path)?;
        Some(state.files[file].content.clone())
    }

    /// Durably creates a file.
    pub fn write_file(&self, path: &Path, content: Vec<u8>) {
        let mut state = self.state.lock();
        let file = state.next_file;
        state.next_file += 1;
        let durable_length = content.len();
        state.files.insert(
            file,
            FileState {
                content,
                durable_length,
                ..FileState::default()
            },
        );
        state.names.insert(path.to_owned(), file);
        state.durable_names.insert(path.to_owned(), file);
    }

    /// Durably flips one bit of a file. Does nothing past its end.
    pub fn flip_bit(&self, path: &Path, offset: u64, bit: u8) {
        let mut state = self.state.lock();
        let Some(file) = state.names.get(path).copied() else {
            return;
        };
        let content = state.files.get_mut(&file).map(|file| &mut file.content);
        if let Some(byte) = content.and_then(|content| content.get_mut(offset as usize)) {
            *byte ^= 1 << (bit % 8);
        }
    }
}

impl State {
    fn kill_all_processes(&mut self) {
        self.generation += 1;
        self.locks.clear();
    }

    /// Frees unlinked files that have no open handles.
    fn free_files(&mut self) {
        let created_files = self.name_changes.iter().filter_map(|change| match change {
            DirEntryChange::Create { file, .. } => Some(*file),
            DirEntryChange::Rename { .. } | DirEntryChange::Remove { .. } => None,
        });
        let reachable: BTreeSet<u64> = self
            .names
            .values()
            .chain(self.durable_names.values())
            .copied()
            .chain(created_files)
            .collect();
        self.files.retain(|file, state| {
            reachable.contains(file) || Arc::strong_count(&state.handles) > 1
        });
    }

    fn handle(&self, disk: &Arc<Mutex<State>>, file: u64) -> Arc<dyn DiskFile> {
        Arc::new(SimulatedFile {
            state: disk.clone(),
            file,
            generation: self.generation,
            _handle: self.files[&file].handles.clone(),
        })
    }

    fn check_power(&self) -> io::Result<()> {
        if self.powered_off {
            return Err(io::Error::other("simulated power failure"));
        }
        Ok(())
    }

    /// Counts a mutating operation. Returns whether the power fails during it.
    fn begin_change(&mut self) -> io::Result<bool> {
        self.check_power()?;
        if self.read_only {
            return Err(io::ErrorKind::ReadOnlyFilesystem.into());
        }
        self.operations += 1;
        if self.power_fails_at == Some(self.operations) {
            self.powered_off = true;
            self.power_fails_at = None;
        }
        Ok(self.powered_off)
    }

    fn change_directory_entry(&mut self, change: DirEntryChange) -> io::Result<()> {
        let power_fails = self.begin_change()?;
        change.apply(&mut self.names);
        self.name_changes.push(change);
        end_change(power_fails)
    }

    fn used_bytes(&self) -> u64 {
        self.files
            .values()
            .map(|file| file.content.len() as u64)
            .sum()
    }
}

fn end_change(power_fails: bool) -> io::Result<()> {
    if power_fails {
        return Err(io::Error::other("simulated power failure"));
    }
    Ok(())
}

impl FileState {
    fn write(&mut self, bytes: &[u8], offset: usize) {
        let end = offset + bytes.len();
        if end > self.content.len() {
            self.content.resize(end, 0);
        }
        for sector in offset / SECTOR_BYTES..end.div_ceil(SECTOR_BYTES) {
            let before = self.sector(sector);
            let unsynced = self.unsynced.entry(sector).or_insert(UnsyncedSector {
                versions: Vec::new(),
                dirty: true,
            });
            unsynced.versions.push(before);
            unsynced.dirty = true;
        }
        self.content[offset..end].copy_from_slice(bytes);
    }

    fn sector(&self, sector: usize) -> [u8; SECTOR_BYTES] {
        let mut bytes = [0; SECTOR_BYTES];
        let start = (sector * SECTOR_BYTES).min(self.content.len());
        let end = (start + SECTOR_BYTES).min(self.content.len());
        bytes[..end - start].copy_from_slice(&self.content[start..end]);
        bytes
    }

    fn sync(&mut self) {
        self.unsynced.retain(|_, sector| !sector.dirty);
        self.durable_length = self.content.len();
    }

    fn fail_sync(&mut self) {
        for sector in self.unsynced.values_mut() {
            sector.dirty = false;
        }
    }

    fn lose_unsynced(&mut self, choose: &mut dyn FnMut(usize) -> usize) {
        for (sector, unsynced) in std::mem::take(&mut self.unsynced) {
            let version_index = choose(unsynced.versions.len() + 1);
            // Choosing `versions.len()` keeps the current content.
            if let Some(version) = unsynced.versions.get(version_index) {
                let start = sector * SECTOR_BYTES;
                let end = (start + SECTOR_BYTES).min(self.content.len());
                if start < end {
                    self.content[start..end].copy_from_slice(&version[..end - start]);
                }
            }
        }
        if self.durable_length != self.content.len() && choose(2) == 0 {
            self.content.resize(self.durable_length, 0);
        }
        self.durable_length = self.content.len();
    }
}

impl Disk for SimulatedDisk {
    fn create_directory(&self, _path: &Path) -> io::Result<()> {
        // Directories are implicit.
        self.state.lock().check_power()
    }

    fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        let state = self.state.lock();
        state.check_power()?;
        Ok(state
            .names
            .keys()
            .filter(|name| name.parent() == Some(path))
            .filter_map(|name| Some(name.file_name()?.to_string_lossy().into_owned()))
            .collect())
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        let state = self.state.lock();
        state.check_power()?;
        if state.read_only {
            return Err(io::ErrorKind::ReadOnlyFilesystem.into());
        }
        let file = *state.names.get(path).ok_or(io::ErrorKind::NotFound)?;
        Ok(state.handle(&self.state, file))
    }

    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        let mut state = self.state.lock();
        let file = state.next_file;
        state.next_file += 1;
        state.files.insert(file, FileState::default());
        state.change_directory_entry(DirEntryChange::Create {
            path: path.to_owned(),
            file,
        })?;
        Ok(state.handle(&self.state, file))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut state = self.state.lock();
        state.check_power()?;
        if !state.names.contains_key(from) {
            return Err(io::ErrorKind::NotFound.into());
        }
        state.change_directory_entry(DirEntryChange::Rename {
            from: from.to_owned(),
            to: to.to_owned(),
        })
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let mut state = self.state.lock();
        state.check_power()?;
        if !state.names.contains_key(path) {
            return Err(io::ErrorKind::NotFound.into());
        }
        state.change_directory_entry(DirEntryChange::Remove {
            path: path.to_owned(),
        })
    }

    fn sync_directory(&self, path: &Path) -> io::Result<()> {
        let mut state = self.state.lock();
        let power_fails = state.begin_change()?;
        if !power_fails {
            let changes = std::mem::take(&mut state.name_changes);
            for change in changes {
                if change.is_in(path) {
                    change.apply(&mut state.durable_names);
                } else {
                    state.name_changes.push(change);
                }
            }
            state.free_files();
        }
        end_change(power_fails)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn DiskLock>> {
        let mut state = self.state.lock();
        state.check_power()?;
        if state.read_only {
            return Err(io::ErrorKind::ReadOnlyFilesystem.into());
        }
        if state.locks.contains_key(path) {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        let generation = state.generation;
        state.locks.insert(path.to_owned(), generation);
        Ok(Box::new(SimulatedLock {
            state: self.state.clone(),
            path: path.to_owned(),
            generation,
        }))
    }

    fn random(&self) -> u64 {
        // Each new segment changes the disk, so no two get the same number.
        BuildHasherDefault::<DefaultHasher>::new().hash_one(self.operations())
    }
}

struct SimulatedLock {
    state: Arc<Mutex<State>>,
    path: PathBuf,
    generation: u64,
}

impl DiskLock for SimulatedLock {}

impl Drop for SimulatedLock {
    fn drop(&mut self) {
        let mut state = self.state.lock();
        if state.locks.get(&self.path) == Some(&self.generation) {
            state.locks.remove(&self.path);
        }
    }
}

struct SimulatedFile {
    state: Arc<Mutex<State>>,
    file: u64,
    generation: u64,
    _handle: Arc<()>,
}

impl SimulatedFile {
    fn check_alive(&self, state: &State) -> io::Result<()> {
        state.check_power()?;
        if state.generation != self.generation {
            return Err(io::Error::other(
                "the process that opened this file was killed",
            ));
        }
        Ok(())
    }
}

impl DiskFile for SimulatedFile {
    fn length(&self) -> io::Result<u64> {
        let state = self.state.lock();
        self.check_alive(&state)?;
        Ok(state.files[&self.file].content.len() as u64)
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let mut state = self.state.lock();
        self.check_alive(&state)?;
        if state.failing_reads > 0 {
            state.failing_reads -= 1;
            return Err(rustix::io::Errno::IO.into());
        }
        let offset = offset as usize;
        let content = &state.files[&self.file].content;
        let bytes = content
            .get(offset..offset + buffer.len())
            .ok_or(io::ErrorKind::UnexpectedEof)?;
        buffer.copy_from_slice(bytes);
        Ok(())
    }

    fn write_at(&self, buffer: &[u8], offset: u64) -> io::Result<()> {
        let mut state = self.state.lock();
        self.check_alive(&state)?;
        let end = offset + buffer.len() as u64;
        let length = state.files[&self.file].content.len() as u64;
        let growth = end.saturating_sub(length);
        if let Some(capacity) = state.capacity_bytes
            && growth > 0
            && state.used_bytes() + growth > capacity
        {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let power_fails = state.begin_change()?;
        if let Some(file) = state.files.get_mut(&self.file) {
            file.write(buffer, offset as usize);
        }
        end_change(power_fails)
    }

    fn sync_data(&self) -> io::Result<()> {
        let mut state = self.state.lock();
        self.check_alive(&state)?;
        let power_fails = state.begin_change()?;
        if power_fails {
            return end_change(power_fails);
        }
        let fails = state.sync_error;
        if let Some(file) = state.files.get_mut(&self.file) {
            if fails {
                file.fail_sync();
            } else {
                file.sync();
            }
        }
        if fails {
            return Err(io::Error::other("simulated input/output error"));
        }
        Ok(())
    }
}
