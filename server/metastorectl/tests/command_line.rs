//! Commands that need no server. These tests also make `cargo test` build the binary for the system
//! tests.

use std::process::Command;

/// Returns the exit code, stdout and stderr.
fn run(line: &str) -> (Option<i32>, String, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_metastorectl"));
    let output = command
        .args(line.split(' '))
        .output()
        .expect("the binary starts");
    let text = |bytes| String::from_utf8(bytes).expect("the output is UTF-8");
    (
        output.status.code(),
        text(output.stdout),
        text(output.stderr),
    )
}

#[test]
fn the_binary_prints_its_version() {
    for line in ["version", "--version"] {
        let (code, stdout, _) = run(line);
        assert_eq!(code, Some(0), "{line}");
        assert!(stdout.contains(env!("CARGO_PKG_VERSION")), "{stdout}");
    }
}

#[test]
fn a_mistyped_command_line_fails_with_a_hint() {
    for (line, hint) in [
        (
            "snapshot restore backup.db --data-dir x",
            "`metastoreutl snapshot restore`",
        ),
        (
            "snapshot status backup.db",
            "`metastoreutl snapshot status`",
        ),
        ("defrag --data-dir x", "metastoreutl"),
        ("member delete abc --foo", "`metastorectl member --help`"),
        ("member -- list", "metastorectl member"),
        ("member lsit", "`metastorectl member list`"),
        ("gte key", "`metastorectl get`"),
        ("get key --prefx", "--prefix?"),
        ("get key --command-timeout=5", "a duration with a unit"),
    ] {
        let (code, stdout, stderr) = run(line);
        assert_eq!((code, stdout.as_str()), (Some(1), ""), "{line}");
        let found = stderr.lines().find_map(|line| line.strip_prefix("Hint: "));
        assert!(
            found.is_some_and(|found| found.contains(hint)),
            "{line}: {stderr}"
        );
    }
}
