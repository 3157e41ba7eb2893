# Sourced by ../control-plane/scenario.sh. Deletes a namespace and restores it, both long after the
# deletion and during it. The namespace has encrypted Secrets, a retained PV, and custom resources
# with owners. Also restores a deleted CRD.
#
#   LATE_SECONDS   minimum time between the deletion and the first undo; the store is compacted meanwhile [default: 0]
#   HOLD_SECONDS   how long the restored objects must survive after each undo [default: 10]
# shellcheck shell=bash disable=SC2154,SC2034 # Shares variables with ../control-plane/scenario.sh.

history=$binaries/metastore-history
cat >"$work/audit.yaml" <<'YAML'
apiVersion: audit.k8s.io/v1
kind: Policy
rules: [{level: Metadata, verbs: [create, update, patch, delete, deletecollection]}]
YAML
apiserver_options=(--audit-policy-file="$work/audit.yaml" --audit-log-path="$work/audit.json")

client_environment=(ETCDCTL_ENDPOINTS="$client_urls" ETCDCTL_CACERT="$PKI/store-ca.crt"
    ETCDCTL_CERT="$PKI/store-client.crt" ETCDCTL_KEY="$PKI/store-client.key" XDG_STATE_HOME="$work")

shop() { kubectl --namespace shop "$@"; }
# owned_by KIND NAME: prints ownerReferences that name this object as the owner.
owned_by() { shop get "$1" "$2" -o jsonpath='[{"{"}apiVersion: {.apiVersion}, kind: {.kind}, name: {.metadata.name}, uid: {.metadata.uid}{"}"}]'; }
# create API_VERSION/KIND NAME OWNERS FIELDS
create() {
    printf '{apiVersion: %s, kind: %s, metadata: {name: %s, namespace: shop, ownerReferences: %s}, %s}\n' "${1%/*}" "${1##*/}" "$2" "$3" "$4" |
        sed '1i ---' >"$work/object.yaml"
    apply "$work/object.yaml"
}
# workload_spec NAME: prints the selector and the Pod template of a workload.
workload_spec() { echo "selector: {matchLabels: {app: $1}}, template: {metadata: {labels: {app: $1}}, spec: {tolerations: [{operator: Exists}], containers: [{name: none, image: none}]}}"; }

fill_namespace() {
    kubectl create namespace shop >/dev/null
    # This Secret survives in another namespace. It proves to the undo that the encryption key is
    # still in use.
    kubectl create secret generic other --from-literal=a=b >/dev/null
    local claim='accessModes: [ReadWriteOnce], storageClassName: "", resources: {requests: {storage: 1Gi}}'
    create v1/PersistentVolume data '[]' 'spec: {capacity: {storage: 1Gi}, accessModes: [ReadWriteOnce], persistentVolumeReclaimPolicy: Retain, hostPath: {path: /data}}'
    create apps/v1/StatefulSet db '[]' "spec: {$(workload_spec db), volumeClaimTemplates: [{metadata: {name: data}, spec: {$claim}}]}"
    create apps/v1/Deployment front '[]' "spec: {replicas: 2, $(workload_spec front)}"
    create v1/Service front '[]' 'spec: {selector: {app: front}, ports: [{port: 80}]}'
    create v1/Secret password '[]' 'stringData: {password: open-sesame}'
    create shop.example/v1/Parcel top '[]' 'spec: {}'
    create shop.example/v1/Parcel middle "$(owned_by parcel top)" 'spec: {}'
    create shop.example/v1/Parcel bottom "$(owned_by parcel middle)" 'spec: {}'
    for number in $(seq 150); do
        echo "---"$'\n'"{apiVersion: v1, kind: ConfigMap, metadata: {name: map-$number, namespace: shop}, data: {number: \"$number\"}}"
    done >"$work/maps.yaml"
    apply "$work/maps.yaml"
    eventually "the namespace is healthy" is_healthy
}

uids() {
    kubectl get namespace shop -o jsonpath='{.metadata.uid} {.status.phase} {.spec.finalizers}{"\n"}'
    shop get configmaps,secrets,serviceaccounts,services,deployments,replicasets,statefulsets,controllerrevisions,pvc,parcels \
        -o jsonpath='{range .items[*]}{.kind}/{.metadata.name} {.metadata.uid} {.spec.clusterIP} {.metadata.deletionTimestamp}{"\n"}{end}'
}
is_healthy() {
    # There is no kubelet to terminate the Pods.
    shop get pods -o jsonpath='{range .items[?(@.metadata.deletionTimestamp)]}{.metadata.name}{"\n"}{end}' |
        xargs --no-run-if-empty "$bin/kubectl" --kubeconfig="$KUBECONFIG_ADMIN" --namespace shop delete pod --grace-period=0 --force
    output_is Bound shop get pvc data-db-0 -o jsonpath='{.status.phase}' && output_is Bound kubectl get pv data -o jsonpath='{.status.phase}' &&
        output_is "$(printf open-sesame | base64)" shop get secret password -o jsonpath='{.data.password}' &&
        output_is "db front front" shop get pods -o jsonpath='{.items[*].metadata.labels.app}'
}
has_original_uids() { uids | diff "$work/uids" - >&2; }
# check_restored WHEN
check_restored() {
    wait_for_controllers
    eventually "the namespace is healthy again" is_healthy
    eventually "all objects have their old UIDs" has_original_uids
    sleep "${HOLD_SECONDS:-10}"
    has_original_uids
    say "$1: $(wc -l <"$work/uids") objects were restored with their UIDs, and still exist after ${HOLD_SECONDS:-10} s"
}

# The store compacts so often here that a change can be gone from it before it is in the archive.
is_archived() { [ "$("$history" status --from="$work/history" -w json | jq '.timelines[-1].revision')" -ge "$1" ]; }
wait_for_archive() {
    eventually "the archive is up to date" is_archived "$("$etcd_bin/etcdctl" get / -w json | jq .header.revision)"
}

undo_deletions() {
    local from=--from=$work/history errors deleted_at
    local -x "${client_environment[@]}"
    add_second_control_plane
    start archiver "$history" archive --to="$work/history" --spool-dir="$work/spool"
    fill_namespace
    create v1/Secret token "$(owned_by parcel top)" 'stringData: {a: b}'
    uids >"$work/uids"
    errors=$(server_errors)

    kubectl delete namespace shop --wait=false
    deleted_at=$SECONDS
    finish_shop_deletion() {
        shop delete pods --all --grace-period=0 --force
        [[ $(kubectl get namespace shop 2>&1) == *NotFound* ]]
    }
    eventually "the namespace is gone" finish_shop_deletion
    is_compacted() { [[ $("$history" undo namespace/shop --dry-run 2>&1) == *"use --from"* ]]; }
    eventually "the deletion is compacted" is_compacted
    until [ $((SECONDS - deleted_at)) -ge "${LATE_SECONDS:-0}" ]; do sleep 1; done
    wait_for_archive
    "$history" log namespace/shop "$from" --audit-log="$work/audit.json" | grep -E ' terminate .*/namespaces/shop +by admin with kubectl'
    say "undoing $((SECONDS - deleted_at)) s after the deletion"
    "$history" undo namespace/shop "$from" --yes
    check_restored "long after the deletion"

    start watch "$etcd_bin/etcdctl" watch --prefix /registry/configmaps/shop/
    kubectl delete namespace shop --wait=false
    # The namespace controller deletes the other objects once the Pods are gone. Start the undo
    # during that deletion.
    shop delete pods --all --grace-period=0 --force --wait=false >/dev/null 2>&1
    timeout 120 bash -c "until grep -q DELETE '$work/watch.log'; do sleep 0.01; done"
    "$history" undo namespace/shop "$from" --yes | tee "$work/undo-output"
    grep -q 'the deletion is still in progress' "$work/undo-output"
    check_restored "in the middle of the deletion"

    # Pods take time to terminate, and the namespace controller deletes no other object until the
    # Pods are gone.
    kubectl delete namespace shop --wait=false
    pods_are_terminating() { [ -n "$(shop get pods -o jsonpath='{.items[*].metadata.deletionTimestamp}')" ]; }
    eventually "the Pods are being deleted" pods_are_terminating
    wait_for_archive
    "$history" undo namespace/shop "$from" --yes
    check_restored "while the Pods terminate"

    kubectl delete crd parcels.shop.example
    is_owned_secret_gone() { [[ $(shop get secret token 2>&1) == *NotFound* ]]; }
    eventually "the garbage collector has deleted the owned Secret" is_owned_secret_gone
    wait_for_archive
    "$history" undo crd/parcels.shop.example "$from" --yes
    check_restored "after deleting the CRD"

    [ "$(server_errors)" = "$errors" ] || { say "the API server has had errors: $(error_counts)"; return 1; }
    kubectl delete namespace shop --wait=false
    eventually "the namespace can be deleted like any other" finish_shop_deletion
    output_is "" "$etcd_bin/etcdctl" get --prefix --keys-only /registry/configmaps/shop/
}
