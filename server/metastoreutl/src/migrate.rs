//! `migrate`: converts an etcd data directory to MetaStore's format, or a snapshot to an etcd data
//! directory.

use std::path::Path;
use std::time::Duration;

use metastore_etcd_convert::etcd_directory::EtcdDirectory;
use metastore_etcd_convert::etcd_messages::StoredMember;
use metastore_etcd_convert::etcd_output::{EtcdRestore, create_directory};
use metastore_etcd_convert::import::{ImportTarget, import};

use super::progress;
use super::restore::{RestoredCluster, open_snapshot, reject_existing_directories};
use super::{Failure, MigrateArguments};

/// etcd's defaults, which determine the minimum lease TTL.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(100);
const ELECTION_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) fn run(arguments: &MigrateArguments) -> Result<(), Failure> {
    reject_existing_directories(&arguments.data_dir, arguments.wal_dir.as_deref())?;
    match (&arguments.from_etcd, &arguments.from_snapshot) {
        (Some(etcd), _) => from_etcd(arguments, etcd),
        (None, Some(snapshot)) => to_etcd(arguments, snapshot),
        (None, None) => Err(Failure::bad_arguments(
            "one of --from-etcd and --from-snapshot is required",
        )),
    }
}

fn from_etcd(arguments: &MigrateArguments, etcd: &Path) -> Result<(), Failure> {
    let source = EtcdDirectory::new(etcd, arguments.from_wal_dir.as_deref());
    let _lock = source.lock()?;
    let ttl_min = metastore_lease::minimum_ttl_seconds(HEARTBEAT_INTERVAL, ELECTION_TIMEOUT);
    let (database, member) = progress::spin("Reading etcd's WAL", || source.read(ttl_min))?;
    let member_directory = arguments.data_dir.join("member");
    create_directory(&member_directory)?;
    let target = ImportTarget {
        member_directory: &member_directory,
        wal_directory: arguments.wal_dir.as_deref(),
        engine: arguments.engine,
    };
    let progress = progress::bytes(database.database_bytes());
    let imported = import(&database, &member, &target, &mut |bytes| {
        progress.inc(bytes)
    })?;
    drop(progress);
    tracing::info!(
        "data-dir" = %arguments.data_dir.display(),
        "member-id" = format!("{:x}", member.identity.member_id),
        "cluster-id" = format!("{:x}", member.identity.cluster_id),
        revision = imported.revision,
        "unapplied-entries" = member.entries.len(),
        "migrated the etcd member; its directory is unchanged"
    );
    Ok(())
}

fn to_etcd(arguments: &MigrateArguments, snapshot: &Path) -> Result<(), Failure> {
    let cluster = RestoredCluster::new(&arguments.member)?;
    let database = open_snapshot(snapshot, arguments.member.skip_hash_check)?;
    let member_directory = arguments.data_dir.join("member");
    let snap_dir = member_directory.join("snap");
    let wal_dir = match &arguments.wal_dir {
        Some(directory) => directory.clone(),
        None => member_directory.join("wal"),
    };
    create_directory(&snap_dir)?;
    create_directory(&wal_dir)?;
    let output = EtcdRestore {
        member_id: cluster.member_id,
        cluster_id: cluster.cluster_id,
        members: cluster.members.iter().map(StoredMember::from).collect(),
        revision_bump: cluster.revision_bump,
    };
    progress::spin("Writing etcd's database", || {
        output.write(&database, &snap_dir, &wal_dir)
    })?;
    tracing::info!(
        "data-dir" = %arguments.data_dir.display(),
        "member-id" = format!("{:x}", cluster.member_id),
        "cluster-id" = format!("{:x}", cluster.cluster_id),
        "created an etcd data directory"
    );
    Ok(())
}
