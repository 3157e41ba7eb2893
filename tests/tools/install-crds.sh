#!/usr/bin/env bash
# Generates the cert-manager and Prometheus Operator CRDs that our operator uses, unless they are
# cached, by running controller-gen on their published Go types. Prints the output directory as its
# last line.
set -euo pipefail

CONTROLLER_TOOLS_VERSION=v0.23.0
CERT_MANAGER_VERSION=v1.21.2
PROMETHEUS_OPERATOR_VERSION=v0.95.2
CRDS=(cert-manager.io_certificates cert-manager.io_issuers monitoring.coreos.com_podmonitors monitoring.coreos.com_prometheusrules)

cache=${XDG_CACHE_HOME:-$HOME/.cache}/metastore/definitions-$CERT_MANAGER_VERSION-$PROMETHEUS_OPERATOR_VERSION

source "$(dirname "${BASH_SOURCE[0]}")/common.sh"

mkdir -p "$cache"
exec 9>"$cache/lock"
flock 9
if [ ! -d "$cache/generated" ]; then
    go=$("$(dirname "${BASH_SOURCE[0]}")/go.sh")
    say "generating the CRDs of cert-manager $CERT_MANAGER_VERSION and the Prometheus operator $PROMETHEUS_OPERATOR_VERSION"
    export GOTOOLCHAIN=local GOFLAGS='-mod=mod -buildvcs=false' CGO_ENABLED=0 GOWORK=off
    # controller-gen invokes `go` itself.
    PATH=$(dirname "$go"):$PATH
    types=(github.com/cert-manager/cert-manager/pkg/apis/certmanager/v1
        github.com/prometheus-operator/prometheus-operator/pkg/apis/monitoring/v1)
    rm -rf "$cache/module" "$cache/partial"
    mkdir -p "$cache/module" "$cache/partial"
    cd "$cache/module"
    go mod init metastore-definitions 2>/dev/null
    { echo "package definitions"; printf 'import _ "%s"\n' "${types[@]}"; } >types.go
    go get -tool "sigs.k8s.io/controller-tools/cmd/controller-gen@$CONTROLLER_TOOLS_VERSION" 2>/dev/null
    go get "github.com/cert-manager/cert-manager@$CERT_MANAGER_VERSION" \
        "github.com/prometheus-operator/prometheus-operator/pkg/apis/monitoring@$PROMETHEUS_OPERATOR_VERSION" 2>/dev/null
    go mod tidy 2>/dev/null
    nice go build -o controller-gen sigs.k8s.io/controller-tools/cmd/controller-gen
    ./controller-gen crd:allowDangerousTypes=true,generateEmbeddedObjectMeta=true \
        "${types[@]/#/paths=}" output:crd:dir=generated >&2
    for file in "${CRDS[@]}"; do mv "generated/$file.yaml" "$cache/partial/"; done
    mv "$cache/partial" "$cache/generated"
fi
echo "$cache/generated"
