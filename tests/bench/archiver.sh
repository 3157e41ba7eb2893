#!/usr/bin/env bash
# Benchmarks the archiver's overhead and point-in-time recovery. Keep the machine otherwise idle.
#
#   tests/bench/archiver.sh            all, in about half an hour
#   tests/bench/archiver.sh puts       the members' CPU time per put
#   tests/bench/archiver.sh outage     the latency of puts during a ten-minute S3 outage; then the loss of all members
#   tests/bench/archiver.sh restore    the time to restore 1 GB of Pods, and replay one update per Pod on top of the snapshot
#
#   BIN_DIR    directory with metastore, metastorectl, metastoreutl and metastore-history [default: built from this tree]
#   ROUNDS     repetitions of each workload in `puts` [default: 6]
#   PODS       number of Pods in `restore` [default: 500000]
set -euo pipefail

cd "$(dirname "${BASH_SOURCE[0]}")/../.."
source tests/tools/common.sh
# Some of the waits are measured.
poll_seconds=0.1

target=$(realpath --canonicalize-missing "${CARGO_TARGET_DIR:-target}")
[ -n "${BIN_DIR:-}" ] || make build >&2
PATH=${BIN_DIR:-$target/release}:$PATH
CGO_ENABLED=0 GOWORK=off "$(tests/tools/go.sh)" build -C tests/bench/clientv3 -buildvcs=false -trimpath -o "$target/clientv3-bench"
work=${METASTORE_BENCH_DATA:-${XDG_CACHE_HOME:-$HOME/.cache}/metastore/bench-data}/history
bucket=$work/archive
export ETCDCTL_ENDPOINTS=127.0.0.1:23891

stop() { [ $# = 0 ] || { kill "$@" && wait "$@"; } || true; }
# shellcheck disable=SC2046
clean() { stop $(jobs -p) && rm -rf "$work"; }
trap '[ $? = 0 ] || tail "$work"/*.log >&2 || true; clean' EXIT

# start_members COUNT: sets `member_pids` to the process ids of the members.
start_members() {
    local number peers
    mkdir -p "$work"
    peers=$(for number in $(seq "$1"); do echo "$number=http://127.0.0.1:2390$number"; done | paste --serial --delimiters=,)
    member_pids=()
    for number in $(seq "$1"); do
        metastore --name "$number" --data-dir "$work/data-$number" --initial-cluster "$peers" --quota-backend-bytes $((64 << 30)) \
            --{listen,advertise}-client-urls="http://127.0.0.1:2389$number" \
            --{listen,initial-advertise}-peer-urls="http://127.0.0.1:2390$number" >>"$work/member-$number.log" 2>&1 &
        member_pids+=($!)
    done
    eventually "the members serve" metastorectl endpoint health
}

load() { "$target/clientv3-bench" load --endpoint "$ETCDCTL_ENDPOINTS" "$@"; }
revision() { metastorectl get any -w json | jq .header.revision; }
is_archived() {
    metastore-history status --from="$bucket" -w json | jq -e --argjson revision "$(revision)" '.timelines[-1] | .snapshots > 0 and .revision == $revision'
}
# start_archiver OPTION…
start_archiver() {
    metastore-history archive --to="$bucket" --spool-dir="$work/spool" "$@" 2>"$work/archiver.log" &
    archiver=$!
    eventually "the archive has caught up" is_archived
}

# Starts three members with 100,000 keys. The first member is the leader.
start_cluster() {
    start_members 3
    ETCDCTL_ENDPOINTS=127.0.0.1:23891,127.0.0.1:23892,127.0.0.1:23893 metastorectl \
        move-leader "$(metastorectl member list | awk -F', ' '$3 == 1 { print $1 }')" >/dev/null
    load --fill 100
}
# An archiver reads all keys into its cache at startup.
is_cache_loaded() { load --rate 100 --duration 1s && grep 'previous values' "$work/archiver.log"; }
# Prints the CPU time of each member so far.
cpu_ticks() { for member in "${member_pids[@]}"; do awk '{ print $14 + $15 }' "/proc/$member/stat"; done | jq --slurp --compact-output .; }

# measure_overhead OTHER-WATCHES CACHE-BYTES LOAD-OPTION…: prints a table row. If OTHER-WATCHES is
# `yes`, each member also serves a watch that mimics an API server. The archiver watches one
# follower, and its cost is that follower's extra CPU time compared with the other follower.
# Separate runs with and without an archiver would be too noisy.
measure_overhead() {
    local other_watches=$1 cache_bytes=$2 number round watched before
    shift 2
    start_cluster
    [ "$other_watches" = no ] || for number in 1 2 3; do
        ETCDCTL_ENDPOINTS=127.0.0.1:2389$number metastorectl watch --prefix bench/ --prev-kv -w protobuf >/dev/null &
    done
    for round in $(seq "${ROUNDS:-6}"); do
        watched=$((1 + round % 2))
        ETCDCTL_ENDPOINTS=127.0.0.1:2389$((watched + 1)) start_archiver --interval=1s --cache-bytes="$cache_bytes"
        eventually "the cache is loaded" is_cache_loaded
        before=$(cpu_ticks)
        load --duration 10s "$@" >/dev/null
        echo "[$before, $(cpu_ticks)]" | jq --argjson watched "$watched" 'transpose | map(.[1] - .[0]) |
            (.[$watched] - .[3 - $watched]) as $extra | $extra / (add - $extra) * 1000 | round / 10'
        eventually "the archive has caught up" is_archived
        stop "$archiver"
    done >"$work/costs"
    jq --slurp --raw-output --arg row "$other_watches | $cache_bytes | $*" '"| \($row) | \(add / length * 10 | round / 10) | \(min) to \(max) |"' "$work/costs"
    clean
}

puts() {
    echo "| Other watches | --cache-bytes | Load | Extra CPU time of three members, % | Range |"
    echo "|---|--:|---|--:|--:|"
    # The archiver's default cache size, and a size too small to cache any key.
    for cache_bytes in $((128 << 20)) 1; do
        for other_watches in yes no; do
            measure_overhead "$other_watches" "$cache_bytes" --rate 500
            measure_overhead "$other_watches" "$cache_bytes" --clients 256
        done
    done
}

outage() {
    local bucket=s3://bucket/history versitygw s3_pid minute last_revision archived_revision
    export AWS_ACCESS_KEY_ID=access AWS_SECRET_ACCESS_KEY=secret-secret AWS_REGION=us-east-1 AWS_ENDPOINT=http://127.0.0.1:23890
    versitygw=$(tests/tools/install-stores.sh versitygw | tail -n 1)/versitygw
    start_s3() {
        mkdir -p "$work/s3/bucket"
        "$versitygw" --quiet --access=access --secret=secret-secret --port=127.0.0.1:23890 posix "$work/s3" >>"$work/s3.log" 2>&1 &
        s3_pid=$!
    }
    # run_puts COUNT TEXT: runs COUNT minutes of puts, and compacts after each minute.
    run_puts() {
        for minute in $(seq "$1"); do
            load --rate 500 --duration 1m | jq --raw-output --arg text "$2, minute $minute" '"\($text): p99 \(.p99_us) µs"'
            metastorectl compaction $(($(revision) - 1000)) >/dev/null
        done
    }
    start_cluster
    start_s3
    ETCDCTL_ENDPOINTS=127.0.0.1:23892 start_archiver
    run_puts 2 "with S3"
    stop "$s3_pid"
    run_puts 10 "without S3"
    start_s3
    eventually "the archive has caught up" is_archived
    metastore-history status --from="$bucket" --verify

    load --rate 500 --duration 1m >/dev/null 2>&1 &
    sleep $((10 + RANDOM % 5))
    last_revision=$(revision)
    kill -KILL "$archiver" "${member_pids[@]}"
    archived_revision=$(metastore-history status --from="$bucket" -w json | jq '.timelines[-1].revision')
    metastore-history export --from="$bucket" --scratch-dir="$work" "$work/exported.db"
    echo "all members and the archiver were killed: the last $(((last_revision - archived_revision) * 2)) ms of puts are missing"
    clean
}

restore() {
    local restore_point start
    start_members 1
    write_pods() { load --fill 10 --pods --keys "${PODS:-500000}"; }
    write_pods
    start_archiver --interval=1s
    write_pods
    restore_point=$(revision)
    metastorectl del --prefix bench/000000000000000000 >/dev/null
    eventually "the archive has caught up" is_archived
    stop "$archiver" "${member_pids[@]}"
    rm -r "$work/data-1"
    echo "the archive takes $(du -sh "$work/archive" | cut -f1)"

    start=$SECONDS
    metastore-history export --from="$work/archive" --at="$restore_point" --scratch-dir="$work" "$work/exported.db"
    echo "exported after $((SECONDS - start)) s: $(du -h "$work/exported.db" | cut -f1)"
    metastoreutl snapshot restore "$work/exported.db" --data-dir "$work/data-1" --name 1 \
        --initial-cluster 1=http://127.0.0.1:23901 --initial-advertise-peer-urls http://127.0.0.1:23901 2>>"$work/restore.log"
    start_members 1
    echo "a member serves $(metastorectl get --prefix bench/ --limit 1 -w json | jq .count) Pods after $((SECONDS - start)) s"
    clean
}

clean
for part in ${1:-puts outage restore}; do "$part"; done
