#!/usr/bin/env bash
# Installs hypothesis-jsonschema, which generates values from JSON schemas, from PyPI into the cache
# directory, once. Prints the directory of its `python`.
set -euo pipefail

HYPOTHESIS_VERSION=6.179.0
JSONSCHEMA_VERSION=0.23.3

source "$(dirname "${BASH_SOURCE[0]}")/common.sh"
cache=${XDG_CACHE_HOME:-$HOME/.cache}/metastore/hypothesis-$HYPOTHESIS_VERSION-$JSONSCHEMA_VERSION

mkdir -p "$cache"
exec 9>"$cache/lock"
flock 9
if [ ! -e "$cache/complete" ]; then
    say "installing hypothesis-jsonschema $JSONSCHEMA_VERSION"
    pip_install "$cache/venv" "hypothesis==$HYPOTHESIS_VERSION" "hypothesis-jsonschema==$JSONSCHEMA_VERSION"
    touch "$cache/complete"
fi
echo "$cache/venv/bin"
