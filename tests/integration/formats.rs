//! On-disk compatibility: files written by an earlier build must be read back exactly by every
//! later build.
//!
//! Each tarball in `formats/` is one set of fixtures. It contains the files, and under `expected/`
//! the responses of the build that wrote them. A set stands for what users have stored, so it never
//! changes. `make format-fixtures` adds a set.

#![allow(missing_docs, clippy::unwrap_used)]

mod write;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use metastore_tests::{Binary, Member, MemberBuilder, with_test_timeout};
use serde_json::{Value, json};
use tempfile::TempDir;

const TEST_TIMEOUT: Duration = Duration::from_secs(180);
const SETS_DIRECTORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/integration/formats");
/// The file in [`SETS_DIRECTORY`] that lists the sets with their checksums, oldest first.
const SETS_LIST: &str = "fixtures.sha256";
const ROOT_USER_FLAG: &str = "--user=root:secret";
const ARCHIVE_FLAGS: &str = "--from=history --age-key-file=age.key";
/// The data directories of a cluster after a live migration. The member `migrated` has the
/// migration in its Raft log. The member `joined` has received its result in a Raft snapshot.
const MIGRATED_MEMBERS: [&str; 2] = ["migrated", "joined"];

/// A temporary directory that contains the fixtures. All commands run in this directory.
struct Fixtures(TempDir);

impl Fixtures {
    fn unpack(set: &str) -> Self {
        let fixtures = Self(tempfile::tempdir().unwrap());
        run_command(
            Command::new("tar")
                .args(["-xzf", &format!("{SETS_DIRECTORY}/{set}")])
                .current_dir(&fixtures.0),
        )
        .unwrap();
        fixtures
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn expected(&self, name: &str) -> Value {
        let text = std::fs::read(self.path(&format!("expected/{name}.json"))).unwrap();
        serde_json::from_slice(&text).unwrap()
    }

    /// Parses a command line whose first word names a MetaStore binary.
    fn command(&self, line: &str) -> Command {
        let mut words = line.split(' ');
        let path = Binary::MetaStore
            .path()
            .with_file_name(words.next().unwrap());
        let mut command = Command::new(path);
        command.args(words).current_dir(&self.0);
        command
    }

    fn run(&self, line: &str) -> String {
        run_command(&mut self.command(line)).unwrap_or_else(|error| panic!("{line}: {error}"))
    }

    fn metastorectl(&self, member: &Member, arguments: &str) -> String {
        let flags = format!("--endpoints={} --command-timeout=60s", member.endpoint());
        self.run(&format!(
            "metastorectl {flags} {ROOT_USER_FLAG} {arguments}"
        ))
    }

    fn builder(&self, engine: &str) -> MemberBuilder {
        let builder = MemberBuilder::new(Binary::MetaStore).data_dir(&self.path(engine));
        builder.flag(format!("--engine={engine}"))
    }

    fn migrated_builder(&self, name: &str) -> MemberBuilder {
        let builder = MemberBuilder::new(Binary::MetaStore).name(name);
        builder.data_dir(&self.path(name))
    }

    async fn restore(&self, file: &str) -> Member {
        self.run(&format!(
            "metastoreutl snapshot restore {file} --data-dir={file}.restored"
        ));
        MemberBuilder::new(Binary::MetaStore)
            .data_dir(&self.path(&format!("{file}.restored")))
            .start()
            .await
    }

    /// Returns the response to a command, without the fields that change with each start or
    /// restore.
    fn read(&self, member: &Member, arguments: &str) -> Value {
        let response = self.metastorectl(member, &format!("{arguments} -w json"));
        let mut response = serde_json::from_str(&response).unwrap();
        remove_fields(
            &mut response,
            &["cluster_id", "member_id", "raft_term", "ttl", "Endpoint"],
        );
        response
    }

    /// Returns the keys with their history, the leases, and the users and roles.
    fn data(&self, member: &Member) -> Value {
        let keys = self.read(member, "get key --prefix");
        let hash = self.read(member, "endpoint hashkv");
        let compact_revision = &hash[0]["HashKV"]["compact_revision"];
        let leases = self.metastorectl(member, "lease list");
        let mut leases: Vec<_> = leases.lines().skip(1).collect();
        leases.sort_unstable();
        let lease = |id| self.read(member, &format!("lease timetolive {id} --keys"));
        let auth = [
            "auth status",
            "user list",
            "user get user1",
            "role list",
            "role get role2",
        ];
        json!({
            "keys": keys,
            "oldest keys": self.read(member, &format!("get key --prefix --rev={compact_revision}")),
            "hash": hash,
            "leases": leases.into_iter().map(lease).collect::<Vec<_>>(),
            "auth": auth.map(|command| self.read(member, command)),
            "read as user": self.read(member, "get key1/kept --user=user1:changed"),
        })
    }

    /// Returns the members and the cluster ID. Omits the client URLs, which change with each start.
    fn members(&self, member: &Member) -> Value {
        let members = self.metastorectl(member, "member list -w json");
        let mut members = serde_json::from_str(&members).unwrap();
        remove_fields(&mut members, &["raft_term", "clientURLs"]);
        members
    }

    /// Returns the state of one of the [`MIGRATED_MEMBERS`].
    fn migrated_state(&self, member: &Member) -> Value {
        let mirror = self.read(member, "mirror status");
        assert_eq!(mirror["stage"], "authoritative", "{mirror}");
        json!({
            "keys": self.read(member, "get key --prefix"),
            "hash": self.read(member, "endpoint hashkv"),
            "leases": self.metastorectl(member, "lease list"),
            "users": self.read(member, "user list"),
            "alarms": self.metastorectl(member, "alarm list"),
            "last mirrored revision": mirror["lastRevision"].as_i64().unwrap(),
            "members": self.members(member),
        })
    }

    fn archived_changes(&self) -> Value {
        let log = self.run(&format!(
            "metastore-history log prefix= {ARCHIVE_FLAGS} -w json"
        ));
        log.lines()
            .map(|line| serde_json::from_str::<Value>(line).unwrap())
            .collect()
    }
}

fn run_command(command: &mut Command) -> Result<String, String> {
    let output = tokio::task::block_in_place(|| command.output()).unwrap();
    let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
    if output.status.success() {
        Ok(text(&output.stdout))
    } else {
        Err(text(&output.stderr))
    }
}

fn remove_fields(value: &mut Value, fields: &[&str]) {
    match value {
        Value::Object(object) => {
            object.retain(|name, _| !fields.contains(&name.as_str()));
            object
                .values_mut()
                .for_each(|value| remove_fields(value, fields));
        }
        Value::Array(array) => array
            .iter_mut()
            .for_each(|value| remove_fields(value, fields)),
        _ => {}
    }
}

async fn assert_data_dir_opens(fixtures: &Fixtures, engine: &str) {
    let member = fixtures.builder(engine).start().await;
    let expected = fixtures.expected(engine);
    assert_eq!(fixtures.data(&member), expected["data"]);
    assert_eq!(fixtures.members(&member), expected["members"]);
    fixtures.metastorectl(&member, "put new value");
    member.assert_log_is_clean();
}

async fn assert_migrated_data_dirs_open(fixtures: &Fixtures) {
    for name in MIGRATED_MEMBERS {
        let expected = fixtures.expected(name);
        let member = fixtures.migrated_builder(name).start().await;
        assert_eq!(fixtures.migrated_state(&member), expected, "{name}");

        fixtures.metastorectl(&member, "alarm disarm");
        fixtures.metastorectl(&member, "put new value");
        member.assert_log_is_clean();
    }
}

async fn assert_snapshot_file_restores(fixtures: &Fixtures) {
    let member = fixtures.restore("snapshot.db").await;
    assert_eq!(fixtures.data(&member), fixtures.expected("rocksdb")["data"]);
}

async fn assert_archive_restores(fixtures: &Fixtures) {
    fixtures.run(&format!(
        "metastore-history status --verify {ARCHIVE_FLAGS}"
    ));
    assert_eq!(fixtures.archived_changes(), fixtures.expected("history"));

    let expected = &fixtures.expected("rocksdb")["data"];
    let compact_revision = &expected["hash"][0]["HashKV"]["compact_revision"];
    fixtures.run(&format!(
        "metastore-history export {ARCHIVE_FLAGS} --compact-revision={compact_revision} a.db"
    ));
    let actual = fixtures.data(&fixtures.restore("a.db").await);
    for part in ["keys", "oldest keys", "hash", "leases"] {
        assert_eq!(actual[part], expected[part], "{part}");
    }
}

/// Returns the file names of all sets.
fn sets() -> Vec<String> {
    let list = std::fs::read_to_string(Path::new(SETS_DIRECTORY).join(SETS_LIST)).unwrap();
    list.lines()
        .map(|line| line.split_once("  ").unwrap().1.to_owned())
        .collect()
}

async fn for_each_set(check: impl AsyncFn(&Fixtures)) {
    for set in sets() {
        println!("opening {set}");
        with_test_timeout(TEST_TIMEOUT, check(&Fixtures::unpack(&set))).await;
    }
}

#[test]
fn every_set_of_fixtures_is_listed_and_unchanged() {
    let mut checksums = Command::new("sh");
    checksums.args([
        "-c",
        &format!("sha256sum *.tar.gz | sort - {SETS_LIST} | uniq -u"),
    ]);
    let differences = run_command(checksums.current_dir(SETS_DIRECTORY)).unwrap();

    assert_eq!(differences, "");
    assert_eq!(sets()[0], "fixtures.tar.gz");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_old_rocksdb_data_directory_opens() {
    for_each_set(async |fixtures| assert_data_dir_opens(fixtures, "rocksdb").await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_old_memory_data_directory_opens() {
    for_each_set(async |fixtures| assert_data_dir_opens(fixtures, "memory").await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_data_directories_of_a_live_migration_open() {
    for_each_set(assert_migrated_data_dirs_open).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_old_snapshot_file_restores() {
    for_each_set(assert_snapshot_file_restores).await;
}

/// This also covers the operator's backups, which share their format and reader with archived
/// snapshots.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_old_encrypted_archive_restores() {
    for_each_set(assert_archive_restores).await;
}
