# Three members with the default settings, which require TLS and authentication. The HTTP API is on.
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
