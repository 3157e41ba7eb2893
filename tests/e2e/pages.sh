# shellcheck shell=bash
# Reads commands from the documentation, so that a test and its page cannot drift apart. A PAGE is a
# path below docs/. The caller sets `root`. tests/tidy/commands.rs checks that every call finds its
# commands, and needs a row for each function that wraps one of these.

# page_block PAGE TEXT: prints the first code block that contains TEXT, without its indentation.
page_block() {
    awk -v text="$2" '
        /^ *```/ {
            if (indent && index(block, text)) { printf "%s", block; found = 1; exit }
            indent = indent ? 0 : index($0, "`")
            block = ""
            next
        }
        indent { block = block substr($0, indent) "\n" }
        END { exit !found }' "${root:?}/docs/$1" || die "no code block of $1 contains: $2"
}

# page_span PAGE TEXT: prints the first inline code that contains TEXT.
page_span() {
    awk -F'`' -v text="$2" '
        { for (i = 2; i < NF; i += 2) if (index($i, text)) { print $i; found = 1; exit } }
        END { exit !found }' "${root:?}/docs/$1" || die "no inline code of $1 contains: $2"
}

# page_step PAGE LANGUAGE HEADING [STEP [BLOCKS]]: prints the code in that step of the section's
# numbered list, or without STEP, the section's code outside of the list. BLOCKS such as `1,3`
# selects some of the code blocks.
page_step() {
    awk -v language="$2" -v heading="$3" -v step="${4:-0}" -v blocks="${5:-}" '
        /^ *```$/ { is_in_block = is_wanted = 0; next }
        is_wanted { print substr($0, indent); found = 1 }
        is_in_block { next }
        /^#+ / { sub(/^#+ /, ""); section = $0 }
        /^[^ ]/ { number = /^[0-9]+\. / ? $1 + 0 : 0 }
        /^ *```/ {
            is_in_block = 1
            indent = index($0, "`")
            is_wanted = section == heading && number == step && $1 == "```" language
            if (is_wanted && blocks) is_wanted = index("," blocks ",", "," ++count ",")
            selected += is_wanted > 0
        }
        END { exit !found || selected < split(blocks, unused, ",") }' "${root:?}/docs/$1" ||
        die "$1 lacks the code of: ${*:3}"
}

# page_numbered_section PAGE NUMBER: prints the last commands below the heading `### NUMBER. …`.
page_numbered_section() {
    awk -v heading="### $2. " '
        /^#+ / { is_in_section = index($0, heading) == 1 }
        /^```$/ { is_in_block = 0 }
        is_in_block { block = block $0 "\n" }
        is_in_section && /^```sh$/ { is_in_block = 1; block = "" }
        END { printf "%s", block; exit !block }' "${root:?}/docs/$1" || die "step $2 of $1 has no commands"
}

# page_commands block|span PAGE TEXT [PLACEHOLDER VALUE]…: prints those commands, with the reader's
# values.
page_commands() {
    local commands
    commands=$("page_$1" "$2" "$3") || return
    shift 3
    while [ $# != 0 ]; do
        [[ $commands == *"$1"* ]] || die "there is no '$1' in: $commands"
        commands=${commands//"$1"/"$2"}
        shift 2
    done
    printf '%s\n' "$commands"
}

# follow block|span PAGE TEXT [PLACEHOLDER VALUE]…: runs those commands.
follow() {
    local commands
    commands=$(page_commands "$@") || return
    bash -euo pipefail -c "$commands"
}
