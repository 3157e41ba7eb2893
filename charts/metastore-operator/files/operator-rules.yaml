# Prometheus alerts that are based on the operator's metrics. The operator exports no metrics for a
# hibernated or deleted cluster, so none of these alerts fires for such a cluster.
groups:
  - name: metastore-operator
    rules:
      - alert: MetaStoreOperatorAbsent
        expr: 'absent(metastore_operator_leader == 1)'
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: 'No MetaStore operator is running as leader, or Prometheus is not scraping it. No MetaStoreCluster alert can fire.'
          runbook: docs/operations/runbooks.md#the-operator-is-absent
      - alert: MetaStoreOperatorReconcileErrors
        expr: 'sum(increase(metastore_operator_reconcile_duration_seconds_count{outcome="failure"}[5m])) > 3'
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: 'The MetaStore operator keeps failing to reconcile.'
          runbook: docs/operations/runbooks.md#the-operator-is-not-reconciling
      # The next two alerts must fire before the liveness probe restarts the operator, because a restart resets their metrics.
      - alert: MetaStoreOperatorWatchFailing
        expr: |
          min by (namespace, kind) (
            metastore_operator_watch_healthy and on (namespace, instance) metastore_operator_leader == 1
          ) == 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: 'The MetaStore operator cannot watch {{ $labels.kind }} objects, so it misses their changes.'
          runbook: docs/operations/runbooks.md#the-operator-cannot-watch
      - alert: MetaStoreOperatorStalled
        expr: 'max by (namespace) (metastore_operator_stalled_reconciles) > 0'
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: 'The MetaStore operator has stopped reconciling {{ $value }} of its clusters.'
          runbook: docs/operations/runbooks.md#the-operator-is-stalled
      - alert: MetaStoreOperatorUndecodableObject
        expr: 'max by (kind, namespace, name) (metastore_operator_undecodable_objects) > 0'
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: 'The MetaStore operator cannot decode the {{ $labels.kind }} {{ $labels.namespace }}/{{ $labels.name }}, and skips it.'
          runbook: docs/operations/runbooks.md#an-object-cannot-be-decoded
  - name: metastore-clusters
    rules:
      # There is no `up` series for a Pod without an IP, or for one whose PodMonitor is not selected.
      - alert: MetaStoreClusterMembersAbsent
        expr: |
          max by (namespace, metastore_cluster) (metastore_operator_expected_targets) - (
            count by (namespace, metastore_cluster) (up{job=~"metastore-etcd/.*"})
            or max by (namespace, metastore_cluster) (metastore_operator_expected_targets) * 0
          ) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: 'Prometheus has no scrape target for {{ $value }} of the members of {{ $labels.namespace }}/{{ $labels.metastore_cluster }}.'
          runbook: docs/operations/runbooks.md#members-are-absent
      - alert: MetaStoreClusterUnavailable
        expr: 'max by (namespace, metastore_cluster) (metastore_operator_cluster_condition{condition="Available"}) == 0'
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: '{{ $labels.namespace }}/{{ $labels.metastore_cluster }} has no quorum.'
          runbook: docs/operations/runbooks.md#no-leader
      - alert: MetaStoreClusterInconsistent
        expr: 'max by (namespace, metastore_cluster) (metastore_operator_cluster_condition{condition="ClusterIDConsistent"}) == 0'
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: '{{ $labels.namespace }}/{{ $labels.metastore_cluster }} has members with different cluster IDs.'
          runbook: docs/operations/runbooks.md#cluster-id-mismatch
      - alert: MetaStoreClusterUnreachable
        expr: 'max by (namespace, metastore_cluster) (metastore_operator_cluster_condition{condition="Available"}) == -1'
        for: 10m
        labels:
          severity: critical
        annotations:
          summary: '{{ $labels.namespace }}/{{ $labels.metastore_cluster }} cannot be reached by the operator.'
          runbook: docs/operations/runbooks.md#the-operator-cannot-reach-any-member
      - alert: MetaStoreClusterDegraded
        expr: 'max by (namespace, metastore_cluster) (metastore_operator_cluster_condition{condition="AllMembersReady"}) == 0'
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.namespace }}/{{ $labels.metastore_cluster }} has a member that is not serving.'
          runbook: docs/operations/runbooks.md#members-down
      - alert: MetaStoreClusterStorageUnhealthy
        expr: 'max by (namespace, metastore_cluster) (metastore_operator_cluster_condition{condition="StorageHealthy"}) == 0'
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.namespace }}/{{ $labels.metastore_cluster }} has damaged storage, or little or no free space.'
          runbook: docs/operations/runbooks.md#low-space
      - alert: MetaStoreClusterBackupUnhealthy
        expr: 'max by (namespace, metastore_cluster) (metastore_operator_cluster_condition{condition="BackupHealthy"}) == 0'
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.namespace }}/{{ $labels.metastore_cluster }} has no recent verified backup.'
          runbook: docs/operations/runbooks.md#a-backup-fails
      - alert: MetaStoreClusterCertificatesUnhealthy
        expr: 'max by (namespace, metastore_cluster) (metastore_operator_cluster_condition{condition="CertificatesReady"}) == 0'
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.namespace }}/{{ $labels.metastore_cluster }} has certificates that are missing or expire soon.'
          runbook: docs/operations/runbooks.md#a-certificate-is-expiring
      - alert: MetaStoreClusterNotSpread
        expr: 'max by (namespace, metastore_cluster) (metastore_operator_cluster_condition{condition="MembersSpread"}) == 0'
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.namespace }}/{{ $labels.metastore_cluster }} has a quorum on one node or in one zone.'
          runbook: docs/operations/runbooks.md#a-quorum-shares-a-node-or-zone
      - alert: MetaStoreClusterNotAccepted
        expr: 'max by (namespace, metastore_cluster) (metastore_operator_cluster_condition{condition="Accepted"}) == 0'
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.namespace }}/{{ $labels.metastore_cluster }} has a spec that the operator does not accept.'
          runbook: docs/operations/runbooks.md#the-operator-is-not-reconciling
      - alert: MetaStoreClusterArchiveBehind
        expr: 'max by (namespace, metastore_cluster) (metastore_operator_archive_behind) == 1'
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.namespace }}/{{ $labels.metastore_cluster }} has changes that are not being written to its history archive.'
          runbook: docs/operations/runbooks.md#the-archive-is-behind
      - alert: MetaStoreUserNotReady
        expr: 'max by (namespace, name) (metastore_operator_unready_users) > 0'
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: 'The MetaStoreUser {{ $labels.namespace }}/{{ $labels.name }} is not ready.'
          runbook: docs/operations/runbooks.md#a-user-is-not-ready
