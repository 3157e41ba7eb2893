#!/usr/bin/env bash
# `make check`: formatting, lints, types, and the licences of dependencies.
# Never modifies the repository.
set -euo pipefail

cd "$(dirname "${BASH_SOURCE[0]}")/../.."
cargo fmt --all --check
# These packages are not in the workspace.
cargo fmt --manifest-path tests/fuzz/Cargo.toml --check
cargo fmt --manifest-path examples/rust/Cargo.toml --check
"$(.ci/scripts/tool.sh prettier)" --log-level warn --check server/crates/gateway/ui/*.js
"$(.ci/scripts/tool.sh rumdl)" check .
# Indented comment text, such as a usage table, is exempt. So is what the charts render.
if LC_ALL=C.UTF-8 git grep -nP '^(?=.{101})\s*(#|//) \S' -- '*.sh' '*.go' '*.js' '*.toml' \
    '*.yaml' '*.yml' Makefile Dockerfile ':!charts/*/files/*' ':!charts/*/templates/*'; then
    echo "check: wrap these comments at 100 columns" >&2
    exit 1
fi
.ci/scripts/lint-languages.sh
# These patches insert deliberate bugs that the tests must catch. Check that they still apply.
git apply --check tests/simulation/planted-bugs/*.patch
cargo clippy --workspace --all-targets -- -D warnings
# Also lint the manually run tests.
cargo clippy --workspace --test object_stores -- -D warnings

# Excluded as mostly false positives: `A && B || C`, `$` in single quotes, and functions that are
# passed by name.
shellcheck=$(.ci/scripts/tool.sh shellcheck)
git grep --untracked -lzE '^(#!.*[/ ](ba)?sh$|# shellcheck shell=)' -- ':!*.md' ':!*.rs' |
    xargs -0 "$shellcheck" --external-sources --source-path=SCRIPTDIR --severity=info --exclude=SC2015,SC2016,SC2317,SC2329

"$(.ci/scripts/tool.sh actionlint)" -shellcheck "$shellcheck"

"$(.ci/scripts/tool.sh cargo-deny)" --log-level error check bans licenses sources
