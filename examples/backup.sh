#!/usr/bin/env bash
# Backs up a running member on port 2379 (`make run`), verifies the backup, and restores it into a
# new data directory. Leaves backup.db and restored.metastore in the current directory.
set -euo pipefail

export ETCDCTL_ENDPOINTS=${ETCDCTL_ENDPOINTS:-http://127.0.0.1:2379}

echo "== save: a consistent snapshot from one member"
metastorectl snapshot save backup.db

echo "== verify: digest, pages, history"
metastoreutl snapshot status backup.db --write-out=table
metastoreutl verify backup.db

echo "== restore: a new single-member cluster"
metastoreutl snapshot restore backup.db --data-dir restored.metastore \
  --name one --initial-cluster one=http://127.0.0.1:2380 \
  --initial-advertise-peer-urls http://127.0.0.1:2380

echo "== the new member's IDs and revision"
metastoreutl inspect restored.metastore
echo "start it with: metastore --name one --data-dir restored.metastore"
