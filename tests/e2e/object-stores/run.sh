#!/usr/bin/env bash
# Backups and archives in S3 and Azure emulators: see operator/tests/object_stores.rs.
# BIN_DIR does not select the operator: the test always runs the one that cargo builds.
set -euo pipefail

source "$(dirname "${BASH_SOURCE[0]}")/../suite.sh"
tests/tools/install-stores.sh >/dev/null
source .ci/scripts/environment.sh
build_binaries
METASTORE_BIN=$BIN_DIR/metastore cargo test --workspace --test object_stores -- --ignored
