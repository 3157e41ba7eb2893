#!/usr/bin/env bash
# `make e2e SUITE=endurance`: three members under a mixed load with random faults. The load and the
# faults are in tests/bench/clientv3 (endurance.go, faults.go). `run.sh check` skips the run, and
# only plots and checks the output of an earlier one.
#
#   DURATION=90m         the last third has no restarts, so that the plot shows leaks
#   SEED=N               determines the order of the faults (default: random)
#   SERVER=PATH          a metastore binary, with metastorectl next to it (default: from the tarball of `make dist`)
#   CHECK_HISTORY=PATH   a check-history binary (default: built with cargo)
#   OUTPUT=DIRECTORY     default: target/endurance
#
# The output is plot.svg, verdict.md and the raw data: history.jsonl, samples.csv, faults.txt,
# run.log, retries.log (failed attempts), and clientv3-bench-*/ (the members' logs, final metrics
# and data directories).
set -euo pipefail

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/../../.." && pwd)
target=$(realpath --canonicalize-missing "${CARGO_TARGET_DIR:-$root/target}")
output=$(realpath --canonicalize-missing "${OUTPUT:-$target/endurance}")

SAY_AS=endurance
source "$root/tests/tools/common.sh"

[ "$(id -u)" = 0 ] || die "needs root"
ensure_packages gnuplot=gnuplot-nox ip=iproute2 iptables=iptables
if [ -z "${CHECK_HISTORY:-}" ]; then
    CHECK_HISTORY=$("$root/.ci/scripts/binaries.sh")/check-history
fi
checker=$(realpath --canonicalize-existing "$CHECK_HISTORY")

status=0
if [ "${1:-}" != check ]; then
    rm -rf "$output"/{clientv3-bench-*,unpacked,history.jsonl,samples.csv,plot.svg,verdict.md}
    mkdir -p "$output/unpacked"
    if [ -z "${SERVER:-}" ]; then
        tarball=$(compgen -G "$target/dist/metastore-*.tar.gz") || die "no tarball in $target/dist: run 'make dist', or set SERVER"
        tar --extract --file "$tarball" --directory "$output/unpacked" --strip-components 1
    fi
    server=$(realpath --canonicalize-existing "${SERVER:-$output/unpacked/bin/metastore}")
    tools=$("$root/tests/tools/install.sh" | tail -n 1)
    # Use the same flags as tests/tools/install.sh, to share its build cache.
    CGO_ENABLED=0 GOWORK=off "$("$root/tests/tools/go.sh")" build -C "$root/tests/bench/clientv3" -buildvcs=false -trimpath -o "$output/driver"
    : "${SEED:=$RANDOM$RANDOM}" "${DURATION:=90m}"
    echo "endurance: SEED=$SEED DURATION=$DURATION SERVER=$server" | tee "$output/run.log"
    # The namespaces isolate the ports and firewall rules, and no process outlives the driver.
    # A faster background scrub finds damaged files sooner, so repairs end earlier and more faults
    # fit into the run.
    PATH=${server%/*}:$tools:$PATH unshare --net --pid --mount-proc --kill-child sh -c 'ip link set lo up && exec "$@"' - \
        "$output/driver" --endurance-seed "$SEED" --duration "$DURATION" --members 3 --data "$output" \
        --metastore "$server" --metastore-flags --scrub-bytes-per-second=$((64 << 20)) 2>&1 | tee --append "$output/run.log" || status=1
fi

cd "$output"
gnuplot "$root/tests/e2e/endurance/plot.gnuplot" >plot.svg || status=1
timeout 1h "$checker" history.jsonl faults.txt 2>&1 | tee verdict.md || status=1
! grep --ignore-case panic clientv3-bench-*/*.log || die "a member panicked"
# Failed operations are always linearizable, so also require that no client goes three minutes
# without a success.
awk -F '[:,]' '/"operation"/ { if (!/"error"/ || !($4 in success)) success[$4] = $8; if ($8 - success[$4] > 180e9) exit 1 }' history.jsonl ||
    die "a client in history.jsonl had no successful operation for three minutes"
[ $status = 0 ] || die "failed; see $output"
echo "endurance: passed; check $output/plot.svg for leaks"
