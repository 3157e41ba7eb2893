# Tests the operator's alerts: `promtool test rules operator-rules.test.yaml`.
# Each check lists all alerts that fire, so a false alert fails it, too.
rule_files:
  - ../../../charts/metastore-operator/files/operator-rules.yaml
evaluation_interval: 1m
tests:
  - name: a healthy cluster without backups, which is deleted after 40 minutes
    interval: 1m
    input_series:
      - series: metastore_operator_leader{pod="o"}
        values: "1x60"
      - series: metastore_operator_cluster_condition{namespace="a",metastore_cluster="c",condition="Available"}
        values: "1x40 stale"
      - series: metastore_operator_cluster_condition{namespace="a",metastore_cluster="c",condition="ClusterIDConsistent"}
        values: "1x40 stale"
      - series: metastore_operator_cluster_condition{namespace="a",metastore_cluster="c",condition="AllMembersReady"}
        values: "1x40 stale"
      - series: metastore_operator_cluster_condition{namespace="a",metastore_cluster="c",condition="StorageHealthy"}
        values: "1x40 stale"
      - series: metastore_operator_cluster_condition{namespace="a",metastore_cluster="c",condition="BackupHealthy"}
        values: "-1x40 stale"
      - series: metastore_operator_cluster_condition{namespace="a",metastore_cluster="c",condition="CertificatesReady"}
        values: "1x40 stale"
      - series: metastore_operator_cluster_condition{namespace="a",metastore_cluster="c",condition="Accepted"}
        values: "1x40 stale"
      - series: metastore_operator_archive_behind{namespace="a",metastore_cluster="c"}
        values: "0x40 stale"
      - series: metastore_operator_expected_targets{namespace="a",metastore_cluster="c"}
        values: "1x40 stale"
      - series: up{job="metastore-etcd/a/c",namespace="a",metastore_cluster="c",pod="1"}
        values: "1x40 stale"
    promql_expr_test:
      - eval_time: 39m
        expr: &firing sum without (alertstate, severity) (ALERTS{alertstate="firing"})
        exp_samples: []
      - eval_time: 60m
        expr: *firing
        exp_samples: []
  - name: the leader is gone, and the standby does not take over
    interval: 1m
    input_series:
      - series: metastore_operator_leader{pod="o"}
        values: "1x10 stale"
      - series: metastore_operator_leader{pod="standby"}
        values: "0x30"
    promql_expr_test:
      - eval_time: 14m
        expr: *firing
        exp_samples: []
      - eval_time: 17m
        expr: *firing
        exp_samples:
          - {labels: '{alertname="MetaStoreOperatorAbsent"}', value: 1}
  - name: the operator was never scraped
    interval: 1m
    input_series: []
    promql_expr_test:
      - eval_time: 6m
        expr: *firing
        exp_samples:
          - {labels: '{alertname="MetaStoreOperatorAbsent"}', value: 1}
  - name: reconciling fails twice a minute
    interval: 1m
    input_series:
      - series: metastore_operator_leader{pod="o"}
        values: "1x60"
      - series: metastore_operator_reconcile_duration_seconds_count{outcome="failure"}
        values: "0+2x60"
    promql_expr_test:
      - eval_time: 15m
        expr: *firing
        exp_samples: []
      - eval_time: 40m
        expr: *firing
        exp_samples:
          - {labels: '{alertname="MetaStoreOperatorReconcileErrors"}', value: 1}
  - name: one watch of the leader fails briefly and then for good, and the standby has not synced
    interval: 1m
    input_series:
      - series: metastore_operator_leader{namespace="system",instance="leader"}
        values: "1x30"
      - series: metastore_operator_leader{namespace="system",instance="standby"}
        values: "0x30"
      - series: metastore_operator_watch_healthy{namespace="system",instance="leader",kind="Pod"}
        values: "0x2 1x6 0x20"
      - series: metastore_operator_watch_healthy{namespace="system",instance="leader",kind="Job"}
        values: "1x30"
      - series: metastore_operator_watch_healthy{namespace="system",instance="standby",kind="Job"}
        values: "0x30"
    promql_expr_test:
      - eval_time: 14m
        expr: *firing
        exp_samples: []
      - eval_time: 16m
        expr: *firing
        exp_samples:
          - {labels: '{alertname="MetaStoreOperatorWatchFailing",namespace="system",kind="Pod"}', value: 1}
  - name: two clusters are no longer reconciled
    interval: 1m
    input_series:
      - series: metastore_operator_leader{namespace="system",instance="leader"}
        values: "1x30"
      - series: metastore_operator_stalled_reconciles{namespace="system",instance="leader"}
        values: "0x9 2x20"
    promql_expr_test:
      - eval_time: 14m
        expr: *firing
        exp_samples: []
      - eval_time: 16m
        expr: *firing
        exp_samples:
          - {labels: '{alertname="MetaStoreOperatorStalled",namespace="system"}', value: 1}
  - name: an object cannot be decoded until it is corrected
    interval: 1m
    input_series:
      - series: metastore_operator_leader{namespace="system",instance="leader"}
        values: "1x30"
      - series: metastore_operator_undecodable_objects{kind="MetaStoreCluster",namespace="a",name="typo"}
        values: "1x10 stale"
    promql_expr_test:
      - eval_time: 4m
        expr: *firing
        exp_samples: []
      - eval_time: 6m
        expr: *firing
        exp_samples:
          - {labels: '{alertname="MetaStoreOperatorUndecodableObject",kind="MetaStoreCluster",namespace="a",name="typo"}', value: 1}
      - eval_time: 12m
        expr: *firing
        exp_samples: []
  - name: one user is not ready for five minutes, and another until it is corrected
    interval: 1m
    input_series:
      - series: metastore_operator_leader{namespace="system",instance="leader"}
        values: "1x30"
      - series: metastore_operator_unready_users{namespace="a",name="new"}
        values: "_x11 1x5 stale"
      - series: metastore_operator_unready_users{namespace="a",name="shop"}
        values: "1x20 stale"
    promql_expr_test:
      - eval_time: 14m
        expr: *firing
        exp_samples: []
      - eval_time: 16m
        expr: *firing
        exp_samples:
          - {labels: '{alertname="MetaStoreUserNotReady",namespace="a",name="shop"}', value: 1}
      - eval_time: 22m
        expr: *firing
        exp_samples: []
  - name: in three namespaces, Prometheus discovers all, some or none of a cluster's members
    interval: 1m
    input_series:
      - series: metastore_operator_leader{pod="o"}
        values: "1x60"
      - series: metastore_operator_expected_targets{namespace="all",metastore_cluster="c"}
        values: "1x20"
      - series: metastore_operator_expected_targets{namespace="one",metastore_cluster="c"}
        values: "3x20"
      - series: metastore_operator_expected_targets{namespace="none",metastore_cluster="c"}
        values: "3x20"
      - series: up{job="metastore-etcd/all/c",namespace="all",metastore_cluster="c",pod="1"}
        values: "1x20"
      - series: up{job="metastore-etcd/one/c",namespace="one",metastore_cluster="c",pod="1"}
        values: "1x20"
      - series: up{job="metastore-archiver",namespace="none",metastore_cluster="c"}
        values: "1x20"
    promql_expr_test:
      - eval_time: 9m
        expr: *firing
        exp_samples: []
      - eval_time: 11m
        expr: *firing
        exp_samples:
          - {labels: '{alertname="MetaStoreClusterMembersAbsent",namespace="one",metastore_cluster="c"}', value: 1}
          - {labels: '{alertname="MetaStoreClusterMembersAbsent",namespace="none",metastore_cluster="c"}', value: 1}
  - name: each unhealthy condition fires its own alert
    interval: 1m
    input_series:
      - series: metastore_operator_leader{pod="o"}
        values: "1x60"
      - series: metastore_operator_cluster_condition{namespace="a",metastore_cluster="unavailable",condition="Available"}
        values: "0x40"
      - series: metastore_operator_cluster_condition{namespace="a",metastore_cluster="inconsistent",condition="ClusterIDConsistent"}
        values: "0x40"
      - series: metastore_operator_cluster_condition{namespace="a",metastore_cluster="unreachable",condition="Available"}
        values: "-1x40"
      - series: metastore_operator_cluster_condition{namespace="a",metastore_cluster="degraded",condition="AllMembersReady"}
        values: "0x40"
      - series: metastore_operator_cluster_condition{namespace="a",metastore_cluster="storageunhealthy",condition="StorageHealthy"}
        values: "0x40"
      - series: metastore_operator_cluster_condition{namespace="a",metastore_cluster="backupunhealthy",condition="BackupHealthy"}
        values: "0x40"
      - series: metastore_operator_cluster_condition{namespace="a",metastore_cluster="certificatesunhealthy",condition="CertificatesReady"}
        values: "0x40"
      - series: metastore_operator_cluster_condition{namespace="a",metastore_cluster="crowded",condition="MembersSpread"}
        values: "0x40"
      - series: metastore_operator_cluster_condition{namespace="a",metastore_cluster="notaccepted",condition="Accepted"}
        values: "0x40"
      - series: metastore_operator_archive_behind{namespace="a",metastore_cluster="behind"}
        values: "1x40"
    promql_expr_test:
      - eval_time: 0m
        expr: *firing
        exp_samples: []
      - eval_time: 31m
        expr: *firing
        exp_samples:
          - {labels: '{alertname="MetaStoreClusterUnavailable",namespace="a",metastore_cluster="unavailable"}', value: 1}
          - {labels: '{alertname="MetaStoreClusterInconsistent",namespace="a",metastore_cluster="inconsistent"}', value: 1}
          - {labels: '{alertname="MetaStoreClusterUnreachable",namespace="a",metastore_cluster="unreachable"}', value: 1}
          - {labels: '{alertname="MetaStoreClusterDegraded",namespace="a",metastore_cluster="degraded"}', value: 1}
          - {labels: '{alertname="MetaStoreClusterStorageUnhealthy",namespace="a",metastore_cluster="storageunhealthy"}', value: 1}
          - {labels: '{alertname="MetaStoreClusterBackupUnhealthy",namespace="a",metastore_cluster="backupunhealthy"}', value: 1}
          - {labels: '{alertname="MetaStoreClusterCertificatesUnhealthy",namespace="a",metastore_cluster="certificatesunhealthy"}', value: 1}
          - {labels: '{alertname="MetaStoreClusterNotSpread",namespace="a",metastore_cluster="crowded"}', value: 1}
          - {labels: '{alertname="MetaStoreClusterNotAccepted",namespace="a",metastore_cluster="notaccepted"}', value: 1}
          - {labels: '{alertname="MetaStoreClusterArchiveBehind",namespace="a",metastore_cluster="behind"}', value: 1}
  # These check that no alert has fired at any time.
  - name: the API server is down for three minutes, and the operator restarts
    interval: 1m
    input_series:
      - series: metastore_operator_leader{namespace="system",instance="o"}
        values: "1x20 stale _ 0 1x20"
      - series: metastore_operator_reconcile_duration_seconds_count{outcome="failure"}
        values: "0x5 60 120 180x35"
      - series: metastore_operator_watch_healthy{namespace="system",instance="o",kind="Pod"}
        values: "1x5 0x3 1x35"
      - series: metastore_operator_cluster_condition{namespace="a",metastore_cluster="c",condition="Available"}
        values: "1x5 -1x2 1x35"
    promql_expr_test: &silent
      - eval_time: 40m
        expr: count_over_time(ALERTS{alertstate="firing"}[40m])
        exp_samples: []
  - name: a rolling restart takes ten minutes, with an election and a member that has no Pod for a while
    interval: 1m
    input_series:
      - series: metastore_operator_leader{pod="o"}
        values: "1x40"
      - series: metastore_operator_cluster_condition{namespace="a",metastore_cluster="c",condition="AllMembersReady"}
        values: "1x5 0x9 1x25"
      - series: metastore_operator_cluster_condition{namespace="a",metastore_cluster="c",condition="Available"}
        values: "1x12 0 1x27"
      - series: metastore_operator_expected_targets{namespace="a",metastore_cluster="c"}
        values: "1x40"
      - series: up{job="metastore-etcd/a/c",namespace="a",metastore_cluster="c",pod="1"}
        values: "1x5 stale _ 0 1x32"
    promql_expr_test: *silent
