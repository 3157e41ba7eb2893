//! Command-line handling for the proxy subcommands. As in etcd, they exit with 0 after printing
//! help and with 1 on any error.

use std::ffi::OsString;
use std::fmt::Display;
use std::process::ExitCode;

use clap::Parser;
use metastore_cli::command_line::{Subcommands, parse};

/// Parses the arguments, which begin with `gateway` or `grpc-proxy`, and calls `start`. Prints the
/// help instead if `extract_options` returns `None`, which means that the `start` subcommand is
/// missing.
pub fn run<C: Parser, O, E: Display>(
    arguments: impl IntoIterator<Item = OsString>,
    extract_options: impl FnOnce(C) -> Option<O>,
    start: impl FnOnce(O) -> Result<(), E>,
) -> ExitCode {
    let arguments: Vec<_> = arguments.into_iter().skip(1).collect();
    let command_line = match parse::<C>(&arguments, Subcommands::Exact) {
        Ok(command_line) => command_line,
        Err(error) => {
            // Nothing can be reported if the output is closed.
            let _ = error.print();
            return if error.use_stderr() {
                ExitCode::FAILURE
            } else {
                ExitCode::SUCCESS
            };
        }
    };
    let Some(options) = extract_options(command_line) else {
        let _ = C::command().print_help();
        return ExitCode::SUCCESS;
    };

    let outcome = start(options);
    metastore_telemetry::log::flush();
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}
