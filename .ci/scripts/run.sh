#!/usr/bin/env bash
# `make run` and `make run-cluster`: builds the server and metastorectl, starts members on this
# machine, and prints what to try next. Ctrl-C stops the members. Their data is kept; remove the
# directory to start afresh.
#
#   .ci/scripts/run.sh [members] [flags for every member…]
#
# A single member runs with the default addresses: clients on port 2379, data in
# ./default.metastore. In a cluster, client ports are 2379, 2389, …, peer ports 2380, 2390, …, and
# data is in target/run. Logs always go to target/run.
set -euo pipefail

readonly start_timeout_seconds=60

cd "$(dirname "${BASH_SOURCE[0]}")/../.."
SAY_AS=run
source tests/tools/common.sh

members=${1:-1}
shift || true
binaries=${CARGO_TARGET_DIR:-target}/debug
# With a test among the targets, cargo selects the same features as for `cargo test`, which then
# compiles nothing again.
targets=(--workspace --bin metastore --bin metastorectl --test version)

uncompiled_crates() {
    comm -23 <(cargo tree --quiet --package metastore-server --package metastorectl \
        --edges normal,build --prefix none --format '{p}' | cut -d' ' -f1 | sort -u) \
        <(find "$binaries/build" -mindepth 1 -maxdepth 1 -printf '%f\n' 2>/dev/null | sort)
}

# Shows cargo's progress on one line, and passes its other output through.
show_progress() {
    local count=$1 compiled=0 line line_start='' line_end=$'\n'
    # On a terminal, each line overwrites the previous one.
    [ ! -t 2 ] || { line_start=$'\r\033[K' line_end=; }
    while IFS= read -r line; do
        case $line in
        *" Compiling "*)
            compiled=$((compiled + 1))
            # The count is an estimate: cargo compiles some crates twice.
            [ "$compiled" -le "$count" ] || count=$compiled
            # Without a terminal, print a line every 10%.
            if [ -t 2 ] || [ $((compiled % (count / 10 + 1))) = 0 ]; then
                printf '%srun: compiled %d of %d crates%s' "$line_start" "$compiled" "$count" "$line_end" >&2
            fi
            ;;
        *" Downloaded "* | *" Downloading "* | *" Updating "* | *" Locking "* | *" Finished "*) ;;
        *) printf '%s%s\n' "$line_start" "$line" >&2 ;;
        esac
    done
    printf '%s' "$line_start" >&2
}

source .ci/scripts/environment.sh
# Flags may choose other ports.
for ((number = 0; $# == 0 && number < members; number++)); do
    for port in $((2379 + 10 * number)) $((2380 + 10 * number)); do
        (: <"/dev/tcp/127.0.0.1/$port") 2>/dev/null || continue
        say "port $port is in use, perhaps by etcd or an earlier 'make run'. Stop that process first."
        exit 1
    done
done

count=$(uncompiled_crates | wc -l)
# Estimate the build time: one CPU second per crate on a fast machine, three on a slow one.
seconds=$count
compgen -G "${XDG_CACHE_HOME:-$HOME/.cache}/metastore/rocksdb-O0-*/lib/*.a" >/dev/null || seconds=$((seconds + 120))
if [ "$seconds" -gt 60 ]; then
    minutes=$((seconds / $(nproc) / 60 + 1))
    say "the build takes $minutes to $((3 * minutes)) minutes on $(nproc) cores; later runs take seconds"
fi
cargo build "${targets[@]}" 2>&1 | show_progress "$((count > 0 ? count : 1))"

data=${CARGO_TARGET_DIR:-target}/run
client_url() { echo "http://127.0.0.1:$((2379 + 10 * ($1 - 1)))"; }
peer_url() { echo "http://127.0.0.1:$((2380 + 10 * ($1 - 1)))"; }

start() {
    local number=$1 cluster=$2
    shift 2
    local flags=(--log-format console --enable-http-api)
    if [ "$members" != 1 ]; then
        flags+=(--name "member-$number" --data-dir "$data/member-$number"
            --listen-client-urls "$(client_url "$number")" --advertise-client-urls "$(client_url "$number")"
            --listen-peer-urls "$(peer_url "$number")" --initial-advertise-peer-urls "$(peer_url "$number")"
            --initial-cluster "$cluster" --initial-cluster-token metastore-run)
    fi
    exec "$binaries/metastore" "${flags[@]}" "$@"
}

banner() {
    local endpoints ctl=$binaries/metastorectl
    # Flags may have changed the URLs.
    endpoints=$(grep -hoE 'https?://[^" ]+/ui/' "${logs[@]}" | sed 's|/ui/$||' | paste -sd,) || endpoints=$(client_url 1)
    [[ ${endpoints%%,*} =~ ^http://(localhost|127.0.0.1):2379$ ]] || ctl+=" --endpoints $endpoints"
    cat >&2 <<BANNER

MetaStore is running. Ctrl-C stops it.

  Endpoint  $endpoints
  Web UI    ${endpoints%%,*}/ui/
  Log       ${logs[*]}

Try it in another terminal:

  $ctl put greeting hello
  $ctl get greeting

This is an unoptimised build. For measurements, use 'make build'.
BANNER
}

cluster=
for ((number = 1; number <= members; number++)); do
    cluster+=${cluster:+,}member-$number=$(peer_url "$number")
done

mkdir -p "$data"
pids=()
logs=()
stop() {
    trap - INT TERM EXIT
    kill -TERM "${pids[@]}" 2>/dev/null || true
    wait || true
}
trap stop EXIT
trap 'exit 0' INT TERM
for ((number = 1; number <= members; number++)); do
    logs+=("$data/member-$number.log")
    : >"${logs[-1]}"
    start "$number" "$cluster" "$@" >>"${logs[-1]}" 2>&1 &
    pids+=($!)
done

# If a member has exited, exits too. If it has failed, prints the end of the logs.
exit_if_a_member_exited() {
    local pid status=0
    for pid in "${pids[@]}"; do
        kill -0 "$pid" 2>/dev/null && continue

        # Ctrl-C reaches the members too, which then exit with 0. The trap above does not run if
        # this script was started with SIGINT ignored, as another script's background job is.
        wait "$pid" || status=$?
        if [ "$status" != 0 ]; then
            tail -n 20 "${logs[@]}" >&2
            say "a member has failed with exit status $status"
        fi
        exit "$status"
    done
}

# Poll the log, not a health check: another server may be listening on the port.
SECONDS=0
until [ -z "$(grep -L 'ready to serve client requests' "${logs[@]}")" ]; do
    exit_if_a_member_exited
    [ "$SECONDS" -lt "$start_timeout_seconds" ] || break
    sleep 0.2
done
if [ "$SECONDS" -lt "$start_timeout_seconds" ]; then banner; else say "still starting; see ${logs[*]}"; fi
wait -n || true
exit_if_a_member_exited
