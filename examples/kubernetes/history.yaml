# Point-in-time recovery: archives 30 days of changes to S3. The Secret `s3` holds AWS_ACCESS_KEY_ID
# and AWS_SECRET_ACCESS_KEY, and the Secret `backup-key` holds the output of age-keygen in age.key.
apiVersion: metastore.io/v1alpha1
kind: MetaStoreBackupStore
metadata:
  name: archive
  namespace: default
spec:
  s3:
    bucket: backups
    prefix: prod
    credentialsSecretRef:
      name: s3
  encryptionKeyRef:
    name: backup-key
---
apiVersion: metastore.io/v1alpha1
kind: MetaStoreCluster
metadata:
  name: store
  namespace: default
spec:
  replicas: 3
  storage:
    size: 10Gi
  history:
    retention: 30d
    storeRef:
      name: archive
