# Sourced by the parts that run a real Prometheus. It discovers its targets through our PodMonitors,
# and evaluates our alerts and etcd's. jq stands in for the Prometheus Operator.
# shellcheck shell=bash disable=SC2154 # part.sh sets the variables.

monitoring=$("$root/tests/tools/install-monitoring.sh" | tail -n 1)
prometheus_address=$(host_port "$HOST_IP" 19090)
: "${scrape_seconds:=3}"

enable_monitoring() {
    kubectl apply --server-side -f "$("$root/tests/tools/install-crds.sh" | tail -n 1)"
    kubectl wait --for=condition=Established crd --all --timeout="${timeout_seconds}s"
    helm upgrade metastore-operator "$root/charts/metastore-operator" --namespace metastore-system --reuse-values --wait \
        --set monitoring.podMonitor=true,monitoring.prometheusRule=true,monitoring.labels.release=stack
}
# Like kube-prometheus-stack, selects only objects that have the release label.
configure_prometheus() {
    kubectl get prometheusrules -A -l release=stack -o json | jq '{groups: [.items[].spec.groups[]]}' >"$work/rules.json"
    kubectl get podmonitors -A -l release=stack -o json | jq --arg interval "${scrape_seconds}s" --arg etcd "$monitoring/etcd-rules.json" '{
        global: {scrape_interval: $interval, evaluation_interval: $interval},
        rule_files: ["rules.json", $etcd],
        scrape_configs: [.items[] | .metadata as $meta | .spec.selector.matchLabels as $labels | .spec.podMetricsEndpoints[] | {
            job_name: "\($meta.namespace)/\($meta.name)",
            metrics_path: .path,
            honor_labels: (.honorLabels // false),
            kubernetes_sd_configs: [{
                role: "pod",
                kubeconfig_file: env.KUBECONFIG,
                namespaces: {names: [$meta.namespace]},
                selectors: [{role: "pod", label: ($labels | to_entries | map("\(.key)=\(.value)") | join(","))}]
            }],
            relabel_configs: [
                {action: "drop", source_labels: ["__meta_kubernetes_pod_phase"], regex: "Failed|Succeeded"},
                {action: "keep", source_labels: ["__meta_kubernetes_pod_container_port_name"], regex: .port},
                {source_labels: ["__meta_kubernetes_namespace"], target_label: "namespace"},
                {source_labels: ["__meta_kubernetes_pod_name"], target_label: "pod"},
                (.relabelings[]? | {source_labels: (.sourceLabels // []), target_label: .targetLabel, replacement})
            ]
        }]
    }' >"$work/prometheus.json"
}
reload_prometheus() { configure_prometheus && curl -fsS -X POST "http://$prometheus_address/-/reload"; }
query() { curl -fsS "http://$prometheus_address/api/v1/query" --data-urlencode "query=$1" | jq -c .data.result; }
has_data() { query "$1" | jq -e 'length > 0' >/dev/null || { echo "no data: $1" && return 1; }; }
# Shorten the lookback delta, because the series of a removed scrape job stay visible for that long.
start_prometheus() {
    "$monitoring/bin/prometheus" --query.lookback-delta=$((7 * scrape_seconds))s --config.file="$work/prometheus.json" --storage.tsdb.path="$work/tsdb" \
        --web.listen-address="$prometheus_address" --web.enable-lifecycle >"$work/prometheus.log" 2>&1 &
}
