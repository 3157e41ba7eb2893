# A warm standby that stalls and starts over, a planned switchover to it, and a rollback with
# downtime.
# shellcheck shell=bash disable=SC2154 # scenario.sh sets the variables.

guide=guides/live-migration.md
# start_single MACHINE FLAG…
start_single() { start_server metastore "$1" --initial-cluster "${names[$1]}=http://10.0.0.$1:2380" "${@:2}"; }
start_standby() { start_single 1 --mirror-endpoints http://10.0.0.2:2379; }

start_single 2
start_writer 10.0.0.2:2379
start_standby
has_all_writes 10.0.0.1:2379

say "Mirror is stalled: the source has compacted what the mirror lacks"
stop metastore-1
wait_for_writes
ctl 10.0.0.2:2379 compaction "$(revision 10.0.0.2:2379)"
start_standby
eventually "the status gives the reason" prints "compacted the revisions up to" \
    follow block operations/runbooks.md "mirror status" "<member>" 10.0.0.1:2379
stop metastore-1
rm -r 1/metastore
start_standby
has_all_writes 10.0.0.1:2379

say "Warm standby: a planned switchover"
stop writer
start_writer 10.0.0.1:2379
ETCDCTL_ENDPOINTS=10.0.0.1:2379 eventually "the cutover succeeds" follow span $guide "metastorectl cutover"
prints "corrupt cluster" ctl 10.0.0.2:2379 put key value 2>&1
stop metastore-{1,2}
start_single 1 --initial-cluster-state existing
wait_for_writes

say "Roll back: with downtime"
stop writer
on 9 follow block guides/migration.md "--from-snapshot snapshot.db" 2>&1
start etcd-9 on 9 follow block guides/migration.md "etcd --name n1"
start_writer 10.0.0.9:2379
has_all_writes 10.0.0.9:2379
