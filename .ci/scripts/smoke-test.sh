#!/usr/bin/env bash
# Smoke test of the quick start: `make run`, then a put and a get from another process. It also
# checks that `make run` and a plain `cargo test` share one build.
set -euo pipefail

cd "$(dirname "${BASH_SOURCE[0]}")/../.."
source tests/tools/common.sh
binaries=${CARGO_TARGET_DIR:-target}/debug

compiled_libraries() { stat --format '%n %y' "$binaries"/build/*/*/out/*.rlib; }
cargo test --quiet --workspace --no-run
before=$(compiled_libraries)

dir=$(mktemp -d)
trap 'kill "$pid" 2>/dev/null || true; wait "$pid" || true; rm -rf "$dir"' EXIT
.ci/scripts/run.sh 1 --data-dir "$dir/data" &
pid=$!

SECONDS=0
until "$binaries/metastorectl" put greeting hello 2>/dev/null; do
    kill -0 "$pid" || exit 1
    [ "$SECONDS" -lt 300 ] || die "the member is still not serving after five minutes"
    sleep 1
done
[ "$("$binaries/metastorectl" get greeting --print-value-only)" = hello ]

diff <(echo "$before") <(compiled_libraries) || die "'make run' compiled these libraries again"
