# Tests Helm's wait and rollback, and objects that reappear from a backup or from Git.
# shellcheck shell=bash disable=SC2154 # part.sh sets the variables.

start_object_store
latest_or_empty='{"restore": {"latestOrEmpty": {"storeRef": {"name": "git"}}}}'
deploy_git_chart() {
    helm upgrade --install git "$root/charts/metastore-cluster" --wait --timeout "$((2 * timeout_seconds))s" \
        --set "spec.replicas=${git_replicas:=3},spec.storage.size=1Gi,spec.deletion.policy=Delete" \
        --set fullnameOverride=git,spec.recovery.memberReplacement.unhealthyAfter=45s \
        --values <(echo "{\"spec\": {$production}}") --set-json "spec.bootstrap=${git_bootstrap:-$latest_or_empty}" "$@"
}
has_bootstrap_event() { kubectl get events --field-selector involvedObject.name=git,reason=Bootstrapped | grep "$1"; }
helm_waits() {
    create_bucket_store git
    deploy_git_chart
    output_is "$git_replicas/$git_replicas" field msc git '{.status.ready}'
    has_bootstrap_event "default/git has no backup: the cluster starts empty"
}
step "helm waits for a cluster, which finds no backup and starts empty" helm_waits
helm_rolls_back() {
    if deploy_git_chart --set spec.image.repository=nowhere --rollback-on-failure; then return 1; fi
    helm history git | tail -n 1 | grep "deployed.*Rollback to 1"
    output_is "" field msc git '{.spec.image.repository}'
    output_is True condition git Ready
}
step "helm rolls back an upgrade to a nonexistent image" helm_rolls_back

apply_undo_task() {
    kubectl apply -f - <<YAML
apiVersion: metastore.io/v1alpha1
kind: MetaStoreTask
metadata: {name: git-undo, labels: {metastore.io/cluster: git}}
spec: {clusterRef: {name: git}, undo: {target: prefix=orders/, exact: true, expiresAt: "2999-01-01T00:00:00Z"}}
YAML
    kubectl wait --for=condition=Ready mst/git-undo --timeout="${timeout_seconds}s"
}
undo_then_write() {
    in_shell git metastorectl put orders/1 old
    in_shell git metastorectl del --prefix orders/
    apply_undo_task
    output_is old value git orders/1
    in_shell git metastorectl put orders/1 new
}
step "an undo runs, and a client writes afterwards" undo_then_write
undo_did_not_run() {
    eventually "the task is reported as already started" output_is AlreadyStarted field mst git-undo '{.status.conditions[?(@.type=="Ready")].reason}'
    output_is new value git orders/1
}
# Recreates objects in Velero's order, without status, UID or owner references. Retained PVCs stand
# in for restored ones.
restore_namespace() {
    local kinds=serviceaccount,secret,configmap,mst,netpol,pdb,service,statefulset
    kubectl patch msc git --type=merge -p '{"spec": {"deletion": {"policy": "Retain"}}}' --field-manager=helm
    eventually "the cluster's finalizer is gone" output_is "" field msc git '{.metadata.finalizers}'
    { kubectl get "$kinds" -l metastore.io/cluster=git -o json | jq '.items[]'; kubectl get msc git -o json; } |
        jq 'del(.status) | .metadata |= {name, labels, annotations}' >"$work/namespace.json"
    kubectl delete msc git --cascade=foreground --timeout="${timeout_seconds}s"
    kubectl delete "$kinds" -l metastore.io/cluster=git --timeout="${timeout_seconds}s"
    kubectl create -f "$work/namespace.json"
    kubectl wait --for=condition=Ready msc/git --timeout="${timeout_seconds}s"
    output_is MetaStoreCluster field serviceaccount git '{.metadata.ownerReferences[0].kind}'
    undo_did_not_run
}
step "a restored namespace becomes ready, and its undo does not run again" restore_namespace
reapply_undo_task() { kubectl delete mst git-undo && apply_undo_task && undo_did_not_run; }
step "an undo that is reapplied from Git does not run again" reapply_undo_task

recover_from_total_loss() {
    kubectl apply -f - <<YAML
apiVersion: metastore.io/v1alpha1
kind: MetaStoreBackup
metadata: {name: git}
spec: {clusterRef: {name: git}, storeRef: {name: git}}
YAML
    kubectl wait --for=condition=Ready msb/git --timeout="${timeout_seconds}s"
    helm uninstall git --cascade=foreground --wait --timeout "${timeout_seconds}s"
    kubectl delete msb/git mst/git-undo
    kubectl delete pvc,configmap,secret -l metastore.io/cluster=git --timeout="${timeout_seconds}s"
    deploy_git_chart
    output_is new value git orders/1
    has_bootstrap_event "restored revision"
}
step "after a total loss, the same manifest restores the newest backup" recover_from_total_loss

lose_everything() {
    helm uninstall git --cascade=foreground --wait --timeout "${timeout_seconds}s"
    kubectl delete msb --all
    kubectl delete pvc,configmap,secret -l metastore.io/cluster=git --timeout="${timeout_seconds}s"
}
back_up() { timeout "$timeout_seconds" kubectl metastore backup git --store git --wait; }
git_replicas=1
recover_after_in_place_restore() {
    local backup revision
    back_up
    backup=$(kubectl get msb -o jsonpath='{.items[0].metadata.name}')
    in_shell git metastorectl del orders/1
    timeout "$((2 * timeout_seconds))" kubectl metastore restore "$backup" --in-place --accept-data-loss "$(field msc git '{.status.clusterID}')"
    revision=$(in_shell git metastorectl put unsaved 1 -w json | jq -e .header.revision)

    lose_everything
    deploy_git_chart
    output_is new value git orders/1
    in_shell git metastorectl get orders/1 -w json | jq -e ".header.revision > $revision"
}
step "a recovery ignores the safety backup, and the revision does not go back" recover_after_in_place_restore

lists_lines() { field msc git '{.status.conditions[?(@.type=="Ready")].message}' | grep "2 lines have data.*latestOrEmpty.line"; }
choose_between_lines() {
    local original
    original=$(field msc git '{.status.clusterID}')
    lose_everything
    git_bootstrap='{"new": {}}' deploy_git_chart
    in_shell git metastorectl put orders/1 replacement
    back_up

    lose_everything
    deploy_git_chart --wait=hookOnly
    eventually "the status lists the lines" lists_lines
    deploy_git_chart --set-string "spec.bootstrap.restore.latestOrEmpty.line=$original"
    output_is new value git orders/1
    helm uninstall git --wait --timeout "${timeout_seconds}s"
}
step "after an empty replacement has written, the cluster waits until a line is chosen" choose_between_lines
