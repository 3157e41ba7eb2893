#!/usr/bin/env bash
# `make bench SUITE=capacity`: finds the largest steady load of each kind that one member holds in
# 256 MiB. Marks each load of which etcd holds more, and fails if MetaStore holds less than half of
# what etcd holds. Then grows what clients can make a member keep, such as leases and users, in
# 512 MiB, and fails if the member exits or does not start again. Needs root for cgroups.
#
#   tests/bench/capacity.sh --only 'streams|leases'    only these loads
#   tests/bench/capacity.sh --memory-limit 384
set -euo pipefail

here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
clients=$("$here/../tools/install-clients.sh" | tail -n 1)
exec "$here/clientv3.sh" --capacity "$clients" --memory-limit 256 "$@"
