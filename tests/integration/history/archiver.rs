//! The archiver, and the commands that read an archive, under faults.
//!
//! A *timeline* is a gap-free part of the archive, stored in a directory such as `000001`. Its
//! small files in `changes` are merged into larger files in `hours`. An *incident* is a set of
//! related deletions or edits.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use metastore_tests::Binary;
use metastore_tests::binaries::tool;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rustix::process::Signal;
use tokio::time::sleep;

use super::*;
use crate::support::{ensure, retry};

impl ArchiveFixture {
    /// Returns the archived changes under a prefix.
    fn log(&self, prefix: &str) -> Vec<Value> {
        let log = self.run(&[
            "log",
            &format!("prefix={prefix}"),
            &self.source_flag(),
            "-w",
            "json",
        ]);
        log.lines()
            .map(|line| serde_json::from_str(line).unwrap())
            .collect()
    }

    /// Asserts that the archive has every revision from 2 on exactly once.
    async fn assert_all_archived(&self) {
        let newest_revision = self.revision().await;
        assert_eq!(self.wait_for_archive(newest_revision).await["gaps"], 0);
        let revisions: Vec<_> = self
            .log("")
            .iter()
            .map(|line| line["revision"].as_i64().unwrap())
            .collect();
        assert!(
            revisions.iter().copied().eq(2..=newest_revision),
            "{revisions:?}"
        );
    }

    /// Starts an archiver, and waits for its first snapshot.
    async fn start_synced_archiver(&self, flags: &[&str]) -> Archiver {
        let archiver = self.start_archiver("archiver", flags);
        self.wait_for_archive(self.revision().await).await;
        archiver
    }

    /// Writes a key, and waits until it is archived, so that later changes go to another file.
    async fn put_and_archive(&self, key: &str, value: &str) -> i64 {
        let revision = self.put(key, value).await;
        self.wait_for_archive(revision).await;
        revision
    }

    fn export_at(&self, restore_point: &str) -> Result<i64, String> {
        let output = self.try_run(&[
            "export",
            &self.source_flag(),
            "--at",
            restore_point,
            "-w",
            "json",
            &self.path("export.db"),
        ])?;
        Ok(serde_json::from_str::<Value>(&output).unwrap()["revision"]
            .as_i64()
            .unwrap())
    }

    #[track_caller]
    fn assert_export_fails(&self, restore_point: &str, text: &str) {
        assert_contains(&self.export_at(restore_point).unwrap_err(), text);
    }
}

/// Writes a key in a loop in the background. Returns a future that stops the writer and waits for
/// its last write, and the last acknowledged revision.
fn spawn_writer(client: Client) -> (impl Future<Output = ()>, Arc<AtomicI64>) {
    let (running, stop) = tokio::sync::oneshot::channel::<()>();
    let acked_revision = Arc::new(AtomicI64::new(0));
    let writer_acked_revision = acked_revision.clone();
    let task = tokio::spawn(async move {
        while !running.is_closed()
            && let Ok(revision) = client.put("load", "x").await
        {
            writer_acked_revision.store(revision, Ordering::Relaxed);
            sleep(Duration::from_millis(5)).await;
        }
    });
    let stop_writer = async move {
        drop(stop);
        task.await.unwrap();
    };
    (stop_writer, acked_revision)
}

#[tokio::test(flavor = "multi_thread")]
async fn compacted_keys_are_restored_from_an_encrypted_archive() {
    with_test_timeout(async {
        let mut setup = ArchiveFixture::new().await;
        let from_flag = setup.source_flag();
        setup.use_age_key(0);
        setup.put("a/untouched", "top secret").await;
        setup.put("a/changed", "first").await;
        let archiver = setup.start_synced_archiver(&[]).await;
        setup.put_and_archive("a/changed", "top secret too").await;
        let expected = setup.keys("a/").await;
        let delete_revision = setup.delete_prefix("a/").await;
        setup.wait_for_archive(delete_revision).await;
        setup
            .wait_for_archive(setup.advance_and_compact().await)
            .await;

        let log = setup.log("a/");
        assert_eq!(
            log.iter()
                .map(|line| line["change"].as_str().unwrap())
                .collect::<Vec<_>>(),
            ["change", "delete", "delete"]
        );
        for line in &log[..2] {
            let revision = eventually("the archive covers the timestamp", TIMEOUT, || async {
                setup.export_at(line["time"].as_str().unwrap())
            })
            .await;
            assert_eq!(revision, line["revision"]);
        }
        setup.assert_export_fails("2001-01-01T00:00:00Z", "older than the archive");
        setup.assert_export_fails("1d12h", "older than the archive");
        setup.assert_export_fails("2101-01-01T00:00:00Z", "not archived yet");
        assert_contains(
            &metastore_tests::http::get(&archiver.address, "/metrics").text(),
            "metastore_history_lag_seconds",
        );

        // Hide the snapshot. This undo does not need it, because it works backwards from the
        // cluster's current state.
        let snapshot = &setup.files("000001/snapshots")[0];
        archiver.stop();
        fs::rename(snapshot, setup.path("snapshot")).unwrap();
        setup.assert_prints(
            &["undo", "prefix=a/", &from_flag, "--yes"],
            &format!("revision {delete_revision}"),
        );
        assert_eq!(setup.keys("a/").await, expected);

        // The undo replays from the snapshot, because the cluster has compacted past the last
        // archived revision.
        fs::rename(setup.path("snapshot"), snapshot).unwrap();
        setup.delete_prefix("a/").await;
        setup.advance_and_compact().await;
        setup.assert_prints(
            &["undo", "prefix=a/", &from_flag, "--yes"],
            "later deletions are not archived",
        );
        assert_eq!(setup.keys("a/").await, expected);

        let name = snapshot.file_name().unwrap().to_str().unwrap();
        setup.run(&[
            "undo",
            "key=a/changed",
            &format!("{from_flag}/000001/snapshots/{name}"),
            "--exact",
            "--yes",
        ]);
        assert_eq!(setup.keys("a/changed").await["a/changed"].0, "first");

        for file in [
            setup.files("000001/changes"),
            setup.files("000001/snapshots"),
        ]
        .concat()
        {
            assert!(fs::read(file).unwrap().starts_with(b"age-encryption.org/"));
        }
        setup.use_age_key(1);
        setup.assert_fails(&["log", "prefix=a/", &from_flag], "another key");
        setup
            .start_archiver("wrong-key", &[])
            .wait_for_log("use the right --age-key-file")
            .await;
        setup.flags.clear();
        setup.assert_fails(&["log", "prefix=a/", &from_flag], "use --age-key-file");
        // An archiver that lacks the encryption key must not continue in plaintext.
        setup
            .start_archiver("no-key", &[])
            .wait_for_log("use --age-key-file")
            .await;
        assert!(setup.files("000002").is_empty());
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn random_failures_of_two_archivers_and_the_bucket_leave_no_gap() {
    with_test_timeout(async {
        let seed = metastore_tests::seed();
        let mut random = StdRng::seed_from_u64(seed);
        let mut setup = ArchiveFixture::new().await;
        let flags = ["--merge-interval=1s"];

        // Simulates an archiver that has created the directory but not its first file.
        fs::create_dir_all(setup.path("buckets/bucket/history/000001")).unwrap();
        let mut archivers = vec![
            setup.start_archiver("0", &flags),
            setup.start_archiver("1", &flags),
        ];
        setup.wait_for_archive(1).await;

        let (stop_writer, _) = spawn_writer(setup.client.clone());
        for _ in 0..10 * metastore_tests::iteration_multiplier() {
            let pause = Duration::from_millis(random.random_range(100..1000));
            let archiver_index = random.random_range(0..2);
            match random.random_range(0..4) {
                0 => {
                    setup.disconnect_bucket();
                    sleep(pause).await;
                    setup.reconnect_bucket();
                }
                1 => {
                    archivers[archiver_index].signal(Signal::STOP);
                    sleep(pause * 3).await;
                    archivers[archiver_index].signal(Signal::CONT);
                }
                fault => {
                    archivers.remove(archiver_index);
                    if fault == 2 {
                        let _ = fs::remove_dir_all(setup.path(&archiver_index.to_string()));
                    }
                    archivers.insert(
                        archiver_index,
                        setup.start_archiver(&archiver_index.to_string(), &flags),
                    );
                }
            }
            sleep(pause).await;
        }

        stop_writer.await;
        setup.put("last", "").await;
        setup.assert_all_archived().await;
        wait_until("small files are merged", || {
            !setup.files("000001/hours").is_empty()
        })
        .await;
        setup.assert_all_archived().await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_archive_does_not_hide_earlier_deletions_in_the_cluster() {
    with_test_timeout(async {
        let setup = ArchiveFixture::new().await;
        let restore_point = format!("--at={}", setup.put("a", "old").await);
        setup.delete_prefix("a").await;
        setup.put("clock", "").await;
        let _archiver = setup.start_synced_archiver(&[]).await;
        let from_flag = setup.source_flag();
        setup.assert_prints(
            &["undo", "key=a", &from_flag, &restore_point, "--dry-run"],
            "create",
        );
        setup.run(&["undo", "key=a", &from_flag, "--yes"]);
        assert_eq!(setup.keys("a").await["a"].0, "old");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_incident_can_span_the_end_of_the_archive() {
    with_test_timeout(async {
        let setup = ArchiveFixture::new().await;
        let from_flag = setup.source_flag();
        setup.put("a/1", "").await;
        let before_incident = setup.put("a/2", "").await;
        let archiver = setup.start_synced_archiver(&[]).await;
        setup
            .wait_for_archive(setup.delete_prefix("a/1").await)
            .await;
        archiver.stop();
        setup.delete_prefix("a/2").await;
        let plan = setup.run(&["undo", "prefix=a/", &from_flag, "--dry-run"]);
        assert_contains(
            &plan,
            &format!("The undo goes back to revision {before_incident}:"),
        );
        setup.assert_fails(
            &["export", &from_flag, &setup.path("buckets")],
            "is not a regular file",
        );

        let at_flag = format!("--at={}", setup.put("b", "").await);
        setup.delete_prefix("b").await;
        setup.put("other", "").await;
        setup.advance_and_compact().await;
        setup.assert_fails(
            &["undo", "key=b", &from_flag],
            "later deletions are not archived",
        );
        setup.assert_fails(
            &["undo", "key=b", &from_flag, &at_flag],
            "wait for the archiver's next upload",
        );
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_incident_can_span_several_files() {
    with_test_timeout(async {
        let setup = ArchiveFixture::new().await;
        setup.put("a/1", "").await;
        let before_incident = setup.put("a/2", "").await;
        let _archiver = setup.start_synced_archiver(&[]).await;
        setup.delete_prefix("a/1").await;
        setup.put_and_archive("other", "").await;
        setup.delete_prefix("a/2").await;
        setup.put("other", "").await;
        setup
            .wait_for_archive(setup.advance_and_compact().await)
            .await;
        let plan = setup.run(&["undo", "prefix=a/", &setup.source_flag(), "--dry-run"]);
        assert_contains(
            &plan,
            &format!("The undo goes back to revision {before_incident}:"),
        );
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_reported_archive_end_time_is_a_valid_restore_point() {
    with_test_timeout(async {
        let setup = ArchiveFixture::new().await;
        let archiver = setup.start_synced_archiver(&[]).await;
        let revision = setup.put_and_archive("a", "").await;
        // While no key changes, the archive's end time advances only when the archiver writes
        // `heartbeat.json`.
        for _ in 0..5 {
            sleep(Duration::from_millis(300)).await;
            let end_time = archiver.status()["until"].as_str().unwrap().to_owned();
            let exported = setup.export_at(&end_time);
            assert!(
                exported.as_ref().is_ok_and(|actual| *actual <= revision),
                "{exported:?}"
            );
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_active_role_does_not_flap_between_two_archivers() {
    const FILES: usize = 30;
    with_test_timeout(async {
        let setup = ArchiveFixture::new().await;
        let archivers = [
            setup.start_synced_archiver(&[]).await,
            setup.start_archiver("second", &[]),
        ];
        let (stop_writer, _) = spawn_writer(setup.client.clone());
        eventually("the archivers have written many files", TIMEOUT, || async {
            let files = setup.files("000001/changes").len();
            ensure(files >= FILES, files)
        })
        .await;
        stop_writer.await;
        // On a busy machine the active archiver can upload late, so tolerate a few takeovers by the
        // standby archiver.
        let activations = |archiver: &Archiver| archiver.log().matches("is now active").count();
        assert!(archivers.iter().map(activations).sum::<usize>() < FILES / 3);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn changes_are_spooled_while_the_bucket_is_unreachable() {
    with_test_timeout(async {
        let mut setup = ArchiveFixture::new().await;
        let archiver = setup.start_synced_archiver(&[]).await;

        setup.disconnect_bucket();
        for _ in 0..20 {
            setup.put("a", "").await;
        }
        archiver.wait_for_log("cannot write to the bucket").await;
        let status = eventually("the archiver reports its lag", TIMEOUT, || async {
            Some(archiver.status())
                .filter(|status| status["lagSeconds"].as_f64() > Some(2.0))
                .ok_or(String::new())
        })
        .await;
        assert_contains(
            status["error"].as_str().unwrap(),
            "cannot write to the bucket",
        );

        // After this compaction, the changes exist only in the archiver's spool directory.
        setup.compact(setup.revision().await).await;
        drop(archiver);

        setup.reconnect_bucket();
        let archiver = setup.start_archiver("archiver", &[]);
        setup.assert_all_archived().await;
        eventually("the archiver catches up", TIMEOUT, || async {
            let status = archiver.status();
            ensure(
                status["lagSeconds"].as_f64() < Some(2.0) && status["error"] == "",
                status,
            )
        })
        .await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_spool_loses_no_changes() {
    with_test_timeout(async {
        let mut setup = ArchiveFixture::new().await;
        let archiver = setup.start_synced_archiver(&["--spool-bytes=1"]).await;
        setup.disconnect_bucket();
        let (stop_writer, _) = spawn_writer(setup.client.clone());
        eventually("the spool is full", TIMEOUT, || async {
            let error = archiver.status()["error"].to_string();
            ensure(
                error.contains("write to the bucket") && error.contains("--spool-bytes"),
                error,
            )
        })
        .await;
        assert_eq!(
            fs::read_dir(setup.path("archiver")).unwrap().count(),
            2,
            "one spooled file and the lock file"
        );
        stop_writer.await;
        setup.put("last", "").await;
        setup.reconnect_bucket();
        setup.assert_all_archived().await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_gap_is_reported_and_its_revisions_cannot_be_restored() {
    with_test_timeout(async {
        let setup = ArchiveFixture::new().await;
        let from_flag = setup.source_flag();
        let archiver = setup.start_synced_archiver(&[]).await;

        let archived_revision = setup.put("a/1", "old").await;
        let expected = setup.keys("a/").await;
        setup.wait_for_archive(archived_revision).await;
        archiver.stop();

        let gap_start = setup.delete_prefix("a/").await;
        let gap_end = setup.advance_and_compact().await;

        let archiver = setup.start_archiver("archiver", &[]);
        let status = setup.wait_for_archive(gap_end).await;
        let reason = format!(
            "the revisions {gap_start} to {gap_end} were compacted before they were archived"
        );
        assert_eq!(
            (&status["gaps"], &status["timelines"][1]["reason"]),
            (&1.into(), &reason.as_str().into())
        );

        setup.assert_export_fails(&gap_start.to_string(), &reason);
        assert_eq!(
            setup.export_at(&archived_revision.to_string()),
            Ok(archived_revision)
        );

        setup.assert_fails(
            &["undo", "prefix=a/", &from_flag],
            "the archive has a gap before that",
        );
        setup.run(&[
            "undo",
            "prefix=a/",
            &from_flag,
            "--yes",
            &format!("--at={archived_revision}"),
        ]);
        assert_eq!(setup.keys("a/").await, expected);

        wait_until("the archiver reports the gap", || {
            archiver.status()["gaps"] == 1
        })
        .await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_point_during_archiver_downtime_is_rejected() {
    with_test_timeout(async {
        let setup = ArchiveFixture::new().await;
        setup.start_synced_archiver(&[]).await.stop();
        let revision = setup.put("a", "").await;
        // Keep the archiver down so long that it cannot timestamp this write precisely enough for a
        // restore by time.
        sleep(Duration::from_secs(3)).await;
        let _archiver = setup.start_synced_archiver(&[]).await;
        let rejection = eventually("the archive covers the timestamp", TIMEOUT, || async {
            let write_time = setup.log("a")[0]["time"].as_str().unwrap().to_owned();
            setup.export_at(&write_time)?;
            let (whole_seconds, _) = write_time.split_once('.').ok_or("no fractional seconds")?;
            Ok(setup.export_at(&format!("{whole_seconds}Z")))
        });
        assert_contains(
            &rejection.await.unwrap_err(),
            &format!("their times are not known; they begin with revision {revision}"),
        );
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restored_cluster_starts_a_new_timeline_even_with_the_same_id_and_revision() {
    restore_while_archiver_is_paused(false).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restored_cluster_starts_a_new_timeline_even_with_the_same_last_change() {
    restore_while_archiver_is_paused(true).await;
}

async fn restore_while_archiver_is_paused(same_last_change: bool) {
    with_test_timeout(async {
        let mut setup = ArchiveFixture::new().await;
        let file = setup.path("backup.db");
        setup.put("a", "common").await;
        setup.ctl(&["snapshot", "save", &file]);
        let archiver = setup.start_synced_archiver(&[]).await;
        let last_key = if same_last_change { "lock" } else { "a" };
        let write_history = async |setup: &ArchiveFixture, value| {
            setup.put("a", value).await;
            setup
                .put(last_key, if same_last_change { "" } else { value })
                .await
        };
        let revision = write_history(&setup, "before restore").await;
        setup.wait_for_archive(revision).await;
        archiver.signal(Signal::STOP);
        setup.member.kill();
        let utility = match server_under_test() {
            Binary::Etcd => tool("etcdutl"),
            Binary::MetaStore => metastoreutl(),
        };
        setup.member = restore_and_start(&utility, &file, setup.member.builder().clone()).await;
        setup.client = setup.member.client();
        assert_eq!(write_history(&setup, "after restore").await, revision);
        archiver.signal(Signal::CONT);
        archiver
            .wait_for_log("the cluster was restored: its revision")
            .await;
        setup.wait_for_archive(revision).await;

        setup.put("a", "present").await;
        for (timeline, value) in [("1", "before restore"), ("2", "after restore")] {
            setup.run(&[
                "undo",
                "key=a",
                &setup.source_flag(),
                "--exact",
                "--yes",
                "--timeline",
                timeline,
                &format!("--at={revision}"),
            ]);
            assert_eq!(setup.keys("a").await["a"].0, value);
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn another_clusters_archiver_waits_until_the_first_has_stopped() {
    with_test_timeout(async {
        let setup = ArchiveFixture::new().await;
        // An archiver's own interval decides how long its heartbeat is valid. With a short one, a
        // busy machine would make it look stopped.
        let first = setup.start_synced_archiver(&["--interval=500ms"]).await;
        let other = Member::start(server_under_test()).await;
        let second = setup.start_archiver("other", &["--endpoints", &other.endpoint()]);
        second.wait_for_log("give each cluster its own --to").await;
        setup.put_and_archive("a", "").await;
        assert!(setup.files("000002").is_empty());
        first.stop();
        second
            .wait_for_log("the cluster was restored or replaced")
            .await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_or_missing_file_is_reported_and_the_next_snapshot_ends_the_gap() {
    with_test_timeout(async {
        let setup = ArchiveFixture::new().await;
        let from_flag = setup.source_flag();
        let _archiver = setup.start_synced_archiver(&[]).await;
        for value in ["2", "3", "4", "5"] {
            setup.put_and_archive("a", value).await;
        }
        let verify = ["status", "--verify", &from_flag];
        setup.assert_prints(&verify, "all files are intact");
        let snapshot = setup.files("000001/snapshots").remove(0);
        let intact_bytes = fs::read(&snapshot).unwrap();
        fs::write(&snapshot, &intact_bytes[..intact_bytes.len() / 2]).unwrap();
        setup.assert_fails(&verify, "000001/snapshots/");
        fs::write(&snapshot, intact_bytes).unwrap();

        let files = setup.files("000001/changes");
        let mut damaged = fs::read(&files[1]).unwrap();
        let middle = damaged.len() / 2;
        damaged[middle] ^= 1;
        fs::write(&files[1], damaged).unwrap();
        setup.assert_export_fails("5", "is missing revisions 3 to 3: cannot read");
        fs::remove_file(&files[1]).unwrap();
        let log = setup.try_run(&["log", "key=a", &from_flag]).unwrap_err();
        assert_contains(&log, "is missing revisions 3 to 3");
        let revisions = log
            .lines()
            .filter_map(|line| line.split_whitespace().next()?.parse().ok());
        assert_eq!(revisions.collect::<Vec<i64>>(), [2, 4, 5]);
        setup.assert_fails(&["incidents", &from_flag], "the list is incomplete");
        setup.assert_fails(&verify, "Error: timeline 1 is missing revisions 3 to 3");
        assert_eq!(setup.export_at("2"), Ok(2));

        // Users are archived only in snapshots, so adding a user makes the archiver take a
        // snapshot.
        setup.ctl(&["user", "add", "ann:secret"]);
        wait_until("there is a second snapshot", || {
            setup.files("000001/snapshots").len() > 1
        })
        .await;
        let revision = setup.put_and_archive("a", "6").await;
        assert_eq!(setup.export_at(&revision.to_string()), Ok(revision));
        let restored_member = restore_metastore(&setup.path("export.db")).await;
        ctl(&restored_member, &["user", "get", "ann"]);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_search_that_skips_a_missing_file_is_incomplete() {
    with_test_timeout(async {
        let setup = ArchiveFixture::new().await;
        let from_flag = setup.source_flag();
        let _archiver = setup.start_synced_archiver(&[]).await;
        for key in ["a/1", "b", "c"] {
            setup.put_and_archive(key, "old").await;
        }
        setup.ctl(&["del", "a/1"]);
        setup.put_and_archive("d", "").await;
        let commands = ["show prefix=a/", "undo --dry-run prefix=a/"];
        let commands = commands.map(|command| format!("{command} {from_flag}"));
        for command in &commands {
            setup.run_with_status(command, 0);
        }

        fs::remove_file(&setup.files("000001/changes")[1]).unwrap();
        for command in &commands {
            let [_, errors] = setup.run_with_status(command, 3);
            assert_contains(&errors, "damaged or missing");
            setup.run_with_status(&format!("{command} --at=4"), 0);
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_file_from_powershell_and_a_trailing_comma_in_the_endpoints_work() {
    with_test_timeout(async {
        let mut setup = ArchiveFixture::new().await;
        setup.use_age_key(0);
        let text = format!("\u{feff}{}\r\n", super::AGE_KEYS[0]);
        let bytes: Vec<_> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        fs::write(setup.path("age.key"), bytes).unwrap();
        let endpoints = format!("--endpoints={},", setup.member.endpoint());
        let _archiver = setup.start_synced_archiver(&[&endpoints]).await;
        let revision = setup.put_and_archive("a", "1").await;

        setup.use_age_key(0);
        assert_eq!(setup.export_at(&revision.to_string()), Ok(revision));
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn expired_files_are_deleted_and_the_rest_stays_restorable() {
    with_test_timeout(async {
        let setup = ArchiveFixture::new().await;
        setup.put("first", "").await;
        setup.start_synced_archiver(&[]).await.stop();
        setup.put("lost", "").await;
        setup.advance_and_compact().await;

        let flags = [
            "--retention=2s",
            "--merge-interval=100ms",
            "--shorten-retention",
        ];
        let archiver = setup.start_synced_archiver(&flags).await;
        let (stop_writer, _) = spawn_writer(setup.client.clone());

        let first_merged_file = eventually("files are merged", TIMEOUT, || async {
            setup
                .files("000002/hours")
                .first()
                .cloned()
                .ok_or(String::new())
        })
        .await;
        wait_until("old files are deleted", || {
            !first_merged_file.exists() && setup.files("000001/snapshots").is_empty()
        })
        .await;

        stop_writer.await;
        let newest_revision = setup.put_and_archive("last", "").await;
        archiver
            .wait_for_log("deleted an expired file file=\"000001/snapshots/")
            .await;
        archiver.stop();

        let status = setup.status().unwrap();
        let oldest_revision =
            status["timelines"].as_array().unwrap().last().unwrap()["fromRevision"]
                .as_i64()
                .unwrap();
        for revision in [
            oldest_revision,
            (oldest_revision + newest_revision) / 2,
            newest_revision,
        ] {
            assert_eq!(setup.export_at(&revision.to_string()), Ok(revision));
        }
        setup.assert_export_fails("2", "older than");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_archive_survives_the_loss_of_one_and_of_all_members() {
    with_test_timeout(async {
        let mut cluster = metastore_tests::Cluster::start(server_under_test(), 3).await;
        let endpoints = cluster.endpoints().join(",");
        let setup = ArchiveFixture::with_member(cluster.members.pop().unwrap());
        let archiver = setup.start_archiver("archiver", &["--endpoints", &endpoints]);
        setup.wait_for_archive(1).await;
        setup.put_and_archive("a", "").await;
        cluster.members[0].kill();
        retry("there is a leader", TIMEOUT, || setup.client.put("a", "")).await;
        let (stop_writer, acked_revision) = spawn_writer(setup.client.clone());
        let archived_revision = eventually(
            "the archiver fails over to another member",
            TIMEOUT,
            || async {
                setup.status()?["revision"]
                    .as_i64()
                    .filter(|revision| *revision > 20)
                    .ok_or(String::new())
            },
        )
        .await;
        cluster.members[1].kill();
        setup.member.signal(Signal::KILL);
        drop(archiver);
        stop_writer.await;

        setup.run(&["export", &setup.source_flag(), &setup.path("export.db")]);
        let (pair, revision) = restore_metastore(&setup.path("export.db"))
            .await
            .client()
            .get("load")
            .await
            .unwrap();
        assert!(
            (archived_revision..=acked_revision.load(Ordering::Relaxed) + 1).contains(&revision)
        );
        let pair = pair.unwrap();
        assert_eq!(
            (pair.mod_revision, pair.version),
            (revision, revision - pair.create_revision + 1)
        );
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn each_member_serves_the_archive_lag_and_key_history_to_the_web_ui() {
    with_test_timeout(async {
        let mut cluster = metastore_tests::Cluster::start(Binary::MetaStore, 3).await;
        let setup = ArchiveFixture::with_member(cluster.members.pop().unwrap());
        // This member is not among the archiver's endpoints.
        let other_address = cluster.members[0].address();
        let get =
            |path: &str| metastore_tests::http::request(&other_address, "POST", path, "").json();
        assert_eq!(get(crate::ui::RECENT_PATH)["history"], Value::Null);
        let _archiver = setup.start_synced_archiver(&[]).await;
        let lease = setup.grant(600).await;
        setup.put("a", "1").await;
        let last_put_revision = setup.put_with_lease("a", "2", lease).await;
        setup.revoke(lease).await;
        setup.wait_for_archive(last_put_revision + 1).await;
        setup
            .wait_for_archive(setup.advance_and_compact().await)
            .await;

        let plan = eventually("the archiver serves this member", TIMEOUT, || async {
            Some(get("/v3/kv/range?view=history&key=a"))
                .filter(|plan| plan["deleted_revision"] == last_put_revision + 1)
                .ok_or(String::new())
        })
        .await;
        assert_contains(plan["plan"].as_str().unwrap(), "the lease has expired");
        assert_eq!(plan["can_undo"], false);
        let older = get(&format!(
            "/v3/kv/range?view=history&key=a&before={last_put_revision}"
        ));
        assert!(
            older["versions"][0]["value"] == "MQ==" && older["versions"][0]["time_ms"].is_i64(),
            "{older}"
        );
        assert!(
            get(crate::ui::RECENT_PATH)["history"]["lag_seconds"]
                .as_f64()
                .unwrap()
                < 30.0
        );
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_undo_from_another_clusters_older_timeline_is_flagged() {
    with_test_timeout(async {
        let theirs = ArchiveFixture::new().await;
        let archiver = theirs.start_synced_archiver(&[]).await;
        theirs.put_and_archive("a/theirs", "1").await;
        let date = run_command(Command::new("date").args(["-u", "+%FT%T.%3NZ"])).unwrap();
        theirs.put_and_archive("a/theirs", "2").await;
        // A change can be archived before the archive is known to be complete up to its time.
        wait_until("the archive covers the restore point", || {
            theirs.export_at(date.trim()).is_ok()
        })
        .await;
        drop(archiver);

        // Another cluster continues the same archive.
        let mine = ArchiveFixture::new().await;
        let [from, to] = [&theirs, &mine].map(|it| it.path("buckets/bucket/history"));
        run_command(Command::new("cp").args(["-aT", &from, &to])).unwrap();
        for value in ["1", "2", "3", "4"] {
            mine.put("a/mine", value).await;
        }
        let _archiver = mine.start_synced_archiver(&[]).await;

        let undo = |at: &str| {
            let at = format!("--at={at}");
            mine.run(&["undo", "prefix=a/", &mine.source_flag(), &at, "--yes"])
        };
        let report = undo("5");
        assert!(!report.contains("may not belong"), "{report}");
        assert_contains(&undo(date.trim()), "may not belong to this cluster");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_undo_from_another_clusters_archive_can_be_reverted() {
    with_test_timeout(async {
        let setup = ArchiveFixture::new().await;
        let _archiver = setup.start_synced_archiver(&[]).await;
        for value in ["1", "2", "3"] {
            setup.put_and_archive("a/theirs", value).await;
        }

        let other = ArchiveFixture::new().await;
        other.put("a/mine", "").await;
        let before = other.keys("a/").await;
        let endpoints = format!("--endpoints={}", other.member.endpoint());

        let report = setup.run(&[
            "undo",
            "prefix=a/",
            &setup.source_flag(),
            "--at=4",
            "--yes",
            &endpoints,
        ]);
        assert_contains(&report, "may not belong to this cluster");

        let (_, revert_arguments) = report
            .trim_end()
            .split_once("to revert it, run: metastore-history ")
            .unwrap();
        setup.run(
            &revert_arguments
                .split(' ')
                .chain(["--yes"])
                .collect::<Vec<_>>(),
        );
        assert_eq!(other.keys("a/").await, before);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_corrupt_last_file_is_reported_and_a_deleted_archive_is_recreated() {
    with_test_timeout(async {
        let setup = ArchiveFixture::new().await;
        let archiver = setup.start_synced_archiver(&[]).await;
        for value in ["2", "3"] {
            setup.put_and_archive("a", value).await;
        }
        let heartbeat = setup.path("buckets/bucket/history/000001/heartbeat.json");
        wait_until("heartbeat.json records the last revision", || {
            fs::read_to_string(&heartbeat)
                .unwrap()
                .contains("\"revision\":3")
        })
        .await;
        archiver.stop();
        let last_file = setup.files("000001/changes").pop().unwrap();
        let export = ["export", &setup.source_flag(), &setup.path("export.db")];
        fs::write(&last_file, "damaged").unwrap();
        setup.assert_fails(&export, "only up to revision 2: cannot read");
        fs::remove_file(&last_file).unwrap();
        setup.assert_fails(&export, "the files up to revision 3 are missing");
        assert_eq!(setup.export_at("2"), Ok(2));

        let _archiver = setup.start_synced_archiver(&[]).await;
        assert_eq!(setup.export_at("3"), Ok(3));
        while fs::remove_dir_all(setup.path("buckets/bucket/history/000001")).is_err() {}
        let revision = setup.put("a", "4").await.to_string();
        eventually("the archive is recreated", TIMEOUT, || async {
            setup.export_at(&revision)
        })
        .await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn spooled_files_survive_a_wrong_age_key_and_a_new_key_triggers_a_snapshot() {
    with_test_timeout(async {
        let mut setup = ArchiveFixture::new().await;
        setup.use_age_key(0);
        let archiver = setup.start_synced_archiver(&[]).await;
        setup.disconnect_bucket();
        setup.put("a", "").await;
        let revision = setup.put("a", "").await;
        let spooled_files = || fs::read_dir(setup.path("archiver")).unwrap().count();
        let before = spooled_files();
        wait_until("changes are spooled", || spooled_files() > before + 1).await;
        // Stop gracefully, because SIGKILL could truncate the last spooled file.
        archiver.stop();
        setup.compact(revision).await;
        setup.reconnect_bucket();
        setup.use_age_key(1);
        setup
            .start_archiver("archiver", &[])
            .wait_for_log("another key")
            .await;

        fs::write(setup.path("age.key"), AGE_KEYS.join("\n")).unwrap();
        let _archiver = setup.start_archiver("archiver", &[]);
        setup.assert_all_archived().await;
        setup.use_age_key(1);
        let newest_revision = setup.put("a", "").await.to_string();
        eventually("the new key decrypts the archive", TIMEOUT, || async {
            setup.export_at(&newest_revision)
        })
        .await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn archive_files_are_owner_only_and_retention_is_not_shortened_implicitly() {
    with_test_timeout(async {
        use std::os::unix::fs::PermissionsExt;
        let setup = ArchiveFixture::new().await;
        fs::create_dir_all(setup.path("buckets/bucket/history")).unwrap();
        let archiver = setup.start_synced_archiver(&["--retention=90d"]).await;
        archiver.wait_for_log("retention=\"90d\"").await;
        archiver.stop();
        let first_snapshot = setup.files("000001/snapshots").remove(0);
        if setup.s3.is_none() {
            assert_eq!(
                fs::metadata(&first_snapshot).unwrap().permissions().mode() & 0o777,
                0o600
            );
        }
        setup
            .start_archiver("standby", &[])
            .wait_for_log("retention=\"90d\"")
            .await;

        setup.put("a", "").await;
        let archiver =
            setup.start_archiver("archiver", &["--retention=1ms", "--merge-interval=100ms"]);
        archiver
            .wait_for_log("shorter than the archive's retention, 90d")
            .await;
        setup.put_and_archive("b", "").await;
        assert_contains(
            archiver.status()["error"].as_str().unwrap(),
            "--shorten-retention",
        );
        assert_contains(
            &fs::read_to_string(setup.path("buckets/bucket/history/retention.json")).unwrap(),
            "7776000000",
        );
        assert!(first_snapshot.exists());
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "writes 200 MB"]
async fn a_large_deletion_takes_little_memory_and_can_be_undone() {
    with_test_timeout(async {
        let setup = ArchiveFixture::new().await;
        for number in 0..200 {
            setup
                .put(&format!("a/{number}"), &"x".repeat(1 << 20))
                .await;
        }

        let archiver = setup.start_synced_archiver(&["--cache-bytes=0"]).await;
        let proc_dir = format!("/proc/{}", archiver.process.0.id());
        // Reset the peak RSS, which the snapshot has raised.
        fs::write(format!("{proc_dir}/clear_refs"), "5").unwrap();
        let peak_mb = || {
            let status = fs::read_to_string(format!("{proc_dir}/status")).unwrap();
            let line = status
                .lines()
                .find(|line| line.starts_with("VmHWM"))
                .unwrap();
            line.split_whitespace()
                .nth(1)
                .unwrap()
                .parse::<u64>()
                .unwrap()
                / 1024
        };

        let before = peak_mb();
        setup
            .wait_for_archive(setup.delete_prefix("a/").await)
            .await;
        setup
            .wait_for_archive(setup.advance_and_compact().await)
            .await;

        println!(
            "the archiver's peak RSS went from {before} MB to {} MB",
            peak_mb()
        );
        assert!(peak_mb() < before + 100);

        setup.assert_prints(
            &["undo", "prefix=a/", &setup.source_flag(), "--yes"],
            "wrote 200 keys",
        );
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_archiver_that_starts_with_its_clock_years_ahead_does_not_expire_the_archive() {
    with_test_timeout(async {
        let setup = ArchiveFixture::new().await;
        setup.start_synced_archiver(&[]).await.stop();
        // Backdate the snapshots. To the archiver, this is the same as its own clock being years
        // ahead.
        let snapshot = setup.files("000001/snapshots").remove(0);
        let name = snapshot.file_name().unwrap().to_str().unwrap();
        let time = name.split('_').nth(1).unwrap();
        let backdated_snapshots = ["20200101T000000Z", "20200102T000000Z"]
            .map(|old_time| snapshot.with_file_name(name.replace(time, old_time)));
        fs::copy(&snapshot, &backdated_snapshots[0]).unwrap();
        fs::rename(&snapshot, &backdated_snapshots[1]).unwrap();

        let _archiver = setup.start_archiver("archiver", &["--merge-interval=100ms"]);
        // Retention is enforced after each merge, so it has run at least once by the second merge.
        for merges in 1..=2 {
            setup.put("a", "").await;
            wait_until("the change is merged", || {
                setup.files("000001/hours").len() >= merges
            })
            .await;
        }
        assert!(backdated_snapshots[0].exists());
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_taken_while_the_clock_was_behind_does_not_expire_the_archive() {
    with_test_timeout(async {
        let setup = ArchiveFixture::new().await;
        let flags = ["--retention=1h"];
        let archiver = setup.start_synced_archiver(&flags).await;
        let newest_revision = setup.put_and_archive("a", "").await;
        archiver.stop();
        let recent_snapshot = setup.files("000001/snapshots").remove(0);
        let name = recent_snapshot.file_name().unwrap().to_str().unwrap();
        let [first_revision, _, rest] = name.splitn(3, '_').collect::<Vec<_>>().try_into().unwrap();
        let last_revision = format!("{newest_revision:0width$}", width = first_revision.len());
        let [expired, base, _] = [
            (first_revision, 2018),
            (first_revision, 2019),
            (&last_revision, 2020),
        ]
        .map(|(revision, year)| {
            let copy =
                recent_snapshot.with_file_name(format!("{revision}_{year}0101T000000Z_{rest}"));
            fs::copy(&recent_snapshot, &copy).unwrap();
            copy
        });

        let archiver = setup.start_archiver("archiver", &flags);
        archiver.wait_for_log("deleted an expired file").await;
        archiver.stop();
        assert!(!expired.exists() && base.exists() && recent_snapshot.exists());
    })
    .await;
}

/// The source of a live migration still serves reads after the cutover, and looks idle.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn an_archiver_on_a_fenced_source_fails_and_its_archive_stops_growing() {
    with_test_timeout(async {
        let setup = ArchiveFixture::with_member(Member::start(Binary::Etcd).await);
        let archiver = setup.start_synced_archiver(&[]).await;
        let mirror_flag = format!("--mirror-endpoints={}", setup.member.endpoint());
        let mirror = MemberBuilder::new(Binary::MetaStore)
            .flag(mirror_flag)
            .start()
            .await;
        let last_revision = mirror.client().put("before", "value").await.unwrap();
        ctl(&mirror, &["cutover", "--max-pause=1m"]);

        let date = run_command(Command::new("date").args(["-u", "+%FT%T.%3NZ"])).unwrap();
        let after_cutover = date.trim();
        mirror.client().put("after", "value").await.unwrap();

        // A heartbeat is due every 1.2 s, so by this lag a healthy archiver has written several.
        let assert_fails = async |archiver: &Archiver| {
            eventually("the archiver fails and lags", TIMEOUT, || async {
                let status = archiver.status();
                let is_failing = status["error"].as_str().unwrap().contains("CORRUPT alarm");
                ensure(
                    is_failing && status["lagSeconds"].as_f64().unwrap() > 5.0,
                    status,
                )
            })
            .await;
            let metrics = metastore_tests::http::get(&archiver.address, "/metrics").text();
            assert_contains(&metrics, "metastore_history_failing 1");
        };
        assert_fails(&archiver).await;
        setup.wait_for_archive(last_revision).await;
        setup.assert_export_fails(after_cutover, "not archived yet");

        archiver.stop();
        let archiver = setup.start_archiver("restarted", &[]);
        archiver.wait_for_log("CORRUPT alarm").await;
        assert_fails(&archiver).await;
        setup.assert_export_fails(after_cutover, "not archived yet");
    })
    .await;
}
