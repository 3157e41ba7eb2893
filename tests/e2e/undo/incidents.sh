# Sourced by ../control-plane/scenario.sh after undo.sh. Replays publicly reported incidents, then random ones. Each PV is a
# directory with a file, which kube-controller-manager deletes if the reclaim policy is Delete. Secrets are encrypted.
#
#   INCIDENTS   the publicly reported incidents to replay [default: all]
#   ROUNDS      the number of random incidents [default: 12]
#   SEED        the seed for the random incidents [default: 1]
# shellcheck shell=bash disable=SC2154,SC2034 # Shares variables with ../control-plane/scenario.sh.

# kube-controller-manager only deletes hostPath directories that are below /tmp.
disks=$work/disks
[[ $disks == /tmp/* ]] || { say "the work directory must be below /tmp: unset TMPDIR" && exit 1; }
mkdir "$disks"
# Compact rarely, because the random incidents are undone from the store's MVCC history, not from the history archive.
compaction_interval=2m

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
# claim NAMESPACE NAME: a PVC for the PV NAMESPACE-NAME.
claim() { object v1/PersistentVolumeClaim "$1" "$2" "spec: {volumeName: $1-$2, accessModes: [ReadWriteOnce], storageClassName: \"\", resources: {requests: {storage: 1Gi}}}"; }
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
        versions+="{name: $version, served: true, storage: $([ "$version" = "${*: -1}" ] && echo true || echo false), schema: {openAPIV3Schema: {type: object}}}, "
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
# Force-deletes the Pods, because there is no kubelet to terminate them. Succeeds once the namespace is gone.
finish_namespace_deletion() { kubectl -n "$1" delete pods --all --grace-period=0 --force && is_missing namespace "$1"; }
list_volume_files() { find "$disks" -type f | sort; }
# record_state NAMESPACE: records the state that the undo must restore.
# Pauses first, so that `metastore-history incidents` does not count the setup as part of the incident.
record_state() {
    eventually "the PVCs are bound" pvcs_are_bound "$1"
    sleep 7
    print_state >"$work/state"
    list_volume_files >"$work/files"
}
no_file_is_lost() { ! list_volume_files | comm -13 - "$work/files" | grep . >&2; }
# newest_incident [FLAG…]: prints the ID of the newest incident.
newest_incident() { "$history" incidents "$@" | tee "$work/incidents" | awk 'NR == 2 { print $1 }'; }

# recover NAMESPACE PATTERN [CHECK]: the first incident that `metastore-history incidents` lists must match PATTERN,
# and one undo must restore the recorded state.
recover() {
    local id
    sleep 3
    id=$(newest_incident --from="$work/history")
    head -n 4 "$work/incidents"
    sed -n 2p "$work/incidents" | grep -qE "$2"
    "$history" undo "incident/$id" --from="$work/history" --yes
    eventually "all objects are as before" "${3:-matches_recorded_state}"
    eventually "the PVCs are bound" pvcs_are_bound "$1"
    no_file_is_lost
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

incident_wipe() {
    { object v1/Namespace "" fifth && volume fifth-data Delete && claim fifth data && application fifth production; } | apply_stdin
    record_state fifth
    etcdctl del --prefix /registry/
    # Give the controllers time to notice the deletion and recreate some objects.
    sleep 15
    recover fifth "deleted [0-9]{3} objects.* a direct write"
}

# A custom resource owns a StatefulSet, which in turn owns a PVC.
incident_operator() {
    local owner
    { object v1/Namespace "" seventh && object shop.example/v1/Parcel seventh db && volume seventh-data-db-0 Retain && claim seventh data-db-0; } | apply_stdin
    owner="{apiVersion: shop.example/v1, kind: Parcel, name: db, uid: $(kubectl -n seventh get parcel db -o jsonpath='{.metadata.uid}')}"
    object apps/v1/StatefulSet seventh db "spec: {$(workload_spec db), persistentVolumeClaimRetentionPolicy: {whenDeleted: Delete},
        volumeClaimTemplates: [{metadata: {name: data}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}]}" "ownerReferences: [$owner]" | apply_stdin
    is_owned() { output_is db kubectl -n seventh get pvc data-db-0 -o jsonpath='{.metadata.ownerReferences[0].name}'; }
    eventually "the StatefulSet owns its PVC" is_owned
    record_state seventh
    kubectl -n seventh delete parcel db
    finish_pvc_deletion() { is_missing -n seventh statefulset db && kubectl -n seventh delete pods --all --grace-period=0 --force && is_missing -n seventh pvc data-db-0; }
    eventually "the garbage collector has deleted the PVC" finish_pvc_deletion
    recover seventh "deleted .* in seventh: .*Parcel"
    eventually "the StatefulSet owns its PVC again" is_owned
}

incident_apply() {
    { object v1/Namespace "" sixth && application sixth production; } | apply_stdin
    sleep 2
    application sixth staging | apply_stdin
    { volume sixth-orders Delete && claim sixth orders; } | apply_stdin
    eventually "the newer PVC is bound" pvcs_are_bound sixth
    "$history" undo "incident/$(newest_incident)" --diff --dry-run | tee "$work/diff"
    grep -q '+ .data.stage: "production"' "$work/diff"
    if grep secret-of "$work/diff"; then return 1; fi
    print_state | grep -vE '(ConfigMap|Secret|Service|Deployment) sixth/' >"$work/others"
    list_volume_files >"$work/files"
    is_restored() {
        print_state | grep -vE '(ConfigMap|Secret|Service|Deployment) sixth/' | diff "$work/others" - >&2 &&
            application sixth production | kubectl diff -f - >&2
    }
    recover sixth "changed 6 objects in sixth.* kubectl" is_restored
}

# pick WORD…: stores a random WORD in `picked`. Printing it would need a subshell, which would not advance RANDOM.
pick() { picked=${*:RANDOM % $# + 1:1}; }

# random_incident NUMBER: causes an incident, makes further changes, runs an undo, then reverts the undo.
random_incident() {
    local namespace=random-$1 kind=Widget$1 restore_point port name scenario status=0
    crd "$kind" v1 | apply_stdin
    kubectl wait --for=condition=Established crd "${kind,}s.shop.example" >/dev/null
    { object v1/Namespace "" "$namespace" && application "$namespace" production && object "shop.example/v1/$kind" "$namespace" one; } | apply_stdin
    for name in a b; do
        pick Retain Delete
        # The first PV always has the reclaim policy Delete, so that a faulty undo could destroy its data.
        [ $name = b ] || picked=Delete
        { volume "$namespace-$name" "$picked" && claim "$namespace" "$name"; } | apply_stdin
    done
    eventually "the PVCs are bound" pvcs_are_bound "$namespace"
    port=$(kubectl -n "$namespace" get service front -o jsonpath='{.spec.ports[0].nodePort}')
    restore_point=$(etcdctl get / -w fields | sed -n 's/^"Revision" : //p')

    pick namespace objects wipe wipe apply
    scenario=$picked
    case $picked in
        namespace) kubectl delete namespace "$namespace" --wait=false && eventually "the namespace is gone" finish_namespace_deletion "$namespace" ;;
        objects) kubectl -n "$namespace" delete "services,secrets,pvc,${kind,}s" --all ;;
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
    # shellcheck disable=SC2086 # Word splitting is intended.
    "$history" undo $picked --yes --recheck-after=0s >"$work/undo-output" || status=$?
    cat "$work/undo-output"
    # The exit status is 3 if and only if the undo refuses to write an object, which it reports as `omit`.
    [ $status = "$(grep -q '^  omit' "$work/undo-output" && echo 3 || echo 0)" ]
    check_invariants
    if name=$(grep -o 'revert=[^ ]*' "$work/undo-output"); then
        "$history" undo "$name" --yes --recheck-after=0s --allow-delete=claims,volumes,namespaces,finalizers || [ $? = 3 ]
        check_invariants
    fi
    matches_recorded_state
}

# No file is lost, every kind can be listed, and no two Services share an address.
check_invariants() {
    sleep 4
    no_file_is_lost
    # Each PV with the reclaim policy Delete must still have its PVC, or its files would be deleted later.
    kubectl get -A pvc -o jsonpath='{range .items[*]}{.metadata.uid}{"\n"}{end}' | sort >"$work/pvc-uids"
    kubectl get pv -o jsonpath='{range .items[?(@.spec.persistentVolumeReclaimPolicy=="Delete")]}{.spec.claimRef.uid}{"\n"}{end}' | sed '/^$/d' | sort >"$work/claim-ref-uids"
    output_is "" comm -13 "$work/pvc-uids" "$work/claim-ref-uids"
    kubectl get -A "$(kubectl api-resources --verbs=list -o name | grep -v componentstatuses | paste -sd,)" -o name >/dev/null 2>"$work/list-errors" || { cat "$work/list-errors" && false; }
    output_is "" eval "kubectl get -A services -o jsonpath='{.items[*].spec.clusterIP} {..nodePort}' | tr ' ' '\n' | sort | uniq -d"
}

undo_incidents() {
    local name number picked
    local -x "${client_environment[@]}"
    start archiver "$history" archive --to="$work/history" --spool-dir="$work/spool" --interval=1s
    for name in ${INCIDENTS-namespace helm crds operator apply wipe}; do
        "incident_$name"
        say "incident $name: listed first, and restored by one undo"
    done
    RANDOM=${SEED:-1}
    for number in $(seq "${ROUNDS:-12}"); do random_incident "$number"; done
    say "${ROUNDS:-12} random incidents: no file was lost, every kind could be listed, and each revert restored the previous state"
}
