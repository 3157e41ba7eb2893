//! Restores data into the volume of a cluster's first member, and records the restore.

use std::fs;
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use anyhow::{Context as _, anyhow, bail};
use k8s_openapi::jiff::Timestamp;
use metastore_lineage::store::write_record;
use metastore_lineage::{Catalog, Record, Restore, State, first_revision};

use super::source::{Catalogs, fetch};
use super::{AgentSettings, metastoreutl_output, open_store, path_str};
use crate::kubernetes::format_error_chain;

/// Holds the record beside the data directory, for a container that restarts after the restore.
const RECORD_FILE: &str = "restore.json";
/// Leaves room for the record in the termination message.
const MAX_WARNING_CHARS: usize = 300;

/// Restores into the data directory, unless it has data. Returns a message for people and, on a
/// second line, the record for the operator.
pub(super) async fn restore(settings: &AgentSettings) -> anyhow::Result<String> {
    let target = &settings.data_directory;
    let volume = target.parent().unwrap_or(target);
    let record_file = volume.join(RECORD_FILE);
    if fs::read_dir(target).is_ok_and(|mut entries| entries.next().is_some()) {
        return match fs::read(&record_file) {
            Ok(record) if settings.own_backups.is_some() => {
                publish(settings, &serde_json::from_slice(&record)?).await
            }
            _ => Ok("the volume already has data, so nothing is restored".into()),
        };
    }
    if config_value(settings, "initial-cluster-state")? != "new" {
        bail!("this member has lost its data and may no longer bootstrap a cluster; replace it");
    }

    let partial_dir = volume.join("restore.partial");
    let _ = fs::remove_dir_all(&partial_dir);
    let _ = fs::remove_file(&record_file);

    let file = settings.scratch_directory.join("snapshot.db");
    let catalogs = Catalogs::read(settings).await;
    let catalogs = catalogs.context("cannot read the backup store")?;
    let Some(fetched) = fetch(settings, &catalogs, &file).await? else {
        let directory = &settings.artifact;
        return Ok(format!(
            "{directory} has no backup: the cluster starts empty"
        ));
    };

    let state = &fetched.state;
    let revision = new_revision(settings, &catalogs, state);
    let id = import(settings, &file, &partial_dir, revision - state.revision).await;
    let _ = fs::remove_file(&file);
    let record = catalogs.own.record(Restore {
        id: &id.context("failed to restore the artifact")?,
        revision,
        state,
        line: fetched.line.as_ref(),
        stopped: settings.replaces.as_deref(),
    });

    write_private(&record_file, &serde_json::to_string(&record)?)?;
    let _ = fs::remove_dir(target);
    // A power failure must not undo the rename after the member has acknowledged writes.
    metastore_disk::durable_rename(&partial_dir, target)?;
    publish(settings, &record).await
}

fn config_value(settings: &AgentSettings, key: &str) -> anyhow::Result<String> {
    let config = fs::read_to_string(&settings.config_file)?;
    let line = config
        .lines()
        .find_map(|line| line.strip_prefix(&format!("{key}: ")))
        .ok_or_else(|| anyhow!("{} has no {key}", settings.config_file.display()))?;
    Ok(serde_json::from_str(line)?)
}

fn new_revision(settings: &AgentSettings, catalogs: &Catalogs, state: &State) -> i64 {
    if let Some(bump) = settings.bump_revision {
        return state.revision.saturating_add(bump);
    }
    let now_ms = Timestamp::now().as_millisecond();
    let stored = catalogs.other.iter().chain([&catalogs.own]);
    let known = stored.flat_map(Catalog::known_revisions).chain([
        (state.time_ms, state.revision),
        (now_ms, settings.min_revision),
    ]);
    first_revision(now_ms, known)
}

/// Turns a snapshot file into a data directory, and returns the new cluster's ID.
async fn import(
    settings: &AgentSettings,
    file: &Path,
    directory: &Path,
    bump: i64,
) -> anyhow::Result<String> {
    let initial_cluster = format!("{}={}", settings.name, settings.peer_url);
    let token = config_value(settings, "initial-cluster-token")?;
    let mut arguments = vec!["snapshot", "restore", path_str(file)?];
    arguments.extend(["--data-dir", path_str(directory)?]);
    arguments.extend(["--name", settings.name.as_str()]);
    arguments.extend(["--initial-cluster", initial_cluster.as_str()]);
    arguments.extend(["--initial-cluster-token", token.as_str()]);
    arguments.extend(["--initial-advertise-peer-urls", settings.peer_url.as_str()]);

    // Keep the backup's users, but give root this cluster's password, since the old one may be
    // lost.
    let password_file = settings.scratch_directory.join("password");
    let password_flag = format!("--root-password-file={}", path_str(&password_file)?);
    if settings.disable_auth {
        arguments.push("--disable-auth");
    } else if let Ok(password) = std::env::var("METASTORE_ROOT_PASSWORD") {
        write_private(&password_file, &password)?;
        arguments.push(&password_flag);
    }
    let bump_text = bump.to_string();
    if bump > 0 {
        arguments.extend(["--bump-revision", &bump_text, "--mark-compacted"]);
    }

    let output = metastoreutl_output(&arguments).await;
    let _ = fs::remove_file(&password_file);
    let log = String::from_utf8_lossy(&output?.stderr).into_owned();
    let mut fields = log.split_whitespace();
    let id = fields.find_map(|field| field.strip_prefix("cluster-id="));
    let id = id.context("metastoreutl has not logged the cluster ID")?;
    Ok(id.trim_matches('"').to_owned())
}

/// Writes the record to the store, and returns the termination message.
///
/// A store that is read-only or full must not prevent a recovery. The operator keeps the record,
/// and writes it before the cluster's first backup.
async fn publish(settings: &AgentSettings, record: &Record) -> anyhow::Result<String> {
    let State {
        revision, source, ..
    } = &record.restored_from;
    let mut message = format!("restored revision {revision} of {source}");
    let Some(directory) = &settings.own_backups else {
        return Ok(message);
    };

    let write = async { write_record(&*open_store(&settings.store)?, directory, record).await };
    if let Err(error) = write.await {
        let error = format_error_chain(&error).replace('\n', " ");
        message += ", but could not record that in the store: ";
        message.extend(error.chars().take(MAX_WARNING_CHARS));
    }
    Ok(format!("{message}\n{}", serde_json::to_string(record)?))
}

/// Durably writes a file that only its owner may read.
fn write_private(path: &Path, text: &str) -> std::io::Result<()> {
    let mut options = fs::OpenOptions::new();
    options.create(true).truncate(true).write(true).mode(0o600);
    let mut file = options.open(path)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()
}
