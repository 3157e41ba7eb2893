# To be sourced by the lines of the Makefile: finds or installs what a build needs, says so, and exports
# where it is. A warm run takes a fraction of a second.
#
#   source .ci/scripts/environment.sh           for `make run` and the tests
#   source .ci/scripts/environment.sh release   for programs that people keep
#
#   Rust      cargo of at least the version in Cargo.toml (.ci/scripts/rust.sh)
#   RocksDB   built once into the user's cache (server/crates/store-rocksdb/build-rocksdb.sh)
# shellcheck shell=bash

_root=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)

# The folder of a cargo that was installed a moment ago is not in this shell's PATH yet.
_cargo_folder=$("$_root/.ci/scripts/rust.sh") || exit 1
[ -z "$_cargo_folder" ] || export PATH="$_cargo_folder:$PATH"

_rocksdb=$("$_root/server/crates/store-rocksdb/build-rocksdb.sh" "${1:-dev}") || exit 1
eval "$_rocksdb"

# cargo compiles libraries of C, too. Most insist on all optimisation; what stands here comes last and wins.
[ "${1:-dev}" = release ] || export CFLAGS="${CFLAGS:--O1}"

unset _root _cargo_folder _rocksdb
