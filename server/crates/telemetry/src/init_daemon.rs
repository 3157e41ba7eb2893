//! Notifies the init daemon of readiness. etcd's systemd units use `Type=notify`, and systemd kills
//! a service that never reports ready.

use std::ffi::{OsStr, OsString};
use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};

const SOCKET_VARIABLE: &str = "NOTIFY_SOCKET";
const READY: &[u8] = b"READY=1";

/// Reports readiness to the init daemon, if there is one. As in etcd, a failure is only logged.
pub fn notify_ready() {
    tracing::info!("notifying init daemon");
    match notify(std::env::var_os(SOCKET_VARIABLE)) {
        Ok(()) => tracing::info!("successfully notified init daemon"),
        Err(error) => tracing::error!(%error, "failed to notify systemd for readiness"),
    }
}

fn notify(socket: Option<OsString>) -> io::Result<()> {
    let Some(socket) = socket.filter(|socket| !socket.is_empty()) else {
        return Ok(());
    };
    UnixDatagram::unbound()?.send_to_addr(READY, &address(&socket)?)?;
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
        notify(Some(variable)).expect("the socket has a listener");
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
        notify(None).expect("there is no daemon");
        notify(Some(OsString::new())).expect("there is no daemon");
        notify(Some("/no/listener/here".into())).expect_err("there is no listener");
    }
}
