//! Files that are reloaded when they change.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use arc_swap::ArcSwap;
use parking_lot::Mutex;

use super::TlsError;
use super::text::open_error;

/// A file is *settled* once it has not changed for this long. Until then it is always reread,
/// because two writes in one clock tick get the same timestamp.
const SETTLED_AFTER: Duration = Duration::from_secs(1);

/// Metadata for detecting changes, or `None` if the file is missing.
#[derive(Clone, Debug, PartialEq, Eq)]
struct FileStamp(Option<FileMetadata>);

#[derive(Clone, Debug, PartialEq, Eq)]
struct FileMetadata {
    device: u64,
    inode: u64,
    size_bytes: u64,
    mtime: (i64, i64),
    ctime: (i64, i64),
}

impl FileStamp {
    fn from_path(path: &PathBuf) -> Self {
        Self(std::fs::metadata(path).ok().map(|metadata| FileMetadata {
            device: metadata.dev(),
            inode: metadata.ino(),
            size_bytes: metadata.size(),
            mtime: (metadata.mtime(), metadata.mtime_nsec()),
            ctime: (metadata.ctime(), metadata.ctime_nsec()),
        }))
    }

    fn is_settled(&self, now: SystemTime) -> bool {
        let Some(metadata) = &self.0 else {
            return true;
        };
        let Ok(seconds) = u64::try_from(metadata.ctime.0) else {
            return true;
        };
        let ctime = SystemTime::UNIX_EPOCH + Duration::from_secs(seconds + 1);
        now.duration_since(ctime)
            .is_ok_and(|age| age > SETTLED_AFTER)
    }
}

type Parse<T> = Box<dyn Fn(&[Vec<u8>]) -> Result<T, TlsError> + Send + Sync>;

/// A value parsed from a set of files.
pub(super) struct WatchedFiles<T> {
    paths: Vec<PathBuf>,
    parse: Parse<T>,
    current: ArcSwap<Version<T>>,
    reload_lock: Mutex<()>,
}

struct Version<T> {
    stamps: Vec<FileStamp>,
    is_settled: bool,
    contents: Vec<Vec<u8>>,
    value: Arc<T>,
    /// Why the files with these stamps could not be loaded. `contents` and `value` are then those
    /// of the last good files.
    failure: Option<String>,
}

impl<T: Send + Sync + 'static> WatchedFiles<T> {
    pub(super) fn open(
        paths: Vec<PathBuf>,
        parse: impl Fn(&[Vec<u8>]) -> Result<T, TlsError> + Send + Sync + 'static,
    ) -> Result<Self, TlsError> {
        let (stamps, is_settled) = stat(&paths);
        let contents = read(&paths)?;
        let value = Arc::new(parse(&contents)?);
        Ok(Self {
            paths,
            parse: Box::new(parse),
            current: ArcSwap::from_pointee(Version {
                stamps,
                is_settled,
                contents,
                value,
                failure: None,
            }),
            reload_lock: Mutex::new(()),
        })
    }

    /// The first of the paths that the files were opened with.
    pub(super) fn first_path(&self) -> &Path {
        &self.paths[0]
    }

    /// Returns the current value, or the last good one if the files are now invalid.
    pub(super) fn get(&self) -> Arc<T> {
        let version = self.refresh();
        Arc::clone(&version.value)
    }

    /// Returns the current value, and fails if the files are now invalid. This is for files whose
    /// old contents would admit too much, such as a CRL.
    pub(super) fn try_get(&self) -> Result<Arc<T>, TlsError> {
        let version = self.refresh();
        match &version.failure {
            None => Ok(Arc::clone(&version.value)),
            Some(reason) => Err(TlsError::Unreadable(reason.clone())),
        }
    }

    fn refresh(&self) -> Arc<Version<T>> {
        let current = self.current.load_full();
        let (stamps, is_settled) = stat(&self.paths);
        // A failure may be temporary, such as too many open files, so it is never cached.
        if current.is_settled && current.stamps == stamps && current.failure.is_none() {
            return current;
        }
        self.reload(stamps, is_settled)
    }

    fn reload(&self, stamps: Vec<FileStamp>, is_settled: bool) -> Arc<Version<T>> {
        let _guard = self.reload_lock.lock();
        let current = self.current.load_full();
        let reloaded = read(&self.paths).and_then(|contents| {
            if contents == current.contents {
                return Ok((contents, Arc::clone(&current.value)));
            }
            let value = (self.parse)(&contents)?;
            tracing::info!(files = ?self.paths, "reloaded TLS files");
            Ok((contents, Arc::new(value)))
        });

        let failure = reloaded.as_ref().err().map(ToString::to_string);
        if let Some(error) = &failure
            && current.stamps != stamps
        {
            tracing::warn!(files = ?self.paths, error, "failed to read changed TLS files");
        }

        let (contents, value) =
            reloaded.unwrap_or_else(|_| (current.contents.clone(), Arc::clone(&current.value)));
        let version = Arc::new(Version {
            stamps,
            is_settled,
            contents,
            value,
            failure,
        });
        self.current.store(Arc::clone(&version));
        version
    }
}

fn stat(paths: &[PathBuf]) -> (Vec<FileStamp>, bool) {
    let now = SystemTime::now();
    let stamps: Vec<_> = paths.iter().map(FileStamp::from_path).collect();
    let is_settled = stamps.iter().all(|stamp| stamp.is_settled(now));
    (stamps, is_settled)
}

fn read(paths: &[PathBuf]) -> Result<Vec<Vec<u8>>, TlsError> {
    let unreadable = |path, error| TlsError::Unreadable(open_error(path, &error));
    paths
        .iter()
        .map(|path| std::fs::read(path).map_err(|error| unreadable(path, error)))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_number(contents: &[Vec<u8>]) -> Result<u32, TlsError> {
        String::from_utf8_lossy(&contents[0])
            .parse()
            .map_err(|_| TlsError::Settings("not a number".into()))
    }

    #[test]
    fn a_changed_file_is_reloaded_unless_it_is_invalid() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("number");
        std::fs::write(&path, "1").expect("written");
        let watched = WatchedFiles::open(vec![path.clone()], parse_number).expect("readable");
        assert_eq!(*watched.get(), 1);
        // This write may change neither the size nor the timestamp.
        std::fs::write(&path, "2").expect("written");
        assert_eq!(*watched.get(), 2);
        std::fs::write(&path, "x").expect("written");
        assert_eq!(*watched.get(), 2);
        assert!(watched.try_get().is_err());
        std::fs::remove_file(&path).expect("removed");
        assert_eq!(*watched.get(), 2);
        assert!(watched.try_get().is_err());
        std::fs::write(&path, "3").expect("written");
        assert_eq!(*watched.try_get().expect("readable"), 3);
    }

    #[test]
    fn a_missing_file_fails_with_the_etcd_message() {
        let Err(error) = WatchedFiles::open(vec![PathBuf::from("/nowhere/a.pem")], parse_number)
        else {
            panic!("opening a missing file should fail");
        };
        assert_eq!(
            error.to_string(),
            "open /nowhere/a.pem: no such file or directory"
        );
    }
}
