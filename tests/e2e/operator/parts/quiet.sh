# A quiet month in half an hour. Every period is short, and three clusters are left alone under a
# real Prometheus: `unused` is never written to, `idle` once, and `trickle` now and then.
# shellcheck shell=bash disable=SC2034,SC2154 # It shares variables with the other scripts.

scrape_seconds=10
# shellcheck source=tests/e2e/operator/prometheus.sh
source "$here/prometheus.sh"
rest_minutes=${REST_MINUTES:-18}
# Until then, not every period has ended once.
((rest_minutes >= 5)) || die "REST_MINUTES is $rest_minutes: set it to 5 or more"
keep_last=2

# create_quiet_cluster NAME REPLICAS
create_quiet_cluster() {
    local half_a_minute=30000000000
    kubectl apply -f - <<YAML
apiVersion: metastore.io/v1alpha1
kind: MetaStoreCluster
metadata: {name: $1}
spec:
  replicas: $2
  storage: {size: 1Gi}
  pods: {resources: $resources}
  auth: {enabled: true}
  # A certificate is renewed every two minutes.
  tls: {client: {mode: Required, clientAuth: true}, issuer: {operatorCA: {}}, duration: 6m, renewBefore: 4m}
  config:
    compaction: {retention: 30s}
    extraConfig: {auth-token-ttl: "20", scrub-interval: "$half_a_minute", corrupt-check-time: "$half_a_minute"}
  maintenance: {defrag: {whenFreePercent: 1, minFreeBytes: "1"}}
  history: {storeRef: {name: bucket}, retention: 1h}
YAML
}
create_schedule() {
    kubectl apply -f - <<YAML
apiVersion: metastore.io/v1alpha1
kind: MetaStoreBackupSchedule
metadata: {name: $1}
spec: {clusterRef: {name: $1}, storeRef: {name: bucket}, schedule: "* * * * *", retention: {keepLast: $keep_last}}
YAML
}
# for_clusters COMMAND…: runs COMMAND with the name of each cluster appended.
for_clusters() { "$@" unused && "$@" idle && "$@" trickle; }
has_healthy_backups() { output_is True condition "$1" BackupHealthy; }

start_object_store
create_quiet_clusters() {
    enable_monitoring
    create_bucket_store bucket
    create_quiet_cluster unused 1
    create_quiet_cluster idle 1
    create_quiet_cluster trickle 3
    kubectl wait --for=condition=Ready msc --all --timeout="${timeout_seconds}s"
    in_shell idle metastorectl put greeting hello

    eventually "the archives are verified" for_clusters has_healthy_backups
    for_clusters create_schedule
    configure_prometheus
}
step "three clusters with short periods serve" create_quiet_clusters
start_prometheus
members_selector='{job=~"metastore-etcd/.*"}'
# A single scrape may time out.
scraped() { eventually "Prometheus has data" has_data "$1"; }
step "the members are scraped" scraped "sum(up$members_selector) == 5"

# --- the rest
# no_alert_has_fired SINCE [MATCHER]
no_alert_has_fired() {
    scraped 'metastore_operator_leader == 1'
    query "count_over_time(ALERTS{alertstate=\"firing\", ${2:-}}[$(($(date +%s) - $1 + 1))s])" | jq -e 'debug == []'
}
# warnings SINCE [KIND]: prints the Warning Events about all objects, or those of one kind. A
# kubelet waits only a second for the API server when it mounts a Secret, and then tries again. That
# Warning is left out, because it only says that the machine is busy.
warnings() {
    kubectl get events -A --field-selector "type=Warning${2:+,involvedObject.kind=$2}" -o json | jq -r --argjson since "$1" '
        .items[] | select((.series.lastObservedTime // .lastTimestamp // .eventTime)[:19] + "Z" | fromdate > $since)
        | select(.reason != "FailedMount" or (.message | test("failed to sync (secret|configmap) cache") | not))
        | "\(.involvedObject.name) \(.reason): \(.message)"'
}
# Retention deletes backups, so each is recorded when it has finished.
record_backups() {
    kubectl get msb -o json | jq -r '.items[] | select(.status.phase | IN("Succeeded", "Failed", "Rejected"))
        | "\(.metadata.name) \(.status.conditions[] | select(.type == "Ready").message)"' >>"$work/backups"
    if grep -v "matches the live data" "$work/backups"; then return 1; fi
}
# What must be the same after the rest. A Pod is listed with the restarts of its container. An
# archiver is left out, because it restarts for each new certificate.
inventory() {
    kubectl get secrets,configmaps,pvc,statefulsets,metastoretasks -o name
    kubectl get pods -A -l '!batch.kubernetes.io/job-name,app.kubernetes.io/component!=history' \
        -o jsonpath='{range .items[*]}{.metadata.name} {.metadata.uid} {.status.containerStatuses[0].restartCount}{"\n"}{end}'
}
# The operator defragments a member at most once an hour, and this annotation is its clock.
make_defragmentation_due() { kubectl annotate statefulsets --all metastore.io/defragmented-at-; }

rest() {
    local round=0
    while (($(date +%s) < rest_began + 60 * rest_minutes)); do
        in_shell trickle metastorectl put counter $((++round))
        ((round % 10 != 5)) || make_defragmentation_due
        record_backups
        output_is "" warnings "$rest_began"
        no_alert_has_fired "$rest_began"
        sleep 15
    done
}
inventory >"$work/inventory"
serial=$(certificate_serial "$(leader idle)-0")
rest_began=$(date +%s)
step "$rest_minutes minutes without an alert, a Warning or an unverified backup" rest

# Otherwise, the silence would prove nothing.
backups_were_taken() { (($(sort -u "$work/backups" | grep -c "^$1-") >= rest_minutes / 2)); }
periods_have_ended() {
    local idle='{metastore_cluster="idle"}' range="[${rest_minutes}m]"
    for_clusters backups_were_taken
    output_is_not "$serial" certificate_serial "$(leader idle)-0"
    scraped "etcd_debugging_mvcc_current_revision{metastore_cluster=\"unused\"} == 1"
    scraped "etcd_debugging_mvcc_compact_revision$idle == etcd_debugging_mvcc_current_revision$idle"
    scraped "count(changes(metastore_scrub_last_success_timestamp_seconds$range) >= 2) == 5"
    scraped 'metastore_operator_actions_total{action="Defragment", outcome="success"}'
}
step "backups, renewals, compactions, scrubs and defragmentations have run" periods_have_ended

count() { "$@" | wc -l; }
# backup_files CLUSTER [ACTION]: the artifacts and their manifests, without the archive.
backup_files() { find "$work/objects" -path "*/default/$1/*" ! -path '*/history/*' -name '*.db.zst.age*' "${@:2}"; }
# has_at_most N KIND
has_at_most() { kubectl get "$2" -l "metastore.io/purpose!=check-store" -o json | jq -e --argjson limit "$1" '[.items[].metadata.name] | debug | length <= $limit'; }
# has_not_grown METRIC ALLOWANCE: compares the last minute with the third. Each minute has a backup,
# so the minimum is the value between two of them.
has_not_grown() {
    scraped "$1"
    query "min_over_time($1[1m]) - min_over_time($1[1m] offset $((rest_minutes - 3))m) > $2" | jq -e 'debug == []'
}
nothing_accumulates() {
    local backups=$((3 * keep_last))
    has_not_grown "os_fd_used$members_selector" 10
    has_not_grown "process_resident_memory_bytes$members_selector" $((32 << 20))
    has_not_grown "metastore_quota_used_bytes$members_selector" 1024
    inventory | diff "$work/inventory" -
    # Each archiver keeps two old ReplicaSets, and may be rolling out.
    has_at_most $((3 * 4)) replicasets

    for_clusters kubectl patch --type=merge -p '{"spec": {"suspend": true}}' msbs
    eventually "retention has caught up" output_is "$backups" count kubectl get msb -o name
    eventually "the bucket has no other backup" output_is $((2 * backups)) count backup_files '*'
    # A backup and its verification, and the test restore of each archive.
    eventually "no other Job is left" has_at_most $((2 * backups + 3)) jobs
    record_backups
}
step "nothing has accumulated" nothing_accumulates

# --- routine work
restart_all_members() {
    local began
    began=$(date +%s)
    patch_cluster trickle 3 '{"spec": {"config": {"logLevel": "warn"}}}'
    output_is "" warnings "$began" MetaStoreCluster
}
step "a rolling restart gives no Warning" restart_all_members

# The liveness probe restarts the stopped member, so it is stopped again.
stop_member_for_two_minutes() {
    local pod end=$((SECONDS + 120))
    pod=$(follower trickle)-0
    while ((SECONDS < end)); do
        signal SIGSTOP "$pod" || true
        sleep 5
    done
    has_data "last_over_time(ALERTS{alertname=\"MetaStoreMemberDown\", instance=\"default/${pod%-0}\"}[1m])"
    signal SIGCONT "$pod" || true
    eventually "three members serve" has_converged trickle 3
}
step "a member is down for two minutes" stop_member_for_two_minutes
no_critical_alert() {
    eventually "none is pending" has_data 'absent(ALERTS{severity="critical"})'
    no_alert_has_fired "$rest_began" 'severity="critical"'
}
step "no critical alert has fired" no_critical_alert

# --- real trouble
# tile TITLE CLUSTER LABEL: prints the label that a tile of the dashboard is named and coloured by.
tile() {
    query "$(jq -r --arg title "$1" --arg name "$2" 'first(.panels[] | select(.title == $title)).targets[0].expr
        | gsub("\\$cluster"; "metastore-etcd/default/\($name)") | gsub("\\$namespace"; "default") | gsub("\\$name"; $name)' \
        "$root/charts/metastore-operator/files/dashboard.json")" | jq -r ".[].metric.$3"
}
shows_leader() { output_is "default/$(leader trickle)" tile Leader trickle instance; }
step "the dashboard names the leader" eventually "the tile has its name" shows_leader

has_warning() { warnings "$rest_began" MetaStoreCluster | grep "^$1 $2:"; }
empty_bucket() {
    local backup
    backup=$(field msc idle '{.status.backup.lastVerified}')
    eventually "the tile is not red" output_is age tile "Age of the last backup" idle state

    backup_files idle -delete
    # Makes the check due.
    kubectl patch msb "$backup" --subresource=status --type=merge -p '{"status": {"checkedAt": "2000-01-01T00:00:00Z"}}'
    eventually "the backup is not verified" condition_is msb "$backup" Verified "False ArtifactUnavailable"
    eventually "there is a Warning" has_warning idle VerificationFailed
    eventually "the tile is red" output_is unhealthy tile "Age of the last backup" idle state
}
step "backups that are deleted from the bucket give a Warning" empty_bucket

status_mentions_dns() { field msc trickle '{.status.members[*].message}' | grep "DNS cannot resolve"; }
restart_member_without_dns() {
    kill -STOP "$(cat "$PIDS/coredns")"
    # A step is a subshell, so this trap runs when the step ends.
    trap 'kill -CONT "$(cat "$PIDS/coredns")"' EXIT
    signal SIGKILL "$(follower trickle)-0"
    eventually "the status mentions DNS" status_mentions_dns
}
step "the status names a DNS outage" restart_member_without_dns
step "the cluster recovers" eventually "three members serve" has_converged trickle 3
