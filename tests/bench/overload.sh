#!/usr/bin/env bash
# `make bench SUITE=overload`: one client floods one of three members, each limited to 512 MiB,
# while another client measures its own latency and errors. Fails if MetaStore misses a target.
# Needs root for cgroups.
#
#   tests/bench/overload.sh --only 'lists|txns'        only these floods
#   tests/bench/overload.sh --flood-connections 50     the flood uses many connections
#   tests/bench/overload.sh --cpu-limit 0.5            half a core for each member
set -euo pipefail

exec "$(dirname "${BASH_SOURCE[0]}")/clientv3.sh" --overload --members 3 --memory-limit 512 "$@"
