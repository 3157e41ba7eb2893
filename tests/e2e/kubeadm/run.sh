#!/usr/bin/env bash
# Follows docs/guides/kubeadm.md on three control plane nodes, which are containers of kind's node
# image. Meanwhile, a client writes through all API servers. No acknowledged write may be lost, and
# no API server may serve stale or empty data. Needs Docker. On failure, saves the nodes' logs to
# target/e2e-kubeadm.
#
#   PARTS="image live"   the parts to run, in this order: see parts.sh. The default is all of them
#   NODE_IMAGE=IMAGE     the node image (default: kind's)
#   KEEP=1               leaves the containers running for inspection
#   TIMEOUT_FACTOR=2     multiplies the suite's timeouts, for a busy machine
set -euo pipefail

here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
source "$here/../suite.sh"

known=(new compaction emergency-exit rollback live image)
read -ra parts <<<"${PARTS:-${known[*]}}"
[ ${#parts[@]} != 0 ] || die "PARTS is blank; choose from: ${known[*]}"
for part in "${parts[@]}"; do
    [[ " ${known[*]} " == *" $part "* ]] || die "there is no part '$part'; choose from: ${known[*]}"
done
docker info >/dev/null 2>&1 || die "this suite needs Docker, but 'docker info' fails"

if [ -z "${NODE_IMAGE:-}" ]; then
    # kind has no command that prints its default image.
    kind=$(.ci/scripts/tool.sh kind)
    NODE_IMAGE=$(grep -aoE 'kindest/node:v[0-9.]+@sha256:[0-9a-f]{64}' "$kind" | sort -u)
fi

cluster=metastore-kubeadm-$$
work=$(mktemp -d)
source "$here/cluster.sh"
source "$here/parts.sh"

finish() {
    local status=$?
    [ "$status" = 0 ] || save_logs "${CARGO_TARGET_DIR:-target}/e2e-kubeadm"
    if [ -n "${KEEP:-}" ]; then say "kept the containers $cluster-*"; else remove_cluster; fi
    rm -rf "$work"
}
trap finish EXIT

build_binaries
QUIET=1 .ci/scripts/images.sh "$work/images.tar"

for part in "${parts[@]}"; do
    part_start=$SECONDS
    "part_${part//-/_}"
    say "the part '$part' passed in $((SECONDS - part_start)) s"
done
