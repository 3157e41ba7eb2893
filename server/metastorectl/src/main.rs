//! metastorectl: the command-line client of MetaStore and etcd.
//!
//! It has the commands, flags and output formats of etcdctl 3.7, so scripts only have to change the
//! binary's name. It uses only the server's public API.
//!
//! ```text
//! arguments ─► flags ─► commands ─► client ─► server
//!                          └─► output ─► standard output
//! ```

mod client;
mod commands;
mod failure;
mod flags;
mod keys;
mod output;
mod progress;
mod quote;
mod terminal;
mod watch;

use std::process::ExitCode;

use tracing_subscriber::filter::Targets;
use tracing_subscriber::prelude::*;

fn main() -> ExitCode {
    #[cfg(all(target_env = "gnu", target_feature = "crt-static"))]
    use_built_in_resolvers();
    show_pem_warnings();
    let arguments: Vec<_> = std::env::args_os().skip(1).collect();
    match commands::run(&arguments) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            if !failure.message.is_empty() {
                eprintln!("Error: {}", failure.message);
            }
            if let Some(hint) = failure.hint() {
                eprintln!("Hint: {hint}");
            }
            ExitCode::from(failure.code)
        }
    }
}

/// Prints the warnings about damaged PEM blocks. The libraries' other log lines are for servers.
fn show_pem_warnings() {
    let target = metastore_certificates::pem::LOG_TARGET;
    let layer = tracing_subscriber::fmt::layer()
        .with_writer(std::io::stderr)
        .with_ansi(false)
        .with_target(false)
        .without_time();
    tracing_subscriber::registry()
        .with(layer)
        .with(Targets::new().with_target(target, tracing::Level::WARN))
        .init();
}

/// Resolves names through `/etc/hosts` and DNS only, like etcdctl. A static glibc would otherwise
/// load the host's NSS modules, which can crash it if they belong to another version of glibc.
#[cfg(all(target_env = "gnu", target_feature = "crt-static"))]
#[allow(unsafe_code)]
fn use_built_in_resolvers() {
    use std::ffi::{c_char, c_int};
    unsafe extern "C" {
        fn __nss_configure_lookup(database: *const c_char, services: *const c_char) -> c_int;
    }
    // SAFETY: both strings are static and end with a zero byte, and no other thread is running yet.
    unsafe { __nss_configure_lookup(c"hosts".as_ptr(), c"files dns".as_ptr()) };
}
