//! Tests of the state machine with real engines and directories.

use std::fs;
use std::rc::Rc;
use std::thread;
use std::time::Duration;

use futures::FutureExt;
use metastore_consensus::state_machine::StateMachine as _;
use metastore_data_directory::engines::EngineKind;
use metastore_keyspace::StateOptions;
use metastore_proto::authpb::Permission;
use metastore_proto::etcdserverpb::compare::TargetUnion;
use metastore_proto::etcdserverpb::request_op::Request as Operation;
use metastore_proto::etcdserverpb::{
    AlarmRequest, AuthRoleGrantPermissionRequest, CompactionRequest, Compare, DeleteRangeRequest,
    LeaseCheckpoint, LeaseCheckpointRequest, LeaseGrantRequest, PutRequest, RangeRequest,
    RequestOp, TxnRequest,
};
use metastore_proto::internal::command::Request;
use metastore_proto::internal::cutover_step::Step;
use metastore_proto::internal::{
    AuthenticateCommand, Bootstrap, ClusterVersionSet, CutoverStep, LeaseRevokeCommand,
    MemberPublish, MirrorBatch, UserAddCommand,
};
use metastore_proto::mvccpb::Event;
use metastore_proto::{KeyValue, LeaseId, LogIndex, MemberId, Term};
use metastore_store::validate;
use metastore_tokens::TokenProvider;
use metastore_watch::HubOptions;

use super::*;

const ENGINES: [EngineKind; 2] = [EngineKind::RocksDb, EngineKind::Memory];
/// Timeout for waiting on another thread. Generous, because many tests share few cores.
const TIMEOUT: Duration = Duration::from_secs(30);

fn eventually(condition: &str, mut probe: impl FnMut() -> bool) {
    let started = Instant::now();
    while !probe() {
        assert!(started.elapsed() < TIMEOUT, "still waiting: {condition}");
        thread::sleep(Duration::from_millis(10));
    }
}

/// A state machine with its own directory.
struct Member {
    dir: tempfile::TempDir,
    kind: EngineKind,
    machine: Arc<StateMachine>,
}

fn open(kind: EngineKind, dir: &Path) -> Arc<StateMachine> {
    let options = StateOptions {
        watches: HubOptions::default(),
        metadata_cache_bytes: 1 << 20,
        deletion_bytes_max: 1 << 20,
        quota_bytes: None,
        warning_apply_duration: Duration::from_secs(10),
        election_timeout: Duration::from_secs(1),
        lease_checkpoints: false,
        bcrypt_cost: 4,
    };
    let engines = EngineDirectory::new(kind, dir).unwrap();
    let engine = engines.open().unwrap();
    let pending_requests = PendingRequests::new(1);
    let state = State::open(engine, TokenProvider::None, None, pending_requests, options).unwrap();
    let pending_requests = PendingRequests::new(1);
    Arc::new(StateMachine::open(MemberId(1), engines, Arc::new(state), pending_requests).unwrap())
}

impl Member {
    fn new(kind: EngineKind) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let machine = open(kind, dir.path());
        Self { dir, kind, machine }
    }

    /// A member with a snapshot of ten puts.
    fn with_snapshot(kind: EngineKind) -> Self {
        let member = Self::new(kind);
        member.apply_puts(10);
        member.machine.build_snapshot().unwrap();
        member
    }

    /// Reopens the state machine, as after a process restart.
    fn restart(self) -> Self {
        let Self { dir, kind, machine } = self;
        drop(Arc::into_inner(machine).expect("no other reference to the state machine"));
        // Wait for the thread that deletes a replaced store. Unlike a real restart, reopening
        // leaves that thread running.
        eventually("the replaced store is removed", || {
            let store = fs::read_dir(dir.path().join("store")).unwrap();
            let is_directory = |entry: &fs::DirEntry| entry.path().is_dir();
            store.flatten().filter(is_directory).count() <= 1
        });
        let machine = open(kind, dir.path());
        Self { dir, kind, machine }
    }

    fn apply(&self, request: Request) {
        let command = Command {
            request: Some(request),
            ..Command::default()
        };
        self.apply_command(&command).unwrap();
    }

    fn apply_command(&self, command: &Command) -> Result<(), StateMachineError> {
        self.apply_payload(EntryPayload::Command(command.encode_to_vec().into()))
    }

    fn apply_payload(&self, payload: EntryPayload) -> Result<(), StateMachineError> {
        let applied = self.machine.applied().position;
        let entry = CommittedEntry {
            position: LogPosition {
                term: Term(1),
                index: LogIndex(applied.map_or(0, |last| last.index.0 + 1)),
            },
            payload,
            responder: None,
        };
        self.machine.apply(vec![entry], Vec::new())
    }

    fn apply_puts(&self, count: usize) {
        for number in 0..count {
            self.apply(Request::Put(PutRequest {
                key: Bytes::from_static(b"key"),
                value: number.to_string().into(),
                ..PutRequest::default()
            }));
        }
    }

    fn compact(&self) -> i64 {
        let revision = self.machine.keyspace().reader().revision();
        self.apply(Request::Compaction(CompactionRequest {
            revision,
            physical: false,
        }));
        revision
    }

    /// Copies the snapshot of `leader`, as if received over the network.
    fn receive_from(&self, leader: &Self) -> (std::path::PathBuf, AppliedState) {
        let sent = leader.machine.current_snapshot().expect("a snapshot");
        let incoming = self.machine.incoming_directory().unwrap();
        for file in fs::read_dir(&sent.directory).unwrap() {
            let file = file.unwrap();
            fs::copy(file.path(), incoming.join(file.file_name())).unwrap();
        }
        (incoming, sent.applied)
    }

    fn install_from(&self, leader: &Self) {
        let (incoming, applied) = self.receive_from(leader);
        self.machine.install_snapshot(&incoming, applied).unwrap();
    }

    /// Applies a put whose request ID identifies this member's history.
    fn begin_history(&self, request_id: u64) {
        let command = Command {
            origin_member: 2,
            request_id,
            request: Some(Request::Put(PutRequest {
                key: Bytes::from_static(b"history"),
                ..PutRequest::default()
            })),
            ..Command::default()
        };
        self.apply_command(&command).unwrap();
    }

    /// Asserts that the snapshot covers everything applied.
    fn assert_snapshot_is_current(&self) {
        let snapshot = self.machine.current_snapshot().expect("a snapshot");
        assert_eq!(snapshot.applied, self.machine.applied());
        assert!(snapshot.directory.exists());
    }

    fn snapshot_count(&self) -> usize {
        let snapshots = self.dir.path().join("snapshot");
        fs::read_dir(snapshots).unwrap().count()
    }
}

/// Simulates a newer leader that writes protobuf fields unknown to this version.
#[test]
fn an_entry_with_an_unknown_field_stops_the_member() {
    let member = Member::new(EngineKind::Memory);
    // The protobuf encoding of field number 500, with a length of 0.
    const UNKNOWN: [u8; 3] = [0xa2, 0x1f, 0x00];
    let put = Command {
        request: Some(Request::Put(PutRequest {
            key: Bytes::from_static(b"key"),
            ..PutRequest::default()
        })),
        ..Command::default()
    };
    let with_unknown_field = |known: Vec<u8>| Bytes::from([&known[..], &UNKNOWN].concat());
    for payload in [
        EntryPayload::Command(with_unknown_field(Vec::new())),
        EntryPayload::Command(with_unknown_field(put.encode_to_vec())),
        EntryPayload::Membership(with_unknown_field(Vec::new())),
    ] {
        let error = member.apply_payload(payload).unwrap_err().to_string();
        assert!(error.contains("version of its leader"), "{error}");
        assert_eq!(member.machine.applied().position, None);
    }
}

/// An undecodable entry would make the member crash-loop.
#[test]
fn every_valid_transaction_can_be_decoded() {
    let mut request = TxnRequest::default();
    let mut accepted = 0;
    for _ in 0..128 {
        request = TxnRequest {
            success: vec![RequestOp {
                request: Some(Operation::RequestTxn(request)),
            }],
            ..TxnRequest::default()
        };
        if validate::txn(&request, 128).is_ok() {
            accepted += 1;
            let command = Command {
                request: Some(Request::Txn(request.clone())),
                ..Command::default()
            };
            decode_command(command.encode_to_vec().into()).unwrap();
        }
    }
    assert!(accepted > 30, "{accepted}");
}

/// A put at revision 2, the first change to an empty store.
fn first_event() -> Event {
    let pair = KeyValue {
        key: Bytes::from_static(b"a"),
        create_revision: 2,
        mod_revision: 2,
        version: 1,
        ..KeyValue::default()
    };
    Event {
        kv: Some((&pair).into()),
        ..Event::default()
    }
}

/// One command of each kind, encoded.
fn commands() -> Vec<Vec<u8>> {
    let put = |key: &'static str| PutRequest {
        key: Bytes::from_static(key.as_bytes()),
        value: Bytes::from_static(b"value"),
        lease: 7,
        prev_kv: true,
        ..PutRequest::default()
    };
    let delete = DeleteRangeRequest {
        key: Bytes::from_static(b"a"),
        range_end: Bytes::from_static(b"c"),
        prev_kv: true,
    };
    let operation = |request| RequestOp {
        request: Some(request),
    };
    let member = MemberRecord {
        id: 1,
        name: "one".to_owned(),
        peer_urls: vec!["http://a:1".to_owned()],
        ..MemberRecord::default()
    };

    let requests = [
        Request::LeaseGrant(LeaseGrantRequest { ttl: 60, id: 7 }),
        Request::Put(put("a")),
        Request::DeleteRange(delete.clone()),
        Request::Txn(TxnRequest {
            compare: vec![Compare {
                key: Bytes::from_static(b"a"),
                target_union: Some(TargetUnion::Version(1)),
                ..Compare::default()
            }],
            success: vec![
                operation(Operation::RequestPut(put("b"))),
                operation(Operation::RequestRange(RangeRequest {
                    key: Bytes::from_static(b"a"),
                    range_end: Bytes::from_static(b"\0"),
                    limit: 3,
                    revision: 2,
                    ..RangeRequest::default()
                })),
            ],
            failure: vec![operation(Operation::RequestDeleteRange(delete))],
        }),
        Request::Compaction(CompactionRequest {
            revision: 2,
            physical: true,
        }),
        Request::LeaseCheckpoint(LeaseCheckpointRequest {
            checkpoints: vec![LeaseCheckpoint {
                id: 7,
                remaining_ttl: 9,
            }],
        }),
        Request::LeaseRevoke(LeaseRevokeCommand {
            id: 7,
            expired_in_term: 1,
        }),
        Request::Alarm(AlarmRequest {
            action: 1,
            member_id: 1,
            alarm: 1,
        }),
        Request::Bootstrap(Bootstrap {
            cluster_id: 1,
            members: vec![member],
        }),
        Request::MemberPublish(MemberPublish {
            id: 1,
            name: "one".to_owned(),
            client_urls: vec!["http://a:2".to_owned()],
        }),
        Request::ClusterVersionSet(ClusterVersionSet {
            version: "3.7.0".to_owned(),
        }),
        Request::AuthUserAdd(UserAddCommand {
            name: "root".to_owned(),
            ..UserAddCommand::default()
        }),
        Request::AuthRoleGrantPermission(AuthRoleGrantPermissionRequest {
            name: "root".to_owned(),
            perm: Some(Permission {
                key: Bytes::from_static(b"a"),
                range_end: Bytes::from_static(b"c"),
                ..Permission::default()
            }),
        }),
        Request::Authenticate(AuthenticateCommand {
            name: "root".to_owned(),
            simple_token_prefix: "abc".to_owned(),
        }),
        Request::MirrorBatch(Box::new(MirrorBatch {
            events: vec![first_event()],
            revoked_leases: vec![7],
            compact_revision: 2,
            ..MirrorBatch::default()
        })),
        Request::CutoverStep(CutoverStep {
            cutover_id: 1,
            is_rollback: true,
            ..CutoverStep::default()
        }),
    ];

    let encode = |request| {
        let command = Command {
            origin_member: 1,
            request_id: 1,
            request: Some(request),
            ..Command::default()
        };
        command.encode_to_vec()
    };
    requests.map(encode).into()
}

/// An entry that cannot be applied would make the member crash-loop.
#[test]
fn a_mutated_command_is_rejected_or_applied() {
    let corpus = commands();
    let corpus: Vec<&[u8]> = corpus.iter().map(Vec::as_slice).collect();
    let mut members = std::iter::repeat_with(|| Member::new(EngineKind::Memory))
        // Switch to a new member every 200 commands, because most commands are rejected once a
        // command has enabled auth.
        .flat_map(|member| std::iter::repeat_n(Rc::new(member), 200));
    metastore_mutations::for_each_mutation(&corpus, &[], |bytes| {
        if let Ok(command) = decode_command(Bytes::copy_from_slice(bytes)) {
            let member = members.next().expect("the iterator is infinite");
            member
                .apply_command(&command)
                .expect("a decodable command can be applied");
        }
    });
}

/// In a live migration, a lease grant may be mirrored only after the cutover. The lease must still
/// be created, because the source cluster has already acknowledged the grant to its client.
#[test]
fn a_lease_grant_mirrored_after_the_cutover_is_applied() {
    let member = Member::new(EngineKind::Memory);
    for step in [Step::Begin, Step::Abort] {
        member.apply(Request::CutoverStep(CutoverStep {
            step: step as i32,
            cutover_id: 1,
            is_rollback: true,
            ..CutoverStep::default()
        }));
    }
    assert!(member.machine.keyspace().mirror.is_authoritative());
    member.apply(Request::MirrorBatch(Box::new(MirrorBatch {
        granted_leases: vec![LeaseGrantRequest { id: 7, ttl: 60 }],
        ..MirrorBatch::default()
    })));
    let lease = member
        .machine
        .keyspace()
        .reader()
        .lease(LeaseId(7))
        .unwrap();
    assert_eq!(lease.map(|lease| lease.granted_ttl), Some(60));
}

/// A lagging member applies the last revision and the cutover's `Commit` step in one batch.
#[test]
fn waiters_for_the_last_mirrored_revision_wake_only_once_it_is_readable() {
    let member = Member::new(EngineKind::Memory);
    let step = |step: Step, cutover_id, last_revision| {
        Request::CutoverStep(CutoverStep {
            step: step as i32,
            cutover_id,
            last_revision,
            is_rollback: cutover_id == 1,
            ..CutoverStep::default()
        })
    };
    member.apply(step(Step::Begin, 1, 0));
    member.apply(step(Step::Commit, 1, 1));
    member.apply(step(Step::Begin, 2, 0));
    let state = member.machine.keyspace();
    assert!(state.mirror.is_mirroring());

    let last_change = MirrorBatch {
        events: vec![first_event()],
        ..MirrorBatch::default()
    };
    let requests = [
        Request::MirrorBatch(Box::new(last_change)),
        step(Step::Commit, 2, 2),
    ];
    let commands = requests.map(|request| Command {
        request: Some(request),
        ..Command::default()
    });
    let mut batch = state.begin(commands.iter()).unwrap();
    for (index, command) in (3..).zip(&commands) {
        batch
            .execute(command, Term(1), LogIndex(index), false)
            .unwrap();
    }
    assert!(state.mirror.is_authoritative());
    let mut waiter = std::pin::pin!(state.mirror.wait_for_revision(2));
    assert_eq!(waiter.as_mut().now_or_never(), None);
    batch.commit().unwrap().publish();
    assert_eq!(waiter.now_or_never(), Some(true));
    assert_eq!(state.reader().revision(), 2);
    let waiter_past_cutover = state.mirror.wait_for_revision(3);
    assert_eq!(waiter_past_cutover.now_or_never(), Some(false));
}

#[test]
fn an_installed_snapshot_becomes_the_current_one() {
    for kind in ENGINES {
        for has_older_snapshot in [false, true] {
            let first = Member::with_snapshot(kind);
            let second = Member::new(kind);
            if has_older_snapshot {
                second.apply_puts(5);
                second.machine.build_snapshot().unwrap();
            }
            second.install_from(&first);
            second.assert_snapshot_is_current();
            eventually("the older snapshot is removed", || {
                second.snapshot_count() == 1
            });
            let second = second.restart();
            second.assert_snapshot_is_current();

            let third = Member::new(kind);
            third.install_from(&second);
            third.assert_snapshot_is_current();
            let hash = |member: &Member| member.machine.keyspace().reader().hash().unwrap();
            assert_eq!(hash(&third), hash(&first));
            third.apply_puts(1);
        }
    }
}

/// A member of the first release sends no marker, so only its snapshot shows a fork.
#[test]
fn a_snapshot_of_another_history_is_rejected() {
    for kind in ENGINES {
        let leader = Member::new(kind);
        leader.begin_history(7);
        leader.apply_puts(10);
        leader.machine.build_snapshot().unwrap();
        let revision = |member: &Member| member.machine.keyspace().reader().revision();

        let behind = Member::new(kind);
        behind.begin_history(7);
        let (incoming, applied) = behind.receive_from(&leader);
        behind.machine.verify_snapshot(&incoming, &applied).unwrap();
        behind.machine.install_snapshot(&incoming, applied).unwrap();
        assert_eq!(revision(&behind), revision(&leader));

        let forked = Member::new(kind);
        forked.begin_history(8);
        let (incoming, applied) = forked.receive_from(&leader);
        let error = forked.machine.verify_snapshot(&incoming, &applied);
        let error = error.unwrap_err().to_string();
        assert!(error.contains("different commands in term 1"), "{error}");

        // This member begins its own history between the verification and the installation.
        let late = Member::new(kind);
        let (incoming, applied) = late.receive_from(&leader);
        late.machine.verify_snapshot(&incoming, &applied).unwrap();
        late.begin_history(8);
        let error = late.machine.install_snapshot(&incoming, applied);
        let error = error.unwrap_err().to_string();
        assert!(error.contains("different commands in term 1"), "{error}");
        assert_eq!(revision(&late), 2);
    }
}

#[test]
fn a_concurrent_build_does_not_replace_a_newer_snapshot() {
    for kind in ENGINES {
        let leader = Member::with_snapshot(kind);
        let follower = Member::new(kind);
        follower.apply_puts(5);
        let old_engine = follower.machine.keyspace().reader().engine();
        follower.install_from(&leader);
        // Finish a build that started before the install.
        let built = follower.machine.engines.build_snapshot(&*old_engine);
        follower.machine.retain_newer_snapshot(built.unwrap());
        drop(old_engine);
        follower.assert_snapshot_is_current();
        eventually("the older snapshot is removed", || {
            follower.snapshot_count() == 1
        });

        // A crash may leave both the older and the newer snapshot on disk.
        let other = Member::new(kind);
        other.apply_puts(5);
        let engine = other.machine.keyspace().reader().engine();
        let built = follower.machine.engines.build_snapshot(&*engine);
        drop(built.unwrap());
        assert_eq!(follower.snapshot_count(), 2);
        let follower = follower.restart();
        follower.assert_snapshot_is_current();
        assert_eq!(follower.snapshot_count(), 1);
    }
}

#[test]
fn snapshot_can_be_replaced_at_the_same_index() {
    for kind in ENGINES {
        let member = Member::new(kind);
        member.apply_puts(5);
        let first = member.machine.build_snapshot().unwrap();
        // Build a second snapshot without applying any entry, as a defragmentation does.
        let second = member.machine.build_snapshot().unwrap();
        assert_eq!(first.applied, second.applied);
        assert!(
            first.directory.exists(),
            "the first snapshot is still referenced"
        );
        assert!(second.directory.exists());
        drop((first, second));
        eventually("the older snapshot is removed", || {
            member.snapshot_count() == 1
        });
        let member = member.restart();
        member.assert_snapshot_is_current();

        let last = member.machine.current_snapshot().unwrap();
        fs::remove_dir_all(&last.directory).unwrap();
        assert_eq!(member.machine.current_snapshot(), None);
    }
}

#[test]
fn replaced_database_is_kept_until_readers_finish() {
    let leader = Member::with_snapshot(EngineKind::RocksDb);
    let follower = Member::new(EngineKind::RocksDb);
    follower.apply_puts(5);
    let reader = follower.machine.keyspace().reader();
    let old = follower.dir.path().join("store/0");
    follower.install_from(&leader);
    assert_eq!(reader.revision(), 6);
    assert!(reader.hash().is_ok(), "a reader keeps the old state");
    assert!(old.exists());
    drop(reader);
    eventually("the replaced database is removed", || !old.exists());
    assert_eq!(follower.machine.keyspace().reader().revision(), 11);
}

/// Runs compactions. Join the thread after `Compaction::close`.
fn compact_in_background(member: &Member) -> thread::JoinHandle<()> {
    let state = Arc::clone(member.machine.keyspace());
    thread::spawn(move || {
        state.run_compaction(1000, Duration::ZERO, |error| panic!("{error}"));
    })
}

async fn wait_for_compaction(member: &Member, revision: i64) {
    let finished = member.machine.keyspace().compaction.wait_finished(revision);
    let result = tokio::time::timeout(TIMEOUT, finished).await;
    result.unwrap_or_else(|_| panic!("still waiting for the compaction at {revision}"));
}

#[tokio::test]
async fn a_pending_compaction_in_a_snapshot_is_resumed() {
    for kind in ENGINES {
        let leader = Member::new(kind);
        leader.apply_puts(10);
        let revision = leader.compact();
        leader.machine.build_snapshot().unwrap();

        let follower = Member::new(kind);
        follower.apply_puts(5);
        let earlier = follower.compact();
        let thread = compact_in_background(&follower);
        wait_for_compaction(&follower, earlier).await;
        follower.install_from(&leader);
        wait_for_compaction(&follower, revision).await;
        follower.machine.keyspace().compaction.close();
        thread.join().unwrap();
    }
}

/// The snapshot lacks the compacted revisions, so hashing the compaction would give a different
/// result than on the other members, and raise an alarm.
#[tokio::test]
async fn a_compaction_that_the_snapshot_sender_already_finished_is_not_hashed() {
    for kind in ENGINES {
        let leader = Member::new(kind);
        leader.apply_puts(10);
        let revision = leader.compact();
        let reader = leader.machine.keyspace().reader();
        while reader.collect_garbage_step_up_to(revision, 1000).unwrap() {}
        leader.apply_puts(1);
        leader.machine.build_snapshot().unwrap();

        let follower = Member::new(kind);
        follower.apply_puts(10);
        assert_eq!(follower.compact(), revision);
        follower.install_from(&leader);
        let thread = compact_in_background(&follower);
        wait_for_compaction(&follower, revision).await;
        assert_eq!(follower.machine.keyspace().compaction.hash(revision), None);
        follower.machine.keyspace().compaction.close();
        thread.join().unwrap();
    }
}

#[test]
fn an_unknown_cutover_step_is_rejected() {
    let step = metastore_proto::internal::CutoverStep {
        step: 100,
        ..Default::default()
    };
    let command = Command {
        request: Some(Request::CutoverStep(step)),
        ..Command::default()
    };
    let error = decode_command(command.encode_to_vec().into())
        .unwrap_err()
        .to_string();
    assert!(
        error.contains("a newer version wrote this command"),
        "{error}"
    );
}

#[test]
fn the_memory_engine_rejects_a_rocksdb_store_that_has_no_snapshot() {
    let dir = tempfile::tempdir().unwrap();
    let open = |kind| {
        EngineDirectory::new(kind, dir.path())
            .unwrap()
            .open()
            .map(drop)
    };
    open(EngineKind::RocksDb).unwrap();
    let error = open(EngineKind::Memory).unwrap_err().to_string();
    assert!(error.contains("start with --engine=rocksdb"), "{error}");
    open(EngineKind::RocksDb).unwrap();
}

#[test]
fn a_panic_names_its_entry_and_the_way_back() {
    let member = Member::new(EngineKind::Memory);
    member.apply_puts(3);

    // A membership entry panics without its membership.
    let error = member
        .apply_payload(EntryPayload::Membership(Bytes::new()))
        .unwrap_err()
        .0;
    assert!(
        error.contains("entry 4 panicked") && error.contains(CANNOT_APPLY_ADVICE),
        "{error}"
    );
}
