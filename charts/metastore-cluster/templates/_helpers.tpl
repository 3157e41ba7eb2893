{{/*
Shortens `name` to `limit` characters. A hash replaces the end, so that different names stay different.
*/}}
{{- define "metastore-cluster.shorten" -}}
{{- if gt (len .name) .limit -}}
{{ .name | trunc (sub .limit 9 | int) | trimSuffix "-" }}-{{ sha256sum .name | trunc 8 }}
{{- else -}}
{{ .name }}
{{- end -}}
{{- end }}

{{/* The name of the MetaStoreCluster, which its CRD limits to 46 characters. */}}
{{- define "metastore-cluster.fullname" -}}
{{- $name := default .Chart.Name .Values.nameOverride | lower | replace "_" "-" -}}
{{- $fullname := ternary .Release.Name (printf "%s-%s" .Release.Name $name) (contains $name .Release.Name) -}}
{{- $fullname = include "metastore-cluster.shorten" (dict "name" (replace "." "-" $fullname) "limit" 46) -}}
{{- default $fullname .Values.fullnameOverride -}}
{{- end }}

{{- define "metastore-cluster.labels" -}}
app.kubernetes.io/managed-by: {{ .Release.Service }}
app.kubernetes.io/instance: {{ .Release.Name }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" }}
{{- end }}
