#!/usr/bin/env bash
# `make run-kubernetes`: starts a local Kubernetes cluster, installs the operator with Helm, and
# creates a MetaStoreCluster of three members. `make clean-kubernetes` removes it all.
#
#   run-kubernetes.sh up|down
#
#   PROVIDER=kind|nodes   default: kind if Docker works, and otherwise the nodes of tests/e2e/cluster
#   NODE_IMAGE=IMAGE      kind's node image, instead of the one that kind would pull
#   PROFILE=release       optimised binaries, which take much longer to build
#   BIN_DIR=DIR           takes the binaries from DIR, and builds nothing
set -euo pipefail

cd "$(dirname "${BASH_SOURCE[0]}")/../.."
[ "${1:-}" != up ] || .ci/scripts/prerequisites.sh images

SAY_AS=run-kubernetes
source tests/tools/common.sh

# Outside target/, where `cargo clean` would delete it from under a running cluster.
state=${XDG_CACHE_HOME:-$HOME/.cache}/metastore/run-kubernetes
cluster_scripts=$PWD/tests/e2e/cluster
export CLUSTER_DIR=$state/cluster KIND_CLUSTER_NAME=metastore-run
# No command here reads or changes the user's own kubeconfig.
export KUBECONFIG=$state/kubeconfig KUBECACHEDIR=$state/kubectl-cache

check_kind() {
    docker info >/dev/null 2>&1 || die "kind needs Docker, but 'docker info' fails. Try PROVIDER=nodes."
    say "Docker works, so this uses kind. It adds the container $KIND_CLUSTER_NAME-control-plane"
    say "to Docker, with ${NODE_IMAGE:-its node image} and its network."

    kind=$(.ci/scripts/tool.sh kind)
    ! "$kind" get clusters 2>/dev/null | grep -qx "$KIND_CLUSTER_NAME" ||
        die "kind already has a cluster named $KIND_CLUSTER_NAME. Delete it, or try PROVIDER=nodes."
    KUBERNETES_BIN=$(tests/tools/install-kubernetes.sh client)
}

check_nodes() {
    # shellcheck source=tests/e2e/cluster/env.sh
    source "$cluster_scripts/env.sh"
    say "this uses three nodes in Linux namespaces instead of kind, which needs Docker. They need root,"
    say "and change this machine until 'make clean-kubernetes':"
    cat >&2 <<TEXT
  * the network interface and namespace $NETWORK, with routes in $ALL_CIDR
  * the cgroups $NETWORK-node-*, and a loop device for the volumes
  * Kubernetes' processes, with their data in $state
These changes stay: missing Debian packages such as iptables and jq are installed, and on cgroup v2
the controllers that a kubelet needs are enabled.
TEXT

    check_host_for_nodes "Start Docker instead, or install the operator with docs/guides/operator-guide.md."
    KUBERNETES_BIN=$(tests/tools/install-kubernetes.sh nodes)
}

start_kind() {
    "$kind" create cluster --wait 5m ${NODE_IMAGE:+--image "$NODE_IMAGE"}
    "$kind" load image-archive "$state/images.tar"
}

# on_host SCRIPT ARGUMENT…: sudo would drop these variables.
on_host() {
    as_root env CLUSTER_DIR="$CLUSTER_DIR" KUBERNETES_BIN="${KUBERNETES_BIN:-}" NODES=3 \
        IP_FAMILY="${IP_FAMILY:-}" IPV4_PREFIX="${IPV4_PREFIX:-}" "$cluster_scripts/$1" "${@:2}"
}

start_nodes() {
    on_host up.sh "$state/metastore"
    on_host load.sh "$state/images.tar"
    as_root cat "$CLUSTER_DIR/admin.kubeconfig" | install -m 600 /dev/stdin "$KUBECONFIG"
}

create_example() {
    say "installing the operator"
    helm install metastore-operator charts/metastore-operator --namespace metastore-system \
        --create-namespace --wait --timeout 10m >/dev/null

    say "creating three members from examples/kubernetes/cluster.yaml"
    kubectl apply -f examples/kubernetes/cluster.yaml >/dev/null
    kubectl wait --for=condition=Ready metastorecluster/example --timeout=10m >/dev/null
    kubectl get metastoreclusters

    kubectl metastore shell example -- metastorectl put greeting hello >/dev/null
    [ "$(kubectl metastore shell example -- metastorectl get greeting --print-value-only)" = hello ]
    say "wrote the key 'greeting', and read it back"
}

# tests/e2e/quick-start runs the indented lines.
print_banner() {
    cat <<TEXT

MetaStore is running on Kubernetes. Point this shell at the cluster:

  export KUBECONFIG=$(printf %q "$KUBECONFIG")
  export PATH=$(printf %q "$state/bin"):\$PATH

Scale to five members:

  kubectl scale metastorecluster example --replicas=5
  kubectl wait --for=jsonpath='{.status.ready}'=5/5 metastorecluster/example --timeout=10m

Delete the leader's Pod. Another member takes over:

  kubectl delete pod "\$(kubectl get metastorecluster example -o jsonpath='{.status.leader}')-0"
  kubectl metastore shell example -- metastorectl get greeting

Take a backup:

  kubectl apply -f $(printf %q "$PWD/examples/kubernetes/backup-volume.yaml")
  kubectl metastore backup example --store backups --wait

Remove the cluster and its data with 'make clean-kubernetes'.
TEXT
    [ -n "${BIN_DIR:-}" ] || [ "${PROFILE:-dev}" != dev ] ||
        echo "This is an unoptimised build. For measurements, add PROFILE=release."
}

up() {
    local provider=${PROVIDER:-} binaries
    if [ -e "$state/banner" ]; then
        "$state/bin/kubectl" get --raw /readyz --request-timeout=10s >/dev/null 2>&1 ||
            die "the cluster of an earlier run no longer responds. Run 'make clean-kubernetes' first."
        say "the cluster is already running. To rebuild it, run 'make clean-kubernetes' first."
        exec cat "$state/banner"
    fi
    [ ! -e "$state" ] || die "an earlier start did not finish. Run 'make clean-kubernetes' first."

    [ -n "$provider" ] || provider=$(docker info >/dev/null 2>&1 && echo kind || echo nodes)
    [[ $provider =~ ^(kind|nodes)$ ]] || die "PROVIDER is '$provider': set it to kind or nodes"
    "check_$provider"

    [ -n "${BIN_DIR:-}" ] || say "compiling: the first build takes 10 to 30 minutes on two cores"
    binaries=${BIN_DIR:-$(.ci/scripts/binaries.sh)}

    # Copies, so that later builds do not affect the cluster.
    mkdir -p "$state/bin"
    trap '[ $? = 0 ] || say "failed. Look around with KUBECONFIG=$KUBECONFIG, then run: make clean-kubernetes"' EXIT
    echo "$provider" >"$state/provider"
    cp "$binaries/metastore" "$state"
    cp "$binaries"/{kubectl-metastore,metastorectl} "$state/bin"
    ln -s "$KUBERNETES_BIN"/{kubectl,helm} "$state/bin"
    export PATH=$state/bin:$PATH
    BIN_DIR=$binaries QUIET=1 .ci/scripts/images.sh "$state/images.tar"

    say "starting Kubernetes"
    "start_$provider"
    rm "$state/images.tar"

    create_example
    print_banner | tee "$state/banner"
}

down() {
    [ -e "$state" ] || { say "there is no cluster to remove" && return; }

    say "removing the cluster and its data"
    case $(cat "$state/provider" 2>/dev/null) in
    kind) "$(.ci/scripts/tool.sh kind)" delete cluster ;;
    nodes) on_host down.sh ;;
    esac
    rm -rf --one-file-system "$state"
    say "done. Downloaded tools stay in ${state%/*}, and the build in ${CARGO_TARGET_DIR:-target}/"
}

case ${1:-} in
up | down) "$1" ;;
*) die "usage: run-kubernetes.sh up|down" ;;
esac
