#!/usr/bin/env bash
# Uses curl to read, write and watch keys through the plain HTTP API, which needs no base64. Needs a
# member with --enable-http-api on port 2379 (`make run`).
set -euo pipefail

url=${METASTORE_URL:-http://127.0.0.1:2379}
http() { curl --silent --show-error --fail-with-body --max-time 20 "$@"; }
etag() { curl --silent --head --max-time 10 "$1" | tr -d '\r' | awk 'tolower($1) == "etag:" {print $2}'; }

echo "== write and read raw bytes"
http -X PUT "$url/kv/http/colour" --data-binary blue
http "$url/kv/http/colour"; echo
# An ETag is the revision of the key's last change, in quotes.
first_revision=$(etag "$url/kv/http/colour" | tr -d '"')

echo "== update it only if it has not changed"
last_etag=$(etag "$url/kv/http/colour")
http -X PUT "$url/kv/http/colour" -H "If-Match: $last_etag" --data-binary red
if http -X PUT "$url/kv/http/colour" -H "If-Match: $last_etag" --data-binary green; then
  echo "a write with a stale ETag should have failed" >&2
  exit 1
fi
echo

echo "== wait for a change, at most 10 seconds"
last_etag=$(etag "$url/kv/http/colour")
(sleep 1; http -X PUT "$url/kv/http/colour" --data-binary yellow) &
http "$url/kv/http/colour?wait=10" -H "If-None-Match: $last_etag"; echo
wait

echo "== a key with a TTL"
http -X PUT "$url/kv/http/session?ttl=60" --data-binary here
http "$url/kv?prefix=http/&values=true"; echo

echo "== the changes since the first write, as server-sent events"
# head closes the pipe, which curl reports as an error.
{ curl --silent --no-buffer --max-time 10 "$url/kv?prefix=http/&since=$first_revision" \
    -H "Accept: text/event-stream" || true; } | head -n 7

echo "== clean up"
http -X DELETE "$url/kv?prefix=http/"; echo
