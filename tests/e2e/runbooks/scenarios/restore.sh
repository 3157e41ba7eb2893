# Restores three members from a snapshot, and recovers from the loss of a quorum.
# shellcheck shell=bash disable=SC2154 # scenario.sh sets the variables.

guide=operations/recovery.md
start_cluster metastore
start_writer "$all"
stop writer

say "Back up and restore"
ctl "$all" put key backed-up
ETCDCTL_ENDPOINTS=10.0.0.1:2379 follow block $guide "from any running member"
IFS=', ' read -r hash hash_revision _ < <(follow span $guide "metastoreutl hashkv")
ETCDCTL_ENDPOINTS=10.0.0.1:2379 follow span $guide "endpoint hashkv" REVISION "$hash_revision" | grep "\"hash\":$hash"
ctl "$all" put key newer

# restore MACHINE
restore() {
    local address=http://10.0.0.$1
    start "metastore-$1" on "$1" follow block $guide "--initial-cluster-token restore-1" \
        "--name one" "--name ${names[$1]}" \
        "urls http://10.0.0.1" "urls $address" "one=http://10.0.0.1:2380" "$peers" \
        … "--initial-advertise-peer-urls $address:2380 --initial-cluster $peers \
            --listen-client-urls $address:2379 --advertise-client-urls $address:2379"
}
stop metastore-{1,2,3}
restore 1
restore 2
wait_until_healthy 10.0.0.1:2379,10.0.0.2:2379

say "a member that was forgotten does not bring the old data back"
start_server metastore 3
eventually "the old member has tried to reach the others" grep -i "cluster id" metastore-3.log
output_is backed-up value 10.0.0.1:2379 key
stop metastore-3
restore 3
wait_until_healthy "$all"
output_is backed-up value 10.0.0.3:2379 key

say "Copying files is not a backup: a stopped member's directory is mirrored twice"
for _ in 1 2; do
    stop metastore-3
    follow span $guide "rsync -a --delete" --delete "--delete 3/metastore/ mirrored/"
    start_server metastore 3
    wait_until_healthy "$all"
done
stop metastore-3
rm -r 3/metastore
mv mirrored 3/metastore
start_server metastore 3
wait_until_healthy "$all"

say "Recover from quorum loss"
start_writer "$all"
stop writer
has_all_writes 10.0.0.1:2379
stop metastore-{1,2,3}
metastoreutl recover {1,2,3}/metastore | tee report
grep complete report
start_server metastore 1 --force-new-cluster
wait_until_healthy 10.0.0.1:2379
start_writer "$all"
for machine in 2 3; do
    mv "$machine"/metastore{,.old}
    add_member 10.0.0.1:2379 "$machine"
done
restart_member 1
ctl 10.0.0.1:2379 member list | output_is 3 grep -c started
wait_for_writes
has_all_writes 10.0.0.{1,2,3}:2379
