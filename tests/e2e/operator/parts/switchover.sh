# Two applications, one with a certificate and one with a password, move to a warm standby and then
# to a cluster that is restored under another name, with the commands of
# docs/guides/applications.md.
# shellcheck shell=bash disable=SC2154 # part.sh sets the variables.

# shellcheck source=tests/e2e/pages.sh
source "$here/../pages.sh"

examples=$root/examples/kubernetes
applications=(shop orders)

# guide_step STEP: prints the commands of a step of the guide. `3:1,3` selects the first and the
# third code block of step 3.
guide_step() {
    local step blocks
    IFS=: read -r step blocks <<<"$1"
    page_step guides/applications.md sh "Move to another cluster" "$step" "$blocks"
}
# follow_step STEP [SED_SCRIPT]: runs a step, after adapting it.
follow_step() {
    local commands
    commands=$(guide_step "$1" | sed "${2:-}")
    env old="$old" new="$new" bash -euo pipefail -c "$commands"
}

has_one_pod() { output_is 1 eval "kubectl get pods -l app=$1 -o name | wc -l"; }
pod_of() { kubectl get pods -l "app=$1" -o jsonpath='{.items[0].metadata.name}'; }
has_seen() { kubectl logs "deployment/$1" | grep "$2"; }
# A new connection can write, and the application's watch reports that.
writes_and_watches() {
    local value=$EPOCHREALTIME
    kubectl exec "deployment/$1" -- metastorectl put "$1/probe" "$value" || return
    for _ in $(seq 10); do
        sleep 1
        ! has_seen "$1" "$value" || return 0
    done
    return 1
}
applications_work() {
    local name
    for name in "${applications[@]}"; do
        eventually "$name has one Pod" has_one_pod "$name"
        eventually "$name works" writes_and_watches "$name"
    done
}
# for_applications STEP: runs a step for each application.
for_applications() {
    local name
    for name in "${applications[@]}"; do follow_step "$1" "s/shop/$name/g"; done
    applications_work
}
incarnations() { for name in "${applications[@]}"; do incarnation "$(pod_of "$name")"; done; }

eval "$(guide_step 1)"

start_applications() {
    apply_example secure-cluster.yaml '"replicas": 1, "deletion": {"policy": "Delete"}'
    kubectl apply -f "$examples/application.yaml"
    sed 's/shop/orders/g; /authentication: Certificate/d
        /name: ETCDCTL_CACERT/i\            - {name: ETCDCTL_USER, valueFrom: {secretKeyRef: {name: orders-user, key: username}}}
        /name: ETCDCTL_CACERT/i\            - {name: ETCDCTL_PASSWORD, valueFrom: {secretKeyRef: {name: orders-user, key: password}}}' \
        "$examples/application.yaml" | kubectl apply -f -
    sed 's/orders/forgotten/' "$examples/user.yaml" | kubectl apply -f -

    kubectl wait --for=condition=Ready msu --all --timeout="${timeout_seconds}s"
    field secret orders-user '{.data.password}' >"$work/password"
    applications_work
}
step "two applications use a cluster" start_applications

# --- a warm standby
create_standby() {
    follow_step 2
    follow_step 3:1,3
    follow_step 4
    kubectl delete msu "$new-forgotten"
    for_applications 5:1
}
step "the applications move to a standby" create_standby

has_no_direct_writes() { kubectl get msc "$new" -o json | jq -e '.status.mirror | .phase == "Mirroring" and (.directWrites // 0) == 0'; }
has_warning() { kubectl get events.events.k8s.io -o json | jq -e 'any(.items[]; .reason == "UnmanagedUsers" and (.note | endswith(": forgotten")))'; }
cut_over() {
    local before
    before=$(incarnations)
    eventually "nobody writes to the primary" has_no_direct_writes
    follow_step 6 "s/cutover: {}/cutover: {maxPause: 30s}/"

    kubectl wait --for=condition=Ready "msu/$new-shop" "msu/$new-orders" --timeout="${timeout_seconds}s"
    applications_work
    output_is "$before" incarnations

    # A standby that restarts during the cutover must still reach the primary, to lift the fence.
    eventually "the fenced primary is not ready" output_is False \
        field pod "$(members "$old")-0" '{.status.conditions[?(@.type=="Ready")].status}'
    create_pod prober "image: 'metastore:0.1.0', volumeMounts: [{name: tls, mountPath: /tls}],
        command: [metastorectl, member, list, --cacert=/tls/ca.crt, --cert=/tls/tls.crt, --key=/tls/tls.key,
            '--endpoints=$(field msc "$new" '{.spec.bootstrap.mirror.endpoints[0]}')', --dial-timeout=30s]" \
        "volumes: [{name: tls, secret: {secretName: $new-shop-user}}]"
    eventually "the standby's endpoint still leads to the primary" output_is Succeeded field pod prober '{.status.phase}'

    eventually "a Warning names the user without an object" has_warning
    in_shell "$new" metastorectl user get forgotten
}
step "the standby cuts over, and the applications keep working without a restart" cut_over

finish_move() {
    for_applications 7
    follow_step 8
    applications_work
    output_is "$(cat "$work/password")" field secret "$new-orders-user" '{.data.password}'
}
step "the applications get their new Secrets, and the primary is deleted" finish_move

# --- a restore under another name
old=$new new=restored

restore() {
    create_volume_store backups
    kubectl exec deployment/shop -- metastorectl put shop/last write

    follow_step 2
    follow_step 3:2,3 "s|deployment/shop|& deployment/orders|; s|app=shop|'app in (shop, orders)'|"
    follow_step 4
    for_applications 5
    output_is write value "$new" shop/last
    eventually "the old cluster has stopped" output_is Hibernated field msc "$old" '{.status.phase}'
}
step "the applications move to a restored cluster" restore
step "the applications get their new Secrets, and the standby is deleted" finish_move

delete_user() {
    kubectl delete msu "$new-orders"
    eventually "the user is deleted" output_is "forgotten metastore-operator root shop" eval "in_shell $new metastorectl user list | xargs"
}
step "an adopted user is deleted with its object" delete_user
