//! metastorectl: the command-line client of MetaStore and etcd.
//!
//! It has the commands, flags and output formats of etcdctl 3.7, so scripts only have to change the binary's name. It
//! uses only the server's public API.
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

fn main() -> ExitCode {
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
