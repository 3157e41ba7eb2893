//! Several clusters that share one archive, as the operator's clusters of one name do.

use super::*;

/// Merges and expires files at once.
const EAGER: [&str; 4] = [
    "--shared",
    "--retention=1s",
    "--shorten-retention",
    "--merge-interval=100ms",
];

async fn cluster_id(member: &Member) -> String {
    let mut kv = member.client().kv;
    let request = pb::RangeRequest {
        key: "a".into(),
        ..Default::default()
    };
    let header = kv.range(request).await.unwrap().into_inner().header;
    format!("{:x}", header.unwrap().cluster_id)
}

impl ArchiveFixture {
    /// Starts the archiver of another cluster, and waits for its first snapshot.
    async fn archive_other(&self, other: &Member) -> Archiver {
        let endpoints = format!("--endpoints={}", other.endpoint());
        let archiver = self.start_archiver("other", &[&EAGER[..], &[&endpoints]].concat());
        wait_until("the other cluster has a snapshot", || {
            !self.files("000002/snapshots").is_empty()
        })
        .await;
        archiver
    }

    /// Returns once the archiver of another cluster has cleaned up after its retention period.
    async fn outlast_retention(&self, other: &Member) {
        let snapshot = self.files("000002/snapshots").remove(0);
        eventually("the other's first snapshot expires", TIMEOUT, || async {
            other.client().put("a", "other").await.unwrap();
            support::ensure(!snapshot.exists(), snapshot.display())
        })
        .await;
    }

    /// Records that `id` was restored from `parent` at this time.
    fn write_record(&self, id: &str, parent: &str, started_ms: u128) {
        let seen = json!({"id": parent, "timeMs": 0, "revision": 1, "isStopped": false});
        let state = json!({
            "incarnation": parent, "timeMs": 0, "revision": 1, "bytes": 0,
            "source": {"backup": "b"},
        });
        let record = json!({
            "id": id, "startedMs": started_ms, "revision": 1, "restoredFrom": state,
            "isRollback": false, "replaces": [seen],
        });
        let directory = self.path("buckets/bucket/lineage");
        fs::create_dir_all(&directory).unwrap();
        fs::write(format!("{directory}/{id}.json"), record.to_string()).unwrap();
    }
}

fn now_ms() -> u128 {
    std::time::UNIX_EPOCH.elapsed().unwrap().as_millis()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_drill_neither_stops_the_original_nor_touches_its_files() {
    with_test_timeout(async {
        let setup = ArchiveFixture::new().await;
        let drill = Member::start(server_under_test()).await;
        let ids = [cluster_id(&setup.member).await, cluster_id(&drill).await];
        setup.write_record(&ids[1], &ids[0], now_ms());
        let original = setup.start_archiver("original", &["--shared", "--retention=90d"]);
        original.wait_for_log("retention=\"90d\"").await;

        let drill_archiver = setup.archive_other(&drill).await;
        let revision = setup.put("a", "original").await;
        wait_until("the original goes on", || {
            original.status()["revision"] == revision
        })
        .await;
        original.stop();

        let files = || ["changes", "snapshots"].map(|it| setup.files(&format!("000001/{it}")));
        let before = files();
        setup.outlast_retention(&drill).await;
        assert_eq!(files(), before);
        assert_eq!(drill_archiver.status()["gaps"], 0);
        drill_archiver.stop();

        // Readers take the line of their cluster, and do not guess without one.
        let (from, file) = (setup.source_flag(), setup.path("export.db"));
        setup.assert_prints(&["show", "key=a", &from, "--at=2"], "original");
        setup.assert_fails(&["export", &from, &file], "2 lines have data");
        setup.assert_prints(
            &["export", &from, "--cluster-id", &ids[0], &file],
            "revision 2 of timeline 1",
        );

        let original = setup.start_archiver("restarted", &["--shared"]);
        original.wait_for_log("retention=\"90d\"").await;
        assert!(setup.files("000003").is_empty());
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_archive_of_a_replaced_cluster_expires() {
    with_test_timeout(async {
        let setup = ArchiveFixture::new().await;
        let archiver = setup.start_archiver("lost", &["--shared"]);
        setup.wait_for_archive(setup.put("a", "").await).await;
        archiver.stop();

        let successor = Member::start(server_under_test()).await;
        let parent = cluster_id(&setup.member).await;
        // The time in a snapshot's name is rounded up.
        setup.write_record(&cluster_id(&successor).await, &parent, now_ms() + 1000);
        let _archiver = setup.archive_other(&successor).await;
        wait_until("the replaced timeline is deleted", || {
            setup.files("000001/snapshots").is_empty()
        })
        .await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn files_do_not_expire_while_the_bucket_has_had_them_for_less_than_the_retention() {
    with_test_timeout(async {
        let setup = ArchiveFixture::new().await;
        let flags = ["--retention=1h", "--merge-interval=1h"];
        let archiver = setup.start_archiver("archiver", &flags);
        setup.wait_for_archive(1).await;
        setup.wait_for_archive(setup.put("a", "").await).await;
        archiver.stop();

        // The archiver's clock was years behind when it wrote three snapshots.
        let snapshot = setup.files("000001/snapshots").remove(0);
        let name = snapshot.file_name().unwrap().to_str().unwrap();
        let rest = name.splitn(3, '_').last().unwrap();
        let [duplicate, first, second] =
            [(1, 2018), (1, 2019), (2, 2020)].map(|(revision, year)| {
                let copy =
                    snapshot.with_file_name(format!("{revision:019}_{year}0101T000000Z_{rest}"));
                fs::copy(&snapshot, &copy).unwrap();
                copy
            });
        fs::remove_file(snapshot).unwrap();

        let archiver = setup.start_archiver("archiver", &flags);
        archiver.wait_for_log("deleted an expired file").await;
        archiver.stop();
        assert!(!duplicate.exists() && first.exists() && second.exists());
    })
    .await;
}
