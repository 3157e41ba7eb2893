#!/usr/bin/env bash
# `make bench SUITE=degraded`: etcd and MetaStore on sick machines. Needs root and an otherwise idle
# machine, and takes an hour and a half.
#
# The first table shows what clientv3 sees while one member of three has a fault. The run fails if
# MetaStore misses a target. With options, that table is the only one:
#
#   tests/bench/degraded.sh --only 'frozen|starved' --rounds 1
#   tests/bench/degraded.sh --etcd= --fault-duration 5m --rounds 1
#   tests/bench/degraded.sh --etcd= --fault-duration 1h --rounds 1 --only busy
#   tests/bench/degraded.sh --samples DIRECTORY        for degraded.gnuplot
#
# In the second table, all members have high latency, low bandwidth or slow disks. The tests in
# tests/integration/degraded.rs print each measurement as they take it. A missing value means that
# the test did not get that far.
set -euo pipefail

cd "$(dirname "${BASH_SOURCE[0]}")/../.."
source tests/tools/common.sh
[ "$(id -u)" = 0 ] || die "this benchmark needs root, for loop devices and firewall rules"
ensure_packages iptables=iptables ip=iproute2 strace=strace mkfs.ext4=e2fsprogs
METASTORE_BENCH_ISOLATED=1 tests/bench/clientv3.sh --degraded --members 3 --memory-limit 512 "$@"
[ $# = 0 ] || exit 0

echo
source .ci/scripts/environment.sh
cargo build --workspace --bins --tests

results=$(mktemp -d)
trap 'rm -rf "$results"' EXIT
for subject in etcd metastore; do
    echo "degraded: measuring $subject" >&2
    METASTORE_TEST_TIMEOUT_FACTOR=1 METASTORE_TEST_SUBJECT=$subject cargo test --workspace --test integration -- \
        degraded:: --skip slow_member:: --include-ignored --nocapture --test-threads=1 >"$results/log" 2>&1 || true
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
