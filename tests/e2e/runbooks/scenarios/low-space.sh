# The runbook "Low space".
# shellcheck shell=bash disable=SC2154 # scenario.sh sets the variables.

runbooks=operations/runbooks.md
as_written() { ETCDCTL_ENDPOINTS=$all follow span $runbooks "$@"; }
head -c 300000 /dev/urandom | base64 -w0 >large
put_large() { ctl "$all" put "$1" <large; }
is_full() { prints "database space exceeded" put_large "large/$(date +%s%N)"; }

start_cluster metastore --quota-backend-bytes $((4 << 20))
ctl "$all" put key kept

say "keys are deleted and compacted"
eventually "the store is full" is_full
ETCDCTL_ENDPOINTS=$all metastorectl usage --sample 0 2>&1 | grep large/
ctl "$all" del --prefix large/
as_written "metastorectl compaction" "<revision>" \
    "$(ctl "$all" endpoint status -w json | jq -e 'map(.Status.header.revision) | max')"
as_written "metastorectl alarm disarm"
eventually "writes succeed" put_large large/new

say "the quota is raised"
eventually "the store is full" is_full
for machine in 1 2 3; do restart_member "$machine" --quota-backend-bytes $((8 << 20)); done
as_written "metastorectl alarm disarm"
put_large large/newer
as_written "metastorectl defrag"
output_is kept value "$all" key
