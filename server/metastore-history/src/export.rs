//! `export`: writes the archived state at a point in time to an etcd snapshot file.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fs::File;
use std::io::{BufRead, BufReader, BufWriter, Read, Seek, Write};
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context as _, ensure};
use metastore_etcd_format::key_groups::{KeyGroups, Record};
use metastore_etcd_format::{BoltBuilder, Layout, PageSink};
use metastore_proto::{KeyValue, human_bytes};
use metastore_revision_model::Revision;
use parking_lot::Mutex;
use prost::Message;
use serde::Serialize;
use sha2::{Digest, Sha256};

use crate::bucket::Bucket;
use crate::format::{History, Lease};
use crate::lines::{self, Wanted};
use crate::progress::ProgressReporter;
use crate::snapshot::{COMPACT_REVISION_KEYS, Row, RowVisitor, Snapshot, scratch_file};
use crate::text::RestorePoint;
use crate::timeline::{Timeline, locate};

const BUFFER_BYTES: usize = 1 << 20;
/// The TTL of a lease that the archiver could not look up.
const UNKNOWN_TTL_SECONDS: i64 = 3600;
/// The TTL of a lease that had already expired when it was looked up. The server rounds it up to
/// the minimum TTL.
const EXPIRED_TTL_SECONDS: i64 = 1;

/// The flags of `export`.
#[derive(clap::Args)]
pub struct Flags {
    /// The snapshot file to write. An existing one is replaced
    file: PathBuf,
    /// Location of the archive (as passed to `archive --to`)
    #[arg(long, value_name = "LOCATION")]
    pub from: String,
    /// The restore point: a revision, a time such as 2026-12-20T12:00:00Z, or an age such as 2h
    /// [default: the newest restore point]
    #[arg(long, value_name = "WHEN")]
    at: Option<RestorePoint>,
    /// Read only this timeline. A timeline is a part of the archive without a gap; `status` lists
    /// them [default: the newest that has the restore point]
    #[arg(long, value_name = "NUMBER")]
    timeline: Option<u32>,
    /// In an archive that several clusters share, read only the timelines of the cluster with this
    /// hexadecimal ID, and of the clusters that it has replaced [default: the only line of such
    /// clusters]
    #[arg(long, value_name = "ID", conflicts_with = "timeline")]
    cluster_id: Option<String>,
    /// Compact only up to this revision. To compare HashKV with a cluster, use its compact
    /// revision [default: the restore point]
    #[arg(
        long,
        value_name = "REVISION",
        allow_negative_numbers = true,
        conflicts_with = "without"
    )]
    compact_revision: Option<i64>,
    /// Exclude the keys with this prefix; may be repeated. This bumps the file's revision by one
    #[arg(long, value_name = "PREFIX")]
    without: Vec<std::ffi::OsString>,
}

#[derive(Serialize)]
pub struct ExportSummary {
    revision: i64,
    timeline: u32,
    bytes: u64,
    #[serde(skip)]
    pub text: String,
}

pub async fn run(
    flags: Flags,
    bucket: &Bucket,
    scratch_dir: &Path,
) -> anyhow::Result<ExportSummary> {
    ensure!(
        flags.without.iter().all(|prefix| !prefix.is_empty()),
        "--without has an empty prefix, which would exclude every key"
    );
    let mut output = create_output(&flags.file)?;

    let step = Arc::new(Mutex::new("Listing the archive".to_owned()));
    let set_step = |text: String| *step.lock() = text;
    let _progress = ProgressReporter::start({
        let step = step.clone();
        move || step.lock().clone()
    });

    let timelines = open_timelines(&flags, bucket).await?;
    let (timeline, revision) = locate(&timelines, flags.at).await?;
    let time_ms = if let Some(RestorePoint::TimeMs(time_ms)) = flags.at {
        Some(time_ms)
    } else {
        None
    };

    set_step("Downloading the snapshot".to_owned());
    let snapshot = timeline.download(revision, time_ms, scratch_dir).await?;
    let compact_revision = flags
        .compact_revision
        .unwrap_or(revision)
        .max(snapshot.compact_revision);
    ensure!(
        compact_revision <= revision,
        "--compact-revision is after the restore point, revision {revision}"
    );

    let mut ttls = HashMap::new();
    let mut changes = BufWriter::with_capacity(BUFFER_BYTES, scratch_file(scratch_dir)?);
    let save = |history: History| {
        set_step(format!(
            "Reading changes: revision {} of {revision}",
            history.last_revision()
        ));
        for Lease { id, ttl } in &history.leases {
            let known_ttl = ttls.entry(*id).or_insert(0);
            *known_ttl = if *ttl > 0 { *ttl } else { *known_ttl };
        }
        Ok(write_rows(&history, &mut changes)?)
    };
    timeline.read(snapshot.revision, revision, save).await?;
    let changes = changes
        .into_inner()
        .map_err(std::io::IntoInnerError::into_error)?;

    // Excluding keys makes the data differ from the history at this revision. Bump the revision, so
    // that no archiver mistakes the restored cluster for a continuation of the history.
    let revision_bump = i64::from(!flags.without.is_empty());
    let revision = revision + revision_bump;
    let compact_revision = compact_revision + revision_bump;
    let excluded_prefixes = flags
        .without
        .into_iter()
        .map(OsStringExt::into_vec)
        .collect();

    let mut store = Store {
        snapshot,
        changes,
        compact_revision,
        excluded_prefixes,
        retained: Vec::new(),
        leases: BTreeMap::new(),
    };

    let bytes = tokio::task::block_in_place(|| {
        set_step("Compacting".to_owned());
        store.compact(&ttls, scratch_dir)?;
        store.write_to(output.as_file_mut(), set_step)
    });

    let path = flags.file.display();
    let bytes = bytes.with_context(|| format!("cannot write {path}"))?;
    output
        .persist(&flags.file)
        .with_context(|| format!("cannot write {path}"))?;
    metastore_disk::sync_parent(&flags.file).with_context(|| format!("cannot write {path}"))?;
    let text = format!(
        "{path}: revision {revision} of timeline {}, {}",
        timeline.number,
        human_bytes(bytes)
    );
    Ok(ExportSummary {
        revision,
        timeline: timeline.number,
        bytes,
        text,
    })
}

/// Creates the temporary file that will replace `path`.
fn create_output(path: &Path) -> anyhow::Result<tempfile::NamedTempFile> {
    // The output is renamed into place, which would destroy a symlink or a device node at that
    // path.
    ensure!(
        path.symlink_metadata()
            .map_or(true, |metadata| metadata.is_file()),
        "{} is not a regular file; use another name",
        path.display()
    );

    let directory = path
        .parent()
        .filter(|directory| !directory.as_os_str().is_empty());
    let output = tempfile::NamedTempFile::new_in(directory.unwrap_or(Path::new(".")));
    output.with_context(|| format!("cannot write {}", path.display()))
}

/// Opens the timelines in which to look for the restore point.
async fn open_timelines(flags: &Flags, bucket: &Bucket) -> anyhow::Result<Vec<Timeline>> {
    let wanted = match (flags.timeline, &flags.cluster_id) {
        (Some(number), _) => Wanted::Timeline(number),
        (None, Some(id)) => Wanted::ClusterId(id),
        (None, None) => Wanted::OnlyLine,
    };
    let mut timelines = lines::open_timelines(&flags.from, bucket, wanted).await?;
    // Skip new timelines that have no snapshot: the cluster may have been lost before the archiver
    // could take one.
    while flags.at.is_none()
        && timelines.len() > 1
        && let Some(last) = timelines.pop_if(|last| last.snapshots.is_empty())
    {
        eprintln!(
            "timeline {} has no snapshot yet, so the newest restore point is in an earlier timeline",
            last.number
        );
    }

    Ok(timelines)
}

/// Appends a change file's events as bbolt rows: the encoded revision and the key-value pair, both
/// length-prefixed.
fn write_rows(history: &History, output: &mut impl Write) -> std::io::Result<()> {
    let mut revision = Revision::NONE;
    for event in history.events() {
        let sub = if event.revision() == revision.main {
            revision.sub + 1
        } else {
            0
        };
        revision = Revision::new(event.revision(), sub);
        let pair = if event.is_deletion {
            KeyValue {
                key: event.pair.key.clone(),
                ..KeyValue::default()
            }
            .encode_to_vec()
        } else {
            event.pair.encode_to_vec()
        };
        for part in [revision.to_key(event.is_deletion).as_bytes(), &pair] {
            output.write_all(&part.len().to_ne_bytes())?;
            output.write_all(part)?;
        }
    }
    Ok(())
}

/// A snapshot and the changes after it.
struct Store {
    snapshot: Snapshot,
    /// A temporary file written by [`write_rows`].
    changes: File,
    compact_revision: i64,
    excluded_prefixes: Vec<Vec<u8>>,
    /// Whether each row up to the compact revision survives the compaction.
    retained: Vec<bool>,
    /// The rows of the bbolt bucket `lease`.
    leases: BTreeMap<Vec<u8>, Vec<u8>>,
}

impl Store {
    /// Writes the database followed by its digest, and returns the size of the file.
    fn write_to(&self, output: &mut File, set_step: impl Fn(String)) -> anyhow::Result<u64> {
        let layout = self.build(BoltBuilder::measure())?;
        let mut digest = Sha256::new();
        let mut file = BufWriter::with_capacity(BUFFER_BYTES, output);
        let mut written = 0;
        let sink = |pages: &[u8]| {
            written += pages.len() as u64;
            set_step(format!("Writing the file: {}", human_bytes(written)));
            digest.update(pages);
            file.write_all(pages)
        };
        self.build(BoltBuilder::write(layout, sink)?)?;

        file.write_all(&digest.finalize())?;
        file.flush()?;
        file.get_ref().sync_all()?;
        Ok(file.stream_position()?)
    }

    fn rows(&self, visit: &mut RowVisitor<'_>) -> anyhow::Result<()> {
        self.snapshot.rows(visit)?;
        let mut input = BufReader::with_capacity(BUFFER_BYTES, &self.changes);
        input.rewind()?;
        let mut parts = [Vec::new(), Vec::new()];
        while !input.fill_buf()?.is_empty() {
            for part in &mut parts {
                let mut length = usize::to_ne_bytes(0);
                input.read_exact(&mut length)?;
                part.resize(usize::from_ne_bytes(length), 0);
                input.read_exact(part)?;
            }
            let (revision, is_deletion) =
                Revision::from_key(&parts[0]).context("a temporary file is damaged")?;
            visit(Row {
                revision,
                is_deletion,
                pair: &parts[1],
            })?;
        }
        Ok(())
    }

    /// Determines which rows survive compaction and which leases to export. `ttls` comes from the
    /// change files.
    fn compact(&mut self, ttls: &HashMap<i64, i64>, scratch_dir: &Path) -> anyhow::Result<()> {
        // The numbers of rows before the compact revision, and up to it.
        let (mut before_count, mut compacted_count) = (0, 0);
        let mut keys = KeyGroups::new(vec![scratch_dir.to_owned()]);
        self.rows(&mut |row| {
            let lease = LeaseOnlyKeyValue::decode(row.pair)?.lease;
            keys.push(row.key(), row.is_deletion, lease);
            if row.revision.main < self.compact_revision {
                before_count = keys.record_count();
            }
            if row.revision.main <= self.compact_revision {
                compacted_count = keys.record_count();
            }
            Ok(())
        })?;

        let mut retained = vec![false; compacted_count];
        let mut used_leases = BTreeSet::new();
        let update = |(last_compacted, lease): &mut (Option<Record>, i64), record: Record| {
            if record.number < compacted_count {
                *last_compacted = Some(record);
            }
            *lease = record.lease;
        };
        keys.fold(update, |(last_compacted, lease)| {
            if let Some(record) = last_compacted {
                // A deletion at the compact revision stays, so that a watch can begin there.
                retained[record.number] = !record.is_tombstone || record.number >= before_count;
            }
            if lease != 0 {
                used_leases.insert(lease);
            }
        })?;

        self.retained = retained;
        self.leases = self.snapshot.file.rows("lease")?.into_iter().collect();
        for id in used_leases {
            let row_key = id.to_be_bytes().to_vec();
            let ttl = match ttls.get(&id) {
                Some(ttl) if *ttl > 0 => *ttl,
                _ if self.leases.contains_key(&row_key) => continue,
                Some(_) => EXPIRED_TTL_SECONDS,
                None => UNKNOWN_TTL_SECONDS,
            };
            self.leases
                .insert(row_key, Lease { id, ttl }.encode_to_vec());
        }
        Ok(())
    }

    fn build<S: PageSink>(&self, mut builder: BoltBuilder<S>) -> anyhow::Result<Layout> {
        let file = &self.snapshot.file;
        for (name, _) in file.buckets() {
            let name = &*String::from_utf8_lossy(name);
            builder.bucket(name)?;
            let mut rows = match name {
                // An alarm that was active at the time of the snapshot would block the restored
                // cluster.
                "key" | "alarm" => BTreeMap::new(),
                "lease" => self.leases.clone(),
                _ => file.rows(name)?.into_iter().collect(),
            };
            if name == "meta" && self.compact_revision > 0 {
                let revision = Revision::new(self.compact_revision, 0).to_key(false);
                rows.extend(
                    COMPACT_REVISION_KEYS.map(|key| (key.to_vec(), revision.as_bytes().to_vec())),
                );
            }

            for (key, value) in &rows {
                builder.row(key, value)?;
            }
            if name == "key" {
                let mut retained = self.retained.iter().copied();
                self.rows(&mut |row| {
                    let key = row.key();
                    // The compacted rows come first, and all later ones are retained.
                    // A row without a key is the placeholder of a revision bump. A store that has
                    // several of them keeps them all, and its HashKV covers them.
                    let is_retained = retained.next().unwrap_or(true) || key.is_empty();
                    if is_retained
                        && !self
                            .excluded_prefixes
                            .iter()
                            .any(|prefix| key.starts_with(prefix))
                    {
                        builder.row(row.revision.to_key(row.is_deletion).as_bytes(), row.pair)?;
                    }
                    Ok(())
                })?;
            }
        }
        Ok(builder.finish()?)
    }
}

/// A `KeyValue`, of which only the lease is decoded.
#[derive(Message)]
struct LeaseOnlyKeyValue {
    #[prost(int64, tag = "6")]
    lease: i64,
}
