#!/usr/bin/env bash
# `make bench SUITE=degraded-control-plane`: a real Kubernetes control plane on three members with
# slow disks, first etcd and then MetaStore. Reports the API server's latency, and how often the
# controller manager or the scheduler lost its leader Lease. Takes about 15 minutes.
#
#   LOAD_SECONDS=60   how long each row is measured
#
# METASTORE_BENCH_DATA and METASTORE_BENCH_SERVER work as in run.sh.
set -euo pipefail

# shellcheck source=tests/bench/setup.sh
source "$(dirname "${BASH_SOURCE[0]}")/setup.sh"
work=$(mktemp -d "$data/control-plane-XXXXXX")
CLUSTER_DIR=$work/cluster
source "$root/tests/e2e/cluster/env.sh"
PATH=$("$root/tests/tools/install-strace.sh" | tail -n 1):$PATH
: "${LOAD_SECONDS:=60}"
readonly clients=8
declare -A pids=()

stop_all() {
    "$SCRIPT_DIR/down.sh"
    kill -KILL "${pids[@]}" 2>/dev/null || true
    wait 2>/dev/null
    pids=()
    rm -rf "${work:?}"/member-*
}
trap 'stop_all; rm -rf "$work"' EXIT

client_url() { echo "https://127.0.0.1:2379$1"; }
peer_url() { echo "https://127.0.0.1:2380$1"; }
endpoints=$(client_url 1),$(client_url 2),$(client_url 3)
ctl() {
    "$tools/etcdctl" --cacert "$PKI/store-ca.crt" --cert "$PKI/store-client.crt" \
        --key "$PKI/store-client.key" --command-timeout 20s --endpoints "$@"
}

# start_member NUMBER [MILLISECONDS]: delays each of its syncs, if a delay is given.
start_member() {
    local wrapper=()
    [ -z "${2:-}" ] || wrapper=(strace --daemonize --follow-forks --seccomp-bpf --quiet=all
        --output=/dev/null "--trace=fsync,fdatasync" "--inject=fsync,fdatasync:delay_exit=${2}000")
    "${wrapper[@]}" "$server" --name="member-$1" --data-dir="$work/member-$1" \
        --{listen,advertise}-client-urls="$(client_url "$1")" \
        --{listen,initial-advertise}-peer-urls="$(peer_url "$1")" \
        --initial-cluster="member-1=$(peer_url 1),member-2=$(peer_url 2),member-3=$(peer_url 3)" \
        "${STORE_TLS_FLAGS[@]}" "${STORE_KUBEADM_FLAGS[@]}" &>>"$work/member-$1.log" &
    pids[$1]=$!
}

# slow_down MILLISECONDS MEMBER…: restarts the members in turn, and makes the first the leader.
slow_down() {
    local member id
    for member in "${@:2}"; do
        kill "${pids[$member]}"
        wait "${pids[$member]}" || true
        start_member "$member" "$1"
        eventually "member $member serves" ctl "$(client_url "$member")" get key
    done

    id=$(ctl "$(client_url "$2")" endpoint status | cut -d, -f2)
    eventually "member $2 leads" ctl "$endpoints" move-leader "${id// /}"
    # gRPC reconnects with a backoff.
    sleep 10
}

# send CURL_ARGUMENT…: prints the status and duration of each request, at most two per second. A
# request fails after ten seconds.
send() {
    timeout "$LOAD_SECONDS" curl --silent --noproxy '*' --rate 2/s --max-time 10 --output /dev/null \
        --write-out '%{stderr}%{http_code} %{time_total}\n' --cacert "$PKI/ca.crt" \
        --cert "$PKI/super-admin.crt" --key "$PKI/super-admin.key" "$@" 2>&1 || true
}

# latency FILE…: the median and the 99th percentile in milliseconds.
latency() {
    sort --general-numeric-sort --key 2 "$@" | awk '{ ms[NR] = $2 * 1000 }
        END {
            if (NR) printf "%.0f / %.0f", ms[int((NR + 1) / 2)], ms[int((NR * 99 + 99) / 100)]
            else printf "no response"
        }'
}
lost_leases() { cat "$LOGS"/kube-*-loop.log | grep --count --ignore-case 'leaderelection lost' || true; }

# measure FAULT
measure() {
    local url=$API_URL/api/v1/namespaces/default/configmaps client senders=() lost
    lost=$(lost_leases)
    for client in $(seq $clients); do
        send --json '{"metadata": {"generateName": "load-"}}' "$url#[1-100000]" >"$work/create-$client" &
        senders+=($!)
        send "$url/kube-root-ca.crt#[1-100000]" >"$work/get-$client" &
        senders+=($!)
        sleep 0.06
    done
    wait "${senders[@]}"

    echo "| $1 | $name | $(latency "$work"/create-*) | $(latency "$work"/get-*) |" \
        "$(cat "$work"/{create,get}-* | grep --count --invert-match '^20' || true) |" \
        "$(($(lost_leases) - lost)) |"
}

echo '| Syncs | Store | Create: p50 / p99 ms | Get: p50 / p99 ms | Failed | Leases lost |'
echo '|---|---|--:|--:|--:|--:|'
for name in etcd MetaStore; do
    server=${METASTORE_BENCH_SERVER:-$target/release/metastore}
    [ $name = MetaStore ] || server=$tools/etcd
    ensure_store_certificates
    for member in 1 2 3; do start_member $member; done
    "$SCRIPT_DIR/up.sh" "$endpoints" >&2
    # shellcheck source=/dev/null
    source "$CLUSTER_DIR/settings"

    measure "healthy"
    slow_down 400 1 >&2
    measure "400 ms on the leader"
    slow_down 100 1 2 3 >&2
    measure "100 ms on all members"
    slow_down 400 1 2 3 >&2
    measure "400 ms on all members"
    stop_all
done
