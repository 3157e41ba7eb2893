//! metastoreutl, compared with etcdutl.

use std::process::{Command, Stdio};

use metastore_tests::binaries::tool;
use metastore_tests::{Binary, MemberBuilder};

use super::{
    ENGINES, StoreSummary, TestDir, fill_and_save, metastoreutl, restore, run, run_json,
    start_metastore, start_restored, to_str, try_run, with_test_timeout,
};
use crate::support::{compact, delete};

fn assert_same_output(arguments: &[&str]) {
    assert_eq!(
        run(&metastoreutl(), arguments),
        run(&tool("etcdutl"), arguments),
        "{arguments:?}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn status_and_hash_output_matches_etcdutl() {
    with_test_timeout(async {
        let dir = TestDir::new();
        let ours = start_metastore("rocksdb").await;
        let (file, expected) = fill_and_save(&ours, &dir).await;
        for format in ["simple", "json", "table", "fields"] {
            let arguments = ["snapshot", "status", to_str(&file), "--write-out", format];
            assert_same_output(&arguments);
        }
        // Use a copy, because etcdutl modifies the file that it hashes.
        let copy = dir.path("copy.db");
        for format in ["simple", "json", "table", "fields"] {
            std::fs::copy(&file, &copy).unwrap();
            assert_same_output(&["hashkv", to_str(&copy), "-w", format]);
        }
        let hash = run_json(&metastoreutl(), &["hashkv", to_str(&file), "-w", "json"]);
        assert_eq!(hash["hash"], expected.hash);
        assert_eq!(hash["hashRevision"], expected.revision);
        for format in ["protobuf", "nonsense"] {
            let arguments = ["snapshot", "status", to_str(&file), "--write-out", format];
            let ours = try_run(&metastoreutl(), &arguments);
            let theirs = try_run(&tool("etcdutl"), &arguments);
            assert_eq!(ours.stderr, theirs.stderr);
            assert!(!ours.success && !theirs.success);
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn bump_revision_matches_etcdutl() {
    with_test_timeout(async {
        let dir = TestDir::new();
        let ours = start_metastore("rocksdb").await;
        let (file, before) = fill_and_save(&ours, &dir).await;
        let bump = ["--bump-revision=1000", "--mark-compacted"];

        let etcd = start_restored(Binary::Etcd, &file, &bump).await;
        let expected = StoreSummary::fetch(&etcd.client()).await;
        assert_eq!(expected.revision, before.revision + 1000);
        for engine in ENGINES {
            let builder = MemberBuilder::new(Binary::MetaStore).flag(format!("--engine={engine}"));
            let data = dir.path(engine);
            let engine_flag = format!("--engine={engine}");
            let flags = [bump[0], bump[1], &engine_flag];
            restore(&metastoreutl(), &file, &builder, &data, &flags);
            let mut restored = builder.data_dir(&data).start().await;
            assert_eq!(
                StoreSummary::fetch(&restored.client()).await,
                expected,
                "{engine}"
            );
            restored.kill();
            restored.restart().await;
            assert_eq!(
                StoreSummary::fetch(&restored.client()).await,
                expected,
                "{engine}"
            );
        }

        let bumped_file = dir.path("bumped.db");
        super::save(&etcd, &bumped_file);
        let mut summaries = Vec::new();
        for binary in [Binary::Etcd, Binary::MetaStore] {
            let bumped_twice = start_restored(binary, &bumped_file, &bump).await;
            summaries.push(StoreSummary::fetch(&bumped_twice.client()).await);
        }
        assert_eq!(summaries[0], summaries[1]);

        let bump_only = try_run(
            &metastoreutl(),
            &["snapshot", "restore", to_str(&file), "--bump-revision=1"],
        );
        assert!(!bump_only.success);
        assert!(bump_only.stderr.contains("--mark-compacted required"));
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn etcd_starts_from_a_directory_created_by_metastoreutl() {
    with_test_timeout(async {
        let dir = TestDir::new();
        let ours = start_metastore("memory").await;
        let (file, expected) = fill_and_save(&ours, &dir).await;
        let builder = MemberBuilder::new(Binary::Etcd);
        let data = dir.path("etcd");
        let peer = builder.peer_url();
        run(
            &metastoreutl(),
            &[
                "migrate",
                "--from-snapshot",
                to_str(&file),
                &format!("--initial-cluster=default={peer}"),
                &format!("--initial-advertise-peer-urls={peer}"),
                "--data-dir",
                to_str(&data),
            ],
        );
        let mut etcd = builder.data_dir(&data).start().await;
        assert_eq!(StoreSummary::fetch(&etcd.client()).await, expected);
        etcd.client().put("after", "migration").await.unwrap();
        let after = StoreSummary::fetch(&etcd.client()).await;
        etcd.kill();
        etcd.restart().await;
        assert_eq!(StoreSummary::fetch(&etcd.client()).await, after);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn inspect_and_verify_work_on_stopped_members() {
    with_test_timeout(async {
        for engine in ENGINES {
            let dir = TestDir::new();
            let mut ours = start_metastore(engine).await;
            let (file, _) = fill_and_save(&ours, &dir).await;
            let header = ours.client().status().await.unwrap().header.unwrap();
            ours.terminate().await;
            let report = run_json(&metastoreutl(), &["inspect", to_str(ours.data_dir())]);
            assert_eq!(report["memberId"], format!("{:x}", header.member_id));
            assert_eq!(report["clusterId"], format!("{:x}", header.cluster_id));
            assert_eq!(report["term"], header.raft_term);
            assert_eq!(report["engine"], engine);
            if engine == "rocksdb" {
                assert_eq!(report["revision"], header.revision);
                let hash = run(&metastoreutl(), &["hashkv", to_str(ours.data_dir())]);
                let file_hash = run(&metastoreutl(), &["hashkv", to_str(&file)]);
                assert_eq!(hash, file_hash);
            }
            for path in [ours.data_dir(), &file] {
                let output = run(&metastoreutl(), &["verify", to_str(path)]);
                assert!(output.ends_with("ok\n"), "{output}");
            }
            ours.restart().await;
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn corrupt_snapshots_are_rejected_with_a_clear_error() {
    with_test_timeout(async {
        let dir = TestDir::new();
        let ours = start_metastore("rocksdb").await;
        let (file, _) = fill_and_save(&ours, &dir).await;
        let intact_bytes = std::fs::read(&file).unwrap();

        let damaged_file = dir.path("damaged.db");
        let data = dir.path("data");
        let try_restore = |flag: &str| {
            try_run(
                &metastoreutl(),
                &[
                    "snapshot",
                    "restore",
                    to_str(&damaged_file),
                    "--data-dir",
                    to_str(&data),
                    flag,
                ],
            )
        };

        // A flipped bit, a truncated file, a missing digest, and an unrelated file.
        let mut corrupt_bytes = intact_bytes.clone();
        corrupt_bytes[3 * 4096 + 100] ^= 1;
        for (bytes, expected) in [
            (corrupt_bytes, "expected sha256"),
            (
                intact_bytes[..intact_bytes.len() / 2].to_vec(),
                "snapshot missing hash",
            ),
            (
                intact_bytes[..intact_bytes.len() - 32].to_vec(),
                "snapshot missing hash",
            ),
            (b"hello".to_vec(), "snapshot missing hash"),
        ] {
            std::fs::write(&damaged_file, bytes).unwrap();
            let output = try_restore("--skip-hash-check=false");
            assert!(!output.success);
            assert!(output.stderr.contains(expected), "{}", output.stderr);
            assert!(!data.exists(), "a failed restore leaves nothing behind");
        }

        for (bytes, expected) in [
            (
                intact_bytes[..intact_bytes.len() / 2].to_vec(),
                "the file is truncated",
            ),
            (b"hello".to_vec(), "is not a bbolt database"),
        ] {
            std::fs::write(&damaged_file, bytes).unwrap();
            let output = try_restore("--skip-hash-check");
            assert!(!output.success);
            assert!(output.stderr.contains(expected), "{}", output.stderr);
        }

        // `verify` accepts a database without a digest, but not a part of a digest.
        for (missing_bytes, is_accepted, expected) in [
            (10, false, "does not end with a whole SHA-256 digest"),
            (32, true, "damaged values cannot be detected"),
        ] {
            let bytes = &intact_bytes[..intact_bytes.len() - missing_bytes];
            std::fs::write(&damaged_file, bytes).unwrap();
            let output = try_run(&metastoreutl(), &["verify", to_str(&damaged_file)]);
            let text = output.combined();
            assert_eq!(output.success, is_accepted, "{text}");
            assert!(text.contains(expected), "{text}");
        }

        // A member also refuses to start on a truncated database, and leaves it unchanged.
        let builder = MemberBuilder::new(Binary::MetaStore);
        let data = dir.path("restored");
        restore(&tool("etcdutl"), &file, &builder, &data, &[]);
        let database = data.join("member/snap/db");
        let bytes = std::fs::read(&database).unwrap();
        // bbolt preallocates its file, so truncate most of it to lose pages that are in use.
        std::fs::write(&database, &bytes[..3 * 4096]).unwrap();

        let (status, log) = builder.data_dir(&data).run_until_exit().await;
        assert!(!status.success());
        assert!(
            log.contains("cannot import the etcd data directory"),
            "{log}"
        );
        assert!(database.is_file());
        assert!(!data.join("member/identity.json").exists());
    })
    .await;
}

/// bbolt has no data checksums, so a flipped bit in a value goes unnoticed. Any other corruption
/// must give a clear error, leave no half-initialized member behind, and never panic or hang.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn a_database_with_flipped_bits_is_imported_or_rejected() {
    with_test_timeout(async {
        let dir = TestDir::new();
        let ours = start_metastore("memory").await;
        let (file, _) = fill_and_save(&ours, &dir).await;
        let builder = MemberBuilder::new(Binary::MetaStore);
        let etcd_dir = dir.path("etcd");
        restore(&tool("etcdutl"), &file, &builder, &etcd_dir, &[]);
        let database = etcd_dir.join("member/snap/db");
        let intact_bytes = std::fs::read(&database).unwrap();

        let target = dir.path("target");
        let migrate = || {
            let _ = std::fs::remove_dir_all(&target);
            try_run(
                std::path::Path::new("timeout"),
                &[
                    "60",
                    to_str(&metastoreutl()),
                    "migrate",
                    "--from-etcd",
                    to_str(&etcd_dir),
                    "--data-dir",
                    to_str(&target),
                    "--engine=memory",
                ],
            )
        };
        let output = migrate();
        assert!(output.success, "{}", output.combined());

        let import_succeeds = |case: &str| {
            let output = migrate();
            let message = output.combined();
            assert!(!message.contains("panicked"), "{case}: {message}");
            if !output.success {
                assert!(
                    !message.trim().is_empty(),
                    "{case}: no error message, or a timeout"
                );
                assert!(!target.join("member/identity.json").exists(), "{case}");
            }
            output.success
        };

        // A valid bbolt database that is not etcd's.
        let mut non_etcd_database = intact_bytes.clone();
        for (name, replacement) in [(&b"meta"[..], &b"mute"[..]), (b"key", b"kex")] {
            while let Some(offset) = non_etcd_database
                .windows(name.len())
                .position(|window| window == name)
            {
                non_etcd_database[offset..offset + name.len()].copy_from_slice(replacement);
            }
        }
        std::fs::write(&database, &non_etcd_database).unwrap();
        assert!(!import_succeeds("a foreign database"));

        for garbage in [&b""[..], b"hello", &[0; 65536], &[0xff; 65536]] {
            std::fs::write(&database, garbage).unwrap();
            assert!(!import_succeeds("no database"));
        }

        let mut rejections = 0;
        for number in 0..60_usize {
            // Flip bits near the start of a page, where the page and element headers are.
            let page = number % (intact_bytes.len() / 4096).max(1);
            let offset = page * 4096 + (number * 7) % 120;
            let mut corrupt_bytes = intact_bytes.clone();
            corrupt_bytes[offset] ^= 1 << (number % 8);
            std::fs::write(&database, &corrupt_bytes).unwrap();
            rejections += usize::from(!import_succeeds(&format!(
                "bit {} of byte {offset}",
                number % 8
            )));
        }

        assert!(rejections > 0, "no corruption was detected");
        eprintln!("{rejections} of 60 corrupted databases were rejected");
    })
    .await;
}

/// Returns the size of the data files under `dir`, without RocksDB's metadata, which grows on every
/// open.
fn data_size(dir: &std::path::Path) -> u64 {
    let entries = std::fs::read_dir(dir).unwrap().map(Result::unwrap);
    entries
        .filter(|entry| {
            let name = entry.file_name();
            let name = name.to_string_lossy();
            !["LOG", "MANIFEST", "OPTIONS"]
                .iter()
                .any(|prefix| name.starts_with(prefix))
        })
        .map(|entry| match entry.metadata().unwrap() {
            metadata if metadata.is_dir() => data_size(&entry.path()),
            metadata => metadata.len(),
        })
        .sum()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_directory_is_defragmented_offline() {
    const ROUNDS: u8 = 8;

    with_test_timeout(async {
        for engine in ENGINES {
            let mut member = start_metastore(engine).await;
            let client = member.client();
            let mut last_revision = 0;
            for round in 0..ROUNDS {
                for key in 0..20 {
                    // Use incompressible values.
                    let value: Vec<u8> = (0..20_000).map(|_| rand::random()).collect();
                    last_revision = client.put(format!("{round}/{key}"), value).await.unwrap();
                }
            }

            delete(&client, "0", "7").await;
            compact(&client, last_revision + 1).await;
            let expected = StoreSummary::fetch(&client).await;

            let data = member.data_dir().to_owned();
            let arguments = ["defrag", "--data-dir", to_str(&data)];
            assert!(
                !try_run(&metastoreutl(), &arguments).success,
                "defrag fails while the member is running"
            );

            member.terminate().await;
            let store = data.join("member/store");
            let before = data_size(&store);
            run(&metastoreutl(), &arguments);
            let after = data_size(&store);
            assert!(after <= before, "{engine}: {before} bytes, then {after}");
            if engine == "rocksdb" {
                // Only one round's values and the store's overhead remain.
                assert!(after < 500_000, "{engine}: {before} bytes, then {after}");
            }

            member.restart().await;
            assert_eq!(
                StoreSummary::fetch(&member.client()).await,
                expected,
                "{engine}"
            );
        }

        let missing_dir_arguments = ["defrag", "--data-dir", "/nowhere"];
        assert!(!try_run(&metastoreutl(), &missing_dir_arguments).success);
    })
    .await;
}

/// Simulates `metastoreutl completion bash | head -n 1`.
#[test]
fn a_closed_stdout_pipe_is_not_an_error() {
    let mut process = Command::new(metastoreutl())
        .args(["completion", "bash"])
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    drop(process.stdout.take());
    let output = process.wait_with_output().unwrap();
    assert_eq!(String::from_utf8_lossy(&output.stderr), "");
}
