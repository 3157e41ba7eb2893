# Common user errors, and how to recover the data.
# shellcheck shell=bash disable=SC2154 # part.sh sets the variables.

pvc_uids() { kubectl get pvc -l "metastore.io/cluster=$1,!metastore.io/retired" -o jsonpath='{.items[*].metadata.uid}' | tr ' ' '\n' | sort; }

# manifests NAMESPACE: a cluster `shop` with TLS, authentication, access limited to its own clients,
# and backups to a volume.
manifests() {
    cat <<YAML
apiVersion: metastore.io/v1alpha1
kind: MetaStoreCluster
metadata: {name: shop, namespace: $1}
spec:
  replicas: 3
  storage: {size: 1Gi}
  pods: {resources: $resources, labels: {team: shop}}
  networkPolicy: {clientPodLabels: {app: checkout}}
  tls: {client: {mode: Required, clientAuth: true}, peer: {mode: Required}, issuer: {operatorCA: {}}}
  auth: {enabled: true}
  recovery: {memberReplacement: {unhealthyAfter: 60s}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: backups, namespace: $1}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
apiVersion: metastore.io/v1alpha1
kind: MetaStoreBackupStore
metadata: {name: backups, namespace: $1}
spec: {pvc: {claimName: backups}}
---
apiVersion: metastore.io/v1alpha1
kind: MetaStoreBackupSchedule
metadata: {name: nightly, namespace: $1}
spec:
  clusterRef: {name: shop}
  schedule: "0 3 * * *"
  immediate: true
  storeRef: {name: backups}
YAML
}
last_backup() { kubectl get msbs nightly -n "$1" -o jsonpath='{.status.lastSuccessful}'; }
create_shop() {
    manifests default | kubectl apply -f -
    eventually "the cluster serves" has_converged shop 3
    in_shell shop metastorectl put canary kept
    kubectl annotate msbs nightly "metastore.io/run-now=after-the-put"
    eventually "the put is backed up" output_is 2 eval 'kubectl get msb -l metastore.io/schedule=nightly -o json | jq "[.items[] | select(.status.phase == \"Succeeded\")] | length"'
}
step "a cluster with TLS, users and backups" create_shop

# From here on, the operator is killed after each of its Kubernetes API writes, except Leases,
# Events and dry runs.
kill_operators() {
    local line
    tail --follow=name --lines=0 "$audit" |
        grep --line-buffered -E '"verb":"(create|update|patch|delete)"' |
        grep --line-buffered -vE '"resource":"(leases|events)"|dryRun=' |
        while read -r line; do
            kill_operator
            # Discard the remaining audit entries of the process that was just killed.
            while read -r -t 0.01 _; do :; done
            echo "killed after $(sed 's/.*"requestURI":"\([^?"]*\).*"verb":"\([a-z]*\)".*/\2 \1/' <<<"$line")" >>"$work/kills"
        done
}
kill_operators &
operator_killer_pid=$!

# expect_rollback BAD GOOD: the bad spec is rolled back without losing a volume. Then the user
# corrects it.
expect_rollback() {
    local before
    before=$(pvc_uids shop)
    kubectl patch msc shop --type=merge -p "$1"
    eventually "the bad spec is rolled back" output_is RolledBack field msc shop '{.status.conditions[?(@.type=="Accepted")].reason}'
    eventually "all members serve again" output_is 3/3 field msc shop '{.status.ready}'
    [ "$before" = "$(pvc_uids shop)" ] || { echo "a PVC was replaced"; return 1; }
    patch_cluster shop 3 "$2"
}
step "a wrong image is rolled back" expect_rollback '{"spec":{"image":{"repository":"nowhere"}}}' '{"spec":{"image":{"repository":""}}}'
step "a wrong option is rolled back" expect_rollback '{"spec":{"config":{"extraConfig":{"tls-min-version":"many"}}}}' '{"spec":{"config":{"extraConfig":null}}}'
# memory_limit LIMIT [EXTRA_CONFIG]
memory_limit() {
    echo '{"spec": {"config": {"extraConfig": '"${2:-null}"'},
        "pods": {"resources": {"requests": {"memory": "8Mi"}, "limits": {"memory": "'"$1"'"}}}}}'
}
# An optimised member with few threads may fit into 8 MiB. With less, the Pod itself may not start.
step "a memory limit that is too low is rolled back" expect_rollback \
    "$(memory_limit 8Mi '{"client-threads": "256"}')" "$(memory_limit 1Gi)"
step "a Pod that the ResourceQuota rejects is rolled back" expect_rollback "$(memory_limit 30Gi)" "$(memory_limit 1Gi)"

revert_unknown_storage_class() {
    kubectl patch msc shop --type=merge -p '{"spec":{"storage":{"storageClassName":"nowhere"}}}'
    count_invalid_pvcs() { kubectl get pvc -l metastore.io/cluster=shop -o jsonpath='{.items[*].spec.storageClassName}' | grep -c nowhere || true; }
    eventually "a new member waits for its PVC to be bound" output_is 1 count_invalid_pvcs
    kubectl patch msc shop --type=merge -p '{"spec":{"storage":{"storageClassName":null}}}'
    eventually "the invalid PVC is gone" output_is 0 count_invalid_pvcs
    eventually "the operator has nothing to do" output_is False condition shop Reconciling
}
step "a wrong storage class is reverted" revert_unknown_storage_class

# A GitOps tool prunes ownerless objects that carry its application label, and the members restart.
prune_ownerless_objects() {
    local kind
    for kind in pvc secret configmap; do
        kubectl get "$kind" -l app.kubernetes.io/instance=shop -o json |
            jq -r '.items[] | select(.metadata.ownerReferences == null) | .metadata.name' |
            xargs --no-run-if-empty kubectl delete "$kind" --wait=false
    done
    patch_cluster shop 3 '{"spec":{"config":{"logLevel":"warn"}}}'
    output_is kept value shop canary
}
step "GitOps pruning deletes no data" prune_ownerless_objects

# Follows the runbook "Only the volumes are left".
recover_from_volumes() {
    # Triple the timeout: recovery takes a dozen actions, and the operator is killed after each.
    local before timeout_seconds=$((3 * timeout_seconds))
    before=$(pvc_uids shop)
    kubectl delete msc shop --timeout="${timeout_seconds}s"
    kubectl delete configmap,secret -l metastore.io/cluster=shop
    manifests default | kubectl apply -f -
    eventually "the cluster serves again" has_converged shop 3
    [ "$before" = "$(pvc_uids shop)" ] || { echo "a PVC was replaced"; return 1; }
    output_is kept value shop canary
}
step "a cluster is recovered from its volumes" recover_from_volumes

# The commands from the runbooks "Keys were deleted" and "All volumes are lost".
restore_last_backup() {
    timeout $((3 * timeout_seconds)) kubectl metastore restore "$(last_backup default)" --in-place --accept-data-loss "$(field msc shop '{.status.clusterID}')"
    eventually "three members serve the restored data" has_converged shop 3
    output_is kept value shop canary
}
restore_deleted_keys() { in_shell shop metastorectl del canary && restore_last_backup; }
step "deleted keys are restored" restore_deleted_keys
restore_after_volume_loss() {
    local member
    for member in $(members shop); do
        kubectl delete pvc "$member-data" --wait=false
        kubectl delete pod "$member-0" --wait=false
    done
    restore_last_backup
}
step "the data is restored after all volumes are lost" restore_after_volume_loss

delete_namespace() {
    kubectl create namespace team
    restrict_namespace team
    manifests team | kubectl apply -f -
    eventually "a backup exists" output_is_not "" last_backup team
    kubectl delete namespace team --timeout="$((60 * ${TIMEOUT_FACTOR:-1}))s"
}
step "a namespace with a cluster and its backups is deleted within $((60 * ${TIMEOUT_FACTOR:-1})) s" delete_namespace
pkill -P "$operator_killer_pid" || true
say "the operator was killed $(wc -l <"$work/kills") times"
kubectl delete msbs nightly >/dev/null
