#!/usr/bin/env bash
# `make bench SUITE=cacher`: compares MetaStore with etcd through the watch cache of Kubernetes
# 1.38. Run it on an idle machine. `--help` lists the options.
#
# METASTORE_BENCH_DATA and METASTORE_BENCH_SERVER work as in run.sh.
set -euo pipefail

# shellcheck source=tests/bench/setup.sh
source "$(dirname "${BASH_SOURCE[0]}")/setup.sh"
go=$("$root/tests/tools/go.sh")
# The cacher imports most of client-go but hardly calls it. These compiler flags shorten the build.
CGO_ENABLED=0 GOWORK=off "$go" build -C "$root/tests/bench/cacher" -buildvcs=false -trimpath -ldflags=-w \
    -gcflags=all=-dwarf=false -gcflags='k8s.io/client-go/...=-dwarf=false -l' -o "$target/cacher-bench"
run_benchmark "$target/cacher-bench" "$@"
