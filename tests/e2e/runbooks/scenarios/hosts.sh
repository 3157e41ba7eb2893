# Migrates three etcd members live, on their own hosts, while a client keeps writing to port 2379.
# The first attempt ends with the emergency exit, and the second with a cutover.
# shellcheck shell=bash disable=SC2154 # scenario.sh sets the variables.

guide=guides/live-migration.md
both_ports="--listen-client-urls http://10.0.0.1:2379,"

# flag MACHINE TEXT: prints the guide's flag that contains TEXT, with that machine's address.
flag() { page_span $guide "$2" | sed "s/ /=/; s/10.0.0.1:/10.0.0.$1:/g"; }
# is_served_by PROGRAM MACHINE: whether that program accepts writes on the machine's port 2379.
is_served_by() {
    ss --listening --tcp --processes src "10.0.0.$2:2379" | grep -F "\"$1\"" &&
        ctl "10.0.0.$2:2379" put key value
}

# restart_etcd MACHINE TEXT
restart_etcd() {
    local listen
    listen=$(flag "$1" "$2")
    stop "etcd-$1"
    start_server etcd "$1" "$listen"
    wait_until_healthy "10.0.0.$1:22379"
}
is_etcd_leader() {
    ctl "10.0.0.$1:22379" endpoint status -w json | jq -e '.[0].Status | .leader == .header.member_id'
}

# start_mirror MACHINE FLAG…
start_mirror() {
    local listen advertise source
    listen=$(flag "$1" "--listen-client-urls http://10.0.0.1:12379")
    advertise=$(flag "$1" "--advertise-client-urls http://10.0.0.1:12379")
    source=$(flag 1 "--mirror-endpoints http://10.0.0.1:22379")
    start_server metastore "$1" "$listen" "$advertise" "$source" --initial-cluster "$mirror_peers" \
        --{listen,initial-advertise}-peer-urls="http://10.0.0.$1:12380" "${@:2}"
    eventually "member $1 responds" ctl "10.0.0.$1:12379" endpoint status
}

start_mirrors() {
    local machine peer
    mirror_peers=a=http://10.0.0.1:12380
    start_mirror 1

    for machine in 2 3; do
        peer=http://10.0.0.$machine:12380
        mirror_peers+=,${names[machine]}=$peer
        eventually "member $machine is added" \
            ctl 10.0.0.1:12379 member add "${names[machine]}" --learner --peer-urls="$peer"
        start_mirror "$machine" --initial-cluster-state existing
        eventually "member $machine is promoted" \
            ctl 10.0.0.1:12379 member promote "$(member_id 10.0.0.1:12379 "$peer")"
    done
    for machine in 1 2 3; do eventually "etcd still serves" is_served_by etcd "$machine"; done
}

move_clients() {
    local machine order=()
    for machine in 1 2 3; do
        if is_etcd_leader "$machine"; then order+=("$machine"); else order=("$machine" "${order[@]}"); fi
    done

    for machine in "${order[@]}"; do
        restart_etcd "$machine" "--listen-client-urls http://10.0.0.1:22379"
        eventually "MetaStore has port 2379 of machine $machine" prints mirroring: \
            follow span $guide "10.0.0.1:2379 mirror status" 10.0.0.1 "10.0.0.$machine"
        eventually "MetaStore takes writes" is_served_by metastore "$machine"
        wait_for_writes
    done
}

start_cluster etcd
start_writer "$all"

say "etcd on hosts: steps 1 to 3"
for machine in 1 2 3; do restart_etcd "$machine" "$both_ports"; done
start_mirrors
move_clients

say "Emergency exit"
follow span $guide "10.0.0.1:12379 mirror status" | grep ^mirroring:
for machine in 1 2 3; do
    stop "metastore-$machine"
    restart_etcd "$machine" "$both_ports"
    eventually "etcd has port 2379 of machine $machine again" is_served_by etcd "$machine"
done
wait_for_writes
has_all_writes 10.0.0.{1,2,3}:2379
rm -r {1,2,3}/metastore

say "etcd on hosts: steps 2 and 3 again"
start_mirrors
# An etcd member that merely restarts keeps its port.
restart_etcd 1 "$both_ports"
eventually "etcd has kept port 2379" is_served_by etcd 1
move_clients

say "etcd on hosts: step 4"
# The direct writes from before step 3 block the cutover for a minute.
poll_seconds=3 eventually "the dry run passes" ctl 10.0.0.1:12379 cutover --dry-run
eventually "the cutover succeeds" ctl 10.0.0.1:12379 cutover
stop etcd-{1,2,3}
wait_for_writes
for machine in 1 2 3; do
    advertise=$(flag "$machine" "--advertise-client-urls http://10.0.0.1:2379")
    stop "metastore-$machine"
    start_mirror "$machine" --initial-cluster-state existing "$advertise"
    eventually "member $machine serves" is_served_by metastore "$machine"
    wait_for_writes
done
ctl "$all" member list | output_is 3 grep -c ':2379,'
has_all_writes 10.0.0.{1,2,3}:2379
