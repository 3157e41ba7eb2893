# No object can affect another cluster. The operator decodes whatever the CRDs accept, and reports
# an object that fails anyway on its own. SEED replays the generated objects.
# shellcheck shell=bash disable=SC2154 # part.sh sets the variables.

python=$(tests/tools/install-hypothesis.sh)/python
step "three members serve" create_example

operator_metrics() { kubectl get --raw "/api/v1/namespaces/metastore-system/pods/$(operator_leader):8080/proxy/metrics"; }
undecodable_objects() { operator_metrics | sed -n 's/^metastore_operator_undecodable_objects{.*name="\([^"]*\)".*/\1/p'; }
# A new operator must list all objects before it can work.
restart_operator() {
    kubectl delete pods -n metastore-system -l app.kubernetes.io/name=metastore-operator
    eventually "the operator is ready" kubectl rollout status -n metastore-system deployment/metastore-operator --timeout=10s
}
example_is_reconciled() {
    kubectl delete service example
    eventually "the Service is recreated" kubectl get service example
    timeout "$timeout_seconds" kubectl metastore status --all-namespaces | grep example
}

# The clusters are paused, and the quota keeps the other kinds from starting anything.
create_tenant() {
    kubectl create namespace tenant
    kubectl create quota nothing -n tenant --hard=pods=0,persistentvolumeclaims=0
    "$python" "$here/generate-objects.py" "$API_URL" "$PKI" tenant "$1"
}
seed=${SEED:-$RANDOM}
step "objects are generated from the CRDs, with SEED=$seed" create_tenant "$seed"
tail -n 6 "$work/out" >&2

tenant_objects() { kubectl get msc,msb,msbs,mst,msu -n tenant -o json; }
all_have_status() { tenant_objects | jq -e '[.items[] | select(.status == null) | "\(.kind)/\(.metadata.name)"] | debug == []'; }
all_are_decoded() {
    eventually "the operator has seen every object" all_have_status
    tenant_objects | jq -e '[.items[].status.conditions[]? | select(.reason == "Undecodable") | .message] | unique | debug == []'
    output_is "" undecodable_objects

    # A backup store has no status.
    kubectl logs -n metastore-system "$(operator_leader)" >"$work/operator.log"
    if grep -E "cannot decode|panicked" "$work/operator.log"; then return 1; fi
    example_is_reconciled
    kubectl delete msc,msb,msbs,mst,msu,msstore -n tenant --all --wait=false >/dev/null
}
step "the operator decodes them all, and still reconciles another cluster" all_are_decoded

# set_affinity_schema JSON
affinity_schema=/spec/versions/0/schema/openAPIV3Schema/properties/spec/properties/pods/properties/affinity
set_affinity_schema() {
    echo "[{\"op\": \"replace\", \"path\": \"$affinity_schema\", \"value\": $1}]" >"$work/patch.json"
    kubectl patch crd metastoreclusters.metastore.io --type=json --patch-file "$work/patch.json"
}
apply_typo() {
    kubectl apply -n tenant -f - <<'YAML'
apiVersion: metastore.io/v1alpha1
kind: MetaStoreCluster
metadata: {name: typo}
spec:
  paused: true
  pods: {affinity: {podAntiAffinity: {requiredDuringSchedulingIgnoredDuringExecution: {topologyKey: zone}}}}
YAML
}
typo_reasons() { kubectl get msc typo -n tenant -o jsonpath='{.status.conditions[*].reason}'; }
isolate_undecodable_object() {
    local schema
    schema=$(kubectl get crd metastoreclusters.metastore.io -o json | jq -c --arg path "$affinity_schema" '
        getpath($path | split("/")[1:] | map(tonumber? // .))')
    set_affinity_schema '{"type": "object", "x-kubernetes-preserve-unknown-fields": true}'
    eventually "the looser CRD accepts a typo" apply_typo
    set_affinity_schema "$schema"

    restart_operator
    eventually "the metric names the object" output_is typo undecodable_objects
    eventually "its status says why" output_is "True Undecodable" kubectl get msc typo -n tenant \
        -o jsonpath='{.status.conditions[?(@.type=="Stalled")]['"'status','reason'"']}'
    example_is_reconciled

    kubectl patch msc typo -n tenant --type=merge -p '{"spec":{"pods":null}}'
    eventually "the corrected object is decoded" output_is "" undecodable_objects
    eventually "its status is corrected" eval 'typo_reasons | grep -v Undecodable'
}
step "an undecodable object is reported on its own, also after a restart" isolate_undecodable_object
step "the tenant is deleted" kubectl delete namespace tenant --timeout="${timeout_seconds}s"
