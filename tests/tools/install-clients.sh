#!/usr/bin/env bash
# Installs etcd client libraries from their public registries into the cache directory: Patroni,
# three for Python, and one each for Node, Java and Rust. Prints the directory on the last line.
# That directory contains `rust-example` (examples/rust), and wrappers that run a program from
# tests/integration/clients with its libraries: `run-python smoke_aetcd.py host:port`,
# `run-node smoke.js host:port` and `run-java Smoke host:port`.
#
# Needs Python 3.15, Node.js 26, Java 25 and Maven 3.10.
set -euo pipefail

PROTOC_PACKAGE_VERSION=1.86.1

here=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
checksum=$(cd "$here" && find integration/clients tools/install-clients.sh ../examples/rust -name target -prune -o -type f -print0 \
  | sort -z | xargs -0 cat | cksum)
cache=${XDG_CACHE_HOME:-$HOME/.cache}/metastore/clients
install_dir=$cache/${checksum// /-}

source "$(dirname "${BASH_SOURCE[0]}")/common.sh"

mkdir -p "$cache"
exec 9>"$cache/lock"
flock 9
if [[ -f $install_dir/.installed ]]; then
  echo "$install_dir"
  exit 0
fi
rm -rf "$install_dir"
mkdir -p "$install_dir"
cp -r "$here/integration/clients/." "$install_dir/"

say "Python"
pip_install "$install_dir/venv" -r "$install_dir/python/requirements.txt"
printf '#!/bin/sh\ncd "%s/python" && exec "%s/venv/bin/python" "$@"\n' "$install_dir" "$install_dir" >"$install_dir/run-python"

say "Node"
command -v npm >/dev/null || die "npm is missing: install Node.js 26, and try again"
(cd "$install_dir/node" && npm ci --silent --no-audit --no-fund >&2)
printf '#!/bin/sh\ncd "%s/node" && exec node "$@"\n' "$install_dir" >"$install_dir/run-node"

say "Java"
command -v mvn >/dev/null || die "mvn is missing: install Java 25 and Maven 3.10, and try again"
(cd "$install_dir/java" && mvn --quiet --batch-mode compile dependency:build-classpath -Dmdep.outputFile=classpath.txt >&2)
printf '#!/bin/sh\nexec java -cp "%s/java/target/classes:%s" "$@"\n' "$install_dir" "$(cat "$install_dir/java/classpath.txt")" >"$install_dir/run-java"

say "Rust"
# The crate needs protoc, which we get from a Python package.
pip_install "$install_dir/protoc-venv" "grpcio-tools==$PROTOC_PACKAGE_VERSION"
printf '#!/bin/sh\nexec "%s/protoc-venv/bin/python" -m grpc_tools.protoc "$@"\n' "$install_dir" >"$install_dir/protoc"
chmod +x "$install_dir/protoc"
cp -r "$here/../examples/rust" "$install_dir/rust"
(cd "$install_dir/rust" && PROTOC="$install_dir/protoc" RUSTFLAGS='' cargo build --quiet --locked --target-dir "$install_dir/rust/target" >&2)
mv "$install_dir/rust/target/debug/metastore-example" "$install_dir/rust-example"
rm -rf "$install_dir/rust" "$install_dir/protoc" "$install_dir/protoc-venv"

chmod +x "$install_dir"/run-*
touch "$install_dir/.installed"
find "$cache" -mindepth 1 -maxdepth 1 -type d ! -path "$install_dir" -mtime +14 -exec rm -rf {} +
echo "$install_dir"
