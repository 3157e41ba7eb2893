{{/* Leaves room for the suffixes of object names. */}}
{{- define "metastore-operator.fullname" -}}
{{- $name := default .Chart.Name .Values.nameOverride | lower | replace "_" "-" -}}
{{- $fullname := ternary .Release.Name (printf "%s-%s" .Release.Name $name) (contains $name .Release.Name) -}}
{{- default $fullname .Values.fullnameOverride | trunc 50 | trimSuffix "-" -}}
{{- end }}

{{- define "metastore-operator.serviceAccount" -}}
{{- default (include "metastore-operator.fullname" .) .Values.serviceAccount.name -}}
{{- end }}

{{- define "metastore-operator.selector" -}}
app.kubernetes.io/name: metastore-operator
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end }}

{{- define "metastore-operator.labels" -}}
{{ include "metastore-operator.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/part-of: metastore
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" }}
{{- with .Values.commonLabels }}
{{ toYaml . }}
{{- end }}
{{- end }}

{{/* The `annotations` field of an object's metadata, or nothing if there are no annotations. */}}
{{- define "metastore-operator.annotations" -}}
{{- with .Values.commonAnnotations }}
  annotations: {{- toYaml . | nindent 4 }}
{{- end }}
{{- end }}

{{/* OpenShift rejects Pods that set their own user IDs. */}}
{{- define "metastore-operator.podSecurity" -}}
{{- toYaml (ternary (omit .Values.podSecurityContext "runAsUser" "runAsGroup" "fsGroup") .Values.podSecurityContext .Values.openshift) -}}
{{- end }}

{{/* A runbook's URL if one is configured, otherwise its file path. */}}
{{- define "metastore-operator.runbook" -}}
{{- $url := .Values.monitoring.runbookUrl | trimSuffix "/" -}}
{{- ternary "runbook: docs/" (printf "runbook_url: %s/docs/" $url) (empty $url) -}}
{{- end }}

{{- define "metastore-operator.image" -}}
{{- $registry := default .Values.image.registry .Values.global.imageRegistry -}}
{{- $repository := ternary .Values.image.repository (printf "%s/%s" $registry .Values.image.repository) (empty $registry) -}}
{{- if .Values.image.digest -}}
{{ $repository }}@{{ .Values.image.digest }}
{{- else -}}
{{ $repository }}:{{ default .Chart.AppVersion .Values.image.tag }}
{{- end -}}
{{- end }}

{{- define "metastore-operator.serverRepository" -}}
{{- $registry := coalesce .Values.global.imageRegistry .Values.serverImage.registry .Values.image.registry -}}
{{- ternary .Values.serverImage.repository (printf "%s/%s" $registry .Values.serverImage.repository) (empty $registry) -}}
{{- end }}

{{/* The operator's permissions in watched namespaces. It never deletes Pods or execs into them. */}}
{{- define "metastore-operator.rules" -}}
- apiGroups: [metastore.io]
  resources: [metastoreclusters]
  verbs: [get, list, watch, patch]
- apiGroups: [metastore.io]
  resources: [metastorebackups]
  verbs: [get, list, watch, create, patch, delete]
- apiGroups: [metastore.io]
  resources: [metastorebackupschedules, metastorebackupstores, metastoreusers]
  verbs: [get, list, watch]
- apiGroups: [metastore.io]
  resources: [metastoretasks]
  verbs: [get, list, watch, patch, delete]
- apiGroups: [metastore.io]
  resources: [metastoreclusters/status, metastorebackups/status, metastorebackupschedules/status, metastoretasks/status, metastoreusers/status]
  verbs: [patch]
# The OwnerReferencesPermissionEnforcement admission plugin requires this for setting owner references.
- apiGroups: [metastore.io]
  resources: [metastoreclusters/finalizers, metastorebackups/finalizers, metastorebackupschedules/finalizers, metastoretasks/finalizers]
  verbs: [update]
- apiGroups: [apps]
  resources: [statefulsets]
  verbs: [list, watch, create, patch, delete]
- apiGroups: [apps]
  resources: [deployments]
  verbs: [get, list, watch, create, patch, delete]
# The operator patches a label, to take a member out of its Service.
- apiGroups: [""]
  resources: [pods]
  verbs: [list, watch, patch]
- apiGroups: [""]
  resources: [persistentvolumeclaims]
  verbs: [list, watch, create, patch, delete]
- apiGroups: [""]
  resources: [configmaps]
  verbs: [get, list, watch, create, update, patch, delete]
# With OwnerReferencesPermissionEnforcement, adopting the objects of a restored namespace requires the delete verb.
- apiGroups: [""]
  resources: [services, serviceaccounts]
  verbs: [get, list, watch, create, patch, delete]
# Secrets are only accessed by name, never listed.
- apiGroups: [""]
  resources: [secrets]
  verbs: [get, create, patch, delete]
- apiGroups: [batch]
  resources: [jobs]
  verbs: [get, list, watch, create, patch, delete]
- apiGroups: [policy]
  resources: [poddisruptionbudgets]
  verbs: [get, list, watch, create, patch, delete]
- apiGroups: [networking.k8s.io]
  resources: [networkpolicies]
  verbs: [get, list, watch, create, patch, delete]
- apiGroups: [cert-manager.io]
  resources: [certificates]
  verbs: [get, list, watch, create, patch, delete]
- apiGroups: [monitoring.coreos.com]
  resources: [podmonitors]
  verbs: [get, list, watch, create, patch, delete]
- apiGroups: [events.k8s.io]
  resources: [events]
  verbs: [list, create, patch]
{{- end }}
