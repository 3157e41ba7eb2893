global:
  # Overrides image.registry.
  imageRegistry: ""
image:
  # Leave empty if the image from `make images` is already loaded on the nodes.
  registry: ""
  repository: metastore
  # Defaults to the chart's appVersion.
  tag: ""
  # Digest, such as sha256:…, to use instead of the tag.
  digest: ""
  pullPolicy: IfNotPresent
  pullSecrets: []
# Number of members: 1, 3, 5 or 7. It cannot be changed later; use the operator if you need to scale.
replicaCount: 3
# DNS domain of the Kubernetes cluster.
clusterDomain: cluster.local
# Initial cluster token. Derived from the namespace and release name by default.
initialClusterToken: ""
# Additional server flags.
extraArgs: []
# Additional environment variables.
extraEnvVars: []
logLevel: info
autoCompactionMode: periodic
# 0 disables automatic compaction.
autoCompactionRetention: "0"
# In bytes. 0 uses the server's default.
quotaBackendBytes: 0
auth:
  client:
    # TLS for clients, using existingSecret (tls.crt, tls.key, ca.crt).
    secureTransport: false
    enableAuthentication: false
    existingSecret: ""
  peer:
    # Peer TLS. Without it, anyone who can reach port 2380 has full access, even with authentication enabled.
    secureTransport: true
    # A Secret with tls.crt, tls.key and ca.crt, valid for `*.<release>-headless.<namespace>.svc.<clusterDomain>`. If empty, the chart generates one that is valid for ten years. Required with Argo CD and other tools that render the chart without cluster access.
    existingSecret: ""
    # Also accept plaintext from peers. Only for migrating a running release to TLS.
    acceptPlainText: false
persistence:
  enabled: true
  storageClass: ""
  # At least five times the quota, which is 2 GiB by default.
  size: 10Gi
  annotations: {}
persistentVolumeClaimRetentionPolicy:
  whenDeleted: Retain
  whenScaled: Retain
service:
  type: ClusterIP
  annotations: {}
pdb:
  create: true
networkPolicy:
  # Only members can reach the peer port, 2380, if the network plugin enforces NetworkPolicies.
  enabled: true
metrics:
  podMonitor:
    enabled: false
  prometheusRule:
    enabled: false
resources: {}
nodeSelector: {}
tolerations: []
# If this and topologySpreadConstraints are empty, members are spread across zones and nodes where possible.
affinity: {}
topologySpreadConstraints: []
priorityClassName: ""
podAnnotations: {}
podLabels: {}
commonLabels: {}
commonAnnotations: {}
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault
containerSecurityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]
terminationGracePeriodSeconds: 60
# Additional containers in the member Pods.
sidecars: []
# Containers that run before the server.
initContainers: []
extraVolumes: []
# Mounts of extraVolumes in the server's container.
extraVolumeMounts: []
# Additional Kubernetes objects.
extraObjects: []
