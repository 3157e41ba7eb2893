# A PostgreSQL primary and a replica, which Patroni coordinates through the cluster in
# secure-cluster.yaml. Patroni publishes no image: build one with PostgreSQL and
# `pip install 'patroni[etcd3,psycopg3]'`. First create the password of PostgreSQL:
#
#   kubectl create secret generic postgres --from-literal=password="$(openssl rand -hex 16)"
apiVersion: metastore.io/v1alpha1
kind: MetaStoreUser
metadata:
  name: patroni
spec:
  clusterRef:
    name: secure
  # Patroni uses the JSON gateway, where only a password identifies a user.
  authentication: Password
  permissions:
    - {access: ReadWrite, prefix: /service/patroni/}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: patroni
data:
  patroni.yaml: |
    scope: patroni
    etcd3:
      protocol: https
      cacert: /etcd/ca.crt
      cert: /etcd/tls.crt
      key: /etcd/tls.key
      # Always connect through the Service, instead of discovering the individual members.
      use_proxies: true
    restapi:
      listen: 0.0.0.0:8008
    bootstrap:
      dcs: {}
      initdb: [{encoding: UTF8}]
    postgresql:
      listen: 0.0.0.0:5432
      data_dir: /data/postgresql
      pgpass: /data/pgpass
      parameters: {unix_socket_directories: /tmp}
      authentication:
        superuser: {username: postgres}
        replication: {username: replicator}
      pg_hba:
        - host all all all scram-sha-256
        - host replication replicator all scram-sha-256
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: patroni
spec:
  replicas: 2
  serviceName: patroni
  selector:
    matchLabels: {app: patroni}
  template:
    metadata:
      labels: {app: patroni}
    spec:
      enableServiceLinks: false
      containers:
        - name: patroni
          image: patroni:4.1.5
          command: [patroni, /config/patroni.yaml]
          env:
            - name: PATRONI_ETCD3_HOST
              valueFrom:
                secretKeyRef: {name: patroni-user, key: host}
            - name: PATRONI_ETCD3_USERNAME
              valueFrom:
                secretKeyRef: {name: patroni-user, key: username}
            - name: PATRONI_ETCD3_PASSWORD
              valueFrom:
                secretKeyRef: {name: patroni-user, key: password}
            - name: PATRONI_SUPERUSER_PASSWORD
              valueFrom:
                secretKeyRef: {name: postgres, key: password}
            - {name: PATRONI_REPLICATION_PASSWORD, value: $(PATRONI_SUPERUSER_PASSWORD)}
            - name: PATRONI_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - {name: PATRONI_RESTAPI_CONNECT_ADDRESS, value: "$(PATRONI_NAME).patroni:8008"}
            - {name: PATRONI_POSTGRESQL_CONNECT_ADDRESS, value: "$(PATRONI_NAME).patroni:5432"}
          volumeMounts:
            - {name: etcd, mountPath: /etcd}
            - {name: config, mountPath: /config}
            - {name: data, mountPath: /data}
          readinessProbe:
            httpGet: {port: 8008, path: /health}
            timeoutSeconds: 5
          resources:
            requests: {cpu: 100m, memory: 256Mi}
            limits: {cpu: "2", memory: 1Gi}
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
      volumes:
        - name: etcd
          secret: {secretName: patroni-user}
        - name: config
          configMap: {name: patroni}
      securityContext:
        runAsNonRoot: true
        runAsUser: 999
        fsGroup: 999
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 1Gi}
---
apiVersion: v1
kind: Service
metadata:
  name: patroni
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: patroni}
