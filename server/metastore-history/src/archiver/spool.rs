//! The spool: a directory that buffers change files until they are uploaded. They are compressed
//! and encrypted as in the bucket.
//!
//! Files are not fsynced. If a crash corrupts one, the archiver rereads its changes from the
//! cluster or reports a gap.

use std::collections::VecDeque;
use std::fs::{self, DirBuilder, File};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

const PREFIX: &str = "waiting-";

/// A file that is pending upload.
#[derive(Clone, Debug)]
pub struct SpooledFile {
    number: u64,
    bytes: u64,
    pub name: String,
    pub spooled_at: Instant,
}

/// The upload queue.
pub struct Spool {
    pub directory: PathBuf,
    /// Identifies this archiver across restarts.
    pub id: u32,
    bytes_max: u64,
    files: Mutex<VecDeque<SpooledFile>>,
    added: Notify,
    _lock: File,
}

impl Spool {
    /// Opens the directory, with the files that an earlier process has left.
    pub fn open(directory: &Path, bytes_max: u64) -> anyhow::Result<Self> {
        let error_context = || {
            format!(
                "cannot use the directory {}; use another --spool-dir",
                directory.display()
            )
        };
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(directory)
            .with_context(error_context)?;

        let path = directory.join("lock");
        let lock = File::options()
            .create(true)
            .append(true)
            .open(&path)
            .with_context(error_context)?;
        lock.try_lock()
            .context("another archiver is using it")
            .with_context(error_context)?;

        let id = fs::read_to_string(&path)?
            .parse()
            .unwrap_or_else(|_| rand::random::<u32>());
        fs::write(&path, id.to_string()).with_context(error_context)?;

        let mut files = Vec::new();
        for entry in fs::read_dir(directory).with_context(error_context)? {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            if let Some(rest) = name.strip_prefix(PREFIX)
                && let Some(Ok(number)) = rest.split('.').next().map(str::parse)
            {
                files.push(SpooledFile {
                    number,
                    bytes: entry.metadata()?.len(),
                    name,
                    spooled_at: Instant::now(),
                });
            }
        }
        files.sort_by_key(|file| file.number);
        let files = Mutex::new(files.into());

        Ok(Self {
            directory: directory.to_owned(),
            id,
            bytes_max,
            files,
            added: Notify::new(),
            _lock: lock,
        })
    }

    pub fn bytes(&self) -> u64 {
        self.files.lock().iter().map(|file| file.bytes).sum()
    }

    /// Enqueues a file. Must not be called concurrently.
    pub fn push(&self, extension: &str, content: &[u8]) -> anyhow::Result<()> {
        let bytes = content.len() as u64;
        let used = self.bytes();
        ensure!(
            used == 0 || used + bytes <= self.bytes_max,
            "the spooled files have reached --spool-bytes"
        );
        let number = self.newest().map_or(0, |file| file.number + 1);
        let name = format!("{PREFIX}{number:012}{extension}");
        let path = self.directory.join(&name);
        fs::write(&path, content).with_context(|| format!("cannot write {}", path.display()))?;
        self.files.lock().push_back(SpooledFile {
            number,
            bytes,
            name,
            spooled_at: Instant::now(),
        });
        self.added.notify_one();
        Ok(())
    }

    pub fn newest(&self) -> Option<SpooledFile> {
        self.files.lock().back().cloned()
    }

    /// Waits until there is a file, and returns the oldest.
    pub async fn oldest(&self) -> SpooledFile {
        loop {
            if let Some(file) = self.files.lock().front() {
                return file.clone();
            }
            self.added.notified().await;
        }
    }

    /// Returns the content of a file. An unreadable file is returned as empty, which the caller
    /// treats as damage.
    pub fn read(&self, file: &SpooledFile) -> Vec<u8> {
        fs::read(self.directory.join(&file.name)).unwrap_or_default()
    }

    /// Removes the oldest file. Returns whether there was one.
    pub fn pop(&self) -> bool {
        let mut files = self.files.lock();
        // If the removal fails, the file is uploaded again after a restart, which does no harm.
        files
            .pop_front()
            .map(|file| fs::remove_file(self.directory.join(file.name)))
            .is_some()
    }
}
