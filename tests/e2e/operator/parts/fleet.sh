# Many clusters under one operator, and what they cost. `make bench SUITE=fleet` runs this with a
# hundred. Each has one member, TLS, authentication, a user and a backup schedule. All share a
# namespace, which is the most expensive layout.
#
#   CLUSTERS=5       how many
#   IDLE_MINUTES=2   for how long their cost is measured
# shellcheck shell=bash disable=SC2154 # part.sh sets the variables.

: "${CLUSTERS:=5}" "${IDLE_MINUTES:=2}"
idle_seconds=$((60 * IDLE_MINUTES))

report() { echo "| $1 | $2 |" >>"$work/fleet.md"; }

# repair WHERE: times the replacement of a member of `example` whose PVC was deleted.
repair() {
    local member start
    member=$(follower example)
    start=$SECONDS
    kubectl delete pvc "$member-data" --wait=false
    wait_for_replacement example 3 "$member"
    report "Replacing one of three members, $1" "$((SECONDS - start)) s"
}

fleet_manifests() {
    local name
    cat <<YAML
apiVersion: metastore.io/v1alpha1
kind: MetaStoreBackupStore
metadata: {name: backups}
spec: {pvc: {claimName: backups}}
YAML
    for name in $(seq --format 'small%g' "$CLUSTERS"); do
        cat <<YAML
---
apiVersion: metastore.io/v1alpha1
kind: MetaStoreCluster
metadata: {name: $name}
spec: {replicas: 1, storage: {size: 1Gi}, $production}
---
apiVersion: metastore.io/v1alpha1
kind: MetaStoreUser
metadata: {name: $name}
spec: {clusterRef: {name: $name}, permissions: [{access: ReadWrite, prefix: app/}]}
---
apiVersion: metastore.io/v1alpha1
kind: MetaStoreBackupSchedule
metadata: {name: $name}
spec: {clusterRef: {name: $name}, storeRef: {name: backups}, schedule: "0 0 29 2 *", immediate: false}
YAML
    done
}
is_fleet_ready() {
    kubectl get msc,msu,msbs -n fleet -o json |
        jq -e 'all(.items[]; any(.status.conditions[]?; .type == "Ready" and .status == "True"))'
}
create_fleet() {
    local start=$SECONDS
    kubectl create namespace fleet
    fleet_manifests | kubectl create -n fleet -f -
    timeout_seconds=$((timeout_seconds + 10 * CLUSTERS)) poll_seconds=5 \
        eventually "the fleet is ready" is_fleet_ready
    report "Creating $CLUSTERS clusters" "$((SECONDS - start)) s"
}

# process_of NAMESPACE POD: prints the process ID of the Pod's container.
process_of() {
    local node id
    read -r node id <<<"$(kubectl get pod -n "$1" "$2" -o jsonpath='{.spec.nodeName} {.status.containerStatuses[0].containerID}')"
    in_node "${node#node-}" ctr -n k8s.io task list | awk -v id="${id#containerd://}" '$1 == id { print $2 }'
}
# usage PID: prints the CPU time so far in milliseconds, and the number of wakeups.
usage() {
    awk -v hertz="$(getconf CLK_TCK)" '{ printf "%d ", ($14 + $15) * 1000 / hertz }' "/proc/$1/stat"
    cat "/proc/$1"/task/*/status | awk '/^voluntary_ctxt_switches/ { sum += $2 } END { print sum }'
}
# report_process NAME PID USAGE_BEFORE
report_process() {
    local after cost
    after=$(usage "$2")
    cost=$(awk -v before="$3" -v after="$after" -v seconds="$idle_seconds" '
        /^RssAnon/ { anonymous = $2 / 1024 }
        /^VmHWM/ { peak = $2 / 1024 }
        END {
            split(before, b); split(after, a)
            printf "%.1f ms of CPU time and %d wakeups per second; %d MiB anonymous, %d MiB resident at most",
                (a[1] - b[1]) / seconds, (a[2] - b[2]) / seconds, anonymous, peak
        }' "/proc/$2/status")
    report "$1" "$cost"
}
# Prints a line for each member, which changes when its Pod is recreated or its container restarts.
incarnations() {
    kubectl get pods -A -l metastore.io/cluster -o json |
        jq -r '.items[] | "\(.metadata.name) \(.metadata.uid) \(.status.containerStatuses[0].restartCount)"'
}

measure_idle_fleet() {
    local operator member follower operator_before member_before follower_before first_line
    incarnations >"$work/incarnations"
    operator=$(process_of metastore-system "$(operator_leader)")
    member=$(process_of fleet "$(kubectl get msc -n fleet small1 -o jsonpath='{.status.leader}')-0")
    follower=$(process_of default "$(follower example)-0")

    # A cluster is read live once more after its last change, at most a minute later.
    sleep 70
    first_line=$(($(wc -l <"$audit") + 1))
    operator_before=$(usage "$operator") member_before=$(usage "$member") follower_before=$(usage "$follower")
    sleep "$idle_seconds"
    incarnations | diff "$work/incarnations" - || die "idle members have restarted"

    report_process "The operator" "$operator" "$operator_before"
    report_process "An idle single member" "$member" "$member_before"
    report_process "An idle follower" "$follower" "$follower_before"

    # Leases, watches and discovery cost the same for any number of clusters.
    tail -n "+$first_line" "$audit" | jq -r 'select(.objectRef.namespace == "fleet") |
        "\(.verb) \(.objectRef.resource)"' | sort | uniq -c | tee "$work/requests"
    report "API requests for each cluster" "$(awk -v minutes=$((CLUSTERS * IDLE_MINUTES)) '
        { printf "%s%.1f %s %s", (NR > 1 ? ", " : ""), $1 / minutes, $2, $3 }' "$work/requests") per minute"

    grep -q 'get secrets' "$work/requests" || die "the operator has not reconciled the idle clusters"
    ! grep -q ' list ' "$work/requests" || die "idle clusters have caused LIST requests"
}

operator_restarts() {
    kubectl get pods -n metastore-system -o json | jq '[.items[].status.containerStatuses[].restartCount] | add'
}

step "a cluster of three is created" create_example
# A repair may leave two members on one node. Moving one of them would end the idle period.
step "its members stay on their nodes" \
    kubectl patch msc example --type=merge -p '{"spec": {"pods": {"rebalanceAfter": "0s"}}}'
step "a member is replaced" repair alone
step "$CLUSTERS clusters are created" create_fleet
step "idle clusters cause no LIST" measure_idle_fleet
step "a member is replaced in the fleet" repair "in the fleet"
step "the operator has stayed within its default memory limit" output_is 0 operator_restarts
say "the cost of $CLUSTERS clusters, on $(nproc) cores:"$'\n| Measure | Result |\n|---|---|\n'"$(cat "$work/fleet.md")"
step "the fleet is deleted" kubectl delete namespace fleet --timeout="$((timeout_seconds + 10 * CLUSTERS))s"
