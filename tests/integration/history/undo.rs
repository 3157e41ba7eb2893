//! `undo` and `log` of plain keys, from the cluster and from snapshot files.

use std::ffi::OsString;
use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::ffi::OsStringExt;

use super::*;

impl ArchiveFixture {
    /// Runs an undo, asserts its exit status, and returns its output.
    #[track_caller]
    fn undo(&self, arguments: &str, status: i32) -> String {
        self.run_with_status(&format!("undo --yes {arguments}"), status)
            .concat()
    }

    /// Asserts that an undo exits with `status` and prints `text`.
    #[track_caller]
    fn assert_undo(&self, arguments: &str, status: i32, text: &str) {
        assert_contains(&self.undo(arguments, status), text);
    }

    /// Asserts that an undo writes nothing, and names the ways to restore Kubernetes objects.
    async fn assert_refused(&self, arguments: &str) {
        let revision = self.revision().await;
        let text = self.undo(arguments, 1);
        assert_contains(&text, "`metastore-history show`");
        assert_contains(&text, "point-in-time recovery");
        assert_eq!(self.revision().await, revision, "{text}");
    }
}

fn revert_target(output: &str) -> &str {
    output
        .split_whitespace()
        .find(|word| word.starts_with("revert="))
        .unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deleted_prefix_is_restored_and_the_undo_can_be_reverted() {
    with_test_timeout(async {
        let setup = ArchiveFixture::new().await;
        let live_lease = setup.grant(600).await;
        let lease_to_revoke = setup.grant(600).await;
        for (key, lease) in [
            ("a/1", 0),
            ("a/2", 0),
            ("a/held", live_lease),
            ("a/lost", lease_to_revoke),
            ("b", 0),
        ] {
            setup.put_with_lease(key, "old", lease).await;
        }
        let mut original = setup.keys("a/").await;
        let delete_revision = setup.delete_prefix("a/").await;
        setup.put("a/2", "new").await;
        setup.put("a/3", "new").await;
        // Revoking this lease causes the newest deletion, but the undo must still choose the
        // earlier prefix deletion.
        setup.put_with_lease("a/lock", "", lease_to_revoke).await;
        setup.revoke(lease_to_revoke).await;
        let keys_before_undo = setup.keys("a/").await;
        let start_revision = setup.revision().await;

        let plan = setup
            .try_run(&["undo", "prefix=a/", "--dry-run"])
            .unwrap_err();
        assert_contains(
            &plan,
            &format!("incident/{delete_revision} deleted 2 keys under a/"),
        );
        assert_contains(&plan, "create      1  a/1\n");
        assert_contains(&plan, "a/held: attached to a lease");
        assert_contains(&plan, "a/lost: the lease has expired");
        assert_contains(&plan, "a/2: already recreated");
        setup.assert_fails(&["undo", "prefix=a/"], "nothing was written");
        assert_eq!(setup.revision().await, start_revision);

        let report = setup
            .try_run(&["undo", "prefix=a/", "--yes", "--with-leases"])
            .unwrap_err();
        let mut expected = keys_before_undo.clone();
        expected.extend(["a/1", "a/held"].map(|key| (key.to_owned(), original[key].clone())));
        assert_eq!(setup.keys("a/").await, expected);
        assert_eq!(
            setup.revision().await,
            start_revision + 1,
            "expected a single transaction"
        );

        setup.revert(&report);
        assert_eq!(setup.keys("a/").await, keys_before_undo);

        let at_flag = format!("--at={}", delete_revision - 1);
        setup.run(&[
            "undo",
            "prefix=a/",
            "--exact",
            "--with-leases",
            "--yes",
            &at_flag,
        ]);
        original.remove("a/lost");
        assert_eq!(setup.keys("a/").await, original);
        setup.assert_prints(&["undo", "key=a/1", &at_flag], "there is nothing to write");

        let log = setup.run(&["log", "key=a/1"]);
        let changes: Vec<_> = log
            .lines()
            .map(|line| line.split_whitespace().nth(2).unwrap())
            .collect();
        assert_eq!(
            changes,
            ["create", "delete", "create", "delete", "create"],
            "{log}"
        );
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_undo_of_a_binary_key_can_be_reverted() {
    with_test_timeout(async {
        let setup = ArchiveFixture::new().await;
        let key = b"a'\\ \n\xff";
        setup.client.put(&key[..], "old").await.unwrap();
        setup.delete_prefix("a").await;
        let target = OsString::from_vec([b"key=", &key[..]].concat());
        let report = run_command(setup.command(&["undo", "--yes"]).arg(target)).unwrap();
        assert!(setup.client.get(&key[..]).await.unwrap().0.is_some());
        setup.revert(&report);
        assert!(setup.client.get(&key[..]).await.unwrap().0.is_none());
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_revert_keeps_a_key_that_was_written_again_under_a_lease() {
    with_test_timeout(async {
        let setup = ArchiveFixture::new().await;
        setup.put("leader", "n1").await;
        setup.delete_prefix("leader").await;
        let report = setup.undo("key=leader", 0);

        setup.delete_prefix("leader").await;
        let lease = setup.grant(600).await;
        setup.put_with_lease("leader", "n1", lease).await;
        setup.assert_undo(revert_target(&report), 3, "changed again");
        assert!(setup.client.get("leader").await.unwrap().0.is_some());
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_written_after_the_plan_is_not_overwritten() {
    with_test_timeout(async {
        let setup = ArchiveFixture::new().await;
        let lease = setup.grant(600).await;
        for (key, lease) in [("a/1", 0), ("a/2", 0), ("a/3", lease), ("a/4", 0)] {
            setup.put_with_lease(key, "old", lease).await;
        }
        setup.delete_prefix("a/").await;
        let mut undo = setup.command(&["undo", "prefix=a/", "--with-leases"]);
        let mut undo = undo
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        let mut output = BufReader::new(undo.stdout.take().unwrap());
        let mut text = String::new();
        output.read_line(&mut text).unwrap();

        setup.put("a/2", "new").await;
        setup.revoke(lease).await;
        undo.stdin.take().unwrap().write_all(b"yes\n").unwrap();
        output.read_to_string(&mut text).unwrap();
        assert!(!undo.wait().unwrap().success(), "{text}");
        assert_contains(&text, "a/2: already recreated with other values");
        assert_contains(&text, "a/3: the lease has expired");
        let values: Vec<_> = setup
            .keys("a/")
            .await
            .into_iter()
            .map(|(key, (value, _))| format!("{key}={value}"))
            .collect();
        assert_eq!(values, ["a/1=old", "a/2=new", "a/4=old"]);

        // Plan and apply in separate runs, as the operator does.
        let at_flag = format!("--at={}", setup.put("b/1", "old").await);
        setup.put("b/1", "wrong").await;
        let undo = ["undo", "prefix=b/", "--exact", &at_flag];
        let plan = setup.run(&[&undo[..], &["--dry-run", "-w", "json"]].concat());
        let plan: Value = serde_json::from_str(&plan).unwrap();
        setup.put("b/2", "new").await;
        let planned_at_flag = format!("--planned-at={}", plan["plannedAt"]);
        setup.assert_fails(
            &[&undo[..], &["--yes", &planned_at_flag]].concat(),
            "b/2: the cluster has changed since the plan",
        );
        let values: Vec<_> = setup
            .keys("b/")
            .await
            .into_values()
            .map(|(value, _)| value)
            .collect();
        assert_eq!(values, ["old", "new"]);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn many_large_keys_are_restored_within_the_request_limits() {
    with_test_timeout(async {
        let builder = MemberBuilder::new(server_under_test())
            .flag("--max-txn-ops=40")
            .flag("--max-request-bytes=700000");
        let setup = ArchiveFixture::with_member(builder.start().await);
        for number in 0..10 {
            setup
                .put(&format!("a/large/{number}"), &"x".repeat(600_000))
                .await;
        }
        for number in 0..60 {
            let puts = (0..40).map(|key| export::put(&format!("a/{number}/{key}"), 0));
            setup.txn(puts).await;
        }
        let original = setup.keys("a/").await;
        setup.delete_prefix("a/").await;
        setup.assert_prints(&["undo", "prefix=a/", "--yes"], "wrote 2410 keys");
        assert!(setup.keys("a/").await == original);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_are_restored_one_by_one_if_max_txn_ops_forbids_nesting() {
    with_test_timeout(async {
        let setup = ArchiveFixture::with_member(
            MemberBuilder::new(server_under_test())
                .flag("--max-txn-ops=1")
                .start()
                .await,
        );
        setup.put("a/1", "first").await;
        setup.put("a/2", "second").await;
        let original = setup.keys("a/").await;
        setup.delete_prefix("a/").await;
        setup.assert_prints(&["undo", "prefix=a/", "--yes"], "wrote 2 keys");
        assert_eq!(setup.keys("a/").await, original);
        let at_flag = format!("--at={}", setup.revision().await);
        setup.put("a/3", "").await;
        setup.assert_prints(
            &["undo", "prefix=a/", "--yes", "--exact", &at_flag],
            "deleted 1 key in",
        );
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn sequential_deletions_are_one_incident_and_compacted_ones_need_a_snapshot() {
    with_test_timeout(async {
        let setup = ArchiveFixture::new().await;
        setup.put("a/1", "first").await;
        setup.put("a/1", "second").await;
        let before_incident = setup.put("a/2", "second").await;
        let original = setup.keys("a/").await;
        let file = setup.path("backup.db");
        setup.ctl(&["snapshot", "save", &file]);
        setup.assert_fails(&["undo", "prefix=a/"], "prefix=a/ has no deletion");
        setup.delete_prefix("a/1").await;
        setup.delete_prefix("a/2").await;
        setup.assert_prints(
            &["undo", "prefix=a/", "--dry-run"],
            &format!("The undo goes back to revision {before_incident}:"),
        );

        setup.assert_prints(
            &["undo", "prefix=a/", "--dry-run"],
            "have no timestamps, and may be unrelated",
        );

        let post_incident_file = setup.path("late.db");
        setup.ctl(&["snapshot", "save", &post_incident_file]);

        setup.compact(setup.revision().await).await;
        let plan = setup.run(&[
            "undo",
            "prefix=a/",
            "--dry-run",
            "--from",
            &post_incident_file,
        ]);
        assert_contains(&plan, "create      2  a/1, a/2\n");
        setup.assert_fails(
            &[
                "undo",
                "prefix=a/",
                "--from",
                &post_incident_file,
                "--timeline=2",
            ],
            "no timelines",
        );
        setup.assert_fails(&["undo", "prefix=a/", "--yes"], "use --from");
        setup.assert_fails(
            &[
                "undo",
                "prefix=a/",
                "--yes",
                &format!("--at={before_incident}"),
            ],
            "it is compacted",
        );
        setup.assert_fails(
            &["undo", "prefix=a/", "--at=1h"],
            "only an archive has timestamps",
        );
        setup.assert_fails(
            &["undo", "prefix=a/", "--from", &file, "--at=99"],
            &format!("has revisions 1 to {before_incident}"),
        );
        setup.assert_fails(
            &["undo", "prefix=typo/", "--from", &file],
            "had no keys at the restore point",
        );
        setup.run(&["undo", "prefix=a/", "--yes", "--from", &file]);
        assert_eq!(setup.keys("a/").await, original);
        setup.run(&[
            "undo", "key=a/1", "--yes", "--exact", "--from", &file, "--at=2",
        ]);
        assert_eq!(setup.keys("a/1").await["a/1"].0, "first");
        assert_eq!(
            setup
                .run(&["log", "prefix=a/", "--from", &file])
                .lines()
                .count(),
            3
        );

        let mut damaged = fs::read(&file).unwrap();
        fs::write(&file, &damaged[..damaged.len() - 32]).unwrap();
        setup.assert_fails(&["undo", "prefix=typo/", "--from", &file], "has no digest");
        damaged[10_000] ^= 1;
        fs::write(&file, damaged).unwrap();
        setup.assert_fails(&["undo", "prefix=a/", "--from", &file], "is damaged");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_undo_has_the_permissions_of_its_user() {
    with_test_timeout(async {
        let setup = ArchiveFixture::new().await;
        for key in ["a/mine/1", "a/theirs/1"] {
            setup.put(key, "old").await;
        }
        setup.delete_prefix("a/").await;

        for command in [
            "user add root:secret",
            "user grant-role root root",
            "user add ann:secret",
            "role add team",
            "role grant-permission team read a/ --prefix",
            "role grant-permission team readwrite a/mine/ --prefix",
            "user grant-role ann team",
            "auth enable",
        ] {
            setup.ctl(&command.split(' ').collect::<Vec<_>>());
        }

        setup.assert_fails(&["undo", "prefix=a/", "--yes"], "use --user");
        setup.assert_fails(
            &["log", "prefix=b/", "--user=ann:secret"],
            "permission denied",
        );
        setup.assert_fails(
            &["undo", "prefix=a/", "--yes", "--user=ann:secret"],
            "a/theirs/1: etcdserver: permission denied",
        );

        let log = setup.run(&["log", "prefix=a/", "--user=ann:secret"]);
        assert!(
            log.lines().count() == 5 && log.ends_with("a/mine/1\n"),
            "{log}"
        );
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_example_works() {
    with_test_timeout(async {
        let setup = ArchiveFixture::new().await;
        let path = format!(
            "{}:{}",
            metastorectl().parent().unwrap().display(),
            std::env::var("PATH").unwrap()
        );
        let mut example = Command::new("timeout");
        example
            .arg("150")
            .arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("../examples/undo.sh"))
            .current_dir(&setup.directory);
        example
            .env("PATH", path)
            .env("XDG_STATE_HOME", setup.directory.path())
            .env("ETCDCTL_ENDPOINTS", setup.member.endpoint());
        assert_contains(
            &run_command(&mut example).unwrap(),
            "example/colour\nblue\nexample/other\n1\nexample/size\n42\n",
        );

        // The example leaves the reader's cluster and directory alone.
        assert_eq!(setup.member.client().get("a").await.unwrap().1, 1);
        assert!(!setup.directory.path().join("before.db").exists());
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_released_lock_is_not_an_incident() {
    with_test_timeout(async {
        let setup = ArchiveFixture::new().await;
        setup.put("/app/config/a", "1").await;
        setup.put("/app/config/b", "2").await;
        let expected = setup.keys("/app/").await;
        let incident_id = setup.delete_prefix("/app/config/").await;
        setup
            .put_with_lease("/app/lock/1", "", setup.grant(600).await)
            .await;
        setup.delete_prefix("/app/lock/").await;
        assert_eq!(
            setup.incidents(&[]),
            [(incident_id, "deleted 2 keys under /app/config/".into())]
        );
        let report = setup.undo("prefix=/app/", 0);
        assert_eq!(setup.keys("/app/").await, expected);
        setup.assert_undo("key=/app/lock/1", 3, "--with-leases");

        setup.put("/app/config/b", "newer").await;
        setup.assert_undo(
            revert_target(&report),
            3,
            "/app/config/b: changed again later",
        );
        assert_eq!(
            setup.keys("/app/").await.into_keys().collect::<Vec<_>>(),
            ["/app/config/b"]
        );
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_undo_of_only_leased_keys_asks_for_a_restore_point() {
    with_test_timeout(async {
        let setup = ArchiveFixture::new().await;
        let lease = setup.grant(600).await;
        setup.put_with_lease("/services/a", "1", lease).await;
        setup.put_with_lease("/services/b", "2", lease).await;
        let expected = setup.keys("/services/").await;
        let revision = setup.delete_prefix("/services/").await;

        // The cluster still has the deletion, so an archive would not help.
        let arguments = "prefix=/services/ --with-leases";
        let error = setup.undo(arguments, 1);
        assert_contains(&error, "such as keys with leases");
        assert_contains(&error, "--at accepts any restore point");
        assert!(!error.contains("--from"), "{error}");

        setup.undo(&format!("{arguments} --at={}", revision - 1), 0);
        assert_eq!(setup.keys("/services/").await, expected);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_post_incident_snapshot_is_not_mistaken_for_the_good_state() {
    with_test_timeout(async {
        let setup = ArchiveFixture::new().await;
        for key in ["a/config/1", "a/config/2", "a/other", "b", "c"] {
            setup.put(key, "good").await;
        }
        let incident_id = setup.delete_prefix("a/config/").await;
        let newest_revision = setup.put("b", "bad").await;
        let file = setup.path("now.db");
        setup.ctl(&["snapshot", "save", &file]);
        setup.delete_prefix("a/other").await;

        let text = setup.undo(&format!("prefix=a/ --from={file}"), 1);
        assert_contains(&text, &format!("--at={}", incident_id - 1));
        assert_contains(&text, &format!("--at={newest_revision}"));
        setup.assert_undo(
            &format!("key=b --overwrite --from={file}"),
            1,
            "after the incident",
        );
        setup.undo(&format!("incident/{incident_id} --from={file}"), 0);
        assert_eq!(setup.keys("a/config/").await.len(), 2);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_plan_warns_if_overwritten_values_are_not_saved() {
    with_test_timeout(async {
        let setup = ArchiveFixture::new().await;
        setup.put("a", "").await;
        setup.delete_prefix("a").await;
        assert!(!setup.undo("key=a --dry-run", 0).contains("not saved"));
        setup.assert_undo("key=a --dry-run --command-name=kubectl", 0, "not saved");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_edits_of_an_incident_are_reverted_unless_a_key_has_changed_again() {
    with_test_timeout(async {
        let setup = ArchiveFixture::new().await;
        let mut last_revision = 0;
        for value in ["good", "bad"] {
            for key in ["a/1", "a/2", "a/3"] {
                last_revision = setup.put(key, value).await;
            }
        }
        setup.put("a/2", "repaired").await;

        let text = setup.undo(&format!("incident/{} --diff", last_revision - 2), 3);
        assert_contains(&text, "change a/1\n  - value: bad\n  + value: good\n");
        assert_contains(&text, "a/2: changed again later");
        let values = setup.keys("a/").await.into_values().map(|(value, _)| value);
        assert_eq!(values.collect::<Vec<_>>(), ["good", "repaired", "good"]);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn kubernetes_objects_are_refused_in_every_format_and_under_any_prefix() {
    with_test_timeout(async {
        let setup = ArchiveFixture::new().await;
        let custom_resource = br#"{"apiVersion":"a.b/v1","kind":"W","metadata":{"uid":"u"}}"#;
        let values: [&[u8]; 5] = [
            b"k8s\0\x0a\x00",
            COMPRESSED_NAMESPACE,
            ENCRYPTED.as_bytes(),
            custom_resource,
            b"\xd9\xd9\xf7\xa3\x44kind\x41W\x48metadata\xa1\x43uid\x41u\x4aapiVersion\x46a.b/v1",
        ];
        for prefix in ["/registry/", "/other/"] {
            let key = format!("{prefix}a.b/ws/shop/one");
            for value in values {
                // As the old value, beside a plain key.
                setup.put(&format!("{prefix}plain"), "old").await;
                setup.client.put(key.clone(), value).await.unwrap();
                let id = setup.delete_prefix(prefix).await;
                setup.assert_refused(&format!("incident/{id}")).await;
                setup
                    .assert_refused(&format!("prefix={prefix} --at={}", id - 1))
                    .await;

                // As the current value.
                setup.put(&key, "old").await;
                let id = setup.delete_prefix(prefix).await;
                setup.client.put(key.clone(), value).await.unwrap();
                setup
                    .assert_refused(&format!("incident/{id} --overwrite"))
                    .await;
                setup
                    .assert_refused(&format!("prefix={prefix} --at={id} --exact"))
                    .await;
            }
        }

        // As an object that the incident has not changed.
        setup.put("/plain", "old").await;
        setup.delete_prefix("/plain").await;
        for arguments in [
            "prefix=/",
            "namespace/shop",
            "crd/ws.a.b",
            "deploy/front -n shop",
        ] {
            setup.assert_refused(arguments).await;
        }
        setup.undo("key=/plain", 0);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_that_only_resemble_kubernetes_objects_are_restored() {
    with_test_timeout(async {
        let setup = ArchiveFixture::new().await;
        let values: [&[u8]; 6] = [
            b"k8s",
            b"k8s:cluster",
            br#"{"kind":"service","address":"10.0.0.1"}"#,
            br#"{"kind":"user","metadata":{"uid":"1000"}}"#,
            br#"{"apiVersion":"v1","kind":"Pod","metadata":{"name":"template"}}"#,
            b"\xd9\xd9\xf7\xa1\x64kind\x61W",
        ];
        for (number, value) in values.into_iter().enumerate() {
            setup
                .client
                .put(format!("/app/things/{number}"), value)
                .await
                .unwrap();
        }
        setup.put("/registry/services/web/1", "10.0.0.1:80").await;
        let original = setup.keys("/").await;
        setup.delete_prefix("/").await;

        let text = setup.undo("prefix=/", 0);
        assert!(!text.contains("Kubernetes"), "{text}");
        assert_eq!(setup.keys("/").await, original);
    })
    .await;
}
