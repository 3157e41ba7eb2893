# cert-manager issues, renews and rotates the certificates of a cluster and of a user, under client
# load. Its controllers run on the host, without its validating webhook.
# shellcheck shell=bash disable=SC2154 # part.sh sets the variables.

cert_manager_directory=$("$root/tests/tools/install-cert-manager.sh" | tail -n 1)
mounted_secrets=(issued-server-tls issued-client-tls)

install_cert_manager_crds() {
    kubectl apply --server-side -f "$cert_manager_directory/crds"
    kubectl wait --for=condition=Established -f "$cert_manager_directory/crds" --timeout="${timeout_seconds}s"
}
step "cert-manager's CRDs are installed" install_cert_manager_crds
"$cert_manager_directory/cert-manager" >"$CLUSTER_DIR/logs/cert-manager.log" 2>&1 &

secret_serial() { field secret "$1" '{.data.tls\.crt}' | base64 -d | openssl x509 -noout -serial; }
presents_current_certificate() { local serial; serial=$(secret_serial issued-server-tls-issued) && output_is "$serial" certificate_serial "$1"; }
# Prints a value for each member that changes when the member restarts.
member_incarnations() { for member in $(members issued); do incarnation "$member-0"; done; }
# Checks that the members reloaded the Secrets without restarting, and that they accept the
# certificates of the operator and a new client.
uses_current_certificates() {
    local member
    for member in $(members issued); do
        eventually "$member presents the current certificate" presents_current_certificate "$member-0"
    done
    eventually "three members serve" has_converged issued 3
    eventually "the certificates are ready" output_is True condition issued CertificatesReady
    output_is word value issued secret
    eventually "the user's certificate works" kubectl metastore shell issued --user shop -- metastorectl put shop/a b
    output_is "$(cat "$work/incarnations")" member_incarnations || { echo "a member has restarted"; return 1; }
}

issue_certificates() {
    kubectl apply -f - <<YAML
{apiVersion: cert-manager.io/v1, kind: Issuer, metadata: {name: self-signed}, spec: {selfSigned: {}}}
---
{apiVersion: cert-manager.io/v1, kind: Certificate, metadata: {name: company-ca},
 spec: {isCA: true, commonName: company-ca, secretName: company-ca, issuerRef: {name: self-signed}}}
---
{apiVersion: cert-manager.io/v1, kind: Issuer, metadata: {name: company-ca}, spec: {ca: {secretName: company-ca}}}
---
{apiVersion: metastore.io/v1alpha1, kind: MetaStoreCluster, metadata: {name: issued},
 spec: {replicas: 3, storage: {size: 1Gi}, pods: {resources: $resources}, deletion: {policy: Delete}, auth: {enabled: true},
        tls: {duration: 1h, client: {mode: Required, clientAuth: true}, issuer: {certManager: {issuerRef: {name: company-ca}}}}}}
---
{apiVersion: metastore.io/v1alpha1, kind: MetaStoreUser, metadata: {name: shop},
 spec: {clusterRef: {name: issued}, authentication: Certificate, permissions: [{access: Write, prefix: shop/}]}}
YAML
    eventually "three members serve" has_converged issued 3
    kubectl wait --for=condition=Ready msu/shop --timeout="${timeout_seconds}s"
    member_incarnations >"$work/incarnations"
    in_shell issued metastorectl put secret word
    uses_current_certificates
}
step "cert-manager issues the certificates of a cluster" issue_certificates
step "clients write and read with the issued certificates" start_clients issued-clients https://issued:2379

# Changing renewBefore may cause an immediate renewal, so only a second renewal shows that
# cert-manager's timer fired.
was_renewed_twice() { [ "$(field certificate "$1" '{.status.revision}')" -ge 3 ]; }
renew_certificates() {
    local name
    patch_cluster issued 3 '{"spec":{"tls":{"renewBefore":"59m30s"}}}'
    for name in "${mounted_secrets[@]}" shop-user-issued; do eventually "$name is renewed twice" was_renewed_twice "$name"; done
    patch_cluster issued 3 '{"spec":{"tls":{"renewBefore":"20m"}}}'
    uses_current_certificates
}
step_under_load issued-clients "scheduled renewals" renew_certificates

has_new_serial() { local serial; serial=$(secret_serial "$1") && [ "$serial" != "$2" ]; }
# reissue SECRET…
reissue() {
    local name serial
    for name in "$@"; do
        serial=$(secret_serial "$name")
        kubectl delete secret "$name"
        wake_operator
        eventually "$name is reissued" has_new_serial "$name" "$serial"
    done
}
# The operator does not watch Secrets, and would notice a change only within a minute.
wake_operator() { kubectl annotate msc issued --overwrite "example.org/woken-at=$(now)"; }
rotate_keys() {
    reissue "${mounted_secrets[@]}"
    uses_current_certificates
}
step_under_load issued-clients "deleted Secrets are reissued with new private keys" rotate_keys

# --- The issuer's CA changes, and the user's certificate is the first to be renewed.

ca_count() { field secret "$1" '{.data.ca\.crt}' | base64 -d | grep -c BEGIN; }
is_pausing() { [ -n "$(field secret issued-client-tls '{.metadata.annotations.metastore\.io/ca-rotation-step-at}')" ]; }
# has_loaded POD SECRET: whether the kubelet has updated the Pod's files.
has_loaded() {
    local file uid found=
    uid=$(field pod "$1" '{.metadata.uid}')
    for file in "$CLUSTER_DIR/node-$(node_of "$1")/var/lib/kubelet/pods/$uid"/volumes/kubernetes.io~*/*/tls.crt; do
        [ "$(cat "$file" "${file%/*}/ca.crt")" != "$(field secret "$2" '{.data.tls\.crt}' | base64 -d; field secret "$2" '{.data.ca\.crt}' | base64 -d)" ] || found=1
    done
    [ -n "$found" ]
}
# Each command opens a new connection.
all_can_connect() {
    output_is word value issued secret
    kubectl metastore shell issued --user shop -- metastorectl put shop/a b
    eventually "the cluster is ready" has_converged issued 3
}
# A pause lasts at least ten minutes, so the test ends it once the members have their files.
end_pause() {
    local member
    eventually "the pause has started" is_pausing
    all_can_connect
    for member in $(members issued); do eventually "$member has its files" has_loaded "$member-0" issued-server-tls; done
    all_can_connect
    kubectl annotate secret issued-server-tls --overwrite metastore.io/ca-rotation-step-at=2020-01-01T00:00:00Z
    wake_operator
}
trust_new_ca() {
    secret_serial issued-server-tls >"$work/old-serial"
    reissue company-ca
    kubectl wait --for=condition=Ready issuer/company-ca --timeout="${timeout_seconds}s"
    reissue shop-user-issued
    eventually "the user trusts both CAs" output_is 2 ca_count shop-user
    eventually "both certificates are reissued" secret_serial issued-client-tls-issued
    output_is "$(<"$work/old-serial")" secret_serial issued-server-tls
    end_pause
}
step_under_load issued-clients "the issuer's new CA is trusted before it is used" trust_new_ca
use_new_ca() {
    eventually "the new certificate is copied" has_new_serial issued-server-tls "$(<"$work/old-serial")"
    eventually "the old CA is retired" output_is 1 field secret issued-client-tls '{.metadata.annotations.metastore\.io/previous-cas}'
    end_pause
    eventually "the user trusts only one CA" output_is 1 ca_count shop-user
    output_is "$(field secret company-ca '{.data.tls\.crt}')" field secret issued-server-tls '{.data.ca\.crt}'
    all_can_connect
    kubectl wait --for=condition=Ready msu/shop --timeout="${timeout_seconds}s"
    uses_current_certificates
}
step_under_load issued-clients "the new CA is used, and then the old one is distrusted" use_new_ca
step "the clients' history is checked" stop_clients issued-clients
show_verdict issued-clients

delete_user() {
    output_is https://issued.default.svc:2379 eval "field secret shop-user '{.data.endpoint}' | base64 -d"
    kubectl delete msu shop
    eventually "its objects are gone" output_is "" kubectl get certificate,secret shop-user shop-user-issued --ignore-not-found -o name
}
step "a user's Certificate and Secret are deleted with it" delete_user
