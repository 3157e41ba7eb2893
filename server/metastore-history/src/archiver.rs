//! `archive`: writes every change in a cluster to a bucket.
//!
//! ```text
//! cluster ─► record ─► spool (disk) ─► upload ─► bucket ◄─ maintain: snapshots, merges, retention
//! ```

mod maintain;
mod previous;
mod record;
mod serve;
mod spool;
mod state;
mod upload;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use axum::routing::get;
use axum::{Json, Router};
use metastore_client::DialOptions;
use metastore_object_stores::{Location, Service};
use prometheus::{Gauge, Registry, TextEncoder};
use sha2::{Digest, Sha256};
use tokio::runtime::Handle;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use self::spool::Spool;
use self::state::Archiver;
use self::upload::Uploader;
use crate::bucket::Bucket;
use crate::cluster::Cluster;
use crate::lines::Lineage;
use crate::snapshot::state_directory;
use crate::text::{self, now_ms};
use crate::timeline::TimelineEnd;

/// How long the archiver waits for the bucket at startup and at shutdown.
const BUCKET_TIMEOUT: Duration = Duration::from_secs(10);

/// The flags of `archive`.
#[derive(clap::Args)]
pub struct Flags {
    /// Location of the archive: s3://BUCKET/PREFIX, gs://BUCKET/PREFIX, az://CONTAINER/PREFIX or a
    /// directory
    #[arg(long, value_name = "LOCATION")]
    to: String,
    /// How far back a restore can go. Older files are deleted. The retention is stored with the
    /// archive [default: the stored retention, or 30d]
    #[arg(long, value_parser = text::parse_duration, value_name = "DURATION")]
    retention: Option<Duration>,
    /// Allow a --retention that is shorter than the stored retention. Older files are deleted at
    /// once
    #[arg(long, requires = "retention")]
    shorten_retention: bool,
    /// Share the archive with other clusters, as the operator does. --to must end in /history. The
    /// timelines of another cluster ID expire only if a record in ../lineage says that this cluster
    /// has replaced it
    #[arg(long)]
    shared: bool,
    /// How often changes are uploaded, at least 100ms. If all members are lost, the changes of the
    /// last interval and of any upload in flight are lost too
    #[arg(long, default_value = "5s", value_parser = parse_interval, value_name = "DURATION")]
    interval: Duration,
    /// How often the small files of the uploads are merged into larger ones. A snapshot is taken
    /// every 24 merge intervals, or as often as once per merge interval under a heavy write load
    #[arg(long, default_value = "1h", value_parser = parse_interval, value_name = "DURATION")]
    merge_interval: Duration,
    /// Directory that buffers changes while the bucket is unreachable. It also needs room for one
    /// snapshot [default: a directory in ~/.local/state/metastore-history]
    #[arg(long, value_name = "DIRECTORY")]
    spool_dir: Option<PathBuf>,
    /// Maximum size of the changes in --spool-dir. At this limit the archiver stops reading
    /// changes. If the cluster compacts them in the meantime, the archive gets a gap
    #[arg(long, default_value_t = 2 << 30, value_name = "BYTES")]
    spool_bytes: u64,
    /// Size of the cache of current values. When a key changes, the archiver reads its previous
    /// value from the cluster unless it is cached. 0 disables the cache
    #[arg(long, default_value_t = 128 << 20, value_name = "BYTES")]
    cache_bytes: usize,
    /// Serve /metrics, /status and /healthz at this address, without TLS. These endpoints expose
    /// no keys [default: off]
    #[arg(long, value_name = "HOST:PORT")]
    listen: Option<String>,
    /// Format of the log on stderr
    #[arg(long, default_value = "text", value_parser = ["text", "json"], value_name = "FORMAT")]
    log_format: String,
}

fn parse_interval(text: &str) -> Result<Duration, String> {
    let allowed = Duration::from_millis(100)..=Duration::from_secs(24 * 3600);
    Some(text::parse_duration(text)?)
        .filter(|duration| allowed.contains(duration))
        .ok_or("must be between 100ms and 24h".to_owned())
}

impl Flags {
    fn spool_directory(&self) -> Option<PathBuf> {
        let name: String = Sha256::digest(&self.to)[..8]
            .iter()
            .map(|byte| format!("{byte:02x}"))
            .collect();
        self.spool_dir
            .clone()
            .or(state_directory().map(|state| state.join(name)))
    }
}

/// Runs the archiver until SIGTERM or SIGINT.
pub async fn run(
    flags: Flags,
    endpoints: Vec<String>,
    options: DialOptions,
    age_key: Option<String>,
) -> anyhow::Result<()> {
    use std::io::IsTerminal;
    let log = tracing_subscriber::fmt()
        .with_writer(std::io::stderr)
        .with_target(false)
        .with_env_filter(
            tracing_subscriber::EnvFilter::try_from_default_env()
                .unwrap_or_else(|_| "info,object_store=warn".into()),
        );
    match flags.log_format.as_str() {
        "json" => log.json().flatten_event(true).init(),
        _ => log.with_ansi(std::io::stderr().is_terminal()).init(),
    }
    // Make new files private: they contain Kubernetes Secrets, and their directory may be readable
    // by other users.
    rustix::process::umask(rustix::fs::Mode::RWXG | rustix::fs::Mode::RWXO);
    let location = Location::parse(&flags.to)?;
    if location.service == Service::Directory {
        use std::os::unix::fs::DirBuilderExt;
        let result = std::fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(location.bucket);
        result.with_context(|| format!("cannot create the directory {}", location.bucket))?;
    }
    let bucket = Bucket {
        store: location.open()?,
        age_key,
    };
    let lineage = flags
        .shared
        .then(|| Lineage::above(&flags.to)?.context("with --shared, --to must end in /history"));
    let lineage = lineage.transpose()?;
    // Fails early if the age key file contains no key.
    bucket.encode(&crate::format::History::default())?;
    let spool_directory = flags
        .spool_directory()
        .context("HOME is not set; use --spool-dir")?;
    let archiver = Arc::new(Archiver {
        cluster: Cluster::new(&endpoints, options.clone())?,
        bucket,
        lineage,
        spool: Spool::open(&spool_directory, flags.spool_bytes)?,
        interval: flags.interval,
        merge_interval: flags.merge_interval,
        retention: flags.retention,
        may_shorten_retention: flags.shorten_retention,
        cache_bytes: flags.cache_bytes,
        started_ms: now_ms(),
        started: std::time::Instant::now(),
        progress: Default::default(),
    });
    if let Some(address) = &flags.listen {
        let listener = metastore_network::sockets::listen(address)
            .await
            .with_context(|| format!("cannot listen on {address}"))?;
        tokio::spawn(axum::serve(listener, router(archiver.clone())).into_future());
    }
    tracing::info!(
        to = flags.to,
        is_encrypted = archiver.bucket.age_key.is_some(),
        spool = %spool_directory.display(),
        "started archiving the cluster's changes"
    );

    let shutdown_signal = stop_signal()?;
    let stop = CancellationToken::new();
    let deadline = async {
        shutdown_signal.await;
        stop.cancel();
        tokio::time::sleep(BUCKET_TIMEOUT).await;
        tracing::warn!(
            bytes = archiver.spool.bytes(),
            "stopping before all changes were uploaded; the rest remain in --spool-dir"
        );
    };
    // Maintenance and request serving run as separate tasks, because they block while reading whole
    // files.
    let runtime = Handle::current();
    let maintainer = archiver.clone();
    let server = archiver.clone();
    let mut maintenance = tokio::spawn(async move { maintain::run(&maintainer).await });
    let service = tokio::task::spawn_blocking(move || {
        runtime.block_on(serve::run(&server, &endpoints, &options))
    });
    tokio::select! {
        () = record_and_upload(&archiver, &stop) => {}
        () = deadline => {}
        result = &mut maintenance => result?,
        result = service => result?,
    }
    // Leave no parts of a snapshot in the bucket.
    maintenance.abort();
    metastore_object_stores::wait_for_uploads().await;
    Ok(())
}

/// Installs handlers for SIGTERM and SIGINT. The future completes on the first signal.
pub fn stop_signal() -> std::io::Result<impl Future<Output = ()>> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    Ok(async move {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
    })
}

/// Records and uploads, until `stop` is cancelled and all recorded changes are in the bucket.
async fn record_and_upload(archiver: &Archiver, stop: &CancellationToken) {
    let mut uploader = Uploader::new(archiver);
    let newest_spooled_file = archiver.spool.newest().and_then(|file| {
        archiver
            .bucket
            .decode(&file.name, &archiver.spool.read(&file))
            .ok()
    });
    let mut start = match newest_spooled_file {
        Some(file) => Some(TimelineEnd {
            position: file.end(),
            complete_ms: file.complete_ms,
        }),
        None => timeout(BUCKET_TIMEOUT, uploader.end())
            .await
            .ok()
            .and_then(Result::ok)
            .flatten(),
    };

    loop {
        let record = async {
            record::run(archiver, start, stop).await;
            upload::wait_until_spool_empty(archiver).await;
        };
        tokio::select! {
            () = record => return,
            end = uploader.run() => start = Some(end),
        }
        while archiver.spool.pop() {}
    }
}

fn router(archiver: Arc<Archiver>) -> Router {
    let status_archiver = archiver.clone();
    Router::new()
        .route("/healthz", get(async || "ok\n"))
        .route(
            "/status",
            get(move || std::future::ready(Json(status_archiver.status()))),
        )
        .route(
            "/metrics",
            get(move || std::future::ready(metrics(&archiver).map_err(|error| error.to_string()))),
        )
}

fn metrics(archiver: &Archiver) -> prometheus::Result<String> {
    let status = archiver.status();
    let is_standby = archiver.progress.lock().is_standby;
    let registry = Registry::new();
    for (name, help, value) in [
        (
            "lag_seconds",
            "Age of the oldest change that may be missing from the bucket.",
            status.lag_seconds,
        ),
        (
            "revision",
            "Newest revision in the bucket.",
            status.revision as f64,
        ),
        (
            "gaps",
            "Number of gaps between timelines.",
            status.gaps as f64,
        ),
        (
            "spool_bytes",
            "Size of the changes that are pending upload.",
            archiver.spool.bytes() as f64,
        ),
        (
            "failing",
            "1 while a task of the archiver is failing; its log has the cause.",
            f64::from(!status.error.is_empty()),
        ),
        (
            "standby",
            "1 while another archiver is active.",
            f64::from(is_standby),
        ),
    ] {
        let gauge = Gauge::new(format!("metastore_history_{name}"), help)?;
        gauge.set(value);
        registry.register(Box::new(gauge))?;
    }

    TextEncoder::new().encode_to_string(&registry.gather())
}
