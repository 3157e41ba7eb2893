//! Commands without a deadline wait for their members, and survive their restarts.

use std::io::Write as _;
use std::process::{Command, Stdio};
use std::time::Duration;

use metastore_tests::binaries::metastorectl;
use metastore_tests::{Binary, Member, MemberBuilder, eventually};
use tempfile::NamedTempFile;

use crate::support::{RunningCommand, delete, ensure, wait_for_value};

const TIMEOUT: Duration = Duration::from_secs(30);

struct Ctl {
    command: RunningCommand,
    stderr: NamedTempFile,
}

impl Ctl {
    fn start(address: &str, line: &str) -> Self {
        let stderr = NamedTempFile::new().unwrap();
        let mut command = Command::new(metastorectl());
        command
            .args(["--endpoints", address])
            .args(line.split(' '))
            .stdin(Stdio::piped())
            .stderr(stderr.reopen().unwrap());
        let command = RunningCommand::start(&mut command);
        Self { command, stderr }
    }

    fn type_line(&mut self, line: &str) {
        writeln!(self.command.child.0.stdin.as_mut().unwrap(), "{line}").unwrap();
    }

    fn stderr(&self) -> String {
        std::fs::read_to_string(&self.stderr).unwrap()
    }

    /// Returns once the command has passed the time at which other clients give up.
    async fn until_waiting_for(&mut self, address: &str) {
        eventually("the command says what it waits for", TIMEOUT, || {
            let stderr = self.stderr();
            assert!(self.command.is_running(), "{stderr}");
            let is_waiting = stderr.contains(&format!("Waiting for {address}: "));
            std::future::ready(ensure(is_waiting, stderr))
        })
        .await;
    }

    fn next_lines<const COUNT: usize>(&self) -> [String; COUNT] {
        std::array::from_fn(|_| self.command.next_line())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commands_without_a_deadline_wait_for_the_first_member() {
    let builder = MemberBuilder::new(Binary::MetaStore);
    let address = builder.client_address();
    let dir = tempfile::tempdir().unwrap();
    let save = format!("snapshot save {}/s.db", dir.path().display());
    let mut commands = [
        ("--command-timeout=1ms watch k --rev=1", "PUT"),
        ("txn", "SUCCESS"),
        ("role add r", "Role r created"),
        (
            "lease timetolive 1",
            "lease 0000000000000001 already expired",
        ),
        ("lock l echo locked", "locked"),
        ("elect e me", "e/"),
        (&save, "Snapshot saved"),
    ]
    .map(|(line, expected)| (Ctl::start(&address, line), expected));
    commands[1].0.type_line("\nput k v\n\n");
    for (ctl, _) in &mut commands {
        ctl.until_waiting_for(&address).await;
    }
    let mut with_deadline = Ctl::start(&address, "--command-timeout=200ms get k");
    assert_eq!(with_deadline.command.exit_code().await, Some(1));

    let member = builder.start().await;
    for (ctl, expected) in &commands {
        let line = ctl.command.next_line();
        assert!(line.starts_with(expected), "{line}");
        assert_eq!(ctl.stderr().lines().count(), 1, "{}", ctl.stderr());
    }
    let (pair, _) = member.client().get("k").await.unwrap();
    assert_eq!(pair.unwrap().version, 1, "the write is applied once");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_mirror_resumes_when_its_destination_returns() {
    let source = Member::start(Binary::MetaStore).await;
    let mut destination = Member::start(Binary::MetaStore).await;
    let address = destination.address();
    let client = source.client();
    client.put("deleted", "1").await.unwrap();
    let mut mirror = Ctl::start(&source.address(), &format!("make-mirror {address}"));
    wait_for_value(&destination.client(), "deleted", "1", TIMEOUT).await;
    assert_eq!(mirror.stderr(), "");

    destination.terminate().await;
    delete(&client, "deleted", "").await;
    client.put("added", "2").await.unwrap();
    mirror.until_waiting_for(&address).await;

    destination.restart().await;
    wait_for_value(&destination.client(), "added", "2", TIMEOUT).await;
    assert_eq!(destination.client().get("deleted").await.unwrap().0, None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_interactive_watch_survives_the_loss_of_its_token_and_its_member() {
    let builder = MemberBuilder::new(Binary::MetaStore).flag("--bcrypt-cost=4");
    let mut member = builder.start().await;
    let address = member.address();
    let run = async |line: &str| {
        let mut ctl = Ctl::start(&address, line);
        assert_eq!(ctl.command.exit_code().await, Some(0), "{}", ctl.stderr());
    };
    for line in ["put a 1", "put b 1", "user add root:x", "auth enable"] {
        run(line).await;
    }
    let mut watch = Ctl::start(&address, "--user=root:x watch -i");
    watch.type_line("watch a --rev=1");
    assert_eq!(watch.next_lines(), ["PUT", "a", "1"]);

    // Setting a password invalidates the user's tokens.
    let mut passwd = Ctl::start(
        &address,
        "--user=root:x user passwd root --interactive=false",
    );
    passwd.type_line("x");
    assert_eq!(passwd.command.exit_code().await, Some(0));
    watch.type_line("watch b --rev=1 -- echo ran");
    assert_eq!(watch.next_lines(), ["PUT", "b", "1", "ran"]);

    member.kill();
    watch.until_waiting_for(&address).await;
    member.restart().await;
    run("--user=root:x put a 2").await;
    assert_eq!(watch.next_lines(), ["PUT", "a", "2"]);
    run("--user=root:x put b 2").await;
    assert_eq!(watch.next_lines(), ["PUT", "b", "2", "ran"]);

    // As in etcdctl, each watch reports its progress.
    watch.type_line("progress");
    assert_eq!(watch.next_lines(), ["progress notify: 5"; 2]);
}
