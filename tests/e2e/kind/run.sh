#!/usr/bin/env bash
# Installs the operator from the files of `make dist` on kind, writes to a cluster, kills its leader
# and reads the data back. Needs Docker. On failure, saves logs to target/kind.
#
#   ARGUMENTS=charts|manifest   what to install (default: charts)
#   PROVIDER=nodes              uses the nodes of ../cluster instead of kind, and needs root
#   NODE_IMAGE=IMAGE            kind's node image, instead of the one that kind would pull
#   REGISTRY                    as for `make dist`; only on kind
set -euo pipefail

source "$(dirname "${BASH_SOURCE[0]}")/../suite.sh"
case ${PROVIDER:=kind} in
kind)
    docker info >/dev/null 2>&1 || die "kind needs Docker, but 'docker info' fails. Try PROVIDER=nodes."
    kind=$(.ci/scripts/tool.sh kind)
    ;;
nodes)
    CLUSTER_DIR=$(mktemp --dry-run "${XDG_CACHE_HOME:-$HOME/.cache}/metastore/release-test-XXXXXX")
    export CLUSTER_DIR
    ;;
*) die "PROVIDER is '$PROVIDER': set it to kind or nodes" ;;
esac

target=$(realpath "${CARGO_TARGET_DIR:-target}")
version=$(sed -n 's/^version = "\(.*\)"$/\1/p' Cargo.toml | head -n 1)
tools=$(tests/tools/install-kubernetes.sh client)
work=$(mktemp -d)
# kubectl finds its plugin in the unpacked tarball.
export PATH=$tools:$work/bin:$PATH KUBECONFIG=$work/kubeconfig KIND_CLUSTER_NAME=metastore-$$

finish() {
    local status=$?
    if [ "$status" != 0 ]; then
        kubectl get metastoreclusters,pods,events --all-namespaces --request-timeout=30s || true
        [ "$PROVIDER" != kind ] || "$kind" export logs "$target/kind" || true
    fi
    if [ "$PROVIDER" = kind ]; then "$kind" delete cluster; else tests/e2e/cluster/down.sh; fi
    rm -rf "$work"
}
trap finish EXIT

ctl() { timeout 60 kubectl metastore shell example -- metastorectl "$@"; }
is_pod_recreated_and_ready() { kubectl get pod "$1" -o jsonpath='{.metadata.uid} {.status.containerStatuses[0].ready}' | grep -v "$2" | grep -q true; }

start_kind() {
    local image
    "$kind" create cluster --wait 5m ${NODE_IMAGE:+--image "$NODE_IMAGE"}
    docker load --input "$target"/dist/*-images.tar
    for image in metastore{,-operator}:"$version"; do
        docker tag "$image" "${REGISTRY:+$REGISTRY/}$image"
        "$kind" load docker-image "${REGISTRY:+$REGISTRY/}$image"
    done
}

start_nodes() {
    NODES=3 tests/e2e/cluster/up.sh "$work/bin/metastore"
    tests/e2e/cluster/load.sh "$target"/dist/*-images.tar
    cp "$CLUSTER_DIR/admin.kubeconfig" "$KUBECONFIG"
}

tar --extract --file "$target"/dist/*-linux-*.tar.gz --strip-components 1 --directory "$work"
"start_$PROVIDER"
case ${1:-charts} in
charts)
    helm install metastore-operator "$target/dist/metastore-operator-$version.tgz" \
        --namespace metastore-system --create-namespace
    ;;
manifest)
    kubectl apply --server-side -f "$target/dist/metastore-operator-$version.yaml"
    ;;
*) echo "usage: run.sh [charts|manifest]" >&2; exit 1 ;;
esac
kubectl rollout status deployment/metastore-operator --namespace metastore-system --timeout=5m
kubectl apply -f examples/kubernetes/cluster.yaml
kubectl wait --for=jsonpath='{.status.ready}'=3/3 metastorecluster/example --timeout=5m
kubectl wait --for=condition=AllMembersReady metastorecluster/example --timeout=5m
eventually "a key is written" ctl put before 1

leader=$(kubectl get metastorecluster example -o jsonpath='{.status.leader}')-0
uid=$(kubectl get pod "$leader" -o jsonpath='{.metadata.uid}')
kubectl delete pod "$leader" --grace-period=0 --force
eventually "a new leader accepts writes" ctl put after 2
eventually "the Pod is back" is_pod_recreated_and_ready "$leader" "$uid"
eventually "the first key is read" output_is 1 ctl get --print-value-only before
eventually "the second key is read" output_is 2 ctl get --print-value-only after
kubectl wait --for=condition=AllMembersReady metastorecluster/example --timeout=5m
say "passed with PROVIDER=$PROVIDER"
