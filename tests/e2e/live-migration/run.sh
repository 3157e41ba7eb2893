#!/usr/bin/env bash
# Migrates a running Kubernetes control plane from etcd: see ../control-plane/scenario.sh.
# Then tests the safeguards against an administrator's mistakes: see mistakes.sh.
# Both run once for each of three versions of etcd.
set -euo pipefail

source "$(dirname "${BASH_SOURCE[0]}")/../suite.sh"
build_binaries

for etcd in "$(older_etcd 3.5.15)" "$(older_etcd 3.6.5)" "$(tests/tools/install.sh | tail -n 1)/etcd"; do
    # A failed build leaves the path empty, and the scripts would then use their default etcd.
    [ -x "$etcd" ] || die "could not build one of the versions of etcd"

    say "$("$etcd" --version | sed -n 1p)"
    SOURCE_ETCD=$etcd tests/e2e/control-plane/scenario.sh live-migration
    SOURCE_ETCD=$etcd tests/e2e/live-migration/mistakes.sh
done
