//! Small metadata files: a JSON object with a `checksum` field, stored twice.
//!
//! The second file is `<name>.copy`. It is written last, so it is never newer than the primary
//! file.

use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

const CHECKSUM: &str = "checksum";

fn copy_path(path: &Path) -> PathBuf {
    with_suffix(path, ".copy")
}

fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut path = path.as_os_str().to_owned();
    path.push(suffix);
    path.into()
}

/// Checksums the keys and values, but not their order or whitespace.
fn checksum(object: &Value) -> u32 {
    let mut object = object.clone();
    object.sort_all_objects();
    crc32c::crc32c(object.to_string().as_bytes())
}

fn decode<T: DeserializeOwned>(bytes: &[u8]) -> serde_json::Result<T> {
    let mut object: Value = serde_json::from_slice(bytes)?;
    let stored = object
        .as_object_mut()
        .and_then(|fields| fields.remove(CHECKSUM));
    if stored != Some(checksum(&object).into()) {
        return Err(serde::de::Error::custom("checksum mismatch"));
    }
    serde_json::from_value(object)
}

/// Whether the file or its copy exists.
pub(crate) fn exists(path: &Path) -> bool {
    path.exists() || copy_path(path).exists()
}

/// Reads the file or its copy without repairing either. Returns `None` if neither is intact.
pub(crate) fn peek<T: DeserializeOwned>(path: &Path) -> Option<T> {
    [path, &copy_path(path)]
        .into_iter()
        .find_map(|file| decode(&fs::read(file).ok()?).ok())
}

/// Reads the file, falling back to its copy, and repairs whichever is damaged. Returns `None` if
/// neither exists.
///
/// Must not run concurrently with a write.
///
/// # Errors
/// `InvalidData` if neither is intact, or `PermissionDenied` if the file is not readable. Do not
/// treat it as missing.
pub(crate) fn read<T: Serialize + DeserializeOwned>(path: &Path) -> io::Result<Option<T>> {
    let primary = fs::read(path);
    let copy = fs::read(copy_path(path));
    let is_missing = |file: &io::Result<Vec<u8>>| {
        file.as_ref()
            .is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
    };
    let decode_file = |file: &io::Result<Vec<u8>>| {
        file.as_deref()
            .map_err(serde::de::Error::custom)
            .and_then(decode::<T>)
    };

    let value = match (decode_file(&primary), decode_file(&copy)) {
        (Ok(value), Ok(_)) if primary.as_ref().ok() == copy.as_ref().ok() => {
            return Ok(Some(value));
        }
        (Ok(value), _) => value,
        (Err(reason), Ok(value)) => {
            tracing::warn!(
                file = %path.display(),
                %reason,
                "a metadata file is unreadable or damaged; restoring it from the .copy file next \
                 to it"
            );
            value
        }
        _ if is_missing(&primary) && is_missing(&copy) => return Ok(None),
        (Err(reason), Err(_)) => {
            return Err(match primary {
                Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                    with_path(&error, "read", path)
                }
                _ => io::Error::new(
                    io::ErrorKind::InvalidData,
                    format!(
                        "{} is damaged ({reason}), and has no intact copy",
                        path.display()
                    ),
                ),
            });
        }
    };

    // Not fatal: the disk may be read-only or full, and we have the value.
    if let Err(error) = write(path, &value) {
        tracing::warn!(%error, "cannot rewrite a metadata file");
    }
    Ok(Some(value))
}

/// Replaces the file and its copy, each atomically and durably.
pub(crate) fn write(path: &Path, value: &impl Serialize) -> io::Result<()> {
    let mut object = serde_json::to_value(value)?;
    object[CHECKSUM] = checksum(&object).into();
    let bytes = serde_json::to_vec_pretty(&object)?;
    for target in [path, &copy_path(path)] {
        replace(target, &bytes).map_err(|error| with_path(&error, "write", target))?;
    }
    Ok(())
}

/// Replaces a file atomically and durably.
pub(crate) fn replace(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let temporary = with_suffix(path, ".tmp");
    let mut options = fs::OpenOptions::new();
    let mut file = options
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o600)
        .open(&temporary)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    metastore_disk::durable_rename(&temporary, path)
}

fn with_path(error: &io::Error, verb: &str, path: &Path) -> io::Error {
    io::Error::new(error.kind(), format!("{verb} {}: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    type Numbers = BTreeMap<String, u64>;

    #[test]
    fn a_flipped_bit_never_yields_a_wrong_value() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("file");
        let value = Numbers::from([("id".into(), 1_234_567)]);
        write(&path, &value).unwrap();
        let intact = fs::read(&path).unwrap();
        for bit in 0..intact.len() * 8 {
            let mut bytes = intact.clone();
            bytes[bit / 8] ^= 1 << (bit % 8);
            assert!(
                decode::<Numbers>(&bytes)
                    .ok()
                    .is_none_or(|read| read == value),
                "bit {bit}"
            );
        }
    }

    #[test]
    fn either_file_restores_the_other() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("file");
        let value = Numbers::from([("id".into(), 7)]);
        let read = || read::<Numbers>(&path);
        assert_eq!(read().unwrap(), None);
        write(&path, &value).unwrap();
        for damaged in [&path, &copy_path(&path), &path] {
            fs::write(damaged, r#"{"id":8}"#).unwrap();
            assert_eq!(read().unwrap().as_ref(), Some(&value));
            fs::remove_file(damaged).unwrap();
            assert_eq!(read().unwrap().as_ref(), Some(&value));
        }
        fs::write(&path, r#"{"id":8}"#).unwrap();
        fs::write(copy_path(&path), "").unwrap();
        assert_eq!(read().unwrap_err().kind(), io::ErrorKind::InvalidData);
    }
}
