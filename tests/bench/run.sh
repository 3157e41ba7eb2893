#!/usr/bin/env bash
# `make bench`: builds the binaries, then measures MetaStore and etcd
# alternately on the same disk, and prints a table of ratios. A full run takes about an hour and rewrites the
# generated part of tests/bench/results.md; run it on an otherwise idle machine.
#
#   tests/bench/run.sh                      everything
#   tests/bench/run.sh --short              everything in less than 25 minutes
#   tests/bench/run.sh --quick              a subset in about ten minutes; does not update the results
#   tests/bench/run.sh --only put-256,get   rows with these names or prefixes; does not update the results
#   tests/bench/run.sh --groups huge        30 GB of Pods on MetaStore: needs 15 minutes, 20 GB of disk and root
#   tests/bench/run.sh --help               all options
#
#   METASTORE_BENCH_DATA    directory for the servers' data, on the disk to be measured
#                           (default: in the cache directory)
#   METASTORE_BENCH_SERVER  the server to measure (default: built from this tree). Pass etcd
#                           to see the noise between identical servers.
set -euo pipefail

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
cache=${XDG_CACHE_HOME:-$HOME/.cache}/metastore
target=${CARGO_TARGET_DIR:-$root/target}
cd "$root"

etcd_bin=$(tests/tools/install.sh | tail -n 1)
source .ci/scripts/environment.sh release
# Build both packages at once: cargo would otherwise resolve different features and build dependencies twice.
cargo build --release --package metastore-bench --package metastore-server
server=${METASTORE_BENCH_SERVER:-$target/release/metastore}

report_flags=(--page "$root/tests/bench/results.md" --etcd-benchmark "$etcd_bin/benchmark")
for argument in "$@"; do
  case $argument in
    # A partial run must not overwrite the full table in tests/bench/results.md.
    --quick | --only* | --groups* | --help | -h) report_flags=() ;;
  esac
done

exec "$target/release/bench" --etcd "$etcd_bin/etcd" --metastore "$server" \
  --data "${METASTORE_BENCH_DATA:-$cache/bench-data}" "${report_flags[@]}" "$@"
