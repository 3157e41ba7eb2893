#!/usr/bin/env bash
# `make test` and `make test-all`: compiles and runs tests, and says how long each step took.
#
#   .ci/scripts/test.sh own [--install]   what needs no program of others. With --install those of the next line are
#                                         installed meanwhile
#   .ci/scripts/test.sh others            the tests with `#[ignore = "needs programs of others"]`: beside etcd, with
#                                         clients in other languages, a browser and helm
#   .ci/scripts/test.sh again NAME…       the tests of both kinds with such a text in their names
set -euo pipefail

cd "$(dirname "${BASH_SOURCE[0]}")/../.."

say() { echo "test: $*" >&2; }

# step NAME COMMAND…: runs it, and says how long it took.
step() {
    local name=$1 start=$SECONDS status=0
    shift
    say "$name"
    "$@" || status=$?
    say "$name: $((SECONDS - start)) s"
    return "$status"
}

install() {
    tests/tools/install.sh >/dev/null || return
    tests/tools/install-clients.sh >/dev/null || return
    tests/tools/install-browser.sh >/dev/null || say "the console is not tested: there is no Chromium"
    tests/kubernetes/install.sh --helm >/dev/null || say "the charts are not tested: there is no helm"
}

# Installs in a process group of its own, which ends with this script.
install_meanwhile() {
    set -m
    install &
    set +m
    installing=$!
    trap 'kill -- "-$installing" 2>/dev/null || true' EXIT
}

# The tests start our programs, and cargo does not build the programs of one package for the tests of another. The whole
# workspace at once: a selection of packages has other features, and all dependencies would be built twice.
compile() { cargo build --workspace --bins --tests; }

# All tests that need no program of others, but for programs that have passed and are the same.
run_own() {
    METASTORE_TEST_INPUTS=$(echo "${METASTORE_TEST_EFFORT:-} ${SEED:-}"
        git ls-files -z --cached --others --exclude-standard -- ':!*.rs' | xargs -0 sha1sum | sha1sum) ||
        METASTORE_TEST_INPUTS=$(date +%N)
    export METASTORE_TEST_INPUTS
    local log=${CARGO_TARGET_DIR:-target}/members.log status=0
    # The tests with members take longest, and run beside all others. As a pipeline, both end with Ctrl-C.
    cargo test --workspace --test members --no-fail-fast >"$log" 2>&1 |
        cargo test --workspace --tests --no-fail-fast \
            --config "target.'cfg(all())'.runner = '$PWD/.ci/scripts/run-changed.sh'" || status=$?
    cat "$log"
    return "$status"
}

# Tests with real members wait much more than they compute.
export RUST_TEST_THREADS=${RUST_TEST_THREADS:-$((4 * $(nproc)))}
# Members are not optimised here, and other tests run beside them: nothing is given up before thrice its usual time.
export METASTORE_TEST_PATIENCE=${METASTORE_TEST_PATIENCE:-3}

step "preparing Rust and RocksDB" source .ci/scripts/environment.sh dev
case ${1:-} in
own)
    installing=
    [ "${2:-}" != --install ] || install_meanwhile
    step "compiling" compile
    step "running the tests" run_own
    # The next step retries a failed installation, and reports that.
    [ -z "$installing" ] || step "waiting for programs of others" wait "$installing" || true
    ;;
others)
    step "compiling" compile
    # They run by hand (make e2e-object-stores), and must compile all the same.
    step "compiling the tests with object stores" cargo build --workspace --test object_stores
    step "installing etcd, clients, a browser and helm" install
    step "running the tests beside programs of others" \
        cargo test --workspace --test members --test charts --no-fail-fast -- --ignored
    ;;
again)
    shift
    compile
    cargo test --workspace --tests --no-fail-fast -- --include-ignored "$@"
    ;;
*)
    say "usage: own [--install], others, or again NAME…"
    exit 1
    ;;
esac
