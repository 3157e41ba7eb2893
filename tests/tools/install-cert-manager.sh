#!/usr/bin/env bash
# Builds cert-manager's controllers from its Go module, unless they are cached, and copies its CRDs.
# Prints the directory as its last line.
set -euo pipefail

CERT_MANAGER_VERSION=v1.21.2
MODULE=github.com/cert-manager/cert-manager

here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
main=$here/cert-manager/main.go
cache=${XDG_CACHE_HOME:-$HOME/.cache}/metastore/cert-manager-$CERT_MANAGER_VERSION-$(sha256sum "$main" | cut -c1-12)

mkdir -p "$cache"
exec 9>"$cache/lock"
flock 9
if [ ! -e "$cache/complete" ]; then
    go=$("$here/go.sh")
    echo "tests/tools/install-cert-manager.sh: building cert-manager $CERT_MANAGER_VERSION" >&2
    export GOTOOLCHAIN=local GOFLAGS='-mod=mod -buildvcs=false -trimpath' CGO_ENABLED=0 GOWORK=off
    cd "$cache"
    cp "$main" .
    rm -f go.mod go.sum
    "$go" mod init metastore-cert-manager 2>/dev/null
    "$go" get "$MODULE@$CERT_MANAGER_VERSION"
    nice "$go" build -ldflags=-s -o cert-manager .
    install -D --mode=644 --target-directory=crds "$("$go" list -m -f '{{.Dir}}' "$MODULE")"/deploy/crds/*.yaml
    touch complete
fi
echo "$cache"
