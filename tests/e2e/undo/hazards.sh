# Sourced by ../control-plane/scenario.sh after incidents.sh. Situations in which an undo could
# make things worse.
# shellcheck shell=bash disable=SC2154 # Shares variables with ../control-plane/scenario.sh.

# The garbage collector must forget that a restored owner was deleted.
incident_owner() {
    { object v1/Namespace "" owner && object v1/ConfigMap owner a && object v1/ConfigMap owner b; } | apply_stdin
    object v1/ConfigMap owner dependent "" "$(owners owner configmap/a)" | apply_stdin
    record_state owner
    kubectl -n owner delete configmap a
    eventually "the dependent is gone" is_missing -n owner configmap dependent
    recover owner "deleted 2 objects in owner"

    { volume owner-data Delete && claim owner data "$(owners owner configmap/a configmap/b)"; } | apply_stdin
    record_state owner
    kubectl -n owner delete configmap b
    eventually "the PVC has one owner" output_is a kubectl -n owner get pvc data -o jsonpath='{.metadata.ownerReferences[*].name}'
    wait_for_controllers
    output_is Bound kubectl -n owner get pvc data -o jsonpath='{.status.phase}{.metadata.deletionTimestamp}'
    no_file_is_lost
}

# The authorizers of both API servers must see every restored RoleBinding.
incident_bindings() {
    local number server
    object v1/Namespace "" bindings | apply_stdin
    for number in $(seq 400); do
        object rbac.authorization.k8s.io/v1/RoleBinding bindings "user-$number" \
            "roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: view}, subjects: [{kind: User, name: user-$number}]"
    done | kubectl create -f - >/dev/null
    record_state bindings
    kubectl delete --raw /apis/rbac.authorization.k8s.io/v1/namespaces/bindings/rolebindings >/dev/null
    recover bindings "deleted 400 objects in bindings: 400 RoleBindings"
    output_is 400 grep -c 'RoleBinding bindings/user-.*, deleted at ' "$work/undo-output"

    for server in 127.0.0.1 "$second_address"; do
        for number in $(seq 10 10 400); do
            curl --silent --show-error --fail --noproxy '*' --cacert "$PKI/ca.crt" --cert "$PKI/super-admin.crt" --key "$PKI/super-admin.key" \
                --connect-to "::$server:" --header "Impersonate-User: user-$number" "$API_URL/api/v1/namespaces/bindings/pods" >/dev/null
        done
    done
    kubectl delete namespace bindings >/dev/null
}

# The encryption key of a deleted object has been rotated out.
incident_rotation() {
    local configuration
    configuration=$(cat "$PKI/encryption.yaml")
    use_key() {
        printf '%s\n- resources: [vaults.shop.example]\n  providers: [{aescbc: {keys: [{name: %s, secret: "%s"}]}}]\n' \
            "$configuration" "$1" "$(openssl rand -base64 32)" >"$PKI/encryption.yaml"
        restart_apiservers
    }
    use_key old
    crd Vault v1 | apply_stdin
    kubectl wait --for=condition=Established crd vaults.shop.example >/dev/null
    object shop.example/v1/Vault default only | apply_stdin
    kubectl delete vault only
    use_key new

    undo 3 vault/only --with-unchecked --from="$work/history"
    undo_said "may lack the encryption key"
    kubectl get vaults
}

# Reverting an edit must keep what controllers have written since.
incident_status() {
    { object v1/Namespace "" status && job status && object v1/ConfigMap status settings &&
        object shop.example/v1/Parcel status db "status: {primary: db-1}"; } | apply_stdin
    eventually "the Job has started" job_has_started status
    record_state status
    kubectl -n status label job/once configmap/settings parcel/db team=wrong >/dev/null
    finish_job status
    kubectl -n status patch parcel db --type=merge -p '{"metadata":{"finalizers":["shop.example/backup"]},"status":{"primary":"db-2"}}'

    recover status "changed 3 objects in status"
    output_is "" kubectl -n status get job,configmap,parcel -l team -o name
    output_is 'db-2 ["shop.example/backup"]' kubectl -n status get parcel db -o jsonpath='{.status.primary} {.metadata.finalizers}'
    job_did_not_run_again status
}

# A named object goes back one edit, however often it is edited and whoever owns it. This is also
# the way back from a bad edit of aws-auth (aws/containers-roadmap#1209).
incident_version() {
    local owner value name
    { object v1/Namespace "" version && object shop.example/v1/Parcel version owner; } | apply_stdin
    owner=$(owners version parcel/owner)
    for value in v1 v2 v3 v4 v5 bad; do
        { object v1/ConfigMap version aws-auth "data: {value: $value}" && object v1/ConfigMap version owned "data: {value: $value}" "$owner"; } |
            kubectl apply --server-side --field-manager=argocd-controller -f - >/dev/null
    done

    for name in aws-auth owned; do
        undo 1 "cm/$name" -n version
        undo_said "--overwrite reverts its last edit"
        "$history" show "cm/$name" -n version | grep '"value": "v5"'
        undo 0 "cm/$name" -n version --overwrite
        output_is v5 kubectl -n version get configmap $name -o jsonpath='{.data.value}'
    done
}

# The encrypted Secrets of ending CI Pods must not tie a revocation to a later accident.
incident_revoked() {
    local number
    { object v1/Namespace "" revoked && application revoked production && for number in 1 2 3 4; do object v1/Secret revoked "ci-$number"; done; } | apply_stdin
    kubectl -n revoked create rolebinding former-admin --clusterrole=admin --user=former-admin >/dev/null
    kubectl -n revoked delete rolebinding former-admin
    for number in 1 2 3 4; do sleep 17 && kubectl -n revoked delete secret "ci-$number"; done
    kubectl -n revoked delete deployment,service front

    expect_incident "deleted .* in revoked: .*Deployment"
    undo 0 "$incident" --from="$work/history" --dry-run --verbose
    undo_said "Service revoked/front"
    if grep RoleBinding "$work/undo-output"; then return 1; fi
}

# A webhook without a backend would reject every Pod, including its own.
incident_webhook() {
    backend() { object discovery.k8s.io/v1/EndpointSlice webhook backend "addressType: IPv4, endpoints: [{addresses: [192.0.2.1]}]" "labels: {kubernetes.io/service-name: front}"; }
    { object v1/Namespace "" webhook && application webhook production; } | apply_stdin
    sleep 2
    object admissionregistration.k8s.io/v1/ValidatingWebhookConfiguration "" policy "webhooks: [{name: policy.shop.example, sideEffects: None,
        admissionReviewVersions: [v1], clientConfig: {service: {namespace: webhook, name: front}}, namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: webhook}},
        rules: [{apiGroups: [''], apiVersions: [v1], operations: [CREATE], resources: [pods]}]}]" | apply_stdin
    local restore_point
    restore_point=$(etcdctl get / -w fields | sed -n 's/^"Revision" : //p')
    kubectl -n webhook delete validatingwebhookconfiguration/policy deployment/front service/front
    has_no_pods() { kubectl -n webhook delete pods --all --grace-period=0 --force && output_is "" kubectl -n webhook get replicasets,pods -o name; }
    eventually "the backend is gone" has_no_pods

    local arguments=(prefix=/registry/ --at="$restore_point" "--only=validatingwebhookconfigurations,deployments,services")
    undo 3 "${arguments[@]}"
    undo_said "omit .*ValidatingWebhookConfiguration policy: .*no ready endpoint"
    has_pods() { [ -n "$(kubectl -n webhook get pods -o name)" ]; }
    eventually "the backend's Pod is created" has_pods

    backend | apply_stdin
    undo 0 "${arguments[@]}" --dry-run
    undo_said "create .*ValidatingWebhookConfiguration policy"
}

# The last version of an encrypted object with a finalizer is marked for deletion.
incident_finalizer() {
    local earlier
    object v1/Secret default guarded "" "finalizers: [shop.example/guard]" | apply_stdin
    kubectl delete secret guarded --wait=false
    kubectl patch secret guarded --type=merge -p '{"metadata":{"finalizers":null}}'

    undo 0 secret/guarded --dry-run
    undo_said "check .*marked it for deletion"
    earlier=$(grep 'marked it for deletion' "$work/undo-output" | grep -o -- '--at=[0-9]*')
    undo 0 secret/guarded "$earlier"
    output_is guarded kubectl get secret guarded -o jsonpath='{.metadata.name}{.metadata.deletionTimestamp}'
    wait_for_controllers
}

# The undo is killed after it has restored PVCs, and before it has restored their owner.
incident_killed() {
    local number resource undo_pid
    { object v1/Namespace "" killed && database killed 3 Delete; } | apply_stdin
    # Restoring these must take an optimised build longer than it takes to kill it.
    for number in $(seq 900); do object v1/ConfigMap killed "map-$number"; done | kubectl create -f - >/dev/null
    eventually "the StatefulSet owns its PVCs" is_owned killed 3
    record_state killed
    {
        echo
        for resource in {configmaps,statefulsets,controllerrevisions,pods,persistentvolumeclaims}/killed/ persistentvolumes/killed-; do echo "del --prefix /registry/$resource"; done
        echo && echo
    } | etcdctl txn >/dev/null
    expect_incident "deleted [0-9]{3} objects in killed.* a direct write"

    start watch "$etcd_bin/etcdctl" watch --prefix /registry/configmaps/killed/map-
    start killed-undo "$history" undo "$incident" --from="$work/history" --yes
    undo_pid=$!
    timeout 120 bash -c "until grep -qa PUT '$work/watch.log'; do sleep 0.01; done"
    kill -KILL "$undo_pid"
    is_missing -n killed statefulset db
    output_is "Retain Retain Retain" kubectl get pv killed-data-db-{0,1,2} -o jsonpath='{.items[*].spec.persistentVolumeReclaimPolicy}'

    # The undo's Lease expires, and the garbage collector finds PVCs without an owner.
    wait_for_controllers
    eventually "the PVCs are deleted again" output_is "" kubectl -n killed get pvc -o name
    no_file_is_lost
    undo 0 "$incident" --from="$work/history"
    check_recovered killed
}

# Without leader election, the Lease cannot stop the controllers.
incident_unelected() {
    object v1/ConfigMap default unelected | apply_stdin
    stop_daemon standby-loop standby kube-controller-manager-loop kube-controller-manager
    start_controller_manager kube-controller-manager --leader-elect=false
    kubectl delete configmap unelected

    undo 1 configmap/unelected
    undo_said "nothing was written: .*--controllers-stopped"
    is_missing configmap unelected
    stop_daemon kube-controller-manager-loop kube-controller-manager
    undo 0 configmap/unelected --controllers-stopped
    kubectl get configmap unelected

    start_controller_manager kube-controller-manager
    start_standby
    wait_for_controllers
}
