{{- $name := include "metastore.name" . }}
{{- $client := .Values.auth.client }}
{{- $peer := .Values.auth.peer }}
{{- if and $client.secureTransport (not $client.existingSecret) }}
{{- fail "auth.client.secureTransport needs auth.client.existingSecret" }}
{{- end }}
{{- $found := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- $isPlain := contains "--listen-peer-urls=http://0.0.0.0:2380\"" (toJson $found) }}
{{- if and $isPlain $peer.secureTransport (not $peer.acceptPlainText) }}
{{- fail "members of this release use plaintext peer connections, and cannot connect to members with TLS. Set auth.peer.secureTransport=false to keep plaintext. To enable TLS, set auth.peer.acceptPlainText=true, then give each member its https URL with `metastorectl member update`, then set auth.peer.acceptPlainText=false" }}
{{- end }}
{{- $count := int (dig "spec" "replicas" 0 ($found | default dict)) }}
{{- if and $count (ne $count (int .Values.replicaCount)) }}
{{- fail (printf "replicaCount cannot change from %d to %d: the cluster could lose its quorum. Use the operator if you need to scale" $count (int .Values.replicaCount)) }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "metastore.labels" . | nindent 4 }}
  {{- with .Values.commonAnnotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  replicas: {{ .Values.replicaCount }}
  serviceName: {{ $name }}-headless
  podManagementPolicy: Parallel
  updateStrategy:
    type: RollingUpdate
  persistentVolumeClaimRetentionPolicy: {{- toYaml .Values.persistentVolumeClaimRetentionPolicy | nindent 4 }}
  selector:
    matchLabels: {{- include "metastore.selector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "metastore.labels" . | nindent 8 }}
        {{- with .Values.podLabels }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      {{- with .Values.podAnnotations }}
      annotations: {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      serviceAccountName: {{ $name }}
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds }}
      securityContext: {{- toYaml .Values.podSecurityContext | nindent 8 }}
      {{- with .Values.image.pullSecrets }}
      imagePullSecrets:
        {{- range . }}
        - name: {{ . }}
        {{- end }}
      {{- end }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ . }}
      {{- end }}
      {{- if .Values.topologySpreadConstraints }}
      topologySpreadConstraints: {{- toYaml .Values.topologySpreadConstraints | nindent 8 }}
      {{- end }}
      {{- if .Values.affinity }}
      affinity: {{- toYaml .Values.affinity | nindent 8 }}
      {{- else if not .Values.topologySpreadConstraints }}
      # Use anti-affinity, because the scheduler ignores all soft spread constraints if nodes have no zone label.
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            {{- range $key := list "topology.kubernetes.io/zone" "kubernetes.io/hostname" }}
            - weight: 100
              podAffinityTerm:
                topologyKey: {{ $key }}
                labelSelector:
                  matchLabels: {{- include "metastore.selector" $ | nindent 20 }}
            {{- end }}
      {{- end }}
      {{- with .Values.initContainers }}
      initContainers: {{- toYaml . | nindent 8 }}
      {{- end }}
      containers:
        - name: metastore
          image: {{ include "metastore.image" . | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [metastore]
          args:
            - --name=$(POD_NAME)
            - --data-dir=/var/lib/metastore/data
            - --listen-client-urls={{ include "metastore.clientScheme" . }}://0.0.0.0:2379
            - --listen-peer-urls={{ include "metastore.peerScheme" . }}://0.0.0.0:2380{{ if and $peer.secureTransport $peer.acceptPlainText }},http://0.0.0.0:2380{{ end }}
            - --listen-metrics-urls=http://0.0.0.0:2381
            - --advertise-client-urls={{ include "metastore.clientScheme" . }}://$(POD_NAME).{{ include "metastore.domain" . }}:2379
            - --initial-advertise-peer-urls={{ include "metastore.peerScheme" . }}://$(POD_NAME).{{ include "metastore.domain" . }}:2380
            - --initial-cluster={{ include "metastore.initialCluster" . }}
            - --initial-cluster-token={{ default (printf "%s-%s" .Release.Namespace .Release.Name) .Values.initialClusterToken }}
            - --initial-cluster-state=new
            - --log-level={{ .Values.logLevel }}
            - --auto-compaction-mode={{ .Values.autoCompactionMode }}
            - --auto-compaction-retention={{ .Values.autoCompactionRetention }}
            {{- if .Values.quotaBackendBytes }}
            - --quota-backend-bytes={{ int64 .Values.quotaBackendBytes }}
            {{- end }}
            {{- if $client.secureTransport }}
            - --cert-file=/etc/metastore/tls/server/tls.crt
            - --key-file=/etc/metastore/tls/server/tls.key
            {{- if $client.enableAuthentication }}
            - --client-cert-auth=true
            - --trusted-ca-file=/etc/metastore/tls/server/ca.crt
            {{- end }}
            {{- end }}
            {{- if $peer.secureTransport }}
            - --peer-cert-file=/etc/metastore/tls/peer/tls.crt
            - --peer-key-file=/etc/metastore/tls/peer/tls.key
            - --peer-client-cert-auth=true
            - --peer-trusted-ca-file=/etc/metastore/tls/peer/ca.crt
            # Reject client certificates from the same CA. Skip the source address check, which fails behind a proxy.
            - --peer-cert-allowed-hostname=$(POD_NAME).{{ include "metastore.domain" . }}
            - --peer-skip-client-san-verification=true
            {{- end }}
            {{- range .Values.extraArgs }}
            - {{ . | quote }}
            {{- end }}
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            {{- with .Values.extraEnvVars }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports:
            - {name: client, containerPort: 2379}
            - {name: peer, containerPort: 2380}
            - {name: metrics, containerPort: 2381}
          startupProbe:
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 2
            failureThreshold: 21600
            timeoutSeconds: 5
          livenessProbe:
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 10
            failureThreshold: 6
            timeoutSeconds: 5
          readinessProbe:
            httpGet: {path: /readyz, port: metrics}
            periodSeconds: 5
            failureThreshold: 2
            timeoutSeconds: 5
          resources: {{- toYaml .Values.resources | nindent 12 }}
          securityContext: {{- toYaml .Values.containerSecurityContext | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/metastore}
            - {name: tmp, mountPath: /tmp}
            {{- if $client.secureTransport }}
            - {name: server-tls, mountPath: /etc/metastore/tls/server, readOnly: true}
            {{- end }}
            {{- if $peer.secureTransport }}
            - {name: peer-tls, mountPath: /etc/metastore/tls/peer, readOnly: true}
            {{- end }}
            {{- with .Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
        {{- with .Values.sidecars }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      volumes:
        - name: tmp
          emptyDir: {}
        {{- if not .Values.persistence.enabled }}
        - name: data
          emptyDir: {}
        {{- end }}
        {{- if $client.secureTransport }}
        - name: server-tls
          secret: {secretName: {{ $client.existingSecret }}, defaultMode: 0440}
        {{- end }}
        {{- if $peer.secureTransport }}
        - name: peer-tls
          secret: {secretName: {{ include "metastore.peerSecret" . }}, defaultMode: 0440}
        {{- end }}
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      {{- with .Values.nodeSelector }}
      nodeSelector: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.tolerations }}
      tolerations: {{- toYaml . | nindent 8 }}
      {{- end }}
  {{- if .Values.persistence.enabled }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
        {{- with .Values.persistence.annotations }}
        annotations: {{- toYaml . | nindent 10 }}
        {{- end }}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.persistence.size }}
  {{- end }}
