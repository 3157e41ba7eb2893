# Loses a namespace twice while an application writes, and recovers it with the same Helm values
# from an S3 server. Reports the writes that were lost, and the time until the application works.
# shellcheck shell=bash disable=SC2154 # part.sh sets the variables.

# The archive's upload interval is five seconds.
max_lost_seconds=$((15 * ${TIMEOUT_FACTOR:-1}))

start_object_store
step "the nodes load the application's image" "$cluster_scripts/image.sh" localhost/shop:0.1.0-test "$BIN_DIR/metastorectl"

# Everything that is in Git. The application writes the time, and prints each acknowledged write.
deploy() {
    kubectl create namespace shop
    restrict_namespace shop
    kubectl config set-context --current --namespace shop
    create_bucket_store offsite
    helm upgrade --install orders "$root/charts/metastore-cluster" --namespace shop \
        --wait --timeout "$((2 * timeout_seconds))s" --values - <<YAML
fullnameOverride: orders
spec: {replicas: 3, storage: {size: 1Gi}, $production,
  bootstrap: {restore: {latestOrEmpty: {storeRef: {name: offsite}}}},
  history: {storeRef: {name: offsite}}}
backups: {nightly: {schedule: "0 3 * * *", immediate: true, storeRef: {name: offsite}}}
users: [{name: shop, permissions: [{access: ReadWrite, prefix: shop/}]}]
YAML
    kubectl create configmap shop --from-file=run.sh=/dev/stdin <<'SCRIPT'
export ETCDCTL_ENDPOINTS=$(cat /user/endpoint) ETCDCTL_USER=$(cat /user/username):$(cat /user/password)
export ETCDCTL_CACERT=/user/ca.crt ETCDCTL_CERT=/user/tls.crt ETCDCTL_KEY=/user/tls.key
until found=$(metastorectl get --print-value-only shop/time); do sleep 1; done
echo "found ${found:-0}"
while sleep 0.2; do
    time=$(date +%s)
    response=$(metastorectl put shop/time "$time" -w json) && echo "wrote $time $response"
done
SCRIPT
    create_pod shop 'image: "localhost/shop:0.1.0-test", command: [sh, /script/run.sh],
      volumeMounts: [{name: script, mountPath: /script}, {name: user, mountPath: /user}]' \
        "terminationGracePeriodSeconds: 1
  volumes: [{name: script, configMap: {name: shop}}, {name: user, secret: {secretName: orders-shop-user}}]"
    eventually "the application writes" has_written
}
sed_log() { kubectl logs shop | sed -n "$1"; }
has_written() { [ -n "$(sed_log '/^wrote /p')" ]; }
# written first|last time|revision
written() {
    local line
    line=$(sed_log 's/^wrote //p' | if [ "$1" = first ]; then sed -n 1p; else tail -n 1; fi)
    if [ "$2" = time ]; then echo "${line%% *}"; else jq -e .header.revision <<<"${line#* }"; fi
}
has_run_for() { [ $(($(written last time) - $(written first time))) -ge "$1" ]; }
# Afterwards, the archive is newer than the backup.
wait_until_protected() {
    # Changes to users take a minute to reach the archive.
    eventually "the application has run for a while" has_run_for 75
    eventually "a recovery would work" output_is True condition orders BackupHealthy
    eventually "the store has been checked" output_is_not "" field msc orders '{.status.stores[0].checkedAt}'
    eventually "newer writes are archived" is_archived orders "$(written last revision)"
    output_is True condition orders BackupHealthy
}
step "helm installs an empty cluster, and the application writes" deploy
step "the cluster is backed up and archived" wait_until_protected

record_loss() {
    written last time >"$work/last-time"
    written last revision >"$work/last-revision"
    kubectl delete namespace shop --timeout="${timeout_seconds}s"
}
recover() {
    local start=$EPOCHSECONDS found lost
    deploy
    found=$(sed_log 's/^found //p')
    lost=$(($(cat "$work/last-time") - found))
    echo "$lost s of writes were lost, and the application worked again after $(($(written first time) - start)) s" >"$work/verdict"

    [ "$lost" -le "$max_lost_seconds" ] || die "$(cat "$work/verdict")"
    [ "$(written first revision)" -gt "$(cat "$work/last-revision")" ] || die "the revision went back"
    kubectl get events --field-selector reason=PasswordRegenerated | grep orders-shop
}
for round in 1 2; do
    # Without its bucket, the archiver cannot save anything while the namespace is being deleted.
    kill -KILL "$object_store_pid"
    step "loss $round: everything in Kubernetes is lost" record_loss
    start_object_store
    step "loss $round: the same values bring back the data and the application" recover
    say "loss $round: $(cat "$work/verdict")"
    [ -z "${REPORT:-}" ] || printf '## loss %s\n%s\n' "$round" "$(cat "$work/verdict")" >>"$REPORT"
    step "loss $round: the recovered cluster is protected again" wait_until_protected
done

list_restorable_times() {
    kubectl metastore backups offsite | tee "$work/listing"
    output_is 3 grep -c '^shop/orders ' "$work/listing"
    output_is 2 grep -c '^shop/orders .*replaced' "$work/listing"
}
step "the plugin lists one line of three clusters" list_restorable_times

kubectl config set-context --current --namespace default >/dev/null
step "the namespace is deleted" kubectl delete namespace shop --timeout="${timeout_seconds}s"
