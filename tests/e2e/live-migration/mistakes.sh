#!/usr/bin/env bash
# An administrator's mistakes during a migration and a rollback. All clusters have kubeadm's flags
# and share one CA, so TLS does not tell them apart.
#
#   SOURCE_ETCD   the etcd binary to migrate from and roll back to [default: the tests' own etcd]
set -euo pipefail

here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
work=$(mktemp -d)
CLUSTER_DIR=$work SAY_AS=live-migration
source "$here/../cluster/env.sh"
etcd=${SOURCE_ETCD:-$("$here/../../tools/install.sh" | tail -n 1)/etcd}
: "${BIN_DIR:?set BIN_DIR to the directory with the MetaStore binaries}"

finish() {
    local status=$? name
    for name in "$PIDS"/*; do stop "${name##*/}" || true; done
    if [ "$status" != 0 ]; then tail -n 15 "$LOGS"/*.log | cut -c1-400 >&2 || true; fi
    rm -rf "$work"
}
trap finish EXIT

mkdir "$PIDS" "$LOGS"
ensure_store_certificates
export ETCDCTL_CACERT=$PKI/store-ca.crt ETCDCTL_COMMAND_TIMEOUT=30s
export ETCDCTL_CERT=$PKI/store-client.crt ETCDCTL_KEY=$PKI/store-client.key

declare -A ports=([a]=23850 [b]=23852 [c]=23854 [source]=23856 [other]=23858 [target]=23860
    [standby]=23862)
archiver_address=127.0.0.1:23864
url() { echo "https://127.0.0.1:${ports[$1]}"; }
peer_url() { echo "https://127.0.0.1:$((ports[$1] + 1))"; }
# ctl SERVER ARGUMENT…
ctl() { "$BIN_DIR/metastorectl" --endpoints "$(url "$1")" "${@:2}"; }
field() { ctl "$1" endpoint status -w json | grep -oE "\"$2\":[0-9]+" | head -n 1 | cut -d: -f2; }
get() { curl --silent --noproxy '*' --max-time 30 --cacert "$ETCDCTL_CACERT" \
    --cert "$ETCDCTL_CERT" --key "$ETCDCTL_KEY" "$1"; }

# prints TEXT COMMAND…: whether the command prints TEXT, whatever its exit status.
prints() {
    local output
    output=$("${@:2}" 2>&1) || true
    [[ $output == *"$1"* ]] || { echo "${*:2} did not print \"$1\": $output" >&2 && false; }
}

# fails_with TEXT COMMAND…
fails_with() {
    local output
    if output=$("${@:2}" 2>&1); then die "${*:2} succeeded: $output"; fi
    [[ $output == *"$1"* ]] || die "${*:2} did not fail with \"$1\": $output"
}

# start_server BINARY NAME FLAG…
start_server() {
    local name=$2
    start_daemon "$name" "$1" --name="$name" --data-dir="$work/$name" \
        --{listen,advertise}-client-urls="$(url "$name")" \
        --{listen,initial-advertise}-peer-urls="$(peer_url "$name")" \
        --initial-cluster="$name=$(peer_url "$name")" \
        "${STORE_TLS_FLAGS[@]}" "${STORE_KUBEADM_FLAGS[@]}" "${@:3}"
    wait_for "$name" "$name serves" ctl "$name" get key --consistency=s
}
start_etcd() { start_server "$etcd" "$@"; }

# start_mirror NAME SOURCE FLAG…
start_mirror() {
    start_server "$BIN_DIR/metastore" "$1" --mirror-endpoints="$(url "$2")" \
        --mirror-cacert="$ETCDCTL_CACERT" --mirror-cert="$ETCDCTL_CERT" \
        --mirror-key="$ETCDCTL_KEY" "${@:3}"
}

stop() {
    is_running "$1" || return 0
    kill -KILL "$(cat "$PIDS/$1")"
    timeout 60 tail --pid="$(cat "$PIDS/$1")" --sleep-interval=0.1 --follow /dev/null
}

# repoint NAME SOURCE: restarts a member with other --mirror-endpoints.
repoint() {
    stop "$1"
    start_mirror "$1" "$2" --initial-cluster-state=existing
}

# is_rejected_by_c ETCD: member c has been pointed at this etcd, which is not the source.
is_rejected_by_c() {
    local revision problem="different cluster than the source"
    revision=$(field "$1" revision)
    fails_with "$problem" ctl c put lost value
    [ "$(field "$1" revision)" = "$revision" ] || die "a write has reached $1"

    wait_for c "c is not ready" prints "$problem" get "$(url c)/readyz"
    wait_for c "the status names the problem" prints "$problem" ctl a mirror status
    fails_with "$problem" ctl a cutover --dry-run
    wait_for a "the other members serve" ctl a put kept value
}

start_etcd source
start_etcd other
ctl source put key value >/dev/null
start_mirror a source
members=a=$(peer_url a)
for name in b c; do
    members+=,$name=$(peer_url "$name")
    wait_for a "$name is added" ctl a member add "$name" --peer-urls "$(peer_url "$name")"
    start_mirror "$name" source --initial-cluster="$members" --initial-cluster-state=existing
done
wait_for a "the mirror has caught up" ctl a cutover --dry-run

repoint c other
is_rejected_by_c other
repoint c source
say "a member with the wrong source acknowledges no write, and blocks the cutover"

start_mirror standby other
for command in "user add root:secret" "user grant-role root root" "auth enable"; do
    # shellcheck disable=SC2086 # The command has several words.
    ctl other $command >/dev/null 2>&1
done
wait_for standby "etcd denies access" prints "permission denied" ctl standby mirror status
fails_with "may still accept writes" ctl standby cutover --accept-data-loss
stop other
ctl standby cutover --accept-data-loss >/dev/null
stop standby
say "--accept-data-loss waits until the source is really gone"

history() { ETCDCTL_ENDPOINTS=$(url source) "$BIN_DIR/metastore-history" "$@"; }
export_at() { history export --from "$work/archive" --at "$1" "$work/export-$RANDOM.db"; }
start_daemon archiver "$BIN_DIR/metastore-history" archive --endpoints "$(url source)" \
    --to "$work/archive" --spool-dir "$work/spool" --listen "$archiver_address"
wait_for archiver "the archive is restorable" export_at "$(field source revision)"
ctl a put last value >/dev/null
wait_for a "the cutover succeeds" ctl a cutover
after_cutover=$(date --utc +%FT%T.%3NZ)
ctl a put after value >/dev/null
archiver_metrics() { get "http://$archiver_address/metrics"; }
wait_for archiver "the archiver fails" prints "metastore_history_failing 1" archiver_metrics
# A healthy archiver extends its archive within two upload intervals of the last change.
is_lagging() { archiver_metrics | awk '/^metastore_history_lag_seconds/ { lag = $2 } END { exit !(lag > 15) }'; }
wait_for archiver "the archiver lags" is_lagging
fails_with "not archived yet" export_at "$after_cutover"
stop archiver
say "an archiver on the fenced etcd fails, and its archive ends at the cutover"

ctl source alarm disarm >/dev/null
ctl a snapshot save "$work/snapshot.db" >/dev/null 2>&1
ctl a put replayed value >/dev/null
"$BIN_DIR/metastoreutl" migrate --from-snapshot "$work/snapshot.db" --data-dir "$work/target" \
    --name target --initial-cluster "target=$(peer_url target)" \
    --initial-advertise-peer-urls "$(peer_url target)" --initial-cluster-token rollback >/dev/null 2>&1
# There are no leases, so this etcd may start before the rollback.
start_etcd target
for name in a b; do repoint "$name" target; done
wait_for a "the rollback is rejected" prints "point to different clusters" ctl a rollback
repoint c target
wait_for a "the rollback succeeds" ctl a rollback
prints "the source is cluster $(printf %x "$(field target cluster_id)") at $(url target)" ctl a mirror status
prints "has rolled back" ctl a mirror status
# These keys were written before the migration, after the cutover, and after the snapshot.
for key in key after replayed; do
    [ "$(ctl target get "$key" --print-value-only)" = value ] || die "the new etcd lacks $key"
done

repoint c source
is_rejected_by_c source
say "after a rollback, the status names the new etcd, and no write reaches the old one"
