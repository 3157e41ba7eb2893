# Sourced by part.sh: the functions that several parts use.
# shellcheck shell=bash disable=SC2034,SC2154 # It shares variables with part.sh and the parts.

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

# step_under_load POD NAME COMMAND…: runs a step and logs its time span, so that check-history can
# report the downtime during that step. POD is the name of the client Pod that start_clients
# created.
step_under_load() {
    local pod=$1 name=$2 begin
    shift
    begin=$(now)
    step "$@"
    echo "$begin $(now) $name" >>"$work/$pod.phases"
}

# Matches authorization decisions, not status 403: admission also returns 403, such as for a denied
# volume expansion.
rbac_denied_nothing() {
    grep --max-count=3 '"authorization.k8s.io/decision":"forbid"' "$audit" >&2 || return 0
    say "the chart's role lacks a permission"
    return 1
}

# field KIND NAME JSONPATH: prints a field of a Kubernetes object.
field() { kubectl get "$1" "$2" -o jsonpath="$3"; }
# in_shell CLUSTER COMMAND…: runs COMMAND with the cluster's endpoints and credentials.
in_shell() { kubectl metastore shell "$1" -- "${@:2}"; }
# value CLUSTER KEY: prints the value of a key.
value() { in_shell "$1" metastorectl get --print-value-only "$2"; }
# restrict_namespace NAME: admits only restricted Pods with limits, and denies connections that no
# policy allows.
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
# A cluster's spec in production: limits and client certificates, on top of the defaults.
production='"pods": {"resources": '$resources'}, "tls": {"client": {"clientAuth": true}}'
# The settings of a cluster without client TLS and authentication.
open='"auth": {"enabled": false}, "tls": {"client": {"mode": "Disabled"}}'
# create_pod NAME CONTAINER [SPEC]: a Pod that the namespace admits, with extra container and spec
# fields.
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
# apply_example FILE [FIELDS]: applies an example, with the production settings and further fields.
apply_example() {
    kubectl patch --local -f "$root/examples/kubernetes/$1" --type=merge -p "{\"spec\": {$production${2:+, $2}}}" -o yaml | kubectl apply -f -
}

members() { field msc "$1" '{.status.members[*].name}'; }
condition() { field msc "$1" "{.status.conditions[?(@.type==\"$2\")].status}"; }
# condition_is KIND NAME TYPE "STATUS REASON"
condition_is() {
    kubectl get "$1" "$2" -o json | jq -e --arg type "$3" --arg expected "$4" '
        .status.conditions[] | select(.type == $type) | debug | "\(.status) \(.reason)" == $expected'
}

# has_converged CLUSTER N: whether the cluster has N ready, up-to-date members, according to both
# the operator and the kubelets.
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
# incarnation POD: prints a value that changes whenever the Pod is recreated or its container
# restarts.
incarnation() { kubectl get pod "$1" -o jsonpath='{.metadata.uid} {.status.containerStatuses[0].restartCount}'; }
# wait_for_restart CLUSTER N POD INCARNATION
wait_for_restart() { eventually "$3 has restarted" output_is_not "$4" incarnation "$3" && eventually "$1 has recovered" has_converged "$1" "$2"; }
node_of() { local node; node=$(field pod "$1" '{.spec.nodeName}') && echo "${node#node-}"; }
# signal SIGNAL POD: signals the container's process directly, like the OOM killer.
signal() {
    local id
    id=$(field pod "$2" '{.status.containerStatuses[0].containerID}')
    in_node "$(node_of "$2")" ctr -n k8s.io task kill --signal "$1" "${id#containerd://}"
}
leader() { field msc "$1" '{.status.leader}'; }
volume_directory() { echo "$CLUSTER_DIR/volumes/$(field pvc "$1" '{.spec.volumeName}')"; }
operator_leader() { kubectl get lease -n metastore-system metastore-operator -o jsonpath='{.spec.holderIdentity}'; }
kill_operator() { { kubectl delete pod -n metastore-system --grace-period=0 --force "$(operator_leader)" || true; } >/dev/null 2>&1; }
# disconnect_node N
disconnect_node() { set_node_link "$1" down; }
# reconnect_node N: reconnects node N, and waits for the node and for its kube-proxy, whose watches
# can back off for a minute after the node is ready.
reconnect_node() {
    local ip port
    set_node_link "$1" up
    eventually "the node is back" output_is True field node "node-$1" '{.status.conditions[?(@.type=="Ready")].status}'
    read -r ip port <<<"$(kubectl expose -n metastore-system deployment/metastore-operator --name probe -o jsonpath='{.spec.clusterIP} {.spec.ports[0].port}')"
    eventually "the node reaches a new Service" in_node "$1" curl --silent --show-error --noproxy '*' --max-time 2 "http://$(host_port "$ip" "$port")"
    kubectl delete -n metastore-system service probe
}
follower() { field msc "$1" '{.status.members[?(@.role=="Follower")].name}' | cut -d' ' -f1; }
# pod_address POD PORT
pod_address() { host_port "$(field pod "$1" '{.status.podIP}')" "$2"; }
# kill_member leader|follower: kills a member of `example`, and waits until it is back.
kill_member() {
    local pod before
    pod=$("$1" example)-0
    before=$(incarnation "$pod")
    signal SIGKILL "$pod" && wait_for_restart example 3 "$pod" "$before"
}
# fill CLUSTER KEY: writes large values until the store is full. KEY may contain $number.
fill() {
    in_shell "$1" sh -c 'value=$(head -c 600000 /dev/urandom | base64 -w0)
        for number in $(seq 200); do
            output=$(echo "$value" | metastorectl put "'"$2"'" 2>&1) && continue
            case $output in *"database space exceeded"*) exit 0 ;; esac
        done
        echo "the store is not full: $output"; exit 1'
}
# is_archived CLUSTER REVISION
is_archived() { [ "$(field msc "$1" '{.status.history.revision}')" -ge "$2" ]; }
has_disarm_event() { kubectl get events.events.k8s.io -o json | jq -e --arg name "$1" 'any(.items[]; .reason == "Disarm" and .regarding.name == $name)'; }
# create_volume_store NAME: a backup store on a new PVC.
create_volume_store() {
    kubectl apply -f - <<YAML
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: $1}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
apiVersion: metastore.io/v1alpha1
kind: MetaStoreBackupStore
metadata: {name: $1}
spec: {pvc: {claimName: $1}}
YAML
}
# The serial number of the certificate that a member presents.
certificate_serial() {
    # The handshake may fail without a client certificate, but the server has sent its certificate
    # by then.
    { openssl s_client -connect "$(pod_address "$1" 2379)" </dev/null 2>/dev/null || true; } | openssl x509 -noout -serial
}
# A local S3 server with the bucket `backups`, and a certificate from a private CA.
s3_address=$(host_port "$HOST_IP" 17070)
start_object_store() {
    local stores
    stores=$(tests/tools/install-stores.sh versitygw | tail -n 1)
    mkdir -p "$work/objects/backups"
    ensure_certificate s3-ca s3 /CN=s3 "IP:$HOST_IP"
    ROOT_ACCESS_KEY=access ROOT_SECRET_KEY=secret-secret "$stores/versitygw" --port "$s3_address" \
        --cert "$PKI/s3.crt" --key "$PKI/s3.key" posix "$work/objects" >>"$work/s3.log" 2>&1 &
    object_store_pid=$!
}
# create_bucket_store NAME: an encrypted backup store under the prefix NAME of that bucket.
create_bucket_store() {
    kubectl apply -f - <<YAML
apiVersion: v1
kind: Secret
metadata: {name: s3}
stringData: {AWS_ACCESS_KEY_ID: access, AWS_SECRET_ACCESS_KEY: secret-secret}
---
apiVersion: v1
kind: Secret
metadata: {name: s3-ca}
data: {ca.crt: $(base64 -w0 "$PKI/s3-ca.crt")}
---
apiVersion: v1
kind: Secret
metadata: {name: backup-key}
stringData: {age.key: AGE-SECRET-KEY-1DAHXC7FQVEHHYGR5DPJJQAR9WD68XGR0VCSX6ET5V9EHGMMJV5SSEPUJFF}
---
apiVersion: metastore.io/v1alpha1
kind: MetaStoreBackupStore
metadata: {name: $1}
spec:
  s3:
    bucket: backups
    prefix: $1
    endpoint: "https://$s3_address"
    credentialsSecretRef: {name: s3}
    caSecretRef: {name: s3-ca}
  encryptionKeyRef: {name: backup-key}
YAML
}

# --- the cluster `example`
# create_example: three members on three nodes, with the production settings and the key `greeting`.
create_example() {
    local nodes
    apply_example cluster.yaml
    eventually "three members serve" has_converged example 3
    eventually "the cluster is ready" output_is True condition example Ready
    kubectl get metastoreclusters
    output_is 3/3 field msc example '{.status.ready}'

    nodes=$(kubectl get pods -l metastore.io/cluster=example -o jsonpath='{.items[*].spec.nodeName}' | tr ' ' '\n' | sort -u | wc -l)
    [ "$nodes" = 3 ] || die "the members are on $nodes nodes instead of three"

    in_shell example metastorectl put greeting hello
    output_is hello value example greeting
}

# --- continuous client load
# start_clients POD CLUSTER-URL: starts a client Pod named POD, which records its operations. It
# uses the cluster's client certificate and root password, if they exist. It runs on node 3, which
# stays up while the clients run.
start_clients() {
    local pod=$1 url=$2 cluster=${2#*//} flags=
    cluster=${cluster%:*}
    [[ $url != https://* ]] || flags="-cacert=/tls/ca.crt, -cert=/tls/tls.crt, -key=/tls/tls.key,"
    ! output_is true field msc "$cluster" '{.status.access.authEnabled}' || flags+=" -user=root, -password=/root-user/password,"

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
    ln "$CLUSTER_DIR/node-3/var/lib/kubelet/pods/$(field pod "$pod" '{.metadata.uid}')/volumes/kubernetes.io~empty-dir/record/history.jsonl" "$CLUSTER_DIR/$pod.jsonl"
}
clients_are_ready() { kubectl logs "$1" | grep READY; }
# stop_clients POD: the clients do a final write and wait for its watch event, then their history is
# checked.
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
# show_verdict POD: with one write, because other parts may be writing, too.
show_verdict() {
    local verdict
    verdict=$(cat "$work/$1.verdict")
    say "$verdict"
    [ -z "${REPORT:-}" ] || printf '## %s\n%s\n' "$1" "$verdict" >>"$REPORT"
}
