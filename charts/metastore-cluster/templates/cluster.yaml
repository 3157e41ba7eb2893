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
{{- range $schedule, $spec := .Values.backups }}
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
  {{- toYaml $spec | nindent 2 }}
{{- end }}
