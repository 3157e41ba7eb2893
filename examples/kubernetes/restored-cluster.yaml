# A backup of the cluster in backup.yaml, and a new cluster that is restored from it.
apiVersion: metastore.io/v1alpha1
kind: MetaStoreBackup
metadata:
  name: first
  namespace: default
spec:
  clusterRef:
    name: source
  storeRef:
    name: backups
---
apiVersion: metastore.io/v1alpha1
kind: MetaStoreCluster
metadata:
  name: restored
  namespace: default
spec:
  replicas: 1
  storage:
    size: 1Gi
  bootstrap:
    restore:
      backupRef:
        name: first
