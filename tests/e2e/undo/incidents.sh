# Sourced by ../control-plane/scenario.sh after undo.sh. Replays publicly reported incidents, then
# random ones. Each PV is a directory with a file, which kube-controller-manager deletes if the
# reclaim policy is Delete. Secrets are encrypted.
#
#   INCIDENTS   the incidents of this file and of hazards.sh to replay [default: all]
#   ROUNDS      the number of random incidents [default: 6]
#   SEED        the seed for the random incidents [default: 1]
# shellcheck shell=bash disable=SC2154,SC2034 # Shares variables with ../control-plane/scenario.sh.

# kube-controller-manager only deletes hostPath directories that are below /tmp.
disks=$work/disks
[[ $disks == /tmp/* ]] || { say "the work directory must be below /tmp: unset TMPDIR" && exit 1; }
mkdir "$disks"
ensure_packages python3=python3
# Compact rarely, because the random incidents are undone from the store's MVCC history, not from
# the history archive.
compaction_interval=5m

helm() { "$bin/helm" --kubeconfig="$KUBECONFIG_ADMIN" "$@"; }
etcdctl() { "$etcd_bin/etcdctl" "$@"; }
apply_stdin() { kubectl apply -f - >/dev/null; }

# The following functions print manifests.
# object API_VERSION/KIND NAMESPACE NAME FIELDS [METADATA]
object() { printf -- '---\n{apiVersion: %s, kind: %s, metadata: {namespace: "%s", name: %s, %s}, %s}\n' "${1%/*}" "${1##*/}" "$2" "$3" "${5:-}" "${4:-}"; }
# volume NAME POLICY
volume() {
    mkdir "$disks/$1" && echo data >"$disks/$1/file"
    object v1/PersistentVolume "" "$1" "spec: {capacity: {storage: 1Gi}, accessModes: [ReadWriteOnce], persistentVolumeReclaimPolicy: $2, hostPath: {path: $disks/$1}}"
}
# claim NAMESPACE NAME [METADATA]: a PVC for the PV NAMESPACE-NAME.
claim() { object v1/PersistentVolumeClaim "$1" "$2" "spec: {volumeName: $1-$2, accessModes: [ReadWriteOnce], storageClassName: \"\", resources: {requests: {storage: 1Gi}}}" "${3:-}"; }
# owners NAMESPACE KIND/NAME…: prints the metadata of an object with these owners.
owners() {
    local owner references=
    for owner in "${@:2}"; do
        references+=$(kubectl -n "$1" get "$owner" -o jsonpath='{"{"}apiVersion: {.apiVersion}, kind: {.kind}, name: {.metadata.name}, uid: {.metadata.uid}{"}"}, ')
    done
    echo "ownerReferences: [$references]"
}
# database NAMESPACE REPLICAS POLICY [METADATA]: a StatefulSet that owns its PVCs, and their PVs.
database() {
    local number
    for number in $(seq 0 $(($2 - 1))); do volume "$1-data-db-$number" "$3" && claim "$1" "data-db-$number"; done
    object apps/v1/StatefulSet "$1" db "spec: {replicas: $2, podManagementPolicy: Parallel, $(workload_spec db), persistentVolumeClaimRetentionPolicy: {whenDeleted: Delete},
        volumeClaimTemplates: [{metadata: {name: data}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}]}" "${4:-}"
}
# job NAMESPACE
job() { object batch/v1/Job "$1" once "spec: {template: {spec: {restartPolicy: Never, tolerations: [{operator: Exists}], containers: [{name: none, image: none}]}}}"; }
# application NAMESPACE STAGE
application() {
    local name
    for name in one two three; do object v1/ConfigMap "$1" "$name" "data: {stage: $2}"; done
    object v1/Secret "$1" password "stringData: {password: secret-of-$2}"
    object v1/Service "$1" front "spec: {type: NodePort, selector: {app: front, stage: $2}, ports: [{port: 80}]}"
    object apps/v1/Deployment "$1" front "spec: {minReadySeconds: ${#2}, $(workload_spec front)}"
}
# crd KIND VERSIONS…: the last version is the storage version.
crd() {
    local version versions=
    for version in "${@:2}"; do
        versions+="{name: $version, served: true, storage: $([ "$version" = "${*: -1}" ] && echo true || echo false), schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}}, "
    done
    object apiextensions.k8s.io/v1/CustomResourceDefinition "" "${1,}s.shop.example" \
        "spec: {group: shop.example, scope: Namespaced, names: {kind: $1, plural: ${1,}s}, versions: [$versions]}"
}
# install_chart NAME: installs the manifests on stdin as a Helm chart.
install_chart() {
    mkdir -p "$work/$1/templates"
    echo "{apiVersion: v2, name: $1, version: 1.0.0}" >"$work/$1/Chart.yaml"
    cat >"$work/$1/templates/all.yaml"
    helm install "$1" "$work/$1" >/dev/null
}

# Prints the UID and the main fields of all user-created objects.
print_state() {
    kubectl get -A namespaces,crds,pv,pvc,configmaps,secrets,services,deployments"$(kubectl get crds -o jsonpath='{range .items[*]},{.metadata.name}{end}')" \
        -o jsonpath='{range .items[*]}{.kind} {.metadata.namespace}/{.metadata.name} {.metadata.uid} {.metadata.deletionTimestamp} {.data} {.spec.selector} {.spec.ports} {.spec.clusterIP} {.spec.minReadySeconds} {.spec.claimRef.uid}{"\n"}{end}' |
        grep -vE '/(kube-[a-z-]*|default|kubernetes|kube-root-ca.crt) |kube-system/'
}
matches_recorded_state() { print_state | diff "$work/state" - >&2; }
pvcs_are_bound() { local phases && phases=$(kubectl get -n "$1" pvc -o jsonpath='{.items[*].status.phase}') && [[ $phases =~ ^(Bound ?)*$ ]]; }
is_missing() { [[ $(kubectl get "$@" 2>&1) == *NotFound* ]]; }
# Force-deletes the Pods, because there is no kubelet to terminate them. Succeeds once the namespace
# is gone.
finish_namespace_deletion() { kubectl -n "$1" delete pods --all --grace-period=0 --force && is_missing namespace "$1"; }
# is_owned NAMESPACE NUMBER: whether the StatefulSet of `database` owns this many PVCs.
is_owned() { [ "$(kubectl -n "$1" get pvc -o jsonpath='{range .items[*]}{.metadata.ownerReferences[*].name}{"\n"}{end}' | grep -cx db)" = "$2" ]; }
job_has_started() { [ -n "$(kubectl -n "$1" get pods -l job-name=once -o name)" ]; }
# finish_job NAMESPACE: reports the end of the Job's Pod, as a kubelet would.
finish_job() {
    kubectl -n "$1" patch "$(kubectl -n "$1" get pods -l job-name=once -o name)" --subresource=status --type=merge -p '{"status":{"phase":"Succeeded"}}' >/dev/null
    kubectl -n "$1" wait --for=condition=Complete job/once --timeout=120s >/dev/null
}
job_did_not_run_again() {
    output_is "" kubectl -n "$1" get pods -l job-name=once --field-selector='status.phase!=Succeeded' -o name
    is_missing -n "$1" job once || output_is 1 kubectl -n "$1" get job once -o jsonpath='{.status.succeeded}'
}
list_volume_files() { find "$disks" -type f | sort; }
# record_state NAMESPACE: records the state that the undo must restore.
# Pauses first, so that `metastore-history incidents` does not count the setup as part of the
# incident.
record_state() {
    eventually "the PVCs are bound" pvcs_are_bound "$1"
    sleep 7
    print_state >"$work/state"
    list_volume_files >"$work/files"
}
no_file_is_lost() { ! list_volume_files | comm -13 - "$work/files" | grep . >&2; }
# newest_incident [FLAG…]: prints the ID of the newest incident.
newest_incident() { "$history" incidents "$@" | tee "$work/incidents" | awk 'NR == 2 { print $1 }'; }

# undo STATUS ARGUMENT…: runs an undo, which must have this exit status. Its output is in
# $work/undo-output.
undo() {
    local status=0
    "$history" undo --yes "${@:2}" >"$work/undo-output" 2>&1 || status=$?
    grep -vE '^ {17}(Cluster)?Role' "$work/undo-output" | head -n 40 | cut -c1-300 || true
    # shellcheck disable=SC2053 # STATUS is a pattern.
    [[ $status == $1 ]] || { say "the undo exited with $status instead of $1" && false; }
}
undo_said() { grep -qE -- "$1" "$work/undo-output" || { say "the undo did not print $1" && false; }; }

# expect_incident PATTERN: the first incident that `metastore-history incidents` lists must match.
# Sets `incident`.
expect_incident() {
    sleep 3
    incident=incident/$(newest_incident --from="$work/history")
    head -n 4 "$work/incidents"
    sed -n 2p "$work/incidents" | grep -qE "$1"
}

# check_recovered NAMESPACE [CHECK]: the recorded state must be back, and survive the controllers'
# restart.
check_recovered() {
    wait_for_controllers
    eventually "all objects are as before" "${2:-matches_recorded_state}"
    eventually "the PVCs are bound" pvcs_are_bound "$1"
    no_file_is_lost
}

# recover NAMESPACE PATTERN [CHECK [FLAG…]]: one undo of the first incident must restore the
# recorded state.
recover() {
    local old_leader
    old_leader=$(leader)
    expect_incident "$2"
    undo 0 "$incident" --from="$work/history" "${@:4}"
    check_recovered "$1" "${3:-}"
    if grep -q '^  pause' "$work/undo-output"; then [ "$(leader)" != "$old_leader" ]; fi
}

incident_namespace() {
    { object v1/Namespace "" first && volume first-data Retain && claim first data && application first production; } | apply_stdin
    record_state first
    kubectl delete namespace first --wait=false
    eventually "the namespace is gone" finish_namespace_deletion first
    recover first "deleted .* in first: Namespace"
}

# Helm deletes the Namespace last.
incident_helm() {
    volume second-data Retain | apply_stdin
    { object v1/Namespace "" second && claim second data && application second production; } | install_chart second
    record_state second
    helm uninstall second
    eventually "the namespace is gone" finish_namespace_deletion second
    recover second "deleted .* Namespace.* helm"
    helm status second | grep 'STATUS: deployed'
}

incident_crds() {
    local namespace uid
    { crd Certificate v1 && crd Issuer v1; } | install_chart issuer
    kubectl wait --for=condition=Established crd --all >/dev/null
    for namespace in canary third fourth; do
        { object v1/Namespace "" $namespace && object shop.example/v1/Certificate $namespace web && object shop.example/v1/Issuer $namespace ca; } | apply_stdin
        uid=$(kubectl -n $namespace get certificate web -o jsonpath='{.metadata.uid}')
        object v1/Secret $namespace tls "stringData: {key: private}" "ownerReferences: [{apiVersion: shop.example/v1, kind: Certificate, name: web, uid: $uid}]" | apply_stdin
    done
    # This deletion completes only when the garbage collector is watching the new kind.
    kubectl -n canary delete certificate/web --cascade=foreground --wait=false
    eventually "the garbage collector knows the new kind" is_missing -n canary certificate web
    kubectl -n canary delete issuer/ca
    { volume third-data Delete && claim third data; } | apply_stdin
    record_state third
    helm uninstall issuer
    eventually "the owned Secrets are gone" is_missing -n fourth secret tls
    recover third "deleted .*: 2 CRDs.* helm"
    helm status issuer | grep 'STATUS: deployed'
}

# The garbage collector remembers the deleted owners, and must not act on that when it regains its
# permissions.
incident_wipe() {
    local number owner
    { object v1/Namespace "" fifth && volume fifth-data Delete && claim fifth data && application fifth production &&
        object shop.example/v1/Parcel fifth app && database fifth 6 Delete; } | apply_stdin
    owner=$(owners fifth parcel/app)
    for number in $(seq 6); do volume "fifth-owned-$number" Delete && claim fifth "owned-$number" "$owner"; done | apply_stdin
    eventually "the StatefulSet owns its PVCs" is_owned fifth 6
    record_state fifth
    etcdctl del --prefix /registry/
    # Give the controllers time to notice the deletion, and to lose their Lease.
    sleep 30

    expect_incident "deleted [0-9]{3,} objects.* a direct write"
    undo 3 "$incident" --from="$work/history" --dry-run
    undo_said "omit .* Secret .*--trust-encryption-keys"
    undo 0 "$incident" --from="$work/history" --trust-encryption-keys
    undo_said "Restart the API servers"
    restart_apiservers
    check_recovered fifth

    # The printed commands set the policies back.
    eval "$(grep '^  kubectl patch persistentvolumes fifth-' "$work/undo-output")" >/dev/null
    output_is 13 eval "kubectl get pv | grep -c '^fifth-.* Delete '"
    no_file_is_lost
}

# A custom resource owns a StatefulSet, which in turn owns a PVC.
incident_operator() {
    { object v1/Namespace "" seventh && object shop.example/v1/Parcel seventh db; } | apply_stdin
    database seventh 1 Retain "$(owners seventh parcel/db)" | apply_stdin
    eventually "the StatefulSet owns its PVC" is_owned seventh 1
    record_state seventh
    kubectl -n seventh delete parcel db
    finish_pvc_deletion() { is_missing -n seventh statefulset db && kubectl -n seventh delete pods --all --grace-period=0 --force && is_missing -n seventh pvc data-db-0; }
    eventually "the garbage collector has deleted the PVC" finish_pvc_deletion
    recover seventh "deleted .* in seventh: .*Parcel"
    is_owned seventh 1
}

# kubernetes/kubernetes#107214: bound PVs are deleted, and stay terminating.
incident_volumes() {
    { object v1/Namespace "" eighth && volume eighth-a Delete && claim eighth a && volume eighth-b Delete && claim eighth b; } | apply_stdin
    record_state eighth
    kubectl delete pv eighth-a eighth-b --wait=false
    recover eighth "deleted 2 objects: 2 PersistentVolumes"
}

# Reddit's outage of 2023-03-14: an upgrade removes a label from the cordoned Nodes.
incident_label() {
    local nodes=(plane-1 plane-2 plane-3) name
    for name in "${nodes[@]}"; do object v1/Node "" "$name" "" "labels: {role: master}"; done | apply_stdin
    kubectl cordon "${nodes[@]}" >/dev/null
    record_state default
    kubectl label node "${nodes[@]}" role- >/dev/null
    are_labelled() { output_is "${nodes[*]}" kubectl get nodes -l role=master -o jsonpath='{.items[*].metadata.name}'; }
    recover default "changed 3 objects: 3 Nodes" are_labelled
    kubectl delete node "${nodes[@]}" >/dev/null
}

# external-secrets/external-secrets#4756: an operator regenerates the passwords that it owns.
incident_passwords() {
    local owner
    { object v1/Namespace "" ninth && object shop.example/v1/Parcel ninth generator; } | apply_stdin
    owner=$(owners ninth parcel/generator)
    passwords() { for name in a b c; do object v1/Secret ninth $name "stringData: {password: $1}" "$owner"; done; }
    passwords old | apply_stdin
    record_state ninth
    passwords new | apply_stdin
    recover ninth "changed 3 objects in ninth: 3 Secrets" matches_recorded_state --with-unchecked
}

# argoproj/argo-cd#18780: an ApplicationSet deletes its Application, whose finalizer deletes the
# workloads.
incident_applications() {
    local name
    { crd Application v1 | sed 's/shop.example/argoproj.io/g' && object v1/Namespace "" argocd && object v1/Namespace "" tenth &&
        object shop.example/v1/Parcel argocd set; } | apply_stdin
    kubectl wait --for=condition=Established crd applications.argoproj.io >/dev/null
    { object argoproj.io/v1/Application argocd web "" "finalizers: [argoproj.io/resources], $(owners argocd parcel/set)" &&
        for name in a b; do object v1/ConfigMap tenth $name "" "labels: {app.kubernetes.io/instance: web}"; done; } | apply_stdin
    record_state tenth
    kubectl -n argocd delete application web --wait=false
    sleep 2
    kubectl -n tenth delete configmap a b
    recover tenth "deleted 3 objects in 2 namespaces: .*Application"
}

incident_apply() {
    { object v1/Namespace "" sixth && application sixth production; } | apply_stdin
    sleep 2
    application sixth staging | apply_stdin
    { volume sixth-orders Delete && claim sixth orders; } | apply_stdin
    eventually "the newer PVC is bound" pvcs_are_bound sixth
    "$history" undo "incident/$(newest_incident)" --diff --dry-run --with-unchecked | tee "$work/diff"
    grep -q '+ .data.stage: "production"' "$work/diff"
    if grep secret-of "$work/diff"; then return 1; fi
    print_state | grep -vE '(ConfigMap|Secret|Service|Deployment) sixth/' >"$work/others"
    list_volume_files >"$work/files"
    is_restored() {
        print_state | grep -vE '(ConfigMap|Secret|Service|Deployment) sixth/' | diff "$work/others" - >&2 &&
            application sixth production | kubectl diff -f - >&2
    }
    recover sixth "changed 6 objects in sixth.* kubectl" is_restored --with-unchecked
}

# pick WORD…: stores a random WORD in `picked`. Printing it would need a subshell, which would not
# advance RANDOM.
pick() { picked=${*:RANDOM % $# + 1:1}; }

# random_incident NUMBER: causes an incident, makes further changes, runs an undo, then reverts the
# undo.
random_incident() {
    local namespace=random-$1 kind=Widget$1 restore_point port name scenario informer
    crd "$kind" v1 | apply_stdin
    kubectl wait --for=condition=Established crd "${kind,}s.shop.example" >/dev/null
    { object v1/Namespace "" "$namespace" && application "$namespace" production && object "shop.example/v1/$kind" "$namespace" one && job "$namespace"; } | apply_stdin
    for name in a b; do
        pick Retain Delete
        # The first PV always has the reclaim policy Delete, so that a faulty undo could destroy its
        # data.
        [ $name = b ] || picked=Delete
        { volume "$namespace-$name" "$picked" && claim "$namespace" "$name"; } | apply_stdin
    done
    eventually "the PVCs are bound" pvcs_are_bound "$namespace"
    port=$(kubectl -n "$namespace" get service front -o jsonpath='{.spec.ports[0].nodePort}')
    eventually "the Job has started" job_has_started "$namespace"
    restore_point=$(etcdctl get / -w fields | sed -n 's/^"Revision" : //p')
    kubectl -n "$namespace" label job once late=true >/dev/null
    finish_job "$namespace"

    pick namespace objects wipe wipe apply
    scenario=$picked
    case $picked in
        namespace) kubectl delete namespace "$namespace" --wait=false && eventually "the namespace is gone" finish_namespace_deletion "$namespace" ;;
        objects) kubectl -n "$namespace" delete "services,secrets,jobs,pvc,${kind,}s" --all ;;
        apply) application "$namespace" staging | apply_stdin ;;
        wipe) { echo && etcdctl get --prefix --keys-only /registry/ | grep -E "/$namespace([/-]|$)" | sed 's/^/del /' && echo && echo; } | etcdctl txn ;;
    esac >/dev/null
    for name in claim port version policy; do
        ((RANDOM % 2)) || continue
        scenario+=", $name"
        # Ignore failures: the incident may have made the change impossible.
        case $name in
            claim) { object v1/Namespace "" "$namespace" && volume "$namespace-new" Delete && claim "$namespace" new; } | apply_stdin && eventually "the PV is bound" output_is Bound kubectl get pv "$namespace-new" -o jsonpath='{.status.phase}' ;;
            port) object v1/Service default "$namespace" "spec: {type: NodePort, ports: [{port: 80, nodePort: $port}]}" | apply_stdin ;;
            version) is_missing -n "$namespace" "${kind,}" one && crd "$kind" v1 v2 | apply_stdin &&
                kubectl patch crd "${kind,}s.shop.example" --subresource=status --type=merge -p '{"status":{"storedVersions":["v2"]}}' && crd "$kind" v2 | apply_stdin ;;
            policy) kubectl patch pv "$namespace-a" -p '{"spec":{"persistentVolumeReclaimPolicy":"Retain"}}' ;;
        esac >/dev/null 2>&1 || true
    done
    released_pvs_are_deleted() { ! kubectl get pv -o jsonpath='{range .items[*]}{.status.phase}{.spec.persistentVolumeReclaimPolicy}{"\n"}{end}' | grep ReleasedDelete; }
    sleep 2
    eventually "the controller has reclaimed the PVs of deleted PVCs" released_pvs_are_deleted
    print_state >"$work/state"
    list_volume_files >"$work/files"

    # Cycle through the kinds of undo.
    set -- "$1" "incident/$(newest_incident "namespace/$namespace")" "namespace/$namespace --at=$restore_point" "namespace/$namespace --at=$restore_point --exact" \
        "namespace/$namespace --at=$restore_point --exact --allow-delete=claims,namespaces,finalizers" "prefix=/registry/persistentvolumes/$namespace- --at=$restore_point --overwrite"
    picked=${*:($1 - 1) % ($# - 1) + 2:1}
    say "random incident $1 of seed ${SEED:-1}: $scenario; undo $picked"
    rm -rf "$work/informer" && mkdir "$work/informer"
    start informer "$here/../undo/informer.py" "$second_address:${API_URL##*:}" "$PKI" "$work/informer" "${informed_paths[@]}"
    informer=$!
    eventually "the informer has started" informer_agrees

    # shellcheck disable=SC2086 # Word splitting is intended.
    undo '[03]' $picked
    # The undo is incomplete if and only if it reports an object as `omit` or `failed`.
    [ "$(grep -c '^Incomplete' "$work/undo-output")" = "$(grep -cm1 -E '^  (omit|failed)' "$work/undo-output")" ]
    check_invariants "$namespace"
    if name=$(grep -o 'revert=[^ ]*' "$work/undo-output"); then
        undo '[03]' "$name" --allow-delete=claims,volumes,namespaces,finalizers
        check_invariants "$namespace"
    fi
    matches_recorded_state
    kill "$informer"
}

informed_paths=(/api/v1/{configmaps,secrets,services,persistentvolumes,persistentvolumeclaims})
informer_agrees() {
    local path
    for path in "${informed_paths[@]}"; do
        api "$path" | jq -r '.items[].metadata | "\(.uid) \(.resourceVersion)"' | sort |
            diff - <(sort "$work/informer/${path##*/}") >&2 || return
    done
}

# check_invariants NAMESPACE: no file is lost, no Job has run again, an informer has missed nothing,
# every kind can be listed, and no two Services share an address.
check_invariants() {
    wait_for_controllers
    job_did_not_run_again "$1"
    eventually "the informer agrees with a fresh list" informer_agrees
    no_file_is_lost
    # Each PV with the reclaim policy Delete must still have its PVC, or its files would be deleted
    # later.
    kubectl get -A pvc -o jsonpath='{range .items[*]}{.metadata.uid}{"\n"}{end}' | sort >"$work/pvc-uids"
    kubectl get pv -o jsonpath='{range .items[?(@.spec.persistentVolumeReclaimPolicy=="Delete")]}{.spec.claimRef.uid}{"\n"}{end}' | sed '/^$/d' | sort >"$work/claim-ref-uids"
    output_is "" comm -13 "$work/pvc-uids" "$work/claim-ref-uids"
    kubectl get -A "$(kubectl api-resources --verbs=list -o name | grep -v componentstatuses | paste -sd,)" -o name >/dev/null 2>"$work/list-errors" || { cat "$work/list-errors" && false; }
    output_is "" eval "kubectl get -A services -o jsonpath='{.items[*].spec.clusterIP} {..nodePort}' | tr ' ' '\n' | sort | uniq -d"
}

undo_incidents() {
    local name number picked incident
    local -x "${client_environment[@]}"
    add_second_control_plane
    # This Secret proves to the undo that the encryption key is still in use.
    kubectl create secret generic other --from-literal=a=b >/dev/null
    start archiver "$history" archive --to="$work/history" --spool-dir="$work/spool" --interval=1s
    for name in ${INCIDENTS-namespace helm crds operator apply volumes label passwords applications wipe \
        owner bindings rotation status version revoked webhook finalizer killed unelected}; do
        "incident_$name"
        say "incident $name: passed"
    done
    RANDOM=${SEED:-1}
    for number in $(seq "${ROUNDS:-6}"); do random_incident "$number"; done
    say "${ROUNDS:-6} random incidents: all invariants held, and each revert restored the previous state"
}
