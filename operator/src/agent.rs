//! The agent, which runs in Jobs and init containers to back up, verify and restore data.

mod history;
mod restore;
mod source;
mod store_check;

use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, anyhow, bail};
use k8s_openapi::jiff::Timestamp;
use metastore_lineage::store::write_record;
use metastore_object_stores::artifact;
use metastore_operator_api::{BackupStore, names};
use metastore_operator_core::{BackupOrigin, BackupReport, Manifest, VerifyReport};
use metastore_operator_resources::BACKUP_VOLUME_DIR;
use metastore_proto::etcdserverpb::SnapshotResponse;
use object_store::ObjectStore;

use serde::Deserialize;
use tokio::io::AsyncWriteExt;

use crate::backup_store;
use crate::kubernetes::format_error_chain;
use crate::member_client::{CallError, KvHash, MemberClient, TlsFiles};
use crate::settings::AgentCommand;

/// The file from which Kubernetes reads a container's termination message.
const TERMINATION_LOG: &str = "/dev/termination-log";

/// Kubernetes truncates termination messages to 4096 bytes.
const MAX_MESSAGE_BYTES: usize = 4000;
/// Idle timeout of the snapshot stream. A healthy member sends data continuously.
pub const SNAPSHOT_IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a new Pod keeps trying to reach its member, and the delay between attempts.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(45);
const CONNECT_RETRY_DELAY: Duration = Duration::from_secs(1);
/// How many snapshots a backup takes to get one that the member's hash can be compared with.
const SNAPSHOT_ATTEMPTS: u32 = 3;

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct AgentSettings {
    store: BackupStore,
    artifact: String,
    /// Arguments for `metastore-history` in an undo, and in the daily test of the archive.
    history_flags: Vec<String>,
    cluster: String,
    endpoint: String,
    tls_directory: Option<PathBuf>,
    scratch_directory: PathBuf,
    data_directory: PathBuf,
    name: String,
    peer_url: String,
    config_file: PathBuf,
    /// If absent, the new revision is derived from the clock.
    bump_revision: Option<i64>,
    /// The highest revision that the operator has seen in the cluster that is being replaced.
    min_revision: i64,
    /// The ID of the cluster that an in-place restore has stopped.
    replaces: Option<String>,
    /// Whether restored data loses its authentication.
    disable_auth: bool,
    key_file: Option<PathBuf>,
    /// If set, `artifact` names the directory of a cluster. The agent restores its newest data, or
    /// nothing if it has none.
    latest_or_empty: bool,
    /// The directory of this cluster. Its data takes precedence over that in `artifact`.
    own_backups: Option<String>,
    /// The directory of the cluster whose archive is restored, and the point in it.
    history: Option<String>,
    at: Option<String>,
    /// An incarnation of the line to restore.
    line: Option<String>,
    /// The root of the store, as `metastore-history` takes it.
    store_url: String,
    /// The ID of the cluster whose store is checked.
    cluster_id: String,
    /// Goes into the manifest of a new backup.
    origin: BackupOrigin,
}

impl AgentSettings {
    fn encryption_key(&self) -> anyhow::Result<Option<String>> {
        let Some(file) = &self.key_file else {
            return Ok(None);
        };
        let key = metastore_cli::text_file::read(file);
        let message = "cannot read age.key in the store's encryption Secret";
        Ok(Some(key.context(message)?))
    }
}

/// Output of `hashkv`.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct HashKv {
    /// Hash of all keys and values.
    pub hash: u32,
    /// The revision that was hashed.
    pub hash_revision: i64,
    /// The hash excludes records removed by a compaction at this revision.
    pub compact_revision: i64,
}

/// Runs the command and reports the result to the operator in the container's termination message.
///
/// # Errors
///
/// Fails on invalid settings, or if the member, the backup store or a subprocess fails. The caller
/// must exit non-zero.
pub async fn run(command: AgentCommand) -> anyhow::Result<()> {
    let outcome = run_command(command).await;
    let message = match &outcome {
        Ok(message) => message.clone(),
        Err(error) => format_error_chain(error),
    };
    let message =
        &*String::from_utf8_lossy(&message.as_bytes()[..message.len().min(MAX_MESSAGE_BYTES)]);
    let path =
        std::env::var("METASTORE_TERMINATION_LOG").unwrap_or_else(|_| TERMINATION_LOG.into());
    if let Err(error) = std::fs::write(&path, message) {
        tracing::warn!(path, %error, "failed to write the termination message");
    }
    tracing::info!(message, "agent finished");
    outcome.map(|_| ())
}

async fn run_command(command: AgentCommand) -> anyhow::Result<String> {
    let text = std::env::var("METASTORE_AGENT_SETTINGS").context(
        "METASTORE_AGENT_SETTINGS is not set: the agent must be started by the operator",
    )?;
    let settings: AgentSettings =
        serde_json::from_str(&text).context("failed to parse METASTORE_AGENT_SETTINGS")?;
    match command {
        AgentCommand::Backup => Ok(serde_json::to_string(&backup(&settings).await?)?),
        AgentCommand::Verify => Ok(serde_json::to_string(&verify(&settings).await?)?),
        AgentCommand::Delete => delete(&settings).await,
        AgentCommand::TestRestore => Ok(serde_json::to_string(&test_restore(&settings).await?)?),
        AgentCommand::Check => {
            let store = open_store(&settings.store)?;
            let exists = check_artifact(&settings, &*store, &settings.artifact).await?;
            Ok(exists.to_string())
        }
        AgentCommand::CheckStore => Ok(serde_json::to_string(
            &store_check::check_store(&settings).await?,
        )?),
        AgentCommand::Restore => restore::restore(&settings).await,
        AgentCommand::VerifyHistory => {
            Ok(serde_json::to_string(&history::verify(&settings).await?)?)
        }
        AgentCommand::Undo => history::undo(&settings).await,
    }
}

fn open_store(store: &BackupStore) -> anyhow::Result<Arc<dyn ObjectStore>> {
    let dir =
        std::env::var("METASTORE_BACKUP_DIRECTORY").unwrap_or_else(|_| BACKUP_VOLUME_DIR.into());
    backup_store::location(store, &dir)?.open()
}

/// Writes the record of the cluster's restore, which may have been from another store, or with
/// read-only credentials.
async fn record_restore(
    settings: &AgentSettings,
    store: &dyn ObjectStore,
    directory: &str,
) -> anyhow::Result<()> {
    let Some(record) = &settings.origin.lineage else {
        return Ok(());
    };
    let record = serde_json::from_value(record.clone());
    let record = record.context("`lineage` in the identity ConfigMap is malformed")?;
    write_record(store, directory, &record).await
}

async fn backup(settings: &AgentSettings) -> anyhow::Result<BackupReport> {
    let store = open_store(&settings.store)?;
    if let Some(directory) = backup_store::directory_of(&settings.artifact) {
        record_restore(settings, &*store, directory).await?;
    }
    let file = settings.scratch_directory.join("snapshot.db");

    // A compaction or a write just after a snapshot has begun can make the hashes incomparable. If
    // no attempt yields matching hashes, the last complete snapshot is uploaded anyway, and its
    // verification reports the problem.
    let mut created_at = Timestamp::now();
    let (mut snapshot, mut live) = take_snapshot(settings, &file).await?;
    for _ in 1..SNAPSHOT_ATTEMPTS {
        if live.as_ref().is_ok_and(|live| *live == snapshot) {
            break;
        }

        tracing::info!(
            ?snapshot,
            ?live,
            "the member's HashKV is unavailable or differs from the snapshot's, which a \
             concurrent write or compaction can cause; taking another snapshot"
        );
        let next_file = file.with_extension("next");
        let now = Timestamp::now();
        match take_snapshot(settings, &next_file).await {
            Ok(next) => {
                std::fs::rename(&next_file, &file)?;
                created_at = now;
                (snapshot, live) = next;
            }
            Err(error) => {
                tracing::warn!(%error, "failed to take another snapshot; keeping the earlier one");
                break;
            }
        }
    }
    let hash = live.inspect_err(
        |error| tracing::warn!(%error, "failed to get the member's hash to verify the backup with"),
    );
    let created_at = Some(created_at);
    let revision = snapshot.revision;
    let hash = hash.ok();

    let file = std::fs::File::open(file)?;
    let upload = artifact::upload(
        store.clone(),
        settings.artifact.clone(),
        settings.encryption_key()?,
        file,
    );
    let (size_bytes, sha256) = upload.await.context("failed to upload the artifact")?;

    let report = BackupReport {
        artifact: settings.artifact.clone(),
        cluster: settings.cluster.clone(),
        size_bytes,
        sha256,
        revision,
        hash_kv: hash.map(|hash| hash.hash),
        compact_revision: hash.map(|hash| hash.compact_revision),
        created_at,
    };

    let manifest = Manifest {
        report,
        origin: settings.origin.clone(),
        is_verified: false,
    };
    backup_store::write_manifest(&*store, &settings.artifact, &manifest).await?;
    Ok(manifest.report)
}

/// Downloads a snapshot and checks its structure. Returns its hash, and the member's.
async fn take_snapshot(
    settings: &AgentSettings,
    file: &Path,
) -> anyhow::Result<(KvHash, anyhow::Result<KvHash>)> {
    let client = connect(settings).await?;
    let early_hash = download_snapshot(&client, file, SNAPSHOT_IDLE_TIMEOUT).await?;

    let read = async {
        run_metastoreutl(&["snapshot", "status", path_str(file)?]).await?;
        let output = run_metastoreutl(&["hashkv", path_str(file)?, "--write-out=json"]).await?;
        anyhow::Ok(serde_json::from_str::<HashKv>(&output)?)
    };
    let hash = read.await.context("failed to read the snapshot")?;
    let snapshot = KvHash {
        hash: hash.hash,
        revision: hash.hash_revision,
        compact_revision: hash.compact_revision,
    };

    let is_comparable = |live: &KvHash| {
        (live.revision, live.compact_revision) == (snapshot.revision, snapshot.compact_revision)
    };
    let live = match early_hash.filter(is_comparable) {
        Some(live) => Ok(live),
        None => live_hash(settings, snapshot).await,
    };
    Ok((snapshot, live))
}

/// Returns the member's hash at the revision of a snapshot that has already been downloaded.
async fn live_hash(settings: &AgentSettings, snapshot: KvHash) -> anyhow::Result<KvHash> {
    // Log in again, because the token may have expired during the download.
    let client = connect(settings).await?;

    // For the revision of a compaction, a member returns the hash from before that compaction, as
    // etcd does. Only a request for revision 0, which means the current revision, always computes a
    // new hash.
    let is_compacted = snapshot.revision == snapshot.compact_revision;
    let revision = if is_compacted { 0 } else { snapshot.revision };
    let live = client.hash_kv(revision).await?;
    if live.revision != snapshot.revision {
        bail!(
            "a key was written after the snapshot was taken, so the member's current hash cannot \
             be compared with the snapshot's"
        );
    }
    Ok(live)
}

async fn connect(settings: &AgentSettings) -> anyhow::Result<MemberClient> {
    let tls = match &settings.tls_directory {
        None => None,
        Some(dir) => Some(TlsFiles {
            ca: std::fs::read(dir.join("ca.crt"))?,
            certificate: std::fs::read(dir.join("tls.crt"))?,
            key: std::fs::read(dir.join("tls.key"))?,
        }),
    };
    let host = settings.endpoint.split("://").nth(1).unwrap_or_default();
    let host = host.rsplit_once(':').map_or(host, |(host, _)| host);
    let client = MemberClient::new(&settings.endpoint, host, tls.as_ref())?;
    wait_until_reachable(&client).await.with_context(|| {
        format!(
            "cannot reach {}; check the member, DNS and the NetworkPolicies",
            settings.endpoint
        )
    })?;
    let Ok(password) = std::env::var("METASTORE_OPERATOR_PASSWORD") else {
        return Ok(client);
    };
    let token = client.log_in(names::OPERATOR_USER, &password).await?;
    Ok(client.with_token(token))
}

/// Waits until the member responds, even with an error. CNI plugins take a while to apply policies
/// to a new Pod.
///
/// # Errors
/// Returns the last `CallError` if the member is still unreachable after the timeout. The Job must
/// then fail.
pub async fn wait_until_reachable(client: &MemberClient) -> Result<(), CallError> {
    let started = tokio::time::Instant::now();
    loop {
        match client.status().await {
            Ok(_) | Err(CallError::Rejected(_)) => return Ok(()),
            Err(error) if started.elapsed() > CONNECT_TIMEOUT => return Err(error),
            Err(_) => tokio::time::sleep(CONNECT_RETRY_DELAY).await,
        }
    }
}

/// Streams a snapshot to a file. The server appends a checksum, which `metastoreutl` verifies
/// later.
///
/// Returns the member's hash at the snapshot's revision, if the member reports both. The hash is
/// requested when the download begins, because a large download outlasts the next compaction.
///
/// # Errors
/// Fails if the stream stalls, breaks or is empty, or if the file cannot be written. Discard the
/// file and retry.
pub async fn download_snapshot(
    client: &MemberClient,
    path: &Path,
    idle_timeout: Duration,
) -> anyhow::Result<Option<KvHash>> {
    let mut stream = with_idle_timeout(idle_timeout, client.snapshot()).await??;
    let mut chunk = next_chunk(&mut stream, idle_timeout).await?;
    let header = chunk.as_ref().and_then(|chunk| chunk.header.as_ref());
    let revision = header.map(|header| header.revision);

    let hash = async {
        let Some(revision) = revision else {
            return anyhow::Ok(None);
        };
        let hash = client.hash_kv(revision).await;
        let hash = hash.inspect_err(|error| {
            tracing::info!(
                %error,
                "failed to get the member's HashKV; retrying after the snapshot has been \
                 downloaded"
            )
        });
        Ok(hash.ok())
    };
    let download = async {
        let mut file = tokio::fs::File::create(path).await?;
        let mut is_empty = true;
        while let Some(SnapshotResponse { blob, .. }) = chunk.take() {
            is_empty &= blob.is_empty();
            file.write_all(&blob).await?;
            chunk = next_chunk(&mut stream, idle_timeout).await?;
        }
        file.sync_all().await?;
        if is_empty {
            bail!("the snapshot is empty");
        }
        Ok(())
    };

    let (hash, ()) = futures::future::try_join(hash, download).await?;
    Ok(hash)
}

async fn next_chunk(
    stream: &mut tonic::Streaming<SnapshotResponse>,
    idle_timeout: Duration,
) -> anyhow::Result<Option<SnapshotResponse>> {
    let chunk = with_idle_timeout(idle_timeout, stream.message()).await?;
    chunk.context("the snapshot stream was interrupted")
}

async fn with_idle_timeout<T>(
    idle_timeout: Duration,
    response: impl Future<Output = T>,
) -> anyhow::Result<T> {
    tokio::time::timeout(idle_timeout, response)
        .await
        .map_err(|_| anyhow!("snapshot stalled: the member has sent nothing for {idle_timeout:?}"))
}

/// Downloads an artifact, and checks it against its manifest.
async fn download_artifact(
    settings: &AgentSettings,
    name: &str,
    target: &Path,
) -> anyhow::Result<Manifest> {
    let store = open_store(&settings.store)?;
    let Some(manifest) = backup_store::read_manifest(&*store, name).await? else {
        bail!("{name} has no manifest or does not exist, so the backup is incomplete");
    };

    let sha256 = Some(manifest.report.sha256.clone());
    let file = std::fs::File::create(target)?;
    artifact::download(
        &store,
        name.to_owned(),
        settings.encryption_key()?,
        sha256,
        file,
    )
    .await?;
    Ok(manifest)
}

async fn test_restore(settings: &AgentSettings) -> anyhow::Result<VerifyReport> {
    let file = settings.scratch_directory.join("snapshot.db");
    let report = if settings.history.is_some() {
        let catalogs = source::Catalogs::read(settings).await?;
        let fetched = source::fetch(settings, &catalogs, &file).await?;
        fetched.context("the store has no data")?.report
    } else {
        let manifest = download_artifact(settings, &settings.artifact, &file).await?;
        manifest.report
    };
    restore_and_compare(settings, &file, &report).await
}

async fn verify(settings: &AgentSettings) -> anyhow::Result<VerifyReport> {
    let report = test_restore(settings).await?;

    // The store's credentials may not allow overwriting the manifest. In that case, only the status
    // of the MetaStoreBackup records the verification.
    if report.is_compared
        && let Err(error) = mark_verified(settings).await
    {
        tracing::warn!(
            error = format_error_chain(&error),
            "failed to record the verification in the backup's manifest"
        );
    }
    Ok(report)
}

async fn mark_verified(settings: &AgentSettings) -> anyhow::Result<()> {
    let store = open_store(&settings.store)?;
    let manifest = backup_store::read_manifest(&*store, &settings.artifact).await?;
    let mut manifest = manifest.with_context(|| format!("{} does not exist", settings.artifact))?;

    manifest.is_verified = true;
    backup_store::write_manifest(&*store, &settings.artifact, &manifest).await
}

/// Whether the artifact exists. If the store's key no longer decrypts it, that is an error rather
/// than `false`, because retention must keep a backup that the old key can still restore.
async fn check_artifact(
    settings: &AgentSettings,
    store: &dyn ObjectStore,
    name: &str,
) -> anyhow::Result<bool> {
    if backup_store::read_manifest(store, name).await?.is_none() {
        return Ok(false);
    }

    artifact::check_key(store, name, settings.encryption_key()?)
        .await
        .with_context(|| format!("{name} exists, but cannot be restored with the store's key"))?;
    Ok(true)
}

async fn restore_and_compare(
    settings: &AgentSettings,
    file: &Path,
    report: &BackupReport,
) -> anyhow::Result<VerifyReport> {
    let started = Instant::now();
    let target = settings.scratch_directory.join("restored");
    let _ = std::fs::remove_dir_all(&target);
    run_metastoreutl(&[
        "snapshot",
        "restore",
        path_str(file)?,
        "--data-dir",
        path_str(&target)?,
    ])
    .await
    .context("failed to restore the artifact")?;
    let restore_seconds = i64::try_from(started.elapsed().as_secs()).unwrap_or(i64::MAX);

    // etcdutl expects the database file, whereas metastoreutl expects the data directory.
    let etcd_db_file = target.join("member").join("snap").join("db");
    let data = if etcd_db_file.is_file() {
        &etcd_db_file
    } else {
        &target
    };

    let revision = report.revision.to_string();
    let (is_compared, message) = match report.hash_kv {
        None => (
            false,
            "a test restore worked, but there was no hash of the live data to compare with"
                .to_owned(),
        ),
        Some(expected) => {
            // Hash the restored data, not the snapshot file.
            let output = run_metastoreutl(&[
                "hashkv",
                path_str(data)?,
                "--rev",
                &revision,
                "--write-out=json",
            ])
            .await?;
            compare_hashes(report, expected, &serde_json::from_str(&output)?)?
        }
    };

    let _ = std::fs::remove_dir_all(&target);
    Ok(VerifyReport {
        restore_seconds,
        is_compared,
        message,
    })
}

/// Compares the restored data with the live data. Hashes are only comparable at the same compact
/// revision. Returns whether they were comparable, and a message.
///
/// # Errors
/// Fails if the hashes are comparable and differ. The backup should not be trusted.
pub fn compare_hashes(
    report: &BackupReport,
    expected: u32,
    actual: &HashKv,
) -> anyhow::Result<(bool, String)> {
    let revision = report.revision;
    if report.compact_revision != Some(actual.compact_revision) {
        let message =
            "a test restore worked, but the live data was compacted before it could be compared";
        return Ok((false, message.to_owned()));
    }
    if actual.hash != expected {
        bail!(
            "the data differs: HashKV at {revision} is {}, expected {expected}",
            actual.hash
        );
    }
    Ok((
        true,
        format!("a test restore matches the live data at revision {revision}"),
    ))
}

async fn delete(settings: &AgentSettings) -> anyhow::Result<String> {
    backup_store::delete(&*open_store(&settings.store)?, &settings.artifact).await?;
    Ok(format!("deleted {}", settings.artifact))
}

fn path_str(path: &Path) -> anyhow::Result<&str> {
    path.to_str()
        .ok_or_else(|| anyhow!("{} is not valid UTF-8", path.display()))
}

/// Runs `metastoreutl` and returns its standard output.
async fn run_metastoreutl(arguments: &[&str]) -> anyhow::Result<String> {
    let output = metastoreutl_output(arguments).await?;
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Runs `metastoreutl`, and fails unless it succeeds.
async fn metastoreutl_output(arguments: &[&str]) -> anyhow::Result<Output> {
    let binary = std::env::var("METASTORE_UTILITY").unwrap_or_else(|_| "metastoreutl".into());
    let output = tokio::process::Command::new(&binary)
        .args(arguments)
        .stdin(Stdio::null())
        .output()
        .await
        .with_context(|| format!("failed to run {binary}"))?;
    if !output.status.success() {
        let error = String::from_utf8_lossy(&output.stderr);
        let lines: Vec<_> = error.lines().collect();
        let last = &lines[lines.len().saturating_sub(3)..];
        bail!(
            "{binary} {}: {}",
            arguments[..2.min(arguments.len())].join(" "),
            last.join("; ")
        );
    }
    Ok(output)
}
