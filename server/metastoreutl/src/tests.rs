//! Export/import round-trip tests for every storage engine.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use metastore_consensus::state_machine::LogPosition;
use metastore_data_directory::engines::EngineKind;
use metastore_data_directory::identity::Identity;
use metastore_data_directory::members::MemberList;
use metastore_etcd_convert::etcd_directory::seeds;
use metastore_etcd_convert::export::{FileReceiver, export};
use metastore_etcd_convert::format::BoltFile;
use metastore_etcd_convert::import::{ImportTarget, NewMember, RestoredAuth, auth_rows, import};
use metastore_proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, LeaseCheckpoint, LeaseCheckpointRequest,
    LeaseGrantRequest, PutRequest,
};
use metastore_proto::internal::command::Request;
use metastore_proto::internal::{Command, LeaseRevokeCommand, MemberRecord};
use metastore_proto::{LeaseId, LogIndex, MemberId, Term};
use metastore_store::engine::Table;
use metastore_store::{Applier, MemoryEngine, Reader, StoreOptions};
use proptest::prelude::*;

use super::data_directory::OpenDirectory;
use super::{hash_kv, status, verify};

#[derive(Clone, Debug)]
enum Step {
    Put {
        key: u8,
        lease: i64,
        bytes: usize,
    },
    Delete {
        from: u8,
        to: u8,
    },
    Grant(i64),
    Revoke(i64),
    /// Compacts at `n / 255` of the current revision.
    Compact(u8),
    /// Deletes at most this many compacted records.
    CollectGarbage(usize),
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        8 => (0u8..12, 0i64..3, 0usize..9000)
            .prop_map(|(key, lease, bytes)| Step::Put { key, lease, bytes }),
        2 => (0u8..12, 0u8..14).prop_map(|(from, to)| Step::Delete { from, to }),
        1 => (1i64..3).prop_map(Step::Grant),
        1 => (1i64..3).prop_map(Step::Revoke),
        1 => any::<u8>().prop_map(Step::Compact),
        1 => (1usize..5).prop_map(Step::CollectGarbage),
    ]
}

fn key(number: u8) -> String {
    format!("key-{number:03}")
}

fn execute(applier: &mut Applier, request: Request) {
    let command = Command {
        request: Some(request),
        ..Command::default()
    };
    // Random commands may be rejected.
    let _ = applier.execute(&command, Term(1)).expect("no engine error");
    applier.commit().expect("no engine error");
}

fn run(applier: &mut Applier, reader: &Reader, step: &Step) {
    let request = match *step {
        Step::Put {
            key: number,
            lease,
            bytes,
        } => Request::Put(PutRequest {
            key: key(number).into(),
            value: vec![number; bytes].into(),
            lease,
            ..PutRequest::default()
        }),
        Step::Delete { from, to } => Request::DeleteRange(DeleteRangeRequest {
            key: key(from).into(),
            range_end: key(to).into(),
            prev_kv: false,
        }),
        Step::Grant(id) => Request::LeaseGrant(LeaseGrantRequest { id, ttl: 60 * id }),
        Step::Revoke(id) => Request::LeaseRevoke(LeaseRevokeCommand {
            id,
            expired_in_term: 0,
        }),
        Step::Compact(numerator) => Request::Compaction(CompactionRequest {
            revision: reader.revision() * i64::from(numerator) / 255,
            physical: false,
        }),
        Step::CollectGarbage(records) => {
            let _ = reader
                .collect_garbage_step(records)
                .expect("no engine error");
            return;
        }
    };

    execute(applier, request);
}

/// The bytes received so far, and the announced file size.
struct FileWriter(Vec<u8>, u64);

impl FileReceiver for FileWriter {
    fn begin(&mut self, file_bytes: u64) -> std::io::Result<()> {
        self.1 = file_bytes;
        Ok(())
    }

    fn bytes(&mut self, bytes: &[u8]) -> std::io::Result<()> {
        self.0.extend_from_slice(bytes);
        Ok(())
    }
}

fn new_member() -> NewMember {
    let mut member_list = MemberList::default();
    member_list.members.insert(
        MemberId(7),
        MemberRecord {
            id: 7,
            name: "one".to_owned(),
            peer_urls: vec!["http://localhost:1".to_owned()],
            ..MemberRecord::default()
        },
    );

    let position = LogPosition {
        term: Term(1),
        index: LogIndex(0),
    };

    NewMember {
        identity: Identity {
            cluster_id: 9,
            member_id: MemberId(7),
            should_bootstrap: false,
            log_exists: true,
            seeds: seeds(&member_list),
        },
        member_list,
        position,
        vote: (Term(1), MemberId(7)),
        entries: Vec::new(),
        committed: position,
        revision_bump: 0,
        auth: RestoredAuth::Unchanged,
        mirror_state: None,
    }
}

/// The state that must match between two stores: the hash at every revision that can be read,
/// leases and keys.
fn fingerprint(reader: &Reader) -> Vec<String> {
    let first = reader.compact_revision().max(1);
    let mut fingerprint: Vec<String> = (first..=reader.revision())
        .map(|revision| format!("{:?}", reader.hash_kv(revision).expect("readable").hash))
        .collect();
    let mut leases = reader.leases().expect("no engine error");
    leases.sort_by_key(|lease| lease.id);
    for lease in leases {
        let keys = reader
            .lease_keys(LeaseId(lease.id))
            .expect("no engine error");
        fingerprint.push(format!("{lease:?} {keys:?}"));
    }
    fingerprint
}

/// Imports a file, and returns the problems that `verify` finds in the result.
fn import_member(
    engine: EngineKind,
    file: &Path,
    directory: &Path,
    member: &NewMember,
) -> Vec<String> {
    let member_directory = directory.join("member");
    std::fs::create_dir_all(&member_directory).expect("the directory is writable");
    let database = BoltFile::open(file).expect("an intact file");
    let target = ImportTarget {
        member_directory: &member_directory,
        wal_directory: None,
        engine,
    };
    import(&database, member, &target, &mut |_| {}).expect("an intact file");
    verify::find_problems(directory).expect("an intact directory")
}

/// Exports an engine as an etcd database.
fn export_to_file(engine: Arc<MemoryEngine>, directory: &Path) -> PathBuf {
    let mut writer = FileWriter(Vec::new(), 0);
    let shared: metastore_store::SharedEngine = engine;
    export(&shared, &mut writer).expect("writing to memory succeeds");
    assert_eq!(writer.0.len() as u64, writer.1);
    let file = directory.join("db");
    std::fs::write(&file, &writer.0).expect("the directory is writable");
    file
}

/// An undecodable user in the store or the Raft log would prevent the member from restarting.
#[test]
fn an_undecodable_user_is_not_imported() {
    for (name, is_readable) in [(&b"user/a"[..], true), (b"user/\xff", false)] {
        let engine = Arc::new(MemoryEngine::new());
        let (mut applier, _) = metastore_store::open(engine.clone(), StoreOptions::default())
            .expect("an empty engine");
        applier.put_row(Table::Auth, Bytes::from_static(name), Bytes::new());
        applier.commit().expect("no engine error");
        let directory = tempfile::tempdir().expect("a temporary directory");
        let database =
            BoltFile::open(&export_to_file(engine, directory.path())).expect("an intact file");
        let rows = auth_rows(&database, &RestoredAuth::Unchanged);
        assert_eq!(rows.is_ok(), is_readable, "{rows:?}");
    }
}

/// A cluster that mirrors another one must ignore the remaining TTL in a lease checkpoint, because
/// the source cluster may have renewed the lease since that checkpoint.
#[test]
fn a_mirror_imports_leases_with_their_full_ttl() {
    let engine = Arc::new(MemoryEngine::new());
    let (mut applier, _) =
        metastore_store::open(engine.clone(), StoreOptions::default()).expect("an empty engine");
    let lease = LeaseGrantRequest { id: 1, ttl: 400 };
    execute(&mut applier, Request::LeaseGrant(lease));
    let checkpoint = LeaseCheckpoint {
        id: 1,
        remaining_ttl: 100,
    };
    let checkpoint = LeaseCheckpointRequest {
        checkpoints: vec![checkpoint],
    };
    execute(&mut applier, Request::LeaseCheckpoint(checkpoint));
    let directory = tempfile::tempdir().expect("a temporary directory");
    let file = export_to_file(engine, directory.path());
    let mirror_state = Some((Bytes::from_static(b"following"), Bytes::new()));
    for (mirror_state, remaining_ttl) in [(None, 100), (mirror_state, 0)] {
        let data_dir = directory.path().join(remaining_ttl.to_string());
        let member = NewMember {
            mirror_state,
            ..new_member()
        };
        import_member(EngineKind::Memory, &file, &data_dir, &member);
        let imported = OpenDirectory::open(&data_dir, None).expect("an intact directory");
        let lease = imported.reader.lease(LeaseId(1)).expect("no engine error");
        assert_eq!(lease.expect("a lease").remaining_ttl, remaining_ttl);
    }
}

proptest! {
    #![proptest_config(metastore_mutations::proptest_config(8))]

    #[test]
    fn an_exported_store_is_imported_unchanged(steps in prop::collection::vec(step(), 1..80)) {
        let engine = Arc::new(MemoryEngine::new());
        let (mut applier, reader) =
            metastore_store::open(engine.clone(), StoreOptions::default()).expect("an empty engine");
        for step in &steps {
            run(&mut applier, &reader, step);
        }
        let directory = tempfile::tempdir().expect("a temporary directory");
        let file = export_to_file(engine, directory.path());
        let expected = fingerprint(&reader);
        for kind in [EngineKind::Memory, EngineKind::RocksDb] {
            let data_dir = directory.path().join(format!("{kind:?}"));
            prop_assert_eq!(import_member(kind, &file, &data_dir, &new_member()), Vec::<String>::new());
            let imported = OpenDirectory::open(&data_dir, None).expect("an intact directory").reader;
            prop_assert_eq!(fingerprint(&imported), expected.clone());
            prop_assert_eq!(imported.revision(), reader.revision());
        }
    }

    #[test]
    fn a_snapshot_has_the_hashes_and_key_count_of_its_store(steps in prop::collection::vec(step(), 1..80)) {
        let engine = Arc::new(MemoryEngine::new());
        let (mut applier, reader) =
            metastore_store::open(engine.clone(), StoreOptions::default()).expect("an empty engine");
        for step in &steps {
            run(&mut applier, &reader, step);
        }
        let directory = tempfile::tempdir().expect("a temporary directory");
        let file = export_to_file(engine, directory.path());

        let key_count = status::read(&file).expect("an intact file").total_keys;
        prop_assert_eq!(key_count as i64, reader.key_count().expect("no engine error"));

        let database = BoltFile::open(&file).expect("an intact file");
        for revision in reader.compact_revision().max(0)..=reader.revision() {
            let actual = hash_kv::from_file(&database, revision).expect("an intact file");
            prop_assert_eq!(actual.hash, reader.hash_kv(revision).expect("readable").hash);
        }
    }
}
