{{- if .Values.monitoring.podMonitor }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ include "metastore-operator.fullname" . }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "metastore-operator.labels" . | nindent 4 }}
    {{- with .Values.monitoring.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
  {{- include "metastore-operator.annotations" . }}
spec:
  selector:
    matchLabels: {{- include "metastore-operator.selector" . | nindent 6 }}
  podMetricsEndpoints:
    - port: http
      path: /metrics
      # Keep each cluster's namespace label instead of the operator's.
      honorLabels: true
      # The default job name includes the release and namespace, so member alerts might match it.
      relabelings:
        - {targetLabel: job, replacement: metastore-operator}
{{- end }}
{{- if .Values.monitoring.prometheusRule }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ include "metastore-operator.fullname" . }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "metastore-operator.labels" . | nindent 4 }}
    {{- with .Values.monitoring.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
  {{- include "metastore-operator.annotations" . }}
spec:
  groups:
    {{- $leader := printf "absent(metastore_operator_leader{namespace=%q}" .Release.Namespace }}
    {{- range list "files/rules.yaml" "files/operator-rules.yaml" }}
    {{- $groups := regexReplaceAll "(?s)^.*?\ngroups:\n" (required (printf "%s is missing" .) ($.Files.Get .)) "" }}
    {{- /* Another installation must not hide the absence of this one. */}}
    {{- $groups = replace "absent(metastore_operator_leader" $leader $groups }}
    {{- /* Other jobs, such as that of the control plane's etcd, have alerts of their own. */}}
    {{- $groups = replace `job=~".*(etcd|metastore).*"` `job=~"metastore-etcd/.*"` $groups }}
    {{- $groups = replace `, job!~"metastore-(operator|archiver)"` "" $groups }}
    {{- $groups | replace "runbook: docs/" (include "metastore-operator.runbook" $) | trimSuffix "\n" | nindent 2 }}
    {{- end }}
{{- end }}
{{- if .Values.monitoring.dashboard }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "metastore-operator.fullname" . }}-dashboard
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "metastore-operator.labels" . | nindent 4 }}
    grafana_dashboard: "1"
  {{- include "metastore-operator.annotations" . }}
data:
  metastore.json: |
    {{- .Files.Get "files/dashboard.json" | required "files/dashboard.json is missing" | nindent 4 }}
{{- end }}
{{- if .Values.networkPolicy.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "metastore-operator.fullname" . }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "metastore-operator.labels" . | nindent 4 }}
  {{- include "metastore-operator.annotations" . }}
spec:
  podSelector:
    matchLabels: {{- include "metastore-operator.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports:
        - port: 8080
          protocol: TCP
{{- end }}
{{- range .Values.extraObjects }}
---
{{ toYaml . }}
{{- end }}
