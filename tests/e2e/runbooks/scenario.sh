#!/usr/bin/env bash
# Runs one script of scenarios/ for run.sh: scenario.sh NAME.
#
# Machine N has the address 10.0.0.N and its own /var/lib. Its member is named a, b, c or d.
# shellcheck disable=SC2034 # The scenarios use the variables.
set -euo pipefail

here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
root=$(cd "$here/../../.." && pwd)
source "$here/../../tools/common.sh"
source "$here/../pages.sh"

work=$(mktemp -d)
finish() {
    local status=$?
    # In this PID namespace, that is only what the scenario has started.
    [ $$ != 1 ] || kill -KILL -1 2>/dev/null || true
    wait 2>/dev/null
    [ "$status" = 0 ] || tail -n 5 "$work"/*.log | cut -c1-400 >&2
    rm -rf "$work"
}
trap finish EXIT
cd "$work"
exec >output.log

unset {http,https,all}_proxy {HTTP,HTTPS,ALL}_PROXY
export ETCDCTL_DIAL_TIMEOUT=10s ETCDCTL_COMMAND_TIMEOUT=30s
timeout_seconds=$((120 * ${TIMEOUT_FACTOR:-1}))

ip link set lo up
for machine in {1..9}; do
    ip address add "10.0.0.$machine/32" dev lo
    mkdir "$machine"
done
names=(- a b c d)
peers=a=http://10.0.0.1:2380,b=http://10.0.0.2:2380,c=http://10.0.0.3:2380
all=10.0.0.1:2379,10.0.0.2:2379,10.0.0.3:2379

# on MACHINE COMMAND…: runs a program, or `follow`, with that machine's /var/lib.
export root
export -f follow page_commands page_block page_span say die
on() { unshare --mount bash -c 'mount --bind "$0" /var/lib && "$@"' "$work/$1" "${@:2}"; }

# start NAME COMMAND…: runs COMMAND in the background, in a process group of its own.
start() {
    set -m
    "${@:2}" >>"$work/$1.log" 2>&1 &
    set +m
    echo $! >"$work/$1.pid"
    disown
}
has_exited() { ! pgrep --pgroup "$(<"$work/$1.pid")" --runstates R,S,D,T; }
# stop NAME…
stop() {
    local name
    for name in "$@"; do kill -TERM -- "-$(<"$work/$name.pid")" 2>/dev/null || true; done
    for name in "$@"; do eventually "$name has exited" has_exited "$name"; done
}

# start_server metastore|etcd MACHINE FLAG…: starts PROGRAM-MACHINE with the flags of the user
# guide's "Start three members". A FLAG overrides them.
start_server() {
    local address=http://10.0.0.$2
    start "$1-$2" on "$2" "$1" --name "${names[$2]}" --data-dir "/var/lib/$1" \
        --{listen,initial-advertise}-peer-urls="$address:2380" \
        --{listen,advertise}-client-urls="$address:2379" \
        --initial-cluster "$peers" --initial-cluster-token my-cluster \
        --election-timeout $((1000 * ${TIMEOUT_FACTOR:-1})) "${@:3}"
}
# ctl ENDPOINTS ARGUMENT…
ctl() { metastorectl --endpoints "$1" "${@:2}"; }
wait_until_healthy() { eventually "$1 is healthy" ctl "$1" endpoint health; }
# start_cluster metastore|etcd FLAG…
start_cluster() {
    local machine
    for machine in 1 2 3; do start_server "$1" "$machine" "${@:2}"; done
    wait_until_healthy "$all"
}
# restart_member MACHINE FLAG…
restart_member() {
    stop "metastore-$1"
    start_server metastore "$@"
    eventually "member $1 serves" ctl "10.0.0.$1:2379" get key
}
# member_id ENDPOINTS PEER_ADDRESS
member_id() { ctl "$1" member list | awk -F', ' -v address="$2" 'index($4, address) { print $1 }' | grep .; }
value() { ctl "$1" get --print-value-only "$2"; }
revision() { ctl "$1" get key -w json | jq -e .header.revision; }
# prints TEXT COMMAND…: whether the command prints TEXT, whatever its exit status.
prints() { { "${@:2}" 2>&1 || true; } | tee /dev/stderr | grep -F -- "$1"; }

# add_member ENDPOINTS MACHINE FLAG…: follows "Add and remove members" in the user guide.
add_member() {
    local endpoints=$1 machine=$2 id ETCD_NAME ETCD_INITIAL_CLUSTER ETCD_INITIAL_CLUSTER_STATE
    local ETCD_INITIAL_ADVERTISE_PEER_URLS
    add_learner() {
        ctl "$endpoints" member add "${names[machine]}" --learner --peer-urls="http://10.0.0.$machine:2380" >added
    }
    eventually "member $machine is added" add_learner
    # shellcheck source=/dev/null
    source <(grep ^ETCD_ added)

    start_server "${program:-metastore}" "$machine" --initial-cluster "$ETCD_INITIAL_CLUSTER" \
        --initial-cluster-state "$ETCD_INITIAL_CLUSTER_STATE" "${@:3}"
    id=$(member_id "$endpoints" "10.0.0.$machine:")
    eventually "member $machine is promoted" ctl "$endpoints" member promote "$id"
    eventually "member $machine serves" ctl "10.0.0.$machine:2379" get key
}

# write_forever ENDPOINTS: writes new keys, and lists those that were acknowledged.
write_forever() {
    local key
    while sleep 0.3; do
        key=load/$(date +%s%N)
        if ETCDCTL_COMMAND_TIMEOUT=5s ctl "$1" put "$key" value; then echo "$key" >>"$work/acknowledged"; fi
    done
}
start_writer() {
    touch acknowledged
    start writer write_forever "$1"
    wait_for_writes
}
has_more_writes_than() { [ "$(wc -l <acknowledged)" -gt "$1" ]; }
wait_for_writes() { eventually "more writes succeed" has_more_writes_than $(($(wc -l <acknowledged) + 2)); }
# has_all_writes ENDPOINT…: whether each of these members has every acknowledged write.
has_all_writes() {
    local endpoint
    sort acknowledged >expected
    for endpoint in "$@"; do
        eventually "$endpoint serves" ctl "$endpoint" get key
        ctl "$endpoint" get --prefix --keys-only load/ | sort >found
        output_is "" comm -23 expected found
    done
}

# shellcheck source=/dev/null
source "$here/scenarios/$1.sh"
say "passed after $SECONDS s"
