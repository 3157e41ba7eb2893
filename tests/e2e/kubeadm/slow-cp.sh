#!/usr/bin/env bash
# Takes the place of `cp` in kubeadm's `cp -r DATA_DIRECTORY BACKUP_DIRECTORY`. The real cp is held
# up at the store's first table file until a compaction has deleted others. That happens by
# chance when a store is large.
set -eu
[ "$1" = -r ] || exec /bin/cp "$@"
data=$2 backup=$3

count_deleted() { (cd "$data/.." && stat "${tables[@]}" 2>&1 >/dev/null | wc -l); }

copy_slowly() {
    local table copy deadline=$((SECONDS + 30))

    # Opening a named pipe blocks until it has a reader.
    mapfile -t tables < <(cd "$data/.." && find "${data##*/}/member/store" -name '*.sst')
    for table in "${tables[@]}"; do
        mkdir -p "$backup/${table%/*}"
        mkfifo "$backup/$table"
    done

    /bin/cp -r "$data" "$backup" &
    copy=$!
    until [ ! -e "/proc/$copy" ] || readlink "/proc/$copy"/fd/* | grep -q '\.sst'; do sleep 0.1; done

    # cp can still read the one file that it has open.
    while (($(count_deleted) < 2 && SECONDS < deadline)); do sleep 0.5; done

    for table in "${tables[@]}"; do timeout 60 cat "$backup/$table" &>/dev/null & done
    wait "$copy"
}

# A copy can succeed, for example if a compaction replaces the tables before cp has listed them.
# In that case, try again. The first copy that fails ends this script with cp's error.
for _ in {1..10}; do
    rm -rf "${backup:?}/${data##*/}"
    copy_slowly
done
