# A real Prometheus evaluates our dashboard and alerts, as well as etcd's.
# shellcheck shell=bash disable=SC2154 # part.sh sets the variables.

# shellcheck source=tests/e2e/operator/prometheus.sh
source "$here/prometheus.sh"
job=metastore-etcd/default/etcd

# Fails if any alert is firing or pending. Counting pending alerts avoids waiting out their `for`
# durations. Latency and growth alerts depend on the machine, so they count only when firing.
no_alerts() {
    has_data 'metastore_operator_leader == 1' || return
    query 'ALERTS unless ALERTS{alertstate="pending", alertname=~".*(Slow|Stalls|Durations|Late|FillingUp|Growth)"}' | jq -e 'debug == []'
}
wait_for_alert() { eventually "$1 is raised" has_data "ALERTS{alertname=\"$1\", ${2:-}}"; }
# dashboard_has_data FILE
dashboard_has_data() {
    local expression
    jq -r --arg job "$job" '.. | .expr? // empty | gsub("\\$cluster"; $job) | gsub("\\$namespace"; "default") | gsub("\\$name"; "etcd")
        | gsub("\\$instance"; ".*") | gsub("\\$__rate_interval"; "1m")' "$1" >"$work/queries"
    [ -s "$work/queries" ] || return
    while read -r expression; do has_data "$expression" || return; done <"$work/queries"
}

create_monitored_clusters() {
    enable_monitoring
    kubectl create namespace neighbour
    create_volume_store monitored
    kubectl apply -f - <<YAML
{apiVersion: metastore.io/v1alpha1, kind: MetaStoreCluster, metadata: {name: etcd},
 spec: {storage: {size: 1Gi}, $production, networkPolicy: {clientPodLabels: {app: checkout}},
        history: {storeRef: {name: monitored}}}}
---
{apiVersion: metastore.io/v1alpha1, kind: MetaStoreCluster, metadata: {name: etcd, namespace: neighbour},
 spec: {replicas: 1, storage: {size: 1Gi}}}
YAML
    eventually "three members serve" has_converged etcd 3
    kubectl wait -n neighbour --for=condition=Available msc/etcd --timeout="${timeout_seconds}s"
    timeout "$timeout_seconds" kubectl metastore backup etcd --store monitored --wait
    configure_prometheus
}
step "two namespaces have a cluster of the same name" create_monitored_clusters
start_prometheus

dashboards() {
    eventually "the members are scraped" has_data "sum(up{job=\"$job\"}) == 3"
    in_shell etcd metastorectl put greeting hello
    in_shell etcd metastorectl get greeting
    eventually "our dashboard has data" dashboard_has_data "$root/charts/metastore-operator/files/dashboard.json"
    eventually "etcd's dashboard has data" dashboard_has_data "$monitoring/etcd-dashboard.json"
    eventually "each job has one leader" has_data 'count(sum by (job) (etcd_server_is_leader) == 1) == 2'
}
step "every query of both dashboards returns data" dashboards
step "healthy clusters raise no alert" eventually "there is no alert" no_alerts

unscraped_members() {
    kubectl patch -n neighbour msc etcd --type=merge -p '{"spec": {"monitoring": {"labels": {"release": "other"}}}}'
    kubectl wait -n neighbour --for=jsonpath='{.metadata.labels.release}'=other podmonitor/etcd --timeout="${timeout_seconds}s"
    reload_prometheus
    wait_for_alert MetaStoreClusterMembersAbsent 'namespace="neighbour"'
    kubectl delete -n neighbour msc etcd --timeout="${timeout_seconds}s"
    eventually "the deleted cluster has no alert" no_alerts
}
step "members that are not scraped raise an alert, which resolves when their cluster is deleted" unscraped_members
absent_operator() {
    kubectl scale -n metastore-system deployment/metastore-operator --replicas=0
    wait_for_alert MetaStoreOperatorAbsent
    kubectl scale -n metastore-system deployment/metastore-operator --replicas=2
    eventually "the operator is back" no_alerts
}
step "an absent operator raises an alert" absent_operator
lost_quorum() {
    local member others
    read -r _ others <<<"$(members etcd)"
    for member in $others; do signal SIGSTOP "$member-0"; done
    for alert in MetaStoreQuorumLost MetaStoreMemberDown MetaStoreNoLeader etcdInsufficientMembers etcdNoLeader; do
        wait_for_alert "$alert" "job=\"$job\""
    done
    wait_for_alert MetaStoreClusterUnavailable 'metastore_cluster="etcd"'
    # The liveness probe may have restarted the paused members by now.
    for member in $others; do signal SIGCONT "$member-0" || true; done
    eventually "three members serve" has_converged etcd 3
}
step "a lost quorum raises our alerts and those of etcd" lost_quorum
hibernate() {
    kubectl patch msc etcd --type=merge -p '{"spec": {"hibernated": true}}'
    eventually "no member is left" has_data "absent(up{job=\"$job\"})"
    # Extend the timeout, because the alerts' rate windows still include the quorum loss of the
    # previous step.
    timeout_seconds=$((timeout_seconds + 600)) eventually "there is no alert" no_alerts
}
step "a hibernated cluster raises no alert" hibernate
