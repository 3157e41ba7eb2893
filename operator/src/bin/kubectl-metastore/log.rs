//! `log`: lists the changes to keys.

use std::process::ExitCode;

use clap::Args;

use crate::history::{Keys, read_history};
use crate::plugin::Plugin;

#[derive(Args)]
pub(crate) struct Options {
    #[command(flatten)]
    keys: Keys,
    /// Start time: an age such as 2h, a revision, or an RFC 3339 timestamp.
    #[arg(long)]
    since: Option<String>,
}

pub(crate) async fn run(plugin: &Plugin, options: Options) -> anyhow::Result<ExitCode> {
    let mut arguments = options.keys.arguments();
    if let Some(since) = options.since {
        arguments.push(format!("--since={since}"));
    }

    read_history(plugin, &options.keys.cluster, "log", arguments).await
}
