#!/usr/bin/env bash
# A real Kubernetes control plane on MetaStore: kube-apiserver with its own consistency checks,
# kube-controller-manager and kube-scheduler, with a node that exists only as an object. Creates,
# lists with pagination, watches, schedules, scales and deletes objects, and fails if any step does
# not complete.
#
#   scenario.sh 1                one member: about a minute
#   scenario.sh 3                three members, which are killed and restarted in turn
#   scenario.sh live-migration   from three etcd members to three MetaStore members, under load. One
#                                etcd machine is lost along the way. From the cutover on, no request
#                                may fail, and no watch cache may relist
#   scenario.sh undo             restores objects after accidents: see ../undo/undo.sh
#
#   METASTORE_BIN   the server binary, which may be etcd
#   SOURCE_ETCD     the etcd binary that live-migration starts from [default: the tests' own etcd]
#   SECONDS_MIN     minimum duration of the workload [default: 150 when killing members, otherwise 0]
#   KILL_INTERVAL   seconds between kills [default: 30]
#   WITHOUT_TLS     1: run the members without TLS, for screenshots of the web UI
set -euo pipefail

mode=${1:-1}
members=${mode/live-migration/3}
members=${members/undo/1}
seconds_min=${SECONDS_MIN:-$([ "$mode" = 3 ] && echo 150 || echo 0)}
kill_interval=${KILL_INTERVAL:-30}
# How long a killed member stays down: longer than an election plus startup, but shorter than the
# kill interval.
down_seconds=3

here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
work=$(mktemp -d)
CLUSTER_DIR=$work/cluster SAY_AS=control-plane
source "$here/../cluster/env.sh"
bin=$("$here/../../tools/install-kubernetes.sh" control-plane)
etcd_bin=$("$here/../../tools/install.sh" | tail -n 1)
binaries=${BIN_DIR:-${CARGO_TARGET_DIR:-$here/../../../target}/debug}
server=${METASTORE_BIN:-$binaries/metastore}
source_etcd=${SOURCE_ETCD:-$etcd_bin/etcd}
processes=()

finish() {
    local status=$? pid_file
    for pid_file in "$work"/*.pid; do
        [ -f "$pid_file" ] && processes+=("$(cat "$pid_file")")
    done
    kill -KILL "${processes[@]}" 2>/dev/null || true
    wait 2>/dev/null || true
    if [ "$status" != 0 ]; then tail -n 15 "$work"/*.log "$LOGS"/*.log | cut -c1-400 >&2 || true; fi
    "$here/../cluster/down.sh"
    rm -rf "$work"
}
trap finish EXIT

start() {
    local name=$1
    shift
    "$@" >>"$work/$name.log" 2>&1 &
    processes+=($!)
}

scheme=http
client_tls=() member_tls=() mirror_tls=()
if [ -z "${WITHOUT_TLS:-}" ]; then
    scheme=https
    ensure_store_certificates
    files=("$PKI/store-ca.crt" "$PKI/store-client.crt" "$PKI/store-client.key")
    member_tls=("${STORE_TLS_FLAGS[@]}")
    client_tls=(--cacert "${files[0]}" --cert "${files[1]}" --key "${files[2]}")
    mirror_tls=(--mirror-cacert "${files[0]}" --mirror-cert "${files[1]}" --mirror-key "${files[2]}")
fi

client_url() { echo "$scheme://127.0.0.1:$((23790 + $1))"; }
peer_url() { echo "$scheme://127.0.0.1:$((23800 + $1))"; }
initial_cluster_entry() { echo "member-$1=$(peer_url "$1")"; }
# comma_separated FUNCTION: calls FUNCTION for each member, and joins the outputs with commas.
comma_separated() { for member in $(seq "$members"); do "$1" "$member"; done | paste --serial --delimiters=,; }
client_urls=$(comma_separated client_url)
peers=$(comma_separated initial_cluster_entry)

# start_member NUMBER [OPTION…]
start_member() {
    local member=$1 client peer
    client=$(client_url "$member") peer=$(peer_url "$member")
    "$server" --name "member-$member" --data-dir "$work/data-$member" --listen-client-urls "$client" \
        --advertise-client-urls "$client" --listen-peer-urls "$peer" --initial-advertise-peer-urls "$peer" \
        --initial-cluster "$peers" ${member_tls[@]+"${member_tls[@]}"} "${@:2}" >>"$work/member-$member.log" 2>&1 &
    echo $! >"$work/member-$member.pid"
}

# Kills and restarts each member in turn, forever.
kill_members() {
    local member
    while true; do
        for member in $(seq "$members"); do
            sleep $((kill_interval - down_seconds))
            kill -KILL "$(cat "$work/member-$member.pid")" || exit 1
            say "killed member $member"
            echo "$member" >>"$work/kills"
            sleep "$down_seconds"
            start_member "$member"
        done
    done
}

# The source etcd cluster. Each member has one client port for the API server, and another for
# MetaStore to mirror.
etcd_client_url() { echo "$scheme://127.0.0.1:$((23820 + $1))"; }
etcd_mirror_url() { echo "$scheme://127.0.0.1:$((23830 + $1))"; }
etcd_peer_url() { echo "$scheme://127.0.0.1:$((23840 + $1))"; }
etcd_initial_cluster_entry() { echo "etcd-$1=$(etcd_peer_url "$1")"; }
start_etcd() {
    local member=$1 extra_urls=${2:-}
    "$source_etcd" --name "etcd-$member" --data-dir "$work/etcd-$member" --listen-peer-urls "$(etcd_peer_url "$member")" \
        --initial-advertise-peer-urls "$(etcd_peer_url "$member")" --listen-client-urls "$extra_urls$(etcd_mirror_url "$member")" \
        --advertise-client-urls "$(etcd_mirror_url "$member")" --log-level warn --initial-cluster "$(comma_separated etcd_initial_cluster_entry)" \
        "${member_tls[@]}" "${STORE_KUBEADM_FLAGS[@]}" >>"$work/etcd-$member.log" 2>&1 &
    echo $! >"$work/etcd-$member.pid"
    processes+=($!)
}

if [ "$mode" = live-migration ]; then
    for member in 1 2 3; do start_etcd "$member" "$(etcd_client_url "$member"),"; done
    apiserver_store=$(comma_separated etcd_client_url)
else
    for member in $(seq "$members"); do start_member "$member"; done
    apiserver_store=$client_urls
fi
kubectl() { admin --request-timeout=30s "$@"; }
# apply FILE: retries as a controller would, because requests fail during an election.
apply() { eventually "$1 is applied" kubectl apply -f "$1"; }

apiserver_options=()
compaction_interval=10s
if [ "$mode" = undo ]; then
    # shellcheck source=tests/e2e/undo/undo.sh
    source "$here/../undo/undo.sh"
fi
KUBE_WATCHCACHE_CONSISTENCY_CHECKER=true NODES=0 \
    APISERVER_ARGS="--etcd-compaction-interval=$compaction_interval ${apiserver_options[*]}" \
    "$here/../cluster/up.sh" "$apiserver_store"
# shellcheck source=/dev/null
source "$CLUSTER_DIR/settings"
say "the control plane is ready"

cat >"$work/node.yaml" <<'NODE'
apiVersion: v1
kind: Node
metadata: {name: fake-node}
NODE
apply "$work/node.yaml"
# The node status that a kubelet would report.
ready_status='{"status":{"allocatable":{"cpu":"8","memory":"8Gi","pods":"100"},"capacity":{"cpu":"8","memory":"8Gi","pods":"100"},"conditions":[{"type":"Ready","status":"True","reason":"FakeNode","message":"","lastHeartbeatTime":"2026-01-01T00:00:00Z","lastTransitionTime":"2026-01-01T00:00:00Z"}]}}'
mark_node_ready() { kubectl patch node fake-node --subresource=status --type=merge -p "$ready_status"; }
eventually "the node is ready" mark_node_ready
cat >"$work/crd.yaml" <<'CRD'
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: parcels.shop.example}
spec:
  group: shop.example
  scope: Namespaced
  names: {kind: Parcel, plural: parcels, singular: parcel}
  versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}}]
CRD
apply "$work/crd.yaml"

if [ "$mode" = 3 ]; then
    kill_members &
    processes+=($!)
fi

# The API server times watches out, and kubectl then exits, so run it in a loop.
watch_forever() { while true; do kubectl get configmaps -A --watch -o name --request-timeout=0 2>/dev/null || true; sleep 0.2; done; }
watch_forever >"$work/watched" &
processes+=($!)
eventually "the watch has started" test -s "$work/watched"

# round NAMESPACE: one iteration of the workload, which creates, lists, watches, scales and deletes
# objects.
round() {
    local namespace=$1 number count=25
    cat >"$work/namespace.yaml" <<SPACE
apiVersion: v1
kind: Namespace
metadata: {name: $namespace}
SPACE
    apply "$work/namespace.yaml"
    for number in $(seq "$count"); do
        cat >"$work/map.yaml" <<MAP
apiVersion: v1
kind: ConfigMap
metadata: {name: $namespace-map-$number, namespace: $namespace}
data: {number: "$number"}
MAP
        apply "$work/map.yaml"
    done
    count_paginated() { kubectl -n "$namespace" get configmaps --chunk-size=10 -o name | grep -c map-; }
    eventually "a paginated list has all $count ConfigMaps" output_is "$count" count_paginated
    eventually "the watch has seen the last ConfigMap" grep -q "/$namespace-map-$count" "$work/watched"
    cat >"$work/parcel.yaml" <<PARCEL
apiVersion: shop.example/v1
kind: Parcel
metadata: {name: one, namespace: $namespace}
spec: {weight: 3}
PARCEL
    apply "$work/parcel.yaml"
    cat >"$work/front.yaml" <<FRONT
apiVersion: apps/v1
kind: Deployment
metadata: {name: front, namespace: $namespace}
spec:
  replicas: 3
  selector: {matchLabels: {app: front}}
  template:
    metadata: {labels: {app: front}}
    spec:
      tolerations: [{operator: Exists}]
      containers: [{name: none, image: none}]
FRONT
    apply "$work/front.yaml"
    count_scheduled_pods() { kubectl -n "$namespace" get pods --field-selector spec.nodeName=fake-node -o name | wc -l | tr -d ' '; }
    eventually "three pods are created and scheduled" output_is 3 count_scheduled_pods
    eventually "the deployment is scaled" kubectl -n "$namespace" scale deployment front --replicas=1
    # There is no kubelet to terminate the node's pods.
    one_pod_left() {
        kubectl -n "$namespace" get pods -o jsonpath='{range .items[?(@.metadata.deletionTimestamp)]}{.metadata.name}{"\n"}{end}' |
            while read -r pod; do kubectl -n "$namespace" delete pod "$pod" --grace-period=0 --force >/dev/null 2>&1 || true; done
        output_is 1 count_scheduled_pods
    }
    eventually "one pod is left" one_pod_left
    delete_namespace() {
        kubectl delete namespace "$namespace" --wait=false >/dev/null 2>&1 || true
        kubectl -n "$namespace" delete pods --all --grace-period=0 --force >/dev/null 2>&1 || true
        [[ $(kubectl get namespace "$namespace" 2>&1) == *NotFound* ]]
    }
    eventually "the namespace is gone" delete_namespace
}

# Sums the API server's metric series that match a pattern.
metric() { kubectl get --raw /metrics | awk -v pattern="$1" '$0 ~ pattern { sum += $NF } END { print sum + 0 }'; }
server_errors() { metric '^apiserver_request_total.*code="5'; }
# An informer that cannot resume its watch has to relist.
cache_initializations() { metric '^apiserver_watch_cache_initializations_total'; }

error_counts() { echo "5xx responses: $(server_errors), watch cache initializations: $(cache_initializations)"; }

# The workload keeps running while MetaStore mirrors etcd, starts serving etcd's clients, and cuts
# over.
cut_over() {
    local counts_before_cutover member
    round "before"
    say "finished a round on etcd"
    until [ -e "$work/rounds-end" ]; do
        round "meanwhile-$RANDOM" || exit 1
        echo >>"$work/rounds"
    done &
    local rounds_pid=$!
    processes+=("$rounds_pid")
    has_finished_rounds() { [ "$(wc -l <"$work/rounds")" -ge "$1" ]; }

    ctl() { "${server%/*}/metastorectl" --endpoints "$client_urls" "${client_tls[@]}" "$@"; }
    etcdctl() { "$etcd_bin/etcdctl" --endpoints "$1" "${client_tls[@]}" "${@:2}"; }
    peers=
    for member in 1 2 3; do
        peers+=${peers:+,}$(initial_cluster_entry "$member")
        [ "$member" = 1 ] || eventually "member $member is added" ctl member add "member-$member" --peer-urls "$(peer_url "$member")"
        start_member "$member" --initial-cluster-state "$([ "$member" = 1 ] && echo new || echo existing)" \
            --listen-client-urls "$(client_url "$member"),$(etcd_client_url "$member")" \
            --mirror-endpoints "$(comma_separated etcd_mirror_url)" "${mirror_tls[@]}" "${STORE_KUBEADM_FLAGS[@]}"
        eventually "member $member serves" etcdctl "$(client_url "$member")" endpoint health
    done
    eventually "the mirror has caught up" ctl cutover --dry-run --accept-direct-writers
    say "the mirror has caught up; $(error_counts)"
    touch "$work/rounds"
    eventually "a round has finished while mirroring" has_finished_rounds 1
    # Each etcd member releases its client address, and MetaStore binds it. This is as disruptive as
    # any etcd restart.
    for member in 1 2 3; do
        kill -TERM "$(cat "$work/etcd-$member.pid")"
        while kill -0 "$(cat "$work/etcd-$member.pid")" 2>/dev/null; do sleep 0.1; done
        start_etcd "$member"
        eventually "etcd member $member is back" etcdctl "$(etcd_mirror_url "$member")" endpoint health
    done
    say "the API server talks to MetaStore only; $(error_counts)"
    eventually "a round has finished with all clients connected to MetaStore" has_finished_rounds $(($(wc -l <"$work/rounds") + 2))
    # Simulate a lost machine: its connections stay open, but go silent.
    kill -STOP "$(cat "$work/etcd-1.pid")"
    eventually "a round has finished with one etcd machine down" has_finished_rounds $(($(wc -l <"$work/rounds") + 2))
    counts_before_cutover=$(error_counts)
    say "before the cutover: $counts_before_cutover"
    # --accept-direct-writers is needed because the API server wrote directly to etcd until
    # recently.
    try_cutover() { ctl cutover --accept-direct-writers >"$work/cutover"; }
    eventually "the cutover succeeds" try_cutover
    say "$(cat "$work/cutover")"
    for member in 1 2 3; do kill -KILL "$(cat "$work/etcd-$member.pid")"; done
    eventually "a round has finished without etcd" has_finished_rounds $(($(wc -l <"$work/rounds") + 2))
    say "at the end: $(error_counts)"
    [ "$(error_counts)" = "$counts_before_cutover" ]
    # Stop the background rounds, because the next round uses the same files.
    touch "$work/rounds-end"
    wait "$rounds_pid"
}
if [ "$mode" = live-migration ]; then cut_over; fi
if [ "$mode" = undo ]; then
    restore_after_accidents
    exit
fi

rounds=0
until [ "$rounds" -gt 0 ] && [ "$SECONDS" -ge "$seconds_min" ]; do
    rounds=$((rounds + 1))
    round "shop-$rounds"
    say "round $rounds: created, listed, watched, scheduled, scaled and deleted"
done

has_compacted() {
    curl -sf ${client_tls[@]+"${client_tls[@]}"} "$(client_url 1)/metrics" |
        awk '$1 == "etcd_debugging_mvcc_compact_revision" { revision = $2 } END { exit !(revision > 1) }'
}
eventually "the API server has compacted" has_compacted
if grep -iE 'inconsisten|cache is out of sync' "$LOGS/kube-apiserver.log" >&2; then
    say "the API server found its cache inconsistent with the store"
    exit 1
fi
hashes_match_at() {
    "$etcd_bin/etcdctl" --endpoints "$client_urls" ${client_tls[@]+"${client_tls[@]}"} endpoint hashkv --rev "$1" \
        -w json | grep -o '"hash":[0-9]*' | sort | uniq -c | awk -v members="$members" '{ same = $1 == members } END { exit !(NR == 1 && same) }'
}
revision() {
    "$etcd_bin/etcdctl" --endpoints "$client_urls" ${client_tls[@]+"${client_tls[@]}"} get / -w json |
        grep -o '"revision":[0-9]*' | head -n 1 | cut -d: -f2
}
current_revision=""
read_revision() { current_revision=$(revision) && [ -n "$current_revision" ]; }
members_agree() { read_revision && hashes_match_at "$current_revision"; }
eventually "all members have the same history" members_agree
say "$rounds rounds, $(cat "$work/kills" 2>/dev/null | wc -l) kills; all members have the same history"
