//! The files of an archive: their names, and how they are read and written.
//! `docs/reference/formats/history.md` describes them.

mod codec;

use std::collections::BTreeSet;
use std::sync::Arc;

use anyhow::{Context as _, bail};
use bytes::Bytes;
use futures::TryStreamExt;
use metastore_object_stores::artifact::{self, COMPRESSED_SUFFIX, ENCRYPTED_SUFFIX};
use metastore_object_stores::{check_overwrite, has_conditional_create};
use object_store::{ObjectMeta, ObjectStore, ObjectStoreExt, PutMode, PutPayload};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::format::{History, Position};
use crate::text::SECOND_MS;

/// The time format in a snapshot's name.
const TIME_FORMAT: &str = "%Y%m%dT%H%M%SZ";
const RETENTION_FILE: &str = "retention.json";

/// The content of `timeline.json`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TimelineStart {
    /// The revision before the first change.
    pub position: Position,
    /// A time at which that revision was the cluster's current revision.
    pub time_ms: i64,
    /// Why the previous timeline ended. Empty for the first timeline.
    pub reason: String,
}

/// The content of `heartbeat.json`: no change up to `time_ms` has a revision above `revision`.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Heartbeat {
    pub revision: i64,
    pub time_ms: i64,
    /// The archiver's id: a random number that is stored in its local spool directory.
    pub archiver: u32,
    /// After this time, that archiver is considered dead.
    pub expires_ms: i64,
}

/// The content of `retention.json`.
#[derive(Serialize, Deserialize)]
struct Retention {
    milliseconds: i64,
}

/// A change file in the bucket. A *merged* file combines several smaller ones, and is stored under
/// `hours/`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangeFile {
    pub first_revision: i64,
    pub is_merged: bool,
    pub name: String,
    pub bytes: u64,
    pub written_ms: i64,
}

/// A snapshot file in the bucket.
#[derive(Clone, Debug)]
pub struct SnapshotFile {
    pub revision: i64,
    pub time_ms: i64,
    /// Identifies the cluster's auth state and the `age` encryption keys at the time of the
    /// snapshot.
    pub access_version: String,
    pub name: String,
    pub bytes: u64,
}

/// The error for a file that is damaged, or encrypted with another key.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct UnreadableFile {
    message: String,
    pub is_wrong_key: bool,
}

/// The bucket or directory of an archive.
#[derive(Clone)]
pub struct Bucket {
    pub store: Arc<dyn ObjectStore>,
    /// The contents of `--age-key-file`. If set, new files are encrypted.
    pub age_key: Option<String>,
}

impl Bucket {
    /// Returns the file name extension of new files.
    pub fn extension(&self) -> String {
        extension(self.age_key.as_deref())
    }

    /// Returns a fingerprint of the set of `age` encryption keys, which reveals nothing about them.
    pub fn age_keys_fingerprint(&self) -> String {
        let lines = self
            .age_key
            .iter()
            .flat_map(|age_key| age_key.lines())
            .map(str::trim);
        let keys: BTreeSet<_> = lines
            .filter(|line| !line.is_empty() && !line.starts_with('#'))
            .collect();
        let digest = Sha256::digest(Vec::from_iter(keys).join("\n"));
        format!(
            "keys-{:02x}{:02x}{:02x}{:02x}",
            digest[0], digest[1], digest[2], digest[3]
        )
    }

    pub fn change_file_name(&self, timeline: u32, is_merged: bool, first_revision: i64) -> String {
        let directory = if is_merged { "hours" } else { "changes" };
        format!(
            "{timeline:06}/{directory}/{first_revision:019}{}",
            self.extension()
        )
    }

    pub fn snapshot_name(
        &self,
        timeline: u32,
        revision: i64,
        time_ms: i64,
        access_version: &str,
    ) -> anyhow::Result<String> {
        let time =
            jiff::Timestamp::from_millisecond(time_ms + SECOND_MS - 1)?.strftime(TIME_FORMAT);
        let extension = self.extension();
        Ok(format!(
            "{timeline:06}/snapshots/{revision:019}_{time}_{access_version}.db{extension}"
        ))
    }

    pub fn encode(&self, history: &History) -> anyhow::Result<Bytes> {
        encode(history, self.age_key.as_deref())
    }

    pub fn decode(&self, name: &str, encoded: &[u8]) -> anyhow::Result<History> {
        decode(name, encoded, self.age_key.as_deref())
    }

    /// Fetches a file. `None` if it does not exist.
    pub async fn fetch(&self, name: &str) -> anyhow::Result<Option<Bytes>> {
        match async { self.store.get(&name.into()).await?.bytes().await }.await {
            Ok(bytes) => Ok(Some(bytes)),
            Err(object_store::Error::NotFound { .. }) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    pub async fn read(&self, name: &str) -> anyhow::Result<Option<History>> {
        self.fetch(name)
            .await?
            .map(|encoded| self.decode(name, &encoded))
            .transpose()
    }

    /// Creates a file, unless it exists. Returns whether it was created.
    pub async fn create(&self, name: &str, content: Bytes) -> anyhow::Result<bool> {
        match self
            .store
            .put_opts(&name.into(), content.into(), PutMode::Create.into())
            .await
        {
            Ok(_) => Ok(true),
            Err(object_store::Error::AlreadyExists { .. }) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    pub async fn delete(&self, name: &str) -> anyhow::Result<()> {
        match self.store.delete(&name.into()).await {
            Ok(()) | Err(object_store::Error::NotFound { .. }) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Reads a JSON file. `None` if it is missing or damaged.
    async fn read_json<T: DeserializeOwned>(&self, name: &str) -> anyhow::Result<Option<T>> {
        Ok(self
            .fetch(name)
            .await?
            .and_then(|content| serde_json::from_slice(&content).ok()))
    }

    pub async fn timeline_start(&self, timeline: u32) -> anyhow::Result<Option<TimelineStart>> {
        self.read_json(&format!("{timeline:06}/timeline.json"))
            .await
    }

    /// Whether the timeline has a `timeline.json` that cannot be decoded.
    pub async fn is_timeline_start_damaged(&self, timeline: u32) -> anyhow::Result<bool> {
        let content = self.fetch(&format!("{timeline:06}/timeline.json")).await?;
        Ok(content
            .is_some_and(|content| serde_json::from_slice::<TimelineStart>(&content).is_err()))
    }

    /// Starts a timeline, unless its number is taken. Returns whether it was created.
    pub async fn create_timeline(
        &self,
        timeline: u32,
        start: &TimelineStart,
    ) -> anyhow::Result<bool> {
        let content = serde_json::to_vec_pretty(start)?;
        self.create(&format!("{timeline:06}/timeline.json"), content.into())
            .await
    }

    pub async fn heartbeat(&self, timeline: u32) -> anyhow::Result<Option<Heartbeat>> {
        self.read_json(&format!("{timeline:06}/heartbeat.json"))
            .await
    }

    pub async fn write_heartbeat(&self, timeline: u32, heartbeat: Heartbeat) -> anyhow::Result<()> {
        let name = format!("{timeline:06}/heartbeat.json");
        self.store
            .put(&name.into(), serde_json::to_vec(&heartbeat)?.into())
            .await?;
        Ok(())
    }

    /// Returns the stored retention, if any. A corrupt file means unlimited retention, so that
    /// nothing is deleted.
    pub async fn retention_ms(&self) -> anyhow::Result<Option<i64>> {
        let parse = |content: Bytes| {
            serde_json::from_slice(&content)
                .map_or(i64::MAX, |retention: Retention| retention.milliseconds)
        };
        Ok(self.fetch(RETENTION_FILE).await?.map(parse))
    }

    pub async fn write_retention(&self, milliseconds: i64) -> anyhow::Result<()> {
        let content = serde_json::to_vec(&Retention { milliseconds })?;
        self.store
            .put(&RETENTION_FILE.into(), content.into())
            .await?;
        Ok(())
    }

    /// Whether the object store supports conditional creates, which are required to run two
    /// archivers. Fails if it does not permit overwriting, which `heartbeat.json` needs: the archiver
    /// should say so when it starts, and not stop at its second heartbeat.
    pub async fn has_conditional_create(&self) -> anyhow::Result<bool> {
        let path = "README".into();
        let content = PutPayload::from_static(b"metastore-history archive writes here\n");
        check_overwrite(&*self.store, &path, content.clone()).await?;
        has_conditional_create(&*self.store, &path, content).await
    }

    /// Returns the numbers of the timelines, oldest first.
    pub async fn timeline_numbers(&self) -> anyhow::Result<Vec<u32>> {
        let listing = self
            .store
            .list_with_delimiter(None)
            .await
            .context("cannot list the archive")?;
        let names = listing
            .common_prefixes
            .iter()
            .filter_map(|directory| directory.filename());
        let mut numbers: Vec<u32> = names
            .filter(|name| name.len() == 6)
            .filter_map(|name| name.parse().ok())
            .collect();
        numbers.sort_unstable();
        Ok(numbers)
    }

    /// Returns a timeline's change files and snapshots, each sorted by revision.
    pub async fn files(
        &self,
        timeline: u32,
    ) -> anyhow::Result<(Vec<ChangeFile>, Vec<SnapshotFile>)> {
        let directory = format!("{timeline:06}").into();
        let objects: Vec<_> = self.store.list(Some(&directory)).try_collect().await?;
        let mut changes: Vec<_> = objects.iter().filter_map(change_file).collect();
        changes.sort_by_key(|file| (file.first_revision, !file.is_merged));
        let mut snapshots: Vec<_> = objects.iter().filter_map(snapshot_file).collect();
        snapshots.sort_by_key(|file| (file.revision, file.time_ms));
        Ok((changes, snapshots))
    }
}

/// Returns the file name extension, which depends on whether files are encrypted.
pub fn extension(age_key: Option<&str>) -> String {
    format!(
        "{COMPRESSED_SUFFIX}{}",
        if age_key.is_some() {
            ENCRYPTED_SUFFIX
        } else {
            ""
        }
    )
}

/// Compresses and encrypts a file.
pub fn encode(history: &History, age_key: Option<&str>) -> anyhow::Result<Bytes> {
    tokio::task::block_in_place(|| {
        let write = |plain: &mut dyn std::io::Write| codec::write(history, plain);
        Ok(artifact::write_with(&extension(age_key), age_key, Vec::new(), write)?.into())
    })
}

/// Decrypts and decompresses a file.
///
/// # Errors
/// [`UnreadableFile`] if the file is damaged or the key is wrong; callers may skip the file.
/// Any other error means that no key was given.
pub fn decode(name: &str, encoded: &[u8], age_key: Option<&str>) -> anyhow::Result<History> {
    if name.ends_with(ENCRYPTED_SUFFIX) && age_key.is_none() {
        bail!("the archive is encrypted; use --age-key-file");
    }
    let history = tokio::task::block_in_place(|| {
        let history = codec::read(artifact::reader(encoded, name, age_key)?)?;
        anyhow::ensure!(history.base.revision > 0, "the file is empty");
        Ok(history)
    });
    Ok(history.map_err(|error| UnreadableFile {
        message: format!("cannot read {name}: {error:#}"),
        is_wrong_key: error.is::<artifact::WrongDecryptionKey>(),
    })?)
}

fn directory_and_stem(object: &ObjectMeta) -> Option<(&str, &str)> {
    let (_, name) = object.location.as_ref().split_once('/')?;
    let (directory, name) = name.split_once('/')?;
    let name = name
        .strip_suffix(ENCRYPTED_SUFFIX)
        .unwrap_or(name)
        .strip_suffix(COMPRESSED_SUFFIX)?;
    Some((directory, name))
}

fn change_file(object: &ObjectMeta) -> Option<ChangeFile> {
    let (directory, name) = directory_and_stem(object)
        .filter(|(directory, _)| ["changes", "hours"].contains(directory))?;
    Some(ChangeFile {
        first_revision: name.parse().ok()?,
        is_merged: directory == "hours",
        name: object.location.to_string(),
        bytes: object.size,
        written_ms: object.last_modified.timestamp_millis(),
    })
}

fn snapshot_file(object: &ObjectMeta) -> Option<SnapshotFile> {
    let (_, name) =
        directory_and_stem(object).filter(|(directory, _)| *directory == "snapshots")?;
    let mut fields = name.strip_suffix(".db")?.split('_');
    let revision = fields.next()?.parse().ok()?;
    let time = jiff::civil::DateTime::strptime(TIME_FORMAT, fields.next()?).ok()?;
    Some(SnapshotFile {
        revision,
        time_ms: jiff::tz::Offset::UTC
            .to_timestamp(time)
            .ok()?
            .as_millisecond(),
        access_version: fields.next()?.to_owned(),
        name: object.location.to_string(),
        bytes: object.size,
    })
}
