//! Mistaken input must not make metastorectl change more than etcdctl would.

use std::io::Write as _;
use std::process::{Command, Output, Stdio};

use metastore_tests::binaries::metastorectl;
use metastore_tests::{Binary, Member};

fn command(member: &Member, arguments: &[&str]) -> Command {
    let mut command = Command::new(metastorectl());
    command
        .env("ETCDCTL_ENDPOINTS", member.address())
        .args(arguments)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    command
}

fn run(member: &Member, arguments: &[&str], input: &[u8]) -> Output {
    let mut child = command(member, arguments).spawn().unwrap();
    child.stdin.take().unwrap().write_all(input).unwrap();
    child.wait_with_output().unwrap()
}

fn assert_fails(output: &Output, text: &str) {
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(
        !output.status.success() && stderr.contains(text),
        "{output:?}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unreadable_password_does_not_become_an_empty_one() {
    let member = Member::start(Binary::MetaStore).await;
    let arguments = ["user", "add", "alice", "--interactive=false"];
    assert_fails(&run(&member, &arguments, b"p\xe4ss\n"), "valid UTF-8");
    assert_eq!(run(&member, &["user", "list"], b"").stdout, b"");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_range_deletion_warns_first_even_in_a_transaction() {
    let member = Member::start(Binary::MetaStore).await;
    for (arguments, input) in [(&["del", "a", "z"][..], ""), (&["txn"], "\ndel a z\n\n\n")] {
        let output = run(&member, arguments, input.as_bytes());
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(stderr.starts_with("Warning: in 2 seconds"), "{output:?}");
    }
    assert_eq!(
        run(&member, &["txn"], b"\ndel a z --range\n\n\n").stderr,
        b""
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_timeout_of_zero_sends_no_request() {
    let member = Member::start(Binary::MetaStore).await;
    for _ in 0..10 {
        let output = run(&member, &["--command-timeout=0", "put", "key", "x"], b"");
        assert_fails(&output, "context deadline exceeded");
    }
    assert_eq!(run(&member, &["get", "key"], b"").stdout, b"");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lock_with_a_ttl_of_zero_gets_the_default_of_clientv3() {
    let member = Member::start(Binary::MetaStore).await;
    let program = metastorectl();
    let script = r#""$0" lease timetolive "${ETCD_LOCK_KEY#name/}""#;
    let program = program.to_str().unwrap();
    let arguments = ["lock", "--ttl=0", "name", "--", "sh", "-c", script, program];
    let output = run(&member, &arguments, b"");
    let stdout = String::from_utf8_lossy(&output.stdout);
    assert!(stdout.contains("granted with TTL(60s)"), "{output:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unset_or_mistyped_variable_does_not_go_unnoticed() {
    let member = Member::start(Binary::MetaStore).await;
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("backup.db");
    let output = run(&member, &["snapshot", "", file.to_str().unwrap()], b"");
    assert_fails(&output, "unknown command");

    let grant = "role grant-permission r readwrite  z --prefix --from-key";
    let grant: Vec<_> = grant.split(' ').collect();
    assert_fails(&run(&member, &grant, b""), "mutually exclusive");

    // A command that needs any one endpoint skips an empty one. One that visits them all fails.
    let endpoints = format!("{},", member.address());
    for (arguments, succeeds) in [
        (&["get", "key"][..], true),
        (&["endpoint", "health"], false),
        (&["defrag"], false),
    ] {
        let mut command = command(&member, arguments);
        let output = command
            .env("ETCDCTL_ENDPOINTS", &endpoints)
            .output()
            .unwrap();
        assert_eq!(output.status.success(), succeeds, "{output:?}");
    }

    // `ui` runs until it is stopped, so give it a member that is down, and check that it gets there.
    let mut ui = command(&member, &["ui", "--no-browser"]);
    let output = ui.env("ETCDCTL_ENDPOINTS", ",127.0.0.1:1,").output();
    assert_fails(&output.unwrap(), "127.0.0.1:1");

    for (variable, warns) in [("ETCDCTL_ENDPOINT", true), ("ETCDCTL_API", false)] {
        let mut command = command(&member, &["get", "key"]);
        let output = command.env(variable, "3").output().unwrap();
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert_eq!(stderr.contains(variable), warns, "{output:?}");
    }
}
