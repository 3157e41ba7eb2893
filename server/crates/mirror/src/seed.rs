//! Seeds a new mirror's store from a snapshot of the source.

use std::path::Path;
use std::time::Instant;

use metastore_consensus::state_machine::LogPosition;
use metastore_data_directory::engines::EngineKind;
use metastore_data_directory::identity::{Identity, SeedMember};
use metastore_data_directory::members::MemberList;
use metastore_etcd_convert::ImportError;
use metastore_etcd_convert::etcd_members::read_members;
use metastore_etcd_convert::format::digest::{self, DigestCheck};
use metastore_etcd_convert::format::{BoltFile, FileError};
use metastore_etcd_convert::import::{ImportTarget, NewMember, RestoredAuth, import};
use metastore_grpc::rpc;
use metastore_keyspace::mirror::initial_row;
use metastore_proto::error_text::EtcdError;
use metastore_proto::etcdserverpb::{AlarmRequest, AlarmResponse, AlarmType, ResponseHeader};
use metastore_proto::internal::MemberRecord;
use metastore_proto::{LogIndex, RequestError, Term};

use crate::SourceCluster;

/// Why seeding failed. The next start retries from scratch.
#[derive(Debug, thiserror::Error)]
pub enum SeedError {
    /// The source is unreachable or rejected a request.
    #[error("cannot copy the source cluster: {0}")]
    Source(RequestError),
    /// The source requires authentication, but no credentials are configured.
    #[error("the source requires authentication: pass --mirror-user and --mirror-password-file")]
    CredentialsMissing,
    /// The source has the CORRUPT alarm, which stays raised forever after a cutover.
    #[error(
        "the cluster at --mirror-endpoints has a CORRUPT alarm: its data is inconsistent, or another cluster has cut \
         over from it; to join that other cluster, set --initial-cluster-state=existing"
    )]
    Corrupt,
    /// The snapshot's checksum does not match.
    #[error("checksum mismatch in the snapshot of the source cluster: restart to retry")]
    ChecksumMismatch,
    /// The snapshot could not be imported.
    #[error(transparent)]
    Import(#[from] ImportError),
    /// The snapshot could not be read.
    #[error(transparent)]
    File(#[from] FileError),
}

impl From<RequestError> for SeedError {
    fn from(error: RequestError) -> Self {
        match error {
            RequestError::Etcd(EtcdError::UserEmpty) => Self::CredentialsMissing,
            error => Self::Source(error),
        }
    }
}

/// The member to seed.
#[derive(Clone, Debug)]
pub struct Seed<'a> {
    /// The first member of the new cluster.
    pub member: SeedMember,
    /// `<data-dir>/member`.
    pub member_directory: &'a Path,
    /// `--wal-dir`.
    pub wal_directory: Option<&'a Path>,
    /// The storage engine.
    pub engine: EngineKind,
}

/// Creates the member's data directory from a snapshot of the source, keeping the source's cluster
/// id.
///
/// # Errors
/// [`SeedError::CredentialsMissing`] and [`SeedError::Corrupt`] need a configuration change. Other
/// errors may be transient.
pub async fn seed(source: &SourceCluster, seed: Seed<'_>) -> Result<(), SeedError> {
    let started = Instant::now();
    let _pinned = source.pin().await?;
    let header = source.header().await?;
    tracing::info!(
        "cluster-id" = format!("{:x}", header.cluster_id),
        revision = header.revision,
        "copying the source cluster"
    );
    let request = AlarmRequest {
        alarm: AlarmType::Corrupt as i32,
        ..AlarmRequest::default()
    };
    let response: AlarmResponse = source.invoke(&rpc::ALARM, &request).await?;
    if !response.alarms.is_empty() {
        return Err(SeedError::Corrupt);
    }
    // No size limit: the member cannot start without the snapshot anyway.
    let snapshot = source
        .save_snapshot(seed.member_directory, u64::MAX)
        .await?;
    let revision = import_file(snapshot.path(), &seed, &header)?;
    tracing::info!(revision, took = ?started.elapsed(), "copied the source cluster");
    Ok(())
}

fn import_file(path: &Path, seed: &Seed<'_>, header: &ResponseHeader) -> Result<i64, SeedError> {
    if matches!(digest::check(path)?, DigestCheck::Mismatch { .. }) {
        return Err(SeedError::ChecksumMismatch);
    }
    let database = BoltFile::open(path)?;

    let id = seed.member.id;
    let member = MemberRecord {
        id: id.0,
        name: seed.member.name.clone(),
        peer_urls: seed.member.peer_urls.clone(),
        ..MemberRecord::default()
    };
    // Start as if the first Raft log entry had added the member.
    let position = LogPosition {
        term: Term(1),
        index: LogIndex(0),
    };

    let member = NewMember {
        identity: Identity {
            cluster_id: header.cluster_id,
            member_id: id,
            should_bootstrap: false,
            log_exists: true,
            seeds: vec![seed.member.clone()],
        },
        member_list: MemberList {
            members: [(id, member)].into(),
            cluster_version: read_members(&database)?.cluster_version,
            ..MemberList::default()
        },
        position,
        vote: (position.term, id),
        entries: Vec::new(),
        committed: position,
        revision_bump: 0,
        auth: RestoredAuth::Unchanged,
        mirror_state: Some(initial_row(header.raft_term)),
    };

    let target = ImportTarget {
        member_directory: seed.member_directory,
        wal_directory: seed.wal_directory,
        engine: seed.engine,
    };
    let imported = import(&database, &member, &target, &mut |_| {})?;
    Ok(imported.revision)
}
