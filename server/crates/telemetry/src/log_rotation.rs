//! Log file rotation: `--enable-log-rotation`.
//!
//! File names, limits and the meaning of a zero limit match lumberjack, which etcd uses: backups
//! are `name-<time>.log` next to `name.log`, and the oldest are removed first. Times in names are
//! UTC.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, SystemTime};

use flate2::Compression;
use flate2::write::GzEncoder;
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::{Map, Value};

use super::timestamp::timestamp;

/// An invalid `--log-rotation-config-json`. Report it as a usage error.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum RotationError {
    #[error("invalid log rotation config: {0}")]
    Invalid(serde_json::Error),
    #[error("improperly formatted log rotation config: {0}")]
    Malformed(serde_json::Error),
}

/// The default file size, as in lumberjack.
const DEFAULT_MAX_SIZE_MEGABYTES: u64 = 100;
const MEGABYTE: u64 = 1024 * 1024;
const DAY: Duration = Duration::from_secs(24 * 60 * 60);
const GZIP_SUFFIX: &str = ".gz";
/// The timestamp in a backup's name, with 0 for each digit.
const TIMESTAMP_PATTERN: &str = "0000-00-00T00-00-00.000";

/// `--log-rotation-config-json`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct RotationOptions {
    /// Size in megabytes at which the file is rotated. 0 selects the default of 100.
    #[serde(rename = "maxsize")]
    pub max_size_megabytes: u64,
    /// Days after which backups are removed. 0 disables the age limit.
    #[serde(rename = "maxage")]
    pub max_age_days: u64,
    /// Backups to keep. 0 keeps all of them.
    #[serde(rename = "maxbackups")]
    pub max_backups: usize,
    /// Accepted for compatibility but ignored: timestamps in file names are always UTC.
    pub localtime: bool,
    /// Whether backups are compressed.
    pub compress: bool,
}

impl RotationOptions {
    /// Parses the option.
    ///
    /// # Errors
    /// [`RotationError::Malformed`] for bad JSON, or [`RotationError::Invalid`] for a wrong type.
    /// Fix the option.
    pub fn parse(text: &str) -> Result<Self, RotationError> {
        let to_error = |error: serde_json::Error| match error.classify() {
            serde_json::error::Category::Data => RotationError::Invalid(error),
            _ => RotationError::Malformed(error),
        };
        let fields: Map<String, Value> = serde_json::from_str(text).map_err(to_error)?;

        // Go's JSON decoder ignores the case of keys, and skips `null`. lumberjack treats a
        // negative age or count as no limit.
        let fields = fields
            .into_iter()
            .filter(|(_, value)| !value.is_null() && value.as_i64().is_none_or(|it| it >= 0))
            .map(|(key, value)| (key.to_ascii_lowercase(), value));
        serde_json::from_value(Value::Object(fields.collect())).map_err(to_error)
    }

    fn max_size_bytes(&self) -> u64 {
        let megabytes = match self.max_size_megabytes {
            0 => DEFAULT_MAX_SIZE_MEGABYTES,
            size => size,
        };
        megabytes.saturating_mul(MEGABYTE)
    }
}

/// A log file that is rotated when it reaches its size limit.
pub(super) struct RotatingFile {
    files: Arc<LogFiles>,
    current: Mutex<ActiveFile>,
}

struct ActiveFile {
    file: File,
    bytes: u64,
}

impl RotatingFile {
    /// Opens the file, or creates it and its directory.
    pub(super) fn open(path: &Path, options: RotationOptions) -> io::Result<Self> {
        if let Some(directory) = path.parent() {
            fs::create_dir_all(directory)?;
        }
        let log_file = Self {
            current: Mutex::new(ActiveFile::open(path)?),
            files: Arc::new(LogFiles {
                path: path.to_owned(),
                options,
                cleanup_lock: Mutex::new(()),
            }),
        };
        log_file.files.spawn_cleanup();
        Ok(log_file)
    }

    /// Appends a line, which is never split between two files.
    pub(super) fn write(&self, line: &[u8]) -> io::Result<()> {
        let LogFiles { path, options, .. } = &*self.files;
        let mut current = self.current.lock();
        if current.bytes > 0 && current.bytes + line.len() as u64 > options.max_size_bytes() {
            match fs::rename(path, self.files.backup_path(SystemTime::now())) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
            let previous = std::mem::replace(&mut *current, ActiveFile::open(path)?);
            // Preserve the file mode (best effort), since the umask is tightened after the log is
            // first opened.
            let _ = previous
                .file
                .metadata()
                .and_then(|old| fs::set_permissions(path, old.permissions()));
            self.files.spawn_cleanup();
        }
        current.bytes += line.len() as u64;
        current.file.write_all(line)
    }
}

struct LogFiles {
    path: PathBuf,
    options: RotationOptions,
    cleanup_lock: Mutex<()>,
}

impl LogFiles {
    /// Returns the file stem, and the extension including its dot.
    fn name_parts(&self) -> (String, String) {
        let part = |part: Option<&std::ffi::OsStr>| {
            part.map_or(String::new(), |part| part.to_string_lossy().into_owned())
        };
        let extension = part(self.path.extension());
        let dot = if extension.is_empty() { "" } else { "." };
        (part(self.path.file_stem()), format!("{dot}{extension}"))
    }

    fn backup_path(&self, now: SystemTime) -> PathBuf {
        let (stem, extension) = self.name_parts();
        let time = timestamp(now)[..TIMESTAMP_PATTERN.len()].replace(':', "-");
        self.path
            .with_file_name(format!("{stem}-{time}{extension}"))
    }

    /// Lists the backups, newest first.
    fn backups(&self) -> Vec<PathBuf> {
        let (stem, extension) = self.name_parts();
        let directory = match self.path.parent() {
            Some(parent) if !parent.as_os_str().is_empty() => parent,
            _ => Path::new("."),
        };
        let mut paths: Vec<_> = fs::read_dir(directory)
            .into_iter()
            .flatten()
            .flatten()
            .filter(|entry| {
                let name = entry.file_name().to_string_lossy().into_owned();
                let uncompressed_name = name.strip_suffix(GZIP_SUFFIX).unwrap_or(&name);
                uncompressed_name
                    .strip_prefix(&format!("{stem}-"))
                    .and_then(|rest| rest.strip_suffix(&extension))
                    .is_some_and(is_timestamp)
            })
            .map(|entry| entry.path())
            .collect();
        paths.sort_by(|left, right| right.cmp(left));
        paths
    }

    /// Cleans up on its own thread, because compression is slow and logging must not block.
    fn spawn_cleanup(self: &Arc<Self>) {
        let Self { options, .. } = &**self;
        if options.max_backups == 0 && options.max_age_days == 0 && !options.compress {
            return;
        }
        let files = Arc::clone(self);
        // If the thread cannot start, the files stay until the next rotation.
        let _ = thread::Builder::new()
            .name("log-clean-up".to_owned())
            .spawn(move || files.clean_up());
    }

    /// Removes and compresses backups. Failures are retried at the next rotation: a full log
    /// directory must not stop a member.
    fn clean_up(&self) {
        let _guard = self.cleanup_lock.lock();
        let days = u32::try_from(self.options.max_age_days).unwrap_or(u32::MAX);
        let cutoff = SystemTime::now().checked_sub(DAY.saturating_mul(days));
        for (position, path) in self.backups().into_iter().enumerate() {
            let too_many = self.options.max_backups > 0 && position >= self.options.max_backups;
            let too_old = days > 0
                && fs::metadata(&path)
                    .and_then(|metadata| metadata.modified())
                    .is_ok_and(|modified| cutoff.is_some_and(|cutoff| modified < cutoff));
            if too_many || too_old {
                let _ = fs::remove_file(&path);
            } else if self.options.compress && !path.to_string_lossy().ends_with(GZIP_SUFFIX) {
                let _ = compress(&path);
            }
        }
    }
}

impl ActiveFile {
    fn open(path: &Path) -> io::Result<Self> {
        let file = OpenOptions::new().create(true).append(true).open(path)?;
        let bytes = file.metadata()?.len();
        Ok(Self { file, bytes })
    }
}

fn is_timestamp(text: &str) -> bool {
    text.replace(|character: char| character.is_ascii_digit(), "0") == TIMESTAMP_PATTERN
}

fn compress(path: &Path) -> io::Result<()> {
    let mut target = path.as_os_str().to_owned();
    target.push(GZIP_SUFFIX);
    let mut encoder = GzEncoder::new(File::create(&target)?, Compression::default());
    io::copy(&mut File::open(path)?, &mut encoder)?;
    encoder.finish()?.sync_all()?;
    fs::remove_file(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_files_are_rotated_and_old_backups_removed() {
        let directory = tempfile::tempdir().expect("temporary files can be written");
        let path = directory.path().join("sub").join("server.log");
        let options = RotationOptions {
            max_size_megabytes: 1,
            max_backups: 2,
            compress: true,
            ..RotationOptions::default()
        };
        let file = RotatingFile::open(&path, options).expect("the directory is created");

        let line = vec![b'x'; 700 * 1024];
        for _ in 0..5 {
            file.write(&line).expect("the write succeeds");
            // Backup names have millisecond resolution, so wait until the next name differs.
            std::thread::sleep(Duration::from_millis(5));
        }

        let unrelated = path.with_file_name(format!("server-{}.log", "0".repeat(23)));
        fs::write(&unrelated, "").expect("the directory exists");
        file.files.clean_up();
        assert!(unrelated.exists());

        let backups = file.files.backups();
        assert_eq!(backups.len(), 2, "{backups:?}");
        assert!(
            backups
                .iter()
                .all(|path| path.to_string_lossy().ends_with(".log.gz")),
            "{backups:?}"
        );
        let current = fs::metadata(&path).expect("the log exists").len();
        assert_eq!(current, line.len() as u64);

        fs::remove_file(&path).expect("the log exists");
        file.write(&line).expect("a deleted file is recreated");
        drop(file);
        let reopened = RotatingFile::open(&path, RotationOptions::default()).expect("reopen");
        assert_eq!(
            reopened.current.lock().bytes,
            current,
            "reopening does not truncate"
        );
    }

    #[test]
    fn config_parsing_matches_etcd() {
        let parsed = RotationOptions::parse(r#"{"maxsize": 7, "maxbackups": 3}"#);
        assert_eq!(
            parsed.ok(),
            Some(RotationOptions {
                max_size_megabytes: 7,
                max_backups: 3,
                ..RotationOptions::default()
            })
        );
        let wrong_type = RotationOptions::parse(r#"{"maxsize": true}"#).expect_err("wrong type");
        assert!(
            wrong_type
                .to_string()
                .starts_with("invalid log rotation config"),
            "{wrong_type}"
        );
        let malformed = RotationOptions::parse("{\"maxsize\"").expect_err("invalid JSON");
        assert!(
            malformed.to_string().starts_with("improperly formatted"),
            "{malformed}"
        );
    }
}
