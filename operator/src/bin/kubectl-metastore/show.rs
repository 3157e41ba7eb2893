//! `show`: prints past values.

use std::process::ExitCode;

use clap::Args;

use crate::history::{Keys, read_history};
use crate::plugin::Plugin;

#[derive(Args)]
pub(crate) struct Options {
    #[command(flatten)]
    keys: Keys,
    /// Point in time: a revision, an RFC 3339 timestamp, or an age such as 2h. Default: just
    /// before the last deletion or edit.
    #[arg(long)]
    at: Option<String>,
    /// Also print Secrets, with their contents.
    #[arg(long)]
    show_secrets: bool,
    /// Further flags for `metastore-history show`. `-- --help` lists them.
    #[arg(last = true)]
    flags: Vec<String>,
}

pub(crate) async fn run(plugin: &Plugin, options: Options) -> anyhow::Result<ExitCode> {
    let mut arguments = options.keys.arguments();
    if let Some(at) = options.at {
        arguments.push(format!("--at={at}"));
    }
    if options.show_secrets {
        arguments.push("--show-secrets".to_owned());
    }
    arguments.extend(options.flags);

    read_history(plugin, &options.keys.cluster, "show", arguments).await
}
