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

# build_binaries: builds all programs, and exports their directory as BIN_DIR.
build_binaries() {
    [ -n "${BIN_DIR:-}" ] || BIN_DIR=$(.ci/scripts/binaries.sh)
    export BIN_DIR
}
