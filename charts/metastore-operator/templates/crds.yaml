{{- /* These are templates, because Helm never upgrades the files in a chart's crds/ directory. */}}
{{- if .Values.crds.enabled }}
{{- $annotations := deepCopy .Values.crds.annotations }}
{{- if .Values.crds.keep }}
{{- $_ := set $annotations "helm.sh/resource-policy" "keep" }}
{{- end }}
{{- range $path, $_ := required "the chart has no CRDs in files/crds/" (.Files.Glob "files/crds/*.yaml" | default nil) }}
{{- $crd := $.Files.Get $path | fromYaml }}
{{- $_ := set $crd.metadata "annotations" $annotations }}
{{- $_ := set $crd.metadata "labels" (include "metastore-operator.labels" $ | fromYaml) }}
---
{{ toYaml $crd }}
{{- end }}
{{- end }}
