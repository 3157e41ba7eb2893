#!/usr/bin/env bash
# Loads an image archive into every node: load.sh ARCHIVE.
. "$(dirname "${BASH_SOURCE[0]}")/env.sh"

archive=$(realpath --canonicalize-existing "${1:?usage: load.sh ARCHIVE}")
imports=()
for node in $(seq "$NODES"); do
  in_node "$node" ctr --namespace k8s.io images import "$archive" >/dev/null &
  imports+=($!)
done
for pid in "${imports[@]}"; do wait "$pid"; done
