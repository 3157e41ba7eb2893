#!/usr/bin/env bash
# `make e2e-kind`: installs the operator on kind as docs/operator-guide.md describes, writes to a cluster, kills its
# leader and reads the data back. Needs Docker and the output of `make images`. On failure, saves logs to target/kind.
set -euo pipefail

cd "$(dirname "${BASH_SOURCE[0]}")/../.."
target=$(realpath "${CARGO_TARGET_DIR:-target}")
kind=$(.ci/scripts/tool.sh kind)
tools=$(tests/kubernetes/install.sh --helm | tail -n 1)
work=$(mktemp -d)
# kubectl finds its plugin in target/debug.
export PATH=$tools:$target/debug:$PATH KUBECONFIG=$work/kubeconfig KIND_CLUSTER_NAME=metastore-$$

finish() {
    local status=$?
    if [ "$status" != 0 ]; then
        kubectl get metastoreclusters,pods,events --all-namespaces --request-timeout=30s || true
        "$kind" export logs "$target/kind" || true
    fi
    "$kind" delete cluster
    rm -rf "$work"
}
trap finish EXIT

eventually() {
    local deadline=$((SECONDS + 300))
    until "$@"; do
        [ "$SECONDS" -lt "$deadline" ] || { echo "kind: timed out: $*" >&2; return 1; }
        sleep 2
    done
}
ctl() { timeout 60 kubectl metastore shell example -- metastorectl "$@"; }
has_value() { [ "$(ctl get --print-value-only "$1")" = "$2" ]; }
is_replaced() { kubectl get pod "$1" -o jsonpath='{.metadata.uid} {.status.containerStatuses[0].ready}' | grep -v "$2" | grep -q true; }

"$kind" create cluster --wait 5m
"$kind" load image-archive "$target/images.tar"
helm install metastore-operator-crds charts/metastore-operator-crds
helm install metastore-operator charts/metastore-operator --namespace metastore-system --create-namespace --wait --timeout 5m
kubectl apply -f examples/kubernetes/cluster.yaml
kubectl wait --for=jsonpath='{.status.ready}'=3/3 metastorecluster/example --timeout=5m
kubectl wait --for=condition=AllMembersReady metastorecluster/example --timeout=5m
eventually ctl put before 1

leader=$(kubectl get metastorecluster example -o jsonpath='{.status.leader}')-0
uid=$(kubectl get pod "$leader" -o jsonpath='{.metadata.uid}')
kubectl delete pod "$leader" --grace-period=0 --force
eventually ctl put after 2
eventually is_replaced "$leader" "$uid"
eventually has_value before 1
eventually has_value after 2
kubectl wait --for=condition=AllMembersReady metastorecluster/example --timeout=5m
echo "kind: passed"
