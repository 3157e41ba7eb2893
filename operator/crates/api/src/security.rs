//! The TLS and authentication settings of a `MetaStoreCluster`.
//!
//! The settings in [`AccessSettings`] are optional in a spec, and the CRD has no defaults for them:
//! an absent value keeps what the cluster has. `access.rs` resolves them.

use kube_derive::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::formats;
use crate::scalars::DurationText;
use crate::shared::LocalReference;

/// Why the API server and the operator reject a direct change between `Disabled` and `Required`.
pub const CLIENT_TLS_TRANSITION: &str = "change mode between Disabled and Required in two steps, \
    with Permissive in between, so that clients can connect at all times";

/// The settings that decide who can connect to a cluster, with every absent value resolved.
#[derive(JsonSchema, Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct AccessSettings {
    /// The effective `auth.enabled`.
    pub auth_enabled: bool,
    /// The effective `auth.rootSecretRef`. Absent if the Secret is `<cluster>-root`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub root_secret_ref: Option<LocalReference>,
    /// The effective `tls.client.mode`.
    #[serde(rename = "clientTLSMode")]
    pub client_tls_mode: ClientTlsMode,
    /// The effective `tls.client.clientAuth`.
    pub client_auth: bool,
    /// The effective `tls.client.altNames`.
    pub alt_names: Vec<String>,
    /// The effective `tls.issuer`. Absent if the cluster has never needed one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub issuer: Option<TlsIssuer>,
}

/// TLS settings.
#[derive(KubeSchema, Clone, Debug, Deserialize, PartialEq, Serialize)]
#[x_kube(crates(kube_core = "::kube_core"))]
#[x_kube(validation = Rule::new("self.peer.mode == 'Required' || oldSelf.peer.mode == 'Disabled'").message("peer.mode cannot go back to Disabled").field_path(".peer.mode"))]
#[x_kube(validation = Rule::new("self.duration.matches('^[1-9][0-9]*d') || duration(self.duration) >= duration('10s')").message("duration must be at least 10s").field_path(".duration"))]
#[x_kube(validation = Rule::new("!has(self.issuer) || !has(self.issuer.certManager) || self.duration.matches('^[1-9][0-9]*d') || duration(self.duration) >= duration('1h')").message("cert-manager needs a duration of at least 1h").field_path(".duration"))]
#[x_kube(validation = Rule::new("self.renewBefore.matches('[1-9]')").message("renewBefore must not be zero").field_path(".renewBefore"))]
#[x_kube(validation = Rule::new("!has(self.client.altNames) || self.client.altNames.size() == 0 || !has(self.issuer) || !has(self.issuer.secrets)").message("client.altNames has no effect on your own certificates in issuer.secrets").field_path(".client.altNames"))]
#[serde(default = "TlsSpec::default", rename_all = "camelCase")]
pub struct TlsSpec {
    /// TLS between clients and members.
    pub client: ClientTls,
    /// TLS between members.
    pub peer: PeerTls,
    /// Issuer of the certificates for client connections. Peer certificates are always signed by
    /// the operator's own CA, unless `secrets` is set. If absent, the cluster keeps its issuer, or
    /// uses `operatorCA` if it has none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub issuer: Option<TlsIssuer>,
    /// How long before expiry a certificate is renewed.
    pub renew_before: DurationText,
    /// Lifetime of the certificates that the operator signs.
    pub duration: DurationText,
}

impl Default for TlsSpec {
    fn default() -> Self {
        Self {
            client: ClientTls::default(),
            peer: PeerTls::default(),
            issuer: None,
            renew_before: "720h".into(),
            duration: "2160h".into(),
        }
    }
}

/// TLS for clients.
#[derive(KubeSchema, Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[x_kube(crates(kube_core = "::kube_core"))]
#[x_kube(validation = Rule::new("!has(self.clientAuth) || !self.clientAuth || !has(self.mode) || self.mode != 'Disabled'").message("clientAuth needs TLS: set mode to Required").field_path(".clientAuth"))]
#[serde(rename_all = "camelCase")]
pub struct ClientTls {
    /// Whether clients must use TLS. If absent, the cluster keeps its mode: a new cluster starts
    /// with `Required`, and a new mirror with `Disabled`. A change triggers a rolling restart. To
    /// change between `Disabled` and `Required`, set `Permissive` first, and switch the clients.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mode: Option<ClientTlsMode>,
    /// Whether clients must present a certificate signed by the CA. Applies only to TLS
    /// connections. If absent, the cluster keeps its setting until `mode` is `Disabled`: a new
    /// cluster starts with `false`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client_auth: Option<bool>,
    /// Additional subject alternative names for the server certificate, such as a load balancer's
    /// name or address. If absent, the cluster keeps its names; `[]` removes them. Mutable; members
    /// reload the certificate without a restart.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(
        length(max = 64),
        inner(regex(pattern = r"^(\*\.)?[-.:A-Za-z0-9]+$"), length(max = 253))
    )]
    pub alt_names: Option<Vec<String>>,
}

/// These methods are for an effective spec, in which no value is absent.
impl ClientTls {
    /// Returns `mode`.
    pub fn mode(&self) -> ClientTlsMode {
        self.mode.unwrap_or_default()
    }

    /// Returns `clientAuth`.
    pub fn requires_certificate(&self) -> bool {
        self.client_auth == Some(true)
    }

    /// Returns `altNames`.
    pub fn alt_names(&self) -> &[String] {
        self.alt_names.as_deref().unwrap_or_default()
    }
}

/// Encryption of client connections.
#[derive(
    JsonSchema, Clone, Copy, Debug, Default, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize,
)]
pub enum ClientTlsMode {
    /// Plaintext only.
    #[default]
    Disabled,
    /// Plaintext and TLS on the same port.
    Permissive,
    /// TLS only.
    Required,
}

impl ClientTlsMode {
    /// Whether certificates are needed.
    pub fn is_encrypted(self) -> bool {
        self != Self::Disabled
    }

    /// Returns the URL schemes that are served, the preferred one first.
    pub fn schemes(self) -> &'static [&'static str] {
        match self {
            Self::Disabled => &["http"],
            Self::Permissive => &["https", "http"],
            Self::Required => &["https"],
        }
    }
}

/// Mutual TLS between members.
#[derive(JsonSchema, Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub struct PeerTls {
    /// Whether peer connections use TLS. With `Disabled`, anyone who can reach port 2380 has full
    /// access, so `auth.enabled` is rejected. It can be changed to `Required`, but not back.
    /// The change takes two rolling restarts, without downtime.
    pub mode: TlsMode,
}

/// Peer encryption. Adjacent modes are compatible, so a cluster steps through them in order.
#[derive(
    JsonSchema, Clone, Copy, Debug, Default, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize,
)]
pub enum TlsMode {
    /// Plaintext only.
    Disabled,
    /// Members accept plaintext and TLS, and dial in plaintext. Internal to the operator; not valid
    /// in a spec.
    #[schemars(skip)]
    Allowed,
    /// Members accept plaintext and TLS, and dial with TLS. Internal to the operator; not valid in
    /// a spec.
    #[schemars(skip)]
    Preferred,
    /// TLS only.
    #[default]
    Required,
}

impl TlsMode {
    /// Returns the next mode towards `desired`. Never goes back: changing peer URLs could partition
    /// the members.
    #[must_use]
    pub fn towards(self, desired: Self) -> Self {
        match self {
            _ if desired <= self => self,
            Self::Disabled => Self::Allowed,
            Self::Allowed => Self::Preferred,
            Self::Preferred | Self::Required => Self::Required,
        }
    }

    /// Whether certificates are needed.
    pub fn is_encrypted(self) -> bool {
        self != Self::Disabled
    }

    /// Returns the URL schemes that members accept, starting with the one they dial.
    pub fn schemes(self) -> &'static [&'static str] {
        match self {
            Self::Disabled => &["http"],
            Self::Allowed => &["http", "https"],
            Self::Preferred => &["https", "http"],
            Self::Required => &["https"],
        }
    }
}

/// The certificate issuer. Set exactly one field.
#[derive(KubeSchema, Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[x_kube(crates(kube_core = "::kube_core"))]
#[x_kube(validation = Rule::new("[has(self.certManager), has(self.operatorCA), has(self.secrets)].filter(x, x).size() == 1").message("exactly one of certManager, operatorCA and secrets must be set"))]
#[serde(rename_all = "camelCase")]
pub struct TlsIssuer {
    /// cert-manager issues and renews the certificates.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cert_manager: Option<CertManagerIssuer>,
    /// The operator manages a CA for this cluster, in the Secret `<cluster>-ca`.
    #[serde(rename = "operatorCA", skip_serializing_if = "Option::is_none")]
    pub operator_ca: Option<OperatorCa>,
    /// Your own Secrets with `tls.crt`, `tls.key` and `ca.crt`. You are responsible for renewal.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub secrets: Option<TlsSecrets>,
}

/// A cert-manager issuer.
#[derive(JsonSchema, Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct CertManagerIssuer {
    /// Reference to the issuer.
    pub issuer_ref: IssuerReference,
}

/// Reference to a cert-manager issuer.
#[derive(JsonSchema, Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct IssuerReference {
    /// Name of the issuer.
    #[schemars(regex(pattern = formats::NAME), length(max = 253))]
    pub name: String,
    /// `Issuer` or `ClusterIssuer`.
    #[serde(default = "default_issuer_kind")]
    #[schemars(length(max = 63))]
    pub kind: String,
}

fn default_issuer_kind() -> String {
    "Issuer".into()
}

/// A CA managed by the operator.
#[derive(JsonSchema, Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub struct OperatorCa {
    /// Increment this number to rotate the CA. The operator also rotates it a year before it
    /// expires. Members first trust both CAs, then get certificates from the new one, and finally
    /// stop trusting the old one.
    #[schemars(range(min = 0))]
    pub rotation: i64,
    /// Delay between rotation steps. It must exceed both the time a kubelet takes to update a
    /// mounted Secret (two minutes) and the time your clients take to reload their CAs.
    pub rotation_pause: DurationText,
}

impl Default for OperatorCa {
    fn default() -> Self {
        Self {
            rotation: 0,
            rotation_pause: "24h".into(),
        }
    }
}

/// Names of the TLS Secrets. Each contains `tls.crt`, `tls.key` and `ca.crt`.
#[derive(JsonSchema, Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct TlsSecrets {
    /// Secret with the server certificate, which must be valid for the Service and member names.
    #[schemars(regex(pattern = formats::NAME), length(max = 253))]
    pub server: String,
    /// Secret with the peer certificate, valid for `*.<cluster>-peer.<namespace>.svc` as both
    /// server and client. Its CA must not issue certificates with this name to clients, because
    /// such a certificate grants full access to the cluster.
    #[schemars(regex(pattern = formats::NAME), length(max = 253))]
    pub peer: String,
    /// Secret with the client certificate for the operator and its Jobs. If the certificate has
    /// neither a common name nor a member's host name, the operator also copies it and its key into
    /// the Secret of each MetaStoreUser that uses a password.
    #[schemars(regex(pattern = formats::NAME), length(max = 253))]
    pub client: String,
}

/// Authentication.
#[derive(JsonSchema, Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct AuthSpec {
    /// Whether clients must authenticate. If absent, the cluster keeps its setting: a new cluster
    /// starts with `true`, and a new mirror with `false`. Turning it on creates the `root` user and
    /// enables authentication. Turning it off keeps users and roles. Mutable.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub enabled: Option<bool>,
    /// Secret with the `root` password under the key `password`. If absent, the cluster keeps its
    /// Secret: a new cluster uses `<cluster>-root`, which the operator creates with a random
    /// password.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub root_secret_ref: Option<LocalReference>,
}

impl AuthSpec {
    /// Returns `enabled` of an effective spec, in which it is never absent.
    pub fn is_enabled(&self) -> bool {
        self.enabled == Some(true)
    }
}
