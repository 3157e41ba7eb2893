#!/usr/bin/env bash
# Two metastorectl processes compete for one lock. Needs a member on port 2379 (`make run`). A
# process that dies loses the lock when its session's lease expires.
set -euo pipefail

export ETCDCTL_ENDPOINTS=${ETCDCTL_ENDPOINTS:-http://127.0.0.1:2379}
lock=examples/lock
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; rm -rf "$dir"' EXIT

echo "== the first process acquires the lock and runs a command"
mkfifo "$dir/done"
metastorectl lock "$lock" -- sh -c "echo first >>'$dir/order'; cat '$dir/done' >/dev/null; echo first done >>'$dir/order'" &
first=$!
until grep -qs first "$dir/order"; do sleep 0.1; done

echo "== the second process waits"
metastorectl lock "$lock" -- sh -c "echo second >>'$dir/order'" &
second=$!
until [ "$(metastorectl get --prefix --keys-only "$lock/" | grep -c .)" -eq 2 ]; do sleep 0.1; done

echo "== the second process acquires the lock once it is released"
echo go >"$dir/done"
wait "$first" "$second"
cat "$dir/order"
[ "$(paste -sd, "$dir/order")" = "first,first done,second" ]
