//! MetaStore starts on the data directories of etcd 3.4, 3.5 and 3.6 clusters, in realistic states.
//!
//! `tests/tools/make-etcd-directories.sh` created the directories by running and then killing real
//! etcd. Next to them, `expected/` has the responses of the same etcd after a restart.

use std::collections::BTreeSet;
use std::fs::File;
use std::path::Path;
use std::time::Duration;

use metastore_proto::etcdserverpb as pb;
use metastore_tests::binaries::tool;
use metastore_tests::{Binary, Client, Member, MemberBuilder, eventually};
use serde_json::Value;

use super::{
    ENGINES, TestDir, metastoreutl, run, run_json, start_restored, to_str, try_run,
    with_test_timeout,
};
use crate::support::{retry, start_members};

const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long to wait for another test that uses the same ports.
const PORTS_TIMEOUT: Duration = Duration::from_secs(120);

/// An unpacked fixture of an etcd cluster.
struct Fixture {
    dir: TestDir,
    engine: &'static str,
    /// Keeps other tests from running this fixture concurrently, since its ports are stored in its
    /// data directories.
    _ports_lock: File,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct ListedMember {
    id: u64,
    name: String,
    peer_urls: Vec<String>,
    client_urls: Vec<String>,
    is_learner: bool,
}

fn first_port(urls: &[String]) -> u16 {
    let url = urls.first().expect("a member has a URL");
    let (_, port) = url.rsplit_once(':').expect("the URL has a port");
    port.parse().expect("a numeric port")
}

fn strings(value: &Value) -> Vec<String> {
    let items = value.as_array().into_iter().flatten();
    items
        .map(|item| item.as_str().unwrap().to_owned())
        .collect()
}

impl Fixture {
    async fn open(name: &str, engine: &'static str) -> Self {
        let lock_file = std::env::temp_dir().join(format!("metastore-test-ports-{name}"));
        // Another user may own the file. Reading it is enough for a lock.
        let lock_file = File::open(&lock_file)
            .or_else(|_| File::create(&lock_file))
            .unwrap();
        retry("the ports are free", PORTS_TIMEOUT, || async {
            lock_file.try_lock()
        })
        .await;
        let dir = TestDir::new();
        let fixtures_dir =
            Path::new(env!("CARGO_MANIFEST_DIR")).join("integration/snapshot/older-etcd");
        let file = fixtures_dir.join(format!("{name}.tar.gz"));
        let directory = format!("--directory={}", to_str(&dir.path("")));
        run(
            Path::new("tar"),
            &["--extract", "--gzip", "--file", to_str(&file), &directory],
        );
        Self {
            dir,
            engine,
            _ports_lock: lock_file,
        }
    }

    fn etcd_response(&self, name: &str) -> Value {
        let text = std::fs::read(self.dir.path("expected").join(name)).unwrap();
        serde_json::from_slice(&text).unwrap()
    }

    /// Returns the member list that real etcd reported.
    fn members(&self) -> BTreeSet<ListedMember> {
        let response = self.etcd_response("members.json");
        let members = response["members"].as_array().unwrap().iter();
        members
            .map(|member| ListedMember {
                id: member["ID"].as_u64().unwrap(),
                name: member["name"].as_str().unwrap_or_default().to_owned(),
                peer_urls: strings(&member["peerURLs"]),
                client_urls: strings(&member["clientURLs"]),
                is_learner: member["isLearner"].as_bool().unwrap_or_default(),
            })
            .collect()
    }

    /// Configures MetaStore for one member's data directory.
    fn builder(&self, member: &ListedMember) -> MemberBuilder {
        let ports = (
            first_port(&member.client_urls),
            first_port(&member.peer_urls),
        );
        MemberBuilder::new(Binary::MetaStore)
            .name(&member.name)
            .ports(ports.0, ports.1)
            .data_dir(&self.dir.path(&member.name))
            .flag(format!("--engine={}", self.engine))
    }

    /// Starts MetaStore on all directories, and compares the result with real etcd.
    async fn import(&self) -> Vec<Member> {
        let etcd_members = self.members();
        // Start one member late. The others must then learn its name and URLs from their imported
        // files, and must form a quorum without it.
        let (late_member, early_members) = match etcd_members.len() {
            1 => (None, etcd_members.iter().collect::<Vec<_>>()),
            _ => (
                etcd_members.last(),
                etcd_members.iter().take(etcd_members.len() - 1).collect(),
            ),
        };
        let mut members =
            start_members(early_members.into_iter().map(|member| self.builder(member))).await;
        self.assert_matches_etcd(&members, &etcd_members).await;
        if let Some(late_member) = late_member {
            members.push(self.builder(late_member).start().await);
            self.assert_matches_etcd(&members, &etcd_members).await;
            // The late member can vote: the cluster keeps its quorum without the first member.
            members[0].kill();
            let client = members[1].client();
            retry("two members accept a write", CONVERGENCE_TIMEOUT, || {
                client.put("after", "import")
            })
            .await;
            members[0].restart().await;
        }
        members
    }

    async fn assert_matches_etcd(&self, members: &[Member], etcd_members: &BTreeSet<ListedMember>) {
        let hash = &self.etcd_response("hash.json")[0]["HashKV"];
        let revision = hash["header"]["revision"].as_i64().unwrap();
        let leases = self.etcd_response("leases.json");
        let leases = leases["leases"].as_array().into_iter().flatten();
        let leases: Vec<i64> = leases.map(|lease| lease["id"].as_i64().unwrap()).collect();

        for member in members {
            let client = member.client();
            eventually("a member agrees with etcd", CONVERGENCE_TIMEOUT, || async {
                let actual = list_members(&client).await?;
                if actual != *etcd_members {
                    return Err(format!("members {actual:?}, in etcd {etcd_members:?}"));
                }

                let actual = client
                    .hash_kv(revision)
                    .await
                    .map_err(|error| error.to_string())?;
                let header = actual.header.unwrap();
                for (field, actual, expected) in [
                    ("hash", u64::from(actual.hash), &hash["hash"]),
                    (
                        "revision",
                        header.revision as u64,
                        &hash["header"]["revision"],
                    ),
                    ("cluster", header.cluster_id, &hash["header"]["cluster_id"]),
                ] {
                    if Some(actual) != expected.as_u64() {
                        return Err(format!("{field} {actual}, in etcd {expected}"));
                    }
                }
                Ok(())
            })
            .await;

            let mut lease_client = client.lease.clone();
            let actual = lease_client.lease_leases(pb::LeaseLeasesRequest {}).await;
            let actual = actual.unwrap().into_inner().leases;
            assert_eq!(
                actual.iter().map(|lease| lease.id).collect::<Vec<_>>(),
                leases
            );

            for kind in ["user", "role"] {
                let endpoints = format!("--endpoints={}", member.endpoint());
                let actual = run(&tool("etcdctl"), &[&endpoints, kind, "list"]);
                let expected = self.dir.path(&format!("expected/{kind}s.txt"));
                assert_eq!(actual, std::fs::read_to_string(expected).unwrap());
            }
            member.assert_log_is_clean();
        }
    }
}

async fn list_members(client: &Client) -> Result<BTreeSet<ListedMember>, String> {
    let members = client.members().await.map_err(|error| error.to_string())?;
    Ok(members
        .into_iter()
        .map(|member| ListedMember {
            id: member.id,
            name: member.name,
            peer_urls: member.peer_ur_ls,
            client_urls: member.client_ur_ls,
            is_learner: member.is_learner,
        })
        .collect())
}

/// The databases are still empty: members, their attributes and the cluster version exist only in
/// the WAL.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn clusters_killed_soon_after_bootstrap_are_imported() {
    with_test_timeout(async {
        for (version, engine) in ["3.4", "3.5", "3.6"]
            .into_iter()
            .zip(ENGINES.into_iter().cycle())
        {
            let fixture = Fixture::open(&format!("first-start-{version}"), engine).await;
            fixture.import().await;
        }
    })
    .await;
}

/// If etcd is killed during bootstrap, its WAL is missing or has no entries. MetaStore then
/// bootstraps a new member.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_killed_before_their_first_entry_start_as_new() {
    with_test_timeout(async {
        let fixture = Fixture::open("first-start-3.5", "rocksdb").await;
        std::fs::remove_dir_all(fixture.dir.path("m0/member/wal")).unwrap();
        let wal_file = fixture
            .dir
            .path("m1/member/wal/0000000000000000-0000000000000000.wal");
        let mut bytes = std::fs::read(&wal_file).unwrap();
        // Keep the three header records. Each starts with its length, whose last byte encodes the
        // padding.
        let mut end = 0;
        for _ in 0..3 {
            let length = u64::from_le_bytes(bytes[end..end + 8].try_into().unwrap());
            let length = length & 0x00ff_ffff_ffff_ffff;
            end += 8 + length.next_multiple_of(8) as usize;
        }
        bytes[end..].fill(0);
        std::fs::write(&wal_file, bytes).unwrap();
        for name in ["m0", "m1"] {
            let builder = MemberBuilder::new(Binary::MetaStore).name(name);
            let mut member = builder.data_dir(&fixture.dir.path(name)).start().await;
            member.client().put("first", "key").await.unwrap();
            member.kill();
            member.restart().await;
            assert!(member.client().get("first").await.unwrap().0.is_some());
            member.assert_log_is_clean();
        }
    })
    .await;
}

/// The members joined as learners, as with kubeadm, and were promoted. One was removed, and one
/// changed its peer URL. etcd 3.5.15 records none of this in its database (etcd #19557).
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn membership_changes_survive_the_import() {
    with_test_timeout(async {
        for (version, engine) in ["3.4", "3.5", "3.6"]
            .into_iter()
            .zip(ENGINES.into_iter().cycle())
        {
            let fixture = Fixture::open(&format!("lifecycle-{version}"), engine).await;
            let members = fixture.import().await;
            let endpoints = format!("--endpoints={}", members[0].endpoint());
            for command in [
                &["user", "add", "root:root"][..],
                &["user", "grant-role", "root", "root"],
                &["user", "grant-role", "bob", "reader"],
                &["auth", "enable"],
            ] {
                run(&tool("etcdctl"), &[&[&endpoints[..]], command].concat());
            }
            // Bob was added last, so with etcd 3.4 the password is only in the WAL.
            for user in ["--user=alice:secret", "--user=bob:password"] {
                let read = run(&tool("etcdctl"), &[&endpoints, user, "get", "key/1"]);
                assert_eq!(read, "key/1\nsecond 1\n", "{version}, {user}");
            }
            let wrong_password = ["--user=bob:secret", &endpoints, "get", "key/1"];
            assert!(!try_run(&tool("etcdctl"), &wrong_password).success);
        }
    })
    .await;
}

/// After a restore, etcd 3.4 leaves the old cluster's members in the database, and etcd 3.5 leaves
/// the old voters.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn members_restored_from_a_snapshot_are_imported() {
    with_test_timeout(async {
        for (version, engine) in ["3.4", "3.5", "3.6"]
            .into_iter()
            .zip(ENGINES.into_iter().cycle())
        {
            let fixture = Fixture::open(&format!("restored-{version}"), engine).await;
            fixture.import().await;
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn a_cluster_upgraded_through_several_versions_is_imported() {
    with_test_timeout(async {
        let fixture = Fixture::open("upgraded", "rocksdb").await;
        fixture.import().await;
    })
    .await;
}

/// A crash can leave a torn WAL record. A crash can also leave a database received from the leader
/// (`*.snap.db`) that etcd has not yet renamed over the old `db`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn a_torn_wal_and_a_pending_snapshot_database_are_imported() {
    with_test_timeout(async {
        let fixture = Fixture::open("lifecycle-3.5", "rocksdb").await;
        let wal_file = fixture
            .dir
            .path("m2/member/wal/0000000000000000-0000000000000000.wal");
        let mut bytes = std::fs::read(&wal_file).unwrap();
        let end = bytes.iter().rposition(|byte| *byte != 0).unwrap();
        // A disk writes whole sectors.
        bytes[end / 512 * 512..=end].fill(0);
        std::fs::write(&wal_file, bytes).unwrap();

        let snap_dir = fixture.dir.path("m1/member/snap");
        let names = std::fs::read_dir(&snap_dir).unwrap();
        let names = names.map(|entry| entry.unwrap().file_name().into_string().unwrap());
        let newest = names.filter(|name| name.ends_with(".snap")).max().unwrap();
        let (_, index) = newest.split_once('-').unwrap();
        let pending_db = snap_dir.join(format!("{index}.db"));
        std::fs::rename(snap_dir.join("db"), pending_db).unwrap();
        let old = Fixture::open("first-start-3.5", "rocksdb").await;
        let old = old.dir.path("m0/member/snap/db");
        std::fs::copy(old, snap_dir.join("db")).unwrap();
        fixture.import().await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn promoted_members_are_voters_even_if_etcds_snapshot_marks_them_as_learners() {
    with_test_timeout(async {
        let fixture = Fixture::open("lifecycle-3.5", "rocksdb").await;
        let file = fixture.dir.path("snapshot.db");
        let report = run_json(&metastoreutl(), &["inspect", to_str(&file)]);
        let members = report["members"].as_array().unwrap();
        assert_eq!(members.len(), 3, "{report}");
        assert!(
            members.iter().all(|member| member["isLearner"] == false),
            "{report}"
        );

        let restored = start_restored(Binary::MetaStore, &file, &[]).await;
        let (pair, _) = restored.client().get("key/1").await.unwrap();
        assert_eq!(&pair.unwrap().value[..], b"second 1");
        let restored_members = list_members(&restored.client()).await.unwrap();
        assert!(
            restored_members.iter().all(|member| !member.is_learner) && restored_members.len() == 1
        );
    })
    .await;
}
