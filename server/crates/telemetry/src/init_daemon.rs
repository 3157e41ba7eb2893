//! Notifies the init daemon of readiness. etcd's systemd units use `Type=notify`, and systemd kills
//! a service that never reports ready.

use std::ffi::{OsStr, OsString};
use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

const SOCKET_VARIABLE: &str = "NOTIFY_SOCKET";
const READY: &[u8] = b"READY=1";
/// Added to each extension of the startup timeout. It is enough for a long `fsync`.
const TIMEOUT_MARGIN: Duration = Duration::from_secs(5 * 60);
/// A starting member makes progress if it reads or writes this many bytes in this interval. That is
/// far more than it logs while it waits for a quorum.
const PROGRESS_BYTES: u64 = 1 << 20;
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

static IS_READY: AtomicBool = AtomicBool::new(false);

/// Until [`notify_ready`] is called, asks the init daemon for more time whenever the process has
/// been busy with its files. Importing or receiving a large store can take longer than any
/// `TimeoutStartSec=`, and would begin again after each kill. A member that only waits, for example
/// for a quorum, still times out.
pub fn extend_timeout_while_starting() {
    if std::env::var_os(SOCKET_VARIABLE).is_none() {
        return;
    }

    let report_progress = || {
        let mut bytes_before = file_io_bytes()?;
        loop {
            thread::sleep(PROGRESS_INTERVAL);
            if IS_READY.load(Ordering::Relaxed) {
                return Ok(());
            }

            let bytes = file_io_bytes()?;
            if bytes - bytes_before >= PROGRESS_BYTES {
                extend_timeout(PROGRESS_INTERVAL);
            }
            bytes_before = bytes;
        }
    };
    let warn =
        |error: io::Error| tracing::warn!(%error, "cannot report startup progress to systemd");
    let thread = thread::Builder::new().name("init-daemon".to_owned());
    if let Err(error) = thread.spawn(move || report_progress().unwrap_or_else(warn)) {
        warn(error);
    }
}

/// Tells the init daemon, if there is one, that the start needs at least this much more time.
pub fn extend_timeout(needed: Duration) {
    let message = format!(
        "EXTEND_TIMEOUT_USEC={}",
        (needed + TIMEOUT_MARGIN).as_micros()
    );
    if let Err(error) = notify(std::env::var_os(SOCKET_VARIABLE), message.as_bytes()) {
        tracing::warn!(%error, "cannot ask systemd for more time to start");
    }
}

/// How many bytes this process has read and written, including those in the page cache.
fn file_io_bytes() -> io::Result<u64> {
    let counters = std::fs::read_to_string("/proc/self/io")?;
    let counters = counters.lines().filter_map(|line| line.split_once(": "));
    counters
        .filter(|(name, _)| matches!(*name, "rchar" | "wchar"))
        .map(|(_, bytes)| bytes.parse::<u64>().map_err(io::Error::other))
        .sum()
}

/// Reports readiness to the init daemon, if there is one. As in etcd, a failure is only logged.
pub fn notify_ready() {
    IS_READY.store(true, Ordering::Relaxed);
    tracing::info!("notifying init daemon");
    match notify(std::env::var_os(SOCKET_VARIABLE), READY) {
        Ok(()) => tracing::info!("successfully notified init daemon"),
        Err(error) => tracing::error!(%error, "failed to notify systemd for readiness"),
    }
}

fn notify(socket: Option<OsString>, message: &[u8]) -> io::Result<()> {
    let Some(socket) = socket.filter(|socket| !socket.is_empty()) else {
        return Ok(());
    };
    UnixDatagram::unbound()?.send_to_addr(message, &address(&socket)?)?;
    Ok(())
}

/// A socket path, or an abstract name after an `@`.
fn address(socket: &OsStr) -> io::Result<SocketAddr> {
    match socket.as_bytes().strip_prefix(b"@") {
        Some(name) => SocketAddr::from_abstract_name(name),
        None => SocketAddr::from_pathname(socket),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn assert_notified(address: &SocketAddr, variable: OsString) {
        let daemon = UnixDatagram::bind_addr(address).expect("the name is free");
        notify(Some(variable), READY).expect("the socket has a listener");
        let mut received = [0; 100];
        let length = daemon.recv(&mut received).expect("a message is queued");
        assert_eq!(&received[..length], READY);
    }

    #[test]
    fn the_daemon_is_notified_at_a_path_or_an_abstract_name() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let path = directory.path().join("notify");
        let address = SocketAddr::from_pathname(&path).expect("a short path");
        assert_notified(&address, path.into());

        let name = format!("metastore-test-{}", std::process::id());
        let address = SocketAddr::from_abstract_name(&name).expect("a short name");
        assert_notified(&address, format!("@{name}").into());
    }

    #[test]
    fn notify_is_a_no_op_without_a_socket() {
        notify(None, READY).expect("there is no daemon");
        notify(Some(OsString::new()), READY).expect("there is no daemon");
        notify(Some("/no/listener/here".into()), READY).expect_err("there is no listener");
    }
}
