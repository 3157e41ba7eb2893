# A history archive in S3, undo, and point-in-time recovery.
# shellcheck shell=bash disable=SC2154 # part.sh sets the variables.

archiver_selector=metastore.io/cluster=ledger,app.kubernetes.io/component=history
backup_health() { field msc ledger '{.status.conditions[?(@.type=="BackupHealthy")]}' | jq -r '"\(.status) \(.reason): \(.message)"'; }
backup_health_matches() { local health; health=$(backup_health) && echo "$health" && grep -q "$1" <<<"$health"; }
ledger_ctl() { in_shell ledger metastorectl "$@"; }
# put_marker KEY: writes KEY and prints the revision.
put_marker() { ledger_ctl put "$1" 1 -w json | jq -e .header.revision; }
# archiving_continues KEY: writes KEY, and checks that it is archived and that the archive has no
# gaps.
archiving_continues() {
    local revision
    revision=$(put_marker "$1")
    eventually "the archive has revision $revision" is_archived ledger "$revision"
    eventually "the archive is healthy" backup_health_matches '^True'
    output_is 0 field msc ledger '{.status.history.gaps}'
}
archiver_nodes() { kubectl get pods -l "$archiver_selector" -o json | jq -r '.items[] | select(.metadata.deletionTimestamp == null and .status.phase == "Running") | .spec.nodeName'; }

start_object_store
enable_archiving() {
    create_bucket_store archive
    kubectl apply -f - <<YAML
apiVersion: metastore.io/v1alpha1
kind: MetaStoreCluster
metadata: {name: ledger}
spec:
  replicas: 3
  storage: {size: 1Gi}
  pods: {resources: $resources}
  auth: {enabled: false}
  tls: {client: {mode: Disabled}}
  networkPolicy: {clientPodLabels: {app: checkout}}
  history: {storeRef: {name: archive}, interval: 1s}
YAML
    eventually "three members serve" has_converged ledger 3
    eventually "the history is archived" backup_health_matches '^True'
}
step "a cluster archives its history" enable_archiving
wait_for_verification() {
    eventually "the archive is verified" output_is_not "" field msc ledger '{.status.history.lastVerified}'
    kubectl logs job/ledger-history-test | grep "matches the live data"
}
step "a Job test-restores the archive" wait_for_verification
enable_tls_and_auth() {
    patch_cluster ledger 3 '{"spec":{"tls":{"issuer":{"operatorCA":{}},"client":{"mode":"Permissive"}},"auth":{"enabled":true}}}'
    patch_cluster ledger 3 '{"spec":{"tls":{"client":{"mode":"Required","clientAuth":true}}}}'
    archiving_continues secured
}
step "archiving continues while the cluster enables TLS and authentication" enable_tls_and_auth

delete_and_compact_orders() {
    local number
    for number in 1 2 3; do ledger_ctl put "orders/$number" "order $number"; done
    sleep 2
    date -u +%FT%TZ >"$work/restore-point"
    sleep 2
    ledger_ctl del --prefix orders/
    ledger_ctl compact "$(put_marker later)"
    sleep 3
}
step "keys are deleted, and compacted away" delete_and_compact_orders
undo_orders() {
    kubectl metastore log ledger prefix=orders/ --since=1h | tee "$work/log"
    output_is 6 grep -c orders/ "$work/log"
    kubectl metastore incidents ledger | grep "deleted 3 keys under orders/"
    if echo no | kubectl metastore undo ledger prefix=orders/ 2>&1 | tee "$work/declined"; then return 1; fi
    grep "aborted; nothing was written" "$work/declined"
    output_is "" value ledger orders/2
    echo yes | kubectl metastore undo ledger prefix=orders/
    output_is "order 2" value ledger orders/2
}
step "log shows the deleted keys, and undo restores them" undo_orders
cat "$work/out" >&2

restore_to_new_cluster() {
    kubectl apply -f - <<YAML
apiVersion: metastore.io/v1alpha1
kind: MetaStoreCluster
metadata: {name: earlier}
spec:
  replicas: 1
  storage: {size: 1Gi}
  pods: {resources: $resources}
  bootstrap: {restore: {source: {storeRef: {name: archive}, history: default/ledger, at: "$(cat "$work/restore-point")"}}}
YAML
    eventually "the restored cluster serves" has_converged earlier 1
    output_is "order 1" value earlier orders/1
    output_is "" value earlier later
    # This cluster has no history archive.
    in_shell earlier metastorectl del orders/1
    kubectl metastore log earlier key=orders/1 | grep orders/1
    kubectl metastore undo earlier key=orders/1 --yes
    output_is "order 1" value earlier orders/1
    kubectl delete msc earlier --timeout="${timeout_seconds}s"
}
step "a new cluster is restored to a point in time, and undo works without an archive" restore_to_new_cluster

kill "$object_store_pid"
bucket_is_unavailable() { ledger_ctl compact "$(put_marker during-outage)" && eventually "BackupHealthy reports the lag" backup_health_matches '^False HistoryBehind'; }
step "the bucket is unavailable" bucket_is_unavailable
backup_health >&2
start_object_store
step "the bucket is back" archiving_continues after-outage

lose_archiver_node() {
    local node
    node=$(archiver_nodes)
    disconnect_node "${node#node-}"
    eventually "the archiver runs on another node" eval "archiver_nodes | grep -v $node"
    reconnect_node "${node#node-}"
    eventually "three members serve" has_converged ledger 3
    kubectl patch msc ledger --type=merge -p '{"spec":{"history":{"replicas":2}}}'
    eventually "a standby archiver runs on another node" output_is 2 eval 'archiver_nodes | sort -u | wc -l'
    archiving_continues moved
}
step "the archiver is rescheduled after a node loss, and a standby is added" lose_archiver_node

# restore_in_place_at TASK TIME PHASE
restore_in_place_at() {
    kubectl apply -f - <<YAML
apiVersion: metastore.io/v1alpha1
kind: MetaStoreTask
metadata: {name: $1}
spec:
  clusterRef: {name: ledger}
  restoreInPlace:
    acceptDataLoss: "$(field msc ledger '{.status.clusterID}')"
    source: {storeRef: {name: archive}, history: default/ledger, at: "$2"}
YAML
    eventually "the task has finished" output_is_not "" field mst "$1" '{.status.finishedAt}'
    output_is "$3" field mst "$1" '{.status.phase}'
    eventually "three members serve" has_converged ledger 3
}
restore_before_archive_start() { restore_in_place_at too-early 2001-01-01T00:00:00Z Failed && output_is 1 value ledger later; }
step "a restore to a time before the archive begins changes nothing" restore_before_archive_start
field mst too-early '{.status.result}{"\n"}' >&2
restore_to_point_in_time() {
    kubectl metastore backups archive | grep "^default/ledger "
    timeout "$((2 * timeout_seconds))" kubectl metastore restore ledger --in-place --at "$(cat "$work/restore-point")" \
        --accept-data-loss "$(field msc ledger '{.status.clusterID}')"
    eventually "three members serve" has_converged ledger 3
    kubectl metastore backups archive | grep "safety-backup,replaced"
    output_is "order 3" value ledger orders/3
    output_is "" value ledger later
    archiving_continues restored
    kubectl delete job ledger-history-test --ignore-not-found
    kubectl patch msc ledger --subresource=status --type=merge -p '{"status":{"history":{"lastVerified":null}}}'
    wait_for_verification
}
step "the cluster is restored to a point in time, and archiving continues" restore_to_point_in_time

disable_archiving() {
    kubectl patch msc ledger --type=merge -p '{"spec":{"history":null}}'
    eventually "the archiver's Pods are gone" output_is "" kubectl get pods,deployments,networkpolicies -l "$archiver_selector" -o name
    kubectl delete msc ledger --timeout="${timeout_seconds}s"
    [ -n "$(find "$work/objects/backups/archive/default/ledger/history" -name timeline.json)" ]
}
step "the archive outlives spec.history and the cluster" disable_archiving
