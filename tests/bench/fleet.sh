#!/usr/bin/env bash
# Measures one operator with many clusters, on three local nodes. Needs root.
#
#   tests/bench/fleet.sh [CLUSTERS]   default: 100. Choose as many as the machine can run
#
# This is the part `fleet` of the operator's end-to-end suite, with optimised binaries.
set -euo pipefail

export CLUSTERS=${1:-100} PARTS=fleet PROFILE=release
[[ $CLUSTERS =~ ^[1-9][0-9]*$ ]] || { echo "bench: '$CLUSTERS' is not a number of clusters" >&2; exit 2; }
export IDLE_MINUTES=${IDLE_MINUTES:-5} VOLUMES_GIB=$((8 + CLUSTERS))
exec "$(dirname "${BASH_SOURCE[0]}")/../e2e/operator/run.sh"
