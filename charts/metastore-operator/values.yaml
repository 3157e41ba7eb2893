global:
  # Registry of both the operator's and the server's image. Overrides `image.registry` and
  # `serverImage.registry`.
  imageRegistry: ""
crds:
  # Install and upgrade the CRDs. If a Kubernetes cluster has several releases of this chart, enable
  # this in only one of them.
  enabled: true
  # Keep the CRDs when the release is uninstalled, or `crds.enabled` is turned off. **Deleting the
  # CRDs deletes every cluster.**
  keep: true
  # Additional annotations for the CRDs.
  annotations: {}
image:
  # Registry of the operator's image. Leave it empty if the image from `make images` is already
  # loaded on the nodes.
  registry: ""
  # Repository of the operator's image.
  repository: metastore-operator
  # Tag of the operator's image. Defaults to the chart's appVersion.
  tag: ""
  # Digest, such as sha256:…, to use instead of the tag.
  digest: ""
  # Pull policy of the operator's image.
  pullPolicy: IfNotPresent
  # Names of image pull Secrets.
  pullSecrets: []
# The image that members run, unless their cluster sets `spec.image`.
serverImage:
  # Registry of the server's image. Defaults to `image.registry`.
  registry: ""
  # Repository of the server's image.
  repository: metastore
  # Version for new clusters without `spec.version`. Defaults to the chart's appVersion.
  version: ""
# Number of operator Pods. Only one is active at a time. A second Pod speeds up failover when a node
# is lost.
replicas: 1
# How many clusters may do a rolling restart at once after an operator upgrade. 0 means no limit.
maxConcurrentRollouts: 1
# Omit user IDs from Pods. Set this on OpenShift, which assigns user IDs per namespace.
openshift: false
watch:
  # Namespaces in which the operator manages clusters, or all namespaces if the list is empty. If
  # you list namespaces, the operator gets a Role in each of them instead of a ClusterRole.
  namespaces: []
rbac:
  # Create the roles and role bindings that the operator needs.
  create: true
  # Add permissions for MetaStore's custom resources to the built-in view, edit and admin roles.
  aggregateClusterRoles: true
serviceAccount:
  # Create the operator's ServiceAccount.
  create: true
  # Name of the operator's ServiceAccount. Defaults to the name of the chart's other objects.
  name: ""
  # Annotations of the operator's ServiceAccount.
  annotations: {}
# Format of the operator's log: `json` or `text`.
logFormat: json
# Level of the operator's log: `error`, `warn`, `info`, `debug` or `trace`.
logLevel: info
# Resources of the operator's container. Members get theirs from `spec.pods.resources` of their
# cluster.
resources:
  requests:
    cpu: 50m
    memory: 64Mi
  limits:
    memory: 256Mi
# Node selector of the operator's Pods.
nodeSelector: {}
# Tolerations of the operator's Pods.
tolerations: []
# Affinity of the operator's Pods.
affinity: {}
# Topology spread constraints of the operator's Pods. They are only useful with several replicas.
topologySpreadConstraints: []
# Update strategy of the Deployment. If empty, the Kubernetes default is used.
updateStrategy: {}
# PriorityClass of the operator's Pods.
priorityClassName: ""
# Additional annotations of the operator's Pods.
podAnnotations: {}
# Additional labels of the operator's Pods.
podLabels: {}
# Additional labels of the chart's objects.
commonLabels: {}
# Additional annotations of the chart's objects, except the CRDs, which have `crds.annotations`.
commonAnnotations: {}
# Replaces the chart's name in the names of its objects.
nameOverride: ""
# Name of the chart's objects. Defaults to `RELEASE-CHART`, or to the release name if that contains
# the chart's name.
fullnameOverride: ""
# Additional environment variables of the operator, such as `HTTPS_PROXY`.
extraEnv: []
# Additional command-line arguments of the operator.
extraArgs: []
# Security context of the operator's Pods.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  seccompProfile:
    type: RuntimeDefault
# Security context of the operator's container.
containerSecurityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]
monitoring:
  # Create a Prometheus Operator PodMonitor for the operator itself.
  podMonitor: false
  # Create a PrometheusRule with the alerts for members, clusters and the operator. Requires
  # `podMonitor`.
  prometheusRule: false
  # Create a ConfigMap with the Grafana dashboard.
  dashboard: false
  # Labels to put on the PrometheusRule and on all PodMonitors, including those of clusters, so that
  # your Prometheus selects them.
  labels: {}
  # URL under which you can browse the files of the MetaStore repository. Alerts use it to link to
  # their runbooks. If it is empty, alerts give only the runbook's file path.
  runbookUrl: ""
networkPolicy:
  # Create a NetworkPolicy that allows connections to the operator's Pods only on port 8080, which
  # serves metrics and health checks.
  enabled: false
# Additional Kubernetes objects to install with the chart.
extraObjects: []
