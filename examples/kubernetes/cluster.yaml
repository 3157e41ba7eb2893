# Three members with default settings, and the plain HTTP API.
apiVersion: metastore.io/v1alpha1
kind: MetaStoreCluster
metadata:
  name: example
  namespace: default
spec:
  replicas: 3
  storage:
    size: 1Gi
  config:
    httpApi: true
