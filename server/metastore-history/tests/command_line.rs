//! Because this integration test exists, `cargo test --workspace` builds the binary before the
//! system tests need it.

use std::process::Command;

#[test]
fn a_mistyped_command_fails_with_a_suggestion() {
    let output = Command::new(env!("CARGO_BIN_EXE_metastore-history"))
        .arg("incidnets")
        .output()
        .expect("spawn failed");
    assert_eq!(output.status.code(), Some(2));
    assert!(
        String::from_utf8_lossy(&output.stderr).contains("'incidents'"),
        "{output:?}"
    );
}

#[test]
fn the_binary_prints_its_version() {
    let output = Command::new(env!("CARGO_BIN_EXE_metastore-history"))
        .arg("--version")
        .output()
        .expect("spawn failed");
    assert!(output.status.success(), "{output:?}");
    let stdout = String::from_utf8_lossy(&output.stdout);
    assert!(stdout.contains(env!("CARGO_PKG_VERSION")), "{stdout}");
}

#[test]
fn completion_does_not_panic_if_its_reader_has_gone() {
    let (reader, writer) = std::io::pipe().expect("no pipe");
    drop(reader);
    let output = Command::new(env!("CARGO_BIN_EXE_metastore-history"))
        .args(["completion", "bash"])
        .stdout(writer)
        .output()
        .expect("spawn failed");
    assert!(output.status.success(), "{output:?}");
}
