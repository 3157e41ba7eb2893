//! Writes the fixtures.

use std::fs;

use metastore_proto::etcdserverpb as pb;
use metastore_tests::eventually;

use super::*;
use crate::support::{KillOnDrop, ensure};

const STEP_TIMEOUT: Duration = Duration::from_secs(30);
/// A test key in age-keygen's format.
const AGE_KEY: &str = "AGE-SECRET-KEY-1ZYG3ZYG3ZYG3ZYG3ZYG3ZYG3ZYG3ZYG3ZYG3ZYG3ZYG3ZYG3ZYGSUZRZYL";

/// With `METASTORE_ADD_FIXTURES=1`, the new fixtures are added to the checked-in sets.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn new_fixtures_can_be_written() {
    with_test_timeout(TEST_TIMEOUT, async {
        let fixtures = Fixtures(tempfile::tempdir().unwrap());
        fs::create_dir(fixtures.path("expected")).unwrap();
        fs::write(fixtures.path("age.key"), AGE_KEY).unwrap();
        for engine in ["rocksdb", "memory"] {
            fixtures.write(engine).await;
        }
        fixtures.write_migration().await;

        // Most of a WAL segment is zeros. Sparse files keep the tarball small.
        let tar_script = "find joined memory migrated rocksdb -type f -size +64k \
                    -exec fallocate --dig-holes {} ';' && \
                    tar --sparse --sort=name --owner=0 --group=0 --numeric-owner -czf fixtures.tar.gz \
                    age.key expected history joined memory migrated rocksdb snapshot.db";
        run_command(Command::new("sh").args(["-c", tar_script]).current_dir(&fixtures.0)).unwrap();
        for engine in ["rocksdb", "memory"] {
            let report = fixtures.run(&format!("metastoreutl inspect {engine}"));
            let report: Value = serde_json::from_str(&report).unwrap();
            let index = |name: &str| report[name].as_u64().unwrap();
            assert!(index("firstIndex") > 1, "the Raft log is not purged: {report}");
            assert!(index("index") > index("appliedIndex") + 30, "too few entries to replay: {report}");
            assert_data_dir_opens(&fixtures, engine).await;
        }

        let report = fixtures.run("metastoreutl inspect migrated");
        let report: Value = serde_json::from_str(&report).unwrap();
        assert_eq!(report["revision"], 2, "the migration is not replayed: {report}");
        assert_migrated_data_dirs_open(&fixtures).await;
        assert_snapshot_file_restores(&fixtures).await;
        assert_archive_restores(&fixtures).await;

        if std::env::var_os("METASTORE_ADD_FIXTURES").is_some() {
            add_set(&fixtures.path("fixtures.tar.gz"));
        }
    })
    .await;
}

fn add_set(tarball: &Path) {
    let name = format!("fixtures-{}.tar.gz", sets().len() + 1);
    let mut set = fs::File::create_new(Path::new(SETS_DIRECTORY).join(&name)).unwrap();
    std::io::copy(&mut fs::File::open(tarball).unwrap(), &mut set).unwrap();

    let mut list = Command::new("sh");
    list.args(["-c", &format!("sha256sum {name} >>{SETS_LIST}")]);
    run_command(list.current_dir(SETS_DIRECTORY)).unwrap();
}

impl Fixtures {
    /// Writes a data directory that has each kind of change twice: in a Raft snapshot, and in log
    /// entries that the engine has not flushed. The RocksDB member is also the source of the
    /// snapshot file and the archive.
    async fn write(&self, engine: &str) {
        let has_archive = engine == "rocksdb";
        let flags = [
            "--bcrypt-cost=4",
            "--snapshot-count=5",
            "--snapshot-catchup-entries=2",
        ];
        let mut member = flags
            .into_iter()
            .fold(self.builder(engine), MemberBuilder::flag)
            .start()
            .await;

        for command in [
            "user add root:secret",
            "user grant-role root root",
            "auth enable",
        ] {
            self.metastorectl(&member, command);
        }

        for round in 1..=2 {
            // Only the first round's archiver merges its change files, so the archive has merged
            // and unmerged files.
            let merge_interval = if round == 1 { "1s" } else { "1h" };
            let archiver = has_archive.then(|| self.start_archiver(&member, merge_interval));
            self.wait_for_archive(&member, has_archive).await;
            // The expiry of a lease without keys has no revision, so the archive learns of it only
            // from a later snapshot. The workload's auth changes cause that snapshot.
            self.let_a_lease_expire(&member).await;
            let revision = self.run_workload(&member, round);
            self.wait_for_archive(&member, has_archive).await;
            if has_archive && round == 2 {
                self.wait_for_archived_users(&member).await;
            }
            self.metastorectl(&member, &format!("compaction {revision}"));

            if round == 1 {
                eventually(
                    "there is a Raft snapshot and a merged file",
                    STEP_TIMEOUT,
                    || async {
                        let is_merged = !has_archive || self.path("history/000001/hours").exists();
                        let snapshots = member.metric("metastore_snapshots_built_total");
                        (is_merged && snapshots > 1.0)
                            .then_some(())
                            .ok_or(format!("{snapshots}"))
                    },
                )
                .await;
                drop(archiver);
                member.terminate().await;
                member.add_flag("--snapshot-count=10000");
                member.restart().await;
            }
        }

        self.write_expected(
            engine,
            &json!({"data": self.data(&member), "members": self.members(&member)}),
        );
        if has_archive {
            self.write_expected("history", &self.archived_changes());
            self.metastorectl(&member, "snapshot save snapshot.db");
        }
        member.kill();
    }

    /// Changes keys, leases, users, roles and members. Returns a revision in the middle of these
    /// changes.
    ///
    /// In the commands below, `#` stands for `round`.
    fn run_workload(&self, member: &Member, round: u32) -> i64 {
        let substitute_round = |text: &str| text.replace('#', &round.to_string());
        let run = |line: &str| self.metastorectl(member, &substitute_round(line));
        let run_with_input = |line: &str, input: &str| {
            fs::write(self.path("input"), substitute_round(input)).unwrap();
            let line = format!(
                "metastorectl --endpoints={} {ROOT_USER_FLAG} {line}",
                member.endpoint()
            );
            let input = fs::File::open(self.path("input")).unwrap();
            run_command(self.command(&substitute_round(&line)).stdin(input)).unwrap()
        };
        let second_word = |text: String| text.split_whitespace().nth(1).unwrap().to_owned();

        let [lease, lease_to_revoke] = [(); 2].map(|()| second_word(run("lease grant 100000#")));
        for line in [
            "put key#/kept first",
            "put key#/kept second",
            "put key#/gone x",
            "del key#/gone",
        ] {
            run(line);
        }
        let revision = self.read(member, "get key")["header"]["revision"]
            .as_i64()
            .unwrap();

        let txn = "value(\"key#/kept\") = \"second\"\n\nput key#/txn/a 1\nput key#/txn/b 2\n\n\n";
        assert!(run_with_input("txn", txn).starts_with("SUCCESS"));
        // The history index escapes zero bytes in keys.
        for operation in [
            r#"put "key#/zero\x00" first"#,
            r#"put "key#/zero\x00" second"#,
            r#"del "key#/zero\x00""#,
        ] {
            run_with_input("txn", &format!("\n{operation}\n\n\n"));
        }
        run("user add user#:first");
        run_with_input("user passwd user# --interactive=false", "changed\n");
        let learner = second_word(run(
            "member add removed# --learner --peer-urls=http://127.0.0.1:#",
        ));

        for line in [
            format!("member update {learner} --peer-urls=http://127.0.0.1:1#").as_str(),
            &format!("member remove {learner}"),
            &format!("put key#/leased value --lease={lease}"),
            &format!("put key#/revoked value --lease={lease_to_revoke}"),
            &format!("lease revoke {lease_to_revoke}"),
            &format!("put key#/large {}", "0123456789".repeat(500)),
            "put key#/large small",
            &format!("put key#/{} first", "long".repeat(100)),
            &format!("put key#/{} second", "long".repeat(100)),
            &format!("put key#/{} first", "gone".repeat(100)),
            &format!("del key#/{}", "gone".repeat(100)),
            "put key#/kept third",
            "put key#/kept --ignore-value",
            "put key#/gone again",
            "put key#/range/a 1",
            "put key#/range/b 2",
            "del key#/range/ --prefix",
            "role add role#",
            "role grant-permission role# readwrite key#/ --prefix",
            "role grant-permission role# read other",
            "role revoke-permission role# other",
            "role add gone",
            "user add gone --no-password",
            "user grant-role user# role#",
            "user grant-role user# gone",
            "user revoke-role user# gone",
            "role delete gone",
            "user delete gone",
            "auth disable",
            "auth enable",
        ] {
            run(line);
        }

        if round == 2 {
            run("member add learner --learner --peer-urls=http://127.0.0.1:3");
        }
        revision
    }

    async fn let_a_lease_expire(&self, member: &Member) {
        let granted = self.metastorectl(member, "lease grant 1");
        let lease = granted.split_whitespace().nth(1).unwrap();
        eventually("the lease expires", STEP_TIMEOUT, || async {
            let leases = self.metastorectl(member, "lease list");
            ensure(!leases.contains(lease), leases)
        })
        .await;
    }

    /// Writes the data directories of the [`MIGRATED_MEMBERS`]. They also have what the other
    /// directories cannot have: an active alarm, and a change of the voters.
    async fn write_migration(&self) {
        let source = Member::start(Binary::MetaStore).await;
        self.metastorectl(&source, "put key/copied first");
        let builder = MemberBuilder::new(Binary::MetaStore).name("migrated");
        let builder = builder.flag(format!("--mirror-endpoints={}", source.endpoint()));
        let mut member = builder.flag("--bcrypt-cost=4").start().await;

        let granted = self.metastorectl(&member, "lease grant 100000");
        let lease = granted.split_whitespace().nth(1).unwrap();
        for line in [
            format!("put key/leased value --lease={lease}").as_str(),
            "put key/copied second",
            "put key/gone x",
            "del key/gone",
            "user add mirrored:secret",
            "compaction 3",
        ] {
            self.metastorectl(&member, line);
        }
        self.retry(&member, "cutover --max-pause=30s").await;
        self.metastorectl(&member, "put key/own value");
        self.cancel_a_downgrade(&member).await;

        let alarm = pb::AlarmRequest {
            action: pb::alarm_request::AlarmAction::Activate as i32,
            member_id: self.members(&member)["header"]["member_id"]
                .as_u64()
                .unwrap(),
            alarm: pb::AlarmType::Nospace as i32,
        };
        member.client().maintenance.alarm(alarm).await.unwrap();

        self.write_expected("migrated", &self.migrated_state(&member));
        member.kill();
        let mut copy = Command::new("cp");
        run_command(
            copy.arg("-R")
                .arg(member.data_dir())
                .arg(self.path("migrated")),
        )
        .unwrap();
        self.write_joined_member(member).await;
    }

    async fn cancel_a_downgrade(&self, member: &Member) {
        self.retry(member, "downgrade enable 3.6").await;
        self.metastorectl(member, "downgrade cancel");
    }

    /// Adds a member to the cluster of the stopped member `first`, and then makes the new member
    /// the only one.
    async fn write_joined_member(&self, mut first: Member) {
        first.add_flag("--snapshot-count=1");
        first.add_flag("--snapshot-catchup-entries=1");
        first.restart().await;
        eventually("there is a Raft snapshot", STEP_TIMEOUT, || async {
            self.metastorectl(&first, "del key/absent");
            let snapshots = first.metric("metastore_snapshots_built_total");
            ensure(snapshots > 1.0, snapshots)
        })
        .await;

        let builder = self.migrated_builder("joined");
        let add = format!(
            "member add joined --learner --peer-urls={}",
            builder.peer_url()
        );
        let added = self.metastorectl(&first, &add);
        let id = added.split_whitespace().nth(1).unwrap();
        let members = [first.builder(), &builder].map(MemberBuilder::initial_cluster_entry);
        let mut member = builder.joining(members.into()).start().await;
        self.retry(&first, &format!("member promote {id}")).await;
        member.wait_until_serving().await;
        assert!(
            self.path("joined/member/store/CURRENT").exists(),
            "the member has not installed a snapshot"
        );

        first.kill();
        member.kill();
        member.add_flag("--force-new-cluster");
        member.restart().await;
        self.write_expected("joined", &self.migrated_state(&member));
        member.kill();
    }

    /// Runs a command of metastorectl until it succeeds.
    async fn retry(&self, member: &Member, arguments: &str) {
        let line = format!("metastorectl --endpoints={} {arguments}", member.endpoint());
        eventually(arguments, STEP_TIMEOUT, || async {
            run_command(&mut self.command(&line))
        })
        .await;
    }

    /// Users and roles are only in the snapshots, which follow an auth change after a while.
    async fn wait_for_archived_users(&self, member: &Member) {
        let revision = &self.read(member, "auth status")["authRevision"];
        let part = format!("_auth-{revision}-on-");
        eventually("the archive has the users", STEP_TIMEOUT, || async {
            let mut files = fs::read_dir(self.path("history/000001/snapshots"))
                .unwrap()
                .flatten();
            let is_current = |name: &str| name.contains(&part) && name.ends_with(".age");
            ensure(
                files.any(|file| is_current(&file.file_name().to_string_lossy())),
                &part,
            )
        })
        .await;
    }

    fn start_archiver(&self, member: &Member, merge_interval: &str) -> KillOnDrop {
        let mut command = self.command(&format!(
            "metastore-history archive --endpoints={} {ROOT_USER_FLAG} --to=history --age-key-file=age.key \
             --spool-dir=spool --interval=100ms --merge-interval={merge_interval}",
            member.endpoint()
        ));
        KillOnDrop(command.spawn().unwrap())
    }

    async fn wait_for_archive(&self, member: &Member, has_archive: bool) {
        if !has_archive {
            return;
        }
        let revision = &self.read(member, "get key")["header"]["revision"];
        eventually(
            "the archive has the last revision",
            STEP_TIMEOUT,
            || async {
                let mut command =
                    self.command(&format!("metastore-history status {ARCHIVE_FLAGS} -w json"));
                let status: Value = serde_json::from_str(&run_command(&mut command)?).unwrap();
                let timeline = &status["timelines"][0];
                let is_complete = timeline["revision"] == *revision && timeline["snapshots"] != 0;
                is_complete.then_some(()).ok_or(status.to_string())
            },
        )
        .await;
    }

    fn write_expected(&self, name: &str, value: &Value) {
        fs::write(
            self.path(&format!("expected/{name}.json")),
            format!("{value:#}\n"),
        )
        .unwrap();
    }
}
