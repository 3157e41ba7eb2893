# Sourced by run.sh. Three kubeadm nodes in Docker, numbered 1 to 3, their client, and the commands
# of the guide.
# shellcheck shell=bash disable=SC2154 # run.sh sets the variables.

command_timeout=$((600 * ${TIMEOUT_FACTOR:-1}))
# shellcheck disable=SC2034 # For `eventually`.
poll_seconds=2
# These checks are about the machine that runs Docker, or about CoreDNS, which is not installed.
ignored_checks=--ignore-preflight-errors=SystemVerification,Swap,NumCPU,Mem,CoreDNSUnsupportedPlugins,CoreDNSMigration
addresses=()

# --- the guide

# shellcheck source=tests/e2e/pages.sh
source "$here/../pages.sh"

# guide_block LANGUAGE HEADING [STEP]
guide_block() { page_step guides/kubeadm.md "$@"; }

image_settings=$(guide_block yaml "Name the image")
metrics_settings=$(guide_block yaml "Monitor the members" | grep '^    ')
image=$(guide_block sh "Prepare the nodes" | sed -n 's/^image=//p')

# shell NODE COMMANDS: runs COMMANDS in a shell that is prepared as the guide says.
shell() {
    local number etcd=() peers=()
    for number in 1 2 3; do
        etcd+=("https://${addresses[number]}:2379")
        peers+=("cp$number=https://${addresses[number]}:2380")
    done

    on "$1" env node="cp$1" address="${addresses[$1]}" first="${addresses[1]}" image="$image" \
        etcd="$(IFS=, && echo "${etcd[*]}")" peers="$(IFS=, && echo "${peers[*]}")" \
        bash -euc "$(guide_block sh "Define the helpers")"$'\n'"$2"
}

# guide NODE HEADING [STEP…]: runs those steps on the node.
guide() {
    local step commands steps=("${@:3}")
    for step in "${steps[@]:-}"; do
        step "cp$1: $2${step:+, step $step}"
        commands=$(guide_block sh "$2" "$step") || return
        shell "$1" "$commands" || return
    done
}

# guide_everywhere HEADING [STEP…]: on one node after the other.
guide_everywhere() {
    local node
    for node in 1 2 3; do guide "$node" "$@"; done
}

step() { say "$(date +%T) $*"; }

# --- the nodes

# on NODE COMMAND…
on() { docker exec "$cluster-cp$1" timeout "$command_timeout" "${@:2}"; }
# write_file NODE PATH: from the standard input.
write_file() { docker exec --interactive "$cluster-cp$1" tee "$2" >/dev/null; }
# kubectl_on NODE ARGUMENT…: uses the API server of that node.
kubectl_on() {
    on "$1" kubectl --kubeconfig /etc/kubernetes/admin.conf --request-timeout=30s \
        --server "https://${addresses[$1]}:6443" "${@:2}"
}
# tag_image NODE IMAGE NEW_NAME
tag_image() { on "$1" ctr --namespace k8s.io images tag --force "$2" "$3" >/dev/null; }

# The options are those that kind uses. The name `api` resolves to all nodes, in place of a load
# balancer.
start_node() {
    docker run --detach --tty --name "$cluster-cp$1" --hostname "cp$1" \
        --network "$cluster" --network-alias api --init=false --cgroupns=private \
        --privileged --security-opt seccomp=unconfined --security-opt apparmor=unconfined \
        --tmpfs /tmp --tmpfs /run --volume /var --volume /lib/modules:/lib/modules:ro \
        "$NODE_IMAGE" >/dev/null
    addresses[$1]=$(docker inspect --format '{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}' "$cluster-cp$1")
}

prepare_node() {
    local tool loaded
    eventually "cp$1 has booted" on "$1" systemctl is-active multi-user.target
    eventually "containerd runs on cp$1" has_image "$1" /kube-scheduler:

    docker exec --interactive "$cluster-cp$1" ctr --namespace k8s.io images import - <"$work/images.tar" >/dev/null
    loaded=$(has_image "$1" /metastore:)
    tag_image "$1" "$loaded" "$image"

    for tool in metastorectl metastoreutl; do
        docker cp --follow-link "$BIN_DIR/$tool" "$cluster-cp$1:/usr/local/bin/$tool"
    done
    on "$1" metastorectl version >/dev/null ||
        die "the binaries do not run on $NODE_IMAGE: set BIN_DIR to those of 'make dist'"

    # A node is not ready without a network plugin, although no Pod of this suite uses one.
    on "$1" mkdir -p /etc/cni/net.d
    write_file "$1" /etc/cni/net.d/10-unused.conflist <<'JSON'
{"cniVersion": "0.3.1", "name": "unused",
 "plugins": [{"type": "ptp", "ipam": {"type": "host-local", "subnet": "10.244.0.0/24"}}]}
JSON
}
has_image() { on "$1" ctr --namespace k8s.io images list --quiet | grep -F "$2"; }

# create_cluster etcd|metastore
create_cluster() {
    local node version
    remove_cluster
    step "creating a cluster on $1"
    docker network create "$cluster" >/dev/null
    for node in 1 2 3; do start_node "$node"; done
    for node in 1 2 3; do prepare_node "$node"; done

    version=$(on 1 kubeadm version --output short)
    write_file 1 /opt/init.yaml <<YAML
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
kubernetesVersion: $version
controlPlaneEndpoint: api:6443
$([ "$1" = etcd ] || printf '%s\n' "$image_settings" "$metrics_settings")
---
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
cgroupRoot: /kubelet
failSwapOn: false
imageGCHighThresholdPercent: 100
evictionHard: {nodefs.available: 0%, nodefs.inodesFree: 0%, imagefs.available: 0%}
YAML
    on 1 kubeadm init --config /opt/init.yaml --skip-phases=addon,show-join-command "$ignored_checks"

    start_client
    join_node 2
    join_node 3
    check_cluster "$1"
}

# use_cluster etcd|metastore: creates a cluster, unless the previous part has left one of that kind.
use_cluster() { runs_store 1 "$1" &>/dev/null || create_cluster "$1"; }

join_node() {
    local key command
    step "cp$1: kubeadm join"
    key=$(on 1 kubeadm init phase upload-certs --upload-certs | tail -n 1)
    command=$(on 1 kubeadm token create --print-join-command --certificate-key "$key")
    on "$1" sh -c "$command $ignored_checks"
}

# edit_configuration SED_ARGUMENT…: edits the ClusterConfiguration in kubeadm's ConfigMap.
edit_configuration() {
    configuration | sed "$@" | write_file 1 /opt/ClusterConfiguration
    kubectl_on 1 -n kube-system create configmap kubeadm-config --from-file /opt/ClusterConfiguration \
        --dry-run=client -o yaml | write_file 1 /opt/configmap.yaml
    kubectl_on 1 replace -f /opt/configmap.yaml
}
configuration() { kubectl_on 1 -n kube-system get configmap kubeadm-config -o 'jsonpath={.data.ClusterConfiguration}'; }

save_logs() {
    local node
    rm -rf "$1" && mkdir -p "$1"
    client_log >"$1/client.log" 2>&1 || true
    for node in 1 2 3; do
        docker cp "$cluster-cp$node:/var/log/pods" "$1/cp$node" || true
        on "$node" journalctl --no-pager >"$1/cp$node.journal" || true
    done
    say "failed; the logs are in $1"
}

remove_cluster() {
    docker rm --force --volumes "$cluster"-{cp1,cp2,cp3,client} &>/dev/null || true
    docker network rm "$cluster" &>/dev/null || true
}

# --- the client

start_client() {
    checked_writes=1
    allow_downtime
    on 1 sed -n 's/.*client-\(certificate\|key\)-data: //p' /etc/kubernetes/super-admin.conf |
        base64 --decode >"$work/admin.pem"
    docker create --name "$cluster-client" --network "$cluster" --entrypoint /client.sh \
        "$NODE_IMAGE" "${addresses[@]}" >/dev/null
    docker cp "$work/admin.pem" "$cluster-client:/"
    docker cp "$here/client.sh" "$cluster-client:/"
    docker start "$cluster-client" >/dev/null
}
client_log() { docker logs "$cluster-client"; }
write_count() { client_log | awk -v address="${addresses[$1]}" '$2 == "acknowledged" && $4 == address' | wc -l; }

# After forbid_downtime, check_writes fails if all API servers were unavailable for too long. The
# limit allows for a leader election, and for the ten seconds after which the client gives up.
forbid_downtime() { max_pause=$((20 * ${TIMEOUT_FACTOR:-1})); }
allow_downtime() { max_pause=; }

# check_writes NODE…: these API servers accept writes, and have every acknowledged one. No API
# server has ever missed one.
check_writes() {
    local node count lost pause
    for node in "$@"; do
        count=$(write_count "$node")
        eventually "the API server on cp$node acknowledges a write" output_is_not "$count" write_count "$node"
    done

    client_log >"$work/client.log"
    ! grep missing "$work/client.log" || die "an API server has served stale or empty data"

    awk '{ print "configmap/" $3 }' "$work/client.log" | sort >"$work/acknowledged"
    for node in "$@"; do
        eventually "the API server on cp$node lists the writes" list_writes "$node"
        lost=$(comm -23 "$work/acknowledged" "$work/present")
        [ -z "$lost" ] || die "the API server on cp$node lacks acknowledged writes: $lost"
    done

    pause=$(longest_pause)
    step "none of $(wc -l <"$work/acknowledged") writes is lost; longest pause since the last check: $pause s"
    ((pause <= ${max_pause:-pause})) || die "no API server accepted a write for $pause s"
    checked_writes=$(wc -l <"$work/acknowledged")
}
list_writes() { kubectl_on "$1" get configmaps -o name | sort >"$work/present"; }
longest_pause() {
    awk -v from="$checked_writes" 'NR > from && $1 - last > max { max = $1 - last }
        { last = $1 } END { print max + 0 }' "$work/client.log"
}

# runs_store NODE etcd|metastore: whether that program serves kubeadm's metrics port.
runs_store() {
    local metrics store=etcd
    metrics=$(on "$1" curl --silent --show-error --fail --max-time 10 http://127.0.0.1:2381/metrics) || return
    [[ $metrics != *$'\n'metastore_* ]] || store=metastore
    [ "$store" = "$2" ] || { say "cp$1 runs $store" && return 1; }
}

# members: prints each member's name, URLs, and whether it is a learner.
members() { shell 1 'ctl 127.0.0.1:2379 member list' | cut -d, -f3- | tr -d ' ' | sort; }
# expected_members NODE…
expected_members() {
    local node
    for node in "$@"; do echo "cp$node,https://${addresses[node]}:2380,https://${addresses[node]}:2379,false"; done
}

# check_cluster etcd|metastore: this is an ordinary kubeadm cluster on that store, with every write.
check_cluster() {
    local node
    for node in 1 2 3; do
        eventually "cp$node runs $1" runs_store "$node" "$1"
        output_is "$(printf '%s.yaml\n' etcd kube-{apiserver,controller-manager,scheduler})" \
            on "$node" ls /etc/kubernetes/manifests
    done
    eventually "the members have kubeadm's URLs" output_is "$(expected_members 1 2 3)" members
    check_writes 1 2 3
}
