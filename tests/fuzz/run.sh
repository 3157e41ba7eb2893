#!/usr/bin/env bash
# Runs fuzz targets, each for SECONDS_PER_TARGET (default 600), one after the other:
# `tests/fuzz/run.sh [TARGET…]`.
#
# New inputs go to tests/fuzz/target/corpus. `MINIMISE=1` then merges the inputs with distinct
# coverage into target/minimised. A failing input is saved in tests/fuzz/target/failures and stops
# the run.
set -euo pipefail

cd "$(dirname "${BASH_SOURCE[0]}")"
source ../../.ci/scripts/environment.sh
binaries=target/$(rustc -vV | sed -n 's/^host: //p')/debug
targets=("$@")
[ $# -gt 0 ] || targets=(gateway_json request_message options bolt_file log x509 http2)
./build.sh --features "${targets[*]}"
mkdir -p target/failures
for target in "${targets[@]}"; do
    seeds=corpus/$target
    new_inputs=target/corpus/$target
    mkdir -p "$seeds" "$new_inputs"
    echo "fuzz: $target for ${SECONDS_PER_TARGET:-600} s"
    dictionary=()
    [ ! -f "$target.dict" ] || dictionary=("-dict=$target.dict")
    "$binaries/fuzz_$target" "${dictionary[@]}" -max_total_time="${SECONDS_PER_TARGET:-600}" -max_len=32768 -timeout=10 -rss_limit_mb=1024 \
        -len_control=20 -entropic_scale_per_exec_time=1 -artifact_prefix="target/failures/$target-" -print_final_stats=1 "$new_inputs" "$seeds" \
        2>"target/$target.log" || { tail -n 40 "target/$target.log" >&2; exit 1; }
    grep -E "^stat::number_of_executed_units|cov:" "target/$target.log" | tail -n 2
    if [ "${MINIMISE:-0}" = 1 ]; then
        mkdir -p "target/minimised/$target"
        "$binaries/fuzz_$target" -merge=1 -max_len=4096 "target/minimised/$target" "$seeds" "$new_inputs" 2>/dev/null
    fi
done
