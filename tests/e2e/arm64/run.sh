#!/usr/bin/env bash
# `make e2e SUITE=arm64`: cross-compiles for arm64 on x86-64 Debian or Ubuntu, and runs a smoke test
# under QEMU. Data directories, snapshots, archives and the peer protocol must work across the two
# architectures.
#
# BIN_DIR contains the x86-64 binaries (default: target/debug).
set -euo pipefail

source "$(dirname "${BASH_SOURCE[0]}")/../suite.sh"
source .ci/scripts/environment.sh
build_binaries
target=$(realpath --canonicalize-missing "${CARGO_TARGET_DIR:-target}")
amd64_binaries=$BIN_DIR
readonly triple=aarch64-unknown-linux-gnu sysroot=/usr/aarch64-linux-gnu

ensure_packages aarch64-linux-gnu-g++=g++-aarch64-linux-gnu qemu-aarch64=qemu-user
[ -d "$(rustc --print target-libdir --target $triple)" ] || rustup target add $triple
CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER=aarch64-linux-gnu-gcc BINDGEN_EXTRA_CLANG_ARGS=--sysroot=$sysroot \
    cargo build --locked --target $triple --package={metastore-server,metastorectl,metastoreutl,metastore-history}

work=$target/e2e-arm64
rm -rf "$work"
mkdir -p "$work"
cd "$work"

timeout_seconds=120

# exec_on ARCHITECTURE BINARY ARGUMENTS... replaces the shell, so that a background job has the
# binary's PID.
exec_on() {
    [ "$1" = arm64 ] || exec "$amd64_binaries/$2" "${@:3}"
    exec qemu-aarch64 -cpu neoverse-n1 -L $sysroot "$target/$triple/debug/$2" "${@:3}"
}
run_on() { (exec_on "$@"); }
kill_all() { { jobs -pr | xargs -r kill -KILL || true; wait; } 2>/dev/null; }
trap '[ $? = 0 ] || say "failed; the logs are in $work"; kill_all' EXIT

declare -A client_url=([amd64]=http://127.0.0.1:26479 [arm64]=http://127.0.0.1:26489)
declare -A peer_url=([amd64]=http://127.0.0.1:26480 [arm64]=http://127.0.0.1:26490)
ctl() { run_on "$1" metastorectl --endpoints="${client_url[$1]}" --dial-timeout=30s --command-timeout=30s "${@:2}"; }
# The linearizable read waits until the member has caught up.
hashkv() { ctl "$1" get key >/dev/null && ctl "$1" endpoint hashkv | cut -d, -f2-; }
is_deleted() { ctl "$1" get "$2" --count-only -w fields | grep -x '"Count" : 0'; }

# start ARCHITECTURE DATA_DIRECTORY FLAGS...
start() {
    exec_on "$1" metastore --name="$1" --engine="$engine" --data-dir="$2" --snapshot-count=5 --snapshot-catchup-entries=1 \
        --{listen,advertise}-client-urls="${client_url[$1]}" --{listen,initial-advertise}-peer-urls="${peer_url[$1]}" \
        --election-timeout=3000 "${@:3}" &>>"$2.log" &
    eventually "the member on $1 serves" ctl "$1" get key
}

check_portability() {
    local engine=$1 from=$2 to=$3 name=$1-$2 lease hash number
    say "$engine: put, get, watch and lease expiry on $from"
    start "$from" "$name"
    exec_on "$from" metastorectl --endpoints="${client_url[$from]}" --dial-timeout=30s watch key --rev=1 >"$name.watch" &
    # `char` is signed on x86-64 and unsigned on arm64, so the keys include bytes above 127.
    for number in 1 2 3; do seq "${number}000" | ctl "$from" put "é$number"; done
    ctl "$from" put key value
    output_is value ctl "$from" get key --print-value-only
    eventually "the watch has the event" grep -x value "$name.watch"
    lease=$(ctl "$from" lease grant 10 | cut -d' ' -f2)
    ctl "$from" put leased value --lease="$lease"
    eventually "the lease has expired" is_deleted "$from" leased
    hash=$(hashkv "$from")
    ctl "$from" snapshot save "$name.db" 2>>"$name.log"
    exec_on "$from" metastore-history archive --endpoints="${client_url[$from]}" --to="$name.archive" &>>"$name.log" &
    eventually "the archive is exported" run_on "$to" metastore-history export --from="$name.archive" "$name.exported.db"
    output_is value run_on "$to" metastore-history show key=key --from="$name.exported.db"
    kill_all

    say "$engine: $to restores the snapshot, and opens the data directory of the killed member"
    run_on "$to" metastoreutl snapshot restore "$name.db" --engine="$engine" --data-dir="$name-restored" 2>>"$name.log"
    cp -a "$name" "$name-copied"
    for directory in "$name"-{restored,copied}; do
        run_on "$to" metastoreutl verify "$directory"
        start "$to" "$directory"
        output_is "$hash" hashkv "$to"
        kill_all
    done

    say "$engine: $from restarts, and $to joins its cluster"
    start "$from" "$name"
    output_is "$hash" hashkv "$from"
    ctl "$from" member add "$to" --peer-urls="${peer_url[$to]}"
    start "$to" "$name-joined" --initial-cluster-state=existing --initial-cluster="$from=${peer_url[$from]},$to=${peer_url[$to]}"
    output_is "$hash" hashkv "$to"
    ctl "$to" put key replicated
    output_is replicated ctl "$from" get key --print-value-only
    kill_all
}

export XDG_STATE_HOME=$work/state
for engine in rocksdb memory; do
    check_portability $engine amd64 arm64
    check_portability $engine arm64 amd64
done >output.log
say passed
