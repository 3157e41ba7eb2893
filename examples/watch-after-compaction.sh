#!/usr/bin/env bash
# Shows how a client recovers when the revision from which it wants to resume a watch has been
# compacted: it lists the current keys, and starts a new watch just after the revision of that list.
# It starts a member of its own.
set -euo pipefail

# shellcheck source=scratch-member.sh
source "$(dirname "${BASH_SOURCE[0]}")/scratch-member.sh"
prefix=examples/compaction/

revision() { metastorectl get --prefix "$prefix" -w fields | sed -n 's/^"Revision" : //p'; }

# watch_from REVISION FILE: writes the events from REVISION onwards to FILE. If that revision has
# been compacted, it lists the current keys instead, and watches from there.
watch_from() {
    metastorectl watch --prefix "$prefix" --rev="$1" >"$2" 2>"$2.errors" && return
    grep -q "required revision has been compacted" "$2.errors" || return 1
    echo "compacted; listing the current keys"
    metastorectl get --prefix "$prefix" -w fields >"$2.list"
    sed -n 's/^"Value" : /now /p' "$2.list"
    local list_revision
    list_revision=$(sed -n 's/^"Revision" : //p' "$2.list")
    exec metastorectl watch --prefix "$prefix" --rev="$((list_revision + 1))" >"$2"
}

echo "== a client reads the keys at a revision, and disconnects"
metastorectl put "${prefix}colour" blue
last_revision=$(revision)

echo "== meanwhile keys change, and the history is compacted"
metastorectl put "${prefix}colour" green
metastorectl put "${prefix}colour" red
metastorectl compaction "$(revision)"

echo "== the client comes back, gets an error, and resumes"
watch_from "$last_revision" "$dir/events" &
until grep -qs Revision "$dir/events.list"; do sleep 0.1; done
metastorectl put "${prefix}colour" white
for _ in $(seq 100); do
    ! grep -q white "$dir/events" || { echo "the next change was received"; exit 0; }
    sleep 0.1
done
echo "the change was not received" >&2
exit 1
