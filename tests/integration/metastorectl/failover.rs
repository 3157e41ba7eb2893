//! metastorectl's failover between endpoints, and its shell completion scripts.

use std::process::{Command, Output, Stdio};
use std::time::Duration;

use metastore_tests::binaries::{has_shells, metastorectl, tool};
use metastore_tests::{Binary, Cluster, Member, MemberBuilder, eventually, skip};
use tokio::net::TcpStream;

use crate::support::{RunningCommand, retry, wait_for_value};

const TIMEOUT: Duration = Duration::from_secs(30);

fn spawn_ctl(endpoints: &str, arguments: &[&str]) -> RunningCommand {
    let mut command = Command::new(metastorectl());
    command
        .arg(format!("--endpoints={endpoints}"))
        .args(arguments)
        .stdin(Stdio::null());
    RunningCommand::start(&mut command)
}

/// Returns the endpoints with member `first` at the front, so that commands connect to it.
fn endpoints_starting_at(cluster: &Cluster, first: usize) -> String {
    let all = cluster.endpoints();
    let others = (0..all.len()).filter(|member| *member != first);
    let mut endpoints = vec![all[first].clone()];
    endpoints.extend(others.map(|member| all[member].clone()));
    endpoints.join(",")
}

async fn put(member: &Member, key: &'static str, value: &'static str) {
    let client = member.client();
    retry("a put succeeds", TIMEOUT, || client.put(key, value)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn running_commands_fail_over() {
    let mut cluster = Cluster::start(Binary::MetaStore, 3).await;
    let leader = cluster.leader().await;
    let victim = (leader + 1) % 3;
    let endpoints = endpoints_starting_at(&cluster, victim);
    let mirror = Member::start(Binary::MetaStore).await;

    let mut watch = spawn_ctl(&endpoints, &["watch", "a"]);
    let mut lock = spawn_ctl(&endpoints, &["lock", "name", "--ttl=5"]);
    let lock_key = lock.next_line();
    assert!(lock_key.starts_with("name/"), "{lock_key}");
    let destination = mirror.endpoint();
    let mut make_mirror = spawn_ctl(&endpoints, &["make-mirror", &destination]);

    // The first event proves that the watch is established.
    let mut attempts = 0;
    let first_line = loop {
        attempts += 1;
        put(&cluster.members[leader], "a", "before").await;
        tokio::time::sleep(Duration::from_millis(100)).await;
        if let Ok(line) = watch.lines.try_recv() {
            break line;
        }
        assert!(attempts < 300, "the watch received no event");
    };
    assert_eq!(first_line, "PUT");

    cluster.members[victim].kill();
    put(&cluster.members[leader], "a", "meanwhile").await;
    // No event is missed: the value written during the failover arrives.
    while watch.next_line() != "meanwhile" {}
    wait_for_value(&mirror.client(), "a", "meanwhile", TIMEOUT).await;

    // Outlast the lock's TTL, to show that its lease is renewed through another member.
    tokio::time::sleep(Duration::from_secs(8)).await;
    assert!(lock.is_running(), "the lock was lost");
    let (key, _) = cluster.members[leader]
        .client()
        .get(lock_key)
        .await
        .unwrap();
    assert!(key.is_some(), "the lock key was deleted");
    assert!(watch.is_running() && make_mirror.is_running());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reads_are_retried_while_members_restart() {
    let mut cluster = Cluster::start(Binary::MetaStore, 3).await;
    put(&cluster.members[0], "a", "1").await;

    let stop = std::sync::Arc::new(std::sync::atomic::AtomicBool::new(false));
    let readers: Vec<_> = (0..2)
        .map(|first| {
            let endpoints = endpoints_starting_at(&cluster, first);
            let stop = std::sync::Arc::clone(&stop);
            std::thread::spawn(move || {
                let mut count = 0;
                while !stop.load(std::sync::atomic::Ordering::Relaxed) {
                    let output = Command::new(metastorectl())
                        .arg(format!("--endpoints={endpoints}"))
                        .args(["--command-timeout=20s", "get", "a", "--print-value-only"])
                        .output()
                        .unwrap();
                    let text = String::from_utf8_lossy(&output.stdout).into_owned();
                    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
                    assert_eq!(text, "1\n", "{stderr}");
                    count += 1;
                }
                count
            })
        })
        .collect();

    for member in &mut cluster.members {
        member.kill();
        member.restart().await;
        member.wait_until_serving().await;
    }

    stop.store(true, std::sync::atomic::Ordering::Relaxed);
    for reader in readers {
        assert!(reader.join().unwrap() > 0);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn clients_wait_for_a_starting_member() {
    for client in [tool("etcdctl"), metastorectl()] {
        let builder = MemberBuilder::new(Binary::MetaStore);
        let mut health = Command::new(client)
            .arg(format!("--endpoints={}", builder.client_address()))
            .args(["--command-timeout=60s", "endpoint", "health"])
            .spawn()
            .unwrap();
        // Long enough for a client that does not retry to fail.
        tokio::time::sleep(Duration::from_millis(500)).await;
        let _member = builder.start().await;
        assert!(health.wait().unwrap().success());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_last_error_is_reported_if_all_endpoints_fail() {
    let output = Command::new(metastorectl())
        .args(["--endpoints=127.0.0.1:1,127.0.0.1:2", "get", "a"])
        .output()
        .unwrap();
    assert_eq!(output.status.code(), Some(1));
    let text = String::from_utf8_lossy(&output.stderr);
    assert!(text.contains("cannot connect to 127.0.0.1:2: "), "{text}");
    let output = Command::new(metastorectl())
        .args(["--endpoints=nonsense", "get", "a"])
        .output()
        .unwrap();
    assert_eq!(output.status.code(), Some(128));
}

fn run(endpoints: &str, line: &str) -> Output {
    Command::new(metastorectl())
        .arg(format!("--endpoints={endpoints}"))
        .args(line.split(' '))
        .stdin(Stdio::null())
        .output()
        .unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unresponsive_endpoint_is_skipped() {
    let healthy = Member::start(Binary::MetaStore).await;
    let mut paused = Member::start(Binary::MetaStore).await;
    paused.pause();
    // This member's port is open, but it is still waiting for a peer.
    let starting_member = MemberBuilder::new(Binary::MetaStore);
    let absent_peer = ("other".to_owned(), "http://127.0.0.1:1".to_owned());
    let initial_member = (
        starting_member.member_name().to_owned(),
        starting_member.peer_url(),
    );
    let starting_member = starting_member
        .initial_cluster(vec![initial_member, absent_peer])
        .spawn();
    retry("the port is open", TIMEOUT, || {
        TcpStream::connect(starting_member.address())
    })
    .await;
    for unresponsive in [&paused, &starting_member] {
        let endpoints = format!("{},{}", unresponsive.address(), healthy.address());
        for line in ["put a 1", "get a", "lease grant 10"] {
            let output = run(&endpoints, line);
            assert!(output.status.success(), "{line}: {output:?}");
        }
        let output = run(&unresponsive.address(), "--command-timeout=1s get a");
        assert_eq!(output.status.code(), Some(1), "{output:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_without_a_quorum_is_skipped() {
    let healthy = Member::start(Binary::MetaStore).await;
    let mut cluster = Cluster::start(Binary::MetaStore, 3).await;
    put(&cluster.members[0], "a", "old").await;
    let survivor = cluster.leader().await;
    for (index, member) in cluster.members.iter_mut().enumerate() {
        if index != survivor {
            member.kill();
        }
    }
    let survivor = &cluster.members[survivor];
    eventually("the member has no leader", TIMEOUT, || async {
        match survivor.client().status().await {
            Ok(status) if status.leader == 0 => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })
    .await;
    let endpoints = format!("{},{}", survivor.address(), healthy.address());
    for line in ["put a 1", "get a", "lease grant 10", "member list", "del a"] {
        // Success shows that the leaderless member was skipped: it would block beyond the command
        // timeout.
        let output = run(&endpoints, line);
        assert!(output.status.success(), "{line}: {output:?}");
    }
    // If no endpoint has a leader, serializable reads still succeed.
    let endpoints = format!("{},127.0.0.1:1", survivor.address());
    let output = run(&endpoints, "get a --consistency=s --print-value-only");
    assert_eq!(output.stdout, b"old\n", "{output:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_that_a_learner_rejects_fail_over() {
    let mut cluster = Cluster::start(Binary::MetaStore, 1).await;
    let (learner, _) = cluster.add_member(true).await;
    let learner = cluster.members[learner].address();
    let endpoints = format!("{learner},{}", cluster.members[0].address());
    for line in [
        "put a 1",
        "get a",
        "get a --consistency=s",
        "del a",
        "put a 2",
        "member list",
        "lease grant 10",
        "user list",
        "compaction 2",
        "lock l true",
    ] {
        let output = run(&endpoints, line);
        assert!(output.status.success(), "{line}: {output:?}");
    }
    let watch = spawn_ctl(&endpoints, &["watch", "a", "--rev=4"]);
    assert_eq!(watch.next_line(), "PUT");
    let output = run(&learner, "put a 1");
    assert_eq!(output.status.code(), Some(1), "{output:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lock_is_lost_when_its_lease_expires() {
    let mut member = Member::start(Binary::MetaStore).await;
    let endpoint = member.endpoint();
    let grant_output = run(&endpoint, "lease grant 5");
    let grant_output = String::from_utf8(grant_output.stdout).unwrap();
    let lease = grant_output.split(' ').nth(1).unwrap();
    let mut lock = spawn_ctl(&endpoint, &["lock", "a", "--ttl=5"]);
    let script =
        "trap 'echo terminated; exit 0' TERM; echo runs; for i in $(seq 600); do sleep 0.1; done";
    let mut lock_with_script = spawn_ctl(
        &endpoint,
        &["lock", "b", "--ttl=5", "--", "sh", "-c", script],
    );
    let mut keep_alive = spawn_ctl(&endpoint, &["lease", "keep-alive", lease]);
    assert!(lock.next_line().starts_with("a/"));
    assert_eq!(lock_with_script.next_line(), "runs");
    assert!(keep_alive.next_line().contains("keepalived"));
    // Outlast the TTLs, to show that the leases are renewed.
    tokio::time::sleep(Duration::from_secs(7)).await;
    assert!(lock.is_running() && lock_with_script.is_running() && keep_alive.is_running());
    member.pause();
    assert_eq!(lock.exit_code().await, Some(1));
    assert_eq!(lock_with_script.next_line(), "terminated");
    assert_eq!(lock_with_script.exit_code().await, Some(1));
    assert_eq!(keep_alive.exit_code().await, Some(0));
    let last_line = keep_alive.lines.iter().last().unwrap();
    assert_eq!(last_line, format!("lease {lease} expired or revoked."));
}

/// A `lock` command waits by watching the holder's key. When the command reopens that watch after a
/// member restart, the start revision has been compacted.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lock_is_acquired_despite_a_compaction() {
    let mut member = Member::start(Binary::MetaStore).await;
    let endpoint = member.endpoint();
    let mut holder = spawn_ctl(&endpoint, &["lock", "a"]);
    assert!(holder.next_line().starts_with("a/"));
    let waiter = spawn_ctl(&endpoint, &["lock", "a"]);
    let mut lock_keys = run(&endpoint, "get --prefix --keys-only a/");
    while String::from_utf8_lossy(&lock_keys.stdout)
        .matches("a/")
        .count()
        < 2
    {
        lock_keys = run(&endpoint, "get --prefix --keys-only a/");
    }
    // Give the waiting command time to open its watch.
    tokio::time::sleep(Duration::from_secs(1)).await;
    for _ in 0..3 {
        put(&member, "other", "value").await;
    }
    let revision = member.client().get("other").await.unwrap().1;
    let output = run(&endpoint, &format!("compaction {revision}"));
    assert!(output.status.success(), "{output:?}");
    member.kill();
    member.restart().await;
    // Give the waiting command time to reopen its watch.
    tokio::time::sleep(Duration::from_secs(1)).await;
    holder.interrupt();
    assert_eq!(holder.exit_code().await, Some(0));
    assert!(waiter.next_line().starts_with("a/"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commands_reauthenticate_after_token_expiry() {
    let builder = MemberBuilder::new(Binary::MetaStore).flag("--auth-token-ttl=3");
    let mut member = builder.start().await;
    let endpoint = member.endpoint();
    let run_ok = |line| {
        let output = run(&endpoint, line);
        assert!(output.status.success(), "{line}: {output:?}");
        output.stdout
    };
    run_ok("user add root:a");
    run_ok("user grant-role root root");
    run_ok("auth enable");
    let watch = spawn_ctl(&endpoint, &["--user=root:a", "watch", "a"]);
    run_ok("--user=root:a lock l -- sleep 8");
    let lock_key = run_ok("--user=root:a get --prefix l/");
    assert_eq!(lock_key, b"", "the lock is still held");
    member.kill();
    member.restart().await;
    run_ok("--user=root:a put a 1");
    assert_eq!(watch.next_line(), "PUT");
}

fn bash_completions(words: &[&str]) -> String {
    let mut script = String::from("source <($0 completion bash); ");
    let quoted: Vec<String> = words.iter().map(|word| format!("'{word}'")).collect();
    let last = words.len() - 1;
    script += &format!(
        "COMP_WORDS=({}); COMP_CWORD={last}; _metastorectl {} {} {}; echo \"${{COMPREPLY[@]}}\"\n",
        quoted.join(" "),
        quoted[0],
        quoted[last],
        quoted[last - 1]
    );
    let output = Command::new("bash")
        .args(["-c", &script])
        .arg(metastorectl())
        .output()
        .unwrap();
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    String::from_utf8(output.stdout).unwrap().trim().to_owned()
}

#[test]
fn bash_completes_commands_and_flags() {
    assert_eq!(bash_completions(&["metastorectl", "snap"]), "snapshot");
    assert_eq!(bash_completions(&["metastorectl", "lease", "g"]), "grant");
    assert_eq!(
        bash_completions(&["metastorectl", "--hex", "get", "--print-v"]),
        "--print-value-only"
    );
    assert_eq!(
        bash_completions(&["metastorectl", "user", "re"]),
        "revoke-role"
    );
    assert_eq!(bash_completions(&["metastorectl", "nonsense", "x"]), "");
}

/// Each script must mention the commands, and pass a syntax check if its shell is installed.
/// Returns the completion script for `shell`, after checking that it has commands and flags.
fn completion_script(shell: &str) -> String {
    let output = Command::new(metastorectl())
        .args(["completion", shell])
        .output()
        .unwrap();
    assert!(output.status.success(), "{shell}");
    let script = String::from_utf8(output.stdout).unwrap();
    for word in ["snapshot", "grant-permission", "make-mirror", "prev-kv"] {
        assert!(script.contains(word), "{shell}: {word}");
    }
    script
}

fn assert_completion_script_parses(shell: &str) {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), completion_script(shell)).unwrap();
    let output = Command::new(shell)
        .arg("-n")
        .arg(file.path())
        .output()
        .unwrap();
    assert!(
        output.status.success(),
        "{shell}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
}

#[test]
#[ignore = "needs external tools"]
fn completion_scripts_parse_in_zsh_and_fish() {
    if !has_shells() {
        return skip("zsh or fish is missing, and cannot be installed");
    }
    assert_completion_script_parses("zsh");
    assert_completion_script_parses("fish");
}

#[test]
fn completion_scripts_are_valid() {
    assert_completion_script_parses("bash");
    for shell in ["zsh", "fish", "powershell"] {
        completion_script(shell);
    }
    let output = Command::new(metastorectl())
        .args(["completion", "tcsh"])
        .output()
        .unwrap();
    assert_eq!(output.status.code(), Some(1));
}
