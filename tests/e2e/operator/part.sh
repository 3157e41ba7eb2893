#!/usr/bin/env bash
# Runs one script of parts/ for run.sh: part.sh PART WORK_DIRECTORY.
#
# Every part starts from a new Kubernetes cluster with three nodes, the images and the operator. Its
# namespace has a ResourceQuota, and enforces Pod Security `restricted` and NetworkPolicies. A part
# need not clean up: run.sh kills its processes, and removes the Kubernetes cluster.
set -euo pipefail

here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
root=$(cd "$here/../../.." && pwd)
cluster_scripts=$root/tests/e2e/cluster
part=$1 work=$2
audit=$work/audit.log
# shellcheck source=tests/e2e/cluster/env.sh
source "$cluster_scripts/env.sh"
# shellcheck source=tests/e2e/operator/helpers.sh
source "$here/helpers.sh"

unset {http,https,all}_proxy {HTTP,HTTPS,ALL}_PROXY
# A login takes seconds on a busy machine.
export ETCDCTL_DIAL_TIMEOUT=30s ETCDCTL_COMMAND_TIMEOUT=30s
# Timeout for one operation.
timeout_seconds=$((300 * ${TIMEOUT_FACTOR:-1}))
keep_waiting=rbac_denied_nothing poll_seconds=1

# --- the Kubernetes cluster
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
step "a control plane on MetaStore, and three nodes" env NODES=3 \
    APISERVER_ARGS="--audit-policy-file=$work/audit-policy.yaml --audit-log-path=$audit --audit-log-maxsize=10000" \
    "$cluster_scripts/up.sh" "$BIN_DIR/metastore"
# shellcheck source=/dev/null # Sets API_URL.
source "$CLUSTER_DIR/settings"
step "the nodes load the clients' image" \
    "$cluster_scripts/image.sh" localhost/clients:0.1.0-test "$ETCD_TOOLS/clientv3-check"

# --- the operator
install_operator() {
    # The replicas run on different nodes, so that one survives the loss of a node.
    helm install metastore-operator "$root/charts/metastore-operator" \
        --namespace metastore-system --create-namespace --set replicas=2 \
        --set-json 'affinity.podAntiAffinity.requiredDuringSchedulingIgnoredDuringExecution=[{
            "topologyKey": "kubernetes.io/hostname",
            "labelSelector": {"matchLabels": {"app.kubernetes.io/name": "metastore-operator"}}}]'
    eventually "both replicas are ready" kubectl rollout status -n metastore-system deployment/metastore-operator --timeout=10s
}
step "helm installs the operator" install_operator
step "the namespace is restricted" restrict_namespace default

# --- the part
# shellcheck source=/dev/null
source "$here/parts/$part.sh"

# --- what must hold after every part
step "clusters are deleted" kubectl delete msc --all --timeout="${timeout_seconds}s"
# During the uninstall, the operator must remove this cluster's finalizer even if the other CRDs are
# already gone.
create_last_cluster() {
    kubectl apply -f - <<YAML
apiVersion: metastore.io/v1alpha1
kind: MetaStoreCluster
metadata: {name: last}
spec: {replicas: 1, storage: {size: 1Gi}, $production, deletion: {policy: Delete}}
YAML
    eventually "the cluster serves" has_converged last 1
}
step "a cluster with the deletion policy Delete is created" create_last_cluster
[ "$(wc -l <"$audit")" -gt 100 ] || die "the audit log has too few calls by the operator"
rbac_denied_nothing
say "$(wc -l <"$audit") API calls by the operator, none forbidden"
mkdir -p "$work/objects"
count_backups() { find "$work/objects" -name '*.manifest.json' | wc -l; }
# Uninstall only after the audit log check, because Helm removes the operator's RBAC role before its
# Pods have terminated, so their last calls are forbidden. The commands are in the same order as in
# the operator guide.
uninstall() {
    local before
    before=$(count_backups)
    kubectl delete crd -l app.kubernetes.io/part-of=metastore --timeout="${timeout_seconds}s"
    output_is "" kubectl get crd metastoreclusters.metastore.io --ignore-not-found -o name
    helm uninstall metastore-operator --namespace metastore-system
    [ "$(count_backups)" = "$before" ] || die "backups were deleted from the bucket"
}
step "the operator is uninstalled, and the backups remain" uninstall
