//! Classifies RocksDB's errors and adds advice for the administrator.

use std::path::Path;

use metastore_store::engine::EngineError;
use rustix::io::Errno;

/// Reads through the page cache fail with `EIO`. A scrub reads with `O_DIRECT`, for which Linux
/// returns the block layer's own error instead: `ENODATA` for a bad sector, `EILSEQ` for failed
/// protection information, and the others for a failing target or transport.
const DEVICE_ERRORS: [Errno; 6] = [
    Errno::IO,
    Errno::NODATA,
    Errno::ILSEQ,
    Errno::REMOTEIO,
    Errno::TIMEDOUT,
    Errno::NOLINK,
];

/// Whether an error message says that the device has failed an operation. The cause may be a bad
/// sector, or an outage that will pass. RocksDB reports errors only as the C library's text.
pub fn mentions_device_error(message: &str) -> bool {
    DEVICE_ERRORS.into_iter().any(|errno| {
        let text = std::io::Error::from(errno).to_string();
        let (text, _code) = text.split_once(" (os error").unwrap_or((&text, ""));
        message.contains(text)
    })
}

/// Converts the error of an operation on an open database.
pub(crate) fn operation_error(
    action: &str,
    directory: &Path,
    error: &rocksdb::Error,
) -> EngineError {
    classify(
        &format!("{action} in {} failed", directory.display()),
        error.as_ref(),
    )
}

/// RocksDB's C API only provides an error's text: its class, the action, a path and the OS error.
fn classify(context: &str, text: &str) -> EngineError {
    let has = |part: &str| text.contains(part);
    let is_read = has("While pread") || has("While reading") || has("random read");
    let is_data_file = has(".sst") || has(".blob") || has("MANIFEST");
    if text.starts_with("Corruption")
        || (mentions_device_error(text) && is_read)
        || (has("No such file or directory") && is_data_file)
    {
        return EngineError::Corrupt(format!("{context}: {text}: files are damaged or missing"));
    }
    EngineError::Storage(format!("{context}: {text}: {}", advice(text)))
}

fn advice(text: &str) -> String {
    let has = |part: &str| text.contains(part);
    if has("Read-only file system") {
        "the file system is mounted read-only (the kernel does this after disk errors: see its \
         log); mount it writable"
            .into()
    } else if has("Permission denied") || has("Operation not permitted") {
        "the files belong to another user, or the directory is not writable; chown them to the user \
         that runs MetaStore"
            .into()
    } else if has("No space left on device") || has("Disk quota exceeded") {
        "the disk is full; free or add space, then start this member again".into()
    } else if has("Too many open files") {
        "raise the open file limit (LimitNOFILE, ulimit -n)".into()
    } else if mentions_device_error(text) {
        "the disk reports errors (see the kernel's log); replace the disk".into()
    } else {
        "see the LOG file in that directory".into()
    }
}

/// Converts an error from opening a database.
pub(crate) fn open_error(directory: &Path, error: &rocksdb::Error) -> EngineError {
    let text = error.as_ref();
    if text.contains("lock file") || text.contains("lock hold by current process") {
        return EngineError::Storage(format!(
            "the database in {} is in use by another process ({error}): stop the other process, \
             or give each member its own data directory",
            directory.display()
        ));
    }
    classify(
        &format!("the database in {} cannot be opened", directory.display()),
        text,
    )
}

pub(crate) fn io_error(action: &str, path: &Path, source: std::io::Error) -> EngineError {
    EngineError::Io {
        context: format!("{action} {}", path.display()),
        source,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The scrub reads with `O_DIRECT`, and so gets the device's own error instead of `EIO`.
    #[test]
    fn a_bad_sector_is_corruption_whatever_the_device_reports() {
        for errno in [
            Errno::NODATA,
            Errno::ILSEQ,
            Errno::REMOTEIO,
            Errno::TIMEDOUT,
            Errno::NOLINK,
        ] {
            let error = std::io::Error::from(errno);
            let read = format!("IO error: While pread offset 0 len 4096: /d/7.sst: {error}");
            assert!(classify("verifying", &read).is_corruption(), "{read}");
            let write = format!("IO error: While fsync: /d/7.sst: {error}");
            assert!(!classify("flushing", &write).is_corruption(), "{write}");
        }
    }

    /// The messages are verbatim from RocksDB.
    #[test]
    fn each_error_class_has_advice() {
        for (text, expected) in [
            (
                "IO error: While open a file for appending: /d/1.log: Read-only file system",
                "mount it writable",
            ),
            (
                "IO error: While mkdir if missing: /d: Permission denied",
                "chown them to the user",
            ),
            (
                "IO error: No space left on device: While appending to file: /d/9.sst: No space left on device",
                "free or add space",
            ),
            (
                "IO error: While open a file: /d/7.sst: Too many open files",
                "LimitNOFILE",
            ),
            (
                "IO error: While fsync: /d/7.sst: Input/output error",
                "replace the disk",
            ),
            (
                "IO error: While pread offset 0 len 53: /d/7.sst: Input/output error",
                "repaired automatically",
            ),
            (
                "IO error: No such file or directory: While open a file: /d/7.sst: No such file or directory",
                "replace this member",
            ),
            (
                "Corruption: block checksum mismatch: stored = 1, computed = 2",
                "replace this member",
            ),
            ("Shutdown in progress", "see the LOG file"),
        ] {
            let advice = classify("reading", text).to_string();
            assert!(advice.contains(expected), "{text}: {advice}");
        }
    }
}
