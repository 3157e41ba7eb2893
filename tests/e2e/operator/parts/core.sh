# The part that CI runs. The everyday operations on a cluster with mutual TLS and authentication,
# under client load.
# shellcheck shell=bash disable=SC2154 # part.sh sets the variables.

# `ip route get` sends nothing.
has_no_route_to_services() {
    local address
    address=$(kubectl get service kubernetes --namespace default -o jsonpath='{.spec.clusterIP}')
    { ip route get "$address" 2>&1 || true; } | grep "No route to host"
}
step "requests to Services cannot leave the machine" has_no_route_to_services

step "three members serve" create_example
step "helm test" helm test metastore-operator --namespace metastore-system

has_nothing_to_do() { kubectl metastore plan example | grep "nothing to do"; }
step "the operator has no pending action" eventually "the plan is empty" has_nothing_to_do

# shellcheck source=tests/e2e/operator/parts/manifests.sh
source "$here/parts/manifests.sh"

enable_archiver() {
    create_volume_store volume
    patch_cluster example 3 '{"spec":{"history":{"storeRef":{"name":"volume"}}}}'
}
step "the archiver is enabled" enable_archiver
step "clients write and read" start_clients core-clients https://example:2379

# The namespace denies all ingress, and the operator's NetworkPolicy opens all but the peer port.
rejects_unauthenticated_clients() {
    local pod ip url
    pod=$(leader example)-0
    ip=$(field pod "$pod" '{.status.podIP}')
    create_pod port-probe "image: \"localhost/clients:0.1.0-test\",
      command: [sh, -c, \"nc -w 5 $ip 2379 </dev/null && ! nc -w 5 $ip 2380 </dev/null\"]"
    eventually "the probe has succeeded" output_is Succeeded field pod port-probe '{.status.phase}'
    kubectl delete pod port-probe --wait=false

    url=https://$(pod_address "$pod" 2379)/version
    field secret example-client-tls '{.data.tls\.crt}' | base64 -d >"$work/tls.crt"
    field secret example-client-tls '{.data.tls\.key}' | base64 -d >"$work/tls.key"
    curl -fsS --insecure --max-time 30 --cert "$work/tls.crt" --key "$work/tls.key" "$url"
    if curl -fsS --insecure --max-time 30 "$url"; then return 1; fi
    in_shell example metastorectl auth status | grep "Authentication Status: true"

    # Leaving a setting out must not turn it off.
    patch_cluster example 3 '{"spec":{"tls":null}}'
    output_is "true Required true" field msc example \
        '{.status.access.authEnabled} {.status.access.clientTLSMode} {.status.access.clientAuth}'
}
step "the cluster rejects unauthenticated clients" rejects_unauthenticated_clients

# The commands are those of docs/guides/applications.md.
as_shop() { kubectl exec deployment/shop -- metastorectl "$@"; }
shop_is_denied() { { as_shop get "$1" 2>&1 || true; } | grep "permission denied"; }
shop_sees_its_write() { as_shop put shop/greeting hello && kubectl logs deployment/shop | grep hello; }
shop_has_lost_its_watch() { kubectl logs deployment/shop | grep "permission denied"; }
connect_application() {
    sed 's/name: secure/name: example/' "$root/examples/kubernetes/application.yaml" | kubectl apply -f -
    kubectl wait --for=condition=Ready msu/shop --timeout="${timeout_seconds}s"
    kubectl rollout status deployment/shop --timeout="${timeout_seconds}s"
    eventually "the application sees its write" shop_sees_its_write
    shop_is_denied greeting

    kubectl delete msu shop
    eventually "the certificate gives no access" shop_has_lost_its_watch
    kubectl delete deployment shop --wait=false
}
step "an application has a certificate of its own" connect_application

# The requests are those of the web UI. tests/integration/ui/proxy.rs tests the proxy in a browser.
serves_web_ui() {
    local url range='{"key":"Z3JlZXRpbmc="}'
    kubectl metastore ui example --no-browser >"$work/ui-url" &
    ui_pid=$!
    # A step is a subshell, so this trap runs when the step ends.
    trap 'kill "$ui_pid" 2>/dev/null || true' EXIT
    eventually "the plugin has printed a URL" grep /ui/ "$work/ui-url"
    url=$(cat "$work/ui-url")

    curl -fsS --max-time 60 "$url" | grep "<title>MetaStore"
    curl -fsS --max-time 60 -d "$range" "${url%ui/}v3/kv/range" | grep "$(printf hello | base64)"
    output_is 403 curl -sS --max-time 60 -o /dev/null -w '%{http_code}' -d "$range" "${url%/*/ui/}/v3/kv/range"
}
step "the plugin serves the web UI" serves_web_ui

step_under_load core-clients "scaling from three to five" scale example 5
step_under_load core-clients "scaling down to three" scale example 3

has_restarted_one_member() {
    kubectl get pods -l metastore.io/cluster=example,metastore.io/member -o json | jq -e '
        [.items[] | select(.metadata.deletionTimestamp == null)] |
        group_by(.metadata.annotations["kubectl.kubernetes.io/restartedAt"] != null) |
        length == 2 and (.[0] | all(.status.containerStatuses[0].ready))'
}
# The new quota is small, so that a later step can exceed it.
restart_with_quota() {
    local member
    local -A before
    for member in $(members example); do before[$member]=$(incarnation "$member-0"); done

    # This addresses the StatefulSets of all members at once, but must restart them one by one.
    kubectl rollout restart statefulset -l metastore.io/cluster=example
    eventually "one member has restarted, while the others serve" has_restarted_one_member

    patch_cluster example 3 '{"spec":{"config":{"quota":"32Mi"}}}'
    for member in "${!before[@]}"; do output_is_not "${before[$member]}" incarnation "$member-0"; done
}
step_under_load core-clients "a rolling restart for a new configuration" restart_with_quota

# The schedule starts here, so that its first minute passes during the next step.
kubectl apply -f - >/dev/null <<'YAML'
apiVersion: metastore.io/v1alpha1
kind: MetaStoreBackupSchedule
metadata: {name: minutely}
spec:
  clusterRef: {name: example}
  schedule: "* * * * *"
  storeRef: {name: volume}
YAML
step_under_load core-clients "kill -9 of the leader" kill_member leader

last_backup() { field msbs minutely '{.status.lastSuccessful}'; }
is_verified() { output_is True field msb "$1" '{.status.conditions[?(@.type=="Verified")].status}'; }
wait_for_backup() {
    eventually "a scheduled backup has succeeded" output_is_not "" last_backup
    last_backup >"$work/backup"
    kubectl patch msbs minutely --type=merge -p '{"spec":{"suspend":true}}'
    eventually "the backup is verified" is_verified "$(cat "$work/backup")"
}
step_under_load core-clients "a scheduled backup" wait_for_backup

# By now, a failing liveness probe would have restarted the archiver.
has_complete_archive() {
    local revision
    revision=$(in_shell example metastorectl put archived 1 -w json | jq -e .header.revision)
    eventually "the archive has revision $revision" is_archived example "$revision"
    eventually "the archive is verified" output_is_not "" field msc example '{.status.history.lastVerified}'
    output_is 0 field msc example '{.status.history.gaps}'
    output_is True condition example BackupHealthy
    output_is "true 0" kubectl get pods -l metastore.io/cluster=example,app.kubernetes.io/component=history \
        -o jsonpath='{.items[*].status.containerStatuses[0].ready} {.items[*].status.containerStatuses[0].restartCount}'
}
step "the archive has no gaps, and is verified" has_complete_archive

# The API server cannot tell that February has no 30th.
report_invalid_schedule() {
    kubectl patch msbs minutely --type=merge -p '{"spec":{"schedule":"0 3 30 2 *"}}'
    eventually "the cluster reports it" condition_is msc example BackupHealthy "False InvalidSchedule"
    kubectl delete msbs minutely
}
step "an invalid schedule makes the backups unhealthy" report_invalid_schedule
step_under_load core-clients "defragmentation" timeout "$timeout_seconds" kubectl metastore defrag example --wait

# Live keys fill the store, so the alarm stays until they are deleted.
has_nospace_alarm() { in_shell example metastorectl alarm list | grep NOSPACE; }
recover_from_nospace() {
    fill example 'filler/$number'
    eventually "the alarm is raised" has_nospace_alarm

    kubectl patch msc example --type=merge -p '{"spec":{"config":{"quota":"10Mi"}}}'
    eventually "a quota below the data is rejected" condition_is msc example Accepted "False QuotaBelowData"
    output_is $((32 << 20)) field msc example '{.status.capacity.quotaBytes}'
    kubectl patch msc example --type=merge -p '{"spec":{"config":{"quota":"32Mi"}}}'

    eventually "the keys are deleted" in_shell example metastorectl del --prefix filler/
    eventually "the operator has disarmed the alarm" has_disarm_event example
    eventually "the store accepts writes again" in_shell example metastorectl put after-the-backup 1
    eventually "three members serve" has_converged example 3
}
step_under_load core-clients "a NOSPACE alarm" recover_from_nospace
step "the clients' history is checked" stop_clients core-clients
show_verdict core-clients

# As on a quiet cluster, once the periodic compaction has reached the last write.
back_up_compacted_cluster() {
    local revision backup
    revision=$(in_shell example metastorectl put last 1 -w json | jq -e .header.revision)
    in_shell example metastorectl compact --physical "$revision"

    timeout "$timeout_seconds" kubectl metastore backup example --store volume --wait
    backup=$(kubectl get msb -l '!metastore.io/schedule' -o jsonpath='{.items[0].metadata.name}')
    output_is "$revision" field msb "$backup" '{.status.revision}'
    is_verified "$backup"
}
step "a backup after a compaction at the newest revision is verified" back_up_compacted_cluster

restore_scheduled_backup() {
    timeout "$timeout_seconds" kubectl metastore restore "$(cat "$work/backup")" --to from-schedule --wait
    eventually "the restored cluster has the data" output_is hello value from-schedule greeting
    output_is "" value from-schedule after-the-backup
}
step "a cluster is restored from the backup" restore_scheduled_backup
