#!/usr/bin/env bash
# `make run` and `make run-cluster`: builds the server and metastorectl, starts members on this machine, and says
# what to type next. Ctrl-C stops the members. Their data stays; remove the folder to start anew.
#
#   .ci/scripts/run.sh [members] [flags for every member…]
#
# One member runs with the defaults of the program: clients on port 2379, data in ./default.metastore.
# Member N of several (from 1) serves clients on port 2379 + 10·(N−1) and the other members on the port
# above it, with its data below target/run.
set -euo pipefail

# The longest that new members may take until they serve.
readonly start_timeout_seconds=60

say() { echo "run: $*" >&2; }

cd "$(dirname "${BASH_SOURCE[0]}")/../.."
members=${1:-1}
shift || true
programs=${CARGO_TARGET_DIR:-target}/debug
# Profiles and rare kinds of keys need forty more crates; `make build` has them.
packages=(--package metastore-server --package metastorectl --no-default-features)

# The crates that are not compiled yet.
missing_crates() {
    comm -23 <(cargo tree --quiet "${packages[@]}" --edges normal,build --prefix none --format '{p}' | cut -d' ' -f1 | sort -u) \
        <(find "$programs/.fingerprint" -mindepth 1 -maxdepth 1 -printf '%f\n' 2>/dev/null | sed 's/-[0-9a-f]*$//' | sort -u)
}

# Shows on one line how far cargo is. Everything else that it says is printed as it is.
show_progress() {
    local count=$1 compiled=0 line begin='' end=$'\n'
    # On a terminal, each line takes the place of the one before.
    [ ! -t 2 ] || { begin=$'\r\033[K' end=; }
    while IFS= read -r line; do
        case $line in
        *" Compiling "*)
            compiled=$((compiled + 1))
            # A log gets a line for each tenth.
            if [ -t 2 ] || [ $((compiled % (count / 10 + 1))) = 0 ]; then
                printf '%srun: compiled %d of %d crates%s' "$begin" "$compiled" "$count" "$end" >&2
            fi
            ;;
        *" Downloaded "* | *" Downloading "* | *" Updating "* | *" Locking "* | *" Finished "*) ;;
        *) printf '%s%s\n' "$begin" "$line" >&2 ;;
        esac
    done
    printf '%s' "$begin" >&2
}

cargo_folder=$(.ci/scripts/rust.sh)
[ -z "$cargo_folder" ] || export PATH="$cargo_folder:$PATH"
count=$(missing_crates | wc -l)
# Processor seconds on a fast machine. A slow one takes three times as long.
seconds=$count
compgen -G "${XDG_CACHE_HOME:-$HOME/.cache}/metastore/rocksdb-*/lib/*.a" >/dev/null || seconds=$((seconds + 120))
if [ "$seconds" -gt 60 ]; then
    minutes=$((seconds / $(nproc) / 60 + 1))
    say "this takes $minutes to $((3 * minutes)) minutes on $(nproc) cores, and the next time seconds"
fi
source .ci/scripts/environment.sh dev
cargo build "${packages[@]}" 2>&1 | show_progress "$((count > 0 ? count : 1))"

data=${CARGO_TARGET_DIR:-target}/run
client_url() { echo "http://127.0.0.1:$((2379 + 10 * ($1 - 1)))"; }
peer_url() { echo "http://127.0.0.1:$((2380 + 10 * ($1 - 1)))"; }

start() {
    local number=$1 cluster=$2
    shift 2
    if [ "$members" = 1 ]; then
        exec "$programs/metastore" --log-format console "$@"
    fi
    mkdir -p "$data"
    exec "$programs/metastore" --name "member-$number" --data-dir "$data/member-$number" \
        --listen-client-urls "$(client_url "$number")" --advertise-client-urls "$(client_url "$number")" \
        --listen-peer-urls "$(peer_url "$number")" --initial-advertise-peer-urls "$(peer_url "$number")" \
        --initial-cluster "$cluster" --initial-cluster-token metastore-run \
        --log-format console "$@"
}

cluster=
for ((number = 1; number <= members; number++)); do
    cluster+=${cluster:+,}member-$number=$(peer_url "$number")
done

processes=()
stop() {
    trap - INT TERM EXIT
    kill -TERM "${processes[@]}" 2>/dev/null || true
    wait || true
}
trap stop INT TERM EXIT
for ((number = 1; number <= members; number++)); do
    start "$number" "$cluster" "$@" &
    processes+=($!)
done

# A member that cannot start has reported why. Flags may have moved its port: then no answer here is fine.
for ((waited = 0; waited < start_timeout_seconds; waited++)); do
    kill -0 "${processes[@]}" 2>/dev/null || break
    if "$programs/metastorectl" --command-timeout=1s endpoint health >/dev/null 2>&1; then
        say "serving on $(client_url 1); Ctrl-C stops it. Try in another terminal:"
        echo "  $programs/metastorectl put greeting hello" >&2
        echo "  $programs/metastorectl get greeting" >&2
        echo "  $programs/metastorectl watch greeting" >&2
        break
    fi
    sleep 1
done
wait -n
