#!/usr/bin/env bash
# Installs axe-core, an accessibility checker for web pages, from npm into the cache directory.
# Prints its directory on the last line.
set -euo pipefail

VERSION=4.14.2

source "$(dirname "${BASH_SOURCE[0]}")/common.sh"
dir=${XDG_CACHE_HOME:-$HOME/.cache}/metastore/axe-core-$VERSION

if [[ ! -f $dir/node_modules/axe-core/axe.min.js ]]; then
  ensure_packages npm=npm
  say "installing axe-core $VERSION from npm"
  npm install --silent --no-audit --no-fund --prefix "$dir" "axe-core@$VERSION" >&2
fi
echo "$dir/node_modules/axe-core"
