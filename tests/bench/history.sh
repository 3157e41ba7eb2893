#!/usr/bin/env bash
# What a keeper of the history costs the members, and how long the restore of a moment takes. Do nothing else on the machine meanwhile.
#
#   tests/bench/history.sh            both, in about ten minutes
#   tests/bench/history.sh puts       the members' CPU time for a put, with and without a keeper in turn
#   tests/bench/history.sh restore    1 GB of Pods, and as many changes after their snapshot
#
#   PROGRAMS   folder with metastore, metastorectl, metastoreutl, metastore-history and load [default: built from this tree]
#   ROUNDS     alternations of each load [default: 9]
set -euo pipefail

cd "$(dirname "${BASH_SOURCE[0]}")/../.."
if [ -z "${PROGRAMS:-}" ]; then
    source .ci/scripts/environment.sh release
    cargo build --release --package metastore-bench --package metastore-server --package metastorectl --package metastoreutl --package metastore-history
fi
PATH=${PROGRAMS:-${CARGO_TARGET_DIR:-$PWD/target}/release}:$PATH
work=${METASTORE_BENCH_DATA:-${XDG_CACHE_HOME:-$HOME/.cache}/metastore/bench-data}/history
export ETCDCTL_ENDPOINTS=127.0.0.1:23891

stop() { [ $# = 0 ] || { kill "$@" && wait "$@"; } || true; }
# shellcheck disable=SC2046
clean() { stop $(jobs -p) && rm -rf "$work"; }
trap clean EXIT

# eventually COMMAND…: within five minutes.
eventually() {
    local end=$((SECONDS + 300))
    until "$@" >"$work/last" 2>&1; do
        [ $SECONDS -lt $end ] || { echo "waited in vain for: $*" && tail "$work"/last "$work"/*.log && return 1; } >&2
        sleep 0.1
    done
}

# start_members COUNT: sets `members` to their process ids.
start_members() {
    local number peers
    mkdir -p "$work"
    peers=$(for number in $(seq "$1"); do echo "$number=http://127.0.0.1:2390$number"; done | paste --serial --delimiters=,)
    members=()
    for number in $(seq "$1"); do
        metastore --name "$number" --data-dir "$work/data-$number" --initial-cluster "$peers" --quota-backend-bytes $((64 << 30)) \
            --{listen,advertise}-client-urls="http://127.0.0.1:2389$number" \
            --{listen,initial-advertise}-peer-urls="http://127.0.0.1:2390$number" >>"$work/member-$number.log" 2>&1 &
        members+=($!)
    done
    eventually metastorectl endpoint health
}

revision() { metastorectl get any -w json | jq .header.revision; }
is_kept() {
    metastore-history status --from="$work/kept" -w json | jq -e --argjson revision "$(revision)" '.timelines[-1] | .snapshots > 0 and .revision == $revision'
}
start_keeper() {
    metastore-history keep --to="$work/kept" --spool-dir="$work/spool" --interval=1s 2>>"$work/keeper.log" &
    keeper=$!
    eventually is_kept
}

# cost MEMBERS OTHER-WATCH LOAD-OPTION…: prints a row with the medians. The other watch is one as an API server has.
cost() {
    local count=$1 other=$2
    shift 2
    start_members "$count"
    ETCDCTL_ENDPOINTS=$(metastorectl member list -w json | jq -r '[.members[].clientURLs[0]] | join(",")') metastorectl \
        move-leader "$(metastorectl member list | awk -F', ' '$3 == 1 { print $1 }')" >/dev/null
    load fill --endpoints "$ETCDCTL_ENDPOINTS" --batch 100 >/dev/null
    if [ "$other" = yes ]; then metastorectl watch --prefix bench/ --prev-kv -w protobuf >/dev/null & fi
    put() { load put --endpoints "$ETCDCTL_ENDPOINTS" --seconds 3 --server-pids "$(IFS=, && echo "${members[*]}")" "$@"; }
    for _ in $(seq "${ROUNDS:-9}"); do
        put "$@"
        start_keeper
        put "$@"
        eventually is_kept
        stop "$keeper"
    done >"$work/loads"
    jq --slurp --raw-output --arg row "$count | $other | $*" 'def median: sort[length / 2 | floor] * 100 | round / 100;
        [range(0; length; 2) as $at | [.[$at, $at + 1].server_cpu_us]] |
        "| \($row) | \(map(.[0]) | median) | \(map(.[1]) | median) | \(map(.[1] / .[0]) | median) |"' "$work/loads"
    clean
}

puts() {
    echo "| Members | Another watch | Load | CPU µs without a keeper | with one | ratio |"
    echo "|--:|---|---|--:|--:|--:|"
    for other in yes no; do
        cost 3 "$other" --rate 500
        cost 3 "$other" --clients 256
    done
}

restore() {
    local moment start
    start_members 1
    pods() { load fill --endpoints "$ETCDCTL_ENDPOINTS" --batch 10 --objects protobuf --keys 500000 >/dev/null; }
    pods
    start_keeper
    pods
    moment=$(revision)
    metastorectl del --prefix bench/000000000000000000 >/dev/null
    eventually is_kept
    stop "$keeper" "${members[@]}"
    rm -r "$work/data-1"
    echo "the history has $(du -sh "$work/kept" | cut -f1)"

    start=$SECONDS
    metastore-history export --from="$work/kept" --at="$moment" --scratch-dir="$work" "$work/moment.db"
    echo "exported after $((SECONDS - start)) s: $(du -h "$work/moment.db" | cut -f1)"
    metastoreutl snapshot restore "$work/moment.db" --data-dir "$work/data-1" --name 1 \
        --initial-cluster 1=http://127.0.0.1:23901 --initial-advertise-peer-urls http://127.0.0.1:23901 2>>"$work/restore.log"
    start_members 1
    echo "a member serves $(metastorectl get --prefix bench/ --limit 1 -w json | jq .count) Pods after $((SECONDS - start)) s"
    clean
}

clean
for part in ${1:-puts restore}; do "$part"; done
