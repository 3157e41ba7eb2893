#!/usr/bin/env bash
# Migrates a running Kubernetes control plane from etcd: see ../control-plane/scenario.sh.
set -euo pipefail

source "$(dirname "${BASH_SOURCE[0]}")/../suite.sh"
build_binaries
tests/e2e/control-plane/scenario.sh live-migration
