//! `backups`: lists what can be restored from a bucket.

use std::process::ExitCode;

use clap::Args;
use k8s_openapi::jiff::Timestamp;
use metastore_lineage::Catalog;
use metastore_lineage::store::{TimelineSummary, incarnation_of, list_timelines, read_catalog};
use metastore_operator::{backup_store, format_error_chain, table};
use metastore_operator_core::StoredBackup;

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

/// Prints the backups in a bucket, and the times that its archives cover. Exits with 1 if some
/// manifests or records are unreadable.
pub(crate) async fn run(plugin: &Plugin, options: Options) -> anyhow::Result<ExitCode> {
    let name = &options.store;
    let store = open_store(plugin, name, options.endpoint.as_deref()).await?;
    let clusters = match options.cluster {
        Some(cluster) => vec![cluster],
        None => backup_store::list_clusters(&*store).await?,
    };

    let (mut backups, mut timelines, mut errors) = (Vec::new(), Vec::new(), Vec::new());
    for cluster in clusters {
        let catalog = read_catalog(&*store, &cluster, Timestamp::now().as_millisecond()).await;
        let catalog = catalog
            .map_err(|error| errors.push(error))
            .unwrap_or_default();
        if let Err(refusal) = catalog.choose(None) {
            eprintln!("Note: in {cluster}, {refusal}.");
        }

        for backup in backup_store::list_backups(&*store, &cluster).await? {
            match backup {
                Ok(backup) => backups.push((backup.taken_at, backup_row(backup, &catalog))),
                Err(error) => errors.push(error),
            }
        }
        let archive = list_timelines(&*store, &cluster).await?;
        timelines.extend(
            archive
                .iter()
                .map(|it| timeline_row(&cluster, it, &catalog)),
        );
    }

    backups.sort();
    let mut tables = Vec::new();
    if !backups.is_empty() {
        let header = [
            "ARTIFACT", "TAKEN", "REVISION", "BYTES", "VERIFIED", "SCHEDULE", "NOTE",
        ];
        tables.push(table::format(header, backups.into_iter().map(|it| it.1)));
    }
    if !timelines.is_empty() {
        let header = ["HISTORY", "CLUSTER-ID", "FROM", "UNTIL", "NOTE"];
        tables.push(table::format(header, timelines));
    }
    print!("{}", tables.join("\n"));
    if tables.is_empty() {
        eprintln!("No backup found in {name}. Check its bucket and prefix.");
    }

    for error in &errors {
        eprintln!("error: {}", format_error_chain(error));
    }
    Ok(ExitCode::from(u8::from(!errors.is_empty())))
}

fn backup_row(backup: StoredBackup, catalog: &Catalog) -> [String; 7] {
    let manifest = backup.manifest;
    let is_replaced = catalog.is_replaced(incarnation_of(&backup.artifact));
    [
        backup.artifact,
        format!("{:.0}", backup.taken_at),
        manifest.report.revision.to_string(),
        manifest.report.size_bytes.to_string(),
        manifest.is_verified.to_string(),
        (manifest.origin.schedule).unwrap_or_else(|| "<none>".to_owned()),
        note(manifest.origin.is_safety_backup, is_replaced),
    ]
}

fn timeline_row(cluster: &str, timeline: &TimelineSummary, catalog: &Catalog) -> [String; 5] {
    let time = |time_ms| {
        format!(
            "{:.0}",
            Timestamp::from_millisecond(time_ms).unwrap_or_default()
        )
    };
    let id = &timeline.end.incarnation;
    [
        cluster.to_owned(),
        id.clone(),
        time(timeline.from_ms),
        time(timeline.end.time_ms),
        note(false, catalog.is_replaced(id)),
    ]
}

fn note(is_safety_backup: bool, is_replaced: bool) -> String {
    let notes = [
        (is_safety_backup, "safety-backup"),
        (is_replaced, "replaced"),
    ];
    let notes = notes.into_iter().filter(|it| it.0).map(|it| it.1);
    notes.collect::<Vec<_>>().join(",")
}
