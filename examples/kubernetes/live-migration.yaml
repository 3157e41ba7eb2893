# Live migration: a cluster that mirrors a running etcd until the cutover. See
# docs/guides/live-migration.md.
apiVersion: metastore.io/v1alpha1
kind: MetaStoreCluster
metadata:
  name: example
spec:
  replicas: 3
  bootstrap:
    mirror:
      # List the etcd Pods, and never etcd's client Service, which will later point to MetaStore.
      endpoints:
        - http://etcd-0.etcd-headless:2379
        - http://etcd-1.etcd-headless:2379
        - http://etcd-2.etcd-headless:2379
