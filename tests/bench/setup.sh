# shellcheck shell=bash
# Sourced by clientv3.sh and cacher.sh. Builds both servers, and defines $root, $target and
# run_benchmark.

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
target=$(realpath --canonicalize-missing "${CARGO_TARGET_DIR:-$root/target}")
data=${METASTORE_BENCH_DATA:-${XDG_CACHE_HOME:-$HOME/.cache}/metastore/bench-data}
mkdir -p "$data"
[ -n "${METASTORE_BENCH_SERVER:-}" ] || make -C "$root" build >&2
tools=$("$root/tests/tools/install.sh" | tail -n 1)

# Usage: run_benchmark BINARY [OPTION...]
run_benchmark() {
    # Namespaces keep a benchmark's mounts and firewall rules away from the machine.
    local isolation=()
    [ -z "${METASTORE_BENCH_ISOLATED:-}" ] || isolation=(unshare --net --mount sh -c 'ip link set lo up && exec "$@"' -)
    exec "${isolation[@]}" "$1" --etcd "$tools/etcd" --metastore "${METASTORE_BENCH_SERVER:-$target/release/metastore}" --data "$data" "${@:2}"
}
