# shellcheck shell=bash
# Sourced by the run.sh of a suite. Changes to the repository's root.
#
#   PROFILE=release   tests optimised builds
#   BIN_DIR=DIR       tests these binaries, and builds nothing

SAY_AS=$(basename "$(dirname "$(realpath "$0")")")
root=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
[ -z "${BIN_DIR:-}" ] || BIN_DIR=$(realpath --canonicalize-existing "$BIN_DIR")
cd "$root" || exit
source tests/tools/common.sh
source tests/tools/no-metadata.sh

# build_binaries: builds all programs, and exports their directory as BIN_DIR.
build_binaries() {
    [ -n "${BIN_DIR:-}" ] || BIN_DIR=$(.ci/scripts/binaries.sh)
    export BIN_DIR
}

# older_etcd VERSION: builds that etcd version unless it is cached, and prints the binary's path.
older_etcd() {
    local directory=${XDG_CACHE_HOME:-$HOME/.cache}/metastore/etcd-$1 go
    if [ ! -x "$directory/etcd" ]; then
        go=$(tests/tools/go.sh etcd)
        mkdir -p "$directory"
        printf 'module older-etcd\n\ngo 1.26.0\n\nrequire go.etcd.io/etcd/server/v3 v%s\n' "$1" >"$directory/go.mod"
        (cd "$directory" && GOTOOLCHAIN=local CGO_ENABLED=0 GOWORK=off "$go" build -mod=mod -buildvcs=false -trimpath -o etcd go.etcd.io/etcd/server/v3)
    fi
    echo "$directory/etcd"
}
