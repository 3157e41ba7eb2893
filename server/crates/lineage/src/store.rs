//! Reads a [`Catalog`] from a backup store, and writes records to it.
//!
//! ```text
//! <namespace>/<cluster>/<ID>/<name>                  a backup's artifact
//! <namespace>/<cluster>/<ID>/<name>.manifest.json    written last, so the backup is complete
//! <namespace>/<cluster>/history/<number>/            a timeline of the archive
//! <namespace>/<cluster>/lineage/<ID>.json            a record
//! ```

use anyhow::Context as _;
use futures::{StreamExt, TryStreamExt, stream};
use object_store::path::Path;
use object_store::{ObjectMeta, ObjectStore, ObjectStoreExt};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::catalog::Catalog;
use crate::record::{Record, Source, State};

/// Appended to an artifact's name to form the name of its manifest.
pub const MANIFEST_SUFFIX: &str = ".manifest.json";
/// The archive's directory in the directory of a cluster.
pub const ARCHIVE_DIRECTORY: &str = "history";
/// The records' directory in the directory of a cluster.
pub const RECORDS_DIRECTORY: &str = "lineage";
/// The time format in the name of an archive's snapshot.
const SNAPSHOT_TIME_FORMAT: &str = "%Y%m%dT%H%M%SZ";
const MAX_CONCURRENT_FETCHES: usize = 8;

/// A timeline that has a snapshot, as far as its file names and its unencrypted files describe it.
#[derive(Clone, Debug)]
pub struct TimelineSummary {
    /// The timeline's number.
    pub number: u32,
    /// The earliest time that can be restored.
    pub from_ms: i64,
    /// The timeline has at least this. Its last minute is only in the change files.
    pub end: State,
}

/// The fields that are needed of `*.manifest.json`.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Manifest {
    revision: i64,
    size_bytes: u64,
    created_at: Option<String>,
}

/// The fields that are needed of `timeline.json`.
#[derive(Deserialize)]
struct TimelineStart {
    position: Position,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Position {
    cluster_id: u64,
}

/// The fields that are needed of `heartbeat.json`.
#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Heartbeat {
    revision: i64,
    time_ms: i64,
}

/// Reads the directory `<namespace>/<cluster>`.
///
/// # Errors
/// Fails if the store, a manifest or a record is unreadable. That is not the same as an empty
/// store.
pub async fn read_catalog(
    store: &dyn ObjectStore,
    directory: &str,
    now_ms: i64,
) -> anyhow::Result<Catalog> {
    let mut records = Vec::new();
    let records_directory = Path::from(format!("{directory}/{RECORDS_DIRECTORY}"));
    let files = store.list_with_delimiter(Some(&records_directory)).await?;
    for file in files.objects {
        if file.location.extension() == Some("json") {
            records.extend(read_json::<Record>(store, &file.location).await?);
        }
    }

    let manifests = stream::iter(list_manifests(store, directory).await?);
    let backups = manifests.map(|(artifact, file)| read_backup(store, artifact, file));
    let backups: Vec<_> = backups
        .buffered(MAX_CONCURRENT_FETCHES)
        .try_collect()
        .await?;
    let timelines = list_timelines(store, directory).await?;
    let ends = timelines.into_iter().map(|timeline| timeline.end);
    Ok(Catalog {
        records,
        states: backups.into_iter().flatten().chain(ends).collect(),
        now_ms,
    })
}

/// Writes a record into the directory `<namespace>/<cluster>`, unless it is there already.
///
/// # Errors
/// Fails if the store is unreachable or read-only.
pub async fn write_record(
    store: &dyn ObjectStore,
    directory: &str,
    record: &Record,
) -> anyhow::Result<()> {
    let id = &record.id;
    let path = Path::from(format!("{directory}/{RECORDS_DIRECTORY}/{id}.json"));
    // A bucket with a retention policy forbids overwriting.
    let stored = read_json::<Record>(store, &path).await;
    if stored.is_ok_and(|stored| stored.as_ref() == Some(record)) {
        return Ok(());
    }
    let result = store.put(&path, serde_json::to_vec_pretty(record)?.into());
    result
        .await
        .with_context(|| format!("cannot write {path}"))?;
    Ok(())
}

/// Returns the path of each complete backup's artifact in a directory, with its manifest.
///
/// # Errors
/// Fails if the store is unreadable.
pub async fn list_manifests(
    store: &dyn ObjectStore,
    directory: &str,
) -> anyhow::Result<Vec<(String, ObjectMeta)>> {
    let mut manifests = Vec::new();
    let listing = store.list_with_delimiter(Some(&directory.into())).await?;
    for directory in listing.common_prefixes {
        if let Some(ARCHIVE_DIRECTORY | RECORDS_DIRECTORY) = directory.filename() {
            continue;
        }
        for file in store.list_with_delimiter(Some(&directory)).await?.objects {
            if let Some(artifact) = file.location.as_ref().strip_suffix(MANIFEST_SUFFIX) {
                manifests.push((artifact.to_owned(), file));
            }
        }
    }
    Ok(manifests)
}

/// Returns the incarnation that wrote an artifact, which is the name of its directory.
pub fn incarnation_of(artifact: &str) -> &str {
    artifact.rsplit('/').nth(1).unwrap_or_default()
}

/// Lists the timelines of a directory's archive that can be restored, oldest first.
///
/// # Errors
/// Fails if the store is unreadable.
pub async fn list_timelines(
    store: &dyn ObjectStore,
    directory: &str,
) -> anyhow::Result<Vec<TimelineSummary>> {
    let archive = Path::from(format!("{directory}/{ARCHIVE_DIRECTORY}"));
    let mut timelines = Vec::new();
    for path in store
        .list_with_delimiter(Some(&archive))
        .await?
        .common_prefixes
    {
        if let Some(number) = path.filename().and_then(|name| name.parse().ok()) {
            timelines.extend(read_timeline(store, directory, &path, number).await?);
        }
    }
    timelines.sort_by_key(|timeline| timeline.number);
    Ok(timelines)
}

/// `None` if the timeline has no snapshot.
async fn read_timeline(
    store: &dyn ObjectStore,
    directory: &str,
    path: &Path,
    number: u32,
) -> anyhow::Result<Option<TimelineSummary>> {
    let files: Vec<_> = store.list(Some(path)).try_collect().await?;
    let mut snapshots: Vec<_> = files.iter().filter_map(parse_snapshot).collect();
    snapshots.sort_unstable();
    let (Some(&(_, from_ms, _)), Some(&(revision, time_ms, bytes))) =
        (snapshots.first(), snapshots.last())
    else {
        return Ok(None);
    };

    // Without its `timeline.json`, a timeline belongs to no known incarnation. It becomes a line of
    // its own, because it may have the newest data.
    let start = fetch(store, &format!("{path}/timeline.json").into()).await?;
    let start = start.and_then(|it| serde_json::from_slice::<TimelineStart>(&it).ok());
    let heartbeat = fetch(store, &format!("{path}/heartbeat.json").into()).await?;
    let heartbeat = heartbeat.and_then(|it| serde_json::from_slice::<Heartbeat>(&it).ok());
    let heartbeat = heartbeat.unwrap_or_default();

    let first_revisions = files.iter().filter_map(|file| {
        let (stem, _) = file.location.filename()?.split_once('.')?;
        stem.parse::<i64>().ok()
    });
    let end = State {
        incarnation: format!("{:x}", start.map_or(0, |it| it.position.cluster_id)),
        time_ms: time_ms.max(heartbeat.time_ms),
        revision: first_revisions.fold(revision.max(heartbeat.revision), i64::max),
        bytes,
        source: Source::Archive {
            directory: directory.to_owned(),
            timeline: number,
        },
    };
    Ok(Some(TimelineSummary {
        number,
        from_ms,
        end,
    }))
}

/// Returns the revision, the time and the size of a file that is named `REVISION_TIME_…`.
fn parse_snapshot(file: &ObjectMeta) -> Option<(i64, i64, u64)> {
    let mut fields = file.location.filename()?.split('_');
    let revision = fields.next()?.parse().ok()?;
    let time = jiff::civil::DateTime::strptime(SNAPSHOT_TIME_FORMAT, fields.next()?).ok()?;
    let time = jiff::tz::Offset::UTC.to_timestamp(time).ok()?;
    Some((revision, time.as_millisecond(), file.size))
}

/// `None` if the backup has been deleted since it was listed.
async fn read_backup(
    store: &dyn ObjectStore,
    artifact: String,
    file: ObjectMeta,
) -> anyhow::Result<Option<State>> {
    let Some(manifest) = read_json::<Manifest>(store, &file.location).await? else {
        return Ok(None);
    };
    let created_at = manifest.created_at.map(|it| it.parse::<jiff::Timestamp>());
    let created_at = created_at.transpose();
    let created_at = created_at.with_context(|| format!("{} is malformed", file.location))?;
    Ok(Some(State {
        incarnation: incarnation_of(&artifact).to_owned(),
        time_ms: created_at.map_or(file.last_modified.timestamp_millis(), |time| {
            time.as_millisecond()
        }),
        revision: manifest.revision,
        bytes: manifest.size_bytes,
        source: Source::Backup(artifact),
    }))
}

async fn read_json<T: DeserializeOwned>(
    store: &dyn ObjectStore,
    path: &Path,
) -> anyhow::Result<Option<T>> {
    let value = fetch(store, path).await?;
    let value = value.map(|it| serde_json::from_slice(&it)).transpose();
    value.with_context(|| format!("{path} is malformed"))
}

/// `None` if the file does not exist.
async fn fetch(store: &dyn ObjectStore, path: &Path) -> anyhow::Result<Option<Vec<u8>>> {
    match async { store.get(path).await?.bytes().await }.await {
        Ok(bytes) => Ok(Some(bytes.into())),
        Err(object_store::Error::NotFound { .. }) => Ok(None),
        Err(error) => Err(error).with_context(|| format!("cannot read {path}")),
    }
}
