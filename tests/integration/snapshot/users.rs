//! Users, roles and permissions survive migration in both directions.

use std::path::Path;

use metastore_tests::binaries::tool;
use metastore_tests::{Binary, Member, MemberBuilder};

use super::{ENGINES, TestDir, restore, start_restored, try_run, with_test_timeout};

struct Etcdctl<'a> {
    member: &'a Member,
    user: Option<&'a str>,
}

impl Etcdctl<'_> {
    fn run(&self, arguments: &[&str]) -> String {
        let endpoints = format!("--endpoints={}", self.member.endpoint());
        let user = self.user.map(|user| format!("--user={user}"));
        // Checking a password can take seconds on a busy machine.
        let mut all_arguments = vec![
            endpoints.as_str(),
            "--dial-timeout=60s",
            "--command-timeout=60s",
        ];
        all_arguments.extend(user.as_deref());
        all_arguments.extend(arguments);
        let output = try_run(&tool("etcdctl"), &all_arguments);
        // Drop etcdctl's log lines, which contain timestamps.
        let errors: Vec<&str> = output
            .stderr
            .lines()
            .filter(|line| line.starts_with("Error: "))
            .collect();
        format!("{}{}", output.stdout, errors.join("\n"))
    }

    fn run_ok(&self, arguments: &[&str]) {
        let output = self.run(arguments);
        assert!(!output.contains("Error"), "{arguments:?}: {output}");
    }
}

fn set_up_auth(member: &Member) {
    let etcdctl = Etcdctl { member, user: None };
    for command in [
        &["put", "b", "readable"][..],
        &["put", "y", "hidden"],
        &["user", "add", "root:rootpw"],
        &["user", "grant-role", "root", "root"],
        &["role", "add", "reader"],
        &["role", "grant-permission", "reader", "read", "a", "c"],
        &["role", "grant-permission", "reader", "readwrite", "own"],
        &["user", "add", "alice:secret"],
        &["user", "grant-role", "alice", "reader"],
        &["user", "add", "--no-password", "certificate"],
        &["role", "add", "empty"],
        &["auth", "enable"],
    ] {
        etcdctl.run_ok(command);
    }
}

/// Returns etcdctl's listing of users and roles, and its output for allowed and denied requests.
fn describe_auth(member: &Member) -> Vec<String> {
    let as_user = |user| Etcdctl {
        member,
        user: Some(user),
    };

    let mut outputs = Vec::new();
    for command in [
        &["user", "list"][..],
        &["user", "get", "alice", "--detail"],
        &["role", "list"],
        &["role", "get", "reader"],
        &["get", "y"],
        &["endpoint", "hashkv"],
    ] {
        let endpoint = member.endpoint();
        outputs.push(
            as_user("root:rootpw")
                .run(command)
                .replace(&endpoint, "ENDPOINT"),
        );
    }

    for command in [
        &["get", "b"][..],
        &["get", "y"],
        &["put", "b", "1"],
        &["user", "list"],
    ] {
        outputs.push(as_user("alice:secret").run(command));
    }

    outputs.push(as_user("alice:wrong").run(&["get", "b"]));
    outputs.push(Etcdctl { member, user: None }.run(&["get", "b"]));
    let status = as_user("root:rootpw").run(&["auth", "status"]);
    outputs.push(status);
    outputs
}

fn save(member: &Member, file: &Path) {
    let file = file.to_str().expect("test paths are UTF-8");
    Etcdctl {
        member,
        user: Some("root:rootpw"),
    }
    .run_ok(&["snapshot", "save", file]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn users_and_roles_survive_migration_from_and_to_etcd() {
    with_test_timeout(async {
        let dir = TestDir::new();
        let etcd = Member::start(Binary::Etcd).await;
        set_up_auth(&etcd);
        let expected = describe_auth(&etcd);
        let file = dir.path("etcd.db");
        save(&etcd, &file);
        for engine in ENGINES {
            let builder = MemberBuilder::new(Binary::MetaStore).flag(format!("--engine={engine}"));
            let data = dir.path(engine);
            restore(&tool("etcdutl"), &file, &builder, &data, &[]);
            let ours = builder.data_dir(&data).start().await;
            assert_eq!(describe_auth(&ours), expected, "{engine}");

            let our_snapshot = dir.path("ours.db");
            save(&ours, &our_snapshot);
            let restored_etcd = start_restored(Binary::Etcd, &our_snapshot, &[]).await;
            assert_eq!(describe_auth(&restored_etcd), expected, "{engine}");
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn a_restore_can_disable_auth() {
    with_test_timeout(async {
        let dir = TestDir::new();
        let original = Member::start(Binary::MetaStore).await;
        set_up_auth(&original);
        let file = dir.path("backup.db");
        save(&original, &file);
        let restored = start_restored(Binary::MetaStore, &file, &["--disable-auth"]).await;
        let etcdctl = Etcdctl {
            member: &restored,
            user: None,
        };
        assert_eq!(etcdctl.run(&["get", "y"]), "y\nhidden\n");
        assert_eq!(etcdctl.run(&["user", "list"]), "alice\ncertificate\nroot\n");
        etcdctl.run_ok(&["auth", "enable"]);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn a_restore_can_reset_the_root_password() {
    with_test_timeout(async {
        let dir = TestDir::new();
        let password_file = dir.path("password");
        std::fs::write(&password_file, "another\n").unwrap();
        let flag = format!("--root-password-file={}", password_file.display());

        for has_users in [true, false] {
            let original = Member::start(Binary::MetaStore).await;
            if has_users {
                set_up_auth(&original);
            }
            let file = dir.path(&format!("backup-{has_users}.db"));
            save(&original, &file);

            let restored = start_restored(Binary::MetaStore, &file, &[&flag]).await;
            let user = Some("root:another");
            let etcdctl = Etcdctl {
                member: &restored,
                user,
            };
            let users = if has_users {
                "alice\ncertificate\nroot\n"
            } else {
                "root\n"
            };
            assert_eq!(etcdctl.run(&["user", "list"]), users);

            let anonymous = Etcdctl {
                member: &restored,
                user: None,
            };
            let output = anonymous.run(&["get", "y"]);
            assert!(output.contains("user name is empty"), "{output}");
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn users_are_imported_from_the_wal_of_a_killed_etcd() {
    with_test_timeout(async {
        let mut etcd = Member::start(Binary::Etcd).await;
        set_up_auth(&etcd);
        let expected = describe_auth(&etcd);
        etcd.kill();
        let data = etcd.data_dir().to_owned();
        let ours = etcd
            .builder()
            .clone()
            .binary(Binary::MetaStore)
            .data_dir(&data)
            .start()
            .await;
        assert_eq!(describe_auth(&ours), expected);
    })
    .await;
}
