//! Seeds a new mirror's store from a snapshot of the source.

use std::path::{Path, PathBuf};
use std::time::Instant;

use futures::future::join_all;
use metastore_consensus::state_machine::LogPosition;
use metastore_data_directory::engines::EngineKind;
use metastore_data_directory::identity::{Identity, SeedMember};
use metastore_data_directory::members::MemberList;
use metastore_etcd_convert::ImportError;
use metastore_etcd_convert::etcd_members::read_members;
use metastore_etcd_convert::format::digest::{self, DigestCheck};
use metastore_etcd_convert::format::{BoltFile, FileError};
use metastore_etcd_convert::import::{ImportTarget, NewMember, RestoredAuth, import_and_update};
use metastore_grpc::rpc;
use metastore_keyspace::mirror::initial_row;
use metastore_proto::error_text::EtcdError;
use metastore_proto::etcdserverpb::{AlarmRequest, AlarmResponse, AlarmType, ResponseHeader};
use metastore_proto::internal::MemberRecord;
use metastore_proto::{LogIndex, RequestError, Term};

use crate::SourceCluster;
use crate::backlog::{self, Backlog};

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
    /// A temporary file or the import's thread could not be created.
    #[error("cannot prepare the copy of the source cluster: {0}")]
    Io(#[from] std::io::Error),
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
pub struct Seed {
    /// The first member of the new cluster.
    pub member: SeedMember,
    /// `<data-dir>/member`.
    pub member_directory: PathBuf,
    /// `--wal-dir`.
    pub wal_directory: Option<PathBuf>,
    /// The storage engine.
    pub engine: EngineKind,
}

/// Creates the member's data directory from a snapshot of the source, keeping the source's cluster
/// id. The store also gets the changes that the source makes during the copy.
///
/// # Errors
/// [`SeedError::CredentialsMissing`] and [`SeedError::Corrupt`] need a configuration change. Other
/// errors may be transient.
pub async fn seed(source: &SourceCluster, seed: Seed) -> Result<(), SeedError> {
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

    // The backlog begins after this revision, so the snapshot must not be older. A member that has
    // responded to a linearizable read has applied that revision.
    let first_revision = header.revision;
    let endpoints = source.endpoints().iter();
    join_all(endpoints.map(|endpoint| source.header_at(Some(endpoint)))).await;

    let (recorder, mut backlog) = backlog::create(&seed.member_directory)?;
    let record = async {
        recorder.run(source, first_revision).await;
        std::future::pending::<std::convert::Infallible>().await
    };
    let copy = async {
        // No size limit: the member cannot start without the snapshot anyway.
        let snapshot = source.save_snapshot(&seed.member_directory, u64::MAX);
        let snapshot = snapshot.await?;
        let import = move || import_file(snapshot.path(), &seed, &header, &mut backlog);
        let imported = tokio::task::spawn_blocking(import).await;
        imported.map_err(std::io::Error::from)?
    };
    let revision = tokio::select! {
        revision = copy => revision?,
        never = record => match never {},
    };

    tracing::info!(revision, took = ?started.elapsed(), "copied the source cluster");
    Ok(())
}

fn import_file(
    path: &Path,
    seed: &Seed,
    header: &ResponseHeader,
    backlog: &mut Backlog,
) -> Result<i64, SeedError> {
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
        member_directory: &seed.member_directory,
        wal_directory: seed.wal_directory.as_deref(),
        engine: seed.engine,
    };
    let mut revision = 0;
    import_and_update(&database, &member, &target, &mut |_| {}, &mut |engine| {
        revision = backlog.apply(engine)?;
        Ok(())
    })?;
    Ok(revision)
}
