//! `completion`: shell completion scripts, which clap generates from the command table.

use clap::{Arg, ArgAction};
use clap_complete::Shell;

use super::{Command, Context, GLOBAL_FLAGS, command, commands};
use crate::failure::Failure;
use crate::flags::{FlagSpec, Kind};
use crate::terminal::write_stdout;

const PROGRAM: &str = "metastorectl";

pub(super) const COMMANDS: &[Command] = &[command(
    &["completion"],
    "[bash|zsh|fish|powershell]",
    "Print a shell completion script",
    &[],
    |context| Box::pin(async move { completion(&context) }),
)];

fn completion(context: &Context) -> Result<(), Failure> {
    let [shell] = context.arguments.positional.as_slice() else {
        let count = context.argument_count();
        return Err(Failure::error(format!(
            "accepts 1 arg(s), received {count}"
        )));
    };
    let shell: Shell = shell.to_string_lossy().parse().map_err(|_| {
        Failure::error(format!(
            "invalid argument {shell:?} for \"{PROGRAM} completion\""
        ))
    })?;
    let program = clap::Command::new(PROGRAM)
        .disable_help_flag(true)
        .args(GLOBAL_FLAGS.iter().map(|flag| argument(flag).global(true)));
    let mut program = commands().fold(program, |program, command| add(program, command, 0));
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut program, PROGRAM, &mut script);
    write_stdout(&script);
    Ok(())
}

/// Adds `command` below `parent`, the clap command for `command.path[..depth]`.
fn add(parent: clap::Command, command: &Command, depth: usize) -> clap::Command {
    let Some(word) = command.path.get(depth) else {
        return parent
            .about(command.help)
            .args(command.flags.iter().map(argument));
    };
    match parent.find_subcommand(word) {
        Some(_) => parent.mut_subcommand(word, |group| add(group, command, depth + 1)),
        None => parent.subcommand(add(clap::Command::new(word), command, depth + 1)),
    }
}

fn argument(flag: &FlagSpec) -> Arg {
    let action = if flag.kind == Kind::Boolean {
        ArgAction::SetTrue
    } else {
        ArgAction::Set
    };
    Arg::new(flag.name)
        .long(flag.name)
        .short(flag.short)
        .help(flag.help)
        .action(action)
}
