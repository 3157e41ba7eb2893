# An application that connects to the cluster in secure-cluster.yaml with its own client
# certificate, and prints every change under shop/. See docs/guides/applications.md.
apiVersion: metastore.io/v1alpha1
kind: MetaStoreUser
metadata:
  name: shop
spec:
  clusterRef:
    name: secure
  authentication: Certificate
  permissions:
    - {access: ReadWrite, prefix: shop/}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: shop
spec:
  selector:
    matchLabels: {app: shop}
  template:
    metadata:
      labels: {app: shop}
    spec:
      containers:
        - name: shop
          image: metastore:0.1.0
          command: [metastorectl, watch, --prefix, shop/]
          env:
            - name: ETCDCTL_ENDPOINTS
              valueFrom:
                secretKeyRef: {name: shop-user, key: endpoint}
            - {name: ETCDCTL_CACERT, value: /etcd/ca.crt}
            - {name: ETCDCTL_CERT, value: /etcd/tls.crt}
            - {name: ETCDCTL_KEY, value: /etcd/tls.key}
          volumeMounts:
            - {name: etcd, mountPath: /etcd}
          resources:
            requests: {cpu: 10m, memory: 32Mi}
            limits: {cpu: 500m, memory: 128Mi}
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
      volumes:
        - name: etcd
          secret: {secretName: shop-user}
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        seccompProfile: {type: RuntimeDefault}
