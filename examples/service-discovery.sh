#!/usr/bin/env bash
# Service discovery with metastorectl: instances register themselves, and a client finds them. Needs
# a member on port 2379 (`make run`). An instance that crashes is deregistered when its lease
# expires.
set -euo pipefail

export ETCDCTL_ENDPOINTS=${ETCDCTL_ENDPOINTS:-http://127.0.0.1:2379}
service=examples/services/web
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

# register INSTANCE ADDRESS: prints the lease ID. The instance keeps the lease alive while it is
# running.
register() {
    local lease
    lease=$(metastorectl lease grant 10 | awk '{print $2}')
    metastorectl put --lease="$lease" "$service/$1" "$2" >/dev/null
    echo "$lease"
}

echo "== two instances register"
first=$(register first 10.0.0.1:8080)
second=$(register second 10.0.0.2:8080)
metastorectl lease keep-alive "$first" >/dev/null &
metastorectl lease keep-alive "$second" >/dev/null &
second_keep_alive_pid=$!

echo "== a client lists them, and watches from the next revision"
metastorectl get --prefix "$service/"
revision=$(metastorectl get --prefix "$service/" --write-out=json | sed 's/.*"revision":\([0-9]*\).*/\1/')
metastorectl watch --prefix "$service/" --rev="$((revision + 1))" >"$dir/changes" &

echo "== the first instance leaves, the second one dies"
metastorectl lease revoke "$first"
kill -KILL "$second_keep_alive_pid"

echo "== the client receives both delete events"
within 20 grep -q "$service/first" "$dir/changes"
within 60 grep -q "$service/second" "$dir/changes"
cat "$dir/changes"
