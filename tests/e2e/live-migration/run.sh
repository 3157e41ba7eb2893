#!/usr/bin/env bash
# Migrates a running Kubernetes control plane from etcd: see ../control-plane/scenario.sh.
# Then tests the safeguards against an administrator's mistakes: see mistakes.sh.
set -euo pipefail

source "$(dirname "${BASH_SOURCE[0]}")/../suite.sh"
build_binaries
tests/e2e/control-plane/scenario.sh live-migration
tests/e2e/live-migration/mistakes.sh
