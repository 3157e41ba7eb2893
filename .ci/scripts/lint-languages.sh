#!/usr/bin/env bash
# Part of `make check`: lints the Go, Python and JavaScript files that .ci/unlinted-files.txt does
# not list, and checks the types of those that are not tests. Never modifies the repository.
set -euo pipefail

cd "$(dirname "${BASH_SOURCE[0]}")/../.."
readonly unlinted=$PWD/.ci/unlinted-files.txt
readonly test_files='(^|/)tests/|\.test\.js$'

# linted_files PATTERN [EXCLUDED]: sets the array `files`, and fails if it is empty.
linted_files() {
    mapfile -t files < <(git ls-files --cached --others --exclude-standard -- "$1" |
        grep --invert-match --line-regexp --fixed-strings --file "$unlinted" |
        grep --invert-match --extended-regexp "${2:-^$}")
    [ ${#files[@]} != 0 ]
}

# check_program DIRECTORY COMMAND…: runs a checker that reads a whole program, and so also reports
# the unlinted files in it. Fails if the checker fails and has anything else to say.
check_program() {
    local output
    output=$(cd "$1" && "${@:2}" 2>&1) && return

    # A report starts with its file's name, and may continue on indented lines.
    awk -v directory="$1/" '
        NR == FNR { unlinted[$0]; unlinted["./" $0]; next }
        /^(#|go: downloading) / { next }
        /^[^ \t]/ {
            file = $0
            sub(/[:(].*/, "", file)
            sub(/^\.\//, "", file)
            is_skipped = (directory file) in unlinted || file in unlinted
        }
        !is_skipped { print; has_failed = 1 }
        END { exit has_failed }' "$unlinted" - <<<"$output"
}

if linted_files '*.go'; then
    go=$(tests/tools/go.sh)
    "${go%/*}/gofmt" -d "${files[@]}"
    for package in $(dirname "${files[@]}" | sort --unique); do
        check_program "$package" env GOTOOLCHAIN=local GOWORK=off CGO_ENABLED=0 "$go" vet -trimpath .
    done
fi

if linted_files '*.py'; then
    ruff=$(.ci/scripts/tool.sh ruff)
    "$ruff" check --quiet --no-cache "${files[@]}"
    "$ruff" format --quiet --no-cache --diff --line-length 100 "${files[@]}"
fi
if linted_files '*.py' "$test_files"; then
    "$(.ci/scripts/tool.sh mypy)" --strict --follow-imports silent --ignore-missing-imports \
        --no-error-summary --cache-dir /dev/null "${files[@]}"
fi

if linted_files '*.js'; then
    "$(.ci/scripts/tool.sh oxlint)" --config .ci/oxlint.json --deny-warnings "${files[@]}"
fi
if linted_files '*.js' "$test_files"; then
    check_program . "$(.ci/scripts/tool.sh tsc)" --noEmit --checkJs --strict --pretty false \
        --target esnext --module preserve "${files[@]}"
fi
