//! The leaf certificates that a cluster needs.

use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;
use metastore_operator_api::names;
use metastore_operator_core::{CertificateAuthority, LeafFacts};
use metastore_operator_resources::{Cluster, peer_alt_names, server_alt_names};

use super::inspect::{IssuedCertificate, is_signed_by, key_error, normalize_name};
use crate::kubernetes::secret_string;

/// Annotation that cert-manager sets on its Secrets.
pub(super) const CERT_MANAGER_ANNOTATION: &str = "cert-manager.io/certificate-name";

/// Whether cert-manager has written the Secret, or the one from which it is copied.
pub(crate) fn is_from_cert_manager(secret: &Secret) -> bool {
    let keys = [CERT_MANAGER_ANNOTATION, names::COPIED_FROM_ANNOTATION];
    keys.iter()
        .any(|key| secret.annotations().contains_key(*key))
}

/// A leaf certificate that a cluster needs.
pub struct LeafCertificate {
    /// Name of its Secret.
    pub secret: String,
    /// Subject alternative names. Empty for client certificates.
    pub dns_names: Vec<String>,
    /// Whether the certificate is also valid for server authentication.
    pub is_server: bool,
    /// The user that a client certificate names. `None` for the shared client certificate.
    pub user: Option<String>,
    /// The Secret of the built-in CA that signs the certificate. `None` if cert-manager or the
    /// user provides it.
    pub ca: Option<String>,
}

impl LeafCertificate {
    /// With client certificate auth, the common name is a user name. The shared client certificate
    /// has none, or the JSON gateway and the web UI would reject it.
    pub(super) fn common_name(&self) -> Option<&str> {
        if self.is_server {
            Some(names::MEMBER_COMMON_NAME)
        } else {
            self.user.as_deref()
        }
    }

    /// Whether the certificate must be issued: it is missing, is not valid from `now` to
    /// `renewal_horizon`, has another common name, lacks a required SAN, or was signed by another
    /// CA. Losing the CA's Secret does not by itself cause reissuing.
    pub fn needs_issuing(
        &self,
        secret: Option<&Secret>,
        ca: Option<&CertificateAuthority>,
        now: Timestamp,
        renewal_horizon: Timestamp,
    ) -> bool {
        let Some((secret, cert)) =
            secret.and_then(|secret| Some((secret, IssuedCertificate::read(secret)?)))
        else {
            return true;
        };
        if key_error(secret).is_some() {
            return true;
        }

        let has_san = |name: &String| cert.names.contains(&normalize_name(name));
        let is_valid = cert.not_before <= now && cert.not_after >= renewal_horizon;
        let needs_renewal = !is_valid
            || cert.common_name.as_deref() != self.common_name()
            || !self.dns_names.iter().all(has_san);
        match ca {
            Some(ca) => ca.is_leaf_due(&LeafFacts {
                trust_bundle: &secret_string(secret, "ca.crt").unwrap_or_default(),
                is_signed_by_current: is_signed_by(secret, &ca.current.0),
                needs_renewal,
            }),
            None => needs_renewal || is_from_cert_manager(secret),
        }
    }
}

/// Returns the certificates that the members and the operator need.
pub(super) fn leaves(cluster: &Cluster<'_>) -> Vec<LeafCertificate> {
    let secrets = cluster.tls_secrets();
    let issuer = cluster.spec.tls.issuer.as_ref();
    let operator_ca = issuer.and_then(|issuer| issuer.operator_ca.as_ref());
    let ca = operator_ca.map(|_| names::ca_secret(cluster.name));

    let mut leaves = Vec::new();
    if cluster.spec.tls.client.mode().is_encrypted() {
        leaves.push(LeafCertificate {
            secret: secrets.server,
            dns_names: server_alt_names(cluster),
            is_server: true,
            user: None,
            ca: ca.clone(),
        });
        leaves.push(LeafCertificate {
            secret: secrets.client,
            dns_names: Vec::new(),
            is_server: false,
            user: None,
            ca,
        });
    }

    if cluster.spec.tls.peer.mode.is_encrypted() {
        leaves.push(LeafCertificate {
            secret: secrets.peer,
            dns_names: peer_alt_names(cluster),
            is_server: true,
            user: None,
            // Peers get their own CA: a cert-manager issuer could let other namespaces obtain a
            // certificate for a member's host name, and peer traffic must not depend on
            // the issuer's availability.
            ca: issuer
                .is_none_or(|issuer| issuer.secrets.is_none())
                .then(|| names::peer_ca_secret(cluster.name)),
        });
    }
    leaves
}
