//! The end-to-end suites take their commands from the documentation, and most of them do not run
//! in CI. So this test finds the calls that read a page, and lets the functions of
//! `tests/e2e/pages.sh` look the commands up, without running them.

use std::collections::BTreeMap;
use std::process::Command;

use super::{assert_no_violations, files_with_extension, read, root};

/// A shell function that reads a page.
struct Reader {
    /// The file or directory below `tests/e2e` in which the function is known.
    scope: &'static str,
    name: &'static str,
    /// Shell code that looks up the same commands, given the function's arguments.
    lookup: &'static str,
}

const fn reader(scope: &'static str, name: &'static str, lookup: &'static str) -> Reader {
    Reader {
        scope,
        name,
        lookup,
    }
}

const KUBEADM_STEPS_ON_NODE: &str = r#"steps=("${@:3}")
    for step in "${steps[@]:-}"; do lookup page_step guides/kubeadm.md sh "$2" "$step"; done"#;
const KUBEADM_STEPS: &str = r#"steps=("${@:2}")
    for step in "${steps[@]:-}"; do lookup page_step guides/kubeadm.md sh "$1" "$step"; done"#;
const SWITCHOVER_STEP: &str = r#"IFS=: read -r step blocks <<<"$1"
    lookup page_step guides/applications.md sh "Move to another cluster" "$step" "$blocks""#;
const HOSTS_FLAG: &str = r#"lookup page_span guides/live-migration.md "$2""#;

const READERS: &[Reader] = &[
    reader("", "page_block", r#"lookup page_block "$@""#),
    reader("", "page_span", r#"lookup page_span "$@""#),
    reader("", "follow", r#"lookup_commands "$@""#),
    reader(
        "kubeadm",
        "guide_block",
        r#"lookup page_step guides/kubeadm.md "$@""#,
    ),
    reader("kubeadm", "guide", KUBEADM_STEPS_ON_NODE),
    reader("kubeadm", "must_refuse", KUBEADM_STEPS_ON_NODE),
    reader("kubeadm", "guide_everywhere", KUBEADM_STEPS),
    reader(
        "operator/parts/switchover.sh",
        "guide_step",
        SWITCHOVER_STEP,
    ),
    reader(
        "operator/parts/switchover.sh",
        "follow_step",
        SWITCHOVER_STEP,
    ),
    reader(
        "operator/parts/switchover.sh",
        "for_applications",
        SWITCHOVER_STEP,
    ),
    reader(
        "packages",
        "run_guide_section",
        r#"lookup page_step "$2" sh "$3""#,
    ),
    reader("runbooks/scenarios/hosts.sh", "flag", HOSTS_FLAG),
    reader("runbooks/scenarios/hosts.sh", "restart_etcd", HOSTS_FLAG),
    reader(
        "runbooks/scenarios/low-space.sh",
        "as_written",
        r#"lookup_commands span operations/runbooks.md "$@""#,
    ),
    reader(
        "undo",
        "guide_step",
        r#"lookup page_numbered_section guides/undo.md "$1""#,
    ),
];

/// An argument that still contains a `$` is known only when the suite runs, so `lookup` skips its
/// call. That is the case inside a wrapper, whose own calls are looked up instead.
/// `lookup_commands` skips only such a placeholder, and checks that the others occur.
const PRELUDE: &str = r#"
set -eu
die() { echo "$*" >&2 && exit 1; }
source "$root/tests/e2e/pages.sh"
lookup() { [[ $* == *'$'* ]] || "$@"; }
lookup_commands() {
    local arguments=("${@:1:3}")
    shift 3
    while [ $# -gt 1 ]; do
        [[ $1 == *'$'* ]] || arguments+=("$1" "$1")
        shift 2
    done
    lookup page_commands "${arguments[@]}"
}
"#;

#[test]
fn every_command_that_a_suite_takes_from_a_page_exists() {
    let scripts: Vec<_> = files_with_extension("tests/e2e", "sh")
        .into_iter()
        .filter(|path| !path.ends_with("e2e/pages.sh"))
        .map(|path| (without_comments(&read(&path)), path))
        .collect();

    let mut problems = Vec::new();
    for reader in READERS {
        let scope = format!("tests/e2e/{}", reader.scope);
        let mut resolved = 0;

        for (script, path) in scripts.iter().filter(|(_, path)| path.starts_with(&scope)) {
            for arguments in calls(script, reader.name) {
                match look_up(reader, &arguments) {
                    Ok(commands) => resolved += usize::from(!commands.is_empty()),
                    Err(error) => problems.push(format!("{}: {error}", path.display())),
                }
            }
        }

        if resolved == 0 {
            problems.push(format!("no call of {} in {scope} resolves", reader.name));
        }
    }
    assert_no_violations(&problems, "the suites and their pages have drifted apart:");
}

#[test]
fn a_missing_command_or_placeholder_is_reported() {
    let script = r#"guide=operations/runbooks.md
        follow span $guide "member remove" "<id>" "$id" | grep removed
        follow span $guide "member remove" \
            "<no such placeholder>" "$(echo "a value")"
        text=$(follow span $guide "no such command")"#;
    let follow = reader("", "follow", r#"lookup_commands "$@""#);

    let results: Vec<_> = calls(&without_comments(script), follow.name)
        .iter()
        .map(|arguments| look_up(&follow, arguments))
        .collect();

    assert_eq!(
        results,
        [
            Ok("metastorectl member remove <id>".to_owned()),
            Err("there is no '<no such placeholder>' in: metastorectl member remove <id>".into()),
            Err("no inline code of operations/runbooks.md contains: no such command".into()),
        ]
    );
}

/// Returns the commands that a call finds, or its error message.
fn look_up(reader: &Reader, arguments: &[String]) -> Result<String, String> {
    let output = Command::new("bash")
        .args(["-c", &format!("{PRELUDE}{}", reader.lookup), reader.name])
        .args(arguments)
        .env("root", root())
        .output()
        .expect("bash runs");

    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
    if output.status.success() {
        Ok(text(&output.stdout))
    } else {
        Err(text(&output.stderr))
    }
}

/// Also joins continued lines.
fn without_comments(script: &str) -> String {
    let lines: Vec<_> = script
        .lines()
        .filter(|line| !line.trim_start().starts_with('#'))
        .collect();
    lines.join("\n").replace("\\\n", "")
}

/// Returns the arguments of each call of a function. An argument that is one of the script's
/// global variables is replaced with its value. A call that only passes `$@` on is left out.
fn calls(script: &str, name: &str) -> Vec<Vec<String>> {
    let variables: BTreeMap<_, _> = script
        .lines()
        .filter_map(|line| line.split_once('='))
        .filter_map(|(name, value)| Some((format!("${name}"), words(value).into_iter().next()?)))
        .collect();

    script
        .match_indices(&format!("{name} "))
        .filter(|(start, _)| is_command_position(&script[..*start]))
        .map(|(start, _)| {
            words(&script[start + name.len()..])
                .into_iter()
                .map(|word| variables.get(&word).cloned().unwrap_or(word))
                .collect::<Vec<_>>()
        })
        .filter(|arguments| !arguments.iter().any(|word| word == "$@"))
        .collect()
}

/// Whether a word that follows this text can name a command: it is neither the end of a longer
/// word, nor inside a message.
fn is_command_position(before: &str) -> bool {
    let line = before.rsplit('\n').next().unwrap_or_default();
    let command = line.rsplit("$(").next().unwrap_or_default();
    let is_quoted = command.matches('"').count() % 2 == 1 && line.matches('"').count() % 2 == 1;
    let is_exported = line.starts_with("export -f");

    (line.is_empty() || line.ends_with([' ', '('])) && !is_quoted && !is_exported
}

/// Splits the simple command at the start of `text` into words, and removes their quotes.
fn words(text: &str) -> Vec<String> {
    let mut words = Vec::new();
    let mut word = String::new();
    let mut quote = None;
    let mut characters = text.chars();

    while let Some(character) = characters.next() {
        match (quote, character) {
            (None | Some('"'), '\\') => word.extend(characters.next()),
            (None | Some('"'), '(') if word.ends_with('$') => skip_substitution(&mut characters),
            (None, '"' | '\'') => quote = Some(character),
            (Some(open), _) if character == open => quote = None,
            (None, ' ') => words.push(std::mem::take(&mut word)),
            (None, '>' | '<') => {
                // The digit in `2>&1` is not an argument.
                word.clear();
                break;
            }
            (None, '\n' | ')' | '|' | ';' | '&') => break,
            _ => word.push(character),
        }
    }

    words.push(word);
    words.retain(|word| !word.is_empty());
    words
}

/// Advances to the end of a `$(…)` whose opening parenthesis has been read.
fn skip_substitution(characters: &mut impl Iterator<Item = char>) {
    let mut depth = 1;
    for character in characters {
        match character {
            '(' => depth += 1,
            ')' if depth == 1 => return,
            ')' => depth -= 1,
            _ => {}
        }
    }
}
