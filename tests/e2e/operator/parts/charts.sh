# Tests the Helm charts, and a new member that is scheduled onto a lost node.
# shellcheck shell=bash disable=SC2154 # part.sh sets the variables.

deploy_team_chart() {
    helm upgrade --install team "$root/charts/metastore-cluster" \
        --set fullnameOverride=team,spec.storage.size=1Gi,spec.recovery.memberReplacement.unhealthyAfter=60s \
        --values <(echo "{\"spec\": {$production}}") "$@"
}
install_cluster_chart() {
    # The first member must not be on the node that fails below.
    kubectl cordon node-2
    deploy_team_chart --set spec.replicas=1
    kubectl wait --for=condition=Available msc/team --timeout="${timeout_seconds}s"
    helm test team
}
step "helm creates a cluster" install_cluster_chart
upgrade_without_values() {
    local before
    before=$(field msc team '{.status.access}')
    production='"pods": {"resources": '$resources'}' deploy_team_chart --set spec.replicas=1
    output_is "" field msc team '{.spec.tls.client.clientAuth}'
    eventually "the cluster has converged" has_converged team 1
    output_is "$before" field msc team '{.status.access}'
    helm test team
}
step "an upgrade without the TLS values changes nothing" upgrade_without_values
# The new member is scheduled onto a node that is already down, which takes Kubernetes 50 s to
# detect.
new_member_on_lost_node() {
    local new_member
    kubectl cordon node-1 && kubectl cordon node-3 && kubectl uncordon node-2
    disconnect_node 2
    deploy_team_chart --set spec.replicas=3
    eventually "a member is scheduled onto the lost node" member_on_node_2 team
    new_member=$(member_on_node_2 team)
    kubectl uncordon node-1 && kubectl uncordon node-3
    eventually "the member is removed" is_removed team "$new_member"
    eventually "three members serve without the node" has_converged team 3
    reconnect_node 2
    eventually "no Pod is left over" output_is 3 eval 'kubectl get pods -l metastore.io/cluster=team,metastore.io/member -o name | wc -l'
    helm test team
}
member_on_node_2() {
    kubectl get pods -l "metastore.io/cluster=$1,metastore.io/member" --field-selector spec.nodeName=node-2 \
        -o jsonpath='{.items[0].metadata.labels.metastore\.io/member}'
}
step "a new member is scheduled onto a lost node" new_member_on_lost_node
upgrade_operator() {
    helm upgrade metastore-operator "$root/charts/metastore-operator" --namespace metastore-system --reuse-values \
        --set replicas=1,logLevel=debug --wait --timeout "${timeout_seconds}s"
    helm test metastore-operator --namespace metastore-system
    eventually "the chart's cluster is healthy" has_converged team 3
    helm uninstall team
}
step "helm upgrades the operator" upgrade_operator

# --- non-default values, and the CRDs of other operators
# validate_chart CHART VALUES: checks the rendered chart with a server-side dry run.
validate_chart() { helm template try "$root/charts/$1" --skip-tests --set "$2" | kubectl apply --server-side --force-conflicts --dry-run=server -f -; }
non_default_values() {
    validate_chart metastore-operator 'watch.namespaces={default,kube-system}'
    validate_chart metastore-operator networkPolicy.enabled=true,monitoring.dashboard=true,rbac.aggregateClusterRoles=false
    validate_chart metastore-cluster 'spec.replicas=5,backups.nightly.schedule=0 3 * * *,backupStore.pvc.claimName=backups'
}
step "the API server accepts the charts with non-default values" non_default_values
third_party_resources() {
    kubectl apply --server-side -f "$("$root/tests/tools/install-crds.sh" | tail -n 1)"
    kubectl wait --for=condition=Established crd --all --timeout="${timeout_seconds}s"
    validate_chart metastore-operator monitoring.podMonitor=true,monitoring.prometheusRule=true
    kubectl apply -f - <<YAML
apiVersion: metastore.io/v1alpha1
kind: MetaStoreCluster
metadata: {name: managed}
spec:
  replicas: 1
  storage: {size: 1Gi}
  pods: {resources: $resources}
  tls: {client: {mode: Required, clientAuth: true}, issuer: {certManager: {issuerRef: {name: ca, kind: ClusterIssuer}}}}
YAML
    eventually "the operator requests certificates" output_is 2 eval 'kubectl get certificates.cert-manager.io -o name | wc -l'
    eventually "the PodMonitor exists" kubectl get podmonitor managed
    # If the operator set a field that the CRD lacks, the API server would prune it, and
    # `kubectl metastore plan` would list an update.
    eventually "the operator is only waiting for cert-manager" eval 'kubectl metastore plan managed | grep "the certificates have not been issued yet"'
    kubectl delete msc managed --timeout="${timeout_seconds}s"
}
step "objects match the cert-manager and Prometheus Operator CRDs" third_party_resources
