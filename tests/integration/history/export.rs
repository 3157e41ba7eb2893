//! `export`: every exported revision has the same HashKV as the cluster.

use metastore_tests::Binary;
use metastore_tests::binaries::tool;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;

pub fn put(key: &str, lease: i64) -> pb::RequestOp {
    let value = rand::random::<u64>().to_string().into();
    let request = pb::PutRequest {
        key: key.to_owned().into(),
        value,
        lease,
        ..Default::default()
    };
    pb::RequestOp {
        request: Some(pb::request_op::Request::RequestPut(request)),
    }
}

async fn random_change(setup: &ArchiveFixture, random: &mut StdRng, leases: &mut Vec<i64>) {
    let key = random.random_range(0..30);
    match random.random_range(0..10) {
        0 => leases.push(setup.grant(random.random_range(500..600)).await),
        1 if leases.len() > 1 => setup.revoke(leases.swap_remove(0)).await,
        2 => drop(setup.delete_prefix(&format!("k/{key}")).await),
        _ => {
            let lease = leases.get(random.random_range(0..4)).copied().unwrap_or(0);
            // The puts are deliberately not sorted by key.
            let puts = (0..random.random_range(1..4))
                .map(|step| put(&format!("k/{}", (key + 23 * step) % 30), lease));
            setup.txn(puts).await;
        }
    }
}

/// Exports random revisions of a random history with leases, compactions, merged files and several
/// snapshots.
async fn assert_exports_match(source_binary: Binary, utility: &Path, target_binary: Binary) {
    let seed = metastore_tests::seed();
    let mut random = StdRng::seed_from_u64(seed);
    let setup = ArchiveFixture::with_member(MemberBuilder::new(source_binary).start().await);
    let mut leases = Vec::new();
    for _ in 0..20 {
        random_change(&setup, &mut random, &mut leases).await;
    }

    let _archiver = setup.start_archiver("archiver", &["--merge-interval=200ms"]);
    setup.wait_for_archive(setup.revision().await).await;

    let mut restore_points = Vec::new();
    for round in 0..10 {
        for _ in 0..random.random_range(1..40) {
            random_change(&setup, &mut random, &mut leases).await;
        }
        // Some versions of etcd cannot hash at the compact revision, so write a newer revision
        // first.
        let revision = if round % 2 == 0 {
            setup.put("k/last", "").await
        } else {
            setup
                .put("k/gone", "")
                .await
                .max(setup.delete_prefix("k/gone").await)
        };

        restore_points.push((
            revision,
            setup.client.hash_kv(revision).await.unwrap(),
            setup.keys("k/").await,
        ));
        setup.wait_for_archive(revision).await;
        if round % 3 == 1 {
            setup.compact(revision - random.random_range(0..2)).await;
        }
    }

    let file = setup.path("export.db");
    for (position, (revision, hash, keys)) in restore_points.into_iter().enumerate() {
        let at_flag = format!("--at={revision}");
        setup.run(&[
            "export",
            &setup.source_flag(),
            &at_flag,
            &format!("--compact-revision={}", hash.compact_revision),
            &file,
        ]);

        let report = run_command(Command::new(utility).args([
            "hashkv",
            &file,
            "--write-out=json",
            &format!("--rev={revision}"),
        ]));
        let report: Value = serde_json::from_str(&report.unwrap()).unwrap();
        // The archiver may have taken a snapshot at this revision after the compaction, which
        // changes the hash.
        if report["compactRevision"] == hash.compact_revision {
            assert_eq!(report["hash"], hash.hash, "revision {revision}: {report}");
        } else {
            assert!(
                position % 3 == 1,
                "revision {revision}: {report}, and {hash:?}"
            );
        }

        if position >= 8 {
            setup.run(&["export", &setup.source_flag(), &at_flag, &file]);
            let restored_member =
                restore_and_start(utility, &file, MemberBuilder::new(target_binary)).await;
            assert_eq!(
                restored_member.client().get("any").await.unwrap().1,
                revision
            );
            assert_eq!(keys_at(&restored_member.client(), "k/", 0).await, keys);
            for (_, id) in keys.values().filter(|(_, id)| leases.contains(id)) {
                let lease = restored_member
                    .client()
                    .lease
                    .lease_time_to_live(pb::LeaseTimeToLiveRequest {
                        id: *id,
                        keys: false,
                    })
                    .await;
                assert!((500..600).contains(&lease.unwrap().into_inner().granted_ttl));
            }
        }
    }

    setup.run(&["export", &setup.source_flag(), "--without=k/1", &file]);
    let unset_variable = ["export", &setup.source_flag(), "--without=", &file];
    setup.assert_fails(&unset_variable, "would exclude every key");
    let mut expected = setup.keys("k/").await;
    expected.retain(|key, _| !key.starts_with("k/1"));
    assert_eq!(
        keys_at(&restore_metastore(&file).await.client(), "k/", 0).await,
        expected
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn exports_match_the_cluster_hashes() {
    with_test_timeout(assert_exports_match(
        server_under_test(),
        &metastoreutl(),
        Binary::MetaStore,
    ))
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn etcdutl_restores_exports_from_an_etcd_archive() {
    with_test_timeout(assert_exports_match(
        Binary::Etcd,
        &tool("etcdutl"),
        Binary::Etcd,
    ))
    .await;
}

/// Each bump leaves a record without a key.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn the_export_of_a_store_whose_revision_was_bumped_twice_has_its_hash() {
    with_test_timeout(async {
        let original = ArchiveFixture::new().await;
        original.put("a", "1").await;
        let mut file = original.path("snapshot.db");
        original.ctl(&["snapshot", "save", &file]);
        for directory in ["once", "twice"].map(|name| original.path(name)) {
            let mut restore = Command::new(tool("etcdutl"));
            restore.args(["snapshot", "restore", &file, "--data-dir", &directory]);
            restore.args([
                "--bump-revision=1000",
                "--mark-compacted",
                "--skip-hash-check",
            ]);
            run_command(&mut restore).unwrap();
            file = format!("{directory}/member/snap/db");
        }
        let directory = original.path("ours");
        let mut restore = Command::new(metastoreutl());
        restore.args(["snapshot", "restore", &file, "--skip-hash-check"]);
        run_command(restore.args(["--data-dir", &directory])).unwrap();

        let builder = MemberBuilder::new(Binary::MetaStore).data_dir(Path::new(&directory));
        let setup = ArchiveFixture::with_member(builder.start().await);
        let _archiver = setup.start_archiver("archiver", &[]);
        let revision = setup.revision().await;
        setup.wait_for_archive(revision).await;
        let export = setup.path("export.db");
        setup.run(&["export", &setup.source_flag(), &export]);
        let restored = restore_metastore(&export).await;
        let exported = restored.client().hash_kv(revision).await;
        assert_eq!(
            exported.unwrap().hash,
            setup.client.hash_kv(revision).await.unwrap().hash
        );
    })
    .await;
}
