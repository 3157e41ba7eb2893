#!/usr/bin/env bash
# Backs up a running member, verifies the backup, and restores it into a new data directory. It
# starts a member of its own, and leaves example.db and restored.metastore in the current directory.
set -euo pipefail

# shellcheck source=scratch-member.sh
source "$(dirname "${BASH_SOURCE[0]}")/scratch-member.sh"
metastorectl put greeting hello

echo "== save: a consistent snapshot from one member"
metastorectl snapshot save example.db

echo "== verify: digest, pages, history"
metastoreutl snapshot status example.db --write-out=table
metastoreutl verify example.db

echo "== restore: a new single-member cluster"
metastoreutl snapshot restore example.db --data-dir restored.metastore \
  --name one --initial-cluster one=http://127.0.0.1:2380 \
  --initial-advertise-peer-urls http://127.0.0.1:2380

echo "== the new member's IDs and revision"
metastoreutl inspect restored.metastore
echo "start it with: metastore --name one --data-dir restored.metastore"
