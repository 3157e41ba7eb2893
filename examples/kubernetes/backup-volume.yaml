# A backup store on a volume, for `kubectl metastore backup CLUSTER --store backups`.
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
