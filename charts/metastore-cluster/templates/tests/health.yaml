{{- $name := include "metastore-cluster.fullname" . }}
{{- $tls := .Values.spec.tls | default dict }}
{{- $issuer := $tls.issuer | default dict }}
{{- $isEncrypted := ne (($tls.client | default dict).mode | default "Disabled") "Disabled" }}
apiVersion: v1
kind: Pod
metadata:
  name: {{ $name }}-test
  namespace: {{ .Release.Namespace }}
  labels:
    app.kubernetes.io/instance: {{ .Release.Name }}
    app.kubernetes.io/component: test
  annotations:
    helm.sh/hook: test
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  restartPolicy: Never
  automountServiceAccountToken: false
  enableServiceLinks: false
  securityContext:
    runAsNonRoot: true
    runAsUser: 65532
    runAsGroup: 65532
    seccompProfile: {type: RuntimeDefault}
  containers:
    - name: test
      image: {{ .Values.test.image | default (printf "metastore:%s" .Chart.AppVersion) | quote }}
      # A linearizable read through the Service, like a client's.
      command: [metastorectl]
      args:
        - --endpoints={{ ternary "https" "http" $isEncrypted }}://{{ $name }}.{{ .Release.Namespace }}.svc:2379
        {{- if $isEncrypted }}
        - --cacert=/tls/ca.crt
        - --cert=/tls/tls.crt
        - --key=/tls/tls.key
        {{- end }}
        - --command-timeout=30s
        - endpoint
        - health
      # Required in namespaces with a ResourceQuota.
      resources: {requests: {cpu: 10m, memory: 32Mi}, limits: {cpu: 500m, memory: 256Mi}}
      securityContext:
        allowPrivilegeEscalation: false
        readOnlyRootFilesystem: true
        capabilities: {drop: [ALL]}
      {{- if $isEncrypted }}
      volumeMounts:
        - {name: tls, mountPath: /tls, readOnly: true}
      {{- end }}
  {{- if $isEncrypted }}
  volumes:
    - name: tls
      secret:
        secretName: {{ ($issuer.secrets | default dict).client | default (printf "%s-client-tls" $name) }}
        defaultMode: 0444
  {{- end }}
