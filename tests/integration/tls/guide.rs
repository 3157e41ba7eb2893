//! Runs the commands of docs/guides/mutual-tls.md.

use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};

use metastore_tests::binaries::metastorectl;
use metastore_tests::http;
use metastore_tests::member::free_port;
use rustix::process::{Pid, Signal, kill_process_group};

use crate::support::RunningCommand;

const GUIDE: &str = include_str!("../../../docs/guides/mutual-tls.md");

/// Gives the guide's `until` loop a deadline, and shows the members' logs after a failure.
const PRELUDE: &str = r#"
sleep() { ((SECONDS < 120)); command sleep "$@"; }
trap 'tail ./*.log >&2' EXIT
"#;

/// A shell and the members that it has started. Kills all of them on drop.
struct Shell(RunningCommand);

impl Drop for Shell {
    fn drop(&mut self) {
        let _ = kill_process_group(Pid::from_child(&self.0.child.0), Signal::KILL);
    }
}

#[test]
#[ignore = "needs external tools"]
fn the_mutual_tls_guide_works_as_written() {
    // The last section installs a service on other machines.
    let (on_one_machine, _) = GUIDE.split_once("\n## On three machines\n").unwrap();
    let blocks = on_one_machine
        .split("```sh\n")
        .skip(1)
        .map(|rest| rest.split_once("```").unwrap().0);
    let client_port = free_port();
    let peer_port = free_port();
    let script = blocks.collect::<String>();
    let script = script.replace(":2379", &format!(":{client_port}"));
    let script = script.replace(":2380", &format!(":{peer_port}"));

    let dir = tempfile::tempdir().unwrap();
    let binaries = metastorectl().parent().unwrap().display().to_string();
    let mut bash = Command::new("bash");
    bash.args(["-euo", "pipefail", "-c", &format!("{PRELUDE}{script}")])
        .current_dir(&dir)
        .env_clear()
        .env(
            "PATH",
            format!("{binaries}:{}", std::env::var("PATH").unwrap()),
        )
        .envs([
            ("ETCDCTL_DIAL_TIMEOUT", "30s"),
            ("ETCDCTL_COMMAND_TIMEOUT", "60s"),
        ])
        .stdin(Stdio::null())
        .process_group(0);
    let shell = Shell(RunningCommand::start(&mut bash));

    // The last command prints the URL of the web UI, and keeps running.
    let mut output = Vec::new();
    let url = loop {
        let line = shell.0.next_line();
        match line.strip_prefix("http://") {
            Some(url) => break url.to_owned(),
            None => output.push(line),
        }
    };
    assert!(output.iter().any(|line| line == "hello"), "{output:#?}");

    let (address, path) = url.split_at(url.find('/').unwrap());
    let status = http::request(
        address,
        "POST",
        &path.replace("/ui/", crate::ui::RECENT_PATH),
        "",
    )
    .json();
    assert_eq!(status["is_admin"], true, "{status}");
    assert_eq!(status["members"].as_array().unwrap().len(), 3, "{status}");

    // The guide's claims about who is kept out.
    let read_as = |name: &str, key: &str| {
        let mut command = Command::new(metastorectl());
        command.current_dir(dir.path().join("pki"));
        command.arg(format!("--endpoints=https://127.0.0.1:{client_port}"));
        command.args([
            "--cacert=client-ca.pem".to_owned(),
            format!("--cert={name}.pem"),
        ]);
        command
            .arg(format!("--key={name}-key.pem"))
            .args(["get", key]);
        command
    };
    let denied = read_as("app", "other")
        .arg("--command-timeout=60s")
        .output()
        .unwrap();
    assert!(
        super::combined_output(&denied).contains("permission denied"),
        "{denied:?}"
    );
    for name in ["a-peer", "a-server"] {
        let mut command = read_as(name, "app/greeting");
        let output = command.arg("--command-timeout=1s").output().unwrap();
        let text = super::combined_output(&output);
        assert!(
            !output.status.success() && !text.contains("permission denied"),
            "{name}: {text}"
        );
    }
}
