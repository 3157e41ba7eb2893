//! Builds a chain from a certificate to a trusted CA.

use rustls::pki_types::{CertificateDer, UnixTime};

use crate::certificate::unix_seconds;
use crate::signatures::SignatureError;
use crate::{Certificate, ParseError, Usage, VerifyError, pem};

/// Maximum candidate issuers per verification. Bounds how long a peer can block this thread. Go
/// allows 100.
const ISSUERS_MAX: usize = 20;

/// A set of trusted CA certificates.
///
/// ```no_run
/// let trusted = metastore_certificates::TrustStore::from_pem(&std::fs::read("ca.crt")?)?;
/// # Ok::<_, Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug, Default)]
pub struct TrustStore {
    certificates: Vec<Certificate>,
}

impl TrustStore {
    /// Parses a PEM bundle. Damaged blocks are skipped, as in Go.
    ///
    /// # Errors
    /// [`ParseError::EmptyBundle`] or [`ParseError::Malformed`]. Fix the bundle.
    pub fn from_pem(file: &[u8]) -> Result<Self, ParseError> {
        let mut certificates = Vec::new();
        for block in pem::intact_blocks(file) {
            // etcd ignores the label, so it also trusts an `X509 CERTIFICATE`.
            match Certificate::from_der(&block.der) {
                Ok(certificate) => certificates.push(certificate),
                Err(error) if block.label == "CERTIFICATE" => return Err(error),
                Err(_) => {}
            }
        }
        if certificates.is_empty() {
            return Err(ParseError::EmptyBundle);
        }
        Ok(Self { certificates })
    }

    /// The system's CAs, skipping unparsable ones. May be empty in a minimal container image.
    #[must_use]
    pub fn system() -> Self {
        let native = rustls_native_certs::load_native_certs().certs;
        let certificates = native
            .iter()
            .flat_map(|der| Certificate::from_der(der))
            .collect();
        Self { certificates }
    }

    /// The certificates, in the order of the bundle.
    #[must_use]
    pub fn certificates(&self) -> &[Certificate] {
        &self.certificates
    }

    /// The position in the bundle of the CA that has signed `certificate`, regardless of dates. If
    /// that CA was renewed with the same key, this is the version that expires last.
    #[must_use]
    pub fn position_of_issuer(&self, certificate: &Certificate) -> Option<usize> {
        let cas = self.certificates.iter().enumerate();
        cas.filter(|(_, ca)| ca.raw_subject == certificate.raw_issuer)
            .filter(|(_, ca)| certificate.check_signed_by(ca, true).is_ok())
            .max_by_key(|(_, ca)| ca.not_after)
            .map(|(position, _)| position)
    }

    /// Verifies a peer's certificate and its intermediates.
    ///
    /// # Errors
    /// A [`VerifyError`] that names the offending certificate. Fail the handshake.
    pub fn verify(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        usage: Usage,
        now: UnixTime,
    ) -> Result<Certificate, VerifyError> {
        let leaf = Certificate::from_der(leaf).map_err(VerifyError::from_parse)?;
        let intermediates: Vec<_> = intermediates
            .iter()
            .map(|der| Certificate::from_der(der))
            .collect::<Result<_, _>>()
            .map_err(VerifyError::from_parse)?;
        let mut builder = ChainBuilder {
            roots: &self.certificates,
            intermediates: &intermediates,
            usage,
            now,
            issuers_tried: 0,
            hint: None,
            error: None,
        };
        builder.run(&leaf)?;
        Ok(leaf)
    }
}

struct ChainBuilder<'a> {
    roots: &'a [Certificate],
    intermediates: &'a [Certificate],
    usage: Usage,
    now: UnixTime,
    issuers_tried: usize,
    /// Why the first candidate issuer did not match.
    hint: Option<String>,
    /// Why the first complete chain was rejected.
    error: Option<VerifyError>,
}

impl<'a> ChainBuilder<'a> {
    fn run(&mut self, leaf: &'a Certificate) -> Result<(), VerifyError> {
        self.check_validity(leaf)?;
        let is_trusted = self.roots.iter().any(|root| root.der == leaf.der);
        let has_valid_chain = if is_trusted {
            // A leaf that is in the trust store is accepted even if it is not a CA.
            self.satisfies_constraints(&[leaf])
        } else {
            self.extend(&mut vec![leaf])
        };
        if has_valid_chain {
            return Ok(());
        }
        Err(self.error.take().unwrap_or_else(|| {
            let hint = self.hint.take().unwrap_or_default();
            let reason = format!("certificate signed by unknown authority{hint}");
            VerifyError::UnknownAuthority(with_subject(leaf, &reason))
        }))
    }

    /// Tries to extend the chain from its last certificate to a trusted CA.
    fn extend(&mut self, chain: &mut Vec<&'a Certificate>) -> bool {
        let child = chain[chain.len() - 1];
        let roots = self.roots.iter().map(|root| (root, true));
        let intermediates = self.intermediates.iter().map(|issuer| (issuer, false));
        let mut issuers: Vec<_> = roots
            .chain(intermediates)
            .filter(|(issuer, _)| {
                issuer.raw_subject == child.raw_issuer
                    && !chain.iter().any(|link| link.is_same_entity(issuer))
            })
            .collect();
        // Rotated CAs may share a name, so try matching key ids first.
        issuers.sort_by_key(|(issuer, _)| child.has_key_id_mismatch_with(issuer));

        for (issuer, is_trusted) in issuers {
            self.issuers_tried += 1;
            if self.issuers_tried > ISSUERS_MAX {
                return false;
            }

            chain.push(issuer);
            let has_valid_chain = if is_trusted {
                self.is_valid_chain(chain) && self.satisfies_constraints(chain)
            } else {
                self.extend(chain)
            };
            chain.pop();
            if has_valid_chain {
                return true;
            }
        }
        false
    }

    /// Whether each certificate of a chain is signed by the next one, which must be a valid issuer.
    ///
    /// Signatures are checked from the root down, so a key is used only after a trusted key has
    /// signed it. Otherwise an untrusted peer could stall this thread by sending keys that make
    /// verification slow.
    fn is_valid_chain(&mut self, chain: &[&Certificate]) -> bool {
        chain.windows(2).enumerate().rev().all(|(path_length, pair)| {
            let child = pair[0];
            let issuer = pair[1];
            let is_trusted = path_length + 2 == chain.len();
            if let Err(reason) = child.check_signed_by(issuer, is_trusted) {
                self.hint.get_or_insert_with(|| {
                    format!(
                        " (possibly because of \"{reason}\" while trying to verify candidate authority certificate {:?})",
                        issuer.subject
                    )
                });
                return false;
            }
            if let Err(error) = self.check_issuer(issuer, path_length) {
                self.error.get_or_insert(error);
                return false;
            }
            true
        })
    }

    /// Checks an issuer that has `path_length` intermediates under it.
    fn check_issuer(&self, issuer: &Certificate, path_length: usize) -> Result<(), VerifyError> {
        self.check_validity(issuer)?;
        match issuer.path_length_max {
            Some(max) if path_length > max => Err(VerifyError::Invalid(with_subject(
                issuer,
                "too many intermediates for path length constraint",
            ))),
            _ => Ok(()),
        }
    }

    fn check_validity(&self, certificate: &Certificate) -> Result<(), VerifyError> {
        if let Some(unsupported_reason) = &certificate.unsupported_reason {
            return Err(VerifyError::Invalid(with_subject(
                certificate,
                unsupported_reason,
            )));
        }
        if certificate.is_valid_at(self.now) {
            return Ok(());
        }
        let state = if unix_seconds(self.now) < certificate.not_before {
            "it is not valid yet; check the system clock"
        } else {
            "it has expired"
        };
        let reason = format!("certificate has expired or is not yet valid: {state}");
        Err(VerifyError::Expired(with_subject(certificate, &reason)))
    }

    /// Whether the whole chain permits `self.usage`, and each CA's name constraints permit the
    /// names of the certificates below it.
    fn satisfies_constraints(&mut self, chain: &[&Certificate]) -> bool {
        let result = chain.iter().enumerate().try_for_each(|(position, certificate)| {
            if !certificate.allows(self.usage) {
                let reason = "certificate specifies an incompatible key usage";
                return Err(with_subject(certificate, reason));
            }
            let Some(name_constraints) = &certificate.name_constraints else {
                return Ok(());
            };
            chain[..position].iter().try_for_each(|child| {
                name_constraints.check(&child.names).map_err(|reason| {
                    let message = "a root or intermediate certificate is not authorized to sign for this name";
                    with_subject(child, &format!("{message}: {reason}"))
                })
            })
        });
        if let Err(reason) = result {
            self.error.get_or_insert(VerifyError::Invalid(reason));
            return false;
        }
        true
    }
}

fn with_subject(certificate: &Certificate, reason: &str) -> String {
    format!("{reason} (the certificate of {:?})", certificate.subject)
}

impl Certificate {
    /// Whether both certificates have the same subject, key and names.
    fn is_same_entity(&self, other: &Self) -> bool {
        self.raw_subject == other.raw_subject && self.key == other.key && self.names == other.names
    }

    /// Whether this certificate's authority key id differs from the key id of `issuer`.
    fn has_key_id_mismatch_with(&self, issuer: &Self) -> bool {
        let expected = &self.authority_key_id;
        let actual = &issuer.subject_key_id;
        expected.is_some() && actual.is_some() && expected != actual
    }

    /// Checks that `issuer` may sign certificates and has signed this one.
    fn check_signed_by(&self, issuer: &Self, is_trusted: bool) -> Result<(), SignatureError> {
        // A version 1 certificate has no extensions, so it counts as a CA only if it is in the
        // trust store.
        let is_ca = issuer.is_ca.unwrap_or(is_trusted && issuer.is_pre_v3);
        if !is_ca || !issuer.may_sign_certificates {
            return Err(SignatureError::NotCa);
        }
        self.signature.check(&issuer.key)
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};

    use super::*;

    /// A CA with this name, signed by `issuer` or self-signed.
    fn new_ca(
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

    fn trust_store(certificates: &[CertificateDer<'_>]) -> TrustStore {
        let certificates = certificates.iter().map(|der| Certificate::from_der(der));
        TrustStore {
            certificates: certificates
                .collect::<Result<_, _>>()
                .expect("certificates"),
        }
    }

    fn verify(
        trusted: &TrustStore,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
    ) -> Result<(), String> {
        trusted
            .verify(leaf, intermediates, Usage::Client, UnixTime::now())
            .map(drop)
            .map_err(|error| error.to_string())
    }

    /// An untrusted peer could send keys that make signature verification slow, which would stall
    /// all clients.
    #[test]
    fn an_untrusted_key_is_never_used_for_verification() {
        let (_, trusted) = new_ca("trusted", None);
        let (untrusted, issuer_der) = new_ca("untrusted", None);
        let (same_name, _) = new_ca("untrusted", None);
        let trusted = trust_store(&[trusted]);
        for issuer in [untrusted, same_name] {
            let (_, leaf) = new_ca("client", Some(&issuer));
            let message = verify(&trusted, &leaf, std::slice::from_ref(&issuer_der));
            let message = message.expect_err("the issuer is not trusted");
            // This hint appears only after a signature check has failed.
            assert!(!message.contains("possibly because"), "{message}");
        }
    }

    #[test]
    fn cas_with_the_same_name_are_distinguished_by_key() {
        let roots: Vec<_> = (0..2 * ISSUERS_MAX)
            .map(|_| new_ca("authority", None))
            .collect();
        let certificates: Vec<_> = roots.iter().map(|(_, der)| der.clone()).collect();
        let trusted = trust_store(&certificates);
        for (issuer, _) in [&roots[0], &roots[ISSUERS_MAX], &roots[2 * ISSUERS_MAX - 1]] {
            let (intermediate, issuer_der) = new_ca("intermediate", Some(issuer));
            let (_, leaf) = new_ca("client", Some(&intermediate));
            assert_eq!(verify(&trusted, &leaf, &[issuer_der]), Ok(()));
        }
    }
}
