#!/usr/bin/env bash
# Installs Prometheus into the cache directory, once, and renders etcd's alerts and dashboard from
# the mixin in etcd's Go module. Prints the directory as its last line.
set -euo pipefail

# From conda-forge, because Debian's build cannot discover targets in Kubernetes.
PROMETHEUS=prometheus-2.34.0-ha8f183a_0
PROMETHEUS_SHA256=8fa3d0b91d722c2e98ce9f74f497f9e5a7134f60cd9454766a84bd887b948954
MIXIN_VERSION=v3.7.3

here=$(dirname "${BASH_SOURCE[0]}")
cache=${XDG_CACHE_HOME:-$HOME/.cache}/metastore/$PROMETHEUS-mixin-$MIXIN_VERSION

mkdir -p "$cache"
exec 9>"$cache/lock"
flock 9
if [ ! -e "$cache/complete" ]; then
    source "$here/common.sh"
    ensure_packages curl=curl bzip2=bzip2 jq=jq jsonnet=jsonnet
    go=$("$here/go.sh")
    cd "$cache"
    curl -fsSL -o package "https://conda.anaconda.org/conda-forge/linux-64/$PROMETHEUS.tar.bz2"
    sha256sum --check --quiet <<<"$PROMETHEUS_SHA256  package"
    tar -xjf package bin/prometheus
    mixin=$("$go" mod download -json "go.etcd.io/etcd/v3@$MIXIN_VERSION" | jq -r .Dir)/contrib/mixin
    # Render the Grafana 7 variant of the dashboard, because it needs no jsonnet library.
    # The instance labels are those that the mixin recommends for Kubernetes.
    config="(import 'config.libsonnet') + {_config+:: {grafana7x: true, etcd_instance_labels: 'instance, pod'}}"
    jsonnet -J "$mixin" -o etcd-rules.json -e "($config + import 'alerts/alerts.libsonnet').prometheusAlerts"
    jsonnet -J "$mixin" -o etcd-dashboard.json -e "($config + import 'dashboards/etcd-grafana7x.libsonnet').grafanaDashboards"
    rm package
    touch complete
fi
echo "$cache"
