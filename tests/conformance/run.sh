#!/usr/bin/env bash
# `make conformance`: finds or builds what the runner needs. README.md describes the variables.
set -euo pipefail

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
target=$(realpath --canonicalize-missing "${CARGO_TARGET_DIR:-$root/target}")
[[ -n ${SERVER:-} ]] || make -C "$root" build
server=$(realpath --canonicalize-existing "${SERVER:-$target/release/metastore}")

source "$root/tests/tools/common.sh"
ensure_packages curl=curl ip=iproute2
tools=$("$root/tests/tools/install.sh")
go=$("$root/tests/tools/go.sh")

# Use the flags of tests/tools/install.sh, to share its build cache.
export GOTOOLCHAIN=local GOFLAGS='-mod=readonly -buildvcs=false -trimpath' CGO_ENABLED=0 GOWORK=off
cd "$root/tests/conformance"
"$go" test -vet=off . >&2
exec "$go" run . -go "$go" -server "$server" -tools "$tools" -output "$target/conformance" \
  -suites "${SUITES:-}" -tests "${TESTS:-}" ${JOBS:+-jobs "$JOBS"} ${TIMEOUT:+-timeout "$TIMEOUT"}
