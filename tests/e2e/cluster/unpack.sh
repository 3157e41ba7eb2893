#!/usr/bin/env bash
# Unpacks an image archive for the IMAGES of up.sh: unpack.sh ARCHIVE NEW_DIRECTORY.
# This takes as long as load.sh does for one node, and serves any number of nodes and clusters.
set -euo pipefail

source "$(dirname "${BASH_SOURCE[0]}")/../../tools/common.sh"
: "${KUBERNETES_BIN:=$("$(dirname "${BASH_SOURCE[0]}")/../../tools/install-kubernetes.sh" nodes)}"
export PATH=$KUBERNETES_BIN:$PATH

# unpack ARCHIVE DIRECTORY: runs in its own namespaces, apart from any containerd of the host.
unpack() {
  mount -t tmpfs tmpfs /run
  cat >/run/containerd.toml <<'TOML'
version = 2
disabled_plugins = ["io.containerd.grpc.v1.cri", "io.containerd.internal.v1.opt"]
TOML
  containerd --config /run/containerd.toml --root "$2" --log-level error &

  poll_seconds=0.1 eventually "containerd serves" test -S /run/containerd/containerd.sock
  ctr --namespace k8s.io images import "$1" >/dev/null
  kill $!
  wait
}

archive=$(realpath --canonicalize-existing "${1:?usage: unpack.sh ARCHIVE DIRECTORY}")
mkdir "${2:?usage: unpack.sh ARCHIVE DIRECTORY}"
export -f unpack eventually say
unshare --mount-proc --net --pid --kill-child bash -euc 'unpack "$@"' - "$archive" "$(realpath "$2")"
