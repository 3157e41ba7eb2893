//! What happens when etcd, scripts or administrators operate on our data directory.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use metastore_tests::binaries::{metastorectl, tool};
use metastore_tests::{Binary, Member, MemberBuilder};

use super::{TestDir, metastoreutl, restore, run, to_str, try_run, with_test_timeout};

/// Writes `key=old`, saves a snapshot to `file`, writes `key=new`, and returns the stopped member.
async fn member_and_snapshot(builder: MemberBuilder, file: &Path) -> Member {
    let mut member = builder.start().await;
    member.client().put("key", "old").await.unwrap();
    let endpoints = format!("--endpoints={}", member.endpoint());
    run(
        &metastorectl(),
        &[&endpoints, "snapshot", "save", to_str(file)],
    );
    member.client().put("key", "new").await.unwrap();
    member.terminate().await;
    member
}

async fn value_after_start(builder: &MemberBuilder) -> bytes::Bytes {
    let member = builder.clone().start().await;
    member.client().get("key").await.unwrap().0.unwrap().value
}

async fn assert_start_fails(builder: &MemberBuilder, texts: &[&str]) {
    let (status, log) = builder.clone().run_until_exit().await;
    assert!(!status.success(), "{log}");
    assert!(
        texts.iter().all(|text| log.contains(text)),
        "{texts:?}:\n{log}"
    );
}

fn copy_over(from: &Path, to: &Path) {
    run(
        Path::new("cp"),
        &["-rf", to_str(&from.join("member")), to_str(to)],
    );
}

fn assert_owner_only(path: &Path) {
    let mode = path.metadata().unwrap().permissions().mode() & 0o777;
    assert_eq!(
        mode,
        if path.is_dir() { 0o700 } else { 0o600 },
        "{}",
        path.display()
    );
    for entry in fs::read_dir(path).into_iter().flatten() {
        assert_owner_only(&entry.unwrap().path());
    }
}

/// MetaStore creates placeholders at etcd's database and WAL paths, because k0s and RKE2 check that
/// these exist. Copying the database placeholder must fail, so that a script cannot mistake the
/// copy for a backup.
fn assert_placeholders(data_dir: &Path) {
    let database = data_dir.join("member/snap/db");
    assert!(!database.metadata().unwrap().is_dir());
    assert!(data_dir.join("member/wal").is_dir());
    assert!(!try_run(Path::new("cp"), &[to_str(&database), "/dev/null"]).success);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_data_directory_is_owner_only_and_has_placeholders_that_cannot_be_copied() {
    with_test_timeout(async {
        let dir = TestDir::new();
        let file = dir.path("s.db");
        let mut member = member_and_snapshot(MemberBuilder::new(Binary::MetaStore), &file).await;
        let data_dir = member.data_dir().to_owned();
        restore(
            &metastoreutl(),
            &file,
            member.builder(),
            &dir.path("restored"),
            &[],
        );
        for data_dir in [&data_dir, &dir.path("restored")] {
            assert_placeholders(data_dir);
            assert_owner_only(data_dir);
        }
        // The placeholders are empty directories, which clean-up jobs delete.
        for name in ["member/snap", "member/wal"] {
            fs::remove_dir_all(data_dir.join(name)).unwrap();
        }
        member.restart().await;
        assert_placeholders(&data_dir);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn etcd_rejects_the_directory_and_leaves_it_usable() {
    with_test_timeout(async {
        for has_wal_directory in [false, true] {
            let dir = TestDir::new();
            let file = dir.path("s.db");
            let wal_path = dir.path("log");
            let wal_flag = format!("--wal-dir={}", to_str(&wal_path));
            let flags = if has_wal_directory {
                vec![&*wal_flag]
            } else {
                Vec::new()
            };
            let builder = MemberBuilder::new(Binary::MetaStore);
            let builder = flags
                .iter()
                .fold(builder, |builder, flag| builder.flag(*flag));
            let member = member_and_snapshot(builder.clone(), &file).await;
            let data_dir = member.data_dir();
            let etcd = builder.clone().binary(Binary::Etcd);
            assert_start_fails(&etcd, &[]).await;
            // Simulate a copy made with tar, which skips this placeholder because it is a socket.
            fs::remove_file(data_dir.join("member/snap/db")).unwrap();
            assert_start_fails(&etcd, &[]).await;
            assert_eq!(value_after_start(&builder).await, "new");
            assert_placeholders(data_dir);

            // etcd also rejects a directory that metastoreutl has just restored, and an etcd
            // directory that MetaStore has imported.
            for (binary, is_imported) in [(metastoreutl(), false), (tool("etcdutl"), true)] {
                fs::remove_dir_all(data_dir).unwrap();
                let _ = fs::remove_dir_all(&wal_path);
                restore(&binary, &file, &builder, data_dir, &flags);
                if is_imported {
                    value_after_start(&builder).await;
                }
                assert_start_fails(&etcd, &[]).await;
                assert_eq!(value_after_start(&builder).await, "old");
            }
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn an_etcd_restore_over_the_old_directory_is_rejected() {
    with_test_timeout(async {
        let dir = TestDir::new();
        let file = dir.path("s.db");
        let restored_dir = dir.path("restored");
        let member = member_and_snapshot(MemberBuilder::new(Binary::MetaStore), &file).await;
        let builder = member.builder();
        let data_dir = member.data_dir();
        restore(&tool("etcdutl"), &file, builder, &restored_dir, &[]);
        // `cp` copies the WAL, but may fail to overwrite the database placeholder.
        try_run(
            Path::new("cp"),
            &["-r", to_str(&restored_dir.join("member")), to_str(data_dir)],
        );
        assert_start_fails(builder, &["two stores", "member/store", "member/wal/0"]).await;
        copy_over(&restored_dir, data_dir);
        assert_start_fails(builder, &["two stores", "member/store", "member/snap/db"]).await;

        let identity = data_dir.join("member/identity.json");
        fs::rename(&identity, dir.path("identity")).unwrap();
        assert_start_fails(builder, &["two stores", "member/store", "member/snap/db"]).await;
        fs::rename(dir.path("identity"), &identity).unwrap();

        for name in ["member/snap", "member/wal"] {
            fs::remove_dir_all(data_dir.join(name)).unwrap();
        }
        assert_eq!(value_after_start(builder).await, "new");
        fs::remove_file(data_dir.join("member/snap/db")).unwrap();
        fs::copy(&file, data_dir.join("member/snap/db")).unwrap();
        assert_start_fails(builder, &["two stores", "member/snap/db"]).await;
    })
    .await;
}

/// Regression test: the errors used to leave open which log is the old one, and then reported
/// corruption although the restored log was intact.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_errors_after_a_restore_without_the_wal_directory_lead_to_the_restored_data() {
    with_test_timeout(async {
        let dir = TestDir::new();
        let file = dir.path("s.db");
        let wal_directory = dir.path("wal");
        let builder = MemberBuilder::new(Binary::MetaStore)
            .flag(format!("--wal-dir={}", to_str(&wal_directory)));
        let member = member_and_snapshot(builder.clone(), &file).await;
        let data_dir = member.data_dir();
        fs::remove_dir_all(data_dir).unwrap();
        restore(&metastoreutl(), &file, &builder, data_dir, &[]);

        let advice = format!("{} holds the log from before", to_str(&wal_directory));
        assert_start_fails(&builder, &["two logs", &advice]).await;
        fs::rename(&wal_directory, dir.path("old-wal")).unwrap();

        // A directory that cannot be listed may still hold the old log.
        std::os::unix::fs::symlink(&wal_directory, &wal_directory).unwrap();
        assert_start_fails(&builder, &["symbolic links"]).await;
        fs::remove_file(&wal_directory).unwrap();

        let restored_log = data_dir.join("member/raft");
        let advice = format!("move the files of {} into", to_str(&restored_log));
        assert_start_fails(&builder, &[&advice]).await;
        fs::create_dir_all(&wal_directory).unwrap();
        for entry in fs::read_dir(&restored_log).unwrap() {
            let entry = entry.unwrap();
            fs::rename(entry.path(), wal_directory.join(entry.file_name())).unwrap();
        }

        assert_eq!(value_after_start(&builder).await, "old");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_log_with_two_names_is_not_mistaken_for_two_logs() {
    with_test_timeout(async {
        let dir = TestDir::new();
        let builder = MemberBuilder::new(Binary::MetaStore);
        let member = member_and_snapshot(builder.clone(), &dir.path("s.db")).await;
        let data_dir = member.data_dir();
        let link = dir.path("wal");
        std::os::unix::fs::symlink(data_dir.join("member/raft"), &link).unwrap();
        let wal_flag = format!("--wal-dir={}", to_str(&link));

        run(&metastoreutl(), &["verify", to_str(data_dir), &wal_flag]);
        assert_eq!(value_after_start(&builder.flag(wal_flag)).await, "new");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_data_directory_copied_over_another_is_rejected() {
    with_test_timeout(async {
        let dir = TestDir::new();
        let file = dir.path("s.db");
        let restored_dir = dir.path("restored");
        let copy = dir.path("");
        let member = member_and_snapshot(MemberBuilder::new(Binary::MetaStore), &file).await;
        let builder = member.builder();
        let data_dir = member.data_dir();
        restore(&metastoreutl(), &file, builder, &restored_dir, &[]);

        // Combine the restored data directory with the old Raft log.
        let old_wal_flag = format!("--wal-dir={}", to_str(&data_dir.join("member/raft")));
        assert_start_fails(
            &builder.clone().data_dir(&restored_dir).flag(old_wal_flag),
            &["two logs"],
        )
        .await;

        // Try both a stale copy of the same directory and a restored one.
        copy_over(data_dir, &copy);
        for other in [&copy, &restored_dir] {
            assert_eq!(value_after_start(builder).await, "new");
            copy_over(other, data_dir);
            assert_start_fails(builder, &["two stores", "marker-"]).await;
            fs::remove_dir_all(data_dir.join("member")).unwrap();
            copy_over(&copy, data_dir);
        }
    })
    .await;
}
