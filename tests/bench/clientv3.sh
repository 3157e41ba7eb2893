#!/usr/bin/env bash
# `make bench`: compares MetaStore with etcd through etcd's Go client. Run it on an idle machine.
#
#   tests/bench/clientv3.sh                                all workloads, three times
#   tests/bench/clientv3.sh --etcd= --memory-limit 128     only MetaStore, in a cgroup
#   tests/bench/clientv3.sh --nodes 2000 --members 3      a large Kubernetes cluster, half an hour on each server
#   tests/bench/clientv3.sh --long-keys 32768 --memory-limit 256    the fewest long keys that kill each server
#   tests/bench/clientv3.sh --metastore-flags=--engine=memory
#   tests/bench/clientv3.sh --help                         all options
#
# METASTORE_BENCH_DATA and METASTORE_BENCH_SERVER work as in run.sh.
set -euo pipefail

# shellcheck source=tests/bench/setup.sh
source "$(dirname "${BASH_SOURCE[0]}")/setup.sh"
# Use the same flags as tests/tools/install.sh, to share its build cache.
CGO_ENABLED=0 GOWORK=off "$("$root/tests/tools/go.sh")" build -C "$root/tests/bench/clientv3" -buildvcs=false -trimpath -o "$target/clientv3-bench"
run_benchmark "$target/clientv3-bench" "$@"
