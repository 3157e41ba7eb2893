# CoreDNS serves the zone example.org from the cluster in secure-cluster.yaml. To add a record:
#
#   kubectl metastore shell secure -- metastorectl put /skydns/org/example/www '{"host":"192.0.2.1"}'
apiVersion: metastore.io/v1alpha1
kind: MetaStoreUser
metadata:
  name: coredns
spec:
  clusterRef:
    name: secure
  authentication: Certificate
  permissions:
    - {access: Read, prefix: /skydns/}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: coredns
data:
  Corefile: |
    example.org:1053 {
      errors
      etcd {
        endpoint {$ENDPOINT}
        tls /etcd/tls.crt /etcd/tls.key /etcd/ca.crt
      }
    }
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: coredns
spec:
  selector:
    matchLabels: {app: coredns}
  template:
    metadata:
      labels: {app: coredns}
    spec:
      containers:
        - name: coredns
          image: registry.k8s.io/coredns/coredns:v1.8.4
          args: [-conf, /config/Corefile]
          env:
            - name: ENDPOINT
              valueFrom:
                secretKeyRef: {name: coredns-user, key: endpoint}
          volumeMounts:
            - {name: etcd, mountPath: /etcd}
            - {name: config, mountPath: /config}
          readinessProbe:
            tcpSocket: {port: 1053}
          resources:
            requests: {cpu: 10m, memory: 32Mi}
            limits: {cpu: 500m, memory: 256Mi}
          securityContext:
            allowPrivilegeEscalation: false
            # Newer CoreDNS images do not start without this capability.
            capabilities: {drop: [ALL], add: [NET_BIND_SERVICE]}
      volumes:
        - name: etcd
          secret: {secretName: coredns-user}
        - name: config
          configMap: {name: coredns}
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        seccompProfile: {type: RuntimeDefault}
---
apiVersion: v1
kind: Service
metadata:
  name: coredns
spec:
  selector: {app: coredns}
  ports:
    - {port: 53, targetPort: 1053, protocol: UDP}
