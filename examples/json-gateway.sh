#!/usr/bin/env bash
# Uses curl to call etcd's API through the JSON gateway of a member on port 2379 (`make run`). The
# gateway requires keys and values to be encoded in base64.
set -euo pipefail

url=${METASTORE_URL:-http://127.0.0.1:2379}
call() { curl --silent --show-error --fail-with-body --max-time 10 "$url/v3/$1" --data "$2"; echo; }
base64_of() { printf '%s' "$1" | base64; }

key=$(base64_of json/colour)

echo "== a key"
put=$(call kv/put "{\"key\":\"$key\",\"value\":\"$(base64_of blue)\"}")
echo "$put"
revision=$(sed 's/.*"revision":"\([0-9]*\)".*/\1/' <<<"$put")
call kv/range "{\"key\":\"$key\"}"

echo "== update the key only if it has not changed"
call kv/txn "{
  \"compare\": [{\"key\":\"$key\",\"target\":\"VERSION\",\"version\":\"1\"}],
  \"success\": [{\"request_put\":{\"key\":\"$key\",\"value\":\"$(base64_of red)\"}}],
  \"failure\": [{\"request_range\":{\"key\":\"$key\"}}]
}"

echo "== the first two responses of a watch from the first write"
# head closes the pipe, which curl reports as an error.
{ curl --silent --no-buffer --max-time 10 "$url/v3/watch" \
    --data "{\"create_request\":{\"key\":\"$key\",\"start_revision\":\"$revision\"}}" || true; } |
  head -n 2

echo "== acquire a lock with the default 60 s lease, and release it"
lock=$(call lock/lock "{\"name\":\"$(base64_of json/lock)\"}")
echo "$lock"
call lock/unlock "{\"key\":$(sed 's/.*"key":\("[^"]*"\).*/\1/' <<<"$lock")}"

echo "== clean up"
call kv/deleterange "{\"key\":\"$(base64_of json/)\",\"range_end\":\"$(base64_of json0)\"}"
