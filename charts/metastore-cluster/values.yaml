# Replaces the chart's name, or its alias, in the name of the cluster.
nameOverride: ""
# Name of the cluster and of its Service, at most 46 characters. Defaults to `RELEASE-CHART`, or to
# the release name if that contains the chart's name. A longer default is shortened.
fullnameOverride: ""
# Labels and annotations of the MetaStoreCluster.
labels: {}
annotations: {}
# The spec of the MetaStoreCluster. docs/reference/metastorecluster.md lists its fields.
spec:
  replicas: 3
  storage:
    size: 10Gi
# The spec of a MetaStoreBackupStore, which gets the name of the cluster: {s3: {bucket: my-backups}}
backupStore: {}
# Backup schedules by name: {nightly: {schedule: "0 3 * * *"}}. Each value is the spec of a
# MetaStoreBackupSchedule without clusterRef. Its storeRef defaults to `backupStore`.
backups: {}
# Users, which need `spec.auth.enabled`: [{name: shop, permissions: [{access: ReadWrite, prefix:
# shop/}]}]. Each is the spec of a MetaStoreUser without clusterRef. The user NAME of the cluster
# CLUSTER gets the Secret `CLUSTER-NAME-user`.
users: []
test:
  # Image with metastorectl for `helm test`, which reads through the Service. Defaults to the server
  # image.
  image: ""
