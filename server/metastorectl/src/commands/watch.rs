//! The `watch` command.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::process::Stdio;
use std::sync::Arc;

use metastore_proto::error_text::EtcdError;
use metastore_proto::etcdserverpb as pb;
use tokio::io::AsyncBufReadExt;
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::{broadcast, mpsc};

use super::{Command, Context, command};
use crate::failure::{ExitCode, Failure};
use crate::flags::{Arguments, FlagSpec, boolean_flag, number_flag};
use crate::keys;
use crate::output::Printer;
use crate::output::decode_pair;
use crate::output::simple::event_type;
use crate::quote::{quote, split_arguments};
use crate::terminal::print_line;
use crate::watch::Watch;

const FLAGS: &[FlagSpec] = &[
    boolean_flag("interactive", "Read `watch` commands from standard input").short('i'),
    boolean_flag("prefix", "Watch all keys with this prefix"),
    number_flag("rev", "Revision to start at. 0 means the next one"),
    boolean_flag("prev-kv", "Also show the value before each change"),
    boolean_flag(
        "progress-notify",
        "Request periodic progress notifications from the server",
    ),
];

pub(super) const COMMANDS: &[Command] = &[command(
    &["watch"],
    "[options] [key or prefix] [range_end] [--] [exec-command arg1 arg2 ...]",
    "Watch a key or range, and optionally run a command for each event",
    FLAGS,
    |context| Box::pin(watch(context)),
)];

const BAD_ARGUMENT_COUNT: &str = "bad number of arguments";

/// The keys to watch, and the command to run for each event.
#[derive(Debug, PartialEq)]
struct WatchArguments {
    create: pb::WatchCreateRequest,
    exec: Vec<OsString>,
}

/// Returns the key and the range end from the environment, if they are set.
fn key_range_from_environment() -> Result<Vec<OsString>, Failure> {
    let read = |name| std::env::var_os(name).filter(|value| !value.is_empty());
    match (read("ETCDCTL_WATCH_KEY"), read("ETCDCTL_WATCH_RANGE_END")) {
        (None, Some(end)) => Err(Failure::bad_args(format!(
            "ETCDCTL_WATCH_RANGE_END={end:?} needs ETCDCTL_WATCH_KEY"
        ))),
        (key, end) => Ok(key.into_iter().chain(end).collect()),
    }
}

fn parse(arguments: &Arguments, environment_range: &[OsString]) -> Result<WatchArguments, Failure> {
    let (key_range, exec) = match arguments.separator {
        Some(position) => arguments.positional.split_at(position),
        None => (arguments.positional.as_slice(), [].as_slice()),
    };
    if arguments.separator.is_some() && exec.is_empty() {
        return Err(Failure::bad_args("a command is missing after --"));
    }

    let key_range = match (key_range, environment_range) {
        (key_range, []) => key_range,
        ([], environment_range) => environment_range,
        _ => {
            return Err(Failure::bad_args(
                "the key is given twice: as an argument and in ETCDCTL_WATCH_KEY",
            ));
        }
    };

    let (key, end) = match key_range {
        [] => return Err(Failure::bad_args(BAD_ARGUMENT_COUNT)),
        [key, end] => (key, Some(end)),
        [key, ..] => (key, None),
    };
    let prefix = arguments.boolean("prefix");
    if prefix && end.is_some() {
        return Err(Failure::bad_args("--prefix takes one key and no range end"));
    }

    let (key, range_end) = keys::range(key.as_bytes(), end, prefix, false);
    Ok(WatchArguments {
        create: pb::WatchCreateRequest {
            key,
            range_end,
            start_revision: arguments.number("rev"),
            progress_notify: arguments.boolean("progress-notify"),
            prev_kv: arguments.boolean("prev-kv"),
            ..Default::default()
        },
        exec: exec.to_vec(),
    })
}

async fn watch(context: Context) -> Result<(), Failure> {
    let environment_range = key_range_from_environment()?;
    if context.arguments.boolean("interactive") {
        return run_interactive(&context, &environment_range).await;
    }
    let spec = parse(&context.arguments, &environment_range)?;
    let client = context.waiting_client().await?;
    let mut watch = Watch::new(&client, spec.create).requiring_leader();
    while let Some(response) = watch.next().await? {
        handle_response(&context.printer, &response, &spec.exec).await?;
    }
    Err(Failure::new(
        ExitCode::Interrupted,
        "watch is canceled by the server",
    ))
}

/// A response in the interactive mode, and the command of its watch.
type Delivery = (Result<pb::WatchResponse, tonic::Status>, Arc<[OsString]>);

/// Capacity of the queues between the interactive mode and its watches.
const QUEUE_CAPACITY: usize = 16;

/// Reads `watch …` and `progress` from stdin while events arrive.
async fn run_interactive(context: &Context, environment_range: &[OsString]) -> Result<(), Failure> {
    let client = context.waiting_client().await?;
    let (sender, mut deliveries) = mpsc::channel::<Delivery>(QUEUE_CAPACITY);
    let progress = broadcast::Sender::new(QUEUE_CAPACITY);
    // As in etcdctl, the next line is read only after the previous line's watch has been created.
    let mut is_creating = false;
    let mut lines = tokio::io::BufReader::new(tokio::io::stdin()).split(b'\n');
    loop {
        let line = tokio::select! {
            Some((response, exec)) = deliveries.recv() => {
                let response = response?;
                is_creating &= !response.created && !response.canceled;
                handle_response(&context.printer, &response, &exec).await?;
                continue;
            }
            line = lines.next_segment(), if !is_creating => line,
        };

        let Ok(Some(line)) = line else {
            return Err(Failure::new(
                ExitCode::InvalidInput,
                "error reading watch request line: EOF",
            ));
        };

        match parse_input(&line, environment_range)? {
            WatchInput::Watch(spec) => {
                is_creating = true;
                let watch = Watch::new(&client, spec.create).requiring_leader();
                let exec = spec.exec.into();
                tokio::spawn(deliver(watch, exec, progress.subscribe(), sender.clone()));
            }
            // Sending fails if there is no watch, and then there is no progress to report.
            WatchInput::Progress => drop(progress.send(())),
            WatchInput::Invalid(error) => eprintln!("{error}"),
        }
    }
}

/// Runs one watch of the interactive mode, until it is canceled or fails.
async fn deliver(
    mut watch: Watch,
    exec: Arc<[OsString]>,
    mut progress: broadcast::Receiver<()>,
    deliveries: mpsc::Sender<Delivery>,
) {
    loop {
        let response = tokio::select! {
            response = watch.next() => response.transpose(),
            Ok(()) | Err(RecvError::Lagged(_)) = progress.recv() => {
                watch.request_progress();
                continue;
            }
        };
        let Some(response) = response else {
            return;
        };
        let has_failed = response.is_err();
        if deliveries.send((response, exec.clone())).await.is_err() || has_failed {
            return;
        }
    }
}

enum WatchInput {
    Watch(WatchArguments),
    Progress,
    Invalid(String),
}

fn parse_input(line: &[u8], environment_range: &[OsString]) -> Result<WatchInput, Failure> {
    let words = split_arguments(line)?;
    let quoted = quote(line);
    match words.first().map(|word| word.as_bytes()) {
        Some(b"progress") => Ok(WatchInput::Progress),
        Some(b"watch") if words.len() < 2 && environment_range.is_empty() => Ok(
            WatchInput::Invalid(format!("{quoted} is missing the key to watch")),
        ),
        Some(b"watch") => {
            let flags: Vec<_> = FLAGS.iter().collect();
            let arguments = Arguments::parse(&words[1..], &flags)
                .map_err(|failure| Failure::bad_args(failure.message))?;
            Ok(WatchInput::Watch(parse(&arguments, environment_range)?))
        }
        _ => Ok(WatchInput::Invalid(format!(
            "{quoted} is neither watch nor progress"
        ))),
    }
}

/// Prints a response, and runs the watch's command for each event.
async fn handle_response(
    printer: &Printer,
    response: &pb::WatchResponse,
    exec: &[OsString],
) -> Result<(), Failure> {
    if response.created && !response.canceled {
        // Like etcdctl, do not print the `created` response.
        return Ok(());
    }

    if response.canceled {
        let reason = match (response.compact_revision, response.cancel_reason.as_str()) {
            (0, "") => "etcdserver: mvcc: required revision is a future revision",
            (0, reason) => reason,
            _ => EtcdError::Compacted.text(),
        };
        eprintln!("watch was canceled ({reason})");
    } else if response.events.is_empty() {
        let revision = response.header.as_ref().map_or(0, |header| header.revision);
        print_line(format!("progress notify: {revision}"));
    }
    printer.watch(response)?;

    if let [program, arguments @ ..] = exec {
        for event in &response.events {
            exec_for_event(program, arguments, response, event).await?;
        }
    }
    Ok(())
}

async fn exec_for_event(
    program: &OsStr,
    arguments: &[OsString],
    response: &pb::WatchResponse,
    event: &metastore_proto::mvccpb::Event,
) -> Result<(), Failure> {
    let pair = event.kv.as_ref().map(decode_pair).unwrap_or_default();
    let revision = response.header.as_ref().map_or(0, |header| header.revision);
    let kind = event_type(event.r#type);
    let status = tokio::process::Command::new(program)
        .args(arguments)
        .env("ETCD_WATCH_REVISION", revision.to_string())
        .env("ETCD_WATCH_EVENT_TYPE", quote(kind.as_bytes()))
        .env("ETCD_WATCH_KEY", quote(&pair.key))
        .env("ETCD_WATCH_VALUE", quote(&pair.value))
        .stdin(Stdio::null())
        .status()
        .await;
    let problem = match status {
        Ok(status) if status.success() => return Ok(()),
        Ok(status) => status.to_string(),
        Err(error) => error.to_string(),
    };
    eprintln!(
        "command [{} {}] error ({problem})",
        program.display(),
        arguments.join(OsStr::new(" ")).display()
    );
    Err(Failure::silent(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_line(line: &str, environment_key: &str) -> Result<WatchArguments, Failure> {
        let words: Vec<_> = line.split(' ').map(OsString::from).collect();
        let arguments = Arguments::parse(&words, &FLAGS.iter().collect::<Vec<_>>())?;
        let environment_range: Vec<_> = environment_key
            .split_terminator(' ')
            .map(OsString::from)
            .collect();
        parse(&arguments, &environment_range)
    }

    #[test]
    fn keys_are_separated_from_the_command() {
        let parsed = parse_line("foo bar --rev 7 -- echo -n x", "").expect("valid");
        assert_eq!(parsed.create.key, "foo");
        assert_eq!(parsed.create.range_end, "bar");
        assert_eq!(parsed.create.start_revision, 7);
        assert_eq!(parsed.exec, ["echo", "-n", "x"]);
        let parsed = parse_line("-- echo", "foo").expect("valid");
        assert_eq!((&*parsed.create.key, parsed.exec.len()), (&b"foo"[..], 1));
        assert!(parse_line("foo", "other").is_err());
        assert!(parse_line("foo --", "").is_err());
        assert!(parse_line("--prefix", "").is_err());
        assert!(parse_line("a b --prefix", "").is_err());
    }
}
