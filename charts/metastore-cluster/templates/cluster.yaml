{{- $name := include "metastore-cluster.fullname" . }}
apiVersion: metastore.io/v1alpha1
kind: MetaStoreCluster
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "metastore-cluster.labels" . | nindent 4 }}
    {{- with .Values.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
  {{- with .Values.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec: {{- toYaml .Values.spec | nindent 2 }}
{{- with .Values.backupStore }}
---
apiVersion: metastore.io/v1alpha1
kind: MetaStoreBackupStore
metadata:
  name: {{ $name }}
  namespace: {{ $.Release.Namespace }}
  labels: {{- include "metastore-cluster.labels" $ | nindent 4 }}
spec: {{- toYaml . | nindent 2 }}
{{- end }}
{{- range $schedule, $spec := .Values.backups }}
{{- if not (or $spec.storeRef $.Values.backupStore) }}
{{- fail (printf "backups.%s has no store: set backupStore, or backups.%s.storeRef" $schedule $schedule) }}
{{- end }}
---
apiVersion: metastore.io/v1alpha1
kind: MetaStoreBackupSchedule
metadata:
  name: {{ include "metastore-cluster.shorten" (dict "name" (printf "%s-%s" $name $schedule) "limit" 41) }}
  namespace: {{ $.Release.Namespace }}
  labels: {{- include "metastore-cluster.labels" $ | nindent 4 }}
spec:
  clusterRef:
    name: {{ $name }}
  {{- if not $spec.storeRef }}
  storeRef:
    name: {{ $name }}
  {{- end }}
  {{- toYaml $spec | nindent 2 }}
{{- end }}
{{- range .Values.users }}
{{- if not (dig "auth" "enabled" true $.Values.spec) }}
{{- fail "users need authentication: set spec.auth.enabled to true" }}
{{- end }}
---
apiVersion: metastore.io/v1alpha1
kind: MetaStoreUser
metadata:
  name: {{ $name }}-{{ .name }}
  namespace: {{ $.Release.Namespace }}
  labels: {{- include "metastore-cluster.labels" $ | nindent 4 }}
spec:
  clusterRef:
    name: {{ $name }}
  {{- toYaml . | nindent 2 }}
{{- end }}
