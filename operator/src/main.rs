//! `metastore-operator`: manages MetaStore clusters on Kubernetes.
//!
//! * `run` (default): the controllers.
//! * `agent …`: runs in Jobs and init containers to back up, verify, delete, restore or undo.
//! * `plan`: prints the next action for a cluster, and the reason for it.

use std::process::ExitCode;

use clap::Parser;
use metastore_operator::settings::{AgentCommand, Command, Settings};
use metastore_operator::{agent, format_error_chain, manager};
use tokio::signal::unix::{SignalKind, signal};

fn main() -> ExitCode {
    let settings = Settings::parse();
    // Use one crypto provider for the whole process. This only fails if one is already installed.
    let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
    manager::init_logging(settings.log_format);

    let runtime = match tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
    {
        Ok(runtime) => runtime,
        Err(error) => {
            tracing::error!(%error, "failed to start the async runtime");
            return ExitCode::FAILURE;
        }
    };

    let outcome = runtime.block_on(async {
        match &settings.command {
            Some(Command::Agent {
                operation: AgentCommand::Backup,
            }) => back_up().await,
            Some(Command::Agent { operation }) => agent::run(*operation).await,
            Some(Command::Plan {
                namespace,
                name,
                spec,
            }) => {
                metastore_operator::table::exit_when_output_is_closed();
                let client = kube::Client::try_default().await?;
                manager::plan(client, &settings, namespace, name, spec.as_deref()).await
            }
            Some(Command::Run) | None => manager::run(&settings).await,
        }
    });

    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        // Print plain text, since this is shown by `kubectl metastore plan`.
        Err(error) if matches!(settings.command, Some(Command::Plan { .. })) => {
            eprintln!("error: {}", format_error_chain(&error));
            ExitCode::FAILURE
        }
        Err(error) => {
            tracing::error!(error = format!("{error:#}"), "exiting after a fatal error");
            ExitCode::FAILURE
        }
    }
}

/// Runs the agent's backup. If the Pod is evicted, aborts the upload before it returns.
async fn back_up() -> anyhow::Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let outcome = tokio::select! {
        outcome = agent::run(AgentCommand::Backup) => Some(outcome),
        _ = terminate.recv() => None,
        _ = interrupt.recv() => None,
    };
    metastore_object_stores::wait_for_uploads().await;
    outcome.unwrap_or_else(|| Err(anyhow::anyhow!("a signal stopped the backup")))
}
