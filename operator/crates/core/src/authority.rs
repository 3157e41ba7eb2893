//! Decides when a built-in certificate authority (CA) is rotated, and when its certificates are
//! rewritten.
//!
//! ```text
//! TrustNew ─► StartPause ─► SignWithNew ─► StartPause ─► DistrustOld
//! ```
//!
//! Every step changes the trust bundle, so every certificate's Secret is rewritten after it. The
//! pause starts only then, and gives members and clients time to load their Secrets. That way each
//! of them trusts the others' certificates throughout, even if the operator is down for days in the
//! middle of a rotation.
//!
//! Certificates and keys are opaque PEM text here. The caller parses, generates and signs them.

use std::time::Duration;

use k8s_openapi::jiff::{SignedDuration, Timestamp};
use metastore_operator_api::{OperatorCa, TlsSpec};

use crate::timeouts::has_elapsed;

/// Rotate the CA this long before it expires, so that its leaf certificates expire first.
const CA_RENEW_BEFORE: SignedDuration = SignedDuration::from_hours(365 * 24);
/// The pause between the steps of a rotation, if the spec has no valid value.
pub(crate) const DEFAULT_PAUSE: Duration = Duration::from_secs(86400);
/// The pause if only members, and no clients, need the new trust bundle. Kubelets sync a changed
/// Secret within two minutes.
pub(crate) const MEMBERS_PAUSE: Duration = Duration::from_secs(600);
/// A certificate that expires sooner than this might not be valid at the next reconciliation.
pub(crate) const LAST_CHANCE: SignedDuration = SignedDuration::from_mins(2);

/// A certificate and its private key.
pub type KeyPair = (String, String);

/// A cluster's built-in CA, as stored in its Secret.
#[derive(Clone, Debug, PartialEq)]
pub struct CertificateAuthority {
    /// The signing CA. The key is empty if this is an external or lost CA that `next` will replace.
    pub current: KeyPair,
    /// The next CA, which is already trusted but not signing yet.
    pub next: Option<KeyPair>,
    /// The previous CA, which is still trusted.
    pub previous: Option<String>,
    /// The value of `operatorCA.rotation` in the spec when the CA was last created or rotated.
    pub rotation: i64,
    /// When the pause after the last step started. `None` until all Secrets have that step.
    pub pause_started_at: Option<Timestamp>,
}

/// A step of a CA rotation.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum RotationStep {
    /// Add a new CA to the trust bundle.
    TrustNew,
    /// Record that all Secrets have the last step. Update the users' Secrets before taking it.
    StartPause,
    /// Start signing with the new CA.
    SignWithNew,
    /// Remove the old CA from the trust bundle.
    DistrustOld,
}

/// What the caller has found out about a CA and the cluster's own certificates.
#[derive(Clone, Copy, Debug, Default)]
pub struct RotationFacts {
    /// The `notBefore` and `notAfter` of the signing CA.
    pub validity: Option<(Timestamp, Timestamp)>,
    /// Whether a certificate's Secret must be written.
    pub is_any_leaf_due: bool,
    /// When the first of the certificates expires. `None` for a CA that no client needs to trust.
    pub next_expiry: Option<Timestamp>,
}

/// What the caller has found out about the Secret of a leaf certificate.
#[derive(Clone, Copy, Debug)]
pub struct LeafFacts<'a> {
    /// Its `ca.crt`.
    pub trust_bundle: &'a str,
    /// Whether [`CertificateAuthority::current`] has signed the certificate.
    pub is_signed_by_current: bool,
    /// Whether the certificate expires soon, or lacks a name.
    pub needs_renewal: bool,
}

impl CertificateAuthority {
    /// Returns the CA for a newly generated certificate and key. If members already trust another
    /// bundle, then as in any rotation, they must trust the new CA before it signs anything.
    pub fn new(generated: KeyPair, trusted: Option<String>, tls: &TlsSpec) -> Self {
        let (current, next) = match trusted {
            None => (generated, None),
            Some(bundle) => ((bundle, String::new()), Some(generated)),
        };
        Self {
            current,
            next,
            previous: None,
            rotation: desired_rotation(tls),
            pause_started_at: None,
        }
    }

    /// Whether members with this bundle trust the CA. If not, as after cert-manager has issued the
    /// certificates for a while, the CA must be replaced with a [new](Self::new) one.
    pub fn is_trusted_by(&self, bundle: &str) -> bool {
        bundle.contains(self.current.0.trim_end())
    }

    /// Returns the next step of the rotation, if one is due.
    pub fn next_step(
        &self,
        tls: &TlsSpec,
        facts: &RotationFacts,
        now: Timestamp,
    ) -> Option<RotationStep> {
        if facts.is_any_leaf_due {
            return None;
        }

        let step = match (&self.next, &self.previous) {
            (Some(_), _) => RotationStep::SignWithNew,
            (None, Some(_)) => RotationStep::DistrustOld,
            (None, None) => {
                let needs_renewal = facts.validity.is_some_and(|(not_before, not_after)| {
                    not_before > now || not_after.duration_since(now) < CA_RENEW_BEFORE
                });
                let is_requested = desired_rotation(tls) > self.rotation;
                return (needs_renewal || is_requested).then_some(RotationStep::TrustNew);
            }
        };

        let Some(since) = self.pause_started_at else {
            return Some(RotationStep::StartPause);
        };
        has_elapsed(now, since, self.pause(tls, facts, since)).then_some(step)
    }

    fn pause(&self, tls: &TlsSpec, facts: &RotationFacts, since: Timestamp) -> Duration {
        let Some(spec) = ca_spec(tls) else {
            return MEMBERS_PAUSE;
        };
        let pause = spec.rotation_pause.or(DEFAULT_PAUSE);
        if self.has_signing_key() {
            return pause;
        }
        pause_without_renewals(pause, tls, facts.next_expiry, since)
    }

    /// Returns the CA after a step. `generate` creates the certificate and key of a new CA.
    ///
    /// # Errors
    /// The error of `generate`.
    pub fn after_step<E>(
        &self,
        step: RotationStep,
        tls: &TlsSpec,
        now: Timestamp,
        generate: impl FnOnce() -> Result<KeyPair, E>,
    ) -> Result<Self, E> {
        let mut after = self.clone();
        after.pause_started_at = None;

        match step {
            RotationStep::TrustNew => {
                after.next = Some(generate()?);
                after.rotation = desired_rotation(tls).max(self.rotation);
            }
            RotationStep::StartPause => after.pause_started_at = Some(now),
            RotationStep::SignWithNew => {
                if let Some(next) = after.next.take() {
                    after.previous = Some(std::mem::replace(&mut after.current, next).0);
                }
            }
            RotationStep::DistrustOld => after.previous = None,
        }
        Ok(after)
    }

    /// Returns the trust bundle: the current, next and previous CA certificates.
    pub fn trust_bundle(&self) -> String {
        let next = self.next.as_ref().map(|(certificate, _)| certificate);
        let all = [Some(&self.current.0), next, self.previous.as_ref()];
        all.into_iter().flatten().map(String::as_str).collect()
    }

    /// Whether the operator has the current CA's key. If not, an existing certificate is kept, and
    /// only its trust bundle is updated.
    pub fn has_signing_key(&self) -> bool {
        !self.current.1.is_empty()
    }

    /// Returns the CA that signs. Without the current CA's key, the next one signs the certificates
    /// that cannot wait.
    pub fn signer(&self) -> &KeyPair {
        match &self.next {
            Some(next) if !self.has_signing_key() => next,
            _ => &self.current,
        }
    }

    /// Whether the Secret of a leaf certificate must be written.
    pub fn is_leaf_due(&self, leaf: &LeafFacts<'_>) -> bool {
        leaf.trust_bundle != self.trust_bundle()
            || (self.has_signing_key() && (leaf.needs_renewal || !leaf.is_signed_by_current))
    }

    /// Whether a user's certificate that is due for renewal may be replaced.
    ///
    /// After a CA was lost, its successor signs no server certificate until clients have had a long
    /// time to trust it. A user's certificate could expire during that time. Only the members must
    /// trust a user's certificate, so the successor signs it as soon as they do, or just before the
    /// old certificate expires.
    pub fn may_renew_user_certificate(&self, expiry: Timestamp, now: Timestamp) -> bool {
        let members_trust_successor =
            (self.pause_started_at).is_some_and(|since| has_elapsed(now, since, MEMBERS_PAUSE));
        self.has_signing_key()
            || members_trust_successor
            || expiry.duration_since(now) < LAST_CHANCE
    }
}

/// Shortens a pause during which the cluster's certificates cannot be renewed, so that it ends long
/// before the first of them expires.
pub(crate) fn pause_without_renewals(
    pause: Duration,
    tls: &TlsSpec,
    next_expiry: Option<Timestamp>,
    since: Timestamp,
) -> Duration {
    let left = next_expiry.map(|expiry| expiry.duration_since(since));
    let left = left.and_then(|left| Duration::try_from(left).ok());
    let limit = left.unwrap_or_default().min(renew_before(tls)) / 2;
    pause.min(limit).max(MEMBERS_PAUSE)
}

/// Whether a rotation may wait for a user's Secret that cannot be updated. Going on can lock that
/// user out, but the expiry of the cluster's certificates would lock everybody out.
pub fn may_wait_for_users(tls: &TlsSpec, next_expiry: Option<Timestamp>, now: Timestamp) -> bool {
    next_expiry.is_none_or(|expiry| expiry > now + renew_before(tls) / 4)
}

/// Returns the lifetime of a leaf certificate.
pub fn leaf_lifetime(tls: &TlsSpec) -> Duration {
    tls.duration.or(Duration::from_secs(90 * 86400))
}

/// Returns how long before expiry a certificate is renewed. Capped at two thirds of its lifetime;
/// otherwise a new certificate could be due immediately and be reissued forever.
pub fn renew_before(tls: &TlsSpec) -> Duration {
    let desired = tls.renew_before.or(Duration::from_secs(30 * 86400));
    desired.min(leaf_lifetime(tls) / 3 * 2)
}

/// A certificate that expires before this time is due for renewal.
pub fn renewal_horizon(tls: &TlsSpec, now: Timestamp) -> Timestamp {
    now.checked_add(renew_before(tls)).unwrap_or(Timestamp::MAX)
}

fn ca_spec(tls: &TlsSpec) -> Option<&OperatorCa> {
    tls.issuer.as_ref()?.operator_ca.as_ref()
}

fn desired_rotation(tls: &TlsSpec) -> i64 {
    ca_spec(tls).map_or(0, |spec| spec.rotation)
}
