{{- if .Values.serviceAccount.create }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ include "metastore-operator.serviceAccount" . }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "metastore-operator.labels" . | nindent 4 }}
  {{- with mustMergeOverwrite (dict) (.Values.commonAnnotations | default dict) (.Values.serviceAccount.annotations | default dict) }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
{{- end }}
{{- if .Values.rbac.create }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ include "metastore-operator.fullname" . }}-lease
  namespace: {{ .Release.Namespace }}
  labels: {{- include "metastore-operator.labels" . | nindent 4 }}
  {{- include "metastore-operator.annotations" . }}
rules:
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    verbs: [create]
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    resourceNames: [metastore-operator]
    verbs: [get, update]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ include "metastore-operator.fullname" . }}-lease
  namespace: {{ .Release.Namespace }}
  labels: {{- include "metastore-operator.labels" . | nindent 4 }}
  {{- include "metastore-operator.annotations" . }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ include "metastore-operator.fullname" . }}-lease
subjects:
  - kind: ServiceAccount
    name: {{ include "metastore-operator.serviceAccount" . }}
    namespace: {{ .Release.Namespace }}
{{- if .Values.watch.namespaces }}
{{- range .Values.watch.namespaces }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ include "metastore-operator.fullname" $ }}
  namespace: {{ . }}
  labels: {{- include "metastore-operator.labels" $ | nindent 4 }}
  {{- include "metastore-operator.annotations" $ }}
rules:
  {{- include "metastore-operator.rules" $ | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ include "metastore-operator.fullname" $ }}
  namespace: {{ . }}
  labels: {{- include "metastore-operator.labels" $ | nindent 4 }}
  {{- include "metastore-operator.annotations" $ }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ include "metastore-operator.fullname" $ }}
subjects:
  - kind: ServiceAccount
    name: {{ include "metastore-operator.serviceAccount" $ }}
    namespace: {{ $.Release.Namespace }}
{{- end }}
{{- else }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ include "metastore-operator.fullname" . }}
  labels: {{- include "metastore-operator.labels" . | nindent 4 }}
  {{- include "metastore-operator.annotations" . }}
rules:
  {{- include "metastore-operator.rules" . | nindent 2 }}
  # To spread members, and to replace those whose volumes are tied to a cordoned node.
  - apiGroups: [""]
    resources: [nodes]
    verbs: [list, watch]
  - apiGroups: [""]
    resources: [persistentvolumes]
    verbs: [get]
  # To detect CRDs that are older than the operator.
  - apiGroups: [apiextensions.k8s.io]
    resources: [customresourcedefinitions]
    resourceNames:
      {{- range $path, $_ := required "the chart has no CRDs in files/crds/" (.Files.Glob "files/crds/*.yaml" | default nil) }}
      - {{ base $path | trimSuffix ".yaml" }}.metastore.io
      {{- end }}
    verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ include "metastore-operator.fullname" . }}
  labels: {{- include "metastore-operator.labels" . | nindent 4 }}
  {{- include "metastore-operator.annotations" . }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: {{ include "metastore-operator.fullname" . }}
subjects:
  - kind: ServiceAccount
    name: {{ include "metastore-operator.serviceAccount" . }}
    namespace: {{ .Release.Namespace }}
{{- end }}
{{- if .Values.rbac.aggregateClusterRoles }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ include "metastore-operator.fullname" . }}-view
  labels:
    {{- include "metastore-operator.labels" . | nindent 4 }}
    rbac.authorization.k8s.io/aggregate-to-view: "true"
    rbac.authorization.k8s.io/aggregate-to-edit: "true"
    rbac.authorization.k8s.io/aggregate-to-admin: "true"
  {{- include "metastore-operator.annotations" . }}
rules:
  - apiGroups: [metastore.io]
    resources: ["*"]
    verbs: [get, list, watch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ include "metastore-operator.fullname" . }}-edit
  labels:
    {{- include "metastore-operator.labels" . | nindent 4 }}
    rbac.authorization.k8s.io/aggregate-to-edit: "true"
    rbac.authorization.k8s.io/aggregate-to-admin: "true"
  {{- include "metastore-operator.annotations" . }}
rules:
  - apiGroups: [metastore.io]
    resources: [metastoreclusters, metastoreclusters/scale, metastorebackups, metastorebackupschedules, metastorebackupstores, metastoretasks, metastoreusers]
    verbs: [create, update, patch, delete]
{{- end }}
{{- end }}
