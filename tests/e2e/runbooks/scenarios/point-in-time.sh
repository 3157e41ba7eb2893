# Recovers a Kubernetes cluster from an archive: first the whole store, without losing a disk, and
# then one encrypted object, through a second API server. A disk is a directory.
# shellcheck shell=bash disable=SC2154 # scenario.sh sets the variables.

guide=guides/undo.md
export CLUSTER_DIR=$work/cluster KUBECONFIG=$work/cluster/admin.kubeconfig KUBECACHEDIR=$work/cache

# restore MACHINE: follows "Restore a snapshot", with the flags for Kubernetes.
restore() {
    local address=http://10.0.0.$1 bump
    bump=$(page_span $guide --bump-revision)
    start "metastore-$1" on "$1" follow block operations/recovery.md "--initial-cluster-token restore-1" \
        backup.db "noon.db $bump" http://10.0.0.1 "$address" \
        … "--listen-client-urls $address:2379 --advertise-client-urls $address:2379"
    wait_until_healthy "10.0.0.$1:2379"
}
# command_of NAME: prints the arguments of a daemon of up.sh, one on each line.
command_of() { tr '\0' '\n' <"/proc/$(<"cluster/pids/$1")/cmdline"; }

# volume NAME: a bound PV with the policy Delete, and its PVC in the namespace of the same name.
volume() {
    local size='accessModes: [ReadWriteOnce], storageClassName: ""'
    mkdir -p "disks/$1"
    kubectl create namespace "$1"
    kubectl create -f - <<YAML
{apiVersion: v1, kind: PersistentVolume,
  metadata: {name: $1, annotations: {pv.kubernetes.io/provisioned-by: driver.example}},
  spec: {$size, capacity: {storage: 1Gi}, persistentVolumeReclaimPolicy: Delete,
    hostPath: {path: $work/disks/$1}, claimRef: {namespace: $1, name: data}}}
---
{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {namespace: $1, name: data},
  spec: {$size, resources: {requests: {storage: 1Gi}}}}
YAML
    eventually "$1 is bound" volume_is "$1" "Bound Delete"
}
volume_is() { output_is "$2" kubectl get pv "$1" -o jsonpath='{.status.phase} {.spec.persistentVolumeReclaimPolicy}'; }
# Deletes the disks that a storage driver would delete now.
run_storage_driver() {
    kubectl get pv -o json | jq -r '.items[]
        | select(.status.phase == "Released" and .spec.persistentVolumeReclaimPolicy == "Delete")
        | .spec.hostPath.path' | xargs --no-run-if-empty rm -r
}
password() { kubectl "$@" -n shop get secret password -o jsonpath='{.data.password}' | base64 -d; }

start_server metastore 1 --initial-cluster a=http://10.0.0.1:2380
wait_until_healthy 10.0.0.1:2379
"$here/../cluster/up.sh" http://10.0.0.1:2379
cp cluster/pids/kube-scheduler-loop scheduler.pid
stop scheduler
start archiver follow block $guide "metastore-history archive" \
    s3://backups/prod "archive --spool-dir=spool --endpoints=10.0.0.1:2379"

volume shop
volume released
kubectl -n shop create secret generic password --from-literal=password=open-sesame
kubectl -n released delete pvc data
eventually "the PV is released" volume_is released "Released Delete"
noon=$(revision 10.0.0.1:2379)
uid=$(kubectl -n shop get pvc data -o jsonpath='{.metadata.uid}')

volume later
kubectl delete namespace shop --timeout="${timeout_seconds}s"
eventually "the accident has released the PV" volume_is shop "Released Delete"
eventually "the snapshot is exported" metastore-history export --from=archive --at="$noon" noon.db

say "Point-in-time recovery: the whole store"
follow block $guide ">>policies.txt"

mapfile -t controllers < <(command_of kube-controller-manager)
cp cluster/pids/kube-controller-manager-loop controllers.pid
stop controllers metastore-1
restore 1

eventually "the API server has the restored objects" volume_is shop "Bound Delete"
follow span $guide "mv policies.txt"
follow block $guide ">>policies.txt"
start controllers "${controllers[@]}" --leader-elect=false
kubectl create namespace probe
eventually "the controllers run" kubectl -n probe get serviceaccount default
run_storage_driver

first_command=$(page_block $guide in-use.txt | sed '/deletions=unknown/q')
follow block $guide in-use.txt "$first_command" "$(page_span $guide deletions=)"
run_storage_driver

volume_is shop "Bound Delete"
volume_is released "Released Retain"
ls -d disks/{shop,released,later}
output_is "$uid" kubectl -n shop get pvc data -o jsonpath='{.metadata.uid}'
output_is open-sesame password
# With this resource version, the API server answers from its cache.
volume_names() { kubectl get --raw '/api/v1/persistentvolumes?resourceVersion=0' | jq -r '[.items[].metadata.name] | join(" ")'; }
output_is "released shop" volume_names

say "Point-in-time recovery: an encrypted object, through a second API server"
stop controllers
restore 2
mapfile -t apiserver < <(command_of kube-apiserver | grep -v -e --etcd-servers -e --secure-port)
start second-apiserver "${apiserver[@]}" --etcd-servers=http://10.0.0.2:2379 --secure-port=6443
eventually "the Secret is readable" output_is open-sesame password --server=https://127.0.0.1:6443
ctl 10.0.0.2:2379 get /registry/secrets/shop/password | grep -a k8s:enc:aescbc
