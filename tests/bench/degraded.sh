#!/usr/bin/env bash
# Prints the table of `make bench SUITE=degraded`: etcd and MetaStore under high latency, low
# bandwidth, slow disks and pauses. The tests in tests/integration/degraded.rs print each
# measurement as they take it. A missing value means that the test did not get that far. Takes five
# minutes, and needs an otherwise idle machine.
set -euo pipefail

cd "$(dirname "${BASH_SOURCE[0]}")/../.."
source .ci/scripts/environment.sh
cargo build --workspace --bins --tests

results=$(mktemp -d)
trap 'rm -rf "$results"' EXIT
for subject in etcd metastore; do
    echo "degraded: measuring $subject" >&2
    METASTORE_TEST_TIMEOUT_FACTOR=1 METASTORE_TEST_SUBJECT=$subject cargo test --workspace --test integration -- \
        degraded:: --include-ignored --nocapture --test-threads=1 >"$results/log" 2>&1 || true
    sed -n 's/^degraded: //p' "$results/log" >"$results/$subject"
    # Show which tests failed, and why.
    grep -A 1 ' panicked at ' "$results/log" | cut -c 1-300 >&2 || true
done
cd "$results"
awk -F ': ' '
    !($1 in seen) { seen[$1]; rows[++count] = $1 }
    { results[FILENAME, $1] = substr($0, length($1) + 3) }
    END {
        print "| | etcd | MetaStore |\n|---|--:|--:|"
        for (row = 1; row <= count; row++)
            printf "| %s | %s | %s |\n", rows[row], results["etcd", rows[row]], results["metastore", rows[row]]
    }' etcd metastore
