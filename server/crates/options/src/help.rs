//! `--help` and the reference page, generated from the option table.

use super::feature_gates::FEATURE_GATES;
use super::options::{Group, OPTIONS, OptionSpec, Status, is_legacy};

/// The usage summary, printed for `--help` and after a command-line error.
pub const USAGE: &str = "Usage:

  metastore [flags]
    Start a member.

  metastore --version
    Show the versions.

  metastore -h | --help
    Show all flags.

  metastore --config-file <path>
    Read the options from a YAML or JSON file; flags and environment variables are then ignored.
    Durations in the file are integer nanoseconds, for example 600000000000 for 10m.

Commands:
  gateway     Forward TCP connections to the members of a cluster
  grpc-proxy  Run a caching gRPC proxy in front of a cluster
";

/// The subcommands that [`USAGE`] lists.
pub fn commands<'a>() -> impl Iterator<Item = &'a str> {
    let rows = USAGE
        .lines()
        .skip_while(|line| *line != "Commands:")
        .skip(1);
    rows.filter_map(|row| row.split_whitespace().next())
}

/// The flags by group, in the layout of etcd's help.
#[must_use]
pub fn help_text() -> String {
    let mut text = String::new();
    for group in Group::ALL {
        text += &format!("\n{}:\n", group.title());
        for option in options_in(*group) {
            let default = displayed_default(option);
            text += &format!("  --{} '{default}'\n", option.name);
            text += &format!("    {}\n", description(option));
            if option.name == super::options::FEATURE_GATES_OPTION {
                for gate in FEATURE_GATES {
                    let stage = if gate.is_alpha { "ALPHA" } else { "BETA" };
                    text += &format!(
                        "    {}=true|false ({stage} - default={})\n",
                        gate.name, gate.default
                    );
                }
            }
        }
    }
    text.push_str("\nFlags in the group 'Unsafe feature' can cause data loss.\n");
    text
}

/// The page `docs/reference/configuration.md`.
#[must_use]
pub fn reference_page() -> String {
    let mut page = String::from(
        "<!-- Generated from server/crates/options/src/options.rs by `make fix`; a test fails when it is stale. -->

# Configuration

Every option is a flag (`--name value` or `--name=value`, one dash or two), an environment variable and a
key in the configuration file.

* The environment variable for `--some-option` is `ETCD_SOME_OPTION`. Options in the *MetaStore* group
  use `METASTORE_SOME_OPTION` instead. Empty variables count as unset. Setting both a flag
  and its variable is an error.
* `--config-file` (or `ETCD_CONFIG_FILE`) names a YAML or JSON file. With it, flags and environment are
  ignored. Durations in the file are integer nanoseconds; lists of URLs are one comma-separated string. A
  key has the name of the option unless the table gives another one; `a.b` means key `b` in section `a`.
* The `--experimental-…` names from etcd 3.5 and 3.6 are accepted.
* Obsolete flags from older etcd versions are accepted and ignored.

*Effect* shows whether an option is supported. **yes**: it works. **none**: it is ignored. **rejected**: a value
other than the default prevents the first start, unless `--initial-cluster` names the members. Otherwise it is
ignored with a warning.
",
    );
    for group in Group::ALL {
        page += &format!("\n## {}\n\n", group.title());
        page += "| Option | Type | Default | Effect | Description |\n";
        page += "|---|---|---|---|---|\n";
        for option in options_in(*group) {
            page += &table_row(option);
        }
    }
    page.push_str("\n## Feature gates\n\n| Gate | Default | Effect |\n|---|---|---|\n");
    for gate in FEATURE_GATES {
        page += &format!("| `{}` | {} | {} |\n", gate.name, gate.default, gate.help);
    }
    page
}

fn options_in(group: Group) -> impl Iterator<Item = &'static OptionSpec> {
    OPTIONS
        .iter()
        .filter(move |option| option.group == group && !is_legacy(option))
}

fn displayed_default(option: &OptionSpec) -> &'static str {
    match option.name {
        "data-dir" => "${name}.metastore",
        _ => option.default,
    }
}

/// Describes an option in one line: its help text, its unit, what an empty value means, and whether
/// it is supported.
fn description(option: &OptionSpec) -> String {
    let mut text = option.help.to_owned();
    if !option.unit.is_empty() {
        text += &format!(" Unit: {}.", option.unit);
    }
    text.push_str(&empty_value_help(option));
    match option.status {
        Status::Supported => {}
        Status::Ignored(_) => text.push_str(" Accepted without effect."),
        Status::Unsupported(_) => text.push_str(" Not supported yet."),
    }
    text
}

/// Returns a sentence, with a leading space, on what 0 or an empty value means. Returns "" if
/// neither is special.
fn empty_value_help(option: &OptionSpec) -> String {
    match option.when_empty {
        "" => String::new(),
        // The description already includes the value, as in `0 = never`.
        meaning if meaning.contains(" = ") => format!(" {meaning}."),
        meaning => format!(" Empty = {meaning}."),
    }
}

fn table_row(option: &OptionSpec) -> String {
    let mut name = format!("`--{}`", option.name);
    if !option.file_key.is_empty() {
        name += &format!("<br>file: `{}`", option.file_key);
    }
    let mut value_type = option.kind.describe();
    if !option.unit.is_empty() {
        value_type += &format!(", {}", option.unit);
    }
    let default = match displayed_default(option) {
        "" => "(empty)".to_owned(),
        default => format!("`{default}`"),
    };
    let (effect, reason) = match option.status {
        Status::Supported => ("yes", String::new()),
        Status::Ignored(reason) => ("none", format!(" *Ignored: {reason}.*")),
        Status::Unsupported(missing) => ("rejected", format!(" *Missing: {missing}.*")),
    };
    let when_empty = empty_value_help(option);
    format!(
        "| {name} | {value_type} | {default} | {effect} | {}{when_empty}{reason} |\n",
        option.help
    )
}
