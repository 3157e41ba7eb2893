# shellcheck shell=bash
# Reads commands from the documentation, so that a test and its page cannot drift apart. A PAGE is a
# path below docs/. The caller sets `root`.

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

# follow block|span PAGE TEXT [PLACEHOLDER VALUE]…: runs those commands, with the reader's values.
follow() {
    local commands
    commands=$("page_$1" "$2" "$3") || return
    shift 3
    while [ $# != 0 ]; do
        [[ $commands == *"$1"* ]] || die "there is no '$1' in: $commands"
        commands=${commands//"$1"/"$2"}
        shift 2
    done
    bash -euo pipefail -c "$commands"
}
