//! Finds every copy of the store in a data directory, for offline recovery.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use metastore_raft_log::repair::QUARANTINE_PREFIX;
use metastore_store::{EngineError, MemoryEngine, SharedEngine};
use metastore_store_rocksdb::{RocksDbEngine, RocksDbOptions};

use crate::engines::{CurrentGeneration, EngineKind};
use crate::metadata_file;

/// Lists the store's generations and the snapshots in `root`, which is
/// `<data-dir>/member` or one of its [`quarantines`].
///
/// # Errors
/// An I/O error if a directory exists but cannot be listed.
pub fn list(root: &Path) -> io::Result<Vec<PathBuf>> {
    Ok([
        numbered(&root.join("store"))?,
        numbered(&root.join("snapshot"))?,
    ]
    .concat())
}

/// The copy that a member starts from.
#[derive(Debug, PartialEq, Eq)]
pub enum Live {
    /// The current generation, or the newest snapshot if there is no generation.
    Copy(PathBuf),
    /// There is no copy, so the member starts with an empty store.
    Empty,
    /// `store/CURRENT` is damaged.
    Unknown,
}

/// Finds the copy that the member in `root` starts from. Writes nothing.
///
/// # Errors
/// An I/O error if a directory exists but cannot be listed.
pub fn live(root: &Path) -> io::Result<Live> {
    let store = root.join("store");
    if numbered(&store)?.is_empty() {
        return Ok(numbered(&root.join("snapshot"))?
            .pop()
            .map_or(Live::Empty, Live::Copy));
    }

    let current = store.join("CURRENT");
    Ok(match metadata_file::peek(&current) {
        Some(CurrentGeneration { generation }) => Live::Copy(store.join(generation.to_string())),
        None if metadata_file::exists(&current) => Live::Unknown,
        None => Live::Copy(store.join("0")),
    })
}

/// Lists the subdirectories whose name is a number, in ascending order.
fn numbered(parent: &Path) -> io::Result<Vec<PathBuf>> {
    let mut paths = subdirectories(parent, |name| name.parse::<u64>().is_ok())?;
    // The sort is stable, and the names are already sorted as text.
    paths.sort_by_key(|path| path.as_os_str().len());
    Ok(paths)
}

/// Lists the quarantine directories in a member directory or a log directory.
///
/// # Errors
/// An I/O error if `parent` exists but cannot be listed.
pub fn quarantines(parent: &Path) -> io::Result<Vec<PathBuf>> {
    subdirectories(parent, |name| name.starts_with(QUARANTINE_PREFIX))
}

fn subdirectories(parent: &Path, is_included: impl Fn(&str) -> bool) -> io::Result<Vec<PathBuf>> {
    let entries = match fs::read_dir(parent).and_then(Iterator::collect::<io::Result<Vec<_>>>) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        Err(error) => {
            return Err(io::Error::new(
                error.kind(),
                format!("list {}: {error}", parent.display()),
            ));
        }
    };

    let included = entries
        .iter()
        .filter(|entry| entry.file_name().to_str().is_some_and(&is_included));
    let mut paths: Vec<_> = included
        .map(fs::DirEntry::path)
        .filter(|path| path.is_dir())
        .collect();
    paths.sort();
    Ok(paths)
}

/// The engine that wrote a copy.
pub fn engine_kind(copy: &Path) -> EngineKind {
    if copy.join("memory-engine.snapshot").exists() {
        EngineKind::Memory
    } else {
        EngineKind::RocksDb
    }
}

/// Opens a copy, or creates a store if the directory is empty. This writes to the directory.
///
/// # Errors
/// An [`EngineError`] if the copy is too damaged to open.
pub fn open(copy: &Path) -> Result<SharedEngine, EngineError> {
    Ok(match engine_kind(copy) {
        EngineKind::Memory => Arc::new(MemoryEngine::open_checkpoint(copy)?),
        EngineKind::RocksDb => Arc::new(RocksDbEngine::open(copy, &RocksDbOptions::default())?),
    })
}

/// Opens a copy without writing to its directory.
///
/// # Errors
/// An [`EngineError`] if the copy is too damaged to open.
pub fn open_read_only(copy: &Path) -> Result<SharedEngine, EngineError> {
    Ok(match engine_kind(copy) {
        EngineKind::Memory => Arc::new(MemoryEngine::open_checkpoint(copy)?),
        EngineKind::RocksDb => Arc::new(RocksDbEngine::open_read_only(copy)?),
    })
}
