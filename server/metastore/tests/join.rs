//! Joining a cluster whose members do not respond.

use std::io;
use std::net::TcpListener;
use std::process::Command;

#[test]
#[ignore = "slow"]
fn joining_member_retries_timeouts_and_refusals_for_a_limited_time() -> io::Result<()> {
    let peer = TcpListener::bind("127.0.0.1:0")?;
    let cluster = format!(
        "default=http://localhost:2380,peer=http://{}",
        peer.local_addr()?
    );
    // Leaves the first connection open without a response, and refuses later ones.
    let _connection = std::thread::spawn(move || peer.accept());

    let directory = tempfile::tempdir()?;
    let output = Command::new(env!("CARGO_BIN_EXE_metastore"))
        .args([
            "--initial-cluster-state=existing",
            "--initial-cluster",
            &cluster,
        ])
        .args([
            "--listen-peer-urls=http://127.0.0.1:0",
            "--listen-client-urls=http://127.0.0.1:0",
        ])
        .arg("--advertise-client-urls=http://127.0.0.1:1")
        .current_dir(directory.path())
        .output()?;

    let log = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && log.contains("refused"), "{log}");
    let retries = log
        .lines()
        .filter(|line| line.contains("cluster; retrying"));
    let refusals: Vec<_> = retries.map(|line| line.contains("refused")).collect();
    assert!(refusals.starts_with(&[false, true, true]), "{log}");
    Ok(())
}
