{{- $name := include "metastore-cluster.fullname" . }}
{{- /* The values may leave out the issuer that the cluster has. */}}
{{- $cluster := lookup "metastore.io/v1alpha1" "MetaStoreCluster" .Release.Namespace $name }}
{{- $issuer := dig "tls" "issuer" (dig "status" "access" "issuer" dict $cluster) .Values.spec }}
apiVersion: v1
kind: Pod
metadata:
  name: {{ $name }}-test
  namespace: {{ .Release.Namespace }}
  labels:
    {{- /* The NetworkPolicy may admit only Pods with these labels. */}}
    {{- $clients := dig "networkPolicy" "clientPodLabels" dict .Values.spec }}
    {{- $own := dict "app.kubernetes.io/instance" .Release.Name "app.kubernetes.io/component" "test" }}
    {{- merge dict $clients $own | toYaml | nindent 4 }}
  annotations:
    helm.sh/hook: test
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  restartPolicy: Never
  automountServiceAccountToken: false
  enableServiceLinks: false
  securityContext:
    runAsNonRoot: true
    {{- /* OpenShift assigns the IDs, and rejects any others. */}}
    {{- if not (.Capabilities.APIVersions.Has "security.openshift.io/v1") }}
    runAsUser: 65532
    runAsGroup: 65532
    {{- end }}
    seccompProfile: {type: RuntimeDefault}
  containers:
    - name: test
      image: {{ .Values.test.image | default (printf "metastore:%s" .Chart.AppVersion) | quote }}
      # A linearizable read through the Service, like a client's.
      command: [metastorectl]
      args: [--command-timeout=30s, --dial-timeout=30s, endpoint, health]
      # The operator knows whether the cluster uses TLS. Without TLS or authentication, the Secrets
      # may not exist.
      envFrom:
        - configMapRef: {name: {{ $name }}-metastorectl}
      env:
        - name: ETCDCTL_USER
          valueFrom: {secretKeyRef: {name: {{ $name }}-operator, key: username, optional: true}}
        - name: ETCDCTL_PASSWORD
          valueFrom: {secretKeyRef: {name: {{ $name }}-operator, key: password, optional: true}}
      # Required in namespaces with a ResourceQuota.
      resources: {requests: {cpu: 10m, memory: 32Mi}, limits: {cpu: 500m, memory: 256Mi}}
      securityContext:
        allowPrivilegeEscalation: false
        readOnlyRootFilesystem: true
        capabilities: {drop: [ALL]}
      volumeMounts:
        - {name: tls, mountPath: /etc/metastore/tls/client, readOnly: true}
  volumes:
    - name: tls
      secret:
        secretName: {{ dig "secrets" "client" (printf "%s-client-tls" $name) $issuer }}
        optional: true
        defaultMode: 0444
