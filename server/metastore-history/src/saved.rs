//! The file in which an undo saves the values that it overwrites. It has the format of an archive's
//! change file.

use std::fs::DirBuilder;
use std::io::Write;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

use anyhow::Context as _;

use crate::bucket::{decode, encode};
use crate::format::History;

/// Replaces the file atomically, with mode 0600, and syncs it.
pub fn write(path: &Path, writes: &History, encryption_key: Option<&str>) -> anyhow::Result<()> {
    let save = || {
        let directory = path.parent().context("the path has no parent directory")?;
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(directory)?;
        let mut file = tempfile::NamedTempFile::new_in(directory)?;
        file.write_all(&encode(writes, encryption_key)?)?;
        file.as_file().sync_all()?;
        file.persist(path)?;
        anyhow::Ok(metastore_disk::sync_directory(directory)?)
    };
    save().with_context(|| {
        format!(
            "cannot save the current values in {}; use another --save-dir",
            path.display()
        )
    })
}

pub fn read(path: &Path, encryption_key: Option<&str>) -> anyhow::Result<History> {
    let encoded = std::fs::read(path).with_context(|| format!("cannot read {}", path.display()))?;
    decode(&path.to_string_lossy(), &encoded, encryption_key)
}
