# A kube-apiserver for a hosted control plane, which stores its data in the cluster in
# secure-cluster.yaml. To add a second control plane, replace tenant-a with another name throughout.
# First create the key that signs service account tokens, and a token for the administrator:
#
#   kubectl create secret generic tenant-a --from-literal=sa.key="$(openssl genrsa)" \
#     --from-literal=tokens.csv="$(openssl rand -hex 16),admin,admin,system:masters"
apiVersion: metastore.io/v1alpha1
kind: MetaStoreUser
metadata:
  name: tenant-a
spec:
  clusterRef:
    name: secure
  # kube-apiserver cannot send a password.
  authentication: Certificate
  permissions:
    - {access: ReadWrite, prefix: /tenant-a/}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: tenant-a
spec:
  selector:
    matchLabels: {app: tenant-a}
  template:
    metadata:
      labels: {app: tenant-a}
    spec:
      automountServiceAccountToken: false
      containers:
        - name: kube-apiserver
          image: registry.k8s.io/kube-apiserver:v1.34.3
          command:
            - kube-apiserver
            - --etcd-servers=$(ENDPOINT)
            - --etcd-cafile=/etcd/ca.crt
            - --etcd-certfile=/etcd/tls.crt
            - --etcd-keyfile=/etcd/tls.key
            - --etcd-prefix=/tenant-a
            # Only root may compact, so leave that to the cluster (see its `config.compaction`).
            - --etcd-compaction-interval=0
            # Without --tls-cert-file, kube-apiserver writes a self-signed certificate here.
            - --cert-dir=/certificates
            - --authorization-mode=RBAC
            - --token-auth-file=/keys/tokens.csv
            - --service-account-issuer=https://kubernetes.default.svc
            - --service-account-key-file=/keys/sa.key
            - --service-account-signing-key-file=/keys/sa.key
            - --service-cluster-ip-range=10.96.0.0/16
          env:
            - name: ENDPOINT
              valueFrom:
                secretKeyRef: {name: tenant-a-user, key: endpoint}
          volumeMounts:
            - {name: etcd, mountPath: /etcd}
            - {name: keys, mountPath: /keys}
            - {name: certificates, mountPath: /certificates}
          readinessProbe:
            httpGet: {scheme: HTTPS, port: 6443, path: /readyz}
            timeoutSeconds: 15
          resources:
            requests: {cpu: 250m, memory: 256Mi}
            limits: {cpu: "2", memory: 1Gi}
          securityContext:
            allowPrivilegeEscalation: false
            # The image's binary does not start without this capability.
            capabilities: {drop: [ALL], add: [NET_BIND_SERVICE]}
      volumes:
        - name: etcd
          secret: {secretName: tenant-a-user}
        - name: keys
          secret: {secretName: tenant-a}
        - name: certificates
          emptyDir: {}
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        seccompProfile: {type: RuntimeDefault}
---
apiVersion: v1
kind: Service
metadata:
  name: tenant-a
spec:
  selector: {app: tenant-a}
  ports:
    - {port: 443, targetPort: 6443}
