//! Importing from etcd: directories restored by etcdutl, and those of stopped etcd members.

use std::path::Path;
use std::time::Duration;

use metastore_tests::binaries::tool;
use metastore_tests::member::free_port;
use metastore_tests::{Binary, Cluster, Member, MemberBuilder, eventually};

use super::{
    ENGINES, StoreSummary, TestDir, contents, fill_and_save, metastoreutl, restore, run, run_json,
    to_str, try_run, with_test_timeout,
};
use crate::support::{peers, start_members};

async fn filled_etcd() -> Member {
    let etcd = Member::start(Binary::Etcd).await;
    contents::fill(&etcd.client()).await;
    etcd
}

async fn wait_for_store(member: &Member, expected: &StoreSummary) {
    let client = member.client();
    eventually(
        &format!("the store is {expected:?}"),
        Duration::from_secs(30),
        || async {
            let summary = StoreSummary::fetch(&client).await;
            if summary == *expected {
                Ok(())
            } else {
                Err(format!("{summary:?}"))
            }
        },
    )
    .await;
}

fn metastore_with_data_dir(builder: MemberBuilder, data: &Path, engine: &str) -> MemberBuilder {
    builder
        .binary(Binary::MetaStore)
        .data_dir(data)
        .flag(format!("--engine={engine}"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn our_member_starts_from_a_directory_that_etcdutl_restored() {
    with_test_timeout(async {
        let dir = TestDir::new();
        let (file, expected) = fill_and_save(&Member::start(Binary::Etcd).await, &dir).await;
        for engine in ENGINES {
            let builder = MemberBuilder::new(Binary::MetaStore);
            let data = dir.path(engine);
            restore(&tool("etcdutl"), &file, &builder, &data, &[]);
            let mut ours = metastore_with_data_dir(builder, &data, engine)
                .start()
                .await;
            assert_eq!(
                StoreSummary::fetch(&ours.client()).await,
                expected,
                "{engine}"
            );
            assert!(data.join("member/etcd-snap/db").is_file(), "{engine}");
            assert!(!data.join("member/snap/db").is_file(), "{engine}");

            let revision = ours.client().put("after", "restore").await.unwrap();
            assert_eq!(revision, expected.revision + 1);
            let after_write = StoreSummary::fetch(&ours.client()).await;
            ours.kill();
            ours.restart().await;
            assert_eq!(
                StoreSummary::fetch(&ours.client()).await,
                after_write,
                "{engine}"
            );
            ours.assert_log_is_clean();
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn a_separate_wal_directory_is_imported_too() {
    with_test_timeout(async {
        let dir = TestDir::new();
        let (file, expected) = fill_and_save(&Member::start(Binary::Etcd).await, &dir).await;
        let builder = MemberBuilder::new(Binary::MetaStore);
        let data = dir.path("data");
        let wal_path = dir.path("log");
        let wal_flag = format!("--wal-dir={}", to_str(&wal_path));
        restore(&tool("etcdutl"), &file, &builder, &data, &[&wal_flag]);
        let mut ours = metastore_with_data_dir(builder, &data, "rocksdb")
            .flag(wal_flag)
            .start()
            .await;
        assert_eq!(StoreSummary::fetch(&ours.client()).await, expected);
        ours.kill();
        ours.restart().await;
        assert_eq!(StoreSummary::fetch(&ours.client()).await, expected);

        // The import has kept etcd's log in a subdirectory. After another restore, without
        // `--wal-dir`, that log must not be taken for the log of the restored database.
        ours.terminate().await;
        std::fs::remove_dir_all(&data).unwrap();
        restore(&tool("etcdutl"), &file, ours.builder(), &data, &[]);
        for entry in std::fs::read_dir(&wal_path).unwrap() {
            let path = entry.unwrap().path();
            if path.is_file() {
                std::fs::remove_file(path).unwrap();
            }
        }
        let (status, log) = ours.builder().clone().run_until_exit().await;
        assert!(!status.success() && log.contains("cannot import"), "{log}");

        // An import that was interrupted after it had moved the log does continue with it.
        std::fs::remove_dir_all(&data).unwrap();
        std::fs::remove_dir_all(&wal_path).unwrap();
        let wal_flag = format!("--wal-dir={}", to_str(&wal_path.join("etcd-wal")));
        restore(&tool("etcdutl"), &file, ours.builder(), &data, &[&wal_flag]);
        std::fs::create_dir(data.join("member/importing")).unwrap();
        ours.restart().await;
        assert_eq!(StoreSummary::fetch(&ours.client()).await, expected);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn three_members_start_from_one_snapshot() {
    with_test_timeout(async {
        let dir = TestDir::new();
        let (file, expected) = fill_and_save(&Member::start(Binary::Etcd).await, &dir).await;

        let builders: Vec<_> = (0..3)
            .map(|number| MemberBuilder::new(Binary::MetaStore).name(&format!("m{number}")))
            .collect();
        let initial_cluster = peers(&builders);
        let cluster_flag: Vec<_> = initial_cluster
            .iter()
            .map(|(name, url)| format!("{name}={url}"))
            .collect();
        let cluster_flag = format!("--initial-cluster={}", cluster_flag.join(","));
        let mut members = Vec::new();
        for (number, builder) in builders.into_iter().enumerate() {
            let data = dir.path(&format!("m{number}"));
            // Restore one member with our tool and two with etcd's. They must form one cluster.
            let binary = match number {
                0 => metastoreutl(),
                _ => tool("etcdutl"),
            };
            restore(&binary, &file, &builder, &data, &[&cluster_flag]);
            members.push(
                builder
                    .data_dir(&data)
                    .initial_cluster(initial_cluster.clone())
                    .spawn(),
            );
        }
        for member in &mut members {
            member.ready().await;
        }
        for member in &members {
            assert_eq!(StoreSummary::fetch(&member.client()).await, expected);
        }
        let revision = members[0].client().put("after", "restore").await.unwrap();
        assert_eq!(revision, expected.revision + 1);
        members[1].kill();
        members[0]
            .client()
            .put("after", "two members")
            .await
            .unwrap();
        members[1].restart().await;
        let after_write = StoreSummary::fetch(&members[0].client()).await;
        for member in &members {
            wait_for_store(member, &after_write).await;
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn a_killed_etcd_member_restarts_as_metastore() {
    with_test_timeout(async {
        for engine in ENGINES {
            let mut etcd = filled_etcd().await;
            // These writes are in etcd's WAL, and most likely not yet in its database.
            for number in 0..20 {
                etcd.client()
                    .put(format!("late/{number}"), "value")
                    .await
                    .unwrap();
            }

            let expected = StoreSummary::fetch(&etcd.client()).await;
            let etcd_header = etcd.client().status().await.unwrap().header.unwrap();
            etcd.kill();

            let builder = etcd.builder().clone();
            let data = etcd.data_dir().to_owned();
            let ours = metastore_with_data_dir(builder, &data, engine)
                .start()
                .await;

            assert_eq!(
                StoreSummary::fetch(&ours.client()).await,
                expected,
                "{engine}"
            );
            let header = ours.client().status().await.unwrap().header.unwrap();
            assert_eq!(header.member_id, etcd_header.member_id);
            assert_eq!(header.cluster_id, etcd_header.cluster_id);
            assert!(
                header.raft_term > etcd_header.raft_term,
                "the term must advance"
            );
            ours.assert_log_is_clean();
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn an_interrupted_import_is_retried() {
    with_test_timeout(async {
        let dir = TestDir::new();
        let (file, expected) = fill_and_save(&Member::start(Binary::Etcd).await, &dir).await;
        let builder = MemberBuilder::new(Binary::MetaStore);
        let data = dir.path("data");
        restore(&tool("etcdutl"), &file, &builder, &data, &[]);
        // Simulate a crash between moving the imported files into place and writing identity.json.
        for part in ["importing/raft", "store/0", "snapshot"] {
            std::fs::create_dir_all(data.join("member").join(part)).unwrap();
        }
        std::fs::write(data.join("member/store/0/CURRENT"), "half").unwrap();
        let mut ours = metastore_with_data_dir(builder, &data, "rocksdb")
            .start()
            .await;
        assert_eq!(StoreSummary::fetch(&ours.client()).await, expected);
        // A crash right after writing identity.json leaves etcd's files in their old place.
        ours.kill();
        std::fs::create_dir(data.join("member/importing")).unwrap();
        std::fs::remove_dir_all(data.join("member/snap")).unwrap();
        std::fs::rename(data.join("member/etcd-snap"), data.join("member/snap")).unwrap();
        ours.restart().await;
        assert_eq!(StoreSummary::fetch(&ours.client()).await, expected);
        assert!(data.join("member/etcd-snap/db").is_file());
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn the_directory_of_a_running_etcd_is_not_imported() {
    with_test_timeout(async {
        let dir = TestDir::new();
        let etcd = Member::start(Binary::Etcd).await;
        let source = to_str(etcd.data_dir());
        let target = dir.path("ours");
        let migrate = [
            "migrate",
            "--from-etcd",
            source,
            "--data-dir",
            to_str(&target),
        ];
        let migration = try_run(&metastoreutl(), &migrate);
        assert!(
            !migration.success && migration.stderr.contains("stop etcd first"),
            "{}",
            migration.stderr
        );

        let [client_url, peer_url] = [(); 2].map(|()| format!("http://127.0.0.1:{}", free_port()));
        let mut server = tokio::process::Command::new(Binary::MetaStore.path());
        server.args(["--data-dir", source, "--listen-peer-urls", &peer_url]);
        server.args([
            "--listen-client-urls",
            &client_url,
            "--advertise-client-urls",
            &client_url,
        ]);
        let in_place_import = server.kill_on_drop(true).output().await.unwrap();
        let log = String::from_utf8_lossy(&in_place_import.stderr);
        assert!(
            !in_place_import.status.success() && log.contains("stop etcd first"),
            "{log}"
        );
        assert!(etcd.data_dir().join("member/snap/db").is_file());
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn migrate_copies_a_stopped_etcd_member() {
    with_test_timeout(async {
        let dir = TestDir::new();
        let mut etcd = filled_etcd().await;
        let expected = StoreSummary::fetch(&etcd.client()).await;
        etcd.terminate().await;

        let report = run_json(&metastoreutl(), &["inspect", to_str(etcd.data_dir())]);
        assert_eq!(report["kind"], "etcd data directory");
        assert_eq!(report["revision"], expected.revision);
        assert_eq!(report["index"], report["appliedIndex"]);

        let source = etcd.data_dir().to_owned();
        let data = dir.path("ours");
        let migrate = [
            "migrate",
            "--from-etcd",
            to_str(&source),
            "--data-dir",
            to_str(&data),
        ];
        run(&metastoreutl(), &migrate);
        let ours = metastore_with_data_dir(etcd.builder().clone(), &data, "rocksdb")
            .start()
            .await;
        assert_eq!(StoreSummary::fetch(&ours.client()).await, expected);
        drop(ours);

        // The source is unchanged.
        etcd.restart().await;
        assert_eq!(StoreSummary::fetch(&etcd.client()).await, expected);

        let second_run = try_run(&metastoreutl(), &migrate);
        assert!(!second_run.success);
        assert!(
            second_run.stderr.contains("not empty"),
            "{}",
            second_run.stderr
        );
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn a_killed_etcd_cluster_restarts_as_metastore() {
    with_test_timeout(async {
        let mut etcd = Cluster::start(Binary::Etcd, 3).await;
        contents::fill(&etcd.members[0].client()).await;
        for number in 0..50 {
            let member = &etcd.members[number % 3];
            let key = format!("late/{number}");
            member.client().put(key, "acknowledged").await.unwrap();
        }
        let expected = StoreSummary::fetch(&etcd.members[0].client()).await;
        for member in &mut etcd.members {
            member.kill();
        }
        let builders = etcd.members.iter().map(|member| {
            metastore_with_data_dir(member.builder().clone(), member.data_dir(), "rocksdb")
        });
        let ours = start_members(builders).await;
        for member in &ours {
            wait_for_store(member, &expected).await;
            member.assert_log_is_clean();
        }
        let revision = ours[2].client().put("after", "import").await.unwrap();
        assert_eq!(revision, expected.revision + 1);
    })
    .await;
}
