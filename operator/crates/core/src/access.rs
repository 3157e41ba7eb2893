//! What the cluster has for the authentication and client TLS settings, and which changes to them
//! are safe.

use metastore_operator_api::{
    AccessSettings, CLIENT_TLS_TRANSITION, ClientTlsMode, ClusterSpec, TlsMode,
};

use crate::observation::{ClaimObservation, Observation, PersistedState, good_spec};

/// Returns the settings in the identity ConfigMap.
pub(crate) fn persisted_access(persisted: &PersistedState) -> Option<AccessSettings> {
    (persisted.access.clone()).or_else(|| good_spec(persisted)?.access())
}

/// Returns the settings on the PVCs. They are updated one by one, so the strictest ones win.
pub(crate) fn access_on_claims(claims: &[ClaimObservation]) -> Option<AccessSettings> {
    let all = claims.iter().filter_map(|claim| claim.access.as_ref());
    all.max_by_key(|it| (it.auth_enabled, it.client_tls_mode, it.client_auth))
        .cloned()
}

/// Returns why the settings of an effective spec are unusable. The CRD has similar rules, but it
/// cannot see the values that a spec leaves out.
pub(crate) fn access_error(spec: &ClusterSpec, observed: &Observation) -> Option<String> {
    let access = spec.access()?;
    let mode = access.client_tls_mode;

    if access.auth_enabled && spec.tls.peer.mode == TlsMode::Disabled {
        return Some(
            "authentication needs TLS between members: set tls.peer.mode to Required, or \
             auth.enabled to false"
                .into(),
        );
    }
    if access.client_auth && !mode.is_encrypted() {
        return Some("tls.client.clientAuth needs TLS: set tls.client.mode".into());
    }
    let has_own_certificates = access.issuer.is_some_and(|it| it.secrets.is_some());
    if has_own_certificates && !access.alt_names.is_empty() {
        return Some(
            "tls.client.altNames has no effect on your own certificates in tls.issuer.secrets"
                .into(),
        );
    }

    let persisted = observed.persisted.as_ref()?;
    let has_served = persisted.cluster_id.is_some() || persisted.restore.is_some();
    let recorded = persisted_access(persisted)?.client_tls_mode;
    // The record says `Permissive` before the members have restarted with it. Until they have, no
    // client can have switched.
    let mut members = observed.members.iter().filter(|it| !it.is_deleting);
    let (opposite, locks_clients_out) = match mode {
        ClientTlsMode::Permissive => return None,
        ClientTlsMode::Disabled => (
            ClientTlsMode::Required,
            recorded == ClientTlsMode::Required || members.any(|it| it.requires_tls),
        ),
        // A cluster that is recreated over its PVCs has no connected clients.
        ClientTlsMode::Required => (
            ClientTlsMode::Disabled,
            members.any(|it| recorded == ClientTlsMode::Disabled || it.lacks_tls),
        ),
    };
    // A mode that has been accepted once stays valid, whatever a single member's config says.
    (has_served && recorded != mode && locks_clients_out)
        .then(|| format!("the cluster has tls.client.mode {opposite:?}: {CLIENT_TLS_TRANSITION}"))
}
