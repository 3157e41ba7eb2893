# Prometheus alerts about MetaStore members. Most use metrics that etcd also exports, so they work
# for etcd clusters too.
#
# The rules treat each job whose name contains "etcd" or "metastore" as one cluster, except for
# metastore-operator and metastore-archiver. On Kubernetes, they also group by namespace.
#
# Rules that look back over a long range end with `and on (job) up`, so that their alerts resolve as
# soon as the job is removed.
#
# A short burst raises a rate for the whole range of that rate, such as five minutes. So `for` is
# twice the range, and an alert fires only for a problem that lasts.
#
# Tests check that every metric and runbook exists, and that promtool accepts this file.
groups:
  - name: metastore-members
    rules:
      - alert: MetaStoreMemberDown
        expr: 'up{job=~".*(etcd|metastore).*", job!~"metastore-(operator|archiver)"} == 0'
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }} is not responding to Prometheus.'
          description: 'The cluster stays available while it has a quorum. Restart this member before another one fails.'
          runbook: docs/operations/runbooks.md#members-down
      # A leader steps down when it loses its quorum. So the alert is suppressed while there is a leader: the targets that are
      # down must then be learners, or be unreachable only from Prometheus.
      - alert: MetaStoreQuorumLost
        expr: |
          sum by (job, namespace) (up{job=~".*(etcd|metastore).*", job!~"metastore-(operator|archiver)"})
          <= count by (job, namespace) (up{job=~".*(etcd|metastore).*"}) / 2
          unless on (job, namespace) etcd_server_is_leader == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: '{{ $labels.job }} has lost its quorum. Number of members that respond to Prometheus: {{ $value }}.'
          description: 'Without a quorum, the cluster rejects writes and linearizable reads.'
          runbook: docs/operations/runbooks.md#no-leader
      - alert: MetaStoreNoLeader
        expr: 'etcd_server_has_leader{job=~".*(etcd|metastore).*"} == 0'
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: '{{ $labels.instance }} has no leader.'
          description: 'Writes and linearizable reads fail on this member. If the other members have a leader, this member is partitioned from them.'
          runbook: docs/operations/runbooks.md#no-leader
      - alert: MetaStoreFrequentLeaderChanges
        expr: 'max by (job, namespace) (increase(etcd_server_leader_changes_seen_total{job=~".*(etcd|metastore).*"}[20m])) > 5 and on (job) up'
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.job }} has had {{ $value | humanize }} leader changes in 20 minutes.'
          description: 'Each election pauses writes for about a second. Likely causes are overloaded members, slow disks or packet loss.'
          runbook: docs/operations/runbooks.md#leader-changes
      - alert: MetaStoreHeartbeatsLate
        expr: 'rate(etcd_server_heartbeat_send_failures_total{job=~".*(etcd|metastore).*"}[3m]) > 0.2'
        for: 6m
        labels:
          severity: warning
        annotations:
          summary: 'The leader {{ $labels.instance }} is sending heartbeats late.'
          description: 'The leader is overloaded. If the followers receive no heartbeat for an election timeout, they elect another leader.'
          runbook: docs/operations/runbooks.md#leader-changes
      - alert: MetaStoreFollowerLagging
        expr: 'metastore_peer_match_lag_entries{job=~".*(etcd|metastore).*"} > 10000'
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: 'Member {{ $labels.To }} is {{ $value }} log entries behind the leader.'
          description: 'Until this member catches up, the cluster can tolerate one fewer member failure.'
          runbook: docs/operations/runbooks.md#follower-lag
      - alert: MetaStoreMirrorStalled
        expr: 'metastore_mirror_stalled{job=~".*(etcd|metastore).*"} == 1'
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: '{{ $labels.instance }} is not keeping up with the cluster that it mirrors for a live migration.'
          description: 'Writes and linearizable reads fail on this member. The source cluster still has all the data. If this persists, move the clients back to the source cluster.'
          runbook: docs/operations/runbooks.md#mirror-is-stalled
  - name: metastore-clients
    rules:
      # Ignore methods called less than once in ten seconds: a single error would dominate the ratio.
      - alert: MetaStoreRequestsFailing
        expr: |
          (
            sum by (job, namespace, instance, grpc_method) (rate(grpc_server_handled_total{job=~".*(etcd|metastore).*", grpc_code=~"Unavailable|DeadlineExceeded|ResourceExhausted|DataLoss|Internal|Unknown"}[3m]))
            / sum by (job, namespace, instance, grpc_method) (rate(grpc_server_handled_total{job=~".*(etcd|metastore).*"}[3m]))
            > 0.05
          )
          and sum by (job, namespace, instance, grpc_method) (rate(grpc_server_handled_total{job=~".*(etcd|metastore).*"}[3m])) > 0.1
        for: 6m
        labels:
          severity: critical
        annotations:
          summary: '{{ $value | humanizePercentage }} of {{ $labels.grpc_method }} requests on {{ $labels.instance }} are failing.'
          description: 'Client errors are excluded. See the grpc_code label of grpc_server_handled_total for the error codes.'
          runbook: docs/operations/runbooks.md#failed-requests
      - alert: MetaStoreRequestsSlow
        expr: 'histogram_quantile(0.99, sum by (job, namespace, instance, type, le) (rate(etcd_server_request_duration_seconds_bucket{job=~".*(etcd|metastore).*"}[5m]))) > 0.5'
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: 'The 99th percentile latency of {{ $labels.type }} requests on {{ $labels.instance }} is {{ $value | humanizeDuration }}.'
          description: 'Check disk latency, read index wait time and request sizes.'
          runbook: docs/operations/runbooks.md#slow-requests
      - alert: MetaStoreProposalsFailing
        expr: 'rate(etcd_server_proposals_failed_total{job=~".*(etcd|metastore).*"}[3m]) > 1'
        for: 6m
        labels:
          severity: warning
        annotations:
          summary: '{{ $value | humanize }} proposals per second are failing on {{ $labels.instance }}.'
          description: 'These writes were not committed in time. Their clients got an error, but the writes may still take effect.'
          runbook: docs/operations/runbooks.md#failed-proposals
      - alert: MetaStoreSlowWatchers
        expr: 'etcd_debugging_mvcc_slow_watcher_total{job=~".*(etcd|metastore).*"} > 100'
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: '{{ $value }} watchers on {{ $labels.instance }} are behind.'
          description: 'These watchers receive their events late. Either they started at an old revision, or their clients are not reading the events.'
          runbook: docs/operations/runbooks.md#slow-watchers
  - name: metastore-resources
    rules:
      - alert: MetaStoreLogSyncSlow
        expr: '1 - rate(etcd_disk_wal_fsync_duration_seconds_bucket{job=~".*(etcd|metastore).*", le="0.128"}[5m]) / ignoring (le) rate(etcd_disk_wal_fsync_duration_seconds_count{job=~".*(etcd|metastore).*"}[5m]) > 0.02'
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: '{{ $value | humanizePercentage }} of Raft log fsyncs on {{ $labels.instance }} take longer than 128 ms.'
          description: 'Every write waits for this fsync on a quorum of members.'
          runbook: docs/operations/runbooks.md#slow-disk
      - alert: MetaStoreLogSyncStalls
        expr: '1 - rate(etcd_disk_wal_fsync_duration_seconds_bucket{job=~".*(etcd|metastore).*", le="1.024"}[3m]) / ignoring (le) rate(etcd_disk_wal_fsync_duration_seconds_count{job=~".*(etcd|metastore).*"}[3m]) > 0.02'
        for: 6m
        labels:
          severity: critical
        annotations:
          summary: '{{ $value | humanizePercentage }} of Raft log fsyncs on {{ $labels.instance }} take longer than a second.'
          description: 'A second is as long as the default election timeout. Writes stall whenever this member is needed for a quorum.'
          runbook: docs/operations/runbooks.md#slow-disk
      - alert: MetaStoreCommitsSlow
        expr: '1 - rate(etcd_disk_backend_commit_duration_seconds_bucket{job=~".*(etcd|metastore).*", le="0.256"}[5m]) / ignoring (le) rate(etcd_disk_backend_commit_duration_seconds_count{job=~".*(etcd|metastore).*"}[5m]) > 0.02'
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: '{{ $value | humanizePercentage }} of storage engine commits on {{ $labels.instance }} take longer than 256 ms.'
          description: 'Writes and reads on this member wait for these commits.'
          runbook: docs/operations/runbooks.md#slow-disk
      - alert: MetaStoreNetworkSlow
        expr: 'rate(etcd_network_peer_round_trip_time_seconds_sum{job=~".*(etcd|metastore).*"}[5m]) / rate(etcd_network_peer_round_trip_time_seconds_count{job=~".*(etcd|metastore).*"}[5m]) > 0.1'
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: 'A round trip from {{ $labels.instance }} to member {{ $labels.To }} takes {{ $value | humanizeDuration }}.'
          description: 'That is longer than the default heartbeat interval of 100 ms. If the members are far apart, raise --heartbeat-interval and --election-timeout.'
          runbook: docs/operations/runbooks.md#slow-network
      - alert: MetaStoreMemberSlow
        expr: 'metastore_slow_member{job=~".*(etcd|metastore).*"} == 1'
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }} is much slower than its peers (reason: {{ $labels.reason }}).'
          description: 'The log of this member shows its measurements, and says whether it has transferred leadership or stopped serving clients.'
          runbook: docs/operations/runbooks.md#slow-member
      - alert: MetaStoreApplyBacklog
        expr: 'metastore_apply_backlog_entries{job=~".*(etcd|metastore).*"} > 2500'
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: '{{ $value }} committed entries are waiting to be applied on {{ $labels.instance }}.'
          description: 'The member is applying entries more slowly than they arrive. At 5000 it rejects new requests.'
          runbook: docs/operations/runbooks.md#apply-backlog
      - alert: MetaStoreThrottling
        expr: 'sum by (job, namespace, instance, resource) (rate(metastore_throttled_requests_total{job=~".*(etcd|metastore).*"}[3m])) > 1'
        for: 6m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }} is delaying or rejecting {{ $value | humanize }} requests per second, because its {{ $labels.resource }} limit has been reached.'
          description: 'Clients are sending more requests than the member can serve. The log of the member names the heaviest client.'
          runbook: docs/operations/runbooks.md#throttled-requests
      - alert: MetaStoreFull
        expr: 'max by (job, namespace, server_id) (etcd_debugging_server_alarms{job=~".*(etcd|metastore).*", alarm_type="NOSPACE"}) > 0'
        labels:
          severity: critical
        annotations:
          summary: 'Member {{ $labels.server_id }} has raised the NOSPACE alarm, so {{ $labels.job }} rejects writes.'
          description: 'Free up space or raise --quota-backend-bytes, and then disarm the alarm. Members do not clear the alarm by themselves.'
          runbook: docs/operations/runbooks.md#low-space
      # etcd has no metastore_quota_used_bytes. Its quota applies to the size of its file.
      - alert: MetaStoreNearlyFull
        expr: |
          (metastore_quota_used_bytes{job=~".*(etcd|metastore).*"} or etcd_mvcc_db_total_size_in_bytes{job=~".*(etcd|metastore).*"})
          / (etcd_server_quota_backend_bytes{job=~".*(etcd|metastore).*"} > 0) > 0.9
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: '{{ $labels.instance }} has used {{ $value | humanizePercentage }} of its quota.'
          description: 'When the data reaches the quota (--quota-backend-bytes), the cluster rejects writes.'
          runbook: docs/operations/runbooks.md#low-space
      - alert: MetaStoreFillingUp
        expr: |
          (
            predict_linear(metastore_quota_used_bytes{job=~".*(etcd|metastore).*"}[6h], 86400)
            or predict_linear(etcd_mvcc_db_total_size_in_bytes{job=~".*(etcd|metastore).*"}[6h], 86400)
          ) > (etcd_server_quota_backend_bytes{job=~".*(etcd|metastore).*"} > 0)
          unless changes(metastore_quota_used_bytes{job=~".*(etcd|metastore).*"}[30m]) == 0
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }} is predicted to reach its storage quota within a day.'
          description: 'The prediction is based on the growth of its data over the last six hours. Check that the MVCC history is being compacted.'
          runbook: docs/operations/runbooks.md#low-space
      - alert: MetaStoreDiskNearlyFull
        expr: |
          metastore_disk_free_bytes{job=~".*(etcd|metastore).*"} / metastore_disk_size_bytes{job=~".*(etcd|metastore).*"} < 0.1
          unless metastore_disk_free_bytes{job=~".*(etcd|metastore).*"} > (etcd_server_quota_backend_bytes{job=~".*(etcd|metastore).*"} > 0)
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: 'Only {{ $value | humanizePercentage }} of the disk of {{ $labels.instance }} is free.'
          description: 'The free space is also less than --quota-backend-bytes. When the disk is full, the member exits.'
          runbook: docs/operations/runbooks.md#nearly-full-disk
      - alert: MetaStoreDataInconsistent
        expr: 'max by (job, namespace, server_id) (etcd_debugging_server_alarms{job=~".*(etcd|metastore).*", alarm_type="CORRUPT"}) > 0'
        labels:
          severity: critical
        annotations:
          summary: 'The data of member {{ $labels.server_id }} has diverged from the other members.'
          description: 'Until the member is replaced, {{ $labels.job }} rejects all changes.'
          runbook: docs/operations/runbooks.md#data-inconsistency
      - alert: MetaStoreFewFileDescriptorsLeft
        expr: 'os_fd_used{job=~".*(etcd|metastore).*"} / os_fd_limit{job=~".*(etcd|metastore).*"} > 0.8'
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }} has used {{ $value | humanizePercentage }} of its file descriptors.'
          description: 'When they run out, clients cannot connect, and the member exits if it cannot open its own files.'
          runbook: docs/operations/runbooks.md#file-descriptors
      # Fires in the last 10% of a certificate's lifetime, but at most four weeks before it expires. A trusted CA that has signed none
      # of the member's certificates is ignored if the same file has a CA that expires later. While the operator is running, its own
      # alert covers the members' own certificates instead, because the operator knows when they are due for renewal. The
      # operator does not watch the mirror's certificate, and cannot see that a member has kept an expired one.
      - alert: MetaStoreCertificateExpiring
        expr: |
          metastore_certificate_expiration_timestamp_seconds{job=~".*(etcd|metastore).*"} - time()
          < clamp_max((metastore_certificate_expiration_timestamp_seconds - metastore_certificate_not_before_timestamp_seconds) / 10, 28 * 86400)
          unless metastore_certificate_expiration_timestamp_seconds{role="trusted"}
            < ignoring (index, role, subject) group_left max without (index, role, subject) (metastore_certificate_expiration_timestamp_seconds)
          unless (
            metastore_certificate_expiration_timestamp_seconds{role="own", file!~".*/tls/mirror/.*"} > time()
            and on (namespace, metastore_cluster) last_over_time(metastore_operator_cluster_condition{condition="CertificatesReady"}[15m])
          )
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: 'The certificate {{ $labels.subject }} in {{ $labels.file }} on {{ $labels.instance }} {{ if gt $value 0.0 }}expires in {{ $value | humanizeDuration }}{{ else }}has expired{{ end }}.'
          description: 'Once the certificate has expired, new connections that depend on it fail. The member loads a renewed file without a restart.'
          runbook: docs/operations/runbooks.md#a-certificate-is-expiring
  - name: metastore-corruption
    rules:
      - alert: MetaStoreStorageCorrupt
        expr: 'metastore_storage_corrupt{job=~".*(etcd|metastore).*"} == 1'
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: 'The storage of {{ $labels.instance }} is corrupt, and its repair has not started.'
          description: 'Either there is no leader with intact storage, or the disk of this member keeps failing. Do not remove another member.'
          runbook: docs/operations/runbooks.md#corrupt-storage
      - alert: MetaStoreRepairStuck
        expr: 'metastore_storage_repairing{job=~".*(etcd|metastore).*"} == 1'
        for: 30m
        labels:
          severity: critical
        annotations:
          summary: '{{ $labels.instance }} has been repairing its storage for half an hour.'
          description: 'Until the repair finishes, the cluster can tolerate one fewer member failure. A repair needs a quorum of the other members.'
          runbook: docs/operations/runbooks.md#corrupt-storage
      - alert: MetaStoreStorageRepaired
        expr: 'increase(metastore_storage_repairs_total{job=~".*(etcd|metastore).*"}[6h]) > 0 and on (job) up'
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }} started repairing its storage within the last six hours.'
          description: 'The repair is automatic, but its cause may remain. Check the disk.'
          runbook: docs/operations/runbooks.md#storage-was-repaired
      # A member that has never completed a scrub reports 0, so its start time is used.
      - alert: MetaStoreScrubOverdue
        expr: |
          time() - (
            metastore_scrub_last_success_timestamp_seconds{job=~".*(etcd|metastore).*"} != 0
            or process_start_time_seconds{job=~".*(etcd|metastore).*"} and metastore_scrub_last_success_timestamp_seconds{job=~".*(etcd|metastore).*"} == 0
          ) > 3 * 86400
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }} has not completed a scrub for three days.'
          description: 'A scrub verifies the checksums of all files of a member. Without it, corruption in data that no client reads stays undetected.'
          runbook: docs/operations/runbooks.md#scrub-is-overdue
      - alert: MetaStoreHashMismatch
        expr: 'increase(metastore_hash_mismatches_total{job=~".*(etcd|metastore).*"}[1h]) > 0 and on (job) up'
        labels:
          severity: critical
        annotations:
          summary: '{{ $labels.instance }} has detected a hash mismatch, and no quorum of members has the same hash.'
          description: 'The data of the members has diverged, and it is unknown which member is right. No member is repaired automatically, and clients may read different values from different members.'
          runbook: docs/operations/runbooks.md#hash-mismatch
      - alert: MetaStoreSnapshotsRejected
        expr: 'increase(metastore_snapshots_rejected_total{job=~".*(etcd|metastore).*"}[1h]) > 0 and on (job) up'
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }} has rejected a corrupt snapshot.'
          description: 'Either this member or the leader has a failing disk.'
          runbook: docs/operations/runbooks.md#rejected-snapshots
