#!/usr/bin/env bash
# Smoke test of the quick start: `make run`, then a put and a get from another process.
set -euo pipefail

cd "$(dirname "${BASH_SOURCE[0]}")/../.."
dir=$(mktemp -d)
trap 'kill "$pid" 2>/dev/null || true; wait "$pid" || true; rm -rf "$dir"' EXIT
.ci/scripts/run.sh 1 --data-dir "$dir/data" &
pid=$!

binaries=${CARGO_TARGET_DIR:-target}/debug
until "$binaries/metastorectl" put greeting hello 2>/dev/null; do
    kill -0 "$pid" || exit 1
    # Most of this time is for compiling.
    [ "$SECONDS" -lt 1200 ] || { echo "smoke-test: the member is still not serving after 20 minutes" >&2; exit 1; }
    sleep 1
done
[ "$("$binaries/metastorectl" get greeting --print-value-only)" = hello ]
