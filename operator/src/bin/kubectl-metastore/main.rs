//! The `kubectl metastore` plugin for day-to-day cluster operations. Install it in your PATH.

mod backup;
mod backups;
mod bucket;
mod credentials;
mod history;
mod incidents;
mod log;
mod plan;
mod plugin;
mod proxy;
mod restart;
mod restore;
mod restore_source;
mod rollout;
mod shell;
mod show;
mod status;
mod task;
mod ui;
mod undo;

use std::process::ExitCode;

use clap::{Parser, Subcommand};
use metastore_operator::format_error_chain;

use crate::plugin::{Connection, Plugin};

/// Show, back up, restore and maintain MetaStore clusters.
#[derive(Parser)]
#[command(name = "kubectl-metastore", bin_name = "kubectl metastore", version)]
struct Arguments {
    #[command(flatten)]
    connection: Connection,
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Subcommand)]
enum Verb {
    /// Show a cluster's conditions and members, or list all clusters.
    Status(status::Options),
    /// Show what the operator would do next for a cluster, and why. Changes nothing.
    Plan(plan::Options),
    /// Back up a cluster now. No retention policy deletes this backup.
    Backup(backup::Options),
    /// List the backups in a bucket, oldest first, and the times that its archives cover. The
    /// MetaStoreCluster need not exist, but this machine must be able to reach the bucket.
    Backups(backups::Options),
    /// Restore a backup in place or into a new cluster, or restore a point in time in place.
    Restore(restore::Options),
    /// List recent deletions and bulk edits, newest first. If the cluster does not set
    /// spec.history, metastore-history must be in your PATH.
    Incidents(incidents::Options),
    /// Restore deleted keys to the running cluster after you confirm the plan. To restore
    /// Kubernetes objects, use `show` instead. Exits with status 3 if the plan omits some of the
    /// selected keys.
    Undo(undo::Options),
    /// Print past values of keys, and Kubernetes objects as manifests for `kubectl apply`. If the
    /// cluster does not set spec.history, metastore-history must be in your PATH.
    Show(show::Options),
    /// Show changes to keys, oldest first. If the cluster does not set spec.history,
    /// metastore-history must be in your PATH.
    Log(log::Options),
    /// Open a cluster's web UI in a browser, through a local proxy. Press Ctrl-C to disconnect.
    Ui(ui::Options),
    /// Run a shell or command with etcdctl and metastorectl configured for the cluster.
    Shell(shell::Options),
    /// Perform a rolling restart of all members, the leader last.
    Restart(restart::Options),
    #[command(flatten)]
    Task(task::Verb),
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    metastore_operator::table::exit_when_output_is_closed();
    let arguments = Arguments::parse();
    let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
    match run(arguments).await {
        Ok(code) => code,
        Err(error) => {
            eprintln!("error: {}", format_error_chain(&error));
            ExitCode::FAILURE
        }
    }
}

async fn run(arguments: Arguments) -> anyhow::Result<ExitCode> {
    let plugin = &Plugin::connect(arguments.connection).await?;
    let success = |()| ExitCode::SUCCESS;
    match arguments.verb {
        Verb::Status(options) => status::run(plugin, options).await,
        Verb::Plan(options) => plan::run(plugin, options).await,
        Verb::Backup(options) => backup::run(plugin, options).await.map(success),
        Verb::Backups(options) => backups::run(plugin, options).await,
        Verb::Restore(options) => restore::run(plugin, options).await.map(success),
        Verb::Incidents(options) => incidents::run(plugin, options).await,
        Verb::Undo(options) => undo::run(plugin, options).await,
        Verb::Show(options) => show::run(plugin, options).await,
        Verb::Log(options) => log::run(plugin, options).await,
        Verb::Ui(options) => ui::run(plugin, options).await.map(success),
        Verb::Shell(options) => shell::run(plugin, options).await,
        Verb::Restart(options) => restart::run(plugin, options).await.map(success),
        Verb::Task(verb) => task::run(plugin, verb).await.map(success),
    }
}
