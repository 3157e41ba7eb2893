//! Tests that cannot run on every machine: [`skip`] reports them, and [`enter_namespaces`] gives
//! them the privileges of root.

use std::io::Write;
use std::process::Command;

use crate::Binary;

/// Set for a test that runs in namespaces of its own.
const IN_NAMESPACES: &str = "METASTORE_TEST_IN_NAMESPACES";

/// Reports that the current test, or the rest of it, cannot run. The caller then returns.
///
/// # Panics
///
/// If the variable `CI` is set, because CI must run every test.
#[track_caller]
pub fn skip(reason: &str) {
    let is_ci = std::env::var_os("CI").is_some_and(|value| !value.is_empty());
    assert!(
        !is_ci,
        "this test cannot run, and CI must not skip it: {reason}"
    );

    // Unlike `eprintln!`, a direct write is not captured by the test runner.
    let line = format!("SKIPPED {}: {}\n", test_name(), reason.trim());
    std::io::stderr()
        .write_all(line.as_bytes())
        .expect("stderr is writable");
}

/// What a test needs to change without affecting the machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Namespaces {
    /// The mounts.
    Mount,
    /// The mounts and the network, which has only the loopback interface. Install any external
    /// tools first.
    MountAndNetwork,
}

/// Returns true if the current test is running as root in namespaces of its own. Otherwise runs the
/// test again from its start in such a process, and returns false: the caller then returns. A user
/// other than root needs user namespaces for this; without them, the test is [skipped](skip).
///
/// # Panics
///
/// If the test fails in the namespaces.
#[must_use]
pub fn enter_namespaces(namespaces: Namespaces) -> bool {
    if std::env::var_os(IN_NAMESPACES).is_some() {
        return true;
    }

    let unshare = || {
        let mut command = Command::new("unshare");
        if !rustix::process::geteuid().is_root() {
            command.arg("--map-root-user");
        }
        command.arg("--mount");
        if namespaces == Namespaces::MountAndNetwork {
            command.args([
                "--net",
                "sh",
                "-c",
                "ip link set lo up && exec \"$@\"",
                "sh",
            ]);
        }
        command
    };
    let problem = match unshare().arg("true").output() {
        Ok(probe) if probe.status.success() => None,
        Ok(probe) => Some(String::from_utf8_lossy(&probe.stderr).into_owned()),
        Err(error) => Some(format!("cannot run unshare: {error}")),
    };
    if let Some(problem) = problem {
        skip(&format!("it needs root or user namespaces: {problem}"));
        return false;
    }

    let output = unshare()
        .arg(std::env::current_exe().expect("the running test has a path"))
        .args(["--include-ignored", "--exact", &test_name()])
        .env(IN_NAMESPACES, "1")
        .env("METASTORE_BIN", Binary::MetaStore.path())
        .stderr(std::process::Stdio::inherit())
        .output()
        .expect("unshare has just run");
    let report = String::from_utf8_lossy(&output.stdout);
    assert!(
        output.status.success() && report.contains(" 1 passed;"),
        "the test did not pass in its namespaces:\n{report}"
    );
    false
}

/// Replaces a file such as `/etc/hosts` for the current test. Call [`enter_namespaces`] first.
///
/// # Panics
///
/// Outside the namespaces, or if the mount fails.
pub fn replace_system_file(path: &str, content: &str) {
    assert!(
        std::env::var_os(IN_NAMESPACES).is_some(),
        "this would change {path} for the machine"
    );
    let mut file = tempfile::NamedTempFile::new().expect("the temporary directory is writable");
    file.write_all(content.as_bytes())
        .expect("the temporary file is writable");

    let output = Command::new("mount")
        .arg("--bind")
        .arg(file.path())
        .arg(path)
        .output();
    assert!(
        output.as_ref().is_ok_and(|output| output.status.success()),
        "{path}: {output:?}"
    );
}

/// The test runner names each test's thread after the test.
fn test_name() -> String {
    std::thread::current()
        .name()
        .expect("this is the test's own thread")
        .to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_skip_is_visible_and_fails_in_ci() {
        const IS_CHILD: &str = "METASTORE_TEST_SKIPS";
        if std::env::var_os(IS_CHILD).is_some() {
            return skip("a reason");
        }
        let run = |ci| {
            let mut command = Command::new(std::env::current_exe().unwrap());
            command
                .args(["--exact", &test_name()])
                .env(IS_CHILD, "1")
                .env("CI", ci);
            command.output().unwrap()
        };

        let output = run("");
        assert!(output.status.success(), "{output:?}");
        let expected = format!("SKIPPED {}: a reason\n", test_name());
        assert_eq!(String::from_utf8_lossy(&output.stderr), expected);
        assert!(!run("true").status.success());
    }
}
