# Recovery with nothing but a bucket, its credentials, its CA and the encryption key. A deleted
# namespace stands in for the lost Kubernetes cluster: the operator keeps no state outside a
# cluster's namespace.
# shellcheck shell=bash disable=SC2154 # part.sh sets the variables.

start_object_store
tinyproxy=$(find_or_unpack tinyproxy-bin /usr/bin/tinyproxy)/tinyproxy

use_namespace() { kubectl config set-context --current --namespace "$1" >/dev/null; }
# create_schedule CLUSTER KEEP_LAST
create_schedule() {
    kubectl apply -f - <<YAML
apiVersion: metastore.io/v1alpha1
kind: MetaStoreBackupSchedule
metadata: {name: minutely}
spec: {clusterRef: {name: $1}, storeRef: {name: offsite}, schedule: "* * * * *", immediate: true, retention: {keepLast: $2}}
YAML
}
# scheduled_backups: prints the names of the schedule's successful backups, oldest first.
scheduled_backups() {
    kubectl get msb -l metastore.io/schedule=minutely -o json |
        jq -r '.items[] | select(.spec.storeRef.name == "offsite" and .status.phase == "Succeeded") | .metadata.name'
}
has_scheduled_backups() { [ "$(scheduled_backups | wc -l)" -ge "$1" ]; }
is_idle() { ! kubectl get msb -o jsonpath='{.items[*].status.phase}' | grep -E 'Pending|Running|Verifying'; }
# stop_schedule_after COUNT
stop_schedule_after() {
    eventually "$1 scheduled backups have succeeded" has_scheduled_backups "$1"
    kubectl patch msbs minutely --type=merge -p '{"spec":{"suspend":true}}'
    eventually "the schedule is suspended" condition_is msbs minutely Ready "True Suspended"
    eventually "no backup is running" is_idle
}
artifact_of() { field msb "$1" '{.status.artifact}{"\n"}'; }
# stored_artifacts DIRECTORY: looks at the S3 server's files, without relying on the plugin.
stored_artifacts() { (cd "$work/objects/backups/offsite" && find "$1" -name '*.age' | sort); }
create_namespace() {
    kubectl create namespace shop
    restrict_namespace shop
    use_namespace shop
    create_bucket_store offsite
}

step "three members serve" create_example
start_schedules() {
    create_bucket_store offsite
    create_schedule example 7

    create_namespace
    kubectl apply -f - <<YAML
apiVersion: metastore.io/v1alpha1
kind: MetaStoreCluster
metadata: {name: orders}
spec: {replicas: 1, storage: {size: 1Gi}, $production}
YAML
    eventually "the cluster serves" has_converged orders 1
    in_shell orders sh -ec 'metastorectl put orders/1 paid
        metastorectl role add reader
        metastorectl role grant-permission reader --prefix read orders/
        metastorectl user add auditor:old-password
        metastorectl user grant-role auditor reader'
    create_schedule orders 7
}
step "two clusters have a schedule of the same name, and share a bucket" start_schedules

take_backups() {
    local manual pinned
    timeout "$timeout_seconds" kubectl metastore backup orders --store offsite --wait
    manual=$(kubectl get msb -l '!metastore.io/schedule' -o jsonpath='{.items[0].metadata.name}')
    head -c 21 "$work/objects/backups/offsite/$(artifact_of "$manual")" | grep age-encryption.org

    use_namespace default
    stop_schedule_after 2
    stored_artifacts default/example >"$work/neighbours-artifacts"

    use_namespace shop
    stop_schedule_after 2
    eventually "the backups are healthy" output_is True condition orders BackupHealthy
    pinned=$(scheduled_backups | sed -n 1p)
    kubectl label msb "$pinned" metastore.io/schedule-

    { artifact_of "$manual" && artifact_of "$pinned"; } | sort >"$work/kept-artifacts"
    kubectl get msb "$manual" "$pinned" -o json | jq '.items[] | del(.status) | .metadata |= {name, labels, annotations}' >"$work/backups.json"
}
step "scheduled and on-demand backups are encrypted and verified, and one is pinned" take_backups

set_secret_key() { kubectl patch secret "$1" --type=merge -p "{\"stringData\": {\"$2\": \"$3\"}}"; }
report_store_problems() {
    # Only the stores of active schedules are checked. This one takes no backup for a long time.
    kubectl patch msbs minutely --type=merge -p '{"spec": {"suspend": false, "schedule": "0 0 29 2 *"}}'
    set_secret_key s3 AWS_SECRET_ACCESS_KEY wrong-password
    eventually "the cluster reports the password" condition_is msc orders BackupHealthy "False StoreUnusable"
    eventually "the schedule reports the password" condition_is msbs minutely Ready "False StoreUnusable"

    set_secret_key s3 AWS_SECRET_ACCESS_KEY secret-secret
    set_secret_key backup-key age.key AGE-SECRET-KEY-1ZYG3ZYG3ZYG3ZYG3ZYG3ZYG3ZYG3ZYG3ZYG3ZYG3ZYG3ZYG3ZYGSUZRZYL
    eventually "the cluster reports the key" condition_is msc orders BackupHealthy "False ArtifactUnavailable"

    create_bucket_store offsite
    eventually "the backups are healthy again" output_is True condition orders BackupHealthy
}
step "a wrong password and a replaced key are reported before a backup needs them" report_store_problems
step "everything in Kubernetes is lost" kubectl delete namespace shop --timeout="${timeout_seconds}s"

list_through_proxy() {
    local address
    address=$(host_port "$HOST_IP" 13128)
    create_namespace

    printf '%s\n' "Listen $HOST_IP" "Port ${address##*:}" "LogLevel Connect" "LogFile \"$work/proxy.log\"" >"$work/proxy.conf"
    "$tinyproxy" -d -c "$work/proxy.conf" &
    proxy_pid=$!
    # A step is a subshell, so this trap runs when the step ends.
    trap 'kill "$proxy_pid" 2>/dev/null || true' EXIT
    eventually "the proxy listens" curl --silent --max-time 5 "http://$address"

    HTTPS_PROXY=http://$address kubectl metastore backups offsite | tee "$work/listing"
    grep -F "CONNECT ${API_URL#https://}" "$work/proxy.log"
    grep -F "CONNECT $s3_address" "$work/proxy.log"
    diff <(stored_artifacts . | cut -c3-) <(awk 'NR > 1 && $5 == "true" { print $1 }' "$work/listing" | sort)
}
step "the plugin lists the bucket's backups, through a proxy" list_through_proxy

restore_from_bucket() {
    timeout "$timeout_seconds" kubectl metastore restore shop/orders --store offsite --to orders --wait
    eventually "the cluster serves" has_converged orders 1
    eventually "root reads the data" output_is paid value orders orders/1

    output_is paid in_shell orders env ETCDCTL_USER=auditor ETCDCTL_PASSWORD=old-password metastorectl get --print-value-only orders/1
    { in_shell orders env -u ETCDCTL_USER -u ETCDCTL_PASSWORD metastorectl get orders/1 2>&1 || true; } | grep -E "permission denied|user name is empty"
    output_is "Required true" field msc orders '{.spec.tls.client.mode} {.spec.tls.client.clientAuth}'
    in_shell orders sh -ec 'curl -fsS --cacert "$ETCDCTL_CACERT" --cert "$ETCDCTL_CERT" --key "$ETCDCTL_KEY" "$ETCDCTL_ENDPOINTS/version"
        ! curl -fsS --cacert "$ETCDCTL_CACERT" "$ETCDCTL_ENDPOINTS/version"'
}
step "the cluster is restored with its data, users and TLS" restore_from_bucket

keep_earlier_backups() {
    local directory first
    directory=$(dirname "$(head -n 1 "$work/kept-artifacts")")
    stored_artifacts "$directory" >"$work/earlier-artifacts"
    [ "$(wc -l <"$work/earlier-artifacts")" -gt 2 ]

    create_schedule orders 1
    eventually "a scheduled backup has succeeded" has_scheduled_backups 1
    first=$(artifact_of "$(scheduled_backups | sed -n 1p)")
    eventually "the cluster's own first backup has expired" test ! -e "$work/objects/backups/offsite/$first"
    diff "$work/earlier-artifacts" <(stored_artifacts "$directory")
    diff "$work/neighbours-artifacts" <(stored_artifacts default/example)
    output_is True condition orders BackupHealthy
    kubectl delete msbs minutely
}
step "retention deletes the restored cluster's own backups, and no others" keep_earlier_backups

# As Velero would recreate them.
recreate_backups() {
    local intact lost
    { read -r intact && read -r lost; } < <(jq -r .metadata.name "$work/backups.json")
    rm "$work/objects/backups/offsite/$(grep "/$lost-" "$work/kept-artifacts")"

    kubectl create -f "$work/backups.json"
    eventually "the missing file is reported" condition_is msb "$lost" Complete "False ArtifactUnavailable"
    output_is False field msb "$lost" '{.status.conditions[?(@.type=="Ready")].status}'
    kubectl wait --for=condition=Ready "msb/$intact" --timeout="${timeout_seconds}s"
}
step "a recreated backup is ready only if its file exists" recreate_backups

use_namespace default
kubectl delete msbs minutely >/dev/null
step "the namespace is deleted" kubectl delete namespace shop --timeout="${timeout_seconds}s"
