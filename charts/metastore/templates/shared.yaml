{{- $name := include "metastore.name" . }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "metastore.labels" . | nindent 4 }}
automountServiceAccountToken: false
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-headless
  namespace: {{ .Release.Namespace }}
  labels: {{- include "metastore.labels" . | nindent 4 }}
spec:
  clusterIP: None
  # Members must find each other before they can become ready.
  publishNotReadyAddresses: true
  selector: {{- include "metastore.selector" . | nindent 4 }}
  ports:
    - {name: client, port: 2379, targetPort: client}
    - {name: peer, port: 2380, targetPort: peer}
    - {name: metrics, port: 2381, targetPort: metrics}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "metastore.labels" . | nindent 4 }}
  {{- with .Values.service.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  selector: {{- include "metastore.selector" . | nindent 4 }}
  ports:
    - {name: client, port: 2379, targetPort: client}
{{- if and .Values.pdb.create (gt (int .Values.replicaCount) 1) }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "metastore.labels" . | nindent 4 }}
spec:
  minAvailable: {{ add (div (int .Values.replicaCount) 2) 1 }}
  selector:
    matchLabels: {{- include "metastore.selector" . | nindent 6 }}
{{- end }}
{{- if and .Values.auth.peer.secureTransport (not .Values.auth.peer.existingSecret) }}
{{- $secret := include "metastore.peerSecret" . }}
{{- $data := (lookup "v1" "Secret" .Release.Namespace $secret).data }}
{{- if not $data }}
{{- $pair := genSelfSignedCert $name nil (list (printf "*.%s" (include "metastore.domain" .))) 3650 }}
{{- $data = dict "ca.crt" (b64enc $pair.Cert) "tls.crt" (b64enc $pair.Cert) "tls.key" (b64enc $pair.Key) }}
{{- end }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $secret }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "metastore.labels" . | nindent 4 }}
type: kubernetes.io/tls
# Immutable, because re-rendering the chart could generate a certificate that the running members do not trust.
immutable: true
data: {{- toYaml $data | nindent 2 }}
{{- end }}
{{- if .Values.networkPolicy.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "metastore.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "metastore.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels: {{- include "metastore.selector" . | nindent 14 }}
    # All other ports stay open for sidecars and meshes. Some network plugins only honor the first port of a range.
    - ports:
        - {port: 2379, protocol: TCP}
        - {port: 2381, protocol: TCP}
        - {port: 1, endPort: 2379, protocol: TCP}
        - {port: 2381, endPort: 65535, protocol: TCP}
{{- end }}
{{- if .Values.metrics.podMonitor.enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "metastore.labels" . | nindent 4 }}
spec:
  selector:
    matchLabels: {{- include "metastore.selector" . | nindent 6 }}
  podMetricsEndpoints:
    - port: metrics
      path: /metrics
      # etcd's dashboard and alerts select jobs with "etcd" in their name, and treat each job as one cluster.
      relabelings:
        - {targetLabel: job, replacement: metastore-etcd/{{ .Release.Namespace }}/{{ $name }}}
{{- end }}
{{- if .Values.metrics.prometheusRule.enabled }}
{{- $members := printf `{namespace="%s", pod=~"%s-[0-9]+"}` .Release.Namespace $name }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "metastore.labels" . | nindent 4 }}
spec:
  groups:
    - name: {{ $name }}
      rules:
        - alert: MetaStoreNoLeader
          expr: etcd_server_has_leader{{ $members }} == 0
          for: 1m
          labels: {severity: critical}
        # A Pod without an IP has no `up` series.
        - alert: MetaStoreMembersAbsent
          expr: (sum(up{{ $members }}) or vector(0)) < {{ .Values.replicaCount }}
          for: 10m
          labels: {severity: warning, namespace: {{ .Release.Namespace | quote }}, metastore_cluster: {{ $name | quote }}}
        - alert: MetaStoreAllMembersAbsent
          expr: absent(up{{ $members }} == 1)
          for: 2m
          labels: {severity: critical, namespace: {{ .Release.Namespace | quote }}, metastore_cluster: {{ $name | quote }}}
        - alert: MetaStoreNearlyFull
          expr: etcd_mvcc_db_total_size_in_bytes{{ $members }} / etcd_server_quota_backend_bytes > 0.9
          for: 10m
          labels: {severity: warning}
{{- end }}
{{- range .Values.extraObjects }}
---
{{ toYaml . }}
{{- end }}
