#!/usr/bin/env bash
# Follows the procedures of the guides and runbooks that need no operator, on real members. A
# mistake in one of them would lose data or cause an outage.
#
# Each script in scenarios/ runs in namespaces of its own, which have the addresses and directories
# that the pages use: see scenario.sh. A failed scenario does not stop the next.
#
#   SCENARIOS="restore damage"   the scenarios to run (default: all)
set -euo pipefail

here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
source "$here/../suite.sh"
: "${SCENARIOS:=$(basename --suffix=.sh "$here"/scenarios/*.sh)}"

ensure_packages ip=iproute2 jq=jq curl=curl openssl=openssl rsync=rsync age-keygen=age
ETCD_TOOLS=$(tests/tools/install.sh | tail -n 1)
KUBERNETES_BIN=$(tests/tools/install-kubernetes.sh control-plane)
build_binaries
export KUBERNETES_BIN PATH=$BIN_DIR:$ETCD_TOOLS:$KUBERNETES_BIN:$PATH:/usr/sbin:/sbin

failed=()
for scenario in $SCENARIOS; do
    # All processes of a scenario end with its PID namespace.
    SAY_AS=runbooks/$scenario timeout --verbose --foreground --signal=KILL "$((20 * ${TIMEOUT_FACTOR:-1}))m" \
        unshare --map-root-user --net --pid --mount-proc --kill-child \
        "$here/scenario.sh" "$scenario" </dev/null || failed+=("$scenario")
done
[ ${#failed[@]} = 0 ] || die "these scenarios failed: ${failed[*]}"
say "all scenarios passed, in $((SECONDS / 60)) min $((SECONDS % 60)) s"
