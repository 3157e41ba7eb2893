# A node pool upgrade with local volumes, under client load. Each node in turn is drained, loses its
# disk, and comes back empty. Only the PodDisruptionBudget paces the drains.
# shellcheck shell=bash disable=SC2154 # part.sh sets the variables.

# add_disk NODE: provides empty local volumes on a node.
add_disk() {
    local directory
    mkdir -p "$CLUSTER_DIR/volumes/$1"
    for _ in 1 2 3; do
        directory=$(mktemp -d "$CLUSTER_DIR/volumes/$1/XXXXXX")
        kubectl create -f - <<YAML
apiVersion: v1
kind: PersistentVolume
metadata: {generateName: $1-, labels: {disk: $1}}
spec:
  storageClassName: local
  capacity: {storage: 1Gi}
  accessModes: [ReadWriteOnce]
  local: {path: "$directory"}
  nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [$1]}]}]}}
YAML
    done
}
# destroy_disk NODE
destroy_disk() {
    rm -rf "${CLUSTER_DIR:?}/volumes/$1"
    kubectl delete pv -l "disk=$1" --wait=false
}
# drain_members CLUSTER NODE: other Pods stay, because the clients record their history on the node.
drain_members() {
    kubectl drain "$2" --pod-selector "metastore.io/cluster=$1" --delete-emptydir-data --timeout="${timeout_seconds}s"
}
# create_local_cluster NAME REPLICAS
create_local_cluster() {
    kubectl apply -f - <<YAML
apiVersion: metastore.io/v1alpha1
kind: MetaStoreCluster
metadata: {name: $1}
spec:
  {replicas: $2, storage: {size: 1Gi, storageClassName: local}, $production,
   recovery: {memberReplacement: {unhealthyAfter: 45s}}}
YAML
    eventually "the cluster serves" has_converged "$1" "$2"
    in_shell "$1" metastorectl put canary kept
}

create_pool() {
    kubectl apply -f - <<'YAML'
{apiVersion: storage.k8s.io/v1, kind: StorageClass, metadata: {name: local},
 provisioner: kubernetes.io/no-provisioner, volumeBindingMode: WaitForFirstConsumer}
YAML
    for node in node-{1,2,3}; do add_disk "$node"; done
    create_local_cluster pool 3
    members pool >"$work/original-members"
}
step "three members serve from local volumes" create_pool
step "clients write and read" start_clients pool-clients https://pool:2379

members_on_node() {
    kubectl get pods -l metastore.io/cluster=pool,metastore.io/member --field-selector "spec.nodeName=$1" \
        -o jsonpath='{.items[*].metadata.labels.metastore\.io/member}'
}
# The node is away until the operator has given up its members, as if that took five minutes.
upgrade_node() {
    local lost='' remaining member
    kubectl cordon "$1"

    # A drain lists the Pods only once, so it misses a member that the scheduler is just placing on
    # the node. That is likely here, because the operator is replacing the previous node's member.
    remaining=$(members_on_node "$1")
    while [ -n "$remaining" ]; do
        lost+=" $remaining"
        drain_members pool "$1"
        remaining=$(members_on_node "$1")
    done

    destroy_disk "$1"
    for member in $lost; do eventually "$member is removed" is_removed pool "$member"; done

    add_disk "$1"
    kubectl uncordon "$1"
}
for node in node-{1,2,3}; do step_under_load pool-clients "upgrading $node" upgrade_node "$node"; done

has_only_new_members() {
    local member
    eventually "three members serve" has_converged pool 3
    for member in $(<"$work/original-members"); do is_removed pool "$member"; done
    output_is kept value pool canary
}
step_under_load pool-clients "three new members have the data" has_only_new_members
step "the clients' history is checked" stop_clients pool-clients
show_verdict pool-clients
kubectl delete msc pool --timeout="${timeout_seconds}s" >/dev/null

move_single_member() {
    local node member
    create_local_cluster single 1
    member=$(members single)
    node=node-$(node_of "$member-0")

    drain_members single "$node"
    destroy_disk "$node"
    wait_for_replacement single 1 "$member"
    output_is kept value single canary
    kubectl uncordon "$node"
}
step "a single-member cluster moves off its local volume before a drain completes" move_single_member

# --- With volumes that can move, a member returns within seconds, while its old address is still in
# the DNS cache.

create_movable_cluster() {
    kubectl apply -f - <<YAML
apiVersion: metastore.io/v1alpha1
kind: MetaStoreCluster
metadata: {name: quick}
spec: {replicas: 3, storage: {size: 1Gi}, pods: {resources: $resources}}
YAML
    eventually "the cluster serves" has_converged quick 3
}
step "three members serve on volumes that can move" create_movable_cluster

# evict POD: fails while the PodDisruptionBudget forbids it.
evict() {
    echo "{\"apiVersion\": \"policy/v1\", \"kind\": \"Eviction\", \"metadata\": {\"name\": \"$1\"}}" |
        kubectl create --raw "/api/v1/namespaces/default/pods/$1/eviction" -f -
}
evict_followers_and_then_leader() {
    local leader member before
    leader=$(leader quick)
    for member in $(members quick); do
        [ "$member" = "$leader" ] || eventually "$member is evicted" evict "$member-0"
    done
    before=$(incarnation "$leader-0")
    eventually "the leader is evicted" evict "$leader-0"

    # The write must not wait for the DNS cache.
    eventually "the leader has stopped" output_is_not "$before" incarnation "$leader-0"
    in_shell quick env ETCDCTL_COMMAND_TIMEOUT=5s metastorectl put after-evictions 1
    eventually "the cluster has recovered" has_converged quick 3
}
step "clients write and read" start_clients quick-clients https://quick:2379
# Whether DNS has cached both followers' addresses depends on timing, so one round is not enough.
for round in 1 2 3; do
    step_under_load quick-clients "evictions in quick succession keep the quorum, round $round" evict_followers_and_then_leader
done
step "the clients' history is checked" stop_clients quick-clients
show_verdict quick-clients
