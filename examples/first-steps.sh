#!/usr/bin/env bash
# Uses metastorectl to write and read keys, run a transaction, and attach a key to a lease. Needs a
# member on port 2379 (`make run`).
set -euo pipefail

export ETCDCTL_ENDPOINTS=${ETCDCTL_ENDPOINTS:-http://127.0.0.1:2379}

echo "== a key and its history"
metastorectl put first-steps/colour blue
metastorectl put first-steps/colour green
metastorectl get first-steps/colour --write-out=json

echo "== all keys with a prefix"
metastorectl put first-steps/shape round
metastorectl get --prefix first-steps/

echo "== a transaction: change the colour only if it is green"
metastorectl txn <<'TXN'
value("first-steps/colour") = "green"

put first-steps/colour red

get first-steps/colour

TXN

echo "== a key that lives as long as its lease"
lease=$(metastorectl lease grant 60 | awk '{print $2}')
metastorectl put --lease="$lease" first-steps/session here
metastorectl lease revoke "$lease"
metastorectl get first-steps/session

echo "== clean up"
metastorectl del --prefix first-steps/
