//! The chain from a certificate to an authority that is trusted.

use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, UnixTime};

use crate::certificate::seconds;
use crate::{Certificate, Refusal, Usage};

/// Certificates that are tried as issuers for one that is shown. The other side chooses what is to be looked at, and
/// clients of the same thread wait. Go tries 100.
const ISSUERS_MAX: usize = 20;

/// Certificates that are trusted.
#[derive(Clone, Debug, Default)]
pub struct Authorities {
    certificates: Vec<Certificate>,
}

impl Authorities {
    /// Reads the certificates of a PEM file.
    ///
    /// # Errors
    /// One of them cannot be read, or there is none.
    pub fn read(pem: &[u8]) -> Result<Self, String> {
        let mut certificates = Vec::new();
        for certificate in CertificateDer::pem_slice_iter(pem) {
            let certificate =
                certificate.map_err(|error| format!("x509: malformed certificate: {error}"))?;
            certificates.push(Certificate::read(&certificate)?);
        }
        if certificates.is_empty() {
            return Err("no certificate authority can be used: there is none in it".to_owned());
        }
        Ok(Self { certificates })
    }

    /// Authorities that the system trusts, without unreadable ones. A small image may have none, which only matters
    /// when a certificate has to be verified with them.
    #[must_use]
    pub fn of_system() -> Self {
        let found = rustls_native_certs::load_native_certs().certs;
        let certificates = found.iter().flat_map(|der| Certificate::read(der)).collect();
        Self { certificates }
    }

    /// Checks the certificate that the other side has shown, with those that lead from it to an authority.
    ///
    /// # Errors
    /// Why it is not accepted, and whose it is.
    pub fn verify(
        &self,
        shown: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        usage: Usage,
        now: UnixTime,
    ) -> Result<Certificate, Refusal> {
        let shown = Certificate::read(shown).map_err(Refusal::unreadable)?;
        let intermediates: Vec<_> = intermediates
            .iter()
            .map(|der| Certificate::read(der))
            .collect::<Result<_, _>>()
            .map_err(Refusal::unreadable)?;
        let mut search = Search {
            authorities: &self.certificates,
            intermediates: &intermediates,
            usage,
            now,
            tried: 0,
            hint: None,
            refusal: None,
        };
        search.run(&shown)?;
        Ok(shown)
    }
}

/// The search for a chain.
struct Search<'a> {
    authorities: &'a [Certificate],
    intermediates: &'a [Certificate],
    usage: Usage,
    now: UnixTime,
    tried: usize,
    /// Why the first that might have signed has not.
    hint: Option<String>,
    /// Why the first chain that was found is no good.
    refusal: Option<Refusal>,
}

impl<'a> Search<'a> {
    fn run(&mut self, shown: &'a Certificate) -> Result<(), Refusal> {
        self.check_itself(shown)?;
        let is_trusted = self.authorities.iter().any(|known| known.der == shown.der);
        let is_found = match is_trusted {
            // Accepted even if it is not a CA.
            true => self.is_usable(&[shown]),
            false => self.extend(&mut vec![shown]),
        };
        if is_found {
            return Ok(());
        }
        Err(self.refusal.take().unwrap_or_else(|| {
            let hint = self.hint.take().unwrap_or_default();
            let reason = format!("certificate signed by unknown authority{hint}");
            Refusal::UnknownAuthority(about(shown, &reason))
        }))
    }

    /// Searches for a signer of the last certificate of a chain, up to an authority.
    fn extend(&mut self, chain: &mut Vec<&'a Certificate>) -> bool {
        let child = chain[chain.len() - 1];
        let authorities = self.authorities.iter().map(|known| (known, true));
        let intermediates = self.intermediates.iter().map(|sent| (sent, false));
        let mut issuers: Vec<_> = authorities
            .chain(intermediates)
            .filter(|(issuer, _)| {
                issuer.raw_subject == child.raw_issuer
                    && !chain.iter().any(|known| known.is_as(issuer))
            })
            .collect();
        // Authorities that were replaced may have one name.
        issuers.sort_by_key(|(issuer, _)| child.names_another_key(issuer));
        for (issuer, is_trusted) in issuers {
            self.tried += 1;
            if self.tried > ISSUERS_MAX {
                return false;
            }
            chain.push(issuer);
            let is_found = match is_trusted {
                true => self.is_signed(chain) && self.is_usable(chain),
                false => self.extend(chain),
            };
            chain.pop();
            if is_found {
                return true;
            }
        }
        false
    }

    /// Whether each certificate of a chain is signed by the next one.
    ///
    /// It is checked from the authority on down: a key that the other side has chosen may be a slow one, and is used
    /// only when a trusted one has signed it.
    fn is_signed(&mut self, chain: &[&Certificate]) -> bool {
        chain.windows(2).enumerate().rev().all(|(below, pair)| {
            let (child, issuer) = (pair[0], pair[1]);
            let is_trusted = below + 2 == chain.len();
            if let Err(reason) = child.check_signature_of(issuer, is_trusted) {
                self.hint.get_or_insert_with(|| {
                    format!(
                        " (possibly because of {reason:?} while trying to verify candidate authority certificate {:?})",
                        issuer.subject
                    )
                });
                return false;
            }
            if let Err(refusal) = self.check_issuer(issuer, below) {
                self.refusal.get_or_insert(refusal);
                return false;
            }
            true
        })
    }

    /// Whether an authority may have so many others below it.
    fn check_issuer(&self, issuer: &Certificate, below: usize) -> Result<(), Refusal> {
        self.check_itself(issuer)?;
        match issuer.path_length_max {
            Some(max) if below > max as usize => Err(Refusal::Invalid(about(
                issuer,
                "too many intermediates for path length constraint",
            ))),
            _ => Ok(()),
        }
    }

    fn check_itself(&self, certificate: &Certificate) -> Result<(), Refusal> {
        if let Some(obstacle) = &certificate.obstacle {
            return Err(Refusal::Invalid(about(certificate, obstacle)));
        }
        if certificate.is_valid_at(self.now) {
            return Ok(());
        }
        let state = match seconds(self.now) < certificate.not_before {
            true => "it is not valid yet; is the clock right?",
            false => "it has expired",
        };
        let reason = format!("certificate has expired or is not yet valid: {state}");
        Err(Refusal::Expired(about(certificate, &reason)))
    }

    /// Whether a whole chain is for this use and these names.
    fn is_usable(&mut self, chain: &[&Certificate]) -> bool {
        let checked = chain.iter().enumerate().try_for_each(|(position, certificate)| {
            if !certificate.allows(self.usage) {
                let reason = "certificate specifies an incompatible key usage";
                return Err(about(certificate, reason));
            }
            let Some(subtrees) = &certificate.subtrees else {
                return Ok(());
            };
            chain[..position].iter().try_for_each(|below| {
                subtrees.check(&below.names).map_err(|reason| {
                    let refused = "a root or intermediate certificate is not authorized to sign for this name";
                    about(below, &format!("{refused}: {reason}"))
                })
            })
        });
        if let Err(reason) = checked {
            self.refusal.get_or_insert(Refusal::Invalid(reason));
            return false;
        }
        true
    }
}

/// Adds whose certificate is meant.
fn about(certificate: &Certificate, reason: &str) -> String {
    format!("{reason} (the certificate of {:?})", certificate.subject)
}

impl Certificate {
    /// Whether this is another certificate for the same owner and key.
    fn is_as(&self, other: &Self) -> bool {
        self.raw_subject == other.raw_subject && self.key == other.key && self.names == other.names
    }

    /// Whether this one states that it was signed with another key than that of `issuer`.
    fn names_another_key(&self, issuer: &Self) -> bool {
        let (named, key) = (&self.issuer_key_id, &issuer.key_id);
        named.is_some() && key.is_some() && named != key
    }

    /// Checks that an authority may sign others, and has signed this one.
    fn check_signature_of(&self, issuer: &Self, is_trusted: bool) -> Result<(), String> {
        // A certificate of version 1 has no extensions, so it is an authority only if it is trusted as one.
        let is_authority = issuer.is_authority.unwrap_or(is_trusted && issuer.is_old);
        if !is_authority || !issuer.may_sign_certificates {
            return Err("x509: certificate is not authorized to sign other certificates".to_owned());
        }
        self.signature.check(&issuer.key)
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};

    use super::*;

    /// An authority with this name, signed by `issuer` or by itself.
    fn authority(
        name: &str,
        issuer: Option<&Issuer<'_, KeyPair>>,
    ) -> (Issuer<'static, KeyPair>, CertificateDer<'static>) {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.use_authority_key_identifier_extension = true;
        let key = KeyPair::generate().expect("a key");
        let certificate = match issuer {
            Some(issuer) => params.signed_by(&key, issuer),
            None => params.self_signed(&key),
        };
        let der = certificate.expect("a certificate").der().clone();
        (Issuer::new(params, key), der)
    }

    fn trusting(certificates: &[CertificateDer<'_>]) -> Authorities {
        let certificates = certificates.iter().map(|der| Certificate::read(der));
        Authorities { certificates: certificates.collect::<Result<_, _>>().expect("certificates") }
    }

    fn verify(
        trusted: &Authorities,
        shown: &CertificateDer<'_>,
        sent: &[CertificateDer<'_>],
    ) -> Result<(), String> {
        trusted
            .verify(shown, sent, Usage::Client, UnixTime::now())
            .map(drop)
            .map_err(|refusal| refusal.to_string())
    }

    /// A caller chooses the keys that it sends, and slow ones would hold up all clients.
    #[test]
    fn a_key_that_no_authority_has_signed_is_not_used() {
        let (_, trusted) = authority("trusted", None);
        let (stranger, sent) = authority("stranger", None);
        let (namesake, _) = authority("stranger", None);
        let trusted = trusting(&[trusted]);
        for issuer in [stranger, namesake] {
            let (_, shown) = authority("client", Some(&issuer));
            let refused = verify(&trusted, &shown, std::slice::from_ref(&sent));
            let refused = refused.expect_err("it is not trusted");
            // It would report which key has not signed.
            assert!(!refused.contains("possibly because"), "{refused}");
        }
    }

    #[test]
    fn authorities_with_one_name_are_told_apart_by_their_keys() {
        let known: Vec<_> = (0..2 * ISSUERS_MAX).map(|_| authority("authority", None)).collect();
        let certificates: Vec<_> = known.iter().map(|(_, der)| der.clone()).collect();
        let trusted = trusting(&certificates);
        for (issuer, _) in [&known[0], &known[ISSUERS_MAX], &known[2 * ISSUERS_MAX - 1]] {
            let (between, sent) = authority("between", Some(issuer));
            let (_, shown) = authority("client", Some(&between));
            assert_eq!(verify(&trusted, &shown, &[sent]), Ok(()));
        }
    }
}
