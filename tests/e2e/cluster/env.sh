# shellcheck shell=bash disable=SC2034
# Settings and helpers for the scripts that start or use a cluster. Sourced, not run.
#
#   CLUSTER_DIR      the cluster's certificates, kubeconfigs, logs and data. down.sh deletes it.
#                    No other user may be able to write to it
#   IP_FAMILY        ipv4 (default), or ipv6 for an IPv6-only cluster
#   IPV4_PREFIX      the first two bytes of all IPv4 addresses (default: 10.97)
#   CLUSTER_NUMBER   0 (default) to 50. Clusters with different numbers can run side by side: the
#                    number is added to the second byte of their addresses
set -euo pipefail

SCRIPT_DIR=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
source "$SCRIPT_DIR/../../tools/common.sh"

export CLUSTER_DIR=${CLUSTER_DIR:-${XDG_CACHE_HOME:-$HOME/.cache}/metastore/cluster}
PKI=$CLUSTER_DIR/pki
PIDS=$CLUSTER_DIR/pids
LOGS=$CLUSTER_DIR/logs
KUBECONFIG_ADMIN=$CLUSTER_DIR/admin.kubeconfig
# The provisioner of the default StorageClass: see provisioner.sh.
PROVISIONER=test.metastore.io/directory

# A cluster keeps the settings that up.sh started it with.
# shellcheck source=/dev/null
[ ! -e "$CLUSTER_DIR/settings" ] || source "$CLUSTER_DIR/settings"

# NETWORK names the host's interface, the bridge's network namespace, and the nodes' cgroups.
# HOST_IP is this machine's address on that interface. The API server and DNS listen on it.
: "${CLUSTER_NUMBER:=0}"
case ${IP_FAMILY:=ipv4} in
ipv4)
  : "${IPV4_PREFIX:=10.97}"
  IP_PREFIX=${IPV4_PREFIX%.*}.$((${IPV4_PREFIX#*.} + CLUSTER_NUMBER))
  NETWORK=metastore4 ALL_CIDR=$IP_PREFIX.0.0/16 HOST_IP=$IP_PREFIX.0.1 NODE_PREFIX_LENGTH=24
  POD_CIDR=$IP_PREFIX.128.0/17 SERVICE_CIDR=$IP_PREFIX.64.0/18 DEFAULT_ROUTE=0.0.0.0/0
  KUBERNETES_SERVICE_IP=$IP_PREFIX.64.1
  pod_cidr() { echo "$IP_PREFIX.13$1.0/24"; }
  ;;
ipv6)
  IP_PREFIX=$(printf %x $((0xfd97 + CLUSTER_NUMBER)))
  NETWORK=metastore6 ALL_CIDR=$IP_PREFIX::/16 HOST_IP=$IP_PREFIX::1 NODE_PREFIX_LENGTH=64
  POD_CIDR=$IP_PREFIX:1::/32 SERVICE_CIDR=$IP_PREFIX:2::/112 DEFAULT_ROUTE=::/0
  KUBERNETES_SERVICE_IP=$IP_PREFIX:2::1
  pod_cidr() { echo "$IP_PREFIX:1:$1::/64"; }
  ;;
*) die "IP_FAMILY is '$IP_FAMILY': set it to ipv4 or ipv6" ;;
esac
[ "$CLUSTER_NUMBER" = 0 ] || NETWORK+=-$CLUSTER_NUMBER
node_ip() { echo "$HOST_IP$1"; }
# host_port ADDRESS PORT
host_port() { if [[ $1 == *:* ]]; then echo "[$1]:$2"; else echo "$1:$2"; fi; }

# check_host_for_nodes ALTERNATIVE: exits if nodes cannot run on this machine. Changes nothing.
check_host_for_nodes() {
  as_root true || die "nodes need root, and sudo failed. $1"
  as_root unshare --mount --net --uts true 2>/dev/null ||
    die "nodes need Linux namespaces, which a container has only in privileged mode. $1"
  grep -qE '^\S+ /sys/fs/cgroup(/memory)? cgroup2? rw' /proc/mounts ||
    die "nodes need cgroups, but /sys/fs/cgroup is not writable. $1"
  [ -e /dev/loop-control ] || die "nodes need loop devices, but /dev/loop-control is missing. $1"
  [ ! -e "/sys/class/net/$NETWORK" ] || die "another cluster is running. Remove it with:" \
    "sudo CLUSTER_DIR=$(cat "/sys/class/net/$NETWORK/ifalias") $SCRIPT_DIR/down.sh"

  command -v ip >/dev/null || return 0
  [ -z "$(ip "-${IP_FAMILY#ipv}" route show root "$ALL_CIDR")" ] ||
    die "this machine already uses addresses in $ALL_CIDR. Choose others with IPV4_PREFIX=10.N."
}

# --- processes

# Every process of the cluster inherits this variable, and down.sh kills exactly those that have it.
# A PID file could name an unrelated process after a reboot.
PROCESS_MARK=METASTORE_CLUSTER_PROCESS=$CLUSTER_DIR

# start_daemon NAME COMMAND…: starts a process that outlives this script.
start_daemon() {
  env "$PROCESS_MARK" setsid "${@:2}" >>"$LOGS/$1.log" 2>&1 </dev/null &
  echo $! >"$PIDS/$1"
  disown
}

# is_running NAME: zombies do not count.
is_running() { readlink "/proc/$(cat "$PIDS/$1")/exe" >/dev/null 2>&1; }

# wait_for NAME WHAT COMMAND…: repeats COMMAND until it succeeds. Exits with the log of the daemon
# NAME if that exits, or after a timeout.
wait_for() {
  keep_waiting="is_running $1" poll_seconds=0.5 eventually "${@:2}" && return
  tail -n 10 "$LOGS/$1.log" | cut -c1-400 >&2
  die "see $LOGS/$1.log"
}

# in_node N COMMAND…
in_node() {
  PATH=$KUBERNETES_BIN:$PATH:/usr/sbin:/sbin \
    nsenter --target "$(cat "$PIDS/node-$1")" --mount --net --uts -- "${@:2}"
}

# set_node_link N up|down: connects or disconnects a node, without closing its connections.
set_node_link() { ip -netns "$NETWORK" link set "node-$1" "$2"; }

# --- certificates

# ensure_certificate CA NAME SUBJECT [SAN]: creates $PKI/NAME.{key,crt}, and the CA if necessary.
ensure_certificate() {
  local ca=$PKI/$1 file=$PKI/$2 new_key=(-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes)
  [ ! -e "$file.crt" ] || return 0
  mkdir -p "$CLUSTER_DIR"
  [ -e "$PKI" ] || mkdir -m 700 "$PKI"

  [ -e "$ca.crt" ] || openssl req -x509 "${new_key[@]}" -days 365 -subj "/CN=$1" \
    -addext keyUsage=critical,keyCertSign,cRLSign,digitalSignature \
    -keyout "$ca.key" -out "$ca.crt" 2>/dev/null

  openssl req "${new_key[@]}" -subj "$3" -keyout "$file.key" 2>/dev/null |
    openssl x509 -req -CA "$ca.crt" -CAkey "$ca.key" -days 365 -out "$file.crt" \
      -set_serial "0x$(openssl rand -hex 8)" -extfile <(
        echo keyUsage=critical,digitalSignature
        echo extendedKeyUsage=serverAuth,clientAuth
        [ -z "${4:-}" ] || echo "subjectAltName=$4"
      ) 2>/dev/null
}

# As with kubeadm, the store has a CA of its own, and requires certificates from clients and peers.
ensure_store_certificates() {
  ensure_certificate store-ca store /CN=store IP:127.0.0.1,DNS:localhost
  ensure_certificate store-ca store-client /CN=kube-apiserver-etcd-client
}
STORE_TLS_FLAGS=(--client-cert-auth --peer-client-cert-auth
  --{,peer-}trusted-ca-file="$PKI/store-ca.crt"
  --{,peer-}cert-file="$PKI/store.crt" --{,peer-}key-file="$PKI/store.key")
# The other flags that kubeadm gives etcd.
STORE_KUBEADM_FLAGS=(--snapshot-count=10000 --feature-gates=InitialCorruptCheck=true
  --watch-progress-notify-interval=5s)
# etcd 3.5 has other names for two of them. In a live migration from that version, MetaStore gets
# those names too, as it would from an administrator who copies the flags of the old cluster.
if [[ -n ${SOURCE_ETCD:-} && $("$SOURCE_ETCD" --version) == "etcd Version: 3.5."* ]]; then
  STORE_KUBEADM_FLAGS=(--snapshot-count=10000 --experimental-initial-corrupt-check=true
    --experimental-watch-progress-notify-interval=5s)
fi

# write_kubeconfig NAME SUBJECT [SAN]: writes $CLUSTER_DIR/NAME.kubeconfig, with a new certificate.
write_kubeconfig() {
  ensure_certificate ca "$@"
  install -m 600 /dev/stdin "$CLUSTER_DIR/$1.kubeconfig" <<YAML
apiVersion: v1
kind: Config
clusters:
- name: metastore
  cluster: {server: "$API_URL", certificate-authority-data: $(base64 -w0 "$PKI/ca.crt")}
users:
- name: $1
  user:
    client-certificate-data: $(base64 -w0 "$PKI/$1.crt")
    client-key-data: $(base64 -w0 "$PKI/$1.key")
contexts:
- name: metastore
  context: {cluster: metastore, user: $1}
current-context: metastore
YAML
}

# --- the API server

# kubectl_as USER ARGUMENT…
kubectl_as() {
  "$KUBERNETES_BIN/kubectl" --kubeconfig "$CLUSTER_DIR/$1.kubeconfig" --request-timeout=60s \
    --cache-dir "$CLUSTER_DIR/kubectl-cache" "${@:2}"
}
admin() { kubectl_as admin "$@"; }

# api PATH…: prints the API server's responses. It starts much faster than kubectl.
api() {
  curl --silent --show-error --fail --fail-early --noproxy '*' --max-time 10 \
    --cacert "$PKI/ca.crt" --cert "$PKI/super-admin.crt" --key "$PKI/super-admin.key" \
    "${@/#/$API_URL}"
}
