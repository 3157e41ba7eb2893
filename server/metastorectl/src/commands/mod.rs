//! The command table, dispatch and help. Each group of commands has its own module.

mod auth;
mod check;
mod completion;
mod concurrency;
mod endpoint;
mod key_value;
mod lease;
mod maintenance;
mod make_mirror;
mod member;
mod mirror;
mod txn;
mod ui;
mod usage;
mod watch;

use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::fmt::Write as _;
use std::time::Duration;

use futures::future::BoxFuture;
use metastore_cli::command_line::{Subcommands, locate};
use metastore_cli::most_similar;
use metastore_proto::version::{ETCD_VERSION, Version};

use crate::client::{Client, ClientOptions};
use crate::failure::Failure;
use crate::flags::{
    Arguments, FlagSpec, Kind, boolean_flag, bytes_flag, flag, number_flag, text_flag,
};
use crate::output::Printer;
use crate::terminal::{print_line, write_stdout};

const PROGRAM: &str = "metastorectl";

type Handler = fn(Context) -> BoxFuture<'static, Result<(), Failure>>;

/// The definition of a subcommand.
pub struct Command {
    /// The subcommand path, e.g. `["lease", "grant"]`.
    pub path: &'static [&'static str],
    /// The synopsis of its arguments.
    pub usage: &'static str,
    /// A one-line description.
    pub help: &'static str,
    /// The command-specific flags.
    pub flags: &'static [FlagSpec],
    /// The handler.
    pub run: Handler,
}

impl Command {
    /// Whether the command runs without a server. Only such commands allow a flag and its
    /// environment variable to both be set.
    fn is_offline(&self) -> bool {
        ["version", "completion", "options"].contains(&self.path[0])
    }
}

const fn command(
    path: &'static [&'static str],
    usage: &'static str,
    help: &'static str,
    flags: &'static [FlagSpec],
    run: Handler,
) -> Command {
    Command {
        path,
        usage,
        help,
        flags,
        run,
    }
}

/// Groups of commands, in the order of `--help`.
const GROUPS: &[(&str, &[&[Command]])] = &[
    (
        "Key-value commands",
        &[
            key_value::COMMANDS,
            txn::COMMANDS,
            lease::COMMANDS,
            watch::COMMANDS,
        ],
    ),
    (
        "Cluster maintenance commands",
        &[
            member::COMMANDS,
            endpoint::COMMANDS,
            maintenance::COMMANDS,
            usage::COMMANDS,
            ui::COMMANDS,
            mirror::COMMANDS,
        ],
    ),
    ("Concurrency commands", &[concurrency::COMMANDS]),
    ("Authentication commands", &[auth::COMMANDS]),
    (
        "Utility commands",
        &[
            make_mirror::COMMANDS,
            check::COMMANDS,
            completion::COMMANDS,
            UTILITY_COMMANDS,
        ],
    ),
];

const UTILITY_COMMANDS: &[Command] = &[
    command(
        &["version"],
        "",
        "Print the version of metastorectl",
        &[],
        |_| Box::pin(async { version() }),
    ),
    command(&["options"], "", "Print the global flags", &[], |_| {
        Box::pin(async { options() })
    }),
];

/// etcdctl's global flags, with its defaults.
pub const GLOBAL_FLAGS: &[FlagSpec] = &[
    flag(
        "endpoints",
        Kind::List,
        "127.0.0.1:2379",
        "Comma-separated endpoints, as host:port or URLs. The first one that responds is used",
    ),
    boolean_flag(
        "debug",
        "Accepted for compatibility with etcdctl; has no effect",
    ),
    flag(
        "write-out",
        Kind::Text,
        "simple",
        "Output format: simple, fields, json, protobuf or table",
    )
    .short('w'),
    boolean_flag("hex", "Show keys, values and ids in hexadecimal"),
    flag(
        "dial-timeout",
        Kind::Duration,
        "2s",
        "Timeout for establishing a connection",
    ),
    flag(
        "command-timeout",
        Kind::Duration,
        "5s",
        "Timeout for short-running commands. Watches, locks, transactions, and commands on users and roles have none, and wait for a member. Snapshots, hashes, defragmentation and physical compaction have one only if you set this flag",
    ),
    flag(
        "keepalive-time",
        Kind::Duration,
        "2s",
        "Interval of keepalive pings. Values below 10s are raised to 10s; 0 disables pings",
    ),
    flag(
        "keepalive-timeout",
        Kind::Duration,
        "6s",
        "Close the connection if a keepalive ping is not acknowledged within this time",
    ),
    number_flag(
        "max-request-bytes",
        "Accepted for compatibility with etcdctl. The server's --max-request-bytes is the limit",
    ),
    number_flag(
        "max-recv-bytes",
        "Maximum response size in bytes. 0 means 2 GiB",
    ),
    flag(
        "insecure-transport",
        Kind::Boolean,
        "true",
        "Use plaintext for endpoints without https://, unless TLS files are given",
    ),
    flag(
        "insecure-discovery",
        Kind::Boolean,
        "true",
        "Also use endpoints from --discovery-srv that have no TLS",
    ),
    boolean_flag(
        "insecure-skip-tls-verify",
        "Skip verification of the server's certificate. This allows man-in-the-middle attacks",
    ),
    bytes_flag("cert", "TLS client certificate file"),
    bytes_flag("key", "Private key of --cert"),
    bytes_flag(
        "cacert",
        "CA bundle for verifying server certificates. Defaults to the system's CAs",
    ),
    text_flag(
        "auth-jwt-token",
        "JWT to authenticate with, instead of --user and --password",
    ),
    text_flag(
        "user",
        "User name, or name:password. Prompts for a missing password",
    ),
    text_flag(
        "password",
        "Password for --user, which must then be just the name",
    ),
    text_flag(
        "discovery-srv",
        "Discover endpoints from the SRV records of this DNS domain",
    )
    .short('d'),
    text_flag(
        "discovery-srv-name",
        "Suffix of the SRV service name: `name` queries `_etcd-client-name`",
    ),
    boolean_flag("help", "Print help").short('h'),
];

/// `--version`, which is valid only when no command is given.
const VERSION_FLAG: FlagSpec = boolean_flag("version", "Print the version");

/// Arguments and options of a command.
pub struct Context {
    /// Flags and arguments.
    pub arguments: Arguments,
    /// Prints responses.
    pub printer: Printer,
    /// Connection options.
    pub options: ClientOptions,
}

impl Context {
    /// The timeout of a call whose duration grows with the store, and which reports no progress.
    /// The default of `--command-timeout` is too short for it, so the flag applies only if it is
    /// set. Keepalive pings detect a member that has died.
    pub fn long_call_timeout(&self) -> Duration {
        const LAST_RESORT: Duration = Duration::from_secs(24 * 60 * 60);
        if self.arguments.is_set("command-timeout") {
            self.options.command_timeout
        } else {
            LAST_RESORT
        }
    }

    /// Connects to the first endpoint that responds.
    ///
    /// # Errors
    /// A [`Failure`] if no endpoint responds within the command timeout, or authentication fails.
    pub async fn client(&self) -> Result<Client, Failure> {
        Client::connect(&self.options).await
    }

    /// Returns a client for a command without a deadline, whose calls wait for a member.
    ///
    /// # Errors
    /// A [`Failure`] if the endpoints or TLS files are invalid, or authentication fails.
    pub async fn waiting_client(&self) -> Result<Client, Failure> {
        Client::waiting(&self.options).await
    }

    /// Like [`Self::client`], but connects only to `endpoint`.
    pub async fn client_for(&self, endpoint: &str) -> Result<Client, Failure> {
        Client::connect(&self.options.with_endpoint(endpoint)).await
    }

    /// Returns the only positional argument, or fails with `usage_error`.
    pub fn single_argument(&self, usage_error: &str) -> Result<&OsStr, Failure> {
        match self.arguments.positional.as_slice() {
            [argument] => Ok(argument.as_os_str()),
            _ => Err(Failure::bad_args(usage_error)),
        }
    }

    /// Returns the number of positional arguments.
    pub fn argument_count(&self) -> usize {
        self.arguments.positional.len()
    }
}

fn commands() -> impl Iterator<Item = &'static Command> {
    GROUPS
        .iter()
        .flat_map(|(_, tables)| *tables)
        .flat_map(|table| *table)
}

/// Runs the command that the arguments name.
///
/// # Errors
/// A [`Failure`] if the command line is invalid or the command fails. The caller prints the message
/// and exits with the code.
pub fn run(arguments: &[OsString]) -> Result<(), Failure> {
    let (command, rest) = match find_command(arguments)? {
        ParsedCommand::Command(command, rest) => (command, rest),
        ParsedCommand::Help(path, flags) => {
            let known_flags = GLOBAL_FLAGS.iter().chain([&VERSION_FLAG]);
            if Arguments::parse(&flags, &known_flags.collect::<Vec<_>>())?.boolean("version") {
                print_line(format!("metastorectl {}", env!("CARGO_PKG_VERSION")));
                return Ok(());
            }
            let path: Vec<_> = path.iter().map(String::as_str).collect();
            write_stdout(help(&path).as_bytes());
            return Ok(());
        }
    };

    let flags: Vec<&FlagSpec> = command.flags.iter().chain(GLOBAL_FLAGS).collect();
    let mut arguments = Arguments::parse(&rest, &flags)?;
    if arguments.boolean("help") {
        write_stdout(command_help(command).as_bytes());
        return Ok(());
    }

    read_environment(&mut arguments, command.is_offline())?;
    let mut context = Context {
        printer: Printer::new(arguments.text("write-out"), arguments.boolean("hex"))?,
        options: ClientOptions::from_flags(&arguments)?,
        arguments,
    };

    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()?;
    let result = runtime.block_on(async {
        context.options.discover(&context.arguments).await?;
        (command.run)(context).await
    });
    // A thread that is blocked on stdin must not delay the exit.
    runtime.shutdown_background();
    result
}

/// Global flags that were not given are taken from `ETCDCTL_…`. As in etcdctl, a flag that is set
/// in both places is an error.
fn read_environment(arguments: &mut Arguments, is_offline: bool) -> Result<(), Failure> {
    warn_about_unknown_variables();

    for flag in GLOBAL_FLAGS {
        let variable = flag.environment_variable();
        if arguments.is_set(flag.name) && std::env::var_os(&variable).is_some() && !is_offline {
            return Err(Failure::error(format!(
                "--{} and {variable} are both set; unset one of them",
                flag.name
            )));
        }
        if arguments.is_set(flag.name) || flag.name == "help" {
            continue;
        }
        match std::env::var_os(&variable) {
            Some(value) if !value.is_empty() => arguments.set(flag, &value)?,
            _ => {}
        }
    }
    Ok(())
}

/// With a typo such as `ETCDCTL_ENDPOINT`, a command goes to the default endpoint, which may belong
/// to another cluster.
fn warn_about_unknown_variables() {
    const WITHOUT_A_FLAG: [&str; 3] = [
        "ETCDCTL_API",
        "ETCDCTL_WATCH_KEY",
        "ETCDCTL_WATCH_RANGE_END",
    ];
    for (name, _) in std::env::vars_os() {
        let name = name.to_string_lossy();
        let is_known = WITHOUT_A_FLAG.contains(&&*name)
            || GLOBAL_FLAGS
                .iter()
                .any(|flag| flag.environment_variable() == name);
        if name.starts_with("ETCDCTL_") && !is_known {
            eprintln!("Warning: ignoring the unrecognized environment variable {name}");
        }
    }
}

enum ParsedCommand {
    Command(&'static Command, Vec<OsString>),
    /// The path of the command group to list, and the flags that were given.
    Help(Vec<String>, Vec<OsString>),
}

/// Resolves the subcommand path. Flags may appear between subcommands, and a unique prefix may
/// abbreviate each one.
fn find_command(arguments: &[OsString]) -> Result<ParsedCommand, Failure> {
    let tree = command_tree();
    let located = locate(&tree, arguments, Subcommands::Abbreviated);
    let path = &located.path[..];
    if let Some(command) = commands().find(|command| command.path == path) {
        return Ok(ParsedCommand::Command(command, located.arguments()));
    }

    match located.rest {
        [word, topics @ ..] if word == "help" && path.is_empty() => match find_command(topics)? {
            ParsedCommand::Command(command, _) => {
                Ok(ParsedCommand::Command(command, vec!["-h".into()]))
            }
            help => Ok(help),
        },
        rest => match rest.iter().find(|word| *word != "--") {
            Some(word) => Err(unknown_command(path, &word.to_string_lossy())),
            None => {
                let path = path.iter().map(ToString::to_string).collect();
                Ok(ParsedCommand::Help(path, located.flags))
            }
        },
    }
}

/// The command table, as clap's definitions.
fn command_tree() -> clap::Command {
    let program = clap::Command::new(PROGRAM)
        .disable_help_flag(true)
        .args(GLOBAL_FLAGS.iter().map(|flag| flag.to_clap().global(true)));
    commands().fold(program, |program, command| add(program, command, 0))
}

/// Adds `command` below `parent`, the clap command for `command.path[..depth]`.
fn add(parent: clap::Command, command: &Command, depth: usize) -> clap::Command {
    let Some(word) = command.path.get(depth) else {
        return parent
            .about(command.help)
            .args(command.flags.iter().map(|flag| flag.to_clap()));
    };
    match parent.find_subcommand(word) {
        Some(_) => parent.mut_subcommand(word, |group| add(group, command, depth + 1)),
        None => parent.subcommand(add(clap::Command::new(word), command, depth + 1)),
    }
}

fn subcommands(path: &[&str]) -> BTreeSet<&'static str> {
    let descendants = commands().filter(|command| command.path.starts_with(path));
    descendants
        .filter_map(|command| command.path.get(path.len()).copied())
        .collect()
}

fn unknown_command(path: &[&str], argument: &str) -> Failure {
    let parent = [&["metastorectl"], path].concat().join(" ");
    let hint = match (path, argument) {
        // etcdctl had these two subcommands up to version 3.5, so users may still try them.
        (["snapshot"], "restore" | "status") => format!("use `metastoreutl snapshot {argument}`"),
        _ => match most_similar(argument, subcommands(path)) {
            Some(similar) => format!("did you mean `{parent} {similar}`?"),
            None => format!("`{parent} --help` lists the commands"),
        },
    };
    Failure::error(format!("unknown command {argument:?} for {parent:?}")).with_hint(Some(hint))
}

fn version() -> Result<(), Failure> {
    // The first two lines match etcdctl's output, because scripts parse them.
    print_line(format!("etcdctl version: {ETCD_VERSION}"));
    print_line(format!("API version: {}", Version::local().major_minor()));
    print_line(format!(
        "metastorectl version: {}",
        env!("CARGO_PKG_VERSION")
    ));
    Ok(())
}

fn options() -> Result<(), Failure> {
    print_line(
        "Every command takes these flags. Each has an environment variable, such as ETCDCTL_ENDPOINTS for --endpoints.\n",
    );
    write_stdout(flag_lines(GLOBAL_FLAGS).as_bytes());
    Ok(())
}

fn flag_lines(flags: &[FlagSpec]) -> String {
    let names: Vec<String> = flags
        .iter()
        .map(|flag| {
            let short = flag
                .short
                .map_or("    ".to_owned(), |letter| format!("-{letter}, "));
            format!("  {short}--{} {}", flag.name, flag.kind.value_name())
                .trim_end()
                .to_owned()
        })
        .collect();
    let width = names.iter().map(String::len).max().unwrap_or(0);
    let mut text = String::new();
    for (name, flag) in names.iter().zip(flags) {
        let default = match (flag.kind, flag.default) {
            (Kind::Boolean, "false") | (_, "" | "0") => String::new(),
            (Kind::Text | Kind::Bytes, default) => format!(" (default \"{default}\")"),
            (Kind::List, default) => format!(" (default [{default}])"),
            (_, default) => format!(" (default {default})"),
        };
        let _ = writeln!(text, "{name:width$}   {}{default}", flag.help);
    }
    text
}

fn command_help(command: &Command) -> String {
    let mut text = format!(
        "{}\n\nUsage:\n  metastorectl {} {}\n",
        command.help,
        command.path.join(" "),
        command.usage
    );
    if !command.flags.is_empty() {
        let _ = write!(text, "\nFlags:\n{}", flag_lines(command.flags));
    }
    text.push_str("\n\"metastorectl options\" lists the global flags, such as --endpoints.\n");
    text
}

/// Returns the help text that lists the subcommands of `path`.
fn help(path: &[&str]) -> String {
    let mut text = String::from(
        "The command-line client of MetaStore and etcd.\n\nUsage:\n  metastorectl [command]\n",
    );
    for (title, tables) in GROUPS {
        let group_commands: Vec<_> = tables
            .iter()
            .flat_map(|table| *table)
            .filter(|command| command.path.starts_with(path))
            .collect();
        if group_commands.is_empty() {
            continue;
        }
        let _ = write!(text, "\n{title}:\n");
        for command in group_commands {
            let _ = writeln!(text, "  {:24} {}", command.path.join(" "), command.help);
        }
    }
    if path.is_empty() {
        let flags = [GLOBAL_FLAGS, &[VERSION_FLAG]].concat();
        let _ = write!(text, "\nGlobal flags:\n{}", flag_lines(&flags));
    }
    text.push_str(
        "\n\"metastorectl [command] --help\" shows the arguments and flags of a command.\n",
    );
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn command_path(line: &str) -> Option<Vec<&'static str>> {
        let arguments: Vec<_> = line.split(' ').map(OsString::from).collect();
        match find_command(&arguments) {
            Ok(ParsedCommand::Command(command, _)) => Some(command.path.to_vec()),
            _ => None,
        }
    }

    #[test]
    fn commands_are_found_among_flags_and_by_unique_prefixes() {
        assert_eq!(command_path("get a"), Some(vec!["get"]));
        assert_eq!(
            command_path("--endpoints a:1 -w json endpoint --cluster status"),
            Some(vec!["endpoint", "status"])
        );
        assert_eq!(
            command_path("comp 5"),
            None,
            "ambiguous: compaction or completion"
        );
        assert_eq!(command_path("compa 5"), Some(vec!["compaction"]));
        assert_eq!(command_path("le gr 5"), Some(vec!["lease", "grant"]));
        assert_eq!(command_path("nonsense"), None);
    }

    #[test]
    fn no_command_has_a_flag_twice() {
        for command in commands() {
            let names: Vec<_> = command
                .flags
                .iter()
                .chain(GLOBAL_FLAGS)
                .map(|flag| flag.name)
                .collect();
            let mut unique = names.clone();
            unique.sort_unstable();
            unique.dedup();
            assert_eq!(unique.len(), names.len(), "{:?}", command.path);
        }
    }
}
