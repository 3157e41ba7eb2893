# The lifecycle of a cluster under client load. The clients' history is checked for linearizability.
# shellcheck shell=bash disable=SC2154 # part.sh sets the variables.

step "three members serve" create_example
step "clients write and read" start_clients clients https://example:2379
idle() { sleep 10; } # the baseline for the other measurements
step_under_load clients "a ten-second baseline" idle

# --- routine operations
preview_scaling() {
    kubectl metastore plan example --spec '{"replicas": 7}' | tee "$work/plan"
    grep "start adding member example-" "$work/plan"
    if kubectl metastore plan example --spec '{"replicas": 4}' 2>"$work/plan"; then return 1; fi
    grep "replicas must be 1, 3, 5 or 7" "$work/plan"
    output_is 3 field msc example '{.spec.replicas}'
}
step "plan previews a valid change, and rejects an invalid one" preview_scaling

# Kill the operator every few seconds, at arbitrary points in its work. The interval grows, because
# on a busy machine a new operator needs longer for its first action.
kill_operators() {
    local interval=3
    while sleep $((interval++)); do
        kill_operator
    done
}
kill_operators &
operator_killer_pid=$!
step_under_load clients "scaling up to five while operators are killed" scale example 5
step_under_load clients "scaling down to three while operators are killed" scale example 3
kill "$operator_killer_pid"

drain() { kubectl drain node-2 --ignore-daemonsets --delete-emptydir-data --timeout="${timeout_seconds}s" && eventually "three members are ready on two nodes" has_converged example 3; }
step_under_load clients "draining a node" drain
rebalance() {
    # The drain may have evicted the active operator, too.
    eventually "the status shows two members on one node" output_is False condition example MembersSpread
    kubectl uncordon node-2
    spread_members
}
spread_members() {
    kubectl patch msc example --type=merge -p '{"spec":{"pods":{"rebalanceAfter":"5s"}}}'
    eventually "the members are spread" output_is True condition example MembersSpread
    eventually "the replacement is complete" output_is True condition example Ready
    # Disable rebalancing. Later steps put two members on one node again, and rebalancing would
    # interfere with them.
    patch_cluster example 3 '{"spec":{"pods":{"rebalanceAfter":"0s"}}}'
}
step_under_load clients "moving a member back to the uncordoned node" rebalance
lose_pod() {
    local pod before
    pod=$(follower example)-0
    before=$(incarnation "$pod")
    kubectl delete pod "$pod" && wait_for_restart example 3 "$pod" "$before"
}
step_under_load clients "deleting a Pod" lose_pod
step_under_load clients "kill -9 of a follower" kill_member follower
# Each member in turn, because it is not known which ones the clients are connected to. The history
# shows how long they waited.
freeze_disk() {
    local id pid strace status=0
    strace=$(tests/tools/install-strace.sh)/strace
    id=$(field pod "$1-0" '{.status.containerStatuses[0].containerID}')
    pid=$(pgrep --exact metastore | while read -r pid; do
        ! grep --quiet "${id#containerd://}" "/proc/$pid/cgroup" || echo "$pid"
    done)

    timeout 30 "$strace" --follow-forks --quiet=all --output=/dev/null --attach="$pid" \
        --trace=fdatasync --inject=fdatasync:delay_enter=3600s || status=$?
    [ "$status" = 124 ]
    eventually "three members serve" has_converged example 3
}
for member in $(members example); do
    step_under_load clients "a frozen disk" freeze_disk "$member"
done
lose_volume() {
    local member
    member=$(follower example)
    kubectl delete pvc "$member-data" --wait=false
    kubectl delete pod "$member-0" --wait=false
    wait_for_replacement example 3 "$member"
}
step_under_load clients "losing a volume and its PVC" lose_volume
# unhealthyAfter exceeds the 50 s that Kubernetes takes to detect a lost node. Otherwise, the
# replacement member could be scheduled onto the lost node.
patch_cluster example 3 '{"spec":{"recovery":{"memberReplacement":{"unhealthyAfter":"60s","maxPerHour":5}}}}' >/dev/null
# The member restarts on an empty volume: it must fail to start, and be replaced.
wipe_member() {
    local member directory
    member=$(leader example)
    directory=$(volume_directory "$member-data")
    [ -n "$(ls "$directory")" ] || { echo "$directory is empty already"; return 1; }
    # Pause the process first, so that it cannot notice and restart before the wipe is complete.
    signal SIGSTOP "$member-0"
    rm -rf "${directory:?}"/*
    signal SIGKILL "$member-0"
    wait_for_replacement example 3 "$member"
}
step_under_load clients "wiping the leader" wipe_member
# The next step needs exactly one member on node 2, but the replacements may have been scheduled
# elsewhere.
output_is 1 eval 'kubectl get pods -l metastore.io/cluster=example,metastore.io/member --field-selector spec.nodeName=node-2 -o name | wc -l' 2>/dev/null ||
    step_under_load clients "spreading the members again" spread_members
# Partitions the node without closing its connections.
partition_node() {
    local member
    member=$(kubectl get pods -l metastore.io/cluster=example,metastore.io/member --field-selector spec.nodeName=node-2 -o jsonpath='{.items[0].metadata.labels.metastore\.io/member}')
    disconnect_node 2
    eventually "the member on the lost node is replaced" is_removed example "$member"
    eventually "three members serve without the node" has_converged example 3
}
step_under_load clients "losing a node" partition_node
heal_partition() {
    reconnect_node 2
    eventually "no Pod is left over" output_is 3 eval 'kubectl get pods -l metastore.io/cluster=example,metastore.io/member -o name | wc -l'
    eventually "three members serve" has_converged example 3
}
step_under_load clients "the node comes back" heal_partition
# The storage class does not allow expansion until it is patched.
expand_volumes() {
    kubectl patch msc example --type=merge -p '{"spec":{"storage":{"size":"2Gi"}}}'
    eventually "the rejection is reported" eval "field msc example '{.status.conditions[?(@.type==\"Accepted\")].message}' | grep 'the API server denied the request'"
    output_is "1Gi 1Gi 1Gi" volume_sizes
    eventually "all members serve" has_converged example 3
    kubectl patch storageclass standard -p '{"allowVolumeExpansion":true}'
    eventually "all volumes are larger" output_is "2Gi 2Gi 2Gi" volume_sizes
    eventually "all members serve" has_converged example 3
    kubectl patch storageclass standard -p '{"allowVolumeExpansion":false}'
}
volume_sizes() { kubectl get pvc -l metastore.io/cluster=example -o jsonpath='{.items[*].status.capacity.storage}'; }
step_under_load clients "expanding the volumes" expand_volumes

# --- backup by a Job, restore by an init container, while clients write
back_up() {
    kubectl apply -f "$root/examples/kubernetes/backup-volume.yaml"
    timeout "$timeout_seconds" kubectl metastore backup example --store backups --wait
}
step_under_load clients "a verified backup" back_up
backup=$(kubectl get msb --sort-by=.metadata.creationTimestamp -o jsonpath='{.items[-1].metadata.name}')
step "a cluster is restored from the backup" timeout "$timeout_seconds" kubectl metastore restore "$backup" --to restored --wait
output_is hello value restored greeting || die "the restored cluster has no data"
kubectl delete msc restored --timeout="${timeout_seconds}s" >/dev/null

# The PVCs of the deleted cluster `restored` were retained, so a restore of another backup into a
# cluster of that name must be rejected.
restore_is_rejected() {
    local output other
    other=$(kubectl metastore backup example --store backups | sed 's|.*/\(.*\) created|\1|')
    kubectl wait --for=condition=Complete "msb/$other" --timeout="${timeout_seconds}s"
    if output=$(timeout "$timeout_seconds" kubectl metastore restore "$other" --to restored --wait 2>&1); then return 1; fi
    grep "earlier cluster with this name still exists" <<<"$output"
    output_is "" kubectl get msc restored --ignore-not-found -o name
}
step "retained data takes precedence over a backup" restore_is_rejected

# --- operator failover
old_leader=$(operator_leader)
kill_operator
has_new_leader() { local holder; holder=$(operator_leader) && [ -n "$holder" ] && [ "$holder" != "$old_leader" ]; }
step_under_load clients "another operator is the leader" eventually "another operator is the leader" has_new_leader
step_under_load clients "scaling down to one" scale example 1
step "the clients' history is checked" stop_clients clients
show_verdict clients
awk -F'|' '$2 == " a frozen disk " && $7 + 0 < 15 && $9 + 0 < 15 { found = 1 } END { exit !found }' "$work/clients.verdict" ||
    die "a frozen disk held up a client for 15 s or more"
output_is hello value example greeting || die "the key is gone"

# --- enabling TLS on a cluster in use: first alongside plaintext, then exclusively
create_plain_cluster() {
    kubectl apply -f - <<YAML
apiVersion: metastore.io/v1alpha1
kind: MetaStoreCluster
metadata: {name: plain}
spec: {replicas: 3, storage: {size: 1Gi}, pods: {resources: $resources}, $open}
YAML
    eventually "three members serve" has_converged plain 3
    in_shell plain metastorectl put greeting hello
}
step "a cluster without client TLS" create_plain_cluster
step "clients write and read in plaintext" start_clients plain-clients http://plain:2379
accepts_plaintext() { curl -sf -m 5 "http://$(pod_address "$(leader plain)-0" 2379)/version"; }
step_under_load plain-clients "a rolling restart to accept both TLS and plaintext" patch_cluster plain 3 \
    '{"spec":{"tls":{"issuer":{"operatorCA":{}},"client":{"mode":"Permissive"}}}}'
accepts_plaintext >"$work/out" || die "plaintext is rejected too early"
output_is hello value plain greeting || die "the key cannot be read with TLS"
step "the clients' history is checked" stop_clients plain-clients
show_verdict plain-clients
step "plaintext is rejected" patch_cluster plain 3 '{"spec":{"tls":{"client":{"mode":"Required"}}}}'
if accepts_plaintext >"$work/out"; then die "plaintext is still accepted"; fi
output_is hello value plain greeting || die "the key is gone"
kubectl delete msc plain --timeout="${timeout_seconds}s" >/dev/null

# --- exceeding the storage quota
exceed_quota() {
    kubectl apply -f - <<YAML
apiVersion: metastore.io/v1alpha1
kind: MetaStoreCluster
metadata: {name: full}
spec: {replicas: 3, storage: {size: 1Gi}, config: {quota: 32Mi}, $production}
YAML
    eventually "three members serve" has_converged full 3
    # Fill the store with old revisions, so that compaction frees most of the space.
    fill full history
    eventually "the operator has reclaimed space" has_disarm_event full
    eventually "the store accepts writes again" in_shell full metastorectl put small one
    eventually "three members serve" has_converged full 3
}
step "space is reclaimed after a NOSPACE alarm" exceed_quota
# Live keys fill the store, so only the user can free space.
stays_full() {
    # The operator reclaims the history that is left, so one fill may not be enough.
    fill full "live/$SECONDS-\$number" && kubectl metastore plan full | grep "the store is full: delete keys"
}
free_space() {
    eventually "the operator reports that the store is full" stays_full
    in_shell full metastorectl del --prefix live/
    timeout_seconds=$((30 * ${TIMEOUT_FACTOR:-1})) eventually "the store accepts writes again" in_shell full metastorectl put small one
    eventually "three members serve" has_converged full 3
}
step "writes resume within $((30 * ${TIMEOUT_FACTOR:-1})) s after a user frees space" free_space
run_maintenance_tasks() {
    local task
    for task in defrag compact move-leader verify; do kubectl metastore "$task" full --wait; done
    kubectl metastore replace full "$(follower full)" --wait
    eventually "three members serve" has_converged full 3
}
step "the kubectl plugin runs maintenance tasks" run_maintenance_tasks
# Two of three volumes are permanently lost, which needs manual recovery.
recover_from_quorum_loss() {
    local survivor others id
    read -r survivor others <<<"$(members full)"
    id=$(field msc full '{.status.clusterID}')
    for member in $others; do
        kubectl delete pvc "$member-data" --wait=false
        kubectl delete pod "$member-0" --wait=false
    done
    eventually "the quorum loss is reported" output_is False condition full Available
    kubectl metastore plan full
    kubectl metastore recover full --survivor "$survivor" --accept-data-loss "$id" --wait
    eventually "three members serve again" has_converged full 3
    output_is one value full small
}
step "recovery from quorum loss" recover_from_quorum_loss
kubectl delete msc full --timeout="${timeout_seconds}s" >/dev/null

# --- growing the volumes before the store is full
# write_values FIRST LAST: writes values of 1 MiB to the cluster `growing`.
write_values() {
    in_shell growing sh -ec 'for number in $(seq "$0" "$1"); do
        head -c 786432 /dev/urandom | base64 -w0 | metastorectl put "live/$number"; done' "$@"
}
grow_volumes() {
    kubectl patch storageclass standard -p '{"allowVolumeExpansion":true}'
    kubectl apply -f - <<YAML
apiVersion: metastore.io/v1alpha1
kind: MetaStoreCluster
metadata: {name: growing}
spec: {replicas: 1, storage: {size: 100Mi, autoGrow: {maxSize: 200Mi, stepPercent: 100}}, $production}
YAML
    eventually "the cluster serves" has_converged growing 1
    output_is $((20 << 20)) field msc growing '{.status.capacity.quotaBytes}'

    write_values 1 18
    eventually "the quota has doubled" output_is $((40 << 20)) field msc growing '{.status.capacity.quotaBytes}'
    eventually "the cluster serves" has_converged growing 1
    write_values 19 25
    if has_disarm_event growing; then return 1; fi

    kubectl patch storageclass standard -p '{"allowVolumeExpansion":false}'
    kubectl delete msc growing --timeout="${timeout_seconds}s"
}
step "the volumes grow before writes stop" grow_volumes

# --- TLS and authentication
apply_example secure-cluster.yaml '"replicas": 1' >/dev/null
step "a cluster with TLS and users" kubectl wait --for=condition=AllMembersReady msc/secure --timeout="${timeout_seconds}s"
put_as_root() { in_shell secure metastorectl put secret word; }
step "root writes with TLS" eventually "root may write" put_as_root
create_user() {
    kubectl apply -f "$root/examples/kubernetes/user.yaml"
    kubectl wait --for=condition=Ready msu/orders --timeout="${timeout_seconds}s"
    kubectl metastore shell secure --user orders -- metastorectl put orders/1 new
    { kubectl metastore shell secure --user orders -- metastorectl get secret 2>&1 || true; } | grep "permission denied"
    kubectl delete msu orders --timeout="${timeout_seconds}s"
}
step "a user has only its permissions" create_user
# probe_peer_port SECRET: sends a request to the peer port with the certificate from this Secret.
probe_peer_port() {
    local address
    address=$(pod_address "$(leader secure)-0" 2380)
    field secret "$1" '{.data.tls\.crt}' | base64 -d >"$work/tls.crt"
    field secret "$1" '{.data.tls\.key}' | base64 -d >"$work/tls.key"
    # Connect from the member's own node, which NetworkPolicies do not block.
    in_node "$(node_of "$(leader secure)-0")" \
        curl --silent --show-error --fail --max-time 10 --insecure --cert "$work/tls.crt" --key "$work/tls.key" "https://$address/version"
}
requires_peer_certificate() { probe_peer_port secure-peer-tls && ! probe_peer_port secure-client-tls; }
step "the peer port rejects a client certificate" requires_peer_certificate
step "clients write and read with TLS" start_clients secure-clients https://secure:2379
step_under_load secure-clients "scaling from one to three with TLS" scale secure 3
rotate_certificates() {
    local pods pod
    local -A serials incarnations
    pods=$(kubectl get pods -l metastore.io/cluster=secure,metastore.io/member -o jsonpath='{.items[*].metadata.name}')
    for pod in $pods; do serials[$pod]=$(certificate_serial "$pod") incarnations[$pod]=$(incarnation "$pod"); done
    kubectl delete secret secure-server-tls secure-peer-tls secure-client-tls
    for pod in $pods; do eventually "$pod presents its new certificate" output_is_not "${serials[$pod]}" certificate_serial "$pod"; done
    eventually "three members serve" has_converged secure 3
    for pod in $pods; do output_is "${incarnations[$pod]}" incarnation "$pod" || { echo "$pod has restarted"; return 1; }; done
}
step_under_load secure-clients "rotating the certificates" rotate_certificates
output_is word value secure secret || die "root cannot read"
step "the clients' history is checked" stop_clients secure-clients
show_verdict secure-clients
