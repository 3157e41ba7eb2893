//! The first start of a cluster that follows: its store is a snapshot of the source.

use std::path::Path;
use std::time::Instant;

use metastore_consensus::state_machine::LogPosition;
use metastore_data_directory::engines::EngineKind;
use metastore_data_directory::identity::{Identity, SeedMember};
use metastore_data_directory::members::Directory;
use metastore_etcd_files::ImportError;
use metastore_etcd_files::etcd_members::read_members;
use metastore_etcd_files::format::digest::{self, DigestCheck};
use metastore_etcd_files::format::{BoltFile, FileError};
use metastore_etcd_files::import::{NewMember, RestoredAuth, Target, import};
use metastore_grpc::rpc;
use metastore_keyspace::following;
use metastore_proto::RequestError;
use metastore_proto::error_text::EtcdError;
use metastore_proto::etcdserverpb::{AlarmRequest, AlarmResponse, AlarmType, ResponseHeader};
use metastore_proto::internal::MemberRecord;

use crate::SourceCluster;

/// Why a copy could not be made. The next start begins anew.
#[derive(Debug, thiserror::Error)]
pub enum SeedError {
    /// The source could not be asked, or refused.
    #[error("cannot copy the followed cluster: {0}")]
    Source(RequestError),
    /// It has users, and there are no credentials for it.
    #[error("the followed cluster has users: pass --follow-user and --follow-password-file")]
    UserMissing,
    /// A cluster that was taken over keeps the alarm for ever.
    #[error(
        "the cluster of --follow-endpoints has the alarm CORRUPT: its members differ, or another cluster has taken \
         over from it; to join that one, set --initial-cluster-state=existing"
    )]
    Corrupt,
    /// The snapshot arrived damaged.
    #[error("the snapshot of the followed cluster arrived damaged: start again")]
    Damaged,
    /// It could not be imported.
    #[error(transparent)]
    Import(#[from] ImportError),
    /// It cannot be read.
    #[error(transparent)]
    File(#[from] FileError),
}

impl From<RequestError> for SeedError {
    fn from(error: RequestError) -> Self {
        match error {
            RequestError::Etcd(EtcdError::UserEmpty) => Self::UserMissing,
            error => Self::Source(error),
        }
    }
}

/// Where the copy goes.
#[derive(Clone, Debug)]
pub struct Seed<'a> {
    /// The member that begins the cluster.
    pub member: SeedMember,
    /// `<data-dir>/member`.
    pub member_directory: &'a Path,
    /// `--wal-dir`.
    pub wal_directory: Option<&'a Path>,
    /// The engine.
    pub engine: EngineKind,
}

/// Makes the data directory of a member that begins as a copy of the source, under its cluster id.
///
/// # Errors
/// See [`SeedError`].
pub async fn seed(source: &SourceCluster, seed: Seed<'_>) -> Result<(), SeedError> {
    let started = Instant::now();
    let header = source.header().await?;
    tracing::info!(
        "cluster-id" = format!("{:x}", header.cluster_id),
        revision = header.revision,
        "copying the followed cluster"
    );
    let request = AlarmRequest { alarm: AlarmType::Corrupt as i32, ..AlarmRequest::default() };
    let answer: AlarmResponse = source.ask(&rpc::ALARM, &request).await?;
    if !answer.alarms.is_empty() {
        return Err(SeedError::Corrupt);
    }
    // Without room for it, this member does not start.
    let snapshot = source.save_snapshot(seed.member_directory, u64::MAX).await?;
    let revision = import_file(snapshot.path(), &seed, &header)?;
    tracing::info!(revision, took = ?started.elapsed(), "copied the followed cluster");
    Ok(())
}

fn import_file(path: &Path, seed: &Seed<'_>, header: &ResponseHeader) -> Result<i64, SeedError> {
    if matches!(digest::check(path)?, DigestCheck::Wrong { .. }) {
        return Err(SeedError::Damaged);
    }
    let database = BoltFile::open(path)?;
    let id = seed.member.id;
    let member = MemberRecord {
        id,
        name: seed.member.name.clone(),
        peer_urls: seed.member.peer_urls.clone(),
        ..MemberRecord::default()
    };
    // As if the first entry had added the member.
    let position = LogPosition { term: 1, index: 0 };
    let member = NewMember {
        identity: Identity {
            cluster_id: header.cluster_id,
            member_id: id,
            forms_cluster: false,
            log_exists: true,
            seeds: vec![seed.member.clone()],
        },
        directory: Directory {
            members: [(id, member)].into(),
            cluster_version: read_members(&database)?.cluster_version,
            ..Directory::default()
        },
        position,
        vote: (position.term, id),
        entries: Vec::new(),
        committed: position,
        revision_bump: 0,
        auth: RestoredAuth::Kept,
        following: Some(following::first_row(header.raft_term)),
    };
    let target = Target {
        member_directory: seed.member_directory,
        wal_directory: seed.wal_directory,
        engine: seed.engine,
    };
    let imported = import(&database, &member, &target, &mut |_| {})?;
    Ok(imported.numbers.revision)
}
