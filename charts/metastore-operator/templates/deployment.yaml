apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ include "metastore-operator.fullname" . }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "metastore-operator.labels" . | nindent 4 }}
  {{- include "metastore-operator.annotations" . }}
spec:
  replicas: {{ .Values.replicas }}
  {{- with .Values.updateStrategy }}
  strategy: {{- toYaml . | nindent 4 }}
  {{- end }}
  selector:
    matchLabels: {{- include "metastore-operator.selector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "metastore-operator.labels" . | nindent 8 }}
        {{- with .Values.podLabels }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      {{- with .Values.podAnnotations }}
      annotations: {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      serviceAccountName: {{ include "metastore-operator.serviceAccount" . }}
      securityContext: {{- include "metastore-operator.podSecurity" . | nindent 8 }}
      {{- with .Values.image.pullSecrets }}
      imagePullSecrets:
        {{- range . }}
        - name: {{ . }}
        {{- end }}
      {{- end }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ . }}
      {{- end }}
      containers:
        - name: operator
          image: {{ include "metastore-operator.image" . | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [metastore-operator]
          args:
            - --listen=0.0.0.0:8080
            - --log-format={{ .Values.logFormat }}
            {{- with .Values.watch.namespaces }}
            - --namespaces={{ join "," . }}
            {{- end }}
            {{- range .Values.extraArgs }}
            - {{ . | quote }}
            {{- end }}
          env:
            # Environment variables instead of arguments, because `kubectl metastore plan` also runs in this container.
            - name: METASTORE_OPERATOR_SERVER_REPOSITORY
              value: {{ include "metastore-operator.serverRepository" . | quote }}
            - name: METASTORE_OPERATOR_SERVER_VERSION
              value: {{ default .Chart.AppVersion .Values.serverImage.version | quote }}
            - name: METASTORE_OPERATOR_IMAGE
              value: {{ include "metastore-operator.image" . | quote }}
            - name: METASTORE_OPERATOR_MAX_CONCURRENT_ROLLOUTS
              value: {{ .Values.maxConcurrentRollouts | quote }}
            - name: METASTORE_OPERATOR_OPENSHIFT
              value: {{ .Values.openshift | quote }}
            {{- with .Values.monitoring.labels }}
            - name: METASTORE_OPERATOR_POD_MONITOR_LABELS
              value: {{ toJson . | quote }}
            {{- end }}
            - name: METASTORE_OPERATOR_LEASE_NAMESPACE
              value: {{ .Release.Namespace | quote }}
            - name: METASTORE_OPERATOR_IDENTITY
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: RUST_LOG
              value: {{ printf "%s,kube_runtime=warn,tower=warn" .Values.logLevel | quote }}
            {{- with .Values.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports:
            - name: http
              containerPort: 8080
          livenessProbe:
            httpGet:
              path: /healthz
              port: http
            periodSeconds: 20
            timeoutSeconds: 5
          readinessProbe:
            httpGet:
              path: /readyz
              port: http
          resources: {{- toYaml .Values.resources | nindent 12 }}
          securityContext: {{- toYaml .Values.containerSecurityContext | nindent 12 }}
      {{- with .Values.nodeSelector }}
      nodeSelector: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.tolerations }}
      tolerations: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.affinity }}
      affinity: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.topologySpreadConstraints }}
      topologySpreadConstraints: {{- toYaml . | nindent 8 }}
      {{- end }}
