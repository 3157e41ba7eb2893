# Client and peer TLS with an operator-managed CA (Secret secure-ca), and authentication. The root
# password is in the Secret secure-root.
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
