#!/usr/bin/env bash
# The table of `make weather`: etcd and MetaStore when their members are far from each other, or have slow links, slow disks
# or pauses. The figures are what the tests in tests/tests/members/weather.rs print, also those that fail. A figure that is
# missing was never reached. Takes five minutes; do nothing else on the machine meanwhile.
set -euo pipefail

cd "$(dirname "${BASH_SOURCE[0]}")/.."
source .ci/scripts/environment.sh dev
cargo build --workspace --bins --tests

figures=$(mktemp -d)
trap 'rm -rf "$figures"' EXIT
for subject in etcd metastore; do
    echo "weather: measuring $subject" >&2
    METASTORE_TEST_TIMEOUT_FACTOR=1 METASTORE_TEST_SUBJECT=$subject cargo test --workspace --test members -- \
        weather:: --skip follow:: --include-ignored --nocapture --test-threads=1 >"$figures/log" 2>&1 || true
    sed -n 's/^weather: //p' "$figures/log" >"$figures/$subject"
    # Tests that failed, and why.
    grep -A 1 ' panicked at ' "$figures/log" | cut -c 1-300 >&2 || true
done
cd "$figures"
awk -F ': ' '
    !($1 in seen) { seen[$1]; rows[++count] = $1 }
    { figures[FILENAME, $1] = substr($0, length($1) + 3) }
    END {
        print "| | etcd | MetaStore |\n|---|--:|--:|"
        for (row = 1; row <= count; row++)
            printf "| %s | %s | %s |\n", rows[row], figures["etcd", rows[row]], figures["metastore", rows[row]]
    }' etcd metastore
