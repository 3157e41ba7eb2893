//! Because this integration test exists, `cargo test --workspace` builds the binary before the
//! system tests need it.

use std::process::Command;

#[test]
fn the_binary_prints_its_version() {
    for argument in ["version", "--version"] {
        let output = Command::new(env!("CARGO_BIN_EXE_metastoreutl"))
            .arg(argument)
            .output()
            .expect("the binary starts");
        assert!(output.status.success(), "{output:?}");
        let stdout = String::from_utf8_lossy(&output.stdout);
        assert!(stdout.contains(env!("CARGO_PKG_VERSION")), "{stdout}");
    }
}
