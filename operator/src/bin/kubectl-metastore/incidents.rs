//! `incidents`: lists deletions and bulk edits.

use std::process::ExitCode;

use clap::Args;

use crate::history::read_history;
use crate::plugin::Plugin;

#[derive(Args)]
pub(crate) struct Options {
    /// The cluster.
    cluster: String,
    /// Start time: an age such as 2h, a revision, or an RFC 3339 timestamp.
    #[arg(long)]
    since: Option<String>,
}

pub(crate) async fn run(plugin: &Plugin, options: Options) -> anyhow::Result<ExitCode> {
    let since = options.since.map(|since| format!("--since={since}"));
    read_history(plugin, &options.cluster, "incidents", since).await
}
