# A cluster that is backed up to a volume every night. The schedule keeps a week of daily backups,
# and twelve monthly ones.
apiVersion: metastore.io/v1alpha1
kind: MetaStoreCluster
metadata:
  name: source
  namespace: default
spec:
  replicas: 1
  storage:
    size: 1Gi
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: backups
  namespace: default
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests:
      storage: 1Gi
---
apiVersion: metastore.io/v1alpha1
kind: MetaStoreBackupStore
metadata:
  name: backups
  namespace: default
spec:
  pvc:
    claimName: backups
---
apiVersion: metastore.io/v1alpha1
kind: MetaStoreBackupSchedule
metadata:
  name: nightly
  namespace: default
spec:
  clusterRef:
    name: source
  schedule: "0 3 * * *"
  timeZone: Europe/Berlin
  storeRef:
    name: backups
  retention:
    keepLast: 3
    daily: 7
    monthly: 12
