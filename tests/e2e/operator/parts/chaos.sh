# Injects random user errors and infrastructure faults for $MINUTES minutes under load, and
# sometimes kills the operator. SEED replays the same events.
# shellcheck shell=bash disable=SC2154 # part.sh sets the variables.

RANDOM=${SEED:=$RANDOM}
say "${MINUTES:=60} minutes of chaos with SEED=$SEED"

apply_spec() {
    kubectl apply -f - <<YAML
apiVersion: metastore.io/v1alpha1
kind: MetaStoreCluster
metadata: {name: busy}
spec:
  replicas: 3
  storage: {size: 1Gi}
  pods: {resources: $resources}
  auth: {enabled: false}
  tls: {client: {mode: Disabled}}
  networkPolicy: {clientPodLabels: {app: client}}
  recovery: {memberReplacement: {unhealthyAfter: 60s, maxPerHour: 100}}
YAML
}
all_ready() { has_converged busy "$(field msc busy '{.spec.replicas}')"; }
# one_of NUMBER CHOICE…: prints the choice at index NUMBER, modulo the number of choices.
one_of() { echo "${@:2 + $1 % ($# - 1):1}"; }
# Prints the name of a member's Pod. Waits for one to exist, because the previous event may have
# deleted all Pods.
random_pod() {
    local pods
    has_pods() { mapfile -t pods < <(kubectl get pods -l metastore.io/cluster=busy,metastore.io/member -o name) && [ "${#pods[@]}" -gt 0 ]; }
    eventually "a member has a Pod" has_pods
    one_of "$1" "${pods[@]#pod/}"
}

# --- Every function whose name starts with the_, a_ or no_ is a chaos event. Its arguments are a
# random number and the duration of the fault in seconds.
the_user_scales() { kubectl scale msc busy --replicas="$(one_of "$1" 3 5)"; }
the_user_writes_an_invalid_spec() {
    local spec
    spec=$(one_of "$1" '{"image": {"repository": "nowhere"}}' '{"config": {"extraConfig": {"tls-min-version": "many"}}}' \
        '{"pods": {"resources": {"requests": {"memory": "8Mi"}, "limits": {"memory": "8Mi"}}}}' \
        '{"pods": {"resources": {"limits": {"memory": "30Gi"}}}}' \
        '{"pods": {"overlay": {"spec": {"dnsPolicy": "Nowhere"}}}}' '{"storage": {"storageClassName": "nowhere"}}')
    echo "$spec"
    kubectl patch msc busy --type=merge -p "{\"spec\": $spec}"
    sleep "$2"
    kubectl patch msc busy --type=merge -p "{\"spec\": {\"image\": null, \"config\": null, \"pods\": {\"overlay\": null, \"resources\": $resources},
        \"storage\": {\"storageClassName\": null}}}"
}
the_user_deletes_an_object() {
    local objects
    mapfile -t objects < <(kubectl get pod,service,serviceaccount,configmap,secret,statefulset,pdb,networkpolicy -l metastore.io/cluster=busy -o name)
    kubectl delete "$(one_of "$1" "${objects[@]}")" --wait=false --ignore-not-found
}
the_user_deletes_all_secrets_and_configmaps() { kubectl delete secret,configmap -l metastore.io/cluster=busy; }
the_user_deletes_all_pods() { kubectl delete pods -l metastore.io/cluster=busy --wait=false --ignore-not-found; }
the_user_deletes_the_cluster_and_applies_it_again() { kubectl delete msc busy --timeout="${timeout_seconds}s" && apply_spec; }
a_volume_is_lost() {
    local pod
    eventually "all members serve" all_ready
    pod=$(random_pod "$1")
    kubectl delete pvc "${pod%-0}-data" --wait=false --ignore-not-found
    kubectl delete pod "$pod" --wait=false --ignore-not-found
}
a_member_hangs() {
    local pod
    pod=$(random_pod "$1")
    signal SIGSTOP "$pod" || return 0
    sleep "$2"
    # The member's container may have been replaced by now.
    signal SIGCONT "$pod" || true
}
a_node_is_partitioned() {
    local node
    node=$(one_of "$1" 1 2)
    set_node_link "$node" down
    sleep "$2"
    set_node_link "$node" up
}
no_pod_fits_the_quota() {
    local pod
    pod=$(random_pod "$1")
    kubectl patch resourcequota strict --type=merge -p '{"spec": {"hard": {"pods": "1"}}}'
    kubectl wait --for=jsonpath='{.status.hard.pods}'=1 resourcequota/strict --timeout="${timeout_seconds}s"
    kubectl delete pod "$pod" --wait=false --ignore-not-found
    sleep "$2"
    kubectl patch resourcequota strict --type=merge -p '{"spec": {"hard": {"pods": "20"}}}'
}
# All volumes are on one disk.
the_disk_is_full() {
    local volumes=$CLUSTER_DIR/volumes
    fallocate -l "$(df --output=avail -B1 "$volumes" | tail -n 1)" "$volumes/filler" || true
    sleep "$(($2 / 4))"
    rm "$volumes/filler"
}
the_peer_certificate_expires() {
    eventually "the members have a certificate" kubectl get secret busy-peer-tls
    # The operator only recreates a deleted CA when it needs to sign a certificate.
    kubectl get secret busy-peer-ca || return 0
    secret_data() { field secret "$1" "{.data.$2}" | base64 -d; }
    openssl x509 -x509toreq -in <(secret_data busy-peer-tls 'tls\.crt') -signkey <(secret_data busy-peer-tls 'tls\.key') -copy_extensions copyall |
        openssl x509 -req -days -1 -CA <(secret_data busy-peer-ca 'ca\.crt') -CAkey <(secret_data busy-peer-ca 'ca\.key') -copy_extensions copyall >"$work/expired"
    kubectl patch secret busy-peer-tls --type=merge -p "{\"data\": {\"tls.crt\": \"$(base64 -w0 "$work/expired")\"}}"
    kubectl delete pod "$(random_pod "$1")" --wait=false --ignore-not-found
}
a_control_plane_component_hangs() {
    local component
    component=$(one_of "$1" kube-apiserver kube-controller-manager kube-scheduler provisioner policies)
    echo "$component"
    kill -STOP "$(cat "$CLUSTER_DIR/pids/$component")"
    sleep "$2"
    kill -CONT "$(cat "$CLUSTER_DIR/pids/$component")"
}
mapfile -t events < <(declare -F | sed -nE 's/^declare -f ((the|a|no)_.*)$/\1/p')

# The cluster has no client TLS or authentication: the events delete its CA and root password, which
# would lock out the clients for good.
step "the cluster under test is created" eval 'apply_spec && eventually "three members serve" all_ready'
step "clients write and read" start_clients busy-clients http://busy:2379
kill_operators() { while sleep $((RANDOM % 60)); do kill_operator; done; }
kill_operators &
operator_killer_pid=$!

# The next event often arrives before the operator has recovered from the last one.
inject_fault() {
    "$@"
    if [ $(($2 % 3)) = 0 ]; then eventually "all members serve" all_ready; else sleep $(($2 % 20)); fi
}
end=$((SECONDS + MINUTES * 60))
while [ $SECONDS -lt $end ]; do
    # Choose the event in this shell, because a subshell would reseed RANDOM.
    event=${events[RANDOM % ${#events[@]}]}
    step_under_load busy-clients "${event//_/ }" inject_fault "$event" "$RANDOM" "$((RANDOM % 100))"
done

kill "$operator_killer_pid"
reapply_and_wait() { apply_spec && eventually "all members serve" all_ready; }
step_under_load busy-clients "the cluster recovers" reapply_and_wait
step "the clients' history is checked" stop_clients busy-clients
show_verdict busy-clients
