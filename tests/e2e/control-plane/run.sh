#!/usr/bin/env bash
# A Kubernetes control plane on one member, and on three that are killed in turn: see scenario.sh.
set -euo pipefail

source "$(dirname "${BASH_SOURCE[0]}")/../suite.sh"
build_binaries
tests/e2e/control-plane/scenario.sh 1
tests/e2e/control-plane/scenario.sh 3
