//! Reads etcd and MetaStore snapshot files.

use std::collections::HashMap;
use std::fs::File;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail};
use metastore_etcd_format::BoltFile;
use metastore_etcd_format::digest::{self, DigestCheck};
use metastore_object_stores::artifact;
use metastore_proto::{KeyValue, encoded_field_bytes};
use metastore_revision_model::{KeyRange, Revision};
use object_store::ObjectStore;
use prost::Message;

use crate::format::Event;
use crate::selection::{Selection, State, apply};

/// The keys in the bbolt bucket `meta` that hold the compact revision.
pub const COMPACT_REVISION_KEYS: [&[u8]; 2] = [b"scheduledCompactRev", b"finishedCompactRev"];

/// Creates an unnamed temporary file, so that a killed process leaves no secrets behind.
pub fn scratch_file(directory: &Path) -> anyhow::Result<File> {
    tempfile::tempfile_in(directory)
        .with_context(|| format!("cannot create a file in {}", directory.display()))
}

/// Returns the default directory for files that outlive the process.
pub fn state_directory() -> Option<PathBuf> {
    let home = || Some(PathBuf::from(std::env::var_os("HOME")?).join(".local/state"));
    let state = std::env::var_os("XDG_STATE_HOME")
        .map(PathBuf::from)
        .or_else(home)?;
    Some(state.join("metastore-history"))
}

/// An entry of the bbolt bucket `key`: one put or deletion.
pub struct Row<'a> {
    pub revision: Revision,
    pub is_deletion: bool,
    /// The protobuf-encoded `KeyValue`. A tombstone has only the key.
    pub pair: &'a [u8],
}

impl Row<'_> {
    pub fn key(&self) -> &[u8] {
        encoded_field_bytes(self.pair, 1).unwrap_or_default()
    }

    fn event(&self) -> anyhow::Result<Event> {
        let pair = KeyValue {
            mod_revision: self.revision.main,
            ..KeyValue::decode(self.pair)?
        };
        Ok(Event {
            is_deletion: self.is_deletion,
            pair,
            previous: None,
        })
    }
}

/// A callback that receives rows.
pub type RowVisitor<'a> = dyn FnMut(Row<'_>) -> anyhow::Result<()> + 'a;

/// An open snapshot.
pub struct Snapshot {
    pub file: BoltFile,
    pub revision: i64,
    /// 0 if the store was never compacted.
    pub compact_revision: i64,
}

impl Snapshot {
    pub fn open(path: &Path) -> anyhow::Result<Self> {
        let file = File::open(path).with_context(|| format!("cannot read {}", path.display()))?;
        Self::from_file(file, path)
    }

    /// Reads an open file, which may be unnamed. `path` is only used in messages.
    pub fn from_file(file: File, path: &Path) -> anyhow::Result<Self> {
        let check = digest::check_file(&file, path)?;
        if let DigestCheck::Mismatch { .. } = check {
            bail!(
                "{} is damaged: its digest is wrong; use another copy",
                path.display()
            );
        }

        let file = BoltFile::from_file(file, path)?;
        if let DigestCheck::Absent = check {
            eprintln!(
                "{} has no digest, so damaged values cannot be detected",
                path.display()
            );
        }

        let compacted = file
            .row("meta", COMPACT_REVISION_KEYS[0])?
            .and_then(|row| Revision::from_key(&row));
        let compact_revision = compacted.map_or(0, |(revision, _)| revision.main);
        let mut snapshot = Self {
            file,
            revision: 0,
            compact_revision,
        };

        let mut revision = compact_revision.max(1);
        snapshot.rows(&mut |row| {
            revision = revision.max(row.revision.main);
            Ok(())
        })?;
        snapshot.revision = revision;
        Ok(snapshot)
    }

    /// Downloads and opens a snapshot from an object store.
    pub async fn download(
        store: &dyn ObjectStore,
        name: &str,
        age_key: Option<String>,
        scratch_dir: &Path,
    ) -> anyhow::Result<Self> {
        let file = scratch_file(scratch_dir)?;
        artifact::download(store, name.to_owned(), age_key, None, file.try_clone()?).await?;
        tokio::task::block_in_place(|| Self::from_file(file, Path::new("the snapshot")))
            .with_context(|| format!("cannot read {name}"))
    }

    /// Visits all rows in revision order.
    pub fn rows(&self, visit: &mut RowVisitor<'_>) -> anyhow::Result<()> {
        let bucket = self
            .file
            .bucket("key")
            .context("the file is not a snapshot: it has no keys")?;
        self.file.try_for_each(bucket, |key, pair| {
            let (revision, is_deletion) =
                Revision::from_key(key).context("a row of the snapshot has no revision")?;
            visit(Row {
                revision,
                is_deletion,
                pair,
            })
        })
    }

    /// Returns the selected keys at a revision.
    pub fn state(&self, selection: &Selection, revision: i64) -> anyhow::Result<State> {
        let mut state = State::new();
        self.rows(&mut |row| {
            if row.revision.main <= revision && selection.contains(row.key()) {
                apply(&mut state, &row.event()?);
            }
            Ok(())
        })?;
        Ok(state)
    }

    /// Visits a range's events with previous values, one revision at a time, from `max(first,
    /// compact_revision)`.
    pub fn revisions(
        &self,
        range: &KeyRange,
        first: i64,
        mut visit: impl FnMut(&[Event]),
    ) -> anyhow::Result<()> {
        let first = first.max(self.compact_revision);
        // Only the values of keys that change are held in memory.
        let mut values: HashMap<Vec<u8>, Option<KeyValue>> = HashMap::new();
        self.rows(&mut |row| {
            if row.revision.main >= first && range.contains(row.key()) {
                values.insert(row.key().to_vec(), None);
            }
            Ok(())
        })?;

        let mut events: Vec<Event> = Vec::new();
        self.rows(&mut |row| {
            let Some(value) = values.get_mut(row.key()) else {
                return Ok(());
            };
            if events
                .last()
                .is_some_and(|last| last.revision() != row.revision.main)
            {
                visit(&std::mem::take(&mut events));
            }

            let mut event = row.event()?;
            event.previous =
                std::mem::replace(value, (!event.is_deletion).then(|| event.pair.clone()));
            events.extend((event.revision() >= first).then_some(event));
            Ok(())
        })?;

        if !events.is_empty() {
            visit(&events);
        }
        Ok(())
    }
}
