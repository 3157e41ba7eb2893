#!/usr/bin/env bash
# Runs a leader election between two candidates with metastorectl. Needs a member on port 2379
# (`make run`). The winner stays the leader until its session ends. If the winner crashes, its
# session ends when its lease expires, here after 60 s.
set -euo pipefail

export ETCDCTL_ENDPOINTS=${ETCDCTL_ENDPOINTS:-http://127.0.0.1:2379}
election=examples/election
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; rm -rf "$dir"' EXIT

# within SECONDS COMMAND…: retries a command until it succeeds.
within() {
    local end=$((SECONDS + $1))
    shift
    until "$@"; do
        ((SECONDS < end)) || { echo "timed out: $*" >&2; exit 1; }
        sleep 0.1
    done
}

echo "== the first candidate is elected immediately"
metastorectl elect "$election" first >"$dir/first" &
first=$!
within 20 grep -q first "$dir/first"

echo "== the second candidate waits"
metastorectl elect "$election" second >"$dir/second" &
second=$!

echo "== any client can see the leader"
metastorectl elect --listen "$election" >"$dir/observer" &
within 20 grep -q first "$dir/observer"

echo "== the first one resigns when it is stopped, and the second one is elected"
kill -INT "$first" 2>/dev/null || kill "$first"
within 90 grep -q second "$dir/second"
within 20 grep -q second "$dir/observer"
kill "$second"
echo "the second candidate was elected"
