#!/usr/bin/env bash
# End-to-end test on a real Kubernetes: a control plane on MetaStore, three nodes that run containers, images built
# from this tree, the operator installed with Helm, and a three-member cluster applied with kubectl. While the cluster
# is scaled, restarted, drained, killed, wiped and partitioned, a Pod with etcd's Go client continuously reads and writes
# through its Service and records every response. At the end, no acknowledged write may be lost, the history must be
# linearizable, and no API call by the operator may have been forbidden.
#
# The test namespace is restricted: it has a ResourceQuota, enforces Pod Security `restricted` and NetworkPolicies, and
# its volumes cannot be expanded.
#
#   tests/e2e/operator/run.sh          BIN_DIR=target/release: where the binaries are (default: target/debug)
#   KEEP=1 tests/e2e/operator/run.sh   leave everything running for inspection; cluster/down.sh --purge stops it
#   REPORT=FILE                        write a table of the write downtime during each operation
#   PARTS=lifecycle                    run only these parts; default: all nodes-*.sh except chaos
#   PARTS=chaos MINUTES=60             random user errors and infrastructure faults. SEED=N replays them
#   TIMEOUT_FACTOR=2                   multiplies all timeouts, for a busy machine
#
# Needs root, and permission to create Linux namespaces and cgroups. Run it with `make e2e-nodes`.
set -euo pipefail

here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
root=$(cd "$here/../.." && pwd)
binaries=${BIN_DIR:-${CARGO_TARGET_DIR:-$root/target}/debug}
unset BIN_DIR # The scripts in cluster/ would look for the Kubernetes binaries there.
bin=$("$here/install.sh" | tail -n 1)
tools=$("$here/../tools/install.sh" | tail -n 1)
stores=$("$here/install-stores.sh" versitygw | tail -n 1)
export CLUSTER_DIR=${CLUSTER_DIR:-$(dirname "$bin")/nodes-test}
export KUBECONFIG=$CLUSTER_DIR/admin.kubeconfig
work=$(mktemp -d)
# kubectl finds the kubectl-metastore plugin in $work.
export PATH=$work:$bin:$PATH
audit=$work/audit.log
# Timeout for one operation.
timeout_seconds=$((180 * ${TIMEOUT_FACTOR:-1}))

say() { echo "nodes: $*" >&2; }
die() { say "$*"; exit 1; }

# --- prerequisites
[ "$(id -u)" = 0 ] || die "cannot run here: root is needed for nodes that run containers"
unshare --mount --net --uts true 2>/dev/null || die "cannot run here: not permitted to create namespaces (unshare --mount --net --uts)"
[ -d /sys/fs/cgroup ] && [ -w /sys/fs/cgroup ] || die "cannot run here: /sys/fs/cgroup cannot be written"

finish() {
    local status=$?
    for process in ${operator_killer_pid:-} ${object_store_pid:-} ${prometheus_pid:-} ${cert_manager_pid:-}; do kill "$process" 2>/dev/null || true; done
    if [ "$status" != 0 ]; then
        say "failed; current state:"
        kubectl get pods,msc,msb,mst,pvc -A -o wide >&2 || true
        kubectl get msc -A -o jsonpath='{range .items[*]}{.metadata.name}{": "}{range .status.conditions[*]}{.type}={.status} {.message}{"\n  "}{end}{"\n"}{end}' >&2 || true
        kubectl get events -A --sort-by=.lastTimestamp 2>/dev/null | tail -n 15 >&2 || true
        kubectl logs -n metastore-system -l app.kubernetes.io/name=metastore-operator --prefix --tail=15 2>/dev/null | cut -c1-600 >&2 || true
        kubectl logs -l metastore.io/cluster --prefix --tail=5 2>/dev/null | cut -c1-400 >&2 || true
    fi
    [ -n "${KEEP:-}" ] || "$here/cluster/down.sh" --purge || true
    rm -rf "$work"
}
trap finish EXIT

# step NAME COMMAND…: runs COMMAND and prints its duration. Exits if it fails.
step() {
    local name=$1 start=$SECONDS status
    shift
    # No `||` here: it would disable `set -e` inside the function.
    set +e
    (set -e && "$@") >"$work/out" 2>&1
    status=$?
    set -e
    [ "$status" = 0 ] || { cat "$work/out" >&2; die "$name: failed"; }
    say "$name: $((SECONDS - start)) s"
}

now() { date +%s%N; }

# step_under_load POD NAME COMMAND…: runs a step and logs its time span, so that check-history can report the
# downtime during that step. POD is the name of the client Pod that start_clients created.
step_under_load() {
    local pod=$1 name=$2 begin
    shift
    begin=$(now)
    step "$@"
    echo "$begin $(now) $name" >>"$work/$pod.phases"
}

# eventually WHAT COMMAND…: retries COMMAND until it succeeds. WHAT describes the condition in the timeout message.
eventually() {
    local what=$1 end=$((SECONDS + timeout_seconds))
    shift
    while [ $SECONDS -lt $end ]; do
        if "$@" >"$work/last" 2>&1; then return; fi
        sleep 2
    done
    cat "$work/last" >&2
    say "timed out after $timeout_seconds s waiting until $what"
    return 1
}

# output_is VALUE COMMAND…: whether COMMAND succeeds and prints VALUE.
output_is() { local actual; actual=$("${@:2}") && [ "$1" = "$actual" ]; }
output_is_not() { local actual; actual=$("${@:2}") && [ "$1" != "$actual" ]; }
# field KIND NAME JSONPATH: prints a field of a Kubernetes object.
field() { kubectl get "$1" "$2" -o jsonpath="$3"; }
# in_shell CLUSTER COMMAND…: runs COMMAND with the cluster's endpoints and credentials.
in_shell() { kubectl metastore shell "$1" -- "${@:2}"; }
# value CLUSTER KEY: prints the value of a key.
value() { in_shell "$1" metastorectl get --print-value-only "$2"; }
# restrict_namespace NAME: admits only restricted Pods with limits, and denies connections that no policy allows.
restrict_namespace() {
    kubectl label namespace "$1" pod-security.kubernetes.io/enforce=restricted
    kubectl apply -n "$1" -f - <<'YAML'
apiVersion: v1
kind: ResourceQuota
metadata: {name: strict}
spec: {hard: {requests.cpu: "4", limits.cpu: "40", requests.memory: 4Gi, limits.memory: 20Gi, persistentvolumeclaims: "60", pods: "20"}}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: strict}
spec: {podSelector: {}, policyTypes: [Ingress]}
YAML
}
# The resources of every member.
resources='{"requests": {"cpu": "20m", "memory": "32Mi"}, "limits": {"cpu": "2", "memory": "1Gi"}}'
# create_pod NAME CONTAINER [SPEC]: a Pod that the namespace admits, with extra container and spec fields.
create_pod() {
    kubectl apply -f - <<YAML
apiVersion: v1
kind: Pod
metadata: {name: $1, labels: {app: client}}
spec:
  restartPolicy: Never
  securityContext: {runAsNonRoot: true, runAsUser: 65532, fsGroup: 65532, seccompProfile: {type: RuntimeDefault}}
  containers:
  - {name: client, securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}, resources: $resources, $2}
  ${3:-}
YAML
}
# apply_example FILE: applies an example, adding the resources that the namespace requires.
apply_example() {
    kubectl patch --local -f "$root/examples/kubernetes/$1" --type=merge -p "{\"spec\": {\"resources\": $resources}}" -o yaml | kubectl apply -f -
}

members() { field msc "$1" '{.status.members[*].name}'; }
condition() { field msc "$1" "{.status.conditions[?(@.type==\"$2\")].status}"; }

# has_converged CLUSTER N: whether the cluster has N ready, up-to-date members, according to both the operator and the
# kubelets.
has_converged() {
    kubectl get msc "$1" -o json | jq -e --argjson count "$2" '
        (.metadata.generation == .status.observedGeneration) and (.status.voters == $count) and
        ([.status.conditions[] | select(.type | IN("Available", "AllMembersReady", "AllMembersUpdated")) | .status] == ["True", "True", "True"])' &&
        kubectl get pods -l "metastore.io/cluster=$1,metastore.io/member" -o json | jq -e --argjson count "$2" '
        [.items[] | select(.metadata.deletionTimestamp == null and any(.status.conditions[]?; .type == "Ready" and .status == "True"))] | length == $count'
}
# patch_cluster CLUSTER N PATCH: patches the spec and waits for the cluster to converge.
patch_cluster() { kubectl patch msc "$1" --type=merge -p "$3" && eventually "$1 has converged" has_converged "$1" "$2"; }
scale() { kubectl scale msc "$1" --replicas="$2" && eventually "$1 has $2 members" has_converged "$1" "$2"; }
is_removed() { [[ " $(members "$1") " != *" $2 "* ]]; }
# wait_for_replacement CLUSTER N MEMBER
wait_for_replacement() { eventually "$3 is replaced" is_removed "$1" "$3" && eventually "$1 has recovered" has_converged "$1" "$2"; }
# incarnation POD: prints a value that changes whenever the Pod is recreated or its container restarts.
incarnation() { kubectl get pod "$1" -o jsonpath='{.metadata.uid} {.status.containerStatuses[0].restartCount}'; }
# wait_for_restart CLUSTER N POD INCARNATION
wait_for_restart() { eventually "$3 has restarted" output_is_not "$4" incarnation "$3" && eventually "$1 has recovered" has_converged "$1" "$2"; }
node_of() { local node; node=$(field pod "$1" '{.spec.nodeName}') && echo "${node#node-}"; }
# signal SIGNAL POD: signals the container's process directly, like the OOM killer.
signal() {
    local id
    id=$(field pod "$2" '{.status.containerStatuses[0].containerID}')
    "$here/cluster/node-exec.sh" "$(node_of "$2")" ctr -n k8s.io task kill --signal "$1" "${id#containerd://}"
}
leader() { field msc "$1" '{.status.leader}'; }
volume_directory() { echo "$CLUSTER_DIR/volumes/$(field pvc "$1" '{.spec.volumeName}')"; }
operator_leader() { kubectl get lease -n metastore-system metastore-operator -o jsonpath='{.spec.holderIdentity}'; }
kill_operator() { { kubectl delete pod -n metastore-system --grace-period=0 --force "$(operator_leader)" || true; } >/dev/null 2>&1; }
# disconnect_node N
disconnect_node() { ip link set "${BRIDGE:-mst0}-n$1" down; }
# reconnect_node N: reconnects node N, and waits for the node and for its kube-proxy, whose watches can back off for a
# minute after the node is ready.
reconnect_node() {
    local address
    ip link set "${BRIDGE:-mst0}-n$1" up
    eventually "the node is back" output_is True field node "node-$1" '{.status.conditions[?(@.type=="Ready")].status}'
    address=$(kubectl expose -n metastore-system deployment/metastore-operator --name probe -o jsonpath='{.spec.clusterIP}:{.spec.ports[0].port}')
    eventually "the node reaches a new Service" "$here/cluster/node-exec.sh" "$1" curl --silent --show-error --noproxy '*' --max-time 2 "http://$address"
    kubectl delete -n metastore-system service probe
}
follower() { field msc "$1" '{.status.members[?(@.role=="Follower")].name}' | cut -d' ' -f1; }
# The serial number of the certificate that a member presents.
certificate_serial() {
    local address
    address=$(field pod "$1" '{.status.podIP}')
    # The handshake may fail without a client certificate, but the server has sent its certificate by then.
    { openssl s_client -connect "$address:2379" </dev/null 2>/dev/null || true; } | openssl x509 -noout -serial
}
# A local S3 server with the bucket `backups`.
s3_address=${NODE_NET:-10.97.0}.1:17070
start_object_store() {
    [ -z "${object_store_pid:-}" ] || return 0
    mkdir -p "$work/objects/backups"
    ROOT_ACCESS_KEY=access ROOT_SECRET_KEY=secret-secret "$stores/versitygw" --port "$s3_address" posix "$work/objects" >>"$work/s3.log" 2>&1 &
    object_store_pid=$!
}

# --- host setup
"$here/cluster/build.sh" control-plane node dns
for binary in metastore metastorectl metastoreutl metastore-history metastore-operator kubectl-metastore check-history; do
    [ -x "$binaries/$binary" ] || die "$binaries/$binary is not built"
    # A debug build carries gigabytes of symbols.
    strip -o "$work/$binary" "$binaries/$binary"
done
"$here/cluster/down.sh" --purge
if ip link show "${BRIDGE:-mst0}" >/dev/null 2>&1; then
    die "another test cluster is running on this machine: stop it with cluster/down.sh"
fi
# Audit every API call by the operator, to find any that its role forbids.
# --audit-log-maxsize is set so high that the audit log is never rotated.
cat >"$work/audit-policy.yaml" <<'YAML'
apiVersion: audit.k8s.io/v1
kind: Policy
omitStages: [RequestReceived]
rules:
- {level: Metadata, users: ["system:serviceaccount:metastore-system:metastore-operator"]}
- {level: None}
YAML
step "control plane on MetaStore" env STORE_BIN="$work/metastore" \
    APISERVER_ARGS="--audit-policy-file=$work/audit-policy.yaml --audit-log-path=$audit --audit-log-maxsize=10000" "$here/cluster/up.sh"
for node in 1 2 3; do step "node $node" "$here/cluster/node-up.sh" $node; done
step "images" env BIN_DIR="$work" "$root/.ci/scripts/images.sh" "$work/images.tar"
step "the nodes load the images" "$here/cluster/load.sh" "$work/images.tar"
step "client image" "$here/cluster/image.sh" localhost/clients:0.1.0-test "$tools/clientv3-check"

# --- quick start
install_operator() {
    helm install metastore-operator-crds "$root/charts/metastore-operator-crds"
    # The replicas run on different nodes, so that one survives the loss of a node.
    helm install metastore-operator "$root/charts/metastore-operator" \
        --namespace metastore-system --create-namespace --wait --timeout "${timeout_seconds}s" --set replicas=2 \
        --set-json 'affinity.podAntiAffinity.requiredDuringSchedulingIgnoredDuringExecution=[{
            "topologyKey": "kubernetes.io/hostname",
            "labelSelector": {"matchLabels": {"app.kubernetes.io/name": "metastore-operator"}}}]'
}
create_first_cluster() {
    apply_example cluster.yaml
    kubectl wait --for=condition=Available metastorecluster/example --timeout=5m
    kubectl wait --for=condition=AllMembersReady metastorecluster/example --timeout=5m
}
step "helm installs the operator" install_operator
step "the namespace is restricted" restrict_namespace default
step "three members serve" create_first_cluster
kubectl get metastoreclusters >&2
output_is 3/3 field msc example '{.status.ready}' || die "fewer than three members are ready"
node_count=$(kubectl get pods -l metastore.io/cluster=example -o jsonpath='{.items[*].spec.nodeName}' | tr ' ' '\n' | sort -u | wc -l)
[ "$node_count" = 3 ] || die "the members are on $node_count nodes instead of three"
step "a key is put and read" in_shell example metastorectl put greeting hello
output_is hello value example greeting || die "cannot read back the key that was just written"
step "helm test" helm test metastore-operator --namespace metastore-system
kubectl metastore plan example >"$work/plan" || die "kubectl metastore plan failed"
grep -q "nothing to do" "$work/plan" || { cat "$work/plan" >&2; die "the operator still has pending actions"; }

# Reads a key from a Pod through the Service name, like an application.
read_from_pod() {
    create_pod client 'image: "metastore:0.1.0", command: [metastorectl, "--endpoints=http://example:2379", get, --print-value-only, greeting]' >&2
    kubectl wait --for=jsonpath='{.status.phase}'=Succeeded pod/client --timeout="${timeout_seconds}s" >&2
    kubectl logs client
    kubectl delete pod client --wait=false >&2
}
output_is hello read_from_pod || die "a Pod cannot reach the Service"
say "a Pod reaches the Service"
# The namespace denies all ingress, and the operator's NetworkPolicy opens every port except the peer port.
reaches_only_client_port() {
    local address
    address=$(field pod "$(leader example)-0" '{.status.podIP}')
    create_pod port-probe "image: \"localhost/clients:0.1.0-test\",
      command: [sh, -c, \"nc -w 5 $address 2379 </dev/null && ! nc -w 5 $address 2380 </dev/null\"]"
    kubectl wait --for=jsonpath='{.status.phase}'=Succeeded pod/port-probe --timeout="${timeout_seconds}s"
    kubectl delete pod port-probe --wait=false
}
step "a Pod cannot reach the peer port" reaches_only_client_port

# --- continuous client load
# start_clients POD CLUSTER-URL [FLAG…]: starts a client Pod named POD, which records its operations. The Pod
# mounts the cluster's TLS and root Secrets, if they exist. It runs on node 3, which stays up while the clients run.
start_clients() {
    local pod=$1 url=$2 cluster=${2#*//} flags
    cluster=${cluster%:*}
    shift 2
    flags=$(printf '"%s", ' "$@" | sed 's/^"", $//')
    create_pod "$pod" "image: \"localhost/clients:0.1.0-test\",
      args: [\"-endpoints=$url\", -duration=24h, -output=/record/history.jsonl, $flags history],
      volumeMounts: [{name: record, mountPath: /record}, {name: tls, mountPath: /tls}, {name: root, mountPath: /root-user}]" \
        "terminationGracePeriodSeconds: 60
  nodeSelector: {kubernetes.io/hostname: node-3}
  volumes:
  - {name: record, emptyDir: {}}
  - {name: tls, secret: {secretName: $cluster-client-tls, optional: true}}
  - {name: root, secret: {secretName: $cluster-root, optional: true}}"
    kubectl wait --for=condition=Ready "pod/$pod" --timeout="${timeout_seconds}s"
    eventually "the clients are ready" clients_are_ready "$pod"
    # A hard link keeps the recorded history available after the client Pod is gone.
    ln "$CLUSTER_DIR/node-3/kubelet/pods/$(field pod "$pod" '{.metadata.uid}')/volumes/kubernetes.io~empty-dir/record/history.jsonl" "$CLUSTER_DIR/$pod.jsonl"
}
clients_are_ready() { kubectl logs "$1" | grep READY; }
# stop_clients POD: the clients do a final write and wait for its watch event, then their history is checked.
stop_clients() {
    local pod=$1
    kubectl delete pod "$pod" --wait=false
    # Save the Pod's log, which is needed to diagnose an incomplete history.
    kubectl logs "$pod" --follow >"$work/$pod.log" 2>&1 || true
    kubectl wait --for=delete "pod/$pod" --timeout="${timeout_seconds}s"
    check-history "$CLUSTER_DIR/$pod.jsonl" "$work/$pod.phases" >"$work/$pod.verdict" 2>&1 || {
        cat "$work/$pod.verdict" "$work/$pod.log"
        return 1
    }
}
show_verdict() { cat "$work/$1.verdict" >&2; [ -z "${REPORT:-}" ] || { echo "## $1" && cat "$work/$1.verdict"; } >>"$REPORT"; }

# Frees the ResourceQuota, CPU and disk for the next part. Keeps the cluster `example`, which several parts use.
delete_leftovers() {
    kubectl delete msc --field-selector 'metadata.name!=example' --timeout="${timeout_seconds}s"
    kubectl delete pvc,secret,configmap -l 'metastore.io/cluster,metastore.io/cluster!=example' --wait=false
}
for part in ${PARTS:-lifecycle misconfiguration history charts gitops cert-manager monitoring live-migration}; do
    # shellcheck source=/dev/null
    source "$here/nodes-$part.sh"
    step "the clusters of nodes-$part.sh are deleted" delete_leftovers
done

# --- teardown
step "clusters are deleted" kubectl delete msc --all --timeout="${timeout_seconds}s"
# During the uninstall, the operator must remove this cluster's finalizer even if the other CRDs are already gone.
create_last_cluster() {
    kubectl apply -f - <<YAML
apiVersion: metastore.io/v1alpha1
kind: MetaStoreCluster
metadata: {name: last}
spec: {replicas: 1, storage: {size: 1Gi}, resources: $resources, deletion: {policy: Delete}}
YAML
    eventually "the cluster serves" has_converged last 1
}
step "a cluster with the deletion policy Delete is created" create_last_cluster
[ "$(wc -l <"$audit")" -gt 100 ] || die "the audit log has too few calls by the operator"
# Match authorization decisions, not status 403: admission also returns 403, such as for a denied volume expansion.
if grep '"authorization.k8s.io/decision":"forbid"' "$audit" >&2; then die "the chart's role lacks a permission"; fi
say "$(wc -l <"$audit") API calls by the operator, none forbidden"
mkdir -p "$work/objects"
count_backups() { find "$work/objects" -name '*.manifest.json' | wc -l; }
# Uninstall only after the audit log check, because Helm removes the operator's RBAC role before its Pods have
# terminated, so their last calls are forbidden. The commands are in the same order as in the operator guide.
uninstall() {
    local before
    before=$(count_backups)
    helm upgrade metastore-operator-crds "$root/charts/metastore-operator-crds" --set keep=false
    helm uninstall metastore-operator-crds
    kubectl wait --for=delete crd/metastoreclusters.metastore.io crd/metastorebackups.metastore.io --timeout="${timeout_seconds}s"
    helm uninstall metastore-operator --namespace metastore-system
    [ "$(count_backups)" = "$before" ] || die "backups were deleted from the bucket"
}
step "the charts are uninstalled, and the backups remain" uninstall
say "done"
