#!/usr/bin/env bash
# `make conformance`: finds or builds what the runner needs. README.md describes the variables.
set -euo pipefail

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
target=$(realpath --canonicalize-missing "${CARGO_TARGET_DIR:-$root/target}")
[[ -n ${SERVER:-} ]] || make -C "$root" build
server=$(realpath --canonicalize-existing "${SERVER:-$target/release/metastore}")

if ! { command -v curl && command -v ip; } >/dev/null; then
  echo "conformance: installing curl and iproute2" >&2
  as_root=()
  [[ $(id -u) == 0 ]] || as_root=(sudo -n)
  "${as_root[@]}" apt-get update -qq >&2
  "${as_root[@]}" apt-get install -y -qq curl iproute2 >&2
fi
tools=$("$root/tests/tools/install.sh")
go=$("$root/tests/tools/go.sh")

# Use the flags of tests/tools/install.sh, to share its build cache. Go downloads the toolchain
# named in apiserver/go.mod.
export GOTOOLCHAIN=auto GOFLAGS='-mod=readonly -buildvcs=false -trimpath' CGO_ENABLED=0 GOWORK=off
cd "$root/tests/conformance"
"$go" test -vet=off . >&2
exec "$go" run . -go "$go" -server "$server" -tools "$tools" -output "$target/conformance" \
  -suites "${SUITES:-}" -tests "${TESTS:-}" ${JOBS:+-jobs "$JOBS"} ${TIMEOUT:+-timeout "$TIMEOUT"}
