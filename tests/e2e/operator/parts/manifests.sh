# Sourced by core.sh, or alone as a part: the API server accepts the manifests of the guides and
# examples, and rejects mistakes. Everything is a dry run.
# shellcheck shell=bash disable=SC2154 # part.sh sets the variables.

# With `create`, an object of the same name in another manifest or step does not matter.
dry_run() { kubectl create --dry-run=server --validate=strict "$@"; }

# --- the guides and examples
# A YAML block in a guide is a complete manifest, unless its first line is `# Helm values`,
# `# not a manifest`, or the kind of a fragment that starts with `spec:`, as in
# `# MetaStoreCluster`.
extract_manifests() {
    git ls-files -z '*.md' | xargs -0 awk -v directory="$1" '
        /^ *```ya?ml/ {
            indent = index($0, "`")
            file = FILENAME
            gsub("/", "_", file)
            file = directory "/" file ":" FNR ".yaml"

            getline
            if (/^ *# (Helm values|not a manifest)/) file = ""
            else if (/^ *# MetaStore[A-Za-z]+$/)
                print "apiVersion: metastore.io/v1alpha1\nkind: " $2 "\nmetadata: {name: fragment}" >file
        }
        /^ *```$/ { file = "" }
        file { print substr($0, indent) >file }'
}
accept_manifests() {
    local directory=$work/manifests file status=0
    mkdir -p "$directory"
    extract_manifests "$directory"
    compgen -G "$directory/docs_guides_operator-guide.md:*"

    cp examples/kubernetes/*.yaml "$directory"
    helm template guides charts/metastore-cluster --namespace guides --skip-tests \
        --values charts/metastore-cluster/values-production.yaml >"$directory/production.yaml"
    kubectl create configmap argocd-cm --dry-run=client -o yaml |
        kubectl patch --local -f - --type=merge --patch-file examples/kubernetes/argocd-health.yaml -o yaml \
            >"$directory/argocd-health.yaml"

    kubectl create namespace guides
    for file in "$directory"/*; do
        sed -i 's/namespace: [-a-z]*/namespace: guides/' "$file"
        dry_run --namespace guides -f "$file" || status=1
    done
    kubectl delete namespace guides --wait=false
    return $status
}
step "the API server accepts every manifest of the guides and examples" accept_manifests

# --- mistakes
# is_rejected KIND NAME SPEC ERROR
is_rejected() {
    local output
    output=$(dry_run -f - 2>&1 <<YAML
apiVersion: metastore.io/v1alpha1
kind: MetaStore$1
metadata: {name: $2}
spec: {$3}
YAML
    ) || ! grep -qF -- "$4" <<<"$output" || return 0
    echo "expected the error '$4' for $1 {$3}, but got: $output"
    return 1
}
reject_mistakes() {
    local kind spec error status=0 references='clusterRef: {name: example}, storeRef: {name: volume}'
    is_rejected Cluster my.store "" "no dots" || status=1
    while IFS='|' read -r kind spec error; do
        is_rejected "$kind" mistake "$spec" "$error" || status=1
    done <<TABLE
Cluster|pods: {affinity: {podAntiAffinity: {requiredDuringSchedulingIgnoredDuringExecution: {topologyKey: zone}}}}|requiredDuringSchedulingIgnoredDuringExecution
Cluster|pods: {overlay: {spec: {nodeSelecter: {disk: ssd}}}}|unknown field "spec.pods.overlay.spec.nodeSelecter"
Cluster|pods: {overlay: {spec: {containers: none}}}|must be of type array
Cluster|pods: {resources: {limits: {memory: 1GB}}}|spec.pods.resources.limits.memory
Cluster|pods: {labels: {"my team": shop}}|keys must be valid in a label
Cluster|config: {extraConfig: {quota-backend-bytes: "900000000"}}|set config.quota instead
Cluster|config: {extraConfig: {auto-compaction-retention: 24h}}|set config.compaction.retention instead
Cluster|config: {extraConfig: {max-txn-opps: "256"}}|bootstrap): max-txn-opps
Cluster|config: {extraConfig: {max-request-bytes: 10Mi}}|such as 10485760: max-request-bytes
Cluster|config: {extraEnvironment: {ETCD_LOG_LEVEL: debug}}|use extraConfig
Cluster|config: {electionTimeout: 200ms}|at least five heartbeats
Cluster|config: {quota: 2Gi}, storage: {size: 1Gi}|must not be larger than storage.size
Cluster|config: {quota: 1Gi}, storage: {autoGrow: {maxSize: 20Gi}}|cannot raise an explicit config.quota
Cluster|storage: {size: 10GB}|spec.storage.size
Cluster|history: {storeRef: {name: volume}, retention: 30m}|retention must be at least 1h
Cluster|tls: {client: {mode: Disabled, clientAuth: true}}|clientAuth needs TLS
Cluster|tls: {duration: 30m, issuer: {certManager: {issuerRef: {name: ca}}}}|at least 1h
Cluster|service: {nodePort: 30379}|need the type NodePort or LoadBalancer
Cluster|maintenance: {window: {schedule: "0 3 * * *", duration: 1h, timeZone: Europe/Munich}}|tz database
BackupSchedule|$references, schedule: "0 3 * * *", timeZone: Europe/Munich|tz database
BackupSchedule|$references, schedule: "0 3 * * *", timeZone: Local|tz database
BackupSchedule|$references, schedule: "0 25 * * *"|must be a cron expression
BackupStore|s3: {bucket: backups}, pvc: {claimName: backups}|exactly one of
BackupStore|s3: {bucket: backups, endpoint: "minio:9000"}|spec.s3.endpoint
TABLE
    return $status
}
step "the API server rejects mistakes" reject_mistakes
