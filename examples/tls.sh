#!/usr/bin/env bash
# Generates a CA and certificates with openssl, starts a member that requires TLS from clients and
# peers, writes and reads with metastorectl, rotates the server certificate without a restart, and
# stops the member. These environment variables change its defaults:
#
#   METASTORE    the server (default: metastore in PATH)
#   METASTORECTL the client (default: metastorectl in PATH)
#   PORT         the client port; the peer port is PORT + 1 (default: 12379)
set -euo pipefail

metastore=${METASTORE:-metastore}
metastorectl=${METASTORECTL:-metastorectl}
port=${PORT:-12379}
peer_port=$((port + 1))

# These variables could lead the member or the client to a cluster that matters.
unset "${!ETCD_@}" "${!ETCDCTL_@}" "${!METASTORE_@}"

dir=$(mktemp -d)
server=
trap '[[ -z $server ]] || kill "$server"; wait; rm -rf "$dir"' EXIT
cd "$dir"

echo "== a CA"
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 3650 \
  -subj "/CN=example CA" -keyout ca-key.pem -out ca.pem 2>/dev/null

# issue NAME: writes a certificate for 127.0.0.1 and localhost, valid for both servers and clients.
issue() {
  openssl req -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes \
    -subj "/CN=$1" -keyout "$1-key.new" -out "$1.csr" 2>/dev/null
  openssl x509 -req -in "$1.csr" -CA ca.pem -CAkey ca-key.pem -CAcreateserial -days 365 \
    -extfile <(echo "subjectAltName=IP:127.0.0.1,DNS:localhost
extendedKeyUsage=serverAuth,clientAuth") -out "$1.new" 2>/dev/null
  # A rename is atomic, so nothing ever reads a partial certificate.
  mv "$1.new" "$1.pem"
  mv "$1-key.new" "$1-key.pem"
}

echo "== certificates for the server, peers and a client"
issue server
issue peer
issue client

echo "== a member that requires TLS and client certificates"
"$metastore" --name tls --data-dir "$dir/data" \
  --listen-client-urls "https://127.0.0.1:$port" --advertise-client-urls "https://127.0.0.1:$port" \
  --cert-file server.pem --key-file server-key.pem \
  --client-cert-auth --trusted-ca-file ca.pem \
  --listen-peer-urls "https://127.0.0.1:$peer_port" \
  --initial-advertise-peer-urls "https://127.0.0.1:$peer_port" \
  --initial-cluster "tls=https://127.0.0.1:$peer_port" \
  --peer-cert-file peer.pem --peer-key-file peer-key.pem \
  --peer-client-cert-auth --peer-trusted-ca-file ca.pem \
  >server.log 2>&1 &
server=$!

export ETCDCTL_ENDPOINTS=https://127.0.0.1:$port
export ETCDCTL_CACERT=ca.pem ETCDCTL_CERT=client.pem ETCDCTL_KEY=client-key.pem
for _ in $(seq 100); do
  grep -q "ready to serve client requests" server.log && break
  kill -0 "$server" || { cat server.log; exit 1; }
  sleep 0.2
done

echo "== a client with a certificate"
"$metastorectl" put greeting hello
"$metastorectl" get greeting

echo "== a client without a certificate is rejected, and the server logs why"
if ETCDCTL_CERT='' ETCDCTL_KEY='' "$metastorectl" --command-timeout=2s get greeting 2>/dev/null; then
  echo "the request should have been rejected" >&2
  exit 1
fi
grep -m 1 "rejected connection on client endpoint" server.log

echo "== a new certificate for the server, without a restart"
before=$(openssl x509 -in server.pem -noout -serial)
issue server
"$metastorectl" get greeting
after=$(openssl s_client -connect "127.0.0.1:$port" -CAfile ca.pem \
  -cert client.pem -key client-key.pem </dev/null 2>/dev/null | openssl x509 -noout -serial)
[[ $after != "$before" ]]
echo "the certificate changed from $before to $after"
