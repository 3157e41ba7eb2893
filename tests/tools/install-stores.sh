#!/usr/bin/env bash
# Installs object stores for backup tests into the cache directory, once: versitygw (S3) from its Go
# module, and azurite (Azure) from its npm package. Prints the binary directory as its last line.
#
#   tests/tools/install-stores.sh [BINARY …]     install only these
set -euo pipefail

VERSITYGW_VERSION=1.8.0
AZURITE_VERSION=3.38.0

cache=${XDG_CACHE_HOME:-$HOME/.cache}/metastore/object-stores
bin=$cache/bin

source "$(dirname "${BASH_SOURCE[0]}")/common.sh"

# install_module BINARY PACKAGE VERSION
install_module() {
    [ -x "$bin/$1" ] && return
    local go
    go=$("$(dirname "${BASH_SOURCE[0]}")/go.sh")
    say "building $1 $3"
    mkdir -p "$cache/module-$1"
    (
        cd "$cache/module-$1"
        export GOTOOLCHAIN=local GOFLAGS='-mod=mod -buildvcs=false -trimpath' CGO_ENABLED=0 GOWORK=off
        rm -f go.mod go.sum
        "$go" mod init "metastore-$1" 2>/dev/null
        "$go" get -tool "$2@v$3" 2>/dev/null
        nice "$go" build -ldflags=-s -o "$bin/$1.new" "$2"
    )
    mv "$bin/$1.new" "$bin/$1"
}

install_azurite() {
    [ -x "$bin/azurite-blob" ] && return
    ensure_packages npm=npm
    say "installing azurite $AZURITE_VERSION"
    (cd "$cache" && npm install --silent --no-audit --no-fund --prefix "$cache/azurite" "azurite@$AZURITE_VERSION" >&2)
    ln -sfn ../azurite/node_modules/.bin/azurite-blob "$bin/azurite-blob"
}

mkdir -p "$bin"
exec 9>"$cache/lock"
flock 9
[ $# -gt 0 ] || set -- versitygw azurite-blob
for name in "$@"; do
    case $name in
        versitygw) install_module versitygw github.com/versity/versitygw/cmd/versitygw "$VERSITYGW_VERSION" ;;
        azurite-blob) install_azurite ;;
        *) say "unknown binary $name"; exit 2 ;;
    esac
done
echo "$bin"
