# One manifest for both the first installation and disaster recovery. The cluster starts from its
# newest data in the bucket, or empty if there is none. See docs/guides/backup.md.
apiVersion: metastore.io/v1alpha1
kind: MetaStoreBackupStore
metadata:
  name: bucket
spec:
  s3: {bucket: backups, prefix: prod, credentialsSecretRef: {name: s3}}
---
apiVersion: metastore.io/v1alpha1
kind: MetaStoreCluster
metadata:
  name: store
spec:
  bootstrap:
    restore:
      latestOrEmpty:
        storeRef:
          name: bucket
---
apiVersion: metastore.io/v1alpha1
kind: MetaStoreBackupSchedule
metadata:
  name: store-hourly
spec:
  clusterRef:
    name: store
  schedule: "0 * * * *"
  storeRef:
    name: bucket
