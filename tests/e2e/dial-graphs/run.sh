#!/usr/bin/env bash
# All 16 ways in which three members can dial each other, on MetaStore and on etcd: see
# tests/integration/one_direction.rs. Prints which members served in each.
set -euo pipefail

source "$(dirname "${BASH_SOURCE[0]}")/../suite.sh"
source .ci/scripts/environment.sh
build_binaries
METASTORE_BIN=$BIN_DIR/metastore cargo test --workspace --test integration -- \
    --ignored --nocapture every_dial_graph
