#!/usr/bin/env bash
# `make bench-cacher`: compares MetaStore with etcd through the watch cache of Kubernetes 1.38. Run it on an idle
# machine. `--help` lists the options. Installs Go 1.27 into the cache directory if necessary.
#
# METASTORE_BENCH_DATA and METASTORE_BENCH_SERVER work as in run.sh.
set -euo pipefail

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
target=$(realpath --canonicalize-missing "${CARGO_TARGET_DIR:-$root/target}")
data=${METASTORE_BENCH_DATA:-${XDG_CACHE_HOME:-$HOME/.cache}/metastore/bench-data}
mkdir -p "$data"
[ -n "${METASTORE_BENCH_SERVER:-}" ] || make -C "$root" build >&2
tools=$("$root/tests/tools/install.sh" | tail -n 1)
go=$("$root/tests/tools/go.sh" 1.27)
# The cacher imports most of client-go but hardly calls it. These compiler flags shorten the build.
CGO_ENABLED=0 GOWORK=off "$go" build -C "$root/tests/bench/cacher" -buildvcs=false -trimpath -ldflags=-w \
    -gcflags=all=-dwarf=false -gcflags='k8s.io/client-go/...=-dwarf=false -l' -o "$target/cacher-bench"
exec "$target/cacher-bench" --etcd "$tools/etcd" --metastore "${METASTORE_BENCH_SERVER:-$target/release/metastore}" --data "$data" "$@"
