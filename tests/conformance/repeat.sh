#!/usr/bin/env bash
# Repeats `make conformance` to look for rare failures. Fails if any of the runs fails. It takes the
# same variables, which README.md describes.
#
#   tests/conformance/repeat.sh RUNS           on an otherwise idle machine
#   tests/conformance/repeat.sh --busy RUNS    while other processes keep every core busy
#
# Each run deletes the logs of the previous one, so the logs of a failed run are copied to
# target/conformance/failed-TIMESTAMP.
set -euo pipefail

cd "$(dirname "${BASH_SOURCE[0]}")/../.."
source tests/tools/common.sh
output=${CARGO_TARGET_DIR:-target}/conformance

if [ "${1:-}" = --busy ]; then
    shift
    trap 'kill $(jobs -p)' EXIT
    for _ in $(seq "$(nproc)"); do yes >/dev/null & done
fi
[[ $# = 1 && $1 =~ ^[1-9][0-9]*$ ]] || die "usage: repeat.sh [--busy] RUNS"
runs=$1

failures=0
for _ in $(seq "$runs"); do
    make conformance && continue
    failures=$((failures + 1))
    cp -r "$output/results" "$output/failed-$(date +%s)" || true
done

say "$failures of $runs runs failed"
[ "$failures" = 0 ]
