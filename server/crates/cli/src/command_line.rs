//! Command lines in the syntax of cobra and pflag, the Go libraries of etcdctl, etcdutl and etcd's
//! proxies.
//!
//! clap does the parsing. [`with_go_syntax`] configures it, and [`locate`] adds the one rule that
//! it has no setting for: a subcommand's flags may come before the subcommand.

use std::any::TypeId;
use std::convert::Infallible;
use std::ffi::{OsStr, OsString};

use clap::{Arg, ArgAction, Args, Command, Parser};
use metastore_proto::{ParseError, parse_boolean, parse_signed, parse_unsigned};

/// How a program's subcommands may be written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Subcommands {
    /// Only in full, as for etcd's proxies.
    Exact,
    /// Also as a unique prefix, as for etcdctl and etcdutl.
    Abbreviated,
}

/// Parses the arguments that follow a program's name.
///
/// # Errors
/// A usage error, or a request for help or the version. Print it, and exit.
pub fn parse<T: Parser>(
    arguments: &[OsString],
    subcommands: Subcommands,
) -> Result<T, clap::Error> {
    let mut program = with_go_syntax(T::command());
    let located = locate(&program, arguments, subcommands);
    let words = [program.get_name()].into_iter().chain(located.path.clone());
    let reordered: Vec<_> = words
        .map(OsString::from)
        .chain(located.arguments())
        .collect();

    let matches = program.try_get_matches_from_mut(reordered)?;
    T::from_arg_matches(&matches).map_err(|error| error.format(&mut program))
}

/// Makes a command and its subcommands read flags as pflag does:
///
/// * The last occurrence of a repeated flag wins, unless the flag is a list.
/// * A value may begin with `-`.
/// * A boolean never takes the next argument, but may be written `--flag=false`, `=0`, `=T` etc.
/// * An integer may have a base prefix and underscores.
pub fn with_go_syntax(command: Command) -> Command {
    command
        .args_override_self(true)
        .mut_args(with_go_values)
        .mut_subcommands(with_go_syntax)
}

fn with_go_values(flag: Arg) -> Arg {
    if flag.is_positional() {
        return flag;
    }
    if matches!(flag.get_action(), ArgAction::SetTrue) {
        return flag
            .action(ArgAction::Set)
            .num_args(0..=1)
            .require_equals(true)
            .value_name("BOOL")
            .default_value("false")
            .hide_default_value(true)
            .default_missing_value("true")
            .value_parser(parse_boolean);
    }

    let flag = flag.allow_hyphen_values(true);
    match flag.get_value_parser().type_id() {
        id if id == TypeId::of::<i64>() => flag.value_parser(parse_signed),
        id if id == TypeId::of::<u64>() => flag.value_parser(parse_unsigned),
        id if id == TypeId::of::<u32>() => flag.value_parser(|text: &str| {
            u32::try_from(parse_unsigned(text)?).map_err(|_| ParseError::Range)
        }),
        id if id == TypeId::of::<String>() && flag.get_value_delimiter().is_some() => {
            flag.value_parser(|text: &str| Ok::<_, Infallible>(list_item(text).to_owned()))
        }
        _ => flag,
    }
}

/// Strips spaces and quotes from an item of a comma-separated list. pflag reads a list as CSV, and
/// `docker --env-file` keeps the quotes in a value.
pub fn list_item(text: &str) -> &str {
    text.trim().trim_matches('"').trim()
}

// Clap would show a doc comment as the description of every command that includes these arguments.
#[allow(missing_docs, reason = "the comment above")]
#[derive(Args, Clone, Debug)]
pub struct IgnoredArguments {
    #[arg(hide = true)]
    ignored: Vec<OsString>,
}

impl IgnoredArguments {
    /// Warns about the positional arguments of a command that takes none. cobra ignores them, so
    /// command lines such as `start --debug true` are in use.
    pub fn warn(&self) {
        for argument in &self.ignored {
            eprintln!(
                "Warning: ignoring the argument {argument:?}; a boolean flag takes its value as \
                 --flag=false, and a list must not contain spaces"
            );
        }
    }
}

/// A command line, split after its last subcommand.
#[derive(Debug)]
pub struct Located<'a> {
    /// The full names of the subcommands.
    pub path: Vec<&'a str>,
    /// The flags before and between the subcommands, with their values.
    pub flags: Vec<OsString>,
    /// What follows. If the path ends at a group of commands, this is empty, or begins with `--` or
    /// an unknown subcommand.
    pub rest: &'a [OsString],
}

impl Located<'_> {
    /// All arguments except the subcommands, in their order.
    pub fn arguments(&self) -> Vec<OsString> {
        [&self.flags[..], self.rest].concat()
    }
}

/// Finds the subcommands among the arguments that follow a program's name.
pub fn locate<'a>(
    program: &'a Command,
    arguments: &'a [OsString],
    subcommands: Subcommands,
) -> Located<'a> {
    let mut command = program;
    let mut located = Located {
        path: Vec::new(),
        flags: Vec::new(),
        rest: arguments,
    };
    while command.has_subcommands()
        && let [argument, following @ ..] = located.rest
        && argument != "--"
    {
        let count = if is_flag(argument) {
            let next = following.first();
            let has_value = next.is_some_and(|next| takes(program, command, argument, next));
            let count = 1 + usize::from(has_value);
            located.flags.extend_from_slice(&located.rest[..count]);
            count
        } else if let Some(subcommand) = find_subcommand(command, argument, subcommands) {
            command = subcommand;
            located.path.push(command.get_name());
            1
        } else {
            break;
        };
        located.rest = &located.rest[count..];
    }
    located
}

fn is_flag(argument: &OsStr) -> bool {
    matches!(argument.as_encoded_bytes(), [b'-', _, ..])
}

fn find_subcommand<'a>(
    group: &'a Command,
    word: &OsStr,
    subcommands: Subcommands,
) -> Option<&'a Command> {
    // An empty argument, such as an unset shell variable, abbreviates nothing.
    let word = word.to_str().filter(|word| !word.is_empty())?;
    let mut candidates = group
        .get_subcommands()
        .filter(|subcommand| subcommand.get_name().starts_with(word));
    match (candidates.next(), candidates.next(), subcommands) {
        (only, None, Subcommands::Abbreviated) => only,
        _ => group.find_subcommand(word),
    }
}

/// Whether `next` is the value of `flag`, which comes before a subcommand of `group`.
fn takes(program: &Command, group: &Command, flag: &OsStr, next: &OsStr) -> bool {
    let mut definitions = Vec::new();
    collect_definitions(program, flag, &mut definitions);
    let takes_value =
        |flag: &&Arg| flag.get_action().takes_values() && !flag.is_require_equals_set();
    if definitions.iter().all(takes_value) {
        return !definitions.is_empty();
    }

    // One name can be a boolean in one command and have a value in another, as `--prefix` does.
    definitions.iter().any(takes_value)
        && !is_flag(next)
        && find_subcommand(group, next, Subcommands::Exact).is_none()
}

fn collect_definitions<'a>(command: &'a Command, flag: &OsStr, found: &mut Vec<&'a Arg>) {
    found.extend(command.get_arguments().filter(|definition| {
        let long = definition.get_long().map(|name| format!("--{name}"));
        let short = definition.get_short().map(|letter| format!("-{letter}"));
        long.into_iter().chain(short).any(|name| flag == &*name)
    }));
    for subcommand in command.get_subcommands() {
        collect_definitions(subcommand, flag, found);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, Parser, PartialEq)]
    enum Program {
        #[command(subcommand)]
        Snapshot(Snapshot),
        Start {
            #[arg(long)]
            name: bool,
        },
    }

    #[derive(Debug, clap::Subcommand, PartialEq)]
    enum Snapshot {
        Restore(Restore),
    }

    #[derive(Args, Debug, Default, PartialEq)]
    struct Restore {
        file: String,
        #[arg(long, short, default_value = "")]
        name: String,
        #[arg(long)]
        skip: bool,
        #[arg(long, default_value_t = 0)]
        bump: u64,
        #[arg(long, default_value_t = 0)]
        rev: i64,
        #[arg(long, value_delimiter = ',')]
        list: Vec<String>,
    }

    fn parse_line(line: &str, subcommands: Subcommands) -> Option<Program> {
        let arguments: Vec<_> = line.split(' ').map(OsString::from).collect();
        parse(&arguments, subcommands).ok()
    }

    fn restore(line: &str) -> Option<Restore> {
        match parse_line(line, Subcommands::Abbreviated)? {
            Program::Snapshot(Snapshot::Restore(restore)) => Some(restore),
            Program::Start { .. } => None,
        }
    }

    #[test]
    fn flags_may_be_anywhere() {
        for line in [
            "snapshot restore f --name a --skip",
            "--name a --skip snapshot restore f",
            "-n a snapshot --skip=T restore -- f",
            "--name=b --skip=0 sn -na r --skip f",
        ] {
            let expected = Restore {
                file: "f".to_owned(),
                name: "a".to_owned(),
                skip: true,
                ..Restore::default()
            };
            assert_eq!(restore(line), Some(expected), "{line}");
        }
        let start = parse_line("--name start", Subcommands::Exact);
        assert_eq!(start, Some(Program::Start { name: true }));
    }

    #[test]
    fn values_are_read_as_in_go() {
        let line =
            r#"--rev -0x10 snapshot restore f --bump=1_000 --name --skip --list="a","b" --list=c,"#;
        let expected = Restore {
            file: "f".to_owned(),
            name: "--skip".to_owned(),
            skip: false,
            bump: 1000,
            rev: -16,
            list: ["a", "b", "c", ""].map(str::to_owned).to_vec(),
        };
        assert_eq!(restore(line), Some(expected));
        assert_eq!(restore("snapshot restore f --bump 010").unwrap().bump, 8);
    }

    #[test]
    fn what_go_rejects_is_rejected() {
        for line in [
            "s restore f",
            "snapshot  f",
            "snapshot -- restore f",
            "snapshot restore f --skip true",
            "snapshot restore f --skip=yes",
            "--unknown snapshot restore f",
        ] {
            assert_eq!(restore(line), None, "{line}");
        }
        assert_eq!(parse_line("sta", Subcommands::Exact), None);
    }
}
