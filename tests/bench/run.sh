#!/usr/bin/env bash
# `make bench`: runs one benchmark suite. Keep the machine otherwise idle.
#
#   tests/bench/run.sh clientv3 [OPTION…]   MetaStore and etcd through etcd's Go client
#   tests/bench/run.sh cacher [OPTION…]     the same through the watch cache of Kubernetes
#   tests/bench/run.sh overload [OPTION…]   the same while one client floods a member
#   tests/bench/run.sh capacity [OPTION…]   the largest steady loads that each server holds
#   tests/bench/run.sh degraded [OPTION…]   what clients see while one member is degraded
#   tests/bench/run.sh degraded-control-plane   what kube-apiserver sees while disks are slow
#   tests/bench/run.sh archiver [PART]      the cost of the history archiver
#   tests/bench/run.sh fleet [CLUSTERS]     the cost of a hundred clusters under one operator
#   tests/bench/run.sh large-store [RUN]    backups, checks and a new member, with 16 GB in 512 MiB
#
#   METASTORE_BENCH_DATA    directory for the servers' data, on the disk to be measured
#                           (default: in the cache directory)
#   METASTORE_BENCH_SERVER  the server that clientv3 and cacher measure (default: built from this
#                           tree). Pass etcd to see the noise between identical servers.
set -euo pipefail
source "$(dirname "${BASH_SOURCE[0]}")/../tools/no-metadata.sh"

case ${1:-} in
    clientv3 | cacher | overload | capacity | degraded | degraded-control-plane | archiver | fleet | large-store) exec "$(dirname "${BASH_SOURCE[0]}")/$1.sh" "${@:2}" ;;
esac
echo "bench: there is no suite '${1:-}'; choose clientv3, cacher, overload, capacity, degraded, degraded-control-plane, archiver, fleet or large-store" >&2
exit 2
