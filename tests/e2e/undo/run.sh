#!/usr/bin/env bash
# `make e2e SUITE=undo`: tests metastore-history with S3, against three versions of etcd, and under
# a real control plane.
set -euo pipefail

source "$(dirname "${BASH_SOURCE[0]}")/../suite.sh"
source .ci/scripts/environment.sh
build_binaries

# Of the ignored tests, only the slow one of prev_kv depends on the bucket and the server.
tests=(history:: --include-ignored --skip differential --skip a_large_deletion_takes --skip etcdutl_restores)
# Without METASTORE_BIN, the tests would ignore BIN_DIR and run the debug binaries.
run_tests() {
    METASTORE_BIN=$BIN_DIR/metastore cargo test --workspace --test integration -- "${tests[@]}" "$@"
}

say "MetaStore, with S3"
METASTORE_TEST_S3=$(tests/tools/install-stores.sh versitygw | tail -n 1)/versitygw run_tests
tests/e2e/control-plane/scenario.sh undo
for etcd in "$(older_etcd 3.5.15)" "$(older_etcd 3.6.5)" "$(tests/tools/install.sh | tail -n 1)/etcd"; do
    say "$("$etcd" --version | head -n 1)"
    skip_flags=()
    # The two older versions do not check permissions in nested transactions: GHSA-rfx7-8w68-q57q.
    [[ $etcd != */etcd-3.[56].* ]] || skip_flags+=(--skip an_undo_has_the_permissions)
    METASTORE_TEST_SUBJECT=etcd METASTORE_TEST_ETCD=$etcd run_tests "${skip_flags[@]}"
done
METASTORE_BIN=$etcd tests/e2e/control-plane/scenario.sh undo
