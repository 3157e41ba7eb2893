# kubeadm creates a three-node etcd, which is then live-migrated to MetaStore with the commands and
# the manifest from docs/guides/kubeadm.md. They assume IPv4.
# shellcheck shell=bash disable=SC2154 # part.sh sets the variables.

# shellcheck source=tests/e2e/pages.sh
source "$here/../pages.sh"

# urls PORT [names]: prints the nodes' URLs, comma-separated. With `names`, each is prefixed with
# `node-N=`.
urls() { for node in 1 2 3; do echo "${2:+node-$node=}https://$(host_port "$(node_ip "$node")" "$1")"; done | paste --serial --delimiters=,; }
pod_is_ready() { kubectl -n kube-system wait --for=condition=Ready "pod/$1" --timeout=5s; }

create_kubeadm_etcd() {
    local node pki
    "$cluster_scripts/image.sh" localhost/etcd:3.7.0-test "$ETCD_TOOLS/etcd"
    for node in 1 2 3; do
        cat >"$work/kubeadm.yaml" <<YAML
apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
localAPIEndpoint: {advertiseAddress: "$(node_ip "$node")"}
nodeRegistration: {name: node-$node}
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
kubernetesVersion: $(kubectl version -o json | jq -r .serverVersion.gitVersion)
etcd:
  local:
    imageRepository: localhost
    imageTag: 3.7.0-test
    extraArgs: [{name: initial-cluster, value: "$(urls 2380 names)"}]
YAML
        # All nodes share one CA.
        pki=$CLUSTER_DIR/node-$node/kubernetes/pki/etcd
        mkdir -p "$pki"
        [ "$node" = 1 ] || cp "$CLUSTER_DIR"/node-1/kubernetes/pki/etcd/ca.* "$pki"
        in_node "$node" kubeadm init phase certs all --config "$work/kubeadm.yaml"
        in_node "$node" kubeadm init phase etcd local --config "$work/kubeadm.yaml"
    done
    wait_for_all_members
}
# can_write NODE: writes a key, using the same endpoint and certificate as the node's
# kube-apiserver.
can_write() {
    local pki=/etc/kubernetes/pki
    in_node "$1" "$ETCD_TOOLS/etcdctl" --endpoints https://127.0.0.1:2379 --cacert $pki/etcd/ca.crt \
        --cert $pki/apiserver-etcd-client.crt --key $pki/apiserver-etcd-client.key put "node-$1" serves
}
wait_for_all_members() { for node in 1 2 3; do eventually "the member on node $node accepts writes" can_write "$node"; done; }
step "kubeadm creates an etcd on three nodes" create_kubeadm_etcd

# write_manifest NODE INITIAL_CLUSTER_STATE INITIAL_CLUSTER: writes MetaStore's static Pod manifest.
write_manifest() {
    in_node "$1" env node="node-$1" address="$(node_ip "$1")" image=metastore:0.1.0 state="$2" members="$3" etcd="$(urls 2379)" \
        bash -euc "$(page_block guides/kubeadm.md manifests/metastore.yaml)"
}
ctl() { kubectl -n kube-system exec metastore-node-1 -- metastorectl "$@"; }
start_mirror() {
    local node members
    members=node-1=https://$(host_port "$(node_ip 1)" 12380)
    write_manifest 1 new "$members"
    for node in 2 3; do
        eventually "member $((node - 1)) is ready" pod_is_ready "metastore-node-$((node - 1))"
        # As with etcd, adding a member fails until the previous one has been connected for a few
        # seconds.
        eventually "member $node is added" ctl member add "node-$node" --peer-urls="https://$(host_port "$(node_ip "$node")" 12380)"
        members+=,node-$node=https://$(host_port "$(node_ip "$node")" 12380)
        write_manifest "$node" existing "$members"
    done
    eventually "member 3 is ready" pod_is_ready metastore-node-3
}
step "three static Pods mirror etcd" start_mirror

move_client_address() {
    local node
    for node in 1 2 3; do
        in_node "$node" bash -euc "$(page_block guides/kubeadm.md 127.0.0.1:2379,)"
        eventually "etcd releases the address" is_listening "$node" metastore
        eventually "etcd of node $node is back" pod_is_ready "etcd-node-$node"
    done
    wait_for_all_members
}
# is_listening NODE BINARY: checks that BINARY is listening on the address that kube-apiserver uses
# for its store.
is_listening() { in_node "$1" ss -Hltnp 'src 127.0.0.1:2379' | grep "\"$2\""; }
step "MetaStore binds etcd's client address" move_client_address

cut_over() {
    local node
    eventually "the cutover checks pass" ctl cutover --dry-run
    ctl cutover
    for node in 1 2 3; do in_node "$node" rm /etc/kubernetes/manifests/etcd.yaml; done
    eventually "etcd is gone" eval '! kubectl -n kube-system get pods -o name | grep etcd-'
    wait_for_all_members
    ctl endpoint status --cluster -w table
}
step "MetaStore cuts over" cut_over
