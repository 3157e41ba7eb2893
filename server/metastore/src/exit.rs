//! Ends the process.

use metastore_telemetry::log;

/// The exit status if a listen address is in use: `EX_CONFIG`. The systemd unit does not restart
/// the member after it, because the member would get etcd's port at etcd's next restart.
pub const ADDRESS_IN_USE: i32 = 78;

/// Logs why the member cannot continue, and exits with status 1.
pub fn exit_with_error(error: &str) -> ! {
    exit_with_status(error, 1)
}

/// Logs why the member cannot continue, and exits with `status`.
pub fn exit_with_status(error: &str, status: i32) -> ! {
    let fields = [("error", error.into())];
    log::record(log::Level::Fatal, log::here!(), "member exited", &fields);
    exit(status)
}

/// Exits without running C++ static destructors, which would crash threads that are still reading
/// the store.
pub fn exit(status: i32) -> ! {
    log::flush();
    // SAFETY: `_exit` takes an integer and does not return.
    #[allow(unsafe_code)]
    unsafe {
        libc::_exit(status)
    }
}
