# Repairs of a running cluster, while a client writes.
# shellcheck shell=bash disable=SC2154 # scenario.sh sets the variables.

runbooks=operations/runbooks.md
start_cluster metastore
start_writer "$all"

say "Members down: a disk is lost"
id=$(member_id "$all" 10.0.0.3)
stop metastore-3
rm -r 3/metastore
ETCDCTL_ENDPOINTS=$all eventually "the member is removed" follow span $runbooks "member remove" "<id>" "$id"
add_member "$all" 3

say "Slow disk: the Raft log moves to another disk"
log_directory=$(page_span $runbooks "<data-dir>/member/")
for machine in 1 2 3; do
    stop "metastore-$machine"
    mv "${log_directory/<data-dir>/$machine/metastore}" "$machine/fast-disk"
    start_server metastore "$machine" --wal-dir /var/lib/fast-disk
    wait_until_healthy "$all"
done
if grep -E "storage (repair|corruption)" metastore-?.log; then die "a member has lost its log"; fi

say "Slow network: the timeouts are raised"
flags=(--wal-dir /var/lib/fast-disk --heartbeat-interval 300 --election-timeout 3000)
for machine in 1 2 3; do restart_member "$machine" "${flags[@]}"; done
wait_for_writes

say "Data inconsistency: the member with the alarm is replaced"
id=$(member_id "$all" 10.0.0.2)
curl -fsS 10.0.0.1:2379/v3/maintenance/alarm \
    -d "{\"action\": \"ACTIVATE\", \"alarm\": \"CORRUPT\", \"memberID\": \"$(printf %u "0x$id")\"}"
eventually "writes are rejected" prints "corrupt cluster" ctl "$all" put key value
ETCDCTL_ENDPOINTS=$all eventually "the member is removed" follow span $runbooks "member remove" "<id>" "$id"
eventually "the member has exited" has_exited metastore-2
add_member "$all" 4
ETCDCTL_ENDPOINTS=$all follow span $runbooks "metastorectl alarm disarm"
output_is "" ctl "$all" alarm list
wait_for_writes

has_all_writes 10.0.0.{1,3,4}:2379
