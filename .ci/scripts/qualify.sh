#!/usr/bin/env bash
# `make qualify`: runs the release checks on the files of `make dist`, and records each result with
# its commit in tests/results. Takes most of a day, and needs root and an idle machine.
#
#   make qualify                        every part that has not passed on this build yet
#   make qualify PARTS="seeds kind"     only these parts, even if they have passed
#   make qualify OLD=REVISION           upgrades from this revision or binary instead of the last
#                                       release
#
# The logs are in target/qualify.
set -euo pipefail

cd "$(dirname "${BASH_SOURCE[0]}")/../.."
SAY_AS=qualify
source tests/tools/common.sh

product=(Cargo.{toml,lock} server operator proto charts crds)
product+=(.ci/scripts/{dist,images,portability}.sh)

results=tests/results
target=$(realpath --canonicalize-missing "${CARGO_TARGET_DIR:-target}")
output=$target/qualify
# Each run has its own binaries, so that starting one does not disturb another.
unpacked=$output/run-$$

# Each part, and its command. The results show the command, so a reader must be able to type it.
parts=(
    'test-all: METASTORE_TEST_EFFORT=3 make test-all'
    'conformance: make conformance'
    'kubernetes-integration: make conformance SUITES=kubernetes'
    'seeds: make simulate SEEDS=500 PROFILE=dev'
    'endurance: make e2e SUITE=endurance DURATION=60m'
    'robustness: SUITES=robustness tests/conformance/repeat.sh --busy 3'
    'operator: make e2e SUITE=operator JOBS=2 TIMEOUT_FACTOR=2'
    'operator-ipv6: make e2e SUITE=operator PARTS=core IP_FAMILY=ipv6 TIMEOUT_FACTOR=2'
    'operator-chaos: make e2e SUITE=operator PARTS=chaos TIMEOUT_FACTOR=2'
    'released-chart: make e2e SUITE=kind PROVIDER=nodes ARGUMENTS=charts'
    'released-manifest: make e2e SUITE=kind PROVIDER=nodes ARGUMENTS=manifest'
)
for suite in arm64 cargo-install control-plane dial-graphs kind kubeadm live-migration object-stores packages quick-start undo; do
    parts+=("$suite: make e2e SUITE=$suite")
done
parts+=(
    'runbooks: make e2e SUITE=runbooks'
    "upgrade: make e2e SUITE=upgrade OLD=${OLD:-$(previous_release)}"
    'bench: make bench ARGUMENTS="--members 3 --only ^requests"'
    'bench-one-member: make bench'
    'bench-large-cluster: make bench ARGUMENTS="--members 3 --nodes 2000"'
    'bench-cacher: make bench SUITE=cacher'
    'bench-capacity: make bench SUITE=capacity'
    'bench-degraded: make bench SUITE=degraded ARGUMENTS="--samples target/degraded"'
    'bench-degraded-long: make bench SUITE=degraded ARGUMENTS="--etcd= --rounds 1 --fault-duration 5m"'
    'bench-degraded-control-plane: make bench SUITE=degraded-control-plane'
    'bench-busy: make bench SUITE=degraded ARGUMENTS="--etcd= --rounds 1 --fault-duration 1h --only busy"'
    'bench-fleet: make bench SUITE=fleet'
    'bench-large-store: make bench SUITE=large-store'
    'bench-large-store-small-keys: make bench SUITE=large-store ARGUMENTS=small-keys'
    'bench-large-store-etcd: make bench SUITE=large-store ARGUMENTS=etcd'
    'bench-overload: make bench SUITE=overload'
    'bench-overload-cpu: make bench SUITE=overload ARGUMENTS="--etcd= --cpu-limit 0.5"'
)

# Some parts compile the work tree, and others read target/dist, so neither may change during a run.
check_candidate() {
    git diff --quiet "$commit" -- "${product[@]}" ||
        die "the product differs from that in target/dist ($commit): commit, and run 'make dist'"
    (cd "$target/dist" && sha256sum --check --quiet "$unpacked"/*.sha256) ||
        die "the files in target/dist have changed: run 'make dist', and start again"
}

# Exports the binaries of `make dist`, and sets $commit to the one that they were built from.
use_dist() {
    local tarball
    tarball=$(compgen -G "$target/dist/metastore-*-linux-*.tar.gz") || die "run 'make dist' first"
    trap 'rm -rf "$unpacked"' EXIT
    mkdir -p "$unpacked"
    tar --extract --file "$tarball" --directory "$unpacked" --strip-components 1 --wildcards '*/bin'

    commit=$("$unpacked/bin/metastore" --version | sed -n 's/^Git SHA: //p')
    cp "${tarball%.tar.gz}.sha256" "$unpacked"
    check_candidate

    # The operator is only released in an image.
    tar --extract --to-stdout --file "${tarball%.tar.gz}-images.tar" metastore-operator.tar |
        tar --extract --directory "$unpacked" --strip-components 3 \
            ./usr/local/bin/metastore-operator
    export BIN_DIR=$unpacked/bin
    export SERVER=$unpacked/bin/metastore METASTORE_BENCH_SERVER=$unpacked/bin/metastore
}

# The operator's suite also expects this tool of the tests in BIN_DIR.
add_check_history() {
    local built
    built=$(PROFILE=dev .ci/scripts/binaries.sh)
    cp "$built/check-history" "$BIN_DIR"
}

# replace_section FILE NAME: replaces what is between the markers of NAME with the standard input.
replace_section() {
    local begin="<!-- begin $2 -->" end="<!-- end $2 -->"
    { echo && cat && echo; } >"$output/section"
    sed -i -e "/^$begin/r $output/section" -e "/^$begin/,/^$end/{/^<!-- /!d}" "$1"
}

# tables_as_tsv FILE: prints the rows of the file's Markdown tables, with tabs between the cells.
tables_as_tsv() { sed -E '/^\|[^-]/!d; s/\*\*//g; s/^\| *| *\|$//g; s/ *\| */\t/g' "$1"; }

# record PART COMMAND RESULT MINUTES
record() {
    local log=$output/$1.log page conditions brief table
    conditions="Measured with \`$2\` on $(date -I), at commit $commit, on $(nproc) cores."
    sed -i "/^$1\t/d" "$results/checks.tsv"
    printf '%s\t%s\t%s\t%s\t%s\t%s\n' "$1" "$2" "$commit" "$(date -I)" "$4" "$3" >>"$results/checks.tsv"
    [[ $1 == bench* && $3 == passed ]] && grep -q '^|' "$log" || return 0
    # These repeat a benchmark under other conditions, and only their verdict counts.
    [[ ! $1 =~ ^bench-(busy|degraded-long|overload-cpu)$ ]] || return 0

    { echo "# $conditions" && tables_as_tsv "$log"; } >"$results/$1.tsv"

    case $1 in
    bench)
        for page in README.md docs/design/performance.md; do
            if [ "$page" = README.md ]; then brief=1; else brief=0; fi
            table=$(awk -v brief="$brief" -f tests/bench/summary.awk "$log")
            printf '%s\n\n%s\n' "$table" "$conditions" | replace_section "$page" summary
            "$(.ci/scripts/tool.sh rumdl)" fmt --silent "$page"
        done
        ;;
    bench-degraded)
        ensure_packages gnuplot=gnuplot-nox
        gnuplot -c tests/bench/degraded.gnuplot target/degraded >docs/images/degraded.svg
        ;;
    bench-overload)
        ensure_packages gnuplot=gnuplot-nox
        gnuplot -c tests/bench/overload.gnuplot "$log" >docs/images/overload.svg
        ;;
    esac
}

names=("${parts[@]%%:*}")
for part in ${PARTS:-}; do
    [[ " ${names[*]} " == *" $part "* ]] || die "there is no part '$part'; choose from: ${names[*]}"
done
selected=${PARTS:-}
# make passes variables on, and these would narrow the parts. The operator's suite has PARTS, too.
unset PARTS ARGUMENTS DURATION SEED SUITE SUITES TESTS MAKEFLAGS MAKELEVEL APISERVER_ARGS \
    HOLD_SECONDS INCIDENTS IP_FAMILY JOBS KILL_INTERVAL LATE_SECONDS METASTORE_BIN MINUTES NODES PODS \
    PROVIDER ROUNDS SECONDS_MIN TIMEOUT_FACTOR WITHOUT_TLS CHECK_HISTORY "${!METASTORE_TEST_@}"
git diff --quiet HEAD -- tests ":!$results" || die "the tests have uncommitted changes: commit them first"
use_dist

failed=()
for part in "${parts[@]}"; do
    name=${part%%: *} command=${part#*: }
    if [ -n "$selected" ]; then
        [[ " $selected " == *" $name "* ]] || continue
    elif grep -F "$name"$'\t'"$command"$'\t'"$commit" "$results/checks.tsv" | grep -q $'\tpassed$'; then
        continue
    fi

    [[ $name != operator* && $name != bench-fleet ]] || add_check_history

    say "$name: $command"
    result=passed SECONDS=0
    if [[ $name == kind || $name == kubeadm ]] && ! docker info &>/dev/null; then
        result='not run: no Docker'
    else
        (eval "$command") &>"$output/$name.log" || { result=failed && failed+=("$name"); }
    fi
    # The next conformance run deletes what a failed one has saved.
    if [[ $result == failed && $command == 'make conformance'* ]]; then
        cp -r "$target/conformance/results" "$output/failed-$(date +%s)" || true
    fi
    check_candidate
    (flock 9 && record "$name" "$command" "$result" $(((SECONDS + 30) / 60))) 9>"$output/lock"
done
[ ${#failed[@]} = 0 ] || die "these parts failed: ${failed[*]}. See $output"
