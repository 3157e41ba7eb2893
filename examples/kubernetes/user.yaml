# A user of the cluster in secure-cluster.yaml. The operator writes its password, the endpoint and
# the TLS files into the Secret orders-user.
apiVersion: metastore.io/v1alpha1
kind: MetaStoreUser
metadata:
  name: orders
  namespace: default
spec:
  clusterRef:
    name: secure
  permissions:
    - access: ReadWrite
      prefix: orders/
    - access: Read
      key: prices
