# Sourced by the Makefile's recipes. Finds or installs the build prerequisites, and exports their
# locations. A warm run takes a fraction of a second.
#
#   source .ci/scripts/environment.sh           for `make run` and the tests
#   source .ci/scripts/environment.sh release   for release binaries
#
#   Rust      at least the rust-version in Cargo.toml (.ci/scripts/rust.sh)
#   RocksDB   built once into the user's cache (server/crates/store-rocksdb/build-rocksdb.sh)
# shellcheck shell=bash

_root=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)

"$_root/.ci/scripts/prerequisites.sh" build || exit 1

# A freshly installed cargo is not in this shell's PATH yet.
_cargo_dir=$("$_root/.ci/scripts/rust.sh") || exit 1
[ -z "$_cargo_dir" ] || export PATH="$_cargo_dir:$PATH"

_rocksdb=$("$_root/server/crates/store-rocksdb/build-rocksdb.sh" "${1:-dev}") || exit 1
eval "$_rocksdb"

# Most C dependencies force full optimisation. CFLAGS comes last on the command line, so it can
# lower the level for faster dev builds.
[ "${1:-dev}" = release ] || export CFLAGS="${CFLAGS:--O1}"

unset _root _cargo_dir _rocksdb
