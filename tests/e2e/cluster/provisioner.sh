#!/usr/bin/env bash
# Provisions, expands and deletes a directory under $CLUSTER_DIR/volumes for each PVC of the
# StorageClass `standard`. Started by up.sh; runs until stopped.
#
# The PVs are `local`, not hostPath, so that the kubelet applies fsGroup as it does for cloud
# volumes. All nodes share the directories, so Pods can move between nodes.
. "$(dirname "${BASH_SOURCE[0]}")/env.sh"

CLASS=standard
POLL_INTERVAL_SECONDS=2

# provision NAMESPACE NAME UID SIZE: idempotent, because the PV is named after the PVC's UID.
provision() {
  local volume=pvc-$3
  # If the disk is full, retry on the next poll.
  mkdir -p "$CLUSTER_DIR/volumes/$volume" || return 0
  admin create -f - <<YAML || true
apiVersion: v1
kind: PersistentVolume
metadata:
  name: $volume
  annotations: {pv.kubernetes.io/provisioned-by: $PROVISIONER}
spec:
  storageClassName: $CLASS
  capacity: {storage: "$4"}
  accessModes: [ReadWriteOnce]
  persistentVolumeReclaimPolicy: Delete
  claimRef: {apiVersion: v1, kind: PersistentVolumeClaim, namespace: $1, name: $2, uid: $3}
  local: {path: "$CLUSTER_DIR/volumes/$volume"}
  nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: Exists}]}]}}
YAML
}

# expand_volume NAMESPACE NAME VOLUME SIZE: a directory has no size limit, so only the API objects
# are updated.
expand_volume() {
  local capacity='{"capacity":{"storage":"'$4'"}}'
  admin patch pv "$3" --type=merge -p "{\"spec\":$capacity}" &&
    admin patch pvc -n "$1" "$2" --subresource=status --type=merge -p "{\"status\":$capacity}" || true
}

delete_volume() {
  rm -rf "${CLUSTER_DIR:?}/volumes/$1"
  admin delete pv "$1" --wait=false || true
}

while true; do
  sleep "$POLL_INTERVAL_SECONDS"
  claims=$(api /api/v1/persistentvolumeclaims) || continue
  volumes=$(api /api/v1/persistentvolumes) || continue
  jq -r --arg class "$CLASS" '.items[] | select(.spec.storageClassName == $class and .metadata.deletionTimestamp == null and .status.phase == "Pending")
    | [.metadata.namespace, .metadata.name, .metadata.uid, .spec.resources.requests.storage] | @tsv' <<<"$claims" |
    while IFS=$'\t' read -r namespace name uid size; do
      jq -e --arg name "pvc-$uid" 'any(.items[]; .metadata.name == $name)' <<<"$volumes" >/dev/null || provision "$namespace" "$name" "$uid" "$size"
    done
  jq -r --arg class "$CLASS" '.items[] | select(.spec.storageClassName == $class and .status.phase == "Bound"
      and .spec.resources.requests.storage != .status.capacity.storage)
    | [.metadata.namespace, .metadata.name, .spec.volumeName, .spec.resources.requests.storage] | @tsv' <<<"$claims" |
    while IFS=$'\t' read -r namespace name volume size; do expand_volume "$namespace" "$name" "$volume" "$size"; done
  jq -r --arg class "$CLASS" '.items[] | select(.spec.storageClassName == $class and .status.phase == "Released" and .metadata.deletionTimestamp == null)
    | .metadata.name' <<<"$volumes" |
    while read -r volume; do delete_volume "$volume"; done
done
