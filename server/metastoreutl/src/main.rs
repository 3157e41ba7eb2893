//! `metastoreutl` works on snapshot files and on the data directories of stopped members.
//!
//! Commands that also exist in etcdutl have the same flags, output and exit status.

mod data_directory;
mod hash_kv;
mod migrate;
mod overlay;
mod print;
mod progress;
mod records;
mod recover;
mod restore;
mod status;
#[cfg(test)]
mod tests;
mod verify;

use std::io::IsTerminal;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::builder::{OsStringValueParser, TypedValueParser};
use clap::{Args, CommandFactory, Parser, Subcommand};
use clap_complete::Shell;
use metastore_cli::command_line::{self, IgnoredArguments, Subcommands};
use metastore_data_directory::engines::EngineKind;
use metastore_proto::version;

use print::{Format, print_line};

const EXIT_ERROR: u8 = 1;
/// Exit status for an unsupported output format.
const EXIT_BAD_FEATURE: u8 = 4;
/// Exit status for invalid or conflicting arguments.
const EXIT_BAD_ARGUMENTS: u8 = 128;

#[derive(Debug)]
struct Failure {
    text: String,
    status: u8,
}

impl Failure {
    fn error(text: impl ToString) -> Self {
        Self {
            text: text.to_string(),
            status: EXIT_ERROR,
        }
    }

    fn bad_arguments(text: impl Into<String>) -> Self {
        Self {
            text: text.into(),
            status: EXIT_BAD_ARGUMENTS,
        }
    }
}

impl<E: std::error::Error> From<E> for Failure {
    fn from(error: E) -> Self {
        Self::error(error)
    }
}

#[derive(Parser)]
#[command(
    name = "metastoreutl",
    about = "Inspects, verifies and restores snapshot files and the data directories of stopped members",
    version,
    subcommand_required = true,
    arg_required_else_help = true
)]
struct CommandLine {
    /// Output format (fields, json, simple, table)
    #[arg(short = 'w', long, global = true, default_value = "simple")]
    write_out: String,
    /// Accepted for compatibility with etcdutl; has no effect
    #[arg(long, global = true, hide = true)]
    timeout: Option<String>,
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Manages snapshots
    Snapshot {
        #[command(subcommand)]
        command: SnapshotCommand,
    },
    /// Reclaims the disk space of deleted data in a data directory
    Defrag {
        /// Data directory of a stopped member
        #[arg(long)]
        data_dir: PathBuf,
        /// Raft log (WAL) directory (default: in the data directory)
        #[arg(long)]
        wal_dir: Option<PathBuf>,
        #[command(flatten)]
        ignored: IgnoredArguments,
    },
    /// Prints the hash of the key history in a snapshot, an etcd database or a data directory
    Hashkv {
        /// Snapshot, database or data directory
        path: PathBuf,
        /// Maximum revision to hash (0: latest)
        #[arg(long, default_value_t = 0)]
        rev: i64,
        /// Raft log (WAL) directory (default: in the data directory)
        #[arg(long)]
        wal_dir: Option<PathBuf>,
    },
    /// Prints the IDs, members and Raft log position of a data directory or snapshot as JSON
    Inspect {
        /// Data directory, snapshot or database
        path: PathBuf,
        /// Raft log (WAL) directory (default: in the data directory)
        #[arg(long)]
        wal_dir: Option<PathBuf>,
    },
    /// Verifies all checksums and the consistency of a data directory or snapshot
    Verify {
        /// Data directory, snapshot or database
        path: PathBuf,
        /// Raft log (WAL) directory (default: in the data directory)
        #[arg(long)]
        wal_dir: Option<PathBuf>,
    },
    /// Reports what can be salvaged from the data directories of one cluster, and writes it as a
    /// snapshot
    Recover {
        /// Data directories of stopped members; they are not modified
        #[arg(required = true)]
        data_dir: Vec<PathBuf>,
        /// Raft log (WAL) directory; repeat it for each member that has one
        #[arg(long)]
        wal_dir: Vec<PathBuf>,
        /// Snapshot file to create (default: only report)
        #[arg(long, value_name = "FILE")]
        output: Option<PathBuf>,
    },
    /// Converts an etcd data directory to MetaStore, or a snapshot to an etcd data directory
    Migrate(MigrateArguments),
    /// Prints the version
    Version(IgnoredArguments),
    /// Prints a completion script
    Completion {
        /// bash, elvish, fish, powershell or zsh
        shell: Shell,
    },
}

#[derive(Subcommand)]
enum SnapshotCommand {
    /// Prints hash, revision, total keys, total size and version of a snapshot
    Status {
        /// Snapshot file
        filename: PathBuf,
    },
    /// Restores a snapshot to a new data directory
    Restore(Box<RestoreArguments>),
}

/// Identity of the restored member. The defaults are etcdutl's.
#[derive(Args, Clone)]
struct MemberArguments {
    /// Name of this member
    #[arg(long, default_value = "default")]
    name: String,
    /// Members of the restored cluster
    #[arg(long, default_value = "default=http://localhost:2380")]
    initial_cluster: String,
    /// Initial cluster token of the restored cluster
    #[arg(long, default_value = "etcd-cluster")]
    initial_cluster_token: String,
    /// This member's peer URLs
    #[arg(long, default_value = "http://localhost:2380")]
    initial_advertise_peer_urls: String,
    /// Amount to add to the revision, so that clients do not see the revision go backwards
    #[arg(long, default_value_t = 0)]
    bump_revision: u64,
    /// Mark the bumped revision as compacted (required with --bump-revision)
    #[arg(long)]
    mark_compacted: bool,
    /// Skip the checksum verification (required for a file that was copied from a data directory)
    #[arg(long)]
    skip_hash_check: bool,
}

#[derive(Args)]
struct RestoreArguments {
    /// Snapshot file
    filename: PathBuf,
    #[command(flatten)]
    member: MemberArguments,
    /// Data directory to create (default: <name>.metastore, or <name>.etcd if invoked as etcdutl)
    #[allow(rustdoc::invalid_html_tags, reason = "this is the help text")]
    #[arg(long, value_parser = path_or_empty())]
    data_dir: Option<PathBuf>,
    /// Raft log (WAL) directory (default: in the data directory)
    #[arg(long, value_parser = path_or_empty())]
    wal_dir: Option<PathBuf>,
    /// Engine that the member will be started with (rocksdb, memory)
    #[arg(long, default_value = "rocksdb", value_parser = parse_engine)]
    engine: EngineKind,
    /// Disable authentication, for example if the passwords are lost; users and roles are kept
    #[arg(long)]
    disable_auth: bool,
    /// Enable authentication, and set root's password from this file; other users and roles are
    /// kept
    #[arg(long)]
    root_password_file: Option<PathBuf>,
    /// Accepted for compatibility with etcdutl; has no effect
    #[arg(long, hide = true)]
    initial_memory_map_size: Option<u64>,
}

#[derive(Args)]
struct MigrateArguments {
    /// Data directory of a stopped etcd member
    #[arg(
        long,
        conflicts_with = "from_snapshot",
        required_unless_present = "from_snapshot"
    )]
    from_etcd: Option<PathBuf>,
    /// etcd's WAL directory, if it is outside --from-etcd
    #[arg(long, requires = "from_etcd")]
    from_wal_dir: Option<PathBuf>,
    /// Snapshot to convert to an etcd data directory
    #[arg(long)]
    from_snapshot: Option<PathBuf>,
    #[command(flatten)]
    member: MemberArguments,
    /// Data directory to create
    #[arg(long)]
    data_dir: PathBuf,
    /// Raft log (WAL) directory (default: in the data directory)
    #[arg(long)]
    wal_dir: Option<PathBuf>,
    /// Engine that the member will be started with (rocksdb, memory)
    #[arg(long, default_value = "rocksdb", value_parser = parse_engine)]
    engine: EngineKind,
}

/// clap's own parser rejects an empty path.
fn path_or_empty() -> impl TypedValueParser<Value = PathBuf> {
    OsStringValueParser::new().map(PathBuf::from)
}

fn parse_engine(text: &str) -> Result<EngineKind, String> {
    match text {
        "rocksdb" => Ok(EngineKind::RocksDb),
        "memory" => Ok(EngineKind::Memory),
        _ => Err("expected rocksdb or memory".to_owned()),
    }
}

fn main() -> ExitCode {
    let arguments: Vec<_> = std::env::args_os().skip(1).collect();
    let cli = match command_line::parse(&arguments, Subcommands::Abbreviated) {
        Ok(cli) => cli,
        Err(error) => {
            // If the output is closed, there is nowhere to report that.
            let _ = error.print();
            return ExitCode::from(if error.use_stderr() { EXIT_ERROR } else { 0 });
        }
    };
    init_logging();
    // Make all created files accessible only to their owner.
    rustix::process::umask(rustix::fs::Mode::RWXG | rustix::fs::Mode::RWXO);
    match execute(cli) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            eprintln!("Error: {}", failure.text);
            ExitCode::from(failure.status)
        }
    }
}

/// Logs go to stderr, so that stdout can be parsed.
fn init_logging() {
    let subscriber = tracing_subscriber::fmt()
        .with_writer(progress::clear_line)
        .with_ansi(std::io::stderr().is_terminal())
        .with_target(false)
        .with_max_level(tracing::Level::INFO);
    let _ = subscriber.try_init();
}

fn execute(cli: CommandLine) -> Result<(), Failure> {
    let format = || Format::parse(&cli.write_out);
    match cli.command {
        Command::Snapshot {
            command: SnapshotCommand::Status { filename },
        } => status::run(&filename, format()?),
        Command::Snapshot {
            command: SnapshotCommand::Restore(mut arguments),
        } => {
            // As in etcdutl, an empty path selects the default.
            for directory in [&mut arguments.data_dir, &mut arguments.wal_dir] {
                directory.take_if(|path| path.as_os_str().is_empty());
            }
            restore::run(&arguments)
        }
        Command::Defrag {
            data_dir,
            wal_dir,
            ignored,
        } => {
            ignored.warn();
            defragment(&data_dir, wal_dir.as_deref())
        }
        Command::Hashkv { path, rev, wal_dir } => {
            hash_kv::run(&path, wal_dir.as_deref(), rev, format()?)
        }
        Command::Inspect { path, wal_dir } => data_directory::inspect(&path, wal_dir.as_deref()),
        Command::Verify { path, wal_dir } => verify::run(&path, wal_dir.as_deref()),
        Command::Recover {
            data_dir,
            wal_dir,
            output,
        } => recover::run(&data_dir, &wal_dir, output.as_deref()),
        Command::Migrate(arguments) => migrate::run(&arguments),
        Command::Version(ignored) => {
            ignored.warn();
            print_line(format!(
                "metastoreutl version: {}",
                version::METASTORE_VERSION
            ));
            print_line(format!("etcdutl version: {}", version::ETCD_VERSION));
            print_line(format!(
                "API version: {}",
                version::Version::local().major_minor()
            ));
            Ok(())
        }
        Command::Completion { shell } => {
            let mut command = CommandLine::command();
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut command, "metastoreutl", &mut script);
            print_line(String::from_utf8_lossy(&script));
            Ok(())
        }
    }
}

fn defragment(data_directory: &Path, wal_directory: Option<&Path>) -> Result<(), Failure> {
    let directory = data_directory::OpenDirectory::open(data_directory, wal_directory)?;
    let before = directory.reader.size()?.physical_bytes;
    progress::spin("Defragmenting", || {
        directory.reader.engine().compact_files()
    })?;
    let after = directory.reader.size()?.physical_bytes;
    tracing::info!(
        "data-dir" = %data_directory.display(),
        "bytes-before" = before,
        "bytes-after" = after,
        "finished defragmentation"
    );
    Ok(())
}
