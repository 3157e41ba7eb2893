//! `snapshot restore`.

use std::fs;
use std::path::{Path, PathBuf};

use metastore_auth::password::{self, BcryptCost};
use metastore_consensus::state_machine::LogPosition;
use metastore_data_directory::identity::Identity;
use metastore_data_directory::ids as identity;
use metastore_data_directory::members::MemberList;
use metastore_etcd_convert::etcd_directory::seeds;
use metastore_etcd_convert::etcd_members::read_members;
use metastore_etcd_convert::etcd_output::create_directory;
use metastore_etcd_convert::format::digest::DigestCheck;
use metastore_etcd_convert::format::{BoltFile, digest};
use metastore_etcd_convert::import::{ImportTarget, NewMember, RestoredAuth, import};
use metastore_options::{InitialCluster, check_same_addresses, default_data_dir};
use metastore_proto::internal::MemberRecord;
use metastore_proto::{LogIndex, MemberId, Term};

use super::{Failure, MemberArguments, RestoreArguments, progress};

/// The term of a restored cluster's initial entries, as in etcdutl.
const FIRST_TERM: Term = Term(1);

/// Restores a snapshot to a new data directory.
pub(super) fn run(arguments: &RestoreArguments) -> Result<(), Failure> {
    let RestoreArguments {
        filename,
        member,
        data_dir,
        wal_dir,
        ..
    } = arguments;
    if arguments.disable_auth && arguments.root_password_file.is_some() {
        let text = "--root-password-file cannot be used with --disable-auth";
        return Err(Failure::bad_arguments(text));
    }
    let cluster = RestoredCluster::new(member)?;
    let data_directory = data_dir.clone().unwrap_or_else(|| {
        let program = PathBuf::from(std::env::args_os().next().unwrap_or_default());
        default_data_dir(&member.name, program.ends_with("etcdutl")).into()
    });
    reject_existing_directories(&data_directory, wal_dir.as_deref())?;

    tracing::info!(
        path = %filename.display(),
        "data-dir" = %data_directory.display(),
        "restoring snapshot"
    );

    let database = open_snapshot(filename, member.skip_hash_check)?;
    let member_directory = data_directory.join("member");
    let target = ImportTarget {
        member_directory: &member_directory,
        wal_directory: wal_dir.as_deref(),
        engine: arguments.engine,
    };

    let progress = progress::bytes(database.database_bytes());
    let mut new_member = cluster.new_member(&database)?;
    new_member.auth = match &arguments.root_password_file {
        Some(file) => with_root_password(file)?,
        None if arguments.disable_auth => RestoredAuth::Disabled,
        None => RestoredAuth::Unchanged,
    };

    create_directory(&member_directory)?;
    let imported = import(&database, &new_member, &target, &mut |bytes| {
        progress.inc(bytes)
    })?;
    drop(progress);

    tracing::info!(
        "data-dir" = %data_directory.display(),
        "member-id" = format!("{:x}", cluster.member_id),
        "cluster-id" = format!("{:x}", cluster.cluster_id),
        revision = imported.revision,
        "restored snapshot"
    );
    Ok(())
}

/// Enables authentication with the root password from a file.
fn with_root_password(file: &Path) -> Result<RestoredAuth, Failure> {
    let failure = |reason: String| Failure::error(format!("--root-password-file {reason}"));
    let password =
        metastore_options::read_password(file).map_err(|error| failure(error.to_string()))?;
    let hash = password::hash(&password, BcryptCost::default(), rand::random())
        .map_err(|error| failure(error.to_string()))?;
    Ok(RestoredAuth::Enabled {
        root_password_hash: hash,
    })
}

/// Verifies the checksum of a snapshot, and opens it.
pub(super) fn open_snapshot(path: &Path, skip_hash_check: bool) -> Result<BoltFile, Failure> {
    if !skip_hash_check {
        match progress::spin("Verifying the checksum", || digest::check(path))? {
            DigestCheck::Match => {}
            DigestCheck::Absent => {
                return Err(Failure::error(
                    "snapshot missing hash but --skip-hash-check=false",
                ));
            }
            DigestCheck::Mismatch { stored, computed } => {
                let format_bytes = |bytes: &[u8]| {
                    let numbers: Vec<String> = bytes.iter().map(u8::to_string).collect();
                    format!("[{}]", numbers.join(" "))
                };
                return Err(Failure::error(format!(
                    "expected sha256 {}, got {}: the snapshot is damaged, use another copy",
                    format_bytes(&stored),
                    format_bytes(&computed)
                )));
            }
        }
    }
    Ok(BoltFile::open(path)?)
}

/// Rejects existing directories, with etcdutl's errors.
pub(super) fn reject_existing_directories(
    data_directory: &Path,
    wal_directory: Option<&Path>,
) -> Result<(), Failure> {
    let failure = |text: String| Err(Failure::error(text));
    let is_empty = match fs::read_dir(data_directory) {
        Ok(mut entries) => entries.next().is_none(),
        Err(error) => error.kind() == std::io::ErrorKind::NotFound,
    };
    if !is_empty {
        return failure(format!(
            "data-dir {:?} not empty or could not be read",
            data_directory.display().to_string()
        ));
    }
    match wal_directory {
        Some(directory) if directory.exists() => failure(format!(
            "wal-dir {:?} exists",
            directory.display().to_string()
        )),
        _ => Ok(()),
    }
}

/// The identity of the restored cluster, from the command line.
pub(super) struct RestoredCluster {
    pub member_id: MemberId,
    pub cluster_id: u64,
    /// Sorted by id, like the log entries that add them.
    pub members: Vec<MemberRecord>,
    pub revision_bump: i64,
}

impl RestoredCluster {
    /// Checks the arguments as etcdutl does.
    pub fn new(arguments: &MemberArguments) -> Result<Self, Failure> {
        if (arguments.bump_revision > 0) != arguments.mark_compacted {
            return Err(Failure::bad_arguments(
                "--mark-compacted required if --revision-bump > 0",
            ));
        }
        let revision_bump = i64::try_from(arguments.bump_revision)
            .map_err(|_| Failure::bad_arguments("--bump-revision is too large"))?;

        let cluster = InitialCluster::parse(&arguments.initial_cluster).map_err(Failure::error)?;
        let token = &arguments.initial_cluster_token;
        let name = &arguments.name;
        let Some(local_urls) = cluster.members.get(name) else {
            return Err(Failure::error(format!(
                "couldn't find local name {name:?} in the initial cluster configuration"
            )));
        };

        let urls = arguments.initial_advertise_peer_urls.split(',');
        let entries: Vec<_> = urls.map(|url| format!("{name}={url}")).collect();
        let advertised = InitialCluster::parse(&entries.join(",")).map_err(Failure::error)?;
        let advertised = advertised.members.get(name).map_or(&[][..], Vec::as_slice);
        if let Err(reason) = check_same_addresses(advertised, local_urls) {
            return Err(Failure::error(format!(
                "--initial-cluster has different URLs for {name:?} than \
                 --initial-advertise-peer-urls={} ({reason})",
                arguments.initial_advertise_peer_urls
            )));
        }
        if cluster.has_duplicate_url() {
            return Err(Failure::error(format!(
                "initial cluster {cluster} has duplicate url"
            )));
        }

        let mut members: Vec<MemberRecord> = cluster
            .members
            .iter()
            .map(|(name, urls)| MemberRecord {
                id: identity::member_id(urls, token).0,
                name: name.clone(),
                peer_urls: urls.iter().map(ToString::to_string).collect(),
                client_urls: Vec::new(),
                is_learner: false,
            })
            .collect();
        members.sort_by_key(|member| member.id);

        Ok(Self {
            member_id: identity::member_id(local_urls, token),
            cluster_id: identity::cluster_id(members.iter().map(MemberRecord::id)),
            members,
            revision_bump,
        })
    }

    fn new_member(&self, database: &BoltFile) -> Result<NewMember, Failure> {
        let members = self.members.iter().cloned();
        let member_list = MemberList {
            members: members.map(|member| (member.id(), member)).collect(),
            cluster_version: read_members(database)?.cluster_version,
            ..MemberList::default()
        };

        // The Raft log starts as if one ConfChange entry per member had already been applied. etcd
        // counts entries from 1, openraft from 0.
        let position = LogPosition {
            term: FIRST_TERM,
            index: LogIndex(self.members.len() as u64 - 1),
        };
        let voted_for = self.members.first().map_or(0, |member| member.id);

        Ok(NewMember {
            identity: Identity {
                cluster_id: self.cluster_id,
                member_id: self.member_id,
                should_bootstrap: false,
                log_exists: true,
                seeds: seeds(&member_list),
            },
            member_list,
            position,
            vote: (FIRST_TERM, MemberId(voted_for)),
            entries: Vec::new(),
            committed: position,
            revision_bump: self.revision_bump,
            auth: RestoredAuth::Unchanged,
            mirror_state: None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duplicate_peer_url_is_rejected() {
        let cluster = "a=http://localhost:2380,b=http://localhost:2380";
        let arguments = MemberArguments {
            name: "a".into(),
            initial_cluster: cluster.into(),
            initial_cluster_token: "token".into(),
            initial_advertise_peer_urls: "http://localhost:2380".into(),
            bump_revision: 0,
            mark_compacted: false,
            skip_hash_check: false,
        };
        let error = RestoredCluster::new(&arguments)
            .err()
            .map(|failure| failure.text);
        assert_eq!(
            error,
            Some(format!("initial cluster {cluster} has duplicate url"))
        );
    }
}
