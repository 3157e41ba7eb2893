//! Exports the store as an etcd database.
//!
//! All buckets are filled from one view of the engine, so keys, leases, users, members and the log
//! position are consistent with each other.

use std::collections::BTreeMap;
use std::io;
use std::ops::ControlFlow;

use bytes::Bytes;
use metastore_data_directory::applied_position;
use metastore_data_directory::applied_position::APPLIED_KEY;
use metastore_data_directory::members::MemberList;
use metastore_store::engine::{EngineError, ReadView, SharedEngine, Table, break_if};
use metastore_store::export::{StoreRevisions, scan_history, scan_leases};
use prost::Message;

use super::etcd_messages::{
    StoredConfState, StoredDowngrade, StoredLease, StoredMember, member_key,
};
use crate::format::{BoltBuilder, BuildError, Layout, PageSink};

/// The row of the auth table that records whether authentication is on.
pub(super) const AUTH_ENABLED_ROW: &[u8] = b"enabled";
pub(super) const AUTH_REVISION_ROW: &[u8] = b"revision";
/// The key prefixes of user and role rows.
pub(super) const AUTH_USER_PREFIX: &[u8] = b"user/";
pub(super) const AUTH_ROLE_PREFIX: &[u8] = b"role/";
/// The row of the member table that names the version to which the cluster is being downgraded.
pub(super) const DOWNGRADE_ROW: &[u8] = b"downgrade";
/// The auth revision of a new store.
const INITIAL_AUTH_REVISION: u64 = 1;

/// Value that etcd stores for a removed member.
const REMOVED: &[u8] = b"removed";

/// Why an export failed. Discard the partial output.
#[derive(Debug, thiserror::Error)]
pub enum ExportError {
    /// The engine failed.
    #[error(transparent)]
    Engine(#[from] EngineError),
    /// The rows are invalid, or the receiver failed.
    #[error(transparent)]
    Build(#[from] BuildError),
}

impl ExportError {
    /// Whether the receiver disconnected.
    pub fn is_disconnected(&self) -> bool {
        matches!(self, Self::Build(BuildError::Sink(error)) if error.kind() == io::ErrorKind::BrokenPipe)
    }
}

/// Receives an exported file.
pub trait FileReceiver {
    /// Called first, with the revision of the exported state.
    fn opened(&mut self, _revision: i64) {}

    /// Called for each record of the first pass, which reads the whole store without producing any
    /// bytes. The file will have at least `bytes_min` bytes.
    ///
    /// # Errors
    /// Any error aborts the export. Return [`io::ErrorKind::BrokenPipe`] if the consumer is gone.
    fn measuring(&mut self, _bytes_min: u64) -> io::Result<()> {
        Ok(())
    }

    /// Called after the first pass, with the size of the file.
    ///
    /// # Errors
    /// Any error aborts the export. Return [`io::ErrorKind::BrokenPipe`] if the consumer is gone.
    fn begin(&mut self, file_bytes: u64) -> io::Result<()>;

    /// Receives the next bytes of the file.
    ///
    /// # Errors
    /// Any error aborts the export. Return [`io::ErrorKind::BrokenPipe`] if the consumer is gone.
    fn bytes(&mut self, bytes: &[u8]) -> io::Result<()>;
}

/// Exports the engine's current state. The first pass computes the file's layout, and the second
/// writes the file. Only a few pages, the members, the users and the roles are held in memory.
///
/// # Errors
/// [`ExportError::Engine`] if a read fails, or [`ExportError::Build`] if the receiver returns an
/// error.
pub fn export(engine: &SharedEngine, receiver: &mut dyn FileReceiver) -> Result<(), ExportError> {
    let mut result = Ok(());
    engine.with_view(&mut |view| {
        result = export_view(view, receiver);
        Ok(())
    })?;
    result
}

fn export_view(view: &dyn ReadView, receiver: &mut dyn FileReceiver) -> Result<(), ExportError> {
    receiver.opened(StoreRevisions::from_view(view)?.revision);
    let small_buckets = SmallBuckets::read(view)?;

    let mut bytes_min = 0;
    let layout = write(BoltBuilder::measure(), &small_buckets, view, &mut |bytes| {
        bytes_min += bytes as u64;
        receiver.measuring(bytes_min)
    })?;
    receiver
        .begin(layout.file_bytes())
        .map_err(BuildError::Sink)?;

    let mut sink = |pages: &[u8]| receiver.bytes(pages);
    let builder = BoltBuilder::write(layout, &mut sink)?;
    write(builder, &small_buckets, view, &mut |_| Ok(()))?;
    Ok(())
}

/// The contents of all buckets except `key` and `lease`, which are too large to buffer.
struct SmallBuckets {
    rows: BTreeMap<&'static str, BTreeMap<Vec<u8>, Vec<u8>>>,
}

impl SmallBuckets {
    fn read(view: &dyn ReadView) -> Result<Self, ExportError> {
        let mut buckets = Self {
            rows: BTreeMap::new(),
        };
        for name in [
            "alarm",
            "auth",
            "authRoles",
            "authUsers",
            "cluster",
            "members",
            "members_removed",
            "meta",
        ] {
            buckets.rows.insert(name, BTreeMap::new());
        }

        let members = read_table(view, Table::Members)?;
        let downgrade = members.iter().find(|(key, _)| key == DOWNGRADE_ROW);
        if let Some((_, target)) = downgrade {
            buckets.add_downgrade(&String::from_utf8_lossy(target));
        }

        let member_list = MemberList::decode(members)?;
        buckets.add_members(&member_list);
        buckets.add_meta(view, &member_list)?;
        buckets.add_auth(view)?;
        // Alarm rows use the same keys as etcd.
        for (key, _) in read_table(view, Table::Alarms)? {
            buckets.put("alarm", &key, Vec::new());
        }
        Ok(buckets)
    }

    fn put(&mut self, bucket: &'static str, key: &[u8], value: Vec<u8>) {
        self.rows
            .entry(bucket)
            .or_default()
            .insert(key.to_vec(), value);
    }

    fn add_members(&mut self, member_list: &MemberList) {
        for member in member_list.members.values() {
            let stored =
                serde_json::to_vec(&StoredMember::from(member)).expect("serialization cannot fail");
            self.put("members", member_key(member.id).as_bytes(), stored);
        }
        for id in &member_list.removed {
            self.put(
                "members_removed",
                member_key(id.0).as_bytes(),
                REMOVED.to_vec(),
            );
        }
        if let Some(version) = &member_list.cluster_version {
            self.put("cluster", b"clusterVersion", version.clone().into_bytes());
        }
    }

    fn add_downgrade(&mut self, target: &str) {
        let stored = StoredDowngrade {
            target_version: target.to_owned(),
            enabled: true,
        };
        let stored = serde_json::to_vec(&stored).expect("serialization cannot fail");
        self.put("cluster", b"downgrade", stored);
    }

    fn add_meta(
        &mut self,
        view: &dyn ReadView,
        member_list: &MemberList,
    ) -> Result<(), ExportError> {
        let revisions = StoreRevisions::from_view(view)?;
        for (name, revision) in [
            ("scheduledCompactRev", revisions.compact_revision),
            ("finishedCompactRev", revisions.finished_compact_revision),
        ] {
            if revision >= 0 {
                let key = metastore_revision_model::Revision::new(revision, 0).to_key(false);
                self.put("meta", name.as_bytes(), key.to_vec());
            }
        }

        let applied = read_row(view, Table::Meta, APPLIED_KEY)?;
        let applied = applied_position::decode(applied.unwrap_or_default()).map_err(|error| {
            EngineError::Storage(format!("the stored applied position is damaged ({error})"))
        })?;
        if let Some(position) = applied.position {
            // openraft counts entries from 0, etcd from 1.
            let index = position.index.0 + 1;
            self.put("meta", b"consistent_index", index.to_be_bytes().to_vec());
            self.put("meta", b"term", position.term.0.to_be_bytes().to_vec());
        }

        let ids = |is_learner: bool| {
            let members = member_list.members.values();
            members
                .filter(move |member| member.is_learner == is_learner)
                .map(|member| member.id)
                .collect()
        };
        let conf_state = StoredConfState {
            voters: ids(false),
            learners: ids(true),
            auto_leave: false,
        };
        let conf_state = serde_json::to_vec(&conf_state).expect("serialization cannot fail");
        self.put("meta", b"confState", conf_state);

        let version = member_list.snapshot_storage_version().into_bytes();
        self.put("meta", b"storageVersion", version);
        Ok(())
    }

    fn add_auth(&mut self, view: &dyn ReadView) -> Result<(), ExportError> {
        let revision = INITIAL_AUTH_REVISION.to_be_bytes().to_vec();
        self.put("auth", b"authRevision", revision);
        for (key, value) in read_table(view, Table::Auth)? {
            if key == AUTH_ENABLED_ROW {
                self.put("auth", b"authEnabled", value.to_vec());
            } else if key == AUTH_REVISION_ROW {
                self.put("auth", b"authRevision", value.to_vec());
            } else if let Some(name) = key.strip_prefix(AUTH_USER_PREFIX) {
                self.put("authUsers", name, value.to_vec());
            } else if let Some(name) = key.strip_prefix(AUTH_ROLE_PREFIX) {
                self.put("authRoles", name, value.to_vec());
            }
        }
        Ok(())
    }
}

/// Runs one pass. `on_record` receives the size of each history record.
fn write<S: PageSink>(
    mut builder: BoltBuilder<S>,
    small_buckets: &SmallBuckets,
    view: &dyn ReadView,
    on_record: &mut dyn FnMut(usize) -> io::Result<()>,
) -> Result<Layout, ExportError> {
    for (name, rows) in &small_buckets.rows {
        builder.bucket(name)?;
        for (key, value) in rows {
            builder.row(key, value)?;
        }
    }
    write_leases(&mut builder, view)?;
    write_history(&mut builder, view, on_record)?;
    Ok(builder.finish()?)
}

fn write_leases<S: PageSink>(
    builder: &mut BoltBuilder<S>,
    view: &dyn ReadView,
) -> Result<(), ExportError> {
    builder.bucket("lease")?;
    let mut result = Ok(());
    scan_leases(view, &mut |lease| {
        let stored = StoredLease {
            id: lease.id,
            ttl: lease.granted_ttl,
            remaining_ttl: lease.remaining_ttl,
        };
        if result.is_ok() {
            result = builder.row(&lease.id.to_be_bytes(), &stored.encode_to_vec());
        }
    })?;
    Ok(result?)
}

fn write_history<S: PageSink>(
    builder: &mut BoltBuilder<S>,
    view: &dyn ReadView,
    on_record: &mut dyn FnMut(usize) -> io::Result<()>,
) -> Result<(), ExportError> {
    builder.bucket("key")?;
    let mut result = Ok(());
    scan_history(view, &mut |revision, tombstone, record| {
        let key = revision.to_key(tombstone);
        let value = &record.key_value.0;
        result = on_record(key.len() + value.len())
            .map_err(BuildError::Sink)
            .and_then(|()| builder.row(&key, value));
        break_if(result.is_err())
    })?;
    Ok(result?)
}

fn read_table(view: &dyn ReadView, table: Table) -> Result<Vec<(Bytes, Bytes)>, EngineError> {
    let mut rows = Vec::new();
    view.scan_rows(table, b"", &mut |key, value| {
        rows.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
        ControlFlow::Continue(())
    })?;
    Ok(rows)
}

fn read_row(
    view: &dyn ReadView,
    table: Table,
    row_key: &[u8],
) -> Result<Option<Bytes>, EngineError> {
    let mut found = None;
    view.scan_rows(table, row_key, &mut |key, value| {
        found = (key == row_key).then(|| Bytes::copy_from_slice(value));
        ControlFlow::Break(())
    })?;
    Ok(found)
}
