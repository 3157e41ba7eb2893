#!/usr/bin/env bash
# `make bench-clientv3`: compares MetaStore with etcd through etcd's Go client. Run it on an idle machine.
#
#   tests/bench/clientv3.sh                                all workloads, three times
#   tests/bench/clientv3.sh --etcd= --memory-limit 128     only MetaStore, in a cgroup
#   tests/bench/clientv3.sh --nodes 20000 --members 3      a large Kubernetes cluster, half an hour on each server
#   tests/bench/clientv3.sh --help                         all options
#
# METASTORE_BENCH_DATA and METASTORE_BENCH_SERVER work as in run.sh.
set -euo pipefail

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
target=$(realpath --canonicalize-missing "${CARGO_TARGET_DIR:-$root/target}")
data=${METASTORE_BENCH_DATA:-${XDG_CACHE_HOME:-$HOME/.cache}/metastore/bench-data}
mkdir -p "$data"
[ -n "${METASTORE_BENCH_SERVER:-}" ] || make -C "$root" build >&2
tools=$("$root/tests/tools/install.sh" | tail -n 1)
# Use the same flags as tests/tools/install.sh, to share its build cache.
CGO_ENABLED=0 GOWORK=off "$("$root/tests/tools/go.sh")" build -C "$root/tests/bench/clientv3" -buildvcs=false -trimpath -o "$target/clientv3-bench"
exec "$target/clientv3-bench" --etcd "$tools/etcd" --metastore "${METASTORE_BENCH_SERVER:-$target/release/metastore}" --data "$data" "$@"
