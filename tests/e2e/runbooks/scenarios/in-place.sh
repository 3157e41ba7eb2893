# Replaces three etcd members in place, and goes back to etcd through a snapshot.
# shellcheck shell=bash disable=SC2154 # scenario.sh sets the variables.

start_cluster etcd
start_writer "$all"

say "Move from etcd: in place"
stop etcd-{1,2,3}
start_cluster metastore --data-dir /var/lib/etcd
wait_for_writes

say "etcd's files are deleted"
for machine in 1 2 3; do
    rm -r "$machine/etcd/$(page_span guides/migration.md member/etcd-snap)"
    rm -r "$machine/etcd/$(page_span guides/migration.md member/etcd-wal)"
    restart_member "$machine" --data-dir /var/lib/etcd
done
has_all_writes 10.0.0.{1,2,3}:2379

say "Go back to etcd: with downtime"
stop writer
ctl 10.0.0.1:2379 snapshot save backup.db 2>&1
stop metastore-{1,2,3}
for machine in 1 2 3; do
    on "$machine" follow block guides/migration.md "migrate --from-snapshot" \
        "--name a" "--name ${names[machine]}" "urls http://10.0.0.1" "urls http://10.0.0.$machine" 2>&1
done
start_cluster etcd --data-dir /var/lib/etcd-new
ctl 10.0.0.1:2379 put key one-cluster
output_is one-cluster value 10.0.0.3:2379 key
has_all_writes 10.0.0.{1,2,3}:2379
