#!/usr/bin/env bash
# `make e2e SUITE=NAME`. A suite is a directory with a run.sh, whose header lists its variables.
set -euo pipefail

cd "$(dirname "${BASH_SOURCE[0]}")"
if [ -z "${1:-}" ] || [ ! -x "$1/run.sh" ]; then
    suites=(*/run.sh)
    echo "usage: make e2e SUITE=NAME, where NAME is one of: ${suites[*]%/run.sh}" >&2
    exit 2
fi

cd ../..
exec "tests/e2e/$1/run.sh" "${@:2}"
