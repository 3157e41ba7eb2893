//! Decides which CAs are trusted while cert-manager issues the certificates.
//!
//! ```text
//! TrustNew ─► StartPause ─► UseNew ─► RetireOld ─► StartPause ─► DistrustOld
//! ```
//!
//! cert-manager replaces a certificate and its `ca.crt` at once, and each certificate on its own
//! timer. So it writes to Secrets that nobody mounts. The operator copies a certificate from there
//! once everybody trusts its CA, as in a rotation of the [built-in CA](crate::authority).
//!
//! A CA is opaque PEM text here.

use k8s_openapi::jiff::{SignedDuration, Timestamp};
use metastore_operator_api::TlsSpec;

use crate::authority::{DEFAULT_PAUSE, LAST_CHANCE, MEMBERS_PAUSE, pause_without_renewals};
use crate::timeouts::has_elapsed;

/// A certificate is not reissued for its CA's expiry more often than this.
const MIN_REISSUE_INTERVAL: SignedDuration = SignedDuration::from_mins(10);

/// The CAs in the trust bundle of the members and their clients.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct IssuerTrust {
    /// The CAs that everybody trusts.
    pub current: Vec<String>,
    /// The CAs that some may not trust yet.
    pub next: Vec<String>,
    /// The CAs that everybody still trusts, but that the issuer no longer uses.
    pub previous: Vec<String>,
    /// When the pause after the last step started. `None` until all Secrets have that step.
    pub pause_started_at: Option<Timestamp>,
}

/// A step from one of the issuer's CAs to another.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum TrustStep {
    /// Add the issuer's new CA to the trust bundle.
    TrustNew,
    /// Record that all Secrets have the last step. Update the users' Secrets before taking it.
    StartPause,
    /// Start using the certificates from the new CA.
    UseNew,
    /// Record that the cluster's certificates no longer need the old CA.
    RetireOld,
    /// Remove the old CA from the trust bundle.
    DistrustOld,
}

/// What the caller has found out about the cluster's certificates.
#[derive(Clone, Debug, Default)]
pub struct IssuerFacts {
    /// The CAs of the certificates that cert-manager has issued most recently.
    pub issued_cas: Vec<String>,
    /// Whether one of those certificates is missing.
    pub is_issuing: bool,
    /// Whether a mounted Secret must be written even without a step.
    pub is_any_copy_due: bool,
    /// When the first of the mounted certificates expires, or its CA.
    pub next_expiry: Option<Timestamp>,
}

impl IssuerTrust {
    /// Returns the step that is due, if any.
    pub fn next_step(
        &self,
        tls: &TlsSpec,
        facts: &IssuerFacts,
        now: Timestamp,
    ) -> Option<TrustStep> {
        let is_lasting = |ca| self.current.contains(ca) || self.next.contains(ca);
        if !facts.issued_cas.iter().all(is_lasting) {
            return Some(TrustStep::TrustNew);
        }
        if facts.is_any_copy_due {
            return None;
        }

        let is_unused = |ca| !facts.issued_cas.contains(ca);
        let step = if !self.next.is_empty() {
            TrustStep::UseNew
        } else if !facts.is_issuing && self.current.iter().any(is_unused) {
            return Some(TrustStep::RetireOld);
        } else if !self.previous.is_empty() {
            TrustStep::DistrustOld
        } else {
            return None;
        };

        let Some(since) = self.pause_started_at else {
            return Some(TrustStep::StartPause);
        };
        let pause = pause_without_renewals(DEFAULT_PAUSE, tls, facts.next_expiry, since);
        has_elapsed(now, since, pause).then_some(step)
    }

    /// Returns the state after a step.
    #[must_use]
    pub fn after_step(&self, step: TrustStep, facts: &IssuerFacts, now: Timestamp) -> Self {
        let mut after = self.clone();
        after.pause_started_at = None;

        match step {
            TrustStep::TrustNew => {
                for ca in &facts.issued_cas {
                    if after.current.contains(ca) || after.next.contains(ca) {
                        continue;
                    }
                    // Without any CA, there is nobody yet who would have to learn of this one.
                    if self.current.is_empty() || self.previous.contains(ca) {
                        after.current.push(ca.clone());
                    } else {
                        after.next.push(ca.clone());
                    }
                }
                after.previous.retain(|ca| !facts.issued_cas.contains(ca));
            }
            TrustStep::StartPause => after.pause_started_at = Some(now),
            TrustStep::UseNew => after.current.append(&mut after.next),
            TrustStep::RetireOld => {
                let unused = (after.current).extract_if(.., |ca| !facts.issued_cas.contains(ca));
                after.previous.extend(unused);
            }
            TrustStep::DistrustOld => after.previous.clear(),
        }
        after
    }

    /// Whether a certificate from these CAs may replace the mounted one. `expiry` is that of the
    /// mounted one, or `None` if there is none.
    pub fn may_copy(&self, cas: &[String], expiry: Option<Timestamp>, now: Timestamp) -> bool {
        cas.iter().all(|ca| self.current.contains(ca))
            || expiry.is_none_or(|expiry| expiry.duration_since(now) < LAST_CHANCE)
    }

    /// Whether no change of the CA is in progress.
    pub fn is_settled(&self) -> bool {
        self.next.is_empty() && self.previous.is_empty()
    }

    /// Returns the trust bundle: the current, next and previous CAs.
    pub fn trust_bundle(&self) -> String {
        self.lasting_bundle() + &self.previous.concat()
    }

    /// Returns the part of the trust bundle that the next steps will not remove.
    pub fn lasting_bundle(&self) -> String {
        self.current.concat() + &self.next.concat()
    }

    /// Returns the part of the trust bundle that all members have loaded. That is enough for a
    /// user's certificate, which no client has to trust.
    pub fn members_bundle(&self, now: Timestamp) -> String {
        if (self.pause_started_at).is_some_and(|since| has_elapsed(now, since, MEMBERS_PAUSE)) {
            self.trust_bundle()
        } else {
            self.current.concat() + &self.previous.concat()
        }
    }
}

/// Whether a certificate must be reissued because its CA expires first.
///
/// cert-manager renews a CA with a third of its lifetime left, but not the certificates that the CA
/// has signed. If the CA is still the same, the new certificate is due again, but only after two
/// thirds of the remaining time.
pub fn is_outliving_its_ca(
    (issued_at, expiry): (Timestamp, Timestamp),
    ca_expiry: Timestamp,
    now: Timestamp,
) -> bool {
    let usable_for = ca_expiry.duration_since(issued_at);
    ca_expiry < expiry
        && usable_for.is_positive()
        && now.duration_since(issued_at) >= (usable_for / 3 * 2).max(MIN_REISSUE_INTERVAL)
}
