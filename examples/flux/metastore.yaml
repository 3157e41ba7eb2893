# Installs the operator and one cluster with Flux, from a Git repository that has the charts. See
# docs/guides/gitops.md.
apiVersion: source.toolkit.fluxcd.io/v1
kind: GitRepository
metadata:
  name: metastore
  namespace: flux-system
spec:
  url: https://git.example.com/metastore
  ref:
    branch: main
  interval: 10m
---
apiVersion: helm.toolkit.fluxcd.io/v2
kind: HelmRelease
metadata:
  name: metastore-operator
  namespace: flux-system
spec:
  releaseName: metastore-operator
  targetNamespace: metastore-system
  storageNamespace: metastore-system
  chart:
    spec:
      chart: charts/metastore-operator
      sourceRef: {kind: GitRepository, name: metastore}
  interval: 10m
  install:
    createNamespace: true
---
apiVersion: helm.toolkit.fluxcd.io/v2
kind: HelmRelease
metadata:
  name: store
  namespace: flux-system
spec:
  dependsOn:
    - name: metastore-operator
  releaseName: store
  targetNamespace: default
  storageNamespace: default
  chart:
    spec:
      chart: charts/metastore-cluster
      sourceRef: {kind: GitRepository, name: metastore}
  interval: 10m
  # Longer than a rolling restart, and than the operator's own rollback.
  timeout: 15m
  upgrade:
    remediation:
      remediateLastFailure: true
  values:
    fullnameOverride: store
    spec:
      replicas: 3
