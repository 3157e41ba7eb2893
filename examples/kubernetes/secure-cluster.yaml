# Every new cluster requires TLS and authentication. This one also requires client certificates, so
# its users can log in with a certificate instead of a password. The operator creates a CA in the
# Secret secure-ca, and the root password in the Secret secure-root.
apiVersion: metastore.io/v1alpha1
kind: MetaStoreCluster
metadata:
  name: secure
  namespace: default
spec:
  replicas: 3
  storage:
    size: 1Gi
  tls:
    client:
      clientAuth: true
