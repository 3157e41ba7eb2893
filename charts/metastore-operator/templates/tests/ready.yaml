apiVersion: v1
kind: Pod
metadata:
  name: {{ include "metastore-operator.fullname" . }}-test
  namespace: {{ .Release.Namespace }}
  labels: {{- include "metastore-operator.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: test
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    {{- with omit (.Values.commonAnnotations | default dict) "helm.sh/hook" "helm.sh/hook-delete-policy" }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  restartPolicy: Never
  serviceAccountName: {{ include "metastore-operator.serviceAccount" . }}
  securityContext: {{- include "metastore-operator.podSecurity" . | nindent 4 }}
  {{- with .Values.image.pullSecrets }}
  imagePullSecrets:
    {{- range . }}
    - name: {{ . }}
    {{- end }}
  {{- end }}
  containers:
    - name: test
      image: {{ include "metastore-operator.image" . | quote }}
      imagePullPolicy: {{ .Values.image.pullPolicy }}
      # Runs with the operator's permissions, to check that the CRDs exist and are readable.
      command: [kubectl-metastore]
      args:
        - --namespace={{ .Values.watch.namespaces | default (list .Release.Namespace) | first }}
        - status
      # Required in namespaces with a ResourceQuota.
      resources: {requests: {cpu: 10m, memory: 32Mi}, limits: {cpu: 500m, memory: 256Mi}}
      securityContext: {{- toYaml .Values.containerSecurityContext | nindent 8 }}
