# shellcheck shell=bash
# Sourced by the examples that do more than write their own keys. Starts a member in the temporary
# directory $dir, and points all clients at it. When the example exits, the member is stopped and
# the directory is deleted.

# These variables could lead the member or the clients to a cluster that matters.
unset "${!ETCD_@}" "${!ETCDCTL_@}" "${!METASTORE_@}"

dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT

# With sockets instead of ports, no other server can respond in this member's place.
export ETCDCTL_ENDPOINTS=unix://$dir/client
metastore --name scratch --data-dir "$dir/data" \
  --listen-client-urls "$ETCDCTL_ENDPOINTS" --advertise-client-urls "$ETCDCTL_ENDPOINTS" \
  --listen-peer-urls "unix://$dir/peer" --initial-advertise-peer-urls "unix://$dir/peer" \
  >"$dir/member.log" 2>&1 &
metastorectl --command-timeout=60s endpoint health >/dev/null || { cat "$dir/member.log"; exit 1; }
