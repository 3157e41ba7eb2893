//! Runs the commands of the tutorials. `tests/e2e/quick-start` runs the one for Kubernetes.

#![allow(clippy::unwrap_used)]

use std::collections::HashMap;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use metastore_tests::binaries::metastorectl;
use metastore_tests::member::free_port;
use metastore_tests::{Binary, scaled_timeout};

const TIMEOUT: Duration = Duration::from_secs(120);
const HOST: &str = "127.0.0.1:";

/// Stops the servers that a failed script has left running, and shows their logs.
const PRELUDE: &str = r#"
trap 'kill -KILL $(jobs -p) 2>/dev/null || true; find "$TMPDIR" -maxdepth 2 -name "*.log" -exec tail -n 40 {} + >&2' EXIT
"#;

/// Replaces each port on the loopback address with a free one.
fn with_free_ports(script: &str) -> String {
    let mut ports = HashMap::new();
    let mut parts = script.split(HOST);
    let mut result = parts.next().unwrap().to_owned();

    for part in parts {
        let rest = part.trim_start_matches(|c: char| c.is_ascii_digit());
        let original = part.strip_suffix(rest).unwrap();
        let port: u16 = *ports.entry(original).or_insert_with(free_port);
        result.extend([HOST, port.to_string().as_str(), rest]);
    }
    result
}

/// Runs the `sh` blocks of a page in one shell, with `programs` in its `PATH`. Asserts that the
/// output contains the `expected` texts.
fn assert_tutorial_prints(page: &str, programs: &[PathBuf], expected: &[&str]) {
    let blocks = page
        .split("```sh\n")
        .skip(1)
        .map(|rest| rest.split_once("```").unwrap().0);
    let script = with_free_ports(&blocks.collect::<String>());

    let mut path: Vec<String> = programs
        .iter()
        .map(|program| program.parent().unwrap().display().to_string())
        .collect();
    path.push(std::env::var("PATH").unwrap());

    // At the deadline, `timeout` signals the whole process group, including the servers.
    let directory = tempfile::tempdir().unwrap();
    let output = Command::new("timeout")
        .arg("--kill-after=10")
        .arg(scaled_timeout(TIMEOUT).as_secs().to_string())
        .args(["bash", "-euo", "pipefail", "-c"])
        .arg(format!("{PRELUDE}{script}"))
        .current_dir(directory.path())
        .env_clear()
        .env("PATH", path.join(":"))
        .env("TMPDIR", directory.path())
        .env("ETCDCTL_DIAL_TIMEOUT", "30s")
        .env("ETCDCTL_COMMAND_TIMEOUT", "60s")
        .stdin(Stdio::null())
        .output()
        .unwrap();

    let stdout = String::from_utf8_lossy(&output.stdout);
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{stdout}\n{stderr}");
    for text in expected {
        assert!(stdout.contains(*text), "no {text:?} in {stdout}\n{stderr}");
    }
}

#[test]
fn the_self_healing_tutorial_works_as_written() {
    assert_tutorial_prints(
        include_str!("../../docs/tutorials/self-healing.md"),
        &[metastorectl()],
        &[
            "no corruption found",
            "The scrub failed, as it should.",
            "detected storage corruption",
            "confirmed storage corruption",
            "starting storage repair",
            "finished storage repair",
            "The value is intact.",
            "c/member/damaged-",
        ],
    );
}

#[test]
#[ignore = "needs external tools"]
fn the_tutorial_on_inspecting_etcd_works_as_written() {
    assert_tutorial_prints(
        include_str!("../../docs/tutorials/inspect-etcd.md"),
        &[Binary::Etcd.path(), metastorectl()],
        &["/shop/images/", "deleted 5 keys under /shop/prices/"],
    );
}
