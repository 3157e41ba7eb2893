# A volume for `kubectl metastore backup CLUSTER --claim backups`.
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
