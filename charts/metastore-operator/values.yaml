global:
  # Overrides image.registry and serverImage.registry.
  imageRegistry: ""
crds:
  # Install and upgrade the CRDs. Only one release in a Kubernetes cluster can do so.
  enabled: true
  # Keep the CRDs when the release is uninstalled, or `crds.enabled` is turned off. **Deleting the
  # CRDs deletes every cluster.**
  keep: true
  # Additional annotations for the CRDs.
  annotations: {}
image:
  # Leave empty if the image from `make images` is already loaded on the nodes.
  registry: ""
  repository: metastore-operator
  # Defaults to the chart's appVersion.
  tag: ""
  # Digest, such as sha256:…, to use instead of the tag.
  digest: ""
  pullPolicy: IfNotPresent
  # Names of image pull Secrets.
  pullSecrets: []
# The server's image, for clusters without `spec.image`.
serverImage:
  # Defaults to image.registry.
  registry: ""
  repository: metastore
  # Version for new clusters without `spec.version`. Defaults to the chart's appVersion.
  version: ""
# Only one replica is active. A second one speeds up failover when a node is lost.
replicas: 1
# How many clusters may do a rolling restart at once after an operator upgrade. 0 means no limit.
maxConcurrentRollouts: 1
# Omit user IDs from Pods, because OpenShift assigns them per namespace.
openshift: false
watch:
  # Namespaces to watch, or all if empty. If set, the operator gets Roles there instead of a
  # ClusterRole.
  namespaces: []
rbac:
  create: true
  # Add the custom resources to the built-in view, edit and admin roles.
  aggregateClusterRoles: true
serviceAccount:
  create: true
  # Defaults to the name of the chart's other objects.
  name: ""
  annotations: {}
logFormat: json
logLevel: info
resources:
  requests:
    cpu: 50m
    memory: 64Mi
  limits:
    memory: 256Mi
nodeSelector: {}
tolerations: []
affinity: {}
# Only useful with several replicas.
topologySpreadConstraints: []
# Update strategy of the Deployment. If empty, the Kubernetes default is used.
updateStrategy: {}
priorityClassName: ""
podAnnotations: {}
podLabels: {}
commonLabels: {}
commonAnnotations: {}
# Replaces the chart's name in the names of its objects.
nameOverride: ""
# Name of the chart's objects. Defaults to `RELEASE-CHART`, or to the release name if that contains
# the chart's name.
fullnameOverride: ""
# Additional environment variables of the operator, such as `HTTPS_PROXY`.
extraEnv: []
extraArgs: []
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  seccompProfile:
    type: RuntimeDefault
containerSecurityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]
monitoring:
  # Create a Prometheus Operator PodMonitor for the operator itself.
  podMonitor: false
  # Create alerts for members, clusters and the operator. Requires `podMonitor`.
  prometheusRule: false
  # Create a ConfigMap with the Grafana dashboard.
  dashboard: false
  # Labels by which your Prometheus selects the PrometheusRule and all PodMonitors, including those
  # of clusters.
  labels: {}
  # URL of this repository, used for the runbook links in alerts. If empty, alerts only give the
  # file path.
  runbookUrl: ""
networkPolicy:
  enabled: false
# Additional Kubernetes objects.
extraObjects: []
