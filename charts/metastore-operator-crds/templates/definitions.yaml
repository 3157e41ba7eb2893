{{- if not (.Files.Glob "files/*.yaml") }}
{{- fail "the chart has no CRDs in files/" }}
{{- end }}
{{- range $path, $_ := .Files.Glob "files/*.yaml" }}
{{- $definition := $.Files.Get $path | fromYaml }}
{{- $annotations := dict }}
{{- if $.Values.keep }}
{{- $_ := set $annotations "helm.sh/resource-policy" "keep" }}
{{- end }}
{{- $annotations = merge $annotations $.Values.annotations }}
{{- $_ := set $definition.metadata "annotations" $annotations }}
{{- $_ := set $definition.metadata "labels" (dict "app.kubernetes.io/part-of" "metastore" "app.kubernetes.io/managed-by" $.Release.Service) }}
---
{{ toYaml $definition }}
{{- end }}
