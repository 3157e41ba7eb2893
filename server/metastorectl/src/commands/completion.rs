//! `completion`: shell completion scripts, which clap generates from the command table.

use clap_complete::Shell;

use super::{Command, Context, PROGRAM, command, command_tree};
use crate::failure::Failure;
use crate::terminal::write_stdout;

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
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut command_tree(), PROGRAM, &mut script);
    write_stdout(&script);
    Ok(())
}
