# Real applications share one cluster with mutual TLS and authentication: two kube-apiservers,
# Patroni and CoreDNS, from the manifests in examples/. Patroni comes from a running etcd by live
# migration. The namespace also denies all egress. The manifests assume IPv4.
# shellcheck shell=bash disable=SC2154 # part.sh sets the variables.

# shellcheck source=tests/e2e/pages.sh
source "$here/../pages.sh"

examples=$root/examples/kubernetes
tenants=(tenant-a tenant-b)
applications=(patroni coredns "${tenants[@]}")
# The longest time for which an application may fail its probe. It is the TTL of Patroni's lock.
max_pause_seconds=$((30 * ${TIMEOUT_FACTOR:-1}))
patroni_files=$("$root/tests/tools/install-patroni.sh")
psql=$(printf '%s\n' /usr/lib/postgresql/*/bin/psql | tail -n 1)

# build_image EXAMPLE FILE…: builds the image that an example names, from local files.
build_image() { "$cluster_scripts/image.sh" "$(sed -n 's/^ *image: //p' "$examples/$1")" "${@:2}"; }
build_images() {
    local files
    mapfile -t files <<<"$patroni_files"
    build_image patroni.yaml "${files[@]}"
    build_image kube-apiserver.yaml "$KUBERNETES_BIN/kube-apiserver"
    build_image coredns.yaml "$KUBERNETES_BIN/coredns"
    "$cluster_scripts/image.sh" localhost/etcd:3.7.0-test "$ETCD_TOOLS"/etcd{,ctl}
}
step "the nodes load the applications' images" build_images

# The second file is for the applications' own traffic.
restrict_egress() {
    kubectl apply -f "$examples/egress.yaml" -f - <<'YAML'
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: applications}
spec:
  podSelector: {matchExpressions: [{key: app, operator: Exists}]}
  policyTypes: [Ingress, Egress]
  ingress: [{}]
  egress: [{to: [{podSelector: {matchExpressions: [{key: app, operator: In, values: [etcd, patroni]}]}}]}]
YAML
    create_pod egress-probe "image: \"localhost/clients:0.1.0-test\",
      command: [sh, -c, \"while nc -w 2 $HOST_IP ${API_URL##*:} </dev/null; do sleep 1; done\"]"
    eventually "a Pod cannot reach the API server" output_is Succeeded field pod egress-probe '{.status.phase}'
    kubectl delete pod egress-probe
}
step "the namespace denies other egress" restrict_egress

# --- probes
# Each succeeds only if its application can use the store. They run on a node, to reach Services.
service_ip() { field service "$1" '{.spec.clusterIP}'; }
# sql POD_IP STATEMENT
sql() { PGPASSWORD=postgres PGCONNECT_TIMEOUT=10 timeout 20 "$psql" -h "$1" -U postgres -Atc "$2"; }
probe_patroni() { sql "$1" 'insert into probes values (now())'; }
probe_coredns() { in_node 3 timeout 3 busybox nslookup -type=a www.example.org "$1" | grep 192.0.2.1; }
# The API server answers a list from its cache, which only its watch fills.
probe_tenant() {
    local value=$EPOCHREALTIME url=https://$1/api/v1/namespaces/default/configmaps
    local curl=(in_node 3 curl -fsS --insecure --max-time 10 -H "Authorization: Bearer token")
    "${curl[@]}" -X PATCH -H 'Content-Type: application/apply-patch+yaml' "$url/probe?fieldManager=probe" \
        -d '{"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "probe"}, "data": {"value": "'"$value"'"}}' &&
        "${curl[@]}" "$url" | grep "$value"
}
# start_probe APPLICATION ADDRESS: records the time of each success.
start_probe() {
    while true; do
        ! "probe_${1%-?}" "$2" >"$work/$1.last-probe" 2>&1 || echo "$EPOCHSECONDS" >>"$work/$1.probes"
        sleep 1
    done &
}
# has_worked_since APPLICATION TIME
has_worked_since() { cat "$work/$1.last-probe" && [ "$(tail -n 1 "$work/$1.probes")" -gt "$2" ]; }
longest_pause() { awk 'NR > 1 && $1 - last > max { max = $1 - last } { last = $1 } END { print max + 0 }' "$work/$1.probes"; }

# Changes if Patroni loses its lock, or if PostgreSQL restarts or changes its role.
patroni_state() {
    local pod
    for pod in patroni-0 patroni-1; do
        sql "$(field pod "$pod" '{.status.podIP}')" \
            'select pg_is_in_recovery(), pg_postmaster_start_time(), timeline_id from pg_control_checkpoint()'
    done
    "${1:-as_root_user}" get /service/patroni/leader -w json | jq -ec '.kvs[0] | [.create_revision, .value]'
}
as_root_user() { in_shell secure metastorectl "$@"; }
pods_of() { kubectl get pods -l "app=$1" -o jsonpath='{range .items[*]}{.metadata.uid} {.status.containerStatuses[0].restartCount} {end}'; }
has_restarted_unplanned() { ! output_is "$(cat "$work/$1.pods")" pods_of "$1"; }

# keep_working APPLICATION…
keep_working() {
    local application since=$EPOCHSECONDS pause
    for application in "$@"; do
        eventually "$application works" has_worked_since "$application" "$since"
        pause=$(longest_pause "$application")
        [ "$pause" -le "$max_pause_seconds" ] || die "$application did not work for $pause s"
        if has_restarted_unplanned "$application"; then die "$application has restarted"; fi
    done
    output_is "$(cat "$work/patroni.state")" patroni_state
}
# survive NAME COMMAND…
survive() { step "$@" && step "the applications have kept working" keep_working "${applications[@]}"; }

# --- Patroni on etcd
# etcd and the cluster must trust the same CA, so etcd borrows the certificates of the cluster,
# whose first member may not reach etcd yet.
prepare_cluster() {
    kubectl create secret generic etcd-root --from-literal=password=root-password
    kubectl patch --local -f "$examples/secure-cluster.yaml" --type=merge -o yaml -p "
spec:
  replicas: 3
  pods: {resources: $resources}
  config: {compaction: {retention: 1m}}
  auth: {enabled: true, rootSecretRef: {name: etcd-root}}
  tls:
    client: {mode: Required, altNames: [etcd, etcd-0.etcd-headless, etcd-1.etcd-headless, etcd-2.etcd-headless]}
    issuer: {operatorCA: {rotationPause: 90s}}
  bootstrap:
    mirror:
      endpoints: [https://etcd-0.etcd-headless:2379, https://etcd-1.etcd-headless:2379, https://etcd-2.etcd-headless:2379]
      tlsSecretRef: {name: secure-client-tls}" | kubectl apply -f -
}
etcdctl() {
    kubectl exec etcd-0 -- etcdctl --endpoints=https://localhost:2379 --cacert=/tls/ca.crt --cert=/tls/tls.crt \
        --key=/tls/tls.key --command-timeout=30s --dial-timeout=30s --user=root:root-password "$@"
}
start_etcd() {
    local peer=etcd-headless:2380
    prepare_cluster
    kubectl apply -f - <<YAML
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: etcd}
spec:
  replicas: 3
  serviceName: etcd-headless
  podManagementPolicy: Parallel
  selector: {matchLabels: {app: etcd}}
  volumeClaimTemplates: [{metadata: {name: data}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}]
  template:
    metadata: {labels: {app: etcd}}
    spec:
      enableServiceLinks: false
      securityContext: {runAsNonRoot: true, runAsUser: 65532, fsGroup: 65532, seccompProfile: {type: RuntimeDefault}}
      volumes: [{name: tls, secret: {secretName: secure-server-tls}}]
      containers:
      - name: etcd
        image: localhost/etcd:3.7.0-test
        env: [{name: NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}]
        args:
        - --name=\$(NAME)
        - --data-dir=/data/etcd
        - --listen-client-urls=https://0.0.0.0:2379
        - --advertise-client-urls=https://\$(NAME).etcd-headless:2379
        - --listen-peer-urls=http://0.0.0.0:2380
        - --initial-advertise-peer-urls=http://\$(NAME).$peer
        - --initial-cluster=etcd-0=http://etcd-0.$peer,etcd-1=http://etcd-1.$peer,etcd-2=http://etcd-2.$peer
        - --listen-metrics-urls=http://0.0.0.0:2381
        - --client-cert-auth
        - --trusted-ca-file=/tls/ca.crt
        - --cert-file=/tls/tls.crt
        - --key-file=/tls/tls.key
        readinessProbe: {httpGet: {port: 2381, path: /readyz}, periodSeconds: 3, timeoutSeconds: 5}
        volumeMounts: [{name: data, mountPath: /data}, {name: tls, mountPath: /tls}]
        resources: $resources
        securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
---
{apiVersion: v1, kind: Service, metadata: {name: etcd}, spec: {selector: {app: etcd}, ports: [{port: 2379}]}}
---
{apiVersion: v1, kind: Service, metadata: {name: etcd-headless},
 spec: {selector: {app: etcd}, clusterIP: None, publishNotReadyAddresses: true}}
YAML
    kubectl rollout status statefulset/etcd --timeout="${timeout_seconds}s"

    etcdctl user add root:root-password
    etcdctl user grant-role root root
    etcdctl user add patroni:patroni-password
    etcdctl role add patroni
    etcdctl role grant-permission patroni readwrite --prefix /service/patroni/
    etcdctl user grant-role patroni patroni
    etcdctl auth enable
}
step "etcd has three members, mutual TLS and users" start_etcd

start_patroni() {
    kubectl create secret generic postgres --from-literal=password=postgres
    kubectl create secret generic patroni-user --from-literal=password=patroni-password
    # Patroni keeps the address of etcd's Service.
    sed '/name: PATRONI_ETCD3_HOST/ { n; N; s/valueFrom:.*/value: etcd/ }' "$examples/patroni.yaml" | kubectl apply -f -
    kubectl rollout status statefulset/patroni --timeout="${timeout_seconds}s"

    sql "$(field pod patroni-0 '{.status.podIP}')" 'create table probes (time timestamptz)'
    patroni_state etcdctl >"$work/patroni.state"
    pods_of patroni >"$work/patroni.pods"
}
step "Patroni runs a primary and a replica on etcd" start_patroni
start_probe patroni "$(field pod patroni-0 '{.status.podIP}')"

# --- the live migration
# run_task NAME SPEC
run_task() {
    kubectl create -f - <<YAML
{apiVersion: metastore.io/v1alpha1, kind: MetaStoreTask, metadata: {name: $1}, spec: {clusterRef: {name: secure}, $2}}
YAML
    eventually "the task $1 has succeeded" condition_is mst "$1" Ready "True Succeeded"
}
start_mirror() {
    kubectl apply -f - <<'YAML'
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: mirror}
spec:
  podSelector: {matchLabels: {app.kubernetes.io/name: metastore}}
  policyTypes: [Egress]
  egress: [{to: [{podSelector: {matchLabels: {app: etcd}}}], ports: [{port: 2379}]}]
YAML
    # The first member is in a crash loop, with minutes of backoff by now.
    kubectl delete pod -l metastore.io/cluster=secure,metastore.io/member
    eventually "three members serve" has_converged secure 3
}
step "the cluster mirrors etcd" start_mirror

move_clients() {
    run_task redirect 'redirectService: {service: etcd}'
    follow block guides/live-migration.md 'for pod in etcd-0'
    eventually "the cutover checks pass" in_shell secure metastorectl cutover --dry-run
    keep_working patroni
}
step "Patroni moves to the mirror" move_clients

cut_over() {
    run_task cutover "cutover: {maxPause: $((2 * ${TIMEOUT_FACTOR:-1}))s}"
    kubectl delete statefulset etcd --cascade=foreground --timeout="${timeout_seconds}s"

    eventually "the operator leaves etcd's user alone" condition_is msu patroni Ready "False NameConflict"
    as_root_user role add metastore-operator/patroni
    kubectl wait --for=condition=Ready msu/patroni --timeout="${timeout_seconds}s"
    keep_working patroni
}
step "the cluster cuts over, and the operator takes over Patroni's user" cut_over

# --- the other applications
# wait_for_rollout DEPLOYMENT: also records its Pod, once the old one is gone.
wait_for_rollout() {
    kubectl rollout status "deployment/$1" --timeout="${timeout_seconds}s"
    eventually "$1 has one Pod" output_is 1 eval "kubectl get pods -l app=$1 -o name | wc -l"
    pods_of "$1" >"$work/$1.pods"
}
start_applications() {
    local name
    for name in "${tenants[@]}"; do
        kubectl create secret generic "$name" --from-literal=sa.key="$(openssl genrsa)" \
            --from-literal=tokens.csv=token,admin,admin,system:masters
        sed "s/tenant-a/$name/" "$examples/kube-apiserver.yaml" | kubectl apply -f -
    done
    kubectl apply -f "$examples/coredns.yaml"
    as_root_user put /skydns/org/example/www '{"host":"192.0.2.1"}'
    for name in coredns "${tenants[@]}"; do wait_for_rollout "$name"; done
}
step "two API servers and CoreDNS start" start_applications
for name in coredns "${tenants[@]}"; do start_probe "$name" "$(service_ip "$name")"; done

# get_as USER PREFIX
get_as() { kubectl metastore shell secure --user "$1" -- metastorectl get --prefix --keys-only "$2"; }
is_denied() { { get_as "$@" 2>&1 || true; } | grep "permission denied"; }
has_only_its_keys() {
    get_as tenant-a /tenant-a/ | grep /namespaces/default
    get_as tenant-b /tenant-b/ | grep /namespaces/default
    is_denied tenant-a /tenant-b/
    is_denied tenant-b /tenant-a/
    is_denied patroni /tenant-a/
    is_denied coredns /service/
}
survive "no application can read another's keys" has_only_its_keys

# --- faults and routine work
kill_leader() {
    local pod before
    pod=$(leader secure)-0
    before=$(incarnation "$pod")
    signal SIGKILL "$pod"
    wait_for_restart secure 3 "$pod" "$before"
}
survive "kill -9 of the leader" kill_leader

replace_leader() {
    local member
    member=$(leader secure)
    run_task replace "replaceMember: {member: $member}"
    wait_for_replacement secure 3 "$member"
}
survive "the leader is replaced" replace_leader

secret_file() { field secret "$1" "{.data.${2/./\\.}}" | base64 -d; }
trusts_cas() { [ "$(secret_file "$1-user" ca.crt | grep -c BEGIN)" = "$2" ]; }
issuer_of() { secret_file "$1-user" tls.crt | openssl x509 -noout -issuer; }
restart_as_planned() {
    local name
    kubectl rollout restart deployment "$@"
    for name in "$@"; do wait_for_rollout "$name"; done
}
# The restarts are those of docs/guides/applications.md.
rotate_ca() {
    local name old
    old=$(issuer_of coredns)
    kubectl patch msc secure --type=merge -p '{"spec":{"tls":{"issuer":{"operatorCA":{"rotation":1}}}}}'
    for name in "${applications[@]}"; do eventually "$name trusts both CAs" trusts_cas "$name" 2; done
    restart_as_planned "${tenants[@]}"

    for name in "${applications[@]}"; do eventually "$name has a new certificate" output_is_not "$old" issuer_of "$name"; done
    restart_as_planned coredns

    for name in "${applications[@]}"; do eventually "$name trusts only the new CA" trusts_cas "$name" 1; done
}
survive "the CA is rotated" rotate_ca

# This ends every connection from before the rotation.
restart_members() {
    local member
    local -A before
    for member in $(members secure); do before[$member]=$(incarnation "$member-0"); done
    kubectl metastore restart secure
    for member in "${!before[@]}"; do wait_for_restart secure 3 "$member-0" "${before[$member]}"; done
}
survive "a rolling restart" restart_members

# --- the outcome
has_replicated() { [ "$(sql "$(field pod patroni-1 '{.status.podIP}')" 'select count(*) from probes')" -ge "$1" ]; }
check_outcome() {
    local created
    eventually "the replica has every row" has_replicated "$(wc -l <"$work/patroni.probes")"
    if kubectl logs -l app=patroni --tail=-1 | grep -iE 'demot|promoted'; then return 1; fi

    created=$(as_root_user get /tenant-a/namespaces/default -w json | jq -e '.kvs[0].create_revision')
    { as_root_user get --rev "$created" any 2>&1 || true; } | grep "has been compacted"
}
step "Patroni never failed over, and the store has compacted" check_outcome
for name in "${applications[@]}"; do say "the longest time between two successful probes of $name: $(longest_pause "$name") s"; done
