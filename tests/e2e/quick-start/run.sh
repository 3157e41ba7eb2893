#!/usr/bin/env bash
# The README's quick start: `make run-kubernetes`, the commands that it prints, and
# `make clean-kubernetes`. Then docs/tutorials/kubernetes.md, on a new cluster.
# It takes the variables of .ci/scripts/run-kubernetes.sh.
set -euo pipefail

source "$(dirname "${BASH_SOURCE[0]}")/../suite.sh"
state=${XDG_CACHE_HOME:-$HOME/.cache}/metastore/run-kubernetes
[ ! -e "$state" ] || die "this would remove the cluster of 'make run-kubernetes'. Run 'make clean-kubernetes' first."

work=$(mktemp -d)
finish() {
    if [ $? != 0 ]; then
        KUBECONFIG=$state/kubeconfig "$state/bin/kubectl" get metastoreclusters,pods,events -A --request-timeout=30s || true
        make --no-print-directory clean-kubernetes
    fi
    rm -rf "$work"
}
trap finish EXIT

# Prints whatever is left of the cluster.
leftovers() {
    ls -d "$state" {/sys/class/net,/run/netns}/metastore"$family" /sys/fs/cgroup/{,*/}metastore"$family"-node-* 2>/dev/null
    grep -lsFf <(echo "$state") /proc/mounts /proc/[0-9]*/cmdline /sys/block/loop*/loop/backing_file
    docker ps --all --quiet --filter name=metastore-run 2>/dev/null
}
family=${IP_FAMILY:-ipv4} family=${family#ipv}

# The user's own kubeconfig must stay as it is.
export KUBECONFIG=$work/kubeconfig
echo '{"apiVersion": "v1", "kind": "Config", "current-context": "production"}' | tee "$work/original" >"$KUBECONFIG"

make --no-print-directory run-kubernetes | tee "$work/output"
sed -n '/^MetaStore is running/,$s/^  //p' "$work/output" >"$work/commands"
KUBECACHEDIR=$work timeout 20m bash -eux "$work/commands" | tee "$work/results"
grep -qx hello "$work/results" || die "the key was not read after the leader's Pod was deleted"
KUBECONFIG=$state/kubeconfig KUBECACHEDIR=$work "$state/bin/kubectl" wait --for=condition=Verified metastorebackups --all

make --no-print-directory clean-kubernetes

# The tutorial starts and removes Kubernetes itself.
awk '/^```/ { inside = $0 == "```sh"; next } inside' docs/tutorials/kubernetes.md >"$work/tutorial"
KUBECACHEDIR=$work timeout 40m bash -euxo pipefail "$work/tutorial" </dev/null | tee "$work/results"
grep -qx green "$work/results" || die "the tutorial did not read its key after the leader's Pod was deleted"
[[ $(grep '^first: ' "$work/results" | tail -n 1) == 'first: Running, 3/3 ready'* ]] ||
    die "the tutorial's status did not show that the deleted Pod's member has recovered"

leftovers >"$work/leftovers" || true
[ ! -s "$work/leftovers" ] || die "clean-kubernetes left this behind: $(cat "$work/leftovers")"
cmp "$KUBECONFIG" "$work/original"
say passed
