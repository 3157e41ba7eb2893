//! Tests with etcd's own clients. Each etcdctl command must print the same for MetaStore as for
//! etcd. A Go clientv3 program runs against one and three members.
//!
//! `METASTORE_TEST_SUBJECT=etcd` compares etcd with etcd.

#![allow(missing_docs, clippy::unwrap_used)]

use std::fmt::Write as _;
use std::io::{BufRead, BufReader, Read, Write};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use metastore_tests::binaries::{client_runner, server_under_test, tool};
use metastore_tests::{Binary, Cluster, Member, MemberBuilder, eventually, scaled_timeout};
use tokio::io::copy_bidirectional;
use tokio::task::block_in_place;

use crate::access::{PASSWORD, enable_authentication};
use crate::support::{RunningCommand, member_id, wait_for_value};

/// Timeout for one etcdctl command.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(20);
/// Timeout for one client program, such as clientv3-check, on top of its requested duration.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(90);

/// Runs a command with the given stdin and timeout. Returns its stdout, stderr and exit status.
fn run(mut command: Command, input: &str, timeout: Duration) -> String {
    let mut child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    child
        .stdin
        .take()
        .unwrap()
        .write_all(input.as_bytes())
        .unwrap();
    let out = read_in_background(child.stdout.take().unwrap());
    let err = read_in_background(child.stderr.take().unwrap());
    let status = wait_or_kill(&mut child, timeout);
    format!("{}{}[{status}]", out.join().unwrap(), err.join().unwrap())
}

fn read_in_background(pipe: impl Read + Send + 'static) -> std::thread::JoinHandle<String> {
    std::thread::spawn(move || std::io::read_to_string(pipe).unwrap_or_default())
}

fn wait_or_kill(child: &mut Child, timeout: Duration) -> String {
    let start = Instant::now();
    loop {
        if let Some(status) = child.try_wait().unwrap() {
            return status.to_string();
        }
        if start.elapsed() > scaled_timeout(timeout) {
            child.kill().unwrap();
            child.wait().unwrap();
            return format!("killed after {timeout:?}");
        }
        std::thread::sleep(Duration::from_millis(5));
    }
}

/// Runs etcdctl against one server, and normalizes its output.
struct Etcdctl {
    endpoints: String,
    /// Substitutions that normalize IDs and addresses in the output.
    substitutions: Vec<(String, String)>,
    lease: String,
}

impl Etcdctl {
    async fn new(member: &Member) -> Self {
        let header = member.client().status().await.unwrap().header.unwrap();
        let mut substitutions = Vec::new();
        for (id, name) in [(header.member_id, "MEMBER"), (header.cluster_id, "CLUSTER")] {
            substitutions.push((format!("{id:x}"), name.to_owned()));
            substitutions.push((id.to_string(), name.to_owned()));
        }
        let peer = member.builder().peer_url();
        substitutions.push((peer.trim_start_matches("http://").to_owned(), "PEER".into()));
        substitutions.push((member.address(), "ENDPOINT".into()));
        Self {
            endpoints: member.endpoint(),
            substitutions,
            lease: "0".into(),
        }
    }

    /// Runs one command; `{lease}` is the last granted lease.
    fn run(&mut self, line: &str, input: &str) -> String {
        let mut command = etcdctl(&self.endpoints, &["--command-timeout=10s"]);
        for word in line.split(' ') {
            command.arg(word.replace("{lease}", &self.lease).replace("{space}", " "));
        }
        let output = run(command, input, COMMAND_TIMEOUT);
        if line.starts_with("lease grant")
            && let Some(id) = output
                .strip_prefix("lease ")
                .and_then(|rest| rest.split(' ').next())
        {
            self.lease = id.to_owned();
        }
        self.normalize(&output)
    }

    fn normalize(&self, output: &str) -> String {
        // Drop the client's own log lines, which contain timestamps and addresses.
        let lines = output
            .lines()
            .filter(|line| !line.starts_with("{\"level\":"));
        let mut text: String = lines.map(|line| format!("{line}\n")).collect();

        for (value, name) in &self.substitutions {
            text = text.replace(value, name);
        }
        if self.lease != "0" {
            text = text.replace(&self.lease, "LEASE");
            let decimal = i64::from_str_radix(&self.lease, 16).unwrap_or_default();
            text = text.replace(&decimal.to_string(), "LEASE");
        }

        // Terms, sizes, indexes and durations differ between stores.
        for field in [
            "raft_term\":",
            "raftTerm\":",
            "raftIndex\":",
            "raftAppliedIndex\":",
            "dbSize\":",
            "dbSizeInUse\":",
            "\"RaftTerm\" : ",
            "took = ",
            ". took ",
            "took\":\"",
            "remaining(",
            "\"TTL\" : ",
            "\"ttl\":",
        ] {
            text = replace_number_after(&text, field);
        }
        text
    }
}

/// Replaces the number after each `field` by N.
fn replace_number_after(text: &str, field: &str) -> String {
    let mut result = String::new();
    let mut rest = text;
    while let Some(index) = rest.find(field) {
        let (before, after) = rest.split_at(index + field.len());
        result.push_str(before);
        result.push('N');
        rest =
            after.trim_start_matches(|c: char| c.is_ascii_digit() || c == '.' || "µms".contains(c));
    }
    result + rest
}

/// etcdctl commands whose output must match exactly. They run in order on one store.
const COMMANDS: &[(&str, &str)] = &[
    ("version", ""),
    ("endpoint health", ""),
    ("member list", ""),
    ("member list -w json", ""),
    ("member list -w table", ""),
    ("put a 1", ""),
    ("put a 2 --prev-kv", ""),
    ("put a", "from the input"),
    ("put b 1 -w json", ""),
    ("put --ignore-value b", ""),
    ("put --ignore-value missing", ""),
    ("put --ignore-lease b 2", ""),
    ("put b 3 --lease=1234", ""),
    ("get a", ""),
    ("get a -w json", ""),
    ("get a -w fields", ""),
    ("get a -w protobuf --print-value-only", ""),
    ("get a --rev=2", ""),
    ("get a --rev=100", ""),
    ("get a --hex", ""),
    ("get --prefix  --keys-only", ""),
    ("get --prefix  --count-only", ""),
    ("get --prefix  --count-only -w fields", ""),
    ("get --from-key a --limit=1", ""),
    ("get --prefix  --sort-by=VALUE --order=DESCEND", ""),
    ("get --prefix  --sort-by=MODIFY", ""),
    ("get a z", ""),
    ("get a --consistency=s", ""),
    ("get --prefix  --min-mod-rev=4 -w json", ""),
    ("get missing -w json", ""),
    ("get --prefix a --stream", ""),
    (
        "txn",
        "value(\"a\") = \"from the input\"\n\nput c yes\nget a\n\nput c no\n\n",
    ),
    (
        "txn",
        "mod(\"a\") > \"100\"\n\nput c yes\n\nput d no\nget c\n\n",
    ),
    (
        "txn -w json",
        "ver(\"a\") > \"0\"\n\ndel a --prev-kv\nget --prefix c\n\n\n\n",
    ),
    ("txn", "\n\nput x 1\nput x 2\n\n\n"),
    ("del c --prev-kv", ""),
    ("del missing", ""),
    ("del --prefix b", ""),
    ("del --from-key z -w json", ""),
    ("put p/1 1", ""),
    ("put p/2 2", ""),
    ("del p/1 p/3 -w fields", ""),
    // Compare the hashes before granting a lease: each server picks its own lease IDs, which
    // affect the hash.
    ("endpoint hashkv", ""),
    ("endpoint hashkv --rev=5 -w json", ""),
    ("lease grant 100", ""),
    ("put l 1 --lease={lease}", ""),
    ("put l2 1 --lease={lease}", ""),
    ("lease timetolive {lease}", ""),
    ("lease timetolive {lease} --keys", ""),
    ("lease timetolive {lease} --keys -w json", ""),
    ("lease list", ""),
    ("lease list -w json", ""),
    ("lease keep-alive --once {lease}", ""),
    ("get l", ""),
    ("lease revoke {lease}", ""),
    ("lease revoke {lease}", ""),
    ("lease keep-alive --once {lease}", ""),
    ("lease timetolive {lease}", ""),
    ("get l", ""),
    ("lease grant -- -5", ""),
    ("lease grant 9000000001", ""),
    ("put h 1", ""),
    ("put h 2", ""),
    ("compaction 6", ""),
    ("compaction 6", ""),
    ("compaction 1000", ""),
    ("compaction 8 --physical", ""),
    ("get a --rev=3", ""),
    ("endpoint status -w json", ""),
    ("endpoint status -w fields", ""),
    ("endpoint health -w json", ""),
    ("endpoint health --cluster", ""),
    ("alarm list", ""),
    ("alarm disarm", ""),
    ("defrag", ""),
    ("defrag --cluster", ""),
    ("downgrade validate 3.6", ""),
    ("downgrade validate 3.5", ""),
    ("downgrade validate nonsense", ""),
    ("downgrade cancel", ""),
    ("move-leader 1234", ""),
    ("member remove 1234", ""),
    ("member promote 1234", ""),
    ("member update 1234 --peer-urls=http://127.0.0.1:1", ""),
    ("member add x --peer-urls=nonsense", ""),
    ("lock name echo{space}held", ""),
    ("get --prefix name --count-only -w fields", ""),
    ("unknown-command", ""),
    // This command must be last. Once a downgrade is enabled, a timer can lower the cluster
    // version at any time.
    ("downgrade enable 3.6.0", ""),
];

async fn assert_same_output(oracle: Member, member: Member, commands: &[(&str, &str)]) {
    let mut oracle_etcdctl = Etcdctl::new(&oracle).await;
    let mut member_etcdctl = Etcdctl::new(&member).await;

    let mut report = String::new();
    for (line, input) in commands {
        let expected = oracle_etcdctl.run(line, input);
        let actual = member_etcdctl.run(line, input);
        let comparable = |text: &str| match line.split(' ').next() {
            Some("endpoint") if line.contains("status") => normalize_status(text),
            // etcd returns a lease's keys in Go map order.
            Some("lease") if line.contains("--keys") => {
                let mut words: Vec<_> = text.split([' ', ',', '[', ']', '(', ')']).collect();
                words.sort_unstable();
                words.join(" ")
            }
            // Column widths depend on the number of digits in an ID.
            _ if line.contains("-w table") => {
                let words = text.replace('─', " ");
                words.split_whitespace().collect::<Vec<_>>().join(" ")
            }
            _ => text.to_owned(),
        };
        if comparable(&expected) != comparable(&actual) {
            let _ = writeln!(
                report,
                "\n== etcdctl {line}\netcd: {expected}\ngot:  {actual}"
            );
        }
    }

    drop((oracle, member));
    assert!(report.is_empty(), "{report}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn etcdctl_output_matches_etcd() {
    let oracle = Member::start(Binary::Etcd).await;
    let member = Member::start(server_under_test()).await;
    assert_same_output(oracle, member, COMMANDS).await;
}

/// User and role commands. They run in order on a store without users.
const AUTH_COMMANDS: &[(&str, &str)] = &[
    ("auth status", ""),
    ("auth status -w json", ""),
    ("auth enable --user root:pw", ""),
    ("auth disable", ""),
    ("user list", ""),
    ("role list", ""),
    ("user add root --interactive=false", "pw\n"),
    ("user add alice:alicepw", ""),
    ("user add alice:alicepw", ""),
    ("user add bob --new-user-password=bobpw", ""),
    ("user add certificate --no-password", ""),
    ("user list", ""),
    ("user list -w json", ""),
    ("user get alice", ""),
    ("user get nobody", ""),
    ("role add reader", ""),
    ("role add reader", ""),
    ("role add writer", ""),
    ("role list", ""),
    ("role grant-permission reader read r", ""),
    ("role grant-permission reader read r s", ""),
    ("role grant-permission reader read --prefix p/", ""),
    ("role grant-permission reader readwrite --from-key x", ""),
    ("role grant-permission writer write w", ""),
    ("role grant-permission writer wrong w", ""),
    ("role grant-permission missing write w", ""),
    ("role get reader", ""),
    ("role get writer -w json", ""),
    ("role get missing", ""),
    ("role revoke-permission reader r", ""),
    ("role revoke-permission reader r", ""),
    ("role revoke-permission reader --from-key x", ""),
    ("role get reader", ""),
    ("user grant-role alice reader", ""),
    ("user grant-role alice writer", ""),
    ("user grant-role alice missing", ""),
    ("user grant-role missing reader", ""),
    ("user get alice", ""),
    ("user get alice --detail", ""),
    ("user revoke-role alice writer", ""),
    ("user revoke-role alice writer", ""),
    ("user passwd bob --interactive=false", "newpw\n"),
    ("put p/1 1", ""),
    // `etcdctl auth enable` creates and grants the root role if needed.
    ("auth enable", ""),
    ("user grant-role root root", ""),
    ("auth enable", ""),
    ("auth status", ""),
    ("--user=root:pw auth status", ""),
    ("put a 1", ""),
    ("--user=root:wrong put a 1", ""),
    ("--user=root:pw put a 1", ""),
    ("--user=root --password=pw put a 1", ""),
    ("--user=alice:alicepw get p/1", ""),
    ("--user=alice:alicepw get --prefix p/", ""),
    ("--user=alice:alicepw get a", ""),
    ("--user=alice:alicepw put p/1 2", ""),
    ("--user=alice:alicepw user get alice", ""),
    ("--user=alice:alicepw role get reader", ""),
    ("--user=alice:alicepw user list", ""),
    ("--user=alice:alicepw member list", ""),
    ("--user=alice:alicepw endpoint hashkv", ""),
    ("--user=bob:bobpw get p/1", ""),
    ("--user=bob:newpw get p/1", ""),
    ("--user=certificate:x get p/1", ""),
    ("--user=root:pw user delete root", ""),
    ("--user=root:pw role delete reader", ""),
    ("--user=root:pw user get alice", ""),
    ("--user=alice:alicepw get p/1", ""),
    ("--user=root:pw user delete alice", ""),
    ("--user=root:pw member list", ""),
    ("--user=root:pw compaction 2", ""),
    ("member list", ""),
    ("--user=alice:alicepw auth disable", ""),
    ("auth disable", ""),
    ("--user=root:pw auth disable", ""),
    ("auth status", ""),
    ("get a", ""),
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn etcdctl_auth_output_matches_etcd() {
    let start_with_fast_bcrypt =
        |binary| MemberBuilder::new(binary).flag("--bcrypt-cost=4").start();
    let oracle = start_with_fast_bcrypt(Binary::Etcd).await;
    let member = start_with_fast_bcrypt(server_under_test()).await;
    assert_same_output(oracle, member, AUTH_COMMANDS).await;
}

/// Keeps all field names of a status, but only the values that must be equal in etcd and MetaStore.
fn normalize_status(text: &str) -> String {
    let compared = ["version", "revision", "quota", "learner"];
    text.split([',', '\n'])
        .filter(|field| !field.contains("downgradeInfo"))
        .map(|field| match field.split_once(':') {
            Some((name, value))
                if compared
                    .iter()
                    .any(|word| name.to_lowercase().contains(word)) =>
            {
                format!("{name}:{value}\n")
            }
            Some((name, _)) => format!("{name}\n"),
            None => String::new(),
        })
        .collect()
}

fn spawn_etcdctl(endpoints: &str, arguments: &[&str]) -> RunningCommand {
    RunningCommand::start(
        etcdctl(endpoints, arguments)
            .stdin(Stdio::null())
            .stderr(Stdio::null()),
    )
}

fn run_etcdctl(endpoints: &str, arguments: &[&str]) -> String {
    run(etcdctl(endpoints, arguments), "", COMMAND_TIMEOUT)
}

fn etcdctl(endpoints: &str, arguments: &[&str]) -> Command {
    let mut command = Command::new(tool("etcdctl"));
    command.arg("--endpoints").arg(endpoints).args(arguments);
    command
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn etcdctl_watch_elect_keep_alive_and_lock_work() {
    let member = Member::start(server_under_test()).await;
    let client = member.client();
    client.put("w/a", "1").await.unwrap();
    let endpoint = member.endpoint();

    let watch = spawn_etcdctl(
        &endpoint,
        &["watch", "--prefix", "w/", "--rev=1", "--prev-kv"],
    );
    assert_eq!(
        [watch.next_line(), watch.next_line(), watch.next_line()],
        ["PUT", "w/a", "1"]
    );
    client.put("w/a", "2").await.unwrap();
    let lines: Vec<_> = (0..5).map(|_| watch.next_line()).collect();
    assert_eq!(lines, ["PUT", "w/a", "1", "w/a", "2"]);
    let output = run_etcdctl(&endpoint, &["del", "w/a"]);
    assert!(output.starts_with('1'), "{output}");
    let lines: Vec<_> = (0..5).map(|_| watch.next_line()).collect();
    assert_eq!(lines, ["DELETE", "w/a", "2", "w/a", ""]);
    drop(watch);

    let first = spawn_etcdctl(&endpoint, &["elect", "vote", "first"]);
    assert!(first.next_line().starts_with("vote/"));
    assert_eq!(first.next_line(), "first");
    let observer = spawn_etcdctl(&endpoint, &["elect", "--listen", "vote"]);
    assert!(observer.next_line().starts_with("vote/"));
    assert_eq!(observer.next_line(), "first");
    let second = spawn_etcdctl(&endpoint, &["elect", "vote", "second"]);
    eventually(
        "two candidates are campaigning",
        COMMAND_TIMEOUT,
        || async {
            let request = metastore_proto::etcdserverpb::RangeRequest {
                key: "vote/".into(),
                range_end: "vote0".into(),
                ..Default::default()
            };
            let response = client
                .kv
                .clone()
                .range(request)
                .await
                .map_err(|e| e.to_string())?;
            let count = response.into_inner().count;
            if count == 2 {
                Ok(())
            } else {
                Err(format!("{count} candidates"))
            }
        },
    )
    .await;
    // SIGINT makes etcdctl resign, and the second candidate becomes the leader.
    first.interrupt();
    assert!(second.next_line().starts_with("vote/"));
    assert_eq!(second.next_line(), "second");
    assert!(observer.next_line().starts_with("vote/"));
    assert_eq!(observer.next_line(), "second");
    drop((first, observer, second));

    let output = run_etcdctl(&endpoint, &["lease", "grant", "3"]);
    let lease = output.split_whitespace().nth(1).unwrap().to_owned();
    let keep_alive = spawn_etcdctl(&endpoint, &["lease", "keep-alive", &lease]);
    for _ in 0..4 {
        assert!(keep_alive.next_line().contains("keepalived with TTL(3)"));
    }
    drop(keep_alive);

    let holder = spawn_etcdctl(&endpoint, &["lock", "mutex"]);
    assert!(holder.next_line().starts_with("mutex/"));
    let waiter = spawn_etcdctl(&endpoint, &["lock", "mutex"]);
    assert!(
        waiter
            .lines
            .recv_timeout(Duration::from_millis(300))
            .is_err(),
        "two clients hold the lock"
    );
    holder.interrupt();
    assert!(waiter.next_line().starts_with("mutex/"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn etcdctl_mirrors_into_another_store() {
    let source = Member::start(server_under_test()).await;
    let target = Member::start(Binary::Etcd).await;
    for number in 0..50 {
        source
            .client()
            .put(format!("m/{number:02}"), number.to_string())
            .await
            .unwrap();
    }
    let _mirror = spawn_etcdctl(
        &source.endpoint(),
        &["make-mirror", "--prefix", "m/", &target.address()],
    );
    wait_for_value(&target.client(), "m/49", "49", COMMAND_TIMEOUT).await;
    source.client().put("m/00", "changed").await.unwrap();
    wait_for_value(&target.client(), "m/00", "changed", COMMAND_TIMEOUT).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn etcdctl_move_leader_and_endpoint_commands_work() {
    let cluster = Cluster::start(server_under_test(), 3).await;
    let endpoints = cluster.endpoints().join(",");
    let leader = cluster.leader().await;
    let target = (leader + 1) % 3;
    let id = member_id(&cluster.members[target]).await;
    let output = run_etcdctl(&endpoints, &["move-leader", &format!("{id:x}")]);
    assert!(output.contains("Leadership transferred from"), "{output}");
    assert_eq!(cluster.leader().await, target);
    // A follower cannot transfer leadership.
    let follower = cluster.members[leader].endpoint();
    let output = run_etcdctl(&follower, &["move-leader", &format!("{id:x}")]);
    assert!(output.contains("no leader endpoint given"), "{output}");

    let output = run_etcdctl(&endpoints, &["endpoint", "health"]);
    assert_eq!(output.matches("is healthy").count(), 3, "{output}");
    let output = run_etcdctl(&follower, &["endpoint", "status", "--cluster"]);
    assert_eq!(
        output.lines().filter(|line| line.contains("3.7.5")).count(),
        3,
        "{output}"
    );
    assert_eq!(
        output.matches(", true, false,").count(),
        1,
        "expected one leader: {output}"
    );
    run_etcdctl(&endpoints, &["put", "a", "1"]);
    cluster.assert_equal_hashes().await;
    let output = run_etcdctl(&follower, &["endpoint", "hashkv", "--cluster"]);
    let mut hashes: Vec<_> = output
        .lines()
        .filter_map(|line| line.split(", ").nth(1))
        .map(str::to_owned)
        .collect();
    hashes.dedup();
    assert_eq!(hashes.len(), 1, "{output}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn etcdctl_changes_the_membership() {
    let mut cluster = Cluster::start(server_under_test(), 1).await;
    let endpoint = cluster.members[0].endpoint();
    let (_, id) = cluster.add_member(true).await;
    let hex_id = format!("{id:x}");

    let output = run_etcdctl(&endpoint, &["member", "list"]);
    assert_eq!(
        output.lines().filter(|line| line.ends_with("true")).count(),
        1,
        "{output}"
    );

    eventually(
        "the learner is promoted",
        Duration::from_secs(30),
        || async {
            let output = run_etcdctl(&endpoint, &["member", "promote", &hex_id]);
            if output.contains("promoted in cluster") {
                Ok(())
            } else {
                Err(output)
            }
        },
    )
    .await;

    eventually("the member is removed", Duration::from_secs(30), || async {
        let output = run_etcdctl(&endpoint, &["member", "remove", &hex_id]);
        if output.contains("removed from cluster") {
            Ok(())
        } else {
            Err(output)
        }
    })
    .await;
    cluster.members[1]
        .wait_for_exit("the member was removed", Duration::from_secs(30))
        .await;

    let output = run_etcdctl(&endpoint, &["put", "a", "1"]);
    assert!(output.starts_with("OK"), "{output}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn etcdctl_check_perf_runs_without_errors() {
    let member = Member::start(server_under_test()).await;
    let endpoint = member.endpoint();
    // `check perf` runs for a minute.
    let output = block_in_place(|| {
        run(
            etcdctl(&endpoint, &["check", "perf", "--load=s"]),
            "",
            Duration::from_secs(120),
        )
    });
    // Ignore etcdctl's performance verdicts, since other tests share the CPU. `make bench` measures
    // performance.
    assert!(
        output.contains(": Throughput ") && !output.contains("too many errors"),
        "{output}"
    );
}

/// Runs a clientv3-check command. If `duration` is nonzero, waits for it to print READY, and calls
/// `on_ready`.
async fn run_go_check(
    endpoints: &str,
    command: &str,
    duration: Duration,
    on_ready: impl AsyncFnOnce(),
) {
    let mut process = Command::new(tool("clientv3-check"));
    process
        .args([
            "-endpoints",
            endpoints,
            "-duration",
            &format!("{}s", duration.as_secs()),
        ])
        .args(command.split(' '))
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let mut child = process.spawn().unwrap();
    let mut out = BufReader::new(child.stdout.take().unwrap());
    let mut err = child.stderr.take().unwrap();

    if duration > Duration::ZERO {
        block_in_place(|| out.read_line(&mut String::new())).unwrap();
        on_ready().await;
    }

    let timeout = metastore_tests::scaled_timeout(CLIENT_TIMEOUT) + duration;
    let status = block_in_place(|| wait_or_kill(&mut child, timeout));
    let mut text = String::new();
    let _ = out.read_to_string(&mut text);
    let _ = err.read_to_string(&mut text);

    assert!(
        status.ends_with(": 0"),
        "clientv3-check {command}: {status}: {text}"
    );
    eprintln!("{}", text.trim());
}

const GO_COMMANDS: &[&str] = &[
    "kv", "txn", "lease", "session", "mutex", "election", "stm", "recipes", "members", "naming",
    "wire",
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn clientv3_works_against_one_member() {
    for engine in ["rocksdb", "memory"] {
        let mut builder = MemberBuilder::new(server_under_test());
        if server_under_test() == Binary::MetaStore {
            builder = builder.flag(format!("--engine={engine}"));
        }
        let mut member = builder.start().await;
        let endpoint = member.endpoint();
        for command in GO_COMMANDS {
            run_go_check(&endpoint, command, Duration::ZERO, async || {}).await;
        }
        for command in ["watch", "keepalive"] {
            run_go_check(&endpoint, command, Duration::from_secs(8), async || {
                for _ in 0..2 {
                    member.kill();
                    member.restart().await;
                    member.wait_until_serving().await;
                }
            })
            .await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn clientv3_works_against_three_members() {
    let mut cluster = Cluster::start(server_under_test(), 3).await;
    let endpoints = cluster.endpoints().join(",");
    for command in GO_COMMANDS {
        run_go_check(&endpoints, command, Duration::ZERO, async || {}).await;
    }
    for command in ["watch", "keepalive"] {
        run_go_check(&endpoints, command, Duration::from_secs(15), async || {
            for _ in 0..3 {
                let leader = cluster.leader().await;
                cluster.members[leader].kill();
                cluster.members[leader].restart().await;
                cluster.members[leader].wait_until_serving().await;
            }
        })
        .await;
    }
    cluster.assert_equal_hashes().await;
}

/// Published client libraries for other languages, each with a smoke test of all its services
/// (`tests/integration/clients`).
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn other_client_libraries_work() {
    let member = Member::start(server_under_test()).await;
    let address = member.address();
    let scripts = [
        ("run-python", "smoke_aetcd.py"),
        ("run-python", "smoke_etcd3.py"),
        ("run-python", "smoke_etcd3gw.py"),
        ("run-python", "smoke_patroni.py"),
        ("run-node", "smoke.js"),
        ("run-java", "Smoke"),
    ];
    let mut failures = String::new();
    for (runner, script) in scripts {
        let mut command = Command::new(client_runner(runner));
        command.args([script, &address]);
        let output = block_in_place(|| run(command, "", CLIENT_TIMEOUT));
        if !output.starts_with("ok\n") {
            let _ = writeln!(failures, "{runner} {script}: {output}");
        }
    }
    assert!(failures.is_empty(), "{failures}");
}

/// The non-shell programs in `examples/`. The gateway tests run the shell examples.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn the_examples_in_other_languages_run_as_written() {
    let member = Member::start(server_under_test()).await;
    let python = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../examples/python/first_steps.py"
    );
    // The examples watch from revision 1, and must recover from its compaction.
    let client = member.client();
    client.put("mine", "old").await.unwrap();
    let revision = client.get("mine").await.unwrap().1;
    crate::support::compact(&client, revision).await;

    let mut failures = String::new();
    for (binary, arguments) in [
        (tool("go-example"), &[][..]),
        (client_runner("run-python"), &[python]),
        (client_runner("rust-example"), &[]),
    ] {
        let mut command = Command::new(&binary);
        command
            .args(arguments)
            .env("ETCDCTL_ENDPOINTS", member.endpoint());
        let output = block_in_place(|| run(command, "", CLIENT_TIMEOUT));
        if !output.ends_with("[exit status: 0]") {
            let _ = writeln!(failures, "{}: {output}", binary.display());
        }
    }
    assert!(failures.is_empty(), "{failures}");
    assert_eq!(client.hash_kv(0).await.unwrap().compact_revision, revision);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn clientv3_reauthenticates_after_member_restarts() {
    for size in [1, 3] {
        let mut cluster =
            Cluster::start_with(server_under_test(), size, &["--bcrypt-cost=4"]).await;
        let endpoints = cluster.endpoints().join(",");
        run_go_check(&endpoints, "auth", Duration::ZERO, async || {}).await;
        // A restarted member has lost its tokens.
        run_go_check(&endpoints, "relogin", Duration::from_secs(8), async || {
            for member in &mut cluster.members {
                member.kill();
                member.restart().await;
            }
        })
        .await;
    }
}

/// Passes each connection to the next member that accepts it, as a Service does.
async fn start_load_balancer(cluster: &Cluster) -> String {
    let addresses: Vec<_> = cluster.members.iter().map(Member::address).collect();
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = format!("http://{}", listener.local_addr().unwrap());

    tokio::spawn(async move {
        let mut addresses = addresses.iter().cycle();
        while let Ok((mut client, _)) = listener.accept().await {
            for address in addresses.by_ref().take(3) {
                if let Ok(mut member) = tokio::net::TcpStream::connect(address).await {
                    tokio::spawn(async move { copy_bidirectional(&mut client, &mut member).await });
                    break;
                }
            }
        }
    });
    endpoint
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn clientv3_with_a_password_notices_nothing_when_a_member_leaves() {
    let password = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&password, PASSWORD).unwrap();
    let command = format!("-user root -password {} leave", password.path().display());
    let flags = ["--bcrypt-cost=4", "--strict-reconfig-check=false"];

    for (is_leader, is_removed) in [(false, true), (true, true), (true, false)] {
        let mut cluster = Cluster::start_with(Binary::MetaStore, 3, &flags).await;
        let leaving = (cluster.leader().await + usize::from(!is_leader)) % 3;
        let id = format!("{:x}", member_id(&cluster.members[leaving]).await);
        let other = cluster.members[(leaving + 1) % 3].endpoint();
        enable_authentication(&cluster.members[0].client()).await;

        let endpoint = start_load_balancer(&cluster).await;
        run_go_check(&endpoint, &command, Duration::from_secs(6), async || {
            let member = &mut cluster.members[leaving];
            if is_removed {
                let user = format!("--user=root:{PASSWORD}");
                let output = run_etcdctl(&other, &[&user, "member", "remove", &id]);
                assert!(output.contains("removed from cluster"), "{output}");
                member
                    .wait_for_exit("it was removed", COMMAND_TIMEOUT)
                    .await;
            } else {
                member.terminate().await;
            }
        })
        .await;
    }
}

/// Simple tokens and JWTs expire while the client is working, and it logs in again automatically.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn clientv3_refreshes_expired_tokens() {
    let dir = tempfile::tempdir().unwrap();
    let secret = dir.path().join("secret");
    std::fs::write(&secret, "secret").unwrap();
    let jwt = format!(
        "--auth-token=jwt,sign-method=HS256,priv-key={},ttl=2s",
        secret.display()
    );
    for flag in ["--auth-token-ttl=1", &jwt] {
        let flags = ["--bcrypt-cost=4", flag];
        let cluster = Cluster::start_with(server_under_test(), 1, &flags).await;
        let endpoints = cluster.endpoints().join(",");
        run_go_check(&endpoints, "expiry", Duration::ZERO, async || {}).await;
    }
}
