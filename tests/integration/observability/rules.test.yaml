# Tests the alerts on a three-member cluster: `promtool test rules rules.test.yaml`.
rule_files:
  - ../../../charts/metastore-operator/files/rules.yaml
evaluation_interval: 1m
tests:
  - name: two members exit twenty minutes apart
    interval: 1m
    input_series:
      - series: up{job="metastore",instance="a"}
        values: "1x60"
      - series: up{job="metastore",instance="b"}
        values: "1x30 0x30"
      - series: up{job="metastore",instance="c"}
        values: "1x10 0x50"
    alert_rule_test:
      - eval_time: 14m
        alertname: MetaStoreMemberDown
        exp_alerts: []
      - eval_time: 20m
        alertname: MetaStoreMemberDown
        exp_alerts:
          - exp_labels:
              severity: warning
              job: metastore
              instance: c
            exp_annotations:
              summary: c is not responding to Prometheus.
              description: The cluster stays available while it has a quorum. Restart this member before another one fails.
              runbook: docs/operations/runbooks.md#members-down
      - eval_time: 30m
        alertname: MetaStoreQuorumLost
        exp_alerts: []
      - eval_time: 33m
        alertname: MetaStoreQuorumLost
        exp_alerts:
          - exp_labels:
              severity: critical
              job: metastore
            exp_annotations:
              summary: "metastore has lost its quorum. Number of members that respond to Prometheus: 1."
              description: "Without a quorum, the cluster rejects writes and linearizable reads."
              runbook: docs/operations/runbooks.md#no-leader
  - name: only one of two clusters loses its leader
    interval: 1m
    input_series:
      - series: etcd_server_has_leader{job="metastore",instance="a"}
        values: "1x5 0x10"
      - series: etcd_server_has_leader{job="etcd-events",instance="b"}
        values: "1x15"
      - series: etcd_server_has_leader{job="something-else",instance="c"}
        values: "0x15"
    alert_rule_test:
      - eval_time: 5m
        alertname: MetaStoreNoLeader
        exp_alerts: []
      - eval_time: 8m
        alertname: MetaStoreNoLeader
        exp_alerts:
          - exp_labels:
              severity: critical
              job: metastore
              instance: a
            exp_annotations:
              summary: a has no leader.
              description: Writes and linearizable reads fail on this member. If the other members have a leader, this member is partitioned from them.
              runbook: docs/operations/runbooks.md#no-leader
  - name: a 10% put error rate fires, but a single failure of a rarely used method does not
    interval: 1m
    input_series:
      - series: grpc_server_handled_total{job="metastore",instance="a",grpc_method="Put",grpc_code="OK"}
        values: "0+540x30"
      - series: grpc_server_handled_total{job="metastore",instance="a",grpc_method="Put",grpc_code="Unavailable"}
        values: "0+60x30"
      - series: grpc_server_handled_total{job="metastore",instance="a",grpc_method="Range",grpc_code="OK"}
        values: "0+600x30"
      - series: grpc_server_handled_total{job="metastore",instance="a",grpc_method="Range",grpc_code="InvalidArgument"}
        values: "0+600x30"
      - series: grpc_server_handled_total{job="metastore",instance="a",grpc_method="MoveLeader",grpc_code="Unavailable"}
        values: "0x18 1x12"
    alert_rule_test:
      - eval_time: 25m
        alertname: MetaStoreRequestsFailing
        exp_alerts:
          - exp_labels:
              severity: critical
              job: metastore
              instance: a
              grpc_method: Put
            exp_annotations:
              summary: 10% of Put requests on a are failing.
              description: Client errors are excluded. See the grpc_code label of grpc_server_handled_total for the error codes.
              runbook: docs/operations/runbooks.md#failed-requests
  - name: one of two disks is slow
    interval: 1m
    input_series:
      - series: etcd_disk_wal_fsync_duration_seconds_bucket{job="metastore",instance="a",le="0.128"}
        values: "0+100x30"
      - series: etcd_disk_wal_fsync_duration_seconds_count{job="metastore",instance="a"}
        values: "0+100x30"
      - series: etcd_disk_wal_fsync_duration_seconds_bucket{job="metastore",instance="b",le="0.128"}
        values: "0+75x30"
      - series: etcd_disk_wal_fsync_duration_seconds_count{job="metastore",instance="b"}
        values: "0+100x30"
    alert_rule_test:
      - eval_time: 25m
        alertname: MetaStoreLogSyncSlow
        exp_alerts:
          - exp_labels:
              severity: warning
              job: metastore
              instance: b
            exp_annotations:
              summary: 25% of Raft log fsyncs on b take longer than 128 ms.
              description: Every write waits for this fsync on a quorum of members.
              runbook: docs/operations/runbooks.md#slow-disk
  - name: all members report the same NOSPACE alarm
    interval: 1m
    input_series:
      - series: etcd_debugging_server_alarms{job="metastore",instance="a",server_id="8e9e05c52164694d",alarm_type="NOSPACE"}
        values: "1x5"
      - series: etcd_debugging_server_alarms{job="metastore",instance="b",server_id="8e9e05c52164694d",alarm_type="NOSPACE"}
        values: "1x5"
    alert_rule_test:
      - eval_time: 2m
        alertname: MetaStoreFull
        exp_alerts:
          - exp_labels:
              severity: critical
              job: metastore
              server_id: 8e9e05c52164694d
            exp_annotations:
              summary: "Member 8e9e05c52164694d has raised the NOSPACE alarm, so metastore rejects writes."
              description: Free up space or raise --quota-backend-bytes, and then disarm the alarm. Members do not clear the alarm by themselves.
              runbook: docs/operations/runbooks.md#low-space
      - eval_time: 2m
        alertname: MetaStoreDataInconsistent
        exp_alerts: []
  - name: two of three disks are nearly full, but one of them still has room for the whole quota
    interval: 1m
    input_series:
      - series: metastore_disk_free_bytes{job="metastore",instance="a"}
        values: "50x10"
      - series: metastore_disk_size_bytes{job="metastore",instance="a"}
        values: "1000x10"
      - series: etcd_server_quota_backend_bytes{job="metastore",instance="a"}
        values: "80x10"
      - series: metastore_disk_free_bytes{job="metastore",instance="b"}
        values: "90x10"
      - series: metastore_disk_size_bytes{job="metastore",instance="b"}
        values: "1000x10"
      - series: etcd_server_quota_backend_bytes{job="metastore",instance="b"}
        values: "80x10"
      - series: metastore_disk_free_bytes{job="metastore",instance="c"}
        values: "500x10"
      - series: metastore_disk_size_bytes{job="metastore",instance="c"}
        values: "1000x10"
    alert_rule_test:
      - eval_time: 8m
        alertname: MetaStoreDiskNearlyFull
        exp_alerts:
          - exp_labels:
              severity: critical
              job: metastore
              instance: a
            exp_annotations:
              summary: Only 5% of the disk of a is free.
              description: The free space is also less than --quota-backend-bytes. When the disk is full, the member exits.
              runbook: docs/operations/runbooks.md#nearly-full-disk
  - name: member a has a stalled disk, and b is slow for a minute
    interval: 1m
    input_series:
      - series: metastore_slow_member{job="metastore",instance="a",reason="storage"}
        values: "0 1x10"
      - series: metastore_slow_member{job="metastore",instance="b",reason="peer_delay"}
        values: "0 0 1 1 0x10"
    alert_rule_test:
      - eval_time: 3m
        alertname: MetaStoreMemberSlow
        exp_alerts:
          - exp_labels: {severity: warning, job: metastore, instance: a, reason: storage}
            exp_annotations:
              summary: 'a is much slower than its peers (reason: storage).'
              description: The log of this member shows its measurements, and says whether it has transferred leadership or stopped serving clients.
              runbook: docs/operations/runbooks.md#slow-member
  - name: member a repairs itself, b stays corrupt, and the repair of c does not finish
    interval: 1m
    input_series:
      - series: up{job="metastore",instance="a"}
        values: "1x400"
      - series: metastore_storage_corrupt{job="metastore",instance="a"}
        values: "0 1 1 0x60"
      - series: metastore_storage_corrupt{job="metastore",instance="b"}
        values: "0 1x60"
      - series: metastore_storage_repairing{job="metastore",instance="a"}
        values: "0x2 1x5 0x60"
      - series: metastore_storage_repairing{job="metastore",instance="c"}
        values: "1x60"
      - series: metastore_storage_repairs_total{job="metastore",instance="a"}
        values: "0x2 1x400"
      - series: metastore_storage_repairs_total{job="metastore",instance="b"}
        values: "3x400"
    alert_rule_test:
      - eval_time: 2m
        alertname: MetaStoreStorageCorrupt
        exp_alerts: []
      - eval_time: 10m
        alertname: MetaStoreStorageCorrupt
        exp_alerts:
          - exp_labels: {severity: critical, job: metastore, instance: b}
            exp_annotations:
              summary: The storage of b is corrupt, and its repair has not started.
              description: Either there is no leader with intact storage, or the disk of this member keeps failing. Do not remove another member.
              runbook: docs/operations/runbooks.md#corrupt-storage
      - eval_time: 8m
        alertname: MetaStoreRepairStuck
        exp_alerts: []
      - eval_time: 35m
        alertname: MetaStoreRepairStuck
        exp_alerts:
          - exp_labels: {severity: critical, job: metastore, instance: c}
            exp_annotations:
              summary: c has been repairing its storage for half an hour.
              description: Until the repair finishes, the cluster can tolerate one fewer member failure. A repair needs a quorum of the other members.
              runbook: docs/operations/runbooks.md#corrupt-storage
      - eval_time: 10m
        alertname: MetaStoreStorageRepaired
        exp_alerts:
          - exp_labels: {severity: warning, job: metastore, instance: a}
            exp_annotations:
              summary: a started repairing its storage within the last six hours.
              description: The repair is automatic, but its cause may remain. Check the disk.
              runbook: docs/operations/runbooks.md#storage-was-repaired
      - eval_time: 390m
        alertname: MetaStoreStorageRepaired
        exp_alerts: []
  # promtool's clock starts at 0, so past timestamps are negative.
  - name: member a was scrubbed long ago, b recently, c never, and d has just started
    interval: 1m
    input_series:
      - series: metastore_scrub_last_success_timestamp_seconds{job="metastore",instance="a"}
        values: "-258600x40"
      - series: metastore_scrub_last_success_timestamp_seconds{job="metastore",instance="b"}
        values: "-1000x40"
      - series: metastore_scrub_last_success_timestamp_seconds{job="metastore",instance="c"}
        values: "0x40"
      - series: metastore_scrub_last_success_timestamp_seconds{job="metastore",instance="d"}
        values: "0x40"
      - series: process_start_time_seconds{job="metastore",instance="a"}
        values: "-1000x40"
      - series: process_start_time_seconds{job="metastore",instance="b"}
        values: "-258600x40"
      - series: process_start_time_seconds{job="metastore",instance="c"}
        values: "-258600x40"
      - series: process_start_time_seconds{job="metastore",instance="d"}
        values: "-1000x40"
      - series: process_start_time_seconds{job="metastore",instance="etcd"}
        values: "-258600x40"
    alert_rule_test:
      - eval_time: 9m
        alertname: MetaStoreScrubOverdue
        exp_alerts: []
      - eval_time: 30m
        alertname: MetaStoreScrubOverdue
        exp_alerts:
          - exp_labels: {severity: warning, job: metastore, instance: a}
            exp_annotations:
              summary: a has not completed a scrub for three days.
              description: A scrub verifies the checksums of all files of a member. Without it, corruption in data that no client reads stays undetected.
              runbook: docs/operations/runbooks.md#scrub-is-overdue
          - exp_labels: {severity: warning, job: metastore, instance: c}
            exp_annotations:
              summary: c has not completed a scrub for three days.
              description: A scrub verifies the checksums of all files of a member. Without it, corruption in data that no client reads stays undetected.
              runbook: docs/operations/runbooks.md#scrub-is-overdue
  - name: member a detects a hash mismatch, and b rejects a snapshot
    interval: 1m
    input_series:
      - series: up{job="metastore",instance="a"}
        values: "1x95"
      - series: metastore_hash_mismatches_total{job="metastore",instance="a"}
        values: "0x5 1x90"
      - series: metastore_hash_mismatches_total{job="metastore",instance="b"}
        values: "0x95"
      - series: metastore_snapshots_rejected_total{job="metastore",instance="a"}
        values: "0x95"
      - series: metastore_snapshots_rejected_total{job="metastore",instance="b"}
        values: "0x5 1x90"
    alert_rule_test:
      - eval_time: 10m
        alertname: MetaStoreHashMismatch
        exp_alerts:
          - exp_labels: {severity: critical, job: metastore, instance: a}
            exp_annotations:
              summary: a has detected a hash mismatch, and no quorum of members has the same hash.
              description: The data of the members has diverged, and it is unknown which member is right. No member is repaired automatically, and clients may read different values from different members.
              runbook: docs/operations/runbooks.md#hash-mismatch
      - eval_time: 10m
        alertname: MetaStoreSnapshotsRejected
        exp_alerts:
          - exp_labels: {severity: warning, job: metastore, instance: b}
            exp_annotations:
              summary: b has rejected a corrupt snapshot.
              description: Either this member or the leader has a failing disk.
              runbook: docs/operations/runbooks.md#rejected-snapshots
      - eval_time: 80m
        alertname: MetaStoreHashMismatch
        exp_alerts: []
      - eval_time: 80m
        alertname: MetaStoreSnapshotsRejected
        exp_alerts: []
  # The checks below list all alerts that fire, so a false alert fails them, too.
  - name: the operator and an archiver are down, and do not count as clusters
    interval: 1m
    input_series:
      - series: up{job="metastore-operator",instance="a"}
        values: "0x20"
      - series: up{job="metastore-archiver",instance="b"}
        values: "0x20"
    promql_expr_test:
      - eval_time: 20m
        expr: &firing sum without (alertstate, severity) (ALERTS{alertstate="firing"})
        exp_samples: []
  - name: a single voter keeps its quorum while a learner is down
    interval: 1m
    input_series:
      - series: up{job="metastore",instance="a"}
        values: "1x20"
      - series: etcd_server_is_leader{job="metastore",instance="a"}
        values: "1x20"
      - series: up{job="metastore",instance="b"}
        values: "0x20"
    promql_expr_test:
      - eval_time: 20m
        expr: *firing
        exp_samples:
          - {labels: '{alertname="MetaStoreMemberDown",job="metastore",instance="b"}', value: 1}
  - name: an unhealthy cluster is deleted after ten minutes
    interval: 1m
    input_series:
      - series: up{job="metastore",instance="a"}
        values: "1x10 stale"
      - series: etcd_server_leader_changes_seen_total{job="metastore",instance="a"}
        values: "0+2x10 stale"
      - series: metastore_storage_repairs_total{job="metastore",instance="a"}
        values: "0x2 1x8 stale"
      - series: metastore_hash_mismatches_total{job="metastore",instance="a"}
        values: "0x2 1x8 stale"
      - series: metastore_snapshots_rejected_total{job="metastore",instance="a"}
        values: "0x2 1x8 stale"
    promql_expr_test:
      - eval_time: 10m
        expr: *firing
        exp_samples:
          - {labels: '{alertname="MetaStoreFrequentLeaderChanges",job="metastore"}', value: 1}
          - {labels: '{alertname="MetaStoreStorageRepaired",job="metastore",instance="a"}', value: 1}
          - {labels: '{alertname="MetaStoreHashMismatch",job="metastore",instance="a"}', value: 1}
          - {labels: '{alertname="MetaStoreSnapshotsRejected",job="metastore",instance="a"}', value: 1}
      - eval_time: 13m
        expr: *firing
        exp_samples: []
  - name: a member is overloaded
    interval: 1m
    input_series:
      - series: etcd_server_heartbeat_send_failures_total{job="metastore",instance="a"}
        values: "0+30x30"
      - series: metastore_peer_match_lag_entries{job="metastore",instance="a"}
        values: "20000x30"
      - series: etcd_server_proposals_failed_total{job="metastore",instance="a"}
        values: "0+120x30"
      - series: etcd_debugging_mvcc_slow_watcher_total{job="metastore",instance="a"}
        values: "200x30"
      - series: metastore_apply_backlog_entries{job="metastore",instance="a"}
        values: "3000x30"
      - series: os_fd_used{job="metastore",instance="a"}
        values: "90x30"
      - series: os_fd_limit{job="metastore",instance="a"}
        values: "100x30"
      - series: etcd_server_request_duration_seconds_bucket{job="metastore",instance="a",le="0.5"}
        values: "0+90x30"
      - series: etcd_server_request_duration_seconds_bucket{job="metastore",instance="a",le="1"}
        values: "0+100x30"
      - series: etcd_server_request_duration_seconds_bucket{job="metastore",instance="a",le="+Inf"}
        values: "0+100x30"
    promql_expr_test:
      - eval_time: 4m
        expr: *firing
        exp_samples: []
      - eval_time: 25m
        expr: *firing
        exp_samples:
          - {labels: '{alertname="MetaStoreHeartbeatsLate",job="metastore",instance="a"}', value: 1}
          - {labels: '{alertname="MetaStoreFollowerLagging",job="metastore",instance="a"}', value: 1}
          - {labels: '{alertname="MetaStoreProposalsFailing",job="metastore",instance="a"}', value: 1}
          - {labels: '{alertname="MetaStoreSlowWatchers",job="metastore",instance="a"}', value: 1}
          - {labels: '{alertname="MetaStoreApplyBacklog",job="metastore",instance="a"}', value: 1}
          - {labels: '{alertname="MetaStoreFewFileDescriptorsLeft",job="metastore",instance="a"}', value: 1}
          - {labels: '{alertname="MetaStoreRequestsSlow",job="metastore",instance="a"}', value: 1}
  - name: a client floods a member
    interval: 1m
    input_series:
      - series: metastore_throttled_requests_total{job="metastore",instance="a",resource="writes",outcome="rejected"}
        values: "0+600x30"
      - series: metastore_throttled_requests_total{job="metastore",instance="b",resource="writes",outcome="delayed"}
        values: "0+6x30"
    promql_expr_test:
      - eval_time: 15m
        expr: *firing
        exp_samples:
          - {labels: '{alertname="MetaStoreThrottling",job="metastore",instance="a",resource="writes"}', value: 1}
  - name: the disk and the network of a member are slow
    interval: 1m
    input_series:
      - series: etcd_disk_wal_fsync_duration_seconds_bucket{job="metastore",instance="a",le="1.024"}
        values: "0+90x30"
      - series: etcd_disk_wal_fsync_duration_seconds_count{job="metastore",instance="a"}
        values: "0+100x30"
      - series: etcd_disk_backend_commit_duration_seconds_bucket{job="metastore",instance="a",le="0.256"}
        values: "0+90x30"
      - series: etcd_disk_backend_commit_duration_seconds_count{job="metastore",instance="a"}
        values: "0+100x30"
      - series: etcd_network_peer_round_trip_time_seconds_sum{job="metastore",instance="a"}
        values: "0+20x30"
      - series: etcd_network_peer_round_trip_time_seconds_count{job="metastore",instance="a"}
        values: "0+100x30"
    promql_expr_test:
      - eval_time: 4m
        expr: *firing
        exp_samples: []
      - eval_time: 25m
        expr: *firing
        exp_samples:
          - {labels: '{alertname="MetaStoreLogSyncStalls",job="metastore",instance="a"}', value: 1}
          - {labels: '{alertname="MetaStoreCommitsSlow",job="metastore",instance="a"}', value: 1}
          - {labels: '{alertname="MetaStoreNetworkSlow",job="metastore",instance="a"}', value: 1}
  - name: the quota alerts follow the counted bytes, whatever the size of the files
    interval: 1m
    input_series:
      - series: metastore_quota_used_bytes{job="metastore",instance="a"}
        values: "950x90"
      - series: etcd_mvcc_db_total_size_in_bytes{job="metastore",instance="a"}
        values: "100x90"
      - series: etcd_server_quota_backend_bytes{job="metastore",instance="a"}
        values: "1000x90"
      - series: metastore_quota_used_bytes{job="metastore",instance="b"}
        values: "100+1x90"
      - series: etcd_mvcc_db_total_size_in_bytes{job="metastore",instance="b"}
        values: "100x90"
      - series: etcd_server_quota_backend_bytes{job="metastore",instance="b"}
        values: "1000x90"
      - series: metastore_quota_used_bytes{job="metastore",instance="c"}
        values: "100x90"
      - series: etcd_mvcc_db_total_size_in_bytes{job="metastore",instance="c"}
        values: "950+1x90"
      - series: etcd_server_quota_backend_bytes{job="metastore",instance="c"}
        values: "1000x90"
    promql_expr_test:
      - eval_time: 80m
        expr: *firing
        exp_samples:
          - {labels: '{alertname="MetaStoreNearlyFull",job="metastore",instance="a"}', value: 1}
          - {labels: '{alertname="MetaStoreFillingUp",job="metastore",instance="b"}', value: 1}
  - name: on etcd, member a is nearly full, b is filling up, and c has room
    interval: 1m
    input_series:
      - series: etcd_mvcc_db_total_size_in_bytes{job="metastore",instance="a"}
        values: "950x90"
      - series: etcd_server_quota_backend_bytes{job="metastore",instance="a"}
        values: "1000x90"
      - series: etcd_mvcc_db_total_size_in_bytes{job="metastore",instance="b"}
        values: "100+1x90"
      - series: etcd_server_quota_backend_bytes{job="metastore",instance="b"}
        values: "1000x90"
      - series: etcd_mvcc_db_total_size_in_bytes{job="metastore",instance="c"}
        values: "100x90"
      - series: etcd_server_quota_backend_bytes{job="metastore",instance="c"}
        values: "1000x90"
    promql_expr_test:
      - eval_time: 4m
        expr: *firing
        exp_samples: []
      - eval_time: 80m
        expr: *firing
        exp_samples:
          - {labels: '{alertname="MetaStoreNearlyFull",job="metastore",instance="a"}', value: 1}
          - {labels: '{alertname="MetaStoreFillingUp",job="metastore",instance="b"}', value: 1}
  - name: a mirror stalls, and a member's data diverges
    interval: 1m
    input_series:
      - series: metastore_mirror_stalled{job="metastore",instance="a"}
        values: "0x2 1x5"
      - series: etcd_debugging_server_alarms{job="metastore",instance="a",server_id="1",alarm_type="CORRUPT"}
        values: "0x2 1x5"
    promql_expr_test:
      - eval_time: 2m
        expr: *firing
        exp_samples: []
      - eval_time: 5m
        expr: *firing
        exp_samples:
          - {labels: '{alertname="MetaStoreMirrorStalled",job="metastore",instance="a"}', value: 1}
          - {labels: '{alertname="MetaStoreDataInconsistent",job="metastore",server_id="1"}', value: 1}
  # These check that no alert has fired at any time.
  - name: member c is down for two minutes, and member a has a burst of errors
    interval: 1m
    input_series:
      - series: up{job="metastore",instance="a"}
        values: "1x40"
      - series: up{job="metastore",instance="b"}
        values: "1x40"
      - series: up{job="metastore",instance="c"}
        values: "1x10 0x2 1x27"
      - series: grpc_server_handled_total{job="metastore",instance="a",grpc_method="Watch",grpc_code="Unavailable"}
        values: "0x10 500 1000x29"
      - series: etcd_server_proposals_failed_total{job="metastore",instance="a"}
        values: "0x10 1000 2000x29"
      - series: etcd_server_heartbeat_send_failures_total{job="metastore",instance="a"}
        values: "0x10 100 200x29"
      - series: metastore_throttled_requests_total{job="metastore",instance="a",resource="writes"}
        values: "0x10 1000 2000x29"
      - series: metastore_peer_match_lag_entries{job="metastore",instance="a",To="c"}
        values: "0x10 50000 100000 20000 0x26"
    promql_expr_test: &silent
      - eval_time: 3h
        expr: count_over_time(ALERTS{alertstate="firing"}[3h])
        exp_samples: []
  - name: the operator keeps asking a healthy member about one that is down
    interval: 1m
    input_series:
      - series: grpc_server_handled_total{job="metastore",instance="a",grpc_method="Status",grpc_code="OK"}
        values: "0+30x40"
      - series: grpc_server_handled_total{job="metastore",instance="a",grpc_method="Status",grpc_code="Aborted"}
        values: "0+30x40"
    promql_expr_test: *silent
  - name: a rolling restart, in which each member is the leader when it stops
    interval: 1m
    input_series:
      - series: up{job="metastore",instance="a"}
        values: "1x5 0 1x30"
      - series: up{job="metastore",instance="b"}
        values: "1x7 0 1x28"
      - series: up{job="metastore",instance="c"}
        values: "1x9 0 1x26"
      - series: etcd_server_has_leader{job="metastore",instance="a"}
        values: "1x5 stale 0 1x29"
      - series: etcd_server_leader_changes_seen_total{job="metastore",instance="a"}
        values: "7x5 stale 1 2 2 3x26"
      - series: etcd_server_leader_changes_seen_total{job="metastore",instance="c"}
        values: "7x5 8 8 9 9 stale 1x26"
      - series: etcd_debugging_mvcc_slow_watcher_total{job="metastore",instance="b"}
        values: "0x5 5000 2000 0x28"
      - series: metastore_apply_backlog_entries{job="metastore",instance="a"}
        values: "0x6 4000 0x28"
      - series: metastore_storage_repairs_total{job="metastore",instance="a"}
        values: "0x5 stale 0x30"
    promql_expr_test: *silent
  - name: a cluster with one write a minute has three slow ones, and a slow ping
    interval: 1m
    input_series:
      - series: etcd_disk_wal_fsync_duration_seconds_bucket{job="metastore",instance="a",le="0.128"}
        values: "0+1x10 10 10 10+1x30"
      - series: etcd_disk_wal_fsync_duration_seconds_bucket{job="metastore",instance="a",le="1.024"}
        values: "0+1x10 10 10 10+1x30"
      - series: etcd_disk_wal_fsync_duration_seconds_count{job="metastore",instance="a"}
        values: "0+1x43"
      - series: etcd_disk_backend_commit_duration_seconds_bucket{job="metastore",instance="a",le="0.256"}
        values: "0+1x10 10 10 10+1x30"
      - series: etcd_disk_backend_commit_duration_seconds_count{job="metastore",instance="a"}
        values: "0+1x43"
      - series: etcd_server_request_duration_seconds_bucket{job="metastore",instance="a",le="0.5"}
        values: "0+1x10 10 10 10+1x30"
      - series: etcd_server_request_duration_seconds_bucket{job="metastore",instance="a",le="2"}
        values: "0+1x43"
      - series: etcd_server_request_duration_seconds_bucket{job="metastore",instance="a",le="+Inf"}
        values: "0+1x43"
      - series: etcd_network_peer_round_trip_time_seconds_sum{job="metastore",instance="a"}
        values: "0x10 2 4 6x30"
      - series: etcd_network_peer_round_trip_time_seconds_count{job="metastore",instance="a"}
        values: "0+1x43"
    promql_expr_test: *silent
  - name: member a is never written to, and b is idle after an import
    interval: 1m
    input_series:
      - series: etcd_disk_wal_fsync_duration_seconds_bucket{job="metastore",instance="a",le="1.024"}
        values: "0x180"
      - series: etcd_disk_wal_fsync_duration_seconds_count{job="metastore",instance="a"}
        values: "0x180"
      - series: grpc_server_handled_total{job="metastore",instance="a",grpc_method="Put",grpc_code="Unavailable"}
        values: "0x180"
      - series: metastore_quota_used_bytes{job="metastore",instance="a"}
        values: "0x180"
      - series: etcd_server_quota_backend_bytes{job="metastore",instance="a"}
        values: "1000x180"
      - series: metastore_quota_used_bytes{job="metastore",instance="b"}
        values: "0x10 0+100x4 500x165"
      - series: etcd_server_quota_backend_bytes{job="metastore",instance="b"}
        values: "1000x180"
    promql_expr_test: *silent
  # The tests start at the Unix epoch, so earlier dates are negative.
  - name: a certificate of one year has four weeks left after half an hour, and is renewed after two hours
    interval: 1m
    input_series:
      - series: metastore_certificate_not_before_timestamp_seconds{job="metastore",instance="a",file="server.crt",index="0",role="own",subject="CN=x"}
        values: "-29115000x120 7200x60"
      - series: metastore_certificate_expiration_timestamp_seconds{job="metastore",instance="a",file="server.crt",index="0",role="own",subject="CN=x"}
        values: "2421000x120 31543200x60"
    alert_rule_test:
      - eval_time: 29m
        alertname: MetaStoreCertificateExpiring
        exp_alerts: []
      - eval_time: 90m
        alertname: MetaStoreCertificateExpiring
        exp_alerts:
          - exp_labels: {severity: warning, job: metastore, instance: a, file: server.crt, index: "0", role: own, subject: CN=x}
            exp_annotations:
              summary: The certificate CN=x in server.crt on a expires in 27d 23h 0m 0s.
              description: Once the certificate has expired, new connections that depend on it fail. The member loads a renewed file without a restart.
              runbook: docs/operations/runbooks.md#a-certificate-is-expiring
      - eval_time: 122m
        alertname: MetaStoreCertificateExpiring
        exp_alerts: []
  - name: a certificate of one hour is not renewed
    interval: 1m
    input_series:
      - series: metastore_certificate_not_before_timestamp_seconds{job="metastore",instance="a",file="tls.crt",index="0",role="own",subject="CN=x"}
        values: "0x70"
      - series: metastore_certificate_expiration_timestamp_seconds{job="metastore",instance="a",file="tls.crt",index="0",role="own",subject="CN=x"}
        values: "3600x70"
    alert_rule_test:
      - eval_time: 53m
        alertname: MetaStoreCertificateExpiring
        exp_alerts: []
      - eval_time: 56m
        alertname: MetaStoreCertificateExpiring
        exp_alerts:
          - exp_labels: {severity: warning, job: metastore, instance: a, file: tls.crt, index: "0", role: own, subject: CN=x}
            exp_annotations:
              summary: The certificate CN=x in tls.crt on a expires in 4m 0s.
              description: Once the certificate has expired, new connections that depend on it fail. The member loads a renewed file without a restart.
              runbook: docs/operations/runbooks.md#a-certificate-is-expiring
      - eval_time: 70m
        alertname: MetaStoreCertificateExpiring
        exp_alerts:
          - exp_labels: {severity: warning, job: metastore, instance: a, file: tls.crt, index: "0", role: own, subject: CN=x}
            exp_annotations:
              summary: The certificate CN=x in tls.crt on a has expired.
              description: Once the certificate has expired, new connections that depend on it fail. The member loads a renewed file without a restart.
              runbook: docs/operations/runbooks.md#a-certificate-is-expiring
  - name: certificates of one hour and of one day are renewed at two thirds of their life, and loaded two minutes later
    interval: 1m
    input_series:
      - series: metastore_certificate_not_before_timestamp_seconds{job="metastore",instance="a",file="hour.crt",index="0",role="own",subject="CN=x"}
        values: "0x41 2400x39 4800x39 7200x39 9600x39"
      - series: metastore_certificate_expiration_timestamp_seconds{job="metastore",instance="a",file="hour.crt",index="0",role="own",subject="CN=x"}
        values: "3600x41 6000x39 8400x39 10800x39 13200x39"
      - series: metastore_certificate_not_before_timestamp_seconds{job="metastore",instance="a",file="day.crt",index="0",role="own",subject="CN=x"}
        values: "-54000x61 3600x120"
      - series: metastore_certificate_expiration_timestamp_seconds{job="metastore",instance="a",file="day.crt",index="0",role="own",subject="CN=x"}
        values: "32400x61 90000x120"
    promql_expr_test: *silent
  - name: an expired CA and an expiring one stay in their bundles, next to their successors
    interval: 1m
    input_series:
      - series: metastore_certificate_not_before_timestamp_seconds{job="metastore",instance="a",file="ca.crt",index="0",role="trusted",subject="CN=x"}
        values: "-315360000x180"
      - series: metastore_certificate_expiration_timestamp_seconds{job="metastore",instance="a",file="ca.crt",index="0",role="trusted",subject="CN=x"}
        values: "-86400x180"
      - series: metastore_certificate_not_before_timestamp_seconds{job="metastore",instance="a",file="ca.crt",index="1",role="issuer",subject="CN=x"}
        values: "-31536000x180"
      - series: metastore_certificate_expiration_timestamp_seconds{job="metastore",instance="a",file="ca.crt",index="1",role="issuer",subject="CN=x"}
        values: "283824000x180"
      - series: metastore_certificate_not_before_timestamp_seconds{job="metastore",instance="a",file="clients.crt",index="0",role="trusted",subject="CN=x"}
        values: "-31536000x180"
      - series: metastore_certificate_expiration_timestamp_seconds{job="metastore",instance="a",file="clients.crt",index="0",role="trusted",subject="CN=x"}
        values: "283824000x180"
      - series: metastore_certificate_not_before_timestamp_seconds{job="metastore",instance="a",file="clients.crt",index="1",role="trusted",subject="CN=x"}
        values: "-315360000x180"
      - series: metastore_certificate_expiration_timestamp_seconds{job="metastore",instance="a",file="clients.crt",index="1",role="trusted",subject="CN=x"}
        values: "86400x180"
    promql_expr_test: *silent
  - name: a member still depends on a CA that has a successor, and another CA has none
    interval: 1m
    input_series:
      - series: metastore_certificate_not_before_timestamp_seconds{job="metastore",instance="a",file="ca.crt",index="0",role="issuer",subject="CN=x"}
        values: "-315360000x10"
      - series: metastore_certificate_expiration_timestamp_seconds{job="metastore",instance="a",file="ca.crt",index="0",role="issuer",subject="CN=x"}
        values: "87000x10"
      - series: metastore_certificate_not_before_timestamp_seconds{job="metastore",instance="a",file="ca.crt",index="1",role="trusted",subject="CN=x"}
        values: "0x10"
      - series: metastore_certificate_expiration_timestamp_seconds{job="metastore",instance="a",file="ca.crt",index="1",role="trusted",subject="CN=x"}
        values: "315360000x10"
      - series: metastore_certificate_not_before_timestamp_seconds{job="metastore",instance="a",file="clients.crt",index="0",role="trusted",subject="CN=x"}
        values: "-315360000x10"
      - series: metastore_certificate_expiration_timestamp_seconds{job="metastore",instance="a",file="clients.crt",index="0",role="trusted",subject="CN=x"}
        values: "87000x10"
      - series: metastore_certificate_not_before_timestamp_seconds{job="metastore",instance="b",file="clients.crt",index="0",role="trusted",subject="CN=x"}
        values: "0x10"
      - series: metastore_certificate_expiration_timestamp_seconds{job="metastore",instance="b",file="clients.crt",index="0",role="trusted",subject="CN=x"}
        values: "315360000x10"
    alert_rule_test:
      - eval_time: 10m
        alertname: MetaStoreCertificateExpiring
        exp_alerts:
          - exp_labels: {severity: warning, job: metastore, instance: a, file: ca.crt, index: "0", role: issuer, subject: CN=x}
            exp_annotations:
              summary: The certificate CN=x in ca.crt on a expires in 1d 0h 0m 0s.
              description: Once the certificate has expired, new connections that depend on it fail. The member loads a renewed file without a restart.
              runbook: docs/operations/runbooks.md#a-certificate-is-expiring
          - exp_labels: {severity: warning, job: metastore, instance: a, file: clients.crt, index: "0", role: trusted, subject: CN=x}
            exp_annotations:
              summary: The certificate CN=x in clients.crt on a expires in 1d 0h 0m 0s.
              description: Once the certificate has expired, new connections that depend on it fail. The member loads a renewed file without a restart.
              runbook: docs/operations/runbooks.md#a-certificate-is-expiring
  # The operator backdates its certificates by a day, so one of an hour is always in its last tenth.
  - name: the operator renews certificates of one hour, and restarts for five minutes
    interval: 1m
    input_series:
      - series: metastore_certificate_not_before_timestamp_seconds{job="metastore",instance="a",file="tls.crt",index="0",role="own",subject="CN=x",namespace="shop",metastore_cluster="c"}
        values: "-86400x41 -84000x39 -81600x39 -79200x39 -76800x39"
      - series: metastore_certificate_expiration_timestamp_seconds{job="metastore",instance="a",file="tls.crt",index="0",role="own",subject="CN=x",namespace="shop",metastore_cluster="c"}
        values: "3600x41 6000x39 8400x39 10800x39 13200x39"
      - series: metastore_operator_cluster_condition{namespace="shop",metastore_cluster="c",condition="CertificatesReady",pod="old"}
        values: "1x60 stale"
      - series: metastore_operator_cluster_condition{namespace="shop",metastore_cluster="c",condition="CertificatesReady",pod="new"}
        values: "_x66 1x120"
    promql_expr_test: *silent
  - name: the operator is gone after ten minutes, and has never managed member b
    interval: 1m
    input_series:
      - series: metastore_certificate_not_before_timestamp_seconds{job="metastore",instance="a",file="tls.crt",index="0",role="own",subject="CN=x",namespace="shop",metastore_cluster="c"}
        values: "-86400x60"
      - series: metastore_certificate_expiration_timestamp_seconds{job="metastore",instance="a",file="tls.crt",index="0",role="own",subject="CN=x",namespace="shop",metastore_cluster="c"}
        values: "3600x60"
      - series: metastore_certificate_not_before_timestamp_seconds{job="metastore",instance="b",file="tls.crt",index="0",role="own",subject="CN=x"}
        values: "-86400x60"
      - series: metastore_certificate_expiration_timestamp_seconds{job="metastore",instance="b",file="tls.crt",index="0",role="own",subject="CN=x"}
        values: "3600x60"
      - series: metastore_operator_cluster_condition{namespace="shop",metastore_cluster="c",condition="CertificatesReady",pod="old"}
        values: "1x10 stale"
    alert_rule_test:
      - eval_time: 10m
        alertname: MetaStoreCertificateExpiring
        exp_alerts:
          - exp_labels: {severity: warning, job: metastore, instance: b, file: tls.crt, index: "0", role: own, subject: CN=x}
            exp_annotations:
              summary: The certificate CN=x in tls.crt on b expires in 50m 0s.
              description: Once the certificate has expired, new connections that depend on it fail. The member loads a renewed file without a restart.
              runbook: docs/operations/runbooks.md#a-certificate-is-expiring
      - eval_time: 30m
        alertname: MetaStoreCertificateExpiring
        exp_alerts:
          - exp_labels: {severity: warning, job: metastore, instance: a, file: tls.crt, index: "0", role: own, subject: CN=x, namespace: shop, metastore_cluster: c}
            exp_annotations:
              summary: The certificate CN=x in tls.crt on a expires in 30m 0s.
              description: Once the certificate has expired, new connections that depend on it fail. The member loads a renewed file without a restart.
              runbook: docs/operations/runbooks.md#a-certificate-is-expiring
          - exp_labels: {severity: warning, job: metastore, instance: b, file: tls.crt, index: "0", role: own, subject: CN=x}
            exp_annotations:
              summary: The certificate CN=x in tls.crt on b expires in 30m 0s.
              description: Once the certificate has expired, new connections that depend on it fail. The member loads a renewed file without a restart.
              runbook: docs/operations/runbooks.md#a-certificate-is-expiring
  - name: the operator watches neither the mirror's certificate, nor one that has expired in a member's memory
    interval: 1m
    input_series:
      - series: metastore_certificate_not_before_timestamp_seconds{job="metastore",instance="a",file="/etc/metastore/tls/mirror/tls.crt",index="0",role="own",subject="CN=x",namespace="shop",metastore_cluster="c"}
        values: "-86400x10"
      - series: metastore_certificate_expiration_timestamp_seconds{job="metastore",instance="a",file="/etc/metastore/tls/mirror/tls.crt",index="0",role="own",subject="CN=x",namespace="shop",metastore_cluster="c"}
        values: "3600x10"
      - series: metastore_certificate_not_before_timestamp_seconds{job="metastore",instance="a",file="/etc/metastore/tls/server/tls.crt",index="0",role="own",subject="CN=x",namespace="shop",metastore_cluster="c"}
        values: "-86400x10"
      - series: metastore_certificate_expiration_timestamp_seconds{job="metastore",instance="a",file="/etc/metastore/tls/server/tls.crt",index="0",role="own",subject="CN=x",namespace="shop",metastore_cluster="c"}
        values: "60x10"
      - series: metastore_operator_cluster_condition{namespace="shop",metastore_cluster="c",condition="CertificatesReady"}
        values: "1x10"
    promql_expr_test:
      - eval_time: 10m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - labels: '{alertname="MetaStoreCertificateExpiring"}'
            value: 2
  - name: the operator does not watch the CA that a user has provided
    interval: 1m
    input_series:
      - series: metastore_certificate_not_before_timestamp_seconds{job="metastore",instance="a",file="ca.crt",index="0",role="issuer",subject="CN=x",namespace="shop",metastore_cluster="c"}
        values: "-315360000x10"
      - series: metastore_certificate_expiration_timestamp_seconds{job="metastore",instance="a",file="ca.crt",index="0",role="issuer",subject="CN=x",namespace="shop",metastore_cluster="c"}
        values: "87000x10"
      - series: metastore_operator_cluster_condition{namespace="shop",metastore_cluster="c",condition="CertificatesReady"}
        values: "1x10"
    promql_expr_test:
      - eval_time: 10m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - labels: '{alertname="MetaStoreCertificateExpiring"}'
            value: 1
