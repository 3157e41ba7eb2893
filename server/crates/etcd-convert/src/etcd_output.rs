//! Restores a snapshot into a data directory for etcd.
//!
//! As with `etcdutl snapshot restore`, the directory contains a database with the new membership, a
//! WAL with one ConfChange per member, and a `.snap` file.

use std::fs;
use std::io::{BufWriter, Write};
use std::path::Path;

use metastore_proto::MemberId;
use metastore_revision_model::Revision;
use serde_json::{Value, json};

use super::error::ImportError;
use super::etcd_messages::{StoredConfState, StoredMember, member_key};
use super::import::last_revision;
use crate::format::etcd_log::NewEtcdLog;
use crate::format::{BoltBuilder, BoltFile, BuildError, Layout, PageSink};

/// The capacity of etcd's v2 event history. etcd expects the serialized queue to have this many
/// slots.
const EVENT_HISTORY_CAPACITY: usize = 1000;

/// The identity and members of the restored etcd.
#[derive(Clone, Debug)]
pub struct EtcdRestore {
    /// The ID of the restored member.
    pub member_id: MemberId,
    /// The ID of the restored cluster.
    pub cluster_id: u64,
    /// All members, sorted by id.
    pub members: Vec<StoredMember>,
    /// How much to bump the revision. Unless this is 0, the new revision is also marked as
    /// compacted.
    pub revision_bump: i64,
}

impl EtcdRestore {
    /// Writes the database to `snapshot_directory` and the WAL to `wal_directory`. Both must exist
    /// and be empty.
    ///
    /// # Errors
    /// [`ImportError::File`] or [`ImportError::Io`] if a file cannot be read or written, or
    /// [`ImportError::Rejected`] if the database cannot be built.
    pub fn write(
        &self,
        database: &BoltFile,
        snapshot_directory: &Path,
        wal_directory: &Path,
    ) -> Result<(), ImportError> {
        let path = snapshot_directory.join("db");
        self.write_database(database, &path)?;
        let log = NewEtcdLog {
            member_id: self.member_id.0,
            cluster_id: self.cluster_id,
            members: self
                .members
                .iter()
                .map(|member| (member.id, to_json(member)))
                .collect(),
            v2_store: self.v2_store(),
        };
        log.write(wal_directory, snapshot_directory)?;
        Ok(())
    }

    fn write_database(&self, database: &BoltFile, path: &Path) -> Result<(), ImportError> {
        let io_error = |source| ImportError::Io {
            verb: "write",
            path: path.to_owned(),
            source,
        };
        let bumped_revision = match self.revision_bump {
            0 => None,
            bump => Some(Revision::new(last_revision(database)? + bump, 0)),
        };
        let layout = self.fill_buckets(BoltBuilder::measure(), database, bumped_revision)?;
        let file = fs::OpenOptions::new()
            .write(true)
            .create_new(true)
            .open(path)
            .map_err(io_error)?;
        let mut out = BufWriter::new(file);
        let sink = |pages: &[u8]| out.write_all(pages);
        let builder = BoltBuilder::write(layout, sink).map_err(build_error)?;
        self.fill_buckets(builder, database, bumped_revision)?;
        out.flush().map_err(io_error)?;
        out.get_ref().sync_all().map_err(io_error)
    }

    fn fill_buckets<S: PageSink>(
        &self,
        mut builder: BoltBuilder<S>,
        database: &BoltFile,
        bumped_revision: Option<Revision>,
    ) -> Result<Layout, ImportError> {
        for (name, bucket) in database.buckets() {
            let name = String::from_utf8_lossy(name);
            builder.bucket(&name).map_err(build_error)?;
            match &name[..] {
                "members" => self.fill_members(&mut builder)?,
                // As in etcdutl: the restored cluster has no removed members.
                "members_removed" => {}
                // Drop the old cluster's version, which an older etcd would reject. etcd negotiates
                // a new one.
                "cluster" => {}
                "meta" => self.fill_meta(&mut builder, database, bumped_revision)?,
                _ => database.try_for_each(bucket, |key, value| {
                    builder.row(key, value).map_err(build_error)
                })?,
            }
            if name == "key"
                && let Some(revision) = bumped_revision
            {
                let row = builder.row(&revision.to_key(false), &[]);
                row.map_err(build_error)?;
            }
        }
        builder.finish().map_err(build_error)
    }

    fn fill_members<S: PageSink>(&self, builder: &mut BoltBuilder<S>) -> Result<(), ImportError> {
        let mut rows: Vec<(String, Vec<u8>)> = self
            .members
            .iter()
            .map(|member| (member_key(member.id), to_json(member)))
            .collect();
        rows.sort();
        for (key, value) in rows {
            builder.row(key.as_bytes(), &value).map_err(build_error)?;
        }
        Ok(())
    }

    fn fill_meta<S: PageSink>(
        &self,
        builder: &mut BoltBuilder<S>,
        database: &BoltFile,
        bumped_revision: Option<Revision>,
    ) -> Result<(), ImportError> {
        let mut rows: std::collections::BTreeMap<Vec<u8>, Vec<u8>> =
            database.rows("meta")?.into_iter().collect();
        let conf_state = StoredConfState {
            voters: self.members.iter().map(|member| member.id).collect(),
            ..StoredConfState::default()
        };
        let index = self.members.len() as u64;
        rows.insert(b"confState".to_vec(), to_json(&conf_state));
        rows.insert(b"consistent_index".to_vec(), index.to_be_bytes().to_vec());
        rows.insert(b"term".to_vec(), 1u64.to_be_bytes().to_vec());
        rows.remove(&b"storageVersion"[..]);
        if let Some(revision) = bumped_revision {
            let key = revision.to_key(false).to_vec();
            rows.insert(b"scheduledCompactRev".to_vec(), key);
        }
        for (key, value) in rows {
            builder.row(&key, &value).map_err(build_error)?;
        }
        Ok(())
    }

    /// The members as a v2 store, which etcd's snapshot files still contain.
    fn v2_store(&self) -> Vec<u8> {
        let node = |path: &str, value: String, children: Value| {
            json!({
                "Path": path,
                "CreatedIndex": 0,
                "ModifiedIndex": 0,
                "ExpireTime": "0001-01-01T00:00:00Z",
                "Value": value,
                "Children": children,
            })
        };

        let mut members = serde_json::Map::new();
        for member in &self.members {
            let id = member_key(member.id);
            let path = format!("/0/members/{id}");
            let attributes = json!({ "peerURLs": member.peer_urls }).to_string();
            let attributes = node(&format!("{path}/raftAttributes"), attributes, Value::Null);
            let children = json!({ "raftAttributes": attributes });
            members.insert(id, node(&path, String::new(), children));
        }
        let members = node("/0/members", String::new(), Value::Object(members));
        let children = json!({
            "0": node("/0", String::new(), json!({ "members": members })),
            "1": node("/1", String::new(), json!({})),
        });

        let queue = json!({
            "Events": vec![Value::Null; EVENT_HISTORY_CAPACITY],
            "Size": 0,
            "Front": 0,
            "Back": 0,
            "Capacity": EVENT_HISTORY_CAPACITY,
        });
        let store = json!({
            "Root": node("/", String::new(), children),
            "WatcherHub": {
                "EventHistory": { "Queue": queue, "StartIndex": 0, "LastIndex": 0 },
            },
            "CurrentIndex": 0,
            "Stats": {},
            "CurrentVersion": 2,
        });
        to_json(&store)
    }
}

fn to_json(value: &impl serde::Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("serialization cannot fail")
}

fn build_error(error: BuildError) -> ImportError {
    ImportError::Rejected(format!("cannot build the database: {error}"))
}

/// Durably creates a directory and its parents.
///
/// # Errors
/// [`ImportError::Io`] if it cannot be created or synced.
pub fn create_directory(path: &Path) -> Result<(), ImportError> {
    use std::os::unix::fs::DirBuilderExt;
    fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(path)
        .and_then(|()| metastore_disk::sync_parent(path))
        .map_err(|source| ImportError::Io {
            verb: "create",
            path: path.to_owned(),
            source,
        })
}
