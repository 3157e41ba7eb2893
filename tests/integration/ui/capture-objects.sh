#!/usr/bin/env bash
# Has a real kube-apiserver write some objects, and saves each of their versions in objects.json.
# The browser tests replay that file, so that they need no control plane.
#
#   capture-objects.sh DIRECTORY     the directory of metastore
set -euo pipefail

here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
binaries=${1:?usage: capture-objects.sh DIRECTORY}
kubernetes=$("$here/../../tools/install-kubernetes.sh" control-plane)
readonly STORE=http://127.0.0.1:23871 PEER=http://127.0.0.1:23872 API_PORT=23873
work=$(mktemp -d)
trap 'jobs -p | xargs -r kill -KILL; rm -rf "$work"' EXIT

kubectl() {
  "$kubernetes/kubectl" --kubeconfig=/dev/null --cache-dir="$work/cache" --token=admin \
    --server="https://127.0.0.1:$API_PORT" --insecure-skip-tls-verify "$@"
}

# capture KEY…: appends each key's name, and the request that puts its current value.
capture() {
  local key
  for key; do
    curl -fsS "$STORE/v3/kv/range" -d "{\"key\":\"$(printf %s "$key" | base64 -w0)\"}" |
      jq -e --arg key "$key" '.kvs[0] // error("\($key) is missing") | [$key, {key, value}]' >>"$work/versions"
  done
}

"$binaries/metastore" --data-dir="$work/data" --listen-client-urls="$STORE" \
  --advertise-client-urls="$STORE" --listen-peer-urls="$PEER" 2>"$work/store.log" &
openssl ecparam -genkey -name prime256v1 -noout -out "$work/sa.key"
echo admin,admin,1,system:masters >"$work/tokens"
"$kubernetes/kube-apiserver" --etcd-servers="$STORE" --cert-dir="$work" --secure-port="$API_PORT" \
  --bind-address=127.0.0.1 --advertise-address=127.0.0.1 --endpoint-reconciler-type=none \
  --token-auth-file="$work/tokens" --service-cluster-ip-range=10.96.0.0/24 \
  --service-account-issuer=test --service-account-{,signing-}key-file="$work/sa.key" \
  --disable-admission-plugins=ServiceAccount 2>"$work/apiserver.log" &
until kubectl get namespace default >/dev/null 2>&1; do
  kill -0 $! || { cat "$work/apiserver.log" >&2; exit 1; }
  sleep 2
done

kubectl create -f - <<YAML
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: parcels.example.com}
spec:
  group: example.com
  names: {kind: Parcel, plural: parcels}
  scope: Namespaced
  versions:
  - {name: v1, served: true, storage: true,
     schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}}
YAML
kubectl wait --for=condition=Established --timeout=2m crd/parcels.example.com
kubectl apply -f - <<YAML
{apiVersion: v1, kind: ConfigMap, metadata: {name: settings}, data: {generation: a}}
---
{apiVersion: v1, kind: Secret, metadata: {name: login}, stringData: {password: hunter2}}
---
{apiVersion: v1, kind: Pod, metadata: {name: web},
 spec: {containers: [{name: web, image: "web:1", resources: {limits: {memory: 64Mi}}}]}}
---
{apiVersion: coordination.k8s.io/v1, kind: Lease, metadata: {name: node},
 spec: {holderIdentity: first, renewTime: "2027-01-01T00:00:00.000000Z"}}
---
{apiVersion: example.com/v1, kind: Parcel, metadata: {name: gift}, spec: {weight: 1}}
YAML
readonly LEASE=/registry/leases/default/node
changed=(/registry/{configmaps/default/settings,pods/default/web,example.com/parcels/default/gift})
capture "${changed[@]}" /registry/secrets/default/login "$LEASE"

kubectl patch configmap settings --type=merge -p '{"data":{"generation":"b"}}'
kubectl set image pod/web web=web:2
kubectl patch parcel gift --type=merge -p '{"spec":{"weight":2}}'
kubectl patch lease node --type=merge -p '{"spec":{"renewTime":"2027-01-01T00:00:10.000000Z"}}'
capture "${changed[@]}" "$LEASE"
kubectl patch lease node --type=merge -p '{"spec":{"holderIdentity":"second"}}'
capture "$LEASE"

jq --slurp . "$work/versions" >"$here/objects.json"
