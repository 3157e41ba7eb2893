# Sourced by ../control-plane/scenario.sh. Causes accidents, and recovers from each with the
# commands of docs/guides/undo.md. A disk is a directory with a file.
# shellcheck shell=bash disable=SC2154,SC2034 # Shares variables with ../control-plane/scenario.sh.

root=$(cd "$here/../../.." && pwd)
# shellcheck source=tests/e2e/pages.sh
source "$here/../pages.sh"

disks=$work/disks
mkdir "$disks"

cat >"$work/audit.yaml" <<'YAML'
apiVersion: audit.k8s.io/v1
kind: Policy
rules: [{level: Metadata, verbs: [create, update, patch, delete, deletecollection]}]
YAML
# PodTemplates are encrypted instead of Secrets, so that both cases occur.
cat >"$work/encryption.yaml" <<YAML
apiVersion: apiserver.config.k8s.io/v1
kind: EncryptionConfiguration
resources:
- resources: [podtemplates]
  providers: [{aescbc: {keys: [{name: key1, secret: "$(head -c 32 /dev/urandom | base64)"}]}}]
YAML
apiserver_options=(--audit-policy-file="$work/audit.yaml" --audit-log-path="$work/audit.json"
    --encryption-provider-config="$work/encryption.yaml")
# The API server's default, on which the guide relies.
compaction_interval=5m

# guide_step NUMBER: runs the last commands of that step of the guide.
guide_step() {
    local commands
    commands=$(page_numbered_section guides/undo.md "$1") || exit
    bash -euo pipefail -c "$commands"
}

# start_recovery NAME PATTERN: follows the guide up to the manifests of the incident that matches.
start_recovery() {
    mkdir "$work/$1"
    cd "$work/$1" || return
    guide_step 1
    guide_step 2

    metastore-history incidents --from=now.db | tee incidents.txt
    id=$(awk -v pattern="$2" '$0 ~ pattern { print $1; exit }' incidents.txt)
    [ -n "$id" ] || die "no incident matches '$2'"
    guide_step 4
}

# The following functions print manifests.
# object API_VERSION/KIND NAMESPACE NAME [FIELDS [METADATA]]
object() {
    printf -- '---\n{apiVersion: %s, kind: %s, metadata: {namespace: "%s", name: %s, %s}, %s}\n' \
        "${1%/*}" "${1##*/}" "$2" "$3" "${5:-}" "${4:-}"
}
# volume NAME POLICY [METADATA [CLAIM_REF]]
volume() {
    mkdir "$disks/$1"
    echo "the data of $1" >"$disks/$1/file"
    object v1/PersistentVolume "" "$1" "spec: {capacity: {storage: 1Gi}, accessModes: [ReadWriteOnce],
        persistentVolumeReclaimPolicy: $2, hostPath: {path: $disks/$1}, claimRef: ${4:-null}}" "${3:-}"
}
claim_spec='accessModes: [ReadWriteOnce], storageClassName: "", resources: {requests: {storage: 1Gi}}'
pod_spec='tolerations: [{operator: Exists}], containers: [{name: none, image: none}]'
# workload_spec NAME
workload_spec() { echo "selector: {matchLabels: {app: $1}}, template: {metadata: {labels: {app: $1}}, spec: {$pod_spec}}"; }
# database NAMESPACE [FIELDS]: a StatefulSet with two replicas, and their retained PVs.
database() {
    local number
    for number in 0 1; do volume "$1-$number" Retain "" "{namespace: $1, name: data-db-$number}"; done
    object apps/v1/StatefulSet "$1" db "spec: {replicas: 2, podManagementPolicy: Parallel, $(workload_spec db),
        volumeClaimTemplates: [{metadata: {name: data}, spec: {$claim_spec}}], ${2:-}}"
}
# owned_by NAMESPACE KIND/NAME
owned_by() {
    kubectl -n "$1" get "$2" -o json |
        jq -r '"ownerReferences: \([{apiVersion, kind, name: .metadata.name, uid: .metadata.uid, controller: true}])"'
}

apply_stdin() { kubectl apply -f - >/dev/null; }
is_missing() { [[ $(kubectl get "$@" 2>&1) == *NotFound* ]]; }
# There is no kubelet to terminate the Pods.
remove_terminating_pods() {
    kubectl -n "$1" get pods -o jsonpath='{range .items[?(@.metadata.deletionTimestamp)]}{.metadata.name}{"\n"}{end}' |
        xargs --no-run-if-empty "$bin/kubectl" -n "$1" delete pod --grace-period=0 --force
}
namespace_is_gone() { remove_terminating_pods "$1" && is_missing namespace "$1"; }
volume_is() { output_is "$2" kubectl get pv "$1" -o jsonpath='{.status.phase} {.spec.persistentVolumeReclaimPolicy}'; }

# has_its_files NAMESPACE: whether each Pod of `database` is scheduled, and would mount its disk.
has_its_files() {
    local number claim volume
    for number in 0 1; do
        claim=$(kubectl -n "$1" get pod "db-$number" -o jsonpath='{.spec.nodeName} {..claimName}') &&
            volume=$(kubectl -n "$1" get pvc "${claim#fake-node }" -o jsonpath='{.status.phase} {.spec.volumeName}') &&
            output_is "the data of $1-$number" cat "$(kubectl get pv "${volume#Bound }" -o jsonpath='{.spec.hostPath.path}')/file" ||
            return
    done
}

fill_shop() {
    # The storage driver of these two PVs is not running, so their disks outlive their PVCs.
    local driver='annotations: {pv.kubernetes.io/provisioned-by: gone.example}'
    {
        volume uploads Delete "$driver" '{namespace: shop, name: uploads}'
        volume unclaimed Delete "$driver" '{namespace: shop, name: unclaimed, uid: gone}'
        # A restored PVC must take neither the default class nor a free PV.
        object storage.k8s.io/v1/StorageClass "" default 'provisioner: gone.example' \
            'annotations: {storageclass.kubernetes.io/is-default-class: "true"}'
        volume free Retain

        object v1/Namespace "" shop
        database shop
        object apps/v1/Deployment shop front "spec: {replicas: 2, $(workload_spec front)}"
        object v1/Service shop front 'spec: {type: NodePort, selector: {app: front}, ports: [{port: 80, nodePort: 30080}]}'
        object v1/Service shop db 'spec: {clusterIP: None, selector: {app: db}}'
        object v1/Service shop external 'spec: {ports: [{port: 80}]}'
        object v1/Endpoints shop external 'subsets: [{addresses: [{ip: 192.0.2.1}], ports: [{port: 80}]}]'
        object v1/ConfigMap shop settings 'data: {"1": one, empty: ""}, binaryData: {bytes: /w==}'
        object v1/ServiceAccount shop robot
        object v1/Secret shop token 'type: kubernetes.io/service-account-token' 'annotations: {kubernetes.io/service-account.name: robot}'
        object rbac.authorization.k8s.io/v1/RoleBinding shop robot \
            'roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: view}, subjects: [{kind: ServiceAccount, name: robot}]'
        object v1/Pod shop bare "spec: {serviceAccountName: robot, $pod_spec}"
        object batch/v1/Job shop once "spec: {suspend: true, template: {spec: {restartPolicy: Never, $pod_spec}}}"
        object autoscaling/v2/HorizontalPodAutoscaler shop front \
            'spec: {minReplicas: 2, maxReplicas: 3, scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: front}}'
        object networking.k8s.io/v1/NetworkPolicy shop open 'spec: {podSelector: {}, ingress: [{}]}'
        object policy/v1/PodDisruptionBudget shop db 'spec: {maxUnavailable: 0, selector: {}}'
        object shop.example/v1/Parcel shop app 'spec: {weight: 3}'
    } | apply_stdin

    local owner
    owner=$(owned_by shop parcel/app)
    {
        object v1/Secret shop password 'stringData: {password: open-sesame}' "$owner"
        object v1/PersistentVolumeClaim shop uploads "spec: {$claim_spec}" "$owner"
    } | apply_stdin
}

# Prints what must be the same after the recovery.
shop_contents() {
    kubectl -n shop get -o json \
        statefulsets,deployments,services,configmaps,secrets,serviceaccounts,rolebindings,pvc,hpa,netpol,pdb,parcels |
        jq '.items[] | del(.status, .data.token) | .metadata |= {name, labels}
            | if .spec.clusterIP == "None" then . else del(.spec.clusterIP, .spec.clusterIPs) end'
    kubectl -n shop get endpoints external -o jsonpath='{.subsets}{"\n"}' 2>/dev/null
    kubectl -n shop get pods -o jsonpath='{range .items[*]}{.metadata.labels.app}{"\n"}{end}'
}
shop_is_back() { shop_contents | diff "$work/shop-contents" - >&2 && has_its_files shop; }

restore_a_namespace() {
    fill_shop
    eventually "the database runs" has_its_files shop
    eventually "the uploads are bound" volume_is uploads "Bound Delete"
    shop_contents >"$work/shop-contents"

    kubectl delete namespace shop --wait=false
    eventually "the namespace is gone" namespace_is_gone shop
    eventually "the uploads are released" volume_is uploads "Released Delete"
    metastore-history log namespace/shop --audit-log="$work/audit.json" |
        grep -E ' terminate .*/namespaces/shop +by admin with kubectl'
    if metastore-history undo prefix=/registry/ --yes 2>"$work/refusal"; then die "undo has accepted objects"; fi
    grep 'metastore-history show' "$work/refusal"

    start_recovery namespace 'deleted .* in shop: Namespace'
    etcdctl compact "$(etcdctl get / -w json | jq .header.revision)"
    archive_agrees() { metastore-history show "incident/$id" --from="$work/history" --show-secrets | diff objects.json -; }
    eventually "the archive yields the same manifests" archive_agrees
    guide_step 5

    # Too early, the last step must leave the disks protected.
    guide_step 7
    volume_is uploads "Released Retain"

    guide_step 6
    eventually "the application is back on its old files" shop_is_back
    eventually "the uploads are bound again" \
        output_is Bound kubectl -n shop get pvc uploads -o jsonpath='{.status.phase}'
    is_missing -n shop job once

    # Repeating the steps must do no harm.
    guide_step 5 >/dev/null
    guide_step 6 >/dev/null

    # A deletion that waits for its controller can still reach the PVCs.
    kubectl -n shop patch parcel app --type=merge -p '{"metadata": {"finalizers": ["shop.example/stuck"]}}'
    kubectl -n shop delete parcel app --wait=false
    guide_step 7
    volume_is uploads "Bound Retain"
    kubectl -n shop patch parcel app --type=merge -p '{"metadata": {"finalizers": null}}'
    guide_step 5 >/dev/null

    guide_step 7
    volume_is uploads "Bound Delete"
    volume_is unclaimed "Released Retain"
    volume_is shop-0 "Bound Retain"

    metastore-history show "incident/$id" --from=now.db --show-secrets --jobs 2>/dev/null | apply_stdin
    kubectl -n shop get job once
}

restore_a_chart_with_a_crd() {
    mkdir -p "$work/chart/templates"
    echo '{apiVersion: v2, name: issuer, version: 1.0.0}' >"$work/chart/Chart.yaml"
    object apiextensions.k8s.io/v1/CustomResourceDefinition "" issuers.shop.example 'spec: {
        group: shop.example, scope: Namespaced, names: {kind: Issuer, plural: issuers},
        versions: [{name: v1, served: true, storage: true, subresources: {status: {}},
            additionalPrinterColumns: [{name: Name, type: string, jsonPath: .metadata.name}],
            schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}}]}' \
        >"$work/chart/templates/crd.yaml"
    helm install issuer "$work/chart" >/dev/null
    object shop.example/v1/Issuer default ca 'spec: {days: 90}' >"$work/issuer.yaml"
    apply "$work/issuer.yaml"
    kubectl get crd issuers.shop.example -o jsonpath='{.spec}' >"$work/crd-spec"

    helm uninstall issuer
    eventually "the CRD is gone" is_missing crd issuers.shop.example
    start_recovery uninstall 'deleted .*CRD.* helm'
    # The first apply may reject the custom resource, as the guide says.
    guide_step 5 || kubectl wait --for=condition=Established crd issuers.shop.example
    guide_step 5

    output_is "$(cat "$work/crd-spec")" kubectl get crd issuers.shop.example -o jsonpath='{.spec}'
    output_is 90 kubectl get issuer ca -o jsonpath='{.spec.days}'
    helm status issuer | grep 'STATUS: deployed'
}

# application STAGE
application() {
    object v1/ConfigMap edited settings "data: {stage: $1, $1: only}"
    object v1/Service edited front "spec: {type: NodePort, selector: {stage: $1}, ports: [{port: 80}]}"
    object apps/v1/Deployment edited front "spec: {minReadySeconds: ${#1}, $(workload_spec front)}"
}

revert_a_bad_apply() {
    { object v1/Namespace "" edited && application production; } | apply_stdin
    # The times in `managedFields` are whole seconds.
    sleep 1
    application staging | apply_stdin

    start_recovery apply 'changed 3 objects in edited.* kubectl'
    guide_step 5
    output_is '{"production":"only","stage":"production"} {"stage":"production"} 10' \
        kubectl -n edited get configmap/settings service/front deployment/front -o \
        jsonpath='{.items[0].data} {.items[1].spec.selector} {.items[2].spec.minReadySeconds}'
}

restore_a_scaled_down_claim() {
    { object v1/Namespace "" scaled && database scaled 'persistentVolumeClaimRetentionPolicy: {whenScaled: Delete}'; } | apply_stdin
    eventually "the database runs" has_its_files scaled

    kubectl -n scaled scale statefulset db --replicas=1
    claim_is_gone() { remove_terminating_pods scaled && is_missing -n scaled pvc data-db-1; }
    eventually "the scale-down has deleted a PVC" claim_is_gone

    start_recovery scale-down 'deleted 1 object in scaled: PersistentVolumeClaim'
    guide_step 5
    guide_step 6
    kubectl -n scaled scale statefulset db --replicas=2
    eventually "the database is back on its old files" has_its_files scaled
}

# The API server must accept the manifest of every object, including those that it creates itself.
print_the_whole_cluster() {
    local status=0
    object v1/PodTemplate default sealed "template: {spec: {$pod_spec}}" | apply_stdin
    metastore-history show prefix=/registry/ --at="$(etcdctl get / -w json | jq .header.revision)" \
        --show-secrets --jobs >"$work/all.json" 2>"$work/notes" || status=$?

    output_is "  omit        1  podtemplates default/sealed: encrypted; use point-in-time recovery, from an archive or an earlier backup" \
        grep -E '^  omit|without some fields' "$work/notes"
    [ "$status" = 3 ]
    kubectl apply --dry-run=server -f "$work/all.json" 2>&1 | { ! grep -vE '^Warning|\(server dry run\)$'; }
}

restore_after_accidents() {
    local scenario
    local -x id PATH=$binaries:$etcd_bin:$bin:$PATH KUBECONFIG=$KUBECONFIG_ADMIN KUBECACHEDIR=$work/kubectl-cache
    local -x ETCDCTL_ENDPOINTS=$client_urls ETCDCTL_CACERT=$PKI/store-ca.crt
    local -x ETCDCTL_CERT=$PKI/store-client.crt ETCDCTL_KEY=$PKI/store-client.key
    start archiver metastore-history archive --to="$work/history" --spool-dir="$work/spool"

    for scenario in restore_a_namespace restore_a_chart_with_a_crd revert_a_bad_apply \
        restore_a_scaled_down_claim print_the_whole_cluster; do
        "$scenario"
        say "$scenario: passed after $SECONDS s"
    done

    # By now, the garbage collector would have deleted objects with stale owners.
    shop_is_back
}
