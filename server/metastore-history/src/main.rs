//! `metastore-history`: undo and point-in-time recovery for MetaStore and etcd. It restores deleted
//! keys in a running cluster, prints deleted Kubernetes objects as manifests, and archives the
//! history that compaction removes.
//!
//! Data flows through the modules as follows:
//!
//! ```text
//! cluster ─► archiver ─► bucket ─► export ─► snapshot file
//! cluster, bucket or snapshot file ─► reader ─► incident ─► past ─► undo ─► cluster
//!                                                             └─► show ─► kubectl
//! ```
//!
//! This crate uses only etcd's API, and links no storage engine.

mod archiver;
mod audit;
mod bucket;
mod clock;
mod cluster;
mod export;
mod format;
mod incident;
mod incidents;
mod kubernetes;
mod lines;
mod log;
mod past;
mod progress;
mod reader;
mod reason;
mod saved;
mod selection;
mod show;
mod snapshot;
mod source;
mod status;
mod text;
mod timeline;
mod undo;

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context as _;
use clap::{Args, CommandFactory, Parser, Subcommand};
use metastore_cli::text_file;
use metastore_client::{Credentials, DialOptions};
use metastore_network::endpoint::usable_endpoints;
use metastore_network::tls::{ClientTls, TlsSettings};
use metastore_object_stores::Location;

use crate::bucket::Bucket;
use crate::cluster::Cluster;
use crate::kubernetes::Registry;
use crate::progress::ProgressReporter;
use crate::reader::Reader;
use crate::selection::{Selection, Subject};

/// Interval and timeout of keepalive pings. etcd refuses pings that are less than 5 s apart.
const PING_INTERVAL: Duration = Duration::from_secs(10);
/// Timeout after which a read is sent to another endpoint.
const ENDPOINT_TIMEOUT: Duration = Duration::from_secs(10);

/// The exit status if `undo` restores, or `show` prints, less than was requested.
const EXIT_INCOMPLETE: u8 = 3;

const EXAMPLES: &str = "Examples:
  metastore-history incidents --since=2h
  metastore-history undo incident/812346 --diff
  metastore-history show namespace/shop --show-secrets >shop.json
  metastore-history archive --to=s3://backups/prod
  metastore-history undo prefix=/config/ --from=s3://backups/prod --at=2h
  metastore-history export --from=s3://backups/prod --at=2026-12-20T12:00:00Z noon.db

Bucket credentials come from the usual environment variables, such as AWS_ACCESS_KEY_ID, AWS_REGION and AWS_ENDPOINT.";

#[derive(Parser)]
#[command(
    name = "metastore-history",
    about = "Undo and point-in-time recovery for MetaStore and etcd",
    version = metastore_proto::version::METASTORE_VERSION,
    args_override_self = true,
    after_help = EXAMPLES
)]
struct Flags {
    #[command(subcommand)]
    command: Command,
    /// Key file from age-keygen. `archive` encrypts for every key in it; the other commands
    /// decrypt with any of them
    #[arg(
        long,
        global = true,
        value_name = "FILE",
        help_heading = "Common options"
    )]
    age_key_file: Option<PathBuf>,
    /// Directory for temporary files, which are not encrypted: a snapshot and the changes after it
    /// [default: $TMPDIR or /tmp]
    #[arg(
        long,
        global = true,
        value_name = "DIRECTORY",
        help_heading = "Common options"
    )]
    scratch_dir: Option<PathBuf>,
    /// Output format
    #[arg(long, short, global = true, default_value = "simple", value_parser = ["simple", "json"], value_name = "FORMAT", help_heading = "Common options")]
    write_out: String,
    #[command(flatten)]
    connection: Connection,
}

impl Flags {
    /// Returns the flags for the revert command that `undo` prints. Omits the password, and the
    /// user if ETCDCTL_USER sets it.
    fn revert_flags(&self) -> Vec<String> {
        let Connection {
            endpoints,
            cacert,
            cert,
            key: tls_key,
            user,
            ..
        } = &self.connection;
        let files = [
            ("cacert", cacert),
            ("cert", cert),
            ("key", tls_key),
            ("age-key-file", &self.age_key_file),
        ];
        let file_flags = files
            .into_iter()
            .filter_map(|(flag, file)| Some(format!("--{flag}={}", file.as_ref()?.display())));

        let user = user
            .as_ref()
            .filter(|user| std::env::var("ETCDCTL_USER").as_ref() != Ok(user));
        let user = user
            .and_then(|user| user.split(':').next())
            .map(|name| format!("--user={name}"));

        [format!("--endpoints={}", endpoints.join(","))]
            .into_iter()
            .chain(user)
            .chain(file_flags)
            .collect()
    }
}

/// The help for what [`Keys::plain_selection`] accepts.
const PLAIN_SELECTION: &str = "namespace/NAME, crd/PLURAL.GROUP (the definition with its objects), \
    objects as in kubectl (deployment/front, configmaps), key=KEY, or prefix=PREFIX";

#[derive(Subcommand)]
enum Command {
    /// Lists recent incidents, newest first. An incident is a group of related deletions or bulk
    /// edits
    #[command(mut_arg("what", |what| what.help(PLAIN_SELECTION).required(false).default_value("prefix=")))]
    Incidents {
        #[command(flatten)]
        keys: Keys,
        #[command(flatten)]
        flags: incidents::Flags,
    },
    /// Restores deleted or overwritten keys in the running cluster after you confirm a plan. Exits
    /// with status 3 if some keys were not restored. For Kubernetes objects, use `show` instead
    // The flags for Kubernetes objects are accepted but hidden, so that the error can say what to
    // do instead.
    #[command(
        mut_arg("what", |what| what.help("What to restore: incident/ID (as `incidents` lists it), key=KEY, prefix=PREFIX, or \
             revert=FILE (the file that an earlier undo saved, to revert that undo)")),
        mut_arg("namespace", |flag| flag.hide(true)),
        mut_arg("kubernetes_prefix", |flag| flag.hide(true))
    )]
    Undo {
        #[command(flatten)]
        keys: Keys,
        #[command(flatten)]
        flags: Box<undo::Flags>,
    },
    /// Prints old values. Kubernetes objects are printed as manifests for `kubectl apply`, and
    /// stderr lists what was left out. Exits with status 3 if the output is incomplete
    Show {
        #[command(flatten)]
        keys: Keys,
        #[command(flatten)]
        flags: show::Flags,
    },
    /// Prints each change to the selected keys, oldest first
    #[command(mut_arg("what", |what| what.help(PLAIN_SELECTION)))]
    Log {
        #[command(flatten)]
        keys: Keys,
        #[command(flatten)]
        flags: log::Flags,
    },
    /// Continuously archives every change to a bucket or a directory. With authentication, it needs
    /// the root role
    Archive(archiver::Flags),
    /// Shows the time span that an archive covers, and its gaps
    Status {
        /// Location of the archive (as passed to `archive --to`)
        #[arg(long, value_name = "LOCATION")]
        from: String,
        /// Show only this timeline
        #[arg(long, value_name = "NUMBER")]
        timeline: Option<u32>,
        /// Read every file, to find damaged and missing ones
        #[arg(long)]
        verify: bool,
    },
    /// Exports the archived state at a point in time as a snapshot file, which metastoreutl and
    /// etcdutl can restore
    Export(export::Flags),
    /// Prints a shell completion script
    Completion { shell: clap_complete::Shell },
}

#[derive(Args)]
struct Keys {
    /// What to select: incident/ID, namespace/NAME, crd/PLURAL.GROUP (the definition with its
    /// objects), objects as in kubectl (deployment/front, configmaps), key=KEY, or prefix=PREFIX
    what: OsString,
    /// Only the Kubernetes objects in this namespace [default: `default` for RESOURCE and
    /// RESOURCE/NAME, otherwise all]
    #[arg(long, short)]
    namespace: Option<String>,
    /// The --etcd-prefix of kube-apiserver
    #[arg(long, default_value = "/registry", value_name = "PREFIX")]
    kubernetes_prefix: String,
}

impl Keys {
    fn selection(&self) -> anyhow::Result<Selection> {
        Selection::parse(
            self.what.as_bytes(),
            self.namespace.clone(),
            Registry::new(&self.kubernetes_prefix),
        )
    }

    /// Like `selection`, but rejects `incident/ID` and `revert=`.
    fn plain_selection(&self) -> anyhow::Result<Selection> {
        let selection = self.selection()?;
        let is_plain = !matches!(selection.subject, Subject::Incident(_) | Subject::Revert(_));
        anyhow::ensure!(is_plain, "only `undo` and `show` take {}", selection.text);
        Ok(selection)
    }
}

#[derive(Args)]
#[command(next_help_heading = "Connection, as in etcdctl")]
struct Connection {
    /// Comma-separated endpoints of the cluster
    #[arg(
        long,
        global = true,
        env = "ETCDCTL_ENDPOINTS",
        default_value = "127.0.0.1:2379",
        value_delimiter = ',',
        value_name = "URLS"
    )]
    endpoints: Vec<String>,
    /// CA certificate that verifies the members [default: the system's CA certificates]
    #[arg(long, global = true, env = "ETCDCTL_CACERT", value_name = "FILE")]
    cacert: Option<PathBuf>,
    /// The client's certificate
    #[arg(
        long,
        global = true,
        env = "ETCDCTL_CERT",
        value_name = "FILE",
        requires = "key"
    )]
    cert: Option<PathBuf>,
    /// The private key of --cert
    #[arg(long, global = true, env = "ETCDCTL_KEY", value_name = "FILE")]
    key: Option<PathBuf>,
    /// The user, if authentication is enabled
    #[arg(
        long,
        global = true,
        env = "ETCDCTL_USER",
        hide_env_values = true,
        value_name = "NAME[:PASSWORD]"
    )]
    user: Option<String>,
    /// The password of --user
    #[arg(long, global = true, env = "ETCDCTL_PASSWORD", hide_env_values = true)]
    password: Option<String>,
}

impl Connection {
    fn options(self) -> anyhow::Result<DialOptions> {
        anyhow::ensure!(
            self.key.is_none() || self.cert.is_some(),
            "--key is the private key of --cert; to select a key in the store, use key=KEY"
        );

        let tls = TlsSettings {
            cert_file: self.cert,
            key_file: self.key,
            trusted_ca_file: self.cacert,
            ..TlsSettings::default()
        };

        let credentials = match (self.user, self.password) {
            (None, _) => None,
            (Some(user), Some(password)) => Some(Credentials::Password { user, password }),
            (Some(user), None) => {
                let (user, password) = user
                    .split_once(':')
                    .context("--user has no password; set ETCDCTL_PASSWORD")?;
                Some(Credentials::Password {
                    user: user.to_owned(),
                    password: password.to_owned(),
                })
            }
        };

        Ok(DialOptions {
            tls: (tls != TlsSettings::default())
                .then(|| ClientTls::open(&tls))
                .transpose()?,
            credentials,
            keepalive_time: PING_INTERVAL,
            keepalive_timeout: PING_INTERVAL,
            failover_timeout: Some(ENDPOINT_TIMEOUT),
            round_robin: false,
            ..DialOptions::default()
        })
    }
}

fn print(json_output: bool, result: &impl serde::Serialize, text: &str) -> anyhow::Result<()> {
    text::print(&if json_output {
        serde_json::to_string(result)?
    } else {
        text.to_owned()
    });
    Ok(())
}

async fn run(flags: Flags) -> anyhow::Result<ExitCode> {
    let revert_flags = flags.revert_flags();
    let read = |path: &PathBuf| {
        text_file::read(path).with_context(|| format!("cannot read {}", path.display()))
    };
    let age_key = flags.age_key_file.as_ref().map(read).transpose()?;
    let scratch_dir = flags.scratch_dir.unwrap_or_else(std::env::temp_dir);
    let json_output = flags.write_out == "json";

    let endpoints = usable_endpoints(&flags.connection.endpoints);
    let options = flags.connection.options();

    match flags.command {
        Command::Incidents { keys, flags } => {
            let selection = &keys.plain_selection()?;
            let cluster = &Cluster::new(&endpoints, options?)?;
            let source = flags.source.open(cluster, age_key, &scratch_dir).await?;
            let reader = Reader::new(cluster, &source, selection, &scratch_dir).await?;
            incidents::run(&flags, &reader, selection, json_output).await
        }
        Command::Undo { keys, mut flags } => {
            flags.revert_flags = revert_flags;
            let selection = &keys.selection()?;
            let cluster = &Cluster::new(&endpoints, options?)?;
            undo::check_subject(selection)?;
            // Fail early on wrong endpoints or credentials. `revert=` skips this check, because the
            // check reads a selected key, and the keys to revert are not known yet.
            if !matches!(selection.subject, Subject::Revert(_)) {
                cluster.header(&selection.probe_key()).await?;
            }

            let source = flags
                .source
                .open(cluster, age_key.clone(), &scratch_dir)
                .await?;
            let reader = Reader::new(cluster, &source, selection, &scratch_dir).await?;
            return run_undo(&flags, &reader, selection, age_key.as_deref(), json_output).await;
        }
        Command::Show { keys, flags } => {
            let selection = &keys.selection()?;
            let cluster = &Cluster::new(&endpoints, options?)?;
            let source = flags
                .source
                .open(cluster, age_key.clone(), &scratch_dir)
                .await?;
            let reader = &Reader::new(cluster, &source, selection, &scratch_dir).await?;
            let search = past::RestorePointSearch {
                reader,
                selection,
                reverts_edits: true,
                planned_at: None,
                age_key: age_key.as_deref(),
            };

            let omitted = show::run(&flags, &search).await?;
            return Ok(exit_status(reader, omitted, "object", "not printed"));
        }
        Command::Log { keys, flags } => {
            let selection = keys.plain_selection()?;
            let cluster = &Cluster::new(&endpoints, options?)?;
            let source = flags.source.open(cluster, age_key, &scratch_dir).await?;
            log::run(&flags, &source, cluster, &selection, json_output).await
        }
        Command::Archive(flags) => archiver::run(flags, endpoints, options?, age_key).await,
        Command::Status {
            from,
            timeline,
            verify,
        } => show_status(&from, timeline, verify, age_key, &scratch_dir, json_output).await,
        Command::Export(flags) => {
            let bucket = open_bucket(&flags.from, age_key)?;
            // The unfinished file is deleted when the export is dropped.
            let summary = tokio::select! {
                summary = export::run(flags, &bucket, &scratch_dir) => summary?,
                _ = archiver::stop_signal()? => anyhow::bail!("the export was interrupted"),
            };
            print(json_output, &summary, &summary.text)
        }
        Command::Completion { shell } => {
            let (mut command, mut script) = (Flags::command(), Vec::new());
            clap_complete::generate(shell, &mut command, "metastore-history", &mut script);
            text::print(&String::from_utf8_lossy(&script));
            Ok(())
        }
    }?;
    Ok(ExitCode::SUCCESS)
}

fn open_bucket(location: &str, age_key: Option<String>) -> anyhow::Result<Bucket> {
    Ok(Bucket {
        store: Location::parse(location)?.open()?,
        age_key,
    })
}

/// Runs an undo and prints its outcome. Returns the exit status.
async fn run_undo(
    flags: &undo::Flags,
    reader: &Reader<'_>,
    selection: &Selection,
    age_key: Option<&str>,
    json_output: bool,
) -> anyhow::Result<ExitCode> {
    let show = if json_output {
        |line: &str| eprintln!("{line}")
    } else {
        |line: &str| _ = text::print(line)
    };
    let stop = archiver::stop_signal;
    let report = undo::run(flags, reader, selection, age_key, show, stop).await?;

    if json_output {
        print(true, &report, "")?;
    }
    Ok(exit_status(
        reader,
        report.not_written,
        "key",
        "not written",
    ))
}

/// Returns the exit status of a command that has omitted this many keys or objects, and reports
/// them.
fn exit_status(reader: &Reader<'_>, omitted: usize, noun: &str, outcome: &str) -> ExitCode {
    if omitted > 0 {
        eprintln!("Incomplete: {} {outcome}", text::count(omitted, noun));
    } else if reader.has_skipped_files() {
        eprintln!(
            "Incomplete: files of the archive are damaged or missing, so the search may have \
             missed changes; to choose the restore point yourself, use --at"
        );
    } else {
        return ExitCode::SUCCESS;
    }
    ExitCode::from(EXIT_INCOMPLETE)
}

/// Prints the status of the archive at `from`.
async fn show_status(
    from: &str,
    timeline: Option<u32>,
    verify: bool,
    age_key: Option<String>,
    scratch_dir: &Path,
    json_output: bool,
) -> anyhow::Result<()> {
    let directory = verify.then_some(scratch_dir);
    let progress = ProgressReporter::with_message("Reading the archive");
    let status = status::Status::read(&open_bucket(from, age_key)?, timeline, directory).await?;
    drop(progress);

    let mut lines = status.lines();
    lines.extend((verify && status.error.is_empty()).then(|| "all files are intact".into()));
    print(json_output, &status, &lines.join("\n"))?;
    anyhow::ensure!(status.error.is_empty(), status.error);
    Ok(())
}

fn main() -> ExitCode {
    let flags = Flags::parse();
    let outcome = tokio::runtime::Runtime::new()
        .context("cannot start")
        .and_then(|runtime| {
            let outcome = runtime.block_on(run(flags));
            // The archiver's threads still use the runtime. They stop when the process exits.
            std::mem::forget(runtime);
            outcome
        });
    match outcome {
        Ok(code) => code,
        Err(error) => {
            eprintln!("Error: {}", text::error_chain(&error));
            ExitCode::FAILURE
        }
    }
}
