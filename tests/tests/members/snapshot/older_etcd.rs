//! Clusters of etcd 3.4, 3.5 and 3.6, in the states that people have, go on as ours.
//!
//! `tests/tools/make-etcd-directories.sh` has made their directories with the real programs, and killed
//! them. `answers/` beside the directories is what the same etcd returned when it started on them once
//! more.

use std::collections::BTreeSet;
use std::fs::File;
use std::path::Path;
use std::time::Duration;

use metastore_proto::etcdserverpb as pb;
use metastore_tests::programs::tool;
use metastore_tests::{Client, Member, MemberBuilder, Program, eventually};
use serde_json::Value;

use super::{ENGINES, Folder, metastoreutl, restore, run, text, try_run, within};

/// Longest wait for the members to agree.
const AGREE_LIMIT: Duration = Duration::from_secs(30);
/// Longest wait for another test that has the same ports.
const PORTS_LIMIT: Duration = Duration::from_secs(120);

/// A packed cluster of etcd.
struct Packed {
    folder: Folder,
    engine: &'static str,
    /// Locked as long as this cluster may run: its ports stand in its files.
    _ports: File,
}

/// A member, as its cluster lists it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Listed {
    id: u64,
    name: String,
    peer_urls: Vec<String>,
    client_urls: Vec<String>,
    is_learner: bool,
}

fn port_of(urls: &[String]) -> u16 {
    let url = urls.first().expect("a member has a URL");
    let (_, port) = url.rsplit_once(':').expect("with a port");
    port.parse().expect("a number")
}

fn strings(value: &Value) -> Vec<String> {
    let items = value.as_array().into_iter().flatten();
    items.map(|item| item.as_str().unwrap().to_owned()).collect()
}

impl Packed {
    async fn open(state: &str, engine: &'static str) -> Self {
        let ports = std::env::temp_dir().join(format!("metastore-test-ports-{state}"));
        let ports = File::create(ports).unwrap();
        eventually("the ports are free", PORTS_LIMIT, || async {
            ports.try_lock().map_err(|error| error.to_string())
        })
        .await;
        let folder = Folder::new();
        let tests = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/members/snapshot/older-etcd");
        let file = tests.join(format!("{state}.tar.gz"));
        let directory = format!("--directory={}", text(&folder.path("")));
        run(Path::new("tar"), &["--extract", "--gzip", "--file", text(&file), &directory]);
        Self { folder, engine, _ports: ports }
    }

    fn answer(&self, name: &str) -> Value {
        let text = std::fs::read(self.folder.path("answers").join(name)).unwrap();
        serde_json::from_slice(&text).unwrap()
    }

    /// The members as the real etcd lists them.
    fn members(&self) -> BTreeSet<Listed> {
        let answer = self.answer("members.json");
        let members = answer["members"].as_array().unwrap().iter();
        members
            .map(|member| Listed {
                id: member["ID"].as_u64().unwrap(),
                name: member["name"].as_str().unwrap_or_default().to_owned(),
                peer_urls: strings(&member["peerURLs"]),
                client_urls: strings(&member["clientURLs"]),
                is_learner: member["isLearner"].as_bool().unwrap_or_default(),
            })
            .collect()
    }

    /// Our member on one of the directories.
    fn spawn(&self, member: &Listed) -> Member {
        let ports = (port_of(&member.client_urls), port_of(&member.peer_urls));
        MemberBuilder::new(Program::MetaStore)
            .name(&member.name)
            .ports(ports.0, ports.1)
            .data_folder(&self.folder.path(&member.name))
            .flag(format!("--engine={}", self.engine))
            .spawn()
    }

    /// Starts our members on all directories, and compares them with the real etcd.
    async fn take_over(&self) -> Vec<Member> {
        let listed = self.members();
        // One stays behind at first. So its name and URLs come from the files and not from itself, and
        // the other members must count as a quorum.
        let (late, early) = match listed.len() {
            1 => (None, listed.iter().collect::<Vec<_>>()),
            _ => (listed.last(), listed.iter().take(listed.len() - 1).collect()),
        };
        let mut members: Vec<_> = early.into_iter().map(|member| self.spawn(member)).collect();
        for member in &mut members {
            member.ready().await;
        }
        self.compare(&members, &listed).await;
        if let Some(late) = late {
            let mut member = self.spawn(late);
            member.ready().await;
            members.push(member);
            self.compare(&members, &listed).await;
            // Without the first member the other ones are a quorum, too.
            members[0].kill();
            let client = members[1].client();
            eventually("two members take a write", AGREE_LIMIT, || async {
                let put = client.put("after", "taking over").await;
                put.map(drop).map_err(|error| error.to_string())
            })
            .await;
            members[0].restart().await;
        }
        members
    }

    async fn compare(&self, members: &[Member], listed: &BTreeSet<Listed>) {
        let hash = &self.answer("hash.json")[0]["HashKV"];
        let revision = hash["header"]["revision"].as_i64().unwrap();
        let leases = self.answer("leases.json");
        let leases = leases["leases"].as_array().into_iter().flatten();
        let leases: Vec<i64> = leases.map(|lease| lease["id"].as_i64().unwrap()).collect();
        for member in members {
            let client = member.client();
            eventually("a member agrees with etcd", AGREE_LIMIT, || async {
                let found = list(&client).await?;
                if found != *listed {
                    return Err(format!("members {found:?}, in etcd {listed:?}"));
                }
                let found = client.hash_kv(revision).await.map_err(|error| error.to_string())?;
                let header = found.header.unwrap();
                for (what, found, expected) in [
                    ("hash", u64::from(found.hash), &hash["hash"]),
                    ("revision", header.revision as u64, &hash["header"]["revision"]),
                    ("cluster", header.cluster_id, &hash["header"]["cluster_id"]),
                ] {
                    if Some(found) != expected.as_u64() {
                        return Err(format!("{what} {found}, in etcd {expected}"));
                    }
                }
                Ok(())
            })
            .await;
            let mut lease_client = client.lease.clone();
            let found = lease_client.lease_leases(pb::LeaseLeasesRequest {}).await;
            let found = found.unwrap().into_inner().leases;
            assert_eq!(found.iter().map(|lease| lease.id).collect::<Vec<_>>(), leases);
            for kind in ["user", "role"] {
                let endpoints = format!("--endpoints={}", member.endpoint());
                let found = run(&tool("etcdctl"), &[&endpoints, kind, "list"]);
                let expected = self.folder.path(&format!("answers/{kind}s.txt"));
                assert_eq!(found, std::fs::read_to_string(expected).unwrap());
            }
            member.assert_log_is_clean();
        }
    }
}

async fn list(client: &Client) -> Result<BTreeSet<Listed>, String> {
    let request = pb::MemberListRequest { linearizable: true };
    let answer = client.cluster.clone().member_list(request).await;
    let members = answer.map_err(|error| error.to_string())?.into_inner().members;
    Ok(members
        .into_iter()
        .map(|member| Listed {
            id: member.id,
            name: member.name,
            peer_urls: member.peer_ur_ls,
            client_urls: member.client_ur_ls,
            is_learner: member.is_learner,
        })
        .collect())
}

/// Nothing of their first start is in the databases yet: members, attributes and version are in the log.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs programs of others"]
async fn clusters_that_were_killed_soon_after_their_first_start_go_on() {
    within(async {
        for (version, engine) in ["3.4", "3.5", "3.6"].into_iter().zip(ENGINES.into_iter().cycle())
        {
            let packed = Packed::open(&format!("first-start-{version}"), engine).await;
            packed.take_over().await;
        }
    })
    .await;
}

/// Killed a little earlier, etcd has no log yet, or one without an entry. Then ours begins anew.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_that_were_killed_before_their_first_entry_start_as_new() {
    within(async {
        let packed = Packed::open("first-start-3.5", "rocksdb").await;
        std::fs::remove_dir_all(packed.folder.path("m0/member/wal")).unwrap();
        let log = packed.folder.path("m1/member/wal/0000000000000000-0000000000000000.wal");
        let mut bytes = std::fs::read(&log).unwrap();
        // Three records state whose log it is. Each begins with its length; the last byte is for
        // padding.
        let mut end = 0;
        for _ in 0..3 {
            let length = u64::from_le_bytes(bytes[end..end + 8].try_into().unwrap());
            let length = length & 0x00ff_ffff_ffff_ffff;
            end += 8 + length.next_multiple_of(8) as usize;
        }
        bytes[end..].fill(0);
        std::fs::write(&log, bytes).unwrap();
        for name in ["m0", "m1"] {
            let builder = MemberBuilder::new(Program::MetaStore).name(name);
            let mut member = builder.data_folder(&packed.folder.path(name)).start().await;
            member.client().put("first", "key").await.unwrap();
            member.kill();
            member.restart().await;
            assert!(member.client().get("first").await.unwrap().0.is_some());
            member.assert_log_is_clean();
        }
    })
    .await;
}

/// Their members joined as learners, as kubeadm has it, and were promoted; one was removed, one got
/// another peer URL. etcd 3.5.15 forgets all of that in its database (etcd #19557).
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs programs of others"]
async fn clusters_whose_members_changed_go_on_with_the_same_members() {
    within(async {
        for (version, engine) in ["3.4", "3.5", "3.6"].into_iter().zip(ENGINES.into_iter().cycle())
        {
            let packed = Packed::open(&format!("life-{version}"), engine).await;
            let members = packed.take_over().await;
            let endpoints = format!("--endpoints={}", members[0].endpoint());
            for command in [
                &["user", "add", "root:root"][..],
                &["user", "grant-role", "root", "root"],
                &["user", "grant-role", "bob", "reader"],
                &["auth", "enable"],
            ] {
                run(&tool("etcdctl"), &[&[&endpoints[..]], command].concat());
            }
            // Bob was added last. With etcd 3.4 that user's password is in the log.
            for user in ["--user=alice:secret", "--user=bob:password"] {
                let read = run(&tool("etcdctl"), &[&endpoints, user, "get", "key/1"]);
                assert_eq!(read, "key/1\nsecond 1\n", "{version}, {user}");
            }
            let wrong = ["--user=bob:secret", &endpoints, "get", "key/1"];
            assert!(!try_run(&tool("etcdctl"), &wrong).success);
        }
    })
    .await;
}

/// etcd 3.4 leaves the members of the cluster before in the database, etcd 3.5 its voters.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs programs of others"]
async fn members_that_were_restored_from_a_snapshot_go_on() {
    within(async {
        for (version, engine) in ["3.4", "3.5", "3.6"].into_iter().zip(ENGINES.into_iter().cycle())
        {
            let packed = Packed::open(&format!("restored-{version}"), engine).await;
            packed.take_over().await;
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs programs of others"]
async fn a_cluster_that_was_upgraded_from_version_to_version_goes_on() {
    within(async {
        let packed = Packed::open("upgraded", "rocksdb").await;
        packed.take_over().await;
    })
    .await;
}

/// A crash leaves a record of the log half written. It also leaves a database that the leader had sent
/// beside the old one, when etcd had no time to put it in its place.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs programs of others"]
async fn a_torn_log_and_a_database_that_had_just_arrived_are_taken_over() {
    within(async {
        let packed = Packed::open("life-3.5", "rocksdb").await;
        let log = packed.folder.path("m2/member/wal/0000000000000000-0000000000000000.wal");
        let mut bytes = std::fs::read(&log).unwrap();
        let end = bytes.iter().rposition(|byte| *byte != 0).unwrap();
        // A disk writes whole sectors.
        bytes[end / 512 * 512..=end].fill(0);
        std::fs::write(&log, bytes).unwrap();

        let snapshots = packed.folder.path("m1/member/snap");
        let names = std::fs::read_dir(&snapshots).unwrap();
        let names = names.map(|entry| entry.unwrap().file_name().into_string().unwrap());
        let newest = names.filter(|name| name.ends_with(".snap")).max().unwrap();
        let (_, index) = newest.split_once('-').unwrap();
        let sent = snapshots.join(format!("{index}.db"));
        std::fs::rename(snapshots.join("db"), sent).unwrap();
        let old = Packed::open("first-start-3.5", "rocksdb").await;
        let old = old.folder.path("m0/member/snap/db");
        std::fs::copy(old, snapshots.join("db")).unwrap();
        packed.take_over().await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_of_a_cluster_that_forgot_promotions_names_its_voters() {
    within(async {
        let packed = Packed::open("life-3.5", "rocksdb").await;
        let file = packed.folder.path("snapshot.db");
        let inspected = run(&metastoreutl(), &["inspect", text(&file)]);
        let inspected: Value = serde_json::from_str(&inspected).unwrap();
        let members = inspected["members"].as_array().unwrap();
        assert_eq!(members.len(), 3, "{inspected}");
        assert!(members.iter().all(|member| member["isLearner"] == false), "{inspected}");

        let builder = MemberBuilder::new(Program::MetaStore);
        let data = packed.folder.path("restored");
        restore(&metastoreutl(), &file, &builder, &data, &[]);
        let restored = builder.data_folder(&data).start().await;
        let (pair, _) = restored.client().get("key/1").await.unwrap();
        assert_eq!(&pair.unwrap().value[..], b"second 1");
        let listed = list(&restored.client()).await.unwrap();
        assert!(listed.iter().all(|member| !member.is_learner) && listed.len() == 1);
    })
    .await;
}
