#!/usr/bin/env bash
# Takes the place of `cp` in kubeadm's `cp -r DATA_DIRECTORY BACKUP_DIRECTORY`. The real cp is held
# up at the store's first table file until a compaction has deleted others. That happens by
# chance when a store is large.
set -eu
[ "$1" = -r ] || exec /bin/cp "$@"

# Opening a named pipe blocks until it has a reader.
mapfile -t tables < <(cd "$2/.." && find "${2##*/}/member/store" -name '*.sst')
for table in "${tables[@]}"; do
    mkdir -p "$3/${table%/*}"
    mkfifo "$3/$table"
done

/bin/cp "$@" &
copy=$!
until [ ! -e "/proc/$copy" ] || readlink "/proc/$copy"/fd/* | grep -q '\.sst'; do sleep 0.1; done

# cp can still read the one file that it has open.
count_deleted() { (cd "$1/.." && stat "${tables[@]}" 2>&1 >/dev/null | wc -l); }
while (($(count_deleted "$2") < 2 && SECONDS < 120)); do sleep 0.5; done

for table in "${tables[@]}"; do timeout 60 cat "$3/$table" &>/dev/null & done
wait "$copy"
