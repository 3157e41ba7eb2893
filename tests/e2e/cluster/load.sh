#!/usr/bin/env bash
# Loads an image archive into every running node, or only into node N: load.sh ARCHIVE [N].
. "$(dirname "${BASH_SOURCE[0]}")/env.sh"

[ $# -ge 1 ] || die "usage: load.sh ARCHIVE [N]"
for pid_file in "$CLUSTER_DIR"/node-${2:-*}/pids/holder; do
  [ -e "$pid_file" ] || continue
  out=$(nsenter -t "$(cat "$pid_file")" -m -n -u -- "$BIN_DIR/ctr" -n k8s.io images import "$1" 2>&1) || die "image import failed on ${pid_file%/pids/holder}: $out"
done
