#!/usr/bin/env bash
# The operator on three real nodes: a control plane on MetaStore, images built from this tree, and
# the operator installed with Helm. While its clusters are scaled, restarted, killed, wiped and
# partitioned, a Pod with etcd's Go client reads and writes through their Service. No acknowledged
# write may be lost, the history must be linearizable, and RBAC may deny the operator no request.
#
# Each script in parts/ gets its own process and its own Kubernetes cluster: see part.sh. So a part
# cannot depend on another, and a failed part does not stop the next. The logs of each part are in
# target/e2e-operator.
#
#   PARTS="core history"     the parts to run, in this order. CI runs `core`. The default is all of
#                            them except `chaos`
#   PARTS=chaos MINUTES=60   random user errors and infrastructure faults. SEED=N replays them
#   REST_MINUTES=18          how long `quiet` leaves its clusters alone: 5 or more
#   JOBS=2                   how many parts run side by side (default: one for every two cores)
#   IP_FAMILY=ipv6           IPv6-only clusters
#   SEED=N                   replays the objects that `isolation` generates
#   KEEP=1                   leaves the clusters running for inspection
#   REPORT=FILE              writes a table of the write downtime during each operation
#   TIMEOUT_FACTOR=2         multiplies all timeouts, for a busy machine
set -euo pipefail

here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
source "$here/../suite.sh"
# The long parts come first, so that parts that run side by side end at about the same time.
: "${PARTS:=quiet applications core lifecycle misconfiguration history monitoring disaster recovery node-pool gitops charts switchover cert-manager live-migration isolation}"
: "${JOBS:=$((($(nproc) + 1) / 2))}"
cluster_scripts=$root/tests/e2e/cluster
logs=$(realpath --canonicalize-missing "${CARGO_TARGET_DIR:-target}/e2e-operator/${IP_FAMILY:-ipv4}")

# --- the arguments
declare -A cluster_numbers=()
known=("$here"/parts/*.sh)
known=("${known[@]##*/}")
known=("${known[@]%.sh}")
for number in "${!known[@]}"; do cluster_numbers[${known[number]}]=$((number + 1)); done

parts=()
for part in $PARTS; do
    [ -n "${cluster_numbers[$part]:-}" ] || die "there is no part '$part'; choose from: ${known[*]}"
    [[ " ${parts[*]} " != *" $part "* ]] || die "PARTS names '$part' twice"
    parts+=("$part")
done
[ ${#parts[@]} != 0 ] || die "PARTS is blank; choose from: ${known[*]}"
[[ $JOBS =~ ^[1-9][0-9]*$ ]] || die "JOBS is '$JOBS': set it to a positive number"
[ "$(id -u)" = 0 ] || die "this suite needs root, for nodes that run containers"
.ci/scripts/prerequisites.sh images

# use_cluster PART: for a subshell. The directory is for this run alone, so that it never removes
# another cluster.
clusters=$(mktemp --dry-run "${XDG_CACHE_HOME:-$HOME/.cache}/metastore/operator-test-XXXXXX")
use_cluster() {
    export CLUSTER_DIR=$clusters-$1 CLUSTER_NUMBER=${cluster_numbers[$1]}
    # shellcheck source=tests/e2e/cluster/env.sh
    source "$cluster_scripts/env.sh"
    export KUBECONFIG=$KUBECONFIG_ADMIN KUBECACHEDIR=$CLUSTER_DIR/kubectl-cache
}
for part in "${parts[@]}"; do (use_cluster "$part" && check_host_for_nodes "Use a virtual machine."); done

# --- what the parts share, and only read: tools, binaries and images
KUBERNETES_BIN=$(tests/tools/install-kubernetes.sh nodes)
ETCD_TOOLS=$(tests/tools/install.sh | tail -n 1)
build_binaries

shared=$(mktemp -d)
IMAGES=$clusters.images
finish() {
    # After an interrupt, the running parts still remove their clusters.
    trap '' INT TERM HUP PIPE
    jobs -pr | xargs --no-run-if-empty kill 2>/dev/null || true
    wait
    rm -rf "$shared" "$IMAGES"
}
trap finish EXIT

for binary in metastore metastorectl metastoreutl metastore-history metastore-operator kubectl-metastore check-history; do
    # A copy, so that a build during the test changes nothing.
    strip -o "$shared/$binary" "$BIN_DIR/$binary"
done
BIN_DIR=$shared
# kubectl finds the kubectl-metastore plugin in BIN_DIR.
export BIN_DIR IMAGES KUBERNETES_BIN ETCD_TOOLS PATH=$BIN_DIR:$KUBERNETES_BIN:$PATH:/usr/sbin:/sbin
QUIET=1 .ci/scripts/images.sh "$shared/images.tar"
"$cluster_scripts/unpack.sh" "$shared/images.tar" "$IMAGES"

# --- the parts
describe_cluster() {
    local get=(kubectl --request-timeout=20s get --all-namespaces)
    local log=(kubectl --request-timeout=20s logs --prefix)
    "${get[@]}" nodes,pods,pvc -o wide
    "${get[@]}" msc,msb,mst -o wide
    "${get[@]}" msc -o jsonpath='{range .items[*]}{.metadata.name}{": "}{range .status.conditions[*]}{.type}={.status} {.message}{"\n  "}{end}{"\n"}{end}'
    "${get[@]}" events --sort-by=.lastTimestamp | tail -n 15
    "${log[@]}" -n metastore-system -l app.kubernetes.io/name=metastore-operator --tail=15 | cut -c1-600
    "${log[@]}" -l metastore.io/cluster --tail=5 | cut -c1-400
}

# save_diagnostics DIRECTORY WORK_DIRECTORY: saves whatever it can get.
save_diagnostics() {
    local node
    unset {http,https,all}_proxy {HTTP,HTTPS,ALL}_PROXY
    if kubectl get --raw /readyz --request-timeout=10s >/dev/null 2>&1; then
        # Some CI systems show only the output.
        say "the state of the cluster:"$'\n'"$(describe_cluster 2>&1 | tee "$1/state.txt")"
        kubectl get msc,msb,msbs,mst,msu,pods,pvc,events -A -o yaml --request-timeout=20s >"$1/objects.yaml"
    fi

    cp -r "$2" "$1/work"
    cp -r "$LOGS" "$1/kubernetes"
    for node in 1 2 3; do cp -r "$CLUSTER_DIR/node-$node/var/log/pods" "$1/node-$node"; done
    find "$CLUSTER_DIR" -maxdepth 1 -name '*.jsonl' -exec cp -t "$1/work" {} +
}

# run_part PART: for a background job. It writes the result only if it gets to the end.
run_part() {
    local part=$1 directory=$logs/$1 work=$shared/$1.work result=passed start=$SECONDS pid
    # For a command that hangs without a timeout of its own.
    local minutes=$((60 * ${TIMEOUT_FACTOR:-1}))
    [ "$part" != chaos ] || minutes=$((minutes + ${MINUTES:-60}))
    [ "$part" != quiet ] || minutes=$((minutes + ${REST_MINUTES:-0}))
    export SAY_AS=operator/$part
    use_cluster "$part"
    rm -rf "$directory"
    mkdir -p "$directory" "$work"

    # `timeout` gives the part a process group, and with the mark, down.sh finds whatever leaves it.
    env "$PROCESS_MARK" timeout --verbose --kill-after=10 "${minutes}m" \
        "$here/part.sh" "$part" "$work" </dev/null &> >(tee "$directory/output.log" >&2) &
    pid=$!
    # An interrupt may also end whatever reads our output.
    trap 'result=interrupted' TERM HUP PIPE
    wait "$pid" || [ "$result" = interrupted ] || result=FAILED
    kill -KILL -- "-$pid" 2>/dev/null || true

    [ "$result" != FAILED ] || save_diagnostics "$directory" "$work" || true
    rm -rf "$work"
    if [ -n "${KEEP:-}" ]; then
        say "the cluster is running: export KUBECONFIG=$KUBECONFIG"
        say "remove it with: CLUSTER_DIR=$CLUSTER_DIR $cluster_scripts/down.sh"
    else
        "$cluster_scripts/down.sh" || result=FAILED
    fi
    say "$result"
    echo "$result $((SECONDS - start))" >"$shared/$part.result"
}

for part in "${parts[@]}"; do
    while [ "$(jobs -pr | wc -l)" -ge "$JOBS" ]; do sleep 1; done
    run_part "$part" &
done
wait

failed=()
for part in "${parts[@]}"; do
    result=FAILED seconds=0
    [ ! -e "$shared/$part.result" ] || read -r result seconds <"$shared/$part.result"
    [ "$result" = passed ] || failed+=("$part")
    say "$(printf '%-18s %-6s %3d min %2d s' "$part" "$result" $((seconds / 60)) $((seconds % 60)))"
done
[ ${#failed[@]} = 0 ] || die "these parts failed: ${failed[*]}. See $logs"
say "all parts passed, in $((SECONDS / 60)) min $((SECONDS % 60)) s"
