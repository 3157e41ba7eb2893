#!/usr/bin/env bash
# `make bench SUITE=large-store`: maintains a store that is far larger than its members' memory.
# Needs root for cgroups, and free disk space of three times the size of the data.
#
#   tests/bench/large-store.sh                    three members with 16 GB of Pods
#   tests/bench/large-store.sh --gigabytes 32     a larger store
#   tests/bench/large-store.sh small-keys         three members with ten million small keys
#   tests/bench/large-store.sh etcd               etcd's memory and restart time with 16 GB of Pods
#
# Each member gets 512 MiB of memory and, if the kernel can limit it, a disk of 125 MB/s. While a
# client writes 100 times a second and compacts every five minutes, the benchmark kills the leader,
# takes and verifies a backup, compares the hashes, scrubs, defragments, and replaces a member.
#
# It fails if any of these fails, if an acknowledged write is lost, if a member or a tool runs out
# of memory, or if the killed member does not serve within 10 s of its restart. It also fails if a
# write fails or there is an election, except while a member is killed or replaced. Durations and
# latencies are only reported, because all members and tools share one machine.
#
# METASTORE_BENCH_DATA works as in run.sh. BIN_DIR is a directory with prebuilt binaries of
# metastore, metastorectl, metastoreutl and metastore-operator.
set -euo pipefail

here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
case ${1:-} in
    etcd) options=(--metastore= --members 1) && shift ;;
    small-keys) options=(--etcd= --members 3 --small-keys 10000000) && shift ;;
    *) options=(--etcd= --members 3) ;;
esac

if [ -z "${BIN_DIR:-}" ]; then
    BIN_DIR=$(realpath --canonicalize-missing "${CARGO_TARGET_DIR:-$here/../../target}/release")
    if [ "${options[0]}" != --metastore= ]; then
        # shellcheck source=.ci/scripts/environment.sh
        source "$here/../../.ci/scripts/environment.sh"
        (cd "$here/../.." && cargo build --release --workspace --bin={metastore,metastorectl,metastoreutl,metastore-operator})
    fi
fi

export METASTORE_BENCH_SERVER=${METASTORE_BENCH_SERVER:-$BIN_DIR/metastore}
exec "$here/clientv3.sh" --large-store "$BIN_DIR" --memory-limit 512 --disk-limit 125 "${options[@]}" "$@"
