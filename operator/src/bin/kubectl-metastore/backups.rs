//! `backups`: lists the backups in a bucket.

use std::process::ExitCode;

use clap::Args;
use metastore_operator::{backup_store, format_error_chain, table};

use crate::bucket::open_store;
use crate::plugin::Plugin;

#[derive(Args)]
pub(crate) struct Options {
    /// The MetaStoreBackupStore.
    store: String,
    /// List only the backups of this cluster, as NAMESPACE/NAME.
    #[arg(long)]
    cluster: Option<String>,
    /// The URL at which this machine reaches the bucket. Default: the store's endpoint. For safety,
    /// this machine's own credentials are never sent to a custom endpoint unless you pass it here.
    #[arg(long)]
    endpoint: Option<String>,
}

/// Prints the backups in a bucket. Exits with 1 if some manifests are unreadable.
pub(crate) async fn run(plugin: &Plugin, options: Options) -> anyhow::Result<ExitCode> {
    let name = &options.store;
    let store = open_store(plugin, name, options.endpoint.as_deref()).await?;
    let clusters = match options.cluster {
        Some(cluster) => vec![cluster],
        None => backup_store::list_clusters(&*store).await?,
    };

    let mut backups = Vec::new();
    let mut code = ExitCode::SUCCESS;
    let mut has_archive = false;
    for cluster in clusters {
        if backup_store::has_archive(&*store, &cluster).await? {
            has_archive = true;
            eprintln!(
                "Note: {cluster} has a history archive, which is probably newer than any backup. \
                 Restore it with bootstrap.restore.source.history."
            );
        }
        for backup in backup_store::list_backups(&*store, &cluster).await? {
            match backup {
                Ok(backup) => backups.push(backup),
                Err(error) => {
                    eprintln!("error: {}", format_error_chain(&error));
                    code = ExitCode::FAILURE;
                }
            }
        }
    }
    if backups.is_empty() {
        let advice = if has_archive {
            ""
        } else {
            " Check its bucket and prefix."
        };
        eprintln!("No backup found in {name}.{advice}");
        return Ok(code);
    }

    backups.sort_by_key(|backup| backup.taken_at);
    let rows = backups.into_iter().map(|backup| {
        let manifest = backup.manifest;
        [
            backup.artifact,
            format!("{:.0}", backup.taken_at),
            manifest.report.revision.to_string(),
            manifest.report.size_bytes.to_string(),
            manifest.is_verified.to_string(),
            manifest
                .origin
                .schedule
                .unwrap_or_else(|| "<none>".to_owned()),
        ]
    });
    print!(
        "{}",
        table::format(
            [
                "ARTIFACT", "TAKEN", "REVISION", "BYTES", "VERIFIED", "SCHEDULE"
            ],
            rows
        )
    );
    Ok(code)
}
