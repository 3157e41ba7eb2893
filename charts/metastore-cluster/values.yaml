# Replaces the chart's name, or its alias, in the default name of the cluster.
nameOverride: ""
# Name of the cluster and of its Service, at most 46 characters. Defaults to `RELEASE-CHART`, or to
# the release name if that contains the chart's name. A default name that would be too long is
# shortened.
fullnameOverride: ""
# Additional labels of the MetaStoreCluster.
labels: {}
# Annotations of the MetaStoreCluster.
annotations: {}
# The spec of the MetaStoreCluster. docs/reference/metastorecluster.md lists its fields.
spec:
  # Number of members: 1, 3, 5 or 7.
  replicas: 3
  storage:
    # Size of each member's PVC.
    size: 10Gi
# If set, the chart creates a MetaStoreBackupStore with this spec, and with the same name as the
# cluster. Example: `{s3: {bucket: my-backups}}`.
backupStore: {}
# Backup schedules to create, by name. Each value is the spec of a MetaStoreBackupSchedule without
# `clusterRef`. Its `storeRef` defaults to the store from `backupStore`. Example: `{nightly:
# {schedule: "0 3 * * *"}}`.
backups: {}
# Users to create, one for each application. Each item is the spec of a MetaStoreUser without
# `clusterRef`. The operator writes the credentials of the user NAME in the cluster CLUSTER to the
# Secret `CLUSTER-NAME-user`. Example: `[{name: shop, permissions: [{access: ReadWrite,
# prefix: shop/}]}]`.
users: []
test:
  # Image for `helm test`, which runs `metastorectl` to read from the cluster through its Service.
  # Defaults to `metastore` with the chart's appVersion as its tag, so set it if your images are in
  # a registry.
  image: ""
