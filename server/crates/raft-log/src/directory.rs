//! Creates, recycles and removes segment files.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::disk::{Disk, DiskFile, DiskLock, InodeMatch};
use crate::error::LogError;
use crate::segment::{
    LOCK_NAME, SPARE_NAME, Segment, SegmentHeader, UNFINISHED_SPARE_NAME, segment_name,
};
use crate::types::LogIdentity;

/// Larger writes make the kernel use larger folios, and each later sync writes a whole folio.
const ZERO_CHUNK_BYTES: usize = 16 * 1024;

/// Background zeroing syncs after this many chunks, so that a log sync never queues behind more
/// than a few MiB.
const ZERO_CHUNKS_PER_SYNC: usize = (4 << 20) / ZERO_CHUNK_BYTES;

/// How many of the last synced bytes are compared to tell a segment from a copy of it.
const COMPARED_BYTES: u64 = 4096;

#[derive(Clone)]
pub(crate) struct LogDirectory {
    pub disk: Arc<dyn Disk>,
    pub path: PathBuf,
    pub identity: LogIdentity,
}

impl LogDirectory {
    pub fn file_path(&self, name: &str) -> PathBuf {
        self.path.join(name)
    }

    pub fn segment_path(&self, sequence: u64) -> PathBuf {
        self.file_path(&segment_name(sequence))
    }

    /// The salt for a new segment.
    pub fn new_salt(&self) -> u64 {
        self.disk.random()
    }

    /// Creates the directory if it is missing, and locks it.
    pub fn lock(&self) -> Result<Box<dyn DiskLock>, LogError> {
        let Self { disk, path, .. } = self;
        disk.create_directory(path)
            .map_err(LogError::io("create the directory", path))?;
        let lock_path = self.file_path(LOCK_NAME);
        disk.lock(&lock_path).map_err(|source| match source.kind() {
            io::ErrorKind::WouldBlock => LogError::Locked {
                path: lock_path.clone(),
            },
            _ => LogError::io("lock", &lock_path)(source),
        })
    }

    /// Creates the spare: a zeroed file that will become the next segment. A background thread
    /// passes `stop`, a flag that cancels the call.
    pub fn preallocate_spare(&self, bytes: u64, stop: Option<&AtomicBool>) -> Result<(), LogError> {
        let temp_path = self.file_path(UNFINISHED_SPARE_NAME);
        let file = self
            .disk
            .create(&temp_path)
            .map_err(LogError::io("create", &temp_path))?;
        let result = self.fill_spare(&temp_path, &*file, bytes, stop);
        if result.is_err() {
            // Do not leave a partial file on a full disk. Report the original error.
            let _ = self.disk.remove(&temp_path);
        }
        result
    }

    fn fill_spare(
        &self,
        temp_path: &Path,
        file: &dyn DiskFile,
        bytes: u64,
        stop: Option<&AtomicBool>,
    ) -> Result<(), LogError> {
        let chunk = vec![0; ZERO_CHUNK_BYTES.min(bytes as usize)];
        let mut offset = 0;
        let mut chunks = 0;
        while offset < bytes {
            if stop.is_some_and(|stop| stop.load(Ordering::Relaxed)) {
                return Ok(());
            }
            let length = (bytes - offset).min(chunk.len() as u64);
            file.write_at(&chunk[..length as usize], offset)
                .map_err(LogError::io("reserve space for", temp_path))?;
            offset += length;
            chunks += 1;
            let is_sync_due = stop.is_some() && chunks % ZERO_CHUNKS_PER_SYNC == 0;
            if is_sync_due || offset == bytes {
                file.sync_data().map_err(LogError::io("sync", temp_path))?;
            }
        }
        let spare = self.file_path(SPARE_NAME);
        self.disk
            .rename(temp_path, &spare)
            .map_err(LogError::io("rename", temp_path))?;
        self.sync()
    }

    /// Turns the spare into a segment. `header` and `records` are written and synced before the
    /// file is renamed.
    ///
    /// `records` encodes the current vote and the purge and commit positions. The spare is
    /// recreated if it is missing or has the wrong size.
    pub fn start_segment(
        &self,
        header: &SegmentHeader,
        records: &[u8],
        spare_ready: bool,
    ) -> Result<Arc<Segment>, LogError> {
        let spare = self.file_path(SPARE_NAME);
        if !spare_ready || !self.spare_has_length(&spare, header.segment_bytes)? {
            self.preallocate_spare(header.segment_bytes, None)?;
        }

        let file = self
            .disk
            .open(&spare)
            .map_err(LogError::io("open", &spare))?;

        let head = [&header.encode()[..], records].concat();
        let path = self.segment_path(header.sequence);
        file.write_at(&head, 0)
            .map_err(LogError::io("write the header of", &spare))?;
        file.sync_data().map_err(LogError::io("sync", &spare))?;
        self.disk
            .rename(&spare, &path)
            .map_err(LogError::io("rename the spare to", &path))?;
        self.sync()?;

        Ok(Arc::new(Segment {
            sequence: header.sequence,
            path,
            file,
            bytes: header.segment_bytes,
            salt: header.salt,
        }))
    }

    fn spare_has_length(&self, spare: &Path, bytes: u64) -> Result<bool, LogError> {
        match self.disk.file_length(spare) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            length => Ok(length.map_err(LogError::io("get the length of", spare))? == bytes),
        }
    }

    /// Whether another process has deleted or truncated the file of an open segment.
    pub fn has_lost(&self, segment: &Segment) -> bool {
        match self.disk.file_length(&segment.path) {
            Ok(length) => length < segment.bytes,
            // Other errors do not show that the file is lost. If they persist, a write or a scrub
            // reports them.
            Err(error) => error.kind() == io::ErrorKind::NotFound,
        }
    }

    /// Whether another process has put a copy in the place of an open segment, so that writes go to
    /// a file which a restart does not find. For the active segment, `end` is the offset at which
    /// its synced records end.
    ///
    /// Inode numbers are not stable on every file system, so this needs a second sign: the open
    /// file has no links, or the file at the path lacks the latest write. An I/O error does not
    /// count as such a sign.
    pub fn is_replaced(&self, segment: &Segment, end: Option<u64>) -> bool {
        match segment.file.compare_inode(&segment.path) {
            Ok(InodeMatch::Unlinked) => true,
            Ok(InodeMatch::Different) => {
                end.is_some_and(|end| matches!(self.differs_before(segment, end), Ok(true)))
            }
            _ => false,
        }
    }

    /// Whether the last bytes before `offset` differ between a segment and the file at its path.
    fn differs_before(&self, segment: &Segment, offset: u64) -> io::Result<bool> {
        let length = offset.min(COMPARED_BYTES);
        let read = |file: &dyn DiskFile| {
            let mut bytes = vec![0; length as usize];
            file.read_at(&mut bytes, offset - length).map(|()| bytes)
        };

        let named = self.disk.open_read_only(&segment.path)?;
        Ok(read(&*named)? != read(&*segment.file)?)
    }

    /// Creates the log's directory again if it was deleted. Fails if its parent is gone too.
    pub fn recreate(&self) -> Result<(), LogError> {
        if let Some(parent) = self
            .path
            .parent()
            .filter(|parent| !parent.as_os_str().is_empty())
        {
            self.disk
                .list(parent)
                .map_err(LogError::io("find", parent))?;
        }
        self.disk
            .create_directory(&self.path)
            .map_err(LogError::io("create", &self.path))
    }

    /// Removes a segment, or recycles it as the spare.
    pub fn retire_segment(&self, path: &Path, keep_as_spare: bool) -> Result<(), LogError> {
        if keep_as_spare {
            self.disk
                .rename(path, &self.file_path(SPARE_NAME))
                .map_err(LogError::io("recycle", path))
        } else {
            match self.disk.remove(path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
                result => result.map_err(LogError::io("remove", path)),
            }
        }
    }

    pub fn sync(&self) -> Result<(), LogError> {
        self.disk
            .sync_directory(&self.path)
            .map_err(LogError::io("sync the directory", &self.path))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::RealDisk;

    /// A file whose inode number never matches that of its path.
    struct UnstableInode(Arc<dyn DiskFile>);

    impl DiskFile for UnstableInode {
        fn length(&self) -> io::Result<u64> {
            self.0.length()
        }
        fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
            self.0.read_at(buffer, offset)
        }
        fn write_at(&self, buffer: &[u8], offset: u64) -> io::Result<()> {
            self.0.write_at(buffer, offset)
        }
        fn sync_data(&self) -> io::Result<()> {
            self.0.sync_data()
        }
        fn compare_inode(&self, _path: &Path) -> io::Result<InodeMatch> {
            Ok(InodeMatch::Different)
        }
    }

    #[test]
    fn another_inode_number_alone_is_no_replacement() -> io::Result<()> {
        let temporary = tempfile::tempdir()?;
        let directory = LogDirectory {
            disk: Arc::new(RealDisk),
            path: temporary.path().to_owned(),
            identity: LogIdentity {
                cluster_id: 1,
                member_id: crate::MemberId(1),
            },
        };
        let path = directory.segment_path(1);
        let segment = Segment {
            sequence: 1,
            file: Arc::new(UnstableInode(RealDisk.create(&path)?)),
            path,
            bytes: 6,
            salt: 0,
        };

        segment.file.write_at(b"synced", 0)?;
        assert!(!directory.is_replaced(&segment, Some(6)));

        std::fs::remove_file(&segment.path)?;
        std::fs::write(&segment.path, b"syn\0\0\0")?;
        assert!(directory.is_replaced(&segment, Some(6)));
        Ok(())
    }
}
