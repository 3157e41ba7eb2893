//! Ends the process.

use metastore_telemetry::log;

/// Logs why the member cannot continue, and exits with status 1.
pub fn exit_with_error(error: &str) -> ! {
    let fields = [("error", error.into())];
    log::record(log::Level::Fatal, log::here!(), "member exited", &fields);
    exit(1)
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
