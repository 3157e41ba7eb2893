//! The agent's commands that run `metastore-history`: export, test restore and undo.

use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context as _, anyhow};
use k8s_openapi::jiff::Timestamp;
use metastore_lineage::store::ARCHIVE_DIRECTORY;
use metastore_operator_api::UndoStatus;
use metastore_operator_core::{BackupReport, VerifyReport};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncBufReadExt as _, BufReader};

use super::{AgentSettings, MAX_MESSAGE_BYTES, connect, path_str, restore_and_compare};

/// How long a test restore waits for the current revision to be archived: twice the maximum upload
/// interval.
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(120);
const UPLOAD_RETRY_DELAY: Duration = Duration::from_secs(3);

/// Output of `export`.
#[derive(Deserialize)]
pub(super) struct Exported {
    pub(super) revision: i64,
    pub(super) timeline: u32,
}

impl Exported {
    pub(super) fn report(&self) -> BackupReport {
        BackupReport {
            revision: self.revision,
            ..BackupReport::default()
        }
    }
}

/// Output of `status`.
#[derive(Deserialize)]
struct Status {
    until: Timestamp,
    revision: i64,
}

/// Returns the flags that select the archive in the directory `<namespace>/<cluster>`.
fn archive_flags(settings: &AgentSettings, directory: &str) -> Vec<String> {
    let from = format!(
        "--from={}/{directory}/{ARCHIVE_DIRECTORY}",
        settings.store_url
    );
    let key = settings.key_file.iter();
    let key = key.map(|file| format!("--age-key-file={}", file.display()));
    key.chain([from]).collect()
}

/// Returns the time and the revision at which a timeline ends.
pub(super) async fn timeline_end(
    settings: &AgentSettings,
    directory: &str,
    timeline: u32,
) -> anyhow::Result<(Timestamp, i64)> {
    let mut flags = archive_flags(settings, directory);
    flags.push(format!("--timeline={timeline}"));
    let status: Status = run(settings, "status", &flags).await?;
    Ok((status.until, status.revision))
}

/// Exports a snapshot from the archive in a directory. `flags` select the restore point.
pub(super) async fn export_from(
    settings: &AgentSettings,
    directory: &str,
    flags: &[String],
    target: &Path,
) -> anyhow::Result<Exported> {
    let flags = [&archive_flags(settings, directory), flags].concat();
    export(settings, &flags, target).await
}

async fn export(
    settings: &AgentSettings,
    flags: &[String],
    target: &Path,
) -> anyhow::Result<Exported> {
    // A restarted container may find the file from its previous attempt.
    let _ = std::fs::remove_file(target);
    let arguments = [flags, &[path_str(target)?.to_owned()]].concat();
    run(settings, "export", &arguments).await
}

/// Restores the cluster's current revision from the archive and compares it with the live data.
pub(super) async fn verify(settings: &AgentSettings) -> anyhow::Result<VerifyReport> {
    let client = connect(settings).await?;
    let cluster_id = client.status().await?.0.cluster_id;
    let live = client.hash_kv(0).await?;
    let file = settings.scratch_directory.join("snapshot.db");
    let mut flags = settings.history_flags.clone();
    flags.extend([
        format!("--cluster-id={cluster_id:x}"),
        format!("--at={}", live.revision),
        format!("--compact-revision={}", live.compact_revision.max(0)),
    ]);
    let started = Instant::now();
    let mut report = loop {
        match export(settings, &flags, &file).await {
            Err(_) if started.elapsed() < UPLOAD_TIMEOUT => {
                tokio::time::sleep(UPLOAD_RETRY_DELAY).await
            }
            outcome => break outcome?.report(),
        }
    };
    report.hash_kv = Some(live.hash);
    report.compact_revision = Some(live.compact_revision);
    restore_and_compare(settings, &file, &report).await
}

/// Runs an undo and returns its report, truncated to fit in a termination message.
pub(super) async fn undo(settings: &AgentSettings) -> anyhow::Result<String> {
    // Wait until the network policies admit this Pod.
    connect(settings).await?;
    let mut report: UndoStatus = run(settings, "undo", &settings.history_flags).await?;
    let full_text = report.text.clone();
    let mut lines: Vec<_> = full_text.lines().collect();
    loop {
        let message = serde_json::to_string(&report)?;
        if message.len() <= MAX_MESSAGE_BYTES {
            return Ok(message);
        }
        // Drop lines from the middle: the plan is at the start and the outcome at the end.
        lines.remove(lines.len() / 2);
        let (first, last) = lines.split_at(lines.len().div_ceil(2));
        report.text = [
            first,
            &["  … see the Job's log for the omitted lines"],
            last,
        ]
        .concat()
        .join("\n");
    }
}

/// Runs `metastore-history` and parses its JSON output, ignoring the exit status: a partial undo
/// also prints a report.
async fn run<T: DeserializeOwned>(
    settings: &AgentSettings,
    command: &str,
    arguments: &[String],
) -> anyhow::Result<T> {
    let mut process = tokio::process::Command::new("metastore-history")
        .args([command, "--write-out=json", "--scratch-dir"])
        .arg(&settings.scratch_directory)
        .args(arguments)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .context("failed to run metastore-history")?;

    let mut lines =
        BufReader::new(process.stderr.take().context("stderr was not captured")?).lines();
    // Log line by line, so that an interrupted undo still leaves its plan in the log.
    let log = async {
        let mut log = String::new();
        while let Some(line) = lines.next_line().await? {
            tracing::info!(command, "{line}");
            log = log + &line + "\n";
        }
        Ok(log)
    };
    let (output, log) = tokio::try_join!(process.wait_with_output(), log)?;

    serde_json::from_slice(&output.stdout).map_err(|_| match log.rsplit_once("Error: ") {
        Some((_, error)) => anyhow!("{}", error.trim()),
        None => anyhow!(
            "metastore-history {command}: {}: {}",
            output.status,
            log.trim()
        ),
    })
}
