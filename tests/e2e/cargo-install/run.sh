#!/usr/bin/env bash
# `make e2e SUITE=cargo-install`: installs the last commit from a git URL into an empty home, with
# the user guide's command. Then starts a member outside the checkout, writes, restarts and reads.
source "$(dirname "${BASH_SOURCE[0]}")/../suite.sh"
set -euo pipefail
source tests/e2e/pages.sh
source .ci/scripts/environment.sh

work=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$work"' EXIT
cd "$work"

# Only the toolchain comes from the real home.
toolchain=$(cd "$root" && rustc --print sysroot)
export HOME=$work/home CARGO_HOME=$work/home/.cargo
export PATH=$CARGO_HOME/bin:$toolchain/bin:$PATH
unset XDG_CACHE_HOME CARGO_TARGET_DIR ROCKSDB_LIB_DIR "${!ETCD@}" "${!METASTORE@}"
mkdir "$HOME"

follow block guides/user-guide.md 'cargo install' REPOSITORY_URL "file://$root"

readonly client_url=http://127.0.0.1:23871 peer_url=http://127.0.0.1:23872
ctl() { "$CARGO_HOME/bin/metastorectl" --endpoints "$client_url" "$@"; }

start_member() {
    "$CARGO_HOME/bin/metastore" --{listen,advertise}-client-urls="$client_url" \
        --{listen,initial-advertise}-peer-urls="$peer_url" --initial-cluster "default=$peer_url" &
    member=$!
    keep_waiting="kill -0 $member" eventually "the member serves" ctl endpoint health
}

start_member
ctl put greeting hello
kill "$member"
wait "$member" || true

start_member
output_is hello ctl get greeting --print-value-only
ctl snapshot save saved.db
"$CARGO_HOME/bin/metastoreutl" snapshot status saved.db
"$CARGO_HOME/bin/metastore-history" --version
say passed
