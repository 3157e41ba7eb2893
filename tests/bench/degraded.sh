#!/usr/bin/env bash
# `make bench SUITE=degraded`: measures what etcd's Go client sees while one member of three has a
# slow disk, too little CPU time or a bad network, on etcd and on MetaStore. Fails if MetaStore
# misses a target. Needs root and an otherwise idle machine, and takes about 80 minutes.
#
#   tests/bench/degraded.sh --only 'frozen|starved' --rounds 1
#   tests/bench/degraded.sh --etcd= --fault-duration 5m --rounds 1
#   tests/bench/degraded.sh --etcd= --fault-duration 1h --rounds 1 --only busy
#   tests/bench/degraded.sh --samples DIRECTORY        for degraded.gnuplot
set -euo pipefail

cd "$(dirname "${BASH_SOURCE[0]}")/../.."
source tests/tools/common.sh
[ "$(id -u)" = 0 ] || die "this benchmark needs root, for loop devices and firewall rules"
ensure_packages iptables=iptables ip=iproute2 strace=strace mkfs.ext4=e2fsprogs
METASTORE_BENCH_ISOLATED=1 tests/bench/clientv3.sh --degraded --members 3 --memory-limit 512 "$@"
