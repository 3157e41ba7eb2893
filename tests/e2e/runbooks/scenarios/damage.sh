# Damage that the members cannot repair by themselves.
# shellcheck shell=bash disable=SC2154 # scenario.sh sets the variables.

# restore MACHINE FILE TOKEN: replaces a stopped member's data directory.
restore() {
    rm -rf "$1/metastore"
    metastoreutl snapshot restore "$2" --data-dir "$1/metastore" --name "${names[$1]}" --initial-cluster "$peers" \
        --initial-advertise-peer-urls "http://10.0.0.$1:2380" --initial-cluster-token "$3" 2>&1
}
# start_single: an empty cluster on machine 4.
start_single() {
    rm -rf 4/metastore
    start_server metastore 4 --initial-cluster d=http://10.0.0.4:2380
    wait_until_healthy 10.0.0.4:2379
}
has_mismatch() { curl -fsS 10.0.0.1:2379/metrics | grep '^metastore_hash_mismatches_total [1-9]'; }
count_hashes() {
    ETCDCTL_ENDPOINTS=$all follow span operations/runbooks.md "endpoint hashkv" "<revision>" 2 |
        cut -d, -f2 | sort -u | wc -l
}

say "Hash mismatch: each member has another value at the same revision"
for machine in 1 2 3; do
    start_single
    ctl 10.0.0.4:2379 put key "value-$machine"
    ctl 10.0.0.4:2379 snapshot save different.db 2>&1
    stop metastore-4
    restore "$machine" different.db diverged
done
start_cluster metastore
eventually "the mismatch is detected" has_mismatch
output_is 3 count_hashes
for machine in 1 2 3; do ctl "10.0.0.$machine:2379" snapshot save "member-$machine.db" 2>&1; done
stop metastore-{1,2,3}
for machine in 1 2 3; do restore "$machine" member-2.db restored; done
start_cluster metastore
output_is 1 count_hashes
output_is value-2 value 10.0.0.3:2379 key
stop metastore-{1,2,3}

say "When no member can repair it: a bit flips in the store of a single member"
start_single
ctl 10.0.0.4:2379 put key kept
head -c 300000 /dev/urandom | base64 | ctl 10.0.0.4:2379 put large
ctl 10.0.0.4:2379 defrag
follow block tutorials/self-healing.md "dd of=" c/member 4/metastore/member
if ctl 10.0.0.4:2379 scrub 2>&1; then die "the scrub has found nothing"; fi
# Which table has the flipped bit decides whether this succeeds.
if follow span operations/recovery.md rescue.db URL 10.0.0.4:2379 2>&1; then metastoreutl verify rescue.db; fi
stop metastore-4
# The flipped bit also decides whether the result is complete.
follow block operations/recovery.md "metastoreutl recover" "/mnt/a /mnt/b /mnt/c" 4/metastore 2>&1 || [ $? = 3 ]
for machine in 1 2 3; do restore "$machine" recovered.db recovered; done
start_cluster metastore
output_is kept value "$all" key
