# A cluster in a namespace with a ResourceQuota. Backups go to an S3 bucket, and authenticate with
# the IAM role of the Pods' service account instead of an access key.
apiVersion: v1
kind: ResourceQuota
metadata:
  name: team
spec:
  hard:
    requests.cpu: "4"
    limits.memory: 12Gi
---
apiVersion: metastore.io/v1alpha1
kind: MetaStoreCluster
metadata:
  name: shop
spec:
  replicas: 3
  storage:
    size: 10Gi
  pods:
    # The resources of each member. They also apply to the Pods that take, verify and restore
    # backups, unless `jobs` overrides them.
    resources:
      requests:
        cpu: 500m
      limits:
        memory: 2Gi
    serviceAccount:
      annotations:
        eks.amazonaws.com/role-arn: arn:aws:iam::111122223333:role/shop-backups
    labels:
      cost-center: "42"
    jobs:
      scratch:
        size: 20Gi
---
apiVersion: metastore.io/v1alpha1
kind: MetaStoreBackupStore
metadata:
  name: bucket
spec:
  s3:
    bucket: shop-backups
    region: eu-central-1
---
apiVersion: metastore.io/v1alpha1
kind: MetaStoreBackupSchedule
metadata:
  name: nightly
spec:
  clusterRef:
    name: shop
  schedule: "0 3 * * *"
  storeRef:
    name: bucket
