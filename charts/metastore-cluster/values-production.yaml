# A complete cluster for production. Like every new cluster, it requires TLS and authentication.
# Copy this file, adapt the sizes, the bucket and the user, and create two Secrets:
#
#   kubectl create secret generic s3 --from-literal=AWS_ACCESS_KEY_ID=… --from-literal=AWS_SECRET_ACCESS_KEY=…
#   kubectl create secret generic backup-key --from-file=age.key   # the output of age-keygen
#
# Keep a copy of age.key outside Kubernetes: no backup can be restored without it.
fullnameOverride: store
spec:
  replicas: 3
  # After the loss of the cluster, these same values restore its newest data.
  bootstrap:
    restore:
      latestOrEmpty:
        storeRef: {name: store}
  storage:
    # The storage quota is 20% of this size.
    size: 20Gi
  pods:
    resources:
      requests: {cpu: 500m, memory: 2Gi}
      limits: {memory: 2Gi}
  tls:
    client:
      clientAuth: true
  networkPolicy:
    # Only Pods with this label in the cluster's namespace can reach the client port.
    clientPodLabels: {store-client: "true"}
  # Archives every change, for undo and point-in-time recovery.
  history:
    storeRef: {name: store}
    retention: 7d
backupStore:
  s3:
    bucket: backups
    prefix: production
    credentialsSecretRef: {name: s3}
  encryptionKeyRef: {name: backup-key}
backups:
  nightly:
    schedule: "0 3 * * *"
    immediate: true
users:
  - name: app
    permissions:
      - {access: ReadWrite, prefix: app/}
