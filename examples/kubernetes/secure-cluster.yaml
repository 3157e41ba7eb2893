# A cluster with mutual TLS for clients and peers, and with authentication. The operator creates a
# CA in the Secret secure-ca, and the root password in the Secret secure-root.
apiVersion: metastore.io/v1alpha1
kind: MetaStoreCluster
metadata:
  name: secure
  namespace: default
spec:
  replicas: 1
  storage:
    size: 1Gi
  tls:
    client:
      mode: Required
      clientAuth: true
    peer:
      mode: Required
    issuer:
      operatorCA: {}
  auth:
    enabled: true
  # The volumes are deleted with this object. Leave this out for data that matters.
  deletion:
    policy: Delete
